-- The outbox router's table, at its cheapest: the connector reads the WAL, so a row is deleted at once and needs no index.
CREATE TABLE peer.outbox (
    id uuid NOT NULL DEFAULT gen_random_uuid(),
    aggregatetype text NOT NULL,
    aggregateid text NOT NULL,
    type text NOT NULL,
    payload text NOT NULL
);
CREATE PUBLICATION dbz_publication FOR TABLE peer.outbox WITH (publish = 'insert');

CREATE FUNCTION peer.enqueue(aggregate text, payload text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    place tid;
BEGIN
    INSERT INTO peer.outbox (aggregatetype, aggregateid, type, payload)
    VALUES ('order', aggregate, 'placed', payload) RETURNING ctid INTO place;
    DELETE FROM peer.outbox WHERE ctid = place;
END $$;

-- On a table of a few pages, the planner would keep a plan that scans all dead rows for each DELETE.
ALTER FUNCTION peer.enqueue SET enable_seqscan = off;
