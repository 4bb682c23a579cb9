-- Whoever may take a message may use a library, even with only a part of a consumer's privileges.
DO $$
DECLARE
    handler text;
BEGIN
    FOR handler IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::pg_catalog.text END
        FROM pg_catalog.pg_proc p, pg_catalog.aclexplode(p.proacl) a
        WHERE p.oid = 'outbox.take(text, uuid)'::pg_catalog.regprocedure AND a.grantee <> p.proowner
    LOOP
        EXECUTE pg_catalog.format(
            'GRANT EXECUTE ON FUNCTION outbox.attempt_lock_key, outbox.refuse_commit, outbox.begin_attempt, '
            'outbox.give_back_many, outbox.running_attempts, outbox.terminate_attempts, outbox.may_listen TO %s',
            handler);
    END LOOP;
END $$;
