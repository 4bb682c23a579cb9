-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.7.0'" to load this file. \quit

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
UPDATE outbox.identity SET version = '1.7.0' WHERE version = '1.6.0';

-- ---- sql/install/log/identity.sql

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

INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'lastval_notice', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_presets.sql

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
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_advise_ef_core', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_row.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_check, adoption_complaint, adoption_valid_headers,
                                     adoption_valid_metadata, adoption_enqueue}'::name[]), '1.4.0';

-- ---- sql/install/enqueue/adopt_trigger.sql

CALL outbox.fix_settings('outbox.adoption_marking');
CALL outbox.fix_settings('outbox.adoption_body');
CALL outbox.fix_settings('outbox.adoption_install');
INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{adoption_marking, adoption_columns, adoption_install}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_named_columns, adoption_body}'::name[]), '1.6.0';

-- ---- sql/install/enqueue/adopt.sql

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
        (p.prosrc ~ ', (headers|subject|content_type) => ', true,
         'An invalid header, subject or content type fails the INSERT.'),
        (p.prosrc ~ ', occurred_at => ', false, 'An invalid occurred_at fails the INSERT.')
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
CREATE FUNCTION outbox.lint_moves(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT a."table"::text, 'is adopted with a condition that forwards commands as well as events',
           'A forwarded row is deleted, so its message may never reach the bus.',
           'Unless every message is to move, name those that do in a condition. '
           'See docs/migrating.md, "Change an adoption".', 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE a.preset IN ('masstransit', 'wolverine') AND p.prosrc ~ 'DELETE FROM'
      -- Earlier releases wrote the condition without parentheses, and gave MassTransit's preset none.
      AND EXISTS (SELECT FROM unnest(ARRAY['true', (outbox.adoption_preset(a."table", a.preset)).condition]) c
                  WHERE strpos(p.prosrc, ') r WHERE (' || c || ') AND ') > 0
                     OR strpos(p.prosrc, ') r WHERE ' || c || ';') > 0);

    RETURN QUERY
    SELECT a."table"::text, 'has a uuid as its key, so the events of one save can be out of order',
           'EF Core sorts its INSERTs by the primary key.',
           'Give the table a numeric key, and keep the uuid as "MessageId". See docs/migrating.md, "EF Core".',
           'warning'
    FROM outbox.adoptions a
    JOIN pg_proc p ON p.oid = a.function
    JOIN pg_constraint k ON k.conrelid = a."table" AND k.contype = 'p'
    JOIN pg_attribute c ON c.attrelid = k.conrelid AND c.attnum = k.conkey[1]
    WHERE a.preset = 'ef-core' AND c.atttypid = 'uuid'::regtype
      AND strpos(p.prosrc, format('aggregate_id => (%I)::text', c.attname)) = 0;

    RETURN QUERY
    SELECT 'replication slot ' || s.slot_name, 'is inactive, in a database with an adopted table',
           'If the old publisher has left it behind, it keeps all WAL until the disk is full.',
           format('Start its reader, if you still need the changes that it has not read. Otherwise, as a superuser, '
                  'run SELECT pg_drop_replication_slot(%L); which discards them.', s.slot_name), 'warning'
    FROM pg_replication_slots s
    WHERE s.database = current_database() AND NOT s.active AND s.restart_lsn IS NOT NULL
      -- A standby's copy of a failover slot is inactive by design.
      AND NOT pg_is_in_recovery()
      AND EXISTS (SELECT FROM outbox.adoptions);
END $$;
COMMENT ON FUNCTION outbox.lint_moves() IS
'part of outbox.lint(): adoptions that lose or reorder messages, and slots that an old publisher may have left';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adopt, unadopt, adoption_call}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL',
    unnest('{lint_adoptions}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'lint_moves', '1.7.0');

-- ---- sql/install/enqueue/adopt_health.sql

CREATE OR REPLACE FUNCTION outbox.adoption_column_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    identifier CONSTANT text := '("([^"]|"")+"|[a-z_][a-z0-9_]*)';
    record_mark CONSTANT text := '-- This never runs. It records';
BEGIN
    RETURN QUERY
        WITH adopted AS (
            -- The rest of the body has the user's expressions, whose strings can look like a list of columns.
            SELECT a."table", a.adopted_by, p.prosrc,
                   CASE WHEN strpos(p.prosrc, record_mark) > 0 THEN split_part(p.prosrc, record_mark, -1)
                        ELSE split_part(split_part(p.prosrc, ') r WHERE ', 1), ' FROM (SELECT ', -1) END AS columns
            FROM outbox.adoptions a
            JOIN pg_proc p ON p.oid = a.function
            WHERE a.enabled
        ), recorded AS (
            SELECT a."table", a.adopted_by, a.prosrc,
                   (parse_ident(m[1]))[1]::name AS name, (parse_ident(m[4]))[1]::name AS type
            FROM adopted a,
                 regexp_matches(a.columns, format('NEW[.]%1$s(::%1$s){0,1} AS %1$s', identifier), 'g') m
        ), changed AS (
            SELECT DISTINCT r."table", r.adopted_by, t.typname IS NULL AS is_missing,
                   CASE WHEN t.typname IS NULL THEN format('column "%s" is missing', r.name)
                        ELSE format('column "%s" now has the type %s', r.name, t.oid::regtype) END AS change
            FROM recorded r
            LEFT JOIN pg_attribute c ON c.attrelid = r."table" AND c.attname = r.name
            LEFT JOIN pg_type t ON t.oid = c.atttypid
            LEFT JOIN pg_namespace n ON n.oid = t.typnamespace
            WHERE t.typname IS NULL
               OR r.type IS NOT NULL AND NOT outbox.adoption_survives(r.type, t.typname)
                  -- Only a type's name is recorded. A type of the user's counts as renamed, unless the old one is still
                  -- there. A rename matters only to an expression that names the type, which needs its schema.
                  AND (n.nspname = 'pg_catalog'
                       OR EXISTS (SELECT FROM pg_type o
                                  WHERE o.typname = r.type AND o.typnamespace IN ('pg_catalog'::regnamespace, n.oid))
                       OR strpos(lower(replace(r.prosrc, '"', '')), lower(n.nspname || '.' || r.type)) > 0)
        )
        SELECT CASE WHEN bool_or(c.is_missing) THEN 'adoption_broken' ELSE 'adoption_outdated' END,
               format('INSERTs into the adopted table %s %s: %s', c."table",
                      CASE WHEN bool_or(c.is_missing) THEN 'fail' ELSE 'may fail, or make wrong events or none' END,
                      string_agg(c.change, ', ' ORDER BY c.change)),
               format('As role %s, in one transaction, run SELECT outbox.unadopt(%L); and repeat your call of '
                      'outbox.adopt() for the present columns. Pass backlog => ''false'', unless rows lack events.',
                      c.adopted_by, c."table")
        FROM changed c
        GROUP BY c."table", c.adopted_by;
END $$;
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'adoption_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{adoption_survives, adoption_column_findings, adoption_name_findings}'::name[]), '1.6.0';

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
    SELECT count(*), count(DISTINCT x.agg_hash), min(x.position) INTO n, aggregates, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'aggregates_blocked', format('aggregates blocked by a failed event: %s; the oldest block began at %s', concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at)),
                   concat(repeats, format(advice, 'blocked_aggregates', example))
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
                   concat(repeats, format(advice, 'dead_letters', example), price);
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
    remedy => 'If a handler has enqueued the same events again after a restore or a failover, nothing is missing, '
              'and new ids would repeat their effects. Otherwise give each event its own event_id, and enqueue the '
              'missing events again. They then arrive after later ones. '
              'To end this warning, run SELECT outbox.reset_stats();');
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

CALL outbox.declare_reason('clock_jumped', 'warning', found_by => 'outbox.clock_findings',
    section => 'Clock jumped', meaning => 'the system''s clock was set within the last hour',
    remedy => 'Check the system''s clock and its time source. The warning ends when the clock is set back, or after '
              'an hour.');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{clock_spans, clock_readings, clock_history, record_clock, add_clock_spans, steady_time, stamps_since, clock_findings}'::name[]);

-- ---- sql/install/retention/dumps.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{awaited_dumps, running_dumps, dump_trouble, await_dumps, dump_findings}'::name[]);

-- ---- sql/install/retention/stream_checks.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_is_unchecked, unchecked_streams, check_trouble}'::name[]), '1.4.0';

-- ---- sql/install/retention/ranges.sql

CALL outbox.fix_settings('outbox.ranges');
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

ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{rule_rename_column, follow_ddl}'::name[]);

-- ---- sql/install/capture/conditions.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{is_unconfined, confine_condition, unconfined_conditions, confine_conditions}'::name[]);

-- ---- sql/install/capture/projections.sql

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'projection_is_closed', NULL, '1.4.0');

-- ---- sql/install/capture/shared_types.sql

