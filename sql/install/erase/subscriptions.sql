-- ------------------------------------ messages that subscriptions have received

CREATE FUNCTION outbox.dismiss_subscriber(pid integer) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_dismiss_subscriber';
COMMENT ON FUNCTION outbox.dismiss_subscriber(integer) IS
'part of outbox.erase(): asks a subscription''s worker to end after its transaction. The launcher starts another';

-- A worker keeps received messages in memory. Call this after their deletion, so that its successor cannot get them.
-- A transaction that does not end soon is rolled back, which counts against none of its messages.
CREATE FUNCTION outbox.erase_replace_subscribers(streams text[]) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    still_running CONSTANT text := 'SELECT count(*) FROM outbox.subscription_states() w WHERE $1 @> to_jsonb(w.pid)';
    -- A worker without a row belongs to a subscription that was just removed.
    pids integer[] := ARRAY(
        SELECT w.pid FROM outbox.subscription_states() w LEFT JOIN outbox.subscription s ON s.id = w.id
        WHERE w.pid <> pg_backend_pid() AND (s.id IS NULL OR s.stream = ANY (streams)));
BEGIN
    PERFORM outbox.dismiss_subscriber(pid) FROM unnest(pids) pid;
    PERFORM outbox.erase_wait(still_running, to_jsonb(pids), '5 s');
    PERFORM pg_terminate_backend(w.pid) FROM outbox.subscription_states() w WHERE w.pid = ANY (pids);
    -- A handler may be the caller. Its worker ends after this transaction, whose other messages it still has.
    PERFORM outbox.dismiss_subscriber(pg_backend_pid());
    RETURN outbox.erase_wait(still_running, to_jsonb(pids), '5 s') + (
        SELECT count(*) FROM outbox.subscription_states() w JOIN outbox.subscription s ON s.id = w.id
        WHERE w.pid = pg_backend_pid() AND s.stream = ANY (streams) AND s.batch_size > 1);
END $$;
COMMENT ON FUNCTION outbox.erase_replace_subscribers(text[]) IS
'part of outbox.erase(): replaces the workers that read these streams, and returns how many may still have messages';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{dismiss_subscriber, erase_replace_subscribers}'::name[]), '1.4.0';
