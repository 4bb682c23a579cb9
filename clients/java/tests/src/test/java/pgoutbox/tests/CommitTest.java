package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.postgresql.PGConnection;
import pgoutbox.Hook;
import pgoutbox.Outbox;
import pgoutbox.QueueWorker;
import pgoutbox.RefusedException;
import pgoutbox.spi.Transactions;

/** A commit that shares its round trip, and one that a framework makes. */
class CommitTest extends Fixture {
    private static final int BACKLOG = 400;

    private static boolean isTenth(int aggregate) {
        return aggregate % 10 == 0;
    }

    private static List<String> expected(Function<Integer, String> effectOf) {
        return IntStream.rangeClosed(1, BACKLOG)
                .boxed()
                .map(effectOf)
                .filter(Objects::nonNull)
                .toList();
    }

    @Test
    void aFailedCommitCostsTheNextMessageNothing() throws Exception {
        put(BACKLOG);
        start(worker().concurrency(1).on(RUN, (connection, event) -> {
            write(connection, event.aggregateId() + "/" + event.attempt());
            if (event.attempt() == 1 && isTenth(Integer.parseInt(event.aggregateId()))) {
                ask(connection, "INSERT INTO deferred VALUES (1), (1)");
            }
        }));
        awaitEmptyQueue();
        assertThat(effects()).containsExactlyInAnyOrderElementsOf(expected(n -> n + (isTenth(n) ? "/2" : "/1")));
        assertThat(complaints).hasSize(BACKLOG / 10).allMatch(text -> text.contains("duplicate key"));
    }

    @Test
    void aFailedBeginDoesNotMakeTheCommitBeforeItAFailure() throws Exception {
        put(BACKLOG);
        QueueWorker worker = start(worker().concurrency(1).on(RUN, (connection, event) -> {
            int next = Integer.parseInt(event.aggregateId()) + 1;
            write(connection, event.aggregateId());
            if (isTenth(next)) {
                Outbox.outside(
                        () -> ask("DELETE FROM outbox.queued_message WHERE (message).aggregate_id = ?", "" + next));
            }
        }));
        awaitEmptyQueue();
        worker.stop();
        assertThat(effects())
                .containsAll(expected(n -> isTenth(n) ? null : "" + n))
                .doesNotHaveDuplicates();
        assertThat(complaints).isEmpty();
    }

    /** Commits as a framework does, and then runs its callback in the first attempt. */
    private static Transactions committing(Hook.Next afterCommit) {
        return attempt -> {
            attempt.handle();
            attempt.allowCommit();
            attempt.connection().commit();
            attempt.connection().setAutoCommit(true);
            attempt.connection().close();
            if (attempt.messages().get(0).attempt() == 1) {
                afterCommit.proceed();
            }
        };
    }

    @Test
    void aCallbackRunsAfterTheRealCommitAndCannotUndoIt() throws Exception {
        DataSource guarded = Outbox.guard(pool);
        Transactions framework = committing(() -> {
            try (Connection connection = guarded.getConnection()) {
                write(connection, "saw " + effects());
            }
            throw new IOException("the callback fails");
        });
        handleOnce(worker().transactions(framework), (connection, event) -> write(connection, "a"));
        assertThat(effects()).containsExactly("a", "saw [a]");
        assertThat(complaints).singleElement().asString().contains("has committed", "the callback fails");
    }

    @Test
    void aCallbackDoesNotRunAfterAFailedCommit() throws Exception {
        handleOnce(
                worker().transactions(committing(() -> complaints.add("called"))),
                (connection, event) -> ask(connection, "INSERT INTO deferred VALUES (1), (1)"));
        assertFirstAttemptFailed("duplicate key");
    }

    @Test
    void aFrameworkCannotCommitAfterACaughtSqlError() throws Exception {
        handleOnce(
                worker().transactions(committing(() -> complaints.add("called"))),
                (connection, event) -> assertThatThrownBy(() -> ask(connection, "SELECT 1 / 0"))
                        .isInstanceOf(SQLException.class));
        assertFirstAttemptFailed("caught an SQL error");
    }

    @Test
    void aFrameworkCannotCommitBehindAnOpenCopy() throws Exception {
        handleOnce(
                worker().timeout(Duration.ofSeconds(20)).transactions(committing(() -> complaints.add("called"))),
                (connection, event) -> connection
                        .unwrap(PGConnection.class)
                        .getCopyAPI()
                        .copyIn("COPY effects (queue, name) FROM STDIN"));
        assertFirstAttemptFailed("its COPY");
    }

    @Test
    void aFrameworkCannotSwallowTheHandlersError() throws Exception {
        Transactions swallowing = attempt -> {
            try {
                attempt.handle();
            } catch (IOException e) {
                attempt.allowCommit();
                assertThatThrownBy(attempt.connection()::commit).isInstanceOf(RefusedException.class);
            }
        };
        handleOnce(worker().transactions(swallowing), (connection, event) -> {
            write(connection, "half");
            throw new IOException("the handler fails");
        });
        assertFirstAttemptFailed("the handler fails");
    }

    @Test
    void aFrameworkCannotSkipTheHandler() throws Exception {
        Transactions skipping = attempt -> {
            if (attempt.messages().get(0).attempt() > 1) {
                attempt.handle();
            }
        };
        handleOnce(worker().transactions(skipping), (connection, event) -> {});
        assertFirstAttemptFailed("handle()");
    }
}
