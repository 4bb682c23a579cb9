-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.4.0'" to load this file. \quit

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
DELETE FROM outbox.privileges;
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
UPDATE outbox.identity SET version = '1.4.0' WHERE version = '1.3.0';

-- ---- sql/install/log/identity.sql

CALL outbox.fix_settings('outbox.not_armed_because');
CREATE OR REPLACE FUNCTION outbox.arm() RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reason text;
    writer name;
    item record;
    highest bigint;
    keys bigint[];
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
    WITH inherited AS (DELETE FROM outbox.id_key RETURNING key) SELECT array_agg(i.key) INTO keys FROM inherited i;
    INSERT INTO outbox.id_key
    SELECT unnest((1 + ('x' || left(replace(gen_random_uuid()::text, '-', ''), 11))::bit(44)::bigint) || keys);
    -- The next event lets the sequence of positions jump.
    PERFORM setval('outbox.origin', 0);
    PERFORM outbox.branch_lineage();
    PERFORM outbox.identify(), outbox.tell_armed();
    RAISE LOG USING MESSAGE = format('outbox is armed in database "%s", by "%s"', current_database(), session_user),
        DETAIL = format('It was not armed before, because %s.', reason);
    RETURN true;
END $$;
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{identify, require_armed, tell_armed, log_loaded}'::name[]);

-- ---- sql/install/log/origin.sql

CREATE OR REPLACE FUNCTION outbox.current_origin() RETURNS bigint LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(concat_ws(' ', s.system_identifier, timeline, backup, copy), 0) & (2 ^ 48 - 1)::bigint
    FROM pg_control_system() s, substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) timeline,
         encode(pg_read_binary_file('backup_label.old', 0, 1024, true), 'hex') backup,
         (SELECT (SELECT d.oid FROM pg_database d
                  WHERE d.datname = current_database() AND outbox.not_armed_because() IS NOT NULL)) c (copy)
$$;
COMMENT ON FUNCTION outbox.current_origin() IS
'a number that changes when the server is promoted, upgraded or restored, and when the database becomes a copy';
CREATE OR REPLACE FUNCTION outbox.jump_target(used bigint) RETURNS bigint
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    clock numeric := 1e6 * extract(epoch FROM clock_timestamp() - timestamptz '2026-01-01 UTC');
    target bigint;
BEGIN
    IF (SELECT o.last_value FROM outbox.origin o) = outbox.current_origin() THEN
        RETURN NULL;
    END IF;
    IF clock NOT BETWEEN 1 AND 4e15 THEN
        clock := NULL;
    END IF;
    IF clock > used - 1e6 THEN
        -- outbox.position_gaps() finds no shorter jump.
        target := greatest(clock, used + 100000);
    ELSE
        -- The milliseconds put a second restore of the same backup above the first.
        target := used + 1e9 + coalesce(clock / 1000, 0);
        RAISE WARNING USING MESSAGE = 'outbox cannot use the system''s clock to skip the positions of forgotten events',
            DETAIL = 'The clock is wrong, or the sequence is ahead of it. At least a billion positions are skipped.',
            HINT = 'Check the clock. See docs/ha.md, "Positions".';
    END IF;
    RAISE LOG USING MESSAGE = format('sequence outbox.position jumps from %s to %s', used, target),
        DETAIL = 'The database was promoted, restored, upgraded or copied, so those between may have been published.';
    RETURN target;
END $$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{current_origin, origin, jump_target, position_gaps}'::name[]);

-- ---- sql/install/log/lineage.sql

CREATE TABLE outbox.lineage (
    id              uuid,          -- as in the manifests; NULL: whichever database had the name
    database        text,          -- NULL: a name in ClickHouse that a version before 1.4.0 did not record
    inherited_until timestamptz,   -- its events up to this created_at belong to this database; NULL: the present row
    doubtful_until  timestamptz,   -- a replay refuses later events up to this time, and ignores the rest
    named_at        timestamptz    -- rows that ClickHouse got earlier under this name are of another database
);
ALTER TABLE outbox.lineage REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.lineage IS 'this database, its former names and its originals, whose archives a replay reads';
SELECT pg_catalog.pg_extension_config_dump('outbox.lineage', '');
CREATE FUNCTION outbox.own_name() RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN convert_from(convert_to(current_database(), 'UTF8'), 'UTF8');
EXCEPTION WHEN data_exception OR undefined_function THEN
    RETURN '?';
END $$;
COMMENT ON FUNCTION outbox.own_name() IS 'the name of this database for outbox.lineage';
INSERT INTO outbox.lineage (id, database, named_at)
VALUES (pg_catalog.gen_random_uuid(), outbox.own_name(), pg_catalog.clock_timestamp());
CREATE FUNCTION outbox.archived_until() RETURNS timestamptz
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT coalesce(max(a.last_time), '-infinity') FROM outbox.archives a);
END $$;
COMMENT ON FUNCTION outbox.archived_until() IS 'the created_at of the newest event that is recorded as archived';
CREATE FUNCTION outbox.record_name() RETURNS uuid
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    present outbox.lineage;
BEGIN
    SELECT * INTO present FROM outbox.lineage l WHERE l.inherited_until IS NULL AND l.id IS NOT NULL;
    IF present.database IS DISTINCT FROM outbox.own_name() THEN
        UPDATE outbox.lineage SET inherited_until = outbox.archived_until() WHERE inherited_until IS NULL;
        INSERT INTO outbox.lineage (id, database, named_at)
        VALUES (coalesce(present.id, gen_random_uuid()), outbox.own_name(), clock_timestamp())
        RETURNING * INTO present;
    END IF;
    RETURN present.id;
END $$;
COMMENT ON FUNCTION outbox.record_name() IS
'records the name under which this database is about to archive, and returns its id in outbox.lineage';
CREATE FUNCTION outbox.parted_lineage() RETURNS SETOF outbox.lineage
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    parted timestamptz;
    armed timestamptz;
BEGIN
    SELECT greatest(max(l.settled_at), outbox.archived_until()) INTO parted
    FROM outbox.ledger l
    WHERE l.bucket = (SELECT max(bucket) FROM outbox.ledger);
    IF EXISTS (SELECT FROM outbox.identity i JOIN pg_database d ON d.oid = i.database
               WHERE d.datname = current_database()) THEN
        SELECT greatest(parted, max(i.armed_at)), clock_timestamp() INTO parted, armed FROM outbox.identity i;
    END IF;
    -- A database that takes its original's place has all that the original has published until then.
    RETURN QUERY
        SELECT l.id, l.database,
               greatest(parted, CASE WHEN l.database = outbox.own_name() THEN clock_timestamp() END), armed, l.named_at
        FROM outbox.lineage l
        WHERE l.inherited_until IS NULL;
END $$;
COMMENT ON FUNCTION outbox.parted_lineage() IS
'the present rows of outbox.lineage in a copy, with the ends that outbox.arm() would give them now';
CREATE FUNCTION outbox.database_of_file(file text) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bytes bytea;
BEGIN
    SELECT string_agg(coalesce(decode(part[1], 'hex'), decode(part[2], 'escape')), '' ORDER BY n) INTO bytes
    FROM regexp_matches(split_part(file, '-', 2), '%([0-9A-F]{2})|(.)', 'g') WITH ORDINALITY p (part, n);
    RETURN convert_from(bytes, 'UTF8');
EXCEPTION WHEN data_exception OR undefined_function THEN
    RETURN '?';
END $$;
COMMENT ON FUNCTION outbox.database_of_file(text) IS 'decodes the database''s name in the name of an archive file';
CREATE FUNCTION outbox.record_earlier_lineage() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_armed boolean := outbox.not_armed_because() IS NULL;
    armed timestamptz := (SELECT min(i.armed_at) FROM outbox.identity i);
BEGIN
    IF EXISTS (SELECT FROM outbox.lineage l WHERE l.database IS NULL) THEN
        RETURN;
    END IF;
    WITH names AS (
        SELECT outbox.database_of_file(min(a.file)) AS database, max(a.last_time) AS newest,
               lead(min(a.archived_at)) OVER (ORDER BY max(a.id)) AS succeeded
        FROM outbox.archives a
        WHERE a.file IS NOT NULL
        GROUP BY split_part(a.file, '-', 2)
        UNION ALL VALUES (NULL, NULL::timestamptz, NULL::timestamptz), (outbox.own_name(), clock_timestamp(), NULL)
    )
    INSERT INTO outbox.lineage (database, inherited_until, doubtful_until)
    SELECT n.database,
           CASE WHEN is_armed OR n.succeeded IS NOT NULL THEN greatest(n.newest, least(armed, n.succeeded)) END,
           least(armed, n.succeeded)
    FROM names n;
END $$;
COMMENT ON FUNCTION outbox.record_earlier_lineage() IS
'fills outbox.lineage for a database or a dump of a version that did not have it';
CREATE FUNCTION outbox.branch_lineage() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.identity i
               WHERE i.database <> 0 AND coalesce(i.version, '1.0.0') ~ '^1[.][0-3][.]') THEN
        PERFORM outbox.record_earlier_lineage();
    END IF;
    -- By disarming and arming a new outbox, the operator says that it continues an earlier one: see docs/ha.md.
    IF pg_sequence_last_value('outbox.position') IS NULL
       AND ARRAY(SELECT i.database FROM outbox.identity i WHERE i.database <> 0)
           = ARRAY(SELECT d.oid FROM pg_database d WHERE d.datname = current_database()) THEN
        INSERT INTO outbox.lineage (database) VALUES (outbox.own_name());
    END IF;
    INSERT INTO outbox.lineage SELECT * FROM outbox.parted_lineage();
    DELETE FROM outbox.lineage WHERE inherited_until IS NULL;
    PERFORM outbox.record_name();
END $$;
COMMENT ON FUNCTION outbox.branch_lineage() IS
'part of outbox.arm(): records what this database inherits from its original, and gives it an id of its own';
CREATE FUNCTION outbox.current_lineage() RETURNS SETOF outbox.lineage
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    present outbox.lineage;
BEGIN
    RETURN QUERY SELECT * FROM outbox.lineage l WHERE l.inherited_until IS NOT NULL;
    IF outbox.not_armed_because() IS NOT NULL THEN
        RETURN QUERY SELECT * FROM outbox.parted_lineage();
        RETURN;
    END IF;
    SELECT * INTO present FROM outbox.lineage l WHERE l.inherited_until IS NULL;
    IF present.database <> outbox.own_name() THEN
        -- The database has not archived since it was renamed.
        present.inherited_until := outbox.archived_until();
        RETURN NEXT present;
        present.named_at := clock_timestamp();
    ELSIF (SELECT count(*) FROM outbox.lineage) = 1 THEN
        -- A new database must be able to read the table of an earlier version, whose rows look like today's.
        present.named_at := NULL;
    END IF;
    IF EXISTS (SELECT FROM outbox.bridge_source) THEN
        -- The sidecars of a source take turns in writing one archive.
        present := NULL;
    END IF;
    present.database := current_database();
    present.inherited_until := 'infinity';
    RETURN NEXT present;
END $$;
COMMENT ON FUNCTION outbox.current_lineage() IS 'outbox.lineage as a replay reads it, with an end in each row';
CREATE FUNCTION outbox.report_undated_copy(from_time timestamptz, to_time timestamptz) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    armed timestamptz := (SELECT max(l.inherited_until) FROM outbox.lineage l WHERE l.database IS NULL);
    known timestamptz := (SELECT max(a.last_time) FROM outbox.archives a WHERE a.archived_at < armed);
BEGIN
    IF from_time <= armed AND to_time > known THEN
        RAISE WARNING USING MESSAGE = 'if this database is a copy, the replay may include later events of its original',
            DETAIL = format('Versions before 1.4.0 did not record the time of a copy. This concerns events up to %s.',
                            armed),
            HINT = 'Check the events with a dry run, or leave them out with from_time.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_undated_copy IS
'part of outbox.replay(): warns of events that the original may have published after an earlier version made this copy';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lineage, own_name, archived_until, record_name, parted_lineage, database_of_file,
                                record_earlier_lineage, branch_lineage, current_lineage,
                                report_undated_copy}'::name[]), '1.4.0';

-- ---- sql/update/1.4.0/lineage.sql

-- The records of a database's past.
ALTER TABLE outbox.archives ADD COLUMN adopted boolean;

SELECT outbox.record_earlier_lineage();

-- The origin 1 meant the first timeline of any cluster. It now names the cluster, so that pg_upgrade changes it.
SELECT pg_catalog.setval('outbox.origin',
                         pg_catalog.hashtextextended(i.system || ' 00000001', 0) & (2 ^ 48 - 1)::bigint)
FROM outbox.identity i, outbox.origin o
WHERE o.last_value = 1 AND outbox.not_armed_because() IS NULL;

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

COMMENT ON VIEW outbox.inserted_events IS
'for producers: the events that the current role has inserted into this view or outbox.events';
CALL outbox.copy_comments('outbox.events', 'outbox.inserted_events');
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'producer', unnest('{SELECT, INSERT}'::text[]), 'inserted_events', '1.1.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{events_insert, events_refuse}'::name[]);

-- ---- sql/install/enqueue/adopt_presets.sql

CREATE FUNCTION outbox.adoption_spring_listener("table" regclass)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.adoption_column($1, 'listenerid')
           || ' LIKE ''org.springframework.modulith.events.support.%Externalizer%.externalize(%''';
$$;
COMMENT ON FUNCTION outbox.adoption_spring_listener(regclass) IS
'part of outbox.adopt(): the condition for the rows that Spring Modulith externalizes';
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
    name text := quote_literal((SELECT c.relname FROM pg_class c WHERE c.oid = "table"));
BEGIN
    IF preset IS NULL THEN
        RETURN;
    END IF;
    -- whether a row that is there tells by itself that nobody has published it
    sure := true;
    event_id := outbox.adoption_column("table", 'id');
    -- Where a row tells no aggregate, each is its own: writers of one aggregate wait for each other until they commit,
    -- which an application that never had that doesn't expect.
    CASE preset
    WHEN 'debezium' THEN
        aggregate_type := outbox.adoption_column("table", 'aggregatetype');
        aggregate_id := outbox.adoption_column("table", 'aggregateid');
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'payload');
        occurred_at := outbox.adoption_column("table", 'timestamp', 'createdat');
        sort := occurred_at;
        sure := false;
        required := ARRAY['aggregatetype', 'aggregateid', 'type', 'payload'];
    WHEN 'ef-core' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'type', 'eventtype');
        payload := outbox.adoption_column("table", 'content', 'payload', 'data', 'eventdata');
        occurred_at := outbox.adoption_column("table", 'occurredonutc', 'occurredon', 'occurredatutc', 'occurredat', 'createdonutc', 'createdatutc',
                                              'createdutc', 'createdat', 'creationdate');
        sort := occurred_at;
        processed := outbox.adoption_column("table", 'processedonutc', 'processedon', 'processedatutc', 'processedat', 'processeddate', 'sentutc', 'sentat');
        required := ARRAY['id', 'type', 'content', 'processed_on_utc'];
    WHEN 'masstransit' THEN
        aggregate_type := name;
        -- the unit in which MassTransit keeps the order
        aggregate_id := 'coalesce(' || outbox.adoption_column("table", 'outboxid') || ', ' || outbox.adoption_column("table", 'inboxmessageid') || ')';
        event_type := 'left(split_part(' || outbox.adoption_column("table", 'messagetype') || ', '';'', 1), 255)';
        payload := outbox.adoption_column("table", 'body');
        content_type := outbox.adoption_column("table", 'contenttype');
        event_id := outbox.adoption_column("table", 'messageid');
        occurred_at := outbox.adoption_column("table", 'senttime');
        not_before := outbox.adoption_column("table", 'enqueuetime');
        sort := outbox.adoption_column("table", 'sequencenumber');
        mark := 'delete';
        required := ARRAY['outbox_id', 'inbox_message_id', 'message_type', 'body'];
    WHEN 'wolverine' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'messagetype');
        payload := outbox.adoption_column("table", 'body');
        mark := 'delete';
        required := ARRAY['id', 'message_type', 'body'];
    WHEN 'spring-modulith' THEN
        aggregate_type := name;
        aggregate_id := event_id;
        event_type := outbox.adoption_column("table", 'eventtype');
        payload := outbox.adoption_column("table", 'serializedevent');
        occurred_at := outbox.adoption_column("table", 'publicationdate');
        sort := occurred_at;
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
        sort := occurred_at;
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
    IF preset IN ('ef-core', 'spring-modulith', 'pg-transactional-outbox') THEN
        condition := concat_ws(' AND ', processed || ' IS NULL', condition);
        mark := processed || ' = pg_catalog.clock_timestamp()' || coalesce(', ' || completion, '');
        sure := processed IS NOT NULL;
    END IF;
