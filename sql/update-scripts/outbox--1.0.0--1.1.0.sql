-- Written by scripts/update-script from sql/install and sql/update: change those.
\echo Use "ALTER EXTENSION outbox UPDATE TO '1.1.0'" to load this file. \quit

-- ---- sql/install/01-schema.sql

DO $$
-- The update runs this again.
DECLARE
    script_path pg_catalog.text := pg_catalog.current_setting('search_path');
    finding pg_catalog.text;
BEGIN
    PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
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
ALTER TABLE outbox.privileges ADD since text NOT NULL DEFAULT '1.0.0';
DELETE FROM outbox.privileges;
-- Functions that aren't in this list at the end are new.
SELECT pg_catalog.set_config('outbox_update.functions', pg_catalog.array_agg(oid)::text, true)
FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace;

-- ---- sql/update/03-column-comments.sql

-- Most columns have a new comment, and 98-columns.sql describes only those that have none.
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

-- ---- sql/update/09-index.sql

-- The index on aggregates becomes a btree. One that an operator has built beforehand is taken, so that
-- enqueue need not wait for the build; one that was left invalid by CREATE INDEX CONCURRENTLY goes.
DO $$
DECLARE
    btree record;
    taken pg_catalog.regclass;
BEGIN
    FOR i IN 0..7 LOOP
        taken := NULL;
        EXECUTE pg_catalog.format('DROP INDEX outbox.log_%s_aggregate', i);
        FOR btree IN
            SELECT x.indexrelid::pg_catalog.regclass AS name, x.indisvalid FROM pg_catalog.pg_index x
            WHERE x.indrelid = ('outbox.log_' || i)::pg_catalog.regclass
              AND pg_catalog.pg_get_indexdef(x.indexrelid) ~ E'^CREATE INDEX .* USING btree \\("?agg_key"?, "position"\\)$'
        LOOP
            IF btree.indisvalid THEN
                taken := btree.name;
            ELSE
                EXECUTE pg_catalog.format('DROP INDEX %s', btree.name);
            END IF;
        END LOOP;
        IF taken IS NULL THEN
            EXECUTE pg_catalog.format('CREATE INDEX log_%1$s_aggregate ON outbox.log_%1$s (agg_key, position)', i);
        ELSE
            EXECUTE pg_catalog.format('ALTER INDEX %s RENAME TO log_%s_aggregate', taken, i);
        END IF;
    END LOOP;
END $$;
DROP OPERATOR FAMILY outbox.key_ops USING outbox_deferred;
DROP OPERATOR FAMILY outbox.position_ops USING outbox_deferred;
DROP ACCESS METHOD outbox_deferred;
DROP FUNCTION outbox.deferred_handler(internal);

-- ---- sql/update/10-inserted-by.sql

ALTER TABLE outbox.log ADD inserted_by text, ADD after_reset boolean;

-- ---- sql/update/10-may-be-delivered.sql

-- Rows of 1.0.0 keep NULL, because that version didn't record it.
ALTER TABLE outbox.delivery ADD COLUMN may_be_delivered boolean;

-- ---- sql/install/10-tables.sql

INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{privileges, pauses, purges}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{position, id_key, id_key_changed, ledger, ring, request, request_id_seq}'::name[]);
COMMENT ON TABLE outbox.id_key IS
'the random keys from which event ids are generated: this database''s, and those that came with a restore or by replication';
COMMENT ON TABLE outbox.pauses IS
'the pauses that outbox.pause() has created. A row without an aggregate type and a subject pauses the whole database';
COMMENT ON TABLE outbox.watermark IS 'relays begin to read after the highest position here';
COMMENT ON TABLE outbox.purges IS 'one row for each range that retention or outbox.purge() has removed';

-- ---- sql/update/11-id-index.sql

-- The index on all event_ids is new. As with the one on aggregates, one that an operator has built beforehand is taken.
DO $$
DECLARE
    built record;
    taken pg_catalog.regclass;
BEGIN
    FOR i IN 0..7 LOOP
        taken := NULL;
        FOR built IN
            SELECT x.indexrelid::pg_catalog.regclass AS name, x.indisvalid FROM pg_catalog.pg_index x
            WHERE x.indrelid = ('outbox.log_' || i)::pg_catalog.regclass
              AND pg_catalog.pg_get_indexdef(x.indexrelid) ~ E'^CREATE UNIQUE INDEX .* USING btree \\("?event_id"?\\)$'
        LOOP
            IF built.indisvalid THEN
                taken := built.name;
            ELSE
                EXECUTE pg_catalog.format('DROP INDEX %s', built.name);
            END IF;
        END LOOP;
        IF taken IS NULL THEN
            EXECUTE pg_catalog.format('CREATE UNIQUE INDEX log_%1$s_id ON outbox.log_%1$s (event_id)', i);
        ELSE
            EXECUTE pg_catalog.format('ALTER INDEX %s RENAME TO log_%s_id', taken, i);
        END IF;
    END LOOP;
END $$;

-- ---- sql/update/11-ledger-stream.sql

-- Rows of 1.0.0 keep NULL, because that version didn't record the stream.
ALTER TABLE outbox.ledger ADD COLUMN stream text, ADD COLUMN stream_life integer, ADD COLUMN stream_sequence bigint;

-- ---- sql/update/14-identity.sql

ALTER TABLE outbox.identity ADD version text;
UPDATE outbox.identity SET version = '1.1.0' WHERE database <> 0;

-- ---- sql/install/15-identity.sql

CREATE OR REPLACE FUNCTION outbox.identify() RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM outbox.identity;
    INSERT INTO outbox.identity (database, system, major, version)
    SELECT d.oid, s.system_identifier, current_setting('server_version_num')::integer / 10000,
           (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox')
    FROM pg_database d, pg_control_system() s WHERE d.datname = current_database();
$$;
COMMENT ON FUNCTION outbox.identify() IS 'part of outbox.arm(): rewrites outbox.identity';
COMMENT ON FUNCTION outbox.not_armed_because() IS 'returns the reason why this database is not armed, or null if it is armed. See outbox.arm()';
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
    PERFORM outbox.identify(), outbox.tell_armed();
    RAISE LOG USING MESSAGE = format('outbox is armed in database "%s", by "%s"', current_database(), session_user),
        DETAIL = format('It was not, because %s.', reason);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.arm() IS
'lets a copy of a database publish its pending events, run its subscriptions and remove old events. Call it only when the original no longer does so.
Until then, outbox.claim(), outbox.replay(), outbox.purge() and outbox.flush() fail with SQLSTATE 55000.

The call is logged, and returns false if the database was already armed. It stops replays that began in the original, and outbox.replay_resume() continues them.
It is refused while an enabled subscription of logical replication writes into the log. See docs/upgrading.md';
COMMENT ON FUNCTION outbox.disarm(text) IS
'marks this database as a copy, which publishes nothing until outbox.arm(). Use it in a copied data directory, or in an original that is being replaced.
Events that were already sent are not recalled. The call is logged, and returns false if the database was already disarmed';
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{identify, require_armed, tell_armed, log_loaded}'::name[]);

-- ---- sql/install/18-snapshots.sql

CREATE FUNCTION outbox.require_complete(only_child integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql STABLE PARALLEL SAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    replaced regclass;
    has_rows boolean;
BEGIN
    FOR replaced IN
        SELECT c.oid FROM (SELECT r.child FROM outbox.ring r UNION ALL SELECT 0 WHERE NOT EXISTS (SELECT FROM outbox.ring)) used,
             LATERAL (SELECT t.oid, t.relfilenode FROM pg_class t WHERE t.oid = to_regclass('outbox.log_' || used.child) OFFSET 0) c
        WHERE used.child = coalesce(only_child, used.child) AND c.relfilenode <> pg_relation_filenode(c.oid)
    LOOP
        -- pg_repack has added rows to its copy in later transactions than those that wrote them.
        IF EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = replaced AND g.tgname = 'repack_trigger') THEN
            RAISE serialization_failure USING MESSAGE = 'outbox events were repacked after this transaction''s snapshot was taken',
                DETAIL = format('pg_repack has replaced table %s, so the snapshot may lack some of its events.', replaced),
                HINT = 'Run the transaction or the dump again.';
        END IF;
        -- VACUUM FULL also replaces the file, but it keeps the rows visible.
        EXECUTE format('SELECT EXISTS (SELECT FROM %s)', replaced) INTO has_rows;
        IF NOT has_rows THEN
            RAISE serialization_failure USING MESSAGE = 'outbox events were removed after this transaction''s snapshot was taken',
                DETAIL = format('Table %s was emptied, so the snapshot lacks its events, including those that are not published yet.', replaced),
                HINT = 'Run the transaction or the dump again.';
        END IF;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.require_complete(integer) IS
'true, or SQLSTATE 40001 if retention has emptied a child of the log (null: any child) after the caller''s snapshot was taken; the caller must have locked the child';
DO $$
BEGIN
    -- The update runs this again.
    FOR i IN 0..7 LOOP
        PERFORM pg_catalog.pg_extension_config_dump(('outbox.log_' || i)::pg_catalog.regclass, pg_catalog.format('WHERE outbox.require_complete(%s)', i));
    END LOOP;
END $$;
CREATE FUNCTION outbox.snapshot_is_complete() RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE
RETURN CASE WHEN pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed' THEN true
            ELSE outbox.require_complete() END;
COMMENT ON FUNCTION outbox.snapshot_is_complete() IS 'outbox.require_complete() for the views of the log';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'public', 'EXECUTE', unnest('{require_complete, snapshot_is_complete}'::name[]), '1.1.0';

-- ---- sql/install/20-events.sql

COMMENT ON FUNCTION outbox.enqueue_many IS
'adds one event for each array element, in array order, and returns their ids. An array with one element applies to all events';
COMMENT ON FUNCTION outbox.status() IS
'returns one row for each relay of every database in the server, from shared memory. Add `WHERE database = current_database()` to see only your own. docs/failures.md explains the states.

- `backlog` counts the pending events. It is an upper bound until the relay has read the whole log.
- `published` counts events since the server started.
- `relay` is the relay''s number, and `slots` is how many of the 64 shares of the aggregates it owns';
CREATE FUNCTION outbox.find_position(event_id uuid) RETURNS bigint
LANGUAGE sql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.position FROM outbox.log l WHERE l.position = ANY ((SELECT outbox.positions_in($1))::bigint[]) AND l.event_id = $1
    UNION ALL
    SELECT l.position FROM outbox.log l WHERE l.event_id = $1 AND l.id_given
    UNION ALL
    SELECT NULL WHERE NOT outbox.snapshot_is_complete()
    LIMIT 1
$$;
COMMENT ON FUNCTION outbox.find_position(uuid) IS 'part of outbox.position_of()';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'find_position');
CREATE OR REPLACE FUNCTION outbox.position_of(event_id uuid) RETURNS bigint
LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.find_position($1)
$$;
COMMENT ON FUNCTION outbox.position_of(uuid) IS 'returns the position of an event, using an index, or null if the log has no such event';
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
       d.next_attempt_at, d.last_error, l.agg_key
