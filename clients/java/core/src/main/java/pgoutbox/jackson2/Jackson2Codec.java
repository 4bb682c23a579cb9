package pgoutbox.jackson2;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.util.JsonGeneratorDelegate;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.exc.InvalidDefinitionException;
import java.io.IOException;
import java.io.StringWriter;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Numbers;
import pgoutbox.spi.JsonCodec;

/**
 * Writes and reads payloads with the application's mapper of Jackson 2, and changes nothing in it.
 *
 * <p>It is stricter than the mapper. It refuses NaN, an object whose properties Jackson cannot see, a null for a
 * primitive, and a fraction for an integer. A fraction without a declared type is read as a {@code BigDecimal}, so that
 * it keeps its digits.
 */
public final class Jackson2Codec implements JsonCodec {
    private final ObjectMapper mapper;
    private final Map<Type, ObjectReader> readers = new ConcurrentHashMap<>();

    /** Uses this mapper's modules and settings. */
    public Jackson2Codec(ObjectMapper mapper) {
        this.mapper = Objects.requireNonNull(mapper, "mapper");
    }

    @Override
    public String write(Object payload) throws IOException {
        ObjectWriter writer = mapper.writer().with(SerializationFeature.FAIL_ON_EMPTY_BEANS);
        StringWriter json = new StringWriter();
        try (JsonGenerator generator = new FiniteNumbers(writer.createGenerator(json))) {
            writer.writeValue(generator, payload);
        }
        return json.toString();
    }

    @Override
    public @Nullable Object read(String json, Type type) throws IOException {
        return readers.computeIfAbsent(type, this::readerOf).readValue(json);
    }

    @Override
    public void checkReadable(Type type) throws IOException {
        try {
            read("{}", type);
        } catch (InvalidDefinitionException e) {
            throw e;
        } catch (IOException | RuntimeException e) {
            // Another payload may fit.
        }
    }

    private ObjectReader readerOf(Type type) {
        return mapper.copy()
                .registerModule(OptionalPrimitive.module())
                .readerFor(mapper.constructType(type))
                .with(DeserializationFeature.FAIL_ON_NULL_FOR_PRIMITIVES)
                .with(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
                .with(DeserializationFeature.FAIL_ON_TRAILING_TOKENS)
                .without(DeserializationFeature.ACCEPT_FLOAT_AS_INT);
    }

    private static final class FiniteNumbers extends JsonGeneratorDelegate {
        FiniteNumbers(JsonGenerator generator) {
            super(generator, false);
        }

        @Override
        public void writeNumber(double number) throws IOException {
            Numbers.requireFinite(number);
            super.writeNumber(number);
        }

        @Override
        public void writeNumber(float number) throws IOException {
            Numbers.requireFinite(number);
            super.writeNumber(number);
        }

        @Override
        public void writeArray(double[] numbers, int offset, int length) throws IOException {
            Numbers.requireFinite(Arrays.copyOfRange(numbers, offset, offset + length));
            super.writeArray(numbers, offset, length);
        }
    }
}
