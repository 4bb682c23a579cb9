# frozen_string_literal: true

# Makes an invoice for each placed order. Start it with: bin/rails runner InvoiceHandler.new.run
#
# It keeps the first three promises of docs/libraries.md, with these exceptions:
# - It handles one message at a time, and has no way to cancel a handler. The process ends instead if a message, or a
#   wait for a lock or for a silent connection, exceeds the deadline. An error of receive() or give_back() also ends it,
#   and so does an exception whose text cannot be read. Let a supervisor restart it.
# - It cannot seal raw_connection, or a second connection. Another database has one, and so has each other thread: what
#   a thread or an :async job writes commits by itself, even if the attempt fails.
# - If a before_commit callback rescues an SQL error, the attempt rolls back in silence. The event is retried, but the
#   after_commit callbacks have run.
#
# A statement may take 25 seconds, and so may a pause between two statements, such as a call to another service. A
# longer pause fails the attempt with "PQsocket() can't get socket descriptor". The deadline of a whole message is 30
# seconds. These limits don't apply in tests, where you may stop at a breakpoint.
#
# SIGTERM ends the process at once. Unfinished work is rolled back, and its message returns.
class InvoiceHandler
  # The deadline and the two timeouts must be above the time of your slowest message.
  DEADLINE = 30.seconds

  # The timeouts end the transaction on the server, even if this process cannot.
  TIMEOUTS = <<~SQL
    SET LOCAL statement_timeout = '25s';
    SET LOCAL idle_in_transaction_session_timeout = '25s';
  SQL

  # Until the CLOSE, a COMMIT of this transaction has to run the cursor's query, which fails.
  SEAL = <<~SQL
    DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')
  SQL

  # Refuses a statement on the handler's connection that would commit apart from take().
  # Active Record calls start before each statement of any thread.
  class Guard
    # @return [void]
    def watch
      @thread = Thread.current
      @connection = ApplicationRecord.connection.raw_connection
      yield
    ensure
      @connection = nil
    end

    # @return [void]
    def start(_name, _id, payload)
      return if payload[:name] == 'SCHEMA' # These statements set up a connection.

      if Thread.current == @thread
        raise 'the transaction of the handler has ended' if @connection && !in_transaction?
      elsif @thread && payload[:connection].owner == @thread
        raise 'another thread must not use the connection of the handler'
      end
    end

    # @return [void]
    def finish(*); end

    private

    def in_transaction?
      [PG::PQTRANS_INTRANS, PG::PQTRANS_INERROR].include?(@connection.transaction_status)
    end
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

  def handle(event_id, order_id, order)
    Invoice.create!(order_id:, total: order['total'])
    # If a restore repeats the event, consumers recognize its derived id.
    # Give each further event another id, or it is dropped.
    derived_id = Digest::MD5.hexdigest("invoicing issued #{event_id}")
    Outbox.enqueue('invoice', order_id, 'issued', order.slice('total'), event_id: derived_id)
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
    ApplicationRecord.connection.execute(Rails.env.test? ? SEAL : TIMEOUTS + SEAL)
    sql("SELECT set_config('outbox.traceparent', ?, true) FROM outbox.take('invoicing', ?)",
        message['trace'], message['event_id'])
    @guard.watch { handle(message['event_id'], message['aggregate_id'], JSON.parse(message['payload'])) }
    # This fails if handle has rescued an SQL error, or has ended the transaction.
    ApplicationRecord.connection.execute('CLOSE outbox_seal')
  end

  def with_deadline(what)
    return yield if Rails.env.test?

    watchdog = Thread.new do
      sleep DEADLINE
      warn "#{what} has exceeded the deadline"
      exit!
    end
    yield
  ensure
    watchdog&.kill
  end

  def sql(*query)
    ApplicationRecord.connection.exec_query(ApplicationRecord.sanitize_sql(query)).first
  end
end
