package pgoutbox;

/**
 * A message with its payload. Each call of a handler gets a fresh one.
 *
 * @param <T> the payload's type. {@code byte[]} gets the body as it is, and {@link RawJson} gets its text.
 */
public interface Event<T> extends Message {
    /** Returns the payload. If the body is JSON's null or does not fit the type, the attempt fails before this. */
    T payload();
}
