-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.3.0'" to load this file. \quit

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

-- This library has taken the locks on the extension's relations by now, but an earlier one has only locked out the
-- writers. If the update needs a lock of theirs, it must fail before PostgreSQL makes one of them the victim of a deadlock.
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
UPDATE outbox.identity SET version = '1.3.0' WHERE version = '1.2.0';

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
    PERFORM outbox.identify(), outbox.tell_armed();
    RAISE LOG USING MESSAGE = format('outbox is armed in database "%s", by "%s"', current_database(), session_user),
        DETAIL = format('It was not armed before, because %s.', reason);
    RETURN true;
END $$;
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{identify, require_armed, tell_armed, log_loaded}'::name[]);

-- ---- sql/install/log/origin.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{current_origin, origin, jump_target, position_gaps}'::name[]);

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

CREATE OR REPLACE FUNCTION outbox.citus_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.citus_tables() t WHERE NOT t.is_local) THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'citus_not_atomic', NULL::text, NULL::text WHERE NOT outbox.citus_is_used()
        UNION
        SELECT CASE r.kind WHEN 'guard' THEN 'guard_broken' ELSE 'capture_broken' END,
               format('%s: Citus has distributed the table since outbox.%s() was called', r.target, r.kind),
               format('As a superuser, run SET citus.enable_unsafe_triggers = on; SELECT outbox.un%s(%L%s); '
                      'then enqueue in the transactions that write the table.',
                      r.kind, r.target, ', ' || quote_literal(nullif(r.name, 'main')))
        FROM (SELECT u.kind, u.target, u.name FROM outbox.rules u
              UNION ALL SELECT 'adopt', a."table", NULL FROM outbox.adoptions a) r
        JOIN outbox.citus_tables() t ON t.relid = r.target AND NOT t.is_local;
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

-- ---- sql/install/enqueue/adopt_presets.sql

INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);

-- ---- sql/install/enqueue/adopt.sql

CALL outbox.fix_settings('outbox.adoption_marking');
CREATE OR REPLACE FUNCTION outbox.adoption_install("table" regclass, call text, condition text, mark text, note text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    key text;
    copied_key text;
    marking text;
    function_name text;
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
    forwarding := format('PERFORM %s FROM (SELECT %s) r WHERE %s', call,
                         outbox.adoption_columns("table", call || ' ' || condition), condition);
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
    taken bigint;
    is_known boolean;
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
            EXECUTE format('SELECT count(e) FROM (SELECT %s AS e FROM (SELECT r.* FROM %s r WHERE %s ORDER BY %s) r) e',
                           call, "table", backlog, coalesce(sort, 'ctid')) INTO taken;
            EXIT;
        EXCEPTION WHEN deadlock_detected THEN
            IF NOT has_table OR tries_left = 0 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.1);
        END;
    END LOOP;
    IF outbox.adoption_marking("table", mark, backlog) IS NOT NULL THEN
        EXECUTE outbox.adoption_marking("table", mark, backlog);
    END IF;

    PERFORM outbox.adoption_install("table", call, condition, mark,
        format('forwards rows to outbox, preset "%s", since epoch %s, after a backlog of %s', coalesce(preset, ''),
               floor(extract(epoch FROM clock_timestamp())), taken));
    RETURN taken;
END $$;
COMMENT ON FUNCTION outbox.adopt IS
'enqueues the unpublished rows of an existing outbox table, forwards each new row from now on, and returns the number of rows taken over. See docs/migrating.md';
CALL outbox.fix_settings('outbox.adopt');
CREATE OR REPLACE FUNCTION outbox.unadopt("table" regclass)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    function_name text;
BEGIN
    SELECT a.function::text INTO function_name FROM outbox.adoptions a WHERE a."table" = "table";
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s is not adopted', "table"), HINT = 'SELECT * FROM outbox.adoptions lists the adopted tables.';
    END IF;
    -- Citus refuses to drop the function after it has dropped the shards' triggers in parallel.
    PERFORM set_config('citus.multi_shard_modify_mode', 'sequential', true)
    FROM outbox.citus_tables() t WHERE t.relid = "table" AND NOT t.is_local;
    PERFORM outbox.lock_table("table", 'ACCESS EXCLUSIVE');
    EXECUTE format('DROP TRIGGER outbox_adopted ON %s', "table");
    -- A copy of the trigger on another table still needs the function.
    IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = function_name::regprocedure) THEN
        EXECUTE format('DROP FUNCTION %s', function_name);
    END IF;
END $$;
CALL outbox.fix_settings('outbox.unadopt');
COMMENT ON COLUMN outbox.adoptions.table IS 'the adopted table';
COMMENT ON COLUMN outbox.adoptions.preset IS 'the preset that it was adopted with';
COMMENT ON COLUMN outbox.adoptions.since IS 'when it was adopted';
COMMENT ON COLUMN outbox.adoptions.backlog IS 'the number of existing rows that were enqueued then';
COMMENT ON COLUMN outbox.adoptions.adopted_by IS 'the role with whose rights rows are forwarded';
COMMENT ON COLUMN outbox.adoptions.function IS 'the trigger''s function';
COMMENT ON COLUMN outbox.adoptions.enabled IS 'whether the trigger is enabled';
CREATE FUNCTION outbox.adoption_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'adoption_disabled', format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('As role %s, run ALTER TABLE %2$s ENABLE TRIGGER outbox_adopted; to forward the missed rows, run '
                      'SELECT outbox.unadopt(%2$L); and adopt the table again with those rows as backlog.',
                      c.relowner::regrole, a."table")
        FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table" WHERE NOT a.enabled;
END $$;
COMMENT ON FUNCTION outbox.adoption_findings() IS 'disabled adoptions, for outbox.health()';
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

CREATE FUNCTION outbox.refusal_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
BEGIN
    IF most > 0 THEN
        RETURN QUERY
            SELECT 'max_pending_reached', format('%s events are pending, and outbox.max_pending is %s', sum(s.backlog), most), NULL::text
            FROM outbox.status() s WHERE s.database = current_database() HAVING sum(s.backlog) >= most;
    END IF;
    RETURN QUERY SELECT 'enqueue_refused', l.object || ': ' || l.problem, l.remedy FROM outbox.lint_log() l;
END $$;
COMMENT ON FUNCTION outbox.refusal_findings() IS 'what makes enqueueing fail, for outbox.health()';
CALL outbox.declare_reason('max_pending_reached', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Too many pending events', meaning => 'enqueueing fails because outbox.max_pending is reached',
    remedy => 'Repair what holds up publishing, or raise outbox.max_pending.');
CALL outbox.declare_reason('enqueue_refused', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Log with triggers', meaning => 'enqueueing fails because the log has triggers or row-level security',
    remedy => 'Remove the triggers and row-level security from the log.');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_log');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'refusal_findings', NULL, '1.3.0');

-- ---- sql/install/relay/waiting.sql

CREATE FUNCTION outbox.relay_waits(
    OUT relay integer, OUT stream text, OUT scheduled bigint, OUT unread_from bigint, OUT is_crowded boolean,
    OUT due_from timestamptz)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_relay_waits'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'relay_waits' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.relay_waits() IS
'a row for each relay of this database with what waits and where it reads, and one for each of its streams';
CREATE FUNCTION outbox.scheduled_events(relay integer, stream text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT outbox.library_fits() THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT coalesce(sum(w.scheduled), 0) FROM outbox.relay_waits() w
            WHERE w.relay = coalesce($1, w.relay) AND w.stream IS NOT DISTINCT FROM $2);
END $$;
COMMENT ON FUNCTION outbox.scheduled_events IS
'the number of pending events that wait for a not_before; a null argument means all relays or all streams';
CREATE FUNCTION outbox.first_late_event(after bigint, tries integer DEFAULT 20, OUT "position" bigint, OUT since timestamptz, OUT is_sure boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = '50ms'
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 2000;
    cutoff timestamptz := clock_timestamp() - outbox.lag_limit();
    -- A predecessor may have been settled just now, so this is the oldest watermark that relays keep.
    watermark bigint := coalesce((SELECT m.position FROM outbox.watermark m ORDER BY 1 DESC OFFSET 99 LIMIT 1), 0);
    last record;
BEGIN
    SELECT count(*) FILTER (WHERE l.created_at < cutoff) AS old, max(l.position) AS position INTO last
    FROM (SELECT x.position, x.created_at FROM outbox.log x
          WHERE x.position > after ORDER BY x.position LIMIT most) l;
    IF last.old > 0 THEN
        SELECT e.position, e.since INTO first_late_event."position", first_late_event.since
        FROM (SELECT DISTINCT ON (l.aggregate_type, l.aggregate_id)
                     l.aggregate_type, l.aggregate_id, l.position, greatest(l.created_at, l.not_before) AS since
              FROM outbox.log l
              WHERE l.position > after AND l.position <= last.position AND greatest(l.created_at, l.not_before) < cutoff
                AND outbox.settled_at(l.position) IS NULL
                AND NOT EXISTS (SELECT FROM outbox.delivery d WHERE d.position = l.position AND d.state <> 'r')
              ORDER BY l.aggregate_type, l.aggregate_id, l.position) e
        -- An event is not due before each predecessor is due or gone.
        WHERE NOT current_setting('outbox.preserve_aggregate_order')::boolean OR NOT EXISTS (
            SELECT FROM outbox.log p LEFT JOIN outbox.delivery d ON d.position = p.position
            WHERE p.agg_key = ANY ((SELECT outbox.aggregate_keys(e.aggregate_type, e.aggregate_id))::bigint[])
              AND p.position > watermark AND p.position < e.position AND p.not_before >= cutoff
              AND coalesce(d.discarded_at, outbox.settled_at(p.position), cutoff) >= cutoff
            OFFSET 0)
        ORDER BY e.since LIMIT 1;
    END IF;
    is_sure := last.old < most OR first_late_event."position" IS NOT NULL;
EXCEPTION WHEN lock_not_available THEN
    IF tries = 1 THEN
        RAISE;
    END IF;
    SELECT * INTO first_late_event."position", first_late_event.since, is_sure FROM outbox.first_late_event(after, tries - 1);
END $$;
COMMENT ON FUNCTION outbox.first_late_event IS
'part of outbox.health(): an event that has been due for too long, among the first ones after a position';
CREATE FUNCTION outbox.waiting_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT outbox.library_fits() THEN
        RETURN;
    END IF;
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
COMMENT ON FUNCTION outbox.waiting_findings() IS 'too many waiting aggregates, and late events, for outbox.health()';
CALL outbox.declare_reason('too_many_waiting', 'critical', found_by => 'outbox.waiting_findings',
    section => 'Too many waiting aggregates', meaning => 'a relay has reached outbox.max_waiting_aggregates',
    remedy => 'Raise outbox.max_waiting_aggregates and reload, or end what makes the aggregates wait.');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'scheduled_events', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{relay_waits, first_late_event, waiting_findings}'::name[]), '1.3.0';

-- ---- sql/install/monitor/status.sql

COMMENT ON FUNCTION outbox.status() IS
'returns one row for each relay of every database in the server, from shared memory. Add `WHERE database = current_database()` to see only your own. docs/failures.md explains the states';
CREATE OR REPLACE VIEW outbox.stat_relays AS
SELECT c.relay, c.pid, s.state, c.published, c.bytes, c.failed, c.dead_letters, c.settles, c.batches, c.connects, c.last_published,
       coalesce(outbox.stats_reset_at(), pg_catalog.pg_postmaster_start_time()) AS stats_reset,
       outbox.scheduled_events(c.relay, NULL) AS scheduled
FROM outbox.relay_counters() c
LEFT JOIN outbox.status() s ON s.database = pg_catalog.current_database() AND s.relay = c.relay;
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
COMMENT ON VIEW outbox.latency IS
'the time that each stage of publishing has taken since the last reset. The stage "commit to ack" is measured on a sample of the events. Percentiles are accurate to 12.5 %';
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
'waits until every event that was committed before the call is published, is a dead letter or is discarded. Returns false if the timeout ends first';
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
'whether an earlier attempt may have reached the stream. It is always true on a sidecar, because another one may have sent the event. Elsewhere it becomes true in four cases: the event or its batch had a failure of class unknown; the server started or the database was restored while the event was unpublished; the relays changed after it or a later event had been sent; or an outside relay reported a failure that was not a refusal. False means that the event was never sent or was always refused. It is null if that was not recorded';
CALL outbox.copy_comments('outbox.dead_letters', 'outbox.discarded_events');
COMMENT ON COLUMN outbox.discarded_events.discarded_at IS 'when the event was discarded';
COMMENT ON COLUMN outbox.discarded_events.discarded_by IS 'the session user who discarded it';
COMMENT ON COLUMN outbox.discarded_events.discard_reason IS 'the reason that was given';
COMMENT ON COLUMN outbox.discarded_events.may_be_delivered IS 'whether an earlier attempt may have reached the stream, as in outbox.dead_letters';
CALL outbox.copy_comments('outbox.events', 'outbox.blocked_aggregates');
COMMENT ON COLUMN outbox.blocked_aggregates.head_position IS 'the position of the event that the aggregate waits for';
COMMENT ON COLUMN outbox.blocked_aggregates.head_event_id IS 'the id of that event';
COMMENT ON COLUMN outbox.blocked_aggregates.reason IS
'retrying, which ends by itself; or blocked or parked, which need an operator';
COMMENT ON COLUMN outbox.blocked_aggregates.age IS 'the time since that event was enqueued';
COMMENT ON COLUMN outbox.blocked_aggregates.depth IS 'the number of later events of the aggregate';
COMMENT ON COLUMN outbox.blocked_aggregates.error_code IS 'the error code of JetStream, or 0 if the error has none';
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

CREATE OR REPLACE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    aggregates bigint;
    example bigint;
    advice CONSTANT text := 'List them with SELECT * FROM outbox.%s; repair the cause, and run '
        'SELECT outbox.redrive(); to give up one event instead, run '
        'SELECT outbox.discard(''unwanted'', event_id) FROM outbox.dead_letters WHERE position = %s;';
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
                                             ORDER BY x.next_attempt_at DESC LIMIT 1)), NULL::text;
    END IF;
    SELECT count(*), min(x.position) INTO n, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')),
                   format(advice, 'dead_letters', example);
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
    remedy => 'Give each event its own event_id, and enqueue the missing events again. To end this warning, run '
              'SELECT outbox.reset_stats();');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'duplicate_findings');

-- ---- sql/install/relay/pauses.sql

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
    PERFORM outbox.check_filter(subject), outbox.refuse_spare();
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
    PERFORM outbox.refuse_spare();
    DELETE FROM outbox.pauses p
    WHERE p.aggregate_type IS NOT DISTINCT FROM aggregate_type AND p.subject IS NOT DISTINCT FROM subject;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
CREATE FUNCTION outbox.pause_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'paused', format('publishing of %s was paused at %s by %s%s',
                      coalesce(nullif(concat_ws(' and ', 'aggregate type "' || p.aggregate_type || '"', 'subject "' || p.subject || '"'), ''), 'all events'),
                      p.paused_at, p.paused_by, ': ' || p.reason),
               format('SELECT outbox.resume(%s);', concat_ws(', ', 'aggregate_type => ' || quote_literal(p.aggregate_type), 'subject => ' || quote_literal(p.subject)))
        FROM (SELECT * FROM outbox.pauses LIMIT 100) p;
END $$;
COMMENT ON FUNCTION outbox.pause_findings() IS 'the pauses, for outbox.health()';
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
COMMENT ON FUNCTION outbox.route IS
'sends the events of an aggregate type to a stream other than outbox.stream, or spreads its aggregates over several streams.
It replaces an existing route of the type, and returns the names of the streams. See docs/routes.md';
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

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_details, require_unlimited_streams}'::name[]), '1.2.0';
CALL outbox.declare_reason('storage_nearly_full', 'warning', found_by => 'outbox.storage_findings',
    section => 'Storage nearly full', meaning => 'an account or a stream has used 80 % of its storage',
    remedy => 'Give the account''s streams a max_age or max_bytes, remove messages, or raise the limit.');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'relay_hint', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{stream_facts, nats_library, lint_streams, storage_findings, stream_remedy}'::name[]);

-- ---- sql/install/relay/stream_status.sql

CREATE OR REPLACE VIEW outbox.stream_status AS
SELECT s.stream, s.state, s.since, s.backlog, s.oldest_pending_age, s.in_flight, coalesce(g.published, 0) AS published, coalesce(g.bytes, 0) AS bytes,
       coalesce(g.failed, 0) AS failed, coalesce(g.dead_letters, 0) AS dead_letters, g.last_published, s.last_error,
       CASE WHEN s.backlog IS NOT NULL THEN outbox.scheduled_events(NULL, CASE WHEN count(*) OVER () > 1 THEN s.stream END)
       END AS scheduled
