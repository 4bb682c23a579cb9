// Runs the work of the example handler with the mistake that the message's aggregate id names.
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;

final class Careless {
    interface Work {
        void run(String orderId) throws SQLException;
    }

    private static final List<Thread> LATE_WRITES = new ArrayList<>();

    static void run(Connection db, String name, int attempt, Work work) throws SQLException {
        if (name.matches("\\d+")) {
            work.run(name);
            return;
        }
        Statement statement = db.createStatement();
        Work commit = id -> {
            work.run(id);
            db.commit();
        };
        switch (name) {
            case "swallows" -> {
                ignoreError(id -> statement.execute("SELECT 1 / 0"));
                return;
            }
            case "repeats_commit" -> {
                ignoreError(commit);
                ignoreError(commit);
                return;
            }
            case "commits" -> commit.run("0");
            case "commits_by_sql" -> statement.execute("COMMIT");
            case "turns_on_auto_commit" -> db.setAutoCommit(true);
            case "turns_off_auto_commit" -> db.setAutoCommit(false);
            case "compares_connections" -> {
                if (!db.equals(db) || db.equals(statement)) {
                    throw new SQLException("equals() is wrong");
                }
            }
            case "closes" -> db.close();
            case "rolls_back" -> db.rollback();
            case "rolls_back_by_sql" -> statement.execute("ROLLBACK");
            case "panics" -> throw new StackOverflowError("a planned panic");
            case "fails_with_nul" -> throw new SQLException("before\0after");
            case "fails_with_half_a_character" -> throw new SQLException("before\uD83Dafter");
            case "hangs" -> {
                if (attempt == 1) {
                    System.err.println("hanging");
                    join(Thread.currentThread());
                }
            }
            case "hangs_in_sql" -> statement.execute(attempt == 1 ? "SELECT pg_sleep(3600)" : "SELECT 1");
            case "leaves_thread" -> {
                LATE_WRITES.add(new Thread(() -> {
                    ignoreError(work);
                    ignoreError(id -> statement.execute("INSERT INTO invoices (order_id, total) VALUES (0, 0)"));
                }));
                throw new SQLException("a planned failure");
            }
            case "wakes_threads" -> {
                LATE_WRITES.forEach(Thread::start);
                LATE_WRITES.forEach(Careless::join);
            }
            default -> { }
        }
        work.run("0");
    }

    private static void join(Thread thread) {
        try {
            thread.join();
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    private static void ignoreError(Work work) {
        try {
            work.run("0");
        } catch (SQLException error) {
            System.err.println("ignored: " + error);
        }
    }
}
