package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.driver.Link;

/** Knows the running attempts, and interrupts those whose transactions are over, so that they keep no slot. */
final class Watchdog {
    /** The age at which an attempt is first checked, and the time between checks. */
    private static final Duration INTERVAL = Duration.ofSeconds(1);

    /** Lets a handler report the SQL error that has ended its transaction. */
    private static final Duration GRACE = Duration.ofMillis(200);

    private final ScheduledThreadPoolExecutor timer;
    private final Map<SlotAttempt, Deadline> nextChecks = new HashMap<>();
    private boolean isGraceOver;

    Watchdog(ScheduledThreadPoolExecutor timer) {
        this.timer = timer;
    }

    synchronized void add(SlotAttempt attempt) {
        nextChecks.put(attempt, Deadline.in(INTERVAL));
        if (isGraceOver) {
            attempt.interrupt(Interruption.STOP);
        }
    }

    synchronized void remove(SlotAttempt attempt) {
        nextChecks.remove(attempt);
    }

    /** Also interrupts the attempts that begin later. */
    synchronized void interruptAll() {
        isGraceOver = true;
        nextChecks.keySet().forEach(attempt -> attempt.interrupt(Interruption.STOP));
    }

    synchronized void interruptBatches() {
        for (SlotAttempt attempt : nextChecks.keySet()) {
            if (attempt.messages.size() > 1 && !attempt.isCommitting()) {
                attempt.interrupt(Interruption.SIBLING);
            }
        }
    }

    /** Returns the attempts to check now. */
    synchronized List<SlotAttempt> due() {
        List<SlotAttempt> due = nextChecks.entrySet().stream()
                .filter(check -> check.getValue().hasPassed())
                .map(Map.Entry::getKey)
                .toList();
        due.forEach(attempt -> nextChecks.put(attempt, Deadline.in(INTERVAL)));
        return due;
    }

    /** Takes the idle time of the attempt's transaction, or null if that is over. */
    @SuppressWarnings("FutureReturnValueIgnored") // The task cannot fail.
    void judge(SlotAttempt attempt, @Nullable Duration idle) {
        boolean isWaiting = attempt.isCommitting() || attempt.seal.waiting().compareTo(Link.SILENCE) > 0;
        if (idle == null || (isWaiting && idle.compareTo(Link.SILENCE) > 0)) {
            // The answer to a commit waits for the next attempt's begin.
            Duration grace = attempt.isCommitting() ? Slot.ANSWER_TIMEOUT : GRACE;
            timer.schedule(() -> attempt.interrupt(Interruption.LOST), grace.toNanos(), TimeUnit.NANOSECONDS);
        }
    }
}
