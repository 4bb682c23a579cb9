-- --------------------------------------------------------- what handlers call
--
--   receive(), and commit          counts the attempt and sets its back-off, before the handler can fail
--   BEGIN; take(); work; COMMIT    deletes the message, and makes the next one of its aggregate due
--   give_back(), after a rollback  records the error, and ends the lease
--
-- The lease reaches from receive() to take(). From there the row's lock keeps other handlers away.
-- Where a result is not needed, an assignment to "ignored" is much cheaper than PERFORM. Each statement and each
-- expression is prepared again in every transaction, so the usual path has few. bench/attempts counts their cost.

CREATE FUNCTION outbox.may_handle(caller oid, role name) RETURNS boolean LANGUAGE sql STABLE
RETURN pg_catalog.pg_has_role(caller, pg_catalog.to_regrole(pg_catalog.quote_ident(role)), 'USAGE');
COMMENT ON FUNCTION outbox.may_handle IS 'whether the caller has the rights of a queue''s role; null if that has gone';

CREATE FUNCTION outbox.own_queue(caller oid, queue text) RETURNS outbox.queue
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue;
BEGIN
    SELECT * INTO q FROM outbox.queue t WHERE t.name = queue COLLATE "C";
    IF queue IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'queue must not be null';
    ELSIF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('queue "%s" does not exist', queue),
            HINT = 'Create it with outbox.subscribe_queue().';
    ELSIF outbox.may_handle(caller, q.role) IS NOT TRUE THEN
        RAISE insufficient_privilege USING MESSAGE = format('queue "%s" belongs to another role', queue),
            HINT = 'Use its role, or change that with outbox.subscribe_queue().';
    END IF;
    RETURN q;
END $$;
COMMENT ON FUNCTION outbox.own_queue IS 'a queue whose messages the caller may handle; else an error';

-- Where the library does not define the setting, it is text, and empty after a SET LOCAL has ended.
CREATE FUNCTION outbox.queue_is_testing() RETURNS boolean LANGUAGE sql STABLE
RETURN coalesce(nullif(pg_catalog.current_setting('outbox.queue_testing', true), '')::boolean, false);
COMMENT ON FUNCTION outbox.queue_is_testing IS 'the setting outbox.queue_testing';

CREATE FUNCTION outbox.back_off(attempts integer) RETURNS interval LANGUAGE sql VOLATILE
RETURN least(interval '50 ms' * 2 ^ least(attempts, 30), '10 min') * (1 - pg_catalog.random() / 4);
COMMENT ON FUNCTION outbox.back_off IS 'how long a queue''s message waits after this many attempts';

-- The caller has locked the message.
CREATE FUNCTION outbox.fail_queued(order_key bigint, id bigint, error text, retry_after interval) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    failed record;
BEGIN
    UPDATE outbox.queued_message m
    SET leased = false, last_error = left(error, 1000), failed_at = clock_timestamp(),
        due_at = clock_timestamp() + retry_after, parked = retry_after IS NULL
    WHERE m.order_key = order_key AND m.id = id
    RETURNING m.subscription, m.parked, m.event_id INTO failed;
    PERFORM outbox.count_for_queue(failed.subscription, CASE WHEN failed.parked THEN 'parked' ELSE 'failed' END);
    IF failed.parked THEN
        RAISE WARNING 'event % can''t be handled and is parked', failed.event_id
            USING HINT = 'The queue''s role lists it with SELECT * FROM outbox.own_parked_messages; '
                         '-- See docs/failures.md, "Message parked".';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.fail_queued IS 'records a failed attempt, and parks the message if retry_after is null';

CREATE FUNCTION outbox.overdue_error() RETURNS text LANGUAGE sql IMMUTABLE RETURN 'the handler has outlasted its lease';
COMMENT ON FUNCTION outbox.overdue_error IS 'the last_error of a message whose lease has got its extra second';

CREATE FUNCTION outbox.lapsed_error() RETURNS text LANGUAGE sql IMMUTABLE
RETURN 'the handler neither committed nor gave the message back';
COMMENT ON FUNCTION outbox.lapsed_error IS 'the last_error of a message whose lease has lapsed';

