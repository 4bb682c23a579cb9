-- ---------------------------------------------------------------- verify
-- A verify is a job of outbox.replay_job. Its worker writes these tables. They are not part of a dump.

CREATE TABLE outbox.verify_runs (
    batch_id       uuid        NOT NULL,
    stream         text        NOT NULL,
    started_at     timestamptz NOT NULL,
    finished_at    timestamptz,
    from_time      timestamptz,
    to_time        timestamptz,
    from_position  bigint,
    to_position    bigint,
    repair         boolean     NOT NULL,
    last_position  bigint      NOT NULL,
    stream_created text,
    last_sequence  bigint,
    checked        bigint,
    missing        bigint,
    expired        bigint,
    unverifiable   bigint,
    duplicated     bigint,
    out_of_order   bigint,
    repaired       bigint,
    replayed       bigint,
    unpublished    bigint,
    PRIMARY KEY (batch_id, stream)
);
COMMENT ON TABLE outbox.verify_runs IS
'the last 100 calls of outbox.verify(), with one row for each stream';
COMMENT ON COLUMN outbox.verify_runs.batch_id IS 'the job in outbox.replays; x-replay-batch-id of repaired events';
COMMENT ON COLUMN outbox.verify_runs.stream IS 'the stream that acknowledged the events';
COMMENT ON COLUMN outbox.verify_runs.started_at IS 'when the run began; it covers the events that were published by then';
COMMENT ON COLUMN outbox.verify_runs.finished_at IS 'when it reached its end, repair included; null if it is running, has failed or was cancelled';
COMMENT ON COLUMN outbox.verify_runs.from_time IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.to_time IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.from_position IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.to_position IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.repair IS 'as given';
COMMENT ON COLUMN outbox.verify_runs.last_position IS 'the highest position that the run covers';
COMMENT ON COLUMN outbox.verify_runs.stream_created IS 'when the stream was created, as NATS writes it; null if it was not read or did not exist';
COMMENT ON COLUMN outbox.verify_runs.last_sequence IS 'the stream''s last sequence after it was read, and before the repair';
COMMENT ON COLUMN outbox.verify_runs.checked IS 'published events that were looked for; all counts are null until the comparison is done';
COMMENT ON COLUMN outbox.verify_runs.missing IS 'events that the stream did not have, although its limits would have kept them';
COMMENT ON COLUMN outbox.verify_runs.expired IS 'events that the stream''s own limits have removed';
COMMENT ON COLUMN outbox.verify_runs.unverifiable IS
'events that were not seen, and cannot be proven missing';
COMMENT ON COLUMN outbox.verify_runs.duplicated IS 'events that are stored more than once, not counting replays';
COMMENT ON COLUMN outbox.verify_runs.out_of_order IS 'events that are stored after a later event of their aggregate, not counting replays';
COMMENT ON COLUMN outbox.verify_runs.repaired IS 'missing events that were sent again and acknowledged';
COMMENT ON COLUMN outbox.verify_runs.replayed IS 'events that were found only as a copy from a replay or an earlier repair';
COMMENT ON COLUMN outbox.verify_runs.unpublished IS 'pending, dead and discarded events of the range, which are not checked';

CREATE TABLE outbox.verify_finding (
    batch_id uuid    NOT NULL,
    position bigint  NOT NULL,
    finding  text    NOT NULL,
    stream   text    NOT NULL,
    event_id uuid    NOT NULL,
    sequence bigint,
    detail   text    NOT NULL,
    repaired boolean NOT NULL DEFAULT false,
    PRIMARY KEY (batch_id, position, finding)
);
COMMENT ON TABLE outbox.verify_finding IS 'what the last comparison of outbox.verify() has found; read it through outbox.verify_findings';

CREATE VIEW outbox.verify_findings AS
SELECT f.stream, f.finding, f.position, f.event_id, f.sequence, f.detail, f.repaired, f.batch_id FROM outbox.verify_finding f;
COMMENT ON VIEW outbox.verify_findings IS 'what the last comparison of outbox.verify() has found: the first 1,000 events of each kind';
COMMENT ON COLUMN outbox.verify_findings.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.verify_findings.position IS
'the event''s number in the log, sent as ce-sequence; it rises within an aggregate';
COMMENT ON COLUMN outbox.verify_findings.event_id IS 'the event''s id, sent as ce-id and Nats-Msg-Id';
COMMENT ON COLUMN outbox.verify_findings.finding IS 'missing, expired, unverifiable, duplicated or out_of_order';
COMMENT ON COLUMN outbox.verify_findings.sequence IS 'of the duplicate, or of the message that is out of order';
COMMENT ON COLUMN outbox.verify_findings.detail IS 'why the event counts as that';
COMMENT ON COLUMN outbox.verify_findings.repaired IS 'whether this run has sent the event again, and got an acknowledgement';
COMMENT ON COLUMN outbox.verify_findings.batch_id IS 'the run, see outbox.verify_runs';

