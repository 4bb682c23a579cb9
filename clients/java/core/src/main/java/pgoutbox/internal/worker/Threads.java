package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** Makes threads that inherit no thread-local values, and waits for them. */
public final class Threads {
    private Threads() {}

    /** It is a daemon, so that a handler that ignores its interrupt does not keep the JVM alive. */
    public static Thread forHandler(Runnable work) {
        return create(Thread.currentThread().getName() + "-handler", true, work);
    }

    static Thread create(String name, boolean isDaemon, Runnable work) {
        Thread thread = new Thread(null, work, name, 0, false);
        thread.setDaemon(isDaemon);
        return thread;
    }

    /** Returns whether the latch has opened in time. An interrupt does not end the wait, and stays set. */
    static boolean await(CountDownLatch latch, Duration patience) {
        Deadline deadline = Deadline.in(patience);
        boolean isInterrupted = false;
        try {
            while (true) {
                try {
                    return latch.await(deadline.left().toNanos(), TimeUnit.NANOSECONDS);
                } catch (InterruptedException e) {
                    isInterrupted = true;
                }
            }
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