CREATE FUNCTION outbox.shared_types()
RETURNS TABLE (captured regclass, aggregate_type text, other regclass, is_namesake boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH typed AS (
        SELECT DISTINCT c.oid, c.relname, c.relispartition, r.definition ->> 'aggregate_type' AS type
        FROM outbox.rules r JOIN pg_class c ON c.oid = r.target
        WHERE r.kind = 'capture'
    ), member (oid, type, name, family) AS (
        SELECT t.oid, t.type, t.relname, NULL::oid FROM typed t
        UNION ALL
        SELECT t.oid, t.type, NULL, t.oid FROM typed t
        UNION ALL
        SELECT t.oid, t.type, NULL, i.inhparent FROM typed t JOIN pg_inherits i ON i.inhrelid = t.oid
        WHERE NOT t.relispartition
    ), paired AS (
        SELECT m.oid, m.type, m.name IS NOT NULL AS is_namesake,
               coalesce(nullif(min(m.oid) OVER alike, m.oid), max(m.oid) OVER alike) AS other
        FROM member m
        WINDOW alike AS (PARTITION BY m.type, m.name, m.family))
    SELECT DISTINCT ON (p.oid, p.type) p.oid::regclass, p.type, p.other::regclass, p.is_namesake
    FROM paired p WHERE p.other <> p.oid
    ORDER BY p.oid, p.type, p.is_namesake DESC, p.other
$$;
COMMENT ON FUNCTION outbox.shared_types() IS
'the tables that share an aggregate type with a table of the same name or a relative by inheritance, and one of those';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'shared_types', NULL, '1.7.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'shared_type_notice', NULL, '1.6.0');

-- ---- sql/install/capture/capture.sql

CREATE FUNCTION outbox.projection_names_aggregates(function oid)
RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '{aggregate_type, aggregate_id}' && (p.proargnames || ARRAY(
        SELECT a.attname::text FROM pg_type t JOIN pg_attribute a ON a.attrelid = t.typrelid
        WHERE t.oid = p.prorettype))
    FROM pg_proc p WHERE p.oid = $1
$$;
COMMENT ON FUNCTION outbox.projection_names_aggregates(oid) IS
'whether a projection returns the aggregates of its events';
CREATE OR REPLACE FUNCTION outbox.capture_projection(target regclass, function oid)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f     pg_proc;
    owner regrole := (SELECT c.relowner FROM pg_class c WHERE c.oid = target);
    wrong record;
BEGIN
    SELECT * INTO f FROM pg_proc p WHERE p.oid = function;
    IF f.prorettype <> 'jsonb'::regtype AND f.prorettype <> 'record'::regtype
       AND NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = f.prorettype AND t.typtype = 'c') THEN
        RAISE EXCEPTION 'projection % returns %', function::regprocedure, format_type(f.prorettype, NULL) USING ERRCODE = 'datatype_mismatch',
            HINT = 'It returns jsonb, SETOF jsonb, or TABLE (event_type text, payload jsonb, ...).';
    END IF;
    FOR wrong IN
        SELECT r.name, r.type::regtype, w.type AS wanted
        FROM (SELECT a.name, a.type FROM unnest(f.proargnames, f.proallargtypes, f.proargmodes) a (name, type, mode)
              WHERE a.mode IN ('o', 't') AND f.prorettype <> 'jsonb'::regtype
              UNION ALL
              SELECT a.attname, a.atttypid FROM pg_type t JOIN pg_attribute a ON a.attrelid = t.typrelid
              WHERE t.oid = f.prorettype) r
        JOIN (VALUES ('jsonb'::regtype, '{payload, headers}'::text[]), ('bigint', '{aggregate_version}'),
                     ('text', '{event_type, aggregate_type, aggregate_id, subject, dataschema}')) w (type, names)
             ON r.name = ANY (w.names) AND r.type <> w.type
    LOOP
        RAISE datatype_mismatch USING MESSAGE = format('column "%s" of the projection has the wrong type', wrong.name),
            DETAIL = format('Its type is %s.', wrong.type), HINT = format('Declare it as %s.', wrong.wanted);
    END LOOP;
    IF NOT (has_schema_privilege(owner, f.pronamespace, 'USAGE') AND has_function_privilege(owner, f.oid, 'EXECUTE'))
    THEN
        RAISE insufficient_privilege USING MESSAGE = format('role %s may not call %s', owner, function::regprocedure),
            DETAIL = 'A projection runs as the table''s owner.',
            HINT = 'Grant that role EXECUTE on the function, and USAGE on its schema.';
    END IF;
    IF f.provolatile = 'v' AND outbox.projection_names_aggregates(function) THEN
        RAISE WARNING 'projection % is VOLATILE and names its own aggregates', function::regprocedure
            USING DETAIL = 'A call that writes cannot be repeated, so it can miss what their previous writer commits.',
                  HINT = 'Declare it STABLE if it has no side effects. Otherwise name the aggregate in outbox.capture().';
    END IF;
    RETURN format('%I.%I', (SELECT n.nspname FROM pg_namespace n WHERE n.oid = f.pronamespace), f.proname);
END $$;
CREATE FUNCTION outbox.capture_unseen_columns(target regclass, trigger_name text, settings jsonb)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given  jsonb := jsonb_strip_nulls(settings);
    unseen text;
BEGIN
    -- With any of these, an update counts even if its event has not changed.
    IF given ?| '{changed_columns, projection}' OR given @> '{"unchanged_updates": true}'
       OR given -> 'columns' = '[]' THEN
        RETURN NULL;
    END IF;
    SELECT string_agg(DISTINCT quote_ident(a.attname), ', ') INTO unseen
    FROM pg_trigger t JOIN pg_attribute a ON a.attrelid = t.tgrelid AND a.attnum > 0 AND NOT a.attisdropped
    WHERE t.tgrelid = target AND t.tgname = trigger_name
      AND (t.tgqual::text ~ ':varattno 0 '
           OR EXISTS (SELECT FROM pg_depend d
                      WHERE d.classid = t.tableoid AND d.objid = t.oid AND d.refclassid = 'pg_class'::regclass
                        AND d.refobjid = target AND d.refobjsubid = a.attnum))
      AND (NOT given -> 'columns' ? a.attname OR given -> 'except_columns' ? a.attname)
      AND NOT EXISTS (SELECT FROM unnest('{key_columns, header_columns, subject_column, version_column}'::text[]) k
                      WHERE given -> k ? a.attname);
    RETURN unseen;
