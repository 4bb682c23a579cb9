-- ------------------------------------------------ replays of repeated events
-- The stream may have a repeated event only with the lower ce-sequence of its first copy. A replay has the higher one,
-- so it must also send the later repeated events of that aggregate.

CREATE FUNCTION outbox.repeats_in_log(job outbox.replay_job, positions int8multirange)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT l.*
    FROM unnest(positions) span,
         LATERAL (
             SELECT e.position, e.created_at, e.aggregate_type, e.aggregate_id, e.event_type, e.subject
             FROM outbox.log e
             WHERE e.position >= lower(span) AND e.position < upper(span) AND e.refusal IS NULL
               AND e.created_at >= job.from_time
               AND (job.aggregate_type IS NULL OR e.aggregate_type = job.aggregate_type)
               AND (job.aggregate_id IS NULL OR e.aggregate_id = job.aggregate_id)
             OFFSET 0) l
    WHERE coalesce((SELECT d.state = 'd' FROM outbox.delivery d WHERE d.position = l.position),
                   outbox.settled_at(l.position) IS NOT NULL)
$$;
COMMENT ON FUNCTION outbox.repeats_in_log IS
'the log''s published events at these positions that have a replay''s aggregates, from its from_time on';

CREATE FUNCTION outbox.repeats_request(job outbox.replay_job, positions int8multirange, after bigint)
RETURNS TABLE (conninfo text, request jsonb) LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.conninfo, r.request
    FROM lower(positions * int8multirange(int8range(after, NULL, '()'))) next (position),
         outbox.takeover_request(job, 'details', next.position - 1) r
    WHERE next.position <= job.takeover_position
$$;
COMMENT ON FUNCTION outbox.repeats_request IS 'what to ask the source about the next of these positions, if any';

CREATE FUNCTION outbox.repeats_in_answer(job outbox.replay_job, positions int8multirange, answer jsonb)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT g.first_position, g.first_time, outbox.from_hex(g.aggregate_type), outbox.from_hex(g.aggregate_id),
           outbox.from_hex(g.event_type), outbox.from_hex(g.subject)
    FROM jsonb_to_recordset(nullif(answer->'groups', 'null')) g (
        first_position bigint, first_time timestamptz, event_id uuid, occurred_at timestamptz,
        aggregate_type text, aggregate_id text, event_type text, subject text)
    WHERE g.first_position <@ positions AND NOT EXISTS (
        SELECT FROM outbox.logged_copy(g.event_id, g.occurred_at, g.first_position,
                                       least(job.takeover_position, job.to_position)))
$$;
COMMENT ON FUNCTION outbox.repeats_in_answer IS
'the events of a source''s answer at these positions that the log lacks';

CREATE FUNCTION outbox.repeats_in_source(job outbox.replay_job, positions int8multirange)
RETURNS TABLE ("position" bigint, created_at timestamptz, aggregate_type text, aggregate_id text, event_type text,
               subject text)
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_repeats_in_source';
COMMENT ON FUNCTION outbox.repeats_in_source IS 'the events of a replay that only the source has at these positions';

-- The command outbox-replay can compare its pattern with the event types.
CREATE FUNCTION outbox.overtaking_position(job outbox.replay_job, subject_is_type boolean) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
DECLARE
    positions int8multirange := (SELECT coalesce(range_agg(p.positions), '{}') FROM outbox.repeated_positions() p)
        * int8multirange(int8range(job.from_position, NULL));
    whole outbox.replay_job := job;
