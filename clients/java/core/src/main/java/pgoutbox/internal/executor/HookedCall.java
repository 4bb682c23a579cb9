package pgoutbox.internal.executor;

import java.sql.Connection;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;
import pgoutbox.Hook;
import pgoutbox.Message;
import pgoutbox.internal.driver.Seal;

/** One call of a hook. It succeeds only if both the hook and its inner call do. */
final class HookedCall implements Hook.Next {
    private final Hook.Next inner;
    private final Seal seal;
    private final AtomicBoolean isSpent = new AtomicBoolean();
    private volatile boolean hasSucceeded;
    private volatile @Nullable Throwable failure;

    private HookedCall(Hook.Next inner, Seal seal) {
        this.inner = inner;
        this.seal = seal;
    }

    static Hook.Next around(Hook.Next inner, Hook hook, Connection connection, List<Message> messages, Seal seal) {
        return () -> new HookedCall(inner, seal).run(hook, connection, messages);
    }

    private void run(Hook hook, Connection connection, List<Message> messages) throws Exception {
        try {
            hook.around(connection, messages, this);
        } finally {
            isSpent.set(true);
        }
        if (failure instanceof Exception swallowed) {
            throw swallowed;
        } else if (failure instanceof Error swallowed) {
            throw swallowed;
        } else if (!hasSucceeded) {
            throw seal.refuse("a hook has returned without the result of next.proceed()");
        }
    }

    @Override
    public void proceed() throws Exception {
        if (isSpent.getAndSet(true)) {
            throw seal.refuse("a hook may call next.proceed() only once, and before it returns");
        }
        try {
            inner.proceed();
            hasSucceeded = true;
        } catch (Exception | Error e) {
            failure = e;
            throw e;
        }
    }
}
