package pgoutbox.internal.worker;

import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import org.jspecify.annotations.Nullable;
import org.slf4j.event.Level;
import pgoutbox.internal.core.Log;
import pgoutbox.internal.core.Sql;
import pgoutbox.internal.core.SqlStates;
import pgoutbox.internal.driver.Link;
import pgoutbox.internal.driver.Pool;

/** Wakes the workers that share its connection. Nothing here is an error, because they also poll. */
final class Listener {
    /** It is well below the 30 seconds after which the server ends the session of a silent listener. */
    private static final Duration RENEWAL = Duration.ofSeconds(10);

    private static final Duration FIRST_RETRY = Duration.ofMillis(500);

    /** Nothing can end the driver's wait for notifications, so a new member waits for up to this time. */
    private static final Duration LONGEST_WAIT = Duration.ofMillis(200);

    /** The listeners of the process, by their pools. It also guards the changes of their members. */
    private static final Map<Object, Listener> RUNNING = new HashMap<>();

    private final Pool source;
    private final List<Member> members = new CopyOnWriteArrayList<>();
    private final Alarm alarm = new Alarm();
    private final CountDownLatch ended = new CountDownLatch(1);
    private volatile Deadline renewAt = Deadline.now();
    private volatile boolean isStopped;
    private volatile @Nullable Link link;
    private Duration retry = FIRST_RETRY;

    /** A worker's share of a listener. */
    final class Member {
        private final String queue;
        private final Runnable wake;

        /** It is empty while the worker can only poll. */
        private volatile String channel = "";

        private Member(String queue, Runnable wake) {
            this.queue = queue;
            this.wake = wake;
        }

        boolean isListening() {
            return !channel.isEmpty();
        }

        /** Wakes the worker after a change: a message may have come while nobody listened, or it must poll more. */
        private void tune(String newChannel) {
            if (!channel.equals(newChannel)) {
                channel = newChannel;
                wake.run();
            }
        }

        void leave() {
            synchronized (RUNNING) {
                members.remove(this);
                if (!members.isEmpty()) {
                    return;
                }
                RUNNING.remove(source.identity());
            }
            stop();
        }
    }

    private Listener(Pool source) {
        this.source = source;
    }

    static Member join(Pool source, String queue, Runnable wake) {
        synchronized (RUNNING) {
            Listener listener = RUNNING.computeIfAbsent(source.identity(), identity -> new Listener(source));
            Member member = listener.new Member(queue, wake);
            listener.members.add(member);
            if (listener.members.size() == 1) {
                Threads.create("outbox-listener", true, listener::run).start();
            } else {
                listener.renewAt = Deadline.now();
                listener.alarm.ring();
            }
            return member;
        }
    }

    /** Waits only briefly, because nothing ends a thread that is connecting. */
    private void stop() {
        isStopped = true;
        alarm.ring();
        Link used = link;
        if (used != null) {
            used.abort();
        }
        Threads.await(ended, LONGEST_WAIT);
    }

    private void run() {
        while (!isStopped) {
            try {
                listen();
            } catch (SQLException | RuntimeException e) {
                members.forEach(
                        member -> new Log(member.queue).write(Level.DEBUG, "the worker cannot listen, and polls", e));
            } finally {
                members.forEach(member -> member.tune(""));
            }
            alarm.sleep(retry);
            retry = Durations.min(retry.multipliedBy(2), RENEWAL);
        }
        ended.countDown();
    }

    /** Returns when its connection is of no more use, as behind a pooler. No pool may get a session that listens. */
    private void listen() throws SQLException {
        Link used = source.keep();
        link = used;
        try {
            while (!isStopped && renew(used)) {
                retry = FIRST_RETRY;
                while (!renewAt.hasPassed()) {
                    List<String> channels = used.awaitNotifications(LONGEST_WAIT);
                    members.stream()
                            .filter(member -> channels.contains(member.channel))
                            .forEach(member -> member.wake.run());
                }
            }
        } finally {
            used.discard();
        }
    }

    /** Returns whether any member listens. */
    private boolean renew(Link used) throws SQLException {
        renewAt = Deadline.in(RENEWAL);
        for (Member member : members) {
            member.tune(channelOf(used, member.queue));
        }
        return members.stream().anyMatch(Member::isListening);
    }

    private static String channelOf(Link used, String queue) throws SQLException {
        try {
            Link.RowReader<String> channel = row -> Objects.requireNonNullElse(row.getString(1), "");
            return used.query(Link.SILENCE, channel, Sql.LISTEN, queue, used.backendPid())
                    .get(0);
        } catch (SQLException e) {
            // A missing queue or privilege must not end the connection of the others.
            if (SqlStates.of(e).startsWith("42")) {
                return "";
            }
            throw e;
        }
    }
}
