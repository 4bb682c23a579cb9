package pgoutbox;

import java.time.Duration;
import pgoutbox.internal.core.Verdict;

/**
 * Rolls the attempt back without counting it, and lets the message wait. It also works as another exception's cause,
 * unless that has a suppressed exception of another kind.
 */
public class SnoozeException extends RuntimeException {
    private final Duration delay;

    /**
     * A deadline that has passed less than a second ago counts as now.
     *
     * @throws IllegalArgumentException for a delay before that, or beyond 360 days
     */
    public SnoozeException(Duration delay) {
        super("snooze for " + delay);
        if (delay.compareTo(Duration.ofSeconds(-1)) <= 0 || delay.compareTo(Verdict.LONGEST_WAIT) > 0) {
            throw new IllegalArgumentException("a snooze must be between 0 and 360 days, not " + delay);
        }
        this.delay = delay.isNegative() ? Duration.ZERO : delay;
    }

    /** Returns the wait before the next attempt. */
    public final Duration delay() {
        return delay;
    }
}
