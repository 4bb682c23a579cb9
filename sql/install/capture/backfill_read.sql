-- ----------------------------------------- how a backfill reads its table

-- Comparisons use the operators and collations of the index, so that they agree with its order for every type. The cast
-- to the base type keeps a domain's checks from running. A column of that type is not cast: char(9) would lose its
-- length, and the planner would no longer find the index's order. A key within the aggregate id is best, because it
-- can't change without an event.
CREATE FUNCTION outbox.backfill_key(target regclass, id_columns smallint[])
RETURNS TABLE (place bigint, identity text, value text, type text,
               equal text, after text, up_to text, forward text, backward text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    WITH columns AS (
        SELECT i.indexrelid, i.indisprimary, k.place, k.attnum, k.class, k.collid, a.attname, a.atttypid,
               a.attnotnull AND NOT EXISTS (
                   SELECT FROM pg_constraint n WHERE n.conrelid = target AND n.contype = 'n' AND NOT n.convalidated
                                                 AND n.conkey = ARRAY[k.attnum]) AS attnotnull,
               k.options & 1 <> 0 AS descends, k.options & 2 <> 0 AS nulls_first
        FROM pg_index i,
             unnest(i.indkey::int2[], i.indclass::oid[], i.indcollation::oid[], i.indoption::int2[])
                 WITH ORDINALITY k (attnum, class, collid, options, place)
             LEFT JOIN pg_attribute a ON a.attrelid = target AND a.attnum = k.attnum
        WHERE i.indrelid = target AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND k.place <= i.indnkeyatts
    ), chosen AS (
        SELECT c.indexrelid FROM columns c JOIN pg_opclass o ON o.oid = c.class JOIN pg_am m ON m.oid = o.opcmethod
        GROUP BY c.indexrelid, c.indisprimary HAVING bool_and(c.attnotnull IS TRUE AND m.amname = 'btree')
        ORDER BY bool_and(c.attnum = ANY (id_columns)) DESC, c.indisprimary DESC,
                 array_agg(c.attnum ORDER BY c.place), c.indexrelid
        LIMIT 1
    )
    SELECT c.place, concat_ws(':', c.attnum, c.atttypid, c.class, c.collid, c.descends),
           format('(%I.%I%s%s)', r.relname, c.attname, CASE WHEN t.oid <> c.atttypid THEN '::' || t.name END,
                  ' COLLATE ' || nullif(c.collid, 0)::regcollation::text),
           t.name, s.names[3], s.names[CASE WHEN c.descends THEN 1 ELSE 5 END],
           s.names[CASE WHEN c.descends THEN 4 ELSE 2 END],
           format('USING %s NULLS %s', s.names[CASE WHEN c.descends THEN 5 ELSE 1 END],
                  CASE WHEN c.nulls_first THEN 'FIRST' ELSE 'LAST' END),
           format('USING %s NULLS %s', s.names[CASE WHEN c.descends THEN 1 ELSE 5 END],
                  CASE WHEN c.nulls_first THEN 'LAST' ELSE 'FIRST' END)
    FROM columns c JOIN chosen USING (indexrelid) JOIN pg_opclass o ON o.oid = c.class
         JOIN pg_class r ON r.oid = target,
         -- The strategies 1 to 5 of a btree are <, <=, =, >= and >.
         LATERAL (SELECT array_agg(format('OPERATOR(%s.%s)', p.oprnamespace::regnamespace, p.oprname)
                                   ORDER BY m.amopstrategy) AS names
                  FROM pg_amop m JOIN pg_operator p ON p.oid = m.amopopr
                  WHERE (m.amopfamily, m.amoplefttype, m.amoprighttype) = (o.opcfamily, o.opcintype, o.opcintype)) s,
         LATERAL (WITH RECURSIVE base AS (
                      SELECT y.oid, y.typname, y.typnamespace, y.typbasetype FROM pg_type y
                      WHERE y.oid = (SELECT CASE x.typtype WHEN 'p' THEN c.atttypid ELSE x.oid END
                                     FROM pg_type x WHERE x.oid = o.opcintype)
                      UNION ALL
                      SELECT y.oid, y.typname, y.typnamespace, y.typbasetype
                      FROM base JOIN pg_type y ON y.oid = base.typbasetype)
                  SELECT b.oid, format('%s.%I', b.typnamespace::regnamespace, b.typname) AS name
                  FROM base b WHERE b.typbasetype = 0) t
    ORDER BY c.place;
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no usable unique key', target),
            DETAIL = 'A backfill reads the table in the order of a key, and remembers the key at which it stopped.',
            HINT = 'Add a primary key, or a unique index on NOT NULL columns without expressions or a WHERE clause.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.backfill_key IS
'part of outbox.backfill(): the columns of the key that it walks, as pieces of SQL';
CALL outbox.fix_settings('outbox.backfill_key');

-- The FROM item of a table. A child of plain inheritance has its own captures and keys.
CREATE FUNCTION outbox.backfill_source(target regclass)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s %s.%I', CASE c.relkind WHEN 'r' THEN 'ONLY' END, c.relnamespace::regnamespace, c.relname)
    FROM pg_class c WHERE c.oid = $1
$$;
COMMENT ON FUNCTION outbox.backfill_source IS 'part of outbox.backfill(): the table, as a query names it';
CALL outbox.fix_settings('outbox.backfill_source');

-- Rows that are inserted later have events of their own. Without an end, a backfill could follow them forever.
CREATE FUNCTION outbox.backfill_measure(job outbox.backfill_job, OUT end_value text, OUT estimate bigint)
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET enable_sort = off SET jit = off AS $$
DECLARE
    plan json;
BEGIN
    EXECUTE (SELECT format('SELECT concat(%s) FROM %s ORDER BY %1$s %3$s LIMIT 1',
                           k.value, outbox.backfill_source(job.target), k.backward)
             FROM outbox.backfill_key(job.target, job.id_columns) k WHERE k.place = 1) INTO end_value;
    EXECUTE 'EXPLAIN (FORMAT JSON) SELECT FROM ' || outbox.backfill_source(job.target) INTO plan;
    estimate := (plan #>> '{0,Plan,Plan Rows}')::numeric;
END $$;
COMMENT ON FUNCTION outbox.backfill_measure IS 'part of outbox.backfill(): where the key ends, and the number of rows';
CALL outbox.fix_settings('outbox.backfill_measure');

-- The query returns the skipped rows first, and then the next rows in the key's order. A row comparison can't mix
-- directions or operators of several schemas, so the rows after (1, 2) are read as "a = 1 AND b > 2", then "a > 1".
-- The condition is a column and not a filter, so that a batch is short however few rows match.
-- Stored keys are the table owner's input, and appear only as literals.
CREATE FUNCTION outbox.backfill_query(job outbox.backfill_job, condition text, new_rows integer)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH key AS MATERIALIZED (
        SELECT k.*, format('%L::%s', (job.last_key::text[])[k.place], k.type) AS last
        FROM outbox.backfill_key(job.target, job.id_columns) k
    ), common AS MATERIALIZED (
        SELECT format(E'%I.tableoid, %1$I.ctid, ARRAY[%s]::pg_catalog.text, (%s\n) IS TRUE FROM %s',
                      (SELECT c.relname FROM pg_class c WHERE c.oid = job.target),
                      string_agg(format('pg_catalog.concat(%s) COLLATE pg_catalog."C"', k.value),
                                 ', ' ORDER BY k.place),
                      coalesce(condition, 'true'), outbox.backfill_source(job.target)) AS head,
               string_agg(concat_ws(' ', k.value, k.forward), ', ' ORDER BY k.place) AS sorting,
               min(format('%s %s %L::%s', k.value, k.up_to, job.end_value, k.type)) FILTER (WHERE k.place = 1) AS bound,
               string_agg('outbox_key_' || k.place, ', ' ORDER BY k.place) AS aliases,
               string_agg(format('%s %s outbox_key_%s', k.value, k.equal, k.place), ' AND ') AS same_key
        FROM key k
    ), skipped AS (
        SELECT string_agg(format('%L::%s', (s.key::text[])[k.place], k.type), ', ' ORDER BY k.place) AS row
        FROM unnest(job.skipped_keys) s (key), key k GROUP BY s.key
    ), ranges (place, filter) AS (
        SELECT 0, 'true' WHERE job.last_key IS NULL
        UNION ALL
        SELECT r.place, string_agg(
            concat_ws(' ', k.value, CASE k.place WHEN r.place THEN k.after ELSE k.equal END, k.last), ' AND ')
        FROM key r JOIN key k ON k.place <= r.place WHERE job.last_key IS NOT NULL GROUP BY r.place
    )
    SELECT concat_ws(' UNION ALL ',
        (SELECT format('SELECT true, %s JOIN (VALUES %s) outbox_skipped (%s) ON %s',
                       c.head, string_agg('(' || s.row || ')', ', '), c.aliases, c.same_key)
         FROM skipped s HAVING count(*) > 0),
        (SELECT format('(SELECT * FROM (%s) r LIMIT %s)',
                       string_agg(format('(SELECT false, %s WHERE %s AND %s ORDER BY %s LIMIT %s)',
                                         c.head, r.filter, c.bound, c.sorting, new_rows),
                                  ' UNION ALL ' ORDER BY r.place DESC), new_rows)
         FROM ranges r))
    FROM common c
$$;
COMMENT ON FUNCTION outbox.backfill_query IS 'part of outbox.backfill(): the query for the rows of the next batch';

-- Only the condition is looked up in the caller's search_path. With wrong statistics, the planner might sort the rest
-- of the table for each batch. A parallel plan would mix the parts of the query.
CREATE FUNCTION outbox.backfill_read(query text, path text)
RETURNS TABLE (was_skipped boolean, relid oid, address tid, key text, wanted boolean) LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET enable_sort = off SET enable_incremental_sort = off SET jit = off
SET max_parallel_workers_per_gather = 0 AS $$
BEGIN
    PERFORM set_config('search_path', path, true);
    RETURN QUERY EXECUTE query;
END $$;
COMMENT ON FUNCTION outbox.backfill_read IS 'part of outbox.backfill(): runs the query of a batch';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE',
    unnest('{backfill_key, backfill_measure, backfill_query, backfill_read, backfill_source}'::name[]), '1.2.0';