END $$;
CREATE FUNCTION outbox.adoption_advise("table" regclass, preset text, has_preset_condition boolean)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    has_only_others boolean;
BEGIN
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
COMMENT ON FUNCTION outbox.adoption_advise IS 'part of outbox.adopt(): tells the caller what a preset leaves undone';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';

-- ---- sql/install/enqueue/adopt_row.sql

CREATE FUNCTION outbox.adoption_check(
    headers jsonb, subject text, content_type text, occurred_at timestamptz, not_before timestamptz,
    payload_size integer)
RETURNS void LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_adoption_check'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'adoption_check' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.adoption_check IS 'part of outbox.adopt(): fails if enqueue() would refuse this metadata';
CREATE FUNCTION outbox.adoption_complaint(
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
    WHEN undefined_function THEN
        -- Until the restart after an update, the library may lack the check. Then enqueue() decides.
        IF outbox.library_fits() THEN
            RAISE;
        END IF;
        RETURN NULL;
END $$;
COMMENT ON FUNCTION outbox.adoption_complaint IS
'part of outbox.adopt(): why enqueue() would refuse this metadata; null if it would not';
CREATE FUNCTION outbox.adoption_valid_headers(
    headers text, not_before timestamptz, payload_size integer, OUT kept jsonb, OUT complaints jsonb)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    header record;
    candidate jsonb;
    complaint text;
    refused text[] := '{}';
    reasons text[] := '{}';
BEGIN
    kept := '{}';
    FOR header IN SELECT * FROM jsonb_each_text(headers::jsonb) h WHERE h.value <> '' LOOP
        -- Some rules concern the headers together, so each is tried with those that are already kept.
        candidate := kept || jsonb_build_object(header.key, header.value);
        complaint := outbox.adoption_complaint(candidate::text, not_before => not_before, payload_size => payload_size);
        IF complaint IS NULL THEN
            kept := candidate;
        ELSE
            refused := refused || header.key;
            reasons := reasons || complaint;
        END IF;
    END LOOP;
    complaints := jsonb_object(refused, reasons);
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    -- The value is not a JSON object. There is no complaint if it is one of the values that mean "no headers".
    complaints := jsonb_strip_nulls(jsonb_build_object('headers', outbox.adoption_complaint(headers)));
END $$;
COMMENT ON FUNCTION outbox.adoption_valid_headers IS
'part of outbox.adopt(): the headers that can be sent, and a complaint for each of the others';
CREATE FUNCTION outbox.adoption_valid_metadata(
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
    subject := CASE WHEN NOT complaints ? 'subject' THEN subject END;
    content_type := CASE WHEN NOT complaints ? 'content_type' THEN content_type END;
    occurred_at := CASE WHEN NOT complaints ? 'occurred_at' THEN occurred_at END;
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
COMMENT ON FUNCTION outbox.adoption_valid_metadata IS
'part of outbox.adopt(): returns the metadata that can be sent, and warns of the rest';
CREATE FUNCTION outbox.adoption_enqueue(
    aggregate_type text, aggregate_id text, event_type text,
    payload jsonb DEFAULT NULL, payload_text text DEFAULT NULL, payload_bytes bytea DEFAULT NULL,
    event_id uuid DEFAULT NULL, occurred_at text DEFAULT NULL, not_before timestamptz DEFAULT NULL,
    headers text DEFAULT NULL, content_type text DEFAULT NULL, subject text DEFAULT NULL)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    size integer;
BEGIN
    IF headers IS NOT NULL THEN
        size := coalesce(length(payload_bytes), octet_length(payload_text), length(convert_to(payload::text, 'UTF8')));
    END IF;
    IF num_nonnulls(headers, subject, content_type, occurred_at) > 0 THEN
        IF outbox.adoption_complaint(headers, subject, content_type, occurred_at, not_before, size) IS NOT NULL THEN
            SELECT * INTO headers, subject, content_type, occurred_at
            FROM outbox.adoption_valid_metadata(aggregate_type, headers, subject, content_type, occurred_at,
                                                not_before, size);
        END IF;
    END IF;
    -- Keep the subqueries. For a plain call, PL/pgSQL checks EXECUTE only once in a transaction, so the check that
    -- the adopter has passed in the trigger would also hold for the writer.
    IF payload_bytes IS NOT NULL THEN
        RETURN (SELECT outbox.enqueue_bytes(
            aggregate_type, aggregate_id, event_type, payload_bytes, headers::jsonb, subject,
            event_id, occurred_at::timestamptz, 0, not_before, content_type, on_conflict => 'return'));
    ELSIF payload_text IS NOT NULL THEN
        RETURN (SELECT outbox.enqueue_text(
            aggregate_type, aggregate_id, event_type, payload_text, headers::jsonb, subject,
            event_id, occurred_at::timestamptz, 0, not_before, content_type, on_conflict => 'return'));
    END IF;
    RETURN (SELECT outbox.enqueue(
        aggregate_type, aggregate_id, event_type, payload, headers::jsonb, subject,
        event_id, occurred_at::timestamptz, 0, not_before, content_type, on_conflict => 'return'));
END $$;
COMMENT ON FUNCTION outbox.adoption_enqueue IS
'part of outbox.adopt(): enqueues a row with one of the three payloads, and leaves out metadata that cannot be sent';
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
                HINT = format('If all values are UUIDs, adopt the table with event_id => %L.',
                              format('(%s)::uuid', part.expression));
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
    EXECUTE format('ALTER FUNCTION %s() DEPENDS ON EXTENSION outbox', function_name);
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
    PERFORM outbox.adoption_advise("table", preset, condition = known.condition);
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
        (a.preset = 'masstransit', true, 'OutboxState grows unless you schedule the clean-up in docs/migrating.md.'),
        (p.prosrc ~ ', (headers|subject|content_type) => ', true,
         'An invalid header, subject or content type fails the INSERT.'),
        (p.prosrc ~ ', occurred_at => ', false, 'An invalid occurred_at fails the INSERT.')
    ) f (applies, is_likely, reason)
    WHERE f.applies AND p.prosrc !~ 'outbox[.]adoption_(enqueue|valid_metadata)'
    GROUP BY a."table", a.adopted_by
$$;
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
COMMENT ON FUNCTION outbox.flush(interval) IS
'waits until every event that was committed before the call is published, is a dead letter or is discarded.
Returns false if the timeout ends first.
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
    parked := ARRAY(SELECT DISTINCT d.agg_hash FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.state = 'p');
    -- A parked aggregate comes back as a whole. All rows are locked in one order, or two calls at once might deadlock.
    SELECT array_agg(pos) INTO positions
    FROM (SELECT d.position AS pos FROM outbox.delivery d
          WHERE d.state IN ('f', 'b', 'p') AND (d.position = ANY (positions) OR d.state = 'p' AND d.agg_hash = ANY (parked))
          ORDER BY d.position FOR UPDATE) locked;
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
    IF coalesce(reason, '') = '' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a reason must be given', DETAIL = 'It is recorded with the event.';
    END IF;
    IF num_nonnulls(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after, failed_before) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no events are named',
            DETAIL = 'The first argument is the reason. The others select the events to discard.',
            HINT = CASE WHEN reason ~* '^[0-9a-f-]{36}$'
                THEN format('To discard that event, run SELECT outbox.discard(''unwanted'', event_id => %L);', reason)
                ELSE 'Give an event_id, an aggregate, an event type, an error code or a time range.' END;
    END IF;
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
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{request, tell_relays, chosen_dead_letters}'::name[]);

-- ---- sql/install/relay/failures.sql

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
    remedy => 'Give each event its own event_id, and enqueue the missing events again. To end this warning, run '
              'SELECT outbox.reset_stats();');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'duplicate_findings');

-- ---- sql/install/relay/pauses.sql

