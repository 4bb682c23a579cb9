-- -------------------------------------------- independence of the session

-- src/runtime/fixed_settings.h has the same for captures and workers.
CREATE FUNCTION outbox.fixed_settings() RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT $set$SET DateStyle = 'ISO, MDY' SET IntervalStyle = postgres SET TimeZone = 'UTC' SET extra_float_digits = 1 SET bytea_output = hex
SET xmloption = content SET xmlbinary = base64 SET quote_all_identifiers = off SET standard_conforming_strings = on SET array_nulls = on
SET transform_null_equals = off SET lc_monetary = 'C' SET lc_numeric = 'C' SET lc_time = 'C'$set$;
END;
COMMENT ON FUNCTION outbox.fixed_settings() IS 'the SET clauses that make a function read and write values in the same way in every session';

-- These functions write values as text, count in days, or take expressions of their caller. Others are spared the cost.
DO $$
-- The update runs this again.
DECLARE
    routine pg_catalog.regprocedure;
BEGIN
    FOR routine IN
        SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
        AND proname = ANY ('{adopt, adoption_install, adoption_marking, capture, guard, health, inbox_configure, inbox_warning, lint,
                             not_armed_because, purge, ranges, replay_for, replay_query, report_html, rule_check, subscribe_for,
                             subscribe_partitions_for, trigger_definition, unadopt, verify_archive,
                             backfill_basis, backfill_batch, backfill_capture, backfill_key, backfill_measure,
                             backfill_require_owner, backfill_source, backfill_start}')
    LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s %s', routine, outbox.fixed_settings());
    END LOOP;
END $$;

CREATE FUNCTION outbox.lint_adoptions(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a."table"::text, 'was adopted by version 1.0.0', 'Its events depend on settings of the writer, such as extra_float_digits and bytea_output.',
           format('ALTER FUNCTION %s %s;', a.function, translate(outbox.fixed_settings(), E'\n', ' ')), 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE ('bytea_output=hex' = ANY (p.proconfig)) IS NOT TRUE
    UNION ALL
    SELECT a."table"::text, 'shares the function of an adoption that marks the rows of one table only',
           'Rows of the other table are forwarded but not marked.',
           'Call outbox.unadopt() for both tables, and then outbox.adopt() for each.', 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE p.prosrc ~ 'IF FOUND THEN' AND p.prosrc !~ 'TG_RELID'
      AND EXISTS (SELECT FROM outbox.adoptions o WHERE o.function = a.function AND o."table" <> a."table")
      AND NOT EXISTS (SELECT FROM pg_inherits i WHERE a."table"::oid IN (i.inhrelid, i.inhparent))
$$;
COMMENT ON FUNCTION outbox.lint_adoptions() IS 'part of outbox.lint(): adoptions whose function an earlier version has written';

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{fixed_settings, lint_adoptions}'::name[]), '1.1.0';
