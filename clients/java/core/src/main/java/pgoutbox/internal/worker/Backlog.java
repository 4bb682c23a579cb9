package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.Iterator;
import java.util.List;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Verdict;

/**
 * The batches that wait for a slot. It grows only while slots finish quickly, so that a slow worker keeps no messages
 * from other processes.
 */
final class Backlog {
    /** The time after which a handled batch counts half towards the number to receive ahead. */
    private static final double HALF_LIFE_NANOS = 100e6;

    /** How long a message may wait for a slot, before other processes should get it. */
    private static final Duration PATIENCE = Duration.ofSeconds(1);

    private final Deque<Batch> batches = new ArrayDeque<>();
    private int freeSlots;
    private boolean isClosed;
    private double handledLately;
    private long decayedAt = System.nanoTime();

    /** With more batches than this, receiving can wait. */
    private int lowWater;

    Backlog(int slots) {
        this.freeSlots = slots;
    }

    synchronized void add(List<Batch> added) {
        for (Batch batch : added) {
            batches.add(batch);
            notify();
        }
    }

    /** Waits for a batch, and counts the caller's slot as busy. It returns null when the worker stops. */
    synchronized @Nullable Batch occupy() {
        while (batches.isEmpty() && !isClosed) {
            try {
                wait();
            } catch (InterruptedException e) {
                // Only a stop ends the worker's threads.
            }
        }
        freeSlots--;
        return isClosed ? null : batches.poll();
    }

    synchronized void vacate() {
        freeSlots++;
    }

    /** Returns a further batch for a busy slot, or null. It leaves enough for the free slots. */
    synchronized @Nullable Batch next() {
        return isClosed || batches.size() <= freeSlots ? null : batches.poll();
    }

    synchronized void noteHandled() {
        handledLately++;
    }

    /** Returns whether it is worth waking the control loop for more batches. */
    synchronized boolean isLow() {
        return batches.size() - freeSlots <= lowWater;
    }

    /** Returns how many batches to receive now: one for each free slot, and as many as were handled lately. */
    synchronized int room(int mostAhead) {
        long now = System.nanoTime();
        handledLately *= Math.pow(0.5, (double) (now - decayedAt) / HALF_LIFE_NANOS);
        decayedAt = now;
        int ahead = Math.min((int) handledLately, mostAhead);
        lowWater = ahead / 2;
        return isLow() ? ahead - (batches.size() - freeSlots) : 0;
    }

    /** Removes the batches that have waited for too long, or all after {@link #close}, and releases their messages. */
    synchronized List<GiveBack> releaseStale() {
        List<GiveBack> released = new ArrayList<>();
        for (Iterator<Batch> each = batches.iterator(); each.hasNext(); ) {
            Batch batch = each.next();
            if (isClosed || batch.receivedAt.plus(PATIENCE).hasPassed()) {
                released.addAll(batch.abandon(Verdict.RELEASED));
                each.remove();
            }
        }
        return released;
    }

    synchronized void close() {
        isClosed = true;
        notifyAll();
    }
}
