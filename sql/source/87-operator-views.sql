-- ------------------------------------------------------ the views of operators
-- They show what the sidecars have reported. Those with a name of the extension's have its columns.

CREATE OR REPLACE VIEW outbox.requests AS
SELECT q.request_id, q.action, outbox.source_json(q.call)->'arguments' AS arguments, q.requested_by, q.requested_at,
       q.state, o.result, o.done, o.total, o.last_error, q.reported_at
FROM outbox.source_request q,
     jsonb_to_record(outbox.source_json(q.outcome)) o (result text, done bigint, total bigint, last_error text);
COMMENT ON VIEW outbox.requests IS 'one row for each request of an operator, with its progress, result or error';

-- Until a sidecar has reported the job, the request's arguments stand in for it.
CREATE OR REPLACE VIEW outbox.replays AS
SELECT q.request_id AS batch_id,
       CASE q.state WHEN 'waiting' THEN 'queued' WHEN 'failed' THEN 'stopped' ELSE q.state END AS state,
       q.requested_by, q.requested_at, coalesce(j.source, 'log') AS source, NULL::text AS source_text,
       j.subject, j.event_type, j.aggregate_type, j.aggregate_id,
       nullif(greatest(j.takeover_from_time, j.from_time), '-infinity') AS from_time,
       nullif(j.to_time, 'infinity') AS to_time, j.from_position,
       greatest(j.to_position, j.takeover_position) AS to_position, NULL::text AS target_url,
       j.target_stream, j.target_prefix, j.rate, j.total, coalesce(j.done, 0) AS done,
       coalesce(j.repeated, 0) AS repeated, coalesce(j.runs, 0) AS runs,
       coalesce(j.position_reached, 0) AS position_reached, j.time_reached, j.last_error, j.started_at, j.updated_at,
       j.finished_at, coalesce(j.not_due, 0) AS not_due, j.note
FROM outbox.source_request q,
     jsonb_to_record(coalesce(outbox.source_json(q.outcome), outbox.source_json(q.call)->'arguments')) j (
         source text, subject text, event_type text, aggregate_type text, aggregate_id text, from_time timestamptz,
         takeover_from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint,
         takeover_position bigint, target_stream text, target_prefix text, rate integer, total bigint, done bigint,
         repeated bigint, runs integer, position_reached bigint, time_reached timestamptz, last_error text,
         started_at timestamptz, updated_at timestamptz, finished_at timestamptz, not_due bigint, note text)
WHERE q.action = 'replay';
COMMENT ON VIEW outbox.replays IS 'one row for each replay, wherever it was begun';

-- The position and the id are the sidecar's, which the remedies of outbox.health() name.
CREATE OR REPLACE VIEW outbox.dead_letters AS
SELECT d.position, d.event_id, e.aggregate_type, e.aggregate_id, e.event_type, e.subject, d.attempts,
       d.last_code AS error_code, d.last_error, d.failed_at,
       CASE d.state WHEN 'f' THEN 'skipped' WHEN 'b' THEN 'blocks its aggregate' ELSE 'parked' END AS state,
       e.created_at, d.agg_hash, d.may_be_delivered
FROM outbox.source_failure f
JOIN outbox.source_event e ON e.n = f.n,
     jsonb_to_record(outbox.source_json(f.delivery)) d (
         position bigint, event_id uuid, attempts integer, last_code integer, last_error text, failed_at timestamptz,
         state text, agg_hash bigint, may_be_delivered boolean)
WHERE d.state IN ('f', 'b', 'p');
COMMENT ON VIEW outbox.dead_letters IS
'the events that are no longer retried, and that no sidecar has redriven or discarded';

-- A sidecar reports no event that is still being retried.
CREATE OR REPLACE VIEW outbox.blocked_aggregates AS
SELECT e.aggregate_type, e.aggregate_id, h.position AS head_position, h.event_id AS head_event_id,
       CASE h.state WHEN 'b' THEN 'blocked' ELSE 'parked' END AS reason, clock_timestamp() - e.created_at AS age,
       (SELECT count(*) FROM outbox.source_event l
        WHERE hashtext(l.aggregate_id COLLATE "C") = hashtext(e.aggregate_id COLLATE "C")
          AND (l.aggregate_type, l.aggregate_id) = (e.aggregate_type, e.aggregate_id) AND l.n > e.n) AS depth,
       h.attempts, NULL::timestamptz AS next_attempt_at, h.last_code AS error_code, h.last_error
FROM (SELECT DISTINCT ON (d.agg_hash) f.n, d.*
      FROM outbox.source_failure f,
           jsonb_to_record(outbox.source_json(f.delivery)) d (
               position bigint, event_id uuid, attempts integer, last_code integer, last_error text, state text,
               agg_hash bigint)
      WHERE d.state IN ('b', 'p') ORDER BY d.agg_hash, f.n) h
JOIN outbox.source_event e ON e.n = h.n;
COMMENT ON VIEW outbox.blocked_aggregates IS 'the aggregates that wait for a dead letter';

CREATE OR REPLACE VIEW outbox.pauses AS
SELECT p.*
FROM outbox.source_state s, jsonb_each(outbox.source_json(s.configuration)) saved,
     jsonb_to_record(CASE WHEN saved.key ^@ 'pause ' THEN saved.value END) p (
         aggregate_type text, subject text, reason text, paused_by name, paused_at timestamptz)
WHERE saved.key ^@ 'pause ';
COMMENT ON VIEW outbox.pauses IS 'the pauses that are in effect';

INSERT INTO outbox.privileges
SELECT 'monitor', 'SELECT', unnest('{requests, replays, dead_letters, blocked_aggregates, pauses}'::name[]);