FROM outbox.stream_states() s LEFT JOIN outbox.group_counters('s') g ON g.name = pg_catalog.left(s.stream, 127);
COMMENT ON VIEW outbox.stream_status IS
'one row for outbox.stream and for each stream that a route leads to, with its worst state among the relays of the
server. With many hundreds of routed streams, the state of some is unknown until you raise outbox.max_databases';
CALL outbox.copy_comments('outbox.stat_streams', 'outbox.stream_status');
COMMENT ON COLUMN outbox.stream_status.state IS 'as in outbox.status(), or refusing, or unknown';
COMMENT ON COLUMN outbox.stream_status.since IS 'when this state began';
COMMENT ON COLUMN outbox.stream_status.backlog IS 'pending events; with routes, only those that the relays have read';
COMMENT ON COLUMN outbox.stream_status.oldest_pending_age IS 'how long the oldest of them has been due; null if none is';
COMMENT ON COLUMN outbox.stream_status.scheduled IS
'those of them that a relay has read, and whose aggregate waits for a not_before';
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
            WHEN last_error ~ 'error 10077: maximum' THEN format('Make room in stream %s: raise its limits, or remove messages.', stream)
            ELSE format('Run nats stream info %s to check that it has a leader, has storage and takes the subjects.',
                        outbox.shell_word(stream)) END;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'SELECT', 'stream_status', '1.1.0'), ('monitor', 'EXECUTE', 'stream_states', '1.1.0'),
    ('owner', 'ALL', 'relay_streams', '1.1.0'), ('owner', 'ALL', 'named_stream_remedy', '1.1.0'), ('owner', 'ALL', 'stream_findings', '1.1.0');

-- ---- sql/install/relay/outside_relays.sql

COMMENT ON FUNCTION outbox.error_counts() IS
'counts the failed attempts to publish in this database since the server started, by class of error (see docs/delivery.md)';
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
BEGIN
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
            AND NOT (s.state = 'not running' AND locked_out)
            AND NOT (s.state IN ('not connected', 'stream unavailable', 'broker unavailable') AND s.stream = ANY (named))
        UNION ALL
        SELECT 'relay_frozen', format('relay %s (process %s, %s): its lease has expired, but no other relay can take over while its transaction is open', s.relay, s.pid, s.server),
               format('SELECT pg_terminate_backend(%s); -- Run it as a superuser.', s.pid)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state = 'lease expired' AND s.slots > 0
        UNION ALL
        SELECT 'relays_missing', format('only %s of %s relays are running', count(*), workers), NULL
        FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) BETWEEN 1 AND workers - 1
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

-- ---- sql/install/retention/clock.sql

CALL outbox.declare_reason('clock_jumped', 'warning', found_by => 'outbox.clock_findings',
    section => 'Clock jumped', meaning => 'the system''s clock was set within the last hour',
    remedy => 'Check the system''s clock and its time source. The warning ends when the clock is set back, or after '
              'an hour.');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{clock_spans, clock_readings, clock_history, record_clock, add_clock_spans, steady_time, stamps_since, clock_findings}'::name[]);

-- ---- sql/install/retention/dumps.sql

CREATE OR REPLACE FUNCTION outbox.dump_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'retention_held_up', format('events are due for removal, but a dump is under way (process %s, since %s)', d.pid, d.started),
               format('Wait for the dump. If it hangs, as a superuser run SELECT pg_terminate_backend(%s);', d.pid)
        FROM outbox.awaited_dumps d, LATERAL pg_stat_get_activity(d.pid) a WHERE a.xact_start = d.started ORDER BY d.started LIMIT 1;
END $$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{awaited_dumps, running_dumps, dump_trouble, await_dumps, dump_findings}'::name[]);

-- ---- sql/install/retention/ranges.sql

CREATE FUNCTION outbox.replay_trouble(child integer, before timestamptz) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT format('replay %s has not passed it yet', j.batch_id)
            FROM outbox.replay_job j LEFT JOIN outbox.ring r ON r.child = $1
            WHERE j.source = 'log' AND j.state IN ('queued', 'running')
              AND j.requested_at <@ outbox.stamps_since(before)
              AND (j.from_position <= r.last_position AND j.position_reached < r.last_position) IS NOT FALSE
            ORDER BY j.requested_at LIMIT 1);
END $$;
COMMENT ON FUNCTION outbox.replay_trouble IS 'which replay keeps a range from being removed; null: none';
CREATE OR REPLACE FUNCTION outbox.range_survey(
    child integer, before timestamptz, dead_before timestamptz, max_kept integer, as_if_closed boolean DEFAULT false,
    OUT newest timestamptz, OUT kept bigint, OUT reason text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    closed timestamptz;
    sealed boolean;
    positions bigint[];
    size bigint;
    recent tstzmultirange := outbox.stamps_since(before);
    young timestamptz;
BEGIN
    SELECT r.closed_at, r.last_position IS NOT NULL INTO closed, sealed FROM outbox.ring r WHERE r.child = child;
    EXECUTE format('SELECT max(settled_at), max(settled_at) FILTER (WHERE settled_at <@ $1) FROM outbox.ledger_%s', child) INTO newest, young USING recent;
    newest := coalesce(young, newest);
    -- A range that has published nothing waits as well, or its events would be carried over again and again.
    IF newest IS NULL AND (closed <@ recent) IS NOT FALSE AND NOT outbox.range_has_expired(child, before, dead_before) THEN
        young := coalesce(closed, clock_timestamp());
    END IF;
    IF closed IS NULL AND NOT as_if_closed THEN
        reason := 'it takes new events';
    ELSIF before IS NULL THEN
        reason := 'outbox.retention is off';
    ELSIF young IS NOT NULL THEN
        reason := CASE WHEN newest IS NULL THEN 'none of its events is published, and it took new events until '
                       ELSE 'its newest event was published at ' END || young;
    ELSIF NOT sealed AND NOT as_if_closed THEN
        reason := coalesce(outbox.range_trouble(child), 'the cleaner has not got its lock yet');
    ELSE
        reason := coalesce(outbox.loss_trouble(child), outbox.replay_trouble(child, before));
    END IF;
    IF reason IS NULL THEN
        SELECT array_agg(k) INTO positions FROM outbox.range_keeps(child, before, dead_before, max_kept) k;
        kept := coalesce(cardinality(positions), 0);
        EXECUTE format('SELECT sum(octet_length(payload)) FROM outbox.log_%s WHERE position = ANY ($1)', child) INTO size USING positions;
        IF kept >= max_kept OR size > 67108864 THEN
            reason := format('too much of it must be kept: %s events that are pending, blocked or dead letters', CASE WHEN kept >= max_kept THEN kept || ' or more' ELSE kept::text END);
        END IF;
    END IF;
END $$;
CALL outbox.fix_settings('outbox.ranges');
CREATE FUNCTION outbox.retention_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    overdue timestamptz := outbox.steady_time() - 1.5 * nullif(current_setting('outbox.retention'), '-1')::interval - interval '10 min';
BEGIN
    IF EXISTS (SELECT FROM outbox.ring WHERE NOT closed_at <@ (SELECT outbox.stamps_since(overdue))) THEN
        RETURN QUERY
            SELECT 'retention_held_up', format('the range that was closed at %s has not been removed: %s', r.closed_at,
                          coalesce(v.reason, t.trouble, 'the cause is not known')),
                   CASE WHEN num_nonnulls(v.reason, t.trouble) = 0 THEN 'SELECT * FROM outbox.purge();' END
            FROM (SELECT * FROM outbox.ring WHERE closed_at IS NOT NULL ORDER BY generation LIMIT 1) r, outbox.retention_cutoffs() c,
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 10000) v,
                 outbox.range_trouble(r.child) t(trouble)
            WHERE NOT r.closed_at <@ outbox.stamps_since(overdue);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.retention_findings() IS 'old events that stay, for outbox.health()';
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
'removes the ranges whose events were all published up to the time `before`, or at least `older_than` ago. Without either, it uses outbox.retention.
It returns a row for each range, with the reason if the range is kept. With `dry_run` it removes nothing';
CALL outbox.fix_settings('outbox.purge');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'purges');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'purges', NULL, '1.3.0');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'purge');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'run_cleaner');

-- ---- sql/install/retention/archive.sql

COMMENT ON VIEW outbox.archive_files IS
'the files that were written to outbox.archive_directory';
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
CREATE FUNCTION outbox.archive_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF EXISTS (SELECT FROM outbox.archive_troubles) THEN
        RETURN QUERY
            SELECT 'archive_failing', format('archiving of range %s has been failing since %s (attempts: %s): %s', t.range, t.since, t.failures, t.error), NULL::text
            FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.archive_findings() IS 'ranges that cannot be archived, for outbox.health()';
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

-- ---- sql/update/1.3.0/replay_job.sql

ALTER TABLE outbox.replay_job ADD COLUMN stored text;

-- ---- sql/install/replay/jobs.sql

CREATE OR REPLACE FUNCTION outbox.replay_resume(batch_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    job outbox.replay_job;
BEGIN
    PERFORM outbox.require_armed();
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
CALL outbox.copy_comments('outbox.replays', 'outbox.replay_progress');
COMMENT ON COLUMN outbox.replay_progress.rate IS 'events per second of the current run';
COMMENT ON COLUMN outbox.replay_progress.eta IS 'time left at that rate';
CREATE FUNCTION outbox.replay_findings(OUT reason text, OUT detail text, OUT remedy text)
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
                    ELSE 'See the server log, and check that one of max_worker_processes is free;'
                         || ' to abandon the replay instead'
               END || format(', run SELECT outbox.replay_cancel(%L);', j.batch_id)
        FROM outbox.replay_job j
        WHERE j.source <> 'verify' -- Its caller gets the error.
          AND (j.state = 'stopped' OR j.state IN ('queued', 'running') AND (j.last_error IS NOT NULL OR greatest(j.requested_at, j.updated_at) < clock_timestamp() - interval '1 min'));
END $$;
COMMENT ON FUNCTION outbox.replay_findings() IS 'replays that have stopped, for outbox.health()';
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
CREATE OR REPLACE FUNCTION outbox.check_replay(job outbox.replay_job, caller oid) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given text;
BEGIN
    FOREACH given IN ARRAY ARRAY[job.subject, job.event_type, job.aggregate_type, job.aggregate_id, job.target_url, job.target_stream, job.target_prefix, job.source_text] LOOP
        IF given = '' THEN
            RAISE invalid_parameter_value USING MESSAGE = 'an argument of a replay must not be empty',
                HINT = 'Leave it out, or give null.';
        END IF;
    END LOOP;
    IF job.from_time > job.to_time THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the time range of a replay ends before it begins',
            DETAIL = format('It goes from %s to %s.', job.from_time, job.to_time);
    END IF;
    IF job.from_position > job.to_position THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the position range of a replay ends before it begins',
            DETAIL = format('It goes from %s to %s.', job.from_position, job.to_position);
    END IF;
    IF job.aggregate_id IS NOT NULL AND job.aggregate_type IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'aggregate_id needs aggregate_type',
            DETAIL = 'Ids are unique within a type only.';
    END IF;
    IF job.subject !~ E'^(\\*|[^\\s.*>]+)(\\.(\\*|[^\\s.*>]+))*(\\.>)?$' AND job.subject <> '>' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('subject "%s" is not a valid pattern', job.subject),
            DETAIL = 'Tokens between dots are text without blanks, or "*"; the last one may be ">".';
    END IF;
    IF job.target_prefix !~ E'^[^\\s.*>$]+(\\.[^\\s.*>]+)*$' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('target_prefix "%s" is not the beginning of a subject', job.target_prefix),
            DETAIL = 'It consists of tokens without blanks and wildcards, with dots between them and none at the end.';
    END IF;
    IF job.target_stream !~ '^[!-~]{1,255}$' OR job.target_stream ~ E'[.*>/\\\\]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not the name of a stream', job.target_stream);
    END IF;
    IF job.target_url IS NOT NULL AND NOT outbox.is_nats_url(job.target_url) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'target_url is not a list of NATS URLs',
            HINT = 'Separate them with commas. Example: nats://nats.example.com:4222';
    END IF;
    IF job.source = 'clickhouse' AND NOT outbox.is_clickhouse_url(job.source_text) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'clickhouse is not the URL of a ClickHouse table',
            HINT = 'Example: https://clickhouse.example.com:8443/database/table';
    END IF;
    IF job.rate < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1 message per second', HINT = 'Leave it out for no limit.';
    END IF;
    -- What reads files, calls other servers or runs SQL does so with the server's rights.
    IF (job.source <> 'log' OR job.target_url IS NOT NULL) AND NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.oid = caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'only a superuser may replay from a query, files or another server, or to another server';
    END IF;
END $$;
CREATE FUNCTION outbox.report_unarchived(job outbox.replay_job, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    in_log outbox.replay_job := job;
    rest text;
    logged record;
    remedy constant text := 'Replay the archive without to_time and to_position, and the rest from the log.';
BEGIN
    IF current_setting('outbox.envelope', true) = 'structured' AND getdatabaseencoding() <> 'UTF8' THEN
        RAISE WARNING USING MESSAGE = 'non-ASCII texts that were archived before version 1.3.0 are sent as data_base64',
            DETAIL = format('Those archives have them as bytes in %s.', getdatabaseencoding());
    END IF;
    in_log.source := 'log';
    EXECUTE format('SELECT $1 || position FROM (%s ORDER BY l.position LIMIT 1) r', outbox.replay_query(in_log))
    INTO rest USING 'matching events are still in the log, from position ';
    IF rest IS NULL THEN
        RETURN;
    ELSIF job.to_time = 'infinity' AND job.to_position = 9223372036854775807 THEN
        RAISE NOTICE USING MESSAGE = rest, DETAIL = 'The replay covers what the archive has.';
        RETURN;
    END IF;
    -- The original of a restored dump may have archived them since.
    SELECT * INTO logged FROM outbox.replay_survey(in_log) LIMIT 1;
    job.from_position := logged.first_position;
    job.to_position := logged.last_position;
    IF EXISTS (SELECT FROM outbox.replay_survey(job) s WHERE s.event_type IS NULL AND s.events = logged.events
               AND s.first_time = logged.first_time AND s.last_time = logged.last_time) THEN
        RETURN;
    ELSIF dry_run THEN
        RAISE WARNING USING MESSAGE = rest, DETAIL = 'The replay would be refused.', HINT = remedy;
    ELSE
        RAISE no_data_found USING MESSAGE = rest, DETAIL = 'The replay would be incomplete.', HINT = remedy;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_unarchived IS
'refuses a replay of an archive that ends among events of the log; a dry run, and one without an end, are only told';
CREATE VIEW outbox.sent_payloads AS
-- With a second FROM item, nobody can write into the log through the view.
SELECT l.position, l.payload_kind AS kind, l.payload AS bytes FROM outbox.log l, (SELECT) read_only;
COMMENT ON VIEW outbox.sent_payloads IS 'the exact bytes of each payload, for the command outbox-replay';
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
    PERFORM outbox.check_replay(job, caller);
    PERFORM outbox.check_filter(subject);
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
        SELECT coalesce(array_agg(r.generation), '{1}') INTO job.ranges FROM outbox.ring r;
    ELSIF job.source <> 'query' THEN
        PERFORM outbox.report_unarchived(job, NOT has_target OR dry_run IS TRUE);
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
'sends again the published events that match all given arguments. Times refer to created_at, and ranges include both ends. A background worker starts the job at commit.
With `dry_run => true`, the call only counts, and returns one row for the total and one for each event type.
It also only counts if `target_stream`, `target_prefix` and `target_url` are all null, unless the database has routes and you pass `dry_run => false`. See docs/replay.md';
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
'the highest position to replay; events that were enqueued after the call are left out';
COMMENT ON COLUMN outbox.former_marks.life IS 'how many losses of the stream came before';
COMMENT ON COLUMN outbox.former_marks.sequence IS 'the highest sequence that the stream has acknowledged';
COMMENT ON COLUMN outbox.former_marks.refilled IS 'whether a relay has yet to move the mark past a repair';
COMMENT ON COLUMN outbox.former_marks.absent IS 'whether it did not exist at the last look';
COMMENT ON COLUMN outbox.former_marks.absent_since IS 'when it was first found absent';
COMMENT ON COLUMN outbox.absence_losses.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.absence_losses.to_position IS
'the highest position to replay; events that were enqueued after the call are left out';
COMMENT ON COLUMN outbox.absence_losses.life IS 'as in outbox.former_marks';
COMMENT ON COLUMN outbox.absence_losses.noticed_at IS 'when the stream was first found absent';
COMMENT ON COLUMN outbox.absence_losses.evidence IS 'why it counts as lost';
COMMENT ON VIEW outbox.stream_losses IS 'the streams that may have lost events: they were recreated, reverted to an older state, or are gone and out of use.
Retention keeps their events until they are verified. See docs/recovery.md';
COMMENT ON COLUMN outbox.stream_losses.stream IS 'the stream that may have lost events';
COMMENT ON COLUMN outbox.stream_losses.noticed_at IS 'when a relay first noticed it';
COMMENT ON COLUMN outbox.stream_losses.losses IS 'how often it has happened since then';
COMMENT ON COLUMN outbox.stream_losses.evidence IS 'what the relay saw the last time';
COMMENT ON COLUMN outbox.stream_losses.to_position IS 'the stream''s events up to this position are concerned';
COMMENT ON COLUMN outbox.stream_losses.unverifiable IS 'how many of them the last verify could not judge; null before a verify';
COMMENT ON COLUMN outbox.stream_losses.remedy IS 'the call that verifies and repairs them';
CREATE OR REPLACE FUNCTION outbox.save_mark(
    stream text, life bigint, sequence bigint, named_sequence bigint, named_id text, witness_sequence bigint, witness_ns bigint, created_ns bigint,
    followed_refill boolean, loss text, was_absent boolean, absent boolean)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    INSERT INTO outbox.stream_mark VALUES (stream, life) ON CONFLICT DO NOTHING;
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
CREATE OR REPLACE FUNCTION outbox.end_absence(stream text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.stream_mark m
    SET life = m.life + 1, sequence = 0, named_sequence = 0, witness_sequence = 0, created_ns = 0,
        refilled = false, absent = false
    WHERE m.stream = stream AND m.absent;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
CREATE OR REPLACE FUNCTION outbox.cover_losses(run uuid, stream text, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    gone outbox.absence_losses;
BEGIN
    FOR gone IN SELECT * FROM outbox.absence_losses a WHERE a.stream = coalesce(stream, a.stream) ORDER BY a.stream LOOP
        INSERT INTO outbox.stream_loss SELECT gone.* WHERE outbox.end_absence(gone.stream) ON CONFLICT DO NOTHING;
    END LOOP;
    UPDATE outbox.stream_loss l SET runs = run || l.runs[1:99]
    WHERE l.stream = coalesce(stream, l.stream)
      AND NOT EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress @> '{"succeeds": true}')
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position < from_position)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position > to_position)
      AND (num_nonnulls(from_time, to_time) = 0
           OR NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND (e.created_at < from_time OR e.created_at > to_time)));
