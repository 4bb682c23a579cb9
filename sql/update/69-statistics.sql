-- ANALYZE no longer replaces these samples, and no command removes them.
DELETE FROM pg_catalog.pg_statistic s USING pg_catalog.pg_attribute a, pg_catalog.pg_class c
WHERE a.attrelid = s.starelid AND a.attnum = s.staattnum AND a.attstattarget = 0
  AND c.oid = a.attrelid AND c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relkind = 'r';
