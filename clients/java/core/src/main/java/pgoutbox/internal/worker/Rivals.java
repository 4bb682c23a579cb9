package pgoutbox.internal.worker;

import java.util.ArrayList;
import java.util.List;

/** Refuses a second worker with other handlers. Each message goes to only one of the two, so each would miss some. */
final class Rivals {
    private static final List<Config> RUNNING = new ArrayList<>();

    private Rivals() {}

    static synchronized void enter(Config config) {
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
        RUNNING.add(config);
    }

    static synchronized void leave(Config config) {
        RUNNING.remove(config);
    }
}
