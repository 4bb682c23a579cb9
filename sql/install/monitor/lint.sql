-- ------------------------------------------------------------------ lint

-- The source of a function, one in SQL's own syntax included.
CREATE FUNCTION outbox.lint_source(function oid)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
AS $$SELECT CASE WHEN p.prosqlbody IS NULL THEN p.prosrc ELSE pg_get_functiondef(p.oid) END FROM pg_proc p WHERE p.oid = $1$$;
COMMENT ON FUNCTION outbox.lint_source(oid) IS 'part of outbox.lint(): what a function does, in its language';

-- Functions of users: not the system's, and no extension's.
CREATE VIEW outbox.lint_functions AS
SELECT p.oid, p.oid::regprocedure::text AS name,
       pg_catalog.regexp_replace(pg_catalog.regexp_replace(outbox.lint_source(p.oid), E'--[^\\n]*', '', 'g'), E'/\\*.*?\\*/', '', 'g') AS source
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
WHERE l.lanname NOT IN ('c', 'internal') AND p.prokind IN ('f', 'p')
  AND p.pronamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.classid = 'pg_catalog.pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e');
COMMENT ON VIEW outbox.lint_functions IS 'part of outbox.lint(): functions of users, with their source without comments';
COMMENT ON COLUMN outbox.lint_functions.oid IS 'the function''s OID';
COMMENT ON COLUMN outbox.lint_functions.name IS 'its signature';
COMMENT ON COLUMN outbox.lint_functions.source IS 'its text without comments';

-- What keeps a change from becoming an event.
CREATE FUNCTION outbox.lint_tables(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH targets AS (SELECT DISTINCT r.target FROM outbox.rules r WHERE r.kind = 'capture'),
    tables AS (SELECT t.target, r.relid FROM targets t CROSS JOIN LATERAL outbox.rule_tables(t.target) r (relid))
    SELECT s.captured::text, 'captured, but not guarded, and others than its owner may write it',
           'If a trigger is disabled or skips a change, the change is committed without an event.',
           format('Call outbox.guard(%L, %L, %L).', s.captured, s.aggregate_type, s.aggregate_id), 'info'
    -- A guard would refuse each change that the capture leaves out on purpose.
    FROM (SELECT DISTINCT ON (w.captured) w.captured, w.aggregate_type, w.aggregate_id FROM outbox.captures w
          WHERE num_nulls(w.insert_event, w.update_event, w.delete_event) = 0
            AND num_nonnulls(w.changed, w.projection) = 0 AND w.on_key_change = 'split'
            AND NOT EXISTS (SELECT FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid
                            WHERE t.kind = 'capture' AND t.id = w.id AND t.target = w.captured AND g.tgqual IS NOT NULL)
            AND (w.unchanged_updates OR num_nonnulls(w.columns, w.except_columns) = 0)
          ORDER BY w.captured, w.id) s JOIN pg_class c ON c.oid = s.captured
    WHERE NOT EXISTS (SELECT FROM outbox.rules g WHERE g.kind = 'guard' AND g.target = s.captured)
      AND EXISTS (SELECT FROM aclexplode(c.relacl) a WHERE a.grantee <> c.relowner AND a.privilege_type IN ('INSERT', 'UPDATE', 'DELETE'))
    UNION ALL
    SELECT t.relid::text, 'BEFORE trigger "' || g.tgname || '" may return NULL',
           'The row is then not written, and there is no event, without an error.',
           'Raise an error in ' || f.name || ' instead, if the writer should know.', 'info'
    FROM tables t JOIN pg_trigger g ON g.tgrelid = t.relid AND NOT g.tgisinternal AND g.tgtype & 3 = 3
         JOIN outbox.lint_functions f ON f.oid = g.tgfoid AND f.source ~* E'\\mreturn\\s+null\\M'
    UNION ALL
    SELECT t.relid::text, 'rule "' || w.rulename || '" replaces a command by another',
           'A command that does not reach the table creates no event.', 'Use a trigger instead of the rule.', 'warning'
    FROM tables t JOIN pg_rewrite w ON w.ev_class = t.relid AND w.is_instead AND w.ev_type <> '1'
    UNION ALL
    SELECT t.relid::text, 'trigger "' || g.tgname || '" is disabled', 'Rows and their events lack the changes that this trigger would make.',
           'ALTER TABLE ' || t.relid || ' ENABLE TRIGGER ' || quote_ident(g.tgname) || ', or drop it.', 'info'
    FROM tables t JOIN pg_trigger g ON g.tgrelid = t.relid AND NOT g.tgisinternal AND g.tgenabled = 'D' AND g.tgname !~ '^[_!]{0,1}outbox_'
    UNION ALL
    SELECT t.relid::text, 'is a foreign partition below ' || r.kind || ' "' || r.name || '" of ' || r.target,
           'Two servers commit the row and its event, so a crash can keep one of them. TRUNCATE, and writes on the other '
           || 'server, go unnoticed.',
           'Call outbox.' || r.kind || '() on the server that stores the rows, and here only for the local partitions.',
           'warning'
    FROM outbox.rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid)
         JOIN pg_class c ON c.oid = t.relid AND c.relkind = 'f'
    UNION ALL
    SELECT 'publication ' || quote_ident(p.pubname), 'replicates tables of schema outbox',
           'A subscriber that receives rows of the log stops publishing until outbox.arm() is called.',
           'List the tables to be published, instead of FOR ALL TABLES.', 'warning'
    FROM (SELECT DISTINCT t.pubname FROM pg_publication_tables t WHERE t.schemaname = 'outbox') p
    UNION ALL
    SELECT 'event trigger outbox_follow_ddl', 'is disabled', 'Captures don''t follow renamed columns, and TRUNCATE of new partitions goes unnoticed.',
           'ALTER EVENT TRIGGER outbox_follow_ddl ENABLE ALWAYS.', 'error'
    FROM pg_event_trigger e WHERE e.evtname = 'outbox_follow_ddl' AND e.evtenabled <> 'A'
    UNION ALL
    SELECT 'event trigger outbox_follow_triggers', 'is disabled', 'Conditions of new captures run with the rights of the writer.',
           'ALTER EVENT TRIGGER outbox_follow_triggers ENABLE ALWAYS.', 'error'
    FROM pg_event_trigger e WHERE e.evtname = 'outbox_follow_triggers' AND e.evtenabled <> 'A'
