package pgoutbox.internal.core;

import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Says how messages go back to their queue.
 *
 * @param delay replaces the queue's own wait
 */
public record Verdict(
        Outcome outcome, @Nullable String error, @Nullable Duration delay) {
    public static final Duration LONGEST_WAIT = Duration.ofDays(360);
    public static final Verdict RELEASED = new Verdict(Outcome.RELEASE, null, null);

    /** The outcomes of give_back_many(). */
    public enum Outcome {
        RETRY,
        PARK,
        SNOOZE,
        RELEASE
    }

    public Verdict {
        if (delay != null && delay.isNegative()) {
            delay = Duration.ZERO;
        } else if (delay != null && delay.compareTo(LONGEST_WAIT) > 0) {
            delay = LONGEST_WAIT;
        }
    }

    public List<GiveBack> on(List<Received> messages) {
        return messages.stream()
                .map(message -> new GiveBack(message.id(), message.attempt(), this))
                .toList();
    }
}
