package pgoutbox.internal.executor;

import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.slf4j.event.Level;
import pgoutbox.Hook;
import pgoutbox.internal.core.CloudEvents;
import pgoutbox.internal.core.Log;
import pgoutbox.internal.core.Payloads;
import pgoutbox.internal.core.Received;
import pgoutbox.internal.driver.Seal;

/** Finds the handlers of messages, and runs them inside the hooks. */
public final class Dispatcher {
    /** Limits the memory that a publisher of ever new types can take. */
    private static final int MOST_IGNORED_TYPES = 1000;

    private final String queue;
    private final Handlers handlers;
    private final List<Hook> hooks;
    private final boolean ignoresUnknown;
    private final Set<String> ignoredTypes = ConcurrentHashMap.newKeySet();

    /** The messages for one call of a handler. */
    private record Run(Handlers.Registration<?> registration, List<Received> messages) {}

    public Dispatcher(String queue, Handlers handlers, List<Hook> hooks, boolean ignoresUnknown) {
        this.queue = queue;
        this.handlers = new Handlers(handlers);
        this.hooks = List.copyOf(hooks);
        this.ignoresUnknown = ignoresUnknown;
    }

    String queue() {
        return queue;
    }

    public Payloads payloads() {
        return handlers.payloads();
    }

    /** Is equal for two dispatchers that consume the same messages. */
    public Object signature() {
        return List.of(handlers.keys(), ignoresUnknown);
    }

    /** Reads all payloads first, so that no handler works in vain for a batch with an unusable message. */
    void dispatch(Connection connection, Seal seal, List<Received> messages) throws Exception {
        List<Hook.Next> calls = new ArrayList<>();
        for (Run run : split(messages)) {
            Hook.Next call = run.registration().bind(connection, run.messages(), payloads());
            for (int i = hooks.size() - 1; i >= 0; i--) {
                call = HookedCall.around(call, hooks.get(i), connection, List.copyOf(run.messages()), seal);
            }
            calls.add(call);
        }
        for (Hook.Next call : calls) {
            seal.check();
            call.proceed();
        }
    }

    private List<Run> split(List<Received> messages) {
        List<Run> runs = new ArrayList<>();
        for (Received message : messages) {
            Handlers.Registration<?> registration = handlers.find(message);
            if (registration == null) {
                ignore(message);
                continue;
            }
            if (runs.isEmpty()
                    || !handlers.takeBatches()
                    || !runs.get(runs.size() - 1).registration().equals(registration)) {
                runs.add(new Run(registration, new ArrayList<>()));
            }
            runs.get(runs.size() - 1).messages().add(CloudEvents.unwrap(message));
        }
        return runs;
    }

    private void ignore(Received message) {
        if (!ignoresUnknown) {
            throw new IllegalStateException(
                    "no handler for the event type \"" + message.type() + "\" of the aggregate type \""
                            + message.aggregateType() + "\": register one, or set the option ignoreUnknown");
        }
        if (ignoredTypes.size() < MOST_IGNORED_TYPES && ignoredTypes.add(message.type())) {
            new Log(queue).write(Level.WARN, message, "the worker ignores events of this type", null);
        }
    }
}
