-- ------------------- a migration leaves each capture fit for its table, or fails

-- A write cannot notice a table that has no trigger. So the tables that a transaction has created or altered are
-- judged at its commit, and a migration may take several statements.
--
-- A capture follows a renamed column or table, but the application goes by names. They part when something else takes
-- the former name. So each rename adds an entry to the definition's left_names: a use, a space, and the former name.
-- The use is one of those of outbox.capture_reads(), or "relation" for the table's qualified name. Definitions from
-- before 2.1.0 have "table", with a name in the table's own schema.
-- A rename back to a former name counts too, because that is how a migration undoes a swap.

-- Each dump begins with these two settings.
CREATE FUNCTION outbox.is_restore() RETURNS boolean LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT current_setting('check_function_bodies')::boolean AND NOT current_setting('row_security')::boolean
           AND current_setting('application_name') IN ('pg_restore', 'psql');
END $$;
COMMENT ON FUNCTION outbox.is_restore IS 'whether the session restores a dump';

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

-- ------------------------------------------------ what a migration has done

CREATE FUNCTION outbox.capture_amend(rule outbox.rules, amendment jsonb)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
    PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
    PERFORM outbox.rule_write(rule.carrier, rule.id, rule.definition || amendment);
END $$;
COMMENT ON FUNCTION outbox.capture_amend IS 'adds keys to the definition of a capture, or replaces them';