-- The worker calls this, because the transaction of outbox.verify() can commit nothing while it waits.
CREATE FUNCTION outbox.verify_begin(
    batch_id uuid, caller name, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text, repair boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    kept_runs CONSTANT integer := 100;
    streams text[] := ARRAY(SELECT current_setting('outbox.stream') UNION SELECT p.stream FROM outbox.route_partitions p);
    since timestamptz := coalesce(from_time, '-infinity');
    until timestamptz := coalesce(to_time, 'infinity');
    covered record;
BEGIN
    IF stream <> ALL (streams) AND NOT EXISTS (SELECT FROM outbox.ledger g WHERE g.stream = stream)
        AND NOT EXISTS (SELECT FROM outbox.stream_losses l WHERE l.stream = stream) THEN
        RAISE undefined_object USING MESSAGE = format('this database does not publish to stream "%s"', stream),
            DETAIL = format('No event of the log was acknowledged by it. The current streams are: %s.', (SELECT string_agg(s, ', ' ORDER BY s) FROM unnest(streams) s)),
            HINT = 'Leave the argument out to verify all streams.';
    END IF;
    SELECT * INTO covered FROM outbox.positions_between(coalesce(from_position, 1), least(to_position, (SELECT coalesce(max(l.position), 0) FROM outbox.log l)), since, until);
    INSERT INTO outbox.replay_job (batch_id, requested_by, source, from_time, to_time, from_position, to_position)
    VALUES (batch_id, caller, 'verify', since, until, covered.from_position, covered.to_position);
    INSERT INTO outbox.verify_runs (batch_id, stream, started_at, from_time, to_time, from_position, to_position, repair, last_position)
    SELECT batch_id, s, now(), from_time, to_time, from_position, to_position, repair, covered.to_position
    FROM unnest(CASE WHEN stream IS NULL THEN streams ELSE ARRAY[stream] END) s;
    PERFORM outbox.cover_losses(batch_id, stream, from_time, to_time, from_position, to_position);
    -- The runs that are left out may still be at work. The job of a repair stays, because its batch_id proves its messages to be ours.
    WITH old AS (SELECT r.batch_id FROM outbox.verify_runs r GROUP BY r.batch_id ORDER BY max(r.started_at) DESC OFFSET kept_runs),
         ended AS (SELECT o.batch_id FROM old o WHERE NOT EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id = o.batch_id AND j.state = 'running')),
         jobs AS (DELETE FROM outbox.replay_job j WHERE j.batch_id IN (TABLE ended) AND j.done + j.ahead = 0)
    DELETE FROM outbox.verify_runs r WHERE r.batch_id IN (TABLE ended);
END $$;
COMMENT ON FUNCTION outbox.verify_begin IS 'part of outbox.verify(): creates its job and its record, and removes old ones';

CREATE FUNCTION outbox.verify_in_worker(from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text, repair boolean)
RETURNS uuid LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_verify_in_worker';
COMMENT ON FUNCTION outbox.verify_in_worker IS 'part of outbox.verify(): starts a replay worker, waits until it has verified, and returns the batch_id';

