-- --------------------------------------------- the trigger of an adopted table
-- The kit borrows these functions.

-- What is done with a row once it is forwarded, as a statement for the rows that the condition means; NULL: nothing.
CREATE FUNCTION outbox.adoption_marking("table" regclass, mark text, condition text)
RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coalesce($2, '') = '' THEN NULL
                WHEN $2 = 'delete' THEN format('DELETE FROM %s r WHERE %s', $1, $3)
                ELSE format('UPDATE %s r SET %s WHERE %s', $1, $2, $3) END;
$$;
COMMENT ON FUNCTION outbox.adoption_marking(regclass, text, text) IS
'the statement that marks forwarded rows, as text; NULL: they stay as they are';
CALL outbox.fix_settings('outbox.adoption_marking');

-- A column counts if its name is a word of the expressions. The names are always quoted, because PL/pgSQL has keywords
-- that quote_ident() does not know.
CREATE FUNCTION outbox.adoption_named_columns("table" regclass, expressions text)
RETURNS TABLE (number smallint, name text, type name)
LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.attnum, '"' || spelling || '"', t.typname
    FROM pg_attribute a
    JOIN pg_type t ON t.oid = a.atttypid,
         replace(a.attname, '"', '""') spelling,
         -- Strings are left out, unless an escape, a dollar quote or a comment could hide where they end.
         (SELECT CASE WHEN $2 ~ E'\\\\''|[$][^$'' ]*[$]|--|/[*]' THEN $2
                      ELSE regexp_replace($2, '(("[^"]*")+)|''[^'']*''', E'\\1 ', 'g') END) code (words)
    WHERE a.attrelid = $1 AND a.attnum > 0
      AND code.words ~* (E'(^|\\W)' || regexp_replace(spelling, E'(\\W)', E'\\\\\\1', 'g') || E'($|\\W)');
$$;
COMMENT ON FUNCTION outbox.adoption_named_columns IS 'the columns that expressions over an adopted table name';

-- The select list has only the named columns, unless the row is used as a whole.
CREATE FUNCTION outbox.adoption_columns("table" regclass, expressions text)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN count(*) = 0 OR $2 ~* E'(^|[^\\w"])(r|"r")($|[^\\w".]|[.]\\s*([*]|to_json|row_to_json))'
                THEN 'NEW.*'
                ELSE string_agg(format('NEW.%1$s AS %1$s', c.name), ', ' ORDER BY c.number) END
    FROM outbox.adoption_named_columns($1, $2) c;
$$;
COMMENT ON FUNCTION outbox.adoption_columns(regclass, text) IS
'the columns of NEW that expressions over an adopted table name, as a select list';

-- adopt_health.sql reads the table's name from the body's first comparison, and each "NEW.name::type AS" after the
-- body's last comment. A text column that only the call reads, and only through a cast to text, has the type
-- anyelement there.
CREATE FUNCTION outbox.adoption_body("table" regclass, call text, condition text, mark text)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    -- A call has these words even if it does not use the table's columns of the same names.
    own_words CONSTANT text := '[( ](payload(_text|_bytes){0,1}|aggregate_(type|id)|event_(type|id)|occurred_at|'
                               'not_before|headers|content_type|subject) => |NULL, NULL[)][)][.]headers::jsonb';
    cast_to_text CONSTANT text := '[( ]([(](("[^"]*")+|[a-z0-9_]+)[)]|("[^"]*")+|[a-z0-9_]+)::text';
    arguments text := regexp_replace(call, own_words, ' ', 'g');
    clauses text := condition;
    columns text := outbox.adoption_columns("table", arguments || ' ' || condition);
    used text;
    key text;
    copied_key text;
    marking text;
    copied_marking text;
