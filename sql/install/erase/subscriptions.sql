-- ------------------------------------ messages that subscriptions have received

CREATE FUNCTION outbox.dismiss_subscriber(pid integer) RETURNS void
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_dismiss_subscriber';
COMMENT ON FUNCTION outbox.dismiss_subscriber(integer) IS
'part of outbox.erase(): asks a subscription''s worker to end after its transaction. The launcher starts another';

-- A worker keeps received messages in memory. Call this after their deletion, so that its successor cannot get them.
-- A transaction that does not end soon is rolled back, which counts against none of its messages.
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
