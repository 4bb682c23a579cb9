-- ---------------------------------------------------------------- health
-- health_reasons says what each reason means; the functions below find those that are true now. This part comes late,
-- because it looks at what all others have made.

CREATE VIEW outbox.health_reasons AS
SELECT r.reason, r.verdict, r.meaning, r.remedy, r.section
FROM (VALUES
    ('library_not_preloaded', 'critical', 'Library not preloaded', 'events are kept, but not published',
     'Add "outbox" to shared_preload_libraries and restart the server.'),
    ('wrong_version', 'critical', 'Wrong version', 'the library and the extension have different versions',
     'Run ALTER EXTENSION outbox UPDATE, and restart the server if it still has the old library loaded.'),
    ('invalid_setting', 'critical', 'Invalid setting', 'an outbox.* setting is invalid, so some work waits',
     'Correct or remove the line, and reload the configuration. The server log says what is wrong with the value.'),
    ('standby', 'warning', 'Standby', 'this server publishes nothing', 'Connect to the primary.'),
    ('tables_locked', 'critical', 'Tables locked', 'a table of the extension is locked, so some checks could not run',
     'Find the holder with pg_locks and pg_blocking_pids(), and end its transaction.'),
    ('not_armed', 'warning', 'Not armed', 'this database is a copy, or was disarmed', 'When the original database has stopped publishing, call outbox.arm().'),
    ('launcher_missing', 'critical', 'Launcher not running', 'the launcher does not run or hangs, so no worker starts',
     'If the launcher does not return within seconds, see the server log.'),
    ('relay_missing', 'critical', 'No background worker free', 'this database has no relay',
     'If no relay starts within seconds, see the server log, and check that one of max_worker_processes is free.'),
    ('relays_off', 'warning', 'Relays off', 'outbox.workers is 0, and no outside relay claims events',
     'Start the outside relay, or set outbox.workers to 1 and reload.'),
    ('relays_missing', 'warning', 'No background worker free', 'fewer relays run than outbox.workers asks for',
     'See the server log. Each relay needs one of max_worker_processes.'),
    ('waits_for_worker', 'warning', 'No background worker free', 'a process waits for a background worker',
     'Raise max_worker_processes and restart the server; docs/workers.md says how many are needed.'),
    ('relay_starting', 'warning', 'Relay starts or hangs', 'a relay is starting', 'Wait. If this lasts, the relay is reading a large backlog.'),
    ('relay_frozen', 'critical', 'Relay starts or hangs', 'a relay hangs, and its lease has expired',
     'Another relay takes over. If the process remains, see what it waits for in pg_stat_activity, or end it with pg_terminate_backend().'),
    ('relay_waits_for_lock', 'critical', 'Tables locked', 'a relay waits for a table lock',
     'End the transaction that holds the lock, or end its process with pg_terminate_backend().'),
    ('worker_waits_for_lock', 'warning', 'Tables locked', 'retention, a replay or a subscription waits for a lock',
     'End the transaction that holds the lock, or end its process with pg_terminate_backend().'),
    ('not_connected', 'critical', 'NATS unreachable', 'a relay has no connection to NATS',
     'Check that NATS runs at outbox.nats_url and accepts the login. The relay keeps trying.'),
    ('stream_trouble', 'critical', 'Stream unavailable', 'a stream cannot be used',
     'Check that the stream outbox.stream exists, takes the subjects and has room, and that the user may publish to it.'),
    ('stream_lost_events', 'critical', 'Stream lost events', 'a stream was recreated, has reverted, or is gone and out of use',
     'SELECT * FROM outbox.verify(repair => true);'),
    ('circuit_open', 'critical', 'No acknowledgements', 'NATS acknowledges nothing',
     'Check that JetStream has free storage and a leader, and that the account is within its limits.'),
    ('storage_nearly_full', 'warning', 'Storage nearly full', 'an account or a stream has used 80 % of its storage',
     'Give the account''s streams a max_age or max_bytes, remove messages, or raise the limit.'),
    ('backlog_late', 'warning', 'Events are late', 'an event has waited longer than outbox.lag_warning',
     'Look for another reason in this list. If there is none, the relay is slower than the producers: see docs/performance.md.'),
    ('paused', 'warning', 'Paused', 'outbox.pause() is in effect', 'SELECT outbox.resume();'),
    ('aggregates_blocked', 'critical', 'Aggregate blocked', 'aggregates wait for a failed event',
     'See outbox.blocked_aggregates. Repair the cause and call outbox.redrive(), or give the event up with outbox.discard().'),
    ('events_retried', 'warning', 'Events are retried', 'failed events wait for another attempt',
     'See outbox.blocked_aggregates. If the error lasts, check the stream or the permission that it names.'),
    ('events_unacknowledged', 'warning', 'Events without acknowledgement', 'relays have skipped events without an acknowledgement',
     'No action is needed: a relay sends these events. They may arrive after later events of their aggregates.'),
    ('sequence_altered', 'critical', 'Sequence altered', 'the sequence outbox.position was altered, so enqueueing may fail',
     'ALTER SEQUENCE outbox.position INCREMENT 1 CACHE 1 NO CYCLE;'),
    ('dead_letters', 'warning', 'Dead letter', 'events have become dead letters',
     'See outbox.dead_letters. Send them again with outbox.redrive(), or give them up with outbox.discard().'),
    ('events_deduplicated', 'warning', 'Event id used before', 'the stream recently dropped a new event as a duplicate',
     'Give each event its own event_id, and enqueue the missing events again. outbox.reset_stats() ends this warning.'),
    ('max_pending_reached', 'critical', 'Too many pending events', 'enqueueing fails because outbox.max_pending is reached',
     'Repair what holds up publishing, or raise outbox.max_pending.'),
    ('enqueue_refused', 'critical', 'Log with triggers', 'enqueueing fails because the log has triggers or row-level security',
     'Remove the triggers and row-level security from the log.'),
    ('citus_not_atomic', 'critical', 'Citus', 'a crash can lose the events of distributed writes',
     'As a superuser on the coordinator, call outbox.use_citus().'),
    ('transaction_open', 'warning', 'Long transaction', 'a transaction with events has been open for longer than outbox.lag_warning',
     'End that transaction. Others that enqueue for the same aggregates wait for it.'),
    ('snapshot_held', 'warning', 'Long transaction', 'a snapshot is older than 12 times outbox.lag_warning',
     'End the transaction that holds the snapshot.'),
    ('retention_held_up', 'warning', 'Old events stay', 'old events cannot be removed',
     'See outbox.ranges(). End the sessions that use the range, or resolve its dead letters and blocked aggregates.'),
    ('clock_jumped', 'warning', 'Clock jumped', 'the system''s clock was set within the last hour',
     'Check the system''s clock and its time source. The warning ends when the clock is set back, or after an hour.'),
    ('archive_failing', 'warning', 'Range not archived', 'old events cannot be archived',
     'Repair the archive that outbox.archive_directory or outbox.archive_url names. The cleaner tries again by itself; to try now, call outbox.purge().'),
    ('replay_stopped', 'warning', 'Replay stopped', 'a replay has stopped, or has no worker',
     'See the server log, and check that one of max_worker_processes is free. outbox.replay_cancel() ends the replay.'),
    ('capture_broken', 'critical', 'Captured table changed', 'a capture creates no events, or wrong ones', 'See outbox.lint().'),
    ('guard_broken', 'warning', 'Captured table changed', 'a guard no longer checks its table', 'See outbox.lint().'),
    ('adoption_disabled', 'critical', 'Adoption disabled', 'an adopted table''s rows are not forwarded', 'ALTER TABLE ... ENABLE TRIGGER outbox_adopted;'),
    ('subscription_stopped', 'critical', 'Consumer not connected', 'a subscription has no worker or no connection, or it hangs',
     'If the subscription does not recover, see the server log, and check that one of max_worker_processes is free.'),
    ('subscription_denied', 'warning', 'Consumer not connected', 'NATS denies a subscription a permission',
     'Permit the NATS user to publish to that subject. The warning ends when the next message is acknowledged.'),
    ('subscription_paused', 'warning', 'Paused', 'a subscription is paused', 'SELECT outbox.resume_subscription(...);'),
    ('subscription_failing', 'warning', 'Handler fails', 'a handler fails, and is retried',
     'Repair the handler, which is called again automatically. Its role sees the whole error in outbox.subscriptions.'),
    ('subscription_late', 'warning', 'Subscription is late', 'a message is unhandled after outbox.lag_warning',
     'Look for another reason in this list. If there is none, check that the consumer is not paused in NATS, '
     'and make the handler faster.'),
    ('messages_missed', 'critical', 'Messages missed', 'a stream removed messages before a subscription handled them',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_in_doubt', 'warning', 'Messages missed', 'a subscription may have missed messages',
     'Replay the messages from their source, then call outbox.forget_missed().'),
    ('messages_parked', 'warning', 'Message parked', 'a subscription has parked messages',
     'See outbox.parked_messages. Retry them with outbox.retry_parked(), or remove them with outbox.discard_parked().'),
    ('source_unreachable', 'critical', 'Source unreachable', 'the bridge cannot read its source',
     'Check the source, its kit and the connection string in outbox.bridge_status. The bridge keeps trying.'),
    ('source_trimmed', 'critical', 'Source trimmed', 'the source removed events that this sidecar has not read',
     'Check that the stream has these events, then call outbox.forget_bridge_alarm().'),
    ('source_rewound', 'warning', 'Source rewound', 'published events may no longer exist on the source',
     'Compare the consumers'' data with the source, then call outbox.forget_bridge_alarm().'),
    ('source_late', 'warning', 'Source is late', 'reading or trimming the source is behind',
     'Look for another reason in this list, and for a long transaction on the source.')
) r(reason, verdict, section, meaning, remedy);
COMMENT ON VIEW outbox.health_reasons IS 'the reasons that outbox.health() can report';

