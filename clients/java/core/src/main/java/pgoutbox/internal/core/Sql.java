package pgoutbox.internal.core;

/** The statements of clients/library-authors.md. The driver sends those of one text in one round trip. */
public final class Sql {
    public static final String MAY_LISTEN = "SELECT outbox.may_listen()";
    public static final String ROLE_AS_LITERAL = "SELECT quote_literal(current_user)";

    public static final String RECEIVE = receiving("receive");
    public static final String RECEIVE_MANY = receiving("receive_many");

    /** The driver sends the BEGIN, because a slot's connection is not in auto-commit mode. */
    public static final String BEGIN_ATTEMPT = "SELECT outbox.begin_attempt(?, ?::uuid[], ?, ?, true)";

    public static final String COMMIT = "CLOSE outbox_seal; COMMIT";
    public static final String COMMIT_AND_BEGIN = COMMIT + "; BEGIN; " + BEGIN_ATTEMPT;
    public static final String ROLLBACK = "ROLLBACK";

    public static final String GIVE_BACK_MANY =
            "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT outbox.give_back_many(?, ?); COMMIT";

    public static final String RUNNING_ATTEMPTS = "SELECT attempt_key, idle_ms FROM outbox.running_attempts(?)";
    public static final String TERMINATE_ATTEMPTS = "SELECT outbox.terminate_attempts(?)";

    /** It also ends the server's session behind a pooler, which a closed connection does not. */
    public static final String END_READ_ONLY_SESSION = """
            SELECT pg_terminate_backend(pg_backend_pid())
            FROM set_config('role', 'none', true)
            WHERE current_setting('transaction_read_only') = 'on'""";

    /** It has the queue's channel, or null. A read-only session may be on a server that gets no more messages. */
    public static final String LISTEN =
            "SELECT CASE WHEN current_setting('transaction_read_only') = 'off' THEN outbox.listen(?, ?) END";

    public static final String ENQUEUED_EVENTS = """
            SELECT event_id, event_type, aggregate_type, aggregate_id, aggregate_version, subject, headers, priority,
                content_type, dataschema, occurred_at, not_before, payload,
                coalesce(payload_bytes, convert_to(payload_text, 'UTF8')) AS data
            FROM outbox.enqueued_events()
            ORDER BY position""";

    private Sql() {}

    private static String receiving(String function) {
        return """
                BEGIN ISOLATION LEVEL READ COMMITTED;
                SET LOCAL lock_timeout = '1s';
                SELECT event_id, event_type, aggregate_type, aggregate_id, aggregate_version, subject, attempt, headers,
                    payload, CASE WHEN payload IS NULL THEN data END AS data
                FROM outbox.%s(?, ?, ?::interval);
                COMMIT""".formatted(function);
    }
}