END $$;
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
                    THEN format('SELECT outbox.forget_loss(%L);', l.stream)
                    WHEN EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress @> '{"succeeds": true}')
                    THEN 'The log lacks the events of earlier sidecars. Stop all sidecars, call outbox.source_resend() '
                         'on the source as its owner, start an empty sidecar, and call outbox.verify() on that sidecar.'
                    ELSE l.remedy END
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
COMMENT ON COLUMN outbox.verify_runs.unverifiable IS 'events that were not seen, and of which it is unknown whether they should be there';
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
CREATE OR REPLACE FUNCTION outbox.check_verify(from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF from_time > to_time OR from_position > to_position THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the range to verify ends before it begins',
            DETAIL = CASE WHEN from_time > to_time THEN format('It goes from %s to %s.', from_time, to_time)
                          ELSE format('It goes from position %s to %s.', from_position, to_position) END,
            HINT = 'Swap the two arguments.';
    END IF;
    IF least(from_position, to_position) < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a position must not be negative', DETAIL = 'Positions begin at 1.', HINT = 'Leave it out for no limit.';
    END IF;
    IF stream COLLATE "C" !~ '^[!-~]{1,255}$' OR translate(stream, '.*>/' || chr(92), '') <> stream THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not the name of a stream', stream),
            DETAIL = 'A name has 1 to 255 ASCII characters without spaces, dots, wildcards and slashes.', HINT = 'Leave the argument out to verify all streams.';
    END IF;
    IF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE feature_not_supported USING MESSAGE = 'outbox.verify() needs isolation level READ COMMITTED',
            DETAIL = 'An older snapshot would hide the results, which a worker writes.', HINT = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
    END IF;
    PERFORM outbox.require_armed();
END $$;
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
    PERFORM outbox.refuse_spare() WHERE repair;
    -- The run may end the loss, so this comes first.
    SELECT outbox.removed_events(max(l.to_position)) INTO unchecked
    FROM (SELECT s.stream, s.to_position FROM outbox.stream_losses s
          UNION ALL SELECT m.stream, m.to_position FROM outbox.stream_mark m WHERE m.absent) l
    WHERE l.stream = coalesce(stream, l.stream);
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
Times refer to created_at, and ranges include both ends. With `repair`, it sends the missing events again if they
have room. See docs/verify.md';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{verify_finding, verify_begin, verify_in_worker, check_verify}'::name[]), '1.1.0';

-- ---- sql/install/capture/locks.sql

CREATE FUNCTION outbox.lock_table_tree(target regclass, mode integer) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_lock_table'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'lock_table_tree' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.lock_table_tree(regclass, integer) IS
'part of outbox.lock_table(): what it does if the library has the version of the SQL objects';
CREATE FUNCTION outbox.lock_table(target regclass, mode text) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    number integer := array_position('{SHARE ROW EXCLUSIVE, EXCLUSIVE, ACCESS EXCLUSIVE}'::text[], mode) + 5;
BEGIN
    IF number IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a lock mode that keeps writers out', mode);
    ELSIF outbox.library_fits() THEN
        PERFORM outbox.lock_table_tree(target, number);
    ELSE
        EXECUTE format('LOCK TABLE %s IN %s MODE', target, mode);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.lock_table(regclass, text) IS
'part of capture(), guard() and adopt(): locks a table and its partitions, and makes nobody the victim of a deadlock';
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
CREATE OR REPLACE FUNCTION outbox.rule_carry(target regclass)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    waiting record;
BEGIN
    IF NOT outbox.library_fits()
       OR NOT EXISTS (SELECT FROM outbox.rules r WHERE r.target = $1 AND r.carrier IS NULL) THEN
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
CREATE OR REPLACE FUNCTION outbox.rule_drop_triggers(kind text, rule_id bigint, target regclass)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t record;
BEGIN
    FOR t IN SELECT g.tgname, r.target FROM outbox.rule_triggers r JOIN pg_trigger g ON g.oid = r.oid
             WHERE r.kind = $1 AND r.id IS NOT DISTINCT FROM $2
               AND r.target = ANY (ARRAY(SELECT outbox.rule_tables($3)))
    LOOP
        EXECUTE format('DROP TRIGGER IF EXISTS %I ON %s', t.tgname, t.target);
    END LOOP;
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_remove(kind text, target regclass, name text)
RETURNS bigint LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    old     record;
    removed bigint;
BEGIN
    FOR old IN
        SELECT r.id, false AS is_orphan FROM outbox.rules r WHERE r.kind = $1 AND r.target = $2 AND r.name = $3
        UNION ALL
        SELECT t.id, true FROM outbox.rule_triggers t WHERE t.kind = $1 AND t.target = $2 AND t.for_each_row
        GROUP BY t.id HAVING NOT outbox.rule_is_defined($1, t.id, $2)
    LOOP
        PERFORM outbox.rule_drop_triggers(kind, old.id, target);
        IF old.is_orphan THEN
            RAISE WARNING 'dropped the triggers of a % of table % that had no definition', kind, target
                USING HINT = 'If the table had several captures, repeat the original call for each of them.';
        END IF;
        removed := old.id;
    END LOOP;
    EXECUTE format('DELETE FROM outbox.%I s WHERE s.target = $1 AND s.name = $2
                    OR NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = s.target)', kind || '_settings')
        USING target, name;
    RETURN removed;
END $$;
CREATE FUNCTION outbox.rule_virtual_column(target regclass, definition jsonb)
RETURNS text LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(a.attname::text)
    FROM pg_attribute a,
         unnest('{key_columns, changed_columns, header_columns, subject_column, version_column}'::text[]) k
    WHERE a.attrelid = $1 AND a.attgenerated = 'v' AND $2 -> k ? a.attname
$$;
COMMENT ON FUNCTION outbox.rule_virtual_column(regclass, jsonb) IS
'a virtual generated column whose value a capture or a guard needs, or null';
CREATE FUNCTION outbox.capture_columns(target regclass, definition jsonb)
RETURNS SETOF name LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.attname FROM pg_attribute a, jsonb_populate_record(NULL::outbox.capture_settings, $2) s
    WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped
      AND (a.attname = ANY (s.key_columns || s.header_columns || s.subject_column || s.version_column)
           OR s.projection IS NULL
              AND (a.attname = ANY (s.columns) AND a.attname <> ALL (s.except_columns)) IS NOT FALSE)
$$;
COMMENT ON FUNCTION outbox.capture_columns IS 'the columns that a capture publishes, apart from its projection';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'capture_columns', NULL, '1.3.0');
CREATE OR REPLACE FUNCTION outbox.rule_save_for(caller oid, kind text, target regclass, name text, settings jsonb)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule_id bigint;
    removed bigint;
    exposed text;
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

-- ---- sql/update/1.3.0/follow_ddl.sql

-- The commands of an event trigger cannot be altered.
DROP EVENT TRIGGER outbox_follow_ddl;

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
CREATE EVENT TRIGGER outbox_follow_ddl ON ddl_command_end
    WHEN TAG IN ('CREATE SCHEMA', 'CREATE TABLE', 'ALTER TABLE',
                 'ALTER FOREIGN TABLE', 'ALTER MATERIALIZED VIEW', 'ALTER TYPE', 'ALTER VIEW')
    EXECUTE FUNCTION outbox.follow_ddl();
ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_ddl IS 'makes captures and guards follow renamed columns and new partitions';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{rule_rename_column, follow_ddl}'::name[]);

-- ---- sql/install/capture/conditions.sql

CREATE OR REPLACE FUNCTION outbox.confine_conditions()
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    triggers pg_trigger[] := ARRAY(
        SELECT t FROM pg_trigger t JOIN unnest(outbox.unconfined_conditions()) u ON u = t.oid);
BEGIN
    PERFORM outbox.lock_table(t.tgrelid, 'SHARE ROW EXCLUSIVE') FROM unnest(triggers) t WHERE t.tgparentid = 0;
    PERFORM outbox.confine_condition(t.tgrelid, t.tgname) FROM unnest(triggers) t WHERE t.tgparentid = 0;
    PERFORM outbox.rule_enable(t.oid, t.tgenabled) FROM unnest(triggers) t;
    RETURN cardinality(triggers);
END $$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{is_unconfined, confine_condition, unconfined_conditions, confine_conditions}'::name[]);

-- ---- sql/install/capture/capture.sql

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
    IF f.provolatile = 'v' AND '{aggregate_type, aggregate_id}' && (f.proargnames || ARRAY(
        SELECT a.attname::text FROM pg_type t JOIN pg_attribute a ON a.attrelid = t.typrelid WHERE t.oid = f.prorettype))
    THEN
        RAISE WARNING 'projection % is VOLATILE and names its own aggregates', function::regprocedure
            USING DETAIL = 'A call that writes cannot be repeated, so it can miss what their previous writer commits.',
                  HINT = 'Declare it STABLE if it has no side effects. Otherwise name the aggregate in outbox.capture().';
    END IF;
    RETURN format('%I.%I', (SELECT n.nspname FROM pg_namespace n WHERE n.oid = f.pronamespace), f.proname);
END $$;
CREATE OR REPLACE FUNCTION outbox.capture_check(settings jsonb, on_key_change text, on_truncate text, on_drift text, header_columns jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wrong text;
BEGIN
    IF on_key_change NOT IN ('split', 'update') OR on_truncate NOT IN ('error', 'event') OR on_drift NOT IN ('warning', 'error') THEN
        RAISE EXCEPTION 'an argument has none of its values' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'on_key_change is split or update, on_truncate is error or event, on_drift is warning or error.';
    END IF;
    SELECT k INTO wrong FROM jsonb_each_text(settings) e (k, v) WHERE k LIKE E'%\\_event' AND (v = '' OR octet_length(v) > 255) LIMIT 1;
    IF wrong IS NOT NULL THEN
        RAISE EXCEPTION '% must have 1 to 255 bytes', wrong USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF jsonb_typeof(header_columns) <> 'object' THEN
        RAISE EXCEPTION 'header_columns must be a JSON object' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'Example: {"tenant": "tenant_id"} for a header "tenant" with the value of column tenant_id.';
    END IF;
    SELECT k INTO wrong FROM jsonb_object_keys(coalesce(header_columns, '{}')) k
    WHERE k !~ '^[A-Za-z0-9!#$%&''*+.^_`|~-]{1,255}$' OR k ~* '^(nats-|ce-|content-type$)' LIMIT 1;
    IF wrong IS NOT NULL THEN
        RAISE EXCEPTION 'header key "%" is not allowed', wrong USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF (SELECT count(*) > least(count(DISTINCT lower(k)), 99) FROM jsonb_object_keys(header_columns) k) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'header_columns has too many keys, or one key twice',
            HINT = 'Give at most 99 keys, which differ in more than their case.';
    END IF;
    IF octet_length(convert_to(settings ->> 'dataschema', 'UTF8')) > 1024 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'dataschema must have at most 1024 bytes';
    END IF;
    IF settings ->> 'projection' IS NOT NULL AND (settings ->> 'columns' IS NOT NULL OR settings ->> 'except_columns' IS NOT NULL
                                                 OR (settings ->> 'old_values')::boolean) THEN
        RAISE EXCEPTION 'a projection makes the payload by itself' USING ERRCODE = 'invalid_parameter_value',
            HINT = 'Leave out columns, except_columns and old_values.';
    END IF;
    IF settings ->> 'version_column' IS NOT NULL AND NOT EXISTS (
        SELECT FROM pg_attribute a WHERE a.attrelid = (settings ->> 'target')::oid AND a.attname = settings ->> 'version_column'
                                     AND a.atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype)) THEN
        RAISE EXCEPTION 'version_column must be an integer column' USING ERRCODE = 'datatype_mismatch';
    END IF;
END $$;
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
END $$;
COMMENT ON FUNCTION outbox.capture IS
'turns changes of a table''s rows into events, by triggers. The table''s owner calls it. See docs/capture.md.

- `aggregate_type` and `aggregate_id` default to the table''s name and the columns of its primary key.
- `insert_event`, `update_event` and `delete_event` are the event types. If any is given, only those operations are captured.
- `condition` is a trigger''s WHEN clause. psql may show it inside a wrapper, and outbox.captures shows it as it was written.
- `changed` ignores updates that leave these columns unchanged.
- `columns` limits the payload to these columns. `except_columns` takes all others, including those that are added later.
- `projection` names a function of the operation, the old row and the new row that computes the events. It returns `jsonb`, `SETOF jsonb`, or rows with a column `payload`.
  Optional columns are `event_type`, `aggregate_type`, `aggregate_id`, `subject`, `dataschema`, `headers` and `aggregate_version`.
  A NULL payload creates no event, and any other NULL keeps the capture''s value.
- `old_values` makes the payload `{"old": {...}, "new": {...}}`.
- `unchanged_updates` creates an event even if an update leaves the payload unchanged.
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
'the state of the triggers: enabled, enabled always, replica only, disabled, or triggers missing';
COMMENT ON COLUMN outbox.guards.id IS 'the number by which the triggers refer to the guard; a copy has the same';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{guard, unguard}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'guards');
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'guards',
    '{guarded, aggregate_type, aggregate_id, event, on_missing, exempt_roles, state, id}', '1.2.0');

-- ---- sql/install/capture/backfill.sql

CALL outbox.fix_settings('outbox.backfill_require_owner');
CREATE OR REPLACE FUNCTION outbox.backfill_backlog()
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relays record;
BEGIN
    SELECT sum(s.backlog) AS backlog, bool_or(s.state = 'library not preloaded') AS not_preloaded INTO relays
    FROM outbox.status() s WHERE s.database = current_database();
    IF relays.not_preloaded THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'outbox is not in "shared_preload_libraries"',
            HINT = 'Add it and restart the server. See docs/failures.md, "Library not preloaded".';
    END IF;
    PERFORM outbox.require_armed();
    RETURN relays.backlog - coalesce(outbox.scheduled_events(NULL, NULL), 0);
END $$;
COMMENT ON FUNCTION outbox.backfill_backlog IS
'part of outbox.backfill(): the number of due events, or null if it is unknown; fails if the database is not armed';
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
                  HINT = 'Enable its triggers, or call outbox.capture() again with the arguments in outbox.captures.';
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
CREATE OR REPLACE FUNCTION outbox.backfill_room(job outbox.backfill_job, batch_size integer, rate integer)
RETURNS integer LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coalesce(outbox.backfill_backlog(), job.events)
                     > least(greatest(5000, 5 * batch_size), l.max_pending / 4) THEN 0
                ELSE greatest(1, least(batch_size, rate / 20, l.max_pending / 10,
                                       current_setting('outbox.max_open_aggregates')::integer / 10)) END
    -- Scheduled events use up a part of outbox.max_pending.
    FROM (SELECT min(nullif(s.value::numeric, 0)) - coalesce(outbox.scheduled_events(NULL, NULL), 0) AS max_pending
          FROM (SELECT current_setting('outbox.max_pending')
                UNION ALL
                SELECT substring(c FROM '^outbox[.]max_pending=([0-9]+)$')
                FROM pg_db_role_setting r, unnest(r.setconfig) c
                WHERE r.setdatabase IN (0, (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()))
               ) s (value)) l
$$;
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

It waits while more than 5,000 events are due, or five times `batch_size` if that is more. It also waits while they take
more than a quarter of what the scheduled events leave of `outbox.max_pending`. Notices report the progress.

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

