-- -------------------------------------------- the health of subscriptions

-- A message that is no event of an aggregate is grouped by its subject, and a bare event holds up all aggregates.
CREATE FUNCTION outbox.parked_aggregates(subscription integer) RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('; %s waits for event %s',
                             CASE WHEN p.order_key = -1 THEN 'every aggregate'
                                  ELSE coalesce('aggregate ' || (p.message).aggregate_type || ' '
                                                || (p.message).aggregate_id, 'subject ' || (p.message).subject) END,
                             (p.message).event_id), '' ORDER BY p.id)
    FROM (SELECT min(h.id) FROM outbox.parked_message h WHERE h.subscription = $1 AND h.holds AND NOT h.waits
          GROUP BY h.order_key ORDER BY 1 LIMIT 5) first (id)
    JOIN outbox.parked_message p USING (id)
$$;
COMMENT ON FUNCTION outbox.parked_aggregates IS
'part of outbox.health(): names up to five aggregates that a subscription has parked, each with its first event';

CREATE FUNCTION outbox.subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    waits CONSTANT text := 'waits for its NATS consumer';
    -- A sidecar's queues are those of its source, which reports them.
    has_own_queues boolean := EXISTS (SELECT FROM outbox.queue);
BEGIN
    IF EXISTS (SELECT FROM outbox.subscription) THEN
        RETURN QUERY
            SELECT CASE WHEN s.state = 'paused' THEN 'subscription_paused'
                        WHEN s.state <> 'not connected' OR starts_with(s.last_error, waits) IS NOT TRUE
                        THEN 'subscription_stopped'
                        -- A spare has the same subscriptions as the active sidecar, and must pass its check.
                        WHEN s.last_error ~ 'by another database' AND EXISTS (SELECT FROM outbox.bridge_source)
                        THEN 'subscription_standby'
                        ELSE 'consumer_in_use' END,
                   format('subscription %s/%s is %s%s%s', s.stream, s.durable, s.state, ' (since ' || s.since || ')',
                          -- The view would show a handler's whole error to this function's owner.
                          (SELECT ': ' || w.last_error FROM outbox.subscription_states() w
                           JOIN outbox.subscription t USING (id)
                           WHERE t.stream = s.stream AND t.durable = s.durable)),
                   CASE s.state WHEN 'paused' THEN format('SELECT outbox.resume_subscription(%L, %L);', s.stream, s.durable)
                       WHEN 'frozen' THEN format('Find out what has stopped process %s, such as a signal or a debugger, and let it continue.', s.pid)
                       WHEN 'not connected' THEN CASE WHEN s.last_error ~ '^could not connect|Violation for Subscription'
                           THEN outbox.stream_remedy(s.state, s.last_error)
                           -- A sidecar gets the declared remedy of subscription_standby.
                           WHEN s.last_error ~ 'by another database' AND EXISTS (SELECT FROM outbox.bridge_source)
                           THEN NULL
                           WHEN starts_with(s.last_error, waits)
                           THEN format('If it has run before a restore or a move, wait: this ends once the consumer '
                                       'has been idle for its ack_wait. A new one never takes the consumer by itself. '
                                       'A copy of a database needs its own NATS server or account. If '
                                       'nobody else needs the consumer, run SELECT outbox.take_over_consumer(%L, %L); '
                                       'its present reader can then miss messages. Only a new service may take '
                                       'another name, because that handles the whole stream again.',
                                       s.stream, s.durable)
                           WHEN s.last_error ~ '^no subject' THEN 'Correct the subject filter of the subscription.'
                           WHEN s.last_error ~ 'another reader|Consumer Deleted|consumer was deleted'
                           THEN 'The subscription connects again by itself. If this recurs, somebody else may be '
                                'using its consumer, such as a restored copy of this server. Stop or disarm that copy.'
                           ELSE 'Check that NATS is reachable, that the stream exists and most of its servers run, '
                                'and that the NATS user may create consumers on it. The subscription keeps trying.'
                           END END
            FROM outbox.subscriptions s WHERE s.state <> 'active'
                AND (s.state = 'paused'
                     OR s.run_as IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin OR s.handler IS NULL))
                AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            SELECT 'subscription_stopped',
                   format('subscription %s/%s cannot start again: role "%s" was renamed or dropped, or can''t log in',
                          s.stream, s.durable, s.run_as),
                   format('As a superuser, replace ROLE by a login role in SELECT outbox.alter_subscription(%L, %L, '
                          'run_as => ''ROLE'');', coalesce(s.route, s.stream), s.durable)
            FROM outbox.subscription s
            WHERE NOT s.paused AND s.handler IS NOT NULL
              AND s.run_as NOT IN (SELECT r.rolname FROM pg_roles r WHERE r.rolcanlogin)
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
              AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            -- The column "waiting" would count all messages of a queue.
            SELECT 'subscription_late',
                   format('subscription %s/%s is %s behind; messages waiting: at least %s%s', s.stream, s.durable,
                          date_trunc('second', s.lag), greatest(coalesce(s.pending + s.held, 0) + stored.count, 1),
                          '; the oldest in the database is event ' || coalesce(stored.oldest, (
                              SELECT (m.message).event_id FROM outbox.parked_message m
                              WHERE m.subscription = t.id AND m.waits ORDER BY m.taken_at LIMIT 1))),
                   NULL
            FROM outbox.subscriptions s JOIN outbox.subscription t USING (stream, durable), LATERAL (
                SELECT count(*), (array_agg(m.event_id ORDER BY m.taken_at))[1] AS oldest FROM (
                    SELECT NULL::uuid AS event_id, m.taken_at FROM outbox.parked_message m
                    WHERE m.subscription = t.id AND m.waits
                    UNION ALL
                    (SELECT m.event_id, m.taken_at FROM outbox.queued_ahead m WHERE m.subscription = t.id
                     ORDER BY m.taken_at LIMIT 1000)) m
            ) stored
            WHERE s.lag > outbox.lag_limit() AND (s.handler IS NOT NULL OR has_own_queues)
            UNION ALL
            SELECT 'subscription_failing', format('subscription %s/%s has messages waiting for another attempt: %s; last error: %s', s.stream, s.durable, count(*),
                       (array_agg(outbox.shown_failure(NULL, f.error_code, s.run_as, s.handler, f.stream_sequence)
                                  || coalesce(' (event ' || f.event_id || coalesce(' of aggregate ' || f.aggregate, '')
                                              || ')', '')
                                  ORDER BY f.failed_at DESC))[1]), NULL
            -- Of a message that waits in the worker's memory, the database has only the sequence.
            FROM (SELECT m.subscription, m.error_code, m.stream_sequence, m.failed_at, NULL::uuid AS event_id,
                         NULL AS aggregate
                  FROM outbox.subscription_failure m
                  UNION ALL
                  SELECT m.subscription, m.error_code, (m.message).stream_sequence, m.parked_at, (m.message).event_id,
                         (m.message).aggregate_type || ' ' || (m.message).aggregate_id
                  FROM outbox.parked_message m WHERE m.due_at > '-infinity' AND m.waits) f
            JOIN outbox.subscription s ON s.id = f.subscription GROUP BY s.stream, s.durable
            UNION ALL
            SELECT 'messages_parked',
                   format('subscription %s/%s has parked messages: %s%s', s.stream, s.durable, count(*),
                          outbox.parked_aggregates(s.id)),
                   format(CASE WHEN max(p.attempts) = 0
                          THEN 'They only waited behind another message. Run SELECT outbox.retry_parked(%1$L, %2$L);'
                          ELSE 'List them with SELECT id, event_id, last_error FROM outbox.parked_messages '
                          'WHERE (stream, durable) = (%1$L, %2$L); repair the handler, and run '
                          'SELECT outbox.retry_parked(%1$L, %2$L); to give up the oldest failed one instead, run '
                          'SELECT outbox.discard_parked(%1$L, %2$L, %3$s); SELECT outbox.retry_parked(%1$L, %2$L);' END,
                          s.stream, s.durable, min(p.id) FILTER (WHERE p.attempts <> 0))
                   || ' -- A message that was parked under the policy skip is handled after later ones of its aggregate.'
            FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
            WHERE NOT p.waits GROUP BY s.id;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.subscription_findings() IS 'subscriptions that don''t work, for outbox.health()';
