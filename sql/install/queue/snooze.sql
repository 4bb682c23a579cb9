-- ------------------------------------------------------------------ snoozing
-- A snoozed message has no last_error, and its failed_at is -infinity. So the index of failed messages finds it for
-- outbox.failing_messages, and a search for failures in that index never reads it.
-- The kit borrows these functions.

CREATE FUNCTION outbox.snoozed_error() RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'the message was parked while its handler had snoozed it';
COMMENT ON FUNCTION outbox.snoozed_error IS 'the last_error of a snoozed message while it is parked';

CREATE FUNCTION outbox.snooze_message_for(caller oid, queue text, event_id uuid, attempt integer, wait interval)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
BEGIN
    IF wait IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'wait must not be null';
    ELSIF wait NOT BETWEEN '0' AND '1 year' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'wait must be between 0 and 1 year',
            DETAIL = format('It is %s.', wait), HINT = 'To let a message wait for an operator, park it.';
    ELSIF NOT outbox.give_back_for(caller, queue, event_id, attempt, NULL, wait) THEN
        RETURN false;
    END IF;
    -- A later message of a batch just waits behind the first one of its aggregate.
    UPDATE outbox.queued_message m SET failed_at = '-infinity', last_error = NULL
    WHERE m.queue = q.id AND m.event_id = event_id AND NOT m.behind;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.snooze_message_for IS
'what outbox.snooze_message() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.snooze_message(queue text, event_id uuid, attempt integer, wait interval) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.snooze_message IS
'lets a received message wait, and counts no attempt. Call it after the rollback. It returns false and does nothing
if the message was handled or parked meanwhile, or if another attempt has begun';

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'EXECUTE', 'snooze_message', '1.8.0');
