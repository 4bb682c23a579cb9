-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.5.0'" to load this file. \quit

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

-- ---- sql/update/short_timeouts.sql

-- The library has locked what this script alters by now, but one before 1.3.0 has only locked out the writers.
-- If the update needs a lock of theirs, it must fail before PostgreSQL makes one of them the victim of a deadlock.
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

INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'privileges');

-- ---- sql/install/fixed_settings.sql

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'fixed_settings', NULL, '1.1.0');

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

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{id_key, id_key_changed, ledger, ring}'::name[]);
INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'position', NULL, '1.2.0');

-- ---- sql/update/identity.sql

-- The row of an older dump keeps its version, so that outbox.arm() still grants what has been added since.
UPDATE outbox.identity SET version = '1.5.0' WHERE version = '1.4.0';

-- ---- sql/install/log/identity.sql

CREATE OR REPLACE FUNCTION outbox.identify() RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM outbox.identity WHERE true;
    INSERT INTO outbox.identity (database, system, major, version)
    SELECT d.oid, s.system_identifier, current_setting('server_version_num')::integer / 10000,
           (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox')
    FROM pg_database d, pg_control_system() s WHERE d.datname = current_database();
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
COMMENT ON FUNCTION outbox.arm() IS
'lets a copy of a database publish its pending events, run its subscriptions and remove old events. Call it only when the original no longer does so.
Until then, outbox.claim(), outbox.replay(), outbox.purge() and outbox.flush() fail with SQLSTATE 55000.

New events get positions above all that the original has used. The call is logged, and returns false if the database was already armed. It stops replays that began in the original, and outbox.replay_resume() continues them.
It gives a notice if the database has an archive or a source, because a test copy must not share these with its original.
It is refused while an enabled subscription of logical replication writes into the log. See docs/backups.md';
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{identify, require_armed, tell_armed, log_loaded}'::name[]);

-- ---- sql/install/log/origin.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{current_origin, origin, jump_target, position_gaps}'::name[]);

-- ---- sql/install/log/lineage.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lineage, own_name, archived_until, record_name, parted_lineage, database_of_file,
                                record_earlier_lineage, branch_lineage, current_lineage,
                                report_undated_copy}'::name[]), '1.4.0';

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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'find_position');
INSERT INTO outbox.privileges VALUES ('producer', 'INSERT', 'events');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'events'), ('reader', 'EXECUTE', 'history');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'position_of'), ('reader', 'EXECUTE', 'position_of');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'events',
    '{position, event_id, aggregate_type, aggregate_id, event_type, subject, occurred_at, created_at, priority, not_before, content_type,
      dataschema, aggregate_version, publish_state, published_at, attempts, next_attempt_at, last_error, agg_key}');
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{in_flight_positions, settled_at, aggregate_hash, aggregate_keys}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'positions_in');

-- ---- sql/install/log/citus.sql

CREATE OR REPLACE FUNCTION outbox.citus_commit_in_two_phases()
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() > 0 AND NOT citus_is_coordinator() THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM pg_dist_partition p WHERE p.logicalrelid = to_regclass('outbox_citus.two_phase')) THEN
        RETURN false;
    END IF;
    DELETE FROM outbox_citus.two_phase WHERE true;
    RETURN true;
END $$;
CALL outbox.declare_reason('citus_not_atomic', 'critical', found_by => 'outbox.citus_findings',
    section => 'Citus', meaning => 'a crash can lose the events of distributed writes',
    remedy => 'As a superuser on the coordinator, run SELECT outbox.use_citus();');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{citus_tables, citus_refuse}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{use_citus, citus_is_used, citus_commit_in_two_phases, citus_findings}'::name[]);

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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{events_insert, events_refuse}'::name[]);

-- ---- sql/install/enqueue/lastval.sql

