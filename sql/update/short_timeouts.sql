-- The library has locked the extension's own relations by now, and writers may be waiting for them. If the update needs
-- a table of theirs, it must give up before PostgreSQL makes one of them the victim of a deadlock.
DO $$
BEGIN
    PERFORM pg_catalog.set_config(pg_catalog.concat('outbox_update.', name), pg_catalog.current_setting(name), true)
    FROM pg_catalog.unnest('{deadlock_timeout, lock_timeout}'::pg_catalog.text[]) name;
    SET LOCAL deadlock_timeout = '1ms';
    SET LOCAL lock_timeout = '500ms';
END $$;
