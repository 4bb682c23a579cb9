package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.Outbox;
import pgoutbox.OutgoingEvent;
import pgoutbox.RefusedException;
import pgoutbox.spring.OutboxTemplate;

class DataSourceTest {
    private final String name = Db.newName();

    private static TransactionTemplate transaction(ApplicationContext app, String manager) {
        return new TransactionTemplate(app.getBean(manager, PlatformTransactionManager.class));
    }

    private void enqueue(ApplicationContext app) {
        app.getBean(OutboxTemplate.class).enqueue("order", name, "placed", List.of());
    }

    /** The handler fails once after its work, and then for good. */
    private void assertHandlesOnce(Supplier<DataSource> dataSource) {
        PlainApps.with(dataSource).withBean(PlainApps.Handler.class).run(app -> {
            AtomicInteger attempts = new AtomicInteger();
            assertThat(Scripts.outcomeOf("plain", () -> {
                        PlainApps.insertNote(app, name);
                        enqueue(app);
                        if (attempts.incrementAndGet() == 1) {
                            throw new IOException();
                        }
                    }))
                    .isEqualTo("handled");
            assertThat(Scripts.outcomeOf("plain", () -> {
                        throw new IOException("each attempt counts");
                    }))
                    .contains("each attempt counts");
        });
        assertThat(Db.notes(name)).isOne();
        assertThat(Db.events(name, "1")).hasSize(1);
    }

    @Test
    void aPoolWithoutAutoCommitWorks() {
        assertHandlesOnce(() -> {
            HikariDataSource pool = PlainApps.newPool();
            pool.setAutoCommit(false);
            return pool;
        });
    }

    @Test
    void aFinalPoolWorksInADelegatingDataSource() {
        try (HikariDataSource pool = new StartTest.FinalPool()) {
            pool.setJdbcUrl(Db.URL);
            assertHandlesOnce(() -> new DelegatingDataSource(pool));
        }
    }

    @Test
    void aLazyProxyWorks() {
        try (HikariDataSource pool = PlainApps.newPool()) {
            assertHandlesOnce(() -> new LazyConnectionDataSourceProxy(pool));
        }
    }

    @Test
    void aTransactionAwareProxyWorks() {
        try (HikariDataSource pool = PlainApps.newPool()) {
            assertHandlesOnce(() -> new TransactionAwareDataSourceProxy(pool));
        }
    }

    @Test
    void behindATransactionAwareProxyNothingCommitsOrLeaks() {
        try (HikariDataSource pool = PlainApps.newPool()) {
            PlainApps.with(() -> new TransactionAwareDataSourceProxy(pool)).run(app -> {
                TransactionTemplate transaction = transaction(app, "transactionManager");
                transaction.executeWithoutResult(status -> {
                    enqueue(app);
                    status.setRollbackOnly();
                });
                for (int i = 0; i < 100; i++) {
                    assertThatThrownBy(() -> enqueue(app)).isInstanceOf(RefusedException.class);
                    assertThatThrownBy(() -> transaction.executeWithoutResult(status ->
                                    app.getBean(OutboxTemplate.class).enqueue("order", name, "bad", Double.NaN)))
                            .isInstanceOf(IllegalArgumentException.class);
                }
                assertThat(pool.getHikariPoolMXBean().getActiveConnections()).isZero();
            });
        }
        assertThat(Db.events(name, "1")).isEmpty();
    }

    private void enqueueOneIdTwice(ApplicationContext app) {
        OutgoingEvent event =
                OutgoingEvent.of("order", name, "twice", List.of()).withId(UUID.randomUUID());
        app.getBean(OutboxTemplate.class).enqueue(event);
        app.getBean(OutboxTemplate.class).enqueue(event);
    }

    @Test
    void aCaughtErrorOfTheDatabaseFailsTheCommitUnlessItWasNested() {
        PlainApps.withPool().run(app -> {
            TransactionTemplate transaction = transaction(app, "transactionManager");
            TransactionTemplate nested = transaction(app, "transactionManager");
            nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);

            assertThatThrownBy(() -> transaction.executeWithoutResult(status -> {
                        PlainApps.insertNote(app, name);
                        Scripts.swallow(() -> enqueueOneIdTwice(app));
                    }))
                    .isInstanceOf(UnexpectedRollbackException.class);
            assertThat(Db.notes(name)).isZero();

            transaction.executeWithoutResult(status -> {
                PlainApps.insertNote(app, name);
                Scripts.swallow(() -> nested.executeWithoutResult(inner -> enqueueOneIdTwice(app)));
            });
            assertThat(Db.notes(name)).isOne();
            assertThat(Db.events(name, "1")).isEmpty();
        });
    }

    static class Other {
        @Bean
        HikariDataSource otherPool() {
            return PlainApps.newPool();
        }

        @Bean
        JdbcTransactionManager other(@Qualifier("otherPool") DataSource otherPool) {
            return new JdbcTransactionManager(otherPool);
        }
    }

    @Test
    void anEnqueueInTheOtherManagersTransactionIsRefused() {
        PlainApps.withPool()
                .withUserConfiguration(Other.class)
                .withPropertyValues("outbox.transaction-manager=transactionManager")
                .run(app -> {
                    assertThatThrownBy(() -> transaction(app, "other").executeWithoutResult(status -> enqueue(app)))
                            .isInstanceOf(RefusedException.class)
                            .hasMessageContainingAll("\"other\"", "@Transactional(\"transactionManager\")");
                    assertThat(Db.events(name, "1")).isEmpty();

                    OutboxTemplate ofOther = new OutboxTemplate(
                            app.getBean(Outbox.class), app.getBean("other", PlatformTransactionManager.class));
                    transaction(app, "other").execute(status -> ofOther.enqueue("order", name, "placed", List.of()));
                    assertThat(Db.events(name, "1")).hasSize(1);
                });
    }

    @Test
    void aQueueCanNameItsManager() {
        PlainApps.withPool()
                .withUserConfiguration(Other.class)
                .withBean(PlainApps.Handler.class)
                .withPropertyValues(
                        "outbox.transaction-manager=transactionManager",
                        "outbox.queues.plain.transaction-manager=other")
                .run(app -> {
                    JdbcClient other = JdbcClient.create(app.getBean("otherPool", DataSource.class));
                    Scripts.Script insert = () -> other.sql("INSERT INTO notes (name) VALUES (?)")
                            .param(name)
                            .update();

                    assertThat(Scripts.outcomeOf("plain", insert)).isEqualTo("handled");
                    assertThat(Scripts.outcomeOf("plain", () -> PlainApps.insertNote(app, name)))
                            .contains("Outbox.outside");
                    assertThat(Scripts.outcomeOf("plain", () -> Scripts.swallow(() -> enqueue(app))))
                            .contains("OutboxTemplate");
                });
        assertThat(Db.notes(name)).isOne();
    }
}
