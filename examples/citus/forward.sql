-- An INSERT into order_events enqueues on the worker that has the order. The table stays empty.
-- Run this on the coordinator, as a superuser, when the table orders is distributed by its bigint id.

CREATE TABLE order_events (order_id bigint NOT NULL, event_type text NOT NULL, payload jsonb NOT NULL, version bigint);
-- Citus moves a shard by logical replication only if each table has a replica identity.
ALTER TABLE order_events REPLICA IDENTITY FULL;
SELECT create_distributed_table('order_events', 'order_id', colocate_with => 'orders');

CREATE FUNCTION forward_order_event() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM outbox.enqueue('order', NEW.order_id::text, NEW.event_type, NEW.payload, aggregate_version => NEW.version);
    RETURN NULL;
END $$;

SET citus.enable_unsafe_triggers = on;
CREATE TRIGGER forward BEFORE INSERT ON order_events FOR EACH ROW EXECUTE FUNCTION forward_order_event();
RESET citus.enable_unsafe_triggers;
