-- --------------------------------------------------------------- reading
-- What a sidecar calls. The rules in capitals are explained in src/bridge/README.md.

DO $$
BEGIN
    IF to_regclass('outbox.source_receipt') IS NOT NULL THEN
        RETURN;
    END IF;

    -- Rows are never updated, so a held snapshot does not slow reading down. Each row's id follows the last one's,
    -- so of two calls at once only one can commit.
    CREATE TABLE outbox.source_receipt (
        id       bigint      PRIMARY KEY,
        xid      xid8        NOT NULL,
        at       timestamptz NOT NULL,
        sidecar  uuid        NOT NULL,
        started  timestamptz NOT NULL,  -- when the sidecar's server started
        reserved bigint      NOT NULL,  -- no sidecar has given an event a higher position
        trimmed  xid8        NOT NULL,  -- the highest xid of a removed event
        oldest   bigint      NOT NULL,  -- receipts with a lower id were removed
        after    bigint,
        last     bigint,
        seen     pg_snapshot,           -- the sidecar has all events that this snapshot shows,
        upto     pg_snapshot,           -- and those up to number "after" of this one, which end at number "last"
        name     text        NOT NULL
    );

    CREATE TABLE outbox.source_erasure (
        n       bigint PRIMARY KEY,
        call    uuid   NOT NULL UNIQUE,
        erasure jsonb  NOT NULL  -- as the sidecar has first sent it, with its cut
    );
END $$;
COMMENT ON TABLE outbox.source_erasure IS 'the calls of outbox.erase() on a sidecar, for a new or restored one';
COMMENT ON TABLE outbox.source_receipt IS
'one row for each cursor that a sidecar was given. The row with the highest id says which sidecar works';

-- It is STABLE, so that pg_current_snapshot() is the snapshot of the caller's statement.
CREATE OR REPLACE FUNCTION outbox.source_unseen(seen pg_snapshot) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT e.n FROM outbox.source_event e
    WHERE e.xid >= pg_snapshot_xmax(seen) AND e.xid < pg_snapshot_xmax(pg_current_snapshot())
    UNION ALL
    -- XIP: these transactions were running when that snapshot was taken.
    SELECT e.n FROM outbox.source_event e
    WHERE e.xid = ANY (ARRAY(SELECT x FROM pg_snapshot_xip(seen) x
                             WHERE pg_visible_in_snapshot(x, pg_current_snapshot())))
$$;
COMMENT ON FUNCTION outbox.source_unseen(pg_snapshot) IS
'the numbers of the events that have committed since a snapshot';

CREATE OR REPLACE FUNCTION outbox.source_waiting(most integer, OUT events bigint, OUT oldest timestamptz)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    c outbox.source_receipt := (SELECT r FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1);
BEGIN
    SELECT count(*), min(w.created_at) INTO events, oldest FROM (
        (SELECT e.created_at FROM outbox.source_event e
         WHERE e.n > coalesce(c.after, 0) AND (c.id IS NULL OR pg_visible_in_snapshot(e.xid, c.upto))
           AND pg_visible_in_snapshot(e.xid, c.seen) IS NOT TRUE AND (c.id IS NULL OR c.upto IS NOT NULL)
         ORDER BY e.n LIMIT most)
        UNION ALL
        SELECT (SELECT e.created_at FROM outbox.source_event e WHERE e.n = u)
        FROM outbox.source_unseen(coalesce(c.upto, c.seen)) u
        LIMIT most) w;
END $$;
COMMENT ON FUNCTION outbox.source_waiting(integer) IS 'counts the events that no sidecar has read, up to a limit';

