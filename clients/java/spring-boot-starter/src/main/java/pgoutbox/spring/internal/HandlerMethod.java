package pgoutbox.spring.internal;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import org.springframework.aop.support.AopUtils;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.util.Assert;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.StringUtils;
import pgoutbox.Event;
import pgoutbox.QueueWorker;
import pgoutbox.Route;
import pgoutbox.spring.OutboxHandler;

/**
 * A method with {@link OutboxHandler}.
 *
 * @param bean may be a proxy, through which the method is then called
 * @param type the class behind that proxy
 */
record HandlerMethod(String beanName, Object bean, Class<?> type, Method method, OutboxHandler annotation) {
    /** With these, the work would run on another thread, or several times in one transaction. */
    private static final List<String> REFUSED_ANNOTATIONS = List.of(
            "org.springframework.scheduling.annotation.Async",
            "org.springframework.resilience.annotation.Retryable",
            "org.springframework.retry.annotation.Retryable",
            "io.github.resilience4j.retry.annotation.Retry");

    private static final Set<Integer> JOINING = Set.of(
            TransactionDefinition.PROPAGATION_REQUIRED,
            TransactionDefinition.PROPAGATION_SUPPORTS,
            TransactionDefinition.PROPAGATION_MANDATORY);

    /** Adds the method to its queue's worker, or throws with the names of the bean and the method. */
    void register(QueueWorker.Builder worker, Database database) {
        try {
            checkSignature();
            checkAnnotations();
            Method invocable = invocable();
            ResolvableType parameter = ResolvableType.forMethodParameter(method, 0, type);
            if (parameter.toClass() == List.class) {
                worker.onBatch(route(parameter.getGeneric()), (connection, all) -> call(invocable, all, database));
            } else {
                worker.on(route(parameter), (connection, event) -> call(invocable, event, database));
            }
        } catch (IllegalArgumentException | IllegalStateException e) {
            throw new IllegalStateException(
                    "@OutboxHandler " + method.getName() + "() of the bean \"" + beanName + "\": " + e.getMessage(), e);
        }
    }

    private void checkSignature() {
        Assert.isTrue(
                !KotlinDetector.isSuspendingFunction(method),
                "it must not suspend, because its transaction belongs to one thread");
        Assert.isTrue(
                method.getReturnType() == void.class,
                "it must return void, because its transaction commits when it returns");
        Assert.isTrue(method.getParameterCount() == 1, "it must take one Event<T> or List<Event<T>>");
        Assert.isTrue(annotation.type().length > 0, "it must name an event type");
    }

    private void checkAnnotations() {
        for (String name : REFUSED_ANNOTATIONS) {
            Assert.isTrue(
                    !AnnotatedElementUtils.isAnnotated(method, name) && !AnnotatedElementUtils.isAnnotated(type, name),
                    "it must not be @" + StringUtils.unqualify(name) + ", because the queue runs and retries it");
        }
        TransactionAttribute wanted =
                new AnnotationTransactionAttributeSource(false).getTransactionAttribute(method, type);
        if (wanted == null) {
            return;
        }
        Assert.isTrue(
                JOINING.contains(wanted.getPropagationBehavior())
                        && wanted.getIsolationLevel() == TransactionDefinition.ISOLATION_DEFAULT
                        && wanted.getTimeout() == TransactionDefinition.TIMEOUT_DEFAULT,
                "it joins its queue's transaction, so remove propagation, isolation and timeout from @Transactional");
    }

    private Method invocable() {
        boolean bypassesProxy = AopUtils.isCglibProxy(bean)
                && (Modifier.isFinal(method.getModifiers()) || Modifier.isPrivate(method.getModifiers()));
        Assert.isTrue(!bypassesProxy, "it must not be private or final, because its bean is a proxy");
        Method invocable = AopUtils.selectInvocableMethod(method, bean.getClass());
        ReflectionUtils.makeAccessible(invocable);
        return invocable;
    }

    private Route<Object> route(ResolvableType event) {
        Assert.isTrue(event.toClass() == Event.class, "it must take one Event<T> or List<Event<T>>");
        Route<Object> route = Route.ofGeneric(
                annotation.type()[0], resolved(event.getGeneric()).getType());
        for (String eventType : annotation.type()) {
            route = route.orType(eventType);
        }
        for (String aggregateType : annotation.aggregateType()) {
            route = route.ofAggregate(aggregateType);
        }
        return route;
    }

    /** Replaces the variables of a generic superclass, and the wildcards that Kotlin adds. */
    private static ResolvableType resolved(ResolvableType type) {
        Class<?> raw = type.resolve();
        if (raw == null) {
            throw new IllegalArgumentException("it must name its payload's whole type, as in Event<Placed>");
        }
        ResolvableType[] generics =
                Arrays.stream(type.getGenerics()).map(HandlerMethod::resolved).toArray(ResolvableType[]::new);
        return generics.length == 0 ? ResolvableType.forClass(raw) : ResolvableType.forClassWithGenerics(raw, generics);
    }

    private void call(Method invocable, Object argument, Database database) throws Exception {
        try {
            invocable.invoke(bean, argument);
        } catch (InvocationTargetException e) {
            ReflectionUtils.rethrowException(e.getTargetException());
        }
        // The hooks surround the flush, because it is the handler's work and can read their context.
        database.requireTransaction().status().flush();
    }
}
