-- --------------------------------------------------------------- erasure

CREATE TABLE IF NOT EXISTS outbox.source_erasure (
    n       bigint PRIMARY KEY,
    call    uuid   NOT NULL UNIQUE,
    erasure jsonb  NOT NULL
);
COMMENT ON TABLE outbox.source_erasure IS
'the calls of outbox.erase() on a sidecar with their event ids, for the logs and parked messages of the others';

-- The names come as UTF-8 in hex, because this database's encoding may lack their characters.
CREATE OR REPLACE FUNCTION outbox.source_ids(aggregate jsonb) RETURNS SETOF uuid LANGUAGE plpgsql AS $$
DECLARE
    of_type text COLLATE "C";
    of_id text COLLATE "C";
BEGIN
    of_type := convert_from(decode(aggregate->>'type', 'hex'), 'UTF8');
    of_id := convert_from(decode(aggregate->>'id', 'hex'), 'UTF8');
    IF aggregate @> '{"lock": true}' THEN
        INSERT INTO outbox.source_lock VALUES (hashtextextended(of_id, hashtextextended(of_type, 0)))
        ON CONFLICT (agg_hash) DO UPDATE SET agg_hash = 0 WHERE false;
        RETURN;
    END IF;
    RETURN QUERY
        SELECT e.event_id FROM outbox.source_event e
        WHERE hashtext(e.aggregate_id COLLATE "C") = hashtext(of_id)
          AND e.aggregate_type = of_type AND e.aggregate_id = of_id;
EXCEPTION WHEN untranslatable_character THEN
    RETURN;  -- No event has that name.
WHEN serialization_failure THEN
    -- Under REPEATABLE READ, this is how the wait for a transaction that commits can end.
    IF NOT aggregate @> '{"lock": true}' THEN
        RAISE;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.source_ids IS
'part of outbox.source_read(): waits for an aggregate''s lock, or returns the ids of its events';

-- @from erase/deletions.sql erase_key_of

-- An erasure discards a deletion that is not published yet, and a consumer's copy would keep the row.
-- All publishing waits for this call, so it gives way to a writer that keeps the aggregate locked.
CREATE OR REPLACE FUNCTION outbox.source_repeat_deletion(erasure jsonb) RETURNS void
LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    d record;
BEGIN
    SELECT e.*, ARRAY[c.insert_event, c.update_event, c.delete_event] AS captured_types, key INTO d
    FROM outbox.source_event e
    JOIN outbox.source_capture c ON (c.aggregate_type, c.delete_event) = (e.aggregate_type, e.event_type),
    outbox.erase_key_of(CASE e.payload_kind WHEN 'j' THEN convert_from(e.payload, 'UTF8')::jsonb END, c.aggregate_id,
                        e.aggregate_id) key
    WHERE e.event_id = ANY (ARRAY(SELECT jsonb_array_elements_text(erasure->'ids')::uuid))
      AND convert_to(e.aggregate_type, 'UTF8') = decode(erasure->>'type', 'hex')
      AND convert_to(e.aggregate_id, 'UTF8') = decode(erasure->>'id', 'hex')
      AND c.state ^@ 'enabled' AND c.row_key <@ c.aggregate_id AND key IS NOT NULL
      AND NOT erasure->'published' @> to_jsonb(e.event_id)
      AND (e.n <@ (SELECT range_agg(r.open) FROM outbox.source_receipt r) OR NOT outbox.source_was_read(
               (SELECT r FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1), e.n, e.xid))
    ORDER BY e.n DESC LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    PERFORM outbox.source_ids(erasure || '{"lock": true}');
    -- The row may be back.
    PERFORM outbox.enqueue(d.aggregate_type, d.aggregate_id, d.event_type, d.key, '{"outbox-key-only": "true"}',
                           occurred_at => coalesce(d.occurred_at, d.created_at))
    WHERE NOT EXISTS (SELECT FROM outbox.source_ids(erasure) i JOIN outbox.source_event w ON w.event_id = i
                      WHERE w.n > d.n AND w.event_type = ANY (d.captured_types));
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.source_repeat_deletion IS
'part of outbox.source_read(): enqueues an unpublished deletion among the given events again, with only its key';

CREATE OR REPLACE FUNCTION outbox.source_erase(erasure jsonb) RETURNS void LANGUAGE sql AS $$
    WITH emptied AS (
        UPDATE outbox.source_event e SET payload = '', payload_kind = 'e', headers = NULL
        WHERE e.event_id = ANY (ARRAY(SELECT jsonb_array_elements_text($1->'ids')::uuid))
          AND convert_to(e.aggregate_type, 'UTF8') = decode($1->>'type', 'hex')
          AND convert_to(e.aggregate_id, 'UTF8') = decode($1->>'id', 'hex')
        RETURNING e.n
    ), noted AS (
        -- This sees the events as they were, so it leaves out the discarded ones.
        INSERT INTO outbox.source_note AS s (n, event_id, fate)
        SELECT e.n, e.event_id, 'erased' FROM outbox.source_event e
        WHERE e.n = ANY (ARRAY(TABLE emptied)) AND e.payload_kind <> 'e'
        ON CONFLICT (n, event_id) DO UPDATE SET fate = excluded.fate WHERE s.fate IS NULL)
    DELETE FROM outbox.source_failure f WHERE f.n = ANY (ARRAY(TABLE emptied));
    -- A large erasure comes in parts. Each gets a row, because another sidecar may have read the earlier ones.
    WITH part (call) AS (
        SELECT CASE WHEN EXISTS (SELECT FROM outbox.source_erasure s
                                 WHERE s.call = ($1->>'call')::uuid AND s.erasure->'ids' IS DISTINCT FROM $1->'ids')
                    THEN left(encode(sha256(convert_to($1::text, 'UTF8')), 'hex'), 32) ELSE $1->>'call' END::uuid)
    INSERT INTO outbox.source_erasure
    SELECT (SELECT coalesce(max(s.n), 0) + 1 FROM outbox.source_erasure s), p.call,
           $1 || jsonb_build_object('call', p.call, 'part_of', $1->'call')
    FROM part p
    ON CONFLICT DO NOTHING;
$$;
COMMENT ON FUNCTION outbox.source_erase IS 'part of outbox.source_read(): empties the events with the given ids';
