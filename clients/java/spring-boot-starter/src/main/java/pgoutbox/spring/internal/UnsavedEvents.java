package pgoutbox.spring.internal;

import jakarta.persistence.EntityManager;
import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.data.domain.AfterDomainEventPublication;
import org.springframework.data.domain.DomainEvents;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.util.ReflectionUtils;
import pgoutbox.RefusedException;

/**
 * Fails a commit that would store an entity's change without its externalized event. Hibernate writes the changes of
 * a loaded entity by itself, but Spring Data publishes its events only in {@code save()}.
 */
final class UnsavedEvents implements TransactionExecutionListener {
    /** An entity that never clears its events does not tell whether they were published. */
    private static final ClassValue<Optional<Method>> PENDING_EVENTS = new ClassValue<>() {
        @Override
        protected Optional<Method> computeValue(Class<?> type) {
            return methodWith(AfterDomainEventPublication.class, type)
                    .flatMap(clearing -> methodWith(DomainEvents.class, type));
        }
    };

    private final Predicate<Object> isExternalized;

    UnsavedEvents(Predicate<Object> isExternalized) {
        this.isExternalized = isExternalized;
    }

    @Override
    public void beforeCommit(TransactionExecution transaction) {
        if (!transaction.isNewTransaction() || transaction.isReadOnly() || transaction.isRollbackOnly()) {
            return;
        }
        for (EntityManager manager : Jpa.entityManagers()) {
            SessionImplementor session = manager.unwrap(SessionImplementor.class);
            for (var entry : session.getPersistenceContext().reentrantSafeEntityEntries()) {
                check(entry.getKey());
            }
        }
    }

    private void check(Object entity) {
        for (Object event : pendingEvents(entity)) {
            if (isExternalized.test(event)) {
                throw new RefusedException("an entity of " + entity.getClass().getName() + " has not published its "
                        + event.getClass().getSimpleName() + "; pass it to its repository's save()");
            }
        }
    }

    private static Collection<?> pendingEvents(Object entity) {
        return PENDING_EVENTS
                .get(entity.getClass())
                .map(method -> ReflectionUtils.invokeMethod(method, entity))
                .<Collection<?>>map(events -> events instanceof Collection<?> all ? all : List.of(events))
                .orElse(List.of());
    }

    private static Optional<Method> methodWith(Class<? extends Annotation> annotation, Class<?> type) {
        for (Method method : ReflectionUtils.getUniqueDeclaredMethods(type)) {
            if (AnnotatedElementUtils.hasAnnotation(method, annotation)) {
                ReflectionUtils.makeAccessible(method);
                return Optional.of(method);
            }
        }
        return Optional.empty();
    }
}
