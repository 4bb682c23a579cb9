-- ------------------------------------------------- changing a subscription

CREATE FUNCTION outbox.carry_inbox(former text, name text) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO outbox.inbox (consumer, event_id, accepted_at)
    SELECT $2, i.event_id, i.accepted_at FROM outbox.inbox i WHERE i.consumer = $1 ORDER BY i.event_id
    ON CONFLICT DO NOTHING;
    -- Only an operator may shorten the retention of an inbox, which may be another consumer's.
    INSERT INTO outbox.inbox_consumer (consumer, retention, stream_age, retry_cap, replay_range)
    SELECT $2, c.retention, c.stream_age, c.retry_cap, c.replay_range FROM outbox.inbox_consumer c
    WHERE c.consumer = $1 AND c.retention > outbox.inbox_default_retention()
    ON CONFLICT DO NOTHING;
$$;
COMMENT ON FUNCTION outbox.carry_inbox IS
'part of outbox.alter_subscription(): copies the events of one name in the inbox to another';

CREATE FUNCTION outbox.check_policies(poison_policy text, inbox text) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF poison_policy NOT IN ('skip', 'park', 'block') THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a poison policy', poison_policy),
            HINT = 'The policies are skip, park and block.';
    END IF;
    IF inbox <> '' THEN
        PERFORM outbox.check_inbox_arguments(inbox, false);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_policies IS 'part of outbox.alter_subscription(): checks its own options';

-- Only what is given is checked, so a role or a function that has gone keeps no other option from being changed.
CREATE FUNCTION outbox.alter_subscription_for(
    caller oid, stream text, durable text, handler regproc, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, poison_policy text, inbox text,
    skip_markers boolean)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    was outbox.subscription;
    altered outbox.subscription;
    carried text;
    has_started boolean;
BEGIN
    PERFORM outbox.refuse_queue(durable, inbox);
    PERFORM outbox.check_subscription(stream, durable, nullif(subject, ''), max_attempts, ack_wait, batch_size);
    PERFORM outbox.check_policies(poison_policy, inbox);
    PERFORM outbox.check_handler_role(caller, run_as) WHERE run_as IS NOT NULL;
    -- The lock waits for the workers' transactions. They take no more messages until this one ends.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.own_subscriptions(caller, stream, durable);
    -- The position changes with the inbox. So this fails if the snapshot is too old to copy all of the inbox.
    PERFORM FROM outbox.subscription_position p WHERE p.subscription = ANY (own) AND inbox IS NOT NULL FOR UPDATE;
    PERFORM outbox.discard_messages(own, p.id, true) FROM outbox.parked_message p
    WHERE skip_markers AND p.subscription = ANY (own) AND (p.message).headers ->> 'Nats-Marker-Reason' <> '';
    FOR was IN SELECT * FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id LOOP
        PERFORM outbox.checked_handler(p, run_as) FROM to_regprocedure(was.handler || '(outbox.message)') p
        WHERE p IS NOT NULL AND handler IS NULL AND run_as IS NOT NULL;
        has_started := EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = was.id);
        UPDATE outbox.subscription s SET
            revision = s.revision + 1,
            handler = CASE WHEN handler IS NULL THEN s.handler
                           ELSE outbox.checked_handler(handler, coalesce(run_as, s.run_as)) END,
            subject = coalesce(outbox.partition_filter(subject, s.route, s.stream), subject, s.subject),
            from_time = CASE WHEN from_now IS NULL OR from_now AND has_started THEN s.from_time
                             WHEN from_now THEN coalesce(s.from_time, statement_timestamp()) END,
            ordered = coalesce(ordered, s.ordered), max_attempts = coalesce(max_attempts, s.max_attempts),
            ack_wait = coalesce(ack_wait, s.ack_wait), batch_size = coalesce(batch_size, s.batch_size),
            run_as = coalesce(run_as, s.run_as), poison_policy = coalesce(poison_policy, s.poison_policy),
            inbox = nullif(coalesce(inbox, s.inbox), ''), skip_markers = coalesce(skip_markers, s.skip_markers)
        WHERE s.id = was.id RETURNING s.* INTO altered;
        -- Messages that another filter no longer lets through are not missed.
        UPDATE outbox.subscription_position p SET open = '{}'
        WHERE p.subscription = was.id AND altered.subject <> was.subject;
        IF outbox.inbox_of(was) <> outbox.inbox_of(altered) AND outbox.inbox_of(was) IS DISTINCT FROM carried THEN
            carried := outbox.inbox_of(was);
            PERFORM outbox.carry_inbox(carried, outbox.inbox_of(altered));
        END IF;
        IF has_started AND from_now <> (was.from_time IS NOT NULL) THEN
            RAISE WARNING USING MESSAGE = format('from_now does not move subscription %s/%s', was.stream, durable),
                DETAIL = 'The subscription has already started, and keeps its position.',
                HINT = CASE WHEN from_now
                    THEN 'Let it go on. To give up the messages that wait in the stream, unsubscribe, and subscribe '
                         'with another name and from_now.'
                    ELSE 'To get earlier events, have their publisher replay them, because a rewind would repeat all '
                         'effects. See docs/replay.md, "A consumer needs old events again".' END;
        END IF;
    END LOOP;
    IF inbox <> '' AND EXISTS (SELECT FROM outbox.inbox i WHERE i.consumer = carried COLLATE "C") THEN
        RAISE NOTICE 'the entries of inbox "%" were copied to "%"', carried, inbox
            USING DETAIL = 'The subscription still skips the events that it has handled, also in a replay.',
            HINT = 'To handle them again, keep the default inbox and call outbox.rewind_subscription().';
    END IF;
    -- The default policy is no reason for a warning.
    PERFORM outbox.check_order(altered)
    WHERE poison_policy IS NOT NULL OR ordered IS NOT NULL AND altered.poison_policy = 'block';
    PERFORM outbox.check_filter(
        CASE WHEN altered.route IS NULL THEN subject ELSE replace(subject, '{partition}', '*') END) WHERE subject <> '';
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.alter_subscription_for IS
'what outbox.alter_subscription() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.alter_subscription(
    stream text, durable text, handler regproc DEFAULT NULL, subject text DEFAULT NULL, from_now boolean DEFAULT NULL,
    ordered boolean DEFAULT NULL, max_attempts integer DEFAULT NULL, ack_wait interval DEFAULT NULL,
    batch_size integer DEFAULT NULL, run_as name DEFAULT NULL, poison_policy text DEFAULT NULL, inbox text DEFAULT NULL,
    skip_markers boolean DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.alter_subscription IS
