package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.slf4j.LoggerFactory;
import pgoutbox.Handler;
import pgoutbox.Outbox;
import pgoutbox.QueueWorker;
import pgoutbox.RawJson;
import pgoutbox.Route;
import pgoutbox.jackson3.Jackson3Codec;
import tools.jackson.databind.json.JsonMapper;

/** Gives each test a new queue and pool in the database of OUTBOX_TEST_DATABASE, and keeps the library's log. */
@Timeout(120)
abstract class Fixture {
    static final String URL = Objects.requireNonNull(System.getenv("OUTBOX_TEST_DATABASE"), "OUTBOX_TEST_DATABASE");
    static final Outbox OUTBOX = Outbox.create(new Jackson3Codec(new JsonMapper()));
    static final Route<RawJson> RUN = Route.of("run", RawJson.class);

    final String queue = "q" + UUID.randomUUID().toString().replace("-", "");
    final HikariDataSource pool = new HikariDataSource();

    /** The warnings and errors, each with the message of its exception. */
    final List<String> complaints = new CopyOnWriteArrayList<>();

    private final List<QueueWorker> workers = new ArrayList<>();
    private final Logger logger = (Logger) LoggerFactory.getLogger("pgoutbox");
    private final AppenderBase<ILoggingEvent> appender = new AppenderBase<>() {
        @Override
        protected void append(ILoggingEvent entry) {
            String error = entry.getThrowableProxy() == null
                    ? ""
                    : entry.getThrowableProxy().getMessage();
            complaints.add(entry.getFormattedMessage() + ": " + error);
        }
    };
    private Connection admin;

    @BeforeEach
    void createQueue() throws SQLException {
        ((Logger) LoggerFactory.getLogger("ROOT")).setLevel(Level.WARN);
        appender.start();
        logger.addAppender(appender);
        logger.setAdditive(false);
        pool.setJdbcUrl(URL);
        pool.setMaximumPoolSize(4);
        pool.setMinimumIdle(0);
        admin = DriverManager.getConnection(URL);
        ask("SELECT outbox.subscribe_queue('OUTBOX', ?)", queue);
    }

    @AfterEach
    void dropQueue() throws SQLException {
        workers.forEach(QueueWorker::stop);
        logger.detachAppender(appender);
        pool.close();
        // The kit has a limit of queues.
        ask("SELECT count(*) FROM outbox.unsubscribe('OUTBOX', ?, forget => true)", queue);
        admin.close();
    }

    QueueWorker.Builder worker() {
        return OUTBOX.worker(queue, pool);
    }

    QueueWorker start(QueueWorker.Builder builder) {
        QueueWorker worker = builder.build();
        workers.add(worker);
        worker.start();
        return worker;
    }

    Connection begin() throws SQLException {
        Connection connection = pool.getConnection();
        connection.setAutoCommit(false);
        return connection;
    }

    /** Returns the first value of a statement that commits by itself. */
    String ask(String sql, Object... values) throws SQLException {
        return ask(admin, sql, values);
    }

    static String ask(Connection connection, String sql, Object... values) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            return statement.execute() && statement.getResultSet().next()
                    ? statement.getResultSet().getString(1)
                    : null;
        }
    }

    /** Stores messages of the type "run", whose aggregate ids count from 1. */
    void put(int count) throws SQLException {
        ask(
                "SELECT count(outbox.put_message(?, 'order', n::text, 'run', '{}')) FROM generate_series(1, ?) n",
                queue,
                count);
    }

    void write(Connection connection, Object name) throws SQLException {
        ask(connection, "INSERT INTO effects (queue, name) VALUES (?, ?)", queue, name.toString());
    }

    /** Returns the names that have been committed, in order. */
    List<String> effects() throws SQLException {
        String names = ask("SELECT string_agg(name, ',' ORDER BY n) FROM effects WHERE queue = ?", queue);
        return names == null ? List.of() : List.of(names.split(","));
    }

    /** Returns the first value of a query over this queue's messages. */
    String ofMessages(String expression) throws SQLException {
        return ask(
                "SELECT " + expression
                        + " FROM outbox.queued_message WHERE queue = (SELECT id FROM outbox.queue WHERE name = ?)",
                queue);
    }

    void awaitEmptyQueue() throws Exception {
        eventually(() -> ofMessages("count(*)").equals("0"));
    }

    /** Runs a handler as the first attempt of one message. The second only writes "retried". */
    void handleOnce(QueueWorker.Builder builder, Handler<RawJson> firstAttempt) throws Exception {
        put(1);
        QueueWorker worker = start(builder.on(RUN, (connection, event) -> {
            if (event.attempt() == 1) {
                firstAttempt.handle(connection, event);
            } else {
                write(connection, "retried");
            }
        }));
        awaitEmptyQueue();
        worker.stop();
    }

    void assertFirstAttemptFailed(String reason) throws SQLException {
        assertThat(effects()).containsExactly("retried");
        assertThat(complaints).singleElement().asString().contains(reason);
    }

    /** The test's timeout ends the wait. */
    static void eventually(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(10);
        }
    }
}
