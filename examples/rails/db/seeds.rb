# frozen_string_literal: true

# A database that Rails loads from structure.sql lacks the kit's own rows, all grants and all subscriptions.
# This file adds what the application needs of them, and can run again.
connection = ApplicationRecord.connection

kit = Rails.root.join('db/outbox-source.sql')
connection.execute(kit.read) if kit.exist?

# APP_ROLE names the application's role, if another one runs the migrations.
if (role = ENV.fetch('APP_ROLE', nil))
  connection.execute(<<~SQL)
    SELECT outbox.grant_producer(#{connection.quote(role)}), outbox.grant_consumer(#{connection.quote(role)});
    GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO #{connection.quote_column_name(role)};
    GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO #{connection.quote_column_name(role)};
  SQL
end
