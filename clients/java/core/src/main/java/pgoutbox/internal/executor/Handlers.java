package pgoutbox.internal.executor;

import java.sql.Connection;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import pgoutbox.BatchHandler;
import pgoutbox.Event;
import pgoutbox.Hook;
import pgoutbox.Message;
import pgoutbox.Route;
import pgoutbox.internal.core.Payloads;
import pgoutbox.internal.core.Received;
import pgoutbox.spi.JsonCodec;

/** The handlers of a queue, by the messages that they match. */
public final class Handlers {
    private final Payloads payloads;
    private final Map<Key, Registration<?>> byKey = new HashMap<>();
    private boolean takeBatches;

    /** An empty aggregate type matches all. */
    private record Key(String aggregateType, String eventType) {}

    record Registration<T>(Route<T> route, BatchHandler<T> handler) {
        /** Reads the payloads, and returns the call of the handler. */
        @SuppressWarnings("unchecked") // The codec has read the route's type.
        Hook.Next bind(Connection connection, List<Received> messages, Payloads payloads) {
            List<Event<T>> events = new ArrayList<>();
            for (Received message : messages) {
                events.add(new ReceivedEvent<>(message, (T) payloads.read(message.body(), route.payloadType())));
            }
            return () -> handler.handle(connection, events);
        }
    }

    public Handlers(JsonCodec codec) {
        this.payloads = new Payloads(codec);
    }

    Handlers(Handlers original) {
        this.payloads = original.payloads;
        this.takeBatches = original.takeBatches;
        this.byKey.putAll(original.byKey);
    }

    public <T> void add(Route<T> route, boolean takesBatches, BatchHandler<T> handler) {
        if (!isEmpty() && takesBatches != takeBatches) {
            throw new IllegalArgumentException("a queue's handlers share a batch's transaction: let all of them take "
                    + "batches, and loop over the events where you need single ones. A second queue would lose the "
                    + "order between an aggregate's event types");
        }
        payloads.checkReadable(route.payloadType());
        Registration<T> registration = new Registration<>(route, handler);
        Map<Key, Registration<?>> added = new HashMap<>();
        for (String aggregateType : route.aggregateTypes().isEmpty() ? List.of("") : route.aggregateTypes()) {
            for (String eventType : route.eventTypes()) {
                Key key = new Key(aggregateType, eventType);
                if (byKey.containsKey(key)) {
                    throw new IllegalArgumentException("the event type \"" + eventType + "\" has a handler already");
                }
                added.put(key, registration);
            }
        }
        byKey.putAll(added);
        takeBatches = takesBatches;
    }

    public boolean isEmpty() {
        return byKey.isEmpty();
    }

    public boolean takeBatches() {
        return takeBatches;
    }

    Payloads payloads() {
        return payloads;
    }

    Set<?> keys() {
        return byKey.keySet();
    }

    @Nullable
    Registration<?> find(Message message) {
        Registration<?> exact = byKey.get(new Key(message.aggregateType(), message.type()));
        return exact != null ? exact : byKey.get(new Key("", message.type()));
    }
}
