-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.2.0'" to load this file. \quit

-- ---- sql/install/01-schema.sql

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

-- ---- sql/update/02-begin.sql

-- The parts that follow name all privileges again.
ALTER TABLE outbox.privileges DISABLE TRIGGER outbox_kept, REPLICA IDENTITY FULL;
DELETE FROM outbox.privileges;
ALTER TABLE outbox.privileges ENABLE ALWAYS TRIGGER outbox_kept;
-- Functions that aren't in this list at the end are new.
SELECT pg_catalog.set_config('outbox_update.functions', pg_catalog.array_agg(oid)::text, true)
FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace;

-- ---- sql/update/03-column-comments.sql

-- A column may have a new comment, and 98-columns.sql describes only those that have none.
DO $$
DECLARE
    c record;
BEGIN
    FOR c IN
        SELECT k.relname, a.attname
        FROM pg_catalog.pg_class k JOIN pg_catalog.pg_attribute a ON a.attrelid = k.oid AND a.attnum > 0
        WHERE k.relnamespace = 'outbox'::pg_catalog.regnamespace AND pg_catalog.col_description(k.oid, a.attnum) IS NOT NULL
    LOOP
        EXECUTE pg_catalog.format('COMMENT ON COLUMN outbox.%I.%I IS NULL', c.relname, c.attname);
    END LOOP;
END $$;

-- ---- sql/update/10-erasures.sql

ALTER TABLE outbox.ring ADD erasures bigint;

-- ---- sql/update/10-inserted-by-oid.sql

ALTER TABLE outbox.log ADD inserted_by_oid oid;

-- ---- sql/update/10-refusal.sql

ALTER TABLE outbox.log ADD refusal text;

-- ---- sql/install/10-tables.sql

ALTER TABLE outbox.privileges REPLICA IDENTITY FULL;
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{privileges, pauses, purges}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{id_key, id_key_changed, ledger, ring, request}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{position, request_id_seq}'::name[]), '1.2.0';
DO $$
BEGIN
    -- The update runs this again.
    ALTER TABLE ONLY outbox.log REPLICA IDENTITY FULL;
    FOR i IN 0..7 LOOP
        EXECUTE pg_catalog.format('ALTER TABLE outbox.log_%1$s REPLICA IDENTITY USING INDEX log_%1$s_position', i);
    END LOOP;
END $$;
ALTER TABLE outbox.ledger ADD CONSTRAINT ledger_positions CHECK (
    bucket BETWEEN 0 AND 9007199254740991 AND lo BETWEEN 0 AND hi AND hi < 1024
    AND pg_catalog.length(bits) = (hi::integer - lo) / 8 + 1) NOT VALID;

-- ---- sql/update/14-identity.sql

-- The row of an older dump keeps its version, so that outbox.arm() still grants what has been added since.
UPDATE outbox.identity SET version = '1.2.0' WHERE version = '1.1.0';

-- ---- sql/install/15-identity.sql

CREATE OR REPLACE FUNCTION outbox.arm() RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    reason text;
    writer name;
    item record;
    highest bigint;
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
            DETAIL = 'What comes by it would be published by both sides, or missed here.',
            HINT = format('ALTER SUBSCRIPTION %I DISABLE, or drop it, once the other side publishes no more.', writer);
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
    -- The next event lets the sequence of positions jump.
    PERFORM setval('outbox.origin', 0);
    PERFORM outbox.identify(), outbox.tell_armed();
    RAISE LOG USING MESSAGE = format('outbox is armed in database "%s", by "%s"', current_database(), session_user),
        DETAIL = format('It was not, because %s.', reason);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.arm() IS
'lets a copy of a database publish its pending events, run its subscriptions and remove old events. Call it only when the original no longer does so.
Until then, outbox.claim(), outbox.replay(), outbox.purge() and outbox.flush() fail with SQLSTATE 55000.

New events get positions above all that the original has used. The call is logged, and returns false if the database was already armed. It stops replays that began in the original, and outbox.replay_resume() continues them.
It is refused while an enabled subscription of logical replication writes into the log. See docs/upgrading.md';
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{identify, require_armed, tell_armed, log_loaded}'::name[]);

-- ---- sql/install/16-origin.sql

CREATE FUNCTION outbox.current_origin() RETURNS bigint LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN timeline = '00000001' AND backup IS NULL AND copy IS NULL THEN 1
                ELSE hashtextextended(concat_ws(' ', s.system_identifier, timeline, backup, copy), 0) & (2 ^ 48 - 1)::bigint END
    FROM pg_control_system() s, substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) timeline,
         encode(pg_read_binary_file('backup_label.old', 0, 1024, true), 'hex') backup,
         (SELECT (SELECT d.oid FROM pg_database d
                  WHERE d.datname = current_database() AND outbox.not_armed_because() IS NOT NULL)) c (copy)
$$;
COMMENT ON FUNCTION outbox.current_origin() IS
'a number that changes when the server is promoted or restored from a base backup, and when the database becomes a copy';
CREATE SEQUENCE outbox.origin AS bigint MINVALUE 0 START 1;
COMMENT ON SEQUENCE outbox.origin IS
'outbox.current_origin() at the last jump of outbox.position; if they differ, the next event lets it jump again';
SELECT pg_catalog.setval('outbox.origin', outbox.current_origin());
CREATE FUNCTION outbox.jump_target(used bigint) RETURNS bigint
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
        DETAIL = 'The database was promoted, restored or copied, so the positions between may have been published.';
    RETURN target;
END $$;
COMMENT ON FUNCTION outbox.jump_target(bigint) IS
'the position to which the sequence must jump before the next event, or null if no jump is due';
CREATE FUNCTION outbox.position_gaps(above bigint, highest bigint, OUT after bigint, OUT up_to bigint)
RETURNS SETOF record LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
DECLARE
    shortest CONSTANT bigint := 100000;
BEGIN
    after := greatest(above, 0);
    WHILE after <= highest - shortest LOOP
        up_to := least(highest, (SELECT min(l.position) - 1 FROM outbox.log l WHERE l.position > after));
        IF up_to - after >= shortest THEN
            RETURN NEXT;
        END IF;
        EXIT WHEN up_to > highest - shortest;
        after := (SELECT max(l.position) FROM outbox.log l WHERE l.position <= up_to + shortest);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.position_gaps(bigint, bigint) IS
'the stretches of at least 100,000 positions without an event, which estimates of the backlog leave out';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{current_origin, origin, jump_target, position_gaps}'::name[]);

-- ---- sql/update/17-origin.sql

-- If the server was promoted since its start, or the database is a copy, the jump may still be due.
SELECT pg_catalog.setval('outbox.origin', 1)
WHERE pg_catalog.pg_last_wal_replay_lsn() IS NOT NULL OR outbox.not_armed_because() IS NOT NULL;

-- ---- sql/install/18-snapshots.sql

DO $$
BEGIN
    -- The update runs this again.
    FOR i IN 0..7 LOOP
        PERFORM pg_catalog.pg_extension_config_dump(('outbox.log_' || i)::pg_catalog.regclass, pg_catalog.format('WHERE outbox.require_complete(%s)', i));
    END LOOP;
END $$;
CREATE OR REPLACE FUNCTION outbox.snapshot_is_complete() RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
RETURN outbox.require_complete();
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'public', 'EXECUTE', unnest('{require_complete, snapshot_is_complete}'::name[]), '1.1.0';

-- ---- sql/install/19-own-rows.sql

CREATE FUNCTION outbox.own_rows_only() RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN true;
COMMENT ON FUNCTION outbox.own_rows_only() IS
'a role that may execute this sees only its own rows of a view on which it has column privileges';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT unnest('{producer, consumer}'::text[]), 'EXECUTE', 'own_rows_only', '1.2.0';
CREATE FUNCTION outbox.may_read_all(view name) RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT pg_catalog.has_table_privilege(c.oid, 'SELECT') OR NOT pg_catalog.has_any_column_privilege(c.oid, 'SELECT')
        OR NOT pg_catalog.has_function_privilege('outbox.own_rows_only()'::pg_catalog.regprocedure, 'EXECUTE')
    FROM pg_catalog.pg_class c
    WHERE c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relname = $1;
END;
COMMENT ON FUNCTION outbox.may_read_all(name) IS 'whether a view shows the current role the rows of all roles';
CREATE FUNCTION outbox.has_privileges_of(role name) RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT EXISTS (SELECT FROM pg_catalog.pg_roles r WHERE r.rolname = $1 AND pg_catalog.pg_has_role(r.oid, 'USAGE'));
END;
COMMENT ON FUNCTION outbox.has_privileges_of(name) IS
'whether the current role has the privileges of a role; false if there is no such role';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{may_read_all, has_privileges_of}'::name[]), '1.2.0';

-- ---- sql/install/20-events.sql

COMMENT ON FUNCTION outbox.status() IS
'returns one row for each relay of every database in the server, from shared memory. Add `WHERE database = current_database()` to see only your own. docs/failures.md explains the states.

- `backlog` counts the pending events, and dead letters that block their aggregate. It is an upper bound until the relay has read the whole log.
- `published` counts events since the server started.
- `relay` is the relay''s number, and `slots` is how many of the 64 shares of the aggregates it owns';
CREATE OR REPLACE FUNCTION outbox.find_position(event_id uuid) RETURNS bigint
LANGUAGE sql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.position FROM outbox.log l WHERE l.event_id = $1
    UNION ALL
    SELECT NULL WHERE NOT outbox.snapshot_is_complete()
    LIMIT 1
$$;
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'find_position');
CREATE OR REPLACE VIEW outbox.events AS
SELECT l.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, l.subject,
       CASE WHEN l.payload_kind = 'j' THEN pg_catalog.convert_from(l.payload, 'UTF8')::jsonb END AS payload,
       CASE WHEN l.payload_kind = 't' THEN pg_catalog.convert_from(l.payload, pg_catalog.getdatabaseencoding()) END AS payload_text,
       CASE WHEN l.payload_kind = 'x' THEN l.payload END AS payload_bytes,
       l.headers::jsonb AS headers, coalesce(l.occurred_at, l.created_at) AS occurred_at, l.created_at, l.priority::integer AS priority, l.not_before,
       l.content_type, l.dataschema, l.aggregate_version,
       CASE WHEN d.state IN ('f', 'b', 'p', 'x') THEN 'failed'
            WHEN d.state = 'd' OR d.state IS NULL AND outbox.settled_at(l.position) IS NOT NULL THEN 'published'
            WHEN l.position IN (SELECT p FROM outbox.in_flight_positions() p) THEN 'processing'
            ELSE 'pending' END AS publish_state,
       CASE WHEN d.state IN ('r', 'f', 'b', 'p', 'x') THEN NULL ELSE outbox.settled_at(l.position) END AS published_at,
       coalesce(d.attempts, CASE WHEN outbox.settled_at(l.position) IS NOT NULL THEN 1 ELSE 0 END) AS attempts,
       d.next_attempt_at, CASE WHEN l.refusal = 'erased' THEN l.refusal ELSE d.last_error END AS last_error, l.agg_key
FROM outbox.log l
LEFT JOIN outbox.delivery d ON d.position = l.position
WHERE (SELECT outbox.snapshot_is_complete());
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{enqueue, enqueue_text, enqueue_bytes, enqueue_many}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'INSERT', 'events');
INSERT INTO outbox.privileges VALUES ('reader', 'SELECT', 'events'), ('reader', 'EXECUTE', 'history');
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'status'), ('monitor', 'EXECUTE', 'position_of'), ('reader', 'EXECUTE', 'position_of');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'events',
    '{position, event_id, aggregate_type, aggregate_id, event_type, subject, occurred_at, created_at, priority, not_before, content_type,
      dataschema, aggregate_version, publish_state, published_at, attempts, next_attempt_at, last_error, agg_key}');
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{in_flight_positions, settled_at, aggregate_hash, aggregate_keys}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{events_insert, events_refuse, positions_in}'::name[]);

-- ---- sql/install/21-overloads.sql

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

-- ---- sql/install/22-inserted-events.sql

CREATE OR REPLACE VIEW outbox.inserted_events WITH (security_barrier = on) AS
SELECT l.position, l.event_id, e.aggregate_type, e.aggregate_id, e.event_type, e.subject, e.payload, e.payload_text,
       e.payload_bytes, e.headers, e.occurred_at, e.created_at, e.priority, e.not_before, e.content_type, e.dataschema,
       e.aggregate_version, e.publish_state, e.published_at, e.attempts, e.next_attempt_at, e.last_error, e.agg_key
FROM outbox.log l,
     LATERAL (SELECT * FROM outbox.events v WHERE v.position = l.position AND v.event_id = l.event_id LIMIT 1) e
WHERE l.inserted_by = CURRENT_USER::text COLLATE "default"
  AND coalesce(l.inserted_by_oid = (SELECT r.oid FROM pg_catalog.pg_roles r WHERE r.rolname = CURRENT_USER), true)
  AND (SELECT outbox.snapshot_is_complete());
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'producer', unnest('{SELECT, INSERT}'::text[]), 'inserted_events', '1.1.0';

-- ---- sql/install/23-pending.sql

CREATE OR REPLACE FUNCTION outbox.pending_positions(max_rows integer DEFAULT 1000) RETURNS SETOF bigint
LANGUAGE sql VOLATILE ROWS 10 SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    (SELECT d.position FROM outbox.delivery d WHERE d.state = 'r' ORDER BY 1 LIMIT $1)
    UNION
    (SELECT e.position FROM outbox.events e
     WHERE e.position > (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w) AND e.publish_state IN ('pending', 'processing') ORDER BY 1 LIMIT $1)
    ORDER BY 1 LIMIT $1
$$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{reader, monitor}'::text[]), 'EXECUTE', 'pending_positions', '1.1.0';

-- ---- sql/install/30-operators.sql

COMMENT ON COLUMN outbox.dead_letters.may_be_delivered IS
'whether an earlier attempt may have reached the stream. It becomes true in four cases: the event or its batch had a failure of class unknown; the server started or the database was restored while the event was unpublished; the relays changed after it or a later event had been sent; or an outside relay reported a failure that was not a refusal. False means that the event was never sent or was always refused. It is null if that was not recorded';
COMMENT ON COLUMN outbox.discarded_events.may_be_delivered IS 'whether an earlier attempt may have reached the stream, as in outbox.dead_letters';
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
COMMENT ON FUNCTION outbox.flush(interval) IS
'waits until every event that was committed before the call is published, is a dead letter or is discarded. Returns false if the timeout ends first.

After a server start, an update or outbox.arm(), relays search the log for old events without a recorded
acknowledgement, and send them. With a large log, the first calls then take longer';
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard, pause, resume, flush}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{tell_relays, chosen_dead_letters}'::name[]);

-- ---- sql/install/32-routes.sql

CREATE OR REPLACE VIEW outbox.route_partitions AS
SELECT r.aggregate_type, n AS partition, r.partitions, s.stream, t AS subject_template, outbox.template_subjects(t) AS subjects,
       coalesce(pg_catalog.first_value(r.stream_config) OVER (PARTITION BY s.stream ORDER BY r.stream_config IS NULL, r.aggregate_type), '{}') AS stream_config
FROM outbox.routing r, pg_catalog.unnest(ARRAY(SELECT pg_catalog.generate_series(0, r.partitions - 1))) n,
     pg_catalog.replace(r.subject_template, '{partition}', n::text) t,
     LATERAL (SELECT CASE WHEN r.partitions = 1 THEN r.stream ELSE r.stream || '_' || n::text END AS stream) s;
COMMENT ON FUNCTION outbox.stream_of(bigint) IS
'returns the stream that acknowledged the event at this position. Returns null if none has, or if no stream is on
record, as for the events of an outside relay';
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
            HINT = 'Example: outbox.route(''invoice'', ''BILLING'', partitions => 4). See docs/routes.md.';
    END IF;
    -- Relays need all routes in UTF-8, so one that can't be converted would stop them.
    PERFORM convert_to(concat(route.aggregate_type, route.stream_config), 'UTF8');
