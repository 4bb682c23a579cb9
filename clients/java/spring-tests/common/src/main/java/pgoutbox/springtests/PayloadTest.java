package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.assertThat;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;

/** The application's mapper is Jackson 2's with Boot 3, and Jackson 3's with Boot 4. */
class PayloadTest extends WithShop {
    private static final Instant AT = Instant.parse("2030-01-02T03:04:05.123456789Z");
    private static final boolean IS_BOOT_3 = SpringBootVersion.getVersion().startsWith("3");
    private static final String DATABIND = IS_BOOT_3 ? "com.fasterxml.jackson.databind." : "tools.jackson.databind.";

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

    private static Class<?> mapperClass() throws ClassNotFoundException {
        return Class.forName(DATABIND + (IS_BOOT_3 ? "ObjectMapper" : "json.JsonMapper"));
    }

    @Test
    void theOnlyMapperIsBootsOwn() throws ClassNotFoundException {
        assertThat(SHOP.getBeanNamesForType(mapperClass()))
                .singleElement()
                .asString()
                .startsWith("jackson");
    }

    @Test
    void aMapperThatHasServedIsLikeOneWithoutTheStarter() throws ReflectiveOperationException {
        assertThat(deliver("typed", "gift", "priced", new Priced(1, BigDecimal.ONE, AT)))
                .contains("a gift has no price");
        Object used = SHOP.getBean(mapperClass());
        Class<?> onlyJackson = Class.forName(
                IS_BOOT_3
                        ? "org.springframework.boot.autoconfigure.jackson.JacksonAutoConfiguration"
                        : "org.springframework.boot.jackson.autoconfigure.JacksonAutoConfiguration");

        new ApplicationContextRunner()
                .withConfiguration(AutoConfigurations.of(onlyJackson))
                .run(app -> {
                    Object untouched = app.getBean(mapperClass());
                    assertThat(behaviourOf(used)).isEqualTo(behaviourOf(untouched));
                    assertThat(featuresOf(used)).isNotEmpty().isEqualTo(featuresOf(untouched));
                });
    }

    private static List<Object> featuresOf(Object mapper) throws ReflectiveOperationException {
        List<Object> enabled = new ArrayList<>();
        for (String kind : List.of("MapperFeature", "SerializationFeature", "DeserializationFeature")) {
            Class<?> features = Class.forName(DATABIND + kind);
            Method isEnabled = mapperClass().getMethod("isEnabled", features);
            for (Object feature : features.getEnumConstants()) {
                if ((Boolean) isEnabled.invoke(mapper, feature)) {
                    enabled.add(feature);
                }
            }
        }
        return enabled;
    }

    /** Returns what a mapper makes of the values that the library treats in its own way. */
    private static List<Object> behaviourOf(Object mapper) throws ReflectiveOperationException {
        Method write = mapperClass().getMethod("writeValueAsString", Object.class);
        Method read = mapperClass().getMethod("readValue", String.class, Class.class);

        return List.of(
                resultOf(write, mapper, Double.NaN),
                resultOf(write, mapper, new Object()),
                resultOf(read, mapper, "1.5", Long.class),
                resultOf(read, mapper, "0.1", Object.class),
                resultOf(read, mapper, "1 2", Long.class));
    }

    private static Object resultOf(Method method, Object mapper, Object... arguments) throws IllegalAccessException {
        try {
            return method.invoke(mapper, arguments);
        } catch (InvocationTargetException e) {
            return e.getCause().getClass();
        }
    }
}