COMMENT ON TABLE outbox.pauses IS
'the pauses that outbox.pause() has created';
COMMENT ON COLUMN outbox.pauses.aggregate_type IS 'the paused aggregate type; null for all types';
COMMENT ON COLUMN outbox.pauses.subject IS 'the filter of the paused subjects; null for all subjects';
COMMENT ON COLUMN outbox.pauses.reason IS 'as given to outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_by IS 'the session user who called outbox.pause()';
COMMENT ON COLUMN outbox.pauses.paused_at IS 'when the pause began';
CREATE OR REPLACE FUNCTION outbox.pause(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL, reason text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF subject = '' OR subject ~ '[[:space:]]' OR subject ~ E'(^|\\.)(\\.|$)' OR subject ~ '>.'
        OR subject ~ '[^.][*>]' OR subject ~ '[*][^.]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject),
            DETAIL = 'Tokens are separated by dots; "*" stands for one token, ">" as the last one for all that follow.';
    END IF;
    PERFORM outbox.check_filter(subject), outbox.require_lease(is_deferrable => true);
    INSERT INTO outbox.pauses (aggregate_type, subject, reason) VALUES (aggregate_type, subject, reason)
    ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
CREATE OR REPLACE FUNCTION outbox.resume(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.require_lease(is_deferrable => true);
    DELETE FROM outbox.pauses p
    WHERE p.aggregate_type IS NOT DISTINCT FROM aggregate_type AND p.subject IS NOT DISTINCT FROM subject;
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'pause_findings', NULL, '1.3.0');

-- ---- sql/install/relay/routes.sql

COMMENT ON COLUMN outbox.route_partitions.aggregate_type IS 'the type of the aggregate';
COMMENT ON COLUMN outbox.route_partitions.partition IS 'the partition''s number, from 0';
COMMENT ON COLUMN outbox.route_partitions.partitions IS 'the number of partitions of the route';
COMMENT ON COLUMN outbox.route_partitions.stream IS 'the stream of this partition';
COMMENT ON COLUMN outbox.route_partitions.subject_template IS 'the template, with the number in place of {partition}';
COMMENT ON COLUMN outbox.route_partitions.subjects IS 'the subjects that the stream takes if the relay creates it';
COMMENT ON COLUMN outbox.route_partitions.stream_config IS 'the stream_config of any route to this stream that has one';
COMMENT ON VIEW outbox.routes IS
'the routes that outbox.route() has created';
COMMENT ON COLUMN outbox.routes.aggregate_type IS 'the type whose events take this route';
COMMENT ON COLUMN outbox.routes.stream IS 'as given to outbox.route()';
COMMENT ON COLUMN outbox.routes.subject_template IS 'subject of the events that were enqueued without one';
COMMENT ON COLUMN outbox.routes.partitions IS 'over how many streams the aggregates are spread';
COMMENT ON COLUMN outbox.routes.streams IS 'the names of those streams';
COMMENT ON COLUMN outbox.routes.stream_config IS
'fields that replace those of outbox.stream_config when a stream is created';
COMMENT ON COLUMN outbox.routes.routed_by IS 'who called outbox.route()';
COMMENT ON COLUMN outbox.routes.routed_at IS 'when the route was made or last changed';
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
    IF NOT outbox.library_fits() THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'routes need the library of this version',
            DETAIL = format('The loaded library has version %s.', outbox.library_version()), HINT = 'Restart the server. See docs/upgrading.md.';
    END IF;
    -- An older snapshot would hide a route that collides with this one.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE feature_not_supported USING MESSAGE = 'routes can only be made at isolation level READ COMMITTED',
            DETAIL = 'A route is checked against all others.', HINT = 'Call outbox.route() in a transaction of its own.';
    END IF;
    wanted.subject_template := coalesce(subject_template,
        lower(stream COLLATE "C") || CASE WHEN partitions > 1 THEN '.{partition}' ELSE '' END || '.{aggregate_type}.{event_path}');
    PERFORM outbox.check_route(wanted);
    LOCK TABLE outbox.routing IN SHARE ROW EXCLUSIVE MODE;
    replaced := ARRAY(SELECT p FROM outbox.route_partitions p WHERE p.aggregate_type = aggregate_type);
    old_streams := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type;
    INSERT INTO outbox.routing SELECT wanted.*;
    PERFORM outbox.check_route_fits(wanted);
    PERFORM outbox.warn_of_old_streams(replaced);
    PERFORM outbox.warn_of_overtaking(aggregate_type, old_streams);
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.tell_relays();
    RETURN (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
END $$;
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
    PERFORM outbox.warn_of_overtaking(aggregate_type, old_streams);
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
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

CREATE FUNCTION outbox.stream_servers(OUT stream text, OUT minor_version integer)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_stream_servers'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'stream_servers' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.stream_servers() IS
'part of outbox.lint(): which nats-server answered for each stream: 9 for 2.9, 10 for 2.10, and 11 for all later ones';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'stream_servers', '1.4.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_details, require_unlimited_streams}'::name[]), '1.2.0';
CREATE OR REPLACE FUNCTION outbox.lint_streams(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    many_subjects CONSTANT bigint := 100000;
    has_events boolean;
BEGIN
    IF NOT outbox.library_fits() THEN
        RETURN;
    END IF;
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
         format('Set a limit: nats stream edit %s --max-age=7d. For a stream that the relay creates, set "max_age" or "max_bytes" in outbox.stream_config.',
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
CALL outbox.declare_reason('storage_nearly_full', 'warning', found_by => 'outbox.storage_findings',
    section => 'Storage nearly full', meaning => 'an account or a stream has used 80 % of its storage',
    remedy => 'Give the account''s streams a max_age or max_bytes, remove messages, or raise the limit.');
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

COMMENT ON FUNCTION outbox.claim IS
'hands this session events to publish, at most one for each aggregate. See docs/outside-relays.md';
COMMENT ON FUNCTION outbox.fail IS
'records that a claimed event could not be published, and returns false if this session has not claimed it.
The event is retried with back-off, and becomes a dead letter after outbox.max_attempts.

- `permanent` makes it a dead letter at once.
- `counts => false` says that the broker is at fault, so no attempt is used';
INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/relay/health.sql

CREATE FUNCTION outbox.relay_exit_error() RETURNS text
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_relay_exit_error'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'relay_exit_error' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.relay_exit_error() IS
'the error that has ended a relay of this database; null if none has, or another relay has started since';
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
    IF outbox.library_fits() THEN
        SELECT outbox.relay_exit_error() INTO exit_error
        FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) < workers;
        RETURN QUERY SELECT 'relay_failed', 'a relay was ended by: ' || exit_error, NULL WHERE exit_error IS NOT NULL;
    END IF;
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

CREATE FUNCTION outbox.stream_is_unchecked(stream text) RETURNS boolean
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_stream_is_unchecked'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'stream_is_unchecked' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.stream_is_unchecked(text) IS
'whether a relay tries in vain to check a stream for a loss; null if no relay has reported lately';
CREATE FUNCTION outbox.unchecked_streams(OUT stream text, OUT is_tried boolean)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY
            SELECT m.stream, u.unchecked IS TRUE
            FROM outbox.stream_mark m, outbox.stream_is_unchecked(m.stream) u (unchecked)
            WHERE u.unchecked IS NOT FALSE AND NOT m.absent;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.unchecked_streams() IS
'the streams that may have lost events unnoticed, and whether a relay is trying to check them';
CREATE FUNCTION outbox.check_trouble(child integer) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    unchecked record;
    has_events boolean;
BEGIN
    FOR unchecked IN SELECT * FROM outbox.unchecked_streams() u ORDER BY u.stream LOOP
        -- The events of a former stream may have lived on in any other one. Those of outside relays name no stream.
        EXECUTE format('SELECT EXISTS (SELECT FROM outbox.ledger_%s g WHERE g.stream = ANY ($1))', child)
        INTO has_events USING unchecked.stream || ARRAY(SELECT f.stream FROM outbox.former_marks f);
        IF has_events THEN
            RETURN format(CASE WHEN unchecked.is_tried THEN 'the relay cannot check stream %s for lost events'
                               ELSE 'a relay has yet to check stream %s for lost events' END, unchecked.stream);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION outbox.check_trouble(integer) IS
'which unchecked stream keeps retention from removing a range; null: none';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_is_unchecked, unchecked_streams, check_trouble}'::name[]), '1.4.0';

-- ---- sql/install/retention/ranges.sql

CREATE OR REPLACE FUNCTION outbox.ranges(
    OUT child integer, OUT generation bigint, OUT opened_at timestamptz, OUT closed_at timestamptz, OUT oldest timestamptz,
    OUT newest timestamptz, OUT bytes bigint, OUT kept_because text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    r record;
BEGIN
    FOR r IN SELECT g.*, c.before, least(c.dead_before, c.before) AS dead_before
             FROM (SELECT t.child, t.generation, t.opened_at, t.closed_at FROM outbox.ring t
                   UNION ALL SELECT 0, 1, NULL, NULL WHERE NOT EXISTS (SELECT FROM outbox.ring)) g, outbox.retention_cutoffs() c
             ORDER BY g.generation LOOP
        child := r.child; generation := r.generation; opened_at := r.opened_at; closed_at := r.closed_at;
        EXECUTE format('SELECT (SELECT created_at FROM outbox.log_%1$s ORDER BY position LIMIT 1),
            pg_total_relation_size(''outbox.log_%1$s'') + pg_total_relation_size(''outbox.ledger_%1$s'')', child) INTO oldest, bytes;
        SELECT s.newest,
               coalesce(s.reason, outbox.range_trouble(child), outbox.check_trouble(child), 'it is due for removal')
        INTO newest, kept_because
        FROM outbox.range_survey(child, r.before, r.dead_before, 10000) s;
        PERFORM outbox.require_complete(child);
        RETURN NEXT;
    END LOOP;
END $$;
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
                   'Let the relay reach the stream, and watch the free disk space until then.'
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
                   CASE WHEN num_nonnulls(v.reason, t.trouble) = 0 THEN 'SELECT * FROM outbox.purge();' END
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
CREATE OR REPLACE FUNCTION outbox.purge(
    older_than interval DEFAULT NULL, before timestamptz DEFAULT NULL, dry_run boolean DEFAULT false,
    OUT action text, OUT child integer, OUT events bigint, OUT bytes bigint, OUT carried_over bigint, OUT first_position bigint,
    OUT last_position bigint, OUT oldest timestamptz, OUT newest timestamptz, OUT reason text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    cutoffs record;
    marked bigint;
    held oid[];
    unchecked text;
    r record;
BEGIN
    cutoffs := outbox.retention_cutoffs();
    IF num_nonnulls(older_than, before) = 2 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'older_than and before exclude each other';
    END IF;
    IF older_than < '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'older_than must not be negative';
    END IF;
    IF before > clock_timestamp() THEN
        RAISE invalid_parameter_value USING MESSAGE = 'before must not be in the future';
    END IF;
    IF dry_run IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'dry_run must not be null';
    END IF;
    before := CASE WHEN before IS NOT NULL THEN outbox.steady_time(before) ELSE coalesce(outbox.steady_time() - older_than, cutoffs.before) END;
    IF before IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'outbox.retention is off, so outbox.purge() needs a time',
            HINT = 'Give older_than or before.';
    END IF;
    IF NOT dry_run THEN
        IF current_setting('transaction_isolation') <> 'read committed' THEN
            RAISE feature_not_supported USING MESSAGE = 'events can only be purged at isolation level READ COMMITTED',
                HINT = 'A preview (dry_run => true) is possible.';
        END IF;
        held := ARRAY(SELECT l.relation FROM pg_locks l WHERE l.pid = pg_backend_pid() AND l.mode = 'AccessShareLock');
        marked := outbox.run_cleaner(before);
    END IF;
    SELECT string_agg(u.stream, ', ' ORDER BY u.stream) INTO unchecked
    FROM outbox.unchecked_streams() u
    WHERE u.is_tried AND EXISTS (SELECT FROM outbox.purges p WHERE p.run = marked);
    IF unchecked IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = format('events were removed while the relay cannot check stream %s', unchecked),
            DETAIL = 'If a stream has lost them, outbox.verify() cannot repair them any more.',
            HINT = 'See docs/retention.md, "While NATS is down".';
    END IF;
    FOR r IN SELECT p.* FROM outbox.purges p WHERE p.run = marked ORDER BY p.generation LOOP
        action := 'removed'; child := r.child; events := r.events; bytes := r.bytes; carried_over := r.carried_over;
        first_position := r.first_position; last_position := r.last_position; oldest := r.oldest; newest := r.newest;
        RETURN NEXT;
    END LOOP;
    FOR r IN SELECT g.child AS number, s.kept, s.reason AS why, f.*
             FROM (SELECT t.child::integer, t.generation FROM outbox.ring t
                   UNION ALL SELECT 0, 1 WHERE NOT EXISTS (SELECT FROM outbox.ring)) g,
                  outbox.range_survey(g.child, before, least(cutoffs.dead_before, before), 10000, dry_run) s,
                  outbox.range_figures(g.child) f
             WHERE f.events > 0 ORDER BY g.generation LOOP
        action := CASE WHEN dry_run AND r.why IS NULL THEN 'would be removed' ELSE 'kept' END;
        child := r.number; bytes := r.bytes; first_position := r.first_position; last_position := r.last_position;
        oldest := r.oldest; newest := r.newest;
        carried_over := CASE WHEN r.why IS NULL AND dry_run THEN r.kept END;
        events := r.events - coalesce(carried_over, 0);
        reason := CASE WHEN r.why IS NOT NULL OR dry_run THEN r.why
            WHEN ('outbox.log_' || child)::regclass = ANY (held)
                THEN 'this transaction has read it: call outbox.purge() in a transaction of its own'
            ELSE coalesce(outbox.range_trouble(child), 'it was in use or has changed just now: try again') END;
        RETURN NEXT;
    END LOOP;
    -- Only a preview can have a snapshot from before its locks.
    PERFORM outbox.require_complete() WHERE dry_run;
END $$;
COMMENT ON FUNCTION outbox.purge IS
'removes the ranges whose events were all published long enough ago. The default age is outbox.retention.
It returns a row for each range, with the reason if the range is kept';
CALL outbox.fix_settings('outbox.purge');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'purges');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'purges', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'purge');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'run_cleaner');

-- ---- sql/update/1.4.0/archive_lookups.sql

-- Whether ClickHouse has refused to look up the rows of a range.
ALTER TABLE outbox.archives ADD COLUMN lookup_denied boolean NOT NULL DEFAULT false;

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
CREATE FUNCTION outbox.lint_archive(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'setting outbox.archive_url', 'has a user who was not allowed to look up the last archived range',
           'Retention removes events without checking that ClickHouse has stored them.',
           'In ClickHouse, grant that user SELECT on the table.', 'warning'
    WHERE current_setting('outbox.archive_url', true) <> ''
      AND (SELECT a.lookup_denied FROM outbox.archives a WHERE a.kind = 'u' AND a.events > 0 ORDER BY a.id DESC LIMIT 1)
$$;
COMMENT ON FUNCTION outbox.lint_archive() IS 'part of outbox.lint(): an archive whose rows cannot be looked up';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{archives, archive_troubles, range_changes, archive_plan, archive_trouble}'::name[]);
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'archive_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_archive', NULL, '1.4.0');

-- ---- sql/update/1.4.0/replay.sql

-- What a replay has left out, and what it says about its target.
ALTER TABLE outbox.replay_job
    ADD COLUMN not_due bigint NOT NULL DEFAULT 0,
    ADD COLUMN note text;

-- ---- sql/install/replay/jobs.sql

CREATE OR REPLACE FUNCTION outbox.replay_resume(batch_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    job outbox.replay_job;
BEGIN
    PERFORM outbox.require_armed(), outbox.require_lease(is_deferrable => true);
    IF EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id = batch_id AND j.source = 'verify') THEN
        RAISE NOTICE USING MESSAGE = 'a verify cannot be resumed',
            DETAIL = 'What it has found may no longer be true.', HINT = 'Call outbox.verify() again.';
        RETURN false;
    END IF;
    UPDATE outbox.replay_job j SET state = 'queued', finished_at = NULL
    WHERE j.batch_id = batch_id AND j.state IN ('stopped', 'cancelled') RETURNING j.* INTO job;
    IF NOT FOUND THEN
        PERFORM outbox.require_replay(batch_id);
        RETURN false;
    END IF;
    RAISE NOTICE USING MESSAGE = format('the replay continues after position %s', job.position_reached),
        DETAIL = format('%s later events are already stored, and are sent again with the same Nats-Msg-Id; outbox.replays counts them as repeated.', job.ahead);
    PERFORM outbox.tell_replayers();
    RETURN true;
END $$;
CREATE OR REPLACE VIEW outbox.replays AS
SELECT j.batch_id, j.state, j.requested_by, j.requested_at, j.source,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user)
            THEN CASE j.source WHEN 'clickhouse' THEN pg_catalog.regexp_replace(j.source_text, '//.*@', '//***@') ELSE j.source_text END END AS source_text,
       j.subject, j.event_type, j.aggregate_type, j.aggregate_id,
       nullif(j.from_time, '-infinity') AS from_time, nullif(j.to_time, 'infinity') AS to_time, j.from_position, j.to_position,
       pg_catalog.regexp_replace(j.target_url, '//[^,]*@', '//***@', 'g') AS target_url,
       coalesce(j.target_stream, CASE WHEN NOT EXISTS (SELECT FROM outbox.routing) THEN pg_catalog.current_setting('outbox.stream') END) AS target_stream, j.target_prefix, j.rate,
       j.total, j.done, j.repeated, j.runs, j.position_reached, j.time_reached,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user) THEN j.last_error
            ELSE outbox.without_source_text(j.last_error) END AS last_error,
       j.started_at, j.updated_at, j.finished_at, j.not_due, j.note
FROM outbox.replay_job j;
COMMENT ON VIEW outbox.replays IS
'one row for each replay';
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
    asked outbox.replay_job;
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
    job.batch_id := gen_random_uuid();
    job.requested_by := session_user;
    job.requested_at := clock_timestamp();
    job.source := CASE WHEN query IS NOT NULL THEN 'query' WHEN archive IS NOT NULL THEN 'archive' WHEN clickhouse IS NOT NULL THEN 'clickhouse' ELSE 'log' END;
    job.source_text := coalesce(query, archive, clickhouse);
    job.subject := subject; job.event_type := event_type; job.aggregate_type := aggregate_type; job.aggregate_id := aggregate_id;
    job.from_time := coalesce(from_time, '-infinity'); job.to_time := coalesce(to_time, 'infinity');
    job.from_position := coalesce(from_position, 1); job.to_position := coalesce(to_position, 9223372036854775807);
    job.has_start := from_position IS NOT NULL OR job.from_time > '-infinity';
    job.target_url := target_url; job.target_stream := target_stream; job.target_prefix := target_prefix; job.rate := rate;
    job.state := 'queued'; job.done := 0; job.run_done := 0; job.repeated := 0; job.ahead := 0; job.runs := 0; job.position_reached := 0;
    job.not_due := 0;
    PERFORM outbox.check_replay(job, caller);
    PERFORM outbox.check_filter(subject);
    PERFORM outbox.require_lease(is_deferrable => true) WHERE has_target AND dry_run IS NOT TRUE;
    -- Midnight is on a quarter of an hour in every time zone.
    IF from_time = to_time AND isfinite(to_time) AND extract(epoch FROM to_time) % 900 = 0 THEN
        RAISE WARNING USING MESSAGE = 'the time range of the replay is a single instant',
            HINT = 'A date alone is its midnight. For a whole day, give the next day as to_time.';
    END IF;
    IF job.source = 'log' THEN
        asked := job;
        -- The functions below use their caller's snapshot, which must be taken after the locks.
        -- These also keep every range until the transaction ends.
        PERFORM FROM outbox.log WHERE (SELECT outbox.snapshot_is_complete()) LIMIT 1;
        SELECT p.from_position, p.to_position INTO job.from_position, job.to_position
        FROM outbox.positions_between(job.from_position, job.to_position, job.from_time, job.to_time) p;
        PERFORM outbox.report_removed(asked, NOT has_target OR dry_run IS TRUE);
        PERFORM outbox.check_takeovers(from_position, to_position, from_time, to_time, job.has_start,
                                       only_warn => NOT has_target OR dry_run IS TRUE);
        SELECT coalesce(array_agg(r.generation), '{1}') INTO job.ranges FROM outbox.ring r;
    ELSIF job.source <> 'query' THEN
        PERFORM outbox.report_unarchived(job, NOT has_target OR dry_run IS TRUE);
        PERFORM outbox.report_undated_copy(job.from_time, job.to_time);
        -- The other sidecars may have written to this archive too.
        PERFORM outbox.check_takeovers(from_position, to_position, from_time, to_time, true, only_warn => true);
    END IF;
    IF NOT has_target OR dry_run THEN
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
COMMENT ON FUNCTION outbox.replay IS
'sends again the published events that match all given arguments. A background worker starts the job at commit.
See docs/replay.md.

- `dry_run` only counts, and returns one row for the total and one for each event type.

A call without `target_stream`, `target_prefix` or `target_url` is a dry run too. If the database has routes,
`dry_run => false` overrides that';
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'replay');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subject_matches, subject_of, replay_query, replay_survey, check_replay, is_nats_url,
             is_clickhouse_url, positions_between, report_removed, replay_for}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'SELECT', 'sent_payloads', '1.3.0'), ('owner', 'ALL', 'report_unarchived', '1.3.0');

-- ---- sql/update/1.4.0/stream_mark.sql

-- The relay's next look at each stream fills this column.
ALTER TABLE outbox.stream_mark ADD COLUMN had_consumers boolean;

-- ---- sql/install/verify/stream_losses.sql

CREATE TABLE outbox.stream_first_look (
    stream        text   NOT NULL,
    created_ns    bigint NOT NULL,
    had_consumers boolean
);
ALTER TABLE outbox.stream_first_look REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.stream_first_look IS 'what relays have seen of the interest streams that have no mark yet';
CREATE FUNCTION outbox.log_is_in_use() RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_sequence_last_value('outbox.position') IS NOT NULL AND outbox.not_armed_because() IS NULL
$$;
COMMENT ON FUNCTION outbox.log_is_in_use() IS 'whether this database is armed and has had an event';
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
CREATE OR REPLACE FUNCTION outbox.load_mark(
    stream text, with_ledger boolean, OUT life bigint, OUT sequence bigint, OUT named_sequence bigint, OUT named_id text,
    OUT witness_sequence bigint, OUT witness_ns bigint, OUT created_ns bigint, OUT refilled bigint, OUT highest bigint, OUT absent bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT coalesce(m.life, 0), coalesce(m.sequence, 0), coalesce(m.named_sequence, 0), coalesce(m.named_id, ''), coalesce(m.witness_sequence, 0),
           coalesce(m.witness_ns, 0), coalesce(m.created_ns, 0), (m.refilled IS TRUE)::integer, (m.absent IS TRUE)::integer
    INTO life, sequence, named_sequence, named_id, witness_sequence, witness_ns, created_ns, refilled, absent
    FROM (SELECT) one LEFT JOIN outbox.stream_mark m ON m.stream = stream;
    IF NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.stream = stream) THEN
        SELECT coalesce(max(f.created_ns), 0) INTO created_ns FROM outbox.stream_first_look f WHERE f.stream = stream;
    END IF;
    highest := sequence;
    -- A restore brings the ledger before the marks.
    IF with_ledger AND outbox.log_is_in_use() THEN
        EXECUTE 'SELECT greatest($1, max(g.stream_sequence)) FROM outbox.ledger g WHERE g.bucket >= $2 AND g.stream = $3 AND g.stream_life = $4'
        INTO highest USING sequence, (SELECT coalesce(max(w.position), 0) / 1024 FROM outbox.watermark w), stream, life;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.save_mark(
    stream text, life bigint, sequence bigint, named_sequence bigint, named_id text, witness_sequence bigint, witness_ns bigint, created_ns bigint,
    followed_refill boolean, loss text, was_absent boolean, absent boolean)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.stream = stream) THEN
        -- A sidecar hands its marks on to its successor, also before the first event.
        IF sequence = 0 AND loss = '' AND NOT outbox.log_is_in_use() AND NOT EXISTS (TABLE outbox.bridge_source) THEN
            UPDATE outbox.stream_first_look f SET created_ns = created_ns WHERE f.stream = stream;
            IF NOT FOUND THEN
                INSERT INTO outbox.stream_first_look VALUES (stream, created_ns);
            END IF;
            RETURN true;
        END IF;
        WITH seen AS (DELETE FROM outbox.stream_first_look f WHERE f.stream = stream RETURNING f.had_consumers)
        INSERT INTO outbox.stream_mark (stream, life, had_consumers)
        SELECT stream, life, bool_or(s.had_consumers) FROM seen s
        ON CONFLICT DO NOTHING;
    END IF;
    IF loss <> '' THEN
        UPDATE outbox.stream_mark m SET life = life + 1, sequence = 0, named_sequence = 0, witness_sequence = 0, absent = false WHERE m.stream = stream AND m.life = life;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
        -- The log itself could be locked, and a relay must not wait for that.
        INSERT INTO outbox.stream_loss (stream, life, evidence, to_position) VALUES (stream, life, loss, coalesce(pg_sequence_last_value('outbox.position'), 0))
        -- A sidecar may have taken over a loss with this number.
        ON CONFLICT ON CONSTRAINT stream_loss_pkey DO UPDATE SET to_position = excluded.to_position, runs = '{}';
        life := life + 1;
    END IF;
    -- Another relay may know more.
    UPDATE outbox.stream_mark m SET sequence = greatest(m.sequence, sequence), refilled = m.refilled AND NOT followed_refill,
        absent = CASE WHEN absent <> was_absent THEN absent ELSE m.absent END,
        absent_since = CASE WHEN absent AND NOT m.absent THEN clock_timestamp() ELSE m.absent_since END,
        to_position = CASE WHEN sequence > m.sequence OR absent AND NOT m.absent
                           THEN pg_sequence_last_value('outbox.position') ELSE m.to_position END,
        named_sequence = greatest(m.named_sequence, named_sequence), named_id = CASE WHEN named_sequence > m.named_sequence THEN named_id ELSE m.named_id END,
        witness_sequence = greatest(m.witness_sequence, witness_sequence),
        witness_ns = CASE WHEN witness_sequence > m.witness_sequence THEN witness_ns ELSE m.witness_ns END,
        created_ns = CASE WHEN witness_sequence >= m.witness_sequence THEN created_ns ELSE m.created_ns END
    WHERE m.stream = stream AND m.life = life;
    RETURN FOUND;
