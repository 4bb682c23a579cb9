-- ------------------------------------------------- the record of erasures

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
COMMENT ON COLUMN outbox.erasures.source_cut IS
'the ids of the events that the source has yet to erase, or the position that a spare has learned from it';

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

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'erasures', '1.2.0');
