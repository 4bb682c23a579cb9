package pgoutbox.spring.internal;

import java.sql.SQLException;
import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import pgoutbox.spi.Attempt;
import pgoutbox.spi.Transactions;
import pgoutbox.spring.AttemptInitializer;

/** Runs an attempt in a transaction of the application's own manager, on the attempt's connection. */
final class SpringTransactions implements Transactions {
    private static final Logger LOG = LoggerFactory.getLogger(SpringTransactions.class);

    private final Database database;
    private final DataSourceAdvice advice;
    private final List<AttemptInitializer> initializers;

    SpringTransactions(Database database, List<AttemptInitializer> initializers) {
        DataSourceAdvice found = DataSourceAdvice.within(database.dataSource());
        if (found == null) {
            throw new IllegalArgumentException("the DataSource of \"" + database.name() + "\" must be a bean that"
                    + " Spring can subclass; declare it as a bean, or wrap it in a bean of DelegatingDataSource");
        }
        this.database = database;
        this.advice = found;
        this.initializers = initializers;
    }

    @Override
    public void run(Attempt attempt) throws Exception {
        initialize(attempt);
        DefaultTransactionDefinition definition = new DefaultTransactionDefinition();
        definition.setName("outbox queue " + attempt.queue());

        advice.offer(attempt.connection());
        TransactionStatus status = database.manager().getTransaction(definition);
        try {
            requireOfferTaken();
            database.requireTransaction().setAttempt(attempt);
            attempt.handle();
        } catch (Exception | Error failure) {
            rollBack(status, failure);
            throw failure;
        }
        database.manager().commit(status);
    }

    /** Runs an attempt in the transaction of a test, which goes on afterwards. */
    void runInTest(Attempt attempt) throws Exception {
        OpenTransaction transaction = database.requireTransaction();
        initialize(attempt);
        transaction.setAttempt(attempt);
        // As in a worker, JdbcClient and jOOQ must get the guarded connection, or their savepoints would go unseen.
        ConnectionHolder ofAttempt = new ConnectionHolder(attempt.connection(), true);
        ConnectionHolder ofTest = bind(ofAttempt);
        try {
            attempt.handle();
        } catch (Exception | Error failure) {
            if (Jpa.IS_PRESENT) {
                Jpa.detachEntities();
            }
            throw failure;
        } finally {
            transaction.setAttempt(null);
            bind(ofTest);
            if (ofAttempt.isRollbackOnly()) {
                ofTest.setRollbackOnly();
            }
        }
    }

    /** Gives this thread's transaction another connection, and returns the one that it had. */
    private ConnectionHolder bind(ConnectionHolder holder) {
        Object previous = TransactionSynchronizationManager.unbindResource(database.dataSource());
        TransactionSynchronizationManager.bindResource(database.dataSource(), holder);
        return (ConnectionHolder) previous;
    }

    private void initialize(Attempt attempt) throws Exception {
        for (AttemptInitializer initializer : initializers) {
            initializer.initialize(attempt.queue(), attempt.messages());
        }
    }

    private void requireOfferTaken() throws SQLException {
        // Hibernate and LazyConnectionDataSourceProxy can put off getConnection() until a call needs the database.
        DataSourceUtils.getConnection(database.dataSource()).getMetaData();
        if (advice.withdraw() != null) {
            throw new IllegalStateException("\"" + database.name() + "\" has begun its transaction on another"
                    + " DataSource than its own, so a handler's writes would not commit with their message");
        }
    }

    private void rollBack(TransactionStatus status, Throwable failure) {
        try {
            database.manager().rollback(status);
        } catch (RuntimeException e) {
            // As a suppressed exception, this would turn a snooze into a failure. The worker rolls back in any case.
            LOG.debug("could not roll back after {}", failure.getClass().getName(), e);
        }
    }
}
