-- -------------------------------------------- independence of the session

-- src/runtime/fixed_settings.h has the same for captures and workers.
CREATE FUNCTION outbox.fixed_settings() RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT $set$SET DateStyle = 'ISO, MDY' SET IntervalStyle = postgres SET TimeZone = 'UTC' SET extra_float_digits = 1 SET bytea_output = hex
SET xmloption = content SET xmlbinary = base64 SET quote_all_identifiers = off SET standard_conforming_strings = on SET array_nulls = on
SET transform_null_equals = off SET lc_monetary = 'C' SET lc_numeric = 'C' SET lc_time = 'C'$set$;
END;
COMMENT ON FUNCTION outbox.fixed_settings() IS 'the SET clauses that make a function read and write values in the same way in every session';
