package pgoutbox.contract;

import com.fasterxml.jackson.annotation.JsonProperty;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import org.slf4j.MDC;
import pgoutbox.Message;
import pgoutbox.Outbox;
import pgoutbox.OutgoingEvent;
import pgoutbox.ParkException;
import pgoutbox.RetryAfterException;
import pgoutbox.SnoozeException;

/** Runs the steps of one message on one connection. */
record Steps(Main program, Connection connection, Message message, Payload payload) {
    static final int POLL_MILLIS = 50;

    private static final ThreadLocal<Boolean> MARK = new InheritableThreadLocal<>();

    record Payload(List<List<Step>> attempts, Object value) {}

    record Step(@JsonProperty("do") String kind, String text, List<Step> steps) {}

    void list(List<Step> steps) throws Exception {
        for (Step step : steps) {
            run(step);
        }
    }

    private void run(Step step) throws Exception {
        switch (step.kind()) {
            case "list" -> list(step.steps());
            case "try" -> step.steps().forEach(this::ignoringErrors);
            case "all" -> all(step.steps());
            case "detach" -> new Thread(() -> ignoringErrors(new Step("list", null, step.steps()))).start();
            case "unless" -> list(isOpen(step.text()) ? List.of() : step.steps());
            case "meant" ->
                Outbox.outside(() -> {
                    list(step.steps());
                    return true;
                });
            case "wrap", "group" -> wrap(step);
            default -> runInDatabase(step);
        }
    }

    private void runInDatabase(Step step) throws Exception {
        switch (step.kind()) {
            case "write", "add" -> write(connection, step.text());
            case "sql" -> execute(connection, step.text());
            case "commit" -> connection.commit();
            case "rollback" -> connection.rollback();
            case "repository" -> inTransaction(connection, step.steps());
            case "enqueue" -> program.outbox.enqueue(connection, invoice(step, Map.of()));
            case "echo" -> program.outbox.enqueue(connection, invoice(step, Map.of("value", payload.value())));
            case "enqueue_nan" -> program.outbox.enqueue(connection, invoice(step, Map.of("value", Double.NaN)));
            case "derive" -> program.outbox.enqueue(connection, derived(step));
            case "enqueue_outside", "write_outside", "read_outside" -> runOutside(step);
            case "request" ->
                program.requests.submit(() -> request(step.steps())).get();
            // A handler returns nothing. What comes nearest is a batch that it does not send.
            case "lazy" -> connection.createStatement().addBatch("INSERT INTO strays DEFAULT VALUES");
            default -> runInProcess(step);
        }
    }

    private void runInProcess(Step step) throws Exception {
        switch (step.kind()) {
            case "reconnect" -> connection.beginRequest();
            case "note" -> note(step.text());
            case "wait", "hang" -> awaitGate(step.text());
            case "await_cancel" -> awaitCancel();
            case "fail" ->
                throw new IOException(step.text().replace("<nul>", "\0").replace("<surrogate>", "\ud83d"));
            case "fail_oddly" -> throw new OddError();
            case "retry_after" -> throw new RetryAfterException(Duration.ofMillis(Long.parseLong(step.text())));
            case "snooze" -> throw new SnoozeException(Duration.ofMillis(Long.parseLong(step.text())));
            case "park" -> throw new ParkException(step.text());
            case "spoil" -> payload.attempts().forEach(List::clear);
            case "child" -> endChild();
            case "mark" -> mark();
            case "exit" ->
                new ProcessBuilder("sh", "-c", "kill -KILL $PPID").start().waitFor();
            default -> throw new IllegalArgumentException("unknown step " + step.kind());
        }
    }

    private void ignoringErrors(Step step) {
        try {
            run(step);
        } catch (Exception e) {
            // That is the step's purpose.
        }
    }

    private void all(List<Step> steps) throws Exception {
        BlockingQueue<Optional<Exception>> outcomes = new LinkedBlockingQueue<>();
        for (Step step : steps) {
            new Thread(() -> outcomes.add(outcomeOf(step))).start();
        }
        for (int i = 0; i < steps.size(); i++) {
            Optional<Exception> outcome = outcomes.take();
            if (outcome.isPresent()) {
                throw outcome.get();
            }
        }
    }

