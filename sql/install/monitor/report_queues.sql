-- ------------------------------------- the report on subscriptions and queues
-- These functions run as a superuser, who gets every error's text from the views. An error can quote data, so only
-- html_failure() may put one on the page.

-- A sidecar has no row in outbox.queue, and cannot count what the queues of its source have stored.
CREATE FUNCTION outbox.html_unhandled_tile() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_tile('To handle', outbox.html_number(sum(s.waiting)),
        concat_ws(', ', CASE WHEN bool_or(s.lag IS NULL) THEN 'or more'
                             WHEN max(s.lag) = '0' THEN 'messages'
                             ELSE 'oldest ' || outbox.html_duration(extract(epoch FROM max(s.lag))) END,
                  (SELECT outbox.html_number(count(*)) || ' more parked' FROM outbox.parked_messages
                   HAVING count(*) > 0)),
        CASE WHEN max(s.lag) > outbox.lag_limit() THEN 'warning' END)
    FROM outbox.subscriptions s WHERE s.handler IS NOT NULL OR EXISTS (SELECT FROM outbox.queue)
    HAVING count(*) > 0;
END;
COMMENT ON FUNCTION outbox.html_unhandled_tile() IS
'the messages that wait for subscriptions and queues; null if there are neither';

CREATE FUNCTION outbox.html_queue_tile() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT outbox.html_tile('Failed in queues', outbox.html_number(f.count + p.count),
                            format('%s failing, %s parked', outbox.html_number(f.count), outbox.html_number(p.count)),
                            CASE WHEN f.count + p.count > 0 THEN 'warning' END)
    FROM (SELECT count(*) FROM outbox.queued_failing) f, (SELECT count(*) FROM outbox.queued_parked) p
    WHERE EXISTS (SELECT FROM outbox.queue);
END;
COMMENT ON FUNCTION outbox.html_queue_tile() IS 'the failing and parked messages of all queues; null without a queue';

-- On a sidecar, a subscription without a handler fills a queue of the source. Its counts are unknown here, not zero.
CREATE FUNCTION outbox.html_subscriptions() RETURNS text LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH failing AS (
        SELECT s.stream, s.durable, count(m.subscription)
        FROM outbox.queue q JOIN outbox.subscription s ON s.durable = q.name AND s.handler IS NULL
        LEFT JOIN outbox.queued_failing m ON m.subscription = s.id GROUP BY 1, 2
    ), parked AS (
        SELECT m.stream, m.durable, count(*) FROM outbox.parked_messages m GROUP BY 1, 2
    ), listed AS (
        SELECT s.stream, s.durable, s.state, s.lag, s.waiting, s.rate, f.count AS failing,
               CASE WHEN s.handler IS NOT NULL OR f.count IS NOT NULL THEN coalesce(p.count, 0) END AS parked
        FROM outbox.subscriptions s
        LEFT JOIN parked p USING (stream, durable)
        LEFT JOIN failing f USING (stream, durable)
    )
    SELECT CASE WHEN EXISTS (SELECT FROM outbox.bridge_status)
                THEN '<p class="note">The queues are in the source. A queue has a row here while this sidecar fills '
                     'it, and that row counts only the messages that are not stored there yet.</p>'
                ELSE '' END || outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(s.stream), outbox.html_name(s.durable), outbox.html_state(s.state),
                          CASE WHEN s.lag IS NULL THEN 'unknown' WHEN s.lag = '0' THEN 'none'
                               ELSE outbox.html_duration(extract(epoch FROM s.lag)) END,
                          outbox.html_number(s.waiting), outbox.html_number(s.rate),
                          outbox.html_number(s.parked), outbox.html_number(s.failing)],
                    ARRAY[NULL, NULL, NULL, extract(epoch FROM s.lag), s.waiting, s.rate,
                          s.parked, s.failing]::text[]), '' ORDER BY s.lag DESC, s.stream, s.durable)
         FROM listed s),
        'This database has no subscriptions.')
    FROM (SELECT '{Stream,Consumer,State,#Lag,#Waiting,#Handled per second,#Parked,#Failing in queue}'::text[] AS l) x;
END;
COMMENT ON FUNCTION outbox.html_subscriptions() IS
'each subscription''s state, lag, rate and parked messages, and the failing ones of a queue';

