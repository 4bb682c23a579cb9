package pgoutbox.spring.internal;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;
import pgoutbox.spring.OutboxHandler;

/** Finds the handlers among the beans. Of the lazy beans, it creates only those that have one. */
final class HandlerScanner {
    private HandlerScanner() {}

    /** Returns the handlers by the name of their queue. */
    static Map<String, List<HandlerMethod>> scan(ConfigurableListableBeanFactory beans) {
        Map<String, List<HandlerMethod>> byQueue = new TreeMap<>();
        for (String name : beans.getBeanNamesForType(Object.class)) {
            Class<?> type = AutoProxyUtils.determineTargetClass(beans, name);
            if (type == null
                    || ScopedProxyUtils.isScopedTarget(name)
                    || !AnnotationUtils.isCandidateClass(type, OutboxHandler.class)) {
                continue;
            }
            annotatedMethods(type).forEach((method, annotation) -> {
                Assert.state(
                        beans.isSingleton(name),
                        "the bean \"" + name + "\" has an @OutboxHandler, but is no singleton");
                String queue = Objects.requireNonNull(beans.resolveEmbeddedValue(annotation.queue()));
                byQueue.computeIfAbsent(queue, unused -> new ArrayList<>())
                        .add(new HandlerMethod(
                                name, beans.getBean(name), ClassUtils.getUserClass(type), method, annotation));
            });
        }
        return byQueue;
    }

    private static Map<Method, OutboxHandler> annotatedMethods(Class<?> type) {
        MethodIntrospector.MetadataLookup<OutboxHandler> lookup =
                method -> AnnotatedElementUtils.findMergedAnnotation(method, OutboxHandler.class);
        try {
            return MethodIntrospector.selectMethods(type, lookup);
        } catch (IllegalStateException e) {
            // A library's bean can have a method whose types are optional and absent.
            if (e.getCause() instanceof NoClassDefFoundError) {
                return Map.of();
            }
            throw e;
        }
    }
}
