-- ------------------------------- captures that fire before the user's triggers

-- Triggers fire in the order of their names. If a trigger of the user's updates its own row before a capture has fired,
-- that update has its event first. A whole copy then gets a correction, but a capture with a condition cannot. So its
-- triggers get an earlier name, and so do those of older captures, which keeps their order.
-- A projection, and a condition that runs as the owner, may read what the user's trigger has done. They stay behind.

CREATE FUNCTION outbox.user_triggers(target regclass) RETURNS SETOF pg_trigger
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT g.* FROM pg_trigger g
    WHERE g.tgrelid = ANY (ARRAY(SELECT outbox.rule_tables(target) UNION SELECT pg_partition_ancestors(target)))
      -- The low two bits of tgtype are ROW and BEFORE.
      AND g.tgtype & 3 = 1 AND NOT g.tgisinternal AND g.tgparentid = 0
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.oid = g.oid OFFSET 0)
      AND (SELECT NOT starts_with(p.proname, 'outbox_adopted_') FROM pg_proc p WHERE p.oid = g.tgfoid)
$$;
COMMENT ON FUNCTION outbox.user_triggers IS 'the AFTER row triggers of the user that fire for the rows of a table';

CREATE FUNCTION outbox.order_captures_for(caller oid, target regclass)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    first_name name := (SELECT min(g.tgname::text) FROM outbox.user_triggers(target) g WHERE NOT g.tginitdeferred);
    -- After the underscore, the triggers of foreign keys still come first.
    prefix text := CASE WHEN first_name > '_outbox_capturf' THEN '_' ELSE '!' END;
    late name;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND pg_has_role(caller, c.relowner, 'USAGE')) THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', target);
    END IF;
    FOR late IN
        WITH triggers AS (
            SELECT t.id, g.tgname, g.tgqual IS NOT NULL AS has_condition,
                   r.definition ? 'projection' OR outbox.is_unconfined(g.tgqual)
                       OR pg_get_triggerdef(g.oid) ~ 'outbox evaluates this as the owner' AS stays
            FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid JOIN outbox.rules r USING (kind, id, target)
            WHERE t.kind = 'capture' AND t.target = $2 AND t.for_each_row AND first_name IS NOT NULL),
        movable AS (SELECT * FROM triggers WHERE id NOT IN (SELECT id FROM triggers WHERE stays))
        SELECT m.tgname FROM movable m
        WHERE m.id <= (SELECT max(id) FROM movable WHERE has_condition AND tgname > first_name)
          AND m.tgname ~ '^_{0,1}outbox_capture_' AND m.tgname > first_name
    LOOP
        PERFORM outbox.lock_table(target, 'ACCESS EXCLUSIVE');
        CONTINUE WHEN prefix || ltrim(late, '_') = late;
        EXECUTE format('ALTER TRIGGER %I ON %s RENAME TO %I', late, target, prefix || ltrim(late, '_'));
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.order_captures_for IS 'what outbox.order_captures() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.order_captures(target regclass)
RETURNS void LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.order_captures IS
'part of outbox.capture(): lets captures with a condition fire before the triggers of the user';

-- It is public, because a role may have got its privileges by hand under an earlier release.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'order_captures', NULL, '2.1.0');

CREATE FUNCTION outbox.capture_precede(trigger oid)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    relid regclass := (SELECT g.tgrelid FROM pg_trigger g
                       WHERE g.oid = trigger AND NOT EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.oid = g.oid));
BEGIN
    PERFORM outbox.order_captures_for(c.relowner, c.oid)
    FROM pg_class c
    WHERE c.oid = ANY (ARRAY(SELECT outbox.rule_tables(relid) UNION SELECT pg_partition_ancestors(relid)))
      AND EXISTS (SELECT FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid
                  WHERE t.target = c.oid AND g.tgqual IS NOT NULL OFFSET 0);
END $$;
COMMENT ON FUNCTION outbox.capture_precede IS
'for the event trigger: orders the captures that a new or renamed trigger of the user could overtake';
