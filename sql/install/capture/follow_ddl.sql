-- -------------------------------------------- following a table's changes

CREATE FUNCTION outbox.rule_rename_column(relid oid, old_name text, new_name text)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A column is renamed in all descendants, and in the tables of a composite type.
    tables  regclass[] := ARRAY(
        WITH RECURSIVE d (oid) AS (
            SELECT relid
            UNION SELECT c.oid FROM pg_type t JOIN pg_class c ON c.reloftype = t.oid WHERE t.typrelid = relid
            UNION SELECT i.inhrelid FROM pg_inherits i JOIN d ON i.inhparent = d.oid)
        SELECT d.oid FROM d);
    rule    outbox.rules;
    renamed jsonb;
    excluded text[];
BEGIN
    PERFORM outbox.capture_rename_column(tables, old_name, new_name);
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.target = ANY (tables)
    LOOP
        -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
        PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
        SELECT jsonb_object_agg(e.key, CASE
            WHEN e.key LIKE '%columns'
                THEN to_jsonb(array_replace(ARRAY(SELECT jsonb_array_elements_text(e.value)), old_name, new_name))
            WHEN e.key LIKE '%column' AND e.value = to_jsonb(old_name) THEN to_jsonb(new_name)
            ELSE e.value END) INTO renamed
        FROM jsonb_each(rule.definition) e;
        -- A migration may give the old name to a column with the same secret, so that name stays excluded, too.
        excluded := ARRAY(SELECT jsonb_array_elements_text(rule.definition -> 'except_columns'));
        IF old_name = ANY (excluded) THEN
            renamed := renamed || jsonb_build_object(
                'except_columns', array_replace(array_remove(excluded, new_name), old_name, new_name) || old_name,
                'former_names', (coalesce(renamed -> 'former_names', '[]') - old_name) || to_jsonb(old_name));
        END IF;
        CONTINUE WHEN renamed = rule.definition;
        IF rule.carrier IS NOT NULL THEN
            PERFORM outbox.rule_write(rule.carrier, rule.id, renamed);
        ELSE
            EXECUTE format('DELETE FROM outbox.%I WHERE id = $1', rule.kind || '_settings') USING rule.id;
            EXECUTE format('INSERT INTO outbox.%I OVERRIDING SYSTEM VALUE
                            SELECT * FROM jsonb_populate_record(NULL::outbox.%1$I, $1)', rule.kind || '_settings')
                USING renamed || jsonb_build_object('id', rule.id, 'target', rule.target::oid);
        END IF;
    END LOOP;
    PERFORM outbox.check_fit_at_commit(t) FROM unnest(tables) t;
    RETURN 0;
END $$;
COMMENT ON FUNCTION outbox.rule_rename_column(oid, text, text) IS
'lets the definitions of captures and guards follow the new name of a column';

CREATE FUNCTION outbox.follow_ddl() RETURNS event_trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_follow_ddl';
COMMENT ON FUNCTION outbox.follow_ddl() IS 'event trigger: settings follow renamed columns, and new partitions get their TRUNCATE triggers';
-- Each of these ALTER commands can rename a table's column.
CREATE EVENT TRIGGER outbox_follow_ddl ON ddl_command_end
    WHEN TAG IN ('CREATE SCHEMA', 'CREATE TABLE', 'ALTER TABLE',
                 'ALTER FOREIGN TABLE', 'ALTER MATERIALIZED VIEW', 'ALTER TYPE', 'ALTER VIEW')
    EXECUTE FUNCTION outbox.follow_ddl();
ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_ddl IS 'makes captures and guards follow renamed columns and new partitions';
CREATE EVENT TRIGGER outbox_follow_triggers ON ddl_command_end WHEN TAG IN ('CREATE TRIGGER') EXECUTE FUNCTION outbox.follow_ddl();
ALTER EVENT TRIGGER outbox_follow_triggers ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_triggers IS 'makes the condition of a new or restored capture run as the table''s owner';