-- A constant of type regclass would keep the index's OID, which REINDEX CONCURRENTLY changes.
CREATE FUNCTION outbox.due_reads() RETURNS bigint LANGUAGE sql VOLATILE
RETURN pg_catalog.pg_stat_get_xact_blocks_fetched('outbox.queued_message_due'::text::regclass)
     + pg_catalog.pg_stat_get_xact_tuples_returned('outbox.queued_message_due'::text::regclass);
COMMENT ON FUNCTION outbox.due_reads IS
'a running count of the pages and entries that this session has read in the index of due messages';

CREATE FUNCTION outbox.most_batch_bytes() RETURNS integer LANGUAGE sql IMMUTABLE RETURN 16 * 1024 * 1024;
COMMENT ON FUNCTION outbox.most_batch_bytes IS 'the size at which a batch of received messages ends';

-- After a lapsed lease, failed_at is the start of the next attempt.
CREATE FUNCTION outbox.taken_turns(q outbox.queue, OUT turns integer[])
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    moment CONSTANT timestamptz := clock_timestamp();
    subscriptions CONSTANT integer[] := ARRAY(SELECT s.id FROM outbox.subscription s WHERE s.durable = q.name);
BEGIN
    turns := '{}';
    -- Third attempts take turns, so that sound messages soon get away from one that ends their process. A handler that
    -- merely gives nothing back must not be slowed down, so these turns pause once one has lasted for two seconds.
    IF q.max_attempts > 3 AND EXISTS (
        SELECT FROM outbox.queued_message m
        WHERE m.subscription = ANY (subscriptions) AND NOT m.parked AND m.failed_at > moment - interval '2 s'
          AND m.leased AND m.attempts = 3 AND m.last_error = outbox.lapsed_error())
    AND NOT EXISTS (
        SELECT FROM outbox.queued_message m
        WHERE m.subscription = ANY (subscriptions) AND NOT m.parked AND m.failed_at > moment - interval '10 s'
          AND m.leased AND m.last_error IN (outbox.lapsed_error(), outbox.overdue_error())
          AND (m.attempts > 3 OR m.attempts = 3 AND m.failed_at <= moment - interval '2 s'))
    THEN
        turns := turns || 3;
    END IF;
    -- Last attempts take turns in any case, because they can park a message. With fewer than three attempts they do
    -- not, because one lost batch would make all its messages wait.
    IF q.max_attempts >= 3 AND EXISTS (
        SELECT FROM outbox.queued_message m
        WHERE m.subscription = ANY (subscriptions) AND NOT m.parked AND m.failed_at > moment - interval '1 min'
          AND m.leased AND m.attempts = q.max_attempts AND m.last_error = outbox.lapsed_error())
    THEN
        turns := turns || q.max_attempts;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.taken_turns IS
'part of outbox.receive(): the numbers of the attempts for which a message must wait, if its lease has lapsed';

