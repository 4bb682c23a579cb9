-- A column may have a new comment, and columns.sql describes only those that have none.
DO $$
DECLARE
    c record;
BEGIN
    FOR c IN
        SELECT k.relname, a.attname
        FROM pg_catalog.pg_class k JOIN pg_catalog.pg_attribute a ON a.attrelid = k.oid AND a.attnum > 0
        WHERE k.relnamespace = 'outbox'::pg_catalog.regnamespace AND pg_catalog.col_description(k.oid, a.attnum) IS NOT NULL
    LOOP
        EXECUTE pg_catalog.format('COMMENT ON COLUMN outbox.%I.%I IS NULL', c.relname, c.attname);
    END LOOP;
END $$;
