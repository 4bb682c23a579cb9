package pgoutbox.contract;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.LoggerContext;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.metrics.MeterProvider;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.TracerProvider;
import io.opentelemetry.context.propagation.ContextPropagators;
import io.opentelemetry.sdk.common.CompletableResultCode;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.data.SpanData;
import io.opentelemetry.sdk.trace.export.SimpleSpanProcessor;
import io.opentelemetry.sdk.trace.export.SpanExporter;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import org.slf4j.LoggerFactory;

/** Prints the library's log, spans and measurements as lines of JSON. */
final class Output implements OpenTelemetry {
    private static final Map<String, String> FIELDS = Map.of(
            "queue",
            "queue",
            "event_id",
            "eventId",
            "event_type",
            "eventType",
            "aggregate_type",
            "aggregateType",
            "aggregate_id",
            "aggregateId",
            "attempt",
            "attempt");

    private final TracerProvider tracers = SdkTracerProvider.builder()
            .addSpanProcessor(SimpleSpanProcessor.create(new PrintedSpans()))
            .build();

    Output() {
        LoggerContext context = (LoggerContext) LoggerFactory.getILoggerFactory();
        PrintedLog log = new PrintedLog();
        log.start();
        context.getLogger("ROOT").setLevel(Level.WARN);
        context.getLogger("pgoutbox").setLevel(Level.INFO);
        context.getLogger("pgoutbox").setAdditive(false);
        context.getLogger("pgoutbox").addAppender(log);
    }

    static void print(Map<String, ?> line) {
        byte[] bytes = (Main.JSON.valueToTree(line) + "\n").getBytes(StandardCharsets.UTF_8);
        System.out.write(bytes, 0, bytes.length);
    }

    @Override
    public TracerProvider getTracerProvider() {
        return tracers;
    }

    @Override
    public MeterProvider getMeterProvider() {
        return (MeterProvider) printing(MeterProvider.class, "");
    }

    @Override
    public ContextPropagators getPropagators() {
        return ContextPropagators.noop();
    }

    /** Stands for each builder and instrument, because the SDK would show only sums. */
    private static Object printing(Class<?> type, Object instrument) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
            if (method.getReturnType() == void.class) {
                print(Map.of(
                        "metric", instrument, "value", arguments[0], "attributes", mapOf((Attributes) arguments[1])));
                return null;
            }
            return printing(method.getReturnType(), method.getName().endsWith("Builder") ? arguments[0] : instrument);
        });
    }

    private static Map<String, Object> mapOf(Attributes attributes) {
        Map<String, Object> map = new HashMap<>();
        attributes.forEach((key, value) -> map.put(key.getKey(), value));
        return map;
    }

    private static final class PrintedLog extends AppenderBase<ILoggingEvent> {
        @Override
        protected void append(ILoggingEvent entry) {
            if (entry.getLevel().equals(Level.INFO)) {
                print(Map.of("info", entry.getFormattedMessage()));
                return;
            }
            Map<String, Object> line = new HashMap<>();
            line.put("log", entry.getLevel().equals(Level.ERROR) ? "error" : "warning");
            line.put("text", entry.getFormattedMessage());
            entry.getKeyValuePairs().forEach(pair -> line.put(FIELDS.get(pair.key), pair.value));
            if (entry.getThrowableProxy() != null) {
                line.put("error", entry.getThrowableProxy().getMessage());
            }
            print(line);
        }
    }

    private static final class PrintedSpans implements SpanExporter {
        @Override
        public CompletableResultCode export(Collection<SpanData> spans) {
            for (SpanData span : spans) {
                if (span.getInstrumentationScopeInfo().getName().contains("jdbc")) {
                    print(Map.of("driver_span", span.getName()));
                    continue;
                }
                print(Map.of(
                        "span", span.getName(),
                        "trace", span.getTraceId(),
                        "links",
                                span.getLinks().stream()
                                        .map(link -> link.getSpanContext().getTraceId())
                                        .toList(),
                        "failed", span.getStatus().getStatusCode() == StatusCode.ERROR,
                        "attributes", mapOf(span.getAttributes())));
            }
            return CompletableResultCode.ofSuccess();
        }

        @Override
        public CompletableResultCode flush() {
            return CompletableResultCode.ofSuccess();
        }

        @Override
        public CompletableResultCode shutdown() {
            return CompletableResultCode.ofSuccess();
        }
    }
}
