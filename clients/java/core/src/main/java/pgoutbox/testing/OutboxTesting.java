package pgoutbox.testing;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import pgoutbox.OutgoingEvent;
import pgoutbox.QueueWorker;
import pgoutbox.RawJson;
import pgoutbox.internal.core.Json;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.executor.Dispatcher;
import pgoutbox.internal.executor.Execution;
import pgoutbox.internal.executor.TestAccess;
import pgoutbox.internal.producer.Producer;
import pgoutbox.spi.Transactions;

/**
 * Tests producers and handlers inside a test's transaction. It needs a database with outbox, but no NATS, no running
 * worker and no queue there.
 */
public final class OutboxTesting {
    private OutboxTesting() {}

    /**
     * Runs a worker's hooks and handlers for the events, as one first attempt in a savepoint, on this thread and
     * without a timeout. Payloads are written and read, and the connection is guarded, as in a running worker.
     *
     * @throws Exception what the handler throws, such as a {@link pgoutbox.SnoozeException}. Its writes are then
     *     rolled back.
     */
    public static void handle(QueueWorker worker, Connection connection, OutgoingEvent... events) throws Exception {
        handle(worker, connection, Transactions.JDBC, List.of(events));
    }

    /** The same inside a framework's part of the test's transaction, for example to flush. Nothing commits. */
    public static void handle(
            QueueWorker worker, Connection connection, Transactions transactions, List<OutgoingEvent> events)
            throws Exception {
        Producer.requireTransaction(connection);
        Dispatcher dispatcher = TestAccess.dispatcherOf(worker);
        List<Received> messages = events.stream()
                .map(event -> Producer.asReceived(dispatcher.payloads(), event))
                .toList();
        Savepoint savepoint = connection.setSavepoint();
        try {
            Execution.inTest(dispatcher, connection, messages, transactions);
            // This fails if the handler has caught an SQL error.
            connection.releaseSavepoint(savepoint);
        } catch (Exception | Error failure) {
            try {
                connection.rollback(savepoint);
            } catch (SQLException e) {
                failure.addSuppressed(e);
            }
            throw failure;
        }
    }

    /**
     * Returns the events that the connection's transaction has enqueued, in order. Each payload is a {@link RawJson}
     * or a {@code byte[]}, so the events can go straight to {@code handle()}.
     * The role needs {@code outbox.grant_reader()}.
     */
    public static List<OutgoingEvent> enqueued(Connection connection) throws SQLException {
        Producer.requireTransaction(connection);
        List<OutgoingEvent> events = new ArrayList<>();
        try (PreparedStatement statement = connection.prepareStatement(Sql.ENQUEUED_EVENTS);
                ResultSet row = statement.executeQuery()) {
            while (row.next()) {
                events.add(eventOf(row));
            }
        } catch (SQLException e) {
            if (SqlStates.INSUFFICIENT_PRIVILEGE.equals(e.getSQLState())) {
                throw new SQLException(
                        "a test's role needs outbox.grant_reader() to list its events", e.getSQLState(), e);
            }
            throw e;
        }
        return events;
    }

    private static OutgoingEvent eventOf(ResultSet row) throws SQLException {
        String json = row.getString("payload");
        Object payload = json != null ? new RawJson(json) : row.getBytes("data");
        OutgoingEvent event = OutgoingEvent.of(
                        row.getString("aggregate_type"),
                        row.getString("aggregate_id"),
                        row.getString("event_type"),
                        payload != null ? payload : new byte[0])
                .withId(row.getObject("event_id", UUID.class))
                .withHeaders(Json.texts(row.getString("headers")))
                .withPriority(row.getInt("priority"));
        if (row.getObject("aggregate_version") instanceof Long version) {
            event = event.withAggregateVersion(version);
        }
        if (row.getObject("subject") instanceof String subject) {
            event = event.withSubject(subject);
        }
        if (row.getObject("content_type") instanceof String contentType) {
            event = event.withContentType(contentType);
        }
        if (row.getObject("dataschema") instanceof String dataSchema) {
            event = event.withDataSchema(dataSchema);
        }
        OffsetDateTime notBefore = row.getObject("not_before", OffsetDateTime.class);
        if (notBefore != null) {
            event = event.withNotBefore(notBefore.toInstant());
        }
        return event.withOccurredAt(
                row.getObject("occurred_at", OffsetDateTime.class).toInstant());
    }
}
