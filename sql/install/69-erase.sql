-- --------------------------------------------------------------- erasure
-- outbox.erase() waits and reports in the caller's session. Verify's worker makes the changes, so that they are
-- committed at once and in order. A "step" describes the call to that worker: type, id, position, at, by, dry_run.

-- ANALYZE would copy samples of the data into pg_statistic, where they outlive both an erasure and retention.
DO $$
BEGIN
    ALTER TABLE outbox.log ALTER payload SET STATISTICS 0, ALTER headers SET STATISTICS 0;
    ALTER TABLE outbox.delivery ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.replay_job ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.subscription_failure ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.parked_message ALTER message SET STATISTICS 0, ALTER last_error SET STATISTICS 0;
END $$;

CREATE TABLE outbox.erasures (
    aggregate_type text        NOT NULL,
    aggregate_id   text        NOT NULL,
    position       bigint      NOT NULL,
    erased_at      timestamptz NOT NULL,
    erased_by      name        NOT NULL,
    at_source      boolean     NOT NULL DEFAULT false,
    call           uuid        NOT NULL,
    source_cut     jsonb,
    PRIMARY KEY (aggregate_type, aggregate_id)
);
CREATE INDEX erasures_unsent ON outbox.erasures (erased_at) WHERE NOT at_source;
SELECT pg_catalog.pg_extension_config_dump('outbox.erasures', '');
COMMENT ON TABLE outbox.erasures IS
'one row for each aggregate that outbox.erase() was called for. No replay and no repair sends its earlier events';
COMMENT ON COLUMN outbox.erasures.aggregate_type IS 'as given';
COMMENT ON COLUMN outbox.erasures.aggregate_id IS 'as given';
COMMENT ON COLUMN outbox.erasures.position IS 'the events up to this position are erased';
COMMENT ON COLUMN outbox.erasures.erased_at IS 'when the last call began';
COMMENT ON COLUMN outbox.erasures.erased_by IS 'who made that call';
COMMENT ON COLUMN outbox.erasures.at_source IS 'whether the source of the bridge has confirmed the erasure';
COMMENT ON COLUMN outbox.erasures.call IS 'the id by which the source knows the call';
COMMENT ON COLUMN outbox.erasures.source_cut IS 'how far the source is erased, by its own numbers and clock';

-- The log's positions are exact. An archive may have higher ones that a restored database has forgotten, and those of
-- a query may mean anything.
CREATE FUNCTION outbox.erased_from(source text)
RETURNS TABLE (aggregate_type text, aggregate_id text, "position" bigint, unix_us bigint)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF source NOT IN ('log', 'verify') THEN
        RETURN QUERY
            SELECT e.aggregate_type, e.aggregate_id, CASE WHEN source = 'query' THEN 0 ELSE e.position END,
                   least(greatest(extract(epoch FROM e.erased_at) * 1000000, -9e18), 9e18)::bigint
            FROM outbox.erasures e;
    ELSIF EXISTS (SELECT FROM outbox.erasures) THEN
        -- The worker keeps the rows in memory, so it gets none that are older than the log.
        LOCK TABLE outbox.log IN ACCESS SHARE MODE;
        RETURN QUERY
            SELECT e.aggregate_type, e.aggregate_id, e.position, -9e18::bigint
            FROM outbox.erasures e WHERE e.position >= (SELECT min(l.position) FROM outbox.log l);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.erased_from(text) IS
'for a replay from this kind of source: the position and the time up to which it leaves an aggregate''s events out';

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

