package pgoutbox.internal.core;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import pgoutbox.Message;

/** A row of receive(). Only an attempt reads its body, so that a failure counts against this message alone. */
public record Received(
        UUID id,
        String type,
        String aggregateType,
        String aggregateId,
        @Nullable Long aggregateVersion,
        String subject,
        int attempt,
        Map<String, String> headers,
        Body body)
        implements Message {

    public Received {
        headers = Collections.unmodifiableMap(headers);
    }

    /** Reads a row of {@link Sql#RECEIVE}. */
    public static Received of(ResultSet row) throws SQLException {
        String json = row.getString("payload");
        return new Received(
                row.getObject("event_id", UUID.class),
                textOf(row, "event_type"),
                textOf(row, "aggregate_type"),
                textOf(row, "aggregate_id"),
                row.getObject("aggregate_version", Long.class),
                textOf(row, "subject"),
                row.getInt("attempt"),
                Json.texts(row.getString("headers")),
                json != null ? Body.ofJson(json) : Body.ofBytes(row.getBytes("data")));
    }

    private static String textOf(ResultSet row, String column) throws SQLException {
        return Objects.requireNonNullElse(row.getString(column), "");
    }

    Received with(Map<String, String> newHeaders, Body newBody) {
        return new Received(
                id, type, aggregateType, aggregateId, aggregateVersion, subject, attempt, newHeaders, newBody);
    }

    @Override
    public byte[] data() {
        return body.bytes();
    }

    @Override
    public String toString() {
        return "event " + id + " (" + type + " of " + aggregateType + " " + aggregateId + ", attempt " + attempt + ")";
    }
}
