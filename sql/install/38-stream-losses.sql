-- ------------------------------------------------ streams that lose events
-- See src/relay/loss.c and src/publish/broker_mark.c. A dump has both tables, so a copy holds its streams against them once it is armed.

CREATE TABLE outbox.stream_mark (
    stream           text    PRIMARY KEY,
    life             bigint  NOT NULL,             -- how many losses came before
    sequence         bigint  NOT NULL DEFAULT 0,   -- the highest one that the stream has acknowledged in this life
    named_sequence   bigint  NOT NULL DEFAULT 0,   -- where it has stored the event named_id; 0: unknown
    named_id         text    NOT NULL DEFAULT '',
    witness_sequence bigint  NOT NULL DEFAULT 0,   -- it had got so far by witness_ns of its server's clock; 0: unknown
    witness_ns       bigint  NOT NULL DEFAULT 0,
    created_ns       bigint  NOT NULL DEFAULT 0,
    refilled         boolean NOT NULL DEFAULT false, -- it has events from a repair, so a relay is to move the mark to its end
    absent           boolean NOT NULL DEFAULT false  -- the server says that it does not exist, which may pass
) WITH (fillfactor = 20, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 200, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = off);
COMMENT ON TABLE outbox.stream_mark IS 'how far each stream has acknowledged events; relays notice by it that a stream has lost some';
SELECT pg_catalog.pg_extension_config_dump('outbox.stream_mark', '');

-- Relays only insert, so they never wait for an operator's transaction.
CREATE TABLE outbox.stream_loss (
    stream       text        NOT NULL,
    life         bigint      NOT NULL,
    noticed_at   timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    evidence     text        NOT NULL,
    to_position  bigint      NOT NULL,
    runs         uuid[]      NOT NULL DEFAULT '{}',  -- the verifies that began later and cover its events
    unverifiable bigint,
    PRIMARY KEY (stream, life)
);
COMMENT ON TABLE outbox.stream_loss IS 'each loss that is neither verified nor forgotten; read it through outbox.stream_losses';
SELECT pg_catalog.pg_extension_config_dump('outbox.stream_loss', '');

CREATE VIEW outbox.stream_losses AS
SELECT DISTINCT ON (l.stream) l.stream, pg_catalog.min(l.noticed_at) OVER same AS noticed_at, pg_catalog.count(*) OVER same AS losses, l.evidence, l.to_position, l.unverifiable,
       pg_catalog.format('SELECT * FROM outbox.verify(stream => %L, to_position => %s, repair => true);', l.stream, l.to_position) AS remedy
FROM outbox.stream_loss l WINDOW same AS (PARTITION BY l.stream) ORDER BY l.stream, l.life DESC;
COMMENT ON VIEW outbox.stream_losses IS 'streams that were created again or went back, and are not verified yet; retention keeps their events. See docs/recovery.md';
COMMENT ON COLUMN outbox.stream_losses.stream IS 'the stream that may have lost events';
COMMENT ON COLUMN outbox.stream_losses.noticed_at IS 'when a relay first noticed it';
COMMENT ON COLUMN outbox.stream_losses.losses IS 'how often it has happened since then';
COMMENT ON COLUMN outbox.stream_losses.evidence IS 'what the relay saw the last time';
COMMENT ON COLUMN outbox.stream_losses.to_position IS 'the stream''s events up to this position are concerned';
COMMENT ON COLUMN outbox.stream_losses.unverifiable IS 'how many of them the last verify could not judge; null before a verify';
COMMENT ON COLUMN outbox.stream_losses.remedy IS 'the call that verifies and repairs them';

