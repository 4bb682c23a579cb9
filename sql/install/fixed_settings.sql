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

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL',
    unnest('{fixed_settings}'::name[]), '1.1.0';