END $$;
CREATE FUNCTION outbox.warn_of_overtaking(aggregate_type text, old_streams text[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    unrouted text[] := ARRAY[current_setting('outbox.stream', true)];
    new_streams text[] := (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
    behind text;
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
    IF behind IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = format('events of type "%s" may be handled out of order', aggregate_type),
            DETAIL = format('Aggregates move to other streams, but these subscriptions may still have older events to '
                            'handle: %s.', behind),
            HINT = 'Pause the type with outbox.pause() until they have caught up. See docs/routes.md.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.warn_of_overtaking IS
'part of outbox.route() and unroute(): warns if aggregates leave a stream on which an ordered subscription is behind';
CREATE OR REPLACE FUNCTION outbox.check_route_fits(route outbox.routing) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    other record;
    streams bigint := (SELECT count(DISTINCT p.stream) FROM outbox.route_partitions p);
BEGIN
    IF streams > 64 THEN
        RAISE program_limit_exceeded USING MESSAGE = 'routes lead to too many streams', DETAIL = format('They would lead to %s, and the limit is 64.', streams),
            HINT = 'Let aggregate types share a stream, or use fewer partitions.';
    END IF;
    SELECT o.stream, o.subjects, n.stream AS own_stream, n.subjects AS own_subjects,
           coalesce('the route of "' || o.aggregate_type || '"', 'the settings outbox.stream and outbox.subject_template') AS source INTO other
    FROM outbox.route_partitions n,
         (SELECT p.aggregate_type, p.stream, p.subjects FROM outbox.route_partitions p WHERE p.aggregate_type <> route.aggregate_type
          UNION ALL SELECT NULL, current_setting('outbox.stream'), outbox.template_subjects(current_setting('outbox.subject_template'))) o
    WHERE n.aggregate_type = route.aggregate_type
      AND outbox.subjects_collide(n.stream, n.subjects, o.stream, o.subjects)
    ORDER BY n.partition, o.aggregate_type LIMIT 1;
    IF FOUND THEN
        RAISE invalid_object_definition USING MESSAGE = format('the subjects of the route for "%s" collide with those of stream "%s"', route.aggregate_type, other.stream),
            DETAIL = format('Stream "%s" would take "%s". By %s, stream "%s" takes "%s".', other.own_stream, other.own_subjects, other.source, other.stream, other.subjects),
            HINT = CASE WHEN other.stream = other.own_stream THEN 'The templates of one stream must have the same tokens before their first placeholder.'
                        ELSE 'Give each stream a subject template that begins with tokens of its own.' END;
    END IF;
    SELECT r.aggregate_type INTO other FROM outbox.routes r, outbox.routes n
    WHERE n.aggregate_type = route.aggregate_type AND r.streams && n.streams AND r.stream_config <> n.stream_config ORDER BY 1 LIMIT 1;
    IF FOUND THEN
        RAISE invalid_object_definition USING MESSAGE = format('stream "%s" has another stream_config already', route.stream),
            DETAIL = format('The route of "%s" has set it.', other.aggregate_type), HINT = 'Give stream_config with one route of a stream only, or the same with all.';
    END IF;
END $$;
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
    PERFORM outbox.tell_relays();
    RETURN (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
END $$;
COMMENT ON FUNCTION outbox.route IS
'sends the events of an aggregate type to a stream other than outbox.stream, or spreads its aggregates over several streams.
It replaces an existing route of the type, and returns the names of the streams. See docs/routes.md.

It refuses a route in these cases:

- Its subjects overlap with those of another stream, including `outbox.stream`.
- It shares a stream with another route, and their templates begin with different tokens.
- It has partitions, and `{partition}` is not the first placeholder of its template.
- The routes would lead to more than 64 streams';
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

-- ---- sql/install/35-status.sql

CREATE OR REPLACE FUNCTION outbox.library_fits() RETURNS boolean
LANGUAGE sql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
RETURN outbox.library_version() = (SELECT e.extversion FROM pg_catalog.pg_extension e WHERE e.extname = 'outbox');
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE',
    unnest('{library_version, relay_counters, group_counters, code_counters, latency_figures, latency_buckets, minute_counts, stats_reset_at}'::name[]);
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{stat_relays, stat_streams, stat_aggregate_types, stat_errors, latency, throughput}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'reset_stats');

-- ---- sql/install/36-audit.sql

DO $$
DECLARE
    target text;
BEGIN
    -- The update runs this again.
    FOREACH target IN ARRAY ARRAY['ledger', 'delivery', 'ring'] || ARRAY(SELECT 'ledger_' || i FROM pg_catalog.generate_series(0, 7) i) LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE TRIGGER outbox_removed AFTER DELETE OR TRUNCATE ON outbox.%I
            FOR EACH STATEMENT EXECUTE FUNCTION outbox.records_changed()', target);
    END LOOP;
END $$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{range_unacknowledged, passed_positions, send_passed, audit_findings, records_changed}'::name[]);

-- ---- sql/install/37-stream-status.sql

COMMENT ON VIEW outbox.stream_status IS
'one row for outbox.stream and for each stream that a route leads to, with its worst state among the relays of the
server. Shared memory holds 512 states, and 8 more for each of outbox.max_databases. Each relay takes one for each
routed stream. Further streams work, but their state is unknown';
CREATE FUNCTION outbox.shell_word(word text) RETURNS text
LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN word ~ '^[A-Za-z0-9_-]+$' THEN word ELSE '''' || replace(word, '''', $$'"'"'$$) || '''' END;
COMMENT ON FUNCTION outbox.shell_word(text) IS 'a name as one word of a shell command';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'shell_word', '1.2.0');
CREATE FUNCTION outbox.stream_is_paused(stream text) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF NOT EXISTS (TABLE outbox.pauses) OR NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.stream = stream) THEN
        RETURN EXISTS (SELECT FROM outbox.pauses p WHERE p.aggregate_type IS NULL AND p.subject IS NULL);
    END IF;
    RETURN NOT EXISTS (
        SELECT FROM (SELECT r.aggregate_type, r.subjects FROM outbox.route_partitions r WHERE r.stream = stream
                     UNION ALL SELECT NULL, outbox.template_subjects(current_setting('outbox.subject_template'))
                     WHERE stream = current_setting('outbox.stream')) s
        WHERE NOT EXISTS (SELECT FROM outbox.pauses p
                          WHERE (p.aggregate_type IS NULL OR p.aggregate_type = s.aggregate_type)
                            AND (p.subject IS NULL
                                 OR p.subject LIKE '%>' AND starts_with(s.subjects, left(p.subject, -1)))));
END $$;
COMMENT ON FUNCTION outbox.stream_is_paused(text) IS
'whether pauses hold all events of a stream, so that relays do not create it';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'stream_is_paused', '1.2.0');
CREATE OR REPLACE FUNCTION outbox.named_stream_remedy(stream text, state text, last_error text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN state = 'not connected' THEN 'Other streams are connected, and each needs a connection of its own: check the limits on connections of NATS and of the account.'
            WHEN last_error ~ '"no_ack"' THEN format('Set "no_ack" to false in the configuration of stream %s.', stream)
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

-- ---- sql/update/38-marks.sql

ALTER TABLE outbox.stream_mark ADD absent_since timestamptz, ADD to_position bigint;
UPDATE outbox.stream_mark SET to_position = pg_catalog.pg_sequence_last_value('outbox.position'),
    absent_since = CASE WHEN absent THEN pg_catalog.now() END;

-- ---- sql/install/38-stream-losses.sql

CREATE VIEW outbox.former_marks AS
SELECT m.stream, m.life, m.sequence, m.refilled, m.absent, m.absent_since, m.to_position FROM outbox.stream_mark m
WHERE m.stream <> pg_catalog.current_setting('outbox.stream', true)
  AND m.stream <> ALL (ARRAY(SELECT pg_catalog.unnest(r.streams) FROM outbox.routes r));
COMMENT ON VIEW outbox.former_marks IS 'the marks of the streams that neither outbox.stream nor a route names any more';
COMMENT ON COLUMN outbox.former_marks.life IS 'how many losses of the stream came before';
COMMENT ON COLUMN outbox.former_marks.sequence IS 'the highest sequence that the stream has acknowledged';
COMMENT ON COLUMN outbox.former_marks.refilled IS 'whether a relay has yet to move the mark past a repair';
COMMENT ON COLUMN outbox.former_marks.absent IS 'whether it did not exist at the last look';
COMMENT ON COLUMN outbox.former_marks.absent_since IS 'when it was first found absent';
CREATE VIEW outbox.absence_losses AS
SELECT m.stream, m.life, coalesce(m.absent_since, pg_catalog.now()) AS noticed_at,
       'it does not exist, and is no longer in use'::text AS evidence,
       coalesce(m.to_position, pg_catalog.pg_sequence_last_value('outbox.position'), 0) AS to_position
FROM outbox.former_marks m WHERE m.absent;
COMMENT ON VIEW outbox.absence_losses IS 'part of outbox.stream_losses: the former streams that do not exist';
COMMENT ON COLUMN outbox.absence_losses.life IS 'as in outbox.former_marks';
COMMENT ON COLUMN outbox.absence_losses.noticed_at IS 'when the stream was first found absent';
COMMENT ON COLUMN outbox.absence_losses.evidence IS 'why it counts as lost';
CREATE OR REPLACE VIEW outbox.stream_losses AS
SELECT DISTINCT ON (l.stream) l.stream, pg_catalog.min(l.noticed_at) OVER same AS noticed_at, pg_catalog.count(*) OVER same AS losses, l.evidence, l.to_position, l.unverifiable,
       pg_catalog.format('SELECT * FROM outbox.verify(stream => %L, to_position => %s, repair => true);', l.stream, l.to_position) AS remedy
FROM (SELECT s.stream, s.life, s.noticed_at, s.evidence, s.to_position, s.unverifiable FROM outbox.stream_loss s
      UNION ALL SELECT a.*, NULL FROM outbox.absence_losses a) l
WINDOW same AS (PARTITION BY l.stream) ORDER BY l.stream, l.life DESC;
COMMENT ON VIEW outbox.stream_losses IS 'streams that were created again, went back, or are gone and out of use, and are not verified yet; retention keeps their events. See docs/recovery.md';
COMMENT ON COLUMN outbox.stream_losses.stream IS 'the stream that may have lost events';
COMMENT ON COLUMN outbox.stream_losses.noticed_at IS 'when a relay first noticed it';
COMMENT ON COLUMN outbox.stream_losses.losses IS 'how often it has happened since then';
COMMENT ON COLUMN outbox.stream_losses.evidence IS 'what the relay saw the last time';
COMMENT ON COLUMN outbox.stream_losses.to_position IS 'the stream''s events up to this position are concerned';
COMMENT ON COLUMN outbox.stream_losses.unverifiable IS 'how many of them the last verify could not judge; null before a verify';
COMMENT ON COLUMN outbox.stream_losses.remedy IS 'the call that verifies and repairs them';
CREATE FUNCTION outbox.former_streams() RETURNS SETOF text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_custom_plan SET jit = off AS $$
DECLARE
    unsaved_from bigint := (SELECT coalesce(max(w.position), 0) / 1024 FROM outbox.watermark w);
BEGIN
    RETURN QUERY
        SELECT m.stream FROM outbox.former_marks m
        WHERE CASE WHEN m.absent THEN true
                   WHEN m.sequence > 0 OR m.refilled OR m.stream IN (SELECT l.stream FROM outbox.stream_loss l) THEN (
                       SELECT true FROM outbox.ledger g
                       WHERE g.bucket <= coalesce(m.to_position, 9223372036854775807) / 1024 AND g.stream = m.stream
                       ORDER BY g.bucket DESC LIMIT 1) END
        UNION
        SELECT g.stream
        FROM (SELECT DISTINCT t.stream, t.stream_life FROM outbox.ledger t WHERE t.bucket >= unsaved_from) g
        LEFT JOIN outbox.stream_mark m ON m.stream = g.stream
        WHERE g.stream_life = coalesce(m.life, 0) AND g.stream <> current_setting('outbox.stream')
          AND g.stream <> ALL (ARRAY(SELECT unnest(r.streams) FROM outbox.routes r))
        ORDER BY 1;
END $$;
COMMENT ON FUNCTION outbox.former_streams() IS 'the streams that are no longer in use, and that relays still check';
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
        INSERT INTO outbox.stream_loss (stream, life, evidence, to_position) VALUES (stream, life, loss, coalesce(pg_sequence_last_value('outbox.position'), 0));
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
        created_ns = CASE WHEN witness_sequence > m.witness_sequence THEN created_ns ELSE m.created_ns END
    WHERE m.stream = stream AND m.life = life;
    RETURN FOUND;
END $$;
CREATE OR REPLACE FUNCTION outbox.loss_trouble(child integer) RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lost text;
    former text[] := ARRAY(SELECT f.stream FROM outbox.former_marks f);
BEGIN
    -- Version 1.0.0 recorded no stream. The events of a former stream may have lived on in any other one.
    IF EXISTS (SELECT FROM outbox.stream_loss) THEN
        EXECUTE format('SELECT l.stream FROM outbox.stream_loss l WHERE EXISTS (SELECT FROM outbox.ledger_%s g
                        WHERE (coalesce(g.stream, l.stream) = l.stream OR g.stream = ANY ($1))
                          AND g.bucket <= l.to_position / 1024 AND g.bucket * 1024 + g.lo <= l.to_position)
                        ORDER BY l.stream LIMIT 1', child) INTO lost USING former;
    END IF;
    IF lost IS NOT NULL OR NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.absent) THEN
        RETURN 'stream ' || lost || ' may have lost some of its events: see outbox.stream_losses';
    END IF;
    EXECUTE format('SELECT min(m.stream) FROM outbox.stream_mark m
                    WHERE m.absent AND EXISTS (SELECT FROM outbox.ledger_%s g
                                               WHERE coalesce(g.stream, m.stream) = m.stream OR g.stream = ANY ($1))',
                   child) INTO lost USING former;
    RETURN 'stream ' || lost || ' does not exist, so it may have lost its events';
END $$;
CREATE FUNCTION outbox.end_absence(stream text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.stream_mark m
    SET life = m.life + 1, sequence = 0, named_sequence = 0, witness_sequence = 0, refilled = false, absent = false
    WHERE m.stream = stream AND m.absent;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.end_absence(text) IS
'begins a new life of a stream that does not exist, so that relays expect nothing of it; false if it is not absent';
CREATE OR REPLACE FUNCTION outbox.cover_losses(run uuid, stream text, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    gone outbox.absence_losses;
BEGIN
    FOR gone IN SELECT * FROM outbox.absence_losses a WHERE a.stream = coalesce(stream, a.stream) ORDER BY a.stream LOOP
        INSERT INTO outbox.stream_loss SELECT gone.* WHERE outbox.end_absence(gone.stream);
    END LOOP;
    UPDATE outbox.stream_loss l SET runs = run || l.runs[1:99]
    WHERE l.stream = coalesce(stream, l.stream)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position < from_position)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position > to_position)
      AND (num_nonnulls(from_time, to_time) = 0
           OR NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND (e.created_at < from_time OR e.created_at > to_time)));
END $$;
CREATE OR REPLACE FUNCTION outbox.close_losses(run uuid) RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    closed text[];
BEGIN
    WITH gone AS (
        DELETE FROM outbox.stream_loss l WHERE run = ANY (l.runs) AND NOT EXISTS (
            SELECT FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND (r.missing > r.repaired OR r.unverifiable > 0))
        RETURNING l.stream)
    SELECT array_agg(g.stream) INTO closed FROM gone g;
    UPDATE outbox.stream_loss l SET unverifiable = r.unverifiable FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND run = ANY (l.runs);
    -- The repair of a former stream goes to another one, so nothing is expected of a former stream that does not exist.
    UPDATE outbox.stream_mark m SET refilled = true
    FROM outbox.verify_runs r
    WHERE r.batch_id = run AND r.stream = m.stream AND (r.repaired > 0 OR m.stream = ANY (closed))
      AND (r.stream_created IS NOT NULL OR m.stream NOT IN (SELECT f.stream FROM outbox.former_marks f));
    RETURN FOUND OR closed IS NOT NULL;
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
    was_absent := outbox.end_absence(stream);
    DELETE FROM outbox.stream_loss l WHERE l.stream = stream;
    IF NOT FOUND AND NOT was_absent THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RAISE LOG USING MESSAGE = format('the loss of stream "%s" in database "%s" is forgotten, by "%s"', stream, current_database(), session_user);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.forget_loss(text) IS
'ends the alarm stream_lost_events of a stream without a repair, so that retention removes its events again. It also releases the events of a stream that does not exist.
The call is logged, and returns false if there was nothing to forget';
CREATE FUNCTION outbox.removed_events(to_position bigint) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    RETURN (
        SELECT string_agg(format('retention has removed %s events between positions %s and %s, which %s',
                                 s.events, s.lo, s.hi, s.place), '; ' ORDER BY s.lo)
        FROM (SELECT sum(p.events) AS events, min(p.first_position) AS lo, max(p.last_position) AS hi,
                     CASE a.kind WHEN 'f' THEN 'are in the archive that outbox.archive_files lists'
                                 WHEN 'u' THEN 'are in the archive at outbox.archive_url'
                                 ELSE 'are in no archive' END AS place
              FROM outbox.purges p LEFT JOIN (
                  SELECT r.range, min(r.kind::text) AS kind FROM outbox.archives r WHERE r.state = 'd' GROUP BY r.range
              ) a ON a.range = p.generation
              WHERE p.events > 0 AND p.first_position <= to_position GROUP BY a.kind) s);
END $$;
COMMENT ON FUNCTION outbox.removed_events(bigint) IS
'says which events up to a position retention has removed, and which archive has them; null if it has removed none';
CREATE FUNCTION outbox.removed_before_loss(stream text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    RETURN (SELECT outbox.removed_events(max(l.to_position))
            FROM (SELECT s.stream, s.to_position FROM outbox.stream_losses s
                  UNION ALL SELECT m.stream, m.to_position FROM outbox.stream_mark m WHERE m.absent) l
            WHERE l.stream = coalesce(stream, l.stream));
END $$;
COMMENT ON FUNCTION outbox.removed_before_loss(text) IS
'part of outbox.verify(): the events that a lost or absent stream may have had, and that the log no longer has';
CREATE OR REPLACE FUNCTION outbox.stream_loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'stream_lost_events', format('stream %s may have lost events up to position %s, noticed at %s: %s%s%s', l.stream, l.to_position, l.noticed_at, l.evidence,
                                            '; a verify could not judge ' || nullif(l.unverifiable, 0) || ' events, so replay them if they are needed',
                                            '; ' || outbox.removed_events(l.to_position) || ', and the remedy does not send these'),
               -- Forgetting releases the only copy, so it is advised only if the last verify has left nothing to repair.
               CASE WHEN l.unverifiable > 0 AND EXISTS (
                        SELECT FROM outbox.stream_loss s
                        JOIN outbox.verify_runs r ON r.batch_id = s.runs[1] AND r.stream = s.stream
                        WHERE s.stream = l.stream AND s.to_position = l.to_position AND r.missing = r.repaired)
                    THEN format('SELECT outbox.forget_loss(%L);', l.stream) ELSE l.remedy END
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
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'SELECT', 'stream_losses', '1.1.0'), ('operator', 'EXECUTE', 'forget_loss', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_mark, stream_loss, load_mark, save_mark, loss_trouble, cover_losses, close_losses, stream_loss_findings}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{former_marks, absence_losses, former_streams, end_absence, removed_events,
                                removed_before_loss}'::name[]), '1.2.0';

-- ---- sql/install/40-outside-relays.sql

INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/48-clock.sql

COMMENT ON FUNCTION outbox.clock_readings() IS
'the machine''s uptime now, and the system''s time at uptime 0; no row if the library is not preloaded';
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
    IF outbox.library_fits() THEN
        SELECT r.boot, r.until AS uptime, r.booted + r.until AS clock INTO here FROM outbox.clock_readings() r;
    END IF;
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
COMMENT ON FUNCTION outbox.clock_history() IS
'outbox.clock_spans, and a new span if the clock was set since the last record; the current one ends now';
CREATE OR REPLACE FUNCTION outbox.record_clock() RETURNS timestamptz LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH history AS MATERIALIZED (
             SELECT * FROM (SELECT DISTINCT ON (c.since, c.shift) * FROM outbox.clock_history() c ORDER BY c.since, c.shift, c.is_current DESC, c.until DESC) h
             ORDER BY h.is_current DESC, h.until > h.since DESC, h.until DESC LIMIT 200),
         old AS (DELETE FROM outbox.clock_spans),
         new AS (INSERT INTO outbox.clock_spans SELECT h.boot, h.booted, h.since, h.until, h.shift FROM history h)
    SELECT h.until FROM history h WHERE h.is_current
$$;
COMMENT ON FUNCTION outbox.add_clock_spans() IS 'stores a jump of the clock, and returns the number of new rows';
SELECT outbox.add_clock_spans();
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{clock_spans, clock_readings, clock_history, record_clock, add_clock_spans, steady_time, stamps_since, clock_findings}'::name[]);

-- ---- sql/install/49-dumps.sql

CREATE OR REPLACE FUNCTION outbox.running_dumps(OUT pid integer, OUT started timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    -- A transaction otherwise keeps its first view of pg_stat_activity.
    SELECT pg_stat_clear_snapshot();
    SELECT a.pid, a.xact_start FROM pg_stat_activity a
    WHERE a.datname = current_database() AND a.backend_xmin IS NOT NULL AND a.xact_start IS NOT NULL
      AND (a.application_name = 'pg_dump' OR a.pid IN (
          SELECT l.pid FROM pg_locks l WHERE l.relation IN ('pg_extension'::regclass, 'pg_foreign_table'::regclass)
          GROUP BY l.pid HAVING count(DISTINCT l.relation) = 2))
$$;
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{awaited_dumps, running_dumps, dump_trouble, await_dumps, dump_findings}'::name[]);

-- ---- sql/install/50-retention.sql

CREATE FUNCTION outbox.lock_trouble(child integer) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN l.mode = 'RowExclusiveLock' THEN 'a transaction that may have written into it is open (%s)'
                       ELSE 'another session is using it (%s)' END,
                  coalesce('process ' || l.pid, 'a prepared transaction'))
    FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
    WHERE l.relation IN (('outbox.log_' || child)::regclass, ('outbox.ledger_' || child)::regclass)
      AND l.granted AND l.mode <> 'SIReadLock'
      AND (l.pid IS DISTINCT FROM pg_backend_pid() OR l.mode <> 'AccessShareLock')
    ORDER BY l.mode <> 'RowExclusiveLock', l.mode = 'AccessShareLock', l.pid LIMIT 1
$$;
COMMENT ON FUNCTION outbox.lock_trouble(integer) IS 'who holds a lock on a range; null: nobody';
CREATE FUNCTION outbox.range_trouble(child integer) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce('this database is not armed: ' || outbox.not_armed_because(),
                    CASE WHEN pg_is_in_recovery() THEN 'this server is a standby: ask the primary'
                         WHEN EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded')
                             THEN 'the library is not preloaded'
                         WHEN NOT outbox.library_fits() THEN 'library and extension have different versions' END,
                    (SELECT min(f.detail) FROM outbox.setting_findings() f),
                    outbox.dump_trouble(), outbox.archive_trouble(child), outbox.lock_trouble(child));
END $$;
COMMENT ON FUNCTION outbox.range_trouble(integer) IS
'what keeps the cleaner from removing a range that is due; null: nothing can be seen';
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
        reason := outbox.loss_trouble(child);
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
        SELECT s.newest, coalesce(s.reason, outbox.range_trouble(child), 'it is due for removal') INTO newest, kept_because
        FROM outbox.range_survey(child, r.before, r.dead_before, 10000) s;
        PERFORM outbox.require_complete(child);
        RETURN NEXT;
    END LOOP;
END $$;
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
        RAISE invalid_parameter_value USING MESSAGE = 'outbox.retention is off, so it must be said what to remove',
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
It returns a row for each range, with the reason if the range is kept. With `dry_run` it removes nothing.

- It needs READ COMMITTED and a background worker, and a rollback does not undo it. If no worker is free within 5 seconds, it fails with SQLSTATE 53000.
- If its worker fails, it raises the worker''s error. Ranges that were removed before are in outbox.purges.
- It fails with SQLSTATE 55P03 if the worker waits a second for a lock, such as one of the calling transaction.
- It waits up to a second for a range that another session is reading, and then keeps that range.
- It returns when the disk space has been freed. If it is cancelled, the space of ranges that are already removed is freed at once.
- `before` counts back from the clock as it is set now, so `now() - interval ''1 day''` means one day ago even if the clock is wrong';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'ranges'), ('operator', 'EXECUTE', 'purge');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{range_keeps_dead, range_keeps, range_has_expired, range_figures, range_survey, retention_cutoffs, run_cleaner}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{lock_trouble, range_trouble}'::name[]), '1.2.0';

-- ---- sql/install/55-archive.sql

COMMENT ON VIEW outbox.archive_files IS
'the files that were written to outbox.archive_directory.

A range that changes before its removal is archived again. The new file replaces the old one, unless another database
wrote that, or it is from before the server''s last start or promotion. Such a file stays behind, and
outbox.verify_archive() reports it as unknown. After a restart, the new file has its events too.
If both files would have the same name, the range stays until you change the directory or delete the old file';
CREATE FUNCTION outbox.range_changes(child integer) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changes bigint;
BEGIN
    EXECUTE format('SELECT count(*) # coalesce((SELECT r.erasures << 40 FROM outbox.ring r WHERE r.child = $1), 0)
                    FROM outbox.ledger_%s', child) INTO changes USING child;
    RETURN changes;
END $$;
COMMENT ON FUNCTION outbox.range_changes(integer) IS
'a number that changes when an event of a range is published or erased, which outdates its archive';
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
      AND NOT EXISTS (SELECT FROM outbox.range_keeps(child, before, dead_before, max_kept) k WHERE k <> ALL (a.kept))
    ORDER BY a.id DESC LIMIT 1;
    IF NOT FOUND THEN
        SELECT coalesce(array_agg(k ORDER BY k), '{}') INTO kept FROM outbox.range_keeps(child, before, dead_before, max_kept) k;
    END IF;
    SELECT coalesce(bool_or(a.kind = 'f'), false), coalesce(bool_or(a.kind = 'u'), false) INTO has_file, has_url FROM outbox.archives a
    WHERE a.range = range AND a.state = 'd' AND a.ledger_rows = ledger_rows AND a.kept = kept;
END $$;
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{archives, archive_troubles, range_changes, archive_plan, archive_trouble}'::name[]);

-- ---- sql/update/56-replay-errors.sql

-- These errors may quote the source's data, and this prefix hides them from monitors.
UPDATE outbox.replay_job SET last_error = 'SQLSTATE unknown: ' || last_error
WHERE source NOT IN ('log', 'verify') AND last_error IS NOT NULL;

-- ---- sql/install/56-replay.sql

CREATE OR REPLACE FUNCTION outbox.replay_query(job outbox.replay_job) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statement text;
BEGIN
    IF job.source = 'log' THEN
        -- Scalar sub-selects: by index, whatever statistics say.
        statement := 'SELECT l.* FROM outbox.log l
            WHERE coalesce((SELECT d.state = ''d'' FROM outbox.delivery d WHERE d.position = l.position), outbox.settled_at(l.position) IS NOT NULL)
              AND l.refusal IS NULL';
        IF job.aggregate_id IS NOT NULL THEN
            statement := statement || format(' AND l.agg_key = ANY (%L)', outbox.aggregate_keys(job.aggregate_type, job.aggregate_id, job.from_position));
        END IF;
    ELSE
        statement := format(E'SELECT l.* FROM (%s\n) l WHERE true', job.source_text);
    END IF;
    -- Unless positions were asked for, a row of a query that has no valid one is an error and must not be passed over.
    IF job.source = 'log' OR job.from_position <> 1 OR job.to_position < 9223372036854775807 THEN
        statement := statement || format(' AND l.position BETWEEN %s AND %s', job.from_position, job.to_position);
    END IF;
    IF job.from_time > '-infinity' OR job.to_time < 'infinity' THEN
        statement := statement || format(' AND l.created_at BETWEEN %L AND %L', job.from_time, job.to_time);
    END IF;
    IF job.event_type IS NOT NULL THEN
        statement := statement || format(' AND l.event_type = %L', job.event_type);
    END IF;
    IF job.aggregate_type IS NOT NULL THEN
        statement := statement || format(' AND l.aggregate_type = %L', job.aggregate_type);
    END IF;
    IF job.aggregate_id IS NOT NULL THEN
        statement := statement || format(' AND l.aggregate_id = %L', job.aggregate_id);
    END IF;
    IF job.subject IS NOT NULL THEN
        statement := statement || format(' AND outbox.subject_matches(%L, outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject))', job.subject);
    END IF;
    RETURN statement;
END $$;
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
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1 message in a second', HINT = 'Leave it out for no limit.';
    END IF;
    -- What reads files, calls other servers or runs SQL does so with the server's rights.
    IF (job.source <> 'log' OR job.target_url IS NOT NULL) AND NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.oid = caller) THEN
        RAISE insufficient_privilege USING MESSAGE = 'only a superuser may replay from a query, files or another server, or to another server';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.report_removed(job outbox.replay_job, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed text := outbox.removed_between(job.from_position, job.to_position, job.from_time, job.to_time);
    remedy constant text := 'Have a superuser replay those from the archive, and give a from_position after them.';
BEGIN
    IF removed IS NULL THEN
        RETURN;
    ELSIF NOT job.has_start THEN
        RAISE NOTICE USING MESSAGE = removed, DETAIL = 'The replay covers what the log still has.';
    ELSIF dry_run THEN
        RAISE WARNING USING MESSAGE = removed, DETAIL = 'The replay would be incomplete, and would be refused.', HINT = remedy;
    ELSE
        RAISE no_data_found USING MESSAGE = removed, DETAIL = 'The replay would be incomplete.', HINT = remedy;
    END IF;
END $$;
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
COMMENT ON FUNCTION outbox.replay IS
'sends again the published events that match all given arguments. Times refer to created_at, and ranges include both ends. A background worker starts the job at commit.
With `dry_run => true`, the call only counts, and returns one row for the total and one for each event type.
It also only counts if `target_stream`, `target_prefix` and `target_url` are all null, unless the database has routes and you pass `dry_run => false`. See docs/replay.md.

- `target_url` does not use the configured login, domain, API prefix or outbox.tls_handshake_first.
- `query` runs in UTC, and again after each interruption. Qualify its names with their schemas. It must return a unique
  positive `position`, `event_id`, `aggregate_type`, `aggregate_id` and `event_type`. It must also return one of
  `payload`, `payload_text` and `payload_bytes`, and `occurred_at` or `created_at`. It may add `subject`, `headers`,
  `content_type`, `dataschema`, `aggregate_version` and `payload_kind`.

An archive is refused as the work of two servers if its files have unrelated `id_keys`. It is also refused if their
ranges overlap, and events after a jump of the positions are over ten minutes older than those before it.

Only the database that wrote an archive can notice that its newest file or some ClickHouse rows are missing, and only
if the call names the same directory or URL. After a failover, the command outbox-replay can also overlook a missing
file if the former primary has archived a range with the same number.

Jobs are not dumped. A superuser may delete finished jobs from the table outbox.replay_job';
CREATE FUNCTION outbox.without_source_text(error text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
RETURN pg_catalog.regexp_replace(error, '^(SQLSTATE [0-9A-Za-z]+): .*',
                                 E'\\1; a superuser sees the text in outbox.replays');
COMMENT ON FUNCTION outbox.without_source_text(text) IS 'a replay''s error as monitors see it';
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
       j.started_at, j.updated_at, j.finished_at
FROM outbox.replay_job j;
CREATE OR REPLACE VIEW outbox.replay_progress AS
SELECT p.batch_id, p.state, p.done, p.total, p.rate,
       CASE WHEN p.state IN ('queued', 'running') AND p.rate > 0
            THEN pg_catalog.make_interval(secs => greatest(p.total - p.done, 0)::double precision / p.rate) END AS eta,
       p.position_reached, p.time_reached, p.repeated,
       (SELECT r.last_error FROM outbox.replays r WHERE r.batch_id = p.batch_id) AS last_error, p.updated_at
FROM (SELECT j.batch_id, j.state, j.done, j.total, j.position_reached, j.time_reached, j.repeated, j.updated_at,
             pg_catalog.round((j.done - j.run_done) / nullif(extract(epoch FROM coalesce(j.finished_at, j.updated_at) - j.started_at), 0), 1) AS speed
      FROM outbox.replay_job j) q,
     LATERAL (SELECT q.batch_id, q.state, q.done, q.total, q.speed AS rate, q.position_reached, q.time_reached, q.repeated, q.updated_at) p;
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{replays, replay_progress}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{replay, replay_cancel, replay_resume}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'without_source_text', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{replay_job, subject_matches, subject_of, tell_replayers, replay_query, replay_survey, check_replay, is_nats_url, is_clickhouse_url,
             positions_between, report_removed, require_replay, replay_for}'::name[]);

-- ---- sql/install/57-filters.sql

CREATE OR REPLACE FUNCTION outbox.check_filter(filter text) RETURNS void
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    matches boolean;
    advice text;
    template text;
BEGIN
    IF NOT outbox.library_fits() THEN
        RETURN;
    END IF;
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
            HINT = format('Use the filter "%s". See docs/subjects.md.', advice);
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{encoded_filter, check_filter}'::name[]), '1.1.0';

-- ---- sql/install/58-verify.sql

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
COMMENT ON COLUMN outbox.verify_findings.finding IS 'missing, expired, unverifiable, duplicated or out_of_order';
COMMENT ON COLUMN outbox.verify_findings.sequence IS 'of the duplicate, or of the message that is out of order';
COMMENT ON COLUMN outbox.verify_findings.detail IS 'why the event counts as that';
COMMENT ON COLUMN outbox.verify_findings.repaired IS 'whether this run has sent the event again, and got an acknowledgement';
COMMENT ON COLUMN outbox.verify_findings.batch_id IS 'the run, see outbox.verify_runs';
CREATE OR REPLACE FUNCTION outbox.verify_begin(
    batch_id uuid, caller name, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text, repair boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    kept_runs CONSTANT integer := 100;
    streams text[] := ARRAY(SELECT current_setting('outbox.stream') UNION SELECT p.stream FROM outbox.route_partitions p);
    since timestamptz := coalesce(from_time, '-infinity');
    until timestamptz := coalesce(to_time, 'infinity');
    covered record;
BEGIN
    IF stream <> ALL (streams) AND NOT EXISTS (SELECT FROM outbox.ledger g WHERE g.stream = stream)
        AND NOT EXISTS (SELECT FROM outbox.stream_losses l WHERE l.stream = stream) THEN
        RAISE undefined_object USING MESSAGE = format('this database does not publish to stream "%s"', stream),
            DETAIL = format('No event of the log was acknowledged by it. The current streams are: %s.', (SELECT string_agg(s, ', ' ORDER BY s) FROM unnest(streams) s)),
            HINT = 'Leave the argument out to verify all streams.';
    END IF;
    SELECT * INTO covered FROM outbox.positions_between(coalesce(from_position, 1), least(to_position, (SELECT coalesce(max(l.position), 0) FROM outbox.log l)), since, until);
    INSERT INTO outbox.replay_job (batch_id, requested_by, source, from_time, to_time, from_position, to_position)
    VALUES (batch_id, caller, 'verify', since, until, covered.from_position, covered.to_position);
    INSERT INTO outbox.verify_runs (batch_id, stream, started_at, from_time, to_time, from_position, to_position, repair, last_position)
    SELECT batch_id, s, now(), from_time, to_time, from_position, to_position, repair, covered.to_position
    FROM unnest(CASE WHEN stream IS NULL THEN streams ELSE ARRAY[stream] END) s;
    PERFORM outbox.cover_losses(batch_id, stream, from_time, to_time, from_position, to_position);
    -- The runs that are left out may still be at work. The job of a repair stays, because its batch_id proves its messages to be ours.
    WITH old AS (SELECT r.batch_id FROM outbox.verify_runs r GROUP BY r.batch_id ORDER BY max(r.started_at) DESC OFFSET kept_runs),
         ended AS (SELECT o.batch_id FROM old o WHERE NOT EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id = o.batch_id AND j.state = 'running')),
         jobs AS (DELETE FROM outbox.replay_job j WHERE j.batch_id IN (TABLE ended) AND j.done + j.ahead = 0)
    DELETE FROM outbox.verify_runs r WHERE r.batch_id IN (TABLE ended);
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
    unchecked := outbox.removed_before_loss(stream);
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
have room. See docs/verify.md.

An event is unverifiable in these cases:

- Its stream has interest or work-queue retention. Such a stream is not read, because reading consumes.
- It is absent, and the stream has `max_msgs_per_subject`.
- It is absent, and so close to a limit that the log cannot tell whether the stream would still hold it.
- It is absent, and its route now leads to a stream with interest or work-queue retention, or for which it is too
  old.
- It is absent, and an outside relay published it.
- It is absent, and no stream is on record for it, because it was published before an update.
- Its `event_id` was given, and the message with that id may be another producer''s.

A message with a given `event_id` counts as the event''s copy in three cases. It has the event''s `ce-source` and
`ce-sequence`. Or this database replayed it. Or it has the event''s subject, and was stored when the event was
published.

A stream that does not exist is judged by the limits with which it would be created, or by none if it is out of use.
Other producers'' messages count against a limit only while the stream has them.

A replicated stream whose last message is damaged may be unreadable until it stores another one';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{verify_finding, verify_begin, verify_in_worker, check_verify}'::name[]), '1.1.0';

-- ---- sql/install/59-rules.sql

COMMENT ON TABLE outbox.capture_settings IS
'definitions of captures that are not in their triggers yet; read outbox.captures instead';
COMMENT ON TABLE outbox.guard_settings IS
'definitions of guards that are not in their triggers yet; read outbox.guards instead';
CREATE FUNCTION outbox.rule_definition(arguments bytea)
RETURNS jsonb LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    zero       CONSTANT bytea := decode('00', 'hex');
    flags      CONSTANT text[] := '{old_values, unchanged_updates, split_key_changes, replicated, fail_on_drift,
                                    any_event, warns, partitioned}';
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
COMMENT ON FUNCTION outbox.rule_definition(bytea) IS
'the definition of a capture or a guard in the arguments of a trigger; null if it is not valid';
CREATE VIEW outbox.rule_triggers AS
SELECT t.oid, t.tgrelid::pg_catalog.regclass AS target, f.kind,
       CASE WHEN pg_catalog.encode(t.tgargs, 'escape') ~ E'^[0-9]{1,18}\\\\000'
            THEN pg_catalog.split_part(pg_catalog.encode(t.tgargs, 'escape'), E'\\', 1)::bigint END AS id,
       t.tgtype & 1 = 1 AS for_each_row,
       CASE WHEN t.tgnargs = 2 AND t.tgtype & 32 = 32 THEN t.tgargs END AS arguments
FROM pg_catalog.pg_trigger t
JOIN (VALUES ('outbox.capture_row'::pg_catalog.regproc, 'capture'), ('outbox.capture_cross', 'capture'),
             ('outbox.capture_truncate', 'capture'), ('outbox.guard_row', 'guard'), ('outbox.guard_truncate', 'guard'))
     f (function, kind) ON f.function = t.tgfoid
WHERE t.tgparentid = 0;
COMMENT ON VIEW outbox.rule_triggers IS
'part of outbox.captures and outbox.guards: their triggers, without the clones that partitions get from PostgreSQL';
CREATE VIEW outbox.rules AS
WITH carried AS NOT MATERIALIZED (
    SELECT * FROM outbox.rule_triggers t, outbox.rule_definition(t.arguments) definition
    WHERE t.arguments IS NOT NULL AND t.id IS NOT NULL AND definition IS NOT NULL)
SELECT t.kind, t.id, t.target, t.definition ->> 'name' AS name, t.definition, t.oid AS carrier FROM carried t
UNION ALL
SELECT s.kind, s.id, s.target, s.name, pg_catalog.jsonb_strip_nulls(s.row) - '{id, target}'::text[], NULL
FROM (SELECT 'capture', c.id, c.target, c.name, pg_catalog.to_jsonb(c) FROM outbox.capture_settings c
      UNION ALL
      SELECT 'guard', g.id, g.target, g.name, pg_catalog.to_jsonb(g) FROM outbox.guard_settings g)
     s (kind, id, target, name, row)
WHERE EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.oid = s.target)
  AND NOT EXISTS (SELECT FROM carried t WHERE t.kind = s.kind AND t.target = s.target
                                          AND (t.id = s.id OR t.definition ->> 'name' = s.name));
COMMENT ON VIEW outbox.rules IS 'part of outbox.captures and outbox.guards: the definitions of both';
CREATE FUNCTION outbox.rule_is_defined(kind text, rule_id bigint, target regclass)
RETURNS boolean LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A shard of Citus has copies of its table's row triggers, and only the table has the definition.
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        IF relation_is_a_known_shard(target) THEN
            RETURN true;
        END IF;
    END IF;
    WHILE target IS NOT NULL LOOP
        IF EXISTS (SELECT FROM outbox.rules r WHERE r.kind = $1 AND r.id = $2 AND r.target = $3) THEN
            RETURN true;
        END IF;
        target := (SELECT i.inhparent FROM pg_inherits i WHERE i.inhrelid = $3 AND i.inhseqno = 1);
    END LOOP;
    RETURN false;
END $$;
COMMENT ON FUNCTION outbox.rule_is_defined(text, bigint, regclass) IS
'whether a table or one of its ancestors has the definition that a row trigger refers to';
CREATE FUNCTION outbox.rule_enable(trigger oid, state "char")
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t pg_trigger := (SELECT g FROM pg_trigger g WHERE g.oid = trigger);
BEGIN
    IF t.tgenabled <> state THEN
        EXECUTE format('ALTER TABLE ONLY %s %s TRIGGER %I', t.tgrelid::regclass,
                       CASE state WHEN 'O' THEN 'ENABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA'
                                  WHEN 'D' THEN 'DISABLE' END, t.tgname);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.rule_enable(oid, "char") IS 'gives a trigger one of the states of pg_trigger.tgenabled';
CREATE FUNCTION outbox.rule_write(trigger oid, rule_id bigint, definition jsonb)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t record;
BEGIN
    FOR t IN SELECT g.*, c.relkind FROM pg_trigger g JOIN pg_class c ON c.oid = g.tgrelid
             WHERE g.oid = trigger AND g.oid IN (SELECT r.oid FROM outbox.rule_triggers r WHERE NOT r.for_each_row)
    LOOP
        EXECUTE format('CREATE OR REPLACE TRIGGER %I %s TRUNCATE ON %s EXECUTE FUNCTION %s(%L, %L)', t.tgname,
                       CASE WHEN t.tgtype & 2 = 2 THEN 'BEFORE' ELSE 'AFTER' END, t.tgrelid::regclass,
                       t.tgfoid::regproc, rule_id, definition || jsonb_build_object('partitioned', t.relkind = 'p'));
        PERFORM outbox.rule_enable(t.oid, t.tgenabled);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.rule_write(oid, bigint, jsonb) IS
'writes a definition into the TRUNCATE trigger of a capture or a guard';
CREATE FUNCTION outbox.rule_carry(target regclass)
RETURNS void LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    waiting record;
BEGIN
    IF NOT outbox.library_fits()
       OR NOT EXISTS (SELECT FROM outbox.rules r WHERE r.target = $1 AND r.carrier IS NULL) THEN
        RETURN;
    END IF;
    -- A writer of a partition could otherwise look in the trigger before the move, and in the table after it.
    EXECUTE format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE', target);
    FOR waiting IN
        SELECT r.kind, r.id, r.definition, min(t.oid) AS trigger
        FROM outbox.rules r JOIN outbox.rule_triggers t USING (kind, id, target)
        WHERE r.target = $1 AND r.carrier IS NULL AND NOT t.for_each_row GROUP BY r.kind, r.id, r.definition
    LOOP
        EXECUTE format('DELETE FROM outbox.%I WHERE id = $1', waiting.kind || '_settings') USING waiting.id;
        PERFORM outbox.rule_write(waiting.trigger, waiting.id, waiting.definition);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.rule_carry(regclass) IS
'moves the definitions of a table''s captures and guards into their triggers, where outbox.lint() asks for it';
CREATE OR REPLACE FUNCTION outbox.rule_complete()
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    wanted record;
    made   bigint := 0;
    -- Any other table has its only TRUNCATE trigger, or no definition. Reading all definitions would be slow.
    tables regclass[] := ARRAY(
        SELECT p.partrelid FROM pg_partitioned_table p
        UNION SELECT s.target FROM outbox.capture_settings s UNION SELECT s.target FROM outbox.guard_settings s);
BEGIN
    FOR wanted IN
        SELECT t.relid, r.kind, r.id, r.definition, outbox.rule_trigger_prefix(r.kind, r.id) || 'truncate' AS tgname
        FROM outbox.rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid)
        WHERE r.target = ANY (tables)
          AND EXISTS (SELECT FROM pg_class c WHERE c.oid = t.relid AND c.relkind IN ('r', 'p')
                                                   AND c.relpersistence <> 't')
          AND NOT EXISTS (SELECT FROM outbox.rule_triggers g
                          WHERE g.target = t.relid AND g.kind = r.kind AND g.id = r.id AND NOT g.for_each_row)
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
CREATE FUNCTION outbox.rule_follow_trigger()
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    made   record;
    rule   outbox.rules;
    tgname name;
BEGIN
    SELECT t.kind, t.id, t.target, c.relkind INTO made FROM outbox.rule_triggers t JOIN pg_class c ON c.oid = t.target
    WHERE t.oid = (SELECT min(d.objid) FROM pg_event_trigger_ddl_commands() d WHERE d.classid = 'pg_trigger'::regclass);
    SELECT * INTO rule FROM outbox.rules r WHERE r.kind = made.kind AND r.id = made.id AND r.target = made.target;
    IF rule.carrier IS NULL THEN
        PERFORM outbox.rule_carry(rule.target);
    ELSIF made.relkind = 'p' AND NOT rule.definition @> '{"partitioned": true}' THEN
        -- The original is a plain table, so it has none of the triggers that partitions need.
        PERFORM outbox.rule_write(rule.carrier, rule.id, rule.definition);
        PERFORM outbox.rule_complete();
        IF rule.kind = 'capture' THEN
            EXECUTE format('CREATE OR REPLACE TRIGGER %I AFTER INSERT OR DELETE ON %s FOR EACH ROW '
                           'EXECUTE FUNCTION outbox.capture_cross(%L)',
                           outbox.rule_trigger_prefix(rule.kind, rule.id) || 'cross', rule.target, rule.id);
        END IF;
    END IF;
    -- pg_get_triggerdef() does not tell that a trigger also fires for replicated rows.
    FOR tgname IN
        SELECT g.tgname FROM outbox.rule_triggers t JOIN pg_trigger g ON g.oid = t.oid AND g.tgenabled = 'O'
        WHERE t.kind = rule.kind AND t.id = rule.id AND t.target = rule.target
          AND rule.definition @> '{"replicated": true}'
    LOOP
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', rule.target, tgname);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.rule_follow_trigger() IS
'completes a capture or a guard whose triggers are restored or copied';
CREATE OR REPLACE FUNCTION outbox.rule_drop_triggers(kind text, rule_id bigint, target regclass)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    t record;
BEGIN
    FOR t IN SELECT g.tgname, r.target FROM outbox.rule_triggers r JOIN pg_trigger g ON g.oid = r.oid
             WHERE r.kind = $1 AND r.id IS NOT DISTINCT FROM $2
               AND r.target = ANY (ARRAY(SELECT outbox.rule_tables($3)))
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', t.tgname, t.target);
    END LOOP;
END $$;
CREATE FUNCTION outbox.rule_remove(kind text, target regclass, name text)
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
                USING HINT = 'If the table had several captures, call outbox.capture() for each of them.';
        END IF;
        removed := old.id;
    END LOOP;
    EXECUTE format('DELETE FROM outbox.%I s WHERE s.target = $1 AND s.name = $2
                    OR NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = s.target)', kind || '_settings')
        USING target, name;
    RETURN removed;
END $$;
COMMENT ON FUNCTION outbox.rule_remove(text, regclass, text) IS
'ends a capture or a guard; returns its id, or null if there was none';
CREATE OR REPLACE FUNCTION outbox.rule_save_for(caller oid, kind text, target regclass, name text, settings jsonb)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule_id bigint;
    removed bigint;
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

    -- Two calls at once would not see each other's triggers.
    IF EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND c.relkind IN ('r', 'p')) THEN
        EXECUTE format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE', target);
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
CREATE OR REPLACE FUNCTION outbox.rule_rename_column(relid oid, old_name text, new_name text)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A column is renamed in all descendants, so a captured one may be further down.
    tables  regclass[] := ARRAY(
        WITH RECURSIVE d (oid) AS (
            SELECT relid UNION SELECT i.inhrelid FROM pg_inherits i JOIN d ON i.inhparent = d.oid)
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
COMMENT ON FUNCTION outbox.rule_rename_column(oid, text, text) IS
'lets the definitions of captures and guards follow the new name of a column';
CREATE FUNCTION outbox.is_unconfined(condition pg_node_tree)
RETURNS boolean LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_is_unconfined'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'is_unconfined' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.is_unconfined(pg_node_tree) IS
'whether a trigger''s condition may run code of users as the writer';
CREATE FUNCTION outbox.confine_condition(target regclass, name name)
RETURNS void LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_confine_condition'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'confine_condition' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.confine_condition(regclass, name) IS
'makes the condition of one trigger run as its table''s owner';
CREATE OR REPLACE FUNCTION outbox.unconfined_conditions()
RETURNS oid[] LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT t.oid FROM pg_trigger t
                 WHERE CASE WHEN t.tgfoid = 'outbox.capture_row'::regproc THEN outbox.is_unconfined(t.tgqual) END);
END $$;
CREATE OR REPLACE FUNCTION outbox.confine_conditions()
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    triggers pg_trigger[] := ARRAY(
        SELECT t FROM pg_trigger t JOIN unnest(outbox.unconfined_conditions()) u ON u = t.oid);
BEGIN
    PERFORM outbox.confine_condition(t.tgrelid, t.tgname) FROM unnest(triggers) t WHERE t.tgparentid = 0;
    PERFORM outbox.rule_enable(t.oid, t.tgenabled) FROM unnest(triggers) t;
    RETURN cardinality(triggers);
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_check(target regclass, aggregate_type text, aggregate_id text[], others text[])
RETURNS text[] LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key     text[] := coalesce(aggregate_id, outbox.rule_primary_key(target));
    unknown text;
BEGIN
    IF target IS NULL THEN
        RAISE EXCEPTION 'target must not be null' USING ERRCODE = 'null_value_not_allowed';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = target AND c.relkind IN ('r', 'p') AND c.relnamespace <> 'outbox'::regnamespace
                   AND c.relnamespace <> 'pg_catalog'::regnamespace) THEN
        RAISE EXCEPTION '% is not a table of yours', target
            USING ERRCODE = 'wrong_object_type', HINT = 'Give a table or a partitioned table.';
    END IF;
    IF (SELECT c.relpersistence = 't' FROM pg_class c WHERE c.oid = target) THEN
        RAISE EXCEPTION '% is a temporary table', target USING ERRCODE = 'feature_not_supported',
            HINT = 'What is to be published should be kept: give a permanent table.';
    END IF;
    PERFORM outbox.citus_refuse(target);
    IF aggregate_type = '' OR octet_length(aggregate_type) > 255 THEN
        RAISE EXCEPTION 'aggregate_type must have 1 to 255 bytes' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF key IS NULL OR cardinality(key) = 0 THEN
        RAISE EXCEPTION 'table % has no primary key', target USING ERRCODE = 'invalid_parameter_value',
            HINT = 'Say by aggregate_id which columns tell an aggregate from another.';
    END IF;
    SELECT c.name INTO unknown FROM unnest(key || others) c (name)
    WHERE NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attname = c.name AND a.attnum > 0 AND NOT a.attisdropped)
      AND c.name IS NOT NULL LIMIT 1;
    IF unknown IS NOT NULL THEN
        RAISE EXCEPTION 'table % has no column "%"', target, unknown USING ERRCODE = 'undefined_column',
            HINT = 'Columns are named as they are in the catalog, without quotes.';
    END IF;
    RETURN key;
END $$;

-- ---- sql/install/60-capture.sql

CREATE FUNCTION outbox.money_locale()
RETURNS text LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET lc_monetary = 'C' AS $$
BEGIN
    SET LOCAL lc_monetary TO DEFAULT;
    RETURN CASE WHEN scale(1::money::numeric) = 2 THEN 'C' ELSE current_setting('lc_monetary') END;
END $$;
COMMENT ON FUNCTION outbox.money_locale() IS 'the lc_monetary under which captures and adoptions read and write money';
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
        function := pg_catalog.to_regprocedure(pg_catalog.format('%s(pg_catalog.text, %s, %2$s)', projection, target))::pg_catalog.oid;
        IF function IS NULL THEN
            RAISE EXCEPTION 'function %(text, %, %) does not exist', projection, target, target USING ERRCODE = 'undefined_function',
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
    IF header_columns IS NOT NULL THEN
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
CREATE OR REPLACE FUNCTION outbox.capture_has_truncate_event(target regclass, name text)
RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
AS $$
    SELECT EXISTS (SELECT FROM outbox.rules r
                   WHERE r.kind = 'capture' AND r.target = $1 AND r.name <> $2 AND r.definition ? 'truncate_event')
$$;
CREATE OR REPLACE FUNCTION outbox.rule_state(kind text, rule_id bigint, target regclass, wanted integer)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
AS $$
    SELECT CASE WHEN count(*) < $4 THEN 'triggers missing'
                WHEN bool_or(t.tgenabled = 'D') THEN 'disabled'
                WHEN bool_and(t.tgenabled = 'A') THEN 'enabled always'
                WHEN bool_or(t.tgenabled = 'R') THEN 'replica only'
                ELSE 'enabled' END
    FROM pg_trigger t JOIN pg_proc p ON p.oid = t.tgfoid JOIN pg_namespace n ON n.oid = p.pronamespace
    WHERE t.tgrelid = $3 AND n.nspname = 'outbox' AND starts_with(p.proname, $1)
      AND position(convert_to($2::text, 'UTF8') || decode('00', 'hex') IN t.tgargs) = 1
$$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('public', 'EXECUTE', 'trigger_definition', '1.1.0');
CREATE OR REPLACE VIEW outbox.captures WITH (security_barrier) AS
SELECT r.target AS captured, s.name, s.aggregate_type, s.key_columns AS aggregate_id,
       s.insert_event, s.update_event, s.delete_event, s.truncate_event,
       (SELECT pg_catalog.regexp_replace(pg_catalog.substring(outbox.trigger_definition(t.oid), ' WHEN [(](.*)[)] EXECUTE FUNCTION '),
                                         '^[(][(]''outbox evaluates this as the owner of the table''::[a-z_."]+ IS NOT NULL[)] OR (.*)[)]$', E'\\1')
        FROM outbox.rule_triggers t JOIN pg_catalog.pg_trigger g ON g.oid = t.oid AND g.tgqual IS NOT NULL
        WHERE t.kind = r.kind AND t.id = r.id AND g.tgrelid = r.target LIMIT 1) AS condition,
       s.changed_columns AS changed, s.columns, s.except_columns, s.projection, s.old_values, s.unchanged_updates,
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
'the captures, with the arguments of outbox.capture() and the state of their triggers.
A producer sees those of its own tables';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{capture, uncapture, rule_save, rule_check, rule_primary_key, rule_trigger_prefix, capture_projection, capture_check,
             capture_has_truncate_event}'::name[]);
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{capture_row, capture_cross, guard_row}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'captures'), ('monitor', 'EXECUTE', 'rule_state'), ('monitor', 'EXECUTE', 'rule_trigger_prefix');
INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'rule_state', NULL, '1.2.0'),
    ('producer', 'SELECT', 'captures',
     '{captured, name, aggregate_type, aggregate_id, insert_event, update_event, delete_event, truncate_event,
       condition, changed, columns, except_columns, projection, old_values, unchanged_updates, subject_column,
       header_columns, version_column, dataschema, on_key_change, on_truncate, on_drift, replicated, state, id}',
     '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{capture_settings_id_seq, guard_settings_id_seq}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE', unnest('{capture_truncate, guard_truncate}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{rule_definition, money_locale}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{capture_settings, guard_settings, rule_triggers, rules, rule_is_defined, rule_tables, rule_enable,
             rule_write, rule_carry, rule_complete, rule_follow_trigger, rule_drop_triggers, rule_remove,
             rule_save_for, rule_rename_column, follow_ddl, is_unconfined, confine_condition, unconfined_conditions,
             confine_conditions}'::name[]);

-- ---- sql/update/61-conditions.sql

-- Conditions of 1.0.0 run as the table's owner from now on. The update to 1.1.0 skips this step under a later library.
-- Under an older library, outbox.lint() reports them instead.
DO $$
BEGIN
    IF outbox.library_fits() THEN
        PERFORM outbox.confine_conditions();
    END IF;
END $$;

-- ---- sql/install/61-guard.sql

CREATE OR REPLACE VIEW outbox.guards WITH (security_barrier) AS
SELECT r.target AS guarded, s.aggregate_type, s.key_columns AS aggregate_id,
       CASE WHEN s.any_event THEN 'any' ELSE 'aggregate' END AS event,
       CASE WHEN s.warns THEN 'warning' ELSE 'error' END AS on_missing, s.exempt_roles,
       outbox.rule_state('guard', r.id, r.target, 2) AS state, r.id
FROM outbox.rules r JOIN pg_catalog.pg_class c ON c.oid = r.target,
     pg_catalog.jsonb_populate_record(NULL::outbox.guard_settings, r.definition) s
WHERE r.kind = 'guard' AND ((SELECT outbox.may_read_all('guards')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE'))
OFFSET 0;
COMMENT ON VIEW outbox.guards IS
'the guarded tables, with the arguments of outbox.guard() and the state of their triggers.
A producer sees its own tables';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{guard, unguard}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'guards');
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'guards',
    '{guarded, aggregate_type, aggregate_id, event, on_missing, exempt_roles, state, id}', '1.2.0');

-- ---- sql/install/61-streams.sql

CREATE FUNCTION outbox.stream_details(OUT stream text, OUT looked_at timestamptz, OUT lacking text, OUT limited boolean)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_stream_details'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'stream_details' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.stream_details() IS
'the configured fields that each stream lacked at each relay''s last look, and whether it limits its count or bytes';
CREATE FUNCTION outbox.require_unlimited_streams() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began timestamptz := clock_timestamp();
    unfit record;
BEGIN
    -- A limit may have been set since the last look. A reload makes the relays look again.
    PERFORM pg_reload_conf();
    LOOP
        SELECT s.stream, bool_or(d.limited) AS limited INTO unfit
        FROM outbox.stream_states() s LEFT JOIN outbox.stream_details() d ON d.stream = s.stream AND d.looked_at > began
        GROUP BY s.stream HAVING bool_or(d.limited) IS NOT FALSE ORDER BY 2, 1 LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF unfit.limited THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('stream "%s" has max_msgs, max_bytes or max_msgs_per_subject', unfit.stream),
                DETAIL = 'A replay of old events could push out its newest ones.',
                HINT = 'Use outbox.verify(repair => true), and replay the archive into a separate stream.';
        END IF;
        IF clock_timestamp() > began + interval '30 s'
            OR NOT EXISTS (SELECT FROM outbox.relay_streams() r WHERE r.state <> 'not connected') THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('the limits of stream "%s" are not known', unfit.stream),
                DETAIL = 'No relay could read its configuration.',
                HINT = 'outbox.health() or outbox.lint() shows the cause. Remove it, and try again.';
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.require_unlimited_streams() IS
'raises an error if a stream in use has max_msgs, max_bytes or max_msgs_per_subject, or if its limits are not known.
It reloads the server''s configuration, so that the relays check their streams, and waits up to 30 seconds for them';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_details, require_unlimited_streams}'::name[]), '1.2.0';
CREATE OR REPLACE FUNCTION outbox.lint_streams(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_column
DECLARE
    many_subjects CONSTANT bigint := 100000;
BEGIN
    IF NOT outbox.library_fits() THEN
        RETURN;
    END IF;
    RETURN QUERY
    SELECT 'stream ' || s.stream, f.problem, f.reason, f.remedy, f.severity
    FROM (SELECT DISTINCT ON (stream) * FROM outbox.stream_facts() ORDER BY stream, looked_at DESC) s
    CROSS JOIN LATERAL (SELECT s.stream = current_setting('outbox.stream') AND strpos(current_setting('outbox.subject_template'), '{aggregate_id}') > 0 AS by_setting,
                               count(*) > 0 AS routed, coalesce(bool_or(strpos(p.subject_template, '{aggregate_id}') > 0), false) AS by_route
                        FROM outbox.route_partitions p WHERE p.stream = s.stream) ids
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
        (s.clustered AND s.replicas = 1,
         'has one replica on a cluster', 'Publishing stops while its server is down, and published events are lost with that server''s disk.',
         format('Add replicas: nats stream edit %s --replicas=3. For a stream that the relay creates, see "num_replicas" in outbox.stream_config.',
                outbox.shell_word(s.stream)), 'warning'),
        (s.subjects >= many_subjects OR s.seen AND (ids.by_setting OR ids.by_route),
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
CREATE FUNCTION outbox.relay_hint(connected boolean, last_error text) RETURNS text
LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_relay_hint'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'relay_hint' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.relay_hint(boolean, text) IS 'the hint that the server log gives for this error of a relay';
CREATE OR REPLACE FUNCTION outbox.stream_remedy(state text, last_error text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF state IN ('not connected', 'stream unavailable') AND outbox.library_fits() THEN
        RETURN outbox.relay_hint(state <> 'not connected', last_error);
    END IF;
    RETURN NULL;
END $$;
COMMENT ON FUNCTION outbox.stream_remedy(text, text) IS
'part of outbox.health(): the remedy for the trouble of a connection or a stream, if it has one of its own';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'relay_hint', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{stream_facts, nats_library, lint_streams, storage_findings, stream_remedy}'::name[]);

-- ---- sql/install/62-lint.sql

CREATE OR REPLACE FUNCTION outbox.lint_rules(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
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
                   || ARRAY(SELECT h.value FROM jsonb_each_text(c.header_columns) h) AS columns, c.state
        FROM captures c
        UNION ALL
        SELECT 'guard', g.id, g.guarded, 'main', g.aggregate_id, g.aggregate_id, g.state FROM guards g),
    attributes AS (SELECT a.attrelid, a.attname::text AS name, a.attnum, a.attnotnull FROM pg_attribute a WHERE a.attnum > 0 AND NOT a.attisdropped)
    SELECT r.target::text, 'triggers of ' || r.kind || ' "' || r.name || '": ' || r.state,
           CASE WHEN r.kind = 'capture' THEN 'Changes make no events.' ELSE 'Changes without an event are not noticed.' END,
           CASE r.state WHEN 'disabled' THEN 'ALTER TABLE ' || r.target || ' ENABLE TRIGGER ..., for each trigger ' || outbox.rule_trigger_prefix(r.kind, r.id) || '*.'
                ELSE 'Call outbox.' || r.kind || '() again.' END, 'error'
    FROM rules r WHERE r.state NOT IN ('enabled', 'enabled always')
    UNION ALL
    SELECT c.captured::text, 'triggers of capture "' || c.name || '" do not fire for replicated rows',
           'Those rows make no events. ENABLE TRIGGER ALL causes this, as in pg_restore --disable-triggers.',
           'Call outbox.capture() again.', 'error'
    FROM captures c WHERE c.replicated AND c.state = 'enabled'
    UNION ALL
    SELECT DISTINCT o.target::text, 'triggers of ' || o.kind || ' without a valid definition',
           'Writes fail. The definition is an argument of the TRUNCATE trigger, which is missing or lacks it.',
           'Call outbox.' || o.kind || '() again, or outbox.un' || o.kind || '().', 'error'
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
           'Each set of triggers acts on every change.', 'Call outbox.' || r.kind || '() again.', 'warning'
    FROM rules r GROUP BY r.target, r.kind, r.name HAVING count(*) > 1
    UNION ALL
    SELECT t.relid::text,
           'triggers of ' || r.kind || ' "' || r.name || '" of ' || r.target || ' are missing in this partition',
           'A TRUNCATE of the partition goes unnoticed.', 'Call outbox.' || r.kind || '() again.', 'error'
    FROM rules r CROSS JOIN LATERAL outbox.rule_tables(r.target) t (relid) JOIN pg_class c ON c.oid = t.relid
    WHERE t.relid <> r.target AND c.relkind IN ('r', 'p')
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers g WHERE g.target = t.relid AND g.kind = r.kind AND g.id = r.id)
    UNION ALL
    SELECT r.target::text, 'no column "' || c.name || '" any more, which ' || r.kind || ' "' || r.name || '" names',
           CASE WHEN c.name = ANY (r.key_columns) THEN 'The aggregate id lacks a part: it is written as %missing.'
                ELSE 'Events lack what came from it, and carry the header "outbox-drift" if it is more than the payload.' END,
           'Call outbox.' || r.kind || '() again.', CASE WHEN c.name = ANY (r.key_columns) THEN 'error' ELSE 'warning' END
    FROM rules r CROSS JOIN LATERAL (SELECT DISTINCT u.name FROM unnest(r.columns) u (name)) c
    WHERE c.name IS NOT NULL AND NOT EXISTS (SELECT FROM attributes a WHERE a.attrelid = r.target AND a.name = c.name)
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
           'If it is wrong, call outbox.' || r.kind || '() again.', 'info'
    FROM rules r WHERE NOT r.key_columns @> outbox.rule_primary_key(r.target)
    UNION ALL
    SELECT r.target::text, 'child table ' || i.inhrelid::regclass || ' is not part of ' || r.kind || ' "' || r.name || '"',
           'Row triggers are not inherited, so changes of its rows go unnoticed, even those made through the parent.',
           'Call outbox.' || r.kind || '() for the child, too.', 'warning'
    FROM rules r JOIN pg_inherits i ON i.inhparent = r.target JOIN pg_class p ON p.oid = r.target AND p.relkind = 'r'
    WHERE NOT EXISTS (SELECT FROM rules o WHERE o.kind = r.kind AND o.target = i.inhrelid)
      -- TimescaleDB copies the row triggers to each chunk.
      AND NOT EXISTS (SELECT FROM outbox.rule_triggers g
                      WHERE g.target::oid = i.inhrelid AND g.kind = r.kind AND g.id = r.id AND g.for_each_row)
    UNION ALL
    SELECT s.captured::text, 'projection ' || s.projection || ' of capture "' || s.name || '" is missing',
           'Events have the payload null, and the header "outbox-drift".', 'Create it, or call outbox.capture() again.', 'error'
    FROM captures s JOIN pg_class c ON c.oid = s.captured
    WHERE s.projection IS NOT NULL
      AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
                      WHERE format('%I.%I', n.nspname, p.proname) = s.projection
                        -- An oidvector counts from 0 and an array from 1. The slice makes them comparable.
                        AND (p.proargtypes::oid[])[:] = ARRAY['text'::regtype::oid, c.reltype, c.reltype])
    UNION ALL
    SELECT s.guarded::text, 'exempt role "' || e.role || '" does not exist', 'The exemption is for nobody.',
           'Call outbox.guard() again.', 'info'
    FROM guards s CROSS JOIN LATERAL unnest(s.exempt_roles) e (role) WHERE to_regrole(quote_ident(e.role)) IS NULL
    UNION ALL
    -- of a partition only: of the table itself outbox.captures tells
    SELECT DISTINCT t.relid::text, 'triggers of ' || s.captured || ' are disabled in this partition', 'Its changes make no events.',
           'ALTER TABLE ' || t.relid || ' ENABLE TRIGGER ..., for each trigger outbox_*.', 'error'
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
CREATE OR REPLACE FUNCTION outbox.lint_tables(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH targets AS (SELECT DISTINCT r.target FROM outbox.rules r WHERE r.kind = 'capture'),
    tables AS (SELECT t.target, r.relid FROM targets t CROSS JOIN LATERAL outbox.rule_tables(t.target) r (relid))
    SELECT s.captured::text, 'captured, but not guarded, and others than its owner may write it',
           'If a trigger is disabled or passes a change over, the change is committed without an event.',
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
           'What the table doesn''t see makes no event.', 'Use a trigger instead of the rule.', 'warning'
    FROM tables t JOIN pg_rewrite w ON w.ev_class = t.relid AND w.is_instead AND w.ev_type <> '1'
    UNION ALL
    SELECT t.relid::text, 'trigger "' || g.tgname || '" is disabled', 'What it did for the row, it doesn''t do any more; events tell what is stored.',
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
           'The log of one server means nothing to another, which publishes nothing any more once rows of it come: see outbox.arm().',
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
CREATE OR REPLACE FUNCTION outbox.lint(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM (SELECT * FROM outbox.lint_rules() UNION ALL SELECT * FROM outbox.lint_log() UNION ALL SELECT * FROM outbox.lint_tables() UNION ALL SELECT * FROM outbox.lint_code()
                   UNION ALL SELECT * FROM outbox.lint_rights() UNION ALL SELECT * FROM outbox.lint_streams()
                   UNION ALL SELECT * FROM outbox.lint_adoptions() UNION ALL SELECT * FROM outbox.lint_periods()) f
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem
$$;
COMMENT ON FUNCTION outbox.lint() IS
'lists what may lose events or bypass the outbox in this database, with a remedy and a severity (error, warning or info). A monitor may call it. It reports:

- disabled or broken captures and guards, and unsuitable keys;
- triggers and rules that suppress changes;
- functions that publish directly, or that enqueue and catch all errors;
- publications, triggers and row-level security on the extension''s tables;
- periods of retention below a minute, which may lack a unit;
- unfit streams (docs/streams.md) and unsafe privileges (docs/security.md).

It judges functions by their text, so it can be wrong';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lint_source, lint_functions, lint_rules, lint_log, lint_tables, lint_code}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'lint_periods', '1.2.0');

-- ---- sql/install/63-backfill.sql

CREATE TABLE outbox.backfill_job (
    target         regclass NOT NULL,
    id             bigint   NOT NULL,    -- a hash of the next three columns
    name           text     NOT NULL,
    event_type     text     NOT NULL,
    condition      text,                 -- only shown; what runs is the argument of the current call
    capture_id     bigint,
    id_columns     smallint[],           -- the columns of the aggregate id
    basis          text,                 -- the triggers and the key that the next three columns are valid for
    end_value      text,                 -- the last value of the key's first column when the backfill began
    last_key       text,                 -- the key of the last row that was read, as the text of a text[]
    skipped_keys   text[]   NOT NULL DEFAULT '{}',
    state          text,
    rows_estimated bigint,
    rows_read      bigint   NOT NULL DEFAULT 0,
    events         bigint   NOT NULL DEFAULT 0,
    started_at     timestamptz,
    updated_at     timestamptz,
    resumed_at     timestamptz,          -- this time and the next number give the speed
    resumed_rows   bigint,
    pid            integer,              -- the session and the statement of the last batch
    called_at      timestamptz,
    PRIMARY KEY (target, id)
);
COMMENT ON TABLE outbox.backfill_job IS 'how far each backfill has come; read it through outbox.backfills';
CREATE FUNCTION outbox.backfill_require_owner(caller oid, target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner oid := (SELECT c.relowner FROM pg_class c WHERE c.oid = target);
BEGIN
    IF owner IS NULL THEN
        RAISE undefined_table USING MESSAGE = 'the table of the backfill does not exist';
    ELSIF pg_has_role(caller, owner, 'USAGE') IS NOT TRUE THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', target);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.backfill_require_owner IS 'part of outbox.backfill(): fails unless the role owns the table';
CREATE FUNCTION outbox.backfill_lock(target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.backfill_lock IS
'part of outbox.backfill(): locks and returns the row of a backfill, after adding it if there is none';
CREATE FUNCTION outbox.backfill_lock_for(caller oid, target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    id  bigint := hashtextextended(ARRAY[name, event_type, condition]::text COLLATE "C", 0);
    job outbox.backfill_job;
BEGIN
    PERFORM outbox.backfill_require_owner(caller, target);
    LOOP
        SELECT * INTO job FROM outbox.backfill_job j WHERE j.target = target AND j.id = id FOR UPDATE;
        EXIT WHEN FOUND;
        DELETE FROM outbox.backfill_job j WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = j.target);
        INSERT INTO outbox.backfill_job VALUES (target, id, name, event_type, condition) ON CONFLICT DO NOTHING;
    END LOOP;
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.backfill_lock_for IS 'what outbox.backfill_lock() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.backfill_save(job outbox.backfill_job)
RETURNS void LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.backfill_save IS 'part of outbox.backfill(): stores the progress of a backfill';
CREATE FUNCTION outbox.backfill_save_for(caller oid, job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.backfill_require_owner(caller, job.target);
    UPDATE outbox.backfill_job j
    SET capture_id = job.capture_id, id_columns = job.id_columns, basis = job.basis,
        end_value = job.end_value, last_key = job.last_key, skipped_keys = job.skipped_keys,
        state = job.state, rows_estimated = job.rows_estimated, rows_read = job.rows_read, events = job.events,
        started_at = job.started_at, updated_at = clock_timestamp(), resumed_at = job.resumed_at,
        resumed_rows = job.resumed_rows, pid = pg_backend_pid(), called_at = statement_timestamp()
    WHERE j.target = job.target AND j.id = job.id;
END $$;
COMMENT ON FUNCTION outbox.backfill_save_for IS 'what outbox.backfill_save() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.backfill_backlog()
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
    RETURN relays.backlog;
END $$;
COMMENT ON FUNCTION outbox.backfill_backlog IS
'part of outbox.backfill(): the number of pending events, or null if it is unknown; fails if the database is not armed';
CREATE FUNCTION outbox.backfill_is_running(target regclass, id bigint)
RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM outbox.backfill_job j, pg_stat_get_activity(j.pid) a
                   WHERE j.target = $1 AND j.id = $2 AND a.pid = j.pid
                     AND (a.state = 'active' AND a.query_start = j.called_at OR a.state = 'disabled'))
$$;
COMMENT ON FUNCTION outbox.backfill_is_running IS
'part of outbox.backfills: whether the call that made the last batch still runs';
CREATE VIEW outbox.backfills WITH (security_barrier) AS
SELECT j.target AS captured, j.name, j.event_type, j.condition, s.state, j.rows_read,
       pg_catalog.cardinality(j.skipped_keys) AS rows_skipped, j.events,
       CASE WHEN j.state = 'done' THEN 100
            ELSE least(greatest(pg_catalog.floor(100.0 * j.rows_read / nullif(j.rows_estimated, 0)), 0), 99)::integer
       END AS percent,
       CASE WHEN s.state NOT IN ('done', 'interrupted') AND j.rows_read > j.resumed_rows
                 AND j.rows_read < j.rows_estimated
            THEN pg_catalog.date_trunc('second', (j.updated_at - j.resumed_at)
                     * ((j.rows_estimated - j.rows_read)::float8 / (j.rows_read - j.resumed_rows))) END AS time_left,
       j.started_at, j.updated_at, CASE WHEN s.state NOT IN ('done', 'interrupted') THEN j.pid END AS pid
FROM outbox.backfill_job j JOIN pg_catalog.pg_class c ON c.oid = j.target,
     LATERAL (SELECT CASE WHEN j.state = 'done' OR outbox.backfill_is_running(j.target, j.id) THEN j.state
                          ELSE 'interrupted' END AS state OFFSET 0) s
WHERE (SELECT outbox.may_read_all('backfills')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE') OFFSET 0;
COMMENT ON VIEW outbox.backfills IS 'the progress of outbox.backfill(). A producer sees that of its own tables';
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
CREATE FUNCTION outbox.backfill_report(job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    b record;
BEGIN
    -- The transaction may have an older view of pg_stat_activity.
    PERFORM pg_stat_clear_snapshot();
    FOR b IN SELECT * FROM outbox.backfills v
             WHERE (v.captured, v.name, v.event_type) = (job.target, job.name, job.event_type)
               AND v.condition IS NOT DISTINCT FROM job.condition
    LOOP
        RAISE NOTICE 'backfill of % is %: %', b.captured, b.state, concat_ws(', ',
            b.rows_read || ' rows read', b.events || ' events', b.percent || ' %', b.time_left || ' left');
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.backfill_report IS 'part of outbox.backfill(): raises a notice with the progress';
CREATE FUNCTION outbox.backfill_key(target regclass, id_columns smallint[])
RETURNS TABLE (place bigint, identity text, value text, type text,
               equal text, after text, up_to text, forward text, backward text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
    WITH columns AS (
        SELECT i.indexrelid, i.indisprimary, k.place, k.attnum, k.class, k.collid, a.attname, a.atttypid, a.attnotnull,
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
COMMENT ON FUNCTION outbox.backfill_key IS
'part of outbox.backfill(): the columns of the key that it walks, as pieces of SQL';
CREATE FUNCTION outbox.backfill_source(target regclass)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s %s.%I', CASE c.relkind WHEN 'r' THEN 'ONLY' END, c.relnamespace::regnamespace, c.relname)
    FROM pg_class c WHERE c.oid = $1
$$;
COMMENT ON FUNCTION outbox.backfill_source IS 'part of outbox.backfill(): the table, as a query names it';
CREATE FUNCTION outbox.backfill_measure(job outbox.backfill_job, OUT end_value text, OUT estimate bigint)
LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp SET enable_sort = off SET jit = off AS $$
DECLARE
    plan json;
BEGIN
    EXECUTE (SELECT format('SELECT concat(%s) FROM %s ORDER BY %1$s %3$s LIMIT 1',
                           k.value, outbox.backfill_source(job.target), k.backward)
             FROM outbox.backfill_key(job.target, job.id_columns) k WHERE k.place = 1) INTO end_value;
    EXECUTE 'EXPLAIN (FORMAT JSON) SELECT FROM ' || outbox.backfill_source(job.target) INTO plan;
    estimate := (plan #>> '{0,Plan,Plan Rows}')::numeric;
END $$;
COMMENT ON FUNCTION outbox.backfill_measure IS 'part of outbox.backfill(): where the key ends, and the number of rows';
CREATE FUNCTION outbox.backfill_query(job outbox.backfill_job, condition text, new_rows integer)
RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH key AS MATERIALIZED (
        SELECT k.*, format('%L::%s', (job.last_key::text[])[k.place], k.type) AS last
        FROM outbox.backfill_key(job.target, job.id_columns) k
    ), common AS MATERIALIZED (
        SELECT format(E'%I.tableoid, %1$I.ctid, ARRAY[%s]::pg_catalog.text, (%s\n) IS TRUE FROM %s',
                      (SELECT c.relname FROM pg_class c WHERE c.oid = job.target),
                      string_agg(format('pg_catalog.concat(%s) COLLATE pg_catalog."C"', k.value),
                                 ', ' ORDER BY k.place),
                      coalesce(condition, 'true'), outbox.backfill_source(job.target)) AS head,
               string_agg(concat_ws(' ', k.value, k.forward), ', ' ORDER BY k.place) AS sorting,
               min(format('%s %s %L::%s', k.value, k.up_to, job.end_value, k.type)) FILTER (WHERE k.place = 1) AS bound,
               string_agg('outbox_key_' || k.place, ', ' ORDER BY k.place) AS aliases,
               string_agg(format('%s %s outbox_key_%s', k.value, k.equal, k.place), ' AND ') AS same_key
        FROM key k
    ), skipped AS (
        SELECT string_agg(format('%L::%s', (s.key::text[])[k.place], k.type), ', ' ORDER BY k.place) AS row
        FROM unnest(job.skipped_keys) s (key), key k GROUP BY s.key
    ), ranges (place, filter) AS (
        SELECT 0, 'true' WHERE job.last_key IS NULL
        UNION ALL
        SELECT r.place, string_agg(
            concat_ws(' ', k.value, CASE k.place WHEN r.place THEN k.after ELSE k.equal END, k.last), ' AND ')
        FROM key r JOIN key k ON k.place <= r.place WHERE job.last_key IS NOT NULL GROUP BY r.place
    )
    SELECT concat_ws(' UNION ALL ',
        (SELECT format('SELECT true, %s JOIN (VALUES %s) outbox_skipped (%s) ON %s',
                       c.head, string_agg('(' || s.row || ')', ', '), c.aliases, c.same_key)
         FROM skipped s HAVING count(*) > 0),
        (SELECT format('(SELECT * FROM (%s) r LIMIT %s)',
                       string_agg(format('(SELECT false, %s WHERE %s AND %s ORDER BY %s LIMIT %s)',
                                         c.head, r.filter, c.bound, c.sorting, new_rows),
                                  ' UNION ALL ' ORDER BY r.place DESC), new_rows)
         FROM ranges r))
    FROM common c
$$;
COMMENT ON FUNCTION outbox.backfill_query IS 'part of outbox.backfill(): the query for the rows of the next batch';
CREATE FUNCTION outbox.backfill_read(query text, path text)
RETURNS TABLE (was_skipped boolean, relid oid, address tid, key text, wanted boolean) LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET enable_sort = off SET enable_incremental_sort = off SET jit = off
SET max_parallel_workers_per_gather = 0 AS $$
BEGIN
    PERFORM set_config('search_path', path, true);
    RETURN QUERY EXECUTE query;
END $$;
COMMENT ON FUNCTION outbox.backfill_read IS 'part of outbox.backfill(): runs the query of a batch';
CREATE FUNCTION outbox.backfill_row(relid oid, address tid, capture_id bigint, event_type text, only_wait boolean)
RETURNS integer LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_backfill_row'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'backfill_row' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.backfill_row IS
'part of outbox.backfill(): enqueues the events of a row and returns their number, or -1 if the row is being changed';
CREATE FUNCTION outbox.backfill_basis(job outbox.backfill_job)
RETURNS text LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF row_security_active(job.target) THEN
        RAISE insufficient_privilege USING MESSAGE = format('row-level security may hide rows of table %s', job.target),
            DETAIL = 'The backfill would leave them out.',
            HINT = 'Call it as a superuser, or as a role with BYPASSRLS that has the privileges of the table''s owner.';
    END IF;
    RETURN concat(
        ARRAY(SELECT t.oid FROM pg_trigger t
              WHERE t.tgrelid = job.target AND t.tgfoid = 'outbox.capture_row'::regproc AND t.tgenabled IN ('O', 'A')
                AND t.tgargs = convert_to(job.capture_id::text, 'UTF8') || decode('00', 'hex') ORDER BY 1),
        ARRAY(SELECT k.identity FROM outbox.backfill_key(job.target, job.id_columns) k ORDER BY k.place));
END $$;
COMMENT ON FUNCTION outbox.backfill_basis IS
'part of outbox.backfill(): names the triggers and the key, which must stay the same until it is done';
CREATE FUNCTION outbox.backfill_capture(target regclass, name text, condition text)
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
                  HINT = 'Enable its triggers, or call outbox.capture() again.';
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
COMMENT ON FUNCTION outbox.backfill_capture IS 'part of outbox.backfill(): finds the capture, and checks it';
CREATE FUNCTION outbox.backfill_check(target regclass, name text, event_type text, batch_size integer, rate integer)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF target IS NULL OR name IS NULL OR batch_size IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'target, name and batch_size must not be null';
    ELSIF batch_size NOT BETWEEN 1 AND 1000000 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'batch_size must be between 1 and 1000000';
    ELSIF rate < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1',
            HINT = 'Give the number of events per second, or null for no limit.';
    ELSIF octet_length(event_type) NOT BETWEEN 1 AND 255 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_type must have 1 to 255 bytes';
    END IF;
    PERFORM outbox.citus_refuse(target);
    PERFORM outbox.backfill_backlog();
END $$;
COMMENT ON FUNCTION outbox.backfill_check IS 'part of outbox.backfill(): refuses arguments that make no sense';
CREATE FUNCTION outbox.backfill_start(target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    capture outbox.captures := outbox.backfill_capture(target, name, condition);
    job     outbox.backfill_job;
BEGIN
    job := outbox.backfill_lock(target, name, coalesce(event_type, capture.aggregate_type || '.snapshot'), condition);
    job.capture_id := capture.id;
    job.id_columns := ARRAY(SELECT a.attnum FROM pg_attribute a
                            WHERE a.attrelid = target AND a.attname = ANY (capture.aggregate_id));
    IF job.basis = outbox.backfill_basis(job) AND job.state <> 'done' THEN
        RAISE NOTICE 'backfill of % continues after % rows', target, job.rows_read
            USING DETAIL = format('It began at %s.', date_trunc('second', job.started_at));
    ELSE
        job.basis := outbox.backfill_basis(job);
        job.last_key := NULL;
        job.skipped_keys := '{}';
        job.rows_estimated := NULL;
        job.rows_read := 0;
        job.events := 0;
        job.started_at := clock_timestamp();
    END IF;
    job.state := 'running';
    job.resumed_at := clock_timestamp();
    job.resumed_rows := job.rows_read;
    PERFORM outbox.backfill_save(job);
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.backfill_start IS
'part of outbox.backfill(): begins a backfill, or takes up an unfinished one';
CREATE FUNCTION outbox.backfill_room(job outbox.backfill_job, batch_size integer, rate integer)
RETURNS integer LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coalesce(outbox.backfill_backlog(), job.events)
                     > least(greatest(5000, 5 * batch_size), l.max_pending / 4) THEN 0
                ELSE greatest(1, least(batch_size, rate / 20, l.max_pending / 10,
                                       current_setting('outbox.max_open_aggregates')::integer / 10)) END
    FROM (SELECT min(nullif(s.value::numeric, 0)) AS max_pending
          FROM (SELECT current_setting('outbox.max_pending')
                UNION ALL
                SELECT substring(c FROM '^outbox[.]max_pending=([0-9]+)$')
                FROM pg_db_role_setting r, unnest(r.setconfig) c
                WHERE r.setdatabase IN (0, (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()))
               ) s (value)) l
$$;
COMMENT ON FUNCTION outbox.backfill_room IS
'part of outbox.backfill(): how many events the next batch may have; 0 while the backlog is large';
CREATE FUNCTION outbox.backfill_enqueue(
    INOUT job outbox.backfill_job, query text, path text, new_rows integer, room integer)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r        record;
    sent     integer;
    read     integer := 0;
    skipped  text[] := '{}';
    deadline timestamptz;
    is_full  boolean := false;
BEGIN
    FOR r IN SELECT * FROM outbox.backfill_read(query, path) LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '100 ms');
        IF NOT r.was_skipped THEN
            EXIT WHEN is_full OR cardinality(skipped) >= 1000;
            read := read + 1;
            job.last_key := r.key;
        END IF;
        CONTINUE WHEN NOT r.wanted;
        sent := CASE WHEN is_full THEN -1
                     ELSE outbox.backfill_row(r.relid, r.address, job.capture_id, job.event_type, false) END;
        IF sent < 0 THEN
            skipped := skipped || r.key;
        ELSE
            job.events := job.events + sent;
            room := room - greatest(sent, 1);
        END IF;
        is_full := room <= 0 OR clock_timestamp() > deadline;
    END LOOP;
    job.state := CASE WHEN read < new_rows AND NOT is_full AND skipped = '{}' THEN 'done'
                      WHEN read = 0 AND cardinality(skipped) = cardinality(job.skipped_keys) THEN 'waiting for locks'
                      ELSE 'running' END;
    job.rows_read := job.rows_read + read;
    job.skipped_keys := skipped;
END $$;
COMMENT ON FUNCTION outbox.backfill_enqueue IS 'part of outbox.backfill(): enqueues the rows of a batch, or skips them';
CREATE FUNCTION outbox.backfill_queue(job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    job.skipped_keys := ARRAY(SELECT k FROM unnest(job.skipped_keys) k ORDER BY random() LIMIT 1);
    PERFORM outbox.backfill_row(r.relid, r.address, job.capture_id, job.event_type, true)
    FROM outbox.backfill_read(outbox.backfill_query(job, NULL, 0), 'pg_catalog, pg_temp') r;
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.backfill_queue IS
'part of outbox.backfill(): waits a moment for the aggregate of a skipped row';
CREATE FUNCTION outbox.backfill_batch(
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
        EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE', coalesce(outbox.backfill_source(job.target), source));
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
COMMENT ON FUNCTION outbox.backfill_batch IS 'part of outbox.backfill(): one batch';
CREATE PROCEDURE outbox.backfill(
    target regclass, name text DEFAULT 'main', event_type text DEFAULT NULL, condition text DEFAULT NULL,
    batch_size integer DEFAULT 1000, rate integer DEFAULT NULL)
LANGUAGE plpgsql AS $$
DECLARE
    path        pg_catalog.text := pg_catalog.current_setting('search_path');
    source      pg_catalog.text := outbox.backfill_source(target);
    job         outbox.backfill_job;
    batch       pg_catalog.record;
    began       pg_catalog.timestamptz;
    due         pg_catalog.timestamptz;
    advanced_at pg_catalog.timestamptz := pg_catalog.clock_timestamp();
    reported_at pg_catalog.timestamptz;
BEGIN
    PERFORM outbox.backfill_check(target, name, event_type, batch_size, rate);
    -- This COMMIT always fails, and its message tells why. If the message is translated, the next COMMIT reports it.
    BEGIN
        COMMIT;
    EXCEPTION WHEN invalid_transaction_termination THEN
        IF SQLERRM OPERATOR(pg_catalog.=) 'invalid transaction termination' THEN
            RAISE active_sql_transaction USING MESSAGE = 'outbox.backfill() cannot run inside a transaction block',
                DETAIL = 'It commits each batch.', HINT = 'Send the CALL by itself, with autocommit on.';
        END IF;
    END;
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    -- The start commits with the first batch, so that a wrong condition leaves no row behind.
    job := outbox.backfill_start(target, name, event_type, condition);
    SET LOCAL search_path = pg_catalog, pg_temp;
    reported_at := clock_timestamp();
    WHILE job.state <> 'done' LOOP
        began := clock_timestamp();
        IF began > reported_at + interval '5 s' THEN
            PERFORM outbox.backfill_report(job);
            reported_at := began;
        ELSIF began < due THEN
            -- Even pg_sleep() has a snapshot, so a long pause is made of short ones.
            PERFORM pg_sleep(least(extract(epoch FROM due - began), 0.25));
        ELSE
            batch := outbox.backfill_batch(job, source, condition, path, batch_size, rate);
            job := batch.job;
            IF job.state = 'running' THEN
                advanced_at := clock_timestamp();
                due := began + interval '1 s' * batch.events / rate;
            ELSE
                due := clock_timestamp() + least(interval '5 ms' + (began - advanced_at) / 2, interval '500 ms');
            END IF;
        END IF;
        COMMIT AND CHAIN;
        SET LOCAL search_path = pg_catalog, pg_temp;
    END LOOP;
    PERFORM outbox.backfill_report(job);
    COMMIT;
END $$;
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

It waits while more than 5,000 events are pending, or five times `batch_size` if that is more. It also waits while more
than a quarter of `outbox.max_pending` are pending. Scheduled events count as pending, so if you keep thousands of
them, raise `batch_size` above their number. Notices report the progress.

It fails if the database is not armed, or if row-level security applies to the caller. While it waits for locks, a
cancel may have to be repeated: PostgreSQL drops a cancel or a `statement_timeout` that arrives together with a lock
timeout. A row can be missed if its unique key changes meanwhile and the capture makes no event of that change.

A call continues the unfinished backfill that has the same `target`, `name`, `event_type` and `condition`. Two such
calls at once share the work. A backfill starts over after it is done, after outbox.capture() has replaced the capture,
after a change of the key, after outbox.reset(), and in a database that was restored from a dump';
REVOKE ALL ON PROCEDURE outbox.backfill FROM PUBLIC;
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE', unnest(
    '{backfill, backfill_backlog, backfill_basis, backfill_batch, backfill_capture, backfill_check, backfill_enqueue,
      backfill_is_running, backfill_key, backfill_lock, backfill_measure, backfill_query, backfill_queue, backfill_read,
      backfill_report, backfill_require_owner, backfill_room, backfill_row, backfill_save, backfill_source,
      backfill_start}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES
    ('producer', 'SELECT', 'backfills', '{captured, name, event_type, condition, state, rows_read, rows_skipped, events,
                                          percent, time_left, started_at, updated_at, pid}', '1.2.0'),
    ('monitor', 'SELECT', 'backfills', NULL, '1.2.0'), ('monitor', 'EXECUTE', 'backfill_is_running', NULL, '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{backfill_job, backfill_lock_for, backfill_save_for}'::name[]), '1.2.0';

-- ---- sql/update/65-failure-code.sql

ALTER TABLE outbox.subscription_failure ADD error_code text;

-- ---- sql/install/65-inbox.sql

CREATE OR REPLACE FUNCTION outbox.inbox_accept_version(
    consumer text, event_id uuid, aggregate_type text, aggregate_id text, version bigint, dense boolean DEFAULT false)
RETURNS text LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    last record;
    missing boolean;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, num_nulls(event_id, aggregate_type, aggregate_id, version, dense) > 0);
    -- An argument brings its column's collation along, which would conflict with that of the table.
    -- The aggregate's row is the lock: who comes second sees what the first has left.
    LOOP
        SELECT v.version, v.event_id INTO last FROM outbox.inbox_version v
        WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
          AND v.aggregate_id = aggregate_id COLLATE "C" FOR UPDATE;
        EXIT WHEN FOUND;
        IF dense AND version > 1 THEN
            missing := true;
            EXIT;
        END IF;
        INSERT INTO outbox.inbox_version (consumer, aggregate_type, aggregate_id, version, event_id)
        VALUES (consumer, aggregate_type, aggregate_id, version, event_id) ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN CASE WHEN outbox.inbox_accept(consumer, event_id) THEN 'new' ELSE 'duplicate' END;
        END IF;
    END LOOP;
    missing := coalesce(missing, dense AND version > last.version + 1);
    IF missing OR event_id = last.event_id OR version < last.version OR dense AND version = last.version THEN
        RETURN CASE WHEN event_id = last.event_id OR EXISTS (
                        SELECT FROM outbox.inbox i
                        WHERE i.consumer = consumer COLLATE "C" AND i.event_id = event_id) THEN 'duplicate'
                    WHEN missing THEN 'gap' ELSE 'stale' END;
    END IF;
    IF NOT outbox.inbox_accept(consumer, event_id) THEN
        RETURN 'duplicate';
    END IF;
    UPDATE outbox.inbox_version v SET version = version, event_id = event_id
    WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
      AND v.aggregate_id = aggregate_id COLLATE "C";
    RETURN 'new';
END $$;
COMMENT ON FUNCTION outbox.inbox_accept_version(text, uuid, text, text, bigint, boolean) IS
'works like outbox.inbox_accept(), and also compares the aggregate''s version with the last one that was accepted. Returns new, duplicate, or stale for an older version.
With `dense`, versions must start at 0 or 1 and have no gaps. If an earlier version is missing, the call then returns gap and records nothing. See outbox.inbox_set_version()';
CREATE OR REPLACE FUNCTION outbox.inbox_set_version(consumer text, aggregate_type text, aggregate_id text, version bigint) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, num_nulls(aggregate_type, aggregate_id) > 0);
    PERFORM outbox.note_inbox(false);
    IF version IS NULL THEN
        DELETE FROM outbox.inbox_version v
        WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
          AND v.aggregate_id = aggregate_id COLLATE "C";
    ELSE
        INSERT INTO outbox.inbox_version AS v (consumer, aggregate_type, aggregate_id, version)
        VALUES (consumer, aggregate_type, aggregate_id, version)
        ON CONFLICT ON CONSTRAINT inbox_version_pkey DO UPDATE SET version = EXCLUDED.version, event_id = NULL;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.inbox_forget(consumer text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    forgotten bigint;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, false);
    DELETE FROM outbox.inbox_version v WHERE v.consumer = consumer COLLATE "C";
    DELETE FROM outbox.inbox_consumer c WHERE c.consumer = consumer COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = consumer COLLATE "C";
    GET DIAGNOSTICS forgotten = ROW_COUNT;
    RETURN forgotten;
END $$;
CREATE OR REPLACE FUNCTION outbox.inbox_sweep(first_page bigint, pages integer) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now timestamptz := outbox.steady_time();
    shortest interval := (SELECT least(outbox.inbox_default_retention(), min(c.retention)) FROM outbox.inbox_consumer c);
    swept bigint;
BEGIN
    IF first_page = 0 THEN
        DELETE FROM outbox.discarded_message d WHERE NOT d.accepted_at <@ (
            SELECT outbox.stamps_since(
                now - least(greatest(outbox.inbox_default_retention(), max(c.retention)), '1000 years'))
            FROM outbox.inbox_consumer c);
    END IF;
    WITH own AS MATERIALIZED (
        SELECT c.consumer, outbox.stamps_since(now - least(c.retention, '1000 years')) AS recent FROM outbox.inbox_consumer c WHERE c.retention IS NOT NULL
    )
    DELETE FROM outbox.inbox i
    WHERE i.ctid >= format('(%s,0)', first_page)::tid AND i.ctid < format('(%s,0)', first_page + pages)::tid
      AND NOT i.accepted_at <@ (SELECT outbox.stamps_since(now - shortest))
      AND NOT i.accepted_at <@ coalesce((SELECT o.recent FROM own o WHERE o.consumer = i.consumer),
                                        (SELECT outbox.stamps_since(now - outbox.inbox_default_retention())));
    GET DIAGNOSTICS swept = ROW_COUNT;
    RETURN swept;
END $$;
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{inbox_configure, inbox_forget}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'inbox_consumers'), ('monitor', 'EXECUTE', 'inbox_default_retention'), ('monitor', 'EXECUTE', 'inbox_warning');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{inbox, inbox_version, inbox_consumer, note_inbox, check_inbox_arguments, inbox_sweep, inbox_sweep_plan}'::name[]);

-- ---- sql/update/65-policies.sql

ALTER TABLE outbox.subscription
    ADD poison_policy text NOT NULL DEFAULT 'skip' CHECK (poison_policy IN ('skip', 'park', 'block')),
    ADD inbox text COLLATE "C" CHECK (pg_catalog.octet_length(inbox) BETWEEN 1 AND 255),
    ADD skip_markers boolean NOT NULL DEFAULT false;
ALTER TABLE outbox.parked_message
    ADD order_key bigint,
    ADD waits boolean NOT NULL DEFAULT false,
    ADD holds boolean NOT NULL DEFAULT false,
    ADD due_at timestamptz,
    ADD unfinished integer NOT NULL DEFAULT 0,
    ADD taken_at timestamptz NOT NULL DEFAULT pg_catalog.now();

-- ---- sql/install/66-subscribe.sql

COMMENT ON TYPE outbox.message IS 'the argument of a subscription''s handler. The values of a repeated header are joined by ", ". A bare event has no attributes.
Characters that the database''s encoding lacks are percent-encoded in text fields and make payload null. Invalid UTF-8 becomes question marks.

The first of these rules that applies gives a message its `event_id`:

- A CloudEvents `id` is used if it is a UUID. Any other becomes `md5(source || '' '' || id)::uuid`.
- A `Nats-Msg-Id` is used without a replay''s prefix if it is a UUID. Any other becomes `md5(subject || '' '' ||
  id)::uuid`.
- A message without an id, such as a bare event that NATS has scheduled, gets a hash of stream, sequence and time';
ALTER TABLE outbox.subscription ADD CONSTRAINT subscription_limits
    CHECK (max_attempts >= 1 AND batch_size BETWEEN 1 AND 1000 AND ack_wait BETWEEN '1 s' AND '1 hour') NOT VALID;
CREATE INDEX parked_message_holds ON outbox.parked_message (subscription, order_key, id) WHERE holds;
CREATE INDEX parked_message_due ON outbox.parked_message (subscription, due_at, id) WHERE due_at IS NOT NULL;
CREATE INDEX parked_message_waits ON outbox.parked_message (subscription, taken_at) WHERE waits;
COMMENT ON TABLE outbox.parked_message IS
'messages that were taken from the stream and are not handled yet; outbox.parked_messages shows those that are parked';
COMMENT ON FUNCTION outbox.subscription_states() IS
'what shared memory knows of the subscriptions that the caller may see; counters since the server started';
CREATE FUNCTION outbox.subscription_progress(
    OUT id integer, OUT pid integer, OUT state text, OUT since timestamptz, OUT server text, OUT applied bigint,
    OUT duplicates bigint, OUT failures bigint, OUT parked bigint, OUT held bigint, OUT pending bigint,
    OUT last_error text, OUT lag interval, OUT rate double precision)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_subscription_progress'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'subscription_progress' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.subscription_progress() IS 'outbox.subscription_states() with the lag and the rate';
CREATE FUNCTION outbox.known_progress(OUT id integer, OUT lag interval, OUT rate double precision)
RETURNS SETOF record LANGUAGE sql VOLATILE ROWS 32 SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT p.id, p.lag, p.rate FROM outbox.subscription_progress() p;
END;
COMMENT ON FUNCTION outbox.known_progress() IS 'outbox.subscription_progress(), looked up only when it is called';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{subscription_progress, known_progress, library_fits}'::name[]), '1.2.0';
CREATE FUNCTION outbox.owns_subscription(caller oid, run_as name) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT outbox.may_act_as($1, r.rolname) FROM pg_roles r WHERE r.rolname = $2),
                    (SELECT r.rolsuper FROM pg_roles r WHERE r.oid = $1))
$$;
COMMENT ON FUNCTION outbox.owns_subscription IS
'whether the caller may change the subscriptions of a role; those of a role that has gone belong to the superusers';
CREATE FUNCTION outbox.check_subscription(
    stream text, durable text, subject text, max_attempts integer, ack_wait interval, batch_size integer)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF stream !~ '^[!-~]{1,255}$' OR stream ~ E'[.*>/\\\\]' OR durable !~ '^[!-~]{1,255}$' OR durable ~ E'[.*>/\\\\]'
        OR length(stream) + length(durable) > 250 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'streams and consumers have names of ASCII characters without blanks, dots, wildcards and slashes',
            DETAIL = 'Both together have at most 250.';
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
            DETAIL = 'max_attempts: 1 and more; batch_size: 1 to 1000; ack_wait: 1 second to 1 hour.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_subscription IS 'refuses the names and limits that a subscription cannot have';
CREATE FUNCTION outbox.check_handler_role(caller oid, run_as name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT outbox.may_act_as(caller, run_as) THEN
        RAISE insufficient_privilege
            USING MESSAGE = format('must be a member of role "%s" to let it handle messages', run_as);
    END IF;
    IF NOT (SELECT r.rolcanlogin FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE invalid_authorization_specification
            USING MESSAGE = format('role "%s" can''t log in, so it can''t handle messages', run_as),
            HINT = 'The handler runs in a session of that role. Choose another one by run_as.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_handler_role IS 'refuses a role that the caller cannot choose for a handler';
CREATE FUNCTION outbox.checked_handler(handler regproc, run_as name) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f record;
BEGIN
    SELECT p.*, n.nspname INTO f FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = handler;
    IF NOT FOUND OR f.prokind <> 'f' OR f.pronargs <> 1 OR f.proargtypes[0] <> 'outbox.message'::regtype THEN
        RAISE invalid_function_definition USING MESSAGE = format('%s is not a handler', handler),
            HINT = 'A handler is a function with one argument of type outbox.message.';
    END IF;
    IF (SELECT NOT has_function_privilege(r.oid, handler::oid, 'EXECUTE')
            OR NOT has_schema_privilege(r.oid, f.pronamespace, 'USAGE') FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" may not execute %s', run_as, handler);
    END IF;
    RETURN format('%I.%I', f.nspname, f.proname);
END $$;
COMMENT ON FUNCTION outbox.checked_handler IS
'the full name of a handler; an error if the function is no handler, or if the role exists and may not call it';
CREATE OR REPLACE FUNCTION outbox.subscribe_stream(
    caller oid, stream text, durable text, handler regproc, subject text, from_time timestamptz, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, route text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_subscription(stream, durable, subject, max_attempts, ack_wait, batch_size);
    run_as := coalesce(run_as, (SELECT r.rolname FROM pg_roles r WHERE r.oid = caller));
    PERFORM outbox.check_handler_role(caller, run_as);
    -- Messages that another filter no longer lets through are not missed.
    PERFORM FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable FOR UPDATE;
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
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscribe IS
'calls a function of this database for each message of a stream. The function''s changes and the inbox entry commit together, so each event has one effect.
A second call changes these options and ends a pause. outbox.alter_subscription() has more options. See docs/consuming.md.

- `durable` names the NATS consumer, which the subscription creates.
- `handler` is a function that takes one outbox.message.
- `subject` is a filter for the messages.
- `from_now` skips the messages that are already stored, unless the consumer exists or the stream is a work queue.
- `ordered` makes a message wait for the earlier messages of its aggregate, also while one of them is retried.
- `max_attempts` is the number of failures after which a message is parked.
- `ack_wait` is the consumer''s timeout, which the subscription renews while a message waits.
- `batch_size` is the most messages in one transaction.
- `run_as` is the handler''s role, by default the caller. The caller must be a member of it.

A subscription holds up to three times `batch_size` messages (at least 64). If half that many, or 64 MB, wait for
retries, they move to a table. While a thousand failed messages wait there, it takes no more from the stream. A low
`max_ack_pending` in NATS makes its transactions smaller.

While a subscription recreates its consumer on an `interest` stream, a second consumer named
`<durable>_outbox_keeper` keeps the messages. `max_consumers` and the permissions must allow it';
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
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role';
    END IF;
    RETURN s.id;
END $$;
CREATE FUNCTION outbox.managed_subscriptions(caller oid, stream text, durable text) RETURNS integer[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.own_subscriptions(
        CASE WHEN has_function_privilege($1, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE')
             THEN (SELECT r.oid FROM pg_roles r WHERE r.rolname = current_user) ELSE $1 END, $2, $3)
$$;
COMMENT ON FUNCTION outbox.managed_subscriptions(oid, text, text) IS
'like outbox.own_subscriptions(), but for an operator the subscriptions may belong to any role';
CREATE FUNCTION outbox.inbox_of(subscription outbox.subscription) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce($1.inbox, coalesce($1.route, $1.stream) || '/' || $1.durable)
$$;
COMMENT ON FUNCTION outbox.inbox_of IS 'a subscription''s name in the inbox';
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
        -- An inbox stays while another subscription uses it. One that was chosen by name may be any consumer's.
        PERFORM outbox.inbox_forget(name)
        FROM outbox.subscription s, concat(coalesce(s.route, s.stream), '/', durable) name
        WHERE s.id = own[1] AND NOT EXISTS (
            SELECT FROM outbox.subscription o WHERE outbox.inbox_of(o) = name AND o.id <> ALL (own));
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own) AND p.waits) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has messages that wait for a retry',
            DETAIL = 'They were taken from the stream, and would not come again.',
            HINT = 'Repair the handler, or say forget => true.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has parked messages',
            HINT = 'Deal with them by outbox.retry_parked() or outbox.discard_parked(), or say forget => true.';
    END IF;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_failure p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_loss p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.unsubscribe IS
'ends a subscription. Its durable consumer stays in NATS, and the inbox remembers its events.
The call is refused while the subscription has parked messages. `forget => true` removes those and the inbox entries,
unless the inbox is shared or was chosen by name';
CREATE OR REPLACE FUNCTION outbox.pause_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = true WHERE s.id = ANY (own) AND NOT s.paused;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
CREATE OR REPLACE FUNCTION outbox.resume_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = false, revision = s.revision + 1
    WHERE s.id = ANY (own) AND s.paused;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
CREATE FUNCTION outbox.shown_failure(error text, error_code text, run_as name, handler text, stream_sequence bigint)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT CASE WHEN $1 IS NOT NULL AND (outbox.has_privileges_of($3) OR (
                    SELECT pg_catalog.has_table_privilege(c.oid, 'SELECT') FROM pg_catalog.pg_class c
                    WHERE c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relname = 'parked_messages')) THEN $1
                ELSE pg_catalog.format('%s in %s, at sequence %s', coalesce('SQLSTATE ' || $2, 'an error'), $4, $5) END;
END;
COMMENT ON FUNCTION outbox.shown_failure IS
'a handler''s error if it is given and the current role may see the data, or else its SQLSTATE and place';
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
                 WHERE m.subscription = s.id AND m.due_at IS NOT NULL AND m.waits AND m.attempts > 0) f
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
COMMENT ON VIEW outbox.subscriptions IS
'the subscriptions of this database, with their arguments, state and counters. A consumer sees its own';
CREATE OR REPLACE VIEW outbox.parked_messages AS
SELECT p.id, s.stream, s.durable, (p.message).stream_sequence, (p.message).event_id, (p.message).event_type, (p.message).aggregate_type,
       (p.message).aggregate_id, (p.message).subject, (p.message).headers, (p.message).payload, (p.message).data, (p.message).published_at,
       p.attempts, p.error_code,
       outbox.shown_failure(p.last_error, p.error_code, s.run_as, s.handler, (p.message).stream_sequence)
           COLLATE "default" AS last_error,
       p.parked_at, p.retry
FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE NOT p.waits;
COMMENT ON VIEW outbox.parked_messages IS
'the messages that subscriptions have set aside because their handler failed too often on them, or on an earlier message';
CREATE OR REPLACE VIEW outbox.own_parked_messages WITH (security_barrier) AS
SELECT p.* FROM outbox.parked_messages p
JOIN outbox.subscription s ON s.stream = p.stream AND s.durable = p.durable
WHERE outbox.has_privileges_of(s.run_as) OFFSET 0;
CREATE OR REPLACE FUNCTION outbox.retry_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    UPDATE outbox.parked_message p SET retry = true
    WHERE p.subscription = ANY (own) AND NOT p.retry AND (id IS NULL OR p.id = id OR p.holds AND EXISTS (
        SELECT FROM outbox.parked_message c
        WHERE c.id = id AND c.holds AND c.subscription = p.subscription AND c.order_key IN (p.order_key, -1)));
    GET DIAGNOSTICS chosen = ROW_COUNT;
    PERFORM outbox.tell_consumers(false);
    RETURN chosen;
END $$;
COMMENT ON FUNCTION outbox.retry_parked IS
'has a subscription handle one parked message again, or all of them if id is null, and returns their number. They are handled in the order in which they were parked.
Unless the poison_policy is skip, a message is retried together with its aggregate, which stops at a message that fails again';
CREATE OR REPLACE FUNCTION outbox.discard_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    chosen := outbox.discard_messages(own, id, false);
    -- Other messages may have waited for these. Without the library there is no worker to tell.
    IF EXISTS (SELECT FROM outbox.subscription_states()) THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN chosen;
END $$;
CREATE OR REPLACE FUNCTION outbox.forget_missed_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = ANY (own);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_missed IS 'clears the record of the messages that a subscription has missed. Returns false if there was no record.

The record is in two columns of outbox.subscriptions:

- `missed` counts certain losses: messages that vanished after they were received, and, for a subscription without a
  `subject` filter, every gap in the stream''s sequence. That includes deliberate removals, such as a scheduled
  message that has fired.
- `doubts` counts possible losses. The stream was recreated or restored, or it removed messages while a subscription
  with `subject` was stopped or behind. A mirror''s losses are always doubts.

In a key-value bucket, a replaced value is no loss. If the bucket''s values expire, it can be a doubt.

Some losses cannot be detected:

- a purge of a bucket that then gets new values;
- removals from the middle of a bucket, or of a mirror while the subscription is stopped;
- with `subject`, messages that a burst pushes out of a small stream;
- with `subject`, removals from the middle of a stream that has more than 10,000 gaps in its sequence, while the
  subscription is stopped or behind;
- with `subject` on an interest or work-queue stream, removals from the middle, and expiry or a purge while the
  subscription is stopped;
- a restore of the stream, if the subscription had not yet received any of the lost messages;
- a restore of the stream, if the stream has since removed the messages that would show it';
CREATE OR REPLACE FUNCTION outbox.consumer_account(subscription integer, stream_created_ns bigint, stream_sequence bigint, reached bigint, delivery bigint, open bigint[],
    mark_sequence bigint, mark_stored_ns bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    INSERT INTO outbox.subscription_position VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (subscription) DO UPDATE SET stream_created_ns = EXCLUDED.stream_created_ns, stream_sequence = EXCLUDED.stream_sequence,
        reached = EXCLUDED.reached, delivery = EXCLUDED.delivery, open = EXCLUDED.open,
        mark_sequence = EXCLUDED.mark_sequence, mark_stored_ns = EXCLUDED.mark_stored_ns;
    -- A message that was reached and is not open is done, set aside or gone.
    DELETE FROM outbox.subscription_failure f
    WHERE f.subscription = $1 AND f.stream_sequence <= $4 AND f.stream_sequence <> ALL ($6);
END $$;
CREATE FUNCTION outbox.consumer_failure(
    subscription integer, stream_sequence bigint, counts boolean, error_code text, error text)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_failure AS f (subscription, stream_sequence, attempts, error_code, last_error)
    VALUES ($1, $2, $3::integer, $4, $5)
    ON CONFLICT (subscription, stream_sequence) DO UPDATE
    SET attempts = f.attempts + EXCLUDED.attempts, error_code = EXCLUDED.error_code, failed_at = EXCLUDED.failed_at,
        -- The text of outbox.erase() stays, because a new one could quote the message again.
        last_error = CASE WHEN f.last_error = 'erased' THEN f.last_error ELSE EXCLUDED.last_error END;
END;
COMMENT ON FUNCTION outbox.consumer_failure IS
'for a subscription''s worker: counts an attempt that has failed or is about to begin';
CREATE OR REPLACE FUNCTION outbox.consumer_failed(subscription integer, stream_sequence bigint, counts boolean, error text)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
RETURN outbox.consumer_failure($1, $2, $3, NULL, $4);
COMMENT ON FUNCTION outbox.consumer_failed(integer, bigint, boolean, text) IS
'unused; the grants in a dump of an earlier version may name it';
COMMENT ON FUNCTION outbox.consumer_recovered(integer, bigint) IS
'unused; the grants in a dump of an earlier version may name it';
COMMENT ON FUNCTION outbox.consumer_park IS 'unused; the grants in a dump of an earlier version may name it';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription, retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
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
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{managed_subscriptions, pause_subscription, resume_subscription, retry_parked,
                                       discard_parked, forget_missed}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{subscription_id_seq, parked_message_id_seq}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'parked_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at, attempts, error_code,
      last_error, parked_at, retry}');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subscription, subscription_position, subscription_failure, parked_message, tell_consumers, subscription_changed,
             check_subscription, check_handler_role, checked_handler, owns_subscription, inbox_of,
             may_act_as, own_subscription, own_subscriptions, subscribe_stream, subscribe_for, unsubscribe_for, pause_subscription_for, resume_subscription_for,
             retry_parked_for, discard_parked_for, forget_missed_for, loss_findings, subscription_loss, consumer_account, consumer_missed,
             consumer_failure, consumer_failed, consumer_recovered, handler_is_usable, consumer_park}'::name[]);

-- ---- sql/install/67-adopt.sql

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
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    SELECT string_agg(format('r.%1$I = NEW.%1$I', a.attname), ' AND '),
           string_agg(format('r.%1$I = ($1).%1$I', a.attname), ' AND ') INTO key, copied_key
    FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
    WHERE i.indrelid = "table" AND i.indisprimary;
    marking := outbox.adoption_marking("table", mark, coalesce(key, 'false'));
    IF marking IS NOT NULL AND key IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no primary key', "table"),
            HINT = 'Rows are marked by it once they are forwarded. With mark => '''' they are not.';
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
            DETAIL = 'What the trigger does, it would do with the superuser''s rights and as the table''s owner likes.',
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
        RAISE invalid_parameter_value USING MESSAGE = format('nothing tells %s of a row of %s', missing, "table"),
            DETAIL = CASE WHEN preset IS NULL THEN ''
                     ELSE format('A table of preset "%s" has columns named %s.', preset, array_to_string(known.required, ', ')) END,
            HINT = 'Give the arguments of these names: SQL expressions over the table''s columns.';
    END IF;
    call := outbox.adoption_call("table", aggregate_type, aggregate_id, event_type, payload, event_id, occurred_at, not_before, headers, content_type, subject);
    condition := coalesce(condition, 'true');

    -- Waits for whoever has written, or has claimed rows FOR UPDATE to publish them, and lets nobody do so until the commit,
    -- readers excepted: who wrote before is seen below, who writes afterwards has the trigger.
    EXECUTE format('LOCK TABLE %s IN EXCLUSIVE MODE', "table");
    IF backlog IS NULL AND NOT coalesce(known.sure, condition <> 'true') THEN
        EXECUTE format('SELECT count(*) FROM (SELECT FROM %s LIMIT 1) r', "table") INTO taken;
        IF taken > 0 THEN
            RAISE invalid_parameter_value USING MESSAGE = format('nothing tells which rows of %s are not published yet', "table"),
                HINT = 'Give backlog, a condition over the columns: ''false'' for none of those that are there, ''true'' for all.';
        END IF;
    END IF;
    backlog := format('(%s) AND (%s)', condition, coalesce(backlog, 'true'));
    EXECUTE format('SELECT count(e) FROM (SELECT %s AS e FROM (SELECT r.* FROM %s r WHERE %s ORDER BY %s) r) e', call, "table", backlog,
                   coalesce(sort, 'ctid')) INTO taken;
    IF outbox.adoption_marking("table", mark, backlog) IS NOT NULL THEN
        EXECUTE outbox.adoption_marking("table", mark, backlog);
    END IF;

    PERFORM outbox.adoption_install("table", call, condition, mark,
        format('forwards rows to outbox, preset "%s", since epoch %s, after a backlog of %s', coalesce(preset, ''),
               floor(extract(epoch FROM clock_timestamp())), taken));
    RETURN taken;
END $$;
CREATE OR REPLACE FUNCTION outbox.unadopt("table" regclass)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    function_name text;
BEGIN
    SELECT a.function::text INTO function_name FROM outbox.adoptions a WHERE a."table" = "table";
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s is not adopted', "table"), HINT = 'SELECT * FROM outbox.adoptions shows those that are.';
    END IF;
    -- Citus refuses to drop the function after it has dropped the shards' triggers in parallel.
    PERFORM set_config('citus.multi_shard_modify_mode', 'sequential', true)
    FROM outbox.citus_tables() t WHERE t.relid = "table" AND NOT t.is_local;
    EXECUTE format('DROP TRIGGER outbox_adopted ON %s', "table");
    -- A copy of the trigger on another table still needs the function.
    IF NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgfoid = function_name::regprocedure) THEN
        EXECUTE format('DROP FUNCTION %s', function_name);
    END IF;
END $$;
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{adopt, unadopt, adoption_column, adoption_preset, adoption_call, adoption_marking, adoption_columns, adoption_install}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');

-- ---- sql/update/68-definitions.sql

-- Definitions move into their triggers. A writer of such a table may be waiting for this update, so waiting for the
-- table could be a deadlock. outbox.lint() reports the tables that are left out.
DO $$
DECLARE
    target pg_catalog.regclass;
BEGIN
    FOR target IN SELECT DISTINCT r.target FROM outbox.rules r WHERE outbox.library_fits() LOOP
        BEGIN
            EXECUTE pg_catalog.format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE NOWAIT', target);
            PERFORM outbox.rule_carry(target);
        EXCEPTION WHEN lock_not_available THEN
            RAISE NOTICE 'table % is in use, so its triggers stay as they are', target
                USING HINT = pg_catalog.format('After the update, run SELECT outbox.rule_carry(%L).', target);
        END;
    END LOOP;
END $$;

-- Under the locale C, an adoption takes the units of every currency for cents.
DO $$
DECLARE
    forwarder pg_catalog.regprocedure;
BEGIN
    FOR forwarder IN SELECT DISTINCT a.function FROM outbox.adoptions a WHERE outbox.money_locale() <> 'C' LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s SET lc_monetary = %L', forwarder, outbox.money_locale());
    END LOOP;
END $$;

-- ---- sql/install/68-rights.sql

CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.privileges
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.replay_job
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.capture_settings
    EXECUTE FUNCTION outbox.only_owner_writes();
CREATE OR REPLACE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON outbox.subscription
    EXECUTE FUNCTION outbox.only_owner_writes();
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{only_owner_writes, lint_rights}'::name[]);

-- ---- sql/install/68-subscribe-alter.sql

CREATE FUNCTION outbox.carry_inbox(former text, name text) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.inbox (consumer, event_id, accepted_at)
    SELECT $2, i.event_id, i.accepted_at FROM outbox.inbox i WHERE i.consumer = $1 ORDER BY i.event_id
    ON CONFLICT DO NOTHING;
    -- Only an operator may shorten the retention of an inbox, which may be another consumer's.
    INSERT INTO outbox.inbox_consumer (consumer, retention, stream_age, retry_cap, replay_range)
    SELECT $2, c.retention, c.stream_age, c.retry_cap, c.replay_range FROM outbox.inbox_consumer c
    WHERE c.consumer = $1 AND c.retention > outbox.inbox_default_retention()
    ON CONFLICT DO NOTHING;
$$;
COMMENT ON FUNCTION outbox.carry_inbox IS
'part of outbox.alter_subscription(): copies the events of one name in the inbox to another';
CREATE FUNCTION outbox.check_policies(poison_policy text, inbox text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF poison_policy NOT IN ('skip', 'park', 'block') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a poison policy', poison_policy),
            HINT = 'The policies are skip, park and block.';
    END IF;
    IF inbox <> '' THEN
        PERFORM outbox.check_inbox_arguments(inbox, false);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_policies IS 'part of outbox.alter_subscription(): checks its own options';
CREATE FUNCTION outbox.alter_subscription_for(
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
                DETAIL = 'It has begun, and continues where it is.',
                HINT = 'To begin elsewhere, subscribe with another durable consumer.';
        END IF;
    END LOOP;
    PERFORM outbox.check_filter(
        CASE WHEN altered.route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END) WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.alter_subscription_for IS
'what outbox.alter_subscription() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.alter_subscription(
    stream text, durable text, handler regproc DEFAULT NULL, subject text DEFAULT NULL, from_now boolean DEFAULT NULL,
    ordered boolean DEFAULT NULL, max_attempts integer DEFAULT NULL, ack_wait interval DEFAULT NULL,
    batch_size integer DEFAULT NULL, run_as name DEFAULT NULL, poison_policy text DEFAULT NULL, inbox text DEFAULT NULL,
    skip_markers boolean DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.alter_subscription IS
'changes the given options of a subscription, or of all its partitions. Its progress and a pause stay.
An empty `subject` or `inbox` restores the default. It has the options of outbox.subscribe(), and these:

- `poison_policy` is skip (the default), park or block. See docs/consuming.md.
- `inbox` is the name in the inbox, by default `stream/durable`. The entries of the former name are copied to it.
- `skip_markers` skips the messages with the header `Nats-Marker-Reason`, which NATS leaves for removed messages.
  It also discards the markers that are already set aside';
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');
INSERT INTO outbox.privileges
SELECT 'owner', 'ALL', unnest('{carry_inbox, check_policies, alter_subscription_for}'::name[]);

-- ---- sql/install/68-subscribe-partitions.sql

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
        RAISE NOTICE USING MESSAGE = 'messages will be taken once outbox is armed in this database',
            HINT = 'See outbox.arm().';
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routed_streams, streams_to_subscribe, check_room_for_partitions, partition_filter, subscribe_partitions_for, partition_findings}'::name[]), '1.1.0';

-- ---- sql/install/68-subscribe-policies.sql

CREATE FUNCTION outbox.consumer_holder(subscription integer, order_key bigint, OUT held_key bigint, OUT waits boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF order_key = -1 THEN
        SELECT -1, p.waits INTO held_key, waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds LIMIT 1;
    ELSIF order_key <> 0 THEN
        -- A message of an unknown aggregate is looked for first, because no later message may pass it.
        SELECT p.order_key, p.waits INTO held_key, waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds AND p.order_key = -1 LIMIT 1;
        IF NOT FOUND THEN
            SELECT p.order_key, p.waits INTO held_key, waits FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key = order_key LIMIT 1;
        END IF;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.consumer_holder IS
'for a subscription''s worker: the key behind which a new message must be set aside; null if it may be handled';
CREATE FUNCTION outbox.consumer_count_free(subscription integer, order_keys bigint[]) RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    holds_all boolean := EXISTS (
        SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds AND p.order_key = -1);
BEGIN
    RETURN coalesce((
        SELECT k.n - 1 FROM unnest(order_keys) WITH ORDINALITY k (key, n)
        WHERE CASE WHEN holds_all OR k.key = -1 THEN (outbox.consumer_holder(subscription, k.key)).held_key
                   ELSE (SELECT p.order_key FROM outbox.parked_message p
                         WHERE p.subscription = subscription AND p.holds AND p.order_key = k.key LIMIT 1)
              END IS NOT NULL
        ORDER BY k.n LIMIT 1), cardinality(order_keys));
END $$;
COMMENT ON FUNCTION outbox.consumer_count_free IS
'for a subscription''s worker: how many of these messages may be handled before one must be set aside';
CREATE FUNCTION outbox.consumer_is_first(subscription integer, order_key bigint, id bigint) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    RETURN id = (SELECT p.id FROM outbox.parked_message p
                 WHERE p.subscription = subscription AND p.holds AND p.order_key = order_key ORDER BY p.id LIMIT 1)
        -- A message of an unknown aggregate waits for all earlier ones.
        AND (order_key <> -1 OR NOT EXISTS (
            SELECT FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key < -1 AND p.id < id
            UNION ALL
            SELECT FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key > -1 AND p.id < id));
END $$;
COMMENT ON FUNCTION outbox.consumer_is_first IS
'for a subscription''s worker: whether a message that holds its aggregate waits for no other';
CREATE FUNCTION outbox.consumer_retry_at(attempts integer) RETURNS timestamptz
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT clock_timestamp() + least(current_setting('outbox.retry_max_delay')::interval,
        current_setting('outbox.retry_base_delay')::interval * 2 ^ (least(greatest($1, 1), 21) - 1))
$$;
COMMENT ON FUNCTION outbox.consumer_retry_at IS 'for a subscription''s worker: when a failed message is tried again';
CREATE FUNCTION outbox.consumer_warn_parked(message outbox.message, error text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE WARNING 'message % of stream "%" can''t be handled and is parked', message.stream_sequence, message.stream
        USING DETAIL = error, HINT = 'See outbox.parked_messages. See docs/failures.md, "Message parked".';
END $$;
COMMENT ON FUNCTION outbox.consumer_warn_parked IS 'for a subscription''s worker: logs that a message is parked';
CREATE FUNCTION outbox.consumer_set_aside(
    subscription integer, message outbox.message, order_key bigint, attempts integer, error_code text, error text)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s outbox.subscription := (SELECT t FROM outbox.subscription t WHERE t.id = subscription);
    holder record := outbox.consumer_holder(subscription, order_key);
    waits boolean := CASE WHEN attempts = 0 THEN s.poison_policy <> 'park' OR holder.waits IS NOT FALSE
                          ELSE s.poison_policy = 'block' OR attempts < s.max_attempts OR error_code = '' END;
    failed_at timestamptz;
BEGIN
    IF error_code = '' THEN
        SELECT f.error_code, f.last_error, least(greatest(f.failed_at, to_timestamp(0)), clock_timestamp())
        INTO error_code, error, failed_at FROM outbox.subscription_failure f
        WHERE f.subscription = subscription AND f.stream_sequence = message.stream_sequence AND attempts > 0;
    END IF;
    failed_at := coalesce(failed_at, clock_timestamp());
    INSERT INTO outbox.parked_message (
        id, subscription, message, attempts, error_code, last_error, order_key, waits, retry, holds, parked_at, due_at)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('parked_message'), subscription, message, attempts,
            coalesce(error_code, '55000'), coalesce(error, 'an earlier message of its aggregate has failed'),
            coalesce(holder.held_key, nullif(order_key, 0)), waits, waits,
            order_key <> 0 AND (waits OR s.poison_policy <> 'skip'), failed_at,
            CASE WHEN waits AND holder.held_key IS NULL
                 THEN failed_at + (outbox.consumer_retry_at(attempts) - clock_timestamp()) END);
    PERFORM outbox.consumer_warn_parked(message, error) WHERE attempts > 0 AND NOT waits;
    RETURN NOT waits;
END $$;
COMMENT ON FUNCTION outbox.consumer_set_aside IS
'for a subscription''s worker: stores a message that the inbox has accepted, and returns whether it is parked';
CREATE FUNCTION outbox.consumer_review(subscription integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    keeps_order boolean := (SELECT s.poison_policy <> 'skip' FROM outbox.subscription s WHERE s.id = subscription);
BEGIN
    UPDATE outbox.parked_message p SET holds = NOT p.holds, due_at = NULL
    WHERE p.subscription = subscription AND p.order_key IS NOT NULL AND p.holds <> (p.waits OR keeps_order);
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.retry AND p.due_at IS NULL
      AND (NOT p.holds OR outbox.consumer_is_first(subscription, p.order_key, p.id));
END $$;
COMMENT ON FUNCTION outbox.consumer_review IS
'for a subscription''s worker: follows a change of the policy, outbox.retry_parked() and outbox.discard_parked()';
CREATE FUNCTION outbox.consumer_retried(id bigint, counts boolean, error_code text, error text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    m record;
    parked bigint := 0;
BEGIN
    SELECT p.subscription, p.order_key, p.holds, p.waits, p.attempts + (counts OR NOT p.waits)::integer AS attempts,
           p.unfinished > 3 AS is_deadly, s.poison_policy, s.max_attempts
    INTO m FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE p.id = id;
    IF error_code IS NULL THEN
        DELETE FROM outbox.parked_message p WHERE p.id = id;
    ELSIF m.waits AND NOT m.is_deadly AND (m.poison_policy = 'block' OR m.attempts < m.max_attempts OR NOT counts) THEN
        UPDATE outbox.parked_message p
        SET attempts = m.attempts, error_code = error_code, last_error = error, parked_at = clock_timestamp(),
            unfinished = 0, due_at = outbox.consumer_retry_at(m.attempts)
        WHERE p.id = id;
        RETURN 0;
    ELSE
        PERFORM outbox.consumer_warn_parked(p.message, error) FROM outbox.parked_message p WHERE p.id = id AND p.waits;
        IF m.holds AND m.poison_policy = 'park' THEN
            WITH later AS (
                UPDATE outbox.parked_message p SET retry = false, waits = false, due_at = NULL
                FROM outbox.parked_message was
                WHERE p.subscription = m.subscription AND p.holds AND p.order_key = m.order_key AND p.id > id
                  AND p.retry AND was.id = p.id RETURNING was.waits)
            SELECT count(*) INTO parked FROM later WHERE later.waits;
        END IF;
        UPDATE outbox.parked_message p
        SET attempts = m.attempts, error_code = error_code, last_error = error, retry = false, waits = false,
            holds = p.holds AND m.poison_policy <> 'skip', unfinished = 0, due_at = NULL,
            message.attempt = CASE WHEN p.waits THEN greatest(m.attempts, 1) ELSE (p.message).attempt END,
            parked_at = CASE WHEN p.waits THEN clock_timestamp() ELSE p.parked_at END
        WHERE p.id = id;
        parked := parked + m.waits::integer;
    END IF;
    -- The next message of the aggregate has its turn, even if it came after outbox.retry_parked().
    UPDATE outbox.parked_message p SET retry = true, due_at = '-infinity'
    FROM unnest(ARRAY[m.order_key, -1]) k, LATERAL (
        SELECT n.id FROM outbox.parked_message n
        WHERE n.subscription = m.subscription AND n.holds AND n.order_key = k ORDER BY n.id LIMIT 1) first
    WHERE m.holds AND p.id = first.id AND p.id > id AND p.due_at IS NULL
      AND outbox.consumer_is_first(m.subscription, k, first.id);
    RETURN parked;
END $$;
COMMENT ON FUNCTION outbox.consumer_retried IS
'for a subscription''s worker: records the result of a retry, and returns how many messages that has parked';
CREATE FUNCTION outbox.consumer_next_retry(
    subscription integer, review boolean, OUT id bigint, OUT delay_us bigint, OUT holds boolean, OUT has_room boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    longest interval := current_setting('outbox.retry_max_delay')::interval;
    m record;
BEGIN
    PERFORM outbox.consumer_review(subscription) WHERE review;
    -- These times come from before the clock was set back.
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.due_at > (SELECT clock_timestamp() + longest);
    holds := EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds);
    -- A handler that fails on everything must not copy the stream into this table.
    has_room := NOT EXISTS (SELECT FROM outbox.parked_message p
                            WHERE p.subscription = subscription AND p.due_at IS NOT NULL OFFSET 999);
    SELECT p.id, p.due_at INTO m FROM outbox.parked_message p
    WHERE p.subscription = subscription AND p.due_at IS NOT NULL ORDER BY p.due_at, p.id LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    delay_us := greatest(0, extract(epoch FROM m.due_at) - extract(epoch FROM clock_timestamp())) * 1000000;
    IF delay_us = 0 THEN
        UPDATE outbox.parked_message p SET unfinished = least(p.unfinished, 3) + 1 WHERE p.id = m.id
        RETURNING CASE WHEN p.unfinished <= 3 THEN p.id END INTO id;
        PERFORM outbox.consumer_retried(m.id, false, '57P02', 'a process ended while it handled the message')
        WHERE FOUND AND id IS NULL;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.consumer_next_retry IS
'for a subscription''s worker: the message to retry now, when to ask again, and whether any aggregate is held';
CREATE FUNCTION outbox.consumer_retry_message(id bigint) RETURNS outbox.message
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    m outbox.parked_message;
    message outbox.message;
BEGIN
    SELECT p.* INTO m FROM outbox.parked_message p WHERE p.id = id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    message := m.message;
    IF m.waits THEN
        message.attempt := m.attempts + 1;
    END IF;
    RETURN message;
END $$;
COMMENT ON FUNCTION outbox.consumer_retry_message IS
'for a subscription''s worker: locks a message for its retry; null if it was discarded';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_holder, consumer_count_free, consumer_is_first, consumer_retry_at, consumer_warn_parked,
             consumer_set_aside, consumer_review, consumer_retried, consumer_next_retry,
             consumer_retry_message}'::name[]);

-- ---- sql/install/69-bridge.sql

CREATE TABLE outbox.bridge_source (
    one             boolean     PRIMARY KEY DEFAULT true CHECK (one),
    conninfo        text        NOT NULL,
    keep            interval    NOT NULL,
    bridged_at      timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    progress        jsonb       NOT NULL DEFAULT '{}',  -- what the source wants back: its cursor and its sweep
    last_contact_at timestamptz,
    lag             interval,
    trim_lag        interval,
    events_read     bigint      NOT NULL DEFAULT 0,
    events_refused  bigint      NOT NULL DEFAULT 0,
    last_error      text,
    rewound_at      timestamptz,
    trimmed_at      timestamptz
) WITH (fillfactor = 10, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
COMMENT ON TABLE outbox.bridge_source IS
'the source of outbox.bridge() and the cursor there, which commits with the events; see outbox.bridge_status';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_source', '');
CREATE TABLE outbox.removed_bridge (
    removed_at timestamptz NOT NULL,
    cursor_at  timestamptz  -- by the source's clock
);
COMMENT ON TABLE outbox.removed_bridge IS 'the calls of outbox.unbridge(), which tell outbox.erase() of a source';
SELECT pg_catalog.pg_extension_config_dump('outbox.removed_bridge', '');
CREATE FUNCTION outbox.check_conninfo(conninfo text) RETURNS void
LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_check_conninfo'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'check_conninfo' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.check_conninfo(text) IS
'fails unless a superuser gives a valid connection string without a password';
CREATE FUNCTION outbox.bridge_checked() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_conninfo(NEW.conninfo);
    RETURN NEW;
END $$;
COMMENT ON FUNCTION outbox.bridge_checked() IS 'trigger of outbox.bridge_source: checks the connection string';
CREATE TRIGGER outbox_checked BEFORE INSERT OR UPDATE OF conninfo ON outbox.bridge_source
FOR EACH ROW EXECUTE FUNCTION outbox.bridge_checked();
CREATE TRIGGER outbox_changed AFTER INSERT OR DELETE OR UPDATE OF conninfo, keep ON outbox.bridge_source
FOR EACH ROW EXECUTE FUNCTION outbox.subscription_changed();
ALTER TABLE outbox.bridge_source ENABLE ALWAYS TRIGGER outbox_changed;
CREATE FUNCTION outbox.bridge(conninfo text, keep interval DEFAULT '3 days') RETURNS void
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
    PERFORM outbox.tell_consumers(true);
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
A second call changes these two, and keeps the cursor.
Give another source a new sidecar, because the calls of outbox.erase() that this one has recorded would apply to it too';
CREATE FUNCTION outbox.unbridge() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    WITH removed AS (DELETE FROM outbox.bridge_source b RETURNING b.progress)
    INSERT INTO outbox.removed_bridge SELECT clock_timestamp(), (r.progress->'cursor'->>'at')::timestamptz FROM removed r;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.unbridge() IS
'stops reading the source, and forgets the cursor. Events that were read are still published. Returns false if there is no bridge';
CREATE FUNCTION outbox.forget_bridge_alarm() RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE outbox.bridge_source SET rewound_at = NULL, trimmed_at = NULL WHERE num_nonnulls(rewound_at, trimmed_at) > 0;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_bridge_alarm() IS
'ends the reasons source_rewound and source_trimmed of outbox.health(). Returns false if there was neither';
CREATE VIEW outbox.bridge_status AS
SELECT b.conninfo, b.keep,
       CASE WHEN outbox.not_armed_because() IS NOT NULL THEN 'not armed'
            WHEN b.last_error OPERATOR(pg_catalog.^@) 'another sidecar ' THEN 'waiting'
            WHEN b.last_error IS NOT NULL
              OR coalesce(b.last_contact_at, b.bridged_at) < pg_catalog.clock_timestamp() - interval '30 s'
                THEN 'unreachable'
            WHEN b.last_contact_at IS NULL THEN 'starting'
            ELSE 'active' END AS state,
       b.last_contact_at, b.lag, b.trim_lag, b.events_read, b.events_refused, b.last_error, b.rewound_at, b.trimmed_at
FROM outbox.bridge_source b;
COMMENT ON VIEW outbox.bridge_status IS 'one row if this database is a sidecar: its source, and how the reading goes';
COMMENT ON COLUMN outbox.bridge_status.conninfo IS 'the connection string of the source';
COMMENT ON COLUMN outbox.bridge_status.keep IS 'how long the source keeps an event at least';
COMMENT ON COLUMN outbox.bridge_status.state IS
'starting, active, waiting (another sidecar works), unreachable (an error, or no answer for 30 seconds), or not armed';
COMMENT ON COLUMN outbox.bridge_status.last_contact_at IS
'when the source last gave a cursor, which a quiet source does every 10 seconds';
COMMENT ON COLUMN outbox.bridge_status.lag IS 'how far the reading was behind at that time; 0 if nothing waited';
COMMENT ON COLUMN outbox.bridge_status.trim_lag IS
'how far the removal of old events on the source is behind; events that must stay do not count';
COMMENT ON COLUMN outbox.bridge_status.events_read IS 'events that the bridge has added to the log';
COMMENT ON COLUMN outbox.bridge_status.events_refused IS 'how many of those it has refused, so that they become dead letters';
COMMENT ON COLUMN outbox.bridge_status.last_error IS 'why the last attempt to read failed; null if it worked';
COMMENT ON COLUMN outbox.bridge_status.rewound_at IS
'when the source was found to have lost the cursor, as after a failover; null after outbox.forget_bridge_alarm()';
COMMENT ON COLUMN outbox.bridge_status.trimmed_at IS
'when the source was found to have removed unread events; null after outbox.forget_bridge_alarm()';
CREATE FUNCTION outbox.bridge_request(max_rows integer, max_bytes integer, OUT conninfo text, OUT request jsonb)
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
        SELECT b.conninfo, b.progress || outbox.bridge_erasures() || jsonb_build_object(
                   'protocol', 1, 'rows', max_rows, 'bytes', max_bytes, 'keep', extract(epoch FROM b.keep),
                   'position', coalesce(pg_sequence_last_value('outbox.position'), 0),
                   'started', pg_postmaster_start_time())
        FROM outbox.bridge_source b;
END $$;
COMMENT ON FUNCTION outbox.bridge_request(integer, integer) IS 'for the bridge''s worker: what to ask the source next';
CREATE FUNCTION outbox.bridge_identity() RETURNS jsonb LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'sidecar', encode(substr(sha256(concat_ws(' ', i.system, i.database, extract(epoch FROM i.armed_at),
                                                  outbox.current_origin())::bytea), 1, 16), 'hex'),
        'name', format('%s in cluster %s', regexp_replace(current_database(), '[^ -~]', '?', 'g'), i.system))
    FROM outbox.identity i
$$;
COMMENT ON FUNCTION outbox.bridge_identity() IS 'for the bridge''s worker: how the source tells this sidecar from others';
CREATE FUNCTION outbox.bridge_answer(
    answer jsonb, OUT above bigint, OUT reserved bigint, OUT rereads boolean, OUT has_more boolean, OUT trims boolean)
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    above := CASE WHEN (answer->>'above')::bigint < 5e15 THEN answer->>'above' ELSE '0' END;
    reserved := greatest((answer->'cursor'->>'reserved')::bigint, 0);
    rereads := answer @> '{"rereads": true}';
    trims := answer ? 'offer';
    has_more := trims OR answer ? 'erasures' OR (answer->'cursor' ? 'upto') IS TRUE;
END $$;
COMMENT ON FUNCTION outbox.bridge_answer(jsonb) IS 'for the bridge''s worker: what it must know of a source''s answer';
CREATE FUNCTION outbox.substitute_id(event_id uuid, created_at timestamptz) RETURNS uuid LANGUAGE sql IMMUTABLE
RETURN pg_catalog.encode(pg_catalog.substr(pg_catalog.sha256(
    pg_catalog.uuid_send($1) OPERATOR(pg_catalog.||) pg_catalog.timestamptz_send($2)), 1, 16), 'hex')::uuid;
COMMENT ON FUNCTION outbox.substitute_id(uuid, timestamptz) IS
'the id under which the log has a source''s event whose own id was used before';
CREATE FUNCTION outbox.bridge_repeated(
    rereads boolean, event_id uuid, created_at timestamptz, occurred_at timestamptz, aggregate_type text,
    aggregate_id text, event_type text, payload bytea)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF (rereads OR occurred_at = created_at) AND EXISTS (
        SELECT FROM outbox.log l
        WHERE l.event_id = event_id AND (l.payload = payload OR l.refusal = 'erased')
          AND (l.occurred_at, l.aggregate_type, l.aggregate_id, l.event_type)
              IS NOT DISTINCT FROM (occurred_at, aggregate_type, aggregate_id, event_type)) THEN
        RETURN NULL;
    END IF;
    RETURN outbox.substitute_id(event_id, created_at);
END $$;
COMMENT ON FUNCTION outbox.bridge_repeated IS
'for the bridge''s worker: another id for an event whose id is in the log, or null if that is the same event';
CREATE FUNCTION outbox.bridge_finished(offer jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    ids uuid[] := ARRAY(SELECT unnest(ARRAY[(o->>1)::uuid, outbox.substitute_id((o->>1)::uuid, (o->>2)::timestamptz)])
                        FROM jsonb_array_elements(offer) o);
BEGIN
    -- The snapshot must be taken after the locks, or it could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    RETURN (
        SELECT coalesce(jsonb_agg(offer->f.i->0), '[]') FROM (
            SELECT generate_series(0, jsonb_array_length(offer) - 1)
            EXCEPT
            SELECT (u.i::integer - 1) / 2 FROM unnest(ids) WITH ORDINALITY u (id, i)
            WHERE u.id IN (
                SELECT l.event_id FROM outbox.log l WHERE l.event_id = ANY (ids)
                  AND NOT coalesce((SELECT d.state IN ('d', 'x') FROM outbox.delivery d WHERE d.position = l.position),
                                   outbox.settled_at(l.position) IS NOT NULL))) f (i));
END $$;
COMMENT ON FUNCTION outbox.bridge_finished(jsonb) IS
'the numbers of those events of a source''s offer that are published or discarded';
CREATE FUNCTION outbox.bridge_advance(conninfo text, request jsonb, answer jsonb, added bigint, refused bigint)
RETURNS jsonb LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.bridge_source b
    SET progress = jsonb_strip_nulls(jsonb_build_object(
            'cursor', answer->'cursor', 'sweep', answer->'sweep', 'erased', answer->'erased')),
        last_contact_at = clock_timestamp(), last_error = NULL,
        events_read = least(b.events_read::numeric + added, 9e18),
        events_refused = least(b.events_refused::numeric + refused, 9e18),
        lag = CASE WHEN answer ? 'lag'
            THEN make_interval(secs => least(greatest((answer->>'lag')::numeric, 0), 1e10)) ELSE b.lag END,
        trim_lag = CASE WHEN answer ? 'trim_lag'
            THEN make_interval(secs => least(greatest((answer->>'trim_lag')::numeric, 0), 1e10)) ELSE b.trim_lag END,
        rewound_at = CASE WHEN answer @> '{"rewound": true}' THEN clock_timestamp() ELSE b.rewound_at END,
        trimmed_at = CASE WHEN answer @> '{"trimmed": true}' THEN clock_timestamp() ELSE b.trimmed_at END
    WHERE b.conninfo = conninfo AND b.progress->'cursor' IS NOT DISTINCT FROM request->'cursor';
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    IF answer ?| '{erasures, erase_again}' THEN
        PERFORM outbox.bridge_erased(answer);
    END IF;
    RETURN CASE WHEN answer ? 'offer' THEN jsonb_build_object('finished', outbox.bridge_finished(answer->'offer'))
                ELSE '{}' END;
END $$;
COMMENT ON FUNCTION outbox.bridge_advance IS
'for the bridge''s worker: stores the cursor of an answer. Returns null if the bridge has changed since the request';
CREATE FUNCTION outbox.bridge_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT f.reason, f.detail, NULL::text FROM outbox.bridge_status b, LATERAL (VALUES
            ('source_unreachable', b.state IN ('unreachable', 'waiting'),
             format('the source has not been read %s: %s', coalesce('since ' || b.last_contact_at, 'yet'),
                    coalesce(b.last_error, 'it does not answer, or the bridge has no worker'))),
            ('source_trimmed', b.trimmed_at IS NOT NULL,
             format('at %s, the source had removed events that this sidecar may not have read', b.trimmed_at)),
            ('source_rewound', b.rewound_at IS NOT NULL,
             format('at %s, the source did not know the cursor, so all its events were read again', b.rewound_at)),
            ('source_late', b.lag > outbox.lag_limit(), format('reading the source is %s behind', b.lag)),
            -- A sweep may begin only once an hour.
            ('source_late', b.trim_lag > interval '2 h', format('trimming the source is %s behind', b.trim_lag))
        ) f (reason, applies, detail)
        WHERE f.applies;
END $$;
COMMENT ON FUNCTION outbox.bridge_findings() IS 'what is wrong with the source, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('monitor', 'SELECT', 'bridge_status', '1.2.0'), ('operator', 'EXECUTE', 'forget_bridge_alarm', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_source, check_conninfo, bridge_checked, bridge, unbridge, bridge_request,
    bridge_answer, bridge_identity, substitute_id, bridge_repeated, bridge_finished, bridge_advance,
    bridge_findings, removed_bridge}'::name[]), '1.2.0';

-- ---- sql/install/69-citus.sql

CREATE FUNCTION outbox.citus_tables(OUT relid regclass, OUT is_local boolean)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        RETURN QUERY SELECT p.logicalrelid, p.partmethod = 'n' AND p.repmodel <> 't' AND p.colocationid = 0
                     FROM pg_catalog.pg_dist_partition p;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.citus_tables() IS
'the tables that Citus manages, and whether each is a Citus local table; none in a database without Citus';
CREATE FUNCTION outbox.citus_is_used() RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM outbox.citus_tables() t JOIN pg_class c ON c.oid = t.relid
                   JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_roles r ON r.oid = c.relowner
                   WHERE n.nspname = 'outbox_citus' AND c.relname = 'two_phase' AND t.is_local AND r.rolsuper)
$$;
COMMENT ON FUNCTION outbox.citus_is_used() IS 'whether outbox.use_citus() is in force';
CREATE FUNCTION outbox.use_citus() RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    grantee text;
BEGIN
    IF NOT (SELECT r.rolsuper FROM pg_roles r WHERE r.rolname = current_user) THEN
        RAISE insufficient_privilege USING MESSAGE = 'must be superuser to call outbox.use_citus()';
    ELSIF NOT EXISTS (SELECT FROM pg_extension e WHERE e.extname = 'citus') THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'extension "citus" is not installed in this database',
            HINT = 'Only the coordinator of a Citus cluster needs outbox.use_citus().';
    ELSIF outbox.citus_is_used() THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_namespace n LEFT JOIN pg_class c ON c.relnamespace = n.oid
               JOIN pg_roles r ON r.oid IN (n.nspowner, c.relowner)
               WHERE n.nspname = 'outbox_citus' AND NOT r.rolsuper) THEN
        RAISE duplicate_schema USING MESSAGE = 'schema "outbox_citus" or a table in it does not belong to a superuser',
            HINT = 'Rename or drop the schema.';
    END IF;
    -- A restored dump has both. Citus doesn't know that table, and other roles may have had rights on it.
    CREATE SCHEMA IF NOT EXISTS outbox_citus;
    IF to_regclass('outbox_citus.two_phase') IS NOT NULL THEN
        DROP TABLE outbox_citus.two_phase;
    END IF;
    CREATE TABLE outbox_citus.two_phase (unused integer);
    -- Default privileges could let a role add a trigger, which would run as a superuser. Dumps need SELECT.
    FOR grantee IN SELECT DISTINCT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
                   FROM pg_class c, aclexplode(c.relacl) a
                   WHERE c.oid = 'outbox_citus.two_phase'::regclass AND a.grantee <> c.relowner
    LOOP
        EXECUTE format('REVOKE INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER ON outbox_citus.two_phase FROM %s CASCADE',
                       grantee);
    END LOOP;
    -- PostgreSQL otherwise refuses the DELETE under a publication of all tables.
    ALTER TABLE outbox_citus.two_phase REPLICA IDENTITY FULL;
    PERFORM citus_add_local_table_to_metadata('outbox_citus.two_phase');
END $$;
COMMENT ON FUNCTION outbox.use_citus() IS
'makes events, the inbox and handlers atomic with distributed writes, by two-phase commit. '
'A superuser calls it once on the Citus coordinator. It creates the empty table outbox_citus.two_phase';
CREATE FUNCTION outbox.citus_commit_in_two_phases()
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_trigger_depth() > 0 AND NOT citus_is_coordinator() THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM pg_dist_partition p WHERE p.logicalrelid = to_regclass('outbox_citus.two_phase')) THEN
        RETURN false;
    END IF;
    DELETE FROM outbox_citus.two_phase;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.citus_commit_in_two_phases() IS
'makes Citus commit the current transaction in two phases, and returns whether it did';
CREATE FUNCTION outbox.citus_refuse(target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM outbox.citus_tables() t WHERE t.relid = target) THEN
        RAISE feature_not_supported USING MESSAGE = format('table %s is managed by Citus', target),
            DETAIL = 'Such a table cannot be captured, backfilled, guarded or adopted, because its rows are in shards.',
            HINT = 'Call outbox.enqueue() in the transaction that writes the table.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.citus_refuse(regclass) IS 'fails if Citus manages the table';
CREATE FUNCTION outbox.citus_findings(OUT reason text, OUT detail text, OUT remedy text)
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
               format('Run SET citus.enable_unsafe_triggers = on, and call outbox.un%s(). '
                      'Enqueue in the transactions that write the table.', r.kind)
        FROM (SELECT u.kind, u.target FROM outbox.rules u UNION ALL SELECT 'adopt', a."table" FROM outbox.adoptions a) r
        JOIN outbox.citus_tables() t ON t.relid = r.target AND NOT t.is_local;
END $$;
COMMENT ON FUNCTION outbox.citus_findings() IS 'what Citus endangers in this database, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{citus_tables, citus_refuse}'::name[]), '1.2.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{use_citus, citus_is_used, citus_commit_in_two_phases, citus_findings}'::name[]);

