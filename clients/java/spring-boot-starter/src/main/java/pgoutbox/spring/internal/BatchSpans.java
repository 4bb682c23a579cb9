package pgoutbox.spring.internal;

import io.micrometer.observation.Observation;
import io.micrometer.tracing.Link;
import io.micrometer.tracing.Span;
import io.micrometer.tracing.TraceContext;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.handler.TracingObservationHandler;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import pgoutbox.Message;
import pgoutbox.spring.internal.MicrometerObserver.BatchContext;

/** Gives a batch a span that links to its messages' traces. Micrometer's own handlers make no links. */
final class BatchSpans implements TracingObservationHandler<BatchContext> {
    private static final Pattern TRACEPARENT = Pattern.compile("00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})");

    private final Tracer tracer;

    BatchSpans(Tracer tracer) {
        this.tracer = tracer;
    }

    @Override
    public boolean supportsContext(Observation.Context context) {
        return context instanceof BatchContext;
    }

    @Override
    public void onStart(BatchContext batch) {
        Span.Builder span = tracer.spanBuilder().setNoParent().kind(Span.Kind.CONSUMER);
        for (Message message : batch.messages()) {
            Matcher parent = TRACEPARENT.matcher(message.headers().getOrDefault("traceparent", ""));
            if (parent.matches()) {
                TraceContext producer = tracer.traceContextBuilder()
                        .traceId(parent.group(1))
                        .spanId(parent.group(2))
                        .sampled((Integer.parseInt(parent.group(3), 16) & 1) == 1)
                        .build();
                span = span.addLink(new Link(producer));
            }
        }
        getTracingContext(batch).setSpan(span.start());
    }

    @Override
    public void onStop(BatchContext batch) {
        Span span = getRequiredSpan(batch).name(getSpanName(batch));
        tagSpan(batch, span);
        endSpan(batch, span);
    }

    @Override
    public Tracer getTracer() {
        return tracer;
    }
}
