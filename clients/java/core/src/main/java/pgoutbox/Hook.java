package pgoutbox;

import java.sql.Connection;
import java.util.List;

/** Runs around each call of a handler, on its thread and inside its transaction. */
@FunctionalInterface
public interface Hook {
    /** Must call {@code next} once. The attempt fails if it does not, or if that throws, whatever the hook does. */
    void around(Connection connection, List<Message> messages, Next next) throws Exception;

    /** The inner hooks and the handler. */
    @FunctionalInterface
    interface Next {
        /** Runs them, and throws what they throw. */
        void proceed() throws Exception;
    }
}
