package pgoutbox.spi;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** The span and the measurements of one attempt. */
public interface Observation {
    /** Observes nothing. */
    Observation NONE = new Observation() {};

    /** Returns the span as a W3C {@code traceparent}, which the handler's events continue, or null. */
    default @Nullable String traceparent() {
        return null;
    }

    /** Makes the span current on this thread, until the result is closed there. It may be called several times. */
    default AutoCloseable openScope() {
        return () -> {};
    }

    /** Is called once, on a thread of the worker, after the commit or the rollback. */
    default void end(Result result) {}

    /**
     * How an attempt has ended.
     *
     * @param duration is null if the attempt has not reached its handler
     * @param consumed the number of messages that are handled or have lost an attempt, so a halved batch counts once
     * @param error is null unless the attempt has failed by its own fault. A snooze and a stop are no errors.
     * @param errorText the text of that error and its causes, which is safe to read
     */
    record Result(
            @Nullable Duration duration,
            int consumed,
            @Nullable Throwable error,
            @Nullable String errorText) {}
}