    private Optional<Exception> outcomeOf(Step step) {
        try {
            run(step);
            return Optional.empty();
        } catch (Exception e) {
            return Optional.of(e);
        }
    }

    private void wrap(Step step) {
        try {
            list(step.steps());
        } catch (Exception e) {
            throw step.kind().equals("group") ? new CompletionException(e) : new IllegalStateException("wrapped", e);
        }
    }

    private void runOutside(Step step) throws Exception {
        try (Connection second = program.pool.getConnection()) {
            switch (step.kind()) {
                case "write_outside" -> write(second, step.text());
                case "read_outside" -> execute(second, "SELECT count(*) FROM effects");
                // Not even outside() lets an event do without a transaction.
                default -> inTransaction(second, List.of(new Step("enqueue", step.text(), List.of())));
            }
        }
    }

    private boolean request(List<Step> steps) throws Exception {
        try (Connection own = program.pool.getConnection()) {
            inTransaction(own, steps);
            return true;
        }
    }

    private void inTransaction(Connection used, List<Step> steps) throws Exception {
        used.setAutoCommit(false);
        try {
            new Steps(program, used, message, payload).list(steps);
            used.commit();
        } catch (Exception e) {
            used.rollback();
            throw e;
        } finally {
            used.setAutoCommit(true);
        }
    }

    void write(Connection used, String name) throws SQLException {
        String sql = "INSERT INTO effects (queue, aggregate, event, attempt, name) VALUES (?, ?, ?, ?, ?)";
        try (PreparedStatement statement = used.prepareStatement(sql)) {
            statement.setString(1, program.settings.queue());
            statement.setString(2, message.aggregateId());
            statement.setObject(3, message.id());
            statement.setInt(4, message.attempt());
            statement.setString(5, name);
            statement.executeUpdate();
        }
    }

    private static void execute(Connection used, String sql) throws SQLException {
        try (Statement statement = used.createStatement()) {
            statement.execute(sql);
        }
    }

    private OutgoingEvent invoice(Step step, Object body) {
        return OutgoingEvent.of("invoice", message.aggregateId(), step.text(), body);
    }

    private OutgoingEvent derived(Step step) {
        return invoice(step, Map.of())
                .withId(message.deriveId(step.text()))
                .acceptingDuplicate()
                .withNotBefore(Instant.parse("2100-01-01T00:00:00Z"))
                .withOccurredAt(Instant.parse("2000-01-01T00:00:00Z"))
                .withSubject("outbox.derived")
                .withPriority(5)
                .withAggregateVersion(7)
                .withContentType("application/x+json")
                .withDataSchema("urn:derived")
                .withHeader("a", "b");
    }

    private void note(String text) {
        Output.print(Map.of("note", text, "event", message.id(), "attempt", message.attempt()));
    }

    private boolean isOpen(String gate) {
        return gate != null && Files.exists(Path.of(program.settings.gates(), gate));
    }

    private void awaitGate(String gate) {
        while (!isOpen(gate)) {
            try {
                Thread.sleep(POLL_MILLIS);
            } catch (InterruptedException e) {
                // Only await_cancel heeds the cancellation.
            }
        }
    }

    private void awaitCancel() throws InterruptedException {
        try {
            new CountDownLatch(1).await();
        } finally {
            note("cancelled");
        }
    }

    private static void endChild() throws IOException, InterruptedException {
        Process child = new ProcessBuilder("sleep", "60").start();
        child.destroy();
        child.waitFor();
    }

    private static void mark() {
        if (MARK.get() != null
                || MDC.get("tenant") != null
                || Thread.currentThread().isInterrupted()) {
            throw new IllegalStateException("the thread has a mark");
        }
        MARK.set(true);
        MDC.put("tenant", "acme");
        Thread.currentThread().interrupt();
    }

    private static final class OddError extends Error {
        @Override
        public String getMessage() {
            throw new OddError();
        }
    }
}
