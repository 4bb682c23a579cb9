package pgoutbox.internal.worker;

import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.core.Verdict;
import pgoutbox.internal.driver.Link;
import pgoutbox.internal.driver.Pool;
import pgoutbox.internal.driver.Seal;

/** Runs one attempt at a time. */
final class Slot {
    /** Limits a begin and a rollback. With the wait for the pool, it stays within a lease. */
    static final Duration ANSWER_TIMEOUT = Duration.ofSeconds(5);

    /** Keeps a slot that cannot begin from taking the same messages again and again. */
    static final Duration TROUBLE_PAUSE = Duration.ofMillis(250);

    /** How long a busy slot keeps a connection from the application, and from the pool's own checks. */
    private static final Duration LONGEST_HOLD = Duration.ofMillis(100);

    private final Worker worker;
    private final Pool pool;
    private final Outcomes outcomes;
    private @Nullable Link link;
    private Deadline holdUntil = Deadline.now();
    private @Nullable Thread waitingForPool;

    Slot(Worker worker) {
        this.worker = worker;
        this.pool = worker.config.pool();
        this.outcomes = new Outcomes(worker);
    }

    void run() {
        for (Batch batch = worker.backlog.occupy(); batch != null; batch = worker.backlog.occupy()) {
            work(batch);
            worker.backlog.vacate();
            lookIfLow();
        }
    }

    private void work(Batch batch) {
        SlotAttempt attempt = null;
        try {
            attempt = begin(batch);
            while (attempt != null) {
                attempt = handle(attempt);
            }
            if (link != null) {
                link.release();
                link = null;
            }
        } catch (RuntimeException | Error e) {
            discard(attempt);
            if (attempt != null) {
                worker.watchdog.remove(attempt);
            }
            worker.log.rarely(Level.ERROR, "a slot has failed, and its messages return after their lease", e);
        }
    }

    /** Follows each attempt, because no notification tells of the next message of its aggregate. */
    private void lookIfLow() {
        worker.mayHaveMessage.set(true);
        if (worker.backlog.isLow()) {
            worker.alarm.ring();
        }
    }

    /** Returns an attempt whose transaction has begun, or null when the batch has no part left. */
    private @Nullable SlotAttempt begin(Batch batch) {
        while (!batch.isDone() && mayBegin(batch)) {
            worker.giveBack(batch.releaseLateParts());
            Link used = connect(batch);
            if (used == null) {
                return null;
            }
            SlotAttempt attempt = new SlotAttempt(worker, batch);
            try {
                used.execute(ANSWER_TIMEOUT, Sql.BEGIN_ATTEMPT, attempt.beginArguments());
                return attempt;
            } catch (SQLException e) {
                notBegun(attempt, e);
            }
        }
        worker.giveBack(batch.abandon(Verdict.RELEASED));
        return null;
    }

    private boolean mayBegin(Batch batch) {
        return !worker.isStopping() && (batch.firstPart().size() == 1 || !worker.pause.isOn());
    }

    /** Gives up while the lease still lasts, so that a wait for the pool costs no attempt. */
    private @Nullable Link connect(Batch batch) {
        if (link != null) {
            return link;
        }
        Duration patience =
                batch.receivedAt.plus(batch.lease.multipliedBy(2).dividedBy(5)).left();
        try {
            link = borrow(Durations.max(patience, Duration.ofSeconds(1)));
            holdUntil = Deadline.in(LONGEST_HOLD);
        } catch (SQLException | RuntimeException e) {
            worker.giveBack(batch.abandon(Verdict.RELEASED));
            pauseAfter("the pool gives no connection for a handler in time", e);
        }
        return link;
    }

    private Link borrow(Duration patience) throws SQLException {
        Future<?> limit = worker.timer.schedule(this::endWaitForPool, patience.toNanos(), TimeUnit.NANOSECONDS);
        try {
            beginWaitForPool();
            return pool.borrow();
        } finally {
            limit.cancel(false);
            synchronized (this) {
                waitingForPool = null;
                Thread.interrupted();
            }
        }
    }

    private synchronized void beginWaitForPool() {
        waitingForPool = Thread.currentThread();
        if (worker.isStopping()) {
            endWaitForPool();
        }
    }

    /** Any thread may call this. A DataSource has no call with a timeout, but pools heed an interrupt. */
    synchronized void endWaitForPool() {
        if (waitingForPool != null) {
            waitingForPool.interrupt();
        }
    }

