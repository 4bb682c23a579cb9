package pgoutbox;

import org.jspecify.annotations.Nullable;

/** Fails the attempt, and parks the message at once. It also works as another exception's cause. */
public class ParkException extends RuntimeException {
    /** The queue keeps the reason as the message's last error. */
    public ParkException(String reason) {
        super(reason);
    }

    /** The same with a cause. */
    public ParkException(String reason, @Nullable Throwable cause) {
        super(reason, cause);
    }
}
