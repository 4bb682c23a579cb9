package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.core.Verdict;

/**
 * The messages that were received for one slot. The slot tries the first part in a transaction, and reports the
 * outcome, until no part is left. What a method returns must be given back in one call, or the leases of an
 * aggregate's later messages would look lapsed.
 */
final class Batch {
    final Deadline receivedAt = Deadline.now();
    final Duration lease;
    final Received first;

    private final Deque<List<Received>> parts = new ArrayDeque<>();
    private int uncommitted;
    private @Nullable Throwable firstError;

    Batch(List<Received> messages, Duration lease) {
        this.lease = lease;
        this.first = messages.get(0);
        this.uncommitted = messages.size();
        parts.add(messages);
    }

    boolean isDone() {
        return parts.isEmpty();
    }

    boolean isAtLastPart() {
        return parts.size() == 1;
    }

    List<Received> firstPart() {
        return parts.getFirst();
    }

    /** Returns the batch's first error if all its messages have now passed in spite of it, or null. */
    @Nullable
    Throwable committed() {
        uncommitted -= parts.removeFirst().size();
        return uncommitted == 0 ? firstError : null;
    }

    /** Is for a first part of which a message could not be taken. */
    List<GiveBack> refused() {
        List<Received> part = parts.removeFirst();
        return halve(part) ? List.of() : concat(Verdict.RELEASED.on(part), releaseSuccessors(part));
    }

    /** Returns nothing if it halves the first part. An interrupted part is not halved: each half could hang again. */
    List<GiveBack> failed(Failure failure, boolean isInterruption) {
        List<Received> part = parts.removeFirst();
        Verdict verdict = failure.verdict();
        if (firstError == null) {
            firstError = failure.error();
        }
        if (verdict.delay() != null) {
            return concat(verdict.on(part), abandon(new Verdict(Verdict.Outcome.RELEASE, null, verdict.delay())));
        }
        return !isInterruption && halve(part) ? List.of() : concat(verdict.on(part), releaseSuccessors(part));
    }

    /** Comes before each attempt. The parts that wait for it would lose an attempt when their lease ends. */
    List<GiveBack> releaseLateParts() {
        if (parts.size() < 2 || !receivedAt.plus(lease.dividedBy(2)).hasPassed()) {
            return List.of();
        }
        List<Received> next = parts.removeFirst();
        List<GiveBack> late = abandon(Verdict.RELEASED);
        parts.add(next);
        return late;
    }

    /** Removes all parts. */
    List<GiveBack> abandon(Verdict verdict) {
        List<GiveBack> given = verdict.on(parts.stream().flatMap(List::stream).toList());
        parts.clear();
        return given;
    }

    /** Returns false for a single message. */
    private boolean halve(List<Received> part) {
        if (part.size() == 1) {
            return false;
        }
        int middle = (part.size() + 1) / 2;
        parts.addFirst(part.subList(middle, part.size()));
        parts.addFirst(part.subList(0, middle));
        return true;
    }

    private List<GiveBack> releaseSuccessors(List<Received> failed) {
        Set<List<String>> aggregates = failed.stream().map(Batch::aggregateOf).collect(Collectors.toSet());
        List<Received> successors = new ArrayList<>();
        List<List<Received>> waiting = List.copyOf(parts);
        parts.clear();
        for (List<Received> part : waiting) {
            List<Received> kept = new ArrayList<>();
            part.forEach(message -> (aggregates.contains(aggregateOf(message)) ? successors : kept).add(message));
            if (!kept.isEmpty()) {
                parts.add(kept);
            }
        }
        return Verdict.RELEASED.on(successors);
    }

    private static List<String> aggregateOf(Received message) {
        return List.of(message.aggregateType(), message.aggregateId());
    }

    private static List<GiveBack> concat(List<GiveBack> a, List<GiveBack> b) {
        return Stream.concat(a.stream(), b.stream()).toList();
    }
}
