-- ------------------------------------------- the order of a queue's messages
-- The messages of an aggregate share an order_key, and are handled by rising id. The first of them is due or parked.
-- A later one is in one of two states, so that it is never stranded:
--
--   without due_at   The take() of its predecessor makes it due. That call must see it, at every isolation level. So a
--                    message gets this state only while its predecessor is locked and not leased: the receive() that
--                    every take() needs can then only follow this commit.
--   behind           The take() of its predecessor may miss it. So it has a due_at, at which receive() looks if it has
--                    become the first.
--
-- receive_many() leases later messages together with the first one. They are behind and have no due_at, so their lease
-- has no end of its own. When the first message is taken in that attempt, the next one inherits the end of its lease.
-- When it goes in any other way, the next one loses its lease, and comes alone because it has had an attempt.
--
-- No constraint enforces this. Only take(), take_many(), remove_queued() and empty_queue() may delete messages.
-- The functions fix the planner's settings, because their plans are kept, and are often made while the table is empty.

-- A bare event names no aggregate, so those of a stream share one key. Other publishers' messages are grouped as
-- subscriptions group them.
CREATE FUNCTION outbox.order_key(queue integer, m outbox.message) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN pg_catalog.hashtextextended(CASE
    WHEN m.aggregate_type IS NOT NULL AND m.aggregate_id IS NOT NULL THEN m.aggregate_type || '/' || m.aggregate_id
    WHEN m.headers ->> 'ce-partitionkey' IS NOT NULL THEN m.headers ->> 'ce-partitionkey'
    WHEN m.headers ->> 'ce-id' IS NOT NULL THEN m.subject
    WHEN m.event_type IS NOT NULL THEN coalesce(m.payload ->> 'partitionkey', m.subject)
    WHEN pg_catalog.lower(pg_catalog.right(m.headers ->> 'Nats-Msg-Id', 36)) = m.event_id::text THEN ' ' || m.stream
    ELSE m.subject END, queue);
COMMENT ON FUNCTION outbox.order_key IS 'the key that the messages of one aggregate share in a queue';

CREATE FUNCTION outbox.aggregate_order_key(queue integer, aggregate_type text, aggregate_id text) RETURNS bigint
LANGUAGE sql IMMUTABLE
RETURN pg_catalog.hashtextextended((aggregate_type COLLATE "C") || '/' || (aggregate_id COLLATE "C"), queue);
COMMENT ON FUNCTION outbox.aggregate_order_key IS 'outbox.order_key() of the messages that name this aggregate';

-- Each take() holds this advisory lock in shared mode, so that empty_queue() can wait for the handlers of one queue.
CREATE FUNCTION outbox.queue_lock_key(queue integer) RETURNS bigint LANGUAGE sql IMMUTABLE
RETURN pg_catalog.hashtextextended('outbox.queue', queue);
COMMENT ON FUNCTION outbox.queue_lock_key IS 'the key of the advisory lock that a queue''s handlers share';

