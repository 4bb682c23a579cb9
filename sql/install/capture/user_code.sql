-- ---------------------------------------- the user's code that a capture runs

CREATE FUNCTION outbox.capture_code(target regclass, rule_id bigint, definition jsonb)
RETURNS TABLE (use text, class oid, object oid)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'condition', g.tableoid, g.oid
    FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid AND g.tgqual IS NOT NULL
    WHERE t.kind = 'capture' AND t.target = $1 AND t.id = rule_id
    UNION ALL
    SELECT 'projection', p.tableoid, p.oid
    FROM pg_class c
    JOIN pg_proc p ON p.pronargs = 3 AND p.proargtypes[0] = 'text'::regtype
                  AND p.proargtypes[1] = c.reltype AND p.proargtypes[2] = c.reltype
    JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE c.oid = $1 AND definition ? 'projection'
      AND format('%I.%I', n.nspname, p.proname) = definition ->> 'projection'
$$;
COMMENT ON FUNCTION outbox.capture_code IS
'the triggers with a capture''s condition, and its projection, as pg_depend identifies them';
CALL outbox.fix_settings('outbox.capture_code');

CREATE FUNCTION outbox.json_casts(column_type oid)
RETURNS SETOF oid LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE parts (type) AS (
        SELECT column_type
        UNION
        SELECT coalesce(f.atttypid, nullif(t.typbasetype, 0), t.typelem)
        FROM parts p JOIN pg_type t ON t.oid = p.type LEFT JOIN pg_attribute f ON f.attrelid = t.typrelid)
    SELECT k.castfunc FROM parts p JOIN pg_cast k ON k.castsource = p.type
    WHERE k.casttarget = 'json'::regtype AND k.castmethod = 'f'
$$;
COMMENT ON FUNCTION outbox.json_casts IS 'the functions that cast a type, or its elements and fields, to json';

-- PostgreSQL records what a condition, an operator or a SQL-standard body calls, but not what other bodies do.
CREATE FUNCTION outbox.capture_functions(rule outbox.rules)
RETURNS SETOF oid LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE called (class, object) AS (
        SELECT c.class, c.object FROM outbox.capture_code(rule.target, rule.id, rule.definition) c
        UNION
        SELECT 'pg_proc'::regclass, outbox.json_casts(a.atttypid)
        FROM pg_attribute a
        WHERE a.attrelid = rule.target AND a.atttypid >= 16384
          AND (rule.definition ? 'projection'
               OR a.attname IN (SELECT outbox.capture_columns(rule.target, rule.definition)))
        UNION
        SELECT d.refclassid, d.refobjid
        FROM called c JOIN pg_depend d ON d.classid = c.class AND d.objid = c.object
        WHERE d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))
    SELECT c.object FROM called c WHERE c.class = 'pg_proc'::regclass
$$;
COMMENT ON FUNCTION outbox.capture_functions IS 'the functions that a capture is known to call';

CREATE FUNCTION outbox.own_search_path(function oid)
RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT coalesce(replace(item[1], '""', '"'), lower(item[2] COLLATE "C"))
                 FROM regexp_matches(o.option_value, '"((?:[^"]|"")*)"|([^",[:space:]]+)', 'g') item)
    FROM pg_proc p, pg_options_to_table(p.proconfig) o
    WHERE p.oid = function AND o.option_name = 'search_path'
$$;
COMMENT ON FUNCTION outbox.own_search_path IS 'the schemas in a function''s SET search_path; null if it sets none';

CREATE FUNCTION outbox.lint_search_paths(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT r.target::text,
           format('capture "%s" calls %s, whose search_path does not end with pg_temp', r.name, f.name),
           'A writer''s temporary table or type can hide one that the function uses, and decide what is published.',
           format('ALTER FUNCTION %s SET search_path = %spg_temp;', f.name,
                  (SELECT string_agg(quote_ident(s) || ', ', '') FROM unnest(path) s WHERE s NOT IN ('', 'pg_temp'))),
           'warning'
    FROM outbox.rules r,
         outbox.capture_functions(r) called JOIN outbox.lint_functions f ON f.oid = called,
         outbox.own_search_path(called) path
    WHERE r.kind = 'capture' AND array_position(path, 'pg_temp') IS DISTINCT FROM cardinality(path);
END $$;
COMMENT ON FUNCTION outbox.lint_search_paths() IS
'part of outbox.lint(): functions of captures that look among the writer''s temporary objects first';
