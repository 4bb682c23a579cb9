// java -cp postgresql.jar Handler.java: makes an invoice for each placed order.
//
// It keeps the first three promises of docs/libraries.md, with these exceptions:
// - It handles one message at a time, and has no way to cancel a handler. The process ends instead if a message, or a
//   wait for a lock or for a silent connection, exceeds the deadline. A lost connection also ends it, and so does an
//   error of receive() or give_back(), or an exception whose text cannot be read. Let a supervisor restart it.
// - It cannot seal a second connection, the result of unwrap(), or the SQL text COMMIT once the transaction has ended.
//
// A statement may take 25 seconds, and so may a pause between two statements, such as a call to another service. A
// longer pause ends the connection. The deadline of a whole message is 30 seconds.
//
// The connection of handle() and its statements work only during that attempt. Don't cache a PreparedStatement.
//
// SIGTERM ends the process at once. Unfinished work is rolled back, and its message returns.
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.math.BigDecimal;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Wrapper;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

public final class Handler {
    // The deadline and the two timeouts must be above the time of your slowest message.
    private static final int DEADLINE_SECONDS = 30;

    // The timeouts end the transaction on the server, even if this process cannot.
    // Until the CLOSE, a COMMIT of this transaction has to run the cursor's query, which fails.
    private static final String SEAL = """
        SET LOCAL statement_timeout = '25s';
        SET LOCAL idle_in_transaction_session_timeout = '25s';
        DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT current_setting('a handler of outbox must not commit')""";

    private static final ExecutorService WORKER = Executors.newSingleThreadExecutor();

    private record Message(UUID eventId, int attempt, String orderId, String total, String trace) {}

    private static void handle(Connection db, Message message) throws SQLException {
        BigDecimal total = new BigDecimal(message.total());
        execute(db, "INSERT INTO invoices (order_id, total) VALUES (?, ?)", Long.valueOf(message.orderId()), total);
        // If a restore repeats the event, consumers recognize its derived id.
        // Give each further event another id, or it is dropped.
        execute(db, """
            SELECT outbox.enqueue('invoice', ?, 'issued', jsonb_build_object('total', ?),
                event_id => md5('invoicing issued ' || ?)::uuid, on_conflict => 'return')""",
            message.orderId(), total, message.eventId());
    }

    private static void attempt(Connection db, Message message) throws SQLException {
        db.setAutoCommit(false);
        try {
            execute(db, SEAL);
            execute(db, "SELECT outbox.take('invoicing', ?), set_config('outbox.traceparent', ?, true)",
                message.eventId(), message.trace());
            try (Guard guard = new Guard()) {
                Connection guarded = (Connection) guard.wrap(Connection.class, db);
                handle(guarded, message);
                // This fails if handle() has caught an SQL error, or has ended the transaction.
                execute(guarded, "CLOSE outbox_seal");
            }
            db.commit();
            db.setAutoCommit(true);
        } catch (Throwable error) {
            System.err.println("event " + message.eventId() + " has failed: " + error);
            db.rollback();
            db.setAutoCommit(true);
            // PostgreSQL refuses a text with a NUL.
            execute(db, "SELECT outbox.give_back('invoicing', ?, ?, ?)",
                message.eventId(), message.attempt(), error.toString().replace('\0', ' '));
        }
    }

    // With auto-commit, receive() commits alone. The total stays text, so that a bad one fails its attempt.
    private static Message receive(Connection db) throws SQLException {
        try (Statement statement = db.createStatement();
             ResultSet row = statement.executeQuery("SELECT event_id, attempt, aggregate_id, payload ->> 'total', "
                 + "headers ->> 'traceparent' FROM outbox.receive('invoicing')")) {
            return !row.next() ? null : new Message(
                row.getObject(1, UUID.class), row.getInt(2), row.getString(3), row.getString(4), row.getString(5));
        }
    }

    private static void execute(Connection db, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = db.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            statement.execute();
        }
    }

    // Makes a connection and its statements refuse all calls after the attempt, or after a call such as commit().
    private static final class Guard implements AutoCloseable {
        private boolean closed;

        Object wrap(Class<?> type, Object target) {
            return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type},
                (proxy, method, arguments) -> switch (method.getName()) {
                    case "equals" -> proxy == arguments[0];
                    case "hashCode", "toString" -> method.invoke(target);
                    default -> call(target, method, arguments);
                });
        }

        private static boolean endsTransaction(Method method, Object[] arguments) {
            return switch (method.getName()) {
                case "commit", "close" -> true;
                case "setAutoCommit" -> (Boolean) arguments[0];
                default -> false;
            };
        }

        private synchronized Object call(Object target, Method method, Object[] arguments) throws Throwable {
            if (closed || target instanceof Connection && endsTransaction(method, arguments)) {
                closed = true;
                throw new SQLException("a handler must not commit, or use its connection after its attempt");
            }
            try {
                Object result = method.invoke(target, arguments);
                Class<?> type = method.getReturnType();
                return result != null && Wrapper.class.isAssignableFrom(type) ? wrap(type, result) : result;
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        }

        @Override
        public synchronized void close() {
            closed = true;
        }
    }

    private static <T> T withDeadline(String what, Callable<T> step) throws Exception {
        try {
            return WORKER.submit(step).get(DEADLINE_SECONDS, TimeUnit.SECONDS);
        } catch (TimeoutException error) {
            throw new TimeoutException(what + " has exceeded the deadline");
        }
    }

    public static void main(String[] args) {
        // PgBouncer before 1.21 cannot keep named statements in transaction mode.
        String url = "jdbc:postgresql://" + System.getenv("PGHOST") + ":" + System.getenv("PGPORT") + "/"
            + System.getenv("PGDATABASE") + "?prepareThreshold=0&loginTimeout=30";

        try {
            Connection db = DriverManager.getConnection(url, System.getenv("PGUSER"), System.getenv("PGPASSWORD"));
            while (true) {
                Message message = withDeadline("receive()", () -> receive(db));
                if (message == null) {
                    Thread.sleep(100);
                } else {
                    withDeadline("event " + message.eventId(), () -> {
                        attempt(db, message);
                        return null;
                    });
                }
            }
        } catch (Exception error) {
            error.printStackTrace();
        } finally {
            System.exit(1); // Other threads would keep the process alive.
        }
    }
}