FROM outbox.log l
LEFT JOIN outbox.delivery d ON d.position = l.position
WHERE (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.events IS 'one row for each event in the log. INSERT enqueues an event, and UPDATE and DELETE are refused';
COMMENT ON FUNCTION outbox.history(text, text) IS 'returns the events of one aggregate, using an index';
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

CREATE VIEW outbox.inserted_events WITH (security_barrier = on) AS
SELECT e.* FROM outbox.events e
WHERE EXISTS (SELECT FROM outbox.log l WHERE l.position = e.position AND l.inserted_by = CURRENT_USER::text COLLATE "default");
COMMENT ON VIEW outbox.inserted_events IS 'like outbox.events, for producers: only the events that the current role has inserted into either view';
CREATE TRIGGER insert_enqueues INSTEAD OF INSERT ON outbox.inserted_events FOR EACH ROW EXECUTE FUNCTION outbox.events_insert();
CREATE TRIGGER refuse INSTEAD OF UPDATE OR DELETE ON outbox.inserted_events FOR EACH ROW EXECUTE FUNCTION outbox.events_refuse();
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'producer', unnest('{SELECT, INSERT}'::text[]), 'inserted_events', '1.1.0';

-- ---- sql/install/23-pending.sql

CREATE FUNCTION outbox.pending_positions(max_rows integer DEFAULT 1000) RETURNS SETOF bigint
LANGUAGE sql STABLE ROWS 10 SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    (SELECT d.position FROM outbox.delivery d WHERE d.state = 'r' ORDER BY 1 LIMIT $1)
    UNION
    (SELECT e.position FROM outbox.events e
     WHERE e.position > (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w) AND e.publish_state IN ('pending', 'processing') ORDER BY 1 LIMIT $1)
    ORDER BY 1 LIMIT $1
$$;
COMMENT ON FUNCTION outbox.pending_positions(integer) IS
'returns the positions of the oldest events that are pending or processing, without reading the published part of the log';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{reader, monitor}'::text[]), 'EXECUTE', 'pending_positions', '1.1.0';

-- ---- sql/install/30-operators.sql

CREATE OR REPLACE VIEW outbox.dead_letters AS
SELECT d.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, l.subject, d.attempts,
       d.last_code AS error_code, d.last_error, d.failed_at,
       CASE d.state WHEN 'f' THEN 'skipped' WHEN 'b' THEN 'blocks its aggregate' ELSE 'parked' END AS state,
       l.created_at, d.agg_hash, d.may_be_delivered
FROM outbox.delivery d
JOIN outbox.log l ON l.position = d.position
WHERE d.state IN ('f', 'b', 'p') AND (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.dead_letters IS 'the events that are no longer retried, and that nobody has redriven or discarded';
COMMENT ON COLUMN outbox.dead_letters.may_be_delivered IS
'whether an earlier attempt may have reached the stream. It becomes true in four cases: the event or its batch had a failure of class unknown; the server started or the database was restored while the event was unpublished; the relays changed after it or a later event had been sent; or an outside relay reported a failure that was not a refusal. False means that the event was never sent or was always refused. It is null for events that version 1.0.0 gave up';
CREATE OR REPLACE VIEW outbox.discarded_events AS
SELECT d.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, d.attempts, d.last_code AS error_code, d.last_error,
       d.discarded_at, d.discarded_by, d.discard_reason, d.may_be_delivered
FROM outbox.delivery d
JOIN outbox.log l ON l.position = d.position
WHERE d.state = 'x' AND (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.discarded_events IS 'the events that were given up with outbox.discard()';
COMMENT ON COLUMN outbox.discarded_events.may_be_delivered IS 'whether an earlier attempt may have reached the stream, as in outbox.dead_letters';
CREATE OR REPLACE VIEW outbox.blocked_aggregates AS
SELECT l.aggregate_type, l.aggregate_id, h.position AS head_position, l.event_id AS head_event_id,
       CASE h.state WHEN 'r' THEN 'retrying' WHEN 'b' THEN 'blocked' ELSE 'parked' END AS reason,
       pg_catalog.clock_timestamp() - l.created_at AS age,
       (SELECT pg_catalog.count(*) FROM outbox.log s
        WHERE s.agg_key = ANY ((SELECT outbox.aggregate_keys(l.aggregate_type, l.aggregate_id, h.position))::bigint[])
          AND s.position > h.position) AS depth,
       h.attempts, h.next_attempt_at, h.last_code AS error_code, h.last_error
FROM (SELECT DISTINCT ON (d.agg_hash) d.position, d.state, d.attempts, d.next_attempt_at, d.last_code, d.last_error
      FROM outbox.delivery d WHERE d.state IN ('r', 'b', 'p') ORDER BY d.agg_hash, d.position) h
JOIN outbox.log l ON l.position = h.position
WHERE (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.blocked_aggregates IS 'the aggregates that wait for a failed event';
CREATE OR REPLACE FUNCTION outbox.chosen_dead_letters(
    event_id uuid, aggregate_type text, aggregate_id text, event_type text,
    error_code integer, failed_after timestamptz, failed_before timestamptz, max_events bigint)
RETURNS SETOF bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF max_events < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'max_events must not be negative';
    END IF;
    RETURN QUERY
        SELECT d.position FROM outbox.dead_letters d
        WHERE (event_id IS NULL OR d.position = (SELECT outbox.position_of(event_id)))
          AND (aggregate_type IS NULL OR d.aggregate_type = aggregate_type)
          AND (aggregate_id IS NULL OR d.aggregate_id = aggregate_id)
          AND (event_type IS NULL OR d.event_type = event_type)
          AND (error_code IS NULL OR d.error_code = error_code)
          AND (failed_after IS NULL OR d.failed_at >= failed_after)
          AND (failed_before IS NULL OR d.failed_at < failed_before)
        ORDER BY d.position LIMIT max_events;
END $$;
COMMENT ON FUNCTION outbox.redrive IS
'sends again the dead letters that match all given arguments, or all dead letters without arguments, and returns their number. They keep their event_id and get new attempts. A parked aggregate is sent as a whole, in order';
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
            HINT = 'Give an event_id, an aggregate, an event type, an error code or a time range.';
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
COMMENT ON FUNCTION outbox.discard IS
'gives up the dead letters that match all given arguments, or one pending event named by its event_id, and returns their number. An aggregate that they blocked continues, and outbox.discarded_events records the reason';
CREATE OR REPLACE FUNCTION outbox.pause(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL, reason text DEFAULT NULL)
RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF subject = '' OR subject ~ '[[:space:]]' OR subject ~ E'(^|\\.)(\\.|$)' OR subject ~ '>.'
        OR subject ~ '[^.][*>]' OR subject ~ '[*][^.]' THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject),
            DETAIL = 'Tokens are separated by dots; "*" stands for one token, ">" as the last one for all that follow.';
    END IF;
    PERFORM outbox.check_filter(subject);
    INSERT INTO outbox.pauses (aggregate_type, subject, reason) VALUES (aggregate_type, subject, reason)
    ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.pause IS
'stops publishing for an aggregate type, for a subject filter, or without either for the whole database. Enqueueing continues. Returns false if that pause already exists';
COMMENT ON FUNCTION outbox.resume IS 'ends the pause that has the same aggregate type and subject filter. Returns false if there is none';
COMMENT ON FUNCTION outbox.flush(interval) IS
'waits until every event that was committed before the call is published, is a dead letter or is discarded. Returns false if the timeout ends first';
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard, pause, resume, flush}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{tell_relays, chosen_dead_letters}'::name[]);

-- ---- sql/install/32-routes.sql

CREATE TABLE outbox.routing (
    aggregate_type   text        PRIMARY KEY,
    stream           text        NOT NULL,
    subject_template text        NOT NULL,
    partitions       integer     NOT NULL CHECK (partitions BETWEEN 1 AND 64),
    stream_config    jsonb,
    routed_by        name        NOT NULL DEFAULT session_user,
    routed_at        timestamptz NOT NULL DEFAULT clock_timestamp()
);
COMMENT ON TABLE outbox.routing IS 'what outbox.route() has stored; the view outbox.routes shows it';
SELECT pg_catalog.pg_extension_config_dump('outbox.routing', '');
CREATE FUNCTION outbox.template_subjects(template text) RETURNS text LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE
RETURN pg_catalog.regexp_replace(template, '[{].*', '>');
COMMENT ON FUNCTION outbox.template_subjects(text) IS 'the subjects that a stream for this template listens to';
CREATE VIEW outbox.route_partitions AS
SELECT r.aggregate_type, n AS partition, r.partitions, s.stream, t AS subject_template, outbox.template_subjects(t) AS subjects,
       coalesce(pg_catalog.first_value(r.stream_config) OVER (PARTITION BY s.stream ORDER BY r.stream_config IS NULL, r.aggregate_type), '{}') AS stream_config
FROM outbox.routing r, pg_catalog.generate_series(0, r.partitions - 1) n, pg_catalog.replace(r.subject_template, '{partition}', n::text) t,
     LATERAL (SELECT CASE WHEN r.partitions = 1 THEN r.stream ELSE r.stream || '_' || n::text END AS stream) s;
COMMENT ON VIEW outbox.route_partitions IS 'the routes with one row for each partition, as the relays use them';
CREATE VIEW outbox.routes AS
SELECT r.aggregate_type, r.stream, r.subject_template, r.partitions,
       ARRAY(SELECT CASE WHEN r.partitions = 1 THEN r.stream ELSE r.stream || '_' || n::text END FROM pg_catalog.generate_series(0, r.partitions - 1) n) AS streams,
       r.stream_config, r.routed_by, r.routed_at
FROM outbox.routing r;
COMMENT ON VIEW outbox.routes IS 'the aggregate types whose events go to a stream of their own instead of outbox.stream';
CREATE FUNCTION outbox.partition_of(aggregate_id text, partitions integer) RETURNS integer
LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_partition_of'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'partition_of' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.partition_of(text, integer) IS
'returns the partition of an aggregate, counted from 0. It is the 32-bit FNV-1a hash of the id in UTF-8, modulo the number of partitions';
CREATE FUNCTION outbox.stream_of("position" bigint) RETURNS text
LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_stream_of'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'stream_of' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.stream_of(bigint) IS
'returns the stream that acknowledged the event at this position. Returns null if none has, or if an outside relay or version 1.0.0 published the event';
CREATE FUNCTION outbox.route_complaint(subject_template text, stream_config text) RETURNS text
LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_route_complaint'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'route_complaint' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.route_complaint(text, text) IS 'part of outbox.route(): what is wrong with a template or a stream''s configuration, or null';
CREATE FUNCTION outbox.check_route(route outbox.routing) RETURNS void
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
END $$;
COMMENT ON FUNCTION outbox.check_route IS 'part of outbox.route(): refuses invalid arguments';
CREATE FUNCTION outbox.subjects_collide(stream text, subjects text, other_stream text, other_subjects text) RETURNS boolean
LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN $1 = $3 THEN $2 <> $4
                ELSE $2 = $4 OR $2 LIKE '%>' AND starts_with($4, left($2, -1)) OR $4 LIKE '%>' AND starts_with($2, left($4, -1)) END
$$;
COMMENT ON FUNCTION outbox.subjects_collide IS 'part of outbox.route(): whether NATS cannot have both streams with these subjects';
CREATE FUNCTION outbox.warn_of_old_streams(old outbox.route_partitions[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    clash record;
BEGIN
    SELECT n.stream, n.subjects, o.stream AS old_stream, o.subjects AS old_subjects INTO clash
    FROM unnest(old) o JOIN outbox.route_partitions n ON n.aggregate_type = o.aggregate_type
    WHERE outbox.subjects_collide(n.stream, n.subjects, o.stream, o.subjects) ORDER BY n.partition, o.partition LIMIT 1;
    IF FOUND THEN
        RAISE WARNING USING MESSAGE = format('stream "%s" of the earlier route is in the way of the new one', clash.old_stream),
            DETAIL = format('It was created for "%s", and stream "%s" must take "%s". Until it does, the events wait.', clash.old_subjects, clash.stream, clash.subjects),
            HINT = 'Change the subjects of the old stream in NATS, or route to a new stream with subjects of its own.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.warn_of_old_streams IS 'part of outbox.route(): warns if a stream of the replaced route keeps the new one from working';
CREATE FUNCTION outbox.check_route_fits(route outbox.routing) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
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
COMMENT ON FUNCTION outbox.check_route_fits IS 'part of outbox.route(): refuses a route that conflicts with another one';
CREATE FUNCTION outbox.route(
    aggregate_type text, stream text, subject_template text DEFAULT NULL, partitions integer DEFAULT 1, stream_config jsonb DEFAULT NULL)
RETURNS text[] LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    wanted outbox.routing := ROW(aggregate_type, stream, subject_template, partitions, nullif(stream_config, 'null'), session_user, clock_timestamp());
    replaced outbox.route_partitions[];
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
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type;
    INSERT INTO outbox.routing SELECT wanted.*;
    PERFORM outbox.check_route_fits(wanted);
    PERFORM outbox.warn_of_old_streams(replaced);
    PERFORM outbox.tell_relays();
    RETURN (SELECT r.streams FROM outbox.routes r WHERE r.aggregate_type = aggregate_type);
END $$;
COMMENT ON FUNCTION outbox.route IS
'sends the events of an aggregate type to a stream other than outbox.stream, or spreads its aggregates over several streams.
It replaces an existing route of the type, and returns the names of the streams. See docs/routes.md';
CREATE FUNCTION outbox.unroute(aggregate_type text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    DELETE FROM outbox.routing r WHERE r.aggregate_type = aggregate_type;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_relays();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.unroute(text) IS 'sends the events of an aggregate type to outbox.stream again. Returns false if the type has no route';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'route', '1.1.0'), ('operator', 'EXECUTE', 'unroute', '1.1.0'), ('monitor', 'SELECT', 'routes', '1.1.0'),
    ('monitor', 'EXECUTE', 'partition_of', '1.1.0'), ('monitor', 'EXECUTE', 'stream_of', '1.1.0'), ('reader', 'EXECUTE', 'stream_of', '1.1.0'),
    ('reader', 'SELECT', 'route_partitions', '1.1.0'), ('reader', 'EXECUTE', 'template_subjects', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routing, route_complaint, check_route, check_route_fits, subjects_collide, warn_of_old_streams}'::name[]), '1.1.0';

-- ---- sql/install/35-status.sql

CREATE FUNCTION outbox.library_fits() RETURNS boolean LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp
RETURN outbox.library_version() = (SELECT e.extversion FROM pg_catalog.pg_extension e WHERE e.extname = 'outbox');
COMMENT ON FUNCTION outbox.library_fits() IS 'whether the loaded library has the version of the SQL objects; if not, it may lack functions that they name';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'library_fits');
COMMENT ON FUNCTION outbox.reset_stats() IS
'sets this database''s counters, latencies and throughput to zero. It does not affect outbox.status() or outbox.error_counts()';
COMMENT ON VIEW outbox.stat_relays IS 'counters for each relay of this database';
COMMENT ON VIEW outbox.stat_streams IS 'counters for each stream. Events that outside relays published are not counted';
COMMENT ON VIEW outbox.stat_aggregate_types IS
'counters for each aggregate type. The first 126 types get a row each, and the rest share the row "(others)". Names are cut to 127 bytes';
COMMENT ON VIEW outbox.stat_errors IS
'failed attempts since stats_reset, by class, source and code. The class duplicate counts events that the stream dropped the first time they were sent';
COMMENT ON VIEW outbox.latency IS
'the time that each stage of publishing has taken since the last reset. The stage "commit to ack" is measured on a sample of the events. Percentiles may be an eighth too high';
COMMENT ON VIEW outbox.throughput IS 'one row for each minute of the last six hours. The last row is for the current minute';
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE',
    unnest('{library_version, relay_counters, group_counters, code_counters, latency_figures, latency_buckets, minute_counts, stats_reset_at}'::name[]);
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{stat_relays, stat_streams, stat_aggregate_types, stat_errors, latency, throughput}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'reset_stats');

-- ---- sql/install/36-audit.sql

CREATE FUNCTION outbox.range_unacknowledged(child integer, max_rows integer) RETURNS SETOF bigint
LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_range_unacknowledged'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'range_unacknowledged' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.range_unacknowledged(integer, integer) IS
'positions of a range that have neither an acknowledgement nor a row in outbox.delivery';
CREATE FUNCTION outbox.passed_positions(watermark bigint, max_rows integer) RETURNS SETOF bigint
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_passed_positions'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'passed_positions' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.passed_positions(bigint, integer) IS
'the next positions up to the watermark that have neither an acknowledgement nor a row in outbox.delivery, and that no relay has found yet';
CREATE FUNCTION outbox.send_passed(positions bigint[], hashes bigint[]) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.delivery (position, agg_hash, state, attempts, next_attempt_at, last_code, last_error)
    SELECT p.position, p.hash, 'r', 0, clock_timestamp(), 0, 'outbox relay: the watermark had passed the event without an acknowledgement'
    FROM unnest($1, $2) p(position, hash)
    ON CONFLICT DO NOTHING;
END;
COMMENT ON FUNCTION outbox.send_passed(bigint[], bigint[]) IS 'records events that the watermark has passed as waiting for an attempt; relays call it';
CREATE FUNCTION outbox.audit_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    passed bigint[];
BEGIN
    passed := ARRAY(SELECT r.position FROM (SELECT d.position, d.last_error FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) r
                    WHERE starts_with(r.last_error, 'outbox relay: the watermark had passed'));
    IF outbox.library_fits() THEN
        passed := passed || ARRAY(SELECT outbox.passed_positions((SELECT max(w.position) FROM outbox.watermark w), most));
    END IF;
    RETURN QUERY
        SELECT 'events_unacknowledged', format('%s events were skipped without an acknowledgement; the first has position %s',
                   concat(CASE WHEN count(*) >= most THEN 'at least ' END, count(DISTINCT p)), min(p)), NULL::text
        FROM unnest(passed) p HAVING count(*) > 0
        UNION ALL
        SELECT 'sequence_altered', format('sequence outbox.position has INCREMENT %s CACHE %s %s', s.seqincrement, s.seqcache,
                                          CASE WHEN s.seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END), NULL
        FROM pg_sequence s WHERE s.seqrelid = 'outbox.position'::regclass AND (s.seqcache <> 1 OR s.seqincrement < 0 OR s.seqcycle);
END $$;
COMMENT ON FUNCTION outbox.audit_findings() IS 'events that the watermark has passed without an acknowledgement, and an altered sequence, for outbox.health()';
CREATE FUNCTION outbox.records_changed() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_records_changed'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'records_changed' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.records_changed() IS 'trigger of the ledger, outbox.delivery and outbox.ring: when rows are removed by hand, relays restart and audit the log again';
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

CREATE FUNCTION outbox.relay_streams(
    OUT relay integer, OUT stream text, OUT routed boolean, OUT state text, OUT since timestamptz, OUT backlog bigint,
    OUT oldest_pending_age interval, OUT in_flight bigint, OUT last_error text)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_relay_streams'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'relay_streams' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.relay_streams() IS 'part of outbox.stream_status: what each relay of the server shows of each of its streams';
CREATE FUNCTION outbox.stream_states(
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
    IF NOT outbox.library_fits() THEN
        RETURN QUERY SELECT current_setting('outbox.stream'), 'version mismatch', NULL::timestamptz, NULL::bigint, NULL::interval, NULL::bigint, NULL::text;
        RETURN;
    END IF;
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
COMMENT ON FUNCTION outbox.stream_states() IS 'what outbox.stream_status shows, without the counters';
CREATE VIEW outbox.stream_status AS
SELECT s.stream, s.state, s.since, s.backlog, s.oldest_pending_age, s.in_flight, coalesce(g.published, 0) AS published, coalesce(g.bytes, 0) AS bytes,
       coalesce(g.failed, 0) AS failed, coalesce(g.dead_letters, 0) AS dead_letters, g.last_published, s.last_error
FROM outbox.stream_states() s LEFT JOIN outbox.group_counters('s') g ON g.name = pg_catalog.left(s.stream, 127);
COMMENT ON VIEW outbox.stream_status IS 'one row for outbox.stream and for each stream that a route leads to, with its worst state among the relays of the server';
CREATE FUNCTION outbox.named_stream_remedy(stream text, state text, last_error text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN state = 'not connected' THEN 'Other streams are connected, and each needs a connection of its own: check the limits on connections of NATS and of the account.'
            WHEN last_error ~ '"no_ack"' THEN format('Set "no_ack" to false in the configuration of stream %s.', stream)
            WHEN last_error ~ 'could not create' THEN format('Correct what the detail names, in outbox.stream_config or in the route, or create stream %s yourself.', stream)
            WHEN last_error ~* 'no permission to publish|permissions violation' THEN format('Permit the NATS user to publish to the subjects of stream %s.', stream)
            WHEN last_error ~ 'does not exist' THEN format('Create stream %s, or set outbox.stream_create to on and reload.', stream)
            WHEN last_error ~ 'error 10077: maximum' THEN format('Make room in stream %s: raise its limits, or remove messages.', stream)
            ELSE format('Check that the stream has a leader, has storage and takes the subjects: nats stream info %s.', stream) END;
COMMENT ON FUNCTION outbox.named_stream_remedy(text, text, text) IS 'part of outbox.health(): the remedy for one of several streams';
CREATE FUNCTION outbox.stream_findings(OUT stream text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY
        SELECT DISTINCT ON (s.stream) s.stream, CASE s.state WHEN 'not connected' THEN 'not_connected' WHEN 'broker unavailable' THEN 'circuit_open' ELSE 'stream_trouble' END,
               format('stream %s: %s since %s%s', s.stream, s.state, s.since, ': ' || s.last_error), outbox.named_stream_remedy(s.stream, s.state, s.last_error)
        FROM (SELECT r.*, bool_or(r.routed) OVER same AND bool_or(r.state NOT IN ('not connected', 'starting')) OVER same AS apart
              FROM outbox.relay_streams() r WINDOW same AS (PARTITION BY r.relay)) s
        WHERE s.apart AND s.state IN ('not connected', 'stream unavailable', 'broker unavailable', 'refusing')
        ORDER BY s.stream, s.since;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.stream_findings() IS 'each stream in trouble of a database with routes, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('monitor', 'SELECT', 'stream_status', '1.1.0'), ('monitor', 'EXECUTE', 'stream_states', '1.1.0'),
    ('owner', 'ALL', 'relay_streams', '1.1.0'), ('owner', 'ALL', 'named_stream_remedy', '1.1.0'), ('owner', 'ALL', 'stream_findings', '1.1.0');

-- ---- sql/install/38-stream-losses.sql

CREATE TABLE outbox.stream_mark (
    stream           text    PRIMARY KEY,
    life             bigint  NOT NULL,             -- how many losses came before
    sequence         bigint  NOT NULL DEFAULT 0,   -- the highest one that the stream has acknowledged in this life
    named_sequence   bigint  NOT NULL DEFAULT 0,   -- where it has stored the event named_id; 0: unknown
    named_id         text    NOT NULL DEFAULT '',
    witness_sequence bigint  NOT NULL DEFAULT 0,   -- it had got so far by witness_ns of its server's clock; 0: unknown
    witness_ns       bigint  NOT NULL DEFAULT 0,
    created_ns       bigint  NOT NULL DEFAULT 0,
    refilled         boolean NOT NULL DEFAULT false, -- it has events from a repair, so a relay is to move the mark to its end
    absent           boolean NOT NULL DEFAULT false  -- the server says that it does not exist, which may pass
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 200, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = off);
COMMENT ON TABLE outbox.stream_mark IS 'how far each stream has acknowledged events; relays notice by it that a stream has lost some';
SELECT pg_catalog.pg_extension_config_dump('outbox.stream_mark', '');
CREATE TABLE outbox.stream_loss (
    stream       text        NOT NULL,
    life         bigint      NOT NULL,
    noticed_at   timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    evidence     text        NOT NULL,
    to_position  bigint      NOT NULL,
    runs         uuid[]      NOT NULL DEFAULT '{}',  -- the verifies that began later and cover its events
    unverifiable bigint,
    PRIMARY KEY (stream, life)
);
COMMENT ON TABLE outbox.stream_loss IS 'each loss that is neither verified nor forgotten; read it through outbox.stream_losses';
SELECT pg_catalog.pg_extension_config_dump('outbox.stream_loss', '');
CREATE VIEW outbox.stream_losses AS
SELECT DISTINCT ON (l.stream) l.stream, pg_catalog.min(l.noticed_at) OVER same AS noticed_at, pg_catalog.count(*) OVER same AS losses, l.evidence, l.to_position, l.unverifiable,
       pg_catalog.format('SELECT * FROM outbox.verify(stream => %L, to_position => %s, repair => true);', l.stream, l.to_position) AS remedy
FROM outbox.stream_loss l WINDOW same AS (PARTITION BY l.stream) ORDER BY l.stream, l.life DESC;
COMMENT ON VIEW outbox.stream_losses IS 'streams that were created again or went back, and are not verified yet; retention keeps their events. See docs/recovery.md';
COMMENT ON COLUMN outbox.stream_losses.stream IS 'the stream that may have lost events';
COMMENT ON COLUMN outbox.stream_losses.noticed_at IS 'when a relay first noticed it';
COMMENT ON COLUMN outbox.stream_losses.losses IS 'how often it has happened since then';
COMMENT ON COLUMN outbox.stream_losses.evidence IS 'what the relay saw the last time';
COMMENT ON COLUMN outbox.stream_losses.to_position IS 'the stream''s events up to this position are concerned';
COMMENT ON COLUMN outbox.stream_losses.unverifiable IS 'how many of them the last verify could not judge; null before a verify';
COMMENT ON COLUMN outbox.stream_losses.remedy IS 'the call that verifies and repairs them';
CREATE FUNCTION outbox.load_mark(
    stream text, with_ledger boolean, OUT life bigint, OUT sequence bigint, OUT named_sequence bigint, OUT named_id text,
    OUT witness_sequence bigint, OUT witness_ns bigint, OUT created_ns bigint, OUT refilled bigint, OUT highest bigint, OUT absent bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT coalesce(m.life, 0), coalesce(m.sequence, 0), coalesce(m.named_sequence, 0), coalesce(m.named_id, ''), coalesce(m.witness_sequence, 0),
           coalesce(m.witness_ns, 0), coalesce(m.created_ns, 0), (m.refilled IS TRUE)::integer, (m.absent IS TRUE)::integer
    INTO life, sequence, named_sequence, named_id, witness_sequence, witness_ns, created_ns, refilled, absent
    FROM (SELECT) one LEFT JOIN outbox.stream_mark m ON m.stream = stream;
    highest := sequence;
    IF with_ledger THEN
        EXECUTE 'SELECT greatest($1, max(g.stream_sequence)) FROM outbox.ledger g WHERE g.bucket >= $2 AND g.stream = $3 AND g.stream_life = $4'
        INTO highest USING sequence, (SELECT coalesce(max(w.position), 0) / 1024 FROM outbox.watermark w), stream, life;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.load_mark IS 'a stream''s row of outbox.stream_mark, and the highest sequence on record; relays call it';
CREATE FUNCTION outbox.save_mark(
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
        named_sequence = greatest(m.named_sequence, named_sequence), named_id = CASE WHEN named_sequence > m.named_sequence THEN named_id ELSE m.named_id END,
        witness_sequence = greatest(m.witness_sequence, witness_sequence),
        witness_ns = CASE WHEN witness_sequence > m.witness_sequence THEN witness_ns ELSE m.witness_ns END,
        created_ns = CASE WHEN witness_sequence > m.witness_sequence THEN created_ns ELSE m.created_ns END
    WHERE m.stream = stream AND m.life = life;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.save_mark IS 'moves a stream''s mark, and records a loss if one is given; false if another relay has recorded a loss meanwhile; relays call it';
CREATE FUNCTION outbox.loss_trouble(child integer) RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lost text;
BEGIN
    -- Version 1.0.0 recorded no stream.
    IF EXISTS (SELECT FROM outbox.stream_loss) THEN
        EXECUTE format('SELECT l.stream FROM outbox.stream_loss l WHERE EXISTS (SELECT FROM outbox.ledger_%s g
                        WHERE coalesce(g.stream, l.stream) = l.stream AND g.bucket <= l.to_position / 1024 AND g.bucket * 1024 + g.lo <= l.to_position)
                        ORDER BY l.stream LIMIT 1', child) INTO lost;
    END IF;
    IF lost IS NOT NULL OR NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.absent) THEN
        RETURN 'stream ' || lost || ' may have lost some of its events: see outbox.stream_losses';
    END IF;
    -- No relay looks for a stream that is out of use, so its absence would never end.
    EXECUTE format('SELECT min(m.stream) FROM outbox.stream_mark m
                    WHERE m.absent AND (m.stream = current_setting(''outbox.stream'') OR m.stream IN (SELECT p.stream FROM outbox.route_partitions p))
                      AND EXISTS (SELECT FROM outbox.ledger_%s g WHERE coalesce(g.stream, m.stream) = m.stream)', child) INTO lost;
    RETURN 'stream ' || lost || ' does not exist, so it may have lost its events';
END $$;
COMMENT ON FUNCTION outbox.loss_trouble(integer) IS 'which loss or absent stream keeps a range from being removed; null: none';
CREATE FUNCTION outbox.cover_losses(run uuid, stream text, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.stream_loss l SET runs = run || l.runs[1:99]
    WHERE l.stream = coalesce(stream, l.stream)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position < from_position)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position > to_position)
      AND (num_nonnulls(from_time, to_time) = 0
           OR NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND (e.created_at < from_time OR e.created_at > to_time)));
END $$;
COMMENT ON FUNCTION outbox.cover_losses IS 'part of outbox.verify(): notes the losses of which a run that begins now checks all events';
CREATE FUNCTION outbox.close_losses(run uuid) RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    closed text[];
BEGIN
    WITH gone AS (
        DELETE FROM outbox.stream_loss l WHERE run = ANY (l.runs) AND NOT EXISTS (
            SELECT FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND (r.missing > r.repaired OR r.unverifiable > 0))
        RETURNING l.stream)
    SELECT array_agg(g.stream) INTO closed FROM gone g;
    UPDATE outbox.stream_loss l SET unverifiable = r.unverifiable FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND run = ANY (l.runs);
    UPDATE outbox.stream_mark m SET refilled = true
    WHERE m.stream = ANY (closed) OR m.stream IN (SELECT r.stream FROM outbox.verify_runs r WHERE r.batch_id = run AND r.repaired > 0);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.close_losses IS 'part of outbox.verify(): ends the losses that a finished run has shown to be over; true if relays must read the marks again';
CREATE FUNCTION outbox.forget_loss(stream text) RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF stream IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'stream must not be null', DETAIL = 'Losses are forgotten for one stream at a time.',
            HINT = 'outbox.stream_losses lists the streams.';
    END IF;
    DELETE FROM outbox.stream_loss l WHERE l.stream = stream;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RAISE LOG USING MESSAGE = format('the loss of stream "%s" in database "%s" is forgotten, by "%s"', stream, current_database(), session_user);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.forget_loss(text) IS
'ends the alarm stream_lost_events of a stream without a repair, so that retention removes its events again. The call is logged, and returns false if there was no alarm';
CREATE FUNCTION outbox.stream_loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'stream_lost_events', format('stream %s may have lost events up to position %s, noticed at %s: %s%s', l.stream, l.to_position, l.noticed_at, l.evidence,
                                            '; a verify could not judge ' || nullif(l.unverifiable, 0) || ' events, so replay them if they are needed'),
               CASE WHEN l.unverifiable > 0 THEN format('SELECT outbox.forget_loss(%L);', l.stream) ELSE l.remedy END
        FROM outbox.stream_losses l;
END $$;
COMMENT ON FUNCTION outbox.stream_loss_findings() IS 'streams that may have lost events, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'SELECT', 'stream_losses', '1.1.0'), ('operator', 'EXECUTE', 'forget_loss', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_mark, stream_loss, load_mark, save_mark, loss_trouble, cover_losses, close_losses, stream_loss_findings}'::name[]), '1.1.0';

-- ---- sql/install/40-outside-relays.sql

COMMENT ON FUNCTION outbox.claim IS
'hands this session up to max_events events to publish, at most one for each aggregate. If there is none, it waits for up to `wait`. See docs/outside-relays.md';
COMMENT ON FUNCTION outbox.settle(bigint[]) IS
'records claimed events as published, and returns their number. It ignores positions that this session has not claimed';
COMMENT ON FUNCTION outbox.fail IS
'records that a claimed event could not be published, and returns false if this session has not claimed it.
The event is retried with back-off. It becomes a dead letter after outbox.max_attempts, or at once if `permanent` is true. With `counts => false`, the broker is at fault and no attempt is used';
COMMENT ON FUNCTION outbox.renew() IS
'renews this session''s lease and returns the time at which it ends. It fails if the lease, and with it every claimed event, was lost';
COMMENT ON FUNCTION outbox.release() IS
'gives up this session''s share of the aggregates and its claimed events. The end of the session does the same';
COMMENT ON FUNCTION outbox.error_counts() IS
'counts the failed attempts to publish in this database since the server started, by class of error (see docs/delivery.md). JetStream''s error code decides the class:

- `unknown`: 10158.
- `broker`: 10002, 10004 to 10009, 10023, 10028, 10035, 10039, 10041, 10047, 10076, 10120.
- `stream`: 10051, 10053, 10059, 10060, 10063, 10077, 10096, 10109, 10118, 10166, 10167, 10169, 10188, 10190, 10194, and any unlisted code with status 5xx.
- `event, permanent`: 10054, 10070, 10071, 10097, 10111, 10164, 10165, 10189, 10191. The codes 10002 and 10077 are also permanent if the event would not fit into empty storage.
- `event, transient`: any other code';
INSERT INTO outbox.privileges SELECT 'relay', 'EXECUTE', unnest('{claim, settle, fail, renew, release}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'error_counts');

-- ---- sql/install/48-clock.sql

CREATE TABLE outbox.clock_spans (
    boot   text,                             -- of the machine; NULL: the time before anything was recorded
    booted timestamptz,                      -- steady time at uptime 0
    since  timestamptz NOT NULL,
    until  timestamptz NOT NULL,
    shift  interval    NOT NULL
);
ALTER TABLE outbox.clock_spans REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.clock_spans IS 'the periods in which the system''s clock was not set, and its distance from the steady time by which retention goes';
INSERT INTO outbox.clock_spans VALUES (NULL, NULL, '-infinity', pg_catalog.clock_timestamp(), '0');
CREATE FUNCTION outbox.clock_readings(OUT boot text, OUT since interval, OUT until interval, OUT booted timestamptz, OUT is_current boolean)
RETURNS SETOF record LANGUAGE c VOLATILE ROWS 2 AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_clock_readings'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'clock_readings' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.clock_readings() IS 'the spans since the server started, by uptime, with the system''s time at uptime 0; none if the library is not preloaded';
CREATE FUNCTION outbox.clock_history(
    OUT boot text, OUT booted timestamptz, OUT since timestamptz, OUT until timestamptz, OUT shift interval, OUT is_current boolean)
RETURNS SETOF record LANGUAGE plpgsql STABLE ROWS 4 SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
#variable_conflict use_column
DECLARE
    origin timestamptz;
    server record;
BEGIN
    IF outbox.library_fits() THEN
        SELECT r.boot, r.since, r.booted, max(r.until) OVER () AS now INTO server FROM outbox.clock_readings() r ORDER BY r.since LIMIT 1;
    END IF;
    IF NOT FOUND THEN
        RETURN QUERY SELECT NULL::text, NULL::timestamptz, '-infinity'::timestamptz, clock_timestamp(), '0'::interval, true;
        RETURN;
    END IF;
    -- After a reboot or a failover, steady time goes on from the last record, and only the time for which this server has run is counted.
    origin := coalesce(
        (SELECT s.booted FROM outbox.clock_spans s WHERE s.boot = server.boot ORDER BY s.until DESC LIMIT 1),
        (SELECT s.until - least(greatest(s.until + s.shift - server.booted, server.since), server.now) FROM outbox.clock_spans s ORDER BY s.until DESC LIMIT 1),
        server.booted);
    RETURN QUERY
        WITH live AS MATERIALIZED (
            SELECT r.boot, origin, origin + r.since AS since, origin + r.until, r.booted - origin, r.is_current FROM outbox.clock_readings() r
        )
        SELECT * FROM live
        UNION ALL
        -- The last recorded span went on until the server stopped.
        SELECT s.boot, s.booted, s.since, CASE WHEN s.until = max(s.until) OVER () THEN greatest(s.until, origin + server.since) ELSE s.until END, s.shift, false
        FROM outbox.clock_spans s WHERE NOT EXISTS (SELECT FROM live l WHERE l.boot = s.boot AND l.since = s.since)
        UNION ALL
        SELECT NULL, NULL, '-infinity', origin + server.now, '0', false WHERE NOT EXISTS (SELECT FROM outbox.clock_spans);
END $$;
COMMENT ON FUNCTION outbox.clock_history() IS 'outbox.clock_spans together with the spans that only shared memory has; the current one ends now';
CREATE FUNCTION outbox.record_clock() RETURNS timestamptz LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH history AS MATERIALIZED (
             SELECT * FROM (SELECT DISTINCT ON (c.since, c.shift) * FROM outbox.clock_history() c ORDER BY c.since, c.shift, c.is_current DESC, c.until DESC) h
             ORDER BY h.until DESC LIMIT 200),
         old AS (DELETE FROM outbox.clock_spans),
         new AS (INSERT INTO outbox.clock_spans SELECT h.boot, h.booted, h.since, h.until, h.shift FROM history h)
    SELECT h.until FROM history h WHERE h.is_current
$$;
COMMENT ON FUNCTION outbox.record_clock() IS 'brings outbox.clock_spans up to date and returns the steady time; only the cleaner calls it';
CREATE FUNCTION outbox.add_clock_spans() RETURNS bigint LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH added AS (
        INSERT INTO outbox.clock_spans SELECT h.boot, h.booted, h.since, h.until, h.shift FROM outbox.clock_history() h
        WHERE outbox.library_fits()
          AND NOT EXISTS (SELECT FROM outbox.clock_spans s WHERE s.since = h.since AND s.shift = h.shift AND (s.until >= h.until OR h.is_current))
        RETURNING 1)
    SELECT count(*) FROM added
$$;
COMMENT ON FUNCTION outbox.add_clock_spans() IS 'adds to outbox.clock_spans what only shared memory has, and returns the number of rows';
CREATE FUNCTION outbox.steady_time(system_time timestamptz DEFAULT NULL) RETURNS timestamptz
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
    SELECT least($1 - h.shift, h.until) FROM outbox.clock_history() h WHERE h.is_current
$$;
COMMENT ON FUNCTION outbox.steady_time(timestamptz) IS 'the steady time now, or at a past time as the system''s clock counts now';
CREATE FUNCTION outbox.stamps_since(cutoff timestamptz) RETURNS tstzmultirange
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    -- A timestamp is taken a moment before the clock is checked.
    slack CONSTANT interval := '5 s';
BEGIN
    IF cutoff = '-infinity' THEN
        RETURN '{(,)}';
    END IF;
    RETURN (
        SELECT range_agg(tstzrange(
            CASE WHEN h.since = h.oldest THEN cutoff ELSE greatest(h.since - slack, cutoff) END + h.shift,
            -- It is unknown how far an earlier machine's clock got after its last record; the cleaner writes one each hour.
            CASE WHEN h.boot = h.current_boot THEN h.until + h.shift + slack WHEN h.boot IS NOT NULL THEN h.until + h.shift + interval '1 day' END, '(]'))
        FROM (SELECT *, min(c.since) OVER () AS oldest, max(c.boot) FILTER (WHERE c.is_current) OVER () AS current_boot FROM outbox.clock_history() c) h
        WHERE h.until > cutoff OR h.is_current);
END $$;
COMMENT ON FUNCTION outbox.stamps_since(timestamptz) IS 'the timestamps that the system''s clock may have shown after a steady time; a row with any other timestamp is older';
CREATE FUNCTION outbox.clock_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    moved interval;
    moved_since_boot interval;
BEGIN
    WITH history AS MATERIALIZED (SELECT * FROM outbox.clock_history())
    SELECT c.shift - (array_agg(h.shift ORDER BY h.since))[1], c.shift - (array_agg(h.shift ORDER BY h.since) FILTER (WHERE h.boot = c.boot))[1]
    INTO moved, moved_since_boot
    FROM history c JOIN history h ON h.until > c.until - interval '1 hour' WHERE c.is_current GROUP BY c.shift;
    IF greatest(moved, -moved) > (CASE WHEN greatest(moved_since_boot, -moved_since_boot) > '1 min' THEN '1 min' ELSE '1 day' END)::interval THEN
        RETURN QUERY
            SELECT 'clock_jumped', format('the system''s clock has jumped %s by %s; retention ignores the jump',
                                          CASE WHEN moved > '0' THEN 'forward' ELSE 'back' END, date_trunc('second', justify_hours(greatest(moved, -moved)))), NULL::text;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.clock_findings() IS 'a step of the system''s clock within the last hour, for outbox.health()';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{clock_spans, clock_readings, clock_history, record_clock, add_clock_spans, steady_time, stamps_since, clock_findings}'::name[]);

-- ---- sql/install/49-dumps.sql

CREATE TABLE outbox.awaited_dumps (
    pid     integer     NOT NULL,
    started timestamptz NOT NULL
);
ALTER TABLE outbox.awaited_dumps REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.awaited_dumps IS 'the dumps that were under way when a range was last due for removal';
CREATE FUNCTION outbox.running_dumps(OUT pid integer, OUT started timestamptz)
RETURNS SETOF record LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.pid, a.xact_start FROM pg_stat_activity a
    WHERE a.datname = current_database() AND a.backend_xmin IS NOT NULL AND a.xact_start IS NOT NULL
      AND (a.application_name = 'pg_dump' OR a.pid IN (
          SELECT l.pid FROM pg_locks l WHERE l.relation IN ('pg_extension'::regclass, 'pg_foreign_table'::regclass)
          GROUP BY l.pid HAVING count(DISTINCT l.relation) = 2))
$$;
COMMENT ON FUNCTION outbox.running_dumps() IS 'the sessions of pg_dump in this database';
CREATE FUNCTION outbox.dump_trouble() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('a dump is under way (process %s, since %s)', d.pid, d.started) FROM outbox.running_dumps() d ORDER BY d.started LIMIT 1
$$;
COMMENT ON FUNCTION outbox.dump_trouble() IS 'which dump keeps all ranges from being removed; null: none';
CREATE FUNCTION outbox.await_dumps() RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM outbox.awaited_dumps;
    INSERT INTO outbox.awaited_dumps SELECT d.pid, d.started FROM outbox.running_dumps() d;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.await_dumps() IS 'whether a range that is due must wait for a dump; notes the dump for outbox.health()';
CREATE FUNCTION outbox.dump_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'retention_held_up', format('events are due for removal, but a dump is under way (process %s, since %s)', d.pid, d.started),
               format('They are removed after the dump. If the dump hangs, run SELECT pg_terminate_backend(%s);', d.pid)
        FROM outbox.awaited_dumps d, LATERAL pg_stat_get_activity(d.pid) a WHERE a.xact_start = d.started ORDER BY d.started LIMIT 1;
END $$;
COMMENT ON FUNCTION outbox.dump_findings() IS 'the dump that retention waits for, for outbox.health()';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{awaited_dumps, running_dumps, dump_trouble, await_dumps, dump_findings}'::name[]);

-- ---- sql/install/50-retention.sql

CREATE OR REPLACE FUNCTION outbox.range_keeps_dead(child integer, before timestamptz, dead_before timestamptz)
RETURNS SETOF bigint LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- A scalar sub-select: by index, whatever statistics say.
    RETURN QUERY EXECUTE format('SELECT d.position FROM outbox.delivery d WHERE (d.state IN (''r'', ''b'', ''p'')
         OR d.state = ''f'' AND (d.failed_at <@ $2) IS NOT FALSE OR d.state = ''x'' AND d.discarded_at <@ $1)
        AND (SELECT true FROM outbox.log_%s l WHERE l.position = d.position)', child)
    USING outbox.stamps_since(before), outbox.stamps_since(dead_before);
END $$;
CREATE OR REPLACE FUNCTION outbox.range_keeps(child integer, before timestamptz, dead_before timestamptz, max_rows integer)
RETURNS SETOF bigint LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY EXECUTE format('SELECT k FROM outbox.range_keeps_dead($1, $2, $3) k UNION ALL %s LIMIT $4',
        CASE WHEN outbox.library_fits() THEN 'SELECT k FROM outbox.range_unacknowledged($1, $4) k'
             ELSE format('SELECT l.position FROM outbox.log_%s l WHERE outbox.settled_at(l.position) IS NULL
                          AND (SELECT true FROM outbox.delivery d WHERE d.position = l.position) IS NULL', child) END)
    USING child, before, dead_before, max_rows;
END $$;
COMMENT ON FUNCTION outbox.range_keeps(integer, timestamptz, timestamptz, integer) IS
'positions of a range that must not be removed: events without an acknowledgement, and those of range_keeps_dead(); max_rows of them';
CREATE FUNCTION outbox.range_has_expired(child integer, before timestamptz, dead_before timestamptz)
RETURNS boolean LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    result boolean;
BEGIN
    EXECUTE format('SELECT EXISTS (SELECT d.position FROM outbox.delivery d
        WHERE d.state <> ''d'' AND d.state IN (''f'', ''x'') AND (SELECT true FROM outbox.log_%s l WHERE l.position = d.position)
        EXCEPT SELECT outbox.range_keeps_dead($1, $2, $3))', child) INTO result USING child, before, dead_before;
    RETURN result;
END $$;
COMMENT ON FUNCTION outbox.range_has_expired(integer, timestamptz, timestamptz) IS 'whether a range has a dead letter or a discarded event that is old enough to be removed';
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
        reason := 'its newest event was published at ' || young;
    ELSIF NOT sealed AND NOT as_if_closed THEN
        reason := 'a transaction that may have written into it is open, or it is in use';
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
CREATE OR REPLACE FUNCTION outbox.retention_cutoffs(OUT before timestamptz, OUT dead_before timestamptz)
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN current_setting('outbox.retention') <> '-1' THEN outbox.steady_time() - current_setting('outbox.retention')::interval END,
           CASE WHEN current_setting('outbox.dead_letter_retention') <> '-1'
                THEN outbox.steady_time() - current_setting('outbox.dead_letter_retention')::interval ELSE '-infinity' END;
END;
COMMENT ON FUNCTION outbox.retention_cutoffs() IS 'the steady times up to which published events and dead letters may be removed';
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
        SELECT s.newest, coalesce(s.reason, outbox.archive_trouble(child), outbox.dump_trouble(), 'it will go soon') INTO newest, kept_because
        FROM outbox.range_survey(child, r.before, r.dead_before, 10000) s;
        RETURN NEXT;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.ranges() IS
'lists the ranges of events in the log, oldest first, with their size and the reason why each is still kept. outbox.purges lists the removed ranges';
CREATE OR REPLACE FUNCTION outbox.purge(
    older_than interval DEFAULT NULL, before timestamptz DEFAULT NULL, dry_run boolean DEFAULT false,
    OUT action text, OUT child integer, OUT events bigint, OUT bytes bigint, OUT carried_over bigint, OUT first_position bigint,
    OUT last_position bigint, OUT oldest timestamptz, OUT newest timestamptz, OUT reason text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    cutoffs record;
    marked bigint;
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
        reason := CASE WHEN r.why IS NULL AND NOT dry_run
            THEN coalesce(outbox.dump_trouble(), outbox.archive_trouble(child), 'another session is using it, or it changed just now') ELSE r.why END;
        RETURN NEXT;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.purge IS
'removes the ranges whose events were all published up to the time `before`, or at least `older_than` ago. Without either, it uses outbox.retention.
It returns a row for each range, with the reason if the range is kept. With `dry_run` it removes nothing.

- It needs READ COMMITTED and a background worker, and a rollback does not undo it. If no worker is free within 5 seconds, it fails with SQLSTATE 53000.
- It waits up to a second for a range that another session is reading, and then keeps that range.
- It returns when the disk space has been freed. If it is cancelled, the space of ranges that are already removed is freed at once.
- `before` counts back from the clock as it is set now, so `now() - interval ''1 day''` means one day ago even if the clock is wrong';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'ranges'), ('operator', 'EXECUTE', 'purge');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{range_keeps_dead, range_keeps, range_has_expired, range_figures, range_survey, retention_cutoffs, run_cleaner}'::name[]);

-- ---- sql/install/55-archive.sql

COMMENT ON VIEW outbox.archive_files IS 'the files that were written to outbox.archive_directory';
CREATE OR REPLACE FUNCTION outbox.archive_plan(
    child integer, before timestamptz, dead_before timestamptz, max_kept integer,
    OUT range bigint, OUT ledger_rows bigint, OUT kept bigint[], OUT has_file boolean, OUT has_url boolean)
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT r.generation INTO range FROM outbox.ring r WHERE r.child = child;
    EXECUTE format('SELECT count(*) FROM outbox.ledger_%s', child) INTO ledger_rows;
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
COMMENT ON FUNCTION outbox.verify_archive() IS
'reads every file of the archive, and compares it with its manifest and with outbox.archive_files.
It returns one row for each known file, each unknown file, and each range that was removed without a file. `problem` is null if nothing is wrong';
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'archive_files',
    '{range, file, first_position, last_position, first_time, last_time, events, text_bytes, file_bytes, sha256, archived_at, removed_at}');
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'verify_archive');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{archives, archive_troubles, archive_plan, archive_trouble}'::name[]);

-- ---- sql/update/55-replay.sql

ALTER TABLE outbox.replay_job ADD has_start boolean NOT NULL DEFAULT false, ADD ranges bigint[];
ALTER TABLE outbox.replay_job DROP CONSTRAINT replay_job_source_check,
    ADD CONSTRAINT replay_job_source_check CHECK (source IN ('log', 'query', 'archive', 'clickhouse', 'verify'));

-- ---- sql/install/56-replay.sql

COMMENT ON FUNCTION outbox.subject_of IS 'where an event is published: its own subject, or that of its route, or that of outbox.subject_template';
CREATE OR REPLACE FUNCTION outbox.replay_query(job outbox.replay_job) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    statement text;
BEGIN
    IF job.source = 'log' THEN
        -- Scalar sub-selects: by index, whatever statistics say.
        statement := 'SELECT l.* FROM outbox.log l
            WHERE coalesce((SELECT d.state = ''d'' FROM outbox.delivery d WHERE d.position = l.position), outbox.settled_at(l.position) IS NOT NULL)';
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
        RAISE invalid_parameter_value USING MESSAGE = 'target_url is not a list of NATS URLs', HINT = 'Example: nats://nats.example.com:4222';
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
CREATE FUNCTION outbox.removed_between(from_position bigint, to_position bigint, from_time timestamptz, to_time timestamptz, ranges bigint[] DEFAULT NULL)
RETURNS text LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    lo bigint;
    hi bigint;
BEGIN
    SELECT min(greatest(p.first_position, from_position)), max(least(p.last_position, to_position)) INTO lo, hi
    FROM outbox.purges p
    WHERE p.events > 0 AND from_position <= to_position AND p.last_position >= from_position AND p.first_position <= to_position
      AND coalesce(p.newest, p.at) >= from_time AND p.oldest <= to_time
      AND (ranges IS NULL OR p.generation = ANY (ranges) OR p.generation > (SELECT max(g) FROM unnest(ranges) g));
    IF lo IS NULL OR (SELECT count(*) FROM outbox.log l WHERE l.position BETWEEN lo AND hi) > hi - lo THEN
        RETURN NULL;
    END IF;
    RETURN format('retention has removed events between positions %s and %s', lo, hi);
END $$;
COMMENT ON FUNCTION outbox.removed_between IS
'says which events of these positions and times retention may have removed, or returns null if none; with ranges, only removals of these and later ranges count';
CREATE FUNCTION outbox.report_removed(job outbox.replay_job, dry_run boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    removed text := outbox.removed_between(job.from_position, job.to_position, job.from_time, job.to_time);
    remedy constant text := 'Replay those from the archive, and the log with a from_position after them.';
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
COMMENT ON FUNCTION outbox.report_removed IS 'refuses a replay of the log that starts among removed events; a dry run, and a replay without a start, are only told';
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
            HINT = format('Name the stream: target_stream => ''%s''.', current_setting('outbox.stream'));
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
        SELECT p.from_position, p.to_position INTO job.from_position, job.to_position
        FROM outbox.positions_between(job.from_position, job.to_position, job.from_time, job.to_time) p;
        -- The log is locked by now, so no range is removed before this transaction ends.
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
It also only counts if `target_stream`, `target_prefix` and `target_url` are all null, unless the database has routes and you pass `dry_run => false`. See docs/replay.md';
COMMENT ON FUNCTION outbox.replay_cancel(uuid) IS
'cancels a replay, and returns false if it has already ended. Events that were sent are not recalled. outbox.replay_resume() can continue the replay';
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
    RAISE NOTICE USING MESSAGE = format('the replay goes on behind position %s', job.position_reached),
        DETAIL = format('%s events behind it are stored already and are sent again, under the same Nats-Msg-Id; outbox.replays counts them as repeated.', job.ahead);
    PERFORM outbox.tell_replayers();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.replay_resume(uuid) IS
'continues a stopped or cancelled replay after the position that it has reached. A few events may be sent twice, which outbox.replays counts as repeated.
Returns false if the job is running, is done, or belongs to outbox.verify()';
CREATE OR REPLACE VIEW outbox.replays AS
SELECT j.batch_id, j.state, j.requested_by, j.requested_at, j.source,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user)
            THEN CASE j.source WHEN 'clickhouse' THEN pg_catalog.regexp_replace(j.source_text, '//.*@', '//***@') ELSE j.source_text END END AS source_text,
       j.subject, j.event_type, j.aggregate_type, j.aggregate_id,
       nullif(j.from_time, '-infinity') AS from_time, nullif(j.to_time, 'infinity') AS to_time, j.from_position, j.to_position,
       pg_catalog.regexp_replace(j.target_url, '//[^,]*@', '//***@', 'g') AS target_url,
       coalesce(j.target_stream, CASE WHEN NOT EXISTS (SELECT FROM outbox.routing) THEN pg_catalog.current_setting('outbox.stream') END) AS target_stream, j.target_prefix, j.rate,
       j.total, j.done, j.repeated, j.runs, j.position_reached, j.time_reached, j.last_error, j.started_at, j.updated_at, j.finished_at
FROM outbox.replay_job j;
COMMENT ON VIEW outbox.replays IS 'all replays, with their source, filters, target and progress';
CREATE OR REPLACE VIEW outbox.replay_progress AS
SELECT p.batch_id, p.state, p.done, p.total, p.rate,
       CASE WHEN p.state IN ('queued', 'running') AND p.rate > 0
            THEN pg_catalog.make_interval(secs => greatest(p.total - p.done, 0)::double precision / p.rate) END AS eta,
       p.position_reached, p.time_reached, p.repeated, p.last_error, p.updated_at
FROM (SELECT j.batch_id, j.state, j.done, j.total, j.position_reached, j.time_reached, j.repeated, j.last_error, j.updated_at,
             pg_catalog.round((j.done - j.run_done) / nullif(extract(epoch FROM coalesce(j.finished_at, j.updated_at) - j.started_at), 0), 1) AS speed
      FROM outbox.replay_job j) q,
     LATERAL (SELECT q.batch_id, q.state, q.done, q.total, q.speed AS rate, q.position_reached, q.time_reached, q.repeated, q.last_error, q.updated_at) p;
COMMENT ON VIEW outbox.replay_progress IS 'the progress of each replay';
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{replays, replay_progress}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{replay, replay_cancel, replay_resume}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('reader', 'EXECUTE', 'removed_between', '1.1.0');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{replay_job, subject_matches, subject_of, tell_replayers, replay_query, replay_survey, check_replay, is_nats_url, is_clickhouse_url,
             positions_between, report_removed, require_replay, replay_for}'::name[]);

-- ---- sql/install/57-filters.sql

CREATE FUNCTION outbox.encoded_filter(filter text, aggregate_type text, aggregate_id text, subject_template text)
RETURNS text LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_encoded_filter'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'encoded_filter' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.encoded_filter IS
'a filter with its values encoded as in the subjects of a template, or null if that changes nothing; the aggregate is an example of what may be meant';
CREATE FUNCTION outbox.check_filter(filter text) RETURNS void
LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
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
COMMENT ON FUNCTION outbox.check_filter(text) IS 'warns of a filter that misses events because of how subjects are encoded';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{encoded_filter, check_filter}'::name[]), '1.1.0';

-- ---- sql/install/58-verify.sql

CREATE TABLE outbox.verify_runs (
    batch_id       uuid        NOT NULL,
    stream         text        NOT NULL,
    started_at     timestamptz NOT NULL,
    finished_at    timestamptz,
    from_time      timestamptz,
    to_time        timestamptz,
    from_position  bigint,
    to_position    bigint,
    repair         boolean     NOT NULL,
    last_position  bigint      NOT NULL,
    stream_created text,
    last_sequence  bigint,
    checked        bigint,
    missing        bigint,
    expired        bigint,
    unverifiable   bigint,
    duplicated     bigint,
    out_of_order   bigint,
    repaired       bigint,
    replayed       bigint,
    unpublished    bigint,
    PRIMARY KEY (batch_id, stream)
);
COMMENT ON TABLE outbox.verify_runs IS 'the last 100 calls of outbox.verify(): one row for each stream, with the arguments and the counts';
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
CREATE TABLE outbox.verify_finding (
    batch_id uuid    NOT NULL,
    position bigint  NOT NULL,
    finding  text    NOT NULL,
    stream   text    NOT NULL,
    event_id uuid    NOT NULL,
    sequence bigint,
    detail   text    NOT NULL,
    repaired boolean NOT NULL DEFAULT false,
    PRIMARY KEY (batch_id, position, finding)
);
COMMENT ON TABLE outbox.verify_finding IS 'what the last comparison of outbox.verify() has found; read it through outbox.verify_findings';
CREATE VIEW outbox.verify_findings AS
SELECT f.stream, f.finding, f.position, f.event_id, f.sequence, f.detail, f.repaired, f.batch_id FROM outbox.verify_finding f;
COMMENT ON VIEW outbox.verify_findings IS 'what the last comparison of outbox.verify() has found: the first 1,000 events of each kind';
COMMENT ON COLUMN outbox.verify_findings.finding IS 'missing, expired, unverifiable, duplicated or out_of_order';
COMMENT ON COLUMN outbox.verify_findings.sequence IS 'of the duplicate, or of the message that is out of order';
COMMENT ON COLUMN outbox.verify_findings.detail IS 'why the event counts as that';
COMMENT ON COLUMN outbox.verify_findings.repaired IS 'whether this run has sent the event again, and got an acknowledgement';
COMMENT ON COLUMN outbox.verify_findings.batch_id IS 'the run, see outbox.verify_runs';
CREATE FUNCTION outbox.verify_begin(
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
        AND NOT EXISTS (SELECT FROM outbox.stream_loss l WHERE l.stream = stream) THEN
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
COMMENT ON FUNCTION outbox.verify_begin IS 'part of outbox.verify(): creates its job and its record, and removes old ones';
CREATE FUNCTION outbox.verify_in_worker(from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text, repair boolean)
RETURNS uuid LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_verify_in_worker'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'verify_in_worker' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.verify_in_worker IS 'part of outbox.verify(): starts a replay worker, waits until it has verified, and returns the batch_id';
CREATE FUNCTION outbox.check_verify(from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF from_time > to_time OR from_position > to_position THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the range to verify ends before it begins',
            DETAIL = CASE WHEN from_time > to_time THEN format('It goes from %s to %s.', from_time, to_time)
                          ELSE format('It goes from position %s to %s.', from_position, to_position) END,
            HINT = 'Exchange the two arguments.';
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
COMMENT ON FUNCTION outbox.check_verify IS 'part of outbox.verify(): refuses invalid arguments';
CREATE FUNCTION outbox.verify(
    from_time timestamptz DEFAULT NULL, to_time timestamptz DEFAULT NULL, from_position bigint DEFAULT NULL, to_position bigint DEFAULT NULL,
    INOUT stream text DEFAULT NULL, repair boolean DEFAULT false,
    OUT checked bigint, OUT missing bigint, OUT expired bigint, OUT unverifiable bigint, OUT duplicated bigint, OUT out_of_order bigint, OUT repaired bigint)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    run uuid;
    removed text;
    unpublished numeric;
BEGIN
    PERFORM outbox.check_verify(from_time, to_time, from_position, to_position, stream);
    run := outbox.verify_in_worker(from_time, to_time, from_position, to_position, stream, repair IS TRUE);
    IF from_time IS NOT NULL OR from_position IS NOT NULL THEN
        removed := outbox.removed_between(coalesce(from_position, 1), coalesce(to_position, 9223372036854775807), coalesce(from_time, '-infinity'), coalesce(to_time, 'infinity'));
    END IF;
    IF removed IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = removed, DETAIL = 'Only the events that the log still has were checked.', HINT = 'Replay older ones from the archive. See docs/recovery.md.';
    END IF;
    SELECT sum(r.unpublished) INTO unpublished FROM outbox.verify_runs r WHERE r.batch_id = run;
    IF unpublished > 0 THEN
        RAISE NOTICE USING MESSAGE = format('events that are not published were not checked: %s', unpublished), DETAIL = 'They are pending, dead or discarded.';
    END IF;
    RETURN QUERY SELECT r.stream, r.checked, r.missing, r.expired, r.unverifiable, r.duplicated, r.out_of_order, r.repaired
                 FROM outbox.verify_runs r WHERE r.batch_id = run ORDER BY r.stream COLLATE "C";
END $$;
COMMENT ON FUNCTION outbox.verify IS
'reads the streams and compares them with the published events of the log (times by created_at, ranges inclusive); with repair, sends the missing events again; returns one row for each stream; see docs/verify.md';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{verify_finding, verify_begin, verify_in_worker, check_verify}'::name[]), '1.1.0';

-- ---- sql/install/60-capture.sql

CREATE OR REPLACE FUNCTION outbox.rule_tables(target regclass)
RETURNS SETOF regclass LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp
AS $$
    WITH RECURSIVE tree (relid) AS (
        SELECT $1::oid
        UNION SELECT i.inhrelid FROM tree JOIN pg_inherits i ON i.inhparent = tree.relid AND NOT i.inhdetachpending
                                          JOIN pg_class c ON c.oid = i.inhrelid AND c.relispartition)
    SELECT relid::regclass FROM tree
$$;
CREATE OR REPLACE FUNCTION outbox.rule_save_for(caller oid, kind text, target regclass, name text, settings jsonb)
RETURNS bigint LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rule_id bigint;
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

    -- of tables that were dropped
    EXECUTE format('DELETE FROM outbox.%I s WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = s.target)', kind || '_settings');
    EXECUTE format('SELECT s.id FROM outbox.%I s WHERE s.target = $1 AND s.name = $2', kind || '_settings')
        INTO rule_id USING target, name;
    IF rule_id IS NOT NULL THEN
        PERFORM outbox.rule_drop_triggers(kind, rule_id, target);
        EXECUTE format('DELETE FROM outbox.%I s WHERE s.id = $1', kind || '_settings') USING rule_id;
    END IF;
    IF settings IS NULL THEN
        RETURN rule_id;
    END IF;

    -- A new id each time: a dump restored over it can't mix up two lives.
    rule_id := outbox.unused_id(kind || '_settings');
    EXECUTE format('INSERT INTO outbox.%I OVERRIDING SYSTEM VALUE SELECT (jsonb_populate_record(NULL::outbox.%1$I, $1)).*', kind || '_settings')
        USING settings || jsonb_build_object('id', rule_id, 'target', target::oid, 'name', name);
    PERFORM outbox.rule_complete();
    RETURN rule_id;
END $$;
CREATE EVENT TRIGGER outbox_follow_triggers ON ddl_command_end WHEN TAG IN ('CREATE TRIGGER') EXECUTE FUNCTION outbox.follow_ddl();
ALTER EVENT TRIGGER outbox_follow_triggers ENABLE ALWAYS;
COMMENT ON EVENT TRIGGER outbox_follow_triggers IS 'makes the condition of a new or restored capture run as the table''s owner';
CREATE FUNCTION outbox.unconfined_conditions() RETURNS oid[] LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_unconfined_conditions'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'unconfined_conditions' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.unconfined_conditions() IS 'part of outbox.lint(): the triggers of captures whose condition runs with the rights of the writer';
CREATE FUNCTION outbox.confine_conditions() RETURNS integer LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_confine_conditions'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'confine_conditions' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.confine_conditions() IS
'makes the conditions of all captures run as their table''s owner, if outbox.lint() reports one that does not; returns the number of triggers changed';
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
    settings    pg_catalog.jsonb;
    rule_id     bigint;
    op          pg_catalog.record;
BEGIN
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
- `on_drift` decides whether writes raise a `warning` or an `error` after a named column or the projection was dropped.
- `name` identifies the capture, and a second call with the same name replaces it. Captures with different names fire in the order of their creation';
COMMENT ON FUNCTION outbox.uncapture(regclass, text) IS
'ends a capture and drops its triggers. Returns false if there was none. The table''s owner calls it';
CREATE FUNCTION outbox.trigger_definition(trigger oid) RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT pg_catalog.pg_get_triggerdef($1);
END;
COMMENT ON FUNCTION outbox.trigger_definition(oid) IS 'pg_get_triggerdef() under the settings with which outbox.capture() reads a condition';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('public', 'EXECUTE', 'trigger_definition', '1.1.0');
CREATE OR REPLACE VIEW outbox.captures AS
SELECT s.target AS captured, s.name, s.aggregate_type, s.key_columns AS aggregate_id,
       s.insert_event, s.update_event, s.delete_event, s.truncate_event,
       (SELECT pg_catalog.regexp_replace(pg_catalog.substring(outbox.trigger_definition(t.oid), ' WHEN [(](.*)[)] EXECUTE FUNCTION '),
                                         '^[(][(]''outbox evaluates this as the owner of the table''::[a-z_."]+ IS NOT NULL[)] OR (.*)[)]$', E'\\1')
        FROM pg_catalog.pg_trigger t
        WHERE t.tgrelid = s.target AND t.tgqual IS NOT NULL AND pg_catalog.starts_with(t.tgname, outbox.rule_trigger_prefix('capture', s.id)) LIMIT 1) AS condition,
       s.changed_columns AS changed, s.columns, s.except_columns, s.projection, s.old_values, s.unchanged_updates,
       s.subject_column, pg_catalog.jsonb_object(s.header_names, s.header_columns) AS header_columns, s.version_column, s.dataschema,
       CASE WHEN s.split_key_changes THEN 'split' ELSE 'update' END AS on_key_change,
       CASE WHEN s.truncate_event IS NULL THEN 'error' ELSE 'event' END AS on_truncate,
       CASE WHEN s.fail_on_drift THEN 'error' ELSE 'warning' END AS on_drift, s.replicated,
       outbox.rule_state('capture', s.id, s.target, 1 + pg_catalog.num_nonnulls(s.insert_event, s.update_event, s.delete_event)
                                                      + CASE c.relkind WHEN 'p' THEN 1 ELSE 0 END) AS state, s.id
FROM outbox.capture_settings s JOIN pg_catalog.pg_class c ON c.oid = s.target;
COMMENT ON VIEW outbox.captures IS 'the captures, with the arguments of outbox.capture() and the state of their triggers';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{capture, uncapture, rule_save, rule_check, rule_primary_key, rule_trigger_prefix, capture_projection, capture_check,
             capture_has_truncate_event}'::name[]);
INSERT INTO outbox.privileges SELECT 'public', 'EXECUTE', unnest('{capture_row, capture_cross, guard_row}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'captures'), ('monitor', 'EXECUTE', 'rule_state'), ('monitor', 'EXECUTE', 'rule_trigger_prefix');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{capture_settings, capture_settings_id_seq, guard_settings, guard_settings_id_seq, capture_truncate, guard_truncate, rule_tables,
             rule_complete, rule_drop_triggers, rule_save_for, rule_rename_column, follow_ddl, unconfined_conditions, confine_conditions}'::name[]);

-- ---- sql/update/61-conditions.sql

-- Conditions of existing captures run as the table's owner from now on. Under the old library outbox.lint() reports them instead.
DO $$
BEGIN
    IF outbox.library_fits() THEN
        PERFORM outbox.confine_conditions();
    END IF;
END $$;

-- ---- sql/install/61-guard.sql

COMMENT ON FUNCTION outbox.guard IS
'refuses transactions that change the table without enqueuing an event (SQLSTATE 23000). The table''s owner calls it, and a second call replaces the first. See docs/capture.md.

- `aggregate_type` and `aggregate_id` work as for outbox.capture(). If a key column is dropped, any event is accepted.
- `event => ''any''` accepts an event of any aggregate.
- `on_missing => ''warning''` warns instead of failing.
- `exempt_roles` exempts these roles and their members.

Updates that change nothing, replicated rows and sessions with `outbox.guard = off` need no event. A change that a capture''s condition skips still needs one.
An update of the key needs an event for the old or the new aggregate, and for both if the row changes partitions. TRUNCATE needs an event with the id `*`';
COMMENT ON FUNCTION outbox.unguard(regclass) IS 'ends a guard and drops its triggers. Returns false if there was none. The table''s owner calls it';
COMMENT ON VIEW outbox.guards IS 'the guarded tables, with the arguments of outbox.guard() and the state of their triggers';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE', unnest('{guard, unguard}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'guards');

-- ---- sql/install/61-streams.sql

CREATE FUNCTION outbox.stream_facts(
    OUT stream text, OUT looked_at timestamptz, OUT seen boolean, OUT clustered boolean, OUT in_memory boolean, OUT persists_late boolean,
    OUT discards_new boolean, OUT retention text, OUT replicas bigint, OUT max_age bigint, OUT max_bytes bigint, OUT max_messages bigint,
    OUT bytes bigint, OUT messages bigint, OUT subjects bigint, OUT account_bytes bigint, OUT account_max_bytes bigint)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_stream_facts'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'stream_facts' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.stream_facts() IS 'what each connected relay found at its last look at each of its streams; a limit of 0 is no limit';
CREATE FUNCTION outbox.nats_library(OUT version text, OUT known_up_to text, OUT known boolean)
RETURNS SETOF record LANGUAGE c STABLE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_nats_library'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'nats_library' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.nats_library() IS 'part of outbox.lint(): the version of libnats, and whether the relay''s fast paths are known to work with it';
CREATE FUNCTION outbox.lint_streams(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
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
         format('Set a limit: nats stream edit %s --max-age=7d. For a stream that the relay creates, set "max_age" or "max_bytes" in outbox.stream_config.', s.stream), 'warning'),
        (s.clustered AND s.replicas = 1,
         'has one replica on a cluster', 'Publishing stops while its server is down, and published events are lost with that server''s disk.',
         format('Add replicas: nats stream edit %s --replicas=3. For a stream that the relay creates, see "num_replicas" in outbox.stream_config.', s.stream), 'warning'),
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
    SELECT 'libnats ' || l.version, format('is newer than %s, the last version that this release of outbox knows', l.known_up_to),
           'The relay works, but without its fast paths: it takes about 2.5 times the CPU time for an event.',
           format('Update outbox, or install libnats %s.', l.known_up_to), 'warning'
    FROM outbox.nats_library() l WHERE NOT l.known;
END $$;
COMMENT ON FUNCTION outbox.lint_streams() IS 'part of outbox.lint(): what makes a stream, or the NATS client, unfit for production';
CREATE FUNCTION outbox.storage_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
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
    END IF;
END $$;
COMMENT ON FUNCTION outbox.storage_findings() IS 'storage of NATS that will soon refuse events, for outbox.health()';
CREATE FUNCTION outbox.stream_remedy(state text, last_error text) RETURNS text LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN CASE WHEN state <> 'stream unavailable' THEN NULL
            WHEN last_error ~ '"no_ack"' THEN 'Set "no_ack" to false in the stream''s configuration.'
            WHEN last_error ~ E' outbox\\.stream_config' THEN 'Correct outbox.stream_config as the detail says and reload, or create the stream yourself.' END;
COMMENT ON FUNCTION outbox.stream_remedy(text, text) IS 'part of outbox.health(): the remedy for a stream''s trouble, if it has one of its own';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{stream_facts, nats_library, lint_streams, storage_findings, stream_remedy}'::name[]);

-- ---- sql/install/62-lint.sql

CREATE OR REPLACE VIEW outbox.lint_functions AS
SELECT p.oid, p.oid::regprocedure::text AS name,
       pg_catalog.regexp_replace(pg_catalog.regexp_replace(outbox.lint_source(p.oid), E'--[^\\n]*', '', 'g'), E'/\\*.*?\\*/', '', 'g') AS source
FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
WHERE l.lanname NOT IN ('c', 'internal') AND p.prokind IN ('f', 'p')
  AND p.pronamespace NOT IN ('pg_catalog'::regnamespace, 'information_schema'::regnamespace)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.classid = 'pg_catalog.pg_proc'::regclass AND d.objid = p.oid AND d.deptype = 'e');
CREATE OR REPLACE FUNCTION outbox.lint_rules(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    -- outbox.health() calls it often: planning takes ten times as long as running it
    RETURN QUERY
    WITH rules AS (
        SELECT 'capture' AS kind, s.id, s.target, s.name, s.key_columns,
               s.key_columns || s.changed_columns || s.columns || s.except_columns || s.header_columns || s.subject_column || s.version_column AS columns, c.state
        FROM outbox.capture_settings s JOIN outbox.captures c ON c.id = s.id
        UNION ALL
        SELECT 'guard', s.id, s.target, s.name, s.key_columns, s.key_columns, g.state
        FROM outbox.guard_settings s JOIN outbox.guards g ON g.id = s.id),
    attributes AS (SELECT a.attrelid, a.attname::text AS name, a.attnum, a.attnotnull FROM pg_attribute a WHERE a.attnum > 0 AND NOT a.attisdropped)
    SELECT r.target::text, 'triggers of ' || r.kind || ' "' || r.name || '": ' || r.state,
           CASE WHEN r.kind = 'capture' THEN 'Changes make no events.' ELSE 'Changes without an event are not noticed.' END,
           CASE r.state WHEN 'disabled' THEN 'ALTER TABLE ' || r.target || ' ENABLE TRIGGER ..., for each trigger ' || outbox.rule_trigger_prefix(r.kind, r.id) || '*.'
                ELSE 'Call outbox.' || r.kind || '() again.' END, 'error'
    FROM rules r WHERE r.state NOT IN ('enabled', 'enabled always')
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
    UNION ALL
    SELECT s.target::text, 'projection ' || s.projection || ' of capture "' || s.name || '" is missing',
           'Events have the payload null, and the header "outbox-drift".', 'Create it, or call outbox.capture() again.', 'error'
    FROM outbox.capture_settings s JOIN pg_class c ON c.oid = s.target
    WHERE s.projection IS NOT NULL
      AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
                      WHERE format('%I.%I', n.nspname, p.proname) = s.projection
                        AND p.proargtypes::oid[] = ARRAY['text'::regtype::oid, c.reltype, c.reltype])
    UNION ALL
    SELECT s.target::text, 'exempt role "' || e.role || '" does not exist', 'The exemption is for nobody.',
           'Call outbox.guard() again.', 'info'
    FROM outbox.guard_settings s CROSS JOIN LATERAL unnest(s.exempt_roles) e (role) WHERE to_regrole(quote_ident(e.role)) IS NULL
    UNION ALL
    -- of a partition only: of the table itself outbox.captures tells
    SELECT DISTINCT t.relid::text, 'triggers of ' || s.target || ' are disabled in this partition', 'Its changes make no events.',
           'ALTER TABLE ' || t.relid || ' ENABLE TRIGGER ..., for each trigger outbox_*.', 'error'
    FROM outbox.capture_settings s JOIN pg_class c ON c.oid = s.target AND c.relkind = 'p' CROSS JOIN LATERAL outbox.rule_tables(s.target) t (relid)
    WHERE t.relid <> s.target
      AND EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = t.relid AND g.tgenabled = 'D' AND starts_with(g.tgname, 'outbox_'));
    IF outbox.library_fits() THEN
        RETURN QUERY
        SELECT DISTINCT g.tgrelid::regclass::text, 'condition of a capture runs with the rights of the writer',
               'The table''s owner can gain the rights of every role that writes the table.', 'As a superuser: SELECT outbox.confine_conditions();', 'error'
        FROM unnest(outbox.unconfined_conditions()) u (oid) JOIN pg_trigger g ON g.oid = u.oid AND g.tgparentid = 0;
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.lint_log(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    SELECT c.oid::regclass::text, 'has triggers or row-level security', 'Events are written directly, so enqueueing is refused.',
           'Remove them.', 'error'
    FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace AND c.relname IN ('log_0', 'log_1', 'log_2', 'log_3', 'log_4', 'log_5', 'log_6', 'log_7')
      AND (c.relrowsecurity OR EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname NOT IN ('outbox_loaded', 'outbox_replicated')
          -- pg_repack's, an AFTER INSERT trigger for each row, is fired: see src/log/repack.c.
          AND NOT EXISTS (SELECT FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
                          WHERE p.oid = g.tgfoid AND g.tgname = 'repack_trigger' AND g.tgtype & 71 = 5 AND p.proname = 'repack_trigger' AND l.lanname = 'c')));
END $$;
COMMENT ON FUNCTION outbox.lint_log() IS 'part of outbox.lint() and outbox.health(): triggers and policies on the log that make enqueueing fail';
CREATE OR REPLACE FUNCTION outbox.lint_tables(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH targets AS (SELECT DISTINCT s.target FROM outbox.capture_settings s JOIN pg_class c ON c.oid = s.target),
    tables AS (SELECT t.target, r.relid FROM targets t CROSS JOIN LATERAL outbox.rule_tables(t.target) r (relid))
    SELECT t.target::text, 'captured, but not guarded, and others than its owner may write it',
           'If a trigger is disabled or passes a change over, the change is committed without an event.',
           'Call outbox.guard(''' || t.target || ''') with the aggregate type of the capture.', 'info'
    FROM targets t JOIN pg_class c ON c.oid = t.target
    WHERE NOT EXISTS (SELECT FROM outbox.guard_settings g WHERE g.target = t.target)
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
CREATE OR REPLACE FUNCTION outbox.lint_code(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.name, 'publishes by ' || w.how, w.reason, 'Call outbox.enqueue(), or let outbox.capture() make the event.', w.severity
    FROM outbox.lint_functions f JOIN (VALUES
        ('NOTIFY', E'(\\mpg_notify\\s*\\()|(\\mnotify\\s+["[:alpha:]_])', 'Who doesn''t listen at that moment never gets it.', 'warning'),
        ('dblink', E'\\mdblink(_\\w+)?\\s*\\(', 'The other connection commits by itself: it stays when this transaction rolls back.', 'warning'),
        ('HTTP', E'(\\mhttp(_get|_post|_put|_delete|_patch|_head)?\\s*\\()|(\\mnet\\.http_\\w+\\s*\\()|(\\murllib)|(\\mrequests\\.(get|post|put|patch|delete)\\s*\\()|(\\mLWP::)',
         'The request isn''t part of the transaction: it stays when that rolls back, and is lost when it fails.', 'warning'),
        ('NATS functions', E'\\mnats_(publish|request|put|kv)\\w*\\s*\\(', 'The message isn''t part of the transaction: it stays when that rolls back, and is lost when it fails.', 'warning'),
        ('another broker''s functions', E'(\\mamqp\\.publish\\s*\\()|(\\mkafka\\w*\\.\\w*produce\\w*\\s*\\()|(\\mpublish_to_(kafka|rabbitmq)\\w*\\s*\\()',
         'The message isn''t part of the transaction: it stays when that rolls back, and is lost when it fails.', 'warning'),
        ('COPY TO PROGRAM', E'\\mto\\s+program\\M', 'The program runs at once: it stays when this transaction rolls back.', 'warning')
    ) w (how, pattern, reason, severity) ON f.source ~* w.pattern
    UNION ALL
    SELECT f.name, 'catches all errors around outbox.enqueue()', 'An event that is refused is lost, and the transaction goes on without it.',
           'Let the error through, or catch only what you can deal with.', 'error'
    FROM outbox.lint_functions f
    WHERE f.source ~* E'\\moutbox\\.(enqueue\\w*\\s*\\(|events\\M)' AND f.source ~* E'\\mexception\\M.*\\mwhen\\s+others\\M'
$$;
CREATE OR REPLACE FUNCTION outbox.lint(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM (SELECT * FROM outbox.lint_rules() UNION ALL SELECT * FROM outbox.lint_log() UNION ALL SELECT * FROM outbox.lint_tables() UNION ALL SELECT * FROM outbox.lint_code()
                   UNION ALL SELECT * FROM outbox.lint_rights() UNION ALL SELECT * FROM outbox.lint_streams()
                   UNION ALL SELECT * FROM outbox.lint_adoptions()) f
    ORDER BY array_position(ARRAY['error', 'warning', 'info'], f.severity), f.object, f.problem
$$;
COMMENT ON FUNCTION outbox.lint() IS
'lists what may lose events or bypass the outbox in this database, with a remedy and a severity (error, warning or info). A monitor may call it. It reports:

- disabled or broken captures and guards, and unsuitable keys;
- triggers and rules that suppress changes;
- functions that publish directly, or that enqueue and catch all errors;
- publications, triggers and row-level security on the extension''s tables;
- unfit streams (docs/streams.md) and unsafe privileges (docs/security.md).

It judges functions by their text, so it can be wrong';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'lint');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lint_source, lint_functions, lint_rules, lint_log, lint_tables, lint_code}'::name[]);

-- ---- sql/install/65-inbox.sql

COMMENT ON FUNCTION outbox.note_inbox(boolean) IS 'notes the clock by which the inbox was written; now: has the inbox swept at the commit';
COMMENT ON FUNCTION outbox.inbox_accept(text, uuid) IS
'records that a consumer processes an event. Returns true if the event is new, and false if it is a duplicate. Call it in the transaction that does the work.
It waits for an open transaction that has accepted the same event. In REPEATABLE READ and SERIALIZABLE it can fail with SQLSTATE 40001. See docs/consuming.md';
COMMENT ON FUNCTION outbox.inbox_accept_many(text, uuid[]) IS
'works like outbox.inbox_accept() for several events, and returns the answers in the order of the ids. If an id occurs twice, only the first can be new.
Concurrent calls do not deadlock, whatever the order of their ids';
COMMENT ON FUNCTION outbox.inbox_accept_version IS
'works like outbox.inbox_accept(), and also compares the aggregate''s version with the last one that was accepted. Returns new, duplicate, or stale for an older version.
With `dense`, versions must start at 0 or 1 and have no gaps. If an earlier version is missing, the call then returns gap and records nothing. See outbox.inbox_set_version()';
COMMENT ON FUNCTION outbox.inbox_set_version(text, text, text, bigint) IS
'sets the version of an aggregate that a consumer has, for example to skip a gap or after loading a copy. A null version removes the record';
COMMENT ON FUNCTION outbox.inbox_forget(text) IS
'removes a consumer''s events, versions and configuration from the inbox, so that every event is new to it again. Returns the number of events removed';
COMMENT ON FUNCTION outbox.inbox_configure IS
'sets how long the inbox remembers a consumer''s events, by default 30 days. A null argument keeps its current value. The call warns if `retention` is too short for the other three:

- `stream_age` is how long the stream keeps messages.
- `retry_cap` is the longest delay before the producer sends an event again. The default is this database''s outbox.retry_max_delay.
- `replay_range` is how far back the producer can replay. The default is this database''s outbox.retention';
COMMENT ON VIEW outbox.inbox_consumers IS 'the consumers that have used the inbox or were configured with outbox.inbox_configure()';
CREATE OR REPLACE FUNCTION outbox.inbox_sweep(first_page bigint, pages integer) RETURNS bigint
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    now timestamptz := outbox.steady_time();
    shortest interval := (SELECT least(outbox.inbox_default_retention(), min(c.retention)) FROM outbox.inbox_consumer c);
    swept bigint;
BEGIN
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
COMMENT ON FUNCTION outbox.inbox_sweep(bigint, integer) IS
'removes expired entries from the given pages of the table outbox.inbox, and returns their number. The cleaner does this by itself if the library is preloaded';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{inbox_configure, inbox_forget}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'inbox_consumers'), ('monitor', 'EXECUTE', 'inbox_default_retention'), ('monitor', 'EXECUTE', 'inbox_warning');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{inbox, inbox_version, inbox_consumer, note_inbox, check_inbox_arguments, inbox_sweep, inbox_sweep_plan}'::name[]);

-- ---- sql/update/65-subscription-account.sql

-- A subscription keeps an account of the messages that it has received, so that it notices those that are lost.
ALTER TABLE outbox.subscription_position
    ADD COLUMN reached bigint NOT NULL DEFAULT 0,
    ADD COLUMN delivery bigint NOT NULL DEFAULT 0,
    ADD COLUMN open bigint[] NOT NULL DEFAULT '{}',
    ADD COLUMN mark_sequence bigint NOT NULL DEFAULT 0,
    ADD COLUMN mark_stored_ns bigint NOT NULL DEFAULT 0;
DROP FUNCTION outbox.consumer_position(integer, bigint, bigint);

-- ---- sql/update/65-subscription-route.sql

ALTER TABLE outbox.subscription ADD COLUMN route text COLLATE "C";

-- ---- sql/install/66-subscribe.sql

COMMENT ON TYPE outbox.message IS 'the argument of a subscription''s handler. The values of a repeated header are joined by ", ". A bare event has no attributes.
Characters that the database''s encoding lacks are percent-encoded in text fields and make payload null. Invalid UTF-8 becomes question marks';
CREATE TABLE outbox.subscription_loss (
    subscription   integer PRIMARY KEY,
    missed         bigint NOT NULL,     -- messages that are certainly missed
    doubts         bigint NOT NULL,     -- times that messages may have been missed
    first_sequence bigint NOT NULL,
    last_sequence  bigint NOT NULL,
    first_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    last_at        timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE outbox.subscription_loss IS 'what streams removed before subscriptions had handled it, until outbox.forget_missed()';
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_loss', '');
CREATE FUNCTION outbox.subscribe_stream(
    caller oid, stream text, durable text, handler regproc, subject text, from_time timestamptz, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, route text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    f record;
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
    run_as := coalesce(run_as, (SELECT r.rolname FROM pg_roles r WHERE r.oid = caller));
    IF NOT outbox.may_act_as(caller, run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be a member of role "%s" to let it handle messages', run_as);
    END IF;
    IF NOT (SELECT r.rolcanlogin FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE invalid_authorization_specification USING MESSAGE = format('role "%s" can''t log in, so it can''t handle messages', run_as),
            HINT = 'The handler runs in a session of that role. Choose another one by run_as.';
    END IF;
    SELECT p.*, n.nspname INTO f FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = handler;
    IF f.prokind <> 'f' OR f.pronargs <> 1 OR f.proargtypes[0] <> 'outbox.message'::regtype THEN
        RAISE invalid_function_definition USING MESSAGE = format('%s is not a handler', handler),
            HINT = 'A handler is a function with one argument of type outbox.message.';
    END IF;
    IF NOT has_function_privilege(run_as, handler::oid, 'EXECUTE') OR NOT has_schema_privilege(run_as, f.pronamespace, 'USAGE') THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" may not execute %s', run_as, handler);
    END IF;
    -- Messages that another filter no longer lets through are not missed.
    PERFORM FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable FOR UPDATE;
    UPDATE outbox.subscription_position p SET open = '{}' FROM outbox.subscription s
    WHERE s.id = p.subscription AND s.stream = stream AND s.durable = durable AND s.subject <> coalesce(subject, '');
    INSERT INTO outbox.subscription AS s (id, stream, durable, subject, handler, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), stream, durable, coalesce(subject, ''), format('%I.%I', f.nspname, f.proname), run_as,
            from_time, ordered, max_attempts, ack_wait, batch_size, route)
    ON CONFLICT ON CONSTRAINT subscription_stream_durable_key DO UPDATE SET
        revision = s.revision + 1, subject = EXCLUDED.subject, handler = EXCLUDED.handler, run_as = EXCLUDED.run_as,
        ordered = EXCLUDED.ordered, max_attempts = EXCLUDED.max_attempts, ack_wait = EXCLUDED.ack_wait, batch_size = EXCLUDED.batch_size,
        paused = false
        WHERE outbox.may_act_as(caller, s.run_as);
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscribe_stream IS 'part of outbox.subscribe(): checks and stores the subscription of one stream';
CREATE OR REPLACE FUNCTION outbox.subscribe_for(
    caller oid, stream text, durable text, handler regproc, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.subscribe_partitions_for(caller, stream, durable, handler, NULL, subject, from_now, ordered, max_attempts, ack_wait, batch_size, run_as);
END $$;
COMMENT ON FUNCTION outbox.subscribe IS
'calls a function of this database for each message of a stream. The function''s changes and the inbox entry commit together, so each event has one effect.
A second call changes the subscription. See docs/consuming.md.

- `durable` names the NATS consumer, which the subscription creates.
- `handler` is a function that takes one outbox.message.
- `subject` is a filter for the messages.
- `from_now` skips the messages that are already stored, unless the consumer exists or the stream is a work queue.
- `ordered` makes a message wait for the earlier messages of its aggregate, also while one of them is retried.
- `max_attempts` is the number of failures after which a message is parked.
- `ack_wait` is the consumer''s timeout, which the subscription renews while a message waits.
- `batch_size` is the most messages in one transaction. Each runs in a subtransaction.
- `run_as` is the handler''s role, by default the caller. The caller must be a member of it';
CREATE FUNCTION outbox.own_subscriptions(caller oid, stream text, durable text) RETURNS integer[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(outbox.own_subscription($1, s.stream, $3)), ARRAY[outbox.own_subscription($1, $2, $3)])
    FROM outbox.subscription s WHERE s.route = $2 AND s.durable = $3
$$;
COMMENT ON FUNCTION outbox.own_subscriptions(oid, text, text) IS
'the ids of the subscriptions that a name stands for, one for each partition; an error unless the caller may change them';
CREATE OR REPLACE FUNCTION outbox.unsubscribe_for(caller oid, stream text, durable text, forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    IF forget THEN
        DELETE FROM outbox.parked_message p WHERE p.subscription = ANY (own);
        -- Partitions share their part of the inbox, so it stays for as long as one of them does.
        PERFORM outbox.inbox_forget(coalesce(s.route, s.stream) || '/' || durable) FROM outbox.subscription s
        WHERE s.id = own[1] AND NOT EXISTS (SELECT FROM outbox.subscription o WHERE o.route = s.route AND o.durable = durable AND o.id <> ALL (own));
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
The call is refused while the subscription has parked messages. `forget => true` removes those and the inbox entries';
CREATE OR REPLACE FUNCTION outbox.pause_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = true WHERE s.id = ANY (own) AND NOT s.paused;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.pause_subscription(text, text) IS
'stops a subscription, whose messages then wait in the stream. Returns false if it was already paused';
CREATE OR REPLACE FUNCTION outbox.resume_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = false, revision = s.revision + 1
    WHERE s.id = ANY (own) AND s.paused;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.resume_subscription(text, text) IS 'continues a paused subscription. Returns false if it was not paused';
CREATE OR REPLACE VIEW outbox.subscriptions AS
SELECT s.stream, s.durable, nullif(s.subject, '') AS subject, s.handler, s.run_as, s.ordered, s.max_attempts, s.ack_wait, s.batch_size,
       CASE WHEN s.paused THEN 'paused' ELSE coalesce(w.state, 'not running') END AS state, w.since, w.pid, w.server,
       p.stream_sequence AS position, w.pending, w.held, w.applied, w.duplicates, w.failures, w.parked,
       coalesce(w.last_error, (SELECT f.last_error FROM outbox.subscription_failure f WHERE f.subscription = s.id ORDER BY f.failed_at DESC LIMIT 1)) AS last_error,
       coalesce(l.missed, 0) AS missed, coalesce(l.doubts, 0) AS doubts, s.route
FROM outbox.subscription s
LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
LEFT JOIN outbox.subscription_states() w ON w.id = s.id
LEFT JOIN outbox.subscription_position p ON p.subscription = s.id;
COMMENT ON VIEW outbox.subscriptions IS 'the subscriptions of this database, with their arguments, state and counters';
COMMENT ON VIEW outbox.parked_messages IS 'the messages that subscriptions have set aside because their handler failed too often';
COMMENT ON VIEW outbox.own_parked_messages IS
'like outbox.parked_messages, for consumers. It shows only the subscriptions whose role''s privileges the reader has';
CREATE OR REPLACE FUNCTION outbox.retry_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    UPDATE outbox.parked_message p SET retry = true WHERE p.subscription = ANY (own) AND (id IS NULL OR p.id = id) AND NOT p.retry;
    GET DIAGNOSTICS chosen = ROW_COUNT;
    PERFORM outbox.tell_consumers(false);
    RETURN chosen;
END $$;
COMMENT ON FUNCTION outbox.retry_parked IS
'has a subscription handle one parked message again, or all of them if id is null, and returns their number. They are handled in the order in which they were parked';
CREATE OR REPLACE FUNCTION outbox.discard_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    DELETE FROM outbox.parked_message p WHERE p.subscription = ANY (own) AND (id IS NULL OR p.id = id);
    GET DIAGNOSTICS chosen = ROW_COUNT;
    RETURN chosen;
END $$;
COMMENT ON FUNCTION outbox.discard_parked IS 'removes one parked message of a subscription, or all of them if id is null, and returns their number';
CREATE FUNCTION outbox.forget_missed_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = ANY (own);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_missed_for IS 'what outbox.forget_missed() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.forget_missed(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.forget_missed IS 'clears the record of the messages that a subscription has missed. Returns false if there was no record';
CREATE FUNCTION outbox.loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('subscription %s/%s %s between sequences %s and %s; first noticed at %s, last at %s', s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages' WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                          ELSE format('has missed at least %s messages', l.missed) END, l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               format('Replay the messages from their source, then run SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription;
END $$;
COMMENT ON FUNCTION outbox.loss_findings() IS 'messages that subscriptions have missed, for outbox.health()';
CREATE FUNCTION outbox.consumer_account(subscription integer, stream_created_ns bigint, stream_sequence bigint, reached bigint, delivery bigint, open bigint[],
    mark_sequence bigint, mark_stored_ns bigint)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_position VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (subscription) DO UPDATE SET stream_created_ns = EXCLUDED.stream_created_ns, stream_sequence = EXCLUDED.stream_sequence,
        reached = EXCLUDED.reached, delivery = EXCLUDED.delivery, open = EXCLUDED.open,
        mark_sequence = EXCLUDED.mark_sequence, mark_stored_ns = EXCLUDED.mark_stored_ns;
END;
COMMENT ON FUNCTION outbox.consumer_account IS 'for a subscription''s worker: records its position and the later messages that it has received';
CREATE FUNCTION outbox.consumer_missed(subscription integer, missed bigint, doubts bigint, first_sequence bigint, last_sequence bigint)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_loss AS l (subscription, missed, doubts, first_sequence, last_sequence) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT (subscription) DO UPDATE SET missed = l.missed + EXCLUDED.missed, doubts = l.doubts + EXCLUDED.doubts, last_at = EXCLUDED.last_at,
        first_sequence = least(l.first_sequence, EXCLUDED.first_sequence), last_sequence = greatest(l.last_sequence, EXCLUDED.last_sequence);
    -- A message that is gone gets no further attempt.
    DELETE FROM outbox.subscription_failure f USING outbox.subscription_position p
    WHERE f.subscription = $1 AND p.subscription = $1 AND f.stream_sequence BETWEEN $4 AND $5 AND f.stream_sequence <> ALL (p.open);
END;
COMMENT ON FUNCTION outbox.consumer_missed IS 'for a subscription''s worker: records a range of messages that were missed, or may have been';
COMMENT ON FUNCTION outbox.consumer_failed(integer, bigint, boolean, text) IS
'for a subscription''s worker: counts an attempt that has failed or is about to begin';
COMMENT ON FUNCTION outbox.consumer_recovered(integer, bigint) IS
'for a subscription''s worker: forgets the failures of a message that is done or parked';
COMMENT ON FUNCTION outbox.handler_is_usable(oid, text) IS 'for a subscription''s worker: whether its handler exists and the role may call it';
CREATE OR REPLACE FUNCTION outbox.consumer_park(subscription integer, consumer text, message outbox.message, attempts integer, error_code text, error text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    -- As if it were done: a repetition is a duplicate.
    IF outbox.inbox_accept(consumer, message.event_id) THEN
        INSERT INTO outbox.parked_message (id, subscription, message, attempts, error_code, last_error) OVERRIDING SYSTEM VALUE
        VALUES (outbox.unused_id('parked_message'), subscription, message, attempts, error_code, error);
    END IF;
    PERFORM outbox.consumer_recovered(subscription, message.stream_sequence);
END $$;
COMMENT ON FUNCTION outbox.consumer_park IS 'for a subscription''s worker: parks a message';
INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription, retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
INSERT INTO outbox.privileges VALUES ('consumer', 'SELECT', 'own_parked_messages'), ('reader', 'SELECT', 'parked_messages');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'subscriptions'), ('monitor', 'EXECUTE', 'subscription_states');
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'parked_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at, attempts, error_code,
      last_error, parked_at, retry}');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subscription, subscription_id_seq, subscription_position, subscription_failure, parked_message, parked_message_id_seq, tell_consumers, subscription_changed,
             may_act_as, own_subscription, own_subscriptions, subscribe_stream, subscribe_for, unsubscribe_for, pause_subscription_for, resume_subscription_for,
             retry_parked_for, discard_parked_for, forget_missed_for, loss_findings, subscription_loss, consumer_account, consumer_missed,
             consumer_failed, consumer_recovered, handler_is_usable, consumer_park}'::name[]);

-- ---- sql/install/67-adopt.sql

CREATE OR REPLACE FUNCTION outbox.adoption_call(
    "table" regclass, aggregate_type text, aggregate_id text, event_type text, payload text, event_id text, occurred_at text, not_before text,
    headers text, content_type text, subject text)
RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    type regtype;
    call text;
    part record;
BEGIN
    EXECUTE format('SELECT pg_typeof(%s) FROM (SELECT (NULL::%s).*) r', payload, "table") INTO type;
    call := CASE type
        WHEN 'jsonb'::regtype THEN format('outbox.enqueue(payload => coalesce(%s, ''null'')', payload)
        WHEN 'json'::regtype THEN format('outbox.enqueue_text(payload => coalesce((%s)::text, ''null'')', payload)
        WHEN 'text'::regtype THEN format('outbox.enqueue_text(payload => coalesce(%s, ''null'')', payload)
        WHEN 'varchar'::regtype THEN format('outbox.enqueue_text(payload => coalesce((%s)::text, ''null'')', payload)
        WHEN 'bytea'::regtype THEN format('outbox.enqueue_bytes(payload => coalesce(%s, '''')', payload)
    END;
    IF call IS NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = format('payload is of type %s', type),
            HINT = 'It must be jsonb, json, text or bytea: add a cast to the expression.';
    END IF;
    FOR part IN
        SELECT * FROM (VALUES ('aggregate_type', aggregate_type, 'text'), ('aggregate_id', aggregate_id, 'text'), ('event_type', event_type, 'text'),
            ('event_id', event_id, 'uuid'), ('occurred_at', occurred_at, 'timestamptz'), ('not_before', not_before, 'timestamptz'),
            ('headers', headers, 'jsonb'), ('content_type', content_type, 'text'), ('subject', subject, 'text')) p(name, expression, wanted)
        WHERE expression IS NOT NULL
    LOOP
        EXECUTE format('SELECT pg_typeof(%s) FROM (SELECT (NULL::%s).*) r', part.expression, "table") INTO type;
        -- an id that is no uuid can't be kept
        CONTINUE WHEN part.name = 'event_id' AND type <> 'uuid'::regtype;
        -- times without a zone are UTC here, not the session's; a column that is NULL is no header
        call := call || format(CASE WHEN part.wanted = 'timestamptz' AND type = 'timestamp'::regtype THEN ', %s => (%s) AT TIME ZONE ''UTC'''
                                    WHEN part.wanted <> 'text' AND type IN ('text'::regtype, 'varchar'::regtype) THEN ', %s => nullif(%s, '''')::' || part.wanted
                                    WHEN part.wanted = 'jsonb' THEN ', %s => jsonb_strip_nulls((%s)::jsonb)'
                                    ELSE ', %s => (%s)::' || part.wanted END, part.name, part.expression);
    END LOOP;
    RETURN call || ', on_conflict => ''return'')';
END $$;
CREATE OR REPLACE FUNCTION outbox.adoption_columns("table" regclass, expressions text)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN count(*) = 0 OR $2 ~ E'(?<![\\w"])r(?![\\w".])' THEN 'NEW.*'
                ELSE string_agg(format('NEW.%1$I AS %1$I', a.attname), ', ' ORDER BY a.attnum) END
    FROM pg_attribute a
    WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped
      AND $2 ~* (E'(?<!\\w)' || regexp_replace(a.attname, E'(\\W)', E'\\\\\\1', 'g') || E'(?!\\w)');
$$;
CREATE OR REPLACE FUNCTION outbox.adoption_install("table" regclass, call text, condition text, mark text, note text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    key text;
    marking text;
    function_name text;
    -- The trigger gets the fixed settings of this function, so its events don't depend on the writer.
    settings text := (SELECT string_agg(format('SET %s FROM CURRENT', split_part(c, '=', 1)), ' ')
                      FROM pg_proc p, unnest(p.proconfig) c WHERE p.oid = 'outbox.adoption_install'::regproc);
BEGIN
    SELECT string_agg(format('r.%1$I = NEW.%1$I', a.attname), ' AND ') INTO key
    FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey)
    WHERE i.indrelid = "table" AND i.indisprimary;
    marking := outbox.adoption_marking("table", mark, coalesce(key, 'false'));
    IF marking IS NOT NULL AND key IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('table %s has no primary key', "table"),
            HINT = 'Rows are marked by it once they are forwarded. With mark => '''' they are not.';
    END IF;
    SELECT format('%I.%I', n.nspname, ('outbox_adopted_' || c.relname)::name) INTO function_name
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = "table";
    EXECUTE format('CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER %s AS %L', function_name, settings,
                   format(E'BEGIN\n    PERFORM %s FROM (SELECT %s) r WHERE %s;\n%s    RETURN NULL;\nEND', call,
                          outbox.adoption_columns("table", call || ' ' || condition), condition,
                          CASE WHEN marking IS NULL THEN '' ELSE format(E'    IF FOUND THEN\n        %s;\n    END IF;\n', marking) END));
    EXECUTE format('REVOKE ALL ON FUNCTION %s() FROM PUBLIC', function_name);
    -- Without the extension no row could be written: DROP EXTENSION is refused, or with CASCADE ends the adoption.
    EXECUTE format('ALTER FUNCTION %s() DEPENDS ON EXTENSION outbox', function_name);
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
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE active_sql_transaction USING MESSAGE = 'outbox.adopt() needs the isolation level READ COMMITTED',
            HINT = 'With an older snapshot it would miss rows that were committed while it waited for the lock.';
    END IF;
    IF EXISTS (SELECT FROM outbox.adoptions a WHERE a."table" = "table") THEN
        RAISE duplicate_object USING MESSAGE = format('table %s is adopted already', "table"), HINT = 'outbox.unadopt() ends that.';
    END IF;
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
COMMENT ON FUNCTION outbox.adopt IS
'enqueues the unpublished rows of an existing outbox table, forwards each new row from now on, and returns the number of rows taken over. See docs/migrating.md.

The arguments after `preset` are SQL expressions over the table''s columns, or the whole row `r`. They run under the fixed settings of docs/capture.md.
Most correspond to those of outbox.enqueue(), and a preset supplies those that are omitted.

- `aggregate_id` decides the order. If a preset''s table has no aggregate, rows are unordered until you set this.
- `payload` is sent unchanged if it is text, json or bytea. NULL becomes JSON null, or an empty bytea.
- `event_id` is kept if it is a uuid, and a known id adds no event.
- `occurred_at` and `not_before` take a timestamp without time zone as UTC.
- `condition` selects the existing and new rows to forward.
- `backlog` further restricts the existing rows. It is required if rows do not show whether they are published.
- `sort` orders the existing rows. The default is their physical order.
- `mark` holds the assignments with which a forwarded row is updated, or `delete` to delete it. Both need a primary key. An empty string leaves the row alone';
COMMENT ON FUNCTION outbox.unadopt(regclass) IS 'stops forwarding the rows of an adopted table. Events that were already enqueued stay';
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
WHERE t.tgname = 'outbox_adopted' AND NOT t.tgisinternal AND t.tgparentid = 0 AND p.proname LIKE E'outbox\\_adopted\\_%';
COMMENT ON VIEW outbox.adoptions IS 'the tables whose rows outbox.adopt() forwards';
INSERT INTO outbox.privileges SELECT 'producer', 'EXECUTE',
    unnest('{adopt, unadopt, adoption_column, adoption_preset, adoption_call, adoption_marking, adoption_columns, adoption_install}'::name[]);
INSERT INTO outbox.privileges VALUES ('producer', 'SELECT', 'adoptions'), ('monitor', 'SELECT', 'adoptions');

-- ---- sql/install/68-rights.sql

CREATE FUNCTION outbox.only_owner_writes() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_has_role((SELECT c.relowner FROM pg_class c WHERE c.oid = TG_RELID), 'USAGE') THEN
        RETURN NULL;
    END IF;
    RAISE insufficient_privilege USING MESSAGE = format('permission denied to write %s', TG_RELID::regclass),
        DETAIL = 'Its rows decide which code runs with the rights of other roles, so only its owner may write them.',
        HINT = 'Use the functions of the extension. Restore a dump as a superuser.';
END $$;
COMMENT ON FUNCTION outbox.only_owner_writes() IS 'trigger of the tables whose rows name code to run: refuses writes by others than the table''s owner';
CREATE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE ON outbox.privileges EXECUTE FUNCTION outbox.only_owner_writes();
CREATE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE ON outbox.replay_job EXECUTE FUNCTION outbox.only_owner_writes();
CREATE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE ON outbox.capture_settings EXECUTE FUNCTION outbox.only_owner_writes();
CREATE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE ON outbox.subscription EXECUTE FUNCTION outbox.only_owner_writes();
CREATE FUNCTION outbox.lint_rights(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH superusers AS (SELECT r.oid FROM pg_roles r WHERE r.rolsuper)
    SELECT 'schema outbox', CASE c.role WHEN 0 THEN 'PUBLIC' ELSE c.role::regrole::text END || ' may create objects in it',
           'A function with the name of one of the extension''s can catch calls, and runs with the caller''s rights.',
           'Make a superuser the owner of the schema, and revoke CREATE on it from all other roles.', 'error'
    FROM pg_namespace n,
         LATERAL (SELECT n.nspowner UNION SELECT a.grantee FROM aclexplode(n.nspacl) a WHERE a.privilege_type = 'CREATE') c (role)
    WHERE n.nspname = 'outbox' AND c.role NOT IN (TABLE superusers)
    UNION ALL
    SELECT c.oid::regclass::text, format('trigger "%s" calls a function of role %s', t.tgname, p.proowner::regrole),
           'Workers write this table with the rights of a superuser.', 'Drop the trigger, or make a superuser the owner of its function.', 'error'
    FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid JOIN pg_proc p ON p.oid = t.tgfoid
    WHERE c.relnamespace = 'outbox'::regnamespace AND p.proowner NOT IN (TABLE superusers)
    UNION ALL
    SELECT a."table"::text, format('is adopted by role %s, and owned by role %s', a.adopted_by, c.relowner::regrole),
           'The owner can make the trigger run its own code with the adopter''s rights.',
           format('ALTER FUNCTION %s OWNER TO %s, which must be a producer.', a.function, c.relowner::regrole), 'error'
    FROM outbox.adoptions a JOIN pg_class c ON c.oid = a."table" WHERE NOT pg_has_role(c.relowner, a.adopted_by::oid, 'MEMBER')
    UNION ALL
    SELECT DISTINCT s.handler, 'handles messages as a superuser and sets no search_path',
           'The database''s owner decides what unqualified names in it mean, and so can gain a superuser''s rights.',
           'Choose another role by run_as, or give the function SET search_path = pg_catalog, pg_temp.', 'warning'
    FROM outbox.subscription s JOIN pg_roles r ON r.rolname = s.run_as AND r.rolsuper
         JOIN pg_proc p ON p.oid = to_regprocedure(s.handler || '(outbox.message)')
    WHERE p.prosqlbody IS NULL AND NOT EXISTS (SELECT FROM unnest(p.proconfig) c WHERE starts_with(c, 'search_path='))
      AND (SELECT d.datdba FROM pg_database d WHERE d.datname = current_database()) NOT IN (TABLE superusers)
$$;
COMMENT ON FUNCTION outbox.lint_rights() IS 'part of outbox.lint(): where the code of one role can run with the rights of another';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{only_owner_writes, lint_rights}'::name[]);

-- ---- sql/install/68-subscribe-partitions.sql

CREATE FUNCTION outbox.routed_streams(stream text) RETURNS text[] LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.streams FROM outbox.routes r WHERE r.stream = $1 ORDER BY r.partitions = 1 DESC, r.partitions DESC LIMIT 1
$$;
COMMENT ON FUNCTION outbox.routed_streams(text) IS 'the streams that a name stands for in this database''s routes; null if no route has it';
CREATE FUNCTION outbox.streams_to_subscribe(stream text, durable text, partitions integer) RETURNS text[]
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
            HINT = format('Let it handle all its messages, call outbox.unsubscribe(%L, %L), and subscribe again.', obstacle, durable);
    END IF;
    -- A partition that the route has lost may still hold messages, so it stays.
    RETURN ARRAY(SELECT DISTINCT unnest(wanted || members) ORDER BY 1);
END $$;
COMMENT ON FUNCTION outbox.streams_to_subscribe IS 'part of outbox.subscribe(): the stream itself, or its partitions';
CREATE FUNCTION outbox.check_room_for_partitions() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    subscribed bigint := (SELECT count(*) FROM outbox.subscription);
    running bigint := (SELECT count(*) FROM outbox.subscription s WHERE NOT s.paused);
    -- The launcher and the relays need one worker each, and so does the launcher of logical replication.
    needed bigint := running + 2 + least(current_setting('max_logical_replication_workers')::integer, 1);
BEGIN
    IF subscribed > 32 THEN
        RAISE program_limit_exceeded USING MESSAGE = 'too many subscriptions', DETAIL = format('With one for each partition, there would be %s, and the limit is 32.', subscribed),
            HINT = 'Use fewer partitions, or subscribe to single partitions from several databases.';
    ELSIF needed > current_setting('max_worker_processes')::integer THEN
        RAISE configuration_limit_exceeded USING MESSAGE = 'too few background workers for all partitions',
            DETAIL = format('With one for each partition, %s subscriptions would run, and max_worker_processes is %s.', running, current_setting('max_worker_processes')),
            HINT = format('Raise max_worker_processes to at least %s, and restart. See docs/workers.md.', needed);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_room_for_partitions() IS 'part of outbox.subscribe(): refuses partitions that cannot all run';
CREATE FUNCTION outbox.partition_filter(filter text, route text, stream text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT replace(coalesce((SELECT head || '{partition}' || substr($1, length(head) + 2)
                             FROM outbox.routing r, split_part(r.subject_template, '{partition}', 1) head
                             WHERE r.stream = $2 AND r.partitions > 1 AND starts_with($1 || '.', head || '*.') LIMIT 1), $1),
                   '{partition}', substr($3, length($2) + 2))
$$;
COMMENT ON FUNCTION outbox.partition_filter IS 'part of outbox.subscribe(): the filter for the stream of one partition';
CREATE FUNCTION outbox.subscribe_partitions_for(
    caller oid, stream text, durable text, handler regproc, partitions integer, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    streams text[];
    route text;
    from_time timestamptz;
    member text;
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
        PERFORM outbox.check_room_for_partitions();
    END IF;
    PERFORM outbox.check_filter(CASE WHEN route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END);
    PERFORM outbox.tell_consumers(true);
    IF outbox.not_armed_because() IS NOT NULL THEN
        RAISE NOTICE USING MESSAGE = 'messages will be taken once outbox is armed in this database',
            HINT = 'See outbox.arm().';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscribe_partitions_for IS 'what outbox.subscribe_partitions() does, for a caller whose rights it checks';
CREATE FUNCTION outbox.subscribe_partitions(
    stream text, durable text, handler regproc, partitions integer, subject text DEFAULT NULL, from_now boolean DEFAULT false, ordered boolean DEFAULT true,
    max_attempts integer DEFAULT 10, ack_wait interval DEFAULT '30 s', batch_size integer DEFAULT 100, run_as name DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.subscribe_partitions IS 'works like outbox.subscribe(), for all partitions of a route that another database has';
CREATE FUNCTION outbox.partition_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_stopped', format('subscription %s/%s does not read %s, where its route leads now', g.name, g.durable, string_agg(s, ', ' ORDER BY s)),
               CASE WHEN g.partitioned AND min(s) <> g.name THEN 'Call outbox.subscribe() again.'
                    ELSE 'Wait until the subscription has handled all its messages, then unsubscribe and subscribe again.' END
        FROM (SELECT DISTINCT coalesce(t.route, t.stream) AS name, t.durable, t.route IS NOT NULL AS partitioned FROM outbox.subscription t) g,
             unnest(outbox.routed_streams(g.name)) s
        WHERE NOT EXISTS (SELECT FROM outbox.subscription t WHERE t.stream = s COLLATE "C" AND t.durable = g.durable)
        GROUP BY g.name, g.durable, g.partitioned;
END $$;
COMMENT ON FUNCTION outbox.partition_findings() IS 'subscriptions that have not followed a change of partitions, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('consumer', 'EXECUTE', 'subscribe_partitions', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{routed_streams, streams_to_subscribe, check_room_for_partitions, partition_filter, subscribe_partitions_for, partition_findings}'::name[]), '1.1.0';

-- ---- sql/install/70-reset.sql

CREATE TABLE outbox.resets (
    at timestamptz PRIMARY KEY DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE outbox.resets IS 'the time of the last outbox.reset(); after one, the stream may know event_ids that the log does not';
SELECT pg_catalog.pg_extension_config_dump('outbox.resets', '');
CREATE FUNCTION outbox.reset_begin() RETURNS bigint LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_reset_begin'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'reset_begin' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.reset_begin() IS
'part of outbox.reset(): checks outbox.allow_reset, keeps workers and writers out until the commit, and returns the highest used position';
CREATE FUNCTION outbox.reset() RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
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
                   verify_runs, verify_finding, stream_mark, stream_loss,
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

- It removes all events, dead letters, pauses, replays, inbox entries and parked messages, and calls outbox.reset_stats().
- It keeps grants, routes, captures, guards, adoptions, subscriptions with their positions, archive files and the messages in NATS. The database stays armed or not armed.
- It waits for open transactions that have enqueued or have read events. New ones wait until it commits.
- Positions continue, and do not restart at 1.
- Afterwards, an event whose id the caller gave has the header `Nats-Msg-Id: <position>:<event_id>`, so that the stream does not drop a reused id as a duplicate. Its `ce-id` is unchanged';
CREATE FUNCTION outbox.refuse_emptying() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE object_not_in_prerequisite_state USING MESSAGE = format('table outbox.%I must not be emptied', TG_TABLE_NAME),
        DETAIL = 'The extension does not work without its rows.',
        HINT = 'Leave schema "outbox" out of the clean-up, and call outbox.reset(). See docs/testing.md.';
END $$;
COMMENT ON FUNCTION outbox.refuse_emptying() IS 'trigger of the tables that hold the extension''s configuration: refuses the clean-up of a test suite';
DO $$
DECLARE
    target text;
BEGIN
    -- The update runs this again.
    FOREACH target IN ARRAY '{privileges, identity, id_key, clock_spans, capture_settings, guard_settings, inbox_consumer, subscription, subscription_position, routing}'::text[] LOOP
        -- The extension's own functions delete from outbox.identity, and they have this search_path.
        EXECUTE pg_catalog.format('CREATE OR REPLACE TRIGGER outbox_kept BEFORE TRUNCATE %s ON outbox.%I FOR EACH STATEMENT
            WHEN (pg_catalog.current_setting(''search_path'') OPERATOR(pg_catalog.<>) ''pg_catalog, pg_temp'') EXECUTE FUNCTION outbox.refuse_emptying()',
            CASE WHEN target IN ('privileges', 'identity') THEN 'OR DELETE' END, target);
        -- Clean-ups often set session_replication_role to get past foreign keys.
        EXECUTE pg_catalog.format('ALTER TABLE outbox.%I ENABLE ALWAYS TRIGGER outbox_kept', target);
    END LOOP;
END $$;
CREATE FUNCTION outbox.unused_id("table" text) RETURNS bigint LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    id bigint;
BEGIN
    WHILE id IS NULL LOOP
        EXECUTE format('SELECT n FROM nextval(%L) n WHERE NOT EXISTS (SELECT FROM outbox.%I t WHERE t.id = n)', format('outbox.%I', "table" || '_id_seq'), "table") INTO id;
    END LOOP;
    RETURN id;
END $$;
COMMENT ON FUNCTION outbox.unused_id(text) IS 'the next number of the id sequence of one of the extension''s tables that no row has';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{producer, operator}'::text[]), 'EXECUTE', 'reset', '1.1.0';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{resets, reset_begin, refuse_emptying, unused_id}'::name[]);

-- ---- sql/install/89-duplicates.sql

CREATE FUNCTION outbox.duplicate_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'events_deduplicated', format('%s events were not stored, the last one at %s: %s', c.count, c.last_at, c.last_error), NULL::text
        FROM outbox.code_counters() c WHERE c.class = 'duplicate' AND c.last_at > clock_timestamp() - interval '24 hours';
END $$;
COMMENT ON FUNCTION outbox.duplicate_findings() IS 'events that the stream dropped as duplicates at their first sending, for outbox.health()';
INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'duplicate_findings');

-- ---- sql/install/89-invalid-settings.sql

CREATE FUNCTION outbox.invalid_settings() RETURNS SETOF text LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_invalid_settings'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'invalid_settings' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.invalid_settings() IS 'a text for each invalid outbox.* line of the configuration: its name, its place, and the work that it stops; never its value';
CREATE FUNCTION outbox.setting_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY SELECT 'invalid_setting', s.problem, NULL::text FROM outbox.invalid_settings() s(problem);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.setting_findings() IS 'invalid lines of the configuration, for outbox.health()';
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{invalid_settings, setting_findings}'::name[]);

-- ---- sql/install/89-workers.sql

CREATE FUNCTION outbox.worker_waits(OUT kind text, OUT waited interval)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_library_version';
UPDATE pg_catalog.pg_proc SET prosrc = 'outbox_worker_waits'
WHERE pronamespace = 'outbox'::pg_catalog.regnamespace AND proname = 'worker_waits' AND prosrc = 'outbox_library_version';
COMMENT ON FUNCTION outbox.worker_waits() IS 'the kinds of process that have waited for a background worker for more than two seconds in this database, and for how long';
CREATE FUNCTION outbox.worker_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF outbox.library_fits() THEN
        RETURN QUERY
            SELECT 'waits_for_worker', format('%s has waited for a background worker for %s; max_worker_processes is %s',
                                              w.kind, date_trunc('second', w.waited), current_setting('max_worker_processes')), NULL::text
            FROM outbox.worker_waits() w
            WHERE w.kind <> 'a replay' OR EXISTS (SELECT FROM outbox.replay_job j WHERE j.state IN ('queued', 'running'));
    END IF;
END $$;
COMMENT ON FUNCTION outbox.worker_findings() IS 'what waits for a background worker, for outbox.health()';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{worker_waits, worker_findings}'::name[]), '1.1.0';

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
    ('relay_missing', 'critical', 'No background worker free', 'this database has no relay',
     'If no relay starts within seconds, see the server log, and check that one of max_worker_processes is free.'),
    ('relays_off', 'warning', 'Relays off', 'outbox.workers is 0, and no outside relay claims events',
     'Start the outside relay, or set outbox.workers to 1 and reload.'),
    ('relays_missing', 'warning', 'No background worker free', 'fewer relays run than outbox.workers asks for',
     'See the server log. Each relay needs one of max_worker_processes.'),
    ('waits_for_worker', 'warning', 'No background worker free', 'a process waits for a background worker',
     'Raise max_worker_processes and restart the server; docs/workers.md says how many are needed.'),
    ('relay_starting', 'warning', 'Relay starts or hangs', 'a relay is starting', 'Wait. If this lasts, the relay is reading a large backlog or waiting for a lock.'),
    ('relay_frozen', 'critical', 'Relay starts or hangs', 'a relay hangs, and its lease has expired',
     'Another relay takes over. If the process remains, see what it waits for in pg_stat_activity, or end it with pg_terminate_backend().'),
    ('relay_waits_for_lock', 'critical', 'Tables locked', 'a relay waits for a table lock',
     'End the transaction that holds the lock, or end its process with pg_terminate_backend().'),
    ('not_connected', 'critical', 'NATS unreachable', 'a relay has no connection to NATS',
     'Check that NATS runs at outbox.nats_url and accepts the login. The relay keeps trying.'),
    ('stream_trouble', 'critical', 'Stream unavailable', 'a stream cannot be used',
     'Check that the stream outbox.stream exists, takes the subjects and has room, and that the user may publish to it.'),
    ('stream_lost_events', 'critical', 'Stream lost events', 'a stream was recreated, or has reverted to an older state',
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
    ('subscription_paused', 'warning', 'Paused', 'a subscription is paused', 'SELECT outbox.resume_subscription(...);'),
    ('subscription_failing', 'warning', 'Handler fails', 'a handler fails, and is retried',
     'Repair the handler, or what it depends on. It is called again automatically.'),
    ('messages_missed', 'critical', 'Messages missed', 'a stream removed messages before a subscription handled them',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_in_doubt', 'warning', 'Messages missed', 'a subscription may have missed messages',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_parked', 'warning', 'Message parked', 'a subscription has parked messages',
     'See outbox.parked_messages. Retry them with outbox.retry_parked(), or remove them with outbox.discard_parked().')
) r(reason, verdict, section, meaning, remedy);
COMMENT ON VIEW outbox.health_reasons IS 'the reasons that outbox.health() can report';
COMMENT ON FUNCTION outbox.trouble() IS
'counts the dead letters, the aggregates that they block, and the events that wait for another attempt. It also returns the last error and the time of the oldest block. Unlike outbox.health(), it reads all such events';
CREATE OR REPLACE FUNCTION outbox.relay_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    workers integer := current_setting('outbox.workers')::integer;
    troubled text;
    named text[] := '{}';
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
    -- pg_locks stops the lock manager for a moment: only when there is something to see.
    IF EXISTS (SELECT FROM outbox.status() s, LATERAL pg_stat_get_activity(coalesce(s.pid, 0)) a WHERE s.database = current_database() AND a.wait_event_type = 'Lock') THEN
        RETURN QUERY
            -- waitstart tells a wait from a moment
            SELECT 'relay_waits_for_lock', format('relay %s (process %s) has been waiting since %s for a lock%s held by process %s', s.relay, s.pid, l.waitstart,
                                                  ' on ' || l.relation::regclass, array_to_string(pg_blocking_pids(s.pid), ', ')), NULL::text
            FROM outbox.status() s JOIN pg_locks l ON l.pid = s.pid AND NOT l.granted
            WHERE s.database = current_database() AND l.waitstart < clock_timestamp() - interval '1 s';
    END IF;
END $$;
CREATE OR REPLACE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    aggregates bigint;
BEGIN
    SELECT count(*), count(DISTINCT x.agg_hash) INTO n, aggregates
    FROM (SELECT d.agg_hash FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'aggregates_blocked', format('aggregates blocked by a failed event: %s; the oldest block began at %s', concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at)), NULL::text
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
    SELECT count(*) INTO n FROM (SELECT FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')), NULL::text;
    END IF;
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
            SELECT 'retention_held_up', format('the range that was closed at %s has not been removed: %s', r.closed_at, coalesce(v.reason, 'another session is using it')), NULL::text
            FROM (SELECT * FROM outbox.ring WHERE closed_at IS NOT NULL ORDER BY generation LIMIT 1) r, outbox.retention_cutoffs() c,
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 10000) v
            WHERE NOT r.closed_at <@ outbox.stamps_since(overdue);
    END IF;
    IF EXISTS (SELECT FROM outbox.archive_troubles) THEN
        RETURN QUERY
            SELECT 'archive_failing', format('archiving of range %s has been failing since %s (attempts: %s): %s', t.range, t.since, t.failures, t.error), NULL::text
            FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range;
    END IF;
    RETURN QUERY
        SELECT 'replay_stopped', format('replay %s is %s; it has reached position %s, and was last updated at %s%s', j.batch_id, j.state, j.position_reached,
                                        coalesce(j.updated_at, j.requested_at), ': ' || j.last_error),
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
    IF EXISTS (SELECT FROM outbox.capture_settings) OR EXISTS (SELECT FROM outbox.guard_settings) THEN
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
                   format('subscription %s/%s is %s%s%s', s.stream, s.durable, s.state, ' (since ' || s.since || ')', ': ' || s.last_error),
                   CASE s.state WHEN 'paused' THEN format('SELECT outbox.resume_subscription(%L, %L);', s.stream, s.durable)
                       WHEN 'frozen' THEN format('Find out what has stopped process %s, such as a signal or a debugger, and let it continue.', s.pid)
                       WHEN 'not connected' THEN 'Check that NATS is reachable, that the stream exists, and that the NATS user may create consumers on it. The subscription keeps trying.' END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
            UNION ALL
            SELECT 'subscription_stopped', format('subscription %s/%s (process %s) is in one transaction since %s%s', s.stream, s.durable, s.pid, a.xact_start,
                                                  ', and waits for process ' || nullif(array_to_string(pg_blocking_pids(s.pid), ', '), '')),
                   'End the transaction that its handler waits for, or see in pg_stat_activity what the handler does.'
            FROM outbox.subscriptions s, LATERAL pg_stat_get_activity(coalesce(s.pid, 0)) a
            WHERE a.xact_start < clock_timestamp() - CASE a.wait_event_type WHEN 'Lock' THEN least(outbox.lag_limit(), '10 s') ELSE outbox.lag_limit() END
            UNION ALL
            SELECT 'subscription_failing', format('subscription %s/%s has messages waiting for another attempt: %s; last error: %s', s.stream, s.durable, count(*),
                                                  (array_agg(f.last_error ORDER BY f.failed_at DESC))[1]), NULL
            FROM outbox.subscription_failure f JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked', format('subscription %s/%s has parked messages: %s', s.stream, s.durable, count(*)), NULL
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription GROUP BY s.stream, s.durable;
    END IF;
END $$;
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
                   format('End the transaction in its session, or run SELECT pg_terminate_backend(%s);', a.pid) AS remedy,
                   EXISTS (SELECT FROM writer w WHERE w.pid = a.pid) AS writes
            FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND a.xact_start < moment - lag
            UNION ALL
            SELECT format('the prepared transaction "%s" of %s', p.gid, p.owner), p.prepared, true, format('Run COMMIT PREPARED %L; or ROLLBACK PREPARED %1$L;', p.gid),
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
CREATE OR REPLACE FUNCTION outbox.health(OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    library text := outbox.library_version();
    installed text := (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox');
    alone text := CASE WHEN EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded') THEN 'library_not_preloaded'
                      WHEN pg_is_in_recovery() THEN 'standby' END;
BEGIN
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
              UNION ALL SELECT * FROM outbox.rule_findings()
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
COMMENT ON FUNCTION outbox.health() IS
'reports whether this database''s events flow. It returns one row with the verdict ok, or one row with a remedy for each problem, worst first.
The verdict critical means that events are stuck or lost, and warning means that something needs attention. outbox.health_reasons lists all reasons';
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
    step bigint;
    rest bigint := (SELECT sum(s.backlog) FROM outbox.status() s WHERE s.database = current_database());
    counted bigint;
    passed bigint[] := ARRAY(SELECT d.position FROM outbox.delivery d WHERE d.state = 'r' AND d.position <= behind ORDER BY d.position LIMIT max_rows);
BEGIN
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
          AND (d.state = 'r' OR d.state IS NULL AND outbox.settled_at(l.position) IS NULL)
        UNION ALL
        SELECT l.aggregate_type, l.event_type, l.subject, greatest(l.created_at, l.not_before), 1
        FROM outbox.log l WHERE l.position = ANY (passed);
    GET DIAGNOSTICS counted = ROW_COUNT;
    IF reached IS NULL OR reached >= last THEN
        RETURN;
    END IF;
    step := (last - reached + max_rows - 1) / max_rows;
    rest := CASE WHEN rest > 0 THEN greatest(rest - counted, 0) END;
    RETURN QUERY
        SELECT l.aggregate_type, l.event_type, l.subject, greatest(l.created_at, l.not_before),
               coalesce(rest::double precision / count(*) OVER (), step)
        -- not at even distances: events may come in a rhythm of their own
        FROM (SELECT g + (hashint8(g) & 2147483647) % step AS pos FROM generate_series(reached + 1, last, step) g) p
        CROSS JOIN LATERAL (SELECT x.position, x.aggregate_type, x.event_type, x.subject, x.created_at, x.not_before
                            FROM outbox.log x WHERE x.position = p.pos OFFSET 0) l
        LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE d.state = 'r' OR d.state IS NULL AND outbox.settled_at(l.position) IS NULL;
END $$;
CREATE OR REPLACE FUNCTION outbox.report_backlog(
    max_rows integer DEFAULT 2000, OUT aggregate_type text, OUT pending bigint, OUT oldest timestamptz, OUT ages bigint[])
RETURNS SETOF record LANGUAGE sql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT p.aggregate_type, round(sum(p.weight))::bigint, min(p.due_at) FILTER (WHERE p.age >= 0),
           ARRAY[coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 0 AND p.age < 10)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 10 AND p.age < 60)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 60 AND p.age < 600)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 600 AND p.age < 3600)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 3600 AND p.age < 86400)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age >= 86400)), 0),
                 coalesce(round(sum(p.weight) FILTER (WHERE p.age < 0)), 0)]::bigint[]
    FROM (SELECT t.aggregate_type, t.due_at, t.weight, extract(epoch FROM clock_timestamp()) - extract(epoch FROM t.due_at) AS age
          FROM outbox.report_pending($1) t) p
    GROUP BY p.aggregate_type
    ORDER BY 2 DESC, 1;
END;
CREATE OR REPLACE FUNCTION outbox.report_subject(aggregate_type text, event_type text, subject text) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT coalesce($3, regexp_replace(outbox.subject_of($1, 'outbox-any-id', $2), E'(^|\\.)outbox-any-id(?=\\.|$)', E'\\1*', 'g'));
END;
CREATE OR REPLACE FUNCTION outbox.report_blocked(
    max_rows integer DEFAULT 50, of_type text DEFAULT NULL,
    OUT since timestamptz, OUT aggregate_type text, OUT aggregate_id text, OUT depth bigint, OUT attempts integer, OUT next_attempt_at timestamptz,
    OUT reason text, OUT error_code integer, OUT last_error text, OUT head_event_id uuid)
RETURNS SETOF record LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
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
    ORDER BY h.position;
END;
INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE', unnest('{report_backlog, report_subjects, report_dead_letters, report_blocked}'::name[]);
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{report_pending, report_subject}'::name[]);

-- ---- sql/install/92-report-html.sql

COMMENT ON FUNCTION outbox.html_time(timestamptz) IS 'a point in time in the time zone that the page names';
CREATE OR REPLACE FUNCTION outbox.html_health() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH h AS (SELECT * FROM outbox.health() WITH ORDINALITY t(verdict, reason, detail, remedy, i))
    SELECT format('<section id="health" class="verdict %1$s"><h2><span class="mark" aria-hidden="true"></span>%2$s</h2>%3$s</section>', v.verdict,
                  CASE v.verdict WHEN 'ok' THEN 'Events flow' WHEN 'warning' THEN 'Look at this'
                      ELSE CASE WHEN EXISTS (SELECT FROM h WHERE h.reason = 'stream_lost_events') THEN 'Events may be lost' ELSE 'Events are stuck' END END,
                  coalesce((SELECT '<ul>' || string_agg(format('<li class="%1$s"><h3>%2$s <b class="pill %1$s">%1$s</b></h3><p>%3$s</p>%4$s</li>', r.verdict,
                                outbox.html_text(replace(r.reason, '_', ' ')), outbox.html_text(r.detail),
                                CASE WHEN r.remedy ~ '^SELECT ' THEN '<pre>' || outbox.html_text(r.remedy) || '</pre>'
                                     ELSE '<p class="remedy">' || outbox.html_text(r.remedy) || '</p>' END), '' ORDER BY r.i) || '</ul>'
                            FROM h r WHERE r.reason IS NOT NULL),
                           '<p>No relay, stream, aggregate or transaction is in the way of anything.</p>'))
    FROM (SELECT (array_agg(h.verdict ORDER BY h.i))[1] AS verdict FROM h) v;
END;
CREATE OR REPLACE FUNCTION outbox.html_tiles() RETURNS text LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    s record;
    t record;
    f record;
    l record;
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
            CASE WHEN s.backlog > 0 THEN 'oldest ' || outbox.html_duration(extract(epoch FROM s.oldest)::double precision) ELSE 'nothing waits' END,
            CASE WHEN s.oldest > outbox.lag_limit() THEN 'warning' END),
        outbox.html_tile('Published', outbox.html_number(f.published) || '<small> /min</small>', outbox.html_number(f.enqueued) || ' /min enqueued', NULL),
        outbox.html_tile('Commit to ack', outbox.html_duration(l.p50_ms / 1000), 'p99 ' || outbox.html_duration(l.p99_ms / 1000), NULL),
        outbox.html_tile('Dead letters', outbox.html_number(t.dead_letters), t.retried || ' to be retried', CASE WHEN t.dead_letters > 0 THEN 'warning' END),
        outbox.html_tile('Blocked', outbox.html_number(t.blocked_aggregates), 'aggregates', CASE WHEN t.blocked_aggregates > 0 THEN 'critical' END),
        outbox.html_tile('Relays', outbox.html_number(s.active), 'active of ' || s.relays || ', ' || coalesce(s.in_flight, 0) || ' in flight',
            CASE WHEN s.active + s.paused = 0 THEN 'critical' WHEN s.active < s.relays THEN 'warning' END)) || '</dl>';
