package pgoutbox.internal.driver;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.jspecify.annotations.Nullable;

/** The application's pool. */
public final class Pool {
    private final DataSource source;
    private final @Nullable Hikari hikari;

    public Pool(DataSource source) {
        this.source = source;
        this.hikari = hikariBehind(source);
    }

    private static @Nullable Hikari hikariBehind(DataSource source) {
        try {
            return Hikari.behind(source);
        } catch (SQLException | LinkageError | UnsupportedOperationException e) {
            return null;
        }
    }

    /** Returns the most connections, as far as that is known. */
    public int size() {
        return hikari == null ? Integer.MAX_VALUE : hikari.size();
    }

    /** Is equal for two views of one pool. */
    public Object identity() {
        return hikari == null ? source : hikari.source();
    }

    /** Is equal for two pools that are known to lead to one database. */
    public Object database() {
        return hikari == null ? source : hikari.database();
    }

    /** Returns a connection for attempts. An interrupt ends the wait for it. */
    public Link borrow() throws SQLException {
        return Link.of(source.getConnection(), hikari, false);
    }

    /** Returns a connection in auto-commit mode to keep. If it can, it takes no place in the pool. */
    public Link keep() throws SQLException {
        Connection own = hikari == null ? null : hikari.connectBeside();
        if (hikari == null || own == null) {
            return Link.of(source.getConnection(), hikari, true);
        }
        Link link = Link.of(own, null, true);
        try {
            link.initialize(hikari.initSql());
        } catch (SQLException e) {
            link.discard();
            throw e;
        }
        return link;
    }

    /** After one connection has died, trying each of the others would take long. */
    public void closeIdle() {
        if (hikari != null) {
            hikari.closeIdle();
        }
    }
}
