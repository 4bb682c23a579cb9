-- -------------------------------------------------------- what is pending

-- An event that waits lies above the watermark, or it has a row in outbox.delivery. The low ROWS makes the caller's
-- query look each position up by index.
CREATE FUNCTION outbox.pending_positions(max_rows integer DEFAULT 1000) RETURNS SETOF bigint
LANGUAGE sql VOLATILE ROWS 10 SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
    (SELECT d.position FROM outbox.delivery d WHERE d.state = 'r' ORDER BY 1 LIMIT $1)
    UNION
    (SELECT e.position FROM outbox.events e
     WHERE e.position > (SELECT coalesce(max(w.position), 0) FROM outbox.watermark w) AND e.publish_state IN ('pending', 'processing') ORDER BY 1 LIMIT $1)
    ORDER BY 1 LIMIT $1
$$;
COMMENT ON FUNCTION outbox.pending_positions(integer) IS
'returns the positions of the oldest events that are pending or processing, without reading the published part of the log';

INSERT INTO outbox.privileges (kind, privilege, object, since) SELECT unnest('{reader, monitor}'::text[]), 'EXECUTE', 'pending_positions', '1.1.0';

CREATE FUNCTION outbox.flush(timeout interval DEFAULT '30 s') RETURNS boolean
LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS 'MODULE_PATHNAME', 'outbox_flush';
COMMENT ON FUNCTION outbox.flush(interval) IS
'waits until every event that was committed before the call is published, is discarded, or is a skipped or parked dead letter.
Returns false if the timeout ends first, and warns if a dead letter then blocks its aggregate.
On a sidecar it covers the events that the bridge has read, and also waits for the lease';

INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'flush');
