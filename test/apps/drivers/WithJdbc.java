// Enqueues with each way that JDBC has to bind an id and a payload, and prints the SQLSTATE of each call.
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Types;
import java.util.UUID;

public final class WithJdbc {
    private static Connection connect(String options) throws SQLException {
        Connection db = DriverManager.getConnection(
            "jdbc:postgresql://" + System.getenv("PGHOST") + ":" + System.getenv("PGPORT") + "/"
                + System.getenv("PGDATABASE") + "?prepareThreshold=0" + options,
            System.getenv("PGUSER"), System.getenv("PGPASSWORD"));
        db.setAutoCommit(false);
        return db;
    }

    private static void enqueue(Connection db, String name, Object id, String cast, int type, int n) throws SQLException {
        Savepoint before = db.setSavepoint();
        try (PreparedStatement call = db.prepareStatement("SELECT outbox.enqueue(?, ?, ?, ?" + cast + ")")) {
            call.setString(1, "driver");
            call.setObject(2, id);
            call.setString(3, n > 0 ? "kept" : "undone");
            call.setObject(4, "{\"n\": " + n + "}", type);
            call.execute();
            if (n == 0) {
                db.rollback(before);
            }
            System.out.println(name + ": 00000");
        } catch (SQLException error) {
            db.rollback(before);
            System.out.println(name + ": " + error.getSQLState());
        }
    }

    public static void main(String[] args) throws SQLException {
        try (Connection db = connect("")) {
            enqueue(db, "string without a cast", "jdbc", "", Types.VARCHAR, 0);
            enqueue(db, "string with a cast", "jdbc", "::jsonb", Types.VARCHAR, 1);
            enqueue(db, "rolled back", "jdbc", "::jsonb", Types.VARCHAR, 0);
            enqueue(db, "Types.OTHER", "jdbc", "", Types.OTHER, 2);
            enqueue(db, "int", 8, "::jsonb", Types.VARCHAR, 1);
            enqueue(db, "uuid", new UUID(0, 8), "::jsonb", Types.VARCHAR, 1);
            db.commit();
        }
        try (Connection db = connect("&stringtype=unspecified")) {
            enqueue(db, "stringtype=unspecified", "jdbc", "", Types.VARCHAR, 3);
            db.commit();
        }
    }
}
