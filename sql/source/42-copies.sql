-- ---------------------------------------------------------------- copies
-- COPY: a copy of a source has the original's routes and streams, and its sidecar would publish and erase there.

CREATE TABLE IF NOT EXISTS outbox.source_identity (
    one      boolean PRIMARY KEY DEFAULT true CHECK (one),
    database name,                          -- NULL: the next sidecar that gets the lease records it
    streams  text[]  NOT NULL DEFAULT '{}', -- each outbox.stream that a holder has had, or the owner has confirmed
    original uuid                           -- the id from before outbox.source_detach(), until a sidecar has read
);
INSERT INTO outbox.source_identity SELECT WHERE NOT EXISTS (SELECT FROM outbox.source_identity);
COMMENT ON TABLE outbox.source_identity IS 'one row: the name and the default streams with which this source was read';

-- REWIND: recovery empties an unlogged table, and a dump gives the row another xmin. A clean restart does neither.
-- Running the kit again must not bring the row back.
CREATE UNLOGGED TABLE IF NOT EXISTS outbox.source_continuity AS SELECT pg_current_xact_id() AS xid;
COMMENT ON TABLE outbox.source_continuity IS
'has a row with its own xmin unless this database was restored, promoted or recovered since the last receipt';

CREATE OR REPLACE FUNCTION outbox.source_check_identity(request jsonb, is_holder boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    recorded outbox.source_identity := (SELECT i FROM outbox.source_identity i);
    stream text := request->>'stream';
    difference text;
BEGIN
    IF recorded.original = (request->>'source')::uuid THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'this sidecar belongs to the original of this copy',
            DETAIL = 'It has the routes and streams from before outbox.source_detach().',
            HINT = 'Start a sidecar with an empty directory. If this database is no copy, call '
                   'outbox.source_confirm() as its owner, and keep this sidecar.';
    ELSIF is_holder THEN
        RETURN;
    ELSIF recorded.database <> current_database() THEN
        difference := format('it was read as database "%s", and is now "%s"', recorded.database, current_database());
    ELSIF recorded.streams <> '{}' AND stream <> ALL (recorded.streams) THEN
        difference := format('its default stream was %s, and this sidecar has %s',
                             array_to_string(recorded.streams, ' or '), stream);
    ELSE
        RETURN;
    END IF;
    RAISE object_not_in_prerequisite_state USING MESSAGE = 'the source may be a copy: ' || difference,
        DETAIL = 'The sidecar of a copy would publish and erase in the streams of the original.',
        HINT = format('If it is a copy, give its sidecar its own NATS account, '
                      'and run SELECT outbox.source_detach(); there as its owner. '
                      'If it is the original or replaces it, run SELECT outbox.source_confirm(%L);', stream);
END $$;
COMMENT ON FUNCTION outbox.source_check_identity IS
'part of outbox.source_read(): refuses a sidecar if this database may be a copy of the one that was read';

-- Earlier streams stay, so that the old and the new sidecar of a rolling deploy can run side by side.
CREATE OR REPLACE FUNCTION outbox.source_record_identity(stream text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    named text[] := array_remove(ARRAY[stream], NULL);  -- The last report of a sidecar of 1.3.0 names none.
BEGIN
    UPDATE outbox.source_identity i
    SET database = current_database(), streams = named || array_remove(i.streams, stream), original = NULL
    WHERE i.database IS DISTINCT FROM current_database() OR NOT i.streams @> named;
END $$;
COMMENT ON FUNCTION outbox.source_record_identity IS
'records the name of this database, and a default stream that its sidecars may have';

CREATE OR REPLACE FUNCTION outbox.source_confirm(stream text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (stream COLLATE "C" ~ '^[!-~]{1,255}$' AND translate(stream, '.*>/' || chr(92), '') = stream) IS NOT TRUE THEN
        RAISE invalid_parameter_value USING MESSAGE = format('%L is not the name of a stream', stream),
            DETAIL = 'A name has 1 to 255 ASCII characters without spaces, dots, wildcards and slashes.',
            HINT = 'Give the sidecar''s outbox.stream, which is OUTBOX by default.';
    END IF;
    LOCK TABLE outbox.source_version IN EXCLUSIVE MODE;
    UPDATE outbox.source_state s SET id = i.original FROM outbox.source_identity i WHERE i.original IS NOT NULL;
    PERFORM outbox.source_record_identity(stream);
END $$;
COMMENT ON FUNCTION outbox.source_confirm IS
'confirms that this database is the original source or replaces it, so that a sidecar with this default stream may read
it. That sidecar gets the saved routes, and publishes and erases in their streams';

CREATE OR REPLACE FUNCTION outbox.source_detach() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    LOCK TABLE outbox.source_version IN EXCLUSIVE MODE;
    UPDATE outbox.source_identity i SET database = NULL, streams = '{}', original = coalesce(i.original, s.id)
    FROM outbox.source_state s WHERE true;
    UPDATE outbox.source_state
    SET id = DEFAULT, had_protocol_1 = false, configured_at = NULL, configuration = NULL, marks = NULL, finding = NULL
    WHERE true;
    DELETE FROM outbox.source_request q WHERE q.state IN ('waiting', 'queued', 'running', 'stopped');
    -- Its handlers would repeat the original's work, and its sidecar would take the original's NATS consumers.
    UPDATE outbox.subscription SET paused = true WHERE true;
    IF FOUND THEN
        RAISE WARNING 'the queues of this copy are paused'
            USING DETAIL = 'They still name the streams and NATS consumers of the original.',
            HINT = 'Resume them only if the sidecar of this copy has its own NATS server or account.';
    END IF;
    PERFORM outbox.tell_consumers(true);
    -- The copy's first sidecar need not wait for the lease of the original's.
    UPDATE outbox.source_receipt r SET claim = 0
    WHERE r.id = (SELECT max(l.id) FROM outbox.source_receipt l) AND r.claim > 0;
END $$;
COMMENT ON FUNCTION outbox.source_detach IS
'makes a copy a source of its own. It forgets the routes, pauses, streams, unfinished requests and `ce-source` of its
original, and refuses the original''s sidecars. Its events stay, and its queues are paused';
