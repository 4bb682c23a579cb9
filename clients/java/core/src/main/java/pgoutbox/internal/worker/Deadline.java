package pgoutbox.internal.worker;

import java.time.Duration;

/** A moment on the monotonic clock. */
record Deadline(long nanos) implements Comparable<Deadline> {
    static Deadline now() {
        return new Deadline(System.nanoTime());
    }

    static Deadline in(Duration duration) {
        return now().plus(duration);
    }

    Deadline plus(Duration duration) {
        return new Deadline(nanos + duration.toNanos());
    }

    /** Is negative once the moment has passed. */
    Duration left() {
        return Duration.ofNanos(nanos - System.nanoTime());
    }

    Duration elapsed() {
        return left().negated();
    }

    boolean hasPassed() {
        return System.nanoTime() - nanos >= 0;
    }

    @Override
    public int compareTo(Deadline other) {
        return Long.signum(nanos - other.nanos);
    }
}
