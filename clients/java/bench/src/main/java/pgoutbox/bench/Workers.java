package pgoutbox.bench;

import com.github.kagkarlsson.scheduler.Scheduler;
import com.github.kagkarlsson.scheduler.serializer.Serializer;
import com.github.kagkarlsson.scheduler.task.Task;
import com.github.kagkarlsson.scheduler.task.helper.Tasks;
import com.zaxxer.hikari.HikariDataSource;
import java.lang.management.ManagementFactory;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.springframework.core.task.VirtualThreadTaskExecutor;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import pgoutbox.Event;
import pgoutbox.Outbox;
import pgoutbox.QueueWorker;
import pgoutbox.jackson3.Jackson3Codec;
import tools.jackson.databind.json.JsonMapper;

/** {@code Workers URL KIND QUEUE HANDLERS} runs a worker until it is killed. */
public final class Workers {
    private static final String INSERT_EFFECT = "INSERT INTO effects (n) VALUES (?)";
    private static final JsonMapper JSON = new JsonMapper();
    private static final HikariDataSource POOL = new HikariDataSource();

    private Workers() {}

    public static void main(String[] arguments) throws InterruptedException {
        POOL.setJdbcUrl(arguments[0]);
        POOL.setMaximumPoolSize(20);
        int handlers = Integer.parseInt(arguments[3]);
        QueueWorker.Builder worker = Outbox.create(new Jackson3Codec(JSON))
                .worker(arguments[2], POOL)
                .concurrency(handlers);
        if (arguments[1].equals("virtual")) {
            worker.threadFactory(new VirtualThreadTaskExecutor().getVirtualThreadFactory());
        }

        switch (arguments[1]) {
            case "single", "virtual" ->
                worker.on("placed", Order.class, (connection, event) -> insert(connection, event.payload()))
                        .build()
                        .start();
            case "batches" ->
                worker.onBatch("placed", Order.class, Workers::insertAll)
                        .build()
                        .start();
            case "heap" -> {
                worker.onBatch("placed", Order.class, Workers::insertAll)
                        .build()
                        .start();
                printHeap();
            }
            case "scheduler" -> startScheduler(handlers);
            case "floor" -> startFloor(handlers);
            default -> throw new IllegalArgumentException("unknown kind " + arguments[1]);
        }
        Thread.currentThread().join();
    }

    private static void insert(Connection connection, Order order) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(INSERT_EFFECT)) {
            statement.setInt(1, order.total());
            statement.execute();
        }
    }

    private static void insertAll(Connection connection, List<Event<Order>> events) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement("INSERT INTO effects (n) SELECT unnest(?)")) {
            statement.setObject(
                    1,
                    events.stream().mapToInt(event -> event.payload().total()).toArray());
            statement.execute();
        }
    }

    /** Prints the kilobytes that each collection leaves. */
    private static void printHeap() throws InterruptedException {
        while (true) {
            System.gc();
            System.out.println(
                    ManagementFactory.getMemoryMXBean().getHeapMemoryUsage().getUsed() / 1024);
            Thread.sleep(200);
        }
    }

    /** The work runs in the completion handler, so that one transaction has the effect and the task's removal. */
    private static void startScheduler(int threads) {
        TransactionTemplate transaction = new TransactionTemplate(new JdbcTransactionManager(POOL));
        JdbcTemplate jdbc = new JdbcTemplate(POOL);
        Task<Order> task = Tasks.custom("placed", Order.class)
                .execute((instance, context) -> (complete, operations) -> transaction.executeWithoutResult(status -> {
                    jdbc.update(INSERT_EFFECT, instance.getData().total());
                    operations.remove();
                }));
        Scheduler.create(new TransactionAwareDataSourceProxy(POOL), task)
                .threads(threads)
                .pollUsingLockAndFetch(0.5, 4.0)
                .pollingInterval(Duration.ofMillis(100))
                .serializer(new JsonSerializer())
                .build()
                .start();
    }

    private static final class JsonSerializer implements Serializer {
        @Override
        public byte[] serialize(Object data) {
            return JSON.writeValueAsBytes(data);
        }

        @Override
        public <T> T deserialize(Class<T> type, byte[] data) {
            return JSON.readValue(data, type);
        }
    }

    private record Row(UUID id, String payload) {}

    /** The events wait in memory. Each has a transaction with the inbox's row and the effect. */
    private static void startFloor(int threads) {
        Queue<Row> rows = new ConcurrentLinkedQueue<>(new JdbcTemplate(POOL)
                .query(
                        "SELECT event_id, payload FROM events ORDER BY n",
                        (row, number) -> new Row(row.getObject(1, UUID.class), row.getString(2))));
        for (int i = 0; i < threads; i++) {
            new Thread(() -> drain(rows)).start();
        }
    }

    private static void drain(Queue<Row> rows) {
        try (Connection connection = POOL.getConnection();
                PreparedStatement accept = connection.prepareStatement("SELECT outbox.inbox_accept('floor', ?)")) {
            connection.setAutoCommit(false);
            for (Row row = rows.poll(); row != null; row = rows.poll()) {
                accept.setObject(1, row.id());
                accept.execute();
                insert(connection, JSON.readValue(row.payload(), Order.class));
                connection.commit();
            }
        } catch (SQLException e) {
            throw new IllegalStateException(e);
        }
    }
}
