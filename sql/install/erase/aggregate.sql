-- ------------------------------------------------- what belongs to the aggregate

CREATE FUNCTION outbox.erase_events(step jsonb)
RETURNS TABLE ("position" bigint, event_id uuid, aggregate_type text, aggregate_id text, event_type text, subject text,
               created_at timestamptz, has_data boolean, is_open boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    keys bigint[];
BEGIN
    -- The snapshot must be taken after the locks, or it could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    keys := outbox.aggregate_keys(step->>'type', step->>'id');
    RETURN QUERY
        SELECT l.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, l.subject, l.created_at,
               l.refusal IS DISTINCT FROM 'erased',
               coalesce(d.state NOT IN ('d', 'x'), outbox.settled_at(l.position) IS NULL)
        FROM outbox.log l LEFT JOIN LATERAL (SELECT * FROM outbox.delivery d WHERE d.position = l.position LIMIT 1) d
            ON true
        WHERE l.agg_key = ANY (keys) AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
          AND l.position <= (step->>'position')::bigint;
END $$;
COMMENT ON FUNCTION outbox.erase_events(jsonb) IS 'part of outbox.erase(): the events of the log that it concerns';

CREATE FUNCTION outbox.percent_encoded(value text, is_token boolean) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(CASE WHEN b NOT BETWEEN 33 AND 126 THEN code
                           WHEN chr(b) COLLATE "C" ~ CASE WHEN $2 THEN '[^A-Za-z0-9_-]' ELSE '["%]' END THEN code
                           ELSE chr(b) END, '' ORDER BY i)
    FROM convert_to($1, 'UTF8') bytes, generate_series(0, length(bytes) - 1) i, get_byte(bytes, i) b,
         concat('%', upper(lpad(to_hex(b), 2, '0'))) code
$$;
COMMENT ON FUNCTION outbox.percent_encoded(text, boolean) IS
'encodes a text as a token of a subject, or else as the value of a ce- header';

-- This is null for other versions than 7.
CREATE FUNCTION outbox.id_time(event_id uuid) RETURNS timestamptz
LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_timestamp(('x' || left(hex, 12))::bit(48)::bigint / 1000.0)
    FROM replace($1::text, '-', '') hex WHERE substr(hex, 13, 1) = '7'
$$;
COMMENT ON FUNCTION outbox.id_time(uuid) IS 'the time in a version 7 UUID';

-- A generated id holds 46 bits of its position, under one of this database's keys. Any other id yields a random number,
-- which hardly ever is the message's position, or that of a removed event. A range may span a jump, so only its ends
-- count. Only the first key is this database's alone. Its original may have gone on with the others, at positions that
-- a jump here has skipped. So those keys count only in a range that has no room for a jump.
CREATE FUNCTION outbox.id_was_made_here(event_id uuid, "position" bigint) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM unnest(outbox.positions_in($1)) WITH ORDINALITY k (p, key), (VALUES ((1::bigint << 46) - 1)) m (mask)
        WHERE p <> 0 AND ($2 = 0 OR p = $2 & mask) AND (key = 1 AND $2 <> 0 OR EXISTS (
            SELECT FROM outbox.purges g, LATERAL (VALUES (g.first_position & mask, g.last_position & mask)) r (lo, hi)
            WHERE least((p - lo) & mask, (hi - p) & mask) < 1 << 28 AND (p - lo) & mask <= (hi - lo) & mask
              AND (key = 1 OR g.last_position - g.first_position - g.events - g.carried_over < 99000))))
$$;
COMMENT ON FUNCTION outbox.id_was_made_here(uuid, bigint) IS
'whether this database has generated the id of an event that the log no longer has; a position of 0 is unknown';