END $$;
CREATE OR REPLACE FUNCTION outbox.forget_loss(stream text) RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    was_absent boolean;
BEGIN
    IF stream IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'stream must not be null', DETAIL = 'Losses are forgotten for one stream at a time.',
            HINT = 'outbox.stream_losses lists the streams.';
    END IF;
    PERFORM outbox.require_lease(is_deferrable => true);
    was_absent := outbox.end_absence(stream);
    DELETE FROM outbox.stream_loss l WHERE l.stream = stream;
    IF NOT FOUND AND NOT was_absent THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RAISE LOG USING MESSAGE = format('the loss of stream "%s" in database "%s" is forgotten, by "%s"', stream, current_database(), session_user);
    RETURN true;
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

-- ---- sql/install/verify/verify.sql

COMMENT ON TABLE outbox.verify_runs IS
'the last 100 calls of outbox.verify(), with one row for each stream';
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
CREATE OR REPLACE FUNCTION outbox.verify(
    from_time timestamptz DEFAULT NULL, to_time timestamptz DEFAULT NULL, from_position bigint DEFAULT NULL, to_position bigint DEFAULT NULL,
    INOUT stream text DEFAULT NULL, repair boolean DEFAULT false,
    OUT checked bigint, OUT missing bigint, OUT expired bigint, OUT unverifiable bigint, OUT duplicated bigint, OUT out_of_order bigint, OUT repaired bigint)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    run uuid;
    removed text;
    unchecked text;
    unpublished numeric;
    unrepaired numeric;
BEGIN
    PERFORM outbox.check_verify(from_time, to_time, from_position, to_position, stream);
    PERFORM outbox.require_lease();
    -- The run may end the loss, so this comes first.
    SELECT outbox.removed_events(max(l.to_position)) INTO unchecked
    FROM (SELECT s.stream, s.to_position FROM outbox.stream_losses s
          UNION ALL SELECT m.stream, m.to_position FROM outbox.stream_mark m WHERE m.absent) l
    WHERE l.stream = coalesce(stream, l.stream);
    PERFORM outbox.check_takeovers(from_position, to_position, from_time, to_time,
                                   has_start => num_nonnulls(from_position, from_time) > 0);
    run := outbox.verify_in_worker(from_time, to_time, from_position, to_position, stream, repair IS TRUE);
    IF from_time IS NOT NULL OR from_position IS NOT NULL THEN
        removed := outbox.removed_between(coalesce(from_position, 1), coalesce(to_position, 9223372036854775807), coalesce(from_time, '-infinity'), coalesce(to_time, 'infinity'));
    END IF;
    IF removed IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = removed, DETAIL = 'Only the events that the log still has were checked.', HINT = 'Replay older ones from the archive. See docs/recovery.md.';
    END IF;
    IF unchecked IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = unchecked,
            DETAIL = 'A stream with a loss may have had them. They were neither checked nor sent again.',
            HINT = 'See docs/recovery.md, "Events that the log no longer has".';
    END IF;
    SELECT sum(r.unpublished), sum(r.missing - r.repaired) INTO unpublished, unrepaired
    FROM outbox.verify_runs r WHERE r.batch_id = run;
    IF repair AND unrepaired > 0 THEN
        RAISE WARNING USING MESSAGE = format('missing events that were not repaired: %s', unrepaired),
            DETAIL = 'outbox.verify_findings has the reason for each.',
            HINT = 'Remove the cause and repair again, or send them with outbox.replay(). '
                   'To accept a loss, call outbox.forget_loss().';
    END IF;
    IF unpublished > 0 THEN
        RAISE NOTICE USING MESSAGE = format('events that are not published were not checked: %s', unpublished), DETAIL = 'They are pending, dead or discarded.';
    END IF;
    RETURN QUERY SELECT r.stream, r.checked, r.missing, r.expired, r.unverifiable, r.duplicated, r.out_of_order, r.repaired
                 FROM outbox.verify_runs r WHERE r.batch_id = run ORDER BY r.stream COLLATE "C";
END $$;
COMMENT ON FUNCTION outbox.verify IS
'reads the streams, compares them with the published events of the log, and returns one row for each stream.
See docs/verify.md';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{verify_finding, verify_begin, verify_in_worker, check_verify}'::name[]), '1.1.0';

-- ---- sql/install/capture/locks.sql

CREATE FUNCTION outbox.count_giving_way(query text) RETURNS bigint
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_count_giving_way'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'count_giving_way' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.count_giving_way(text) IS
'part of outbox.adopt(): runs a query as the caller and returns its count, and makes nobody else the victim of a deadlock';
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
        EXIT WHEN NOT EXISTS (SELECT FROM outbox.rule_triggers t WHERE t.kind = $2 AND t.id = rule_id);
    END LOOP;

    -- It goes by way of the table, where the library of an earlier release finds it until the server is restarted.
    EXECUTE format('INSERT INTO outbox.%I OVERRIDING SYSTEM VALUE SELECT (jsonb_populate_record(NULL::outbox.%1$I, $1)).*', kind || '_settings')
        USING settings || jsonb_build_object('id', rule_id, 'target', target::oid, 'name', name);
    PERFORM outbox.rule_complete();
    PERFORM outbox.rule_carry(target);
    PERFORM outbox.rule_write(r.carrier, r.id, r.definition || jsonb_build_object(
                'except_columns', (r.definition -> 'except_columns') || former, 'former_names', former))
    FROM outbox.rules r
    WHERE r.kind = $2 AND r.target = $3 AND r.id = rule_id AND r.definition ? 'except_columns' AND former IS NOT NULL;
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
    RETURN 0;
END $$;
ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{rule_rename_column, follow_ddl}'::name[]);

-- ---- sql/install/capture/conditions.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{is_unconfined, confine_condition, unconfined_conditions, confine_conditions}'::name[]);

-- ---- sql/install/capture/projections.sql

CREATE FUNCTION outbox.projection_is_closed(function oid, target oid)
RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH used (class, object) AS (
        SELECT d.refclassid, d.refobjid FROM pg_depend d WHERE d.classid = 'pg_proc'::regclass AND d.objid = $1
        UNION
        SELECT 'pg_type'::regclass, a.atttypid FROM pg_attribute a WHERE a.attrelid = $2 AND NOT a.attisdropped),
    harmless (class, object) AS (
        SELECT 'pg_class'::regclass::oid, $2
        UNION ALL
        SELECT 'pg_type'::regclass, unnest(ARRAY[t.oid, t.typarray]) FROM pg_type t
        WHERE t.typrelid = $2 OR t.typtype = 'e' AND NOT EXISTS (
            SELECT FROM pg_cast c WHERE c.castsource = t.oid AND c.casttarget = 'json'::regtype))
    SELECT CASE
        -- A range table entry of kind 0 is a table or a view, which can have policies and triggers.
        WHEN p.prosqlbody IS NULL OR p.prosqlbody::text ~ ':rtekind 0 ' THEN false
        -- These built-in functions take a query or a table's name as text.
        WHEN pg_get_function_sqlbody(p.oid) ~ '(_to_xml[a-z_]*|ts_stat|ts_rewrite)[(]' THEN false
        ELSE NOT EXISTS (SELECT FROM (TABLE used EXCEPT TABLE harmless) u, pg_identify_object(u.class, u.object, 0) o
                         WHERE o.schema <> 'pg_catalog') END
    FROM pg_proc p WHERE p.oid = $1
$$;
COMMENT ON FUNCTION outbox.projection_is_closed(oid, oid) IS
'whether a projection uses only its row and pg_catalog, so that no temporary object can reach it';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'projection_is_closed', NULL, '1.4.0');

-- ---- sql/install/capture/capture.sql

CREATE FUNCTION outbox.capture_check_condition(target regclass, trigger_name text, settings jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given  jsonb := jsonb_strip_nulls(settings);
    unseen text;
BEGIN
    -- With any of these, an update counts even if its event has not changed.
    IF given ?| '{changed_columns, projection}' OR given @> '{"unchanged_updates": true}'
       OR given -> 'columns' = '[]' THEN
        RETURN;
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
    IF unseen IS NOT NULL THEN
        RAISE WARNING 'the condition uses columns that the event does not carry: %', unseen
            USING DETAIL = 'An update that changes only these columns creates no event, even if it meets the condition.',
                  HINT = 'To get its event, give unchanged_updates => true. Or name the columns that count in changed.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.capture_check_condition(regclass, text, jsonb) IS
'part of outbox.capture(): warns if an update can meet the condition and create no event';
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
    PERFORM outbox.capture_check_condition(
        target, pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), 'update'), settings);
END $$;
COMMENT ON FUNCTION outbox.capture IS
'turns changes of a table''s rows into events, by triggers. See docs/capture.md.

- `aggregate_type` and `aggregate_id` default to the table''s name and the columns of its primary key.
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
- `on_drift` decides whether writes raise a `warning` or an `error` after a named column or the projection was dropped,
  and if the value of a column is not a valid subject or header.
- `name` identifies the capture, and a second call with the same name replaces it. Captures with different names fire in the order of their creation';
CALL outbox.fix_settings('outbox.capture');
COMMENT ON FUNCTION outbox.uncapture(regclass, text) IS
'ends a capture and drops its triggers. Returns false if there was none';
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
       CASE WHEN s.fail_on_drift THEN 'error' ELSE 'warning' END AS on_drift, s.replicated,
       outbox.rule_state('capture', r.id, r.target, 1 + pg_catalog.num_nonnulls(s.insert_event, s.update_event, s.delete_event)
                                                      + CASE c.relkind WHEN 'p' THEN 1 ELSE 0 END) AS state, r.id
FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target,
     pg_catalog.jsonb_populate_record(NULL::outbox.capture_settings, r.definition) s