-- ---- sql/install/69-erase.sql

DO $$
BEGIN
    -- The update runs this again.
    ALTER TABLE outbox.log ALTER payload SET STATISTICS 0, ALTER headers SET STATISTICS 0;
    ALTER TABLE outbox.delivery ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.replay_job ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.subscription_failure ALTER last_error SET STATISTICS 0;
    ALTER TABLE outbox.parked_message ALTER message SET STATISTICS 0, ALTER last_error SET STATISTICS 0;
END $$;
CREATE TABLE outbox.erasures (
    aggregate_type text        NOT NULL,
    aggregate_id   text        NOT NULL,
    position       bigint      NOT NULL,
    erased_at      timestamptz NOT NULL,
    erased_by      name        NOT NULL,
    at_source      boolean     NOT NULL DEFAULT false,
    call           uuid        NOT NULL,
    source_cut     jsonb,
    PRIMARY KEY (aggregate_type, aggregate_id)
);
CREATE INDEX erasures_unsent ON outbox.erasures (erased_at) WHERE NOT at_source;
SELECT pg_catalog.pg_extension_config_dump('outbox.erasures', '');
COMMENT ON TABLE outbox.erasures IS
'one row for each aggregate that outbox.erase() was called for. No replay and no repair sends its earlier events';
COMMENT ON COLUMN outbox.erasures.aggregate_type IS 'as given';
COMMENT ON COLUMN outbox.erasures.aggregate_id IS 'as given';
COMMENT ON COLUMN outbox.erasures.position IS 'the events up to this position are erased';
COMMENT ON COLUMN outbox.erasures.erased_at IS 'when the last call began';
COMMENT ON COLUMN outbox.erasures.erased_by IS 'who made that call';
COMMENT ON COLUMN outbox.erasures.at_source IS 'whether the source of the bridge has confirmed the erasure';
COMMENT ON COLUMN outbox.erasures.call IS 'the id by which the source knows the call';
COMMENT ON COLUMN outbox.erasures.source_cut IS 'how far the source is erased, by its own numbers and clock';
CREATE FUNCTION outbox.erased_from(source text)
RETURNS TABLE (aggregate_type text, aggregate_id text, "position" bigint, unix_us bigint)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF source NOT IN ('log', 'verify') THEN
        RETURN QUERY
            SELECT e.aggregate_type, e.aggregate_id, CASE WHEN source = 'query' THEN 0 ELSE e.position END,
                   least(greatest(extract(epoch FROM e.erased_at) * 1000000, -9e18), 9e18)::bigint
            FROM outbox.erasures e;
    ELSIF EXISTS (SELECT FROM outbox.erasures) THEN
        -- The worker keeps the rows in memory, so it gets none that are older than the log.
        LOCK TABLE outbox.log IN ACCESS SHARE MODE;
        RETURN QUERY
            SELECT e.aggregate_type, e.aggregate_id, e.position, -9e18::bigint
            FROM outbox.erasures e WHERE e.position >= (SELECT min(l.position) FROM outbox.log l);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.erased_from(text) IS
