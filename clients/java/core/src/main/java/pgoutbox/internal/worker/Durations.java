package pgoutbox.internal.worker;

import java.time.Duration;

/** Arithmetic for waits. */
final class Durations {
    private Durations() {}

    static Duration min(Duration a, Duration b) {
        return a.compareTo(b) <= 0 ? a : b;
    }

    static Duration max(Duration a, Duration b) {
        return a.compareTo(b) >= 0 ? a : b;
    }

    /** Returns the wait after so many failures in a row, which doubles from 0.1 seconds. */
    static Duration backoff(int failures, Duration longest) {
        return min(Duration.ofMillis(50L << Math.min(failures, 20)), longest);
    }
}
