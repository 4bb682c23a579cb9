package pgoutbox.internal.worker;

import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.Log;
import pgoutbox.internal.core.Received;
import pgoutbox.spi.Observation;

/** An attempt's observation, whose failures cannot harm the attempt. */
final class Telemetry {
    private final Log log;
    private final Observation observation;
    private @Nullable Deadline beganAt;

    /** Closes without an exception. */
    interface OpenScope extends AutoCloseable {
        @Override
        void close();
    }

    Telemetry(Worker worker, List<Received> messages) {
        Config config = worker.config;
        this.log = worker.log;
        Observation started = safely(
                log, () -> config.observer().start(config.queue(), List.copyOf(messages), config.batchSize() > 0));
        this.observation = Objects.requireNonNullElse(started, Observation.NONE);
    }

    @Nullable
    String traceparent() {
        return safely(log, observation::traceparent);
    }

    void noteBegun() {
        beganAt = Deadline.now();
    }

    OpenScope openScope() {
        AutoCloseable scope = safely(log, observation::openScope);
        return () -> safely(log, () -> {
            try (scope) {
                return true;
            }
        });
    }

    void end(int consumed, @Nullable Failure failure) {
        Observation.Result result = new Observation.Result(
                beganAt == null ? null : beganAt.elapsed(),
                consumed,
                failure == null ? null : failure.error(),
                failure == null ? null : failure.verdict().error());
        safely(log, () -> {
            observation.end(result);
            return true;
        });
    }

    private static <T> @Nullable T safely(Log log, Callable<@Nullable T> call) {
        try {
            return call.call();
        } catch (Exception | LinkageError e) {
            log.rarely(Level.WARN, "the observer has failed", e);
            return null;
        }
    }
}
