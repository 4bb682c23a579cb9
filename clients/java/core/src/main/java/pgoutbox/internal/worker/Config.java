package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.concurrent.ThreadFactory;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.driver.Pool;
import pgoutbox.internal.executor.Dispatcher;
import pgoutbox.spi.Observer;
import pgoutbox.spi.Transactions;

/**
 * A worker's options, with their defaults filled in.
 *
 * @param listenWith is null if the worker only polls
 * @param batchSize is 0 for single messages
 * @param pollInterval is null if it adapts
 */
public record Config(
        String queue,
        Pool pool,
        @Nullable Pool listenWith,
        int concurrency,
        boolean isConcurrencyChosen,
        int batchSize,
        Duration timeout,
        Duration stopGrace,
        @Nullable Duration pollInterval,
        ThreadFactory threads,
        Transactions transactions,
        Observer observer,
        Dispatcher dispatcher) {}
