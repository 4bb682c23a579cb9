package pgoutbox;

import java.util.Objects;

/**
 * A payload that is JSON already, and bypasses the codec. A plain {@code String} would travel as one JSON string.
 *
 * @param text the JSON
 */
public record RawJson(String text) {
    /** Refuses null. The database checks the syntax. */
    public RawJson {
        Objects.requireNonNull(text, "text");
    }
}
