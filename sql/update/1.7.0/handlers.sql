-- A role that may receive gets the new calls of a handler, even if it has only a part of a consumer's privileges.
DO $$
DECLARE
    handler text;
BEGIN
    FOR handler IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::pg_catalog.text END
        FROM pg_catalog.pg_proc p, pg_catalog.aclexplode(p.proacl) a
        WHERE p.oid = 'outbox.receive(text, integer, interval)'::pg_catalog.regprocedure AND a.grantee <> p.proowner
    LOOP
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.park_message(text, uuid) TO %s', handler);
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.receive_many(text, integer, interval), '
                                  'outbox.take_many(text, uuid[]) TO %s', handler);
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.listen(text, bigint) TO %s', handler);
    END LOOP;
END $$;