-- A lease that is found lapsed gets one more second, because its handler may just have rolled back to give it back.
-- The caller has locked the message.
CREATE FUNCTION outbox.end_lapsed_lease(q outbox.queue, order_key bigint, id bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    lapsed record;
BEGIN
    SELECT m.subscription, m.attempts, m.last_error INTO lapsed FROM outbox.queued_message m
    WHERE m.order_key = order_key AND m.id = id;
    -- A first attempt parks nothing here, because another message of its batch may have ended the process.
    IF lapsed.attempts >= greatest(q.max_attempts, 2) THEN
        PERFORM outbox.fail_queued(order_key, id, outbox.lapsed_error(), NULL);
        RETURN false;
    ELSIF lapsed.last_error IS DISTINCT FROM outbox.overdue_error() THEN
        UPDATE outbox.queued_message m
        SET due_at = clock_timestamp() + interval '1 s', last_error = outbox.overdue_error()
        WHERE m.order_key = order_key AND m.id = id;
        RETURN false;
    END IF;
    PERFORM outbox.count_for_queue(lapsed.subscription, 'failed');
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.end_lapsed_lease IS
'part of outbox.receive(): whether a message whose lease has lapsed gets its next attempt now; if not, it is put off or
parked';

-- A message that has failed comes alone, so that one which ends its process takes no others along a second time.
-- A process with several handlers can still lose two messages again and again. So the third and the last attempts
-- of those take turns.
-- Locking a row writes to the WAL. So the cursor itself leaves out the messages that the loop would only pass over:
-- one that waits for its turn, and a new one behind a leased message, which queued_is_first() would not yet put off.
CREATE FUNCTION outbox.lease_queued(
    q outbox.queue, batch_size integer, lease interval, INOUT place timestamptz, OUT messages outbox.message[])
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    began timestamptz := clock_timestamp();
    due_messages CURSOR (since timestamptz) FOR
        SELECT m.ctid, m.order_key, m.id, m.stored_at, m.due_at, m.attempts, m.behind, m.leased, m.message
        FROM outbox.queued_message m
        WHERE m.queue = q.id AND m.due_at BETWEEN since AND began
          AND CASE WHEN m.behind THEN NOT outbox.queued_is_too_new(m.order_key, m.id, m.stored_at)
                   WHEN m.last_error IN (outbox.lapsed_error(), outbox.overdue_error())
                        AND m.attempts IN (2, q.max_attempts - 1)
                   THEN m.attempts + 1 <> ALL ((SELECT outbox.taken_turns(q))::integer[])
                   ELSE true END
        ORDER BY m.due_at FOR UPDATE SKIP LOCKED;
    next_place timestamptz := began - interval '100 ms';
    given outbox.message;
    given_rows tid[];
    given_bytes integer := 0;
BEGIN
    FOR due IN due_messages(place) LOOP
        next_place := least(next_place, due.due_at);
        IF due.behind OR due.attempts > 0 THEN
            CONTINUE WHEN due.behind AND NOT outbox.queued_is_first(due.order_key, due.id, due.stored_at);
            EXIT WHEN due.attempts > 0 AND given_rows IS NOT NULL;
            CONTINUE WHEN due.leased AND NOT outbox.end_lapsed_lease(q, due.order_key, due.id);
        END IF;
        given := due.message;
        given.attempt := due.attempts + 1;
        messages := messages || given;
        given_rows := given_rows || due.ctid;
        given_bytes := given_bytes + pg_column_size(given);
        EXIT WHEN due.attempts > 0 OR cardinality(given_rows) = batch_size OR given_bytes >= outbox.most_batch_bytes();
    END LOOP;
    place := next_place;
    IF given_rows IS NOT NULL THEN
        UPDATE outbox.queued_message m
        SET attempts = m.attempts + 1, leased = true, behind = false,
            due_at = clock_timestamp() + lease + outbox.back_off(m.attempts + 1),
            failed_at = CASE WHEN m.leased THEN began ELSE m.failed_at END,
            last_error = CASE WHEN m.last_error = outbox.overdue_error() THEN outbox.lapsed_error()
                              ELSE m.last_error END
        WHERE m.ctid = ANY (given_rows);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.lease_queued IS
'part of outbox.receive(): leases the messages that have been due longest since a place, and returns the next place';

-- The search begins at the start of the index, unless hundreds of dead rows lie there, as they do during a dump. Then
-- the session goes on from a bookmark, and spends only a hundredth of its time on searches from the start. No due_at is
-- ever set to the past, so a bookmark can hide only what another transaction was working on during an earlier call.
CREATE FUNCTION outbox.receive_for(caller oid, queue text, batch_size integer, lease interval)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
DECLARE
    q outbox.queue;
    is_testing boolean := outbox.queue_is_testing();
    began timestamptz := clock_timestamp();
    bookmark json;
    expiry timestamptz;
    reads bigint := outbox.due_reads();
    leased record;
    m outbox.message;
    ignored text;
BEGIN
    SELECT * INTO q FROM outbox.queue t
    WHERE t.name = queue COLLATE "C" AND outbox.may_handle(caller, t.role)
      AND NOT EXISTS (SELECT FROM outbox.subscription s WHERE s.durable = t.name AND s.paused OFFSET 0);
    IF NOT FOUND THEN
        -- This fails, unless the queue is only paused.
        PERFORM outbox.own_queue(caller, queue);
    END IF;
    IF (batch_size BETWEEN 1 AND 1000 AND lease BETWEEN '0' AND '1 day') IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is null or out of its range',
            DETAIL = 'batch_size must be 1 to 1000, and lease 0 to 1 day.';
    ELSIF NOT is_testing AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE invalid_transaction_state USING MESSAGE = 'outbox.receive() needs a transaction of its own',
            DETAIL = 'A rollback would undo its count of attempts.',
            HINT = 'Commit first. In a test that is rolled back, use SET LOCAL outbox.queue_testing = on.';
    ELSIF q.id IS NULL OR NOT is_testing AND outbox.queue_hindrance() IS NOT NULL THEN
        RETURN;
    END IF;
    bookmark := nullif(current_setting('outbox_receive.bookmark_' || q.id::text, true), '');
    IF bookmark IS NOT NULL THEN
        expiry := bookmark ->> 1;
        IF expiry NOT BETWEEN began AND began + interval '10 s' THEN
            expiry := NULL;
        END IF;
    END IF;
    leased := outbox.lease_queued(
        q, batch_size, lease, CASE WHEN expiry IS NULL THEN '-infinity' ELSE (bookmark ->> 0)::timestamptz END);
    IF expiry IS NOT NULL OR outbox.due_reads() - reads > 200 + 4 * batch_size THEN
        -- The bookmark stays before the messages that may have been left out to wait for their turn.
        leased.place := coalesce((
            SELECT w.due_at FROM outbox.queued_message w
            WHERE w.queue = q.id AND w.attempts IN (2, q.max_attempts - 1)
              AND w.last_error IN (outbox.lapsed_error(), outbox.overdue_error())
              AND w.due_at <= leased.place
              AND w.due_at >= CASE WHEN expiry IS NULL THEN '-infinity' ELSE (bookmark ->> 0)::timestamptz END
            ORDER BY w.due_at LIMIT 1), leased.place);
        expiry := coalesce(expiry, began + least(100 * (clock_timestamp() - began), '10 s'));
        ignored := set_config('outbox_receive.bookmark_' || q.id::text,
                              json_build_array(leased.place, expiry)::text, false);
    END IF;
    IF NOT is_testing AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
        -- A crash of the server would lose the count of an attempt that has caused it. So the attempts that can follow
        -- a crash are flushed: a session's first one, and each repeated one.
        IF (leased.messages[1]).attempt > 1
            OR leased.messages IS NOT NULL AND current_setting('outbox_receive.has_leased', true) IS DISTINCT FROM 'on'
        THEN
            ignored := set_config('synchronous_commit', 'local', true)
                    || set_config('outbox_receive.has_leased', 'on', false);
        ELSE
            ignored := set_config('synchronous_commit', 'off', true);
        END IF;
        ignored := set_config('outbox_receive.called', 'on', true);
        IF leased.messages IS NOT NULL AND (began - q.received_at BETWEEN '0' AND '5 s') IS NOT TRUE THEN
            UPDATE outbox.queue t SET received_at = began
            WHERE t.id = (SELECT o.id FROM outbox.queue o WHERE o.id = q.id FOR NO KEY UPDATE SKIP LOCKED);
        END IF;
    END IF;
    FOREACH m IN ARRAY coalesce(leased.messages, '{}') LOOP
        RETURN NEXT m;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.receive_for IS 'what outbox.receive() does, for a caller whose rights it checks';

-- It fails instead of returning false, so that no caller can overlook it and commit a second effect.
CREATE FUNCTION outbox.take_for(caller oid, queue text, event_id uuid) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    taken record;
    successor bigint;
BEGIN
    -- The subquery runs first, so the queue is locked before the message.
    DELETE FROM outbox.queued_message m
    WHERE m.event_id = event_id AND m.leased AND NOT m.behind AND m.queue = (
        SELECT q.id FROM outbox.queue q
        WHERE q.name = queue COLLATE "C"
          AND CASE WHEN outbox.may_handle(caller, q.role)
                        AND current_setting('outbox_receive.called', true) IS DISTINCT FROM 'on'
                   THEN pg_advisory_xact_lock_shared(outbox.queue_lock_key(q.id)) IS NOT NULL END)
    RETURNING m.order_key, m.id, CASE WHEN m.attempts = 1 THEN m.due_at END AS lease_end,
              outbox.count_for_queue(m.subscription, 'applied')
    INTO taken;
    IF NOT FOUND THEN
        PERFORM outbox.own_queue(caller, queue);
        IF event_id IS NULL THEN
            RAISE null_value_not_allowed USING MESSAGE = 'event_id must not be null';
        ELSIF current_setting('outbox_receive.called', true) = 'on' THEN
            RAISE invalid_transaction_state
                USING MESSAGE = 'outbox.take() cannot run in the transaction of outbox.receive()',
                DETAIL = 'A rollback would undo the count of attempts.', HINT = 'Commit after outbox.receive().';
        END IF;
        RAISE SQLSTATE 'OBQ01' USING MESSAGE = format('event %s cannot be taken from queue "%s"', event_id, queue),
            DETAIL = 'It is already handled, parked or removed, or it was not received.',
            HINT = 'Roll back, and go on with the next message.';
    END IF;
    -- This is a statement of its own, because the DELETE may have waited since it took its snapshot.
    SELECT m.id INTO successor FROM outbox.queued_message m WHERE m.order_key = taken.order_key AND m.id > taken.id
    ORDER BY m.id LIMIT 1;
    IF FOUND THEN
        UPDATE outbox.queued_message m
        SET behind = false, leased = m.leased AND taken.lease_end IS NOT NULL,
            due_at = greatest(clock_timestamp(), CASE WHEN m.leased THEN taken.lease_end END)
        WHERE m.order_key = taken.order_key AND m.id = successor;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.take_for IS 'what outbox.take() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.give_back_for(
    caller oid, queue text, event_id uuid, attempt integer, error text, retry_after interval)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
