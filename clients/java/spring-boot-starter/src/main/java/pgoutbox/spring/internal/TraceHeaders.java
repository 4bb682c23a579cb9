package pgoutbox.spring.internal;

import io.micrometer.observation.Observation;
import java.util.Map;

/** Gives a span as W3C headers. It hides Micrometer Tracing, which an application with metrics need not have. */
interface TraceHeaders {
    TraceHeaders NONE = new TraceHeaders() {};

    default Map<String, String> ofThisThread() {
        return Map.of();
    }

    default Map<String, String> of(Observation observation) {
        return Map.of();
    }
}
