-- ------------------------------------------------------------ enqueueing

DO $do$
DECLARE
    f record;
BEGIN
    FOR f IN SELECT * FROM (VALUES
        ('enqueue', 'jsonb', 'j', $$convert_to(payload::text, 'UTF8')$$),
        ('enqueue_text', 'text', 't', 'convert_to(payload, getdatabaseencoding())'),
        ('enqueue_bytes', 'bytea', 'x', 'payload')) f (name, type, kind, bytes)
    LOOP
        EXECUTE format($function$
CREATE OR REPLACE FUNCTION outbox.%s(
    aggregate_type text, aggregate_id text, event_type text, payload %s,
    headers jsonb DEFAULT NULL, subject text DEFAULT NULL, event_id uuid DEFAULT NULL,
    occurred_at timestamptz DEFAULT NULL, priority integer DEFAULT 0, not_before timestamptz DEFAULT NULL,
    content_type text DEFAULT NULL, dataschema text DEFAULT NULL, aggregate_version bigint DEFAULT NULL,
    on_conflict text DEFAULT 'error')
RETURNS uuid LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    at timestamptz := clock_timestamp();
    id uuid := coalesce(event_id, encode(overlay(uuid_send(gen_random_uuid())
        PLACING substr(int8send(((date_part('epoch', at) * 1000)::bigint << 16) | 28672), 1, 7) FROM 1), 'hex')::uuid);
BEGIN
    INSERT INTO outbox.source_lock VALUES (hashtextextended(aggregate_id, hashtextextended(aggregate_type, 0)))
    ON CONFLICT (agg_hash) DO UPDATE SET agg_hash = 0 WHERE false;
    INSERT INTO outbox.source_event VALUES (DEFAULT, DEFAULT, id, at, coalesce(priority, 0), %L, event_id IS NOT NULL,
        occurred_at, not_before, aggregate_version, aggregate_type, aggregate_id, event_type, subject, content_type,
        dataschema, headers, %s)
    ON CONFLICT ON CONSTRAINT source_event_event_id_key DO NOTHING;
    IF NOT FOUND AND on_conflict IS DISTINCT FROM 'return' THEN
        RAISE unique_violation USING MESSAGE = 'event_id "' || id || '" exists already';
    END IF;
    RETURN id;
END $$ $function$, f.name, f.type, f.kind, f.bytes);
    END LOOP;
END $do$;

-- @from 21-overloads.sql

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{enqueue, enqueue_text, enqueue_bytes}'::name[]);
