package pgoutbox.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonAlias;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonUnwrapped;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.datatype.jsr310.JavaTimeModule;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.function.Function;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import pgoutbox.PayloadException;
import pgoutbox.internal.core.Body;
import pgoutbox.internal.core.CloudEvents;
import pgoutbox.internal.core.Payloads;
import pgoutbox.internal.core.Received;
import pgoutbox.jackson2.Jackson2Codec;
import pgoutbox.jackson3.Jackson3Codec;
import tools.jackson.core.type.TypeReference;
import tools.jackson.databind.json.JsonMapper;

/** The mappers skip unknown properties, as those of Spring Boot do. */
class PayloadsTest {
    record Placed(long cents, BigDecimal rate, Instant at, List<String> items) {}

    record Renamed(
            @JsonProperty("unit_price") @JsonAlias("price") int unitPrice) {}

    @JsonInclude(JsonInclude.Include.NON_NULL)
    record Sparse(String note) {}

    record Ping() {}

    @SuppressWarnings("ArrayRecordComponent") // Jackson has a call of its own for arrays.
    record Measured(double[] values, float single) {}

    record Untyped(Object value) {}

    /** Jackson does not see a field that is neither public nor has a getter. */
    static final class Bare {
        long cents;
    }

    static final class Hidden {
        @SuppressWarnings("unused") // Jackson must not see it.
        private final int cents = 1;
    }

