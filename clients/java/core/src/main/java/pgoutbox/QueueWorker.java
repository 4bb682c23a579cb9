package pgoutbox;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.ThreadFactory;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Texts;
import pgoutbox.internal.driver.Pool;
import pgoutbox.internal.executor.Dispatcher;
import pgoutbox.internal.executor.Handlers;
import pgoutbox.internal.executor.TestAccess;
import pgoutbox.internal.worker.Config;
import pgoutbox.internal.worker.Threads;
import pgoutbox.internal.worker.Worker;
import pgoutbox.spi.JsonCodec;
import pgoutbox.spi.Observer;
import pgoutbox.spi.Transactions;

/**
 * Runs the handlers of one queue. Any thread may call its methods.
 *
 * <pre>{@code
 * QueueWorker billing = outbox.worker("billing", pool)
 *         .on("placed", Placed.class, (connection, event) -> bill(connection, event.payload()))
 *         .build();
 * billing.start();
 * Runtime.getRuntime().addShutdownHook(new Thread(billing::stop));
 * }</pre>
 */
public final class QueueWorker implements AutoCloseable {
    static {
        TestAccess.provide(worker -> ((QueueWorker) worker).config.dispatcher());
    }

    private final Config config;
    private volatile @Nullable Worker running;

    private QueueWorker(Config config) {
        this.config = config;
    }

    /** Returns the queue's name. */
    public String queue() {
        return config.queue();
    }

    /**
     * Starts the worker's threads, unless they run, and returns at once. They keep the JVM alive until {@link #stop}.
     * The worker outlasts all troubles, such as a database that is down, and logs them.
     *
     * @throws IllegalStateException if this process runs the queue with other handlers, or if this is the first start
     *     and the default {@linkplain Builder#concurrency concurrency} would fill the pool
     */
    public synchronized void start() {
        Worker last = running;
        if (last == null || last.isStopping()) {
            stop();
            running = Worker.start(config, last == null);
        }
    }

    /**
     * Stops receiving, gives running handlers their {@linkplain Builder#stopGrace grace}, gives all other messages
     * back, and then returns. Call it before you close the pool. It may be repeated, and the worker can start again.
     */
    public void stop() {
        Worker last = running;
        if (last != null) {
            last.stop();
        }
    }

    /** The same as {@link #stop}. */
    @Override
    public void close() {
        stop();
    }

    /** Returns whether the worker has started and not stopped, even without its database. It does not block. */
    public boolean isAlive() {
        Worker last = running;
        return last != null && last.isAlive();
    }

    /** Returns whether the last look for messages has succeeded, and no stop has begun. It does not block. */
    public boolean isReady() {
        Worker last = running;
        return last != null && last.isReady();
    }

    /** Collects handlers and options. A call that cannot be honoured throws {@link IllegalArgumentException}. */
    public static final class Builder {
        private final String queue;
        private final DataSource pool;
        private final Observer observer;
        private final Handlers handlers;
        private final List<Hook> hooks = new ArrayList<>();
        private int concurrency;
        private int batchSize;
        private Duration timeout = Duration.ofMinutes(1);
        private Duration stopGrace = Duration.ofSeconds(10);
        private @Nullable Duration pollInterval;
        private boolean ignoreUnknown;
        private boolean listen = true;
        private DataSource listenWith;
        private ThreadFactory threads = Threads::forHandler;
        private Transactions transactions = Transactions.JDBC;

        Builder(String queue, DataSource pool, JsonCodec codec, Observer observer) {
            this.queue = Texts.name("queue", queue);
            this.pool = Objects.requireNonNull(pool, "pool");
            this.observer = observer;
            this.handlers = new Handlers(codec);
            this.listenWith = pool;
        }

        /** Registers the handler of an event type. */
        public <T> Builder on(String eventType, Class<T> payloadType, Handler<T> handler) {
            return on(Route.of(eventType, payloadType), handler);
        }

        /** Registers the handler of a route. */
        public <T> Builder on(Route<T> route, Handler<T> handler) {
            Objects.requireNonNull(handler, "handler");
            handlers.add(route, false, (connection, events) -> handler.handle(connection, events.get(0)));
            return this;
        }

        /** Registers a handler of batches. All handlers of the queue must then take batches. */
        public <T> Builder onBatch(String eventType, Class<T> payloadType, BatchHandler<T> handler) {
            return onBatch(Route.of(eventType, payloadType), handler);
        }

