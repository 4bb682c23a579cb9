-- The part "bare" of bench/attempts: a lower bound for a queue on these tables.
--
-- It checks the queue's owner, counts the attempt, marks the transaction, deletes the message, looks for its successor,
-- and sets the seal. It knows no retries, pauses, limits, traces or counters, and trusts its arguments and the planner.

CREATE SCHEMA bare;
GRANT USAGE ON SCHEMA bare TO app;

CREATE FUNCTION bare.receive(queue text, batch_size integer, lease interval) RETURNS SETOF outbox.message
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
BEGIN
    RETURN QUERY
        UPDATE outbox.queued_message m SET attempts = m.attempts + 1, leased = true, due_at = clock_timestamp() + lease
        WHERE m.ctid = ANY (ARRAY(
            SELECT o.ctid FROM outbox.queued_message o
            WHERE o.due_at <= now() AND o.queue = (
                SELECT q.id FROM outbox.queue q
                WHERE q.name = queue COLLATE "C" AND pg_has_role(SESSION_USER, q.role, 'USAGE'))
            ORDER BY o.due_at LIMIT batch_size FOR UPDATE SKIP LOCKED))
        RETURNING (m.message).*;
END $$;

CREATE FUNCTION bare.begin_attempt(queue text, event_ids uuid[], attempt_key bigint, traceparent text, seal boolean)
RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    taken record;
BEGIN
    DELETE FROM outbox.queued_message m
    WHERE m.event_id = event_ids[1] AND m.leased AND m.queue = (
        SELECT q.id FROM outbox.queue q
        WHERE q.name = queue COLLATE "C" AND pg_has_role(SESSION_USER, q.role, 'USAGE'))
    RETURNING m.order_key, m.id, pg_try_advisory_xact_lock(attempt_key) INTO STRICT taken;
    PERFORM FROM outbox.queued_message m WHERE m.order_key = taken.order_key AND m.id > taken.id ORDER BY m.id LIMIT 1;
    EXECUTE 'DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT outbox.refuse_commit()';
END $$;
