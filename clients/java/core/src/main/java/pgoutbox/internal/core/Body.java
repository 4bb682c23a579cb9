package pgoutbox.internal.core;

import java.nio.ByteBuffer;
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import org.jspecify.annotations.Nullable;

/** A message's body, which is JSON or any bytes. */
public final class Body {
    private final @Nullable String json;
    private final byte[] bytes;

    private Body(@Nullable String json, byte[] bytes) {
        this.json = json;
        this.bytes = bytes;
    }

    public static Body ofJson(String json) {
        return new Body(json, new byte[0]);
    }

    public static Body ofBytes(byte @Nullable [] bytes) {
        return new Body(null, bytes == null ? new byte[0] : bytes);
    }

    /** Returns null unless the body is known to be JSON. */
    public @Nullable String json() {
        return json;
    }

    /** Returns a copy. */
    public byte[] bytes() {
        return json != null ? json.getBytes(StandardCharsets.UTF_8) : bytes.clone();
    }

    /** Throws instead of replacing invalid UTF-8. */
    public String text() throws CharacterCodingException {
        if (json != null) {
            return json;
        }
        return StandardCharsets.UTF_8
                .newDecoder()
                .decode(ByteBuffer.wrap(bytes))
                .toString();
    }
}