-- The default is only a database's name, and is the same for all sidecars. A server's setting holds for all databases that
-- it has or had, and is often copied to other servers. So it counts only on a sidecar, which has one database.
CREATE FUNCTION outbox.has_own_source() RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT source COLLATE "C" !~ '^(/outbox/[^/]*){0,1}$' AND (
        EXISTS (SELECT FROM outbox.bridge_source) AND (SELECT count(*) FROM pg_database d WHERE NOT d.datistemplate) = 1
        OR ARRAY(SELECT d.datname FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
                 WHERE 'outbox.cloudevents_source=' || source = ANY (s.setconfig)) = ARRAY[current_database()]
           AND NOT EXISTS (SELECT FROM pg_file_settings f WHERE f.name = 'outbox.cloudevents_source' AND f.setting = source))
    FROM current_setting('outbox.cloudevents_source') source
$$;
COMMENT ON FUNCTION outbox.has_own_source() IS 'whether outbox.cloudevents_source was chosen for this database alone';

-- An event that is later than the call is in the log, because the call keeps retention from removing any.
CREATE FUNCTION outbox.erase_proof(
    step jsonb, event_id uuid, "position" bigint, stored_at timestamptz, has_source boolean, has_batch boolean,
    has_attributes boolean, has_subject boolean)
RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    is_at_source boolean := step #> ARRAY['ids', event_id::text] IS NOT NULL;
    e record;
BEGIN
    SELECT l.position, l.id_given, l.created_at, l.not_before, outbox.settled_at(l.position) AS settled_at,
           l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id' AS is_own
    INTO e FROM outbox.log l WHERE l.event_id = event_id AND position IN (0, l.position);
    IF FOUND AND (e.is_own OR NOT has_attributes) THEN
        IF NOT e.is_own OR e.position > (step->>'position')::bigint THEN
            RETURN NULL;
        END IF;
        -- These are the rules of src/verify/verify_identity.c, with a minute for the clocks.
        IF NOT e.id_given OR has_batch OR has_subject
            AND extract(epoch FROM stored_at) BETWEEN extract(epoch FROM coalesce(e.settled_at, e.created_at)) - 120
                AND extract(epoch FROM greatest(coalesce(e.settled_at, clock_timestamp()), e.not_before)) + 60 THEN
            RETURN true;
        END IF;
    ELSIF has_batch OR (has_source OR position = 0) AND outbox.id_was_made_here(event_id, position) THEN
        RETURN true;
    ELSIF NOT is_at_source AND EXISTS (SELECT FROM outbox.log l WHERE l.position = position) THEN
        RETURN false;
    END IF;
    -- Only ce-source is left. One that others may have too counts with a random id that the log or a bridge's source
    -- has, as when an earlier sidecar has sent the event. An id of version 7 needs a plausible time, too.
    RETURN has_source AND step @> '{"own_source": true}'
        OR is_at_source AND (has_source OR NOT has_attributes) AND event_id::text ~ '^.{14}4...-[89ab]'
        OR (outbox.id_time(event_id) - stored_at BETWEEN '-1 year' AND '1 day') IS TRUE
        AND (is_at_source AND (has_source OR NOT has_attributes) OR has_source AND EXISTS (
            SELECT FROM outbox.log l
            WHERE l.event_id = event_id AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
              AND l.position <= (step->>'position')::bigint));
END $$;
COMMENT ON FUNCTION outbox.erase_proof IS
'part of outbox.erase(), for a message with the aggregate''s name or the id of one of its events:
true if it is proven to be one of those events, null if it is another event, and otherwise false';

-- This is FNV-1a, as in outbox_sighting_hash().
CREATE FUNCTION outbox.subject_hash(subject text) RETURNS numeric
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bytes bytea := convert_to(subject, 'UTF8');
    hash numeric := 14695981039346656037;
