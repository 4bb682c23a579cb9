package pgoutbox.internal.worker;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicBoolean;
import org.slf4j.event.Level;
import pgoutbox.internal.core.GiveBack;
import pgoutbox.internal.core.Log;

/**
 * Runs a queue, once. The control loop receives messages into the backlog, gives them back, and watches the attempts.
 * Each slot takes a batch from the backlog, and runs its attempts on a connection of the pool. So no slot waits for
 * receive() while there is work. A single message is a batch of one.
 */
public final class Worker {
    /** The time that a stopping worker has to give its messages back. */
    private static final Duration LAST_GIVE_BACKS = Duration.ofSeconds(3);

    /** Limits the wait for what should end by itself, such as a slot whose pool ignores interrupts. */
    private static final Duration LONGEST_WAIT = Duration.ofSeconds(15);

    final Config config;
    final Log log;
    final Backlog backlog;
    final ScheduledThreadPoolExecutor timer;
    final Watchdog watchdog;
    final Chores chores = new Chores();
    final BatchPause pause = new BatchPause();
    final Alarm alarm = new Alarm();

    /** Whether the queue may have a message that is due. */
    final AtomicBoolean mayHaveMessage = new AtomicBoolean(true);

    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch slotsEnded;
    private final CountDownLatch controlEnded = new CountDownLatch(1);
    private final List<Slot> slots = new ArrayList<>();
    private final Control control;
    private volatile boolean isAlive = true;

    private Worker(Config config) {
        this.config = config;
        this.log = new Log(config.queue());
        this.backlog = new Backlog(config.concurrency());
        this.timer =
                new ScheduledThreadPoolExecutor(1, work -> Threads.create(threadName(config, "timer"), true, work));
        this.timer.setRemoveOnCancelPolicy(true);
        this.watchdog = new Watchdog(timer);
        this.slotsEnded = new CountDownLatch(config.concurrency());
        this.control = new Control(this);
    }

    public static Worker start(Config config, boolean isFirstStart) {
        Rivals.enter(config, isFirstStart);
        Worker worker = new Worker(config);
        worker.log.write(Level.INFO, "the worker has started, with a concurrency of " + config.concurrency(), null);
        for (int i = 1; i <= config.concurrency(); i++) {
            Slot slot = new Slot(worker);
            worker.slots.add(slot);
            worker.spawn(Integer.toString(i), false, slot::run, worker.slotsEnded);
        }
        // It may still be connecting after the stop, so it must not keep the JVM alive.
        worker.spawn("control", true, worker.control::run, worker.controlEnded);
        return worker;
    }

    private void spawn(String name, boolean isDaemon, Runnable work, CountDownLatch ended) {
        Runnable counted = () -> {
            try {
                work.run();
            } finally {
                ended.countDown();
            }
        };
        Threads.create(threadName(config, name), isDaemon, counted).start();
    }

    private static String threadName(Config config, String name) {
        return "outbox-" + config.queue() + "-" + name;
    }

    /** A second caller waits for the first. */
    public synchronized void stop() {
        if (!isAlive) {
            return;
        }
        stopping.countDown();
        backlog.close();
        alarm.ring();
        slots.forEach(Slot::endWaitForPool);
        if (!Threads.await(slotsEnded, config.stopGrace())) {
            watchdog.interruptAll();
            Threads.await(slotsEnded, LONGEST_WAIT);
        }
        control.finish();
        if (!Threads.await(controlEnded, LAST_GIVE_BACKS)) {
            control.abandon();
        }
        timer.shutdownNow();
        if (!chores.isEmpty() || controlEnded.getCount() > 0) {
            log.write(
                    Level.WARN, "the worker may not have given all messages back: they return after their lease", null);
        }
        Rivals.leave(config);
        isAlive = false;
        log.write(Level.INFO, "the worker has stopped", null);
    }

    public boolean isAlive() {
        return isAlive;
    }

    public boolean isReady() {
        return control.isReady() && !isStopping();
    }

    public boolean isStopping() {
        return stopping.getCount() == 0;
    }

    /** Returns early when the worker stops. */
    void sleep(Duration duration) {
        Threads.await(stopping, duration);
    }

    /** Has the control loop call receive(), as soon as the backlog has room. */
    void look() {
        mayHaveMessage.set(true);
        alarm.ring();
    }

    /** Has the control loop give the messages back, in one call. */
    void giveBack(List<GiveBack> messages) {
        if (!messages.isEmpty()) {
            chores.keep(new Chores.Call(messages, 0, Deadline.now()));
            alarm.ring();
        }
    }

    /** Has the control loop end the attempt's session, if its transaction lasts. */
    void terminate(SlotAttempt attempt) {
        chores.addTerminations(attempt.key);
        alarm.ring();
    }
}
