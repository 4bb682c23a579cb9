-- ------------------------------------------------- messages that are set aside

-- A message leaves the worker's memory for outbox.parked_message when it has used up its attempts, or when
-- waiting messages keep other aggregates from being received. There it is parked, or it waits for another
-- attempt. While it holds its aggregate, the later messages follow it into the table.
-- Only the subscription's worker calls these functions and sets due_at, so no wake-up is lost between sessions.
-- They turn enable_seqscan off because their plans are kept, and are usually made while the table is empty.

CREATE FUNCTION outbox.consumer_holder(subscription integer, order_key bigint, OUT held_key bigint, OUT waits boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    IF order_key = -1 THEN
        SELECT -1, p.waits INTO held_key, waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds LIMIT 1;
    ELSIF order_key <> 0 THEN
        -- A message of an unknown aggregate is looked for first, because no later message may pass it.
        SELECT p.order_key, p.waits INTO held_key, waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds AND p.order_key = -1 LIMIT 1;
        IF NOT FOUND THEN
            SELECT p.order_key, p.waits INTO held_key, waits FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key = order_key LIMIT 1;
        END IF;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.consumer_holder IS
'for a subscription''s worker: the key behind which a new message must be set aside; null if it may be handled';

-- A call of consumer_holder() for each message would cost about as much as a simple handler.
CREATE FUNCTION outbox.consumer_count_free(subscription integer, order_keys bigint[]) RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    holds_all boolean := EXISTS (
        SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds AND p.order_key = -1);
BEGIN
    RETURN coalesce((
        SELECT k.n - 1 FROM unnest(order_keys) WITH ORDINALITY k (key, n)
        WHERE CASE WHEN holds_all OR k.key = -1 THEN (outbox.consumer_holder(subscription, k.key)).held_key
                   ELSE (SELECT p.order_key FROM outbox.parked_message p
                         WHERE p.subscription = subscription AND p.holds AND p.order_key = k.key LIMIT 1)
              END IS NOT NULL
        ORDER BY k.n LIMIT 1), cardinality(order_keys));
END $$;
COMMENT ON FUNCTION outbox.consumer_count_free IS
'for a subscription''s worker: how many of these messages may be handled before one must be set aside';

CREATE FUNCTION outbox.consumer_is_first(subscription integer, order_key bigint, id bigint) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
BEGIN
    RETURN id = (SELECT p.id FROM outbox.parked_message p
                 WHERE p.subscription = subscription AND p.holds AND p.order_key = order_key ORDER BY p.id LIMIT 1)
        -- A message of an unknown aggregate waits for all earlier ones.
        AND (order_key <> -1 OR NOT EXISTS (
            SELECT FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key < -1 AND p.id < id
            UNION ALL
            SELECT FROM outbox.parked_message p
            WHERE p.subscription = subscription AND p.holds AND p.order_key > -1 AND p.id < id));
END $$;
COMMENT ON FUNCTION outbox.consumer_is_first IS
'for a subscription''s worker: whether a message that holds its aggregate waits for no other';

CREATE FUNCTION outbox.consumer_retry_at(attempts integer) RETURNS timestamptz
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT clock_timestamp() + least(current_setting('outbox.retry_max_delay')::interval,
        current_setting('outbox.retry_base_delay')::interval * 2 ^ (least(greatest($1, 1), 21) - 1))
$$;
COMMENT ON FUNCTION outbox.consumer_retry_at IS 'for a subscription''s worker: when a failed message is tried again';

CREATE FUNCTION outbox.consumer_warn_parked(message outbox.message, error text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE WARNING 'message % of stream "%" can''t be handled and is parked', message.stream_sequence, message.stream
        USING DETAIL = error, HINT = 'The subscription''s role lists it with '
            'SELECT * FROM outbox.own_parked_messages; -- See docs/failures.md, "Message parked".';
END $$;
COMMENT ON FUNCTION outbox.consumer_warn_parked IS 'for a subscription''s worker: logs that a message is parked';

-- A message without attempts has not failed itself, but follows another. One with attempts and an empty error_code
-- has failed earlier, and brings that failure and the rest of its delay along.
CREATE FUNCTION outbox.consumer_set_aside(
    subscription integer, message outbox.message, order_key bigint, attempts integer, error_code text, error text)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s outbox.subscription := (SELECT t FROM outbox.subscription t WHERE t.id = subscription);
    holder record := outbox.consumer_holder(subscription, order_key);
    waits boolean := CASE WHEN attempts = 0 THEN s.poison_policy <> 'park' OR holder.waits IS NOT FALSE
                          ELSE s.poison_policy = 'block' OR attempts < s.max_attempts OR error_code = '' END;
    failed_at timestamptz;
BEGIN
    IF error_code = '' THEN
        SELECT f.error_code, f.last_error, least(greatest(f.failed_at, to_timestamp(0)), clock_timestamp())
        INTO error_code, error, failed_at FROM outbox.subscription_failure f
        WHERE f.subscription = subscription AND f.stream_sequence = message.stream_sequence AND attempts > 0;
    END IF;
    failed_at := coalesce(failed_at, clock_timestamp());
    INSERT INTO outbox.parked_message (
        id, subscription, message, attempts, error_code, last_error, order_key, waits, retry, holds, parked_at, due_at)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('parked_message'), subscription, message, attempts,
            coalesce(error_code, '55000'), coalesce(error, 'an earlier message of its aggregate has failed'),
            coalesce(holder.held_key, nullif(order_key, 0)), waits, waits,
            order_key <> 0 AND (waits OR s.poison_policy <> 'skip'), failed_at,
            CASE WHEN waits AND holder.held_key IS NULL
                 THEN failed_at + (outbox.consumer_retry_at(attempts) - clock_timestamp()) END);
    PERFORM outbox.consumer_warn_parked(message, error) WHERE attempts > 0 AND NOT waits;
    RETURN NOT waits;
END $$;
COMMENT ON FUNCTION outbox.consumer_set_aside IS
'for a subscription''s worker: stores a message that the inbox has accepted, and returns whether it is parked';

CREATE FUNCTION outbox.consumer_review(subscription integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    keeps_order boolean := (SELECT s.poison_policy <> 'skip' FROM outbox.subscription s WHERE s.id = subscription);
BEGIN
    UPDATE outbox.parked_message p SET holds = NOT p.holds, due_at = NULL
    WHERE p.subscription = subscription AND p.order_key IS NOT NULL AND p.holds <> (p.waits OR keeps_order);
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.retry AND p.due_at IS NULL
      AND (NOT p.holds OR outbox.consumer_is_first(subscription, p.order_key, p.id));
END $$;
COMMENT ON FUNCTION outbox.consumer_review IS
'for a subscription''s worker: follows a change of the policy, outbox.retry_parked() and outbox.discard_parked()';

CREATE FUNCTION outbox.consumer_retried(id bigint, counts boolean, error_code text, error text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    m record;
    parked bigint := 0;
BEGIN
    SELECT p.subscription, p.order_key, p.holds, p.waits, p.attempts + (counts OR NOT p.waits)::integer AS attempts,
           p.unfinished > 3 AS is_deadly, s.poison_policy, s.max_attempts
    INTO m FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE p.id = id;
    IF error_code IS NULL THEN
        DELETE FROM outbox.parked_message p WHERE p.id = id;
    ELSIF m.waits AND NOT m.is_deadly AND (m.poison_policy = 'block' OR m.attempts < m.max_attempts OR NOT counts) THEN
        UPDATE outbox.parked_message p
        SET attempts = m.attempts, error_code = error_code, last_error = error, parked_at = clock_timestamp(),
            unfinished = 0, due_at = outbox.consumer_retry_at(m.attempts)
        WHERE p.id = id;
        RETURN 0;
    ELSE
        PERFORM outbox.consumer_warn_parked(p.message, error) FROM outbox.parked_message p WHERE p.id = id AND p.waits;
        IF m.holds AND m.poison_policy = 'park' THEN
            WITH later AS (
                UPDATE outbox.parked_message p SET retry = false, waits = false, due_at = NULL
                FROM outbox.parked_message was
                WHERE p.subscription = m.subscription AND p.holds AND p.order_key = m.order_key AND p.id > id
                  AND p.retry AND was.id = p.id RETURNING was.waits)
            SELECT count(*) INTO parked FROM later WHERE later.waits;
        END IF;
        UPDATE outbox.parked_message p
        SET attempts = m.attempts, error_code = error_code, last_error = error, retry = false, waits = false,
            holds = p.holds AND m.poison_policy <> 'skip', unfinished = 0, due_at = NULL,
            message.attempt = CASE WHEN p.waits THEN greatest(m.attempts, 1) ELSE (p.message).attempt END,
            parked_at = CASE WHEN p.waits THEN clock_timestamp() ELSE p.parked_at END
        WHERE p.id = id;
        parked := parked + m.waits::integer;
    END IF;
    -- The next message of the aggregate has its turn, even if it came after outbox.retry_parked().
    UPDATE outbox.parked_message p SET retry = true, due_at = '-infinity'
    FROM unnest(ARRAY[m.order_key, -1]) k, LATERAL (
        SELECT n.id FROM outbox.parked_message n
        WHERE n.subscription = m.subscription AND n.holds AND n.order_key = k ORDER BY n.id LIMIT 1) first
    WHERE m.holds AND p.id = first.id AND p.id > id AND p.due_at IS NULL
      AND outbox.consumer_is_first(m.subscription, k, first.id);
    RETURN parked;
END $$;
COMMENT ON FUNCTION outbox.consumer_retried IS
'for a subscription''s worker: records the result of a retry, and returns how many messages that has parked';

-- The attempt is recorded before it begins, so that a message that crashes the server is parked in the end.
CREATE FUNCTION outbox.consumer_next_retry(
    subscription integer, review boolean, OUT id bigint, OUT delay_us bigint, OUT holds boolean, OUT has_room boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    longest interval := current_setting('outbox.retry_max_delay')::interval;
    m record;
BEGIN
    PERFORM outbox.consumer_review(subscription) WHERE review;
    -- These times come from before the clock was set back.
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.due_at > (SELECT clock_timestamp() + longest);
    holds := EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds);
    -- A handler that fails on everything must not copy the stream into this table.
    has_room := NOT EXISTS (SELECT FROM outbox.parked_message p
                            WHERE p.subscription = subscription AND p.due_at IS NOT NULL OFFSET 999);
    SELECT p.id, p.due_at INTO m FROM outbox.parked_message p
    WHERE p.subscription = subscription AND p.due_at IS NOT NULL ORDER BY p.due_at, p.id LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    delay_us := greatest(0, extract(epoch FROM m.due_at) - extract(epoch FROM clock_timestamp())) * 1000000;
    IF delay_us = 0 THEN
        UPDATE outbox.parked_message p SET unfinished = least(p.unfinished, 3) + 1 WHERE p.id = m.id
        RETURNING CASE WHEN p.unfinished <= 3 THEN p.id END INTO id;
        PERFORM outbox.consumer_retried(m.id, false, '57P02', 'a process ended while it handled the message')
        WHERE FOUND AND id IS NULL;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.consumer_next_retry IS
'for a subscription''s worker: the message to retry now, when to ask again, and whether any aggregate is held';

CREATE FUNCTION outbox.consumer_retry_message(id bigint) RETURNS outbox.message
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    m outbox.parked_message;
    message outbox.message;
BEGIN
    SELECT p.* INTO m FROM outbox.parked_message p WHERE p.id = id FOR UPDATE;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    message := m.message;
    IF m.waits THEN
        message.attempt := m.attempts + 1;
    END IF;
    RETURN message;
END $$;
COMMENT ON FUNCTION outbox.consumer_retry_message IS
'for a subscription''s worker: locks a message for its retry; null if it was discarded';

INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{consumer_holder, consumer_count_free, consumer_is_first, consumer_retry_at, consumer_warn_parked,
             consumer_set_aside, consumer_review, consumer_retried, consumer_next_retry,
             consumer_retry_message}'::name[]);
