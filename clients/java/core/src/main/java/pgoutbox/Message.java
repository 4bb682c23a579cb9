package pgoutbox;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Ids;

/** An event as a queue has received it. A text that a foreign publisher has left out is empty. */
public interface Message {
    /** Returns the event's id. Pass it to other services as the idempotency key. */
    UUID id();

    /** Returns the event's type, such as {@code placed}. */
    String type();

    /** Returns the aggregate's type, such as {@code order}. */
    String aggregateType();

    /** Returns the aggregate's id. The events of one aggregate are handled in order. */
    String aggregateId();

    /** Returns the producer's version number of the aggregate, if it has passed one. */
    @Nullable
    Long aggregateVersion();

    /** Returns the NATS subject. */
    String subject();

    /** Returns the number of this attempt, which is 1 for the first. */
    int attempt();

    /** Returns the headers. They include the attributes of a structured CloudEvent. */
    Map<String, String> headers();

    /** Returns a copy of the body, or of the data of a structured CloudEvent. */
    byte[] data();

    /**
     * Returns an id for an event that this message's handler enqueues. It is the same each time the message is
     * handled, so with {@link OutgoingEvent#acceptingDuplicate()}, not even a restore repeats that event.
     *
     * @param label names the queue and the new event. In SQL, the id is {@code md5(label || ' ' || event_id)::uuid}.
     */
    default UUID deriveId(String label) {
        return Ids.md5((label + " " + id()).getBytes(StandardCharsets.UTF_8));
    }
}