'changes the given options of a subscription, or of all its partitions. Its progress and a pause stay.
An empty `subject` or `inbox` restores the default';

INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'alter_subscription', NULL, '1.2.0');

-- Where skip was the default, nothing has recorded whether a user chose it. So each subscription is named.
CREATE FUNCTION outbox.replace_default_skip() RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    changed record;
BEGIN
    FOR changed IN
        WITH updated AS (
            UPDATE outbox.subscription s SET poison_policy = 'park', revision = s.revision + 1
            WHERE s.poison_policy = 'skip' AND s.handler IS NOT NULL
            RETURNING s.*
        )
        SELECT n.name, u.durable, count(p.id) AS parked
        FROM updated u
        -- The name of a route stands for all its partitions, so it is used only if they all change.
        CROSS JOIN LATERAL (
            SELECT CASE WHEN bool_and(o.poison_policy = 'skip') THEN u.route ELSE u.stream END AS name
            FROM outbox.subscription o WHERE o.route = u.route AND o.durable = u.durable) n
        LEFT JOIN outbox.parked_message p ON p.subscription = u.id AND NOT p.waits
        WHERE u.ordered
        GROUP BY n.name, u.durable ORDER BY n.name, u.durable
    LOOP
        RAISE WARNING 'subscription %/% now has the poison_policy park', changed.name, changed.durable
            USING DETAIL = 'It had skip, under which later messages pass one that is parked.' || CASE
                WHEN changed.parked = 0 THEN ''
                ELSE format(' Messages that are already parked: %s. They now hold up their aggregates. A retry '
                            'handles them after the messages that have passed them.', changed.parked) END,
            HINT = format('To go back, run SELECT outbox.alter_subscription(%L, %L, poison_policy => ''skip'');',
                          changed.name, changed.durable);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.replace_default_skip() IS
'part of the update and of outbox.arm(): gives park to the subscriptions of a version whose default was skip';
