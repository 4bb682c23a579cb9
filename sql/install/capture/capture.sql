-- --------------------------------------------------------------- capture

CREATE FUNCTION outbox.projection_names_aggregates(function oid)
RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '{aggregate_type, aggregate_id}' && (p.proargnames || ARRAY(
        SELECT a.attname::text FROM pg_type t JOIN pg_attribute a ON a.attrelid = t.typrelid
        WHERE t.oid = p.prorettype))
    FROM pg_proc p WHERE p.oid = $1
$$;
COMMENT ON FUNCTION outbox.projection_names_aggregates(oid) IS
'whether a projection returns the aggregates of its events';

-- A projection's qualified name, once its arguments and result are right.
CREATE FUNCTION outbox.capture_projection(target regclass, function oid)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f     pg_proc;
    owner regrole := (SELECT c.relowner FROM pg_class c WHERE c.oid = target);
    wrong record;
BEGIN
    SELECT * INTO f FROM pg_proc p WHERE p.oid = function;
    IF f.prorettype <> 'jsonb'::regtype AND f.prorettype <> 'record'::regtype
       AND NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = f.prorettype AND t.typtype = 'c') THEN
        RAISE EXCEPTION 'projection % returns %', function::regprocedure, format_type(f.prorettype, NULL) USING ERRCODE = 'datatype_mismatch',
            HINT = 'It returns jsonb, SETOF jsonb, or TABLE (event_type text, payload jsonb, ...).';
    END IF;
    FOR wrong IN
        SELECT r.name, r.type::regtype, w.type AS wanted
        FROM (SELECT a.name, a.type FROM unnest(f.proargnames, f.proallargtypes, f.proargmodes) a (name, type, mode)
              WHERE a.mode IN ('o', 't') AND f.prorettype <> 'jsonb'::regtype
              UNION ALL
              SELECT a.attname, a.atttypid FROM pg_type t JOIN pg_attribute a ON a.attrelid = t.typrelid
              WHERE t.oid = f.prorettype) r
        JOIN (VALUES ('jsonb'::regtype, '{payload, headers}'::text[]), ('bigint', '{aggregate_version}'),
                     ('text', '{event_type, aggregate_type, aggregate_id, subject, dataschema}')) w (type, names)
             ON r.name = ANY (w.names) AND r.type <> w.type
    LOOP
        RAISE datatype_mismatch USING MESSAGE = format('column "%s" of the projection has the wrong type', wrong.name),
            DETAIL = format('Its type is %s.', wrong.type), HINT = format('Declare it as %s.', wrong.wanted);
    END LOOP;
    IF NOT (has_schema_privilege(owner, f.pronamespace, 'USAGE') AND has_function_privilege(owner, f.oid, 'EXECUTE'))
    THEN
        RAISE insufficient_privilege USING MESSAGE = format('role %s may not call %s', owner, function::regprocedure),
            DETAIL = 'A projection runs as the table''s owner.',
            HINT = 'Grant that role EXECUTE on the function, and USAGE on its schema.';
    END IF;
    IF f.provolatile = 'v' AND outbox.projection_names_aggregates(function) THEN
        RAISE WARNING 'projection % is VOLATILE and names its own aggregates', function::regprocedure
            USING DETAIL = 'A call that writes cannot be repeated, so it can miss what their previous writer commits.',
                  HINT = 'Declare it STABLE if it has no side effects. Otherwise name the aggregate in outbox.capture().';
    END IF;
    RETURN format('%I.%I', (SELECT n.nspname FROM pg_namespace n WHERE n.oid = f.pronamespace), f.proname);
END $$;
COMMENT ON FUNCTION outbox.capture_projection(regclass, oid) IS 'part of outbox.capture(): checks a projection and returns its qualified name';