'for a replay from this kind of source: the position and the time up to which it leaves an aggregate''s events out';
CREATE FUNCTION outbox.erase_events(step jsonb)
RETURNS TABLE ("position" bigint, event_id uuid, aggregate_type text, aggregate_id text, event_type text, subject text,
               created_at timestamptz, has_data boolean, is_open boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    keys bigint[];
BEGIN
    -- The snapshot must be taken after the locks, or it could miss an event that retention carries over.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    keys := outbox.aggregate_keys(step->>'type', step->>'id');
    RETURN QUERY
        SELECT l.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, l.subject, l.created_at,
               l.refusal IS DISTINCT FROM 'erased',
               coalesce(d.state NOT IN ('d', 'x'), outbox.settled_at(l.position) IS NULL)
        FROM outbox.log l LEFT JOIN LATERAL (SELECT * FROM outbox.delivery d WHERE d.position = l.position LIMIT 1) d
            ON true
        WHERE l.agg_key = ANY (keys) AND l.aggregate_type = step->>'type' AND l.aggregate_id = step->>'id'
          AND l.position <= (step->>'position')::bigint;
END $$;
COMMENT ON FUNCTION outbox.erase_events(jsonb) IS 'part of outbox.erase(): the events of the log that it concerns';
CREATE FUNCTION outbox.percent_encoded(value text, is_token boolean) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(CASE WHEN b NOT BETWEEN 33 AND 126 THEN code
                           WHEN chr(b) COLLATE "C" ~ CASE WHEN $2 THEN '[^A-Za-z0-9_-]' ELSE '["%]' END THEN code
                           ELSE chr(b) END, '' ORDER BY i)
    FROM convert_to($1, 'UTF8') bytes, generate_series(0, length(bytes) - 1) i, get_byte(bytes, i) b,
         concat('%', upper(lpad(to_hex(b), 2, '0'))) code
$$;
COMMENT ON FUNCTION outbox.percent_encoded(text, boolean) IS
'encodes a text as a token of a subject, or else as the value of a ce- header';
CREATE FUNCTION outbox.erase_subjects(step jsonb) RETURNS TABLE (pattern text, is_own boolean)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH templates AS (
        SELECT t.aggregate_type, t.stream, regexp_replace(t.template, '[{]event_path[}].*', '>') AS template
        FROM (SELECT r.aggregate_type, r.stream, r.subject_template FROM outbox.routing r
              UNION ALL SELECT NULL, current_setting('outbox.stream'), current_setting('outbox.subject_template'))
            t (aggregate_type, stream, template)
    ), naming AS (
        SELECT * FROM templates t
        WHERE t.template ~ '[{]aggregate_id[}]'
          AND (t.template ~ '[{]aggregate_type[}]'
               OR t.aggregate_type IS NOT NULL AND (SELECT count(*) FROM templates o WHERE o.stream = t.stream) = 1)
    )
    SELECT DISTINCT regexp_replace(p.template, '[^.]*[{][^.]*', '*', 'g'), p.is_own FROM (
        SELECT n.template, false FROM naming n
        UNION ALL
        SELECT replace(replace(n.template, '{aggregate_type}', outbox.percent_encoded($1->>'type', true)),
                       '{aggregate_id}', outbox.percent_encoded($1->>'id', true)), true
        FROM naming n WHERE n.template ~ '[{]aggregate_type[}]' OR n.aggregate_type = $1->>'type') p (template, is_own)
$$;
COMMENT ON FUNCTION outbox.erase_subjects(jsonb) IS
'part of outbox.erase(): the subjects that name any aggregate, and those that name its own';
CREATE FUNCTION outbox.id_was_made_here(event_id uuid, "position" bigint) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM unnest(outbox.positions_in($1)) p, (VALUES ((1::bigint << 46) - 1)) m (mask)
        WHERE p <> 0 AND CASE WHEN $2 <> 0 THEN p = $2 & mask ELSE EXISTS (
            SELECT FROM outbox.purges g, LATERAL (VALUES (g.first_position & mask, g.last_position & mask)) r (lo, hi)
            WHERE least((p - lo) & mask, (hi - p) & mask) < 1 << 28 AND (p - lo) & mask <= (hi - lo) & mask) END)
