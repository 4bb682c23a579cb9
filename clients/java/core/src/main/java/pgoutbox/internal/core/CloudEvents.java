package pgoutbox.internal.core;

import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.Locale;
import java.util.Map;

/** Makes a structured CloudEvent look like a binary one. */
public final class CloudEvents {
    private CloudEvents() {}

    /** Follows the queue, which takes the type from an envelope unless the headers are those of a binary event. */
    public static Received unwrap(Received message) {
        String json = message.body().json();
        if (json == null
                || !json.contains("\"specversion\"")
                || message.headers().keySet().stream().anyMatch("ce-id"::equalsIgnoreCase)) {
            return message;
        }
        Map<String, String> envelope = Json.members(json);
        if (!envelope.containsKey("specversion") || !message.type().equals(attribute(envelope, "type"))) {
            return message;
        }
        Map<String, String> headers = new LinkedHashMap<>(message.headers());
        envelope.forEach((name, value) -> {
            if (!name.equals("data") && !name.equals("data_base64") && !value.equals("null")) {
                headers.putIfAbsent("ce-" + name, percentEncoded(Json.textOf(value)));
            }
        });
        return message.with(headers, dataOf(envelope));
    }

    private static String attribute(Map<String, String> envelope, String name) {
        String value = envelope.getOrDefault(name, "null");
        return value.equals("null") ? "" : Json.textOf(value);
    }

    private static Body dataOf(Map<String, String> envelope) {
        String base64 = attribute(envelope, "data_base64");
        if (!base64.isEmpty()) {
            return Body.ofBytes(Base64.getDecoder().decode(base64));
        }
        String data = envelope.getOrDefault("data", "null");
        String mediaType = attribute(envelope, "datacontenttype")
                .replaceFirst(";.*", "")
                .strip()
                .toLowerCase(Locale.ROOT);
        if (mediaType.isEmpty() || mediaType.endsWith("/json") || mediaType.endsWith("+json")) {
            return Body.ofJson(data);
        }
        return Body.ofBytes(attribute(envelope, "data").getBytes(StandardCharsets.UTF_8));
    }

    /** Follows the binding of CloudEvents for NATS. */
    private static String percentEncoded(String value) {
        StringBuilder encoded = new StringBuilder();
        for (byte b : value.getBytes(StandardCharsets.UTF_8)) {
            if (b > ' ' && b <= '~' && b != '"' && b != '%') {
                encoded.append((char) b);
            } else {
                encoded.append('%').append(HexFormat.of().withUpperCase().toHexDigits(b));
            }
        }
        return encoded.toString();
    }
}
