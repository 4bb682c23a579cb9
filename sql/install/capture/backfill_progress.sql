-- ------------------------------------------------- progress of a backfill

CREATE VIEW outbox.backfills WITH (security_barrier) AS
SELECT j.target AS captured, j.name, j.event_type, j.condition, s.state, j.rows_read,
       pg_catalog.cardinality(j.skipped_keys) AS rows_skipped, j.events,
       CASE WHEN j.state = 'done' THEN 100
            ELSE least(greatest(pg_catalog.floor(100.0 * j.rows_read / nullif(j.rows_estimated, 0)), 0), 99)::integer
       END AS percent,
       CASE WHEN s.state NOT IN ('done', 'interrupted') AND j.rows_read > j.resumed_rows
                 AND j.rows_read < j.rows_estimated
            THEN pg_catalog.date_trunc('second', (j.updated_at - j.resumed_at)
                     * ((j.rows_estimated - j.rows_read)::float8 / (j.rows_read - j.resumed_rows))) END AS time_left,
       j.started_at, j.updated_at, CASE WHEN s.state NOT IN ('done', 'interrupted') THEN j.pid END AS pid
FROM outbox.backfill_job j JOIN pg_catalog.pg_class c ON c.oid = j.target,
     LATERAL (SELECT CASE WHEN j.state = 'done' OR outbox.backfill_is_running(j.target, j.id) THEN j.state
                          ELSE 'interrupted' END AS state OFFSET 0) s
WHERE (SELECT outbox.may_read_all('backfills')) OR pg_catalog.pg_has_role(c.relowner, 'USAGE') OFFSET 0;
COMMENT ON VIEW outbox.backfills IS 'the progress of outbox.backfill(). A producer sees that of its own tables';
COMMENT ON COLUMN outbox.backfills.captured IS 'the table';
COMMENT ON COLUMN outbox.backfills.name IS 'the name of the capture';
COMMENT ON COLUMN outbox.backfills.event_type IS 'the type of the events';
COMMENT ON COLUMN outbox.backfills.condition IS 'the condition that selects rows, or null';
COMMENT ON COLUMN outbox.backfills.state IS 'running, waiting for backlog, waiting for locks, interrupted or done';
COMMENT ON COLUMN outbox.backfills.rows_read IS 'the rows read so far, including those that the condition rejects';
COMMENT ON COLUMN outbox.backfills.rows_skipped IS 'the rows that other transactions were changing; they come later';
COMMENT ON COLUMN outbox.backfills.events IS 'the events enqueued so far';
COMMENT ON COLUMN outbox.backfills.percent IS 'the share of the table that has been read, by the planner''s estimate';
COMMENT ON COLUMN outbox.backfills.time_left IS 'an estimate from the speed of the current call; null if there is none';
COMMENT ON COLUMN outbox.backfills.started_at IS 'when the backfill began';
COMMENT ON COLUMN outbox.backfills.updated_at IS 'when its progress was last stored';
COMMENT ON COLUMN outbox.backfills.pid IS 'the process that runs it, or null';

CREATE FUNCTION outbox.backfill_report(job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    b record;
BEGIN
    -- The transaction may have an older view of pg_stat_activity.
    PERFORM pg_stat_clear_snapshot();
    FOR b IN SELECT * FROM outbox.backfills v
             WHERE (v.captured, v.name, v.event_type) = (job.target, job.name, job.event_type)
               AND v.condition IS NOT DISTINCT FROM job.condition
    LOOP
        RAISE NOTICE 'backfill of % is %: %', b.captured, b.state, concat_ws(', ',
            b.rows_read || ' rows read', b.events || ' events', b.percent || ' %', b.time_left || ' left');
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.backfill_report IS 'part of outbox.backfill(): raises a notice with the progress';

INSERT INTO outbox.privileges VALUES ('producer', 'EXECUTE', 'backfill_report', NULL, '1.2.0');
INSERT INTO outbox.privileges VALUES
    ('producer', 'SELECT', 'backfills', '{captured, name, event_type, condition, state, rows_read, rows_skipped, events,
                                          percent, time_left, started_at, updated_at, pid}', '1.2.0'),
    ('monitor', 'SELECT', 'backfills', NULL, '1.2.0');
