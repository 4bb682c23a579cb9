package pgoutbox.spring.internal;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Synchronization;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.hibernate.Transaction;
import org.jspecify.annotations.Nullable;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** What needs JPA on the class path. Check {@link #IS_PRESENT} before each call. */
final class Jpa {
    static final boolean IS_PRESENT = Stream.of(
                    "org.springframework.orm.jpa.JpaTransactionManager", "jakarta.persistence.EntityManager")
            .allMatch(name -> ClassUtils.isPresent(name, Jpa.class.getClassLoader()));

    private static final boolean HAS_HIBERNATE =
            ClassUtils.isPresent("org.hibernate.Transaction", Jpa.class.getClassLoader());

    private Jpa() {}

    static @Nullable DataSource dataSourceOf(PlatformTransactionManager manager) {
        return manager instanceof JpaTransactionManager jpa ? jpa.getDataSource() : null;
    }

    /** Returns the entity managers that are bound to this thread. */
    static List<EntityManager> entityManagers() {
        return TransactionSynchronizationManager.getResourceMap().values().stream()
                .filter(EntityManagerHolder.class::isInstance)
                .map(holder -> ((EntityManagerHolder) holder).getEntityManager())
                .toList();
    }

    static void detachEntities() {
        entityManagers().forEach(EntityManager::clear);
    }

    /** Rolls back this thread's transaction of a manager of JPA. Its entity manager may outlive it, as in a view. */
    static void rollBack(PlatformTransactionManager manager) {
        EntityManager entities = entityManagerOf((JpaTransactionManager) manager);
        entities.getTransaction().rollback();
        entities.clear();
    }

    /** If the manager is one of JPA, runs a check between the last flush of this thread's transaction and its commit. */
    static void afterLastFlush(PlatformTransactionManager manager, Runnable check) {
        if (HAS_HIBERNATE && manager instanceof JpaTransactionManager jpa) {
            BeforeCompletion.register(entityManagerOf(jpa), check);
        }
    }

    private static EntityManager entityManagerOf(JpaTransactionManager manager) {
        EntityManagerFactory factory = Objects.requireNonNull(manager.getEntityManagerFactory());
        Object holder = Objects.requireNonNull(TransactionSynchronizationManager.getResource(factory));
        return ((EntityManagerHolder) holder).getEntityManager();
    }

    /** This class needs Hibernate, so it is loaded only for a transaction of JPA. */
    private record BeforeCompletion(Runnable check) implements Synchronization {
        static void register(EntityManager entities, Runnable check) {
            if (entities.getTransaction() instanceof Transaction transaction) {
                transaction.registerSynchronization(new BeforeCompletion(check));
            }
        }

        @Override
        public void beforeCompletion() {
            check.run();
        }

        @Override
        public void afterCompletion(int status) {}
    }

    /**
     * Returns whether Hibernate has called the application, in which case a flush would corrupt its session.
     * Only the stack tells: the session has no flag for a callback of {@code persist()} or of a load.
     */
    static boolean isInCallback() {
        return StackWalker.getInstance()
                .walk(frames -> frames.map(StackWalker.StackFrame::getClassName)
                        .anyMatch(name ->
                                name.startsWith("org.hibernate.event.") || name.startsWith("org.hibernate.action.")));
    }
}
