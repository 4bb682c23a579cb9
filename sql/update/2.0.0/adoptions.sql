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

    -- outbox.adopt() now refuses this, but the table's INSERTs must go on.
    FOR adopted IN
        SELECT a."table" FROM outbox.adoptions a
        JOIN pg_catalog.pg_proc p ON p.oid = a.function
        JOIN pg_catalog.pg_constraint k ON k.conrelid = a."table" AND k.contype = 'p'
        JOIN pg_catalog.pg_attribute c ON c.attrelid = k.conrelid AND c.attnum = k.conkey[1]
        WHERE a.preset = 'ef-core' AND c.atttypid = 'uuid'::pg_catalog.regtype
          AND pg_catalog.strpos(p.prosrc, pg_catalog.format('aggregate_id => (%I)::text', c.attname)) = 0
        ORDER BY 1
    LOOP
        RAISE WARNING 'adopted table % has a uuid key, so the events of one save can be out of order', adopted USING
            HINT = 'Give the table a numeric key, as docs/migrating.md shows under "EF Core".';
    END LOOP;
END $$;