CREATE FUNCTION outbox.capture_check(settings jsonb, on_key_change text, on_truncate text, on_drift text, header_columns jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wrong text;
BEGIN
    IF on_key_change NOT IN ('split', 'update') OR on_truncate NOT IN ('error', 'event') OR on_drift NOT IN ('warning', 'error') THEN
        RAISE EXCEPTION 'an argument has none of its values' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'on_key_change is split or update, on_truncate is error or event, on_drift is warning or error.';
    END IF;
    SELECT k INTO wrong FROM jsonb_each_text(settings) e (k, v) WHERE k LIKE E'%\\_event' AND (v = '' OR octet_length(v) > 255) LIMIT 1;
    IF wrong IS NOT NULL THEN
        RAISE EXCEPTION '% must have 1 to 255 bytes', wrong USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF jsonb_typeof(header_columns) <> 'object' THEN
        RAISE EXCEPTION 'header_columns must be a JSON object' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'Example: {"tenant": "tenant_id"} for a header "tenant" with the value of column tenant_id.';
    END IF;
    SELECT k INTO wrong FROM jsonb_object_keys(coalesce(header_columns, '{}')) k
    WHERE k !~ '^[A-Za-z0-9!#$%&''*+.^_`|~-]{1,255}$' OR k ~* '^(nats-|ce-|content-type$)' LIMIT 1;
    IF wrong IS NOT NULL THEN
        RAISE EXCEPTION 'header key "%" is not allowed', wrong USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF (SELECT count(*) > least(count(DISTINCT lower(k)), 99) FROM jsonb_object_keys(header_columns) k) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'header_columns has too many keys, or one key twice',
            HINT = 'Give at most 99 keys, which differ in more than their case.';
    END IF;
    IF octet_length(convert_to(settings ->> 'dataschema', 'UTF8')) > 1024 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'dataschema must have at most 1024 bytes';
    END IF;
    IF settings ->> 'projection' IS NOT NULL AND (settings ->> 'columns' IS NOT NULL OR settings ->> 'except_columns' IS NOT NULL
                                                 OR (settings ->> 'old_values')::boolean) THEN
        RAISE EXCEPTION 'a projection makes the payload by itself' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'Leave out columns, except_columns and old_values.';
    END IF;
    IF settings ->> 'version_column' IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_attribute a WHERE a.attrelid = (settings ->> 'target')::oid AND a.attname = settings ->> 'version_column'
                                     AND a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)) THEN
        RAISE EXCEPTION 'version_column must be an integer column' USING ERRCODE = 'datatype_mismatch';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.capture_check(jsonb, text, text, text, jsonb) IS 'part of outbox.capture(): refuses arguments that make no sense';

-- PostgreSQL records the columns of a trigger's condition as its dependencies. A whole row is its column 0.
CREATE FUNCTION outbox.capture_unseen_columns(target regclass, trigger_name text, settings jsonb)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given  jsonb := jsonb_strip_nulls(settings);
    unseen text;
BEGIN
    -- With any of these, an update counts even if its event has not changed.
    IF given ?| '{changed_columns, projection}' OR given @> '{"unchanged_updates": true}'
       OR given -> 'columns' = '[]' THEN
        RETURN NULL;
    END IF;
    SELECT string_agg(DISTINCT quote_ident(a.attname), ', ') INTO unseen
    FROM pg_trigger t JOIN pg_attribute a ON a.attrelid = t.tgrelid AND a.attnum > 0 AND NOT a.attisdropped
    WHERE t.tgrelid = target AND ltrim(t.tgname, '_!') = trigger_name
      AND (t.tgqual::text ~ ':varattno 0 '
           OR EXISTS (SELECT FROM pg_depend d
                      WHERE d.classid = t.tableoid AND d.objid = t.oid AND d.refclassid = 'pg_class'::regclass
                        AND d.refobjid = target AND d.refobjsubid = a.attnum))
      AND (NOT given -> 'columns' ? a.attname OR given -> 'except_columns' ? a.attname)
      AND NOT EXISTS (SELECT FROM unnest('{key_columns, header_columns, subject_column, version_column}'::text[]) k
                      WHERE given -> k ? a.attname);
    RETURN unseen;
END $$;
COMMENT ON FUNCTION outbox.capture_unseen_columns(regclass, text, jsonb) IS
'lists the columns by which an update can meet the condition and create no event; null if there are none';

