-- --------------------------------------------------------------- tenants

-- For tenants: the same with the rights of whoever reads it, so that the policies of outbox.log hold.
DO $$
DECLARE
    query text := pg_catalog.pg_get_viewdef('outbox.events'::pg_catalog.regclass);
BEGIN
    -- The update runs this again.
    IF query IS DISTINCT FROM pg_catalog.pg_get_viewdef(pg_catalog.to_regclass('outbox.own_events')) THEN
        EXECUTE 'CREATE OR REPLACE VIEW outbox.own_events WITH (security_invoker = on) AS ' || query;
    END IF;
END $$;
COMMENT ON VIEW outbox.own_events IS
'for tenants: the events that the policies of outbox.log let the role see';
CALL outbox.copy_comments('outbox.events', 'outbox.own_events');

-- A dump has the tenants' grants, but neither their policies nor the switch of row-level security. That switch can't be
-- on for everybody, because pg_read_all_data could then make no dump. So it follows the grants. A tenant may read the
-- log, where the policies hold, but not its partitions.
CREATE FUNCTION outbox.follow_grants() RETURNS event_trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (
        SELECT FROM pg_class c, aclexplode(c.relacl) a
        WHERE c.oid = 'outbox.delivery'::regclass AND NOT c.relrowsecurity AND a.privilege_type = 'SELECT'
          AND has_table_privilege(a.grantee, 'outbox.own_events', 'SELECT')
          AND has_table_privilege(a.grantee, 'outbox.log', 'SELECT')
          AND NOT has_table_privilege(a.grantee, 'outbox.log_0', 'SELECT'))
    THEN
        ALTER TABLE outbox.delivery ENABLE ROW LEVEL SECURITY;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.follow_grants() IS 'event trigger: restored tenants see nothing until their policies are back';
CREATE EVENT TRIGGER outbox_follow_grants ON ddl_command_end WHEN TAG IN ('GRANT') EXECUTE FUNCTION outbox.follow_grants();
ALTER EVENT TRIGGER outbox_follow_grants ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_grants IS 'enables row-level security when a restore brings tenants';

INSERT INTO outbox.privileges SELECT 'tenant', 'SELECT', unnest('{own_events, log, delivery, watermark}'::name[]);
