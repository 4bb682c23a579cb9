-- --------------------------------------------------- dumps and retention

-- Retention waits for the dumps that it can see. Any other dump fails instead, see outbox.require_complete().
CREATE TABLE outbox.awaited_dumps (
    pid     integer     NOT NULL,
    started timestamptz NOT NULL
);
ALTER TABLE outbox.awaited_dumps REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.awaited_dumps IS 'the dumps that were under way when a range was last due for removal';

-- pg_dump locks an extension's table only when it copies it. A dump with another application_name is recognized by its
-- locks on two catalogs that it reads at its start, and that hardly any other transaction reads together.
CREATE FUNCTION outbox.running_dumps(OUT pid integer, OUT started timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    -- A transaction otherwise keeps its first view of pg_stat_activity.
    SELECT pg_stat_clear_snapshot();
    SELECT a.pid, a.xact_start FROM pg_stat_activity a
    WHERE a.datname = current_database() AND a.backend_xmin IS NOT NULL AND a.xact_start IS NOT NULL
      AND (a.application_name = 'pg_dump' OR a.pid IN (
          SELECT l.pid FROM pg_locks l WHERE l.relation IN ('pg_extension'::regclass, 'pg_foreign_table'::regclass)
          GROUP BY l.pid HAVING count(DISTINCT l.relation) = 2))
$$;
COMMENT ON FUNCTION outbox.running_dumps() IS 'the sessions of pg_dump in this database';

CREATE FUNCTION outbox.dump_trouble() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('a dump is under way (process %s, since %s)', d.pid, d.started) FROM outbox.running_dumps() d ORDER BY d.started LIMIT 1
$$;
COMMENT ON FUNCTION outbox.dump_trouble() IS 'which dump keeps all ranges from being removed; null: none';

CREATE FUNCTION outbox.await_dumps() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM outbox.awaited_dumps WHERE true;
    INSERT INTO outbox.awaited_dumps SELECT d.pid, d.started FROM outbox.running_dumps() d;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.await_dumps() IS 'whether a range that is due must wait for a dump; notes the dump for outbox.health()';

CREATE FUNCTION outbox.dump_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'retention_held_up', format('events are due for removal, but a dump is under way (process %s, since %s)', d.pid, d.started),
               format('Wait for the dump. If it hangs, as a superuser run SELECT pg_terminate_backend(%s);', d.pid)
        FROM outbox.awaited_dumps d, LATERAL pg_stat_get_activity(d.pid) a WHERE a.xact_start = d.started ORDER BY d.started LIMIT 1;
END $$;
COMMENT ON FUNCTION outbox.dump_findings() IS 'the dump that retention waits for, for outbox.health()';