CREATE OR REPLACE FUNCTION outbox.backfill_key(target regclass, id_columns smallint[])
RETURNS TABLE (place bigint, identity text, value text, type text,
               equal text, after text, up_to text, forward text, backward text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    WITH columns AS (
        SELECT i.indexrelid, i.indisprimary, k.place, k.attnum, k.class, k.collid, a.attname, a.atttypid,
               a.attnotnull AND NOT EXISTS (
                   SELECT FROM pg_constraint n WHERE n.conrelid = target AND n.contype = 'n' AND NOT n.convalidated
                                                 AND n.conkey = ARRAY[k.attnum]) AS attnotnull,
               k.options & 1 <> 0 AS descends, k.options & 2 <> 0 AS nulls_first
        FROM pg_index i,
             unnest(i.indkey::int2[], i.indclass::oid[], i.indcollation::oid[], i.indoption::int2[])
                 WITH ORDINALITY k (attnum, class, collid, options, place)
             LEFT JOIN pg_attribute a ON a.attrelid = target AND a.attnum = k.attnum
        WHERE i.indrelid = target AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND k.place <= i.indnkeyatts
    ), chosen AS (
        SELECT c.indexrelid FROM columns c JOIN pg_opclass o ON o.oid = c.class JOIN pg_am m ON m.oid = o.opcmethod
        GROUP BY c.indexrelid, c.indisprimary HAVING bool_and(c.attnotnull IS TRUE AND m.amname = 'btree')
        ORDER BY bool_and(c.attnum = ANY (id_columns)) DESC, c.indisprimary DESC,
                 array_agg(c.attnum ORDER BY c.place), c.indexrelid
        LIMIT 1
    )
    SELECT c.place, concat_ws(':', c.attnum, c.atttypid, c.class, c.collid, c.descends),
           format('(%I.%I%s%s)', r.relname, c.attname, CASE WHEN t.oid <> c.atttypid THEN '::' || t.name END,
                  ' COLLATE ' || nullif(c.collid, 0)::regcollation::text),
           t.name, s.names[3], s.names[CASE WHEN c.descends THEN 1 ELSE 5 END],
           s.names[CASE WHEN c.descends THEN 4 ELSE 2 END],
           format('USING %s NULLS %s', s.names[CASE WHEN c.descends THEN 5 ELSE 1 END],
                  CASE WHEN c.nulls_first THEN 'FIRST' ELSE 'LAST' END),
           format('USING %s NULLS %s', s.names[CASE WHEN c.descends THEN 1 ELSE 5 END],
                  CASE WHEN c.nulls_first THEN 'LAST' ELSE 'FIRST' END)
    FROM columns c JOIN chosen USING (indexrelid) JOIN pg_opclass o ON o.oid = c.class
         JOIN pg_class r ON r.oid = target,
         -- The strategies 1 to 5 of a btree are <, <=, =, >= and >.
         LATERAL (SELECT array_agg(format('OPERATOR(%s.%s)', p.oprnamespace::regnamespace, p.oprname)
                                   ORDER BY m.amopstrategy) AS names
                  FROM pg_amop m JOIN pg_operator p ON p.oid = m.amopopr
                  WHERE (m.amopfamily, m.amoplefttype, m.amoprighttype) = (o.opcfamily, o.opcintype, o.opcintype)) s,
         LATERAL (WITH RECURSIVE base AS (
                      SELECT y.oid, y.typname, y.typnamespace, y.typbasetype FROM pg_type y
                      WHERE y.oid = (SELECT CASE x.typtype WHEN 'p' THEN c.atttypid ELSE x.oid END
                                     FROM pg_type x WHERE x.oid = o.opcintype)
                      UNION ALL
                      SELECT y.oid, y.typname, y.typnamespace, y.typbasetype
                      FROM base JOIN pg_type y ON y.oid = base.typbasetype)
                  SELECT b.oid, format('%s.%I', b.typnamespace::regnamespace, b.typname) AS name
                  FROM base b WHERE b.typbasetype = 0) t
    ORDER BY c.place;
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no usable unique key', target),
            DETAIL = 'A backfill reads the table in the order of a key, and remembers the key at which it stopped.',
            HINT = 'Add a primary key, or a unique index on NOT NULL columns without expressions or a WHERE clause.';
    END IF;
END $$;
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
      AND EXISTS (WITH RECURSIVE parts (type) AS (
                      SELECT a.atttypid
                      UNION
                      SELECT coalesce(f.atttypid, nullif(t.typbasetype, 0), t.typelem)
                      FROM parts p JOIN pg_type t ON t.oid = p.type LEFT JOIN pg_attribute f ON f.attrelid = t.typrelid)
                  SELECT FROM parts p JOIN pg_cast k ON k.castsource = p.type
                  WHERE k.casttarget = 'json'::regtype AND k.castmethod = 'f')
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
CREATE OR REPLACE FUNCTION outbox.rule_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF EXISTS (SELECT FROM outbox.rule_triggers) OR EXISTS (SELECT FROM outbox.rules) THEN
        RETURN QUERY
            SELECT CASE WHEN l.problem ~ '^triggers of guard|, which guard ' THEN 'guard_broken' ELSE 'capture_broken' END, l.object || ': ' || l.problem, l.remedy
            FROM outbox.lint_rules() l WHERE l.severity = 'error';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.rule_findings() IS 'captures and guards that don''t work, for outbox.health()';
CALL outbox.declare_reason('capture_broken', 'critical', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a capture creates no events, or wrong ones',
    remedy => 'See outbox.lint().');
CALL outbox.declare_reason('guard_broken', 'warning', found_by => 'outbox.rule_findings',
    section => 'Captured table changed', meaning => 'a guard no longer checks its table',
    remedy => 'See outbox.lint().');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'lint_rules');
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'rule_findings');

-- ---- sql/update/1.3.0/conditions.sql

-- Conditions of 1.0.0 run as the table's owner from now on. Earlier updates skip this step under a later library.
-- Under an older library, outbox.lint() reports them instead.
DO $$
BEGIN
    IF outbox.library_fits() THEN
        PERFORM outbox.confine_conditions();
    END IF;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RAISE NOTICE 'a captured table is in use, so the conditions of captures stay as they are'
        USING HINT = 'After the update, run SELECT outbox.confine_conditions().';
END $$;

-- ---- sql/update/1.3.0/definitions.sql

-- Definitions move into their triggers. A writer of such a table may be waiting for this update, so waiting for the
-- table could be a deadlock. outbox.lint() reports the tables that are left out.
DO $$
DECLARE
    target pg_catalog.regclass;
BEGIN
    FOR target IN SELECT DISTINCT r.target FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target
                  WHERE outbox.library_fits() AND c.relkind IN ('r', 'p') LOOP
        BEGIN
            EXECUTE pg_catalog.format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE NOWAIT', target);
            PERFORM outbox.rule_carry(target);
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            RAISE NOTICE 'table % is in use, so its triggers stay as they are', target
                USING HINT = pg_catalog.format('After the update, run SELECT outbox.rule_carry(%L).', target);
        END;
    END LOOP;
END $$;

-- ---- sql/install/consume/inbox.sql

CREATE OR REPLACE FUNCTION outbox.check_inbox_arguments(consumer text, has_null boolean) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF has_null OR consumer IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the arguments must not be null',
            DETAIL = 'A null result could be mistaken for "duplicate".';
    ELSIF octet_length(consumer) NOT BETWEEN 1 AND 255 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a consumer''s name must have 1 to 255 bytes';
    END IF;
END $$;
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_forget');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{inbox, inbox_version, inbox_consumer, note_inbox, check_inbox_arguments}'::name[]);

-- ---- sql/install/consume/inbox_retention.sql

CALL outbox.fix_settings('outbox.inbox_warning');
CREATE OR REPLACE FUNCTION outbox.inbox_configure(
    consumer text, retention interval DEFAULT NULL, stream_age interval DEFAULT NULL, retry_cap interval DEFAULT NULL,
    replay_range interval DEFAULT NULL)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    c record;
    reason text;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, false);
    IF least(retention, stream_age, retry_cap, replay_range) <= '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'times must be positive';
    END IF;
    INSERT INTO outbox.inbox_consumer AS t (consumer, retention, stream_age, retry_cap, replay_range)
    VALUES (consumer, retention, stream_age, retry_cap, replay_range)
    ON CONFLICT ON CONSTRAINT inbox_consumer_pkey DO UPDATE SET
        retention = coalesce(EXCLUDED.retention, t.retention), stream_age = coalesce(EXCLUDED.stream_age, t.stream_age),
        retry_cap = coalesce(EXCLUDED.retry_cap, t.retry_cap), replay_range = coalesce(EXCLUDED.replay_range, t.replay_range)
    RETURNING t.retention, t.stream_age, t.retry_cap, t.replay_range INTO c;
    reason := outbox.inbox_warning(c.retention, c.stream_age, c.retry_cap, c.replay_range);
    IF reason <> '' THEN
        RAISE WARNING USING MESSAGE = format('the inbox of consumer "%s" may accept a duplicate as new', consumer),
            DETAIL = format('It remembers an event for %s, but %s.', coalesce(c.retention, outbox.inbox_default_retention()), reason),
            HINT = 'Raise the consumer''s retention.';
    END IF;
    PERFORM outbox.note_inbox(true);
END $$;
COMMENT ON FUNCTION outbox.inbox_configure IS
'sets how long the inbox remembers a consumer''s events, by default 30 days. A null argument keeps its current value. The call warns if `retention` is too short for the other three periods';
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

-- ---- sql/update/1.3.0/left_messages.sql

-- Messages that wait for a retry outlive unsubscribe().
ALTER TABLE outbox.parked_message ADD COLUMN left_by text COLLATE "C";

-- ---- sql/install/consume/tables.sql

