-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '2.1.0'" to load this file. \quit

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
        < pg_catalog.string_to_array('2.1.0', '.')::integer[] THEN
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

COMMENT ON SEQUENCE outbox.position IS 'no event has a higher position than this; outbox.last_position() is exact';
CREATE FUNCTION outbox.last_position() RETURNS bigint LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_last_position';
COMMENT ON FUNCTION outbox.last_position() IS 'the highest position that was drawn or skipped, or null before the first';
INSERT INTO outbox.privileges
VALUES ('public', 'SELECT', 'position', NULL, '1.2.0'), ('public', 'EXECUTE', 'last_position', NULL, '2.1.0');

-- ---- sql/update/identity.sql

-- The row of an older dump keeps its version, so that outbox.arm() still grants what has been added since.
UPDATE outbox.identity SET version = '2.1.0' WHERE version = '2.0.0';

-- ---- sql/install/log/identity.sql

CALL outbox.fix_settings('outbox.not_armed_because');
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');

-- ---- sql/install/log/lineage.sql

CREATE OR REPLACE FUNCTION outbox.branch_lineage() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.identity i
               WHERE i.database <> 0 AND coalesce(i.version, '1.0.0') ~ '^1[.][0-3][.]') THEN
        PERFORM outbox.record_earlier_lineage();
    END IF;
    -- By disarming and arming a new outbox, the operator says that it continues an earlier one: see docs/ha.md.
    IF outbox.last_position() IS NULL
       AND ARRAY(SELECT i.database FROM outbox.identity i WHERE i.database <> 0)
           = ARRAY(SELECT d.oid FROM pg_database d WHERE d.datname = current_database()) THEN
        INSERT INTO outbox.lineage (database) VALUES (outbox.own_name());
    END IF;
    INSERT INTO outbox.lineage SELECT * FROM outbox.parted_lineage();
    DELETE FROM outbox.lineage WHERE inherited_until IS NULL;
    PERFORM outbox.record_name();
END $$;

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

-- ---- sql/install/enqueue/adopt_presets.sql

INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adoption_column, adoption_preset}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_spring_listener, adoption_advise}'::name[]), '1.4.0';
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'adoption_advise_ef_core', NULL, '1.5.0');

-- ---- sql/install/enqueue/adopt_row.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{adoption_check, adoption_complaint, adoption_valid_metadata,
                                     adoption_enqueue}'::name[]), '1.4.0';

-- ---- sql/install/enqueue/adopt_trigger.sql

CALL outbox.fix_settings('outbox.adoption_marking');
CREATE OR REPLACE FUNCTION outbox.adoption_body("table" regclass, call text, condition text, mark text)
RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    -- A call has these words even if it does not use the table's columns of the same names.
    own_words CONSTANT text := '[( ](payload(_text|_bytes){0,1}|aggregate_(type|id)|event_(type|id)|occurred_at|'
                               'not_before|headers|content_type|subject) => |NULL, NULL[)][)][.]headers::jsonb';
    cast_to_text CONSTANT text := '[( ]([(](("[^"]*")+|[a-z0-9_]+)[)]|("[^"]*")+|[a-z0-9_]+)::text';
    arguments text := regexp_replace(call, own_words, ' ', 'g');
    clauses text := condition;
    columns text := outbox.adoption_columns("table", arguments || ' ' || condition);
    used text;
    key text;
    copied_key text;
    marking text;
    copied_marking text;
