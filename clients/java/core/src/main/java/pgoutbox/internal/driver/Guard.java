package pgoutbox.internal.driver;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** Leads each call of a handler's connection, and of its statements and results, through a {@link Seal}. */
public final class Guard extends JdbcProxy {
    /** Frameworks make these calls when they clean up, so a refusal would only hide the real error. */
    private static final Set<String> CLEANING = Set.of(
            "close", "getWarnings", "clearWarnings", "clearBatch", "clearParameters", "cancel", "releaseSavepoint");

    private final Seal seal;
    private final Savepoints savepoints;

    /** Lets {@code unwrap()} find a guarded connection behind a framework's wrappers. */
    public interface Guarded {}

    private Guard(Object target, @Nullable Object parent, Seal seal, Savepoints savepoints) {
        super(target, parent);
        this.seal = seal;
        this.savepoints = savepoints;
    }

    public static Connection around(Connection connection, Seal seal, Savepoints savepoints) {
        return new Guard(connection, null, seal, savepoints).asConnection(Connection.class, Guarded.class);
    }

    /** Returns whether a connection is this guarded one, or a wrapper of it. */
    public static boolean leadsTo(Connection connection, Connection guarded) throws SQLException {
        return connection.isWrapperFor(Guarded.class) && guarded.equals(connection.unwrap(Guarded.class));
    }

    @Override
    JdbcProxy child(Object childTarget, Object proxy) {
        return new Guard(childTarget, proxy, seal, savepoints);
    }

    @Override
    @Nullable
    Object intercept(Object proxy, Method method, Object[] arguments) throws Throwable {
        if (method.getName().equals("isClosed") && seal.isOver()) {
            return true;
        }
        return proxy instanceof Connection ? onConnection(proxy, method, arguments) : pass(proxy, method, arguments);
    }

    private @Nullable Object onConnection(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        switch (name) {
            case "getAutoCommit", "isReadOnly", "isClosed" -> {
                return false;
            }
            case "close", "setAutoCommit", "setReadOnly", "beginRequest", "endRequest" -> {
                // The worker owns these.
            }
            case "commit" -> seal.commit();
            case "rollback" -> {
                if (arguments.length == 0) {
                    seal.rollBack();
                } else {
                    rollBackTo(proxy, method, arguments);
                }
            }
            case "setSchema" -> throw seal.refuse(SqlRules.outlasts("setSchema()", "use SET LOCAL search_path"));
            case "abort", "setCatalog", "setClientInfo", "setHoldability", "setNetworkTimeout", "setTypeMap" ->
                throw seal.refuse(SqlRules.outlasts(name + "()", "configure the pool, or use SET LOCAL"));
            default -> {
                return pass(proxy, method, arguments);
            }
        }
        return null;
    }

    private void rollBackTo(Object proxy, Method method, Object[] arguments) throws Throwable {
        pass(proxy, method, arguments);
        if (savepoints.coversAnotherThread(arguments[0])) {
            throw seal.refuse("the rollback of a savepoint covers a statement of another thread: "
                    + "use the transaction on one thread while a savepoint is open");
        }
    }

    private @Nullable Object pass(Object proxy, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        String sql = sqlOf(method, arguments);
        String objection = sql == null ? null : SqlRules.objectionTo(sql);
        if (objection != null) {
            throw seal.refuse(objection);
        }
        if (name.equals("setSavepoint") || (sql != null && SqlRules.setsSavepoint(sql))) {
            savepoints.prepare();
        }
        if (!CLEANING.contains(name)) {
            seal.enter();
        } else if (!seal.tryEnter()) {
            return null;
        }
        Object result = null;
        try {
            result = forward(proxy, method, arguments);
            return result;
        } finally {
            note(method, arguments, result);
            seal.leave();
        }
    }

    private void note(Method method, Object[] arguments, @Nullable Object result) {
        String name = method.getName();
        switch (name) {
            case "unwrap" -> seal.expose();
            case "addBatch" -> seal.noteBatch(this, true);
            case "clearBatch", "executeBatch", "executeLargeBatch" -> seal.noteBatch(this, false);
            case "releaseSavepoint" -> savepoints.noteReleased(arguments[0]);
            default -> {
                if (result instanceof Savepoint) {
                    savepoints.noteSet(result);
                }
            }
        }
        if (name.startsWith("execute") || writesRow(method) || name.equals("unwrap")) {
            seal.noteStatement();
            savepoints.noteStatement();
        }
    }
}
