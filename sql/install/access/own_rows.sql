-- ------------------------------------------------ views that differ by role

-- Producers and consumers have SELECT on the columns of a view, and see only their own rows of it. EXECUTE on this
-- function tells them from a role that an administrator has granted some columns, which sees all rows.
CREATE FUNCTION outbox.own_rows_only() RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN true;
COMMENT ON FUNCTION outbox.own_rows_only() IS
'a role that may execute this sees only its own rows of a view on which it has column privileges';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{producer, consumer}'::text[]), 'EXECUTE', 'own_rows_only', '1.2.0';

-- A role without any SELECT has come through somebody's view, and that view decides what it reads.
-- A view that hides rows ends in OFFSET 0 or LIMIT, because security_barrier alone lets a condition such as ^@ run on
-- hidden rows, and EXPLAIN ANALYZE then shows how many of them it has matched.
CREATE FUNCTION outbox.may_read_all(view name) RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT pg_catalog.has_table_privilege(c.oid, 'SELECT') OR NOT pg_catalog.has_any_column_privilege(c.oid, 'SELECT')
        OR NOT pg_catalog.has_function_privilege('outbox.own_rows_only()'::pg_catalog.regprocedure, 'EXECUTE')
    FROM pg_catalog.pg_class c
    WHERE c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relname = $1;
END;
COMMENT ON FUNCTION outbox.may_read_all(name) IS 'whether a view shows the current role the rows of all roles';

CREATE FUNCTION outbox.has_privileges_of(role name) RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT EXISTS (SELECT FROM pg_catalog.pg_roles r WHERE r.rolname = $1 AND pg_catalog.pg_has_role(r.oid, 'USAGE'));
END;
COMMENT ON FUNCTION outbox.has_privileges_of(name) IS
'whether the current role has the privileges of a role; false if there is no such role';

-- Views call these with the rights of whoever reads them.
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{may_read_all, has_privileges_of}'::name[]), '1.2.0';