CREATE FUNCTION outbox.load_mark(
    stream text, with_ledger boolean, OUT life bigint, OUT sequence bigint, OUT named_sequence bigint, OUT named_id text,
    OUT witness_sequence bigint, OUT witness_ns bigint, OUT created_ns bigint, OUT refilled bigint, OUT highest bigint, OUT absent bigint)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    SELECT coalesce(m.life, 0), coalesce(m.sequence, 0), coalesce(m.named_sequence, 0), coalesce(m.named_id, ''), coalesce(m.witness_sequence, 0),
           coalesce(m.witness_ns, 0), coalesce(m.created_ns, 0), (m.refilled IS TRUE)::integer, (m.absent IS TRUE)::integer
    INTO life, sequence, named_sequence, named_id, witness_sequence, witness_ns, created_ns, refilled, absent
    FROM (SELECT) one LEFT JOIN outbox.stream_mark m ON m.stream = stream;
    highest := sequence;
    IF with_ledger THEN
        EXECUTE 'SELECT greatest($1, max(g.stream_sequence)) FROM outbox.ledger g WHERE g.bucket >= $2 AND g.stream = $3 AND g.stream_life = $4'
        INTO highest USING sequence, (SELECT coalesce(max(w.position), 0) / 1024 FROM outbox.watermark w), stream, life;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.load_mark IS 'a stream''s row of outbox.stream_mark, and the highest sequence on record; relays call it';

CREATE FUNCTION outbox.save_mark(
    stream text, life bigint, sequence bigint, named_sequence bigint, named_id text, witness_sequence bigint, witness_ns bigint, created_ns bigint,
    followed_refill boolean, loss text, was_absent boolean, absent boolean)
RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    INSERT INTO outbox.stream_mark VALUES (stream, life) ON CONFLICT DO NOTHING;
    IF loss <> '' THEN
        UPDATE outbox.stream_mark m SET life = life + 1, sequence = 0, named_sequence = 0, witness_sequence = 0, absent = false WHERE m.stream = stream AND m.life = life;
        IF NOT FOUND THEN
            RETURN false;
        END IF;
        -- The log itself could be locked, and a relay must not wait for that.
        INSERT INTO outbox.stream_loss (stream, life, evidence, to_position) VALUES (stream, life, loss, coalesce(pg_sequence_last_value('outbox.position'), 0));
        life := life + 1;
    END IF;
    -- Another relay may know more.
    UPDATE outbox.stream_mark m SET sequence = greatest(m.sequence, sequence), refilled = m.refilled AND NOT followed_refill,
        absent = CASE WHEN absent <> was_absent THEN absent ELSE m.absent END,
        named_sequence = greatest(m.named_sequence, named_sequence), named_id = CASE WHEN named_sequence > m.named_sequence THEN named_id ELSE m.named_id END,
        witness_sequence = greatest(m.witness_sequence, witness_sequence),
        witness_ns = CASE WHEN witness_sequence > m.witness_sequence THEN witness_ns ELSE m.witness_ns END,
        created_ns = CASE WHEN witness_sequence > m.witness_sequence THEN created_ns ELSE m.created_ns END
    WHERE m.stream = stream AND m.life = life;
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.save_mark IS 'moves a stream''s mark, and records a loss if one is given; false if another relay has recorded a loss meanwhile; relays call it';

CREATE FUNCTION outbox.loss_trouble(child integer) RETURNS text LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lost text;
BEGIN
    -- Version 1.0.0 recorded no stream.
    IF EXISTS (SELECT FROM outbox.stream_loss) THEN
        EXECUTE format('SELECT l.stream FROM outbox.stream_loss l WHERE EXISTS (SELECT FROM outbox.ledger_%s g
                        WHERE coalesce(g.stream, l.stream) = l.stream AND g.bucket <= l.to_position / 1024 AND g.bucket * 1024 + g.lo <= l.to_position)
                        ORDER BY l.stream LIMIT 1', child) INTO lost;
    END IF;
    IF lost IS NOT NULL OR NOT EXISTS (SELECT FROM outbox.stream_mark m WHERE m.absent) THEN
        RETURN 'stream ' || lost || ' may have lost some of its events: see outbox.stream_losses';
    END IF;
    -- No relay looks for a stream that is out of use, so its absence would never end.
    EXECUTE format('SELECT min(m.stream) FROM outbox.stream_mark m
                    WHERE m.absent AND (m.stream = current_setting(''outbox.stream'') OR m.stream IN (SELECT p.stream FROM outbox.route_partitions p))
                      AND EXISTS (SELECT FROM outbox.ledger_%s g WHERE coalesce(g.stream, m.stream) = m.stream)', child) INTO lost;
    RETURN 'stream ' || lost || ' does not exist, so it may have lost its events';
END $$;
COMMENT ON FUNCTION outbox.loss_trouble(integer) IS 'which loss or absent stream keeps a range from being removed; null: none';

CREATE FUNCTION outbox.cover_losses(run uuid, stream text, from_time timestamptz, to_time timestamptz, from_position bigint, to_position bigint)
RETURNS void LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    UPDATE outbox.stream_loss l SET runs = run || l.runs[1:99]
    WHERE l.stream = coalesce(stream, l.stream)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position < from_position)
      AND NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND e.position > to_position)
      AND (num_nonnulls(from_time, to_time) = 0
           OR NOT EXISTS (SELECT FROM outbox.log e WHERE e.position <= l.to_position AND (e.created_at < from_time OR e.created_at > to_time)));