        /** The same for a route. The worker never waits for a batch to fill. */
        public <T> Builder onBatch(Route<T> route, BatchHandler<T> handler) {
            handlers.add(route, true, Objects.requireNonNull(handler, "handler"));
            return this;
        }

        /** Adds a hook. The first one is the outermost. */
        public Builder hook(Hook hook) {
            hooks.add(Objects.requireNonNull(hook, "hook"));
            return this;
        }

        /**
         * Sets the most handlers that run at once. The default is 4, or half of a smaller pool of Hikari. A worker with
         * the default does not start if its pool's workers could then take all connections.
         */
        public Builder concurrency(int concurrency) {
            this.concurrency = between("concurrency", concurrency, 10_000);
            return this;
        }

        /** Sets the most messages of a batch, up to 1,000. The default is 100. */
        public Builder batchSize(int batchSize) {
            this.batchSize = between("batchSize", batchSize, 1000);
            return this;
        }

        /** Sets the time after which a handler's transaction ends, even during a statement. The default is a minute. */
        public Builder timeout(Duration timeout) {
            this.timeout = atLeast("timeout", timeout, 1);
            return this;
        }

        /**
         * Sets how long handlers may go on during a stop. They are then interrupted and rolled back, which costs no
         * attempt. The default is 10 seconds.
         */
        public Builder stopGrace(Duration stopGrace) {
            this.stopGrace = atLeast("stopGrace", stopGrace, 0);
            return this;
        }

        /**
         * Fixes the sleep between polls. By default, it grows to 2 seconds while the queue is idle, or to 100
         * milliseconds if the worker cannot listen.
         */
        public Builder pollInterval(Duration pollInterval) {
            this.pollInterval = atLeast("pollInterval", pollInterval, 1);
            return this;
        }

        /** Consumes the messages that have no handler, instead of failing them. The first of each type is logged. */
        public Builder ignoreUnknown(boolean ignoreUnknown) {
            this.ignoreUnknown = ignoreUnknown;
            return this;
        }

        /** With false, the worker only polls, and keeps no connection for listening. */
        public Builder listen(boolean listen) {
            this.listen = listen;
            return this;
        }

        /** Takes the connection for listening from here. Behind a pooler, pass a direct way to the database. */
        public Builder listenWith(DataSource direct) {
            this.listenWith = Objects.requireNonNull(direct, "direct");
            return this;
        }

        /** Makes the new thread of each attempt. From Java 21, {@code Thread.ofVirtual().factory()} is cheaper. */
        public Builder threadFactory(ThreadFactory threads) {
            this.threads = Objects.requireNonNull(threads, "threads");
            return this;
        }

        /** Has a framework's transaction run around each attempt. */
        public Builder transactions(Transactions transactions) {
            this.transactions = Objects.requireNonNull(transactions, "transactions");
            return this;
        }

        /** Returns a worker that has not started. This does not connect. */
        public QueueWorker build() {
            if (handlers.isEmpty()) {
                throw new IllegalArgumentException("the queue \"" + queue + "\" has no handler");
            }
            if (batchSize > 0 && !handlers.takeBatches()) {
                throw new IllegalArgumentException("batchSize needs a handler of batches");
            }
            Pool connections = new Pool(pool);
            return new QueueWorker(new Config(
                    queue,
                    connections,
                    listen ? new Pool(listenWith) : null,
                    concurrency > 0 ? concurrency : Math.max(1, Math.min(connections.size() / 2, 4)),
                    concurrency > 0,
                    batchSize == 0 && handlers.takeBatches() ? 100 : batchSize,
                    timeout,
                    stopGrace,
                    pollInterval,
                    threads,
                    transactions,
                    observer,
                    new Dispatcher(queue, handlers, hooks, ignoreUnknown)));
        }

        private static int between(String option, int value, int most) {
            if (value < 1 || value > most) {
                throw new IllegalArgumentException(option + " must be between 1 and " + most + ", not " + value);
            }
            return value;
        }

        private static Duration atLeast(String option, Duration value, int millis) {
            if (value.compareTo(Duration.ofMillis(millis)) < 0 || value.toDays() > 360) {
                throw new IllegalArgumentException(
                        option + " must be between " + millis + " ms and 360 days, not " + value);
            }
            return value;
        }
    }
}
