-- ------------------------------------- protection of tables from DROP TABLE

-- An event trigger needs a superuser. So a captured or adopted table gets an empty function of its row type, which
-- PostgreSQL's refusal of a DROP TABLE names. Unlike a view, it is not a relation that a migration tool would drop.
-- Call this after the table's triggers have changed. It runs as its caller.
CREATE OR REPLACE FUNCTION outbox.protect_table(target regclass) RETURNS void
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    class pg_class := (SELECT c FROM pg_class c WHERE c.oid = target);
    kind record;
    existing regprocedure;
    owner regrole;
    function text;
BEGIN
    FOR kind IN
        SELECT k.name, class.relpersistence <> 't' AND EXISTS (
                   SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                   WHERE t.tgrelid = target AND t.tgparentid = 0 AND (t.tgname ~ k.trigger OR p.proname ~ k.function))
               AS is_needed
        FROM (VALUES ('outbox_uncapture_before_drop'::name, '^outbox_capture_[0-9]+_row$', NULL),
                     ('outbox_unadopt_before_drop', NULL, '^outbox_adopted_')) k (name, trigger, function)
    LOOP
        FOR existing IN
            SELECT p.oid FROM pg_proc p
            WHERE p.proname = kind.name AND p.proargtypes[0] = class.reltype
              AND pg_has_role(p.proowner, 'USAGE') AND has_schema_privilege(p.pronamespace, 'USAGE')
              AND (NOT kind.is_needed OR (p.proowner, p.pronamespace) <> (class.relowner, class.relnamespace))
        LOOP
            EXECUTE format('DROP FUNCTION %s', existing);
        END LOOP;

        FOR existing, owner IN
            SELECT p.oid, p.proowner FROM pg_proc p
            WHERE p.proname = kind.name AND p.proargtypes[0] = class.reltype AND NOT kind.is_needed
        LOOP
            RAISE WARNING 'table % cannot be dropped yet', target USING
                DETAIL = 'The function that protects it belongs to another role.',
                HINT = format('As role %s, run DROP FUNCTION %s;', owner, existing);
        END LOOP;

        IF kind.is_needed
           AND NOT EXISTS (SELECT FROM pg_proc p WHERE p.proname = kind.name AND p.proargtypes[0] = class.reltype) THEN
            function := format('%s.%I(%s)', class.relnamespace::regnamespace, kind.name, class.reltype::regtype);
            EXECUTE format('CREATE FUNCTION %s RETURNS void LANGUAGE sql AS %L', function, '');
            EXECUTE format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', function);
            EXECUTE format('ALTER FUNCTION %s OWNER TO %s', function, class.relowner::regrole);
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.protect_table IS
'makes PostgreSQL refuse to drop a table without CASCADE, for as long as it is captured or adopted';

-- An update grants nothing to a role that has only some privileges of a producer.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'protect_table');
