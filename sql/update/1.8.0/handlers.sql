-- Whoever may give a message back may snooze it, even with only a part of a consumer's privileges.
DO $$
DECLARE
    handler text;
BEGIN
    FOR handler IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::pg_catalog.text END
        FROM pg_catalog.pg_proc p, pg_catalog.aclexplode(p.proacl) a
        WHERE p.oid = 'outbox.give_back(text, uuid, integer, text, interval)'::pg_catalog.regprocedure
          AND a.grantee <> p.proowner
    LOOP
        EXECUTE pg_catalog.format(
            'GRANT EXECUTE ON FUNCTION outbox.snooze_message(text, uuid, integer, interval) TO %s', handler);
    END LOOP;
END $$;
