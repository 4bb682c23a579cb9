-- ------------------------------------------------- the record of requests
-- An operator's call only adds a row, and only outbox.source_read() changes one. So neither waits for the other.
-- The sidecar's half is sql/install/bridge/requests.sql, and src/bridge/README.md explains both.

DO $$
BEGIN
    IF to_regclass('outbox.source_request') IS NOT NULL THEN
        RETURN;
    END IF;

    -- The columns of type bytea hold JSON in UTF-8, which this database's encoding may be unable to hold.
    CREATE TABLE outbox.source_request (
        n            bigint      GENERATED ALWAYS AS IDENTITY,
        request_id   uuid        PRIMARY KEY,  -- for a replay, this is its batch_id
        action       text        NOT NULL,     -- the name of the function
        replay       uuid,                     -- the replay that it starts, cancels or resumes
        call         bytea,                    -- the arguments and the caller; null for a replay begun on a sidecar
        requested_by name        NOT NULL DEFAULT session_user,
        requested_at timestamptz NOT NULL DEFAULT clock_timestamp(),
        state        text        NOT NULL DEFAULT 'waiting',
        reported_at  timestamptz,
        outcome      bytea,                    -- the result or the error; for a replay, the sidecar's job
        unfinished   int8multirange            -- the numbers of the events that were unfinished when the replay began
    );
    CREATE INDEX source_request_waiting ON outbox.source_request (n) WHERE state = 'waiting';
    ALTER TABLE outbox.source_request ALTER call SET STATISTICS 0, ALTER outcome SET STATISTICS 0;
END $$;
COMMENT ON TABLE outbox.source_request IS 'what operators have asked of the sidecars; read it through outbox.requests';
COMMENT ON SEQUENCE outbox.source_request_n_seq IS 'the order in which requests are carried out';

-- A sidecar that lacks events of earlier receipts does not know all dead letters, so it can only pause and resume.
-- Those two must not wait, because a pause can keep it from reading on.
CREATE OR REPLACE FUNCTION outbox.source_due_requests(c outbox.source_receipt, given bigint[]) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    has_all boolean;
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.source_request q WHERE q.state = 'waiting') THEN
        RETURN NULL;
    END IF;
    has_all := c.mended IS NULL AND NOT outbox.source_has_repeats(given)
               AND NOT EXISTS (SELECT FROM outbox.source_failure f WHERE f.n > c.top);
    RETURN (
        SELECT jsonb_agg(due ORDER BY due.n)
        FROM (SELECT q.n, q.request_id, q.action, encode(q.call, 'hex') AS call,
                     (SELECT encode(j.outcome, 'hex') FROM outbox.source_request j
                      WHERE j.request_id = q.replay AND j.state <> 'failed') AS job
              FROM outbox.source_request q
              WHERE q.state = 'waiting' AND (has_all OR q.action IN ('pause', 'resume'))
              ORDER BY q.n LIMIT 100) due);
END $$;
COMMENT ON FUNCTION outbox.source_due_requests IS
'part of outbox.source_read(): the oldest requests that the holder of the lease can carry out';

-- A sidecar names the replays that it takes for unfinished, because another one may have ended them.
CREATE OR REPLACE FUNCTION outbox.source_handed_replays(named jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT jsonb_agg(encode(q.outcome, 'hex') ORDER BY q.n) FROM outbox.source_request q
        WHERE q.state IN ('queued', 'running', 'stopped')
           OR q.state IN ('done', 'cancelled') AND named @> to_jsonb(q.request_id));
END $$;
COMMENT ON FUNCTION outbox.source_handed_replays IS
'part of outbox.source_read(): the replays that a new holder of the lease must know';

-- A replay that was begun on a sidecar gets its row here. Call this after the report's events are finished.
CREATE OR REPLACE FUNCTION outbox.source_finish_requests(outcomes jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO outbox.source_request AS q (request_id, action, replay, state, reported_at, outcome)
    SELECT o.request_id, o.action, CASE o.action WHEN 'replay' THEN o.request_id END, o.state, clock_timestamp(),
           decode(o.outcome, 'hex')
    FROM jsonb_to_recordset(outcomes) o (request_id uuid, action text, state text, outcome text)
    ON CONFLICT (request_id) DO UPDATE
    SET state = excluded.state, reported_at = excluded.reported_at, outcome = excluded.outcome
    WHERE q.state NOT IN ('done', 'failed');
    UPDATE outbox.source_request q
    SET unfinished = (SELECT coalesce(range_agg(r.open), '{}') FROM outbox.source_receipt r)
    FROM jsonb_to_recordset(outcomes) o (request_id uuid, is_planned boolean)
    WHERE q.request_id = o.request_id AND o.is_planned AND q.unfinished IS NULL;
    IF outcomes @> '[{"state": "done"}]' THEN
        DELETE FROM outbox.source_request q
        WHERE q.state IN ('done', 'failed', 'cancelled') AND q.reported_at < clock_timestamp() - interval '30 days';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_finish_requests IS
'part of outbox.source_read(): records the outcomes of requests and the progress of replays, and removes old ones';
