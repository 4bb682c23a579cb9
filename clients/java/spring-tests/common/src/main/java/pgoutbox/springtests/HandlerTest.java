package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.EntityManager;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.jooq.DSLContext;
import org.junit.jupiter.api.Test;
import org.slf4j.MDC;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import pgoutbox.Outbox;
import pgoutbox.ParkException;
import pgoutbox.RetryAfterException;
import pgoutbox.SnoozeException;
import pgoutbox.springtests.shop.Account;
import pgoutbox.springtests.shop.Note;
import pgoutbox.springtests.shop.Tenants;
import pgoutbox.springtests.shop.Ticket;

/** Each careless handler runs twice, and must leave no effect. */
class HandlerTest extends WithShop {
    private final DataSource dataSource = SHOP.getBean(DataSource.class);

    /** Writes in each of the ways that a handler has. JPA sends the account only with its next flush. */
    private void work() {
        insertNote();
        SHOP.getBean(DSLContext.class).execute("INSERT INTO notes (name) VALUES (?)", name);
        enqueue("worked");
        accounts.save(new Account(name));
    }

    private List<Integer> effects() {
        return List.of(
                Db.notes(name),
                Db.events(name, "1").size(),
                Db.count("SELECT count(*) FROM accounts WHERE id = ?", name));
    }

    private void assertWorksOnce(Scripts.Script script) {
        assertThat(outcomeOf(script)).isEqualTo("handled");
        assertThat(effects()).containsExactly(2, 1, 1);
    }

