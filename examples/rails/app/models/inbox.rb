# frozen_string_literal: true

# Handles each event once, however often it arrives.
module Inbox
  RolledBack = Class.new(StandardError)

  # Runs the block in a transaction, unless the consumer has handled the event before.
  # Call it outside of other transactions, and acknowledge the message only if it raises nothing.
  #
  # @param consumer [String]
  # @param event_id [String] the header ce-id
  # @return [void]
  def self.once(consumer, event_id)
    sql = ApplicationRecord.sanitize_sql(['SELECT outbox.inbox_accept(?, ?) AS is_new', consumer, event_id])
    ApplicationRecord.transaction(requires_new: true) do
      # With select_value, the query cache would call a duplicate new.
      yield if ApplicationRecord.connection.exec_query(sql).first['is_new']
      # This fails if the block has rescued an SQL error, after which COMMIT would roll back in silence.
      ApplicationRecord.connection.exec_query('SELECT 1')
    rescue ActiveRecord::Rollback
      # Active Record would swallow this exception, and the caller would acknowledge the message.
      raise RolledBack, "the handler of event #{event_id} has rolled back"
    end
  end
end
