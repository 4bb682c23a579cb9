package pgoutbox.internal.driver;

import java.io.PrintWriter;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;
import pgoutbox.spi.Attempt;

/** The view of {@link pgoutbox.Outbox#guard}. */
public final class GuardedDataSource implements DataSource {
    private final DataSource pool;

    private GuardedDataSource(DataSource pool) {
        this.pool = pool;
    }

    public static DataSource of(DataSource pool) {
        return pool instanceof GuardedDataSource ? pool : new GuardedDataSource(Objects.requireNonNull(pool, "pool"));
    }

    @Override
    public Connection getConnection() throws SQLException {
        return guarded(pool.getConnection());
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        return guarded(pool.getConnection(user, password));
    }

    private static Connection guarded(Connection connection) {
        return Scope.current() == null ? connection : new ReadsOnly(connection, null).asConnection(Connection.class);
    }

    private static final class ReadsOnly extends JdbcProxy {
        ReadsOnly(Object target, @Nullable Object parent) {
            super(target, parent);
        }

        @Override
        JdbcProxy child(Object childTarget, Object proxy) {
            return new ReadsOnly(childTarget, proxy);
        }

        @Override
        @Nullable
        Object intercept(Object proxy, Method method, Object[] arguments) throws Throwable {
            Attempt attempt = Scope.current();
            String sql = sqlOf(method, arguments);
            if (attempt != null && (sql != null ? !SqlRules.onlyReads(sql) : writesRow(method))) {
                throw attempt.refuse("a statement that may write bypasses the handler's transaction, so a retry would "
                        + "repeat it: use the handler's own connection, or Outbox.outside() if that is meant");
            }
            return forward(proxy, method, arguments);
        }
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return type.isInstance(this) ? type.cast(this) : pool.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type.isInstance(this) || pool.isWrapperFor(type);
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return pool.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        pool.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return pool.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        pool.setLoginTimeout(seconds);
    }

    @Override
    public java.util.logging.Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return pool.getParentLogger();
    }
}
