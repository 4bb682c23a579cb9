package pgoutbox.spring.internal;

import io.micrometer.observation.Observation;
import io.micrometer.tracing.Span;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.handler.TracingObservationHandler.TracingContext;
import io.micrometer.tracing.propagation.Propagator;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** The headers of Micrometer Tracing's spans. */
record TracerHeaders(Tracer tracer, Propagator propagator) implements TraceHeaders {
    /** Baggage is left out, because it can be private, and the stream would keep it. */
    private static final Set<String> NAMES = Set.of("traceparent", "tracestate");

    @Override
    public Map<String, String> ofThisThread() {
        return headersOf(tracer.currentSpan());
    }

    @Override
    public Map<String, String> of(Observation observation) {
        TracingContext tracing = observation.getContextView().get(TracingContext.class);
        return headersOf(tracing == null ? null : tracing.getSpan());
    }

    private Map<String, String> headersOf(@Nullable Span span) {
        Map<String, String> headers = new HashMap<>();
        if (span != null) {
            propagator.inject(span.context(), headers, (carrier, name, value) -> headers.put(name, value));
            headers.keySet().retainAll(NAMES);
        }
        return headers;
    }
}
