package pgoutbox;

import org.jspecify.annotations.Nullable;

/** A payload would not arrive as it is, or does not fit its handler's type. */
public final class PayloadException extends IllegalArgumentException {
    /** For a codec. */
    public PayloadException(String message, @Nullable Throwable cause) {
        super(message, cause);
    }
}
