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
COMMENT ON COLUMN outbox.health_reasons.reason IS 'the reason''s name';
COMMENT ON COLUMN outbox.health_reasons.verdict IS 'critical if events are stuck or lost, otherwise warning';
COMMENT ON COLUMN outbox.health_reasons.meaning IS 'what the reason means';
COMMENT ON COLUMN outbox.health_reasons.remedy IS 'what to do';
COMMENT ON COLUMN outbox.health_reasons.section IS 'the section of docs/failures.md that explains it';

CREATE FUNCTION outbox.lag_limit() RETURNS interval LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN current_setting('outbox.lag_warning') = '-1' THEN '5 min' ELSE current_setting('outbox.lag_warning') END;
END $$;
COMMENT ON FUNCTION outbox.lag_limit() IS 'how old something may be before outbox.health() speaks of it: outbox.lag_warning, or 5 minutes if that is off';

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
CALL outbox.fix_settings('outbox.health');

INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'health'), ('monitor', 'SELECT', 'health_reasons');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL', unnest('{lag_limit, remedy_text, event_findings}'::name[]);
