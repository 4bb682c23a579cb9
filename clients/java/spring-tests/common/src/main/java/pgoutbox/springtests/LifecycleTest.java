package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.support.DefaultLifecycleProcessor;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.spring.OutboxTemplate;

class LifecycleTest {
    private final ApplicationContextRunner runner = PlainApps.withPool().withBean(PlainApps.Handler.class);
    private final String name = Db.newName();

    private static boolean hasWorkerThreads() {
        return Thread.getAllStackTraces().keySet().stream()
                .anyMatch(thread -> thread.getName().startsWith("outbox-plain"));
    }

    /** Spring's own patience is over at once. */
    @Test
    void aHandlerCommitsWhileTheContextCloses() {
        DefaultLifecycleProcessor impatient = new DefaultLifecycleProcessor();
        impatient.setTimeoutPerShutdownPhase(1);
        runner.withBean("lifecycleProcessor", DefaultLifecycleProcessor.class, () -> impatient)
                .withPropertyValues("outbox.queues.plain.stop-grace=2m")
                .run(app -> {
                    HikariDataSource pool = app.getBean(HikariDataSource.class);
                    JdbcClient jdbc = JdbcClient.create(pool);
                    CountDownLatch hasBegun = new CountDownLatch(1);
                    CompletableFuture<Thread> closer = new CompletableFuture<>();
                    UUID event = Scripts.put("plain", "{}", () -> {
                        hasBegun.countDown();
                        Thread closing = closer.get();
                        Db.await().pollInSameThread().until(() -> closing.getState() == Thread.State.WAITING);
                        jdbc.sql("INSERT INTO notes (name) VALUES (?)")
                                .param(name)
                                .update();
                    });
                    hasBegun.await();
                    closer.complete(Thread.currentThread());
                    app.close();

                    assertThat(pool.isClosed()).isTrue();
                    assertThat(Db.notes(name)).isOne();
                    assertThat(Db.outcomeOf(event)).isEqualTo("handled");
                });
    }

    @Test
    void aStoppedContextHasNoThreadsAndCanStartAgain() {
        runner.run(app -> {
            assertThat(Scripts.outcomeOf("plain", () -> {})).isEqualTo("handled");
            assertThat(hasWorkerThreads()).isTrue();
            app.stop();
            Db.await().until(() -> !hasWorkerThreads());

            UUID event = Scripts.put("plain", "{}", () -> PlainApps.insertNote(app, name));
            app.start();
            assertThat(Db.outcomeOf(event)).isEqualTo("handled");
            assertThat(Db.notes(name)).isOne();
        });
    }

    @Test
    void aReplicaCanOnlyProduce() {
        runner.withPropertyValues("outbox.workers.enabled=false").run(app -> {
            new TransactionTemplate(app.getBean(JdbcTransactionManager.class))
                    .execute(status -> app.getBean(OutboxTemplate.class).enqueue("order", name, "placed", List.of()));

            assertThat(Db.events(name, "1")).hasSize(1);
            Db.await().until(() -> !hasWorkerThreads());
        });
    }

    /** Six attempts hang in a statement, and the pool has five connections. */
    @Test
    void handlersThatHangLeaveThePoolItsConnections() {
        runner.withPropertyValues("outbox.queues.plain.timeout=500ms").run(app -> {
            JdbcClient jdbc = JdbcClient.create(app.getBean(HikariDataSource.class));
            for (int i = 0; i < 3; i++) {
                assertThat(Scripts.outcomeOf("plain", () -> {
                            PlainApps.insertNote(app, name);
                            jdbc.sql("SELECT pg_sleep(600)").query().listOfRows();
                        }))
                        .containsPattern("(?i)time");
            }
            Db.await().until(() -> Db.count("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == 0);
            assertThat(jdbc.sql("SELECT 1").query(Integer.class).single()).isOne();
            assertThat(Db.notes(name)).isZero();
        });
    }

    @Test
    void theOptionsOfAQueueReachItsWorker() {
        String listener = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'direct'";
        runner.withPropertyValues(
                        "outbox.queues.plain.concurrency=3",
                        "outbox.queues.plain.ignore-unknown=true",
                        "outbox.queues.plain.listen-url=" + Db.URL + "&ApplicationName=direct")
                .run(app -> {
                    AtomicInteger running = new AtomicInteger();
                    Scripts.Script meet = () -> {
                        running.incrementAndGet();
                        Db.await().until(() -> running.get() >= 3);
                    };
                    List<UUID> events = List.of(
                            Scripts.put("plain", "{}", meet),
                            Scripts.put("plain", "{}", meet),
                            Scripts.put("plain", "{}", meet),
                            Db.put("plain", "unknown", "{}", "{}"));

                    assertThat(events.stream().map(Db::outcomeOf)).containsOnly("handled");
                    assertThat(running).hasValue(3);
                    Db.await().until(() -> Db.count(listener) == 1);
                });
    }
}
