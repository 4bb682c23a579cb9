package pgoutbox.internal.core;

import java.util.Objects;

/** Checks the texts that callers pass. Each method names the argument in its exception. */
public final class Texts {
    private Texts() {}

    /** Refuses what would not arrive as it is. The driver would replace half a character by a question mark. */
    public static String storable(String argument, String text) {
        Objects.requireNonNull(text, argument);
        int i = 0;
        while (i < text.length()) {
            int c = text.codePointAt(i);
            if (c == 0 || (c >= Character.MIN_SURROGATE && c <= Character.MAX_SURROGATE)) {
                throw new IllegalArgumentException(argument + " has a NUL or half a character at index " + i);
            }
            i += Character.charCount(c);
        }
        return text;
    }

    /** Also refuses the empty text. */
    public static String name(String argument, String text) {
        if (storable(argument, text).isEmpty()) {
            throw new IllegalArgumentException(argument + " is empty");
        }
        return text;
    }

    /** Refuses an object whose text would differ between equal ids, because their events would lose their order. */
    public static String id(String argument, Object id) {
        String text = Objects.requireNonNull(id, argument).toString();
        if (text.startsWith(id.getClass().getName() + "@")) {
            throw new IllegalArgumentException(
                    argument + " is a " + id.getClass().getTypeName() + ", which has no toString(): pass a string");
        }
        return name(argument, text);
    }
}
