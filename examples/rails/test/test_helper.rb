# frozen_string_literal: true

ENV['RAILS_ENV'] = 'test'
require_relative '../config/environment'
require 'rails/test_help'

# This check of Rails 7 and newer needs a superuser, which a database with the kit may not have.
ActiveRecord.try(:verify_foreign_keys_for_fixtures=, false) if Rails.root.join('db/outbox-source.sql').exist?

module ActiveSupport
  # Helpers for all tests.
  class TestCase
    # @param aggregate_type [String]
    # @param aggregate_id [#to_s]
    # @return [Array<Array(String, Hash)>] the type and the payload of each event, committed or not
    def events_of(aggregate_type, aggregate_id)
      query = 'SELECT event_type, payload FROM outbox.history(?, ?) ORDER BY position'
      sql = ApplicationRecord.sanitize_sql([query, aggregate_type, aggregate_id.to_s])
      ApplicationRecord.connection.exec_query(sql).cast_values
    end

    # Rails creates the test database anew after a migration, so a permission that was given by hand would not last.
    #
    # @return [void]
    def reset_outbox
      connection = ApplicationRecord.connection
      if connection.extension_enabled?('outbox')
        connection.execute('SET outbox.allow_reset = on')
      else
        connection.execute('INSERT INTO outbox.allow_reset VALUES (current_database()) ON CONFLICT DO NOTHING')
      end
      connection.execute('SELECT outbox.reset()')
    end
  end
end
