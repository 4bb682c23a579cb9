package pgoutbox.internal.driver;

import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import pgoutbox.RefusedException;

/**
 * Decides whether a handler's calls may reach its connection. Any thread may use it, at any time.
 * Its first refusal is final and fails the attempt, even if the handler catches it.
 */
public final class Seal {
    private static final String OVER = "the handler's transaction is over";

    private final Set<Object> unsentBatches = Collections.newSetFromMap(new IdentityHashMap<>());
    private @Nullable Throwable objection;
    private @Nullable String refusal;
    private int calls;
    private long calledAt;
    private boolean isOver;
    private boolean isSettled;
    private boolean isExposed;
    private boolean hasCommitted;
    private @Nullable Thread committer;
    private @Nullable Commit commit;

    /** Really commits. */
    @FunctionalInterface
    public interface Commit {
        void run() throws SQLException;
    }

    /**
     * The state in which a handler has left its connection.
     *
     * @param objection why the attempt must not commit
     * @param isBusy A call is still running, so the connection can only be discarded.
     * @param isExposed The handler could keep the bare connection, so nobody else may get it.
     */
    public record Ending(@Nullable Throwable objection, boolean isBusy, boolean isExposed, boolean hasCommitted) {}

    /** Throws if the attempt has failed or is over. */
    public synchronized void check() {
        if (refusal != null) {
            throw new RefusedException(refusal);
        }
    }

    /** Admits a call, which must then {@link #leave}. */
    synchronized void enter() {
        check();
        tryEnter();
    }

    synchronized boolean tryEnter() {
        if (refusal != null) {
            return false;
        }
        if (calls++ == 0) {
            calledAt = System.nanoTime();
        }
        return true;
    }

    synchronized void leave() {
        calls--;
        calledAt = System.nanoTime();
    }

    /** Returns for how long no running call has returned. */
    public synchronized Duration waiting() {
        return calls == 0 ? Duration.ZERO : Duration.ofNanos(System.nanoTime() - calledAt);
    }

    /** Fails the attempt, and returns the exception to throw. */
    public synchronized RefusedException refuse(String message) {
        RefusedException exception = new RefusedException(message);
        fail(exception, message);
        return exception;
    }

    /** Keeps the attempt from committing, whatever becomes of this error. */
    public synchronized void fail(Throwable error) {
        fail(error, "the handler has failed, so its transaction is over");
    }

    private void fail(Throwable error, String laterRefusal) {
        if (refusal == null) {
            objection = error;
            refusal = laterRefusal;
        }
    }

    synchronized void noteStatement() {
        isSettled = false;
    }

    synchronized void noteBatch(Object statement, boolean isUnsent) {
        if (isUnsent) {
            unsentBatches.add(statement);
        } else {
            unsentBatches.remove(statement);
        }
    }

    synchronized void expose() {
        isExposed = true;
    }

    /** Returns whether the handler has had the bare connection. */
    public synchronized boolean isExposed() {
        return isExposed;
    }

    synchronized boolean isOver() {
        return isOver;
    }

    /** Fails the attempt, except right after a commit, where many a finally block has it. */
    synchronized void rollBack() {
        if (!isSettled) {
            refuse("the handler has rolled its transaction back");
        }
    }

    /** Makes this thread's next {@link #commit} the real one. */
    public synchronized void allowCommit(Commit real) {
        committer = Thread.currentThread();
        commit = real;
    }

    /** Takes the place of the connection's commit. */
    void commit() throws SQLException {
        Commit real = admitCommit();
        if (real == null) {
            return;
        }
        Throwable failure = null;
        try {
            real.run();
        } catch (SQLException | RuntimeException | Error e) {
            failure = e;
            throw e;
        } finally {
            noteCommit(failure);
        }
    }

    /** Returns null for a commit that is skipped. */
    private synchronized @Nullable Commit admitCommit() {
        boolean isReal = Thread.currentThread().equals(committer);
        if (isReal) {
            checkFinished();
        }
        enter();
        if (!isReal) {
            leave();
            isSettled = true;
            return null;
        }
        isOver = true;
        fail(new RefusedException("the commit has not returned"), OVER);
        return commit;
    }

    private synchronized void noteCommit(@Nullable Throwable failure) {
        objection = failure;
        hasCommitted = failure == null;
        leave();
    }

    private void checkFinished() {
        if (calls > 0) {
            refuse("the handler has returned while another thread was using its transaction: wait for that work");
        } else if (!unsentBatches.isEmpty()) {
            refuse("the handler has returned without sending its addBatch(): call executeBatch() or clearBatch()");
        }
    }

    /** Refuses all later calls. It does not wait for one that is running. */
    public synchronized Ending end() {
        checkFinished();
        isOver = true;
        refusal = OVER;
        return new Ending(objection, calls > 0, isExposed, hasCommitted);
    }
}
