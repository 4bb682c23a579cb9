SELECT outbox.grant_new('@FROM@');

-- A GRANT in this script records the object's whole list of privileges as the extension's own, and pg_dump leaves
-- those out. Only what CREATE EXTENSION grants may stay on that record, or a restore would lose the grants of users.
WITH ours AS (
    SELECT 'pg_catalog.pg_class'::pg_catalog.regclass AS class, oid, relname AS name, relowner AS owner, pg_catalog.acldefault('r', relowner) AS usual
    FROM pg_catalog.pg_class WHERE relnamespace = 'outbox'::pg_catalog.regnamespace
    UNION ALL
    SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass, oid, proname, proowner, pg_catalog.acldefault('f', proowner)
    FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
    UNION ALL
    SELECT 'pg_catalog.pg_namespace'::pg_catalog.regclass, oid, nspname, nspowner, pg_catalog.acldefault('n', nspowner)
    FROM pg_catalog.pg_namespace WHERE nspname = 'outbox'
), kept AS (
    SELECT i.classoid, i.objoid, i.objsubid, o.usual, ARRAY(
        SELECT item FROM pg_catalog.unnest(i.initprivs) item
        WHERE EXISTS (
            SELECT FROM pg_catalog.aclexplode(ARRAY[item]) a
            WHERE a.grantee = o.owner
            OR o.name = 'outbox' AND a.grantee::pg_catalog.regrole::text IN ('pg_monitor', 'pg_database_owner')
            OR EXISTS (
                SELECT FROM outbox.privileges p
                WHERE p.object = o.name AND a.grantee = CASE p.kind WHEN 'public' THEN 0 WHEN 'monitor' THEN 'pg_monitor'::pg_catalog.regrole::oid END))) AS items
    FROM pg_catalog.pg_init_privs i JOIN ours o ON o.class = i.classoid AND o.oid = i.objoid
), emptied AS (
    DELETE FROM pg_catalog.pg_init_privs i USING kept k
    WHERE (i.classoid, i.objoid, i.objsubid) = (k.classoid, k.objoid, k.objsubid) AND k.items IN ('{}', k.usual)
), released AS (
    -- From PostgreSQL 17 on, that record also keeps a role from being dropped.
    DELETE FROM pg_catalog.pg_shdepend d USING kept k
    WHERE d.deptype = 'i' AND d.dbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())
      AND (d.classid, d.objid, d.objsubid) = (k.classoid, k.objoid, k.objsubid)
      AND NOT EXISTS (SELECT FROM pg_catalog.unnest(k.items) item, pg_catalog.aclexplode(ARRAY[item]) a WHERE d.refobjid IN (a.grantee, a.grantor))
)
UPDATE pg_catalog.pg_init_privs i SET initprivs = k.items FROM kept k
WHERE (i.classoid, i.objoid, i.objsubid) = (k.classoid, k.objoid, k.objsubid) AND k.items NOT IN ('{}', k.usual) AND i.initprivs <> k.items;
