// java -cp postgresql.jar Producer.java ID TOTAL: places an order. The order and its event are committed together.
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.UUID;

public final class Producer {
    // setString() sends a varchar, so the payload and the headers need their casts.
    private static final String ENQUEUE =
        "SELECT outbox.enqueue('order', ?, 'placed', ?::jsonb, headers => ?::jsonb)";

    private static String env(String name, String fallback) {
        return System.getenv().getOrDefault(name, fallback);
    }

    private static UUID place(Connection db, long id, BigDecimal total, String trace) throws SQLException {
        // With true, the trace context ends with the transaction.
        try (PreparedStatement context = db.prepareStatement("SELECT set_config('outbox.traceparent', ?, true)");
             PreparedStatement insert = db.prepareStatement("INSERT INTO orders (id, total) VALUES (?, ?)");
             PreparedStatement enqueue = db.prepareStatement(ENQUEUE)) {
            context.setString(1, trace);
            context.execute();
            insert.setLong(1, id);
            insert.setBigDecimal(2, total);
            insert.executeUpdate();
            enqueue.setLong(1, id);
            enqueue.setString(2, "{\"id\": " + id + ", \"total\": " + total + "}");
            enqueue.setString(3, "{\"ce-producer\": \"jdbc\"}");
            try (ResultSet row = enqueue.executeQuery()) {
                row.next();
                return row.getObject(1, UUID.class);
            }
        }
    }

    public static void main(String[] args) throws SQLException {
        // PgBouncer before 1.21 cannot keep named statements in transaction mode.
        String url = "jdbc:postgresql://" + env("PGHOST", "localhost") + ":" + env("PGPORT", "5432") + "/"
            + env("PGDATABASE", "") + "?prepareThreshold=0";

        // Closing the connection after an exception rolls the transaction back.
        try (Connection db = DriverManager.getConnection(url, env("PGUSER", "shop"), env("PGPASSWORD", ""))) {
            db.setAutoCommit(false);
            UUID eventId = place(db, Long.parseLong(args[0]), new BigDecimal(args[1]), env("TRACEPARENT", ""));
            db.commit();
            System.out.println("placed order " + args[0] + " with event " + eventId);
        }
    }
}
