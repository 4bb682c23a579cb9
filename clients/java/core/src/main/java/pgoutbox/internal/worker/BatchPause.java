package pgoutbox.internal.worker;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * The time after a deadlock in which a worker takes single messages. Halving would not help: the halves deadlock
 * again, and the server takes a second to notice each deadlock.
 */
final class BatchPause {
    private static final Duration FIRST = Duration.ofSeconds(30);
    private static final Duration LONGEST = Duration.ofMinutes(10);

    private Duration length = Duration.ZERO;
    private Deadline end = Deadline.now();

    synchronized boolean isOn() {
        return !end.hasPassed();
    }

    /** Returns the length of the new pause, or null if one is on already. */
    synchronized @Nullable Duration begin() {
        if (isOn()) {
            return null;
        }
        length = end.plus(length).hasPassed() ? FIRST : Durations.min(length.multipliedBy(2), LONGEST);
        end = Deadline.in(length);
        return length;
    }
}