CREATE FUNCTION outbox.capture_check_condition(target regclass, trigger_name text, settings jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unseen text := outbox.capture_unseen_columns(target, trigger_name, settings);
BEGIN
    IF unseen IS NOT NULL THEN
        RAISE invalid_parameter_value USING
            MESSAGE = format('the condition uses columns that the event does not carry: %s', unseen),
            DETAIL = 'An update that changes only these columns would create no event, even if it meets the condition.',
            HINT = 'To get its event, give unchanged_updates => true. Or name the columns that count in changed.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.capture_check_condition(regclass, text, jsonb) IS
'part of outbox.capture(): fails if an update can meet the condition and create no event';

-- outbox_settings_money_locale() is the same for triggers, and says why.
CREATE FUNCTION outbox.money_locale()
RETURNS text LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lc_monetary = 'C' AS $$
BEGIN
    SET LOCAL lc_monetary TO DEFAULT;
    RETURN CASE WHEN scale(1::money::numeric) = 2 THEN 'C' ELSE current_setting('lc_monetary') END;
END $$;
COMMENT ON FUNCTION outbox.money_locale() IS 'the lc_monetary under which captures and adoptions read and write money';

-- Runs as its caller, whose search_path finds what a condition names. So every other name is qualified, and CASE x WHEN,
-- which looks for "=" in that path, is not used.
CREATE FUNCTION outbox.capture(
    target regclass, aggregate_type text DEFAULT NULL, aggregate_id text[] DEFAULT NULL,
    insert_event text DEFAULT NULL, update_event text DEFAULT NULL, delete_event text DEFAULT NULL,
    condition text DEFAULT NULL, changed text[] DEFAULT NULL,
    columns text[] DEFAULT NULL, except_columns text[] DEFAULT NULL, projection text DEFAULT NULL,
    old_values boolean DEFAULT false, unchanged_updates boolean DEFAULT false,
    subject_column text DEFAULT NULL, header_columns jsonb DEFAULT NULL, version_column text DEFAULT NULL, dataschema text DEFAULT NULL,
    on_key_change text DEFAULT 'split', on_truncate text DEFAULT NULL, truncate_event text DEFAULT NULL,
    replicated boolean DEFAULT false, on_drift text DEFAULT 'error', name text DEFAULT 'main')
RETURNS void LANGUAGE plpgsql VOLATILE PARALLEL UNSAFE AS $$
DECLARE
    type        pg_catalog.text := coalesce(aggregate_type, (SELECT c.relname FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target));
    all_events  boolean := insert_event IS NULL AND update_event IS NULL AND delete_event IS NULL;
    partitioned boolean;
    key         pg_catalog.text[];
    function    pg_catalog.oid;
    row_type    pg_catalog.regtype;
    settings    pg_catalog.jsonb;
    rule_id     bigint;
    op          pg_catalog.record;
BEGIN
    PERFORM pg_catalog.set_config('lc_monetary', outbox.money_locale(), true);
    key := outbox.rule_check(target, type, aggregate_id, pg_catalog.array_cat(pg_catalog.array_cat(
        pg_catalog.array_cat(changed, columns), except_columns),
        pg_catalog.array_cat(ARRAY[subject_column, version_column],
                             ARRAY(SELECT v FROM pg_catalog.jsonb_each_text(CASE WHEN pg_catalog.jsonb_typeof(header_columns) OPERATOR(pg_catalog.=) 'object'
                                                                                THEN header_columns ELSE '{}' END) h (k, v)))));
    IF aggregate_type IS NULL THEN
        PERFORM outbox.check_default_type(target);
    END IF;
    IF projection IS NOT NULL THEN
        -- The name of a table such as "line" means a built-in type, unless it has its schema.
        SELECT c.reltype INTO row_type FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target;
        function := pg_catalog.to_regprocedure(pg_catalog.format('%s(pg_catalog.text, %s, %2$s)', projection, row_type));
        IF function IS NULL THEN
            RAISE EXCEPTION 'function %(text, %, %) does not exist', projection, row_type, row_type
                USING ERRCODE = 'undefined_function',
                      HINT = 'A projection takes the operation, the old row and the new row.';
        END IF;
    END IF;
    IF on_truncate IS NULL THEN
        on_truncate := CASE WHEN truncate_event IS NOT NULL OR outbox.capture_has_truncate_event(target, name) THEN 'event' ELSE 'error' END;
    END IF;
    settings := pg_catalog.jsonb_build_object(
        'target', target::pg_catalog.oid, 'aggregate_type', type, 'key_columns', key,
        'insert_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.created') ELSE insert_event END,
        'update_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.updated') ELSE update_event END,
        'delete_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.deleted') ELSE delete_event END,
        'truncate_event', CASE WHEN on_truncate OPERATOR(pg_catalog.=) 'event' THEN coalesce(truncate_event, pg_catalog.concat(type, '.truncated')) END,
        'condition', condition, 'changed_columns', changed, 'columns', columns, 'except_columns', except_columns,
        'projection', CASE WHEN function IS NOT NULL THEN outbox.capture_projection(target, function) END,
        'old_values', coalesce(old_values, false), 'unchanged_updates', coalesce(unchanged_updates, false),
        'split_key_changes', on_key_change OPERATOR(pg_catalog.=) 'split',
        'subject_column', subject_column, 'version_column', version_column, 'dataschema', dataschema,
        'replicated', coalesce(replicated, false), 'fail_on_drift', on_drift OPERATOR(pg_catalog.=) 'error');
    PERFORM outbox.capture_check(settings, on_key_change, on_truncate, on_drift, header_columns);
    IF header_columns OPERATOR(pg_catalog.<>) '{}' THEN
        settings := pg_catalog.jsonb_set(pg_catalog.jsonb_set(settings, '{header_names}',
            (SELECT pg_catalog.jsonb_agg(k ORDER BY k) FROM pg_catalog.jsonb_each_text(header_columns) h (k, v))), '{header_columns}',
            (SELECT pg_catalog.jsonb_agg(v ORDER BY k) FROM pg_catalog.jsonb_each_text(header_columns) h (k, v)));
    END IF;
    rule_id := outbox.rule_save('capture', target, name, settings);

    partitioned := (SELECT c.relkind OPERATOR(pg_catalog.=) 'p' FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target);
    FOR op IN SELECT o.name, o.events, o.condition
              FROM (VALUES ('insert', 'INSERT', condition), ('update', 'UPDATE', condition), ('delete', 'DELETE', condition),
                           ('cross', 'INSERT OR DELETE', NULL)) o (name, events, condition)
              WHERE CASE WHEN o.name OPERATOR(pg_catalog.=) 'cross' THEN partitioned
                    ELSE settings OPERATOR(pg_catalog.->>) pg_catalog.concat(o.name, '_event') IS NOT NULL END
    LOOP
        EXECUTE pg_catalog.format('CREATE TRIGGER %I AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION outbox.%I(%L)',
            pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), op.name), op.events, target,
            CASE WHEN op.condition IS NOT NULL THEN pg_catalog.concat('WHEN (', op.condition, ')') END,
            CASE WHEN op.name OPERATOR(pg_catalog.=) 'cross' THEN 'capture_cross' ELSE 'capture_row' END, rule_id);
        IF replicated THEN
            EXECUTE pg_catalog.format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', target,
                                      pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), op.name));
        END IF;
    END LOOP;
    PERFORM outbox.shared_type_notice(target, type);
    PERFORM outbox.capture_check_condition(
        target, pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), 'update'), settings);
    PERFORM outbox.order_captures(target);
    PERFORM outbox.capture_check_copy(target);
