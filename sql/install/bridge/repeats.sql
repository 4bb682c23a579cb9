-- ---------------------------------- what other sidecars may have published too
-- An event is repeated if a sidecar reads it under a new position. Nobody knows whether its first reader had sent it.

CREATE TABLE outbox.bridge_repeat (
    positions int8range PRIMARY KEY,
    since     bigint    NOT NULL  -- their first copies are newer than all that was repeated up to this position
);
COMMENT ON TABLE outbox.bridge_repeat IS 'the positions that this sidecar has given to repeated events';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_repeat', '');

-- The runs are those of outbox.bridge_advance(). A dead letter keeps its position, and so does what the log has.
CREATE FUNCTION outbox.bridge_record_repeats(runs jsonb, after bigint, up_to bigint, since bigint) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    repeated int8multirange;
BEGIN
    SELECT range_agg(int8range(r.position + greatest(0, after - r.n + 1), r.position + least(r.count, up_to - r.n + 1)))
    INTO repeated
    FROM (SELECT (e->1)::bigint, (e->3)::bigint, (e->4)::bigint
          FROM jsonb_path_query(runs, 'strict $[*] ? (@[2] == "" && @[3] > 0)') e) r (n, position, count)
    WHERE greatest(r.n, after + 1) <= least(r.n + r.count - 1, up_to);
    WITH neighbours AS (
        DELETE FROM outbox.bridge_repeat b WHERE b.since = since AND b.positions -|- repeated RETURNING b.positions)
    INSERT INTO outbox.bridge_repeat
    SELECT unnest(repeated + coalesce(range_agg(n.positions), '{}')), since FROM neighbours n
    ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_record_repeats IS
'for the bridge''s worker: records the positions of a page''s events with these numbers, which had been read before';

-- The source keeps them with the configuration. A report has both, so it never knows an outcome without them.
CREATE FUNCTION outbox.repeated_positions() RETURNS TABLE (since bigint, positions int8multirange)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT r.since, range_agg(r.positions)
        FROM (SELECT b.since, multirange(b.positions) FROM outbox.bridge_repeat b
              UNION ALL
              SELECT e.key::bigint, e.value::int8multirange
              FROM outbox.bridge_saved s, jsonb_each_text(s.configuration->'repeated') e) r (since, positions)
        GROUP BY r.since;
END $$;
COMMENT ON FUNCTION outbox.repeated_positions IS 'the positions that any sidecar has given to repeated events';