CALL outbox.copy_comments('outbox.events', 'outbox.message');
COMMENT ON COLUMN outbox.message.event_id IS 'the id by which the inbox recognizes the message; see docs/consuming.md';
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
       greatest(g.lag, (SELECT clock_timestamp() - greatest(least(m.taken_at, clock_timestamp()), to_timestamp(0))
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
COMMENT ON COLUMN outbox.subscriptions.failures IS 'tries that have failed alone since the server started';
COMMENT ON COLUMN outbox.subscriptions.parked IS 'messages parked since the server started';
COMMENT ON COLUMN outbox.subscriptions.last_error IS
'the last error of the connection, or of a message that is being retried. Of a handler''s error, a monitor sees only '
'the SQLSTATE and the place';
COMMENT ON COLUMN outbox.subscriptions.missed IS
'messages that the stream removed before they were handled, since outbox.forget_missed()';
COMMENT ON COLUMN outbox.subscriptions.doubts IS
'times that the stream removed messages which may have been for this subscription, since outbox.forget_missed()';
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
CREATE OR REPLACE VIEW outbox.parked_messages AS
SELECT p.id, s.stream, s.durable, (p.message).stream_sequence, (p.message).event_id, (p.message).event_type, (p.message).aggregate_type,
       (p.message).aggregate_id, (p.message).subject, (p.message).headers, (p.message).payload, (p.message).data, (p.message).published_at,
       p.attempts, p.error_code,
       CASE WHEN p.last_error = 'an earlier message of its aggregate has failed' THEN p.last_error
            ELSE outbox.shown_failure(p.last_error, p.error_code, s.run_as, s.handler, (p.message).stream_sequence) END
           COLLATE "default" AS last_error,
       p.parked_at, p.retry
FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE NOT p.waits;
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

CREATE OR REPLACE FUNCTION outbox.check_subscription(
    stream text, durable text, subject text, max_attempts integer, ack_wait interval, batch_size integer)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF stream !~ '^[!-~]{1,255}$' OR stream ~ E'[.*>/\\\\]' OR durable !~ '^[!-~]{1,255}$' OR durable ~ E'[.*>/\\\\]'
        OR length(stream) + length(durable) > 250 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream and durable must be ASCII names without spaces, dots, wildcards or slashes',
            DETAIL = 'Together they may have at most 250 characters.';
    END IF;
    IF subject ~ '[[:space:]]' OR subject ~ E'(^|\\.)(\\.|$)' OR length(subject) > 1024 THEN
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
CREATE OR REPLACE FUNCTION outbox.check_handler_role(caller oid, run_as name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT outbox.may_act_as(caller, run_as) THEN
        RAISE insufficient_privilege
            USING MESSAGE = format('must be a member of role "%s" to let it handle messages', run_as);
    END IF;
    IF NOT (SELECT r.rolcanlogin FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE invalid_authorization_specification
            USING MESSAGE = format('role "%s" can''t log in, so it can''t handle messages', run_as),
            HINT = 'The handler runs in a session of that role. Choose another role with run_as.';
    END IF;
END $$;
CREATE FUNCTION outbox.check_order(s outbox.subscription) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT s.ordered AND s.poison_policy <> 'skip' THEN
        RAISE WARNING 'poison_policy "%" of %/% holds back no message', s.poison_policy, s.stream, s.durable
            USING DETAIL = 'With ordered => false, later messages pass one that fails.', HINT = 'Use ordered => true.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_order IS 'warns of a poison policy that cannot keep the order';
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
    INSERT INTO outbox.subscription AS s (id, stream, durable, subject, handler, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), stream, durable, coalesce(subject, ''),
            outbox.checked_handler(handler, run_as), run_as,
            from_time, ordered, max_attempts, ack_wait, batch_size, route)
    ON CONFLICT ON CONSTRAINT subscription_stream_durable_key DO UPDATE SET
        revision = s.revision + 1, subject = EXCLUDED.subject, handler = EXCLUDED.handler, run_as = EXCLUDED.run_as,
        ordered = EXCLUDED.ordered, max_attempts = EXCLUDED.max_attempts, ack_wait = EXCLUDED.ack_wait, batch_size = EXCLUDED.batch_size,
        paused = false
        WHERE outbox.owns_subscription(caller, s.run_as);
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role',
            HINT = 'Use its role. If that was renamed, a superuser must set run_as with outbox.alter_subscription().';
    ELSIF subject IS NULL AND filter <> '' THEN
        RAISE WARNING 'subscription %/% loses its subject filter "%"', stream, durable, filter
            USING HINT = 'Pass subject again, or change single options with outbox.alter_subscription().';
    END IF;
    PERFORM outbox.check_order(s) FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable;
END $$;
CALL outbox.fix_settings('outbox.subscribe_for');
COMMENT ON FUNCTION outbox.subscribe IS
'calls a function of this database for each message of a stream. The function''s changes and the inbox entry commit together, so each event has one effect.
A second call changes these options and ends a pause. outbox.alter_subscription() has more options. See docs/consuming.md';
CREATE OR REPLACE FUNCTION outbox.own_subscription(caller oid, stream text, durable text) RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s record;
BEGIN
    SELECT t.* INTO s FROM outbox.subscription t WHERE t.stream = stream AND t.durable = durable;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('there is no subscription of consumer "%s" to stream "%s"', durable, stream);
    END IF;
    IF NOT outbox.owns_subscription(caller, s.run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role',
            HINT = 'Use its role. If that was renamed, a superuser must set run_as with outbox.alter_subscription().';
    END IF;
    RETURN s.id;
END $$;
CREATE OR REPLACE FUNCTION outbox.unsubscribe_for(caller oid, stream text, durable text, forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    IF forget THEN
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
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.unsubscribe IS
'ends a subscription. Its durable consumer stays in NATS, and the inbox remembers its events.
Messages that wait for a retry are kept until you subscribe again.
The call is refused while the subscription has parked messages, or has set aside others and shares its inbox.
`forget => true` removes both kinds and the inbox entries,
unless the inbox is shared or was chosen by name';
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
                HINT = 'To begin elsewhere, subscribe with another durable consumer.';
        END IF;
    END LOOP;
    PERFORM outbox.check_order(altered) WHERE ordered IS NOT NULL OR poison_policy IS NOT NULL;
    PERFORM outbox.check_filter(
        CASE WHEN altered.route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END) WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.alter_subscription IS
'changes the given options of a subscription, or of all its partitions. Its progress and a pause stay.
An empty `subject` or `inbox` restores the default';
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');
INSERT INTO outbox.privileges
SELECT 'owner', 'ALL', unnest('{carry_inbox, check_policies, alter_subscription_for}'::name[]);

-- ---- sql/install/consume/partitions.sql

CREATE OR REPLACE FUNCTION outbox.subscribe_partitions_for(
    caller oid, stream text, durable text, handler regproc, partitions integer, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    streams text[];
    route text;
    from_time timestamptz;
    member text;
    members integer[] := ARRAY(SELECT s.id FROM outbox.subscription s WHERE s.route = stream AND s.durable = durable);
BEGIN
    IF num_nulls(stream, durable, handler, from_now, ordered, max_attempts, ack_wait, batch_size) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'only subject and run_as may be null';
    END IF;
    streams := outbox.streams_to_subscribe(stream, durable, partitions);
    route := CASE WHEN streams <> ARRAY[stream] THEN stream END;
    -- A partition that is added later begins when the others began, or it would skip what was published since the route changed.
    SELECT s.from_time INTO from_time FROM outbox.subscription s WHERE s.route = route AND s.durable = durable LIMIT 1;
    IF NOT FOUND AND from_now THEN
        from_time := clock_timestamp();
    END IF;
    FOREACH member IN ARRAY streams LOOP
        PERFORM outbox.subscribe_stream(caller, member, durable, handler, coalesce(outbox.partition_filter(subject, route, member), subject),
                                        from_time, ordered, max_attempts, ack_wait, batch_size, run_as, route);
    END LOOP;
    IF route IS NOT NULL THEN
        -- A partition that is added later gets the options that only alter_subscription() sets.
        UPDATE outbox.subscription s SET poison_policy = m.poison_policy, inbox = m.inbox, skip_markers = m.skip_markers
        FROM outbox.subscription m
        WHERE m.id = members[1] AND s.route = route AND s.durable = durable AND s.id <> ALL (members);
        PERFORM outbox.check_room_for_partitions();
    END IF;
    PERFORM outbox.check_filter(CASE WHEN route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END);
    PERFORM outbox.tell_consumers(true);
    IF outbox.not_armed_because() IS NOT NULL THEN
        RAISE NOTICE USING MESSAGE = 'the subscription will start once outbox is armed in this database',
            HINT = 'See outbox.arm().';
    END IF;
END $$;
CALL outbox.fix_settings('outbox.subscribe_partitions_for');
CREATE OR REPLACE FUNCTION outbox.partition_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_stopped', format('subscription %s/%s does not read %s, where its route leads now', g.name, g.durable, string_agg(s, ', ' ORDER BY s)),
               CASE WHEN g.partitioned AND min(s) <> g.name THEN 'Repeat the call that created the subscription.'
                    ELSE 'Wait until the subscription has handled all its messages, then unsubscribe and subscribe again.' END
        FROM (SELECT DISTINCT coalesce(t.route, t.stream) AS name, t.durable, t.route IS NOT NULL AS partitioned FROM outbox.subscription t) g,
             unnest(outbox.routed_streams(g.name)) s
        WHERE NOT EXISTS (SELECT FROM outbox.subscription t WHERE t.stream = s COLLATE "C" AND t.durable = g.durable)
        GROUP BY g.name, g.durable, g.partitioned;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routed_streams, streams_to_subscribe, check_room_for_partitions, partition_filter, subscribe_partitions_for, partition_findings}'::name[]), '1.1.0';

-- ---- sql/install/consume/parked.sql

COMMENT ON FUNCTION outbox.retry_parked IS
'retries one parked message of a subscription, or all of them if id is null, and returns their number. They are handled in the order in which they were parked.
Unless the poison_policy is skip, a message is retried together with its aggregate, which stops at a message that fails again';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{retry_parked_for, discard_parked_for}'::name[]);

-- ---- sql/install/consume/missed.sql

COMMENT ON FUNCTION outbox.forget_missed IS 'clears the record of the messages that a subscription has missed. Returns false if there was no record';
CREATE OR REPLACE FUNCTION outbox.loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('subscription %s/%s %s between sequences %s and %s; first noticed at %s, last at %s', s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages' WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                          ELSE format('has missed at least %s messages', l.missed) END, l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               format('Unless a repair has sent all events again, backfill() a capture, or follow "A consumer needs '
                      'old events again" in docs/replay.md. Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler already uses inbox_accept_version(). When they are handled, end '
                      'this alarm with SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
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

CREATE OR REPLACE FUNCTION outbox.handled_by(event_id uuid)
RETURNS TABLE (consumer text, state text, since timestamptz, parked_id bigint)
LANGUAGE sql STABLE STRICT SECURITY DEFINER ROWS 10 SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH set_aside AS (
        SELECT coalesce(outbox.inbox_of(s), p.left_by) AS consumer, p.waits, p.id, p.taken_at, p.parked_at
        FROM outbox.parked_message p LEFT JOIN outbox.subscription s ON s.id = p.subscription
        WHERE (p.message).event_id = $1
    ), entries AS (
        SELECT i.consumer, i.accepted_at
        FROM outbox.inbox_consumers c,
             LATERAL (SELECT * FROM outbox.inbox i WHERE i.consumer = c.consumer AND i.event_id = $1 LIMIT 1) i
    )
    SELECT e.consumer, CASE WHEN d.discarded_at IS NULL THEN 'accepted' ELSE 'discarded' END,
           coalesce(d.discarded_at, e.accepted_at) AS since, NULL::bigint
    FROM entries e LEFT JOIN outbox.discarded_message d ON d.event_id = $1 AND d.accepted_at = e.accepted_at
    WHERE e.accepted_at NOT IN (SELECT o.accepted_at FROM entries o JOIN set_aside a USING (consumer))
    UNION ALL
    SELECT a.consumer, CASE WHEN a.waits THEN 'waiting' ELSE 'parked' END,
           CASE WHEN a.waits THEN coalesce(e.accepted_at, a.taken_at) ELSE a.parked_at END,
           CASE WHEN NOT a.waits THEN a.id END
    FROM set_aside a LEFT JOIN entries e USING (consumer)
    ORDER BY since, consumer
$$;
COMMENT ON FUNCTION outbox.handled_by(uuid) IS
'returns a row for each consumer of this database that has an event, for as long as its inbox remembers it';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'handled_by', '1.2.0'), ('operator', 'EXECUTE', 'handled_by', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{discarded_message, discard_messages}'::name[]);

-- ---- sql/install/consume/worker.sql

COMMENT ON FUNCTION outbox.consumer_failure IS
'for a subscription''s worker: records the failure of a message that stays in memory';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_account, consumer_missed, consumer_failure}'::name[]);

-- ---- sql/install/consume/policies.sql

CREATE FUNCTION outbox.consumer_first_held(
    subscription integer, order_keys bigint[], OUT free integer, OUT held_key bigint, OUT waits boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    -- No later message may pass one of an unknown aggregate.
    common_key bigint := (SELECT -1 FROM outbox.parked_message p
                          WHERE p.subscription = subscription AND p.holds AND p.order_key = -1 LIMIT 1);
BEGIN
    SELECT k.n - 1, coalesce(common_key, k.key), holder.waits INTO free, held_key, waits
    FROM unnest(order_keys) WITH ORDINALITY k (key, n), LATERAL (
        SELECT p.waits FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds AND k.key = -1
        UNION ALL
        SELECT p.waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds AND p.order_key = coalesce(common_key, k.key) LIMIT 1) holder
    WHERE k.key <> 0 ORDER BY k.n LIMIT 1;
    free := coalesce(free, cardinality(order_keys));
END $$;
COMMENT ON FUNCTION outbox.consumer_first_held IS
'for a subscription''s worker: how many of these messages may be handled, and behind which key the next must wait';
CREATE FUNCTION outbox.consumer_stored_at(published_at timestamptz, nats_time_us bigint) RETURNS timestamptz
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
RETURN clock_timestamp() - make_interval(secs => greatest($2 / 1e6 - abs(extract(epoch FROM $1)), 0));
COMMENT ON FUNCTION outbox.consumer_stored_at IS 'for a subscription''s worker: a message''s time on our clock';
CREATE FUNCTION outbox.consumer_store(
    subscription integer, message outbox.message, order_key bigint, delay_us bigint, nats_time_us bigint,
    OUT id bigint, OUT waits boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    holder record := outbox.consumer_first_held(subscription, ARRAY[order_key]);
BEGIN
    SELECT outbox.unused_id('parked_message'), s.poison_policy <> 'park' OR holder.waits IS NOT FALSE
    INTO id, waits FROM outbox.subscription s WHERE s.id = subscription;
    INSERT INTO outbox.parked_message (
        id, subscription, message, attempts, error_code, last_error, order_key, waits, retry, holds,
        taken_at, parked_at, due_at)
    OVERRIDING SYSTEM VALUE
    SELECT id, subscription, message, message.attempt - 1, coalesce(f.error_code, '55000'),
           coalesce(f.last_error, 'an earlier message of its aggregate has failed'),
           coalesce(holder.held_key, nullif(order_key, 0)), waits, waits, order_key <> 0, stored_at,
           least(f.failed_at, now()),
           CASE WHEN holder.held_key IS NULL THEN coalesce(f.failed_at + delay_us * interval '1 us', '-infinity') END
    FROM outbox.consumer_stored_at(message.published_at, nats_time_us) stored_at
    LEFT JOIN outbox.subscription_failure f
        ON f.subscription = subscription AND f.stream_sequence = message.stream_sequence;
END $$;
COMMENT ON FUNCTION outbox.consumer_store IS
'for a subscription''s worker: stores a message that the inbox has accepted, behind those of its aggregate';
CREATE OR REPLACE FUNCTION outbox.consumer_review(subscription integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s outbox.subscription := (SELECT t FROM outbox.subscription t WHERE t.id = subscription);
BEGIN
    -- What unsubscribe() has left comes back, if it passes the filter and is still new to the inbox.
    DELETE FROM outbox.parked_message p WHERE p.subscription = 0 AND p.waits AND CASE
        WHEN p.left_by IS DISTINCT FROM s.stream || '/' || s.durable THEN false
        WHEN s.subject <> '' AND NOT outbox.subject_matches(s.subject, (p.message).subject) THEN true
        ELSE NOT outbox.inbox_accept(outbox.inbox_of(s), (p.message).event_id) END;
    UPDATE outbox.parked_message p SET subscription = s.id, left_by = NULL
    WHERE p.subscription = 0 AND p.waits AND p.left_by = s.stream || '/' || s.durable;
    UPDATE outbox.parked_message p SET holds = NOT p.holds, due_at = NULL
    WHERE p.subscription = subscription AND p.order_key IS NOT NULL
      AND p.holds <> (p.waits OR s.poison_policy <> 'skip');
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.retry AND p.due_at IS NULL
      AND (NOT p.holds OR outbox.consumer_is_first(subscription, p.order_key, p.id));
END $$;
CREATE FUNCTION outbox.consumer_settle(
    id bigint, parks boolean, attempts integer, delay_us bigint, error_code text, error text, nats_time_us bigint)
RETURNS bigint LANGUAGE plpgsql VOLATILE
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    m record;
    parked bigint := 0;
BEGIN
    SELECT p.subscription, p.order_key, p.holds, p.waits, (p.message).stream_sequence, s.stream, s.poison_policy INTO m
    FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE p.id = id FOR UPDATE OF p;
    DELETE FROM outbox.parked_message p WHERE p.id = id AND error_code = '';
    UPDATE outbox.parked_message p
    SET attempts = attempts, error_code = error_code, last_error = error, unfinished = 0, retry = NOT parks,
        waits = p.waits AND NOT parks, holds = p.holds AND NOT (parks AND m.poison_policy = 'skip'),
        parked_at = CASE WHEN p.waits OR NOT parks THEN now() ELSE p.parked_at END,
        due_at = CASE WHEN NOT parks THEN now() + delay_us * interval '1 us' END,
        taken_at = least(p.taken_at, outbox.consumer_stored_at((p.message).published_at, nats_time_us))
    WHERE p.id = id;
    IF parks AND m.holds AND m.poison_policy = 'park' THEN
        WITH later AS (
            UPDATE outbox.parked_message p SET retry = false, waits = false, due_at = NULL
            FROM outbox.parked_message was
            WHERE p.subscription = m.subscription AND p.holds AND p.order_key = m.order_key AND p.id > id
              AND p.retry AND was.id = p.id RETURNING was.waits)
        SELECT count(*) INTO parked FROM later WHERE later.waits;
    END IF;
    IF parks AND m.waits THEN
        UPDATE outbox.parked_message p SET message.attempt = attempts WHERE p.id = id;
        parked := parked + 1;
        RAISE WARNING 'message % of stream "%" can''t be handled and is parked', m.stream_sequence, m.stream
            USING DETAIL = error, HINT = 'The subscription''s role lists it with '
                'SELECT * FROM outbox.own_parked_messages; -- See docs/failures.md, "Message parked".';
    END IF;
    -- The next message of the aggregate has its turn, even if it came after outbox.retry_parked().
    UPDATE outbox.parked_message p SET retry = true, due_at = '-infinity'
    FROM unnest(ARRAY[m.order_key, -1]) k, LATERAL (
        SELECT n.id FROM outbox.parked_message n
        WHERE n.subscription = m.subscription AND n.holds AND n.order_key = k ORDER BY n.id LIMIT 1) first
    WHERE m.holds AND (parks OR error_code = '') AND p.id = first.id AND p.id > id AND p.due_at IS NULL
      AND outbox.consumer_is_first(m.subscription, k, first.id);
    RETURN parked;
END $$;
COMMENT ON FUNCTION outbox.consumer_settle IS
'for a subscription''s worker: records a verdict, or a success if error_code is empty; returns how many are parked';
CREATE FUNCTION outbox.consumer_next(
    subscription integer, review boolean, OUT holds boolean, OUT has_room boolean,
    OUT due_in_us bigint, OUT id bigint, OUT waits boolean, OUT attempts integer, OUT delay_us bigint,
    OUT deaths integer)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    longest interval := current_setting('outbox.retry_max_delay')::interval;
BEGIN
    PERFORM outbox.consumer_review(subscription) WHERE review;
    -- These times come from before the clock was set back.
    UPDATE outbox.parked_message p SET due_at = now()
    WHERE p.subscription = subscription AND p.due_at > (SELECT clock_timestamp() + longest);
    holds := EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds);
    -- A handler that fails on everything must not copy the stream into this table.
    has_room := NOT EXISTS (SELECT FROM outbox.parked_message p
                            WHERE p.subscription = subscription AND p.due_at IS NOT NULL OFFSET 999);
    SELECT greatest(0, extract(epoch FROM p.due_at) - extract(epoch FROM clock_timestamp())) * 1e6,
           least(greatest(0, extract(epoch FROM p.due_at) - extract(epoch FROM p.parked_at)), 86400) * 1e6,
           p.id, p.waits, greatest(p.attempts, 0), p.unfinished
    INTO due_in_us, delay_us, id, waits, attempts, deaths FROM outbox.parked_message p
    WHERE p.subscription = subscription AND p.due_at IS NOT NULL ORDER BY p.due_at, p.id LIMIT 1;
END $$;
COMMENT ON FUNCTION outbox.consumer_next IS
'for a subscription''s worker: the next message to retry, when it is due, and whether any aggregate is held';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_first_held, consumer_is_first, consumer_stored_at, consumer_store,
             consumer_review, consumer_settle, consumer_next}'::name[]);

-- ---- sql/install/consume/health.sql

CREATE FUNCTION outbox.subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF EXISTS (SELECT FROM outbox.subscription) THEN
        RETURN QUERY
            SELECT CASE s.state WHEN 'paused' THEN 'subscription_paused' ELSE 'subscription_stopped' END,
                   format('subscription %s/%s is %s%s%s', s.stream, s.durable, s.state, ' (since ' || s.since || ')',
                          -- The view would show a handler's whole error to this function's owner.
                          (SELECT ': ' || w.last_error FROM outbox.subscription_states() w
                           JOIN outbox.subscription t USING (id)
                           WHERE t.stream = s.stream AND t.durable = s.durable)),
                   CASE s.state WHEN 'paused' THEN format('SELECT outbox.resume_subscription(%L, %L);', s.stream, s.durable)
                       WHEN 'frozen' THEN format('Find out what has stopped process %s, such as a signal or a debugger, and let it continue.', s.pid)
                       WHEN 'not connected' THEN CASE WHEN s.last_error ~ '^could not connect|Violation for Subscription'
                           THEN outbox.stream_remedy(s.state, s.last_error)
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
COMMENT ON FUNCTION outbox.subscription_findings() IS 'subscriptions that don''t work, for outbox.health()';
CALL outbox.declare_reason('subscription_stopped', 'critical', found_by => 'outbox.subscription_findings',
    also_found_by => 'outbox.partition_findings',
    section => 'Consumer not connected', meaning => 'a subscription has no worker, role or connection, or it hangs',
    remedy => 'If the subscription does not recover, see the server log, and check that one of max_worker_processes '
              'is free.');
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
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'subscription_findings', NULL, '1.3.0');

-- ---- sql/install/bridge/configuration.sql

CREATE TABLE outbox.bridge_saved (
    configured_at timestamptz PRIMARY KEY,  -- by the source's clock
    configuration jsonb       NOT NULL
);
COMMENT ON TABLE outbox.bridge_saved IS
'one row: the configuration as the source has it. It outlasts outbox.unbridge()';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_saved', '');
CREATE FUNCTION outbox.from_hex(hex text) RETURNS text LANGUAGE sql STABLE
RETURN pg_catalog.convert_from(pg_catalog.decode(hex, 'hex'), 'UTF8');
COMMENT ON FUNCTION outbox.from_hex IS 'decodes a text that a source keeps as UTF-8 in hex, whatever its own encoding';
CREATE FUNCTION outbox.restart_workers() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_restart_workers'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'restart_workers' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.restart_workers() IS 'ends this database''s workers; new ones start after the transaction';
CREATE FUNCTION outbox.event_source() RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(nullif(current_setting('outbox.cloudevents_source', true), ''),
                    (SELECT s.configuration->>'source' FROM outbox.bridge_saved s), '')
$$;
COMMENT ON FUNCTION outbox.event_source() IS
'returns outbox.cloudevents_source. If that is empty on a sidecar,
it returns the `ce-source` that its source has saved';
CREATE FUNCTION outbox.bridge_configuration() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
BEGIN
    RETURN (SELECT jsonb_object_agg(c.key, c.value) FROM (
        SELECT e.key, e.value FROM outbox.bridge_saved s, jsonb_each(s.configuration) e
        WHERE e.key ^@ 'stream ' OR e.key ^@ 'replay '
        UNION ALL SELECT 'source', to_jsonb(s) FROM outbox.event_source() s WHERE s <> ''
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
COMMENT ON FUNCTION outbox.bridge_configuration() IS 'the configuration as this database has it';
CREATE FUNCTION outbox.bridge_configure(answer jsonb) RETURNS void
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
    DELETE FROM outbox.bridge_saved;
    INSERT INTO outbox.bridge_saved VALUES (coalesce(answer->>'configured_at', '-infinity')::timestamptz, loaded);
    IF source <> outbox.event_source() THEN
        PERFORM outbox.restart_workers();
    END IF;
    FOR changed IN
        SELECT k FROM outbox.bridge_configuration() own, jsonb_object_keys(base || loaded) k
        WHERE loaded->k IS DISTINCT FROM base->k AND own->k IS NOT DISTINCT FROM base->k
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
        END IF;
        PERFORM outbox.tell_relays();
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_configure IS 'for the bridge''s worker: takes over the source''s routes and pauses';
CREATE FUNCTION outbox.bridge_take_mark(mark outbox.stream_mark) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.stream_mark m
                   WHERE m.stream = mark.stream AND (m.life, m.sequence) >= (mark.life, mark.sequence)) THEN
        PERFORM outbox.restart_workers();
        DELETE FROM outbox.stream_mark m WHERE m.stream = mark.stream;
        INSERT INTO outbox.stream_mark SELECT mark.*;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.bridge_take_mark IS
'for the bridge''s worker: notes how far a stream has acknowledged the events of earlier sidecars';
INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{bridge_saved, from_hex, restart_workers, bridge_configuration, bridge_configure,
             bridge_take_mark}'::name[]), '1.3.0';

-- ---- sql/install/bridge/outcomes.sql

CREATE TABLE outbox.bridge_event (
    receipt   bigint NOT NULL,
    n         bigint NOT NULL,
    position  bigint NOT NULL,  -- 0: the source has discarded or erased it
    failed_at timestamptz,      -- of the dead letter that the source knows
    PRIMARY KEY (receipt, n)
) WITH (vacuum_truncate = off);
COMMENT ON TABLE outbox.bridge_event IS 'the events of the log that the source does not know to be finished';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_event', '');
CREATE FUNCTION outbox.bridge_outcomes()
RETURNS TABLE (receipt bigint, n bigint, "position" bigint, has_changed boolean, outcome text) LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT b.receipt, b.n, b.position, d.position IS NOT NULL AND d.failed_at IS DISTINCT FROM b.failed_at, CASE
        WHEN d.state = 'd' OR d.state IS NULL AND outbox.settled_at(b.position) IS NOT NULL THEN 'published'
        WHEN d.state = 'x' OR b.position IN (SELECT q.position FROM outbox.request q WHERE q.kind = 'x')
            THEN 'discarded'
        WHEN d.state IS NULL AND b.position <= (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w)
            AND NOT EXISTS (SELECT FROM outbox.log l WHERE l.position = b.position OFFSET 0) THEN 'removed'
        ELSE 'unfinished' END
    FROM outbox.bridge_event b LEFT JOIN outbox.delivery d ON d.position = b.position;
END;
COMMENT ON FUNCTION outbox.bridge_outcomes() IS 'what has become of the events of outbox.bridge_event';
CREATE FUNCTION outbox.bridge_drop() RETURNS void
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
    DELETE FROM outbox.bridge_event;
END $$;
COMMENT ON FUNCTION outbox.bridge_drop IS
'for the bridge''s worker: removes the source''s unfinished events from the log';
CREATE FUNCTION outbox.bridge_restore(event outbox.bridge_event, saved jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    failure outbox.delivery := jsonb_populate_record(NULL::outbox.delivery, saved);
    id uuid := saved->>'event_id';  -- It differs from the source's if that was used before.
BEGIN
    PERFORM outbox.restart_workers(), outbox.tell_armed();
    IF failure.position NOT BETWEEN 1 AND event.position OR outbox.settled_at(failure.position) IS NOT NULL
        OR EXISTS (SELECT FROM outbox.log l WHERE l.position = failure.position) THEN
        failure.position := event.position;
    END IF;
    UPDATE outbox.log l SET follows = NULL WHERE l.position > event.position AND l.follows = event.position;
    UPDATE outbox.log l
    SET position = failure.position, follows = NULL,
        event_id = CASE WHEN outbox.position_of(id) IS NULL THEN id ELSE l.event_id END,
        agg_key = outbox.aggregate_hash(l.aggregate_type, l.aggregate_id) | ((failure.position >> 16 & 255) << 56)
    WHERE l.position = event.position;
    INSERT INTO outbox.delivery SELECT failure.*;
    UPDATE outbox.bridge_event b SET position = failure.position, failed_at = failure.failed_at
    WHERE b.receipt = event.receipt AND b.n = event.n;
END $$;
COMMENT ON FUNCTION outbox.bridge_restore IS
'for the bridge''s worker: makes a new event of the log the dead letter that it was before';
CREATE FUNCTION outbox.bridge_is_saved() RETURNS boolean
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox.bridge_saved s, outbox.bridge_source b
                   WHERE s.configuration = outbox.bridge_configuration() AND NOT b.progress ? 'rereads'
                     AND s.configured_at = (b.progress->>'source_configured_at')::timestamptz)
        AND NOT EXISTS (SELECT FROM outbox.erasures e WHERE NOT e.at_source)
        AND NOT EXISTS (SELECT FROM outbox.bridge_outcomes() o WHERE o.outcome = 'discarded' OR o.has_changed);
END $$;
COMMENT ON FUNCTION outbox.bridge_is_saved() IS 'the column saved of outbox.bridge_status';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'bridge_is_saved', NULL, '1.3.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_event, bridge_outcomes, bridge_drop, bridge_restore}'::name[]), '1.3.0';

-- ---- sql/install/bridge/bridge.sql

COMMENT ON TABLE outbox.bridge_source IS
'the source of outbox.bridge() and its last receipt, which commits with the events; see outbox.bridge_status';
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
    INSERT INTO outbox.bridge_source AS b (conninfo, keep) VALUES (conninfo, keep)
    ON CONFLICT ON CONSTRAINT bridge_source_pkey DO UPDATE
    SET conninfo = excluded.conninfo, keep = excluded.keep, bridged_at = excluded.bridged_at, last_error = NULL,
        last_contact_at = CASE WHEN b.conninfo = excluded.conninfo THEN b.last_contact_at END;
END $$;
COMMENT ON FUNCTION outbox.bridge(text, interval) IS
'makes this database the sidecar of a source that has outbox-source.sql: a worker fetches the source''s events into the log. Only superusers may call it.
`conninfo` is a libpq connection string without a password. The source keeps each event for `keep`, and until it is published or discarded.
A second call changes these two.
Give another source a new sidecar, because this one would pass on its ce-source, routes and pauses';
CREATE OR REPLACE FUNCTION outbox.unbridge() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.tell_relays();
    WITH removed AS (DELETE FROM outbox.bridge_source RETURNING 1)
    INSERT INTO outbox.removed_bridge SELECT clock_timestamp() FROM removed;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.unbridge() IS
'stops reading the source. Events that were read are still published, without a lease.
Returns false if there is no bridge';
CREATE OR REPLACE FUNCTION outbox.forget_bridge_alarm() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE outbox.bridge_source SET rewound_at = NULL, trimmed_at = NULL WHERE rewound_at IS NOT NULL;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_bridge_alarm() IS
'ends the reason source_rewound of outbox.health(). Returns false if there was no alarm';
CREATE OR REPLACE VIEW outbox.bridge_status AS
SELECT b.conninfo, b.keep,
       CASE WHEN outbox.not_armed_because() IS NOT NULL THEN 'not armed'
            WHEN NOT b.last_error OPERATOR(pg_catalog.^@) 'another sidecar '
              OR greatest(coalesce(b.last_contact_at, b.bridged_at), pg_catalog.pg_postmaster_start_time())
                 < pg_catalog.clock_timestamp() - interval '30 s' THEN 'unreachable'
            WHEN (b.last_contact_at > pg_catalog.pg_postmaster_start_time()) IS NOT TRUE THEN 'starting'
            WHEN b.last_error IS NOT NULL THEN 'waiting'
            ELSE 'active' END AS state,
       b.last_contact_at, b.lag, b.trim_lag, b.events_read, b.events_refused, b.last_error, b.rewound_at, b.trimmed_at,
       outbox.bridge_is_saved() AS saved
FROM outbox.bridge_source b;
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
CREATE FUNCTION outbox.refuse_spare() RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_status b WHERE b.state = 'waiting') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'this sidecar is a spare',
            DETAIL = 'The call would have no effect on the sidecar that publishes.',
            HINT = 'Call it on the sidecar whose state in outbox.bridge_status is active.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.refuse_spare() IS 'fails on a sidecar that waits for another one';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'refuse_spare', NULL, '1.3.0');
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
             format('at %s, the source had been set back, so its unfinished events were read again', b.rewound_at)),
            ('source_late', b.lag > outbox.lag_limit(), format('reading the source is %s behind', b.lag)),
            -- A sweep may begin only once an hour.
            ('source_late', b.trim_lag > interval '2 h', format('trimming the source is %s behind', b.trim_lag))
        ) f (reason, applies, detail)
        WHERE f.applies;
END $$;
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
                   'protocol', 2, 'rows', max_rows, 'bytes', max_bytes,
                   'keep', extract(epoch FROM CASE WHEN EXISTS (TABLE outbox.stream_loss) THEN '100 years'
                                                   ELSE b.keep END),
                   'position', coalesce(pg_sequence_last_value('outbox.position'), 0),
                   -- This is where outbox.jump_target() leads, too.
                   'clock', least(1e6 * extract(epoch FROM now() - timestamptz '2026-01-01 UTC'), 4e15)::bigint,
                   'configured_at', (SELECT s.configured_at FROM outbox.bridge_saved s))
        FROM outbox.bridge_source b;
