-- ------------------------------------------------------------ subscribing

-- May the one run code as the other? An error if there is no such role.
CREATE FUNCTION outbox.may_act_as(caller oid, role name) RETURNS boolean LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    -- since 16 a member may be one that can't SET ROLE
    SELECT pg_has_role($1, $2, CASE WHEN current_setting('server_version_num')::integer < 160000 THEN 'MEMBER' ELSE 'SET' END);
END;
COMMENT ON FUNCTION outbox.may_act_as(oid, name) IS 'whether a role may become another one';

CREATE FUNCTION outbox.owns_subscription(caller oid, run_as name) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT outbox.may_act_as($1, r.rolname) FROM pg_roles r WHERE r.rolname = $2),
                    (SELECT r.rolsuper FROM pg_roles r WHERE r.oid = $1))
$$;
COMMENT ON FUNCTION outbox.owns_subscription IS
'whether the caller may change the subscriptions of a role; those of a role that has gone belong to the superusers';

CREATE FUNCTION outbox.check_subscription(
    stream text, durable text, subject text, max_attempts integer, ack_wait interval, batch_size integer)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF stream !~ '^[!-~]{1,255}$' OR stream ~ E'[.*>/\\\\]' OR durable !~ '^[!-~]{1,255}$' OR durable ~ E'[.*>/\\\\]'
        OR length(stream) + length(durable) > 250 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream and durable must be ASCII names without spaces, dots, wildcards or slashes',
            DETAIL = 'Together they may have at most 250 characters.';
    END IF;
    -- Those servers put both names into the format string of a message's reply subject.
    IF strpos(stream || durable, '%') > 0 AND NOT EXISTS (
        SELECT FROM outbox.subscription s WHERE $1 COLLATE "C" IN (s.stream, s.route) AND s.durable = $2 COLLATE "C")
    THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream and durable must not contain a percent sign',
            DETAIL = 'Before 2.9.16, nats-server cannot deliver messages under such a name.',
            HINT = 'Choose a name without it.';
    END IF;
    IF subject ~ E'\\s' OR subject ~ E'(^|\\.)(\\.|$)' OR length(subject) > 1024 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject);
    END IF;
    -- libnats writes these into JSON without escaping them.
    IF concat(stream, durable, subject) ~ E'["\\\\]' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream, durable and subject must not contain a double quote or a backslash',
            DETAIL = 'The NATS client cannot send them to the server.', HINT = 'In a subject, match such a token with *.';
    END IF;
    IF max_attempts < 1 OR batch_size NOT BETWEEN 1 AND 1000 OR ack_wait NOT BETWEEN '1 s' AND '1 hour' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is out of its range',
            DETAIL = 'max_attempts must be at least 1, batch_size 1 to 1000, and ack_wait 1 second to 1 hour.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_subscription IS 'refuses the names and limits that a subscription cannot have';