    /** Runs the mistake after the work. */
    private void assertFails(String error, Scripts.Script mistake) {
        assertThat(outcomeOf(() -> {
                    work();
                    mistake.run();
                }))
                .contains(error);
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @Test
    void jpaJdbcJooqAndEventsCommitWithTheMessage() {
        assertWorksOnce(this::work);
    }

    @Test
    void aRetryLeavesOneEffect() {
        AtomicInteger attempts = new AtomicInteger();
        assertWorksOnce(() -> {
            service.required(this::work);
            if (attempts.incrementAndGet() == 1) {
                throw new RetryAfterException(Duration.ZERO);
            }
        });
    }

    @Test
    void aSnoozeCostsNoAttempt() {
        AtomicInteger calls = new AtomicInteger();
        assertWorksOnce(() -> service.required(() -> {
            work();
            if (calls.incrementAndGet() < 4) {
                throw new SnoozeException(Duration.ZERO);
            }
        }));
    }

    @Test
    void aParkedMessageRunsOnce() {
        AtomicInteger calls = new AtomicInteger();
        assertFails("call 1", () -> {
            throw new ParkException("call " + calls.incrementAndGet());
        });
    }

    @Test
    void aCheckedExceptionRollsBack() {
        assertFails("the disk is full", () -> {
            throw new IOException("the disk is full");
        });
    }

    @Test
    void anErrorRollsBack() {
        assertFails("too deep", () -> {
            throw new StackOverflowError("too deep");
        });
    }

    @Test
    void aTransactionalHandlerRunsThroughItsProxyAndRollsBack() {
        Scripts.Call call = Scripts.callOf(() -> {
            TransactionAspectSupport.currentTransactionStatus();
            work();
            throw new IOException("checked");
        });
        UUID event = Db.put("scripted", "through a proxy", "{\"name\": \"" + call.name() + "\"}", "{}");

        assertThat(Db.outcomeOf(event)).contains("checked");
        assertThat(effects()).containsExactly(0, 0, 0);
    }

    @Test
    void aFailingFlushFailsTheAttempt() {
        assertFails("not-null", () -> notes.save(new Note(name)).rename(null));
    }

    @Test
    void aCaughtSqlErrorFailsTheAttempt() {
        assertFails(
                "aborted",
                () -> Scripts.swallow(() -> jdbc.sql("SELECT 1 / 0").query().listOfRows()));
    }

    @Test
    void aSavepointInATextKeepsWhatJpaHadPutOff() {
        assertWorksOnce(() -> {
            work();
            jdbc.sql("SAVEPOINT a").update();
            enqueue("undone");
            jdbc.sql("ROLLBACK TO a").update();
        });
    }

    @Test
    void aSavepointOfTheConnectionKeepsWhatJpaHadPutOff() {
        assertWorksOnce(() -> {
            work();
            Connection connection = DataSourceUtils.getConnection(dataSource);
            Savepoint savepoint = connection.setSavepoint();
            enqueue("undone");
            connection.rollback(savepoint);
        });
    }

    @Test
    void aCaughtFailureOfAnInnerTransactionFailsTheAttempt() {
        assertFails(
                "rollback-only",
                () -> Scripts.swallow(() -> service.required(() -> {
                    throw new ArithmeticException();
                })));
    }

    @Test
    void aListenerBeforeTheCommitIsPartOfTheWork() {
        assertWorksOnce(() -> SHOP.publishEvent(new BeforeCommit(this::work)));
    }

    @Test
    void aListenerBeforeTheCommitCannotCommit() {
        assertFails(
                "a late failure",
                () -> SHOP.publishEvent(new BeforeCommit(() -> {
                    Scripts.swallow(
                            () -> DataSourceUtils.getConnection(dataSource).commit());
                    throw new IllegalStateException("a late failure");
                })));
    }

    @Test
    void aListenerAfterTheCommitSeesTheCommitAndCanWrite() {
        List<Integer> seen = new CopyOnWriteArrayList<>();
        assertThat(outcomeOf(() -> {
                    insertNote();
                    afterCommit(() -> {
                        seen.add(Db.notes(name));
                        service.requiresNew(this::insertNote);
                    });
                }))
                .isEqualTo("handled");

        Db.await().until(() -> Db.notes(name) == 2);
        assertThat(seen).containsExactly(1);
    }

    @Test
    void noListenerHearsOfACommitThatFails() {
        AtomicBoolean hasHeard = new AtomicBoolean();
        assertFails("checked_late", () -> {
            afterCommit(() -> hasHeard.set(true));
            jdbc.sql("INSERT INTO checked_late VALUES ('a'), ('a')").update();
        });
        assertThat(hasHeard).isFalse();
    }

    @Test
    void aDaoThatRetriesItsCommitWritesNothing() {
        assertFails("after three commits", () -> {
            Connection connection = DataSourceUtils.getConnection(dataSource);
            for (int i = 0; i < 3; i++) {
                Scripts.swallow(() -> {
                    insertNote();
                    connection.commit();
                });
            }
            throw new IOException("after three commits");
        });
    }

    @Test
    void aWriteInANewTransactionIsRefusedEvenIfThatIsCaught() {
        assertFails(
                "Outbox.outside", () -> Scripts.swallow(() -> service.requiresNew(() -> notes.save(new Note(name)))));
    }

    @Test
    void aWriteWithoutTheTransactionIsRefused() {
        assertFails("Outbox.outside", () -> service.notSupported(this::insertNote));
    }

    @Test
    void anEnqueueInANewTransactionIsRefused() {
        assertFails("outside", () -> service.requiresNew(() -> outbox.enqueue("other", Db.newName(), "e", List.of())));
    }

    @Test
    void aWriteOnASecondConnectionIsRefused() {
        assertFails("Outbox.outside", this::insertOnSecondConnection);
    }

    private void insertOnSecondConnection() throws SQLException {
        try (Connection second = dataSource.getConnection();
                Statement statement = second.createStatement()) {
            statement.execute("INSERT INTO notes (name) VALUES ('" + name + "')");
        }
    }

    @Test
    void aNewTransactionMayRead() {
        assertWorksOnce(() -> {
            service.requiresNew(notes::count);
            work();
        });
    }

    @Test
    void aWriteThatIsMeantToBeOutsideOutlastsEachRollback() {
        assertThat(outcomeOf(() -> {
                    Outbox.outside(() -> {
                        service.requiresNew(() -> {
                            notes.save(new Note(name));
                            enqueue("tried");
                        });
                        return null;
                    });
                    throw new IOException("afterwards");
                }))
                .contains("afterwards");
        assertThat(effects()).containsExactly(2, 2, 0);
    }

    @Test
    void anIdFromATableNeedsOutsideAndItsEntityStaysInTheTransaction() {
        EntityManager entities = SHOP.getBean(EntityManager.class);
        AtomicInteger attempts = new AtomicInteger();
        int before = Db.count("SELECT count(*) FROM tickets");

        assertThat(outcomeOf(() -> entities.persist(new Ticket()))).contains("Outbox.outside");
        assertThat(outcomeOf(() -> {
                    Outbox.outside(() -> entities.merge(new Ticket()));
                    entities.flush();
                    if (attempts.incrementAndGet() == 1) {
                        throw new IOException();
                    }
                }))
                .isEqualTo("handled");
        assertThat(Db.count("SELECT count(*) FROM tickets")).isEqualTo(before + 1);
    }

    @Test
    void hooksRunInTheirOrderAndSurroundTheFlush() {
        List<List<String>> seen = new CopyOnWriteArrayList<>();
        assertThat(outcomeOf(() -> notes.save(new Note("new", callback -> seen.add(List.copyOf(ENTERED_HOOKS.get()))))
                        .rename(name)))
                .isEqualTo("handled");

        assertThat(seen).hasSize(4).containsOnly(List.of("outer", "inner"));
    }

    @Test
    void anInitializerChoosesHibernatesTenant() {
        Db.outcomeOf(Scripts.put("scripted", "{\"tenant\": \"acme\"}", () -> notes.save(new Note(name))));
        outcomeOf(() -> notes.save(new Note(name)));

        assertThat(Db.JDBC
                        .sql("SELECT tenant FROM notes WHERE name = ? ORDER BY id")
                        .param(name)
                        .query(String.class)
                        .list())
                .containsExactly("acme", "nobody");
    }

    @Test
    void nothingOfOneAttemptReachesTheNext() {
        List<String> seen = new CopyOnWriteArrayList<>();
        for (int i = 0; i < 5; i++) {
            assertThat(outcomeOf(() -> {
                        Thread thread = Thread.currentThread();
                        seen.add(Tenants.CURRENT.get() + " " + MDC.get("user") + " " + thread.isInterrupted());
                        Tenants.CURRENT.set("acme");
                        MDC.put("user", "ann");
                        MDC.put("nothing", null);
                        thread.interrupt();
                    }))
                    .isEqualTo("handled");
        }
        assertThat(seen).hasSize(5).containsOnly("nobody null false");
    }

    @Test
    void handlersGetVirtualThreadsIfJavaHasThem() {
        List<String> threads = new CopyOnWriteArrayList<>();
        outcomeOf(() -> threads.add(Thread.currentThread().toString()));

        assertThat(threads.get(0).startsWith("VirtualThread"))
                .isEqualTo(Runtime.version().feature() >= 21);
    }

    @Test
    void onlyTheFailingMessageOfABatchIsLost() {
        List<String> calls = new ArrayList<>();
        for (int i = 0; i < 8; i++) {
            boolean fails = i == 5;
            Scripts.Call call = Scripts.callOf(() -> {
                notes.save(new Note(name));
                if (fails) {
                    throw new IOException("the sixth");
                }
            });
            calls.add(call.name());
        }
        List<UUID> events = Db.JDBC
                .sql("""
                        SELECT outbox.put_message('batches', 'order', name, 'run', jsonb_build_object('name', name))
                        FROM unnest(string_to_array(?, ' ')) name""")
                .param(String.join(" ", calls))
                .query(UUID.class)
                .list();

        assertThat(events.stream().map(Db::outcomeOf).filter("handled"::equals)).hasSize(7);
        assertThat(Db.outcomeOf(events.get(5))).contains("the sixth");
        assertThat(Db.notes(name)).isEqualTo(7);
    }
}
