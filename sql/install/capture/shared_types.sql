-- ------------------------------------- tables that share an aggregate type
-- The kit borrows the first two functions.

-- outbox.captures hides other owners' tables, but every role can read pg_trigger. In both editions, a capture's
-- TRUNCATE trigger has its definition as the text of a jsonb. Searching that text saves parsing it for each tenant.
CREATE FUNCTION outbox.check_default_type(target regclass)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    class  pg_class := (SELECT c FROM pg_class c WHERE c.oid = target);
    member bytea := convert_to(btrim(jsonb_build_object('aggregate_type', class.relname)::text, '{}'),
                               getdatabaseencoding());
    other  regclass;
BEGIN
    IF EXISTS (SELECT FROM pg_trigger t
               WHERE t.tgrelid = target AND t.tgname ~ '^outbox_capture_' AND position(member IN t.tgargs) > 0) THEN
        RETURN;
    END IF;
    -- The migrations of tenants may run in parallel.
    PERFORM pg_advisory_xact_lock(hashtextextended('outbox.capture ' || class.relname, 0));
    SELECT min(t.tgrelid) INTO other FROM pg_trigger t
    WHERE t.tgrelid <> target AND t.tgname ~ '^outbox_capture_' AND position(member IN t.tgargs) > 0;
    IF other IS NOT NULL THEN
        RAISE duplicate_object USING
            MESSAGE = format('table %s already has the aggregate type "%s"', other, class.relname),
            DETAIL = 'Events do not name their table, so rows with the same aggregate id would be one aggregate.',
            HINT = format('Give this table its own type, such as aggregate_type => %L. '
                          'If both tables hold the same aggregates, give aggregate_type => %L.',
                          (SELECT n.nspname FROM pg_namespace n WHERE n.oid = class.relnamespace)
                              || '_' || class.relname, class.relname);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_default_type(regclass) IS
'fails if a table is about to get its name as its aggregate type, and another table is captured with that type';

-- Tables may share a type on purpose, as an order and its lines do. So the notice is only for tables that get one type
-- from one migration or by the manual's advice: those of the same name, and the relatives of plain inheritance.
CREATE FUNCTION outbox.shared_type_notice(target regclass, aggregate_type text)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    member bytea := convert_to(btrim(jsonb_build_object('aggregate_type', aggregate_type)::text, '{}'),
                               getdatabaseencoding());
    other  regclass;
BEGIN
    WITH inheritance AS NOT MATERIALIZED (
        SELECT i.inhrelid AS child, i.inhparent AS parent FROM pg_inherits i
        WHERE NOT (SELECT c.relispartition FROM pg_class c WHERE c.oid = i.inhrelid)
    ), candidate (oid) AS (
        SELECT c.oid FROM pg_class c JOIN pg_class own ON own.relname = c.relname WHERE own.oid = target
        UNION
        SELECT i.child FROM inheritance i WHERE i.parent = target
        UNION
        SELECT unnest(ARRAY[i.parent, i.child]) FROM inheritance i JOIN inheritance own USING (parent)
        WHERE own.child = target
    )
    SELECT min(t.tgrelid) INTO other FROM pg_trigger t
    WHERE t.tgrelid = ANY (ARRAY(SELECT c.oid FROM candidate c WHERE c.oid <> target))
      AND t.tgname ~ '^outbox_capture_[0-9]+_truncate$' AND position(member IN t.tgargs) > 0;
    IF other IS NOT NULL THEN
        RAISE NOTICE 'tables % and % have the same aggregate type "%"', target, other, aggregate_type USING
            DETAIL = 'Events do not name their table, so rows with the same aggregate id are one aggregate.',
            HINT = 'If both tables can have the same id, capture each with its own aggregate_type.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.shared_type_notice(regclass, text) IS
'gives a notice if a table of the same name, or a relative by inheritance, is captured with this aggregate type';

-- It finds the same tables as the notice. It groups them, because thousands of tenants have millions of pairs.
CREATE FUNCTION outbox.shared_types()
RETURNS TABLE (captured regclass, aggregate_type text, other regclass, is_namesake boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH typed AS (
        SELECT DISTINCT c.oid, c.relname, c.relispartition, r.definition ->> 'aggregate_type' AS type
        FROM outbox.rules r JOIN pg_class c ON c.oid = r.target
        WHERE r.kind = 'capture'
    ), member (oid, type, name, family) AS (
        SELECT t.oid, t.type, t.relname, NULL::oid FROM typed t
        UNION ALL
        SELECT t.oid, t.type, NULL, t.oid FROM typed t
        UNION ALL
        SELECT t.oid, t.type, NULL, i.inhparent FROM typed t JOIN pg_inherits i ON i.inhrelid = t.oid
        WHERE NOT t.relispartition
    ), paired AS (
        SELECT m.oid, m.type, m.name IS NOT NULL AS is_namesake,
               coalesce(nullif(min(m.oid) OVER alike, m.oid), max(m.oid) OVER alike) AS other
        FROM member m
        WINDOW alike AS (PARTITION BY m.type, m.name, m.family))
    SELECT DISTINCT ON (p.oid, p.type) p.oid::regclass, p.type, p.other::regclass, p.is_namesake
    FROM paired p WHERE p.other <> p.oid
    ORDER BY p.oid, p.type, p.is_namesake DESC, p.other
$$;
COMMENT ON FUNCTION outbox.shared_types() IS
'the tables that share an aggregate type with a table of the same name or a relative by inheritance, and one of those';

-- capture() runs as its caller, who may have only the single grants that an earlier release needed.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'shared_type_notice', NULL, '1.6.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'check_default_type', NULL, '2.0.0');
