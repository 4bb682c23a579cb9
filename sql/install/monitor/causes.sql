-- -------------------------------------------------- causes and consequences
-- The remedy of a consequence is useless or harmful while its cause lasts, so the remedy of the cause comes first.

-- Each list has a cause before the consequences of that cause.
CREATE FUNCTION outbox.causes_of(reason text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    no_commits CONSTANT text[] := '{standby_absent}';
    no_workers CONSTANT text[] := '{wrong_version, not_armed, invalid_setting}';
    no_relay CONSTANT text[] := '{relay_waits_for_lock, relay_failed, relay_missing, relay_frozen, relays_off}';
    no_stream CONSTANT text[] := '{not_connected, stream_trouble, sidecar_denied, circuit_open}';
    no_publishing CONSTANT text[] := no_workers || no_commits || no_relay || no_stream || '{source_unreachable}';
BEGIN
    RETURN CASE
        WHEN reason IN ('transaction_open', 'snapshot_held', 'tables_locked', 'relay_waits_for_lock',
                        'worker_waits_for_lock', 'relay_frozen')
            THEN no_commits
        WHEN reason IN ('relay_missing', 'relays_missing')
            THEN no_workers || '{launcher_missing, relay_waits_for_lock}'
        WHEN reason = 'waits_for_worker'
            THEN '{launcher_missing}'
        WHEN reason = 'events_retried'
            THEN no_workers || no_stream
        WHEN reason IN ('backlog_late', 'source_late')
            THEN no_publishing || '{events_retried, too_many_waiting, aggregates_blocked}'
        WHEN reason IN ('max_pending_reached', 'too_many_waiting')
            THEN no_publishing || '{aggregates_blocked, paused, events_retried}'
        WHEN reason = 'replay_stopped'
            THEN no_workers
        WHEN reason = 'source_unreachable'
            THEN '{wrong_version}'
        WHEN reason = 'retention_held_up'
            THEN no_workers || no_commits || '{archive_failing}'
        WHEN reason = 'subscription_stopped'
            THEN no_workers || no_commits
        WHEN reason = 'subscription_late'
            THEN no_workers || no_commits || '{subscription_paused, subscription_stopped, consumer_in_use}'
                 || '{subscription_blocked, queue_unattended, subscription_failing, subscription_denied}'
                 || '{rebuild_failed, queue_rebuilding}'
        WHEN reason = 'queue_full'
            THEN '{subscription_stopped, queue_unattended, subscription_failing}'
    END;
END $$;
COMMENT ON FUNCTION outbox.causes_of(text) IS 'the reasons of outbox.health() from which a reason can follow';

-- "findings" is an array of objects with a reason, a detail and a remedy.
CREATE FUNCTION outbox.judge_findings(findings jsonb)
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        WITH judged AS (
            SELECT j.*, outbox.causes_of(j.reason) AS causes,
                   substring(j.detail FROM '^(?:subscription|queue) ([^ ]*[^ :])') AS subscription,
                   -- The detail of invalid_setting ends with the work that it stops, in these words.
                   CASE WHEN j.reason = 'retention_held_up' THEN 'removal'
                        WHEN j.reason = 'replay_stopped' THEN 'replays'
                        WHEN starts_with(j.reason, 'subscription_') THEN 'subscriptions'
                        ELSE 'publishing' END AS work
            FROM jsonb_to_recordset(findings) f (reason text, detail text, remedy text),
                 outbox.judge_finding(f.reason, f.detail, f.remedy) j
        )
        SELECT j.verdict, j.reason, j.detail, coalesce(cause.remedy, j.remedy)
        FROM judged j
        LEFT JOIN LATERAL (
            SELECT format(CASE WHEN j.reason = 'max_pending_reached'
                                   THEN 'Raise outbox.max_pending, or resolve %s. %s'
                               WHEN j.reason = 'too_many_waiting'
                                   THEN 'Raise outbox.max_waiting_aggregates, or resolve %s. %s'
                               -- Their own remedies end a session, which may be one that waits for the standby.
                               WHEN j.causes = '{standby_absent}'
                                   THEN 'Resolve %s first, and then ask again. %s'
                               ELSE 'Resolve %s first. %s If this finding remains: %s' END,
                          c.reason, c.remedy, j.remedy) AS remedy
            FROM judged c
            WHERE c.reason = ANY (j.causes) AND (c.subscription IS NULL OR c.subscription = j.subscription)
              AND (c.reason <> 'invalid_setting' OR split_part(c.detail, '; stopped: ', -1) ~ j.work)
            ORDER BY array_position(j.causes, c.reason), c.detail
            LIMIT 1
        ) cause ON true
        -- A blocked aggregate must not hide an outage from whoever reads only the first finding.
        ORDER BY j.verdict, j.reason = 'aggregates_blocked', j.reason, j.detail;
END $$;
COMMENT ON FUNCTION outbox.judge_findings(jsonb) IS
'part of outbox.health(): completes and sorts the findings, and gives each consequence the remedy of its cause';