    static Stream<Payloads> codecs() {
        ObjectMapper two = new ObjectMapper()
                .registerModule(new JavaTimeModule())
                .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES)
                .disable(SerializationFeature.FAIL_ON_EMPTY_BEANS);
        JsonMapper three = new JsonMapper();
        return Stream.of(new Payloads(new Jackson2Codec(two)), new Payloads(new Jackson3Codec(three)));
    }

    private static Object read(Payloads payloads, String json, Type type) {
        return payloads.read(Body.ofJson(json), type);
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void valuesArriveEqual(Payloads payloads) {
        Instant at = Instant.parse("2027-01-02T03:04:05.123456789Z");
        List<Object> values = List.of(
                new Placed(9007199254740993L, new BigDecimal("0.10000000000000000001"), at, List.of("é")),
                new Placed(0, null, null, null),
                new Renamed(0),
                new Sparse(null),
                new Untyped(null),
                new Ping(),
                "{}",
                0);
        assertThat(values)
                .allSatisfy(value -> assertThat(payloads.read(payloads.write(value), value.getClass()))
                        .isEqualTo(value));
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void untypedNumbersKeepTheirDigits(Payloads payloads) {
        assertThat(read(payloads, "[9007199254740993, 0.10000000000000000001]", Object.class))
                .isEqualTo(List.of(9007199254740993L, new BigDecimal("0.10000000000000000001")));
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void otherNamesAndGenericTypesAreRead(Payloads payloads) {
        assertThat(read(payloads, "{\"price\": 5, \"new\": 1}", Renamed.class)).isEqualTo(new Renamed(5));
        assertThat(read(payloads, "{\"price\": 0}", Renamed.class)).isEqualTo(new Renamed(0));
        assertThat(read(payloads, "{\"new\": 1}", Ping.class)).isEqualTo(new Ping());
        assertThat(read(payloads, "[{\"price\": 5}]", new TypeReference<List<Renamed>>() {}.getType()))
                .isEqualTo(List.of(new Renamed(5)));
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void whatFillsNothingOrWouldBeRoundedFails(Payloads payloads) {
        assertThat(List.of(
                        "null",
                        "{}",
                        "{\"total\": 5}",
                        "{\"cents\": null, \"rate\": 1}",
                        "{\"cents\": \"\", \"rate\": 1}",
                        "{\"cents\": 99.5}",
                        "{\"cents\": 1e30}",
                        "[]",
                        "{\"cents\": 1} 2"))
                .allSatisfy(json -> assertThatThrownBy(() -> read(payloads, json, Placed.class))
                        .isInstanceOf(PayloadException.class));
        assertThatThrownBy(() -> read(payloads, "{\"text\": \"a\"}", Sparse.class))
                .isInstanceOf(PayloadException.class);
        assertThatThrownBy(() -> read(payloads, "{\"cents\": 5}", Bare.class)).isInstanceOf(PayloadException.class);
        assertThatThrownBy(() -> read(payloads, "{\"unitPrice\": 5}", Renamed.class))
                .isInstanceOf(PayloadException.class);
        assertThatThrownBy(() -> payloads.read(Body.ofBytes(new byte[] {'"', -1, '"'}), String.class))
                .isInstanceOf(PayloadException.class);
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void whatWouldNotArriveIsNotWritten(Payloads payloads) {
        List<Object> values = List.of(
                Map.of("a", Double.NaN),
                new Measured(new double[] {1, Double.POSITIVE_INFINITY}, 0),
                new Measured(new double[0], Float.NaN),
                new Hidden());
        assertThat(values)
                .allSatisfy(
                        value -> assertThatThrownBy(() -> payloads.write(value)).isInstanceOf(PayloadException.class));
    }

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void aTypeThatNothingCanFillIsRefusedAtOnce(Payloads payloads) {
        assertThatThrownBy(() -> payloads.checkReadable(Runnable.class)).isInstanceOf(PayloadException.class);
        List.of(Placed.class, String.class, Instant.class, UUID.class, List.class, int.class)
                .forEach(payloads::checkReadable);
    }

    @Test
    void aJackson3ThatAcceptsMissingPrimitivesStillRefusesWhatFillsNothing() {
        JsonMapper lenient = JsonMapper.builder()
                .disable(tools.jackson.databind.DeserializationFeature.FAIL_ON_NULL_FOR_PRIMITIVES)
                .build();
        Payloads payloads = new Payloads(new Jackson3Codec(lenient));
        assertThat(List.of("{}", "{\"total\": 5}"))
                .allSatisfy(json -> assertThatThrownBy(() -> read(payloads, json, Placed.class))
                        .hasRootCauseMessage("it has none of that type's properties"));
    }

    record Line(String sku, int quantity) {}

    record Basket(List<Line> lines, long cents) {}

    record Flat(long id, @JsonUnwrapped Line line) {}

    @ParameterizedTest(name = "codec {index}")
    @MethodSource("codecs")
    void aNullFillsNoPrimitiveAtAnyPlace(Payloads payloads) {
        assertThatThrownBy(() -> read(payloads, "{\"lines\": [{\"sku\": \"a\"}], \"cents\": null}", Basket.class))
                .isInstanceOf(PayloadException.class);
        assertThatThrownBy(() -> read(payloads, "{\"id\": 1, \"quantity\": null, \"sku\": \"a\"}", Flat.class))
                .isInstanceOf(PayloadException.class);
    }

    @Test
    void jackson2StillReadsARecordThatLacksAPrimitive() {
        Payloads payloads = new Payloads(new Jackson2Codec(new ObjectMapper().registerModule(new JavaTimeModule())));
        assertThat(read(payloads, "{\"rate\": 1}", Placed.class)).isEqualTo(new Placed(0, BigDecimal.ONE, null, null));
    }

    @Test
    void aStructuredCloudEventLooksLikeABinaryOne() {
        String envelope = """
                {"specversion": "1.0", "type": "run", "source": "a \\"b\\" \\u00e9", "n": 1, "x": null, %s}""";
        Function<String, Received> unwrapped = data -> CloudEvents.unwrap(new Received(
                UUID.randomUUID(), "run", "", "", null, "", 1, Map.of(), Body.ofJson(envelope.formatted(data))));

        Received json = unwrapped.apply("\"data\": {\"a\": [\"}\\\\\", {}]}");
        assertThat(json.body().json()).isEqualTo("{\"a\": [\"}\\\\\", {}]}");
        assertThat(json.headers())
                .isEqualTo(Map.of(
                        "ce-specversion", "1.0", "ce-type", "run", "ce-source", "a%20%22b%22%20%C3%A9", "ce-n", "1"));
        assertThat(unwrapped.apply("\"data_base64\": \"AP8=\"").data()).containsExactly(0, -1);
        assertThat(unwrapped
                        .apply("\"datacontenttype\": \"text/plain\", \"data\": \"a\\n\"")
                        .data())
                .containsExactly('a', '\n');
    }
}