WHERE r.kind = 'capture' AND ((SELECT outbox.may_read_all('captures')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE'))
OFFSET 0;
COMMENT ON VIEW outbox.captures IS
'the captures. A producer sees those of its own tables';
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

COMMENT ON FUNCTION outbox.guard IS
'refuses transactions that change the table without enqueuing an event (SQLSTATE 23000). A second call replaces
the first. See docs/capture.md.

- `aggregate_type` and `aggregate_id` work as for outbox.capture(). If a key column is dropped, any event is accepted.
- `event => ''any''` accepts an event of any aggregate.
- `on_missing => ''warning''` warns instead of failing.
- `exempt_roles` exempts these roles and their members.

Updates that change nothing, replicated rows and sessions with `outbox.guard = off` need no event. A change that a capture''s condition skips still needs one.
An update of the key needs an event for the old or the new aggregate, and for both if the row changes partitions. TRUNCATE needs an event with the id `*`';
CALL outbox.fix_settings('outbox.guard');
COMMENT ON FUNCTION outbox.unguard(regclass) IS
'ends a guard and drops its triggers. Returns false if there was none';
COMMENT ON VIEW outbox.guards IS
'the guarded tables. A producer sees its own';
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
COMMENT ON PROCEDURE outbox.backfill IS
'enqueues an event for each existing row of a captured table, and commits each batch. The table''s owner runs it with
`CALL`, outside a transaction block. See docs/capture.md.

- `name` is the capture that gives the events their aggregate, payload, subject and headers.
- `event_type` defaults to `<aggregate_type>.snapshot`. The events have the priority -10.
- `condition` is a WHERE clause for the table. It runs with the caller''s rights and `search_path`, under the fixed
  settings of captures. The whole table is read in any case. It is required if the capture has a condition.
  It is computed for each row, so write `EXISTS` instead of `IN` with a large subquery.
- `batch_size` is the largest number of rows in a batch. A batch also ends after 100 ms.
- `rate` is the largest number of events per second. The backfill also reads new rows ahead of it, so a rate below
  that of the inserts may keep it from ending.

It waits while more than 5,000 events are due, or five times `batch_size` if that is more. It also waits while they
exceed (`outbox.max_pending` minus the scheduled events) / 4. Notices report the progress.

It fails if the database is not armed, or if row-level security applies to the caller. While it waits for locks, a
cancel may have to be repeated: PostgreSQL drops a cancel or a `statement_timeout` that arrives together with a lock
timeout. A row can be missed if its unique key changes meanwhile and the capture makes no event of that change.

A call continues the unfinished backfill that has the same `target`, `name`, `event_type` and `condition`. Two such
calls at once share the work. A backfill starts over after it is done, after outbox.capture() has replaced the capture,
after a change of the key, after outbox.reset(), and in a database that was restored from a dump';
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

CALL outbox.declare_reason('capture_broken', 'critical', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a capture creates no events, or wrong ones',
    remedy => 'See outbox.lint().');
CALL outbox.declare_reason('guard_broken', 'warning', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a guard no longer checks its table',
    remedy => 'See outbox.lint().');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_rules');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'rule_findings');

-- ---- sql/install/capture/lint.sql

CREATE FUNCTION outbox.lint_copies(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    WITH captures AS (
        SELECT c.captured, c.name, c.aggregate_type, c.aggregate_id, c.changed,
               c.insert_event, c.update_event, c.delete_event,
               jsonb_strip_nulls(jsonb_build_object(
                   'subject_column', c.subject_column, 'header_columns', c.header_columns,
                   'version_column', c.version_column, 'dataschema', c.dataschema, 'truncate_event', c.truncate_event,
                   'old_values', nullif(c.old_values, false), 'replicated', nullif(c.replicated, false),
                   'unchanged_updates', nullif(c.unchanged_updates, false), 'on_drift', nullif(c.on_drift, 'warning'),
                   'on_key_change', nullif(c.on_key_change, 'split'))) AS options,
               num_nulls(c.insert_event, c.update_event, c.delete_event) = 0 AS has_all_operations,
               c.columns IS NULL AND c.except_columns IS NULL AS has_all_columns,
               -- Printing the condition would wait for a lock on the captured table.
               EXISTS (SELECT FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid
                       WHERE t.kind = 'capture' AND t.id = c.id AND t.target = c.captured
                         AND g.tgqual IS NOT NULL) AS has_condition,
               ARRAY(SELECT a.attname FROM pg_attribute a
                     WHERE a.attrelid = c.captured AND a.attnum > 0 AND NOT a.attisdropped
                       AND (a.attname = ANY (c.columns) AND a.attname <> ALL (c.except_columns)) IS NOT FALSE
                     ORDER BY a.attnum) AS payload
        FROM outbox.captures c
        WHERE c.projection IS NULL),
    copies AS (
        SELECT c.captured, c.aggregate_type, c.aggregate_id, c.payload FROM captures c
        WHERE c.has_all_operations AND NOT c.has_condition
        UNION
        SELECT c.captured, c.aggregate_type, c.aggregate_id, c.payload FROM captures c
        WHERE NOT c.has_condition AND c.changed IS NULL
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id, c.payload
        HAVING count(c.insert_event) > 0 AND count(c.update_event) > 0 AND count(c.delete_event) > 0),
    uncorrected AS (
        SELECT * FROM captures c
        WHERE NOT EXISTS (SELECT FROM copies w
                          WHERE w.captured = c.captured AND w.aggregate_type = c.aggregate_type
                            AND w.aggregate_id = c.aggregate_id AND w.payload @> c.payload)),
    -- The new capture publishes the columns that any of the old ones does, and takes each option from one of them.
    arguments AS (
        SELECT c.captured, c.aggregate_type, c.aggregate_id, o.key, min(o.value) AS value
        FROM uncorrected c, jsonb_each_text(c.options || jsonb_build_object('name', c.name)) o
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id, o.key
        UNION ALL
        SELECT c.captured, c.aggregate_type, c.aggregate_id, 'columns',
               array_remove(array_agg(DISTINCT p.name), NULL)::text
        FROM uncorrected c LEFT JOIN LATERAL unnest(c.payload) p (name) ON true
        GROUP BY c.captured, c.aggregate_type, c.aggregate_id
        HAVING NOT bool_or(c.has_all_columns))
    SELECT f.captured::text,
           'has AFTER triggers, and captures that are no whole copy: '
               || string_agg(format('"%s"', f.name), ', ' ORDER BY f.name),
           'They get no corrections. If a trigger changes the table, a row''s last event can show an earlier state.',
           CASE WHEN (f.captured, f.aggregate_type, f.aggregate_id)
                     IN (SELECT w.captured, w.aggregate_type, w.aggregate_id FROM copies w)
           THEN 'Business events need nothing. If a consumer keeps a copy from these captures, add their columns to '
                'the table''s whole copy, and let it read that.'
           ELSE format(
                  'Business events need nothing. If a consumer keeps a copy from these captures, replace them with one '
                  'that has no filter and the default event types. Omit uncapture() for those of business events: '
                  'SELECT %s, outbox.capture(%L, %L, %L, %s);',
                  string_agg(format('outbox.uncapture(%L, %L)', f.captured, f.name), ', ' ORDER BY f.name),
                  f.captured, f.aggregate_type, f.aggregate_id,
                  (SELECT string_agg(format('%s => %L', a.key, a.value), ', ' ORDER BY a.key) FROM arguments a
                   WHERE a.captured = f.captured AND a.aggregate_type = f.aggregate_type
                     AND a.aggregate_id = f.aggregate_id))
           END,
           'info'
    FROM uncorrected f
    -- The low two bits of tgtype are ROW and BEFORE.
    WHERE EXISTS (SELECT FROM outbox.rule_tables(f.captured) t (relid) JOIN pg_trigger g ON g.tgrelid = t.relid
                  WHERE g.tgtype & 3 = 1 AND NOT g.tgisinternal AND NOT starts_with(g.tgname, 'outbox_'))
    GROUP BY f.captured, f.aggregate_type, f.aggregate_id;
END $$;
COMMENT ON FUNCTION outbox.lint_copies() IS
'part of outbox.lint(): captures that get no corrections, on tables whose triggers may need them';
CREATE FUNCTION outbox.lint_projections(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT c.captured::text, format('capture "%s" has the VOLATILE projection %s', c.name, c.projection),
           'It runs under the lock of the row''s aggregate, so even a write without an event can wait or deadlock.',
           format('If it has no side effects: ALTER FUNCTION %s STABLE;', p.oid::regprocedure), 'info'
    FROM outbox.captures c JOIN pg_class t ON t.oid = c.captured
         JOIN pg_proc p ON p.pronargs = 3 AND p.proargtypes[0] = 'text'::regtype
                       AND p.proargtypes[1] = t.reltype AND p.proargtypes[2] = t.reltype
         JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE format('%I.%I', n.nspname, p.proname) = c.projection AND p.provolatile = 'v';
END $$;
COMMENT ON FUNCTION outbox.lint_projections() IS 'part of outbox.lint(): projections that make writers wait';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lint_copies, lint_projections}'::name[]), '1.4.0';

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

COMMENT ON FUNCTION outbox.inbox_accept_version(text, uuid, text, text, bigint, boolean) IS
'works like outbox.inbox_accept(), and also compares the aggregate''s version with the last one that was accepted.
Returns new, duplicate, or stale for an older version.

- `dense` requires versions that start at 0 or 1 and have no gaps. If an earlier version is missing, the call returns
  gap and records nothing. See outbox.inbox_set_version()';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_forget');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{inbox, inbox_version, inbox_consumer, note_inbox, check_inbox_arguments}'::name[]);

-- ---- sql/install/consume/inbox_retention.sql

CALL outbox.fix_settings('outbox.inbox_warning');
CALL outbox.fix_settings('outbox.inbox_configure');
COMMENT ON VIEW outbox.inbox_consumers IS
'the consumers that have used the inbox or were configured';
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

-- ---- sql/update/1.4.0/rewind.sql

-- The columns for outbox.rewind_subscription().
ALTER TABLE outbox.subscription_position
    ADD COLUMN stream_history text,
    ADD COLUMN rewound text,
    ADD COLUMN rewound_from bigint;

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
CREATE TRIGGER outbox_loaded AFTER INSERT ON outbox.subscription FOR EACH ROW
WHEN (pg_catalog.current_query() OPERATOR(pg_catalog.~) '^COPY "?outbox"?[.]"?subscription')
EXECUTE FUNCTION outbox.log_loaded();
ALTER TABLE outbox.subscription ENABLE ALWAYS TRIGGER outbox_loaded;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{subscription_id_seq, parked_message_id_seq}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subscription, subscription_position, subscription_failure, parked_message,
             tell_consumers, subscription_changed, subscription_loss}'::name[]);

-- ---- sql/install/consume/views.sql

COMMENT ON VIEW outbox.subscriptions IS
'the subscriptions of this database. A consumer sees its own';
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
COMMENT ON VIEW outbox.own_parked_messages IS
'like outbox.parked_messages, for consumers. You see a subscription if you have the privileges of its role';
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
BEGIN
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    IF forget THEN
        IF EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = ANY (own)) THEN
            RAISE NOTICE 'the NATS consumer keeps its position'
                USING DETAIL = 'A new subscription of this name does not get the earlier messages.',
                HINT = 'To handle them again, subscribe and call outbox.rewind_subscription().';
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
            HINT = format('Pass forget => true to remove them, or retry them with SELECT outbox.retry_parked(%L, %L);',
                          stream, durable);
    ELSIF EXISTS (SELECT FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
                  JOIN outbox.subscription o ON outbox.inbox_of(o) = outbox.inbox_of(s) AND o.id <> ALL (own)
                  WHERE s.id = ANY (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has messages that wait for a retry',
            DETAIL = 'Another subscription shares its inbox, and may have skipped them as duplicates.',
            HINT = 'Repair the handler, or pass forget => true to remove them.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own)) THEN
        RAISE NOTICE 'messages that wait for a retry are kept until you subscribe again'
            USING HINT = 'To remove them, subscribe and unsubscribe with forget => true in one transaction.';
    END IF;
    -- NATS would not deliver the waiting messages again, so they stay for consumer_review(), as if they were new.
    WITH kept AS (
        UPDATE outbox.parked_message p
        SET subscription = 0, left_by = s.stream || '/' || s.durable, attempts = 0, due_at = NULL
        FROM outbox.subscription s WHERE s.id = p.subscription AND s.id = ANY (own)
        RETURNING outbox.inbox_of(s) AS consumer, (p.message).event_id)
    DELETE FROM outbox.inbox i USING kept k WHERE i.consumer = k.consumer AND i.event_id = k.event_id;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_failure p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_loss p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = ANY (own);
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.unsubscribe IS
'ends a subscription. Its durable consumer stays in NATS, and the inbox remembers its events.
Messages that wait for a retry are kept until you subscribe again.

- `forget` removes the parked and waiting messages. It also removes the inbox entries, unless the inbox is shared or
  was chosen by name.

Without `forget`, the call is refused while messages are parked. With a shared inbox, waiting messages count too';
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
                HINT = 'To begin elsewhere, subscribe with another durable consumer. '
                       'To begin at the start, call outbox.rewind_subscription().';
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

CREATE TABLE outbox.subscription_claim (
    subscription integer PRIMARY KEY,
    takes_over   boolean NOT NULL    -- false: its worker has seen somebody else use the consumer
);
COMMENT ON TABLE outbox.subscription_claim IS 'subscriptions that wait for their NATS consumer, or are to take it over';
CREATE FUNCTION outbox.take_over_consumer_for(caller oid, stream text, durable text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.managed_subscriptions(caller, stream, durable);
    UPDATE outbox.subscription s SET revision = s.revision + 1 WHERE s.id = ANY (own);
    INSERT INTO outbox.subscription_claim SELECT unnest(own), true
    ON CONFLICT (subscription) DO UPDATE SET takes_over = true;
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.take_over_consumer_for IS
'what outbox.take_over_consumer() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.take_over_consumer(stream text, durable text) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.take_over_consumer IS
'lets a subscription replace the NATS consumer of its name, even if that has another filter or somebody else uses it.
It applies only to the next connection of the subscription';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{subscription_claim, take_over_consumer_for}'::name[]);

-- ---- sql/install/consume/rewind.sql

CREATE FUNCTION outbox.check_inbox_to_rewind(own integer[]) RETURNS void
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
            HINT = format('Rewind all of them with SELECT outbox.rewind_subscription(%L, %L);',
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
COMMENT ON FUNCTION outbox.check_inbox_to_rewind IS 'part of outbox.rewind_subscription(): refuses a shared inbox';
CREATE FUNCTION outbox.check_streams_to_rewind(own integer[]) RETURNS void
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
            HINT = 'Let it connect and try again, or pass partial => true.';
    END IF;
    RAISE object_not_in_prerequisite_state
        USING MESSAGE = format('stream "%s" cannot deliver all its messages again', lacking.stream),
        DETAIL = CASE lacking.stream_history
                     WHEN 'unacknowledged' THEN 'Its retention policy removes messages when they are acknowledged.'
                     ELSE 'Its first messages have been removed.' END,
        HINT = 'Rebuild from a backfill or a replay, as in docs/read-models.md. '
               'To handle only what the stream still has, pass partial => true.';
END $$;
COMMENT ON FUNCTION outbox.check_streams_to_rewind IS
'part of outbox.rewind_subscription(): refuses a stream that no longer has its beginning';
CREATE FUNCTION outbox.check_session_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE invalid_transaction_state USING MESSAGE = 'cannot rewind a subscription at this isolation level',
            DETAIL = 'The transaction would not see what the handler has done since its snapshot.',
            HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    ELSIF EXISTS (SELECT FROM outbox.subscription_states() w WHERE w.id = ANY (own) AND w.pid = pg_backend_pid()) THEN
        RAISE object_in_use USING MESSAGE = 'a handler cannot rewind its own subscription',
            DETAIL = 'The worker records its position after the handler has run.',
            HINT = 'Call outbox.rewind_subscription() in another session.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_session_to_rewind IS
'part of outbox.rewind_subscription(): refuses a transaction in which the rewind would be incomplete';
CREATE FUNCTION outbox.rewind_positions(own integer[], extent text) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.subscription_position AS p (subscription, stream_created_ns, stream_sequence, rewound)
    SELECT unnest($1), 0, 0, $2
    ON CONFLICT (subscription) DO UPDATE
    SET stream_sequence = 0, reached = 0, delivery = 0, open = '{}', rewound = $2,
        rewound_from = CASE WHEN p.rewound IS NOT NULL THEN p.rewound_from ELSE greatest(
            coalesce((SELECT min(o) - 1 FROM unnest(p.open) o), greatest(p.reached, p.stream_sequence)),
            -- An unfinished rebuild has not come as far as the pass before it. A replaced stream has other sequences.
            CASE WHEN p.stream_history <> 'replaced' THEN p.rewound_from END) END
$$;
COMMENT ON FUNCTION outbox.rewind_positions IS 'part of outbox.rewind_subscription(): sets the positions to the start';
CREATE FUNCTION outbox.rewind_subscription_for(caller oid, stream text, durable text, partial boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    inbox_name text;
BEGIN
    PERFORM outbox.check_session_to_rewind(own);
    -- The lock waits for the workers' transactions, and the new revision keeps those workers from beginning another.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.own_subscriptions(caller, stream, durable);
    PERFORM outbox.check_inbox_to_rewind(own);
    PERFORM outbox.check_streams_to_rewind(own) WHERE partial IS NOT TRUE;
    UPDATE outbox.subscription s SET revision = s.revision + 1, from_time = NULL WHERE s.id = ANY (own);
    PERFORM outbox.rewind_positions(own, CASE WHEN partial THEN 'partial' ELSE 'whole' END);
    DELETE FROM outbox.subscription_failure f WHERE f.subscription = ANY (own);
    -- The copies of an entry under former names of the inbox must not pass for handled.
    PERFORM outbox.discard_messages(own, NULL, true);
    DELETE FROM outbox.parked_message p USING outbox.subscription s
    WHERE s.id = ANY (own) AND p.left_by = s.stream || '/' || s.durable;
    -- outbox.inbox_forget() would also remove the inbox's retention.
    SELECT outbox.inbox_of(s) INTO inbox_name FROM outbox.subscription s WHERE s.id = own[1];
    DELETE FROM outbox.inbox_version v WHERE v.consumer = inbox_name COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = inbox_name COLLATE "C";
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.rewind_subscription_for IS
'what outbox.rewind_subscription() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.rewind_subscription(stream text, durable text, partial boolean DEFAULT false) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.rewind_subscription IS
'makes the handler get the stream again from its start, in all partitions. It removes the subscription''s inbox entries
and parked messages. Call it before you empty the read model, in the same transaction';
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

COMMENT ON FUNCTION outbox.discard_parked IS
'removes parked messages of a subscription, and returns their number. A null id means all';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{retry_parked_for, discard_parked_for}'::name[]);

-- ---- sql/install/consume/missed.sql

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

CREATE OR REPLACE FUNCTION outbox.consumer_account(subscription integer, stream_created_ns bigint, stream_sequence bigint, reached bigint, delivery bigint, open bigint[],
    mark_sequence bigint, mark_stored_ns bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    INSERT INTO outbox.subscription_position VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (subscription) DO UPDATE SET stream_created_ns = EXCLUDED.stream_created_ns, stream_sequence = EXCLUDED.stream_sequence,
        reached = EXCLUDED.reached, delivery = EXCLUDED.delivery, open = EXCLUDED.open,
        mark_sequence = EXCLUDED.mark_sequence, mark_stored_ns = EXCLUDED.mark_stored_ns, rewound = NULL;
    -- A message that was reached and is not open is done, set aside or gone.
    DELETE FROM outbox.subscription_failure f
    WHERE f.subscription = $1 AND f.stream_sequence <= $4 AND f.stream_sequence <> ALL ($6);
END $$;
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
                                       'the consumer, run SELECT outbox.take_over_consumer(%L, %L);',
                                       s.stream, s.durable)
                           WHEN s.last_error ~ '^no subject' THEN 'Correct the subject filter of the subscription.'
                           ELSE 'Check that NATS is reachable, that the stream exists, and that the NATS user may '
                                'create consumers on it. The subscription keeps trying.' END END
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
CREATE FUNCTION outbox.blocked_subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_blocked',
               format('subscription %s/%s has more than 1000 failed messages, which hold up all aggregates; '
                      'messages waiting in the stream: %s', s.stream, s.durable, w.pending),
               CASE WHEN s.poison_policy = 'block'
                    THEN format('Repair the handler. To let other aggregates go on until then, as role %I run '
                                'SELECT outbox.alter_subscription(%L, %L, poison_policy => ''park'');',
                                s.run_as, coalesce(s.route, s.stream), s.durable) END
        FROM outbox.subscription s JOIN outbox.subscription_states() w USING (id)
        WHERE w.state = 'active' AND w.pending > 0
          AND EXISTS (SELECT FROM outbox.subscription_failure f WHERE f.subscription = s.id)
          AND EXISTS (SELECT FROM outbox.parked_message p
                      WHERE p.subscription = s.id AND p.due_at IS NOT NULL OFFSET 999);
END $$;
COMMENT ON FUNCTION outbox.blocked_subscription_findings() IS
'subscriptions that have no room for more failed messages, for outbox.health()';
CALL outbox.declare_reason('subscription_blocked', 'critical', found_by => 'outbox.blocked_subscription_findings',
    section => 'Too many messages fail', meaning => 'so many messages fail that a subscription takes no new ones',
    remedy => 'Repair the handler, or what it depends on. Its role sees the whole error in outbox.subscriptions.');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'subscription_findings', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'blocked_subscription_findings', NULL, '1.4.0');

-- ---- sql/install/consume/stream_consumers.sql

CREATE FUNCTION outbox.ask_for_consumers(stream text)
RETURNS TABLE (durable text, filters text, error text, undelivered bigint, unacknowledged bigint, redelivered bigint,
               ack_floor bigint, active_us bigint)
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE ROWS 10 AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_ask_for_consumers'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'ask_for_consumers' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.ask_for_consumers(text) IS
'part of outbox.stream_consumers(): has a background worker ask NATS. The figures count only if the error is empty';
CREATE FUNCTION outbox.stream_consumers(stream text)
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
    ELSIF NOT outbox.library_fits() THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the library and the extension have different versions',
            HINT = 'Finish the update: restart the server, and run ALTER EXTENSION outbox UPDATE.';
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
COMMENT ON FUNCTION outbox.stream_consumers(text) IS
'asks NATS, and returns a row for each durable consumer of a stream, whether a subscription or another program uses it';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'EXECUTE', 'stream_consumers', '1.4.0'), ('owner', 'ALL', 'ask_for_consumers', '1.4.0');

-- ---- sql/install/bridge/configuration.sql

INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_saved, from_hex, restart_workers, bridge_configuration, bridge_configure,
             bridge_take_mark}'::name[]), '1.3.0';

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
        event_id = CASE WHEN outbox.position_of(id) IS NULL THEN id ELSE l.event_id END,
        agg_key = outbox.aggregate_hash(l.aggregate_type, l.aggregate_id) | ((failure.position >> 16 & 255) << 56)
    WHERE l.position = event.position;
    INSERT INTO outbox.delivery SELECT failure.*;
    UPDATE outbox.bridge_event b SET position = failure.position, failed_at = reported_at
    WHERE b.receipt = event.receipt AND b.n = event.n;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_event, bridge_outcomes, bridge_drop, bridge_restore}'::name[]), '1.3.0';

