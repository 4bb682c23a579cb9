package pgoutbox.internal.driver;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.postgresql.PGNotification;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;
import org.postgresql.jdbc.AutoSave;
import pgoutbox.internal.core.Sql;

/**
 * A connection that the worker holds. Its own statements go straight to the driver, so that no wrapper traces them.
 * Only {@link #abort} may be called while another call runs.
 */
public final class Link {
    /** How long a client and its session may wait for each other. */
    public static final Duration SILENCE = Duration.ofSeconds(10);

    private final Connection connection;
    private final BaseConnection driver;
    private final @Nullable Hikari hikari;
    private final boolean usualAutoCommit;
    private final int usualTimeout;
    private final AutoSave usualAutosave;
    private volatile boolean isAborted;

    /** Reads one row. */
    @FunctionalInterface
    public interface RowReader<T> {
        T read(ResultSet row) throws SQLException;
    }

    private Link(Connection connection, @Nullable Hikari hikari, boolean autoCommit) throws SQLException {
        this.connection = connection;
        this.hikari = hikari;
        this.driver = connection.unwrap(BaseConnection.class);
        this.usualAutoCommit = connection.getAutoCommit();
        this.usualTimeout = driver.getNetworkTimeout();
        this.usualAutosave = driver.getAutosave();
        connection.setAutoCommit(autoCommit);
        // The driver's savepoints would hide a handler's SQL error, and outlive a commit that it does not know of.
        driver.setAutosave(AutoSave.NEVER);
    }

    /** Closes the connection if it is of no use. */
    static Link of(Connection connection, @Nullable Hikari hikari, boolean autoCommit) throws SQLException {
        try {
            return new Link(connection, hikari, autoCommit);
        } catch (SQLException | RuntimeException e) {
            try (connection) {
                throw e;
            }
        }
    }

    /** Runs the pool's first statement, in which a question mark is no parameter. */
    void initialize(@Nullable String sql) throws SQLException {
        if (sql != null) {
            limit((int) SILENCE.toMillis());
            try (Statement statement = driver.createStatement()) {
                statement.execute(sql);
            }
        }
    }

    /** Returns the connection as the pool has given it. */
    public Connection connection() {
        return connection;
    }

    /** Like {@link #query}, for statements whose rows don't matter. */
    public void execute(Duration patience, String sql, @Nullable Object... values) throws SQLException {
        query(patience, row -> true, sql, values);
    }

    /** Runs statements, and returns their rows. If the server is silent for too long, the connection is lost. */
    public <T> List<T> query(Duration patience, RowReader<T> reader, String sql, @Nullable Object... values)
            throws SQLException {
        limit((int) Math.min(patience.toMillis(), Integer.MAX_VALUE));
        try (PreparedStatement statement = driver.prepareStatement(sql)) {
            statement.setFetchSize(0);
            for (int i = 0; i < values.length; i++) {
                statement.setObject(i + 1, values[i]);
            }
            List<T> rows = new ArrayList<>();
            boolean hasRows = statement.execute();
            while (hasRows || statement.getUpdateCount() >= 0) {
                while (hasRows && statement.getResultSet().next()) {
                    rows.add(reader.read(statement.getResultSet()));
                }
                hasRows = statement.getMoreResults();
            }
            return rows;
        } finally {
            limit(usualTimeout);
        }
    }

    /** Does nothing on a closed connection, whose next call tells more than this one could. */
    private void limit(int millis) {
        try {
            driver.setNetworkTimeout(Runnable::run, millis);
        } catch (SQLException e) {
            abort();
        }
    }

    /** Returns whether the session is in a transaction that has had an error. */
    public boolean isInFailedTransaction() {
        return driver.getTransactionState() == TransactionState.FAILED;
    }

    /** Returns whether the pool has taken its connection back, as Hikari does at some errors. It closes it later. */
    public boolean isEvicted() {
        try {
            return connection.isClosed() && isOpen();
        } catch (SQLException e) {
            return true;
        }
    }

    /**
     * Returns whether a COPY is open, behind which any statement would wait for ever. The driver tells that only by
     * waiting, and an interrupt ends that wait. In a transaction, this call sends and reads nothing.
     */
    public boolean isCopying() {
        if (driver.getTransactionState() == TransactionState.IDLE) {
            return false;
        }
        Thread.currentThread().interrupt();
        try {
            driver.getQueryExecutor().processNotifies();
            return false;
        } catch (SQLException e) {
            return e.getCause() instanceof InterruptedException;
        } finally {
            Thread.interrupted();
        }
    }

    /** Returns false once the connection is known to be lost. */
    public boolean isOpen() {
        return !isAborted;
    }

    /** Rolls back, and returns whether the connection can be used again. A read-only session is ended. */
    public boolean recover(Duration patience, boolean isReadOnly) {
        if (isEvicted() || isCopying()) {
            return false;
        }
        try {
            if (driver.getTransactionState() != TransactionState.IDLE) {
                execute(patience, Sql.ROLLBACK);
            }
            if (isReadOnly) {
                execute(patience, Sql.END_READ_ONLY_SESSION);
            }
            return !isReadOnly && isOpen() && !driver.isClosed();
        } catch (SQLException e) {
            return false;
        }
    }

    public int backendPid() {
        return driver.getBackendPID();
    }

    /** Returns the channels of the notifications that have come, or that come first within this time. */
    public List<String> awaitNotifications(Duration patience) throws SQLException {
        PGNotification[] notifications = driver.getNotifications((int) patience.toMillis());
        return notifications == null
                ? List.of()
                : Arrays.stream(notifications).map(PGNotification::getName).toList();
    }

    /** Gives up a connection that is in no transaction. */
    public void release() {
        try {
            driver.setAutosave(usualAutosave);
            connection.setAutoCommit(usualAutoCommit);
            connection.close();
        } catch (SQLException | RuntimeException e) {
            discard();
        }
    }

    /** Closes the socket, which fails a call that is running. The owner must still {@link #discard} the link. */
    public void abort() {
        isAborted = true;
        try {
            driver.abort(Runnable::run);
        } catch (SQLException e) {
            // The driver throws only for a missing executor.
        }
    }

    /** Closes the connection, and frees its place in the pool. */
    public void discard() {
        abort();
        try (connection) {
            if (hikari != null) {
                hikari.evict(connection);
            }
        } catch (SQLException | RuntimeException e) {
            // This is how a pool learns that a connection is closed.
        }
    }
}
