-- ------------------------------------------------ rewinding a subscription

-- A rewind empties the inbox, so another user of that inbox would handle repeated events twice.
CREATE FUNCTION outbox.check_inbox_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    guest outbox.subscription;
BEGIN
    SELECT o.* INTO guest
    FROM outbox.subscription s JOIN outbox.subscription o USING (route, durable)
    WHERE s.id = ANY (own) AND o.id <> ALL (own);
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind one partition of a subscription',
            DETAIL = 'The partitions share an inbox.',
            HINT = format('To get missing events, have their publisher replay them. To repeat the effects of all '
                          'partitions, run SELECT outbox.rewind_subscription(%L, %L);',
                          guest.route, guest.durable);
    END IF;
    -- An inbox that was chosen by name may be any consumer's, also that of a program outside the database.
    SELECT o.* INTO guest
    FROM outbox.subscription s JOIN outbox.subscription o ON o.inbox = outbox.inbox_of(s)
    WHERE s.id = ANY (own) AND o.inbox <> coalesce(o.route, o.stream) || '/' || o.durable
    ORDER BY o.id = ANY (own) DESC, o.id;
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot rewind a subscription that shares its inbox',
            DETAIL = format('Inbox "%s" was chosen by name, so another consumer may need its entries.', guest.inbox),
            HINT = format('First end the sharing with SELECT outbox.alter_subscription(%L, %L, inbox => ''''); '
                          'If the stream lacks earlier events, rebuild from a backfill or a replay.',
                          coalesce(guest.route, guest.stream), guest.durable);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_inbox_to_rewind IS 'part of outbox.rewind_subscription(): refuses a shared inbox';

-- A transaction cannot ask NATS, so this reads what the workers have recorded. A subscription that has never connected
-- passes, so that migrations run in a new database. What is not known here raises the alarm for missed messages later.
CREATE FUNCTION outbox.check_streams_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lacking record;
BEGIN
    SELECT s.stream INTO lacking
    FROM outbox.subscription s LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
    WHERE s.id = ANY (own)
      AND (p.stream_history = 'replaced' OR s.stream IN (SELECT l.stream COLLATE "C" FROM outbox.stream_loss l));
    IF FOUND THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('stream "%s" was lost or restored', lacking.stream),
            DETAIL = 'It lacks messages, or a repair has put old ones behind newer ones.',
            HINT = 'Rebuild from a replay, as in docs/read-models.md. '
                   'To handle the stream as it is, pass partial => true.';
    END IF;
    SELECT s.stream, p.stream_history INTO lacking
    FROM outbox.subscription s JOIN outbox.subscription_position p ON p.subscription = s.id
    WHERE s.id = ANY (own) AND p.stream_history IS DISTINCT FROM 'whole' AND p.stream_created_ns <> 0
    ORDER BY p.stream_history, s.stream;
    IF NOT FOUND THEN
        RETURN;
    ELSIF lacking.stream_history IS NULL THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('it is not known whether stream "%s" has all its messages', lacking.stream),
            DETAIL = 'The subscription has not connected since the extension was updated.',
            HINT = 'Let it connect and try again. To handle only what the stream still has, pass partial => true.';
    END IF;
    RAISE object_not_in_prerequisite_state
        USING MESSAGE = format('stream "%s" cannot deliver all its messages again', lacking.stream),
        DETAIL = CASE lacking.stream_history
                     WHEN 'unacknowledged' THEN 'Its retention policy removes messages when they are acknowledged.'
                     ELSE 'Its first messages have been removed.' END,
        HINT = 'Rebuild from a backfill or a replay, as in docs/read-models.md. '
               'To handle only what the stream still has, pass partial => true.';
END $$;
COMMENT ON FUNCTION outbox.check_streams_to_rewind IS
'part of outbox.rewind_subscription(): refuses a stream that no longer has its beginning';

CREATE FUNCTION outbox.check_session_to_rewind(own integer[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE invalid_transaction_state USING MESSAGE = 'cannot rewind a subscription at this isolation level',
            DETAIL = 'The transaction would not see what the handler has done since its snapshot.',
            HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    ELSIF EXISTS (SELECT FROM outbox.subscription_states() w WHERE w.id = ANY (own) AND w.pid = pg_backend_pid()) THEN
        RAISE object_in_use USING MESSAGE = 'a handler cannot rewind its own subscription',
            DETAIL = 'The worker records its position after the handler has run.',
            HINT = 'Call outbox.rewind_subscription() in another session.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_session_to_rewind IS
'part of outbox.rewind_subscription(): refuses a transaction in which the rewind would be incomplete';

-- The mark and the history stay, so that the next worker notices a stream that was replaced meanwhile.
CREATE FUNCTION outbox.rewind_positions(own integer[], extent text) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.subscription_position AS p (subscription, stream_created_ns, stream_sequence, rewound)
    SELECT unnest($1), 0, 0, $2
    ON CONFLICT (subscription) DO UPDATE
    SET stream_sequence = 0, reached = 0, delivery = 0, open = '{}', rewound = $2,
        rewound_from = CASE WHEN p.rewound IS NOT NULL THEN p.rewound_from ELSE greatest(
            coalesce((SELECT min(o) - 1 FROM unnest(p.open) o), greatest(p.reached, p.stream_sequence)),
            -- An unfinished rebuild has not come as far as the pass before it. A replaced stream has other sequences.
            CASE WHEN p.stream_history <> 'replaced' THEN p.rewound_from END) END
$$;
COMMENT ON FUNCTION outbox.rewind_positions IS 'part of outbox.rewind_subscription(): sets the positions to the start';

CREATE FUNCTION outbox.rewind_subscription_for(caller oid, stream text, durable text, partial boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    queue integer := outbox.queue_of(own);
    inbox_name text;
BEGIN
    PERFORM outbox.check_session_to_rewind(own);
    PERFORM outbox.stop_handlers(queue);
    -- The lock waits for the workers' transactions, and the new revision keeps those workers from beginning another.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.own_subscriptions(caller, stream, durable);
    PERFORM outbox.check_rebuild_to_rewind(queue, partial);
    PERFORM outbox.check_inbox_to_rewind(own);
    PERFORM outbox.check_streams_to_rewind(own) WHERE partial IS NOT TRUE;
    UPDATE outbox.subscription s SET revision = s.revision + 1, from_time = NULL WHERE s.id = ANY (own);
    PERFORM outbox.rewind_positions(own, CASE WHEN partial THEN 'partial' ELSE 'whole' END);
    DELETE FROM outbox.subscription_failure f WHERE f.subscription = ANY (own);
    -- The copies of an entry under former names of the inbox must not pass for handled.
    PERFORM outbox.discard_messages(own, NULL, true);
    DELETE FROM outbox.parked_message p USING outbox.subscription s
    WHERE s.id = ANY (own) AND p.left_by = s.stream || '/' || s.durable;
    PERFORM outbox.rewind_queue(queue, own);
    -- outbox.inbox_forget() would also remove the inbox's retention.
    SELECT outbox.inbox_of(s) INTO inbox_name FROM outbox.subscription s WHERE s.id = own[1];
    DELETE FROM outbox.inbox_version v WHERE v.consumer = inbox_name COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = inbox_name COLLATE "C";
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.rewind_subscription_for IS
'what outbox.rewind_subscription() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.rewind_subscription(stream text, durable text, partial boolean DEFAULT false) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.rewind_subscription IS
'makes the handler get the stream again from its start, in all partitions, and so repeats all its effects. It removes
the subscription''s inbox entries and its stored or parked messages. Call it before you empty the read model, in the
same transaction';

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'rewind_subscription', NULL, '1.4.0');
