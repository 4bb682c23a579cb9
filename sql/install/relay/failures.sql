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
    advice CONSTANT text := 'List them with SELECT * FROM outbox.%s; repair the cause, and run '
        'SELECT outbox.redrive(); to give up one event instead, run '
        'SELECT outbox.discard(''unwanted'', event_id) FROM outbox.dead_letters WHERE position = %s;';
    price CONSTANT text := ' -- Under the policy skip, a redriven event arrives after later ones of its aggregate.';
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
    SELECT count(*), count(DISTINCT x.agg_hash), min(x.position) INTO n, aggregates, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'aggregates_blocked', format('aggregates blocked by a failed event: %s; the oldest block began at %s', concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at)),
                   concat(repeats, format(advice, 'blocked_aggregates', example))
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
    SELECT count(*), min(x.position) INTO n, example
    FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')),
                   concat(repeats, format(advice, 'dead_letters', example), price);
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
