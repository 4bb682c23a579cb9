-- ---------------------------------------------------------------- status
-- Everything here reads shared memory only. Members of pg_monitor may see all of it. Health is in a part of its own.

CREATE FUNCTION outbox.status(
    OUT database name, OUT pid integer, OUT state text, OUT since timestamptz, OUT server text, OUT stream text,
    OUT backlog bigint, OUT oldest_pending_age interval, OUT in_flight bigint, OUT published bigint, OUT last_error text,
    OUT relay integer, OUT slots integer)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_status';
COMMENT ON FUNCTION outbox.status() IS
'returns one row for each relay of every database in the server, from shared memory. Add `WHERE database = current_database()` to see only your own. docs/failures.md explains the states.
It covers only publishing; outbox.subscriptions has the messages that wait for subscriptions and queues';

CREATE FUNCTION outbox.relay_counters(
    OUT relay integer, OUT pid integer, OUT late_since timestamptz, OUT published bigint, OUT bytes bigint, OUT failed bigint,
    OUT dead_letters bigint, OUT settles bigint, OUT batches bigint, OUT connects bigint, OUT last_published timestamptz)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_relay_counters';
COMMENT ON FUNCTION outbox.relay_counters() IS 'what outbox.stat_relays shows';

CREATE FUNCTION outbox.group_counters(
    kind "char", OUT name text, OUT published bigint, OUT bytes bigint, OUT failed bigint, OUT dead_letters bigint,
    OUT last_published timestamptz)
RETURNS SETOF record LANGUAGE c VOLATILE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_group_counters';
COMMENT ON FUNCTION outbox.group_counters("char") IS 'what outbox.stat_streams (kind s) and outbox.stat_aggregate_types (kind t) show';

CREATE FUNCTION outbox.code_counters(
    OUT class text, OUT source text, OUT code integer, OUT count bigint, OUT last_at timestamptz, OUT last_error text)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_code_counters';
COMMENT ON FUNCTION outbox.code_counters() IS 'what outbox.stat_errors shows';

CREATE FUNCTION outbox.latency_figures(
    OUT stage text, OUT samples bigint, OUT mean_ms double precision, OUT p50_ms double precision, OUT p95_ms double precision,
    OUT p99_ms double precision, OUT max_ms double precision)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_latency_figures';
COMMENT ON FUNCTION outbox.latency_figures() IS 'what outbox.latency shows';

CREATE FUNCTION outbox.latency_buckets(
    OUT stage text, OUT le double precision[], OUT bucket bigint[], OUT sum double precision, OUT count bigint)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_latency_buckets';
COMMENT ON FUNCTION outbox.latency_buckets() IS
'latencies as cumulative histograms for metrics: bucket[i] samples took less than le[i] seconds; sum in seconds';

CREATE FUNCTION outbox.minute_counts(OUT minute timestamptz, OUT enqueued bigint, OUT published bigint, OUT failed bigint)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_minute_counts';
COMMENT ON FUNCTION outbox.minute_counts() IS 'what outbox.throughput shows';

CREATE FUNCTION outbox.stats_reset_at() RETURNS timestamptz LANGUAGE c VOLATILE PARALLEL SAFE AS 'MODULE_PATHNAME', 'outbox_stats_reset_at';
COMMENT ON FUNCTION outbox.stats_reset_at() IS 'when outbox.reset_stats() was called last in this database; NULL: not since the server started';

CREATE FUNCTION outbox.reset_stats() RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_reset_stats';
COMMENT ON FUNCTION outbox.reset_stats() IS
'sets this database''s counters, latencies and throughput to zero. It does not affect outbox.status() or outbox.error_counts()';

CREATE VIEW outbox.stat_relays AS
SELECT c.relay, c.pid, s.state, c.published, c.bytes, c.failed, c.dead_letters, c.settles, c.batches, c.connects, c.last_published,
       coalesce(outbox.stats_reset_at(), pg_catalog.pg_postmaster_start_time()) AS stats_reset,
       outbox.scheduled_events(c.relay, NULL) AS scheduled
FROM outbox.relay_counters() c
LEFT JOIN outbox.status() s ON s.database = pg_catalog.current_database() AND s.relay = c.relay;
COMMENT ON VIEW outbox.stat_relays IS 'counters for each relay of this database';
COMMENT ON COLUMN outbox.stat_relays.relay IS 'the relay''s number: 0 to 7 in the server, 8 to 15 outside it';
COMMENT ON COLUMN outbox.stat_relays.pid IS 'the worker''s process id; null if it is not running';
COMMENT ON COLUMN outbox.stat_relays.state IS 'as in outbox.status()';
COMMENT ON COLUMN outbox.stat_relays.published IS 'events acknowledged';
COMMENT ON COLUMN outbox.stat_relays.bytes IS 'payload bytes published';
COMMENT ON COLUMN outbox.stat_relays.failed IS 'attempts that failed';
COMMENT ON COLUMN outbox.stat_relays.dead_letters IS 'events that became dead letters';
COMMENT ON COLUMN outbox.stat_relays.settles IS 'transactions that recorded outcomes';
COMMENT ON COLUMN outbox.stat_relays.batches IS 'atomic batches';
COMMENT ON COLUMN outbox.stat_relays.connects IS 'connections opened to NATS';
COMMENT ON COLUMN outbox.stat_relays.last_published IS 'when the last event was published';
COMMENT ON COLUMN outbox.stat_relays.stats_reset IS 'when counting began';
COMMENT ON COLUMN outbox.stat_relays.scheduled IS
'of the events that the relay has read, those whose aggregate waits for a not_before';