-- ---- sql/install/bridge/bridge.sql

CREATE TRIGGER outbox_loaded AFTER INSERT ON outbox.bridge_source FOR EACH ROW
WHEN (pg_catalog.current_query() OPERATOR(pg_catalog.~) '^COPY "?outbox"?[.]"?bridge_source')
EXECUTE FUNCTION outbox.log_loaded();
ALTER TABLE outbox.bridge_source ENABLE ALWAYS TRIGGER outbox_loaded;
COMMENT ON FUNCTION outbox.bridge(text, interval) IS
'makes this database the sidecar of a source that has outbox-source.sql: a worker fetches the source''s events into
the log. A second call changes the arguments.

- `conninfo` is a libpq connection string without a password.
- `keep` is the least time for which the source keeps an event. It also keeps it until it is published or discarded.

Give another source a new sidecar, because this one would pass on its ce-source, routes and pauses';
CREATE OR REPLACE FUNCTION outbox.unbridge() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lease text := outbox.lease_state();
    unpublished bigint;
BEGIN
    PERFORM outbox.tell_relays();
    -- This comes first, because the worker stores no further page once the row is locked.
    WITH removed AS (DELETE FROM outbox.bridge_source RETURNING 1)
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
COMMENT ON FUNCTION outbox.unbridge() IS
'stops reading the source and publishing its events. The unpublished ones leave the log, and the next sidecar gets them
from the source. If the bridge is not active, they become dead letters instead: redrive them only if the source is lost.
Returns false if there is no bridge';
COMMENT ON VIEW outbox.bridge_status IS
'the state of the bridge, if this database is a sidecar';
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
              'To change the password or address of outbox-sidecar, restart it with a new OUTBOX_SOURCE.');
CALL outbox.declare_reason('sidecar_spare', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Spare sidecar', meaning => 'another sidecar publishes the source''s events',
    remedy => 'No action is needed. This sidecar takes over when the other one stops.');
CALL outbox.declare_reason('source_rewound', 'warning', found_by => 'outbox.bridge_findings',
    section => 'Source rewound', meaning => 'published events may no longer exist on the source',
    remedy => 'Compare the consumers'' data with the source, repeat the erasures since its backup, '
              'then call outbox.forget_bridge_alarm().');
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

CREATE FUNCTION outbox.lease_state() RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    progress jsonb := (SELECT b.progress FROM outbox.bridge_source b);
BEGIN
    IF progress IS NULL THEN
        RETURN NULL;
    ELSIF progress ? 'refused' OR NOT progress ?| '{receipt, cursor}' THEN
        RETURN 'none';
    ELSIF NOT progress->'receipt' ? 'at' THEN
        RETURN 'spare';
    END IF;
    RETURN (SELECT CASE b.state WHEN 'active' THEN 'held' ELSE 'lapsed' END FROM outbox.bridge_status b);
END $$;
COMMENT ON FUNCTION outbox.lease_state() IS
'what the source last said of this sidecar''s lease: held, lapsed (held, but not renewed), spare, or none (it has not
answered yet, or has refused this sidecar). It is null without a bridge';
CREATE FUNCTION outbox.require_lease(is_deferrable boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    until timestamptz := clock_timestamp() + interval '15 s';
    bridge record;
BEGIN
    LOOP
        SELECT outbox.lease_state() AS lease, s.state, s.last_error, b.progress INTO bridge
        FROM outbox.bridge_source b, outbox.bridge_status s;
        -- UNLISTED: such a volume may get no lease until its events are discarded.
        IF NOT FOUND OR bridge.lease = 'held'
            OR bridge.lease <> 'spare' AND (is_deferrable OR bridge.progress ?| '{cursor, unlisted}') THEN
            RETURN;
        END IF;
        EXIT WHEN bridge.state <> 'starting' OR clock_timestamp() > until;
        PERFORM pg_sleep(0.05);
    END LOOP;
    RAISE object_not_in_prerequisite_state USING
        MESSAGE = CASE bridge.lease WHEN 'spare' THEN 'this sidecar is a spare'
                                    ELSE 'this sidecar does not hold the lease of its source' END,
        DETAIL = format('Only the holder knows and publishes the source''s events. The bridge is %s%s.',
                        bridge.state, ': ' || rtrim(bridge.last_error, '.')),
        HINT = 'Call it on the sidecar whose state in outbox.bridge_status is active.';
END $$;
COMMENT ON FUNCTION outbox.require_lease IS
'fails on a sidecar that does not hold the lease. It waits for a bridge that is starting';
CREATE FUNCTION outbox.note_route_of_spare() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.lease_state() = 'spare' THEN
        RAISE NOTICE object_not_in_prerequisite_state USING MESSAGE = 'this sidecar is a spare',
            DETAIL = 'The change of the route takes effect only when this sidecar takes over.',
            HINT = 'To change it now, repeat the call on the sidecar whose state in outbox.bridge_status is active.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.note_route_of_spare() IS
'part of outbox.route() and unroute(): says that a spare''s change has no effect yet';
CREATE FUNCTION outbox.bridge_withhold() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    withheld bigint;
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    IF NOT EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished') THEN
        RETURN;
    END IF;
    PERFORM outbox.restart_workers();
    UPDATE outbox.log l
    SET refusal = coalesce(l.refusal, 'the bridge was removed, and another sidecar may publish this event')
    WHERE l.position IN (SELECT o.position FROM outbox.bridge_outcomes() o WHERE o.outcome = 'unfinished');
    GET DIAGNOSTICS withheld = ROW_COUNT;
    RAISE WARNING USING MESSAGE = format('unpublished events of the source that become dead letters: %s', withheld),
        DETAIL = 'The bridge was not active, so the source may no longer have them.',
        HINT = 'If the source is lost, publish them with outbox.redrive(). Otherwise its next sidecar publishes them.';
END $$;
COMMENT ON FUNCTION outbox.bridge_withhold() IS
'part of outbox.unbridge(): has the relays make dead letters of the source''s unfinished events';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lease_state, require_lease, note_route_of_spare, bridge_withhold}'::name[]), '1.4.0';

-- ---- sql/install/bridge/denial.sql

CREATE FUNCTION outbox.bridge_is_denied() RETURNS boolean
LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_bridge_is_denied'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'bridge_is_denied' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.bridge_is_denied() IS
'whether this sidecar has offered its lease because NATS denies all its messages';
CREATE FUNCTION outbox.denial_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY
            SELECT 'sidecar_denied',
                   'NATS has denied every message for 30 seconds, so this sidecar has offered its lease', NULL::text
            FROM outbox.bridge_source WHERE outbox.bridge_is_denied();
    END IF;
END $$;
COMMENT ON FUNCTION outbox.denial_findings() IS 'a sidecar that may not publish, for outbox.health()';
CALL outbox.declare_reason('sidecar_denied', 'critical', found_by => 'outbox.denial_findings',
    section => 'Sidecar denied', meaning => 'NATS does not permit this sidecar to publish',
    remedy => 'Permit the NATS user to publish to the subjects of the events, or restart the sidecar with another '
              'login. The view outbox.stat_errors names a denied subject.');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_is_denied, denial_findings}'::name[]), '1.4.0';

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
                   'protocol', 2, 'rows', max_rows, 'bytes', max_bytes, 'stream', current_setting('outbox.stream'),
                   'keep', extract(epoch FROM CASE WHEN EXISTS (TABLE outbox.stream_loss) THEN '100 years'
                                                   ELSE b.keep END),
                   'position', coalesce(pg_sequence_last_value('outbox.position'), 0), 'asked_at', now(),
                   -- This is where outbox.jump_target() leads, too.
                   'clock', least(1e6 * extract(epoch FROM now() - timestamptz '2026-01-01 UTC'), 4e15)::bigint,
                   'configured_at', (SELECT s.configured_at FROM outbox.bridge_saved s))
        FROM outbox.bridge_source b;
END $$;
CREATE OR REPLACE FUNCTION outbox.bridge_advance(conninfo text, request jsonb, answer jsonb, added bigint, refused bigint)
RETURNS jsonb LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET jit = off SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    is_valid boolean := answer ? 'valid';
    o record;
