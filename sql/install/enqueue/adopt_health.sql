-- ---------------------------------------------- adoptions after a migration
-- The kit borrows these functions.
-- The text of an adoption's function is its record: see outbox.adoption_body(). Before 1.6.0 it had no types, and only
-- the columns of the forwarding statement. Its expressions are never tried here, because they would run with the
-- rights of outbox.health().

CREATE FUNCTION outbox.adoption_survives(adopted_type name, present_type name) RETURNS boolean
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT $1 = $2
        OR $1 = 'anyelement' AND $2 <> 'bytea'
        OR ARRAY[$1, $2] <@ '{text, varchar}'
        OR ARRAY[$1, $2] <@ '{int2, int4, int8, numeric}'
        OR ARRAY[$1, $2] <@ '{timestamp, timestamptz}'
        OR ARRAY[$1, $2] <@ '{json, jsonb}'
$$;
COMMENT ON FUNCTION outbox.adoption_survives IS 'whether an adoption goes on after this change of a column''s type';

CREATE FUNCTION outbox.adoption_column_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    identifier CONSTANT text := '("([^"]|"")+"|[a-z_][a-z0-9_]*)';
    record_mark CONSTANT text := '-- This never runs. It records';
BEGIN
    RETURN QUERY
        WITH adopted AS (
            -- The rest of the body has the user's expressions, whose strings can look like a list of columns.
            SELECT a."table", a.adopted_by, p.prosrc,
                   CASE WHEN strpos(p.prosrc, record_mark) > 0 THEN split_part(p.prosrc, record_mark, -1)
                        ELSE split_part(split_part(p.prosrc, ') r WHERE ', 1), ' FROM (SELECT ', -1) END AS columns
            FROM outbox.adoptions a
            JOIN pg_proc p ON p.oid = a.function
            WHERE a.enabled
        ), recorded AS (
            SELECT a."table", a.adopted_by, a.prosrc,
                   (parse_ident(m[1]))[1]::name AS name, (parse_ident(m[4]))[1]::name AS type
            FROM adopted a,
                 regexp_matches(a.columns, format('NEW[.]%1$s(::%1$s){0,1} AS %1$s', identifier), 'g') m
        ), changed AS (
            SELECT DISTINCT r."table", r.adopted_by, t.typname IS NULL AS is_missing,
                   CASE WHEN t.typname IS NULL THEN format('column "%s" is missing', r.name)
                        ELSE format('column "%s" now has the type %s', r.name, t.oid::regtype) END AS change
            FROM recorded r
            LEFT JOIN pg_attribute c ON c.attrelid = r."table" AND c.attname = r.name
            LEFT JOIN pg_type t ON t.oid = c.atttypid
            LEFT JOIN pg_namespace n ON n.oid = t.typnamespace
            WHERE t.typname IS NULL
               OR r.type IS NOT NULL AND NOT outbox.adoption_survives(r.type, t.typname)
                  -- Only a type's name is recorded. A type of the user's counts as renamed, unless the old one is still
                  -- there. A rename matters only to an expression that names the type, which needs its schema.
                  AND (n.nspname = 'pg_catalog'
                       OR EXISTS (SELECT FROM pg_type o
                                  WHERE o.typname = r.type AND o.typnamespace IN ('pg_catalog'::regnamespace, n.oid))
                       OR strpos(lower(replace(r.prosrc, '"', '')), lower(n.nspname || '.' || r.type)) > 0)
        )
        SELECT CASE WHEN bool_or(c.is_missing) THEN 'adoption_broken' ELSE 'adoption_outdated' END,
               format('INSERTs into the adopted table %s %s: %s', c."table",
                      CASE WHEN bool_or(c.is_missing) THEN 'fail' ELSE 'may fail, or make wrong events or none' END,
                      string_agg(c.change, ', ' ORDER BY c.change)),
               format('As role %s, in one transaction, run SELECT outbox.unadopt(%L); and repeat your call of '
                      'outbox.adopt() for the present columns. Pass backlog => ''false'', unless rows lack events.',
                      c.adopted_by, c."table")
        FROM changed c
        GROUP BY c."table", c.adopted_by;
