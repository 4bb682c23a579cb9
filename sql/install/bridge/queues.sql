-- --------------------------------------------------- the queues of the source
-- Each sidecar has a copy of the subscriptions that fill them, so that a takeover starts no process. A copy has no
-- handler, and no row in outbox.queue. Only the holder of the lease connects. See src/consume/consumer_source.c.

-- A subscription that has changed gets a new copy, and so a new worker.
CREATE FUNCTION outbox.bridge_copy_queues(wanted jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    gone integer[];
BEGIN
    WITH removed AS (
        DELETE FROM outbox.subscription s
        WHERE s.handler IS NULL AND NOT wanted @> jsonb_build_array(
            jsonb_build_object('stream', s.stream, 'durable', s.durable, 'revision', s.revision, 'subject', s.subject))
        RETURNING s.id
    )
    SELECT array_agg(r.id) INTO gone FROM removed r;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (gone);
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = ANY (gone);
    INSERT INTO outbox.subscription (
        revision, stream, durable, subject, run_as, ordered, max_attempts, ack_wait, batch_size, skip_markers)
    SELECT w.revision, w.stream, w.durable, w.subject, current_user, false, 1, '30 s', 100, true
    FROM jsonb_to_recordset(wanted) w (revision integer, stream text, durable text, subject text)
    ON CONFLICT DO NOTHING;
END $$;
COMMENT ON FUNCTION outbox.bridge_copy_queues IS
'for the bridge''s worker: keeps a copy of each subscription of the source that is not paused';

-- Without the key "notifies", the kit of 1.8.0 lets no handler listen.
CREATE FUNCTION outbox.bridge_queue_report(subscription integer) RETURNS jsonb
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_jsonb(w) || jsonb_build_object(
        'lag', extract(epoch FROM w.lag), 'lag_limit', extract(epoch FROM outbox.lag_limit()), 'notifies', true)
    FROM outbox.subscription_progress() w WHERE w.id = $1
$$;
COMMENT ON FUNCTION outbox.bridge_queue_report IS 'the state of a queue''s worker, as its source records it';

-- A body travels once: in place of the payload, the source is told whether to parse it.
CREATE FUNCTION outbox.bridge_queue_request(
    subscription integer, step text, token text, messages outbox.message[], nats_time timestamptz,
    OUT conninfo text, OUT request text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    loss outbox.subscription_loss;
BEGIN
    -- The rows of a copy are a cache, so a crash may lose them.
    PERFORM set_config('synchronous_commit', 'off', true);
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = subscription RETURNING * INTO loss;
    RETURN QUERY
        SELECT b.conninfo, json_build_object('protocol', 2, 'version', outbox.library_version(),
                                             'source', b.progress->'source', 'fill', json_build_object(
            'step', step, 'token', nullif(token, ''), 'sidecar', b.progress->'sidecar',
            'stream', s.stream, 'durable', s.durable, 'revision', s.revision, 'subject', s.subject,
            'report', CASE WHEN step IN ('load', 'report') THEN outbox.bridge_queue_report(subscription) END,
            'position', (SELECT p FROM outbox.subscription_position p
                         WHERE p.subscription = subscription AND step = 'save'),
            'loss', loss, 'nats_time', nats_time,
            'messages', ARRAY(
                SELECT (m.event_id, m.event_type, m.aggregate_type, m.aggregate_id, m.aggregate_version,
                        to_jsonb(m.payload IS NOT NULL), m.data, m.headers, m.subject, m.stream, m.stream_sequence,
                        m.published_at, m.attempt)::outbox.message
                FROM unnest(messages) m)))::text
        FROM outbox.bridge_source b, outbox.subscription s
        WHERE s.id = subscription AND outbox.lease_state() = 'held';
END $$;
COMMENT ON FUNCTION outbox.bridge_queue_request IS
'for the worker of a source''s queue: the request for a step, such as load, save or report; no row on a spare';
CALL outbox.fix_settings('outbox.bridge_queue_request');

-- Only the answer to a load has an owner.
CREATE FUNCTION outbox.bridge_queue_answer(
    subscription integer, answer jsonb,
    OUT token uuid, OUT room bigint, OUT stored integer, OUT owner text, OUT start_age_us bigint)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    token := answer->>'token';
    room := greatest((answer->>'room')::bigint, CASE WHEN answer ? 'room' THEN 0 END);
    stored := answer->>'stored';
    owner := answer->>'owner';
    start_age_us := answer->>'start_age_us';
    IF owner IS NULL THEN
        RETURN;
    END IF;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = subscription;
    INSERT INTO outbox.subscription_position
    SELECT * FROM jsonb_populate_record(
        NULL::outbox.subscription_position, answer->'position' || jsonb_build_object('subscription', subscription))
    WHERE answer ? 'position';
    DELETE FROM outbox.subscription_claim c
    WHERE c.subscription = subscription AND (c.takes_over OR answer ? 'takes_over');
    INSERT INTO outbox.subscription_claim SELECT subscription, true WHERE answer ? 'takes_over';
END $$;
COMMENT ON FUNCTION outbox.bridge_queue_answer IS
'for the worker of a source''s queue: reads an answer, and keeps the position that comes with a load';
