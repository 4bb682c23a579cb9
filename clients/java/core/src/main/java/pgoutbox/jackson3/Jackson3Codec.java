package pgoutbox.jackson3;

import java.io.StringWriter;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Numbers;
import pgoutbox.spi.JsonCodec;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.util.JsonGeneratorDelegate;
import tools.jackson.databind.DeserializationFeature;
import tools.jackson.databind.ObjectMapper;
import tools.jackson.databind.ObjectReader;
import tools.jackson.databind.ObjectWriter;
import tools.jackson.databind.SerializationFeature;
import tools.jackson.databind.exc.InvalidDefinitionException;

/**
 * Writes and reads payloads with the application's mapper of Jackson 3, and changes nothing in it.
 *
 * <p>It is stricter than the mapper. It refuses NaN, an object whose properties Jackson cannot see, and a fraction for
 * an integer. A fraction without a declared type is read as a {@code BigDecimal}, so that it keeps its digits.
 */
public final class Jackson3Codec implements JsonCodec {
    private final ObjectMapper mapper;
    private final Map<Type, ObjectReader> readers = new ConcurrentHashMap<>();

    /** Uses this mapper's modules and settings. */
    public Jackson3Codec(ObjectMapper mapper) {
        this.mapper = Objects.requireNonNull(mapper, "mapper");
    }

    @Override
    public String write(Object payload) {
        ObjectWriter writer = mapper.writer().with(SerializationFeature.FAIL_ON_EMPTY_BEANS);
        StringWriter json = new StringWriter();
        try (JsonGenerator generator = new FiniteNumbers(writer.createGenerator(json))) {
            writer.writeValue(generator, payload);
        }
        return json.toString();
    }

    @Override
    public @Nullable Object read(String json, Type type) {
        return readers.computeIfAbsent(type, this::readerOf).readValue(json);
    }

    @Override
    public void checkReadable(Type type) {
        try {
            read("{}", type);
        } catch (InvalidDefinitionException e) {
            throw e;
        } catch (RuntimeException e) {
            // Another payload may fit.
        }
    }

    private ObjectReader readerOf(Type type) {
        return mapper.readerFor(mapper.constructType(type))
                .with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
                .with(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
                .without(DeserializationFeature.ACCEPT_FLOAT_AS_INT);
    }

    private static final class FiniteNumbers extends JsonGeneratorDelegate {
        FiniteNumbers(JsonGenerator generator) {
            super(generator, false);
        }

        @Override
        public JsonGenerator writeNumber(double number) {
            Numbers.requireFinite(number);
            return super.writeNumber(number);
        }

        @Override
        public JsonGenerator writeNumber(float number) {
            Numbers.requireFinite(number);
            return super.writeNumber(number);
        }

        @Override
        public JsonGenerator writeArray(double[] numbers, int offset, int length) {
            Numbers.requireFinite(Arrays.copyOfRange(numbers, offset, offset + length));
            return super.writeArray(numbers, offset, length);
        }
    }
}