CALL outbox.declare_reason('subscription_stopped', 'critical', found_by => 'outbox.subscription_findings',
    also_found_by => 'outbox.partition_findings',
    section => 'Consumer not connected', meaning => 'a subscription has no worker, role or connection, or it hangs',
    remedy => 'If the subscription does not recover, see the server log, and check that one of max_worker_processes '
              'is free.');
CALL outbox.declare_reason('consumer_in_use', 'critical', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a subscription waits for a NATS consumer that may be somebody else''s',
    remedy => 'Take the consumer over if nobody else needs it. A new service can choose another name.');
CALL outbox.declare_reason('subscription_standby', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Consumer in use', meaning => 'a sidecar''s subscription waits while another database has its consumer',
    remedy => 'No action is needed if that is another sidecar of this source. Otherwise stop the consumer''s other '
              'user. Only a new service may take another name, because that handles the whole stream again.');
CALL outbox.declare_reason('subscription_denied', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Consumer not connected', meaning => 'NATS denies a subscription a permission',
    remedy => 'Permit the NATS user to publish to that subject. The warning ends when the next message is '
              'acknowledged.');
CALL outbox.declare_reason('subscription_paused', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Paused', meaning => 'a subscription is paused',
    remedy => 'Resume the subscription.');
CALL outbox.declare_reason('subscription_failing', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Handler fails', meaning => 'a handler fails, and is retried',
    remedy => 'Repair the handler, which is called again automatically. Its role sees the whole error in '
              'outbox.subscriptions.');