CREATE FUNCTION outbox.check_verify(from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint, stream text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF from_time > to_time OR from_position > to_position THEN
        RAISE invalid_parameter_value USING MESSAGE = 'the range to verify ends before it begins',
            DETAIL = CASE WHEN from_time > to_time THEN format('It goes from %s to %s.', from_time, to_time)
                          ELSE format('It goes from position %s to %s.', from_position, to_position) END,
            HINT = 'Swap the two arguments.';
    END IF;
    IF least(from_position, to_position) < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a position must not be negative', DETAIL = 'Positions begin at 1.', HINT = 'Leave it out for no limit.';
    END IF;
    IF stream COLLATE "C" !~ '^[!-~]{1,255}$' OR translate(stream, '.*>/' || chr(92), '') <> stream THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not the name of a stream', stream),
            DETAIL = 'A name has 1 to 255 ASCII characters without spaces, dots, wildcards and slashes.', HINT = 'Leave the argument out to verify all streams.';
    END IF;
    IF current_setting('transaction_isolation') NOT IN ('read committed', 'read uncommitted') THEN
        RAISE feature_not_supported USING MESSAGE = 'outbox.verify() needs isolation level READ COMMITTED',
            DETAIL = 'An older snapshot would hide the results, which a worker writes.', HINT = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
    END IF;
    PERFORM outbox.require_armed();
END $$;
COMMENT ON FUNCTION outbox.check_verify IS 'part of outbox.verify(): refuses invalid arguments';

CREATE FUNCTION outbox.verify(
    from_time timestamptz DEFAULT NULL, to_time timestamptz DEFAULT NULL, from_position bigint DEFAULT NULL, to_position bigint DEFAULT NULL,
    INOUT stream text DEFAULT NULL, repair boolean DEFAULT false,
    OUT checked bigint, OUT missing bigint, OUT expired bigint, OUT unverifiable bigint, OUT duplicated bigint, OUT out_of_order bigint, OUT repaired bigint)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    run uuid;
    removed text;
    unchecked text;
    unpublished numeric;
    unrepaired numeric;
BEGIN
    PERFORM outbox.check_verify(from_time, to_time, from_position, to_position, stream);
    PERFORM outbox.require_lease();
    -- The run may end the loss, so this comes first.
    SELECT outbox.removed_events(max(l.to_position)) INTO unchecked
    FROM (SELECT s.stream, s.to_position FROM outbox.stream_losses s
          UNION ALL SELECT m.stream, m.to_position FROM outbox.stream_mark m WHERE m.absent) l
    WHERE l.stream = coalesce(stream, l.stream);
    PERFORM outbox.check_takeovers(from_position, to_position, from_time, to_time,
                                   has_start => num_nonnulls(from_position, from_time) > 0);
    run := outbox.verify_in_worker(from_time, to_time, from_position, to_position, stream, repair IS TRUE);
    IF from_time IS NOT NULL OR from_position IS NOT NULL THEN
        removed := outbox.removed_between(coalesce(from_position, 1), coalesce(to_position, 9223372036854775807), coalesce(from_time, '-infinity'), coalesce(to_time, 'infinity'));
    END IF;
    IF removed IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = removed, DETAIL = 'Only the events that the log still has were checked.', HINT = 'Replay older ones from the archive. See docs/recovery.md.';
    END IF;
    IF unchecked IS NOT NULL THEN
        RAISE WARNING USING MESSAGE = unchecked,
            DETAIL = 'A stream with a loss may have had them. They were neither checked nor sent again.',
            HINT = 'See docs/recovery.md, "Events that the log no longer has".';
    END IF;
    SELECT sum(r.unpublished), sum(r.missing - r.repaired) INTO unpublished, unrepaired
    FROM outbox.verify_runs r WHERE r.batch_id = run;
    IF repair AND unrepaired > 0 THEN
        RAISE WARNING USING MESSAGE = format('missing events that were not repaired: %s', unrepaired),
            DETAIL = 'outbox.verify_findings has the reason for each.',
            HINT = 'Remove the cause and repair again, or send them with outbox.replay(). '
                   'To accept a loss, call outbox.forget_loss().';
    END IF;
    IF unpublished > 0 THEN
        RAISE NOTICE USING MESSAGE = format('events that are not published were not checked: %s', unpublished), DETAIL = 'They are pending, dead or discarded.';
    END IF;
    RETURN QUERY SELECT r.stream, r.checked, r.missing, r.expired, r.unverifiable, r.duplicated, r.out_of_order, r.repaired
                 FROM outbox.verify_runs r WHERE r.batch_id = run ORDER BY r.stream COLLATE "C";
END $$;
COMMENT ON FUNCTION outbox.verify IS
'reads the streams, compares them with the published events of the log, and returns one row for each stream.
See docs/recovery.md';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('operator', 'EXECUTE', 'verify', '1.1.0'), ('monitor', 'SELECT', 'verify_runs', '1.1.0'), ('monitor', 'SELECT', 'verify_findings', '1.1.0');
