-- ----------------------------------------------------- clean-up after tests

-- The row names its database, so that it allows nothing in a restored or copied one with another name.
CREATE TABLE IF NOT EXISTS outbox.allow_reset (database name PRIMARY KEY);
COMMENT ON TABLE outbox.allow_reset IS 'the names of the databases in which the kit''s owner allows outbox.reset()';

CREATE OR REPLACE FUNCTION outbox.reset() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    emptied text;
BEGIN
    IF NOT EXISTS (
        SELECT FROM outbox.allow_reset a WHERE a.database = current_database()
        UNION ALL
        -- Without the library anybody can SET outbox.allow_reset, but ALTER DATABASE takes a superuser for it.
        SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) setting
        WHERE d.datname = current_database() AND s.setrole = 0 AND setting ~* '^outbox[.]allow_reset=(on|true|yes|1)$')
    THEN
        RAISE insufficient_privilege USING MESSAGE = 'outbox.reset() is not allowed in this database',
            DETAIL = 'It removes all events, including those that are not published yet.',
            HINT = 'In a test database, the owner of the kit can allow it with '
                   'INSERT INTO outbox.allow_reset VALUES (current_database());';
    END IF;
    -- A sidecar reads this table before any other.
    LOCK TABLE outbox.source_version;
    IF EXISTS (SELECT FROM outbox.source_receipt) THEN
        RAISE object_in_use USING MESSAGE = 'cannot reset a source that a sidecar has read',
            DETAIL = 'The sidecar would keep the events, their ids and the dead letters.',
            HINT = 'Give each test its own aggregate ids, or use a database without a sidecar.';
    END IF;
    -- TRUNCATE writes new files, which takes its time, so tables that have never had a row are left out.
    SELECT string_agg('outbox.' || t, ', ') INTO emptied
    FROM unnest('{inbox, inbox_version, backfill_job, source_gap, source_lock, source_event, source_note,
                  source_request, queued_message, queue_room, discarded_message}'::text[]) t
    WHERE pg_relation_size('outbox.' || t) > 0;
    IF emptied IS NOT NULL THEN
        EXECUTE 'TRUNCATE ' || emptied;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.reset IS 'empties the outbox of a test database that no sidecar has read';

INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'reset'), ('operator', 'EXECUTE', 'reset');
