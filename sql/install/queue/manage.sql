-- ----------------------- retrying, discarding and erasing a queue's messages

-- The count of attempts stays, so a message that fails again is parked at once.
-- The locks are those of discard_queued(), in the same order, so that it deadlocks neither with that nor with a rewind.
CREATE FUNCTION outbox.retry_queued(own integer[], id bigint) RETURNS bigint
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT pg_advisory_xact_lock_shared(outbox.queue_lock_key(outbox.queue_of($1)));
    WITH chosen AS (
        SELECT m.order_key, m.id FROM outbox.queued_message m
        WHERE m.subscription = ANY ($1) AND m.parked AND m.failed_at IS NOT NULL
          AND ($2 IS NULL OR EXISTS (
              SELECT FROM outbox.queued_message o WHERE o.order_key = m.order_key AND o.id = $2))
        ORDER BY m.id FOR UPDATE OF m
    ), retried AS (
        UPDATE outbox.queued_message m
        SET parked = false, behind = false, due_at = clock_timestamp(),
            failed_at = CASE WHEN m.last_error <> outbox.snoozed_error() THEN m.failed_at END,
            last_error = nullif(m.last_error, outbox.snoozed_error())
        FROM chosen c WHERE m.order_key = c.order_key AND m.id = c.id
        RETURNING m.order_key
    )
    SELECT count(*) FROM retried r, LATERAL (
        SELECT FROM outbox.queued_message m WHERE m.order_key = r.order_key OFFSET 0) later
$$;
COMMENT ON FUNCTION outbox.retry_queued IS 'what outbox.retry_parked() does for a queue';

CREATE FUNCTION outbox.discard_queued(queue integer, own integer[], id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    chosen record;
    discarded bigint := 0;
BEGIN
    PERFORM outbox.check_queue_isolation(), pg_advisory_xact_lock_shared(outbox.queue_lock_key(queue));
    -- The lock leaves out an aggregate that somebody has just retried.
    FOR chosen IN
        SELECT m.order_key FROM outbox.queued_message m
        WHERE m.subscription = ANY (own) AND m.parked AND m.failed_at IS NOT NULL
          AND (id IS NULL OR EXISTS (
              SELECT FROM outbox.queued_message o WHERE o.order_key = m.order_key AND o.id = id))
        ORDER BY m.id FOR UPDATE OF m
    LOOP
        discarded := discarded + outbox.remove_queued(queue, chosen.order_key, CASE
            WHEN id IS NULL THEN ARRAY(SELECT m.id FROM outbox.queued_message m WHERE m.order_key = chosen.order_key)
            ELSE ARRAY[id] END);
    END LOOP;
    -- A queue that is full of parked messages has no handler at work, so its next count would wait for a minute.
    UPDATE outbox.queue_room r SET counted_at = NULL WHERE r.queue = queue AND r.full_since IS NOT NULL;
    RETURN discarded;
END $$;
COMMENT ON FUNCTION outbox.discard_queued IS 'what outbox.discard_parked() does for a queue';

-- The caller has called stop_handlers(), and has rewound the positions.
CREATE FUNCTION outbox.rewind_queue(queue integer, own integer[]) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    -- Such a stream has removed what the queue has stored.
    IF EXISTS (SELECT FROM outbox.subscription_position p
               WHERE p.subscription = ANY (own) AND p.stream_history = 'unacknowledged') THEN
        PERFORM outbox.check_queue_is_empty(queue);
    END IF;
    -- A stored message is not handled yet, so it is missed if it does not come again. Like a subscription's open
    -- message, it lets the later ones count too.
    UPDATE outbox.subscription_position p SET rewound_from = least(p.rewound_from, (
        SELECT min((m.message).stream_sequence) - 1 FROM outbox.queued_message m
        WHERE m.queue = queue AND m.subscription = p.subscription AND (m.message).stream_sequence > 0))
    WHERE p.subscription = ANY (own);
    PERFORM outbox.empty_queue(queue);
END $$;
COMMENT ON FUNCTION outbox.rewind_queue IS 'part of outbox.rewind_subscription(): removes the messages of a queue';

CREATE FUNCTION outbox.erase_received_for(caller oid, aggregate_type text, aggregate_id text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    is_operator boolean := has_function_privilege(caller, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE');
    q outbox.queue;
    order_key bigint;
    ids bigint[];
    erased bigint := 0;
BEGIN
    IF num_nulls(aggregate_type, aggregate_id) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'aggregate_type and aggregate_id must not be null';
    END IF;
    PERFORM outbox.check_queue_isolation();
    FOR q IN SELECT * FROM outbox.queue t WHERE is_operator OR outbox.owns_subscription(caller, t.role) ORDER BY t.id
    LOOP
        order_key := outbox.aggregate_order_key(q.id, aggregate_type, aggregate_id);
        ids := ARRAY(SELECT m.id FROM outbox.queued_message m
                     WHERE m.order_key = order_key AND (m.message).aggregate_type = aggregate_type COLLATE "C"
                       AND (m.message).aggregate_id = aggregate_id COLLATE "C");
        CONTINUE WHEN ids = '{}';
        erased := erased + outbox.remove_queued(q.id, order_key, ids);
    END LOOP;
    RETURN erased;
END $$;
COMMENT ON FUNCTION outbox.erase_received_for IS
'what outbox.erase_received() does, for a caller whose rights it checks';
