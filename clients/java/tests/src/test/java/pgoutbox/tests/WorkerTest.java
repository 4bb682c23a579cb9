package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.ds.PGSimpleDataSource;
import org.postgresql.jdbc.AutoSave;
import org.slf4j.MDC;
import pgoutbox.Handler;
import pgoutbox.Hook;
import pgoutbox.Message;
import pgoutbox.OutgoingEvent;
import pgoutbox.QueueWorker;
import pgoutbox.RawJson;
import pgoutbox.RefusedException;
import pgoutbox.Route;
import pgoutbox.SnoozeException;
import pgoutbox.spi.Observation;
import pgoutbox.spi.Observer;
import pgoutbox.testing.OutboxTesting;

class WorkerTest extends Fixture {
    private static final ThreadLocal<String> TENANT = new InheritableThreadLocal<>();

    private final Handler<RawJson> writing =
            (connection, event) -> write(connection, event.aggregateId() + "/" + event.attempt());

    @Test
    void whatCannotBeHonouredIsRefusedAtRegistration() {
        List<Callable<?>> calls = List.of(
                () -> OUTBOX.worker("", pool),
                () -> worker().build(),
                () -> worker().concurrency(0),
                () -> worker().timeout(Duration.ZERO),
                () -> worker().batchSize(1001),
                () -> worker().batchSize(10).on(RUN, writing).build(),
                () -> worker().on(RUN, writing)
                        .on(Route.of("other", RawJson.class).orType("run"), writing),
                () -> worker().on(RUN, writing).onBatch("other", RawJson.class, (connection, events) -> {}),
                () -> worker().on("run", Runnable.class, (connection, event) -> {}));
        assertThat(calls)
                .allSatisfy(call -> assertThatThrownBy(call::call).isInstanceOf(IllegalArgumentException.class));
    }

    @Test
    void workersThatWouldFillTheirPoolByDefaultAreRefused() {
        QueueWorker first = start(worker().on(RUN, writing));
        assertThatThrownBy(() -> start(worker().on(RUN, writing))).hasMessageContaining("set its concurrency");
        assertThat(start(worker().concurrency(2).on(RUN, writing)).isAlive()).isTrue();
        first.stop();
        first.start();
        assertThat(first.isAlive()).isTrue();
    }

    @Test
    void aStopLetsAHandlerCommitAndTheWorkerCanStartAgain() throws Exception {
        CountDownLatch began = new CountDownLatch(1);
        AtomicReference<QueueWorker> worker = new AtomicReference<>();
        worker.set(start(worker().stopGrace(Duration.ofHours(1)).on(RUN, (connection, event) -> {
            if (began.getCount() > 0) {
                began.countDown();
                eventually(() -> !worker.get().isReady());
            }
            writing.handle(connection, event);
        })));
        eventually(worker.get()::isReady);
        put(1);
        began.await();
        worker.get().stop();
        worker.get().stop();
        assertThat(effects()).containsExactly("1/1");
        assertThat(worker.get().isAlive()).isFalse();
        assertThat(pool.getHikariPoolMXBean().getActiveConnections()).isZero();
        eventually(() -> Thread.getAllStackTraces().keySet().stream()
                .noneMatch(thread -> thread.getName().startsWith("outbox-")));

        worker.get().start();
        put(1);
        awaitEmptyQueue();
        assertThat(effects()).containsExactly("1/1", "1/1");
    }

    static Stream<ThreadFactory> threads() throws Exception {
        if (Runtime.version().feature() < 21) {
            return Stream.of(Thread::new);
        }
        Object virtual = Thread.class.getMethod("ofVirtual").invoke(null);
        return Stream.of(Thread::new, (ThreadFactory)
                Class.forName("java.lang.Thread$Builder").getMethod("factory").invoke(virtual));
    }

    @ParameterizedTest(name = "factory {index}")
    @MethodSource("threads")
    void noAttemptSeesTheThreadOfAnotherOrOfTheStart(ThreadFactory threads) throws Exception {
        put(3);
        TENANT.set("of the start");
        start(worker().concurrency(1).threadFactory(threads).on(RUN, (connection, event) -> {
            write(
                    connection,
                    TENANT.get() + " " + MDC.get("tenant") + " "
                            + Thread.currentThread().isInterrupted());
            TENANT.set("acme");
            MDC.put("tenant", "acme");
            MDC.put("none", null);
            Thread.currentThread().interrupt();
        }));
        TENANT.remove();
        awaitEmptyQueue();
        assertThat(effects()).hasSize(3).containsOnly("null null false");
    }

    @Test
    void aPoolWithoutAutoCommitStillCountsAttemptsAndGetsItsSettingsBack() throws Exception {
        pool.setAutoCommit(false);
        pool.setMaximumPoolSize(1);
        pool.addDataSourceProperty("autosave", "always");
        pool.addDataSourceProperty("socketTimeout", "77");
        handleOnce(
                worker(),
                (connection, event) -> assertThatThrownBy(() -> ask(connection, "SELECT 1 / 0"))
                        .isInstanceOf(SQLException.class));
        assertFirstAttemptFailed("caught an SQL error");
        try (Connection connection = pool.getConnection()) {
            assertThat(connection.getAutoCommit()).isFalse();
            assertThat(connection.getNetworkTimeout()).isEqualTo(77_000);
            assertThat(connection.unwrap(PGConnection.class).getAutosave()).isEqualTo(AutoSave.ALWAYS);
        }
    }

