package pgoutbox.internal.driver;

import java.util.Locale;
import java.util.Set;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;

/** Judges a handler's SQL by its text. The patterns match a {@link Skeleton}. */
final class SqlRules {
    /** The skeleton would hide these names, which jOOQ quotes. */
    private static final Pattern QUOTED_NAME = Pattern.compile("\"(pg_temp|set_config|pg_\\w*advisory_lock\\w*)\"");

    private static final Pattern TO_SAVEPOINT = Pattern.compile("rollback (work |transaction )?to\\b");
    private static final Pattern LOCAL_SETTING = Pattern.compile("set (local|transaction|constraints) ");
    private static final Pattern CREATES_TEMPORARY = Pattern.compile("create ((or|replace|global|local) )*temp(orary)? "
            + "|create (or replace )?((unlogged|recursive|materialized|foreign) )?\\w+ (if not exists )?pg_temp ?\\.");
    private static final Pattern SELECTS_INTO_TEMPORARY = Pattern.compile(
            "(?<!insert |merge )\\binto (((global|local) )?temp(orary)?[ ?]|(unlogged )?(table )?pg_temp ?\\.)");
    private static final Pattern ADVISORY_LOCK = Pattern.compile("\\bpg_(try_)?advisory_lock(_shared)? ?\\(");
    private static final Pattern SET_CONFIG = Pattern.compile("\\bset_config ?\\(");
    private static final Pattern ENDS_WITH_TRUE = Pattern.compile(", ?true ?$");

    private static final Pattern READING_VERB = Pattern.compile("[( ]*(select|with|values|table|show)\\b");
    private static final Pattern WRITES_OR_LOCKS = Pattern.compile("\\b(into|update|delete|for (key )?share)\\b");
    private static final Pattern BEFORE_PARENTHESIS = Pattern.compile("([\\w$.?\\P{ASCII}]+) ?\\(");

    /** The keywords and the common functions that a read may have before a parenthesis. */
    private static final Set<String> HARMLESS = Set.of("""
            all and any array as between by case cast distinct else except exists filter from having in intersect join
            lateral like limit materialized not offset on or over row select some then union using values when where
            array_agg avg coalesce count current_setting date_trunc extract greatest json_agg jsonb_agg least length
            lower max min nextval now nullif numeric row_number string_agg sum unnest upper varchar""".split("\\s"));

    private SqlRules() {}

    /**
     * Returns why a handler must not send this text, or null. The library cannot undo what stays in a session: the pool
     * is the application's, and a reset would also drop what that has set.
     */
    static @Nullable String objectionTo(String sql) {
        boolean isInFunction = false;
        for (String statement : Skeleton.statementsOf(QUOTED_NAME.matcher(sql).replaceAll(" $1 "))) {
            if (isInFunction) {
                isInFunction = !statement.equals("end");
                continue;
            }
            String verb = Skeleton.verbOf(statement);
            if (endsTransaction(verb, statement)) {
                return verb.toUpperCase(Locale.ROOT)
                        + " would end the handler's transaction: return to commit, or throw to roll back";
            }
            String leftover = leftoverOf(verb, statement);
            if (leftover != null) {
                return leftover;
            }
            isInFunction = verb.equals("create")
                    && statement.contains(" begin atomic ")
                    && !statement.endsWith(" begin atomic end");
        }
        return null;
    }

    /** A SELECT can write through a function, as outbox.enqueue() does, so any unknown function counts as a write. */
    static boolean onlyReads(String sql) {
        return Skeleton.statementsOf(sql).stream()
                .allMatch(statement -> READING_VERB.matcher(statement).lookingAt()
                        && !WRITES_OR_LOCKS.matcher(statement).find()
                        && BEFORE_PARENTHESIS
                                .matcher(statement)
                                .results()
                                .allMatch(call -> HARMLESS.contains(call.group(1))));
    }

    static boolean setsSavepoint(String sql) {
        return sql.toLowerCase(Locale.ROOT).contains("savepoint")
                && Skeleton.statementsOf(sql).stream().map(Skeleton::verbOf).anyMatch("savepoint"::equals);
    }

    static String outlasts(String what, String remedy) {
        return what + " would outlast the handler's transaction: " + remedy;
    }

    private static boolean endsTransaction(String verb, String statement) {
        return switch (verb) {
            case "commit", "end", "abort" -> true;
            case "rollback" -> !TO_SAVEPOINT.matcher(statement).lookingAt();
            default -> statement.startsWith("prepare transaction");
        };
    }

    private static @Nullable String leftoverOf(String verb, String statement) {
        if (verb.equals("set") && !LOCAL_SETTING.matcher(statement).lookingAt()) {
            return outlasts("a plain SET", "use SET LOCAL");
        }
        if (verb.equals("reset")) {
            return outlasts("RESET", "use SET LOCAL ROLE NONE for the role, or SET LOCAL with the value that you need");
        }
        if (verb.equals("listen")) {
            return outlasts("LISTEN", "listen on a connection of your own");
        }
        if (verb.equals("prepare")) {
            return outlasts("PREPARE", "use prepareStatement()");
        }
        if (verb.equals("declare") && statement.contains(" with hold for")) {
            return outlasts("a cursor WITH HOLD", "leave out WITH HOLD");
        }
        if (statement.contains("temp") && makesTemporary(statement) && !statement.contains("on commit drop")) {
            return outlasts("a temporary object", "use a temporary table with ON COMMIT DROP");
        }
        if (statement.contains("advisory_lock")
                && ADVISORY_LOCK.matcher(statement).find()) {
            return outlasts("a session's advisory lock", "use pg_advisory_xact_lock() or pg_try_advisory_xact_lock()");
        }
        if (statement.contains("set_config") && hasLastingSetConfig(statement)) {
            return outlasts("set_config()", "write true as its last argument, in the text of the SQL");
        }
        return null;
    }

    private static boolean makesTemporary(String statement) {
        return CREATES_TEMPORARY.matcher(statement).lookingAt()
                || SELECTS_INTO_TEMPORARY.matcher(statement).find();
    }

    /** A parameter or an expression counts as false. */
    private static boolean hasLastingSetConfig(String statement) {
        return SET_CONFIG
                .matcher(statement)
                .results()
                .anyMatch(call -> !ENDS_WITH_TRUE
                        .matcher(argumentsAt(statement, call.end()))
                        .find());
    }

    private static String argumentsAt(String statement, int start) {
        int depth = 1;
        for (int i = start; i < statement.length(); i++) {
            char c = statement.charAt(i);
            if (c == '(') {
                depth++;
            } else if (c == ')' && --depth == 0) {
                return statement.substring(start, i);
            }
        }
        return statement.substring(start);
    }
}
