package pgoutbox.internal.executor;

import java.util.Objects;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import pgoutbox.QueueWorker;

/** Gives the helpers for tests a worker's handlers, so that the worker needs no public method for that. */
public final class TestAccess {
    private static volatile @Nullable Function<QueueWorker, Dispatcher> access;

    private TestAccess() {}

    public static void provide(Function<QueueWorker, Dispatcher> function) {
        access = function;
    }

    public static Dispatcher dispatcherOf(QueueWorker worker) {
        Objects.requireNonNull(worker, "worker");
        return Objects.requireNonNull(access).apply(worker);
    }
}
