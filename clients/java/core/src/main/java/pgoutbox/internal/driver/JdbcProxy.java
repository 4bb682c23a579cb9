package pgoutbox.internal.driver;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.CallableStatement;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.Statement;
import java.sql.Wrapper;
import java.util.Objects;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** Stands for one JDBC object. It wraps the objects that lead from there to the connection, so that none escapes. */
abstract class JdbcProxy implements InvocationHandler {
    private static final Set<Class<?>> WRAPPED = Set.of(
            Statement.class, PreparedStatement.class, CallableStatement.class, ResultSet.class, DatabaseMetaData.class);
    private static final Set<String> TAKING_SQL = Set.of(
            "prepareStatement",
            "prepareCall",
            "addBatch",
            "execute",
            "executeQuery",
            "executeUpdate",
            "executeLargeUpdate");
    private static final Set<String> WRITING_ROWS = Set.of("insertRow", "updateRow", "deleteRow");

    final Object target;

    /** The proxy that has returned this one. A connection has none. */
    private final @Nullable Object parent;

    private @Nullable Object connection;

    JdbcProxy(Object target, @Nullable Object parent) {
        this.target = target;
        this.parent = parent;
    }

    /** Handles a method of JDBC, mostly by {@link #forward}. */
    abstract @Nullable Object intercept(Object proxy, Method method, Object[] arguments) throws Throwable;

    /** Returns the handler for an object that this one's target has returned. */
    abstract JdbcProxy child(Object childTarget, Object proxy);

    final Connection asConnection(Class<?>... interfaces) {
        connection = Proxy.newProxyInstance(JdbcProxy.class.getClassLoader(), interfaces, this);
        return (Connection) connection;
    }

    /** Returns the SQL that a call passes, or null. */
    static @Nullable String sqlOf(Method method, Object[] arguments) {
        return arguments.length > 0 && arguments[0] instanceof String sql && TAKING_SQL.contains(method.getName())
                ? sql
                : null;
    }

    /** Returns whether a call writes through an updatable result. */
    static boolean writesRow(Method method) {
        return WRITING_ROWS.contains(method.getName());
    }

    @Override
    public final @Nullable Object invoke(Object proxy, Method method, Object @Nullable [] given) throws Throwable {
        Object[] arguments = given == null ? new Object[0] : given;
        String name = method.getName();
        if (name.equals("equals")) {
            return proxy == arguments[0];
        } else if (name.equals("hashCode")) {
            return System.identityHashCode(proxy);
        } else if (name.equals("toString")) {
            return "guarded " + target;
        } else if (name.equals("getConnection")) {
            return connection;
        } else if (name.equals("getStatement") && parent instanceof Statement) {
            return parent;
        } else if (method.getDeclaringClass() == Wrapper.class && ((Class<?>) arguments[0]).isInstance(proxy)) {
            return name.equals("unwrap") ? proxy : true;
        }
        return intercept(proxy, method, arguments);
    }

    final @Nullable Object forward(Object proxy, Method method, Object[] arguments) throws Throwable {
        Object result;
        try {
            result = method.invoke(target, arguments);
        } catch (InvocationTargetException e) {
            throw Objects.requireNonNull(e.getCause());
        }
        // getObject() returns a cursor's rows.
        Class<?> type = result instanceof ResultSet && method.getName().equals("getObject")
                ? ResultSet.class
                : method.getReturnType();
        if (result == null || !WRAPPED.contains(type)) {
            return result;
        }
        JdbcProxy child = child(result, proxy);
        child.connection = connection;
        return Proxy.newProxyInstance(JdbcProxy.class.getClassLoader(), new Class<?>[] {type}, child);
    }
}