$$;
COMMENT ON FUNCTION outbox.id_was_made_here(uuid, bigint) IS
'whether this database has generated the id of an event that the log no longer has; a position of 0 is unknown';
CREATE FUNCTION outbox.erase_proof(
    step jsonb, event_id uuid, "position" bigint, stored_at timestamptz, has_source boolean, has_batch boolean,
    has_attributes boolean, has_subject boolean)
RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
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
        RETURN NOT e.id_given OR has_batch OR position <> 0 AND has_source OR has_subject
            AND extract(epoch FROM stored_at) BETWEEN extract(epoch FROM coalesce(e.settled_at, e.created_at)) - 120
                AND extract(epoch FROM greatest(coalesce(e.settled_at, clock_timestamp()), e.not_before)) + 60;
    END IF;
    -- Copies of one template have the same key, so another source outweighs the id.
    -- The default source is only the database's name. An id of our form that we have not made may be a namesake's.
    RETURN has_batch
        OR (has_source OR position = 0 OR NOT has_attributes) AND outbox.id_was_made_here(event_id, position)
        OR has_source AND NOT EXISTS (SELECT FROM outbox.log l WHERE l.position = position)
           AND (substr(event_id::text, 15, 1) <> '7' OR current_setting('outbox.cloudevents_source') <> ''
                OR EXISTS (SELECT FROM outbox.bridge_source));
