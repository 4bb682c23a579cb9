-- ------------------------------------------- calls that need the lease
-- test/t/bridge/without_the_lease.pl lists what each public function does on a sidecar without the lease.

-- Only the holder gets a receipt with a time. Version 1.2.0 gave it a cursor instead.
CREATE FUNCTION outbox.lease_state() RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    progress jsonb := (SELECT b.progress FROM outbox.bridge_source b);
BEGIN
    IF progress IS NULL THEN
        RETURN NULL;
    ELSIF progress ? 'refused' OR NOT progress ?| '{receipt, cursor}' THEN
        RETURN 'none';
    ELSIF NOT progress->'receipt' ? 'at' THEN
        RETURN 'spare';
    END IF;
    RETURN (SELECT CASE b.state WHEN 'active' THEN 'held' ELSE 'lapsed' END FROM outbox.bridge_status b);
END $$;
COMMENT ON FUNCTION outbox.lease_state() IS
'what the source last said of this sidecar''s lease: held, lapsed (held, but not renewed), spare, or none (it has not
answered yet, or has refused this sidecar). It is null without a bridge';

-- A deferrable call, such as a pause, takes effect when the source gives or renews the lease. So only a spare refuses
-- it. Any other call judges events by the log, which is current only while the lease is held.
CREATE FUNCTION outbox.require_lease(is_deferrable boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    until timestamptz := clock_timestamp() + interval '15 s';
    bridge record;
BEGIN
    LOOP
        SELECT outbox.lease_state() AS lease, s.state, s.last_error, b.progress INTO bridge
        FROM outbox.bridge_source b, outbox.bridge_status s;
        -- UNLISTED: such a volume may get no lease until its events are discarded.
        IF NOT FOUND OR bridge.lease = 'held'
            OR bridge.lease <> 'spare' AND (is_deferrable OR bridge.progress ?| '{cursor, unlisted}') THEN
            RETURN;
        END IF;
        EXIT WHEN bridge.state <> 'starting' OR clock_timestamp() > until;
        PERFORM pg_sleep(0.05);
    END LOOP;
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = CASE bridge.lease WHEN 'spare' THEN 'this sidecar is a spare'
                                    ELSE 'this sidecar does not hold the lease of its source' END,
        DETAIL = format('Only the holder knows and publishes the source''s events. The bridge is %s%s.',
                        bridge.state, ': ' || rtrim(bridge.last_error, '.')),
        HINT = 'Call it on the sidecar whose state in outbox.bridge_status is active.';
END $$;
COMMENT ON FUNCTION outbox.require_lease IS
'fails on a sidecar that does not hold the lease. It waits for a bridge that is starting';

CREATE FUNCTION outbox.note_route_of_spare() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.lease_state() = 'spare' THEN
        RAISE NOTICE object_not_in_prerequisite_state USING MESSAGE = 'this sidecar is a spare',
            DETAIL = 'The change of the route takes effect only when this sidecar takes over.',
            HINT = 'To change it now, repeat the call on the sidecar whose state in outbox.bridge_status is active.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.note_route_of_spare() IS
'part of outbox.route() and unroute(): says that a spare''s change has no effect yet';

-- A source that does not answer may be lost, and then the log has the last copy of these events.
CREATE FUNCTION outbox.bridge_withhold() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    withheld bigint;
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    IF NOT EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished') THEN
        RETURN;
    END IF;
    PERFORM outbox.restart_workers();
    UPDATE outbox.log l
    SET refusal = coalesce(l.refusal, 'the bridge was removed, and another sidecar may publish this event')
    WHERE l.position IN (SELECT o.position FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished');
    GET DIAGNOSTICS withheld = ROW_COUNT;
    RAISE WARNING USING MESSAGE = format('unpublished events of the source that become dead letters: %s', withheld),
        DETAIL = 'The bridge was not active, so the source may no longer have them.',
        HINT = 'If the source is lost, publish them with outbox.redrive(). Otherwise its next sidecar publishes them.';
END $$;
COMMENT ON FUNCTION outbox.bridge_withhold() IS
'part of outbox.unbridge(): has the relays make dead letters of the source''s unfinished events';
