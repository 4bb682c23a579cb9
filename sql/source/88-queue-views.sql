-- -------------------------------------------------------- the views of queues

-- @from access/own_rows.sql own_rows_only may_read_all has_privileges_of
-- @from consume/views.sql shown_failure parked_messages own_parked_messages
-- @from queue/failing.sql failing_messages own_failing_messages

-- It has the extension's columns. Those that need shared memory are null.
CREATE OR REPLACE VIEW outbox.subscriptions WITH (security_barrier) AS
SELECT s.stream, s.durable, nullif(s.subject, '') AS subject, s.handler, s.run_as, s.ordered, s.max_attempts,
       s.ack_wait, s.batch_size,
       CASE WHEN s.paused THEN 'paused' ELSE coalesce(w.state, 'not running') END AS state,
       w.since, NULL::integer AS pid, w.server, p.stream_sequence AS position, w.pending, w.held,
       NULL::bigint AS applied, w.duplicates, NULL::bigint AS failures, NULL::bigint AS parked,
       coalesce(w.last_error, (
           SELECT outbox.shown_failure(m.last_error, NULL, s.run_as, NULL, m.stream_sequence)
           FROM outbox.queued_failing m WHERE m.subscription = s.id ORDER BY m.failed_at DESC LIMIT 1
       ) COLLATE "default") AS last_error,
       coalesce(l.missed, 0) AS missed, coalesce(l.doubts, 0) AS doubts, s.route, s.poison_policy,
       coalesce(s.inbox, coalesce(s.route, s.stream) || '/' || s.durable) AS inbox, s.skip_markers,
       -- Until a worker has begun after a rewind, a zero is the former worker's.
       greatest(CASE WHEN w.lag > '0' THEN w.lag + (clock_timestamp() - w.reported_at)
                     WHEN p.rewound IS NULL THEN w.lag END,
                (SELECT clock_timestamp() - least(m.taken_at, clock_timestamp())
                 FROM outbox.queued_ahead m WHERE m.subscription = s.id ORDER BY m.taken_at LIMIT 1)) AS lag,
       coalesce(w.pending + w.held, 0) + coalesce(u.count, 0) AS waiting,
       NULL::float8 AS rate
FROM outbox.subscription s
LEFT JOIN outbox.queued_counts u ON u.subscription = s.id
LEFT JOIN outbox.source_fillers w ON w.subscription = s.id AND NOT s.paused
LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
WHERE (SELECT outbox.may_read_all('subscriptions')) OR outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON VIEW outbox.subscriptions IS 'the queues of this database. A consumer sees its own';

-- The views call these functions with the rights of whoever reads them.
INSERT INTO outbox.privileges
SELECT 'public', 'EXECUTE', unnest('{may_read_all, has_privileges_of, shown_failure}'::name[]);
INSERT INTO outbox.privileges VALUES
    ('consumer', 'EXECUTE', 'own_rows_only', NULL),
    ('consumer', 'SELECT', 'own_parked_messages', NULL),
    ('consumer', 'SELECT', 'own_failing_messages', NULL),
    ('consumer', 'SELECT', 'subscriptions',
     '{stream, durable, subject, handler, run_as, ordered, max_attempts, ack_wait, batch_size, state, since, pid,
       server, position, pending, held, applied, duplicates, failures, parked, last_error, missed, doubts, route,
       poison_policy, inbox, skip_markers, lag, waiting, rate}'),
    ('monitor', 'SELECT', 'subscriptions', NULL),
    -- All but headers, payload and data.
    ('monitor', 'SELECT', 'parked_messages',
     '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
       attempts, error_code, last_error, parked_at, retry}'),
    ('monitor', 'SELECT', 'failing_messages',
     '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at,
       attempts, error_code, last_error, parked_at, retry, next_attempt_at}'),
    ('reader of queues', 'SELECT', 'parked_messages', NULL),
    -- These are further payloads, so an update gives them to nobody.
    ('reader of failures', 'SELECT', 'failing_messages', NULL);