CREATE VIEW outbox.stat_streams AS
SELECT g.name AS stream, g.published, g.bytes, g.failed, g.dead_letters, g.last_published,
       coalesce(outbox.stats_reset_at(), pg_catalog.pg_postmaster_start_time()) AS stats_reset
FROM outbox.group_counters('s') g;
COMMENT ON VIEW outbox.stat_streams IS 'counters for each stream. Events that outside relays published are not counted';
CALL outbox.copy_comments('outbox.stat_relays', 'outbox.stat_streams');
COMMENT ON COLUMN outbox.stat_streams.stream IS 'the JetStream stream';

CREATE VIEW outbox.stat_aggregate_types AS
SELECT g.name AS aggregate_type, g.published, g.bytes, g.failed, g.dead_letters, g.last_published,
       coalesce(outbox.stats_reset_at(), pg_catalog.pg_postmaster_start_time()) AS stats_reset
FROM outbox.group_counters('t') g;
COMMENT ON VIEW outbox.stat_aggregate_types IS
'counters for each aggregate type. The first 126 types get a row each, and the rest share the row "(others)". Names are cut to 127 bytes';
CALL outbox.copy_comments('outbox.stat_relays', 'outbox.stat_aggregate_types');
COMMENT ON COLUMN outbox.stat_aggregate_types.aggregate_type IS 'the aggregate type, or "(others)"';

CREATE VIEW outbox.stat_errors AS
SELECT c.class, c.source, c.code, c.count, c.last_at, c.last_error,
       coalesce(outbox.stats_reset_at(), pg_catalog.pg_postmaster_start_time()) AS stats_reset
FROM outbox.code_counters() c;
COMMENT ON VIEW outbox.stat_errors IS
'failed attempts since stats_reset, by class, source and code. The class duplicate counts events that the stream dropped the first time they were sent';
COMMENT ON COLUMN outbox.stat_errors.class IS 'the class of the error; see docs/delivery.md';
COMMENT ON COLUMN outbox.stat_errors.source IS
'who reported the error: JetStream, NATS server, NATS client or outbox relay';
COMMENT ON COLUMN outbox.stat_errors.code IS 'the error code of JetStream, or 0 if the error has none';
COMMENT ON COLUMN outbox.stat_errors.count IS 'how often the error occurred';
COMMENT ON COLUMN outbox.stat_errors.last_at IS 'when it last occurred';
COMMENT ON COLUMN outbox.stat_errors.last_error IS 'the source, code and text of the last failure';
COMMENT ON COLUMN outbox.stat_errors.stats_reset IS 'when counting began';

CREATE VIEW outbox.latency AS SELECT * FROM outbox.latency_figures();
COMMENT ON VIEW outbox.latency IS
'the time that each stage of publishing has taken since the last reset. The stage "commit to ack" is measured on a sample of the events. Percentiles are accurate to 12.5 %';
COMMENT ON COLUMN outbox.latency.stage IS
'enqueue to commit (from a transaction''s first enqueue), commit to ack, or ack to settle (until the acknowledgement '
'is recorded)';
COMMENT ON COLUMN outbox.latency.samples IS 'the number of measurements';
COMMENT ON COLUMN outbox.latency.mean_ms IS 'the mean, in milliseconds';
COMMENT ON COLUMN outbox.latency.p50_ms IS 'the median, in milliseconds';
COMMENT ON COLUMN outbox.latency.p95_ms IS 'the 95th percentile, in milliseconds';
COMMENT ON COLUMN outbox.latency.p99_ms IS 'the 99th percentile, in milliseconds';
COMMENT ON COLUMN outbox.latency.max_ms IS 'the maximum, in milliseconds';

CREATE VIEW outbox.throughput AS SELECT * FROM outbox.minute_counts();
COMMENT ON VIEW outbox.throughput IS 'one row for each minute of the last six hours. The last row is for the current minute';
COMMENT ON COLUMN outbox.throughput.minute IS 'the start of the minute';
COMMENT ON COLUMN outbox.throughput.enqueued IS 'events committed, without those of prepared transactions';
COMMENT ON COLUMN outbox.throughput.published IS 'events acknowledged';
COMMENT ON COLUMN outbox.throughput.failed IS 'attempts that failed';

INSERT INTO outbox.privileges SELECT 'monitor', 'EXECUTE',
    unnest('{status, relay_counters, group_counters, code_counters, latency_figures, latency_buckets,
             minute_counts, stats_reset_at}'::name[]);
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{stat_relays, stat_streams, stat_aggregate_types, stat_errors, latency, throughput}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'reset_stats');
