-- ---------------------------------------------------- the database's part

-- Only the relay knows whether an event is in flight, so it is asked to discard them.
CREATE FUNCTION outbox.erase_record(step jsonb) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.erasures AS e (aggregate_type, aggregate_id, position, erased_at, erased_by, call)
    VALUES ($1->>'type', $1->>'id', ($1->>'position')::bigint, ($1->>'at')::timestamptz, $1->>'by', ($1->>'call')::uuid)
    ON CONFLICT ON CONSTRAINT erasures_pkey DO UPDATE
    SET position = greatest(e.position, excluded.position), erased_at = greatest(e.erased_at, excluded.erased_at),
        erased_by = excluded.erased_by;
    INSERT INTO outbox.request (kind, agg_hash, position, reason, requested_by)
    SELECT 'x', outbox.aggregate_hash($1->>'type', $1->>'id'), e.position, 'erased', $1->>'by'
    FROM (SELECT o.position FROM outbox.erase_events($1) o WHERE o.is_open
          EXCEPT SELECT q.position FROM outbox.request q WHERE q.kind = 'x') e
    ORDER BY e.position;
    SELECT outbox.tell_relays(), outbox.tell_replayers();
$$;
COMMENT ON FUNCTION outbox.erase_record(jsonb) IS
'part of outbox.erase(): records it, and has the events discarded that are not yet published';

-- A relay that still reads such a row sees its refusal, and sends nothing.
CREATE FUNCTION outbox.erase_data(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    positions bigint[] := ARRAY(SELECT e.position FROM outbox.erase_events(step) e);
    events bigint;
    parked bigint;
    queued bigint;
BEGIN
    UPDATE outbox.delivery d SET last_error = 'erased'
    WHERE d.position = ANY (positions) AND d.last_error NOT IN ('', 'erased');
    WITH changed AS (
        UPDATE outbox.log l SET payload = '', payload_kind = 'x', headers = NULL, refusal = 'erased'
        WHERE l.position = ANY (positions) AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
          AND l.refusal IS DISTINCT FROM 'erased'
        RETURNING l.tableoid
    ), outdated AS (
        -- A range that is being archived must be written again before it is removed.
        UPDATE outbox.ring r SET erasures = (coalesce(r.erasures, 0) & 1048575) + 1
        WHERE ('outbox.log_' || r.child)::regclass IN (SELECT c.tableoid FROM changed c)
    )
    SELECT count(*) INTO events FROM changed;
    DELETE FROM outbox.verify_finding f WHERE f.position = ANY (positions);
    -- The error of a replay's source may quote any event.
    UPDATE outbox.replay_job j SET last_error = substr(j.last_error, 1, 16) || 'erased'
    WHERE j.last_error ~ '^SQLSTATE .{5}: (?!erased$)';
    SELECT coalesce(sum(outbox.discard_messages(ARRAY[p.subscription], p.id, true)), 0) INTO parked
    FROM outbox.erase_parked(step) p WHERE p.is_proven;
    IF parked > 0 THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    SELECT coalesce(sum(outbox.erase_in_queue(m.queue, m.order_key, m.ids)), 0) INTO queued
    FROM (SELECT e.queue, e.order_key, array_agg(e.id) AS ids FROM outbox.erase_queued(step) e WHERE e.is_proven
          GROUP BY 1, 2) m;
    RETURN jsonb_build_object('events', events, 'parked', parked, 'queued', queued);
END $$;
COMMENT ON FUNCTION outbox.erase_data(jsonb) IS
'part of outbox.erase(): removes payloads, headers and error texts from the tables, and counts them';

-- Messages are deleted only after this commit, so no crash may undo it, and no failover to a synchronous standby.
CREATE FUNCTION outbox.erase_step(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', replace(step->>'commit', 'off', 'local'), true);
    PERFORM outbox.erase_record(step);
    IF step ? 'data' THEN
        RETURN outbox.erase_data(outbox.erase_repeat_deletion(step));
    END IF;
    -- The source may not have the ids of an earlier call yet.
    UPDATE outbox.erasures e
    SET call = (step->>'call')::uuid, at_source = false,
        source_cut = jsonb_build_object('ids', coalesce(e.source_cut->'ids', '{}') || coalesce(step->'ids', '{}'))
    WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id';
    RETURN '{}';
END $$;
COMMENT ON FUNCTION outbox.erase_step(jsonb) IS 'part of outbox.erase(): one transaction of its worker';
