-- ---------------------------------------------- creating and removing a queue

CREATE FUNCTION outbox.queue_of(subscriptions integer[]) RETURNS integer
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT q.id FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable
    WHERE s.id = $1[1] AND s.handler IS NULL
$$;
COMMENT ON FUNCTION outbox.queue_of IS 'the queue that these subscriptions fill; null if they have a handler';

CREATE FUNCTION outbox.check_queue_options(
    caller oid, stream text, durable text, role name, subject text, max_attempts integer, max_waiting bigint)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF num_nulls(stream, durable) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'stream and durable must not be null';
    ELSIF max_attempts < 1 OR max_waiting < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'max_attempts and max_waiting must be at least 1';
    ELSIF NOT outbox.may_act_as(caller, role) THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be a member of role "%s" to give it a queue', role);
    END IF;
    PERFORM outbox.check_subscription(stream, durable, nullif(subject, ''), NULL, NULL, NULL);
END $$;
COMMENT ON FUNCTION outbox.check_queue_options IS 'part of outbox.subscribe_queue(): refuses invalid arguments';

-- Each of these would keep events from the queue, because its inbox or its NATS consumer already has them.
CREATE FUNCTION outbox.check_queue_name(stream text, durable text, streams text[]) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    other outbox.subscription;
BEGIN
    SELECT * INTO other FROM outbox.subscription s WHERE s.durable = durable OR s.inbox = stream || '/' || durable
    ORDER BY s.id LIMIT 1;
    IF FOUND THEN
        RAISE duplicate_object USING MESSAGE = format('the name "%s" is already in use', durable),
            DETAIL = format('Subscription %s/%s has it, or has its inbox.', other.stream, other.durable),
            HINT = 'To replace that subscription, end it with outbox.unsubscribe(). Otherwise choose another name, '
                   'under which the queue also gets the events that the subscription has handled.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p, unnest(streams) s WHERE p.left_by = s || '/' || durable) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('an earlier subscription "%s" has left messages that wait for a retry', durable),
            HINT = 'Call outbox.subscribe() again, and let it handle them before you unsubscribe.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_queue_name IS 'part of outbox.subscribe_queue(): refuses a name that is not free';