BEGIN
    FOR i IN 0..length(bytes) - 1 LOOP
        hash := hash - hash % 256 + ((hash % 256)::integer # get_byte(bytes, i));
        hash := hash * 1099511628211 % 18446744073709551616;
    END LOOP;
    RETURN hash;
END $$;
COMMENT ON FUNCTION outbox.subject_hash(text) IS 'the hash by which a scan of a stream gives a message''s subject';

-- A message without attributes belongs to the event that has its id. If no event has it, is_proven is null.
CREATE FUNCTION outbox.erase_judge(step jsonb, stream text, messages jsonb)
RETURNS TABLE (sequence bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH owned AS MATERIALIZED (
        SELECT m.*, m.has_attributes OR $1 #> ARRAY['ids', m.event_id::text] IS NOT NULL OR (
            SELECT l.aggregate_type = $1->>'type' AND l.aggregate_id = $1->>'id'
            FROM outbox.log l WHERE l.event_id = m.event_id AND m.position IN (0, l.position) LIMIT 1) AS is_own
        FROM jsonb_to_recordset($3) m (sequence bigint, event_id uuid, position bigint, stored_us bigint,
            subject numeric, has_source boolean, has_batch boolean, has_attributes boolean, waits boolean)
    ), judged AS MATERIALIZED (
        SELECT m.sequence, outbox.erase_proof($1, m.event_id, m.position, to_timestamp(m.stored_us / 1e6), m.has_source,
                                              m.has_batch, m.has_attributes, m.waits OR EXISTS (
            SELECT FROM outbox.log l WHERE l.event_id = m.event_id AND CASE WHEN l.id_given THEN m.subject =
                outbox.subject_hash(outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject)) END
            OFFSET 0)) AS is_proven
        FROM owned m WHERE m.is_own
    ), failures AS (
        -- A handler's error may quote the message, and only the stream knows which message has a sequence.
        UPDATE outbox.subscription_failure f SET last_error = 'erased' FROM outbox.subscription s, judged j
        WHERE s.id = f.subscription AND s.stream = $2 COLLATE "C" AND f.stream_sequence = j.sequence AND j.is_proven
          AND NOT $1 @> '{"dry_run": true}'
    )
    SELECT * FROM judged j WHERE j.is_proven IS NOT NULL
    UNION ALL SELECT m.sequence, NULL FROM owned m WHERE m.is_own IS NULL
$$;
COMMENT ON FUNCTION outbox.erase_judge IS 'part of outbox.erase(): says which messages of a stream are to be deleted';

CREATE FUNCTION outbox.erase_proves(step jsonb, m outbox.message, subject_in_log text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    has_attributes boolean := m.aggregate_type IS NOT NULL;
    sequence text := coalesce(m.headers->>'ce-sequence', m.payload->>'sequence');
    source text := coalesce(m.headers->>'ce-source', outbox.percent_encoded(m.payload->>'source', false));
    own_source text := outbox.percent_encoded(coalesce(
        nullif(outbox.event_source(), ''), '/outbox/' || outbox.percent_encoded(current_database(), true)), false);
BEGIN
    RETURN outbox.erase_proof(
        step, m.event_id,
        coalesce(CASE WHEN has_attributes THEN substring(sequence FROM '^0?([0-9]{1,18})$')::bigint END, 0),
        m.published_at, coalesce(has_attributes AND source = own_source, false),
        EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id::text = m.headers->>'x-replay-batch-id'),
        has_attributes, coalesce(m.subject = subject_in_log, false));
END $$;
COMMENT ON FUNCTION outbox.erase_proves IS 'outbox.erase_proof() for a message that this database has received';

CREATE FUNCTION outbox.erase_parked(step jsonb) RETURNS TABLE (subscription integer, id bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.subscription, p.id, outbox.erase_proves(
        $1, p.message, outbox.subject_of(e.aggregate_type, e.aggregate_id, e.event_type, e.subject))
    FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
    LEFT JOIN outbox.erase_events($1) e ON e.event_id = m.event_id
    WHERE CASE WHEN m.aggregate_type IS NOT NULL THEN m.aggregate_type = $1->>'type' AND m.aggregate_id = $1->>'id'
               ELSE e.event_id IS NOT NULL OR $1->'ids' ? m.event_id::text END
$$;
COMMENT ON FUNCTION outbox.erase_parked(jsonb) IS
'part of outbox.erase(): the messages that subscriptions have set aside, and that may be the aggregate''s';