    private void pauseAfter(String trouble, Exception error) {
        if (worker.isStopping()) {
            return;
        }
        worker.log.rarely(Level.WARN, trouble, error);
        if (link == null) {
            pool.closeIdle();
        }
        worker.sleep(TROUBLE_PAUSE);
    }

    /** Costs no attempt. */
    private void notBegun(SlotAttempt attempt, SQLException error) {
        String state = SqlStates.of(error);
        if (SqlStates.isAnswer(error)) {
            rollBack(attempt, state.equals(SqlStates.READ_ONLY_TRANSACTION));
        } else {
            discard(attempt);
        }
        outcomes.end(attempt);
        if (state.equals(SqlStates.ALREADY_TAKEN)) {
            worker.giveBack(attempt.batch.refused());
            return;
        }
        worker.giveBack(attempt.batch.abandon(Verdict.RELEASED));
        if (!state.equals(SqlStates.SERIALIZATION_FAILURE)) {
            pauseAfter("an attempt could not begin", error);
        }
    }

    /** Finishes an attempt, and returns the slot's next one, or null. */
    private @Nullable SlotAttempt handle(SlotAttempt attempt) {
        Link used = Objects.requireNonNull(link);
        Seal.Ending ending = attempt.callHandler(used);
        Throwable error = attempt.collect();
        if (mayBeInUse(attempt, ending) || attempt.interruption() == Interruption.LOST) {
            discard(attempt);
        }
        SlotAttempt next = null;
        if (ending.hasCommitted()) {
            outcomes.committed(attempt, error);
        } else if (error != null) {
            fail(attempt, error);
        } else if (ending.objection() != null) {
            fail(attempt, ending.objection());
        } else {
            next = commit(used, attempt, ending.isExposed() ? null : followerOf(attempt));
        }
        if (ending.isExposed() || (next == null && !used.isOpen())) {
            discard(null);
        }
        if (next == null) {
            return begin(attempt.batch);
        }
        lookIfLow();
        return next;
    }

    /** The seal does not see the calls of a handler that has the bare connection. */
    private static boolean mayBeInUse(SlotAttempt attempt, Seal.Ending ending) {
        return ending.isBusy() || (ending.isExposed() && attempt.interruption() != null);
    }

    /** Returns an attempt for the backlog's next batch, whose begin can share the round trip of a commit. */
    private @Nullable SlotAttempt followerOf(SlotAttempt attempt) {
        Batch batch = attempt.batch.isAtLastPart() && !holdUntil.hasPassed() ? worker.backlog.next() : null;
        if (batch != null && !mayBegin(batch)) {
            worker.giveBack(batch.abandon(Verdict.RELEASED));
            return null;
        }
        return batch == null ? null : new SlotAttempt(worker, batch);
    }

    /** Returns the follower if it has begun. */
    private @Nullable SlotAttempt commit(Link used, SlotAttempt attempt, @Nullable SlotAttempt follower) {
        SQLException error = null;
        try {
            attempt.commit(used, follower);
        } catch (SQLException e) {
            error = e;
        }
        boolean hasBegun = error == null && used.isOpen();
        if (error != null && !attempt.hasCommitted()) {
            fail(attempt, error);
        } else {
            outcomes.committed(attempt, null);
        }
        if (follower == null || hasBegun) {
            return follower;
        }
        if (error != null && attempt.hasCommitted()) {
            notBegun(follower, error);
        } else {
            if (link == null || !used.isOpen()) {
                discard(follower);
            }
            outcomes.end(follower);
        }
        if (!follower.batch.isDone()) {
            worker.backlog.add(List.of(follower.batch));
        }
        return null;
    }

    private void fail(SlotAttempt attempt, Throwable error) {
        Failure failure = Failure.of(error);
        boolean isOutcomeUnknown = attempt.isCommitting() && (link == null || !link.isOpen());
        rollBack(attempt, failure.isReadOnly());
        outcomes.failed(attempt, failure, isOutcomeUnknown);
    }

    /** Ends the attempt's transaction, with its session if need be. */
    private void rollBack(SlotAttempt attempt, boolean isReadOnly) {
        if (link != null && !link.recover(ANSWER_TIMEOUT, isReadOnly)) {
            discard(attempt);
        }
    }

    /** Closes the connection. That ends no running statement, so the attempt's session is terminated. */
    private void discard(@Nullable SlotAttempt attempt) {
        if (link != null) {
            link.discard();
            link = null;
        }
        if (attempt != null) {
            worker.terminate(attempt);
        }
    }
}
