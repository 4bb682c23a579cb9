package pgoutbox.contract;

import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.zaxxer.hikari.HikariDataSource;
import io.opentelemetry.instrumentation.jdbc.datasource.JdbcTelemetry;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import org.postgresql.ds.PGSimpleDataSource;
import pgoutbox.Event;
import pgoutbox.Handler;
import pgoutbox.Hook;
import pgoutbox.Message;
import pgoutbox.Outbox;
import pgoutbox.OutgoingEvent;
import pgoutbox.QueueWorker;
import pgoutbox.RawJson;
import pgoutbox.Route;
import pgoutbox.jackson2.Jackson2Codec;
import pgoutbox.otel.OpenTelemetryObserver;
import pgoutbox.testing.OutboxTesting;

/** The program of the libraries' common suite. test/t/libraries/README.md describes it. */
public final class Main {
    static final ObjectMapper JSON = new ObjectMapper().disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES);

    final Settings settings;
    final Outbox outbox;
    final DataSource pool;

    /** Stands for a web server, which was started before the worker. */
    final ExecutorService requests = Executors.newSingleThreadExecutor();

    /** The queues share a listener because they get the same object. */
    private final PGSimpleDataSource direct = new PGSimpleDataSource();

    private final List<QueueWorker> workers = new ArrayList<>();
    private Map<String, Object> lastProbe = Map.of();

    private Main(Settings settings) {
        this.settings = settings;
        Output output = new Output();
        outbox = Outbox.create(new Jackson2Codec(JSON)).withObserver(new OpenTelemetryObserver(output));
        HikariDataSource hikari = new HikariDataSource();
        hikari.setJdbcUrl(settings.url(settings.port()));
        hikari.setMaximumPoolSize(settings.poolSize());
        pool = Outbox.guard(
                settings.traceDriver() ? JdbcTelemetry.create(output).wrap(hikari) : hikari);
    }

    public static void main(String[] arguments) throws Exception {
        Main program = new Main(JSON.readValue(arguments[0], Settings.class));
        if (program.settings.listEvents()) {
            program.listEvents();
        } else {
            program.run();
        }
    }

    private void run() throws InterruptedException {
        requests.execute(() -> {});
        workers.add(newWorker(settings.queue()));
        if (settings.secondQueue() != null) {
            workers.add(newWorker(settings.secondQueue()));
        }
        Runtime.getRuntime().addShutdownHook(new Thread(this::stop));
        workers.forEach(QueueWorker::start);
        if (settings.rival()) {
            startRival();
        }
        while (settings.probes()) {
            probe();
            Thread.sleep(Steps.POLL_MILLIS);
        }
    }

    private void stop() {
        workers.forEach(QueueWorker::stop);
        if (settings.probes()) {
            probe();
        }
        // After a signal, the JVM would exit with 143.
        Runtime.getRuntime().halt(0);
    }

    private QueueWorker newWorker(String queue) {
        QueueWorker.Builder builder = outbox.worker(queue, pool)
                .concurrency(settings.concurrency())
                .stopGrace(Duration.ofSeconds(1))
                .ignoreUnknown(settings.lenient())
                .listen(!Objects.equals(settings.listen(), false));
        if (settings.timeoutMs() > 0) {
            builder.timeout(Duration.ofMillis(settings.timeoutMs()));
        }
        if (settings.pollMs() > 0) {
            builder.pollInterval(Duration.ofMillis(settings.pollMs()));
        }
        if (settings.listen() instanceof Integer port) {
            direct.setUrl(settings.url(port));
            builder.listenWith(direct);
        }
        if (settings.hooks()) {
            builder.hook(hook("(", ")")).hook(hook("[", "]"));
        }
        Route<Steps.Payload> route = Route.of("run", Steps.Payload.class);
        register(builder, route, List.of());
        if (settings.parcels()) {
            register(builder, route.ofAggregate("parcel"), List.of(new Steps.Step("write", "p", List.of())));
        }
        return builder.build();
    }

    private void register(QueueWorker.Builder builder, Route<Steps.Payload> route, List<Steps.Step> first) {
        Handler<Steps.Payload> handler = (connection, event) -> {
            List<List<Steps.Step>> attempts = event.payload().attempts();
            Steps steps = new Steps(this, connection, event, event.payload());
            steps.list(first);
            steps.list(List.copyOf(attempts.get(Math.min(event.attempt(), attempts.size()) - 1)));
        };
        if (settings.batchSize() == 0) {
            builder.on(route, handler);
            return;
        }
        builder.batchSize(settings.batchSize()).onBatch(route, (connection, events) -> {
            Output.print(Map.of("batch", events.stream().map(Event::id).toList()));
            for (Event<Steps.Payload> event : events) {
                handler.handle(connection, event);
            }
        });
    }

    private Hook hook(String before, String after) {
        return (connection, messages, next) -> {
            Message message = messages.get(0);
            Steps steps = new Steps(this, connection, message, null);
            String behaviour =
                    before + (message.attempt() == 1 ? message.headers().get("hook") : "");
            steps.write(connection, before);
            if (behaviour.equals("[skips")) {
                return;
            }
            try {
                next.proceed();
            } catch (Exception e) {
                if (!behaviour.equals("[swallows")) {
                    throw e;
                }
            }
            steps.write(connection, after);
            if (behaviour.equals("(fails")) {
                throw new IOException("the hook fails");
            }
        };
    }

    private void startRival() {
        try {
            outbox.worker(settings.queue(), pool)
                    .ignoreUnknown(true)
                    .on("other", Object.class, (connection, event) -> {})
                    .build()
                    .start();
        } catch (IllegalStateException e) {
            Output.print(Map.of("refused", e.getMessage()));
        }
    }

    private synchronized void probe() {
        boolean isReady = workers.get(0).isReady();
        Map<String, Object> probe = Map.of("alive", workers.get(0).isAlive(), "ready", isReady);
        if (!probe.equals(lastProbe)) {
            lastProbe = probe;
            Output.print(probe);
        }
    }

    private void listEvents() throws Exception {
        try (Connection connection = pool.getConnection()) {
            connection.setAutoCommit(false);
            for (int n = 1; n <= 2; n++) {
                outbox.enqueue(connection, "order", settings.queue(), "step" + n, Map.of("n", n));
            }
            List<Object> listed = new ArrayList<>();
            for (OutgoingEvent event : OutboxTesting.enqueued(connection)) {
                Object payload = JSON.readTree(((RawJson) event.payload()).text());
                listed.add(Map.of("type", event.type(), "aggregateId", event.aggregateId(), "payload", payload));
            }
            Output.print(Map.of("enqueued", listed));
            connection.rollback();
        } catch (SQLException e) {
            Output.print(Map.of("refused", e.getMessage()));
        }
    }
}
