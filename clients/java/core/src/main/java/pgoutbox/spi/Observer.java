package pgoutbox.spi;

import java.util.List;
import java.util.Map;
import pgoutbox.Message;

/** Brings traces and metrics. Any thread may call it. What it throws in a worker is logged, and fails nothing. */
public interface Observer {
    /** Observes nothing. */
    Observer NONE = new Observer() {};

    /** Returns {@code traceparent} and {@code tracestate} of this thread's trace, for a new event, or nothing. */
    default Map<String, String> traceHeaders() {
        return Map.of();
    }

    /**
     * Is called before an attempt's transaction begins, on a thread of the worker. It must leave nothing there.
     *
     * @param messages have their producer's trace in the header {@code traceparent}
     * @param isBatch whether the queue's handlers take batches, even if this attempt has one message
     */
    default Observation start(String queue, List<Message> messages, boolean isBatch) {
        return Observation.NONE;
    }
}
