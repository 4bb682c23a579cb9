package pgoutbox;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.driver.GuardedDataSource;
import pgoutbox.internal.driver.Scope;
import pgoutbox.internal.producer.Producer;
import pgoutbox.spi.JsonCodec;
import pgoutbox.spi.Observer;

/**
 * Enqueues events in the caller's transaction, and makes workers. It is immutable, so an application needs only one.
 *
 * <pre>{@code
 * Outbox outbox = Outbox.create(new Jackson3Codec(mapper));
 * outbox.enqueue(connection, "order", order.id(), "placed", new Placed(order.total()));
 * connection.commit();
 * }</pre>
 */
public final class Outbox {
    private final JsonCodec codec;
    private final Observer observer;
    private final Producer producer;

    private Outbox(JsonCodec codec, Observer observer) {
        this.codec = Objects.requireNonNull(codec, "codec");
        this.observer = Objects.requireNonNull(observer, "observer");
        this.producer = new Producer(codec, observer);
    }

    /** Returns an outbox without traces and metrics. */
    public static Outbox create(JsonCodec codec) {
        return new Outbox(codec, Observer.NONE);
    }

    /** Returns a copy whose events carry the current trace, and whose workers report their attempts. */
    public Outbox withObserver(Observer observer) {
        return new Outbox(codec, observer);
    }

    /** Enqueues the event of {@link OutgoingEvent#of}, and returns its id. */
    public UUID enqueue(Connection connection, String aggregateType, Object aggregateId, String type, Object payload)
            throws SQLException {
        return enqueue(connection, OutgoingEvent.of(aggregateType, aggregateId, type, payload));
    }

    /**
     * Enqueues an event, and returns its id. It is published if the connection's transaction commits.
     * This call never commits, rolls back or closes the connection.
     *
     * @throws RefusedException if the connection is in auto-commit mode, or if a handler passes another connection
     *     than its own, except in {@link #outside}
     * @throws PayloadException if the payload would not arrive as it is
     */
    public UUID enqueue(Connection connection, OutgoingEvent event) throws SQLException {
        return producer.enqueue(connection, event);
    }

    /**
     * Enqueues events in one round trip, and returns their ids in the same order. No payload may be a
     * {@code byte[]}, and all events with an id must agree on {@link OutgoingEvent#acceptingDuplicate()}.
     */
    public List<UUID> enqueueAll(Connection connection, List<OutgoingEvent> events) throws SQLException {
        return producer.enqueueAll(connection, events);
    }

    /**
     * Begins to describe the worker of a queue. In the database, {@code outbox.subscribe_queue()} creates the queue.
     *
     * @param pool gives a connection to each running handler. The worker keeps one more, and the workers of a pool
     *     share one for listening. They open those beside a pool of Hikari, and borrow them from any other.
     */
    public QueueWorker.Builder worker(String queue, DataSource pool) {
        return new QueueWorker.Builder(queue, pool, codec, observer);
    }

    /**
     * Returns a view of a pool for the application's own code. A connection that a handler takes from it can read,
     * but refuses to write except in {@link #outside}: a retry would repeat that write. Other callers get the pool's
     * connections as they are.
     */
    public static DataSource guard(DataSource pool) {
        return GuardedDataSource.of(pool);
    }

    /**
     * Runs work that a handler means to do outside its transaction, and returns its result. Such work outlasts the
     * handler's rollback, so a retry repeats it.
     */
    public static <T extends @Nullable Object, E extends Exception> T outside(Work<T, E> work) throws E {
        return Scope.<T, E>call(null, work::call);
    }

    /**
     * The argument of {@link #outside}.
     *
     * @param <T> its result
     * @param <E> what it throws
     */
    @FunctionalInterface
    public interface Work<T extends @Nullable Object, E extends Exception> {
        /** Does the work. */
        T call() throws E;
    }
}
