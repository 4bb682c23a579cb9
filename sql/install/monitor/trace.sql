-- ----------------------------------------------------- where is an event?
-- Each fact is shown only to a caller who may read the view or call the function that it comes from.

CREATE FUNCTION outbox.may_select(caller oid, relation regclass, columns text[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT bool_and(has_column_privilege($1, $2, name, 'SELECT')) FROM unnest($3) name
$$;
COMMENT ON FUNCTION outbox.may_select IS 'part of outbox.trace(): whether a role may read all these columns';

-- An earlier event of the aggregate holds this one up if it is unfinished, or a dead letter that blocks.
CREATE FUNCTION outbox.trace_predecessor(event_position bigint) RETURNS TABLE (value text, at timestamptz)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN d.state IS NULL THEN 'the earlier event %s' ELSE 'the dead letter %s' END, p.event_id),
           p.created_at
    FROM outbox.events e
    CROSS JOIN LATERAL outbox.history(e.aggregate_type, e.aggregate_id) p
    LEFT JOIN outbox.dead_letters d ON d.position = p.position
    WHERE e.position = $1 AND p.position < e.position
      AND (p.publish_state IN ('pending', 'processing') OR d.state <> 'skipped')
      AND current_setting('outbox.preserve_aggregate_order')::boolean
    ORDER BY p.position
    LIMIT 1
$$;
COMMENT ON FUNCTION outbox.trace_predecessor IS 'part of outbox.trace(): the first event that holds up another';

CREATE FUNCTION outbox.trace_obstacles(event_position bigint, aggregate_type text, aggregate_id text, subject text)
RETURNS TABLE (value text, at timestamptz)
LANGUAGE plpgsql VOLATILE ROWS 3 SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    target text;
BEGIN
    RETURN QUERY SELECT * FROM outbox.trace_predecessor(event_position);
    RETURN QUERY
        SELECT concat('the end of a pause by ', p.paused_by, ': ' || p.reason), p.paused_at
        FROM outbox.pauses p
        WHERE (p.aggregate_type IS NULL OR p.aggregate_type = aggregate_type)
          AND (p.subject IS NULL OR outbox.subject_matches(p.subject, subject))
        ORDER BY p.paused_at;
    SELECT r.stream INTO target
    FROM outbox.route_partitions r
    WHERE r.aggregate_type = aggregate_type AND r.partition = outbox.partition_of(aggregate_id, r.partitions);
    RETURN QUERY
        SELECT format('the relay of stream %s: %s', s.stream, s.state), s.since
        FROM outbox.stream_status s
        WHERE s.stream = coalesce(target, current_setting('outbox.stream'))
          AND s.state NOT IN ('active', 'idle', 'paused') AND NOT pg_is_in_recovery();
END $$;
COMMENT ON FUNCTION outbox.trace_obstacles IS 'part of outbox.trace(): what holds up an event, as monitors may see it';

CREATE FUNCTION outbox.trace_in_log(caller oid, event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE plpgsql VOLATILE ROWS 10 SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    is_monitor boolean := (SELECT bool_and(has_table_privilege(caller, 'outbox.' || name, 'SELECT'))
                           FROM unnest('{dead_letters, discarded_events, pauses, routes, stream_status}'::text[]) name);
    e record;
BEGIN
    SELECT l.position, l.aggregate_type, l.aggregate_id, l.event_type, l.created_at, l.not_before, l.publish_state,
           l.published_at, l.attempts, l.next_attempt_at, l.last_error, outbox.stream_of(l.position) AS stream,
           outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject) AS subject,
           d.state AS effect, d.failed_at, concat('by ', x.discarded_by, ': ' || x.discard_reason) AS discarded,
           x.discarded_at, l.publish_state IN ('pending', 'processing') AS is_open
    INTO e
    FROM outbox.events l
    LEFT JOIN outbox.dead_letters d ON d.position = l.position
    LEFT JOIN outbox.discarded_events x ON x.position = l.position
    WHERE l.position = (SELECT outbox.position_of(event_id));
    IF NOT FOUND THEN
        RETURN QUERY VALUES ('state', 'not in the log', NULL::timestamptz);
        RETURN;
    END IF;
    RETURN QUERY
        SELECT f.fact, f.value, f.at FROM (VALUES
            (true, 'event', format('%s of %s %s, at position %s', e.event_type, e.aggregate_type, e.aggregate_id,
                                   e.position), e.created_at),
            (true, 'state', e.publish_state, e.published_at),
            (is_monitor, 'dead letter', e.effect, e.failed_at),
            (is_monitor AND e.discarded_at IS NOT NULL, 'discarded', e.discarded, e.discarded_at),
            (has_function_privilege(caller, 'outbox.stream_of(bigint)', 'EXECUTE'), 'stream', e.stream, NULL),
            (is_monitor OR has_table_privilege(caller, 'outbox.route_partitions', 'SELECT'),
             'subject now', e.subject, NULL),
            (true, 'attempts', e.attempts::text, NULL),
            (e.last_error NOT IN ('', 'erased'), 'last error', e.last_error, NULL),
            (e.last_error = 'erased', 'erased', 'by outbox.erase()', NULL),
            (e.publish_state = 'processing', 'waits for', 'its acknowledgement', NULL),
            (e.is_open AND e.not_before > clock_timestamp(), 'waits for', 'its not_before', e.not_before),
            (e.is_open AND e.next_attempt_at > clock_timestamp(), 'waits for', 'its next attempt', e.next_attempt_at),
            (is_monitor AND e.effect IS NOT NULL, 'waits for', 'outbox.redrive() or outbox.discard()', NULL),
            (e.is_open AND NOT is_monitor, 'not shown', 'what else it waits for, which monitors see', NULL)
        ) f (is_shown, fact, value, at)
        WHERE f.is_shown AND f.value IS NOT NULL;
    IF e.is_open AND is_monitor THEN
        RETURN QUERY
            SELECT 'waits for', o.*
            FROM outbox.trace_obstacles(e.position, e.aggregate_type, e.aggregate_id, e.subject) o;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.trace_in_log IS 'part of outbox.trace(): the way of an event from the log to its stream';

CREATE FUNCTION outbox.trace_for(caller oid, event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null',
            HINT = 'Pass the result of outbox.enqueue(), or the header ce-id of a message.';
    ELSIF NOT outbox.may_select(caller, 'outbox.events',
        '{position, event_id, aggregate_type, aggregate_id, event_type, subject, created_at, not_before, publish_state,
          published_at, attempts, next_attempt_at, last_error}') THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for view events',
            DETAIL = 'outbox.trace() shows only what its caller may read.',
            HINT = 'Ask for outbox.grant_monitor() or outbox.grant_reader().';
    END IF;
    -- The snapshots must be taken after this lock, or they could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    RETURN QUERY SELECT * FROM outbox.trace_in_log(caller, event_id);
    IF has_function_privilege(caller, 'outbox.handled_by(uuid)', 'EXECUTE') THEN
        RETURN QUERY
            SELECT CASE h.state WHEN 'waiting' THEN 'waiting in' ELSE h.state || ' by' END, h.consumer, h.since
            FROM outbox.handled_by(event_id) h;
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'parked by', p.stream || '/' || p.durable, p.parked_at
        FROM outbox.parked_messages p
        WHERE p.event_id = event_id
          AND outbox.may_select(caller, 'outbox.parked_messages', '{stream, durable, event_id, parked_at}')
        ORDER BY p.id;
    RETURN QUERY VALUES ('not shown', 'who has accepted it, which operators and readers see', NULL::timestamptz);
END $$;
COMMENT ON FUNCTION outbox.trace_for IS 'what outbox.trace() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.trace(event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE c VOLATILE PARALLEL UNSAFE ROWS 10 AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.trace(uuid) IS
'says where an event is, what it waits for, and which consumers of this database have it. It shows no payload,
and does not ask NATS';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{monitor, reader}'::text[]), 'EXECUTE', 'trace', '1.4.0';
