package pgoutbox.internal.core;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.event.Level;
import org.slf4j.spi.LoggingEventBuilder;

/** A queue's log. Each entry names its queue and message in the text, and in key-value pairs. */
public final class Log {
    private static final Logger LOGGER = LoggerFactory.getLogger("pgoutbox");

    /** The time after which a lasting trouble is logged again. */
    private static final long REPEAT_NANOS = TimeUnit.MINUTES.toNanos(1);

    private final String queue;
    private final Map<String, Long> loggedAt = new HashMap<>();

    public Log(String queue) {
        this.queue = queue;
    }

    public void write(Level level, String text, @Nullable Throwable error) {
        emit(LOGGER.atLevel(level), text, error);
    }

    public void write(Level level, Received message, String text, @Nullable Throwable error) {
        LoggingEventBuilder entry = LOGGER.atLevel(level)
                .addKeyValue("event_id", message.id())
                .addKeyValue("event_type", message.type())
                .addKeyValue("aggregate_type", message.aggregateType())
                .addKeyValue("aggregate_id", message.aggregateId())
                .addKeyValue("attempt", message.attempt());
        emit(entry, message + ": " + text, error);
    }

    /** Rate-limits a trouble, by its text and SQLSTATE. */
    public void rarely(Level level, String text, Throwable error) {
        if (isNews(text + SqlStates.of(error))) {
            write(level, text, error);
        }
    }

    private synchronized boolean isNews(String key) {
        Long last = loggedAt.get(key);
        if (last != null && System.nanoTime() - last < REPEAT_NANOS) {
            return false;
        }
        loggedAt.put(key, System.nanoTime());
        return true;
    }

    private void emit(LoggingEventBuilder entry, String text, @Nullable Throwable error) {
        entry.addKeyValue("queue", queue).setCause(error).log("queue {}: {}", queue, text);
    }
}
