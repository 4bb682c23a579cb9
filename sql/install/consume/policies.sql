-- ------------------------------------------------- messages that are set aside

-- A message leaves the worker's memory for outbox.parked_message when consumer_verdict() in C says so. There it is
-- parked, or it waits for another attempt. While it holds its aggregate, the later messages follow it into the table.
-- Only the subscription's worker calls these functions and sets due_at, so no wake-up is lost between sessions.
-- They turn enable_seqscan off because their plans are kept, and are usually made while the table is empty.

-- A call for each message would cost about as much as a simple handler.
CREATE FUNCTION outbox.consumer_first_held(
    subscription integer, order_keys bigint[], OUT free integer, OUT held_key bigint, OUT waits boolean)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_variable
DECLARE
    -- No later message may pass one of an unknown aggregate.
    common_key bigint := (SELECT -1 FROM outbox.parked_message p
                          WHERE p.subscription = subscription AND p.holds AND p.order_key = -1 LIMIT 1);
BEGIN
    SELECT k.n - 1, coalesce(common_key, k.key), holder.waits INTO free, held_key, waits
    FROM unnest(order_keys) WITH ORDINALITY k (key, n), LATERAL (
        SELECT p.waits FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds AND k.key = -1
        UNION ALL
        SELECT p.waits FROM outbox.parked_message p
        WHERE p.subscription = subscription AND p.holds AND p.order_key = coalesce(common_key, k.key) LIMIT 1) holder
    WHERE k.key <> 0 ORDER BY k.n LIMIT 1;
    free := coalesce(free, cardinality(order_keys));
END $$;
COMMENT ON FUNCTION outbox.consumer_first_held IS
'for a subscription''s worker: how many of these messages may be handled, and behind which key the next must wait';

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

-- The age is taken on the clock of NATS, which need not agree with ours. It is never overestimated.
CREATE FUNCTION outbox.consumer_stored_at(published_at timestamptz, nats_time_us bigint) RETURNS timestamptz
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
RETURN clock_timestamp() - make_interval(secs => greatest($2 / 1e6 - abs(extract(epoch FROM $1)), 0));
COMMENT ON FUNCTION outbox.consumer_stored_at IS 'for a subscription''s worker: a message''s time on our clock';

