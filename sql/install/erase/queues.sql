-- ------------------------------------------ messages that queues have stored

-- The key of a stream's bare events is the one that outbox.order_key() gives them.
CREATE VIEW outbox.queued_bare AS
SELECT m.queue, m.order_key, m.id, m.message
FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable, LATERAL (
    SELECT o.queue, o.order_key, o.id, o.message FROM outbox.queued_message o
    WHERE o.order_key = pg_catalog.hashtextextended(' ' || s.stream, q.id) OFFSET 0) m;
COMMENT ON VIEW outbox.queued_bare IS 'the stored messages that are bare events, and so name no aggregate';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_bare');

CREATE FUNCTION outbox.erase_queued(step jsonb)
RETURNS TABLE (queue integer, order_key bigint, id bigint, message outbox.message, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH stored AS (
        SELECT m.* FROM outbox.queue q, LATERAL (
            SELECT o.queue, o.order_key, o.id, o.message FROM outbox.queued_message o
            WHERE o.order_key = outbox.aggregate_order_key(q.id, $1->>'type', $1->>'id') OFFSET 0) m
        WHERE (m.message).aggregate_type = $1->>'type' AND (m.message).aggregate_id = $1->>'id'
        UNION ALL
        SELECT * FROM outbox.queued_bare
    )
    SELECT m.*, outbox.erase_proves(
        $1, m.message, outbox.subject_of(e.aggregate_type, e.aggregate_id, e.event_type, e.subject))
    FROM stored m LEFT JOIN outbox.erase_events($1) e ON e.event_id = (m.message).event_id
    WHERE (m.message).aggregate_type IS NOT NULL OR e.event_id IS NOT NULL OR $1->'ids' ? (m.message).event_id::text
$$;
COMMENT ON FUNCTION outbox.erase_queued(jsonb) IS
'part of outbox.erase(): the messages that queues have stored, and that may be the aggregate''s';

-- A worker that waits for a lock in vain ends, and the erasure with it. So this only tries for a second to get between
-- two of the aggregate's handlers. The caller counts what is left.
CREATE FUNCTION outbox.erase_in_queue(queue integer, order_key bigint, ids bigint[]) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    FOR try IN 1..100 LOOP
        BEGIN
            IF pg_try_advisory_xact_lock_shared(outbox.queue_lock_key(queue)) THEN
                PERFORM FROM outbox.queued_message m WHERE m.order_key = order_key
                ORDER BY m.id LIMIT 1 FOR UPDATE NOWAIT;
                RETURN outbox.remove_queued(queue, order_key, ids);
            END IF;
        EXCEPTION WHEN lock_not_available THEN
            NULL;
        END;
        PERFORM pg_sleep(0.01);
    END LOOP;
    RETURN 0;
END $$;
COMMENT ON FUNCTION outbox.erase_in_queue IS
'part of outbox.erase(): removes stored messages unless a handler has their aggregate, and returns their number';

-- A bare message that has outlived its event may be anybody's, and makes the number unknown.
CREATE FUNCTION outbox.erase_left_in_queues(step jsonb) RETURNS bigint
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT (SELECT count(*) FROM outbox.erase_queued($1) m
            WHERE NOT m.is_proven OR m.is_proven AND NOT $1 @> '{"dry_run": true}')
    WHERE NOT EXISTS (
        SELECT FROM outbox.queued_bare m
        WHERE (m.message).stream IN (SELECT outbox.erase_streams($1))
          AND outbox.position_of((m.message).event_id) IS NULL)
$$;
COMMENT ON FUNCTION outbox.erase_left_in_queues(jsonb) IS
'part of outbox.erase(): how many stored messages of the aggregate remain; null if that is unknown';