-- The rule is that of shown_failure(). It must hold for the caller, and also for the session's role: a SECURITY DEFINER
-- function around the report is the caller, and whoever may run that was given a report, not its owner's right to data.
CREATE FUNCTION outbox.html_failure(caller oid, run_as name, error text) RETURNS text
LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT CASE WHEN bool_and(has_table_privilege(asking.oid, 'outbox.parked_messages', 'SELECT')
                              OR coalesce(pg_has_role(asking.oid, handlers.oid, 'USAGE'), false))
                THEN outbox.html_error(error)
                ELSE '<i>only for role ' || outbox.html_text(run_as) || ' and readers</i>' END
    FROM pg_roles asking LEFT JOIN pg_roles handlers ON handlers.rolname = run_as
    WHERE asking.oid = caller OR asking.rolname = coalesce(nullif(current_setting('role'), 'none'), session_user);
END;
COMMENT ON FUNCTION outbox.html_failure IS 'a handler''s error if the caller may read it, or else who may';

-- Each state of each subscription has a limit of its own, so that none hides another. The latest failures come first,
-- because health() names the latest. Messages that are only parked behind one are left out.
CREATE FUNCTION outbox.html_messages(caller oid) RETURNS text
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    WITH ranked AS (
        SELECT m.id, row_number() OVER (PARTITION BY m.subscription, m.last_error IS NULL
                                        ORDER BY m.failed_at DESC, m.id) <= 50 AS is_listed
        FROM outbox.queued_message m WHERE NOT m.parked AND m.failed_at IS NOT NULL
        UNION ALL
        SELECT p.id, row_number() OVER (PARTITION BY p.stream, p.durable ORDER BY p.id) <= 50
        FROM outbox.parked_messages p WHERE p.attempts > 0 OR p.error_code = '38000'
    ), listed AS (
        SELECT f.id, f.stream, f.durable, f.event_id, f.aggregate_type, f.aggregate_id, f.event_type, f.attempts,
               CASE WHEN f.error_code IS NULL THEN 'waiting' ELSE 'failing' END AS state, f.next_attempt_at,
               f.last_error
        FROM outbox.failing_messages f WHERE f.id = ANY (ARRAY(SELECT r.id FROM ranked r WHERE r.is_listed))
        UNION ALL
        SELECT p.id, p.stream, p.durable, p.event_id, p.aggregate_type, p.aggregate_id, p.event_type, p.attempts,
               'parked', NULL, p.last_error
        FROM outbox.parked_messages p WHERE p.id = ANY (ARRAY(SELECT r.id FROM ranked r WHERE r.is_listed)))
    SELECT '<h3>Failing, parked and snoozed messages</h3><p class="note">Up to 50 of each for a consumer, without '
        'those behind them. Failing ones are listed only for queues. '
        || (SELECT CASE WHEN count(*) > 0 THEN outbox.html_number(count(*)) || ' more not listed. ' ELSE '' END
            FROM ranked r WHERE NOT r.is_listed)
        || 'A snoozed message is shown as waiting. An error can quote data, so only the handler''s role and roles '
        'with <code>outbox.grant_reader()</code> get it here.</p>' || outbox.html_table(x.l,
        (SELECT string_agg(outbox.html_row(x.l,
                    ARRAY[outbox.html_name(m.stream || '/' || m.durable), outbox.html_name(m.aggregate_type),
                          outbox.html_name(m.aggregate_id), outbox.html_name(m.event_type), m.attempts::text,
                          '<span class="nowrap">' || m.state || '</span>', outbox.html_time(m.next_attempt_at),
                          '<code>' || m.event_id || '</code>', outbox.html_failure(caller, s.run_as, m.last_error)],
                    ARRAY[NULL, NULL, NULL, NULL, m.attempts, NULL, extract(epoch FROM m.next_attempt_at), NULL,
                          NULL]::text[]), '' ORDER BY m.state, m.id)
         FROM listed m JOIN outbox.subscription s USING (stream, durable)), NULL)
    FROM (SELECT '{Consumer,Aggregate type,Aggregate id,Event type,#Attempts,State,@Next attempt,Event id,
                   Error}'::text[] AS l) x;
END;
COMMENT ON FUNCTION outbox.html_messages IS 'messages that have failed or are snoozed; null if there are none';
