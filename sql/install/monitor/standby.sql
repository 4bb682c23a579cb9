-- ------------------------------------------------- the synchronous standby

-- PostgreSQL does not record when a commit began to wait, and a long statement may only just have reached its commit.
-- So a commit counts only if a second look finds it still waiting.
CREATE FUNCTION outbox.commits_are_stuck() RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began_before CONSTANT timestamptz := clock_timestamp() - interval '5 s';
BEGIN
    FOR look IN 1 .. 2 LOOP
        PERFORM pg_sleep(0.25) WHERE look = 2;
        PERFORM pg_stat_clear_snapshot();
        IF NOT EXISTS (
            SELECT FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.wait_event_type = 'IPC' AND a.wait_event = 'SyncRep'
              AND greatest(a.xact_start, a.query_start) < began_before)
        THEN
            RETURN false;
        END IF;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.commits_are_stuck() IS
'whether a commit in this database has waited for a synchronous standby for seconds';

-- It must read no table, because a commit that waits keeps its locks. The kit's owner may see a null sync_state.
CREATE FUNCTION outbox.standby_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wanted text := current_setting('synchronous_standby_names');
    connected text;
BEGIN
    IF wanted = '' THEN
        RETURN;
    END IF;
    SELECT string_agg(r.application_name, ', ' ORDER BY r.application_name) INTO connected
    FROM pg_stat_replication r
    WHERE r.sync_state IN ('sync', 'quorum') OR r.sync_state IS NULL;
    IF connected IS NULL AND current_setting('synchronous_commit') NOT IN ('off', 'local')
        OR outbox.commits_are_stuck()
    THEN
        RETURN QUERY
            SELECT 'standby_absent',
                   format('commits wait for a synchronous standby; synchronous_standby_names is %L; connected: %s',
                          wanted, coalesce(connected, 'none')),
                   NULL;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.standby_findings() IS 'a synchronous standby that confirms no commits, for outbox.health()';
CALL outbox.declare_reason('standby_absent', 'critical', found_by => 'outbox.standby_findings',
    section => 'Synchronous standby absent', meaning => 'commits wait for a synchronous standby that is away or hangs',
    remedy => 'Start the standby, or repair its connection. Do not cancel or end the waiting sessions: that '
              'publishes events that no standby has. If the standby is lost, have a superuser remove it from '
              'synchronous_standby_names and reload. That gives up durability: a failover can then lose events.');

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{commits_are_stuck, standby_findings}'::name[]), '1.5.0';
