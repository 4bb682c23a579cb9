# frozen_string_literal: true

# Uses the models of examples/rails with the query cache on, as in a request or a job. It prints what happens.

TIMEOUT_AFTER_ACCEPT = proc { |*, query| throw :timeout if query[:sql].include?('inbox_accept') }

# @return [String] what a consumer would do after the block
def outcome
  yield
  'acknowledged'
rescue ActiveRecord::StatementInvalid, Inbox::RolledBack
  'raised'
end

# @return [void]
def ignore_sql_error
  ApplicationRecord.connection.execute('SELECT 1 / 0')
rescue ActiveRecord::StatementInvalid
  nil
end

ApplicationRecord.cache do
  product = Product.create!(name: 'Lamp')
  Order.transaction do
    Order.create!(id: 1, product:, total: 9.5)
    Order.transaction(requires_new: true) do
      Outbox.enqueue('order', 1, 'undone', {})
      raise ActiveRecord::Rollback
    end
    2.times { Outbox.enqueue('order', 1, 'kept', ["it's \\ ?"]) }
  end

  event_id = SecureRandom.uuid
  puts "SQL error: #{outcome { Inbox.once('billing', event_id) { ignore_sql_error } }}"
  puts "rollback: #{outcome { Inbox.once('billing', event_id) { raise ActiveRecord::Rollback } }}"
  Thread.new { puts "a killed thread: #{outcome { Inbox.once('billing', event_id) { Thread.exit } }}" }.join
  ActiveSupport::Notifications.subscribed(TIMEOUT_AFTER_ACCEPT, 'sql.active_record') do
    outcome { catch(:timeout) { Inbox.once('billing', event_id) { puts 'handled after the timeout' } } }
  end
  2.times { Inbox.once('billing', event_id) { puts 'handled' } }
end