END $$;
COMMENT ON FUNCTION outbox.erase_proof IS
'part of outbox.erase(), for a message with the aggregate''s name or the id of one of its events:
true if it is proven to be one of those events, null if it is another event, and otherwise false';
CREATE FUNCTION outbox.erase_plan(step jsonb, OUT type text, OUT id text, OUT removed_until text, OUT ids bytea)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT $1->>'type', $1->>'id', $1->>'removed_until',
           coalesce(string_agg(uuid_send(e.event_id), '' ORDER BY e.event_id), '')
    FROM outbox.erase_events($1) e
$$;
COMMENT ON FUNCTION outbox.erase_plan(jsonb) IS 'part of outbox.erase(): what its scan of a stream looks for';
CREATE FUNCTION outbox.subject_hash(subject text) RETURNS numeric
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bytes bytea := convert_to(subject, 'UTF8');
    hash numeric := 14695981039346656037;
BEGIN
    FOR i IN 0..length(bytes) - 1 LOOP
        hash := hash - hash % 256 + ((hash % 256)::integer # get_byte(bytes, i));
        hash := hash * 1099511628211 % 18446744073709551616;
    END LOOP;
    RETURN hash;
END $$;
COMMENT ON FUNCTION outbox.subject_hash(text) IS 'the hash by which a scan of a stream gives a message''s subject';
CREATE FUNCTION outbox.erase_judge(step jsonb, stream text, messages jsonb)
RETURNS TABLE (sequence bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH judged AS MATERIALIZED (
        SELECT m.sequence, outbox.erase_proof($1, m.event_id, m.position, to_timestamp(m.stored_us / 1e6), m.has_source,
                                              m.has_batch, m.has_attributes, m.waits OR EXISTS (
            SELECT FROM outbox.log l WHERE l.event_id = m.event_id AND CASE WHEN l.id_given THEN m.subject =
                outbox.subject_hash(outbox.subject_of(l.aggregate_type, l.aggregate_id, l.event_type, l.subject)) END
            OFFSET 0)) AS is_proven
        FROM jsonb_to_recordset($3) m (sequence bigint, event_id uuid, position bigint, stored_us bigint,
            subject numeric, has_source boolean, has_batch boolean, has_attributes boolean, waits boolean)
    ), failures AS (
        -- A handler's error may quote the message, and only the stream knows which message has a sequence.
        UPDATE outbox.subscription_failure f SET last_error = 'erased' FROM outbox.subscription s, judged j
        WHERE s.id = f.subscription AND s.stream = $2 COLLATE "C" AND f.stream_sequence = j.sequence AND j.is_proven
          AND NOT $1 @> '{"dry_run": true}'
    )
    SELECT * FROM judged j WHERE j.is_proven IS NOT NULL
$$;
COMMENT ON FUNCTION outbox.erase_judge IS 'part of outbox.erase(): says which messages of a stream are to be deleted';
CREATE FUNCTION outbox.erase_parked(step jsonb) RETURNS TABLE (subscription integer, id bigint, is_proven boolean)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.subscription, p.id, outbox.erase_proof(
        $1, m.event_id, coalesce(substring(m.headers->>'ce-sequence' FROM '^0?([0-9]{1,18})$')::bigint, 0),
        m.published_at,
        coalesce(m.headers->>'ce-source' = (SELECT outbox.percent_encoded(coalesce(
            nullif(current_setting('outbox.cloudevents_source'), ''),
            '/outbox/' || outbox.percent_encoded(current_database(), true)), false)), false),
        EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id::text = m.headers->>'x-replay-batch-id'),
        m.aggregate_type IS NOT NULL,
        coalesce(m.subject = outbox.subject_of(e.aggregate_type, e.aggregate_id, e.event_type, e.subject), false))
    FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
    LEFT JOIN outbox.erase_events($1) e ON e.event_id = m.event_id
    WHERE CASE WHEN m.aggregate_type IS NOT NULL THEN m.aggregate_type = $1->>'type' AND m.aggregate_id = $1->>'id'
               ELSE e.event_id IS NOT NULL OR EXISTS (
                   SELECT FROM outbox.erase_subjects($1) s
                   WHERE s.is_own AND outbox.subject_matches(s.pattern, m.subject)) END
$$;
COMMENT ON FUNCTION outbox.erase_parked(jsonb) IS
'part of outbox.erase(): the messages that subscriptions have set aside, and that may be the aggregate''s';
CREATE FUNCTION outbox.erase_record(step jsonb) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.erasures AS e (aggregate_type, aggregate_id, position, erased_at, erased_by, call)
    VALUES ($1->>'type', $1->>'id', ($1->>'position')::bigint, ($1->>'at')::timestamptz, $1->>'by', ($1->>'call')::uuid)
    ON CONFLICT ON CONSTRAINT erasures_pkey DO UPDATE
    SET position = greatest(e.position, excluded.position), erased_at = greatest(e.erased_at, excluded.erased_at),
        erased_by = excluded.erased_by;
    INSERT INTO outbox.request (kind, agg_hash, position, reason, requested_by)
    SELECT 'x', outbox.aggregate_hash($1->>'type', $1->>'id'), e.position, 'erased', $1->>'by'
    FROM (SELECT o.position FROM outbox.erase_events($1) o WHERE o.is_open
          EXCEPT SELECT q.position FROM outbox.request q WHERE q.kind = 'x') e
    ORDER BY e.position;
    SELECT outbox.tell_relays(), outbox.tell_replayers();
$$;
COMMENT ON FUNCTION outbox.erase_record(jsonb) IS
'part of outbox.erase(): records it, and has the events discarded that are not yet published';
CREATE FUNCTION outbox.erase_data(step jsonb) RETURNS jsonb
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
    -- A worker keeps a message in memory between its attempts, and would park it in the end. So it is replaced.
    UPDATE outbox.subscription s SET revision = s.revision % 2147483647 + 1
    WHERE s.id IN (SELECT f.subscription FROM outbox.subscription_failure f WHERE f.last_error = 'erased');
    SELECT coalesce(sum(outbox.discard_messages(ARRAY[p.subscription], p.id, true)), 0) INTO parked
    FROM outbox.erase_parked(step) p WHERE p.is_proven;
    IF parked > 0 THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN jsonb_build_object('events', events, 'parked', parked);
END $$;
COMMENT ON FUNCTION outbox.erase_data(jsonb) IS
'part of outbox.erase(): removes payloads, headers and error texts from the tables, and counts them';
CREATE FUNCTION outbox.erase_step(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('synchronous_commit', replace(step->>'commit', 'off', 'local'), true);
    PERFORM outbox.erase_record(step);
    IF step ? 'data' THEN
        RETURN outbox.erase_data(step);
    END IF;
    -- CUT: until the source offers a better one, it is a time that its clock has shown before the call.
    -- An earlier call's cut still holds.
    UPDATE outbox.erasures e
    SET call = (step->>'call')::uuid, at_source = false, source_cut = jsonb_build_object('at', greatest(coalesce(
        (SELECT (b.progress->'cursor'->>'at')::timestamptz FROM outbox.bridge_source b),
        (SELECT r.cursor_at FROM outbox.removed_bridge r WHERE r.cursor_at IS NOT NULL ORDER BY r.removed_at DESC LIMIT 1),
        '-infinity'), (e.source_cut->>'at')::timestamptz))
    WHERE e.aggregate_type = step->>'type' AND e.aggregate_id = step->>'id';
    RETURN '{}';
END $$;
COMMENT ON FUNCTION outbox.erase_step(jsonb) IS 'part of outbox.erase(): one transaction of its worker';
CREATE FUNCTION outbox.erase_lock_key(aggregate_type text, aggregate_id text) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(ARRAY['outbox.erase', $1, $2]::text COLLATE "C", 0)
$$;
COMMENT ON FUNCTION outbox.erase_lock_key(text, text) IS
'the advisory lock that a call of outbox.erase() shares while it waits for the source';
CREATE FUNCTION outbox.erase_is_awaited(aggregate_type text, aggregate_id text) RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN pg_try_advisory_lock(k) THEN NOT pg_advisory_unlock(k) ELSE true END
    FROM outbox.erase_lock_key($1, $2) k
$$;
COMMENT ON FUNCTION outbox.erase_is_awaited(text, text) IS 'whether a call of outbox.erase() waits for the source';
CREATE FUNCTION outbox.bridge_erasures() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.erasures) THEN
        RETURN '{}';
    END IF;
    RETURN jsonb_build_object('erase', ARRAY(
        SELECT jsonb_build_object(
            'type', encode(convert_to(e.aggregate_type, 'UTF8'), 'hex'),
            'id', encode(convert_to(e.aggregate_id, 'UTF8'), 'hex'),
            'by', encode(convert_to(e.erased_by, 'UTF8'), 'hex'), 'call', e.call, 'at', e.erased_at,
            'cut', CASE WHEN e.source_cut ? 'n' OR NOT outbox.erase_is_awaited(e.aggregate_type, e.aggregate_id)
                        THEN e.source_cut END)
        FROM (SELECT * FROM outbox.erasures u WHERE NOT u.at_source ORDER BY u.erased_at LIMIT 100) e));
END $$;
COMMENT ON FUNCTION outbox.bridge_erasures() IS
'for the bridge''s worker: the erasures that the source has not confirmed';
CREATE FUNCTION outbox.bridge_erased(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    e record;
BEGIN
    UPDATE outbox.erasures r SET at_source = false WHERE r.at_source AND answer ? 'erase_again';
    FOR e IN
        -- convert_from() gives the collation "C", with which the primary key is of no use.
        SELECT convert_from(decode(x.type, 'hex'), 'UTF8') COLLATE "default" AS type,
               convert_from(decode(x.id, 'hex'), 'UTF8') COLLATE "default" AS id,
               convert_from(decode(x.by, 'hex'), 'UTF8') AS by, x.at, x.call, x.cut, x.is_offer,
               coalesce(pg_sequence_last_value('outbox.position'), 0) AS position
        FROM jsonb_to_recordset(answer->'erasures')
            x (type text, id text, by text, at timestamptz, call uuid, cut jsonb, is_offer boolean)
    LOOP
        IF e.is_offer THEN
            -- CUT: if the caller still waits, the source has made its offer during the call. The erasure includes
            -- the events that have arrived meanwhile. No more arrive until the source has confirmed it.
            CONTINUE WHEN NOT outbox.erase_is_awaited(e.type, e.id);
            PERFORM outbox.erase_record(to_jsonb(e));
            e.cut := e.cut || jsonb_build_object('arrived', clock_timestamp());
        ELSIF NOT EXISTS (SELECT FROM outbox.erasures r
                          WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.erased_at >= e.at) THEN
            e.position := least(e.position, (SELECT min(v.position) - 1 FROM outbox.erase_events(to_jsonb(e)) v
                                             WHERE v.created_at > greatest(e.at, (e.cut->>'arrived')::timestamptz)));
            PERFORM outbox.erase_record(to_jsonb(e));
            UPDATE outbox.erasures r SET at_source = false, call = e.call
            WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.at_source;
        END IF;
        -- The answer to one call does not confirm another.
        UPDATE outbox.erasures r SET at_source = e.is_offer IS NULL, source_cut = e.cut
        WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.call = e.call AND NOT r.at_source
        RETURNING r.position INTO e.position;
        -- A caller removes the data itself, and counts the events.
        IF FOUND AND NOT outbox.erase_is_awaited(e.type, e.id)
            AND EXISTS (SELECT FROM outbox.erase_events(to_jsonb(e)) v WHERE v.has_data) THEN
            PERFORM outbox.erase_data(to_jsonb(e));
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_erased(jsonb) IS 'for the bridge''s worker: takes the erasures of a source''s answer';
CREATE FUNCTION outbox.erase_in_worker(step text, stream text) RETURNS text
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_erase_in_worker'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'erase_in_worker' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.erase_in_worker(text, text) IS
'part of outbox.erase(): has a replay worker run outbox.erase_step(), or erase in a stream, and returns its result';
CREATE FUNCTION outbox.erase_commit(step jsonb) RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR try IN 1..4 LOOP
        BEGIN
            RETURN outbox.erase_in_worker(step::text, '');
        EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
            NULL;
        END;
    END LOOP;
    RETURN outbox.erase_in_worker(step::text, '');
END $$;
COMMENT ON FUNCTION outbox.erase_commit(jsonb) IS 'part of outbox.erase(): commits outbox.erase_step()';
CREATE FUNCTION outbox.log_writers() RETURNS TABLE (transaction text, pid integer)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT l.virtualtransaction, l.pid
    FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
    WHERE l.mode = 'RowExclusiveLock'
      AND l.relation IN (SELECT i.inhrelid FROM pg_inherits i WHERE i.inhparent = 'outbox.log'::regclass)
$$;
COMMENT ON FUNCTION outbox.log_writers() IS 'the open and prepared transactions that may have enqueued';
CREATE FUNCTION outbox.erase_wait(query text, step jsonb, patience interval) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    waiting bigint;
    lowest bigint;
    until timestamptz;
BEGIN
    LOOP
        EXECUTE query INTO waiting USING step;
        IF lowest IS NULL OR waiting < lowest THEN
            lowest := waiting;
            until := clock_timestamp() + patience;
        END IF;
        EXIT WHEN coalesce(waiting, 0) = 0 OR (clock_timestamp() < until) IS NOT TRUE;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RETURN waiting;
END $$;
COMMENT ON FUNCTION outbox.erase_wait IS 'part of outbox.erase(): waits for others, and returns how many are left';
CREATE FUNCTION outbox.check_erase(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF num_nulls(aggregate_type, aggregate_id, dry_run) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the arguments of outbox.erase() must not be null';
    ELSIF octet_length(aggregate_type) NOT BETWEEN 1 AND 255 OR octet_length(aggregate_id) NOT BETWEEN 1 AND 512 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no aggregate can have this name',
            DETAIL = 'A type has 1 to 255 bytes, and an id has 1 to 512.';
    ELSIF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE feature_not_supported USING MESSAGE = 'outbox.erase() needs isolation level READ COMMITTED',
            DETAIL = 'An older snapshot would hide what its worker does.',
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
            DETAIL = 'Its worker cannot see those events.', HINT = 'Call it in a transaction of its own.';
    END IF;
    -- Every later replay converts the record's names, so that must be possible.
    PERFORM convert_to(aggregate_type, 'UTF8'), convert_to(aggregate_id, 'UTF8');
END $$;
COMMENT ON FUNCTION outbox.check_erase IS 'part of outbox.erase(): refuses invalid arguments and transactions';
CREATE FUNCTION outbox.erase_stream(step jsonb, stream text, OUT erased bigint, OUT remaining bigint, OUT detail text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r record;
BEGIN
    SELECT n[1] AS found, n[2] AS deleted, n[3] AS unproven, n[4] AS unnamed, n[5] = 1 AS is_read,
           n[6] = 1 AS is_absent, n[7] = 1 AS consumes, split_part(result, chr(10), 2) AS error
    INTO r FROM outbox.erase_in_worker(step::text, stream) result,
                CAST(string_to_array(split_part(result, chr(10), 1), ' ') AS bigint[]) n;
    erased := CASE WHEN step @> '{"dry_run": true}' THEN r.found ELSE r.deleted END;
    remaining := CASE WHEN r.is_absent OR r.is_read AND r.unnamed = 0 THEN r.found - erased + r.unproven END;
    detail := nullif(concat_ws('; ',
        CASE WHEN r.is_absent THEN 'the stream does not exist'
             WHEN r.consumes THEN 'it was not read, because it has interest or work-queue retention'
             WHEN NOT r.is_read OR erased < r.found THEN r.error END,
        'messages that were left, because nothing proves them to be this database''s: ' || nullif(r.unproven, 0),
        'messages that name no aggregate, and may be older than the log: ' || nullif(r.unnamed, 0)), '');
END $$;
COMMENT ON FUNCTION outbox.erase_stream IS 'part of outbox.erase(): deletes the messages of one stream';
CREATE FUNCTION outbox.erase_streams(step jsonb) RETURNS SETOF text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT s FROM (
        SELECT current_setting('outbox.stream')
        UNION SELECT p.stream FROM outbox.route_partitions p
        UNION SELECT m.stream FROM outbox.stream_mark m
        UNION SELECT outbox.stream_of(e.position) FROM outbox.erase_events($1) e
        UNION SELECT j.target_stream FROM outbox.replay_job j WHERE j.target_url IS NULL) streams (s)
    WHERE s <> '' ORDER BY s COLLATE "C"
$$;
COMMENT ON FUNCTION outbox.erase_streams(jsonb) IS 'part of outbox.erase(): the streams that this database knows of';
CREATE FUNCTION outbox.erase_elsewhere(step jsonb) RETURNS TABLE (place text, detail text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT k.place, concat('what was written before or during the call is not changed',
                           '; it has positions ' || min(a.first_position) || ' to ' || max(a.last_position))
    FROM (VALUES ('f', 'archive files', 'outbox.archive_directory'), ('u', 'ClickHouse', 'outbox.archive_url'))
        k (kind, place, setting)
    LEFT JOIN outbox.archives a ON a.kind::text = k.kind AND a.events > 0
    WHERE a.id IS NOT NULL OR current_setting(k.setting) <> '' GROUP BY k.place
    UNION ALL
    SELECT 'other NATS servers', 'replays that had a target_url, see outbox.replays: ' || count(*)
    FROM outbox.replay_job j
    WHERE j.target_url IS NOT NULL AND (j.aggregate_type <> $1->>'type' OR j.aggregate_id <> $1->>'id') IS NOT TRUE
    HAVING count(*) > 0
    UNION ALL
    SELECT 'other brokers', 'events that no known stream has acknowledged, as with an outside relay: ' || count(*)
    FROM outbox.erase_events($1) e
    WHERE outbox.settled_at(e.position) IS NOT NULL AND outbox.stream_of(e.position) IS NULL
    HAVING count(*) > 0
    ORDER BY 1
$$;
COMMENT ON FUNCTION outbox.erase_elsewhere(jsonb) IS 'part of outbox.erase(): the places that it cannot change';
CREATE FUNCTION outbox.erase_stop_senders(INOUT step jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replays bigint;
BEGIN
    step := step || jsonb_build_object('writers', ARRAY(SELECT w.transaction FROM outbox.log_writers() w));
    step := step - 'writers' || jsonb_build_object('open', outbox.erase_wait(
        'SELECT count(*) FROM outbox.log_writers() w WHERE $1->''writers'' ? w.transaction', step, '5 s'));
    BEGIN
        PERFORM pg_advisory_xact_lock_shared(outbox.erase_lock_key(step->>'type', step->>'id'));
        PERFORM outbox.erase_commit(step);
        -- A quiet bridge makes a new request every 10 seconds.
        IF EXISTS (SELECT FROM outbox.bridge_source) THEN
            step := step || jsonb_build_object('at_source', 0 = outbox.erase_wait(
                'SELECT count(*) FROM outbox.erasures e
                 WHERE e.aggregate_type = $1->>''type'' AND e.aggregate_id = $1->>''id'' AND NOT e.at_source',
                step, '30 s'));
        END IF;
        RAISE SQLSTATE 'OBXUL';
    EXCEPTION WHEN SQLSTATE 'OBXUL' THEN
        NULL;  -- The rollback releases the lock, as that of a cancel does.
    END;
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
COMMENT ON FUNCTION outbox.erase_stop_senders(jsonb) IS
'part of outbox.erase(): records it, and waits for open transactions, the source, the relays and the replays';
CREATE FUNCTION outbox.erase_start(aggregate_type text, aggregate_id text, dry_run boolean) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
        'type', $1, 'id', $2, 'dry_run', $3, 'by', session_user, 'at', clock_timestamp(),
        'call', gen_random_uuid(), 'commit', current_setting('synchronous_commit'),
        'position', greatest(pg_sequence_last_value('outbox.position'), (SELECT max(l.position) FROM outbox.log l), 0),
        -- A database that was promoted or restored may have forgotten events, and does not know when. A sidecar may
        -- have had a predecessor.
        'removed_until', (SELECT coalesce(max(least(greatest(extract(epoch FROM t) * 1e6 + 6e7, 1), 9e18)), 0)::bigint
                          FROM (SELECT coalesce(g.newest, g.at) FROM outbox.purges g WHERE g.events > 0
                                UNION ALL SELECT r.at FROM outbox.resets r
                                UNION ALL SELECT b.removed_at FROM outbox.removed_bridge b
                                -- The copies from such a replay may never have been in the log.
                                UNION ALL SELECT 'epoch' FROM outbox.replay_job j
                                          WHERE j.source NOT IN ('log', 'verify')
                                UNION ALL SELECT clock_timestamp() WHERE outbox.current_origin() <> 1
                                          OR EXISTS (SELECT FROM outbox.bridge_source)) removals (t)))
$$;
COMMENT ON FUNCTION outbox.erase_start IS 'part of outbox.erase(): describes the call to its other parts';
CREATE FUNCTION outbox.erase(aggregate_type text, aggregate_id text, dry_run boolean DEFAULT false)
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
BEGIN
    PERFORM outbox.check_erase(aggregate_type, aggregate_id, dry_run);
    -- Retention removes no range until the transaction ends.
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    step := outbox.erase_start(aggregate_type, aggregate_id, dry_run);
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
    RETURN QUERY SELECT 'stream ' || s, r.* FROM outbox.erase_streams(step) s, outbox.erase_stream(step, s) r;
    -- A subscription may have parked a message before that left its stream.
    IF NOT dry_run THEN
        late := outbox.erase_commit(step);
    END IF;
    unproven := (SELECT count(*) FROM outbox.erase_parked(step) p WHERE NOT p.is_proven OR p.is_proven AND NOT dry_run);
    -- A bare message that has outlived its event may be anybody's.
    IF EXISTS (SELECT FROM outbox.parked_message p CROSS JOIN LATERAL (SELECT (p.message).*) m
               WHERE m.aggregate_type IS NULL AND m.stream IN (SELECT outbox.erase_streams(step))
                 AND outbox.position_of(m.event_id) IS NULL
                 AND NOT EXISTS (SELECT FROM outbox.erase_subjects(step) s
                                 WHERE outbox.subject_matches(s.pattern, m.subject))) THEN
        unproven := NULL;
    END IF;
    is_bridged := EXISTS (SELECT FROM outbox.bridge_source);
    RETURN QUERY
        SELECT r.place, r.erased, r.remaining, CASE WHEN r.remaining IS DISTINCT FROM 0 THEN r.detail END FROM (VALUES
            ('log', true, (done->'events')::bigint + (late->'events')::bigint,
             (SELECT count(*) FROM outbox.erase_events(step) e WHERE e.has_data AND NOT dry_run),
             'they were committed during the call' || again),
            ('unpublished events', true,
             CASE WHEN dry_run THEN before.open
                  ELSE (SELECT count(*) FROM outbox.delivery d
                        WHERE d.position = ANY (before.positions) AND d.state = 'x') END,
             coalesce((step->'unfinished')::bigint, 0),
             'no relay had discarded them when the streams were read, so one may still send them' || again),
            ('parked messages', true, (done->'parked')::bigint + (late->'parked')::bigint, unproven,
             'they name no aggregate, are not proven to be this database''s, or were just parked; '
             || 'see outbox.parked_messages'),
            ('open transactions', (step->'open')::bigint > 0 OR (late->'events')::bigint > 0, 0, NULL,
             'a transaction that had enqueued before the call did not end in time' || again),
            ('replays', (step->'replays')::bigint > 0, 0, NULL, 'a running replay has not answered' || again),
            ('source', is_bridged OR EXISTS (SELECT FROM outbox.removed_bridge), NULL,
             CASE WHEN step->'at_source' = 'true' THEN 0 END,
             CASE WHEN NOT is_bridged THEN 'the bridge is removed, so its source was not asked; see outbox.bridge()'
                  WHEN dry_run THEN 'a dry run does not ask the source'
                  ELSE 'it has not answered, so events that the bridge has not read may still be published' || again END)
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

The source of a bridge forgets the ids of erased events, so a request that is repeated there enqueues its payload again.

A dry run of outbox.replay() still counts erased events, unless its source is the log. A replay from a `query`
recognizes them by `created_at`, or else by `occurred_at`.

A message is proven to be this database''s in these cases:

- The log has its event, and outbox.verify() would count it as a copy.
- This database has replayed it, or has generated its id and the message has no header with another `ce-source`.
- It has this database''s `ce-source`. If its id is a version 7 UUID, the database must have a bridge or the
  setting outbox.cloudevents_source.

If the log no longer has the event, the message must name the aggregate in its `ce-` headers, or in a subject of
a current template. A template without {aggregate_type} counts only if no other type shares its stream';
INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('operator', 'EXECUTE', 'erase', '1.2.0'), ('monitor', 'SELECT', 'erasures', '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{erased_from, erase_events, erase_subjects, id_was_made_here, erase_proof, erase_plan,
    percent_encoded, subject_hash, erase_judge, erase_parked, erase_record, erase_data, erase_step, bridge_erasures,
    bridge_erased, erase_in_worker, erase_commit, log_writers, erase_wait, check_erase, erase_stream, erase_streams,
    erase_elsewhere, erase_stop_senders, erase_start, erase_lock_key, erase_is_awaited}'::name[]), '1.2.0';

-- ---- sql/install/69-handled-by.sql

CREATE INDEX parked_message_event ON outbox.parked_message (((message).event_id));
CREATE TABLE outbox.discarded_message (
    event_id     uuid,
    accepted_at  timestamptz,
    discarded_at timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    PRIMARY KEY (event_id, accepted_at)
);
COMMENT ON TABLE outbox.discarded_message IS 'the entries of the inbox whose messages were parked and then discarded';
SELECT pg_catalog.pg_extension_config_dump('outbox.discarded_message', '');
CREATE FUNCTION outbox.discard_messages(subscriptions integer[], id bigint, also_waiting boolean) RETURNS bigint
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH gone AS (
        DELETE FROM outbox.parked_message p
        WHERE p.subscription = ANY ($1) AND ($2 IS NULL OR p.id = $2) AND ($3 OR NOT p.waits)
        RETURNING p.subscription, (p.message).event_id
    ), noted AS (
        INSERT INTO outbox.discarded_message (event_id, accepted_at)
        SELECT i.event_id, i.accepted_at
        FROM gone g JOIN outbox.subscription s ON s.id = g.subscription,
             LATERAL (SELECT * FROM outbox.inbox i
                      WHERE i.consumer = outbox.inbox_of(s) AND i.event_id = g.event_id LIMIT 1) i
        ON CONFLICT DO NOTHING
    )
    SELECT count(*) FROM gone
$$;
COMMENT ON FUNCTION outbox.discard_messages IS
'part of outbox.discard_parked() and unsubscribe(): removes messages that were set aside, and returns their number';
CREATE FUNCTION outbox.handled_by(event_id uuid)
RETURNS TABLE (consumer text, state text, since timestamptz, parked_id bigint)
LANGUAGE sql STABLE STRICT SECURITY DEFINER ROWS 10 SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH set_aside AS (
        SELECT outbox.inbox_of(s) AS consumer, p.waits, p.id,
               CASE WHEN p.waits THEN p.taken_at ELSE p.parked_at END AS since
        FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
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
    SELECT a.consumer, CASE WHEN a.waits THEN 'waiting' ELSE 'parked' END, a.since,
           CASE WHEN NOT a.waits THEN a.id END
    FROM set_aside a
    ORDER BY since, consumer
$$;
COMMENT ON FUNCTION outbox.handled_by(uuid) IS
'returns a row for each consumer of this database that has an event, for as long as its inbox remembers it.

- `consumer` is the name in the inbox. A subscription''s name is the column `inbox` of outbox.subscriptions.
- `state` is accepted, parked, discarded after it was parked, or waiting if the subscription has set it aside for a retry.
- `since` is when that state began. An event that was accepted by a retry keeps the time when it was first set aside.
- `parked_id` is the `id` in outbox.parked_messages';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'handled_by', '1.2.0'), ('operator', 'EXECUTE', 'handled_by', '1.2.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{discarded_message, discard_messages}'::name[]);

-- ---- sql/update/69-statistics.sql

-- ANALYZE no longer replaces these samples, and no command removes them.
DELETE FROM pg_catalog.pg_statistic s USING pg_catalog.pg_attribute a, pg_catalog.pg_class c
WHERE a.attrelid = s.starelid AND a.attnum = s.staattnum AND a.attstattarget = 0
  AND c.oid = a.attrelid AND c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relkind = 'r';

-- ---- sql/install/70-reset.sql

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
                   inbox, inbox_version, parked_message, subscription_failure, subscription_loss}') THEN pg_relation_size(c.oid) > 0 END;
    IF emptied IS NOT NULL THEN
        EXECUTE 'TRUNCATE ' || emptied;
    END IF;
    INSERT INTO outbox.watermark (position) SELECT used WHERE used > 0;
    INSERT INTO outbox.resets DEFAULT VALUES;
    PERFORM outbox.tell_armed(), outbox.reset_stats();
END $$;
COMMENT ON FUNCTION outbox.reset() IS
'empties the outbox of a test database. It is refused unless outbox.allow_reset is on. See docs/testing.md.

- It removes all events, dead letters, pauses, replays, backfills, inbox entries and parked messages, and calls outbox.reset_stats().
- It keeps grants, routes, captures, guards, adoptions, subscriptions with their positions, archive files and the messages in NATS. The database stays armed or not armed.
- It waits for open transactions that have enqueued or have read events. New ones wait until it commits.
- Positions continue, and do not restart at 1.
- Afterwards, an event whose id the caller gave has the header `Nats-Msg-Id: <position>:<event_id>`, so that the stream does not drop a reused id as a duplicate. Its `ce-id` is unchanged';
DO $$
DECLARE
    target text;
BEGIN
    -- The update runs this again.
    FOREACH target IN ARRAY '{privileges, identity, id_key, clock_spans, capture_settings, guard_settings, inbox_consumer, subscription, subscription_position, routing, bridge_source}'::text[] LOOP
        -- The extension's own functions delete from outbox.identity, and they have this search_path.
        EXECUTE pg_catalog.format('CREATE OR REPLACE TRIGGER outbox_kept BEFORE TRUNCATE %s ON outbox.%I FOR EACH STATEMENT
            WHEN (pg_catalog.current_setting(''search_path'') OPERATOR(pg_catalog.<>) ''pg_catalog, pg_temp'') EXECUTE FUNCTION outbox.refuse_emptying()',
            CASE WHEN target IN ('privileges', 'identity') THEN 'OR DELETE' END, target);
        -- Clean-ups often set session_replication_role to get past foreign keys.
        EXECUTE pg_catalog.format('ALTER TABLE outbox.%I ENABLE ALWAYS TRIGGER outbox_kept', target);
    END LOOP;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{producer, operator}'::text[]), 'EXECUTE', 'reset', '1.1.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{resets, reset_begin, refuse_emptying, unused_id}'::name[]);

-- ---- sql/install/71-typed-ids.sql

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

-- ---- sql/install/89-duplicates.sql

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'duplicate_findings');

-- ---- sql/install/89-invalid-settings.sql

INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{invalid_settings, setting_findings}'::name[]);

-- ---- sql/install/89-workers.sql

CREATE FUNCTION outbox.launcher_runs() RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_launcher_runs'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'launcher_runs' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.launcher_runs() IS 'whether the launcher runs and does not hang';
CREATE FUNCTION outbox.awaited_locks(OUT kind text, OUT since timestamptz, OUT relation regclass, OUT transaction xid)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_awaited_locks'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'awaited_locks' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.awaited_locks() IS 'the locks for which workers of this database have exited';
CREATE FUNCTION outbox.lock_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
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
    END IF;
END $$;
COMMENT ON FUNCTION outbox.lock_findings() IS 'workers that stay away until a lock is available, for outbox.health()';
CREATE OR REPLACE FUNCTION outbox.worker_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY SELECT 'launcher_missing', NULL::text, NULL::text WHERE NOT outbox.launcher_runs();
        RETURN QUERY
            SELECT 'waits_for_worker', format('%s has waited for a background worker for %s; max_worker_processes is %s',
                                              w.kind, date_trunc('second', w.waited), current_setting('max_worker_processes')), NULL::text
            FROM outbox.worker_waits() w
            WHERE w.kind <> 'a replay' OR EXISTS (SELECT FROM outbox.replay_job j WHERE j.state IN ('queued', 'running'));
    END IF;
END $$;
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{worker_waits, worker_findings}'::name[]), '1.1.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{launcher_runs, awaited_locks, lock_findings}'::name[]), '1.2.0';

-- ---- sql/install/90-health.sql

CREATE OR REPLACE VIEW outbox.health_reasons AS
SELECT r.reason, r.verdict, r.meaning, r.remedy, r.section
FROM (VALUES
    ('library_not_preloaded', 'critical', 'Library not preloaded', 'events are kept, but not published',
     'Add "outbox" to shared_preload_libraries and restart the server.'),
    ('wrong_version', 'critical', 'Wrong version', 'the library and the extension have different versions',
     'Run ALTER EXTENSION outbox UPDATE, and restart the server if it still has the old library loaded.'),
    ('invalid_setting', 'critical', 'Invalid setting', 'an outbox.* setting is invalid, so some work waits',
     'Correct or remove the line, and reload the configuration. The server log says what is wrong with the value.'),
    ('standby', 'warning', 'Standby', 'this server publishes nothing', 'Connect to the primary.'),
    ('tables_locked', 'critical', 'Tables locked', 'a table of the extension is locked, so some checks could not run',
     'Find the holder with pg_locks and pg_blocking_pids(), and end its transaction.'),
    ('not_armed', 'warning', 'Not armed', 'this database is a copy, or was disarmed', 'When the original database has stopped publishing, call outbox.arm().'),
    ('launcher_missing', 'critical', 'Launcher not running', 'the launcher does not run or hangs, so no worker starts',
     'If the launcher does not return within seconds, see the server log.'),
    ('relay_missing', 'critical', 'No background worker free', 'this database has no relay',
     'If no relay starts within seconds, see the server log, and check that one of max_worker_processes is free.'),
    ('relays_off', 'warning', 'Relays off', 'outbox.workers is 0, and no outside relay claims events',
     'Start the outside relay, or set outbox.workers to 1 and reload.'),
    ('relays_missing', 'warning', 'No background worker free', 'fewer relays run than outbox.workers asks for',
     'See the server log. Each relay needs one of max_worker_processes.'),
    ('waits_for_worker', 'warning', 'No background worker free', 'a process waits for a background worker',
     'Raise max_worker_processes and restart the server; docs/workers.md says how many are needed.'),
    ('relay_starting', 'warning', 'Relay starts or hangs', 'a relay is starting', 'Wait. If this lasts, the relay is reading a large backlog.'),
    ('relay_frozen', 'critical', 'Relay starts or hangs', 'a relay hangs, and its lease has expired',
     'Another relay takes over. If the process remains, see what it waits for in pg_stat_activity, or end it with pg_terminate_backend().'),
    ('relay_waits_for_lock', 'critical', 'Tables locked', 'a relay waits for a table lock',
     'End the transaction that holds the lock, or end its process with pg_terminate_backend().'),
    ('worker_waits_for_lock', 'warning', 'Tables locked', 'retention, a replay or a subscription waits for a lock',
     'End the transaction that holds the lock, or end its process with pg_terminate_backend().'),
    ('not_connected', 'critical', 'NATS unreachable', 'a relay has no connection to NATS',
     'Check that NATS runs at outbox.nats_url and accepts the login. The relay keeps trying.'),
    ('stream_trouble', 'critical', 'Stream unavailable', 'a stream cannot be used',
     'Check that the stream outbox.stream exists, takes the subjects and has room, and that the user may publish to it.'),
    ('stream_lost_events', 'critical', 'Stream lost events', 'a stream was recreated, has reverted, or is gone and out of use',
     'SELECT * FROM outbox.verify(repair => true);'),
    ('circuit_open', 'critical', 'No acknowledgements', 'NATS acknowledges nothing',
     'Check that JetStream has free storage and a leader, and that the account is within its limits.'),
    ('storage_nearly_full', 'warning', 'Storage nearly full', 'an account or a stream has used 80 % of its storage',
     'Give the account''s streams a max_age or max_bytes, remove messages, or raise the limit.'),
    ('backlog_late', 'warning', 'Events are late', 'an event has waited longer than outbox.lag_warning',
     'Look for another reason in this list. If there is none, the relay is slower than the producers: see docs/performance.md.'),
    ('paused', 'warning', 'Paused', 'outbox.pause() is in effect', 'SELECT outbox.resume();'),
    ('aggregates_blocked', 'critical', 'Aggregate blocked', 'aggregates wait for a failed event',
     'See outbox.blocked_aggregates. Repair the cause and call outbox.redrive(), or give the event up with outbox.discard().'),
    ('events_retried', 'warning', 'Events are retried', 'failed events wait for another attempt',
     'See outbox.blocked_aggregates. If the error lasts, check the stream or the permission that it names.'),
    ('events_unacknowledged', 'warning', 'Events without acknowledgement', 'relays have skipped events without an acknowledgement',
     'No action is needed: a relay sends these events. They may arrive after later events of their aggregates.'),
    ('sequence_altered', 'critical', 'Sequence altered', 'the sequence outbox.position was altered, so enqueueing may fail',
     'ALTER SEQUENCE outbox.position INCREMENT 1 CACHE 1 NO CYCLE;'),
    ('dead_letters', 'warning', 'Dead letter', 'events have become dead letters',
     'See outbox.dead_letters. Send them again with outbox.redrive(), or give them up with outbox.discard().'),
    ('events_deduplicated', 'warning', 'Event id used before', 'the stream recently dropped a new event as a duplicate',
     'Give each event its own event_id, and enqueue the missing events again. outbox.reset_stats() ends this warning.'),
    ('max_pending_reached', 'critical', 'Too many pending events', 'enqueueing fails because outbox.max_pending is reached',
     'Repair what holds up publishing, or raise outbox.max_pending.'),
    ('enqueue_refused', 'critical', 'Log with triggers', 'enqueueing fails because the log has triggers or row-level security',
     'Remove the triggers and row-level security from the log.'),
    ('citus_not_atomic', 'critical', 'Citus', 'a crash can lose the events of distributed writes',
     'As a superuser on the coordinator, call outbox.use_citus().'),
    ('transaction_open', 'warning', 'Long transaction', 'a transaction with events has been open for longer than outbox.lag_warning',
     'End that transaction. Others that enqueue for the same aggregates wait for it.'),
    ('snapshot_held', 'warning', 'Long transaction', 'a snapshot is older than 12 times outbox.lag_warning',
     'End the transaction that holds the snapshot.'),
    ('retention_held_up', 'warning', 'Old events stay', 'old events cannot be removed',
     'See outbox.ranges(). End the sessions that use the range, or resolve its dead letters and blocked aggregates.'),
    ('clock_jumped', 'warning', 'Clock jumped', 'the system''s clock was set within the last hour',
     'Check the system''s clock and its time source. The warning ends when the clock is set back, or after an hour.'),
    ('archive_failing', 'warning', 'Range not archived', 'old events cannot be archived',
     'Repair the archive that outbox.archive_directory or outbox.archive_url names. The cleaner tries again by itself; to try now, call outbox.purge().'),
    ('replay_stopped', 'warning', 'Replay stopped', 'a replay has stopped, or has no worker',
     'See the server log, and check that one of max_worker_processes is free. outbox.replay_cancel() ends the replay.'),
    ('capture_broken', 'critical', 'Captured table changed', 'a capture creates no events, or wrong ones', 'See outbox.lint().'),
    ('guard_broken', 'warning', 'Captured table changed', 'a guard no longer checks its table', 'See outbox.lint().'),
    ('adoption_disabled', 'critical', 'Adoption disabled', 'an adopted table''s rows are not forwarded', 'ALTER TABLE ... ENABLE TRIGGER outbox_adopted;'),
    ('subscription_stopped', 'critical', 'Consumer not connected', 'a subscription has no worker or no connection, or it hangs',
     'If the subscription does not recover, see the server log, and check that one of max_worker_processes is free.'),
    ('subscription_denied', 'warning', 'Consumer not connected', 'NATS denies a subscription a permission',
     'Permit the NATS user to publish to that subject. The warning ends when the next message is acknowledged.'),
    ('subscription_paused', 'warning', 'Paused', 'a subscription is paused', 'SELECT outbox.resume_subscription(...);'),
    ('subscription_failing', 'warning', 'Handler fails', 'a handler fails, and is retried',
     'Repair the handler, which is called again automatically. Its role sees the whole error in outbox.subscriptions.'),
    ('subscription_late', 'warning', 'Subscription is late', 'a message is unhandled after outbox.lag_warning',
     'Look for another reason in this list. If there is none, check that the consumer is not paused in NATS, '
     'and make the handler faster.'),
    ('messages_missed', 'critical', 'Messages missed', 'a stream removed messages before a subscription handled them',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_in_doubt', 'warning', 'Messages missed', 'a subscription may have missed messages',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_parked', 'warning', 'Message parked', 'a subscription has parked messages',
     'See outbox.parked_messages. Retry them with outbox.retry_parked(), or remove them with outbox.discard_parked().'),
    ('source_unreachable', 'critical', 'Source unreachable', 'the bridge cannot read its source',
     'Check the source, its kit and the connection string in outbox.bridge_status. The bridge keeps trying.'),
    ('source_trimmed', 'critical', 'Source trimmed', 'the source removed events that this sidecar has not read',
     'Check that the stream has these events, then call outbox.forget_bridge_alarm().'),
    ('source_rewound', 'warning', 'Source rewound', 'published events may no longer exist on the source',
     'Compare the consumers'' data with the source, then call outbox.forget_bridge_alarm().'),
    ('source_late', 'warning', 'Source is late', 'reading or trimming the source is behind',
     'Look for another reason in this list, and for a long transaction on the source.')
) r(reason, verdict, section, meaning, remedy);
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
            AND NOT (s.state = 'not running' AND locked_out)
            AND NOT (s.state IN ('not connected', 'stream unavailable', 'broker unavailable') AND s.stream = ANY (named))
        UNION ALL
        SELECT 'relay_frozen', format('relay %s (process %s, %s): its lease has expired, but no other relay can take over while its transaction is open', s.relay, s.pid, s.server),
               format('SELECT pg_terminate_backend(%s);', s.pid)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state = 'lease expired' AND s.slots > 0
        UNION ALL
        SELECT 'relays_missing', format('only %s of %s relays are running', count(*), workers), NULL
        FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) BETWEEN 1 AND workers - 1
        UNION ALL
        SELECT 'backlog_late', format('relay %s: an event has been waiting since %s', c.relay, c.late_since), NULL
        FROM outbox.relay_counters() c WHERE c.pid IS NOT NULL AND c.late_since IS NOT NULL;
    RETURN QUERY SELECT * FROM outbox.lock_findings();
END $$;
CREATE OR REPLACE FUNCTION outbox.event_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
    overdue timestamptz := outbox.steady_time() - 1.5 * nullif(current_setting('outbox.retention'), '-1')::interval - interval '10 min';
BEGIN
    -- Of each only what there is costs more than a look.
    RETURN QUERY
        SELECT 'paused', format('publishing of %s was paused at %s by %s%s',
                      coalesce(nullif(concat_ws(' and ', 'aggregate type "' || p.aggregate_type || '"', 'subject "' || p.subject || '"'), ''), 'all events'),
                      p.paused_at, p.paused_by, ': ' || p.reason),
               format('SELECT outbox.resume(%s);', concat_ws(', ', 'aggregate_type => ' || quote_literal(p.aggregate_type), 'subject => ' || quote_literal(p.subject)))
        FROM (SELECT * FROM outbox.pauses LIMIT 100) p;
    IF most > 0 THEN
        RETURN QUERY
            SELECT 'max_pending_reached', format('%s events are pending, and outbox.max_pending is %s', sum(s.backlog), most), NULL::text
            FROM outbox.status() s WHERE s.database = current_database() HAVING sum(s.backlog) >= most;
    END IF;
    IF EXISTS (SELECT FROM outbox.ring WHERE NOT closed_at <@ (SELECT outbox.stamps_since(overdue))) THEN
        RETURN QUERY
            SELECT 'retention_held_up', format('the range that was closed at %s has not been removed: %s', r.closed_at,
                          coalesce(v.reason, t.trouble, 'nothing is seen to hold it up')),
                   CASE WHEN num_nonnulls(v.reason, t.trouble) = 0 THEN 'SELECT * FROM outbox.purge();' END
            FROM (SELECT * FROM outbox.ring WHERE closed_at IS NOT NULL ORDER BY generation LIMIT 1) r, outbox.retention_cutoffs() c,
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 10000) v,
                 outbox.range_trouble(r.child) t(trouble)
            WHERE NOT r.closed_at <@ outbox.stamps_since(overdue);
    END IF;
    IF EXISTS (SELECT FROM outbox.archive_troubles) THEN
        RETURN QUERY
            SELECT 'archive_failing', format('archiving of range %s has been failing since %s (attempts: %s): %s', t.range, t.since, t.failures, t.error), NULL::text
            FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range;
    END IF;
    RETURN QUERY
        SELECT 'replay_stopped', format('replay %s is %s; it has reached position %s, and was last updated at %s%s', j.batch_id, j.state, j.position_reached,
                                        coalesce(j.updated_at, j.requested_at),
                                        ': ' || outbox.without_source_text(j.last_error)),
               CASE j.state WHEN 'stopped' THEN format('Repair the cause, then run SELECT outbox.replay_resume(%1$L); to abandon the replay instead, run SELECT outbox.replay_cancel(%1$L);', j.batch_id) END
        FROM outbox.replay_job j
        WHERE j.source <> 'verify' -- Its caller gets the error.
          AND (j.state = 'stopped' OR j.state IN ('queued', 'running') AND (j.last_error IS NOT NULL OR greatest(j.requested_at, j.updated_at) < clock_timestamp() - interval '1 min'));
END $$;
CREATE OR REPLACE FUNCTION outbox.rule_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY SELECT 'enqueue_refused', l.object || ': ' || l.problem, l.remedy FROM outbox.lint_log() l;
    IF EXISTS (SELECT FROM outbox.rule_triggers) OR EXISTS (SELECT FROM outbox.rules) THEN
        RETURN QUERY
            SELECT CASE WHEN l.problem ~ '^triggers of guard|, which guard ' THEN 'guard_broken' ELSE 'capture_broken' END, l.object || ': ' || l.problem, l.remedy
            FROM outbox.lint_rules() l WHERE l.severity = 'error';
    END IF;
    RETURN QUERY
        SELECT 'adoption_disabled', format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('Run ALTER TABLE %s ENABLE TRIGGER outbox_adopted. To forward the missed rows, call outbox.unadopt(), then outbox.adopt() with those rows as backlog.', a."table")
        FROM outbox.adoptions a WHERE NOT a.enabled;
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
                           ELSE 'Check that NATS is reachable, that the stream exists, and that the NATS user may '
                                'create consumers on it. The subscription keeps trying.' END END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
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
                  FROM outbox.parked_message m WHERE m.due_at IS NOT NULL AND m.waits AND m.attempts > 0) f
            JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked', format('subscription %s/%s has parked messages: %s', s.stream, s.durable, count(*)), NULL
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
            WHERE NOT p.waits GROUP BY s.stream, s.durable;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.remedy_text(remedy text, section text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN $1 ~ ' See docs/failures[.]md, "[^"]*"[.]$' THEN $1
                ELSE $1 || CASE WHEN $1 ~ ';$' THEN ' --' ELSE '' END || format(' See docs/failures.md, "%s".', $2) END;
END;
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
            SELECT r.verdict, r.reason, f.detail, outbox.remedy_text(r.remedy, r.section)
            FROM outbox.setting_findings() f JOIN outbox.health_reasons r ON r.reason = f.reason ORDER BY f.detail;
    END IF;
    IF alone IS NOT NULL THEN
        RETURN QUERY SELECT r.verdict, r.reason, r.meaning, outbox.remedy_text(r.remedy, r.section) FROM outbox.health_reasons r WHERE r.reason = alone;
        RETURN;
    END IF;
    -- The sort reads all before it gives any: none is left behind by an error.
    RETURN QUERY
        SELECT r.verdict, r.reason, coalesce(f.detail, r.meaning), outbox.remedy_text(coalesce(f.remedy, r.remedy), r.section)
        FROM (SELECT 'wrong_version', format('the extension has version %s, but the loaded library has version %s', installed, library), NULL WHERE library <> installed
              UNION ALL SELECT * FROM outbox.relay_findings()
              UNION ALL SELECT * FROM outbox.worker_findings()
              UNION ALL SELECT * FROM outbox.setting_findings()
              UNION ALL SELECT * FROM outbox.event_findings()
              UNION ALL SELECT * FROM outbox.dump_findings()
              UNION ALL SELECT * FROM outbox.clock_findings()
              UNION ALL SELECT * FROM outbox.failure_findings()
              UNION ALL SELECT * FROM outbox.duplicate_findings()
              UNION ALL SELECT * FROM outbox.storage_findings()
              UNION ALL SELECT * FROM outbox.stream_loss_findings()
              UNION ALL SELECT * FROM outbox.audit_findings()
              UNION ALL SELECT * FROM outbox.loss_findings()
              UNION ALL SELECT * FROM outbox.partition_findings()
              UNION ALL SELECT * FROM outbox.citus_findings()
              UNION ALL SELECT * FROM outbox.rule_findings()
              UNION ALL SELECT * FROM outbox.bridge_findings()
              UNION ALL SELECT * FROM outbox.transaction_findings()) f(reason, detail, remedy)
        JOIN outbox.health_reasons r ON r.reason = f.reason
        ORDER BY r.verdict, r.reason, f.detail;
    IF NOT FOUND THEN
        RETURN QUERY SELECT 'ok', NULL::text, NULL::text, NULL::text;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
        SELECT r.verdict, r.reason, coalesce(f.detail, r.meaning), outbox.remedy_text(coalesce(f.remedy, r.remedy), r.section)
        FROM (SELECT 'tables_locked', NULL, NULL UNION ALL SELECT * FROM outbox.relay_findings()) f(reason, detail, remedy)
        JOIN outbox.health_reasons r ON r.reason = f.reason
        ORDER BY r.verdict, r.reason, f.detail;
END $$;
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'health'), ('monitor', 'EXECUTE', 'trouble'), ('monitor', 'SELECT', 'health_reasons');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{last_failure, lag_limit, remedy_text, event_findings, failure_findings, relay_findings, rule_findings, transaction_findings}'::name[]);

-- ---- sql/install/91-report.sql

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
    IF outbox.library_fits() THEN
        passed := passed || ARRAY(SELECT outbox.passed_positions(behind, max_rows));
    END IF;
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
CREATE OR REPLACE FUNCTION outbox.report_dead_letters(
    max_rows integer DEFAULT 50, of_type text DEFAULT NULL,
    OUT failed_at timestamptz, OUT aggregate_type text, OUT aggregate_id text, OUT event_type text, OUT attempts integer,
    OUT error_code integer, OUT state text, OUT last_error text, OUT event_id uuid, OUT created_at timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT d.failed_at, d.aggregate_type, d.aggregate_id, d.event_type, d.attempts, d.error_code, d.state, d.last_error, d.event_id, d.created_at
    FROM outbox.dead_letters d WHERE $2 IS NULL OR d.aggregate_type = $2
    ORDER BY d.failed_at DESC NULLS LAST, d.position DESC LIMIT $1;
END;
CREATE OR REPLACE FUNCTION outbox.report_blocked(
    max_rows integer DEFAULT 50, of_type text DEFAULT NULL,
    OUT since timestamptz, OUT aggregate_type text, OUT aggregate_id text, OUT depth bigint, OUT attempts integer, OUT next_attempt_at timestamptz,
    OUT reason text, OUT error_code integer, OUT last_error text, OUT head_event_id uuid)
RETURNS SETOF record LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT h.created_at, h.aggregate_type, h.aggregate_id,
           (SELECT count(*) FROM (SELECT FROM outbox.log s WHERE s.agg_key = ANY ((SELECT outbox.aggregate_keys(h.aggregate_type, h.aggregate_id, h.position))::bigint[])
                                    AND s.position > h.position LIMIT 10000) b),
           h.attempts, h.next_attempt_at, CASE h.state WHEN 'r' THEN 'retrying' WHEN 'b' THEN 'blocked' ELSE 'parked' END, h.last_code, h.last_error, h.event_id
    FROM (SELECT d.*, l.created_at, l.aggregate_type, l.aggregate_id, l.event_id
          FROM (SELECT DISTINCT ON (x.agg_hash) x.position, x.state, x.attempts, x.next_attempt_at, x.last_code, x.last_error
                FROM outbox.delivery x WHERE x.state IN ('r', 'b', 'p') ORDER BY x.agg_hash, x.position) d,
               -- A plain join becomes a merge with the log from its beginning: the planner doesn't know that these lie at its end.
               LATERAL (SELECT e.created_at, e.aggregate_type, e.aggregate_id, e.event_id FROM outbox.log e WHERE e.position = d.position LIMIT 1) l
          WHERE $2 IS NULL OR l.aggregate_type = $2
          ORDER BY d.position LIMIT $1) h
    WHERE (SELECT outbox.snapshot_is_complete())
    ORDER BY h.position;
END;
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE', unnest('{report_backlog, report_subjects, report_dead_letters, report_blocked}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{report_pending, report_subject}'::name[]);

-- ---- sql/install/92-report-html.sql

CREATE OR REPLACE FUNCTION outbox.html_health() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH h AS (SELECT * FROM outbox.health() WITH ORDINALITY t(verdict, reason, detail, remedy, i))
    SELECT format('<section id="health" class="verdict %1$s"><h2><span class="mark" aria-hidden="true"></span>%2$s</h2>%3$s</section>', v.verdict,
                  CASE v.verdict WHEN 'ok' THEN 'Events flow' WHEN 'warning' THEN 'Look at this'
                      ELSE CASE WHEN EXISTS (SELECT FROM h WHERE h.reason IN ('stream_lost_events', 'source_trimmed')) THEN 'Events may be lost' ELSE 'Events are stuck' END END,
                  coalesce((SELECT '<ul>' || string_agg(format('<li class="%1$s"><h3>%2$s <b class="pill %1$s">%1$s</b></h3><p>%3$s</p>%4$s</li>', r.verdict,
                                outbox.html_text(replace(r.reason, '_', ' ')), outbox.html_text(r.detail),
                                CASE WHEN r.remedy ~ '^SELECT ' THEN '<pre>' || outbox.html_text(r.remedy) || '</pre>'
                                     ELSE '<p class="remedy">' || outbox.html_text(r.remedy) || '</p>' END), '' ORDER BY r.i) || '</ul>'
                            FROM h r WHERE r.reason IS NOT NULL),
                           '<p>No relay, stream, aggregate or transaction is in the way of anything.</p>'))
    FROM (SELECT (array_agg(h.verdict ORDER BY h.i))[1] AS verdict FROM h) v;
END;
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_state', '1.1.0');
CREATE FUNCTION outbox.html_subscriptions() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    -- The view's last_error is left out, because this function's owner would see the data that it quotes.
    SELECT outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(s.stream), outbox.html_name(s.durable), outbox.html_state(s.state),
                          CASE WHEN s.lag IS NULL THEN 'unknown' WHEN s.lag = '0' THEN 'none'
                               ELSE outbox.html_duration(extract(epoch FROM s.lag)) END,
                          outbox.html_number(s.waiting), outbox.html_number(s.rate),
                          outbox.html_number(coalesce(p.count, 0))],
                    ARRAY[NULL, NULL, NULL, extract(epoch FROM s.lag), s.waiting, s.rate,
                          coalesce(p.count, 0)]::text[]), '' ORDER BY s.lag DESC, s.stream, s.durable)
         FROM outbox.subscriptions s
         LEFT JOIN (SELECT m.stream, m.durable, count(*) FROM outbox.parked_messages m GROUP BY 1, 2) p
              USING (stream, durable)),
        'This database has no subscriptions.')
    FROM (SELECT '{Stream,Consumer,State,#Lag,#Waiting,#Handled per second,#Parked}'::text[] AS l) x;
