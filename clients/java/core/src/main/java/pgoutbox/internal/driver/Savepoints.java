package pgoutbox.internal.driver;

import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;

/** Knows whether the rollback of a savepoint would erase what another thread takes for written. */
final class Savepoints {
    private final IdentityHashMap<Object, Long> setAt = new IdentityHashMap<>();
    private final Map<Thread, Long> usedAt = new HashMap<>();
    private long clock;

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
