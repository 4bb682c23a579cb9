package pgoutbox.internal.driver;

import org.jspecify.annotations.Nullable;
import pgoutbox.spi.Attempt;

/** Tells a handler's code from other code, by its thread. */
public final class Scope {
    private static final ThreadLocal<@Nullable Attempt> CURRENT = new ThreadLocal<>();

    private Scope() {}

    @FunctionalInterface
    public interface Work<T extends @Nullable Object, E extends Exception> {
        T call() throws E;
    }

    public static @Nullable Attempt current() {
        return CURRENT.get();
    }

    /** Runs work as that of an attempt, or with null as that of none. */
    public static <T extends @Nullable Object, E extends Exception> T call(@Nullable Attempt attempt, Work<T, E> work)
            throws E {
        Attempt outer = CURRENT.get();
        CURRENT.set(attempt);
        try {
            return work.call();
        } finally {
            if (outer == null) {
                CURRENT.remove();
            } else {
                CURRENT.set(outer);
            }
        }
    }

    /** Makes the rest of the innermost {@link #call} that of no attempt. */
    public static void leave() {
        CURRENT.remove();
    }
}
