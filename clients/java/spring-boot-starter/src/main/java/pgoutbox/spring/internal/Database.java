package pgoutbox.spring.internal;

import java.sql.Connection;
import java.util.Objects;
import java.util.Optional;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import pgoutbox.RefusedException;
import pgoutbox.spi.Attempt;
import pgoutbox.spi.Transactions;

/** A transaction manager with its data source. It listens to the manager, and marks each of its transactions. */
public final class Database implements TransactionExecutionListener {
    private final String name;
    private final PlatformTransactionManager manager;
    private final DataSource dataSource;
    private final JdbcTemplate jdbc;

    private Database(String name, PlatformTransactionManager manager, DataSource dataSource) {
        this.name = name;
        this.manager = manager;
        this.dataSource = dataSource;
        this.jdbc = new JdbcTemplate(dataSource);
    }

    /** Begins to listen to a bean, if it manages JDBC or JPA. Call it before the bean's first transaction. */
    static void attach(String name, PlatformTransactionManager manager) {
        DataSource dataSource = dataSourceOf(manager);
        if (dataSource != null && manager instanceof ConfigurableTransactionManager configurable) {
            configurable.addListener(new Database(name, manager, dataSource));
        }
    }

    private static @Nullable DataSource dataSourceOf(PlatformTransactionManager manager) {
        if (manager instanceof DataSourceTransactionManager ofJdbc) {
            return ofJdbc.getDataSource();
        }
        return Jpa.IS_PRESENT ? Jpa.dataSourceOf(manager) : null;
    }

    /** Returns what {@link #attach} has given the manager, or throws. */
    public static Database of(PlatformTransactionManager manager) {
        if (manager instanceof ConfigurableTransactionManager configurable) {
            for (TransactionExecutionListener listener : configurable.getTransactionExecutionListeners()) {
                if (listener instanceof Database database) {
                    return database;
                }
            }
        }
        throw new IllegalArgumentException("outbox needs a bean of JdbcTransactionManager or JpaTransactionManager"
                + " that has a DataSource, not this " + manager.getClass().getName());
    }

    /** Returns the database of this thread's transaction, or throws. */
    public static Database ofCurrentTransaction() {
        return requireAnyTransaction().database();
    }

    String name() {
        return name;
    }

    PlatformTransactionManager manager() {
        return manager;
    }

    DataSource dataSource() {
        return dataSource;
    }

    /** Flushes JPA, and runs the work in this thread's transaction, which must be an open one of this database. */
    public <T> T flushAndCall(ConnectionCallback<T> work) {
        OpenTransaction transaction = requireTransaction();
        if (transaction.status().isReadOnly()) {
            throw refuse("an event cannot be enqueued in a read-only transaction; remove readOnly from @Transactional");
        }
        Attempt attempt = transaction.attempt();
        if (attempt == null && transaction.noteEnqueue() && Jpa.IS_PRESENT) {
            // The flush of the commit follows beforeCommit(), and its callbacks can enqueue.
            Jpa.afterLastFlush(transaction.database().manager, this::requireNotAborted);
        }
        transaction.flushEntities();
        return Objects.requireNonNull(jdbc.execute(
                (Connection bound) -> work.doInConnection(attempt != null ? attempt.connection() : bound)));
    }

    OpenTransaction requireTransaction() {
        OpenTransaction transaction = requireAnyTransaction();
        Database other = transaction.database();
        if (!other.dataSource.equals(dataSource)) {
            throw refuse("this call needs a transaction of the bean \"" + name + "\", but runs in one of \""
                    + other.name + "\"; use @Transactional(\"" + name + "\"), or an OutboxTemplate of the other bean");
        }
        return transaction;
    }

    private static OpenTransaction requireAnyTransaction() {
        OpenTransaction transaction = OpenTransaction.current();
        if (transaction != null) {
            return transaction;
        }
        throw refuse(
                TransactionSynchronizationManager.isActualTransactionActive()
                        ? "the transaction has ended, or has no JDBC connection; to enqueue in a"
                                + " @TransactionalEventListener, give it the phase BEFORE_COMMIT"
                        : "outbox needs a transaction; call it from a @Transactional method of another bean");
    }

    private static RefusedException refuse(String message) {
        Optional<Attempt> attempt = Transactions.currentAttempt();
        return attempt.isPresent() ? attempt.get().refuse(message) : new RefusedException(message);
    }

    @Override
    public void afterBegin(TransactionExecution transaction, @Nullable Throwable failure) {
        // Without a bound connection, JDBC would work beside the transaction.
        if (failure == null
                && transaction instanceof TransactionStatus status
                && status.isNewTransaction()
                && TransactionSynchronizationManager.isSynchronizationActive()
                && TransactionSynchronizationManager.hasResource(dataSource)) {
            TransactionSynchronizationManager.registerSynchronization(new OpenTransaction(this, status));
        }
    }

    /** Spring calls this after all synchronizations, so a handler's work is complete once it is flushed. */
    @Override
    public void beforeCommit(TransactionExecution transaction) {
        OpenTransaction open = transaction.isNewTransaction() ? OpenTransaction.current() : null;
        if (open == null || transaction.isRollbackOnly()) {
            return;
        }
        Attempt attempt = open.attempt();
        if (attempt != null) {
            open.status().flush();
            attempt.allowCommit();
        } else if (open.hasEnqueued() && isAborted()) {
            // Spring takes this exception to mean that the rollback has happened.
            rollBack();
            throw aborted();
        }
    }

    /** PostgreSQL answers the COMMIT of an aborted transaction with a rollback, and pgjdbc reports no error. */
    private boolean isAborted() {
        return Boolean.TRUE.equals(jdbc.execute((Connection bound) -> bound.isWrapperFor(BaseConnection.class)
                && bound.unwrap(BaseConnection.class).getTransactionState() == TransactionState.FAILED));
    }

    private void requireNotAborted() {
        if (isAborted()) {
            throw aborted();
        }
    }

    private static UnexpectedRollbackException aborted() {
        return new UnexpectedRollbackException("the transaction and its events are rolled back, because an error of"
                + " the database was caught; let that error through, or use acceptingDuplicate() for a duplicate id");
    }

    private void rollBack() {
        if (manager instanceof DataSourceTransactionManager) {
            jdbc.execute((Connection bound) -> {
                bound.rollback();
                return true;
            });
        } else {
            Jpa.rollBack(manager);
        }
    }
}
