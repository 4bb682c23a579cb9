-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '2.0.0'" to load this file. \quit

-- ---- sql/install/schema.sql

DO $$
-- The update runs this again.
DECLARE
    script_path pg_catalog.text := pg_catalog.current_setting('search_path');
    finding pg_catalog.text;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
    IF to_regclass('outbox.source_version') IS NOT NULL THEN
        RAISE duplicate_schema USING MESSAGE = 'schema "outbox" holds the kit, outbox-source.sql',
            HINT = 'A database has either the kit or the extension. '
                   'Do not drop the kit while it has unpublished events. See docs/managed.md.';
    END IF;
    WITH home AS (SELECT n.oid, n.nspowner, n.nspacl FROM pg_namespace n WHERE n.nspname = 'outbox'),
    superusers AS (SELECT r.oid FROM pg_roles r WHERE r.rolsuper),
    objects (class, oid, owner) AS (
        SELECT o.tableoid, o.oid, o.proowner FROM pg_proc o JOIN home ON home.oid = o.pronamespace
        UNION ALL SELECT o.tableoid, o.oid, o.oprowner FROM pg_operator o JOIN home ON home.oid = o.oprnamespace
        UNION ALL SELECT o.tableoid, o.oid, o.relowner FROM pg_class o JOIN home ON home.oid = o.relnamespace WHERE o.relkind <> 'i'
        UNION ALL SELECT o.tableoid, o.oid, o.collowner FROM pg_collation o JOIN home ON home.oid = o.collnamespace
        UNION ALL SELECT o.tableoid, o.oid, o.typowner FROM pg_type o JOIN home ON home.oid = o.typnamespace WHERE o.typrelid = 0 AND o.typelem = 0
        UNION ALL SELECT t.tableoid, t.oid, p.proowner
        FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid JOIN pg_class c ON c.oid = t.tgrelid JOIN home ON home.oid = c.relnamespace),
    findings (rank, words) AS (
        SELECT 1, format('Role %s owns the schema.', nspowner::regrole) FROM home WHERE nspowner NOT IN (TABLE superusers)
        UNION ALL
        SELECT 2, CASE a.grantee WHEN 0 THEN 'Every role' ELSE format('Role %s', a.grantee::regrole) END || ' may create objects in it.'
        FROM home, aclexplode(nspacl) a WHERE a.privilege_type = 'CREATE' AND a.grantee <> nspowner AND a.grantee NOT IN (TABLE superusers)
        UNION ALL
        SELECT 3, format('Role %s owns %s%s.', o.owner::regrole, CASE WHEN o.class = 'pg_trigger'::regclass THEN 'the function of ' END,
                         pg_describe_object(o.class, o.oid, 0))
        FROM objects o WHERE o.owner NOT IN (TABLE superusers)
        UNION ALL
        -- A planted function belongs to a superuser after REASSIGN OWNED. Before the installation, no function has a reason to be there.
        SELECT 4, format('The %s is there already.', pg_describe_object(o.class, o.oid, 0))
        FROM objects o WHERE o.class IN ('pg_proc'::regclass, 'pg_operator'::regclass) AND o.owner IN (TABLE superusers)
          AND NOT EXISTS (SELECT FROM pg_depend d JOIN pg_extension e ON d.refclassid = e.tableoid AND d.refobjid = e.oid
                          WHERE e.extname = 'outbox' AND d.deptype = 'e'))
    SELECT string_agg(f.words, ' ' ORDER BY f.rank, f.words) INTO finding FROM (SELECT * FROM findings ORDER BY 1, 2 LIMIT 10) f;
    IF finding IS NOT NULL THEN
        RAISE insufficient_privilege USING MESSAGE = 'schema "outbox" is not under the sole control of superusers', DETAIL = finding,
            HINT = 'Code in that schema could run as a superuser. Drop such objects or move them to another schema, '
                   'make a superuser the owner of the schema, and revoke CREATE on it from all other roles.';
    END IF;
    PERFORM set_config('search_path', script_path, true);
END $$;

-- ---- sql/update/restart_first.sql

-- The statements below name symbols of the new library.
DO $$
BEGIN
    IF pg_catalog.string_to_array(outbox.library_version(), '.')::integer[]
        < pg_catalog.string_to_array('2.0.0', '.')::integer[] THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the server still runs an earlier library of outbox',
            HINT = 'Restart the server, and repeat the update.';
    END IF;
END $$;

-- ---- sql/update/short_timeouts.sql

-- The library has locked the extension's own relations by now, and writers may be waiting for them. If the update needs
-- a table of theirs, it must give up before PostgreSQL makes one of them the victim of a deadlock.
DO $$
BEGIN
    PERFORM pg_catalog.set_config(pg_catalog.concat('outbox_update.', name), pg_catalog.current_setting(name), true)
    FROM pg_catalog.unnest('{deadlock_timeout, lock_timeout}'::pg_catalog.text[]) name;
    SET LOCAL deadlock_timeout = '1ms';
    SET LOCAL lock_timeout = '500ms';
END $$;

-- ---- sql/update/begin.sql

-- The parts that follow name all privileges again.
ALTER TABLE outbox.privileges DISABLE TRIGGER outbox_kept, REPLICA IDENTITY FULL;
DELETE FROM outbox.privileges WHERE true;
ALTER TABLE outbox.privileges ENABLE ALWAYS TRIGGER outbox_kept;
-- Functions that aren't in this list at the end are new.
SELECT pg_catalog.set_config('outbox_update.functions', pg_catalog.array_agg(oid)::text, true)
FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace;

-- ---- sql/install/access/privileges.sql

COMMENT ON TABLE outbox.privileges IS 'what outbox.grant_producer() and its like grant: the privileges of each kind of role';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'privileges');

-- ---- sql/install/helpers.sql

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

-- ---- sql/install/access/own_rows.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{producer, consumer}'::text[]), 'EXECUTE', 'own_rows_only', '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{may_read_all, has_privileges_of}'::name[]), '1.2.0';

-- ---- sql/install/log/version.sql

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'library_version');

-- ---- sql/install/log/tables.sql

INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'position', NULL, '1.2.0');

-- ---- sql/update/identity.sql

-- The row of an older dump keeps its version, so that outbox.arm() still grants what has been added since.
UPDATE outbox.identity SET version = '2.0.0' WHERE version = '1.8.0';

-- ---- sql/install/log/identity.sql

CREATE FUNCTION outbox.restores() RETURNS text LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_restores';
COMMENT ON FUNCTION outbox.restores() IS 'a token for each time that this data directory has started from a backup';
CREATE OR REPLACE FUNCTION outbox.identify() RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH earlier AS (DELETE FROM outbox.identity WHERE true RETURNING database, note)
    INSERT INTO outbox.identity (database, system, major, note, version)
    SELECT d.oid, s.system_identifier, current_setting('server_version_num')::integer / 10000,
           CASE WHEN strpos(known.tokens, outbox.restores()) > 0 THEN known.tokens
                ELSE nullif(concat(outbox.restores(), known.tokens), '') END,
           (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox')
    FROM pg_database d, pg_control_system() s,
         LATERAL (SELECT max(e.note) FROM earlier e WHERE e.database = d.oid) known (tokens)
    WHERE d.datname = current_database();
$$;
CALL outbox.fix_settings('outbox.not_armed_because');
CREATE OR REPLACE FUNCTION outbox.arm() RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reason text;
    writer name;
    item record;
    highest bigint;
    keys bigint[];
    archives text;
BEGIN
    -- Waits for those who are just loading something.
    LOCK TABLE outbox.identity IN SHARE ROW EXCLUSIVE MODE;
    reason := outbox.not_armed_because();
    IF reason IS NULL THEN
        RETURN false;
    END IF;
    SELECT s.subname INTO writer FROM pg_subscription_rel r JOIN pg_subscription s ON s.oid = r.srsubid JOIN pg_class c ON c.oid = r.srrelid
    WHERE s.subenabled AND c.relnamespace = 'outbox'::regnamespace AND c.relname ~ '^log_[0-7]$' LIMIT 1;
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('subscription "%s" writes into the log', writer),
            DETAIL = 'Replicated events would be published by both databases, or missed here.',
            HINT = format('ALTER SUBSCRIPTION %I DISABLE, or drop it, once the other database has stopped publishing.', writer);
    END IF;
    -- Numbers that are in use: sequences aren't replicated.
    FOR item IN
        SELECT s.oid::regclass AS sequence, t.oid::regclass AS "table", a.attname AS "column"
        FROM pg_class s JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = s.oid AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'i'
        JOIN pg_class t ON t.oid = d.refobjid JOIN pg_attribute a ON a.attrelid = t.oid AND a.attnum = d.refobjsubid
        WHERE s.relkind = 'S' AND s.relnamespace = 'outbox'::regnamespace
        UNION ALL SELECT 'outbox.position'::regclass, 'outbox.log'::regclass, 'position'
        UNION ALL SELECT 'outbox.parked_message_id_seq'::regclass, 'outbox.queued_message'::regclass, 'id'
    LOOP
        EXECUTE format('SELECT max(%I) FROM %s', item."column", item."table") INTO highest;
        CONTINUE WHEN highest <= coalesce(pg_sequence_last_value(item.sequence), 0) IS NOT FALSE;
        EXECUTE format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE', item."table");
        PERFORM setval(item.sequence, greatest(highest, pg_sequence_last_value(item.sequence)));
    END LOOP;
    -- A data-only restore disables all triggers, and then enables them in another way.
    FOR item IN SELECT g.tgrelid::regclass AS "table", g.tgname FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid
        WHERE c.relnamespace = 'outbox'::regnamespace AND g.tgname IN ('outbox_loaded', 'outbox_replicated', 'outbox_changed', 'outbox_kept') AND g.tgenabled <> 'A'
    LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', item."table", item.tgname);
    END LOOP;
    -- A dump of an earlier version has no grants on what is new.
    PERFORM outbox.grant_new(coalesce(i.version, '1.0.0')) FROM outbox.identity i
    WHERE i.database <> 0 AND i.version IS DISTINCT FROM (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox');
    -- In a dump of version 1, subscriptions have the default of that version.
    PERFORM outbox.replace_default_skip() FROM outbox.identity i
    WHERE i.database <> 0 AND starts_with(coalesce(i.version, '1.0.0'), '1.') LIMIT 1;
    UPDATE outbox.replay_job SET state = 'stopped', last_error = 'begun in the database that this one is a copy of'
    WHERE state IN ('queued', 'running');
    -- The first row generates the ids. A key of its own lets outbox.erase() tell this copy's events from its siblings'.
    WITH inherited AS (DELETE FROM outbox.id_key WHERE true RETURNING key)
    SELECT array_agg(i.key) INTO keys FROM inherited i;
    INSERT INTO outbox.id_key
    SELECT unnest((1 + ('x' || left(replace(gen_random_uuid()::text, '-', ''), 11))::bit(44)::bigint) || keys);
    -- The next event lets the sequence of positions jump.
    PERFORM setval('outbox.origin', 0);
    PERFORM outbox.branch_lineage();
    PERFORM outbox.identify(), outbox.tell_armed();
    -- An operator may not see the values.
    SELECT string_agg(s, ' and ') INTO archives
    FROM unnest('{outbox.archive_directory, outbox.archive_url}'::text[]) s WHERE current_setting(s, true) <> '';
    IF archives IS NOT NULL THEN
        RAISE NOTICE USING MESSAGE = format('this database will archive its events to %s', archives),
            DETAIL = 'If the original has the same archive, its replays can include the events of this copy.',
            HINT = 'For a test copy, have a superuser empty outbox.archive_directory and outbox.archive_url.';
    END IF;
    IF EXISTS (SELECT FROM outbox.bridge_source) THEN
        RAISE NOTICE USING MESSAGE = 'this database will be a sidecar of the same source as its original',
            DETAIL = 'If the original stops, this copy publishes the source''s events instead.',
            HINT = 'For a test copy, have a superuser call outbox.unbridge().';
    END IF;
    RAISE LOG USING MESSAGE = format('outbox is armed in database "%s", by "%s"', current_database(), session_user),
        DETAIL = format('It was not armed before, because %s.', reason);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.disarm(text) IS
'marks this database as a copy, which publishes nothing until outbox.arm(). Use it in a disk snapshot, or in an original that is being replaced.
Events that were already sent are not recalled. The call is logged, and returns false if the database was already disarmed';
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');

-- ---- sql/install/log/snapshots.sql

DO $$
BEGIN
    -- The update runs this again.
    FOR i IN 0..7 LOOP
        PERFORM pg_catalog.pg_extension_config_dump(('outbox.log_' || i)::pg_catalog.regclass, pg_catalog.format('WHERE outbox.require_complete(%s)', i));
    END LOOP;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'public', 'EXECUTE', unnest('{require_complete, snapshot_is_complete}'::name[]), '1.1.0';

-- ---- sql/install/log/events.sql

COMMENT ON COLUMN outbox.events.position IS
'the event''s number in the log, sent as ce-sequence; it rises within an aggregate';
COMMENT ON COLUMN outbox.events.event_id IS 'the event''s id, sent as ce-id and Nats-Msg-Id';
COMMENT ON COLUMN outbox.events.aggregate_type IS 'the type of the aggregate';
COMMENT ON COLUMN outbox.events.aggregate_id IS 'the id of the aggregate';
COMMENT ON COLUMN outbox.events.event_type IS 'the type of the event, sent as ce-type';
COMMENT ON COLUMN outbox.events.subject IS 'the subject that was given at enqueue; null if a template supplies it';
COMMENT ON COLUMN outbox.events.payload IS 'the payload if it is jsonb, otherwise null';
COMMENT ON COLUMN outbox.events.payload_text IS 'the payload if it is text, otherwise null';
COMMENT ON COLUMN outbox.events.payload_bytes IS 'the payload if it is bytea, otherwise null';
COMMENT ON COLUMN outbox.events.headers IS 'the event''s own headers as an object of strings, or null';
COMMENT ON COLUMN outbox.events.occurred_at IS
'when the event happened, sent as ce-time; by default when it was enqueued';
COMMENT ON COLUMN outbox.events.created_at IS 'when the event was enqueued';
COMMENT ON COLUMN outbox.events.priority IS '-100 to 100; one step is worth one second of waiting';
COMMENT ON COLUMN outbox.events.not_before IS 'the earliest time at which the event is published';
COMMENT ON COLUMN outbox.events.content_type IS
'the payload''s media type; null means application/json, or application/octet-stream for bytea';
COMMENT ON COLUMN outbox.events.dataschema IS 'the URI of the payload''s schema';
COMMENT ON COLUMN outbox.events.aggregate_version IS 'the aggregate''s version, if the producer gave one';
COMMENT ON COLUMN outbox.events.publish_state IS
'pending, processing (sent to NATS), published, or failed (a dead letter, or discarded)';
COMMENT ON COLUMN outbox.events.published_at IS 'when the acknowledgement was recorded';
COMMENT ON COLUMN outbox.events.attempts IS 'how often the event itself was refused, plus one if it was published';
COMMENT ON COLUMN outbox.events.next_attempt_at IS 'the earliest time at which a failed event is tried again';
COMMENT ON COLUMN outbox.events.last_error IS 'the source, code and text of the last failure';
COMMENT ON COLUMN outbox.events.agg_key IS 'the key of the index on aggregates; outbox.history() uses it';
CREATE FUNCTION outbox.is_current_xid(xid) RETURNS boolean
LANGUAGE c STABLE STRICT PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'outbox_is_current_xid';
COMMENT ON FUNCTION outbox.is_current_xid IS 'whether this is the id of the current transaction or of a part of it';
CREATE FUNCTION outbox.enqueued_positions() RETURNS bigint[]
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT l.position FROM outbox.log l
                 WHERE l.created_at >= transaction_timestamp() AND outbox.is_current_xid(l.xmin))
$$;
COMMENT ON FUNCTION outbox.enqueued_positions IS 'part of outbox.enqueued_events(): the positions of its events';
CREATE FUNCTION outbox.enqueued_events() RETURNS SETOF outbox.events
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    positions bigint[];
BEGIN
    IF NOT has_table_privilege('outbox.events', 'SELECT') THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for view events',
            HINT = 'Call outbox.grant_reader() for this role in the test''s database.';
    END IF;
    positions := outbox.enqueued_positions();
    RETURN QUERY SELECT * FROM outbox.events e WHERE e.position = ANY (positions) ORDER BY e.position;
END $$;
COMMENT ON FUNCTION outbox.enqueued_events IS
'returns the events that this transaction has enqueued, in order. It is for tests, and may scan all events';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'reader', 'EXECUTE', unnest('{enqueued_positions, enqueued_events}'::name[]), '2.0.0';
INSERT INTO outbox.privileges VALUES ('producer', 'INSERT', 'events');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'events'), ('reader', 'EXECUTE', 'history');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'position_of'), ('reader', 'EXECUTE', 'position_of');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'events',
    '{position, event_id, aggregate_type, aggregate_id, event_type, subject, occurred_at, created_at, priority, not_before, content_type,
      dataschema, aggregate_version, publish_state, published_at, attempts, next_attempt_at, last_error, agg_key}');
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{in_flight_positions, settled_at, aggregate_hash, aggregate_keys}'::name[]);

-- ---- sql/install/log/citus.sql

CALL outbox.declare_reason('citus_not_atomic', 'critical', found_by => 'outbox.citus_findings',
    section => 'Citus', meaning => 'a crash can lose the events of distributed writes',
    remedy => 'As a superuser on the coordinator, run SELECT outbox.use_citus();');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{citus_tables, citus_refuse}'::name[]), '1.2.0';

-- ---- sql/install/enqueue/enqueue.sql

INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{enqueue, enqueue_text, enqueue_bytes, enqueue_many}'::name[]);

-- ---- sql/install/enqueue/overloads.sql

DO $$
DECLARE
    options CONSTANT text := 'headers jsonb DEFAULT NULL, subject text DEFAULT NULL, event_id uuid DEFAULT NULL,
        occurred_at timestamptz DEFAULT NULL, priority integer DEFAULT 0, not_before timestamptz DEFAULT NULL,
        content_type text DEFAULT NULL, dataschema text DEFAULT NULL, aggregate_version bigint DEFAULT NULL,
        on_conflict text DEFAULT ''error''';
    passed CONSTANT text := '$5, $6, $7, $8, $9, $10, $11, $12, $13, $14';
    item record;
    signature text;
BEGIN
    -- The update runs this again.
    FOR item IN
        SELECT f.name, id, f.payload, pg_catalog.format('RETURN outbox.%s($1, $2::text, $3, $4, %s)', f.name, passed) AS body,
               'the same with an aggregate_id of type ' || id AS comment
        FROM (VALUES ('enqueue', 'jsonb'), ('enqueue_text', 'text'), ('enqueue_bytes', 'bytea')) f (name, payload),
             pg_catalog.unnest('{smallint, integer, bigint, numeric, uuid}'::text[]) id
        UNION ALL
        -- A polymorphic id loses against each of the others, so an untyped payload never means json.
        SELECT f.name, 'anycompatible', 'json',
               pg_catalog.format('AS %L', pg_catalog.format('SELECT outbox.%s($1, $2, $3, $4::pg_catalog.%s, %s)', f.name, f.payload, passed)),
               'the same with a json payload, which is cast to ' || f.payload
        FROM (VALUES ('enqueue', 'jsonb'), ('enqueue_text', 'text')) f (name, payload)
    LOOP
        signature := pg_catalog.format('outbox.%s(aggregate_type text, aggregate_id %s, event_type text, payload %s, %s)',
                                       item.name, item.id, item.payload, options);
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION %s RETURNS uuid LANGUAGE sql VOLATILE PARALLEL UNSAFE %s', signature, item.body);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION %s IS %L', pg_catalog.regexp_replace(signature, ' DEFAULT [^,)]+', '', 'g'), item.comment);
    END LOOP;
END $$;

-- ---- sql/install/enqueue/insert.sql

CALL outbox.copy_comments('outbox.events', 'outbox.inserted_events');
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'producer', unnest('{SELECT, INSERT}'::text[]), 'inserted_events', '1.1.0';

-- ---- sql/install/enqueue/lastval.sql

CREATE SEQUENCE outbox.use_returning_instead_of_lastval
MINVALUE -9000000000000000000 MAXVALUE -8000000000000000000 CACHE 100 CYCLE;
COMMENT ON SEQUENCE outbox.use_returning_instead_of_lastval IS
'keeps lastval() from returning the position of an event';

-- ---- sql/install/enqueue/adopt_presets.sql

CREATE OR REPLACE FUNCTION outbox.adoption_advise("table" regclass, preset text, has_preset_condition boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    has_only_others boolean;
BEGIN
    IF preset = 'masstransit' THEN
        RAISE NOTICE 'MassTransit''s table OutboxState grows while its delivery service is off'
            USING HINT = 'Schedule the clean-up in docs/reference/frameworks.md, "MassTransit".';
    ELSIF preset = 'spring-modulith' AND has_preset_condition THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %1$s) AND NOT EXISTS (SELECT FROM %1$s WHERE %2$s)',
                       "table", coalesce(outbox.adoption_spring_listener("table"), 'true')) INTO has_only_others;
        IF has_only_others THEN
            RAISE WARNING 'no row of table % belongs to a listener that the preset forwards', "table" USING
                DETAIL = 'It forwards the rows of EventExternalizerModuleListener and DelegatingEventExternalizer.',
                HINT = 'Enable event externalization, or pass a condition that selects your listener''s open rows.';
        END IF;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.adoption_advise_ef_core("table" regclass, has_preset_event_id boolean, has_aggregates boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    message_id text := outbox.adoption_column("table", 'messageid');
    event_id text := (outbox.adoption_preset("table", 'ef-core')).event_id;
    uuid_columns text[] := ARRAY(
        SELECT quote_ident(a.attname) FROM pg_attribute a WHERE a.attrelid = "table" AND a.atttypid = 'uuid'::regtype);
BEGIN
    IF has_preset_event_id AND message_id = ANY (uuid_columns) AND (event_id = ANY (uuid_columns)) IS NOT TRUE THEN
        RAISE NOTICE 'column % of table % is not used as the event''s id', message_id, "table" USING
            DETAIL = 'It has no unique index of its own, and rows with the same id would make only one event.',
            HINT = format('If each row has its own value, add that index or pass event_id => %L, and adopt again. '
                          'See docs/migrating.md, "Change an adoption".', message_id);
    END IF;
    IF NOT has_aggregates THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_constraint k
               JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = k.conkey[1]
               WHERE k.conrelid = "table" AND k.contype = 'p' AND a.atttypid = 'uuid'::regtype) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('the events of one save to table %s would be out of order', "table"),
            DETAIL = 'EF Core sorts its INSERTs by the primary key, which is a uuid.',
            HINT = 'Give the table a numeric key, as docs/migrating.md shows under "EF Core". '
                   'If the events need no order, leave out aggregate_id.';
    END IF;
    RAISE NOTICE 'writers of table % now lock aggregates, and can deadlock', "table" USING
        DETAIL = 'EF Core sorts the tables of a save by name, so it may lock an aggregate before its row.',
        HINT = 'Save the rows, and then the messages, in one transaction. See docs/migrating.md, "EF Core".';
END $$;
COMMENT ON FUNCTION outbox.adoption_advise_ef_core IS
'part of outbox.adopt(): refuses a key that shuffles events, and tells the caller of an unused MessageId and of deadlocks';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_advise_ef_core', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_row.sql

CREATE OR REPLACE FUNCTION outbox.adoption_complaint(
    headers text DEFAULT NULL, subject text DEFAULT NULL, content_type text DEFAULT NULL, occurred_at text DEFAULT NULL,
    not_before timestamptz DEFAULT NULL, payload_size integer DEFAULT NULL)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    detail text;
BEGIN
    PERFORM outbox.adoption_check(headers::jsonb, subject, content_type, occurred_at::timestamptz, not_before,
                                  payload_size);
    RETURN NULL;
EXCEPTION
    WHEN data_exception OR program_limit_exceeded THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
        RETURN rtrim(format('%s. %s', SQLERRM, detail));
END $$;
CREATE OR REPLACE FUNCTION outbox.adoption_valid_metadata(
    aggregate_type text, INOUT headers text, INOUT subject text, INOUT content_type text, INOUT occurred_at text,
    not_before timestamptz, payload_size integer)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    detail text;
BEGIN
    -- Npgsql writes a DateTime that was never set as -infinity.
    IF NOT isfinite(occurred_at::timestamptz) THEN
        occurred_at := NULL;
    END IF;
    -- W3C's Trace Context tells a receiver to ignore an invalid trace, which may have come with any request.
    IF jsonb_typeof(headers::jsonb) = 'object' THEN
        SELECT jsonb_object_agg(h.key, h.value) INTO headers FROM jsonb_each_text(headers::jsonb) h
        WHERE h.value <> '' AND CASE WHEN lower(h.key) IN ('traceparent', 'tracestate')
                                     THEN outbox.adoption_complaint(jsonb_build_object(h.key, h.value)::text) IS NULL
                                     ELSE true END;
    END IF;
    PERFORM outbox.adoption_check(headers::jsonb, subject, content_type, occurred_at::timestamptz, not_before,
                                  payload_size);
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
    RAISE USING ERRCODE = SQLSTATE, MESSAGE = format('adopted event of "%s" has invalid metadata', aggregate_type),
        DETAIL = rtrim(format('It was refused: %s. %s', SQLERRM, detail)),
        HINT = 'Correct the application, or adopt the table with an expression that omits this value. '
               'See docs/migrating.md, "New rows".';
END $$;
COMMENT ON FUNCTION outbox.adoption_valid_metadata IS
'part of outbox.adopt(): returns the metadata in the form that enqueue() takes, or refuses it';
COMMENT ON FUNCTION outbox.adoption_enqueue IS
'part of outbox.adopt(): enqueues a row with one of the three payloads, and with metadata that is given as text';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_check, adoption_complaint, adoption_valid_metadata,
                                     adoption_enqueue}'::name[]), '1.4.0';

-- ---- sql/install/enqueue/adopt_trigger.sql

CALL outbox.fix_settings('outbox.adoption_marking');
CALL outbox.fix_settings('outbox.adoption_body');
CREATE OR REPLACE FUNCTION outbox.adoption_install("table" regclass, call text, condition text, mark text, note text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    function_name text;
    taken integer := 0;
    propagation text := nullif(current_setting('citus.enable_ddl_propagation', true), '');
    -- The trigger gets the fixed settings of this function, so its events don't depend on the writer.
    settings text := (SELECT string_agg(format('SET %s FROM CURRENT', split_part(c, '=', 1)), ' ')
                      FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = 'outbox.adoption_install'::regproc);
BEGIN
    PERFORM outbox.lock_table("table", 'EXCLUSIVE');
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    -- A table that was swapped, copied or dropped may have left its function behind.
    LOOP
        SELECT format('%I.%I', n.nspname, concat('outbox_adopted_', nullif(taken, 0) || '_', c.relname)::name)
        INTO function_name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = "table";
        EXIT WHEN to_regprocedure(function_name || '()') IS NULL;
        taken := taken + 1;
    END LOOP;
    -- Citus would copy the function to its workers, and then refuse to let it depend on the extension.
    PERFORM set_config('citus.enable_ddl_propagation', 'off', true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER %s AS %L',
                   function_name, settings, outbox.adoption_body("table", call, condition, mark));
    EXECUTE format('REVOKE ALL ON FUNCTION %s() FROM PUBLIC', function_name);
    -- Without the extension no row could be written: DROP EXTENSION is refused, or with CASCADE ends the adoption.
    -- The kit has this function too.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'outbox') THEN
        EXECUTE format('ALTER FUNCTION %s() DEPENDS ON EXTENSION outbox', function_name);
    END IF;
    PERFORM set_config('citus.enable_ddl_propagation', propagation, true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE TRIGGER outbox_adopted AFTER INSERT ON %s FOR EACH ROW EXECUTE FUNCTION %s()',
                   "table", function_name);
    EXECUTE format('COMMENT ON TRIGGER outbox_adopted ON %s IS %L', "table", note);
    PERFORM outbox.protect_table("table");
END $$;
CALL outbox.fix_settings('outbox.adoption_install');
INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{adoption_marking, adoption_columns, adoption_install}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_named_columns, adoption_body}'::name[]), '1.6.0';

-- ---- sql/install/enqueue/adopt.sql

CREATE OR REPLACE FUNCTION outbox.adoption_call(
    "table" regclass, aggregate_type text, aggregate_id text, event_type text, payload text, event_id text, occurred_at text, not_before text,
    headers text, content_type text, subject text)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    type regtype;
    call text;
    suffix text;
    part record;
    conversion text;
    -- Without metadata that must be parsed, a row needs no adoption_enqueue(), which costs as much as its event.
    is_direct boolean := num_nonnulls(headers, content_type, subject) = 0;
    moment text := 'NULL::timestamptz';
BEGIN
    EXECUTE format('SELECT pg_typeof(%s) FROM (SELECT (NULL::%s).*) r', payload, "table") INTO type;
    -- The casts keep the call valid after a migration has changed the type of a column.
    call := CASE
        WHEN type = 'jsonb'::regtype THEN format('coalesce((%s)::jsonb, ''null'')', payload)
        WHEN type = ANY ('{json, text, varchar}'::regtype[]) THEN format('coalesce((%s)::text, ''null'')', payload)
        WHEN type = 'bytea'::regtype THEN format('coalesce(%s, '''')', payload)
    END;
    IF call IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('payload is of type %s', type),
            HINT = 'It must be jsonb, json, text or bytea: add a cast to the expression.';
    END IF;
    suffix := CASE type WHEN 'jsonb'::regtype THEN '' WHEN 'bytea'::regtype THEN '_bytes' ELSE '_text' END;
    -- A missing privilege must fail this call, and not the application's first INSERT.
    CASE type
        WHEN 'jsonb'::regtype THEN PERFORM outbox.enqueue('', '', '', NULL::jsonb) LIMIT 0;
        WHEN 'bytea'::regtype THEN PERFORM outbox.enqueue_bytes('', '', '', NULL::bytea) LIMIT 0;
        ELSE PERFORM outbox.enqueue_text('', '', '', NULL::text) LIMIT 0;
    END CASE;
    FOR part IN
        SELECT * FROM (VALUES ('aggregate_type', aggregate_type, 'text'), ('aggregate_id', aggregate_id, 'text'), ('event_type', event_type, 'text'),
            ('event_id', event_id, 'uuid'), ('occurred_at', occurred_at, 'timestamptz'), ('not_before', not_before, 'timestamptz'),
            ('headers', headers, 'jsonb'), ('content_type', content_type, 'text'), ('subject', subject, 'text')) p(name, expression, wanted)
        WHERE expression IS NOT NULL
    LOOP
        EXECUTE format('SELECT pg_typeof(%s) FROM (SELECT (NULL::%s).*) r', part.expression, "table") INTO type;
        IF part.name = 'event_id' AND type <> 'uuid'::regtype AND upper(part.expression) <> 'NULL' THEN
            RAISE WARNING datatype_mismatch USING
                MESSAGE = format('event_id is not used, because %s is of type %s', part.expression, type),
                DETAIL = 'Each event gets a new id.',
                HINT = CASE WHEN (SELECT t.typcategory = 'S' OR t.typbasetype = 'uuid'::regtype
                                  FROM pg_type t WHERE t.oid = type)
                    THEN format('If all values are UUIDs, adopt the table with event_id => %L.',
                                format('(%s)::uuid', part.expression))
                    ELSE 'Pass a column of type uuid as event_id, or ''NULL'' if there is none.' END;
            CONTINUE;
        END IF;
        conversion := CASE
            WHEN part.wanted = 'text' THEN '(%s)::text'
            WHEN (SELECT t.typcategory = 'S' OR 'json'::regtype IN (t.oid, t.typbasetype)
                  FROM pg_type t WHERE t.oid = type) THEN 'nullif((%s)::text, '''')'
            -- Under the fixed settings, a time without a zone is UTC.
            ELSE '(%s)::' || part.wanted END;
        IF is_direct AND part.name = 'occurred_at' THEN
            is_direct := type IN ('timestamp'::regtype, 'timestamptz'::regtype);
            moment := format(conversion, part.expression);
            CONTINUE WHEN is_direct;
        END IF;
        -- adoption_enqueue() parses the optional values itself, so that a malformed one gets its hint.
        call := call || format(', %s => ' || conversion || '%s', part.name, part.expression,
                               CASE WHEN part.name IN ('headers', 'occurred_at') THEN '::text'
                                    WHEN part.name = 'not_before' THEN '::timestamptz' END);
    END LOOP;
    IF NOT is_direct THEN
        RETURN format('outbox.adoption_enqueue(payload%s => %s)', suffix, call);
    END IF;
    RETURN format(
        'outbox.enqueue%1$s(payload => %2$s, occurred_at => CASE WHEN %3$s <@ %4$L::tstzrange THEN %3$s END, '
        'headers => CASE WHEN NOT %3$s <@ %4$L::tstzrange THEN '
        '(outbox.adoption_valid_metadata((%5$s)::text, NULL, NULL, NULL, %3$s::text, NULL, NULL)).headers::jsonb END, '
        'on_conflict => ''return'')', suffix, call, moment, '[0001-01-01 +00,10000-01-01 +00)', aggregate_type);
END $$;
CREATE OR REPLACE FUNCTION outbox.adopt(
    "table" regclass, preset text DEFAULT NULL,
    aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, event_type text DEFAULT NULL, payload text DEFAULT NULL,
    event_id text DEFAULT NULL, occurred_at text DEFAULT NULL, not_before text DEFAULT NULL, headers text DEFAULT NULL,
    content_type text DEFAULT NULL, subject text DEFAULT NULL,
    condition text DEFAULT NULL, backlog text DEFAULT NULL, sort text DEFAULT NULL, mark text DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    known record;
    has_condition boolean := condition IS NOT NULL;
    owner name;
    missing text;
    call text;
    taking text;
    marking text;
    deadline timestamptz := clock_timestamp() + nullif(current_setting('lock_timeout'), '0')::interval;
    taken bigint;
    selected bigint;
    marked bigint;
    is_known boolean;
    expiry text;
BEGIN
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE active_sql_transaction USING MESSAGE = 'outbox.adopt() needs the isolation level READ COMMITTED',
            HINT = 'With an older snapshot it would miss rows that were committed while it waited for the lock.';
    END IF;
    IF EXISTS (SELECT FROM outbox.adoptions a WHERE a."table" = "table") THEN
        RAISE duplicate_object USING MESSAGE = format('table %s is adopted already', "table"), HINT = 'outbox.unadopt() ends that.';
    END IF;
    PERFORM outbox.citus_refuse("table");
    -- Its owner can give a column a type with casts of its own, which would run with a superuser's rights here and in the trigger.
    SELECT r.rolname INTO owner FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner
    WHERE c.oid = "table" AND NOT r.rolsuper AND (SELECT s.rolsuper FROM pg_roles s WHERE s.rolname = current_user);
    IF owner IS NOT NULL THEN
        RAISE insufficient_privilege USING MESSAGE = format('a superuser can''t adopt table %s of role "%s"', "table", owner),
            DETAIL = 'The table''s owner could make the trigger run its own code as a superuser.',
            HINT = format('Adopt it as its owner: SELECT outbox.grant_producer(%L); SET ROLE %I.', owner, owner);
    END IF;
    -- The same holds for a member of the owner's role, which may have further rights.
    SELECT r.rolname INTO owner FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner
    WHERE c.oid = "table" AND pg_has_role(r.oid, 'MEMBER') AND NOT pg_has_role(r.oid, current_user, 'MEMBER');
    IF owner IS NOT NULL THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" can''t adopt table %s of role "%s"', current_user, "table", owner),
            DETAIL = 'The table''s owner could make the trigger run its own code with the adopter''s rights.',
            HINT = format('Adopt it as its owner, which must be a producer: SET ROLE %I.', owner);
    END IF;
    known := outbox.adoption_preset("table", preset);
    IF preset IS NOT NULL THEN
        aggregate_type := coalesce(aggregate_type, known.aggregate_type);
        aggregate_id := coalesce(aggregate_id, known.aggregate_id);
        event_type := coalesce(event_type, known.event_type);
        payload := coalesce(payload, known.payload);
        event_id := coalesce(event_id, known.event_id);
        occurred_at := coalesce(occurred_at, known.occurred_at);
        not_before := coalesce(not_before, known.not_before);
        content_type := coalesce(content_type, known.content_type);
        condition := coalesce(condition, known.condition);
        sort := coalesce(sort, known.sort);
        mark := coalesce(mark, known.mark);
    END IF;
    SELECT string_agg(name, ', ') INTO missing
    FROM (VALUES ('aggregate_type', aggregate_type), ('aggregate_id', aggregate_id), ('event_type', event_type), ('payload', payload)) v(name, expression)
    WHERE expression IS NULL;
    IF missing IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('cannot determine %s for the rows of %s', missing, "table"),
            DETAIL = CASE WHEN preset IS NULL THEN ''
                     ELSE format('A table of preset "%s" has columns named %s.', preset, array_to_string(known.required, ', ')) END,
            HINT = 'Pass these arguments as SQL expressions over the table''s columns.';
    END IF;
    IF preset IN ('masstransit', 'wolverine') AND mark = 'delete' AND NOT has_condition THEN
        RAISE invalid_parameter_value USING MESSAGE = format('preset "%s" needs a condition', preset),
            DETAIL = 'The table has commands as well as events. A forwarded row is deleted, and never reaches the bus.',
            HINT = format('Name the messages that move in a condition, as docs/reference/frameworks.md shows. '
                          'To move commands too, pass condition => %L.', coalesce(condition, 'true'));
    END IF;
    call := outbox.adoption_call("table", aggregate_type, aggregate_id, event_type, payload, event_id, occurred_at, not_before, headers, content_type, subject);
    -- Wolverine deletes an expired row without sending it. So such a row is marked, but makes no event.
    expiry := CASE preset WHEN 'wolverine' THEN outbox.adoption_column("table", 'deliverby') END;
    IF expiry IS NOT NULL THEN
        call := format('CASE WHEN (%s <= clock_timestamp()) IS NOT TRUE THEN %s END', expiry, call);
    END IF;
    PERFORM outbox.adoption_advise("table", preset, condition IS NOT DISTINCT FROM known.condition);
    IF preset = 'ef-core' THEN
        PERFORM outbox.adoption_advise_ef_core("table", event_id IS NOT DISTINCT FROM known.event_id,
                                               aggregate_id IS DISTINCT FROM known.aggregate_id);
    END IF;
    condition := coalesce(condition, 'true');
    is_known := backlog IS NOT NULL OR coalesce(known.sure, condition <> 'true');
    backlog := format('(%s) AND (%s)', condition, coalesce(backlog, 'true'));

    -- A writer may hold an aggregate of the backlog while it waits for the table. Then it goes first.
    FOR tries_left IN REVERSE 99..0 LOOP
        DECLARE
            has_table boolean := false;
            violated text;
        BEGIN
            -- Waits for whoever has written, or has claimed rows FOR UPDATE to publish them, and lets nobody do so until
            -- the commit, readers excepted: who wrote before is seen below, who writes afterwards has the trigger.
            PERFORM outbox.lock_table("table", 'EXCLUSIVE');
            has_table := true;
            IF NOT is_known THEN
                EXECUTE format('SELECT count(*) FROM (SELECT FROM %s LIMIT 1) r', "table") INTO taken;
                IF taken > 0 THEN
                    RAISE invalid_parameter_value USING
                        MESSAGE = format('cannot determine which rows of %s are not published yet', "table"),
                        HINT = 'Pass a condition as backlog. ''false'' skips the unpublished rows too, and ''true'' '
                               'repeats the published ones. For Debezium, see docs/reference/frameworks.md.';
                END IF;
            END IF;
            taking := format(
                'SELECT count(e) FROM (SELECT %s AS e FROM (SELECT r.* FROM %s r WHERE %s ORDER BY %s) r) e',
                call, "table", backlog, coalesce(sort, 'ctid'));
            marking := outbox.adoption_marking("table", mark, backlog);
            -- Expired rows are marked too, but don't count as taken.
            IF expiry IS NOT NULL THEN
                EXECUTE format('SELECT count(*) FROM %s r WHERE %s', "table", backlog) INTO selected;
            END IF;
            taken := outbox.count_giving_way(taking);
            SELECT outbox.count_giving_way(marking) INTO marked WHERE marking IS NOT NULL;
            IF marked > coalesce(selected, taken) THEN
                RAISE invalid_parameter_value USING
                    MESSAGE = format('the backlog of table %s changed while it was enqueued', "table"),
                    DETAIL = 'Some rows would be marked as forwarded without an event.',
                    HINT = 'Let condition and backlog depend only on the row. Use now() instead of clock_timestamp().';
            END IF;
            EXIT;
        EXCEPTION WHEN unique_violation THEN
            -- The refusal of an event names no constraint.
            GET STACKED DIAGNOSTICS violated = CONSTRAINT_NAME;
            IF violated <> '' THEN
                RAISE;
            END IF;
            RAISE unique_violation USING
                MESSAGE = format('different rows in the backlog of table %s have the same event id', "table"),
                DETAIL = format('Only one of them could be published: %s.', SQLERRM),
                HINT = 'Delete the rows that only repeat another one, or pass event_id => ''gen_random_uuid()''. '
                       'New rows then get random ids too.';
        WHEN deadlock_detected THEN
            IF NOT has_table THEN
                RAISE;
            ELSIF tries_left = 0 OR clock_timestamp() > deadline THEN
                RAISE deadlock_detected USING MESSAGE = format('could not enqueue the backlog of table %s', "table"),
                    DETAIL = 'Transactions that held its aggregates or rows kept waiting for this one.',
                    HINT = 'Repeat the call in a transaction of its own, when the application is quieter or paused.';
            END IF;
            PERFORM pg_sleep(0.1);
        END;
    END LOOP;

    PERFORM outbox.adoption_install("table", call, condition, mark,
        format('forwards rows to outbox, preset "%s", since epoch %s, after a backlog of %s', coalesce(preset, ''),
               floor(extract(epoch FROM clock_timestamp())), taken));
    RETURN taken;
END $$;
CALL outbox.fix_settings('outbox.adopt');
CREATE OR REPLACE FUNCTION outbox.unadopt("table" regclass)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own_function oid;
    unused regprocedure;
BEGIN
    SELECT a.function INTO own_function FROM outbox.adoptions a WHERE a."table" = "table";
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s is not adopted', "table"), HINT = 'SELECT * FROM outbox.adoptions lists the adopted tables.';
    END IF;
    -- Citus refuses to drop the function after it has dropped the shards' triggers in parallel.
    PERFORM set_config('citus.multi_shard_modify_mode', 'sequential', true)
    FROM outbox.citus_tables() t WHERE t.relid = "table" AND NOT t.is_local;
    PERFORM outbox.lock_table("table", 'ACCESS EXCLUSIVE');
    EXECUTE format('DROP TRIGGER outbox_adopted ON %s', "table");
    PERFORM outbox.protect_table("table");
    -- A copy of the trigger on another table still needs the function. A dropped table of this name may have left
    -- its own, and outbox.health() would take that for a lost adoption.
    FOR unused IN
        SELECT p.oid FROM pg_proc p
        WHERE p.proname LIKE E'outbox\\_adopted\\_%' AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = p.oid)
          AND (p.oid = own_function OR pg_has_role(p.proowner, 'USAGE')
               AND has_schema_privilege(p.pronamespace, 'USAGE')
               AND strpos(p.prosrc, format('IF outbox_table <> %L THEN', "table")) > 0)
    LOOP
        EXECUTE format('DROP FUNCTION %s', unused);
    END LOOP;
END $$;
CALL outbox.fix_settings('outbox.unadopt');
COMMENT ON COLUMN outbox.adoptions.table IS 'the adopted table';
COMMENT ON COLUMN outbox.adoptions.preset IS 'the preset that it was adopted with';
COMMENT ON COLUMN outbox.adoptions.since IS 'when it was adopted';
COMMENT ON COLUMN outbox.adoptions.backlog IS 'the number of existing rows that were enqueued then';
COMMENT ON COLUMN outbox.adoptions.adopted_by IS 'the role with whose rights rows are forwarded';
COMMENT ON COLUMN outbox.adoptions.function IS 'the trigger''s function';
COMMENT ON COLUMN outbox.adoptions.enabled IS 'whether the trigger is enabled';
CREATE OR REPLACE FUNCTION outbox.lint_adoptions(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a."table"::text, 'was adopted by version 1.0.0', 'Its events depend on settings of the writer, such as extra_float_digits and bytea_output.',
           format('ALTER FUNCTION %s %s;', a.function, translate(outbox.fixed_settings(), E'\n', ' ')), 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE ('bytea_output=hex' = ANY (p.proconfig)) IS NOT TRUE
    UNION ALL
    SELECT a."table"::text, 'shares the function of an adoption that marks the rows of one table only',
           'Rows of the other table are forwarded but not marked.',
           'Call outbox.unadopt() for both tables, and then outbox.adopt() for each.', 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE p.prosrc ~ 'IF FOUND THEN' AND p.prosrc !~ 'TG_RELID'
      AND EXISTS (SELECT FROM outbox.adoptions o WHERE o.function = a.function AND o."table" <> a."table")
      AND NOT EXISTS (SELECT FROM pg_inherits i WHERE a."table"::oid IN (i.inhrelid, i.inhparent))
    UNION ALL
    -- The arguments of adopt() are not recorded, so only the user can repeat the call.
    SELECT a."table"::text, 'was adopted before version 1.4.0', string_agg(f.reason, ' ' ORDER BY f.reason),
           format('As role %s, in one transaction, run SELECT outbox.unadopt(%L); and repeat your call of '
                  'outbox.adopt() with backlog => %L.', a.adopted_by, a."table",
                  -- Only Spring Modulith can have missed rows, and only a mark tells them from forwarded ones.
                  coalesce(CASE WHEN bool_or(a.preset = 'spring-modulith' AND p.prosrc ~ 'IF FOUND')
                                THEN outbox.adoption_column(a."table", 'completiondate') || ' IS NULL' END, 'false')),
           CASE WHEN bool_or(f.is_likely) THEN 'warning' ELSE 'info' END
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function, LATERAL (VALUES
        (a.preset = 'spring-modulith', true, 'The preset forwards no rows of Spring Modulith 2.1, and sets no status.'),
        (a.preset = 'wolverine', true, 'Rows are forwarded after their deliver_by.'),
        (a.preset = 'pg-transactional-outbox' AND p.prosrc !~ ', not_before => ', true,
         'Rows are published before their locked_until.'),
        (a.preset = 'masstransit', true,
         'OutboxState grows unless you schedule the clean-up in docs/reference/frameworks.md.'),
        (p.prosrc ~ ', headers => ', true, 'An invalid traceparent fails the INSERT.'),
        (p.prosrc ~ ', occurred_at => ', false, 'An infinite occurred_at fails the INSERT.')
    ) f (applies, is_likely, reason)
    WHERE f.applies AND p.prosrc !~ 'outbox[.]adoption_(enqueue|valid_metadata)'
    GROUP BY a."table", a.adopted_by
    UNION ALL
    SELECT a."table"::text, 'was adopted before version 1.6.0',
           'If a migration changes the type of one of its columns, INSERTs can fail without a finding.',
           'Repeat the adoption. See docs/migrating.md, "Change an adoption".', 'info'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE p.prosrc !~ '::regclass IS NOT NULL'
$$;
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adopt, unadopt, adoption_call}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');

-- ---- sql/install/enqueue/adopt_health.sql

CALL outbox.declare_reason('adoption_disabled', 'critical', found_by => 'outbox.adoption_findings',
    section => 'Adoption disabled', meaning => 'an adopted table''s rows are not forwarded',
    remedy => 'Enable the trigger outbox_adopted.');
CALL outbox.declare_reason('adoption_broken', 'critical', found_by => 'outbox.adoption_findings',
    section => 'Adopted table changed', meaning => 'an adopted table lacks a column, so its INSERTs fail',
    remedy => 'Adopt the table again.');
CALL outbox.declare_reason('adoption_outdated', 'warning', found_by => 'outbox.adoption_findings',
    section => 'Adopted table changed',
    meaning => 'an adopted table was replaced, or a column has a type that may not fit',
    remedy => 'Adopt the table again.');

-- ---- sql/install/enqueue/health.sql

CALL outbox.declare_reason('max_pending_reached', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Too many pending events', meaning => 'enqueueing fails because outbox.max_pending is reached',
    remedy => 'Repair what holds up publishing, or raise outbox.max_pending.');
CALL outbox.declare_reason('enqueue_refused', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Log with triggers', meaning => 'enqueueing fails because the log has triggers or row-level security',
    remedy => 'Remove the triggers and row-level security from the log.');

-- ---- sql/install/relay/waiting.sql

CREATE OR REPLACE FUNCTION outbox.scheduled_events(relay integer, stream text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT coalesce(sum(w.scheduled), 0) FROM outbox.relay_waits() w
            WHERE w.relay = coalesce($1, w.relay) AND w.stream IS NOT DISTINCT FROM $2);
END $$;
CREATE OR REPLACE FUNCTION outbox.waiting_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'too_many_waiting',
               format('relay %s reads no new events, because outbox.max_waiting_aggregates is reached', w.relay), NULL
        FROM outbox.relay_waits() w WHERE w.is_crowded;
    IF NOT EXISTS (SELECT FROM outbox.relay_counters() c WHERE c.pid IS NOT NULL AND c.late_since IS NOT NULL) THEN
        -- A relay judges nothing while it hangs, or between the calls of its client. Its figure may be a second old.
        RETURN QUERY
            SELECT 'backlog_late', format('relay %s: an event has been waiting since %s', w.relay, w.due_from), NULL
            FROM outbox.relay_waits() w WHERE w.due_from < clock_timestamp() - outbox.lag_limit() - interval '1 s';
        IF FOUND THEN
            RETURN;
        END IF;
        RETURN QUERY
            SELECT 'backlog_late',
                   coalesce('the event at position ' || e.position || ' has been waiting since ' || e.since,
                            format('the old events after position %s are not all read yet', s.position)),
                   NULL
            FROM (SELECT w.unread_from - 1, true FROM outbox.relay_waits() w WHERE w.unread_from IS NOT NULL
                  UNION ALL
                  -- Nobody knows the events of a relay that has left, until the others have taken its slots.
                  SELECT (SELECT coalesce(max(m.position), 0) FROM outbox.watermark m), sum(r.slots) < 64
                  FROM outbox.status() r WHERE r.database = current_database() AND r.pid IS NOT NULL
                 ) s (position, is_unread),
                 outbox.first_late_event(s.position) e
            WHERE e.position IS NOT NULL OR s.is_unread AND NOT e.is_sure
            ORDER BY e.since LIMIT 1;
    END IF;
END $$;
CALL outbox.declare_reason('too_many_waiting', 'critical', found_by => 'outbox.waiting_findings',
    section => 'Too many waiting aggregates', meaning => 'a relay has reached outbox.max_waiting_aggregates',
    remedy => 'Raise outbox.max_waiting_aggregates and reload, or end what makes the aggregates wait.');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'scheduled_events', NULL, '1.3.0');

-- ---- sql/install/monitor/status.sql

COMMENT ON FUNCTION outbox.status() IS
'returns one row for each relay of every database in the server, from shared memory. Add `WHERE database = current_database()` to see only your own. docs/failures.md explains the states.
It covers only publishing; outbox.subscriptions has the messages that wait for subscriptions and queues';
COMMENT ON COLUMN outbox.stat_relays.relay IS 'the relay''s number: 0 to 7 in the server, 8 to 15 outside it';
COMMENT ON COLUMN outbox.stat_relays.pid IS 'the worker''s process id; null if it is not running';
COMMENT ON COLUMN outbox.stat_relays.state IS 'as in outbox.status()';
COMMENT ON COLUMN outbox.stat_relays.published IS 'events acknowledged';
COMMENT ON COLUMN outbox.stat_relays.bytes IS 'payload bytes published';
COMMENT ON COLUMN outbox.stat_relays.failed IS 'attempts that failed';
COMMENT ON COLUMN outbox.stat_relays.dead_letters IS 'events that became dead letters';
COMMENT ON COLUMN outbox.stat_relays.settles IS 'transactions that recorded outcomes';
COMMENT ON COLUMN outbox.stat_relays.batches IS 'atomic batches';
COMMENT ON COLUMN outbox.stat_relays.connects IS 'connections opened to NATS';
COMMENT ON COLUMN outbox.stat_relays.last_published IS 'when the last event was published';
COMMENT ON COLUMN outbox.stat_relays.stats_reset IS 'when counting began';
COMMENT ON COLUMN outbox.stat_relays.scheduled IS
'of the events that the relay has read, those whose aggregate waits for a not_before';
CALL outbox.copy_comments('outbox.stat_relays', 'outbox.stat_streams');
COMMENT ON COLUMN outbox.stat_streams.stream IS 'the JetStream stream';
CALL outbox.copy_comments('outbox.stat_relays', 'outbox.stat_aggregate_types');
COMMENT ON COLUMN outbox.stat_aggregate_types.aggregate_type IS 'the aggregate type, or "(others)"';
COMMENT ON COLUMN outbox.stat_errors.class IS 'the class of the error; see docs/delivery.md';
COMMENT ON COLUMN outbox.stat_errors.source IS
'who reported the error: JetStream, NATS server, NATS client or outbox relay';
COMMENT ON COLUMN outbox.stat_errors.code IS 'the error code of JetStream, or 0 if the error has none';
COMMENT ON COLUMN outbox.stat_errors.count IS 'how often the error occurred';
COMMENT ON COLUMN outbox.stat_errors.last_at IS 'when it last occurred';
COMMENT ON COLUMN outbox.stat_errors.last_error IS 'the source, code and text of the last failure';
COMMENT ON COLUMN outbox.stat_errors.stats_reset IS 'when counting began';
COMMENT ON COLUMN outbox.latency.stage IS
'enqueue to commit (from a transaction''s first enqueue), commit to ack, or ack to settle (until the acknowledgement '
'is recorded)';
COMMENT ON COLUMN outbox.latency.samples IS 'the number of measurements';
COMMENT ON COLUMN outbox.latency.mean_ms IS 'the mean, in milliseconds';
COMMENT ON COLUMN outbox.latency.p50_ms IS 'the median, in milliseconds';
COMMENT ON COLUMN outbox.latency.p95_ms IS 'the 95th percentile, in milliseconds';
COMMENT ON COLUMN outbox.latency.p99_ms IS 'the 99th percentile, in milliseconds';
COMMENT ON COLUMN outbox.latency.max_ms IS 'the maximum, in milliseconds';
COMMENT ON COLUMN outbox.throughput.minute IS 'the start of the minute';
COMMENT ON COLUMN outbox.throughput.enqueued IS 'events committed, without those of prepared transactions';
COMMENT ON COLUMN outbox.throughput.published IS 'events acknowledged';
COMMENT ON COLUMN outbox.throughput.failed IS 'attempts that failed';
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE',
    unnest('{status, relay_counters, group_counters, code_counters, latency_figures, latency_buckets,
             minute_counts, stats_reset_at}'::name[]);
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{stat_relays, stat_streams, stat_aggregate_types, stat_errors, latency, throughput}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'reset_stats');

-- ---- sql/install/relay/pending.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{reader, monitor}'::text[]), 'EXECUTE', 'pending_positions', '1.1.0';
COMMENT ON FUNCTION outbox.flush(interval) IS
'waits until every event that was committed before the call is published, is discarded, or is a skipped or parked dead letter.
Returns false if the timeout ends first, and warns if a dead letter then blocks its aggregate.
On a sidecar it covers the events that the bridge has read, and also waits for the lease';
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'flush');

-- ---- sql/install/relay/dead_letters.sql

CALL outbox.copy_comments('outbox.events', 'outbox.dead_letters');
COMMENT ON COLUMN outbox.dead_letters.error_code IS 'the error code of JetStream, or 0 if the error has none';
COMMENT ON COLUMN outbox.dead_letters.failed_at IS 'when the event became a dead letter';
COMMENT ON COLUMN outbox.dead_letters.state IS
'the effect on the aggregate''s later events: skipped (they go on), blocks its aggregate (they wait), or parked '
'(they become dead letters too)';
COMMENT ON COLUMN outbox.dead_letters.agg_hash IS 'the hash by which relays identify the aggregate';
COMMENT ON COLUMN outbox.dead_letters.may_be_delivered IS
'whether an attempt may have reached the stream; false if never sent or always refused, null if unknown. '
'It is always true on a sidecar, because another one may have sent the event';
CALL outbox.copy_comments('outbox.dead_letters', 'outbox.discarded_events');
COMMENT ON COLUMN outbox.discarded_events.discarded_at IS 'when the event was discarded';
COMMENT ON COLUMN outbox.discarded_events.discarded_by IS 'the session user who discarded it';
COMMENT ON COLUMN outbox.discarded_events.discard_reason IS 'the reason that was given';
COMMENT ON COLUMN outbox.discarded_events.may_be_delivered IS
'as in outbox.dead_letters';
CALL outbox.copy_comments('outbox.events', 'outbox.blocked_aggregates');
COMMENT ON COLUMN outbox.blocked_aggregates.head_position IS 'the position of the event that the aggregate waits for';
COMMENT ON COLUMN outbox.blocked_aggregates.head_event_id IS 'the id of that event';
COMMENT ON COLUMN outbox.blocked_aggregates.reason IS
'retrying, which ends by itself; or blocked or parked, which need an operator';
COMMENT ON COLUMN outbox.blocked_aggregates.age IS 'the time since that event was enqueued';
COMMENT ON COLUMN outbox.blocked_aggregates.depth IS 'the number of later events of the aggregate';
COMMENT ON COLUMN outbox.blocked_aggregates.error_code IS 'the error code of JetStream, or 0 if the error has none';
CREATE FUNCTION outbox.check_max_events(max_events bigint) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF max_events < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'max_events must not be negative';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_max_events IS 'part of outbox.redrive() and discard(): refuses a negative limit';
CREATE OR REPLACE FUNCTION outbox.chosen_dead_letters(
    event_id uuid, aggregate_type text, aggregate_id text, event_type text,
    error_code integer, failed_after timestamptz, failed_before timestamptz, max_events bigint)
RETURNS SETOF bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_max_events(max_events);
    RETURN QUERY
        SELECT d.position FROM outbox.dead_letters d
        WHERE (event_id IS NULL OR d.position = (SELECT outbox.position_of(event_id)))
          AND (aggregate_type IS NULL OR d.aggregate_type = aggregate_type)
          AND (aggregate_id IS NULL OR d.aggregate_id = aggregate_id)
          AND (event_type IS NULL OR d.event_type = event_type)
          AND (error_code IS NULL OR d.error_code = error_code)
          AND (failed_after IS NULL OR d.failed_at >= failed_after)
          AND (failed_before IS NULL OR d.failed_at < failed_before)
          -- A discarded one that blocks its aggregate keeps its state until its relay has taken that up.
          AND d.position NOT IN (SELECT q.position FROM outbox.request q WHERE q.kind = 'x')
        ORDER BY d.position LIMIT max_events;
END $$;
CREATE FUNCTION outbox.refuse_overtaken(positions bigint[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    policy text := current_setting('outbox.poison_policy');
    skipped bigint := (SELECT count(*) FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.state = 'f');
BEGIN
    IF skipped > 0 AND policy <> 'skip' AND current_setting('outbox.preserve_aggregate_order')::boolean THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = 'later events may have overtaken some of these dead letters',
            DETAIL = format('They would arrive out of order, although outbox.poison_policy is %s. '
                            'Dead letters that were skipped: %s.', policy, skipped),
            HINT = 'To redrive all others, run SELECT outbox.redrive(event_id) FROM outbox.dead_letters '
                   'WHERE state <> ''skipped'' ORDER BY position; to send the skipped ones out of order, name each, '
                   'as in SELECT outbox.redrive(event_id) FROM outbox.dead_letters WHERE state = ''skipped'' '
                   'ORDER BY position;';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.refuse_overtaken IS
'part of outbox.redrive(): refuses skipped dead letters if the policy keeps the order';
CREATE OR REPLACE FUNCTION outbox.redrive(
    event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, event_type text DEFAULT NULL,
    error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL, failed_before timestamptz DEFAULT NULL,
    max_events bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    parked bigint[];
    positions bigint[];
    redriven bigint;
BEGIN
    PERFORM outbox.require_lease();
    positions := ARRAY(SELECT outbox.chosen_dead_letters(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after, failed_before, max_events));
    IF positions = '{}' THEN
        RETURN 0;
    END IF;
    PERFORM outbox.refuse_overtaken(positions) WHERE event_id IS NULL;
    parked := ARRAY(SELECT DISTINCT d.agg_hash FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.state = 'p');
    -- A parked aggregate comes back as a whole. All rows are locked in one order, or two calls at once might deadlock.
    SELECT array_agg(pos) INTO positions
    FROM (SELECT d.position AS pos FROM outbox.delivery d
          WHERE d.state IN ('f', 'b', 'p') AND (d.position = ANY (positions) OR d.state = 'p' AND d.agg_hash = ANY (parked))
          ORDER BY d.position FOR UPDATE) locked;
    -- outbox.unbridge() withholds all unfinished events, but only an aggregate's first one is a blocking dead letter.
    UPDATE outbox.log l SET refusal = NULL FROM outbox.log head
    WHERE head.position = ANY (positions) AND head.refusal ^@ 'the bridge was removed'
      AND l.agg_key = ANY (outbox.aggregate_keys(head.aggregate_type, head.aggregate_id, head.position))
      AND l.position > head.position AND l.refusal = head.refusal
      AND EXISTS (SELECT FROM outbox.delivery d WHERE d.position = head.position AND d.state = 'b');
    -- The operator overrules the bridge, except for a malformed event, of which the log has only a part.
    UPDATE outbox.log l SET refusal = NULL
    WHERE l.position = ANY (positions) AND NOT l.refusal ^@ 'malformed ' AND l.refusal <> 'erased';
    WITH changed AS (
        UPDATE outbox.delivery d
        SET state = 'r', attempts = 0, next_attempt_at = pg_catalog.clock_timestamp(), failed_at = NULL
        WHERE d.position = ANY (positions)
        RETURNING d.position AS pos, d.agg_hash AS agg
    ), asked AS (
        INSERT INTO outbox.request (kind, agg_hash, position)
        SELECT 'r', agg, pos FROM changed WHERE agg <> ALL (parked)
        UNION ALL
        SELECT 'p', agg, min(pos) FROM changed WHERE agg = ANY (parked) GROUP BY agg
    )
    SELECT count(*) INTO redriven FROM changed;
    IF redriven > 0 THEN
        PERFORM outbox.tell_relays();
    END IF;
    RETURN redriven;
END $$;
COMMENT ON FUNCTION outbox.redrive IS
'sends again the dead letters that match all given arguments, or all dead letters without arguments, and returns their number. They keep their event_id and get new attempts. A parked aggregate is sent as a whole, in order.
A skipped dead letter arrives after later events. So under the policies block and park, it must be named by its event_id, or the call fails with SQLSTATE 55000';
CREATE FUNCTION outbox.check_discard(reason text, filters integer) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(reason, '') = '' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a reason must be given', DETAIL = 'It is recorded with the event.';
    END IF;
    IF filters = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no events are named',
            DETAIL = 'The first argument is the reason. The others select the events to discard.',
            HINT = CASE WHEN reason ~* '^[0-9a-f-]{36}$'
                THEN format('To discard that event, run SELECT outbox.discard(''unwanted'', event_id => %L);', reason)
                ELSE 'Give an event_id, an aggregate, an event type, an error code or a time range.' END;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_discard IS 'part of outbox.discard(): refuses a call without a reason or a filter';
CREATE OR REPLACE FUNCTION outbox.discard(
    reason text,
    event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, event_type text DEFAULT NULL,
    error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL, failed_before timestamptz DEFAULT NULL,
    max_events bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    positions bigint[];
    dead bigint;
    pending bigint := 0;
BEGIN
    PERFORM outbox.check_discard(
        reason, num_nonnulls(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after,
                             failed_before));
    PERFORM outbox.require_lease();
    positions := ARRAY(SELECT outbox.chosen_dead_letters(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after, failed_before, max_events));
    WITH chosen AS MATERIALIZED (
        SELECT d.position AS pos, d.agg_hash AS agg, d.state AS was
        FROM outbox.delivery d
        WHERE d.state IN ('f', 'b', 'p') AND d.position = ANY (positions)
        ORDER BY d.position FOR UPDATE
    ), changed AS (
        UPDATE outbox.delivery d
        SET state = 'x', next_attempt_at = NULL, discarded_at = pg_catalog.clock_timestamp(), discarded_by = session_user, discard_reason = reason
        WHERE d.position IN (SELECT pos FROM chosen WHERE was IN ('f', 'p'))
    ), asked AS (
        -- The aggregate waits for this one: its relay must know.
        INSERT INTO outbox.request (kind, agg_hash, position, reason) SELECT 'x', agg, pos, reason FROM chosen WHERE was = 'b'
        UNION ALL
        -- The aggregate may have been parked because of this one.
        SELECT 'x', agg, min(pos), reason FROM chosen WHERE was = 'p' GROUP BY agg
    )
    SELECT count(*) INTO dead FROM chosen;
    IF dead = 0 AND event_id IS NOT NULL THEN
        INSERT INTO outbox.request (kind, agg_hash, position, reason)
        SELECT 'x', outbox.aggregate_hash(l.aggregate_type, l.aggregate_id), l.position, reason
        FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE l.position = (SELECT outbox.position_of(event_id)) AND (aggregate_type IS NULL OR l.aggregate_type = aggregate_type)
          AND (aggregate_id IS NULL OR l.aggregate_id = aggregate_id) AND (event_type IS NULL OR l.event_type = event_type)
          AND num_nonnulls(error_code, failed_after, failed_before) = 0
          AND (d.state = 'r' OR d.position IS NULL AND outbox.settled_at(l.position) IS NULL);
        GET DIAGNOSTICS pending = ROW_COUNT;
    END IF;
    IF dead + pending > 0 THEN
        PERFORM outbox.tell_relays();
    END IF;
    RETURN dead + pending;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'request_id_seq', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard}'::name[]);

-- ---- sql/install/relay/failures.sql

CREATE FUNCTION outbox.oldest_blocks(
    OUT rank bigint, OUT event_id uuid, OUT aggregate text, OUT agg_hash bigint, OUT is_parked boolean)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        WITH heads AS (
            SELECT DISTINCT ON (f.agg_hash) f.* FROM unnest('{b,p}'::"char"[]) v (state), LATERAL (
                SELECT d.agg_hash, d.position, d.state, d.failed_at FROM outbox.delivery d
                WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1000) f
            ORDER BY f.agg_hash, f.position
        ), oldest AS (
            SELECT row_number() OVER (ORDER BY h.position) AS rank, h.* FROM heads h ORDER BY h.position LIMIT 5
        )
        SELECT o.rank, e.event_id, e.aggregate_type || ' ' || e.aggregate_id, o.agg_hash, o.state = 'p'
        FROM oldest o, LATERAL (SELECT l.event_id, l.aggregate_type, l.aggregate_id FROM outbox.log l
                                WHERE l.position = o.position LIMIT 1) e
        ORDER BY o.rank;
END $$;
COMMENT ON FUNCTION outbox.oldest_blocks() IS
'part of outbox.health(): up to five aggregates that wait for a dead letter, each with that event';
CREATE FUNCTION outbox.unblocking_advice(event_id uuid, agg_hash bigint, is_parked boolean) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('List them with SELECT * FROM outbox.blocked_aggregates; to free the first named one, repair the '
                  'cause, and run SELECT outbox.redrive(%1$L); to give up its event instead, run '
                  'SELECT outbox.discard(''unwanted'', %1$L);', $1)
        || CASE WHEN $3 THEN format(' SELECT outbox.redrive(event_id) FROM outbox.dead_letters '
                                    'WHERE agg_hash = %s AND state = ''parked'' ORDER BY position DESC LIMIT 1;', $2)
                ELSE '' END
$$;
COMMENT ON FUNCTION outbox.unblocking_advice IS 'part of outbox.health(): the commands that free a blocked aggregate';
CREATE OR REPLACE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    store_failed CONSTANT integer := 10077;
    aggregates bigint;
    example bigint;
    blocks record;
    advice CONSTANT text := 'List them with SELECT * FROM outbox.dead_letters; repair the cause, and run '
        '%s to give up one event instead, run '
        'SELECT outbox.discard(''unwanted'', event_id) FROM outbox.dead_letters WHERE position = %s;';
    price CONSTANT text := ' -- A redriven event that was skipped arrives after later ones of its aggregate.';
    -- Under block and park, outbox.redrive() refuses a skipped dead letter that is not named.
    by_name CONSTANT text := 'SELECT outbox.redrive(event_id) FROM outbox.dead_letters ORDER BY position;';
    has_skipped boolean;
    repeats text;
BEGIN
    -- A bridge has given such an event a new id, which no inbox knows.
    SELECT 'Some dead letters have an id that was used before. A redrive repeats the effects of those that a handler '
           'has enqueued again after a restore or a rewind, so discard only those first. If you '
           'have checked that all are such repetitions, run SELECT outbox.discard(''repeated'', event_id) '
           'FROM outbox.dead_letters WHERE last_error ~ ''was used before''; '
    INTO repeats
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x
    WHERE x.last_error ~ 'was used before' LIMIT 1;
    SELECT count(*), count(DISTINCT x.agg_hash) INTO n, aggregates
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        SELECT string_agg(format('; aggregate %s waits for event %s', b.aggregate, b.event_id), '' ORDER BY b.rank)
                   AS names,
               min(outbox.unblocking_advice(b.event_id, b.agg_hash, b.is_parked)) FILTER (WHERE b.rank = 1) AS advice
        INTO blocks FROM outbox.oldest_blocks() b;
        RETURN QUERY
            SELECT 'aggregates_blocked',
                   format('aggregates blocked by a failed event: %s; the oldest block began at %s%s',
                          concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at), blocks.names),
                   coalesce(repeats, '') || blocks.advice
            FROM (VALUES ('b'::"char"), ('p')) v(state), LATERAL (
                SELECT d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1) f;
    END IF;
    SELECT count(*) INTO n FROM (SELECT FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'events_retried', format('events waiting for another attempt: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n),
                                            (SELECT x.last_error FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x
                                             ORDER BY x.next_attempt_at DESC LIMIT 1)),
                   (SELECT 'A stream is full, or cannot store: raise its limits, or remove messages. A consumer that '
                           'has not read them loses them. The events then follow by themselves.'
                    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x
                    HAVING bool_and(x.last_code = store_failed));
    END IF;
    SELECT count(*), min(x.position), bool_or(x.state = 'f') INTO n, example, has_skipped
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')),
                   concat(repeats, format(advice, CASE WHEN has_skipped AND current_setting('outbox.poison_policy') <> 'skip'
                                                       THEN by_name ELSE 'SELECT outbox.redrive();' END, example),
                          CASE WHEN has_skipped THEN price END);
    END IF;
END $$;
CALL outbox.declare_reason('aggregates_blocked', 'critical', found_by => 'outbox.failure_findings',
    section => 'Aggregate blocked', meaning => 'aggregates wait for a failed event',
    remedy => 'Repair the cause and redrive the failed events, or discard them.');
CALL outbox.declare_reason('events_retried', 'warning', found_by => 'outbox.failure_findings',
    section => 'Events are retried', meaning => 'failed events wait for another attempt',
    remedy => 'If the error lasts, check the stream or the permission that it names. To list the events, run SELECT '
              '* FROM outbox.blocked_aggregates;');
CALL outbox.declare_reason('dead_letters', 'warning', found_by => 'outbox.failure_findings',
    section => 'Dead letter', meaning => 'events have become dead letters',
    remedy => 'Repair the cause and redrive the events, or discard them.');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'trouble');

-- ---- sql/install/relay/duplicates.sql

CALL outbox.declare_reason('events_deduplicated', 'warning', found_by => 'outbox.duplicate_findings',
    section => 'Event id used before', meaning => 'the stream recently dropped a new event as a duplicate',
    remedy => 'If a handler has enqueued the same events again after a restore or a failover, nothing is missing, '
              'and new ids would repeat their effects. Otherwise give each event its own event_id, and enqueue the '
              'missing events again. They then arrive after later ones. '
              'To end this warning, run SELECT outbox.reset_stats();');

-- ---- sql/install/relay/pauses.sql

COMMENT ON COLUMN outbox.pauses.aggregate_type IS 'the paused aggregate type; null for all types';
COMMENT ON COLUMN outbox.pauses.subject IS 'the filter of the paused subjects; null for all subjects';
COMMENT ON COLUMN outbox.pauses.reason IS 'as given to outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_by IS 'the session user who called outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_at IS 'when the pause began';
CREATE FUNCTION outbox.check_pause(subject text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF subject = '' OR subject ~ E'\\s' OR subject ~ E'(^|\\.)(\\.|$)' OR subject ~ '>.'
        OR subject ~ '[^.][*>]' OR subject ~ '[*][^.]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject),
            DETAIL = 'Tokens are separated by dots; "*" stands for one token, ">" as the last one for all that follow.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_pause IS 'part of outbox.pause(): refuses an invalid subject filter';
CREATE OR REPLACE FUNCTION outbox.pause(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL, reason text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_pause(subject), outbox.check_filter(subject), outbox.require_lease(is_deferrable => true);
    INSERT INTO outbox.pauses (aggregate_type, subject, reason) VALUES (aggregate_type, subject, reason)
    ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
CALL outbox.declare_reason('paused', 'warning', found_by => 'outbox.pause_findings',
    section => 'Paused', meaning => 'outbox.pause() is in effect',
    remedy => 'SELECT outbox.resume();');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'pauses');
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{pause, resume}'::name[]);

-- ---- sql/install/relay/routes.sql

COMMENT ON COLUMN outbox.route_partitions.aggregate_type IS 'the type of the aggregate';
COMMENT ON COLUMN outbox.route_partitions.partition IS 'the partition''s number, from 0';
COMMENT ON COLUMN outbox.route_partitions.partitions IS 'the number of partitions of the route';
COMMENT ON COLUMN outbox.route_partitions.stream IS 'the stream of this partition';
COMMENT ON COLUMN outbox.route_partitions.subject_template IS 'the template, with the number in place of {partition}';
COMMENT ON COLUMN outbox.route_partitions.subjects IS 'the subjects that the stream takes if the relay creates it';
COMMENT ON COLUMN outbox.route_partitions.stream_config IS 'the stream_config of any route to this stream that has one';
COMMENT ON COLUMN outbox.routes.aggregate_type IS 'the type whose events take this route';
COMMENT ON COLUMN outbox.routes.stream IS 'as given to outbox.route()';
COMMENT ON COLUMN outbox.routes.subject_template IS 'subject of the events that were enqueued without one';
COMMENT ON COLUMN outbox.routes.partitions IS 'over how many streams the aggregates are spread';
COMMENT ON COLUMN outbox.routes.streams IS 'the names of those streams';
COMMENT ON COLUMN outbox.routes.stream_config IS
'fields that replace those of outbox.stream_config when a stream is created';
COMMENT ON COLUMN outbox.routes.routed_by IS 'who called outbox.route()';
COMMENT ON COLUMN outbox.routes.routed_at IS 'when the route was made or last changed';
CREATE OR REPLACE FUNCTION outbox.check_route(route outbox.routing) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    problem text := CASE
        WHEN route.aggregate_type = '' OR octet_length(route.aggregate_type) > 255 THEN 'An aggregate type has 1 to 255 bytes.'
        WHEN route.stream COLLATE "C" !~ '^[!-~]{1,252}$' OR translate(route.stream, '.*>/' || chr(92), '') <> route.stream
            THEN 'A stream has a name of 1 to 252 ASCII characters without spaces, dots, wildcards and slashes.'
        WHEN route.partitions NOT BETWEEN 1 AND 64 THEN format('A route has 1 to 64 partitions, not %s.', route.partitions)
        WHEN route.partitions > 1 AND route.subject_template !~ '^[^{]+[.][{]partition[}]([.]|$)'
            THEN 'The subject template of a route with partitions must have {partition} as a token after its first one, and before any other placeholder.'
        WHEN route.partitions > 1 AND route.stream_config ? 'subjects' THEN 'Partitions cannot share the field "subjects" of stream_config.'
        ELSE outbox.route_complaint(replace(route.subject_template, '{partition}', (route.partitions - 1)::text), coalesce(route.stream_config::text, '')) END;
BEGIN
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('invalid route for aggregate type "%s"', route.aggregate_type), DETAIL = problem,
            HINT = 'Example: outbox.route(''invoice'', ''BILLING'', partitions => 4). See docs/streams.md, "Routes".';
    END IF;
    -- Relays need all routes in UTF-8, so one that can't be converted would stop them.
    PERFORM convert_to(concat(route.aggregate_type, route.stream_config), 'UTF8');
END $$;
CREATE OR REPLACE FUNCTION outbox.warn_of_overtaking(aggregate_type text, old_streams text[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    unrouted text[] := ARRAY[current_setting('outbox.stream', true)];
    new_streams text[] := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
    behind text;
    problem text;
    cause text;
BEGIN
    old_streams := coalesce(old_streams, unrouted);
    IF old_streams = coalesce(new_streams, unrouted) THEN
        RETURN;
    END IF;
    -- Only a subscription that is connected knows that nothing waits for it.
    SELECT string_agg(s.stream || '/' || s.durable, ', ' ORDER BY s.stream, s.durable) INTO behind
    FROM outbox.subscription s LEFT JOIN outbox.subscription_states() w ON w.id = s.id
    WHERE s.ordered AND s.stream = ANY (old_streams)
      AND ((NOT s.paused AND w.state = 'active' AND w.pending = 0 AND w.held = 0) IS NOT TRUE
           OR EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = s.id));
    IF behind IS NULL THEN
        RETURN;
    END IF;
    problem := format('events of type "%s" may be handled out of order', aggregate_type);
    cause := format('Aggregates move to other streams, but these subscriptions may still have older events to '
                    'handle: %s.', behind);
    -- A migration may route a new type before its subscriptions have ever connected.
    IF NOT EXISTS (SELECT FROM outbox.pauses p
                   WHERE p.subject IS NULL AND coalesce(p.aggregate_type, aggregate_type) = aggregate_type)
        AND EXISTS (SELECT FROM outbox.log l WHERE l.aggregate_type = aggregate_type)
    THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = problem, DETAIL = cause,
            HINT = format('Run SELECT outbox.pause(%1$L); wait until they have caught up, repeat this call, and run '
                          'SELECT outbox.resume(%1$L); See docs/streams.md, "Changing a route".', aggregate_type);
    END IF;
    RAISE WARNING USING MESSAGE = problem, DETAIL = cause,
        HINT = 'If the type has had events, keep it paused until they have caught up. '
               'See docs/streams.md, "Changing a route".';
END $$;
COMMENT ON FUNCTION outbox.warn_of_overtaking IS
'part of outbox.route() and unroute(): refuses that aggregates leave a stream on which an ordered subscription is
behind. It only warns if their type is paused, or has no events';
CREATE OR REPLACE FUNCTION outbox.route(
    aggregate_type text, stream text, subject_template text DEFAULT NULL, partitions integer DEFAULT 1, stream_config jsonb DEFAULT NULL)
RETURNS text[] LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    wanted outbox.routing := ROW(aggregate_type, stream, subject_template, partitions, nullif(stream_config, 'null'), session_user, clock_timestamp());
    replaced outbox.route_partitions[];
    old_streams text[];
BEGIN
    IF num_nulls(aggregate_type, stream, partitions) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'aggregate_type, stream and partitions must not be null',
            DETAIL = 'A route leads one aggregate type to one stream, or to its partitions.', HINT = 'outbox.unroute() removes a route.';
    END IF;
    -- An older snapshot would hide a route that collides with this one.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE feature_not_supported USING MESSAGE = 'routes can only be made at isolation level READ COMMITTED',
            DETAIL = 'A route is checked against all others.', HINT = 'Call outbox.route() in a transaction of its own.';
    END IF;
    wanted.subject_template := coalesce(subject_template,
        lower(stream COLLATE "C") || CASE WHEN partitions > 1 THEN '.{partition}' ELSE '' END || '.{aggregate_type}.{event_path}');
    PERFORM outbox.check_route(wanted);
    -- This is not part of outbox.check_route(), which must accept the routes that a source has saved.
    IF strpos(stream, '%') > 0 AND outbox.routed_streams(stream) IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream must not contain a percent sign',
            DETAIL = 'Before 2.9.16, nats-server cannot deliver messages under such a name.',
            HINT = 'Choose a name without it.';
    END IF;
    LOCK TABLE outbox.routing IN SHARE ROW EXCLUSIVE MODE;
    replaced := ARRAY(SELECT p FROM outbox.route_partitions p WHERE p.aggregate_type = aggregate_type);
    old_streams := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type;
    INSERT INTO outbox.routing SELECT wanted.*;
    PERFORM outbox.check_route_fits(wanted);
    PERFORM outbox.warn_of_old_streams(replaced);
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.warn_of_overtaking(aggregate_type, old_streams);
    PERFORM outbox.tell_relays();
    RETURN (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
END $$;
COMMENT ON FUNCTION outbox.route IS
'sends the events of an aggregate type to a stream other than outbox.stream, or spreads its aggregates over several streams.
It replaces an existing route of the type, and returns the names of the streams. See docs/streams.md';
CREATE OR REPLACE FUNCTION outbox.unroute(aggregate_type text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    old_streams text[] := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
BEGIN
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.warn_of_overtaking(aggregate_type, old_streams);
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'route', '1.1.0'), ('operator', 'EXECUTE', 'unroute', '1.1.0'), ('monitor', 'SELECT', 'routes', '1.1.0'),
    ('monitor', 'EXECUTE', 'partition_of', '1.1.0'), ('monitor', 'EXECUTE', 'stream_of', '1.1.0'), ('reader', 'EXECUTE', 'stream_of', '1.1.0'),
    ('reader', 'SELECT', 'route_partitions', '1.1.0'), ('reader', 'EXECUTE', 'template_subjects', '1.1.0');

-- ---- sql/install/relay/audit.sql

CREATE OR REPLACE FUNCTION outbox.audit_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    passed bigint[];
BEGIN
    passed := ARRAY(SELECT r.position FROM (SELECT d.position, d.last_error FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) r
                    WHERE starts_with(r.last_error, 'outbox relay: the watermark had passed'));
    passed := passed || ARRAY(SELECT outbox.passed_positions((SELECT max(w.position) FROM outbox.watermark w), most));
    RETURN QUERY
        SELECT 'events_unacknowledged', format('%s events were skipped without an acknowledgement; the first has position %s',
                   concat(CASE WHEN count(*) >= most THEN 'at least ' END, count(DISTINCT p)), min(p)), NULL::text
        FROM unnest(passed) p HAVING count(*) > 0
        UNION ALL
        SELECT 'sequence_altered', format('sequence outbox.position has INCREMENT %s CACHE %s %s', s.seqincrement, s.seqcache,
                                          CASE WHEN s.seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END), NULL
        FROM pg_sequence s WHERE s.seqrelid = 'outbox.position'::regclass AND (s.seqcache <> 1 OR s.seqincrement < 0 OR s.seqcycle);
END $$;
CALL outbox.declare_reason('events_unacknowledged', 'warning', found_by => 'outbox.audit_findings',
    section => 'Events without acknowledgement', meaning => 'relays have skipped events without an acknowledgement',
    remedy => 'No action is needed: a relay sends these events. They may arrive after later events of their '
              'aggregates.');
CALL outbox.declare_reason('sequence_altered', 'critical', found_by => 'outbox.audit_findings',
    section => 'Sequence altered', meaning => 'the sequence outbox.position was altered, so enqueueing may fail',
    remedy => 'ALTER SEQUENCE outbox.position INCREMENT 1 CACHE 1 NO CYCLE; -- Run it as a superuser.');

-- ---- sql/install/relay/streams.sql

CREATE OR REPLACE FUNCTION outbox.lint_streams(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    many_subjects CONSTANT bigint := 100000;
    has_events boolean;
BEGIN
    -- A database that only consumes has a subject template too, but the stream's subjects are not made from it.
    has_events := EXISTS (SELECT FROM outbox.log) OR EXISTS (SELECT FROM outbox.purges p WHERE p.events > 0);
    RETURN QUERY
    SELECT 'stream ' || s.stream, f.problem, f.reason, f.remedy, f.severity
    FROM (SELECT DISTINCT ON (stream) * FROM outbox.stream_facts() ORDER BY stream, looked_at DESC) s
    CROSS JOIN LATERAL (SELECT s.stream = current_setting('outbox.stream') AND strpos(current_setting('outbox.subject_template'), '{aggregate_id}') > 0 AS by_setting,
                               count(*) > 0 AS routed, coalesce(bool_or(strpos(p.subject_template, '{aggregate_id}') > 0), false) AS by_route
                        FROM outbox.route_partitions p WHERE p.stream = s.stream) ids
    CROSS JOIN LATERAL (SELECT min(d.minor_version) AS minor
                        FROM outbox.stream_servers() d WHERE d.stream = s.stream) server
    CROSS JOIN LATERAL (VALUES
        (s.seen AND s.retention = 'limits' AND s.max_age = 0 AND s.max_bytes = 0 AND s.max_messages = 0,
         'has no limit of age or size', 'It grows until the storage of NATS is full, and then nothing is published.',
         format('Set a limit: nats stream edit %s --max-age=7d. For a stream that the relay creates, set "max_age" or '
                '"max_bytes" in outbox.stream_config. A consumer loses the messages that the limit removes before it '
                'has read them.',
                outbox.shell_word(s.stream)), 'warning'),
        (s.max_age BETWEEN 1 AND 59999999999,
         'keeps events for less than a minute',
         format('Its max_age is %s seconds. A max_age without a unit is in nanoseconds.', trim_scale(s.max_age / 1e9)),
         format('Raise it: nats stream edit %s --max-age=7d. In a stream_config, write "max_age": "7d".',
                outbox.shell_word(s.stream)), 'warning'),
        (s.max_bytes BETWEEN 1 AND 102399,
         'keeps less than 100 kB', format('Its max_bytes is %s. A max_bytes without a unit is in bytes.', s.max_bytes),
         format('Raise it: nats stream edit %s --max-bytes=10GB. In a stream_config, write "max_bytes": "10GB".',
                outbox.shell_word(s.stream)), 'warning'),
        -- A server of 2.10 does not say which patch release it is.
        (s.discards_new AND s.max_bytes > 0 AND server.minor <= 10,
         'can lose events at max_bytes on nats-server before 2.10.5',
         format('Those versions can remove old messages in spite of "discard": "new". Its server has version 2.%s.',
                server.minor),
         'Use nats-server 2.10.5 or later, or limit the stream with max_msgs instead.',
         CASE server.minor WHEN 9 THEN 'warning' ELSE 'info' END),
        (s.clustered AND s.replicas = 1,
         'has one replica on a cluster', 'Publishing stops while its server is down, and published events are lost with that server''s disk.',
         format('Add replicas: nats stream edit %s --replicas=3. For a stream that the relay creates, see "num_replicas" in outbox.stream_config.',
                outbox.shell_word(s.stream)), 'warning'),
        (s.subjects >= many_subjects OR s.seen AND (ids.by_setting AND has_events OR ids.by_route),
         'has a number of subjects that grows with the aggregates',
         format('NATS keeps each subject in memory for as long as it has a message. The stream has %s now.', s.subjects),
         format('Leave the aggregate''s id out of the subjects: %s, after changing the filters of consumers.',
                CASE WHEN ids.routed AND NOT ids.by_setting THEN 'call outbox.route() with another subject_template'
                     ELSE 'set outbox.subject_template to ''outbox.{aggregate_type}.{event_path}''' END),
         CASE WHEN s.subjects >= many_subjects THEN 'warning' ELSE 'info' END),
        (s.in_memory OR s.persists_late,
         'acknowledges events that are not on disk', 'Published events are lost when its servers stop.',
         'Create the stream with file storage and the default persist_mode.', 'warning'),
        (NOT s.seen,
         'takes events, but JetStream''s API does not show it', 'Its limits and storage are not checked, and batches, times to live and schedules are not used.',
         'Set outbox.jetstream_domain or outbox.jetstream_api_prefix, or permit the NATS user to publish to $JS.API.STREAM.INFO.*.', 'warning')
    ) f (found, problem, reason, remedy, severity)
    WHERE f.found
    UNION ALL
    SELECT 'stream ' || s.stream, 'lacks configured fields: ' || s.lacking,
           'They have no effect. Either this nats-server does not know them, or the stream was created without them.',
           format('Check their spelling in outbox.stream_config or the route. To change the stream: nats stream edit %s',
                  outbox.shell_word(s.stream)), 'warning'
    FROM (SELECT DISTINCT ON (stream) * FROM outbox.stream_details() ORDER BY stream, looked_at DESC) s
    WHERE s.lacking <> ''
    UNION ALL
    SELECT 'libnats ' || l.version, format('is newer than %s, the last version that this release of outbox knows', l.known_up_to),
           'The relay works, but without its fast paths: it takes about 2.5 times the CPU time for an event.',
           format('Update outbox, or install libnats %s.', l.known_up_to), 'warning'
    FROM outbox.nats_library() l WHERE NOT l.known;
END $$;
CREATE OR REPLACE FUNCTION outbox.storage_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    -- Streams share the storage of their account, which is reported once.
    SELECT DISTINCT ON (f.words, f.whose, f.most) 'storage_nearly_full', format(f.words, s.stream, f.used, f.most, s.looked_at), NULL::text
    FROM (SELECT DISTINCT ON (stream) * FROM outbox.stream_facts() ORDER BY stream, looked_at DESC) s CROSS JOIN LATERAL (VALUES
        (true, s.in_memory::text, s.account_bytes, s.account_max_bytes, 'the account of stream %s used %s of its %s bytes at %s'),
        (s.discards_new, s.stream, s.bytes, s.max_bytes, 'stream %s used %s of its %s bytes at %s'),
        (s.discards_new, s.stream, s.messages, s.max_messages, 'stream %s held %s of at most %s messages at %s')
    ) f (refuses, whose, used, most, words)
    WHERE f.refuses AND f.most > 0 AND f.used >= 0.8 * f.most
    ORDER BY f.words, f.whose, f.most, s.looked_at DESC;
END $$;
CALL outbox.declare_reason('storage_nearly_full', 'warning', found_by => 'outbox.storage_findings',
    section => 'Storage nearly full', meaning => 'an account or a stream has used 80 % of its storage',
    remedy => 'Raise the limit. Or give the account''s streams a max_age or max_bytes, or remove messages: a '
              'consumer that has not read the removed messages loses them.');
CREATE OR REPLACE FUNCTION outbox.stream_remedy(state text, last_error text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF state IN ('not connected', 'stream unavailable') THEN
        RETURN outbox.relay_hint(state <> 'not connected', last_error);
    END IF;
    RETURN NULL;
END $$;

-- ---- sql/install/relay/stream_status.sql

CREATE OR REPLACE FUNCTION outbox.stream_states(
    OUT stream text, OUT state text, OUT since timestamptz, OUT backlog bigint, OUT oldest_pending_age interval, OUT in_flight bigint, OUT last_error text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    worst_last CONSTANT text[] := '{active, idle, waiting, paused, starting, not running, lease expired, not connected, refusing, broker unavailable, stream unavailable}';
    without_relay text;
    total bigint;
BEGIN
    SELECT min(s.state) FILTER (WHERE s.state IN ('library not preloaded', 'not running', 'starting', 'not armed', 'version mismatch', 'invalid setting')), sum(s.backlog)
    INTO without_relay, total FROM outbox.status() s WHERE s.database = current_database();
    RETURN QUERY
        WITH shown AS (SELECT * FROM outbox.relay_streams()),
        names AS (SELECT r.stream FROM shown r UNION SELECT p.stream FROM outbox.route_partitions p
                  UNION SELECT current_setting('outbox.stream') WHERE NOT EXISTS (SELECT FROM shown))
        -- A relay with only one stream stops reading when that is stuck, so its own count would be too low.
        SELECT n.stream, coalesce(w.state, without_relay, 'unknown'), w.since, CASE WHEN count(*) OVER () = 1 THEN total ELSE w.backlog END,
               w.oldest_pending_age, w.in_flight, w.last_error
        FROM names n LEFT JOIN (
            SELECT DISTINCT ON (r.stream) r.stream, r.state, r.since, (sum(r.backlog) OVER same)::bigint AS backlog, max(r.oldest_pending_age) OVER same AS oldest_pending_age,
                   (sum(r.in_flight) OVER same)::bigint AS in_flight, r.last_error
            FROM shown r WINDOW same AS (PARTITION BY r.stream)
            ORDER BY r.stream, array_position(worst_last, r.state) DESC, r.last_error IS NULL, r.since) w ON w.stream = n.stream;
END $$;
CALL outbox.copy_comments('outbox.stat_streams', 'outbox.stream_status');
COMMENT ON COLUMN outbox.stream_status.state IS 'as in outbox.status(), or refusing, or unknown';
COMMENT ON COLUMN outbox.stream_status.since IS 'when this state began';
COMMENT ON COLUMN outbox.stream_status.backlog IS 'pending events; with routes, only those that the relays have read';
COMMENT ON COLUMN outbox.stream_status.oldest_pending_age IS 'how long the oldest of them has been due; null if none is';
COMMENT ON COLUMN outbox.stream_status.scheduled IS
'as in outbox.stat_relays, for this stream';
COMMENT ON COLUMN outbox.stream_status.in_flight IS 'events sent and not yet answered';
COMMENT ON COLUMN outbox.stream_status.last_error IS 'the source, code and text of the last failure';
CREATE OR REPLACE FUNCTION outbox.stream_findings(OUT stream text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT DISTINCT ON (s.stream) s.stream, CASE s.state WHEN 'not connected' THEN 'not_connected' WHEN 'broker unavailable' THEN 'circuit_open' ELSE 'stream_trouble' END,
           format('stream %s: %s since %s%s', s.stream, s.state, s.since, ': ' || s.last_error), outbox.named_stream_remedy(s.stream, s.state, s.last_error)
    FROM (SELECT r.*, bool_or(r.routed) OVER same AND bool_or(r.state NOT IN ('not connected', 'starting')) OVER same AS apart
          FROM outbox.relay_streams() r WINDOW same AS (PARTITION BY r.relay)) s
    WHERE s.apart AND s.state IN ('not connected', 'stream unavailable', 'broker unavailable', 'refusing')
    ORDER BY s.stream, s.since;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'SELECT', 'stream_status', '1.1.0'), ('monitor', 'EXECUTE', 'stream_states', '1.1.0');

-- ---- sql/install/relay/outside_relays.sql

COMMENT ON FUNCTION outbox.claim IS
'hands this session events to publish, at most one for each aggregate. See docs/reference/outside-relays.md';
INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/relay/health.sql

CREATE OR REPLACE FUNCTION outbox.relay_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    workers integer := current_setting('outbox.workers')::integer;
    troubled text;
    named text[] := '{}';
    locked_out boolean := EXISTS (SELECT FROM outbox.lock_findings() f WHERE f.reason = 'relay_waits_for_lock');
    exit_error text;
BEGIN
    SELECT outbox.relay_exit_error() INTO exit_error
    FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) < workers;
    RETURN QUERY SELECT 'relay_failed', 'a relay was ended by: ' || exit_error, NULL WHERE exit_error IS NOT NULL;
    FOR troubled, reason, detail, remedy IN SELECT * FROM outbox.stream_findings() LOOP
        named := named || troubled;
        RETURN NEXT;
    END LOOP;
    RETURN QUERY
        SELECT CASE s.state WHEN 'not running' THEN CASE workers WHEN 0 THEN 'relays_off' ELSE 'relay_missing' END
                   WHEN 'starting' THEN 'relay_starting' WHEN 'lease expired' THEN 'relay_frozen' WHEN 'not connected' THEN 'not_connected'
                   WHEN 'stream unavailable' THEN 'stream_trouble' WHEN 'broker unavailable' THEN 'circuit_open'
                   WHEN 'not armed' THEN 'not_armed' WHEN 'version mismatch' THEN 'wrong_version' END,
               CASE s.state WHEN 'not running' THEN format('this database has %s; pending events: %s', coalesce('had no relay since ' || s.since, 'no relay'), coalesce(s.backlog, 0))
                   ELSE format('%s%s since %s%s', 'relay ' || s.relay || ' (process ' || s.pid || '): ', s.state, s.since, ': ' || s.last_error) END,
               outbox.stream_remedy(s.state, s.last_error)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state NOT IN ('active', 'paused', 'idle', 'waiting') AND NOT (s.state = 'lease expired' AND s.slots > 0)
            AND s.state <> 'invalid setting' -- outbox.setting_findings() reports that.
            AND NOT (s.state = 'not running' AND (locked_out OR exit_error IS NOT NULL))
            AND NOT (s.state IN ('not connected', 'stream unavailable', 'broker unavailable') AND s.stream = ANY (named))
        UNION ALL
        SELECT 'relay_frozen', format('relay %s (process %s, %s): its lease has expired, but no other relay can take over while its transaction is open', s.relay, s.pid, s.server),
               format('SELECT pg_terminate_backend(%s); -- Run it as a superuser.', s.pid)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state = 'lease expired' AND s.slots > 0
        UNION ALL
        SELECT 'relays_missing', format('only %s of %s relays are running', count(*), workers), NULL
        FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) BETWEEN 1 AND workers - 1
            AND exit_error IS NULL
        UNION ALL
        SELECT 'backlog_late', format('relay %s: an event has been waiting since %s', c.relay, c.late_since), NULL
        FROM outbox.relay_counters() c WHERE c.pid IS NOT NULL AND c.late_since IS NOT NULL;
END $$;
CALL outbox.declare_reason('not_armed', 'warning', found_by => 'outbox.relay_findings',
    section => 'Not armed', meaning => 'this database is a copy, or was disarmed',
    remedy => 'A staging copy first needs its own NATS server and archive. A copy of a sidecar must also drop '
              'its bridge: see docs/backups.md. Otherwise wait until the original database has stopped '
              'publishing. Then run SELECT outbox.arm();');
CALL outbox.declare_reason('relay_missing', 'critical', found_by => 'outbox.relay_findings',
    section => 'No background worker free', meaning => 'this database has no relay',
    remedy => 'If no relay starts within seconds, see the server log, and check that one of max_worker_processes is '
              'free.');
CALL outbox.declare_reason('relay_failed', 'critical', found_by => 'outbox.relay_findings',
    section => 'Relay fails', meaning => 'an error has ended a relay, and the next one has not started yet',
    remedy => 'Correct what the error names; the server log has its details. The relay starts again by itself.');
CALL outbox.declare_reason('relays_off', 'warning', found_by => 'outbox.relay_findings',
    section => 'Relays off', meaning => 'outbox.workers is 0, and no outside relay claims events',
    remedy => 'Start the outside relay, or set outbox.workers to 1 and reload.');
CALL outbox.declare_reason('relays_missing', 'warning', found_by => 'outbox.relay_findings',
    section => 'No background worker free', meaning => 'fewer relays run than outbox.workers asks for',
    remedy => 'See the server log. Each relay needs one of max_worker_processes.');
CALL outbox.declare_reason('relay_starting', 'warning', found_by => 'outbox.relay_findings',
    section => 'Relay starts or hangs', meaning => 'a relay is starting',
    remedy => 'Wait. If this lasts, the relay is reading a large backlog.');
CALL outbox.declare_reason('relay_frozen', 'critical', found_by => 'outbox.relay_findings',
    section => 'Relay starts or hangs', meaning => 'a relay hangs, and its lease has expired',
    remedy => 'Another relay takes over. If the process remains, have a superuser terminate it.');
CALL outbox.declare_reason('not_connected', 'critical', found_by => 'outbox.relay_findings',
    section => 'NATS unreachable', meaning => 'a relay has no connection to NATS',
    remedy => 'Check that NATS runs at outbox.nats_url and accepts the login. The relay keeps trying.');
CALL outbox.declare_reason('stream_trouble', 'critical', found_by => 'outbox.relay_findings',
    section => 'Stream unavailable', meaning => 'a stream cannot be used',
    remedy => 'Check that the stream outbox.stream exists, takes the subjects and has room, and that the user may '
              'publish to it.');
CALL outbox.declare_reason('circuit_open', 'critical', found_by => 'outbox.relay_findings',
    section => 'No acknowledgements', meaning => 'NATS acknowledges nothing',
    remedy => 'Check that JetStream has free storage and a leader, and that the account is within its limits.');
CALL outbox.declare_reason('backlog_late', 'warning', found_by => 'outbox.relay_findings',
    section => 'Events are late', meaning => 'an event has waited longer than outbox.lag_warning',
    remedy => 'Look for another reason in this list. If there is none, the relay is slower than the producers: see '
              'docs/performance.md.');

-- ---- sql/install/retention/clock.sql

CREATE OR REPLACE FUNCTION outbox.clock_history(
    OUT boot text, OUT booted timestamptz, OUT since timestamptz, OUT until timestamptz, OUT shift interval, OUT is_current boolean)
RETURNS SETOF record LANGUAGE plpgsql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
#variable_conflict use_column
DECLARE
    here record;
    last outbox.clock_spans;
    origin timestamptz;
    now timestamptz;
    jumped boolean;
BEGIN
    SELECT r.boot, r.until AS uptime, r.booted + r.until AS clock INTO here FROM outbox.clock_readings() r;
    IF NOT FOUND THEN
        RETURN QUERY SELECT NULL::text, NULL::timestamptz, '-infinity'::timestamptz, clock_timestamp(), '0'::interval, true;
        RETURN;
    END IF;
    SELECT * INTO last FROM outbox.clock_spans s ORDER BY s.since DESC, s.until DESC, s.shift LIMIT 1;
    IF NOT FOUND THEN
        last := ROW (NULL, NULL, '-infinity', here.clock, '0');
    END IF;
    IF last.boot = here.boot AND last.booted + here.uptime > last.until - interval '1 min' THEN
        origin := last.booted;
    ELSIF last.boot IS NULL AND last.until BETWEEN here.clock - here.uptime AND here.clock THEN
        origin := here.clock - here.uptime;
    ELSE
        -- Nothing tells how long a reboot or a failover took, so steady time goes on from the last record.
        origin := last.until + interval '1 ms' - here.uptime;
    END IF;
    now := origin + here.uptime;
    jumped := origin IS DISTINCT FROM last.booted OR here.clock - now - last.shift NOT BETWEEN '-1 s' AND '1 s';
    -- The last span may have lasted until this moment.
    RETURN QUERY
        SELECT s.*, false FROM outbox.clock_spans s WHERE (s.since, s.shift) <> (last.since, last.shift)
        UNION ALL SELECT last.boot, last.booted, last.since,
                         CASE WHEN jumped THEN now ELSE here.clock - last.shift END, last.shift, NOT jumped
        UNION ALL SELECT here.boot, origin, now, now, here.clock - now, true WHERE jumped;
END $$;
CREATE OR REPLACE FUNCTION outbox.add_clock_spans() RETURNS bigint LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH added AS (
        INSERT INTO outbox.clock_spans SELECT h.boot, h.booted, h.since, h.until, h.shift FROM outbox.clock_history() h
        WHERE NOT EXISTS (SELECT FROM outbox.clock_spans s WHERE s.since = h.since AND s.shift = h.shift AND (s.until >= h.until OR h.is_current))
        RETURNING 1)
    SELECT count(*) FROM added
$$;
CALL outbox.declare_reason('clock_jumped', 'warning', found_by => 'outbox.clock_findings',
    section => 'Clock jumped', meaning => 'the system''s clock was set within the last hour',
    remedy => 'Check the system''s clock and its time source. The warning ends when the clock is set back, or after '
              'an hour.');

-- ---- sql/install/retention/stream_checks.sql

CREATE OR REPLACE FUNCTION outbox.unchecked_streams(OUT stream text, OUT is_tried boolean)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT m.stream, u.unchecked IS TRUE
        FROM outbox.stream_mark m, outbox.stream_is_unchecked(m.stream) u (unchecked)
        WHERE u.unchecked IS NOT FALSE AND NOT m.absent;
END $$;

-- ---- sql/install/retention/ranges.sql

CREATE OR REPLACE FUNCTION outbox.range_keeps(child integer, before timestamptz, dead_before timestamptz, max_rows integer)
RETURNS SETOF bigint LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT k FROM outbox.range_keeps_dead(child, before, dead_before) k
                 UNION ALL SELECT k FROM outbox.range_unacknowledged(child, max_rows) k LIMIT max_rows;
END $$;
CREATE OR REPLACE FUNCTION outbox.range_trouble(child integer) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce('this database is not armed: ' || outbox.not_armed_because(),
                    CASE WHEN pg_is_in_recovery() THEN 'this server is a standby: ask the primary'
                         WHEN EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded')
                             THEN 'the library is not preloaded' END,
                    (SELECT f.detail FROM outbox.version_findings() f),
                    (SELECT min(f.detail) FROM outbox.setting_findings() f),
                    outbox.dump_trouble(), outbox.archive_trouble(child), outbox.lock_trouble(child));
END $$;
CALL outbox.fix_settings('outbox.ranges');
CALL outbox.declare_reason('retention_held_up', 'warning', found_by => 'outbox.retention_findings',
    also_found_by => 'outbox.dump_findings',
    section => 'Old events stay', meaning => 'old events cannot be removed',
    remedy => 'End the sessions that use the range, or resolve its dead letters and blocked aggregates. To list the '
              'ranges, run SELECT * FROM outbox.ranges();');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'ranges');

-- ---- sql/install/retention/purge.sql

COMMENT ON COLUMN outbox.purges.at IS 'when the range was removed';
COMMENT ON COLUMN outbox.purges.run IS 'a number that is the same for all ranges that were removed together';
COMMENT ON COLUMN outbox.purges.child IS 'the number of the table outbox.log_N that held the range';
COMMENT ON COLUMN outbox.purges.generation IS 'the range''s number, which grows by one with each range';
COMMENT ON COLUMN outbox.purges.first_position IS 'the lowest position in the range';
COMMENT ON COLUMN outbox.purges.last_position IS 'the highest position in the range';
COMMENT ON COLUMN outbox.purges.events IS 'the number of events';
COMMENT ON COLUMN outbox.purges.bytes IS 'the range''s size on disk';
COMMENT ON COLUMN outbox.purges.carried_over IS
'the number of events that had to be kept, and moved to the current range';
COMMENT ON COLUMN outbox.purges.oldest IS 'when the first event was enqueued';
COMMENT ON COLUMN outbox.purges.newest IS 'when the last event was published';
CALL outbox.fix_settings('outbox.purge');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'purges');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'purges', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'purge');

-- ---- sql/install/retention/archive.sql

COMMENT ON COLUMN outbox.archive_files.range IS 'the range''s number, which grows by one with each range';
COMMENT ON COLUMN outbox.archive_files.directory IS 'the directory to which the file was written';
COMMENT ON COLUMN outbox.archive_files.file IS 'the file''s name';
COMMENT ON COLUMN outbox.archive_files.first_position IS 'the lowest position in the range';
COMMENT ON COLUMN outbox.archive_files.last_position IS 'the highest position in the range';
COMMENT ON COLUMN outbox.archive_files.first_time IS 'lowest created_at';
COMMENT ON COLUMN outbox.archive_files.last_time IS 'highest created_at';
COMMENT ON COLUMN outbox.archive_files.events IS 'the number of events';
COMMENT ON COLUMN outbox.archive_files.text_bytes IS 'the size before compression';
COMMENT ON COLUMN outbox.archive_files.file_bytes IS 'the size after compression';
COMMENT ON COLUMN outbox.archive_files.sha256 IS 'the checksum of the compressed file';
COMMENT ON COLUMN outbox.archive_files.archived_at IS 'when the file was safely on disk';
COMMENT ON COLUMN outbox.archive_files.removed_at IS 'when the events were removed from the log';
CALL outbox.fix_settings('outbox.verify_archive');
CALL outbox.declare_reason('archive_failing', 'warning', found_by => 'outbox.archive_findings',
    section => 'Range not archived', meaning => 'old events cannot be archived',
    remedy => 'Repair the archive that outbox.archive_directory or outbox.archive_url names. The cleaner tries again '
              'by itself. To try now, run SELECT * FROM outbox.purge();');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');

-- ---- sql/update/2.0.0/replay_jobs.sql

ALTER TABLE outbox.replay_job
    ADD COLUMN has_end boolean,
    ADD COLUMN lacks_oldest boolean,
    ADD COLUMN passed_at timestamptz,
    ADD COLUMN unsure_from timestamptz,
    ADD COLUMN passed_aggregates bytea;

-- ---- sql/install/replay/jobs.sql

CREATE OR REPLACE VIEW outbox.replays AS
SELECT j.batch_id, j.state, j.requested_by, j.requested_at, j.source,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user)
            THEN CASE j.source WHEN 'clickhouse' THEN pg_catalog.regexp_replace(j.source_text, '//.*@', '//***@') ELSE j.source_text END END AS source_text,
       j.subject, j.event_type, j.aggregate_type, j.aggregate_id,
       nullif(greatest(j.takeover_from_time, j.from_time), '-infinity') AS from_time,
       nullif(j.to_time, 'infinity') AS to_time, j.from_position,
       greatest(j.to_position, j.takeover_position) AS to_position,
       pg_catalog.regexp_replace(j.target_url, '//[^,]*@', '//***@', 'g') AS target_url,
       coalesce(j.target_stream, CASE WHEN NOT EXISTS (SELECT FROM outbox.routing) THEN pg_catalog.current_setting('outbox.stream') END) AS target_stream, j.target_prefix, j.rate,
       j.total, j.done, j.repeated, j.runs, j.position_reached, j.time_reached,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user) THEN j.last_error
            ELSE outbox.without_source_text(j.last_error) END AS last_error,
       j.started_at, j.updated_at, j.finished_at, j.not_due, j.note
FROM outbox.replay_job j;
COMMENT ON COLUMN outbox.replays.batch_id IS 'the id that outbox.replay() returned, sent as x-replay-batch-id';
COMMENT ON COLUMN outbox.replays.state IS 'queued, running, done, stopped (see last_error), cancelled';
COMMENT ON COLUMN outbox.replays.requested_by IS 'the session user who requested the replay';
COMMENT ON COLUMN outbox.replays.requested_at IS 'when the replay was requested';
COMMENT ON COLUMN outbox.replays.source IS 'log, query, archive, clickhouse, verify';
COMMENT ON COLUMN outbox.replays.source_text IS 'the query, the directory, or the URL without its password';
COMMENT ON COLUMN outbox.replays.subject IS 'the subject filter';
COMMENT ON COLUMN outbox.replays.event_type IS 'the event type to replay; null for all';
COMMENT ON COLUMN outbox.replays.aggregate_type IS 'the aggregate type to replay; null for all';
COMMENT ON COLUMN outbox.replays.aggregate_id IS 'the aggregate id to replay; null for all';
COMMENT ON COLUMN outbox.replays.from_time IS 'the earliest created_at to replay';
COMMENT ON COLUMN outbox.replays.to_time IS 'the latest created_at to replay';
COMMENT ON COLUMN outbox.replays.from_position IS 'the lowest position to replay';
COMMENT ON COLUMN outbox.replays.to_position IS
'the highest position to replay; events that were enqueued after the call are left out';
COMMENT ON COLUMN outbox.replays.target_url IS 'other NATS servers, without passwords; null: outbox.nats_url';
COMMENT ON COLUMN outbox.replays.target_stream IS 'the stream that must acknowledge; null: that of each event''s route';
COMMENT ON COLUMN outbox.replays.target_prefix IS 'the prefix of each subject';
COMMENT ON COLUMN outbox.replays.rate IS 'the maximum number of events per second';
COMMENT ON COLUMN outbox.replays.total IS 'the number of events to send; null while they are being counted';
COMMENT ON COLUMN outbox.replays.done IS 'events sent and acknowledged';
COMMENT ON COLUMN outbox.replays.repeated IS 'messages that were sent twice because an earlier run was interrupted';
COMMENT ON COLUMN outbox.replays.runs IS 'how often the job has started';
COMMENT ON COLUMN outbox.replays.position_reached IS 'the position up to which all events are acknowledged';
COMMENT ON COLUMN outbox.replays.time_reached IS 'created_at of that event';
COMMENT ON COLUMN outbox.replays.last_error IS 'the source, code and text of the last failure';
COMMENT ON COLUMN outbox.replays.started_at IS 'when the current run began';
COMMENT ON COLUMN outbox.replays.updated_at IS 'when these figures were recorded';
COMMENT ON COLUMN outbox.replays.finished_at IS 'when the job ended';
COMMENT ON COLUMN outbox.replays.not_due IS
'events that were left out because they were scheduled in NATS and are not due; total includes them';
COMMENT ON COLUMN outbox.replays.note IS
'warns that a finished replay left out events that were not due, or that its target or ClickHouse may lack some';
CALL outbox.copy_comments('outbox.replays', 'outbox.replay_progress');
COMMENT ON COLUMN outbox.replay_progress.rate IS 'events per second of the current run';
COMMENT ON COLUMN outbox.replay_progress.eta IS 'time left at that rate';
CALL outbox.declare_reason('replay_stopped', 'warning', found_by => 'outbox.replay_findings',
    section => 'Replay stopped', meaning => 'a replay has stopped, or has no worker',
    remedy => 'See the server log, and check that one of max_worker_processes is free.');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{replays, replay_progress}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{replay_cancel, replay_resume}'::name[]);
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'without_source_text', NULL, '1.2.0');

-- ---- sql/install/replay/filters.sql

CREATE OR REPLACE FUNCTION outbox.check_filter(filter text) RETURNS void
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    matches boolean;
    advice text;
    template text;
BEGIN
    -- Only real events show whether a dot belongs to the aggregate or to the event type.
    WITH templates AS (
        SELECT p.subject_template FROM outbox.route_partitions p UNION ALL SELECT current_setting('outbox.subject_template')
    ), examples AS MATERIALIZED (
        SELECT l.aggregate_type, l.aggregate_id, outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject) AS subject,
               coalesce((SELECT replace(r.subject_template, '{partition}', outbox.partition_of(l.aggregate_id, r.partitions)::text)
                         FROM outbox.routing r WHERE r.aggregate_type = l.aggregate_type), current_setting('outbox.subject_template')) AS template
        FROM outbox.log l ORDER BY l.position DESC LIMIT 1000
    )
    SELECT (SELECT bool_or(outbox.subject_matches(filter, e.subject)) FROM examples e), c.advice, c.template INTO matches, advice, template
    FROM (SELECT 1 AS rank, a AS advice, e.template FROM examples e, outbox.encoded_filter(filter, e.aggregate_type, e.aggregate_id, e.template) a
          WHERE outbox.subject_matches(a, e.subject)
          UNION ALL SELECT 2, outbox.encoded_filter(filter, '', '', t.subject_template), t.subject_template FROM templates t) c
    WHERE c.advice IS NOT NULL ORDER BY c.rank, c.advice, c.template LIMIT 1;
    IF advice IS NOT NULL AND matches IS NOT TRUE THEN
        RAISE WARNING USING MESSAGE = format('subject filter "%s" ignores how subjects are encoded', filter),
            DETAIL = format('In subjects of the template "%s", values are percent-encoded, and only {event_path} keeps dots.', template),
            HINT = format('Use the filter "%s". See docs/streams.md, "Filters".', advice);
    END IF;
END $$;

-- ---- sql/install/replay/replay.sql

CALL outbox.fix_settings('outbox.replay_query');
CREATE OR REPLACE FUNCTION outbox.replay_survey(
    job outbox.replay_job,
    OUT event_type text, OUT events bigint, OUT bytes bigint, OUT first_position bigint, OUT last_position bigint,
    OUT first_time timestamptz, OUT last_time timestamptz)
RETURNS SETOF record LANGUAGE c VOLATILE STRICT SET jit = off AS 'MODULE_PATHNAME', 'outbox_replay_survey';
CREATE FUNCTION outbox.check_replay_texts(VARIADIC texts text[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF '' = ANY (texts) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument of a replay must not be empty',
            HINT = 'Leave it out, or give null.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_replay_texts IS 'part of outbox.replay(): refuses an empty argument';
CREATE FUNCTION outbox.check_replay_arguments(
    subject text, event_type text, aggregate_type text, aggregate_id text, from_time timestamptz, to_time timestamptz,
    from_position bigint, to_position bigint, target_stream text, target_prefix text, rate integer)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_replay_texts(subject, event_type, aggregate_type, aggregate_id, target_stream, target_prefix);
    IF from_time > to_time THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the time range of a replay ends before it begins',
            DETAIL = format('It goes from %s to %s.', from_time, to_time);
    END IF;
    IF from_position > to_position THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the position range of a replay ends before it begins',
            DETAIL = format('It goes from %s to %s.', from_position, to_position);
    END IF;
    IF aggregate_id IS NOT NULL AND aggregate_type IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'aggregate_id needs aggregate_type',
            DETAIL = 'Ids are unique within a type only.';
    END IF;
    IF subject !~ E'^(\\*|[^\\s.*>]+)(\\.(\\*|[^\\s.*>]+))*(\\.>|)$' AND subject <> '>' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('subject "%s" is not a valid pattern', subject),
            DETAIL = 'Tokens between dots are text without blanks, or "*"; the last one may be ">".';
    END IF;
    IF target_prefix !~ E'^[^\\s.*>$]+(\\.[^\\s.*>]+)*$' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('target_prefix "%s" is not the beginning of a subject', target_prefix),
            DETAIL = 'It consists of tokens without blanks and wildcards, with dots between them and none at the end.';
    END IF;
    IF target_stream !~ '^[!-~]{1,255}$' OR target_stream ~ E'[.*>/\\\\]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not the name of a stream', target_stream);
    END IF;
    IF rate < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1 message per second', HINT = 'Leave it out for no limit.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_replay_arguments IS
'part of outbox.replay(): refuses a filter, a target or a rate that makes no sense';
CREATE OR REPLACE FUNCTION outbox.check_replay(job outbox.replay_job, caller oid) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_replay_texts(job.target_url, job.source_text), outbox.check_replay_arguments(
        job.subject, job.event_type, job.aggregate_type, job.aggregate_id, job.from_time, job.to_time,
        job.from_position, job.to_position, job.target_stream, job.target_prefix, job.rate);
    IF job.target_url IS NOT NULL AND NOT outbox.is_nats_url(job.target_url) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'target_url is not a list of NATS URLs',
            HINT = 'Separate them with commas. Example: nats://nats.example.com:4222';
    END IF;
    IF job.source = 'clickhouse' AND NOT outbox.is_clickhouse_url(job.source_text) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'clickhouse is not the URL of a ClickHouse table',
            HINT = 'Example: https://clickhouse.example.com:8443/database/table';
    END IF;
    -- What reads files, calls other servers or runs SQL does so with the server's rights.
    IF (job.source <> 'log' OR job.target_url IS NOT NULL) AND NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.oid = caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'only a superuser may replay from a query, files or another server, or to another server';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.positions_between(INOUT from_position bigint, INOUT to_position bigint, from_time timestamptz, to_time timestamptz)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    lo bigint;
    hi bigint;
BEGIN
    -- Numbers that are drawn and not visible yet are no part of it.
    SELECT least(to_position, coalesce(max(l.position), 0)) INTO to_position FROM outbox.log l;
    IF from_time > '-infinity' OR to_time < 'infinity' THEN
        SELECT min(p), max(p) INTO lo, hi
        FROM (SELECT l.position AS p FROM outbox.log l WHERE l.created_at BETWEEN from_time AND to_time OFFSET 0) found;
        from_position := greatest(from_position, lo);
        to_position := least(to_position, hi);
        IF lo IS NULL THEN
            to_position := from_position - 1;
        END IF;
    END IF;
END $$;
COMMENT ON COLUMN outbox.sent_payloads.position IS 'the position of the event';
COMMENT ON COLUMN outbox.sent_payloads.kind IS 'j for JSON, t for text, x for bytes';
COMMENT ON COLUMN outbox.sent_payloads.bytes IS 'JSON is in UTF-8, and a text is in the encoding of the database';
CREATE FUNCTION outbox.new_replay(
    batch_id uuid, requested_by name, subject text, event_type text, aggregate_type text, aggregate_id text,
    from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, target_stream text,
    target_prefix text, rate integer, OUT job outbox.replay_job)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT batch_id, requested_by, clock_timestamp(), 'log', 'queued'
    INTO job.batch_id, job.requested_by, job.requested_at, job.source, job.state;
    SELECT subject, event_type, aggregate_type, aggregate_id, target_stream, target_prefix, rate
    INTO job.subject, job.event_type, job.aggregate_type, job.aggregate_id, job.target_stream, job.target_prefix,
         job.rate;
    job.from_time := coalesce(from_time, '-infinity');
    job.to_time := coalesce(to_time, 'infinity');
    job.from_position := coalesce(from_position, 1);
    job.to_position := coalesce(to_position, 9223372036854775807);
    job.has_start := from_position IS NOT NULL OR job.from_time > '-infinity';
    job.has_end := to_position IS NOT NULL OR job.to_time < 'infinity';
    SELECT 0, 0, 0, 0, 0, 0, 0
    INTO job.done, job.run_done, job.repeated, job.ahead, job.runs, job.position_reached, job.not_due;
END $$;
COMMENT ON FUNCTION outbox.new_replay IS 'part of outbox.replay(): a job for the log that has not begun';
CREATE FUNCTION outbox.plan_replay(INOUT job outbox.replay_job, has_positions boolean, only_warn boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    asked CONSTANT outbox.replay_job := job;
BEGIN
    -- The functions below use their caller's snapshot, which must be taken after the locks.
    -- These also keep every range until the transaction ends.
    PERFORM FROM outbox.log WHERE (SELECT outbox.snapshot_is_complete()) LIMIT 1;
    SELECT p.from_position, p.to_position INTO job.from_position, job.to_position
    FROM outbox.positions_between(job.from_position, job.to_position, job.from_time, job.to_time) p;
    PERFORM outbox.report_removed(asked, only_warn);
    job.lacks_oldest := outbox.removed_between(asked.from_position, asked.to_position, asked.from_time, asked.to_time)
        IS NOT NULL;
    -- The source knows by time, and not by position, which events it lacks.
    IF has_positions THEN
        PERFORM outbox.check_one_turn(asked, only_warn);
    ELSE
        job := outbox.plan_takeovers(job, only_warn);
    END IF;
    IF num_nonnulls(asked.event_type, asked.subject) > 0 OR asked.has_end THEN
        PERFORM outbox.report_overtaking(outbox.overtaking_position(job, false), only_warn,
                                         'Replay whole aggregates: ' || outbox.unfiltered_replay(asked));
    END IF;
    SELECT coalesce(array_agg(r.generation), '{1}') INTO job.ranges FROM outbox.ring r;
END $$;
COMMENT ON FUNCTION outbox.plan_replay IS
'part of outbox.replay(): finds the positions of a replay of the log, and refuses one that would be incomplete';
CREATE OR REPLACE FUNCTION outbox.replay_for(
    caller oid, subject text, event_type text, aggregate_type text, aggregate_id text,
    from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint,
    target_stream text, target_prefix text, target_url text, rate integer,
    query text, archive text, clickhouse text, dry_run boolean,
    OUT batch_id uuid, OUT of_type text, OUT events bigint, OUT bytes bigint, OUT first_position bigint, OUT last_position bigint,
    OUT first_time timestamptz, OUT last_time timestamptz)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    job outbox.replay_job;
    has_target boolean := num_nonnulls(target_stream, target_prefix, target_url) > 0;
BEGIN
    IF num_nonnulls(query, archive, clickhouse) > 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'query, archive and clickhouse exclude each other';
    END IF;
    -- The routes are a target only for a caller who says dry_run => false.
    has_target := has_target OR dry_run IS FALSE AND EXISTS (SELECT FROM outbox.routing);
    IF NOT dry_run AND NOT has_target THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a replay needs a target',
            HINT = format('Name the stream: target_stream => %L.', current_setting('outbox.stream'));
    END IF;
    job := outbox.new_replay(gen_random_uuid(), session_user, subject, event_type, aggregate_type, aggregate_id,
                             from_time, to_time, from_position, to_position, target_stream, target_prefix, rate);
    job.source := CASE WHEN query IS NOT NULL THEN 'query' WHEN archive IS NOT NULL THEN 'archive' WHEN clickhouse IS NOT NULL THEN 'clickhouse' ELSE 'log' END;
    job.source_text := coalesce(query, archive, clickhouse);
    job.target_url := target_url;
    PERFORM outbox.check_replay(job, caller);
    PERFORM outbox.check_filter(subject);
    PERFORM outbox.require_lease(is_deferrable => true) WHERE has_target AND dry_run IS NOT TRUE;
    -- Midnight is on a quarter of an hour in every time zone.
    IF from_time = to_time AND isfinite(to_time) AND extract(epoch FROM to_time) % 900 = 0 THEN
        RAISE WARNING USING MESSAGE = 'the time range of the replay is a single instant',
            HINT = 'A date alone is its midnight. For a whole day, give the next day as to_time.';
    END IF;
    IF job.source = 'log' THEN
        job := outbox.plan_replay(job, has_positions => num_nonnulls(from_position, to_position) > 0,
                                  only_warn => NOT has_target OR dry_run IS TRUE);
    ELSIF job.source <> 'query' THEN
        PERFORM outbox.report_unarchived(job, NOT has_target OR dry_run IS TRUE);
        PERFORM outbox.report_undated_copy(job.from_time, job.to_time);
        PERFORM outbox.check_own_turn(to_position, to_time, only_warn => NOT has_target OR dry_run IS TRUE)
        WHERE num_nonnulls(to_position, to_time) > 0;
        -- On a sidecar, the caller must learn at once that the range has another sidecar's turn.
        PERFORM outbox.open_archive(job) FROM outbox.bridge_saved WHERE has_target AND dry_run IS NOT TRUE;
    END IF;
    IF (NOT has_target OR dry_run) AND job.takeover_position IS NOT NULL THEN
        RETURN QUERY SELECT NULL::uuid, s.* FROM outbox.survey_with_takeovers(job) s;
        RETURN;
    ELSIF NOT has_target OR dry_run THEN
        RETURN QUERY SELECT NULL::uuid, s.* FROM outbox.replay_survey(job) s;
        RETURN;
    END IF;
    PERFORM outbox.require_armed();
    INSERT INTO outbox.replay_job SELECT job.*;
    PERFORM outbox.tell_replayers();
    batch_id := job.batch_id;
    RETURN NEXT;
END $$;
CALL outbox.fix_settings('outbox.replay_for');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'replay');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'SELECT', 'sent_payloads', '1.3.0');

-- ---- sql/install/verify/stream_losses.sql

COMMENT ON COLUMN outbox.former_marks.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.former_marks.to_position IS
'the stream has acknowledged no event above this position; null if unknown';
COMMENT ON COLUMN outbox.former_marks.life IS 'how many losses of the stream came before';
COMMENT ON COLUMN outbox.former_marks.sequence IS 'the highest sequence that the stream has acknowledged';
COMMENT ON COLUMN outbox.former_marks.refilled IS 'whether a relay has yet to move the mark past a repair';
COMMENT ON COLUMN outbox.former_marks.absent IS 'whether it did not exist at the last look';
COMMENT ON COLUMN outbox.former_marks.absent_since IS 'when it was first found absent';
COMMENT ON COLUMN outbox.absence_losses.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.absence_losses.to_position IS
'the highest position that may be lost';
COMMENT ON COLUMN outbox.absence_losses.life IS 'as in outbox.former_marks';
COMMENT ON COLUMN outbox.absence_losses.noticed_at IS 'when the stream was first found absent';
COMMENT ON COLUMN outbox.absence_losses.evidence IS 'why it counts as lost';
COMMENT ON COLUMN outbox.stream_losses.stream IS 'the stream that may have lost events';
COMMENT ON COLUMN outbox.stream_losses.noticed_at IS 'when a relay first noticed it';
COMMENT ON COLUMN outbox.stream_losses.losses IS 'how often it has happened since then';
COMMENT ON COLUMN outbox.stream_losses.evidence IS 'what the relay saw the last time';
COMMENT ON COLUMN outbox.stream_losses.to_position IS 'the stream''s events up to this position are concerned';
COMMENT ON COLUMN outbox.stream_losses.unverifiable IS 'how many of them the last verify could not judge; null before a verify';
COMMENT ON COLUMN outbox.stream_losses.remedy IS 'the call that verifies and repairs them';
CREATE OR REPLACE FUNCTION outbox.stream_loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'stream_lost_events', format('stream %s may have lost events up to position %s, noticed at %s: %s%s%s', l.stream, l.to_position, l.noticed_at, l.evidence,
                                            '; a verify could not judge ' || nullif(l.unverifiable, 0) || ' events, so replay them if they are needed',
                                            '; ' || outbox.removed_events(l.to_position) || ', and the remedy does not send these')
                   || '; first prepare its readers, see docs/recovery.md',
               -- Forgetting releases the only copy, so it is advised only if the last verify has left nothing to repair.
               CASE WHEN l.unverifiable > 0 AND EXISTS (
                        SELECT FROM outbox.stream_loss s
                        JOIN outbox.verify_runs r ON r.batch_id = s.runs[1] AND r.stream = s.stream
                        WHERE s.stream = l.stream AND s.to_position = l.to_position AND r.missing = r.repaired)
                    THEN format('SELECT outbox.forget_loss(%L); -- This gives up the events that no verify can judge.',
                                l.stream)
                    WHEN EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress @> '{"succeeds": true}')
                    THEN 'The log lacks the events of earlier sidecars. Stop all sidecars, call outbox.source_resend() '
                         'on the source as its owner, start an empty sidecar, and call outbox.verify() on that sidecar.'
                         ' Consumers get old events again, after newer ones, and can take them for the newest. '
                         'So rebuild your read models afterwards.'
                    ELSE l.remedy || ' -- Consumers get the repaired events after newer ones. First prepare the '
                         'readers, see docs/recovery.md. With several servers or sidecars, repair on one at a time.' END
        FROM outbox.stream_losses l;
    -- A relay that is connected reports the missing stream by itself.
    IF EXISTS (SELECT FROM outbox.stream_mark m WHERE m.absent) THEN
        RETURN QUERY
            SELECT 'stream_trouble',
                   format('stream %s did not exist when a relay last looked, so retention keeps its events', m.stream),
                   format('Restore or create stream %s, and let a relay connect to it.', m.stream)
            FROM outbox.stream_mark m
            WHERE m.absent AND m.stream NOT IN (SELECT f.stream FROM outbox.former_marks f)
              AND NOT EXISTS (SELECT FROM outbox.relay_streams() r
                              WHERE r.stream = m.stream AND r.state NOT IN ('not connected', 'starting'));
    END IF;
END $$;
CALL outbox.declare_reason('stream_lost_events', 'critical', found_by => 'outbox.stream_loss_findings',
    section => 'Stream lost events', meaning => 'a stream was recreated, has reverted, or is gone and out of use',
    remedy => 'SELECT * FROM outbox.verify(repair => true); -- First prepare the readers, see docs/recovery.md. '
              'With several servers or sidecars, repair on one at a time.');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'SELECT', 'stream_losses', '1.1.0'), ('operator', 'EXECUTE', 'forget_loss', '1.1.0');

-- ---- sql/install/verify/verify.sql

COMMENT ON COLUMN outbox.verify_runs.batch_id IS 'the job in outbox.replays; x-replay-batch-id of repaired events';
COMMENT ON COLUMN outbox.verify_runs.stream IS 'the stream that acknowledged the events';
COMMENT ON COLUMN outbox.verify_runs.started_at IS 'when the run began; it covers the events that were published by then';
COMMENT ON COLUMN outbox.verify_runs.finished_at IS 'when it reached its end, repair included; null if it is running, has failed or was cancelled';
COMMENT ON COLUMN outbox.verify_runs.from_time IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.to_time IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.from_position IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.to_position IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.repair IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.last_position IS 'the highest position that the run covers';
COMMENT ON COLUMN outbox.verify_runs.stream_created IS 'when the stream was created, as NATS writes it; null if it was not read or did not exist';
COMMENT ON COLUMN outbox.verify_runs.last_sequence IS 'the stream''s last sequence after it was read, and before the repair';
COMMENT ON COLUMN outbox.verify_runs.checked IS 'published events that were looked for; all counts are null until the comparison is done';
COMMENT ON COLUMN outbox.verify_runs.missing IS 'events that the stream did not have, although its limits would have kept them';
COMMENT ON COLUMN outbox.verify_runs.expired IS 'events that the stream''s own limits have removed';
COMMENT ON COLUMN outbox.verify_runs.unverifiable IS
'events that were not seen, and cannot be proven missing';
COMMENT ON COLUMN outbox.verify_runs.duplicated IS 'events that are stored more than once, not counting replays';
COMMENT ON COLUMN outbox.verify_runs.out_of_order IS 'events that are stored after a later event of their aggregate, not counting replays';
COMMENT ON COLUMN outbox.verify_runs.repaired IS 'missing events that were sent again and acknowledged';
COMMENT ON COLUMN outbox.verify_runs.replayed IS 'events that were found only as a copy from a replay or an earlier repair';
COMMENT ON COLUMN outbox.verify_runs.unpublished IS 'pending, dead and discarded events of the range, which are not checked';
COMMENT ON COLUMN outbox.verify_findings.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.verify_findings.position IS
'the event''s number in the log, sent as ce-sequence; it rises within an aggregate';
COMMENT ON COLUMN outbox.verify_findings.event_id IS 'the event''s id, sent as ce-id and Nats-Msg-Id';
COMMENT ON COLUMN outbox.verify_findings.finding IS 'missing, expired, unverifiable, duplicated or out_of_order';
COMMENT ON COLUMN outbox.verify_findings.sequence IS 'of the duplicate, or of the message that is out of order';
COMMENT ON COLUMN outbox.verify_findings.detail IS 'why the event counts as that';
COMMENT ON COLUMN outbox.verify_findings.repaired IS 'whether this run has sent the event again, and got an acknowledgement';
COMMENT ON COLUMN outbox.verify_findings.batch_id IS 'the run, see outbox.verify_runs';
COMMENT ON FUNCTION outbox.verify IS
'reads the streams, compares them with the published events of the log, and returns one row for each stream.
See docs/recovery.md';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');

-- ---- sql/install/capture/locks.sql

COMMENT ON FUNCTION outbox.lock_table_tree(regclass, integer) IS
'part of outbox.lock_table(): takes the locks';
CREATE OR REPLACE FUNCTION outbox.lock_table(target regclass, mode text) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number integer := array_position('{SHARE ROW EXCLUSIVE, EXCLUSIVE, ACCESS EXCLUSIVE}'::text[], mode) + 5;
BEGIN
    IF number IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a lock mode that keeps writers out', mode);
    END IF;
    PERFORM outbox.lock_table_tree(target, number);
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('public', 'EXECUTE', 'count_giving_way', '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE', unnest('{lock_table, lock_table_tree}'::name[]), '1.3.0';

-- ---- sql/install/capture/rules.sql

CREATE OR REPLACE FUNCTION outbox.rule_definition(arguments bytea)
RETURNS jsonb LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    zero       CONSTANT bytea := decode('00', 'hex');
    flags      CONSTANT text[] := '{old_values, unchanged_updates, split_key_changes, replicated, fail_on_drift,
                                    warn_on_drift, any_event, warns, partitioned}';
    definition jsonb;
BEGIN
    definition := jsonb_strip_nulls(convert_from(rtrim(substr(arguments, position(zero IN arguments) + 1), zero),
                                                 getdatabaseencoding())::jsonb) - '{id, target}'::text[];
    PERFORM jsonb_object(ARRAY(SELECT jsonb_array_elements_text(definition -> 'header_names')),
                         ARRAY(SELECT jsonb_array_elements_text(definition -> 'header_columns')));
    IF definition ?& '{name, aggregate_type, key_columns}' AND NOT EXISTS (
        SELECT FROM jsonb_each(definition) e
        WHERE jsonb_typeof(e.value) <> CASE WHEN e.key ~ '(columns|names|roles)$' THEN 'array'
                                            WHEN e.key = ANY (flags) THEN 'boolean' ELSE 'string' END
           OR e.value @? 'strict $[*] ? (@.type() != "string" && @.type() != "null")') THEN
        RETURN definition;
    END IF;
    RETURN NULL;
EXCEPTION WHEN data_exception OR program_limit_exceeded OR statement_too_complex THEN
    RETURN NULL;
END $$;
CREATE OR REPLACE VIEW outbox.rule_triggers AS
SELECT t.oid, t.tgrelid::pg_catalog.regclass AS target, f.kind,
       CASE WHEN pg_catalog.encode(t.tgargs, 'escape') ~ E'^[0-9]{1,18}\\\\000'
            THEN pg_catalog.split_part(pg_catalog.encode(t.tgargs, 'escape'), E'\\', 1)::bigint END AS id,
       t.tgtype & 1 = 1 AS for_each_row,
       CASE WHEN t.tgnargs = 2 AND t.tgtype & 32 = 32 THEN t.tgargs END AS arguments
FROM pg_catalog.pg_trigger t
JOIN (VALUES ('outbox.capture_row'::pg_catalog.regproc, 'capture'), ('outbox.capture_cross', 'capture'),
             ('outbox.capture_truncate', 'capture'), ('outbox.guard_row', 'guard'), ('outbox.guard_truncate', 'guard'))
     f (function, kind) ON f.function = t.tgfoid
WHERE t.tgparentid = 0 AND NOT t.tgisinternal;
COMMENT ON COLUMN outbox.rule_triggers.oid IS 'the trigger''s OID';
COMMENT ON COLUMN outbox.rule_triggers.target IS 'the table that has the trigger';
COMMENT ON COLUMN outbox.rule_triggers.kind IS 'capture or guard';
COMMENT ON COLUMN outbox.rule_triggers.id IS 'the id of the capture or guard';
COMMENT ON COLUMN outbox.rule_triggers.for_each_row IS 'whether it is a row trigger';
COMMENT ON COLUMN outbox.rule_triggers.arguments IS 'its arguments, if they include a definition';
COMMENT ON COLUMN outbox.rules.kind IS 'capture or guard';
COMMENT ON COLUMN outbox.rules.id IS 'the number by which the triggers refer to it';
COMMENT ON COLUMN outbox.rules.target IS 'the captured or guarded table';
COMMENT ON COLUMN outbox.rules.name IS 'its name';
COMMENT ON COLUMN outbox.rules.definition IS 'what outbox.capture() or outbox.guard() was told';
COMMENT ON COLUMN outbox.rules.carrier IS 'the trigger that has the definition; null if it is still in a table';
CREATE OR REPLACE FUNCTION outbox.rule_tables(target regclass)
RETURNS SETOF regclass LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp
AS $$
    WITH RECURSIVE tree (relid) AS (
        SELECT $1::oid
        UNION
        SELECT unnest(ARRAY(SELECT i.inhrelid FROM pg_inherits i
                            WHERE i.inhparent = t.relid AND NOT i.inhdetachpending))
        FROM tree t WHERE (SELECT c.relkind = 'p' FROM pg_class c WHERE c.oid = t.relid))
    SELECT relid::regclass FROM tree
$$;
CREATE OR REPLACE FUNCTION outbox.rule_carry(target regclass)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    waiting record;
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.rules r WHERE r.target = $1 AND r.carrier IS NULL) THEN
        RETURN;
    END IF;
    -- A writer of a partition could otherwise look in the trigger before the move, and in the table after it.
    PERFORM outbox.lock_table(target, 'SHARE ROW EXCLUSIVE');
    FOR waiting IN
        SELECT r.kind, r.id, r.definition, min(t.oid) AS trigger
        FROM outbox.rules r JOIN outbox.rule_triggers t USING (kind, id, target)
        WHERE r.target = $1 AND r.carrier IS NULL AND NOT t.for_each_row GROUP BY r.kind, r.id, r.definition
    LOOP
        EXECUTE format('DELETE FROM outbox.%I WHERE id = $1', waiting.kind || '_settings') USING waiting.id;
        PERFORM outbox.rule_write(waiting.trigger, waiting.id, waiting.definition);
    END LOOP;
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_complete()
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    wanted record;
    made   bigint := 0;
    -- Any other table has its only TRUNCATE trigger, or no definition. Reading all definitions would be slow.
    tables regclass[] := ARRAY(
        SELECT p.partrelid FROM pg_partitioned_table p
        UNION SELECT s.target FROM outbox.capture_settings s UNION SELECT s.target FROM outbox.guard_settings s);
BEGIN
    -- The planner cannot turn these subqueries into joins, which would scan the catalogs.
    FOR wanted IN
        SELECT t.relid, r.kind, r.id, r.definition, outbox.rule_trigger_prefix(r.kind, r.id) || 'truncate' AS tgname
        FROM outbox.rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid)
        WHERE r.target = ANY (tables)
          AND (SELECT c.relkind IN ('r', 'p') AND c.relpersistence <> 't' FROM pg_class c WHERE c.oid = t.relid)
          AND NOT EXISTS (SELECT FROM outbox.rule_triggers g
                          WHERE g.target = t.relid AND g.kind = r.kind AND g.id = r.id AND NOT g.for_each_row OFFSET 0)
    LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = wanted.relid AND g.tgname = wanted.tgname);
        EXECUTE format('CREATE TRIGGER %I %s TRUNCATE ON %s FOR EACH STATEMENT EXECUTE FUNCTION outbox.%I(%L)',
                       wanted.tgname,
                       CASE WHEN wanted.kind = 'guard' OR wanted.definition ? 'truncate_event' THEN 'AFTER'
                            ELSE 'BEFORE' END,
                       wanted.relid, wanted.kind || '_truncate', wanted.id);
        IF wanted.definition @> '{"replicated": true}' THEN
            EXECUTE format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER %I', wanted.relid, wanted.tgname);
        END IF;
        made := made + 1;
    END LOOP;
    RETURN made;
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_save_for(caller oid, kind text, target regclass, name text, settings jsonb)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule_id bigint;
    removed bigint;
    exposed text;
    former  jsonb;
    virtual text := outbox.rule_virtual_column(target, settings);
BEGIN
    IF kind NOT IN ('capture', 'guard') OR target IS NULL OR name IS NULL THEN
        RAISE EXCEPTION 'arguments are missing' USING ERRCODE = 'null_value_not_allowed';
    END IF;
    -- Settings for an oid that is still unused would apply to somebody's later table.
    IF NOT coalesce(pg_has_role(caller, (SELECT c.relowner FROM pg_class c WHERE c.oid = target), 'USAGE'), settings IS NULL) THEN
        RAISE EXCEPTION 'must be owner of table %', target USING ERRCODE = 'insufficient_privilege';
    END IF;
    IF settings IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_proc p WHERE p.pronamespace = 'outbox'::regnamespace AND p.proname = kind
                                AND has_function_privilege(caller, p.oid, 'EXECUTE')) THEN
        RAISE EXCEPTION 'permission denied for function outbox.%', kind USING ERRCODE = 'insufficient_privilege';
    END IF;
    IF virtual IS NOT NULL THEN
        RAISE feature_not_supported USING MESSAGE = format('a %s cannot use the virtual column "%s"', kind, virtual),
            DETAIL = 'Triggers do not get the values of virtual generated columns.',
            HINT = 'Name the columns that it is computed from, or use a stored generated column.';
    END IF;

    -- Two calls at once would not see each other's triggers.
    IF EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND c.relkind IN ('r', 'p')) THEN
        BEGIN
            PERFORM outbox.lock_table(target, 'SHARE ROW EXCLUSIVE');
            -- Dropping triggers needs the strongest lock. The error releases the first one.
            IF EXISTS (SELECT FROM outbox.rules r WHERE r.kind = $2 AND r.target = $3 AND r.name = $4)
               OR EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.kind = $2 AND t.target = $3 AND t.for_each_row
                                                               AND NOT outbox.rule_is_defined($2, t.id, $3)) THEN
                RAISE SQLSTATE 'OBXUL';
            END IF;
        EXCEPTION WHEN SQLSTATE 'OBXUL' THEN
            PERFORM outbox.lock_table(target, 'ACCESS EXCLUSIVE');
        END;
    ELSIF settings IS NOT NULL THEN
        RAISE wrong_object_type USING MESSAGE = format('%s is not a table', target),
            HINT = 'Give a table or a partitioned table.';
    END IF;
    SELECT string_agg(DISTINCT quote_ident(c), ', ') INTO exposed FROM outbox.rules r, outbox.capture_columns($3, $5) c
    WHERE $2 = 'capture' AND r.kind = $2 AND r.target = $3 AND r.name = $4
      AND c NOT IN (SELECT outbox.capture_columns($3, r.definition));
    IF exposed IS NOT NULL THEN
        RAISE WARNING 'capture "%" of table % now publishes more columns: %', name, target, exposed
            USING HINT = 'A call replaces all arguments. To hide columns, repeat it with except_columns or projection.';
    END IF;
    -- The former names of excluded columns stay excluded, because a call cannot give names that the table lacks.
    SELECT jsonb_agg(f.name) INTO former
    FROM outbox.rules r, jsonb_array_elements_text(r.definition -> 'former_names') f (name)
    WHERE r.kind = $2 AND r.target = $3 AND r.name = $4
      AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = $3 AND a.attname = f.name);
    -- Triggers fire in the order of their ids, and after a dump without data the sequence starts again.
    SELECT coalesce(max(t.id), 0) INTO rule_id FROM outbox.rule_triggers t WHERE t.kind = $2 AND t.target = $3;
    removed := outbox.rule_remove(kind, target, name);
    IF settings IS NULL THEN
        RETURN removed;
    END IF;
    LOOP
        rule_id := greatest(rule_id + 1, outbox.unused_id(kind || '_settings'));
        EXIT WHEN array_position(ARRAY(SELECT t.id FROM outbox.rule_triggers t WHERE t.kind = $2), rule_id) IS NULL;
    END LOOP;

    -- It goes by way of the table, as a restored definition does, until its TRUNCATE trigger exists.
    EXECUTE format('INSERT INTO outbox.%I OVERRIDING SYSTEM VALUE SELECT (jsonb_populate_record(NULL::outbox.%1$I, $1)).*', kind || '_settings')
        USING settings || jsonb_build_object('id', rule_id, 'target', target::oid, 'name', name);
    PERFORM outbox.rule_complete();
    PERFORM outbox.rule_carry(target);
    PERFORM outbox.rule_write(r.carrier, r.id, r.definition || jsonb_build_object(
                'except_columns', (r.definition -> 'except_columns') || former, 'former_names', former))
    FROM outbox.rules r
    WHERE r.kind = $2 AND r.target = $3 AND r.id = rule_id AND r.definition ? 'except_columns' AND former IS NOT NULL;
    -- A stored definition may lack fail_on_drift because that was once the default. So a choice gets a key of its own.
    PERFORM outbox.rule_write(r.carrier, r.id, r.definition || '{"warn_on_drift": true}')
    FROM outbox.rules r
    WHERE r.kind = $2 AND r.target = $3 AND r.id = rule_id AND settings -> 'fail_on_drift' = 'false';
    RETURN rule_id;
END $$;
CALL outbox.fix_settings('outbox.rule_check');
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{rule_save, rule_check, rule_primary_key, rule_trigger_prefix}'::name[]);
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{capture_row, capture_cross, guard_row}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'rule_trigger_prefix');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{capture_settings_id_seq, guard_settings_id_seq}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE', unnest('{capture_truncate, guard_truncate}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'rule_definition', NULL, '1.2.0');

-- ---- sql/install/capture/follow_ddl.sql

ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;

-- ---- sql/install/capture/shared_types.sql

CREATE FUNCTION outbox.check_default_type(target regclass)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    class  pg_class := (SELECT c FROM pg_class c WHERE c.oid = target);
    member bytea := convert_to(btrim(jsonb_build_object('aggregate_type', class.relname)::text, '{}'),
                               getdatabaseencoding());
    other  regclass;
BEGIN
    IF EXISTS (SELECT FROM pg_trigger t
               WHERE t.tgrelid = target AND t.tgname ~ '^outbox_capture_' AND position(member IN t.tgargs) > 0) THEN
        RETURN;
    END IF;
    -- The migrations of tenants may run in parallel.
    PERFORM pg_advisory_xact_lock(hashtextextended('outbox.capture ' || class.relname, 0));
    SELECT min(t.tgrelid) INTO other FROM pg_trigger t
    WHERE t.tgrelid <> target AND t.tgname ~ '^outbox_capture_' AND position(member IN t.tgargs) > 0;
    IF other IS NOT NULL THEN
        RAISE duplicate_object USING
            MESSAGE = format('table %s already has the aggregate type "%s"', other, class.relname),
            DETAIL = 'Events do not name their table, so rows with the same aggregate id would be one aggregate.',
            HINT = format('Give this table its own type, such as aggregate_type => %L. '
                          'If both tables hold the same aggregates, give aggregate_type => %L.',
                          (SELECT n.nspname FROM pg_namespace n WHERE n.oid = class.relnamespace)
                              || '_' || class.relname, class.relname);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_default_type(regclass) IS
'fails if a table is about to get its name as its aggregate type, and another table is captured with that type';
CREATE OR REPLACE FUNCTION outbox.shared_type_notice(target regclass, aggregate_type text)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    member bytea := convert_to(btrim(jsonb_build_object('aggregate_type', aggregate_type)::text, '{}'),
                               getdatabaseencoding());
    other  regclass;
BEGIN
    WITH inheritance AS NOT MATERIALIZED (
        SELECT i.inhrelid AS child, i.inhparent AS parent FROM pg_inherits i
        WHERE NOT (SELECT c.relispartition FROM pg_class c WHERE c.oid = i.inhrelid)
    ), candidate (oid) AS (
        SELECT c.oid FROM pg_class c JOIN pg_class own ON own.relname = c.relname WHERE own.oid = target
        UNION
        SELECT i.child FROM inheritance i WHERE i.parent = target
        UNION
        SELECT unnest(ARRAY[i.parent, i.child]) FROM inheritance i JOIN inheritance own USING (parent)
        WHERE own.child = target
    )
    SELECT min(t.tgrelid) INTO other FROM pg_trigger t
    WHERE t.tgrelid = ANY (ARRAY(SELECT c.oid FROM candidate c WHERE c.oid <> target))
      AND t.tgname ~ '^outbox_capture_[0-9]+_truncate$' AND position(member IN t.tgargs) > 0;
    IF other IS NOT NULL THEN
        RAISE NOTICE 'tables % and % have the same aggregate type "%"', target, other, aggregate_type USING
            DETAIL = 'Events do not name their table, so rows with the same aggregate id are one aggregate.',
            HINT = 'If both tables can have the same id, capture each with its own aggregate_type.';
    END IF;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'shared_type_notice', NULL, '1.6.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'check_default_type', NULL, '2.0.0');

-- ---- sql/install/capture/capture.sql

CREATE OR REPLACE FUNCTION outbox.capture_check_condition(target regclass, trigger_name text, settings jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unseen text := outbox.capture_unseen_columns(target, trigger_name, settings);
BEGIN
    IF unseen IS NOT NULL THEN
        RAISE invalid_parameter_value USING
            MESSAGE = format('the condition uses columns that the event does not carry: %s', unseen),
            DETAIL = 'An update that changes only these columns would create no event, even if it meets the condition.',
            HINT = 'To get its event, give unchanged_updates => true. Or name the columns that count in changed.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.capture_check_condition(regclass, text, jsonb) IS
'part of outbox.capture(): fails if an update can meet the condition and create no event';
CREATE OR REPLACE FUNCTION outbox.capture(
    target regclass, aggregate_type text DEFAULT NULL, aggregate_id text[] DEFAULT NULL,
    insert_event text DEFAULT NULL, update_event text DEFAULT NULL, delete_event text DEFAULT NULL,
    condition text DEFAULT NULL, changed text[] DEFAULT NULL,
    columns text[] DEFAULT NULL, except_columns text[] DEFAULT NULL, projection text DEFAULT NULL,
    old_values boolean DEFAULT false, unchanged_updates boolean DEFAULT false,
    subject_column text DEFAULT NULL, header_columns jsonb DEFAULT NULL, version_column text DEFAULT NULL, dataschema text DEFAULT NULL,
    on_key_change text DEFAULT 'split', on_truncate text DEFAULT NULL, truncate_event text DEFAULT NULL,
    replicated boolean DEFAULT false, on_drift text DEFAULT 'error', name text DEFAULT 'main')
RETURNS void LANGUAGE plpgsql VOLATILE PARALLEL UNSAFE AS $$
DECLARE
    type        pg_catalog.text := coalesce(aggregate_type, (SELECT c.relname FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target));
    all_events  boolean := insert_event IS NULL AND update_event IS NULL AND delete_event IS NULL;
    partitioned boolean;
    key         pg_catalog.text[];
    function    pg_catalog.oid;
    row_type    pg_catalog.regtype;
    settings    pg_catalog.jsonb;
    rule_id     bigint;
    op          pg_catalog.record;
BEGIN
    PERFORM pg_catalog.set_config('lc_monetary', outbox.money_locale(), true);
    key := outbox.rule_check(target, type, aggregate_id, pg_catalog.array_cat(pg_catalog.array_cat(
        pg_catalog.array_cat(changed, columns), except_columns),
        pg_catalog.array_cat(ARRAY[subject_column, version_column],
                             ARRAY(SELECT v FROM pg_catalog.jsonb_each_text(CASE WHEN pg_catalog.jsonb_typeof(header_columns) OPERATOR(pg_catalog.=) 'object'
                                                                                THEN header_columns ELSE '{}' END) h (k, v)))));
    IF aggregate_type IS NULL THEN
        PERFORM outbox.check_default_type(target);
    END IF;
    IF projection IS NOT NULL THEN
        -- The name of a table such as "line" means a built-in type, unless it has its schema.
        SELECT c.reltype INTO row_type FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target;
        function := pg_catalog.to_regprocedure(pg_catalog.format('%s(pg_catalog.text, %s, %2$s)', projection, row_type));
        IF function IS NULL THEN
            RAISE EXCEPTION 'function %(text, %, %) does not exist', projection, row_type, row_type
                USING ERRCODE = 'undefined_function',
                      HINT = 'A projection takes the operation, the old row and the new row.';
        END IF;
    END IF;
    IF on_truncate IS NULL THEN
        on_truncate := CASE WHEN truncate_event IS NOT NULL OR outbox.capture_has_truncate_event(target, name) THEN 'event' ELSE 'error' END;
    END IF;
    settings := pg_catalog.jsonb_build_object(
        'target', target::pg_catalog.oid, 'aggregate_type', type, 'key_columns', key,
        'insert_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.created') ELSE insert_event END,
        'update_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.updated') ELSE update_event END,
        'delete_event', CASE WHEN all_events THEN pg_catalog.concat(type, '.deleted') ELSE delete_event END,
        'truncate_event', CASE WHEN on_truncate OPERATOR(pg_catalog.=) 'event' THEN coalesce(truncate_event, pg_catalog.concat(type, '.truncated')) END,
        'changed_columns', changed, 'columns', columns, 'except_columns', except_columns,
        'projection', CASE WHEN function IS NOT NULL THEN outbox.capture_projection(target, function) END,
        'old_values', coalesce(old_values, false), 'unchanged_updates', coalesce(unchanged_updates, false),
        'split_key_changes', on_key_change OPERATOR(pg_catalog.=) 'split',
        'subject_column', subject_column, 'version_column', version_column, 'dataschema', dataschema,
        'replicated', coalesce(replicated, false), 'fail_on_drift', on_drift OPERATOR(pg_catalog.=) 'error');
    PERFORM outbox.capture_check(settings, on_key_change, on_truncate, on_drift, header_columns);
    IF header_columns OPERATOR(pg_catalog.<>) '{}' THEN
        settings := pg_catalog.jsonb_set(pg_catalog.jsonb_set(settings, '{header_names}',
            (SELECT pg_catalog.jsonb_agg(k ORDER BY k) FROM pg_catalog.jsonb_each_text(header_columns) h (k, v))), '{header_columns}',
            (SELECT pg_catalog.jsonb_agg(v ORDER BY k) FROM pg_catalog.jsonb_each_text(header_columns) h (k, v)));
    END IF;
    rule_id := outbox.rule_save('capture', target, name, settings);

    partitioned := (SELECT c.relkind OPERATOR(pg_catalog.=) 'p' FROM pg_catalog.pg_class c WHERE c.oid OPERATOR(pg_catalog.=) target);
    FOR op IN SELECT o.name, o.events, o.condition
              FROM (VALUES ('insert', 'INSERT', condition), ('update', 'UPDATE', condition), ('delete', 'DELETE', condition),
                           ('cross', 'INSERT OR DELETE', NULL)) o (name, events, condition)
              WHERE CASE WHEN o.name OPERATOR(pg_catalog.=) 'cross' THEN partitioned
                    ELSE settings OPERATOR(pg_catalog.->>) pg_catalog.concat(o.name, '_event') IS NOT NULL END
    LOOP
        EXECUTE pg_catalog.format('CREATE TRIGGER %I AFTER %s ON %s FOR EACH ROW %s EXECUTE FUNCTION outbox.%I(%L)',
            pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), op.name), op.events, target,
            CASE WHEN op.condition IS NOT NULL THEN pg_catalog.concat('WHEN (', op.condition, ')') END,
            CASE WHEN op.name OPERATOR(pg_catalog.=) 'cross' THEN 'capture_cross' ELSE 'capture_row' END, rule_id);
        IF replicated THEN
            EXECUTE pg_catalog.format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', target,
                                      pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), op.name));
        END IF;
    END LOOP;
    PERFORM outbox.shared_type_notice(target, type);
    PERFORM outbox.capture_check_copy(target);
    PERFORM outbox.capture_check_condition(
        target, pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), 'update'), settings);
END $$;
COMMENT ON FUNCTION outbox.capture IS
'turns changes of a table''s rows into events, by triggers. See docs/capture.md.

- `aggregate_type` and `aggregate_id` default to the table''s name and the columns of its primary key.
  The default type is refused if another table has it.
- `insert_event`, `update_event` and `delete_event` are the event types. If any is given, only those operations are captured.
- `condition` is a trigger''s WHEN clause. psql may show it inside a wrapper, and outbox.captures shows it as it was written.
- `changed` ignores updates that leave these columns unchanged.
- `columns` limits the payload to these columns. `except_columns` takes all others, including those that are added later.
  A column stays out if `except_columns` lists its name, or a former name of it in this table.
- `projection` names a function of the operation, the old row and the new row that computes the events. It returns `jsonb`, `SETOF jsonb`, or rows with a column `payload`.
  Optional columns are `event_type`, `aggregate_type`, `aggregate_id`, `subject`, `dataschema`, `headers` and `aggregate_version`.
  A NULL payload creates no event, and any other NULL keeps the capture''s value.
- `old_values` makes the payload `{"old": {...}, "new": {...}}`.
- `unchanged_updates` creates an event even if an update leaves the payload unchanged. A condition on columns that the event does not carry needs this or `changed`.
- `subject_column` and `version_column` name the columns that hold the event''s subject and aggregate_version.
- `header_columns` is an object that maps header names to columns.
- `dataschema` is the URI of the payload''s schema.
- `on_key_change` decides what an update of the aggregate id creates: a delete event and an insert event (`split`), or one update event (`update`).
- `on_truncate` is `error` to refuse TRUNCATE, or `event` to create one event of the type `truncate_event`, by default `<aggregate_type>.truncated`.
  The default is `error`, unless `truncate_event` is given or another capture of the table has such an event.
- `replicated` also captures rows that arrive by logical replication.
- `on_drift` decides whether writes raise an `error` or only a `warning` after a named column or the projection was dropped,
  and if the value of a column is not a valid subject or header.
- `name` identifies the capture, and a second call with the same name replaces it. Captures with different names fire in the order of their creation';
CALL outbox.fix_settings('outbox.capture');
CALL outbox.fix_settings('outbox.trigger_definition');
CREATE OR REPLACE VIEW outbox.captures WITH (security_barrier) AS
SELECT r.target AS captured, s.name, s.aggregate_type, s.key_columns AS aggregate_id,
       s.insert_event, s.update_event, s.delete_event, s.truncate_event,
       (SELECT pg_catalog.regexp_replace(pg_catalog.substring(outbox.trigger_definition(t.oid), ' WHEN [(](.*)[)] EXECUTE FUNCTION '),
                                         '^[(][(]''outbox evaluates this as the owner of the table''::[a-z_."]+ IS NOT NULL[)] OR (.*)[)]$', E'\\1')
        FROM outbox.rule_triggers t JOIN pg_catalog.pg_trigger g ON g.oid = t.oid AND g.tgqual IS NOT NULL
        WHERE t.kind = r.kind AND t.id = r.id AND g.tgrelid = r.target LIMIT 1) AS condition,
       s.changed_columns AS changed, s.columns,
       -- The former name of a renamed column is shown only if another column has it, so capture() accepts the list.
       CASE WHEN s.except_columns IS NOT NULL THEN ARRAY(
           SELECT e.name FROM pg_catalog.unnest(s.except_columns) e (name)
           WHERE (r.definition -> 'former_names' ? e.name) IS NOT TRUE
              OR EXISTS (SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = r.target AND a.attname = e.name))
       END AS except_columns,
       s.projection, s.old_values, s.unchanged_updates,
       s.subject_column, pg_catalog.jsonb_object(s.header_names, s.header_columns) AS header_columns, s.version_column, s.dataschema,
       CASE WHEN s.split_key_changes THEN 'split' ELSE 'update' END AS on_key_change,
       CASE WHEN s.truncate_event IS NULL THEN 'error' ELSE 'event' END AS on_truncate,
       CASE WHEN r.definition -> 'warn_on_drift' = 'true' THEN 'warning' ELSE 'error' END AS on_drift, s.replicated,
       outbox.rule_state('capture', r.id, r.target, 1 + pg_catalog.num_nonnulls(s.insert_event, s.update_event, s.delete_event)
                                                      + CASE c.relkind WHEN 'p' THEN 1 ELSE 0 END) AS state, r.id
FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target,
     pg_catalog.jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
WHERE r.kind = 'capture' AND ((SELECT outbox.may_read_all('captures')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE'))
OFFSET 0;
COMMENT ON COLUMN outbox.captures.captured IS 'the captured table';
COMMENT ON COLUMN outbox.captures.name IS 'name of the capture: a table may have several';
COMMENT ON COLUMN outbox.captures.aggregate_type IS 'the aggregate type of the events';
COMMENT ON COLUMN outbox.captures.aggregate_id IS 'the columns that form the aggregate id';
COMMENT ON COLUMN outbox.captures.insert_event IS 'event type for INSERT; null: not captured';
COMMENT ON COLUMN outbox.captures.update_event IS 'event type for UPDATE; null: not captured';
COMMENT ON COLUMN outbox.captures.delete_event IS 'event type for DELETE; null: not captured';
COMMENT ON COLUMN outbox.captures.truncate_event IS 'event type for TRUNCATE; null: TRUNCATE is refused';
COMMENT ON COLUMN outbox.captures.condition IS 'the condition that a change must meet; null for all changes';
COMMENT ON COLUMN outbox.captures.changed IS 'an update is an event only if one of these columns differs';
COMMENT ON COLUMN outbox.captures.columns IS 'columns of the payload; null: all';
COMMENT ON COLUMN outbox.captures.except_columns IS 'columns that are not in the payload';
COMMENT ON COLUMN outbox.captures.projection IS 'the function that computes the events';
COMMENT ON COLUMN outbox.captures.old_values IS 'whether the payload has both the old and the new row';
COMMENT ON COLUMN outbox.captures.unchanged_updates IS 'whether an update that changes nothing is an event';
COMMENT ON COLUMN outbox.captures.subject_column IS 'column that has the subject';
COMMENT ON COLUMN outbox.captures.header_columns IS 'headers and the columns that have their values';
COMMENT ON COLUMN outbox.captures.version_column IS 'column that has aggregate_version';
COMMENT ON COLUMN outbox.captures.dataschema IS 'the URI of the payload''s schema';
COMMENT ON COLUMN outbox.captures.on_key_change IS
'what an update of the aggregate id creates: split (a delete and an insert event) or update';
COMMENT ON COLUMN outbox.captures.on_truncate IS 'what TRUNCATE causes: error or event';
COMMENT ON COLUMN outbox.captures.on_drift IS 'what a write raises after a named column was dropped: warning or error';
COMMENT ON COLUMN outbox.captures.replicated IS 'whether rows that come by logical replication make events';
COMMENT ON COLUMN outbox.captures.state IS
'the state of the triggers: enabled, enabled always, replica only, disabled, or triggers missing';
COMMENT ON COLUMN outbox.captures.id IS 'the number by which the triggers refer to the capture; a copy has the same';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('public', 'EXECUTE', 'trigger_definition', '1.1.0');
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{capture, uncapture, capture_projection, capture_check, capture_has_truncate_event}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'captures'), ('monitor', 'EXECUTE', 'rule_state');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'rule_state', NULL, '1.2.0'),
    ('producer', 'SELECT', 'captures',
     '{captured, name, aggregate_type, aggregate_id, insert_event, update_event, delete_event, truncate_event,
       condition, changed, columns, except_columns, projection, old_values, unchanged_updates, subject_column,
       header_columns, version_column, dataschema, on_key_change, on_truncate, on_drift, replicated, state, id}',
     '1.2.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'money_locale', NULL, '1.2.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_condition', NULL, '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{capture_unseen_columns, projection_names_aggregates}'::name[]), '1.7.0';

-- ---- sql/install/capture/guard.sql

CALL outbox.fix_settings('outbox.guard');
COMMENT ON COLUMN outbox.guards.guarded IS 'the guarded table';
COMMENT ON COLUMN outbox.guards.aggregate_type IS 'the aggregate type of the expected events';
COMMENT ON COLUMN outbox.guards.aggregate_id IS 'the columns that form the aggregate id';
COMMENT ON COLUMN outbox.guards.event IS
'which event satisfies the guard: aggregate (one of the row''s aggregate) or any';
COMMENT ON COLUMN outbox.guards.on_missing IS 'what a change without an event raises: error or warning';
COMMENT ON COLUMN outbox.guards.exempt_roles IS 'roles whose changes need no event';
COMMENT ON COLUMN outbox.guards.state IS
'as in outbox.captures';
COMMENT ON COLUMN outbox.guards.id IS 'the number by which the triggers refer to the guard; a copy has the same';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{guard, unguard}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'guards');
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'guards',
    '{guarded, aggregate_type, aggregate_id, event, on_missing, exempt_roles, state, id}', '1.2.0');

-- ---- sql/install/capture/backfill.sql

CALL outbox.fix_settings('outbox.backfill_require_owner');
CALL outbox.fix_settings('outbox.backfill_basis');
CALL outbox.fix_settings('outbox.backfill_capture');
CALL outbox.fix_settings('outbox.backfill_start');
CALL outbox.fix_settings('outbox.backfill_batch');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE',
    unnest('{backfill, backfill_backlog, backfill_basis, backfill_batch, backfill_capture,
             backfill_check, backfill_enqueue, backfill_is_running, backfill_lock, backfill_queue,
             backfill_require_owner, backfill_room, backfill_row, backfill_save, backfill_start}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'backfill_is_running', NULL, '1.2.0');

-- ---- sql/install/capture/backfill_progress.sql

COMMENT ON COLUMN outbox.backfills.captured IS 'the table';
COMMENT ON COLUMN outbox.backfills.name IS 'the name of the capture';
COMMENT ON COLUMN outbox.backfills.event_type IS 'the type of the events';
COMMENT ON COLUMN outbox.backfills.condition IS 'the condition that selects rows, or null';
COMMENT ON COLUMN outbox.backfills.state IS 'running, waiting for backlog, waiting for locks, interrupted or done';
COMMENT ON COLUMN outbox.backfills.rows_read IS 'the rows read so far, including those that the condition rejects';
COMMENT ON COLUMN outbox.backfills.rows_skipped IS 'the rows that other transactions were changing; they come later';
COMMENT ON COLUMN outbox.backfills.events IS 'the events enqueued so far';
COMMENT ON COLUMN outbox.backfills.percent IS 'the share of the table that has been read, by the planner''s estimate';
COMMENT ON COLUMN outbox.backfills.time_left IS 'an estimate from the speed of the current call; null if there is none';
COMMENT ON COLUMN outbox.backfills.started_at IS 'when the backfill began';
COMMENT ON COLUMN outbox.backfills.updated_at IS 'when its progress was last stored';
COMMENT ON COLUMN outbox.backfills.pid IS 'the process that runs it, or null';
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'backfill_report', NULL, '1.2.0');
INSERT INTO outbox.privileges VALUES
    ('producer', 'SELECT', 'backfills', '{captured, name, event_type, condition, state, rows_read, rows_skipped, events,
                                          percent, time_left, started_at, updated_at, pid}', '1.2.0'),
    ('monitor', 'SELECT', 'backfills', NULL, '1.2.0');

-- ---- sql/install/capture/backfill_read.sql

CALL outbox.fix_settings('outbox.backfill_key');
CALL outbox.fix_settings('outbox.backfill_source');
CALL outbox.fix_settings('outbox.backfill_measure');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE',
    unnest('{backfill_key, backfill_measure, backfill_query, backfill_read, backfill_source}'::name[]), '1.2.0';

-- ---- sql/install/capture/health.sql

CREATE OR REPLACE FUNCTION outbox.lint_rules(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    again CONSTANT text := 'Call outbox.%1$s() again, keeping the arguments that outbox.%1$ss shows.';
    -- Only the row triggers have the condition, so outbox.captures cannot show it once they are gone.
    lost_condition CONSTANT text := ' Dropping them also removes the condition from outbox.captures.'
                                    ' If the capture had one, give one again, or every change is published.';
    refill CONSTANT text := ' Then send the rows with CALL outbox.backfill(%L, %L); it does not recover deletes.';
BEGIN
    -- outbox.health() calls it often: planning takes ten times as long as running it
    RETURN QUERY
    WITH captures AS (
        -- Printing a condition would wait for a lock on the captured table.
        SELECT c.id, c.captured, c.name, c.aggregate_id, c.changed, c.columns, c.except_columns, c.subject_column,
               c.version_column, c.header_columns, c.projection, c.replicated, c.state
        FROM outbox.captures c),
    guards AS (SELECT * FROM outbox.guards),
    rules AS (
        SELECT 'capture' AS kind, c.id, c.captured AS target, c.name, c.aggregate_id AS key_columns,
               c.aggregate_id || c.changed || c.columns || c.except_columns || c.subject_column || c.version_column
                   || ARRAY(SELECT h.value FROM jsonb_each_text(c.header_columns) h) AS columns, c.state, c.replicated,
               concat(format(again, 'capture'), CASE c.state WHEN 'triggers missing' THEN lost_condition END) AS renewal
        FROM captures c
        UNION ALL
        SELECT 'guard', g.id, g.guarded, 'main', g.aggregate_id, g.aggregate_id, g.state, false, format(again, 'guard')
        FROM guards g),
    enabling AS (
        SELECT t.relid, format('As role %s, run ALTER TABLE %s %s;', c.relowner::regrole, t.relid, string_agg(
                   format('ENABLE %sTRIGGER %I', CASE WHEN r.replicated THEN 'ALWAYS ' END, g.tgname),
                   ', ' ORDER BY g.tgname)) AS remedy
        FROM rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid) JOIN pg_class c ON c.oid = t.relid
             JOIN pg_trigger g ON g.tgrelid = t.relid AND g.tgenabled = 'D'
        WHERE starts_with(g.tgname, outbox.rule_trigger_prefix(r.kind, r.id)) GROUP BY t.relid, c.relowner),
    attributes AS (SELECT a.attrelid, a.attname::text AS name, a.attnum, a.attnotnull FROM pg_attribute a WHERE a.attnum > 0 AND NOT a.attisdropped)
    SELECT r.target::text, 'triggers of ' || r.kind || ' "' || r.name || '": ' || r.state,
           CASE WHEN r.kind = 'capture' THEN 'Changes make no events.' ELSE 'Changes without an event are not noticed.' END,
           coalesce((SELECT e.remedy FROM enabling e WHERE e.relid = r.target AND r.state = 'disabled'), r.renewal)
               || CASE WHEN r.kind = 'capture' THEN format(refill, r.target, r.name) ELSE '' END, 'error'
    FROM rules r WHERE r.state NOT IN ('enabled', 'enabled always')
    UNION ALL
    SELECT c.captured::text, 'triggers of capture "' || c.name || '" do not fire for replicated rows',
           'Those rows make no events. ENABLE TRIGGER ALL causes this, as in pg_restore --disable-triggers.',
           format(again, 'capture') || format(refill, c.captured, c.name), 'error'
    FROM captures c WHERE c.replicated AND c.state = 'enabled'
    UNION ALL
    SELECT DISTINCT o.target::text, 'triggers of ' || o.kind || ' without a valid definition',
           'Writes fail. The definition is an argument of the TRUNCATE trigger, which is missing or lacks it.',
           'Repeat the original call of outbox.' || o.kind || '(), or call outbox.un' || o.kind || '().', 'error'
    FROM (SELECT t.kind, t.id, t.target FROM outbox.rule_triggers t WHERE t.for_each_row
          EXCEPT SELECT r.kind, r.id, r.target FROM rules r) o
    WHERE (SELECT NOT outbox.rule_is_defined(o.kind, o.id, o.target))
    UNION ALL
    SELECT DISTINCT r.target::text, 'definition of ' || r.kind || ' "' || r.name || '" is not in its triggers',
           'It works, but a dump without data, or a copy of the triggers, would not.',
           format('As a superuser: SELECT outbox.rule_carry(%L);', r.target), 'warning'
    FROM outbox.rules r WHERE r.carrier IS NULL
    UNION ALL
    SELECT r.target::text, r.kind || ' "' || r.name || '" is there ' || count(*) || ' times',
           'Each set of triggers acts on every change.', format(again, r.kind), 'warning'
    FROM rules r GROUP BY r.target, r.kind, r.name HAVING count(*) > 1
    UNION ALL
    SELECT c.captured::text, format('has capture "%s", and is also captured as a partition of %s', c.name, p.captured),
           'Each change makes the events of both captures.',
           format('Unless you want both: SELECT outbox.uncapture(%L, %L);', c.captured, c.name), 'warning'
    FROM (SELECT DISTINCT captured FROM captures) p CROSS JOIN LATERAL outbox.rule_tables(p.captured) t (relid)
         JOIN captures c ON c.captured = t.relid AND c.captured <> p.captured
    UNION ALL
    SELECT t.relid::text,
           'triggers of ' || r.kind || ' "' || r.name || '" of ' || r.target || ' are missing in this partition',
           'A TRUNCATE of the partition goes unnoticed.', r.renewal, 'error'
    FROM rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid) JOIN pg_class c ON c.oid = t.relid
    WHERE t.relid <> r.target AND c.relkind IN ('r', 'p')
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers g WHERE g.target = t.relid AND g.kind = r.kind AND g.id = r.id)
    UNION ALL
    SELECT r.target::text, 'no column "' || c.name || '" any more, which ' || r.kind || ' "' || r.name || '" names',
           CASE WHEN c.name = ANY (r.key_columns) THEN 'The aggregate id lacks a part: it is written as %missing.'
                ELSE 'Events lack what came from it, and carry the header "outbox-drift" if it is more than the payload.' END,
           r.renewal || ' Replace or omit that column.',
           CASE WHEN c.name = ANY (r.key_columns) THEN 'error' ELSE 'warning' END
    FROM rules r CROSS JOIN LATERAL (SELECT DISTINCT u.name FROM unnest(r.columns) u (name)) c
    WHERE c.name IS NOT NULL AND NOT EXISTS (SELECT FROM attributes a WHERE a.attrelid = r.target AND a.name = c.name)
    UNION ALL
    SELECT r.target::text, format('no value in the virtual column "%s", which %s "%s" names', v, r.kind, r.name),
           'Triggers see it as null.', format(again, r.kind) || ' Replace or omit that column.', 'error'
    FROM outbox.rules r, outbox.rule_virtual_column(r.target, r.definition) v WHERE v IS NOT NULL
    UNION ALL
    SELECT r.target::text, 'key of ' || r.kind || ' "' || r.name || '" may be null: "' || a.name || '"',
           'Rows without a key share the aggregate %null.', 'ALTER TABLE ' || r.target || ' ALTER ' || quote_ident(a.name) || ' SET NOT NULL.', 'warning'
    FROM rules r JOIN attributes a ON a.attrelid = r.target AND a.name = ANY (r.key_columns) AND NOT a.attnotnull
    UNION ALL
    SELECT r.target::text, r.kind || ' "' || r.name || '" of a table without a primary key or unique index',
           'Nothing tells one row from another: consumers cannot either, and two rows may share an aggregate.',
           'Add a primary key.', 'warning'
    FROM rules r WHERE NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = r.target AND i.indisunique AND i.indpred IS NULL)
    UNION ALL
    SELECT r.target::text, r.kind || ' "' || r.name || '" has a part of the primary key only, or none',
           'Several rows are one aggregate. Right for the parts of a whole, wrong if the primary key has changed since.',
           'If it is wrong, change aggregate_id. ' || r.renewal, 'info'
    FROM rules r WHERE NOT r.key_columns @> outbox.rule_primary_key(r.target)
    UNION ALL
    SELECT r.target::text, 'child table ' || i.inhrelid::regclass || ' is not part of ' || r.kind || ' "' || r.name || '"',
           'Row triggers are not inherited, so changes of its rows go unnoticed, even those made through the parent.',
           format('Call outbox.%1$s() for the child, too, with the arguments in outbox.%1$ss.', r.kind), 'warning'
    FROM rules r JOIN pg_inherits i ON i.inhparent = r.target JOIN pg_class p ON p.oid = r.target AND p.relkind = 'r'
    WHERE NOT EXISTS (SELECT FROM rules o WHERE o.kind = r.kind AND o.target = i.inhrelid)
      -- TimescaleDB copies the row triggers to each chunk.
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers g
                      WHERE g.target::oid = i.inhrelid AND g.kind = r.kind AND g.id = r.id AND g.for_each_row)
    UNION ALL
    SELECT s.captured::text, 'projection ' || s.projection || ' of capture "' || s.name || '" is missing',
           'Events have the payload null, and the header "outbox-drift".',
           'Create it, or call outbox.capture() with another one and the other arguments in outbox.captures.'
               || format(refill, s.captured, s.name), 'error'
    FROM captures s JOIN pg_class c ON c.oid = s.captured
    WHERE s.projection IS NOT NULL
      AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
                      WHERE format('%I.%I', n.nspname, p.proname) = s.projection
                        -- An oidvector counts from 0 and an array from 1. The slice makes them comparable.
                        AND (p.proargtypes::oid[])[:] = ARRAY['text'::regtype::oid, c.reltype, c.reltype])
    UNION ALL
    SELECT c.captured::text, format('column "%s" of capture "%s" is published by a cast to json', a.attname, c.name),
           'The cast may lose data, as that of PostGIS drops M coordinates. A value that it refuses arrives as text.',
           'If consumers need the exact value, publish it as text, with a generated column or a projection.', 'info'
    FROM captures c JOIN pg_attribute a ON a.attrelid = c.captured AND a.atttypid >= 16384
    WHERE c.projection IS NULL AND (a.attname = ANY (c.columns)) IS NOT FALSE
      AND (a.attname = ANY (c.except_columns)) IS NOT TRUE
      AND EXISTS (SELECT FROM outbox.json_casts(a.atttypid))
    UNION ALL
    SELECT s.guarded::text, 'exempt role "' || e.role || '" does not exist', 'The exemption is for nobody.',
           format(again, 'guard') || ' Replace or omit that role.', 'info'
    FROM guards s CROSS JOIN LATERAL unnest(s.exempt_roles) e (role) WHERE to_regrole(quote_ident(e.role)) IS NULL
    UNION ALL
    -- of a partition only: of the table itself outbox.captures tells
    SELECT DISTINCT t.relid::text, 'triggers of ' || s.captured || ' are disabled in this partition', 'Its changes make no events.',
           coalesce((SELECT e.remedy FROM enabling e WHERE e.relid = t.relid), format(again, 'capture'))
               || format(refill, s.captured, s.name), 'error'
    FROM captures s CROSS JOIN LATERAL outbox.rule_tables(s.captured) t (relid)
    WHERE t.relid <> s.captured
      AND EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = t.relid AND g.tgenabled = 'D' AND starts_with(g.tgname, 'outbox_'));
    RETURN QUERY
    SELECT DISTINCT g.tgrelid::regclass::text, 'condition of a capture runs with the rights of the writer',
           'The table''s owner can gain the rights of every role that writes the table.', 'As a superuser: SELECT outbox.confine_conditions();', 'error'
    FROM unnest(outbox.unconfined_conditions()) u (oid) JOIN pg_trigger g ON g.oid = u.oid AND g.tgparentid = 0;
END $$;
CALL outbox.declare_reason('capture_broken', 'critical', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a capture creates no events, or wrong ones',
    remedy => 'See outbox.lint().');
CALL outbox.declare_reason('guard_broken', 'warning', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a guard no longer checks its table',
    remedy => 'See outbox.lint().');

-- ---- sql/install/capture/lint.sql

COMMENT ON FUNCTION outbox.lint_captures() IS 'part of outbox.lint(): what outbox.capture() warns of or refuses';

-- ---- sql/install/capture/uncorrected.sql

INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_copy', NULL, '1.5.0');

-- ---- sql/install/capture/user_code.sql

CALL outbox.fix_settings('outbox.capture_code');

-- ---- sql/install/capture/taken_names.sql

CALL outbox.declare_reason('capture_outdated', 'warning', found_by => 'outbox.taken_name_findings',
    section => 'Captured column or table replaced',
    meaning => 'another column or table has taken a name that a capture read', remedy => 'See outbox.lint().');

-- ---- sql/install/capture/drops.sql

CREATE FUNCTION outbox.refuse_drop()
RETURNS event_trigger LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    triggers oid[];
    dropped  record;
    ended    outbox.rules;
    replaced text[] := '{}';
    is_restore boolean := NOT current_setting('check_function_bodies')::boolean
                          AND NOT current_setting('row_security')::boolean
                          AND current_setting('application_name') IN ('pg_restore', 'psql');
BEGIN
    -- pg_restore --clean and outbox.uncapture() send DROP TRIGGER. The other commands tear a database down.
    IF TG_TAG IN ('DROP TRIGGER', 'DROP SCHEMA', 'DROP OWNED', 'DROP EXTENSION')
       OR TG_TAG = 'DROP TABLE' AND current_setting('outbox.allow_reset', true) = 'on' THEN
        RETURN;
    END IF;
    -- Each dump begins with those two settings. With --clean it drops keys and indexes first, but not for pg_restore -t.
    IF is_restore AND TG_TAG IN ('ALTER TABLE', 'DROP INDEX') THEN
        PERFORM set_config('outbox_restore.cleans', 'on', false);
    END IF;
    triggers := ARRAY(SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'trigger');
    FOR dropped IN
        SELECT d.objid, format('%I.%I', d.address_names[1], d.address_names[2]) AS table_name
        FROM pg_event_trigger_dropped_objects() d
        WHERE d.object_type = 'trigger' AND NOT d.is_temporary
          -- A capture's trigger can be renamed. But if it was made while the command waited, only its name is known.
          AND (d.address_names[3] ~ '^outbox_(capture_|adopted$)'
               OR EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.oid = d.objid AND t.kind = 'capture' OFFSET 0))
    LOOP
        IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.oid = dropped.objid) THEN
            RAISE serialization_failure USING
                MESSAGE = format('table %s was captured or adopted concurrently', dropped.table_name),
                HINT = 'Retry the transaction.';
        END IF;

        -- Such a dump is older than the trigger, or it would have dropped that too.
        IF is_restore AND TG_TAG = 'DROP TABLE' AND current_setting('outbox_restore.cleans', true) = 'on'
           AND NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_index i ON i.indrelid = t.tgrelid
                           WHERE t.oid = dropped.objid AND i.indisprimary)
        THEN
            replaced := replaced || dropped.table_name;
            CONTINUE;
        END IF;

        SELECT r.* INTO ended FROM outbox.rule_triggers t JOIN outbox.rules r USING (kind, id, target)
        WHERE t.oid = dropped.objid AND t.for_each_row;
        IF FOUND AND NOT EXISTS (SELECT FROM outbox.rules r
                                 WHERE r.kind = ended.kind AND r.id = ended.id AND r.target <> ended.target
                                   AND r.carrier <> ALL (triggers)) THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = format('cannot drop what capture "%s" of table %s needs', ended.name, dropped.table_name),
                DETAIL = 'The capture would end, and later rows would commit without events.',
                HINT = format('Before this command, run SELECT outbox.uncapture(%L, %L); To keep getting events, '
                              'call outbox.capture() after it, in the same transaction.',
                              dropped.table_name, ended.name);
        END IF;

        IF TG_TAG = 'DROP TABLE' AND EXISTS (
            SELECT FROM pg_trigger own JOIN outbox.adoptions a ON a."table" = own.tgrelid AND a.function = own.tgfoid
            WHERE own.oid = dropped.objid
              AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = own.tgfoid AND t.oid <> ALL (triggers)))
        THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = format('cannot drop table %s because it is adopted', dropped.table_name),
                DETAIL = 'The rows of a table that takes its place would not be forwarded.',
                HINT = format('Before this command, run SELECT outbox.unadopt(%L); To keep getting events, '
                              'call outbox.adopt() after it, in the same transaction.', dropped.table_name);
        END IF;
    END LOOP;
    FOR dropped IN SELECT DISTINCT unnest(replaced) AS table_name LOOP
        RAISE WARNING 'the restore ends a capture or an adoption of table %', dropped.table_name USING
            HINT = 'Afterwards, repeat each call that outbox.captures or outbox.adoptions does not list.';
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.refuse_drop() IS
'event trigger: refuses a command that would end a capture or an adoption as a side effect';
CREATE EVENT TRIGGER outbox_refuse_drop ON sql_drop EXECUTE FUNCTION outbox.refuse_drop();
ALTER EVENT TRIGGER outbox_refuse_drop ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_refuse_drop IS 'refuses to drop a captured or adopted table';
CREATE FUNCTION outbox.protect_table(target regclass) RETURNS void
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS '';
COMMENT ON FUNCTION outbox.protect_table(regclass) IS 'does nothing, because an event trigger protects all tables';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'protect_table', NULL, '2.0.0');

-- ---- sql/install/capture/drift.sql

CREATE FUNCTION outbox.set_on_drift(target regclass, name text, on_drift text)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_check('{}', NULL, NULL, on_drift, NULL);
    PERFORM outbox.lock_table(target, 'SHARE ROW EXCLUSIVE');
    PERFORM outbox.rule_carry(target);
    PERFORM outbox.rule_write(r.carrier, r.id, r.definition || jsonb_build_object('warn_on_drift', on_drift = 'warning'))
    FROM outbox.rules r
    WHERE r.kind = 'capture' AND r.target = $1 AND r.name = $2 AND r.carrier IS NOT NULL;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s has no working capture "%s"', target, name),
            HINT = 'outbox.captures lists the captures and their states.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.set_on_drift(regclass, text, text) IS
'changes on_drift of a capture, and keeps its other arguments; the update names it in its hints';

-- ---- sql/update/conditions.sql

-- Conditions of 1.0.0 run as the table's owner from now on. Earlier updates skip this step under a later library.
DO $$
BEGIN
    PERFORM outbox.confine_conditions();
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RAISE WARNING 'a captured table is in use, so the conditions of captures stay as they are'
        USING HINT = 'After the update, run SELECT outbox.confine_conditions().';
END $$;

-- ---- sql/update/definitions.sql

-- Definitions move into their triggers. A writer of such a table may be waiting for this update, so waiting for the
-- table could be a deadlock. outbox.lint() reports the tables that are left out.
DO $$
DECLARE
    target pg_catalog.regclass;
BEGIN
    FOR target IN SELECT DISTINCT r.target FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target
                  WHERE r.carrier IS NULL AND c.relkind IN ('r', 'p') LOOP
        BEGIN
            EXECUTE pg_catalog.format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE NOWAIT', target);
            PERFORM outbox.rule_carry(target);
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            RAISE WARNING 'table % is in use, so its triggers stay as they are', target
                USING HINT = pg_catalog.format('After the update, run SELECT outbox.rule_carry(%L).', target);
        END;
    END LOOP;
END $$;

-- ---- sql/install/consume/inbox.sql

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_forget');

-- ---- sql/install/consume/inbox_retention.sql

CALL outbox.fix_settings('outbox.inbox_warning');
CALL outbox.fix_settings('outbox.inbox_configure');
COMMENT ON COLUMN outbox.inbox_consumers.consumer IS 'the consumer''s name';
COMMENT ON COLUMN outbox.inbox_consumers.retention IS 'how long the inbox remembers its events';
COMMENT ON COLUMN outbox.inbox_consumers.stream_age IS 'how long its stream keeps messages, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.retry_cap IS
'the longest delay before the producer sends an event again, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.replay_range IS 'how far back the producer can replay, as configured';
COMMENT ON COLUMN outbox.inbox_consumers.warning IS 'why the retention is too short';
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_configure');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'inbox_consumers'), ('monitor', 'EXECUTE', 'inbox_default_retention'), ('monitor', 'EXECUTE', 'inbox_warning');

-- ---- sql/install/consume/tables.sql

CALL outbox.copy_comments('outbox.events', 'outbox.message');
COMMENT ON COLUMN outbox.message.event_id IS
'the id by which the inbox recognizes the message';
COMMENT ON COLUMN outbox.message.payload IS 'the body as jsonb; null if it is not JSON';
COMMENT ON COLUMN outbox.message.data IS 'the body, byte for byte';
COMMENT ON COLUMN outbox.message.headers IS 'all headers, an object of strings';
COMMENT ON COLUMN outbox.message.subject IS 'the message''s subject';
COMMENT ON COLUMN outbox.message.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.message.stream_sequence IS 'the message''s sequence number in its stream';
COMMENT ON COLUMN outbox.message.published_at IS 'when the stream stored the message';
COMMENT ON COLUMN outbox.message.attempt IS 'the number of this attempt, from 1';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{subscription_id_seq, parked_message_id_seq}'::name[]), '1.2.0';

-- ---- sql/install/queue/tables.sql

CREATE TABLE outbox.queue_rebuild (
    queue     integer PRIMARY KEY,
    held_at   timestamptz,  -- null: the queue is live
    prefix    text,         -- of the subjects of its history; null: it has never had one
    stored_at timestamptz,  -- when it had stored that history
    failure   text          -- why it stays held without it
);
COMMENT ON TABLE outbox.queue_rebuild IS 'the queues that outbox.hold_queue() holds, or has held';
COMMENT ON COLUMN outbox.queued_message.id IS 'the message''s number, which gives the order of its aggregate';
COMMENT ON COLUMN outbox.queued_message.order_key IS 'a hash of the queue and the aggregate';
COMMENT ON COLUMN outbox.queued_message.taken_at IS 'when the stream stored the message, by our clock';
COMMENT ON COLUMN outbox.queued_message.failed_at IS
'when the message last failed, or was parked; -infinity after a snooze';
COMMENT ON COLUMN outbox.queued_message.event_id IS 'the id of the message''s event';
COMMENT ON COLUMN outbox.queued_message.queue IS 'the id of the queue';
COMMENT ON COLUMN outbox.queued_message.subscription IS 'the id of the subscription that stored the message';
COMMENT ON COLUMN outbox.queued_message.attempts IS 'the attempts that have begun';
COMMENT ON COLUMN outbox.queued_message.last_error IS 'the text of the last failure';
COMMENT ON COLUMN outbox.queued_message.message IS 'the message as the stream has delivered it';
ALTER INDEX outbox.queued_message_event SET (fillfactor = 45);
ALTER INDEX outbox.queued_message_age SET (fillfactor = 45);
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_parked');
COMMENT ON COLUMN outbox.queued_parked.parked_at IS 'when the message was parked';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_failing');
COMMENT ON COLUMN outbox.queued_failing.stream_sequence IS 'the message''s sequence number in its stream';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_ahead');
COMMENT ON COLUMN outbox.queued_ahead.event_id IS 'the id of the message''s event';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_counts');
COMMENT ON COLUMN outbox.queued_counts.count IS 'the number of these messages';

-- ---- sql/install/consume/views.sql

CREATE OR REPLACE FUNCTION outbox.subscription_progress(
    OUT id integer, OUT pid integer, OUT state text, OUT since timestamptz, OUT server text, OUT applied bigint,
    OUT duplicates bigint, OUT failures bigint, OUT parked bigint, OUT held bigint, OUT pending bigint,
    OUT last_error text, OUT lag interval, OUT rate double precision)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE ROWS 32 AS 'MODULE_PATHNAME', 'outbox_subscription_progress';
CREATE OR REPLACE VIEW outbox.subscriptions WITH (security_barrier) AS
SELECT s.stream, s.durable, nullif(s.subject, '') AS subject, s.handler, s.run_as, s.ordered, s.max_attempts, s.ack_wait, s.batch_size,
       CASE WHEN s.paused THEN 'paused' ELSE coalesce(w.state, 'not running') END AS state, w.since, w.pid, w.server,
       p.stream_sequence AS position, w.pending, w.held, w.applied, w.duplicates, w.failures, w.parked,
       coalesce(w.last_error, (
           SELECT outbox.shown_failure(f.last_error, f.error_code, s.run_as, s.handler, f.stream_sequence)
           FROM (SELECT m.last_error, m.error_code, m.stream_sequence, m.failed_at
                 FROM outbox.subscription_failure m WHERE m.subscription = s.id
                 UNION ALL
                 SELECT m.last_error, m.error_code, (m.message).stream_sequence, m.parked_at
                 FROM outbox.parked_message m
                 WHERE m.subscription = s.id AND m.due_at > '-infinity' AND m.waits
                 UNION ALL
                 (SELECT m.last_error, NULL, m.stream_sequence, m.failed_at
                  FROM outbox.queued_failing m WHERE m.subscription = s.id ORDER BY m.failed_at DESC LIMIT 1)) f
           ORDER BY f.failed_at DESC LIMIT 1
       ) COLLATE "default") AS last_error,
       coalesce(l.missed, 0) AS missed, coalesce(l.doubts, 0) AS doubts, s.route,
       s.poison_policy, coalesce(s.inbox, coalesce(s.route, s.stream) || '/' || s.durable) AS inbox, s.skip_markers,
       -- Until a worker has begun after a rewind, a zero is the former worker's.
       greatest(CASE WHEN p.rewound IS NULL OR g.lag > '0' THEN g.lag END,
                (SELECT clock_timestamp() - greatest(least(m.taken_at, clock_timestamp()), to_timestamp(0))
                 FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits
                 ORDER BY m.taken_at LIMIT 1),
                (SELECT clock_timestamp() - greatest(least(m.taken_at, clock_timestamp()), to_timestamp(0))
                 FROM outbox.queued_ahead m WHERE m.subscription = s.id ORDER BY m.taken_at LIMIT 1)) AS lag,
       coalesce(w.pending + w.held, 0)
           + (SELECT count(*) FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits)
           + coalesce(u.count, 0) AS waiting,
       g.rate
FROM outbox.subscription s
LEFT JOIN outbox.subscription_progress() g ON g.id = s.id
LEFT JOIN outbox.queued_counts u ON u.subscription = s.id
LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
LEFT JOIN outbox.subscription_states() w ON w.id = s.id
LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
WHERE (SELECT outbox.may_read_all('subscriptions')) OR outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON COLUMN outbox.subscriptions.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.subscriptions.durable IS 'name of the durable consumer';
COMMENT ON COLUMN outbox.subscriptions.subject IS 'the subject filter; null for all subjects';
COMMENT ON COLUMN outbox.subscriptions.handler IS 'the function that is called for each message; null for a queue';
COMMENT ON COLUMN outbox.subscriptions.run_as IS 'the role that runs the handler';
COMMENT ON COLUMN outbox.subscriptions.ordered IS 'whether an aggregate''s messages are handled one after the other';
COMMENT ON COLUMN outbox.subscriptions.max_attempts IS 'failures after which a message is parked';
COMMENT ON COLUMN outbox.subscriptions.ack_wait IS 'the acknowledgement timeout of the durable consumer';
COMMENT ON COLUMN outbox.subscriptions.batch_size IS 'the most messages in one transaction';
COMMENT ON COLUMN outbox.subscriptions.state IS 'active, not connected, paused, not running, frozen';
COMMENT ON COLUMN outbox.subscriptions.since IS 'when this state began';
COMMENT ON COLUMN outbox.subscriptions.pid IS 'the worker''s process id; null if it is not running';
COMMENT ON COLUMN outbox.subscriptions.server IS 'the NATS server it is connected to, without credentials';
COMMENT ON COLUMN outbox.subscriptions.position IS
'everything up to this sequence number of the stream is handled, or stored in the database';
COMMENT ON COLUMN outbox.subscriptions.pending IS 'messages in the stream that have not been received yet';
COMMENT ON COLUMN outbox.subscriptions.held IS 'messages in memory';
COMMENT ON COLUMN outbox.subscriptions.applied IS 'messages handled since the server started';
COMMENT ON COLUMN outbox.subscriptions.duplicates IS 'messages that the inbox has skipped since the server started';
COMMENT ON COLUMN outbox.subscriptions.failures IS
'failed attempts since the server started, not counting failed batches';
COMMENT ON COLUMN outbox.subscriptions.parked IS 'messages parked since the server started';
COMMENT ON COLUMN outbox.subscriptions.last_error IS
'the last error of the connection, or of a message that is being retried. Of a handler''s error, a monitor sees only '
'the SQLSTATE and the place';
COMMENT ON COLUMN outbox.subscriptions.missed IS
'lost messages; see outbox.forget_missed()';
COMMENT ON COLUMN outbox.subscriptions.doubts IS
'possible losses; see outbox.forget_missed()';
COMMENT ON COLUMN outbox.subscriptions.route IS
'the name under which all partitions were subscribed together; null without partitions';
COMMENT ON COLUMN outbox.subscriptions.poison_policy IS
'what a failing message does to the later ones of its aggregate: skip, park or block';
COMMENT ON COLUMN outbox.subscriptions.inbox IS 'the subscription''s name in the inbox';
COMMENT ON COLUMN outbox.subscriptions.skip_markers IS
'whether the markers that NATS leaves for removed messages are skipped';
COMMENT ON COLUMN outbox.subscriptions.lag IS
'the age of the oldest message that is neither handled nor parked; zero if there is none, and null if that is not '
'known';
COMMENT ON COLUMN outbox.subscriptions.waiting IS
'messages that are known to wait, in the stream, in memory, in a queue or for a retry';
COMMENT ON COLUMN outbox.subscriptions.rate IS 'messages handled per second, over the last few seconds';
CALL outbox.copy_comments('outbox.message', 'outbox.parked_messages');
COMMENT ON COLUMN outbox.parked_messages.id IS 'the id that outbox.retry_parked() and outbox.discard_parked() take';
COMMENT ON COLUMN outbox.parked_messages.durable IS 'name of the durable consumer';
COMMENT ON COLUMN outbox.parked_messages.attempts IS
'how often its handler failed; 0 if it was parked behind another message, or has only been snoozed';
COMMENT ON COLUMN outbox.parked_messages.error_code IS
'SQLSTATE of the last failure; 38000 for that of a queue''s handler';
COMMENT ON COLUMN outbox.parked_messages.last_error IS
'text of the last failure; a monitor sees only its SQLSTATE and place';
COMMENT ON COLUMN outbox.parked_messages.parked_at IS 'when the message was parked';
COMMENT ON COLUMN outbox.parked_messages.retry IS 'whether outbox.retry_parked() has asked for another attempt';
CALL outbox.copy_comments('outbox.parked_messages', 'outbox.own_parked_messages');
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('public', 'EXECUTE', 'subscription_progress', '1.2.0');
INSERT INTO outbox.privileges VALUES ('consumer', 'SELECT', 'own_parked_messages'), ('reader', 'SELECT', 'parked_messages');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'subscriptions'), ('monitor', 'EXECUTE', 'subscription_states');
INSERT INTO outbox.privileges VALUES
    ('public', 'EXECUTE', 'shown_failure', NULL, '1.2.0'),
    ('consumer', 'EXECUTE', 'subscription_states', NULL, '1.2.0'),
    ('consumer', 'SELECT', 'subscriptions',
     '{stream, durable, subject, handler, run_as, ordered, max_attempts, ack_wait, batch_size, state, since, pid,
       server, position, pending, held, applied, duplicates, failures, parked, last_error, missed, doubts, route,
       poison_policy, inbox, skip_markers, lag, waiting, rate}',
     '1.2.0');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'parked_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at, attempts, error_code,
      last_error, parked_at, retry}');

-- ---- sql/install/consume/subscribe.sql

CREATE OR REPLACE FUNCTION outbox.check_subscription(
    stream text, durable text, subject text, max_attempts integer, ack_wait interval, batch_size integer)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF stream !~ '^[!-~]{1,255}$' OR stream ~ E'[.*>/\\\\]' OR durable !~ '^[!-~]{1,255}$' OR durable ~ E'[.*>/\\\\]'
        OR length(stream) + length(durable) > 250 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream and durable must be ASCII names without spaces, dots, wildcards or slashes',
            DETAIL = 'Together they may have at most 250 characters.';
    END IF;
    -- Those servers put both names into the format string of a message's reply subject.
    IF strpos(stream || durable, '%') > 0 AND NOT EXISTS (
        SELECT FROM outbox.subscription s WHERE $1 COLLATE "C" IN (s.stream, s.route) AND s.durable = $2 COLLATE "C")
    THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream and durable must not contain a percent sign',
            DETAIL = 'Before 2.9.16, nats-server cannot deliver messages under such a name.',
            HINT = 'Choose a name without it.';
    END IF;
    IF subject ~ E'\\s' OR subject ~ E'(^|\\.)(\\.|$)' OR length(subject) > 1024 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject);
    END IF;
    -- libnats writes these into JSON without escaping them.
    IF concat(stream, durable, subject) ~ E'["\\\\]' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream, durable and subject must not contain a double quote or a backslash',
            DETAIL = 'The NATS client cannot send them to the server.', HINT = 'In a subject, match such a token with *.';
    END IF;
    IF max_attempts < 1 OR batch_size NOT BETWEEN 1 AND 1000 OR ack_wait NOT BETWEEN '1 s' AND '1 hour' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is out of its range',
            DETAIL = 'max_attempts must be at least 1, batch_size 1 to 1000, and ack_wait 1 second to 1 hour.';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.subscribe_stream(
    caller oid, stream text, durable text, handler regproc, subject text, from_time timestamptz, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, route text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    filter text;
BEGIN
    PERFORM outbox.check_subscription(stream, durable, subject, max_attempts, ack_wait, batch_size);
    run_as := coalesce(run_as, (SELECT r.rolname FROM pg_roles r WHERE r.oid = caller));
    PERFORM outbox.check_handler_role(caller, run_as);
    -- Messages that another filter no longer lets through are not missed.
    SELECT s.subject INTO filter FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable FOR UPDATE;
    UPDATE outbox.subscription_position p SET open = '{}' FROM outbox.subscription s
    WHERE s.id = p.subscription AND s.stream = stream AND s.durable = durable AND s.subject <> coalesce(subject, '');
    -- An unordered subscription gets park too. It holds nothing back there, and is in place once there is an order.
    INSERT INTO outbox.subscription AS s (
        id, stream, durable, subject, handler, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route,
        poison_policy)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), stream, durable, coalesce(subject, ''),
            outbox.checked_handler(handler, run_as), run_as,
            from_time, ordered, max_attempts, ack_wait, batch_size, route, 'park')
    ON CONFLICT ON CONSTRAINT subscription_stream_durable_key DO UPDATE SET
        revision = s.revision + 1, subject = EXCLUDED.subject, handler = EXCLUDED.handler, run_as = EXCLUDED.run_as,
        ordered = EXCLUDED.ordered, max_attempts = EXCLUDED.max_attempts, ack_wait = EXCLUDED.ack_wait, batch_size = EXCLUDED.batch_size,
        paused = false
        WHERE outbox.owns_subscription(caller, s.run_as) AND s.handler IS NOT NULL;
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role',
            HINT = 'Use its role. If that was renamed, a superuser must set run_as with outbox.alter_subscription().';
    ELSIF subject IS NULL AND filter <> '' THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('subscription %s/%s would lose its subject filter "%s"', stream, durable, filter),
            DETAIL = 'Its handler would get the messages of all subjects.',
            HINT = format('Pass subject again. To remove the filter, first run '
                          'SELECT outbox.alter_subscription(%L, %L, subject => '''');',
                          coalesce(route, stream), durable);
    END IF;
    PERFORM outbox.check_order(s) FROM outbox.subscription s
    WHERE s.stream = stream AND s.durable = durable AND s.poison_policy = 'block';
END $$;
CALL outbox.fix_settings('outbox.subscribe_for');
CREATE OR REPLACE FUNCTION outbox.inbox_of(subscription outbox.subscription) RETURNS text
LANGUAGE sql IMMUTABLE
RETURN coalesce($1.inbox, coalesce($1.route, $1.stream) || '/' || $1.durable);
CREATE OR REPLACE FUNCTION outbox.resume_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = false, revision = s.revision + 1
    WHERE s.id = ANY (own) AND s.paused;
    IF NOT FOUND THEN
        RETURN outbox.end_hold(outbox.queue_of(own));
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.resume_subscription(text, text) IS
'continues a paused subscription. If a queue is not paused but held, it ends the hold. Returns false if it did neither';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE',
    unnest('{managed_subscriptions, pause_subscription, resume_subscription}'::name[]), '1.2.0';

-- ---- sql/install/consume/alter.sql

CREATE OR REPLACE FUNCTION outbox.alter_subscription_for(
    caller oid, stream text, durable text, handler regproc, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, poison_policy text, inbox text,
    skip_markers boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    was outbox.subscription;
    altered outbox.subscription;
    carried text;
BEGIN
    PERFORM outbox.refuse_queue(durable, inbox);
    PERFORM outbox.check_subscription(stream, durable, nullif(subject, ''), max_attempts, ack_wait, batch_size);
    PERFORM outbox.check_policies(poison_policy, inbox);
    PERFORM outbox.check_handler_role(caller, run_as) WHERE run_as IS NOT NULL;
    -- The lock waits for the workers' transactions. They take no more messages until this one ends.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.own_subscriptions(caller, stream, durable);
    -- The position changes with the inbox. So this fails if the snapshot is too old to copy all of the inbox.
    PERFORM FROM outbox.subscription_position p WHERE p.subscription = ANY (own) AND inbox IS NOT NULL FOR UPDATE;
    PERFORM outbox.discard_messages(own, p.id, true) FROM outbox.parked_message p
    WHERE skip_markers AND p.subscription = ANY (own) AND (p.message).headers ->> 'Nats-Marker-Reason' <> '';
    FOR was IN SELECT * FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id LOOP
        PERFORM outbox.checked_handler(p, run_as) FROM to_regprocedure(was.handler || '(outbox.message)') p
        WHERE p IS NOT NULL AND handler IS NULL AND run_as IS NOT NULL;
        UPDATE outbox.subscription s SET
            revision = s.revision + 1,
            handler = CASE WHEN handler IS NULL THEN s.handler
                           ELSE outbox.checked_handler(handler, coalesce(run_as, s.run_as)) END,
            subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject, s.subject),
            from_time = CASE WHEN from_now THEN coalesce(s.from_time, statement_timestamp())
                             WHEN from_now IS NULL THEN s.from_time END,
            ordered = coalesce(ordered, s.ordered), max_attempts = coalesce(max_attempts, s.max_attempts),
            ack_wait = coalesce(ack_wait, s.ack_wait), batch_size = coalesce(batch_size, s.batch_size),
            run_as = coalesce(run_as, s.run_as), poison_policy = coalesce(poison_policy, s.poison_policy),
            inbox = nullif(coalesce(inbox, s.inbox), ''), skip_markers = coalesce(skip_markers, s.skip_markers)
        WHERE s.id = was.id RETURNING s.* INTO altered;
        -- Messages that another filter no longer lets through are not missed.
        UPDATE outbox.subscription_position p SET open = '{}'
        WHERE p.subscription = was.id AND altered.subject <> was.subject;
        IF outbox.inbox_of(was) <> outbox.inbox_of(altered) AND outbox.inbox_of(was) IS DISTINCT FROM carried THEN
            carried := outbox.inbox_of(was);
            PERFORM outbox.carry_inbox(carried, outbox.inbox_of(altered));
        END IF;
        IF altered.from_time IS DISTINCT FROM was.from_time
            AND EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = was.id) THEN
            RAISE WARNING USING MESSAGE = format('from_now does not move subscription %s/%s', was.stream, durable),
                DETAIL = 'The subscription has already started, and keeps its position.',
                HINT = CASE WHEN from_now
                    THEN 'Let it go on. To give up the messages that wait in the stream, unsubscribe, and subscribe '
                         'with another name and from_now.'
                    ELSE 'To get earlier events, have their publisher replay them, because a rewind would repeat all '
                         'effects. See docs/replay.md, "A consumer needs old events again".' END;
        END IF;
    END LOOP;
    IF inbox <> '' AND EXISTS (SELECT FROM outbox.inbox i WHERE i.consumer = carried COLLATE "C") THEN
        RAISE NOTICE 'the entries of inbox "%" were copied to "%"', carried, inbox
            USING DETAIL = 'The subscription still skips the events that it has handled, also in a replay.',
            HINT = 'To handle them again, keep the default inbox and call outbox.rewind_subscription().';
    END IF;
    -- The default policy is no reason for a warning.
    PERFORM outbox.check_order(altered)
    WHERE poison_policy IS NOT NULL OR ordered IS NOT NULL AND altered.poison_policy = 'block';
    PERFORM outbox.check_filter(
        CASE WHEN altered.route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END) WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
END $$;
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');
CREATE FUNCTION outbox.replace_default_skip() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changed record;
BEGIN
    FOR changed IN
        WITH updated AS (
            UPDATE outbox.subscription s SET poison_policy = 'park', revision = s.revision + 1
            WHERE s.poison_policy = 'skip' AND s.handler IS NOT NULL
            RETURNING s.*
        )
        SELECT n.name, u.durable, count(p.id) AS parked
        FROM updated u
        -- The name of a route stands for all its partitions, so it is used only if they all change.
        CROSS JOIN LATERAL (
            SELECT CASE WHEN bool_and(o.poison_policy = 'skip') THEN u.route ELSE u.stream END AS name
            FROM outbox.subscription o WHERE o.route = u.route AND o.durable = u.durable) n
        LEFT JOIN outbox.parked_message p ON p.subscription = u.id AND NOT p.waits
        WHERE u.ordered
        GROUP BY n.name, u.durable ORDER BY n.name, u.durable
    LOOP
        RAISE WARNING 'subscription %/% now has the poison_policy park', changed.name, changed.durable
            USING DETAIL = 'It had skip, under which later messages pass one that is parked.' || CASE
                WHEN changed.parked = 0 THEN ''
                ELSE format(' Messages that are already parked: %s. They now hold up their aggregates. A retry '
                            'handles them after the messages that have passed them.', changed.parked) END,
            HINT = format('To go back, run SELECT outbox.alter_subscription(%L, %L, poison_policy => ''skip'');',
                          changed.name, changed.durable);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.replace_default_skip() IS
'part of the update and of outbox.arm(): gives park to the subscriptions of a version whose default was skip';

-- ---- sql/update/2.0.0/poison_policies.sql

-- Subscriptions keep their order by default.
SELECT outbox.replace_default_skip();

-- ---- sql/install/consume/take_over.sql

COMMENT ON FUNCTION outbox.take_over_consumer IS
'lets a subscription use the NATS consumer of its name, although that belongs to another client or database.
It applies only to the next connection of the subscription';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');

-- ---- sql/install/consume/rewind.sql

CREATE OR REPLACE FUNCTION outbox.rewind_subscription_for(caller oid, stream text, durable text, partial boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    queue integer := outbox.queue_of(own);
    inbox_name text;
BEGIN
    PERFORM outbox.check_session_to_rewind(own);
    PERFORM outbox.stop_handlers(queue);
    -- The lock waits for the workers' transactions, and the new revision keeps those workers from beginning another.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.own_subscriptions(caller, stream, durable);
    PERFORM outbox.check_rebuild_to_rewind(queue, partial);
    PERFORM outbox.check_inbox_to_rewind(own);
    PERFORM outbox.check_streams_to_rewind(own) WHERE partial IS NOT TRUE;
    UPDATE outbox.subscription s SET revision = s.revision + 1, from_time = NULL WHERE s.id = ANY (own);
    PERFORM outbox.rewind_positions(own, CASE WHEN partial THEN 'partial' ELSE 'whole' END);
    DELETE FROM outbox.subscription_failure f WHERE f.subscription = ANY (own);
    -- The copies of an entry under former names of the inbox must not pass for handled.
    PERFORM outbox.discard_messages(own, NULL, true);
    DELETE FROM outbox.parked_message p USING outbox.subscription s
    WHERE s.id = ANY (own) AND p.left_by = s.stream || '/' || s.durable;
    PERFORM outbox.rewind_queue(queue, own);
    -- outbox.inbox_forget() would also remove the inbox's retention.
    SELECT outbox.inbox_of(s) INTO inbox_name FROM outbox.subscription s WHERE s.id = own[1];
    DELETE FROM outbox.inbox_version v WHERE v.consumer = inbox_name COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = inbox_name COLLATE "C";
    PERFORM outbox.tell_consumers(true);
END $$;
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'rewind_subscription', NULL, '1.4.0');

-- ---- sql/install/consume/partitions.sql

CALL outbox.fix_settings('outbox.subscribe_partitions_for');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');

-- ---- sql/install/consume/parked.sql

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]), '1.2.0';

-- ---- sql/install/consume/missed.sql

CREATE FUNCTION outbox.late_start_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'messages_in_doubt',
               format('queue %s/%s began after sequence %s, because another database, or this one before a restore, '
                      'has taken the earlier messages from its NATS consumer; noticed at %s',
                      s.stream, s.durable, l.last_sequence, l.first_at),
               format('If this database needs those events, have their publisher replay them into this stream (see '
                      '"A consumer needs old events again" in docs/replay.md). They then arrive after newer ones, '
                      'and overwrite them unless the handler checks versions. '
                      'A rewind keeps their order, but repeats all that the queue has handled. End this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) = (0, 0, 1);
END $$;
COMMENT ON FUNCTION outbox.late_start_findings IS 'queues whose first messages went elsewhere, for outbox.health()';
CREATE OR REPLACE FUNCTION outbox.loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('subscription %s/%s %s between sequences %s and %s; first noticed at %s, last at %s', s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages' WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                          ELSE format('has missed at least %s messages', l.missed) END, l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               CASE WHEN EXISTS (SELECT FROM outbox.stream_losses x WHERE x.stream = s.stream COLLATE "C")
                    THEN 'Resolve stream_lost_events first: repair the stream as in docs/recovery.md. ' ELSE '' END ||
               format('Unless a repair has sent all events again, backfill() a capture, or replay them into this '
                      'stream (see "A consumer needs old events again" in docs/replay.md). '
                      'Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler already uses inbox_accept_version(). Replay nothing from before a '
                      'partial rewind: rebuild as in "From a replay" in docs/read-models.md instead. When the '
                      'events are handled, end this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) <> (0, 0, 1);
    RETURN QUERY SELECT * FROM outbox.late_start_findings();
END $$;
CALL outbox.declare_reason('messages_missed', 'critical', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a stream removed messages before a subscription handled them',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');
CALL outbox.declare_reason('messages_in_doubt', 'warning', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a subscription may have missed messages',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'forget_missed', NULL, '1.2.0');

-- ---- sql/install/consume/handled_by.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'handled_by', '1.2.0'), ('operator', 'EXECUTE', 'handled_by', '1.2.0');

-- ---- sql/install/consume/health.sql

CREATE FUNCTION outbox.parked_aggregates(subscription integer) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('; %s waits for event %s',
                             CASE WHEN p.order_key = -1 THEN 'every aggregate'
                                  ELSE coalesce('aggregate ' || (p.message).aggregate_type || ' '
                                                || (p.message).aggregate_id, 'subject ' || (p.message).subject) END,
                             (p.message).event_id), '' ORDER BY p.id)
    FROM (SELECT min(h.id) FROM outbox.parked_message h WHERE h.subscription = $1 AND h.holds AND NOT h.waits
          GROUP BY h.order_key ORDER BY 1 LIMIT 5) first (id)
    JOIN outbox.parked_message p USING (id)
$$;
COMMENT ON FUNCTION outbox.parked_aggregates IS
'part of outbox.health(): names up to five aggregates that a subscription has parked, each with its first event';
CREATE OR REPLACE FUNCTION outbox.subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    waits CONSTANT text := 'waits for its NATS consumer';
    -- A sidecar's queues are those of its source, which reports them.
    has_own_queues boolean := EXISTS (SELECT FROM outbox.queue);
BEGIN
    IF EXISTS (SELECT FROM outbox.subscription) THEN
        RETURN QUERY
            SELECT CASE WHEN s.state = 'paused' THEN 'subscription_paused'
                        WHEN s.state <> 'not connected' OR starts_with(s.last_error, waits) IS NOT TRUE
                        THEN 'subscription_stopped'
                        -- A spare has the same subscriptions as the active sidecar, and must pass its check.
                        WHEN s.last_error ~ 'by another database' AND EXISTS (SELECT FROM outbox.bridge_source)
                        THEN 'subscription_standby'
                        ELSE 'consumer_in_use' END,
                   format('subscription %s/%s is %s%s%s', s.stream, s.durable, s.state, ' (since ' || s.since || ')',
                          -- The view would show a handler's whole error to this function's owner.
                          (SELECT ': ' || w.last_error FROM outbox.subscription_states() w
                           JOIN outbox.subscription t USING (id)
                           WHERE t.stream = s.stream AND t.durable = s.durable)),
                   CASE s.state WHEN 'paused' THEN format('SELECT outbox.resume_subscription(%L, %L);', s.stream, s.durable)
                       WHEN 'frozen' THEN format('Find out what has stopped process %s, such as a signal or a debugger, and let it continue.', s.pid)
                       WHEN 'not connected' THEN CASE WHEN s.last_error ~ '^could not connect|Violation for Subscription'
                           THEN outbox.stream_remedy(s.state, s.last_error)
                           -- A sidecar gets the declared remedy of subscription_standby.
                           WHEN s.last_error ~ 'by another database' AND EXISTS (SELECT FROM outbox.bridge_source)
                           THEN NULL
                           WHEN starts_with(s.last_error, waits)
                           THEN format('If it has run before a restore or a move, wait: this ends once the consumer '
                                       'has been idle for its ack_wait. A new one never takes the consumer by itself. '
                                       'A copy of a database needs its own NATS server or account. If '
                                       'nobody else needs the consumer, run SELECT outbox.take_over_consumer(%L, %L); '
                                       'its present reader can then miss messages. Only a new service may take '
                                       'another name, because that handles the whole stream again.',
                                       s.stream, s.durable)
                           WHEN s.last_error ~ '^no subject' THEN 'Correct the subject filter of the subscription.'
                           WHEN s.last_error ~ 'another reader|Consumer Deleted|consumer was deleted'
                           THEN 'The subscription connects again by itself. If this recurs, somebody else may be '
                                'using its consumer, such as a restored copy of this server. Stop or disarm that copy.'
                           ELSE 'Check that NATS is reachable, that the stream exists and most of its servers run, '
                                'and that the NATS user may create consumers on it. The subscription keeps trying.'
                           END END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
                AND (s.state = 'paused'
                     OR s.run_as IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin OR s.handler IS NULL))
                AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            SELECT 'subscription_stopped',
                   format('subscription %s/%s cannot start again: role "%s" was renamed or dropped, or can''t log in',
                          s.stream, s.durable, s.run_as),
                   format('As a superuser, replace ROLE by a login role in SELECT outbox.alter_subscription(%L, %L, '
                          'run_as => ''ROLE'');', coalesce(s.route, s.stream), s.durable)
            FROM outbox.subscription s
            WHERE NOT s.paused AND s.handler IS NOT NULL
              AND s.run_as NOT IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin)
            UNION ALL
            SELECT 'subscription_stopped', format('subscription %s/%s (process %s) is in one transaction since %s%s', s.stream, s.durable, s.pid, a.xact_start,
                                                  ', and waits for process ' || nullif(array_to_string(pg_blocking_pids(s.pid), ', '), '')),
                   'End the transaction that its handler waits for, or see in pg_stat_activity what the handler does.'
            FROM outbox.subscriptions s, LATERAL pg_stat_get_activity(coalesce(s.pid, 0)) a
            WHERE a.xact_start < clock_timestamp() - CASE a.wait_event_type WHEN 'Lock' THEN least(outbox.lag_limit(), '10 s') ELSE outbox.lag_limit() END
            UNION ALL
            SELECT 'subscription_denied', format('subscription %s/%s: %s', s.stream, s.durable, w.last_error), NULL
            FROM outbox.subscription s JOIN outbox.subscription_states() w USING (id)
            WHERE w.pid IS NOT NULL AND w.last_error ~ 'Violation for Publish'
              AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            -- The column "waiting" would count all messages of a queue.
            SELECT 'subscription_late',
                   format('subscription %s/%s is %s behind; messages waiting: at least %s%s', s.stream, s.durable,
                          date_trunc('second', s.lag), greatest(coalesce(s.pending + s.held, 0) + stored.count, 1),
                          '; the oldest in the database is event ' || coalesce(stored.oldest, (
                              SELECT (m.message).event_id FROM outbox.parked_message m
                              WHERE m.subscription = t.id AND m.waits ORDER BY m.taken_at LIMIT 1))),
                   NULL
            FROM outbox.subscriptions s JOIN outbox.subscription t USING (stream, durable), LATERAL (
                SELECT count(*), (array_agg(m.event_id ORDER BY m.taken_at))[1] AS oldest FROM (
                    SELECT NULL::uuid AS event_id, m.taken_at FROM outbox.parked_message m
                    WHERE m.subscription = t.id AND m.waits
                    UNION ALL
                    (SELECT m.event_id, m.taken_at FROM outbox.queued_ahead m WHERE m.subscription = t.id
                     ORDER BY m.taken_at LIMIT 1000)) m
            ) stored
            WHERE s.lag > outbox.lag_limit() AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            SELECT 'subscription_failing', format('subscription %s/%s has messages waiting for another attempt: %s; last error: %s', s.stream, s.durable, count(*),
                       (array_agg(outbox.shown_failure(NULL, f.error_code, s.run_as, s.handler, f.stream_sequence)
                                  || coalesce(' (event ' || f.event_id || coalesce(' of aggregate ' || f.aggregate, '')
                                              || ')', '')
                                  ORDER BY f.failed_at DESC))[1]), NULL
            -- Of a message that waits in the worker's memory, the database has only the sequence.
            FROM (SELECT m.subscription, m.error_code, m.stream_sequence, m.failed_at, NULL::uuid AS event_id,
                         NULL AS aggregate
                  FROM outbox.subscription_failure m
                  UNION ALL
                  SELECT m.subscription, m.error_code, (m.message).stream_sequence, m.parked_at, (m.message).event_id,
                         (m.message).aggregate_type || ' ' || (m.message).aggregate_id
                  FROM outbox.parked_message m WHERE m.due_at > '-infinity' AND m.waits) f
            JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked',
                   format('subscription %s/%s has parked messages: %s%s', s.stream, s.durable, count(*),
                          outbox.parked_aggregates(s.id)),
                   format(CASE WHEN max(p.attempts) = 0
                          THEN 'They only waited behind another message. Run SELECT outbox.retry_parked(%1$L, %2$L);'
                          ELSE 'List them with SELECT id, event_id, last_error FROM outbox.parked_messages '
                          'WHERE (stream, durable) = (%1$L, %2$L); repair the handler, and run '
                          'SELECT outbox.retry_parked(%1$L, %2$L); to give up the oldest failed one instead, run '
                          'SELECT outbox.discard_parked(%1$L, %2$L, %3$s); SELECT outbox.retry_parked(%1$L, %2$L);' END,
                          s.stream, s.durable, min(p.id) FILTER (WHERE p.attempts <> 0))
                   || ' -- A message that was parked under the policy skip is handled after later ones of its aggregate.'
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
            WHERE NOT p.waits GROUP BY s.id;
    END IF;
END $$;
CALL outbox.declare_reason('subscription_stopped', 'critical', found_by => 'outbox.subscription_findings',
    also_found_by => 'outbox.partition_findings',
    section => 'Consumer not connected', meaning => 'a subscription has no worker, role or connection, or it hangs',
    remedy => 'If the subscription does not recover, see the server log, and check that one of max_worker_processes '
              'is free.');
CALL outbox.declare_reason('consumer_in_use', 'critical', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a subscription waits for a NATS consumer that may be somebody else''s',
    remedy => 'Take the consumer over if nobody else needs it. A new service can choose another name.');
CALL outbox.declare_reason('subscription_standby', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a sidecar''s subscription waits while another database has its consumer',
    remedy => 'No action is needed if that is another sidecar of this source. Otherwise stop the consumer''s other '
              'user. Only a new service may take another name, because that handles the whole stream again.');
CALL outbox.declare_reason('subscription_denied', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Consumer not connected', meaning => 'NATS denies a subscription a permission',
    remedy => 'Permit the NATS user to publish to that subject. The warning ends when the next message is '
              'acknowledged.');
CALL outbox.declare_reason('subscription_paused', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Paused', meaning => 'a subscription is paused',
    remedy => 'Resume the subscription.');
CALL outbox.declare_reason('subscription_failing', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Handler fails', meaning => 'a handler fails, and is retried',
    remedy => 'Repair the handler, which is called again automatically. Its role sees the whole error in '
              'outbox.subscriptions.');
CALL outbox.declare_reason('subscription_late', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Subscription is late', meaning => 'a message is unhandled after outbox.lag_warning',
    remedy => 'Look for another reason in this list. If there is none, check that the consumer is not paused in '
              'NATS, and make the handler faster.');
CALL outbox.declare_reason('messages_parked', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Message parked', meaning => 'a subscription has parked messages',
    remedy => 'Repair the handler and retry the messages, or discard them.');
CALL outbox.declare_reason('subscription_blocked', 'critical', found_by => 'outbox.blocked_subscription_findings',
    section => 'Too many messages fail', meaning => 'so many messages fail that a subscription takes no new ones',
    remedy => 'Repair the handler, or what it depends on. Its role sees the whole error in outbox.subscriptions.');

-- ---- sql/install/consume/stream_consumers.sql

CREATE OR REPLACE FUNCTION outbox.stream_consumers(stream text)
RETURNS TABLE (durable text, filter text, backlog bigint, unacknowledged bigint, redelivered bigint,
               last_activity timestamptz, ack_floor bigint, error text)
LANGUAGE plpgsql VOLATILE SECURITY DEFINER ROWS 10 SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The name becomes a token of a subject of JetStream's API.
    IF stream IS NULL OR octet_length(convert_to(stream, 'UTF8')) NOT BETWEEN 1 AND 255
        OR stream COLLATE "C" ~ '[[:cntrl:] .*>]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('%L is not the name of a stream', stream),
            DETAIL = 'A name has 1 to 255 bytes, and no spaces, dots or wildcards.',
            HINT = 'outbox.stream_status lists the streams of this database.';
    END IF;
    -- NATS gives the names in pages, which overlap if a consumer is created between two of them.
    RETURN QUERY
        SELECT DISTINCT ON (c.durable COLLATE "C") c.durable, known.*, nullif(c.error, '')
        FROM outbox.ask_for_consumers(stream) c
        LEFT JOIN LATERAL (
            SELECT coalesce(nullif(btrim(c.filters), ''), '>'), c.undelivered, c.unacknowledged, c.redelivered,
                   to_timestamp(nullif(c.active_us, 0) / 1e6), c.ack_floor
        ) known ON c.error = ''
        ORDER BY c.durable COLLATE "C";
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'EXECUTE', 'stream_consumers', '1.4.0');

-- ---- sql/install/queue/handle.sql

CREATE FUNCTION outbox.may_handle(caller oid, role name) RETURNS boolean LANGUAGE sql STABLE
RETURN pg_catalog.pg_has_role(caller, pg_catalog.to_regrole(pg_catalog.quote_ident(role)), 'USAGE');
COMMENT ON FUNCTION outbox.may_handle IS 'whether the caller has the rights of a queue''s role; null if that has gone';
CREATE OR REPLACE FUNCTION outbox.own_queue(caller oid, queue text) RETURNS outbox.queue
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue;
BEGIN
    SELECT * INTO q FROM outbox.queue t WHERE t.name = queue COLLATE "C";
    IF queue IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'queue must not be null';
    ELSIF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('queue "%s" does not exist', queue),
            HINT = 'Create it with outbox.subscribe_queue().';
    ELSIF outbox.may_handle(caller, q.role) IS NOT TRUE THEN
        RAISE insufficient_privilege USING MESSAGE = format('queue "%s" belongs to another role', queue),
            HINT = 'Use its role, or change that with outbox.subscribe_queue().';
    END IF;
    RETURN q;
END $$;
CREATE OR REPLACE FUNCTION outbox.due_reads() RETURNS bigint LANGUAGE sql VOLATILE
RETURN pg_catalog.pg_stat_get_xact_blocks_fetched('outbox.queued_message_due'::text::regclass)
     + pg_catalog.pg_stat_get_xact_tuples_returned('outbox.queued_message_due'::text::regclass);
CREATE FUNCTION outbox.end_lapsed_lease(q outbox.queue, order_key bigint, id bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    lapsed record;
BEGIN
    SELECT m.subscription, m.attempts, m.last_error INTO lapsed FROM outbox.queued_message m
    WHERE m.order_key = order_key AND m.id = id;
    -- A first attempt parks nothing here, because another message of its batch may have ended the process.
    IF lapsed.attempts >= greatest(q.max_attempts, 2) THEN
        PERFORM outbox.fail_queued(order_key, id, outbox.lapsed_error(), NULL);
        RETURN false;
    ELSIF lapsed.last_error IS DISTINCT FROM outbox.overdue_error() THEN
        UPDATE outbox.queued_message m
        SET due_at = clock_timestamp() + interval '1 s', last_error = outbox.overdue_error()
        WHERE m.order_key = order_key AND m.id = id;
        RETURN false;
    END IF;
    PERFORM outbox.count_for_queue(lapsed.subscription, 'failed');
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.end_lapsed_lease IS
'part of outbox.receive(): whether a message whose lease has lapsed gets its next attempt now; if not, it is put off or
parked';
CREATE OR REPLACE FUNCTION outbox.lease_queued(
    q outbox.queue, batch_size integer, lease interval, INOUT place timestamptz, OUT messages outbox.message[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began timestamptz := clock_timestamp();
    due_messages CURSOR (since timestamptz) FOR
        SELECT m.ctid, m.order_key, m.id, m.stored_at, m.due_at, m.attempts, m.behind, m.leased, m.message
        FROM outbox.queued_message m
        WHERE m.queue = q.id AND m.due_at BETWEEN since AND began
          AND CASE WHEN m.behind THEN NOT outbox.queued_is_too_new(m.order_key, m.id, m.stored_at)
                   WHEN m.last_error IN (outbox.lapsed_error(), outbox.overdue_error())
                        AND m.attempts IN (2, q.max_attempts - 1)
                   THEN m.attempts + 1 <> ALL ((SELECT outbox.taken_turns(q))::integer[])
                   ELSE true END
        ORDER BY m.due_at FOR UPDATE SKIP LOCKED;
    next_place timestamptz := began - interval '100 ms';
    given outbox.message;
    given_rows tid[];
    given_bytes integer := 0;
BEGIN
    FOR due IN due_messages(place) LOOP
        next_place := least(next_place, due.due_at);
        IF due.behind OR due.attempts > 0 THEN
            CONTINUE WHEN due.behind AND NOT outbox.queued_is_first(due.order_key, due.id, due.stored_at);
            EXIT WHEN due.attempts > 0 AND given_rows IS NOT NULL;
            CONTINUE WHEN due.leased AND NOT outbox.end_lapsed_lease(q, due.order_key, due.id);
        END IF;
        given := due.message;
        given.attempt := due.attempts + 1;
        messages := messages || given;
        given_rows := given_rows || due.ctid;
        given_bytes := given_bytes + pg_column_size(given);
        EXIT WHEN due.attempts > 0 OR cardinality(given_rows) = batch_size OR given_bytes >= outbox.most_batch_bytes();
    END LOOP;
    place := next_place;
    IF given_rows IS NOT NULL THEN
        UPDATE outbox.queued_message m
        SET attempts = m.attempts + 1, leased = true, behind = false,
            due_at = clock_timestamp() + lease + outbox.back_off(m.attempts + 1),
            failed_at = CASE WHEN m.leased THEN began ELSE m.failed_at END,
            last_error = CASE WHEN m.last_error = outbox.overdue_error() THEN outbox.lapsed_error()
                              ELSE m.last_error END
        WHERE m.ctid = ANY (given_rows);
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.receive_for(caller oid, queue text, batch_size integer, lease interval)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
DECLARE
    q outbox.queue;
    is_testing boolean := outbox.queue_is_testing();
    began timestamptz := clock_timestamp();
    bookmark json;
    expiry timestamptz;
    reads bigint := outbox.due_reads();
    leased record;
    m outbox.message;
    ignored text;
BEGIN
    SELECT * INTO q FROM outbox.queue t
    WHERE t.name = queue COLLATE "C" AND outbox.may_handle(caller, t.role)
      AND NOT EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = t.name AND s.paused OFFSET 0);
    IF NOT FOUND THEN
        -- This fails, unless the queue is only paused.
        PERFORM outbox.own_queue(caller, queue);
    END IF;
    IF (batch_size BETWEEN 1 AND 1000 AND lease BETWEEN '0' AND '1 day') IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is null or out of its range',
            DETAIL = 'batch_size must be 1 to 1000, and lease 0 to 1 day.';
    ELSIF NOT is_testing AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE invalid_transaction_state USING MESSAGE = 'outbox.receive() needs a transaction of its own',
            DETAIL = 'A rollback would undo its count of attempts.',
            HINT = 'Commit first. In a test that is rolled back, use SET LOCAL outbox.queue_testing = on.';
    ELSIF q.id IS NULL OR NOT is_testing AND outbox.queue_hindrance() IS NOT NULL THEN
        RETURN;
    END IF;
    bookmark := nullif(current_setting('outbox_receive.bookmark_' || q.id::text, true), '');
    IF bookmark IS NOT NULL THEN
        expiry := bookmark ->> 1;
        IF expiry NOT BETWEEN began AND began + interval '10 s' THEN
            expiry := NULL;
        END IF;
    END IF;
    leased := outbox.lease_queued(
        q, batch_size, lease, CASE WHEN expiry IS NULL THEN '-infinity' ELSE (bookmark ->> 0)::timestamptz END);
    IF expiry IS NOT NULL OR outbox.due_reads() - reads > 200 + 4 * batch_size THEN
        -- The bookmark stays before the messages that may have been left out to wait for their turn.
        leased.place := coalesce((
            SELECT w.due_at FROM outbox.queued_message w
            WHERE w.queue = q.id AND w.attempts IN (2, q.max_attempts - 1)
              AND w.last_error IN (outbox.lapsed_error(), outbox.overdue_error())
              AND w.due_at <= leased.place
              AND w.due_at >= CASE WHEN expiry IS NULL THEN '-infinity' ELSE (bookmark ->> 0)::timestamptz END
            ORDER BY w.due_at LIMIT 1), leased.place);
        expiry := coalesce(expiry, began + least(100 * (clock_timestamp() - began), '10 s'));
        ignored := set_config('outbox_receive.bookmark_' || q.id::text,
                              json_build_array(leased.place, expiry)::text, false);
    END IF;
    IF NOT is_testing AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        -- A crash of the server would lose the count of an attempt that has caused it. So the attempts that can follow
        -- a crash are flushed: a session's first one, and each repeated one.
        IF (leased.messages[1]).attempt > 1
            OR leased.messages IS NOT NULL AND current_setting('outbox_receive.has_leased', true) IS DISTINCT FROM 'on'
        THEN
            ignored := set_config('synchronous_commit', 'local', true)
                    || set_config('outbox_receive.has_leased', 'on', false);
        ELSE
            ignored := set_config('synchronous_commit', 'off', true);
        END IF;
        ignored := set_config('outbox_receive.called', 'on', true);
        IF leased.messages IS NOT NULL AND (began - q.received_at BETWEEN '0' AND '5 s') IS NOT TRUE THEN
            UPDATE outbox.queue t SET received_at = began
            WHERE t.id = (SELECT o.id FROM outbox.queue o WHERE o.id = q.id FOR NO KEY UPDATE SKIP LOCKED);
        END IF;
    END IF;
    FOREACH m IN ARRAY coalesce(leased.messages, '{}') LOOP
        RETURN NEXT m;
    END LOOP;
END $$;
CREATE OR REPLACE FUNCTION outbox.take_for(caller oid, queue text, event_id uuid) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    taken record;
    successor bigint;
BEGIN
    -- The subquery runs first, so the queue is locked before the message.
    DELETE FROM outbox.queued_message m
    WHERE m.event_id = event_id AND m.leased AND NOT m.behind AND m.queue = (
        SELECT q.id FROM outbox.queue q
        WHERE q.name = queue COLLATE "C"
          AND CASE WHEN outbox.may_handle(caller, q.role)
                        AND current_setting('outbox_receive.called', true) IS DISTINCT FROM 'on'
                   THEN pg_advisory_xact_lock_shared(outbox.queue_lock_key(q.id)) IS NOT NULL END)
    RETURNING m.order_key, m.id, CASE WHEN m.attempts = 1 THEN m.due_at END AS lease_end,
              outbox.count_for_queue(m.subscription, 'applied')
    INTO taken;
    IF NOT FOUND THEN
        PERFORM outbox.own_queue(caller, queue);
        IF event_id IS NULL THEN
            RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
        ELSIF current_setting('outbox_receive.called', true) = 'on' THEN
            RAISE invalid_transaction_state
                USING MESSAGE = 'outbox.take() cannot run in the transaction of outbox.receive()',
                DETAIL = 'A rollback would undo the count of attempts.', HINT = 'Commit after outbox.receive().';
        END IF;
        RAISE SQLSTATE 'OBQ01' USING MESSAGE = format('event %s cannot be taken from queue "%s"', event_id, queue),
            DETAIL = 'It is already handled, parked or removed, or it was not received.',
            HINT = 'Roll back, and go on with the next message.';
    END IF;
    -- This is a statement of its own, because the DELETE may have waited since it took its snapshot.
    SELECT m.id INTO successor FROM outbox.queued_message m WHERE m.order_key = taken.order_key AND m.id > taken.id
    ORDER BY m.id LIMIT 1;
    IF FOUND THEN
        UPDATE outbox.queued_message m
        SET behind = false, leased = m.leased AND taken.lease_end IS NOT NULL,
            due_at = greatest(clock_timestamp(), CASE WHEN m.leased THEN taken.lease_end END)
        WHERE m.order_key = taken.order_key AND m.id = successor;
    END IF;
END $$;

-- ---- sql/install/queue/batches.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', unnest('{receive_many, take_many}'::name[]), '1.7.0';

-- ---- sql/install/queue/snooze.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'EXECUTE', 'snooze_message', '1.8.0');

-- ---- sql/install/queue/listen.sql

CREATE OR REPLACE FUNCTION outbox.listen_for(caller oid, queue text, pid bigint) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    channel text := outbox.queue_channel(q.name);
BEGIN
    IF pid IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'pid must not be null',
            HINT = 'Pass the process id that your driver got when it connected.';
    ELSIF pid <> pg_backend_pid() OR pg_is_in_recovery() OR NOT outbox.may_notify() THEN
        RETURN NULL;
    END IF;
    PERFORM set_config(timeout, '30s', false)
    FROM unnest('{idle_session_timeout, idle_in_transaction_session_timeout, tcp_user_timeout}'::text[]) timeout;
    PERFORM pg_advisory_lock_shared(outbox.listener_lock_key(q.name));
    EXECUTE format('LISTEN %I', channel);
    RETURN channel;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'listen', '1.7.0');

-- ---- sql/install/queue/fill.sql

CREATE OR REPLACE FUNCTION outbox.room_in_queue(queue text, may_wait boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := (SELECT t FROM outbox.queue t WHERE t.name = queue COLLATE "C");
    r outbox.queue_room;
    began timestamptz;
BEGIN
    LOOP
        SELECT * INTO r FROM outbox.queue_room t WHERE t.queue = q.id FOR UPDATE;
        EXIT WHEN FOUND;
        INSERT INTO outbox.queue_room (queue) VALUES (q.id) ON CONFLICT DO NOTHING;
    END LOOP;
    IF r.room > 0 THEN
        RETURN r.room;
    END IF;
    began := clock_timestamp();
    IF may_wait AND began - r.counted_at BETWEEN '0' AND (
        CASE WHEN q.received_at > r.counted_at - interval '1 min' THEN least(100 * r.count_took, '1 min')
             ELSE '1 min' END)
    THEN
        UPDATE outbox.queue_room t SET full_since = began WHERE t.queue = q.id AND t.full_since IS NULL;
        RETURN 0;
    END IF;
    SELECT greatest(q.max_waiting - count(*), 0) INTO r.room FROM outbox.queued_message m WHERE m.queue = q.id;
    UPDATE outbox.queue_room t
    SET room = r.room, counted_at = CASE WHEN r.room <= q.max_waiting / 10 THEN clock_timestamp() END,
        count_took = clock_timestamp() - began, full_since = CASE WHEN r.room = 0 THEN coalesce(t.full_since, began) END
    WHERE t.queue = q.id;
    RETURN r.room;
END $$;
CREATE FUNCTION outbox.store_lone_message(
    queue integer, subscription integer, inbox text, m outbox.message, nats_time timestamptz)
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    order_key bigint := outbox.order_key(queue, m);
    moment timestamptz;
    stored integer;
BEGIN
    UPDATE outbox.queue_room r SET room = r.room - 1 WHERE r.queue = queue AND r.room > 0;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF EXISTS (SELECT FROM outbox.queued_message o WHERE o.order_key = order_key)
        OR EXISTS (SELECT FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = m.event_id)
    THEN
        stored := NULL;
    ELSIF NOT outbox.inbox_accept(inbox, m.event_id) THEN
        stored := 0;
    ELSE
        moment := clock_timestamp();
        INSERT INTO outbox.queued_message (
            id, order_key, taken_at, stored_at, due_at, event_id, queue, subscription, message)
        VALUES (nextval('outbox.parked_message_id_seq'), order_key, moment - greatest(nats_time - m.published_at, '0'),
                moment, moment, m.event_id, queue, subscription, m);
        RETURN 1;
    END IF;
    UPDATE outbox.queue_room r SET room = r.room + 1 WHERE r.queue = queue;
    RETURN stored;
END $$;
COMMENT ON FUNCTION outbox.store_lone_message IS
'does the work of outbox.room_in_queue() and outbox.fill_queue() for one message. It returns null and leaves that work
to them if the queue holds that event or its aggregate, or if its room is used up';
CREATE OR REPLACE FUNCTION outbox.fill_queue(subscription integer, messages outbox.message[], nats_time timestamptz)
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
#variable_conflict use_variable
DECLARE
    queue integer;
    inbox text;
    is_history boolean;
    is_new boolean[];
    new_messages outbox.message[];
    stored integer;
BEGIN
    SELECT q.id, outbox.inbox_of(s), s.inbox IS NOT NULL INTO STRICT queue, inbox, is_history
    FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable WHERE s.id = subscription;
    IF is_history THEN
        subscription := queue;
        messages := outbox.as_live_messages(queue, messages);
    END IF;
    IF cardinality(messages) = 1 THEN
        stored := outbox.store_lone_message(queue, subscription, inbox, messages[1], nats_time);
        IF stored IS NOT NULL THEN
            RETURN stored;
        END IF;
    END IF;
    is_new := outbox.inbox_accept_many(inbox, ARRAY(SELECT u.event_id FROM unnest(messages) u));
    -- The inbox may have forgotten an event that is still stored.
    new_messages := ARRAY(
        SELECT u.m FROM (SELECT unnest(messages) AS m, unnest(is_new) AS is_new) u
        WHERE u.is_new AND NOT EXISTS (
            SELECT FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = (u.m).event_id OFFSET 0));
    PERFORM outbox.store_messages(queue, subscription, new_messages, nats_time);
    stored := cardinality(new_messages);
    UPDATE outbox.queue_room r SET room = r.room - stored WHERE r.queue = queue;
    RETURN stored;
END $$;

-- ---- sql/install/queue/subscribe.sql

CREATE OR REPLACE FUNCTION outbox.change_queue_subject(q outbox.queue, subject text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    changed integer[];
BEGIN
    WITH updated AS (
        UPDATE outbox.subscription s
        SET subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject), revision = s.revision + 1
        WHERE s.durable = q.name AND s.inbox IS NULL
          AND s.subject <> coalesce(outbox.partition_filter(subject, s.route, s.stream), subject)
        RETURNING s.id
    )
    SELECT array_agg(u.id) INTO changed FROM updated u;
    IF changed IS NULL THEN
        RETURN;
    END IF;
    -- Messages that another filter no longer lets through are not missed.
    UPDATE outbox.subscription_position p SET open = '{}' WHERE p.subscription = ANY (changed);
    RAISE NOTICE 'the new subject of queue "%" applies from its present position on', q.name
        USING DETAIL = 'Stored messages stay. The position is that of the last message that the queue has received, '
                       'or its start if there was none.',
        HINT = 'To get earlier events, have their publisher replay them, because a rewind would repeat all effects. '
               'See docs/replay.md, "A consumer needs old events again".';
    PERFORM outbox.announce_queue(s.route, subject, false) FROM outbox.subscription s WHERE s.id = q.id;
END $$;
CREATE OR REPLACE FUNCTION outbox.change_queue(
    caller oid, q outbox.queue, stream text, role name, subject text, partitions integer, max_attempts integer,
    max_waiting bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    was record;
BEGIN
    SELECT min(coalesce(s.route, s.stream)) AS stream, count(*) AS partitions INTO was
    FROM outbox.subscription s WHERE s.durable = q.name AND s.inbox IS NULL;
    IF NOT outbox.owns_subscription(caller, q.role) THEN
        RAISE insufficient_privilege USING MESSAGE = format('queue "%s" belongs to another role', q.name),
            HINT = 'Use its role. If that was renamed, a superuser must repeat this call with the new name as role.';
    ELSIF was.stream <> stream COLLATE "C" THEN
        RAISE duplicate_object USING MESSAGE = format('queue "%s" already reads stream "%s"', q.name, was.stream),
            HINT = 'A queue reads one stream. Choose another name: that queue has its own inbox, so events that are in '
                   'both streams are handled twice.';
    ELSIF was.partitions <> partitions THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot change the number of a queue''s partitions',
            DETAIL = format('Queue "%s" has %s.', q.name, was.partitions),
            HINT = 'Once the route has changed and the queue has caught up, call outbox.unsubscribe(), and create it '
                   'again without from_now. See docs/streams.md, "Subscribing to partitions".';
    END IF;
    PERFORM outbox.change_queue_subject(q, subject) WHERE subject IS NOT NULL;
    IF role <> q.role OR max_attempts <> q.max_attempts OR max_waiting <> q.max_waiting THEN
        UPDATE outbox.subscription s
        SET run_as = coalesce(role, s.run_as), max_attempts = coalesce(max_attempts, s.max_attempts)
        WHERE s.durable = q.name;
        UPDATE outbox.queue t
        SET role = coalesce(role, t.role), max_attempts = coalesce(max_attempts, t.max_attempts),
            max_waiting = coalesce(max_waiting, t.max_waiting)
        WHERE t.id = q.id;
        UPDATE outbox.queue_room r SET room = 0, counted_at = NULL WHERE r.queue = q.id;
        PERFORM outbox.tell_consumers(true);
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.drop_queue(queue integer, own integer[], forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    name text := (SELECT q.name FROM outbox.queue q WHERE q.id = queue);
BEGIN
    PERFORM outbox.lock_rebuild(queue);
    -- This waits for outbox.put_message().
    PERFORM FROM outbox.queue_room r WHERE r.queue = queue FOR UPDATE;
    PERFORM outbox.drop_history(queue);
    IF EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = name COLLATE "C" AND s.id <> ALL (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot unsubscribe one partition of a queue',
            HINT = 'Name the queue''s live stream, without the partition''s number.';
    END IF;
    PERFORM outbox.check_queue_is_empty(queue) WHERE forget IS NOT TRUE;
    PERFORM outbox.empty_queue(queue);
    DELETE FROM outbox.queue_room r WHERE r.queue = queue;
    DELETE FROM outbox.queue_rebuild r WHERE r.queue = queue;
    DELETE FROM outbox.queue q WHERE q.id = queue;
END $$;

-- ---- sql/install/queue/failing.sql

CALL outbox.copy_comments('outbox.parked_messages', 'outbox.failing_messages');
COMMENT ON COLUMN outbox.failing_messages.id IS
'the id that the message has in outbox.parked_messages once it is parked';
COMMENT ON COLUMN outbox.failing_messages.attempts IS 'the attempts so far, including one that is running';
COMMENT ON COLUMN outbox.failing_messages.error_code IS '38000, or null if the message is snoozed';
COMMENT ON COLUMN outbox.failing_messages.last_error IS
'text of the last failure, or null if the message is snoozed; a monitor sees only its place';
COMMENT ON COLUMN outbox.failing_messages.parked_at IS 'always null';
COMMENT ON COLUMN outbox.failing_messages.retry IS 'always false';
COMMENT ON COLUMN outbox.failing_messages.next_attempt_at IS
'when outbox.receive() can return the message again; null while an attempt is running';
CALL outbox.copy_comments('outbox.failing_messages', 'outbox.own_failing_messages');
CREATE FUNCTION outbox.try_lock_queue(caller oid, queue text, event_id uuid) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    is_operator boolean := has_function_privilege(caller, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE');
    q outbox.queue;
BEGIN
    SELECT * INTO q FROM outbox.queue t
    WHERE t.name = queue COLLATE "C" AND (is_operator OR outbox.owns_subscription(caller, t.role));
    IF NOT FOUND THEN
        q := outbox.own_queue(caller, queue);
    END IF;
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
    END IF;
    RETURN CASE WHEN pg_try_advisory_xact_lock_shared(outbox.queue_lock_key(q.id)) THEN q.id END;
END $$;
COMMENT ON FUNCTION outbox.try_lock_queue IS
'checks a call that parks or discards a message, and returns the id of its locked queue; null if it would have to wait';
CREATE OR REPLACE FUNCTION outbox.park_message_for(caller oid, queue text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    queue_id integer := outbox.try_lock_queue(caller, queue, event_id);
    now timestamptz := clock_timestamp();
    chosen record;
BEGIN
    SELECT m.order_key, m.id, m.subscription, lease.has_lapsed INTO chosen
    FROM outbox.queued_message m, LATERAL (
        SELECT m.leased AND (m.due_at <= now OR m.last_error = outbox.overdue_error())) lease (has_lapsed)
    WHERE m.queue = queue_id AND m.event_id = event_id AND NOT m.parked
      AND (m.failed_at IS NOT NULL OR lease.has_lapsed)
    FOR UPDATE OF m SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE outbox.queued_message m
    SET parked = true, leased = false, due_at = NULL, failed_at = now,
        last_error = CASE WHEN chosen.has_lapsed THEN outbox.overdue_error()
                          ELSE coalesce(m.last_error, outbox.snoozed_error()) END
    WHERE m.order_key = chosen.order_key AND m.id = chosen.id;
    PERFORM outbox.count_for_queue(chosen.subscription, CASE WHEN chosen.has_lapsed THEN 'parked' ELSE 'set aside' END);
    RETURN true;
END $$;
CREATE FUNCTION outbox.discard_message_for(caller oid, queue text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    queue_id integer := outbox.try_lock_queue(caller, queue, event_id);
    chosen record;
BEGIN
    SELECT m.order_key, m.id INTO chosen FROM outbox.queued_message m
    WHERE m.queue = queue_id AND m.event_id = event_id AND NOT m.parked AND m.failed_at IS NOT NULL
    FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RETURN outbox.remove_queued(queue_id, chosen.order_key, ARRAY[chosen.id]) > 0;
END $$;
COMMENT ON FUNCTION outbox.discard_message_for IS
'what outbox.discard_message() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.discard_message(queue text, event_id uuid) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.discard_message IS
'removes a message of a queue that has failed or is snoozed, and returns whether it did. The later messages of its
aggregate go on. It never waits for a handler';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'SELECT', 'own_failing_messages', '1.7.0'), ('reader', 'SELECT', 'failing_messages', '1.7.0'),
       ('consumer', 'EXECUTE', 'park_message', '1.7.0'), ('operator', 'EXECUTE', 'park_message', '1.7.0'),
       ('consumer', 'EXECUTE', 'discard_message', '2.0.0'), ('operator', 'EXECUTE', 'discard_message', '2.0.0');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'failing_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
      attempts, error_code, last_error, parked_at, retry, next_attempt_at}', '1.7.0');

-- ---- sql/install/queue/extension.sql

CALL outbox.fix_settings('outbox.subscribe_queue_for');
CREATE OR REPLACE FUNCTION outbox.check_queue_place() RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_source) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'a sidecar has no queues of its own',
            HINT = 'Call outbox.subscribe_queue() on the source. The sidecar then fills that queue.';
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe_queue, receive, take, give_back, put_message, erase_received}'::name[]), '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase_received', '1.6.0');

-- ---- sql/install/queue/attempts.sql

CREATE FUNCTION outbox.attempt_lock_key(attempt_key bigint) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN attempt_key # x'6F7574626F786174'::bigint;
COMMENT ON FUNCTION outbox.attempt_lock_key IS 'the key of the advisory lock that an attempt holds';
CREATE FUNCTION outbox.refuse_commit() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE invalid_transaction_termination USING MESSAGE = 'a handler of outbox must not commit',
        DETAIL = 'The transaction was rolled back, and its messages stay in their queue.',
        HINT = 'Let the handler return. Whoever has called outbox.begin_attempt() runs CLOSE outbox_seal, and commits.';
END $$;
COMMENT ON FUNCTION outbox.refuse_commit IS 'part of outbox.begin_attempt(): the query of its seal, which always fails';
CREATE FUNCTION outbox.begin_attempt(
    queue text, event_ids uuid[], attempt_key bigint, traceparent text DEFAULT NULL, seal boolean DEFAULT true)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    ignored boolean;
BEGIN
    IF pg_try_advisory_xact_lock(outbox.attempt_lock_key(attempt_key)) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'attempt_key is null, or another attempt has it',
            HINT = 'Choose 64 random bits for each attempt.';
    ELSIF cardinality(event_ids) = 1 AND event_ids[1] IS NOT NULL THEN
        ignored := outbox.take(queue, event_ids[1]) IS NULL;
    ELSE
        PERFORM outbox.take_many(queue, event_ids);
    END IF;
    IF traceparent IS NOT NULL THEN
        IF traceparent COLLATE "C" ~ '^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$'
            AND traceparent COLLATE "C" !~ '-0{16,}-'
        THEN
            ignored := set_config('outbox.traceparent', traceparent, true) IS NULL;
        END IF;
    END IF;
    IF seal IS NOT FALSE THEN
        EXECUTE 'DECLARE outbox_seal CURSOR WITH HOLD FOR SELECT outbox.refuse_commit()';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.begin_attempt IS
'takes received messages, marks the transaction with a key, and seals it against a COMMIT of the handler. Call it first
in the transaction that does the work. It waits at most a second for a lock';
CREATE FUNCTION outbox.give_back_many(queue text, messages text) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' AS $$
DECLARE
    parsed jsonb;
    m record;
    is_back boolean;
    total integer := 0;
BEGIN
    BEGIN
        parsed := messages::jsonb;
    EXCEPTION WHEN untranslatable_character OR invalid_text_representation THEN
        -- An escaped backslash is spelled out first, so that it cannot begin another escape.
        parsed := regexp_replace(replace(messages COLLATE "C", E'\\\\', E'\\u005c'),
                                 E'\\\\u(0000|00[89a-f].|0[1-9a-f]..|[1-9a-f]...)', chr(63), 'gi')::jsonb;
    END;
    IF jsonb_typeof(parsed) IS DISTINCT FROM 'array' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'messages must be a JSON array of objects';
    END IF;
    FOR m IN
        SELECT r.*, r.wait_ms * interval '1 ms' AS wait
        FROM jsonb_to_recordset(parsed) r (event_id uuid, attempt integer, outcome text, error text, wait_ms float8)
    LOOP
        IF m.outcome = 'snooze' THEN
            is_back := outbox.snooze_message(queue, m.event_id, m.attempt, m.wait);
        ELSIF m.outcome = 'release' THEN
            is_back := outbox.give_back(queue, m.event_id, m.attempt, NULL, m.wait);
        ELSIF m.outcome IN ('retry', 'park') AND m.error IS NOT NULL THEN
            is_back := outbox.give_back(
                queue, m.event_id, m.attempt, m.error, CASE m.outcome WHEN 'retry' THEN m.wait END);
        ELSE
            RAISE invalid_parameter_value USING MESSAGE = format('event %s has an invalid outcome', m.event_id),
                DETAIL = 'It must be "release" or "snooze", or else "retry" or "park" with an error.';
        END IF;
        IF is_back AND m.outcome = 'park' THEN
            PERFORM outbox.park_message(queue, m.event_id);
        END IF;
        total := total + is_back::integer;
    END LOOP;
    RETURN total;
END $$;
COMMENT ON FUNCTION outbox.give_back_many IS
'gives received messages back, each with its outcome, and returns how many were still there to be given back. Call it
after the rollback. It waits at most 200 ms for a lock';
CREATE FUNCTION outbox.running_attempts(attempt_keys bigint[])
RETURNS TABLE (attempt_key bigint, pid integer, idle_ms bigint)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    role text := current_setting('role');
    lock_keys bigint[] := ARRAY(SELECT outbox.attempt_lock_key(k) FROM unnest(attempt_keys) k);
BEGIN
    PERFORM set_config('role', 'none', true), pg_stat_clear_snapshot();
    RETURN QUERY
        SELECT k.attempt_key, l.pid,
               CASE WHEN a.state LIKE 'idle%'
                    THEN 1000 * extract(epoch FROM clock_timestamp() - a.state_change) ELSE 0 END::bigint
        FROM unnest(attempt_keys, lock_keys) k (attempt_key, lock_key)
        JOIN pg_locks l ON (l.classid::bigint << 32 | l.objid::bigint) = k.lock_key
        JOIN pg_stat_activity a ON a.pid = l.pid
        WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted AND a.datname = current_database();
    PERFORM set_config('role', role, true);
END $$;
COMMENT ON FUNCTION outbox.running_attempts IS
'returns those of these attempts whose transactions last, and for how long each has been waiting for its client';
CREATE FUNCTION outbox.terminate_attempts(attempt_keys bigint[]) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    role text := current_setting('role');
    pids integer[] := ARRAY(SELECT DISTINCT a.pid FROM outbox.running_attempts(attempt_keys) a);
    total integer;
BEGIN
    PERFORM set_config('role', 'none', true);
    SELECT count(*) FILTER (WHERE pg_terminate_backend(pid)) INTO total FROM unnest(pids) pid;
    PERFORM set_config('role', role, true);
    RETURN total;
END $$;
COMMENT ON FUNCTION outbox.terminate_attempts IS
'tells the sessions of these attempts to end, even during a statement, and returns their number. It does not wait';
CREATE FUNCTION outbox.may_listen() RETURNS boolean LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lacking text;
BEGIN
    SELECT string_agg(format('outbox.%s()', p.proname), ', ' ORDER BY p.proname) INTO lacking FROM pg_proc p
    WHERE p.pronamespace = 'outbox'::regnamespace AND NOT has_function_privilege(p.oid, 'EXECUTE')
      AND p.proname = ANY ('{receive, receive_many, begin_attempt, attempt_lock_key, refuse_commit, take, take_many,
                             give_back_many, give_back, snooze_message, park_message, running_attempts,
                             terminate_attempts}'::name[]);
    IF lacking IS NOT NULL THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for functions that a worker needs',
            DETAIL = format('Role "%s" may not execute %s.', CURRENT_USER, lacking),
            HINT = format('As an administrator, run SELECT outbox.grant_consumer(%L);', CURRENT_USER);
    END IF;
    RETURN has_function_privilege('outbox.listen(text, bigint)', 'EXECUTE')
       AND (SELECT r.rolconnlimit < 0 FROM pg_roles r WHERE r.rolname = SESSION_USER)
       AND (SELECT d.datconnlimit < 0 FROM pg_database d WHERE d.datname = current_database());
END $$;
COMMENT ON FUNCTION outbox.may_listen IS
'returns whether a library may open a connection for outbox.listen() unasked. It may not if the role lacks that
function, or if the login or the database has a limit of connections. It fails if the role lacks another function that
a worker needs';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', function, '2.0.0'
FROM unnest('{attempt_lock_key, refuse_commit, begin_attempt, give_back_many, running_attempts, terminate_attempts,
              may_listen}'::name[]) function;

-- ---- sql/install/queue/health.sql

CREATE OR REPLACE FUNCTION outbox.queue_failure_findings(s outbox.subscription, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A handler's error may quote the message, so monitors get only its place.
    RETURN QUERY
        SELECT 'subscription_failing',
               format('queue %s/%s has messages waiting for another attempt: %s; last error at sequence %s, '
                      'event %s', s.stream, s.durable, outbox.capped(count(*)), (array_agg(f.stream_sequence))[1],
                      (array_agg(f.event_id))[1]),
               format('List them with SELECT event_id, attempts, last_error FROM outbox.failing_messages '
                      'WHERE (stream, durable) = (%1$L, %2$L); the queue''s role reads outbox.own_failing_messages '
                      'instead, which has the whole errors. Repair the handler; the messages are retried by '
                      'themselves. To park the named event until you retry or discard it, run '
                      'SELECT outbox.park_message(%2$L, %3$L);', s.stream, s.durable, (array_agg(f.event_id))[1])
        FROM (SELECT m.stream_sequence, m.event_id FROM outbox.queued_failing m WHERE m.subscription = s.id
              ORDER BY m.failed_at DESC LIMIT 1000) f
        HAVING count(*) > 0;
    RETURN QUERY
        SELECT 'messages_parked',
               format('queue %s/%s has parked messages: %s%s', s.stream, s.durable, outbox.capped(count(*)), (
                   SELECT string_agg(format('; %s waits for event %s', coalesce(
                              'aggregate ' || (h.message).aggregate_type || ' ' || (h.message).aggregate_id,
                              'subject ' || (h.message).subject), h.event_id), '' ORDER BY h.failed_at)
                   FROM (SELECT o.message, o.event_id, o.failed_at FROM outbox.queued_message o
                         WHERE o.subscription = s.id AND o.parked AND o.failed_at IS NOT NULL
                         ORDER BY o.failed_at LIMIT 5) h)),
               format(CASE WHEN NOT bool_or(p.has_failed)
                      THEN 'They only waited behind another message. Run SELECT outbox.retry_parked(%1$L, %2$L);'
                      ELSE 'List them with SELECT id, event_id, last_error FROM outbox.parked_messages '
                           'WHERE (stream, durable) = (%1$L, %2$L); repair the handler, and run '
                           'SELECT outbox.retry_parked(%1$L, %2$L); to give up a failed one instead, run '
                           'SELECT outbox.discard_parked(%1$L, %2$L, %3$s); SELECT outbox.retry_parked(%1$L, %2$L);'
                      END,
                      s.stream, s.durable, min(p.id) FILTER (WHERE p.has_failed))
        FROM (SELECT m.id, m.has_failed FROM outbox.queued_message first, LATERAL (
                  SELECT o.id, o.last_error IS NOT NULL AS has_failed FROM outbox.queued_message o
                  WHERE o.order_key = first.order_key OFFSET 0) m
              WHERE first.subscription = s.id AND first.parked AND first.failed_at IS NOT NULL LIMIT 1000) p
        HAVING count(*) > 0;
END $$;
CALL outbox.declare_reason('queue_unattended', 'critical', found_by => 'outbox.queue_findings',
    section => 'Queue is not handled', meaning => 'a queue has due messages that no handler receives',
    remedy => 'Start the handlers of this queue, and look for errors in their logs.');
CALL outbox.declare_reason('queue_full', 'warning', found_by => 'outbox.queue_findings',
    section => 'Queue is full', meaning => 'a queue has max_waiting messages, so new ones stay in the stream',
    remedy => 'Start more handlers, or raise the queue''s max_waiting.');

-- ---- sql/install/queue/rebuild.sql

CREATE FUNCTION outbox.rebuild_stage(s outbox.subscription) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN $1.inbox IS NOT NULL THEN 'history'
                WHEN r.held_at IS NOT NULL THEN 'held'
                WHEN r.prefix IS NOT NULL AND $1.from_time IS NOT NULL THEN 'rebuilt' END
    FROM outbox.queue q JOIN outbox.queue_rebuild r ON r.queue = q.id WHERE q.name = $1.durable
$$;
COMMENT ON FUNCTION outbox.rebuild_stage IS 'what a rebuild asks of a subscription''s worker; null if nothing';
CREATE FUNCTION outbox.lock_rebuild(queue integer) RETURNS outbox.queue_rebuild
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT FROM outbox.subscription s WHERE s.durable = (SELECT q.name FROM outbox.queue q WHERE q.id = $1)
    ORDER BY s.id FOR UPDATE;
    SELECT * FROM outbox.queue_rebuild r WHERE r.queue = $1 FOR UPDATE;
$$;
COMMENT ON FUNCTION outbox.lock_rebuild IS 'locks the subscriptions of a queue, and returns its rebuild, if any';
CREATE FUNCTION outbox.drop_history(queue integer) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    history integer;
BEGIN
    DELETE FROM outbox.subscription s USING outbox.queue q
    WHERE q.id = queue AND s.durable = q.name AND s.inbox IS NOT NULL RETURNING s.id INTO history;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = history;
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = history;
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = history;
    RETURN history IS NOT NULL;
END $$;
COMMENT ON FUNCTION outbox.drop_history IS
'removes the subscription by which a queue reads its history, and returns whether there was one';
CREATE FUNCTION outbox.hold_queue_for(
    caller oid, stream text, durable text, role name, subject text, partitions integer, max_attempts integer,
    max_waiting bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := (SELECT t FROM outbox.queue t WHERE t.name = durable COLLATE "C");
    owner name := coalesce(role, q.role, pg_get_userbyid(caller));
BEGIN
    IF q.id IS NULL AND role IS NULL
        AND NOT has_function_privilege(caller, 'outbox.take(text, uuid)', 'EXECUTE')
    THEN
        RAISE undefined_object USING MESSAGE = format('there is no queue "%s"', durable),
            HINT = 'To create it, pass the role of its handlers.';
    END IF;
    IF max_attempts <> q.max_attempts OR max_waiting <> q.max_waiting OR EXISTS (
        SELECT FROM outbox.subscription s
        WHERE s.durable = q.name AND s.inbox IS NULL
          AND s.subject <> coalesce(outbox.partition_filter(subject, s.route, s.stream), subject))
    THEN
        RAISE invalid_parameter_value USING MESSAGE = format('queue "%s" exists with other options', durable),
            HINT = 'Leave them out, or let its role change them with outbox.subscribe_queue().';
    END IF;
    -- An operator may hold the queues of all roles, but must not give an existing one to another role.
    IF has_function_privilege(caller, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE')
        AND owner = coalesce(q.role, owner)
    THEN
        caller := to_regrole(quote_ident(current_user));
    END IF;
    PERFORM outbox.subscribe_queue_for(
        caller, stream, durable, CASE WHEN q.id IS NULL THEN owner ELSE role END, subject, true, partitions,
        max_attempts, max_waiting);
    SELECT * INTO STRICT q FROM outbox.queue t WHERE t.name = durable COLLATE "C";
    PERFORM outbox.lock_rebuild(q.id);
    INSERT INTO outbox.queue_rebuild AS r (queue, held_at) VALUES (q.id, clock_timestamp())
    ON CONFLICT (queue) DO UPDATE SET held_at = coalesce(r.held_at, EXCLUDED.held_at);
    IF outbox.drop_history(q.id) THEN
        UPDATE outbox.queue_rebuild r SET failure = 'outbox.hold_queue() has cancelled the rebuild'
        WHERE r.queue = q.id;
    END IF;
    UPDATE outbox.subscription s SET revision = s.revision + 1 WHERE s.durable = q.name;
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.hold_queue_for IS 'what outbox.hold_queue() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.replay_covers(live outbox.subscription, subject text, aggregate_type text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ($2 IS NULL OR $2 = $1.subject OR $2 LIKE '%>' AND $1.subject ^@ rtrim($2, '>')
            OR $1.subject IN ('', '>') AND $2 ~ '^[^.]*[.]>$' AND NOT EXISTS (
                SELECT FROM outbox.routing r
                WHERE (r.subject_template ^@ rtrim($2, '>') COLLATE "default")
                      <> (r.stream = coalesce($1.route, $1.stream) COLLATE "default")))
       AND ($3 IS NULL OR $3 = ANY ((string_to_array($1.subject, '.'))[2:64])
            OR ARRAY[$3] = ARRAY(SELECT r.aggregate_type::text COLLATE "default" FROM outbox.routing r
                                 WHERE r.stream = coalesce($1.route, $1.stream) COLLATE "default"))
$$;
COMMENT ON FUNCTION outbox.replay_covers IS 'whether the filters of a replay let all events of a queue through';
CREATE FUNCTION outbox.check_history(
    live outbox.subscription, held_at timestamptz, stream text, prefix text, partial boolean, replay_is_done boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    latest record;
    job record;
    flaw text;
BEGIN
    SELECT r.*, bool_or(r.state IN ('queued', 'running')) OVER () AS any_runs,
           first_value(r.source IN ('archive', 'clickhouse') AND r.state = 'done' AND r.done > 0
                       AND num_nonnulls(r.from_time, r.aggregate_id, r.event_type) = 0
                       AND r.target_prefix IS NOT DISTINCT FROM prefix COLLATE "C"
                       AND outbox.replay_covers(live, r.subject, r.aggregate_type))
               OVER (ORDER BY r.requested_at) AS follows_archive
    INTO latest
    FROM outbox.replays r WHERE r.target_stream = stream COLLATE "C" ORDER BY r.requested_at DESC LIMIT 1;
    IF NOT FOUND AND replay_is_done IS NOT TRUE THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('this database has not replayed into stream "%s"', stream),
            DETAIL = 'The queue would go live on whatever that stream has by now.',
            HINT = 'If another database has replayed all its events after the hold, and its outbox.replays shows done, '
                   'pass replay_is_done => true.';
    END IF;
    SELECT * INTO job FROM jsonb_to_record(outbox.recorded_replay(latest.batch_id)) j (
        has_end boolean, lacks_oldest boolean, unsure_from timestamptz);
    flaw := CASE
        WHEN latest.batch_id IS NULL THEN NULL
        WHEN latest.any_runs THEN 'A replay into it is not done yet.'
        WHEN latest.state <> 'done' THEN format('The last replay into it is %s.', latest.state)
        WHEN job.has_end THEN 'The last replay into it has an end, so later events may be missing.'
        WHEN latest.requested_at < held_at OR latest.source IN ('archive', 'clickhouse')
        THEN 'The last replay into it ends before the hold, so events in between would be missing.'
        WHEN latest.target_prefix IS DISTINCT FROM prefix COLLATE "C"
        THEN format('The last replay into it has the target_prefix %L.', latest.target_prefix)
        WHEN latest.done = 0 THEN 'The last replay into it has sent no event.'
        WHEN num_nonnulls(latest.aggregate_id, latest.event_type) > 0
             OR EXISTS (SELECT FROM outbox.subscription s
                        WHERE s.durable = live.durable
                          AND NOT outbox.replay_covers(s, latest.subject, latest.aggregate_type))
        THEN 'The last replay into it has a filter that may leave out events of the queue.'
        WHEN EXISTS (SELECT FROM outbox.replays r
                     WHERE r.target_stream = stream COLLATE "C" AND r.source = 'log' AND r.batch_id <> latest.batch_id)
        THEN 'It has had an earlier replay, so older events may follow newer ones.'
        WHEN job.unsure_from < held_at
        THEN 'The last replay into it has passed an event from before the hold that was not published yet.'
        WHEN live.subject IN ('', '>') AND num_nonnulls(latest.subject, latest.aggregate_type) = 0
             AND EXISTS (SELECT FROM outbox.routing)
        THEN 'It has the events of all routes, and neither the replay nor the queue has a filter.' END;
    IF flaw IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('cannot rebuild queue "%s" from stream "%s"', live.durable, stream), DETAIL = flaw,
            HINT = 'After the hold, end pauses, clear dead letters, and wait until the backlog is published. Then '
                   'replay all events of the queue into a new stream, and wait until outbox.replays shows done. '
                   'With routes, filter it by the stream''s subjects, such as ''outbox.>''.';
    ELSIF latest.batch_id IS NOT NULL AND partial IS NOT TRUE
        AND (latest.from_time IS NOT NULL OR latest.from_position > 1
             OR (job.lacks_oldest OR outbox.has_removed_events()) AND NOT latest.follows_archive)
    THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('stream "%s" may lack the oldest events', stream),
            DETAIL = 'Its replay has a start, or this database has removed old events.',
            HINT = 'Rebuild from the table, as in docs/read-models.md. '
                   'To build the read model only from the events that were replayed, pass partial => true.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_history IS
'part of outbox.rebuild_queue(): refuses a replay that is known to be unfit';
CREATE FUNCTION outbox.history_filter(queue text, prefix text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT $2 || '.' || string_agg(merged.token, '.' ORDER BY merged.place)
    FROM (SELECT t.place, CASE WHEN count(DISTINCT t.token) = 1 THEN min(t.token) ELSE '*' END AS token
          FROM outbox.subscription s,
               string_to_table(coalesce(nullif(s.subject, ''), '>'), '.') WITH ORDINALITY t (token, place)
          WHERE s.durable = $1 COLLATE "C" GROUP BY t.place) merged
$$;
COMMENT ON FUNCTION outbox.history_filter IS
'part of outbox.rebuild_queue(): the queue''s filter behind a prefix, with * where its partitions differ';
CREATE FUNCTION outbox.rebuild_queue_for(
    caller oid, stream text, durable text, target_stream text, target_prefix text, partial boolean,
    replay_is_done boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    queue integer := outbox.queue_of(outbox.managed_subscriptions(caller, stream, durable));
    live outbox.subscription;
    held_at timestamptz;
    history integer;
BEGIN
    IF queue IS NULL THEN
        RAISE wrong_object_type USING MESSAGE = format('subscription %s/%s is not a queue', stream, durable),
            HINT = 'See "Rebuild a subscription" in docs/reference/subscriptions.md.';
    ELSIF num_nulls(target_stream, target_prefix) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'target_stream and target_prefix must not be null';
    END IF;
    PERFORM outbox.check_subscription(target_stream, durable, target_prefix, NULL, NULL, NULL);
    PERFORM outbox.stop_handlers(queue);
    held_at := (outbox.lock_rebuild(queue)).held_at;
    PERFORM outbox.drop_history(queue);
    SELECT * INTO live FROM outbox.subscription s WHERE s.id = queue;
    IF held_at IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('queue "%s" is not held', durable),
            DETAIL = 'It would miss the events between the replay and this call.',
            HINT = format('Run SELECT outbox.hold_queue(%L, %L); and then replay.', stream, durable);
    ELSIF target_prefix ~ '[*>]' OR EXISTS (
        SELECT FROM outbox.subscription s
        WHERE s.durable = live.durable AND target_stream COLLATE "C" IN (s.stream, s.route))
    THEN
        RAISE invalid_parameter_value
            USING MESSAGE = 'the history needs its own stream, and a prefix without wildcards',
            HINT = 'Pass the target_stream and target_prefix of the replay.';
    END IF;
    PERFORM outbox.check_history(live, held_at, target_stream, target_prefix, partial, replay_is_done);
    PERFORM outbox.empty_queue(queue);
    DELETE FROM outbox.inbox_version v WHERE v.consumer = outbox.inbox_of(live) COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = outbox.inbox_of(live) COLLATE "C";
    UPDATE outbox.subscription s SET from_time = held_at WHERE s.durable = live.durable;
    UPDATE outbox.queue_rebuild r SET prefix = target_prefix, failure = NULL WHERE r.queue = queue;
    INSERT INTO outbox.subscription (
        id, stream, durable, subject, run_as, ordered, max_attempts, ack_wait, batch_size, poison_policy, inbox,
        skip_markers)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), target_stream, durable, outbox.history_filter(durable, target_prefix),
            live.run_as, true, live.max_attempts, live.ack_wait, live.batch_size, 'park', outbox.inbox_of(live), true)
    RETURNING id INTO history;
    PERFORM outbox.rewind_positions(ARRAY[history], 'whole');
    PERFORM outbox.announce_queue(NULL, '', true);
END $$;
COMMENT ON FUNCTION outbox.rebuild_queue_for IS 'what outbox.rebuild_queue() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.as_live_messages(queue integer, messages outbox.message[]) RETURNS outbox.message[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    RETURN ARRAY(
        SELECT (m.event_id, m.event_type, m.aggregate_type, m.aggregate_id, m.aggregate_version, m.payload, m.data,
                m.headers, substr(m.subject, length(r.prefix) + 2), s.stream, 0, m.published_at,
                m.attempt)::outbox.message
        FROM unnest(messages) WITH ORDINALITY m, outbox.queue_rebuild r JOIN outbox.subscription s ON s.id = r.queue
        WHERE r.queue = queue ORDER BY m.ordinality);
END $$;
COMMENT ON FUNCTION outbox.as_live_messages IS
'part of outbox.fill_queue(): gives messages of the history the subjects and the name of the live stream';
CREATE FUNCTION outbox.go_live(queue integer) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    UPDATE outbox.queue_rebuild r SET held_at = NULL, failure = NULL WHERE r.queue = $1;
    UPDATE outbox.subscription s SET revision = s.revision + 1
    FROM outbox.queue q WHERE q.id = $1 AND s.durable = q.name;
    SELECT outbox.tell_consumers(true);
$$;
COMMENT ON FUNCTION outbox.go_live IS 'ends the hold of a queue';
CREATE FUNCTION outbox.end_history(history integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    queue integer := outbox.queue_of(ARRAY[history]);
    failure text;
BEGIN
    PERFORM outbox.lock_rebuild(queue);
    SELECT CASE WHEN p.stream_history IS DISTINCT FROM 'whole' OR l.subscription IS NOT NULL
                THEN format('stream %s has lost messages, by its limits or an erasure', s.stream)
                WHEN NOT EXISTS (SELECT FROM outbox.inbox i WHERE i.consumer = s.inbox)
                THEN format('stream %s has no message for %s', s.stream, s.subject) END
    INTO failure
    FROM outbox.subscription s JOIN outbox.subscription_position p ON p.subscription = s.id
    LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
    WHERE s.id = history AND s.inbox IS NOT NULL AND NOT s.paused;
    -- Bare events are ordered by their stream, so those of another partition would overtake the history.
    IF NOT FOUND OR failure IS NULL AND EXISTS (
        SELECT FROM outbox.subscription s
        JOIN outbox.queued_message m ON m.order_key = hashtextextended(' ' || s.stream, queue)
        WHERE s.id = queue AND s.route IS NOT NULL)
    THEN
        RETURN;
    END IF;
    PERFORM outbox.drop_history(queue);
    UPDATE outbox.queue_rebuild r SET failure = failure, stored_at = clock_timestamp() WHERE r.queue = queue;
    PERFORM outbox.go_live(queue) WHERE failure IS NULL;
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.end_history IS
'for the worker that has stored all of a history: ends the hold, or records why the history is incomplete';
CREATE FUNCTION outbox.end_hold(queue integer) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    name text := (SELECT q.name FROM outbox.queue q JOIN outbox.queue_rebuild r ON r.queue = q.id
                  WHERE q.id = queue AND r.held_at IS NOT NULL);
    rebuild outbox.queue_rebuild;
BEGIN
    IF name IS NULL THEN
        RETURN false;
    END IF;
    rebuild := outbox.lock_rebuild(queue);
    IF EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = name COLLATE "C" AND s.inbox IS NOT NULL) THEN
        RAISE NOTICE 'queue "%" stays held until it has stored its history', name
            USING HINT = 'To give the history up, call outbox.hold_queue(), and then repeat this call.';
        RETURN false;
    ELSIF rebuild.failure IS NOT NULL THEN
        RAISE WARNING 'queue "%" goes live without its whole history', name
            USING DETAIL = format('Its rebuild has failed: %s.', rebuild.failure);
    END IF;
    PERFORM outbox.go_live(queue);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.end_hold IS 'part of outbox.resume_subscription(): ends a hold, and returns whether it did';
CREATE FUNCTION outbox.check_rebuild_to_rewind(queue integer, partial boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    rebuild outbox.queue_rebuild := (SELECT r FROM outbox.queue_rebuild r WHERE r.queue = queue);
BEGIN
    IF rebuild.held_at IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind a queue that is held',
            HINT = 'Finish its rebuild, or end the hold with outbox.resume_subscription().';
    ELSIF rebuild.prefix IS NOT NULL AND partial IS NOT TRUE THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind a queue that was built from a replay',
            DETAIL = 'Its stream may lack that history.',
            HINT = 'Rebuild from a replay, as in docs/read-models.md. '
                   'To handle only what the stream has, pass partial => true.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_rebuild_to_rewind IS
'part of outbox.rewind_subscription(): refuses a queue that is held, or has history from another stream';
CREATE FUNCTION outbox.rebuild_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY
        SELECT f.reason, format('queue %s/%s %s', live.stream, q.name, f.detail), format(f.remedy, live.stream, q.name)
        FROM outbox.queue_rebuild r JOIN outbox.queue q ON q.id = r.queue
        LEFT JOIN outbox.subscription h ON h.durable = q.name AND h.inbox IS NOT NULL,
        LATERAL (SELECT coalesce(s.route, s.stream) AS stream FROM outbox.subscription s WHERE s.id = q.id) live,
        LATERAL (VALUES
            (r.held_at IS NOT NULL AND h.id IS NULL AND r.failure IS NULL, 'queue_rebuilding',
             format('is held since %s, and waits for its history', date_trunc('second', r.held_at)),
             'Replay its events, and then call rebuild_queue(). To give up instead, run '
             'SELECT outbox.resume_subscription(%L, %L);'),
            (h.id IS NOT NULL, 'queue_rebuilding', format('reads its history from stream %s', h.stream),
             'Keep its handlers running, and it goes live by itself. If that stream or its prefix is wrong, call '
             'rebuild_queue() again. To cancel the rebuild, run SELECT outbox.hold_queue(%L, %L);'),
            (r.held_at IS NULL AND EXISTS (
                 SELECT FROM outbox.queued_message m
                 WHERE m.subscription = r.queue AND m.due_at IS NOT NULL AND m.taken_at <= r.stored_at
                   AND m.stored_at <= r.stored_at),
             'queue_rebuilding', 'has not handled all of its history yet', NULL),
            (r.failure IS NOT NULL, 'rebuild_failed', 'lacks its history, and stays held: ' || r.failure,
             'Replay its events into a new stream. Then call rebuild_queue() again, and empty the read model '
             'in the same transaction. To go live without the history instead, run '
             'SELECT outbox.resume_subscription(%L, %L);')
        ) f (applies, reason, detail, remedy)
        WHERE f.applies;
END $$;
COMMENT ON FUNCTION outbox.rebuild_findings() IS 'queues whose read models are not complete, for outbox.health()';
CALL outbox.declare_reason('queue_rebuilding', 'warning', found_by => 'outbox.rebuild_findings',
    section => 'Queue is rebuilt', meaning => 'a queue is held, or has not handled its history yet',
    remedy => 'Keep the handlers of this queue running. The warning ends by itself.');
CALL outbox.declare_reason('rebuild_failed', 'critical', found_by => 'outbox.rebuild_findings',
    section => 'Queue is rebuilt', meaning => 'a queue stays held, because its history was empty or incomplete',
    remedy => 'Replay into a new stream, and rebuild the queue again.');
CREATE TABLE outbox.kit_move (
    noted_at timestamptz NOT NULL
);
COMMENT ON TABLE outbox.kit_move IS 'has a row if this database had the kit before the extension';
SELECT pg_catalog.pg_extension_config_dump('outbox.kit_move', '');
INSERT INTO outbox.kit_move SELECT pg_catalog.now() WHERE pg_catalog.to_regclass('outbox_kit.source_event') IS NOT NULL;
CREATE FUNCTION outbox.has_removed_events() RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM outbox.kit_move)
$$;
COMMENT ON FUNCTION outbox.has_removed_events IS 'whether a replay lacks old events of which its job does not know';
CREATE FUNCTION outbox.recorded_replay(batch_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_jsonb(j) FROM outbox.replay_job j WHERE j.batch_id = $1
$$;
COMMENT ON FUNCTION outbox.recorded_replay IS 'all columns of a replay''s job';
CREATE FUNCTION outbox.hold_queue(
    stream text, durable text, role name DEFAULT NULL, subject text DEFAULT NULL, partitions integer DEFAULT NULL,
    max_attempts integer DEFAULT NULL, max_waiting bigint DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.hold_queue IS
'makes new messages of a queue wait in the stream, until outbox.rebuild_queue() has given it its history. It takes the
options of outbox.subscribe_queue(), and creates a missing queue. See docs/read-models.md';
CALL outbox.fix_settings('outbox.hold_queue_for');
CREATE FUNCTION outbox.rebuild_queue(
    stream text, durable text, target_stream text, target_prefix text, partial boolean DEFAULT false,
    replay_is_done boolean DEFAULT false)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.rebuild_queue IS
'empties a held queue and its inbox, and fills it from the target of a finished replay. The queue then goes live by
itself. All effects repeat, so empty the read model after this call, in the same transaction';
SELECT pg_catalog.pg_extension_config_dump('outbox.queue_rebuild', '');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT kind, 'EXECUTE', function, '2.0.0'
FROM unnest('{consumer, operator}'::text[]) kind, unnest('{hold_queue, rebuild_queue}'::name[]) function;

-- ---- sql/install/bridge/configuration.sql

CREATE OR REPLACE FUNCTION outbox.bridge_configuration() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
BEGIN
    RETURN (SELECT jsonb_object_agg(c.key, c.value) FROM (
        SELECT e.key, e.value FROM outbox.bridge_saved s, jsonb_each(s.configuration) e
        WHERE e.key ^@ 'stream ' OR e.key ^@ 'replay '
        UNION ALL SELECT 'source', to_jsonb(s) FROM outbox.event_source() s WHERE s <> ''
        UNION ALL SELECT 'rewound', to_jsonb(b.rewound_at) FROM outbox.bridge_source b WHERE b.rewound_at IS NOT NULL
        UNION ALL SELECT 'repeated', jsonb_object_agg(p.since, p.positions)
                  FROM outbox.repeated_positions() p HAVING count(*) > 0
        UNION ALL SELECT 'route ' || r.aggregate_type, to_jsonb(r) FROM outbox.routing r
        UNION ALL SELECT 'pause ' || ARRAY[p.aggregate_type, p.subject]::text, to_jsonb(p) FROM outbox.pauses p
        UNION ALL SELECT concat('loss ', l.life, ' ', l.stream), to_jsonb(l) FROM outbox.stream_loss l
        UNION ALL SELECT 'replay ' || j.batch_id, jsonb_build_array(j.aggregate_type, j.aggregate_id)
                  FROM outbox.replay_job j WHERE j.target_url IS NOT NULL
        UNION ALL SELECT 'stream ' || s, to_jsonb(s) FROM (
            SELECT current_setting('outbox.stream', true)
            UNION ALL SELECT unnest(r.streams) FROM outbox.routes r
            UNION ALL SELECT m.stream FROM outbox.stream_mark m
            UNION ALL SELECT j.target_stream FROM outbox.replay_job j WHERE j.target_url IS NULL) streams (s)
        WHERE s <> '') c);
END $$;
INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');

-- ---- sql/install/bridge/outcomes.sql

CREATE OR REPLACE FUNCTION outbox.bridge_restore(event outbox.bridge_event, saved jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failure outbox.delivery := jsonb_populate_record(NULL::outbox.delivery, saved);
    id uuid := saved->>'event_id';  -- It differs from the source's if that was used before.
    reported_at timestamptz := failure.failed_at;
BEGIN
    PERFORM outbox.restart_workers(), outbox.tell_armed();
    IF failure.position NOT BETWEEN 1 AND event.position OR outbox.settled_at(failure.position) IS NOT NULL
        OR EXISTS (SELECT FROM outbox.log l WHERE l.position = failure.position) THEN
        failure.position := event.position;
        reported_at := '-infinity';  -- The next report tells the source the new position.
    END IF;
    UPDATE outbox.log l SET follows = NULL WHERE l.position > event.position AND l.follows = event.position;
    UPDATE outbox.log l
    SET position = failure.position, follows = NULL,
        -- outbox.redrive() has overruled the bridge of an earlier sidecar.
        refusal = CASE WHEN failure.state <> 'r' OR l.refusal ^@ 'malformed ' OR l.refusal = 'erased' THEN l.refusal END,
        event_id = CASE WHEN outbox.position_of(id) IS NULL THEN id ELSE l.event_id END,
        agg_key = outbox.aggregate_hash(l.aggregate_type, l.aggregate_id) | ((failure.position >> 16 & 255) << 56)
    WHERE l.position = event.position;
    INSERT INTO outbox.delivery SELECT failure.*;
    UPDATE outbox.bridge_event b SET position = failure.position, failed_at = reported_at
    WHERE b.receipt = event.receipt AND b.n = event.n;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');

-- ---- sql/install/bridge/bridge.sql

COMMENT ON COLUMN outbox.bridge_status.conninfo IS 'the connection string of the source';
COMMENT ON COLUMN outbox.bridge_status.keep IS 'how long the source keeps an event at least';
COMMENT ON COLUMN outbox.bridge_status.state IS
'starting, active, waiting (another sidecar works), unreachable (an error, or no answer for 30 seconds), or not armed';
COMMENT ON COLUMN outbox.bridge_status.last_contact_at IS
'when the source last gave an answer, which a quiet source does at least every 10 seconds';
COMMENT ON COLUMN outbox.bridge_status.lag IS 'how far the reading was behind at that time; 0 if nothing waited';
COMMENT ON COLUMN outbox.bridge_status.trim_lag IS
'how far the removal of old events on the source is behind; events that must stay do not count';
COMMENT ON COLUMN outbox.bridge_status.events_read IS 'events that the bridge has added to the log';
COMMENT ON COLUMN outbox.bridge_status.events_refused IS 'how many of those it has refused, so that they become dead letters';
COMMENT ON COLUMN outbox.bridge_status.last_error IS 'why the last attempt to read failed; null if it worked';
COMMENT ON COLUMN outbox.bridge_status.rewound_at IS
'when the source was found to be set back, or possibly so, as after a failover; null after outbox.forget_bridge_alarm()';
COMMENT ON COLUMN outbox.bridge_status.trimmed_at IS
'no longer set, because a source removes only events that it knows to be finished';
COMMENT ON COLUMN outbox.bridge_status.saved IS
'whether the source has all routes, pauses, discards and erasures of this sidecar, so that they outlast it';
CREATE OR REPLACE FUNCTION outbox.bridge_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT f.reason, f.detail, NULL::text FROM outbox.bridge_status b, LATERAL (VALUES
            ('source_unreachable', b.state = 'unreachable',
             format('the source has not been read %s: %s', coalesce('since ' || b.last_contact_at, 'yet'),
                    coalesce(b.last_error, 'it does not answer, or the bridge has no worker'))),
            ('sidecar_spare', b.state = 'waiting', b.last_error),
            ('source_rewound', b.rewound_at IS NOT NULL,
             format('at %s, the source may have been set back, so its unfinished events were read again',
                    b.rewound_at)),
            ('source_late', b.lag > outbox.lag_limit(), format('reading the source is %s behind', b.lag)),
            -- A sweep may begin only once an hour.
            ('source_late', b.trim_lag > interval '2 h', format('trimming the source is %s behind', b.trim_lag))
        ) f (reason, applies, detail)
        WHERE f.applies;
END $$;
CALL outbox.declare_reason('source_unreachable', 'critical', found_by => 'outbox.bridge_findings',
    section => 'Source unreachable', meaning => 'the bridge cannot read its source',
    remedy => 'Check the source, its kit and the connection string in outbox.bridge_status. The bridge keeps trying. '
              'If reads time out, check the source''s own health: they wait for its locks and its synchronous standby. '
              'To change the password or address of outbox-sidecar, restart it with a new OUTBOX_SOURCE.');
CALL outbox.declare_reason('sidecar_spare', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Spare sidecar', meaning => 'another sidecar publishes the source''s events',
    remedy => 'No action is needed. This sidecar takes over when the other one stops.');
CALL outbox.declare_reason('source_rewound', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source rewound', meaning => 'published events may no longer exist on the source',
    remedy => 'Compare the consumers'' data with the source, repeat the erasures since its backup, '
              'then run SELECT outbox.forget_bridge_alarm();');
CALL outbox.declare_reason('source_late', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source is late', meaning => 'reading or trimming the source is behind',
    remedy => 'Look for another reason in this list, and at the load of the source.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'bridge_status', '1.2.0'), ('operator', 'EXECUTE', 'forget_bridge_alarm', '1.2.0');

-- ---- sql/install/bridge/denial.sql

CREATE OR REPLACE FUNCTION outbox.denial_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'sidecar_denied',
               'NATS has denied every message for 30 seconds, so this sidecar has offered its lease', NULL::text
        FROM outbox.bridge_source WHERE outbox.bridge_is_denied();
END $$;
CALL outbox.declare_reason('sidecar_denied', 'critical', found_by => 'outbox.denial_findings',
    section => 'Sidecar denied', meaning => 'NATS does not permit this sidecar to publish',
    remedy => 'Permit the NATS user to publish to the subjects of the events, or restart the sidecar with another '
              'login. The view outbox.stat_errors names a denied subject.');

-- ---- sql/install/bridge/worker.sql

CREATE OR REPLACE FUNCTION outbox.bridge_request(max_rows integer, max_bytes integer, OUT conninfo text, OUT request jsonb)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
BEGIN
    -- Each event takes two entries, for its aggregate and its id. Half of the entries are left to others.
    max_rows := least(max_rows, current_setting('outbox.max_open_aggregates')::integer / 4);
    IF most > 0 THEN
        max_rows := (SELECT greatest(least(max_rows, most - coalesce(sum(s.backlog), 0)), 0) FROM outbox.status() s
                     WHERE s.database = current_database());
    END IF;
    RETURN QUERY
        SELECT b.conninfo, b.progress || jsonb_build_object(
                   'protocol', 2, 'version', outbox.library_version(),
                   'rows', max_rows, 'bytes', max_bytes, 'stream', current_setting('outbox.stream'),
                   'keep', extract(epoch FROM CASE WHEN EXISTS (TABLE outbox.stream_loss) THEN '100 years'
                                                   WHEN outbox.replay_needs_source() THEN 2 * b.keep
                                                   ELSE b.keep END),
                   'position', coalesce(pg_sequence_last_value('outbox.position'), 0), 'asked_at', now(),
                   -- This is where outbox.jump_target() leads, too.
                   'clock', least(1e6 * extract(epoch FROM now() - timestamptz '2026-01-01 UTC'), 4e15)::bigint,
                   'configured_at', (SELECT s.configured_at FROM outbox.bridge_saved s),
                   'queues', coalesce(b.progress->'queues', '0'))
               || jsonb_strip_nulls(jsonb_build_object('replays', (
                   SELECT jsonb_agg(j.batch_id ORDER BY j.batch_id) FROM outbox.replay_job j
                   WHERE j.state IN ('queued', 'running', 'stopped') AND j.source <> 'verify')))
        FROM outbox.bridge_source b;
END $$;
CREATE OR REPLACE FUNCTION outbox.bridge_report(with_health boolean, OUT report jsonb, OUT is_whole boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    urgent CONSTANT integer := 1000;  -- A backfill may be waiting for so many outcomes.
    -- The kit of 1.8.0 names no encoding, and would ignore the outcomes of requests.
    encoding text := (SELECT b.progress->>'encoding' FROM outbox.bridge_source b);
    -- ONCE: these are read first, so that the rest of the report has their effects.
    requests jsonb := CASE WHEN encoding IS NOT NULL THEN outbox.bridge_request_outcomes() END;
    outcomes jsonb;
    reported bigint := 0;
    findings jsonb;
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    is_whole := true;
    IF EXISTS (SELECT FROM outbox.bridge_event) THEN
        SELECT l.outcomes, l.events, l.is_whole INTO outcomes, reported, is_whole FROM outbox.bridge_list_outcomes() l;
    END IF;
    report := jsonb_build_object('erase', outbox.bridge_erasures(), 'configuration', (
        SELECT encode(convert_to(own::text, 'UTF8'), 'hex')
        FROM outbox.bridge_configuration() own, outbox.bridge_saved s, outbox.bridge_source b
        WHERE own <> s.configuration
           OR s.configured_at IS DISTINCT FROM (b.progress->>'source_configured_at')::timestamptz));
    report := report || jsonb_build_object('requests', CASE WHEN is_whole THEN requests END);
    -- UNLISTED: only version 1.2.0 had a cursor here. Each event of its bridge has a given id, and a time or a refusal.
    IF EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress ? 'cursor') THEN
        report := report || jsonb_build_object('unlisted', (
            SELECT true FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
            WHERE l.id_given AND num_nonnulls(l.occurred_at, l.refusal) > 0
              AND coalesce(d.state NOT IN ('d', 'x'), outbox.settled_at(l.position) IS NULL) LIMIT 1));
    END IF;
    -- VERSION: every kit stores the finding whole, so the source's health() knows this version after its own update.
    IF with_health THEN
        findings := (SELECT jsonb_agg(h) FROM (SELECT * FROM outbox.health() LIMIT 20) h);
        IF encoding IS DISTINCT FROM 'UTF8' THEN
            findings := regexp_replace(findings::text, '[^ -~]', '?', 'g');
        END IF;
        report := report || jsonb_build_object('finding', findings->0 || jsonb_build_object(
            'version', outbox.library_version(), 'further', nullif(findings - 0, '[]')));
    END IF;
    report := jsonb_strip_nulls(report || jsonb_build_object(
        'outcomes', outcomes, 'more', nullif(jsonb_strip_nulls(report) <> '{}' OR reported >= urgent, false),
        'marks', (SELECT jsonb_agg(m ORDER BY m.stream) FROM outbox.stream_mark m),
        -- A relay that has trouble with a stream keeps the lease, because only sending shows when that is over.
        'claim', CASE WHEN EXISTS (
            SELECT FROM outbox.status() s WHERE s.database = current_database()
              AND (s.state NOT IN ('not connected', 'not running', 'invalid setting', 'lease expired')
                   OR s.since > clock_timestamp() - interval '5 s')) THEN 2 ELSE 1 END));
END $$;
CREATE OR REPLACE FUNCTION outbox.bridge_advance(conninfo text, request jsonb, answer jsonb, added bigint, refused bigint)
RETURNS jsonb LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    is_valid boolean := answer ? 'valid';
    last_run jsonb := answer#>'{events, -1}';
BEGIN
    UPDATE outbox.bridge_source b
    SET progress = jsonb_strip_nulls(jsonb_build_object(
            'receipt', answer->'receipt', 'sweep', answer->'sweep', 'source_configured_at', answer->'configured_at',
            'source', answer->'source', 'more', answer @> '{"more": true}' OR answer ? 'erasures',
            'sidecar', request->'sidecar', 'queues', answer#>'{queues, version}', 'encoding', answer->'encoding',
            -- Until it has caught up, the log may have outcomes that the source does not know.
            'rereads', nullif(answer @> '{"more": true}'
                              AND (NOT is_valid AND request->'position' <> '0' OR b.progress ? 'rereads'), false),
            'unlisted', CASE WHEN answer @> '{"more": true}' THEN request->'unlisted' END,
            'succeeds', answer @> '{"succeeds": true}' OR b.progress @> '{"succeeds": true}',
            'held', CASE WHEN answer ? 'reserved'
                         THEN jsonb_build_object('reserved', answer->'reserved', 'at', request->'asked_at',
                                                 'receipt', answer#>'{receipt, at}')
                         ELSE b.progress->'held' END,
            'repeats', CASE WHEN is_valid THEN b.progress->'repeats'
                            ELSE jsonb_build_object('once', answer->'read_before', 'twice', answer->'read_twice',
                                                    'above', answer->'above') END,
            'last_erasure', coalesce(answer#>'{erasures, -1, call}', b.progress->'last_erasure'),
            'given', CASE WHEN last_run IS NOT NULL
                              THEN ARRAY[(last_run->0)::bigint, (last_run->1)::bigint + (last_run->4)::bigint - 1]::text
                          WHEN is_valid THEN b.progress->>'given' END)),
        last_contact_at = clock_timestamp(), last_error = 'another sidecar reads this source: ' || (answer->>'holder'),
        events_read = least(b.events_read::numeric + added, 9e18),
        events_refused = least(b.events_refused::numeric + refused, 9e18),
        lag = make_interval(secs => least(greatest((answer->>'lag')::numeric, 0), 1e10)),
        trim_lag = make_interval(secs => least(greatest((answer->'sweep'->>'lag')::numeric, 0), 1e10)),
        rewound_at = CASE WHEN answer @> '{"rewound": true}' THEN clock_timestamp() ELSE b.rewound_at END
    WHERE b.conninfo = conninfo AND b.progress->'receipt' IS NOT DISTINCT FROM request->'receipt';
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF NOT is_valid THEN
        PERFORM outbox.bridge_drop(), outbox.bridge_drop_requests(), outbox.take_over_replays(answer->'replays');
        PERFORM outbox.bridge_record_gap(request->'held') WHERE answer @> '{"succeeds": true}';
        PERFORM outbox.bridge_take_mark(m) FROM jsonb_populate_recordset(NULL::outbox.stream_mark, answer->'marks') m;
    ELSIF request ? 'requests' THEN
        PERFORM outbox.bridge_note_requests(request->'requests');
    END IF;
    IF request ? 'outcomes' THEN
        PERFORM outbox.bridge_note_reported(request->'outcomes');
    END IF;
    -- A page begins with the events that were read first.
    IF (answer#>'{events, 0, 1}')::bigint <= (request#>'{repeats, once}')::bigint THEN
        PERFORM outbox.bridge_record_repeats(answer->'events', 0, r.twice, 0),
                outbox.bridge_record_repeats(answer->'events', r.twice, r.once, r.above)
        FROM jsonb_to_record(request->'repeats') r (once bigint, twice bigint, above bigint);
    END IF;
    INSERT INTO outbox.bridge_event (receipt, n, position, count)
    SELECT (e->0)::bigint, (e->1)::bigint,
           CASE jsonb_typeof(e->3) WHEN 'number' THEN (e->3)::bigint ELSE outbox.find_position((e->>3)::uuid) END,
           (e->4)::integer
    FROM jsonb_array_elements(answer->'events') e;
    PERFORM outbox.bridge_restore(ROW(e->0, e->1, e->3, NULL, 1)::outbox.bridge_event, outbox.from_hex(e->>2)::jsonb)
    FROM jsonb_path_query(answer, 'strict $.events[*] ? (@[2] != "" && @[3] > 0)') e;
    IF NOT is_valid OR answer ?| '{configuration, erasures, erased}' THEN
        PERFORM outbox.bridge_configure(answer), outbox.bridge_erased(answer);
    END IF;
    IF coalesce(answer#>'{queues, version}', '0') <> request->'queues' THEN
        PERFORM outbox.bridge_copy_queues(coalesce(answer#>'{queues, list}', '[]'));
    END IF;
    IF answer ? 'requests' THEN
        PERFORM outbox.bridge_carry_out(answer->'requests');
    END IF;
    RETURN '{}';
END $$;

-- ---- sql/install/bridge/gaps.sql

CREATE FUNCTION outbox.check_one_turn(job outbox.replay_job, only_warn boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    gap outbox.bridge_gap;
BEGIN
    PERFORM outbox.check_own_turn(job.to_position, job.to_time, only_warn);
    gap := outbox.takeover_within(job.from_position, job.to_position, job.from_time, job.to_time, job.has_start);
    IF gap IS NOT NULL THEN
        PERFORM outbox.report_takeover(gap, true, only_warn);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_one_turn IS
'refuses a replay of the log alone if another sidecar may have been active';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'check_takeovers', '1.4.0');

-- ---- sql/install/bridge/repeats.sql

CREATE TABLE outbox.bridge_repeat (
    positions int8range PRIMARY KEY,
    since     bigint    NOT NULL  -- their first copies are newer than all that was repeated up to this position
);
COMMENT ON TABLE outbox.bridge_repeat IS 'the positions that this sidecar has given to repeated events';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_repeat', '');
CREATE FUNCTION outbox.bridge_record_repeats(runs jsonb, after bigint, up_to bigint, since bigint) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    repeated int8multirange;
BEGIN
    SELECT range_agg(int8range(r.position + greatest(0, after - r.n + 1), r.position + least(r.count, up_to - r.n + 1)))
    INTO repeated
    FROM (SELECT (e->1)::bigint, (e->3)::bigint, (e->4)::bigint
          FROM jsonb_path_query(runs, 'strict $[*] ? (@[2] == "" && @[3] > 0)') e) r (n, position, count)
    WHERE greatest(r.n, after + 1) <= least(r.n + r.count - 1, up_to);
    WITH neighbours AS (
        DELETE FROM outbox.bridge_repeat b WHERE b.since = since AND b.positions -|- repeated RETURNING b.positions)
    INSERT INTO outbox.bridge_repeat
    SELECT unnest(repeated + coalesce(range_agg(n.positions), '{}')), since FROM neighbours n
    ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_record_repeats IS
'for the bridge''s worker: records the positions of a page''s events with these numbers, which had been read before';
CREATE FUNCTION outbox.repeated_positions() RETURNS TABLE (since bigint, positions int8multirange)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT r.since, range_agg(r.positions)
        FROM (SELECT b.since, multirange(b.positions) FROM outbox.bridge_repeat b
              UNION ALL
              SELECT e.key::bigint, e.value::int8multirange
              FROM outbox.bridge_saved s, jsonb_each_text(s.configuration->'repeated') e) r (since, positions)
        GROUP BY r.since;
END $$;
COMMENT ON FUNCTION outbox.repeated_positions IS 'the positions that any sidecar has given to repeated events';

-- ---- sql/install/bridge/archives.sql

CREATE FUNCTION outbox.takeover_time(at timestamptz) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(to_char(at AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'), at::text)
$$;
COMMENT ON FUNCTION outbox.takeover_time IS 'a time as an archive has it';
CREATE FUNCTION outbox.takeover_notes(after bigint, up_to bigint, most bigint) RETURNS TABLE (due bigint, note text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH gaps AS (
        SELECT g.*, least(row_number() OVER (ORDER BY g.up_to), most) AS number
        FROM outbox.bridge_gap g
        WHERE g.up_to >= $1 AND g.up_to < $2),
    repeats AS (
        SELECT r.positions, least(row_number() OVER (ORDER BY r.positions), most) AS number
        FROM unnest((SELECT range_agg(b.positions) FROM outbox.bridge_repeat b)
                    * int8multirange(int8range($1, greatest($1, $2), '(]'))) r (positions))
    SELECT min(g.up_to) + 1, concat_ws(' ', 'others', min(g.after) + 1, max(g.up_to),
                                       outbox.takeover_time(min(g.began_at)), outbox.takeover_time(max(g.ended_at)))
    FROM gaps g
    GROUP BY g.number
    UNION ALL
    SELECT min(lower(r.positions)), concat_ws(' ', 'repeated', min(lower(r.positions)), max(upper(r.positions)) - 1)
    FROM repeats r
    GROUP BY r.number
    ORDER BY 1
$$;
COMMENT ON FUNCTION outbox.takeover_notes IS
'the turns of other sidecars, and this one''s repeated events, between two positions';
CREATE FUNCTION outbox.open_archive(job outbox.replay_job) RETURNS void
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_open_archive';
COMMENT ON FUNCTION outbox.open_archive IS
'part of outbox.replay(): raises the error with which a replay of an archive would stop at its start';

-- ---- sql/install/replay/takeovers.sql

CREATE OR REPLACE FUNCTION outbox.takeover_request(
    job outbox.replay_job, wanted text, after bigint, OUT conninfo text, OUT request jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bridge outbox.bridge_source := (SELECT b FROM outbox.bridge_source b);
BEGIN
    -- outbox.health() knows the words "start a new replay".
    IF bridge IS NULL THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the bridge was removed, and the replay needs its source';
    ELSIF job.state = 'running' AND bridge.rewound_at > job.requested_at THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the source was set back during the replay; start a new replay when the sidecar has caught up';
    END IF;
    IF wanted = 'survey' AND (job.subject IS NOT NULL OR outbox.has_published(
        least(job.takeover_position, job.to_position))) THEN
        wanted := 'details';
    END IF;
    conninfo := bridge.conninfo;
    request := jsonb_strip_nulls(jsonb_build_object(
        'replay', wanted, 'version', outbox.library_version(),
        'source', bridge.progress->'source', 'receipt', bridge.progress#>'{receipt, id}',
        'after', after, 'up_to', job.takeover_position, 'from_time', job.takeover_from_time, 'to_time', job.to_time,
        'aggregate_type', encode(convert_to(job.aggregate_type, 'UTF8'), 'hex'),
        'aggregate_id', encode(convert_to(job.aggregate_id, 'UTF8'), 'hex'),
        'event_type', encode(convert_to(job.event_type, 'UTF8'), 'hex'),
        'by_aggregate', job.takeover_by_aggregate, 'as_of', CASE job.to_position WHEN 0 THEN job.batch_id END));
END $$;
CREATE OR REPLACE FUNCTION outbox.takeover_counts(job outbox.replay_job, answer jsonb)
RETURNS TABLE (event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
               first_time timestamptz, last_time timestamptz)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT outbox.from_hex(g.event_type), sum(g.events)::bigint, sum(g.bytes)::bigint,
           min(g.first_position), max(coalesce(g.last_position, g.first_position)),
           min(g.first_time), max(coalesce(g.last_time, g.first_time))
    FROM jsonb_to_recordset(nullif(answer->'groups', 'null')) g (
        event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
        first_time timestamptz, last_time timestamptz,
        event_id uuid, occurred_at timestamptz, aggregate_type text, aggregate_id text, subject text)
    WHERE CASE
        WHEN g.event_id IS NULL THEN true
        WHEN job.subject IS NOT NULL AND outbox.subject_matches(job.subject, outbox.subject_of(
            outbox.from_hex(g.aggregate_type), outbox.from_hex(g.aggregate_id), outbox.from_hex(g.event_type),
            outbox.from_hex(g.subject))) IS NOT TRUE THEN false
        ELSE NOT EXISTS (
            SELECT FROM outbox.logged_copy(g.event_id, g.occurred_at, g.first_position,
                                           least(job.takeover_position, job.to_position))) END
    GROUP BY 1
$$;
CREATE OR REPLACE FUNCTION outbox.report_horizon(
    job outbox.replay_job, gap outbox.bridge_gap, whole_from timestamptz, lack text, only_warn boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kept_from timestamptz := (SELECT clock_timestamp() - b.keep + interval '15 min' FROM outbox.bridge_source b);
    first_time timestamptz := least(greatest(whole_from, date_trunc('second', kept_from)),
                                    gap.ended_at + interval '1 us');
    -- Without a start, a replay may lack what the source has removed, but not what it may still have.
    must_be_whole boolean := job.has_start OR whole_from = 'infinity';
    is_refused boolean := outbox.takeover_is_refused(gap, must_be_whole);
    effect text;
    advice text;
BEGIN
    IF NOT is_refused AND whole_from <= least(gap.ended_at, job.to_time) THEN
        RAISE WARNING USING MESSAGE = format('the replay begins at %s', whole_from),
            DETAIL = 'It also sends the events that other sidecars have published since then. ' || lack,
            HINT = 'Give a later from_time to send fewer. See docs/managed.md, "Replays after a takeover".';
        RETURN;
    END IF;
    effect := CASE WHEN NOT is_refused THEN 'The replay leaves them out.'
                   WHEN only_warn THEN 'The replay would be refused.' END;
    advice := concat(
        CASE WHEN whole_from = 'infinity' THEN 'Call again when the source can be asked. Until then, '
             ELSE 'With what the source has, ' END,
        CASE WHEN first_time > job.to_time THEN 'no from_time works with this to_time, or only for a few more minutes.'
             ELSE format('a replay is whole with from_time => %L or later.', first_time) END);
    PERFORM outbox.report_takeover(gap, must_be_whole, only_warn, concat_ws(' ', effect, lack), advice);
END $$;
CREATE FUNCTION outbox.report_rewind(rewound_at timestamptz, only_warn boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lack CONSTANT text := 'the replay may lack events that other sidecars have published';
    facts text := format('At %s, the source may have been set back, and may have lost some.', rewound_at);
    remedy CONSTANT text := 'To accept that loss, run SELECT outbox.forget_bridge_alarm(); and call again. '
                            'See docs/failures.md, "Source rewound".';
BEGIN
    IF only_warn THEN
        RAISE WARNING USING MESSAGE = lack, DETAIL = facts || ' The replay would be refused.', HINT = remedy;
    ELSE
        RAISE no_data_found USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_rewind IS 'refuses a replay from a source that was set back; a dry run is only told';
CREATE OR REPLACE FUNCTION outbox.plan_takeovers(INOUT job outbox.replay_job, only_warn boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rewound_at timestamptz := (SELECT b.rewound_at FROM outbox.bridge_source b);
    gap outbox.bridge_gap;
    horizon record;
BEGIN
    PERFORM outbox.check_own_turn(NULL, job.to_time, only_warn);
    gap := outbox.takeover_within(NULL, NULL, job.from_time, job.to_time, job.has_start);
    IF gap IS NULL THEN
        RETURN;
    END IF;
    horizon := outbox.ask_horizon(job);
    IF horizon.whole_from > job.from_time THEN
        PERFORM outbox.report_horizon(job, gap, horizon.whole_from, horizon.lack, only_warn);
    END IF;
    IF horizon.whole_from > least(gap.ended_at, job.to_time) THEN
        RETURN;
    END IF;
    job.takeover_position := (SELECT max(g.up_to) FROM outbox.bridge_gap g);
    job.takeover_from_time := greatest(job.from_time, horizon.whole_from);
    job.takeover_by_aggregate := horizon.by_aggregate;
    -- The positions so far are those of the log's events in the time range, if it has any.
    job.from_position := least(CASE WHEN job.from_position <= job.to_position THEN job.from_position END,
                               (SELECT min(g.after) + 1 FROM outbox.bridge_gap g WHERE g.ended_at >= job.from_time));
    job.to_position := greatest(job.to_position, job.takeover_position);
    IF rewound_at >= job.takeover_from_time THEN
        PERFORM outbox.report_rewind(rewound_at, only_warn);
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.replay_needs_source() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox.replay_job j
                   WHERE j.source = 'log' AND j.state IN ('queued', 'running'));
END $$;

-- ---- sql/install/replay/repeats.sql

CREATE FUNCTION outbox.repeats_in_log(job outbox.replay_job, positions int8multirange)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT l.*
    FROM unnest(positions) span,
         LATERAL (
             SELECT e.position, e.created_at, e.aggregate_type, e.aggregate_id, e.event_type, e.subject
             FROM outbox.log e
             WHERE e.position >= lower(span) AND e.position < upper(span) AND e.refusal IS NULL
               AND e.created_at >= job.from_time
               AND (job.aggregate_type IS NULL OR e.aggregate_type = job.aggregate_type)
               AND (job.aggregate_id IS NULL OR e.aggregate_id = job.aggregate_id)
             OFFSET 0) l
    WHERE coalesce((SELECT d.state = 'd' FROM outbox.delivery d WHERE d.position = l.position),
                   outbox.settled_at(l.position) IS NOT NULL)
$$;
COMMENT ON FUNCTION outbox.repeats_in_log IS
'the log''s published events at these positions that have a replay''s aggregates, from its from_time on';
CREATE FUNCTION outbox.repeats_request(job outbox.replay_job, positions int8multirange, after bigint)
RETURNS TABLE (conninfo text, request jsonb) LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.conninfo, r.request
    FROM lower(positions * int8multirange(int8range(after, NULL, '()'))) next (position),
         outbox.takeover_request(job, 'details', next.position - 1) r
    WHERE next.position <= job.takeover_position
$$;
COMMENT ON FUNCTION outbox.repeats_request IS 'what to ask the source about the next of these positions, if any';
CREATE FUNCTION outbox.repeats_in_answer(job outbox.replay_job, positions int8multirange, answer jsonb)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT g.first_position, g.first_time, outbox.from_hex(g.aggregate_type), outbox.from_hex(g.aggregate_id),
           outbox.from_hex(g.event_type), outbox.from_hex(g.subject)
    FROM jsonb_to_recordset(nullif(answer->'groups', 'null')) g (
        first_position bigint, first_time timestamptz, event_id uuid, occurred_at timestamptz,
        aggregate_type text, aggregate_id text, event_type text, subject text)
    WHERE g.first_position <@ positions AND NOT EXISTS (
        SELECT FROM outbox.logged_copy(g.event_id, g.occurred_at, g.first_position,
                                       least(job.takeover_position, job.to_position)))
$$;
COMMENT ON FUNCTION outbox.repeats_in_answer IS
'the events of a source''s answer at these positions that the log lacks';
CREATE FUNCTION outbox.repeats_in_source(job outbox.replay_job, positions int8multirange)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_repeats_in_source';
COMMENT ON FUNCTION outbox.repeats_in_source IS 'the events of a replay that only the source has at these positions';
CREATE FUNCTION outbox.overtaking_position(job outbox.replay_job, subject_is_type boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    positions int8multirange := (SELECT coalesce(range_agg(p.positions), '{}') FROM outbox.repeated_positions() p)
        * int8multirange(int8range(job.from_position, NULL));
    whole outbox.replay_job := job;
BEGIN
    IF positions = '{}' THEN
        RETURN NULL;
    END IF;
    whole.event_type := NULL;
    whole.subject := NULL;
    whole.to_time := 'infinity';
    RETURN (
        WITH repeated AS (
            -- A job that takes nothing from the log has the source's times for all events.
            SELECT * FROM outbox.repeats_in_log(whole, positions) WHERE job.to_position > 0
            UNION ALL
            SELECT * FROM outbox.repeats_in_source(whole, positions) WHERE job.takeover_position IS NOT NULL),
        judged AS (
            SELECT r.position, r.aggregate_type, r.aggregate_id,
                   r.position <= greatest(job.to_position, job.takeover_position) AND r.created_at <= job.to_time
                   AND (job.event_type IS NULL OR r.event_type = job.event_type)
                   AND (job.subject IS NULL OR outbox.subject_matches(job.subject, CASE
                            WHEN subject_is_type THEN r.event_type
                            ELSE outbox.subject_of(r.aggregate_type, r.aggregate_id, r.event_type, r.subject)
                        END) IS TRUE) AS is_sent
            FROM repeated r),
        followed AS (
            SELECT j.position, j.is_sent, max(j.position) FILTER (WHERE j.is_sent) OVER (
                       PARTITION BY j.aggregate_type, j.aggregate_id ORDER BY j.position) AS last_sent
            FROM judged j)
        SELECT min(f.last_sent) FROM followed f JOIN outbox.repeated_positions() p ON f.position <@ p.positions
        WHERE NOT f.is_sent AND f.last_sent > p.since);
END $$;
COMMENT ON FUNCTION outbox.overtaking_position IS
'a repeated event that a replay would send without a later one whose first copy may be older, or null';
CREATE FUNCTION outbox.unfiltered_replay(asked outbox.replay_job) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    from_position bigint := nullif(asked.from_position, 1);
    to_position bigint := (SELECT min(g.after) FROM outbox.bridge_gap g WHERE g.after >= from_position);
BEGIN
    RETURN format('SELECT batch_id FROM outbox.replay(%s);', concat_ws(', ',
        'aggregate_type => ' || quote_literal(asked.aggregate_type),
        'aggregate_id => ' || quote_literal(asked.aggregate_id),
        'from_time => ' || quote_literal(nullif(asked.from_time, '-infinity')),
        'from_position => ' || from_position,
        'to_position => ' || to_position,
        'target_stream => ' || quote_literal(asked.target_stream),
        'target_prefix => ' || quote_literal(asked.target_prefix),
        'target_url => ' || quote_literal(asked.target_url),
        'rate => ' || asked.rate,
        CASE WHEN num_nonnulls(asked.target_stream, asked.target_prefix, asked.target_url) = 0
             THEN 'dry_run => false' END));
END $$;
COMMENT ON FUNCTION outbox.unfiltered_replay IS 'the call of a replay that leaves out no later event of an aggregate';
CREATE FUNCTION outbox.report_overtaking(overtaking bigint, only_warn boolean, remedy text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    trouble CONSTANT text := 'the replay could give an event a higher ce-sequence than later ones in the stream';
    facts text := format('An earlier sidecar may have published the event at position %s and a later one of its '
                         'aggregate, which the replay leaves out. A consumer would take the old event for the newest.',
                         overtaking);
BEGIN
    IF overtaking IS NULL THEN
        RETURN;
    ELSIF only_warn THEN
        RAISE WARNING USING MESSAGE = trouble, DETAIL = facts || ' The replay would be refused.', HINT = remedy;
    ELSE
        RAISE object_not_in_prerequisite_state USING MESSAGE = trouble, DETAIL = facts, HINT = remedy;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_overtaking IS
'refuses a replay of the log that would make a repeated event look newer than its successors; a dry run is only told';
CREATE FUNCTION outbox.check_log_replay(
    from_position bigint, to_position bigint, from_time timestamptz, to_time timestamptz,
    event_type text, aggregate_type text, aggregate_id text, subject text, subject_is_type boolean, has_start boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job outbox.replay_job;
BEGIN
    job.source := 'log';
    job.from_position := from_position;
    job.to_position := to_position;
    job.from_time := from_time;
    job.to_time := to_time;
    job.event_type := event_type;
    job.aggregate_type := aggregate_type;
    job.aggregate_id := aggregate_id;
    job.subject := subject;
    job.has_start := has_start;
    PERFORM outbox.check_one_turn(job, only_warn => false);
    PERFORM outbox.report_overtaking(outbox.overtaking_position(job, subject_is_type), false,
                                     'Replay without --event-type, --topic, --to and --to-position.');
END $$;
COMMENT ON FUNCTION outbox.check_log_replay IS
'for the command outbox-replay: fails if a takeover makes a replay of this log incomplete or wrong';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'EXECUTE', 'check_log_replay', '2.0.0');

-- ---- sql/install/replay/handover.sql

CREATE TABLE outbox.handed_replay (
    batch_id uuid PRIMARY KEY,
    step     text,  -- what its worker does first. plan: it is a request; refuse: only another sidecar can run it
    reported text,  -- the xmin of the job's row as the source has it
    may_send boolean NOT NULL DEFAULT false  -- the source has had the planned job, and has noted its unfinished events
);
COMMENT ON TABLE outbox.handed_replay IS 'the replays that a sidecar has reported to its source, or has taken from it';
CREATE FUNCTION outbox.whole_error(message text, detail text, hint text) RETURNS text LANGUAGE sql STABLE
RETURN pg_catalog.concat_ws(' ', pg_catalog.rtrim(message, '.') || '.', nullif(detail, ''), nullif(hint, ''));
COMMENT ON FUNCTION outbox.whole_error IS 'an error with its detail and hint, for a view of the source';
CREATE FUNCTION outbox.replay_record(job outbox.replay_job, step text) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT (to_jsonb(job) - '{source_text, target_url, ranges, passed_aggregates}'::text[]) || jsonb_build_object(
        'last_error', outbox.without_source_text(job.last_error),
        'step', CASE WHEN job.source <> 'log' OR job.target_url IS NOT NULL THEN 'refuse' ELSE step END)
$$;
COMMENT ON FUNCTION outbox.replay_record IS 'a job as the source keeps it';
CREATE FUNCTION outbox.requested_replay(request_id uuid, asked jsonb) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.replay_record(
        outbox.new_replay(request_id, asked->>'requested_by', a.subject, a.event_type, a.aggregate_type, a.aggregate_id,
                          a.from_time, a.to_time, a.from_position, a.to_position, a.target_stream, a.target_prefix,
                          a.rate),
        'plan')
    FROM jsonb_populate_record(NULL::outbox.replay_job, asked->'arguments') a
$$;
COMMENT ON FUNCTION outbox.requested_replay IS 'the record of a job that an operator of the source has asked for';
CREATE FUNCTION outbox.take_up_replay(saved jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job outbox.replay_job := jsonb_populate_record(
        NULL::outbox.replay_job, saved || '{"source": "log", "source_text": null, "target_url": null}');
    first_step text := saved->>'step';
BEGIN
    UPDATE outbox.handed_replay h SET reported = NULL WHERE h.batch_id = job.batch_id;
    IF EXISTS (SELECT FROM outbox.replay_job j
               WHERE j.batch_id = job.batch_id AND j.position_reached >= job.position_reached) THEN
        RETURN;
    END IF;
    -- The source gives all that this log lacks. It knows no from_position, so the job counts as having come that far.
    IF first_step IS NULL THEN
        IF job.takeover_position IS NULL THEN
            job.position_reached := greatest(job.position_reached, job.from_position - 1);
        END IF;
        -- A log's times are later than the source's, so a part that was chosen by them goes on by its positions alone.
        IF job.position_reached >= coalesce(job.takeover_position, 0) THEN
            job.takeover_from_time := '-infinity';
        END IF;
        job.has_start := true;
        job.takeover_position := nullif(greatest(job.takeover_position, job.to_position), 0);
        -- No log knows which aggregates the job has passed on another sidecar, so only the source decides from now on.
        IF job.passed_at IS NOT NULL THEN
            job.to_position := 0;
        END IF;
        job.ranges := ARRAY(SELECT r.generation FROM outbox.ring r);
    END IF;
    job.updated_at := clock_timestamp();
    DELETE FROM outbox.replay_job j WHERE j.batch_id = job.batch_id;
    INSERT INTO outbox.replay_job SELECT job.*;
    INSERT INTO outbox.handed_replay (batch_id, step) VALUES (job.batch_id, first_step)
    ON CONFLICT (batch_id) DO UPDATE SET step = excluded.step;
    PERFORM outbox.tell_replayers();
END $$;
COMMENT ON FUNCTION outbox.take_up_replay IS 'makes a job of the source''s record of a replay';
CREATE FUNCTION outbox.take_over_replays(records jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    saved jsonb;
BEGIN
    PERFORM outbox.restart_workers(), outbox.tell_replayers();
    FOR saved IN SELECT outbox.from_hex(r) FROM jsonb_array_elements_text(records) r LOOP
        PERFORM outbox.take_up_replay(saved);
        UPDATE outbox.replay_job j SET state = s.state, last_error = s.last_error, finished_at = s.finished_at
        FROM jsonb_populate_record(NULL::outbox.replay_job, saved) s
        WHERE j.batch_id = s.batch_id AND j.state NOT IN ('done', s.state);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.take_over_replays IS 'for the bridge''s worker: goes on with the replays of the source';
CREATE FUNCTION outbox.source_lacks_replay(job outbox.replay_job) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT job.source = 'log' AND EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress ? 'encoding')
       AND NOT EXISTS (SELECT FROM outbox.handed_replay h WHERE h.batch_id = job.batch_id AND h.may_send)
$$;
COMMENT ON FUNCTION outbox.source_lacks_replay IS 'for a replay''s worker: whether it must wait for the next report';
CREATE FUNCTION outbox.settled_horizon(job outbox.replay_job, OUT horizon jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    job.takeover_from_time := job.from_time;
    SELECT outbox.ask_source(r.conninfo, (r.request || jsonb_build_object('batch_id', job.batch_id))::text) INTO horizon
    FROM outbox.takeover_request(job, 'horizon', 0) r;
    IF horizon @> '{"has_pending": true}' AND (job.to_time < job.requested_at OR NOT EXISTS (
        SELECT FROM outbox.pauses p WHERE p.aggregate_type IS NULL AND p.subject IS NULL))
    THEN
        RAISE object_in_use USING MESSAGE = 'the replay waits until the events of its range are published';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.settled_horizon IS
'what the source can replay; an error while it lacks the outcomes of events from before the request';
CREATE FUNCTION outbox.plan_from_source(job outbox.replay_job, horizon jsonb) RETURNS outbox.replay_job
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    asked CONSTANT outbox.replay_job := job;
BEGIN
    IF (horizon->>'up_to')::timestamptz >= job.from_time THEN
        RETURN NULL;
    END IF;
    PERFORM outbox.report_rewind(b.rewound_at, false) FROM outbox.bridge_source b WHERE b.rewound_at >= job.from_time;
    job.to_position := 0;
    job.takeover_from_time := job.from_time;
    job.takeover_position := pg_sequence_last_value('outbox.position');
    job.takeover_by_aggregate := horizon @> '{"by_aggregate": true}';
    PERFORM outbox.report_overtaking(outbox.overtaking_position(job, false), false,
                                     'Replay whole aggregates: ' || outbox.unfiltered_replay(asked));
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.plan_from_source IS 'plans a replay by the times at which its events were enqueued';
CREATE FUNCTION outbox.plan_handed_replay(batch_id uuid) RETURNS SETOF outbox.replay_job
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    step text := (SELECT h.step FROM outbox.handed_replay h WHERE h.batch_id = batch_id);
    job outbox.replay_job := (SELECT j FROM outbox.replay_job j WHERE j.batch_id = batch_id);
    has_positions boolean := job.to_position < 9223372036854775807 OR job.from_position <> 1
                             OR job.has_start AND job.from_time = '-infinity';
    horizon jsonb;
    detail text;
    hint text;
BEGIN
    IF step IS NULL OR job.state <> 'running' THEN
        RETURN NEXT job;
        RETURN;
    ELSIF step <> 'plan' THEN
        -- outbox.health() knows the words "start a new replay".
        RAISE object_not_in_prerequisite_state USING MESSAGE =
            'only the sidecar that began it has its query, archive or URL; start a new replay on the active sidecar';
    ELSIF outbox.lease_state() <> 'held' THEN
        RETURN;
    END IF;
    BEGIN
        PERFORM outbox.check_replay(job, 0);
        horizon := outbox.settled_horizon(job);
        job := coalesce(
            CASE WHEN job.to_time < job.requested_at AND NOT has_positions
                 THEN outbox.plan_from_source(job, horizon) END,
            outbox.plan_replay(job, has_positions, only_warn => false));
    EXCEPTION WHEN object_in_use OR connection_exception THEN
        -- Under traffic, a short wait is normal, and outbox.health() warns of any job that has an error.
        UPDATE outbox.replay_job j SET last_error = SQLERRM, updated_at = clock_timestamp()
        WHERE j.batch_id = batch_id AND j.started_at < clock_timestamp() - interval '2.5 s';
        RETURN;
    WHEN no_data_found OR object_not_in_prerequisite_state THEN
        GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
        RAISE USING ERRCODE = SQLSTATE, MESSAGE = outbox.whole_error(SQLERRM, detail, hint);
    END;
    RETURN QUERY
        UPDATE outbox.replay_job j
        SET from_position = job.from_position, to_position = job.to_position, ranges = job.ranges,
            takeover_position = job.takeover_position, takeover_from_time = job.takeover_from_time,
            takeover_by_aggregate = job.takeover_by_aggregate, lacks_oldest = job.lacks_oldest
        WHERE j.batch_id = batch_id RETURNING j.*;
    UPDATE outbox.handed_replay h SET step = NULL WHERE h.batch_id = batch_id;
END $$;
COMMENT ON FUNCTION outbox.plan_handed_replay IS
'for a replay''s worker: does for a request what outbox.replay() does for its caller. It returns the job, or no row if
it must be called again later';
CALL outbox.fix_settings('outbox.plan_handed_replay');

-- ---- sql/install/bridge/requests.sql

CREATE TABLE outbox.bridge_call (
    request_id uuid        PRIMARY KEY,
    action     text        NOT NULL,
    state      text        NOT NULL,               -- done or failed
    outcome    jsonb       NOT NULL,
    is_due     boolean     NOT NULL DEFAULT true,  -- the source waits for the outcome
    called_at  timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
CREATE INDEX bridge_call_due ON outbox.bridge_call (called_at) WHERE is_due;
COMMENT ON TABLE outbox.bridge_call IS 'the requests that this sidecar has carried out in the last 30 days';
CREATE FUNCTION outbox.bridge_call_for(action text, arguments jsonb, requested_by name) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    a record;
BEGIN
    SELECT * INTO a FROM jsonb_to_record(arguments) x (
        reason text, subject text, event_id uuid, aggregate_type text, aggregate_id text, event_type text,
        error_code integer, failed_after timestamptz, failed_before timestamptz, max_events bigint, batch_id uuid,
        stream text);
    CASE action
    WHEN 'pause' THEN
        IF NOT outbox.pause(a.aggregate_type, a.subject, a.reason) THEN
            RETURN false;
        END IF;
        UPDATE outbox.pauses p SET paused_by = requested_by
        WHERE (p.aggregate_type, p.subject) IS NOT DISTINCT FROM (a.aggregate_type, a.subject);
        RETURN true;
    WHEN 'resume' THEN
        RETURN outbox.resume(a.aggregate_type, a.subject);
    WHEN 'redrive' THEN
        RETURN outbox.redrive(a.event_id, a.aggregate_type, a.aggregate_id, a.event_type, a.error_code, a.failed_after,
                              a.failed_before, a.max_events);
    WHEN 'discard' THEN
        RETURN outbox.discard(a.reason, a.event_id, a.aggregate_type, a.aggregate_id, a.event_type, a.error_code,
                              a.failed_after, a.failed_before, a.max_events);
    WHEN 'replay_cancel' THEN
        RETURN outbox.replay_cancel(a.batch_id);
    WHEN 'replay_resume' THEN
        RETURN outbox.replay_resume(a.batch_id);
    WHEN 'forget_loss' THEN
        RETURN outbox.forget_loss(a.stream);
    WHEN 'forget_bridge_alarm' THEN
        RETURN outbox.forget_bridge_alarm();
    WHEN 'reset_stats' THEN
        PERFORM outbox.reset_stats();
        RETURN NULL;
    ELSE
        RAISE feature_not_supported USING MESSAGE = format('the sidecar does not know the request "%s"', action);
    END CASE;
END $$;
COMMENT ON FUNCTION outbox.bridge_call_for IS 'calls the function that a request names, and returns its result';
CREATE FUNCTION outbox.bridge_carry_out(requests jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
    asked jsonb;
    detail text;
    hint text;
BEGIN
    DELETE FROM outbox.bridge_call c WHERE c.called_at < clock_timestamp() - interval '30 days' AND NOT c.is_due;
    FOR r IN SELECT * FROM jsonb_to_recordset(requests) x (request_id uuid, action text, call text, job text) LOOP
        UPDATE outbox.bridge_call c SET is_due = true WHERE c.request_id = r.request_id;
        CONTINUE WHEN FOUND;
        BEGIN
            asked := outbox.from_hex(r.call);
            IF r.action = 'replay' THEN
                PERFORM outbox.take_up_replay(outbox.requested_replay(r.request_id, asked));
                CONTINUE;
            END IF;
            PERFORM outbox.take_up_replay(outbox.from_hex(r.job)::jsonb) WHERE r.job IS NOT NULL;
            INSERT INTO outbox.bridge_call
            SELECT r.request_id, r.action, 'done', jsonb_build_object('result', result)
            FROM outbox.bridge_call_for(r.action, asked->'arguments', asked->>'requested_by') result;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
            INSERT INTO outbox.bridge_call
            VALUES (r.request_id, r.action, 'failed',
                    jsonb_build_object('last_error', outbox.whole_error(SQLERRM, detail, hint)));
        END;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_carry_out IS 'for the bridge''s worker: carries out the requests of an answer';
CREATE FUNCTION outbox.bridge_request_outcomes() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (
        SELECT jsonb_agg(jsonb_build_object('request_id', o.request_id, 'action', o.action, 'state', o.state,
                                            'outcome', encode(convert_to(o.outcome::text, 'UTF8'), 'hex'),
                                            'version', o.version, 'is_planned', o.is_planned))
        FROM (SELECT c.request_id, c.action, c.state, c.outcome, NULL AS version, false AS is_planned
              FROM outbox.bridge_call c WHERE c.is_due
              UNION ALL
              (SELECT j.batch_id, 'replay', j.state, outbox.replay_record(j, h.step), j.xmin::text,
                      h.step IS NULL AND j.state IN ('queued', 'running')
               FROM outbox.replay_job j LEFT JOIN outbox.handed_replay h USING (batch_id)
               WHERE j.source <> 'verify' AND h.reported IS DISTINCT FROM j.xmin::text
                 AND NOT EXISTS (SELECT FROM outbox.bridge_call c WHERE c.request_id = j.batch_id)
               ORDER BY j.state = 'done' LIMIT 1000)) o);
END $$;
COMMENT ON FUNCTION outbox.bridge_request_outcomes IS
'part of outbox.bridge_report(): the outcomes of requests, and the replays that have changed';
CREATE FUNCTION outbox.bridge_note_requests(outcomes jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE outbox.bridge_call c SET is_due = false FROM jsonb_to_recordset(outcomes) o (request_id uuid)
    WHERE c.request_id = o.request_id;
    INSERT INTO outbox.handed_replay (batch_id, reported)
    SELECT o.request_id, o.version FROM jsonb_to_recordset(outcomes) o (request_id uuid, version text)
    WHERE o.version IS NOT NULL
    ON CONFLICT (batch_id) DO UPDATE SET reported = excluded.reported;
    UPDATE outbox.handed_replay h SET may_send = true
    FROM jsonb_to_recordset(outcomes) o (request_id uuid, is_planned boolean)
    WHERE h.batch_id = o.request_id AND o.is_planned AND NOT h.may_send;
    IF FOUND THEN
        PERFORM outbox.tell_replayers();
    END IF;
END $$;
COMMENT ON FUNCTION outbox.bridge_note_requests IS
'part of outbox.bridge_advance(): notes that the source has recorded these outcomes';
CREATE FUNCTION outbox.bridge_drop_requests() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_call c WHERE c.is_due AND c.action IN ('pause', 'resume')) THEN
        DELETE FROM outbox.pauses WHERE true;
        INSERT INTO outbox.pauses
        SELECT (jsonb_populate_record(NULL::outbox.pauses, e.value)).*
        FROM outbox.bridge_saved s, jsonb_each(s.configuration) e WHERE e.key ^@ 'pause ';
        PERFORM outbox.tell_relays();
    END IF;
    DELETE FROM outbox.bridge_call c
    WHERE c.is_due AND c.action IN ('pause', 'resume', 'redrive') OR c.action IN ('replay_cancel', 'replay_resume');
    -- The rest is reported only if the source asks again, because by then this sidecar has read their events again.
    UPDATE outbox.bridge_call c SET is_due = false WHERE c.is_due;
END $$;
COMMENT ON FUNCTION outbox.bridge_drop_requests IS
'for the bridge''s worker: takes back the requests whose outcomes the source may lack';

-- ---- sql/install/bridge/queues.sql

CREATE OR REPLACE FUNCTION outbox.bridge_queue_request(
    subscription integer, step text, token text, messages outbox.message[], nats_time timestamptz,
    OUT conninfo text, OUT request text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    loss outbox.subscription_loss;
BEGIN
    -- The rows of a copy are a cache, so a crash may lose them.
    PERFORM set_config('synchronous_commit', 'off', true);
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = subscription RETURNING * INTO loss;
    RETURN QUERY
        SELECT b.conninfo, json_build_object('protocol', 2, 'version', outbox.library_version(),
                                             'source', b.progress->'source', 'fill', json_build_object(
            'step', step, 'token', nullif(token, ''), 'sidecar', b.progress->'sidecar',
            'stream', s.stream, 'durable', s.durable, 'revision', s.revision, 'subject', s.subject,
            'report', CASE WHEN step IN ('load', 'report') THEN outbox.bridge_queue_report(subscription) END,
            'position', (SELECT p FROM outbox.subscription_position p
                         WHERE p.subscription = subscription AND step = 'save'),
            'loss', loss, 'nats_time', nats_time,
            'messages', ARRAY(
                SELECT (m.event_id, m.event_type, m.aggregate_type, m.aggregate_id, m.aggregate_version,
                        to_jsonb(m.payload IS NOT NULL), m.data, m.headers, m.subject, m.stream, m.stream_sequence,
                        m.published_at, m.attempt)::outbox.message
                FROM unnest(messages) m)))::text
        FROM outbox.bridge_source b, outbox.subscription s
        WHERE s.id = subscription AND outbox.lease_state() = 'held';
END $$;
CALL outbox.fix_settings('outbox.bridge_queue_request');

-- ---- sql/install/erase/erasures.sql

COMMENT ON COLUMN outbox.erasures.aggregate_type IS 'as given';
COMMENT ON COLUMN outbox.erasures.aggregate_id IS 'as given';
COMMENT ON COLUMN outbox.erasures.position IS 'the events up to this position are erased';
COMMENT ON COLUMN outbox.erasures.erased_at IS 'when the last call began';
COMMENT ON COLUMN outbox.erasures.erased_by IS 'who made that call';
COMMENT ON COLUMN outbox.erasures.at_source IS 'whether the source of the bridge has confirmed the erasure';
COMMENT ON COLUMN outbox.erasures.call IS 'the id by which the source knows the call';
COMMENT ON COLUMN outbox.erasures.source_cut IS
'the ids of the events that the source has yet to erase, or the position that a spare has learned from it';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'erasures', '1.2.0');

-- ---- sql/install/erase/queues.sql

CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_bare');

-- ---- sql/install/erase/bridge.sql

CREATE OR REPLACE FUNCTION outbox.erase_ask_source(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    b record;
    locks boolean;
    ids jsonb;
    trouble text;
BEGIN
    SELECT s.conninfo, s.state, s.last_error INTO b FROM outbox.bridge_status s;
    IF b.state IS DISTINCT FROM 'active' THEN
        RETURN jsonb_strip_nulls(jsonb_build_object('trouble', coalesce(b.last_error, 'the bridge is ' || b.state)));
    END IF;
    FOREACH locks IN ARRAY ARRAY[step @> '{"dry_run": false}', false] LOOP
        BEGIN
            ids := outbox.ask_source(b.conninfo, jsonb_build_object(
                'protocol', 2, 'version', outbox.library_version(), 'aggregate', jsonb_build_object(
                    'type', encode(convert_to(step->>'type', 'UTF8'), 'hex'),
                    'id', encode(convert_to(step->>'id', 'UTF8'), 'hex'), 'lock', locks))::text);
        EXCEPTION WHEN connection_exception THEN
            trouble := CASE WHEN locks THEN 'a transaction on the source may still be open: ' ELSE '' END || SQLERRM;
        END;
    END LOOP;
    RETURN jsonb_strip_nulls(jsonb_build_object('ids', ids, 'trouble', trouble));
END $$;

-- ---- sql/install/erase/erase.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0');

-- ---- sql/install/log/reset.sql

CREATE OR REPLACE FUNCTION outbox.reset() RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used bigint;
    emptied text;
BEGIN
    used := outbox.reset_begin();
    used := greatest(used, pg_sequence_last_value('outbox.position'), (SELECT max(l.position) FROM outbox.log l), (SELECT max(w.position) FROM outbox.watermark w));
    -- TRUNCATE writes new files, which takes its time, so tables that have never had a row are left out.
    SELECT string_agg(format('ONLY %s', c.oid::regclass), ', ' ORDER BY c.oid) INTO emptied FROM pg_class c
    WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'r'
      AND CASE WHEN c.relname ~ '^(log|ledger)_[0-7]$' OR c.relname = ANY ('{delivery, request, pauses, watermark, archive_troubles, replay_job, resets,
                   verify_runs, verify_finding, stream_mark, stream_loss, backfill_job, discarded_message, erasures,
                   bridge_gap, bridge_call, handed_replay, stream_first_look, queued_message, queue_room,
                   inbox, inbox_version, parked_message, subscription_failure, subscription_loss}') THEN pg_relation_size(c.oid) > 0 END;
    IF emptied IS NOT NULL THEN
        EXECUTE 'TRUNCATE ' || emptied;
    END IF;
    INSERT INTO outbox.watermark (position) SELECT used WHERE used > 0;
    INSERT INTO outbox.resets DEFAULT VALUES;
    PERFORM outbox.tell_armed(), outbox.reset_stats();
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{producer, operator}'::text[]), 'EXECUTE', 'reset', '1.1.0';

-- ---- sql/install/enqueue/typed_ids.sql

DO $$
DECLARE
    f record;
BEGIN
    -- The update runs this again.
    FOR f IN
        SELECT p.proname, id, pg_catalog.pg_get_function_result(p.oid) AS result,
               -- The session may have quote_all_identifiers on.
               pg_catalog.regexp_replace(pg_catalog.pg_get_function_arguments(p.oid), '"*aggregate_id"* "*text"*',
                                         'aggregate_id ' || id) AS arguments,
               CASE p.provolatile WHEN 's' THEN 'STABLE' ELSE 'VOLATILE' END AS volatility,
               CASE p.proparallel WHEN 's' THEN 'SAFE' ELSE 'UNSAFE' END AS parallel,
               (SELECT pg_catalog.string_agg('$' || n || CASE n WHEN a.place THEN '::text' ELSE '' END, ', ' ORDER BY n)
                FROM pg_catalog.generate_series(1, p.pronargs) n) AS passed
        FROM pg_catalog.pg_proc p, pg_catalog.array_position(p.proargnames, 'aggregate_id') a (place),
             pg_catalog.unnest('{numeric, uuid}'::text[]) id
        WHERE p.pronamespace = 'outbox'::pg_catalog.regnamespace AND p.proargtypes[a.place - 1] = 'text'::pg_catalog.regtype
          AND p.proname IN ('history', 'erase', 'partition_of', 'inbox_accept_version', 'inbox_set_version')
        ORDER BY p.proname, id
    LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION outbox.%1$I(%2$s) RETURNS %3$s LANGUAGE sql %4$s PARALLEL %5$s
                                   BEGIN ATOMIC SELECT * FROM outbox.%1$I(%6$s); END',
                                  f.proname, f.arguments, f.result, f.volatility, f.parallel, f.passed);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.%I(%s) IS %L', f.proname,
                                  pg_catalog.regexp_replace(f.arguments, ' DEFAULT [^,]+', '', 'g'),
                                  'the same with an aggregate_id of type ' || f.id);
    END LOOP;
END $$;

-- ---- sql/install/monitor/invalid_settings.sql

CREATE OR REPLACE FUNCTION outbox.setting_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT 'invalid_setting', s.problem, NULL::text FROM outbox.invalid_settings() s(problem);
END $$;
CALL outbox.declare_reason('invalid_setting', 'critical', found_by => 'outbox.setting_findings',
    section => 'Invalid setting', meaning => 'an outbox.* setting is invalid, so some work waits',
    remedy => 'Correct or remove the line, and reload the configuration. The server log says what is wrong with the '
              'value.');

-- ---- sql/install/monitor/workers.sql

CREATE OR REPLACE FUNCTION outbox.lock_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE w.kind WHEN 'a relay' THEN 'relay_waits_for_lock' ELSE 'worker_waits_for_lock' END,
               format('%s has been waiting since %s for a lock%s%s', w.kind, w.since, ' on ' || w.relation, (
                   SELECT string_agg(DISTINCT CASE WHEN l.granted THEN ' held by ' ELSE ' requested by ' END
                                     || coalesce('process ' || l.pid, 'a prepared transaction'), ',')
                   FROM pg_locks l LEFT JOIN pg_database d ON d.oid = l.database
                   WHERE l.granted AND l.transactionid = w.transaction
                      OR l.locktype = 'relation' AND l.relation = w.relation AND d.datname = current_database()
                         AND l.mode ~ '^(Share|ShareRowExclusive|Exclusive|AccessExclusive)Lock$')),
               NULL::text
        FROM outbox.awaited_locks() w;
END $$;
CALL outbox.declare_reason('relay_waits_for_lock', 'critical', found_by => 'outbox.lock_findings',
    section => 'Tables locked', meaning => 'a relay waits for a table lock',
    remedy => 'End the transaction that holds the lock, or have a superuser terminate its process.');
CALL outbox.declare_reason('worker_waits_for_lock', 'warning', found_by => 'outbox.lock_findings',
    section => 'Tables locked', meaning => 'retention, a replay or a subscription waits for a lock',
    remedy => 'End the transaction that holds the lock, or have a superuser terminate its process.');
CREATE OR REPLACE FUNCTION outbox.worker_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT 'launcher_missing', NULL::text, NULL::text WHERE NOT outbox.launcher_runs();
    RETURN QUERY
        SELECT 'waits_for_worker', format('%s has waited for a background worker for %s; max_worker_processes is %s',
                                          w.kind, date_trunc('second', w.waited), current_setting('max_worker_processes')), NULL::text
        FROM outbox.worker_waits() w
        WHERE w.kind <> 'a replay' OR EXISTS (SELECT FROM outbox.replay_job j WHERE j.state IN ('queued', 'running'));
END $$;
CALL outbox.declare_reason('launcher_missing', 'critical', found_by => 'outbox.worker_findings',
    section => 'Launcher not running', meaning => 'the launcher does not run or hangs, so no worker starts',
    remedy => 'If the launcher does not return within seconds, see the server log.');
CALL outbox.declare_reason('waits_for_worker', 'warning', found_by => 'outbox.worker_findings',
    section => 'No background worker free', meaning => 'a process waits for a background worker',
    remedy => 'Raise max_worker_processes, on standbys first, and restart; docs/workers.md says how many are needed.');

-- ---- sql/install/monitor/transactions.sql

CALL outbox.declare_reason('transaction_open', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction',
    meaning => 'a transaction with events has been open for longer than outbox.lag_warning',
    remedy => 'End that transaction. Others that enqueue for the same aggregates wait for it.');
CALL outbox.declare_reason('snapshot_held', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction', meaning => 'a snapshot is older than 12 times outbox.lag_warning',
    remedy => 'End the transaction that holds the snapshot.');

-- ---- sql/install/monitor/standby.sql

CALL outbox.declare_reason('standby_absent', 'critical', found_by => 'outbox.standby_findings',
    section => 'Synchronous standby absent', meaning => 'commits wait for a synchronous standby that is away or hangs',
    remedy => 'Start the standby, or repair its connection. Do not cancel or end the waiting sessions, and do not '
              'restart the primary: that publishes events that no standby has. If the standby is lost, have a '
              'superuser remove it from synchronous_standby_names and reload. That gives up durability: a failover '
              'can then lose events. If a failover tool manages that setting, change it only in the tool.');

-- ---- sql/install/monitor/trace.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{monitor, reader}'::text[]), 'EXECUTE', 'trace', '1.4.0';

-- ---- sql/install/monitor/lint.sql

COMMENT ON COLUMN outbox.lint_functions.oid IS 'the function''s OID';
COMMENT ON COLUMN outbox.lint_functions.name IS 'its signature';
COMMENT ON COLUMN outbox.lint_functions.source IS 'its text without comments';
CALL outbox.fix_settings('outbox.lint_for');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lint', NULL, '1.3.0');

-- ---- sql/install/monitor/causes.sql

CREATE OR REPLACE FUNCTION outbox.causes_of(reason text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    no_commits CONSTANT text[] := '{standby_absent}';
    no_workers CONSTANT text[] := '{wrong_version, not_armed, invalid_setting}';
    no_relay CONSTANT text[] := '{relay_waits_for_lock, relay_failed, relay_missing, relay_frozen, relays_off}';
    no_stream CONSTANT text[] := '{not_connected, stream_trouble, sidecar_denied, circuit_open}';
    no_publishing CONSTANT text[] := no_workers || no_commits || no_relay || no_stream || '{source_unreachable}';
BEGIN
    RETURN CASE
        WHEN reason IN ('transaction_open', 'snapshot_held', 'tables_locked', 'relay_waits_for_lock',
                        'worker_waits_for_lock', 'relay_frozen')
            THEN no_commits
        WHEN reason IN ('relay_missing', 'relays_missing')
            THEN no_workers || '{launcher_missing, relay_waits_for_lock}'
        WHEN reason = 'waits_for_worker'
            THEN '{launcher_missing}'
        WHEN reason = 'events_retried'
            THEN no_workers || no_stream
        WHEN reason IN ('backlog_late', 'source_late')
            THEN no_publishing || '{events_retried, too_many_waiting, aggregates_blocked}'
        WHEN reason IN ('max_pending_reached', 'too_many_waiting')
            THEN no_publishing || '{aggregates_blocked, paused, events_retried}'
        WHEN reason = 'replay_stopped'
            THEN no_workers
        WHEN reason = 'source_unreachable'
            THEN '{wrong_version}'
        WHEN reason = 'retention_held_up'
            THEN no_workers || no_commits || '{archive_failing}'
        WHEN reason = 'subscription_stopped'
            THEN no_workers || no_commits
        WHEN reason = 'subscription_late'
            THEN no_workers || no_commits || '{subscription_paused, subscription_stopped, consumer_in_use}'
                 || '{subscription_blocked, queue_unattended, subscription_failing, subscription_denied}'
                 || '{rebuild_failed, queue_rebuilding}'
        WHEN reason = 'queue_full'
            THEN '{subscription_stopped, queue_unattended, subscription_failing}'
    END;
END $$;
CREATE OR REPLACE FUNCTION outbox.judge_findings(findings jsonb)
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        WITH judged AS (
            SELECT j.*, outbox.causes_of(j.reason) AS causes,
                   substring(j.detail FROM '^(?:subscription|queue) ([^ ]*[^ :])') AS subscription,
                   -- The detail of invalid_setting ends with the work that it stops, in these words.
                   CASE WHEN j.reason = 'retention_held_up' THEN 'removal'
                        WHEN j.reason = 'replay_stopped' THEN 'replays'
                        WHEN starts_with(j.reason, 'subscription_') THEN 'subscriptions'
                        ELSE 'publishing' END AS work
            FROM jsonb_to_recordset(findings) f (reason text, detail text, remedy text),
                 outbox.judge_finding(f.reason, f.detail, f.remedy) j
        )
        SELECT j.verdict, j.reason, j.detail, coalesce(cause.remedy, j.remedy)
        FROM judged j
        LEFT JOIN LATERAL (
            SELECT format(CASE WHEN j.reason = 'max_pending_reached'
                                   THEN 'Raise outbox.max_pending, or resolve %s. %s'
                               WHEN j.reason = 'too_many_waiting'
                                   THEN 'Raise outbox.max_waiting_aggregates, or resolve %s. %s'
                               -- Their own remedies end a session, which may be one that waits for the standby.
                               WHEN j.causes = '{standby_absent}'
                                   THEN 'Resolve %s first, and then ask again. %s'
                               ELSE 'Resolve %s first. %s If this finding remains: %s' END,
                          c.reason, c.remedy, j.remedy) AS remedy
            FROM judged c
            WHERE c.reason = ANY (j.causes) AND (c.subscription IS NULL OR c.subscription = j.subscription)
              AND (c.reason <> 'invalid_setting' OR split_part(c.detail, '; stopped: ', -1) ~ j.work)
            ORDER BY array_position(j.causes, c.reason), c.detail
            LIMIT 1
        ) cause ON true
        -- A blocked aggregate must not hide an outage from whoever reads only the first finding.
        ORDER BY j.verdict, j.reason = 'aggregates_blocked', j.reason, j.detail;
END $$;

-- ---- sql/install/monitor/health.sql

CREATE OR REPLACE FUNCTION outbox.health(OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    findings jsonb;
BEGIN
    -- A transaction otherwise keeps its first view of the other sessions.
    PERFORM pg_stat_clear_snapshot();
    IF EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded') THEN
        findings := '[{"reason": "library_not_preloaded"}]';
    ELSIF EXISTS (SELECT FROM outbox.version_findings()) THEN
        -- The other checks call functions that another library may lack.
        SELECT jsonb_agg(f) INTO findings
        FROM (SELECT * FROM outbox.version_findings()
              UNION ALL SELECT 'standby', NULL, NULL WHERE pg_is_in_recovery()) f;
    ELSIF pg_is_in_recovery() THEN
        SELECT jsonb_agg(f) INTO findings
        FROM (SELECT * FROM outbox.setting_findings() UNION ALL SELECT 'standby', NULL, NULL) f;
    ELSE
        SELECT jsonb_agg(f) INTO findings FROM outbox.findings() f;
    END IF;
    IF findings IS NULL THEN
        RETURN QUERY SELECT 'ok', NULL::text, NULL::text, NULL::text;
    ELSE
        RETURN QUERY SELECT * FROM outbox.judge_findings(findings);
    END IF;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    SELECT jsonb_agg(f) INTO findings
    FROM (SELECT * FROM outbox.relay_findings()
          UNION ALL SELECT * FROM outbox.lock_findings()
          UNION ALL SELECT * FROM outbox.standby_findings()
          UNION ALL SELECT 'tables_locked', NULL, NULL) f;
    RETURN QUERY SELECT * FROM outbox.judge_findings(findings);
END $$;
CALL outbox.declare_reason('library_not_preloaded', 'critical', found_by => NULL,
    section => 'Library not preloaded', meaning => 'events are kept, but not published',
    remedy => 'Add "outbox" to shared_preload_libraries and restart the server.');
CALL outbox.declare_reason('wrong_version', 'critical', found_by => NULL,
    section => 'Wrong version', meaning => 'the library and the extension have different versions',
    remedy => 'Update standbys first. Restart the server if it has the old library. Set lock_timeout, because new '
              'events wait behind the update. As a superuser, run ALTER EXTENSION outbox UPDATE;');
CALL outbox.declare_reason('standby', 'warning', found_by => NULL,
    section => 'Standby', meaning => 'this server publishes nothing',
    remedy => 'Connect to the primary.');
CALL outbox.declare_reason('tables_locked', 'critical', found_by => NULL,
    section => 'Tables locked', meaning => 'a table of the extension is locked, so some checks could not run',
    remedy => 'End the transaction that holds the lock. To find it, run SELECT pid, relation::regclass, mode FROM '
              'pg_locks WHERE granted AND mode = ''AccessExclusiveLock'' AND relation IS NOT NULL;');
CALL outbox.declare_reason('check_failed', 'critical', found_by => NULL,
    section => 'Check failed', meaning => 'a check has raised an error, so a problem may be hidden',
    remedy => 'Ask again in a new transaction. If the error lasts, correct what it names.');
CALL outbox.fix_settings('outbox.health');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'health');

-- ---- sql/install/monitor/report_figures.sql

CREATE OR REPLACE FUNCTION outbox.report_pending(
    max_rows integer, OUT aggregate_type text, OUT event_type text, OUT subject text, OUT due_at timestamptz, OUT weight double precision)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    behind bigint := coalesce((SELECT max(w.position) FROM outbox.watermark w), 0);
    last bigint := coalesce((SELECT max(l.position) FROM outbox.log l), 0);
    reached bigint;
    stretches int8multirange;
    step bigint;
    rest bigint := (SELECT sum(s.backlog) FROM outbox.status() s WHERE s.database = current_database());
    counted bigint;
    -- The relays count a dead letter that blocks its aggregate, so it is counted here, too.
    passed bigint[] := ARRAY(SELECT d.position FROM outbox.delivery d WHERE d.state IN ('r', 'b') AND d.position <= behind
                             ORDER BY d.position LIMIT max_rows);
BEGIN
    -- The log is locked by now.
    PERFORM outbox.require_complete();
    -- Below the watermark lie redriven events, and events that it has passed without an acknowledgement.
    passed := passed || ARRAY(SELECT outbox.passed_positions(behind, max_rows));
    SELECT max(h.position) INTO reached
    FROM (SELECT l.position FROM outbox.log l WHERE l.position > behind ORDER BY l.position LIMIT max_rows) h;
    RETURN QUERY
        SELECT l.aggregate_type, l.event_type, l.subject, greatest(l.created_at, l.not_before), 1::double precision
        FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE l.position > behind AND l.position <= reached
          AND (d.state IN ('r', 'b') OR d.state IS NULL AND outbox.settled_at(l.position) IS NULL)
        UNION ALL
        SELECT l.aggregate_type, l.event_type, l.subject, greatest(l.created_at, l.not_before), 1
        FROM outbox.log l WHERE l.position = ANY (passed);
    GET DIAGNOSTICS counted = ROW_COUNT;
    IF reached IS NULL OR reached >= last THEN
        RETURN;
    END IF;
    SELECT int8multirange(int8range(reached, last, '(]')) - coalesce(range_agg(int8range(g.after, g.up_to, '(]')), '{}')
    INTO stretches FROM outbox.position_gaps(reached, last) g;
    step := ceil((SELECT sum(upper(s) - lower(s)) FROM unnest(stretches) s) / max_rows);
    rest := CASE WHEN rest > 0 THEN greatest(rest - counted, 0) END;
    RETURN QUERY
        SELECT l.aggregate_type, l.event_type, l.subject, greatest(l.created_at, l.not_before),
               coalesce(rest::double precision / count(*) OVER (), step)
        -- not at even distances: events may come in a rhythm of their own
        FROM (SELECT g + (hashint8(g) & 2147483647) % step AS pos
              FROM unnest(stretches) s, generate_series(lower(s), upper(s) - 1, step) g) p
        CROSS JOIN LATERAL (SELECT x.position, x.aggregate_type, x.event_type, x.subject, x.created_at, x.not_before
                            FROM outbox.log x WHERE x.position = p.pos OFFSET 0) l
        LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE d.state IN ('r', 'b') OR d.state IS NULL AND outbox.settled_at(l.position) IS NULL;
END $$;
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE', unnest('{report_backlog, report_subjects, report_dead_letters, report_blocked}'::name[]);

-- ---- sql/install/monitor/report_sections.sql

CREATE OR REPLACE FUNCTION outbox.html_tiles() RETURNS text LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    s record;
    t record;
    f record;
    l record;
    scheduled bigint := coalesce(outbox.scheduled_events(NULL, NULL), 0);
BEGIN
    -- a pause is not a failure
    SELECT sum(x.backlog) AS backlog, max(x.oldest_pending_age) AS oldest, sum(x.in_flight) AS in_flight, count(x.pid) AS relays,
           count(*) FILTER (WHERE x.state = 'active') AS active, count(*) FILTER (WHERE x.state IN ('paused', 'idle', 'waiting')) AS paused
    INTO s FROM outbox.status() x WHERE x.database = current_database();
    SELECT * INTO t FROM outbox.trouble() x;
    SELECT sum(x.published) / 5.0 AS published, sum(x.enqueued) / 5.0 AS enqueued
    INTO f FROM outbox.throughput x
    WHERE x.minute < date_trunc('minute', clock_timestamp()) AND x.minute >= date_trunc('minute', clock_timestamp()) - interval '5 min';
    SELECT * INTO l FROM outbox.latency x WHERE x.stage = 'commit to ack';
    RETURN '<dl class="tiles">' || concat(
        outbox.html_tile('To publish', outbox.html_number(s.backlog),
            concat_ws(', ', CASE WHEN scheduled > 0 THEN outbox.html_number(scheduled) || ' scheduled' END,
                      CASE WHEN s.oldest IS NULL AND s.backlog > scheduled THEN 'age not known'
                           WHEN s.backlog > scheduled THEN 'oldest ' || outbox.html_duration(extract(epoch FROM s.oldest)::double precision)
                           WHEN scheduled > 0 THEN 'none due' ELSE 'events' END),
            CASE WHEN s.oldest > outbox.lag_limit() THEN 'warning' END),
        outbox.html_tile('Published', outbox.html_number(f.published) || '<small> /min</small>', outbox.html_number(f.enqueued) || ' /min enqueued', NULL),
        outbox.html_tile('Commit to ack', outbox.html_duration(l.p50_ms / 1000), 'p99 ' || outbox.html_duration(l.p99_ms / 1000), NULL),
        outbox.html_tile('Dead letters', outbox.html_number(t.dead_letters), t.retried || ' to be retried', CASE WHEN t.dead_letters > 0 THEN 'warning' END),
        outbox.html_tile('Blocked', outbox.html_number(t.blocked_aggregates), 'aggregates, by dead letters',
            CASE WHEN t.blocked_aggregates > 0 THEN 'critical' END),
        outbox.html_unhandled_tile(),
        outbox.html_queue_tile(),
        outbox.html_tile('Relays', outbox.html_number(s.active), 'active of ' || s.relays || ', ' || coalesce(s.in_flight, 0) || ' in flight',
            CASE WHEN s.active + s.paused = 0 THEN 'critical' WHEN s.active < s.relays THEN 'warning' END)) || '</dl>';
END $$;
CREATE OR REPLACE FUNCTION outbox.html_blocked() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l, ARRAY[outbox.html_name(b.aggregate_type), outbox.html_name(b.aggregate_id), outbox.html_age(b.since),
                               CASE WHEN b.depth >= 10000 THEN '10,000 or more' ELSE outbox.html_number(b.depth) END, b.attempts::text,
                               format('<b class="pill %s">%s</b>', CASE b.reason WHEN 'retrying' THEN 'warning' ELSE 'critical' END, b.reason),
                               CASE WHEN b.reason = 'retrying' THEN outbox.html_time(b.next_attempt_at) END, outbox.html_error(b.last_error)],
                               ARRAY[NULL, NULL, extract(epoch FROM clock_timestamp() - b.since), b.depth, b.attempts, NULL, extract(epoch FROM b.next_attempt_at), NULL]::text[]), '' ORDER BY b.since)
         FROM outbox.report_blocked(50) b), 'No failed event holds up publishing.')
    FROM (SELECT '{Aggregate type,Id,#Age,#Later events,#Attempts,State,@Next attempt,Error}'::text[] AS l) x;
END;

-- ---- sql/install/monitor/report_queues.sql

CREATE FUNCTION outbox.html_unhandled_tile() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_tile('To handle', outbox.html_number(sum(s.waiting)),
        concat_ws(', ', CASE WHEN bool_or(s.lag IS NULL) THEN 'or more'
                             WHEN max(s.lag) = '0' THEN 'messages'
                             ELSE 'oldest ' || outbox.html_duration(extract(epoch FROM max(s.lag))) END,
                  (SELECT outbox.html_number(count(*)) || ' more parked' FROM outbox.parked_messages
                   HAVING count(*) > 0)),
        CASE WHEN max(s.lag) > outbox.lag_limit() THEN 'warning' END)
    FROM outbox.subscriptions s WHERE s.handler IS NOT NULL OR EXISTS (SELECT FROM outbox.queue)
    HAVING count(*) > 0;
END;
COMMENT ON FUNCTION outbox.html_unhandled_tile() IS
'the messages that wait for subscriptions and queues; null if there are neither';
CREATE OR REPLACE FUNCTION outbox.html_subscriptions() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH failing AS (
        SELECT s.stream, s.durable, count(m.subscription)
        FROM outbox.queue q JOIN outbox.subscription s ON s.durable = q.name AND s.handler IS NULL
        LEFT JOIN outbox.queued_failing m ON m.subscription = s.id GROUP BY 1, 2
    ), parked AS (
        SELECT m.stream, m.durable, count(*) FROM outbox.parked_messages m GROUP BY 1, 2
    ), listed AS (
        SELECT s.stream, s.durable, s.state, s.lag, s.waiting, s.rate, f.count AS failing,
               CASE WHEN s.handler IS NOT NULL OR f.count IS NOT NULL THEN coalesce(p.count, 0) END AS parked
        FROM outbox.subscriptions s
        LEFT JOIN parked p USING (stream, durable)
        LEFT JOIN failing f USING (stream, durable)
    )
    SELECT CASE WHEN EXISTS (SELECT FROM outbox.bridge_status)
                THEN '<p class="note">The queues are in the source. A queue has a row here while this sidecar fills '
                     'it, and that row counts only the messages that are not stored there yet.</p>'
                ELSE '' END || outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(s.stream), outbox.html_name(s.durable), outbox.html_state(s.state),
                          CASE WHEN s.lag IS NULL THEN 'unknown' WHEN s.lag = '0' THEN 'none'
                               ELSE outbox.html_duration(extract(epoch FROM s.lag)) END,
                          outbox.html_number(s.waiting), outbox.html_number(s.rate),
                          outbox.html_number(s.parked), outbox.html_number(s.failing)],
                    ARRAY[NULL, NULL, NULL, extract(epoch FROM s.lag), s.waiting, s.rate,
                          s.parked, s.failing]::text[]), '' ORDER BY s.lag DESC, s.stream, s.durable)
         FROM listed s),
        'This database has no subscriptions.')
    FROM (SELECT '{Stream,Consumer,State,#Lag,#Waiting,#Handled per second,#Parked,#Failing in queue}'::text[] AS l) x;
END;
CREATE OR REPLACE FUNCTION outbox.html_messages(caller oid) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH ranked AS (
        SELECT m.id, row_number() OVER (PARTITION BY m.subscription, m.last_error IS NULL
                                        ORDER BY m.failed_at DESC, m.id) <= 50 AS is_listed
        FROM outbox.queued_message m WHERE NOT m.parked AND m.failed_at IS NOT NULL
        UNION ALL
        SELECT p.id, row_number() OVER (PARTITION BY p.stream, p.durable ORDER BY p.id) <= 50
        FROM outbox.parked_messages p WHERE p.attempts > 0 OR p.error_code = '38000'
    ), listed AS (
        SELECT f.id, f.stream, f.durable, f.event_id, f.aggregate_type, f.aggregate_id, f.event_type, f.attempts,
               CASE WHEN f.error_code IS NULL THEN 'waiting' ELSE 'failing' END AS state, f.next_attempt_at,
               f.last_error
        FROM outbox.failing_messages f WHERE f.id = ANY (ARRAY(SELECT r.id FROM ranked r WHERE r.is_listed))
        UNION ALL
        SELECT p.id, p.stream, p.durable, p.event_id, p.aggregate_type, p.aggregate_id, p.event_type, p.attempts,
               'parked', NULL, p.last_error
        FROM outbox.parked_messages p WHERE p.id = ANY (ARRAY(SELECT r.id FROM ranked r WHERE r.is_listed)))
    SELECT '<h3>Failing, parked and snoozed messages</h3><p class="note">Up to 50 of each for a consumer, without '
        'those behind them. Failing ones are listed only for queues. '
        || (SELECT CASE WHEN count(*) > 0 THEN outbox.html_number(count(*)) || ' more not listed. ' ELSE '' END
            FROM ranked r WHERE NOT r.is_listed)
        || 'A snoozed message is shown as waiting. An error can quote data, so only the handler''s role and roles '
        'with <code>outbox.grant_reader()</code> get it here.</p>' || outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(m.stream || '/' || m.durable), outbox.html_name(m.aggregate_type),
                          outbox.html_name(m.aggregate_id), outbox.html_name(m.event_type), m.attempts::text,
                          '<span class="nowrap">' || m.state || '</span>', outbox.html_time(m.next_attempt_at),
                          '<code>' || m.event_id || '</code>', outbox.html_failure(caller, s.run_as, m.last_error)],
                    ARRAY[NULL, NULL, NULL, NULL, m.attempts, NULL, extract(epoch FROM m.next_attempt_at), NULL,
                          NULL]::text[]), '' ORDER BY m.state, m.id)
         FROM listed m JOIN outbox.subscription s USING (stream, durable)), NULL)
    FROM (SELECT '{Consumer,Aggregate type,Aggregate id,Event type,#Attempts,State,@Next attempt,Event id,
                   Error}'::text[] AS l) x;
END;

-- ---- sql/install/monitor/report_health.sql

CREATE FUNCTION outbox.html_remedy(remedy text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT string_agg(coalesce('<pre>' || outbox.html_text(rtrim(t.part[1])) || '</pre>', outbox.html_text(t.part[2])),
                      '' ORDER BY t.i)
    FROM regexp_matches(remedy, $re$
             ( (?: (?:SELECT|CALL|ALTER|DROP|SET|COMMIT|ROLLBACK) \s (?: '[^']*' | "[^"]*" | [^'";] )* ; \s? )+ )
             (?: --\s )?
           | ( "[^"]*" | \w+\s? | . )$re$, 'gx') WITH ORDINALITY t (part, i);
END;
COMMENT ON FUNCTION outbox.html_remedy IS 'a remedy of outbox.health(), with its SQL set apart as commands';
CREATE FUNCTION outbox.html_causes(caller oid, reason text, detail text, remedy text) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH named (label, number, aggregate, event_id, error) AS (
        SELECT 'Position', d.position, d.aggregate_type || ' ' || d.aggregate_id, d.event_id,
               outbox.html_error(d.last_error)
        FROM outbox.dead_letters d
        WHERE reason IN ('aggregates_blocked', 'dead_letters')
          AND (strpos(detail, d.event_id::text) > 0 OR strpos(remedy, 'position = ' || d.position || ';') > 0)
        UNION ALL
        SELECT m.label, m.number, (m.message).aggregate_type || ' ' || (m.message).aggregate_id, (m.message).event_id,
               outbox.html_failure(caller, s.run_as, m.last_error)
        FROM outbox.subscription s, LATERAL (
            SELECT 'Message', q.id, q.message, q.last_error FROM outbox.queued_message q
            WHERE q.subscription = s.id AND q.failed_at IS NOT NULL
              AND (strpos(detail, q.event_id::text) > 0 OR strpos(remedy, ', ' || q.id || ');') > 0)
            UNION ALL
            SELECT 'Message', p.id, p.message, p.last_error FROM outbox.parked_message p
            WHERE p.subscription = s.id AND p.attempts <> 0
              AND (strpos(detail, (p.message).event_id::text) > 0 OR strpos(remedy, ', ' || p.id || ');') > 0)
            UNION ALL
            SELECT 'Sequence', f.stream_sequence, NULL, f.last_error FROM outbox.subscription_failure f
            WHERE f.subscription = s.id AND detail LIKE '% at sequence ' || f.stream_sequence
        ) m (label, number, message, last_error)
        WHERE reason IN ('subscription_failing', 'messages_parked')
          AND split_part(detail, ' ', 2) = s.stream || '/' || s.durable
    )
    SELECT string_agg(format('<div class="cause">%s%s</div>',
                             concat_ws(' &middot; ', n.label || ' ' || n.number, outbox.html_name(n.aggregate),
                                       'event ' || n.event_id), n.error), '' ORDER BY n.number)
    FROM named n;
END;
COMMENT ON FUNCTION outbox.html_causes IS 'the failed events that a finding names, each with its ids and its error';
CREATE FUNCTION outbox.html_verdict(caller oid) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT format('<section id="health" class="verdict %s"><h2><span class="mark" aria-hidden="true"></span>%s</h2>'
                  '%s%s</section>', min(h.verdict),
        CASE WHEN min(h.verdict) = 'ok' THEN 'Events flow'
             WHEN min(h.verdict) = 'warning' THEN 'Needs attention'
             WHEN bool_or(h.reason = 'stream_lost_events') THEN 'Events may be lost'
             ELSE 'Events are stuck' END,
        coalesce('<ul>' || string_agg(format(
                     '<li class="%1$s"><h3>%2$s <b class="pill %1$s">%1$s</b></h3><p>%3$s</p>%4$s'
                     '<div class="remedy">%5$s</div></li>',
                     h.verdict, outbox.html_text(replace(h.reason, '_', ' ')), outbox.html_text(h.detail),
                     outbox.html_causes(caller, h.reason, h.detail, h.remedy), outbox.html_remedy(h.remedy)),
                     '' ORDER BY h.i) FILTER (WHERE h.reason IS NOT NULL) || '</ul>',
                 '<p>No problem was found.</p>'),
        (SELECT '<p>This sidecar''s report leaves out the source''s queues, and does not count the events '
                'that it has yet to fetch. For both, run <code>outbox-top</code> on the source.</p>'
         FROM outbox.bridge_status))
    FROM outbox.health() WITH ORDINALITY h (verdict, reason, detail, remedy, i);
END;
COMMENT ON FUNCTION outbox.html_verdict IS 'outbox.health() as the page''s first section: verdict, reasons and advice';

-- ---- sql/install/monitor/report_page.sql

CREATE OR REPLACE FUNCTION outbox.html_style() RETURNS text LANGUAGE sql IMMUTABLE BEGIN ATOMIC SELECT $css$
:root{color-scheme:light dark;--bg:#f3f5f8;--card:#fff;--ink:#17212b;--dim:#55626f;--line:#dde4ea;--k1:#2563c9;--k2:#0b7a5b;--k3:#b3261e;--chip:#eaeff4;
--ok:#0b7a5b;--warning:#b06f00;--critical:#b3261e;--ok-bg:#dcf3ea;--ok-ink:#0a5f48;--warning-bg:#fdeecb;--warning-ink:#744600;--critical-bg:#fbdedb;--critical-ink:#8f1d17;
--shadow:0 1px 2px #1b2a3a14,0 4px 16px #1b2a3a0d}
@media (prefers-color-scheme:dark){:root{--bg:#0e141a;--card:#172029;--ink:#e7edf3;--dim:#9fb0c0;--line:#2a3642;--k1:#6ea8fe;--k2:#3ecf9f;--k3:#ff8a80;--chip:#22303c;
--ok:#3ecf9f;--warning:#f3c05c;--critical:#ff8a80;--ok-bg:#123a2e;--ok-ink:#8ae8c7;--warning-bg:#43330f;--warning-ink:#f7d385;--critical-bg:#4c1b18;--critical-ink:#ffb9b2;--shadow:none}}
*{box-sizing:border-box}
body{margin:0;background:var(--bg);color:var(--ink);font:15px/1.5 system-ui,-apple-system,"Segoe UI",Roboto,"Noto Sans",sans-serif;-webkit-text-size-adjust:100%}
header,main,footer{max-width:1240px;margin:0 auto;padding:0 20px}
header{padding-top:28px;padding-bottom:14px}
h1{margin:0;font-size:26px;line-height:1.25;letter-spacing:-.01em;overflow-wrap:anywhere}
h1 span{color:var(--dim);font-weight:400}
header p{margin:4px 0 0;color:var(--dim);overflow-wrap:anywhere}
nav{display:flex;flex-wrap:wrap;gap:6px;margin-top:14px}
nav a{color:var(--ink);background:var(--chip);border-radius:999px;padding:3px 12px;text-decoration:none;font-size:13.5px}
nav a:hover,nav a:focus-visible{outline:2px solid var(--k1)}
section,.tile{background:var(--card);border:1px solid var(--line);border-radius:12px;box-shadow:var(--shadow)}
section{padding:18px 20px 20px;margin:16px 0;min-width:0}
h2{margin:0 0 10px;font-size:18px}
h3{margin:18px 0 8px;font-size:14px}
.note,.none{color:var(--dim);margin:0 0 10px;font-size:13.5px}
.none{margin:4px 0}.note a{color:inherit}
code,pre{font:12.5px/1.45 ui-monospace,SFMono-Regular,Menlo,Consolas,"DejaVu Sans Mono",monospace}
pre{user-select:all;-webkit-user-select:all;margin:4px 0 8px;padding:8px 10px;background:var(--chip);border-radius:8px;white-space:pre-wrap;overflow-wrap:anywhere}
.verdict{border-left:6px solid var(--mood);--mood:var(--ok)}
.verdict.warning{--mood:var(--warning)}.verdict.critical{--mood:var(--critical)}
.verdict h2{display:flex;align-items:center;gap:10px;font-size:20px;margin:0}
.verdict>p{margin:4px 0 0;color:var(--dim)}.verdict>ul+p{margin-top:14px}
.mark{width:14px;height:14px;border-radius:50%;background:var(--mood);box-shadow:0 0 0 5px color-mix(in srgb,var(--mood) 22%,transparent);margin:0 5px}
.verdict ul{list-style:none;margin:12px 0 0;padding:0;display:grid;gap:12px}
.verdict li{border-top:1px solid var(--line);padding-top:10px}
.verdict li h3{margin:0;font-size:15px}.verdict li h3::first-letter{text-transform:uppercase}
.verdict li p{margin:2px 0 0;overflow-wrap:anywhere}.verdict li p::first-letter{text-transform:uppercase}
.remedy,.cause{margin-top:8px;overflow-wrap:anywhere}
.cause{border-left:3px solid var(--critical);padding-left:10px;color:var(--dim);font-size:13.5px}
.cause code,.cause i{display:block;color:var(--ink)}.cause .name{display:inline;unicode-bidi:isolate}
.pill{display:inline-block;font-size:12px;font-weight:600;border-radius:999px;padding:1px 9px;white-space:nowrap;vertical-align:1px}
.pill.ok{background:var(--ok-bg);color:var(--ok-ink)}.pill.warning{background:var(--warning-bg);color:var(--warning-ink)}.pill.critical{background:var(--critical-bg);color:var(--critical-ink)}
.tiles{display:grid;grid-template-columns:repeat(auto-fit,minmax(135px,1fr));gap:12px;margin:16px 0}
.tile{padding:12px 16px;border-top:3px solid var(--line)}
.tile.warning{border-top-color:var(--warning)}.tile.critical{border-top-color:var(--critical)}
.tile dt{color:var(--dim);font-size:13px}.tile dd{margin:0;font-size:25px;font-weight:650;letter-spacing:-.01em;font-variant-numeric:tabular-nums;line-height:1.3}
.tile dd.sub{font-size:13px;font-weight:400;color:var(--dim);letter-spacing:0}.tile small{font-size:14px;font-weight:400;color:var(--dim)}
.legend{list-style:none;display:flex;flex-wrap:wrap;gap:4px 18px;margin:0 0 10px;padding:0;font-size:13px;color:var(--dim)}
.legend li::before{content:"";display:inline-block;width:11px;height:11px;border-radius:3px;margin-right:7px;background:var(--c)}
.k1{--c:var(--k1)}.k2{--c:var(--k2)}.k3{--c:var(--k3)}
.flow{display:grid;grid-template-columns:auto 1fr;gap:0 8px}
.scale{display:flex;flex-direction:column;justify-content:space-between;text-align:right;font-size:12px;color:var(--dim);font-variant-numeric:tabular-nums;margin:-9px 0}
.plot{position:relative;height:220px;min-width:0}
.plot svg{position:absolute;inset:0;width:100%;height:100%}
svg path{fill:none;stroke:var(--c);stroke-width:1.8;stroke-linejoin:round;vector-effect:non-scaling-stroke}
svg path.grid{stroke:var(--line);stroke-width:1}svg path.area{stroke:none;fill:var(--k2);fill-opacity:.14}
.cursor{position:absolute;top:0;bottom:0;width:1px;background:var(--ink);display:none}
.ticks{grid-column:2;position:relative;height:22px;font-size:12px;color:var(--dim);font-variant-numeric:tabular-nums;margin-top:4px}
.ticks span{position:absolute;transform:translateX(-50%)}
.flow output{grid-column:2;font-size:13px;color:var(--dim);min-height:21px;font-variant-numeric:tabular-nums}
.stages{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(300px,100%),1fr));gap:22px}
.stage{min-width:0}.stage h3{margin:0 0 8px}.stage>svg{width:100%;height:110px;display:block;border-bottom:1px solid var(--line)}
.stage rect{fill:var(--k1)}.ends{display:flex;justify-content:space-between;font-size:12px;color:var(--dim);margin-top:3px}
.stage dl{display:grid;grid-template-columns:repeat(4,1fr);gap:8px;margin:10px 0 4px}.stage dt{font-size:12px;color:var(--dim)}.stage dd{margin:0;font-weight:600;font-variant-numeric:tabular-nums}.stage .note{margin:0}
.bar{display:flex;height:14px;border-radius:4px;overflow:hidden;gap:1px;min-width:3px}.bar i{min-width:3px;flex-basis:0;background:var(--c)}
.a1{--c:#8fd3bd}.a2{--c:#3fae90}.a3{--c:#e6bd4f}.a4{--c:#ee9a3c}.a5{--c:#de6434}.a6{--c:#b3261e}.a7{--c:#8996a3}
table{width:100%;border-collapse:collapse;font-size:13.5px}
th{text-align:left;border-bottom:1px solid var(--line);padding:0;vertical-align:bottom}
th button{all:unset;cursor:pointer;color:var(--dim);font-size:12.5px;font-weight:600;padding:5px 10px 5px 0;box-sizing:border-box}
th button:hover{color:var(--ink)}th button:focus-visible{outline:2px solid var(--k1);border-radius:4px}
th[aria-sort] button{color:var(--ink)}th[aria-sort=ascending] button::after{content:" \2191"}th[aria-sort=descending] button::after{content:" \2193"}
td{padding:7px 10px 7px 0;border-bottom:1px solid var(--line);vertical-align:top;overflow-wrap:anywhere;unicode-bidi:isolate}
tbody tr:last-child td{border-bottom:0}
td.n,th.n{text-align:right}td.n{font-variant-numeric:tabular-nums;overflow-wrap:normal}th.n button{text-align:right}
td.n+td:not(.n),th.n+th:not(.n) button{padding-left:14px}
td:last-child,th:last-child button{padding-right:0}
.name{display:inline-block;min-width:9ch;max-width:30ch;overflow-wrap:anywhere}td>code{display:inline-block;min-width:14ch}time,.nowrap{white-space:nowrap}
#backlog td:last-child{width:45%}#backlog td .bar{margin-top:3px}
@media (min-width:1101px){#subscriptions td>code{max-width:34ch}#subscriptions h3~table td:first-child{min-width:18ch}}
footer{color:var(--dim);font-size:13px;padding-bottom:32px}
@media (max-width:1100px){header,main,footer{padding-left:14px;padding-right:14px}section{padding:14px}
table,tbody,tr,td,thead,th{display:block}
thead tr{display:flex;flex-wrap:wrap;gap:6px;margin-bottom:10px}thead tr::before{content:"Sort by";color:var(--dim);font-size:12.5px;padding:3px 0}
th,th.n{border:0}th button,th.n+th:not(.n) button{background:var(--chip);border-radius:999px;padding:3px 10px;color:var(--ink)}th:last-child button{padding-right:10px}
.nowrap{white-space:normal}.name{max-width:100%}
tbody{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(290px,100%),1fr));gap:10px}
tbody tr{border:1px solid var(--line);border-radius:10px;padding:8px 12px;min-width:0}
td,td.n,td.n+td:not(.n){display:grid;grid-template-columns:112px minmax(0,1fr);gap:10px;border:0;padding:2px 0;text-align:left;overflow-wrap:anywhere}
td>*{justify-self:start;max-width:100%}
td::before{content:attr(data-l);color:var(--dim);font-size:12.5px;padding-top:1px}
#backlog td:last-child{width:auto;padding-left:0}#backlog td .bar{justify-self:stretch;max-width:none}}
@media (max-width:480px){h1{font-size:22px}.tiles{grid-template-columns:1fr 1fr;gap:8px}.tile{padding:10px 12px}.tile dd{font-size:21px}.plot{height:170px}.ticks span:nth-child(even){display:none}}
@media print{nav,.flow output{display:none}section,.tile{break-inside:avoid;box-shadow:none}}
$css$; END;
CREATE OR REPLACE FUNCTION outbox.report_html_for(caller oid) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off SET lock_timeout = '10s'
BEGIN ATOMIC
    SELECT concat('<!DOCTYPE html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width,initial-scale=1">',
        '<meta http-equiv="Content-Security-Policy" content="default-src ''none''; style-src ''unsafe-inline''; script-src ''sha256-',
        encode(sha256(convert_to(outbox.html_script(), 'UTF8')), 'base64'), '''"><title>outbox: ', outbox.html_text(current_database()), '</title><style>',
        outbox.html_style(), '</style></head><body>', outbox.html_header(), '<main>', outbox.html_verdict(caller),
        outbox.html_tiles(), outbox.html_source(),
        outbox.html_section('flow', 'Flow', 'Publishing per minute; point at the chart for a minute''s figures.',
                            outbox.html_flow()),
        outbox.html_section('latency', 'Latency', 'Measured since the counters were reset. Percentiles are accurate to 12.5 %.', outbox.html_latency()),
        outbox.html_section('backlog', 'Backlog', 'Events that are committed but not yet published. A large backlog is estimated from a sample.', outbox.html_backlog()),
        outbox.html_section('dead-letters', 'Dead letters',
                            'Events that could not be published. Failures of handlers are under '
                            '<a href="#subscriptions">Subscriptions</a>.', outbox.html_dead_letters()),
        outbox.html_section('blocked', 'Blocked aggregates',
                            'Up to 50 aggregates that a failed event keeps from being published. Those that wait for a '
                            'handler are under <a href="#subscriptions">Subscriptions</a>.', outbox.html_blocked()),
        outbox.html_section('relays', 'Relays and broker', NULL, outbox.html_relays()),
        outbox.html_section('subscriptions', 'Subscriptions', 'The lag is the age of the oldest unhandled message.',
                            concat(outbox.html_subscriptions(), outbox.html_messages(caller))),
        outbox.html_section('types', 'Aggregate types', 'The counters of publishing, for up to 50 types.',
                            outbox.html_types()),
        outbox.html_section('settings', 'Settings that differ from their defaults', NULL, outbox.html_settings()),
        '</main><footer>Made by <code>SELECT outbox.report_html()</code>. The page is self-contained, and has no payloads.</footer><script>',
        outbox.html_script(), '</script></body></html>', E'\n');
END;
CALL outbox.fix_settings('outbox.report_html_for');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'report_html');

-- ---- sql/install/access/grants.sql

CREATE OR REPLACE VIEW outbox.grants AS
SELECT r.rolname AS role, g.kind,
       pg_catalog.array_agg(g.privilege || ' ON ' || g.object ORDER BY g.privilege, g.object) FILTER (WHERE NOT h.held) AS missing
FROM pg_catalog.pg_roles r, outbox.privileges g, LATERAL (SELECT outbox.role_holds(r.oid, g.privilege, g.object, g.columns) AS held OFFSET 0) h
WHERE g.kind <> 'public' AND NOT r.rolsuper
GROUP BY r.rolname, g.kind
-- Kinds have privileges in common: one of those doesn't make a role of each of them.
HAVING pg_catalog.bool_or(h.held AND NOT EXISTS (
    SELECT FROM outbox.privileges o
    WHERE o.kind <> g.kind AND o.privilege = g.privilege AND o.object = g.object AND o.columns IS NOT DISTINCT FROM g.columns));
COMMENT ON COLUMN outbox.grants.role IS 'the role';
COMMENT ON COLUMN outbox.grants.kind IS 'producer, consumer, relay, reader, tenant, monitor, operator';
COMMENT ON COLUMN outbox.grants.missing IS 'the privileges of this kind that the role lacks; null if it has all';
CREATE OR REPLACE FUNCTION outbox.grant_new(after text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item record;
BEGIN
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    -- A role that has only a part of a kind's privileges was not made by outbox.grant_kind(), and gets nothing.
    FOR item IN
        SELECT r.rolname, p.kind FROM pg_roles r, outbox.privileges p
        WHERE p.kind <> 'public' AND NOT r.rolsuper AND string_to_array(p.since, '.')::integer[] <= string_to_array(after, '.')::integer[]
        GROUP BY r.rolname, p.kind HAVING bool_and(outbox.role_holds(r.oid, p.privilege, p.object, p.columns) OR p.privilege = 'EXECUTE' AND EXISTS (
            -- A later version may have added overloads, which the role can't have yet.
            SELECT FROM pg_proc f, aclexplode(f.proacl) a WHERE f.pronamespace = 'outbox'::regnamespace AND f.proname = p.object AND a.grantee = r.oid))
    LOOP
        EXECUTE (SELECT string_agg(format('GRANT %s TO %I', g, item.rolname), '; ') FROM outbox.privileges_of(item.kind) g);
    END LOOP;
END $$;
CREATE OR REPLACE FUNCTION outbox.revoke_kind(role name, kind text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    self oid := (SELECT r.oid FROM pg_roles r WHERE r.rolname = role);
    other text;
    others text[];
    privilege text;
BEGIN
    PERFORM outbox.check_grantee(role);
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    -- Kinds have privileges in common: what another one needs stays.
    others := ARRAY(
        SELECT p.kind FROM outbox.privileges p
        WHERE p.kind NOT IN (kind, 'public') AND NOT (kind = 'operator' AND p.kind = 'monitor')
        GROUP BY p.kind HAVING bool_and(outbox.role_holds(self, p.privilege, p.object, p.columns)));
    FOR privilege IN SELECT outbox.privileges_of(kind) LOOP
        EXECUTE format('REVOKE %s FROM %I', privilege, role);
    END LOOP;
    FOREACH other IN ARRAY others LOOP
        PERFORM outbox.grant_kind(role, other);
    END LOOP;
    IF kind = 'monitor' AND 'operator' = ANY (others) THEN
        RAISE NOTICE USING MESSAGE = format('role "%s" stays a monitor, because it is an operator', role);
    END IF;
    IF NOT EXISTS (
        SELECT FROM (SELECT p.proacl AS acl FROM pg_proc p WHERE p.pronamespace = 'outbox'::regnamespace
                     UNION ALL SELECT c.relacl FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace
                     UNION ALL SELECT t.attacl FROM pg_attribute t JOIN pg_class c ON c.oid = t.attrelid WHERE c.relnamespace = 'outbox'::regnamespace) o,
             aclexplode(o.acl) a
        WHERE a.grantee = self) THEN
        EXECUTE format('REVOKE USAGE ON SCHEMA outbox FROM %I', role);
    END IF;
END $$;
DO $$
DECLARE
    kind record;
BEGIN
    -- The update runs this again.
    FOR kind IN SELECT * FROM (VALUES
        ('producer', 'to enqueue events, and to capture, guard or adopt its own tables'),
        ('consumer', 'to use the inbox and subscriptions'),
        ('relay', 'to act as an outside relay, which claims and settles events'),
        ('reader', 'to read all events with their payloads'),
        ('tenant', 'to read its own events in outbox.own_events, as the policies of outbox.log define them'),
        ('monitor', 'to read states, counters and errors, but no payloads or headers'),
        ('operator', 'to monitor, redrive, discard, pause, purge, arm, route, verify, erase, replay and manage subscriptions')) AS k(name, meaning) LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION outbox.grant_%1$s(role name) RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
            BEGIN ATOMIC SELECT outbox.grant_kind($1, %1$L); END', kind.name);
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION outbox.revoke_%1$s(role name) RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
            BEGIN ATOMIC SELECT outbox.revoke_kind($1, %1$L); END', kind.name);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.grant_%1$s(name) IS %2$L', kind.name,
            'permits a role ' || kind.meaning);
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.revoke_%1$s(name) IS %2$L', kind.name,
            'undoes outbox.grant_' || kind.name || '(), and keeps the privileges that the role''s other kinds of access need');
    END LOOP;
END $$;
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'grants'), ('monitor', 'EXECUTE', 'role_holds');

-- ---- sql/install/access/tenants.sql

DO $$
DECLARE
    query text := pg_catalog.pg_get_viewdef('outbox.events'::pg_catalog.regclass);
BEGIN
    -- The update runs this again.
    IF query IS DISTINCT FROM pg_catalog.pg_get_viewdef(pg_catalog.to_regclass('outbox.own_events')) THEN
        EXECUTE 'CREATE OR REPLACE VIEW outbox.own_events WITH (security_invoker = on) AS ' || query;
    END IF;
END $$;
CALL outbox.copy_comments('outbox.events', 'outbox.own_events');
INSERT INTO outbox.privileges SELECT 'tenant', 'SELECT', unnest('{own_events, log, delivery, watermark}'::name[]);

-- ---- sql/install/access/retired.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{known_progress, library_fits}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_valid_headers', NULL, '1.4.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'lastval_notice', NULL, '1.5.0');
DO $$
DECLARE
    head text;
    name text;
BEGIN
    -- The update runs this again.
    FOREACH head IN ARRAY ARRAY[
        'adoption_valid_headers(headers text, not_before timestamptz, payload_size integer, OUT kept jsonb,
                                OUT complaints jsonb)',
        'bridge_answer(answer jsonb, OUT above bigint, OUT reserved bigint, OUT rereads boolean, OUT has_more boolean,
                       OUT trims boolean) RETURNS record',
        'bridge_finished(offer jsonb) RETURNS jsonb',
        'bridge_identity() RETURNS jsonb',
        'bridge_repeated(rereads boolean, event_id uuid, created_at timestamptz, occurred_at timestamptz,
                         aggregate_type text, aggregate_id text, event_type text, payload bytea) RETURNS uuid',
        'consumer_count_free(subscription integer, order_keys bigint[]) RETURNS integer',
        'consumer_failed(subscription integer, stream_sequence bigint, counts boolean, error text) RETURNS void',
        'consumer_holder(subscription integer, order_key bigint, OUT held_key bigint, OUT waits boolean)',
        'consumer_next_retry(subscription integer, review boolean, OUT id bigint, OUT delay_us bigint,
                             OUT holds boolean, OUT has_room boolean)',
        'consumer_park(subscription integer, consumer text, message outbox.message, attempts integer, error_code text,
                       error text) RETURNS void',
        'consumer_position(subscription integer, stream_created_ns bigint, stream_sequence bigint) RETURNS void',
        'consumer_recovered(subscription integer, stream_sequence bigint) RETURNS void',
        'consumer_retried(id bigint, counts boolean, error_code text, error text) RETURNS bigint',
        'consumer_retry_at(attempts integer) RETURNS timestamptz',
        'consumer_retry_message(id bigint) RETURNS outbox.message',
        'consumer_set_aside(subscription integer, message outbox.message, order_key bigint, attempts integer,
                            error_code text, error text) RETURNS boolean',
        'consumer_warn_parked(message outbox.message, error text) RETURNS void',
        'deferred_handler(internal) RETURNS void',
        'erase_is_awaited(aggregate_type text, aggregate_id text) RETURNS boolean',
        'erase_lock_key(aggregate_type text, aggregate_id text) RETURNS bigint',
        'erase_plan(step jsonb, OUT type text, OUT id text, OUT removed_until text, OUT ids bytea)',
        'erase_subjects(step jsonb) RETURNS TABLE (pattern text, is_own boolean)',
        'event_findings(OUT reason text, OUT detail text, OUT remedy text) RETURNS SETOF record',
        'filler_notifies() RETURNS boolean',
        'handler_is_usable(role oid, handler text) RETURNS boolean',
        'html_failing_messages() RETURNS text',
        'html_health() RETURNS text',
        'known_progress(OUT id integer, OUT lag interval, OUT rate double precision) RETURNS SETOF record',
        'lastval_notice(target regclass) RETURNS void',
        'library_fits() RETURNS boolean',
        'refuse_spare() RETURNS void',
        'removed_before_loss(stream text) RETURNS text',
        'store_queued(queue integer, subscription integer, m outbox.message, age interval) RETURNS boolean']
    LOOP
        name := pg_catalog.split_part(head, '(', 1);
        EXECUTE 'CREATE OR REPLACE FUNCTION outbox.' || head || ' SET search_path = pg_catalog, pg_temp ' ||
            -- PL/pgSQL refuses an argument of type internal. The input function of that type always fails.
            CASE WHEN head ~ '[(]internal[)]' THEN 'LANGUAGE internal AS ''internal_in'''
            ELSE pg_catalog.format('LANGUAGE plpgsql AS %L', pg_catalog.format($body$BEGIN
                RAISE feature_not_supported USING MESSAGE = 'internal function outbox.%s has been removed',
                    HINT = 'docs/reference.md lists the functions for users.';
            END$body$, name)) END;
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.%s IS %L',
            pg_catalog.regexp_replace(head, ' DEFAULT [^,)]+|[[:space:]]RETURNS .*', '', 'g'),
            'retired; the grants in a dump of an earlier version may name it');
    END LOOP;
END $$;

-- ---- sql/install/monitor/reasons.sql

DO $$
DECLARE
    declared jsonb := pg_catalog.current_setting('outbox_install.reasons');
    reasons text;
    finders text;
    -- One finder's error must not hide what the others find. A lock ends the search, because each would wait for it.
    guarded_call CONSTANT text := $call$
        BEGIN
            RETURN QUERY SELECT * FROM outbox.%1$s();
        EXCEPTION
            WHEN lock_not_available OR deadlock_detected THEN
                RAISE;
            WHEN OTHERS THEN
                RETURN QUERY SELECT 'check_failed', format('%1$s: SQLSTATE %%s: %%s', SQLSTATE, SQLERRM), NULL;
        END;$call$;
BEGIN
    -- The update runs this again.
    SELECT pg_catalog.string_agg(
               pg_catalog.format('(%L, %L, %L, %L, %L)', d.key, r.verdict, r.meaning, r.remedy, r.section),
               ', ' ORDER BY d.key COLLATE "C")
    INTO reasons
    FROM pg_catalog.jsonb_each(declared) d,
         pg_catalog.jsonb_to_record(d.value) r (verdict text, meaning text, remedy text, section text);
    SELECT pg_catalog.string_agg(DISTINCT pg_catalog.format(guarded_call, f) COLLATE "C", '') INTO finders
    FROM pg_catalog.jsonb_each(declared) d, pg_catalog.jsonb_array_elements_text(d.value -> 'finders') f;
    EXECUTE pg_catalog.format('CREATE OR REPLACE VIEW outbox.health_reasons AS
        SELECT * FROM (VALUES %s) r (reason, verdict, meaning, remedy, section)', reasons);
    EXECUTE pg_catalog.format(
        'CREATE OR REPLACE FUNCTION outbox.declared_reasons()
         RETURNS TABLE (reason text, verdict text, meaning text, remedy text, section text)
         LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS %L',
        'BEGIN RETURN QUERY VALUES ' || reasons || '; END');
    EXECUTE pg_catalog.format(
        'CREATE OR REPLACE FUNCTION outbox.findings(OUT reason text, OUT detail text, OUT remedy text)
         RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS %L',
        'BEGIN' || finders || ' END');
END $$;
COMMENT ON COLUMN outbox.health_reasons.reason IS 'the reason''s name';
COMMENT ON COLUMN outbox.health_reasons.verdict IS
'as in outbox.health()';
COMMENT ON COLUMN outbox.health_reasons.meaning IS 'what the reason means';
COMMENT ON COLUMN outbox.health_reasons.remedy IS 'what to do';
COMMENT ON COLUMN outbox.health_reasons.section IS 'the section of docs/failures.md that explains it';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'health_reasons');

-- ---- sql/install/drop_helpers.sql

-- ------------------------------------------------- the end of the helpers
-- The update runs this part again.

DROP PROCEDURE outbox.fix_settings, outbox.copy_comments, outbox.declare_reason;

-- ---- sql/update/new_functions.sql

-- New functions are not for PUBLIC. Those of the release keep the grants that they have.
DO $$
DECLARE
    added pg_catalog.regprocedure;
BEGIN
    FOR added IN SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
        AND oid <> ALL (pg_catalog.current_setting('outbox_update.functions')::pg_catalog.oid[])
    LOOP
        EXECUTE pg_catalog.format('REVOKE ALL ON ROUTINE %s FROM PUBLIC', added);
    END LOOP;
END $$;

-- ---- sql/install/access/defaults.sql

DO $$
DECLARE
    privilege text;
BEGIN
    -- The update runs this again.
    FOR privilege IN SELECT outbox.privileges_of('public') LOOP
        EXECUTE pg_catalog.format('GRANT %s TO PUBLIC', privilege);
    END LOOP;
END $$;

-- ---- sql/update/2.0.0/attempts.sql

-- Whoever may take a message may use a library, even with only a part of a consumer's privileges.
DO $$
DECLARE
    handler text;
BEGIN
    FOR handler IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::pg_catalog.text END
        FROM pg_catalog.pg_proc p, pg_catalog.aclexplode(p.proacl) a
        WHERE p.oid = 'outbox.take(text, uuid)'::pg_catalog.regprocedure AND a.grantee <> p.proowner
    LOOP
        EXECUTE pg_catalog.format(
            'GRANT EXECUTE ON FUNCTION outbox.attempt_lock_key, outbox.refuse_commit, outbox.begin_attempt, '
            'outbox.give_back_many, outbox.running_attempts, outbox.terminate_attempts, outbox.may_listen TO %s',
            handler);
    END LOOP;
END $$;

-- ---- sql/update/roles.sql

SELECT outbox.grant_new('1.8.0');

-- A GRANT in this script records the object's whole list of privileges as the extension's own, and pg_dump leaves
-- those out. Only what CREATE EXTENSION grants may stay on that record, or a restore would lose the grants of users.
WITH ours AS (
    SELECT 'pg_catalog.pg_class'::pg_catalog.regclass AS class, oid, relname AS name, relowner AS owner, pg_catalog.acldefault('r', relowner) AS usual
    FROM pg_catalog.pg_class WHERE relnamespace = 'outbox'::pg_catalog.regnamespace
    UNION ALL
    SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass, oid, proname, proowner, pg_catalog.acldefault('f', proowner)
    FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
    UNION ALL
    SELECT 'pg_catalog.pg_namespace'::pg_catalog.regclass, oid, nspname, nspowner, pg_catalog.acldefault('n', nspowner)
    FROM pg_catalog.pg_namespace WHERE nspname = 'outbox'
), kept AS (
    SELECT i.classoid, i.objoid, i.objsubid, o.usual, ARRAY(
        SELECT item FROM pg_catalog.unnest(i.initprivs) item
        WHERE EXISTS (
            SELECT FROM pg_catalog.aclexplode(ARRAY[item]) a
            WHERE a.grantee = o.owner
            OR o.name = 'outbox' AND a.grantee::pg_catalog.regrole::text IN ('pg_monitor', 'pg_database_owner')
            OR EXISTS (
                SELECT FROM outbox.privileges p
                WHERE p.object = o.name AND a.grantee = CASE p.kind WHEN 'public' THEN 0 WHEN 'monitor' THEN 'pg_monitor'::pg_catalog.regrole::oid END))) AS items
    FROM pg_catalog.pg_init_privs i JOIN ours o ON o.class = i.classoid AND o.oid = i.objoid
), emptied AS (
    DELETE FROM pg_catalog.pg_init_privs i USING kept k
    WHERE (i.classoid, i.objoid, i.objsubid) = (k.classoid, k.objoid, k.objsubid) AND k.items IN ('{}', k.usual)
), released AS (
    -- From PostgreSQL 17 on, that record also keeps a role from being dropped.
    DELETE FROM pg_catalog.pg_shdepend d USING kept k
    WHERE d.deptype = 'i' AND d.dbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())
      AND (d.classid, d.objid, d.objsubid) = (k.classoid, k.objoid, k.objsubid)
      AND NOT EXISTS (SELECT FROM pg_catalog.unnest(k.items) item, pg_catalog.aclexplode(ARRAY[item]) a WHERE d.refobjid IN (a.grantee, a.grantor))
)
UPDATE pg_catalog.pg_init_privs i SET initprivs = k.items FROM kept k
WHERE (i.classoid, i.objoid, i.objsubid) = (k.classoid, k.objoid, k.objsubid) AND k.items NOT IN ('{}', k.usual) AND i.initprivs <> k.items;

-- ---- sql/update/2.0.0/drift.sql

-- Captures now fail on drift unless their definition asks for a warning. Earlier definitions do not record whether their
-- 'warning' was given or was the default, so each capture is named.
-- One that lacks a column or its projection already keeps the warning, because all its writes would fail.
DO $$
DECLARE
    c record;
BEGIN
    FOR c IN
        SELECT r.target, r.name,
               EXISTS (SELECT FROM pg_catalog.unnest(s.key_columns || s.changed_columns || s.header_columns
                                                     || s.subject_column || s.version_column) n (name)
                       WHERE n.name IS NOT NULL AND NOT EXISTS (
                           SELECT FROM pg_catalog.pg_attribute a
                           WHERE a.attrelid = r.target AND a.attname = n.name
                             AND (n.name IS DISTINCT FROM s.version_column
                                  OR a.atttypid = ANY ('{int2, int4, int8}'::pg_catalog.regtype[]))))
               OR s.projection IS NOT NULL AND NOT EXISTS (
                   SELECT FROM outbox.capture_code(r.target, r.id, r.definition) code WHERE code.use = 'projection')
               AS has_drifted
        FROM outbox.rules r, pg_catalog.jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
        WHERE r.kind = 'capture' AND s.fail_on_drift IS NOT TRUE
        ORDER BY r.target, r.id
    LOOP
        IF NOT c.has_drifted THEN
            RAISE WARNING 'capture "%" of table % now has on_drift => ''error''', c.name, c.target USING
                DETAIL = 'A write fails if its event would lack its key, subject, version, a header or the projection.',
                HINT = pg_catalog.format('To get such events with a warning instead, run '
                                         'SELECT outbox.set_on_drift(%L, %L, ''warning'');', c.target, c.name);
            CONTINUE;
        END IF;
        BEGIN
            -- A writer may be waiting for this update, so waiting for its table could be a deadlock.
            EXECUTE pg_catalog.format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE NOWAIT', c.target);
            PERFORM outbox.set_on_drift(c.target, c.name, 'warning');
            RAISE WARNING 'capture "%" of table % keeps on_drift => ''warning''', c.name, c.target USING
                DETAIL = 'It has lost a column or its projection, so its events are damaged.',
                HINT = 'Call outbox.capture() again, as outbox.lint() says, and leave out on_drift.';
        EXCEPTION
            WHEN lock_not_available THEN
                RAISE lock_not_available USING
                    MESSAGE = pg_catalog.format('the update would make writes to table %s fail', c.target),
                    DETAIL = pg_catalog.format('Its capture "%s" has lost a column or its projection, and the table '
                                               'is in use.', c.name),
                    HINT = 'Call outbox.capture() again, as outbox.lint() says, or stop the table''s writers. '
                           'Then repeat the update.';
            -- Without its triggers, a capture refuses all writes in any case, or sees none.
            WHEN undefined_object OR wrong_object_type THEN
                NULL;
        END;
    END LOOP;
END $$;

-- ---- sql/update/2.0.0/adoptions.sql

-- Invalid metadata now fails an adopted table's INSERT. Only an adoption that forwards metadata is affected.
DO $$
DECLARE
    adopted pg_catalog.regclass;
BEGIN
    FOR adopted IN
        SELECT a."table" FROM outbox.adoptions a JOIN pg_catalog.pg_proc p ON p.oid = a.function
        WHERE p.prosrc ~ 'outbox[.]adoption_(enqueue|valid_metadata)' AND p.prosrc !~ 'WHEN NULL::timestamptz <@'
        ORDER BY 1
    LOOP
        RAISE WARNING 'an INSERT into adopted table % now fails if its metadata is invalid', adopted USING
            DETAIL = 'Its event was sent without that header, subject, content type or time.',
            HINT = 'If its events have had the header outbox-drift, see docs/migrating.md, "New rows".';
    END LOOP;

    -- outbox.adopt() now refuses this, but the table's INSERTs must go on.
    FOR adopted IN
        SELECT a."table" FROM outbox.adoptions a
        JOIN pg_catalog.pg_proc p ON p.oid = a.function
        JOIN pg_catalog.pg_constraint k ON k.conrelid = a."table" AND k.contype = 'p'
        JOIN pg_catalog.pg_attribute c ON c.attrelid = k.conrelid AND c.attnum = k.conkey[1]
        WHERE a.preset = 'ef-core' AND c.atttypid = 'uuid'::pg_catalog.regtype
          AND pg_catalog.strpos(p.prosrc, pg_catalog.format('aggregate_id => (%I)::text', c.attname)) = 0
        ORDER BY 1
    LOOP
        RAISE WARNING 'adopted table % has a uuid key, so the events of one save can be out of order', adopted USING
            HINT = 'Give the table a numeric key, as docs/migrating.md shows under "EF Core".';
    END LOOP;
END $$;

-- ---- sql/update/usual_timeouts.sql

SELECT pg_catalog.set_config(name, pg_catalog.current_setting(pg_catalog.concat('outbox_update.', name)), true)
FROM pg_catalog.unnest('{deadlock_timeout, lock_timeout}'::pg_catalog.text[]) name;
