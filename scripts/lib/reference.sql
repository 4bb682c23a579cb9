-- Prints what the catalog says of the extension or the kit, as one JSON object for scripts/reference.
\pset format unaligned
\pset tuples_only on
SET search_path = pg_catalog;
SET client_min_messages = warning;

-- A comment or description as a sentence.
CREATE FUNCTION pg_temp.sentence(words text) RETURNS text LANGUAGE sql AS
$$ SELECT upper(left(words, 1)) || substr(words, 2) || CASE WHEN words ~ '[.!?]$' THEN '' ELSE '.' END $$;
-- Text in a table.
CREATE FUNCTION pg_temp.cell(words text) RETURNS text LANGUAGE sql AS $$ SELECT replace(words, '|', '\|') $$;
-- A type as people write it.
CREATE FUNCTION pg_temp.type_name(type oid) RETURNS text LANGUAGE sql AS
$$ SELECT replace(format_type(type, NULL), 'timestamp with time zone', 'timestamptz') $$;

-- Numbers with the largest unit that shows all of them.
CREATE FUNCTION pg_temp.amount(number text, unit text) RETURNS text LANGUAGE sql AS $$
    SELECT coalesce((SELECT format('`%s%s`', n / u.size, u.name)
                     FROM (SELECT CASE WHEN number ~ '^[0-9]+$' THEN number::bigint END AS n) x, (VALUES
                         ('ms', 'd', 86400000), ('ms', 'h', 3600000), ('ms', 'min', 60000), ('ms', 's', 1000), ('ms', 'ms', 1),
                         ('s', 'd', 86400), ('s', 'h', 3600), ('s', 'min', 60), ('s', 's', 1),
                         ('kB', 'GB', 1048576), ('kB', 'MB', 1024), ('kB', 'kB', 1), ('B', 'MB', 1048576), ('B', 'kB', 1024), ('B', 'B', 1)
                     ) u (of, name, size)
                     WHERE u.of = unit AND n > 0 AND n % u.size = 0 ORDER BY u.size DESC LIMIT 1),
                    '`' || number || '`') $$;

CREATE FUNCTION pg_temp.range_of(s pg_settings) RETURNS text LANGUAGE sql AS $$
    SELECT CASE s.vartype
        WHEN 'bool' THEN '`on`, `off`'
        WHEN 'enum' THEN (SELECT string_agg('`' || v || '`', ', ') FROM unnest(s.enumvals) v)
        WHEN 'string' THEN 'text'
        ELSE CASE WHEN s.max_val = '2147483647' THEN pg_temp.amount(s.min_val, s.unit) || ' and more'
                  ELSE pg_temp.amount(s.min_val, s.unit) || ' to ' || pg_temp.amount(s.max_val, s.unit) END
             || coalesce('; ' || CASE s.unit WHEN 'ms' THEN 'milliseconds' WHEN 's' THEN 'seconds' WHEN 'kB' THEN 'kilobytes' WHEN 'B' THEN 'bytes' ELSE s.unit END
                         || ' without a unit', '') END $$;

-- Which settings others than superusers don't see: one has to be another for a moment.
SELECT coalesce(array_agg(name), '{}') AS names FROM pg_settings WHERE name LIKE 'outbox.%' \gset
SELECT quote_ident('outbox_reference_' || pg_backend_pid()) AS nobody \gset
BEGIN;
CREATE ROLE :nobody;
SET LOCAL ROLE :nobody;
SELECT coalesce(array_agg(n), '{}') AS hidden FROM unnest(:'names'::text[]) n WHERE n NOT IN (SELECT name FROM pg_settings) \gset
ROLLBACK;
SET reference.hidden = :'hidden';

CREATE FUNCTION pg_temp.context_of(s pg_settings) RETURNS text LANGUAGE sql AS $$
    SELECT CASE s.context WHEN 'postmaster' THEN 'server start' WHEN 'sighup' THEN 'reload' WHEN 'superuser' THEN 'superuser' ELSE 'anyone' END
        || CASE WHEN s.name = ANY (current_setting('reference.hidden')::text[]) THEN ', hidden' ELSE '' END $$;

