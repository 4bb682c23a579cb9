package pgoutbox.spring;

import java.util.List;
import pgoutbox.Message;

/**
 * A bean that prepares an attempt's thread before Spring's transaction begins. Use it for what Hibernate reads when it
 * opens a session, such as the tenant of {@code @TenantId}. A {@link pgoutbox.Hook} comes too late for that.
 *
 * <p>Each attempt has a new thread, so nothing needs to be reset.
 */
@FunctionalInterface
public interface AttemptInitializer {
    /** Must not use the database. An exception fails the attempt. */
    void initialize(String queue, List<Message> messages) throws Exception;
}
