# frozen_string_literal: true

# Handles each event once, however often it arrives.
module Inbox
  RolledBack = Class.new(StandardError)

  # Runs the block in a transaction, unless the consumer has handled the event before.
  # Call it outside of other transactions, and acknowledge the message only if it raises nothing.
  # To leave the block early, use next.
  #
  # @param consumer [String]
  # @param event_id [String] the header ce-id
  # @return [void]
  def self.once(consumer, event_id)
    sql = ApplicationRecord.sanitize_sql(['SELECT outbox.inbox_accept(?, ?) AS is_new', consumer, event_id])
    ApplicationRecord.transaction(requires_new: true) do
      run_to_end do
        # With select_value, the query cache would call a duplicate new.
        yield if ApplicationRecord.connection.exec_query(sql).first['is_new']
        # This fails if the block has rescued an SQL error, after which COMMIT would roll back in silence.
        ApplicationRecord.connection.exec_query('SELECT 1')
      end
    end
  end

  # After return, break or throw, Active Record commits or rolls back in silence, depending on its version.
  # Timeout can use throw. An exception always rolls back, and keeps the caller from acknowledging.
  #
  # @return [void]
  def self.run_to_end
    yield
    finished = true
  rescue ActiveRecord::Rollback => e
    # Active Record would swallow this exception.
    raise RolledBack, 'the handler has rolled back'
  rescue Exception => e # rubocop:disable Lint/RescueException
    raise
  ensure
    # Active Record rolls a killed thread back, and an exception would keep that thread alive.
    killed = Thread.current.status == 'aborting'
    raise RolledBack, 'the handler was left by return, break, throw or a timeout' unless finished || e || killed
  end
  private_class_method :run_to_end
end