END $$;
CREATE FUNCTION outbox.bridge_sidecar(directory text) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'sidecar', encode(substr(sha256(concat_ws(' ', i.system, i.database, directory, coalesce(
            pg_read_file('/proc/sys/kernel/random/boot_id', 0, 36, true), pg_postmaster_start_time()::text))::bytea),
            1, 16), 'hex'),
        'name', format('%s in cluster %s', regexp_replace(current_database(), '[^ -~]', '?', 'g'), i.system),
        'host', encode(rtrim(pg_read_binary_file('/proc/sys/kernel/hostname', 0, 64, true), E'\n'), 'escape'))
    FROM outbox.identity i
$$;
COMMENT ON FUNCTION outbox.bridge_sidecar IS 'for the bridge''s worker: how the source tells this sidecar from others';
CREATE FUNCTION outbox.bridge_report(with_health boolean, OUT report jsonb, OUT is_whole boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    most CONSTANT integer := 5000;
    outcomes jsonb;
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    SELECT jsonb_agg(g), coalesce(sum(g.count), 0) < most INTO outcomes, is_whole FROM (
        SELECT c.receipt, c.outcome, d.failed_at, CASE WHEN d.position > 0 THEN encode(convert_to((to_jsonb(d) || (
                   SELECT jsonb_build_object('event_id', l.event_id) FROM outbox.log l WHERE l.position = d.position
               ))::text, 'UTF8'), 'hex') END AS failure,
               range_agg(int8range(c.n, c.n + 1)) AS numbers, count(*)
        FROM (SELECT * FROM outbox.bridge_outcomes() o WHERE o.outcome <> 'unfinished' OR o.has_changed LIMIT most) c
        LEFT JOIN outbox.delivery d ON d.position = c.position AND c.outcome = 'unfinished'
        GROUP BY 1, 2, 3, 4) g;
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
        'outcomes', outcomes, 'more', nullif(jsonb_strip_nulls(report) <> '{}' OR NOT is_whole, false),
        'marks', (SELECT jsonb_agg(m ORDER BY m.stream) FROM outbox.stream_mark m),
        -- A relay that has trouble with a stream keeps the lease, because only sending shows when that is over.
        'claim', CASE WHEN EXISTS (
            SELECT FROM outbox.status() s WHERE s.database = current_database()
              AND (s.state NOT IN ('not connected', 'not running', 'invalid setting', 'lease expired')
                   OR s.since > clock_timestamp() - interval '5 s')) THEN 2 ELSE 1 END));
END $$;
COMMENT ON FUNCTION outbox.bridge_report IS 'for the bridge''s worker: what the source has yet to learn';
CREATE FUNCTION outbox.bridge_other_id(
    event_id uuid, created_at timestamptz, occurred_at timestamptz, aggregate_type text, aggregate_id text,
    event_type text, payload bytea)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (
        SELECT FROM outbox.log l
        WHERE l.event_id = event_id AND (l.payload = payload OR l.refusal = 'erased')
          AND (l.occurred_at, l.aggregate_type, l.aggregate_id, l.event_type)
              IS NOT DISTINCT FROM (occurred_at, aggregate_type, aggregate_id, event_type)) THEN
        RETURN NULL;
    END IF;
    RETURN outbox.substitute_id(event_id, created_at);
END $$;
COMMENT ON FUNCTION outbox.bridge_other_id IS
'for the bridge''s worker: another id for an event whose id is in the log, or null if that is the same event';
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
COMMENT ON FUNCTION outbox.bridge_advance IS
'for the bridge''s worker: stores an answer and its receipt. Returns null if the bridge has changed since the request';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_request, substitute_id, bridge_advance}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{bridge_sidecar, bridge_report, bridge_other_id}'::name[]), '1.3.0';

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

CREATE FUNCTION outbox.id_time(event_id uuid) RETURNS timestamptz
LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_timestamp(('x' || left(hex, 12))::bit(48)::bigint / 1000.0)
    FROM replace($1::text, '-', '') hex WHERE substr(hex, 13, 1) = '7'
$$;
COMMENT ON FUNCTION outbox.id_time(uuid) IS 'the time in a version 7 UUID';
CREATE OR REPLACE FUNCTION outbox.id_was_made_here(event_id uuid, "position" bigint) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM unnest(outbox.positions_in($1)) WITH ORDINALITY k (p, key), (VALUES ((1::bigint << 46) - 1)) m (mask)
        WHERE p <> 0 AND ($2 = 0 OR p = $2 & mask) AND (key = 1 AND $2 <> 0 OR EXISTS (
            SELECT FROM outbox.purges g, LATERAL (VALUES (g.first_position & mask, g.last_position & mask)) r (lo, hi)
            WHERE least((p - lo) & mask, (hi - p) & mask) < 1 << 28 AND (p - lo) & mask <= (hi - lo) & mask
              AND (key = 1 OR g.last_position - g.first_position - g.events - g.carried_over < 99000))))
$$;
CREATE FUNCTION outbox.has_own_source() RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT source COLLATE "C" !~ '^(/outbox/[^/]*){0,1}$' AND (
        EXISTS (SELECT FROM outbox.bridge_source) AND (SELECT count(*) FROM pg_database d WHERE NOT d.datistemplate) = 1
        OR ARRAY(SELECT d.datname FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = s.setdatabase
                 WHERE 'outbox.cloudevents_source=' || source = ANY (s.setconfig)) = ARRAY[current_database()]
           AND NOT EXISTS (SELECT FROM pg_file_settings f WHERE f.name = 'outbox.cloudevents_source' AND f.setting = source))
    FROM current_setting('outbox.cloudevents_source') source
$$;
COMMENT ON FUNCTION outbox.has_own_source() IS 'whether outbox.cloudevents_source was chosen for this database alone';
CREATE OR REPLACE FUNCTION outbox.erase_proof(
    step jsonb, event_id uuid, "position" bigint, stored_at timestamptz, has_source boolean, has_batch boolean,
    has_attributes boolean, has_subject boolean)
RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    is_at_source boolean := step #> ARRAY['ids', event_id::text] IS NOT NULL;
    e record;
BEGIN
    SELECT l.position, l.id_given, l.created_at, l.not_before, outbox.settled_at(l.position) AS settled_at,
           l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id' AS is_own
    INTO e FROM outbox.log l WHERE l.event_id = event_id AND position IN (0, l.position);
    IF FOUND AND (e.is_own OR NOT has_attributes) THEN
        IF NOT e.is_own OR e.position > (step->>'position')::bigint THEN
            RETURN NULL;
        END IF;
        -- These are the rules of src/verify/verify_identity.c, with a minute for the clocks.
        IF NOT e.id_given OR has_batch OR has_subject
            AND extract(epoch FROM stored_at) BETWEEN extract(epoch FROM coalesce(e.settled_at, e.created_at)) - 120
                AND extract(epoch FROM greatest(coalesce(e.settled_at, clock_timestamp()), e.not_before)) + 60 THEN
            RETURN true;
        END IF;
    ELSIF has_batch OR (has_source OR position = 0) AND outbox.id_was_made_here(event_id, position) THEN
        RETURN true;
    ELSIF NOT is_at_source AND EXISTS (SELECT FROM outbox.log l WHERE l.position = position) THEN
        RETURN false;
    END IF;
    -- Only ce-source is left. One that others may have too counts with a random id that the log or a bridge's source
    -- has, as when an earlier sidecar has sent the event. An id of version 7 needs a plausible time, too.
    RETURN has_source AND step @> '{"own_source": true}'
        OR is_at_source AND (has_source OR NOT has_attributes) AND event_id::text ~ '^.{14}4...-[89ab]'
        OR (outbox.id_time(event_id) - stored_at BETWEEN '-1 year' AND '1 day') IS TRUE
        AND (is_at_source AND (has_source OR NOT has_attributes) OR has_source AND EXISTS (
            SELECT FROM outbox.log l
            WHERE l.event_id = event_id AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
              AND l.position <= (step->>'position')::bigint));
