-- ------------------------------------------------------- background workers

CREATE FUNCTION outbox.worker_waits(OUT kind text, OUT waited interval)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_worker_waits';
COMMENT ON FUNCTION outbox.worker_waits() IS 'the kinds of process that have waited for a background worker for more than two seconds in this database, and for how long';

CREATE FUNCTION outbox.launcher_runs() RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_launcher_runs';
COMMENT ON FUNCTION outbox.launcher_runs() IS 'whether the launcher runs and does not hang';

-- A replay process also starts only to find that there is no job, which nobody waits for.
CREATE FUNCTION outbox.worker_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY SELECT 'launcher_missing', NULL::text, NULL::text WHERE NOT outbox.launcher_runs();
        RETURN QUERY
            SELECT 'waits_for_worker', format('%s has waited for a background worker for %s; max_worker_processes is %s',
                                              w.kind, date_trunc('second', w.waited), current_setting('max_worker_processes')), NULL::text
            FROM outbox.worker_waits() w
            WHERE w.kind <> 'a replay' OR EXISTS (SELECT FROM outbox.replay_job j WHERE j.state IN ('queued', 'running'));
    END IF;
END $$;
COMMENT ON FUNCTION outbox.worker_findings() IS 'what waits for a background worker, for outbox.health()';

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{worker_waits, worker_findings}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'launcher_runs', '1.2.0');