END $$;
COMMENT ON FUNCTION outbox.adoption_column_findings IS 'adoptions whose columns have changed, for outbox.health()';

-- outbox.unadopt() drops the function, so one that remains belongs to an adoption that nobody has ended.
CREATE FUNCTION outbox.adoption_name_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    identifier CONSTANT text := '("([^"]|"")+"|[a-z_][a-z0-9_]*)';
BEGIN
    RETURN QUERY
        WITH recorded AS MATERIALIZED (
            SELECT p.oid, p.proowner, parse_ident(replace(m[1], $q$''$q$, $q$'$q$))::name[] AS name
            FROM pg_proc p,
                 regexp_matches(p.prosrc, format('IF outbox_table <> ''(%1$s[.]%1$s)'' THEN', identifier)) m
            WHERE p.proname LIKE E'outbox\\_adopted\\_%'
        )
        SELECT 'adoption_outdated',
               format('table %s has the name of an adopted table, but its rows are not forwarded', c.oid::regclass),
               format('As role %s, run %s and in the same transaction adopt each table whose rows you still want '
                      'forwarded, with the missed rows as backlog.', f.proowner::regrole,
                      coalesce((SELECT string_agg(format('SELECT outbox.unadopt(%L);', a."table"), ' ')
                                FROM outbox.adoptions a WHERE a.function = f.oid),
                               format('DROP FUNCTION %s;', f.oid::regprocedure)))
        FROM recorded f
        JOIN pg_namespace n ON n.nspname = f.name[1]
        JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = f.name[2] AND c.relkind IN ('r', 'p')
        WHERE NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                          WHERE t.tgrelid = c.oid AND starts_with(p.proname, 'outbox_adopted_'));
END $$;
COMMENT ON FUNCTION outbox.adoption_name_findings IS
'tables that have taken the name of an adopted one, for outbox.health()';

CREATE FUNCTION outbox.adoption_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'adoption_disabled',
               format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('As role %s, run ALTER TABLE %2$s ENABLE TRIGGER %3$I; to forward the missed rows, run '
                      'SELECT outbox.unadopt(%2$L); and adopt the table again with those rows as backlog. '
                      'They then arrive after newer rows.',
                      c.relowner::regrole, a."table", t.tgname)
        FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table"
        JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = a.function
        WHERE NOT a.enabled;
    -- Planning these would slow outbox.health() down for those who adopt nothing.
    IF EXISTS (SELECT FROM pg_proc p WHERE p.proname LIKE E'outbox\\_adopted\\_%') THEN
        RETURN QUERY SELECT * FROM outbox.adoption_column_findings();
        RETURN QUERY SELECT * FROM outbox.adoption_name_findings();
    END IF;
END $$;
COMMENT ON FUNCTION outbox.adoption_findings() IS 'adoptions that do not work, for outbox.health()';
CALL outbox.declare_reason('adoption_disabled', 'critical', found_by => 'outbox.adoption_findings',
    section => 'Adoption disabled', meaning => 'an adopted table''s rows are not forwarded',
    remedy => 'Enable the trigger outbox_adopted.');
CALL outbox.declare_reason('adoption_broken', 'critical', found_by => 'outbox.adoption_findings',
    section => 'Adopted table changed', meaning => 'an adopted table lacks a column, so its INSERTs fail',
    remedy => 'Adopt the table again.');
CALL outbox.declare_reason('adoption_outdated', 'warning', found_by => 'outbox.adoption_findings',
    section => 'Adopted table changed',
    meaning => 'an adopted table was replaced, or a column has a type that may not fit',
    remedy => 'Adopt the table again.');
