package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.io.StringReader;
import java.io.StringWriter;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLFeatureNotSupportedException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.jooq.DSLContext;
import org.jooq.SQLDialect;
import org.jooq.impl.DSL;
import org.junit.jupiter.api.Test;
import org.postgresql.PGConnection;
import org.postgresql.copy.PGCopyOutputStream;
import pgoutbox.Event;
import pgoutbox.Outbox;
import pgoutbox.OutgoingEvent;
import pgoutbox.QueueWorker;
import pgoutbox.RawJson;
import pgoutbox.RefusedException;
import pgoutbox.testing.OutboxTesting;

/** What careless and sound handlers do with their connection. */
class GuardTest extends Fixture {
    private static final String INSERT = "INSERT INTO effects (queue, name) VALUES (?, ?)";

    @Test
    void aDaoThatCommitsAndClosesJoinsTheAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            for (int i = 0; i < 3; i++) {
                try (connection) {
                    write(connection, "lost");
                    connection.commit();
                    connection.setAutoCommit(true);
                }
            }
            throw new IOException("a checked exception");
        });
        assertFirstAttemptFailed("a checked exception");
    }

    @Test
    void noObjectLeadsToTheBareConnection() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            Statement statement = connection.createStatement();
            statement.execute("DECLARE c CURSOR FOR SELECT 1");
            ResultSet rows = statement.executeQuery("SELECT 'c'::refcursor");
            rows.next();
            DatabaseMetaData metaData = connection.getMetaData();
            assertThat(List.of(
                            statement.getConnection(),
                            rows.getStatement().getConnection(),
                            ((ResultSet) rows.getObject(1)).getStatement().getConnection(),
                            metaData.getConnection(),
                            metaData.getSchemas().getStatement().getConnection(),
                            connection.prepareCall("SELECT 1").getConnection(),
                            connection.unwrap(Connection.class)))
                    .containsOnly(connection);
            write(connection, "sound");
        });
        assertThat(complaints).isEmpty();
        assertThat(effects()).containsExactly("sound");
    }

    @Test
    void aKeptStatementIsRefused() throws Exception {
        AtomicReference<PreparedStatement> kept = new AtomicReference<>();
        handleOnce(worker(), (connection, event) -> kept.set(connection.prepareStatement("SELECT 1")));
        assertThatThrownBy(() -> kept.get().execute()).isInstanceOf(RefusedException.class);
        kept.get().close();
    }

    @Test
    void aBatchThatIsClosedUnsentFailsTheAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            write(connection, "half");
            try (Statement statement = connection.createStatement()) {
                statement.addBatch("SELECT 1");
            }
        });
        assertFirstAttemptFailed("executeBatch()");
    }

    @Test
    void aStatementThatStillRunsFailsTheAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            write(connection, "half");
            String sleep = "SELECT pg_sleep(3600), '" + queue + "'";
            new Thread(new FutureTask<>(() -> ask(connection, sleep))).start();
            try (Connection second = DriverManager.getConnection(URL)) {
                eventually(() -> ask(second, "SELECT 1 FROM pg_stat_activity WHERE query = ?", sleep) != null);
            }
        });
        assertFirstAttemptFailed("another thread");
    }

    @Test
    void aSavepointThatErasesAnotherThreadsWriteFailsTheAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            Savepoint savepoint = connection.setSavepoint();
            FutureTask<String> branch = new FutureTask<>(() -> ask(connection, INSERT, queue, "erased"));
            new Thread(branch).start();
            branch.get();
            connection.rollback(savepoint);
        });
        assertFirstAttemptFailed("another thread");
    }

    @Test
    void copyWorksAndCostsItsConnection() throws Exception {
        AtomicReference<Connection> bare = new AtomicReference<>();
        handleOnce(worker(), (connection, event) -> {
            PGConnection driver = connection.unwrap(PGConnection.class);
            bare.set((Connection) driver);
            driver.getCopyAPI().copyIn("COPY effects (queue, name) FROM STDIN", new StringReader(queue + "\tcopied\n"));
        });
        assertThat(effects()).containsExactly("copied");
        assertThat(bare.get().isClosed()).isTrue();
    }

    private void beginCopy(Connection connection) throws Exception {
        PGCopyOutputStream rows =
                new PGCopyOutputStream(connection.unwrap(PGConnection.class), "COPY effects (queue, name) FROM STDIN");
        rows.write((queue + "\thalf\n").getBytes(StandardCharsets.UTF_8));
        rows.flush();
    }

    @Test
    void aHandlerCanThrowInTheMiddleOfACopy() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            beginCopy(connection);
            throw new IOException("a bad row");
        });
        assertFirstAttemptFailed("a bad row");
    }

    @Test
    void aCopyThatIsLeftOpenFailsTheAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> beginCopy(connection));
        assertFirstAttemptFailed("its COPY");
    }

    @Test
    void aTimeoutEndsACopy() throws Exception {
        handleOnce(
                worker().timeout(Duration.ofSeconds(3)),
                (connection, event) -> connection
                        .unwrap(PGConnection.class)
                        .getCopyAPI()
                        .copyOut("COPY (SELECT pg_sleep(3600)) TO STDOUT", new StringWriter()));
        assertFirstAttemptFailed("timed out");
    }

    /** Hikari closes a connection at this error, on a thread of its own. */
    @Test
    void aConnectionThatThePoolEvictsCostsOnlyItsOwnMessageAnAttempt() throws Exception {
        put(40);
        start(worker().batchSize(8).onBatch(RUN, (connection, events) -> {
            for (Event<RawJson> event : events) {
                write(connection, event.aggregateId() + "/" + event.attempt());
            }
            if (events.stream().anyMatch(event -> event.aggregateId().endsWith("0") && event.attempt() == 1)) {
                assertThatThrownBy(connection::createClob).isInstanceOf(SQLFeatureNotSupportedException.class);
            }
        }));
        awaitEmptyQueue();
        assertThat(effects())
                .containsExactlyInAnyOrderElementsOf(IntStream.rangeClosed(1, 40)
                        .mapToObj(n -> n + (n % 10 == 0 ? "/2" : "/1"))
                        .toList());
    }

    @Test
    void anUpdatableResultOfTheGuardedPoolIsRefused() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            try (Connection second = Outbox.guard(pool).getConnection()) {
                ResultSet rows = second.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE)
                        .executeQuery("SELECT n, queue, name FROM effects LIMIT 0");
                rows.moveToInsertRow();
                rows.updateString("queue", queue);
                rows.updateString("name", "outside");
                rows.insertRow();
            }
        });
        assertFirstAttemptFailed("Outbox.outside()");
    }

    @Test
    void jooqSharesTheTransaction() throws Exception {
        handleOnce(
                worker(),
                (connection, event) -> DSL.using(connection, SQLDialect.POSTGRES)
                        .transaction(outer -> {
                            DSLContext sql = outer.dsl();
                            sql.batch(INSERT).bind(queue, "a").bind(queue, "b").execute();
                            assertThatThrownBy(() -> sql.transaction(inner -> {
                                        inner.dsl()
                                                .connection(
                                                        used -> OUTBOX.enqueue(used, "invoice", queue, "vanishes", 1));
                                        inner.dsl().execute("SELECT 1 / 0");
                                    }))
                                    .hasMessageContaining("division by zero");
                            sql.connection(used -> OUTBOX.enqueue(used, "invoice", queue, "issued", 1));
                        }));
        assertThat(effects()).containsExactly("a", "b");
        assertThat(ask("SELECT string_agg(event_type, ',') FROM outbox.events WHERE aggregate_id = ?", queue))
                .isEqualTo("issued");
    }

    @Test
    void aTransactionOfJooqDoesNotCommitHalfAHandler() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            DSL.using(connection, SQLDialect.POSTGRES)
                    .transaction(outer -> outer.dsl().execute(INSERT, queue, "half"));
            throw new AssertionError("an error");
        });
        assertFirstAttemptFailed("an error");
    }

    @Test
    void jooqOnTheGuardedPoolIsRefused() throws Exception {
        DSLContext sql = DSL.using(Outbox.guard(pool), SQLDialect.POSTGRES);
        handleOnce(
                worker(),
                (connection, event) -> sql.transaction(own -> own.dsl().execute(INSERT, queue, "outside")));
        assertFirstAttemptFailed("Outbox.outside()");
    }

    @Test
    void onlyTextsThatOutlastTheTransactionAreRefused() throws Exception {
        List<String> refused = List.of(
                "commit",
                "SELECT 1;/* a /* b */ */ End",
                "SELECT $a$ $$ $a$; ABORT",
                "SELECT E'\\''; COMMIT AND CHAIN",
                "SELECT 1 AS a$b$; ROLLBACK",
                "PREPARE TRANSACTION 'a'",
                "SET search_path = a",
                "RESET ROLE",
                "SELECT set_config('a.b', lower('c'), false)",
                "select \"pg_catalog\".\"set_config\"('a.b', 'c', false)",
                "SELECT pg_try_advisory_lock (1)",
                "select \"pg_advisory_lock\"(1)",
                "PREPARE p AS SELECT 1",
                "CREATE TEMP TABLE t ()",
                "CREATE TABLE \"pg_temp\".t ()",
                "SELECT 1 INTO TEMP t",
                "LISTEN a",
                "DECLARE c CURSOR WITH HOLD FOR SELECT 1");
        List<String> allowed = List.of(
                "SELECT '; COMMIT', $$;END$$, E'\\'; ABORT' -- ; COMMIT",
                "SET LOCAL search_path = a",
                "SAVEPOINT a; ROLLBACK TO a",
                "SELECT set_config('a.b', lower('c'), true), pg_advisory_xact_lock(1)",
                "CREATE TEMP TABLE temp () ON COMMIT DROP; INSERT INTO temp DEFAULT VALUES",
                "SELECT CASE WHEN true THEN 1 END;;",
                "CREATE FUNCTION f() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT 1; END");
        assertThat(refused).allSatisfy(sql -> assertThatThrownBy(() -> run(sql)).isInstanceOf(RefusedException.class));
        for (String sql : allowed) {
            run(sql);
        }
    }

    @Test
    void aSchemaIsNotLeftToTheNextAttempt() throws Exception {
        handleOnce(worker(), (connection, event) -> connection.setSchema("tenant"));
        assertFirstAttemptFailed("SET LOCAL search_path");
    }

    private void run(String sql) throws Exception {
        QueueWorker worker = worker().on(
                        RUN, (connection, event) -> connection.createStatement().execute(sql))
                .build();
        try (Connection connection = begin()) {
            OutboxTesting.handle(worker, connection, OutgoingEvent.of("order", 1, "run", 1));
            connection.rollback();
        }
    }
}
