package pgoutbox.spring;

import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/**
 * The properties below {@code outbox}. One that is misspelled fails the start.
 *
 * @param transactionManager Name of the transaction manager's bean. By default, the primary one.
 * @param workers What concerns all workers.
 * @param modulith What concerns Spring Modulith.
 * @param queues Options of each queue, by its name.
 */
@ConfigurationProperties(prefix = "outbox", ignoreUnknownFields = false)
public record OutboxProperties(
        @Nullable String transactionManager,
        @DefaultValue Workers workers,
        @DefaultValue Modulith modulith,
        @DefaultValue Map<String, Queue> queues) {

    /**
     * The properties below {@code outbox.workers}.
     *
     * @param enabled Whether this process runs its handlers. Turn it off on a replica that only enqueues.
     */
    public record Workers(@DefaultValue("true") boolean enabled) {}

    /**
     * The properties below {@code outbox.modulith}.
     *
     * @param enabled Whether the events that Spring Modulith externalizes are enqueued.
     */
    public record Modulith(@DefaultValue("true") boolean enabled) {}

    /**
     * The properties below {@code outbox.queues.NAME}.
     *
     * @param transactionManager Name of the transaction manager's bean. By default, outbox.transaction-manager.
     * @param concurrency Most handlers that run at once. By default, the queues share half of the pool, up to 4 each.
     * @param timeout Time after which a handler's transaction ends, in seconds if it has no unit. By default, 60.
     * @param stopGrace Time for which handlers may go on during a stop, in seconds if it has no unit. By default, 10.
     * @param batchSize Most messages of a batch. By default, 100.
     * @param ignoreUnknown Whether the events that have no handler are consumed. By default, they fail.
     * @param pollInterval Fixed sleep between polls. By default, it adapts.
     * @param listen Whether the worker keeps a connection that wakes it. By default, it does.
     * @param listenUrl JDBC URL of that connection, with its user and password. Set it behind a pooler.
     */
    public record Queue(
            @Nullable String transactionManager,
            @Nullable Integer concurrency,
            @DurationUnit(ChronoUnit.SECONDS) @Nullable Duration timeout,
            @DurationUnit(ChronoUnit.SECONDS) @Nullable Duration stopGrace,
            @Nullable Integer batchSize,
            @Nullable Boolean ignoreUnknown,
            @Nullable Duration pollInterval,
            @Nullable Boolean listen,
            @Nullable String listenUrl) {}
}
