package pgoutbox;

import java.time.Instant;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Texts;

/** An event to enqueue. It is immutable: each {@code with} method returns a copy. */
public final class OutgoingEvent {
    private final String aggregateType;
    private final String aggregateId;
    private final String type;
    private final Object payload;
    private Map<String, String> headers = Map.of();
    private boolean acceptsDuplicate;
    private int priority;
    private @Nullable UUID id;
    private @Nullable String subject;
    private @Nullable String contentType;
    private @Nullable String dataSchema;
    private @Nullable Instant occurredAt;
    private @Nullable Instant notBefore;
    private @Nullable Long aggregateVersion;

    private OutgoingEvent(String aggregateType, String aggregateId, String type, Object payload) {
        this.aggregateType = aggregateType;
        this.aggregateId = aggregateId;
        this.type = type;
        this.payload = payload;
    }

    /**
     * Returns an event. The events of one aggregate are delivered in order.
     *
     * @param aggregateId a string, a number, a UUID, an enum, or an object whose class has its own {@code toString()}
     * @param payload goes through the codec. A {@link RawJson} bypasses it, and a {@code byte[]} arrives byte for byte.
     * @throws IllegalArgumentException if a text is empty, or PostgreSQL cannot store it
     */
    public static OutgoingEvent of(String aggregateType, Object aggregateId, String type, Object payload) {
        return new OutgoingEvent(
                Texts.name("aggregateType", aggregateType),
                Texts.id("aggregateId", aggregateId),
                Texts.name("type", type),
                Objects.requireNonNull(payload, "payload"));
    }

    /** Adds a NATS header. The current trace is added too, unless the headers name one. */
    public OutgoingEvent withHeader(String name, String value) {
        return withHeaders(Collections.singletonMap(name, value));
    }

    /** Adds NATS headers. */
    public OutgoingEvent withHeaders(Map<String, String> added) {
        Map<String, String> all = new LinkedHashMap<>(headers);
        added.forEach((name, value) -> all.put(Texts.name("a header's name", name), Texts.storable(name, value)));
        OutgoingEvent copy = copy();
        copy.headers = Collections.unmodifiableMap(all);
        return copy;
    }

    /** Makes the call succeed without a new event if the id exists. It needs {@link #withId}. */
    public OutgoingEvent acceptingDuplicate() {
        OutgoingEvent copy = copy();
        copy.acceptsDuplicate = true;
        return copy;
    }

    /** Sets the priority. A higher one goes before the events of other aggregates. The default is 0. */
    public OutgoingEvent withPriority(int priority) {
        OutgoingEvent copy = copy();
        copy.priority = priority;
        return copy;
    }

    /** Sets the event's id. The default is a new one. See {@link Message#deriveId}. */
    public OutgoingEvent withId(UUID id) {
        OutgoingEvent copy = copy();
        copy.id = Objects.requireNonNull(id, "id");
        return copy;
    }

    /** Replaces the default NATS subject. */
    public OutgoingEvent withSubject(String subject) {
        OutgoingEvent copy = copy();
        copy.subject = Texts.name("subject", subject);
        return copy;
    }

    /** Sets the body's media type. */
    public OutgoingEvent withContentType(String contentType) {
        OutgoingEvent copy = copy();
        copy.contentType = Texts.name("contentType", contentType);
        return copy;
    }

    /** Sets the absolute URI of the payload's schema. */
    public OutgoingEvent withDataSchema(String dataSchema) {
        OutgoingEvent copy = copy();
        copy.dataSchema = Texts.name("dataSchema", dataSchema);
        return copy;
    }

    /** Sets the event's time. The default is now. */
    public OutgoingEvent withOccurredAt(Instant occurredAt) {
        OutgoingEvent copy = copy();
        copy.occurredAt = Objects.requireNonNull(occurredAt, "occurredAt");
        return copy;
    }

    /** Holds the event back until then, and the later ones of its aggregate. */
    public OutgoingEvent withNotBefore(Instant notBefore) {
        OutgoingEvent copy = copy();
        copy.notBefore = Objects.requireNonNull(notBefore, "notBefore");
        return copy;
    }

    /** Sets your own version number of the aggregate. */
    public OutgoingEvent withAggregateVersion(long aggregateVersion) {
        OutgoingEvent copy = copy();
        copy.aggregateVersion = aggregateVersion;
        return copy;
    }

    /** Returns the aggregate's type. */
    public String aggregateType() {
        return aggregateType;
    }

    /** Returns the aggregate's id. */
    public String aggregateId() {
        return aggregateId;
    }

    /** Returns the event's type. */
    public String type() {
        return type;
    }

    /** Returns the payload as it was passed. */
    public Object payload() {
        return payload;
    }

    /** Returns the headers. */
    public Map<String, String> headers() {
        return headers;
    }

    /** Returns whether an existing id is accepted. */
    public boolean acceptsDuplicate() {
        return acceptsDuplicate;
    }

    /** Returns the priority. */
    public int priority() {
        return priority;
    }

    /** Returns what {@link #withId} has set. */
    public @Nullable UUID id() {
        return id;
    }

    /** Returns what {@link #withSubject} has set. */
    public @Nullable String subject() {
        return subject;
    }

    /** Returns what {@link #withContentType} has set. */
    public @Nullable String contentType() {
        return contentType;
    }

    /** Returns what {@link #withDataSchema} has set. */
    public @Nullable String dataSchema() {
        return dataSchema;
    }

    /** Returns what {@link #withOccurredAt} has set. */
    public @Nullable Instant occurredAt() {
        return occurredAt;
    }

    /** Returns what {@link #withNotBefore} has set. */
    public @Nullable Instant notBefore() {
        return notBefore;
    }

    /** Returns what {@link #withAggregateVersion} has set. */
    public @Nullable Long aggregateVersion() {
        return aggregateVersion;
    }

    @Override
    public String toString() {
        return type + " of " + aggregateType + " " + aggregateId;
    }

    private OutgoingEvent copy() {
        OutgoingEvent copy = new OutgoingEvent(aggregateType, aggregateId, type, payload);
        copy.headers = headers;
        copy.acceptsDuplicate = acceptsDuplicate;
        copy.priority = priority;
        copy.id = id;
        copy.subject = subject;
        copy.contentType = contentType;
        copy.dataSchema = dataSchema;
        copy.occurredAt = occurredAt;
        copy.notBefore = notBefore;
        copy.aggregateVersion = aggregateVersion;
        return copy;
    }
}
