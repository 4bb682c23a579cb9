-- ------------------------------------------------------------ replay jobs

-- Not part of a dump: a copy of the database must not replay anything.
CREATE TABLE outbox.replay_job (
    batch_id         uuid        PRIMARY KEY DEFAULT pg_catalog.gen_random_uuid(),
    requested_by     name        NOT NULL DEFAULT session_user,
    requested_at     timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    source           text        NOT NULL CHECK (source IN ('log', 'query', 'archive', 'clickhouse', 'verify')),
    source_text      text,                          -- the query, the directory, the URL
    subject          text,
    event_type       text,
    aggregate_type   text,
    aggregate_id     text,
    from_time        timestamptz NOT NULL,
    to_time          timestamptz NOT NULL,
    from_position    bigint      NOT NULL,
    to_position      bigint      NOT NULL,
    target_url       text,
    target_stream    text,
    target_prefix    text,
    rate             integer,
    state            text        NOT NULL DEFAULT 'queued' CHECK (state IN ('queued', 'running', 'done', 'stopped', 'cancelled')),
    total            bigint,
    done             bigint      NOT NULL DEFAULT 0,
    run_done         bigint      NOT NULL DEFAULT 0, -- done when the current run began
    repeated         bigint      NOT NULL DEFAULT 0,
    ahead            bigint      NOT NULL DEFAULT 0, -- stored, but behind position_reached: the next run repeats them
    runs             integer     NOT NULL DEFAULT 0,
    position_reached bigint      NOT NULL DEFAULT 0,
    time_reached     timestamptz,
    last_error       text,
    started_at       timestamptz,                   -- the current run
    updated_at       timestamptz,
    finished_at      timestamptz,
    has_start        boolean     NOT NULL DEFAULT false, -- from_position or from_time was given
    ranges           bigint[],                      -- the generations that the log had when the replay was asked for
    stored           text,                          -- for each stream: events, first sequence, its time, name
    not_due          bigint      NOT NULL DEFAULT 0,
    note             text,
    takeover_position     bigint,                   -- the source gives what the log lacks up to this position,
    takeover_from_time    timestamptz,              -- from this time on,
    takeover_by_aggregate boolean,                  -- and finds it by its index of the aggregates
    has_end          boolean,                       -- to_position or to_time was given
    lacks_oldest     boolean,                       -- retention had removed events of its range
    passed_at        timestamptz,                   -- the start of the first run that has passed an unpublished event
    unsure_from      timestamptz,                   -- a stream may have had one of them since then
    passed_aggregates bytea                         -- a bitmap of their aggregates
);
COMMENT ON TABLE outbox.replay_job IS 'replays that were asked for; read it through outbox.replays and outbox.replay_progress';

CREATE FUNCTION outbox.tell_replayers() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_tell_replayers';
COMMENT ON FUNCTION outbox.tell_replayers() IS 'when the transaction commits, replays that were asked for begin, and running ones look whether they are cancelled';

CREATE FUNCTION outbox.replay_cancel(batch_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.replay_job j SET state = 'cancelled', finished_at = clock_timestamp()
    WHERE j.batch_id = batch_id AND j.state IN ('queued', 'running', 'stopped');
    IF NOT FOUND THEN
        PERFORM outbox.require_replay(batch_id);
        RETURN false;
    END IF;
    PERFORM outbox.tell_replayers();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.replay_cancel(uuid) IS
'cancels a replay, and returns false if it has already ended. Events that were sent are not recalled. outbox.replay_resume() can continue the replay';

CREATE FUNCTION outbox.require_replay(batch_id uuid) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id = batch_id) THEN
        RAISE undefined_object USING MESSAGE = format('there is no replay %s', batch_id), HINT = 'See outbox.replays.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.require_replay(uuid) IS 'an error if there is no such replay';

