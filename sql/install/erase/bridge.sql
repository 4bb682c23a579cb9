-- ------------------------------------------------------------- the bridge

CREATE FUNCTION outbox.erase_lock_key(aggregate_type text, aggregate_id text) RETURNS bigint
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(ARRAY['outbox.erase', $1, $2]::text COLLATE "C", 0)
$$;
COMMENT ON FUNCTION outbox.erase_lock_key(text, text) IS
'the advisory lock that a call of outbox.erase() shares while it waits for the source';

CREATE FUNCTION outbox.erase_is_awaited(aggregate_type text, aggregate_id text) RETURNS boolean
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN pg_try_advisory_lock(k) THEN NOT pg_advisory_unlock(k) ELSE true END
    FROM outbox.erase_lock_key($1, $2) k
$$;
COMMENT ON FUNCTION outbox.erase_is_awaited(text, text) IS 'whether a call of outbox.erase() waits for the source';

-- An empty list still tells the source that this sidecar has erasures.
-- CUT: an awaited erasure names no cut at first, and so asks for an offer.
CREATE FUNCTION outbox.bridge_erasures() RETURNS jsonb
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.erasures) THEN
        RETURN '{}';
    END IF;
    RETURN jsonb_build_object('erase', ARRAY(
        SELECT jsonb_build_object(
            'type', encode(convert_to(e.aggregate_type, 'UTF8'), 'hex'),
            'id', encode(convert_to(e.aggregate_id, 'UTF8'), 'hex'),
            'by', encode(convert_to(e.erased_by, 'UTF8'), 'hex'), 'call', e.call, 'at', e.erased_at,
            'cut', CASE WHEN e.source_cut ? 'n' OR NOT outbox.erase_is_awaited(e.aggregate_type, e.aggregate_id)
                        THEN e.source_cut END)
        FROM (SELECT * FROM outbox.erasures u WHERE NOT u.at_source ORDER BY u.erased_at LIMIT 100) e));
END $$;
COMMENT ON FUNCTION outbox.bridge_erasures() IS
'for the bridge''s worker: the erasures that the source has not confirmed';

-- An erasure is new if another sidecar has made it, or this one before it was restored. Positions mean nothing then,
-- so it takes the events that had arrived by the time of its offer.
CREATE FUNCTION outbox.bridge_erased(answer jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    e record;
BEGIN
    UPDATE outbox.erasures r SET at_source = false WHERE r.at_source AND answer ? 'erase_again';
    FOR e IN
        -- convert_from() gives the collation "C", with which the primary key is of no use.
        SELECT convert_from(decode(x.type, 'hex'), 'UTF8') COLLATE "default" AS type,
               convert_from(decode(x.id, 'hex'), 'UTF8') COLLATE "default" AS id,
               convert_from(decode(x.by, 'hex'), 'UTF8') AS by, x.at, x.call, x.cut, x.is_offer,
               coalesce(pg_sequence_last_value('outbox.position'), 0) AS position,
               (SELECT outbox.has_own_source()) AS own_source
        FROM jsonb_to_recordset(answer->'erasures')
            x (type text, id text, by text, at timestamptz, call uuid, cut jsonb, is_offer boolean)
    LOOP
        IF e.is_offer THEN
            -- CUT: if the caller still waits, the source has made its offer during the call. The erasure includes
            -- the events that have arrived meanwhile. No more arrive until the source has confirmed it.
            CONTINUE WHEN NOT outbox.erase_is_awaited(e.type, e.id);
            PERFORM outbox.erase_record(to_jsonb(e));
            e.cut := e.cut || jsonb_build_object('arrived', clock_timestamp());
        ELSIF NOT EXISTS (SELECT FROM outbox.erasures r
                          WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.erased_at >= e.at) THEN
            e.position := least(e.position, (SELECT min(v.position) - 1 FROM outbox.erase_events(to_jsonb(e)) v
                                             WHERE v.created_at > greatest(e.at, (e.cut->>'arrived')::timestamptz)));
            PERFORM outbox.erase_record(to_jsonb(e));
            UPDATE outbox.erasures r SET at_source = false, call = e.call
            WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.at_source;
        END IF;
        -- The answer to one call does not confirm another.
        UPDATE outbox.erasures r SET at_source = e.is_offer IS NULL, source_cut = e.cut
        WHERE r.aggregate_type = e.type AND r.aggregate_id = e.id AND r.call = e.call AND NOT r.at_source
        RETURNING r.position INTO e.position;
        -- A caller removes the data itself, and counts the events.
        IF FOUND AND NOT outbox.erase_is_awaited(e.type, e.id)
            AND EXISTS (SELECT FROM outbox.erase_events(to_jsonb(e)) v WHERE v.has_data) THEN
            PERFORM outbox.erase_data(to_jsonb(e));
        END IF;
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.bridge_erased(jsonb) IS 'for the bridge''s worker: takes the erasures of a source''s answer';

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'owner', 'ALL', unnest('{bridge_erasures, bridge_erased, erase_lock_key, erase_is_awaited}'::name[]), '1.2.0';
