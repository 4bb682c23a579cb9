package pgoutbox.internal.worker;

import java.sql.SQLException;
import java.util.List;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.driver.Link;
import pgoutbox.internal.driver.Pool;

/** The connection for a worker's own statements. It connects when it is needed. */
final class ControlConnection {
    private final Pool pool;
    private volatile @Nullable Link link;

    /** An error that only an administrator can cure. Its message is the remedy. */
    static final class SetupException extends SQLException {
        SetupException(String remedy, SQLException cause) {
            super(remedy, cause.getSQLState(), cause);
        }
    }

    ControlConnection(Pool pool) {
        this.pool = pool;
    }

    void execute(String sql, Object... values) throws SQLException {
        query(row -> true, sql, values);
    }

    /** After an error, {@link #isOpen} tells whether the server has merely refused the statement. */
    <T> List<T> query(Link.RowReader<T> reader, String sql, Object... values) throws SQLException {
        Link used = link;
        if (used == null) {
            used = pool.keep();
            link = used;
        }
        try {
            return used.query(Link.SILENCE, reader, sql, values);
        } catch (SQLException e) {
            boolean isReadOnly = SqlStates.READ_ONLY_TRANSACTION.equals(e.getSQLState());
            if (!SqlStates.isAnswer(e) || !used.recover(Link.SILENCE, isReadOnly)) {
                link = null;
                used.discard();
                pool.closeIdle();
            }
            throw e;
        }
    }

    boolean isOpen() {
        return link != null;
    }

    /** Fails unless the database has all functions of a worker, and the role may call them. */
    boolean mayListen() throws SQLException {
        try {
            return query(row -> row.getBoolean(1), Sql.MAY_LISTEN).get(0);
        } catch (SQLException e) {
            throw isOpen() ? explained(e) : e;
        }
    }

    private SQLException explained(SQLException e) throws SQLException {
        return switch (SqlStates.of(e)) {
            case SqlStates.UNDEFINED_FUNCTION ->
                new SetupException(
                        "the database's outbox is too old, because this library needs 2.0.0 or newer. "
                                + "Install the new version of outbox and run \"ALTER EXTENSION outbox UPDATE\". "
                                + "With the kit, run the new outbox-source.sql.",
                        e);
            case SqlStates.INVALID_SCHEMA_NAME ->
                new SetupException("the database has no outbox. Create the extension there, or install the kit.", e);
            case SqlStates.INSUFFICIENT_PRIVILEGE -> {
                String role =
                        query(row -> row.getString(1), Sql.ROLE_AS_LITERAL).get(0);
                yield new SetupException(
                        "its role may not call all functions of a worker. As the role that installed outbox, "
                                + "run \"SELECT outbox.grant_consumer(" + role + ")\".",
                        e);
            }
            default -> e;
        };
    }

    /** Any thread may call this. */
    void abort() {
        Link used = link;
        if (used != null) {
            used.abort();
        }
    }

    void close() {
        Link used = link;
        link = null;
        if (used != null) {
            used.release();
        }
    }
}
