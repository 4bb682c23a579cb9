package pgoutbox.spi;

import java.sql.Connection;
import java.util.List;
import pgoutbox.Message;
import pgoutbox.RefusedException;

/** One transaction for one message or batch, as {@link Transactions} sees it. The library implements it. */
public interface Attempt {
    /** Returns the queue's name. */
    String queue();

    /** Returns the messages as they were received. */
    List<Message> messages();

    /**
     * Returns the guarded connection, which handlers get too.
     *
     * <p>It skips {@code close()}, {@code setAutoCommit()} and {@code commit()}. Its {@code rollback()} only fails the
     * attempt, and never throws. When the attempt is over, it refuses statements, but still accepts the calls with
     * which a framework cleans up.
     */
    Connection connection();

    /**
     * Has this work run before each savepoint that this thread sets on the connection, also by the text of a statement.
     * A framework that puts writes off must send them then, or the savepoint's rollback could erase earlier ones.
     */
    void beforeSavepoint(Runnable work);

    /** Reads the payloads, and runs the hooks and handlers. If this throws, the attempt cannot commit. */
    void handle() throws Exception;

    /**
     * Makes the next {@code commit()} of the connection on this thread the real one, so that a framework's callbacks
     * after its commit tell the truth. Call it when none of the application's code can run before that commit.
     * That commit throws if the attempt has failed, and cannot be repeated.
     */
    void allowCommit();

    /**
     * Fails the attempt, even if the handler catches the exception.
     *
     * @param message says what the handler has done, and the remedy
     * @return the exception to throw
     */
    RefusedException refuse(String message);
}