CREATE FUNCTION outbox.replay_resume(batch_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    job outbox.replay_job;
BEGIN
    PERFORM outbox.require_armed(), outbox.require_lease(is_deferrable => true);
    IF EXISTS (SELECT FROM outbox.replay_job j WHERE j.batch_id = batch_id AND j.source = 'verify') THEN
        RAISE NOTICE USING MESSAGE = 'a verify cannot be resumed',
            DETAIL = 'What it has found may no longer be true.', HINT = 'Call outbox.verify() again.';
        RETURN false;
    END IF;
    UPDATE outbox.replay_job j SET state = 'queued', finished_at = NULL
    WHERE j.batch_id = batch_id AND j.state IN ('stopped', 'cancelled') RETURNING j.* INTO job;
    IF NOT FOUND THEN
        PERFORM outbox.require_replay(batch_id);
        RETURN false;
    END IF;
    RAISE NOTICE USING MESSAGE = format('the replay continues after position %s', job.position_reached),
        DETAIL = format('%s later events are already stored, and are sent again with the same Nats-Msg-Id; outbox.replays counts them as repeated.', job.ahead);
    PERFORM outbox.tell_replayers();
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.replay_resume(uuid) IS
'continues a stopped or cancelled replay after the position that it has reached. A few events may be sent twice, which outbox.replays counts as repeated.
Returns false if the job is running, is done, or belongs to outbox.verify()';

-- An error of a source that only superusers can give may quote its data. The worker puts the SQLSTATE before it.
CREATE FUNCTION outbox.without_source_text(error text) RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
RETURN pg_catalog.regexp_replace(error, '^(SQLSTATE [0-9A-Za-z]+): .*',
                                 E'\\1; a superuser sees the text in outbox.replays');
COMMENT ON FUNCTION outbox.without_source_text(text) IS 'a replay''s error as monitors see it';

-- source_text: for superusers, who alone can give one. A URL's password begins at "//" and ends at its last "@".
CREATE VIEW outbox.replays AS
SELECT j.batch_id, j.state, j.requested_by, j.requested_at, j.source,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user)
            THEN CASE j.source WHEN 'clickhouse' THEN pg_catalog.regexp_replace(j.source_text, '//.*@', '//***@') ELSE j.source_text END END AS source_text,
       j.subject, j.event_type, j.aggregate_type, j.aggregate_id,
       nullif(greatest(j.takeover_from_time, j.from_time), '-infinity') AS from_time,
       nullif(j.to_time, 'infinity') AS to_time, j.from_position,
       greatest(j.to_position, j.takeover_position) AS to_position,
       pg_catalog.regexp_replace(j.target_url, '//[^,]*@', '//***@', 'g') AS target_url,
       coalesce(j.target_stream, CASE WHEN NOT EXISTS (SELECT FROM outbox.routing) THEN pg_catalog.current_setting('outbox.stream') END) AS target_stream, j.target_prefix, j.rate,
       j.total, j.done, j.repeated, j.runs, j.position_reached, j.time_reached,
       CASE WHEN (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user) THEN j.last_error
            ELSE outbox.without_source_text(j.last_error) END AS last_error,
       j.started_at, j.updated_at, j.finished_at, j.not_due, j.note
FROM outbox.replay_job j;
COMMENT ON VIEW outbox.replays IS
'one row for each replay';
COMMENT ON COLUMN outbox.replays.batch_id IS 'the id that outbox.replay() returned, sent as x-replay-batch-id';
COMMENT ON COLUMN outbox.replays.state IS 'queued, running, done, stopped (see last_error), cancelled';
COMMENT ON COLUMN outbox.replays.requested_by IS 'the session user who requested the replay';
COMMENT ON COLUMN outbox.replays.requested_at IS 'when the replay was requested';
COMMENT ON COLUMN outbox.replays.source IS 'log, query, archive, clickhouse, verify';
COMMENT ON COLUMN outbox.replays.source_text IS 'the query, the directory, or the URL without its password';
COMMENT ON COLUMN outbox.replays.subject IS 'the subject filter';
COMMENT ON COLUMN outbox.replays.event_type IS 'the event type to replay; null for all';
COMMENT ON COLUMN outbox.replays.aggregate_type IS 'the aggregate type to replay; null for all';
COMMENT ON COLUMN outbox.replays.aggregate_id IS 'the aggregate id to replay; null for all';
COMMENT ON COLUMN outbox.replays.from_time IS 'the earliest created_at to replay';
COMMENT ON COLUMN outbox.replays.to_time IS 'the latest created_at to replay';
COMMENT ON COLUMN outbox.replays.from_position IS 'the lowest position to replay';
COMMENT ON COLUMN outbox.replays.to_position IS
'the highest position to replay; events that were enqueued after the call are left out';
COMMENT ON COLUMN outbox.replays.target_url IS 'other NATS servers, without passwords; null: outbox.nats_url';
COMMENT ON COLUMN outbox.replays.target_stream IS 'the stream that must acknowledge; null: that of each event''s route';
COMMENT ON COLUMN outbox.replays.target_prefix IS 'the prefix of each subject';
COMMENT ON COLUMN outbox.replays.rate IS 'the maximum number of events per second';
COMMENT ON COLUMN outbox.replays.total IS 'the number of events to send; null while they are being counted';
COMMENT ON COLUMN outbox.replays.done IS 'events sent and acknowledged';
COMMENT ON COLUMN outbox.replays.repeated IS 'messages that were sent twice because an earlier run was interrupted';
COMMENT ON COLUMN outbox.replays.runs IS 'how often the job has started';
COMMENT ON COLUMN outbox.replays.position_reached IS 'the position up to which all events are acknowledged';
COMMENT ON COLUMN outbox.replays.time_reached IS 'created_at of that event';
COMMENT ON COLUMN outbox.replays.last_error IS 'the source, code and text of the last failure';
COMMENT ON COLUMN outbox.replays.started_at IS 'when the current run began';
COMMENT ON COLUMN outbox.replays.updated_at IS 'when these figures were recorded';
COMMENT ON COLUMN outbox.replays.finished_at IS 'when the job ended';
COMMENT ON COLUMN outbox.replays.not_due IS
'events that were left out because they were scheduled in NATS and are not due; total includes them';
COMMENT ON COLUMN outbox.replays.note IS
'warns that a finished replay left out events that were not due, or that its target or ClickHouse may lack some';