$$;
COMMENT ON FUNCTION outbox.lint_tables() IS 'part of outbox.lint(): what keeps changes of captured tables from becoming events';

-- Code that publishes past the outbox, or loses its errors.
CREATE FUNCTION outbox.lint_code(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.name, 'publishes by ' || w.how, w.reason, 'Call outbox.enqueue(), or let outbox.capture() make the event.', w.severity
    FROM outbox.lint_functions f JOIN (VALUES
        ('NOTIFY', E'(\\mpg_notify\\s*\\()|(\\mnotify\\s+["[:alpha:]_])', 'A client that is not listening at that moment misses the notification.', 'warning'),
        ('dblink', E'\\mdblink(_\\w+)?\\s*\\(', 'The other connection commits by itself, even if this transaction rolls back.', 'warning'),
        ('HTTP', E'(\\mhttp(_get|_post|_put|_delete|_patch|_head)?\\s*\\()|(\\mnet\\.http_\\w+\\s*\\()|(\\murllib)|(\\mrequests\\.(get|post|put|patch|delete)\\s*\\()|(\\mLWP::)',
         'The request isn''t part of the transaction: a rollback does not undo it, and it is lost if sending fails.', 'warning'),
        ('NATS functions', E'\\mnats_(publish|request|put|kv)\\w*\\s*\\(', 'The message isn''t part of the transaction: a rollback does not undo it, and it is lost if sending fails.', 'warning'),
        ('another broker''s functions', E'(\\mamqp\\.publish\\s*\\()|(\\mkafka\\w*\\.\\w*produce\\w*\\s*\\()|(\\mpublish_to_(kafka|rabbitmq)\\w*\\s*\\()',
         'The message isn''t part of the transaction: a rollback does not undo it, and it is lost if sending fails.', 'warning'),
        ('COPY TO PROGRAM', E'\\mto\\s+program\\M', 'The program runs at once, even if this transaction rolls back.', 'warning')
    ) w (how, pattern, reason, severity) ON f.source ~* w.pattern
    UNION ALL
    SELECT f.name, 'catches all errors around outbox.enqueue()', 'An event that is refused is lost, and the transaction goes on without it.',
           'Let the error through, or catch only what you can deal with.', 'error'
    FROM outbox.lint_functions f
    WHERE f.source ~* E'\\moutbox\\.(enqueue\\w*\\s*\\(|events\\M)' AND f.source ~* E'\\mexception\\M.*\\mwhen\\s+others\\M'
$$;
COMMENT ON FUNCTION outbox.lint_code() IS 'part of outbox.lint(): functions that publish past the outbox, or lose its errors; by their text, so it may err';

CREATE FUNCTION outbox.lint_periods(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT p.name, format('is only %s seconds', trim_scale(extract(epoch FROM p.period))),
           'A number without a unit is in seconds. Nothing is kept for longer.', 'Give a unit, as in ' || p.example || '.',
           'warning'
    FROM (SELECT 'setting ' || s.name, s.setting::integer * interval '1 s', s.name || ' = ''30d'''
          FROM pg_settings s WHERE s.name IN ('outbox.retention', 'outbox.dead_letter_retention')
          UNION ALL
          SELECT format('retention of inbox "%s"', c.consumer), c.retention,
                 format('outbox.inbox_configure(%L, retention => ''30 days'')', c.consumer)
          FROM outbox.inbox_consumer c
          UNION ALL
          SELECT 'keep of the bridge', b.keep, 'keep => ''3 days'' of outbox.bridge()' FROM outbox.bridge_source b
    ) p (name, period, example)
    WHERE p.period > '0' AND p.period < '1 min';
END $$;
COMMENT ON FUNCTION outbox.lint_periods() IS 'part of outbox.lint(): periods that are so short that a unit may be missing';

-- enqueue() accepts these values, because released versions did.
CREATE FUNCTION outbox.lint_attributes(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    uri CONSTANT text := '([][A-Za-z0-9._~:/?#@!$&''()*+,;=-]|%[0-9A-Fa-f]{2})*$';
    token CONSTANT text := '[A-Za-z0-9!#$&^_.+-]+';
    -- In other encodings, the codes from 0x80 to 0x9f can be letters.
    control CONSTANT text := CASE getdatabaseencoding() WHEN 'UTF8' THEN E'[\\x01-\\x1f\\x7f-\\x9f]'
                             ELSE E'[\\x01-\\x1f\\x7f]' END;
    harm CONSTANT text := 'CloudEvents forbids that, so a consumer''s SDK may reject the events.';
BEGIN
    RETURN QUERY
    SELECT 'setting outbox.cloudevents_source', 'is not a URI reference', harm,
           'Use a value such as ''/shop'', and percent-encode spaces and special characters.', 'warning'
    WHERE current_setting('outbox.cloudevents_source', true) !~ ('^' || uri)
    UNION
    SELECT format('events of type "%s"', e.event_type), format('have a %s that is not %s', a.name, a.form), harm,
           format('Pass a value such as %s => %L.', a.name, a.example), 'warning'
    FROM (SELECT * FROM outbox.log l ORDER BY l.position DESC LIMIT 10000) e, LATERAL (VALUES
        ('dataschema', 'an absolute URI', 'urn:shop:order:2', e.dataschema ~ ('^[A-Za-z][A-Za-z0-9+.-]*:' || uri)),
        ('content_type', 'a media type', 'application/json', e.content_type ~ format('^%s/%1$s *(;|$)', token))
    ) a (name, form, example, is_valid)
    WHERE NOT a.is_valid
    UNION
    SELECT format('events of type %s', to_json(e.event_type)), 'have a control character in their ' || a.name, harm,
           'Remove or encode line breaks, tabs and other control characters before you enqueue.', 'warning'
    FROM (SELECT * FROM outbox.log l ORDER BY l.position DESC LIMIT 10000) e, LATERAL (VALUES
        ('aggregate_type', e.aggregate_type), ('aggregate_id', e.aggregate_id), ('event_type', e.event_type)
    ) a (name, value)
    WHERE a.value ~ control;
END $$;
COMMENT ON FUNCTION outbox.lint_attributes() IS 'part of outbox.lint(): attributes that CloudEvents forbids';

CREATE FUNCTION outbox.lint_for(
    caller oid, OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT * FROM (SELECT * FROM outbox.lint_rules() UNION ALL SELECT * FROM outbox.lint_log()
                   UNION ALL SELECT * FROM outbox.lint_tables() UNION ALL SELECT * FROM outbox.lint_code()
                   UNION ALL SELECT * FROM outbox.lint_rights() UNION ALL SELECT * FROM outbox.lint_streams()
                   UNION ALL SELECT * FROM outbox.lint_adoptions() UNION ALL SELECT * FROM outbox.lint_periods()
                   UNION ALL SELECT * FROM outbox.lint_attributes() UNION ALL SELECT * FROM outbox.lint_copies()
                   UNION ALL SELECT * FROM outbox.lint_projections() UNION ALL SELECT * FROM outbox.lint_archive()
                   UNION ALL SELECT * FROM outbox.lint_search_paths() UNION ALL SELECT * FROM outbox.lint_captures()
                   UNION ALL SELECT * FROM outbox.lint_moves()) f
    -- As in outbox.captures, a producer sees only its own tables, unless it may read the whole view.
    WHERE has_table_privilege(caller, 'outbox.captures', 'SELECT')
       OR NOT has_function_privilege(caller, 'outbox.uncapture'::regproc, 'EXECUTE')
       OR f.object IN (SELECT c.oid::regclass::text FROM pg_class c WHERE pg_has_role(caller, c.relowner, 'USAGE'))
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem;
END $$;
COMMENT ON FUNCTION outbox.lint_for IS 'what outbox.lint() does, for a caller whose rights it checks';
CALL outbox.fix_settings('outbox.lint_for');

CREATE FUNCTION outbox.lint(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.lint() IS
'lists what may lose events or bypass the outbox in this database, with a remedy and a severity (error, warning or
info). A monitor sees all findings, and a producer sees those on its own tables';

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lint', NULL, '1.3.0');
