package pgoutbox;

/**
 * A call would break the bond between an event and its transaction. Examples are an enqueue without a transaction,
 * and a handler's plain {@code SET}. In a handler, the attempt fails even if this is caught.
 */
public final class RefusedException extends IllegalStateException {
    /** The message should name the remedy. */
    public RefusedException(String message) {
        super(message);
    }
}
