# frozen_string_literal: true

# Makes an invoice for each placed order. Start it with: bin/rails runner InvoiceHandler.new.run
#
# It keeps the first three promises of docs/libraries.md, with these exceptions:
# - It handles one message at a time, and has no way to cancel a handler. The process ends instead if a message, or a
#   wait for a lock or for a silent connection, exceeds the deadline. An error of receive() or give_back() also ends it,
#   and so does an exception whose text cannot be read. Let a supervisor restart it.
# - It cannot seal the connection of another database, or raw_connection. Other threads cannot use Active Record.
#
# SIGTERM ends the process at once. Unfinished work is rolled back, and its message returns.
class InvoiceHandler
  # The deadline and the two timeouts must be above the time of your slowest message.
  DEADLINE = 30.seconds

  # The timeouts end the transaction on the server, even if this process cannot.
  # A COMMIT has to run the cursor's query, which fails. So only the loop can commit, after its CLOSE.
  SEAL = <<~SQL
    SET LOCAL statement_timeout = '25s';
    SET LOCAL idle_in_transaction_session_timeout = '25s';
    DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')
  SQL

  # Refuses a statement that would commit apart from take(). Active Record calls start before each statement.
  class Guard
    # @return [void]
    def watch
      @connection = ApplicationRecord.connection.raw_connection
      yield
    ensure
      @connection = nil
    end

    # @return [void]
    def start(_name, _id, payload)
      return if payload[:name] == 'SCHEMA' # These statements set up a connection.
      raise 'a handler must not use the database in another thread' unless Thread.current == Thread.main
      return if @connection.nil? || [PG::PQTRANS_INTRANS, PG::PQTRANS_INERROR].include?(@connection.transaction_status)

      raise 'the transaction of the handler has ended'
    end

    # @return [void]
    def finish(*); end
  end

  # Neither schema.rb nor structure.sql keeps a queue, so each start creates it. A repeated call changes nothing.
  def initialize
    @guard = Guard.new
    with_deadline('subscribe_queue()') do
      sql("SELECT FROM outbox.subscribe_queue('OUTBOX', 'invoicing', subject => 'outbox.order.*.placed')")
    end
  end

  # @return [void]
  def run
    # Ruby would raise an exception, and wait for a running statement before it rolls back.
    %w[TERM INT HUP].each { |signal| Signal.trap(signal, 'SYSTEM_DEFAULT') }
    ActiveSupport::Notifications.subscribe('sql.active_record', @guard)
    loop do
      # The query cache and Current would give one message what an earlier one has left.
      sleep 0.1 unless ApplicationRecord.uncached { handle_next }
      ActiveSupport::CurrentAttributes.clear_all
    end
  end

  # @return [Boolean] whether a message was due
  def handle_next
    # Outside of a transaction, receive() commits alone. The payload stays text, so that a bad one fails its attempt.
    message = with_deadline('receive()') do
      sql("SELECT *, headers ->> 'traceparent' AS trace FROM outbox.receive('invoicing')")
    end
    with_deadline("event #{message['event_id']}") { attempt(message) } if message
    message.present?
  end

  private

  def handle(order_id, order)
    Invoice.create!(order_id:, total: order['total'])
    Outbox.enqueue('invoice', order_id, 'issued', order.slice('total'))
  end

  def attempt(message)
    # Active Record swallows ActiveRecord::Rollback, and returns nil.
    ApplicationRecord.transaction { take_and_handle(message) } or raise 'the handler has rolled back'
  rescue Exception => e # rubocop:disable Lint/RescueException
    Rails.logger.error("event #{message['event_id']} has failed: #{e.full_message}")
    # PostgreSQL refuses a text with a NUL or with half a character.
    text = String.new(e.inspect, encoding: 'UTF-8').scrub.tr("\0", ' ')
    sql("SELECT outbox.give_back('invoicing', ?, ?, ?)", message['event_id'], message['attempt'], text)
  end

  def take_and_handle(message)
    ApplicationRecord.connection.execute(SEAL)
    sql("SELECT set_config('outbox.traceparent', ?, true) FROM outbox.take('invoicing', ?)",
        message['trace'], message['event_id'])
    @guard.watch { handle(message['aggregate_id'], JSON.parse(message['payload'])) }
    # This fails if handle has rescued an SQL error, or has ended the transaction.
    ApplicationRecord.connection.execute('CLOSE outbox_seal')
  end

  def with_deadline(what)
    watchdog = Thread.new do
      sleep DEADLINE
      warn "#{what} has exceeded the deadline"
      exit!
    end
    yield
  ensure
    watchdog.kill
  end

  def sql(*query)
    ApplicationRecord.connection.exec_query(ApplicationRecord.sanitize_sql(query)).first
  end
end
