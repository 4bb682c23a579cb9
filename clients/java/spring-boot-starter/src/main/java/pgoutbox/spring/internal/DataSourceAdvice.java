package pgoutbox.spring.internal;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.jspecify.annotations.Nullable;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.util.ClassUtils;
import pgoutbox.Outbox;

/**
 * Stands before a data source. It lends an attempt's connection to the transaction manager, and guards all other
 * connections that a handler takes. Other code gets the pool's connections as they are.
 */
final class DataSourceAdvice implements MethodInterceptor {
    private final DataSource target;
    private final DataSource guarded;

    @SuppressWarnings("ThreadLocalUsage") // An offer holds for one data source only.
    private final ThreadLocal<Connection> offered = new ThreadLocal<>();

    private DataSourceAdvice(DataSource target) {
        this.target = target;
        this.guarded = Outbox.guard(target);
    }

    /** Returns a proxy of the same type, or the data source itself if no subclass can stand for it. */
    static DataSource advise(DataSource target) {
        boolean isJdkProxy = Proxy.isProxyClass(target.getClass());
        if (directlyOn(target) != null || !(isJdkProxy || canSubclass(ClassUtils.getUserClass(target)))) {
            return target;
        }
        ProxyFactory factory = new ProxyFactory(target);
        factory.setProxyTargetClass(!isJdkProxy);
        factory.addAdvice(new DataSourceAdvice(target));
        return (DataSource) factory.getProxy();
    }

    /** A final method would run on the proxy, whose fields are empty. */
    private static boolean canSubclass(Class<?> type) {
        return !Modifier.isFinal(type.getModifiers())
                && !Arrays.stream(type.getDeclaredConstructors())
                        .allMatch(constructor -> Modifier.isPrivate(constructor.getModifiers()))
                && Arrays.stream(type.getMethods())
                        .filter(method -> method.getDeclaringClass() != Object.class)
                        .map(Method::getModifiers)
                        .noneMatch(modifiers -> Modifier.isFinal(modifiers) && !Modifier.isStatic(modifiers));
    }

    private static @Nullable DataSourceAdvice directlyOn(DataSource dataSource) {
        return dataSource instanceof Advised proxy
                        && proxy.getAdvisorCount() > 0
                        && proxy.getAdvisors()[0].getAdvice() instanceof DataSourceAdvice advice
                ? advice
                : null;
    }

    /** Returns the outermost advice that the data source has or wraps, or null. */
    static @Nullable DataSourceAdvice within(DataSource dataSource) {
        try {
            return dataSource.isWrapperFor(DataSourceAdvice.class) ? dataSource.unwrap(DataSourceAdvice.class) : null;
        } catch (SQLException e) {
            throw new IllegalStateException("could not unwrap " + dataSource, e);
        }
    }

    /** Returns the pool behind our proxies and Spring's wrappers. */
    static DataSource poolOf(DataSource dataSource) {
        DataSourceAdvice advice = directlyOn(dataSource);
        if (advice != null) {
            return poolOf(advice.target);
        }
        DataSource inner = dataSource instanceof DelegatingDataSource wrapper ? wrapper.getTargetDataSource() : null;
        return inner != null ? poolOf(inner) : dataSource;
    }

    /** Makes this thread's next {@code getConnection()} return that connection. */
    void offer(Connection connection) {
        offered.set(connection);
    }

    /** Ends the offer, and returns its connection unless that was taken. */
    @Nullable
    Connection withdraw() {
        Connection connection = offered.get();
        offered.remove();
        return connection;
    }

    @Override
    public @Nullable Object invoke(MethodInvocation call) throws Throwable {
        Method method = call.getMethod();
        Object[] arguments = call.getArguments();
        boolean asksForAdvice = arguments.length == 1 && arguments[0] == DataSourceAdvice.class;

        return switch (method.getName()) {
            case "getConnection" ->
                arguments.length == 0 || arguments.length == 2 ? connect(arguments) : call.proceed();
            case "isWrapperFor" -> asksForAdvice || target.isWrapperFor((Class<?>) arguments[0]);
            case "unwrap" -> asksForAdvice ? this : call.proceed();
            default -> call.proceed();
        };
    }

    private Connection connect(Object[] login) throws SQLException {
        Connection lent = withdraw();
        if (lent != null) {
            return lent;
        }
        return login.length == 0
                ? guarded.getConnection()
                : guarded.getConnection((String) login[0], (String) login[1]);
    }
}
