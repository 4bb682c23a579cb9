package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringBootVersion;
import org.springframework.util.ClassUtils;

/** The application's mapper is Jackson 2's with Boot 3, and Jackson 3's with Boot 4. */
class PayloadTest extends WithShop {
    private static final Instant AT = Instant.parse("2030-01-02T03:04:05.123456789Z");

    /** Enqueues an event, and copies it into a queue, as the relay and the stream would. */
    private String deliver(String queue, String aggregateType, String type, Object payload) {
        UUID id = transaction.execute(status -> outbox.enqueue(aggregateType, name, type, payload));
        Db.JDBC.sql("""
                        SELECT outbox.put_message(?, aggregate_type, aggregate_id, event_type, payload, event_id)
                        FROM outbox.events WHERE event_id = ?""").params(queue, id).query().listOfRows();
        return Db.outcomeOf(id);
    }

    @Test
    void aRecordArrivesEqual() {
        Priced priced = new Priced(9007199254740993L, new BigDecimal("0.10000000000000000000010"), AT);

        assertThat(deliver("typed", "order", "priced", priced)).isEqualTo("handled");
        assertThat(deliver("typed", "order", "repriced", priced)).isEqualTo("handled");
        assertThat(SHOP.getBean(Handlers.class).prices).containsExactly(priced, priced);
    }

    @Test
    void theHandlerOfAnAggregateTypeWins() {
        assertThat(deliver("typed", "gift", "priced", new Priced(1, BigDecimal.ONE, AT)))
                .contains("a gift has no price");
    }

    @Test
    void kotlinsClassesArriveEqual() {
        Parcel parcel = new Parcel(7, AT, List.of("fragile"), null);

        assertThat(deliver("typed", "order", "parcel", parcel)).isEqualTo("handled");
        assertThat(deliver("batches", "order", "parcels", List.of(parcel))).isEqualTo("handled");
        assertThat(SHOP.getBean(KotlinHandlers.class).getReceived()).containsExactly(parcel, parcel);
    }

    @Test
    void aPayloadThatFillsNothingFails() {
        assertThat(Db.outcomeOf(Db.put("typed", "priced", "{\"other\": 1}", "{}")))
                .contains("PayloadException");
    }

    @Test
    void theOnlyMapperIsBootsOwn() throws ClassNotFoundException {
        String mapper = SpringBootVersion.getVersion().startsWith("3")
                ? "com.fasterxml.jackson.databind.ObjectMapper"
                : "tools.jackson.databind.json.JsonMapper";

        assertThat(SHOP.getBeanNamesForType(ClassUtils.forName(mapper, null)))
                .singleElement()
                .asString()
                .startsWith("jackson");
    }
}