CREATE FUNCTION outbox.capture_leave_name(rule outbox.rules, uses text[], old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_amend(rule, jsonb_build_object('left_names', ARRAY(
        SELECT jsonb_array_elements_text(rule.definition -> 'left_names')
        UNION
        SELECT use || ' ' || old_name FROM unnest(uses) use
        ORDER BY 1)));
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

CREATE FUNCTION outbox.capture_move_table(relid oid, old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_leave_name(r, '{relation}', old_name)
    FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = relid;
END $$;
COMMENT ON FUNCTION outbox.capture_move_table IS 'lets the captures of a renamed or moved table record its former name';

-- An aggregate id may span several rows on purpose. So it must stay unique only if it was.
CREATE FUNCTION outbox.capture_drop_key(relid oid, key_columns text[])
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_amend(r, '{"was_unique": true}')
    FROM outbox.rules r
    WHERE r.kind = 'capture' AND r.target = relid AND r.definition -> 'key_columns' ?& key_columns;
END $$;
COMMENT ON FUNCTION outbox.capture_drop_key IS 'lets captures record that a dropped key kept their aggregate id unique';

-- ------------------------------------------------------------ the judgement

CREATE FUNCTION outbox.key_is_outgrown(target regclass, key_columns text[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT bool_or(i.indisprimary) AND NOT bool_or((i.indkey::int2[])[0:i.indnkeyatts - 1] <@ ARRAY(
        SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = $1 AND a.attname = ANY ($2)))
    FROM pg_index i WHERE i.indrelid = $1 AND i.indisunique AND i.indpred IS NULL
$$;
COMMENT ON FUNCTION outbox.key_is_outgrown IS
'whether a table has a primary key, but no unique index within these columns';

CREATE FUNCTION outbox.name_takers(target regclass, definition jsonb) RETURNS SETOF regclass
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT DISTINCT c.oid::regclass
    FROM jsonb_array_elements_text(definition -> 'left_names') entry,
         substr(entry, strpos(entry, ' ') + 1) name,
         to_regclass(CASE split_part(entry, ' ', 1)
             WHEN 'relation' THEN name
             WHEN 'table' THEN (SELECT format('%s.%I', t.relnamespace::regnamespace, name)
                                FROM pg_class t WHERE t.oid = target) END) taker
    JOIN pg_class c ON c.oid = taker
    WHERE c.oid <> target AND c.relkind IN ('r', 'p');
-- Producers can write a definition by hand, and no mistake of theirs may fail the migrations of others.
EXCEPTION WHEN syntax_error_or_access_rule_violation OR feature_not_supported THEN
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.name_takers IS 'the tables that have a former name of a captured table';

CREATE FUNCTION outbox.capture_misfits(rule outbox.rules, OUT problem text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    again CONSTANT text := 'Call outbox.capture() again, with the arguments that outbox.captures shows. ';
    key_columns text[] := ARRAY(SELECT jsonb_array_elements_text(rule.definition -> 'key_columns'));
BEGIN
    RETURN QUERY
    WITH reads AS MATERIALIZED (SELECT * FROM outbox.capture_reads(rule.target, rule.id, rule.definition))
    SELECT format('another table is now called %s, and makes no events', t),
           format('Note the arguments that outbox.captures shows. If the application goes on writing to %1$s, call '
                  'outbox.capture() with them for that table again. If %3$s replaces it, run '
                  'SELECT outbox.uncapture(%1$L, %2$L); and call outbox.capture() with them for %3$s.',
                  rule.target, rule.name, t)
    FROM outbox.name_takers(rule.target, rule.definition) t
    WHERE NOT EXISTS (SELECT FROM outbox.rules r
                      WHERE r.kind = 'capture' AND r.name = rule.name AND r.target = coalesce(pg_partition_root(t), t))
    UNION ALL
    SELECT format('its child table %s makes no events', i.inhrelid::regclass),
           'Call outbox.capture() for the child too, with the arguments that outbox.captures shows for its parent. '
           'If its rows are to make no events, add condition => ''false''.'
    FROM pg_inherits i
    WHERE i.inhparent = rule.target
      AND (SELECT c.relkind = 'r' AND NOT c.relispartition AND c.relpersistence <> 't'
           FROM pg_class c WHERE c.oid = i.inhrelid)
      -- TimescaleDB copies the row triggers to each chunk.
      AND NOT EXISTS (SELECT FROM pg_trigger g
                      WHERE g.tgrelid = i.inhrelid AND g.tgfoid = 'outbox.capture_row'::regproc OFFSET 0)
    UNION ALL
    SELECT DISTINCT format('it has followed a renamed column, and another one is now called "%s"', a.attname),
           concat(CASE WHEN rule.definition ? 'projection' THEN 'Create the projection again. ' END,
                  again, 'Name the column that the application writes, and leave except_columns as it is.')
    FROM jsonb_array_elements_text(rule.definition -> 'left_names') entry, split_part(entry, ' ', 1) use
    JOIN pg_attribute a ON a.attrelid = rule.target
    WHERE a.attname = substr(entry, strpos(entry, ' ') + 1) AND use NOT IN ('relation', 'table')
      AND NOT EXISTS (SELECT FROM reads r WHERE r.use = use.use AND r.name = a.attname)
    UNION ALL
    SELECT format('its aggregate id %s no longer identifies a row', key_columns),
           again || 'Leave out aggregate_id to use the primary key, or give it to keep the present ids.'
    WHERE rule.definition ? 'was_unique' AND outbox.key_is_outgrown(rule.target, key_columns)
    UNION ALL
    SELECT format('triggers do not get the value of the virtual column "%s"', v),
           again || 'Leave that column out, with except_columns or columns. Or make it a stored column.'
    FROM outbox.rule_virtual_column(rule.target, rule.definition) v WHERE v IS NOT NULL;
END $$;
COMMENT ON FUNCTION outbox.capture_misfits IS
'the ways in which rows would commit without the events of a capture, or with wrong ones';

CREATE FUNCTION outbox.refuse_misfits(changed oid[])
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    related oid[] := changed || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = ANY (changed));
    rule outbox.rules;
    misfit record;
BEGIN
    -- Reading all definitions would slow down the migrations of other tables.
    FOR rule IN
        SELECT 'capture', t.id, t.target, d ->> 'name', d, t.oid
        FROM (SELECT * FROM outbox.rule_triggers t
              WHERE t.kind = 'capture' AND (t.target = ANY (related) OR position('left_names' IN t.arguments) > 0)
              OFFSET 0) t,
             outbox.rule_definition(t.arguments) d
        WHERE d IS NOT NULL
          AND (t.target = ANY (related) OR ARRAY(SELECT outbox.name_takers(t.target, d)::oid) && changed)
    LOOP
        FOR misfit IN SELECT * FROM outbox.capture_misfits(rule) LOOP
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('capture "%s" no longer fits table %s: %s', rule.name, rule.target, misfit.problem),
                DETAIL = 'This is checked at the commit, so add the remedy to the same transaction.',
                HINT = misfit.remedy;
        END LOOP;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.refuse_misfits IS 'fails if a capture does not fit after these tables were created or altered';

CREATE FUNCTION outbox.check_fit_at_commit(relid oid) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_check_fit_at_commit';
COMMENT ON FUNCTION outbox.check_fit_at_commit IS 'lets outbox.refuse_misfits() judge this table before the commit';

-- Because it is STABLE, its queries see the catalog as it was when the command began. A regclass has the present name.
CREATE FUNCTION outbox.follow_tables()
RETURNS event_trigger LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    tables oid[];
BEGIN
    IF outbox.is_restore() THEN
        RETURN;
    ELSIF TG_TAG IN ('CREATE TRIGGER', 'ALTER TRIGGER') THEN
        PERFORM outbox.capture_precede(d.objid) FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'trigger';
        RETURN;
    ELSIF TG_TAG = 'ALTER SCHEMA' THEN
        tables := ARRAY(SELECT c.oid FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON c.relnamespace = d.objid
                        WHERE c.relkind IN ('r', 'p'));
    ELSE
        tables := ARRAY(SELECT d.objid FROM pg_event_trigger_ddl_commands() d
                        WHERE d.object_type IN ('table', 'table column') AND d.schema_name <> 'pg_temp');
    END IF;
    PERFORM outbox.check_fit_at_commit(t) FROM unnest(tables) t;
    IF starts_with(TG_TAG, 'ALTER') THEN
        PERFORM outbox.capture_move_table(c.oid, former)
        FROM pg_class c, format('%I.%I', (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace), c.relname) former
        WHERE c.oid = ANY (tables) AND c.relhastriggers AND former <> c.oid::regclass::text;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.follow_tables() IS
'event trigger: records the former names of captured tables, and has changed tables judged at the commit';
-- ALTER INDEX can rename a table too.
CREATE EVENT TRIGGER outbox_follow_tables ON ddl_command_end
    WHEN TAG IN ('CREATE SCHEMA', 'CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE TRIGGER',
                 'ALTER SCHEMA', 'ALTER TABLE', 'ALTER INDEX', 'ALTER TRIGGER')
    EXECUTE FUNCTION outbox.follow_tables();
ALTER EVENT TRIGGER outbox_follow_tables ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_tables IS 'refuses a migration after which a capture would miss changes';
