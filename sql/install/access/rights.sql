-- ------------------------------------------------- code with another role's rights

-- Rows of these tables name code, and the role that runs it. A privilege on all tables, such as pg_write_all_data, must
-- not make its holder a superuser.
CREATE FUNCTION outbox.only_owner_writes() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_has_role((SELECT c.relowner FROM pg_class c WHERE c.oid = TG_RELID), 'USAGE') THEN
        RETURN NULL;
    END IF;
    RAISE insufficient_privilege USING MESSAGE = format('permission denied to write %s', TG_RELID::regclass),
        DETAIL = 'Its rows decide which code runs with the rights of other roles, so only its owner may write them.',
        HINT = 'Use the functions of the extension. Restore a dump as a superuser.';
END $$;
COMMENT ON FUNCTION outbox.only_owner_writes() IS 'trigger of the tables whose rows name code to run: refuses writes by others than the table''s owner';
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.privileges
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.replay_job
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.capture_settings
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.subscription
    EXECUTE FUNCTION outbox.only_owner_writes();
-- Its rows say who may receive the messages.
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.queue
    EXECUTE FUNCTION outbox.only_owner_writes();

CREATE FUNCTION outbox.lint_rights(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH superusers AS (SELECT r.oid FROM pg_roles r WHERE r.rolsuper)
    SELECT 'schema outbox', CASE c.role WHEN 0 THEN 'PUBLIC' ELSE c.role::regrole::text END || ' may create objects in it',
           'A function with the name of one of the extension''s can catch calls, and runs with the caller''s rights.',
           'Make a superuser the owner of the schema, and revoke CREATE on it from all other roles.', 'error'
    FROM pg_namespace n,
         LATERAL (SELECT n.nspowner UNION SELECT a.grantee FROM aclexplode(n.nspacl) a WHERE a.privilege_type = 'CREATE') c (role)
    WHERE n.nspname = 'outbox' AND c.role NOT IN (TABLE superusers)
    UNION ALL
    SELECT c.oid::regclass::text, format('trigger "%s" calls a function of role %s', t.tgname, p.proowner::regrole),
           'Workers write this table with the rights of a superuser.', 'Drop the trigger, or make a superuser the owner of its function.', 'error'
    FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_proc p ON p.oid = t.tgfoid
    WHERE c.relnamespace = 'outbox'::regnamespace AND p.proowner NOT IN (TABLE superusers)
    UNION ALL
    SELECT a."table"::text, format('is adopted by role %s, and owned by role %s', a.adopted_by, c.relowner::regrole),
           'The owner can make the trigger run its own code with the adopter''s rights.',
           format('ALTER FUNCTION %s OWNER TO %s, which must be a producer.', a.function, c.relowner::regrole), 'error'
    FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table" WHERE NOT pg_has_role(c.relowner, a.adopted_by::oid, 'MEMBER')
    UNION ALL
    SELECT DISTINCT s.handler, 'handles messages as a superuser and sets no search_path',
           'The database''s owner decides what unqualified names in it mean, and so can gain a superuser''s rights.',
           'Choose another role by run_as, or give the function SET search_path = pg_catalog, pg_temp.', 'warning'
    FROM outbox.subscription s JOIN pg_roles r ON r.rolname = s.run_as AND r.rolsuper
         JOIN pg_proc p ON p.oid = to_regprocedure(s.handler || '(outbox.message)')
    WHERE p.prosqlbody IS NULL AND NOT EXISTS (SELECT FROM unnest(p.proconfig) c WHERE starts_with(c, 'search_path='))
      AND (SELECT d.datdba FROM pg_database d WHERE d.datname = current_database()) NOT IN (TABLE superusers)
$$;
COMMENT ON FUNCTION outbox.lint_rights() IS 'part of outbox.lint(): where the code of one role can run with the rights of another';
