-- ------------------------------------------------ events that have failed

-- In plpgsql, like all parts of outbox.health(): its plans are kept for the session, and planning takes longer than all the rest.
CREATE FUNCTION outbox.last_failure(states "char"[]) RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT f.last_error FROM unnest(states) v(state), LATERAL (
                SELECT d.last_error, d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state AND d.failed_at IS NOT NULL ORDER BY d.failed_at DESC LIMIT 1) f
            ORDER BY f.failed_at DESC LIMIT 1);
END $$;
COMMENT ON FUNCTION outbox.last_failure("char"[]) IS 'the last error of the events that were given up, and are in one of these states';

CREATE FUNCTION outbox.trouble(
    OUT dead_letters bigint, OUT blocked_aggregates bigint, OUT retried bigint, OUT last_error text, OUT oldest_block timestamptz)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    -- Each by the index delivery_state.
    SELECT (SELECT count(*) FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p')),
           (SELECT count(*) FROM (SELECT DISTINCT d.agg_hash FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p')) a),
           (SELECT count(*) FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r'),
           (SELECT min(f.failed_at) FROM (VALUES ('b'::"char"), ('p')) v(state), LATERAL (
                SELECT d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1) f)
    INTO dead_letters, blocked_aggregates, retried, oldest_block;
    IF dead_letters > 0 THEN
        last_error := outbox.last_failure('{f,b,p}');
    ELSIF retried > 0 THEN
        last_error := (SELECT d.last_error FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT 1);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.trouble() IS
'counts the dead letters, the aggregates that they block, and the events that wait for another attempt. It also returns the last error and the time of the oldest block. Unlike outbox.health(), it reads all such events';

-- An aggregate's first dead letter has failed before its others, so the oldest failures include it.
CREATE FUNCTION outbox.oldest_blocks(
    OUT rank bigint, OUT event_id uuid, OUT aggregate text, OUT agg_hash bigint, OUT is_parked boolean)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        WITH heads AS (
            SELECT DISTINCT ON (f.agg_hash) f.* FROM unnest('{b,p}'::"char"[]) v (state), LATERAL (
                SELECT d.agg_hash, d.position, d.state, d.failed_at FROM outbox.delivery d
                WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1000) f
            ORDER BY f.agg_hash, f.position
        ), oldest AS (
            SELECT row_number() OVER (ORDER BY h.position) AS rank, h.* FROM heads h ORDER BY h.position LIMIT 5
        )
        SELECT o.rank, e.event_id, e.aggregate_type || ' ' || e.aggregate_id, o.agg_hash, o.state = 'p'
        FROM oldest o, LATERAL (SELECT l.event_id, l.aggregate_type, l.aggregate_id FROM outbox.log l
                                WHERE l.position = o.position LIMIT 1) e
        ORDER BY o.rank;
END $$;
COMMENT ON FUNCTION outbox.oldest_blocks() IS
'part of outbox.health(): up to five aggregates that wait for a dead letter, each with that event';

-- On a source, the discarded event is still listed when the next statement runs. So that one names the last event.
CREATE FUNCTION outbox.unblocking_advice(event_id uuid, agg_hash bigint, is_parked boolean) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('List them with SELECT * FROM outbox.blocked_aggregates; to free the first named one, repair the '
                  'cause, and run SELECT outbox.redrive(%1$L); to give up its event instead, run '
                  'SELECT outbox.discard(''unwanted'', %1$L);', $1)
        || CASE WHEN $3 THEN format(' SELECT outbox.redrive(event_id) FROM outbox.dead_letters '
                                    'WHERE agg_hash = %s AND state = ''parked'' ORDER BY position DESC LIMIT 1;', $2)
                ELSE '' END
$$;
COMMENT ON FUNCTION outbox.unblocking_advice IS 'part of outbox.health(): the commands that free a blocked aggregate';

-- Of more events than this it tells no number: counting them would cost more than the number is worth.
CREATE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    store_failed CONSTANT integer := 10077;
    aggregates bigint;
    example bigint;
    blocks record;
    advice CONSTANT text := 'List them with SELECT * FROM outbox.dead_letters; repair the cause, and run '
        '%s to give up one event instead, run '
        'SELECT outbox.discard(''unwanted'', event_id) FROM outbox.dead_letters WHERE position = %s;';
    price CONSTANT text := ' -- A redriven event that was skipped arrives after later ones of its aggregate.';
    -- Under block and park, outbox.redrive() refuses a skipped dead letter that is not named.
    by_name CONSTANT text := 'SELECT outbox.redrive(event_id) FROM outbox.dead_letters ORDER BY position;';
    has_skipped boolean;
    repeats text;
BEGIN
    -- A bridge has given such an event a new id, which no inbox knows.
    SELECT 'Some dead letters have an id that was used before. A redrive repeats the effects of those that a handler '
           'has enqueued again after a restore or a rewind, so discard only those first. If you '
           'have checked that all are such repetitions, run SELECT outbox.discard(''repeated'', event_id) '
           'FROM outbox.dead_letters WHERE last_error ~ ''was used before''; '
    INTO repeats
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x
    WHERE x.last_error ~ 'was used before' LIMIT 1;
    SELECT count(*), count(DISTINCT x.agg_hash) INTO n, aggregates
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        SELECT string_agg(format('; aggregate %s waits for event %s', b.aggregate, b.event_id), '' ORDER BY b.rank)
                   AS names,
               min(outbox.unblocking_advice(b.event_id, b.agg_hash, b.is_parked)) FILTER (WHERE b.rank = 1) AS advice
        INTO blocks FROM outbox.oldest_blocks() b;
        RETURN QUERY
            SELECT 'aggregates_blocked',
                   format('aggregates blocked by a failed event: %s; the oldest block began at %s%s',
                          concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at), blocks.names),
                   coalesce(repeats, '') || blocks.advice
            FROM (VALUES ('b'::"char"), ('p')) v(state), LATERAL (
                SELECT d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1) f;
    END IF;
    SELECT count(*) INTO n FROM (SELECT FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'events_retried', format('events waiting for another attempt: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n),
                                            (SELECT x.last_error FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x
                                             ORDER BY x.next_attempt_at DESC LIMIT 1)),
                   (SELECT 'A stream is full, or cannot store: raise its limits, or remove messages. A consumer that '
                           'has not read them loses them. The events then follow by themselves.'
                    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x
                    HAVING bool_and(x.last_code = store_failed));
    END IF;
    SELECT count(*), min(x.position), bool_or(x.state = 'f') INTO n, example, has_skipped
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')),
                   concat(repeats, format(advice, CASE WHEN has_skipped AND current_setting('outbox.poison_policy') <> 'skip'
                                                       THEN by_name ELSE 'SELECT outbox.redrive();' END, example),
                          CASE WHEN has_skipped THEN price END);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.failure_findings() IS 'events that have failed, for outbox.health(): up to 1,000 of each kind are counted';
CALL outbox.declare_reason('aggregates_blocked', 'critical', found_by => 'outbox.failure_findings',
    section => 'Aggregate blocked', meaning => 'aggregates wait for a failed event',
    remedy => 'Repair the cause and redrive the failed events, or discard them.');
CALL outbox.declare_reason('events_retried', 'warning', found_by => 'outbox.failure_findings',
    section => 'Events are retried', meaning => 'failed events wait for another attempt',
    remedy => 'If the error lasts, check the stream or the permission that it names. To list the events, run SELECT '
              '* FROM outbox.blocked_aggregates;');
CALL outbox.declare_reason('dead_letters', 'warning', found_by => 'outbox.failure_findings',
    section => 'Dead letter', meaning => 'events have become dead letters',
    remedy => 'Repair the cause and redrive the events, or discard them.');

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'trouble');
