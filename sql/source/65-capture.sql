-- --------------------------------------------- capture() and uncapture()

CREATE OR REPLACE FUNCTION outbox.source_capture_define(
    target regclass, name text, aggregate_type text, aggregate_id text[], columns text[],
    insert_event text, update_event text, delete_event text, on_truncate text)
RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_variable
DECLARE
    types jsonb;
    wrong text;
BEGIN
    IF num_nulls(insert_event, update_event, delete_event) IN (1, 2) THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit always captures INSERT, UPDATE and DELETE',
            HINT = 'Give all three event types or none. For business events, call outbox.enqueue().';
    ELSIF on_truncate NOT IN ('error', 'event') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('on_truncate must not be "%s"', on_truncate),
            HINT = 'Use ''error'' or ''event''.';
    ELSIF on_truncate IS NULL THEN
        SELECT c.on_truncate INTO on_truncate FROM outbox.captures c
        WHERE c.captured = target AND c.name <> name AND c.on_truncate = 'event';
    END IF;

    aggregate_type := coalesce(aggregate_type, (SELECT c.relname::text FROM pg_class c WHERE c.oid = target));
    types := jsonb_build_object(
        'aggregate_type', aggregate_type,
        'insert_event', coalesce(insert_event, aggregate_type || '.created'),
        'update_event', coalesce(update_event, aggregate_type || '.updated'),
        'delete_event', coalesce(delete_event, aggregate_type || '.deleted'),
        'truncate_event', CASE on_truncate WHEN 'event' THEN aggregate_type || '.truncated' END);
    SELECT min(t.key) INTO wrong FROM jsonb_each_text(types) t
    WHERE length(convert_to(t.value, 'UTF8')) NOT BETWEEN 1 AND 255;
    IF wrong IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = wrong || ' must have 1 to 255 bytes';
    END IF;

    RETURN jsonb_strip_nulls(types || jsonb_build_object(
        'name', name, 'aggregate_id', aggregate_id, 'columns', columns,
        'payload_columns', (SELECT array_agg(a.attname ORDER BY a.attnum) FROM pg_attribute a
                            WHERE a.attrelid = target AND a.attname = ANY (columns))));
END $$;
COMMENT ON FUNCTION outbox.source_capture_define IS 'the definition of a capture, with the extension''s defaults';

CREATE OR REPLACE FUNCTION outbox.source_capture_remove(target regclass, name text) RETURNS outbox.source_capture
LANGUAGE plpgsql AS $$
DECLARE
    capture outbox.source_capture;
BEGIN
    -- Dropping a trigger needs the strongest lock, and raising a lock deadlocks with those who read and then write.
    PERFORM FROM outbox.source_capture c WHERE c.captured = target AND c.name = $2;
    EXECUTE format('LOCK TABLE %s IN %s MODE', outbox.backfill_source(target),
                   CASE WHEN FOUND THEN 'ACCESS EXCLUSIVE' ELSE 'SHARE ROW EXCLUSIVE' END);
    FOR capture IN SELECT * FROM outbox.source_capture c WHERE c.captured = target AND c.name = $2 LOOP
        PERFORM outbox.source_capture_drop_triggers(capture.triggers);
        PERFORM outbox.source_capture_drop_function(capture.function);
    END LOOP;
    PERFORM outbox.source_capture_drop_function(f.function)
    FROM outbox.source_capture_functions() f WHERE f.named_for = target;
    RETURN capture;
END $$;
COMMENT ON FUNCTION outbox.source_capture_remove IS 'locks a table, and removes and returns its capture of that name';

-- It has all arguments of the extension's function, so that a positional call means the same on both.
CREATE OR REPLACE FUNCTION outbox.capture(
    target regclass, aggregate_type text DEFAULT NULL, aggregate_id text[] DEFAULT NULL,
    insert_event text DEFAULT NULL, update_event text DEFAULT NULL, delete_event text DEFAULT NULL,
    condition text DEFAULT NULL, changed text[] DEFAULT NULL,
    columns text[] DEFAULT NULL, except_columns text[] DEFAULT NULL, projection text DEFAULT NULL,
    old_values boolean DEFAULT false, unchanged_updates boolean DEFAULT false,
    subject_column text DEFAULT NULL, header_columns jsonb DEFAULT NULL, version_column text DEFAULT NULL,
    dataschema text DEFAULT NULL, on_key_change text DEFAULT 'split', on_truncate text DEFAULT NULL,
    truncate_event text DEFAULT NULL, replicated boolean DEFAULT false, on_drift text DEFAULT 'error',
    name text DEFAULT 'main')
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    refused text;
    former outbox.source_capture;
    definition jsonb;
