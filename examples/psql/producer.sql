-- psql -v id=1 -v total=9.5 -f producer.sql: places an order. The order and its event exist both, or neither.
\set ON_ERROR_STOP on
BEGIN;
INSERT INTO orders (id, total) VALUES (:id, :total);
SELECT outbox.enqueue('order', :id, 'placed', jsonb_build_object('id', :id, 'total', :total),
    headers => '{"ce-producer": "psql"}') AS event_id \gset
COMMIT;
\echo placed order :id with event :event_id
