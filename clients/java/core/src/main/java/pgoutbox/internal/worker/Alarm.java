package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;

/** Ends the sleep of one thread. If nobody sleeps, it ends the next sleep. */
final class Alarm {
    private final BlockingQueue<Boolean> rings = new ArrayBlockingQueue<>(1);

    void ring() {
        rings.offer(true);
    }

    void sleep(Duration longest) {
        try {
            rings.poll(longest.toNanos(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException e) {
            // Only a stop ends the worker's threads.
        }
    }
}