CREATE FUNCTION outbox.check_handler_role(caller oid, run_as name) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT outbox.may_act_as(caller, run_as) THEN
        RAISE insufficient_privilege
            USING MESSAGE = format('must be a member of role "%s" to let it handle messages', run_as);
    END IF;
    IF NOT (SELECT r.rolcanlogin FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE invalid_authorization_specification
            USING MESSAGE = format('role "%s" can''t log in, so it can''t handle messages', run_as),
            HINT = 'The handler runs in a session of that role. Choose another role with run_as.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_handler_role IS 'refuses a role that the caller cannot choose for a handler';

CREATE FUNCTION outbox.checked_handler(handler regproc, run_as name) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    f record;
BEGIN
    SELECT p.*, n.nspname INTO f FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = handler;
    IF NOT FOUND OR f.prokind <> 'f' OR f.pronargs <> 1 OR f.proargtypes[0] <> 'outbox.message'::regtype THEN
        RAISE invalid_function_definition USING MESSAGE = format('%s is not a handler', handler),
            HINT = 'A handler is a function with one argument of type outbox.message.';
    END IF;
    IF (SELECT NOT has_function_privilege(r.oid, handler::oid, 'EXECUTE')
            OR NOT has_schema_privilege(r.oid, f.pronamespace, 'USAGE') FROM pg_roles r WHERE r.rolname = run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = format('role "%s" may not execute %s', run_as, handler);
    END IF;
    RETURN format('%I.%I', f.nspname, f.proname);
END $$;
COMMENT ON FUNCTION outbox.checked_handler IS
'the full name of a handler; an error if the function is no handler, or if the role exists and may not call it';

CREATE FUNCTION outbox.check_order(s outbox.subscription) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT s.ordered AND s.poison_policy <> 'skip' THEN
        RAISE WARNING 'poison_policy "%" of %/% holds back no message', s.poison_policy, s.stream, s.durable
            USING DETAIL = 'With ordered => false, later messages pass one that fails.', HINT = 'Use ordered => true.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_order IS 'warns of a poison policy that cannot keep the order';

CREATE FUNCTION outbox.subscribe_stream(
    caller oid, stream text, durable text, handler regproc, subject text, from_time timestamptz, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, route text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    filter text;
BEGIN
    PERFORM outbox.check_subscription(stream, durable, subject, max_attempts, ack_wait, batch_size);
    run_as := coalesce(run_as, (SELECT r.rolname FROM pg_roles r WHERE r.oid = caller));
    PERFORM outbox.check_handler_role(caller, run_as);
    -- Messages that another filter no longer lets through are not missed.
    SELECT s.subject INTO filter FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable FOR UPDATE;
    UPDATE outbox.subscription_position p SET open = '{}' FROM outbox.subscription s
    WHERE s.id = p.subscription AND s.stream = stream AND s.durable = durable AND s.subject <> coalesce(subject, '');
    -- An unordered subscription gets park too. It holds nothing back there, and is in place once there is an order.
    INSERT INTO outbox.subscription AS s (
        id, stream, durable, subject, handler, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route,
        poison_policy)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), stream, durable, coalesce(subject, ''),
            outbox.checked_handler(handler, run_as), run_as,
            from_time, ordered, max_attempts, ack_wait, batch_size, route, 'park')
    ON CONFLICT ON CONSTRAINT subscription_stream_durable_key DO UPDATE SET
        revision = s.revision + 1, subject = EXCLUDED.subject, handler = EXCLUDED.handler, run_as = EXCLUDED.run_as,
        ordered = EXCLUDED.ordered, max_attempts = EXCLUDED.max_attempts, ack_wait = EXCLUDED.ack_wait, batch_size = EXCLUDED.batch_size,
        paused = false
        WHERE outbox.owns_subscription(caller, s.run_as) AND s.handler IS NOT NULL;
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role',
            HINT = 'Use its role. If that was renamed, a superuser must set run_as with outbox.alter_subscription().';
    ELSIF subject IS NULL AND filter <> '' THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('subscription %s/%s would lose its subject filter "%s"', stream, durable, filter),
            DETAIL = 'Its handler would get the messages of all subjects.',
            HINT = format('Pass subject again. To remove the filter, first run '
                          'SELECT outbox.alter_subscription(%L, %L, subject => '''');',
                          coalesce(route, stream), durable);
    END IF;
    PERFORM outbox.check_order(s) FROM outbox.subscription s
    WHERE s.stream = stream AND s.durable = durable AND s.poison_policy = 'block';
END $$;
COMMENT ON FUNCTION outbox.subscribe_stream IS 'part of outbox.subscribe(): checks and stores the subscription of one stream';

CREATE FUNCTION outbox.subscribe_for(
    caller oid, stream text, durable text, handler regproc, subject text, from_now boolean, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.subscribe_partitions_for(caller, stream, durable, handler, NULL, subject, from_now, ordered, max_attempts, ack_wait, batch_size, run_as);
END $$;
COMMENT ON FUNCTION outbox.subscribe_for IS 'what outbox.subscribe() does, for a caller whose rights it checks';
CALL outbox.fix_settings('outbox.subscribe_for');

CREATE FUNCTION outbox.subscribe(
    stream text, durable text, handler regproc, subject text DEFAULT NULL, from_now boolean DEFAULT false, ordered boolean DEFAULT true,
    max_attempts integer DEFAULT 10, ack_wait interval DEFAULT '30 s', batch_size integer DEFAULT 100, run_as name DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.subscribe IS
'calls a function of this database for each message of a stream. The function''s changes and the inbox entry commit together, so each event has one effect.
A second call changes these options and ends a pause. outbox.alter_subscription() has more options. See docs/consuming.md';

CREATE FUNCTION outbox.own_subscription(caller oid, stream text, durable text) RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s record;
BEGIN
    SELECT t.* INTO s FROM outbox.subscription t WHERE t.stream = stream AND t.durable = durable;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('there is no subscription of consumer "%s" to stream "%s"', durable, stream);
    ELSIF s.handler IS NULL AND outbox.queue_of(ARRAY[s.id]) IS NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = format('"%s" is a queue of the source', durable),
            HINT = 'Make this call on the source. The sidecar follows it.';
    END IF;
    IF NOT outbox.owns_subscription(caller, s.run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role',
            HINT = CASE WHEN s.handler IS NULL THEN 'Use the role of the queue.' ELSE
                'Use its role. If that was renamed, a superuser must set run_as with outbox.alter_subscription().' END;
    END IF;
    RETURN s.id;
END $$;
COMMENT ON FUNCTION outbox.own_subscription(oid, text, text) IS 'the id of a subscription that the caller may change; else an error';

CREATE FUNCTION outbox.own_subscriptions(caller oid, stream text, durable text) RETURNS integer[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(array_agg(outbox.own_subscription($1, s.stream, $3)), ARRAY[outbox.own_subscription($1, $2, $3)])
    FROM outbox.subscription s WHERE s.route = $2 AND s.durable = $3
$$;
COMMENT ON FUNCTION outbox.own_subscriptions(oid, text, text) IS
'the ids of the subscriptions that a name stands for, one for each partition; an error unless the caller may change them';

-- EXECUTE on this function is the privilege to manage the subscriptions of all roles. It runs as a superuser only
-- within the functions that ask it, so calling it directly gains nothing.
CREATE FUNCTION outbox.managed_subscriptions(caller oid, stream text, durable text) RETURNS integer[]
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT outbox.own_subscriptions(
        CASE WHEN has_function_privilege($1, 'outbox.managed_subscriptions(oid, text, text)', 'EXECUTE')
             THEN (SELECT r.oid FROM pg_roles r WHERE r.rolname = current_user) ELSE $1 END, $2, $3)
$$;
COMMENT ON FUNCTION outbox.managed_subscriptions(oid, text, text) IS
'like outbox.own_subscriptions(), but for an operator the subscriptions may belong to any role';

CREATE FUNCTION outbox.inbox_of(subscription outbox.subscription) RETURNS text
LANGUAGE sql IMMUTABLE
RETURN coalesce($1.inbox, coalesce($1.route, $1.stream) || '/' || $1.durable);
COMMENT ON FUNCTION outbox.inbox_of IS 'a subscription''s name in the inbox';

CREATE FUNCTION outbox.unsubscribe_for(caller oid, stream text, durable text, forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
    queue integer := outbox.queue_of(own);
BEGIN
    PERFORM outbox.check_queue_is_empty(queue) WHERE forget IS NOT TRUE;
    PERFORM outbox.stop_handlers(queue);
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    PERFORM outbox.drop_queue(queue, own, forget) WHERE queue IS NOT NULL;
    IF forget THEN
        IF EXISTS (SELECT FROM outbox.subscription_position p WHERE p.subscription = ANY (own)) THEN
            RAISE NOTICE 'the NATS consumer keeps its position'
                USING DETAIL = 'A new subscription of this name does not get the earlier messages.',
                HINT = 'Subscribe again to go on from there. That can repeat recent effects, because the inbox forgets '
                       'them. A later outbox.rewind_subscription() brings the earlier messages too, but repeats all '
                       'effects.';
        END IF;
        PERFORM outbox.discard_messages(own, NULL, true);
        DELETE FROM outbox.parked_message p USING outbox.subscription s
        WHERE s.id = ANY (own) AND p.left_by = s.stream || '/' || s.durable;
        -- An inbox stays while another subscription uses it. One that was chosen by name may be any consumer's.
        PERFORM outbox.inbox_forget(name)
        FROM outbox.subscription s, concat(coalesce(s.route, s.stream), '/', durable) name
        WHERE s.id = own[1] AND NOT EXISTS (
            SELECT FROM outbox.subscription o WHERE outbox.inbox_of(o) = name AND o.id <> ALL (own));
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own) AND NOT p.waits) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has parked messages',
            HINT = format('Retry them with SELECT outbox.retry_parked(%1$L, %2$L); '
                          'To give them up instead, run SELECT outbox.discard_parked(%1$L, %2$L);', stream, durable);
    ELSIF EXISTS (SELECT FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription
                  JOIN outbox.subscription o ON outbox.inbox_of(o) = outbox.inbox_of(s) AND o.id <> ALL (own)
                  WHERE s.id = ANY (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has messages that wait for a retry',
            DETAIL = 'Another subscription shares its inbox, and may have skipped them as duplicates.',
            HINT = 'Repair the handler, or pass forget => true to remove them.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own)) THEN
        RAISE NOTICE 'messages that wait for a retry are kept until you subscribe again'
            USING HINT = 'To remove them, subscribe and unsubscribe with forget => true in one transaction. '
                         'That also empties the inbox, so a later subscription can repeat effects.';
    END IF;
    -- NATS would not deliver the waiting messages again, so they stay for consumer_review(), as if they were new.
    WITH kept AS (
        UPDATE outbox.parked_message p
        SET subscription = 0, left_by = s.stream || '/' || s.durable, attempts = 0, due_at = NULL
        FROM outbox.subscription s WHERE s.id = p.subscription AND s.id = ANY (own)
        RETURNING outbox.inbox_of(s) AS consumer, (p.message).event_id)
    DELETE FROM outbox.inbox i USING kept k WHERE i.consumer = k.consumer AND i.event_id = k.event_id;
    INSERT INTO outbox.left_consumer
    SELECT s.stream, s.durable, p.delivery
    FROM outbox.subscription s JOIN outbox.subscription_position p ON p.subscription = s.id WHERE s.id = ANY (own)
    ON CONFLICT ON CONSTRAINT left_consumer_pkey DO UPDATE SET delivery = EXCLUDED.delivery;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_failure p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_loss p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_claim c WHERE c.subscription = ANY (own);
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.unsubscribe_for IS 'what outbox.unsubscribe() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.unsubscribe(stream text, durable text, forget boolean DEFAULT false) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.unsubscribe IS
'ends a subscription. Its durable consumer stays in NATS, and the inbox remembers its events.
Messages that wait for a retry are kept until you subscribe again.

- `forget` removes the parked and waiting messages. It also removes the inbox entries, unless the inbox is shared or
  was chosen by name.

Without `forget`, the call is refused while messages are parked. With a shared inbox, or in a queue, waiting
messages count too';

CREATE FUNCTION outbox.pause_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = true WHERE s.id = ANY (own) AND NOT s.paused;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.pause_subscription_for IS 'what outbox.pause_subscription() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.pause_subscription(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.pause_subscription(text, text) IS
'stops a subscription, whose messages then wait in the stream. Returns false if it was already paused';

CREATE FUNCTION outbox.resume_subscription_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    UPDATE outbox.subscription s SET paused = false, revision = s.revision + 1
    WHERE s.id = ANY (own) AND s.paused;
    IF NOT FOUND THEN
        RETURN outbox.end_hold(outbox.queue_of(own));
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.resume_subscription_for IS 'what outbox.resume_subscription() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.resume_subscription(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.resume_subscription(text, text) IS
'continues a paused subscription. If a queue is not paused but held, it ends the hold. Returns false if it did neither';

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription}'::name[]);
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE',
    unnest('{managed_subscriptions, pause_subscription, resume_subscription}'::name[]), '1.2.0';
