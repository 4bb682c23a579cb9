package pgoutbox;

/**
 * Ties an event type to its payload's type, so that producers and handlers cannot disagree.
 *
 * @param <T> the payload's type
 * @param aggregateType such as {@code order}
 * @param type such as {@code placed}
 * @param payloadType what handlers get
 */
public record EventKind<T>(String aggregateType, String type, Class<T> payloadType) {
    /** Returns an event of this kind. */
    public OutgoingEvent event(Object aggregateId, T payload) {
        return OutgoingEvent.of(aggregateType, aggregateId, type, payload);
    }

    /** Returns the route that matches the events of this kind. */
    public Route<T> route() {
        return Route.of(type, payloadType).ofAggregate(aggregateType);
    }
}
