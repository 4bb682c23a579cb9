package pgoutbox.internal.worker;

import java.security.SecureRandom;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeoutException;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.driver.Link;
import pgoutbox.internal.driver.Seal;
import pgoutbox.internal.executor.Execution;

/** One transaction, for the first part of a batch. Its slot waits while a new thread runs the application's code. */
final class SlotAttempt {
    /** The seeds of quicker generators come from the clock, so two replicas could draw the same keys. */
    private static final SecureRandom KEYS = new SecureRandom();

    final Batch batch;
    final List<Received> messages;
    final long key = KEYS.nextLong() >>> 1;
    final Seal seal = new Seal();
    final Telemetry telemetry;

    private final Worker worker;
    private final CountDownLatch mayGoOn = new CountDownLatch(1);
    private Deadline deadline = Deadline.now();
    private @Nullable Thread thread;
    private volatile @Nullable Throwable error;
    private volatile boolean isCommitting;
    private @Nullable Interruption interruption;
    private @Nullable Link committingLink;
    private boolean hasCommitted;

    /** Starts a span, which {@link Outcomes} must end. */
    SlotAttempt(Worker worker, Batch batch) {
        this.worker = worker;
        this.batch = batch;
        this.messages = batch.firstPart();
        this.telemetry = new Telemetry(worker, messages);
    }

    /** Returns the arguments of {@link Sql#BEGIN_ATTEMPT}. */
    @Nullable
    Object[] beginArguments() {
        String ids =
                messages.stream().map(message -> message.id().toString()).collect(Collectors.joining(",", "{", "}"));
        return new @Nullable Object[] {worker.config.queue(), ids, key, telemetry.traceparent()};
    }

    /** Returns when the handler has, or at an interruption. The handler then has no way to the connection. */
    Seal.Ending callHandler(Link link) {
        Config config = worker.config;
        deadline = Deadline.in(config.timeout());
        telemetry.noteBegun();
        worker.watchdog.add(this);
        Execution execution =
                new Execution(config.dispatcher(), link.connection(), messages, seal, () -> commit(link, null));
        try {
            thread = config.threads().newThread(() -> execute(execution));
            thread.start();
        } catch (RuntimeException | OutOfMemoryError e) {
            worker.log.rarely(Level.ERROR, "the worker cannot start a thread for a handler", e);
            worker.sleep(Slot.TROUBLE_PAUSE);
            interrupt(Interruption.NO_THREAD);
        }
        if (!Threads.await(mayGoOn, config.timeout())) {
            interrupt(Interruption.TIMEOUT);
        }
        return seal.end();
    }

    private void execute(Execution execution) {
        try (Telemetry.OpenScope scope = telemetry.openScope()) {
            execution.run(worker.config.transactions());
        } catch (Throwable e) {
            error = e;
        } finally {
            mayGoOn.countDown();
        }
    }

    /** Returns what the handler has thrown, or null. An interrupted handler is cancelled now, and fails for that. */
    @Nullable
    Throwable collect() {
        Interruption cause = interruption();
        if (cause == null) {
            return error;
        }
        // The handler's own error would only be a consequence, such as a closed connection.
        Exception explanation = switch (cause) {
            case TIMEOUT ->
                new TimeoutException("the handler has timed out after "
                        + worker.config.timeout().toMillis() + " ms: if it needs longer, raise the option timeout");
            case LOST -> new SQLException("the handler's transaction is over, after an SQL error or a lost connection");
            case STOP, SIBLING, NO_THREAD -> new CancellationException("the worker has cancelled the handler");
        };
        if (thread != null) {
            explanation.setStackTrace(thread.getStackTrace());
            thread.interrupt();
        }
        return explanation;
    }

    /** Commits, and begins the follower in the same round trip, if there is one. An interruption ends the wait. */
    void commit(Link link, @Nullable SlotAttempt follower) throws SQLException {
        if (link.isInFailedTransaction()) {
            throw new SQLException(
                    "the handler has caught an SQL error: throw it, or use a savepoint",
                    SqlStates.IN_FAILED_TRANSACTION);
        }
        if (seal.isExposed() && link.isCopying()) {
            throw new SQLException("the handler has returned without ending its COPY");
        }
        if (link.isEvicted()) {
            throw new SQLException("the handler has caught an error at which the pool closes its connection");
        }
        Duration patience = Durations.max(deadline.left(), Slot.ANSWER_TIMEOUT);
        beginCommit(link);
        boolean isConfirmed = false;
        try {
            if (follower == null) {
                link.execute(patience, Sql.COMMIT);
            } else {
                link.execute(patience, Sql.COMMIT_AND_BEGIN, follower.beginArguments());
            }
            isConfirmed = true;
        } catch (SQLException e) {
            isConfirmed = follower != null && isFromBegin(link, e);
            if (SqlStates.isAnswer(e)) {
                throw e;
            }
            link.abort();
            throw new SQLException(
                    "the outcome of the commit is unknown, and the message returns only if it has failed",
                    e.getSQLState(),
                    e);
        } finally {
            endCommit(isConfirmed);
        }
    }

    /**
     * The driver does not say which statement has failed. A failed COMMIT leaves no transaction, so it was CLOSE or the
     * follower's begin. These are the classes of errors that CLOSE cannot raise.
     */
    private static boolean isFromBegin(Link link, SQLException e) {
        return link.isInFailedTransaction() && SqlStates.of(e).matches("(OB|22|40|42|55|P0)...|25006");
    }

    private synchronized void beginCommit(Link link) {
        isCommitting = true;
        committingLink = link;
    }

    private synchronized void endCommit(boolean isConfirmed) {
        committingLink = null;
        hasCommitted = isConfirmed;
    }

    boolean isCommitting() {
        return isCommitting;
    }

    /** Returns whether the server has confirmed the commit, even if the follower's begin has failed. */
    synchronized boolean hasCommitted() {
        return hasCommitted;
    }

    /** Any thread may call this, also after the attempt's end. */
    synchronized void interrupt(Interruption cause) {
        // A framework's callbacks run after the commit, when the transaction is rightly over.
        if (hasCommitted && cause == Interruption.LOST) {
            return;
        }
        if (interruption == null) {
            interruption = cause;
        }
        if (committingLink != null) {
            committingLink.abort();
        }
        mayGoOn.countDown();
    }

    synchronized @Nullable Interruption interruption() {
        return interruption;
    }
}