-- The arguments of a function: in, or out.
CREATE FUNCTION pg_temp.arguments(function oid, modes text) RETURNS text[] LANGUAGE sql AS $$
    SELECT array_agg(concat_ws(' ', CASE a.mode WHEN 'v' THEN 'VARIADIC' END, nullif(p.proargnames[a.n], ''),
                               pg_temp.type_name(a.type))
                     || coalesce(' DEFAULT ' || CASE WHEN modes ~ 'i' THEN regexp_replace(pg_get_function_arg_default(p.oid, a.n), '::[a-z ]+(\[\])?$', '') END, '')
                     ORDER BY a.n)
    FROM pg_proc p,
         LATERAL (SELECT t.n::int, t.type, coalesce(p.proargmodes[t.n], 'i') AS mode
                  FROM unnest(coalesce(p.proallargtypes, p.proargtypes::oid[])) WITH ORDINALITY t (type, n)) a
    WHERE p.oid = function AND strpos(modes, a.mode::text) > 0 $$;

CREATE TEMP VIEW functions AS
SELECT p.oid, p.proname::text AS name, obj_description(p.oid, 'pg_proc') AS comment, p.prokind = 'p' AS is_procedure,
       obj_description(p.oid, 'pg_proc') ^@ 'the same with a' AS only_casts,
       pg_temp.arguments(p.oid, 'ibv') AS arguments,
       CASE WHEN p.proretset THEN 'SETOF ' ELSE '' END
       || coalesce('(' || array_to_string(pg_temp.arguments(p.oid, 'obt'), ', ') || ')',
                   pg_temp.type_name(p.prorettype)) AS result
FROM pg_proc p WHERE p.pronamespace = 'outbox'::regnamespace;

CREATE TEMP VIEW relations AS
SELECT c.oid, c.relname::text AS name, c.relkind, obj_description(c.oid, 'pg_class') AS comment,
       (SELECT json_agg(json_build_object('name', a.attname, 'type', pg_temp.type_name(a.atttypid),
                                          'meaning', pg_temp.cell(col_description(c.oid, a.attnum))) ORDER BY a.attnum)
        FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND col_description(c.oid, a.attnum) IS NOT NULL) AS columns
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'outbox';

CREATE TEMP VIEW entries AS
SELECT f.name, pg_temp.sentence(f.comment) AS comment, coalesce(f.arguments, '{}') AS declarations, f.result,
       ARRAY(SELECT split_part(a, ' ', 1) FROM unnest(f.arguments) a) AS arguments,
       ARRAY(SELECT p.kind FROM outbox.privileges p
             WHERE p.object = f.name AND p.kind <> 'public' ORDER BY p.kind) AS kinds,
       format('%soutbox.%s(%s)%s', CASE WHEN f.is_procedure THEN 'CALL ' END, f.name,
              CASE WHEN length(array_to_string(f.arguments, ', ')) > 100
                   THEN E'\n    ' || array_to_string(f.arguments, E',\n    ')
                   ELSE array_to_string(f.arguments, ', ') END,
              CASE WHEN NOT f.is_procedure THEN E'\nRETURNS ' || f.result END) AS signature
FROM functions f WHERE NOT f.only_casts;

SELECT json_build_object(
    'functions', (SELECT json_object_agg(e.name, e) FROM entries e),
    'relations', (
        SELECT json_object_agg(r.name, json_build_object(
            'columns', r.columns,
            'comment', pg_temp.sentence(coalesce(r.comment, obj_description(c.reltype, 'pg_type')))))
        FROM relations r JOIN pg_class c USING (oid) WHERE r.columns IS NOT NULL),
    'settings', (
        SELECT string_agg(format('| `%s` | %s | %s | %s | %s |', s.name,
                                 CASE WHEN s.boot_val = '' THEN 'none' ELSE pg_temp.amount(s.boot_val, s.unit) END,
                                 pg_temp.range_of(s), pg_temp.context_of(s),
                                 pg_temp.cell(concat_ws(' ', s.short_desc, s.extra_desc))),
                          E'\n' ORDER BY s.name COLLATE "C")
        FROM pg_settings s WHERE s.name LIKE 'outbox.%' AND s.name NOT LIKE 'outbox.test\_%'));
