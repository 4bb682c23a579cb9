-- ------------------------------------------ what an archive says of takeovers

CREATE FUNCTION outbox.takeover_time(at timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(to_char(at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'), at::text)
$$;
COMMENT ON FUNCTION outbox.takeover_time IS 'a time as an archive has it';

-- src/history/replay_turns.c reads these notes. An archive gets one with its first event from position "due" on.
-- A manifest has limited room, so the last of the "most" notes of a kind also covers all further ones.
CREATE FUNCTION outbox.takeover_notes(after bigint, up_to bigint, most bigint) RETURNS TABLE (due bigint, note text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH gaps AS (
        SELECT g.*, least(row_number() OVER (ORDER BY g.up_to), most) AS number
        FROM outbox.bridge_gap g
        WHERE g.up_to >= $1 AND g.up_to < $2),
    repeats AS (
        SELECT r.positions, least(row_number() OVER (ORDER BY r.positions), most) AS number
        FROM unnest((SELECT range_agg(b.positions) FROM outbox.bridge_repeat b)
                    * int8multirange(int8range($1, greatest($1, $2), '(]'))) r (positions))
    SELECT min(g.up_to) + 1, concat_ws(' ', 'others', min(g.after) + 1, max(g.up_to),
                                       outbox.takeover_time(min(g.began_at)), outbox.takeover_time(max(g.ended_at)))
    FROM gaps g
    GROUP BY g.number
    UNION ALL
    SELECT min(lower(r.positions)), concat_ws(' ', 'repeated', min(lower(r.positions)), max(upper(r.positions)) - 1)
    FROM repeats r
    GROUP BY r.number
    ORDER BY 1
$$;
COMMENT ON FUNCTION outbox.takeover_notes IS
'the turns of other sidecars, and this one''s repeated events, between two positions';

CREATE FUNCTION outbox.open_archive(job outbox.replay_job) RETURNS void
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_open_archive';
COMMENT ON FUNCTION outbox.open_archive IS
'part of outbox.replay(): raises the error with which a replay of an archive would stop at its start';
