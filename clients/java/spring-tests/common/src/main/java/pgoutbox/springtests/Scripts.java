package pgoutbox.springtests;

import static org.assertj.core.api.Assertions.catchThrowable;

import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;

/** Lets a test give a handler its work. A message's payload names the script. */
public final class Scripts {
    private static final Map<String, Script> BY_NAME = new ConcurrentHashMap<>();

    private Scripts() {}

    public record Call(String name) {}

    @FunctionalInterface
    interface Script {
        void run() throws Exception;
    }

    public static void run(Call call) throws Exception {
        BY_NAME.get(call.name()).run();
    }

    /** Hides any failure, as a careless handler does. */
    static void swallow(Script script) {
        var unused = catchThrowable(script::run);
    }

    static Call callOf(Script script) {
        Call call = new Call(Db.newName());
        BY_NAME.put(call.name(), script);
        return call;
    }

    static UUID put(String queue, String headers, Script script) {
        return Db.put(queue, "run", "{\"name\": \"" + callOf(script).name() + "\"}", headers);
    }

    /** Returns "handled", or the error after two attempts. */
    static String outcomeOf(String queue, Script script) {
        return Db.outcomeOf(put(queue, "{}", script));
    }
}
