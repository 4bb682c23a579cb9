-- ------------------------ commands that would end a capture or an adoption
-- The kit has no event triggers: see sql/source/68-protection.sql.

-- The triggers are gone when this runs. Because it is STABLE, it sees the catalog as it was when the command began.
-- A partition's triggers are clones, which the views leave out. A copy on another table keeps the events going.
-- With custom plans, each trigger of each dropped partition could cost the planning of these queries.
CREATE FUNCTION outbox.refuse_drop()
RETURNS event_trigger LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    triggers oid[];
    dropped  record;
    ended    outbox.rules;
    replaced text[] := '{}';
    is_restore boolean := outbox.is_restore();
BEGIN
    -- The first three tear a database down. A restore under any name, uncapture() and unadopt() send DROP TRIGGER.
    IF TG_TAG IN ('DROP SCHEMA', 'DROP OWNED', 'DROP EXTENSION')
       OR TG_TAG = 'DROP TRIGGER' AND (
           NOT current_setting('check_function_bodies')::boolean AND NOT current_setting('row_security')::boolean
           OR current_setting('outbox_drop.is_meant', true) = 'on')
       OR TG_TAG IN ('DROP TABLE', 'DROP TRIGGER') AND current_setting('outbox.allow_reset', true) = 'on' THEN
        RETURN;
    END IF;
    IF TG_TAG = 'ALTER TABLE' AND NOT is_restore THEN
        PERFORM outbox.capture_drop_key(i.indrelid, ARRAY(
            SELECT a.attname::text FROM pg_attribute a
            WHERE a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])))
        FROM pg_index i
        WHERE i.indisunique AND i.indexrelid = ANY (ARRAY(
            SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'index'));
    END IF;
    -- With --clean, a restore drops keys and indexes first, but not for pg_restore -t.
    IF is_restore AND TG_TAG IN ('ALTER TABLE', 'DROP INDEX') THEN
        PERFORM set_config('outbox_restore.cleans', 'on', false);
    END IF;
    triggers := ARRAY(SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'trigger');
    FOR dropped IN
        SELECT d.objid, format('%I.%I', d.address_names[1], d.address_names[2]) AS table_name
        FROM pg_event_trigger_dropped_objects() d
        WHERE d.object_type = 'trigger' AND NOT d.is_temporary
          -- Our triggers can be renamed. But if one was made while the command waited, only its name is known.
          AND (d.address_names[3] ~ '^[_!]{0,1}outbox_(capture_|adopted$)'
               OR EXISTS (SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                          WHERE t.oid = d.objid AND starts_with(p.proname, 'outbox_adopted_'))
               OR EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.oid = d.objid AND t.kind = 'capture' OFFSET 0))
    LOOP
        IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.oid = dropped.objid) THEN
            RAISE serialization_failure USING
                MESSAGE = format('table %s was captured or adopted concurrently', dropped.table_name),
                HINT = 'Retry the transaction.';
        END IF;

        -- Such a dump is older than the trigger, or it would have dropped that too.
        IF is_restore AND TG_TAG = 'DROP TABLE' AND current_setting('outbox_restore.cleans', true) = 'on'
           AND NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_index i ON i.indrelid = t.tgrelid
                           WHERE t.oid = dropped.objid AND i.indisprimary)
        THEN
            replaced := replaced || dropped.table_name;
            CONTINUE;
        END IF;

        SELECT r.* INTO ended FROM outbox.rule_triggers t JOIN outbox.rules r USING (kind, id, target)
        WHERE t.oid = dropped.objid;
        IF FOUND AND NOT EXISTS (SELECT FROM outbox.rules r
                                 WHERE r.kind = ended.kind AND r.id = ended.id AND r.target <> ended.target
                                   AND r.carrier <> ALL (triggers)) THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = format('cannot drop what capture "%s" of table %s needs', ended.name, dropped.table_name),
                DETAIL = 'The capture would end, and later rows would commit without events.',
                HINT = format('Before this command, run SELECT outbox.uncapture(%L, %L); To keep getting events, '
                              'call outbox.capture() after it, in the same transaction.',
                              dropped.table_name, ended.name);
        END IF;

        IF TG_TAG IN ('DROP TABLE', 'DROP TRIGGER') AND EXISTS (
            SELECT FROM pg_trigger own JOIN outbox.adoptions a ON a."table" = own.tgrelid AND a.function = own.tgfoid
            WHERE own.oid = dropped.objid
              AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = own.tgfoid AND t.oid <> ALL (triggers)))
        THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = format('cannot drop table %s or its trigger because it is adopted', dropped.table_name),
                DETAIL = 'The adoption would end, and later rows would not be forwarded.',
                HINT = format('Before this command, run SELECT outbox.unadopt(%L); To keep getting events, '
                              'call outbox.adopt() after it, in the same transaction.', dropped.table_name);
        END IF;
    END LOOP;
    FOR dropped IN SELECT DISTINCT unnest(replaced) AS table_name LOOP
        RAISE WARNING 'the restore ends a capture or an adoption of table %', dropped.table_name USING
            HINT = 'Afterwards, repeat each call that outbox.captures or outbox.adoptions does not list.';
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.refuse_drop() IS
'event trigger: refuses a command that would end a capture or an adoption as a side effect';
CREATE EVENT TRIGGER outbox_refuse_drop ON sql_drop EXECUTE FUNCTION outbox.refuse_drop();
-- Migration tools set session_replication_role to turn foreign keys off.
ALTER EVENT TRIGGER outbox_refuse_drop ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_refuse_drop IS 'refuses to drop a captured or adopted table';

-- outbox.adopt() and outbox.unadopt() are the same in both editions, and only the kit's have work to do here.
CREATE FUNCTION outbox.protect_table(target regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS '';
COMMENT ON FUNCTION outbox.protect_table(regclass) IS 'does nothing, because an event trigger protects all tables';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'protect_table', NULL, '2.0.0');
