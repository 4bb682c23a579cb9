package pgoutbox.spring.test;

import java.util.List;
import pgoutbox.OutgoingEvent;
import pgoutbox.spring.internal.Database;
import pgoutbox.spring.internal.Workers;
import pgoutbox.testing.OutboxTesting;

/** Runs handlers and lists events in a {@code @Transactional} test. It needs no NATS, and no queue in the database. */
public final class OutboxTester {
    private final Workers workers;

    OutboxTester(Workers workers) {
        this.workers = workers;
    }

    /**
     * Runs a queue's hooks and handlers for the events, as one attempt in a savepoint of the test's transaction.
     * Nothing commits, so no {@code @TransactionalEventListener} runs.
     *
     * @throws Exception what the handler throws. Its writes are then rolled back, and JPA's entities are detached.
     */
    public void handle(String queue, OutgoingEvent... events) throws Exception {
        workers.queue(queue).handleInTest(List.of(events));
    }

    /** Returns what the test's transaction has enqueued, as {@link OutboxTesting#enqueued} does. */
    public List<OutgoingEvent> enqueued() {
        return Database.ofCurrentTransaction().flushAndCall(OutboxTesting::enqueued);
    }
}
