package pgoutbox;

import java.sql.Connection;
import java.util.List;

/**
 * Like a {@link Handler}, for several events in one transaction. If a batch fails, its halves are tried, so that only
 * the failing message loses an attempt. A retry's wait and a snooze apply to the whole batch.
 *
 * @param <T> the payloads' type
 */
@FunctionalInterface
public interface BatchHandler<T> {
    /** Gets each run of consecutive messages that match this handler's route, in order. */
    void handle(Connection connection, List<Event<T>> events) throws Exception;
}
