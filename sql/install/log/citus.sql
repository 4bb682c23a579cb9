-- ----------------------------------------------------------------- Citus
-- src/log/citus.c says why a table is needed. It is an ordinary table outside of the extension, so Citus copies it to
-- new nodes like any other, and a dump restores it on any server.

CREATE FUNCTION outbox.citus_tables(OUT relid regclass, OUT is_local boolean)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        RETURN QUERY SELECT p.logicalrelid, p.partmethod = 'n' AND p.repmodel <> 't' AND p.colocationid = 0
                     FROM pg_catalog.pg_dist_partition p;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.citus_tables() IS
'the tables that Citus manages, and whether each is a Citus local table; none in a database without Citus';

CREATE FUNCTION outbox.citus_is_used() RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM outbox.citus_tables() t JOIN pg_class c ON c.oid = t.relid
                   JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_roles r ON r.oid = c.relowner
                   WHERE n.nspname = 'outbox_citus' AND c.relname = 'two_phase' AND t.is_local AND r.rolsuper)
$$;
COMMENT ON FUNCTION outbox.citus_is_used() IS 'whether outbox.use_citus() is in force';

CREATE FUNCTION outbox.use_citus() RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    grantee text;
BEGIN
    IF NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.rolname = current_user) THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to call outbox.use_citus()';
    ELSIF NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'extension "citus" is not installed in this database',
            HINT = 'Only the coordinator of a Citus cluster needs outbox.use_citus().';
    ELSIF outbox.citus_is_used() THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_namespace n LEFT JOIN pg_class c ON c.relnamespace = n.oid
               JOIN pg_roles r ON r.oid IN (n.nspowner, c.relowner)
               WHERE n.nspname = 'outbox_citus' AND NOT r.rolsuper) THEN
        RAISE duplicate_schema USING MESSAGE = 'schema "outbox_citus" or a table in it does not belong to a superuser',
            HINT = 'Rename or drop the schema.';
    END IF;
    -- A restored dump has both. Citus doesn't know that table, and other roles may have had rights on it.
    CREATE SCHEMA IF NOT EXISTS outbox_citus;
    IF to_regclass('outbox_citus.two_phase') IS NOT NULL THEN
        DROP TABLE outbox_citus.two_phase;
    END IF;
    CREATE TABLE outbox_citus.two_phase (unused integer);
    -- Default privileges could let a role add a trigger, which would run as a superuser. Dumps need SELECT.
    FOR grantee IN SELECT DISTINCT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
                   FROM pg_class c, aclexplode(c.relacl) a
                   WHERE c.oid = 'outbox_citus.two_phase'::regclass AND a.grantee <> c.relowner
    LOOP
        EXECUTE format('REVOKE INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER ON outbox_citus.two_phase FROM %s CASCADE',
                       grantee);
    END LOOP;
    -- PostgreSQL otherwise refuses the DELETE under a publication of all tables.
    ALTER TABLE outbox_citus.two_phase REPLICA IDENTITY FULL;
    PERFORM citus_add_local_table_to_metadata('outbox_citus.two_phase');
END $$;
COMMENT ON FUNCTION outbox.use_citus() IS
'makes events, the inbox and handlers atomic with distributed writes, by two-phase commit. '
'A superuser calls it once on the Citus coordinator. It creates the empty table outbox_citus.two_phase';

-- On a worker the table is remote, and Citus forbids a remote write in a trigger of a shard. There it isn't needed
-- either, because Citus has counted the write to the shard.
CREATE FUNCTION outbox.citus_commit_in_two_phases()
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() > 0 AND NOT citus_is_coordinator() THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM pg_dist_partition p WHERE p.logicalrelid = to_regclass('outbox_citus.two_phase')) THEN
        RETURN false;
    END IF;
    DELETE FROM outbox_citus.two_phase WHERE true;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.citus_commit_in_two_phases() IS
'makes Citus commit the current transaction in two phases, and returns whether it did';

CREATE FUNCTION outbox.citus_refuse(target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.citus_tables() t WHERE t.relid = target) THEN
        RAISE feature_not_supported USING MESSAGE = format('table %s is managed by Citus', target),
            DETAIL = 'Such a table cannot be captured, backfilled, guarded or adopted, because its rows are in shards.',
            HINT = 'Call outbox.enqueue() in the transaction that writes the table.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.citus_refuse(regclass) IS 'fails if Citus manages the table';

CREATE FUNCTION outbox.citus_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.citus_tables() t WHERE NOT t.is_local) THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'citus_not_atomic', NULL::text, NULL::text WHERE NOT outbox.citus_is_used()
        UNION
        SELECT CASE r.kind WHEN 'guard' THEN 'guard_broken' ELSE 'capture_broken' END,
               format('%s: Citus has distributed the table since outbox.%s() was called', r.target, r.kind),
               format('As a superuser, run SET citus.enable_unsafe_triggers = on; SELECT outbox.un%s(%L%s); '
                      'then enqueue in the transactions that write the table.',
                      r.kind, r.target, ', ' || quote_literal(nullif(r.name, 'main')))
        FROM (SELECT u.kind, u.target, u.name FROM outbox.rules u
              UNION ALL SELECT 'adopt', a."table", NULL FROM outbox.adoptions a) r
        JOIN outbox.citus_tables() t ON t.relid = r.target AND NOT t.is_local;
END $$;
COMMENT ON FUNCTION outbox.citus_findings() IS 'what Citus endangers in this database, for outbox.health()';
CALL outbox.declare_reason('citus_not_atomic', 'critical', found_by => 'outbox.citus_findings',
    section => 'Citus', meaning => 'a crash can lose the events of distributed writes',
    remedy => 'As a superuser on the coordinator, run SELECT outbox.use_citus();');

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{citus_tables, citus_refuse}'::name[]), '1.2.0';
