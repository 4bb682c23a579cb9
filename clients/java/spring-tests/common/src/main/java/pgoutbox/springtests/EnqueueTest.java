package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.zaxxer.hikari.HikariDataSource;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import pgoutbox.OutgoingEvent;
import pgoutbox.RefusedException;
import pgoutbox.springtests.shop.Account;
import pgoutbox.springtests.shop.Note;

class EnqueueTest extends WithShop {
    private List<String> types() {
        return Db.events(name, "event_type");
    }

    @Test
    void anEventCommitsAndRollsBackWithItsTransaction() {
        service.required(() -> enqueue("kept"));
        assertThatThrownBy(() -> service.required(() -> {
                    enqueue("undone");
                    throw new ArithmeticException();
                }))
                .isInstanceOf(ArithmeticException.class);

        assertThat(types()).containsExactly("kept");
    }

    @Test
    void manyEventsKeepTheirOrderAndIds() {
        List<UUID> ids = transaction.execute(status -> outbox.enqueueAll(List.of(
                OutgoingEvent.of("order", name, "first", List.of(1)),
                OutgoingEvent.of("order", name, "second", List.of(2)))));

        assertThat(Db.events(name, "event_type || ' ' || event_id"))
                .containsExactly("first " + ids.get(0), "second " + ids.get(1));
    }

    @Test
    void anErrorOfTheDatabaseIsTranslated() {
        OutgoingEvent event = OutgoingEvent.of("order", name, "once", List.of()).withId(UUID.randomUUID());
        service.required(() -> outbox.enqueue(event));

        assertThatThrownBy(() -> service.required(() -> outbox.enqueue(event)))
                .isInstanceOf(DuplicateKeyException.class);
    }

    private void swallowAFailingEnqueue() {
        Scripts.swallow(() -> outbox.enqueue("order", name, "huge", "x".repeat(3_000_000)));
    }

    @Test
    void aCaughtErrorOfTheDatabaseFailsTheCommit() {
        AtomicBoolean hasHeard = new AtomicBoolean();
        assertThatThrownBy(() -> service.required(() -> {
                    notes.save(new Note(name));
                    afterCommit(() -> hasHeard.set(true));
                    swallowAFailingEnqueue();
                }))
                .isInstanceOf(UnexpectedRollbackException.class);

        assertThat(hasHeard).isFalse();
        assertThat(Db.notes(name)).isZero();
    }

    @Test
    void aCommitThatFailsSoGivesItsConnectionBack() {
        for (int i = 0; i <= SHOP.getBean(HikariDataSource.class).getMaximumPoolSize(); i++) {
            assertThatThrownBy(() -> service.required(() -> {
                        enqueue("lost");
                        Scripts.swallow(() -> jdbc.sql("SELECT 1 / 0").query().listOfRows());
                    }))
                    .isInstanceOf(UnexpectedRollbackException.class);
        }
        service.required(() -> enqueue("kept"));

        assertThat(types()).containsExactly("kept");
    }

    @Test
    void aCaughtErrorInTheFlushOfTheCommitFailsIt() {
        AtomicBoolean hasHeard = new AtomicBoolean();
        Note note = new Note(name, callback -> {
            if (callback.equals("PostUpdate")) {
                swallowAFailingEnqueue();
            }
        });
        assertThatThrownBy(() -> service.required(() -> {
                    afterCommit(() -> hasHeard.set(true));
                    notes.save(note).rename("renamed");
                }))
                .hasRootCauseInstanceOf(UnexpectedRollbackException.class);

        assertThat(hasHeard).isFalse();
        assertThat(Db.notes(name)).isZero();
    }

    @Test
    void aProducerThatRecoversWithASavepointCommits() {
        service.required(() -> {
            notes.saveAndFlush(new Note(name));
            jdbc.sql("SAVEPOINT a").update();
            swallowAFailingEnqueue();
            jdbc.sql("ROLLBACK TO a").update();
        });

        assertThat(Db.notes(name)).isOne();
        assertThat(types()).isEmpty();
    }

    @Test
    void anEnqueueNeedsATransactionThatCanWrite() {
        assertThatThrownBy(() -> enqueue("none"))
                .isInstanceOf(RefusedException.class)
                .hasMessageContaining("@Transactional");
        assertThatThrownBy(() -> service.required(() -> service.notSupported(() -> enqueue("suspended"))))
                .isInstanceOf(RefusedException.class);
        assertThatThrownBy(() -> service.readOnly(() -> enqueue("read-only")))
                .isInstanceOf(RefusedException.class)
                .hasMessageContaining("readOnly");
        assertThat(types()).isEmpty();
    }

    @Test
    void anEnqueueAfterTheCommitIsRefused() {
        List<Throwable> refusals = new ArrayList<>();
        Runnable late = () -> {
            refusals.add(catchThrowable(() -> enqueue("late")));
            refusals.add(catchThrowable(() -> service.mandatory(() -> enqueue("mandatory"))));
        };
        service.required(() -> {
            afterCommit(late);
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public int getOrder() {
                    return HIGHEST_PRECEDENCE;
                }

                @Override
                public void afterCommit() {
                    late.run();
                }
            });
        });

        assertThat(refusals)
                .hasSize(4)
                .allSatisfy(refusal ->
                        assertThat(refusal).isInstanceOf(RefusedException.class).hasMessageContaining("BEFORE_COMMIT"));
        assertThat(types()).isEmpty();
    }

    @Test
    void aListenerCanEnqueueBeforeTheCommitOrInANewTransaction() {
        service.required(() -> {
            SHOP.publishEvent(new BeforeCommit(() -> enqueue("before")));
            afterCommit(() -> service.requiresNew(() -> enqueue("after")));
        });

        assertThat(types()).containsExactly("before", "after");
    }

    @Test
    void eachCallbackOfAnEntityCanEnqueue() {
        service.required(() -> notes.save(new Note("new", this::enqueue)).rename(name));

        assertThat(types()).containsExactly("PrePersist", "PostPersist", "PreUpdate", "PostUpdate");
        assertThat(Db.notes(name)).isOne();
    }

    /** Half of the writers flush by themselves, so they lock the row before the aggregate. */
    @Test
    void writersOfOneAggregateDoNotDeadlock() {
        accounts.save(new Account(name));
        List<CompletableFuture<Void>> writers = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            boolean flushes = i % 2 == 0;
            writers.add(CompletableFuture.runAsync(() -> deposit(30, flushes), task -> new Thread(task).start()));
        }
        writers.forEach(CompletableFuture::join);

        assertThat(Db.events(name, "payload->>'version'").stream().map(Integer::valueOf))
                .hasSize(120)
                .doesNotHaveDuplicates()
                .isSorted();
    }

    private void deposit(int times, boolean flushes) {
        for (int done = 0; done < times; ) {
            Throwable failure = catchThrowable(() -> service.required(() -> {
                Account account = accounts.findById(name).orElseThrow().deposit();
                if (flushes) {
                    accounts.flush();
                }
                outbox.enqueue("account", name, "changed", new VersionOf(account));
            }));
            if (failure == null) {
                done++;
            } else {
                assertThat(failure).isInstanceOf(OptimisticLockingFailureException.class);
            }
        }
    }

    /** Reads the version when the payload is written. */
    public static final class VersionOf {
        private final Account account;

        VersionOf(Account account) {
            this.account = account;
        }

        public long getVersion() {
            return account.version();
        }
    }
}