END;
COMMENT ON FUNCTION outbox.html_subscriptions() IS 'each subscription''s state, lag, rate and parked messages';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_subscriptions', '1.2.0');
CREATE FUNCTION outbox.html_source() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_section('source', 'Source', 'The database whose events this sidecar fetches.',
        outbox.html_table(x.l, outbox.html_row(x.l,
            ARRAY[outbox.html_state(b.state), outbox.html_time(b.last_contact_at),
                  outbox.html_duration(extract(epoch FROM b.lag)), outbox.html_number(b.events_read),
                  outbox.html_number(b.events_refused), outbox.html_error(b.last_error)], NULL::text[]), NULL))
    FROM outbox.bridge_status b, (SELECT '{State,@Last contact,#Lag,#Read,#Refused,Last error}'::text[] AS l) x;
END;
COMMENT ON FUNCTION outbox.html_source() IS 'the section on a sidecar''s source; null if there is none';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_source', '1.2.0');

-- ---- sql/install/93-report-page.sql

CREATE OR REPLACE FUNCTION outbox.html_header() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT '<header><h1>outbox <span>' || outbox.html_text(current_database()) || '</span></h1><p>' ||
        concat_ws(' &middot; ', outbox.html_time(clock_timestamp()) || ' ' || outbox.html_text(current_setting('TimeZone')),
                  'on ' || outbox.html_text(nullif(current_setting('cluster_name'), '')),
                  'PostgreSQL ' || outbox.html_text(current_setting('server_version')), 'outbox ' || outbox.html_text(outbox.library_version()),
                  'counters since ' || outbox.html_time(coalesce(outbox.stats_reset_at(), pg_postmaster_start_time()))) || '</p><nav>' ||
        (SELECT string_agg(format('<a href="#%s">%s</a>', id, name), '' ORDER BY i)
         FROM unnest('{flow,latency,backlog,dead-letters,blocked,relays,subscriptions,types,settings}'::text[],
                     '{Flow,Latency,Backlog,Dead letters,Blocked,Relays and broker,Subscriptions,Types,Settings}'::text[])
              WITH ORDINALITY n(id, name, i)) || '</nav></header>';
