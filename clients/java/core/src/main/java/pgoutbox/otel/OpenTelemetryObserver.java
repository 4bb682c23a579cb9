package pgoutbox.otel;

import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.api.common.AttributeKey;
import io.opentelemetry.api.common.Attributes;
import io.opentelemetry.api.metrics.DoubleHistogram;
import io.opentelemetry.api.metrics.LongCounter;
import io.opentelemetry.api.metrics.Meter;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanBuilder;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.api.trace.StatusCode;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.propagation.TextMapGetter;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.jspecify.annotations.Nullable;
import pgoutbox.Message;
import pgoutbox.internal.core.Version;
import pgoutbox.spi.Observation;
import pgoutbox.spi.Observer;

/** Follows OpenTelemetry's conventions for messaging. The application must bring {@code opentelemetry-api}. */
public final class OpenTelemetryObserver implements Observer {
    private static final String SCOPE = "pg-outbox-client";
    private static final AttributeKey<String> ERROR_TYPE = AttributeKey.stringKey("error.type");
    private static final List<Double> BUCKETS =
            List.of(0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0);

    private static final TextMapGetter<Message> HEADERS = new TextMapGetter<>() {
        @Override
        @SuppressWarnings("deprecation") // Older releases of the API need it.
        public Iterable<String> keys(Message message) {
            return message.headers().keySet();
        }

        @Override
        public @Nullable String get(@Nullable Message message, String key) {
            return message == null ? null : message.headers().get(key);
        }
    };

    private final Tracer tracer;
    private final LongCounter consumed;
    private final DoubleHistogram duration;

    /** Reports to this instance, such as {@code GlobalOpenTelemetry.get()}. */
    public OpenTelemetryObserver(OpenTelemetry openTelemetry) {
        Meter meter = openTelemetry
                .meterBuilder(SCOPE)
                .setInstrumentationVersion(Version.NUMBER)
                .build();
        tracer = openTelemetry.getTracer(SCOPE, Version.NUMBER);
        consumed = meter.counterBuilder("messaging.client.consumed.messages")
                .setUnit("{message}")
                .build();
        duration = meter.histogramBuilder("messaging.process.duration")
                .setUnit("s")
                .setExplicitBucketBoundariesAdvice(BUCKETS)
                .build();
    }

    @Override
    public Map<String, String> traceHeaders() {
        return headersOf(Context.current());
    }

    /** A message's span is in its producer's trace. A batch's span has a trace of its own, and links. */
    @Override
    public Observation start(String queue, List<Message> messages, boolean isBatch) {
        Attributes attributes = Attributes.builder()
                .put("messaging.system", "outbox")
                .put("messaging.destination.name", queue)
                .put("messaging.operation.name", "process")
                .put("messaging.operation.type", "process")
                .build();
        SpanBuilder span = tracer.spanBuilder("process " + queue)
                .setSpanKind(SpanKind.CONSUMER)
                .setAllAttributes(attributes);
        if (isBatch) {
            span.setNoParent().setAttribute("messaging.batch.message_count", messages.size());
            messages.forEach(message ->
                    span.addLink(Span.fromContext(producerOf(message)).getSpanContext()));
        } else {
            Message message = messages.get(0);
            span.setParent(producerOf(message))
                    .setAttribute("messaging.message.id", message.id().toString());
        }
        return new SpanObservation(span.startSpan(), attributes);
    }

    private static Context producerOf(Message message) {
        return W3CTraceContextPropagator.getInstance().extract(Context.root(), message, HEADERS);
    }

    private static Map<String, String> headersOf(Context context) {
        Map<String, String> headers = new HashMap<>();
        W3CTraceContextPropagator.getInstance()
                .inject(context, headers, (carrier, name, value) -> headers.put(name, value));
        return headers;
    }

    private final class SpanObservation implements Observation {
        private final Span span;
        private final Attributes attributes;

        SpanObservation(Span span, Attributes attributes) {
            this.span = span;
            this.attributes = attributes;
        }

        @Override
        public @Nullable String traceparent() {
            return headersOf(Context.root().with(span)).get("traceparent");
        }

        @Override
        @SuppressWarnings("MustBeClosedChecker") // The caller closes it.
        public AutoCloseable openScope() {
            return span.makeCurrent();
        }

        @Override
        public void end(Result result) {
            Attributes measured = attributes;
            if (result.error() != null) {
                String type = result.error().getClass().getName();
                measured = attributes.toBuilder().put(ERROR_TYPE, type).build();
                span.setAttribute(ERROR_TYPE, type);
                span.setStatus(StatusCode.ERROR, Objects.requireNonNullElse(result.errorText(), type));
                span.recordException(result.error());
            }
            span.end();
            if (result.duration() != null) {
                duration.record((double) result.duration().toNanos() / 1e9, measured);
            }
            if (result.consumed() > 0) {
                consumed.add(result.consumed(), attributes);
            }
        }
    }
}
