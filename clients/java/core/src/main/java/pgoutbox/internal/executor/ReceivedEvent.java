package pgoutbox.internal.executor;

import java.util.Map;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import pgoutbox.Event;
import pgoutbox.Message;

/** What a handler gets. */
record ReceivedEvent<T>(Message message, T payload) implements Event<T> {
    @Override
    public UUID id() {
        return message.id();
    }

    @Override
    public String type() {
        return message.type();
    }

    @Override
    public String aggregateType() {
        return message.aggregateType();
    }

    @Override
    public String aggregateId() {
        return message.aggregateId();
    }

    @Override
    public @Nullable Long aggregateVersion() {
        return message.aggregateVersion();
    }

    @Override
    public String subject() {
        return message.subject();
    }

    @Override
    public int attempt() {
        return message.attempt();
    }

    @Override
    public Map<String, String> headers() {
        return message.headers();
    }

    @Override
    public byte[] data() {
        return message.data();
    }

    @Override
    public String toString() {
        return message.toString();
    }
}
