package pgoutbox.internal.core;

import java.util.List;
import java.util.Locale;
import java.util.StringJoiner;
import java.util.UUID;
import java.util.stream.Collectors;

/** An element of the argument of give_back_many(). */
public record GiveBack(UUID eventId, int attempt, Verdict verdict) {
    public static String toJson(List<GiveBack> messages) {
        return messages.stream().map(GiveBack::toJson).collect(Collectors.joining(",", "[", "]"));
    }

    private String toJson() {
        StringJoiner json = new StringJoiner(",", "{", "}");
        json.add("\"event_id\":\"" + eventId + "\"");
        json.add("\"attempt\":" + attempt);
        json.add("\"outcome\":\"" + verdict.outcome().name().toLowerCase(Locale.ROOT) + "\"");
        if (verdict.error() != null) {
            json.add("\"error\":" + Json.quote(verdict.error()));
        }
        if (verdict.delay() != null) {
            json.add("\"wait_ms\":" + verdict.delay().plusNanos(999_999).toMillis());
        }
        return json.toString();
    }
}
