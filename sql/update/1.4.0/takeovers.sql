-- Version 1.3.0 recorded that a sidecar had followed another one, but not when. Its positions jumped at each takeover,
-- so every jump in the log of such a sidecar counts as a gap.
DO $$
BEGIN
    IF EXISTS (SELECT FROM outbox.bridge_source b WHERE b.progress @> '{"succeeds": true}') THEN
        INSERT INTO outbox.bridge_gap
        SELECT g.after, g.up_to,
               coalesce((SELECT l.created_at FROM outbox.log l WHERE l.position = g.after), '-infinity'),
               coalesce((SELECT l.created_at - interval '1 us' FROM outbox.log l WHERE l.position = g.up_to + 1),
                        pg_catalog.now())
        FROM outbox.position_gaps(0, pg_catalog.pg_sequence_last_value('outbox.position')) g;
    END IF;
END $$;
