-- ------------------------------------------------- what a consumer calls

-- Every batch calls this. It is PL/pgSQL, because the statements of an SQL function would be planned each time.
CREATE FUNCTION outbox.consumer_account(subscription integer, stream_created_ns bigint, stream_sequence bigint, reached bigint, delivery bigint, open bigint[],
    mark_sequence bigint, mark_stored_ns bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    INSERT INTO outbox.subscription_position VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (subscription) DO UPDATE SET stream_created_ns = EXCLUDED.stream_created_ns, stream_sequence = EXCLUDED.stream_sequence,
        reached = EXCLUDED.reached, delivery = EXCLUDED.delivery, open = EXCLUDED.open,
        mark_sequence = EXCLUDED.mark_sequence, mark_stored_ns = EXCLUDED.mark_stored_ns, rewound = NULL;
    -- A message that was reached and is not open is done, set aside or gone.
    DELETE FROM outbox.subscription_failure f
    WHERE f.subscription = $1 AND f.stream_sequence <= $4 AND f.stream_sequence <> ALL ($6);
END $$;
COMMENT ON FUNCTION outbox.consumer_account IS 'for a subscription''s worker: records its position and the later messages that it has received';

CREATE FUNCTION outbox.consumer_missed(subscription integer, missed bigint, doubts bigint, first_sequence bigint, last_sequence bigint)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_loss AS l (subscription, missed, doubts, first_sequence, last_sequence) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT (subscription) DO UPDATE SET missed = l.missed + EXCLUDED.missed, doubts = l.doubts + EXCLUDED.doubts, last_at = EXCLUDED.last_at,
        first_sequence = least(l.first_sequence, EXCLUDED.first_sequence), last_sequence = greatest(l.last_sequence, EXCLUDED.last_sequence);
    -- A message that is gone gets no further attempt.
    DELETE FROM outbox.subscription_failure f USING outbox.subscription_position p
    WHERE f.subscription = $1 AND p.subscription = $1 AND f.stream_sequence BETWEEN $4 AND $5 AND f.stream_sequence <> ALL (p.open);
END;
COMMENT ON FUNCTION outbox.consumer_missed IS 'for a subscription''s worker: records a range of messages that were missed, or may have been';

CREATE FUNCTION outbox.consumer_failure(
    subscription integer, stream_sequence bigint, counts boolean, error_code text, error text)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_failure AS f (subscription, stream_sequence, attempts, error_code, last_error)
    VALUES ($1, $2, $3::integer, $4, $5)
    ON CONFLICT (subscription, stream_sequence) DO UPDATE
    SET attempts = f.attempts + EXCLUDED.attempts, error_code = EXCLUDED.error_code, failed_at = EXCLUDED.failed_at,
        -- The text of outbox.erase() stays, because a new one could quote the message again.
        last_error = CASE WHEN f.last_error = 'erased' THEN f.last_error ELSE EXCLUDED.last_error END;
END;
COMMENT ON FUNCTION outbox.consumer_failure IS
'for a subscription''s worker: records the failure of a message that stays in memory';
