-- ---------------------------------------------------- how a sidecar fills queues
-- The sidecar's half is src/consume/consumer_source.c, which explains the token.

CREATE OR REPLACE FUNCTION outbox.source_note_report(own integer, report jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE outbox.source_filler f
    SET reported_at = clock_timestamp(), state = r.state, since = r.since, server = r.server, pending = r.pending,
        held = r.held, duplicates = r.duplicates, last_error = r.last_error, lag = make_interval(secs => r.lag),
        lag_limit = make_interval(secs => r.lag_limit)
    FROM jsonb_to_record(report) r (state text, since timestamptz, server text, pending bigint, held bigint,
                                    duplicates bigint, last_error text, lag float8, lag_limit float8)
    WHERE f.subscription = own;
END $$;
COMMENT ON FUNCTION outbox.source_note_report IS 'part of outbox.source_fill(): records the state of a worker';

-- The owner names this database in the NATS consumer, so that the next sidecar need not wait until that is quiet.
CREATE OR REPLACE FUNCTION outbox.source_load(s outbox.subscription, report jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    new_token uuid := gen_random_uuid();
BEGIN
    INSERT INTO outbox.source_filler (subscription, token) VALUES (s.id, new_token)
    ON CONFLICT (subscription) DO UPDATE SET token = new_token;
    PERFORM outbox.source_note_report(s.id, report);
    -- The worker acknowledges all up to this position, and the commit that stored it may not have reached the standby.
    PERFORM set_config('synchronous_commit', 'on', true);
    RETURN jsonb_build_object(
        'token', new_token,
        'position', (SELECT p FROM outbox.subscription_position p WHERE p.subscription = s.id),
        'stage', outbox.rebuild_stage(s),
        'takes_over', (SELECT true FROM outbox.subscription_claim c WHERE c.subscription = s.id),
        'left_at_delivery', coalesce(
            (SELECT l.delivery FROM outbox.left_consumer l WHERE (l.stream, l.durable) = (s.stream, s.durable)), -1),
        'start_age_us', floor(abs(extract(epoch FROM clock_timestamp() - s.from_time)) * 1e6),
        'owner', (SELECT format('source %s, database %s', right(t.id::text, 12), d.oid)
                  FROM outbox.source_state t, pg_database d WHERE d.datname = current_database()));
END $$;
COMMENT ON FUNCTION outbox.source_load IS 'part of outbox.source_fill(): gives a worker its position and a token';

-- The sidecar has parsed the same bytes, but this server may have lower limits.
CREATE OR REPLACE FUNCTION outbox.source_parsed(INOUT m outbox.message) LANGUAGE plpgsql STABLE AS $$
BEGIN
    m.payload := CASE WHEN m.payload = 'true' THEN convert_from(m.data, 'UTF8')::jsonb END;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    m.payload := NULL;
END $$;
COMMENT ON FUNCTION outbox.source_parsed IS 'part of outbox.source_fill(): gives a message its payload';

CREATE OR REPLACE FUNCTION outbox.source_store(s outbox.subscription, request jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    p outbox.subscription_position := jsonb_populate_record(NULL::outbox.subscription_position, request->'position');
    l outbox.subscription_loss :=
        jsonb_populate_record(NULL::outbox.subscription_loss, nullif(request->'loss', 'null'));
    new_token uuid := gen_random_uuid();
    room bigint;
    stored integer := 0;
BEGIN
    IF jsonb_array_length(request->'messages') > 0 THEN
        room := outbox.room_in_queue(s.durable, true);
        IF room < jsonb_array_length(request->'messages') THEN
            RETURN jsonb_build_object('token', request->'token', 'room', room);
        END IF;
        stored := outbox.fill_queue(
            s.id, ARRAY(SELECT outbox.source_parsed(m)
                        FROM jsonb_populate_recordset(NULL::outbox.message, request->'messages') m),
            (request->>'nats_time')::timestamptz);
    END IF;
    PERFORM outbox.consumer_account(s.id, p.stream_created_ns, p.stream_sequence, p.reached, p.delivery, p.open,
                                    p.mark_sequence, p.mark_stored_ns);
    UPDATE outbox.subscription_position t SET stream_history = p.stream_history
    WHERE t.subscription = s.id AND t.stream_history IS DISTINCT FROM p.stream_history;
    IF l.subscription IS NOT NULL THEN
        PERFORM outbox.consumer_missed(s.id, l.missed, l.doubts, l.first_sequence, l.last_sequence);
    END IF;
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = s.id;
    UPDATE outbox.source_filler f SET token = new_token WHERE f.subscription = s.id;
    -- The worker acknowledges the messages after this commit.
    PERFORM set_config('synchronous_commit', 'on', true);
    RETURN jsonb_build_object('token', new_token, 'stored', stored, 'room', room - stored,
                              'wake', stored > 0 AND outbox.queue_has_listener(s.durable));
END $$;
COMMENT ON FUNCTION outbox.source_store IS
'part of outbox.source_fill(): stores a position with its messages, or neither if the queue lacks room for them';

-- An answer without a token tells the worker that it is out of date.
CREATE OR REPLACE FUNCTION outbox.source_fill(request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    s outbox.subscription;
BEGIN
    -- A notification does no harm, whoever has the lease. So it needs none of the locks below.
    IF request->>'step' = 'wake' THEN
        PERFORM set_config('synchronous_commit', 'off', true), set_config('lock_timeout', '1s', true);
        PERFORM outbox.wake_queue(request->>'durable');
        RETURN '{}';
    ELSIF request->>'step' = 'end history' THEN
        -- To wait for these locks while holding the one below could deadlock.
        PERFORM outbox.lock_rebuild(q.id) FROM outbox.queue q WHERE q.name = request->>'durable';
    END IF;
    SELECT * INTO s FROM outbox.subscription t
    WHERE t.stream = request->>'stream' AND t.durable = request->>'durable' AND t.subject = request->>'subject'
      AND t.revision = (request->>'revision')::integer AND NOT t.paused
      AND (request->>'sidecar')::uuid = (SELECT r.sidecar FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1)
    FOR SHARE;
    IF NOT FOUND THEN
        RETURN '{}';
    END IF;
    -- If a crash loses anything but a position, the worker only loads again.
    PERFORM set_config('synchronous_commit', 'off', true);
    -- A commit succeeds even if its wait for a standby is cancelled. Only a warning tells the sidecar of that.
    SET LOCAL client_min_messages = warning;
    IF request->>'step' = 'load' THEN
        RETURN outbox.source_load(s, request->'report');
    END IF;
    PERFORM FROM outbox.source_filler f WHERE f.subscription = s.id AND f.token = (request->>'token')::uuid FOR UPDATE;
    IF NOT FOUND THEN
        RETURN '{}';
    ELSIF request->>'step' = 'save' THEN
        RETURN outbox.source_store(s, request);
    ELSIF request->>'step' = 'room' THEN
        RETURN jsonb_build_object('token', request->'token', 'room', outbox.room_in_queue(s.durable, true));
    ELSIF request->>'step' = 'end history' THEN
        PERFORM outbox.end_history(s.id);
        RETURN jsonb_build_object('token', request->'token');
    END IF;
    PERFORM outbox.source_note_report(s.id, request->'report');
    RETURN jsonb_build_object('token', request->'token');
END $$;
COMMENT ON FUNCTION outbox.source_fill IS
'part of outbox.source_read(): serves the worker of a queue, if its sidecar holds the lease';
