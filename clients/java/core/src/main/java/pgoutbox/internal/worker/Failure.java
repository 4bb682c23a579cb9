package pgoutbox.internal.worker;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import pgoutbox.ParkException;
import pgoutbox.RetryAfterException;
import pgoutbox.SnoozeException;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.core.Verdict;

/**
 * What the worker knows of an attempt's error.
 *
 * @param error is safe to log
 */
record Failure(Throwable error, Verdict verdict, boolean isDeadlock, boolean isReadOnly) {
    /** The queue keeps 1,000 characters. */
    private static final int LONGEST_TEXT = 2000;

    private static final int MOST_CAUSES = 1000;

    /** Reads an error and its causes. Their methods are the application's code, which can throw. */
    static Failure of(Throwable error) {
        try {
            return inspect(error);
        } catch (RuntimeException | Error e) {
            return inspect(new IllegalStateException(
                    "the handler has thrown a " + error.getClass().getName() + " that cannot be read"));
        }
    }

    private static Failure inspect(Throwable error) {
        List<Throwable> all = withCauses(error);
        Set<String> states = all.stream().map(SqlStates::of).collect(Collectors.toSet());
        return new Failure(
                error,
                verdictOf(all),
                states.contains(SqlStates.DEADLOCK_DETECTED),
                states.contains(SqlStates.READ_ONLY_TRANSACTION));
    }

    /** Returns the error, its causes, and then what they have suppressed. */
    private static List<Throwable> withCauses(Throwable error) {
        Set<Throwable> seen = Collections.newSetFromMap(new IdentityHashMap<>());
        List<Throwable> all = new ArrayList<>();
        Deque<Throwable> open = new ArrayDeque<>(List.of(error));
        while (!open.isEmpty() && all.size() < MOST_CAUSES) {
            Throwable next = open.removeFirst();
            if (seen.add(next)) {
                all.add(next);
                Optional.ofNullable(next.getCause()).ifPresent(open::addFirst);
                open.addAll(Arrays.asList(next.getSuppressed()));
            }
        }
        return all;
    }

    private static Verdict verdictOf(List<Throwable> all) {
        String text = textOf(all);
        Duration snooze = null;
        boolean hasOtherError = false;
        for (Throwable each : all) {
            if (each instanceof RetryAfterException retry) {
                return new Verdict(Verdict.Outcome.RETRY, text, retry.delay());
            } else if (each instanceof ParkException) {
                return new Verdict(Verdict.Outcome.PARK, text, null);
            } else if (each instanceof SnoozeException snoozing) {
                snooze = snoozing.delay();
            } else if (each.getCause() == null) {
                hasOtherError = true;
            }
        }
        return snooze != null && !hasOtherError
                ? new Verdict(Verdict.Outcome.SNOOZE, null, snooze)
                : new Verdict(Verdict.Outcome.RETRY, text, null);
    }

    private static String textOf(List<Throwable> all) {
        StringBuilder text = new StringBuilder();
        for (Throwable each : all) {
            String part = each.toString();
            if (text.length() < LONGEST_TEXT && text.indexOf(part) < 0) {
                text.append(text.isEmpty() ? "" : ": ").append(part);
            }
        }
        text.setLength(Math.min(text.length(), LONGEST_TEXT));
        // The encoder replaces half a character.
        return new String(text.toString().getBytes(StandardCharsets.UTF_8), StandardCharsets.UTF_8).replace('\0', '?');
    }
}
