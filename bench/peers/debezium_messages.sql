-- The writers put each event into the WAL alone. The table stays empty.
\ir debezium.sql

CREATE OR REPLACE FUNCTION peer.enqueue(aggregate text, payload text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_logical_emit_message(true, 'outbox', json_build_object(
        'id', gen_random_uuid(), 'aggregatetype', 'order', 'aggregateid', aggregate, 'type', 'placed',
        'payload', payload)::text);
END $$;
