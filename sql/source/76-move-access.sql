-- --------------------------------- roles and views in the move to the extension
-- When these run, the kit's schema is outbox_kit, and outbox is the extension's.

-- A view follows the rename of a schema, so it would go on showing only the kit's events.
CREATE OR REPLACE FUNCTION outbox.source_move_views() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    names CONSTANT text := 'outbox_kit[.](events|history|pending_positions)[[:>:]]';
    v record;
    remaining text;
BEGIN
    -- The extension refuses a view whose owner is only a producer.
    FOR v IN
        SELECT c.oid::regclass AS name, 'WITH (' || array_to_string(c.reloptions, ', ') || ')' AS options
        FROM pg_class c
        WHERE c.relkind = 'v' AND c.relpersistence <> 't' AND c.relnamespace <> 'outbox_kit'::regnamespace
          AND has_any_column_privilege(c.relowner, 'outbox.events', 'SELECT')
    LOOP
        CONTINUE WHEN pg_get_viewdef(v.name) !~ names;
        BEGIN
            EXECUTE format('CREATE OR REPLACE VIEW %s %s AS %s', v.name, v.options,
                           regexp_replace(pg_get_viewdef(v.name), names, E'outbox.\\1', 'g'));
        EXCEPTION WHEN syntax_error_or_access_rule_violation THEN
            NULL;  -- It needs the row type of the kit's view. The warning names it.
        END;
    END LOOP;

    WITH replaced (class, oid) AS (
        VALUES ('pg_class'::regclass::oid, 'outbox_kit.events'::regclass::oid),
               ('pg_type'::regclass::oid, 'outbox_kit.events'::regtype::oid)
        UNION ALL
        SELECT p.tableoid, p.oid FROM pg_proc p
        WHERE p.pronamespace = 'outbox_kit'::regnamespace AND p.proname IN ('history', 'pending_positions')
    )
    SELECT string_agg(DISTINCT pg_describe_object(d.classid, d.objid, 0), ', ') INTO remaining
    FROM pg_depend d JOIN replaced r ON r.class = d.refclassid AND r.oid = d.refobjid
    WHERE d.deptype = 'n' AND (pg_identify_object_as_address(d.classid, d.objid, 0)).object_names[1] <> 'outbox_kit';
    IF remaining IS NOT NULL THEN
        RAISE WARNING dependent_objects_still_exist USING MESSAGE = 'some objects still use the events of the kit',
            DETAIL = format('These see no new events: %s.', remaining),
            HINT = 'Create them again. A producer''s view must read outbox.inserted_events.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_move_views IS 'points the views that read the kit''s events at the extension''s';

CREATE OR REPLACE FUNCTION outbox.source_move_access() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner oid;
    access record;
BEGIN
    IF to_regnamespace('outbox_kit') IS NULL OR NOT EXISTS (SELECT FROM pg_extension WHERE extname = 'outbox') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the extension has not replaced the kit',
            HINT = 'See docs/upgrading.md, "From the kit to the extension".';
    END IF;
    owner := (SELECT c.relowner FROM pg_class c WHERE c.oid = 'outbox_kit.events'::regclass);
    FOR access IN
        SELECT r.rolname, p.kind FROM pg_roles r, outbox_kit.privileges p
        WHERE NOT r.rolsuper AND p.kind IN ('producer', 'consumer', 'reader', 'monitor', 'operator')
        GROUP BY r.rolname, p.kind
        HAVING bool_and(r.oid = owner OR outbox_kit.role_holds(r.oid, p.privilege, p.object, p.columns))
    LOOP
        PERFORM outbox.grant_kind(access.rolname, access.kind);
    END LOOP;
    PERFORM outbox_kit.source_move_views();
END $$;
COMMENT ON FUNCTION outbox.source_move_access IS
'gives each role the kinds of access to the extension that it has to the kit, and moves the views on events';
