package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.List;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Verdict;

/** Decides what becomes of the messages of an attempt whose transaction is over, and reports that. */
final class Outcomes {
    private final Worker worker;

    Outcomes(Worker worker) {
        this.worker = worker;
    }

    /** Is for an attempt that has neither handled nor failed its messages. */
    void end(SlotAttempt attempt) {
        end(attempt, 0, null);
    }

    private void end(SlotAttempt attempt, int consumed, @Nullable Failure failure) {
        worker.watchdog.remove(attempt);
        attempt.telemetry.end(consumed, failure);
    }

    /** Takes the error of a framework's callback after the commit, if there was one. */
    void committed(SlotAttempt attempt, @Nullable Throwable laterError) {
        Throwable errorOfWhole = attempt.batch.committed();
        worker.backlog.noteHandled();
        if (errorOfWhole != null) {
            worker.log.write(
                    Level.WARN,
                    attempt.batch.first,
                    "a batch has failed, but its messages have passed in smaller parts",
                    errorOfWhole);
        }
        if (laterError != null) {
            log(
                    attempt,
                    Level.ERROR,
                    "the attempt has committed, but the work after its commit has failed",
                    Failure.of(laterError));
        }
        end(attempt, attempt.messages.size(), null);
    }

    void failed(SlotAttempt attempt, Failure failure, boolean isOutcomeUnknown) {
        Interruption interruption = attempt.interruption();
        if ((interruption != null && !interruption.costsAnAttempt()) || excusesDeadlock(attempt, failure)) {
            end(attempt);
            worker.giveBack(attempt.batch.abandon(Verdict.RELEASED));
        } else if (failure.verdict().outcome() == Verdict.Outcome.SNOOZE) {
            worker.giveBack(attempt.batch.abandon(failure.verdict()));
            log(attempt, Level.DEBUG, "the handler snoozes", failure);
            end(attempt);
        } else {
            // Nothing goes back from a part that is halved. Its guilty message will fail again, alone.
            List<GiveBack> given = attempt.batch.failed(failure, interruption != null || isOutcomeUnknown);
            try {
                if (!given.isEmpty()) {
                    logFailure(attempt, failure);
                }
                end(attempt, given.isEmpty() ? 0 : attempt.messages.size(), failure);
            } finally {
                worker.giveBack(given);
            }
        }
    }

    private void logFailure(SlotAttempt attempt, Failure failure) {
        if (failure.verdict().outcome() == Verdict.Outcome.PARK) {
            log(attempt, Level.ERROR, "the handler parks its message", failure);
        } else if (failure.verdict().delay() != null) {
            log(attempt, Level.WARN, "the handler asks for a retry", failure);
        } else {
            log(attempt, Level.ERROR, "the attempt has failed", failure);
        }
    }

    private void log(SlotAttempt attempt, Level level, String text, Failure failure) {
        int size = attempt.messages.size();
        try (Telemetry.OpenScope scope = attempt.telemetry.openScope()) {
            worker.log.write(
                    level,
                    attempt.messages.get(0),
                    size == 1 ? text : text + ", in a batch of " + size,
                    failure.error());
        }
    }

    /** Pauses batches after one has deadlocked. Meanwhile, a single message can be the victim of another process's. */
    private boolean excusesDeadlock(SlotAttempt attempt, Failure failure) {
        boolean isBatch = attempt.messages.size() > 1;
        if (!failure.isDeadlock() || (!isBatch && !worker.pause.isOn())) {
            return false;
        }
        if (isBatch) {
            Duration length = worker.pause.begin();
            worker.watchdog.interruptBatches();
            if (length != null) {
                worker.log.write(
                        Level.WARN,
                        "a batch has deadlocked, so the worker takes single messages for " + length.toSeconds()
                                + " s: sort the rows that a batch writes by their key",
                        failure.error());
            }
        }
        // No message of a batch is guilty, so parking holds only for a single message.
        return failure.verdict().delay() == null
                && (isBatch || failure.verdict().outcome() != Verdict.Outcome.PARK);
    }
}