BEGIN
    SELECT string_agg(a.argument, ', ') INTO refused FROM (VALUES
        ('condition', condition IS NOT NULL),
        ('changed', changed IS NOT NULL),
        ('except_columns', except_columns IS NOT NULL),
        ('projection', projection IS NOT NULL),
        ('old_values', old_values),
        ('unchanged_updates', unchanged_updates),
        ('subject_column', subject_column IS NOT NULL),
        ('header_columns', header_columns IS NOT NULL),
        ('version_column', version_column IS NOT NULL),
        ('dataschema', dataschema IS NOT NULL),
        ('on_key_change', on_key_change IS DISTINCT FROM 'split'),
        ('truncate_event', truncate_event IS NOT NULL),
        ('replicated', replicated),
        ('on_drift', on_drift IS DISTINCT FROM 'error')) a (argument, is_given)
    WHERE a.is_given;
    IF on_drift = 'warning' THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit''s capture does not support on_drift => ''warning''',
            DETAIL = 'A write fails if it cannot make its event.', HINT = 'Leave out on_drift.';
    ELSIF refused IS NOT NULL THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit''s capture does not support ' || refused,
            DETAIL = 'It publishes every change of a table, for a consumer that keeps a copy.',
            HINT = 'For business events, call outbox.enqueue(). To keep a secret out, list the others in "columns".';
    END IF;
    PERFORM outbox.source_check_owner(target, name);
    PERFORM outbox.source_check_table(target);
    IF aggregate_type IS NULL THEN
        PERFORM outbox.check_default_type(target);
    END IF;

    former := outbox.source_capture_remove(target, name);
    IF former.columns IS NOT NULL AND columns IS NULL THEN
        RAISE duplicate_object USING
            MESSAGE = format('capture "%s" of table %s exists with other arguments', name, target),
            DETAIL = 'This call omits columns.',
            HINT = format('Repeat the arguments that outbox.captures shows. To add a capture, give it a name. '
                          'To do without them, first run SELECT outbox.uncapture(%L, %L);', target, name);
    END IF;
    aggregate_id := coalesce(aggregate_id, outbox.rule_primary_key(target));
    PERFORM outbox.source_check_columns(target, aggregate_id, columns);
    definition := outbox.source_capture_define(target, name, aggregate_type, aggregate_id, columns,
                                               insert_event, update_event, delete_event, on_truncate);
    PERFORM outbox.source_capture_create(definition, target, k.row_key, k.copy_key)
    FROM outbox.source_capture_keys(target, aggregate_id) k;
    PERFORM outbox.protect_table(target);
    PERFORM outbox.shared_type_notice(target, definition ->> 'aggregate_type');
END $$;
COMMENT ON FUNCTION outbox.capture IS
'turns every INSERT, UPDATE and DELETE of a table into events, for a consumer that keeps a copy. See docs/managed.md.

- `aggregate_type` and `aggregate_id` default to the table''s name and the columns of its primary key.
  The default type is refused if another table has it.
- `insert_event`, `update_event` and `delete_event` are the event types. Give all three or none. They default to
  `<aggregate_type>.created`, `.updated` and `.deleted`.
- `columns` limits the payload to the columns with these names.
- `on_truncate` is `error` to refuse TRUNCATE, or `event` for one event `<aggregate_type>.truncated` with the id `*`.
  The default is `error`, unless another capture of the table has such an event.
- `name` identifies the capture, and a second call with the same name replaces it. That call must not omit `columns`.
- `condition`, `changed`, `except_columns`, `projection`, `old_values` and `unchanged_updates` need the extension.
- `subject_column`, `header_columns`, `version_column` and `dataschema` need it too.
- `on_key_change`, `truncate_event`, `replicated` and `on_drift` must keep their defaults';

CREATE OR REPLACE FUNCTION outbox.uncapture(target regclass, name text DEFAULT 'main') RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed outbox.source_capture;
BEGIN
    PERFORM outbox.source_check_owner(target, name);
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND c.relkind IN ('r', 'p')) THEN
        RETURN false;
    END IF;
    removed := outbox.source_capture_remove(target, name);
    PERFORM outbox.protect_table(target);
    RETURN removed.name IS NOT NULL;
END $$;
COMMENT ON FUNCTION outbox.uncapture IS
'ends a capture, and drops its triggers and their function. Returns false if there was none';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{capture, uncapture, source_capture_define, source_capture_remove}'::name[]);
