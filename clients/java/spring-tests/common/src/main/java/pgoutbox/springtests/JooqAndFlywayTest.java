package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import org.jooq.DSLContext;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.JdbcTransactionManager;
import pgoutbox.Event;
import pgoutbox.spring.OutboxHandler;
import pgoutbox.spring.OutboxTemplate;

/** An application with lazy beans, Flyway and jOOQ. It runs without the jars of JPA, Modulith and Actuator. */
@Tag("lean")
class JooqAndFlywayTest {
    private static ConfigurableApplicationContext app;

    private final String name = Db.newName();
    private final DSLContext jooq = app.getBean(DSLContext.class);

    @EnableAutoConfiguration
    @Import({PlainApps.Handler.class, MigratedHandler.class, Migrations.class})
    static class App {}

    /**
     * Only a migration makes its queue, its message and its table. It takes no bean of JdbcClient, because that would
     * run the migrations without the starter's help.
     */
    record MigratedHandler(DataSource dataSource) {
        @OutboxHandler(queue = "migrated", type = "run")
        void run(Event<Scripts.Call> event) {
            JdbcClient.create(dataSource)
                    .sql("INSERT INTO migrated VALUES (?)")
                    .param(event.attempt())
                    .update();
        }
    }

    /** A worker outlasts a missing queue, so only its threads tell whether it has started too early. */
    static class Migrations implements BeanPostProcessor {
        final List<Boolean> hadWorkerAtEnd = new CopyOnWriteArrayList<>();

        @Override
        public Object postProcessAfterInitialization(Object bean, String beanName) {
            if (beanName.equals("flywayInitializer")) {
                hadWorkerAtEnd.add(hasWorker());
            }
            return bean;
        }
    }

    private static boolean hasWorker() {
        return Thread.getAllStackTraces().keySet().stream()
                .anyMatch(thread -> thread.getName().startsWith("outbox-migrated"));
    }

    @BeforeAll
    static void start() {
        app = new SpringApplicationBuilder(App.class)
                .run(
                        "--spring.main.lazy-initialization=true",
                        "--spring.flyway.enabled=true",
                        "--spring.flyway.locations=migrations",
                        "--spring.flyway.baseline-on-migrate=true",
                        "--spring.flyway.baseline-version=0",
                        // With a user of its own, Flyway derives a data source from the application's.
                        "--spring.flyway.user="
                                + Db.JDBC.sql("SELECT user").query(String.class).single());
    }

    @AfterAll
    static void stop() {
        app.close();
    }

    private void work(String type) {
        jooq.execute("INSERT INTO notes (name) VALUES (?)", name);
        app.getBean(OutboxTemplate.class).enqueue("order", name, type, List.of());
    }

    @Test
    void lazyHandlersStartAfterTheMigrations() {
        assertThat(hasWorker()).isTrue();
        assertThat(app.getBean(Migrations.class).hadWorkerAtEnd).containsExactly(false);

        Db.await().until(() -> Db.count("SELECT count(*) FROM migrated") == 1);
        assertThat(Db.count("SELECT name::integer FROM migrated")).isOne();
        assertThat(app.getBeanNamesForType(JdbcTransactionManager.class)).hasSize(1);
    }

    private void workAndUndoAnInnerTransaction() {
        jooq.transaction(configuration -> {
            work("kept");
            Scripts.swallow(() -> jooq.transaction(inner -> {
                work("undone");
                jooq.execute("SELECT 1 / 0");
            }));
        });
    }

    @Test
    void anEventJoinsATransactionOfJooq() {
        workAndUndoAnInnerTransaction();

        assertThat(Db.events(name, "event_type")).containsExactly("kept");
        assertThat(Db.notes(name)).isOne();
    }

    @Test
    void inAHandlerATransactionOfJooqIsASavepoint() {
        assertThat(Scripts.outcomeOf("plain", this::workAndUndoAnInnerTransaction))
                .isEqualTo("handled");
        assertThat(Scripts.outcomeOf("plain", () -> {
                    jooq.transaction(configuration -> work("failed"));
                    throw new IOException("afterwards");
                }))
                .contains("afterwards");

        assertThat(Db.events(name, "event_type")).containsExactly("kept");
        assertThat(Db.notes(name)).isOne();
    }
}
