-- ------------------------------------------------- replays from the source
-- A sidecar asks for the events that other sidecars have published. src/replay/README.md explains both halves.

CREATE OR REPLACE FUNCTION outbox.source_runs(after bigint, up_to bigint)
RETURNS TABLE (first bigint, next bigint, shift bigint) LANGUAGE sql STABLE AS $$
    SELECT lower(u) - m.shift, upper(u) - m.shift, m.shift
    FROM (SELECT r.first - r.number, range_agg(int8range(r.first, r.first + r.count))
          FROM outbox.source_sent s, unnest(s.numbers, s.positions, s.counts) r (number, first, count)
          WHERE s.lowest BETWEEN (after + 1) / 1000 * 1000 AND up_to
          GROUP BY 1) m (shift, positions),
         unnest(m.positions * int8multirange(int8range(after, up_to, '(]'))) u
$$;
COMMENT ON FUNCTION outbox.source_runs IS
'the ranges of numbers that were published with these positions. A position is the number plus the shift';

-- The names of the filter come as UTF-8 in hex, because this database's encoding may lack their characters.
CREATE OR REPLACE FUNCTION outbox.source_aggregate_numbers(filter jsonb, most integer) RETURNS SETOF bigint
LANGUAGE plpgsql AS $$
DECLARE
    of_type text COLLATE "C";
    of_id text COLLATE "C";
BEGIN
    of_type := convert_from(decode(filter->>'aggregate_type', 'hex'), 'UTF8');
    of_id := convert_from(decode(filter->>'aggregate_id', 'hex'), 'UTF8');
    RETURN QUERY
        SELECT e.n FROM outbox.source_event e
        WHERE hashtext(e.aggregate_id COLLATE "C") = hashtext(of_id)
          AND e.aggregate_type = of_type AND e.aggregate_id = of_id
        LIMIT most;
EXCEPTION WHEN untranslatable_character THEN
    RETURN;  -- No event has that name.
END $$;
COMMENT ON FUNCTION outbox.source_aggregate_numbers IS
'the numbers of the events of a filter''s aggregate, up to a limit; null for no limit';

-- "found_events" maps positions to numbers. Reports overlap within a block, so it ends where a block does.
CREATE OR REPLACE FUNCTION outbox.source_find_aggregate(
    filter jsonb, after bigint, INOUT up_to bigint, OUT found_events jsonb)
LANGUAGE plpgsql AS $$
DECLARE
    from_time timestamptz := filter->>'from_time';
    wanted int8multirange := (SELECT range_agg(int8range(n, n + 1))
                              FROM outbox.source_aggregate_numbers(filter, NULL) n);
    positions text[] := '{}';
    numbers text[] := '{}';
    block bigint;
    hit record;
BEGIN
    -- No index leads from a number to its position. So the calls pass over all reports, and each must end soon.
    up_to := least(up_to, (SELECT s.lowest / 1000 * 1000 - 1 FROM outbox.source_sent s
                           WHERE wanted IS NOT NULL AND s.lowest > after AND s.read_at >= from_time
                           ORDER BY s.lowest OFFSET 20000 LIMIT 1));
    FOR hit IN
        SELECT s.lowest / 1000 AS block, n + r.first - r.number AS position, n
        FROM outbox.source_sent s, unnest(s.numbers, s.positions, s.counts) r (number, first, count),
             generate_series(r.number, r.number + r.count - 1) n
        WHERE wanted IS NOT NULL AND s.lowest BETWEEN (after + 1) / 1000 * 1000 AND up_to AND s.read_at >= from_time
          AND int8range(r.number, r.number + r.count) && wanted AND n <@ wanted
          AND n + r.first - r.number BETWEEN after + 1 AND up_to
        ORDER BY s.lowest
    LOOP
        IF hit.block > block AND cardinality(numbers) >= 1000 THEN
            up_to := hit.block * 1000 - 1;
            EXIT;
        END IF;
        block := hit.block;
        positions := positions || hit.position::text;
        numbers := numbers || hit.n::text;
    END LOOP;
    found_events := jsonb_object(positions, numbers);
END $$;
COMMENT ON FUNCTION outbox.source_find_aggregate IS
'part of outbox.source_read(): finds about the next 1,000 published events of one aggregate, and reads no other event';

-- If the filter has "found_events", only those are read. If it names a replay in "as_of", the events that were
-- published after that began are left out. The replay may have passed their predecessors.
CREATE OR REPLACE FUNCTION outbox.source_published(filter jsonb, after bigint, up_to bigint)
RETURNS TABLE (
    sequence bigint, event_id uuid, created_at timestamptz, occurred_at timestamptz, not_before timestamptz,
    aggregate_version bigint, payload_kind "char", aggregate_type text, aggregate_id text, event_type text,
    subject text, content_type text, dataschema text, headers jsonb, payload bytea)