CREATE FUNCTION outbox.consumer_store(
    subscription integer, message outbox.message, order_key bigint, delay_us bigint, nats_time_us bigint,
    OUT id bigint, OUT waits boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    holder record := outbox.consumer_first_held(subscription, ARRAY[order_key]);
BEGIN
    SELECT outbox.unused_id('parked_message'), s.poison_policy <> 'park' OR holder.waits IS NOT FALSE
    INTO id, waits FROM outbox.subscription s WHERE s.id = subscription;
    INSERT INTO outbox.parked_message (
        id, subscription, message, attempts, error_code, last_error, order_key, waits, retry, holds,
        taken_at, parked_at, due_at)
    OVERRIDING SYSTEM VALUE
    SELECT id, subscription, message, message.attempt - 1, coalesce(f.error_code, '55000'),
           coalesce(f.last_error, 'an earlier message of its aggregate has failed'),
           coalesce(holder.held_key, nullif(order_key, 0)), waits, waits, order_key <> 0, stored_at,
           least(f.failed_at, now()),
           CASE WHEN holder.held_key IS NULL THEN coalesce(f.failed_at + delay_us * interval '1 us', '-infinity') END
    FROM outbox.consumer_stored_at(message.published_at, nats_time_us) stored_at
    LEFT JOIN outbox.subscription_failure f
        ON f.subscription = subscription AND f.stream_sequence = message.stream_sequence;
END $$;
COMMENT ON FUNCTION outbox.consumer_store IS
'for a subscription''s worker: stores a message that the inbox has accepted, behind those of its aggregate';

CREATE FUNCTION outbox.consumer_review(subscription integer) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s outbox.subscription := (SELECT t FROM outbox.subscription t WHERE t.id = subscription);
BEGIN
    -- What unsubscribe() has left comes back, if it passes the filter and is still new to the inbox.
    DELETE FROM outbox.parked_message p WHERE p.subscription = 0 AND p.waits AND CASE
        WHEN p.left_by IS DISTINCT FROM s.stream || '/' || s.durable THEN false
        WHEN s.subject <> '' AND NOT outbox.subject_matches(s.subject, (p.message).subject) THEN true
        ELSE NOT outbox.inbox_accept(outbox.inbox_of(s), (p.message).event_id) END;
    UPDATE outbox.parked_message p SET subscription = s.id, left_by = NULL
    WHERE p.subscription = 0 AND p.waits AND p.left_by = s.stream || '/' || s.durable;
    UPDATE outbox.parked_message p SET holds = NOT p.holds, due_at = NULL
    WHERE p.subscription = subscription AND p.order_key IS NOT NULL
      AND p.holds <> (p.waits OR s.poison_policy <> 'skip');
    UPDATE outbox.parked_message p SET due_at = '-infinity'
    WHERE p.subscription = subscription AND p.retry AND p.due_at IS NULL
      AND (NOT p.holds OR outbox.consumer_is_first(subscription, p.order_key, p.id));
END $$;
COMMENT ON FUNCTION outbox.consumer_review IS
'for a subscription''s worker: follows a change of the policy, outbox.retry_parked() and outbox.discard_parked()';

CREATE FUNCTION outbox.consumer_settle(
    id bigint, parks boolean, attempts integer, delay_us bigint, error_code text, error text, nats_time_us bigint)
RETURNS bigint LANGUAGE plpgsql VOLATILE
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    m record;
    parked bigint := 0;
BEGIN
    SELECT p.subscription, p.order_key, p.holds, p.waits, (p.message).stream_sequence, s.stream, s.poison_policy INTO m
    FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE p.id = id FOR UPDATE OF p;
    DELETE FROM outbox.parked_message p WHERE p.id = id AND error_code = '';
    UPDATE outbox.parked_message p
    SET attempts = attempts, error_code = error_code, last_error = error, unfinished = 0, retry = NOT parks,
        waits = p.waits AND NOT parks, holds = p.holds AND NOT (parks AND m.poison_policy = 'skip'),
        parked_at = CASE WHEN p.waits OR NOT parks THEN now() ELSE p.parked_at END,
        due_at = CASE WHEN NOT parks THEN now() + delay_us * interval '1 us' END,
        taken_at = least(p.taken_at, outbox.consumer_stored_at((p.message).published_at, nats_time_us))
    WHERE p.id = id;
    IF parks AND m.holds AND m.poison_policy = 'park' THEN
        WITH later AS (
            UPDATE outbox.parked_message p SET retry = false, waits = false, due_at = NULL
            FROM outbox.parked_message was
            WHERE p.subscription = m.subscription AND p.holds AND p.order_key = m.order_key AND p.id > id
              AND p.retry AND was.id = p.id RETURNING was.waits)
        SELECT count(*) INTO parked FROM later WHERE later.waits;
    END IF;
    IF parks AND m.waits THEN
        UPDATE outbox.parked_message p SET message.attempt = attempts WHERE p.id = id;
        parked := parked + 1;
        RAISE WARNING 'message % of stream "%" can''t be handled and is parked', m.stream_sequence, m.stream
            USING DETAIL = error, HINT = 'The subscription''s role lists it with '
                'SELECT * FROM outbox.own_parked_messages; -- See docs/failures.md, "Message parked".';
    END IF;
    -- The next message of the aggregate has its turn, even if it came after outbox.retry_parked().
    UPDATE outbox.parked_message p SET retry = true, due_at = '-infinity'
    FROM unnest(ARRAY[m.order_key, -1]) k, LATERAL (
        SELECT n.id FROM outbox.parked_message n
        WHERE n.subscription = m.subscription AND n.holds AND n.order_key = k ORDER BY n.id LIMIT 1) first
    WHERE m.holds AND (parks OR error_code = '') AND p.id = first.id AND p.id > id AND p.due_at IS NULL
      AND outbox.consumer_is_first(m.subscription, k, first.id);
    RETURN parked;
END $$;
COMMENT ON FUNCTION outbox.consumer_settle IS
'for a subscription''s worker: records a verdict, or a success if error_code is empty; returns how many are parked';

CREATE FUNCTION outbox.consumer_next(
    subscription integer, review boolean, OUT holds boolean, OUT has_room boolean,
    OUT due_in_us bigint, OUT id bigint, OUT waits boolean, OUT attempts integer, OUT delay_us bigint,
    OUT deaths integer)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    longest interval := current_setting('outbox.retry_max_delay')::interval;
BEGIN
    PERFORM outbox.consumer_review(subscription) WHERE review;
    -- These times come from before the clock was set back.
    UPDATE outbox.parked_message p SET due_at = now()
    WHERE p.subscription = subscription AND p.due_at > (SELECT clock_timestamp() + longest);
    holds := EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = subscription AND p.holds);
    -- A handler that fails on everything must not copy the stream into this table.
    has_room := NOT EXISTS (SELECT FROM outbox.parked_message p
                            WHERE p.subscription = subscription AND p.due_at IS NOT NULL OFFSET 999);
    SELECT greatest(0, extract(epoch FROM p.due_at) - extract(epoch FROM clock_timestamp())) * 1e6,
           least(greatest(0, extract(epoch FROM p.due_at) - extract(epoch FROM p.parked_at)), 86400) * 1e6,
           p.id, p.waits, greatest(p.attempts, 0), p.unfinished
    INTO due_in_us, delay_us, id, waits, attempts, deaths FROM outbox.parked_message p
    WHERE p.subscription = subscription AND p.due_at IS NOT NULL ORDER BY p.due_at, p.id LIMIT 1;
END $$;
COMMENT ON FUNCTION outbox.consumer_next IS
'for a subscription''s worker: the next message to retry, when it is due, and whether any aggregate is held';