BEGIN
    IF positions = '{}' THEN
        RETURN NULL;
    END IF;
    whole.event_type := NULL;
    whole.subject := NULL;
    whole.to_time := 'infinity';
    RETURN (
        WITH repeated AS (
            -- A job that takes nothing from the log has the source's times for all events.
            SELECT * FROM outbox.repeats_in_log(whole, positions) WHERE job.to_position > 0
            UNION ALL
            SELECT * FROM outbox.repeats_in_source(whole, positions) WHERE job.takeover_position IS NOT NULL),
        judged AS (
            SELECT r.position, r.aggregate_type, r.aggregate_id,
                   r.position <= greatest(job.to_position, job.takeover_position) AND r.created_at <= job.to_time
                   AND (job.event_type IS NULL OR r.event_type = job.event_type)
                   AND (job.subject IS NULL OR outbox.subject_matches(job.subject, CASE
                            WHEN subject_is_type THEN r.event_type
                            ELSE outbox.subject_of(r.aggregate_type, r.aggregate_id, r.event_type, r.subject)
                        END) IS TRUE) AS is_sent
            FROM repeated r),
        followed AS (
            SELECT j.position, j.is_sent, max(j.position) FILTER (WHERE j.is_sent) OVER (
                       PARTITION BY j.aggregate_type, j.aggregate_id ORDER BY j.position) AS last_sent
            FROM judged j)
        SELECT min(f.last_sent) FROM followed f JOIN outbox.repeated_positions() p ON f.position <@ p.positions
        WHERE NOT f.is_sent AND f.last_sent > p.since);
END $$;
COMMENT ON FUNCTION outbox.overtaking_position IS
'a repeated event that a replay would send without a later one whose first copy may be older, or null';

-- A replay with positions reads only the log, so it must still end before the next takeover.
CREATE FUNCTION outbox.unfiltered_replay(asked outbox.replay_job) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    from_position bigint := nullif(asked.from_position, 1);
    to_position bigint := (SELECT min(g.after) FROM outbox.bridge_gap g WHERE g.after >= from_position);
BEGIN
    RETURN format('SELECT batch_id FROM outbox.replay(%s);', concat_ws(', ',
        'aggregate_type => ' || quote_literal(asked.aggregate_type),
        'aggregate_id => ' || quote_literal(asked.aggregate_id),
        'from_time => ' || quote_literal(nullif(asked.from_time, '-infinity')),
        'from_position => ' || from_position,
        'to_position => ' || to_position,
        'target_stream => ' || quote_literal(asked.target_stream),
        'target_prefix => ' || quote_literal(asked.target_prefix),
        'target_url => ' || quote_literal(asked.target_url),
        'rate => ' || asked.rate,
        CASE WHEN num_nonnulls(asked.target_stream, asked.target_prefix, asked.target_url) = 0
             THEN 'dry_run => false' END));
END $$;
COMMENT ON FUNCTION outbox.unfiltered_replay IS 'the call of a replay that leaves out no later event of an aggregate';

CREATE FUNCTION outbox.report_overtaking(overtaking bigint, only_warn boolean, remedy text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    trouble CONSTANT text := 'the replay could give an event a higher ce-sequence than later ones in the stream';
    facts text := format('An earlier sidecar may have published the event at position %s and a later one of its '
                         'aggregate, which the replay leaves out. A consumer would take the old event for the newest.',
                         overtaking);
BEGIN
    IF overtaking IS NULL THEN
        RETURN;
    ELSIF only_warn THEN
        RAISE WARNING USING MESSAGE = trouble, DETAIL = facts || ' The replay would be refused.', HINT = remedy;
    ELSE
        RAISE object_not_in_prerequisite_state USING MESSAGE = trouble, DETAIL = facts, HINT = remedy;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_overtaking IS
'refuses a replay of the log that would make a repeated event look newer than its successors; a dry run is only told';

CREATE FUNCTION outbox.check_log_replay(
    from_position bigint, to_position bigint, from_time timestamptz, to_time timestamptz,
    event_type text, aggregate_type text, aggregate_id text, subject text, subject_is_type boolean, has_start boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    job outbox.replay_job;
BEGIN
    job.source := 'log';
    job.from_position := from_position;
    job.to_position := to_position;
    job.from_time := from_time;
    job.to_time := to_time;
    job.event_type := event_type;
    job.aggregate_type := aggregate_type;
    job.aggregate_id := aggregate_id;
    job.subject := subject;
    job.has_start := has_start;
    PERFORM outbox.check_one_turn(job, only_warn => false);
    PERFORM outbox.report_overtaking(outbox.overtaking_position(job, subject_is_type), false,
                                     'Replay without --event-type, --topic, --to and --to-position.');
END $$;
COMMENT ON FUNCTION outbox.check_log_replay IS
'for the command outbox-replay: fails if a takeover makes a replay of this log incomplete or wrong';

INSERT INTO outbox.privileges (kind, privilege, object, since)
VALUES ('reader', 'EXECUTE', 'check_log_replay', '2.0.0');