END $$;
CREATE OR REPLACE FUNCTION outbox.erase_judge(step jsonb, stream text, messages jsonb)
RETURNS TABLE (sequence bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH owned AS MATERIALIZED (
        SELECT m.*, m.has_attributes OR $1 #> ARRAY['ids', m.event_id::text] IS NOT NULL OR (
            SELECT l.aggregate_type = $1->>'type' AND l.aggregate_id = $1->>'id'
            FROM outbox.log l WHERE l.event_id = m.event_id AND m.position IN (0, l.position) LIMIT 1) AS is_own
        FROM jsonb_to_recordset($3) m (sequence bigint, event_id uuid, position bigint, stored_us bigint,
            subject numeric, has_source boolean, has_batch boolean, has_attributes boolean, waits boolean)
    ), judged AS MATERIALIZED (
        SELECT m.sequence, outbox.erase_proof($1, m.event_id, m.position, to_timestamp(m.stored_us / 1e6), m.has_source,
                                              m.has_batch, m.has_attributes, m.waits OR EXISTS (
            SELECT FROM outbox.log l WHERE l.event_id = m.event_id AND CASE WHEN l.id_given THEN m.subject =
                outbox.subject_hash(outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject)) END
            OFFSET 0)) AS is_proven
        FROM owned m WHERE m.is_own
    ), failures AS (
        -- A handler's error may quote the message, and only the stream knows which message has a sequence.
        UPDATE outbox.subscription_failure f SET last_error = 'erased' FROM outbox.subscription s, judged j
        WHERE s.id = f.subscription AND s.stream = $2 COLLATE "C" AND f.stream_sequence = j.sequence AND j.is_proven
          AND NOT $1 @> '{"dry_run": true}'
    )
    SELECT * FROM judged j WHERE j.is_proven IS NOT NULL
    UNION ALL SELECT m.sequence, NULL FROM owned m WHERE m.is_own IS NULL
$$;
CREATE OR REPLACE FUNCTION outbox.erase_parked(step jsonb) RETURNS TABLE (subscription integer, id bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.subscription, p.id, outbox.erase_proof(
        $1, m.event_id, coalesce(substring(a.sequence FROM '^0?([0-9]{1,18})$')::bigint, 0), m.published_at,
        coalesce(a.source = (SELECT outbox.percent_encoded(coalesce(
            nullif(outbox.event_source(), ''),
            '/outbox/' || outbox.percent_encoded(current_database(), true)), false)), false),
        EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id::text = m.headers->>'x-replay-batch-id'),
        m.aggregate_type IS NOT NULL,
        coalesce(m.subject = outbox.subject_of(e.aggregate_type, e.aggregate_id, e.event_type, e.subject), false))
    FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
    LEFT JOIN LATERAL (SELECT coalesce(m.headers->>'ce-sequence', m.payload->>'sequence'),
                              coalesce(m.headers->>'ce-source', outbox.percent_encoded(m.payload->>'source', false)))
        a (sequence, source) ON m.aggregate_type IS NOT NULL
    LEFT JOIN outbox.erase_events($1) e ON e.event_id = m.event_id
    WHERE CASE WHEN m.aggregate_type IS NOT NULL THEN m.aggregate_type = $1->>'type' AND m.aggregate_id = $1->>'id'
               ELSE e.event_id IS NOT NULL OR $1->'ids' ? m.event_id::text END
$$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{erase_events, id_was_made_here, erase_proof,
             percent_encoded, subject_hash, erase_judge, erase_parked}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{id_time, has_own_source}'::name[]), '1.3.0';

-- ---- sql/install/erase/database.sql

CREATE OR REPLACE FUNCTION outbox.erase_step(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', replace(step->>'commit', 'off', 'local'), true);
    PERFORM outbox.erase_record(step);
    IF step ? 'data' THEN
        RETURN outbox.erase_data(step);
    END IF;
    -- The source may not have the ids of an earlier call yet.
    UPDATE outbox.erasures e
    SET call = (step->>'call')::uuid, at_source = false,
        source_cut = jsonb_build_object('ids', coalesce(e.source_cut->'ids', '{}') || coalesce(step->'ids', '{}'))
    WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id';
    RETURN '{}';
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{erase_record, erase_data, erase_step}'::name[]), '1.2.0';

-- ---- sql/install/erase/bridge.sql

CREATE FUNCTION outbox.ask_source(conninfo text, request text) RETURNS text
LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_ask_source'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'ask_source' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.ask_source IS
'part of outbox.erase(): calls outbox.source_read() on a connection of its own';
CREATE FUNCTION outbox.erase_ask_source(step jsonb) RETURNS jsonb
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
            ids := outbox.ask_source(b.conninfo, jsonb_build_object('protocol', 2, 'aggregate', jsonb_build_object(
                'type', encode(convert_to(step->>'type', 'UTF8'), 'hex'),
                'id', encode(convert_to(step->>'id', 'UTF8'), 'hex'), 'lock', locks))::text);
        EXCEPTION WHEN connection_exception THEN
            trouble := CASE WHEN locks THEN 'a transaction on the source may still be open: ' ELSE '' END || SQLERRM;
        END;
    END LOOP;
    RETURN jsonb_strip_nulls(jsonb_build_object('ids', ids, 'trouble', trouble));
END $$;
COMMENT ON FUNCTION outbox.erase_ask_source IS
'part of outbox.erase(): the ids of the aggregate''s events on the source, and why some may be missing';
CREATE OR REPLACE FUNCTION outbox.bridge_erasures() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object(
            'type', encode(convert_to(e.type, 'UTF8'), 'hex'), 'id', encode(convert_to(e.id, 'UTF8'), 'hex'),
            'by', encode(convert_to(e.erased_by, 'UTF8'), 'hex'), 'call', e.call, 'at', e.erased_at,
            'position', e.position,
            'ids', ARRAY(SELECT i FROM (SELECT jsonb_object_keys(e.source_cut->'ids')::uuid
                                        UNION SELECT v.event_id FROM outbox.erase_events(to_jsonb(e)) v) ids (i)
                         WHERE (i <= (SELECT (e.source_cut->>'after')::uuid)) IS NOT TRUE ORDER BY i LIMIT 2000))
        FROM (SELECT * FROM outbox.erasures u WHERE NOT u.at_source ORDER BY u.erased_at LIMIT 1) e (type, id));
END $$;
COMMENT ON FUNCTION outbox.bridge_erasures() IS
'for the bridge''s worker: the next 2,000 ids of an erasure that the source has not confirmed';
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
            PERFORM outbox.erase_record(to_jsonb(e)),
                    outbox.erase_data(to_jsonb(e) || jsonb_build_object('own_source', outbox.has_own_source()));
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_erased(jsonb) IS
'for the bridge''s worker: takes the erasures that the source confirms, and those of other sidecars';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_erasures, bridge_erased}'::name[]), '1.2.0'
UNION ALL SELECT 'owner', 'ALL', unnest('{ask_source, erase_ask_source}'::name[]), '1.3.0';

-- ---- sql/update/1.3.0/erase_stream.sql

-- It has a new result column.
DROP FUNCTION outbox.erase_stream;

-- ---- sql/install/erase/erase.sql

