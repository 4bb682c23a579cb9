package pgoutbox.internal.executor;

import java.sql.Connection;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import pgoutbox.Message;
import pgoutbox.RefusedException;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.driver.Guard;
import pgoutbox.internal.driver.Savepoints;
import pgoutbox.internal.driver.Scope;
import pgoutbox.internal.driver.Seal;
import pgoutbox.spi.Attempt;
import pgoutbox.spi.Transactions;

/** The part of an attempt that runs the application's code. */
public final class Execution implements Attempt {
    private final Dispatcher dispatcher;
    private final List<Received> messages;
    private final Seal seal;
    private final Savepoints savepoints = new Savepoints();
    private final Connection guarded;
    private final Seal.Commit commit;
    private final AtomicBoolean hasBegun = new AtomicBoolean();
    private volatile boolean isHandled;

    public Execution(
            Dispatcher dispatcher, Connection connection, List<Received> messages, Seal seal, Seal.Commit commit) {
        this.dispatcher = dispatcher;
        this.messages = messages;
        this.seal = seal;
        this.guarded = Guard.around(connection, seal, savepoints);
        this.commit = commit;
    }

    /** Runs an attempt on this thread, in a transaction that it does not end. */
    public static void inTest(
            Dispatcher dispatcher, Connection connection, List<Received> messages, Transactions transactions)
            throws Exception {
        Seal seal = new Seal();
        Throwable objection;
        try {
            new Execution(dispatcher, connection, messages, seal, () -> {}).run(transactions);
        } finally {
            objection = seal.end().objection();
        }
        if (objection instanceof Exception e) {
            throw e;
        } else if (objection instanceof Error e) {
            throw e;
        }
    }

    /** The caller must end the seal, which may object even if this returns. */
    public void run(Transactions transactions) throws Exception {
        Scope.call(this, () -> {
            transactions.run(this);
            requireHandled();
            return true;
        });
    }

    @Override
    public void handle() throws Exception {
        if (hasBegun.getAndSet(true)) {
            throw refuse("an attempt's handle() may be called only once");
        }
        try {
            dispatcher.dispatch(guarded, seal, messages);
            isHandled = true;
        } catch (Exception | Error e) {
            seal.fail(e);
            throw e;
        }
    }

    @Override
    public void beforeSavepoint(Runnable work) {
        savepoints.prepareWith(work);
    }

    @Override
    public void allowCommit() {
        requireHandled();
        seal.allowCommit(() -> {
            commit.run();
            Scope.leave();
        });
    }

    private void requireHandled() {
        if (!isHandled) {
            seal.refuse("an attempt cannot commit unless its handle() has returned");
        }
    }

    @Override
    public RefusedException refuse(String message) {
        return seal.refuse(message);
    }

    @Override
    public String queue() {
        return dispatcher.queue();
    }

    @Override
    public List<Message> messages() {
        return List.copyOf(messages);
    }

    @Override
    public Connection connection() {
        return guarded;
    }
}