CREATE VIEW outbox.replay_progress AS
SELECT p.batch_id, p.state, p.done, p.total, p.rate,
       CASE WHEN p.state IN ('queued', 'running') AND p.rate > 0
            THEN pg_catalog.make_interval(secs => greatest(p.total - p.done, 0)::double precision / p.rate) END AS eta,
       p.position_reached, p.time_reached, p.repeated,
       (SELECT r.last_error FROM outbox.replays r WHERE r.batch_id = p.batch_id) AS last_error, p.updated_at
FROM (SELECT j.batch_id, j.state, j.done, j.total, j.position_reached, j.time_reached, j.repeated, j.updated_at,
             pg_catalog.round((j.done - j.run_done) / nullif(extract(epoch FROM coalesce(j.finished_at, j.updated_at) - j.started_at), 0), 1) AS speed
      FROM outbox.replay_job j) q,
     LATERAL (SELECT q.batch_id, q.state, q.done, q.total, q.speed AS rate, q.position_reached, q.time_reached, q.repeated, q.updated_at) p;
COMMENT ON VIEW outbox.replay_progress IS 'the progress of each replay';
CALL outbox.copy_comments('outbox.replays', 'outbox.replay_progress');
COMMENT ON COLUMN outbox.replay_progress.rate IS 'events per second of the current run';
COMMENT ON COLUMN outbox.replay_progress.eta IS 'time left at that rate';

CREATE FUNCTION outbox.replay_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
        SELECT 'replay_stopped', format('replay %s is %s; it has reached position %s, and was last updated at %s%s', j.batch_id, j.state, j.position_reached,
                                        coalesce(j.updated_at, j.requested_at),
                                        ': ' || outbox.without_source_text(j.last_error)),
               CASE WHEN j.state = 'stopped' AND j.last_error LIKE '%; start a new replay %'
                    THEN 'Start a new replay as the error says; to abandon this one'
                    WHEN j.state = 'stopped'
                    THEN format('Repair the cause, then run SELECT outbox.replay_resume(%L);', j.batch_id)
                         || ' to abandon the replay instead'
                    WHEN j.state = 'running' AND j.last_error IS NOT NULL
                    THEN 'Repair what the error names, and the replay continues; to abandon it instead'
                    ELSE 'See the server log, and check that one of max_worker_processes is free;'
                         || ' to abandon the replay instead'
               END || format(', run SELECT outbox.replay_cancel(%L);', j.batch_id)
        FROM outbox.replay_job j
        WHERE j.source <> 'verify' -- Its caller gets the error.
          AND (j.state = 'stopped' OR j.state IN ('queued', 'running') AND (j.last_error IS NOT NULL OR greatest(j.requested_at, j.updated_at) < clock_timestamp() - interval '1 min'));
END $$;
COMMENT ON FUNCTION outbox.replay_findings() IS 'replays that have stopped, for outbox.health()';
CALL outbox.declare_reason('replay_stopped', 'warning', found_by => 'outbox.replay_findings',
    section => 'Replay stopped', meaning => 'a replay has stopped, or has no worker',
    remedy => 'See the server log, and check that one of max_worker_processes is free.');

INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{replays, replay_progress}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{replay_cancel, replay_resume}'::name[]);
INSERT INTO outbox.privileges VALUES ('public', 'EXECUTE', 'without_source_text', NULL, '1.2.0');