-- The latest receipt, unless the caller may not read now.
CREATE OR REPLACE FUNCTION outbox.source_admit(request jsonb) RETURNS outbox.source_receipt LANGUAGE plpgsql AS $$
DECLARE
    latest outbox.source_receipt := (SELECT r FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1);
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'the source is a standby', HINT = 'Connect to its primary.';
    END IF;
    IF NOT EXISTS (SELECT FROM outbox.source_version v WHERE v.protocol = (request->>'protocol')::integer) THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit and the sidecar have different protocols',
            HINT = 'Run the outbox-source.sql of the sidecar''s version on the source.';
    END IF;
    -- A copy of a sidecar's files has its id. The later start wins, so that a restart need not wait.
    IF (latest.sidecar <> (request->>'sidecar')::uuid OR latest.started > (request->>'started')::timestamptz)
        AND clock_timestamp() BETWEEN latest.at - interval '30 s' AND latest.at + interval '30 s' THEN
        RAISE object_in_use USING MESSAGE = format('another sidecar reads this source: %s', latest.name),
            HINT = 'This one takes over when the other has been silent for 30 seconds.';
    END IF;
    RETURN latest;
END $$;
COMMENT ON FUNCTION outbox.source_admit(jsonb) IS 'part of outbox.source_read(): lets one sidecar work at a time';

-- A cursor before all events.
CREATE OR REPLACE FUNCTION outbox.source_rewind(INOUT c outbox.source_receipt) LANGUAGE plpgsql AS $$
BEGIN
    -- A row that is visible, although its xid is not, came with a dump.
    UPDATE outbox.source_event e SET xid = '3'
    WHERE e.xid >= pg_snapshot_xmin(pg_current_snapshot()) AND NOT pg_visible_in_snapshot(e.xid, pg_current_snapshot());
    IF NOT pg_visible_in_snapshot(c.trimmed, pg_current_snapshot()) THEN
        c.trimmed := '3';
    END IF;
    c.seen := NULL;
    c.after := 0;
    SELECT pg_current_snapshot(), coalesce(max(e.n), 0) INTO c.upto, c.last FROM outbox.source_event e;
END $$;
COMMENT ON FUNCTION outbox.source_rewind(outbox.source_receipt) IS
'part of outbox.source_read(): begins to read all events again';

-- Within one snapshot, the order of the numbers is each aggregate's commit order (TURN).
CREATE OR REPLACE FUNCTION outbox.source_page(
    c outbox.source_receipt, max_rows integer, max_bytes integer,
    OUT next outbox.source_receipt, OUT numbers bigint[]) LANGUAGE plpgsql AS $$
DECLARE
    wanted bigint[];
