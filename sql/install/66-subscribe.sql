-- ------------------------------------------- consumers inside the database

CREATE TYPE outbox.message AS (
    event_id          uuid,
    event_type        text,
    aggregate_type    text,
    aggregate_id      text,
    aggregate_version bigint,
    payload           jsonb,
    data              bytea,
    headers           jsonb,
    subject           text,
    stream            text,
    stream_sequence   bigint,
    published_at      timestamptz,
    attempt           integer
);
COMMENT ON TYPE outbox.message IS 'the argument of a subscription''s handler. The values of a repeated header are joined by ", ". A bare event has no attributes.
Characters that the database''s encoding lacks are percent-encoded in text fields and make payload null. Invalid UTF-8 becomes question marks.

The first of these rules that applies gives a message its `event_id`:

- A CloudEvents `id` is used if it is a UUID. Any other becomes `md5(source || '' '' || id)::uuid`.
- A `Nats-Msg-Id` is used without a replay''s prefix if it is a UUID. Any other becomes `md5(subject || '' '' ||
  id)::uuid`.
- A message without an id, such as a bare event that NATS has scheduled, gets a hash of stream, sequence and time';

-- A copy of this database has the rows, too, and takes no messages until outbox.arm().
CREATE TABLE outbox.subscription (
    id           integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    revision     integer NOT NULL DEFAULT 1,     -- raised when anything of it changes
    stream       text COLLATE "C" NOT NULL,
    durable      text COLLATE "C" NOT NULL,
    subject      text NOT NULL,                  -- '': all
    handler      text NOT NULL,
    run_as       name NOT NULL,
    from_time    timestamptz,                    -- what was in the stream then is not wanted; null: all is
    ordered      boolean NOT NULL,
    max_attempts integer NOT NULL,
    ack_wait     interval NOT NULL,
    batch_size   integer NOT NULL,
    paused       boolean NOT NULL DEFAULT false,
    route        text COLLATE "C",               -- the stream's name without its partition, if all partitions were subscribed together
    poison_policy text NOT NULL DEFAULT 'skip' CHECK (poison_policy IN ('skip', 'park', 'block')),
    inbox        text COLLATE "C" CHECK (pg_catalog.octet_length(inbox) BETWEEN 1 AND 255),    -- null: stream/durable
    skip_markers boolean NOT NULL DEFAULT false,
    UNIQUE (stream, durable)
);
COMMENT ON TABLE outbox.subscription IS 'what outbox.subscribe() was told; read it through outbox.subscriptions';
-- A consumer sizes its memory by these. NOT VALID keeps a row that was edited by hand from failing the update.
ALTER TABLE outbox.subscription ADD CONSTRAINT subscription_limits
    CHECK (max_attempts >= 1 AND batch_size BETWEEN 1 AND 1000 AND ack_wait BETWEEN '1 s' AND '1 hour') NOT VALID;

