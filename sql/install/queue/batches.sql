-- ------------------------------------------------- what batch handlers call
-- A batch has a run of each of its aggregates: the first message, and later ones without a gap. order.sql explains how
-- these are leased. The kit borrows these functions.
-- Rows are found by subqueries, because a plan for "= ANY" or a join that was made on an empty table reads the queue.

-- The caller has just leased the first messages. The later ones count an attempt too, so after a crash they come alone.
-- A run ends at a message that somebody has locked, because waiting for it could deadlock.
CREATE FUNCTION outbox.lease_runs(queue integer, first_events uuid[], room integer, room_in_bytes integer)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    later_messages CURSOR FOR
        SELECT first.order_key, free.ctid, free.message
        FROM unnest(first_events) e,
             LATERAL (SELECT m.order_key, m.id FROM outbox.queued_message m
                      WHERE m.queue = queue AND m.event_id = e OFFSET 0) first,
             LATERAL (SELECT m.id FROM outbox.queued_message m WHERE m.order_key = first.order_key AND m.id > first.id
                      ORDER BY m.id LIMIT room) later
        LEFT JOIN LATERAL (SELECT m.ctid, m.message FROM outbox.queued_message m
                           WHERE m.order_key = first.order_key AND m.id = later.id AND m.attempts = 0
                           FOR UPDATE SKIP LOCKED) free ON true;
    ended_run bigint;
    given outbox.message;
    given_rows tid[];
    given_bytes integer := 0;
BEGIN
    FOR candidate IN later_messages LOOP
        IF candidate.ctid IS NULL THEN
            ended_run := candidate.order_key;
        END IF;
        CONTINUE WHEN candidate.order_key = ended_run;
        given := candidate.message;
        given.attempt := 1;
        RETURN NEXT given;
        given_rows := given_rows || candidate.ctid;
        given_bytes := given_bytes + pg_column_size(given);
        EXIT WHEN cardinality(given_rows) = room OR given_bytes >= room_in_bytes;
    END LOOP;
    UPDATE outbox.queued_message m SET attempts = 1, leased = true, behind = true, due_at = NULL
    WHERE m.ctid = ANY (given_rows);
END $$;
COMMENT ON FUNCTION outbox.lease_runs IS
'part of outbox.receive_many(): leases the messages that follow the first ones of their aggregates';

CREATE FUNCTION outbox.receive_many_for(caller oid, queue text, batch_size integer, lease interval)
RETURNS SETOF outbox.message LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off AS $$
DECLARE
    given outbox.message;
    first_events uuid[];
    room_in_bytes integer := outbox.most_batch_bytes();
BEGIN
    FOR given IN SELECT * FROM outbox.receive_for(caller, queue, batch_size, lease) LOOP
        RETURN NEXT given;
        IF given.attempt > 1 THEN
            RETURN;
        END IF;
        first_events := first_events || given.event_id;
        room_in_bytes := room_in_bytes - pg_column_size(given);
    END LOOP;
    IF cardinality(first_events) < batch_size AND room_in_bytes > 0 THEN
        RETURN QUERY SELECT * FROM outbox.lease_runs(
            (outbox.own_queue(caller, queue)).id, first_events, batch_size - cardinality(first_events), room_in_bytes);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.receive_many_for IS 'what outbox.receive_many() does, for a caller whose rights it checks';

