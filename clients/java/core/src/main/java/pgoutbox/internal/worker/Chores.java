package pgoutbox.internal.worker;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import pgoutbox.internal.core.GiveBack;

/** The calls that slots leave to the control loop. Each is kept until it succeeds. */
final class Chores {
    private final List<Long> terminations = new ArrayList<>();
    private final List<Call> giveBacks = new ArrayList<>();

    /** One call of give_back_many(). */
    record Call(List<GiveBack> messages, int failures, Deadline dueAt) {}

    synchronized void addTerminations(long... keys) {
        Arrays.stream(keys).forEach(terminations::add);
    }

    synchronized long[] takeTerminations() {
        long[] keys = terminations.stream().mapToLong(Long::longValue).toArray();
        terminations.clear();
        return keys;
    }

    synchronized void keep(Call call) {
        giveBacks.add(call);
    }

    /** Removes and returns the calls that are due. */
    synchronized List<Call> takeGiveBacks() {
        List<Call> due = new ArrayList<>();
        giveBacks.removeIf(call -> call.dueAt().hasPassed() && due.add(call));
        return due;
    }

    synchronized boolean isEmpty() {
        return terminations.isEmpty() && giveBacks.isEmpty();
    }
}
