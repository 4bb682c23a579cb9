-- -------------------------------------------------------------- identity

-- Which database this is. A dump carries the row, so that a restored database has one too many; a template's copy has one
-- that isn't its own. See src/log/standing.c.
CREATE TABLE outbox.identity (
    database oid         NOT NULL,           -- 0: of no database, so that this one isn't armed; note says why
    system   bigint      NOT NULL,           -- of pg_control_system(): the cluster
    major    integer     NOT NULL,           -- PostgreSQL's version when the row was written: pg_upgrade makes another system
    armed_at timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    armed_by name        NOT NULL DEFAULT session_user,
    note     text,                           -- in a database's own row: outbox.restores() whenever it was armed
    version  text                            -- of the extension when the row was written; NULL: 1.0.0
);
-- Without a key: nothing that a restore brings may be refused.
ALTER TABLE outbox.identity REPLICA IDENTITY FULL;
COMMENT ON TABLE outbox.identity IS 'the database that events may be published from; one that finds another row here, or more than its own, is a copy: see outbox.arm()';

CREATE FUNCTION outbox.restores() RETURNS text LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_restores';
COMMENT ON FUNCTION outbox.restores() IS 'a token for each time that this data directory has started from a backup';

-- Earlier tokens stay, because a standby that has followed this server through a restore has only those.
CREATE FUNCTION outbox.identify() RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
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
COMMENT ON FUNCTION outbox.identify() IS 'part of outbox.arm(): rewrites outbox.identity';
SELECT outbox.identify();
SELECT pg_catalog.pg_extension_config_dump('outbox.identity', '');

CREATE FUNCTION outbox.not_armed_because() RETURNS text LANGUAGE c STABLE AS 'MODULE_PATHNAME', 'outbox_not_armed_because';
COMMENT ON FUNCTION outbox.not_armed_because() IS 'returns the reason why this database is not armed, or null if it is armed. See outbox.arm()';
CALL outbox.fix_settings('outbox.not_armed_because');

CREATE FUNCTION outbox.require_armed() RETURNS void LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_require_armed';
COMMENT ON FUNCTION outbox.require_armed() IS 'an error if this database is not armed, or if library and SQL objects have different versions';

CREATE FUNCTION outbox.tell_armed() RETURNS void LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_tell_armed';
COMMENT ON FUNCTION outbox.tell_armed() IS 'when the transaction commits, all processes of this database look at outbox.identity, and begin afresh';

-- Whoever fills the log but enqueue() and the cleaner, which fire no trigger, makes this database a copy: a restore,
-- a subscription. With the data, so that nobody ever sees them in an armed database.
CREATE FUNCTION outbox.log_loaded() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_log_loaded';
COMMENT ON FUNCTION outbox.log_loaded() IS 'trigger of the log: events that are not enqueued here are those of another database, so this one is not armed any more';
DO $$
DECLARE
    target text;
BEGIN
    FOREACH target IN ARRAY ARRAY['log_0', 'log_1', 'log_2', 'log_3', 'log_4', 'log_5', 'log_6', 'log_7', 'ring'] LOOP
        EXECUTE pg_catalog.format('CREATE TRIGGER outbox_loaded AFTER INSERT ON outbox.%I FOR EACH STATEMENT EXECUTE FUNCTION outbox.log_loaded()', target);
        EXECUTE pg_catalog.format('ALTER TABLE outbox.%I ENABLE ALWAYS TRIGGER outbox_loaded', target);
        -- Logical replication fires triggers of rows only.
        EXECUTE pg_catalog.format('CREATE TRIGGER outbox_replicated AFTER INSERT ON outbox.%I FOR EACH ROW
            WHEN (pg_catalog.current_setting(''session_replication_role'') OPERATOR(pg_catalog.=) ''replica'')
            EXECUTE FUNCTION outbox.log_loaded()', target);
        EXECUTE pg_catalog.format('ALTER TABLE outbox.%I ENABLE ALWAYS TRIGGER outbox_replicated', target);
    END LOOP;
END $$;

CREATE FUNCTION outbox.arm() RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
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
COMMENT ON FUNCTION outbox.arm() IS
'lets a copy of a database publish its pending events, run its subscriptions and remove old events. Call it only when the original no longer does so.
Until then, outbox.claim(), outbox.replay(), outbox.purge() and outbox.flush() fail with SQLSTATE 55000.

New events get positions above all that the original has used. The call is logged, and returns false if the database was already armed. It stops replays that began in the original, and outbox.replay_resume() continues them.
It gives a notice if the database has an archive or a source, because a test copy must not share these with its original.
It is refused while an enabled subscription of logical replication writes into the log. See docs/backups.md';

CREATE FUNCTION outbox.disarm(reason text DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    LOCK TABLE outbox.identity IN SHARE ROW EXCLUSIVE MODE;
    IF EXISTS (SELECT FROM outbox.identity i WHERE i.database = 0) THEN
        RETURN false;
    END IF;
    INSERT INTO outbox.identity (database, system, major, note)
    VALUES (0, 0, 0, coalesce(nullif(reason, ''), format('outbox.disarm() was called by "%s"', session_user)));
    PERFORM outbox.tell_armed();
    RAISE LOG USING MESSAGE = format('outbox is disarmed in database "%s", by "%s"', current_database(), session_user);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.disarm(text) IS
'marks this database as a copy, which publishes nothing until outbox.arm(). Use it in a disk snapshot, or in an original that is being replaced.
Events that were already sent are not recalled. The call is logged, and returns false if the database was already disarmed';

INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{arm, disarm}'::name[]);
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'not_armed_because'), ('monitor', 'SELECT', 'identity');
