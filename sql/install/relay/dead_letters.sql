-- ----------------------------------------------------------- dead letters

-- What the relay is to do for operators; gone once it is done.
CREATE TABLE outbox.request (
    id           bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- r: take up a redriven event, p: a parked aggregate from a position on, x: discard an event
    kind         "char"      NOT NULL CHECK (kind IN ('r', 'p', 'x')),
    agg_hash     bigint      NOT NULL,
    position     bigint      NOT NULL,
    reason       text,
    requested_by name        NOT NULL DEFAULT session_user,
    requested_at timestamptz NOT NULL DEFAULT clock_timestamp()
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 500, vacuum_truncate = off);
COMMENT ON SEQUENCE outbox.request_id_seq IS 'order in which requests are taken up';
COMMENT ON TABLE outbox.request IS 'requests of outbox.redrive() and outbox.discard() that the relay has not taken up yet';
SELECT pg_catalog.pg_extension_config_dump('outbox.request', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.request_id_seq', '');

CREATE VIEW outbox.dead_letters AS
SELECT d.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, l.subject, d.attempts,
       d.last_code AS error_code, d.last_error, d.failed_at,
       CASE d.state WHEN 'f' THEN 'skipped' WHEN 'b' THEN 'blocks its aggregate' ELSE 'parked' END AS state,
       l.created_at, d.agg_hash, d.may_be_delivered
FROM outbox.delivery d
JOIN outbox.log l ON l.position = d.position
WHERE d.state IN ('f', 'b', 'p') AND (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.dead_letters IS 'the events that are no longer retried, and that nobody has redriven or discarded';
CALL outbox.copy_comments('outbox.events', 'outbox.dead_letters');
COMMENT ON COLUMN outbox.dead_letters.error_code IS 'the error code of JetStream, or 0 if the error has none';
COMMENT ON COLUMN outbox.dead_letters.failed_at IS 'when the event became a dead letter';
COMMENT ON COLUMN outbox.dead_letters.state IS
'the effect on the aggregate''s later events: skipped (they go on), blocks its aggregate (they wait), or parked '
'(they become dead letters too)';
COMMENT ON COLUMN outbox.dead_letters.agg_hash IS 'the hash by which relays identify the aggregate';
COMMENT ON COLUMN outbox.dead_letters.may_be_delivered IS
'whether an attempt may have reached the stream; false if never sent or always refused, null if unknown. '
'It is always true on a sidecar, because another one may have sent the event';

CREATE VIEW outbox.discarded_events AS
SELECT d.position, l.event_id, l.aggregate_type, l.aggregate_id, l.event_type, d.attempts, d.last_code AS error_code, d.last_error,
       d.discarded_at, d.discarded_by, d.discard_reason, d.may_be_delivered
FROM outbox.delivery d
JOIN outbox.log l ON l.position = d.position
WHERE d.state = 'x' AND (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.discarded_events IS 'the events that were given up with outbox.discard()';
CALL outbox.copy_comments('outbox.dead_letters', 'outbox.discarded_events');
COMMENT ON COLUMN outbox.discarded_events.discarded_at IS 'when the event was discarded';
COMMENT ON COLUMN outbox.discarded_events.discarded_by IS 'the session user who discarded it';
COMMENT ON COLUMN outbox.discarded_events.discard_reason IS 'the reason that was given';
COMMENT ON COLUMN outbox.discarded_events.may_be_delivered IS
'as in outbox.dead_letters';

-- An aggregate is held up by its first event that failed and isn't through.
CREATE VIEW outbox.blocked_aggregates AS
SELECT l.aggregate_type, l.aggregate_id, h.position AS head_position, l.event_id AS head_event_id,
       CASE h.state WHEN 'r' THEN 'retrying' WHEN 'b' THEN 'blocked' ELSE 'parked' END AS reason,
       pg_catalog.clock_timestamp() - l.created_at AS age,
       (SELECT pg_catalog.count(*) FROM outbox.log s
        WHERE s.agg_key = ANY ((SELECT outbox.aggregate_keys(l.aggregate_type, l.aggregate_id, h.position))::bigint[])
          AND s.position > h.position) AS depth,
       h.attempts, h.next_attempt_at, h.last_code AS error_code, h.last_error
FROM (SELECT DISTINCT ON (d.agg_hash) d.position, d.state, d.attempts, d.next_attempt_at, d.last_code, d.last_error
      FROM outbox.delivery d WHERE d.state IN ('r', 'b', 'p') ORDER BY d.agg_hash, d.position) h
JOIN outbox.log l ON l.position = h.position
WHERE (SELECT outbox.snapshot_is_complete());
COMMENT ON VIEW outbox.blocked_aggregates IS 'the aggregates that wait for a failed event';
CALL outbox.copy_comments('outbox.events', 'outbox.blocked_aggregates');
COMMENT ON COLUMN outbox.blocked_aggregates.head_position IS 'the position of the event that the aggregate waits for';
COMMENT ON COLUMN outbox.blocked_aggregates.head_event_id IS 'the id of that event';
COMMENT ON COLUMN outbox.blocked_aggregates.reason IS
'retrying, which ends by itself; or blocked or parked, which need an operator';
COMMENT ON COLUMN outbox.blocked_aggregates.age IS 'the time since that event was enqueued';
COMMENT ON COLUMN outbox.blocked_aggregates.depth IS 'the number of later events of the aggregate';
COMMENT ON COLUMN outbox.blocked_aggregates.error_code IS 'the error code of JetStream, or 0 if the error has none';

CREATE FUNCTION outbox.tell_relays() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_tell_relays';
COMMENT ON FUNCTION outbox.tell_relays() IS 'when the transaction commits, relays look at outbox.request and outbox.pauses';

CREATE FUNCTION outbox.check_max_events(max_events bigint) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF max_events < 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'max_events must not be negative';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_max_events IS 'part of outbox.redrive() and discard(): refuses a negative limit';

-- The positions of the dead letters that redrive() and discard() mean; NULL leaves an argument out.
-- It is VOLATILE for the same reason as outbox.find_position().
CREATE FUNCTION outbox.chosen_dead_letters(
    event_id uuid, aggregate_type text, aggregate_id text, event_type text,
    error_code integer, failed_after timestamptz, failed_before timestamptz, max_events bigint)
RETURNS SETOF bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_max_events(max_events);
    RETURN QUERY
        SELECT d.position FROM outbox.dead_letters d
        WHERE (event_id IS NULL OR d.position = (SELECT outbox.position_of(event_id)))
          AND (aggregate_type IS NULL OR d.aggregate_type = aggregate_type)
          AND (aggregate_id IS NULL OR d.aggregate_id = aggregate_id)
          AND (event_type IS NULL OR d.event_type = event_type)
          AND (error_code IS NULL OR d.error_code = error_code)
          AND (failed_after IS NULL OR d.failed_at >= failed_after)
          AND (failed_before IS NULL OR d.failed_at < failed_before)
          -- A discarded one that blocks its aggregate keeps its state until its relay has taken that up.
          AND d.position NOT IN (SELECT q.position FROM outbox.request q WHERE q.kind = 'x')
        ORDER BY d.position LIMIT max_events;
END $$;
COMMENT ON FUNCTION outbox.chosen_dead_letters IS 'the positions of the dead letters that match all arguments given';

-- A dead letter keeps its state when the policy changes, so skipped ones can be left from an earlier policy.
CREATE FUNCTION outbox.refuse_overtaken(positions bigint[]) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    policy text := current_setting('outbox.poison_policy');
    skipped bigint := (SELECT count(*) FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.state = 'f');
BEGIN
    IF skipped > 0 AND policy <> 'skip' AND current_setting('outbox.preserve_aggregate_order')::boolean THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = 'later events may have overtaken some of these dead letters',
            DETAIL = format('They would arrive out of order, although outbox.poison_policy is %s. '
                            'Dead letters that were skipped: %s.', policy, skipped),
            HINT = 'To redrive all others, run SELECT outbox.redrive(event_id) FROM outbox.dead_letters '
                   'WHERE state <> ''skipped'' ORDER BY position; to send the skipped ones out of order, name each, '
                   'as in SELECT outbox.redrive(event_id) FROM outbox.dead_letters WHERE state = ''skipped'' '
                   'ORDER BY position;';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.refuse_overtaken IS
'part of outbox.redrive(): refuses skipped dead letters if the policy keeps the order';

CREATE FUNCTION outbox.redrive(
    event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, event_type text DEFAULT NULL,
    error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL, failed_before timestamptz DEFAULT NULL,
    max_events bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    parked bigint[];
    positions bigint[];
    redriven bigint;
BEGIN
    PERFORM outbox.require_lease();
    positions := ARRAY(SELECT outbox.chosen_dead_letters(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after, failed_before, max_events));
    IF positions = '{}' THEN
        RETURN 0;
    END IF;
    PERFORM outbox.refuse_overtaken(positions) WHERE event_id IS NULL;
    parked := ARRAY(SELECT DISTINCT d.agg_hash FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.state = 'p');
    -- A parked aggregate comes back as a whole. All rows are locked in one order, or two calls at once might deadlock.
    SELECT array_agg(pos) INTO positions
    FROM (SELECT d.position AS pos FROM outbox.delivery d
          WHERE d.state IN ('f', 'b', 'p') AND (d.position = ANY (positions) OR d.state = 'p' AND d.agg_hash = ANY (parked))
          ORDER BY d.position FOR UPDATE) locked;
    IF EXISTS (SELECT FROM outbox.delivery d WHERE d.position = ANY (positions) AND d.last_error ~ 'another event has this id') THEN
        RAISE unique_violation USING MESSAGE = 'cannot redrive an event whose id belongs to another event',
            DETAIL = 'Consumers would drop it as a duplicate.',
            HINT = 'Enqueue such events again with new ids. Then run SELECT outbox.discard(''has a new id'', event_id) '
                   'FROM outbox.dead_letters WHERE last_error ~ ''another event has this id'';';
    END IF;
    -- outbox.unbridge() withholds all unfinished events, but only an aggregate's first one is a blocking dead letter.
    UPDATE outbox.log l SET refusal = NULL FROM outbox.log head
    WHERE head.position = ANY (positions) AND head.refusal ^@ 'the bridge was removed'
      AND l.agg_key = ANY (outbox.aggregate_keys(head.aggregate_type, head.aggregate_id, head.position))
      AND l.position > head.position AND l.refusal = head.refusal
      AND EXISTS (SELECT FROM outbox.delivery d WHERE d.position = head.position AND d.state = 'b');
    -- The operator overrules the bridge, except for a malformed event, of which the log has only a part.
    UPDATE outbox.log l SET refusal = NULL
    WHERE l.position = ANY (positions) AND NOT l.refusal ^@ 'malformed ' AND l.refusal <> 'erased';
    WITH changed AS (
        UPDATE outbox.delivery d
        SET state = 'r', attempts = 0, next_attempt_at = pg_catalog.clock_timestamp(), failed_at = NULL
        WHERE d.position = ANY (positions)
        RETURNING d.position AS pos, d.agg_hash AS agg
    ), asked AS (
        INSERT INTO outbox.request (kind, agg_hash, position)
        SELECT 'r', agg, pos FROM changed WHERE agg <> ALL (parked)
        UNION ALL
        SELECT 'p', agg, min(pos) FROM changed WHERE agg = ANY (parked) GROUP BY agg
    )
    SELECT count(*) INTO redriven FROM changed;
    IF redriven > 0 THEN
        PERFORM outbox.tell_relays();
    END IF;
    RETURN redriven;
END $$;
COMMENT ON FUNCTION outbox.redrive IS
'sends again the dead letters that match all given arguments, or all dead letters without arguments, and returns their number. They keep their event_id and get new attempts. A parked aggregate is sent as a whole, in order.
A skipped dead letter arrives after later events. So under the policies block and park, it must be named by its event_id, or the call fails with SQLSTATE 55000';

CREATE FUNCTION outbox.check_discard(reason text, filters integer) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coalesce(reason, '') = '' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a reason must be given', DETAIL = 'It is recorded with the event.';
    END IF;
    IF filters = 0 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'no events are named',
            DETAIL = 'The first argument is the reason. The others select the events to discard.',
            HINT = CASE WHEN reason ~* '^[0-9a-f-]{36}$'
                THEN format('To discard that event, run SELECT outbox.discard(''unwanted'', event_id => %L);', reason)
                ELSE 'Give an event_id, an aggregate, an event type, an error code or a time range.' END;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_discard IS 'part of outbox.discard(): refuses a call without a reason or a filter';

CREATE FUNCTION outbox.discard(
    reason text,
    event_id uuid DEFAULT NULL, aggregate_type text DEFAULT NULL, aggregate_id text DEFAULT NULL, event_type text DEFAULT NULL,
    error_code integer DEFAULT NULL, failed_after timestamptz DEFAULT NULL, failed_before timestamptz DEFAULT NULL,
    max_events bigint DEFAULT NULL)
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    positions bigint[];
    dead bigint;
    pending bigint := 0;
BEGIN
    PERFORM outbox.check_discard(
        reason, num_nonnulls(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after,
                             failed_before));
    PERFORM outbox.require_lease();
    positions := ARRAY(SELECT outbox.chosen_dead_letters(event_id, aggregate_type, aggregate_id, event_type, error_code, failed_after, failed_before, max_events));
    WITH chosen AS MATERIALIZED (
        SELECT d.position AS pos, d.agg_hash AS agg, d.state AS was
        FROM outbox.delivery d
        WHERE d.state IN ('f', 'b', 'p') AND d.position = ANY (positions)
        ORDER BY d.position FOR UPDATE
    ), changed AS (
        UPDATE outbox.delivery d
        SET state = 'x', next_attempt_at = NULL, discarded_at = pg_catalog.clock_timestamp(), discarded_by = session_user, discard_reason = reason
        WHERE d.position IN (SELECT pos FROM chosen WHERE was IN ('f', 'p'))
    ), asked AS (
        -- The aggregate waits for this one: its relay must know.
        INSERT INTO outbox.request (kind, agg_hash, position, reason) SELECT 'x', agg, pos, reason FROM chosen WHERE was = 'b'
        UNION ALL
        -- The aggregate may have been parked because of this one.
        SELECT 'x', agg, min(pos), reason FROM chosen WHERE was = 'p' GROUP BY agg
    )
    SELECT count(*) INTO dead FROM chosen;
    IF dead = 0 AND event_id IS NOT NULL THEN
        INSERT INTO outbox.request (kind, agg_hash, position, reason)
        SELECT 'x', outbox.aggregate_hash(l.aggregate_type, l.aggregate_id), l.position, reason
        FROM outbox.log l LEFT JOIN outbox.delivery d ON d.position = l.position
        WHERE l.position = (SELECT outbox.position_of(event_id)) AND (aggregate_type IS NULL OR l.aggregate_type = aggregate_type)
          AND (aggregate_id IS NULL OR l.aggregate_id = aggregate_id) AND (event_type IS NULL OR l.event_type = event_type)
          AND num_nonnulls(error_code, failed_after, failed_before) = 0
          AND (d.state = 'r' OR d.position IS NULL AND outbox.settled_at(l.position) IS NULL);
        GET DIAGNOSTICS pending = ROW_COUNT;
    END IF;
    IF dead + pending > 0 THEN
        PERFORM outbox.tell_relays();
    END IF;
    RETURN dead + pending;
END $$;
COMMENT ON FUNCTION outbox.discard IS
'gives up the dead letters that match all given arguments, or one pending event named by its event_id, and returns their number. An aggregate that they blocked continues, and outbox.discarded_events records the reason';

-- pg_dump reads every sequence that belongs into a dump, even with --schema-only.
INSERT INTO outbox.privileges VALUES ('public', 'SELECT', 'request_id_seq', NULL, '1.2.0');
INSERT INTO outbox.privileges SELECT 'monitor', 'SELECT', unnest('{dead_letters, discarded_events, blocked_aggregates}'::name[]);
INSERT INTO outbox.privileges SELECT 'operator', 'EXECUTE', unnest('{redrive, discard}'::name[]);
