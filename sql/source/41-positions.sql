-- ------------------------------------------- positions of published events
-- A replay from the source needs each event's ce-sequence. src/replay/README.md explains both halves.

-- Reports overlap, because events are not published in the order of their positions. So a row keeps to one block of
-- 1,000 positions, and the index finds all that is known of a block.
CREATE TABLE IF NOT EXISTS outbox.source_sent (
    lowest    bigint      PRIMARY KEY,  -- the lowest of the positions
    read_at   timestamptz NOT NULL,     -- a sidecar had read all of these events by then
    numbers   bigint[]    NOT NULL,     -- for each run of events: its first number,
    positions bigint[]    NOT NULL,     -- its first position,
    counts    smallint[]  NOT NULL      -- and its length
);
COMMENT ON TABLE outbox.source_sent IS 'the positions of published events, in one row for each report and block';

CREATE TABLE IF NOT EXISTS outbox.source_takeover (
    read_before bigint PRIMARY KEY
);
COMMENT ON TABLE outbox.source_takeover IS 'at most one row: the highest number that was read before the last takeover';

DO $$
BEGIN
    IF to_regclass('outbox.source_horizon') IS NOT NULL THEN
        RETURN;
    END IF;

    CREATE TABLE outbox.source_horizon (
        cause    text        PRIMARY KEY,  -- trimmed, older sidecar or older kit
        up_to    timestamptz NOT NULL,     -- it concerns no event that was enqueued later
        position bigint                    -- the highest one that was trimmed from outbox.source_sent
    );
    -- This transaction has written outbox.source_version, so the earlier kit takes no further report.
    INSERT INTO outbox.source_horizon
    SELECT 'older kit', clock_timestamp() WHERE EXISTS (SELECT FROM outbox.source_receipt r WHERE r.top > 0)
                                             OR EXISTS (SELECT FROM outbox.source_state s WHERE s.had_protocol_1);
END $$;
COMMENT ON TABLE outbox.source_horizon IS 'one row for each cause for which a replay would lack published events';

CREATE OR REPLACE FUNCTION outbox.source_move_horizon(cause text, up_to timestamptz, highest bigint DEFAULT NULL)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO outbox.source_horizon AS h VALUES ($1, $2, $3)
    ON CONFLICT ON CONSTRAINT source_horizon_pkey DO UPDATE
    SET up_to = greatest(h.up_to, excluded.up_to), position = greatest(h.position, excluded.position);
END $$;
COMMENT ON FUNCTION outbox.source_move_horizon IS 'records that a replay would lack events up to this time';

-- Each run of an outcome has its first number, its first position and its length. Runs that follow each other are
-- joined, so steady traffic needs one for each report. Call this while the receipts still list the events.
CREATE OR REPLACE FUNCTION outbox.source_record_positions(outcomes jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH reported AS (
        SELECT r.at, (run->0)::bigint AS number, (run->1)::bigint AS first, (run->1)::bigint + (run->2)::bigint AS next
        FROM jsonb_array_elements(outcomes) o,
             LATERAL (SELECT k.at FROM outbox.source_receipt k WHERE k.id = (o->'receipt')::bigint OFFSET 0) r,
             jsonb_array_elements(nullif(o->'runs', 'null')) run
    ), joined AS (
        SELECT block, r.first - r.number AS shift, max(r.at) AS at,
               unnest(range_agg(int8range(r.first, r.next) * int8range(block * 1000, block * 1000 + 1000))) AS run
        FROM reported r, generate_series(r.first / 1000, (r.next - 1) / 1000) block
        GROUP BY 1, 2)
    INSERT INTO outbox.source_sent AS s
    SELECT min(lower(j.run)), max(j.at), array_agg(lower(j.run) - j.shift), array_agg(lower(j.run)),
           array_agg(upper(j.run) - lower(j.run))
    FROM joined j GROUP BY j.block
    -- A report is repeated if its answer was lost. Readers take each event once.
    ON CONFLICT (lowest) DO UPDATE
    SET read_at = greatest(s.read_at, excluded.read_at), numbers = s.numbers || excluded.numbers,
        positions = s.positions || excluded.positions, counts = s.counts || excluded.counts;
END $$;
COMMENT ON FUNCTION outbox.source_record_positions IS
'part of outbox.source_read(): keeps the positions that a sidecar reports';

-- The last report of an outdated sidecar can lack positions, and a replay must not pass over its events in silence.
-- An event from a clock that was far ahead must not prevent all later replays.
CREATE OR REPLACE FUNCTION outbox.source_record_no_positions(numbers int8multirange) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM outbox.source_move_horizon('older sidecar', least(max(e.created_at), clock_timestamp()))
    FROM unnest(numbers) u,
         LATERAL (SELECT s.created_at FROM outbox.source_event s WHERE s.n >= lower(u) AND s.n < upper(u) OFFSET 0) e
    HAVING count(*) > 0;
END $$;
COMMENT ON FUNCTION outbox.source_record_no_positions IS
'part of outbox.source_read(): records that a sidecar before 1.8.0 has published these events';

-- Positions are given in the order of the reads, so the oldest rows come first. Those from a clock that was far ahead
-- are passed. "newest" is the time of the newest event that the caller has removed, or null.
CREATE OR REPLACE FUNCTION outbox.source_trim_positions(before timestamptz, newest timestamptz, most bigint)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    far_ahead timestamptz := clock_timestamp() + interval '1 h';
    highest bigint;
BEGIN
    WITH gone AS (
        DELETE FROM outbox.source_sent s WHERE s.lowest = ANY (ARRAY(
            SELECT f.lowest
            FROM (SELECT o.lowest, o.read_at FROM outbox.source_sent o WHERE o.read_at < far_ahead
                  ORDER BY o.lowest LIMIT most) f
            WHERE f.read_at < before))
        RETURNING s.*)
    SELECT greatest(newest, max(g.read_at)), max(r.first + r.count - 1) INTO newest, highest
    FROM gone g, unnest(g.positions, g.counts) r (first, count);
    IF newest IS NOT NULL THEN
        PERFORM outbox.source_move_horizon('trimmed', newest, highest);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_trim_positions IS
'part of outbox.source_read(): removes the positions of events that were read before a time, and records what is gone';