END $$;
COMMENT ON FUNCTION outbox.capture_unseen_columns(regclass, text, jsonb) IS
'lists the columns by which an update can meet the condition and create no event; null if there are none';
CREATE OR REPLACE FUNCTION outbox.capture_check_condition(target regclass, trigger_name text, settings jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unseen text := outbox.capture_unseen_columns(target, trigger_name, settings);
BEGIN
    IF unseen IS NOT NULL THEN
        RAISE WARNING 'the condition uses columns that the event does not carry: %', unseen
            USING DETAIL = 'An update that changes only these columns creates no event, even if it meets the condition.',
                  HINT = 'To get its event, give unchanged_updates => true. Or name the columns that count in changed.';
    END IF;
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
CREATE OR REPLACE FUNCTION outbox.backfill_capture(target regclass, name text, condition text)
RETURNS outbox.captures LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    capture outbox.captures;
BEGIN
    PERFORM outbox.backfill_require_owner(to_regrole(quote_ident(current_user)), target);
    SELECT * INTO capture FROM outbox.captures c WHERE c.captured = target AND c.name = name;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s has no capture "%s"', target, name),
            HINT = 'Call outbox.capture() first. outbox.captures lists the names.';
    ELSIF capture.state NOT IN ('enabled', 'enabled always') THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('capture "%s" of table %s is not enabled', name, target),
                  DETAIL = format('Its state is "%s", so changes would have no events.', capture.state),
                  HINT = 'Follow the remedy that outbox.lint() gives for this table.';
    ELSIF capture.condition IS NOT NULL AND condition IS NULL THEN
        RAISE invalid_parameter_value
            USING MESSAGE = format('capture "%s" has a condition, and the backfill has none', name),
                  DETAIL = 'A capture''s condition selects changes, and does not apply to a backfill.',
                  HINT = 'Give a condition for the rows that may be published, or condition => ''true'' for all rows.';
    ELSIF EXISTS (SELECT FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid
                  WHERE i.inhparent = target AND NOT c.relispartition) THEN
        RAISE WARNING 'the backfill leaves out the rows of tables that inherit from %', target
            USING HINT = 'Capture and backfill each of them.';
    END IF;
    RETURN capture;
END $$;
CALL outbox.fix_settings('outbox.backfill_capture');
CALL outbox.fix_settings('outbox.backfill_start');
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
    -- Only the row triggers have the condition, so outbox.captures cannot show it once they are gone.
    lost_condition CONSTANT text := ' A DROP with CASCADE also removes the condition from outbox.captures.'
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

CREATE FUNCTION outbox.lint_captures(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    again CONSTANT text := 'outbox.capture() with the other arguments in outbox.captures';
BEGIN
    RETURN QUERY
    SELECT s.captured::text, format('has the same aggregate type "%s" as %s', s.aggregate_type, s.other),
           'Events do not name their table, so rows with the same id are one aggregate. A copy keeps only one of them.',
           format('If both tables can have the same id, give each its own aggregate_type, by calling %s. '
                  'Then adapt the consumers and their filters, empty their copies, and call outbox.backfill().', again),
           -- Relatives by inheritance often take their ids from the parent's sequence.
           CASE WHEN s.is_namesake THEN 'warning' ELSE 'info' END
    FROM outbox.shared_types() s
    UNION ALL
    SELECT r.target::text,
           format('the condition of capture "%s" uses columns that the event does not carry: %s', r.name, unseen),
           'An update that changes only these columns creates no event, even if it meets the condition.',
           format('Give unchanged_updates => true, or name the columns that count in changed, by calling %s.', again),
           'warning'
    FROM outbox.rules r,
         outbox.capture_unseen_columns(r.target, outbox.rule_trigger_prefix(r.kind, r.id) || 'update', r.definition)
             unseen
    WHERE r.kind = 'capture' AND unseen IS NOT NULL
    UNION ALL
    SELECT r.target::text,
           format('the projection of capture "%s" is VOLATILE and names its own aggregates', r.name),
           'A call that writes cannot be repeated, so it can miss what their previous writer commits.',
           'Declare it STABLE if it has no side effects. Otherwise name the aggregate in outbox.capture(), '
           'and remove aggregate_type and aggregate_id from the projection''s result.',
           'warning'
    FROM outbox.rules r, outbox.capture_code(r.target, r.id, r.definition) c JOIN pg_proc p ON p.oid = c.object
    WHERE r.kind = 'capture' AND c.use = 'projection' AND p.provolatile = 'v'
      AND outbox.projection_names_aggregates(p.oid);
END $$;
COMMENT ON FUNCTION outbox.lint_captures() IS 'part of outbox.lint(): what outbox.capture() warns of';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_projections', NULL, '1.4.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_captures', NULL, '1.7.0');

-- ---- sql/install/capture/uncorrected.sql

INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_copy', NULL, '1.5.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_copies', NULL, '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
       unnest('{uncorrected_captures, after_triggers, copy_hazards, capture_check_copy_for}'::name[]), '1.5.0';

-- ---- sql/install/capture/user_code.sql

CALL outbox.fix_settings('outbox.capture_code');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
       unnest('{capture_code, json_casts, capture_functions, own_search_path, lint_search_paths}'::name[]), '1.5.0';

-- ---- sql/install/capture/taken_names.sql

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

-- ---- sql/install/queue/tables.sql

COMMENT ON COLUMN outbox.queued_message.id IS 'the message''s number, which gives the order of its aggregate';
COMMENT ON COLUMN outbox.queued_message.order_key IS 'a hash of the queue and the aggregate';
COMMENT ON COLUMN outbox.queued_message.taken_at IS 'when the stream stored the message, by our clock';
COMMENT ON COLUMN outbox.queued_message.failed_at IS 'when the message last failed, or was parked';
COMMENT ON COLUMN outbox.queued_message.event_id IS 'the id of the message''s event';
COMMENT ON COLUMN outbox.queued_message.queue IS 'the id of the queue';
COMMENT ON COLUMN outbox.queued_message.subscription IS 'the id of the subscription that stored the message';
COMMENT ON COLUMN outbox.queued_message.attempts IS 'the attempts that have begun';
COMMENT ON COLUMN outbox.queued_message.last_error IS 'the text of the last failure';
COMMENT ON COLUMN outbox.queued_message.message IS 'the message as the stream has delivered it';
CREATE OR REPLACE VIEW outbox.queued_parked AS
SELECT first.subscription, m.id, CASE WHEN m.last_error IS NULL THEN 0 ELSE m.attempts END AS attempts,
       m.message, m.last_error,
       greatest(first.failed_at, m.stored_at) AS parked_at
FROM pg_catalog.unnest(ARRAY(
         SELECT o.order_key FROM outbox.queued_message o WHERE o.parked AND o.failed_at IS NOT NULL)) parked_key,
     LATERAL (SELECT o.subscription, o.failed_at FROM outbox.queued_message o WHERE o.order_key = parked_key
              ORDER BY o.id LIMIT 1) first,
     LATERAL (SELECT o.id, o.attempts, o.message, o.last_error, o.stored_at FROM outbox.queued_message o
              WHERE o.order_key = parked_key OFFSET 0) m;
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_parked');
COMMENT ON COLUMN outbox.queued_parked.parked_at IS 'when the message was parked';
CREATE OR REPLACE VIEW outbox.queued_failing AS
SELECT m.subscription, (m.message).stream_sequence, m.last_error, m.failed_at, m.event_id
FROM outbox.queued_message m WHERE NOT m.parked AND m.failed_at IS NOT NULL;
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_failing');
COMMENT ON COLUMN outbox.queued_failing.stream_sequence IS 'the message''s sequence number in its stream';
CREATE OR REPLACE VIEW outbox.queued_ahead AS
SELECT m.subscription, m.taken_at, m.event_id FROM outbox.queued_message m
WHERE m.due_at IS NOT NULL AND NOT (m.behind AND (
    SELECT first.parked FROM outbox.queued_message first WHERE first.order_key = m.order_key
    ORDER BY first.id LIMIT 1));
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_ahead');
COMMENT ON COLUMN outbox.queued_ahead.event_id IS 'the id of the message''s event';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_counts');
COMMENT ON COLUMN outbox.queued_counts.count IS 'the number of these messages';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{queue, queue_room, queued_message, queued_parked, queued_failing, queued_ahead,
             queued_counts}'::name[]), '1.6.0';

-- ---- sql/install/consume/views.sql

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
'how often its handler failed; 0 if it was parked behind another message';
COMMENT ON COLUMN outbox.parked_messages.error_code IS
'SQLSTATE of the last failure; 38000 for that of a queue''s handler';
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
CREATE OR REPLACE FUNCTION outbox.unsubscribe_for(caller oid, stream text, durable text, forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    queue integer := outbox.queue_of(own);
BEGIN
    PERFORM outbox.check_queue_is_empty(queue) WHERE forget IS NOT TRUE;
    PERFORM outbox.stop_handlers(queue);
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    PERFORM outbox.drop_queue(queue, own, forget) WHERE queue IS NOT NULL;
    IF forget THEN
        IF EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = ANY (own)) THEN
            RAISE NOTICE 'the NATS consumer keeps its position'
                USING DETAIL = 'A new subscription of this name does not get the earlier messages.',
                HINT = 'Subscribe again to go on from there. That can repeat recent effects, because the inbox forgets '
                       'them. A later outbox.rewind_subscription() brings the earlier messages too, but repeats all '
                       'effects.';
        END IF;
        PERFORM outbox.discard_messages(own, NULL, true);
        DELETE FROM outbox.parked_message p USING outbox.subscription s
        WHERE s.id = ANY (own) AND p.left_by = s.stream || '/' || s.durable;
        -- An inbox stays while another subscription uses it. One that was chosen by name may be any consumer's.
        PERFORM outbox.inbox_forget(name)
        FROM outbox.subscription s, concat(coalesce(s.route, s.stream), '/', durable) name
        WHERE s.id = own[1] AND NOT EXISTS (
            SELECT FROM outbox.subscription o WHERE outbox.inbox_of(o) = name AND o.id <> ALL (own));
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own) AND NOT p.waits) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has parked messages',
            HINT = format('Retry them with SELECT outbox.retry_parked(%1$L, %2$L); '
                          'To give them up instead, run SELECT outbox.discard_parked(%1$L, %2$L);', stream, durable);
    ELSIF EXISTS (SELECT FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
                  JOIN outbox.subscription o ON outbox.inbox_of(o) = outbox.inbox_of(s) AND o.id <> ALL (own)
                  WHERE s.id = ANY (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has messages that wait for a retry',
            DETAIL = 'Another subscription shares its inbox, and may have skipped them as duplicates.',
            HINT = 'Repair the handler, or pass forget => true to remove them.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own)) THEN
        RAISE NOTICE 'messages that wait for a retry are kept until you subscribe again'
            USING HINT = 'To remove them, subscribe and unsubscribe with forget => true in one transaction. '
                         'That also empties the inbox, so a later subscription can repeat effects.';
    END IF;
    -- NATS would not deliver the waiting messages again, so they stay for consumer_review(), as if they were new.
    WITH kept AS (
        UPDATE outbox.parked_message p
        SET subscription = 0, left_by = s.stream || '/' || s.durable, attempts = 0, due_at = NULL
        FROM outbox.subscription s WHERE s.id = p.subscription AND s.id = ANY (own)
        RETURNING outbox.inbox_of(s) AS consumer, (p.message).event_id)
    DELETE FROM outbox.inbox i USING kept k WHERE i.consumer = k.consumer AND i.event_id = k.event_id;
    INSERT INTO outbox.left_consumer
    SELECT s.stream, s.durable, p.delivery
    FROM outbox.subscription s JOIN outbox.subscription_position p ON p.subscription = s.id WHERE s.id = ANY (own)
    ON CONFLICT ON CONSTRAINT left_consumer_pkey DO UPDATE SET delivery = EXCLUDED.delivery;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_failure p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_loss p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = ANY (own);
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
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
    PERFORM outbox.check_order(altered) WHERE ordered IS NOT NULL OR poison_policy IS NOT NULL;
    PERFORM outbox.check_filter(
        CASE WHEN altered.route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END) WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
END $$;
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');
INSERT INTO outbox.privileges
SELECT 'owner', 'ALL', unnest('{carry_inbox, check_policies, alter_subscription_for}'::name[]);

-- ---- sql/install/consume/take_over.sql

CREATE TABLE outbox.left_consumer (
    stream   text COLLATE "C" NOT NULL,
    durable  text COLLATE "C" NOT NULL,
    delivery bigint NOT NULL,    -- the consumer's number of the last delivery to this database
    PRIMARY KEY (stream, durable)
);
COMMENT ON TABLE outbox.left_consumer IS 'the NATS consumers that outbox.unsubscribe() has left behind';
SELECT pg_catalog.pg_extension_config_dump('outbox.left_consumer', '');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{subscription_claim, take_over_consumer_for}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'left_consumer', NULL, '1.7.0');

-- ---- sql/install/consume/rewind.sql

CREATE OR REPLACE FUNCTION outbox.check_inbox_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    guest outbox.subscription;
BEGIN
    SELECT o.* INTO guest
    FROM outbox.subscription s JOIN outbox.subscription o USING (route, durable)
    WHERE s.id = ANY (own) AND o.id <> ALL (own);
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind one partition of a subscription',
            DETAIL = 'The partitions share an inbox.',
            HINT = format('To get missing events, have their publisher replay them. To repeat the effects of all '
                          'partitions, run SELECT outbox.rewind_subscription(%L, %L);',
                          guest.route, guest.durable);
    END IF;
    -- An inbox that was chosen by name may be any consumer's, also that of a program outside the database.
    SELECT o.* INTO guest
    FROM outbox.subscription s JOIN outbox.subscription o ON o.inbox = outbox.inbox_of(s)
    WHERE s.id = ANY (own) AND o.inbox <> coalesce(o.route, o.stream) || '/' || o.durable
    ORDER BY o.id = ANY (own) DESC, o.id;
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind a subscription that shares its inbox',
            DETAIL = format('Inbox "%s" was chosen by name, so another consumer may need its entries.', guest.inbox),
            HINT = format('First end the sharing with SELECT outbox.alter_subscription(%L, %L, inbox => ''''); '
                          'If the stream lacks earlier events, rebuild from a backfill or a replay.',
                          coalesce(guest.route, guest.stream), guest.durable);
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.check_streams_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lacking record;
BEGIN
    SELECT s.stream INTO lacking
    FROM outbox.subscription s LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
    WHERE s.id = ANY (own)
      AND (p.stream_history = 'replaced' OR s.stream IN (SELECT l.stream COLLATE "C" FROM outbox.stream_loss l));
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('stream "%s" was lost or restored', lacking.stream),
            DETAIL = 'It lacks messages, or a repair has put old ones behind newer ones.',
            HINT = 'Rebuild from a replay, as in docs/read-models.md. '
                   'To handle the stream as it is, pass partial => true.';
    END IF;
    SELECT s.stream, p.stream_history INTO lacking
    FROM outbox.subscription s JOIN outbox.subscription_position p ON p.subscription = s.id
    WHERE s.id = ANY (own) AND p.stream_history IS DISTINCT FROM 'whole' AND p.stream_created_ns <> 0
    ORDER BY p.stream_history, s.stream;
    IF NOT FOUND THEN
        RETURN;
    ELSIF lacking.stream_history IS NULL THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('it is not known whether stream "%s" has all its messages', lacking.stream),
            DETAIL = 'The subscription has not connected since the extension was updated.',
            HINT = 'Let it connect and try again. To handle only what the stream still has, pass partial => true.';
    END IF;
    RAISE object_not_in_prerequisite_state
        USING MESSAGE = format('stream "%s" cannot deliver all its messages again', lacking.stream),
        DETAIL = CASE lacking.stream_history
                     WHEN 'unacknowledged' THEN 'Its retention policy removes messages when they are acknowledged.'
                     ELSE 'Its first messages have been removed.' END,
        HINT = 'Rebuild from a backfill or a replay, as in docs/read-models.md. '
               'To handle only what the stream still has, pass partial => true.';
END $$;
COMMENT ON FUNCTION outbox.rewind_subscription IS
'makes the handler get the stream again from its start, in all partitions, and so repeats all its effects. It removes
the subscription''s inbox entries and its stored or parked messages. Call it before you empty the read model, in the
same transaction';
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'rewind_subscription', NULL, '1.4.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{check_inbox_to_rewind, check_streams_to_rewind, check_session_to_rewind,
             rewind_positions, rewind_subscription_for}'::name[]);

-- ---- sql/install/consume/partitions.sql

CREATE OR REPLACE FUNCTION outbox.streams_to_subscribe(stream text, durable text, partitions integer) RETURNS text[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    members text[] := ARRAY(SELECT s.stream FROM outbox.subscription s WHERE s.route = stream AND s.durable = durable);
    wanted text[];
    obstacle text;
BEGIN
    IF partitions NOT BETWEEN 1 AND 64 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'partitions must be between 1 and 64', DETAIL = format('It is %s.', partitions),
            HINT = 'The view outbox.routes of the publishing database shows the number.';
    END IF;
    wanted := CASE WHEN partitions > 1 THEN ARRAY(SELECT stream || '_' || n::text FROM generate_series(0, partitions - 1) n)
                   WHEN partitions = 1 OR EXISTS (SELECT FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable) THEN ARRAY[stream]
                   WHEN members <> '{}' THEN array_remove(outbox.routed_streams(stream), stream) || members
                   ELSE coalesce(outbox.routed_streams(stream), ARRAY[stream]) END;
    obstacle := CASE WHEN wanted = ARRAY[stream] THEN CASE WHEN members <> '{}' THEN stream END
                     ELSE (SELECT min(s.stream) FROM outbox.subscription s
                           WHERE s.durable = durable AND s.stream = ANY (wanted || stream) AND s.route IS DISTINCT FROM stream) END;
    IF obstacle IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('consumer "%s" is already subscribed to "%s" in another way', durable, obstacle),
            DETAIL = 'A subscription cannot change between one stream and partitions.',
            HINT = format('Once the route has changed and the subscription has caught up, call '
                          'outbox.unsubscribe(%L, %L), and subscribe again without from_now. In the same transaction, '
                          'restore any options that you have set with alter_subscription().', obstacle, durable);
    END IF;
    -- A partition that the route has lost may still hold messages, so it stays.
    RETURN ARRAY(SELECT DISTINCT unnest(wanted || members) ORDER BY 1);
END $$;
CALL outbox.fix_settings('outbox.subscribe_partitions_for');
CREATE OR REPLACE FUNCTION outbox.partition_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_stopped', format('subscription %s/%s does not read %s, where its route leads now', g.name, g.durable, string_agg(s, ', ' ORDER BY s)),
               CASE WHEN g.partitioned AND min(s) <> g.name AND g.durable NOT IN (SELECT q.name FROM outbox.queue q)
                    THEN 'Wait until the subscription has caught up, then repeat the call that created it, with any '
                         'options that you have changed since.'
                    WHEN g.durable IN (SELECT q.name FROM outbox.queue q)
                    THEN 'Wait until the subscription has caught up, then unsubscribe and subscribe again '
                         'without from_now.'
                    ELSE 'Wait until the subscription has caught up, then unsubscribe and subscribe again '
                         'without from_now. In the same transaction, restore any options that you have set with '
                         'alter_subscription().' END
        FROM (SELECT DISTINCT coalesce(t.route, t.stream) AS name, t.durable, t.route IS NOT NULL AS partitioned FROM outbox.subscription t
              WHERE t.handler IS NOT NULL OR t.durable IN (SELECT q.name FROM outbox.queue q)) g,
             unnest(outbox.routed_streams(g.name)) s
        WHERE NOT EXISTS (SELECT FROM outbox.subscription t WHERE t.stream = s COLLATE "C" AND t.durable = g.durable)
        GROUP BY g.name, g.durable, g.partitioned;
END $$;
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
               format('Unless a repair has sent all events again, backfill() a capture, or replay them into this '
                      'stream (see "A consumer needs old events again" in docs/replay.md). '
                      'Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler already uses inbox_accept_version(). Replay nothing from before a '
                      'partial rewind: rebuild as in "From a replay" in docs/read-models.md instead. When the '
                      'events are handled, end this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) <> (0, 0, 1);
    RETURN QUERY
        SELECT 'messages_in_doubt',
               format('queue %s/%s began after sequence %s, because another database, or this one before a restore, '
                      'has taken the earlier messages from its NATS consumer; noticed at %s',
                      s.stream, s.durable, l.last_sequence, l.first_at),
               format('If this database needs those events, have their publisher replay them into this stream (see '
                      '"A consumer needs old events again" in docs/replay.md). They then arrive after newer ones. '
                      'A rewind keeps their order, but repeats all that the queue has handled. End this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) = (0, 0, 1);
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
                           THEN format('After a restore or a move, wait: this ends once the consumer has been idle for '
                                       'its ack_wait. A copy of a database needs its own NATS server or account. If '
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
                                  || coalesce(' (event ' || f.event_id || ')', '')
                                  ORDER BY f.failed_at DESC))[1]), NULL
            -- Of a message that waits in the worker's memory, the database has only the sequence.
            FROM (SELECT m.subscription, m.error_code, m.stream_sequence, m.failed_at, NULL::uuid AS event_id
                  FROM outbox.subscription_failure m
                  UNION ALL
                  SELECT m.subscription, m.error_code, (m.message).stream_sequence, m.parked_at, (m.message).event_id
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
    remedy => 'Wait until the consumer is idle, or take it over if nobody else needs it.');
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'subscription_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'blocked_subscription_findings', NULL, '1.4.0');

-- ---- sql/install/consume/stream_consumers.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'EXECUTE', 'stream_consumers', '1.4.0'), ('owner', 'ALL', 'ask_for_consumers', '1.4.0');

-- ---- sql/install/queue/order.sql

CREATE FUNCTION outbox.store_messages(
    queue integer, subscription integer, messages outbox.message[], nats_time timestamptz)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    places record;
BEGIN
    WITH given AS MATERIALIZED (
        SELECT nextval('outbox.parked_message_id_seq') AS id, outbox.order_key(queue, u.m) AS order_key
        FROM (SELECT unnest(messages) AS m) u
    ), placed AS (
        SELECT g.id, g.order_key, previous.id >= g.id AS overtakes, NOT g.is_first OR previous.id IS NOT NULL AS behind,
               g.is_first AND (previous.id IS NULL OR NOT EXISTS (
                   SELECT FROM outbox.queued_message o
                   WHERE o.order_key = g.order_key AND o.id = previous.id AND NOT o.leased
                   FOR SHARE SKIP LOCKED)) AS is_due
        FROM (SELECT n.*, n.id = min(n.id) OVER (PARTITION BY n.order_key) AS is_first FROM given n) g
        LEFT JOIN LATERAL (SELECT o.id FROM outbox.queued_message o WHERE g.is_first AND o.order_key = g.order_key
                           ORDER BY o.id DESC LIMIT 1) previous ON true
        ORDER BY g.id
    )
    SELECT array_agg(p.id) AS ids, array_agg(p.order_key) AS keys, array_agg(p.is_due) AS are_due,
           array_agg(p.behind) AS are_behind, bool_or(p.overtakes) AS overtake
    INTO places FROM placed p;
    IF places.overtake THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'sequence outbox.parked_message_id_seq was set back',
            DETAIL = 'A new message would overtake the stored ones of its aggregate.',
            HINT = 'As a superuser, run SELECT setval(''outbox.parked_message_id_seq'', max(id)) '
                   'FROM outbox.queued_message;';
    END IF;
    INSERT INTO outbox.queued_message (
        id, order_key, taken_at, stored_at, due_at, behind, event_id, queue, subscription, message)
    SELECT u.id, u.order_key, u.now - greatest(nats_time - (u.m).published_at, '0'), u.now,
           CASE WHEN u.is_due THEN u.now END, u.behind, (u.m).event_id, queue, subscription, u.m
    FROM (SELECT unnest(messages) AS m, unnest(places.ids) AS id, unnest(places.keys) AS order_key,
                 unnest(places.are_due) AS is_due, unnest(places.are_behind) AS behind, clock_timestamp() AS now) u;
END $$;
COMMENT ON FUNCTION outbox.store_messages IS
'part of outbox.fill_queue(): stores new messages behind those of their aggregates';
CREATE OR REPLACE FUNCTION outbox.queued_is_first(order_key bigint, id bigint, stored_at timestamptz) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    previous record := outbox.queued_predecessor(order_key, id);
    waited interval := clock_timestamp() - stored_at;
BEGIN
    IF previous.id IS NULL THEN
        RETURN true;
    END IF;
    -- A quick handler ends before an update would pay. Behind a slow or failing one, the looks become rarer.
    IF previous.may_wait OR waited NOT BETWEEN '0' AND '100 ms' THEN
        IF NOT previous.may_wait THEN
            -- It may keep the lease of a failed batch. Its take() then still needs a receive() of the first message.
            PERFORM FROM outbox.queued_message m
            WHERE m.order_key = order_key AND NOT m.leased AND m.id = (
                SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key AND o.id < previous.id
                ORDER BY o.id LIMIT 1)
            FOR SHARE SKIP LOCKED;
            previous.may_wait := FOUND;
        END IF;
        UPDATE outbox.queued_message m
        SET due_at = CASE WHEN previous.may_wait THEN NULL
                          WHEN previous.has_failed THEN clock_timestamp() + greatest(waited / 2, '50 ms')
                          ELSE clock_timestamp() + least(greatest(waited / 2, '50 ms'), '1 s') END
        WHERE m.order_key = order_key AND m.id = id;
    END IF;
    RETURN false;
END $$;
CREATE OR REPLACE FUNCTION outbox.remove_queued(queue integer, order_key bigint, ids bigint[]) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    inbox text := (SELECT outbox.inbox_of(s) FROM outbox.subscription s WHERE s.id = queue);
    was_parked boolean;
    id bigint;
    event uuid;
    events uuid[];
BEGIN
    PERFORM outbox.check_queue_isolation(), pg_advisory_xact_lock_shared(outbox.queue_lock_key(queue));
    SELECT m.parked INTO was_parked FROM outbox.queued_message m WHERE m.order_key = order_key
    ORDER BY m.id LIMIT 1 FOR UPDATE;
    -- One DELETE of all could be planned as a search of the ids for each message of the aggregate.
    FOREACH id IN ARRAY ids LOOP
        DELETE FROM outbox.queued_message m WHERE m.order_key = order_key AND m.id = id RETURNING m.event_id INTO event;
        CONTINUE WHEN NOT FOUND;
        events := events || event;
    END LOOP;
    IF events IS NULL THEN
        RETURN 0;
    END IF;
    INSERT INTO outbox.discarded_message (event_id, accepted_at)
    SELECT i.event_id, i.accepted_at FROM unnest(events) e, LATERAL (
        SELECT * FROM outbox.inbox o WHERE o.consumer = inbox COLLATE "C" AND o.event_id = e LIMIT 1) i
    ON CONFLICT DO NOTHING;
    -- The DELETE has waited for whoever was storing a message behind these, so the next statement sees that one.
    IF was_parked THEN
        UPDATE outbox.queued_message m SET parked = true, leased = false, due_at = NULL, failed_at = clock_timestamp()
        WHERE m.order_key = order_key AND NOT m.parked
          AND m.id = (SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key ORDER BY o.id LIMIT 1);
    ELSE
        UPDATE outbox.queued_message m SET leased = false, due_at = clock_timestamp()
        WHERE m.order_key = order_key AND m.behind AND m.attempts > 0
          AND m.id = (SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key ORDER BY o.id LIMIT 1);
        UPDATE outbox.queued_message m SET behind = true, due_at = clock_timestamp()
        WHERE m.order_key = order_key AND m.id = (
            SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key AND o.attempts = 0
            ORDER BY o.id LIMIT 1);
    END IF;
    RETURN cardinality(events);
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{order_key, aggregate_order_key, queue_lock_key, queued_predecessor, queued_is_first,
             check_queue_isolation, remove_queued, stop_handlers, empty_queue}'::name[]), '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'store_messages', '1.7.0');

-- ---- sql/install/queue/handle.sql

CREATE FUNCTION outbox.overdue_error() RETURNS text LANGUAGE sql IMMUTABLE RETURN 'the handler has outlasted its lease';
COMMENT ON FUNCTION outbox.overdue_error IS 'the last_error of a message whose lease has got its extra second';
CREATE FUNCTION outbox.most_batch_bytes() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 16 * 1024 * 1024;
COMMENT ON FUNCTION outbox.most_batch_bytes IS 'the size at which a batch of received messages ends';
CREATE OR REPLACE FUNCTION outbox.lease_queued(
    q outbox.queue, batch_size integer, lease interval, INOUT place timestamptz, OUT messages outbox.message[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lapsed CONSTANT text := 'the handler neither committed nor gave the message back';
    began timestamptz := clock_timestamp();
    due_messages CURSOR (since timestamptz) FOR
        SELECT m.ctid, m.order_key, m.id, m.subscription, m.stored_at, m.due_at, m.attempts, m.behind, m.leased,
               m.last_error, m.message
        FROM outbox.queued_message m WHERE m.queue = q.id AND m.due_at BETWEEN since AND began
        ORDER BY m.due_at FOR UPDATE SKIP LOCKED;
    next_place timestamptz := began - interval '100 ms';
    given outbox.message;
    given_rows tid[];
    given_bytes integer := 0;
    turn_is_taken boolean;
BEGIN
    FOR due IN due_messages(place) LOOP
        next_place := least(next_place, due.due_at);
        CONTINUE WHEN due.behind AND NOT outbox.queued_is_first(due.order_key, due.id, due.stored_at);
        EXIT WHEN due.attempts > 0 AND given_rows IS NOT NULL;
        IF due.attempts = 2 AND due.last_error IN (lapsed, outbox.overdue_error()) THEN
            turn_is_taken := coalesce(turn_is_taken, EXISTS (
                SELECT FROM outbox.queued_message m
                WHERE m.subscription = ANY (ARRAY(SELECT s.id FROM outbox.subscription s WHERE s.durable = q.name))
                  AND NOT m.parked AND m.failed_at > began - interval '1 min'
                  AND m.leased AND m.attempts = 3 AND m.last_error = lapsed));
            CONTINUE WHEN turn_is_taken;
        END IF;
        IF due.leased THEN
            -- A first attempt parks nothing here, because another message of its batch may have ended the process.
            IF due.attempts >= greatest(q.max_attempts, 2) THEN
                PERFORM outbox.fail_queued(due.order_key, due.id, lapsed, NULL);
                CONTINUE;
            ELSIF due.last_error IS DISTINCT FROM outbox.overdue_error() THEN
                UPDATE outbox.queued_message m
                SET due_at = clock_timestamp() + interval '1 s', last_error = outbox.overdue_error()
                WHERE m.order_key = due.order_key AND m.id = due.id;
                CONTINUE;
            END IF;
            PERFORM outbox.count_for_queue(due.subscription, 'failed');
        END IF;
        given := due.message;
        given.attempt := due.attempts + 1;
        messages := messages || given;
        given_rows := given_rows || due.ctid;
        EXIT WHEN due.attempts > 0 OR cardinality(given_rows) = batch_size;
        given_bytes := given_bytes + pg_column_size(given);
        EXIT WHEN given_bytes >= outbox.most_batch_bytes();
    END LOOP;
    place := next_place;
    IF given_rows IS NOT NULL THEN
        UPDATE outbox.queued_message m
        SET attempts = m.attempts + 1, leased = true, behind = false,
            due_at = clock_timestamp() + lease + outbox.back_off(m.attempts + 1),
            failed_at = CASE WHEN m.leased THEN began ELSE m.failed_at END,
            last_error = CASE WHEN m.last_error = outbox.overdue_error() THEN lapsed ELSE m.last_error END
        WHERE m.ctid = ANY (given_rows);
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.receive_for(caller oid, queue text, batch_size integer, lease interval)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    is_testing boolean := outbox.queue_is_testing();
    began timestamptz := clock_timestamp();
    bookmark_name text := 'outbox_receive.bookmark_' || q.id::text;
    bookmark json := nullif(current_setting(bookmark_name, true), '');
    expiry timestamptz := bookmark ->> 1;
    reads bigint := outbox.due_reads();
    leased record;
    m outbox.message;
    ignored text;
BEGIN
    IF (batch_size BETWEEN 1 AND 1000 AND lease BETWEEN '0' AND '1 day') IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is null or out of its range',
            DETAIL = 'batch_size must be 1 to 1000, and lease 0 to 1 day.';
    ELSIF NOT is_testing AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE invalid_transaction_state USING MESSAGE = 'outbox.receive() needs a transaction of its own',
            DETAIL = 'A rollback would undo its count of attempts.',
            HINT = 'Commit first. In a test that is rolled back, use SET LOCAL outbox.queue_testing = on.';
    ELSIF NOT is_testing AND outbox.queue_hindrance() IS NOT NULL THEN
        RETURN;
    ELSIF EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = q.name AND s.paused) THEN
        RETURN;
    END IF;
    IF expiry NOT BETWEEN began AND began + interval '10 s' THEN
        expiry := NULL;
    END IF;
    leased := outbox.lease_queued(
        q, batch_size, lease, CASE WHEN expiry IS NULL THEN '-infinity' ELSE (bookmark ->> 0)::timestamptz END);
    IF expiry IS NOT NULL OR outbox.due_reads() - reads > 200 + 4 * batch_size THEN
        expiry := coalesce(expiry, began + least(100 * (clock_timestamp() - began), '10 s'));
        ignored := set_config(bookmark_name, json_build_array(leased.place, expiry)::text, false);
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
    q outbox.queue := outbox.own_queue(caller, queue);
    taken record;
    successor bigint;
    ignored text;
BEGIN
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
    ELSIF current_setting('outbox_receive.called', true) = 'on' THEN
        RAISE invalid_transaction_state
            USING MESSAGE = 'outbox.take() cannot run in the transaction of outbox.receive()',
            DETAIL = 'A rollback would undo the count of attempts.', HINT = 'Commit after outbox.receive().';
    END IF;
    ignored := pg_advisory_xact_lock_shared(outbox.queue_lock_key(q.id));
    DELETE FROM outbox.queued_message m WHERE m.queue = q.id AND m.event_id = event_id AND m.leased AND NOT m.behind
    RETURNING m.order_key, m.id, m.subscription, CASE WHEN m.attempts = 1 THEN m.due_at END AS lease_end INTO taken;
    IF NOT FOUND THEN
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
    ignored := outbox.count_for_queue(taken.subscription, 'applied');
END $$;
CREATE OR REPLACE FUNCTION outbox.give_back_for(
    caller oid, queue text, event_id uuid, attempt integer, error text, retry_after interval)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    given record;
BEGIN
    IF num_nulls(event_id, attempt) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id and attempt must not be null',
            HINT = 'Pass them as outbox.receive() has returned them.';
    ELSIF retry_after NOT BETWEEN '0' AND '1 year' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'retry_after must be between 0 and 1 year';
    END IF;
    SELECT m.order_key, m.id, m.parked, m.behind INTO given FROM outbox.queued_message m
    WHERE m.queue = q.id AND m.event_id = event_id AND m.attempts = attempt AND attempt > 0
      AND (m.leased OR m.parked AND error IS NOT NULL) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF given.parked THEN
        -- The lease of a slow handler has lapsed, so a receive() may have come between its rollback and this call.
        UPDATE outbox.queued_message m SET last_error = left(error, 1000)
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSIF given.behind THEN
        -- Only the first message of an aggregate fails or waits. A later one keeps its attempt, so that it comes alone.
        UPDATE outbox.queued_message m SET leased = false, attempts = CASE WHEN error IS NULL THEN 0 ELSE attempt END
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSIF error IS NULL THEN
        UPDATE outbox.queued_message m
        SET leased = false, attempts = attempt - 1, due_at = clock_timestamp() + coalesce(retry_after, '0')
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSE
        PERFORM outbox.fail_queued(given.order_key, given.id, error,
            CASE WHEN attempt < q.max_attempts THEN coalesce(retry_after, outbox.back_off(attempt)) END);
    END IF;
    RETURN true;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{own_queue, queue_is_testing, back_off, fail_queued, due_reads, lease_queued,
             receive_for, take_for, give_back_for}'::name[]), '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{overdue_error, most_batch_bytes}'::name[]), '1.7.0';

-- ---- sql/install/queue/batches.sql

CREATE FUNCTION outbox.lease_runs(queue integer, first_events uuid[], room integer, room_in_bytes integer)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    later_messages CURSOR FOR
        SELECT first.order_key, free.ctid, free.message
        FROM unnest(first_events) e,
             LATERAL (SELECT m.order_key, m.id FROM outbox.queued_message m
                      WHERE m.queue = queue AND m.event_id = e OFFSET 0) first,
             LATERAL (SELECT m.id FROM outbox.queued_message m WHERE m.order_key = first.order_key AND m.id > first.id
                      ORDER BY m.id LIMIT room) later
        LEFT JOIN LATERAL (SELECT m.ctid, m.message FROM outbox.queued_message m
                           WHERE m.order_key = first.order_key AND m.id = later.id AND m.attempts = 0
                           FOR UPDATE SKIP LOCKED) free ON true;
    ended_run bigint;
    given outbox.message;
    given_rows tid[];
    given_bytes integer := 0;
BEGIN
    FOR candidate IN later_messages LOOP
        IF candidate.ctid IS NULL THEN
            ended_run := candidate.order_key;
        END IF;
        CONTINUE WHEN candidate.order_key = ended_run;
        given := candidate.message;
        given.attempt := 1;
        RETURN NEXT given;
        given_rows := given_rows || candidate.ctid;
        given_bytes := given_bytes + pg_column_size(given);
        EXIT WHEN cardinality(given_rows) = room OR given_bytes >= room_in_bytes;
    END LOOP;
    UPDATE outbox.queued_message m SET attempts = 1, leased = true, behind = true, due_at = NULL
    WHERE m.ctid = ANY (given_rows);
END $$;
COMMENT ON FUNCTION outbox.lease_runs IS
'part of outbox.receive_many(): leases the messages that follow the first ones of their aggregates';
CREATE FUNCTION outbox.receive_many_for(caller oid, queue text, batch_size integer, lease interval)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
DECLARE
    given outbox.message;
    first_events uuid[];
    room_in_bytes integer := outbox.most_batch_bytes();
BEGIN
    FOR given IN SELECT * FROM outbox.receive_for(caller, queue, batch_size, lease) LOOP
        RETURN NEXT given;
        IF given.attempt > 1 THEN
            RETURN;
        END IF;
        first_events := first_events || given.event_id;
        room_in_bytes := room_in_bytes - pg_column_size(given);
    END LOOP;
    IF cardinality(first_events) < batch_size AND room_in_bytes > 0 THEN
        RETURN QUERY SELECT * FROM outbox.lease_runs(
            (outbox.own_queue(caller, queue)).id, first_events, batch_size - cardinality(first_events), room_in_bytes);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.receive_many_for IS 'what outbox.receive_many() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.lock_runs(queue integer, event_ids uuid[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    RETURN (
        SELECT count(first.id) = count(DISTINCT named.order_key)
        FROM (SELECT m.* FROM unnest(event_ids) e, LATERAL (
                  SELECT o.order_key, o.id, o.behind FROM outbox.queued_message o
                  WHERE o.queue = queue AND o.event_id = e OFFSET 0) m
              ORDER BY m.id) named
        LEFT JOIN LATERAL (SELECT o.id FROM outbox.queued_message o
                           WHERE NOT named.behind AND o.order_key = named.order_key AND o.id = named.id AND o.leased
                           FOR UPDATE) first ON true);
END $$;
COMMENT ON FUNCTION outbox.lock_runs IS
'part of outbox.take_many(): locks the leased first messages among these, and returns whether each aggregate has one';
CREATE FUNCTION outbox.take_runs(queue integer, event_ids uuid[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    runs record;
    run record;
BEGIN
    WITH taken AS (
        DELETE FROM outbox.queued_message m WHERE m.leased AND m.ctid = ANY (ARRAY(
            SELECT (SELECT o.ctid FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = e)
            FROM unnest(event_ids) e))
        RETURNING m.order_key, m.id, m.behind, m.attempts, m.due_at, outbox.count_for_queue(m.subscription, 'applied')
    )
    SELECT array_agg(r.order_key) AS keys, array_agg(r.first) AS firsts, array_agg(r.last) AS lasts,
           array_agg(r.lease_end) AS lease_ends,
           sum(r.count) = cardinality(event_ids) AND count(r.first) = count(*) AS are_all
    INTO runs
    FROM (SELECT t.order_key, count(*), min(t.id) FILTER (WHERE NOT t.behind) AS first, max(t.id) AS last,
                 max(t.due_at) FILTER (WHERE t.attempts = 1) AS lease_end
          FROM taken t GROUP BY t.order_key) r;
    IF runs.are_all IS NOT TRUE THEN
        RETURN false;
    END IF;
    FOR run IN
        SELECT r.order_key, r.last, r.lease_end, successor.id AS successor
        FROM unnest(runs.keys, runs.firsts, runs.lasts, runs.lease_ends) r (order_key, first, last, lease_end),
             LATERAL (SELECT m.id FROM outbox.queued_message m WHERE m.order_key = r.order_key AND m.id > r.first
                      ORDER BY m.id LIMIT 1) successor
    LOOP
        IF run.successor < run.last THEN
            RETURN false;
        END IF;
        UPDATE outbox.queued_message m
        SET behind = false, leased = m.leased AND run.lease_end IS NOT NULL,
            due_at = greatest(clock_timestamp(), CASE WHEN m.leased THEN run.lease_end END)
        WHERE m.order_key = run.order_key AND m.id = run.successor;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.take_runs IS
'part of outbox.take_many(): deletes messages, and returns whether all were leased and none overtakes another';
CREATE FUNCTION outbox.take_many_for(caller oid, queue text, event_ids uuid[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
BEGIN
    IF array_ndims(event_ids) > 1 OR cardinality(event_ids) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_ids must be a one-dimensional array that is not empty';
    ELSIF event_ids IS NULL OR array_position(event_ids, NULL) IS NOT NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_ids must not be null or contain a null';
    ELSIF (SELECT count(DISTINCT e) FROM unnest(event_ids) e) < cardinality(event_ids) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_ids must not contain an id twice';
    ELSIF current_setting('outbox_receive.called', true) = 'on' THEN
        RAISE invalid_transaction_state
            USING MESSAGE = 'outbox.take_many() cannot run in the transaction of outbox.receive_many()',
            DETAIL = 'A rollback would undo the count of attempts.', HINT = 'Commit after outbox.receive_many().';
    END IF;
    PERFORM pg_advisory_xact_lock_shared(outbox.queue_lock_key(q.id));
    IF (CASE WHEN outbox.lock_runs(q.id, event_ids) THEN outbox.take_runs(q.id, event_ids) END) IS NOT TRUE THEN
        RAISE SQLSTATE 'OBQ01' USING MESSAGE = format('these events cannot be taken from queue "%s"', queue),
            DETAIL = 'One is already handled, parked or removed, was not received, or would overtake an earlier one.',
            HINT = 'Roll back, and take fewer of them, in the order in which they were received.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.take_many_for IS 'what outbox.take_many() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.receive_many(queue text, batch_size integer DEFAULT 100, lease interval DEFAULT '3 s')
RETURNS SETOF outbox.message LANGUAGE c VOLATILE PARALLEL UNSAFE ROWS 100 AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.receive_many IS
'works like outbox.receive(), but fills the batch with later messages of the same aggregates, in order. Give the whole
batch to one handler';
CREATE FUNCTION outbox.take_many(queue text, event_ids uuid[]) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.take_many IS
'works like outbox.take() for several messages. It fails with SQLSTATE OBQ01 unless it can take all of them without
leaving out an earlier message of their aggregates';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', unnest('{receive_many, take_many}'::name[]), '1.7.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lease_runs, receive_many_for, lock_runs, take_runs, take_many_for}'::name[]), '1.7.0';

-- ---- sql/install/queue/listen.sql

CREATE FUNCTION outbox.queue_channel(queue text) RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'outbox_queue_' || pg_catalog.to_hex(pg_catalog.hashtextextended(queue COLLATE "C", 0));
COMMENT ON FUNCTION outbox.queue_channel IS 'the channel of a queue''s notifications';
CREATE FUNCTION outbox.listener_lock_key(queue text) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN pg_catalog.hashtextextended('outbox.listen ' || (queue COLLATE "C"), 0);
COMMENT ON FUNCTION outbox.listener_lock_key IS 'the key of the advisory lock that a queue''s listeners share';
CREATE FUNCTION outbox.queue_has_listener(queue text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lock_key bigint := outbox.listener_lock_key(queue);
BEGIN
    RETURN CASE WHEN pg_try_advisory_lock(lock_key) THEN NOT pg_advisory_unlock(lock_key) ELSE true END;
END $$;
COMMENT ON FUNCTION outbox.queue_has_listener IS 'whether another session has called outbox.listen() for a queue';
CREATE FUNCTION outbox.may_notify() RETURNS boolean LANGUAGE sql VOLATILE
RETURN pg_catalog.pg_notification_queue_usage() < 0.1;
COMMENT ON FUNCTION outbox.may_notify IS 'whether the server has ample room for notifications';
CREATE FUNCTION outbox.wake_queue(queue text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.queue_has_listener(queue) AND outbox.may_notify() THEN
        PERFORM pg_notify(outbox.queue_channel(queue), '');
    END IF;
END $$;
COMMENT ON FUNCTION outbox.wake_queue IS 'for the worker of a queue: notifies its listeners of new messages';
CREATE FUNCTION outbox.filler_notifies() RETURNS boolean LANGUAGE sql IMMUTABLE RETURN true;
COMMENT ON FUNCTION outbox.filler_notifies IS 'true, because the workers have the version of the extension';
CREATE FUNCTION outbox.listen_for(caller oid, queue text, pid bigint) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    channel text := outbox.queue_channel(q.name);
BEGIN
    IF pid IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'pid must not be null',
            HINT = 'Pass the process id that your driver got when it connected.';
    ELSIF pid <> pg_backend_pid() OR pg_is_in_recovery() OR NOT outbox.filler_notifies() OR NOT outbox.may_notify() THEN
        RETURN NULL;
    END IF;
    PERFORM set_config(timeout, '30s', false)
    FROM unnest('{idle_session_timeout, idle_in_transaction_session_timeout, tcp_user_timeout}'::text[]) timeout;
    PERFORM pg_advisory_lock_shared(outbox.listener_lock_key(q.name));
    EXECUTE format('LISTEN %I', channel);
    RETURN channel;
END $$;
COMMENT ON FUNCTION outbox.listen_for IS 'what outbox.listen() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.listen(queue text, pid bigint) RETURNS text
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.listen IS
'lets this session be notified of a queue''s new messages. It returns the channel, or null if the caller can only poll.
Call it every 10 seconds, on a connection that does nothing else';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'listen', '1.7.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{queue_channel, listener_lock_key, queue_has_listener, may_notify, wake_queue, filler_notifies,
             listen_for}'::name[]), '1.7.0';

-- ---- sql/install/queue/fill.sql

CREATE OR REPLACE FUNCTION outbox.fill_queue(subscription integer, messages outbox.message[], nats_time timestamptz)
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
#variable_conflict use_variable
DECLARE
    queue integer;
    is_new boolean[];
    new_messages outbox.message[];
BEGIN
    SELECT q.id, outbox.inbox_accept_many(outbox.inbox_of(s), ARRAY(SELECT u.event_id FROM unnest(messages) u))
    INTO STRICT queue, is_new
    FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable WHERE s.id = subscription;
    -- The inbox may have forgotten an event that is still stored.
    new_messages := ARRAY(
        SELECT u.m FROM (SELECT unnest(messages) AS m, unnest(is_new) AS is_new) u
        WHERE u.is_new AND NOT EXISTS (
            SELECT FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = (u.m).event_id OFFSET 0));
    PERFORM outbox.store_messages(queue, subscription, new_messages, nats_time);
    UPDATE outbox.queue_room r SET room = r.room - cardinality(new_messages) WHERE r.queue = queue;
    RETURN cardinality(new_messages);
END $$;
CREATE OR REPLACE FUNCTION outbox.put_message_for(
    caller oid, queue text, aggregate_type text, aggregate_id text, event_type text, payload jsonb, event_id uuid,
    headers jsonb, aggregate_version bigint)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    m outbox.message;
BEGIN
    IF num_nulls(aggregate_type, aggregate_id, event_type) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'aggregate_type, aggregate_id and event_type must not be null';
    ELSIF jsonb_typeof(headers) <> 'object' OR jsonb_path_match(headers, '$.*.type() != "string"') THEN
        RAISE invalid_parameter_value USING MESSAGE = 'headers must be an object of strings',
            HINT = 'Write them like {"tenant": "7"}.';
    ELSIF outbox.room_in_queue(queue, false) = 0 THEN
        RAISE configuration_limit_exceeded USING MESSAGE = format('queue "%s" is full', queue),
            DETAIL = format('Its max_waiting is %s.', q.max_waiting),
            HINT = 'Handle its messages, or raise the limit with outbox.subscribe_queue().';
    ELSIF NOT outbox.queue_is_testing() AND outbox.queue_hindrance() IS NOT NULL THEN
        RAISE WARNING 'outbox.receive() will not return this message, because the database is not armed'
            USING HINT = 'In a test, turn on outbox.queue_testing.';
    END IF;
    m := (coalesce(event_id, gen_random_uuid()), event_type, aggregate_type, aggregate_id, aggregate_version,
          payload, convert_to(coalesce(payload::text, ''), 'UTF8'), coalesce(headers, '{}'), '',
          (SELECT s.stream FROM outbox.subscription s WHERE s.id = q.id), 0, clock_timestamp(), 1);
    -- A transaction that has notified cannot be prepared. It notifies even if nobody listens yet, because a listener
    -- may come before the commit.
    IF current_setting('max_prepared_transactions') = '0' AND outbox.may_notify() THEN
        PERFORM pg_notify(outbox.queue_channel(q.name), '');
    END IF;
    RETURN CASE outbox.fill_queue(q.id, ARRAY[m], m.published_at) WHEN 1 THEN m.event_id END;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{room_in_queue, fill_queue, put_message_for}'::name[]), '1.6.0';

-- ---- sql/install/queue/subscribe.sql

CREATE OR REPLACE FUNCTION outbox.check_queue_name(stream text, durable text, streams text[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    other outbox.subscription;
BEGIN
    SELECT * INTO other FROM outbox.subscription s WHERE s.durable = durable OR s.inbox = stream || '/' || durable
    ORDER BY s.id LIMIT 1;
    IF FOUND THEN
        RAISE duplicate_object USING MESSAGE = format('the name "%s" is already in use', durable),
            DETAIL = format('Subscription %s/%s has it, or has its inbox.', other.stream, other.durable),
            HINT = 'To replace that subscription, end it with outbox.unsubscribe(). Otherwise choose another name, '
                   'under which the queue also gets the events that the subscription has handled.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p, unnest(streams) s WHERE p.left_by = s || '/' || durable) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('an earlier subscription "%s" has left messages that wait for a retry', durable),
            HINT = 'Call outbox.subscribe() again, and let it handle them before you unsubscribe.';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.change_queue_subject(q outbox.queue, subject text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    changed integer[];
BEGIN
    WITH updated AS (
        UPDATE outbox.subscription s
        SET subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject), revision = s.revision + 1
        WHERE s.durable = q.name AND s.subject <> coalesce(outbox.partition_filter(subject, s.route, s.stream), subject)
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
    FROM outbox.subscription s WHERE s.durable = q.name;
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
                   'again without from_now. See docs/routes.md.';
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
CREATE OR REPLACE FUNCTION outbox.refuse_queue(durable text, inbox text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM outbox.subscription s WHERE s.handler IS NULL AND s.durable = durable COLLATE "C") THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is a queue', durable),
            HINT = 'Change it with outbox.subscribe_queue(), or end it with outbox.unsubscribe(). '
                   'A subscription with another name also gets the events that the queue has handled.';
    ELSIF EXISTS (SELECT FROM outbox.subscription s WHERE s.handler IS NULL AND outbox.inbox_of(s) = inbox COLLATE "C")
    THEN
        RAISE wrong_object_type USING MESSAGE = format('inbox "%s" belongs to a queue', inbox),
            DETAIL = 'A queue does not share its inbox.',
            HINT = 'To skip the events that the other has handled, let both handlers call outbox.inbox_accept() with '
                   'one name. Another inbox alone does not know the queue''s events.';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.check_queue_is_empty(queue integer) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM outbox.queued_message m WHERE m.queue = queue) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('queue "%s" has stored messages',
                                   (SELECT q.name FROM outbox.queue q WHERE q.id = queue)),
            DETAIL = 'NATS would not deliver them again.',
            HINT = 'Let its handlers finish, and retry or discard what is parked. '
                   'To give the messages up, call outbox.unsubscribe() with forget => true. '
                   'That also empties the inbox, so a later queue of this name can repeat effects.';
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{queue_of, check_queue_options, check_queue_name, create_queue, change_queue_subject, change_queue,
             subscribe_queue_for, refuse_queue, check_queue_is_empty, drop_queue}'::name[]), '1.6.0';

-- ---- sql/install/queue/manage.sql

CREATE OR REPLACE FUNCTION outbox.retry_queued(own integer[], id bigint) RETURNS bigint
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT pg_advisory_xact_lock_shared(outbox.queue_lock_key(outbox.queue_of($1)));
    WITH chosen AS (
        SELECT m.order_key, m.id FROM outbox.queued_message m
        WHERE m.subscription = ANY ($1) AND m.parked AND m.failed_at IS NOT NULL
          AND ($2 IS NULL OR EXISTS (
              SELECT FROM outbox.queued_message o WHERE o.order_key = m.order_key AND o.id = $2))
        ORDER BY m.id FOR UPDATE OF m
    ), retried AS (
        UPDATE outbox.queued_message m
        SET parked = false, behind = false, due_at = clock_timestamp(),
            failed_at = CASE WHEN m.last_error IS NOT NULL THEN m.failed_at END
        FROM chosen c WHERE m.order_key = c.order_key AND m.id = c.id
        RETURNING m.order_key
    )
    SELECT count(*) FROM retried r, LATERAL (
        SELECT FROM outbox.queued_message m WHERE m.order_key = r.order_key OFFSET 0) later
$$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{retry_queued, discard_queued, rewind_queue, erase_received_for}'::name[]), '1.6.0';

-- ---- sql/install/queue/failing.sql

CREATE VIEW outbox.failing_messages AS
SELECT m.id, s.stream, s.durable, (m.message).stream_sequence, m.event_id, (m.message).event_type,
       (m.message).aggregate_type, (m.message).aggregate_id, (m.message).subject, (m.message).headers,
       (m.message).payload, (m.message).data, (m.message).published_at, m.attempts, '38000'::text AS error_code,
       outbox.shown_failure(m.last_error, NULL, s.run_as, NULL, (m.message).stream_sequence) COLLATE "default"
           AS last_error,
       NULL::timestamptz AS parked_at, false AS retry,
       CASE WHEN NOT m.leased THEN m.due_at END AS next_attempt_at
FROM outbox.queued_message m JOIN outbox.subscription s ON s.id = m.subscription
WHERE NOT m.parked AND m.failed_at IS NOT NULL;
COMMENT ON VIEW outbox.failing_messages IS
'the messages of queues that have failed and will be retried. The later messages of their aggregates are not listed';
CALL outbox.copy_comments('outbox.parked_messages', 'outbox.failing_messages');
COMMENT ON COLUMN outbox.failing_messages.id IS
'the id that the message has in outbox.parked_messages once it is parked';
COMMENT ON COLUMN outbox.failing_messages.attempts IS 'the attempts so far, including one that is running';
COMMENT ON COLUMN outbox.failing_messages.parked_at IS 'always null';
COMMENT ON COLUMN outbox.failing_messages.retry IS 'always false';
COMMENT ON COLUMN outbox.failing_messages.next_attempt_at IS
'when outbox.receive() can return the message again; null while an attempt is running';
CREATE VIEW outbox.own_failing_messages WITH (security_barrier) AS
SELECT f.* FROM outbox.failing_messages f
JOIN outbox.subscription s ON s.stream = f.stream AND s.durable = f.durable
WHERE outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON VIEW outbox.own_failing_messages IS
'like outbox.failing_messages, for consumers. You see a queue if you have the privileges of its role';
CALL outbox.copy_comments('outbox.failing_messages', 'outbox.own_failing_messages');
CREATE FUNCTION outbox.park_message_for(caller oid, queue text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    is_operator boolean := has_function_privilege(caller, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE');
    q outbox.queue;
    now timestamptz := clock_timestamp();
    chosen record;
BEGIN
    SELECT * INTO q FROM outbox.queue t
    WHERE t.name = queue COLLATE "C" AND (is_operator OR outbox.owns_subscription(caller, t.role));
    IF NOT FOUND THEN
        q := outbox.own_queue(caller, queue);
    END IF;
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
    ELSIF NOT pg_try_advisory_xact_lock_shared(outbox.queue_lock_key(q.id)) THEN
        RETURN false;
    END IF;
    SELECT m.order_key, m.id, m.subscription, lease.has_lapsed INTO chosen
    FROM outbox.queued_message m, LATERAL (
        SELECT m.leased AND (m.due_at <= now OR m.last_error = outbox.overdue_error())) lease (has_lapsed)
    WHERE m.queue = q.id AND m.event_id = event_id AND NOT m.parked AND (m.failed_at IS NOT NULL OR lease.has_lapsed)
    FOR UPDATE OF m SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE outbox.queued_message m
    SET parked = true, leased = false, due_at = NULL, failed_at = now,
        last_error = CASE WHEN chosen.has_lapsed THEN outbox.overdue_error() ELSE m.last_error END
    WHERE m.order_key = chosen.order_key AND m.id = chosen.id;
    PERFORM outbox.count_for_queue(chosen.subscription, CASE WHEN chosen.has_lapsed THEN 'parked' ELSE 'set aside' END);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.park_message_for IS 'what outbox.park_message() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.park_message(queue text, event_id uuid) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.park_message IS
'parks a message of a queue that has failed, with the later messages of its aggregate, and returns whether it did.
It never waits for a handler';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'SELECT', 'own_failing_messages', '1.7.0'), ('reader', 'SELECT', 'failing_messages', '1.7.0'),
       ('consumer', 'EXECUTE', 'park_message', '1.7.0'), ('operator', 'EXECUTE', 'park_message', '1.7.0'),
       ('owner', 'ALL', 'park_message_for', '1.7.0');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'failing_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
      attempts, error_code, last_error, parked_at, retry, next_attempt_at}', '1.7.0');

-- ---- sql/install/queue/extension.sql

CALL outbox.fix_settings('outbox.subscribe_queue_for');
CREATE FUNCTION outbox.warn_of_unfilled_queues() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    here bigint := (SELECT count(*) FROM outbox.subscription s WHERE NOT s.paused);
    elsewhere bigint := (SELECT count(*) FROM pg_stat_activity a
                         WHERE a.backend_type = 'outbox consumer' AND a.datname <> current_database());
    -- The launcher and the relays need one worker each, and so does the launcher of logical replication.
    needed bigint := here + elsewhere + 2 + least(current_setting('max_logical_replication_workers')::integer, 1);
BEGIN
    IF here > 32 THEN
        RAISE WARNING program_limit_exceeded USING MESSAGE = 'too many queues and subscriptions',
            DETAIL = format('This database has %s, and only 32 can run.', here),
            HINT = 'Use fewer queues, or spread them over several databases.';
    ELSIF needed > current_setting('max_worker_processes')::integer THEN
        RAISE WARNING configuration_limit_exceeded USING MESSAGE = 'too few background workers to fill all queues',
            DETAIL = format('%s queues and subscriptions of this server need one each, and max_worker_processes is %s.',
                            here + elsewhere, current_setting('max_worker_processes')),
            HINT = format('Raise max_worker_processes to at least %s, and restart. See docs/workers.md.', needed);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.warn_of_unfilled_queues IS
'part of outbox.subscribe_queue(): warns if a queue or a subscription will get no worker';
CREATE OR REPLACE FUNCTION outbox.announce_queue(route text, subject text, is_new boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_room_for_partitions() WHERE is_new AND route IS NOT NULL;
    PERFORM outbox.warn_of_unfilled_queues() WHERE is_new;
    PERFORM outbox.check_filter(CASE WHEN route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END)
    WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
    IF is_new AND outbox.not_armed_because() IS NOT NULL THEN
        RAISE NOTICE USING MESSAGE = 'the queue will start once outbox is armed in this database',
            HINT = 'See outbox.arm().';
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe_queue, receive, take, give_back, put_message, erase_received}'::name[]), '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase_received', '1.6.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{queue_hindrance, count_for_queue, check_queue_place, announce_queue}'::name[]), '1.6.0';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'warn_of_unfilled_queues', NULL, '1.7.0');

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
               format('queue %s/%s has parked messages: %s', s.stream, s.durable, outbox.capped(count(*))),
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
CREATE FUNCTION outbox.taken_messages(q outbox.queue, OUT pid integer, OUT event_id uuid, OUT due_at timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.pid, CASE WHEN count(*) = 1 AND bool_or(m.attempts = 1 AND successor.leased) IS NOT TRUE
                       THEN (array_agg(m.event_id))[1] END,
           min(m.due_at)
    FROM outbox.subscription s, LATERAL (
        SELECT o.xmax AS taker, o.order_key, o.id, o.event_id, o.due_at, o.attempts, o.leased
        FROM outbox.queued_message o
        WHERE o.subscription = s.id AND o.due_at IS NOT NULL ORDER BY o.taken_at LIMIT 1000) m
    JOIN pg_locks l ON l.transactionid = m.taker AND l.mode = 'ExclusiveLock'
    LEFT JOIN LATERAL (SELECT o.leased FROM outbox.queued_message o WHERE o.order_key = m.order_key AND o.id > m.id
                       ORDER BY o.id LIMIT 1) successor ON true
    WHERE s.durable = $1.name AND m.leased
    GROUP BY l.pid
$$;
COMMENT ON FUNCTION outbox.taken_messages IS
'the message that each open transaction has taken from a queue, and the earliest end of its leases';
CREATE OR REPLACE FUNCTION outbox.queue_handler_findings(
    q outbox.queue, label text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    too_early timestamptz := clock_timestamp() - outbox.lag_limit();
    due_since timestamptz := (SELECT m.due_at FROM outbox.queued_message m
                              WHERE m.queue = q.id AND m.due_at IS NOT NULL ORDER BY m.due_at LIMIT 1);
    handlers integer[];
BEGIN
    IF (due_since < too_early) IS NOT TRUE THEN
        RETURN;
    END IF;
    handlers := ARRAY(
        SELECT l.pid FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
        WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1
          AND (l.classid::bigint << 32 | l.objid::bigint) = outbox.queue_lock_key(q.id));
    RETURN QUERY
        SELECT 'subscription_stopped',
               concat(format('queue %s has a handler (process %s) that ', label, a.pid),
                      coalesce('is in one transaction since ' || a.xact_start,
                               'has outlasted its lease since before ' || m.due_at),
                      ', and waits for process ' || nullif(array_to_string(pg_blocking_pids(a.pid), ', '), ''),
                      '; it has event ' || m.event_id),
               concat('If the handler hangs, end its session as a superuser or as its role. ',
                      CASE WHEN m.event_id IS NOT NULL THEN format(
                          'If this event makes it hang, run '
                          'SELECT pg_terminate_backend(%s, 5000), outbox.park_message(%L, %L); '
                          'if both return true, the event is parked until you retry or discard it. ',
                          a.pid, q.name, m.event_id) END,
                      format('To give the message another attempt, run only SELECT pg_terminate_backend(%s); ', a.pid),
                      'To prevent hangs, give the role an idle_in_transaction_session_timeout.')
        FROM pg_stat_activity a LEFT JOIN outbox.taken_messages(q) m USING (pid)
        WHERE a.pid = ANY (handlers) AND coalesce(a.xact_start, m.due_at) < too_early;
    RETURN QUERY
        SELECT 'queue_unattended',
               format('queue %s has had due messages since %s, and no handler has received any%s', label,
                      date_trunc('second', due_since), ' since ' || date_trunc('second', q.received_at)), NULL
        WHERE handlers = '{}' AND (q.received_at > too_early - interval '5 s') IS NOT TRUE
          AND outbox.queue_hindrance() IS NULL
          AND NOT EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = q.name AND s.paused);
END $$;
CALL outbox.declare_reason('queue_unattended', 'critical', found_by => 'outbox.queue_findings',
    section => 'Queue is not handled', meaning => 'a queue has due messages that no handler receives',
    remedy => 'Start the handlers of this queue, and look for errors in their logs.');
CALL outbox.declare_reason('queue_full', 'warning', found_by => 'outbox.queue_findings',
    section => 'Queue is full', meaning => 'a queue has max_waiting messages, so new ones stay in the stream',
    remedy => 'Start more handlers, or raise the queue''s max_waiting.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{capped, queue_failure_findings, queue_handler_findings, queue_room_findings, queue_findings}'::name[]),
    '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'taken_messages', '1.7.0');

-- ---- sql/install/bridge/configuration.sql

INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_saved, from_hex, restart_workers, bridge_configuration, bridge_configure,
             bridge_take_mark}'::name[]), '1.3.0';

-- ---- sql/install/bridge/outcomes.sql

INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_event, bridge_outcomes, bridge_drop, bridge_restore}'::name[]), '1.3.0';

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

CREATE OR REPLACE FUNCTION outbox.bridge_other_id(
    event_id uuid, created_at timestamptz, occurred_at timestamptz, aggregate_type text, aggregate_id text,
    event_type text, payload bytea)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (
        SELECT FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE l.event_id = event_id AND (l.payload = payload OR l.refusal = 'erased')
          AND (l.aggregate_type, l.aggregate_id, l.event_type) = (aggregate_type, aggregate_id, event_type)
          AND (l.occurred_at IS NOT DISTINCT FROM occurred_at
               OR l.refusal IS NULL AND coalesce(d.state = 'd', outbox.settled_at(l.position) IS NOT NULL))) THEN
        RETURN NULL;
    END IF;
    RETURN outbox.substitute_id(event_id, created_at);
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_request, substitute_id, bridge_advance}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{bridge_sidecar, bridge_report, bridge_other_id}'::name[]), '1.3.0';

-- ---- sql/install/bridge/gaps.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'check_takeovers', '1.4.0'),
    ('owner', 'ALL', 'bridge_gap', '1.4.0'),
    ('owner', 'ALL', 'bridge_record_gap', '1.4.0');

-- ---- sql/install/bridge/queues.sql

CREATE OR REPLACE FUNCTION outbox.bridge_queue_report(subscription integer) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_jsonb(w) || jsonb_build_object(
        'lag', extract(epoch FROM w.lag), 'lag_limit', extract(epoch FROM outbox.lag_limit()), 'notifies', true)
    FROM outbox.subscription_progress() w WHERE w.id = $1
$$;
COMMENT ON FUNCTION outbox.bridge_queue_request IS
'for the worker of a source''s queue: the request for a step, such as load, save or report; no row on a spare';
CALL outbox.fix_settings('outbox.bridge_queue_request');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_copy_queues, bridge_queue_report, bridge_queue_request, bridge_queue_answer}'::name[]), '1.6.0';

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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'erase_proves', NULL, '1.6.0');

-- ---- sql/install/erase/queues.sql

CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_bare');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{queued_bare, erase_queued, erase_in_queue, erase_left_in_queues}'::name[]), '1.6.0';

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

CALL outbox.declare_reason('transaction_open', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction',
    meaning => 'a transaction with events has been open for longer than outbox.lag_warning',
    remedy => 'End that transaction. Others that enqueue for the same aggregates wait for it.');
CALL outbox.declare_reason('snapshot_held', 'warning', found_by => 'outbox.transaction_findings',
    section => 'Long transaction', meaning => 'a snapshot is older than 12 times outbox.lag_warning',
    remedy => 'End the transaction that holds the snapshot.');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'transaction_findings');

-- ---- sql/install/monitor/standby.sql

CALL outbox.declare_reason('standby_absent', 'critical', found_by => 'outbox.standby_findings',
    section => 'Synchronous standby absent', meaning => 'commits wait for a synchronous standby that is away or hangs',
    remedy => 'Start the standby, or repair its connection. Do not cancel or end the waiting sessions: that '
              'publishes events that no standby has. If the standby is lost, have a superuser remove it from '
              'synchronous_standby_names and reload. That gives up durability: a failover can then lose events. '
              'If a failover tool manages that setting, change it only in the tool.');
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
                   UNION ALL SELECT * FROM outbox.lint_search_paths() UNION ALL SELECT * FROM outbox.lint_captures()
                   UNION ALL SELECT * FROM outbox.lint_moves()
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

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{causes_of, judge_findings}'::name[]), '1.5.0';

-- ---- sql/install/monitor/health.sql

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
CREATE FUNCTION outbox.html_failing_messages() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH listed AS (
        (SELECT f.stream, f.durable, f.event_id, f.aggregate_type, f.aggregate_id, f.event_type, f.attempts,
                'failing' AS state, f.next_attempt_at
         FROM outbox.failing_messages f LIMIT 50)
        UNION ALL
        (SELECT p.stream, p.durable, p.event_id, p.aggregate_type, p.aggregate_id, p.event_type, p.attempts,
                'parked', NULL
         FROM outbox.parked_messages p WHERE p.attempts > 0 LIMIT 50))
    SELECT '<h3>Failing and parked messages, up to 50 of each</h3>' || outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(m.stream || '/' || m.durable), outbox.html_name(m.aggregate_type),
                          outbox.html_name(m.aggregate_id), outbox.html_name(m.event_type), m.attempts::text, m.state,
                          outbox.html_time(m.next_attempt_at), '<code>' || m.event_id || '</code>'],
                    ARRAY[NULL, NULL, NULL, NULL, m.attempts, NULL, extract(epoch FROM m.next_attempt_at),
                          NULL]::text[]), '' ORDER BY m.attempts DESC, m.event_id)
         FROM listed m), NULL)
    FROM (SELECT '{Consumer,Aggregate type,Id,Event type,#Attempts,State,@Next attempt,Event id}'::text[] AS l) x;
END;
COMMENT ON FUNCTION outbox.html_failing_messages() IS 'messages whose handler has failed; null if there are none';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('owner', 'ALL', 'html_failing_messages', '1.7.0');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_source', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{html_text, html_number, html_duration, html_time, html_age, html_row, html_table,
             html_section, html_name, html_error, html_health, html_tile, html_tiles, html_scale,
             html_flow, html_latency, html_backlog, html_types, html_dead_letters, html_blocked,
             html_relays, html_setting, html_settings}'::name[]);

-- ---- sql/install/monitor/report_page.sql

CREATE OR REPLACE FUNCTION outbox.report_html() RETURNS text LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off SET lock_timeout = '10s'
BEGIN ATOMIC
    SELECT concat('<!DOCTYPE html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width,initial-scale=1">',
        '<meta http-equiv="Content-Security-Policy" content="default-src ''none''; style-src ''unsafe-inline''; script-src ''sha256-',
        encode(sha256(convert_to(outbox.html_script(), 'UTF8')), 'base64'), '''"><title>outbox: ', outbox.html_text(current_database()), '</title><style>',
        outbox.html_style(), '</style></head><body>', outbox.html_header(), '<main>', outbox.html_health(), outbox.html_tiles(),
        outbox.html_source(),
        outbox.html_section('flow', 'Flow', 'Events per minute; point at the chart for a minute''s figures.', outbox.html_flow()),
        outbox.html_section('latency', 'Latency', 'Measured since the counters were reset. Percentiles are accurate to 12.5 %.', outbox.html_latency()),
        outbox.html_section('backlog', 'Backlog', 'Events that are committed but not yet published. A large backlog is estimated from a sample.', outbox.html_backlog()),
        outbox.html_section('dead-letters', 'Dead letters', NULL, outbox.html_dead_letters()),
        outbox.html_section('blocked', 'Blocked aggregates', NULL, outbox.html_blocked()),
        outbox.html_section('relays', 'Relays and broker', NULL, outbox.html_relays()),
        outbox.html_section('subscriptions', 'Subscriptions', 'The lag is the age of the oldest unhandled message.',
                            concat(outbox.html_subscriptions(), outbox.html_failing_messages())),
        outbox.html_section('types', 'Aggregate types', NULL, outbox.html_types()),
        outbox.html_section('settings', 'Settings that differ from their defaults', NULL, outbox.html_settings()),
        '</main><footer>Made by <code>SELECT outbox.report_html()</code>. The page is self-contained, and has no payloads.</footer><script>',
        outbox.html_script(), '</script></body></html>', E'\n');
END;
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

-- ---- sql/update/1.7.0/handlers.sql

-- A role that may receive gets the new calls of a handler, even if it has only a part of a consumer's privileges.
DO $$
DECLARE
    handler text;
BEGIN
    FOR handler IN
        SELECT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::pg_catalog.regrole::pg_catalog.text END
        FROM pg_catalog.pg_proc p, pg_catalog.aclexplode(p.proacl) a
        WHERE p.oid = 'outbox.receive(text, integer, interval)'::pg_catalog.regprocedure AND a.grantee <> p.proowner
    LOOP
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.park_message(text, uuid) TO %s', handler);
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.receive_many(text, integer, interval), '
                                  'outbox.take_many(text, uuid[]) TO %s', handler);
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION outbox.listen(text, bigint) TO %s', handler);
    END LOOP;
END $$;

-- ---- sql/update/roles.sql

SELECT outbox.grant_new('1.6.0');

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
