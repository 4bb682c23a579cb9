-- ------------------------------------- pieces of SQL that read a captured row
-- Their callers have set the search_path. "item" is the name of a row in the SQL, such as NEW.

-- This follows outbox_key_text() in src/capture/row_value.c.
CREATE OR REPLACE FUNCTION outbox.source_id_sql(definition jsonb, item text) RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    pattern text := $sql$coalesce(replace(replace(%s, '%%', '%%25'), ':', '%%3A'), '%%null')$sql$;
BEGIN
    IF jsonb_array_length(definition->'aggregate_id') = 1 THEN
        pattern := $sql$coalesce(nullif(coalesce(%s, '%%null'), ''), '%%empty')$sql$;
    END IF;
    RETURN (SELECT string_agg(format(pattern, format($sql$to_json(%s.%I) #>> '{}'$sql$, item, k.name)),
                              $sql$ || ':' || $sql$ ORDER BY k.place)
            FROM jsonb_array_elements_text(definition->'aggregate_id') WITH ORDINALITY k (name, place));
END $$;
COMMENT ON FUNCTION outbox.source_id_sql IS 'the expression for the aggregate id of a row';

-- A type's cast to json can refuse a value, such as a curve of PostGIS.
CREATE OR REPLACE FUNCTION outbox.source_value_json(value anyelement) RETURNS json LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN to_json(value);
EXCEPTION
    WHEN insufficient_resources OR transaction_rollback OR lock_not_available THEN
        RAISE;
    WHEN OTHERS THEN
        RETURN to_json(concat(value));
END $$;
COMMENT ON FUNCTION outbox.source_value_json IS 'a value as JSON, or its text if its cast refuses it';

CREATE OR REPLACE FUNCTION outbox.source_row_json(whole anyelement, OUT payload json) LANGUAGE plpgsql STABLE AS $$
BEGIN
    payload := row_to_json(whole);
EXCEPTION WHEN OTHERS THEN
    -- Unlike pg_attribute, these functions ignore an old snapshot. A missing column's privilege is null.
    EXECUTE format('SELECT row_to_json(r.*) FROM (SELECT %s) r', (
        SELECT string_agg(format('outbox.source_value_json(($1).%I) AS %1$I', a.object_names[3]), ', ' ORDER BY n)
        FROM to_regclass(pg_typeof(whole)::text) t,
             generate_series(1, 1600) n,
             pg_identify_object_as_address('pg_class'::regclass, t, n) a
        WHERE has_column_privilege(t, n::smallint, 'SELECT') IS NOT NULL))
    INTO payload USING whole;
END $$;
COMMENT ON FUNCTION outbox.source_row_json IS 'a row as JSON, with the text of each value that its cast refuses';

-- Without "catches", the expression is faster, and fails if a cast does.
CREATE OR REPLACE FUNCTION outbox.source_payload_sql(
    definition jsonb, target regclass, item text, catches boolean DEFAULT true)
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    value text := CASE WHEN catches THEN 'outbox.source_value_json(%s.%I) AS %2$I' ELSE '%s.%I' END;
BEGIN
    IF definition->>'columns' IS NULL THEN
        RETURN format('%s(%s.*)', CASE WHEN catches THEN 'outbox.source_row_json' ELSE 'row_to_json' END, item);
    END IF;
    RETURN format('(SELECT row_to_json(outbox_row.*) FROM (SELECT %s) outbox_row)', (
        SELECT string_agg(format(value, item, c.name), ', ' ORDER BY c.place)
        FROM jsonb_array_elements_text(definition->'payload_columns') WITH ORDINALITY c (name, place)));
END $$;
COMMENT ON FUNCTION outbox.source_payload_sql IS 'the expression for the payload of a row';

-- The operators are those of the indexes, because that of a type such as citext is not in pg_catalog.
-- A column without an index is left out. It is part of the aggregate id, which the caller compares as text.
CREATE OR REPLACE FUNCTION outbox.source_match_sql(target regclass, key text[], item text, nulls_match boolean)
RETURNS text LANGUAGE sql STABLE AS $$
    WITH RECURSIVE typed (attnum, attname, type, is_domain) AS (
        SELECT a.attnum, a.attname, a.atttypid, false
        FROM pg_attribute a
        WHERE a.attrelid = target AND a.attname = ANY (key)
        UNION ALL
        SELECT c.attnum, c.attname, y.typbasetype, true
        FROM typed c JOIN pg_type y ON y.oid = c.type AND y.typtype = 'd'
    ), compared AS (
        SELECT DISTINCT ON (c.attnum) c.attname,
               format('t.%1$I%2$s OPERATOR(%3$s.%4$s) %5$s.%1$I%2$s', c.attname,
                      CASE WHEN c.is_domain THEN '::' || format_type(c.type, -1) END,
                      p.oprnamespace::regnamespace, p.oprname, item) AS equal
        FROM typed c
        JOIN pg_type y ON y.oid = c.type AND y.typtype <> 'd'
        JOIN pg_index i ON i.indrelid = target
        JOIN unnest(i.indkey::int2[], i.indclass::oid[]) k (attnum, class) ON k.attnum = c.attnum
        JOIN pg_opclass o ON o.oid = k.class
        JOIN pg_am m ON m.oid = o.opcmethod AND m.amname = 'btree'
        -- Strategy 3 of a btree is equality.
        JOIN pg_amop s ON (s.amopfamily, s.amoplefttype, s.amoprighttype, s.amopstrategy)
                        = (o.opcfamily, o.opcintype, o.opcintype, 3)
        JOIN pg_operator p ON p.oid = s.amopopr
        ORDER BY c.attnum, i.indisunique DESC
    )
    SELECT string_agg(CASE WHEN nulls_match
                           THEN format('(%s OR t.%I IS NULL AND %s.%2$I IS NULL)', equal, attname, item)
                           ELSE equal END, ' AND ')
    FROM compared
$$;
COMMENT ON FUNCTION outbox.source_match_sql IS 'the condition that the row "t" has the same key as another row';

-- @from capture/backfill_read.sql backfill_source

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{source_id_sql, source_value_json, source_row_json, source_payload_sql,
                                       source_match_sql, backfill_source}'::name[]);
