-- ----------------------------------------------- adoption of outbox tables
-- An adoption's trigger is the same in both editions, so it goes on after the move to the extension.

-- @from log/citus.sql citus_tables citus_refuse
-- @from enqueue/adopt_presets.sql adoption_column adoption_spring_listener adoption_preset adoption_advise
-- @from enqueue/adopt_presets.sql adoption_advise_ef_core
-- @from enqueue/adopt_row.sql adoption_complaint adoption_valid_metadata adoption_enqueue
-- @from enqueue/adopt_trigger.sql adoption_marking adoption_named_columns adoption_columns adoption_body
-- @from enqueue/adopt_trigger.sql adoption_install
-- @from enqueue/adopt.sql adoption_call adopt unadopt adoptions
-- @from enqueue/adopt_health.sql adoption_survives adoption_column_findings adoption_name_findings adoption_findings

-- The extension calls outbox.fix_settings() for these.
DO $$
DECLARE
    function text;
BEGIN
    FOREACH function IN ARRAY '{adoption_marking, adoption_body, adoption_install, adopt, unadopt}'::text[] LOOP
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

-- The extension takes the verdicts and sections from its declared reasons.
CREATE OR REPLACE FUNCTION outbox.source_adoption_findings()
RETURNS TABLE (verdict text, reason text, detail text, remedy text) LANGUAGE sql AS $$
    SELECT r.verdict, reason, a.detail, format('%s See docs/failures.md, "%s".', a.remedy, r.section)
    FROM outbox.adoption_findings() a
    JOIN (VALUES ('adoption_disabled', 'critical', 'Adoption disabled'),
                 ('adoption_broken', 'critical', 'Adopted table changed'),
                 ('adoption_outdated', 'warning', 'Adopted table changed')) r (reason, verdict, section) USING (reason)
    UNION ALL
    SELECT 'warning', 'adoption_unsafe', a.detail, a.remedy || ' -- See docs/failures.md, "Adoption unsafe".'
    FROM outbox.source_unsafe_adoptions() a
$$;
COMMENT ON FUNCTION outbox.source_adoption_findings IS 'part of outbox.health(): its rows for adoptions';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{
    citus_tables, citus_refuse,
    adoption_column, adoption_spring_listener, adoption_preset, adoption_advise, adoption_advise_ef_core,
    adoption_complaint, adoption_valid_metadata, adoption_enqueue,
    adoption_call, adoption_marking, adoption_columns, adoption_install, adopt, unadopt}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');
-- These are public, because an update grants nothing to a role that has only some privileges of a producer.
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{adoption_named_columns, adoption_body}'::name[]);
