package pgoutbox.spring.internal;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.context.SmartLifecycle;
import pgoutbox.QueueWorker;

/** Starts the workers when all beans are ready, and stops them before any bean is destroyed. */
public final class Workers implements SmartInitializingSingleton, SmartLifecycle {
    private final QueueFactory factory;
    private final boolean isEnabled;
    private volatile Map<String, Queue> queues = Map.of();
    private volatile boolean isRunning;

    public Workers(QueueFactory factory, boolean isEnabled) {
        this.factory = factory;
        this.isEnabled = isEnabled;
    }

    /** Boot never makes a bean with this callback lazy, so a wrong handler always fails the start. */
    @Override
    public void afterSingletonsInstantiated() {
        queues = factory.createAll();
    }

    /** Returns a queue that has handlers, or throws. */
    public Queue queue(String name) {
        Queue queue = queues.get(name);
        if (queue == null) {
            throw new IllegalArgumentException("no bean has an @OutboxHandler for the queue \"" + name
                    + "\"; in a test's slice, @Import the handler's class");
        }
        return queue;
    }

    /** Returns the names of the queues whose workers should run, and fail a check. */
    List<String> failing(Predicate<QueueWorker> check) {
        return enabled().stream().filter(check.negate()).map(QueueWorker::queue).toList();
    }

    private List<QueueWorker> enabled() {
        return isEnabled ? queues.values().stream().map(Queue::worker).toList() : List.of();
    }

    @Override
    public void start() {
        try {
            enabled().forEach(QueueWorker::start);
        } catch (RuntimeException e) {
            // Spring stops only the beans that have started, and the other workers would keep the JVM alive.
            stop();
            throw e;
        }
        isRunning = true;
    }

    /** Blocks, so that Spring's timeout for a phase cannot close the pool under a handler that has a longer grace. */
    @Override
    public void stop() {
        List<CompletableFuture<Void>> stops = enabled().stream()
                .map(worker -> CompletableFuture.runAsync(worker::stop, task -> new Thread(task).start()))
                .toList();
        stops.forEach(CompletableFuture::join);
        isRunning = false;
    }

    @Override
    public boolean isRunning() {
        return isRunning;
    }

    /** The workers stop before the web server and the executors, which handlers may use. */
    @Override
    public int getPhase() {
        return DEFAULT_PHASE - 100;
    }
}
