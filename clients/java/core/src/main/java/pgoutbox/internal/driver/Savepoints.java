package pgoutbox.internal.driver;

import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/** Keeps the rollback of a savepoint from erasing what another thread or a framework takes for written. */
public final class Savepoints {
    private final Map<Thread, Runnable> preparations = new ConcurrentHashMap<>();
    private final IdentityHashMap<Object, Long> setAt = new IdentityHashMap<>();
    private final Map<Thread, Long> usedAt = new HashMap<>();
    private long clock;

    /** Has {@link #prepare} run this work, on this thread. */
    public void prepareWith(Runnable work) {
        preparations.put(Thread.currentThread(), work);
    }

    /** Comes before each savepoint. */
    void prepare() {
        preparations.getOrDefault(Thread.currentThread(), () -> {}).run();
    }

    synchronized void noteSet(Object savepoint) {
        setAt.put(savepoint, ++clock);
    }

    synchronized void noteReleased(Object savepoint) {
        setAt.remove(savepoint);
    }

    synchronized void noteStatement() {
        if (!setAt.isEmpty()) {
            usedAt.put(Thread.currentThread(), ++clock);
        }
    }

    synchronized boolean coversAnotherThread(Object savepoint) {
        long since = setAt.getOrDefault(savepoint, Long.MAX_VALUE);
        return usedAt.entrySet().stream()
                .anyMatch(use -> use.getValue() > since && !use.getKey().equals(Thread.currentThread()));
    }
}
