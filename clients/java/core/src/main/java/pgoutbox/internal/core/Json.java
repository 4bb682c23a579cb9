package pgoutbox.internal.core;

import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.StringJoiner;
import org.jspecify.annotations.Nullable;

/** The little JSON that the protocol needs. It reads only valid JSON, which the database or a codec has written. */
public final class Json {
    private final String text;
    private int position;

    private Json(String text) {
        this.text = text;
    }

    /** Returns the JSON of each member of an object. Any other value has no members. */
    public static Map<String, String> members(@Nullable String json) {
        Map<String, String> members = new LinkedHashMap<>();
        Json reader = new Json(json == null ? "" : json.strip());
        if (!reader.text.startsWith("{")) {
            return members;
        }
        reader.position++;
        for (String name = reader.next(); !name.isEmpty(); name = reader.next()) {
            members.put(textOf(name), reader.next());
        }
        return members;
    }

    /** Returns the {@link #textOf} of each member of an object. */
    public static Map<String, String> texts(@Nullable String json) {
        Map<String, String> members = members(json);
        members.replaceAll((name, value) -> textOf(value));
        return members;
    }

    /** Returns a string without its quotes and escapes, and any other value as it is. */
    public static String textOf(String json) {
        if (!json.startsWith("\"")) {
            return json;
        }
        StringBuilder text = new StringBuilder();
        int i = 1;
        while (i < json.length() - 1) {
            char c = json.charAt(i++);
            if (c != '\\') {
                text.append(c);
            } else if (json.charAt(i) == 'u') {
                text.append((char) HexFormat.fromHexDigits(json, i + 1, i + 5));
                i += 5;
            } else {
                text.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(json.charAt(i++))));
            }
        }
        return text.toString();
    }

    /** Escapes all beyond ASCII, so that the server can replace what its encoding lacks. */
    public static String quote(String text) {
        StringBuilder json = new StringBuilder("\"");
        for (int i = 0; i < text.length(); i++) {
            char c = text.charAt(i);
            if (c < ' ' || c > '~' || c == '"' || c == '\\') {
                json.append("\\u").append(HexFormat.of().toHexDigits(c));
            } else {
                json.append(c);
            }
        }
        return json.append('"').toString();
    }

    /** Returns an object of strings. */
    public static String object(Map<String, String> members) {
        StringJoiner json = new StringJoiner(",", "{", "}");
        members.forEach((name, value) -> json.add(quote(name) + ":" + quote(value)));
        return json.toString();
    }

    /** Returns the next name or value of the outermost object, or nothing at its end. No depth exhausts the stack. */
    private String next() {
        int start = position;
        int depth = 0;
        boolean isInString = false;
        while (position < text.length()) {
            char c = text.charAt(position++);
            if (c == '"') {
                isInString = !isInString;
            } else if (isInString) {
                position += c == '\\' ? 1 : 0;
            } else if (depth == 0 && (c == ':' || c == ',' || c == '}')) {
                return text.substring(start, position - 1).strip();
            } else if (c == '{' || c == '[') {
                depth++;
            } else if (c == '}' || c == ']') {
                depth--;
            }
        }
        return "";
    }
}
