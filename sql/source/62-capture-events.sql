-- ------------------------------------------------ the events of a capture
-- The generated trigger functions call these as the table's owner, under the fixed settings.
-- An update of the kit does not generate those functions again, so these must keep their arguments.

CREATE OR REPLACE FUNCTION outbox.source_capture_send(
    aggregate_type text, aggregate_id text, event_type text, payload json,
    headers jsonb DEFAULT NULL, priority integer DEFAULT 0)
RETURNS uuid LANGUAGE plpgsql AS $$
DECLARE
    parsed jsonb;
BEGIN
    -- A json column can hold what jsonb cannot, such as U+0000. The message is the same, but it is stored as bytes.
    BEGIN
        parsed := payload;
    EXCEPTION WHEN data_exception OR feature_not_supported THEN
        RETURN outbox.enqueue_bytes(aggregate_type, aggregate_id, event_type, convert_to(payload::text, 'UTF8'),
                                    headers, priority => priority, content_type => 'application/json');
    END;
    RETURN outbox.source_enqueue_json(aggregate_type, aggregate_id, event_type, payload, headers, priority => priority);
END $$;
COMMENT ON FUNCTION outbox.source_capture_send IS 'enqueues the event of a row';

-- A row that is older than its capture can be too large for an event. It must be possible to delete it.
CREATE OR REPLACE FUNCTION outbox.source_capture_send_deleted(definition jsonb, id text, payload json, headers jsonb)
RETURNS uuid LANGUAGE plpgsql AS $$
DECLARE
    aggregate_type text := definition->>'aggregate_type';
    event_type text := definition->>'delete_event';
BEGIN
    -- Anything smaller fits in every encoding, and is spared the subtransaction.
    IF octet_length(payload::text) > 250000 THEN
        BEGIN
            RETURN outbox.source_capture_send(aggregate_type, id, event_type, payload, headers);
        EXCEPTION WHEN program_limit_exceeded THEN
            headers := coalesce(headers, '{}') || '{"outbox-key-only": "true"}';
            SELECT concat('{', string_agg(concat(to_json(c.key), ':', c.value), ','), '}') INTO payload
            FROM json_each(payload) c
            WHERE definition->'row_key' @> to_jsonb(c.key);
        END;
    END IF;
    RETURN outbox.source_capture_send(aggregate_type, id, event_type, payload, headers);
END $$;
COMMENT ON FUNCTION outbox.source_capture_send_deleted IS 'enqueues the event of a deleted row';

-- A partition has its own trigger for TRUNCATE, which it keeps when it is detached. And pg_restore -j can create a
-- table's triggers before it truncates and fills a partition that it has created. Those rows have had their events.
CREATE OR REPLACE FUNCTION outbox.source_capture_is_idle(relid regclass, trigger_name name)
RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF trigger_name ~ '_partition$' THEN
        RETURN NOT EXISTS (SELECT FROM pg_trigger own JOIN pg_trigger t USING (tgrelid, tgfoid)
                           WHERE own.tgrelid = relid AND own.tgname = trigger_name AND t.tgparentid <> 0);
    END IF;
    RETURN pg_partition_root(relid) <> relid AND current_setting('application_name') = 'pg_restore'
       AND (SELECT c.xmin = pg_current_xact_id()::xid FROM pg_class c WHERE c.oid = relid);
END $$;
COMMENT ON FUNCTION outbox.source_capture_is_idle IS 'whether a trigger of a partition has nothing to report';

-- @from capture/fit.sql key_is_outgrown

-- It is declared IMMUTABLE, so that it runs once, when its caller is planned. A change of the table discards that plan.
CREATE OR REPLACE FUNCTION outbox.source_capture_misfit(target regclass, row_key text[], columns text[])
RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    -- An answer from an old snapshot would outlast its transaction.
    IF EXISTS (SELECT FROM pg_index i WHERE i.indrelid = target AND i.indisunique AND pg_get_indexdef(i.indexrelid) IS NULL) THEN
        RAISE serialization_failure USING MESSAGE = format('a key of table %s was dropped after this transaction began', target),
            HINT = 'Retry the transaction.';
    ELSIF outbox.key_is_outgrown(target, row_key) THEN
        RETURN 'the key that identified a row was dropped or widened';
    END IF;
    RETURN (SELECT format('triggers do not get the value of the virtual column "%s"', min(a.attname::text))
            FROM pg_attribute a
            WHERE a.attrelid = target AND a.attgenerated = 'v' AND (a.attname = ANY (row_key || columns) OR columns IS NULL)
            HAVING count(*) > 0);
END $$;
COMMENT ON FUNCTION outbox.source_capture_misfit IS 'why a capture would make wrong events after a migration, or null';

CREATE OR REPLACE FUNCTION outbox.source_capture_truncate(definition jsonb, schema_name text, table_name text)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relid regclass := format('%I.%I', schema_name, table_name);
    setting text := 'outbox_source.truncated_' || (definition->>'id')::bigint;
    reported oid[] := coalesce(nullif(current_setting(setting, true), ''), '{}');
BEGIN
    IF definition->>'truncate_event' IS NULL THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('cannot truncate table "%s" because its changes are captured', table_name),
            DETAIL = 'No event would tell which rows have gone.',
            HINT = 'Use DELETE, or call outbox.capture() with on_truncate => ''event'' for one event of the whole '
                   'table. Keep the other arguments, which outbox.captures shows.';
    END IF;
    -- The triggers of a table's partitions fire after its own, whose event covers them.
    IF relid = ANY (reported) THEN
        PERFORM set_config(setting, array_remove(reported, relid)::text, true);
        RETURN;
    END IF;
    PERFORM set_config(setting, (reported || array_agg(p.relid::oid))::text, true)
    FROM pg_partition_tree(relid) p WHERE p.level > 0;
    PERFORM outbox.source_capture_send(definition->>'aggregate_type', '*', definition->>'truncate_event',
        format('{"schema": %s, "table": %s}', to_json(schema_name), to_json(table_name))::json);