END $$;
CREATE FUNCTION outbox.html_state(state text) RETURNS text LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp
RETURN format('<b class="pill %s">%s</b>', CASE WHEN state IN ('active', 'idle') THEN 'ok' WHEN state IN ('starting', 'paused', 'waiting', 'unknown') THEN 'warning' ELSE 'critical' END,
              outbox.html_text(state));
COMMENT ON FUNCTION outbox.html_state(text) IS 'the state of a relay or a stream';
INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('owner', 'ALL', 'html_state', '1.1.0');
CREATE OR REPLACE FUNCTION outbox.html_relays() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_table(x.r,
        (SELECT string_agg(outbox.html_row(x.r, ARRAY[coalesce(s.relay::text, '&ndash;'), coalesce(s.pid::text, '&ndash;'),
                               outbox.html_state(s.state),
                               outbox.html_time(s.since), outbox.html_number(s.backlog), outbox.html_number(s.in_flight), outbox.html_number(s.published), coalesce(s.slots::text, '&ndash;'),
                               '<code>' || outbox.html_text(s.server) || '</code>', outbox.html_name(s.stream), outbox.html_error(s.last_error)],
                               ARRAY[s.relay, s.pid, NULL, extract(epoch FROM s.since), s.backlog, s.in_flight, s.published, s.slots, NULL, NULL, NULL]::text[]), '' ORDER BY s.relay)
         FROM outbox.status() s WHERE s.database = current_database()), 'No relay serves this database.') ||
        coalesce('<h3>Streams</h3>' || outbox.html_table(x.s,
            (SELECT string_agg(outbox.html_row(x.s, ARRAY[outbox.html_name(coalesce(t.stream, g.name)), coalesce(outbox.html_state(t.state), '&ndash;'), outbox.html_number(t.backlog),
                                   outbox.html_number(coalesce(g.published, 0)), pg_size_pretty(coalesce(g.bytes, 0)), outbox.html_number(coalesce(g.failed, 0)),
                                   outbox.html_number(coalesce(g.dead_letters, 0)), outbox.html_time(g.last_published), outbox.html_error(t.last_error)],
                                   ARRAY[NULL, NULL, t.backlog, coalesce(g.published, 0), coalesce(g.bytes, 0), coalesce(g.failed, 0), coalesce(g.dead_letters, 0), extract(epoch FROM g.last_published), NULL]::text[]),
                               '' ORDER BY t.state IN ('active', 'idle'), g.published DESC NULLS LAST, t.stream)
             FROM outbox.stream_states() t FULL JOIN outbox.group_counters('s') g ON g.name = left(t.stream, 127)), NULL), '') ||
        coalesce('<h3>Failed attempts</h3>' || outbox.html_table(x.e,
            (SELECT string_agg(outbox.html_row(x.e, ARRAY[outbox.html_text(c.class), outbox.html_text(c.source), c.code::text, outbox.html_number(c.count), outbox.html_time(c.last_at), outbox.html_error(c.last_error)],
                                   ARRAY[NULL, NULL, c.code, c.count, extract(epoch FROM c.last_at), NULL]::text[]), '' ORDER BY c.count DESC)
             FROM (SELECT * FROM outbox.code_counters() t ORDER BY t.count DESC LIMIT 30) c), NULL), '')
    FROM (SELECT '{#Relay,#Process,State,@Since,#Waiting,#In flight,#Published,#Slots,Server,Stream,Last error}'::text[] AS r,
                 '{Stream,State,#Waiting,#Published,#Bytes,#Failed attempts,#Dead letters,@Last published,Last error}'::text[] AS s, '{Class,Source,#Code,#Attempts,@Last,Text}'::text[] AS e) x;