END $$;
COMMENT ON FUNCTION outbox.capture IS
'turns changes of a table''s rows into events, by triggers. See docs/capture.md.

- `aggregate_type` and `aggregate_id` default to the table''s name and the columns of its primary key.
  The default type is refused if another table has it.
- `insert_event`, `update_event` and `delete_event` are the event types. If any is given, only those operations are captured.
- `condition` is a trigger''s WHEN clause. psql may show it inside a wrapper, and outbox.captures shows it as it was written.
- `changed` ignores updates that leave these columns unchanged.
- `columns` limits the payload to these columns. `except_columns` takes all others, including those that are added later.
  A column stays out if `except_columns` lists its name, or a former name of it in this table.
- `projection` names a function of the operation, the old row and the new row that computes the events. It returns `jsonb`, `SETOF jsonb`, or rows with a column `payload`.
  Optional columns are `event_type`, `aggregate_type`, `aggregate_id`, `subject`, `dataschema`, `headers` and `aggregate_version`.
  A NULL payload creates no event, and any other NULL keeps the capture''s value.
- `old_values` makes the payload `{"old": {...}, "new": {...}}`.
- `unchanged_updates` creates an event even if an update leaves the payload unchanged. A condition on columns that the event does not carry needs this or `changed`.
- `subject_column` and `version_column` name the columns that hold the event''s subject and aggregate_version.
- `header_columns` is an object that maps header names to columns.
- `dataschema` is the URI of the payload''s schema.
- `on_key_change` decides what an update of the aggregate id creates: a delete event and an insert event (`split`), or one update event (`update`).
- `on_truncate` is `error` to refuse TRUNCATE, or `event` to create one event of the type `truncate_event`, by default `<aggregate_type>.truncated`.
  The default is `error`, unless `truncate_event` is given or another capture of the table has such an event.
