package pgoutbox.debezium;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.debezium.embedded.Connect;
import io.debezium.engine.ChangeEvent;
import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.DebeziumEngine.ChangeConsumer;
import io.debezium.engine.format.Json;
import io.nats.client.JetStream;
import io.nats.client.Nats;
import io.nats.client.Options;
import io.nats.client.impl.Headers;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Function;
import org.apache.kafka.connect.source.SourceRecord;

/**
 * Debezium's engine with a sink for JetStream. The sink publishes a batch asynchronously, and lets the offsets move
 * only after all its acknowledgements. It does not reconnect, because a later message could then overtake a lost one.
 * Any failure ends the process.
 */
public final class Sink {
    private static final long ACK_SECONDS = 30;

    private final JetStream stream;
    private volatile boolean failed;
    private volatile boolean stopping;

    private Sink(JetStream stream) {
        this.stream = stream;
    }

    public static void main(String[] args) throws IOException, InterruptedException {
        // The threads of the NATS client would keep a failed process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var settings = new Properties();
        try (var reader = Files.newBufferedReader(Path.of(args[0]))) {
            settings.load(reader);
        }
        String url = settings.getProperty("sink.nats.url");
        if (url == null) {
            throw new IllegalArgumentException(args[0] + " has no sink.nats.url");
        }
        // The size of a batch already bounds the outgoing queue.
        var options = Options.builder()
                .server(url)
                .noReconnect()
                .maxMessagesInOutgoingQueue(0)
                .requestCleanupInterval(Duration.ofSeconds(ACK_SECONDS))
                .build();
        new Sink(Nats.connect(options).jetStream()).run(settings);
    }

    private void run(Properties settings) {
        DebeziumEngine<?> engine = builder(settings)
                .using((DebeziumEngine.CompletionCallback) (success, message, error) -> {
                    failed = !success;
                    System.err.println("The engine has ended: " + message + (error == null ? "" : " " + error));
                })
                .build();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(engine)));
        engine.run();
        if (!stopping) {
            Runtime.getRuntime().halt(failed ? 1 : 0);
        }
    }

    /** Closing the engine flushes its offsets. */
    private void stop(DebeziumEngine<?> engine) {
        stopping = true;
        try {
            engine.close();
        } catch (IOException | IllegalStateException e) {
            failed = true;
            System.err.println("The engine did not stop cleanly: " + e);
        }
        Runtime.getRuntime().halt(failed ? 1 : 0);
    }

    private DebeziumEngine.Builder<?> builder(Properties settings) {
        String format = settings.getProperty("sink.format", "json");
        return switch (format) {
            case "json" ->
                DebeziumEngine.create(Json.class, Json.class, Json.class)
                        .using(settings)
                        .notifying(batches(this::publishJson));
            case "string" ->
                DebeziumEngine.create(Connect.class).using(settings).notifying(batches(this::publishString));
            default -> throw new IllegalArgumentException("sink.format is json or string, not " + format);
        };
    }

    private static <E extends ChangeEvent<?, ?>> ChangeConsumer<E> batches(Function<E, CompletableFuture<?>> publish) {
        return (batch, committer) -> {
            var acks = new ArrayList<CompletableFuture<?>>(batch.size());
            for (E event : batch) {
                acks.add(publish.apply(event));
            }
            // The last acknowledgement comes last, so this order wakes the thread once.
            for (var ack : acks.reversed()) {
                await(ack);
            }
            for (E event : batch) {
                committer.markProcessed(event);
            }
            committer.markBatchFinished();
        };
    }

    private static void await(CompletableFuture<?> ack) throws InterruptedException {
        try {
            ack.get(ACK_SECONDS, TimeUnit.SECONDS);
        } catch (ExecutionException | TimeoutException e) {
            throw new IllegalStateException("a message was not acknowledged", e);
        }
    }

    /** Sends the body and the headers as Debezium's JSON converter has written them. */
    private CompletableFuture<?> publishJson(ChangeEvent<String, String> event) {
        var headers = new Headers();
        for (var header : event.<String>headers()) {
            addHeader(headers, header.getKey(), header.getValue());
        }
        return publish(event.destination(), headers, event.value());
    }

    /** Sends the body and the headers as they are, which saves the converters' time. */
    private CompletableFuture<?> publishString(ChangeEvent<SourceRecord, SourceRecord> event) {
        SourceRecord record = event.value();
        var headers = new Headers();
        for (var header : record.headers()) {
            addHeader(headers, header.key(), header.value());
        }
        return publish(record.topic(), headers, record.value());
    }

    private static void addHeader(Headers headers, String name, Object value) {
        if (value != null) {
            headers.add(name, value.toString());
        }
    }

    /** A tombstone has no body, and is not published. */
    private CompletableFuture<?> publish(String subject, Headers headers, Object body) {
        if (body == null) {
            return CompletableFuture.completedFuture(null);
        }
        return stream.publishAsync(subject, headers, body.toString().getBytes(UTF_8));
    }
}