END;
CREATE OR REPLACE FUNCTION outbox.report_html() RETURNS text LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off SET lock_timeout = '10s'
BEGIN ATOMIC
    SELECT concat('<!DOCTYPE html><html lang="en"><head><meta charset="utf-8"><meta name="viewport" content="width=device-width,initial-scale=1">',
        '<meta http-equiv="Content-Security-Policy" content="default-src ''none''; style-src ''unsafe-inline''; script-src ''sha256-',
        encode(sha256(convert_to(outbox.html_script(), 'UTF8')), 'base64'), '''"><title>outbox: ', outbox.html_text(current_database()), '</title><style>',
        outbox.html_style(), '</style></head><body>', outbox.html_header(), '<main>', outbox.html_health(), outbox.html_tiles(),
        outbox.html_source(),
        outbox.html_section('flow', 'Flow', 'Events per minute; point at the chart for a minute''s figures.', outbox.html_flow()),
        outbox.html_section('latency', 'Latency', 'Since the counters began; a percentile is at most an eighth too high.', outbox.html_latency()),
        outbox.html_section('backlog', 'Backlog', 'Committed and not published yet; estimated from a sample where there is much of it.', outbox.html_backlog()),
        outbox.html_section('dead-letters', 'Dead letters', NULL, outbox.html_dead_letters()),
        outbox.html_section('blocked', 'Blocked aggregates', NULL, outbox.html_blocked()),
        outbox.html_section('relays', 'Relays and broker', NULL, outbox.html_relays()),
        outbox.html_section('subscriptions', 'Subscriptions', 'The lag is the age of the oldest unhandled message.',
                            outbox.html_subscriptions()),
        outbox.html_section('types', 'Aggregate types', NULL, outbox.html_types()),
        outbox.html_section('settings', 'Settings that differ from their defaults', NULL, outbox.html_settings()),
        '</main><footer>Made by <code>SELECT outbox.report_html()</code>. The page is complete in itself; payloads are not in it.</footer><script>',
        outbox.html_script(), '</script></body></html>', E'\n');
END;
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'report_html');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{html_text, html_number, html_duration, html_time, html_age, html_row, html_table, html_section, html_name, html_error, html_health, html_tile,
             html_tiles, html_scale, html_flow, html_latency, html_backlog, html_types, html_dead_letters, html_blocked, html_relays, html_setting,
             html_settings, html_style, html_script, html_header}'::name[]);

-- ---- sql/install/95-privileges.sql

DO $$ BEGIN
    -- The update runs this again.
    EXECUTE 'CREATE OR REPLACE VIEW outbox.own_events WITH (security_invoker = on) AS ' || pg_catalog.pg_get_viewdef('outbox.events'::pg_catalog.regclass);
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
            'permits a role ' || kind.meaning || '. The owner of the extension calls it');
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION outbox.revoke_%1$s(name) IS %2$L', kind.name,
            'undoes outbox.grant_' || kind.name || '(), and keeps the privileges that the role''s other kinds of access need');
        INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'grant_' || kind.name), ('owner', 'ALL', 'revoke_' || kind.name);
    END LOOP;
END $$;
INSERT INTO outbox.privileges SELECT 'tenant', 'SELECT', unnest('{own_events, log, delivery, watermark}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'grants'), ('monitor', 'EXECUTE', 'role_holds');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{privileges_of, check_grantee, grant_kind, grant_new, revoke_kind}'::name[]);

-- ---- sql/install/97-fixed-settings.sql

DO $$
-- The update runs this again.
DECLARE
    routine pg_catalog.regprocedure;
BEGIN
    FOR routine IN
        SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
        AND proname = ANY ('{adopt, adoption_install, adoption_marking, capture, guard, health, inbox_configure, inbox_warning, lint,
                             not_armed_because, purge, ranges, replay_for, replay_query, report_html, rule_check, subscribe_for,
                             subscribe_partitions_for, trigger_definition, unadopt, verify_archive,
                             backfill_basis, backfill_batch, backfill_capture, backfill_key, backfill_measure,
                             backfill_require_owner, backfill_source, backfill_start}')
    LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s %s', routine, outbox.fixed_settings());
    END LOOP;
END $$;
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
$$;
COMMENT ON FUNCTION outbox.lint_adoptions() IS 'part of outbox.lint(): adoptions whose function an earlier version has written';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{fixed_settings, lint_adoptions}'::name[]), '1.1.0';

-- ---- sql/install/98-columns.sql

DO $$
DECLARE
    c record;
BEGIN
    -- The update runs this again.
    FOR c IN
        WITH meanings (name, meaning) AS (VALUES
            -- the event
            ('position', 'the event''s number in the log, sent as ce-sequence; it rises within an aggregate'),
            ('event_id', 'the event''s id, sent as ce-id and Nats-Msg-Id'),
            ('aggregate_type', 'the type of the aggregate'),
            ('aggregate_id', 'the id of the aggregate'),
            ('event_type', 'the type of the event, sent as ce-type'),
            ('subject', 'the subject that was given at enqueue; null if a template supplies it'),
            ('payload', 'the payload if it is jsonb, otherwise null'),
            ('payload_text', 'the payload if it is text, otherwise null'),
            ('payload_bytes', 'the payload if it is bytea, otherwise null'),
            ('headers', 'the event''s own headers as an object of strings, or null'),
            ('occurred_at', 'when the event happened, sent as ce-time; by default when it was enqueued'),
            ('created_at', 'when the event was enqueued'),
            ('priority', '-100 to 100; one step is worth one second of waiting'),
            ('not_before', 'the earliest time at which the event is published'),
            ('content_type', 'the payload''s media type; null means application/json, or application/octet-stream for bytea'),
            ('dataschema', 'the URI of the payload''s schema'),
            ('aggregate_version', 'the aggregate''s version, if the producer gave one'),
            ('publish_state', 'pending, processing (sent to NATS), published, or failed (a dead letter, or discarded)'),
            ('published_at', 'when the acknowledgement was recorded'),
            ('attempts', 'how often the event itself was refused, plus one if it was published'),
            ('next_attempt_at', 'the earliest time at which a failed event is tried again'),
            ('last_error', 'the source, code and text of the last failure'),
            ('agg_key', 'the key of the index on aggregates; outbox.history() uses it'),
            ('agg_hash', 'the hash by which relays identify the aggregate'),
            -- dead letters
            ('error_code', 'the error code of JetStream, or 0 if the error has none'),
            ('failed_at', 'when the event became a dead letter'),
            ('dead_letters.state', 'the effect on the aggregate''s later events: skipped (they go on), blocks its aggregate (they wait), or parked (they become dead letters too)'),
            ('discarded_at', 'when the event was discarded'),
            ('discarded_by', 'the session user who discarded it'),
            ('discard_reason', 'the reason that was given'),
            ('head_position', 'the position of the event that the aggregate waits for'),
            ('head_event_id', 'the id of that event'),
            ('blocked_aggregates.reason', 'retrying, which ends by itself; or blocked or parked, which need an operator'),
            ('age', 'the time since that event was enqueued'),
            ('depth', 'the number of later events of the aggregate'),
            ('routes.aggregate_type', 'the type whose events take this route'),
            ('routes.stream', 'as given to outbox.route()'),
            ('routes.subject_template', 'subject of the events that were enqueued without one'),
            ('routes.partitions', 'over how many streams the aggregates are spread'),
            ('routes.streams', 'the names of those streams'),
            ('routes.stream_config', 'fields that replace those of outbox.stream_config when a stream is created'),
            ('routes.routed_by', 'who called outbox.route()'),
            ('routes.routed_at', 'when the route was made or last changed'),
            ('route_partitions.partition', 'the partition''s number, from 0'),
            ('route_partitions.partitions', 'the number of partitions of the route'),
            ('route_partitions.stream', 'the stream of this partition'),
            ('route_partitions.subject_template', 'the template, with the number in place of {partition}'),
            ('route_partitions.subjects', 'the subjects that the stream takes if the relay creates it'),
            ('route_partitions.stream_config', 'the stream_config of any route to this stream that has one'),
            ('pauses.aggregate_type', 'the paused aggregate type; null for all types'),
            ('pauses.subject', 'the filter of the paused subjects; null for all subjects'),
            ('pauses.reason', 'as given to outbox.pause()'),
            ('paused_by', 'the session user who called outbox.pause()'),
            ('paused_at', 'when the pause began'),
            -- retention and archive
            ('at', 'when the range was removed'),
            ('run', 'a number that is the same for all ranges that were removed together'),
            ('child', 'the number of the table outbox.log_N that held the range'),
            ('generation', 'the range''s number, which grows by one with each range'),
            ('range', 'the range''s number, which grows by one with each range'),
            ('first_position', 'the lowest position in the range'),
            ('last_position', 'the highest position in the range'),
            ('events', 'the number of events'),
            ('bytes', 'the range''s size on disk'),
            ('carried_over', 'the number of events that had to be kept, and moved to the current range'),
            ('oldest', 'when the first event was enqueued'),
            ('newest', 'when the last event was published'),
            ('directory', 'the directory to which the file was written'),
            ('file', 'the file''s name'),
            ('first_time', 'lowest created_at'),
            ('last_time', 'highest created_at'),
            ('text_bytes', 'the size before compression'),
            ('file_bytes', 'the size after compression'),
            ('sha256', 'the checksum of the compressed file'),
            ('archived_at', 'when the file was safely on disk'),
            ('removed_at', 'when the events were removed from the log'),
            -- replay
            ('batch_id', 'the id that outbox.replay() returned, sent as x-replay-batch-id'),
            ('replays.state', 'queued, running, done, stopped (see last_error), cancelled'),
            ('replay_progress.state', 'queued, running, done, stopped (see last_error), cancelled'),
            ('requested_by', 'the session user who requested the replay'),
            ('requested_at', 'when the replay was requested'),
            ('replays.source', 'log, query, archive, clickhouse, verify'),
            ('source_text', 'the query, the directory, or the URL without its password'),
            ('replays.subject', 'the subject filter'),
            ('replays.event_type', 'the event type to replay; null for all'),
            ('replays.aggregate_type', 'the aggregate type to replay; null for all'),
            ('replays.aggregate_id', 'the aggregate id to replay; null for all'),
            ('from_time', 'the earliest created_at to replay'),
            ('to_time', 'the latest created_at to replay'),
            ('from_position', 'the lowest position to replay'),
            ('to_position', 'the highest position to replay; events that were enqueued after the call are left out'),
            ('target_url', 'other NATS servers, without passwords; null: outbox.nats_url'),
            ('target_stream', 'the stream that must acknowledge; null: that of each event''s route'),
            ('target_prefix', 'the prefix of each subject'),
            ('replays.rate', 'the maximum number of events per second'),
            ('replay_progress.rate', 'events per second of the current run'),
            ('total', 'the number of events to send; null while they are being counted'),
            ('done', 'events sent and acknowledged'),
            ('eta', 'time left at that rate'),
            ('repeated', 'messages that were sent twice because an earlier run was interrupted'),
            ('runs', 'how often the job has started'),
            ('position_reached', 'the position up to which all events are acknowledged'),
            ('time_reached', 'created_at of that event'),
            ('started_at', 'when the current run began'),
            ('updated_at', 'when these figures were recorded'),
            ('finished_at', 'when the job ended'),
            -- capture and guard
            ('captured', 'the captured table'),
            ('guarded', 'the guarded table'),
            ('captures.name', 'name of the capture: a table may have several'),
            ('captures.aggregate_type', 'the aggregate type of the events'),
            ('captures.aggregate_id', 'the columns that form the aggregate id'),
            ('guards.aggregate_type', 'the aggregate type of the expected events'),
            ('guards.aggregate_id', 'the columns that form the aggregate id'),
            ('insert_event', 'event type for INSERT; null: not captured'),
            ('update_event', 'event type for UPDATE; null: not captured'),
            ('delete_event', 'event type for DELETE; null: not captured'),
            ('truncate_event', 'event type for TRUNCATE; null: TRUNCATE is refused'),
            ('condition', 'the condition that a change must meet; null for all changes'),
            ('changed', 'an update is an event only if one of these columns differs'),
            ('captures.columns', 'columns of the payload; null: all'),
            ('except_columns', 'columns that are not in the payload'),
            ('projection', 'the function that computes the events'),
            ('old_values', 'whether the payload has both the old and the new row'),
            ('unchanged_updates', 'whether an update that changes nothing is an event'),
            ('subject_column', 'column that has the subject'),
            ('header_columns', 'headers and the columns that have their values'),
            ('version_column', 'column that has aggregate_version'),
            ('captures.dataschema', 'the URI of the payload''s schema'),
            ('on_key_change', 'what an update of the aggregate id creates: split (a delete and an insert event) or update'),
            ('on_truncate', 'what TRUNCATE causes: error or event'),
            ('on_drift', 'what a write raises after a named column was dropped: warning or error'),
            ('replicated', 'whether rows that come by logical replication make events'),
            ('captures.state', 'the state of the triggers: enabled, enabled always, replica only, disabled, or triggers missing'),
            ('guards.state', 'the state of the triggers: enabled, enabled always, replica only, disabled, or triggers missing'),
            ('event', 'which event satisfies the guard: aggregate (one of the row''s aggregate) or any'),
            ('on_missing', 'what a change without an event raises: error or warning'),
            ('exempt_roles', 'roles whose changes need no event'),
            ('captures.id', 'the number by which the triggers refer to the capture; a copy has the same'),
            ('guards.id', 'the number by which the triggers refer to the guard; a copy has the same'),
            ('rule_triggers.oid', 'the trigger''s OID'),
            ('rule_triggers.target', 'the table that has the trigger'),
            ('rule_triggers.kind', 'capture or guard'),
            ('rule_triggers.id', 'the id of the capture or guard'),
            ('rule_triggers.for_each_row', 'whether it is a row trigger'),
            ('rule_triggers.arguments', 'its arguments, if they include a definition'),
            ('rules.kind', 'capture or guard'),
            ('rules.id', 'the number by which the triggers refer to it'),
            ('rules.target', 'the captured or guarded table'),
            ('rules.name', 'its name'),
            ('rules.definition', 'what outbox.capture() or outbox.guard() was told'),
            ('rules.carrier', 'the trigger that has the definition; null if it is still in a table'),
            ('lint_functions.oid', 'the function''s OID'),
            ('lint_functions.name', 'its signature'),
            ('lint_functions.source', 'its text without comments'),
            -- inbox and subscriptions
            ('consumer', 'the consumer''s name'),
            ('retention', 'how long the inbox remembers its events'),
            ('stream_age', 'how long its stream keeps messages, as configured'),
            ('retry_cap', 'the longest delay before the producer sends an event again, as configured'),
            ('replay_range', 'how far back the producer can replay, as configured'),
            ('warning', 'why the retention is too short'),
            ('stream', 'the JetStream stream'),
            ('durable', 'name of the durable consumer'),
            ('subscriptions.subject', 'the subject filter; null for all subjects'),
            ('handler', 'the function that is called for each message'),
            ('run_as', 'the role that runs the handler'),
            ('ordered', 'whether an aggregate''s messages are handled one after the other'),
            ('max_attempts', 'failures after which a message is parked'),
            ('poison_policy', 'what a failing message does to the later ones of its aggregate: skip, park or block'),
            ('inbox', 'the subscription''s name in the inbox'),
            ('skip_markers', 'whether the markers that NATS leaves for removed messages are skipped'),
            ('ack_wait', 'the acknowledgement timeout of the durable consumer'),
            ('batch_size', 'the most messages in one transaction'),
            ('subscriptions.state', 'active, not connected, paused, not running, frozen'),
            ('since', 'when this state began'),
            ('pid', 'the worker''s process id; null if it is not running'),
            ('server', 'the NATS server it is connected to, without credentials'),
            ('subscriptions.position', 'everything up to this sequence number of the stream is done'),
            ('pending', 'messages in the stream that have not been received yet'),
            ('subscriptions.lag', 'the age of the oldest message that is neither handled nor parked; '
                                  'zero if there is none, and null if that is not known'),
            ('subscriptions.waiting', 'messages that are known to wait, in the stream, in memory or for a retry'),
            ('subscriptions.rate', 'messages handled per second, over the last few seconds'),
            ('held', 'messages in memory'),
            ('applied', 'messages handled since the server started'),
            ('duplicates', 'messages that the inbox has skipped since the server started'),
            ('failures', 'failed attempts since the server started'),
            ('parked', 'messages parked since the server started'),
            ('subscriptions.missed', 'messages that the stream removed before they were handled, since outbox.forget_missed()'),
            ('subscriptions.doubts', 'times that the stream removed messages which may have been for this subscription, since outbox.forget_missed()'),
            ('subscriptions.route', 'the name under which all partitions were subscribed together; null without partitions'),
            ('subscriptions.last_error', 'the last error of the connection, or of a message that is being retried. '
                                         'Of a handler''s error, a monitor sees only the SQLSTATE and the place'),
            ('parked_messages.id', 'the id that outbox.retry_parked() and outbox.discard_parked() take'),
            ('parked_messages.event_id', 'the id by which the inbox recognizes the message; see docs/consuming.md'),
            ('stream_sequence', 'the message''s sequence number in its stream'),
            ('parked_messages.subject', 'the message''s subject'),
            ('message.subject', 'the message''s subject'),
            ('parked_messages.headers', 'all headers, an object of strings'),
            ('message.headers', 'all headers, an object of strings'),
            ('parked_messages.payload', 'the body as jsonb; null if it is not JSON'),
            ('message.payload', 'the body as jsonb; null if it is not JSON'),
            ('data', 'the body, byte for byte'),
            ('parked_messages.published_at', 'when the stream stored the message'),
            ('message.published_at', 'when the stream stored the message'),
            ('message.event_id', 'the id by which the inbox recognizes the message; see docs/consuming.md'),
            ('attempt', 'the number of this attempt, from 1'),
            ('parked_messages.attempts', 'how often its handler failed; 0 if it was parked behind another message'),
            ('parked_messages.error_code', 'SQLSTATE of the last failure'),
            ('parked_messages.last_error', 'text of the last failure; a monitor sees only its SQLSTATE and place'),
            ('parked_at', 'when the message was parked'),
            ('retry', 'whether outbox.retry_parked() has asked for another attempt'),
            -- adoption
            ('table', 'the adopted table'),
            ('preset', 'the preset that it was adopted with'),
            ('adoptions.since', 'when it was adopted'),
            ('backlog', 'the number of existing rows that were enqueued then'),
            ('adopted_by', 'the role with whose rights rows are forwarded'),
            ('function', 'the trigger''s function'),
            ('enabled', 'whether the trigger is enabled'),
            -- counters
            ('relay', 'the relay''s number: 0 to 7 in the server, 8 to 15 outside it'),
            ('stat_relays.state', 'as in outbox.status()'),
            ('published', 'events acknowledged'),
            ('stat_relays.bytes', 'payload bytes published'),
            ('stat_streams.bytes', 'payload bytes published'),
            ('stream_status.bytes', 'payload bytes published'),
            ('stream_status.state', 'as in outbox.status(), or refusing, or unknown'),
            ('stream_status.backlog', 'pending events; with routes, only those that the relays have read'),
            ('stream_status.oldest_pending_age', 'age of the oldest of them'),
            ('stream_status.in_flight', 'events sent and not yet answered'),
            ('stat_aggregate_types.bytes', 'payload bytes published'),
            ('failed', 'attempts that failed'),
            ('dead_letters', 'events that became dead letters'),
            ('settles', 'transactions that recorded outcomes'),
            ('batches', 'atomic batches'),
            ('connects', 'connections opened to NATS'),
            ('last_published', 'when the last event was published'),
            ('stats_reset', 'when counting began'),
            ('stat_aggregate_types.aggregate_type', 'the aggregate type, or "(others)"'),
            ('class', 'the class of the error; see docs/delivery.md'),
            ('stat_errors.source', 'who reported the error: JetStream, NATS server, NATS client or outbox relay'),
            ('code', 'the error code of JetStream, or 0 if the error has none'),
            ('count', 'how often the error occurred'),
            ('last_at', 'when it last occurred'),
            ('stage', 'enqueue to commit (from a transaction''s first enqueue), commit to ack, or ack to settle (until the acknowledgement is recorded)'),
            ('samples', 'the number of measurements'),
            ('mean_ms', 'the mean, in milliseconds'),
            ('p50_ms', 'the median, in milliseconds'),
            ('p95_ms', 'the 95th percentile, in milliseconds'),
            ('p99_ms', 'the 99th percentile, in milliseconds'),
            ('max_ms', 'the maximum, in milliseconds'),
            ('minute', 'the start of the minute'),
            ('enqueued', 'events committed, without those of prepared transactions'),
            -- health
            ('reason', 'the reason''s name'),
            ('verdict', 'critical if events are stuck or lost, otherwise warning'),
            ('meaning', 'what the reason means'),
            ('remedy', 'what to do'),
            ('section', 'the section of docs/failures.md that explains it'),
            -- rights
            ('role', 'the role'),
            ('kind', 'producer, consumer, relay, reader, tenant, monitor, operator'),
            ('missing', 'the privileges of this kind that the role lacks; null if it has all'))
        SELECT k.relname, a.attname,
               coalesce((SELECT m.meaning FROM meanings m WHERE m.name = pg_catalog.regexp_replace(k.relname, '^own_', '') || '.' || a.attname),
                        (SELECT m.meaning FROM meanings m WHERE m.name = a.attname)) AS meaning
        FROM pg_catalog.pg_class k JOIN pg_catalog.pg_attribute a ON a.attrelid = k.oid AND a.attnum > 0 AND NOT a.attisdropped
        WHERE k.relnamespace = 'outbox'::pg_catalog.regnamespace AND (k.relkind IN ('v', 'c') OR k.relname IN ('purges', 'pauses'))
          AND pg_catalog.col_description(k.oid, a.attnum) IS NULL
    LOOP
        EXECUTE pg_catalog.format('COMMENT ON COLUMN outbox.%I.%I IS %L', c.relname, c.attname, c.meaning);
    END LOOP;
END $$;

-- ---- sql/update/99-functions.sql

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

-- ---- sql/install/99-privileges.sql

DO $$
DECLARE
    privilege text;
BEGIN
    -- The update runs this again.
    FOR privilege IN SELECT outbox.privileges_of('public') LOOP
        EXECUTE pg_catalog.format('GRANT %s TO PUBLIC', privilege);
    END LOOP;
END $$;
GRANT USAGE ON SCHEMA outbox TO pg_database_owner;

-- ---- sql/update/99-roles.sql

SELECT outbox.grant_new('1.1.0');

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
