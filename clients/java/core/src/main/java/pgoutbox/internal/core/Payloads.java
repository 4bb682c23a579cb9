package pgoutbox.internal.core;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import pgoutbox.PayloadException;
import pgoutbox.RawJson;
import pgoutbox.spi.JsonCodec;

/** Writes and reads payloads with a codec, and adds the checks that hold for every codec. */
public final class Payloads {
    /** No property takes this value and stays at its default. */
    private static final String ODD_VALUE = "[{\"\": [[]]}]";

    private final JsonCodec codec;

    /** What the codec makes of an empty object, for each type. No handler gets these. */
    private final Map<Type, Optional<Object>> blanks = new ConcurrentHashMap<>();

    public Payloads(JsonCodec codec) {
        this.codec = codec;
    }

    public Body write(Object payload) {
        if (payload instanceof byte[] bytes) {
            return Body.ofBytes(bytes);
        }
        try {
            String json = payload instanceof RawJson raw ? raw.text() : codec.write(payload);
            return Body.ofJson(Texts.name("its JSON", json));
        } catch (Exception e) {
            throw new PayloadException(
                    "cannot write the payload, a " + payload.getClass().getTypeName(), e);
        }
    }

    public void checkReadable(Type type) {
        try {
            if (type != byte[].class && type != RawJson.class) {
                codec.checkReadable(type);
            }
        } catch (Exception e) {
            throw new PayloadException("no payload can be read as " + type.getTypeName(), e);
        }
    }

    public Object read(Body body, Type type) {
        if (type == byte[].class) {
            return body.bytes();
        }
        try {
            String json = body.text();
            Object payload = type == RawJson.class ? new RawJson(json) : codec.read(json, type);
            if (payload == null) {
                throw new IllegalArgumentException("it is null");
            }
            if (type != RawJson.class && isBlank(payload, type) && !namesAProperty(json, payload, type)) {
                throw new IllegalArgumentException("it has none of that type's properties");
            }
            return payload;
        } catch (Exception e) {
            throw new PayloadException("cannot read the payload as " + type.getTypeName(), e);
        }
    }

    /** Returns whether the payload has fields, and they all have the values that an empty object would give them. */
    private boolean isBlank(Object payload, Type type) throws IllegalAccessException {
        if (payload instanceof Map || payload instanceof Iterable) {
            return false;
        }
        Object blank = blanks.computeIfAbsent(type, this::readBlank).orElse(null);
        if (blank == null || blank.getClass() != payload.getClass()) {
            return false;
        }
        List<Field> fields = fieldsOf(payload);
        for (Field field : fields) {
            if (!field.trySetAccessible()) {
                return payload.equals(blank);
            }
            if (!Objects.deepEquals(field.get(payload), field.get(blank))) {
                return false;
            }
        }
        return !fields.isEmpty();
    }

    private Optional<Object> readBlank(Type type) {
        try {
            return Optional.ofNullable(codec.read("{}", type));
        } catch (Exception e) {
            // The codec itself refuses a payload that fills nothing.
            return Optional.empty();
        }
    }

    /** Tells a payload of default values from one whose members the codec has skipped. */
    private boolean namesAProperty(String json, Object payload, Type type) throws Exception {
        Set<String> given = Json.members(json).keySet();
        if (given.stream().anyMatch(name -> isRead(name, type))) {
            return true;
        }
        String written = codec.write(payload);
        Set<String> known = Json.members(written).keySet();
        return !Collections.disjoint(given, known) || (given.isEmpty() && known.isEmpty());
    }

    /** Asks the codec, because a field's name need not be that of a property. */
    private boolean isRead(String name, Type type) {
        try {
            Object probe = codec.read("{" + Json.quote(name) + ": " + ODD_VALUE + "}", type);
            return probe == null || !isBlank(probe, type);
        } catch (Exception e) {
            return true;
        }
    }

    private static List<Field> fieldsOf(Object payload) {
        List<Field> fields = new ArrayList<>();
        for (Class<?> type = payload.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (!Modifier.isStatic(field.getModifiers()) && !field.isSynthetic()) {
                    fields.add(field);
                }
            }
        }
        return fields;
    }
}
