-- ------------------------------------------ the health of sidecars and requests

-- With routes, only the aggregate types of that stream are sent. A partition's types also go to its other partitions.
CREATE OR REPLACE FUNCTION outbox.source_refill_calls(stream text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    routed text[];
    own text[];
BEGIN
    SELECT array_agg(r->>'aggregate_type'),
           array_agg(r->>'aggregate_type') FILTER (WHERE stream = ANY (outbox.routed_streams(r->>'stream')))
    INTO routed, own FROM outbox.source_saved('route') r;
    IF routed IS NULL THEN
        RETURN format('SELECT batch_id FROM outbox.replay(target_stream => %L);', stream);
    END IF;
    RETURN format('SELECT r.batch_id FROM (SELECT DISTINCT aggregate_type FROM outbox.events WHERE %s) e, '
                  'outbox.replay(aggregate_type => e.aggregate_type, dry_run => false) r;',
                  concat_ws(' OR ', 'aggregate_type = ANY (' || quote_literal(own) || ')',
                            (SELECT format('aggregate_type <> ALL (%L)', routed) FROM outbox.source_identity i
                             WHERE own IS NULL OR stream = ANY (i.streams))));
END $$;
COMMENT ON FUNCTION outbox.source_refill_calls IS 'the statement that replays the kept events of a stream into it';

-- A sidecar's remedy is passed on only if it can be followed from here. Any other may name a process or a table of the
-- sidecar's own server, and could do harm on this one.
CREATE OR REPLACE FUNCTION outbox.source_remedy(reason text, remedy text) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    link text := substring(remedy, ' See docs/failures[.]md, "[^"]*"[.]$');
BEGIN
    IF reason = ANY ('{aggregates_blocked, dead_letters, events_deduplicated, paused, replay_stopped, source_late,
                       source_rewound, not_connected, stream_trouble, circuit_open, storage_nearly_full}') THEN
        RETURN remedy;
    ELSIF reason = ANY ('{backlog_late, clock_jumped, invalid_setting, max_pending_reached, relay_starting, relays_off,
                          too_many_waiting, waits_for_worker}') THEN
        RETURN 'This concerns the sidecar''s machine and its --config. ' || remedy;
    END IF;
    RETURN concat(CASE reason
        WHEN 'events_retried' THEN
            'If the error lasts, check the stream or the permission that it names. If the stream is full, raise its '
            'limits. The events then follow by themselves.'
        WHEN 'sidecar_denied' THEN
            'Permit the NATS user to publish to the subjects of the events, or restart the sidecar with another login.'
        WHEN 'stream_lost_events' THEN (
            SELECT format('First prepare the readers, see docs/recovery.md: they get all kept events again, after '
                          'newer ones. Then run %s When outbox.replays shows all as done, end the alarm with %s --',
                          string_agg(outbox.source_refill_calls(l.stream), ' '),
                          string_agg(format('SELECT outbox.forget_loss(%L);', l.stream), ' '))
            FROM (SELECT DISTINCT stream FROM outbox.stream_loss) l)
        ELSE 'This concerns the sidecar''s own database. If that has an archive, subscriptions or events of its own, '
             'get the remedy there with outbox-sidecar --check. Otherwise resolve the other findings first, and then '
             'replace the sidecar by one with an empty directory.' END,
        link);
END $$;
COMMENT ON FUNCTION outbox.source_remedy IS 'the remedy for a finding of the sidecar, for whoever has only the source';

CREATE OR REPLACE FUNCTION outbox.source_sidecar_findings(finding jsonb, sidecar text, backlog text)
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT f.verdict, f.reason,
               format('the sidecar (%s) says: %s', sidecar, f.detail)
               || CASE f.rank WHEN 1 THEN '; ' || backlog ELSE '' END,
               outbox.source_remedy(f.reason, f.remedy)
        FROM ROWS FROM (jsonb_to_recordset(jsonb_build_array(finding) || coalesce(finding->'further', '[]'))
                        AS (verdict text, reason text, detail text, remedy text))
             WITH ORDINALITY f (verdict, reason, detail, remedy, rank);
END $$;
COMMENT ON FUNCTION outbox.source_sidecar_findings IS 'what the sidecar has last found, for outbox.health()';

-- A sidecar that works takes a request within two seconds.
CREATE OR REPLACE FUNCTION outbox.source_request_findings()
RETURNS TABLE (verdict text, reason text, detail text, remedy text)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'warning', 'request_waiting',
               format('requests that no sidecar has carried out: %s; the oldest is from %s', count(*),
                      min(q.requested_at)),
               'Start a sidecar, or resolve the other findings. To list the requests, run '
               'SELECT * FROM outbox.requests WHERE state = ''waiting''; -- See docs/failures.md, "Request waits".'
        FROM outbox.source_request q WHERE q.state = 'waiting'
        HAVING min(q.requested_at) < clock_timestamp() - interval '5 s';
END $$;
COMMENT ON FUNCTION outbox.source_request_findings IS 'requests that wait for a sidecar, for outbox.health()';
