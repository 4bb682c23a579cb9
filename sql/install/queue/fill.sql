-- ------------------------------------------------------------ filling a queue

-- No counter follows the handlers, because they would all wait for its row. So the messages are counted when the room
-- that the last count found is used up. After a count that found little room, the next one waits a hundred times as
-- long as it took, or a minute if no handler is at work.
CREATE FUNCTION outbox.room_in_queue(queue text, may_wait boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := (SELECT t FROM outbox.queue t WHERE t.name = queue COLLATE "C");
    r outbox.queue_room;
    began timestamptz;
BEGIN
    LOOP
        SELECT * INTO r FROM outbox.queue_room t WHERE t.queue = q.id FOR UPDATE;
        EXIT WHEN FOUND;
        INSERT INTO outbox.queue_room (queue) VALUES (q.id) ON CONFLICT DO NOTHING;
    END LOOP;
    IF r.room > 0 THEN
        RETURN r.room;
    END IF;
    began := clock_timestamp();
    IF may_wait AND began - r.counted_at BETWEEN '0' AND (
        CASE WHEN q.received_at > r.counted_at - interval '1 min' THEN least(100 * r.count_took, '1 min')
             ELSE '1 min' END)
    THEN
        UPDATE outbox.queue_room t SET full_since = began WHERE t.queue = q.id AND t.full_since IS NULL;
        RETURN 0;
    END IF;
    SELECT greatest(q.max_waiting - count(*), 0) INTO r.room FROM outbox.queued_message m WHERE m.queue = q.id;
    UPDATE outbox.queue_room t
    SET room = r.room, counted_at = CASE WHEN r.room <= q.max_waiting / 10 THEN clock_timestamp() END,
        count_took = clock_timestamp() - began, full_since = CASE WHEN r.room = 0 THEN coalesce(t.full_since, began) END
    WHERE t.queue = q.id;
    RETURN r.room;
END $$;
COMMENT ON FUNCTION outbox.room_in_queue IS
'returns how many messages outbox.fill_queue() may get, and lets nobody else store any until the transaction ends';

-- The statements for a batch cost more to prepare than one message does to store, and its handler waits for that.
-- The first UPDATE locks the queue's row of outbox.queue_room, so nobody else stores a message meanwhile.
CREATE FUNCTION outbox.store_lone_message(
    queue integer, subscription integer, inbox text, m outbox.message, nats_time timestamptz)
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    order_key bigint := outbox.order_key(queue, m);
    moment timestamptz;
    stored integer;
BEGIN
    UPDATE outbox.queue_room r SET room = r.room - 1 WHERE r.queue = queue AND r.room > 0;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF EXISTS (SELECT FROM outbox.queued_message o WHERE o.order_key = order_key)
        OR EXISTS (SELECT FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = m.event_id)
    THEN
        stored := NULL;
    ELSIF NOT outbox.inbox_accept(inbox, m.event_id) THEN
        stored := 0;
    ELSE
        moment := clock_timestamp();
        INSERT INTO outbox.queued_message (
            id, order_key, taken_at, stored_at, due_at, event_id, queue, subscription, message)
        VALUES (nextval('outbox.parked_message_id_seq'), order_key, moment - greatest(nats_time - m.published_at, '0'),
                moment, moment, m.event_id, queue, subscription, m);
        RETURN 1;
    END IF;
    UPDATE outbox.queue_room r SET room = r.room + 1 WHERE r.queue = queue;
    RETURN stored;
END $$;
COMMENT ON FUNCTION outbox.store_lone_message IS
'does the work of outbox.room_in_queue() and outbox.fill_queue() for one message. It returns null and leaves that work
to them if the queue holds that event or its aggregate, or if its room is used up';

-- A message's age is taken on the clock of NATS, which need not agree with ours.
CREATE FUNCTION outbox.fill_queue(subscription integer, messages outbox.message[], nats_time timestamptz)
RETURNS integer LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
#variable_conflict use_variable
DECLARE
    queue integer;
    inbox text;
    is_history boolean;
    is_new boolean[];
    new_messages outbox.message[];
    stored integer;
BEGIN
    SELECT q.id, outbox.inbox_of(s), s.inbox IS NOT NULL INTO STRICT queue, inbox, is_history
    FROM outbox.subscription s JOIN outbox.queue q ON q.name = s.durable WHERE s.id = subscription;
    IF is_history THEN
        IF NOT outbox.accept_history(queue, messages, nats_time) THEN
            RETURN 0;
        END IF;
        subscription := queue;
        messages := outbox.as_live_messages(queue, messages);
    END IF;
    IF cardinality(messages) = 1 THEN
        stored := outbox.store_lone_message(queue, subscription, inbox, messages[1], nats_time);
        IF stored IS NOT NULL THEN
            RETURN stored;
        END IF;
    END IF;
    is_new := outbox.inbox_accept_many(inbox, ARRAY(SELECT u.event_id FROM unnest(messages) u));
    -- The inbox may have forgotten an event that is still stored.
    new_messages := ARRAY(
        SELECT u.m FROM (SELECT unnest(messages) AS m, unnest(is_new) AS is_new) u
        WHERE u.is_new AND NOT EXISTS (
            SELECT FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = (u.m).event_id OFFSET 0));
    PERFORM outbox.store_messages(queue, subscription, new_messages, nats_time);
    stored := cardinality(new_messages);
    UPDATE outbox.queue_room r SET room = r.room - stored WHERE r.queue = queue;
    RETURN stored;
END $$;
COMMENT ON FUNCTION outbox.fill_queue IS
'stores the messages that are new to a queue''s inbox, and returns their number. Call outbox.room_in_queue() first';

CREATE FUNCTION outbox.put_message_for(
    caller oid, queue text, aggregate_type text, aggregate_id text, event_type text, payload jsonb, event_id uuid,
    headers jsonb, aggregate_version bigint)
RETURNS uuid LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    m outbox.message;
BEGIN
    IF num_nulls(aggregate_type, aggregate_id, event_type) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'aggregate_type, aggregate_id and event_type must not be null';
    ELSIF jsonb_typeof(headers) <> 'object' OR jsonb_path_match(headers, '$.*.type() != "string"') THEN
        RAISE invalid_parameter_value USING MESSAGE = 'headers must be an object of strings',
            HINT = 'Write them like {"tenant": "7"}.';
    ELSIF outbox.room_in_queue(queue, false) = 0 THEN
        RAISE configuration_limit_exceeded USING MESSAGE = format('queue "%s" is full', queue),
            DETAIL = format('Its max_waiting is %s.', q.max_waiting),
            HINT = 'Handle its messages, or raise the limit with outbox.subscribe_queue().';
    ELSIF NOT outbox.queue_is_testing() AND outbox.queue_hindrance() IS NOT NULL THEN
        RAISE WARNING 'outbox.receive() will not return this message, because the database is not armed'
            USING HINT = 'In a test, turn on outbox.queue_testing.';
    END IF;
    m := (coalesce(event_id, gen_random_uuid()), event_type, aggregate_type, aggregate_id, aggregate_version,
          payload, convert_to(coalesce(payload::text, ''), 'UTF8'), coalesce(headers, '{}'), '',
          (SELECT s.stream FROM outbox.subscription s WHERE s.id = q.id), 0, clock_timestamp(), 1);
    -- A transaction that has notified cannot be prepared. It notifies even if nobody listens yet, because a listener
    -- may come before the commit.
    IF current_setting('max_prepared_transactions') = '0' AND outbox.may_notify() THEN
        PERFORM pg_notify(outbox.queue_channel(q.name), '');
    END IF;
    RETURN CASE outbox.fill_queue(q.id, ARRAY[m], m.published_at) WHEN 1 THEN m.event_id END;
END $$;
COMMENT ON FUNCTION outbox.put_message_for IS 'what outbox.put_message() does, for a caller whose rights it checks';