-- The truth of what is done; the durable consumer's own acknowledgements follow it.
CREATE TABLE outbox.subscription_position (
    subscription      integer PRIMARY KEY,
    stream_created_ns bigint NOT NULL,
    stream_sequence   bigint NOT NULL,
    reached           bigint NOT NULL DEFAULT 0,         -- every message up to it is done, open, or recorded as missed
    delivery          bigint NOT NULL DEFAULT 0,         -- the durable consumer's number of the last delivery
    open              bigint[] NOT NULL DEFAULT '{}',    -- received and not done
    mark_sequence     bigint NOT NULL DEFAULT 0,         -- a message of the stream ...
    mark_stored_ns    bigint NOT NULL DEFAULT 0          -- ... and when it was stored, which tells whether the stream has gone back
) WITH (fillfactor = 10, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
COMMENT ON TABLE outbox.subscription_position IS 'up to which message of the stream everything is done';

CREATE TABLE outbox.subscription_loss (
    subscription   integer PRIMARY KEY,
    missed         bigint NOT NULL,     -- messages that are certainly missed
    doubts         bigint NOT NULL,     -- times that messages may have been missed
    first_sequence bigint NOT NULL,
    last_sequence  bigint NOT NULL,
    first_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    last_at        timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE outbox.subscription_loss IS 'what streams removed before subscriptions had handled it, until outbox.forget_missed()';
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_loss', '');

CREATE TABLE outbox.subscription_failure (
    subscription    integer NOT NULL,
    stream_sequence bigint NOT NULL,
    attempts        integer NOT NULL,
    last_error      text NOT NULL,
    failed_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    error_code      text,                        -- NULL: recorded by a version before 1.2.0
    PRIMARY KEY (subscription, stream_sequence)
) WITH (fillfactor = 50, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
COMMENT ON TABLE outbox.subscription_failure IS 'messages whose handling has failed and is tried again';

CREATE TABLE outbox.parked_message (
    id              bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    subscription    integer NOT NULL,
    retry           boolean NOT NULL DEFAULT false,
    message         outbox.message NOT NULL,
    error_code      text NOT NULL,
    last_error      text NOT NULL,
    attempts        integer NOT NULL,
    parked_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    order_key       bigint,                          -- a hash of its aggregate; -1: any aggregate; null: unordered
    waits           boolean NOT NULL DEFAULT false,  -- it is not parked, but waits here for its next attempt
    holds           boolean NOT NULL DEFAULT false,  -- later messages of its aggregate must not pass it
    due_at          timestamptz,                     -- its next attempt; null: none, or another message comes first
    unfinished      integer NOT NULL DEFAULT 0,      -- attempts in a row during which the worker ended
    taken_at        timestamptz NOT NULL DEFAULT pg_catalog.now()  -- unlike parked_at, no attempt changes it
);
CREATE INDEX parked_message_holds ON outbox.parked_message (subscription, order_key, id) WHERE holds;
CREATE INDEX parked_message_due ON outbox.parked_message (subscription, due_at, id) WHERE due_at IS NOT NULL;
CREATE INDEX parked_message_waits ON outbox.parked_message (subscription, taken_at) WHERE waits;
CREATE INDEX parked_message_subscription ON outbox.parked_message (subscription) WHERE retry;
COMMENT ON TABLE outbox.parked_message IS
'messages that were taken from the stream and are not handled yet; outbox.parked_messages shows those that are parked';

COMMENT ON SEQUENCE outbox.subscription_id_seq IS 'numbers of subscriptions';
COMMENT ON SEQUENCE outbox.parked_message_id_seq IS 'numbers of parked messages';

SELECT pg_catalog.pg_extension_config_dump('outbox.subscription', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_id_seq', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_position', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_failure', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.parked_message', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.parked_message_id_seq', '');

CREATE FUNCTION outbox.tell_consumers(changed boolean) RETURNS void LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_tell_consumers';
COMMENT ON FUNCTION outbox.tell_consumers(boolean) IS
'when the transaction commits, the launcher looks at outbox.subscription (changed), or consumers look at outbox.parked_message';

-- A restore, a subscription and plain SQL don't call tell_consumers().
CREATE FUNCTION outbox.subscription_changed() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_subscription_changed';
COMMENT ON FUNCTION outbox.subscription_changed() IS
'trigger of outbox.subscription: when the transaction commits, the launcher looks at the table, whoever has changed it';
CREATE TRIGGER outbox_changed AFTER INSERT OR UPDATE OR DELETE ON outbox.subscription FOR EACH ROW EXECUTE FUNCTION outbox.subscription_changed();
ALTER TABLE outbox.subscription ENABLE ALWAYS TRIGGER outbox_changed;

CREATE FUNCTION outbox.subscription_states(
    OUT id integer, OUT pid integer, OUT state text, OUT since timestamptz, OUT server text, OUT applied bigint, OUT duplicates bigint,
    OUT failures bigint, OUT parked bigint, OUT held bigint, OUT pending bigint, OUT last_error text)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_subscription_states';
COMMENT ON FUNCTION outbox.subscription_states() IS
'what shared memory knows of the subscriptions that the caller may see; counters since the server started';

CREATE FUNCTION outbox.subscription_progress(
    OUT id integer, OUT pid integer, OUT state text, OUT since timestamptz, OUT server text, OUT applied bigint,
    OUT duplicates bigint, OUT failures bigint, OUT parked bigint, OUT held bigint, OUT pending bigint,
    OUT last_error text, OUT lag interval, OUT rate double precision)
RETURNS SETOF record LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_subscription_progress';
COMMENT ON FUNCTION outbox.subscription_progress() IS 'outbox.subscription_states() with the lag and the rate';

-- A query looks up its C functions even if it does not call them, so an older library would fail the whole view.
CREATE FUNCTION outbox.known_progress(OUT id integer, OUT lag interval, OUT rate double precision)
RETURNS SETOF record LANGUAGE sql VOLATILE ROWS 32 SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT p.id, p.lag, p.rate FROM outbox.subscription_progress() p;
END;
COMMENT ON FUNCTION outbox.known_progress() IS 'outbox.subscription_progress(), looked up only when it is called';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'EXECUTE', unnest('{subscription_progress, known_progress, library_fits}'::name[]), '1.2.0';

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
        RAISE invalid_parameter_value USING MESSAGE = 'streams and consumers have names of ASCII characters without blanks, dots, wildcards and slashes',
            DETAIL = 'Both together have at most 250.';
    END IF;
    IF subject ~ '[[:space:]]' OR subject ~ E'(^|\\.)(\\.|$)' OR length(subject) > 1024 THEN
        RAISE invalid_parameter_value USING MESSAGE = format('"%s" is not a subject', subject);
    END IF;
    -- libnats writes these into JSON without escaping them.
    IF concat(stream, durable, subject) ~ E'["\\\\]' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'stream, durable and subject must not contain a double quote or a backslash',
            DETAIL = 'The NATS client cannot send them to the server.', HINT = 'In a subject, match such a token with *.';
    END IF;
    IF max_attempts < 1 OR batch_size NOT BETWEEN 1 AND 1000 OR ack_wait NOT BETWEEN '1 s' AND '1 hour' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'an argument is out of its range',
            DETAIL = 'max_attempts: 1 and more; batch_size: 1 to 1000; ack_wait: 1 second to 1 hour.';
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
            HINT = 'The handler runs in a session of that role. Choose another one by run_as.';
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

CREATE FUNCTION outbox.subscribe_stream(
    caller oid, stream text, durable text, handler regproc, subject text, from_time timestamptz, ordered boolean,
    max_attempts integer, ack_wait interval, batch_size integer, run_as name, route text)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_subscription(stream, durable, subject, max_attempts, ack_wait, batch_size);
    run_as := coalesce(run_as, (SELECT r.rolname FROM pg_roles r WHERE r.oid = caller));
    PERFORM outbox.check_handler_role(caller, run_as);
    -- Messages that another filter no longer lets through are not missed.
    PERFORM FROM outbox.subscription s WHERE s.stream = stream AND s.durable = durable FOR UPDATE;
    UPDATE outbox.subscription_position p SET open = '{}' FROM outbox.subscription s
    WHERE s.id = p.subscription AND s.stream = stream AND s.durable = durable AND s.subject <> coalesce(subject, '');
    INSERT INTO outbox.subscription AS s (id, stream, durable, subject, handler, run_as, from_time, ordered, max_attempts, ack_wait, batch_size, route)
    OVERRIDING SYSTEM VALUE
    VALUES (outbox.unused_id('subscription'), stream, durable, coalesce(subject, ''),
            outbox.checked_handler(handler, run_as), run_as,
            from_time, ordered, max_attempts, ack_wait, batch_size, route)
    ON CONFLICT ON CONSTRAINT subscription_stream_durable_key DO UPDATE SET
        revision = s.revision + 1, subject = EXCLUDED.subject, handler = EXCLUDED.handler, run_as = EXCLUDED.run_as,
        ordered = EXCLUDED.ordered, max_attempts = EXCLUDED.max_attempts, ack_wait = EXCLUDED.ack_wait, batch_size = EXCLUDED.batch_size,
        paused = false
        WHERE outbox.owns_subscription(caller, s.run_as);
    IF NOT FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role';
    END IF;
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

CREATE FUNCTION outbox.subscribe(
    stream text, durable text, handler regproc, subject text DEFAULT NULL, from_now boolean DEFAULT false, ordered boolean DEFAULT true,
    max_attempts integer DEFAULT 10, ack_wait interval DEFAULT '30 s', batch_size integer DEFAULT 100, run_as name DEFAULT NULL)
RETURNS void LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.subscribe IS
'calls a function of this database for each message of a stream. The function''s changes and the inbox entry commit together, so each event has one effect.
A second call changes these options and ends a pause. outbox.alter_subscription() has more options. See docs/consuming.md.

- `durable` names the NATS consumer, which the subscription creates.
- `handler` is a function that takes one outbox.message.
- `subject` is a filter for the messages.
- `from_now` skips the messages that are already stored, unless the consumer exists or the stream is a work queue.
- `ordered` makes a message wait for the earlier messages of its aggregate, also while one of them is retried.
- `max_attempts` is the number of failures after which a message is parked.
- `ack_wait` is the consumer''s timeout, which the subscription renews while a message waits.
- `batch_size` is the most messages in one transaction.
- `run_as` is the handler''s role, by default the caller. The caller must be a member of it.

A subscription holds up to three times `batch_size` messages (at least 64). If half that many, or 64 MB, wait for
retries, they move to a table. While a thousand failed messages wait there, it takes no more from the stream. A low
`max_ack_pending` in NATS makes its transactions smaller.

While a subscription recreates its consumer on an `interest` stream, a second consumer named
`<durable>_outbox_keeper` keeps the messages. `max_consumers` and the permissions must allow it';

CREATE FUNCTION outbox.own_subscription(caller oid, stream text, durable text) RETURNS integer
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    s record;
BEGIN
    SELECT t.* INTO s FROM outbox.subscription t WHERE t.stream = stream AND t.durable = durable;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('there is no subscription of consumer "%s" to stream "%s"', durable, stream);
    END IF;
    IF NOT outbox.owns_subscription(caller, s.run_as) THEN
        RAISE insufficient_privilege USING MESSAGE = 'the subscription belongs to another role';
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
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce($1.inbox, coalesce($1.route, $1.stream) || '/' || $1.durable)
$$;
COMMENT ON FUNCTION outbox.inbox_of IS 'a subscription''s name in the inbox';

CREATE FUNCTION outbox.unsubscribe_for(caller oid, stream text, durable text, forget boolean) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.own_subscriptions(caller, stream, durable);
BEGIN
    -- A consumer locks its row here before it writes to any of the other tables.
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    IF forget THEN
        PERFORM outbox.discard_messages(own, NULL, true);
        -- An inbox stays while another subscription uses it. One that was chosen by name may be any consumer's.
        PERFORM outbox.inbox_forget(name)
        FROM outbox.subscription s, concat(coalesce(s.route, s.stream), '/', durable) name
        WHERE s.id = own[1] AND NOT EXISTS (
            SELECT FROM outbox.subscription o WHERE outbox.inbox_of(o) = name AND o.id <> ALL (own));
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own) AND p.waits) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has messages that wait for a retry',
            DETAIL = 'They were taken from the stream, and would not come again.',
            HINT = 'Repair the handler, or say forget => true.';
    ELSIF EXISTS (SELECT FROM outbox.parked_message p WHERE p.subscription = ANY (own)) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the subscription has parked messages',
            HINT = 'Deal with them by outbox.retry_parked() or outbox.discard_parked(), or say forget => true.';
    END IF;
    DELETE FROM outbox.subscription_position p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_failure p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription_loss p WHERE p.subscription = ANY (own);
    DELETE FROM outbox.subscription s WHERE s.id = ANY (own);
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.unsubscribe_for IS 'what outbox.unsubscribe() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.unsubscribe(stream text, durable text, forget boolean DEFAULT false) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.unsubscribe IS
'ends a subscription. Its durable consumer stays in NATS, and the inbox remembers its events.
The call is refused while the subscription has parked messages. `forget => true` removes those and the inbox entries,
unless the inbox is shared or was chosen by name';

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
        RETURN false;
    END IF;
    PERFORM outbox.tell_consumers(true);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.resume_subscription_for IS 'what outbox.resume_subscription() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.resume_subscription(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.resume_subscription(text, text) IS 'continues a paused subscription. Returns false if it was not paused';

-- An error's message can quote the data, so only those who may read the message get it.
CREATE FUNCTION outbox.shown_failure(error text, error_code text, run_as name, handler text, stream_sequence bigint)
RETURNS text LANGUAGE sql STABLE PARALLEL SAFE
BEGIN ATOMIC
    SELECT CASE WHEN $1 IS NOT NULL AND (outbox.has_privileges_of($3) OR (
                    SELECT pg_catalog.has_table_privilege(c.oid, 'SELECT') FROM pg_catalog.pg_class c
                    WHERE c.relnamespace = 'outbox'::pg_catalog.regnamespace AND c.relname = 'parked_messages')) THEN $1
                ELSE pg_catalog.format('%s in %s, at sequence %s', coalesce('SQLSTATE ' || $2, 'an error'), $4, $5) END;
END;
COMMENT ON FUNCTION outbox.shown_failure IS
'a handler''s error if it is given and the current role may see the data, or else its SQLSTATE and place';

CREATE VIEW outbox.subscriptions WITH (security_barrier) AS
SELECT s.stream, s.durable, nullif(s.subject, '') AS subject, s.handler, s.run_as, s.ordered, s.max_attempts, s.ack_wait, s.batch_size,
       CASE WHEN s.paused THEN 'paused' ELSE coalesce(w.state, 'not running') END AS state, w.since, w.pid, w.server,
       p.stream_sequence AS position, w.pending, w.held, w.applied, w.duplicates, w.failures, w.parked,
       coalesce(w.last_error, (
           SELECT outbox.shown_failure(f.last_error, f.error_code, s.run_as, s.handler, f.stream_sequence)
           FROM (SELECT m.last_error, m.error_code, m.stream_sequence, m.failed_at
                 FROM outbox.subscription_failure m WHERE m.subscription = s.id
                 UNION ALL
                 SELECT m.last_error, m.error_code, (m.message).stream_sequence, m.parked_at
                 FROM outbox.parked_message m
                 WHERE m.subscription = s.id AND m.due_at IS NOT NULL AND m.waits AND m.attempts > 0) f
           ORDER BY f.failed_at DESC LIMIT 1
       ) COLLATE "default") AS last_error,
       coalesce(l.missed, 0) AS missed, coalesce(l.doubts, 0) AS doubts, s.route,
       s.poison_policy, coalesce(s.inbox, coalesce(s.route, s.stream) || '/' || s.durable) AS inbox, s.skip_markers,
       greatest(g.lag, (SELECT clock_timestamp() - greatest(least(m.taken_at, clock_timestamp()), to_timestamp(0))
                        FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits
                        ORDER BY m.taken_at LIMIT 1)) AS lag,
       coalesce(w.pending + w.held, 0)
           + (SELECT count(*) FROM outbox.parked_message m WHERE m.subscription = s.id AND m.waits) AS waiting,
       g.rate
FROM outbox.subscription s
LEFT JOIN (SELECT * FROM outbox.known_progress() WHERE outbox.library_fits() OFFSET 0) g ON g.id = s.id
LEFT JOIN outbox.subscription_loss l ON l.subscription = s.id
LEFT JOIN outbox.subscription_states() w ON w.id = s.id
LEFT JOIN outbox.subscription_position p ON p.subscription = s.id
WHERE (SELECT outbox.may_read_all('subscriptions')) OR outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON VIEW outbox.subscriptions IS
'the subscriptions of this database, with their arguments, state and counters. A consumer sees its own';

CREATE VIEW outbox.parked_messages AS
SELECT p.id, s.stream, s.durable, (p.message).stream_sequence, (p.message).event_id, (p.message).event_type, (p.message).aggregate_type,
       (p.message).aggregate_id, (p.message).subject, (p.message).headers, (p.message).payload, (p.message).data, (p.message).published_at,
       p.attempts, p.error_code,
       outbox.shown_failure(p.last_error, p.error_code, s.run_as, s.handler, (p.message).stream_sequence)
           COLLATE "default" AS last_error,
       p.parked_at, p.retry
FROM outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE NOT p.waits;
COMMENT ON VIEW outbox.parked_messages IS
'the messages that subscriptions have set aside because their handler failed too often on them, or on an earlier message';

CREATE VIEW outbox.own_parked_messages WITH (security_barrier) AS
SELECT p.* FROM outbox.parked_messages p
JOIN outbox.subscription s ON s.stream = p.stream AND s.durable = p.durable
WHERE outbox.has_privileges_of(s.run_as) OFFSET 0;
COMMENT ON VIEW outbox.own_parked_messages IS
'like outbox.parked_messages, for consumers. It shows only the subscriptions whose role''s privileges the reader has';

CREATE FUNCTION outbox.retry_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    UPDATE outbox.parked_message p SET retry = true
    WHERE p.subscription = ANY (own) AND NOT p.retry AND (id IS NULL OR p.id = id OR p.holds AND EXISTS (
        SELECT FROM outbox.parked_message c
        WHERE c.id = id AND c.holds AND c.subscription = p.subscription AND c.order_key IN (p.order_key, -1)));
    GET DIAGNOSTICS chosen = ROW_COUNT;
    PERFORM outbox.tell_consumers(false);
    RETURN chosen;
END $$;
COMMENT ON FUNCTION outbox.retry_parked_for IS 'what outbox.retry_parked() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.retry_parked(stream text, durable text, id bigint DEFAULT NULL) RETURNS bigint
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.retry_parked IS
'has a subscription handle one parked message again, or all of them if id is null, and returns their number. They are handled in the order in which they were parked.
Unless the poison_policy is skip, a message is retried together with its aggregate, which stops at a message that fails again';

CREATE FUNCTION outbox.discard_parked_for(caller oid, stream text, durable text, id bigint) RETURNS bigint
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
    chosen bigint;
BEGIN
    chosen := outbox.discard_messages(own, id, false);
    -- Other messages may have waited for these. Without the library there is no worker to tell.
    IF EXISTS (SELECT FROM outbox.subscription_states()) THEN
        PERFORM outbox.tell_consumers(false);
    END IF;
    RETURN chosen;
END $$;
COMMENT ON FUNCTION outbox.discard_parked_for IS 'what outbox.discard_parked() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.discard_parked(stream text, durable text, id bigint DEFAULT NULL) RETURNS bigint
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.discard_parked IS 'removes one parked message of a subscription, or all of them if id is null, and returns their number';

CREATE FUNCTION outbox.forget_missed_for(caller oid, stream text, durable text) RETURNS boolean
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    DELETE FROM outbox.subscription_loss l WHERE l.subscription = ANY (own);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.forget_missed_for IS 'what outbox.forget_missed() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.forget_missed(stream text, durable text) RETURNS boolean
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.forget_missed IS 'clears the record of the messages that a subscription has missed. Returns false if there was no record.

The record is in two columns of outbox.subscriptions:

- `missed` counts certain losses: messages that vanished after they were received, and, for a subscription without a
  `subject` filter, every gap in the stream''s sequence. That includes deliberate removals, such as a scheduled
  message that has fired.
- `doubts` counts possible losses. The stream was recreated or restored, or it removed messages while a subscription
  with `subject` was stopped or behind. A mirror''s losses are always doubts.

In a key-value bucket, a replaced value is no loss. If the bucket''s values expire, it can be a doubt.

Some losses cannot be detected:

- a purge of a bucket that then gets new values;
- removals from the middle of a bucket, or of a mirror while the subscription is stopped;
- with `subject`, messages that a burst pushes out of a small stream;
- with `subject`, removals from the middle of a stream that has more than 10,000 gaps in its sequence, while the
  subscription is stopped or behind;
- with `subject` on an interest or work-queue stream, removals from the middle, and expiry or a purge while the
  subscription is stopped;
- a restore of the stream, if the subscription had not yet received any of the lost messages;
- a restore of the stream, if the stream has since removed the messages that would show it';

CREATE FUNCTION outbox.loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT CASE WHEN l.missed > 0 THEN 'messages_missed' ELSE 'messages_in_doubt' END,
               format('subscription %s/%s %s between sequences %s and %s; first noticed at %s, last at %s', s.stream, s.durable,
                      CASE WHEN l.missed = 0 THEN 'may have missed messages' WHEN l.doubts = 0 THEN format('has missed %s messages', l.missed)
                          ELSE format('has missed at least %s messages', l.missed) END, l.first_sequence, l.last_sequence, l.first_at, l.last_at),
               format('Replay the messages from their source, then run SELECT outbox.forget_missed(%L, %L);', s.stream, s.durable)
        FROM outbox.subscription_loss l JOIN outbox.subscription s ON s.id = l.subscription;
END $$;
COMMENT ON FUNCTION outbox.loss_findings() IS 'messages that subscriptions have missed, for outbox.health()';

-- ------------------------------------------------- what a consumer calls

-- Every batch calls this. It is PL/pgSQL, because the statements of an SQL function would be planned each time.
CREATE FUNCTION outbox.consumer_account(subscription integer, stream_created_ns bigint, stream_sequence bigint, reached bigint, delivery bigint, open bigint[],
    mark_sequence bigint, mark_stored_ns bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_column
BEGIN
    INSERT INTO outbox.subscription_position VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (subscription) DO UPDATE SET stream_created_ns = EXCLUDED.stream_created_ns, stream_sequence = EXCLUDED.stream_sequence,
        reached = EXCLUDED.reached, delivery = EXCLUDED.delivery, open = EXCLUDED.open,
        mark_sequence = EXCLUDED.mark_sequence, mark_stored_ns = EXCLUDED.mark_stored_ns;
    -- A message that was reached and is not open is done, set aside or gone.
    DELETE FROM outbox.subscription_failure f
    WHERE f.subscription = $1 AND f.stream_sequence <= $4 AND f.stream_sequence <> ALL ($6);
END $$;
COMMENT ON FUNCTION outbox.consumer_account IS 'for a subscription''s worker: records its position and the later messages that it has received';

CREATE FUNCTION outbox.consumer_missed(subscription integer, missed bigint, doubts bigint, first_sequence bigint, last_sequence bigint)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_loss AS l (subscription, missed, doubts, first_sequence, last_sequence) VALUES ($1, $2, $3, $4, $5)
    ON CONFLICT (subscription) DO UPDATE SET missed = l.missed + EXCLUDED.missed, doubts = l.doubts + EXCLUDED.doubts, last_at = EXCLUDED.last_at,
        first_sequence = least(l.first_sequence, EXCLUDED.first_sequence), last_sequence = greatest(l.last_sequence, EXCLUDED.last_sequence);
    -- A message that is gone gets no further attempt.
    DELETE FROM outbox.subscription_failure f USING outbox.subscription_position p
    WHERE f.subscription = $1 AND p.subscription = $1 AND f.stream_sequence BETWEEN $4 AND $5 AND f.stream_sequence <> ALL (p.open);
END;
COMMENT ON FUNCTION outbox.consumer_missed IS 'for a subscription''s worker: records a range of messages that were missed, or may have been';

CREATE FUNCTION outbox.consumer_failure(
    subscription integer, stream_sequence bigint, counts boolean, error_code text, error text)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    INSERT INTO outbox.subscription_failure AS f (subscription, stream_sequence, attempts, error_code, last_error)
    VALUES ($1, $2, $3::integer, $4, $5)
    ON CONFLICT (subscription, stream_sequence) DO UPDATE
    SET attempts = f.attempts + EXCLUDED.attempts, error_code = EXCLUDED.error_code, failed_at = EXCLUDED.failed_at,
        -- The text of outbox.erase() stays, because a new one could quote the message again.
        last_error = CASE WHEN f.last_error = 'erased' THEN f.last_error ELSE EXCLUDED.last_error END;
END;
COMMENT ON FUNCTION outbox.consumer_failure IS
'for a subscription''s worker: counts an attempt that has failed or is about to begin';

CREATE FUNCTION outbox.consumer_failed(subscription integer, stream_sequence bigint, counts boolean, error text)
RETURNS void LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
RETURN outbox.consumer_failure($1, $2, $3, NULL, $4);
COMMENT ON FUNCTION outbox.consumer_failed(integer, bigint, boolean, text) IS
'unused; the grants in a dump of an earlier version may name it';

CREATE FUNCTION outbox.consumer_recovered(subscription integer, stream_sequence bigint) RETURNS void
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    DELETE FROM outbox.subscription_failure f WHERE f.subscription = $1 AND f.stream_sequence = $2;
END;
COMMENT ON FUNCTION outbox.consumer_recovered(integer, bigint) IS
'unused; the grants in a dump of an earlier version may name it';

CREATE FUNCTION outbox.handler_is_usable(role oid, handler text) RETURNS boolean
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
BEGIN ATOMIC
    SELECT coalesce(bool_and(has_function_privilege($1, p.oid, 'EXECUTE') AND has_schema_privilege($1, p.pronamespace, 'USAGE')), false)
    FROM pg_proc p WHERE p.oid = to_regprocedure($2 || '(outbox.message)');
END;
COMMENT ON FUNCTION outbox.handler_is_usable(oid, text) IS 'for a subscription''s worker: whether its handler exists and the role may call it';

CREATE FUNCTION outbox.consumer_park(subscription integer, consumer text, message outbox.message, attempts integer, error_code text, error text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    -- As if it were done: a repetition is a duplicate.
    IF outbox.inbox_accept(consumer, message.event_id) THEN
        INSERT INTO outbox.parked_message (id, subscription, message, attempts, error_code, last_error) OVERRIDING SYSTEM VALUE
        VALUES (outbox.unused_id('parked_message'), subscription, message, attempts, error_code, error);
    END IF;
    PERFORM outbox.consumer_recovered(subscription, message.stream_sequence);
END $$;
COMMENT ON FUNCTION outbox.consumer_park IS 'unused; the grants in a dump of an earlier version may name it';

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{subscribe, unsubscribe, pause_subscription, resume_subscription, retry_parked, discard_parked}'::name[]);
INSERT INTO outbox.privileges VALUES ('consumer', 'EXECUTE', 'forget_missed', NULL, '1.1.0');
INSERT INTO outbox.privileges VALUES ('consumer', 'SELECT', 'own_parked_messages'), ('reader', 'SELECT', 'parked_messages');
-- subscription_states() is called from within the view with the rights of whoever reads it.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'subscriptions'), ('monitor', 'EXECUTE', 'subscription_states');
INSERT INTO outbox.privileges VALUES
    ('public', 'EXECUTE', 'shown_failure', NULL, '1.2.0'),
    ('consumer', 'EXECUTE', 'subscription_states', NULL, '1.2.0'),
    ('consumer', 'SELECT', 'subscriptions',
     '{stream, durable, subject, handler, run_as, ordered, max_attempts, ack_wait, batch_size, state, since, pid,
       server, position, pending, held, applied, duplicates, failures, parked, last_error, missed, doubts, route,
       poison_policy, inbox, skip_markers, lag, waiting, rate}',
     '1.2.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'operator', 'EXECUTE', unnest('{managed_subscriptions, pause_subscription, resume_subscription, retry_parked,
                                       discard_parked, forget_missed}'::name[]), '1.2.0';
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{subscription_id_seq, parked_message_id_seq}'::name[]), '1.2.0';
-- All but headers, payload and data.
INSERT INTO outbox.privileges VALUES ('monitor', 'SELECT', 'parked_messages',
    '{id, stream, durable, stream_sequence, event_id, event_type, aggregate_type, aggregate_id, subject, published_at, attempts, error_code,
      last_error, parked_at, retry}');
INSERT INTO outbox.privileges SELECT 'owner', 'ALL',
    unnest('{subscription, subscription_position, subscription_failure, parked_message, tell_consumers, subscription_changed,
             check_subscription, check_handler_role, checked_handler, owns_subscription, inbox_of,
             may_act_as, own_subscription, own_subscriptions, subscribe_stream, subscribe_for, unsubscribe_for, pause_subscription_for, resume_subscription_for,
             retry_parked_for, discard_parked_for, forget_missed_for, loss_findings, subscription_loss, consumer_account, consumer_missed,
             consumer_failure, consumer_failed, consumer_recovered, handler_is_usable, consumer_park}'::name[]);