END;
CREATE OR REPLACE FUNCTION outbox.html_setting(name text, value text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN $2 = '' THEN '<i>empty</i>'
                WHEN $1 ~ '_url$' THEN (SELECT string_agg('<code>' || outbox.html_text(regexp_replace(regexp_replace(u, '^([a-z+]+://)?.*@', E'\\1***@'), E'\\?.*$', '?***')) || '</code>', ' ' ORDER BY i)
                                        FROM unnest(string_to_array($2, ',')) WITH ORDINALITY t(u, i))
                WHEN $1 ~ '_(file|directory)$' THEN '<i>set, not shown</i>'
                ELSE '<code>' || outbox.html_text($2) || '</code>' END;
END;

-- ---- sql/install/93-report-page.sql

COMMENT ON FUNCTION outbox.report_html() IS
'returns the state of this database''s outbox as one HTML page of bounded size. The page contains no payloads, and secrets are masked. See docs/monitoring.md';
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
COMMENT ON VIEW outbox.grants IS 'the kinds of access that each role has';
COMMENT ON FUNCTION outbox.grant_kind(name, text) IS 'grants one kind of access to a role';
CREATE FUNCTION outbox.grant_new(after text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    item record;
BEGIN
    LOCK TABLE outbox.privileges IN SHARE ROW EXCLUSIVE MODE;
    -- A role that has only a part of a kind's privileges was not made by outbox.grant_kind(), and gets nothing.
    FOR item IN
        SELECT r.rolname, p.kind FROM pg_roles r, outbox.privileges p
        WHERE p.kind NOT IN ('owner', 'public') AND NOT r.rolsuper AND string_to_array(p.since, '.')::integer[] <= string_to_array(after, '.')::integer[]
        GROUP BY r.rolname, p.kind HAVING bool_and(outbox.role_holds(r.oid, p.privilege, p.object, p.columns) OR p.privilege = 'EXECUTE' AND EXISTS (
            -- A later version may have added overloads, which the role can't have yet.
            SELECT FROM pg_proc f, aclexplode(f.proacl) a WHERE f.pronamespace = 'outbox'::regnamespace AND f.proname = p.object AND a.grantee = r.oid))
    LOOP
        EXECUTE (SELECT string_agg(format('GRANT %s TO %I', g, item.rolname), '; ') FROM outbox.privileges_of(item.kind) g);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.grant_new(text) IS
'grants the privileges that were added after a version to the roles that have all earlier privileges of their kind';
COMMENT ON FUNCTION outbox.revoke_kind(name, text) IS 'revokes one kind of access, and keeps the privileges that the role''s other kinds need';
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
        ('operator', 'to monitor, redrive, discard, pause, purge, arm, route, verify and replay')) AS k(name, meaning) LOOP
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

CREATE FUNCTION outbox.fixed_settings() RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT $set$SET DateStyle = 'ISO, MDY' SET IntervalStyle = postgres SET TimeZone = 'UTC' SET extra_float_digits = 1 SET bytea_output = hex
SET xmloption = content SET xmlbinary = base64 SET quote_all_identifiers = off SET standard_conforming_strings = on SET array_nulls = on
SET transform_null_equals = off SET lc_monetary = 'C' SET lc_numeric = 'C' SET lc_time = 'C'$set$;
END;
COMMENT ON FUNCTION outbox.fixed_settings() IS 'the SET clauses that make a function read and write values in the same way in every session';
DO $$
-- The update runs this again.
DECLARE
    routine pg_catalog.regprocedure;
BEGIN
    FOR routine IN
        SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
        AND proname = ANY ('{adopt, adoption_install, adoption_marking, capture, guard, health, inbox_configure, inbox_warning, lint,
                             not_armed_because, purge, ranges, replay_for, replay_query, report_html, rule_check, subscribe_for,
                             subscribe_partitions_for, trigger_definition, unadopt, verify_archive}')
    LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s %s', routine, outbox.fixed_settings());
    END LOOP;
END $$;
CREATE FUNCTION outbox.lint_adoptions(OUT object text, OUT problem text, OUT reason text, OUT remedy text, OUT severity text)
RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a."table"::text, 'was adopted by version 1.0.0', 'Its events depend on settings of the writer, such as extra_float_digits and bytea_output.',
           format('ALTER FUNCTION %s %s;', a.function, translate(outbox.fixed_settings(), E'\n', ' ')), 'warning'
    FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
    WHERE ('bytea_output=hex' = ANY (p.proconfig)) IS NOT TRUE
$$;
COMMENT ON FUNCTION outbox.lint_adoptions() IS 'part of outbox.lint(): adoptions from a dump of version 1.0.0, which no update has changed';
INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT 'owner', 'ALL', unnest('{fixed_settings, lint_adoptions}'::name[]), '1.1.0';

-- ---- sql/update/98-adoptions.sql

-- The triggers of existing adoptions get the settings that new ones have.
DO $$
DECLARE
    routine pg_catalog.regprocedure;
BEGIN
    FOR routine IN SELECT function FROM outbox.adoptions LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s %s', routine, outbox.fixed_settings());
    END LOOP;
END $$;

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
            ('file_bytes', 'the size after compression
sha256 :: the checksum of the compressed file'),
            ('sha256', 'of the compressed file'),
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
            ('captures.id', 'the number by which the triggers refer to the capture'),
            ('guards.id', 'the number by which the triggers refer to the guard'),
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
            ('ack_wait', 'the acknowledgement timeout of the durable consumer'),
            ('batch_size', 'the most messages in one transaction'),
            ('subscriptions.state', 'active, not connected, paused, not running, frozen'),
            ('since', 'when this state began'),
            ('pid', 'the worker''s process id; null if it is not running'),
            ('server', 'the NATS server it is connected to, without credentials'),
            ('subscriptions.position', 'everything up to this sequence number of the stream is done'),
            ('pending', 'messages in the stream that have not been received yet'),
            ('held', 'messages in memory'),
            ('applied', 'messages handled since the server started'),
            ('duplicates', 'messages that the inbox has skipped since the server started'),
            ('failures', 'failed attempts since the server started'),
            ('parked', 'messages parked since the server started'),
            ('subscriptions.missed', 'messages that the stream removed before they were handled, since outbox.forget_missed()'),
            ('subscriptions.doubts', 'times that the stream removed messages which may have been for this subscription, since outbox.forget_missed()'),
            ('subscriptions.route', 'the name under which all partitions were subscribed together; null without partitions'),
            ('subscriptions.last_error', 'the last error of the connection, or of a message that is being retried'),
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
            ('parked_messages.attempts', 'how often its handler failed'),
            ('parked_messages.error_code', 'SQLSTATE of the last failure'),
            ('parked_messages.last_error', 'text of the last failure'),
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
            ('mean_ms', 'the mean, in milliseconds
p50_ms :: the median, in milliseconds
p95_ms :: the 95th percentile, in milliseconds
p99_ms :: the 99th percentile, in milliseconds'),
            ('p50_ms', 'half took less, in milliseconds'),
            ('p95_ms', '95 of 100 took less, in milliseconds'),
            ('p99_ms', '99 of 100 took less, in milliseconds'),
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

-- New functions are not for PUBLIC. Those of 1.0.0 keep the grants that they have.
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

-- ---- sql/update/99-roles.sql

SELECT outbox.grant_new('1.0.0');

-- A GRANT in this script records the object's whole list of privileges as the extension's own, and pg_dump leaves
-- those out. Only what CREATE EXTENSION grants may stay on that record, or a restore would lose the grants of users.
WITH ours AS (
    SELECT 'pg_catalog.pg_class'::pg_catalog.regclass AS class, oid, relname AS name, relowner AS owner, pg_catalog.acldefault('r', relowner) AS usual
    FROM pg_catalog.pg_class WHERE relnamespace = 'outbox'::pg_catalog.regnamespace
    UNION ALL
    SELECT 'pg_catalog.pg_proc'::pg_catalog.regclass, oid, proname, proowner, pg_catalog.acldefault('f', proowner)
    FROM pg_catalog.pg_proc WHERE pronamespace = 'outbox'::pg_catalog.regnamespace
), kept AS (
    SELECT i.classoid, i.objoid, i.objsubid, o.usual, ARRAY(
        SELECT item FROM pg_catalog.unnest(i.initprivs) item
        WHERE EXISTS (
            SELECT FROM pg_catalog.aclexplode(ARRAY[item]) a
            WHERE a.grantee = o.owner OR EXISTS (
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