END $$;
COMMENT ON FUNCTION outbox.cover_losses IS 'part of outbox.verify(): notes the losses of which a run that begins now checks all events';

-- A stream that is no longer in use, and has no events in the log, has no row in a run.
CREATE FUNCTION outbox.close_losses(run uuid) RETURNS boolean LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    closed text[];
BEGIN
    WITH gone AS (
        DELETE FROM outbox.stream_loss l WHERE run = ANY (l.runs) AND NOT EXISTS (
            SELECT FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND (r.missing > r.repaired OR r.unverifiable > 0))
        RETURNING l.stream)
    SELECT array_agg(g.stream) INTO closed FROM gone g;
    UPDATE outbox.stream_loss l SET unverifiable = r.unverifiable FROM outbox.verify_runs r WHERE r.batch_id = run AND r.stream = l.stream AND run = ANY (l.runs);
    UPDATE outbox.stream_mark m SET refilled = true
    WHERE m.stream = ANY (closed) OR m.stream IN (SELECT r.stream FROM outbox.verify_runs r WHERE r.batch_id = run AND r.repaired > 0);
    RETURN FOUND;
END $$;
COMMENT ON FUNCTION outbox.close_losses IS 'part of outbox.verify(): ends the losses that a finished run has shown to be over; true if relays must read the marks again';

CREATE FUNCTION outbox.forget_loss(stream text) RETURNS boolean LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF stream IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'stream must not be null', DETAIL = 'Losses are forgotten for one stream at a time.',
            HINT = 'outbox.stream_losses lists the streams.';
    END IF;
    DELETE FROM outbox.stream_loss l WHERE l.stream = stream;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RAISE LOG USING MESSAGE = format('the loss of stream "%s" in database "%s" is forgotten, by "%s"', stream, current_database(), session_user);
    RETURN true;
END $$;
COMMENT ON FUNCTION outbox.forget_loss(text) IS
'ends the alarm stream_lost_events of a stream without a repair, so that retention removes its events again. The call is logged, and returns false if there was no alarm';

CREATE FUNCTION outbox.stream_loss_findings(OUT reason text, OUT detail text, OUT remedy text)
RETURNS SETOF record LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY
        SELECT 'stream_lost_events', format('stream %s may have lost events up to position %s, noticed at %s: %s%s', l.stream, l.to_position, l.noticed_at, l.evidence,
                                            '; a verify could not judge ' || nullif(l.unverifiable, 0) || ' events, so replay them if they are needed'),
               CASE WHEN l.unverifiable > 0 THEN format('SELECT outbox.forget_loss(%L);', l.stream) ELSE l.remedy END
        FROM outbox.stream_losses l;
END $$;
COMMENT ON FUNCTION outbox.stream_loss_findings() IS 'streams that may have lost events, for outbox.health()';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES ('monitor', 'SELECT', 'stream_losses', '1.1.0'), ('operator', 'EXECUTE', 'forget_loss', '1.1.0');
INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{stream_mark, stream_loss, load_mark, save_mark, loss_trouble, cover_losses, close_losses, stream_loss_findings}'::name[]), '1.1.0';
