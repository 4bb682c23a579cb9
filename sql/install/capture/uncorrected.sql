-- ------------------------------------------ captures that get no corrections

-- src/capture/capture_copy.c has the same rule of what a whole copy is.
CREATE FUNCTION outbox.uncorrected_captures(tables regclass[])
RETURNS TABLE (captured regclass, aggregate_id text[], names text, has_all_operations boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH captures AS (
        SELECT r.target, r.name, s.aggregate_type, s.key_columns, s.changed_columns,
               s.insert_event, s.update_event, s.delete_event,
               -- Printing the condition would wait for a lock on the captured table.
               EXISTS (SELECT FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid
                       WHERE t.kind = 'capture' AND t.id = r.id AND t.target = r.target
                         AND g.tgqual IS NOT NULL) AS has_condition,
               ARRAY(SELECT a.attname FROM pg_attribute a
                     WHERE a.attrelid = r.target AND a.attnum > 0 AND NOT a.attisdropped
                       AND (a.attname = ANY (s.columns) AND a.attname <> ALL (s.except_columns)) IS NOT FALSE
                     ORDER BY a.attnum) AS payload
        FROM outbox.rules r, jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
        WHERE r.kind = 'capture' AND r.target = ANY (tables) AND s.projection IS NULL),
    copies AS (
        SELECT c.target, c.aggregate_type, c.key_columns, c.payload FROM captures c
        WHERE num_nulls(c.insert_event, c.update_event, c.delete_event) = 0 AND NOT c.has_condition
        UNION
        SELECT c.target, c.aggregate_type, c.key_columns, c.payload FROM captures c
        WHERE NOT c.has_condition AND c.changed_columns IS NULL
        GROUP BY c.target, c.aggregate_type, c.key_columns, c.payload
        HAVING count(c.insert_event) > 0 AND count(c.update_event) > 0 AND count(c.delete_event) > 0)
    SELECT c.target, c.key_columns, string_agg(format('"%s"', c.name), ', ' ORDER BY c.name),
           count(c.insert_event) > 0 AND count(c.update_event) > 0 AND count(c.delete_event) > 0
    FROM captures c
    WHERE NOT EXISTS (SELECT FROM copies w
                      WHERE w.target = c.target AND w.aggregate_type = c.aggregate_type
                        AND w.key_columns = c.key_columns AND w.payload @> c.payload)
    GROUP BY c.target, c.aggregate_type, c.key_columns
$$;
COMMENT ON FUNCTION outbox.uncorrected_captures IS
'the captures of these tables that are no whole copy, with a row for each kind of aggregate';

-- Triggers fire in the order of their names. All get the same prefix, which keeps their order among themselves.
CREATE FUNCTION outbox.after_triggers(target regclass, OUT has_any boolean, OUT renames text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(*) > 0,
           CASE WHEN bool_or(NOT g.tginitdeferred AND g.tgname < ANY (ARRAY(
               SELECT c.tgname
               FROM outbox.rule_triggers t JOIN pg_trigger c ON c.oid = t.oid JOIN outbox.rules r USING (kind, id, target)
               WHERE t.kind = 'capture' AND t.target = $1 AND t.for_each_row
                 AND (c.tgqual IS NOT NULL OR NOT r.definition ?& '{insert_event, update_event, delete_event}'))))
           THEN string_agg(
               format('ALTER TRIGGER %I ON %s RENAME TO %I;', g.tgname, g.tgrelid::regclass, 'z_' || g.tgname),
               ' ' ORDER BY g.tgname DESC, g.tgrelid) END
    FROM outbox.user_triggers(target) g
$$;
COMMENT ON FUNCTION outbox.after_triggers IS
'whether a table has AFTER row triggers of the user. If one fires before the captures, statements that change that';

-- No remedy may replace these captures with a whole copy, which would publish what they keep back.
CREATE FUNCTION outbox.copy_hazards(tables regclass[])
RETURNS TABLE (captured regclass, problem text, reason text, remedy text, is_likely boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT u.captured,
           concat('has ', CASE WHEN t.has_any THEN 'AFTER triggers, and ' END,
                  CASE WHEN k.is_deferrable THEN 'a deferrable key, and ' END,
                  'captures that are no whole copy: ', u.names),
           'They get no corrections. If a trigger changes the table, or a row takes the key of another in one '
           'statement, a row''s last event can show an earlier state.',
           concat('Business events need nothing. For a consumer''s copy, ',
                  'rename your triggers so that they fire after the captures, in their present order: '
                      || t.renames || ' Also ',
                  'let no AFTER trigger change other rows of the table, and let no statement give a row the key that '
                  'another one had.'),
           u.has_all_operations AND (t.renames IS NOT NULL OR k.is_deferrable)
    FROM outbox.uncorrected_captures(tables) u,
         outbox.after_triggers(u.captured) t,
         LATERAL (SELECT count(*) > 0 AS is_deferrable FROM pg_index i
                  WHERE i.indrelid = u.captured AND i.indisunique AND NOT i.indimmediate
                    AND (i.indisprimary OR (i.indkey::int2[])[0:i.indnkeyatts - 1] <@ ARRAY(
                        SELECT a.attnum FROM pg_attribute a
                        WHERE a.attrelid = u.captured AND a.attname = ANY (u.aggregate_id)))) k
    WHERE u.has_all_operations OR t.has_any OR k.is_deferrable
$$;
COMMENT ON FUNCTION outbox.copy_hazards IS
'the captures of these tables from which a copy can go stale, and whether ordinary writes can cause that';

CREATE FUNCTION outbox.lint_copies(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT h.captured::text, h.problem, h.reason, h.remedy, 'info'
    FROM outbox.copy_hazards(ARRAY(SELECT DISTINCT t.target FROM outbox.rule_triggers t)) h;
END $$;
COMMENT ON FUNCTION outbox.lint_copies() IS
'part of outbox.lint(): captures that get no corrections, but may need them';

CREATE FUNCTION outbox.capture_check_copy(target regclass)
RETURNS void LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.capture_check_copy IS 'part of outbox.capture(): warns if a copy is likely to go stale';

CREATE FUNCTION outbox.capture_check_copy_for(caller oid, target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    hazard record;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND pg_has_role(caller, c.relowner, 'USAGE')) THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', target);
    END IF;
    FOR hazard IN SELECT * FROM outbox.copy_hazards(ARRAY[target]) h WHERE h.is_likely LOOP
        RAISE WARNING 'table % %', target, hazard.problem USING DETAIL = hazard.reason, HINT = hazard.remedy;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.capture_check_copy_for IS
'what outbox.capture_check_copy() does, for a caller whose rights it checks';

-- It is public, because a role may have got its privileges by hand under an earlier release.
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_copy', NULL, '1.5.0');
