package pgoutbox;

import java.lang.reflect.Type;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import pgoutbox.internal.core.Texts;

/**
 * Says which messages a handler gets, and the type of their payloads. It is immutable.
 *
 * @param <T> the payloads' type
 */
public final class Route<T> {
    private final List<String> eventTypes;
    private final List<String> aggregateTypes;
    private final Type payloadType;

    private Route(List<String> eventTypes, List<String> aggregateTypes, Type payloadType) {
        this.eventTypes = eventTypes;
        this.aggregateTypes = aggregateTypes;
        this.payloadType = Objects.requireNonNull(payloadType, "payloadType");
    }

    /** Matches an event type of any aggregate type. */
    public static <T> Route<T> of(String eventType, Class<T> payloadType) {
        return new Route<T>(List.of(), List.of(), payloadType).orType(eventType);
    }

    /** The same for a generic type, such as that of Jackson's {@code TypeReference}. The caller vouches for T. */
    public static <T> Route<T> ofGeneric(String eventType, Type payloadType) {
        return new Route<T>(List.of(), List.of(), payloadType).orType(eventType);
    }

    /** Also matches this event type. */
    public Route<T> orType(String eventType) {
        Objects.requireNonNull(eventType, "eventType");
        return new Route<>(plus(eventTypes, eventType), aggregateTypes, payloadType);
    }

    /** Matches only this aggregate type, or several if repeated. It wins over a route for the event type alone. */
    public Route<T> ofAggregate(String aggregateType) {
        return new Route<>(eventTypes, plus(aggregateTypes, Texts.name("aggregateType", aggregateType)), payloadType);
    }

    /** Returns the event types that it matches. */
    public List<String> eventTypes() {
        return eventTypes;
    }

    /** Returns the aggregate types that it matches. An empty list stands for all. */
    public List<String> aggregateTypes() {
        return aggregateTypes;
    }

    /** Returns the type that payloads are read as. */
    public Type payloadType() {
        return payloadType;
    }

    private static List<String> plus(List<String> list, String element) {
        return Stream.concat(list.stream(), Stream.of(element)).distinct().toList();
    }
}