CREATE OR REPLACE FUNCTION outbox.check_erase(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF num_nulls(aggregate_type, aggregate_id, dry_run) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the arguments of outbox.erase() must not be null';
    ELSIF octet_length(aggregate_type) NOT BETWEEN 1 AND 255 OR octet_length(aggregate_id) NOT BETWEEN 1 AND 512 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'aggregate_type or aggregate_id is empty or too long',
            DETAIL = 'A type has 1 to 255 bytes, and an id has 1 to 512.';
    ELSIF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE feature_not_supported USING MESSAGE = 'outbox.erase() needs isolation level READ COMMITTED',
            DETAIL = 'A background worker erases the data, and the call must see its commits.',
            HINT = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
    ELSIF pg_is_in_recovery() THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'outbox.erase() cannot run on a standby',
            HINT = 'Call it on the primary, also for a dry run.';
    ELSIF NOT dry_run AND current_setting('transaction_read_only')::boolean THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute outbox.erase() in a read-only transaction';
    END IF;
    PERFORM outbox.require_armed();
    IF EXISTS (SELECT FROM outbox.log_writers() w WHERE w.pid = pg_backend_pid()) THEN
        RAISE active_sql_transaction USING MESSAGE = 'outbox.erase() cannot run in a transaction that has enqueued',
            DETAIL = 'Uncommitted events cannot be erased.', HINT = 'Call it in a transaction of its own.';
    END IF;
    -- Every later replay converts the record's names, so that must be possible.
    PERFORM convert_to(aggregate_type, 'UTF8'), convert_to(aggregate_id, 'UTF8');
END $$;
CREATE OR REPLACE FUNCTION outbox.erase_stream(
    step jsonb, stream text, OUT erased bigint, OUT remaining bigint, OUT detail text, OUT keeps_bytes boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
BEGIN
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
COMMENT ON FUNCTION outbox.erase_stream IS 'part of outbox.erase(): deletes one stream''s messages, and says what remains';
CREATE OR REPLACE FUNCTION outbox.erase_streams(step jsonb) RETURNS SETOF text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT s FROM (
        SELECT c.value FROM jsonb_each_text(outbox.bridge_configuration()) c WHERE c.key ^@ 'stream '
        UNION SELECT outbox.stream_of(e.position) FROM outbox.erase_events($1) e) streams (s)
    WHERE s <> '' ORDER BY s COLLATE "C"
$$;
CREATE OR REPLACE FUNCTION outbox.erase_elsewhere(step jsonb) RETURNS TABLE (place text, detail text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT k.place, concat('events that are already archived are not erased',
                           '; it has positions ' || min(a.first_position) || ' to ' || max(a.last_position))
    FROM (VALUES ('f', 'archive files', 'outbox.archive_directory'), ('u', 'ClickHouse', 'outbox.archive_url'))
        k (kind, place, setting)
    LEFT JOIN outbox.archives a ON a.kind::text = k.kind AND a.events > 0
    WHERE a.id IS NOT NULL OR current_setting(k.setting) <> '' GROUP BY k.place
    UNION ALL
    SELECT 'other NATS servers', 'replays that had a target_url, see outbox.replays: ' || count(*)
    FROM jsonb_each(outbox.bridge_configuration()) c
    WHERE c.key ^@ 'replay ' AND (c.value->>0 <> $1->>'type' OR c.value->>1 <> $1->>'id') IS NOT TRUE
    HAVING count(*) > 0
    UNION ALL
    SELECT 'other brokers', 'events that no known stream has acknowledged, as with an outside relay: ' || count(*)
    FROM outbox.erase_events($1) e
    WHERE outbox.settled_at(e.position) IS NOT NULL AND outbox.stream_of(e.position) IS NULL
    HAVING count(*) > 0
    ORDER BY 1
$$;
CREATE OR REPLACE FUNCTION outbox.erase_stop_senders(INOUT step jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replays bigint;
BEGIN
    step := step || jsonb_build_object('writers', ARRAY(SELECT w.transaction FROM outbox.log_writers() w));
    step := step - 'writers' || jsonb_build_object('open', outbox.erase_wait(
        'SELECT count(*) FROM outbox.log_writers() w WHERE $1->''writers'' ? w.transaction', step, '5 s'));
    PERFORM outbox.erase_commit(step);
    IF step ? 'ids' AND 0 < outbox.erase_wait(
        'SELECT count(*) FROM outbox.erasures e
         WHERE e.aggregate_type = $1->>''type'' AND e.aggregate_id = $1->>''id'' AND NOT e.at_source',
        step, '30 s') THEN
        step := step || '{"trouble": "the source has not answered"}';
    END IF;
    step := step || (SELECT jsonb_build_object('position', e.position) FROM outbox.erasures e
                     WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id');
    PERFORM outbox.erase_wait('SELECT count(*) FROM outbox.erase_events($1) e WHERE e.is_open', step, '10 s');
    -- A replay reads the record when it writes its progress. The second round is for what it had in flight.
    FOR round IN 1..2 LOOP
        replays := outbox.erase_wait(
            'SELECT count(*) FROM outbox.replay_job j
             WHERE j.state = ''running'' AND j.updated_at <= ($1->>0)::timestamptz',
            jsonb_build_array(clock_timestamp()), '10 s');
        EXIT WHEN replays > 0;
    END LOOP;
    step := step || jsonb_build_object('replays', replays, 'unfinished',
                                       (SELECT count(*) FROM outbox.erase_events(step) e WHERE e.is_open));
END $$;
CREATE OR REPLACE FUNCTION outbox.erase_start(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'type', $1, 'id', $2, 'dry_run', $3, 'by', session_user, 'at', clock_timestamp(),
        'call', gen_random_uuid(), 'commit', current_setting('synchronous_commit'),
        'own_source', outbox.has_own_source(),
        'position', greatest(pg_sequence_last_value('outbox.position'), (SELECT max(l.position) FROM outbox.log l), 0))
$$;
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
BEGIN
    PERFORM outbox.check_erase(aggregate_type, aggregate_id, dry_run);
    -- A bridge tries again at least every 10 seconds.
    PERFORM outbox.erase_wait(
        'SELECT count(*) FROM outbox.bridge_status WHERE state IN (''starting'', ''unreachable'')', NULL, '15 s')
    WHERE NOT dry_run;
    PERFORM outbox.refuse_spare();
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
    -- A subscription may have parked a message before that left its stream.
    IF NOT dry_run THEN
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
             || 'see outbox.parked_messages'),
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
- It has this database''s `ce-source`, and ALTER DATABASE has set outbox.cloudevents_source for this database alone,
  or the settings of a sidecar have. Any other value, and one of the default form `/outbox/NAME`, counts only if the
  log has the event''s id as a version 7 UUID, or a bridge''s source has it as one of version 4 or 7.
- It is bare, and a bridge''s source has such an id.

If neither has the event, the message must name the aggregate in its `ce-` headers or in its structured body';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL',
    unnest('{erase_in_worker, erase_commit, log_writers, erase_wait, check_erase, erase_stream,
             erase_streams, erase_elsewhere, erase_stop_senders, erase_start}'::name[]), '1.2.0';

-- ---- sql/install/log/reset.sql

COMMENT ON FUNCTION outbox.reset() IS
'empties the outbox of a test database. It is refused unless outbox.allow_reset is on. See docs/testing.md';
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

-- ---- sql/install/monitor/lint.sql

COMMENT ON COLUMN outbox.lint_functions.oid IS 'the function''s OID';
COMMENT ON COLUMN outbox.lint_functions.name IS 'its signature';
COMMENT ON COLUMN outbox.lint_functions.source IS 'its text without comments';
CREATE OR REPLACE FUNCTION outbox.lint_tables(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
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
    FROM tables t JOIN pg_trigger g ON g.tgrelid = t.relid AND NOT g.tgisinternal AND g.tgenabled = 'D' AND NOT starts_with(g.tgname, 'outbox_')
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
CREATE OR REPLACE FUNCTION outbox.lint_code(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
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
CREATE FUNCTION outbox.lint_attributes(
    OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    uri CONSTANT text := '([][A-Za-z0-9._~:/?#@!$&''()*+,;=-]|%[0-9A-Fa-f]{2})*$';
    token CONSTANT text := '[A-Za-z0-9!#$&^_.+-]+';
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
    WHERE NOT a.is_valid;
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
                   UNION ALL SELECT * FROM outbox.lint_attributes()) f
    -- As in outbox.captures, a producer sees only its own tables, unless it may read the whole view.
    WHERE has_table_privilege(caller, 'outbox.captures', 'SELECT')
       OR NOT has_function_privilege(caller, 'outbox.uncapture'::regproc, 'EXECUTE')
       OR f.object IN (SELECT c.oid::regclass::text FROM pg_class c WHERE pg_has_role(caller, c.relowner, 'USAGE'))
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem;
END $$;
COMMENT ON FUNCTION outbox.lint_for IS 'what outbox.lint() does, for a caller whose rights it checks';
CALL outbox.fix_settings('outbox.lint_for');
CREATE OR REPLACE FUNCTION outbox.lint(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.lint() IS
'lists what may lose events or bypass the outbox in this database, with a remedy and a severity (error, warning or
info). A monitor sees all findings, and a producer sees those on its own tables';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lint', NULL, '1.3.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lint_attributes, lint_for}'::name[]), NULL, '1.3.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{lint_source, lint_functions, lint_tables, lint_code}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'lint_periods', '1.2.0');

-- ---- sql/install/monitor/health.sql

CREATE FUNCTION outbox.judge_finding(INOUT reason text, INOUT detail text, INOUT remedy text, OUT verdict text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    declared record;
BEGIN
    SELECT * INTO declared FROM outbox.health_reasons r WHERE r.reason = reason;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('health finding has the unknown reason %L', reason),
            DETAIL = format('The finding is: %s.', coalesce(detail, 'without a detail')),
            HINT = 'This is a bug in the extension. Please report it.';
    END IF;
    verdict := declared.verdict;
    detail := coalesce(detail, declared.meaning);
    remedy := outbox.remedy_text(coalesce(remedy, declared.remedy), declared.section);
END $$;
COMMENT ON FUNCTION outbox.judge_finding IS 'part of outbox.health(): completes a finding from its reason';
CREATE OR REPLACE FUNCTION outbox.health(OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    library text := outbox.library_version();
    installed text := (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox');
    alone text := CASE WHEN EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded') THEN 'library_not_preloaded'
                      WHEN pg_is_in_recovery() THEN 'standby' END;
BEGIN
    -- A transaction otherwise keeps its first view of the other sessions.
    PERFORM pg_stat_clear_snapshot();
    IF alone = 'standby' THEN
        RETURN QUERY
            SELECT j.verdict, j.reason, j.detail, j.remedy
            FROM outbox.setting_findings() f, outbox.judge_finding(f.reason, f.detail, f.remedy) j ORDER BY f.detail;
    END IF;
    IF alone IS NOT NULL THEN
        RETURN QUERY SELECT j.verdict, j.reason, j.detail, j.remedy FROM outbox.judge_finding(alone, NULL, NULL) j;
        RETURN;
    END IF;
    -- The sort reads all before it gives any: none is left behind by an error.
    RETURN QUERY
        SELECT j.verdict, j.reason, j.detail, j.remedy
        FROM (SELECT 'wrong_version', format('the extension has version %s, but the loaded library has version %s', installed, library), NULL WHERE library <> installed
              UNION ALL SELECT * FROM outbox.findings()) f(reason, detail, remedy),
             outbox.judge_finding(f.reason, f.detail, f.remedy) j
        ORDER BY j.verdict, j.reason, f.detail;
    IF NOT FOUND THEN
        RETURN QUERY SELECT 'ok', NULL::text, NULL::text, NULL::text;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
        SELECT j.verdict, j.reason, j.detail, j.remedy
        FROM (SELECT 'tables_locked', NULL, NULL
              UNION ALL SELECT * FROM outbox.relay_findings()
              UNION ALL SELECT * FROM outbox.lock_findings()) f(reason, detail, remedy),
             outbox.judge_finding(f.reason, f.detail, f.remedy) j
        ORDER BY j.verdict, j.reason, f.detail;
END $$;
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

CREATE OR REPLACE FUNCTION outbox.html_health() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH h AS (SELECT * FROM outbox.health() WITH ORDINALITY t(verdict, reason, detail, remedy, i))
    SELECT format('<section id="health" class="verdict %1$s"><h2><span class="mark" aria-hidden="true"></span>%2$s</h2>%3$s</section>', v.verdict,
                  CASE v.verdict WHEN 'ok' THEN 'Events flow' WHEN 'warning' THEN 'Needs attention'
                      ELSE CASE WHEN EXISTS (SELECT FROM h WHERE h.reason = 'stream_lost_events') THEN 'Events may be lost' ELSE 'Events are stuck' END END,
                  coalesce((SELECT '<ul>' || string_agg(format('<li class="%1$s"><h3>%2$s <b class="pill %1$s">%1$s</b></h3><p>%3$s</p>%4$s</li>', r.verdict,
                                outbox.html_text(replace(r.reason, '_', ' ')), outbox.html_text(r.detail),
                                CASE WHEN r.remedy ~ '^SELECT ' THEN '<pre>' || outbox.html_text(r.remedy) || '</pre>'
                                     ELSE '<p class="remedy">' || outbox.html_text(r.remedy) || '</p>' END), '' ORDER BY r.i) || '</ul>'
                            FROM h r WHERE r.reason IS NOT NULL),
                           '<p>No problem was found.</p>'))
    FROM (SELECT (array_agg(h.verdict ORDER BY h.i))[1] AS verdict FROM h) v;
END;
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
        outbox.html_tile('Waiting', outbox.html_number(s.backlog),
            concat_ws(', ', CASE WHEN scheduled > 0 THEN outbox.html_number(scheduled) || ' scheduled' END,
                      CASE WHEN s.oldest IS NULL AND s.backlog > scheduled THEN 'age not known'
                           WHEN s.backlog > scheduled THEN 'oldest ' || outbox.html_duration(extract(epoch FROM s.oldest)::double precision)
                           WHEN scheduled > 0 THEN 'none due' ELSE 'nothing waits' END),
            CASE WHEN s.oldest > outbox.lag_limit() THEN 'warning' END),
        outbox.html_tile('Published', outbox.html_number(f.published) || '<small> /min</small>', outbox.html_number(f.enqueued) || ' /min enqueued', NULL),
        outbox.html_tile('Commit to ack', outbox.html_duration(l.p50_ms / 1000), 'p99 ' || outbox.html_duration(l.p99_ms / 1000), NULL),
        outbox.html_tile('Dead letters', outbox.html_number(t.dead_letters), t.retried || ' to be retried', CASE WHEN t.dead_letters > 0 THEN 'warning' END),
        outbox.html_tile('Blocked', outbox.html_number(t.blocked_aggregates), 'aggregates', CASE WHEN t.blocked_aggregates > 0 THEN 'critical' END),
        outbox.html_tile('Relays', outbox.html_number(s.active), 'active of ' || s.relays || ', ' || coalesce(s.in_flight, 0) || ' in flight',
            CASE WHEN s.active + s.paused = 0 THEN 'critical' WHEN s.active < s.relays THEN 'warning' END)) || '</dl>';
END $$;
CREATE OR REPLACE FUNCTION outbox.html_flow() RETURNS text LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    minutes timestamptz[];
    enqueued bigint[];
    published bigint[];
    failed bigint[];
    first integer;
    n integer;
    top double precision;
    lines text[] := '{}';
    ticks text;
BEGIN
    SELECT array_agg(t.minute ORDER BY t.minute), array_agg(t.enqueued ORDER BY t.minute), array_agg(t.published ORDER BY t.minute), array_agg(t.failed ORDER BY t.minute)
    INTO minutes, enqueued, published, failed
    FROM outbox.throughput t WHERE t.minute < date_trunc('minute', clock_timestamp());
    n := cardinality(minutes);
    IF n IS NULL OR n < 2 THEN
        RETURN '<p class="none">There are no counts yet. The server has just started, or the library is not preloaded.</p>';
    END IF;
    first := greatest(1, least(n - 59, coalesce((SELECT min(i) - 5 FROM generate_subscripts(minutes, 1) i WHERE enqueued[i] + published[i] + failed[i] > 0), n)));
    SELECT outbox.html_scale(max(greatest(enqueued[i], published[i], failed[i]))) INTO top FROM generate_series(first, n) i;
    SELECT array_agg(path ORDER BY k) INTO lines
    FROM (SELECT v.k, string_agg(CASE WHEN i = first THEN 'M' ELSE 'L' END || (i - first) || ' ' || round((100 - 100 * v.counts[i] / top)::numeric, 1), '' ORDER BY i) AS path
          FROM (VALUES (1, enqueued), (2, published), (3, failed)) v(k, counts), generate_series(first, n) i
          GROUP BY v.k) p;
    SELECT string_agg(format('<span style="left:%s%%">%s</span>', round(100.0 * (i - first) / (n - first), 2), to_char(minutes[i], 'HH24:MI')), '' ORDER BY i) INTO ticks
    FROM generate_series(first, n) i
    WHERE extract(epoch FROM minutes[i])::bigint % (CASE WHEN n - first > 120 THEN 3600 ELSE 900 END) = 0 AND i - first BETWEEN (n - first) / 25 AND (n - first) * 24 / 25;
    RETURN format('<ul class="legend"><li class="k1">enqueued</li><li class="k2">published</li><li class="k3">failed attempts</li></ul>'
        '<div class="flow" data-from="%1$s" data-zone="%2$s" data-v="%3$s"><div class="scale"><span>%4$s</span><span>%10$s</span><span>0</span></div><div class="plot">'
        '<svg viewBox="0 0 %5$s 100" preserveAspectRatio="none" role="img" aria-label="Events per minute: enqueued, published, failed">'
        '<path class="grid" d="M0 0H%5$sM0 50H%5$sM0 100H%5$s"/><path class="area" d="%6$sV100H0Z"/><path class="k1" d="%7$s"/><path class="k2" d="%6$s"/><path class="k3" d="%8$s"/></svg>'
        '<i class="cursor"></i></div><div class="ticks">%9$s</div><output>&nbsp;</output></div>',
        extract(epoch FROM minutes[first])::bigint, extract(timezone FROM minutes[n])::integer,
        (SELECT string_agg(concat_ws(',', enqueued[i], published[i], failed[i]), ';' ORDER BY i) FROM generate_series(first, n) i),
        outbox.html_number(top), n - first, lines[2], lines[1], lines[3], coalesce(ticks, ''), outbox.html_number(top / 2));
END $$;
CREATE OR REPLACE FUNCTION outbox.html_latency() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH bars AS (
        SELECT b.stage, i, b.bucket[i] - CASE WHEN i > 1 THEN b.bucket[i - 1] ELSE 0 END AS n, b.le[i] AS le
        FROM outbox.latency_buckets() b, generate_subscripts(b.le, 1) i
        UNION ALL
        SELECT b.stage, cardinality(b.le) + 1, b.count - b.bucket[cardinality(b.le)], NULL FROM outbox.latency_buckets() b
    ), range AS (
        SELECT greatest(least(coalesce(min(b.i) FILTER (WHERE b.n > 0), 1) - 1, 13), 1) AS lo, greatest(coalesce(max(b.i) FILTER (WHERE b.n > 0), 1) + 1, 11) AS hi FROM bars b
    ), plots AS (
        SELECT b.stage, greatest(max(b.n), 1) AS top, max(r.hi) - min(r.lo) + 1 AS width,
               string_agg(format('<rect x="%s" y="%s" width="0.82" height="%s"><title>%s: %s</title></rect>', round(b.i - r.lo + 0.09, 2),
                                 round(100 - 100.0 * b.n / greatest(m.top, 1), 1), round(100.0 * b.n / greatest(m.top, 1), 1),
                                 coalesce('below ' || outbox.html_duration(b.le), 'above'), outbox.html_number(b.n)), '' ORDER BY b.i) AS rects,
               string_agg(CASE WHEN b.i IN (r.lo, (r.lo + r.hi) / 2, r.hi) THEN '<span>' || coalesce(outbox.html_duration(b.le), '&infin;') || '</span>' END, '' ORDER BY b.i) AS ticks
        FROM bars b CROSS JOIN range r JOIN (SELECT x.stage, max(x.n) AS top FROM bars x GROUP BY x.stage) m ON m.stage = b.stage
        WHERE b.i BETWEEN r.lo AND r.hi GROUP BY b.stage
    )
    SELECT '<div class="stages">' || coalesce(string_agg(format(
        '<div class="stage"><h3>%1$s</h3><svg viewBox="0 0 %2$s 100" preserveAspectRatio="none" role="img" aria-label="Histogram of %1$s">%3$s</svg><div class="ends">%4$s</div>'
        '<dl><div><dt>p50</dt><dd>%5$s</dd></div><div><dt>p95</dt><dd>%6$s</dd></div><div><dt>p99</dt><dd>%7$s</dd></div><div><dt>max</dt><dd>%8$s</dd></div></dl>'
        '<p class="note">%9$s</p></div>',
        replace(l.stage, ' to ', ' &rarr; '), p.width, p.rects, p.ticks, outbox.html_duration(l.p50_ms / 1000), outbox.html_duration(l.p95_ms / 1000),
        outbox.html_duration(l.p99_ms / 1000), outbox.html_duration(l.max_ms / 1000), CASE WHEN l.samples > 0 THEN outbox.html_number(l.samples) || ' samples' ELSE 'no samples yet' END),
        '' ORDER BY array_position(ARRAY['enqueue to commit', 'commit to ack', 'ack to settle'], l.stage)), '<p class="none">There are no measurements yet.</p>') || '</div>'
    FROM outbox.latency l JOIN plots p ON p.stage = l.stage;
END;
CREATE OR REPLACE FUNCTION outbox.html_backlog() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH labels AS (SELECT '{Aggregate type,#Waiting,#Oldest,By age}'::text[] AS l,
                           ARRAY['below 10 s', '10 s to 1 min', '1 to 10 min', '10 min to 1 h', '1 h to 1 day', 'over a day', 'not due yet'] AS names),
    b AS (SELECT t.*, max(t.pending) OVER () AS most FROM outbox.report_backlog(2000) t LIMIT 30)
    SELECT coalesce((SELECT '<ul class="legend">' || string_agg(format('<li class="a%s">%s</li>', i, a), '' ORDER BY i) || '</ul>'
                     FROM labels, unnest(names) WITH ORDINALITY u(a, i) WHERE EXISTS (SELECT FROM b)), '') ||
        outbox.html_table((SELECT l FROM labels),
            (SELECT string_agg(outbox.html_row(l, ARRAY[outbox.html_name(b.aggregate_type), outbox.html_number(b.pending), outbox.html_age(b.oldest),
                 (SELECT format('<span class="bar" style="width:%s%%">%s</span>', greatest(round(100.0 * b.pending / greatest(b.most, 1), 1), 1),
                                string_agg(format('<i class="a%s" style="flex-grow:%s" title="%s: %s"></i>', i, n, names[i::integer], outbox.html_number(n)), '' ORDER BY i))
                  FROM unnest(b.ages) WITH ORDINALITY u(n, i) WHERE n > 0)],
                 ARRAY[NULL, b.pending, extract(epoch FROM clock_timestamp() - b.oldest), b.pending]::text[]), '' ORDER BY b.pending DESC) FROM b, labels),
            'No event is waiting to be published.');
END;
CREATE OR REPLACE FUNCTION outbox.html_dead_letters() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN NOT EXISTS (SELECT FROM outbox.dead_letters) THEN '<p class="none">There are none.</p>' ELSE
        '<h3>Reasons</h3>' || outbox.html_table(x.r,
            (SELECT string_agg(outbox.html_row(x.r, ARRAY[outbox.html_error(d.last_error), d.last_code::text, outbox.html_number(d.n), outbox.html_time(d.last_at)],
                                   ARRAY[NULL, d.last_code, d.n, extract(epoch FROM d.last_at)]::text[]), '' ORDER BY d.n DESC)
             -- the same but for sizes and other numbers is one reason
             FROM (SELECT max(t.last_error) AS last_error, t.last_code, count(*) AS n, max(t.failed_at) AS last_at FROM outbox.delivery t
                   WHERE t.state IN ('f', 'b', 'p') GROUP BY regexp_replace(t.last_error, '[0-9]+', '0', 'g'), t.last_code ORDER BY 3 DESC LIMIT 20) d), '') ||
        '<h3>Most recent</h3>' || outbox.html_table(x.l,
            (SELECT string_agg(outbox.html_row(x.l, ARRAY[outbox.html_time(d.failed_at), outbox.html_name(d.aggregate_type), outbox.html_name(d.aggregate_id), outbox.html_name(d.event_type),
                                   d.attempts::text, outbox.html_text(d.state), '<code>' || d.event_id || '</code>'],
                                   ARRAY[extract(epoch FROM d.failed_at), NULL, NULL, NULL, d.attempts, NULL, NULL]::text[]), '' ORDER BY d.failed_at DESC NULLS LAST)
             FROM outbox.report_dead_letters(50) d), '') END
    FROM (SELECT '{Reason,#Code,#Events,@Last}'::text[] AS r, '{@Failed,Aggregate type,Id,Event type,#Attempts,State,Event id}'::text[] AS l) x;
END;
CREATE OR REPLACE FUNCTION outbox.html_blocked() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l, ARRAY[outbox.html_name(b.aggregate_type), outbox.html_name(b.aggregate_id), outbox.html_age(b.since),
                               CASE WHEN b.depth >= 10000 THEN '10,000 or more' ELSE outbox.html_number(b.depth) END, b.attempts::text,
                               format('<b class="pill %s">%s</b>', CASE b.reason WHEN 'retrying' THEN 'warning' ELSE 'critical' END, b.reason),
                               CASE WHEN b.reason = 'retrying' THEN outbox.html_time(b.next_attempt_at) END, outbox.html_error(b.last_error)],
                               ARRAY[NULL, NULL, extract(epoch FROM clock_timestamp() - b.since), b.depth, b.attempts, NULL, extract(epoch FROM b.next_attempt_at), NULL]::text[]), '' ORDER BY b.since)
         FROM outbox.report_blocked(50) b), 'No aggregate waits for a failed event.')
    FROM (SELECT '{Aggregate type,Id,#Age,#Later events,#Attempts,State,@Next attempt,Error}'::text[] AS l) x;
END;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_state', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_subscriptions', '1.2.0');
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
                            outbox.html_subscriptions()),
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
CREATE OR REPLACE FUNCTION outbox.check_grantee(role name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF role IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'role must not be null';
    ELSIF role = 'public' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'access to outbox cannot be granted to PUBLIC', HINT = 'Name a role.';
    ELSIF NOT EXISTS (SELECT FROM pg_roles r WHERE r.rolname = role) THEN
        RAISE undefined_object USING MESSAGE = format('role "%s" does not exist', role);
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
COMMENT ON COLUMN outbox.health_reasons.verdict IS 'critical if events are stuck or lost, otherwise warning';
COMMENT ON COLUMN outbox.health_reasons.meaning IS 'what the reason means';
COMMENT ON COLUMN outbox.health_reasons.remedy IS 'what to do';
COMMENT ON COLUMN outbox.health_reasons.section IS 'the section of docs/failures.md that explains it';
COMMENT ON FUNCTION outbox.findings() IS 'part of outbox.health(): the problems that all subsystems find';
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

SELECT outbox.grant_new('1.2.0');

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
