package pgoutbox.internal.worker;

import java.util.ArrayList;
import java.util.List;

/** Refuses a worker that would be in the way of those that run. */
final class Rivals {
    private static final List<Config> RUNNING = new ArrayList<>();

    private Rivals() {}

    static synchronized void enter(Config config, boolean isFirstStart) {
        requireSameHandlers(config);
        if (isFirstStart && !config.isConcurrencyChosen()) {
            requireSpareConnection(config);
        }
        RUNNING.add(config);
    }

    /** Each message goes to only one worker of its queue, so each would miss some. */
    private static void requireSameHandlers(Config config) {
        for (Config other : RUNNING) {
            if (other.queue().equals(config.queue())
                    && other.pool().database().equals(config.pool().database())
                    && !other.dispatcher()
                            .signature()
                            .equals(config.dispatcher().signature())) {
                throw new IllegalStateException("the queue \"" + config.queue() + "\" already has a worker with other "
                        + "handlers: register all of them on one worker, or give each its own queue");
            }
        }
    }

    /** Handlers that read on second connections would otherwise wait for each other, and the application for them. */
    private static void requireSpareConnection(Config config) {
        int taken = RUNNING.stream()
                .filter(other -> other.pool().identity().equals(config.pool().identity()))
                .mapToInt(Config::concurrency)
                .sum();
        if (taken > 0 && taken + config.concurrency() >= config.pool().size()) {
            throw new IllegalStateException("with the queue \"" + config.queue() + "\", handlers could take all "
                    + config.pool().size() + " connections of the pool: set its concurrency, or enlarge the pool");
        }
    }

    static synchronized void leave(Config config) {
        RUNNING.remove(config);
    }
}
