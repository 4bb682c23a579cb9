package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.Test;
import pgoutbox.EventKind;
import pgoutbox.OutgoingEvent;
import pgoutbox.RawJson;
import pgoutbox.RefusedException;
import pgoutbox.testing.OutboxTesting;

class EnqueueTest extends Fixture {
    record Placed(long cents) {}

    private String committedEvents() throws SQLException {
        return ask("SELECT count(*) FROM outbox.events WHERE aggregate_id = ?", queue);
    }

    @Test
    void anEventSharesTheFateOfItsTransaction() throws Exception {
        try (Connection connection = begin()) {
            OUTBOX.enqueue(connection, "order", queue, "placed", new Placed(1));
            assertThat(committedEvents()).isEqualTo("0");
            connection.rollback();
            UUID id = OUTBOX.enqueue(
                    connection, new EventKind<>("order", "placed", Placed.class).event(queue, new Placed(2)));
            connection.commit();
            assertThat(committedEvents()).isEqualTo("1");
            assertThat(ask("SELECT payload FROM outbox.events WHERE event_id = ?", id))
                    .isEqualTo("{\"cents\": 2}");
        }
    }

    @Test
    void autoCommitIsRefused() throws Exception {
        OutgoingEvent event = OutgoingEvent.of("order", queue, "placed", new Placed(1));
        try (Connection connection = pool.getConnection()) {
            assertThatThrownBy(() -> OUTBOX.enqueue(connection, event)).isInstanceOf(RefusedException.class);
            assertThatThrownBy(() -> OUTBOX.enqueueAll(connection, List.of(event)))
                    .isInstanceOf(RefusedException.class);
        }
        assertThat(committedEvents()).isEqualTo("0");
    }

    @Test
    void manyEventsKeepTheirOrderAndTheirOwnOptions() throws Exception {
        String odd = "a \"b\" \\ {c,} ? NULL é 😀";
        OutgoingEvent full = OutgoingEvent.of("order", odd, "second", Map.of("text", odd))
                .withId(UUID.randomUUID())
                .withHeader("a", "\"b\\")
                .withSubject("outbox.other")
                .withPriority(3)
                .withAggregateVersion(Long.MAX_VALUE)
                .withContentType("application/x+json")
                .withDataSchema("urn:x")
                .withOccurredAt(Instant.parse("2000-01-01T00:00:00.123456Z"))
                .withNotBefore(Instant.parse("2100-01-01T00:00:00Z"));
        try (Connection connection = begin()) {
            List<UUID> ids = OUTBOX.enqueueAll(
                    connection, List.of(OutgoingEvent.of("order", 42, "first", new RawJson("[1]")), full));
            List<OutgoingEvent> listed = OutboxTesting.enqueued(connection);

            assertThat(listed).extracting(OutgoingEvent::id).isEqualTo(ids);
            assertThat(listed.get(0).payload()).isEqualTo(new RawJson("[1]"));
            assertThat(listed.get(0).aggregateVersion()).isNull();
            assertThat(listed.get(1))
                    .usingRecursiveComparison()
                    .ignoringFields("payload")
                    .isEqualTo(full);
            assertThat(ask(
                            connection,
                            "SELECT ?::jsonb ->> 'text'",
                            ((RawJson) listed.get(1).payload()).text()))
                    .isEqualTo(odd);
        }
    }

    @Test
    void manyEventsTakeOneStatement() throws Exception {
        List<String> calls = new ArrayList<>();
        try (Connection connection = begin()) {
            InvocationHandler noting = (proxy, method, arguments) -> {
                calls.add(method.getName());
                return method.invoke(connection, arguments);
            };
            Connection noted = (Connection)
                    Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Connection.class}, noting);
            OUTBOX.enqueueAll(noted, Collections.nCopies(50, OutgoingEvent.of("order", 1, "placed", new Placed(1))));
            assertThat(OutboxTesting.enqueued(connection)).hasSize(50);
        }
        assertThat(calls).containsExactly("getAutoCommit", "prepareStatement");
    }

    @Test
    void aDuplicateIsAcceptedOnlyOnRequest() throws Exception {
        OutgoingEvent event =
                OutgoingEvent.of("order", queue, "placed", new Placed(1)).withId(UUID.randomUUID());
        try (Connection connection = begin()) {
            OUTBOX.enqueue(connection, event);
            assertThat(OUTBOX.enqueueAll(connection, List.of(event.acceptingDuplicate())))
                    .containsExactly(event.id());
            assertThat(OutboxTesting.enqueued(connection)).hasSize(1);
            assertThatThrownBy(() -> OUTBOX.enqueue(connection, event)).isInstanceOf(SQLException.class);
        }
    }

    @Test
    void bytesArriveAsTheyAre() throws Exception {
        byte[] bytes = {0, -1, 92};
        try (Connection connection = begin()) {
            OUTBOX.enqueue(connection, "file", 1, "stored", bytes);
            assertThat(OutboxTesting.enqueued(connection).get(0).payload()).isEqualTo(bytes);
        }
    }

    @Test
    void badInputIsRefusedAndLeavesTheTransactionUsable() throws Exception {
        OutgoingEvent good = OutgoingEvent.of("order", 1, "placed", new Placed(1));
        try (Connection connection = begin()) {
            List<Callable<?>> calls = List.of(
                    () -> OUTBOX.enqueue(connection, "", 1, "placed", 1),
                    () -> OUTBOX.enqueue(connection, "order", "a\0", "placed", 1),
                    () -> OUTBOX.enqueue(connection, "order", new Object(), "placed", 1),
                    () -> OUTBOX.enqueue(connection, "order", new byte[] {1}, "placed", 1),
                    () -> OUTBOX.enqueue(connection, "order", 1, "placed", Map.of("half", "\ud83d")),
                    () -> OUTBOX.enqueue(connection, good.acceptingDuplicate()),
                    () -> OUTBOX.enqueueAll(
                            connection, List.of(good, OutgoingEvent.of("file", 1, "stored", new byte[1]))),
                    () -> OUTBOX.enqueueAll(
                            connection,
                            List.of(
                                    good.withId(UUID.randomUUID()),
                                    good.withId(UUID.randomUUID()).acceptingDuplicate())));
            assertThat(calls)
                    .allSatisfy(call -> assertThatThrownBy(call::call).isInstanceOf(IllegalArgumentException.class));
            assertThat(OutboxTesting.enqueued(connection)).isEmpty();
        }
    }
}
