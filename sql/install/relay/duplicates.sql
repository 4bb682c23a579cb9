-- ------------------------------------------------------------ duplicates

CREATE FUNCTION outbox.duplicate_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'events_deduplicated', format('%s events were not stored, the last one at %s: %s', c.count, c.last_at, c.last_error), NULL::text
        FROM outbox.code_counters() c WHERE c.class = 'duplicate' AND c.last_at > clock_timestamp() - interval '24 hours';
END $$;
COMMENT ON FUNCTION outbox.duplicate_findings() IS 'events that the stream dropped as duplicates at their first sending, for outbox.health()';
CALL outbox.declare_reason('events_deduplicated', 'warning', found_by => 'outbox.duplicate_findings',
    section => 'Event id used before', meaning => 'the stream recently dropped a new event as a duplicate',
    remedy => 'If a handler has enqueued the same events again after a restore or a failover, nothing is missing, '
              'and new ids would repeat their effects. Otherwise give each event its own event_id, and enqueue the '
              'missing events again. They then arrive after later ones. '
              'To end this warning, run SELECT outbox.reset_stats();');
