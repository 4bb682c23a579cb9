# frozen_string_literal: true

# Runs the work of the example handler with the mistake that the message's aggregate id names.
class Careless
  # What an application remembers for one message.
  class Current < ActiveSupport::CurrentAttributes
    attribute :tenant
  end

  LATE_WRITES = Queue.new

  def self.run(message, &handle)
    name = message['aggregate_id']
    return handle.call(name) if name.match?(/\A\d+\z/)

    new(message['attempt'], -> { handle.call('0') }).public_send(name)
  end

  def initialize(attempt, work)
    @attempt = attempt
    @work = work
  end

  def works = @work.call
  def swallows = ignore_error { db.execute('SELECT 1 / 0') }
  def commits = fail_after { db.commit_db_transaction }
  def commits_by_sql = fail_after { db.execute('COMMIT') }
  def rolls_back = fail_after { raise ActiveRecord::Rollback }
  def rolls_back_by_sql = work_after { db.execute('ROLLBACK') }
  def reconnects = work_after { db.reconnect! }
  def panics = raise(NotImplementedError, 'a planned panic')
  def fails_with_nul = raise("before\0after")
  def fails_with_half_a_character = raise("before\xC3after".b)
  def hangs_in_sql = work_after { db.execute('SELECT pg_sleep(3600)') if @attempt == 1 }
  def pauses = work_after { sleep Integer(ENV.fetch('DEADLINE')) + 1 }

  def reads_in_thread
    Thread.new { ApplicationRecord.connection_pool.with_connection { |other| other.execute('SELECT 1') } }.join
    works
  end

  def hangs
    return works if @attempt > 1

    warn 'hanging'
    sleep
  end

  def repeats_commit
    2.times { ignore_error { commits } }
  end

  def remembers
    raise "the tenant was #{Current.tenant.inspect}"
  ensure
    Current.tenant = 'of an earlier message'
  end

  def leaves_thread
    gate = Queue.new
    thread = Thread.new(db) do |connection|
      gate.pop
      ignore_error { connection.execute('INSERT INTO invoices (order_id, total) VALUES (0, 0)') }
    end
    LATE_WRITES << [gate, thread]
    raise 'a planned failure'
  end

  def wakes_threads
    until LATE_WRITES.empty?
      gate, thread = LATE_WRITES.pop
      gate.close
      thread.join
    end
    works
  end

  private

  def db = ApplicationRecord.connection

  def work_after
    yield
    works
  end

  def fail_after
    works
    yield
    raise 'a planned failure'
  end

  def ignore_error
    yield
  rescue StandardError
    nil
  end
end