-- A template names an aggregate if it has the id, and the type or a stream for that type alone. Nothing has a fixed
-- place after {event_path}. Older messages may be in another partition, or from before the type had a route.
CREATE FUNCTION outbox.erase_subjects(step jsonb) RETURNS TABLE (pattern text, is_own boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH templates AS (
        SELECT t.aggregate_type, t.stream, regexp_replace(t.template, '[{]event_path[}].*', '>') AS template
        FROM (SELECT r.aggregate_type, r.stream, r.subject_template FROM outbox.routing r
              UNION ALL SELECT NULL, current_setting('outbox.stream'), current_setting('outbox.subject_template'))
            t (aggregate_type, stream, template)
    ), naming AS (
        SELECT * FROM templates t
        WHERE t.template ~ '[{]aggregate_id[}]'
          AND (t.template ~ '[{]aggregate_type[}]'
               OR t.aggregate_type IS NOT NULL AND (SELECT count(*) FROM templates o WHERE o.stream = t.stream) = 1)
    )
    SELECT DISTINCT regexp_replace(p.template, '[^.]*[{][^.]*', '*', 'g'), p.is_own FROM (
        SELECT n.template, false FROM naming n
        UNION ALL
        SELECT replace(replace(n.template, '{aggregate_type}', outbox.percent_encoded($1->>'type', true)),
                       '{aggregate_id}', outbox.percent_encoded($1->>'id', true)), true
        FROM naming n WHERE n.template ~ '[{]aggregate_type[}]' OR n.aggregate_type = $1->>'type') p (template, is_own)
$$;
COMMENT ON FUNCTION outbox.erase_subjects(jsonb) IS
'part of outbox.erase(): the subjects that name any aggregate, and those that name its own';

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
    ELSIF has_batch OR (has_source OR position = 0 OR NOT has_attributes)
                       AND outbox.id_was_made_here(event_id, position) THEN
        RETURN true;
    ELSIF EXISTS (SELECT FROM outbox.log l WHERE l.position = position) THEN
        RETURN false;
    END IF;
    -- Only the source is left. One that others may have too counts with a random id that the log has, as it does when
    -- an earlier sidecar has sent the same event. The time tells such an id from a hash that looks like one.
    RETURN has_source AND (step @> '{"own_source": true}' OR EXISTS (
        SELECT FROM outbox.log l
        WHERE l.event_id = event_id AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
          AND l.position <= (step->>'position')::bigint
          AND outbox.id_time(event_id) - interval '1 day' <= stored_at
          AND outbox.id_time(event_id) + interval '1 year' >= stored_at));
END $$;
COMMENT ON FUNCTION outbox.erase_proof IS
'part of outbox.erase(), for a message with the aggregate''s name or the id of one of its events:
true if it is proven to be one of those events, null if it is another event, and otherwise false';

CREATE FUNCTION outbox.erase_plan(step jsonb, OUT type text, OUT id text, OUT removed_until text, OUT ids bytea)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT $1->>'type', $1->>'id', $1->>'removed_until',
           coalesce(string_agg(uuid_send(e.event_id), '' ORDER BY e.event_id), '')
    FROM outbox.erase_events($1) e
$$;
COMMENT ON FUNCTION outbox.erase_plan(jsonb) IS 'part of outbox.erase(): what its scan of a stream looks for';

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

CREATE FUNCTION outbox.erase_judge(step jsonb, stream text, messages jsonb)
RETURNS TABLE (sequence bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH judged AS MATERIALIZED (
        SELECT m.sequence, outbox.erase_proof($1, m.event_id, m.position, to_timestamp(m.stored_us / 1e6), m.has_source,
                                              m.has_batch, m.has_attributes, m.waits OR EXISTS (
            SELECT FROM outbox.log l WHERE l.event_id = m.event_id AND CASE WHEN l.id_given THEN m.subject =
                outbox.subject_hash(outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject)) END
            OFFSET 0)) AS is_proven
        FROM jsonb_to_recordset($3) m (sequence bigint, event_id uuid, position bigint, stored_us bigint,
            subject numeric, has_source boolean, has_batch boolean, has_attributes boolean, waits boolean)
    ), failures AS (
        -- A handler's error may quote the message, and only the stream knows which message has a sequence.
        UPDATE outbox.subscription_failure f SET last_error = 'erased' FROM outbox.subscription s, judged j
        WHERE s.id = f.subscription AND s.stream = $2 COLLATE "C" AND f.stream_sequence = j.sequence AND j.is_proven
          AND NOT $1 @> '{"dry_run": true}'
    )
    SELECT * FROM judged j WHERE j.is_proven IS NOT NULL
$$;
COMMENT ON FUNCTION outbox.erase_judge IS 'part of outbox.erase(): says which messages of a stream are to be deleted';

CREATE FUNCTION outbox.erase_parked(step jsonb) RETURNS TABLE (subscription integer, id bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.subscription, p.id, outbox.erase_proof(
        $1, m.event_id, coalesce(substring(m.headers->>'ce-sequence' FROM '^0?([0-9]{1,18})$')::bigint, 0),
        m.published_at,
        coalesce(m.headers->>'ce-source' = (SELECT outbox.percent_encoded(coalesce(
            nullif(current_setting('outbox.cloudevents_source'), ''),
            '/outbox/' || outbox.percent_encoded(current_database(), true)), false)), false),
        EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id::text = m.headers->>'x-replay-batch-id'),
        m.aggregate_type IS NOT NULL,
        coalesce(m.subject = outbox.subject_of(e.aggregate_type, e.aggregate_id, e.event_type, e.subject), false))
    FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
    LEFT JOIN outbox.erase_events($1) e ON e.event_id = m.event_id
    WHERE CASE WHEN m.aggregate_type IS NOT NULL THEN m.aggregate_type = $1->>'type' AND m.aggregate_id = $1->>'id'
               ELSE e.event_id IS NOT NULL OR EXISTS (
                   SELECT FROM outbox.erase_subjects($1) s
                   WHERE s.is_own AND outbox.subject_matches(s.pattern, m.subject)) END
$$;
COMMENT ON FUNCTION outbox.erase_parked(jsonb) IS
'part of outbox.erase(): the messages that subscriptions have set aside, and that may be the aggregate''s';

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
    -- A worker keeps a message in memory between its attempts, and would park it in the end. So it is replaced.
    UPDATE outbox.subscription s SET revision = s.revision % 2147483647 + 1
    WHERE s.id IN (SELECT f.subscription FROM outbox.subscription_failure f WHERE f.last_error = 'erased');
    SELECT coalesce(sum(outbox.discard_messages(ARRAY[p.subscription], p.id, true)), 0) INTO parked
    FROM outbox.erase_parked(step) p WHERE p.is_proven;
    IF parked > 0 THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN jsonb_build_object('events', events, 'parked', parked);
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
        RETURN outbox.erase_data(step);
    END IF;
    -- CUT: until the source offers a better one, it is a time that its clock has shown before the call.
    -- An earlier call's cut still holds.
    UPDATE outbox.erasures e
    SET call = (step->>'call')::uuid, at_source = false, source_cut = jsonb_build_object('at', greatest(coalesce(
        (SELECT (b.progress->'cursor'->>'at')::timestamptz FROM outbox.bridge_source b),
        (SELECT r.cursor_at FROM outbox.removed_bridge r WHERE r.cursor_at IS NOT NULL ORDER BY r.removed_at DESC LIMIT 1),
        '-infinity'), (e.source_cut->>'at')::timestamptz))
    WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id';
    RETURN '{}';
END $$;
COMMENT ON FUNCTION outbox.erase_step(jsonb) IS 'part of outbox.erase(): one transaction of its worker';

-- ------------------------------------------------------------- the bridge

CREATE FUNCTION outbox.erase_lock_key(aggregate_type text, aggregate_id text) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(ARRAY['outbox.erase', $1, $2]::text COLLATE "C", 0)
$$;
COMMENT ON FUNCTION outbox.erase_lock_key(text, text) IS
'the advisory lock that a call of outbox.erase() shares while it waits for the source';

CREATE FUNCTION outbox.erase_is_awaited(aggregate_type text, aggregate_id text) RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN pg_try_advisory_lock(k) THEN NOT pg_advisory_unlock(k) ELSE true END
    FROM outbox.erase_lock_key($1, $2) k
$$;
COMMENT ON FUNCTION outbox.erase_is_awaited(text, text) IS 'whether a call of outbox.erase() waits for the source';

-- An empty list still tells the source that this sidecar has erasures.
-- CUT: an awaited erasure names no cut at first, and so asks for an offer.
CREATE FUNCTION outbox.bridge_erasures() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.erasures) THEN
        RETURN '{}';
    END IF;
    RETURN jsonb_build_object('erase', ARRAY(
        SELECT jsonb_build_object(
            'type', encode(convert_to(e.aggregate_type, 'UTF8'), 'hex'),
            'id', encode(convert_to(e.aggregate_id, 'UTF8'), 'hex'),
            'by', encode(convert_to(e.erased_by, 'UTF8'), 'hex'), 'call', e.call, 'at', e.erased_at,
            'cut', CASE WHEN e.source_cut ? 'n' OR NOT outbox.erase_is_awaited(e.aggregate_type, e.aggregate_id)
                        THEN e.source_cut END)
        FROM (SELECT * FROM outbox.erasures u WHERE NOT u.at_source ORDER BY u.erased_at LIMIT 100) e));
