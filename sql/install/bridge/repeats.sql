-- ---------------------------------- what other sidecars may have published too
-- An event is repeated if a sidecar reads it under a new position. Nobody knows whether its first reader had sent it.

CREATE TABLE outbox.bridge_repeat (
    positions int8range PRIMARY KEY
);
COMMENT ON TABLE outbox.bridge_repeat IS 'the positions that this sidecar has given to repeated events';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_repeat', '');

-- The runs are those of outbox.bridge_advance(). A dead letter keeps its position, and so does what the log has.
CREATE FUNCTION outbox.bridge_record_repeats(runs jsonb, read_before bigint) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    repeated int8multirange;
BEGIN
    SELECT range_agg(int8range(r.position, r.position + least(r.count, read_before - r.n + 1))) INTO repeated
    FROM (SELECT (e->1)::bigint, (e->3)::bigint, (e->4)::bigint
          FROM jsonb_path_query(runs, 'strict $[*] ? (@[2] == "" && @[3] > 0)') e) r (n, position, count)
    WHERE r.n <= read_before;
    WITH neighbours AS (DELETE FROM outbox.bridge_repeat b WHERE b.positions -|- repeated RETURNING b.positions)
    INSERT INTO outbox.bridge_repeat
    SELECT unnest(repeated + coalesce(range_agg(n.positions), '{}')) FROM neighbours n
    ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_record_repeats IS
'for the bridge''s worker: records the positions of a page''s events that had been read before the takeover';

-- The source keeps them with the configuration. A report has both, so it never knows an outcome without them.
CREATE FUNCTION outbox.repeated_positions() RETURNS int8multirange
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((SELECT range_agg(r.positions) FROM outbox.bridge_repeat r), '{}')
        + coalesce((SELECT (s.configuration->>'repeated')::int8multirange FROM outbox.bridge_saved s), '{}');
END $$;
COMMENT ON FUNCTION outbox.repeated_positions IS 'the positions that any sidecar has given to repeated events';
