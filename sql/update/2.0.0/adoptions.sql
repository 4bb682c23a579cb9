-- Invalid metadata now fails an adopted table's INSERT. Only an adoption that forwards metadata is affected.
DO $$
DECLARE
    adopted pg_catalog.regclass;
BEGIN
    FOR adopted IN
        SELECT a."table" FROM outbox.adoptions a JOIN pg_catalog.pg_proc p ON p.oid = a.function
        WHERE p.prosrc ~ 'outbox[.]adoption_(enqueue|valid_metadata)' AND p.prosrc !~ 'WHEN NULL::timestamptz <@'
        ORDER BY 1
    LOOP
        RAISE WARNING 'an INSERT into adopted table % now fails if its metadata is invalid', adopted USING
            DETAIL = 'Its event was sent without that header, subject, content type or time.',
            HINT = 'If its events have had the header outbox-drift, see docs/migrating.md, "New rows".';
    END LOOP;
END $$;
