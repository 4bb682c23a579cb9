-- --------------------------------- roles and views in the move to the extension
-- When these run, the kit's schema is outbox_kit, and outbox is the extension's.

-- Views and SQL-standard function bodies follow the rename of a schema, so they stay with the kit.
-- Only their owners can move them: with the extension, a view shows its users all events that its owner may read.
CREATE OR REPLACE FUNCTION outbox.source_check_dependents() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    on_events text;
    on_kit text;
BEGIN
    WITH objects (class, oid, name, schema) AS (
        SELECT c.tableoid, c.oid, c.relname, c.relnamespace FROM pg_class c
        UNION ALL
        SELECT t.tableoid, t.oid, t.typname, t.typnamespace FROM pg_type t
        UNION ALL
        SELECT p.tableoid, p.oid, p.proname, p.pronamespace FROM pg_proc p
    ), dependents AS MATERIALIZED (
        SELECT d.classid, d.objid,
               o.name IN ('events', '_events', 'history', 'enqueued_events', 'pending_positions') AS uses_events
        FROM objects o
        JOIN pg_depend d ON d.refclassid = o.class AND d.refobjid = o.oid
        WHERE o.schema = 'outbox_kit'::regnamespace AND d.deptype = 'n'
    )
    SELECT string_agg(DISTINCT description, ', ') FILTER (WHERE d.uses_events), string_agg(DISTINCT description, ', ')
    INTO on_events, on_kit
    FROM dependents d, pg_describe_object(d.classid, d.objid, 0) description
    WHERE (pg_identify_object_as_address(d.classid, d.objid, 0)).object_names[1] <> 'outbox_kit';

    IF on_events IS NOT NULL THEN
        RAISE dependent_objects_still_exist USING
            MESSAGE = 'cannot move to the extension while other objects use the events of the kit',
            DETAIL = format('These use them: %s.', on_events),
            HINT = 'Drop them, and create them again after the move. '
                   'A view then shows its users all events that its owner may read.';
    ELSIF on_kit IS NOT NULL THEN
        RAISE WARNING dependent_objects_still_exist USING MESSAGE = 'some objects still use the kit',
            DETAIL = format('These will fail or see old data: %s.', on_kit),
            HINT = 'Create them again before you start the application.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_dependents IS
'fails if objects of other schemas use the kit''s events, and warns of those that use the rest of the kit';

CREATE OR REPLACE FUNCTION outbox.source_move_access() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner oid;
    access record;
    left_out text;
BEGIN
    IF to_regnamespace('outbox_kit') IS NULL OR NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'outbox') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the extension has not replaced the kit',
            HINT = 'See docs/upgrading.md, "From the kit to the extension".';
    END IF;
    PERFORM outbox_kit.source_check_dependents();
    owner := (SELECT c.relowner FROM pg_class c WHERE c.oid = 'outbox_kit.events'::regclass);
    FOR access IN
        SELECT r.rolname, p.kind FROM pg_roles r, outbox_kit.privileges p
        WHERE NOT r.rolsuper AND p.kind IN ('producer', 'consumer', 'reader', 'monitor', 'operator')
        GROUP BY r.rolname, p.kind
        HAVING bool_and(r.oid = owner OR outbox_kit.role_holds(r.oid, p.privilege, p.object, p.columns))
    LOOP
        PERFORM outbox.grant_kind(access.rolname, access.kind);
    END LOOP;

    -- A role with only a part of a kind's privileges has not got that kind, which would have given it more.
    -- The sidecar's role needs no access now.
    SELECT string_agg(quote_ident(r.rolname), ', ' ORDER BY r.rolname) INTO left_out
    FROM pg_roles r
    WHERE has_schema_privilege(r.oid, 'outbox_kit', 'USAGE')
      AND (NOT has_schema_privilege(r.oid, 'outbox', 'USAGE') OR EXISTS (
          SELECT FROM pg_proc kit JOIN pg_proc extension USING (proname)
          WHERE proname IN ('enqueue', 'inbox_accept')
            AND kit.pronamespace = 'outbox_kit'::regnamespace AND extension.pronamespace = 'outbox'::regnamespace
            AND has_function_privilege(r.oid, kit.oid, 'EXECUTE')
            AND NOT has_function_privilege(r.oid, extension.oid, 'EXECUTE')))
      AND NOT has_function_privilege(r.oid, 'outbox_kit.source_read(jsonb)'::text, 'EXECUTE');
    IF left_out IS NOT NULL THEN
        RAISE WARNING insufficient_privilege USING MESSAGE = 'some roles have less access than they had to the kit',
            DETAIL = format('These had only a part of a kind of access: %s.', left_out),
            HINT = 'Call outbox.grant_producer() or another grant function for them before you start the application.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_move_access IS
'gives each role the kinds of access to the extension that it has to the kit';
