-- ------------------------------------------------------ the calls of operators
-- Each has the name and the arguments of the extension's function, which the sidecar calls in its turn.

-- @from relay/pauses.sql check_pause
-- @from relay/dead_letters.sql check_max_events check_discard
-- @from replay/replay.sql check_replay_texts check_replay_arguments

CREATE OR REPLACE FUNCTION outbox.source_ask(action text, arguments jsonb) RETURNS uuid
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    most CONSTANT integer := 10000;
    id uuid := gen_random_uuid();
    job uuid := arguments->>'batch_id';
    call bytea := convert_to(
        jsonb_build_object('arguments', jsonb_strip_nulls(arguments), 'requested_by', session_user)::text, 'UTF8');
BEGIN
    IF length(call) > most THEN
        RAISE program_limit_exceeded USING MESSAGE = 'the arguments of a request are too long',
            DETAIL = format('They have %s bytes, and the limit is %s.', length(call), most), HINT = 'Shorten them.';
    ELSIF arguments->'batch_id' IS NOT NULL
        AND NOT EXISTS (SELECT FROM outbox.source_request q WHERE q.request_id = job AND q.action = 'replay') THEN
        RAISE undefined_object USING MESSAGE = format('there is no replay %L', job), HINT = 'See outbox.replays.';
    END IF;
    INSERT INTO outbox.source_request (request_id, action, replay, call)
    VALUES (id, action, CASE action WHEN 'replay' THEN id ELSE job END, call);
    RAISE NOTICE USING MESSAGE = format('the sidecar carries out this %s() after the commit', action),
        HINT = format('For the outcome, run SELECT * FROM outbox.requests WHERE request_id = %L;', id);
    RETURN id;
END $$;
COMMENT ON FUNCTION outbox.source_ask IS 'records a request for the sidecar, and returns its id';

CREATE OR REPLACE FUNCTION outbox.pause(
    aggregate_type text DEFAULT NULL, subject text DEFAULT NULL, reason text DEFAULT NULL)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_pause(subject);
    RETURN outbox.source_ask(
        'pause', jsonb_build_object('aggregate_type', aggregate_type, 'subject', subject, 'reason', reason));
END $$;
COMMENT ON FUNCTION outbox.pause IS 'asks the sidecar to stop publishing, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.resume(aggregate_type text DEFAULT NULL, subject text DEFAULT NULL)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('resume', jsonb_build_object('aggregate_type', aggregate_type, 'subject', subject));
END $$;
COMMENT ON FUNCTION outbox.resume IS 'asks the sidecar to end a pause, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.redrive(
    event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL,
    event_type text DEFAULT NULL, error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL,
    failed_before timestamptz DEFAULT NULL, max_events bigint DEFAULT NULL)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_max_events(max_events);
    RETURN outbox.source_ask('redrive', jsonb_build_object(
        'event_id', event_id, 'aggregate_type', aggregate_type, 'aggregate_id', aggregate_id, 'event_type', event_type,
        'error_code', error_code, 'failed_after', failed_after, 'failed_before', failed_before,
        'max_events', max_events));
END $$;
COMMENT ON FUNCTION outbox.redrive IS 'asks the sidecar to send dead letters again, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.discard(
    reason text, event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL,
    event_type text DEFAULT NULL, error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL,
    failed_before timestamptz DEFAULT NULL, max_events bigint DEFAULT NULL)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.check_max_events(max_events), outbox.check_discard(
        reason, num_nonnulls(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after,
                             failed_before));
    RETURN outbox.source_ask('discard', jsonb_build_object(
        'reason', reason, 'event_id', event_id, 'aggregate_type', aggregate_type, 'aggregate_id', aggregate_id,
        'event_type', event_type, 'error_code', error_code, 'failed_after', failed_after,
        'failed_before', failed_before, 'max_events', max_events));
END $$;
COMMENT ON FUNCTION outbox.discard IS 'asks the sidecar to give up dead letters, and returns the id of the request';

-- A dry run is answered here, from the record of positions that a sidecar's replay reads too.
CREATE OR REPLACE FUNCTION outbox.replay(
    subject text DEFAULT NULL, event_type text DEFAULT NULL, aggregate_type text DEFAULT NULL,
    aggregate_id text DEFAULT NULL, from_time timestamptz DEFAULT NULL, to_time timestamptz DEFAULT NULL,
    from_position bigint DEFAULT NULL, to_position bigint DEFAULT NULL, target_stream text DEFAULT NULL,
    target_prefix text DEFAULT NULL, target_url text DEFAULT NULL, rate integer DEFAULT NULL, query text DEFAULT NULL,
    archive text DEFAULT NULL, clickhouse text DEFAULT NULL, dry_run boolean DEFAULT NULL,
    OUT batch_id uuid, OUT of_type text, OUT events bigint, OUT bytes bigint, OUT first_position bigint,
    OUT last_position bigint, OUT first_time timestamptz, OUT last_time timestamptz)
