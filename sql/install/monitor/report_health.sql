-- ---------------------------------------------------- the report on health

-- A statement begins with a key word and ends with a semicolon, both outside of quotes. Statements with no words
-- between them form one command. The comment mark after a command is left out, because prose follows it.
CREATE FUNCTION outbox.html_remedy(remedy text) RETURNS text
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT string_agg(coalesce('<pre>' || outbox.html_text(rtrim(t.part[1])) || '</pre>', outbox.html_text(t.part[2])),
                      '' ORDER BY t.i)
    FROM regexp_matches(remedy, $re$
             ( (?: (?:SELECT|CALL|ALTER|DROP|SET|COMMIT|ROLLBACK) \s (?: '[^']*' | "[^"]*" | [^'";] )* ; \s? )+ )
             (?: --\s )?
           | ( "[^"]*" | \w+\s? | . )$re$, 'gx') WITH ORDINALITY t (part, i);
END;
COMMENT ON FUNCTION outbox.html_remedy IS 'a remedy of outbox.health(), with its SQL set apart as commands';

-- A finding names an event by its id in the detail, or by a number in a command. The same event can fail in several
-- queues, so the detail must also begin with the consumer.
CREATE FUNCTION outbox.html_causes(caller oid, reason text, detail text, remedy text) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH named (label, number, aggregate, event_id, error) AS (
        SELECT 'Position', d.position, d.aggregate_type || ' ' || d.aggregate_id, d.event_id,
               outbox.html_error(d.last_error)
        FROM outbox.dead_letters d
        WHERE reason IN ('aggregates_blocked', 'dead_letters')
          AND (strpos(detail, d.event_id::text) > 0 OR strpos(remedy, 'position = ' || d.position || ';') > 0)
        UNION ALL
        SELECT m.label, m.number, (m.message).aggregate_type || ' ' || (m.message).aggregate_id, (m.message).event_id,
               outbox.html_failure(caller, s.run_as, m.last_error)
        FROM outbox.subscription s, LATERAL (
            SELECT 'Message', q.id, q.message, q.last_error FROM outbox.queued_message q
            WHERE q.subscription = s.id AND q.failed_at IS NOT NULL
              AND (strpos(detail, q.event_id::text) > 0 OR strpos(remedy, ', ' || q.id || ');') > 0)
            UNION ALL
            SELECT 'Message', p.id, p.message, p.last_error FROM outbox.parked_message p
            WHERE p.subscription = s.id AND p.attempts <> 0
              AND (strpos(detail, (p.message).event_id::text) > 0 OR strpos(remedy, ', ' || p.id || ');') > 0)
            UNION ALL
            SELECT 'Sequence', f.stream_sequence, NULL, f.last_error FROM outbox.subscription_failure f
            WHERE f.subscription = s.id AND detail LIKE '% at sequence ' || f.stream_sequence
        ) m (label, number, message, last_error)
        WHERE reason IN ('subscription_failing', 'messages_parked')
          AND split_part(detail, ' ', 2) = s.stream || '/' || s.durable
    )
    SELECT string_agg(format('<div class="cause">%s%s</div>',
                             concat_ws(' &middot; ', n.label || ' ' || n.number, outbox.html_name(n.aggregate),
                                       'event ' || n.event_id), n.error), '' ORDER BY n.number)
    FROM named n;
END;
COMMENT ON FUNCTION outbox.html_causes IS 'the failed events that a finding names, each with its ids and its error';

CREATE FUNCTION outbox.html_verdict(caller oid) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT format('<section id="health" class="verdict %s"><h2><span class="mark" aria-hidden="true"></span>%s</h2>'
                  '%s%s</section>', min(h.verdict),
        CASE WHEN min(h.verdict) = 'ok' THEN 'Events flow'
             WHEN min(h.verdict) = 'warning' THEN 'Needs attention'
             WHEN bool_or(h.reason = 'stream_lost_events') THEN 'Events may be lost'
             ELSE 'Events are stuck' END,
        coalesce('<ul>' || string_agg(format(
                     '<li class="%1$s"><h3>%2$s <b class="pill %1$s">%1$s</b></h3><p>%3$s</p>%4$s'
                     '<div class="remedy">%5$s</div></li>',
                     h.verdict, outbox.html_text(replace(h.reason, '_', ' ')), outbox.html_text(h.detail),
                     outbox.html_causes(caller, h.reason, h.detail, h.remedy), outbox.html_remedy(h.remedy)),
                     '' ORDER BY h.i) FILTER (WHERE h.reason IS NOT NULL) || '</ul>',
                 '<p>No problem was found.</p>'),
        (SELECT '<p>This sidecar''s report leaves out the source''s queues, and does not count the events '
                'that it has yet to fetch. For both, run <code>outbox-top</code> on the source.</p>'
         FROM outbox.bridge_status))
    FROM outbox.health() WITH ORDINALITY h (verdict, reason, detail, remedy, i);
END;
COMMENT ON FUNCTION outbox.html_verdict IS 'outbox.health() as the page''s first section: verdict, reasons and advice';
