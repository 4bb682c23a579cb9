package pgoutbox.springtests;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import org.awaitility.Awaitility;
import org.awaitility.core.ConditionFactory;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** The tests' own view of the database, which shares no connection with an application. */
public final class Db {
    public static final String URL = Objects.requireNonNull(System.getenv("OUTBOX_TEST_DATABASE"));
    static final JdbcClient JDBC = JdbcClient.create(new DriverManagerDataSource(URL));

    private Db() {}

    static ConditionFactory await() {
        return Awaitility.await().pollInterval(Duration.ofMillis(20)).atMost(Duration.ofMinutes(2));
    }

    static String newName() {
        return UUID.randomUUID().toString();
    }

    /** Puts a message of a new aggregate into a queue. */
    static UUID put(String queue, String type, String json, String headers) {
        return JDBC.sql("SELECT outbox.put_message(?, 'order', ?, ?, ?::jsonb, headers => ?::jsonb)")
                .params(queue, newName(), type, json, headers)
                .query(UUID.class)
                .single();
    }

    /** Waits until a message is handled or parked, and returns "handled" or its error. */
    static String outcomeOf(UUID event) {
        String query = """
                SELECT 'handled' WHERE NOT EXISTS (SELECT FROM outbox.queued_message WHERE event_id = :id)
                UNION ALL
                SELECT last_error FROM outbox.parked_messages WHERE event_id = :id""";
        return await().until(
                        () -> JDBC.sql(query)
                                .param("id", event)
                                .query(String.class)
                                .list(),
                        rows -> !rows.isEmpty())
                .get(0);
    }

    static int notes(String name) {
        return count("SELECT count(*) FROM notes WHERE name = ?", name);
    }

    static int count(String query, Object... values) {
        return JDBC.sql(query).params(values).query(Integer.class).single();
    }

    /** Returns an expression for each committed event of an aggregate, in order. */
    static List<String> events(String aggregateId, String expression) {
        return JDBC.sql("SELECT (" + expression + ")::text FROM outbox.events WHERE aggregate_id = ? ORDER BY position")
                .param(aggregateId)
                .query(String.class)
                .list();
    }
}