-- It waits for no lock. If may_wait is true, the predecessor stays locked until the transaction ends.
CREATE FUNCTION outbox.queued_predecessor(
    order_key bigint, before bigint, OUT id bigint, OUT has_failed boolean, OUT may_wait boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT m.id, m.failed_at IS NOT NULL INTO id, has_failed FROM outbox.queued_message m
    WHERE m.order_key = order_key AND m.id < before ORDER BY m.id DESC LIMIT 1;
    IF FOUND THEN
        PERFORM FROM outbox.queued_message m WHERE m.order_key = order_key AND m.id = id AND NOT m.leased
        FOR SHARE SKIP LOCKED;
    END IF;
    may_wait := FOUND;
END $$;
COMMENT ON FUNCTION outbox.queued_predecessor IS
'finds an aggregate''s last message below an id, and says whether a message may wait for its take()';

-- The caller holds the queue's row of outbox.queue_room, so each aggregate's last message is visible, and nobody else
-- inserts. Only the first new message of an aggregate looks for a predecessor, in the way of queued_predecessor().
-- The places are found first, so that no bodies are sorted.
CREATE FUNCTION outbox.store_messages(
    queue integer, subscription integer, messages outbox.message[], nats_time timestamptz)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    places record;
BEGIN
    WITH given AS MATERIALIZED (
        SELECT nextval('outbox.parked_message_id_seq') AS id, outbox.order_key(queue, u.m) AS order_key
        FROM (SELECT unnest(messages) AS m) u
    ), placed AS (
        SELECT g.id, g.order_key, previous.id >= g.id AS overtakes, NOT g.is_first OR previous.id IS NOT NULL AS behind,
               g.is_first AND (previous.id IS NULL OR NOT EXISTS (
                   SELECT FROM outbox.queued_message o
                   WHERE o.order_key = g.order_key AND o.id = previous.id AND NOT o.leased
                   FOR SHARE SKIP LOCKED)) AS is_due
        FROM (SELECT n.*, n.id = min(n.id) OVER (PARTITION BY n.order_key) AS is_first FROM given n) g
        LEFT JOIN LATERAL (SELECT o.id FROM outbox.queued_message o WHERE g.is_first AND o.order_key = g.order_key
                           ORDER BY o.id DESC LIMIT 1) previous ON true
        ORDER BY g.id
    )
    SELECT array_agg(p.id) AS ids, array_agg(p.order_key) AS keys, array_agg(p.is_due) AS are_due,
           array_agg(p.behind) AS are_behind, bool_or(p.overtakes) AS overtake
    INTO places FROM placed p;
    IF places.overtake THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'sequence outbox.parked_message_id_seq was set back',
            DETAIL = 'A new message would overtake the stored ones of its aggregate.',
            HINT = 'As a superuser, run SELECT setval(''outbox.parked_message_id_seq'', max(id)) '
                   'FROM outbox.queued_message;';
    END IF;
    INSERT INTO outbox.queued_message (
        id, order_key, taken_at, stored_at, due_at, behind, event_id, queue, subscription, message)
    SELECT u.id, u.order_key, u.now - greatest(nats_time - (u.m).published_at, '0'), u.now,
           CASE WHEN u.is_due THEN u.now END, u.behind, (u.m).event_id, queue, subscription, u.m
    FROM (SELECT unnest(messages) AS m, unnest(places.ids) AS id, unnest(places.keys) AS order_key,
                 unnest(places.are_due) AS is_due, unnest(places.are_behind) AS behind, clock_timestamp() AS now) u;
END $$;
COMMENT ON FUNCTION outbox.store_messages IS
'part of outbox.fill_queue(): stores new messages behind those of their aggregates';

-- It locks nothing. The 100 ms are those of queued_is_first(), and those by which a bookmark stays behind the clock.
CREATE FUNCTION outbox.queued_is_too_new(order_key bigint, id bigint, stored_at timestamptz) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF clock_timestamp() - stored_at NOT BETWEEN '0' AND '100 ms' THEN
        RETURN false;
    END IF;
    RETURN (SELECT m.leased FROM outbox.queued_message m WHERE m.order_key = order_key AND m.id < id
            ORDER BY m.id DESC LIMIT 1) IS TRUE;
END $$;
COMMENT ON FUNCTION outbox.queued_is_too_new IS
'part of outbox.receive(): whether a message follows a leased one, and is too new to be put off';

-- The caller has locked the message, which is due and behind.
CREATE FUNCTION outbox.queued_is_first(order_key bigint, id bigint, stored_at timestamptz) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    previous record := outbox.queued_predecessor(order_key, id);
    waited interval := clock_timestamp() - stored_at;
BEGIN
    IF previous.id IS NULL THEN
        RETURN true;
    END IF;
    -- A quick handler ends before an update would pay. Behind a slow or failing one, the looks become rarer.
    IF previous.may_wait OR waited NOT BETWEEN '0' AND '100 ms' THEN
        IF NOT previous.may_wait THEN
            -- It may keep the lease of a failed batch. Its take() then still needs a receive() of the first message.
            PERFORM FROM outbox.queued_message m
            WHERE m.order_key = order_key AND NOT m.leased AND m.id = (
                SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key AND o.id < previous.id
                ORDER BY o.id LIMIT 1)
            FOR SHARE SKIP LOCKED;
            previous.may_wait := FOUND;
        END IF;
        UPDATE outbox.queued_message m
        SET due_at = CASE WHEN previous.may_wait THEN NULL
                          WHEN previous.has_failed THEN clock_timestamp() + greatest(waited / 2, '50 ms')
                          ELSE clock_timestamp() + least(greatest(waited / 2, '50 ms'), '1 s') END
        WHERE m.order_key = order_key AND m.id = id;
    END IF;
    RETURN false;
END $$;
COMMENT ON FUNCTION outbox.queued_is_first IS
'part of outbox.receive(): whether a message has become the first of its aggregate; if not, it is put off';

CREATE FUNCTION outbox.check_queue_isolation() RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE invalid_transaction_state USING MESSAGE = 'cannot remove messages of a queue at this isolation level',
            DETAIL = 'The transaction would not see the messages that were stored since its snapshot.',
            HINT = 'Use BEGIN ISOLATION LEVEL READ COMMITTED.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_queue_isolation IS 'refuses a transaction in which a removal could strand messages';

-- It waits for a handler that has the aggregate's first message, and holds up no other aggregate.
CREATE FUNCTION outbox.remove_queued(queue integer, order_key bigint, ids bigint[]) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    inbox text := (SELECT outbox.inbox_of(s) FROM outbox.subscription s WHERE s.id = queue);
    was_parked boolean;
    id bigint;
    event uuid;
    events uuid[];
BEGIN
    PERFORM outbox.check_queue_isolation(), pg_advisory_xact_lock_shared(outbox.queue_lock_key(queue));
    SELECT m.parked INTO was_parked FROM outbox.queued_message m WHERE m.order_key = order_key
    ORDER BY m.id LIMIT 1 FOR UPDATE;
    -- One DELETE of all could be planned as a search of the ids for each message of the aggregate.
    FOREACH id IN ARRAY ids LOOP
        DELETE FROM outbox.queued_message m WHERE m.order_key = order_key AND m.id = id RETURNING m.event_id INTO event;
        CONTINUE WHEN NOT FOUND;
        events := events || event;
    END LOOP;
    IF events IS NULL THEN
        RETURN 0;
    END IF;
    INSERT INTO outbox.discarded_message (event_id, accepted_at)
    SELECT i.event_id, i.accepted_at FROM unnest(events) e, LATERAL (
        SELECT * FROM outbox.inbox o WHERE o.consumer = inbox COLLATE "C" AND o.event_id = e LIMIT 1) i
    ON CONFLICT DO NOTHING;
    -- The DELETE has waited for whoever was storing a message behind these, so the next statement sees that one.
    IF was_parked THEN
        UPDATE outbox.queued_message m SET parked = true, leased = false, due_at = NULL, failed_at = clock_timestamp()
        WHERE m.order_key = order_key AND NOT m.parked
          AND m.id = (SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key ORDER BY o.id LIMIT 1);
    ELSE
        UPDATE outbox.queued_message m SET leased = false, due_at = clock_timestamp()
        WHERE m.order_key = order_key AND m.behind AND m.attempts > 0
          AND m.id = (SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key ORDER BY o.id LIMIT 1);
        UPDATE outbox.queued_message m SET behind = true, due_at = clock_timestamp()
        WHERE m.order_key = order_key AND m.id = (
            SELECT o.id FROM outbox.queued_message o WHERE o.order_key = order_key AND o.attempts = 0
            ORDER BY o.id LIMIT 1);
    END IF;
    RETURN cardinality(events);
END $$;
COMMENT ON FUNCTION outbox.remove_queued IS
'discards messages of one aggregate, and returns their number. The others stay parked, or go on';

-- Deleting row by row would deadlock with a handler that takes several messages in another order.
CREATE FUNCTION outbox.stop_handlers(queue integer) RETURNS void
LANGUAGE sql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.check_queue_isolation();
    SELECT pg_advisory_xact_lock(outbox.queue_lock_key($1));
$$;
COMMENT ON FUNCTION outbox.stop_handlers IS
'waits for the handlers of a queue, and lets none take a message until the transaction ends';

-- The caller has called stop_handlers(), and has then locked the queue's subscriptions.
CREATE FUNCTION outbox.empty_queue(queue integer) RETURNS void
LANGUAGE sql VOLATILE STRICT SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.queue_room (queue) VALUES ($1)
    ON CONFLICT (queue) DO UPDATE SET room = 0, counted_at = NULL, full_since = NULL;
    DELETE FROM outbox.queued_message m WHERE m.queue = $1;
$$;
COMMENT ON FUNCTION outbox.empty_queue IS 'removes all messages of a queue';
