-- ---------------------------------------------------- the health of queues

CREATE OR REPLACE FUNCTION outbox.lag_limit() RETURNS interval
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT f.lag_limit FROM outbox.source_filler f ORDER BY f.reported_at DESC LIMIT 1), '5 min')
$$;
COMMENT ON FUNCTION outbox.lag_limit IS 'outbox.lag_warning as the sidecar has last reported it, or 5 minutes';

-- @from monitor/health.sql remedy_text
-- @from consume/missed.sql late_start_findings
-- @from consume/partitions.sql partition_findings
-- @from queue/health.sql capped queue_failure_findings taken_messages queue_handler_findings queue_room_findings
-- @from queue/health.sql queue_findings
-- @from queue/rebuild.sql rebuild_findings

-- A sidecar that fails is followed by another one within a minute.
CREATE OR REPLACE FUNCTION outbox.source_filler_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT f.reason, format('queue %s/%s %s', s.stream, s.durable, f.detail), f.remedy
        FROM outbox.subscription s
        LEFT JOIN outbox.source_filler r ON r.subscription = s.id
        LEFT JOIN outbox.source_fillers w ON w.subscription = s.id AND NOT s.paused,
        LATERAL (VALUES
            (s.paused, 'subscription_paused', 'is paused',
             format('If this database is a copy, first give its sidecar its own NATS server or account, or it takes '
                    'the original''s messages. To resume the queue, run SELECT outbox.resume_subscription(%L, %L);',
                    s.stream, s.durable)),
            (NOT s.paused AND (clock_timestamp() - r.reported_at <= '1 min') IS NOT TRUE,
             'queue_not_filled', format('has not been filled %s', coalesce('since ' || r.reported_at, 'yet')), NULL),
            (w.state <> 'active' AND w.last_error ^@ 'waits for its NATS consumer', 'consumer_in_use', w.last_error,
             format('If it has run before a restore or a move, wait: this ends once the consumer has been idle for '
                    'its ack_wait. A new one never takes the consumer by itself. '
                    'A copy of a database needs its own NATS server or account. If nobody else needs the consumer, '
                    'run SELECT outbox.take_over_consumer(%L, %L); its present reader can then miss messages. '
                    'Only a new service may take another name, because that handles the whole stream again.',
                    s.stream, s.durable)),
            (w.state <> 'active' AND (w.last_error ^@ 'waits for its NATS consumer') IS NOT TRUE,
             'subscription_stopped', format('is %s (since %s)%s', w.state, w.since, ': ' || w.last_error),
             CASE WHEN w.last_error ^@ 'could not reach the queue'
                  THEN 'Correct what the error names in this database. The sidecar keeps trying.' END),
            (w.last_error ~ 'Violation for Publish', 'subscription_denied', 'is denied: ' || w.last_error, NULL)
        ) f (applies, reason, detail, remedy)
        WHERE f.applies;
END $$;
COMMENT ON FUNCTION outbox.source_filler_findings IS 'queues that are not filled, for outbox.health()';

-- The column "waiting" would count all messages of a queue.
CREATE OR REPLACE FUNCTION outbox.source_backlog_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_late',
               format('queue %s/%s is %s behind; messages waiting: at least %s%s', s.stream, s.durable,
                      date_trunc('second', s.lag), greatest(coalesce(s.pending + s.held, 0) + stored.count, 1),
                      '; the oldest in the database is event ' || stored.oldest), NULL
        FROM outbox.subscriptions s JOIN outbox.subscription t USING (stream, durable), LATERAL (
            SELECT count(*), (array_agg(m.event_id ORDER BY m.taken_at))[1] AS oldest FROM (
                SELECT m.event_id, m.taken_at FROM outbox.queued_ahead m WHERE m.subscription = t.id
                ORDER BY m.taken_at LIMIT 1000) m
        ) stored
        WHERE s.lag > outbox.lag_limit();
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('queue %s/%s %s between sequences %s and %s; first noticed at %s, last at %s',
                      s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages'
                           WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                           ELSE format('has missed at least %s messages', l.missed) END,
                      l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               format('Have their publisher repair the stream, or replay them into this stream (see "A consumer needs '
                      'old events again" in docs/replay.md). Replayed events arrive after newer ones, and overwrite '
                      'them unless the handler checks versions. Replay nothing from before a partial rewind. When the '
                      'events are handled, end this alarm with '
                      'SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription
        WHERE (l.first_sequence, l.missed, l.doubts) <> (0, 0, 1);
    RETURN QUERY SELECT * FROM outbox.late_start_findings();
END $$;
COMMENT ON FUNCTION outbox.source_backlog_findings IS
'queues that are late or have missed messages, for outbox.health()';

CREATE OR REPLACE FUNCTION outbox.source_queue_findings()
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.queue) THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT r.verdict, f.reason, f.detail, outbox.remedy_text(
                   replace(coalesce(f.remedy, r.remedy), 'As a superuser', 'As the owner of the kit'), r.section)
        FROM (SELECT * FROM outbox.source_filler_findings()
              UNION ALL SELECT * FROM outbox.queue_findings()
              UNION ALL SELECT * FROM outbox.rebuild_findings()
              UNION ALL SELECT * FROM outbox.partition_findings()
              UNION ALL SELECT * FROM outbox.source_backlog_findings()) f
        JOIN (VALUES
            ('queue_not_filled', 'critical', 'Queue is not filled',
             'Start a sidecar. If one runs, look into its log for an error, and check that it has no subscription of '
             'its own with the same name. If this database is a copy, first detach it and give its sidecar its '
             'own NATS account, or the copy may take the original''s messages.'),
            ('subscription_stopped', 'critical', 'Consumer not connected',
             'Check that the sidecar reaches NATS, that the stream exists, and that its NATS user may create '
             'consumers on it. The sidecar keeps trying.'),
            ('consumer_in_use', 'critical', 'Consumer in use', NULL),
            ('queue_unattended', 'critical', 'Queue is not handled',
             'Start the handlers of this queue, and look for errors in their logs. If this database is a copy, detach '
             'it first, or they repeat the original''s work.'),
            ('subscription_blocked', 'critical', 'Too many messages fail', NULL),
            ('messages_missed', 'critical', 'Messages missed', NULL),
            ('rebuild_failed', 'critical', 'Queue is rebuilt', NULL),
            ('queue_rebuilding', 'warning', 'Queue is rebuilt',
             'Keep the handlers of this queue running. The warning ends by itself.'),
            ('messages_in_doubt', 'warning', 'Messages missed', NULL),
            ('messages_parked', 'warning', 'Message parked', NULL),
            ('queue_full', 'warning', 'Queue is full', NULL),
            ('subscription_denied', 'warning', 'Consumer not connected',
             'Permit the sidecar''s NATS user to publish to that subject.'),
            ('subscription_failing', 'warning', 'Handler fails',
             'Repair the handler, which gets the message again. '
             'Its role sees the whole error in outbox.subscriptions.'),
            ('subscription_late', 'warning', 'Subscription is late',
             'Look for another reason in this list. If there is none, start more handlers, or make them faster.'),
            ('subscription_paused', 'warning', 'Paused', NULL)
        ) r (reason, verdict, section, remedy) ON r.reason = f.reason
        ORDER BY 1, 2, 3;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    RETURN QUERY VALUES ('critical', 'tables_locked', 'a table of the queues is locked, so no message is handled',
        outbox.standby_warning()
        || 'Find the session in pg_locks, and end its transaction. See docs/failures.md, "Tables locked".');
END $$;
COMMENT ON FUNCTION outbox.source_queue_findings IS 'the rows of outbox.health() for queues';
