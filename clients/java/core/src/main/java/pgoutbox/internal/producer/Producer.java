package pgoutbox.internal.producer;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.StringJoiner;
import java.util.UUID;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import pgoutbox.OutgoingEvent;
import pgoutbox.RefusedException;
import pgoutbox.internal.core.Body;
import pgoutbox.internal.core.Json;
import pgoutbox.internal.core.Payloads;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.driver.Guard;
import pgoutbox.internal.driver.Scope;
import pgoutbox.spi.Attempt;
import pgoutbox.spi.JsonCodec;
import pgoutbox.spi.Observer;

/** Calls enqueue() and its relatives, with only the arguments that an event sets. */
public final class Producer {
    private final Payloads payloads;
    private final Observer observer;

    public Producer(JsonCodec codec, Observer observer) {
        this.payloads = new Payloads(codec);
        this.observer = observer;
    }

    /** Refuses a connection whose events would not share the fate of the caller's work. */
    public static void requireTransaction(Connection connection) throws SQLException {
        Objects.requireNonNull(connection, "connection");
        Attempt attempt = Scope.current();
        if (attempt != null && !Guard.leadsTo(connection, attempt.connection())) {
            throw attempt.refuse("the event bypasses the handler's transaction: pass the handler's own connection, "
                    + "or use Outbox.outside() if that is meant");
        }
        if (connection.getAutoCommit()) {
            throw new RefusedException("an event needs a transaction, but the connection is in auto-commit mode: "
                    + "enqueue in the transaction that makes the change");
        }
    }

    /** Returns what a queue would have for the event, in its first attempt. */
    public static Received asReceived(Payloads payloads, OutgoingEvent event) {
        return new Received(
                Objects.requireNonNullElseGet(event.id(), UUID::randomUUID),
                event.type(),
                event.aggregateType(),
                event.aggregateId(),
                event.aggregateVersion(),
                Objects.requireNonNullElse(event.subject(), ""),
                1,
                event.headers(),
                payloads.write(event.payload()));
    }

    public UUID enqueue(Connection connection, OutgoingEvent event) throws SQLException {
        requireTransaction(connection);
        List<Argument> arguments = argumentsOf(event, observer.traceHeaders());
        String function = event.payload() instanceof byte[] ? "enqueue_bytes" : "enqueue";
        return call(connection, function, arguments, event.acceptsDuplicate()).get(0);
    }

    public List<UUID> enqueueAll(Connection connection, List<OutgoingEvent> events) throws SQLException {
        requireTransaction(connection);
        if (events.isEmpty()) {
            return List.of();
        }
        boolean acceptsDuplicates = events.stream().anyMatch(OutgoingEvent::acceptsDuplicate);
        Map<String, String> trace = observer.traceHeaders();
        List<List<Argument>> rows = new ArrayList<>();
        for (OutgoingEvent event : events) {
            if (event.payload() instanceof byte[]) {
                throw new IllegalArgumentException("only enqueue() accepts the byte[] of " + event);
            }
            if (event.id() != null && event.acceptsDuplicate() != acceptsDuplicates) {
                throw new IllegalArgumentException("all events with an id must agree on acceptingDuplicate()");
            }
            rows.add(argumentsOf(event, trace));
        }
        List<Argument> arrays = IntStream.range(0, rows.get(0).size())
                .mapToObj(column -> arrayOf(rows, column))
                .toList();
        return call(connection, "enqueue_many", arrays, acceptsDuplicates);
    }

    /** A null leaves the argument to its default. */
    private record Argument(
            String name, String sqlType, @Nullable Object value) {}

    /** Returns the same names in the same order for every event. */
    private List<Argument> argumentsOf(OutgoingEvent event, Map<String, String> trace) {
        if (event.acceptsDuplicate() && event.id() == null) {
            throw new IllegalArgumentException("acceptingDuplicate() needs withId(), for " + event);
        }
        Body body = payloads.write(event.payload());
        Map<String, String> headers = withTrace(event.headers(), trace);
        return List.of(
                text("aggregate_type", "text", event.aggregateType()),
                text("aggregate_id", "text", event.aggregateId()),
                text("event_type", "text", event.type()),
                body.json() != null
                        ? text("payload", "jsonb", body.json())
                        : new Argument("payload", "bytea", body.bytes()),
                text("headers", "jsonb", headers.isEmpty() ? null : Json.object(headers)),
                text("subject", "text", event.subject()),
                text("event_id", "uuid", event.id()),
                text("occurred_at", "timestamptz", event.occurredAt()),
                text("priority", "integer", event.priority()),
                text("not_before", "timestamptz", event.notBefore()),
                text("content_type", "text", event.contentType()),
                text("dataschema", "text", event.dataSchema()),
                text("aggregate_version", "bigint", event.aggregateVersion()));
    }

    private static Argument text(String name, String sqlType, @Nullable Object value) {
        return new Argument(name, sqlType, value == null ? null : value.toString());
    }

    private static Map<String, String> withTrace(Map<String, String> headers, Map<String, String> trace) {
        for (String name : headers.keySet()) {
            if (name.equalsIgnoreCase("traceparent") || name.equalsIgnoreCase("tracestate")) {
                return headers;
            }
        }
        Map<String, String> traced = new LinkedHashMap<>(headers);
        traced.putAll(trace);
        return traced;
    }

    private static Argument arrayOf(List<List<Argument>> rows, int column) {
        Argument first = rows.get(0).get(column);
        String[] elements =
                rows.stream().map(row -> (String) row.get(column).value()).toArray(String[]::new);
        boolean isUsed = Arrays.stream(elements).anyMatch(Objects::nonNull);
        return new Argument(first.name(), first.sqlType() + "[]", isUsed ? elements : null);
    }

    private static List<UUID> call(
            Connection connection, String function, List<Argument> arguments, boolean acceptsDuplicates)
            throws SQLException {
        StringJoiner sql = new StringJoiner(", ", "SELECT outbox." + function + "(", ")");
        List<Object> values = new ArrayList<>();
        for (Argument argument : arguments) {
            if (argument.value() != null) {
                sql.add(argument.name() + " => ?::" + argument.sqlType());
                values.add(argument.value());
            }
        }
        if (acceptsDuplicates) {
            sql.add("on_conflict => 'return'");
        }
        try (PreparedStatement statement = connection.prepareStatement(sql.toString())) {
            for (int i = 0; i < values.size(); i++) {
                statement.setObject(i + 1, values.get(i));
            }
            try (ResultSet row = statement.executeQuery()) {
                row.next();
                return row.getObject(1) instanceof UUID id
                        ? List.of(id)
                        : List.of((UUID[]) row.getArray(1).getArray());
            }
        }
    }
}
