-- -------------------------------------- what becomes of a source's events

CREATE TABLE outbox.bridge_event (
    receipt  bigint  NOT NULL,
    n        bigint  NOT NULL,
    position bigint  NOT NULL,  -- 0: the source has discarded or erased it
    is_dead  boolean NOT NULL,  -- the source knows it as a dead letter
    PRIMARY KEY (receipt, n)
) WITH (vacuum_truncate = off);
COMMENT ON TABLE outbox.bridge_event IS 'the events of the log that the source does not know to be finished';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_event', '');

-- An event with a request to discard it ends as discarded or published. If the log lacks an event, retention or
-- outbox.reset() has removed it. The caller locks the log first, or it could miss one that retention carries over.
CREATE FUNCTION outbox.bridge_outcomes()
RETURNS TABLE (receipt bigint, n bigint, "position" bigint, is_dead boolean, outcome text) LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT b.receipt, b.n, b.position, b.is_dead, CASE
        WHEN d.state = 'd' OR d.state IS NULL AND outbox.settled_at(b.position) IS NOT NULL THEN 'published'
        WHEN d.state = 'x' OR b.position IN (SELECT q.position FROM outbox.request q WHERE q.kind = 'x')
            THEN 'discarded'
        WHEN d.state IN ('f', 'b', 'p') THEN 'dead'
        WHEN d.state = 'r' THEN 'pending'
        WHEN b.position <= (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w)
            AND NOT EXISTS (SELECT FROM outbox.log l WHERE l.position = b.position OFFSET 0) THEN 'removed'
        WHEN b.is_dead THEN 'dead' ELSE 'pending' END
    FROM outbox.bridge_event b LEFT JOIN outbox.delivery d ON d.position = b.position;
END;
COMMENT ON FUNCTION outbox.bridge_outcomes() IS 'what has become of the events of outbox.bridge_event';

-- Another sidecar may have published, discarded or erased them. The source gives again what is still unfinished.
CREATE FUNCTION outbox.bridge_drop(has_protocol_1 boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    -- Version 1.2.0 kept no list. Each event of its bridge has a given id, and a time or a refusal.
    INSERT INTO outbox.bridge_event SELECT 0, l.position, l.position, false FROM outbox.log l
    WHERE has_protocol_1 AND l.id_given AND num_nonnulls(l.occurred_at, l.refusal) > 0
      AND (outbox.settled_at(l.position) IS NULL OR l.position IN (SELECT d.position FROM outbox.delivery d));
    IF EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome IN ('pending', 'dead')) THEN
        PERFORM outbox.restart_workers();
        WITH dropped AS (SELECT o.position FROM outbox.bridge_outcomes() o WHERE o.outcome IN ('pending', 'dead')),
             requests AS (DELETE FROM outbox.request q WHERE q.position IN (TABLE dropped)),
             attempts AS (DELETE FROM outbox.delivery d WHERE d.position IN (TABLE dropped))
        DELETE FROM outbox.log l WHERE l.position IN (TABLE dropped);
    END IF;
    DELETE FROM outbox.bridge_event;
END $$;
COMMENT ON FUNCTION outbox.bridge_drop IS
'for the bridge''s worker: removes the source''s unfinished events from the log';

CREATE FUNCTION outbox.bridge_is_saved() RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox.bridge_saved s, outbox.bridge_source b
                   WHERE s.configuration = outbox.bridge_configuration() AND NOT b.progress ? 'rereads'
                     AND s.configured_at = (b.progress->>'source_configured_at')::timestamptz)
        AND NOT EXISTS (SELECT FROM outbox.erasures e WHERE NOT e.at_source)
        AND NOT EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome = 'discarded');
END $$;
COMMENT ON FUNCTION outbox.bridge_is_saved() IS 'the column saved of outbox.bridge_status';

-- The view calls it with the rights of whoever reads it.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_event, bridge_outcomes, bridge_drop}'::name[]), '1.3.0';
