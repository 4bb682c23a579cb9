package pgoutbox.spring.internal;

import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.jdbc.metadata.CompositeDataSourcePoolMetadataProvider;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadata;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.core.env.Environment;
import org.springframework.core.task.VirtualThreadTaskExecutor;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.util.Assert;
import pgoutbox.Hook;
import pgoutbox.Outbox;
import pgoutbox.QueueWorker;
import pgoutbox.spring.AttemptInitializer;
import pgoutbox.spring.OutboxProperties;

/** Makes the queues from the application's beans and properties. */
public final class QueueFactory {
    private static final int DEFAULT_CONCURRENCY = 4;

    private final Outbox outbox;
    private final ConfigurableListableBeanFactory beans;
    private final OutboxProperties properties;
    private final TransactionManagers managers;
    private final boolean hasVirtualThreads;
    /** The queues of one URL share a data source, and so their listener. */
    private final Map<String, DataSource> listenSources = new HashMap<>();

    public QueueFactory(
            Outbox outbox,
            ConfigurableListableBeanFactory beans,
            OutboxProperties properties,
            Environment environment) {
        this.outbox = outbox;
        this.beans = beans;
        this.properties = properties;
        this.managers = new TransactionManagers(beans, properties);
        this.hasVirtualThreads = Runtime.version().feature() >= 21
                && environment.getProperty("spring.threads.virtual.enabled", Boolean.class, false);
    }

    /** Returns the queues by name. Their workers have not started. */
    Map<String, Queue> createAll() {
        Map<String, List<HandlerMethod>> handlers = HandlerScanner.scan(beans);
        // A test's slice has the properties of all queues, but only some handlers.
        for (String name : properties.queues().keySet()) {
            Assert.state(
                    handlers.containsKey(name) || !properties.workers().enabled(),
                    "outbox.queues." + name + " is set, but no @OutboxHandler has that queue");
        }
        List<DataSource> pools = handlers.keySet().stream()
                .map(name -> Database.of(managers.ofQueue(name)).dataSource())
                .toList();

        Map<String, Queue> queues = new LinkedHashMap<>();
        handlers.forEach((name, methods) -> queues.put(name, create(name, methods, pools)));
        return queues;
    }

    private Queue create(String name, List<HandlerMethod> methods, List<DataSource> poolsOfAll) {
        Database database = Database.of(managers.ofQueue(name));
        SpringTransactions transactions = new SpringTransactions(database, ordered(AttemptInitializer.class));
        QueueWorker.Builder worker = outbox.worker(name, database.dataSource()).transactions(transactions);

        methods.forEach(method -> method.register(worker, database));
        ordered(Hook.class).forEach(worker::hook);
        if (hasVirtualThreads) {
            worker.threadFactory(new VirtualThreadTaskExecutor("outbox-" + name + "-").getVirtualThreadFactory());
        }
        set(shareOfPool(database.dataSource(), poolsOfAll), worker::concurrency);
        try {
            set(properties.queues().get(name), options -> configure(worker, options));
            return new Queue(worker.build(), database, transactions);
        } catch (IllegalArgumentException e) {
            throw new IllegalStateException("outbox.queues." + name + ": " + e.getMessage(), e);
        }
    }

    /** Returns a concurrency with which all queues leave half of their pool to others, or null if that has no size. */
    private @Nullable Integer shareOfPool(DataSource pool, List<DataSource> poolsOfAll) {
        DataSourcePoolMetadata metadata = new CompositeDataSourcePoolMetadataProvider(
                        ordered(DataSourcePoolMetadataProvider.class))
                .getDataSourcePoolMetadata(pool);
        Integer size = metadata == null ? null : metadata.getMax();
        if (size == null || size < 1) {
            return null;
        }
        int queues = (int) poolsOfAll.stream().filter(pool::equals).count();
        return Math.max(1, Math.min(size / 2 / queues, DEFAULT_CONCURRENCY));
    }

    private void configure(QueueWorker.Builder worker, OutboxProperties.Queue options) {
        set(options.concurrency(), worker::concurrency);
        set(options.timeout(), worker::timeout);
        set(options.stopGrace(), worker::stopGrace);
        set(options.batchSize(), worker::batchSize);
        set(options.ignoreUnknown(), worker::ignoreUnknown);
        set(options.pollInterval(), worker::pollInterval);
        set(options.listen(), worker::listen);
        set(options.listenUrl(), url -> worker.listenWith(listenSources.computeIfAbsent(url, QueueFactory::direct)));
    }

    private static DataSource direct(String url) {
        Assert.isTrue(url.startsWith("jdbc:"), "listen-url must be a URL such as jdbc:postgresql://host/database");
        return new DriverManagerDataSource(url);
    }

    private <T> List<T> ordered(Class<T> type) {
        return beans.getBeanProvider(type).orderedStream().toList();
    }

    private static <T> void set(@Nullable T value, Consumer<T> setter) {
        if (value != null) {
            setter.accept(value);
        }
    }
}
