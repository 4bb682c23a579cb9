-- ----------------------------------------------- adoption of outbox tables
-- An adoption's trigger is the same in both editions, so it goes on after the move to the extension.

-- @from log/citus.sql citus_tables citus_refuse
-- @from enqueue/adopt_presets.sql adoption_column adoption_spring_listener adoption_preset adoption_advise
-- @from enqueue/adopt_presets.sql adoption_advise_ef_core
-- @from enqueue/adopt_row.sql adoption_complaint adoption_valid_headers adoption_valid_metadata adoption_enqueue
-- @from enqueue/adopt.sql adoption_call adoption_marking adoption_columns adoption_install adopt unadopt
-- @from enqueue/adopt.sql adoptions adoption_findings

-- The extension calls outbox.fix_settings() for these.
DO $$
DECLARE
    function text;
BEGIN
    FOREACH function IN ARRAY '{adoption_marking, adoption_install, adopt, unadopt}'::text[] LOOP
        EXECUTE format('ALTER FUNCTION outbox.%I %s', function, outbox.fixed_settings());
    END LOOP;
END $$;

-- The extension refuses such a change of the owner. That takes an event trigger, which needs a superuser.
CREATE OR REPLACE FUNCTION outbox.source_unsafe_adoptions() RETURNS TABLE (detail text, remedy text)
LANGUAGE sql STABLE AS $$
    SELECT format('role %s owns table %s, so it can run code with the rights of role %s, which adopted the table',
                  c.relowner::regrole, a."table", a.adopted_by),
           format('Make role %1$s a producer, and run ALTER FUNCTION %2$s OWNER TO %1$s;',
                  c.relowner::regrole, a.function)
    FROM outbox.adoptions a
    JOIN pg_class c ON c.oid = a."table"
    WHERE NOT pg_has_role(c.relowner, a.adopted_by::oid, 'MEMBER')
$$;
COMMENT ON FUNCTION outbox.source_unsafe_adoptions IS 'part of outbox.health(): adopted tables with a new owner';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{
    citus_tables, citus_refuse,
    adoption_column, adoption_spring_listener, adoption_preset, adoption_advise, adoption_advise_ef_core,
    adoption_complaint, adoption_valid_headers, adoption_valid_metadata, adoption_enqueue,
    adoption_call, adoption_marking, adoption_columns, adoption_install, adopt, unadopt}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');
