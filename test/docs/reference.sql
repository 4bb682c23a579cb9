-- Prints docs/reference.md, from what the catalog says of the extension and its settings; for psql -XAtq.
-- Its standard input is sql/public.list.
\pset format unaligned
\pset tuples_only on
SET search_path = pg_catalog;
SET client_min_messages = warning;

CREATE TEMP TABLE list (line text);
\copy list FROM pstdin
CREATE TEMP VIEW public_names AS SELECT regexp_split_to_table(line, ' +') AS name FROM list WHERE line ~ '^[a-z]';

-- A comment or description as a sentence.
CREATE FUNCTION pg_temp.sentence(words text) RETURNS text LANGUAGE sql AS
$$ SELECT upper(left(words, 1)) || substr(words, 2) || CASE WHEN words ~ '[.!?]$' THEN '' ELSE '.' END $$;
-- Text in a table.
CREATE FUNCTION pg_temp.cell(words text) RETURNS text LANGUAGE sql AS $$ SELECT replace(words, '|', '\|') $$;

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
SELECT array_agg(name) AS names FROM pg_settings WHERE name LIKE 'outbox.%' \gset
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
    SELECT array_agg(concat_ws(' ', CASE a.mode WHEN 'v' THEN 'VARIADIC' END, nullif(p.proargnames[a.n], ''), format_type(a.type, NULL))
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
       || coalesce('(' || array_to_string(pg_temp.arguments(p.oid, 'obt'), ', ') || ')', format_type(p.prorettype, NULL)) AS result
FROM pg_proc p JOIN pg_depend d ON d.classid = 'pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e'
JOIN pg_extension e ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid
WHERE e.extname = 'outbox' AND p.proname IN (TABLE public_names);

CREATE TEMP VIEW relations AS
SELECT c.oid, c.relname::text AS name, c.relkind, obj_description(c.oid, 'pg_class') AS comment,
       (SELECT string_agg(format('| `%s` | %s | %s |', a.attname, format_type(a.atttypid, NULL), pg_temp.cell(col_description(c.oid, a.attnum))), E'\n' ORDER BY a.attnum)
        FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND col_description(c.oid, a.attnum) IS NOT NULL) AS columns
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'outbox' AND c.relname IN (TABLE public_names);

DO $$
DECLARE
    unknown text := (SELECT string_agg(name, ', ') FROM (
        TABLE public_names
        EXCEPT SELECT name FROM functions EXCEPT SELECT name FROM relations WHERE columns IS NOT NULL) n);
BEGIN
    IF unknown IS NOT NULL THEN
        RAISE 'sql/public.list names what does not exist, or has no comments on its columns: %', unknown;
    END IF;
END $$;

\qecho '# Reference'
\qecho
\qecho 'This page lists the settings, functions, views, tables and types for users. Whatever else is in schema `outbox` is internal, and any release may change it.'
\qecho '`scripts/generate` writes this page from the comments in the catalog, so change those and not this page.'
\qecho 'psql shows the same comments with `\\df+ outbox.*` and `\\d+ outbox.events`.'
\qecho
\qecho '## Common functions'
\qecho
\qecho 'Most users need only these. The [settings](#settings), [all functions](#functions), the [views](#views-tables-types) and the [health reasons](#health-reasons) follow.'
\qecho
\qecho '| function | use it to |'
\qecho '|---|---|'
SELECT format('| [`outbox.%1$s`](#outbox%1$s) | %2$s |', name, purpose) FROM (VALUES
    ('enqueue', 'add an event to the transaction'),
    ('enqueue_many', 'add many events in one call'),
    ('capture', 'turn the changes of a table into events'),
    ('backfill', 'add an event for each existing row of a captured table'),
    ('flush', 'wait until the committed events are published'),
    ('history', 'read the events of one aggregate'),
    ('inbox_accept', 'recognize a repeated event in your own consumer'),
    ('subscribe', 'call a function for each message of a stream'),
    ('alter_subscription', 'change the options of a subscription'),
    ('retry_parked', 'handle failed messages again'),
    ('grant_producer', 'let a role enqueue'),
    ('grant_consumer', 'let a role use the inbox and subscriptions'),
    ('grant_operator', 'let a role watch and repair'),
    ('health', 'see whether events flow, and what to do if not'),
    ('lint', 'find a set-up that may lose events'),
    ('pause', 'stop publishing'),
    ('resume', 'continue publishing'),
    ('redrive', 'send dead letters again'),
    ('discard', 'give dead letters up'),
    ('replay', 'send published events again'),
    ('verify', 'check that the streams still have the events'),
    ('arm', 'let a restored or copied database publish')) common (name, purpose);
\qecho
\qecho '## Settings'
\qecho
\qecho 'The column "who, when" says how a setting is changed:'
\qecho
\qecho '- *superuser*: in `postgresql.conf` with a reload, or with `ALTER DATABASE`. Running relays pick up both. Other roles need `GRANT SET ON PARAMETER`.'
\qecho '- *reload*: only in `postgresql.conf`, with a reload.'
\qecho '- *server start*: only in `postgresql.conf`, with a restart.'
\qecho '- *anyone*: in any session.'
\qecho
\qecho 'Only superusers and members of `pg_read_all_settings` can see the value of a *hidden* setting.'
\qecho
\qecho '| setting | default | range | who, when | meaning |'
\qecho '|---|---|---|---|---|'
SELECT concat_ws(' | ', '| `' || s.name || '`', CASE WHEN s.boot_val = '' THEN 'none' ELSE pg_temp.amount(s.boot_val, s.unit) END, pg_temp.range_of(s),
                 pg_temp.context_of(s),
                 pg_temp.cell(concat_ws(' ', s.short_desc, s.extra_desc))) || ' |'
FROM pg_settings s WHERE s.name LIKE 'outbox.%' AND s.name NOT LIKE 'outbox.test\_%' ORDER BY s.name COLLATE "C";
\qecho
\qecho '## Functions'
SELECT format(E'\n### outbox.%s\n\n```text\n%soutbox.%s(%s)%s\n```\n\n%s', f.name, CASE WHEN f.is_procedure THEN 'CALL ' END, f.name,
              CASE WHEN length(array_to_string(f.arguments, ', ')) > 100 THEN E'\n    ' || array_to_string(f.arguments, E',\n    ') ELSE coalesce(array_to_string(f.arguments, ', '), '') END,
              CASE WHEN NOT f.is_procedure THEN E'\nRETURNS ' || f.result END, pg_temp.sentence(f.comment))
       || coalesce(E'\n\nOverloads, by the types of `aggregate_id` and `payload`: ' || (
              SELECT string_agg(format('(%s, %s)', split_part(o.arguments[2], ' ', 2), split_part(o.arguments[4], ' ', 2)), ', ' ORDER BY o.oid)
              FROM functions o WHERE o.name = f.name AND o.only_casts AND o.name ^@ 'enqueue') || '.',
              (SELECT E'\n\n`aggregate_id` may also be an integer, numeric or uuid.' FROM functions o WHERE o.name = f.name AND o.only_casts LIMIT 1), '')
FROM functions f WHERE NOT f.only_casts ORDER BY f.name COLLATE "C", f.oid;
\qecho
\qecho '## Views, tables, types'
SELECT format(E'\n### outbox.%s\n\n%s\n\n| column | type | meaning |\n|---|---|---|\n%s', r.name, pg_temp.sentence(r.comment), r.columns)
FROM (SELECT oid, name, coalesce(comment, obj_description(to_regtype('outbox.' || quote_ident(name)), 'pg_type')) AS comment, columns FROM relations) r
ORDER BY r.name COLLATE "C";
\qecho
\qecho '## Health reasons'
\qecho
\qecho '`outbox.health()` can report these reasons. [Failures](failures.md) says what to do about each.'
\qecho
\qecho '| reason | verdict | means |'
\qecho '|---|---|---|'
SELECT format('| `%s` | %s | %s |', reason, verdict, pg_temp.cell(meaning)) FROM outbox.health_reasons ORDER BY reason COLLATE "C";
