-- ---------------------------------------------- what the kit can capture
-- The callers of these functions have set the search_path.

CREATE OR REPLACE FUNCTION outbox.source_check_owner(target regclass, name text) RETURNS void
LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF target IS NULL OR name IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'target and name must not be null';
    ELSIF EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND NOT pg_has_role(c.relowner, 'USAGE')) THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', target);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_owner IS 'fails if a capture is not named, or its table is somebody else''s';

CREATE OR REPLACE FUNCTION outbox.source_check_table(target regclass) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    class pg_class := (SELECT c FROM pg_class c WHERE c.oid = target);
BEGIN
    IF (class.relkind IN ('r', 'p')
        AND class.relnamespace NOT IN (to_regnamespace('outbox'), to_regnamespace('pg_catalog'))) IS NOT TRUE THEN
        RAISE wrong_object_type USING MESSAGE = format('%s is not a table of yours', target),
            HINT = 'Give a table or a partitioned table.';
    ELSIF class.relpersistence = 't' THEN
        RAISE feature_not_supported USING MESSAGE = format('%s is a temporary table', target),
            HINT = 'Give a permanent table.';
    ELSIF class.relispartition THEN
        RAISE feature_not_supported USING MESSAGE = format('the kit cannot capture the partition %s', target),
            HINT = format('Capture %s, which covers all its partitions.', pg_partition_root(target));
    ELSIF class.relrowsecurity AND class.relforcerowsecurity THEN
        RAISE feature_not_supported USING MESSAGE = format('table %s forces row-level security', target),
            DETAIL = 'A capture reads the table as its owner, and would take a hidden row for a deleted one.',
            HINT = 'Use NO FORCE ROW LEVEL SECURITY, or call outbox.enqueue() in the application.';
    ELSIF NOT has_function_privilege(class.relowner, 'outbox.source_enqueue_json'::regproc, 'EXECUTE') THEN
        RAISE insufficient_privilege USING MESSAGE = format('role %s is not a producer', class.relowner::regrole),
            DETAIL = 'A capture enqueues as the table''s owner.', HINT = 'Call outbox.grant_producer() for that role.';
    ELSIF NOT has_schema_privilege(class.relowner, class.relnamespace, 'CREATE') THEN
        RAISE insufficient_privilege USING
            MESSAGE = format('permission denied for schema %s', class.relnamespace::regnamespace),
            DETAIL = 'A capture creates a trigger function in the table''s schema.',
            HINT = format('Grant CREATE on that schema to role %s.', class.relowner::regrole);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_table IS 'fails unless the kit can capture a table';

CREATE OR REPLACE FUNCTION outbox.source_check_columns(target regclass, aggregate_id text[], columns text[])
RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    wrong text;
BEGIN
    IF coalesce(cardinality(aggregate_id), 0) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('table %s has no primary key', target),
            HINT = 'Add one, or give the columns of a unique index as aggregate_id. They should be NOT NULL.';
    ELSIF cardinality(columns) = 0 OR array_ndims(columns) > 1 OR array_ndims(aggregate_id) > 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'aggregate_id and columns must be lists of one or more names',
            HINT = 'Leave out columns to publish all columns.';
    END IF;

    SELECT c.name INTO wrong FROM unnest(aggregate_id || columns) c (name)
    WHERE NOT EXISTS (SELECT FROM pg_attribute a
                      WHERE a.attrelid = target AND a.attname = c.name AND a.attnum > 0 AND NOT a.attisdropped);
    IF FOUND THEN
        RAISE undefined_column USING MESSAGE = format('column "%s" of table %s does not exist', wrong, target);
    END IF;

    SELECT a.attname INTO wrong FROM pg_attribute a
    WHERE a.attrelid = target AND a.attgenerated = 'v'
      AND (columns IS NULL OR a.attname = ANY (aggregate_id || columns));
    IF FOUND THEN
        RAISE feature_not_supported USING MESSAGE = format('a capture cannot use the virtual column "%s"', wrong),
            DETAIL = 'Triggers do not get the values of virtual generated columns.',
            HINT = 'List the other columns in columns.';
    END IF;

    WITH RECURSIVE typed (attname, type) AS (
        SELECT a.attname, a.atttypid FROM pg_attribute a WHERE a.attrelid = target AND a.attname = ANY (aggregate_id)
        UNION ALL
        SELECT c.attname, y.typbasetype FROM typed c JOIN pg_type y ON y.oid = c.type AND y.typtype = 'd')
    SELECT c.attname INTO wrong FROM typed c JOIN pg_type y ON y.oid = c.type
    WHERE y.typcategory IN ('A', 'C')  -- arrays and composite types
       OR y.oid = ANY ('{float4, float8, money, json, jsonb}'::regtype[])
       OR EXISTS (SELECT FROM pg_cast k WHERE k.castsource = y.oid AND k.casttarget = 'json'::regtype);
    IF FOUND THEN
        RAISE feature_not_supported USING MESSAGE = format('the kit cannot use column "%s" in an aggregate id', wrong),
            DETAIL = 'It takes no floats, money, arrays, composite types, JSON, or types with a cast to json.',
            HINT = 'Give other columns as aggregate_id.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_columns IS 'fails unless a capture can use these columns';

