-- ------------------------ captures that work, but may not do what is expected

-- src/capture/capture_copy.c has the same rule of what a whole copy is.
CREATE FUNCTION outbox.lint_copies(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    WITH captures AS (
        SELECT c.captured, c.name, c.aggregate_type, c.aggregate_id, c.changed,
               c.insert_event, c.update_event, c.delete_event,
               jsonb_strip_nulls(jsonb_build_object(
                   'subject_column', c.subject_column, 'header_columns', c.header_columns,
                   'version_column', c.version_column, 'dataschema', c.dataschema, 'truncate_event', c.truncate_event,
                   'old_values', nullif(c.old_values, false), 'replicated', nullif(c.replicated, false),
                   'unchanged_updates', nullif(c.unchanged_updates, false), 'on_drift', nullif(c.on_drift, 'warning'),
                   'on_key_change', nullif(c.on_key_change, 'split'))) AS options,
               num_nulls(c.insert_event, c.update_event, c.delete_event) = 0 AS has_all_operations,
               c.columns IS NULL AND c.except_columns IS NULL AS has_all_columns,
               -- Printing the condition would wait for a lock on the captured table.
               EXISTS (SELECT FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid
                       WHERE t.kind = 'capture' AND t.id = c.id AND t.target = c.captured
                         AND g.tgqual IS NOT NULL) AS has_condition,
               ARRAY(SELECT a.attname FROM pg_attribute a
                     WHERE a.attrelid = c.captured AND a.attnum > 0 AND NOT a.attisdropped
                       AND (a.attname = ANY (c.columns) AND a.attname <> ALL (c.except_columns)) IS NOT FALSE
                     ORDER BY a.attnum) AS payload
        FROM outbox.captures c
        WHERE c.projection IS NULL),
    copies AS (
        SELECT c.captured, c.aggregate_type, c.aggregate_id, c.payload FROM captures c
        WHERE c.has_all_operations AND NOT c.has_condition
        UNION
        SELECT c.captured, c.aggregate_type, c.aggregate_id, c.payload FROM captures c
        WHERE NOT c.has_condition AND c.changed IS NULL
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id, c.payload
        HAVING count(c.insert_event) > 0 AND count(c.update_event) > 0 AND count(c.delete_event) > 0),
    uncorrected AS (
        SELECT * FROM captures c
        WHERE NOT EXISTS (SELECT FROM copies w
                          WHERE w.captured = c.captured AND w.aggregate_type = c.aggregate_type
                            AND w.aggregate_id = c.aggregate_id AND w.payload @> c.payload)),
    -- The new capture publishes the columns that any of the old ones does, and takes each option from one of them.
    arguments AS (
        SELECT c.captured, c.aggregate_type, c.aggregate_id, o.key, min(o.value) AS value
        FROM uncorrected c, jsonb_each_text(c.options || jsonb_build_object('name', c.name)) o
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id, o.key
        UNION ALL
        SELECT c.captured, c.aggregate_type, c.aggregate_id, 'columns',
               array_remove(array_agg(DISTINCT p.name), NULL)::text
        FROM uncorrected c LEFT JOIN LATERAL unnest(c.payload) p (name) ON true
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id
        HAVING NOT bool_or(c.has_all_columns))
    SELECT f.captured::text,
           'has AFTER triggers, and captures that are no whole copy: '
               || string_agg(format('"%s"', f.name), ', ' ORDER BY f.name),
           'They get no corrections. If a trigger changes the table, a row''s last event can show an earlier state.',
           CASE WHEN (f.captured, f.aggregate_type, f.aggregate_id)
                     IN (SELECT w.captured, w.aggregate_type, w.aggregate_id FROM copies w)
           THEN 'Business events need nothing. If a consumer keeps a copy from these captures, add their columns to '
                'the table''s whole copy, and let it read that.'
           ELSE format(
                  'Business events need nothing. If a consumer keeps a copy from these captures, replace them with one '
                  'that has no filter and the default event types. Omit uncapture() for those of business events: '
                  'SELECT %s, outbox.capture(%L, %L, %L, %s);',
                  string_agg(format('outbox.uncapture(%L, %L)', f.captured, f.name), ', ' ORDER BY f.name),
                  f.captured, f.aggregate_type, f.aggregate_id,
                  (SELECT string_agg(format('%s => %L', a.key, a.value), ', ' ORDER BY a.key) FROM arguments a
                   WHERE a.captured = f.captured AND a.aggregate_type = f.aggregate_type
                     AND a.aggregate_id = f.aggregate_id))
           END,
           'info'
    FROM uncorrected f
    -- The low two bits of tgtype are ROW and BEFORE.
    WHERE EXISTS (SELECT FROM outbox.rule_tables(f.captured) t (relid) JOIN pg_trigger g ON g.tgrelid = t.relid
                  WHERE g.tgtype & 3 = 1 AND NOT g.tgisinternal AND NOT starts_with(g.tgname, 'outbox_'))
    GROUP BY f.captured, f.aggregate_type, f.aggregate_id;
END $$;
COMMENT ON FUNCTION outbox.lint_copies() IS
'part of outbox.lint(): captures that get no corrections, on tables whose triggers may need them';

CREATE FUNCTION outbox.lint_projections(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT c.captured::text, format('capture "%s" has the VOLATILE projection %s', c.name, c.projection),
           'It runs under the lock of the row''s aggregate, so even a write without an event can wait or deadlock.',
           format('If it has no side effects, and other rows never decide whether it makes an event: '
                  'ALTER FUNCTION %s STABLE;', p.oid::regprocedure), 'info'
    FROM outbox.captures c JOIN pg_class t ON t.oid = c.captured
         JOIN pg_proc p ON p.pronargs = 3 AND p.proargtypes[0] = 'text'::regtype
                       AND p.proargtypes[1] = t.reltype AND p.proargtypes[2] = t.reltype
         JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE format('%I.%I', n.nspname, p.proname) = c.projection AND p.provolatile = 'v';
END $$;
COMMENT ON FUNCTION outbox.lint_projections() IS 'part of outbox.lint(): projections that make writers wait';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lint_copies, lint_projections}'::name[]), '1.4.0';
