package pgoutbox.internal.executor;

import java.util.Objects;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Gives the helpers for tests a worker's handlers, so that the worker needs no public method for that. */
public final class TestAccess {
    private static volatile @Nullable Function<Object, Dispatcher> access;

    private TestAccess() {}

    public static void provide(Function<Object, Dispatcher> function) {
        access = function;
    }

    /** The argument is a QueueWorker, which this lower layer does not import. */
    public static Dispatcher dispatcherOf(Object worker) {
        Objects.requireNonNull(worker, "worker");
        return Objects.requireNonNull(access).apply(worker);
    }
}
