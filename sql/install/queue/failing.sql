-- ------------------------------------------ the failing messages of queues
-- The kit borrows these views and functions.

-- It begins with the columns of outbox.parked_messages, so that one query can read both.
CREATE VIEW outbox.failing_messages AS
SELECT m.id, s.stream, s.durable, (m.message).stream_sequence, m.event_id, (m.message).event_type,
       (m.message).aggregate_type, (m.message).aggregate_id, (m.message).subject, (m.message).headers,
       (m.message).payload, (m.message).data, (m.message).published_at, m.attempts,
       CASE WHEN m.last_error IS NOT NULL THEN '38000' END AS error_code,
       CASE WHEN m.last_error IS NOT NULL
            THEN outbox.shown_failure(m.last_error, NULL, s.run_as, NULL, (m.message).stream_sequence) END
           COLLATE "default" AS last_error,
       NULL::timestamptz AS parked_at, false AS retry,
       CASE WHEN NOT m.leased THEN m.due_at END AS next_attempt_at
FROM outbox.queued_message m JOIN outbox.subscription s ON s.id = m.subscription
WHERE NOT m.parked AND m.failed_at IS NOT NULL;
COMMENT ON VIEW outbox.failing_messages IS
'the messages of queues that have failed or are snoozed, and will be tried again. The later messages of their
aggregates are not listed';
CALL outbox.copy_comments('outbox.parked_messages', 'outbox.failing_messages');
COMMENT ON COLUMN outbox.failing_messages.id IS
'the id that the message has in outbox.parked_messages once it is parked';
COMMENT ON COLUMN outbox.failing_messages.attempts IS 'the attempts so far, including one that is running';
COMMENT ON COLUMN outbox.failing_messages.error_code IS '38000, or null if the message is snoozed';
COMMENT ON COLUMN outbox.failing_messages.last_error IS
'text of the last failure, or null if the message is snoozed; a monitor sees only its place';
COMMENT ON COLUMN outbox.failing_messages.parked_at IS 'always null';
COMMENT ON COLUMN outbox.failing_messages.retry IS 'always false';
COMMENT ON COLUMN outbox.failing_messages.next_attempt_at IS
'when outbox.receive() can return the message again; null while an attempt is running';

CREATE VIEW outbox.own_failing_messages WITH (security_barrier) AS
SELECT f.* FROM outbox.failing_messages f
JOIN outbox.subscription s ON s.stream = f.stream AND s.durable = f.durable
WHERE outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON VIEW outbox.own_failing_messages IS
'like outbox.failing_messages, for consumers. You see a queue if you have the privileges of its role';
CALL outbox.copy_comments('outbox.failing_messages', 'outbox.own_failing_messages');

-- A wait for the queue's lock would be a wait for the handlers, if a rewind has asked for it first.
CREATE FUNCTION outbox.try_lock_queue(caller oid, queue text, event_id uuid) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    is_operator boolean := has_function_privilege(caller, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE');
    q outbox.queue;
BEGIN
    SELECT * INTO q FROM outbox.queue t
    WHERE t.name = queue COLLATE "C" AND (is_operator OR outbox.owns_subscription(caller, t.role));
    IF NOT FOUND THEN
        q := outbox.own_queue(caller, queue);
    END IF;
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
    END IF;
    RETURN CASE WHEN pg_try_advisory_xact_lock_shared(outbox.queue_lock_key(q.id)) THEN q.id END;
END $$;
COMMENT ON FUNCTION outbox.try_lock_queue IS
'checks a call that parks or discards a message, and returns the id of its locked queue; null if it would have to wait';

-- A lapsed lease counts as a failure, so that a message can be parked as soon as its hanging handler is ended.
CREATE FUNCTION outbox.park_message_for(caller oid, queue text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    queue_id integer := outbox.try_lock_queue(caller, queue, event_id);
    now timestamptz := clock_timestamp();
    chosen record;
BEGIN
    SELECT m.order_key, m.id, m.subscription, lease.has_lapsed INTO chosen
    FROM outbox.queued_message m, LATERAL (
        SELECT m.leased AND (m.due_at <= now OR m.last_error = outbox.overdue_error())) lease (has_lapsed)
    WHERE m.queue = queue_id AND m.event_id = event_id AND NOT m.parked
      AND (m.failed_at IS NOT NULL OR lease.has_lapsed)
    FOR UPDATE OF m SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE outbox.queued_message m
    SET parked = true, leased = false, due_at = NULL, failed_at = now,
        last_error = CASE WHEN chosen.has_lapsed THEN outbox.overdue_error()
                          ELSE coalesce(m.last_error, outbox.snoozed_error()) END
    WHERE m.order_key = chosen.order_key AND m.id = chosen.id;
    PERFORM outbox.count_for_queue(chosen.subscription, CASE WHEN chosen.has_lapsed THEN 'parked' ELSE 'set aside' END);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.park_message_for IS 'what outbox.park_message() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.park_message(queue text, event_id uuid) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.park_message IS
'parks a message of a queue that has failed or is snoozed, with the later messages of its aggregate, and returns whether
it did. It never waits for a handler';

-- Parking the message for discard_parked() would leave its aggregate parked, with all its future messages.
-- Like park_message_for(), it waits neither for the queue's lock nor for the message's.
CREATE FUNCTION outbox.discard_message_for(caller oid, queue text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    queue_id integer := outbox.try_lock_queue(caller, queue, event_id);
    chosen record;
BEGIN
    SELECT m.order_key, m.id INTO chosen FROM outbox.queued_message m
    WHERE m.queue = queue_id AND m.event_id = event_id AND NOT m.parked AND m.failed_at IS NOT NULL
    FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RETURN outbox.remove_queued(queue_id, chosen.order_key, ARRAY[chosen.id]) > 0;
END $$;
COMMENT ON FUNCTION outbox.discard_message_for IS
'what outbox.discard_message() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.discard_message(queue text, event_id uuid) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.discard_message IS
'removes a message of a queue that has failed or is snoozed, and returns whether it did. The later messages of its
aggregate go on. It never waits for a handler';

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'SELECT', 'own_failing_messages', '1.7.0'), ('reader', 'SELECT', 'failing_messages', '1.7.0'),
       ('consumer', 'EXECUTE', 'park_message', '1.7.0'), ('operator', 'EXECUTE', 'park_message', '1.7.0'),
       ('consumer', 'EXECUTE', 'discard_message', '2.0.0'), ('operator', 'EXECUTE', 'discard_message', '2.0.0');
-- All but headers, payload and data.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'failing_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
      attempts, error_code, last_error, parked_at, retry, next_attempt_at}', '1.7.0');
