package pgoutbox.spi;

import java.util.Optional;
import pgoutbox.internal.driver.Scope;

/**
 * Runs a framework's transaction around an attempt. The worker has begun the database's transaction already, so the
 * framework must use {@link Attempt#connection()}.
 *
 * <pre>{@code
 * attempt -> {
 *     Session session = begin(attempt.connection());
 *     try {
 *         attempt.handle();
 *         session.flush();
 *     } catch (Throwable failure) {
 *         session.rollback();
 *         throw failure;
 *     }
 *     attempt.allowCommit();
 *     session.commit();
 * }
 * }</pre>
 */
@FunctionalInterface
public interface Transactions {
    /** Only runs the hooks and handlers. */
    Transactions JDBC = Attempt::handle;

    /**
     * Returns the attempt that runs on this thread. It is empty in {@link pgoutbox.Outbox#outside}, and after the
     * commit. Other threads don't inherit it, because a thread that a handler starts may serve a shared executor.
     */
    static Optional<Attempt> currentAttempt() {
        return Optional.ofNullable(Scope.current());
    }

    /**
     * Is called on the attempt's own thread, within its timeout, and must call {@link Attempt#handle()} once.
     *
     * <p>If this returns before a real commit, the worker commits, which can share a round trip with the next attempt.
     * If it throws before a real commit, the worker rolls back. What it throws after one is only logged.
     */
    void run(Attempt attempt) throws Exception;
}