    @Test
    void leasesOnABorrowedConnectionCountWithoutAutoCommit() throws Exception {
        PGSimpleDataSource driver = new PGSimpleDataSource();
        driver.setUrl(URL);
        pool.setDataSource(driver);
        pool.setAutoCommit(false);
        handleOnce(worker(), (connection, event) -> {
            throw new IOException("once");
        });
        assertFirstAttemptFailed("once");
    }

    @Test
    void theConnectionsBesideThePoolRunItsFirstStatement() throws Exception {
        pool.setConnectionInitSql("SET application_name = '" + queue + "'");
        start(worker().on(RUN, writing));
        eventually(() -> ask("SELECT count(*) FROM pg_stat_activity WHERE application_name = ?", queue)
                .equals("2"));
        assertThat(pool.getHikariPoolMXBean()).isNull();
    }

    @Test
    void aBorrowedListenerDoesNotReturnToItsPool() throws Exception {
        PGSimpleDataSource driver = new PGSimpleDataSource();
        driver.setUrl(URL);
        pool.setDataSource(driver);
        pool.setAutoCommit(false);
        pool.setMaximumPoolSize(3);
        QueueWorker worker = start(worker().pollInterval(Duration.ofHours(1)).on(RUN, writing));
        eventually(() -> ask("SELECT outbox.queue_has_listener(?)", queue).equals("t"));
        put(1);
        awaitEmptyQueue();
        worker.stop();
        try (Connection a = pool.getConnection();
                Connection b = pool.getConnection();
                Connection c = pool.getConnection()) {
            for (Connection connection : List.of(a, b, c)) {
                assertThat(ask(connection, "SELECT count(*) FROM pg_listening_channels()"))
                        .isEqualTo("0");
            }
        }
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "preferQueryMode=simple",
                "prepareThreshold=-1",
                "stringtype=unspecified",
                "defaultRowFetchSize=1"
            })
    void theDriversModesChangeNothing(String setting) throws Exception {
        pool.setJdbcUrl(URL + "&" + setting);
        put(60);
        start(worker().on(RUN, (connection, event) -> {
            OUTBOX.enqueueAll(connection, List.of(OutgoingEvent.of("invoice", queue, "issued", "?")));
            if (event.attempt() == 1 && event.aggregateId().equals("30")) {
                throw new IOException("once");
            }
        }));
        awaitEmptyQueue();
        assertThat(ask("SELECT count(*) FROM outbox.events WHERE aggregate_id = ?", queue))
                .isEqualTo("60");
        assertThat(complaints).singleElement().asString().contains("once");
    }

    @Test
    void aSnoozeHidesNoOtherError() throws Exception {
        handleOnce(worker(), (connection, event) -> {
            SnoozeException snooze = new SnoozeException(Duration.ofDays(1));
            snooze.addSuppressed(new IOException("could not close"));
            throw snooze;
        });
        assertFirstAttemptFailed("the attempt has failed");
    }

    @Test
    void aHookCannotRunItsHandlerTwice() throws Exception {
        Hook retrying = (connection, messages, next) -> {
            next.proceed();
            if (messages.get(0).attempt() == 1) {
                assertThatThrownBy(next::proceed).isInstanceOf(RefusedException.class);
            }
        };
        handleOnce(worker().hook(retrying), writing);
        assertFirstAttemptFailed("only once");
    }

    @Test
    void aBrokenObserverAndALackOfThreadsCostNoAttempt() throws Exception {
        Observer broken = new Observer() {
            @Override
            public Observation start(String name, List<Message> messages, boolean isBatch) {
                throw new IllegalStateException("broken");
            }
        };
        AtomicBoolean hasFailed = new AtomicBoolean();
        ThreadFactory scarce = work -> hasFailed.getAndSet(true) ? new Thread(work) : null;
        handleOnce(OUTBOX.withObserver(broken).worker(queue, pool).threadFactory(scarce), writing);
        assertThat(effects()).containsExactly("1/1");
        assertThat(complaints).hasSize(2);
    }

    @Test
    void aTestRunsHandlersInItsOwnTransaction() throws Exception {
        QueueWorker worker = worker().on("run", Integer.class, (connection, event) -> {
                    OUTBOX.enqueue(connection, "invoice", queue, "issued", event.payload());
                    connection.commit();
                    if (event.payload() < 0) {
                        throw new SnoozeException(Duration.ZERO);
                    }
                })
                .build();
        try (Connection connection = begin()) {
            OutboxTesting.handle(worker, connection, OutgoingEvent.of("order", 1, "run", 7));
            assertThatThrownBy(() -> OutboxTesting.handle(worker, connection, OutgoingEvent.of("order", 1, "run", -1)))
                    .isInstanceOf(SnoozeException.class);
            assertThat(OutboxTesting.enqueued(connection))
                    .extracting(OutgoingEvent::payload)
                    .containsExactly(new RawJson("7"));
            connection.rollback();
        }
        assertThat(ask("SELECT count(*) FROM outbox.events WHERE aggregate_id = ?", queue))
                .isEqualTo("0");
    }
}
