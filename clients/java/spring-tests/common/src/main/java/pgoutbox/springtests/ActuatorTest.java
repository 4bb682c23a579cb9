package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Timer;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import io.opentelemetry.api.trace.SpanKind;
import io.opentelemetry.sdk.trace.data.SpanData;
import java.io.IOException;
import java.util.Optional;
import java.util.function.Predicate;
import org.junit.jupiter.api.Test;
import org.springframework.context.Lifecycle;
import org.springframework.expression.spel.standard.SpelExpressionParser;

class ActuatorTest extends WithShop {
    private final MeterRegistry meters = SHOP.getBean(MeterRegistry.class);
    private final String traceId = name.replace("-", "");
    private final String traced = "{\"traceparent\": \"00-" + traceId + "-b7ad6b7169203331-01\"}";

    /** The endpoint's class differs between the two Boots. */
    private static String status(String group) {
        return new SpelExpressionParser()
                .parseExpression("healthForPath('" + group + "').status.code")
                .getValue(SHOP.getBean("healthEndpoint"), String.class);
    }

    private static SpanData span(Predicate<SpanData> test) {
        return Db.await()
                .until(() -> SPANS.getFinishedSpanItems().stream().filter(test).findAny(), Optional::isPresent)
                .orElseThrow();
    }

    @Test
    void aWorkerWithoutItsQueueIsAliveButNotReady() {
        Db.await().until(() -> status("readiness").equals("UP"));
        Db.JDBC
                .sql("SELECT outbox.unsubscribe('OUTBOX', 'typed', forget => true)")
                .query()
                .listOfRows();
        try {
            Db.await().until(() -> status("readiness").equals("DOWN"));
            assertThat(status("liveness")).isEqualTo("UP");
        } finally {
            Db.JDBC
                    .sql("SELECT outbox.subscribe_queue('OUTBOX', 'typed', max_attempts => 2)")
                    .query()
                    .listOfRows();
        }
        Db.await().until(() -> status("readiness").equals("UP"));
    }

    @Test
    void aStoppedWorkerIsNotAlive() {
        Lifecycle workers = SHOP.getBean("outboxWorkers", Lifecycle.class);
        workers.stop();
        String stopped = status("liveness");
        workers.start();

        assertThat(stopped).isEqualTo("DOWN");
        assertThat(status("liveness")).isEqualTo("UP");
    }

    @Test
    void anEventCarriesItsProducersTrace() {
        Observation.createNotStarted(name, SHOP.getBean(ObservationRegistry.class))
                .observe(() -> service.required(() -> enqueue("traced")));

        assertThat(Db.events(name, "headers->>'traceparent'"))
                .singleElement()
                .asString()
                .contains(span(span -> span.getName().equals(name)).getTraceId());
    }

    @Test
    void anAttemptContinuesTheTraceOfItsMessage() {
        Db.outcomeOf(Scripts.put("scripted", traced, () -> {
            enqueue("by the template");
            jdbc.sql("SELECT outbox.enqueue('order', ?, 'by SQL', '{}')")
                    .param(name)
                    .query()
                    .listOfRows();
        }));
        SpanData span = span(each -> each.getTraceId().equals(traceId));

        assertThat(span.getName()).isEqualTo("process scripted");
        assertThat(span.getKind()).isEqualTo(SpanKind.CONSUMER);
        assertThat(span.getParentSpanId()).isEqualTo("b7ad6b7169203331");
        assertThat(Db.events(name, "headers->>'traceparent'"))
                .hasSize(2)
                .allMatch(header -> header.startsWith("00-" + traceId + "-" + span.getSpanId()));
    }

    @Test
    void aBatchLinksToTheTracesOfItsMessages() {
        Db.outcomeOf(Scripts.put("batches", traced, () -> {}));
        SpanData span = span(each -> each.getLinks().stream()
                .anyMatch(link -> link.getSpanContext().getTraceId().equals(traceId)));

        assertThat(span.getName()).isEqualTo("process batches");
        assertThat(span.getTraceId()).isNotEqualTo(traceId);
    }

    static final class Measured extends IOException {}

    @Test
    void eachAttemptIsMeasured() {
        outcomeOf(() -> {
            throw new Measured();
        });

        Db.await().untilAsserted(() -> {
            assertThat(meters.find("messaging.process.duration")
                            .tags("messaging.destination.name", "scripted", "error", "Measured")
                            .timers())
                    .extracting(Timer::count)
                    .containsExactly(2L);
            assertThat(meters.find("messaging.client.consumed.messages")
                            .tags("messaging.destination.name", "scripted")
                            .counters())
                    .anyMatch(counter -> counter.count() >= 2);
        });
    }

    @Test
    void thePoolKeepsItsTypeAndItsMetrics() {
        assertThat(SHOP.getBean(HikariDataSource.class).getMaximumPoolSize()).isEqualTo(10);
        service.required(() -> {
            assertThat(meters.get("jdbc.connections.active").gauge().value()).isPositive();
            assertThat(meters.get("hikaricp.connections.active").gauge().value())
                    .isPositive();
        });
    }
}