LANGUAGE sql STABLE AS $$
    SELECT e.n + r.shift, e.event_id, e.created_at, coalesce(e.occurred_at, e.created_at), e.not_before,
           e.aggregate_version, e.payload_kind, e.aggregate_type, e.aggregate_id, e.event_type, e.subject,
           e.content_type, e.dataschema, e.headers, e.payload
    FROM (SELECT (filter->>'from_time')::timestamptz, (filter->>'to_time')::timestamptz,
                 decode(filter->>'aggregate_type', 'hex'), decode(filter->>'aggregate_id', 'hex'),
                 decode(filter->>'event_type', 'hex'),
                 -- The union decompresses the value here, and not for each event.
                 (SELECT q.unfinished + '{}' FROM outbox.source_request q
                  WHERE q.request_id = (filter->>'as_of')::uuid)
          OFFSET 0) f (from_time, to_time, aggregate_type, aggregate_id, event_type, unfinished),
         (SELECT * FROM outbox.source_runs(after, up_to) WHERE filter->'found_events' IS NULL
          UNION ALL
          SELECT n::bigint, n::bigint + 1, at::bigint - n::bigint
          FROM jsonb_each_text(filter->'found_events') one (at, n)) r,
         LATERAL (
             SELECT * FROM outbox.source_event s
             WHERE s.n >= r.first AND s.n < r.next AND s.payload_kind <> 'e' AND (s.n <@ f.unfinished) IS NOT TRUE
               AND s.created_at BETWEEN f.from_time AND f.to_time
               AND (f.aggregate_type IS NULL OR convert_to(s.aggregate_type, 'UTF8') = f.aggregate_type)
               AND (f.aggregate_id IS NULL OR convert_to(s.aggregate_id, 'UTF8') = f.aggregate_id)
               AND (f.event_type IS NULL OR convert_to(s.event_type, 'UTF8') = f.event_type)
             OFFSET 0) e
$$;
COMMENT ON FUNCTION outbox.source_published IS
'the events that were published with these positions, match a filter, and are not erased';

-- Only the sidecar can tell an event's subject, and whether its log has the event. If it must, it asks for details,
-- and then each event is a group of its own, without a last position and time. jsonb would cost several times as much.
CREATE OR REPLACE FUNCTION outbox.source_survey(filter jsonb, after bigint, up_to bigint, has_details boolean)
RETURNS json LANGUAGE plpgsql AS $$
BEGIN
    IF has_details THEN
        RETURN (
            SELECT json_agg(g)
            FROM (SELECT encode(convert_to(p.event_type, 'UTF8'), 'hex') AS event_type, 1 AS events,
                         octet_length(p.payload) AS bytes, p.sequence AS first_position, p.created_at AS first_time,
                         p.event_id, p.occurred_at,
                         encode(convert_to(p.aggregate_type, 'UTF8'), 'hex') AS aggregate_type,
                         encode(convert_to(p.aggregate_id, 'UTF8'), 'hex') AS aggregate_id,
                         encode(convert_to(p.subject, 'UTF8'), 'hex') AS subject
                  FROM outbox.source_published(filter, after, up_to) p) g);
    END IF;
    RETURN (
        SELECT json_agg(g)
        FROM (SELECT encode(convert_to(p.event_type, 'UTF8'), 'hex') AS event_type, count(*) AS events,
                     sum(octet_length(p.payload)) AS bytes, min(p.sequence) AS first_position,
                     max(p.sequence) AS last_position, min(p.created_at) AS first_time, max(p.created_at) AS last_time
              FROM outbox.source_published(filter, after, up_to) p
              GROUP BY p.event_type) g);
END $$;
COMMENT ON FUNCTION outbox.source_survey IS
'part of outbox.source_read(): counts the events of a replay among these positions, for each event type';

