-- --------------------------------------------------------------- callers

-- PostgreSQL lets every role execute a new function, and a restore without privileges loses the REVOKE that ends this.
-- So whenever PUBLIC may execute this function, each one that runs with the owner's rights calls it first.
-- Such a function can't see who has called it, so the session's role must have a grant of its own.
CREATE OR REPLACE FUNCTION outbox.source_check_caller(function name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    caller name := coalesce(nullif(current_setting('role'), 'none'), session_user);
BEGIN
    IF NOT EXISTS (
        SELECT FROM pg_proc p, aclexplode(coalesce(p.proacl, acldefault('f', p.proowner))) a
        WHERE p.pronamespace = 'outbox'::regnamespace AND p.proname = function AND p.prosecdef
          AND CASE WHEN a.grantee <> 0 THEN pg_has_role(caller, a.grantee, 'USAGE') END)
    THEN
        RAISE insufficient_privilege USING MESSAGE = format('permission denied for function %s', function),
            DETAIL = 'The kit ignores grants to PUBLIC, which a restore without privileges leaves behind.',
            HINT = 'As the owner of the kit, grant access again, for example with outbox.grant_producer().';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_caller(name) IS
'fails unless the session''s role may execute a function by other privileges than those of PUBLIC';
