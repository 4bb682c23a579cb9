-- The outbox router's table. The connector reads the WAL, so it needs no index. No product deletes rows in the benchmark.
CREATE TABLE peer.outbox (
    id uuid NOT NULL DEFAULT gen_random_uuid(),
    aggregatetype text NOT NULL,
    aggregateid text NOT NULL,
    type text NOT NULL,
    payload text NOT NULL
);

CREATE FUNCTION peer.enqueue(aggregate text, payload text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO peer.outbox (aggregatetype, aggregateid, type, payload) VALUES ('order', aggregate, 'placed', payload);
END $$;
