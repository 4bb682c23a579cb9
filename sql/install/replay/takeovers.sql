-- ------------------------------------------------ replays across takeovers
-- The sidecar's half. The source's half is sql/source/55-replay.sql, and src/replay/README.md explains both.

-- A sidecar that began empty has at most the dead letters of other sidecars at their positions.
CREATE FUNCTION outbox.has_published(up_to bigint) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM outbox.log l
        WHERE l.position <= up_to
          AND coalesce((SELECT d.state = 'd' FROM outbox.delivery d WHERE d.position = l.position),
                       outbox.settled_at(l.position) IS NOT NULL));
END $$;
COMMENT ON FUNCTION outbox.has_published IS 'whether the log has a published event up to this position';

-- "wanted" is horizon, survey or events. The request names no protocol, so a kit before 1.8.0 refuses it.
CREATE FUNCTION outbox.takeover_request(
    job outbox.replay_job, wanted text, after bigint, OUT conninfo text, OUT request jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    bridge outbox.bridge_source := (SELECT b FROM outbox.bridge_source b);
BEGIN
    -- outbox.health() knows the words "start a new replay".
    IF bridge IS NULL THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the bridge was removed, and the replay needs its source';
    ELSIF job.state = 'running' AND bridge.rewound_at > job.requested_at THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the source was set back during the replay; start a new replay when the sidecar has caught up';
    END IF;
    IF wanted = 'survey' AND (job.subject IS NOT NULL OR outbox.has_published(
        least(job.takeover_position, job.to_position))) THEN
        wanted := 'details';
    END IF;
    conninfo := bridge.conninfo;
    request := jsonb_strip_nulls(jsonb_build_object(
        'replay', wanted, 'version', outbox.library_version(),
        'source', bridge.progress->'source', 'receipt', bridge.progress#>'{receipt, id}',
        'after', after, 'up_to', job.takeover_position, 'from_time', job.takeover_from_time, 'to_time', job.to_time,
        'aggregate_type', encode(convert_to(job.aggregate_type, 'UTF8'), 'hex'),
        'aggregate_id', encode(convert_to(job.aggregate_id, 'UTF8'), 'hex'),
        'event_type', encode(convert_to(job.event_type, 'UTF8'), 'hex'),
        'by_aggregate', job.takeover_by_aggregate, 'as_of', CASE job.to_position WHEN 0 THEN job.batch_id END));
END $$;
COMMENT ON FUNCTION outbox.takeover_request IS 'what a replay asks the source about the events after a position';

-- After a crash, the source can have another position for an event than the log. An id alone may have been used twice.
-- This is inlined, so a query that asks for many events reads each part of the ledger once.
CREATE FUNCTION outbox.logged_copy(event_id uuid, occurred_at timestamptz, "position" bigint, up_to bigint)
RETURNS SETOF bigint LANGUAGE sql STABLE
BEGIN ATOMIC
    SELECT l.position
    FROM (SELECT e.position, e.occurred_at FROM outbox.log e WHERE e.event_id = $1 OFFSET 0) l
    WHERE (l.occurred_at = $2 OR l.position = $3) AND l.position <= up_to
      AND coalesce((SELECT d.state = 'd' FROM outbox.delivery d WHERE d.position = l.position),
                   outbox.settled_at(l.position) IS NOT NULL);
END;
COMMENT ON FUNCTION outbox.logged_copy IS
'the position at which the log has this event of the source as published, if that is no higher than the last argument';

CREATE FUNCTION outbox.not_logged(event_ids uuid[], times timestamptz[], positions bigint[], up_to bigint)
RETURNS SETOF bigint LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off
SET jit = off AS $$
BEGIN
    LOCK TABLE outbox.log IN ACCESS SHARE MODE;
    RETURN QUERY
        SELECT e.ordinality FROM unnest(event_ids, times, positions) WITH ORDINALITY e (id, at, position)
        WHERE NOT EXISTS (SELECT FROM outbox.logged_copy(e.id, e.at, e.position, up_to))
        ORDER BY e.ordinality;
END $$;
COMMENT ON FUNCTION outbox.not_logged IS
'for a replay''s worker: the indexes of the events of a page that the log lacks';

CREATE FUNCTION outbox.takeover_counts(job outbox.replay_job, answer jsonb)
RETURNS TABLE (event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
               first_time timestamptz, last_time timestamptz)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    SELECT outbox.from_hex(g.event_type), sum(g.events)::bigint, sum(g.bytes)::bigint,
           min(g.first_position), max(coalesce(g.last_position, g.first_position)),
           min(g.first_time), max(coalesce(g.last_time, g.first_time))
    FROM jsonb_to_recordset(nullif(answer->'groups', 'null')) g (
        event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
        first_time timestamptz, last_time timestamptz,
        event_id uuid, occurred_at timestamptz, aggregate_type text, aggregate_id text, subject text)
    WHERE CASE
        WHEN g.event_id IS NULL THEN true
        WHEN job.subject IS NOT NULL AND outbox.subject_matches(job.subject, outbox.subject_of(
            outbox.from_hex(g.aggregate_type), outbox.from_hex(g.aggregate_id), outbox.from_hex(g.event_type),
            outbox.from_hex(g.subject))) IS NOT TRUE THEN false
        ELSE NOT EXISTS (
            SELECT FROM outbox.logged_copy(g.event_id, g.occurred_at, g.first_position,
                                           least(job.takeover_position, job.to_position))) END
    GROUP BY 1
$$;
COMMENT ON FUNCTION outbox.takeover_counts IS
'what a replay takes from the part of the source that an answer has counted, for each event type';

CREATE FUNCTION outbox.takeover_survey(job outbox.replay_job)
RETURNS TABLE (event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
               first_time timestamptz, last_time timestamptz)
LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_takeover_survey';
COMMENT ON FUNCTION outbox.takeover_survey IS
'what a replay would take from the source, in any number of rows for each event type';

CREATE FUNCTION outbox.survey_with_takeovers(job outbox.replay_job)
RETURNS TABLE (event_type text, events bigint, bytes bigint, first_position bigint, last_position bigint,
               first_time timestamptz, last_time timestamptz)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    SELECT s.event_type, coalesce(sum(s.events), 0)::bigint, coalesce(sum(s.bytes), 0)::bigint,
           min(s.first_position), max(s.last_position), min(s.first_time), max(s.last_time)
    FROM (SELECT * FROM outbox.replay_survey(job) l WHERE l.event_type IS NOT NULL
          UNION ALL
          SELECT * FROM outbox.takeover_survey(job)) s
    GROUP BY GROUPING SETS ((), (s.event_type))
    ORDER BY grouping(s.event_type) DESC, s.event_type
$$;
COMMENT ON FUNCTION outbox.survey_with_takeovers IS 'outbox.replay_survey() for a replay that also reads the source';

-- "whole_from" is infinity if the source cannot be asked. "lack" says why it is not -infinity.
CREATE FUNCTION outbox.ask_horizon(
    job outbox.replay_job, OUT whole_from timestamptz, OUT lack text, OUT by_aggregate boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    state text := (SELECT b.state FROM outbox.bridge_status b);
    horizon jsonb;
BEGIN
    whole_from := 'infinity';
    IF (state IN ('active', 'waiting')) IS NOT TRUE THEN
        lack := format('The source cannot be asked for them, because the bridge is %s.', coalesce(state, 'removed'));
        RETURN;
    END IF;
    SELECT outbox.ask_source(r.conninfo, r.request::text) INTO horizon
    FROM outbox.takeover_request(job, 'horizon', 0) r;
    whole_from := coalesce((horizon->>'up_to')::timestamptz + interval '1 us', '-infinity');
    by_aggregate := horizon @> '{"by_aggregate": true}';
    lack := format(CASE horizon->>'cause'
        WHEN 'trimmed' THEN 'The source has removed events from up to %s, and removes more as they grow old.'
        WHEN 'older kit' THEN 'The source has no ce-sequence for events from before its kit was updated at %s.'
        ELSE 'The source has no ce-sequence for events up to %s, because a sidecar before 1.8.0 published them.' END,
        (horizon->>'up_to')::timestamptz);
EXCEPTION WHEN connection_exception THEN
    lack := format('The source cannot be asked for them: %s.', rtrim(SQLERRM, '.'));
END $$;
COMMENT ON FUNCTION outbox.ask_horizon IS 'the first time from which the source can replay all published events';

-- Trimming moves the horizon all the time, so the hint names a time that the source keeps for 15 minutes more.
-- The time since the takeover needs no source.
CREATE FUNCTION outbox.report_horizon(
    job outbox.replay_job, gap outbox.bridge_gap, whole_from timestamptz, lack text, only_warn boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    kept_from timestamptz := (SELECT clock_timestamp() - b.keep + interval '15 min' FROM outbox.bridge_source b);
    first_time timestamptz := least(greatest(whole_from, date_trunc('second', kept_from)),
                                    gap.ended_at + interval '1 us');
    -- Without a start, a replay may lack what the source has removed, but not what it may still have.
    must_be_whole boolean := job.has_start OR whole_from = 'infinity';
    is_refused boolean := outbox.takeover_is_refused(gap, must_be_whole);
    effect text;
    advice text;
BEGIN
    IF NOT is_refused AND whole_from <= least(gap.ended_at, job.to_time) THEN
        RAISE WARNING USING MESSAGE = format('the replay begins at %s', whole_from),
            DETAIL = 'It also sends the events that other sidecars have published since then. ' || lack,
            HINT = 'Give a later from_time to send fewer. See docs/managed.md, "Replays after a takeover".';
        RETURN;
    END IF;
    effect := CASE WHEN NOT is_refused THEN 'The replay leaves them out.'
                   WHEN only_warn THEN 'The replay would be refused.' END;
    advice := concat(
        CASE WHEN whole_from = 'infinity' THEN 'Call again when the source can be asked. Until then, '
             ELSE 'With what the source has, ' END,
        CASE WHEN first_time > job.to_time THEN 'no from_time works with this to_time, or only for a few more minutes.'
             ELSE format('a replay is whole with from_time => %L or later.', first_time) END);
    PERFORM outbox.report_takeover(gap, must_be_whole, only_warn, concat_ws(' ', effect, lack), advice);
END $$;
COMMENT ON FUNCTION outbox.report_horizon IS
'refuses a replay that begins before the source''s horizon, or says where it begins instead';

CREATE FUNCTION outbox.report_rewind(rewound_at timestamptz, only_warn boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lack CONSTANT text := 'the replay may lack events that other sidecars have published';
    facts text := format('At %s, the source may have been set back, and may have lost some.', rewound_at);
    remedy CONSTANT text := 'To accept that loss, run SELECT outbox.forget_bridge_alarm(); and call again. '
                            'See docs/failures.md, "Source rewound".';
BEGIN
    IF only_warn THEN
        RAISE WARNING USING MESSAGE = lack, DETAIL = facts || ' The replay would be refused.', HINT = remedy;
    ELSE
        RAISE no_data_found USING MESSAGE = lack, DETAIL = facts, HINT = remedy;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.report_rewind IS 'refuses a replay from a source that was set back; a dry run is only told';

-- If the horizon only gives a warning, the job takes what the source has from the time on from which it is whole,
-- so no aggregate gets a hole.
CREATE FUNCTION outbox.plan_takeovers(INOUT job outbox.replay_job, only_warn boolean)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rewound_at timestamptz := (SELECT b.rewound_at FROM outbox.bridge_source b);
    gap outbox.bridge_gap;
    horizon record;
BEGIN
    PERFORM outbox.check_own_turn(NULL, job.to_time, only_warn);
    gap := outbox.takeover_within(NULL, NULL, job.from_time, job.to_time, job.has_start);
    IF gap IS NULL THEN
        RETURN;
    END IF;
    horizon := outbox.ask_horizon(job);
    IF horizon.whole_from > job.from_time THEN
        PERFORM outbox.report_horizon(job, gap, horizon.whole_from, horizon.lack, only_warn);
    END IF;
    IF horizon.whole_from > least(gap.ended_at, job.to_time) THEN
        RETURN;
    END IF;
    job.takeover_position := (SELECT max(g.up_to) FROM outbox.bridge_gap g);
    job.takeover_from_time := greatest(job.from_time, horizon.whole_from);
    job.takeover_by_aggregate := horizon.by_aggregate;
    -- The positions so far are those of the log's events in the time range, if it has any.
    job.from_position := least(CASE WHEN job.from_position <= job.to_position THEN job.from_position END,
                               (SELECT min(g.after) + 1 FROM outbox.bridge_gap g WHERE g.ended_at >= job.from_time));
    job.to_position := greatest(job.to_position, job.takeover_position);
    IF rewound_at >= job.takeover_from_time THEN
        PERFORM outbox.report_rewind(rewound_at, only_warn);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.plan_takeovers IS
'part of outbox.replay(): lets a replay of the log take from the source what other sidecars have published';

-- Any replay of the log needs the source after a takeover. A job that hangs must not fill the source's disk, so the
-- bridge only doubles "keep".
CREATE FUNCTION outbox.replay_needs_source() RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN EXISTS (SELECT FROM outbox.replay_job j
                   WHERE j.source = 'log' AND j.state IN ('queued', 'running'));
END $$;
COMMENT ON FUNCTION outbox.replay_needs_source IS 'for the bridge''s worker: whether trimming should wait for a replay';
