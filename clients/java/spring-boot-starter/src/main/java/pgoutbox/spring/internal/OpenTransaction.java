package pgoutbox.spring.internal;

import org.jspecify.annotations.Nullable;
import org.springframework.core.Ordered;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import pgoutbox.spi.Attempt;

/**
 * Marks a Spring transaction that has not ended. Spring itself still reports an active one to the callbacks after its
 * commit. As a synchronization, the mark is suspended and resumed with its transaction.
 */
final class OpenTransaction implements TransactionSynchronization {
    private final Database database;
    private final TransactionStatus status;
    private @Nullable Attempt attempt;
    private boolean hasEnqueued;
    private boolean hasCommitted;

    OpenTransaction(Database database, TransactionStatus status) {
        this.database = database;
        this.status = status;
    }

    /** Returns the innermost transaction of this thread, or null if there is none or it has ended. */
    static @Nullable OpenTransaction current() {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) {
            return null;
        }
        for (TransactionSynchronization each : TransactionSynchronizationManager.getSynchronizations()) {
            if (each instanceof OpenTransaction open && !open.hasCommitted) {
                return open;
            }
        }
        return null;
    }

    Database database() {
        return database;
    }

    TransactionStatus status() {
        return status;
    }

    /** Returns the attempt that runs in this transaction, if any. */
    @Nullable
    Attempt attempt() {
        return attempt;
    }

    void setAttempt(@Nullable Attempt attempt) {
        this.attempt = attempt;
        if (attempt != null) {
            // Otherwise an enqueue could flush earlier changes inside the savepoint, whose rollback would erase them.
            attempt.beforeSavepoint(this::flushEntities);
        }
    }

    /** Notes an enqueue, and returns whether it is the first. */
    boolean noteEnqueue() {
        boolean isFirst = !hasEnqueued;
        hasEnqueued = true;
        return isFirst;
    }

    boolean hasEnqueued() {
        return hasEnqueued;
    }

    /** Writes JPA's pending changes, unless the caller is a callback of Hibernate, such as {@code @PostPersist}. */
    void flushEntities() {
        if (!Jpa.IS_PRESENT || !Jpa.isInCallback()) {
            status.flush();
        }
    }

    /** The mark must learn of the commit before the application's callbacks do. */
    @Override
    public int getOrder() {
        return Ordered.HIGHEST_PRECEDENCE;
    }

    @Override
    public void afterCommit() {
        hasCommitted = true;
    }
}