CALL outbox.declare_reason('subscription_late', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Subscription is late', meaning => 'a message is unhandled after outbox.lag_warning',
    remedy => 'Look for another reason in this list. If there is none, check that the consumer is not paused in '
              'NATS, and make the handler faster.');
CALL outbox.declare_reason('messages_parked', 'warning', found_by => 'outbox.subscription_findings',
    section => 'Message parked', meaning => 'a subscription has parked messages',
    remedy => 'Repair the handler and retry the messages, or discard them.');

-- At the limit of outbox.consumer_next(), failed messages stay in the worker's memory, in the place of new ones.
CREATE FUNCTION outbox.blocked_subscription_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'subscription_blocked',
               format('subscription %s/%s has more than 1000 failed messages, which hold up all aggregates; '
                      'messages waiting in the stream: %s', s.stream, s.durable, w.pending),
               CASE WHEN s.poison_policy = 'block'
                    THEN format('Repair the handler. To let other aggregates go on until then, unless the errors are '
                                'temporary ones such as deadlocks, as role %I run '
                                'SELECT outbox.alter_subscription(%L, %L, poison_policy => ''park'');',
                                s.run_as, coalesce(s.route, s.stream), s.durable) END
        FROM outbox.subscription s JOIN outbox.subscription_states() w USING (id)
        WHERE w.state = 'active' AND w.pending > 0
          AND EXISTS (SELECT FROM outbox.subscription_failure f WHERE f.subscription = s.id)
          AND EXISTS (SELECT FROM outbox.parked_message p
                      WHERE p.subscription = s.id AND p.due_at IS NOT NULL OFFSET 999);
END $$;
COMMENT ON FUNCTION outbox.blocked_subscription_findings() IS
'subscriptions that have no room for more failed messages, for outbox.health()';
CALL outbox.declare_reason('subscription_blocked', 'critical', found_by => 'outbox.blocked_subscription_findings',
    section => 'Too many messages fail', meaning => 'so many messages fail that a subscription takes no new ones',
    remedy => 'Repair the handler, or what it depends on. Its role sees the whole error in outbox.subscriptions.');
