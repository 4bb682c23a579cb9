-- --------------------------------------------------- the health of relays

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

INSERT INTO outbox.privileges VALUES ('owner', 'ALL', 'relay_findings');