#variable_conflict use_variable
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
    given record;
BEGIN
    IF num_nulls(event_id, attempt) > 0 THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_id and attempt must not be null',
            HINT = 'Pass them as outbox.receive() has returned them.';
    ELSIF retry_after NOT BETWEEN '0' AND '1 year' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'retry_after must be between 0 and 1 year';
    END IF;
    SELECT m.order_key, m.id, m.parked, m.behind INTO given FROM outbox.queued_message m
    WHERE m.queue = q.id AND m.event_id = event_id AND m.attempts = attempt AND attempt > 0
      AND (m.leased OR m.parked AND error IS NOT NULL) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    ELSIF given.parked THEN
        -- The lease of a slow handler has lapsed, so a receive() may have come between its rollback and this call.
        UPDATE outbox.queued_message m SET last_error = left(error, 1000)
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSIF given.behind THEN
        -- Only the first message of an aggregate fails or waits. A later one keeps its attempt, so that it comes alone.
        UPDATE outbox.queued_message m SET leased = false, attempts = CASE WHEN error IS NULL THEN 0 ELSE attempt END
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSIF error IS NULL THEN
        UPDATE outbox.queued_message m
        SET leased = false, attempts = attempt - 1, due_at = clock_timestamp() + coalesce(retry_after, '0')
        WHERE m.order_key = given.order_key AND m.id = given.id;
    ELSE
        PERFORM outbox.fail_queued(given.order_key, given.id, error,
            CASE WHEN attempt < q.max_attempts THEN coalesce(retry_after, outbox.back_off(attempt)) END);
    END IF;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.give_back_for IS 'what outbox.give_back() does, for a caller whose rights it checks';
