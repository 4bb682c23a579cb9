-- ------------------------------------------- a deletion that is not published yet
-- An erasure discards it, and a consumer's copy would keep the row. So it is enqueued again, with only the columns of
-- its aggregate id, which an erasure keeps anyway. That serves only where they identify the row.

-- Another table may give its events the same types, and have columns with the same names.
CREATE FUNCTION outbox.erase_key_of(payload jsonb, key_columns text[], aggregate_id text) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(c, payload -> c) FROM unnest(key_columns) WITH ORDINALITY k (c, n)
    HAVING string_agg(payload ->> c, ':' ORDER BY n) = aggregate_id COLLATE "C"
$$;
COMMENT ON FUNCTION outbox.erase_key_of IS
'part of outbox.erase(): these members of a captured row; null unless they spell the aggregate id';

CREATE FUNCTION outbox.erase_deletion(step jsonb, ignored uuid)
RETURNS TABLE ("position" bigint, event_type text, payload jsonb, headers jsonb, subject text, occurred_at timestamptz,
               dataschema text, aggregate_version bigint)
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
    WITH c AS MATERIALIZED (
        SELECT * FROM outbox.captures t
        WHERE t.aggregate_type = $1->>'type' AND t.delete_event IS NOT NULL AND t.projection IS NULL
          AND t.state ^@ 'enabled' AND outbox.key_is_outgrown(t.captured, t.aggregate_id) IS NOT TRUE)
    SELECT e.position, e.event_type, CASE WHEN c.old_values THEN jsonb_build_object('old', key, 'new', NULL) ELSE key END,
           coalesce((SELECT jsonb_object_agg(h.key, e.headers -> h.key) FROM jsonb_each_text(c.header_columns) h
                     WHERE h.value = ANY (c.aggregate_id)), '{}') || '{"outbox-key-only": "true"}',
           e.subject, e.occurred_at, e.dataschema, e.aggregate_version
    FROM c,
         LATERAL (SELECT * FROM outbox.erase_events(jsonb_set($1, '{position}', to_jsonb(outbox.last_position()))) v
                  WHERE v.event_type IN (c.insert_event, c.update_event, c.delete_event) AND v.event_id IS DISTINCT FROM $2
                  ORDER BY v.position DESC LIMIT 1) latest,
         LATERAL (SELECT * FROM outbox.events v WHERE v.position = latest.position OFFSET 0) e,
         outbox.erase_key_of(CASE WHEN c.old_values THEN e.payload->'old' ELSE e.payload END, c.aggregate_id,
                             $1->>'id') key
    WHERE e.event_type = c.delete_event AND e.position <= ($1->>'position')::bigint AND key IS NOT NULL
      AND e.publish_state <> 'published'
      AND NOT EXISTS (SELECT FROM outbox.delivery d WHERE d.position = e.position AND d.discard_reason <> 'erased')
    ORDER BY e.position DESC LIMIT 1
$$;
COMMENT ON FUNCTION outbox.erase_deletion IS
'part of outbox.erase(): the aggregate''s last captured event as it is to be repeated, if that is an unpublished deletion';

-- If a writer holds the aggregate, the deletion keeps its data for the next call, and the result counts it as remaining.
CREATE FUNCTION outbox.erase_repeat_deletion(INOUT step jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    d record;
    repetition uuid;
BEGIN
    SELECT * INTO d FROM outbox.erase_deletion(step, repetition);
    IF NOT FOUND THEN
        RETURN;
    END IF;
    BEGIN
        repetition := outbox.enqueue(step->>'type', step->>'id', d.event_type, d.payload, d.headers, d.subject,
            occurred_at => d.occurred_at, dataschema => d.dataschema, aggregate_version => d.aggregate_version);
        -- The aggregate is locked only now, and the row may be back.
        IF NOT EXISTS (SELECT FROM outbox.erase_deletion(step, repetition)) THEN
            RAISE lock_not_available;
        END IF;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        step := jsonb_set(step, '{position}', to_jsonb(d.position - 1));
    END;
END $$;
COMMENT ON FUNCTION outbox.erase_repeat_deletion IS
'part of outbox.erase(): enqueues that deletion again, and returns the step whose data can be erased';
