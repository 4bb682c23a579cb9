-- ------------------------ projections that temporary objects cannot reach

-- A SQL-standard body is bound to its objects when it is created, and PostgreSQL records them all as dependencies.
-- The row's columns count too, because to_jsonb() and its kin run the casts and checks of their types.
CREATE FUNCTION outbox.projection_is_closed(function oid, target oid)
RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH used (class, object) AS (
        SELECT d.refclassid, d.refobjid FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = $1
        UNION
        SELECT 'pg_type'::regclass, a.atttypid FROM pg_attribute a WHERE a.attrelid = $2 AND NOT a.attisdropped),
    harmless (class, object) AS (
        SELECT 'pg_class'::regclass::oid, $2
        UNION ALL
        SELECT 'pg_type'::regclass, unnest(ARRAY[t.oid, t.typarray]) FROM pg_type t
        WHERE t.typrelid = $2 OR t.typtype = 'e' AND NOT EXISTS (
            SELECT FROM pg_cast c WHERE c.castsource = t.oid AND c.casttarget = 'json'::regtype))
    SELECT CASE
        -- A range table entry of kind 0 is a table or a view, which can have policies and triggers.
        WHEN p.prosqlbody IS NULL OR p.prosqlbody::text ~ ':rtekind 0 ' THEN false
        -- These built-in functions take a query or a table's name as text.
        WHEN pg_get_function_sqlbody(p.oid) ~ '(_to_xml[a-z_]*|ts_stat|ts_rewrite)[(]' THEN false
        ELSE NOT EXISTS (SELECT FROM (TABLE used EXCEPT TABLE harmless) u, pg_identify_object(u.class, u.object, 0) o
                         WHERE o.schema <> 'pg_catalog') END
    FROM pg_proc p WHERE p.oid = $1
$$;
COMMENT ON FUNCTION outbox.projection_is_closed(oid, oid) IS
'whether a projection uses only its row and pg_catalog, so that no temporary object can reach it';