-- In plpgsql, here and below: its plans are kept for the session, and planning takes longer than all the rest.
CREATE FUNCTION outbox.last_failure(states "char"[]) RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT f.last_error FROM unnest(states) v(state), LATERAL (
                SELECT d.last_error, d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state AND d.failed_at IS NOT NULL ORDER BY d.failed_at DESC LIMIT 1) f
            ORDER BY f.failed_at DESC LIMIT 1);
END $$;
COMMENT ON FUNCTION outbox.last_failure("char"[]) IS 'the last error of the events that were given up, and are in one of these states';

CREATE FUNCTION outbox.trouble(
    OUT dead_letters bigint, OUT blocked_aggregates bigint, OUT retried bigint, OUT last_error text, OUT oldest_block timestamptz)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    -- Each by the index delivery_state.
    SELECT (SELECT count(*) FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p')),
           (SELECT count(*) FROM (SELECT DISTINCT d.agg_hash FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p')) a),
           (SELECT count(*) FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r'),
           (SELECT min(f.failed_at) FROM (VALUES ('b'::"char"), ('p')) v(state), LATERAL (
                SELECT d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1) f)
    INTO dead_letters, blocked_aggregates, retried, oldest_block;
    IF dead_letters > 0 THEN
        last_error := outbox.last_failure('{f,b,p}');
    ELSIF retried > 0 THEN
        last_error := (SELECT d.last_error FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT 1);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.trouble() IS
'counts the dead letters, the aggregates that they block, and the events that wait for another attempt. It also returns the last error and the time of the oldest block. Unlike outbox.health(), it reads all such events';

CREATE FUNCTION outbox.lag_limit() RETURNS interval LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN current_setting('outbox.lag_warning') = '-1' THEN '5 min' ELSE current_setting('outbox.lag_warning') END;
END $$;
COMMENT ON FUNCTION outbox.lag_limit() IS 'how old something may be before outbox.health() speaks of it: outbox.lag_warning, or 5 minutes if that is off';

-- What each of these functions finds: a reason, what is so in particular, and a remedy if it is another than the reason's.
CREATE FUNCTION outbox.relay_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    workers integer := current_setting('outbox.workers')::integer;
    troubled text;
    named text[] := '{}';
    locked_out boolean := EXISTS (SELECT FROM outbox.lock_findings() f WHERE f.reason = 'relay_waits_for_lock');
BEGIN
    FOR troubled, reason, detail, remedy IN SELECT * FROM outbox.stream_findings() LOOP
        named := named || troubled;
        RETURN NEXT;
    END LOOP;
    RETURN QUERY
        SELECT CASE s.state WHEN 'not running' THEN CASE workers WHEN 0 THEN 'relays_off' ELSE 'relay_missing' END
                   WHEN 'starting' THEN 'relay_starting' WHEN 'lease expired' THEN 'relay_frozen' WHEN 'not connected' THEN 'not_connected'
                   WHEN 'stream unavailable' THEN 'stream_trouble' WHEN 'broker unavailable' THEN 'circuit_open'
                   WHEN 'not armed' THEN 'not_armed' WHEN 'version mismatch' THEN 'wrong_version' END,
               CASE s.state WHEN 'not running' THEN format('this database has %s; pending events: %s', coalesce('had no relay since ' || s.since, 'no relay'), coalesce(s.backlog, 0))
                   ELSE format('%s%s since %s%s', 'relay ' || s.relay || ' (process ' || s.pid || '): ', s.state, s.since, ': ' || s.last_error) END,
               outbox.stream_remedy(s.state, s.last_error)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state NOT IN ('active', 'paused', 'idle', 'waiting') AND NOT (s.state = 'lease expired' AND s.slots > 0)
            AND NOT (s.state = 'not running' AND locked_out)
            AND NOT (s.state IN ('not connected', 'stream unavailable', 'broker unavailable') AND s.stream = ANY (named))
        UNION ALL
        SELECT 'relay_frozen', format('relay %s (process %s, %s): its lease has expired, but no other relay can take over while its transaction is open', s.relay, s.pid, s.server),
               format('SELECT pg_terminate_backend(%s);', s.pid)
        FROM outbox.status() s WHERE s.database = current_database() AND s.state = 'lease expired' AND s.slots > 0
        UNION ALL
        SELECT 'relays_missing', format('only %s of %s relays are running', count(*), workers), NULL
        FROM outbox.status() s WHERE s.database = current_database() AND s.relay < 8 HAVING count(*) BETWEEN 1 AND workers - 1
        UNION ALL
        SELECT 'backlog_late', format('relay %s: an event has been waiting since %s', c.relay, c.late_since), NULL
        FROM outbox.relay_counters() c WHERE c.pid IS NOT NULL AND c.late_since IS NOT NULL;
    RETURN QUERY SELECT * FROM outbox.lock_findings();
END $$;
COMMENT ON FUNCTION outbox.relay_findings() IS 'what is wrong with this database''s relays, for outbox.health()';

-- Of more events than this it tells no number: counting them would cost more than the number is worth.
CREATE FUNCTION outbox.failure_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    most CONSTANT integer := 1000;
    n bigint;
    aggregates bigint;
BEGIN
    SELECT count(*), count(DISTINCT x.agg_hash) INTO n, aggregates
    FROM (SELECT d.agg_hash FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'aggregates_blocked', format('aggregates blocked by a failed event: %s; the oldest block began at %s', concat(CASE WHEN n = most THEN 'at least ' END, aggregates), min(f.failed_at)), NULL::text
            FROM (VALUES ('b'::"char"), ('p')) v(state), LATERAL (
                SELECT d.failed_at FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = v.state ORDER BY d.failed_at LIMIT 1) f;
    END IF;
    SELECT count(*) INTO n FROM (SELECT FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'events_retried', format('events waiting for another attempt: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n),
                                            (SELECT x.last_error FROM (SELECT * FROM outbox.delivery d WHERE d.state <> 'd' AND d.state = 'r' LIMIT most) x
                                             ORDER BY x.next_attempt_at DESC LIMIT 1)), NULL::text;
    END IF;
    SELECT count(*) INTO n FROM (SELECT FROM outbox.delivery d WHERE d.state <> 'd' AND d.state IN ('f', 'b', 'p') LIMIT most) x;
    IF n > 0 THEN
        RETURN QUERY
            SELECT 'dead_letters', format('dead letters: %s; last error: %s', concat(CASE WHEN n = most THEN 'at least ' END, n), outbox.last_failure('{f,b,p}')), NULL::text;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.failure_findings() IS 'events that have failed, for outbox.health(): up to 1,000 of each kind are counted';

CREATE FUNCTION outbox.event_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    most integer := current_setting('outbox.max_pending')::integer;
    overdue timestamptz := outbox.steady_time() - 1.5 * nullif(current_setting('outbox.retention'), '-1')::interval - interval '10 min';
BEGIN
    -- Of each only what there is costs more than a look.
    RETURN QUERY
        SELECT 'paused', format('publishing of %s was paused at %s by %s%s',
                      coalesce(nullif(concat_ws(' and ', 'aggregate type "' || p.aggregate_type || '"', 'subject "' || p.subject || '"'), ''), 'all events'),
                      p.paused_at, p.paused_by, ': ' || p.reason),
               format('SELECT outbox.resume(%s);', concat_ws(', ', 'aggregate_type => ' || quote_literal(p.aggregate_type), 'subject => ' || quote_literal(p.subject)))
        FROM (SELECT * FROM outbox.pauses LIMIT 100) p;
    IF most > 0 THEN
        RETURN QUERY
            SELECT 'max_pending_reached', format('%s events are pending, and outbox.max_pending is %s', sum(s.backlog), most), NULL::text
            FROM outbox.status() s WHERE s.database = current_database() HAVING sum(s.backlog) >= most;
    END IF;
    IF EXISTS (SELECT FROM outbox.ring WHERE NOT closed_at <@ (SELECT outbox.stamps_since(overdue))) THEN
        RETURN QUERY
            SELECT 'retention_held_up', format('the range that was closed at %s has not been removed: %s', r.closed_at,
                          coalesce(v.reason, t.trouble, 'nothing is seen to hold it up')),
                   CASE WHEN num_nonnulls(v.reason, t.trouble) = 0 THEN 'SELECT * FROM outbox.purge();' END
            FROM (SELECT * FROM outbox.ring WHERE closed_at IS NOT NULL ORDER BY generation LIMIT 1) r, outbox.retention_cutoffs() c,
                 outbox.range_survey(r.child, c.before, least(c.dead_before, c.before), 10000) v,
                 outbox.range_trouble(r.child) t(trouble)
            WHERE NOT r.closed_at <@ outbox.stamps_since(overdue);
    END IF;
    IF EXISTS (SELECT FROM outbox.archive_troubles) THEN
        RETURN QUERY
            SELECT 'archive_failing', format('archiving of range %s has been failing since %s (attempts: %s): %s', t.range, t.since, t.failures, t.error), NULL::text
            FROM outbox.archive_troubles t JOIN outbox.ring r ON r.generation = t.range;
    END IF;
    RETURN QUERY
        SELECT 'replay_stopped', format('replay %s is %s; it has reached position %s, and was last updated at %s%s', j.batch_id, j.state, j.position_reached,
                                        coalesce(j.updated_at, j.requested_at),
                                        ': ' || outbox.without_source_text(j.last_error)),
               CASE j.state WHEN 'stopped' THEN format('Repair the cause, then run SELECT outbox.replay_resume(%1$L); to abandon the replay instead, run SELECT outbox.replay_cancel(%1$L);', j.batch_id) END
        FROM outbox.replay_job j
        WHERE j.source <> 'verify' -- Its caller gets the error.
          AND (j.state = 'stopped' OR j.state IN ('queued', 'running') AND (j.last_error IS NOT NULL OR greatest(j.requested_at, j.updated_at) < clock_timestamp() - interval '1 min'));
END $$;
COMMENT ON FUNCTION outbox.event_findings() IS 'what holds up events, for outbox.health()';

CREATE FUNCTION outbox.rule_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY SELECT 'enqueue_refused', l.object || ': ' || l.problem, l.remedy FROM outbox.lint_log() l;
    IF EXISTS (SELECT FROM outbox.rule_triggers) OR EXISTS (SELECT FROM outbox.rules) THEN
        RETURN QUERY
            SELECT CASE WHEN l.problem ~ '^triggers of guard|, which guard ' THEN 'guard_broken' ELSE 'capture_broken' END, l.object || ': ' || l.problem, l.remedy
            FROM outbox.lint_rules() l WHERE l.severity = 'error';
    END IF;
    RETURN QUERY
        SELECT 'adoption_disabled', format('the trigger of table %s is disabled, so its rows are not forwarded', a."table"),
               format('Run ALTER TABLE %s ENABLE TRIGGER outbox_adopted. To forward the missed rows, call outbox.unadopt(), then outbox.adopt() with those rows as backlog.', a."table")
        FROM outbox.adoptions a WHERE NOT a.enabled;
    IF EXISTS (SELECT FROM outbox.subscription) THEN
        RETURN QUERY
            SELECT CASE s.state WHEN 'paused' THEN 'subscription_paused' ELSE 'subscription_stopped' END,
                   format('subscription %s/%s is %s%s%s', s.stream, s.durable, s.state, ' (since ' || s.since || ')',
                          -- The view would show a handler's whole error to this function's owner.
                          (SELECT ': ' || w.last_error FROM outbox.subscription_states() w
                           JOIN outbox.subscription t USING (id)
                           WHERE t.stream = s.stream AND t.durable = s.durable)),
                   CASE s.state WHEN 'paused' THEN format('SELECT outbox.resume_subscription(%L, %L);', s.stream, s.durable)
                       WHEN 'frozen' THEN format('Find out what has stopped process %s, such as a signal or a debugger, and let it continue.', s.pid)
                       WHEN 'not connected' THEN CASE WHEN s.last_error ~ '^could not connect|Violation for Subscription'
                           THEN outbox.stream_remedy(s.state, s.last_error)
                           ELSE 'Check that NATS is reachable, that the stream exists, and that the NATS user may '
                                'create consumers on it. The subscription keeps trying.' END END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
            UNION ALL
            SELECT 'subscription_stopped', format('subscription %s/%s (process %s) is in one transaction since %s%s', s.stream, s.durable, s.pid, a.xact_start,
                                                  ', and waits for process ' || nullif(array_to_string(pg_blocking_pids(s.pid), ', '), '')),
                   'End the transaction that its handler waits for, or see in pg_stat_activity what the handler does.'
            FROM outbox.subscriptions s, LATERAL pg_stat_get_activity(coalesce(s.pid, 0)) a
            WHERE a.xact_start < clock_timestamp() - CASE a.wait_event_type WHEN 'Lock' THEN least(outbox.lag_limit(), '10 s') ELSE outbox.lag_limit() END
            UNION ALL
            SELECT 'subscription_denied', format('subscription %s/%s: %s', s.stream, s.durable, w.last_error), NULL
            FROM outbox.subscription s JOIN outbox.subscription_states() w USING (id)
            WHERE w.pid IS NOT NULL AND w.last_error ~ 'Violation for Publish'
            UNION ALL
            SELECT 'subscription_late',
                   format('subscription %s/%s is %s behind; messages waiting: at least %s', s.stream, s.durable,
                          date_trunc('second', s.lag), greatest(s.waiting, 1)), NULL
            FROM outbox.subscriptions s WHERE s.lag > outbox.lag_limit()
            UNION ALL
            SELECT 'subscription_failing', format('subscription %s/%s has messages waiting for another attempt: %s; last error: %s', s.stream, s.durable, count(*),
                       (array_agg(outbox.shown_failure(NULL, f.error_code, s.run_as, s.handler, f.stream_sequence)
                                  ORDER BY f.failed_at DESC))[1]), NULL
            FROM (SELECT m.subscription, m.error_code, m.stream_sequence, m.failed_at FROM outbox.subscription_failure m
                  UNION ALL
                  SELECT m.subscription, m.error_code, (m.message).stream_sequence, m.parked_at
                  FROM outbox.parked_message m WHERE m.due_at IS NOT NULL AND m.waits AND m.attempts > 0) f
            JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked', format('subscription %s/%s has parked messages: %s', s.stream, s.durable, count(*)), NULL
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
            WHERE NOT p.waits GROUP BY s.stream, s.durable;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.rule_findings() IS 'captures, guards, adoptions and subscriptions that don''t work, for outbox.health()';

-- Transactions that are open for long, prepared ones included.
CREATE FUNCTION outbox.transaction_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
DECLARE
    moment timestamptz := clock_timestamp();
    lag interval := outbox.lag_limit();
BEGIN
    -- pg_locks stops the lock manager for a moment: only when there is something to see.
    IF NOT EXISTS (SELECT FROM pg_stat_get_activity(NULL) a WHERE a.xact_start < moment - lag)
        AND NOT EXISTS (SELECT FROM pg_prepared_xact() p WHERE p.prepared < moment - lag) THEN
        RETURN;
    END IF;
    RETURN QUERY
        WITH writer AS (
            SELECT l.pid, l.virtualtransaction FROM pg_locks l
            JOIN pg_class c ON c.oid = l.relation AND c.relnamespace = 'outbox'::regnamespace AND c.relname ~ '^log_[0-7]$'
            WHERE l.locktype = 'relation' AND l.granted AND l.mode = 'RowExclusiveLock' AND l.database = (SELECT d.oid FROM pg_database d WHERE d.datname = current_database())
        ), open AS (
            SELECT format('the transaction of process %s (%s, %s)', a.pid, a.usename, a.application_name) AS who, a.xact_start AS since, coalesce(a.backend_xmin, a.backend_xid) IS NOT NULL AS holds,
                   format('End the transaction in its session, or run SELECT pg_terminate_backend(%s);', a.pid) AS remedy,
                   EXISTS (SELECT FROM writer w WHERE w.pid = a.pid) AS writes
            FROM pg_stat_activity a
            WHERE a.datname = current_database() AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() AND a.xact_start < moment - lag
            UNION ALL
            SELECT format('the prepared transaction "%s" of %s', p.gid, p.owner), p.prepared, true, format('Run COMMIT PREPARED %L; or ROLLBACK PREPARED %1$L;', p.gid),
                   EXISTS (SELECT FROM writer w JOIN pg_locks x ON x.virtualtransaction = w.virtualtransaction AND x.pid IS NULL AND x.locktype = 'transactionid'
                           WHERE w.pid IS NULL AND x.transactionid = p.transaction)
            FROM pg_prepared_xacts p WHERE p.database = current_database() AND p.prepared < moment - lag
        )
        SELECT 'transaction_open', format('%s has uncommitted events, and has been in progress since %s', o.who, o.since),
               'Other transactions that enqueue for the same aggregates have to wait. ' || o.remedy
        FROM open o WHERE o.writes
        UNION ALL
        SELECT 'snapshot_held', format('%s holds a snapshot or a transaction id, and has been in progress since %s', o.who, o.since), o.remedy
        FROM open o WHERE o.holds AND o.since < moment - 12 * lag;
END $$;
COMMENT ON FUNCTION outbox.transaction_findings() IS 'transactions that are open for longer than outbox.lag_limit(), for outbox.health()';

-- A statement stays one that can be run.
CREATE FUNCTION outbox.remedy_text(remedy text, section text) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN $1 ~ ' See docs/failures[.]md, "[^"]*"[.]$' THEN $1
                ELSE $1 || CASE WHEN $1 ~ ';$' THEN ' --' ELSE '' END || format(' See docs/failures.md, "%s".', $2) END;
END;
COMMENT ON FUNCTION outbox.remedy_text(text, text) IS 'a remedy of outbox.health() with its section of docs/failures.md';

-- Waits for no lock for longer than a second.
CREATE FUNCTION outbox.health(OUT verdict text, OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    library text := outbox.library_version();
    installed text := (SELECT e.extversion FROM pg_extension e WHERE e.extname = 'outbox');
    alone text := CASE WHEN EXISTS (SELECT FROM outbox.status() s WHERE s.state = 'library not preloaded') THEN 'library_not_preloaded'
                      WHEN pg_is_in_recovery() THEN 'standby' END;
BEGIN
    -- A transaction otherwise keeps its first view of the other sessions.
    PERFORM pg_stat_clear_snapshot();
    IF alone = 'standby' THEN
        RETURN QUERY
            SELECT r.verdict, r.reason, f.detail, outbox.remedy_text(r.remedy, r.section)
            FROM outbox.setting_findings() f JOIN outbox.health_reasons r ON r.reason = f.reason ORDER BY f.detail;
    END IF;
    IF alone IS NOT NULL THEN
        RETURN QUERY SELECT r.verdict, r.reason, r.meaning, outbox.remedy_text(r.remedy, r.section) FROM outbox.health_reasons r WHERE r.reason = alone;
        RETURN;
    END IF;
    -- The sort reads all before it gives any: none is left behind by an error.
    RETURN QUERY
        SELECT r.verdict, r.reason, coalesce(f.detail, r.meaning), outbox.remedy_text(coalesce(f.remedy, r.remedy), r.section)
        FROM (SELECT 'wrong_version', format('the extension has version %s, but the loaded library has version %s', installed, library), NULL WHERE library <> installed
              UNION ALL SELECT * FROM outbox.relay_findings()
              UNION ALL SELECT * FROM outbox.worker_findings()
              UNION ALL SELECT * FROM outbox.setting_findings()
              UNION ALL SELECT * FROM outbox.event_findings()
              UNION ALL SELECT * FROM outbox.dump_findings()
              UNION ALL SELECT * FROM outbox.clock_findings()
              UNION ALL SELECT * FROM outbox.failure_findings()
              UNION ALL SELECT * FROM outbox.duplicate_findings()
              UNION ALL SELECT * FROM outbox.storage_findings()
              UNION ALL SELECT * FROM outbox.stream_loss_findings()
              UNION ALL SELECT * FROM outbox.audit_findings()
              UNION ALL SELECT * FROM outbox.loss_findings()
              UNION ALL SELECT * FROM outbox.partition_findings()
              UNION ALL SELECT * FROM outbox.citus_findings()
              UNION ALL SELECT * FROM outbox.rule_findings()
              UNION ALL SELECT * FROM outbox.bridge_findings()
              UNION ALL SELECT * FROM outbox.transaction_findings()) f(reason, detail, remedy)
        JOIN outbox.health_reasons r ON r.reason = f.reason
        ORDER BY r.verdict, r.reason, f.detail;
    IF NOT FOUND THEN
        RETURN QUERY SELECT 'ok', NULL::text, NULL::text, NULL::text;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    RETURN QUERY
        SELECT r.verdict, r.reason, coalesce(f.detail, r.meaning), outbox.remedy_text(coalesce(f.remedy, r.remedy), r.section)
        FROM (SELECT 'tables_locked', NULL, NULL UNION ALL SELECT * FROM outbox.relay_findings()) f(reason, detail, remedy)
        JOIN outbox.health_reasons r ON r.reason = f.reason
        ORDER BY r.verdict, r.reason, f.detail;
END $$;
COMMENT ON FUNCTION outbox.health() IS
'reports whether this database''s events flow. It returns one row with the verdict ok, or one row with a remedy for each problem, worst first.
The verdict critical means that events are stuck or lost, and warning means that something needs attention. outbox.health_reasons lists all reasons';

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'health'), ('monitor', 'EXECUTE', 'trouble'), ('monitor', 'SELECT', 'health_reasons');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{last_failure, lag_limit, remedy_text, event_findings, failure_findings, relay_findings, rule_findings, transaction_findings}'::name[]);