CREATE FUNCTION outbox.create_queue(
    stream text, durable text, role name, subject text, from_now boolean, partitions integer, max_attempts integer,
    max_waiting bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    streams text[] := outbox.streams_to_subscribe(stream, durable, partitions);
    route text := CASE WHEN streams <> ARRAY[stream] THEN stream END;
    from_time timestamptz := CASE WHEN from_now THEN clock_timestamp() END;
BEGIN
    PERFORM outbox.check_queue_place();
    PERFORM outbox.check_queue_name(stream, durable, streams);
    PERFORM outbox.check_subscription(member, durable, NULL, NULL, NULL, NULL) FROM unnest(streams) member;
    INSERT INTO outbox.subscription (
        id, stream, durable, subject, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route,
        poison_policy, skip_markers)
    OVERRIDING SYSTEM VALUE
    SELECT outbox.unused_id('subscription'), member, durable,
           coalesce(outbox.partition_filter(subject, route, member), subject), role, from_time, true, max_attempts,
           '30 s', 100, route, 'park', true
    FROM unnest(streams) member;
    INSERT INTO outbox.queue (id, name, role, max_attempts, max_waiting)
    SELECT min(s.id), durable, role, max_attempts, max_waiting FROM outbox.subscription s WHERE s.durable = durable;
    PERFORM outbox.announce_queue(route, subject, true);
END $$;
COMMENT ON FUNCTION outbox.create_queue IS 'part of outbox.subscribe_queue(): creates a queue and its subscriptions';

CREATE FUNCTION outbox.change_queue_subject(q outbox.queue, subject text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    changed integer[];
BEGIN
    WITH updated AS (
        UPDATE outbox.subscription s
        SET subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject), revision = s.revision + 1
        WHERE s.durable = q.name AND s.inbox IS NULL
          AND s.subject <> coalesce(outbox.partition_filter(subject, s.route, s.stream), subject)
        RETURNING s.id
    )
    SELECT array_agg(u.id) INTO changed FROM updated u;
    IF changed IS NULL THEN
        RETURN;
    END IF;
    -- Messages that another filter no longer lets through are not missed.
    UPDATE outbox.subscription_position p SET open = '{}' WHERE p.subscription = ANY (changed);
    RAISE NOTICE 'the new subject of queue "%" applies from its present position on', q.name
        USING DETAIL = 'Stored messages stay. The position is that of the last message that the queue has received, '
                       'or its start if there was none.',
        HINT = 'To get earlier events, have their publisher replay them, because a rewind would repeat all effects. '
               'See docs/replay.md, "A consumer needs old events again".';
    PERFORM outbox.announce_queue(s.route, subject, false) FROM outbox.subscription s WHERE s.id = q.id;
END $$;
COMMENT ON FUNCTION outbox.change_queue_subject IS 'part of outbox.subscribe_queue(): sets the filter, if it differs';

-- A call that changes nothing writes and locks nothing, so that every start of an application can repeat it.
CREATE FUNCTION outbox.change_queue(
    caller oid, q outbox.queue, stream text, role name, subject text, partitions integer, max_attempts integer,
    max_waiting bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    was record;
BEGIN
    SELECT min(coalesce(s.route, s.stream)) AS stream, count(*) AS partitions INTO was
    FROM outbox.subscription s WHERE s.durable = q.name AND s.inbox IS NULL;
    IF NOT outbox.owns_subscription(caller, q.role) THEN
        RAISE insufficient_privilege USING MESSAGE = format('queue "%s" belongs to another role', q.name),
            HINT = 'Use its role. If that was renamed, a superuser must repeat this call with the new name as role.';
    ELSIF was.stream <> stream COLLATE "C" THEN
        RAISE duplicate_object USING MESSAGE = format('queue "%s" already reads stream "%s"', q.name, was.stream),
            HINT = 'A queue reads one stream. Choose another name: that queue has its own inbox, so events that are in '
                   'both streams are handled twice.';
    ELSIF was.partitions <> partitions THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot change the number of a queue''s partitions',
            DETAIL = format('Queue "%s" has %s.', q.name, was.partitions),
            HINT = 'Once the route has changed and the queue has caught up, call outbox.unsubscribe(), and create it '
                   'again without from_now. See docs/streams.md, "Subscribing to partitions".';
    END IF;
    PERFORM outbox.change_queue_subject(q, subject) WHERE subject IS NOT NULL;
    IF role <> q.role OR max_attempts <> q.max_attempts OR max_waiting <> q.max_waiting THEN
        UPDATE outbox.subscription s
        SET run_as = coalesce(role, s.run_as), max_attempts = coalesce(max_attempts, s.max_attempts)
        WHERE s.durable = q.name;
        UPDATE outbox.queue t
        SET role = coalesce(role, t.role), max_attempts = coalesce(max_attempts, t.max_attempts),
            max_waiting = coalesce(max_waiting, t.max_waiting)
        WHERE t.id = q.id;
        UPDATE outbox.queue_room r SET room = 0, counted_at = NULL WHERE r.queue = q.id;
        PERFORM outbox.tell_consumers(true);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.change_queue IS 'part of outbox.subscribe_queue(): changes the options that are given';

CREATE FUNCTION outbox.subscribe_queue_for(
    caller oid, stream text, durable text, role name, subject text, from_now boolean, partitions integer,
    max_attempts integer, max_waiting bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue;
BEGIN
    PERFORM outbox.check_queue_options(caller, stream, durable, role, subject, max_attempts, max_waiting);
    -- Replicas that start together create the queue once.
    PERFORM pg_advisory_xact_lock(hashtextextended('outbox.subscribe_queue ' || durable, 0))
    WHERE NOT EXISTS (SELECT FROM outbox.queue t WHERE t.name = durable COLLATE "C");
    SELECT * INTO q FROM outbox.queue t WHERE t.name = durable COLLATE "C";
    IF FOUND THEN
        PERFORM outbox.change_queue(caller, q, stream, role, subject, partitions, max_attempts, max_waiting);
    ELSE
        PERFORM outbox.create_queue(stream, durable, coalesce(role, pg_get_userbyid(caller)), coalesce(subject, ''),
                                    from_now, partitions, coalesce(max_attempts, 25), coalesce(max_waiting, 1000000));
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscribe_queue_for IS
'what outbox.subscribe_queue() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.refuse_queue(durable text, inbox text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM outbox.subscription s WHERE s.handler IS NULL AND s.durable = durable COLLATE "C") THEN
        RAISE wrong_object_type USING MESSAGE = format('"%s" is a queue', durable),
            HINT = 'Change it with outbox.subscribe_queue(), or end it with outbox.unsubscribe(). '
                   'A subscription with another name also gets the events that the queue has handled.';
    ELSIF EXISTS (SELECT FROM outbox.subscription s WHERE s.handler IS NULL AND outbox.inbox_of(s) = inbox COLLATE "C")
    THEN
        RAISE wrong_object_type USING MESSAGE = format('inbox "%s" belongs to a queue', inbox),
            DETAIL = 'A queue does not share its inbox.',
            HINT = 'To skip the events that the other has handled, let both handlers call outbox.inbox_accept() with '
                   'one name. Another inbox alone does not know the queue''s events.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.refuse_queue IS 'keeps the calls for subscriptions with a handler away from queues';

CREATE FUNCTION outbox.check_queue_is_empty(queue integer) RETURNS void
LANGUAGE plpgsql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF EXISTS (SELECT FROM outbox.queued_message m WHERE m.queue = queue) THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('queue "%s" has stored messages',
                                   (SELECT q.name FROM outbox.queue q WHERE q.id = queue)),
            DETAIL = 'NATS would not deliver them again.',
            HINT = 'Let its handlers finish, and retry or discard what is parked. '
                   'To give the messages up, call outbox.unsubscribe() with forget => true. '
                   'That also empties the inbox, so a later queue of this name can repeat effects.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_queue_is_empty IS 'refuses to lose the messages of a queue';

-- The caller has called stop_handlers(), and has then locked the subscriptions.
CREATE FUNCTION outbox.drop_queue(queue integer, own integer[], forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    name text := (SELECT q.name FROM outbox.queue q WHERE q.id = queue);
BEGIN
    PERFORM outbox.lock_rebuild(queue);
    -- This waits for outbox.put_message().
    PERFORM FROM outbox.queue_room r WHERE r.queue = queue FOR UPDATE;
    PERFORM outbox.drop_history(queue);
    IF EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = name COLLATE "C" AND s.id <> ALL (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'cannot unsubscribe one partition of a queue',
            HINT = 'Name the queue''s live stream, without the partition''s number.';
    END IF;
    PERFORM outbox.check_queue_is_empty(queue) WHERE forget IS NOT TRUE;
    PERFORM outbox.empty_queue(queue);
    DELETE FROM outbox.queue_room r WHERE r.queue = queue;
    DELETE FROM outbox.queue_rebuild r WHERE r.queue = queue;
    DELETE FROM outbox.queue q WHERE q.id = queue;
END $$;
COMMENT ON FUNCTION outbox.drop_queue IS 'part of outbox.unsubscribe(): removes a queue, but not its subscriptions';
