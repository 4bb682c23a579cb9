package pgoutbox.spring.internal;

import com.fasterxml.jackson.databind.ObjectMapper;
import org.jspecify.annotations.Nullable;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.util.ClassUtils;
import pgoutbox.jackson2.Jackson2Codec;
import pgoutbox.jackson3.Jackson3Codec;
import pgoutbox.spi.JsonCodec;
import tools.jackson.databind.json.JsonMapper;

/** Finds the application's mapper. Each version of Jackson has a class here, which is loaded only if it is present. */
public final class Codecs {
    private Codecs() {}

    /** Prefers Jackson 3, as Boot does. */
    public static JsonCodec ofMapperIn(BeanFactory beans) {
        JsonCodec codec = isPresent("tools.jackson.databind.json.JsonMapper") ? Jackson3.find(beans) : null;
        if (codec == null && isPresent("com.fasterxml.jackson.databind.ObjectMapper")) {
            codec = Jackson2.find(beans);
        }
        if (codec == null) {
            throw new IllegalStateException("outbox needs a bean of Jackson 3's JsonMapper, Jackson 2's ObjectMapper"
                    + " or " + JsonCodec.class.getName());
        }
        return codec;
    }

    private static boolean isPresent(String className) {
        return ClassUtils.isPresent(className, Codecs.class.getClassLoader());
    }

    private static final class Jackson2 {
        static @Nullable JsonCodec find(BeanFactory beans) {
            ObjectMapper mapper = beans.getBeanProvider(ObjectMapper.class).getIfAvailable();
            return mapper == null ? null : new Jackson2Codec(mapper);
        }
    }

    private static final class Jackson3 {
        static @Nullable JsonCodec find(BeanFactory beans) {
            JsonMapper mapper = beans.getBeanProvider(JsonMapper.class).getIfAvailable();
            return mapper == null ? null : new Jackson3Codec(mapper);
        }
    }
}
