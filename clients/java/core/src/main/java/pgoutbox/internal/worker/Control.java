package pgoutbox.internal.worker;

import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.driver.Pool;

/** The loop that runs a worker's own statements. Other threads use only its volatile fields. */
final class Control {
    private static final Duration SINGLE_LEASE = Duration.ofSeconds(10);

    /** It must also last while a batch is halved. */
    private static final Duration BATCH_LEASE = Duration.ofSeconds(30);

    private static final int MOST_MESSAGES_AHEAD = 100;
    private static final int MOST_BATCHES_AHEAD = 2;
    private static final int MOST_PER_RECEIVE = 1000;
    private static final Duration LONGEST_SLEEP = Duration.ofMillis(250);
    private static final Duration LONGEST_BACKOFF = Duration.ofSeconds(2);

    private final Worker worker;
    private final Config config;
    private final ControlConnection connection;
    private final Poller poller;
    private Listener.@Nullable Member member;
    private int failuresInARow;
    private volatile boolean isReady;
    private volatile boolean isFinishing;
    private volatile boolean isAbandoned;

    Control(Worker worker) {
        this.worker = worker;
        this.config = worker.config;
        this.connection = new ControlConnection(config.pool());
        this.poller = new Poller(config.pollInterval());
    }

    boolean isReady() {
        return isReady;
    }

    /** Has the loop end when the chores are done. The slots must have ended. */
    void finish() {
        isFinishing = true;
        worker.alarm.ring();
    }

    /** Has the loop end at once. */
    void abandon() {
        isAbandoned = true;
        connection.abort();
        worker.alarm.ring();
    }

    void run() {
        try {
            while (!isAbandoned) {
                boolean isLast = isFinishing;
                Duration pause = stepOrFail();
                if (isLast && worker.chores.isEmpty()) {
                    return;
                }
                worker.alarm.sleep(pause);
            }
        } finally {
            stopListening();
            connection.close();
        }
    }

    private Duration stepOrFail() {
        try {
            return step();
        } catch (SQLException | RuntimeException | Error e) {
            isReady = false;
            worker.mayHaveMessage.set(true);
            logFailure(e);
            // Until the stop, no ring of the alarm shortens this wait.
            worker.sleep(Durations.backoff(++failuresInARow, LONGEST_BACKOFF));
            return worker.isStopping() ? LONGEST_SLEEP : Duration.ZERO;
        }
    }

    private void logFailure(Throwable error) {
        String text = "the worker cannot receive, and will try again";
        if (error instanceof ControlConnection.SetupException) {
            text = "the worker cannot receive: " + error.getMessage();
        } else if (SqlStates.of(error).equals(SqlStates.UNDEFINED_OBJECT)) {
            text = "the worker cannot receive: create its queue with outbox.subscribe_queue()";
        }
        if (!isAbandoned) {
            worker.log.rarely(Level.ERROR, text, error);
        }
    }

    /** Does what is due, and returns how long to sleep. */
    private Duration step() throws SQLException {
        worker.giveBack(worker.backlog.releaseStale());
        terminate();
        sendGiveBacks();
        watch();
        return worker.isStopping() ? LONGEST_SLEEP : receiveIfDue();
    }

    private void terminate() throws SQLException {
        long[] keys = worker.chores.takeTerminations();
        try {
            if (keys.length > 0) {
                connection.execute(Sql.TERMINATE_ATTEMPTS, keys);
            }
        } catch (SQLException | RuntimeException e) {
            if (!isRefusal(e, "the worker cannot end the session of an attempt")) {
                worker.chores.addTerminations(keys);
                throw e;
            }
        }
    }

    /** Makes a call for each batch, so that a locked message holds up no others. */
    private void sendGiveBacks() throws SQLException {
        Deque<Chores.Call> calls = new ArrayDeque<>(worker.chores.takeGiveBacks());
        try {
            while (!calls.isEmpty()) {
                send(calls.getFirst());
                calls.removeFirst();
            }
        } finally {
            calls.forEach(worker.chores::keep);
        }
    }

