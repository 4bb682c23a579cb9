package pgoutbox.spring.internal;

import java.sql.Connection;
import java.util.List;
import org.springframework.jdbc.datasource.DataSourceUtils;
import pgoutbox.OutgoingEvent;
import pgoutbox.QueueWorker;
import pgoutbox.testing.OutboxTesting;

/** A queue's worker, with the transactions that its handlers run in. */
public final class Queue {
    private final QueueWorker worker;
    private final Database database;
    private final SpringTransactions transactions;

    Queue(QueueWorker worker, Database database, SpringTransactions transactions) {
        this.worker = worker;
        this.database = database;
        this.transactions = transactions;
    }

    QueueWorker worker() {
        return worker;
    }

    /** Runs one attempt in a savepoint of this thread's transaction. */
    public void handleInTest(List<OutgoingEvent> events) throws Exception {
        // The test's own changes must precede the savepoint, or a failure would undo them.
        database.requireTransaction().flushEntities();
        Connection connection = DataSourceUtils.getConnection(database.dataSource());
        try {
            OutboxTesting.handle(worker, connection, transactions::runInTest, events);
        } finally {
            DataSourceUtils.releaseConnection(connection, database.dataSource());
        }
    }
}
