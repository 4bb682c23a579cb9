-- ------------------------------------------- reporting outcomes, run by run

CREATE FUNCTION outbox.settled_runs(first bigint, count integer)
RETURNS TABLE ("position" bigint, count integer, is_settled boolean)
LANGUAGE c STABLE STRICT ROWS 1 AS 'MODULE_PATHNAME', 'outbox_settled_runs';
COMMENT ON FUNCTION outbox.settled_runs IS 'splits consecutive positions into runs that are in the ledger, or are not';

-- These are the finished and the changed events of outbox.bridge_outcomes(). Most need no look of their own.
CREATE FUNCTION outbox.bridge_news()
RETURNS TABLE (receipt bigint, n bigint, "position" bigint, count integer, outcome text) LANGUAGE sql STABLE
BEGIN ATOMIC
    -- A piece is a part of a run that the ledger has, or lacks. It is plain if the ledger tells all about it:
    -- none of its events has failed, and none can have been discarded or removed.
    WITH pieces AS MATERIALIZED (
        SELECT b.receipt, b.n + (r.position - b.position) AS n, r.position, r.count, r.is_settled, b.failed_at,
               NOT EXISTS (SELECT FROM outbox.delivery d
                           WHERE d.position BETWEEN r.position AND r.position + (r.count - 1))
               AND (r.is_settled
                    OR r.position > (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w)
                       AND NOT EXISTS (SELECT FROM outbox.request q WHERE q.kind = 'x')) AS is_plain
        FROM outbox.bridge_event b, outbox.settled_runs(b.position, b.count) r)
    SELECT p.receipt, p.n, p.position, p.count, 'published'
    FROM pieces p
    WHERE p.is_plain AND p.is_settled
    UNION ALL
    SELECT p.receipt, p.n + (o.position - p.position), o.position, 1, o.outcome
    FROM pieces p, outbox.bridge_outcomes_of(p.position, p.count, p.failed_at) o
    WHERE NOT p.is_plain AND (o.outcome <> 'unfinished' OR o.has_changed);
END;
COMMENT ON FUNCTION outbox.bridge_news() IS 'the runs of events whose outcome or failure the source does not know';

-- There is an outcome for each receipt and fate, and one for each failure. A published one has "runs", in the order
-- of their numbers: [first number, first position, count]. The limit counts runs, since they make a report's size.
-- The caller locks the log first. The settings keep the plan independent of the statistics.
CREATE FUNCTION outbox.bridge_list_outcomes(OUT outcomes jsonb, OUT events bigint, OUT is_whole boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    most CONSTANT integer := 5000;
BEGIN
    WITH news AS (
        SELECT * FROM outbox.bridge_news() LIMIT most),
    -- Neighbours form one run if their positions are equally far from their numbers.
    merged AS (
        SELECT c.receipt, c.outcome, f.failed_at, f.failure,
               CASE WHEN c.outcome = 'published' AND c.position > 0 THEN c.position - c.n END AS distance,
               range_agg(int8range(c.n, c.n + c.count)) AS numbers
        FROM news c
        LEFT JOIN LATERAL (
            SELECT d.failed_at, encode(convert_to((to_jsonb(d) || (
                       SELECT jsonb_build_object('event_id', l.event_id) FROM outbox.log l WHERE l.position = d.position
                   ))::text, 'UTF8'), 'hex') AS failure
            FROM outbox.delivery d
            WHERE d.position = c.position AND c.outcome = 'unfinished' OFFSET 0) f ON true
        GROUP BY 1, 2, 3, 4, 5),
    listed AS (
        SELECT m.receipt, m.outcome, m.failed_at, m.failure,
               range_agg(run) AS numbers,
               sum(upper(run) - lower(run)) AS count,
               jsonb_agg(ARRAY[lower(run), lower(run) + m.distance, upper(run) - lower(run)] ORDER BY run)
                   FILTER (WHERE m.distance IS NOT NULL) AS runs
        FROM merged m, unnest(m.numbers) run
        GROUP BY 1, 2, 3, 4)
    SELECT jsonb_agg(o), coalesce(sum(o.count), 0), (SELECT count(*) FROM news) < most
    INTO outcomes, events, is_whole
    FROM listed o;
END $$;
COMMENT ON FUNCTION outbox.bridge_list_outcomes() IS 'part of outbox.bridge_report(): the outcomes for the source';

-- Reported events leave their runs, and what lies around them stays. An event with a failure stays as a run of one.
CREATE FUNCTION outbox.bridge_note_reported(outcomes jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    o record;
BEGIN
    FOR o IN
        SELECT * FROM jsonb_to_recordset(outcomes)
            x (receipt bigint, outcome text, numbers int8multirange, failed_at timestamptz)
    LOOP
        -- Two numbers share a failure if the log took them for one event. The source has recorded it for the first.
        IF o.outcome = 'unfinished' THEN
            o.numbers := int8multirange(int8range(lower(o.numbers), lower(o.numbers) + 1));
        END IF;
        WITH touched AS (
            DELETE FROM outbox.bridge_event b
            WHERE b.receipt = o.receipt AND int8range(b.n, b.n + b.count) && o.numbers
              -- These bounds are for the index.
              AND b.n < upper(o.numbers)
              AND b.n >= (SELECT coalesce(max(f.n), lower(o.numbers)) FROM outbox.bridge_event f
                          WHERE f.receipt = o.receipt AND f.n <= lower(o.numbers))
            RETURNING b.n, b.position, b.failed_at, int8multirange(int8range(b.n, b.n + b.count)) AS numbers),
        kept (n, position, failed_at, run) AS (
            SELECT t.n, t.position, t.failed_at, unnest(t.numbers - o.numbers) FROM touched t
            UNION ALL
            SELECT t.n, t.position, o.failed_at, unnest(o.numbers) FROM touched t WHERE o.outcome = 'unfinished')
        INSERT INTO outbox.bridge_event (receipt, n, position, failed_at, count)
        SELECT o.receipt, lower(k.run), k.position + (lower(k.run) - k.n), k.failed_at, upper(k.run) - lower(k.run)
        FROM kept k;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_note_reported IS
'part of outbox.bridge_advance(): notes that the source has recorded these outcomes';