BEGIN
    next := c;
    IF c.upto IS NULL THEN
        SELECT pg_current_snapshot(), ARRAY(SELECT u FROM outbox.source_unseen(c.seen) u LIMIT max_rows + 1)
        INTO next.upto, wanted;
        next.last := (SELECT max(w) FROM unnest(wanted) w);
        IF cardinality(wanted) > max_rows THEN
            SELECT pg_current_snapshot(), min(u) - 1, max(u) INTO next.upto, next.after, next.last
            FROM outbox.source_unseen(c.seen) u;
            wanted := NULL;
        END IF;
    END IF;
    IF wanted IS NULL THEN
        wanted := ARRAY(
            SELECT e.n FROM outbox.source_event e
            WHERE e.n > next.after AND e.n <= next.last AND pg_visible_in_snapshot(e.xid, next.upto)
              AND pg_visible_in_snapshot(e.xid, c.seen) IS NOT TRUE
            ORDER BY e.n LIMIT max_rows);
    END IF;
    -- The first event always fits.
    numbers := ARRAY(
        SELECT s.n FROM (
            SELECT e.n, sum(octet_length(e.payload) + coalesce(octet_length(e.headers::text), 0))
                            OVER (ORDER BY e.n ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before
            FROM outbox.source_event e WHERE e.n = ANY (wanted)) s
        WHERE coalesce(s.before, 0) < max_bytes ORDER BY s.n);
    next.after := numbers[cardinality(numbers)];
    IF next.after = next.last OR cardinality(numbers) = cardinality(wanted) AND cardinality(wanted) < max_rows THEN
        SELECT next.upto, NULL, NULL, NULL INTO next.seen, next.upto, next.after, next.last;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_page(outbox.source_receipt, integer, integer) IS
'part of outbox.source_read(): the numbers of the next events, and the cursor after them';

-- The sweep moves through the table and leaves behind what must stay. It begins again after "keep", or after an hour.
CREATE OR REPLACE FUNCTION outbox.source_offer(
    seen pg_snapshot, keep interval, INOUT sweep jsonb, OUT offer jsonb, OUT overdue interval)
LANGUAGE plpgsql AS $$
DECLARE
    most CONSTANT integer := 2000;
    moment timestamptz := clock_timestamp();
    reached bigint;
    is_full boolean;
BEGIN
    IF sweep IS NULL OR NOT (sweep->>'full')::boolean AND moment - (sweep->>'began')::timestamptz
        NOT BETWEEN '0' AND least(greatest(keep, '1 s'), '1 h') THEN
        sweep := jsonb_build_object('began', moment, 'event', 0, 'pruned', sweep->'pruned');
    END IF;
    -- Old events may be those that had to stay, so they make the sweep no later than it is old itself.
    SELECT coalesce(jsonb_agg(jsonb_build_array(e.n, e.event_id, e.created_at))
                        FILTER (WHERE e.is_old AND e.is_read), '[]'),
           max(e.n) FILTER (WHERE e.is_read), count(*) FILTER (WHERE e.is_read) >= most / 2,
           greatest(moment - keep - min(e.created_at) FILTER (WHERE e.is_old AND e.is_read IS NOT TRUE),
                    CASE WHEN count(*) FILTER (WHERE e.is_old) = most THEN least(
                        moment - keep - max(e.created_at) FILTER (WHERE e.is_old),
                        moment - (sweep->>'began')::timestamptz) END)
    INTO offer, reached, is_full, overdue
    FROM (SELECT e.n, e.event_id, e.created_at, e.xid < pg_snapshot_xmin(seen) AS is_read,
                 e.created_at < moment - keep AND isfinite(e.created_at) AS is_old
          FROM outbox.source_event e WHERE e.n > (sweep->>'event')::bigint ORDER BY e.n LIMIT most) e
    -- The sweep waits at young events, but passes those from a clock that was far ahead.
    WHERE e.created_at NOT BETWEEN moment - keep AND moment + interval '1 h';
    sweep := sweep || jsonb_strip_nulls(jsonb_build_object('event', reached, 'full', is_full, 'at', moment));
END $$;
COMMENT ON FUNCTION outbox.source_offer(pg_snapshot, interval, jsonb) IS
'part of outbox.source_read(): old events that may be removed if the sidecar has published or discarded them';

CREATE OR REPLACE FUNCTION outbox.source_trim(
    c outbox.source_receipt, keep interval, finished bigint[], INOUT sweep jsonb, OUT next outbox.source_receipt)
LANGUAGE plpgsql AS $$
DECLARE
    most CONSTANT integer := 5000;
    cutoff timestamptz := clock_timestamp() - keep;
    locks bigint;
    reached bigint;
BEGIN
    next := c;
    WITH gone AS (
        DELETE FROM outbox.source_event e
        WHERE e.n = ANY (finished) AND e.created_at < cutoff AND (e.xid < pg_snapshot_xmin(c.seen)) IS TRUE
        RETURNING e.xid)
    SELECT greatest(c.trimmed, max(g.xid)) INTO next.trimmed FROM gone g;
    -- The sidecar has flushed this cursor, so a crash cannot take it back to an earlier one.
    WITH gone AS (
        DELETE FROM outbox.source_receipt r
        WHERE r.id >= c.oldest AND r.id < least(c.id, c.oldest + most) AND r.at < cutoff RETURNING r.id)
    SELECT coalesce(max(g.id) + 1, c.oldest) INTO next.oldest FROM gone g;
    WITH gone AS (
        DELETE FROM outbox.source_lock l WHERE l.agg_hash = ANY (ARRAY(
            SELECT f.agg_hash FROM outbox.source_lock f
            WHERE f.agg_hash >= coalesce((sweep->>'lock')::bigint, -9223372036854775808)
            ORDER BY f.agg_hash LIMIT most FOR UPDATE SKIP LOCKED))
        RETURNING l.agg_hash)
    SELECT count(*), max(g.agg_hash) INTO locks, reached FROM gone g;
    sweep := sweep || jsonb_build_object('lock', CASE WHEN locks = most THEN reached ELSE 9223372036854775807 END,
                                         'full', (sweep->>'full')::boolean OR locks = most);
    -- The inbox has no other cleaner here. A step reads up to 8 MB, so most calls take none.
    IF (clock_timestamp() - (sweep->>'pruned')::timestamptz BETWEEN '0' AND '10 s') IS NOT TRUE THEN
        sweep := sweep || jsonb_build_object('pruned', clock_timestamp());
        BEGIN
            PERFORM outbox.inbox_prune();
        EXCEPTION WHEN lock_not_available THEN
            NULL;  -- Events must not wait for whoever has locked the inbox.
        END;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_trim(outbox.source_receipt, interval, bigint[], jsonb) IS
'part of outbox.source_read(): removes finished events, old receipts, unused locks and expired entries of the inbox';

-- The names come as UTF-8 in hex, because this database's encoding may lack their characters.
-- A cut is the last number and time to erase, both of this database. A restored copy needs both, because it draws
-- the numbers again. CUT: a request without one gets an offer and changes nothing, for its caller may be gone by now.
CREATE OR REPLACE FUNCTION outbox.source_erase(request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    recorded jsonb := (SELECT s.erasure FROM outbox.source_erasure s WHERE s.call = (request->>'call')::uuid);
    last_n bigint := coalesce((request->'cut'->>'n')::bigint, (SELECT s.last_value FROM outbox.source_number s));
    last_at timestamptz := request->'cut'->>'at';
    of_type text;
    of_id text;
BEGIN
    IF recorded IS NOT NULL THEN
        RETURN recorded;
    END IF;
    BEGIN
        of_type := convert_from(decode(request->>'type', 'hex'), 'UTF8');
        of_id := convert_from(decode(request->>'id', 'hex'), 'UTF8');
    EXCEPTION WHEN untranslatable_character THEN
        NULL;  -- No event has that name.
    END;
    IF last_at IS NULL THEN
        SELECT greatest(max(e.created_at), clock_timestamp()) INTO last_at FROM outbox.source_event e
        WHERE hashtext(e.aggregate_id COLLATE "C") = hashtext(of_id COLLATE "C")
          AND e.aggregate_type = of_type AND e.aggregate_id = of_id;
        RETURN request || jsonb_build_object('is_offer', true, 'cut', jsonb_build_object('n', last_n, 'at', last_at));
    END IF;
    DELETE FROM outbox.source_event e
    WHERE hashtext(e.aggregate_id COLLATE "C") = hashtext(of_id COLLATE "C")
      AND e.aggregate_type = of_type AND e.aggregate_id = of_id AND e.n <= last_n AND e.created_at <= last_at;
    recorded := jsonb_set(request, '{cut, n}', to_jsonb(last_n));
    INSERT INTO outbox.source_erasure
    SELECT coalesce(max(s.n), 0) + 1, (request->>'call')::uuid, recorded FROM outbox.source_erasure s;
    RETURN recorded;
END $$;
COMMENT ON FUNCTION outbox.source_erase(jsonb) IS
'part of outbox.source_read(): offers a cut, or removes an aggregate''s events up to one, once for each call';

-- ERASE: the answer has the request's erasures, or else those on record that the sidecar has not seen.
CREATE OR REPLACE FUNCTION outbox.source_erasures(request jsonb, is_valid boolean)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    seen bigint := CASE WHEN is_valid THEN coalesce((request->>'erased')::bigint, 0) ELSE 0 END;
    erasures jsonb;
BEGIN
    IF NOT is_valid AND request->'erase' IS NOT NULL THEN
        RETURN '{"erase_again": true}';
    ELSIF request->'erase' <> '[]' THEN
        SELECT jsonb_agg(outbox.source_erase(e)) INTO erasures FROM jsonb_array_elements(request->'erase') e;
    ELSE
        SELECT jsonb_agg(s.erasure), coalesce(max(s.n), seen) INTO erasures, seen
        FROM (SELECT * FROM outbox.source_erasure r WHERE r.n > seen ORDER BY r.n LIMIT 100) s;
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('erasures', erasures, 'erased', nullif(seen, 0)));
END $$;
COMMENT ON FUNCTION outbox.source_erasures(jsonb, boolean) IS
'part of outbox.source_read(): exchanges erasures with the sidecar';

-- The settings keep the plans independent of the statistics. A call that trims returns no events, so that it holds
-- no lock that writers need while a slow sidecar receives a page.
CREATE OR REPLACE FUNCTION outbox.source_read(request jsonb)
RETURNS TABLE (
    answer text, event_id uuid, created_at timestamptz, occurred_at timestamptz, not_before timestamptz,
    aggregate_version bigint, priority bigint, payload_kind "char", aggregate_type text, aggregate_id text,
    event_type text, subject text, content_type text, dataschema text, headers text, payload bytea)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET enable_bitmapscan = off SET jit = off SET max_parallel_workers_per_gather = 0
SET plan_cache_mode = force_generic_plan SET work_mem = '16MB' SET lock_timeout = '5s' AS $$
DECLARE
    latest outbox.source_receipt;
    given outbox.source_receipt := jsonb_populate_record(NULL::outbox.source_receipt, request->'cursor');
    c outbox.source_receipt := given;
    keep interval := make_interval(secs => (request->>'keep')::float8);
    sweep jsonb := request->'sweep';
    max_rows integer := (request->>'rows')::integer;
    is_valid boolean;
    numbers bigint[] := '{}';
    above bigint := (request->>'position')::bigint;
    said jsonb := '{}';
    step record;
BEGIN
    latest := outbox.source_admit(request);
    -- REWIND: a failover loses the receipt, and a dump gives it another xmin.
    is_valid := EXISTS (SELECT FROM outbox.source_receipt r
                        WHERE r.id = given.id AND r.xid = given.xid AND r.at = given.at AND r.xmin = r.xid::xid);
    -- A quiet source still renews the cursor, or each call would pass all rolled-back rows since the last event.
    IF is_valid AND given.id = latest.id AND given.upto IS NULL
        AND coalesce(request->'finished', request->'insists', request->'erase'->0) IS NULL
        AND max_rows > 0 AND (sweep->>'full')::boolean IS NOT TRUE
        AND clock_timestamp() - given.at BETWEEN '0' AND least(greatest(keep, '1 s'), '10 s') THEN
        IF NOT EXISTS (SELECT FROM outbox.source_unseen(given.seen)) THEN
            RETURN;
        END IF;
    END IF;

    c.trimmed := coalesce(latest.trimmed, '0');
    c.oldest := coalesce(latest.oldest, 1);
    -- TRIMMED: somebody has removed events that this cursor may not have passed.
    IF c.trimmed > given.trimmed AND c.trimmed >= coalesce(pg_snapshot_xmin(given.seen), '0') THEN
        said := '{"trimmed": true}';
    END IF;
    IF NOT is_valid THEN
        said := said || jsonb_build_object('rewound', given.id >= c.oldest);
        c := outbox.source_rewind(c);
        sweep := NULL;
    END IF;
    said := said || jsonb_build_object('rereads', c.seen IS NULL) || outbox.source_erasures(request, is_valid);
    -- No event is read until both sides have the same erasures.
    IF coalesce(said->'erasures', said->'erase_again') IS NOT NULL THEN
        max_rows := 0;
    END IF;

    IF is_valid AND request->'finished' IS NOT NULL THEN
        step := outbox.source_trim(c, keep, ARRAY(SELECT jsonb_array_elements(request->'finished')::bigint), sweep);
        c := step.next;
        sweep := step.sweep;
    ELSE
        IF ((sweep->>'full')::boolean OR clock_timestamp() - (sweep->>'at')::timestamptz NOT BETWEEN '0' AND '1 s')
            IS NOT FALSE THEN
            SELECT o.sweep, said || jsonb_build_object('offer', o.offer, 'trim_lag', extract(epoch FROM o.overdue))
            INTO sweep, said FROM outbox.source_offer(c.seen, keep, sweep) o;
        END IF;
        IF max_rows > 0 THEN
            SELECT p.next, p.numbers INTO step FROM outbox.source_page(c, max_rows, (request->>'bytes')::integer) p;
            c := step.next;
            numbers := step.numbers;
        END IF;
        said := said || jsonb_build_object('lag', CASE
            WHEN max_rows = 0 THEN extract(epoch FROM clock_timestamp())
                - (SELECT extract(epoch FROM w.oldest) FROM outbox.source_waiting(1) w WHERE isfinite(w.oldest))
            WHEN c.upto IS NOT NULL THEN extract(epoch FROM clock_timestamp())
                - (SELECT extract(epoch FROM e.created_at) FROM outbox.source_event e
                   WHERE e.n = c.after AND isfinite(e.created_at)) END);
    END IF;

    -- RESERVE: if there has been a call since this cursor, its caller may have used all reserved positions.
    IF NOT is_valid OR given.id <> latest.id THEN
        above := greatest(above, latest.reserved);
    END IF;
    -- The margin is for events that are enqueued on the sidecar itself meanwhile.
    c.reserved := greatest(latest.reserved,
                           above + CASE WHEN numbers = '{}' THEN 0 ELSE cardinality(numbers) + 1000 END);
    SELECT coalesce(latest.id, 0) + 1, pg_current_xact_id(), clock_timestamp(), request->>'sidecar',
           request->>'started', request->>'name'
    INTO c.id, c.xid, c.at, c.sidecar, c.started, c.name;
    INSERT INTO outbox.source_receipt SELECT c.*;
    -- FLUSH: this commit makes the events' commits durable, on synchronous standbys too.
    PERFORM set_config('synchronous_commit', 'on', true);
    -- The commit follows the page. A sidecar that stops receiving would hold back VACUUM, and block its successor.
    PERFORM set_config('tcp_user_timeout', '10s', true);

    answer := said || jsonb_strip_nulls(jsonb_build_object('cursor', c, 'sweep', sweep, 'above', above));
    RETURN NEXT;
    -- No sidecar takes a larger payload, so it gets a malformed event instead.
    RETURN QUERY
        SELECT NULL::text, e.event_id, e.created_at, e.occurred_at, e.not_before, e.aggregate_version,
               e.priority::bigint, e.payload_kind, e.aggregate_type, e.aggregate_id, e.event_type, e.subject,
               e.content_type, e.dataschema, e.headers::text,
               CASE WHEN octet_length(e.payload) <= 67108864 THEN e.payload END
        FROM outbox.source_event e WHERE e.n = ANY (numbers) ORDER BY e.n;
END $$;
COMMENT ON FUNCTION outbox.source_read(jsonb) IS
'for a sidecar: returns a row with the next cursor, and then a page of events; or no row if nothing is new.
The result counts only once the call has committed';

INSERT INTO outbox.privileges VALUES ('bridge', 'EXECUTE', 'source_read');
