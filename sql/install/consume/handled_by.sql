-- ------------------------------------------------- who has handled an event

CREATE INDEX parked_message_event ON outbox.parked_message (((message).event_id));

-- A message that is set aside is in the inbox too, so that a repetition is a duplicate. It stays there when it is
-- discarded. The copies that alter_subscription() makes of an entry keep its time, so this key finds them as well.
CREATE TABLE outbox.discarded_message (
    event_id     uuid,
    accepted_at  timestamptz,
    discarded_at timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    PRIMARY KEY (event_id, accepted_at)
);
COMMENT ON TABLE outbox.discarded_message IS 'the entries of the inbox whose messages were parked and then discarded';
SELECT pg_catalog.pg_extension_config_dump('outbox.discarded_message', '');

CREATE FUNCTION outbox.discard_messages(subscriptions integer[], id bigint, also_waiting boolean) RETURNS bigint
LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    WITH gone AS (
        DELETE FROM outbox.parked_message p
        WHERE p.subscription = ANY ($1) AND ($2 IS NULL OR p.id = $2) AND ($3 OR NOT p.waits)
        RETURNING p.subscription, (p.message).event_id
    ), noted AS (
        INSERT INTO outbox.discarded_message (event_id, accepted_at)
        SELECT i.event_id, i.accepted_at
        FROM gone g JOIN outbox.subscription s ON s.id = g.subscription,
             LATERAL (SELECT * FROM outbox.inbox i
                      WHERE i.consumer = outbox.inbox_of(s) AND i.event_id = g.event_id LIMIT 1) i
        ON CONFLICT DO NOTHING
    )
    SELECT count(*) FROM gone
$$;
COMMENT ON FUNCTION outbox.discard_messages IS
'part of outbox.discard_parked() and unsubscribe(): removes messages that were set aside, and returns their number';

-- The inbox has no index on event_id alone, which would slow every insert. So its key is searched once per consumer.
CREATE FUNCTION outbox.handled_by(event_id uuid)
RETURNS TABLE (consumer text, state text, since timestamptz, parked_id bigint)
LANGUAGE plpgsql STABLE STRICT SECURITY DEFINER ROWS 10 SET search_path = pg_catalog, pg_temp SET jit = off
SET enable_seqscan = off AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH set_aside AS (
        SELECT coalesce(outbox.inbox_of(s), p.left_by) AS consumer, p.waits, p.id, p.taken_at, p.parked_at
        FROM outbox.parked_message p LEFT JOIN outbox.subscription s ON s.id = p.subscription
        WHERE (p.message).event_id = $1
        UNION ALL
        SELECT outbox.inbox_of(s), NOT first.parked, m.id, m.stored_at, greatest(first.failed_at, m.stored_at)
        FROM outbox.queue q JOIN outbox.subscription s USING (id),
             LATERAL (SELECT * FROM outbox.queued_message o WHERE o.queue = q.id AND o.event_id = $1 LIMIT 1) m,
             LATERAL (SELECT * FROM outbox.queued_message o WHERE o.order_key = m.order_key ORDER BY o.id LIMIT 1) first
    ), entries AS (
        SELECT i.consumer, i.accepted_at
        FROM outbox.inbox_consumers c,
             LATERAL (SELECT * FROM outbox.inbox i WHERE i.consumer = c.consumer AND i.event_id = $1 LIMIT 1) i
    )
    SELECT e.consumer, CASE WHEN d.discarded_at IS NULL THEN 'accepted' ELSE 'discarded' END,
           coalesce(d.discarded_at, e.accepted_at) AS since, NULL::bigint
    FROM entries e LEFT JOIN outbox.discarded_message d ON d.event_id = $1 AND d.accepted_at = e.accepted_at
    WHERE e.accepted_at NOT IN (SELECT o.accepted_at FROM entries o JOIN set_aside a USING (consumer))
    UNION ALL
    SELECT a.consumer, CASE WHEN a.waits THEN 'waiting' ELSE 'parked' END,
           CASE WHEN a.waits THEN coalesce(e.accepted_at, a.taken_at) ELSE a.parked_at END,
           CASE WHEN NOT a.waits THEN a.id END
    FROM set_aside a LEFT JOIN entries e USING (consumer)
    ORDER BY 3, 1;
END $$;
COMMENT ON FUNCTION outbox.handled_by(uuid) IS
'returns a row for each consumer of this database that has an event, for as long as its inbox remembers it';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('reader', 'EXECUTE', 'handled_by', '1.2.0'), ('operator', 'EXECUTE', 'handled_by', '1.2.0');
