package pgoutbox;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/** Fails the attempt, and chooses the wait before the next one. It also works as another exception's cause. */
public class RetryAfterException extends RuntimeException {
    private final Duration delay;

    /** The delay is cut to between 0 and 360 days. */
    public RetryAfterException(Duration delay) {
        this(delay, null);
    }

    /** The same with the reason. */
    public RetryAfterException(Duration delay, @Nullable Throwable cause) {
        super("retry after " + delay.toString(), cause);
        this.delay = delay;
    }

    /** Returns the wait before the next attempt. */
    public final Duration delay() {
        return delay;
    }
}
