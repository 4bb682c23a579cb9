-- ---------------------------------------------------- the health of queues
-- A queue may store millions of messages, so each query here follows an index and reads at most 1,000 of them.

CREATE FUNCTION outbox.capped(count bigint) RETURNS text LANGUAGE sql IMMUTABLE
RETURN CASE WHEN count >= 1000 THEN 'at least 1000' ELSE count::text END;
COMMENT ON FUNCTION outbox.capped IS 'the words for a count of messages that has stopped at 1000';

CREATE FUNCTION outbox.queue_failure_findings(s outbox.subscription, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A handler's error may quote the message, so monitors get only its place.
    RETURN QUERY
        SELECT 'subscription_failing',
               format('queue %s/%s has messages waiting for another attempt: %s; last error at sequence %s, '
                      'event %s', s.stream, s.durable, outbox.capped(count(*)), (array_agg(f.stream_sequence))[1],
                      (array_agg(f.event_id))[1]),
               format('List them with SELECT event_id, attempts, last_error FROM outbox.failing_messages '
                      'WHERE (stream, durable) = (%1$L, %2$L); the queue''s role reads outbox.own_failing_messages '
                      'instead, which has the whole errors. Repair the handler; the messages are retried by '
                      'themselves. To park the named event until you retry or discard it, run '
                      'SELECT outbox.park_message(%2$L, %3$L);', s.stream, s.durable, (array_agg(f.event_id))[1])
        FROM (SELECT m.stream_sequence, m.event_id FROM outbox.queued_failing m WHERE m.subscription = s.id
              ORDER BY m.failed_at DESC LIMIT 1000) f
        HAVING count(*) > 0;
    RETURN QUERY
        SELECT 'messages_parked',
               format('queue %s/%s has parked messages: %s%s', s.stream, s.durable, outbox.capped(count(*)), (
                   SELECT string_agg(format('; %s waits for event %s', coalesce(
                              'aggregate ' || (h.message).aggregate_type || ' ' || (h.message).aggregate_id,
                              'subject ' || (h.message).subject), h.event_id), '' ORDER BY h.failed_at)
                   FROM (SELECT o.message, o.event_id, o.failed_at FROM outbox.queued_message o
                         WHERE o.subscription = s.id AND o.parked AND o.failed_at IS NOT NULL
                         ORDER BY o.failed_at LIMIT 5) h)),
               format(CASE WHEN NOT bool_or(p.has_failed)
                      THEN 'They only waited behind another message. Run SELECT outbox.retry_parked(%1$L, %2$L);'
                      ELSE 'List them with SELECT id, event_id, last_error FROM outbox.parked_messages '
                           'WHERE (stream, durable) = (%1$L, %2$L); repair the handler, and run '
                           'SELECT outbox.retry_parked(%1$L, %2$L); to give up a failed one instead, run '
                           'SELECT outbox.discard_parked(%1$L, %2$L, %3$s); SELECT outbox.retry_parked(%1$L, %2$L);'
                      END,
                      s.stream, s.durable, min(p.id) FILTER (WHERE p.has_failed))
        FROM (SELECT m.id, m.has_failed FROM outbox.queued_message first, LATERAL (
                  SELECT o.id, o.last_error IS NOT NULL AS has_failed FROM outbox.queued_message o
                  WHERE o.order_key = first.order_key OFFSET 0) m
              WHERE first.subscription = s.id AND first.parked AND first.failed_at IS NOT NULL LIMIT 1000) p
        HAVING count(*) > 0;
END $$;
COMMENT ON FUNCTION outbox.queue_failure_findings IS
'the failing and parked messages of one of a queue''s subscriptions, for outbox.health()';

-- take() deletes a message, so the row's xmax is a transaction on which the handler holds a lock. A savepoint that has
-- been released no longer has that lock, so a message that was taken in one is not found.
-- The event is null for a batch, because any of its messages may make the handler hang.
CREATE FUNCTION outbox.taken_messages(q outbox.queue, OUT pid integer, OUT event_id uuid, OUT due_at timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.pid, CASE WHEN count(*) = 1 AND bool_or(m.attempts = 1 AND successor.leased) IS NOT TRUE
                       THEN (array_agg(m.event_id))[1] END,
           min(m.due_at)
    FROM outbox.subscription s, LATERAL (
        SELECT o.xmax AS taker, o.order_key, o.id, o.event_id, o.due_at, o.attempts, o.leased
        FROM outbox.queued_message o
        WHERE o.subscription = s.id AND o.due_at IS NOT NULL ORDER BY o.taken_at LIMIT 1000) m
    JOIN pg_locks l ON l.transactionid = m.taker AND l.mode = 'ExclusiveLock'
    LEFT JOIN LATERAL (SELECT o.leased FROM outbox.queued_message o WHERE o.order_key = m.order_key AND o.id > m.id
                       ORDER BY o.id LIMIT 1) successor ON true
    WHERE s.durable = $1.name AND m.leased
    GROUP BY l.pid
$$;
COMMENT ON FUNCTION outbox.taken_messages IS
'the message that each open transaction has taken from a queue, and the earliest end of its leases';

-- Without pg_read_all_stats, the kit's owner cannot see when a transaction began. It then goes by the due_at of
-- the handler's message, which lies after the end of its lease.
CREATE FUNCTION outbox.queue_handler_findings(
    q outbox.queue, label text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    too_early timestamptz := clock_timestamp() - outbox.lag_limit();
    due_since timestamptz := (SELECT m.due_at FROM outbox.queued_message m
                              WHERE m.queue = q.id AND m.due_at IS NOT NULL ORDER BY m.due_at LIMIT 1);
    handlers integer[];
BEGIN
    IF (due_since < too_early) IS NOT TRUE THEN
        RETURN;
    END IF;
    handlers := ARRAY(
        SELECT l.pid FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
        WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
          AND (l.classid::bigint << 32 | l.objid::bigint) = outbox.queue_lock_key(q.id));
    RETURN QUERY
        SELECT 'subscription_stopped',
               concat(format('queue %s has a handler (process %s) that ', label, a.pid),
                      coalesce('is in one transaction since ' || a.xact_start,
                               'has outlasted its lease since before ' || m.due_at),
                      ', and waits for process ' || nullif(array_to_string(pg_blocking_pids(a.pid), ', '), ''),
                      '; it has event ' || m.event_id),
               concat(outbox.standby_warning(), 'If the handler hangs, end its session as a superuser or as its role. ',
                      CASE WHEN m.event_id IS NOT NULL THEN format(
                          'If this event makes it hang, run '
                          'SELECT pg_terminate_backend(%s, 5000), outbox.park_message(%L, %L); '
                          'if both return true, the event is parked until you retry or discard it. ',
                          a.pid, q.name, m.event_id) END,
                      format('To give the message another attempt, run only SELECT pg_terminate_backend(%s); ', a.pid),
                      'To prevent hangs, give the role an idle_in_transaction_session_timeout.')
        FROM pg_stat_activity a LEFT JOIN outbox.taken_messages(q) m USING (pid)
        WHERE a.pid = ANY (handlers) AND coalesce(a.xact_start, m.due_at) < too_early
          -- This one has committed here, and waits for a standby.
          AND a.wait_event IS DISTINCT FROM 'SyncRep';
    RETURN QUERY
        SELECT 'queue_unattended',
               format('queue %s has had due messages since %s, and no handler has received any%s', label,
                      date_trunc('second', due_since), ' since ' || date_trunc('second', q.received_at)), NULL
        WHERE handlers = '{}' AND (q.received_at > too_early - interval '5 s') IS NOT TRUE
          AND outbox.queue_hindrance() IS NULL
          AND NOT EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = q.name AND s.paused);
END $$;
COMMENT ON FUNCTION outbox.queue_handler_findings IS 'a queue whose handlers hang or are absent, for outbox.health()';

-- Only a worker that has messages looks for room, so the record of one without any may be old.
CREATE FUNCTION outbox.queue_room_findings(
    q outbox.queue, stream text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN is_stuck THEN 'subscription_blocked' ELSE 'queue_full' END,
               format('queue %s/%s is full%s since %s, so new messages stay in the stream; max_waiting is %s',
                      stream, q.name, CASE WHEN is_stuck THEN ' of parked messages' END,
                      date_trunc('second', r.full_since), q.max_waiting),
               format(CASE WHEN is_stuck THEN 'Retry or discard the parked messages. '
                           ELSE 'Start more handlers, or make them faster. ' END
                      || 'To store more messages meanwhile, as role %I run '
                         'SELECT outbox.subscribe_queue(%L, %L, max_waiting => %s);',
                      q.role, stream, q.name, 2 * q.max_waiting)
        FROM outbox.queue_room r, LATERAL (
            SELECT (SELECT m.due_at FROM outbox.queued_message m WHERE m.queue = q.id AND m.due_at IS NOT NULL
                    ORDER BY m.due_at LIMIT 1) IS NULL
               AND EXISTS (SELECT FROM outbox.queued_message m WHERE m.queue = q.id)) state (is_stuck)
        WHERE r.queue = q.id AND r.full_since IS NOT NULL AND EXISTS (
            SELECT FROM outbox.subscription s JOIN outbox.subscription_states() w USING (id)
            WHERE s.durable = q.name AND w.held > 0);
END $$;
COMMENT ON FUNCTION outbox.queue_room_findings IS 'a queue that is full, for outbox.health()';

CREATE FUNCTION outbox.queue_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    q outbox.queue;
    stream text;
BEGIN
    FOR q IN SELECT * FROM outbox.queue LOOP
        stream := (SELECT coalesce(s.route, s.stream) FROM outbox.subscription s WHERE s.id = q.id);
        IF to_regrole(quote_ident(q.role)) IS NULL THEN
            RETURN QUERY SELECT 'subscription_stopped',
                format('queue %s/%s has stopped: role "%s" was renamed or dropped', stream, q.name, q.role),
                format('As a superuser, replace ROLE by the handlers'' role in '
                       'SELECT outbox.subscribe_queue(%L, %L, role => ''ROLE'');', stream, q.name);
        ELSE
            RETURN QUERY SELECT * FROM outbox.queue_handler_findings(q, stream || '/' || q.name);
        END IF;
        RETURN QUERY SELECT * FROM outbox.queue_room_findings(q, stream);
        RETURN QUERY
            SELECT f.* FROM outbox.subscription s, outbox.queue_failure_findings(s) f WHERE s.durable = q.name;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.queue_findings() IS 'queues that don''t work, for outbox.health()';
CALL outbox.declare_reason('queue_unattended', 'critical', found_by => 'outbox.queue_findings',
    section => 'Queue is not handled', meaning => 'a queue has due messages that no handler receives',
    remedy => 'Start the handlers of this queue, and look for errors in their logs.');
CALL outbox.declare_reason('queue_full', 'warning', found_by => 'outbox.queue_findings',
    section => 'Queue is full', meaning => 'a queue has max_waiting messages, so new ones stay in the stream',
    remedy => 'Start more handlers, or raise the queue''s max_waiting.');
