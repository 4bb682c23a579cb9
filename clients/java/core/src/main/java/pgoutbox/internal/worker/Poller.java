package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.List;
import java.util.NavigableSet;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Verdict;

/** Decides when to look without a notification, because none tells of a retry or a lapsed lease. */
final class Poller {
    /** Later retries are left to the usual polls. */
    private static final int MOST_RETRIES = 1000;

    private static final Duration LONGEST_BACKOFF_OF_QUEUE = Duration.ofMinutes(10);

    private final @Nullable Duration interval;

    /** When the messages that this worker has given back are due. */
    private final NavigableSet<Deadline> retries = new TreeSet<>();

    private Deadline activeAt = Deadline.now();
    private Deadline polledAt = activeAt;

    Poller(@Nullable Duration interval) {
        this.interval = interval;
    }

    void notePoll(Deadline sentAt, boolean hasFound) {
        polledAt = sentAt;
        if (hasFound) {
            activeAt = sentAt;
        } else {
            retries.headSet(sentAt, true).clear();
        }
    }

    void noteGivenBack(List<GiveBack> messages) {
        Deadline now = Deadline.now();
        messages.forEach(message -> retries.add(now.plus(longestWaitOf(message))));
        while (retries.size() > MOST_RETRIES) {
            retries.pollLast();
        }
    }

    private static Duration longestWaitOf(GiveBack message) {
        Verdict verdict = message.verdict();
        if (verdict.delay() != null) {
            return verdict.delay();
        }
        return verdict.outcome() == Verdict.Outcome.RETRY
                ? Durations.backoff(message.attempt(), LONGEST_BACKOFF_OF_QUEUE)
                : Duration.ZERO;
    }

    Deadline nextPoll(boolean isListening) {
        Deadline usual = polledAt.plus(interval != null ? interval : adapted(isListening));
        return retries.isEmpty() || retries.first().compareTo(usual) > 0 ? usual : retries.first();
    }

    /** The sleep grows with the time since the last message. */
    private Duration adapted(boolean isListening) {
        long millis = TimeUnit.NANOSECONDS.toMillis(polledAt.nanos() - activeAt.nanos()) / 4;
        return Duration.ofMillis(
                isListening ? Math.min(Math.max(millis, 100), 2000) : Math.min(Math.max(millis, 5), 100));
    }
}
