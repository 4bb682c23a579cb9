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
'whether a commit in this database waits for a synchronous standby, in a statement that began seconds ago';

-- It must read no table, because a commit that waits keeps its locks.
-- Without pg_read_all_stats, the kit's owner sees only the names of the replicas.
CREATE FUNCTION outbox.standby_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    patience CONSTANT interval := '5 s';
    wanted CONSTANT text := replace(current_setting('synchronous_standby_names'), chr(9), ' ');
    number_and_list CONSTANT text[] := regexp_match(wanted, '^[ a-z]*([0-9]+) *[(](.*)[)]', 'i');
    needed CONSTANT numeric := coalesce(number_and_list[1], '1');
    names text[];
    is_stuck boolean := false;
    standbys record;
BEGIN
    IF wanted = '' THEN
        RETURN;
    END IF;
    IF has_table_privilege('pg_stat_activity', 'SELECT') THEN
        is_stuck := outbox.commits_are_stuck();
    END IF;
    SELECT array_agg(lower(coalesce(replace(m[1], '""', '"'), m[3]))) INTO names
    FROM regexp_matches(coalesce(number_and_list[2], wanted), '"(([^"]|"")*)"|([^ ,()"]+)', 'g') m;

    -- A working standby replies to a commit at once. The reply_time is by its own clock, which may be ahead.
    SELECT string_agg(r.application_name, ', ' ORDER BY r.application_name) AS list,
           count(*) AS connected,
           count(*) FILTER (
               WHERE r.reply_time NOT BETWEEN clock_timestamp() - patience AND clock_timestamp() + patience
                  OR r.replay_lag > patience) AS late
    INTO standbys
    FROM pg_stat_replication r
    WHERE coalesce(r.sync_state IN ('sync', 'quorum'), names && ARRAY['*', lower(r.application_name)]);

    IF standbys.connected < needed AND current_setting('synchronous_commit') NOT IN ('off', 'local')
        OR is_stuck AND standbys.connected - standbys.late < needed
    THEN
        RETURN QUERY
            SELECT 'standby_absent',
                   format('commits wait for a synchronous standby, unless their synchronous_commit is local or off; '
                          'synchronous_standby_names is %L; connected: %s', wanted, coalesce(standbys.list, 'none')),
                   NULL;
    END IF;
EXCEPTION WHEN insufficient_privilege THEN
    -- A provider may hide the statistics from the kit's owner.
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.standby_findings() IS 'a synchronous standby that confirms no commits, for outbox.health()';
CALL outbox.declare_reason('standby_absent', 'critical', found_by => 'outbox.standby_findings',
    section => 'Synchronous standby absent', meaning => 'commits wait for a synchronous standby that is away or hangs',
    remedy => 'Start the standby, or repair its connection. Do not cancel or end the waiting sessions, and do not '
              'restart the primary: that publishes events that no standby has. If the standby is lost, have a '
              'superuser remove it from synchronous_standby_names and reload. That gives up durability: a failover '
              'can then lose events. If a failover tool manages that setting, change it only in the tool.');

-- standby_findings() can miss a standby that hangs, above all for a kit's owner without pg_read_all_stats.
CREATE FUNCTION outbox.standby_warning() RETURNS text LANGUAGE sql STABLE
RETURN CASE WHEN pg_catalog.current_setting('synchronous_standby_names') = '' THEN ''
            ELSE 'Do not end a session whose commit waits for a synchronous standby (its wait_event is SyncRep): '
                 'that publishes events that no standby has. ' END;
COMMENT ON FUNCTION outbox.standby_warning() IS
'what comes before a remedy that ends a session; empty if the server has no synchronous standby';
