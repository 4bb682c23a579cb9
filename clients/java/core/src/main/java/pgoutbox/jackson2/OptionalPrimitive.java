package pgoutbox.jackson2;

import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerModifier;
import com.fasterxml.jackson.databind.deser.std.DelegatingDeserializer;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.util.ClassUtil;

/**
 * Lets a record lack a primitive, as an event from before that field does. Jackson takes a missing one for a null, and
 * so would refuse both or neither.
 */
final class OptionalPrimitive extends DelegatingDeserializer {
    private OptionalPrimitive(JsonDeserializer<?> primitive) {
        super(primitive);
    }

    static SimpleModule module() {
        return new SimpleModule(OptionalPrimitive.class.getName()).setDeserializerModifier(new Modifier());
    }

    @Override
    protected JsonDeserializer<?> newDelegatingInstance(JsonDeserializer<?> primitive) {
        return new OptionalPrimitive(primitive);
    }

    @Override
    public Object getAbsentValue(DeserializationContext context) {
        return ClassUtil.defaultValue(handledType());
    }

    private static final class Modifier extends BeanDeserializerModifier {
        @Override
        public JsonDeserializer<?> modifyDeserializer(
                DeserializationConfig config, BeanDescription type, JsonDeserializer<?> deserializer) {
            Class<?> handled = deserializer.handledType();
            return handled != null && handled.isPrimitive() ? new OptionalPrimitive(deserializer) : deserializer;
        }
    }
}
