-- ------------------------------------------- deletions that are not published yet
-- An erasure discards them, and a consumer's copy would keep the row. So they are enqueued again, with only their key.

CREATE FUNCTION outbox.erase_key_of(payload jsonb, key_columns text[]) RETURNS jsonb
LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(c, payload -> c), '{}') FROM unnest(key_columns) c WHERE payload -> c IS NOT NULL
$$;
COMMENT ON FUNCTION outbox.erase_key_of IS 'part of outbox.erase(): the members of a captured row that form its key';

CREATE FUNCTION outbox.erase_deletions(step jsonb)
RETURNS TABLE ("position" bigint, event_type text, subject text, occurred_at timestamptz, dataschema text,
               aggregate_version bigint, key_only jsonb)
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    c record;
BEGIN
    FOR c IN SELECT DISTINCT ON (t.delete_event) t.*, t.aggregate_id || ARRAY(
                 SELECT a.attname::text
                 FROM pg_constraint k JOIN pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)
                 WHERE k.conrelid = t.captured AND k.contype = 'p') AS key_columns
             FROM outbox.captures t
             WHERE t.aggregate_type = step->>'type' AND t.delete_event IS NOT NULL AND t.state ^@ 'enabled'
             ORDER BY t.delete_event, t.id
    LOOP
        RETURN QUERY
            WITH known AS MATERIALIZED (
                SELECT * FROM outbox.erase_events(jsonb_set(step, '{position}', to_jsonb(outbox.last_position()))))
            SELECT d.position, d.event_type, d.subject, v.occurred_at, v.dataschema, v.aggregate_version,
                   CASE WHEN c.old_values THEN jsonb_build_object('old', k.key, 'new', NULL) ELSE k.key END
            FROM known d
            CROSS JOIN LATERAL (SELECT * FROM outbox.events e WHERE e.position = d.position OFFSET 0) v,
            outbox.erase_key_of(CASE WHEN c.old_values THEN v.payload->'old' ELSE v.payload END, c.key_columns) k (key)
            WHERE d.event_type = c.delete_event AND d.has_data AND d.position <= (step->>'position')::bigint
              AND v.publish_state <> 'published'
              -- The row may be back.
              AND NOT EXISTS (
                  SELECT FROM known w,
                      LATERAL (SELECT e.payload FROM outbox.events e WHERE e.position = w.position OFFSET 0) l
                  WHERE w.position > d.position AND w.event_type IN (c.insert_event, c.update_event)
                    AND (CASE WHEN c.old_values THEN l.payload->'new' ELSE l.payload END @> k.key) IS NOT FALSE);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.erase_deletions IS 'part of outbox.erase(): the captured deletions that it keeps from consumers';

CREATE FUNCTION outbox.erase_repeat_deletions(step jsonb) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    repeated bigint;
BEGIN
    SELECT count(outbox.enqueue(
        step->>'type', step->>'id', d.event_type, d.key_only, '{"outbox-key-only": "true"}', d.subject,
        occurred_at => d.occurred_at, dataschema => d.dataschema, aggregate_version => d.aggregate_version))
    INTO repeated
    FROM (SELECT * FROM outbox.erase_deletions(step) x ORDER BY x.position) d;
    -- The aggregate is locked only now. outbox.erase_commit() tries again.
    IF repeated > 0 AND repeated <> (SELECT count(*) FROM outbox.erase_deletions(step)) THEN
        RAISE lock_not_available USING MESSAGE = 'the aggregate has changed during its erasure',
            HINT = 'Call outbox.erase() again.';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.erase_repeat_deletions IS 'part of outbox.erase(): enqueues those deletions again';
