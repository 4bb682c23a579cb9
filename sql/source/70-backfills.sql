-- ------------------------------------------------ the progress of backfills

DO $$
BEGIN
    IF to_regclass('outbox.backfill_job') IS NOT NULL THEN
        RETURN;
    END IF;

    CREATE TABLE outbox.backfill_job (
        target         regclass NOT NULL,
        name           text     NOT NULL,
        event_type     text     NOT NULL,
        id_columns     smallint[],           -- the columns of the aggregate id
        basis          text,                 -- the triggers and the key that the next two columns are valid for
        end_value      text,                 -- the last value of the key's first column when the backfill began
        last_key       text[],               -- the key of the last row that has its event
        first_number   bigint,               -- none of its events has a lower number
        closes_gap     boolean  NOT NULL DEFAULT false,  -- it has taken over rows of outbox.source_gap
        state          text,
        rows_estimated bigint,
        events         bigint   NOT NULL DEFAULT 0,
        started_at     timestamptz,
        updated_at     timestamptz,
        resumed_events bigint,               -- the events before the current call
        pid            integer,              -- the session and the statement of that call
        called_at      timestamptz,
        PRIMARY KEY (target, name, event_type)
    );

    CREATE VIEW outbox.source_own_job WITH (security_barrier) AS
    SELECT * FROM outbox.backfill_job j
    WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = j.target AND pg_has_role(c.relowner, 'USAGE'))
    WITH CHECK OPTION;

    CREATE VIEW outbox.backfills WITH (security_barrier) AS
    SELECT j.target AS captured, j.name, j.event_type,
           CASE WHEN j.state = 'done' OR a.pid IS NOT NULL THEN j.state ELSE 'interrupted' END AS state,
           j.events AS rows_read, j.events,
           CASE WHEN j.state = 'done' THEN 100
                ELSE least(greatest(floor(100.0 * j.events / nullif(j.rows_estimated, 0)), 0), 99)::integer
           END AS percent,
           CASE WHEN a.pid IS NOT NULL AND j.events > j.resumed_events AND j.events < j.rows_estimated
                THEN date_trunc('second', (j.updated_at - j.called_at)
                                          * ((j.rows_estimated - j.events)::float8 / (j.events - j.resumed_events)))
           END AS time_left,
           j.started_at, j.updated_at, a.pid
    FROM outbox.backfill_job j
    JOIN pg_class c ON c.oid = j.target
    -- Most roles can't see the statement of another role's session. A running backfill saves at least each second.
    LEFT JOIN pg_stat_activity a ON a.pid = j.pid AND j.state <> 'done'
         AND CASE WHEN a.query_start IS NULL THEN j.updated_at > clock_timestamp() - interval '10 s'
                  ELSE a.state = 'active' AND a.query_start = j.called_at END
    WHERE pg_has_role(c.relowner, 'USAGE') OR has_function_privilege('outbox.health()'::text, 'EXECUTE');
END $$;
COMMENT ON TABLE outbox.backfill_job IS 'how far each backfill has come; read it through outbox.backfills';
COMMENT ON VIEW outbox.source_own_job IS 'the rows of outbox.backfill_job that the current role may change';
COMMENT ON VIEW outbox.backfills IS 'the progress of outbox.backfill(). A producer sees that of its own tables';

-- Nothing tells the kit when a table is dropped.
DELETE FROM outbox.backfill_job j WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = j.target);
DELETE FROM outbox.source_gap g WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = g.captured);

CREATE OR REPLACE FUNCTION outbox.source_backfill_save(job outbox.backfill_job) RETURNS void LANGUAGE sql AS $$
    UPDATE outbox.source_own_job j
    SET id_columns = job.id_columns, basis = job.basis, end_value = job.end_value, last_key = job.last_key,
        first_number = job.first_number, closes_gap = job.closes_gap, state = job.state,
        rows_estimated = job.rows_estimated, events = job.events, started_at = job.started_at,
        resumed_events = CASE WHEN j.called_at = statement_timestamp() THEN j.resumed_events ELSE job.events END,
        updated_at = clock_timestamp(), pid = pg_backend_pid(), called_at = statement_timestamp()
    WHERE (j.target, j.name, j.event_type) = (job.target, job.name, job.event_type)
$$;
COMMENT ON FUNCTION outbox.source_backfill_save IS 'stores the progress of a backfill';

CREATE OR REPLACE FUNCTION outbox.source_backfill_report(job outbox.backfill_job) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE NOTICE 'backfill of % is %: %', job.target, job.state, (
        SELECT concat_ws(', ', b.events || ' events', b.percent || ' %', b.time_left || ' left')
        FROM outbox.backfills b
        WHERE (b.captured, b.name, b.event_type) = (job.target, job.name, job.event_type));
END $$;
COMMENT ON FUNCTION outbox.source_backfill_report IS 'raises a notice with the progress of a backfill';

INSERT INTO outbox.privileges VALUES
    ('producer', 'EXECUTE', 'source_backfill_save'),
    ('producer', 'EXECUTE', 'source_backfill_report'),
    ('producer', 'SELECT', 'source_own_job'),
    ('producer', 'INSERT', 'source_own_job'),
    ('producer', 'UPDATE', 'source_own_job'),
    ('producer', 'SELECT', 'backfills'),
    ('monitor', 'SELECT', 'backfills');
