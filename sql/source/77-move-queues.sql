-- ------------------------------------------ queues in the move to the extension
-- When this runs, the kit's schema is outbox_kit, and outbox is the extension's.

-- The ids stay: those of messages give their order, and that of a queue is part of their order_key.
CREATE OR REPLACE FUNCTION outbox.source_move_queues() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner regrole := (SELECT c.relowner FROM pg_class c WHERE c.oid = 'outbox_kit.queue'::regclass);
    out_of_reach text;
BEGIN
    -- This waits for the handlers, and for a sidecar's call.
    LOCK TABLE outbox_kit.subscription, outbox_kit.queued_message IN EXCLUSIVE MODE;
    INSERT INTO outbox.left_consumer SELECT * FROM outbox_kit.left_consumer ON CONFLICT DO NOTHING;
    IF NOT EXISTS (SELECT FROM outbox_kit.queue) THEN
        RETURN;
    ELSIF EXISTS (SELECT FROM outbox.subscription) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = 'cannot move queues after the extension has subscriptions',
            HINT = 'Unsubscribe them, repeat this call, and subscribe again.';
    END IF;
    INSERT INTO outbox.subscription OVERRIDING SYSTEM VALUE SELECT * FROM outbox_kit.subscription;
    INSERT INTO outbox.subscription_position SELECT * FROM outbox_kit.subscription_position;
    INSERT INTO outbox.subscription_loss SELECT * FROM outbox_kit.subscription_loss;
    INSERT INTO outbox.discarded_message SELECT * FROM outbox_kit.discarded_message;
    INSERT INTO outbox.queue SELECT * FROM outbox_kit.queue;
    INSERT INTO outbox.queue_rebuild SELECT * FROM outbox_kit.queue_rebuild;
    INSERT INTO outbox.queued_message
    SELECT m.id, m.order_key, m.taken_at, m.stored_at, m.due_at, m.failed_at, m.event_id, m.queue, m.subscription,
           m.attempts, m.behind, m.leased, m.parked, m.last_error, ROW((m.message).*)::outbox.message
    FROM outbox_kit.queued_message m;
    PERFORM setval('outbox.subscription_id_seq', greatest(nextval('outbox.subscription_id_seq'), max(s.id)))
    FROM outbox.subscription s;
    PERFORM setval('outbox.parked_message_id_seq', greatest(nextval('outbox.parked_message_id_seq'), max(m.id)))
    FROM outbox.queued_message m;
    PERFORM outbox.announce_queue(NULL, '', true);
    -- The kit lets its owner manage the queues of all roles, and the extension only those of its own roles.
    SELECT string_agg(quote_ident(r.rolname), ', ' ORDER BY r.rolname) INTO out_of_reach FROM pg_roles r
    WHERE r.rolname IN (SELECT q.role FROM outbox.queue q) AND NOT outbox.may_act_as(owner, r.rolname);
    IF out_of_reach IS NOT NULL THEN
        RAISE WARNING insufficient_privilege USING MESSAGE = format('role %s can no longer manage all queues', owner),
            DETAIL = 'With the extension, outbox.subscribe_queue() needs a member of the queue''s role.',
            HINT = format('If your migrations run as that role, run GRANT %s TO %s;', out_of_reach, owner);
    END IF;
    TRUNCATE outbox_kit.queued_message;
    DELETE FROM outbox_kit.queue_rebuild WHERE true;
    DELETE FROM outbox_kit.queue WHERE true;
    DELETE FROM outbox_kit.subscription WHERE true;
END $$;
COMMENT ON FUNCTION outbox.source_move_queues IS
'part of outbox.source_move_events(): hands the queues, their positions and their messages over to the extension';
