package pgoutbox.spring;

import java.util.List;
import java.util.UUID;
import org.springframework.transaction.PlatformTransactionManager;
import pgoutbox.Outbox;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.internal.Database;

/**
 * Enqueues events in the current Spring transaction. They are published if it commits. Any thread may call it.
 *
 * <p>Each call flushes JPA first, so that all writers lock their rows before the event's aggregate. It throws a
 * {@link pgoutbox.RefusedException} without an open transaction of its database, and a
 * {@link org.springframework.dao.DataAccessException} for an error of the database. That error aborts the transaction:
 * if the caller catches it, the commit throws.
 */
public class OutboxTemplate {
    private final Outbox outbox;
    private final Database database;

    /**
     * The starter declares a template, unless you do. Declare one for each database that has an outbox.
     *
     * @param transactionManager a bean that manages JDBC or JPA
     */
    public OutboxTemplate(Outbox outbox, PlatformTransactionManager transactionManager) {
        this.outbox = outbox;
        this.database = Database.of(transactionManager);
    }

    /** Enqueues the event of {@link OutgoingEvent#of}, and returns its id. */
    public UUID enqueue(String aggregateType, Object aggregateId, String type, Object payload) {
        return enqueue(OutgoingEvent.of(aggregateType, aggregateId, type, payload));
    }

    /** Enqueues an event, and returns its id. */
    public UUID enqueue(OutgoingEvent event) {
        return database.flushAndCall(connection -> outbox.enqueue(connection, event));
    }

    /** Enqueues events in one round trip, as {@link Outbox#enqueueAll} does, and returns their ids. */
    public List<UUID> enqueueAll(List<OutgoingEvent> events) {
        return database.flushAndCall(connection -> outbox.enqueueAll(connection, events));
    }
}