END $$;
COMMENT ON FUNCTION outbox.bridge_erasures() IS
'for the bridge''s worker: the erasures that the source has not confirmed';

-- An erasure is new if another sidecar has made it, or this one before it was restored. Positions mean nothing then,
-- so it takes the events that had arrived by the time of its offer.
CREATE FUNCTION outbox.bridge_erased(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    e record;
BEGIN
    UPDATE outbox.erasures r SET at_source = false WHERE r.at_source AND answer ? 'erase_again';
    FOR e IN
        -- convert_from() gives the collation "C", with which the primary key is of no use.
        SELECT convert_from(decode(x.type, 'hex'), 'UTF8') COLLATE "default" AS type,
               convert_from(decode(x.id, 'hex'), 'UTF8') COLLATE "default" AS id,
               convert_from(decode(x.by, 'hex'), 'UTF8') AS by, x.at, x.call, x.cut, x.is_offer,
               coalesce(pg_sequence_last_value('outbox.position'), 0) AS position,
               (SELECT outbox.has_own_source()) AS own_source
        FROM jsonb_to_recordset(answer->'erasures')
            x (type text, id text, by text, at timestamptz, call uuid, cut jsonb, is_offer boolean)
    LOOP
        IF e.is_offer THEN
            -- CUT: if the caller still waits, the source has made its offer during the call. The erasure includes
            -- the events that have arrived meanwhile. No more arrive until the source has confirmed it.
            CONTINUE WHEN NOT outbox.erase_is_awaited(e.type, e.id);
            PERFORM outbox.erase_record(to_jsonb(e));
            e.cut := e.cut || jsonb_build_object('arrived', clock_timestamp());
        ELSIF NOT EXISTS (SELECT FROM outbox.erasures r
                          WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.erased_at >= e.at) THEN
            e.position := least(e.position, (SELECT min(v.position) - 1 FROM outbox.erase_events(to_jsonb(e)) v
                                             WHERE v.created_at > greatest(e.at, (e.cut->>'arrived')::timestamptz)));
            PERFORM outbox.erase_record(to_jsonb(e));
            UPDATE outbox.erasures r SET at_source = false, call = e.call
            WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.at_source;
        END IF;
        -- The answer to one call does not confirm another.
        UPDATE outbox.erasures r SET at_source = e.is_offer IS NULL, source_cut = e.cut
        WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.call = e.call AND NOT r.at_source
        RETURNING r.position INTO e.position;
        -- A caller removes the data itself, and counts the events.
        IF FOUND AND NOT outbox.erase_is_awaited(e.type, e.id)
            AND EXISTS (SELECT FROM outbox.erase_events(to_jsonb(e)) v WHERE v.has_data) THEN
            PERFORM outbox.erase_data(to_jsonb(e));
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_erased(jsonb) IS 'for the bridge''s worker: takes the erasures of a source''s answer';

-- --------------------------------------------------- the caller's session

CREATE FUNCTION outbox.erase_in_worker(step text, stream text) RETURNS text
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_erase_in_worker';
COMMENT ON FUNCTION outbox.erase_in_worker(text, text) IS
'part of outbox.erase(): has a replay worker run outbox.erase_step(), or erase in a stream, and returns its result';

-- The cleaner may hold the rows for a second, while it tries in vain to remove their range.
CREATE FUNCTION outbox.erase_commit(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR try IN 1..4 LOOP
        BEGIN
            RETURN outbox.erase_in_worker(step::text, '');
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            NULL;
        END;
    END LOOP;
    RETURN outbox.erase_in_worker(step::text, '');
END $$;
COMMENT ON FUNCTION outbox.erase_commit(jsonb) IS 'part of outbox.erase(): commits outbox.erase_step()';

CREATE FUNCTION outbox.log_writers() RETURNS TABLE (transaction text, pid integer)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT l.virtualtransaction, l.pid
    FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
    WHERE l.mode = 'RowExclusiveLock'
      AND l.relation IN (SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = 'outbox.log'::regclass)
$$;
COMMENT ON FUNCTION outbox.log_writers() IS 'the open and prepared transactions that may have enqueued';

-- The query counts what is left. The wait lasts as long as that number falls.
CREATE FUNCTION outbox.erase_wait(query text, step jsonb, patience interval) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    waiting bigint;
    lowest bigint;
    until timestamptz;
BEGIN
    LOOP
        EXECUTE query INTO waiting USING step;
        IF lowest IS NULL OR waiting < lowest THEN
            lowest := waiting;
            until := clock_timestamp() + patience;
        END IF;
        EXIT WHEN coalesce(waiting, 0) = 0 OR (clock_timestamp() < until) IS NOT TRUE;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RETURN waiting;
END $$;
COMMENT ON FUNCTION outbox.erase_wait IS 'part of outbox.erase(): waits for others, and returns how many are left';

CREATE FUNCTION outbox.check_erase(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF num_nulls(aggregate_type, aggregate_id, dry_run) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the arguments of outbox.erase() must not be null';
    ELSIF octet_length(aggregate_type) NOT BETWEEN 1 AND 255 OR octet_length(aggregate_id) NOT BETWEEN 1 AND 512 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no aggregate can have this name',
            DETAIL = 'A type has 1 to 255 bytes, and an id has 1 to 512.';
    ELSIF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE feature_not_supported USING MESSAGE = 'outbox.erase() needs isolation level READ COMMITTED',
            DETAIL = 'An older snapshot would hide what its worker does.',
            HINT = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
    ELSIF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'outbox.erase() cannot run on a standby',
            HINT = 'Call it on the primary, also for a dry run.';
    ELSIF NOT dry_run AND current_setting('transaction_read_only')::boolean THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute outbox.erase() in a read-only transaction';
    END IF;
    PERFORM outbox.require_armed();
    IF EXISTS (SELECT FROM outbox.log_writers() w WHERE w.pid = pg_backend_pid()) THEN
        RAISE active_sql_transaction USING MESSAGE = 'outbox.erase() cannot run in a transaction that has enqueued',
            DETAIL = 'Its worker cannot see those events.', HINT = 'Call it in a transaction of its own.';
    END IF;
    -- Every later replay converts the record's names, so that must be possible.
    PERFORM convert_to(aggregate_type, 'UTF8'), convert_to(aggregate_id, 'UTF8');
END $$;
COMMENT ON FUNCTION outbox.check_erase IS 'part of outbox.erase(): refuses invalid arguments and transactions';

CREATE FUNCTION outbox.erase_stream(
    step jsonb, stream text, OUT erased bigint, OUT remaining bigint, OUT detail text, OUT keeps_bytes boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
BEGIN
    SELECT n[1] AS found, n[2] AS deleted, n[3] AS unproven, n[4] AS unnamed, n[5] = 1 AS is_read,
           n[6] = 1 AS is_absent, n[7] = 1 AS consumes, n[8] = 1 AS keeps_bytes,
           split_part(result, chr(10), 2) AS error
    INTO r FROM outbox.erase_in_worker(step::text, stream) result,
                CAST(string_to_array(split_part(result, chr(10), 1), ' ') AS bigint[]) n;
    erased := CASE WHEN step @> '{"dry_run": true}' THEN r.found ELSE r.deleted END;
    remaining := CASE WHEN r.is_absent OR r.is_read AND r.unnamed = 0 THEN r.found - erased + r.unproven END;
    keeps_bytes := r.keeps_bytes AND NOT r.is_absent;
    detail := nullif(concat_ws('; ',
        CASE WHEN r.is_absent THEN 'the stream does not exist'
             WHEN r.consumes THEN 'it was not read, because it has interest or work-queue retention'
             WHEN NOT r.is_read OR erased < r.found THEN r.error END,
        'messages that were left, because nothing proves them to be this database''s: ' || nullif(r.unproven, 0),
        'messages that name no aggregate, and may be older than the log: ' || nullif(r.unnamed, 0)), '');
END $$;
COMMENT ON FUNCTION outbox.erase_stream IS 'part of outbox.erase(): deletes one stream''s messages, and says what remains';

CREATE FUNCTION outbox.erase_streams(step jsonb) RETURNS SETOF text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT s FROM (
        SELECT current_setting('outbox.stream')
        UNION SELECT p.stream FROM outbox.route_partitions p
        UNION SELECT m.stream FROM outbox.stream_mark m
        UNION SELECT outbox.stream_of(e.position) FROM outbox.erase_events($1) e
        UNION SELECT j.target_stream FROM outbox.replay_job j WHERE j.target_url IS NULL) streams (s)
    WHERE s <> '' ORDER BY s COLLATE "C"
$$;
COMMENT ON FUNCTION outbox.erase_streams(jsonb) IS 'part of outbox.erase(): the streams that this database knows of';

-- Nothing of this is read, so it is unknown whether it has events of the aggregate. An archive without ranges counts
-- too, because retention may be writing the first one.
CREATE FUNCTION outbox.erase_elsewhere(step jsonb) RETURNS TABLE (place text, detail text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT k.place, concat('what was written before or during the call is not changed',
                           '; it has positions ' || min(a.first_position) || ' to ' || max(a.last_position))
    FROM (VALUES ('f', 'archive files', 'outbox.archive_directory'), ('u', 'ClickHouse', 'outbox.archive_url'))
        k (kind, place, setting)
    LEFT JOIN outbox.archives a ON a.kind::text = k.kind AND a.events > 0
    WHERE a.id IS NOT NULL OR current_setting(k.setting) <> '' GROUP BY k.place
    UNION ALL
    SELECT 'other NATS servers', 'replays that had a target_url, see outbox.replays: ' || count(*)
    FROM outbox.replay_job j
    WHERE j.target_url IS NOT NULL AND (j.aggregate_type <> $1->>'type' OR j.aggregate_id <> $1->>'id') IS NOT TRUE
    HAVING count(*) > 0
    UNION ALL
    SELECT 'other brokers', 'events that no known stream has acknowledged, as with an outside relay: ' || count(*)
    FROM outbox.erase_events($1) e
    WHERE outbox.settled_at(e.position) IS NOT NULL AND outbox.stream_of(e.position) IS NULL
    HAVING count(*) > 0
    ORDER BY 1
$$;
COMMENT ON FUNCTION outbox.erase_elsewhere(jsonb) IS 'part of outbox.erase(): the places that it cannot change';

-- Returns the step with what could not be waited for. Nothing that sends may be left when the streams are read.
CREATE FUNCTION outbox.erase_stop_senders(INOUT step jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replays bigint;
BEGIN
    step := step || jsonb_build_object('writers', ARRAY(SELECT w.transaction FROM outbox.log_writers() w));
    step := step - 'writers' || jsonb_build_object('open', outbox.erase_wait(
        'SELECT count(*) FROM outbox.log_writers() w WHERE $1->''writers'' ? w.transaction', step, '5 s'));
    BEGIN
        PERFORM pg_advisory_xact_lock_shared(outbox.erase_lock_key(step->>'type', step->>'id'));
        PERFORM outbox.erase_commit(step);
        -- A quiet bridge makes a new request every 10 seconds.
        IF EXISTS (SELECT FROM outbox.bridge_source) THEN
            step := step || jsonb_build_object('at_source', 0 = outbox.erase_wait(
                'SELECT count(*) FROM outbox.erasures e
                 WHERE e.aggregate_type = $1->>''type'' AND e.aggregate_id = $1->>''id'' AND NOT e.at_source',
                step, '30 s'));
        END IF;
        RAISE SQLSTATE 'OBXUL';
    EXCEPTION WHEN SQLSTATE 'OBXUL' THEN
        NULL;  -- The rollback releases the lock, as that of a cancel does.
    END;
    step := step || (SELECT jsonb_build_object('position', e.position) FROM outbox.erasures e
                     WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id');
    PERFORM outbox.erase_wait('SELECT count(*) FROM outbox.erase_events($1) e WHERE e.is_open', step, '10 s');
    -- A replay reads the record when it writes its progress. The second round is for what it had in flight.
    FOR round IN 1..2 LOOP
        replays := outbox.erase_wait(
            'SELECT count(*) FROM outbox.replay_job j
             WHERE j.state = ''running'' AND j.updated_at <= ($1->>0)::timestamptz',
            jsonb_build_array(clock_timestamp()), '10 s');
        EXIT WHEN replays > 0;
    END LOOP;
    step := step || jsonb_build_object('replays', replays, 'unfinished',
                                       (SELECT count(*) FROM outbox.erase_events(step) e WHERE e.is_open));
END $$;
COMMENT ON FUNCTION outbox.erase_stop_senders(jsonb) IS
'part of outbox.erase(): records it, and waits for open transactions, the source, the relays and the replays';

CREATE FUNCTION outbox.erase_start(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'type', $1, 'id', $2, 'dry_run', $3, 'by', session_user, 'at', clock_timestamp(),
        'call', gen_random_uuid(), 'commit', current_setting('synchronous_commit'),
        'own_source', outbox.has_own_source(),
        'position', greatest(pg_sequence_last_value('outbox.position'), (SELECT max(l.position) FROM outbox.log l), 0),
        -- A database that was promoted or restored may have forgotten events, and does not know when. A sidecar may
        -- have had a predecessor.
        'removed_until', (SELECT coalesce(max(least(greatest(extract(epoch FROM t) * 1e6 + 6e7, 1), 9e18)), 0)::bigint
                          FROM (SELECT coalesce(g.newest, g.at) FROM outbox.purges g WHERE g.events > 0
                                UNION ALL SELECT r.at FROM outbox.resets r
                                UNION ALL SELECT b.removed_at FROM outbox.removed_bridge b
                                -- The copies from such a replay may never have been in the log.
                                UNION ALL SELECT 'epoch' FROM outbox.replay_job j
                                          WHERE j.source NOT IN ('log', 'verify')
                                UNION ALL SELECT clock_timestamp() WHERE outbox.current_origin() <> 1
                                          OR EXISTS (SELECT FROM outbox.bridge_source)) removals (t)))
$$;
COMMENT ON FUNCTION outbox.erase_start IS 'part of outbox.erase(): describes the call to its other parts';

CREATE FUNCTION outbox.erase(aggregate_type text, aggregate_id text, dry_run boolean DEFAULT false)
RETURNS TABLE (place text, erased bigint, remaining bigint, detail text)
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    again CONSTANT text := '; call outbox.erase() again';
    step jsonb;
    before record;
    done jsonb;
    late jsonb := '{"events": 0, "parked": 0}';
    unproven bigint;
    is_bridged boolean;
BEGIN
    PERFORM outbox.check_erase(aggregate_type, aggregate_id, dry_run);
    -- Retention removes no range until the transaction ends.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    step := outbox.erase_start(aggregate_type, aggregate_id, dry_run);
    SELECT count(*) FILTER (WHERE e.has_data) AS events, count(*) FILTER (WHERE e.is_open) AS open,
           coalesce(array_agg(e.position) FILTER (WHERE e.is_open), '{}') AS positions
    INTO before FROM outbox.erase_events(step) e;
    IF dry_run THEN
        done := jsonb_build_object('events', before.events,
                                   'parked', (SELECT count(*) FROM outbox.erase_parked(step) p WHERE p.is_proven));
    ELSE
        step := outbox.erase_stop_senders(step) || '{"data": true}';
        done := outbox.erase_commit(step);
    END IF;
    RETURN QUERY
        WITH streams AS MATERIALIZED (SELECT * FROM outbox.erase_streams(step) name, outbox.erase_stream(step, name))
        SELECT 'stream ' || s.name, s.erased, s.remaining, s.detail FROM streams s
        UNION ALL
        SELECT 'NATS files', 0, NULL, 'overwriting is not safe on this server, so the bytes of deleted messages may '
                                      'remain in the files of these streams: ' || string_agg(s.name, ', ')
        FROM streams s WHERE s.keeps_bytes HAVING count(*) > 0;
    -- A subscription may have parked a message before that left its stream.
    IF NOT dry_run THEN
        late := outbox.erase_commit(step);
    END IF;
    unproven := (SELECT count(*) FROM outbox.erase_parked(step) p WHERE NOT p.is_proven OR p.is_proven AND NOT dry_run);
    -- A bare message that has outlived its event may be anybody's.
    IF EXISTS (SELECT FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
               WHERE m.aggregate_type IS NULL AND m.stream IN (SELECT outbox.erase_streams(step))
                 AND outbox.position_of(m.event_id) IS NULL
                 AND NOT EXISTS (SELECT FROM outbox.erase_subjects(step) s
                                 WHERE outbox.subject_matches(s.pattern, m.subject))) THEN
        unproven := NULL;
    END IF;
    is_bridged := EXISTS (SELECT FROM outbox.bridge_source);
    RETURN QUERY
        SELECT r.place, r.erased, r.remaining, CASE WHEN r.remaining IS DISTINCT FROM 0 THEN r.detail END FROM (VALUES
            ('log', true, (done->'events')::bigint + (late->'events')::bigint,
             (SELECT count(*) FROM outbox.erase_events(step) e WHERE e.has_data AND NOT dry_run),
             'they were committed during the call' || again),
            ('unpublished events', true,
             CASE WHEN dry_run THEN before.open
                  ELSE (SELECT count(*) FROM outbox.delivery d
                        WHERE d.position = ANY (before.positions) AND d.state = 'x') END,
             coalesce((step->'unfinished')::bigint, 0),
             'no relay had discarded them when the streams were read, so one may still send them' || again),
            ('parked messages', true, (done->'parked')::bigint + (late->'parked')::bigint, unproven,
             'they name no aggregate, are not proven to be this database''s, or were just parked; '
             || 'see outbox.parked_messages'),
            ('open transactions', (step->'open')::bigint > 0 OR (late->'events')::bigint > 0, 0, NULL,
             'a transaction that had enqueued before the call did not end in time' || again),
            ('replays', (step->'replays')::bigint > 0, 0, NULL, 'a running replay has not answered' || again),
            ('source', is_bridged OR EXISTS (SELECT FROM outbox.removed_bridge), NULL,
             CASE WHEN step->'at_source' = 'true' THEN 0 END,
             CASE WHEN NOT is_bridged THEN 'the bridge is removed, so its source was not asked; see outbox.bridge()'
                  WHEN dry_run THEN 'a dry run does not ask the source'
                  ELSE 'it has not answered, so events that the bridge has not read may still be published' || again END)
        ) r (place, applies, erased, remaining, detail)
        WHERE r.applies
        UNION ALL
        SELECT e.place, 0, NULL, e.detail FROM outbox.erase_elsewhere(step) e;
END $$;
COMMENT ON FUNCTION outbox.erase(text, text, boolean) IS
'erases the payloads, headers and error texts of an aggregate''s events up to now, discards those that are not
published, and deletes their messages from the streams. A rollback does not undo it.

It returns one row for each place. `erased` counts what this call has erased, or with `dry_run` what it would try
to erase. `remaining` is null if it is unknown, and `detail` says why it is not 0. See docs/personal-data.md.

It waits 5 seconds for transactions that have enqueued in this database, and reports any that stay open.

The source of a bridge forgets the ids of erased events, so a request that is repeated there enqueues its payload again.

A dry run of outbox.replay() still counts erased events, unless its source is the log. A replay from a `query`
recognizes them by `created_at`, or else by `occurred_at`.

A message is proven to be this database''s in these cases:

- The log has its event, and its id was generated, or its subject and time are those of the event.
- This database has replayed it, or has generated its id and the message has no header with another `ce-source`.
- It has this database''s `ce-source`, and ALTER DATABASE has set outbox.cloudevents_source for this database alone,
  or the settings of a sidecar have. Any other value, and one of the default form `/outbox/NAME`, counts only if the
  log has the event''s id, and that is a version 7 UUID.

If the log no longer has the event, the message must name the aggregate in its `ce-` headers, or in a subject of
a current template. A template without {aggregate_type} counts only if no other type shares its stream';

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0'), ('monitor', 'SELECT', 'erasures', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{erased_from, erase_events, erase_subjects, id_was_made_here, erase_proof, erase_plan,
    percent_encoded, subject_hash, erase_judge, erase_parked, erase_record, erase_data, erase_step, bridge_erasures,
    bridge_erased, erase_in_worker, erase_commit, log_writers, erase_wait, check_erase, erase_stream, erase_streams,
    erase_elsewhere, erase_stop_senders, erase_start, erase_lock_key, erase_is_awaited}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{id_time, has_own_source}'::name[]), '1.3.0';
