-- --------------------------------------------------- helpers of the parts
-- They exist only while the script runs: drop_helpers.sql removes them. An update makes each CALL again.
-- The update runs this part again.

-- For a function that writes values as text, counts in days, or takes expressions of its caller. Others are spared
-- the cost.
CREATE PROCEDURE outbox.fix_settings(function regproc) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('ALTER FUNCTION %s %s', function::regprocedure, outbox.fixed_settings());
END $$;

-- Gives columns the comments of their namesakes in another relation. A later COMMENT ON COLUMN replaces one.
CREATE PROCEDURE outbox.copy_comments(source regclass, target regclass)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c record;
BEGIN
    FOR c IN
        SELECT attname, col_description(source, s.attnum) AS comment
        FROM pg_attribute s JOIN pg_attribute t USING (attname)
        WHERE s.attrelid = source AND t.attrelid = target AND s.attnum > 0
    LOOP
        EXECUTE format('COMMENT ON COLUMN %s.%I IS %L', target, c.attname, c.comment);
    END LOOP;
END $$;

-- Declares a reason of outbox.health(), which then calls the function found_by. That returns a row for each problem:
-- the reason, the facts, and a remedy if it is another than this one. The section is a heading of docs/failures.md.
SELECT pg_catalog.set_config('outbox_install.reasons', '{}', true);
CREATE PROCEDURE outbox.declare_reason(
    reason text, verdict text, found_by regproc, section text, meaning text, remedy text,
    also_found_by regproc DEFAULT NULL)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    declared jsonb := current_setting('outbox_install.reasons');
BEGIN
    IF declared ? reason THEN
        RAISE duplicate_object USING MESSAGE = format('health reason "%s" is declared twice', reason);
    ELSIF verdict NOT IN ('critical', 'warning') OR num_nulls(verdict, section, meaning, remedy) > 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('health reason "%s" is not declared correctly', reason),
            HINT = 'It needs the verdict critical or warning, a section, a meaning and a remedy.';
    ELSIF EXISTS (SELECT FROM pg_proc p WHERE p.oid IN (found_by, also_found_by)
                  AND (p.pronargs > 0 OR p.proargnames IS DISTINCT FROM '{reason, detail, remedy}')) THEN
        RAISE invalid_function_definition USING MESSAGE = format('health reason "%s" has an unfit finder', reason),
            HINT = 'A finder has no arguments, and returns the columns reason, detail and remedy.';
    END IF;
    PERFORM set_config('outbox_install.reasons', (declared || jsonb_build_object(reason, jsonb_build_object(
        'verdict', verdict, 'finders', ARRAY(SELECT p.proname FROM pg_proc p WHERE p.oid IN (found_by, also_found_by)),
        'section', section, 'meaning', meaning, 'remedy', remedy)))::text, true);
END $$;
