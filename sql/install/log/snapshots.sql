-- ------------------------------------------------- snapshots and TRUNCATE

-- Retention empties a child by TRUNCATE, which all snapshots see, while only later ones see the events that it carried
-- over. pg_class shows the file that the snapshot knows, and pg_relation_filenode() the one that is read. This is plain
-- SQL, so it also works on a standby and with any version of the library.
CREATE FUNCTION outbox.require_complete(only_child integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replaced regclass;
    has_rows boolean;
BEGIN
    FOR replaced IN
        SELECT c.oid FROM (SELECT r.child FROM outbox.ring r UNION ALL SELECT 0 WHERE NOT EXISTS (SELECT FROM outbox.ring)) used,
             LATERAL (SELECT t.oid, t.relfilenode FROM pg_class t WHERE t.oid = to_regclass('outbox.log_' || used.child) OFFSET 0) c
        WHERE used.child = coalesce(only_child, used.child) AND c.relfilenode <> pg_relation_filenode(c.oid)
    LOOP
        -- pg_repack has added rows to its copy in later transactions than those that wrote them.
        IF EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = replaced AND g.tgname = 'repack_trigger') THEN
            RAISE serialization_failure USING MESSAGE = 'outbox events were repacked after this transaction''s snapshot was taken',
                DETAIL = format('pg_repack has replaced table %s, so the snapshot may lack some of its events.', replaced),
                HINT = 'Run the transaction or the dump again.';
        END IF;
        -- VACUUM FULL also replaces the file, but it keeps the rows visible.
        EXECUTE format('SELECT EXISTS (SELECT FROM %s)', replaced) INTO has_rows;
        IF NOT has_rows THEN
            RAISE serialization_failure USING MESSAGE = 'outbox events were removed after this transaction''s snapshot was taken',
                DETAIL = format('Table %s was emptied, so the snapshot lacks its events, including those that are not published yet.', replaced),
                HINT = 'Run the transaction or the dump again.';
        END IF;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.require_complete(integer) IS
'true, or SQLSTATE 40001 if retention has emptied a child of the log (null: any child) after the caller''s snapshot was taken; the caller must have locked the child';

-- pg_dump adds the condition to its query, and so evaluates it when it holds the child's lock.
DO $$
BEGIN
    -- The update runs this again.
    FOR i IN 0..7 LOOP
        PERFORM pg_catalog.pg_extension_config_dump(('outbox.log_' || i)::pg_catalog.regclass, pg_catalog.format('WHERE outbox.require_complete(%s)', i));
    END LOOP;
END $$;

-- At READ COMMITTED a plain query gets its snapshot after its locks, and so it passes. COPY, EXECUTE, DECLARE and a
-- STABLE function lock later. The extension's own functions that read the log are VOLATILE for that reason.
CREATE FUNCTION outbox.snapshot_is_complete() RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
RETURN outbox.require_complete();
COMMENT ON FUNCTION outbox.snapshot_is_complete() IS 'outbox.require_complete() for the views of the log';

-- Whoever dumps the log or reads one of its views calls these.
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'public', 'EXECUTE', unnest('{require_complete, snapshot_is_complete}'::name[]), '1.1.0';