- `replicated` also captures rows that arrive by logical replication.
- `on_drift` decides whether writes raise an `error` or only a `warning` after a named column or the projection was dropped,
  and if the value of a column is not a valid subject or header.
- `name` identifies the capture, and a second call with the same name replaces it. That call must not omit an operation or the condition,
  or publish a further column without naming it. Captures with different names fire in the order of their creation';
CALL outbox.fix_settings('outbox.capture');

CREATE FUNCTION outbox.capture_has_truncate_event(target regclass, name text)
RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
    SELECT EXISTS (SELECT FROM outbox.rules r
                   WHERE r.kind = 'capture' AND r.target = $1 AND r.name <> $2 AND r.definition ? 'truncate_event')
$$;
COMMENT ON FUNCTION outbox.capture_has_truncate_event(regclass, text) IS 'whether another capture of the table makes an event of a TRUNCATE';

CREATE FUNCTION outbox.uncapture(target regclass, name text DEFAULT 'main')
RETURNS boolean LANGUAGE sql VOLATILE PARALLEL UNSAFE
AS $$SELECT outbox.rule_save('capture', $1, $2, NULL) OPERATOR(pg_catalog.>) 0$$;
COMMENT ON FUNCTION outbox.uncapture(regclass, text) IS
'ends a capture and drops its triggers. Returns false if there was none';

-- A rule's triggers on the table itself. State: of those that are there, the worst.
CREATE FUNCTION outbox.rule_state(kind text, rule_id bigint, target regclass, wanted integer)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
AS $$
    SELECT CASE WHEN count(*) < $4 THEN 'triggers missing'
                WHEN bool_or(t.tgenabled = 'D') THEN 'disabled'
                WHEN bool_and(t.tgenabled = 'A') THEN 'enabled always'
                WHEN bool_or(t.tgenabled = 'R') THEN 'replica only'
                ELSE 'enabled' END
    FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE t.tgrelid = $3 AND n.nspname = 'outbox' AND starts_with(p.proname, $1)
      AND position(convert_to($2::text, 'UTF8') || decode('00', 'hex') IN t.tgargs) = 1
$$;
COMMENT ON FUNCTION outbox.rule_state(text, bigint, regclass, integer) IS
'state of the triggers of a capture or a guard: enabled, enabled always (also for replicated rows), replica only, disabled, triggers missing';

CREATE FUNCTION outbox.trigger_definition(trigger oid) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT pg_catalog.pg_get_triggerdef($1);
END;
COMMENT ON FUNCTION outbox.trigger_definition(oid) IS 'pg_get_triggerdef() under the settings with which outbox.capture() reads a condition';
CALL outbox.fix_settings('outbox.trigger_definition');

CREATE VIEW outbox.captures WITH (security_barrier) AS
SELECT r.target AS captured, s.name, s.aggregate_type, s.key_columns AS aggregate_id,
       s.insert_event, s.update_event, s.delete_event, s.truncate_event,
       (SELECT pg_catalog.regexp_replace(pg_catalog.substring(outbox.trigger_definition(t.oid), ' WHEN [(](.*)[)] EXECUTE FUNCTION '),
                                         '^[(][(]''outbox evaluates this as the owner of the table''::[a-z_."]+ IS NOT NULL[)] OR (.*)[)]$', E'\\1')
        FROM outbox.rule_triggers t JOIN pg_catalog.pg_trigger g ON g.oid = t.oid AND g.tgqual IS NOT NULL
        WHERE t.kind = r.kind AND t.id = r.id AND g.tgrelid = r.target LIMIT 1) AS condition,
       s.changed_columns AS changed, s.columns,
       -- The former name of a renamed column is shown only if another column has it, so capture() accepts the list.
       CASE WHEN s.except_columns IS NOT NULL THEN ARRAY(
           SELECT e.name FROM pg_catalog.unnest(s.except_columns) e (name)
           WHERE (r.definition -> 'former_names' ? e.name) IS NOT TRUE
              OR EXISTS (SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = r.target AND a.attname = e.name))
       END AS except_columns,
       s.projection, s.old_values, s.unchanged_updates,
       s.subject_column, pg_catalog.jsonb_object(s.header_names, s.header_columns) AS header_columns, s.version_column, s.dataschema,
       CASE WHEN s.split_key_changes THEN 'split' ELSE 'update' END AS on_key_change,
       CASE WHEN s.truncate_event IS NULL THEN 'error' ELSE 'event' END AS on_truncate,
       CASE WHEN r.definition -> 'warn_on_drift' = 'true' THEN 'warning' ELSE 'error' END AS on_drift, s.replicated,
       outbox.rule_state('capture', r.id, r.target, 1 + pg_catalog.num_nonnulls(s.insert_event, s.update_event, s.delete_event)
                                                      + CASE c.relkind WHEN 'p' THEN 1 ELSE 0 END) AS state, r.id
FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target,
     pg_catalog.jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
WHERE r.kind = 'capture' AND ((SELECT outbox.may_read_all('captures')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE'))
OFFSET 0;
COMMENT ON VIEW outbox.captures IS
'the captures. A producer sees those of its own tables';
COMMENT ON COLUMN outbox.captures.captured IS 'the captured table';
COMMENT ON COLUMN outbox.captures.name IS 'name of the capture: a table may have several';
COMMENT ON COLUMN outbox.captures.aggregate_type IS 'the aggregate type of the events';
COMMENT ON COLUMN outbox.captures.aggregate_id IS 'the columns that form the aggregate id';
COMMENT ON COLUMN outbox.captures.insert_event IS 'event type for INSERT; null: not captured';
COMMENT ON COLUMN outbox.captures.update_event IS 'event type for UPDATE; null: not captured';
COMMENT ON COLUMN outbox.captures.delete_event IS 'event type for DELETE; null: not captured';
COMMENT ON COLUMN outbox.captures.truncate_event IS 'event type for TRUNCATE; null: TRUNCATE is refused';
COMMENT ON COLUMN outbox.captures.condition IS 'the condition that a change must meet; null for all changes';
COMMENT ON COLUMN outbox.captures.changed IS 'an update is an event only if one of these columns differs';
COMMENT ON COLUMN outbox.captures.columns IS 'columns of the payload; null: all';
COMMENT ON COLUMN outbox.captures.except_columns IS 'columns that are not in the payload';
COMMENT ON COLUMN outbox.captures.projection IS 'the function that computes the events';
COMMENT ON COLUMN outbox.captures.old_values IS 'whether the payload has both the old and the new row';
COMMENT ON COLUMN outbox.captures.unchanged_updates IS 'whether an update that changes nothing is an event';
COMMENT ON COLUMN outbox.captures.subject_column IS 'column that has the subject';
COMMENT ON COLUMN outbox.captures.header_columns IS 'headers and the columns that have their values';
COMMENT ON COLUMN outbox.captures.version_column IS 'column that has aggregate_version';
COMMENT ON COLUMN outbox.captures.dataschema IS 'the URI of the payload''s schema';
COMMENT ON COLUMN outbox.captures.on_key_change IS
'what an update of the aggregate id creates: split (a delete and an insert event) or update';
COMMENT ON COLUMN outbox.captures.on_truncate IS 'what TRUNCATE causes: error or event';
COMMENT ON COLUMN outbox.captures.on_drift IS 'what a write raises after a named column was dropped: warning or error';
COMMENT ON COLUMN outbox.captures.replicated IS 'whether rows that come by logical replication make events';
COMMENT ON COLUMN outbox.captures.state IS
'the state of the triggers: enabled, enabled always, replica only, disabled, or triggers missing';
COMMENT ON COLUMN outbox.captures.id IS 'the number by which the triggers refer to the capture; a copy has the same';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('public', 'EXECUTE', 'trigger_definition', '1.1.0');
-- To capture a table of one's own is a way to enqueue. These run as their caller; rule_save() asks whose the table is.
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{capture, uncapture, capture_projection, capture_check, capture_has_truncate_event}'::name[]);
-- The functions are called from within the views with the rights of whoever reads them.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'captures'), ('monitor', 'EXECUTE', 'rule_state');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'rule_state', NULL, '1.2.0'),
    ('producer', 'SELECT', 'captures',
     '{captured, name, aggregate_type, aggregate_id, insert_event, update_event, delete_event, truncate_event,
       condition, changed, columns, except_columns, projection, old_values, unchanged_updates, subject_column,
       header_columns, version_column, dataschema, on_key_change, on_truncate, on_drift, replicated, state, id}',
     '1.2.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'money_locale', NULL, '1.2.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_condition', NULL, '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{capture_unseen_columns, projection_names_aggregates}'::name[]), '1.7.0';
