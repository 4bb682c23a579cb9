package pgoutbox.internal.driver;

import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.HikariPoolMXBean;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Objects;
import java.util.Properties;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** What the library does better if the pool is Hikari. Nothing else needs Hikari's classes. */
final class Hikari {
    private static final int DEFAULT_SIZE = 10;

    private final HikariDataSource pool;

    private Hikari(HikariDataSource pool) {
        this.pool = pool;
    }

    /** Returns null for another pool. It throws a {@link LinkageError} if the application has no Hikari. */
    static @Nullable Hikari behind(DataSource source) throws SQLException {
        return source.isWrapperFor(HikariDataSource.class) ? new Hikari(source.unwrap(HikariDataSource.class)) : null;
    }

    DataSource source() {
        return pool;
    }

    Object database() {
        return Objects.requireNonNullElse(pool.getJdbcUrl(), pool);
    }

    int size() {
        return pool.getMaximumPoolSize() > 0 ? pool.getMaximumPoolSize() : DEFAULT_SIZE;
    }

    /** Returns a connection like those of the pool, but outside it, or null if only the pool knows how to connect. */
    @Nullable
    Connection connectBeside() throws SQLException {
        if (pool.getJdbcUrl() == null
                || pool.getDataSource() != null
                || pool.getDataSourceClassName() != null
                || hasCredentialsProvider()) {
            return null;
        }
        Properties properties = new Properties();
        properties.setProperty("loginTimeout", "10");
        pool.getDataSourceProperties()
                .forEach((name, value) -> properties.setProperty(name.toString(), value.toString()));
        if (pool.getUsername() != null) {
            properties.setProperty("user", pool.getUsername());
        }
        if (pool.getPassword() != null) {
            properties.setProperty("password", pool.getPassword());
        }
        return DriverManager.getConnection(pool.getJdbcUrl(), properties);
    }

    private boolean hasCredentialsProvider() {
        try {
            return pool.getCredentialsProvider() != null;
        } catch (NoSuchMethodError e) {
            // Spring Boot 3.5 has Hikari 6.
            return false;
        }
    }

    @Nullable
    String initSql() {
        return pool.getConnectionInitSql();
    }

    /** Frees the place of a closed connection, without the warning that Hikari has for a broken one. */
    void evict(Connection connection) {
        pool.evictConnection(connection);
    }

    void closeIdle() {
        HikariPoolMXBean running = pool.getHikariPoolMXBean();
        if (running != null && running.getIdleConnections() > 0) {
            running.softEvictConnections();
        }
    }
}