RETURNS SETOF record LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
#variable_conflict use_variable
DECLARE
    beyond_all CONSTANT bigint := 2 ^ 53;
    has_target boolean;
    horizon timestamptz;
BEGIN
    IF num_nonnulls(query, archive, clickhouse, target_url) > 0 THEN
        RAISE feature_not_supported USING MESSAGE = 'a request cannot name a query, an archive or another server',
            DETAIL = 'The sidecar would use them with its own rights.', HINT = 'Make this call on the active sidecar.';
    END IF;
    PERFORM outbox.check_replay_arguments(subject, event_type, aggregate_type, aggregate_id, from_time, to_time,
                                          from_position, to_position, target_stream, target_prefix, rate);
    has_target := num_nonnulls(target_stream, target_prefix) > 0
                  OR dry_run IS FALSE AND EXISTS (SELECT FROM outbox.routing);
    IF NOT dry_run AND NOT has_target THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a replay needs a target',
            HINT = 'Name the stream with target_stream.';
    END IF;
    SELECT max(h.up_to) INTO horizon FROM outbox.source_horizon h;
    IF horizon >= coalesce(from_time, '-infinity') THEN
        RAISE WARNING USING MESSAGE = format('the source cannot replay the events from up to %s', horizon),
            DETAIL = 'Only a sidecar that has published them may still have them. Without them, a replay that has a '
                     'start is stopped, and any other begins later.',
            HINT = 'Give a later from_time.';
    END IF;
    IF has_target AND dry_run IS NOT TRUE THEN
        batch_id := outbox.source_ask('replay', jsonb_build_object(
            'subject', subject, 'event_type', event_type, 'aggregate_type', aggregate_type,
            'aggregate_id', aggregate_id, 'from_time', from_time, 'to_time', to_time, 'from_position', from_position,
            'to_position', to_position, 'target_stream', target_stream, 'target_prefix', target_prefix, 'rate', rate));
        RETURN NEXT;
        RETURN;
    ELSIF subject IS NOT NULL THEN
        RAISE feature_not_supported USING MESSAGE = 'the source cannot count the events of a subject',
            DETAIL = 'Only the sidecar knows their subjects.', HINT = 'Count them by aggregate_type or event_type.';
    END IF;
    RETURN QUERY
        SELECT NULL::uuid, p.event_type, count(*), coalesce(sum(octet_length(p.payload)), 0), min(p.sequence),
               max(p.sequence), min(p.created_at), max(p.created_at)
        FROM outbox.source_published(
                 jsonb_build_object('from_time', coalesce(from_time, '-infinity'),
                                    'to_time', coalesce(to_time, 'infinity'),
                                    'aggregate_type', encode(convert_to(aggregate_type, 'UTF8'), 'hex'),
                                    'aggregate_id', encode(convert_to(aggregate_id, 'UTF8'), 'hex'),
                                    'event_type', encode(convert_to(event_type, 'UTF8'), 'hex')),
                 least(greatest(from_position, 1) - 1, beyond_all), greatest(least(to_position, beyond_all), 0)) p
        GROUP BY GROUPING SETS ((), (p.event_type))
        ORDER BY grouping(p.event_type) DESC, p.event_type;
END $$;
COMMENT ON FUNCTION outbox.replay IS
'asks the sidecar to send published events again, and returns the id of the request as batch_id.
Without a target, it counts the published events that the source keeps';

CREATE OR REPLACE FUNCTION outbox.replay_cancel(batch_id uuid)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('replay_cancel', jsonb_build_object('batch_id', batch_id));
END $$;
COMMENT ON FUNCTION outbox.replay_cancel IS 'asks the sidecar to cancel a replay, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.replay_resume(batch_id uuid)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('replay_resume', jsonb_build_object('batch_id', batch_id));
END $$;
COMMENT ON FUNCTION outbox.replay_resume IS
'asks the sidecar to continue a stopped or cancelled replay, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.forget_loss(stream text)
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('forget_loss', jsonb_build_object('stream', stream));
END $$;
COMMENT ON FUNCTION outbox.forget_loss IS
'asks the sidecar to end the alarm stream_lost_events, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.forget_bridge_alarm()
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('forget_bridge_alarm', '{}');
END $$;
COMMENT ON FUNCTION outbox.forget_bridge_alarm IS
'asks the sidecar to end the alarm source_rewound, and returns the id of the request';

CREATE OR REPLACE FUNCTION outbox.reset_stats()
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN outbox.source_ask('reset_stats', '{}');
END $$;
COMMENT ON FUNCTION outbox.reset_stats IS
'asks the sidecar to set its counters to zero, and returns the id of the request';

INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE',
    unnest('{pause, resume, redrive, discard, replay, replay_cancel, replay_resume, forget_loss, forget_bridge_alarm,
             reset_stats}'::name[]);
