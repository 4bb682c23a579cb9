package pgoutbox.internal.core;

import java.sql.SQLException;
import java.util.Objects;

/** The SQLSTATEs that the library acts on. */
public final class SqlStates {
    public static final String ALREADY_TAKEN = "OBQ01";
    public static final String DEADLOCK_DETECTED = "40P01";
    public static final String IN_FAILED_TRANSACTION = "25P02";
    public static final String INSUFFICIENT_PRIVILEGE = "42501";
    public static final String INVALID_SCHEMA_NAME = "3F000";
    public static final String READ_ONLY_TRANSACTION = "25006";
    public static final String SERIALIZATION_FAILURE = "40001";
    public static final String UNDEFINED_FUNCTION = "42883";
    public static final String UNDEFINED_OBJECT = "42704";

    private SqlStates() {}

    /** Returns the empty text for an error without one. */
    public static String of(Throwable error) {
        return error instanceof SQLException e ? Objects.requireNonNullElse(e.getSQLState(), "") : "";
    }

    /**
     * Returns whether the server has refused a statement. After any other error, the connection is lost, and the
     * statement may have run.
     */
    public static boolean isAnswer(Throwable error) {
        String state = of(error);
        return !state.isEmpty() && !state.startsWith("08") && !state.startsWith("57P");
    }
}