-- @from capture/rules.sql rule_primary_key

-- row_key tells all rows apart. A consumer may go by fewer columns, which are copy_key: a unique aggregate id that
-- can be null, or the key without the columns that it has only for partitioning. Corrections are right for both.
CREATE OR REPLACE FUNCTION outbox.source_capture_keys(
    target regclass, aggregate_id text[], OUT row_key text[], OUT copy_key text[])
LANGUAGE plpgsql STABLE AS $$
DECLARE
    primary_key text[] := outbox.rule_primary_key(target);
    is_not_null boolean;
    counts_nulls boolean;
    lasting text[];
BEGIN
    SELECT bool_and(a.attnotnull), bool_and(i.indnullsnotdistinct) INTO is_not_null, counts_nulls
    FROM pg_index i
    CROSS JOIN unnest((i.indkey::int2[])[0:i.indnkeyatts - 1]) k (attnum)
    JOIN pg_attribute a ON a.attrelid = target AND a.attnum = k.attnum
    WHERE i.indrelid = target AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indexprs IS NULL
    GROUP BY i.indexrelid HAVING bool_and(a.attname = ANY (aggregate_id))
    ORDER BY 1 DESC, 2 DESC;
    row_key := CASE WHEN is_not_null THEN aggregate_id ELSE aggregate_id || primary_key END;
    IF FOUND THEN
        copy_key := aggregate_id;
        IF NOT (is_not_null OR counts_nulls) THEN
            RAISE feature_not_supported USING MESSAGE = format('the aggregate id of table %s can be null', target),
                DETAIL = 'Its unique index allows many such rows. They would share an aggregate, and a copy lose some.',
                HINT = 'Make the columns of aggregate_id NOT NULL, or their unique index NULLS NOT DISTINCT.';
        END IF;
        RETURN;
    ELSIF primary_key IS NULL THEN
        RAISE feature_not_supported USING MESSAGE = format('the kit cannot tell the rows of table %s apart', target),
            HINT = 'Add a primary key, or make the columns of aggregate_id unique and NOT NULL.';
    ELSIF EXISTS (
        SELECT FROM pg_index i
        JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid
                        AND d.refclassid = d.classid AND d.refobjid = target
        JOIN pg_attribute a ON a.attrelid = target AND a.attnum = d.refobjsubid
        WHERE i.indrelid = target AND i.indisunique AND i.indexprs IS NOT NULL AND i.indpred IS NULL
        GROUP BY i.indexrelid
        HAVING bool_and(a.attname = ANY (aggregate_id) OR a.attnum = ANY ((i.indkey::int2[])[i.indnkeyatts:])))
    THEN
        RAISE feature_not_supported USING
            MESSAGE = format('the aggregate id of table %s is unique only by an index on expressions', target),
            DETAIL = 'The kit cannot find a row by such an index.',
            HINT = 'Add a unique index on the plain columns of aggregate_id, and make them NOT NULL.';
    END IF;

    SELECT array_agg(k.name) INTO lasting FROM unnest(primary_key) k (name)
    WHERE k.name = ANY (aggregate_id) OR NOT EXISTS (
        SELECT FROM pg_partition_tree(target) t
        JOIN pg_partitioned_table p ON p.partrelid = t.relid
        JOIN pg_attribute a ON a.attrelid = t.relid AND a.attnum = ANY (p.partattrs)
        WHERE a.attname = k.name);
    copy_key := aggregate_id || coalesce(lasting, primary_key);
    IF NOT EXISTS (SELECT FROM pg_index i JOIN pg_attribute a ON a.attrelid = target AND a.attnum = i.indkey[0]
                   WHERE i.indrelid = target AND i.indpred IS NULL AND a.attname = ANY (copy_key)) THEN
        RAISE WARNING 'table % has no index that begins with its aggregate id', target USING
            DETAIL = 'The capture reads a whole index for each deleted row.',
            HINT = 'Create such an index, and repeat this call.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_capture_keys IS 'the columns by which a capture finds a row again';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{source_check_owner, source_check_table, source_check_columns, rule_primary_key,
                                       source_capture_keys}'::name[]);