-- The horizon only rises, so a check after the page's query also holds for the snapshot of that query.
CREATE OR REPLACE FUNCTION outbox.source_check_kept(from_time timestamptz, after bigint, up_to bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    trimmed outbox.source_horizon := (SELECT h FROM outbox.source_horizon h WHERE h.cause = 'trimmed');
BEGIN
    -- Only a replay that another sidecar has planned for its own log can be before all recorded positions.
    IF EXISTS (SELECT FROM outbox.source_horizon h WHERE h.cause <> 'trimmed' AND h.up_to >= from_time)
        AND NOT EXISTS (SELECT FROM outbox.source_sent s WHERE s.lowest <= after + 1) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the source has no ce-sequence for the oldest events; start a new replay with a later from_time';
    ELSIF (trimmed.up_to >= from_time) IS NOT TRUE THEN
        RETURN;
    ELSIF trimmed.position > after OR EXISTS (
        SELECT FROM outbox.source_runs(after, up_to) r
        WHERE (SELECT count(*) FROM outbox.source_event e WHERE e.n >= r.first AND e.n < r.next) < r.next - r.first)
    THEN
        -- The sidecar's health() knows the words "start a new replay".
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'the source has removed events before they were sent; start a new replay with a later from_time';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_kept IS
'part of outbox.source_read(): fails if events that a replay has yet to send may have been trimmed';

CREATE OR REPLACE FUNCTION outbox.source_check_replayer(request jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.source_state s WHERE s.id = (request->>'source')::uuid) THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'this sidecar belongs to another source',
            HINT = 'Correct the connection string, or start a sidecar with an empty directory.';
    ELSIF NOT EXISTS (SELECT FROM outbox.source_receipt r WHERE r.id >= (request->>'receipt')::bigint) THEN
        RAISE serialization_failure USING MESSAGE = 'the source was set back, and the sidecar has not read it since',
            HINT = 'Wait until the state in outbox.bridge_status is active.';
    ELSIF EXISTS (SELECT FROM outbox.source_resent r WHERE r.reserved >= (request->>'up_to')::bigint) THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = 'outbox.source_resend() has given the events new positions; start a new replay instead';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_check_replayer IS
'part of outbox.source_read(): fails unless this is the source as the replaying sidecar knows it';

-- Blocks that were read before the time are passed over. The range is empty, and ends at "up_to", if no other follows.
CREATE OR REPLACE FUNCTION outbox.source_next_blocks(
    from_time timestamptz, blocks integer, INOUT after bigint, INOUT up_to bigint)
LANGUAGE plpgsql AS $$
DECLARE
    block bigint := (SELECT s.lowest / 1000 FROM outbox.source_sent s
                     WHERE s.lowest BETWEEN (after + 1) / 1000 * 1000 AND up_to AND s.read_at >= from_time
                     ORDER BY s.lowest LIMIT 1);
BEGIN
    up_to := least(up_to, (block + blocks) * 1000 - 1);
    after := least(greatest(after, coalesce(block * 1000 - 1, up_to)), up_to);
END $$;
COMMENT ON FUNCTION outbox.source_next_blocks IS
'part of outbox.source_read(): narrows the positions that a replay has left to those that one call covers';

-- It leaves out the events that wait for an operator or for their time, as any replay does. Any number of those can
-- come first, but a large backlog must not be read whole, so it looks at more and more, up to the end of the range.
-- It ignores event_type, because the sidecar's check of repeated events must see the other types published.
CREATE OR REPLACE FUNCTION outbox.source_has_pending(filter jsonb, requested_at timestamptz) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    last_time timestamptz := least((filter->>'to_time')::timestamptz, requested_at);
    most integer := 10000;
    numbers bigint[];
BEGIN
    LOOP
        numbers := ARRAY(SELECT outbox.pending_positions(most));
        PERFORM FROM (
            SELECT p.aggregate_type, p.aggregate_id
            FROM (SELECT e.aggregate_type, e.aggregate_id, e.created_at,
                         bool_or(e.not_before > requested_at)
                             OVER (PARTITION BY e.aggregate_type, e.aggregate_id ORDER BY e.n) AS waits_for_time
                  FROM outbox.source_event e WHERE e.n = ANY (numbers)) p
            WHERE p.waits_for_time IS NOT TRUE
              AND p.created_at BETWEEN (filter->>'from_time')::timestamptz AND last_time
              AND (convert_to(p.aggregate_type, 'UTF8') = decode(filter->>'aggregate_type', 'hex')) IS NOT FALSE
              AND (convert_to(p.aggregate_id, 'UTF8') = decode(filter->>'aggregate_id', 'hex')) IS NOT FALSE
              AND p.aggregate_type NOT IN (
                  SELECT s.aggregate_type FROM outbox.pauses s WHERE s.aggregate_type IS NOT NULL AND s.subject IS NULL)
            EXCEPT SELECT d.aggregate_type, d.aggregate_id FROM outbox.dead_letters d WHERE d.state <> 'skipped') due;
        EXIT WHEN FOUND OR cardinality(numbers) < most
            OR (SELECT e.created_at FROM outbox.source_event e WHERE e.n = numbers[most]) > last_time;
        most := 4 * most;
    END LOOP;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.source_has_pending IS
'part of outbox.source_read(): whether a sidecar has yet to publish or to report events of this time';

-- Each call of outbox.source_find_aggregate() reads all events of the aggregate, so a scan is cheaper for a large one.
CREATE OR REPLACE FUNCTION outbox.source_replay_plan(filter jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    large CONSTANT integer := 50000;
BEGIN
    RETURN coalesce((SELECT to_jsonb(h) FROM outbox.source_horizon h ORDER BY h.up_to DESC LIMIT 1), '{}')
        || jsonb_build_object('by_aggregate', filter->'aggregate_id' IS NOT NULL
                              AND (SELECT count(*) FROM outbox.source_aggregate_numbers(filter, large)) < large)
        || jsonb_build_object('has_pending', (
               SELECT outbox.source_has_pending(filter, q.requested_at)
               FROM outbox.source_request q WHERE q.request_id = (filter->>'batch_id')::uuid));
END $$;
COMMENT ON FUNCTION outbox.source_replay_plan IS
'part of outbox.source_read(): the horizon, whether a replay should use the index of the aggregates, and whether
it should wait';

-- The key "replay" says what the sidecar wants: horizon, survey, details or events. The answer names the position that
-- the call has reached. Events follow it, with their positions in the first column. They may end before that position,
-- because a page has a limit in bytes.
CREATE OR REPLACE FUNCTION outbox.source_replay(request jsonb)
RETURNS TABLE (
    answer text, event_id uuid, created_at timestamptz, occurred_at timestamptz, not_before timestamptz,
    aggregate_version bigint, priority bigint, payload_kind "char", aggregate_type text, aggregate_id text,
    event_type text, subject text, content_type text, dataschema text, headers text, payload bytea)
LANGUAGE plpgsql AS $$
DECLARE
    wanted text := request->>'replay';
    from_time timestamptz := request->>'from_time';
    asked_after bigint := request->>'after';
    max_bytes integer := request->>'bytes';
    must_be_whole boolean := request @> '{"whole": true}';
    after bigint := asked_after;
    reached bigint := request->>'up_to';
    found_events jsonb;
BEGIN
    PERFORM outbox.source_check_replayer(request);
    -- A sidecar that stops receiving would hold back VACUUM.
    PERFORM set_config('tcp_user_timeout', '10s', true);
    IF wanted = 'horizon' THEN
        answer := outbox.source_replay_plan(request);
    -- The index does not show what trimming has removed.
    ELSIF request @> '{"by_aggregate": true}' AND NOT (must_be_whole AND EXISTS (
        SELECT FROM outbox.source_horizon h WHERE h.cause = 'trimmed' AND h.up_to >= from_time))
    THEN
        SELECT * INTO reached, found_events FROM outbox.source_find_aggregate(request, after, reached);
        request := request || jsonb_build_object('found_events', found_events);
    ELSE
        SELECT * INTO after, reached FROM outbox.source_next_blocks(
            from_time, CASE wanted WHEN 'survey' THEN 20 WHEN 'details' THEN 5 ELSE 1 END, after, reached);
    END IF;
    answer := coalesce(answer, json_build_object('reached', reached, 'groups', CASE
        WHEN wanted IN ('survey', 'details') THEN outbox.source_survey(request, after, reached, wanted = 'details')
        END)::text);
    RETURN NEXT;
    IF wanted = 'events' THEN
        RETURN QUERY
            SELECT p.sequence::text, p.event_id, p.created_at, p.occurred_at, p.not_before, p.aggregate_version,
                   NULL::bigint, p.payload_kind, p.aggregate_type, p.aggregate_id, p.event_type, p.subject,
                   p.content_type, p.dataschema, p.headers::text, p.payload
            FROM (SELECT *, octet_length(e.payload) + coalesce(octet_length(e.headers::text), 0) AS bytes,
                         sum(octet_length(e.payload) + coalesce(octet_length(e.headers::text), 0))
                             OVER (ORDER BY e.sequence ROWS UNBOUNDED PRECEDING) AS total
                  FROM outbox.source_published(request, after, reached) e) p
            -- The first event always fits.
            WHERE p.total - p.bytes < max_bytes ORDER BY p.sequence LIMIT 1000;
        PERFORM outbox.source_check_kept(from_time, asked_after, reached) WHERE must_be_whole;
    END IF;
    PERFORM outbox.source_check_snapshot() WHERE current_setting('transaction_isolation') <> 'read committed';
END $$;
COMMENT ON FUNCTION outbox.source_replay IS
'part of outbox.source_read(): serves a sidecar''s replay, and writes nothing';
