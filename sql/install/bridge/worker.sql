-- ----------------------------------------------------- for the worker

-- A database that was armed after a restore, or a server that was promoted, is another sidecar.
CREATE FUNCTION outbox.bridge_request(max_rows integer, max_bytes integer, OUT conninfo text, OUT request jsonb)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
BEGIN
    -- Each event takes two entries, for its aggregate and its id. Half of the entries are left to others.
    max_rows := least(max_rows, current_setting('outbox.max_open_aggregates')::integer / 4);
    IF most > 0 THEN
        max_rows := (SELECT greatest(least(max_rows, most - coalesce(sum(s.backlog), 0)), 0) FROM outbox.status() s
                     WHERE s.database = current_database());
    END IF;
    RETURN QUERY
        SELECT b.conninfo, b.progress || outbox.bridge_erasures() || jsonb_build_object(
                   'protocol', 1, 'rows', max_rows, 'bytes', max_bytes, 'keep', extract(epoch FROM b.keep),
                   'position', coalesce(pg_sequence_last_value('outbox.position'), 0),
                   'started', pg_postmaster_start_time())
        FROM outbox.bridge_source b;
END $$;
COMMENT ON FUNCTION outbox.bridge_request(integer, integer) IS 'for the bridge''s worker: what to ask the source next';

-- The name is ASCII, which every source can store.
CREATE FUNCTION outbox.bridge_identity() RETURNS jsonb LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'sidecar', encode(substr(sha256(concat_ws(' ', i.system, i.database, extract(epoch FROM i.armed_at),
                                                  outbox.current_origin())::bytea), 1, 16), 'hex'),
        'name', format('%s in cluster %s', regexp_replace(current_database(), '[^ -~]', '?', 'g'), i.system))
    FROM outbox.identity i
$$;
COMMENT ON FUNCTION outbox.bridge_identity() IS 'for the bridge''s worker: how the source tells this sidecar from others';

-- Positions must stay below 2^53, so a bound that no sidecar can have reached is ignored.
CREATE FUNCTION outbox.bridge_answer(
    answer jsonb, OUT above bigint, OUT reserved bigint, OUT rereads boolean, OUT has_more boolean, OUT trims boolean)
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    above := CASE WHEN (answer->>'above')::bigint < 5e15 THEN answer->>'above' ELSE '0' END;
    reserved := greatest((answer->'cursor'->>'reserved')::bigint, 0);
    rereads := answer @> '{"rereads": true}';
    trims := answer ? 'offer';
    has_more := trims OR answer ? 'erasures' OR (answer->'cursor' ? 'upto') IS TRUE;
END $$;
COMMENT ON FUNCTION outbox.bridge_answer(jsonb) IS 'for the bridge''s worker: what it must know of a source''s answer';

-- It is the same in each reread, so that the event is not logged twice.
CREATE FUNCTION outbox.substitute_id(event_id uuid, created_at timestamptz) RETURNS uuid LANGUAGE sql IMMUTABLE
RETURN pg_catalog.encode(pg_catalog.substr(pg_catalog.sha256(
    pg_catalog.uuid_send($1) OPERATOR(pg_catalog.||) pg_catalog.timestamptz_send($2)), 1, 16), 'hex')::uuid;
COMMENT ON FUNCTION outbox.substitute_id(uuid, timestamptz) IS
'the id under which the log has a source''s event whose own id was used before';

-- A prepared transaction that a failover has reopened commits again after the reread. A time that the source has
-- chosen still identifies its events. A malformed event has no time.
CREATE FUNCTION outbox.bridge_repeated(
    rereads boolean, event_id uuid, created_at timestamptz, occurred_at timestamptz, aggregate_type text,
    aggregate_id text, event_type text, payload bytea)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF (rereads OR occurred_at = created_at) AND EXISTS (
        SELECT FROM outbox.log l
        WHERE l.event_id = event_id AND (l.payload = payload OR l.refusal = 'erased')
          AND (l.occurred_at, l.aggregate_type, l.aggregate_id, l.event_type)
              IS NOT DISTINCT FROM (occurred_at, aggregate_type, aggregate_id, event_type)) THEN
        RETURN NULL;
    END IF;
    RETURN outbox.substitute_id(event_id, created_at);
END $$;
COMMENT ON FUNCTION outbox.bridge_repeated IS
'for the bridge''s worker: another id for an event whose id is in the log, or null if that is the same event';

-- The source offers only what the cursor has passed. If the log lacks such an event, retention or outbox.reset() has
-- removed it.
CREATE FUNCTION outbox.bridge_finished(offer jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    ids uuid[] := ARRAY(SELECT unnest(ARRAY[(o->>1)::uuid, outbox.substitute_id((o->>1)::uuid, (o->>2)::timestamptz)])
                        FROM jsonb_array_elements(offer) o);
BEGIN
    -- The snapshot must be taken after the locks, or it could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    RETURN (
        SELECT coalesce(jsonb_agg(offer->f.i->0), '[]') FROM (
            SELECT generate_series(0, jsonb_array_length(offer) - 1)
            EXCEPT
            SELECT (u.i::integer - 1) / 2 FROM unnest(ids) WITH ORDINALITY u (id, i)
            WHERE u.id IN (
                SELECT l.event_id FROM outbox.log l WHERE l.event_id = ANY (ids)
                  AND NOT coalesce((SELECT d.state IN ('d', 'x') FROM outbox.delivery d WHERE d.position = l.position),
                                   outbox.settled_at(l.position) IS NOT NULL))) f (i));
END $$;
COMMENT ON FUNCTION outbox.bridge_finished(jsonb) IS
'the numbers of those events of a source''s offer that are published or discarded';

-- It returns what the next request has beyond outbox.bridge_request().
CREATE FUNCTION outbox.bridge_advance(conninfo text, request jsonb, answer jsonb, added bigint, refused bigint)
RETURNS jsonb LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.bridge_source b
    SET progress = jsonb_strip_nulls(jsonb_build_object(
            'cursor', answer->'cursor', 'sweep', answer->'sweep', 'erased', answer->'erased')),
        last_contact_at = clock_timestamp(), last_error = NULL,
        events_read = least(b.events_read::numeric + added, 9e18),
        events_refused = least(b.events_refused::numeric + refused, 9e18),
        lag = CASE WHEN answer ? 'lag'
            THEN make_interval(secs => least(greatest((answer->>'lag')::numeric, 0), 1e10)) ELSE b.lag END,
        trim_lag = CASE WHEN answer ? 'trim_lag'
            THEN make_interval(secs => least(greatest((answer->>'trim_lag')::numeric, 0), 1e10)) ELSE b.trim_lag END,
        rewound_at = CASE WHEN answer @> '{"rewound": true}' THEN clock_timestamp() ELSE b.rewound_at END,
        trimmed_at = CASE WHEN answer @> '{"trimmed": true}' THEN clock_timestamp() ELSE b.trimmed_at END
    WHERE b.conninfo = conninfo AND b.progress->'cursor' IS NOT DISTINCT FROM request->'cursor';
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF answer ?| '{erasures, erase_again}' THEN
        PERFORM outbox.bridge_erased(answer);
    END IF;
    RETURN CASE WHEN answer ? 'offer' THEN jsonb_build_object('finished', outbox.bridge_finished(answer->'offer'))
                ELSE '{}' END;
END $$;
COMMENT ON FUNCTION outbox.bridge_advance IS
'for the bridge''s worker: stores the cursor of an answer. Returns null if the bridge has changed since the request';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_request, bridge_answer, bridge_identity, substitute_id, bridge_repeated,
             bridge_finished, bridge_advance}'::name[]), '1.2.0';
