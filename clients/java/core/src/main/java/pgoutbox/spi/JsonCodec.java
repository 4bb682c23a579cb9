package pgoutbox.spi;

import java.lang.reflect.Type;
import org.jspecify.annotations.Nullable;

/**
 * Writes and reads payloads, on any thread. A payload must arrive with the values that were enqueued, or a call must
 * fail. The library wraps what a codec throws in a {@link pgoutbox.PayloadException}.
 */
public interface JsonCodec {
    /** Returns the JSON of a payload. It throws for what JSON cannot hold, such as NaN. */
    String write(Object payload) throws Exception;

    /**
     * Returns a new payload of this type. It throws if it would round a number. The library itself refuses a null,
     * and an object that the JSON has not filled.
     */
    @Nullable
    Object read(String json, Type type) throws Exception;

    /** Is called when a handler is registered, and throws if no JSON can fill this type. */
    default void checkReadable(Type type) throws Exception {}
}