-- Whoever removes or leases later messages locks the first one before. Several are locked by rising id.
CREATE FUNCTION outbox.lock_runs(queue integer, event_ids uuid[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    RETURN (
        SELECT count(first.id) = count(DISTINCT named.order_key)
        FROM (SELECT m.* FROM unnest(event_ids) e, LATERAL (
                  SELECT o.order_key, o.id, o.behind FROM outbox.queued_message o
                  WHERE o.queue = queue AND o.event_id = e OFFSET 0) m
              ORDER BY m.id) named
        LEFT JOIN LATERAL (SELECT o.id FROM outbox.queued_message o
                           WHERE NOT named.behind AND o.order_key = named.order_key AND o.id = named.id AND o.leased
                           FOR UPDATE) first ON true);
END $$;
COMMENT ON FUNCTION outbox.lock_runs IS
'part of outbox.take_many(): locks the leased first messages among these, and returns whether each aggregate has one';

-- The caller has called lock_runs(). If this returns false, it must raise an error, which undoes the DELETE.
CREATE FUNCTION outbox.take_runs(queue integer, event_ids uuid[]) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    runs record;
    run record;
BEGIN
    WITH taken AS (
        DELETE FROM outbox.queued_message m WHERE m.leased AND m.ctid = ANY (ARRAY(
            SELECT (SELECT o.ctid FROM outbox.queued_message o WHERE o.queue = queue AND o.event_id = e)
            FROM unnest(event_ids) e))
        RETURNING m.order_key, m.id, m.behind, m.attempts, m.due_at, outbox.count_for_queue(m.subscription, 'applied')
    )
    SELECT array_agg(r.order_key) AS keys, array_agg(r.first) AS firsts, array_agg(r.last) AS lasts,
           array_agg(r.lease_end) AS lease_ends,
           sum(r.count) = cardinality(event_ids) AND count(r.first) = count(*) AS are_all
    INTO runs
    FROM (SELECT t.order_key, count(*), min(t.id) FILTER (WHERE NOT t.behind) AS first, max(t.id) AS last,
                 max(t.due_at) FILTER (WHERE t.attempts = 1) AS lease_end
          FROM taken t GROUP BY t.order_key) r;
    IF runs.are_all IS NOT TRUE THEN
        RETURN false;
    END IF;
    FOR run IN
        SELECT r.order_key, r.last, r.lease_end, successor.id AS successor
        FROM unnest(runs.keys, runs.firsts, runs.lasts, runs.lease_ends) r (order_key, first, last, lease_end),
             LATERAL (SELECT m.id FROM outbox.queued_message m WHERE m.order_key = r.order_key AND m.id > r.first
                      ORDER BY m.id LIMIT 1) successor
    LOOP
        IF run.successor < run.last THEN
            RETURN false;
        END IF;
        UPDATE outbox.queued_message m
        SET behind = false, leased = m.leased AND run.lease_end IS NOT NULL,
            due_at = greatest(clock_timestamp(), CASE WHEN m.leased THEN run.lease_end END)
        WHERE m.order_key = run.order_key AND m.id = run.successor;
    END LOOP;
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.take_runs IS
'part of outbox.take_many(): deletes messages, and returns whether all were leased and none overtakes another';

CREATE FUNCTION outbox.take_many_for(caller oid, queue text, event_ids uuid[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET plan_cache_mode = force_generic_plan SET jit = off SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    q outbox.queue := outbox.own_queue(caller, queue);
BEGIN
    IF array_ndims(event_ids) > 1 OR cardinality(event_ids) = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_ids must be a one-dimensional array that is not empty';
    ELSIF event_ids IS NULL OR array_position(event_ids, NULL) IS NOT NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'event_ids must not be null or contain a null';
    ELSIF (SELECT count(DISTINCT e) FROM unnest(event_ids) e) < cardinality(event_ids) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_ids must not contain an id twice';
    ELSIF current_setting('outbox_receive.called', true) = 'on' THEN
        RAISE invalid_transaction_state
            USING MESSAGE = 'outbox.take_many() cannot run in the transaction of outbox.receive_many()',
            DETAIL = 'A rollback would undo the count of attempts.', HINT = 'Commit after outbox.receive_many().';
    END IF;
    PERFORM pg_advisory_xact_lock_shared(outbox.queue_lock_key(q.id));
    IF (CASE WHEN outbox.lock_runs(q.id, event_ids) THEN outbox.take_runs(q.id, event_ids) END) IS NOT TRUE THEN
        RAISE SQLSTATE 'OBQ01' USING MESSAGE = format('these events cannot be taken from queue "%s"', queue),
            DETAIL = 'One is already handled, parked or removed, was not received, or would overtake an earlier one.',
            HINT = 'Roll back, and take fewer of them, in the order in which they were received.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.take_many_for IS 'what outbox.take_many() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.receive_many(queue text, batch_size integer DEFAULT 100, lease interval DEFAULT '3 s')
RETURNS SETOF outbox.message LANGUAGE c VOLATILE PARALLEL UNSAFE ROWS 100 AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.receive_many IS
'works like outbox.receive(), but fills the batch with later messages of the same aggregates, in order. Give the whole
batch to one handler';

CREATE FUNCTION outbox.take_many(queue text, event_ids uuid[]) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.take_many IS
'works like outbox.take() for several messages. It fails with SQLSTATE OBQ01 unless it can take all of them without
leaving out an earlier message of their aggregates';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'consumer', 'EXECUTE', unnest('{receive_many, take_many}'::name[]), '1.7.0';