CREATE FUNCTION outbox.lastval_notice(target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key_sequence regclass;
BEGIN
    -- The sequence of an identity depends on its column. A default, such as that of a serial, depends on its sequence.
    WITH used (attnum, relation) AS (
        SELECT d.refobjsubid, d.objid FROM pg_depend d
        WHERE d.classid = 'pg_class'::regclass AND d.refclassid = d.classid AND d.refobjid = target AND d.deptype = 'i'
        UNION ALL
        SELECT a.adnum, d.refobjid FROM pg_attrdef a
        JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = a.oid
        WHERE a.adrelid = target AND d.refclassid = 'pg_class'::regclass)
    SELECT s.seqrelid INTO key_sequence
    FROM used u
    JOIN pg_sequence s ON s.seqrelid = u.relation
    JOIN pg_constraint k ON k.conrelid = target AND k.contype = 'p' AND u.attnum = ANY (k.conkey)
    ORDER BY u.attnum LIMIT 1;
    IF FOUND THEN
        RAISE NOTICE 'lastval() cannot be used for the id of a new row of table %', target USING
            DETAIL = 'Each event changes lastval(), which Doctrine and PDO''s lastInsertId() can use.',
            HINT = format('Use INSERT ... RETURNING, as most ORMs do, or currval(%L). See docs/drivers.md.',
                          key_sequence);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.lastval_notice(regclass) IS
'gives a notice that events change lastval(), if the table''s primary key has a sequence';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'lastval_notice', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_presets.sql

CREATE OR REPLACE FUNCTION outbox.adoption_preset(
    "table" regclass, preset text,
    OUT aggregate_type text, OUT aggregate_id text, OUT event_type text, OUT payload text, OUT event_id text, OUT occurred_at text,
    OUT not_before text, OUT content_type text, OUT condition text, OUT sort text, OUT mark text, OUT required text[], OUT sure boolean)
LANGUAGE plpgsql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    processed text;
    completion text;
    locked text;
    id text := outbox.adoption_column("table", 'id');
    message_id text := outbox.adoption_column("table", 'messageid');
    id_type regtype;
    id_sequence text;
    name text := quote_literal((SELECT c.relname FROM pg_class c WHERE c.oid = "table"));
BEGIN
    IF preset IS NULL THEN
        RETURN;
    END IF;
    -- whether a row that is there tells by itself that nobody has published it
    sure := true;
    event_id := id;
    SELECT a.atttypid, pg_get_serial_sequence("table"::text, a.attname) INTO id_type, id_sequence
    FROM pg_attribute a WHERE a.attrelid = "table" AND quote_ident(a.attname) = id;
    -- Where a row tells no aggregate, each is its own: writers of one aggregate wait for each other until they commit,
    -- which an application that never had that doesn't expect.
    CASE preset
    WHEN 'debezium' THEN
        aggregate_type := outbox.adoption_column("table", 'aggregatetype');
        aggregate_id := outbox.adoption_column("table", 'aggregateid');
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'payload');
        occurred_at := outbox.adoption_column("table", 'timestamp', 'createdat');
        sure := false;
        required := ARRAY['aggregatetype', 'aggregateid', 'type', 'payload'];
    WHEN 'ef-core' THEN
        aggregate_type := name;
        aggregate_id := id;
        -- Rows with the same event id make one event, so MessageId counts only if it cannot repeat.
        IF id_type IS DISTINCT FROM 'uuid'::regtype AND EXISTS (
            SELECT FROM pg_index i
            JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
            WHERE i.indrelid = "table" AND quote_ident(a.attname) = message_id
              AND i.indisunique AND i.indisvalid AND i.indnkeyatts = 1 AND i.indpred IS NULL)
        THEN
            event_id := message_id;
        END IF;
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'content', 'payload', 'data', 'eventdata');
        occurred_at := outbox.adoption_column("table", 'occurredonutc', 'occurredon', 'occurredatutc', 'occurredat', 'createdonutc', 'createdatutc',
                                              'createdutc', 'createdat', 'creationdate');
        processed := outbox.adoption_column("table", 'processedonutc', 'processedon', 'processedatutc', 'processedat', 'processeddate', 'sentutc', 'sentat');
        required := ARRAY['id', 'type', 'content', 'processed_on_utc'];
    WHEN 'masstransit' THEN
        aggregate_type := name;
        -- the unit in which MassTransit keeps the order
        aggregate_id := 'coalesce(' || outbox.adoption_column("table", 'outboxid') || ', ' || outbox.adoption_column("table", 'inboxmessageid') || ')';
        event_type := 'left(split_part(' || outbox.adoption_column("table", 'messagetype') || ', '';'', 1), 255)';
        payload := outbox.adoption_column("table", 'body');
        content_type := outbox.adoption_column("table", 'contenttype');
        event_id := message_id;
        occurred_at := outbox.adoption_column("table", 'senttime');
        not_before := outbox.adoption_column("table", 'enqueuetime');
        -- A scheduled message must not hold up the others of its transaction.
        IF num_nulls(not_before, aggregate_id, event_id) = 0 THEN
            aggregate_id := format('CASE WHEN %s IS NULL THEN (%s)::text ELSE %s::text END',
                                   not_before, aggregate_id, event_id);
        END IF;
        -- A consumer's response is awaited on the bus. The consumer sends it even if the delivery service is off.
        condition := outbox.adoption_column("table", 'inboxmessageid') || ' IS NULL OR '
                     || outbox.adoption_column("table", 'requestid') || ' IS NULL';
        sort := outbox.adoption_column("table", 'sequencenumber');
        mark := 'delete';
        required := ARRAY['outbox_id', 'inbox_message_id', 'message_type', 'body'];
    WHEN 'wolverine' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'messagetype');
        payload := outbox.adoption_column("table", 'body');
        -- An envelope begins with the time at which it was sent: eight bytes, the lowest first.
        SELECT string_agg(format('substr(%s, %s, 1)', payload, byte), ' || ' ORDER BY byte DESC) || ', ctid' INTO sort
        FROM pg_attribute a, generate_series(1, 8) byte
        WHERE a.attrelid = "table" AND quote_ident(a.attname) = payload AND a.atttypid = 'bytea'::regtype;
        mark := 'delete';
        required := ARRAY['id', 'message_type', 'body'];
    WHEN 'spring-modulith' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'eventtype');
        payload := outbox.adoption_column("table", 'serializedevent');
        occurred_at := outbox.adoption_column("table", 'publicationdate');
        processed := outbox.adoption_column("table", 'completiondate');
        condition := outbox.adoption_spring_listener("table");
        -- From 2.0 on, a row counts as incomplete until its status says otherwise.
        SELECT quote_ident(a.attname) || ' = ''COMPLETED''' INTO completion
        FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = "table" AND lower(a.attname) = 'status' AND t.typcategory IN ('S', 'E');
        required := ARRAY['id', 'listener_id', 'event_type', 'serialized_event', 'completion_date'];
    WHEN 'pg-transactional-outbox' THEN
        aggregate_type := outbox.adoption_column("table", 'aggregatetype');
        aggregate_id := outbox.adoption_column("table", 'aggregateid');
        event_type := outbox.adoption_column("table", 'messagetype');
        payload := outbox.adoption_column("table", 'payload');
        occurred_at := outbox.adoption_column("table", 'createdat');
        processed := outbox.adoption_column("table", 'processedat');
        condition := outbox.adoption_column("table", 'abandonedat') || ' IS NULL';
        -- A row that is not scheduled has a time in 1970.
        locked := outbox.adoption_column("table", 'lockeduntil');
        not_before := 'CASE WHEN ' || locked || ' > clock_timestamp() THEN ' || locked || ' END';
        required := ARRAY['aggregate_type', 'aggregate_id', 'message_type', 'payload', 'processed_at'];
    ELSE
        RAISE invalid_parameter_value USING MESSAGE = format('there is no preset "%s"', preset),
            HINT = 'Presets are debezium, ef-core, masstransit, wolverine, spring-modulith and pg-transactional-outbox; or map the columns yourself.';
    END CASE;
    -- The time comes first: a key that was added later has numbered the older rows in their physical order.
    -- Writers may take numbers without a sequence in blocks, so these only settle equal times.
    sort := CASE
        WHEN sort IS NOT NULL THEN sort
        WHEN id_sequence IS NOT NULL THEN concat_ws(', ', occurred_at, id)
        WHEN id_type IN ('integer'::regtype, 'bigint'::regtype) AND occurred_at IS NOT NULL
            THEN concat_ws(', ', occurred_at, id)
        ELSE concat_ws(', ', occurred_at, 'ctid') END;
    IF preset IN ('ef-core', 'spring-modulith', 'pg-transactional-outbox') THEN
        condition := concat_ws(' AND ', processed || ' IS NULL', condition);
        mark := processed || ' = pg_catalog.clock_timestamp()' || coalesce(', ' || completion, '');
        sure := processed IS NOT NULL;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.adoption_advise("table" regclass, preset text, has_preset_condition boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    has_only_others boolean;
BEGIN
    IF preset IN ('masstransit', 'wolverine') AND has_preset_condition THEN
        RAISE NOTICE 'preset "%" forwards commands as well as events', preset USING
            DETAIL = 'By default a forwarded row is deleted, so its message may never reach the bus.',
            HINT = 'Name the messages that move in a condition, as docs/migrating.md shows.';
    END IF;
    IF preset = 'masstransit' THEN
        RAISE NOTICE 'MassTransit''s table OutboxState grows while its delivery service is off'
            USING HINT = 'Schedule the clean-up in docs/migrating.md, "MassTransit".';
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
CREATE FUNCTION outbox.adoption_advise_ef_core("table" regclass, has_preset_event_id boolean, has_aggregates boolean)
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
    RAISE NOTICE 'writers of table % now lock aggregates, and can deadlock', "table" USING
        DETAIL = 'EF Core sorts the tables of a save by name, so it may lock an aggregate before its row.',
        HINT = 'Save the rows, and then the messages, in one transaction. See docs/migrating.md, "EF Core".';
    IF EXISTS (SELECT FROM pg_constraint k
               JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = k.conkey[1]
               WHERE k.conrelid = "table" AND k.contype = 'p' AND a.atttypid = 'uuid'::regtype) THEN
        RAISE WARNING 'the events of one save to table % can be out of order', "table" USING
            DETAIL = 'EF Core sorts its INSERTs by the primary key, which is a uuid.',
            HINT = 'Give the table a numeric key, and keep the uuid as "MessageId". See docs/migrating.md, "EF Core".';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.adoption_advise_ef_core IS
'part of outbox.adopt(): tells the caller of an unused MessageId, and what EF Core does to rows of one aggregate';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_advise_ef_core', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_row.sql

CREATE OR REPLACE FUNCTION outbox.adoption_valid_metadata(
    aggregate_type text, INOUT headers text, INOUT subject text, INOUT content_type text, INOUT occurred_at text,
    not_before timestamptz, payload_size integer)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    valid record := outbox.adoption_valid_headers(headers, not_before, payload_size);
    complaints jsonb := jsonb_strip_nulls(jsonb_build_object(
        'subject', outbox.adoption_complaint(subject => subject),
        'content_type', outbox.adoption_complaint(content_type => content_type),
        'occurred_at', outbox.adoption_complaint(occurred_at => occurred_at)));
    complaint record;
    drift text;
BEGIN
    subject := CASE WHEN complaints->'subject' IS NULL THEN subject END;
    content_type := CASE WHEN complaints->'content_type' IS NULL THEN content_type END;
    occurred_at := CASE WHEN complaints->'occurred_at' IS NULL THEN occurred_at END;
    FOR complaint IN SELECT to_json(c.key) AS name, c.value FROM jsonb_each_text(complaints || valid.complaints) c LOOP
        RAISE WARNING invalid_parameter_value USING
            MESSAGE = format('adopted event of "%s" is enqueued without its %s', aggregate_type, complaint.name),
            DETAIL = format('It was refused: %s', complaint.value),
            HINT = 'Correct the application, or adopt the table again with an expression that omits this value.';
        drift := concat_ws(', ', drift, format('%s is not valid', complaint.name));
    END LOOP;
    headers := valid.kept || jsonb_strip_nulls(jsonb_build_object('outbox-drift', drift));
    -- Our own header must not fail the row either.
    IF outbox.adoption_complaint(headers, not_before => not_before, payload_size => payload_size) IS NOT NULL THEN
        headers := valid.kept;
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_check, adoption_complaint, adoption_valid_headers,
                                     adoption_valid_metadata, adoption_enqueue}'::name[]), '1.4.0';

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
    call := CASE type
        WHEN 'jsonb'::regtype THEN format('coalesce(%s, ''null'')', payload)
        WHEN 'json'::regtype THEN format('coalesce((%s)::text, ''null'')', payload)
        WHEN 'text'::regtype THEN format('coalesce(%s, ''null'')', payload)
        WHEN 'varchar'::regtype THEN format('coalesce((%s)::text, ''null'')', payload)
        WHEN 'bytea'::regtype THEN format('coalesce(%s, '''')', payload)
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
            -- A time without a zone is UTC.
            WHEN part.wanted = 'timestamptz' AND type = 'timestamp'::regtype THEN '((%s) AT TIME ZONE ''UTC'')'
            WHEN (SELECT t.typcategory = 'S' OR 'json'::regtype IN (t.oid, t.typbasetype)
                  FROM pg_type t WHERE t.oid = type) THEN 'nullif((%s)::text, '''')'
            ELSE '(%s)::' || part.wanted END;
        IF is_direct AND part.name = 'occurred_at' THEN
            is_direct := type IN ('timestamp'::regtype, 'timestamptz'::regtype);
            moment := format(conversion, part.expression);
            CONTINUE WHEN is_direct;
        END IF;
        -- adoption_enqueue() parses the optional values itself, so that a malformed one fails no INSERT.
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
CALL outbox.fix_settings('outbox.adoption_marking');
CREATE OR REPLACE FUNCTION outbox.adoption_columns("table" regclass, expressions text)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN count(*) = 0 OR $2 ~ E'(^|[^\\w"])r($|[^\\w".])' THEN 'NEW.*'
                ELSE string_agg(format('NEW.%1$I AS %1$I', a.attname), ', ' ORDER BY a.attnum) END
    FROM pg_attribute a
    WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped
      AND $2 ~* (E'(^|\\W)' || regexp_replace(a.attname, E'(\\W)', E'\\\\\\1', 'g') || E'($|\\W)');
$$;
CREATE OR REPLACE FUNCTION outbox.adoption_install("table" regclass, call text, condition text, mark text, note text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    key text;
    copied_key text;
    marking text;
    function_name text;
    expressions text;
    forwarding text;
    taken integer := 0;
    propagation text := nullif(current_setting('citus.enable_ddl_propagation', true), '');
    -- The trigger gets the fixed settings of this function, so its events don't depend on the writer.
    settings text := (SELECT string_agg(format('SET %s FROM CURRENT', split_part(c, '=', 1)), ' ')
                      FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = 'outbox.adoption_install'::regproc);
BEGIN
    PERFORM outbox.lock_table("table", 'EXCLUSIVE');
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    SELECT string_agg(format('r.%1$I = NEW.%1$I', a.attname), ' AND '),
           string_agg(format('r.%1$I = ($1).%1$I', a.attname), ' AND ') INTO key, copied_key
    FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
    WHERE i.indrelid = "table" AND i.indisprimary;
    marking := outbox.adoption_marking("table", mark, coalesce(key, 'false'));
    IF marking IS NOT NULL AND key IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no primary key', "table"),
            HINT = 'Add a primary key, or pass mark => '''' to leave forwarded rows unchanged.';
    END IF;
    -- A table that was swapped, copied or dropped may have left its function behind.
    LOOP
        SELECT format('%I.%I', n.nspname, concat('outbox_adopted_', nullif(taken, 0) || '_', c.relname)::name)
        INTO function_name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = "table";
        EXIT WHEN to_regprocedure(function_name || '()') IS NULL;
        taken := taken + 1;
    END LOOP;
    -- A call can have these words even if the table's columns of the same names are not used.
    expressions := regexp_replace(call, ', (occurred_at|headers) => |NULL, NULL[)][)][.]headers::jsonb', ' ', 'g');
    forwarding := format('PERFORM %s FROM (SELECT %s) r WHERE %s', call,
                         outbox.adoption_columns("table", expressions || ' ' || condition), condition);
    -- Citus would copy the function to its workers, and then refuse to let it depend on the extension.
    PERFORM set_config('citus.enable_ddl_propagation', 'off', true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER %s AS %L', function_name, settings,
                   format($body$DECLARE
    outbox_table text := TG_RELID::regclass;
BEGIN
    -- A partition may have the trigger from an ancestor.
    IF outbox_table <> %1$L THEN
        outbox_table := coalesce((SELECT a.relid FROM pg_partition_ancestors(TG_RELID) a
                                  WHERE (SELECT t.tgparentid = 0 FROM pg_trigger t
                                         WHERE t.tgrelid = a.relid AND t.tgname = TG_NAME)), TG_RELID::regclass);
    END IF;
    -- The trigger may have been copied to another table, or the table renamed.
    IF outbox_table <> %1$L THEN
        IF NOT pg_has_role((SELECT c.relowner FROM pg_class c WHERE c.oid = TG_RELID), current_user, 'MEMBER') THEN
            RAISE insufficient_privilege USING MESSAGE = format('table %%s was not adopted by its owner', outbox_table),
                HINT = 'Drop the trigger, and call outbox.adopt() as the owner.';
        END IF;
    END IF;
    %2$s;
%3$s    RETURN NULL;
END$body$, "table", forwarding, CASE WHEN marking IS NOT NULL THEN format(
$mark$    IF FOUND AND outbox_table = %L THEN
        %s;
    ELSIF FOUND THEN
        EXECUTE %L || outbox_table || %L USING NEW;
    END IF;
$mark$, "table", marking,
                       CASE mark WHEN 'delete' THEN 'DELETE FROM ' ELSE 'UPDATE ' END,
                       ' r' || CASE mark WHEN 'delete' THEN '' ELSE ' SET ' || mark END
                           || ' WHERE ' || copied_key) END));
    EXECUTE format('REVOKE ALL ON FUNCTION %s() FROM PUBLIC', function_name);
    -- Without the extension no row could be written: DROP EXTENSION is refused, or with CASCADE ends the adoption.
    -- The kit has this function too.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'outbox') THEN
        EXECUTE format('ALTER FUNCTION %s() DEPENDS ON EXTENSION outbox', function_name);
    END IF;
    PERFORM set_config('citus.enable_ddl_propagation', propagation, true) WHERE propagation IS NOT NULL;
    EXECUTE format('CREATE TRIGGER outbox_adopted AFTER INSERT ON %s FOR EACH ROW EXECUTE FUNCTION %s()', "table", function_name);
    EXECUTE format('COMMENT ON TRIGGER outbox_adopted ON %s IS %L', "table", note);
END $$;
CALL outbox.fix_settings('outbox.adoption_install');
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
                        HINT = 'Pass a condition as backlog: ''false'' takes none of the existing rows, and ''true'' takes all.';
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
            IF outbox.library_fits() THEN
                taken := outbox.count_giving_way(taking);
                SELECT outbox.count_giving_way(marking) INTO marked WHERE marking IS NOT NULL;
            ELSE
                EXECUTE taking INTO taken;
                EXECUTE coalesce(marking, 'SELECT LIMIT 0');
                GET DIAGNOSTICS marked = ROW_COUNT;
            END IF;
            IF marked > coalesce(selected, taken) THEN
                RAISE invalid_parameter_value USING
                    MESSAGE = format('the backlog of table %s changed while it was enqueued', "table"),
                    DETAIL = 'Some rows would be marked as forwarded without an event.',
                    HINT = 'Let condition and backlog depend only on the row. Use now() instead of clock_timestamp().';
            END IF;
            EXIT;
        EXCEPTION WHEN deadlock_detected THEN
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
    PERFORM outbox.lastval_notice("table");
    RETURN taken;
END $$;
CALL outbox.fix_settings('outbox.adopt');
CALL outbox.fix_settings('outbox.unadopt');
COMMENT ON COLUMN outbox.adoptions.table IS 'the adopted table';
COMMENT ON COLUMN outbox.adoptions.preset IS 'the preset that it was adopted with';
COMMENT ON COLUMN outbox.adoptions.since IS 'when it was adopted';
COMMENT ON COLUMN outbox.adoptions.backlog IS 'the number of existing rows that were enqueued then';
COMMENT ON COLUMN outbox.adoptions.adopted_by IS 'the role with whose rights rows are forwarded';
COMMENT ON COLUMN outbox.adoptions.function IS 'the trigger''s function';
COMMENT ON COLUMN outbox.adoptions.enabled IS 'whether the trigger is enabled';
CREATE OR REPLACE FUNCTION outbox.adoption_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'adoption_disabled', format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('As role %s, run ALTER TABLE %2$s ENABLE TRIGGER outbox_adopted; to forward the missed rows, run '
                      'SELECT outbox.unadopt(%2$L); and adopt the table again with those rows as backlog. '
                      'They then arrive after newer rows.',
                      c.relowner::regrole, a."table")
        FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table" WHERE NOT a.enabled;
END $$;
CALL outbox.declare_reason('adoption_disabled', 'critical', found_by => 'outbox.adoption_findings',
    section => 'Adoption disabled', meaning => 'an adopted table''s rows are not forwarded',
    remedy => 'Enable the trigger outbox_adopted.');
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{adopt, unadopt, adoption_call, adoption_marking, adoption_columns, adoption_install}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL',
    unnest('{lint_adoptions}'::name[]), '1.1.0';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'adoption_findings', NULL, '1.3.0');

-- ---- sql/install/enqueue/health.sql

CALL outbox.declare_reason('max_pending_reached', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Too many pending events', meaning => 'enqueueing fails because outbox.max_pending is reached',
    remedy => 'Repair what holds up publishing, or raise outbox.max_pending.');
CALL outbox.declare_reason('enqueue_refused', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Log with triggers', meaning => 'enqueueing fails because the log has triggers or row-level security',
    remedy => 'Remove the triggers and row-level security from the log.');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_log');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'refusal_findings', NULL, '1.3.0');

-- ---- sql/install/relay/waiting.sql

CALL outbox.declare_reason('too_many_waiting', 'critical', found_by => 'outbox.waiting_findings',
    section => 'Too many waiting aggregates', meaning => 'a relay has reached outbox.max_waiting_aggregates',
    remedy => 'Raise outbox.max_waiting_aggregates and reload, or end what makes the aggregates wait.');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'scheduled_events', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{relay_waits, first_late_event, waiting_findings}'::name[]), '1.3.0';

-- ---- sql/install/monitor/status.sql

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
INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'request_id_seq', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{request, tell_relays, chosen_dead_letters}'::name[]);

-- ---- sql/install/relay/failures.sql

CREATE OR REPLACE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    store_failed CONSTANT integer := 10077;
    aggregates bigint;
    example bigint;
    advice CONSTANT text := 'List them with SELECT * FROM outbox.%s; repair the cause, and run '
        'SELECT outbox.redrive(); to give up one event instead, run '
        'SELECT outbox.discard(''unwanted'', event_id) FROM outbox.dead_letters WHERE position = %s;';
    price CONSTANT text := ' -- Under the policy skip, a redriven event arrives after later ones of its aggregate.';
BEGIN
    SELECT count(*), count(DISTINCT x.agg_hash), min(x.position) INTO n, aggregates, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'aggregates_blocked', format('aggregates blocked by a failed event: %s; the oldest block began at %s', concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at)),
                   format(advice, 'blocked_aggregates', example)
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
    SELECT count(*), min(x.position) INTO n, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')),
                   format(advice, 'dead_letters', example) || price;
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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{last_failure, failure_findings}'::name[]);

-- ---- sql/install/relay/duplicates.sql

CALL outbox.declare_reason('events_deduplicated', 'warning', found_by => 'outbox.duplicate_findings',
    section => 'Event id used before', meaning => 'the stream recently dropped a new event as a duplicate',
    remedy => 'Give each event its own event_id, and enqueue the missing events again. They then arrive after '
              'later ones. To end this warning, run SELECT outbox.reset_stats();');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'duplicate_findings');

-- ---- sql/install/relay/pauses.sql

COMMENT ON COLUMN outbox.pauses.aggregate_type IS 'the paused aggregate type; null for all types';
COMMENT ON COLUMN outbox.pauses.subject IS 'the filter of the paused subjects; null for all subjects';
COMMENT ON COLUMN outbox.pauses.reason IS 'as given to outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_by IS 'the session user who called outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_at IS 'when the pause began';
CALL outbox.declare_reason('paused', 'warning', found_by => 'outbox.pause_findings',
    section => 'Paused', meaning => 'outbox.pause() is in effect',
    remedy => 'SELECT outbox.resume();');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'pauses');
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{pause, resume}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'pause_findings', NULL, '1.3.0');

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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'route', '1.1.0'), ('operator', 'EXECUTE', 'unroute', '1.1.0'), ('monitor', 'SELECT', 'routes', '1.1.0'),
    ('monitor', 'EXECUTE', 'partition_of', '1.1.0'), ('monitor', 'EXECUTE', 'stream_of', '1.1.0'), ('reader', 'EXECUTE', 'stream_of', '1.1.0'),
    ('reader', 'SELECT', 'route_partitions', '1.1.0'), ('reader', 'EXECUTE', 'template_subjects', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routing, route_complaint, check_route, check_route_fits, subjects_collide, warn_of_old_streams}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'warn_of_overtaking', '1.2.0');

-- ---- sql/install/relay/audit.sql

CALL outbox.declare_reason('events_unacknowledged', 'warning', found_by => 'outbox.audit_findings',
    section => 'Events without acknowledgement', meaning => 'relays have skipped events without an acknowledgement',
    remedy => 'No action is needed: a relay sends these events. They may arrive after later events of their '
              'aggregates.');
CALL outbox.declare_reason('sequence_altered', 'critical', found_by => 'outbox.audit_findings',
    section => 'Sequence altered', meaning => 'the sequence outbox.position was altered, so enqueueing may fail',
    remedy => 'ALTER SEQUENCE outbox.position INCREMENT 1 CACHE 1 NO CYCLE; -- Run it as a superuser.');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{range_unacknowledged, passed_positions, send_passed, audit_findings, records_changed}'::name[]);

-- ---- sql/install/relay/streams.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'stream_servers', '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_details, require_unlimited_streams}'::name[]), '1.2.0';
CALL outbox.declare_reason('storage_nearly_full', 'warning', found_by => 'outbox.storage_findings',
    section => 'Storage nearly full', meaning => 'an account or a stream has used 80 % of its storage',
    remedy => 'Raise the limit. Or give the account''s streams a max_age or max_bytes, or remove messages: a '
              'consumer that has not read the removed messages loses them.');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'relay_hint', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{stream_facts, nats_library, lint_streams, storage_findings, stream_remedy}'::name[]);

-- ---- sql/install/relay/stream_status.sql

CALL outbox.copy_comments('outbox.stat_streams', 'outbox.stream_status');
COMMENT ON COLUMN outbox.stream_status.state IS 'as in outbox.status(), or refusing, or unknown';
COMMENT ON COLUMN outbox.stream_status.since IS 'when this state began';
COMMENT ON COLUMN outbox.stream_status.backlog IS 'pending events; with routes, only those that the relays have read';
COMMENT ON COLUMN outbox.stream_status.oldest_pending_age IS 'how long the oldest of them has been due; null if none is';
COMMENT ON COLUMN outbox.stream_status.scheduled IS
'as in outbox.stat_relays, for this stream';
COMMENT ON COLUMN outbox.stream_status.in_flight IS 'events sent and not yet answered';
COMMENT ON COLUMN outbox.stream_status.last_error IS 'the source, code and text of the last failure';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'shell_word', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'stream_is_paused', '1.2.0');
CREATE OR REPLACE FUNCTION outbox.named_stream_remedy(stream text, state text, last_error text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN state = 'not connected' THEN 'Other streams are connected, and each needs a connection of its own: check the limits on connections of NATS and of the account.'
            WHEN last_error ~ '"no_ack"' THEN format('Set "no_ack" to false in the configuration of stream %s.', stream)
            WHEN last_error ~ 'lost its consumers' THEN format('Create the consumers of stream %s again.', stream)
            WHEN last_error ~ 'could not create' THEN format('Correct what the detail names, in outbox.stream_config or in the route, or create stream %s yourself.', stream)
            WHEN last_error ~* 'no permission to publish|permissions violation' THEN format('Permit the NATS user to publish to the subjects of stream %s.', stream)
            WHEN last_error ~ 'does not exist' AND outbox.stream_is_paused(stream)
                THEN format('Restore or create stream %s. The relay does not create it during the pause.', stream)
            WHEN last_error ~ 'does not exist' THEN format('Create stream %s, or set outbox.stream_create to on and reload.', stream)
            WHEN last_error ~ 'error 10077: maximum'
                THEN format('Make room in stream %s: raise its limits, or remove messages. '
                            'A consumer that has not read them loses them.', stream)
            ELSE format('Run nats stream info %s to check that it has a leader, has storage and takes the subjects.',
                        outbox.shell_word(stream)) END;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'SELECT', 'stream_status', '1.1.0'), ('monitor', 'EXECUTE', 'stream_states', '1.1.0'),
    ('owner', 'ALL', 'relay_streams', '1.1.0'), ('owner', 'ALL', 'named_stream_remedy', '1.1.0'), ('owner', 'ALL', 'stream_findings', '1.1.0');

-- ---- sql/install/relay/outside_relays.sql

INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/relay/health.sql

CALL outbox.declare_reason('not_armed', 'warning', found_by => 'outbox.relay_findings',
    section => 'Not armed', meaning => 'this database is a copy, or was disarmed',
    remedy => 'When the original database has stopped publishing, run SELECT outbox.arm();');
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'relay_findings');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'relay_exit_error', NULL, '1.4.0');

-- ---- sql/install/retention/clock.sql

CREATE OR REPLACE FUNCTION outbox.record_clock() RETURNS timestamptz LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH history AS MATERIALIZED (
             SELECT * FROM (SELECT DISTINCT ON (c.since, c.shift) * FROM outbox.clock_history() c ORDER BY c.since, c.shift, c.is_current DESC, c.until DESC) h
             ORDER BY h.is_current DESC, h.until > h.since DESC, h.until DESC LIMIT 200),
         old AS (DELETE FROM outbox.clock_spans WHERE true),
         new AS (INSERT INTO outbox.clock_spans SELECT h.boot, h.booted, h.since, h.until, h.shift FROM history h)
    SELECT h.until FROM history h WHERE h.is_current
$$;
CALL outbox.declare_reason('clock_jumped', 'warning', found_by => 'outbox.clock_findings',
    section => 'Clock jumped', meaning => 'the system''s clock was set within the last hour',
    remedy => 'Check the system''s clock and its time source. The warning ends when the clock is set back, or after '
              'an hour.');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{clock_spans, clock_readings, clock_history, record_clock, add_clock_spans, steady_time, stamps_since, clock_findings}'::name[]);

-- ---- sql/install/retention/dumps.sql

CREATE OR REPLACE FUNCTION outbox.await_dumps() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM outbox.awaited_dumps WHERE true;
    INSERT INTO outbox.awaited_dumps SELECT d.pid, d.started FROM outbox.running_dumps() d;
    RETURN FOUND;
END $$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{awaited_dumps, running_dumps, dump_trouble, await_dumps, dump_findings}'::name[]);

-- ---- sql/install/retention/stream_checks.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_is_unchecked, unchecked_streams, check_trouble}'::name[]), '1.4.0';

-- ---- sql/install/retention/ranges.sql

CALL outbox.fix_settings('outbox.ranges');
CREATE OR REPLACE FUNCTION outbox.retention_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    overdue timestamptz := outbox.steady_time() - 1.5 * nullif(current_setting('outbox.retention'), '-1')::interval - interval '10 min';
BEGIN
    IF EXISTS (SELECT FROM outbox.unchecked_streams() u WHERE u.is_tried) THEN
        RETURN QUERY
            SELECT 'retention_held_up',
                   format('the range that was closed at %s has not been removed: %s', r.closed_at, t.trouble),
                   'Let the relay reach the stream, and watch the free disk space until then. If the disk fills, or '
                   'the stream is gone for good, run SELECT * FROM outbox.purge(); that gives up repairing the '
                   'removed events.'
            FROM outbox.ring r, outbox.retention_cutoffs() c, outbox.check_trouble(r.child) t (trouble)
            WHERE t.trouble IS NOT NULL AND c.before IS NOT NULL AND NOT r.closed_at <@ outbox.stamps_since(c.before)
            ORDER BY r.generation LIMIT 1;
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    IF EXISTS (SELECT FROM outbox.ring WHERE NOT closed_at <@ (SELECT outbox.stamps_since(overdue))) THEN
        RETURN QUERY
            SELECT 'retention_held_up', format('the range that was closed at %s has not been removed: %s', r.closed_at,
                          coalesce(v.reason, t.trouble, 'the cause is not known')),
                   CASE WHEN num_nonnulls(v.reason, t.trouble) = 0 THEN 'SELECT * FROM outbox.purge();'
                        ELSE outbox.release_remedy(v.reason) END
            FROM (SELECT * FROM outbox.ring WHERE closed_at IS NOT NULL ORDER BY generation LIMIT 1) r, outbox.retention_cutoffs() c,
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 10000) v,
                 coalesce(outbox.range_trouble(r.child), outbox.check_trouble(r.child)) t(trouble)
            WHERE NOT r.closed_at <@ outbox.stamps_since(overdue);
    END IF;
END $$;
CALL outbox.declare_reason('retention_held_up', 'warning', found_by => 'outbox.retention_findings',
    also_found_by => 'outbox.dump_findings',
    section => 'Old events stay', meaning => 'old events cannot be removed',
    remedy => 'End the sessions that use the range, or resolve its dead letters and blocked aggregates. To list the '
              'ranges, run SELECT * FROM outbox.ranges();');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'ranges');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{range_keeps_dead, range_keeps, range_has_expired, range_figures, range_survey,
             retention_cutoffs}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lock_trouble, range_trouble}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{retention_findings, replay_trouble}'::name[]), '1.3.0';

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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'run_cleaner');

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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{archives, archive_troubles, range_changes, archive_plan, archive_trouble}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'archive_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_archive', NULL, '1.4.0');

-- ---- sql/install/replay/jobs.sql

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
CREATE OR REPLACE FUNCTION outbox.replay_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'replay_stopped', format('replay %s is %s; it has reached position %s, and was last updated at %s%s', j.batch_id, j.state, j.position_reached,
                                        coalesce(j.updated_at, j.requested_at),
                                        ': ' || outbox.without_source_text(j.last_error)),
               CASE WHEN j.state = 'stopped' AND j.last_error LIKE '%; start a new replay %'
                    THEN 'Start a new replay as the error says; to abandon this one'
                    WHEN j.state = 'stopped'
                    THEN format('Repair the cause, then run SELECT outbox.replay_resume(%L);', j.batch_id)
                         || ' to abandon the replay instead'
                    WHEN j.state = 'running' AND j.last_error IS NOT NULL
                    THEN 'Repair what the error names, and the replay continues; to abandon it instead'
                    ELSE 'See the server log, and check that one of max_worker_processes is free;'
                         || ' to abandon the replay instead'
               END || format(', run SELECT outbox.replay_cancel(%L);', j.batch_id)
        FROM outbox.replay_job j
        WHERE j.source <> 'verify' -- Its caller gets the error.
          AND (j.state = 'stopped' OR j.state IN ('queued', 'running') AND (j.last_error IS NOT NULL OR greatest(j.requested_at, j.updated_at) < clock_timestamp() - interval '1 min'));
END $$;
CALL outbox.declare_reason('replay_stopped', 'warning', found_by => 'outbox.replay_findings',
    section => 'Replay stopped', meaning => 'a replay has stopped, or has no worker',
    remedy => 'See the server log, and check that one of max_worker_processes is free.');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{replays, replay_progress}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{replay_cancel, replay_resume}'::name[]);
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'without_source_text', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{replay_job, tell_replayers, require_replay}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'replay_findings', NULL, '1.3.0');

-- ---- sql/install/replay/filters.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{encoded_filter, check_filter}'::name[]), '1.1.0';

-- ---- sql/install/replay/replay.sql

CALL outbox.fix_settings('outbox.replay_query');
COMMENT ON COLUMN outbox.sent_payloads.position IS 'the position of the event';
COMMENT ON COLUMN outbox.sent_payloads.kind IS 'j for JSON, t for text, x for bytes';
COMMENT ON COLUMN outbox.sent_payloads.bytes IS 'JSON is in UTF-8, and a text is in the encoding of the database';
CALL outbox.fix_settings('outbox.replay_for');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'replay');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subject_matches, subject_of, replay_query, replay_survey, check_replay, is_nats_url,
             is_clickhouse_url, positions_between, report_removed, replay_for}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'SELECT', 'sent_payloads', '1.3.0'), ('owner', 'ALL', 'report_unarchived', '1.3.0');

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
CREATE FUNCTION outbox.release_remedy(trouble text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (
        SELECT format('Restore or repair stream %s as in docs/recovery.md. If it is gone for good, run '
                      'SELECT outbox.forget_loss(%1$L); and then, in another transaction, '
                      'SELECT * FROM outbox.purge(); that gives up the events that it has lost.', s.stream)
        FROM (SELECT l.stream FROM outbox.stream_loss l UNION SELECT m.stream FROM outbox.stream_mark m) s
        WHERE starts_with(trouble, format('stream %s ', s.stream))
        LIMIT 1);
END $$;
COMMENT ON FUNCTION outbox.release_remedy(text) IS
'the remedy for a range that is kept for a result of outbox.loss_trouble(); null for any other text';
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
                         ' Consumers get old events again, after newer ones.'
                    ELSE l.remedy || ' -- Consumers get the repaired events after newer ones.' END
        FROM outbox.stream_losses l;
    -- A relay that is connected reports the missing stream by itself.
    IF EXISTS (SELECT FROM outbox.stream_mark m WHERE m.absent) AND outbox.library_fits() THEN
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
    remedy => 'SELECT * FROM outbox.verify(repair => true);');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'SELECT', 'stream_losses', '1.1.0'), ('operator', 'EXECUTE', 'forget_loss', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_mark, stream_loss, load_mark, save_mark, loss_trouble, cover_losses, close_losses, stream_loss_findings}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{former_marks, absence_losses, former_streams, end_absence, removed_events}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_first_look, log_is_in_use}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'release_remedy', NULL, '1.5.0');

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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{verify_finding, verify_begin, verify_in_worker, check_verify}'::name[]), '1.1.0';

-- ---- sql/install/capture/locks.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('public', 'EXECUTE', 'count_giving_way', '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE', unnest('{lock_table, lock_table_tree}'::name[]), '1.3.0';

-- ---- sql/install/capture/rules.sql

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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'capture_columns', NULL, '1.3.0');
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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{capture_settings, guard_settings, rule_triggers, rules, rule_is_defined, rule_tables,
             rule_enable, rule_write, rule_carry, rule_complete, rule_follow_trigger,
             rule_drop_triggers, rule_remove, rule_virtual_column, rule_save_for}'::name[]);

-- ---- sql/install/capture/follow_ddl.sql

CREATE OR REPLACE FUNCTION outbox.rule_rename_column(relid oid, old_name text, new_name text)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A column is renamed in all descendants, and in the tables of a composite type.
    tables  regclass[] := ARRAY(
        WITH RECURSIVE d (oid) AS (
            SELECT relid
            UNION SELECT c.oid FROM pg_type t JOIN pg_class c ON c.reloftype = t.oid WHERE t.typrelid = relid
            UNION SELECT i.inhrelid FROM pg_inherits i JOIN d ON i.inhparent = d.oid)
        SELECT d.oid FROM d);
    rule    outbox.rules;
    renamed jsonb;
    excluded text[];
BEGIN
    PERFORM outbox.capture_rename_column(tables, old_name, new_name);
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.target = ANY (tables)
    LOOP
        -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
        PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
        SELECT jsonb_object_agg(e.key, CASE
            WHEN e.key LIKE '%columns'
                THEN to_jsonb(array_replace(ARRAY(SELECT jsonb_array_elements_text(e.value)), old_name, new_name))
            WHEN e.key LIKE '%column' AND e.value = to_jsonb(old_name) THEN to_jsonb(new_name)
            ELSE e.value END) INTO renamed
        FROM jsonb_each(rule.definition) e;
        -- A migration may give the old name to a column with the same secret, so that name stays excluded, too.
        excluded := ARRAY(SELECT jsonb_array_elements_text(rule.definition -> 'except_columns'));
        IF old_name = ANY (excluded) THEN
            renamed := renamed || jsonb_build_object(
                'except_columns', array_replace(array_remove(excluded, new_name), old_name, new_name) || old_name,
                'former_names', (coalesce(renamed -> 'former_names', '[]') - old_name) || to_jsonb(old_name));
        END IF;
        CONTINUE WHEN renamed = rule.definition;
        IF rule.carrier IS NOT NULL THEN
            PERFORM outbox.rule_write(rule.carrier, rule.id, renamed);
        ELSE
            EXECUTE format('DELETE FROM outbox.%I WHERE id = $1', rule.kind || '_settings') USING rule.id;
            EXECUTE format('INSERT INTO outbox.%I OVERRIDING SYSTEM VALUE
                            SELECT * FROM jsonb_populate_record(NULL::outbox.%1$I, $1)', rule.kind || '_settings')
                USING renamed || jsonb_build_object('id', rule.id, 'target', rule.target::oid);
        END IF;
    END LOOP;
    IF FOUND THEN
        PERFORM outbox.warn_of_taken_name(tables, new_name);
    END IF;
    RETURN 0;
END $$;
ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{rule_rename_column, follow_ddl}'::name[]);

-- ---- sql/install/capture/conditions.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{is_unconfined, confine_condition, unconfined_conditions, confine_conditions}'::name[]);

-- ---- sql/install/capture/projections.sql

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'projection_is_closed', NULL, '1.4.0');

-- ---- sql/install/capture/capture.sql

CREATE OR REPLACE FUNCTION outbox.capture(
    target regclass, aggregate_type text DEFAULT NULL, aggregate_id text[] DEFAULT NULL,
    insert_event text DEFAULT NULL, update_event text DEFAULT NULL, delete_event text DEFAULT NULL,
    condition text DEFAULT NULL, changed text[] DEFAULT NULL,
    columns text[] DEFAULT NULL, except_columns text[] DEFAULT NULL, projection text DEFAULT NULL,
    old_values boolean DEFAULT false, unchanged_updates boolean DEFAULT false,
    subject_column text DEFAULT NULL, header_columns jsonb DEFAULT NULL, version_column text DEFAULT NULL, dataschema text DEFAULT NULL,
    on_key_change text DEFAULT 'split', on_truncate text DEFAULT NULL, truncate_event text DEFAULT NULL,
    replicated boolean DEFAULT false, on_drift text DEFAULT 'warning', name text DEFAULT 'main')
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
    PERFORM outbox.lastval_notice(target);
    PERFORM outbox.capture_check_copy(target);
    PERFORM outbox.capture_check_condition(
        target, pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), 'update'), settings);
END $$;
CALL outbox.fix_settings('outbox.capture');
CALL outbox.fix_settings('outbox.trigger_definition');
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
CREATE OR REPLACE FUNCTION outbox.backfill_batch(
    INOUT job outbox.backfill_job, source text, condition text, path text, batch_size integer, rate integer,
    OUT events bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    stored      outbox.backfill_job := outbox.backfill_lock(job.target, job.name, job.event_type, condition);
    deadlock_ms numeric := 1000 * extract(epoch FROM current_setting('deadlock_timeout')::interval);
    room        integer;
    new_rows    integer;
BEGIN
    job := stored;
    events := 0;
    IF job.state = 'done' THEN
        RETURN;
    END IF;
    PERFORM set_config('lock_timeout', ceil(least(100, deadlock_ms / 10))::text, true);
    BEGIN
        BEGIN
            EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE',
                           coalesce(outbox.backfill_source(job.target), source));
        EXCEPTION WHEN undefined_table THEN
            -- The next check explains a rename that has committed during the wait.
            IF (source <> outbox.backfill_source(job.target)) IS NOT TRUE THEN
                RAISE;
            END IF;
        END;
        -- After a table swap, the old table's rows are out of date.
        IF source <> outbox.backfill_source(job.target) THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('the table was renamed to %s', job.target),
                HINT = 'Call outbox.backfill() for the table that the application writes.';
        END IF;
        IF job.basis IS DISTINCT FROM outbox.backfill_basis(job) THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('the backfill of %s cannot continue', job.target),
                DETAIL = 'The capture or the table''s key has changed, or the outbox was reset.',
                HINT = 'Check outbox.captures, and call outbox.backfill() again.';
        END IF;
        IF job.rows_estimated IS NULL THEN
            SELECT * INTO job.end_value, job.rows_estimated FROM outbox.backfill_measure(job);
        END IF;
        room := outbox.backfill_room(job, batch_size, rate);
        IF room = 0 THEN
            job.state := 'waiting for backlog';
        ELSE
            IF job.state = 'waiting for locks' THEN
                PERFORM outbox.backfill_queue(job);
            END IF;
            new_rows := CASE WHEN condition IS NULL THEN room ELSE batch_size END;
            job := outbox.backfill_enqueue(job, outbox.backfill_query(job, condition, new_rows), path, new_rows, room);
        END IF;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        job := stored;
        job.state := 'waiting for locks';
    END;
    events := job.events - stored.events;
    PERFORM outbox.backfill_save(job);
END $$;
CALL outbox.fix_settings('outbox.backfill_batch');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE',
    unnest('{backfill, backfill_backlog, backfill_basis, backfill_batch, backfill_capture,
             backfill_check, backfill_enqueue, backfill_is_running, backfill_lock, backfill_queue,
             backfill_require_owner, backfill_room, backfill_row, backfill_save, backfill_start}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'backfill_is_running', NULL, '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{backfill_job, backfill_lock_for, backfill_save_for}'::name[]), '1.2.0';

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
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    again CONSTANT text := 'Call outbox.%1$s() again, keeping the arguments that outbox.%1$ss shows.';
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
                   || ARRAY(SELECT h.value FROM jsonb_each_text(c.header_columns) h) AS columns, c.state, c.replicated
        FROM captures c
        UNION ALL
        SELECT 'guard', g.id, g.guarded, 'main', g.aggregate_id, g.aggregate_id, g.state, false FROM guards g),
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
           coalesce((SELECT e.remedy FROM enabling e WHERE e.relid = r.target AND r.state = 'disabled'),
                    format(again, r.kind))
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
           'A TRUNCATE of the partition goes unnoticed.', format(again, r.kind), 'error'
    FROM rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid) JOIN pg_class c ON c.oid = t.relid
    WHERE t.relid <> r.target AND c.relkind IN ('r', 'p')
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers g WHERE g.target = t.relid AND g.kind = r.kind AND g.id = r.id)
    UNION ALL
    SELECT r.target::text, 'no column "' || c.name || '" any more, which ' || r.kind || ' "' || r.name || '" names',
           CASE WHEN c.name = ANY (r.key_columns) THEN 'The aggregate id lacks a part: it is written as %missing.'
                ELSE 'Events lack what came from it, and carry the header "outbox-drift" if it is more than the payload.' END,
           format(again, r.kind) || ' Replace or omit that column.',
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
           'If it is wrong, change aggregate_id. ' || format(again, r.kind), 'info'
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
    IF outbox.library_fits() THEN
        RETURN QUERY
        SELECT DISTINCT g.tgrelid::regclass::text, 'condition of a capture runs with the rights of the writer',
               'The table''s owner can gain the rights of every role that writes the table.', 'As a superuser: SELECT outbox.confine_conditions();', 'error'
        FROM unnest(outbox.unconfined_conditions()) u (oid) JOIN pg_trigger g ON g.oid = u.oid AND g.tgparentid = 0;
    END IF;
END $$;
CALL outbox.declare_reason('capture_broken', 'critical', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a capture creates no events, or wrong ones',
    remedy => 'See outbox.lint().');
CALL outbox.declare_reason('guard_broken', 'warning', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a guard no longer checks its table',
    remedy => 'See outbox.lint().');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_rules');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'rule_findings');

-- ---- sql/install/capture/lint.sql

CREATE OR REPLACE FUNCTION outbox.lint_projections(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT r.target::text,
           format('capture "%s" has the VOLATILE projection %s', r.name, r.definition ->> 'projection'),
           'It runs under the lock of the row''s aggregate, so even a write without an event can wait or deadlock.',
           format('If it has no side effects, and other rows never decide whether it makes an event: '
                  'ALTER FUNCTION %s STABLE;', p.oid::regprocedure), 'info'
    FROM outbox.rules r, outbox.capture_code(r.target, r.id, r.definition) c JOIN pg_proc p ON p.oid = c.object
    WHERE r.kind = 'capture' AND c.use = 'projection' AND p.provolatile = 'v';
END $$;
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_projections', NULL, '1.4.0');

-- ---- sql/install/capture/uncorrected.sql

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
CREATE FUNCTION outbox.after_triggers(target regclass, OUT has_any boolean, OUT renames text)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(*) > 0,
           CASE WHEN bool_or(g.tgname < 'outbox_capture_' AND NOT g.tginitdeferred) THEN string_agg(
               format('ALTER TRIGGER %I ON %s RENAME TO %I;', g.tgname, g.tgrelid::regclass, 'z_' || g.tgname),
               ' ' ORDER BY g.tgname DESC, g.tgrelid) END
    FROM pg_trigger g
    WHERE g.tgrelid = ANY (ARRAY(SELECT outbox.rule_tables(target) UNION SELECT pg_partition_ancestors(target)))
      -- The low two bits of tgtype are ROW and BEFORE.
      AND g.tgtype & 3 = 1 AND NOT g.tgisinternal AND g.tgparentid = 0
      AND g.tgname <> 'outbox_adopted' AND NOT EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.oid = g.oid)
$$;
COMMENT ON FUNCTION outbox.after_triggers IS
'whether a table has AFTER row triggers of the user. If one fires before the captures, statements that change that';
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
CREATE OR REPLACE FUNCTION outbox.lint_copies(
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
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_copy', NULL, '1.5.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_copies', NULL, '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
       unnest('{uncorrected_captures, after_triggers, copy_hazards, capture_check_copy_for}'::name[]), '1.5.0';

-- ---- sql/install/capture/user_code.sql

CREATE FUNCTION outbox.capture_code(target regclass, rule_id bigint, definition jsonb)
RETURNS TABLE (use text, class oid, object oid)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'condition', g.tableoid, g.oid
    FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid AND g.tgqual IS NOT NULL
    WHERE t.kind = 'capture' AND t.target = $1 AND t.id = rule_id
    UNION ALL
    SELECT 'projection', p.tableoid, p.oid
    FROM pg_class c
    JOIN pg_proc p ON p.pronargs = 3 AND p.proargtypes[0] = 'text'::regtype
                  AND p.proargtypes[1] = c.reltype AND p.proargtypes[2] = c.reltype
    JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE c.oid = $1 AND definition ? 'projection'
      AND format('%I.%I', n.nspname, p.proname) = definition ->> 'projection'
$$;
COMMENT ON FUNCTION outbox.capture_code IS
'the triggers with a capture''s condition, and its projection, as pg_depend identifies them';
CALL outbox.fix_settings('outbox.capture_code');
CREATE FUNCTION outbox.json_casts(column_type oid)
RETURNS SETOF oid LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE parts (type) AS (
        SELECT column_type
        UNION
        SELECT coalesce(f.atttypid, nullif(t.typbasetype, 0), t.typelem)
        FROM parts p JOIN pg_type t ON t.oid = p.type LEFT JOIN pg_attribute f ON f.attrelid = t.typrelid)
    SELECT k.castfunc FROM parts p JOIN pg_cast k ON k.castsource = p.type
    WHERE k.casttarget = 'json'::regtype AND k.castmethod = 'f'
$$;
COMMENT ON FUNCTION outbox.json_casts IS 'the functions that cast a type, or its elements and fields, to json';
CREATE FUNCTION outbox.capture_functions(rule outbox.rules)
RETURNS SETOF oid LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE called (class, object) AS (
        SELECT c.class, c.object FROM outbox.capture_code(rule.target, rule.id, rule.definition) c
        UNION
        SELECT 'pg_proc'::regclass, outbox.json_casts(a.atttypid)
        FROM pg_attribute a
        WHERE a.attrelid = rule.target AND a.atttypid >= 16384
          AND (rule.definition ? 'projection'
               OR a.attname IN (SELECT outbox.capture_columns(rule.target, rule.definition)))
        UNION
        SELECT d.refclassid, d.refobjid
        FROM called c JOIN pg_depend d ON d.classid = c.class AND d.objid = c.object
        WHERE d.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))
    SELECT c.object FROM called c WHERE c.class = 'pg_proc'::regclass
$$;
COMMENT ON FUNCTION outbox.capture_functions IS 'the functions that a capture is known to call';
CREATE FUNCTION outbox.own_search_path(function oid)
RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT coalesce(replace(item[1], '""', '"'), lower(item[2] COLLATE "C"))
                 FROM regexp_matches(o.option_value, '"((?:[^"]|"")*)"|([^",[:space:]]+)', 'g') item)
    FROM pg_proc p, pg_options_to_table(p.proconfig) o
    WHERE p.oid = function AND o.option_name = 'search_path'
$$;
COMMENT ON FUNCTION outbox.own_search_path IS 'the schemas in a function''s SET search_path; null if it sets none';
CREATE FUNCTION outbox.lint_search_paths(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    RETURN QUERY
    SELECT r.target::text,
           format('capture "%s" calls %s, whose search_path does not end with pg_temp', r.name, f.name),
           'A writer''s temporary table or type can hide one that the function uses, and decide what is published.',
           format('ALTER FUNCTION %s SET search_path = %spg_temp;', f.name,
                  (SELECT string_agg(quote_ident(s) || ', ', '') FROM unnest(path) s WHERE s NOT IN ('', 'pg_temp'))),
           'warning'
    FROM outbox.rules r,
         outbox.capture_functions(r) called JOIN outbox.lint_functions f ON f.oid = called,
         outbox.own_search_path(called) path
    WHERE r.kind = 'capture' AND array_position(path, 'pg_temp') IS DISTINCT FROM cardinality(path);
END $$;
COMMENT ON FUNCTION outbox.lint_search_paths() IS
'part of outbox.lint(): functions of captures that look among the writer''s temporary objects first';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
       unnest('{capture_code, json_casts, capture_functions, own_search_path, lint_search_paths}'::name[]), '1.5.0';

-- ---- sql/install/capture/taken_names.sql

CREATE FUNCTION outbox.capture_reads(target regclass, rule_id bigint, definition jsonb)
RETURNS TABLE (use text, name text) LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT k.key, c.name #>> '{}'
    FROM unnest('{key_columns, columns, changed_columns, header_columns, subject_column, version_column}'::text[])
             k (key),
         jsonb_path_query(definition -> k.key, 'lax $[*]') c (name)
    UNION
    SELECT c.use, a.attname
    FROM outbox.capture_code(target, rule_id, definition) c
    JOIN pg_depend d ON d.classid = c.class AND d.objid = c.object
    JOIN pg_attribute a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
    WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = target
$$;
COMMENT ON FUNCTION outbox.capture_reads IS
'the columns that a capture follows through renames. Each use is a key of the definition, "condition" or "projection"';
CREATE FUNCTION outbox.capture_leave_name(rule outbox.rules, uses text[], old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
    PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
    PERFORM outbox.rule_write(rule.carrier, rule.id, rule.definition || jsonb_build_object('left_names', ARRAY(
        SELECT jsonb_array_elements_text(rule.definition -> 'left_names')
        UNION
        SELECT use || ' ' || old_name FROM unnest(uses) use
        ORDER BY 1)));
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'capture "%" of table % could not record the former name "%"', rule.name, rule.target, old_name
        USING DETAIL = format('The cause is: %s.', SQLERRM),
              HINT = 'If another column or table takes that name, outbox.health() will not warn. '
                     'See docs/schema-migrations.md, "Changing a captured table".';
END $$;
COMMENT ON FUNCTION outbox.capture_leave_name IS 'records in a capture''s definition that a rename has left a name';
CREATE FUNCTION outbox.capture_rename_column(tables regclass[], old_name text, new_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule outbox.rules;
    uses text[];
BEGIN
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = ANY (tables) LOOP
        SELECT array_agg(c.use) INTO uses FROM outbox.capture_reads(rule.target, rule.id, rule.definition) c
        WHERE c.name = CASE WHEN c.use IN ('condition', 'projection') THEN new_name ELSE old_name END;
        IF uses IS NOT NULL THEN
            PERFORM outbox.capture_leave_name(rule, uses, old_name);
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.capture_rename_column IS 'lets the captures that read a column record its former name';
CREATE FUNCTION outbox.capture_rename_table(old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relid oid := (SELECT min(d.objid) FROM pg_event_trigger_ddl_commands() d WHERE d.classid = 'pg_class'::regclass);
    rule  outbox.rules;
BEGIN
    FOR rule IN SELECT * FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = relid LOOP
        PERFORM outbox.capture_leave_name(rule, '{table}', old_name);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.capture_rename_table IS
'for the event trigger: lets the captures of a renamed table record its former name';
CREATE FUNCTION outbox.taken_names(tables regclass[] DEFAULT NULL)
RETURNS TABLE (captured regclass, column_name name, problem text, reason text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    refill    CONSTANT text := ' If rows have changed since, empty the consumer''s copy and call outbox.backfill(), '
                               'with the capture''s name, and with a WHERE condition if only some rows may be sent.';
    otherwise CONSTANT text := ' If nothing was replaced, end this warning by calling outbox.capture() '
                               'with exactly the arguments in outbox.captures.';
BEGIN
    RETURN QUERY
    WITH left_names AS (
        SELECT t.target, t.id, definition, definition ->> 'name' AS capture,
               split_part(entry, ' ', 1) AS use, substr(entry, strpos(entry, ' ') + 1)::name AS name
        FROM outbox.rule_triggers t,
             outbox.rule_definition(t.arguments) definition,
             jsonb_array_elements_text(definition -> 'left_names') entry
        -- Reading all definitions would slow outbox.health() down.
        WHERE position('left_names' IN t.arguments) > 0 AND (tables IS NULL OR t.target = ANY (tables))),
    columns AS MATERIALIZED (
        SELECT n.* FROM left_names n JOIN pg_attribute a ON a.attrelid = n.target AND a.attname = n.name
        WHERE n.use <> 'table')
    SELECT n.target, n.name,
           format('capture "%s" has followed a renamed column, and another one is now called "%s"', n.capture, n.name),
           'If the application writes the new column, events are missing or wrong.',
           format('If the application now writes "%s", ', n.name)
               -- A call of outbox.capture() ends all warnings of its capture, so this step is part of each.
               || CASE WHEN n.definition ? 'projection' THEN 'create the projection again for that column. Then '
                       ELSE '' END
               || format('call outbox.capture() with the arguments in outbox.captures, '
                         'but name "%s" instead of the renamed column. Leave except_columns as it is.', n.name)
               || refill || otherwise
    FROM columns n
    WHERE NOT EXISTS (SELECT FROM outbox.capture_reads(n.target, n.id, n.definition) c
                      WHERE c.use = n.use AND c.name = n.name)
    UNION
    SELECT n.target, NULL,
           format('capture "%s" has followed this table''s rename, and another table is now called %s',
                  n.capture, successor.oid::regclass),
           'It does not cover the new table. Emptying the old one would delete live rows from a consumer''s copy.',
           format('Only if the application now writes %s instead of this table, call outbox.capture() for it with the '
                  'arguments in outbox.captures, and then run, as role %s, SELECT outbox.uncapture(%L, %L);',
                  successor.oid::regclass, c.relowner::regrole, n.target, n.capture) || refill || otherwise
    FROM left_names n
    JOIN pg_class c ON c.oid = n.target
    JOIN pg_class successor ON successor.relname = n.name AND successor.relnamespace = c.relnamespace
    WHERE n.use = 'table' AND successor.oid <> c.oid AND successor.relkind IN ('r', 'p');
END $$;
COMMENT ON FUNCTION outbox.taken_names IS
'the captures that have followed a rename, after which another column or table has taken the former name';
CREATE FUNCTION outbox.warn_of_taken_name(tables regclass[], new_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    taken record;
BEGIN
    FOR taken IN SELECT * FROM outbox.taken_names(tables) t WHERE t.column_name = new_name LOOP
        RAISE WARNING 'table %: %', taken.captured, taken.problem USING DETAIL = taken.reason, HINT = taken.remedy;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.warn_of_taken_name IS 'warns a migration that gives a column a name that a capture has left';
CREATE FUNCTION outbox.taken_name_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.rule_triggers t WHERE position('left_names' IN t.arguments) > 0) THEN
        RETURN QUERY SELECT 'capture_outdated', t.captured || ': ' || t.problem, t.remedy FROM outbox.taken_names() t;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.taken_name_findings() IS 'outbox.taken_names(), for outbox.health()';
CALL outbox.declare_reason('capture_outdated', 'warning', found_by => 'outbox.taken_name_findings',
    section => 'Captured column or table replaced',
    meaning => 'another column or table has taken a name that a capture read', remedy => 'See outbox.lint().');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{capture_reads, capture_leave_name, capture_rename_column, capture_rename_table,
                                taken_names, warn_of_taken_name, taken_name_findings}'::name[]), '1.5.0';

-- ---- sql/update/conditions.sql

-- Conditions of 1.0.0 run as the table's owner from now on. Earlier updates skip this step under a later library.
-- Under an older library, outbox.lint() reports them instead.
DO $$
BEGIN
    IF outbox.library_fits() THEN
        PERFORM outbox.confine_conditions();
    END IF;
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
                  WHERE outbox.library_fits() AND r.carrier IS NULL AND c.relkind IN ('r', 'p') LOOP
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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{inbox, inbox_version, inbox_consumer, note_inbox, check_inbox_arguments}'::name[]);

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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{inbox_sweep, inbox_sweep_plan}'::name[]);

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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subscription, subscription_position, subscription_failure, parked_message,
             tell_consumers, subscription_changed, subscription_loss}'::name[]);

-- ---- sql/install/consume/views.sql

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
                 WHERE m.subscription = s.id AND m.due_at > '-infinity' AND m.waits) f
           ORDER BY f.failed_at DESC LIMIT 1
       ) COLLATE "default") AS last_error,
       coalesce(l.missed, 0) AS missed, coalesce(l.doubts, 0) AS doubts, s.route,
       s.poison_policy, coalesce(s.inbox, coalesce(s.route, s.stream) || '/' || s.durable) AS inbox, s.skip_markers,
       -- Until a worker has begun after a rewind, a zero is the former worker's.
       greatest(CASE WHEN p.rewound IS NULL OR g.lag > '0' THEN g.lag END,
                (SELECT clock_timestamp() - greatest(least(m.taken_at, clock_timestamp()), to_timestamp(0))
                 FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits
                 ORDER BY m.taken_at LIMIT 1)) AS lag,
       coalesce(w.pending + w.held, 0)
           + (SELECT count(*) FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits) AS waiting,
       g.rate
FROM outbox.subscription s
LEFT JOIN (SELECT * FROM outbox.known_progress() WHERE outbox.library_fits() OFFSET 0) g ON g.id = s.id
LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
LEFT JOIN outbox.subscription_states() w ON w.id = s.id
LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
WHERE (SELECT outbox.may_read_all('subscriptions')) OR outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON COLUMN outbox.subscriptions.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.subscriptions.durable IS 'name of the durable consumer';
COMMENT ON COLUMN outbox.subscriptions.subject IS 'the subject filter; null for all subjects';
COMMENT ON COLUMN outbox.subscriptions.handler IS 'the function that is called for each message';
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
'messages that are known to wait, in the stream, in memory or for a retry';
COMMENT ON COLUMN outbox.subscriptions.rate IS 'messages handled per second, over the last few seconds';
CALL outbox.copy_comments('outbox.message', 'outbox.parked_messages');
COMMENT ON COLUMN outbox.parked_messages.id IS 'the id that outbox.retry_parked() and outbox.discard_parked() take';
COMMENT ON COLUMN outbox.parked_messages.durable IS 'name of the durable consumer';
COMMENT ON COLUMN outbox.parked_messages.attempts IS
'how often its handler failed; 0 if it was parked behind another message';
COMMENT ON COLUMN outbox.parked_messages.error_code IS 'SQLSTATE of the last failure';
COMMENT ON COLUMN outbox.parked_messages.last_error IS
'text of the last failure; a monitor sees only its SQLSTATE and place';
COMMENT ON COLUMN outbox.parked_messages.parked_at IS 'when the message was parked';
COMMENT ON COLUMN outbox.parked_messages.retry IS 'whether outbox.retry_parked() has asked for another attempt';
CALL outbox.copy_comments('outbox.parked_messages', 'outbox.own_parked_messages');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{subscription_progress, known_progress, library_fits}'::name[]), '1.2.0';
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

CALL outbox.fix_settings('outbox.subscribe_for');
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE',
    unnest('{managed_subscriptions, pause_subscription, resume_subscription}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{check_subscription, check_handler_role, checked_handler, owns_subscription, inbox_of, check_order,
             may_act_as, own_subscription, own_subscriptions, subscribe_stream, subscribe_for,
             unsubscribe_for, pause_subscription_for, resume_subscription_for}'::name[]);

-- ---- sql/install/consume/alter.sql

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');
INSERT INTO outbox.privileges
SELECT 'owner', 'ALL', unnest('{carry_inbox, check_policies, alter_subscription_for}'::name[]);

-- ---- sql/install/consume/take_over.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{subscription_claim, take_over_consumer_for}'::name[]);

-- ---- sql/install/consume/rewind.sql

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'rewind_subscription', NULL, '1.4.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{check_inbox_to_rewind, check_streams_to_rewind, check_session_to_rewind,
             rewind_positions, rewind_subscription_for}'::name[]);

-- ---- sql/install/consume/partitions.sql

CALL outbox.fix_settings('outbox.subscribe_partitions_for');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routed_streams, streams_to_subscribe, check_room_for_partitions, partition_filter, subscribe_partitions_for, partition_findings}'::name[]), '1.1.0';

-- ---- sql/install/consume/parked.sql

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{retry_parked_for, discard_parked_for}'::name[]);

-- ---- sql/install/consume/missed.sql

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
               format('Unless a repair has sent all events again, backfill() a capture, or follow "A consumer needs '
                      'old events again" in docs/replay.md. Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler already uses inbox_accept_version(). Replay nothing from before a '
                      'partial rewind: rebuild as in "From a replay" in docs/read-models.md instead. When the '
                      'events are handled, end this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription;
END $$;
CALL outbox.declare_reason('messages_missed', 'critical', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a stream removed messages before a subscription handled them',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');
CALL outbox.declare_reason('messages_in_doubt', 'warning', found_by => 'outbox.loss_findings',
    section => 'Messages missed', meaning => 'a subscription may have missed messages',
    remedy => 'Send the messages again, unless a repair has done so, and then clear the record.');
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'forget_missed', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{forget_missed_for, loss_findings}'::name[]);

-- ---- sql/install/consume/handled_by.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'handled_by', '1.2.0'), ('operator', 'EXECUTE', 'handled_by', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{discarded_message, discard_messages}'::name[]);

-- ---- sql/install/consume/worker.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_account, consumer_missed, consumer_failure}'::name[]);

-- ---- sql/install/consume/policies.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_first_held, consumer_is_first, consumer_stored_at, consumer_store,
             consumer_review, consumer_settle, consumer_next}'::name[]);

-- ---- sql/install/consume/health.sql

CREATE OR REPLACE FUNCTION outbox.subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    waits CONSTANT text := 'waits for its NATS consumer';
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
                           THEN format('Unsubscribe, and subscribe under another durable name. If nobody else needs '
                                       'the consumer, run SELECT outbox.take_over_consumer(%L, %L); '
                                       'its present reader can then miss messages.',
                                       s.stream, s.durable)
                           WHEN s.last_error ~ '^no subject' THEN 'Correct the subject filter of the subscription.'
                           ELSE 'Check that NATS is reachable, that the stream exists and most of its servers run, '
                                'and that the NATS user may create consumers on it. The subscription keeps trying.'
                           END END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
                AND (s.state = 'paused' OR s.run_as IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin))
            UNION ALL
            SELECT 'subscription_stopped',
                   format('subscription %s/%s cannot start again: role "%s" was renamed or dropped, or can''t log in',
                          s.stream, s.durable, s.run_as),
                   format('As a superuser, replace ROLE by a login role in SELECT outbox.alter_subscription(%L, %L, '
                          'run_as => ''ROLE'');', coalesce(s.route, s.stream), s.durable)
            FROM outbox.subscription s
            WHERE NOT s.paused AND s.run_as NOT IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin)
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
            UNION ALL
            SELECT 'subscription_late',
                   format('subscription %s/%s is %s behind; messages waiting: at least %s', s.stream, s.durable,
                          date_trunc('second', s.lag), greatest(s.waiting, 1)), NULL
            FROM outbox.subscriptions s WHERE s.lag > outbox.lag_limit()
            UNION ALL
            SELECT 'subscription_failing', format('subscription %s/%s has messages waiting for another attempt: %s; last error: %s', s.stream, s.durable, count(*),
                       (array_agg(outbox.shown_failure(NULL, f.error_code, s.run_as, s.handler, f.stream_sequence)
                                  ORDER BY f.failed_at DESC))[1]), NULL
            FROM (SELECT m.subscription, m.error_code, m.stream_sequence, m.failed_at FROM outbox.subscription_failure m
                  UNION ALL
                  SELECT m.subscription, m.error_code, (m.message).stream_sequence, m.parked_at
                  FROM outbox.parked_message m WHERE m.due_at > '-infinity' AND m.waits) f
            JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked', format('subscription %s/%s has parked messages: %s', s.stream, s.durable, count(*)),
                   format(CASE WHEN max(p.attempts) = 0
                          THEN 'They only waited behind another message. Run SELECT outbox.retry_parked(%1$L, %2$L);'
                          ELSE 'List them with SELECT id, event_id, last_error FROM outbox.parked_messages '
                          'WHERE (stream, durable) = (%1$L, %2$L); repair the handler, and run '
                          'SELECT outbox.retry_parked(%1$L, %2$L); to give up the oldest failed one instead, run '
                          'SELECT outbox.discard_parked(%1$L, %2$L, %3$s); SELECT outbox.retry_parked(%1$L, %2$L);' END,
                          s.stream, s.durable, min(p.id) FILTER (WHERE p.attempts <> 0))
                   || ' -- Under the policy skip, a retried message is handled after later ones of its aggregate.'
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
            WHERE NOT p.waits GROUP BY s.stream, s.durable;
    END IF;
END $$;
CALL outbox.declare_reason('subscription_stopped', 'critical', found_by => 'outbox.subscription_findings',
    also_found_by => 'outbox.partition_findings',
    section => 'Consumer not connected', meaning => 'a subscription has no worker, role or connection, or it hangs',
    remedy => 'If the subscription does not recover, see the server log, and check that one of max_worker_processes '
              'is free.');
CALL outbox.declare_reason('consumer_in_use', 'critical', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a subscription waits for a NATS consumer that may be somebody else''s',
    remedy => 'Subscribe under another durable name, or take the consumer over.');
CALL outbox.declare_reason('subscription_standby', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a sidecar''s subscription waits while another database has its consumer',
    remedy => 'No action is needed if that is another sidecar of this source. Otherwise, use another durable name.');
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'subscription_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'blocked_subscription_findings', NULL, '1.4.0');

-- ---- sql/install/consume/stream_consumers.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'EXECUTE', 'stream_consumers', '1.4.0'), ('owner', 'ALL', 'ask_for_consumers', '1.4.0');

-- ---- sql/install/bridge/configuration.sql

CREATE OR REPLACE FUNCTION outbox.bridge_configuration() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
BEGIN
    RETURN (SELECT jsonb_object_agg(c.key, c.value) FROM (
        SELECT e.key, e.value FROM outbox.bridge_saved s, jsonb_each(s.configuration) e
        WHERE e.key ^@ 'stream ' OR e.key ^@ 'replay '
        UNION ALL SELECT 'source', to_jsonb(s) FROM outbox.event_source() s WHERE s <> ''
        UNION ALL SELECT 'rewound', to_jsonb(b.rewound_at) FROM outbox.bridge_source b WHERE b.rewound_at IS NOT NULL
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
CREATE OR REPLACE FUNCTION outbox.bridge_configure(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    base jsonb := (SELECT s.configuration FROM outbox.bridge_saved s);
    loaded jsonb := outbox.from_hex(answer->>'configuration');
    source text := outbox.event_source();
    changed text;
BEGIN
    IF loaded IS NULL AND base IS NOT NULL THEN
        RETURN;
    END IF;
    loaded := coalesce(loaded, jsonb_build_object('source', '/outbox/' || outbox.percent_encoded(
        coalesce(outbox.from_hex(answer->>'database'), current_database()), true)));
    -- While the receipt is valid, only this sidecar can have saved it.
    base := CASE WHEN answer ? 'valid' THEN loaded ELSE coalesce(base, '{}') END;
    DELETE FROM outbox.bridge_saved WHERE true;
    INSERT INTO outbox.bridge_saved VALUES (coalesce(answer->>'configured_at', '-infinity')::timestamptz, loaded);
    IF source <> outbox.event_source() THEN
        PERFORM outbox.restart_workers();
    END IF;
    FOR changed IN
        SELECT k FROM outbox.bridge_configuration() own, jsonb_object_keys(base || loaded) k
        WHERE loaded->k IS DISTINCT FROM base->k
          -- Each sidecar notices a rewind at its own time. All take the saved time, so that the alarm ends on all.
          AND (own->k IS NOT DISTINCT FROM base->k OR k = 'rewound' AND loaded ? k)
    LOOP
        DELETE FROM outbox.routing r WHERE changed = 'route ' || r.aggregate_type;
        DELETE FROM outbox.pauses p WHERE changed = 'pause ' || ARRAY[p.aggregate_type, p.subject]::text;
        DELETE FROM outbox.stream_loss l WHERE changed = concat('loss ', l.life, ' ', l.stream);
        IF changed ^@ 'route ' AND loaded ? changed THEN
            INSERT INTO outbox.routing SELECT * FROM jsonb_populate_record(NULL::outbox.routing, loaded->changed);
            PERFORM outbox.check_route(jsonb_populate_record(NULL::outbox.routing, loaded->changed));
        ELSIF changed ^@ 'pause ' AND loaded ? changed THEN
            INSERT INTO outbox.pauses SELECT * FROM jsonb_populate_record(NULL::outbox.pauses, loaded->changed);
        ELSIF changed ^@ 'loss ' AND loaded ? changed THEN
            INSERT INTO outbox.stream_loss
            SELECT * FROM jsonb_populate_record(NULL::outbox.stream_loss, loaded->changed);
        ELSIF changed = 'rewound' THEN
            UPDATE outbox.bridge_source SET rewound_at = (loaded->>changed)::timestamptz WHERE true;
        END IF;
        PERFORM outbox.tell_relays();
    END LOOP;
END $$;
INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_saved, from_hex, restart_workers, bridge_configuration, bridge_configure,
             bridge_take_mark}'::name[]), '1.3.0';

-- ---- sql/install/bridge/outcomes.sql

CREATE OR REPLACE FUNCTION outbox.bridge_drop() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    IF EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished') THEN
        PERFORM outbox.restart_workers();
        WITH dropped AS (SELECT o.position FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished'),
             requests AS (DELETE FROM outbox.request q WHERE q.position IN (TABLE dropped)),
             attempts AS (DELETE FROM outbox.delivery d WHERE d.position IN (TABLE dropped))
        DELETE FROM outbox.log l WHERE l.position IN (TABLE dropped);
    END IF;
    DELETE FROM outbox.bridge_event WHERE true;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_event, bridge_outcomes, bridge_drop, bridge_restore}'::name[]), '1.3.0';

-- ---- sql/install/bridge/bridge.sql

CREATE OR REPLACE FUNCTION outbox.bridge(conninfo text, keep interval DEFAULT '3 days') RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    -- This comes first, because any other error would put a password into the server's log with the statement.
    PERFORM outbox.check_conninfo(conninfo);
    IF conninfo IS NULL OR keep IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'conninfo and keep must not be null';
    ELSIF keep NOT BETWEEN '0' AND '100 years' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'keep must be between 0 and 100 years';
    ELSIF getdatabaseencoding() <> 'UTF8' THEN
        RAISE feature_not_supported USING MESSAGE = 'a sidecar''s database must have the encoding UTF8',
            DETAIL = 'No other encoding can hold the events of every source.',
            HINT = 'Create a database with ENCODING UTF8 for the bridge.';
    END IF;
    PERFORM outbox.tell_consumers(true), outbox.tell_relays();
    IF keep > nullif(current_setting('outbox.retention'), '-1')::interval THEN
        RAISE invalid_parameter_value USING MESSAGE = 'keep must not be longer than outbox.retention',
            DETAIL = 'After a failover of the source, events that are no longer in the log would be published again.',
            HINT = 'Raise outbox.retention, or give a shorter keep.';
    END IF;
    INSERT INTO outbox.bridge_source AS b (conninfo, keep, rewound_at)
    VALUES (conninfo, keep, (SELECT (s.configuration->>'rewound')::timestamptz FROM outbox.bridge_saved s))
    ON CONFLICT ON CONSTRAINT bridge_source_pkey DO UPDATE
    SET conninfo = excluded.conninfo, keep = excluded.keep, bridged_at = excluded.bridged_at, last_error = NULL,
        last_contact_at = CASE WHEN b.conninfo = excluded.conninfo THEN b.last_contact_at END;
END $$;
CREATE OR REPLACE FUNCTION outbox.unbridge() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lease text := outbox.lease_state();
    unpublished bigint;
BEGIN
    PERFORM outbox.tell_relays();
    -- This comes first, because the worker stores no further page once the row is locked.
    WITH removed AS (DELETE FROM outbox.bridge_source WHERE true RETURNING 1)
    INSERT INTO outbox.removed_bridge SELECT clock_timestamp() FROM removed;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF lease = 'held' THEN
        unpublished := (SELECT count(*) FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished');
        PERFORM outbox.bridge_drop();
        IF unpublished > 0 THEN
            RAISE WARNING USING MESSAGE = format('unpublished events left to the next sidecar: %s', unpublished),
                DETAIL = 'They were removed from this log, so only the source has them.',
                HINT = 'Keep the source until outbox.source_waiting(1) counts no event there.';
        END IF;
    ELSE
        PERFORM outbox.bridge_withhold();
    END IF;
    RETURN true;
END $$;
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
'when the source was found to have lost a receipt, as after a failover; null after outbox.forget_bridge_alarm()';
COMMENT ON COLUMN outbox.bridge_status.trimmed_at IS
'no longer set, because a source removes only events that it knows to be finished';
COMMENT ON COLUMN outbox.bridge_status.saved IS
'whether the source has all routes, pauses, discards and erasures of this sidecar, so that they outlast it';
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
              'then call outbox.forget_bridge_alarm() on each sidecar that reports this.');
CALL outbox.declare_reason('source_late', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source is late', meaning => 'reading or trimming the source is behind',
    remedy => 'Look for another reason in this list, and at the load of the source.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'bridge_status', '1.2.0'), ('operator', 'EXECUTE', 'forget_bridge_alarm', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_source, check_conninfo, bridge_checked, bridge, unbridge, bridge_findings,
             removed_bridge}'::name[]), '1.2.0';

-- ---- sql/install/bridge/lease.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lease_state, require_lease, note_route_of_spare, bridge_withhold}'::name[]), '1.4.0';

-- ---- sql/install/bridge/denial.sql

CALL outbox.declare_reason('sidecar_denied', 'critical', found_by => 'outbox.denial_findings',
    section => 'Sidecar denied', meaning => 'NATS does not permit this sidecar to publish',
    remedy => 'Permit the NATS user to publish to the subjects of the events, or restart the sidecar with another '
              'login. The view outbox.stat_errors names a denied subject.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_is_denied, denial_findings}'::name[]), '1.4.0';

-- ---- sql/install/bridge/worker.sql

CREATE OR REPLACE FUNCTION outbox.bridge_report(with_health boolean, OUT report jsonb, OUT is_whole boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    most CONSTANT integer := 5000;
    urgent CONSTANT integer := 1000;  -- A backfill may be waiting for so many outcomes.
    outcomes jsonb;
    reported bigint;
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    SELECT jsonb_agg(g), coalesce(sum(g.count), 0) INTO outcomes, reported FROM (
        SELECT c.receipt, c.outcome, d.failed_at, CASE WHEN d.position > 0 THEN encode(convert_to((to_jsonb(d) || (
                   SELECT jsonb_build_object('event_id', l.event_id) FROM outbox.log l WHERE l.position = d.position
               ))::text, 'UTF8'), 'hex') END AS failure,
               range_agg(int8range(c.n, c.n + 1)) AS numbers, count(*)
        FROM (SELECT * FROM outbox.bridge_outcomes() o WHERE o.outcome <> 'unfinished' OR o.has_changed LIMIT most) c
        LEFT JOIN outbox.delivery d ON d.position = c.position AND c.outcome = 'unfinished'
        GROUP BY 1, 2, 3, 4) g;
    is_whole := reported < most;
    report := jsonb_build_object('erase', outbox.bridge_erasures(), 'configuration', (
        SELECT encode(convert_to(own::text, 'UTF8'), 'hex')
        FROM outbox.bridge_configuration() own, outbox.bridge_saved s, outbox.bridge_source b
        WHERE own <> s.configuration
           OR s.configured_at IS DISTINCT FROM (b.progress->>'source_configured_at')::timestamptz));
    -- UNLISTED: only version 1.2.0 had a cursor here. Each event of its bridge has a given id, and a time or a refusal.
    IF EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress ? 'cursor') THEN
        report := report || jsonb_build_object('unlisted', (
            SELECT true FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
            WHERE l.id_given AND num_nonnulls(l.occurred_at, l.refusal) > 0
              AND coalesce(d.state NOT IN ('d', 'x'), outbox.settled_at(l.position) IS NULL) LIMIT 1));
    END IF;
    IF with_health THEN
        report := report || jsonb_build_object('finding', (
            SELECT regexp_replace(to_jsonb(h)::text, '[^ -~]', '?', 'g')::jsonb FROM outbox.health() h LIMIT 1));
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
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_request, substitute_id, bridge_advance}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{bridge_sidecar, bridge_report, bridge_other_id}'::name[]), '1.3.0';

-- ---- sql/install/bridge/gaps.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'check_takeovers', '1.4.0'),
    ('owner', 'ALL', 'bridge_gap', '1.4.0'),
    ('owner', 'ALL', 'bridge_record_gap', '1.4.0');

-- ---- sql/install/erase/erasures.sql

COMMENT ON COLUMN outbox.erasures.aggregate_type IS 'as given';
COMMENT ON COLUMN outbox.erasures.aggregate_id IS 'as given';
COMMENT ON COLUMN outbox.erasures.position IS 'the events up to this position are erased';
COMMENT ON COLUMN outbox.erasures.erased_at IS 'when the last call began';
COMMENT ON COLUMN outbox.erasures.erased_by IS 'who made that call';
COMMENT ON COLUMN outbox.erasures.at_source IS 'whether the source of the bridge has confirmed the erasure';
COMMENT ON COLUMN outbox.erasures.call IS 'the id by which the source knows the call';
COMMENT ON COLUMN outbox.erasures.source_cut IS 'the ids of the events that the source has yet to erase';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'erasures', '1.2.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'erased_from', NULL, '1.2.0');

-- ---- sql/install/erase/aggregate.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{erase_events, id_was_made_here, erase_proof,
             percent_encoded, subject_hash, erase_judge, erase_parked}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{id_time, has_own_source}'::name[]), '1.3.0';

-- ---- sql/install/erase/database.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{erase_record, erase_data, erase_step}'::name[]), '1.2.0';

-- ---- sql/install/erase/bridge.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_erasures, bridge_erased}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{ask_source, erase_ask_source}'::name[]), '1.3.0'
UNION ALL SELECT 'owner', 'ALL', 'bridge_erase_parked', '1.4.0';

-- ---- sql/install/erase/subscriptions.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{dismiss_subscriber, erase_replace_subscribers}'::name[]), '1.4.0';

-- ---- sql/install/erase/erase.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{erase_in_worker, erase_commit, log_writers, erase_wait, check_erase, erase_stream,
             erase_streams, erase_elsewhere, erase_stop_senders, erase_start}'::name[]), '1.2.0';

-- ---- sql/install/log/reset.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{producer, operator}'::text[]), 'EXECUTE', 'reset', '1.1.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{resets, reset_begin, refuse_emptying, unused_id}'::name[]);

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

CALL outbox.declare_reason('invalid_setting', 'critical', found_by => 'outbox.setting_findings',
    section => 'Invalid setting', meaning => 'an outbox.* setting is invalid, so some work waits',
    remedy => 'Correct or remove the line, and reload the configuration. The server log says what is wrong with the '
              'value.');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{invalid_settings, setting_findings}'::name[]);

-- ---- sql/install/monitor/workers.sql

CALL outbox.declare_reason('relay_waits_for_lock', 'critical', found_by => 'outbox.lock_findings',
    section => 'Tables locked', meaning => 'a relay waits for a table lock',
    remedy => 'End the transaction that holds the lock, or have a superuser terminate its process.');
CALL outbox.declare_reason('worker_waits_for_lock', 'warning', found_by => 'outbox.lock_findings',
    section => 'Tables locked', meaning => 'retention, a replay or a subscription waits for a lock',
    remedy => 'End the transaction that holds the lock, or have a superuser terminate its process.');
CALL outbox.declare_reason('launcher_missing', 'critical', found_by => 'outbox.worker_findings',
    section => 'Launcher not running', meaning => 'the launcher does not run or hangs, so no worker starts',
    remedy => 'If the launcher does not return within seconds, see the server log.');
CALL outbox.declare_reason('waits_for_worker', 'warning', found_by => 'outbox.worker_findings',
    section => 'No background worker free', meaning => 'a process waits for a background worker',
    remedy => 'Raise max_worker_processes and restart the server; docs/workers.md says how many are needed.');
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{worker_waits, worker_findings}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{launcher_runs, awaited_locks, lock_findings}'::name[]), '1.2.0';

-- ---- sql/install/monitor/transactions.sql

CREATE OR REPLACE FUNCTION outbox.transaction_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    moment timestamptz := clock_timestamp();
    lag interval := outbox.lag_limit();
BEGIN
    -- pg_locks stops the lock manager for a moment: only when there is something to see.
    IF NOT EXISTS (SELECT FROM pg_stat_get_activity(NULL) a WHERE a.xact_start < moment - lag)
        AND NOT EXISTS (SELECT FROM pg_prepared_xact() p WHERE p.prepared < moment - lag) THEN
        RETURN;
    END IF;
    RETURN QUERY
        WITH writer AS (
            SELECT l.pid, l.virtualtransaction FROM pg_locks l
            JOIN pg_class c ON c.oid = l.relation AND c.relnamespace = 'outbox'::regnamespace AND c.relname ~ '^log_[0-7]$'
            WHERE l.locktype = 'relation' AND l.granted AND l.mode = 'RowExclusiveLock' AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
        ), open AS (
            SELECT format('the transaction of process %s (%s, %s)', a.pid, a.usename, a.application_name) AS who, a.xact_start AS since, coalesce(a.backend_xmin, a.backend_xid) IS NOT NULL AS holds,
                   format('End the transaction in its session, or as a superuser run SELECT pg_terminate_backend(%s);',
                          a.pid) AS remedy,
                   EXISTS (SELECT FROM writer w WHERE w.pid = a.pid) AS writes
            FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND a.xact_start < moment - lag
              -- This one has committed here. Ending it would publish events that no standby has.
              AND a.wait_event IS DISTINCT FROM 'SyncRep'
            UNION ALL
            SELECT format('the prepared transaction "%s" of %s', p.gid, p.owner), p.prepared, true,
                   format('As %s, run COMMIT PREPARED %L; or ROLLBACK PREPARED %2$L;',
                          coalesce('role ' || quote_ident(p.owner), 'a superuser'), p.gid),
                   EXISTS (SELECT FROM writer w JOIN pg_locks x ON x.virtualtransaction = w.virtualtransaction AND x.pid IS NULL AND x.locktype = 'transactionid'
                           WHERE w.pid IS NULL AND x.transactionid = p.transaction)
            FROM pg_prepared_xacts p WHERE p.database = current_database() AND p.prepared < moment - lag
        )
        SELECT 'transaction_open', format('%s has uncommitted events, and has been in progress since %s', o.who, o.since),
               'Other transactions that enqueue for the same aggregates have to wait. ' || o.remedy
               || ' -- Unless it commits, its changes and its events are lost.'
        FROM open o WHERE o.writes
        UNION ALL
        SELECT 'snapshot_held', format('%s holds a snapshot or a transaction id, and has been in progress since %s', o.who, o.since), o.remedy
        FROM open o WHERE o.holds AND o.since < moment - 12 * lag;
END $$;
CALL outbox.declare_reason('transaction_open', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction',
    meaning => 'a transaction with events has been open for longer than outbox.lag_warning',
    remedy => 'End that transaction. Others that enqueue for the same aggregates wait for it.');
CALL outbox.declare_reason('snapshot_held', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction', meaning => 'a snapshot is older than 12 times outbox.lag_warning',
    remedy => 'End the transaction that holds the snapshot.');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'transaction_findings');

-- ---- sql/install/monitor/standby.sql

CREATE FUNCTION outbox.commits_are_stuck() RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began_before CONSTANT timestamptz := clock_timestamp() - interval '5 s';
BEGIN
    FOR look IN 1 .. 2 LOOP
        PERFORM pg_sleep(0.25) WHERE look = 2;
        PERFORM pg_stat_clear_snapshot();
        IF NOT EXISTS (
            SELECT FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.wait_event_type = 'IPC' AND a.wait_event = 'SyncRep'
              AND greatest(a.xact_start, a.query_start) < began_before)
        THEN
            RETURN false;
        END IF;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.commits_are_stuck() IS
'whether a commit in this database waits for a synchronous standby, in a statement that began seconds ago';
CREATE FUNCTION outbox.standby_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    patience CONSTANT interval := '5 s';
    wanted CONSTANT text := replace(current_setting('synchronous_standby_names'), chr(9), ' ');
    number_and_list CONSTANT text[] := regexp_match(wanted, '^[ a-z]*([0-9]+) *[(](.*)[)]', 'i');
    needed CONSTANT numeric := coalesce(number_and_list[1], '1');
    names text[];
    is_stuck boolean := false;
    standbys record;
BEGIN
    IF wanted = '' THEN
        RETURN;
    END IF;
    IF has_table_privilege('pg_stat_activity', 'SELECT') THEN
        is_stuck := outbox.commits_are_stuck();
    END IF;
    SELECT array_agg(lower(coalesce(replace(m[1], '""', '"'), m[3]))) INTO names
    FROM regexp_matches(coalesce(number_and_list[2], wanted), '"(([^"]|"")*)"|([^ ,()"]+)', 'g') m;

    -- A working standby replies to a commit at once. The reply_time is by its own clock, which may be ahead.
    SELECT string_agg(r.application_name, ', ' ORDER BY r.application_name) AS list,
           count(*) AS connected,
           count(*) FILTER (
               WHERE r.reply_time NOT BETWEEN clock_timestamp() - patience AND clock_timestamp() + patience
                  OR r.replay_lag > patience) AS late
    INTO standbys
    FROM pg_stat_replication r
    WHERE coalesce(r.sync_state IN ('sync', 'quorum'), names && ARRAY['*', lower(r.application_name)]);

    IF standbys.connected < needed AND current_setting('synchronous_commit') NOT IN ('off', 'local')
        OR is_stuck AND standbys.connected - standbys.late < needed
    THEN
        RETURN QUERY
            SELECT 'standby_absent',
                   format('commits wait for a synchronous standby, unless their synchronous_commit is local or off; '
                          'synchronous_standby_names is %L; connected: %s', wanted, coalesce(standbys.list, 'none')),
                   NULL;
    END IF;
EXCEPTION WHEN insufficient_privilege THEN
    -- A provider may hide the statistics from the kit's owner.
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.standby_findings() IS 'a synchronous standby that confirms no commits, for outbox.health()';
CALL outbox.declare_reason('standby_absent', 'critical', found_by => 'outbox.standby_findings',
    section => 'Synchronous standby absent', meaning => 'commits wait for a synchronous standby that is away or hangs',
    remedy => 'Start the standby, or repair its connection. Do not cancel or end the waiting sessions: that '
              'publishes events that no standby has. If the standby is lost, have a superuser remove it from '
              'synchronous_standby_names and reload. That gives up durability: a failover can then lose events.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{commits_are_stuck, standby_findings}'::name[]), '1.5.0';

-- ---- sql/install/monitor/trace.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{monitor, reader}'::text[]), 'EXECUTE', 'trace', '1.4.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{may_select, trace_predecessor, trace_obstacles, trace_in_log, trace_for}'::name[]), '1.4.0';

-- ---- sql/install/monitor/lint.sql

COMMENT ON COLUMN outbox.lint_functions.oid IS 'the function''s OID';
COMMENT ON COLUMN outbox.lint_functions.name IS 'its signature';
COMMENT ON COLUMN outbox.lint_functions.source IS 'its text without comments';
CREATE OR REPLACE FUNCTION outbox.lint_for(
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
                   UNION ALL SELECT * FROM outbox.lint_search_paths()
                   UNION ALL SELECT t.captured::text, t.problem, t.reason, t.remedy, 'warning'
                             FROM outbox.taken_names() t) f
    -- As in outbox.captures, a producer sees only its own tables, unless it may read the whole view.
    WHERE has_table_privilege(caller, 'outbox.captures', 'SELECT')
       OR NOT has_function_privilege(caller, 'outbox.uncapture'::regproc, 'EXECUTE')
       OR f.object IN (SELECT c.oid::regclass::text FROM pg_class c WHERE pg_has_role(caller, c.relowner, 'USAGE'))
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem;
END $$;
CALL outbox.fix_settings('outbox.lint_for');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lint', NULL, '1.3.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lint_attributes, lint_for}'::name[]), NULL, '1.3.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{lint_source, lint_functions, lint_tables, lint_code}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'lint_periods', '1.2.0');

-- ---- sql/install/monitor/causes.sql

CREATE FUNCTION outbox.causes_of(reason text) RETURNS text[]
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
            THEN no_publishing || '{events_retried, too_many_waiting}'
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
                 || '{subscription_blocked, subscription_failing, subscription_denied}'
    END;
END $$;
COMMENT ON FUNCTION outbox.causes_of(text) IS 'the reasons of outbox.health() from which a reason can follow';
CREATE FUNCTION outbox.judge_findings(findings jsonb)
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        WITH judged AS (
            SELECT j.*, outbox.causes_of(j.reason) AS causes,
                   substring(j.detail FROM '^subscription ([^ ]*[^ :])') AS subscription,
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
        ORDER BY j.verdict, j.reason, j.detail;
END $$;
COMMENT ON FUNCTION outbox.judge_findings(jsonb) IS
'part of outbox.health(): completes and sorts the findings, and gives each consequence the remedy of its cause';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{causes_of, judge_findings}'::name[]), '1.5.0';

-- ---- sql/install/monitor/health.sql

CREATE OR REPLACE FUNCTION outbox.judge_finding(INOUT reason text, INOUT detail text, INOUT remedy text, OUT verdict text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    declared record;
BEGIN
    SELECT * INTO declared FROM outbox.declared_reasons() r WHERE r.reason = reason;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('health finding has the unknown reason %L', reason),
            DETAIL = format('The finding is: %s.', coalesce(detail, 'without a detail')),
            HINT = 'This is a bug in the extension. Please report it.';
    END IF;
    verdict := declared.verdict;
    detail := coalesce(detail, declared.meaning);
    remedy := outbox.remedy_text(coalesce(remedy, declared.remedy), declared.section);
END $$;
CREATE FUNCTION outbox.version_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'wrong_version',
               format('the extension has version %s, but the loaded library has version %s', e.extversion, library),
               CASE WHEN pg_is_in_recovery()
                    THEN 'After a failover, this server would publish nothing. If its library is the older one, '
                         'install the new packages and restart this standby. Otherwise, update the primary.' END
        FROM pg_extension e, outbox.library_version() library
        WHERE e.extname = 'outbox' AND e.extversion <> library;
END $$;
COMMENT ON FUNCTION outbox.version_findings() IS 'a library that does not fit the SQL objects, for outbox.health()';
CREATE OR REPLACE FUNCTION outbox.health(OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    findings jsonb;
BEGIN
    -- A transaction otherwise keeps its first view of the other sessions.
    PERFORM pg_stat_clear_snapshot();
    IF EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded') THEN
        findings := '[{"reason": "library_not_preloaded"}]';
    ELSIF pg_is_in_recovery() THEN
        SELECT jsonb_agg(f) INTO findings
        FROM (SELECT * FROM outbox.version_findings()
              UNION ALL SELECT * FROM outbox.setting_findings()
              UNION ALL SELECT 'standby', NULL, NULL) f;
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
CALL outbox.declare_reason('wrong_version', 'critical', found_by => 'outbox.version_findings',
    section => 'Wrong version', meaning => 'the library and the extension have different versions',
    remedy => 'Restart the server if it has the old library. As a superuser, run ALTER EXTENSION outbox UPDATE;');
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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lag_limit, remedy_text, judge_finding}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'version_findings', NULL, '1.5.0');

-- ---- sql/install/monitor/report_figures.sql

INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE', unnest('{report_backlog, report_subjects, report_dead_letters, report_blocked}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{report_pending, report_subject}'::name[]);

-- ---- sql/install/monitor/report_sections.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_state', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_subscriptions', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_source', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{html_text, html_number, html_duration, html_time, html_age, html_row, html_table,
             html_section, html_name, html_error, html_health, html_tile, html_tiles, html_scale,
             html_flow, html_latency, html_backlog, html_types, html_dead_letters, html_blocked,
             html_relays, html_setting, html_settings}'::name[]);

-- ---- sql/install/monitor/report_page.sql

CALL outbox.fix_settings('outbox.report_html');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'report_html');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{html_style, html_script, html_header}'::name[]);

-- ---- sql/install/access/rights.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{only_owner_writes, lint_rights}'::name[]);

-- ---- sql/install/access/grants.sql

COMMENT ON COLUMN outbox.grants.role IS 'the role';
COMMENT ON COLUMN outbox.grants.kind IS 'producer, consumer, relay, reader, tenant, monitor, operator';
COMMENT ON COLUMN outbox.grants.missing IS 'the privileges of this kind that the role lacks; null if it has all';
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
        INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'grant_' || kind.name), ('owner', 'ALL', 'revoke_' || kind.name);
    END LOOP;
END $$;
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'grants'), ('monitor', 'EXECUTE', 'role_holds');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{privileges_of, check_grantee, grant_kind, grant_new, revoke_kind}'::name[]);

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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'follow_grants', '1.3.0');
INSERT INTO outbox.privileges SELECT 'tenant', 'SELECT', unnest('{own_events, log, delivery, watermark}'::name[]);

-- ---- sql/install/access/retired.sql

DO $$
DECLARE
    head text;
    name text;
BEGIN
    -- The update runs this again.
    FOREACH head IN ARRAY ARRAY[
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
        'handler_is_usable(role oid, handler text) RETURNS boolean',
        'refuse_spare() RETURNS void',
        'removed_before_loss(stream text) RETURNS text']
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
        INSERT INTO outbox.privileges SELECT 'owner', 'ALL', name
        WHERE NOT EXISTS (SELECT FROM outbox.privileges p WHERE p.object = name);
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
COMMENT ON FUNCTION outbox.declared_reasons() IS 'part of outbox.health(): the rows of outbox.health_reasons';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'health_reasons');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'declared_reasons', NULL, '1.5.0');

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

-- ---- sql/update/roles.sql

SELECT outbox.grant_new('1.4.0');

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

-- ---- sql/update/usual_timeouts.sql

SELECT pg_catalog.set_config(name, pg_catalog.current_setting(pg_catalog.concat('outbox_update.', name)), true)
FROM pg_catalog.unnest('{deadlock_timeout, lock_timeout}'::pg_catalog.text[]) name;