END $$;
COMMENT ON FUNCTION outbox.source_capture_truncate IS 'refuses a TRUNCATE, or enqueues its event';

-- The generated functions pass only a text as the cause, so that text chooses the hint.
CREATE OR REPLACE FUNCTION outbox.source_capture_miss(definition jsonb, target regclass, cause text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') NOT LIKE 'read %' AND NOT EXISTS (
        SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
        WHERE t.tgrelid = target AND t.tgname ~ '^outbox_capture_' AND pg_get_userbyid(p.proowner) = current_user)
    THEN
        RAISE serialization_failure USING
            MESSAGE = format('table %s was captured after this transaction began', target),
            HINT = 'Retry the transaction.';
    END IF;
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = format('capture "%s" of table %s cannot make its event', definition->>'name', target),
        DETAIL = format('The cause is: %s.', cause),
        HINT = CASE
            WHEN cause = 'the table forces row-level security'
                THEN format('Run ALTER TABLE %s NO FORCE ROW LEVEL SECURITY; or call outbox.uncapture().', target)
            WHEN cause LIKE 'the key that identified%'
                THEN 'As the table''s owner, call outbox.capture() again, with the arguments in outbox.captures. '
                     'Leave out aggregate_id to use the primary key, or give it to keep the present ids.'
            WHEN cause LIKE '% virtual column %'
                THEN 'As the table''s owner, call outbox.capture() again, and list the other columns in columns.'
            WHEN cause LIKE '%deferrable key'
                THEN 'Run the transaction at READ COMMITTED.'
            ELSE 'As the table''s owner, call outbox.capture() again, with the arguments in outbox.captures and the '
                 'present names of the columns.' END;
END $$;
COMMENT ON FUNCTION outbox.source_capture_miss IS 'fails a write that cannot make its event';

CREATE OR REPLACE FUNCTION outbox.source_capture_read(
    definition jsonb, target regclass, changed anyelement, OUT id text, OUT payload json)
LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('SELECT %s, %s FROM unnest(ARRAY[$1]) t',
                   outbox.source_id_sql(definition, 't'), outbox.source_payload_sql(definition, target, 't'))
    INTO id, payload USING changed;
EXCEPTION WHEN undefined_column THEN
    PERFORM outbox.source_capture_miss(definition, target, 'a key column or a listed one was renamed or dropped');
END $$;
COMMENT ON FUNCTION outbox.source_capture_read IS 'reads a row that the trigger function could not read';

-- Above READ COMMITTED, the snapshot can show a row that somebody has deleted since. FOR SHARE refuses that one.
CREATE OR REPLACE FUNCTION outbox.source_capture_find(
    definition jsonb, target regclass, match text, changed anyelement, id text, OUT payload json)
LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format('SELECT %s FROM %s t WHERE %s AND %s = $2 LIMIT 1 %s',
                   outbox.source_payload_sql(definition, target, 't'),
                   concat(CASE WHEN pg_partition_root(target) IS NULL THEN 'ONLY ' END, target),
                   match, outbox.source_id_sql(definition, 't'),
                   CASE WHEN current_setting('transaction_isolation') NOT LIKE 'read %' THEN 'FOR SHARE OF t' END)
    INTO payload USING changed, id;
END $$;
COMMENT ON FUNCTION outbox.source_capture_find IS 'the present payload of the row with a key; null if there is none';

-- AFTER triggers don't always fire in the order of the changes, so the event just sent may be out of date.
-- "sent" is its payload, or null if it said "deleted". outbox.source_capture_keys() explains the two matches.
CREATE OR REPLACE FUNCTION outbox.source_capture_correct(
    definition jsonb, target regclass, row_match text, copy_match text, changed anyelement, id text, sent json)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    mark CONSTANT jsonb := '{"outbox-correction": "true"}';
    present json;
    successor json;
BEGIN
    BEGIN
        present := outbox.source_capture_find(definition, target, row_match, changed, id);
        IF present IS NULL AND copy_match <> row_match THEN
            successor := outbox.source_capture_find(definition, target, copy_match, changed, id);
        END IF;
    EXCEPTION WHEN syntax_error_or_access_rule_violation OR invalid_schema_name OR data_exception THEN
        PERFORM outbox.source_capture_miss(definition, target, SQLERRM);
    END;

    IF sent IS NOT NULL AND present IS NULL THEN
        PERFORM outbox.source_capture_send_deleted(definition, id, sent, mark);
        sent := NULL;
    END IF;
    present := coalesce(present, successor);
    IF present::text IS DISTINCT FROM sent::text THEN
        PERFORM outbox.source_capture_send(definition->>'aggregate_type', id,
            definition->>CASE WHEN sent IS NULL THEN 'insert_event' ELSE 'update_event' END, present, mark);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_capture_correct IS 'adds an event if a row is not as its last event says';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE',
    unnest('{source_enqueue_json, source_capture_send, source_capture_send_deleted, source_capture_truncate,
             source_capture_miss, source_capture_read, source_capture_find, source_capture_correct}'::name[]);
-- An update grants nothing to a role that has only some privileges of a producer.
INSERT INTO outbox.privileges
SELECT 'public', 'EXECUTE', unnest('{source_capture_is_idle, source_capture_misfit, key_is_outgrown}'::name[]);
