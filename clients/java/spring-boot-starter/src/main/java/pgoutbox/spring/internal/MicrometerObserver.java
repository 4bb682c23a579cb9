package pgoutbox.spring.internal;

import io.micrometer.common.KeyValues;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tag;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;
import pgoutbox.Message;
import pgoutbox.spi.Observer;

/** Makes an observation of each attempt, with the names of OpenTelemetry's conventions for messaging. */
final class MicrometerObserver implements Observer {
    private final ObservationRegistry observations;
    private final @Nullable MeterRegistry meters;
    private final TraceHeaders traces;

    MicrometerObserver(ObservationRegistry observations, @Nullable MeterRegistry meters, TraceHeaders traces) {
        this.observations = observations;
        this.meters = meters;
        this.traces = traces;
    }

    @Override
    public Map<String, String> traceHeaders() {
        return traces.ofThisThread();
    }

    @Override
    public pgoutbox.spi.Observation start(String queue, List<Message> messages, boolean isBatch) {
        KeyValues tags = KeyValues.of(
                "messaging.system", "outbox",
                "messaging.destination.name", queue,
                "messaging.operation.name", "process",
                "messaging.operation.type", "process");
        Message first = messages.get(0);
        KeyValues details = isBatch
                ? KeyValues.of("messaging.batch.message_count", String.valueOf(messages.size()))
                : KeyValues.of("messaging.message.id", first.id().toString());
        Observation.Context context = isBatch ? new BatchContext(messages) : contextOf(first);

        Observation observation = Observation.createNotStarted(
                        "messaging.process.duration", () -> context, observations)
                .contextualName("process " + queue)
                .lowCardinalityKeyValues(tags)
                .highCardinalityKeyValues(details)
                .start();
        return new Running(observation, tags);
    }

    private static Observation.Context contextOf(Message message) {
        ReceiverContext<Message> context =
                new ReceiverContext<>((carrier, name) -> carrier.headers().get(name));
        context.setCarrier(message);
        return context;
    }

    static final class BatchContext extends Observation.Context {
        private final List<Message> messages;

        BatchContext(List<Message> messages) {
            this.messages = messages;
        }

        List<Message> messages() {
            return messages;
        }
    }

    private final class Running implements pgoutbox.spi.Observation {
        private final Observation observation;
        private final KeyValues tags;

        Running(Observation observation, KeyValues tags) {
            this.observation = observation;
            this.tags = tags;
        }

        @Override
        public @Nullable String traceparent() {
            return traces.of(observation).get("traceparent");
        }

        @Override
        public AutoCloseable openScope() {
            return observation.openScope();
        }

        @Override
        public void end(Result result) {
            Throwable error = result.error();
            if (error != null) {
                observation.error(error);
            }
            observation.stop();
            if (meters != null && result.consumed() > 0) {
                List<Tag> all = tags.stream()
                        .map(tag -> Tag.of(tag.getKey(), tag.getValue()))
                        .toList();
                meters.counter("messaging.client.consumed.messages", all).increment(result.consumed());
            }
        }
    }
}
