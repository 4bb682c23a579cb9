package pgoutbox.spring.internal;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.propagation.Propagator;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.annotation.Order;
import pgoutbox.spi.Observer;

/** Reports to the registries and the tracer that the application has. */
@Configuration(proxyBeanMethods = false)
@ConditionalOnClass(name = "io.micrometer.core.instrument.MeterRegistry")
public final class MicrometerConfiguration {
    @Bean
    @ConditionalOnMissingBean
    Observer outboxObserver(
            ObjectProvider<ObservationRegistry> observations,
            ObjectProvider<MeterRegistry> meters,
            ObjectProvider<TraceHeaders> traces) {
        return new MicrometerObserver(
                observations.getIfAvailable(() -> ObservationRegistry.NOOP),
                meters.getIfAvailable(),
                traces.getIfAvailable(() -> TraceHeaders.NONE));
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(name = "io.micrometer.tracing.Tracer")
    static final class Tracing {
        @Bean
        TraceHeaders outboxTraceHeaders(ObjectProvider<Tracer> tracer, ObjectProvider<Propagator> propagator) {
            return new TracerHeaders(
                    tracer.getIfAvailable(() -> Tracer.NOOP), propagator.getIfAvailable(() -> Propagator.NOOP));
        }

        /** Only the first handler that supports an observation makes its span, so this one precedes Boot's. */
        @Bean
        @Order(0)
        BatchSpans outboxBatchSpans(ObjectProvider<Tracer> tracer) {
            return new BatchSpans(tracer.getIfAvailable(() -> Tracer.NOOP));
        }
    }
}
