package pgoutbox;

import java.sql.Connection;

/**
 * Handles one event. Each attempt runs on a new thread, which is interrupted when the attempt is cancelled.
 *
 * @param <T> the payload's type
 */
@FunctionalInterface
public interface Handler<T> {
    /**
     * What this writes through the connection commits together with the removal of the message, when it returns.
     * After any exception or error, all is rolled back, and the message is retried.
     *
     * @param connection is in the attempt's transaction. It skips {@code commit()} and {@code close()}, and
     *     {@code rollback()} fails the attempt.
     * @see RetryAfterException
     * @see SnoozeException
     * @see ParkException
     */
    void handle(Connection connection, Event<T> event) throws Exception;
}
