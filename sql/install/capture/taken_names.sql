-- --------------------------- columns and tables that a migration has replaced

-- A capture follows a renamed column or table, but the application goes by names. They part when something else takes
-- the former name. So each rename adds an entry to the definition's left_names: a use, a space, and the former name.
-- The use is "table", or one of those of outbox.capture_reads().
-- A rename back to a former name counts too, because that is how a migration undoes a swap.

CREATE FUNCTION outbox.capture_reads(target regclass, rule_id bigint, definition jsonb)
RETURNS TABLE (use text, name text) LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT k.key, c.name #>> '{}'
    FROM unnest('{key_columns, columns, changed_columns, header_columns, subject_column, version_column}'::text[])
             k (key),
         jsonb_path_query(definition -> k.key, 'lax $[*]') c (name)
    UNION
    SELECT c.use, a.attname
    FROM outbox.capture_code(target, rule_id, definition) c
    JOIN pg_depend d ON d.classid = c.class AND d.objid = c.object
    JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
    WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = target
$$;
COMMENT ON FUNCTION outbox.capture_reads IS
'the columns that a capture follows through renames. Each use is a key of the definition, "condition" or "projection"';

-- Replacing a trigger can fail, for example with pending deferred triggers. No migration may fail for this record.
CREATE FUNCTION outbox.capture_leave_name(rule outbox.rules, uses text[], old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
    PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
    PERFORM outbox.rule_write(rule.carrier, rule.id, rule.definition || jsonb_build_object('left_names', ARRAY(
        SELECT jsonb_array_elements_text(rule.definition -> 'left_names')
        UNION
        SELECT use || ' ' || old_name FROM unnest(uses) use
        ORDER BY 1)));
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'capture "%" of table % could not record the former name "%"', rule.name, rule.target, old_name
        USING DETAIL = format('The cause is: %s.', SQLERRM),
              HINT = 'If another column or table takes that name, outbox.health() will not warn. '
                     'See docs/schema-migrations.md, "Changing a captured table".';
END $$;
COMMENT ON FUNCTION outbox.capture_leave_name IS 'records in a capture''s definition that a rename has left a name';

-- The definitions still have the old name when this runs. PostgreSQL has already renamed the column for the code.
CREATE FUNCTION outbox.capture_rename_column(tables regclass[], old_name text, new_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule outbox.rules;
    uses text[];
BEGIN
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = ANY (tables) LOOP
        SELECT array_agg(c.use) INTO uses FROM outbox.capture_reads(rule.target, rule.id, rule.definition) c
        WHERE c.name = CASE WHEN c.use IN ('condition', 'projection') THEN new_name ELSE old_name END;
        IF uses IS NOT NULL THEN
            PERFORM outbox.capture_leave_name(rule, uses, old_name);
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.capture_rename_column IS 'lets the captures that read a column record its former name';

CREATE FUNCTION outbox.capture_rename_table(old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relid oid := (SELECT min(d.objid) FROM pg_event_trigger_ddl_commands() d WHERE d.classid = 'pg_class'::regclass);
    rule  outbox.rules;
BEGIN
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = relid LOOP
        PERFORM outbox.capture_leave_name(rule, '{table}', old_name);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.capture_rename_table IS
'for the event trigger: lets the captures of a renamed table record its former name';

CREATE FUNCTION outbox.taken_names(tables regclass[] DEFAULT NULL)
RETURNS TABLE (captured regclass, column_name name, problem text, reason text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    refill    CONSTANT text := ' If rows have changed since, empty the consumer''s copy and call outbox.backfill(), '
                               'with the capture''s name, and with a WHERE condition if only some rows may be sent.';
    otherwise CONSTANT text := ' If nothing was replaced, end this warning by calling outbox.capture() '
                               'with exactly the arguments in outbox.captures.';
BEGIN
    RETURN QUERY
    WITH left_names AS (
        SELECT t.target, t.id, definition, definition ->> 'name' AS capture,
               split_part(entry, ' ', 1) AS use, substr(entry, strpos(entry, ' ') + 1)::name AS name
        FROM outbox.rule_triggers t,
             outbox.rule_definition(t.arguments) definition,
             jsonb_array_elements_text(definition -> 'left_names') entry
        -- Reading all definitions would slow outbox.health() down.
        WHERE position('left_names' IN t.arguments) > 0 AND (tables IS NULL OR t.target = ANY (tables))),
    columns AS MATERIALIZED (
        SELECT n.* FROM left_names n JOIN pg_attribute a ON a.attrelid = n.target AND a.attname = n.name
        WHERE n.use <> 'table')
    SELECT n.target, n.name,
           format('capture "%s" has followed a renamed column, and another one is now called "%s"', n.capture, n.name),
           'If the application writes the new column, events are missing or wrong.',
           format('If the application now writes "%s", ', n.name)
               -- A call of outbox.capture() ends all warnings of its capture, so this step is part of each.
               || CASE WHEN n.definition ? 'projection' THEN 'create the projection again for that column. Then '
                       ELSE '' END
               || format('call outbox.capture() with the arguments in outbox.captures, '
                         'but name "%s" instead of the renamed column. Leave except_columns as it is.', n.name)
               || refill || otherwise
    FROM columns n
    WHERE NOT EXISTS (SELECT FROM outbox.capture_reads(n.target, n.id, n.definition) c
                      WHERE c.use = n.use AND c.name = n.name)
    UNION
    SELECT n.target, NULL,
           format('capture "%s" has followed this table''s rename, and another table is now called %s',
                  n.capture, successor.oid::regclass),
           'It does not cover the new table. Emptying the old one would delete live rows from a consumer''s copy.',
           format('Only if the application now writes %s instead of this table, call outbox.capture() for it with the '
                  'arguments in outbox.captures, and then run, as role %s, SELECT outbox.uncapture(%L, %L);',
                  successor.oid::regclass, c.relowner::regrole, n.target, n.capture) || refill || otherwise
    FROM left_names n
    JOIN pg_class c ON c.oid = n.target
    JOIN pg_class successor ON successor.relname = n.name AND successor.relnamespace = c.relnamespace
    WHERE n.use = 'table' AND successor.oid <> c.oid AND successor.relkind IN ('r', 'p');
END $$;
COMMENT ON FUNCTION outbox.taken_names IS
'the captures that have followed a rename, after which another column or table has taken the former name';

CREATE FUNCTION outbox.warn_of_taken_name(tables regclass[], new_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    taken record;
BEGIN
    FOR taken IN SELECT * FROM outbox.taken_names(tables) t WHERE t.column_name = new_name LOOP
        RAISE WARNING 'table %: %', taken.captured, taken.problem USING DETAIL = taken.reason, HINT = taken.remedy;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.warn_of_taken_name IS 'warns a migration that gives a column a name that a capture has left';

CREATE FUNCTION outbox.taken_name_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.rule_triggers t WHERE position('left_names' IN t.arguments) > 0) THEN
        RETURN QUERY SELECT 'capture_outdated', t.captured || ': ' || t.problem, t.remedy FROM outbox.taken_names() t;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.taken_name_findings() IS 'outbox.taken_names(), for outbox.health()';
CALL outbox.declare_reason('capture_outdated', 'warning', found_by => 'outbox.taken_name_findings',
    section => 'Captured column or table replaced',
    meaning => 'another column or table has taken a name that a capture read', remedy => 'See outbox.lint().');