BEGIN
    UPDATE outbox.bridge_source b
    SET progress = jsonb_strip_nulls(jsonb_build_object(
            'receipt', answer->'receipt', 'sweep', answer->'sweep', 'source_configured_at', answer->'configured_at',
            'source', answer->'source', 'more', answer @> '{"more": true}' OR answer ? 'erasures',
            -- Until it has caught up, the log may have outcomes that the source does not know.
            'rereads', nullif(answer @> '{"more": true}'
                              AND (NOT is_valid AND request->'position' <> '0' OR b.progress ? 'rereads'), false),
            'unlisted', CASE WHEN answer @> '{"more": true}' THEN request->'unlisted' END,
            'succeeds', answer @> '{"succeeds": true}' OR b.progress @> '{"succeeds": true}',
            'held', CASE WHEN answer ? 'reserved'
                         THEN jsonb_build_object('reserved', answer->'reserved', 'at', request->'asked_at',
                                                 'receipt', answer#>'{receipt, at}')
                         ELSE b.progress->'held' END,
            'last_erasure', coalesce(answer#>'{erasures, -1, call}', b.progress->'last_erasure'),
            'given', CASE WHEN answer->'events' <> '[]'
                              THEN ARRAY[answer#>>'{events, -1, 0}', answer#>>'{events, -1, 1}']::text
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
        PERFORM outbox.bridge_drop();
        PERFORM outbox.bridge_record_gap(request->'held') WHERE answer @> '{"succeeds": true}';
        PERFORM outbox.bridge_take_mark(m) FROM jsonb_populate_recordset(NULL::outbox.stream_mark, answer->'marks') m;
    END IF;
    FOR o IN
        SELECT * FROM jsonb_to_recordset(request->'outcomes')
            x (receipt bigint, outcome text, numbers int8multirange, failed_at timestamptz)
    LOOP
        IF o.outcome = 'unfinished' THEN
            UPDATE outbox.bridge_event b SET failed_at = o.failed_at
            WHERE b.receipt = o.receipt AND b.n = lower(o.numbers);
        ELSE
            DELETE FROM outbox.bridge_event b WHERE b.receipt = o.receipt AND b.n <@ o.numbers;
        END IF;
    END LOOP;
    INSERT INTO outbox.bridge_event
    SELECT (e->0)::bigint, (e->1)::bigint,
           CASE jsonb_typeof(e->3) WHEN 'number' THEN (e->3)::bigint ELSE outbox.find_position((e->>3)::uuid) END
    FROM jsonb_array_elements(answer->'events') e;
    PERFORM outbox.bridge_restore(ROW(e->0, e->1, e->3, NULL)::outbox.bridge_event, outbox.from_hex(e->>2)::jsonb)
    FROM jsonb_path_query(answer, 'strict $.events[*] ? (@[2] != "" && @[3] > 0)') e;
    IF NOT is_valid OR answer ?| '{configuration, erasures, erased}' THEN
        PERFORM outbox.bridge_configure(answer), outbox.bridge_erased(answer);
    END IF;
    RETURN '{}';
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_request, substitute_id, bridge_advance}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{bridge_sidecar, bridge_report, bridge_other_id}'::name[]), '1.3.0';

-- ---- sql/install/bridge/gaps.sql

CREATE TABLE outbox.bridge_gap (
    after    bigint      NOT NULL,     -- other sidecars had the positions above this one,
    up_to    bigint      PRIMARY KEY,  -- up to this one
    began_at timestamptz NOT NULL,
    ended_at timestamptz NOT NULL
);
COMMENT ON TABLE outbox.bridge_gap IS
'one row for each takeover by this sidecar: the positions and the time of which its log may lack events';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_gap', '');
CREATE FUNCTION outbox.bridge_record_gap(held jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    newest record;
    gap outbox.bridge_gap;
BEGIN
    SELECT l.position, l.created_at INTO newest FROM outbox.log l ORDER BY l.position DESC LIMIT 1;
    gap.after := coalesce((held->>'reserved')::bigint, newest.position, 0);
    gap.up_to := pg_sequence_last_value('outbox.position');
    gap.began_at := coalesce((held->>'at')::timestamptz, newest.created_at, '-infinity');
    gap.ended_at := clock_timestamp();
    INSERT INTO outbox.bridge_gap SELECT gap.* WHERE gap.after < gap.up_to ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_record_gap IS 'for the bridge''s worker: records that it follows another sidecar';
CREATE FUNCTION outbox.check_takeovers(
    from_position bigint, to_position bigint, from_time timestamptz, to_time timestamptz, has_start boolean,
    only_warn boolean DEFAULT false)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    gap outbox.bridge_gap;
    held jsonb := (SELECT b.progress->'held' FROM outbox.bridge_source b);
    lack text;
    facts text;
    remedy text;
BEGIN
    -- What has happened since this sidecar's last receipt is recorded only when it gets the lease again.
    IF outbox.lease_state() <> 'held'
        AND (to_position <= (held->>'reserved')::bigint OR to_time <= (held->>'at')::timestamptz) IS NOT TRUE THEN
        IF only_warn THEN
            RAISE WARNING USING MESSAGE = 'other sidecars may have published later events',
                DETAIL = 'This sidecar does not hold the lease of its source.',
                HINT = 'Use the sidecar whose state in outbox.bridge_status is active.';
        ELSE
            PERFORM outbox.require_lease();
        END IF;
    END IF;
    SELECT * INTO gap FROM outbox.bridge_gap g
    WHERE (g.up_to < from_position OR g.after >= to_position OR g.ended_at < from_time OR g.began_at > to_time)
          IS NOT TRUE
      AND (has_start OR NOT EXISTS (SELECT FROM outbox.purges p WHERE p.events > 0 AND p.last_position > g.up_to))
    ORDER BY g.up_to DESC LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    lack := format('other sidecars may have published events between positions %s and %s', gap.after + 1, gap.up_to);
    facts := format('This sidecar took over at %s, and does not have their events.', gap.ended_at);
    remedy := format('Give from_position => %s for the events since then. '
                     'See docs/managed.md, "Replays after a takeover".', gap.up_to + 1);
    IF NOT only_warn AND (has_start OR (SELECT min(l.position) FROM outbox.log l) <= gap.after) THEN
        RAISE no_data_found USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
    END IF;
    RAISE WARNING USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
END $$;
COMMENT ON FUNCTION outbox.check_takeovers IS
'fails if another sidecar may have been active in this range of positions and times. A null leaves that end open';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'check_takeovers', '1.4.0'),
    ('owner', 'ALL', 'bridge_gap', '1.4.0'),
    ('owner', 'ALL', 'bridge_record_gap', '1.4.0');

-- ---- sql/update/1.4.0/takeovers.sql

-- Version 1.3.0 recorded that a sidecar had followed another one, but not when. Its positions jumped at each takeover,
-- so every jump in the log of such a sidecar counts as a gap.
DO $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress @> '{"succeeds": true}') THEN
        INSERT INTO outbox.bridge_gap
        SELECT g.after, g.up_to,
               coalesce((SELECT l.created_at FROM outbox.log l WHERE l.position = g.after), '-infinity'),
               coalesce((SELECT l.created_at - interval '1 us' FROM outbox.log l WHERE l.position = g.up_to + 1),
                        pg_catalog.now())
        FROM outbox.position_gaps(0, pg_catalog.pg_sequence_last_value('outbox.position')) g;
    END IF;
END $$;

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

CREATE OR REPLACE FUNCTION outbox.erase_data(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    positions bigint[] := ARRAY(SELECT e.position FROM outbox.erase_events(step) e);
    events bigint;
    parked bigint;
BEGIN
    UPDATE outbox.delivery d SET last_error = 'erased'
    WHERE d.position = ANY (positions) AND d.last_error NOT IN ('', 'erased');
    WITH changed AS (
        UPDATE outbox.log l SET payload = '', payload_kind = 'x', headers = NULL, refusal = 'erased'
        WHERE l.position = ANY (positions) AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
          AND l.refusal IS DISTINCT FROM 'erased'
        RETURNING l.tableoid
    ), outdated AS (
        -- A range that is being archived must be written again before it is removed.
        UPDATE outbox.ring r SET erasures = (coalesce(r.erasures, 0) & 1048575) + 1
        WHERE ('outbox.log_' || r.child)::regclass IN (SELECT c.tableoid FROM changed c)
    )
    SELECT count(*) INTO events FROM changed;
    DELETE FROM outbox.verify_finding f WHERE f.position = ANY (positions);
    -- The error of a replay's source may quote any event.
    UPDATE outbox.replay_job j SET last_error = substr(j.last_error, 1, 16) || 'erased'
    WHERE j.last_error ~ '^SQLSTATE .{5}: (?!erased$)';
    SELECT coalesce(sum(outbox.discard_messages(ARRAY[p.subscription], p.id, true)), 0) INTO parked
    FROM outbox.erase_parked(step) p WHERE p.is_proven;
    IF parked > 0 THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN jsonb_build_object('events', events, 'parked', parked);
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{erase_record, erase_data, erase_step}'::name[]), '1.2.0';

-- ---- sql/install/erase/bridge.sql

CREATE FUNCTION outbox.bridge_erase_parked(erasure jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    step jsonb := jsonb_build_object(
        'type', outbox.from_hex(erasure->>'type'), 'id', outbox.from_hex(erasure->>'id'), 'own_source', true,
        'position', coalesce(pg_sequence_last_value('outbox.position'), 0),
        'ids', (SELECT coalesce(jsonb_object_agg(i, true), '{}') FROM jsonb_array_elements_text(erasure->'ids') i));
BEGIN
    PERFORM outbox.discard_messages(ARRAY[p.subscription], p.id, true)
    FROM outbox.erase_parked(step) e
    JOIN outbox.parked_message p ON p.subscription = e.subscription AND p.id = e.id
    CROSS JOIN LATERAL (SELECT (p.message).*) m
    WHERE e.is_proven
      AND (step->'ids' ? m.event_id::text
           OR substring(coalesce(m.headers->>'ce-sequence', m.payload->>'sequence') FROM '^0?([0-9]{1,18})$')::bigint
              <= (erasure->>'position')::bigint AND (SELECT outbox.has_own_source()));
    IF FOUND THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.bridge_erase_parked(jsonb) IS
'for the bridge''s worker: removes the parked messages of events that another sidecar has erased';
CREATE OR REPLACE FUNCTION outbox.bridge_erased(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    highest bigint := coalesce(pg_sequence_last_value('outbox.position'), 0);
    lowest bigint := (SELECT min(l.position) FROM outbox.log l);
    confirmed uuid := answer#>>'{erased, call}';
    reached uuid := answer#>>'{erased, ids, 1999}';
    e record;
BEGIN
    UPDATE outbox.erasures r SET source_cut = coalesce(r.source_cut, '{}') || jsonb_build_object('after', reached)
    WHERE NOT r.at_source AND r.call = confirmed AND reached IS NOT NULL;
    -- Some of the events may have arrived during the call. From now on none can.
    FOR e IN
        UPDATE outbox.erasures r SET at_source = true, source_cut = NULL, position = greatest(r.position, (
            SELECT max(v.position) FROM outbox.erase_events(
                jsonb_build_object('type', r.aggregate_type, 'id', r.aggregate_id, 'position', highest)) v
            WHERE v.event_id::text IN (SELECT jsonb_object_keys(r.source_cut->'ids'))))
        WHERE NOT r.at_source AND r.call = confirmed AND reached IS NULL
        RETURNING r.aggregate_type AS type, r.aggregate_id AS id, r.position, r.erased_at AS at,
                  r.erased_by AS by, r.call
    LOOP
        PERFORM outbox.erase_record(to_jsonb(e));
    END LOOP;
    -- RESERVE makes positions rise from one sidecar to the next, so another one's position holds for this log too.
    FOR e IN
        INSERT INTO outbox.erasures AS r
        SELECT DISTINCT ON (x.type, x.id) outbox.from_hex(x.type), outbox.from_hex(x.id),
               least(coalesce(x.position, 0), highest), x.at, outbox.from_hex(x.by), true, x.call
        FROM jsonb_to_recordset(answer->'erasures')
            x (type text, id text, position bigint, at timestamptz, by text, call uuid)
        ORDER BY x.type, x.id, x.position DESC NULLS LAST, x.at DESC
        ON CONFLICT ON CONSTRAINT erasures_pkey DO UPDATE
        SET position = greatest(r.position, excluded.position), erased_at = greatest(r.erased_at, excluded.erased_at)
        WHERE r.position < excluded.position OR r.erased_at < excluded.erased_at
        RETURNING r.aggregate_type AS type, r.aggregate_id AS id, r.position, r.erased_at AS at,
                  r.erased_by AS by, r.call
    LOOP
        IF e.position >= lowest THEN
            PERFORM outbox.erase_record(to_jsonb(e)), outbox.erase_data(to_jsonb(e));
        END IF;
    END LOOP;
    -- This sidecar's own call removes and counts its parked messages itself.
    IF answer ? 'erasures' THEN
        PERFORM outbox.bridge_erase_parked(x) FROM jsonb_array_elements(answer->'erasures') x
        WHERE (coalesce(x->>'part_of', x->>'call')::uuid = confirmed) IS NOT TRUE
          AND (EXISTS (SELECT FROM outbox.parked_message p WHERE (p.message).aggregate_type IS NULL)
               OR outbox.from_hex(x->>'id') IN (SELECT (p.message).aggregate_id FROM outbox.parked_message p));
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_erasures, bridge_erased}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{ask_source, erase_ask_source}'::name[]), '1.3.0'
UNION ALL SELECT 'owner', 'ALL', 'bridge_erase_parked', '1.4.0';

-- ---- sql/install/erase/subscriptions.sql

CREATE FUNCTION outbox.dismiss_subscriber(pid integer) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_dismiss_subscriber'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'dismiss_subscriber' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.dismiss_subscriber(integer) IS
'part of outbox.erase(): asks a subscription''s worker to end after its transaction. The launcher starts another';
CREATE FUNCTION outbox.erase_replace_subscribers() RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    others CONSTANT text :=
        'SELECT count(*) FROM outbox.subscription_states() w WHERE $1 @> to_jsonb(w.pid) AND w.pid <> pg_backend_pid()';
    -- An erasure deletes nothing in interest and work-queue streams.
    pids integer[] := ARRAY(
        SELECT w.pid
        FROM outbox.subscription_states() w LEFT JOIN outbox.subscription_position p ON p.subscription = w.id
        WHERE w.pid IS NOT NULL AND p.stream_history IS DISTINCT FROM 'unacknowledged');
BEGIN
    PERFORM outbox.dismiss_subscriber(pid) FROM unnest(pids) pid;
    -- Two handlers that erase would roll each other back. A handler's own worker still has the rest of its batch.
    IF pg_backend_pid() IN (SELECT w.pid FROM outbox.subscription_states() w) THEN
        RETURN outbox.erase_wait(others, to_jsonb(pids), '0.5 s') + (
            SELECT count(*) FROM outbox.subscriptions s
            WHERE s.pid = pg_backend_pid() AND s.pid = ANY (pids) AND s.batch_size > 1);
    END IF;
    PERFORM outbox.erase_wait(others, to_jsonb(pids), '5 s');
    PERFORM pg_terminate_backend(w.pid) FROM outbox.subscription_states() w WHERE w.pid = ANY (pids);
    RETURN outbox.erase_wait(others, to_jsonb(pids), '5 s');
END $$;
COMMENT ON FUNCTION outbox.erase_replace_subscribers() IS
'part of outbox.erase(): replaces the workers of subscriptions, and returns how many may still have messages';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{dismiss_subscriber, erase_replace_subscribers}'::name[]), '1.4.0';

-- ---- sql/install/erase/erase.sql

CREATE OR REPLACE FUNCTION outbox.erase_stream(
    step jsonb, stream text, OUT erased bigint, OUT remaining bigint, OUT detail text, OUT keeps_bytes boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
BEGIN
    -- The source may be a copy, and the stream that of its original.
    IF outbox.lease_state() IN ('none', 'spare') THEN
        erased := 0;
        detail := 'it was not read, because this sidecar has no lease; call outbox.erase() on the active sidecar';
        RETURN;
    END IF;
    SELECT n[1] AS found, n[2] AS deleted, n[3] AS unproven, n[4] AS unnamed, n[5] = 1 AS is_read,
           n[6] = 1 AS is_absent, n[7] = 1 AS consumes, n[8] = 1 AS keeps_bytes,
           split_part(result, chr(10), 2) AS error
    INTO r FROM outbox.erase_in_worker(step::text, stream) result,
                CAST(string_to_array(split_part(result, chr(10), 1), ' ') AS bigint[]) n;
    erased := CASE WHEN step @> '{"dry_run": true}' THEN r.found ELSE r.deleted END;
    remaining := CASE WHEN r.is_absent OR r.is_read AND r.unnamed = 0 THEN r.found - erased + r.unproven END;
    keeps_bytes := r.keeps_bytes AND NOT r.is_absent;
    detail := nullif(concat_ws('; ',
        CASE WHEN r.is_absent THEN 'the stream does not exist'
             WHEN r.consumes THEN 'it was not read, because it has interest or work-queue retention'
             WHEN NOT r.is_read OR erased < r.found THEN r.error END,
        'messages that were left, because nothing proves them to be this database''s: ' || nullif(r.unproven, 0),
        'messages that name no aggregate, and whose events are not in the log: ' || nullif(r.unnamed, 0)), '');
END $$;
CREATE OR REPLACE FUNCTION outbox.erase(aggregate_type text, aggregate_id text, dry_run boolean DEFAULT false)
RETURNS TABLE (place text, erased bigint, remaining bigint, detail text)
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    again CONSTANT text := '; call outbox.erase() again';
    step jsonb;
    before record;
    done jsonb;
    late jsonb := '{"events": 0, "parked": 0}';
    unproven bigint;
    is_bridged boolean;
    doubt text;
    subscribers bigint;
BEGIN
    PERFORM outbox.check_erase(aggregate_type, aggregate_id, dry_run);
    -- A bridge tries again at least every 10 seconds.
    PERFORM outbox.erase_wait(
        'SELECT count(*) FROM outbox.bridge_status WHERE state IN (''starting'', ''unreachable'')', NULL, '15 s')
    WHERE NOT dry_run;
    -- A spare that cannot read its source learns of no erasure, so it may erase its own tables.
    PERFORM outbox.require_lease(is_deferrable => true) FROM outbox.bridge_status b WHERE b.state = 'waiting';
    -- Retention removes no range until the transaction ends.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    step := outbox.erase_ask_source(jsonb_build_object('type', aggregate_type, 'id', aggregate_id, 'dry_run', dry_run));
    -- The position is taken afterwards, because only the log has an event that the source has trimmed meanwhile.
    step := step || outbox.erase_start(aggregate_type, aggregate_id, dry_run);
    SELECT count(*) FILTER (WHERE e.has_data) AS events, count(*) FILTER (WHERE e.is_open) AS open,
           coalesce(array_agg(e.position) FILTER (WHERE e.is_open), '{}') AS positions
    INTO before FROM outbox.erase_events(step) e;
    IF dry_run THEN
        done := jsonb_build_object('events', before.events,
                                   'parked', (SELECT count(*) FROM outbox.erase_parked(step) p WHERE p.is_proven));
    ELSE
        step := outbox.erase_stop_senders(step) || '{"data": true}';
        done := outbox.erase_commit(step);
    END IF;
    -- What the source still has may yet reach every other place.
    doubt := CASE WHEN step ? 'trouble' AND NOT dry_run THEN 'the source may still have events' || again END;
    RETURN QUERY
        WITH streams AS MATERIALIZED (SELECT * FROM outbox.erase_streams(step) name, outbox.erase_stream(step, name))
        SELECT 'stream ' || s.name, s.erased, CASE WHEN doubt IS NULL THEN s.remaining END, coalesce(s.detail, doubt)
        FROM streams s
        UNION ALL
        SELECT 'NATS files', 0, NULL, 'overwriting is not safe on this server, so the bytes of deleted messages may '
                                      'remain in the files of these streams: ' || string_agg(s.name, ', ')
        FROM streams s WHERE s.keeps_bytes HAVING count(*) > 0;
    IF NOT dry_run THEN
        subscribers := outbox.erase_replace_subscribers();
        -- A subscription may have parked a message before that left its stream.
        late := outbox.erase_commit(step);
    END IF;
    unproven := (SELECT count(*) FROM outbox.erase_parked(step) p WHERE NOT p.is_proven OR p.is_proven AND NOT dry_run);
    -- A bare message that has outlived its event may be anybody's.
    IF EXISTS (SELECT FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
               WHERE m.aggregate_type IS NULL AND m.stream IN (SELECT outbox.erase_streams(step))
                 AND outbox.position_of(m.event_id) IS NULL) THEN
        unproven := NULL;
    END IF;
    is_bridged := EXISTS (SELECT FROM outbox.bridge_source);
    RETURN QUERY
        SELECT r.place, r.erased, CASE WHEN doubt IS NULL THEN r.remaining END,
               CASE WHEN r.remaining IS DISTINCT FROM 0 THEN r.detail ELSE doubt END FROM (VALUES
            ('log', true, (done->'events')::bigint + (late->'events')::bigint,
             (SELECT count(*) FROM outbox.erase_events(step) e WHERE e.has_data AND NOT dry_run),
             'some events were committed during the call' || again),
            ('unpublished events', true,
             CASE WHEN dry_run THEN before.open
                  ELSE (SELECT count(*) FROM outbox.delivery d
                        WHERE d.position = ANY (before.positions) AND d.state = 'x') END,
             coalesce((step->'unfinished')::bigint, 0),
             'no relay has discarded these events in time, so they may still be published' || again),
            ('parked messages', true, (done->'parked')::bigint + (late->'parked')::bigint, unproven,
             'some messages name no aggregate, are not proven to be this database''s, or were just parked; '
             || 'find them in outbox.parked_messages, and remove them with outbox.discard_parked()'),
            ('subscriptions', subscribers > 0, 0, NULL,
             'a worker that may have received messages has not ended' || again || ', outside of a handler'),
            ('open transactions', (step->'open')::bigint > 0 OR (late->'events')::bigint > 0, 0, NULL,
             'a transaction that had enqueued before the call did not end in time' || again),
            ('replays', (step->'replays')::bigint > 0, 0, NULL, 'a running replay has not answered' || again),
            ('source', is_bridged OR EXISTS (SELECT FROM outbox.removed_bridge), NULL,
             CASE WHEN step ? 'ids' AND doubt IS NULL AND NOT dry_run THEN 0 END,
             CASE WHEN NOT is_bridged THEN 'the bridge is removed, so its source was not asked; see outbox.bridge()'
                  WHEN dry_run THEN 'a dry run does not count the source''s events'
                  ELSE step->>'trouble' || again || ' on the active sidecar' END)
        ) r (place, applies, erased, remaining, detail)
        WHERE r.applies
        UNION ALL
        SELECT e.place, 0, NULL, e.detail FROM outbox.erase_elsewhere(step) e;
END $$;
COMMENT ON FUNCTION outbox.erase(text, text, boolean) IS
'erases the payloads, headers and error texts of an aggregate''s events up to now, discards those that are not
published, and deletes their messages from the streams. A rollback does not undo it.

It returns one row for each place. `erased` counts what this call has erased, or with `dry_run` what it would try
to erase. `remaining` is null if it is unknown, and `detail` says why it is not 0. See docs/personal-data.md.

It waits 5 seconds for transactions that have enqueued in this database, and reports any that stay open.
On a sidecar it waits as long for the source''s transactions that have enqueued for the aggregate.

A dry run of outbox.replay() still counts erased events, unless its source is the log. A replay from a `query`
recognizes them by `created_at`, or else by `occurred_at`.

A message is proven to be this database''s in these cases:

- The log has its event, and its id was generated, or its subject and time are those of the event.
- This database has replayed it, or has generated its id and the message has no other `ce-source`.
- It has this database''s `ce-source`, which ALTER DATABASE has set for this database alone, or which a sidecar''s
  settings give. The default form `/outbox/NAME` does not count.
- It has this database''s `ce-source`, and the log has its id as a version 7 UUID.
- It has this database''s `ce-source` or is bare, and a bridge''s source has its id as a UUID of version 4 or 7.

If neither the log nor the source has the event, the message must name the aggregate in its `ce-` headers or in its
structured body';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{erase_in_worker, erase_commit, log_writers, erase_wait, check_erase, erase_stream,
             erase_streams, erase_elsewhere, erase_stop_senders, erase_start}'::name[]), '1.2.0';

-- ---- sql/install/log/reset.sql

CREATE OR REPLACE FUNCTION outbox.reset() RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used bigint;
    emptied text;
BEGIN
    IF NOT outbox.library_fits() THEN
        PERFORM outbox.require_armed();
    END IF;
    used := outbox.reset_begin();
    used := greatest(used, pg_sequence_last_value('outbox.position'), (SELECT max(l.position) FROM outbox.log l), (SELECT max(w.position) FROM outbox.watermark w));
    -- TRUNCATE writes new files, which takes its time, so tables that have never had a row are left out.
    SELECT string_agg(format('ONLY %s', c.oid::regclass), ', ' ORDER BY c.oid) INTO emptied FROM pg_class c
    WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'r'
      AND CASE WHEN c.relname ~ '^(log|ledger)_[0-7]$' OR c.relname = ANY ('{delivery, request, pauses, watermark, archive_troubles, replay_job, resets,
                   verify_runs, verify_finding, stream_mark, stream_loss, backfill_job, discarded_message, erasures,
                   bridge_gap, stream_first_look,
                   inbox, inbox_version, parked_message, subscription_failure, subscription_loss}') THEN pg_relation_size(c.oid) > 0 END;
    IF emptied IS NOT NULL THEN
        EXECUTE 'TRUNCATE ' || emptied;
    END IF;
    INSERT INTO outbox.watermark (position) SELECT used WHERE used > 0;
    INSERT INTO outbox.resets DEFAULT VALUES;
    PERFORM outbox.tell_armed(), outbox.reset_stats();
END $$;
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

-- ---- sql/install/monitor/trace.sql

CREATE FUNCTION outbox.may_select(caller oid, relation regclass, columns text[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT bool_and(has_column_privilege($1, $2, name, 'SELECT')) FROM unnest($3) name
$$;
COMMENT ON FUNCTION outbox.may_select IS 'part of outbox.trace(): whether a role may read all these columns';
CREATE FUNCTION outbox.trace_predecessor(event_position bigint) RETURNS TABLE (value text, at timestamptz)
LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN d.state IS NULL THEN 'the earlier event %s' ELSE 'the dead letter %s' END, p.event_id),
           p.created_at
    FROM outbox.events e
    CROSS JOIN LATERAL outbox.history(e.aggregate_type, e.aggregate_id) p
    LEFT JOIN outbox.dead_letters d ON d.position = p.position
    WHERE e.position = $1 AND p.position < e.position
      AND (p.publish_state IN ('pending', 'processing') OR d.state <> 'skipped')
      AND current_setting('outbox.preserve_aggregate_order')::boolean
    ORDER BY p.position
    LIMIT 1
$$;
COMMENT ON FUNCTION outbox.trace_predecessor IS 'part of outbox.trace(): the first event that holds up another';
CREATE FUNCTION outbox.trace_obstacles(event_position bigint, aggregate_type text, aggregate_id text, subject text)
RETURNS TABLE (value text, at timestamptz)
LANGUAGE plpgsql VOLATILE ROWS 3 SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    target text;
BEGIN
    RETURN QUERY SELECT * FROM outbox.trace_predecessor(event_position);
    RETURN QUERY
        SELECT concat('the end of a pause by ', p.paused_by, ': ' || p.reason), p.paused_at
        FROM outbox.pauses p
        WHERE (p.aggregate_type IS NULL OR p.aggregate_type = aggregate_type)
          AND (p.subject IS NULL OR outbox.subject_matches(p.subject, subject))
        ORDER BY p.paused_at;
    SELECT r.stream INTO target
    FROM outbox.route_partitions r
    WHERE r.aggregate_type = aggregate_type AND r.partition = outbox.partition_of(aggregate_id, r.partitions);
    RETURN QUERY
        SELECT format('the relay of stream %s: %s', s.stream, s.state), s.since
        FROM outbox.stream_status s
        WHERE s.stream = coalesce(target, current_setting('outbox.stream'))
          AND s.state NOT IN ('active', 'idle', 'paused') AND NOT pg_is_in_recovery();
END $$;
COMMENT ON FUNCTION outbox.trace_obstacles IS 'part of outbox.trace(): what holds up an event, as monitors may see it';
CREATE FUNCTION outbox.trace_in_log(caller oid, event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE plpgsql VOLATILE ROWS 10 SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    is_monitor boolean := (SELECT bool_and(has_table_privilege(caller, 'outbox.' || name, 'SELECT'))
                           FROM unnest('{dead_letters, discarded_events, pauses, routes, stream_status}'::text[]) name);
    e record;
BEGIN
    SELECT l.position, l.aggregate_type, l.aggregate_id, l.event_type, l.created_at, l.not_before, l.publish_state,
           l.published_at, l.attempts, l.next_attempt_at, l.last_error, outbox.stream_of(l.position) AS stream,
           outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject) AS subject,
           d.state AS effect, d.failed_at, concat('by ', x.discarded_by, ': ' || x.discard_reason) AS discarded,
           x.discarded_at, l.publish_state IN ('pending', 'processing') AS is_open
    INTO e
    FROM outbox.events l
    LEFT JOIN outbox.dead_letters d ON d.position = l.position
    LEFT JOIN outbox.discarded_events x ON x.position = l.position
    WHERE l.position = (SELECT outbox.position_of(event_id));
    IF NOT FOUND THEN
        RETURN QUERY VALUES ('state', 'not in the log', NULL::timestamptz);
        RETURN;
    END IF;
    RETURN QUERY
        SELECT f.fact, f.value, f.at FROM (VALUES
            (true, 'event', format('%s of %s %s, at position %s', e.event_type, e.aggregate_type, e.aggregate_id,
                                   e.position), e.created_at),
            (true, 'state', e.publish_state, e.published_at),
            (is_monitor, 'dead letter', e.effect, e.failed_at),
            (is_monitor AND e.discarded_at IS NOT NULL, 'discarded', e.discarded, e.discarded_at),
            (has_function_privilege(caller, 'outbox.stream_of(bigint)', 'EXECUTE'), 'stream', e.stream, NULL),
            (is_monitor OR has_table_privilege(caller, 'outbox.route_partitions', 'SELECT'),
             'subject now', e.subject, NULL),
            (true, 'attempts', e.attempts::text, NULL),
            (e.last_error NOT IN ('', 'erased'), 'last error', e.last_error, NULL),
            (e.last_error = 'erased', 'erased', 'by outbox.erase()', NULL),
            (e.publish_state = 'processing', 'waits for', 'its acknowledgement', NULL),
            (e.is_open AND e.not_before > clock_timestamp(), 'waits for', 'its not_before', e.not_before),
            (e.is_open AND e.next_attempt_at > clock_timestamp(), 'waits for', 'its next attempt', e.next_attempt_at),
            (is_monitor AND e.effect IS NOT NULL, 'waits for', 'outbox.redrive() or outbox.discard()', NULL),
            (e.is_open AND NOT is_monitor, 'not shown', 'what else it waits for, which monitors see', NULL)
        ) f (is_shown, fact, value, at)
        WHERE f.is_shown AND f.value IS NOT NULL;
    IF e.is_open AND is_monitor THEN
        RETURN QUERY
            SELECT 'waits for', o.*
            FROM outbox.trace_obstacles(e.position, e.aggregate_type, e.aggregate_id, e.subject) o;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.trace_in_log IS 'part of outbox.trace(): the way of an event from the log to its stream';
CREATE FUNCTION outbox.trace_for(caller oid, event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF event_id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null',
            HINT = 'Pass the result of outbox.enqueue(), or the header ce-id of a message.';
    ELSIF NOT outbox.may_select(caller, 'outbox.events',
        '{position, event_id, aggregate_type, aggregate_id, event_type, subject, created_at, not_before, publish_state,
          published_at, attempts, next_attempt_at, last_error}') THEN
        RAISE insufficient_privilege USING MESSAGE = 'permission denied for view events',
            DETAIL = 'outbox.trace() shows only what its caller may read.',
            HINT = 'Ask for outbox.grant_monitor() or outbox.grant_reader().';
    END IF;
    -- The snapshots must be taken after this lock, or they could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    RETURN QUERY SELECT * FROM outbox.trace_in_log(caller, event_id);
    IF has_function_privilege(caller, 'outbox.handled_by(uuid)', 'EXECUTE') THEN
        RETURN QUERY
            SELECT CASE h.state WHEN 'waiting' THEN 'waiting in' ELSE h.state || ' by' END, h.consumer, h.since
            FROM outbox.handled_by(event_id) h;
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'parked by', p.stream || '/' || p.durable, p.parked_at
        FROM outbox.parked_messages p
        WHERE p.event_id = event_id
          AND outbox.may_select(caller, 'outbox.parked_messages', '{stream, durable, event_id, parked_at}')
        ORDER BY p.id;
    RETURN QUERY VALUES ('not shown', 'who has accepted it, which operators and readers see', NULL::timestamptz);
END $$;
COMMENT ON FUNCTION outbox.trace_for IS 'what outbox.trace() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.trace(event_id uuid) RETURNS TABLE (fact text, value text, at timestamptz)
LANGUAGE c VOLATILE PARALLEL UNSAFE ROWS 10 AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.trace(uuid) IS
'says where an event is, what it waits for, and which consumers of this database have it. It shows no payload,
and does not ask NATS';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{monitor, reader}'::text[]), 'EXECUTE', 'trace', '1.4.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{may_select, trace_predecessor, trace_obstacles, trace_in_log, trace_for}'::name[]), '1.4.0';

-- ---- sql/install/monitor/lint.sql

COMMENT ON COLUMN outbox.lint_functions.oid IS 'the function''s OID';
COMMENT ON COLUMN outbox.lint_functions.name IS 'its signature';
COMMENT ON COLUMN outbox.lint_functions.source IS 'its text without comments';
CREATE OR REPLACE FUNCTION outbox.lint_attributes(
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
                   UNION ALL SELECT * FROM outbox.lint_projections() UNION ALL SELECT * FROM outbox.lint_archive()) f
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

-- ---- sql/install/monitor/health.sql

CALL outbox.declare_reason('library_not_preloaded', 'critical', found_by => NULL,
    section => 'Library not preloaded', meaning => 'events are kept, but not published',
    remedy => 'Add "outbox" to shared_preload_libraries and restart the server.');
CALL outbox.declare_reason('wrong_version', 'critical', found_by => NULL,
    section => 'Wrong version', meaning => 'the library and the extension have different versions',
    remedy => 'Restart the server if it has the old library. As a superuser, run ALTER EXTENSION outbox UPDATE;');
CALL outbox.declare_reason('standby', 'warning', found_by => NULL,
    section => 'Standby', meaning => 'this server publishes nothing',
    remedy => 'Connect to the primary.');
CALL outbox.declare_reason('tables_locked', 'critical', found_by => NULL,
    section => 'Tables locked', meaning => 'a table of the extension is locked, so some checks could not run',
    remedy => 'End the transaction that holds the lock. To find it, run SELECT pid, relation::regclass, mode FROM '
              'pg_locks WHERE granted AND mode = ''AccessExclusiveLock'' AND relation IS NOT NULL;');
CALL outbox.fix_settings('outbox.health');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'health');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lag_limit, remedy_text, judge_finding}'::name[]);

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
COMMENT ON VIEW outbox.own_events IS
'for tenants: the events that the policies of outbox.log let the role see';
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
BEGIN
    -- The update runs this again.
    SELECT pg_catalog.string_agg(
               pg_catalog.format('(%L, %L, %L, %L, %L)', d.key, r.verdict, r.meaning, r.remedy, r.section),
               ', ' ORDER BY d.key COLLATE "C")
    INTO reasons
    FROM pg_catalog.jsonb_each(declared) d,
         pg_catalog.jsonb_to_record(d.value) r (verdict text, meaning text, remedy text, section text);
    SELECT pg_catalog.string_agg(DISTINCT 'SELECT * FROM outbox.' || f || '()' COLLATE "C", ' UNION ALL ') INTO finders
    FROM pg_catalog.jsonb_each(declared) d, pg_catalog.jsonb_array_elements_text(d.value -> 'finders') f;
    EXECUTE pg_catalog.format('CREATE OR REPLACE VIEW outbox.health_reasons AS
        SELECT * FROM (VALUES %s) r (reason, verdict, meaning, remedy, section)', reasons);
    EXECUTE pg_catalog.format(
        'CREATE OR REPLACE FUNCTION outbox.findings(OUT reason text, OUT detail text, OUT remedy text)
         RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS %L',
        'BEGIN RETURN QUERY ' || finders || '; END');
END $$;
COMMENT ON COLUMN outbox.health_reasons.reason IS 'the reason''s name';
COMMENT ON COLUMN outbox.health_reasons.verdict IS
'as in outbox.health()';
COMMENT ON COLUMN outbox.health_reasons.meaning IS 'what the reason means';
COMMENT ON COLUMN outbox.health_reasons.remedy IS 'what to do';
COMMENT ON COLUMN outbox.health_reasons.section IS 'the section of docs/failures.md that explains it';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'health_reasons');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'findings', NULL, '1.3.0');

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

SELECT outbox.grant_new('1.3.0');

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