BEGIN
    IF mark <> '' THEN
        SELECT string_agg(format('r.%1$I = NEW.%1$I', a.attname), ' AND '),
               string_agg(format('r.%1$I = ($1).%1$I', a.attname), ' AND ') INTO key, copied_key
        FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
        WHERE i.indrelid = "table" AND i.indisprimary;
        IF key IS NULL THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no primary key', "table"),
                HINT = 'Add a primary key, or pass mark => '''' to leave forwarded rows unchanged.';
        END IF;
        marking := format('IF FOUND THEN %s; END IF;', outbox.adoption_marking("table", mark, key));
        copied_marking := format('IF outbox_rows > 0 THEN EXECUTE %L || outbox_table || %L USING NEW; END IF;',
            CASE mark WHEN 'delete' THEN 'DELETE FROM ' ELSE 'UPDATE ' END,
            ' r' || CASE mark WHEN 'delete' THEN '' ELSE ' SET ' || mark END || ' WHERE ' || copied_key);
        clauses := concat_ws(' ', condition, mark, key);
    END IF;
    SELECT string_agg(format('NEW.%1$s::%2$I AS %1$s', c.name,
                             CASE WHEN c.type IN ('text', 'varchar') AND typed.name IS NULL THEN 'anyelement'
                                  ELSE c.type END), ', ' ORDER BY c.number) INTO used
    FROM outbox.adoption_named_columns("table", arguments || ' ' || clauses) c
    LEFT JOIN outbox.adoption_named_columns(
        "table", regexp_replace(arguments, cast_to_text, ' ', 'g') || ' ' || clauses) typed ON typed.number = c.number;
    RETURN format($body$#variable_conflict use_column
DECLARE
    outbox_table text := TG_RELID::regclass;
    outbox_rows bigint;
BEGIN
    -- A partition may have the trigger from an ancestor.
    IF outbox_table <> %1$L THEN
        -- pg_restore -j can create that trigger before it truncates and fills a partition that it has created.
        IF current_setting('row_security') = 'off' AND current_setting('application_name') = 'pg_restore'
           AND pg_partition_root(TG_RELID) <> TG_RELID
           AND (SELECT c.xmin = pg_current_xact_id()::xid FROM pg_class c WHERE c.oid = TG_RELID) THEN
            RETURN NULL;
        END IF;
        outbox_table := coalesce((SELECT a.relid FROM pg_partition_ancestors(TG_RELID) a
                                  WHERE (SELECT t.tgparentid = 0 FROM pg_trigger t
                                         WHERE t.tgrelid = a.relid AND t.tgname = TG_NAME)), TG_RELID::regclass);
    END IF;
    IF outbox_table = %1$L THEN
        -- Because this statement names the table, it is planned again when a column changes its type.
        PERFORM %2$s FROM (SELECT %3$s) r WHERE (%4$s) AND %1$L::regclass IS NOT NULL;
        %5$s
        RETURN NULL;
    END IF;
    -- The trigger was copied to another table, or the table was renamed. No plan can be kept for that table.
    IF NOT pg_has_role((SELECT c.relowner FROM pg_class c WHERE c.oid = TG_RELID), current_user, 'MEMBER') THEN
        RAISE insufficient_privilege USING MESSAGE = format('table %%s was not adopted by its owner', outbox_table),
            HINT = 'Drop the trigger, and call outbox.adopt() as the owner.';
    END IF;
    EXECUTE %6$L USING NEW;
    GET DIAGNOSTICS outbox_rows = ROW_COUNT;
    %7$s
    RETURN NULL;
    -- This never runs. It records for outbox.health() which columns are used, and their types at the adoption.
    PERFORM %8$s;
END$body$, "table", call, columns, condition, marking,
        format('SELECT %s FROM (SELECT %s) r WHERE %s',
               call, regexp_replace(columns, '(^|, )NEW[.]', E'\\1($1).', 'g'), condition),
        copied_marking, coalesce(used, 'NULL'));
END $$;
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
            IF sort IS NULL THEN
                EXECUTE format('SELECT count(*) FROM (SELECT FROM %s r WHERE %s LIMIT 2) r', "table", backlog) INTO taken;
                IF taken > 1 THEN
                    RAISE invalid_parameter_value USING
                        MESSAGE = format('cannot determine the order of the unpublished rows of %s', "table"),
                        DETAIL = 'A table returns its rows in no particular order.',
                        HINT = 'Pass the columns that tell it as sort. If no order matters, pass sort => ''ctid''.';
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
    -- The setting is for the extension's outbox.refuse_drop().
    PERFORM set_config('outbox_drop.is_meant', 'on', true);
    EXECUTE format('DROP TRIGGER %I ON %s',
                   (SELECT min(t.tgname::text) FROM pg_trigger t WHERE t.tgrelid = "table" AND t.tgfoid = own_function),
                   "table");
    PERFORM set_config('outbox_drop.is_meant', 'off', true);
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
CREATE OR REPLACE VIEW outbox.adoptions AS
SELECT t.tgrelid::pg_catalog.regclass AS "table",
       nullif(substring(c.comment FROM 'preset "([a-z-]*)"'), '') AS preset,
       pg_catalog.to_timestamp(substring(c.comment FROM E'since epoch (\\d{1,11})')::bigint) AS since,
       substring(c.comment FROM E'a backlog of (\\d{1,18})')::bigint AS backlog,
       p.proowner::pg_catalog.regrole AS adopted_by,
       p.oid::pg_catalog.regprocedure AS function,
       t.tgenabled IN ('O', 'A') AS enabled
FROM pg_catalog.pg_trigger t
JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid
CROSS JOIN LATERAL (SELECT pg_catalog.obj_description(t.oid, 'pg_trigger')) c(comment)
WHERE NOT t.tgisinternal AND t.tgparentid = 0 AND p.proname LIKE E'outbox\\_adopted\\_%';
COMMENT ON COLUMN outbox.adoptions.table IS 'the adopted table';
COMMENT ON COLUMN outbox.adoptions.preset IS 'the preset that it was adopted with';
COMMENT ON COLUMN outbox.adoptions.since IS 'when it was adopted';
COMMENT ON COLUMN outbox.adoptions.backlog IS 'the number of existing rows that were enqueued then';
COMMENT ON COLUMN outbox.adoptions.adopted_by IS 'the role with whose rights rows are forwarded';
COMMENT ON COLUMN outbox.adoptions.function IS 'the trigger''s function';
COMMENT ON COLUMN outbox.adoptions.enabled IS 'whether the trigger is enabled';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{adopt, unadopt, adoption_call}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');

-- ---- sql/install/enqueue/adopt_health.sql

CREATE OR REPLACE FUNCTION outbox.adoption_name_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    identifier CONSTANT text := '("([^"]|"")+"|[a-z_][a-z0-9_]*)';
BEGIN
    RETURN QUERY
        WITH recorded AS MATERIALIZED (
            SELECT p.oid, p.proowner, parse_ident(replace(m[1], $q$''$q$, $q$'$q$))::name[] AS name
            FROM pg_proc p,
                 regexp_matches(p.prosrc, format('IF outbox_table <> ''(%1$s[.]%1$s)'' THEN', identifier)) m
            WHERE p.proname LIKE E'outbox\\_adopted\\_%'
        )
        SELECT 'adoption_outdated',
               format('table %s has the name of an adopted table, but its rows are not forwarded', c.oid::regclass),
               format('As role %s, run %s and in the same transaction adopt each table whose rows you still want '
                      'forwarded, with the missed rows as backlog.', f.proowner::regrole,
                      coalesce((SELECT string_agg(format('SELECT outbox.unadopt(%L);', a."table"), ' ')
                                FROM outbox.adoptions a WHERE a.function = f.oid),
                               format('DROP FUNCTION %s;', f.oid::regprocedure)))
        FROM recorded f
        JOIN pg_namespace n ON n.nspname = f.name[1]
        JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = f.name[2] AND c.relkind IN ('r', 'p')
        WHERE NOT EXISTS (SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                          WHERE t.tgrelid = c.oid AND starts_with(p.proname, 'outbox_adopted_'));
END $$;
CREATE OR REPLACE FUNCTION outbox.adoption_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'adoption_disabled',
               format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('As role %s, run ALTER TABLE %2$s ENABLE TRIGGER %3$I; to forward the missed rows, run '
                      'SELECT outbox.unadopt(%2$L); and adopt the table again with those rows as backlog. '
                      'They then arrive after newer rows.',
                      c.relowner::regrole, a."table", t.tgname)
        FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table"
        JOIN pg_trigger t ON t.tgrelid = c.oid AND t.tgfoid = a.function
        WHERE NOT a.enabled;
    -- Planning these would slow outbox.health() down for those who adopt nothing.
    IF EXISTS (SELECT FROM pg_proc p WHERE p.proname LIKE E'outbox\\_adopted\\_%') THEN
        RETURN QUERY SELECT * FROM outbox.adoption_column_findings();
        RETURN QUERY SELECT * FROM outbox.adoption_name_findings();
    END IF;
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

-- ---- sql/install/enqueue/health.sql

CALL outbox.declare_reason('max_pending_reached', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Too many pending events', meaning => 'enqueueing fails because outbox.max_pending is reached',
    remedy => 'Repair what holds up publishing, or raise outbox.max_pending.');
CALL outbox.declare_reason('enqueue_refused', 'critical', found_by => 'outbox.refusal_findings',
    section => 'Log with triggers', meaning => 'enqueueing fails because the log has triggers or row-level security',
    remedy => 'Remove the triggers and row-level security from the log.');

-- ---- sql/install/relay/waiting.sql

CALL outbox.declare_reason('too_many_waiting', 'critical', found_by => 'outbox.waiting_findings',
    section => 'Too many waiting aggregates', meaning => 'a relay has reached outbox.max_waiting_aggregates',
    remedy => 'Raise outbox.max_waiting_aggregates and reload, or end what makes the aggregates wait.');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'scheduled_events', NULL, '1.3.0');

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
    IF EXISTS (SELECT FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.last_error ~ 'another event has this id') THEN
        RAISE unique_violation USING MESSAGE = 'cannot redrive an event whose id belongs to another event',
            DETAIL = 'Consumers would drop it as a duplicate.',
            HINT = 'Enqueue such events again with new ids. Then run SELECT outbox.discard(''has a new id'', event_id) '
                   'FROM outbox.dead_letters WHERE last_error ~ ''another event has this id'';';
    END IF;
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
INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'request_id_seq', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard}'::name[]);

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
CREATE FUNCTION outbox.filter_rules_out(filter text, subject_template text, aggregate_type text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM replace(coalesce($2, current_setting('outbox.subject_template', true)), '{aggregate_type}',
                            outbox.percent_encoded($3, true)) template,
             -- Only {event_path} can have several tokens.
             unnest(string_to_array($1, '.'), string_to_array(regexp_replace(template, '[{]event_path.*', '{'), '.')) t (wanted, token)
        WHERE t.wanted NOT IN ('*', '>', t.token) AND strpos(t.token, '{') = 0)
$$;
COMMENT ON FUNCTION outbox.filter_rules_out IS 'whether a filter differs from a token that all subjects of a type have';
CREATE FUNCTION outbox.check_route_change(aggregate_type text, old_streams text[], old_template text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    unrouted text[] := ARRAY[current_setting('outbox.stream', true)];
    new_streams text[] := coalesce((SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type), unrouted);
    new_template text := (SELECT r.subject_template FROM outbox.routing r WHERE r.aggregate_type = aggregate_type);
    behind text;
    problem text;
    cause text;
BEGIN
    old_streams := coalesce(old_streams, unrouted);
    -- Only a subscription that is connected knows that nothing waits for it.
    SELECT string_agg(s.stream || '/' || s.durable, ', ' ORDER BY s.stream, s.durable) INTO behind
    FROM outbox.subscription s LEFT JOIN outbox.subscription_states() w ON w.id = s.id
    WHERE s.stream = ANY (old_streams) AND (
        s.ordered AND old_streams <> new_streams AND (
            (NOT s.paused AND w.state = 'active' AND w.pending = 0 AND w.held = 0) IS NOT TRUE
            OR EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = s.id))
        -- One that has caught up can still be cut off, by a new stream or by new subjects.
        OR NOT outbox.filter_rules_out(s.subject, old_template, aggregate_type)
           AND (old_streams <> new_streams OR old_template IS DISTINCT FROM new_template)
           AND NOT new_streams <@ ARRAY(
               SELECT o.stream::text COLLATE "default" FROM outbox.subscription o
               WHERE o.durable = s.durable AND NOT outbox.filter_rules_out(o.subject, new_template, aggregate_type)));
    IF behind IS NULL THEN
        RETURN;
    END IF;
    problem := format('events of type "%s" may be missed, or handled out of order', aggregate_type);
    cause := format('Aggregates move to other streams or subjects, but these subscriptions read the old ones: %s.', behind);
    -- A migration may route a new type before its subscriptions have ever connected.
    IF NOT EXISTS (SELECT FROM outbox.pauses p
                   WHERE p.subject IS NULL AND coalesce(p.aggregate_type, aggregate_type) = aggregate_type)
        AND EXISTS (SELECT FROM outbox.log l WHERE l.aggregate_type = aggregate_type)
    THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = problem, DETAIL = cause,
            HINT = format('Run SELECT outbox.pause(%1$L); and wait until they have caught up. Repeat this call, and subscribe '
                          'to the new streams. A queue reads only one, so add a queue with another name. '
                          'Then run SELECT outbox.resume(%1$L); See docs/streams.md, "Changing a route".', aggregate_type);
    END IF;
    RAISE WARNING USING MESSAGE = problem, DETAIL = cause,
        HINT = 'If the type has had events, keep it paused until they have caught up, and subscribe to the new streams. '
               'See docs/streams.md, "Changing a route".';
END $$;
COMMENT ON FUNCTION outbox.check_route_change IS
'part of outbox.route() and unroute(): refuses that aggregates move while a subscription would miss their events, or is
ordered and behind. It only warns if their type is paused, or has no events';
CREATE OR REPLACE FUNCTION outbox.route(
    aggregate_type text, stream text, subject_template text DEFAULT NULL, partitions integer DEFAULT 1, stream_config jsonb DEFAULT NULL)
RETURNS text[] LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    wanted outbox.routing := ROW(aggregate_type, stream, subject_template, partitions, nullif(stream_config, 'null'), session_user, clock_timestamp());
    replaced outbox.route_partitions[];
    old_streams text[];
    old_template text;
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
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type RETURNING r.subject_template INTO old_template;
    INSERT INTO outbox.routing SELECT wanted.*;
    PERFORM outbox.check_route_fits(wanted);
    PERFORM outbox.warn_of_old_streams(replaced);
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.check_route_change(aggregate_type, old_streams, old_template);
    PERFORM outbox.tell_relays();
    RETURN (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
END $$;
CREATE OR REPLACE FUNCTION outbox.unroute(aggregate_type text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    old_streams text[] := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
    old_template text;
BEGIN
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type RETURNING r.subject_template INTO old_template;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.note_route_of_spare();
    PERFORM outbox.check_route_change(aggregate_type, old_streams, old_template);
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
        FROM unnest(passed) p HAVING count(*) > 0;
END $$;
COMMENT ON FUNCTION outbox.audit_findings() IS 'events that the watermark has passed without an acknowledgement, for outbox.health()';
CALL outbox.declare_reason('events_unacknowledged', 'warning', found_by => 'outbox.audit_findings',
    section => 'Events without acknowledgement', meaning => 'relays have skipped events without an acknowledgement',
    remedy => 'No action is needed: a relay sends these events. They may arrive after later events of their '
              'aggregates.');

-- ---- sql/install/relay/streams.sql

CALL outbox.declare_reason('storage_nearly_full', 'warning', found_by => 'outbox.storage_findings',
    section => 'Storage nearly full', meaning => 'an account or a stream has used 80 % of its storage',
    remedy => 'Raise the limit. Or give the account''s streams a max_age or max_bytes, or remove messages: a '
              'consumer that has not read the removed messages loses them.');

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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'SELECT', 'stream_status', '1.1.0'), ('monitor', 'EXECUTE', 'stream_states', '1.1.0');

-- ---- sql/install/relay/outside_relays.sql

INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/relay/health.sql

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

CALL outbox.declare_reason('clock_jumped', 'warning', found_by => 'outbox.clock_findings',
    section => 'Clock jumped', meaning => 'the system''s clock was set within the last hour',
    remedy => 'Check the system''s clock and its time source. The warning ends when the clock is set back, or after '
              'an hour.');

-- ---- sql/install/retention/ranges.sql

CREATE FUNCTION outbox.range_is_worth_copying(child integer, kept bigint, kept_payloads bigint) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    row_bytes CONSTANT integer := 200;
    copied bigint := kept * row_bytes + kept_payloads;
    current integer := (SELECT r.child FROM outbox.ring r WHERE r.closed_at IS NULL AND r.child <> $1);
    total bigint;
    waiting bigint;
BEGIN
    EXECUTE format('SELECT sum($1 + octet_length(payload)) FROM outbox.log_%s', child) INTO total USING row_bytes;
    IF (SELECT count(*) FROM outbox.ring) = 8 AND current IS NOT NULL THEN
        EXECUTE format('SELECT avg($1 + octet_length(payload))
                               * (SELECT sum(coalesce(bit_count(bits), hi - lo + 1)) FROM outbox.ledger_%1$s)
                        FROM outbox.log_%1$s', current) INTO waiting USING row_bytes;
    END IF;
    RETURN 9 * (total - copied + coalesce(waiting, 0)) >= copied;
END $$;
COMMENT ON FUNCTION outbox.range_is_worth_copying IS 'whether a copy of these events of a range frees one byte for every nine';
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
        IF kept >= max_kept
           OR (CASE WHEN kept >= 10000 OR size > 67108864 THEN NOT outbox.range_is_worth_copying(child, kept, size) END) THEN
            reason := format('too much of it must be kept: %s events that are pending, blocked or dead letters', CASE WHEN kept >= max_kept THEN kept || ' or more' ELSE kept::text END);
        END IF;
    END IF;
END $$;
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
        FROM outbox.range_survey(child, r.before, r.dead_before, 1000000) s;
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
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 1000000) v,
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
                  outbox.range_survey(g.child, before, least(cutoffs.dead_before, before), 1000000, dry_run) s,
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
CREATE OR REPLACE FUNCTION outbox.archive_plan(
    child integer, before timestamptz, dead_before timestamptz, max_kept integer,
    OUT range bigint, OUT ledger_rows bigint, OUT kept bigint[], OUT has_file boolean, OUT has_url boolean)
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT r.generation INTO range FROM outbox.ring r WHERE r.child = child;
    ledger_rows := outbox.range_changes(child);
    SELECT a.kept INTO kept FROM outbox.archives a
    WHERE a.range = range AND a.state = 'd' AND a.ledger_rows = ledger_rows AND a.removed_at IS NULL
      AND NOT EXISTS (SELECT outbox.range_keeps(child, before, dead_before, max_kept) EXCEPT SELECT unnest(a.kept))
    ORDER BY a.id DESC LIMIT 1;
    IF NOT FOUND THEN
        SELECT coalesce(array_agg(k ORDER BY k), '{}') INTO kept FROM outbox.range_keeps(child, before, dead_before, max_kept) k;
    END IF;
    SELECT coalesce(bool_or(a.kind = 'f'), false), coalesce(bool_or(a.kind = 'u'), false) INTO has_file, has_url FROM outbox.archives a
    WHERE a.range = range AND a.state = 'd' AND a.ledger_rows = ledger_rows AND a.kept = kept;
END $$;
CALL outbox.fix_settings('outbox.verify_archive');
CALL outbox.declare_reason('archive_failing', 'warning', found_by => 'outbox.archive_findings',
    section => 'Range not archived', meaning => 'old events cannot be archived',
    remedy => 'Repair the archive that outbox.archive_directory or outbox.archive_url names. The cleaner tries again '
              'by itself. To try now, run SELECT * FROM outbox.purge();');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');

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

-- ---- sql/install/replay/replay.sql

CALL outbox.fix_settings('outbox.replay_query');
COMMENT ON COLUMN outbox.sent_payloads.position IS 'the position of the event';
COMMENT ON COLUMN outbox.sent_payloads.kind IS 'j for JSON, t for text, x for bytes';
COMMENT ON COLUMN outbox.sent_payloads.bytes IS 'JSON is in UTF-8, and a text is in the encoding of the database';
CALL outbox.fix_settings('outbox.replay_for');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'replay');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'SELECT', 'sent_payloads', '1.3.0');

-- ---- sql/install/verify/stream_losses.sql

CREATE OR REPLACE FUNCTION outbox.log_is_in_use() RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.last_position() IS NOT NULL AND outbox.not_armed_because() IS NULL
$$;
COMMENT ON COLUMN outbox.former_marks.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.former_marks.to_position IS
'the stream has acknowledged no event above this position; null if unknown';
COMMENT ON COLUMN outbox.former_marks.life IS 'how many losses of the stream came before';
COMMENT ON COLUMN outbox.former_marks.sequence IS 'the highest sequence that the stream has acknowledged';
COMMENT ON COLUMN outbox.former_marks.refilled IS 'whether a relay has yet to move the mark past a repair';
COMMENT ON COLUMN outbox.former_marks.absent IS 'whether it did not exist at the last look';
COMMENT ON COLUMN outbox.former_marks.absent_since IS 'when it was first found absent';
CREATE OR REPLACE VIEW outbox.absence_losses AS
SELECT m.stream, m.life, coalesce(m.absent_since, pg_catalog.now()) AS noticed_at,
       'it does not exist, and is no longer in use'::text AS evidence,
       coalesce(m.to_position, outbox.last_position(), 0) AS to_position
FROM outbox.former_marks m WHERE m.absent;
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
        INSERT INTO outbox.stream_loss (stream, life, evidence, to_position) VALUES (stream, life, loss, coalesce(outbox.last_position(), 0))
        -- A sidecar may have taken over a loss with this number.
        ON CONFLICT ON CONSTRAINT stream_loss_pkey DO UPDATE SET to_position = excluded.to_position, runs = '{}';
        life := life + 1;
    END IF;
    -- Another relay may know more.
    UPDATE outbox.stream_mark m SET sequence = greatest(m.sequence, sequence), refilled = m.refilled AND NOT followed_refill,
        absent = CASE WHEN absent <> was_absent THEN absent ELSE m.absent END,
        absent_since = CASE WHEN absent AND NOT m.absent THEN clock_timestamp() ELSE m.absent_since END,
        to_position = CASE WHEN sequence > m.sequence OR absent AND NOT m.absent
                           THEN outbox.last_position() ELSE m.to_position END,
        named_sequence = greatest(m.named_sequence, named_sequence), named_id = CASE WHEN named_sequence > m.named_sequence THEN named_id ELSE m.named_id END,
        witness_sequence = greatest(m.witness_sequence, witness_sequence),
        witness_ns = CASE WHEN witness_sequence > m.witness_sequence THEN witness_ns ELSE m.witness_ns END,
        created_ns = CASE WHEN witness_sequence >= m.witness_sequence THEN created_ns ELSE m.created_ns END
    WHERE m.stream = stream AND m.life = life;
    RETURN FOUND;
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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');

-- ---- sql/install/capture/locks.sql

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
                                    warn_on_drift, any_event, warns, partitioned, was_unique}';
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
CREATE OR REPLACE FUNCTION outbox.rule_drop_triggers(kind text, rule_id bigint, target regclass)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t record;
BEGIN
    -- This is for outbox.refuse_drop().
    PERFORM set_config('outbox_drop.is_meant', 'on', true);
    FOR t IN SELECT g.tgname, r.target FROM outbox.rule_triggers r JOIN pg_trigger g ON g.oid = r.oid
             WHERE r.kind = $1 AND r.id IS NOT DISTINCT FROM $2
               AND r.target = ANY (ARRAY(SELECT outbox.rule_tables($3)))
    LOOP
        EXECUTE format('DROP TRIGGER IF EXISTS %I ON %s', t.tgname, t.target);
    END LOOP;
    PERFORM set_config('outbox_drop.is_meant', 'off', true);
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_virtual_column(target regclass, definition jsonb)
RETURNS text LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(a.attname::text) FROM pg_attribute a
    WHERE a.attrelid = $1 AND a.attgenerated = 'v'
      AND ($2 -> 'key_columns' ? a.attname OR $2 -> 'changed_columns' ? a.attname
           OR NOT $2 ? 'any_event' AND a.attname IN (SELECT outbox.capture_columns($1, $2)))
$$;
CREATE FUNCTION outbox.capture_check_replacement(former outbox.rules, settings jsonb)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    given CONSTANT jsonb := jsonb_strip_nulls(settings);
    omitted text;
    exposed text;
BEGIN
    SELECT string_agg(o.argument, ', ') INTO omitted
    FROM (SELECT k FROM unnest('{insert_event, update_event, delete_event}'::text[]) k
          WHERE former.definition ? k AND NOT given ? k
          UNION ALL
          SELECT k FROM unnest('{columns, except_columns, projection}'::text[]) k
          WHERE former.definition ? k AND NOT given ?| '{columns, except_columns, projection}'
            AND (k <> 'except_columns' OR EXISTS (
                SELECT FROM pg_attribute a WHERE a.attrelid = former.target AND former.definition -> k ? a.attname))
          UNION ALL
          SELECT 'condition' WHERE NOT given ? 'condition' AND EXISTS (
              SELECT FROM outbox.capture_code(former.target, former.id, former.definition) c WHERE c.use = 'condition')
    ) o (argument);
    SELECT string_agg(quote_ident(c), ', ') INTO exposed
    FROM (SELECT outbox.capture_columns(former.target, given)
          EXCEPT SELECT outbox.capture_columns(former.target, former.definition)
          -- These are the columns that the call names.
          EXCEPT SELECT outbox.capture_columns(former.target, '{"columns": []}' || given)) e (c);
    IF omitted IS NOT NULL OR exposed IS NOT NULL THEN
        RAISE duplicate_object USING
            MESSAGE = format('capture "%s" of table %s exists with other arguments', former.name, former.target),
            DETAIL = coalesce('This call omits ' || omitted, 'This call would also publish ' || exposed) || '.',
            HINT = format('Repeat the arguments that outbox.captures shows. To add a capture, give it a name. '
                          'To do without them, first run SELECT outbox.uncapture(%L, %L);', former.target, former.name);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.capture_check_replacement IS
'fails if a call of outbox.capture() would end events of the capture that it replaces, or publish what that hides';
CREATE OR REPLACE FUNCTION outbox.rule_save_for(caller oid, kind text, target regclass, name text, settings jsonb)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule_id bigint;
    removed bigint;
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
            HINT = 'Leave it out, with except_columns if it is only in the payload. Or make it a stored column.';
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
    IF kind = 'capture' AND settings IS NOT NULL THEN
        PERFORM outbox.capture_check_replacement(r, settings)
        FROM outbox.rules r WHERE r.kind = $2 AND r.target = $3 AND r.name = $4;
        PERFORM outbox.check_fit_at_commit(target);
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
    PERFORM outbox.check_fit_at_commit(t) FROM unnest(tables) t;
    RETURN 0;
END $$;
ALTER EVENT TRIGGER outbox_follow_ddl  -- The update runs this again.
    ENABLE ALWAYS;

-- ---- sql/install/capture/shared_types.sql

INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'shared_type_notice', NULL, '1.6.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'check_default_type', NULL, '2.0.0');

-- ---- sql/install/capture/capture.sql

CREATE OR REPLACE FUNCTION outbox.capture_unseen_columns(target regclass, trigger_name text, settings jsonb)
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
    WHERE t.tgrelid = target AND ltrim(t.tgname, '_!') = trigger_name
      AND (t.tgqual::text ~ ':varattno 0 '
           OR EXISTS (SELECT FROM pg_depend d
                      WHERE d.classid = t.tableoid AND d.objid = t.oid AND d.refclassid = 'pg_class'::regclass
                        AND d.refobjid = target AND d.refobjsubid = a.attnum))
      AND (NOT given -> 'columns' ? a.attname OR given -> 'except_columns' ? a.attname)
      AND NOT EXISTS (SELECT FROM unnest('{key_columns, header_columns, subject_column, version_column}'::text[]) k
                      WHERE given -> k ? a.attname);
    RETURN unseen;
END $$;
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
        'condition', condition, 'changed_columns', changed, 'columns', columns, 'except_columns', except_columns,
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
    PERFORM outbox.capture_check_condition(
        target, pg_catalog.concat(outbox.rule_trigger_prefix('capture', rule_id), 'update'), settings);
    PERFORM outbox.order_captures(target);
    PERFORM outbox.capture_check_copy(target);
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
- `name` identifies the capture, and a second call with the same name replaces it. That call must not omit an operation or the condition,
  or publish a further column without naming it. Captures with different names fire in the order of their creation';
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
        WHERE strpos(g.tgname, outbox.rule_trigger_prefix(r.kind, r.id)) > 0 GROUP BY t.relid, c.relowner),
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
    FROM outbox.rules r, outbox.rule_virtual_column(r.target, r.definition) v WHERE r.kind = 'guard' AND v IS NOT NULL
    UNION ALL
    SELECT r.target::text, format('capture "%s" no longer fits: %s', r.name, m.problem),
           'Events are missing or wrong.', m.remedy || format(refill, r.target, r.name), 'error'
    FROM outbox.rules r, outbox.capture_misfits(r) m WHERE r.kind = 'capture'
    UNION ALL
    -- A migration may swap in a copy that is captured already, and end the old capture in a later step.
    SELECT DISTINCT r.target::text, format('is still captured as "%s", although %s has replaced it', r.name, t),
           'Emptying it would delete live rows from a consumer''s copy.',
           format('Run SELECT outbox.uncapture(%L, %L); If both tables are in use, call outbox.capture() for this one '
                  'again, with the arguments that outbox.captures shows.', r.target, r.name), 'error'
    FROM outbox.rules r, outbox.name_takers(r.target, r.definition) t
    WHERE r.kind = 'capture' AND r.definition ? 'left_names' AND EXISTS (
        SELECT FROM outbox.rules n
        WHERE n.kind = 'capture' AND n.target = t AND n.definition -> 'aggregate_type' = r.definition -> 'aggregate_type')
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
    WHERE r.kind = 'guard' AND NOT EXISTS (SELECT FROM rules o WHERE o.kind = r.kind AND o.target = i.inhrelid)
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
      AND EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = t.relid AND g.tgenabled = 'D' AND g.tgname ~ '^[_!]{0,1}outbox_');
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

-- ---- sql/install/capture/firing_order.sql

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

-- ---- sql/install/capture/uncorrected.sql

CREATE OR REPLACE FUNCTION outbox.after_triggers(target regclass, OUT has_any boolean, OUT renames text)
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
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'capture_check_copy', NULL, '1.5.0');

-- ---- sql/install/capture/user_code.sql

CALL outbox.fix_settings('outbox.capture_code');

-- ---- sql/install/capture/fit.sql

CREATE FUNCTION outbox.is_restore() RETURNS boolean LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT current_setting('check_function_bodies')::boolean AND NOT current_setting('row_security')::boolean
           AND current_setting('application_name') IN ('pg_restore', 'psql');
END $$;
COMMENT ON FUNCTION outbox.is_restore IS 'whether the session restores a dump';
CREATE FUNCTION outbox.capture_amend(rule outbox.rules, amendment jsonb)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- At REPEATABLE READ, this fails if the definition has changed since the snapshot was taken.
    PERFORM FROM pg_trigger g WHERE g.oid = rule.carrier FOR SHARE;
    PERFORM outbox.rule_write(rule.carrier, rule.id, rule.definition || amendment);
END $$;
COMMENT ON FUNCTION outbox.capture_amend IS 'adds keys to the definition of a capture, or replaces them';
CREATE OR REPLACE FUNCTION outbox.capture_leave_name(rule outbox.rules, uses text[], old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_amend(rule, jsonb_build_object('left_names', ARRAY(
        SELECT jsonb_array_elements_text(rule.definition -> 'left_names')
        UNION
        SELECT use || ' ' || old_name FROM unnest(uses) use
        ORDER BY 1)));
END $$;
CREATE FUNCTION outbox.capture_move_table(relid oid, old_name text)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_leave_name(r, '{relation}', old_name)
    FROM outbox.rules r WHERE r.kind = 'capture' AND r.target = relid;
END $$;
COMMENT ON FUNCTION outbox.capture_move_table IS 'lets the captures of a renamed or moved table record its former name';
CREATE FUNCTION outbox.capture_drop_key(relid oid, key_columns text[])
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.capture_amend(r, '{"was_unique": true}')
    FROM outbox.rules r
    WHERE r.kind = 'capture' AND r.target = relid AND r.definition -> 'key_columns' ?& key_columns;
END $$;
COMMENT ON FUNCTION outbox.capture_drop_key IS 'lets captures record that a dropped key kept their aggregate id unique';
CREATE FUNCTION outbox.key_is_outgrown(target regclass, key_columns text[]) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT bool_or(i.indisprimary) AND NOT bool_or((i.indkey::int2[])[0:i.indnkeyatts - 1] <@ ARRAY(
        SELECT a.attnum FROM pg_attribute a WHERE a.attrelid = $1 AND a.attname = ANY ($2)))
    FROM pg_index i WHERE i.indrelid = $1 AND i.indisunique AND i.indpred IS NULL
$$;
COMMENT ON FUNCTION outbox.key_is_outgrown IS
'whether a table has a primary key, but no unique index within these columns';
CREATE FUNCTION outbox.name_takers(target regclass, definition jsonb) RETURNS SETOF regclass
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    SELECT DISTINCT c.oid::regclass
    FROM jsonb_array_elements_text(definition -> 'left_names') entry,
         substr(entry, strpos(entry, ' ') + 1) name,
         to_regclass(CASE split_part(entry, ' ', 1)
             WHEN 'relation' THEN name
             WHEN 'table' THEN (SELECT format('%s.%I', t.relnamespace::regnamespace, name)
                                FROM pg_class t WHERE t.oid = target) END) taker
    JOIN pg_class c ON c.oid = taker
    WHERE c.oid <> target AND c.relkind IN ('r', 'p');
-- Producers can write a definition by hand, and no mistake of theirs may fail the migrations of others.
EXCEPTION WHEN syntax_error_or_access_rule_violation OR feature_not_supported THEN
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.name_takers IS 'the tables that have a former name of a captured table';
CREATE FUNCTION outbox.capture_misfits(rule outbox.rules, OUT problem text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    again CONSTANT text := 'Call outbox.capture() again, with the arguments that outbox.captures shows. ';
    key_columns text[] := ARRAY(SELECT jsonb_array_elements_text(rule.definition -> 'key_columns'));
BEGIN
    RETURN QUERY
    WITH reads AS MATERIALIZED (SELECT * FROM outbox.capture_reads(rule.target, rule.id, rule.definition))
    SELECT format('another table is now called %s, and makes no events', t),
           format('Note the arguments that outbox.captures shows. If the application goes on writing to %1$s, call '
                  'outbox.capture() with them for that table again. If %3$s replaces it, run '
                  'SELECT outbox.uncapture(%1$L, %2$L); and call outbox.capture() with them for %3$s.',
                  rule.target, rule.name, t)
    FROM outbox.name_takers(rule.target, rule.definition) t
    WHERE NOT EXISTS (SELECT FROM outbox.rules r
                      WHERE r.kind = 'capture' AND r.name = rule.name AND r.target = coalesce(pg_partition_root(t), t))
    UNION ALL
    SELECT format('its child table %s makes no events', i.inhrelid::regclass),
           'Call outbox.capture() for the child too, with the arguments that outbox.captures shows for its parent. '
           'If its rows are to make no events, add condition => ''false''.'
    FROM pg_inherits i
    WHERE i.inhparent = rule.target
      AND (SELECT c.relkind = 'r' AND NOT c.relispartition AND c.relpersistence <> 't'
           FROM pg_class c WHERE c.oid = i.inhrelid)
      -- TimescaleDB copies the row triggers to each chunk.
      AND NOT EXISTS (SELECT FROM pg_trigger g
                      WHERE g.tgrelid = i.inhrelid AND g.tgfoid = 'outbox.capture_row'::regproc OFFSET 0)
    UNION ALL
    SELECT DISTINCT format('it has followed a renamed column, and another one is now called "%s"', a.attname),
           concat(CASE WHEN rule.definition ? 'projection' THEN 'Create the projection again. ' END,
                  again, 'Name the column that the application writes, and leave except_columns as it is.')
    FROM jsonb_array_elements_text(rule.definition -> 'left_names') entry, split_part(entry, ' ', 1) use
    JOIN pg_attribute a ON a.attrelid = rule.target
    WHERE a.attname = substr(entry, strpos(entry, ' ') + 1) AND use NOT IN ('relation', 'table')
      AND NOT EXISTS (SELECT FROM reads r WHERE r.use = use.use AND r.name = a.attname)
    UNION ALL
    SELECT format('its aggregate id %s no longer identifies a row', key_columns),
           again || 'Leave out aggregate_id to use the primary key, or give it to keep the present ids.'
    WHERE rule.definition ? 'was_unique' AND outbox.key_is_outgrown(rule.target, key_columns)
    UNION ALL
    SELECT format('triggers do not get the value of the virtual column "%s"', v),
           again || 'Leave that column out, with except_columns or columns. Or make it a stored column.'
    FROM outbox.rule_virtual_column(rule.target, rule.definition) v WHERE v IS NOT NULL;
END $$;
COMMENT ON FUNCTION outbox.capture_misfits IS
'the ways in which rows would commit without the events of a capture, or with wrong ones';
CREATE FUNCTION outbox.refuse_misfits(changed oid[])
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    related oid[] := changed || ARRAY(SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = ANY (changed));
    rule outbox.rules;
    misfit record;
BEGIN
    -- Reading all definitions would slow down the migrations of other tables.
    FOR rule IN
        SELECT 'capture', t.id, t.target, d ->> 'name', d, t.oid
        FROM (SELECT * FROM outbox.rule_triggers t
              WHERE t.kind = 'capture' AND (t.target = ANY (related) OR position('left_names' IN t.arguments) > 0)
              OFFSET 0) t,
             outbox.rule_definition(t.arguments) d
        WHERE d IS NOT NULL
          AND (t.target = ANY (related) OR ARRAY(SELECT outbox.name_takers(t.target, d)::oid) && changed)
    LOOP
        FOR misfit IN SELECT * FROM outbox.capture_misfits(rule) LOOP
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('capture "%s" no longer fits table %s: %s', rule.name, rule.target, misfit.problem),
                DETAIL = 'This is checked at the commit, so add the remedy to the same transaction.',
                HINT = misfit.remedy;
        END LOOP;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.refuse_misfits IS 'fails if a capture does not fit after these tables were created or altered';
CREATE FUNCTION outbox.check_fit_at_commit(relid oid) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_check_fit_at_commit';
COMMENT ON FUNCTION outbox.check_fit_at_commit IS 'lets outbox.refuse_misfits() judge this table before the commit';
CREATE FUNCTION outbox.follow_tables()
RETURNS event_trigger LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    tables oid[];
BEGIN
    IF outbox.is_restore() THEN
        RETURN;
    ELSIF TG_TAG IN ('CREATE TRIGGER', 'ALTER TRIGGER') THEN
        PERFORM outbox.capture_precede(d.objid) FROM pg_event_trigger_ddl_commands() d WHERE d.object_type = 'trigger';
        RETURN;
    ELSIF TG_TAG = 'ALTER SCHEMA' THEN
        tables := ARRAY(SELECT c.oid FROM pg_event_trigger_ddl_commands() d JOIN pg_class c ON c.relnamespace = d.objid
                        WHERE c.relkind IN ('r', 'p'));
    ELSE
        tables := ARRAY(SELECT d.objid FROM pg_event_trigger_ddl_commands() d
                        WHERE d.object_type IN ('table', 'table column') AND d.schema_name <> 'pg_temp');
    END IF;
    PERFORM outbox.check_fit_at_commit(t) FROM unnest(tables) t;
    IF starts_with(TG_TAG, 'ALTER') THEN
        PERFORM outbox.capture_move_table(c.oid, former)
        FROM pg_class c, format('%I.%I', (SELECT n.nspname FROM pg_namespace n WHERE n.oid = c.relnamespace), c.relname) former
        WHERE c.oid = ANY (tables) AND c.relhastriggers AND former <> c.oid::regclass::text;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.follow_tables() IS
'event trigger: records the former names of captured tables, and has changed tables judged at the commit';
CREATE EVENT TRIGGER outbox_follow_tables ON ddl_command_end
    WHEN TAG IN ('CREATE SCHEMA', 'CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'CREATE TRIGGER',
                 'ALTER SCHEMA', 'ALTER TABLE', 'ALTER INDEX', 'ALTER TRIGGER')
    EXECUTE FUNCTION outbox.follow_tables();
ALTER EVENT TRIGGER outbox_follow_tables ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_tables IS 'refuses a migration after which a capture would miss changes';

-- ---- sql/install/capture/drops.sql

CREATE OR REPLACE FUNCTION outbox.refuse_drop()
RETURNS event_trigger LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off AS $$
DECLARE
    triggers oid[];
    dropped  record;
    ended    outbox.rules;
    replaced text[] := '{}';
    is_restore boolean := outbox.is_restore();
BEGIN
    -- The first three tear a database down. A restore under any name, uncapture() and unadopt() send DROP TRIGGER.
    IF TG_TAG IN ('DROP SCHEMA', 'DROP OWNED', 'DROP EXTENSION')
       OR TG_TAG = 'DROP TRIGGER' AND (
           NOT current_setting('check_function_bodies')::boolean AND NOT current_setting('row_security')::boolean
           OR current_setting('outbox_drop.is_meant', true) = 'on')
       OR TG_TAG IN ('DROP TABLE', 'DROP TRIGGER') AND current_setting('outbox.allow_reset', true) = 'on' THEN
        RETURN;
    END IF;
    IF TG_TAG = 'ALTER TABLE' AND NOT is_restore THEN
        PERFORM outbox.capture_drop_key(i.indrelid, ARRAY(
            SELECT a.attname::text FROM pg_attribute a
            WHERE a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])))
        FROM pg_index i
        WHERE i.indisunique AND i.indexrelid = ANY (ARRAY(
            SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'index'));
    END IF;
    -- With --clean, a restore drops keys and indexes first, but not for pg_restore -t.
    IF is_restore AND TG_TAG IN ('ALTER TABLE', 'DROP INDEX') THEN
        PERFORM set_config('outbox_restore.cleans', 'on', false);
    END IF;
    triggers := ARRAY(SELECT d.objid FROM pg_event_trigger_dropped_objects() d WHERE d.object_type = 'trigger');
    FOR dropped IN
        SELECT d.objid, format('%I.%I', d.address_names[1], d.address_names[2]) AS table_name
        FROM pg_event_trigger_dropped_objects() d
        WHERE d.object_type = 'trigger' AND NOT d.is_temporary
          -- Our triggers can be renamed. But if one was made while the command waited, only its name is known.
          AND (d.address_names[3] ~ '^[_!]{0,1}outbox_(capture_|adopted$)'
               OR EXISTS (SELECT FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid
                          WHERE t.oid = d.objid AND starts_with(p.proname, 'outbox_adopted_'))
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
        WHERE t.oid = dropped.objid;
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

        IF TG_TAG IN ('DROP TABLE', 'DROP TRIGGER') AND EXISTS (
            SELECT FROM pg_trigger own JOIN outbox.adoptions a ON a."table" = own.tgrelid AND a.function = own.tgfoid
            WHERE own.oid = dropped.objid
              AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = own.tgfoid AND t.oid <> ALL (triggers)))
        THEN
            RAISE dependent_objects_still_exist USING
                MESSAGE = format('cannot drop table %s or its trigger because it is adopted', dropped.table_name),
                DETAIL = 'The adoption would end, and later rows would not be forwarded.',
                HINT = format('Before this command, run SELECT outbox.unadopt(%L); To keep getting events, '
                              'call outbox.adopt() after it, in the same transaction.', dropped.table_name);
        END IF;
    END LOOP;
    FOR dropped IN SELECT DISTINCT unnest(replaced) AS table_name LOOP
        RAISE WARNING 'the restore ends a capture or an adoption of table %', dropped.table_name USING
            HINT = 'Afterwards, repeat each call that outbox.captures or outbox.adoptions does not list.';
    END LOOP;
END $$;
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'protect_table', NULL, '2.0.0');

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
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_parked');
COMMENT ON COLUMN outbox.queued_parked.parked_at IS 'when the message was parked';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_failing');
COMMENT ON COLUMN outbox.queued_failing.stream_sequence IS 'the message''s sequence number in its stream';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_ahead');
COMMENT ON COLUMN outbox.queued_ahead.event_id IS 'the id of the message''s event';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_counts');
COMMENT ON COLUMN outbox.queued_counts.count IS 'the number of these messages';

-- ---- sql/update/2.1.0/rebuilds.sql

ALTER TABLE outbox.queue_rebuild ADD partial boolean;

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

CALL outbox.fix_settings('outbox.subscribe_for');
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
    has_started boolean;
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
        has_started := EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = was.id);
        UPDATE outbox.subscription s SET
            revision = s.revision + 1,
            handler = CASE WHEN handler IS NULL THEN s.handler
                           ELSE outbox.checked_handler(handler, coalesce(run_as, s.run_as)) END,
            subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject, s.subject),
            from_time = CASE WHEN from_now IS NULL OR from_now AND has_started THEN s.from_time
                             WHEN from_now THEN coalesce(s.from_time, statement_timestamp()) END,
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
        IF has_started AND from_now <> (was.from_time IS NOT NULL) THEN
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

-- ---- sql/install/consume/take_over.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');

-- ---- sql/install/consume/rewind.sql

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'rewind_subscription', NULL, '1.4.0');

-- ---- sql/install/consume/partitions.sql

CALL outbox.fix_settings('outbox.subscribe_partitions_for');
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');

-- ---- sql/install/consume/parked.sql

CREATE OR REPLACE FUNCTION outbox.discard_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
    queue integer := outbox.queue_of(own);
    chosen bigint;
BEGIN
    IF id IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'id must not be null', HINT = 'To discard all, leave it out.';
    END IF;
    id := nullif(id, -1);
    IF queue IS NOT NULL THEN
        RETURN outbox.discard_queued(queue, own, id);
    END IF;
    chosen := outbox.discard_messages(own, id, false);
    -- Other messages may have waited for these. Without the library there is no worker to tell.
    IF EXISTS (SELECT FROM outbox.subscription_states()) THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN chosen;
END $$;
CREATE OR REPLACE FUNCTION outbox.discard_parked(stream text, durable text, id bigint DEFAULT -1) RETURNS bigint
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.discard_parked IS
'removes parked messages of a subscription, and returns their number. Without an id, it removes all';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{retry_parked, discard_parked}'::name[]), '1.2.0';

-- ---- sql/install/consume/missed.sql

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

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'EXECUTE', 'stream_consumers', '1.4.0');

-- ---- sql/install/queue/batches.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', unnest('{receive_many, take_many}'::name[]), '1.7.0';

-- ---- sql/install/queue/snooze.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'EXECUTE', 'snooze_message', '1.8.0');

-- ---- sql/install/queue/listen.sql

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'listen', '1.7.0');

-- ---- sql/install/queue/fill.sql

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
        IF NOT outbox.accept_history(queue, messages, nats_time) THEN
            RETURN 0;
        END IF;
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
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('consumer', 'SELECT', 'own_failing_messages', '1.7.0'), ('reader', 'SELECT', 'failing_messages', '1.7.0'),
       ('consumer', 'EXECUTE', 'park_message', '1.7.0'), ('operator', 'EXECUTE', 'park_message', '1.7.0'),
       ('consumer', 'EXECUTE', 'discard_message', '2.0.0'), ('operator', 'EXECUTE', 'discard_message', '2.0.0');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'failing_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
      attempts, error_code, last_error, parked_at, retry, next_attempt_at}', '1.7.0');

-- ---- sql/install/queue/extension.sql

CALL outbox.fix_settings('outbox.subscribe_queue_for');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe_queue, receive, take, give_back, put_message, erase_received}'::name[]), '1.6.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase_received', '1.6.0');

-- ---- sql/install/queue/attempts.sql

CREATE OR REPLACE FUNCTION outbox.give_back_many(queue text, messages text) RETURNS integer
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' AS $$
DECLARE
    parsed jsonb;
    m record;
    is_back boolean;
    total integer := 0;
BEGIN
    BEGIN
        parsed := messages::jsonb;
    EXCEPTION WHEN untranslatable_character OR invalid_text_representation OR feature_not_supported THEN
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
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', function, '2.0.0'
FROM unnest('{attempt_lock_key, refuse_commit, begin_attempt, give_back_many, running_attempts, terminate_attempts,
              may_listen}'::name[]) function;

-- ---- sql/install/queue/health.sql

CALL outbox.declare_reason('queue_unattended', 'critical', found_by => 'outbox.queue_findings',
    section => 'Queue is not handled', meaning => 'a queue has due messages that no handler receives',
    remedy => 'Start the handlers of this queue, and look for errors in their logs.');
CALL outbox.declare_reason('queue_full', 'warning', found_by => 'outbox.queue_findings',
    section => 'Queue is full', meaning => 'a queue has max_waiting messages, so new ones stay in the stream',
    remedy => 'Start more handlers, or raise the queue''s max_waiting.');

-- ---- sql/install/queue/rebuild.sql

CREATE OR REPLACE FUNCTION outbox.replay_covers(live outbox.subscription, subject text, aggregate_type text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ($2 IS NULL OR NOT EXISTS (
                SELECT FROM string_to_array($2, '.') filter,
                     unnest(filter, string_to_array(coalesce(nullif($1.subject, ''), '>'), '.')) WITH ORDINALITY t (has, needs, n)
                WHERE (n <= cardinality(filter) OR $2 NOT LIKE '%>')
                  AND (has = needs COLLATE "C" OR has IN ('*', '>') AND needs <> '>') IS NOT TRUE)
            OR $1.subject IN ('', '>') AND $2 ~ '^[^.]*[.]>$' AND NOT EXISTS (
                SELECT FROM outbox.routing r
                WHERE (r.subject_template ^@ rtrim($2, '>') COLLATE "default")
                      <> (r.stream = coalesce($1.route, $1.stream) COLLATE "default")))
       AND ($3 IS NULL
            OR ARRAY[$3] = ARRAY(SELECT r.aggregate_type::text COLLATE "default" FROM outbox.routing r
                                 WHERE r.stream = coalesce($1.route, $1.stream) COLLATE "default"))
$$;
CREATE OR REPLACE FUNCTION outbox.check_history(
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
            HINT = 'If another database has replayed after the hold, and its outbox.replays shows done, '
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
                   'Filter it by the queue''s subject. With routes, use the stream''s, such as ''outbox.>''.';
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
CREATE OR REPLACE FUNCTION outbox.rebuild_queue_for(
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
    UPDATE outbox.queue_rebuild r SET prefix = target_prefix, failure = NULL, partial = partial WHERE r.queue = queue;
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
CREATE FUNCTION outbox.accept_history(queue integer, messages outbox.message[], nats_time timestamptz) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    rebuild outbox.queue_rebuild := (SELECT r FROM outbox.queue_rebuild r WHERE r.queue = queue);
    flaw text;
BEGIN
    SELECT min(CASE
        WHEN b.began < nats_time - (clock_timestamp() - rebuild.held_at)
        THEN 'began before the hold, so events in between would be missing'
        WHEN scope.is_narrow OR EXISTS (
            SELECT FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable
            WHERE q.id = queue AND s.inbox IS NULL AND NOT outbox.replay_covers(
                s, scope.subject, CASE WHEN (scope.own_stream = coalesce(s.route, s.stream) COLLATE "C") IS NOT TRUE
                                       THEN scope.aggregate_type END))
        THEN 'has an end, or a filter that may leave out events of the queue; filter it by the queue''s subject'
        WHEN scope.lacks_oldest AND rebuild.partial IS NOT TRUE
        THEN 'lacks the oldest events, which needs partial => true' END)
    INTO flaw
    FROM (SELECT m.headers->>'x-replay-batch-id', m.headers->>'x-replay-scope',
                 min(m.published_at - (m.headers->>'x-replay-age')::bigint * interval '1 ms')
          FROM unnest(messages) m GROUP BY 1, 2) b (batch_id, scope, began),
         jsonb_to_record(b.scope::jsonb) scope (
             subject text, aggregate_type text, own_stream text, is_narrow boolean, lacks_oldest boolean)
    WHERE NOT EXISTS (SELECT FROM outbox.replays r WHERE r.batch_id::text = b.batch_id);
    IF flaw IS NOT NULL AND rebuild.failure IS NULL THEN
        UPDATE outbox.queue_rebuild r SET failure = 'its replay ' || flaw WHERE r.queue = queue;
    END IF;
    RETURN coalesce(flaw, rebuild.failure) IS NULL;
END $$;
COMMENT ON FUNCTION outbox.accept_history IS
'part of outbox.fill_queue(): fails the rebuild if messages show that another database''s replay is unfit';
CREATE OR REPLACE FUNCTION outbox.end_history(history integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    queue integer := outbox.queue_of(ARRAY[history]);
    failure text;
BEGIN
    failure := (outbox.lock_rebuild(queue)).failure;
    SELECT CASE WHEN failure IS NOT NULL THEN failure
                WHEN p.stream_history IS DISTINCT FROM 'whole' OR l.subscription IS NOT NULL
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
CALL outbox.declare_reason('queue_rebuilding', 'warning', found_by => 'outbox.rebuild_findings',
    section => 'Queue is rebuilt', meaning => 'a queue is held, or has not handled its history yet',
    remedy => 'Keep the handlers of this queue running. The warning ends by itself.');
CALL outbox.declare_reason('rebuild_failed', 'critical', found_by => 'outbox.rebuild_findings',
    section => 'Queue is rebuilt', meaning => 'a queue stays held, because its history was empty or incomplete',
    remedy => 'Replay into a new stream, and rebuild the queue again.');
CREATE FUNCTION outbox.replay_scope(batch_id uuid) RETURNS jsonb
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
        'subject', j.subject, 'aggregate_type', j.aggregate_type,
        'own_stream', (SELECT r.stream FROM outbox.routing r GROUP BY r.stream
                       HAVING bool_and(r.aggregate_type = j.aggregate_type COLLATE "C")),
        'is_narrow', nullif(j.has_end OR num_nonnulls(j.aggregate_id, j.event_type) > 0, false),
        'lacks_oldest', nullif(
            greatest(j.takeover_from_time, j.from_time) > '-infinity' OR j.from_position > 1
            OR (j.lacks_oldest OR outbox.has_removed_events()) AND NOT EXISTS (
                SELECT FROM outbox.replay_job a
                WHERE (a.target_stream, a.target_prefix) = (j.target_stream, j.target_prefix)
                  AND a.source IN ('archive', 'clickhouse') AND a.state = 'done' AND a.done > 0 AND NOT a.has_start
                  AND num_nonnulls(a.aggregate_id, a.event_type, nullif(a.subject, j.subject),
                                   nullif(a.aggregate_type, j.aggregate_type)) = 0), false)))
    FROM outbox.replay_job j WHERE j.batch_id = $1 AND j.source = 'log' AND j.target_prefix IS NOT NULL
$$;
COMMENT ON FUNCTION outbox.replay_scope IS 'for a replay''s worker: its header x-replay-scope, or null if it has none';
CALL outbox.fix_settings('outbox.hold_queue_for');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT kind, 'EXECUTE', function, '2.0.0'
FROM unnest('{consumer, operator}'::text[]) kind, unnest('{hold_queue, rebuild_queue}'::name[]) function;

-- ---- sql/install/bridge/configuration.sql

INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');

-- ---- sql/install/bridge/outcomes.sql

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
                   'position', coalesce(outbox.last_position(), 0), 'asked_at', now(),
                   -- This is where outbox.jump_target() leads, too.
                   'clock', least(1e6 * extract(epoch FROM now() - timestamptz '2026-01-01 UTC'), 4e15)::bigint,
                   'configured_at', (SELECT s.configured_at FROM outbox.bridge_saved s),
                   'queues', coalesce(b.progress->'queues', '0'))
               || jsonb_strip_nulls(jsonb_build_object('replays', (
                   SELECT jsonb_agg(j.batch_id ORDER BY j.batch_id) FROM outbox.replay_job j
                   WHERE j.state IN ('queued', 'running', 'stopped') AND j.source <> 'verify')))
        FROM outbox.bridge_source b;
END $$;

-- ---- sql/install/bridge/gaps.sql

CREATE OR REPLACE FUNCTION outbox.bridge_record_gap(held jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    newest record;
    gap outbox.bridge_gap;
BEGIN
    SELECT l.position, l.created_at INTO newest FROM outbox.log l ORDER BY l.position DESC LIMIT 1;
    gap.after := coalesce((held->>'reserved')::bigint, newest.position, 0);
    gap.up_to := outbox.last_position();
    gap.began_at := coalesce((held->>'at')::timestamptz, newest.created_at, '-infinity');
    gap.ended_at := clock_timestamp();
    INSERT INTO outbox.bridge_gap SELECT gap.* WHERE gap.after < gap.up_to ON CONFLICT DO NOTHING;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'check_takeovers', '1.4.0');

-- ---- sql/install/replay/repeats.sql

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'EXECUTE', 'check_log_replay', '2.0.0');

-- ---- sql/install/replay/handover.sql

CREATE OR REPLACE FUNCTION outbox.plan_from_source(job outbox.replay_job, horizon jsonb) RETURNS outbox.replay_job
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
    job.takeover_position := outbox.last_position();
    job.takeover_by_aggregate := horizon @> '{"by_aggregate": true}';
    PERFORM outbox.report_overtaking(outbox.overtaking_position(job, false), false,
                                     'Replay whole aggregates: ' || outbox.unfiltered_replay(asked));
    RETURN job;
END $$;
CALL outbox.fix_settings('outbox.plan_handed_replay');

-- ---- sql/install/bridge/queues.sql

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

-- ---- sql/install/erase/deletions.sql

CREATE FUNCTION outbox.erase_key_of(payload jsonb, key_columns text[], aggregate_id text) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(c, payload -> c) FROM unnest(key_columns) WITH ORDINALITY k (c, n)
    HAVING string_agg(payload ->> c, ':' ORDER BY n) = aggregate_id COLLATE "C"
$$;
COMMENT ON FUNCTION outbox.erase_key_of IS
'part of outbox.erase(): these members of a captured row; null unless they spell the aggregate id';
CREATE FUNCTION outbox.erase_deletion(step jsonb, ignored uuid)
RETURNS TABLE ("position" bigint, event_type text, payload jsonb, headers jsonb, subject text, occurred_at timestamptz,
               dataschema text, aggregate_version bigint)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH c AS MATERIALIZED (
        SELECT * FROM outbox.captures t
        WHERE t.aggregate_type = $1->>'type' AND t.delete_event IS NOT NULL AND t.projection IS NULL
          AND t.state ^@ 'enabled' AND outbox.key_is_outgrown(t.captured, t.aggregate_id) IS NOT TRUE)
    SELECT e.position, e.event_type, CASE WHEN c.old_values THEN jsonb_build_object('old', key, 'new', NULL) ELSE key END,
           coalesce((SELECT jsonb_object_agg(h.key, e.headers -> h.key) FROM jsonb_each_text(c.header_columns) h
                     WHERE h.value = ANY (c.aggregate_id)), '{}') || '{"outbox-key-only": "true"}',
           e.subject, e.occurred_at, e.dataschema, e.aggregate_version
    FROM c,
         LATERAL (SELECT * FROM outbox.erase_events(jsonb_set($1, '{position}', to_jsonb(outbox.last_position()))) v
                  WHERE v.event_type IN (c.insert_event, c.update_event, c.delete_event) AND v.event_id IS DISTINCT FROM $2
                  ORDER BY v.position DESC LIMIT 1) latest,
         LATERAL (SELECT * FROM outbox.events v WHERE v.position = latest.position OFFSET 0) e,
         outbox.erase_key_of(CASE WHEN c.old_values THEN e.payload->'old' ELSE e.payload END, c.aggregate_id,
                             $1->>'id') key
    WHERE e.event_type = c.delete_event AND e.position <= ($1->>'position')::bigint AND key IS NOT NULL
      AND e.publish_state <> 'published'
      AND NOT EXISTS (SELECT FROM outbox.delivery d WHERE d.position = e.position AND d.discard_reason <> 'erased')
    ORDER BY e.position DESC LIMIT 1
$$;
COMMENT ON FUNCTION outbox.erase_deletion IS
'part of outbox.erase(): the aggregate''s last captured event as it is to be repeated, if that is an unpublished deletion';
CREATE FUNCTION outbox.erase_repeat_deletion(INOUT step jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    d record;
    repetition uuid;
BEGIN
    SELECT * INTO d FROM outbox.erase_deletion(step, repetition);
    IF NOT FOUND THEN
        RETURN;
    END IF;
    BEGIN
        repetition := outbox.enqueue(step->>'type', step->>'id', d.event_type, d.payload, d.headers, d.subject,
            occurred_at => d.occurred_at, dataschema => d.dataschema, aggregate_version => d.aggregate_version);
        -- The aggregate is locked only now, and the row may be back.
        IF NOT EXISTS (SELECT FROM outbox.erase_deletion(step, repetition)) THEN
            RAISE lock_not_available;
        END IF;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        step := jsonb_set(step, '{position}', to_jsonb(d.position - 1));
    END;
END $$;
COMMENT ON FUNCTION outbox.erase_repeat_deletion IS
'part of outbox.erase(): enqueues that deletion again, and returns the step whose data can be erased';

-- ---- sql/install/erase/database.sql

CREATE OR REPLACE FUNCTION outbox.erase_step(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', replace(step->>'commit', 'off', 'local'), true);
    PERFORM outbox.erase_record(step);
    IF step ? 'data' THEN
        RETURN outbox.erase_data(outbox.erase_repeat_deletion(step));
    END IF;
    -- The source may not have the ids of an earlier call yet.
    UPDATE outbox.erasures e
    SET call = (step->>'call')::uuid, at_source = false,
        source_cut = jsonb_build_object('ids', coalesce(e.source_cut->'ids', '{}') || coalesce(step->'ids', '{}'))
    WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id';
    RETURN '{}';
END $$;

-- ---- sql/install/erase/bridge.sql

CREATE OR REPLACE FUNCTION outbox.bridge_erasures() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (
        SELECT jsonb_build_object(
            'type', encode(convert_to(e.type, 'UTF8'), 'hex'), 'id', encode(convert_to(e.id, 'UTF8'), 'hex'),
            'by', encode(convert_to(e.erased_by, 'UTF8'), 'hex'), 'call', e.call, 'at', e.erased_at,
            'position', e.position, 'ids', part.ids,
            -- The source's receipts may not show these yet.
            'published', ARRAY(SELECT v.event_id FROM unnest(part.ids) i,
                                   LATERAL (SELECT * FROM outbox.events l WHERE l.event_id = i OFFSET 0) v
                               WHERE v.publish_state = 'published'))
        FROM (SELECT * FROM outbox.erasures u WHERE NOT u.at_source ORDER BY u.erased_at LIMIT 1) e (type, id),
        LATERAL (SELECT ARRAY(
            SELECT i FROM (SELECT jsonb_object_keys(e.source_cut->'ids')::uuid
                           UNION SELECT v.event_id FROM outbox.erase_events(to_jsonb(e)) v) ids (i)
            WHERE (i <= (SELECT (e.source_cut->>'after')::uuid)) IS NOT TRUE ORDER BY i LIMIT 2000) OFFSET 0) part (ids));
END $$;
CREATE OR REPLACE FUNCTION outbox.bridge_erase_parked(erasure jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    step jsonb := jsonb_build_object(
        'type', outbox.from_hex(erasure->>'type'), 'id', outbox.from_hex(erasure->>'id'), 'own_source', true,
        'position', coalesce(outbox.last_position(), 0),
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
CREATE OR REPLACE FUNCTION outbox.bridge_erased(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    highest bigint := coalesce(outbox.last_position(), 0);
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
    -- A spare may not have reached it yet, but needs it to replay the other's events after a takeover.
    FOR e IN
        INSERT INTO outbox.erasures AS r
        SELECT DISTINCT ON (x.type, x.id) outbox.from_hex(x.type), outbox.from_hex(x.id),
               least(coalesce(x.position, 0), highest), x.at, outbox.from_hex(x.by), true, x.call,
               CASE WHEN x.position > highest THEN jsonb_build_object('position', x.position) END
        FROM jsonb_to_recordset(answer->'erasures')
            x (type text, id text, position bigint, at timestamptz, by text, call uuid)
        ORDER BY x.type, x.id, x.position DESC NULLS LAST, x.at DESC
        ON CONFLICT ON CONSTRAINT erasures_pkey DO UPDATE
        SET position = greatest(r.position, excluded.position), erased_at = greatest(r.erased_at, excluded.erased_at),
            source_cut = CASE WHEN excluded.source_cut->'position' > coalesce(r.source_cut->'position', '0')
                              THEN coalesce(r.source_cut, '{}') || excluded.source_cut ELSE r.source_cut END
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

-- ---- sql/install/erase/erase.sql

CREATE OR REPLACE FUNCTION outbox.erase_start(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'type', $1, 'id', $2, 'dry_run', $3, 'by', session_user, 'at', clock_timestamp(),
        'call', gen_random_uuid(), 'commit', current_setting('synchronous_commit'),
        'own_source', outbox.has_own_source(),
        'position', greatest(outbox.last_position(), (SELECT max(l.position) FROM outbox.log l), 0))
$$;
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0');

-- ---- sql/install/log/reset.sql

CREATE OR REPLACE FUNCTION outbox.reset() RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    used bigint;
    emptied text;
BEGIN
    used := outbox.reset_begin();
    used := greatest(used, outbox.last_position(), (SELECT max(l.position) FROM outbox.log l), (SELECT max(w.position) FROM outbox.watermark w));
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

CALL outbox.declare_reason('invalid_setting', 'critical', found_by => 'outbox.setting_findings',
    section => 'Invalid setting', meaning => 'an outbox.* setting is invalid, so some work waits',
    remedy => 'Correct or remove the line, and reload the configuration. The server log says what is wrong with the '
              'value.');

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
                   UNION ALL SELECT * FROM outbox.lint_moves()) f
    -- As in outbox.captures, a producer sees only its own tables, unless it may read the whole view.
    WHERE has_table_privilege(caller, 'outbox.captures', 'SELECT')
       OR NOT has_function_privilege(caller, 'outbox.uncapture'::regproc, 'EXECUTE')
       OR f.object IN (SELECT c.oid::regclass::text FROM pg_class c WHERE pg_has_role(caller, c.relowner, 'USAGE'))
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem;
END $$;
CALL outbox.fix_settings('outbox.lint_for');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'lint', NULL, '1.3.0');

-- ---- sql/install/monitor/health.sql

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

INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE', unnest('{report_backlog, report_subjects, report_dead_letters, report_blocked}'::name[]);

-- ---- sql/install/monitor/report_page.sql

CALL outbox.fix_settings('outbox.report_html_for');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'report_html');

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

COMMENT ON SEQUENCE outbox.use_returning_instead_of_lastval IS
'retired; the grants in a dump of an earlier version may name it';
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
        'capture_rename_table(old_name text) RETURNS void',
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
        'store_queued(queue integer, subscription integer, m outbox.message, age interval) RETURNS boolean',
        'taken_name_findings(OUT reason text, OUT detail text, OUT remedy text) RETURNS SETOF record',
        'taken_names(tables regclass[] DEFAULT NULL, OUT captured regclass, OUT column_name name, OUT problem text,
                     OUT reason text, OUT remedy text) RETURNS SETOF record',
        'warn_of_overtaking(aggregate_type text, old_streams text[]) RETURNS void',
        'warn_of_taken_name(tables regclass[], new_name text) RETURNS void']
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

-- ---- sql/update/roles.sql

SELECT outbox.grant_new('2.0.0');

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