    private void send(Chores.Call call) throws SQLException {
        try {
            connection.execute(Sql.GIVE_BACK_MANY, config.queue(), GiveBack.toJson(call.messages()));
            poller.noteGivenBack(call.messages());
        } catch (SQLException e) {
            if (connection.isOpen() && SqlStates.UNDEFINED_OBJECT.equals(e.getSQLState())) {
                // The messages have gone with their queue.
                return;
            }
            if (!isRefusal(e, "the worker cannot give messages back yet")) {
                throw e;
            }
            int failures = call.failures() + 1;
            Deadline dueAt = Deadline.in(Durations.backoff(failures, LONGEST_BACKOFF));
            worker.chores.keep(new Chores.Call(call.messages(), failures, dueAt));
        }
    }

    private void watch() throws SQLException {
        List<SlotAttempt> attempts = worker.watchdog.due();
        if (attempts.isEmpty()) {
            return;
        }
        try {
            long[] keys = attempts.stream().mapToLong(attempt -> attempt.key).toArray();
            Map<Long, Duration> idleTimes = new HashMap<>();
            connection
                    .query(row -> Map.entry(row.getLong(1), row.getLong(2)), Sql.RUNNING_ATTEMPTS, keys)
                    .forEach(row -> idleTimes.put(row.getKey(), Duration.ofMillis(row.getValue())));
            attempts.forEach(attempt -> worker.watchdog.judge(attempt, idleTimes.get(attempt.key)));
        } catch (SQLException e) {
            if (!isRefusal(e, "the worker cannot check its attempts")) {
                throw e;
            }
        }
    }

    /** Logs an error that has left the connection usable. The worker can still receive after it. */
    private boolean isRefusal(Exception error, String text) {
        if (connection.isOpen()) {
            worker.log.rarely(Level.WARN, text, error);
        }
        return connection.isOpen();
    }

    private Duration receiveIfDue() throws SQLException {
        boolean asBatch = config.batchSize() > 0 && !worker.pause.isOn();
        int room = worker.backlog.room(asBatch ? MOST_BATCHES_AHEAD : MOST_MESSAGES_AHEAD);
        if (room == 0) {
            return LONGEST_SLEEP;
        }
        Deadline nextPoll = poller.nextPoll(member != null && member.isListening());
        if (!worker.mayHaveMessage.getAndSet(false) && !nextPoll.hasPassed()) {
            return Durations.min(nextPoll.left(), LONGEST_SLEEP);
        }
        if (isReady) {
            receive(room, asBatch);
        } else {
            boolean mayListen = connection.mayListen();
            receive(room, asBatch);
            becomeReady(mayListen);
        }
        return Duration.ZERO;
    }

    private void receive(int room, boolean asBatch) throws SQLException {
        int count = asBatch ? config.batchSize() : Math.min(room, MOST_PER_RECEIVE);
        Duration lease = asBatch ? BATCH_LEASE : SINGLE_LEASE;
        Deadline sentAt = Deadline.now();
        List<Received> messages = connection.query(
                Received::of, asBatch ? Sql.RECEIVE_MANY : Sql.RECEIVE, config.queue(), count, lease.toString());
        poller.notePoll(sentAt, !messages.isEmpty());
        if (messages.isEmpty()) {
            return;
        }
        // A message that has had an attempt comes alone, however many are due.
        if (messages.size() == count || messages.get(0).attempt() > 1) {
            worker.mayHaveMessage.set(true);
        }
        Stream<List<Received>> groups =
                asBatch ? Stream.of(messages) : messages.stream().map(List::of);
        worker.backlog.add(groups.map(group -> new Batch(group, lease)).toList());
    }

    /** The listener connects only now, so that a missing queue does not fill the server's log. */
    private void becomeReady(boolean mayListen) {
        if (failuresInARow > 0) {
            worker.log.write(Level.INFO, "the worker can receive now", null);
        }
        failuresInARow = 0;
        isReady = true;
        stopListening();
        Pool source = config.listenWith();
        if (source != null
                && (mayListen || !source.identity().equals(config.pool().identity()))) {
            member = Listener.join(source, config.queue(), worker::look);
        }
    }

    private void stopListening() {
        if (member != null) {
            member.leave();
            member = null;
        }
    }
}
