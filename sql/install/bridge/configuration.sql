-- ------------------------------------------- what decides where events go
-- The source keeps one JSON object. It has keys for the ce-source, a rewind and the repeated events, and for each
-- route, pause, stream and loss.

CREATE TABLE outbox.bridge_saved (
    configured_at timestamptz PRIMARY KEY,  -- by the source's clock
    configuration jsonb       NOT NULL
);
COMMENT ON TABLE outbox.bridge_saved IS
'one row: the configuration as the source has it. It outlasts outbox.unbridge()';
SELECT pg_catalog.pg_extension_config_dump('outbox.bridge_saved', '');

CREATE FUNCTION outbox.from_hex(hex text) RETURNS text LANGUAGE sql STABLE
RETURN pg_catalog.convert_from(pg_catalog.decode(hex, 'hex'), 'UTF8');
COMMENT ON FUNCTION outbox.from_hex IS 'decodes a text that a source keeps as UTF-8 in hex, whatever its own encoding';

CREATE FUNCTION outbox.restart_workers() RETURNS void LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_restart_workers';
COMMENT ON FUNCTION outbox.restart_workers() IS 'ends this database''s workers; new ones start after the transaction';

CREATE FUNCTION outbox.event_source() RETURNS text
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(nullif(current_setting('outbox.cloudevents_source', true), ''),
                    (SELECT s.configuration->>'source' FROM outbox.bridge_saved s), '')
$$;
COMMENT ON FUNCTION outbox.event_source() IS
'returns outbox.cloudevents_source. If that is empty on a sidecar,
it returns the `ce-source` that its source has saved';

-- A stream is never forgotten, because outbox.erase() must search it.
CREATE FUNCTION outbox.bridge_configuration() RETURNS jsonb
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' AS $$
BEGIN
    RETURN (SELECT jsonb_object_agg(c.key, c.value) FROM (
        SELECT e.key, e.value FROM outbox.bridge_saved s, jsonb_each(s.configuration) e
        WHERE e.key ^@ 'stream ' OR e.key ^@ 'replay '
        UNION ALL SELECT 'source', to_jsonb(s) FROM outbox.event_source() s WHERE s <> ''
        UNION ALL SELECT 'rewound', to_jsonb(b.rewound_at) FROM outbox.bridge_source b WHERE b.rewound_at IS NOT NULL
        UNION ALL SELECT 'repeated', jsonb_object_agg(p.since, p.positions)
                  FROM outbox.repeated_positions() p HAVING count(*) > 0
        UNION ALL SELECT 'route ' || r.aggregate_type, to_jsonb(r) FROM outbox.routing r
        UNION ALL SELECT 'pause ' || ARRAY[p.aggregate_type, p.subject]::text, to_jsonb(p) FROM outbox.pauses p
        UNION ALL SELECT concat('loss ', l.life, ' ', l.stream), to_jsonb(l) FROM outbox.stream_loss l
        UNION ALL SELECT 'replay ' || j.batch_id, jsonb_build_array(j.aggregate_type, j.aggregate_id)
                  FROM outbox.replay_job j WHERE j.target_url IS NOT NULL
        UNION ALL SELECT 'stream ' || s, to_jsonb(s) FROM (
            SELECT current_setting('outbox.stream', true)
            UNION ALL SELECT unnest(r.streams) FROM outbox.routes r
            UNION ALL SELECT m.stream FROM outbox.stream_mark m
            UNION ALL SELECT j.target_stream FROM outbox.replay_job j WHERE j.target_url IS NULL) streams (s)
        WHERE s <> '') c);
END $$;
COMMENT ON FUNCTION outbox.bridge_configuration() IS 'the configuration as this database has it';

-- What this sidecar has changed since it last saved or loaded stays as it is, and is saved next.
CREATE FUNCTION outbox.bridge_configure(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    base jsonb := (SELECT s.configuration FROM outbox.bridge_saved s);
    loaded jsonb := outbox.from_hex(answer->>'configuration');
    source text := outbox.event_source();
    changed text;
BEGIN
    IF loaded IS NULL AND base IS NOT NULL THEN
        RETURN;
    END IF;
    loaded := coalesce(loaded, jsonb_build_object('source', '/outbox/' || outbox.percent_encoded(
        coalesce(outbox.from_hex(answer->>'database'), current_database()), true)));
    -- While the receipt is valid, only this sidecar can have saved it.
    base := CASE WHEN answer ? 'valid' THEN loaded ELSE coalesce(base, '{}') END;
    DELETE FROM outbox.bridge_saved WHERE true;
    INSERT INTO outbox.bridge_saved VALUES (coalesce(answer->>'configured_at', '-infinity')::timestamptz, loaded);
    IF source <> outbox.event_source() THEN
        PERFORM outbox.restart_workers();
    END IF;
    FOR changed IN
        SELECT k FROM outbox.bridge_configuration() own, jsonb_object_keys(base || loaded) k
        WHERE loaded->k IS DISTINCT FROM base->k
          -- Each sidecar notices a rewind at its own time. All take the saved time, so that the alarm ends on all.
          AND (own->k IS NOT DISTINCT FROM base->k OR k = 'rewound' AND loaded ? k)
    LOOP
        DELETE FROM outbox.routing r WHERE changed = 'route ' || r.aggregate_type;
        DELETE FROM outbox.pauses p WHERE changed = 'pause ' || ARRAY[p.aggregate_type, p.subject]::text;
        DELETE FROM outbox.stream_loss l WHERE changed = concat('loss ', l.life, ' ', l.stream);
        IF changed ^@ 'route ' AND loaded ? changed THEN
            INSERT INTO outbox.routing SELECT * FROM jsonb_populate_record(NULL::outbox.routing, loaded->changed);
            PERFORM outbox.check_route(jsonb_populate_record(NULL::outbox.routing, loaded->changed));
        ELSIF changed ^@ 'pause ' AND loaded ? changed THEN
            INSERT INTO outbox.pauses SELECT * FROM jsonb_populate_record(NULL::outbox.pauses, loaded->changed);
        ELSIF changed ^@ 'loss ' AND loaded ? changed THEN
            INSERT INTO outbox.stream_loss
            SELECT * FROM jsonb_populate_record(NULL::outbox.stream_loss, loaded->changed);
        ELSIF changed = 'rewound' THEN
            UPDATE outbox.bridge_source SET rewound_at = (loaded->>changed)::timestamptz WHERE true;
        END IF;
        PERFORM outbox.tell_relays();
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_configure IS 'for the bridge''s worker: takes over the source''s routes and pauses';

-- A relay holds a mark against its stream when it connects.
CREATE FUNCTION outbox.bridge_take_mark(mark outbox.stream_mark) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.stream_mark m
                   WHERE m.stream = mark.stream AND (m.life, m.sequence) >= (mark.life, mark.sequence)) THEN
        PERFORM outbox.restart_workers();
        DELETE FROM outbox.stream_mark m WHERE m.stream = mark.stream;
        INSERT INTO outbox.stream_mark SELECT mark.*;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.bridge_take_mark IS
'for the bridge''s worker: notes how far a stream has acknowledged the events of earlier sidecars';

INSERT INTO outbox.privileges VALUES ('reader', 'EXECUTE', 'event_source', NULL, '1.3.0');