BEGIN
    IF mark <> '' THEN
        SELECT string_agg(format('r.%1$I = NEW.%1$I', a.attname), ' AND '),
               string_agg(format('r.%1$I = ($1).%1$I', a.attname), ' AND ') INTO key, copied_key
        FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
        WHERE i.indrelid = "table" AND i.indisprimary;
        IF key IS NULL THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no primary key', "table"),
                HINT = 'Add a primary key, or pass mark => '''' to leave forwarded rows unchanged.';
        END IF;
        marking := format('IF FOUND THEN %s; END IF;', outbox.adoption_marking("table", mark, key));
        copied_marking := format('IF outbox_rows > 0 THEN EXECUTE %L || outbox_table || %L USING NEW; END IF;',
            CASE mark WHEN 'delete' THEN 'DELETE FROM ' ELSE 'UPDATE ' END,
            ' r' || CASE mark WHEN 'delete' THEN '' ELSE ' SET ' || mark END || ' WHERE ' || copied_key);
        clauses := concat_ws(' ', condition, mark, key);
    END IF;
    SELECT string_agg(format('NEW.%1$s::%2$I AS %1$s', c.name,
                             CASE WHEN c.type IN ('text', 'varchar') AND typed.name IS NULL THEN 'anyelement'
                                  ELSE c.type END), ', ' ORDER BY c.number) INTO used
    FROM outbox.adoption_named_columns("table", arguments || ' ' || clauses) c
    LEFT JOIN outbox.adoption_named_columns(
        "table", regexp_replace(arguments, cast_to_text, ' ', 'g') || ' ' || clauses) typed ON typed.number = c.number;
    RETURN format($body$#variable_conflict use_column
DECLARE
    outbox_table text := TG_RELID::regclass;
    outbox_rows bigint;
BEGIN
    -- A partition may have the trigger from an ancestor.
    IF outbox_table <> %1$L THEN
        -- pg_restore -j can create that trigger before it truncates and fills a partition that it has created.
        IF current_setting('row_security') = 'off' AND current_setting('application_name') = 'pg_restore'
           AND pg_partition_root(TG_RELID) <> TG_RELID
           AND (SELECT c.xmin = pg_current_xact_id()::xid FROM pg_class c WHERE c.oid = TG_RELID) THEN
            RETURN NULL;
        END IF;
        outbox_table := coalesce((SELECT a.relid FROM pg_partition_ancestors(TG_RELID) a
                                  WHERE (SELECT t.tgparentid = 0 FROM pg_trigger t
                                         WHERE t.tgrelid = a.relid AND t.tgname = TG_NAME)), TG_RELID::regclass);
    END IF;
    IF outbox_table = %1$L THEN
        -- Because this statement names the table, it is planned again when a column changes its type.
        PERFORM %2$s FROM (SELECT %3$s) r WHERE (%4$s) AND %1$L::regclass IS NOT NULL;
        %5$s
        RETURN NULL;
    END IF;
    -- The trigger was copied to another table, or the table was renamed. No plan can be kept for that table.
    IF NOT pg_has_role((SELECT c.relowner FROM pg_class c WHERE c.oid = TG_RELID), current_user, 'MEMBER') THEN
        RAISE insufficient_privilege USING MESSAGE = format('table %%s was not adopted by its owner', outbox_table),
            HINT = 'Drop the trigger, and call outbox.adopt() as the owner.';
    END IF;
    EXECUTE %6$L USING NEW;
    GET DIAGNOSTICS outbox_rows = ROW_COUNT;
    %7$s
    RETURN NULL;
    -- This never runs. It records for outbox.health() which columns are used, and their types at the adoption.
    PERFORM %8$s;
END$body$, "table", call, columns, condition, marking,
        format('SELECT %s FROM (SELECT %s) r WHERE %s',
               call, regexp_replace(columns, '(^|, )NEW[.]', E'\\1($1).', 'g'), condition),
        copied_marking, coalesce(used, 'NULL'));
END $$;
COMMENT ON FUNCTION outbox.adoption_body IS 'the body of the trigger function of outbox.adopt()';
CALL outbox.fix_settings('outbox.adoption_body');

-- The trigger and its function. They belong to who adopts, and writers need no right on anything of outbox.
CREATE FUNCTION outbox.adoption_install("table" regclass, call text, condition text, mark text, note text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    function_name text;
    taken integer := 0;
    propagation text := nullif(current_setting('citus.enable_ddl_propagation', true), '');
    -- The trigger gets the fixed settings of this function, so its events don't depend on the writer.
    settings text := (SELECT string_agg(format('SET %s FROM CURRENT', split_part(c, '=', 1)), ' ')
                      FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = 'outbox.adoption_install'::regproc);
BEGIN
    PERFORM outbox.lock_table("table", 'EXCLUSIVE');
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    -- A table that was swapped, copied or dropped may have left its function behind.
    LOOP
        SELECT format('%I.%I', n.nspname, concat('outbox_adopted_', nullif(taken, 0) || '_', c.relname)::name)
        INTO function_name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = "table";
        EXIT WHEN to_regprocedure(function_name || '()') IS NULL;
        taken := taken + 1;
    END LOOP;
    -- Citus would copy the function to its workers, and then refuse to let it depend on the extension.
    PERFORM set_config('citus.enable_ddl_propagation', 'off', true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER %s AS %L',
                   function_name, settings, outbox.adoption_body("table", call, condition, mark));
    EXECUTE format('REVOKE ALL ON FUNCTION %s() FROM PUBLIC', function_name);
    -- Without the extension no row could be written: DROP EXTENSION is refused, or with CASCADE ends the adoption.
    -- The kit has this function too.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'outbox') THEN
        EXECUTE format('ALTER FUNCTION %s() DEPENDS ON EXTENSION outbox', function_name);
    END IF;
    PERFORM set_config('citus.enable_ddl_propagation', propagation, true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE TRIGGER outbox_adopted AFTER INSERT ON %s FOR EACH ROW EXECUTE FUNCTION %s()',
                   "table", function_name);
    EXECUTE format('COMMENT ON TRIGGER outbox_adopted ON %s IS %L', "table", note);
    PERFORM outbox.protect_table("table");
END $$;
COMMENT ON FUNCTION outbox.adoption_install(regclass, text, text, text, text) IS
'makes the trigger of outbox.adopt() and its function, with the rights of the caller;
note: the trigger''s comment, which outbox.adoptions reads';
CALL outbox.fix_settings('outbox.adoption_install');

-- They run as their caller.
INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{adoption_marking, adoption_columns, adoption_install}'::name[]);
-- These are public, because a role may have got its privileges by hand under an earlier release.
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_named_columns, adoption_body}'::name[]), '1.6.0';
