-- -------------------------------------------------------------- backfill()

-- Of the events that a sidecar has read, only snapshots count. Others may be scheduled or paused for a long time.
CREATE OR REPLACE FUNCTION outbox.source_backfill_backlog(INOUT first_number bigint, most integer, OUT events bigint)
LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET enable_sort = on SET jit = off AS $$
BEGIN
    first_number := coalesce(first_number, (SELECT s.last_value FROM outbox.source_number s));
    SELECT count(*) + (SELECT w.unread FROM outbox.source_waiting(most) w) INTO events
    FROM (SELECT FROM outbox.source_receipt r,
                      unnest(r.open * int8multirange(int8range(first_number, NULL))) o (numbers),
                      LATERAL (SELECT FROM outbox.source_event e
                               WHERE e.n >= lower(o.numbers) AND e.n < upper(o.numbers) AND e.priority = -10
                               LIMIT most) e
          LIMIT most) unfinished;
END $$;
COMMENT ON FUNCTION outbox.source_backfill_backlog IS
'counts the unread events, and the unpublished snapshots from a number on. That defaults to the latest number';

CREATE OR REPLACE FUNCTION outbox.source_backfill_capture(target regclass, name text) RETURNS outbox.source_capture
LANGUAGE plpgsql STABLE SET enable_sort = on AS $$
DECLARE
    capture outbox.source_capture;
BEGIN
    PERFORM outbox.source_check_owner(target, name);
    SELECT * INTO capture FROM outbox.source_capture c WHERE c.captured = target AND c.name = $2;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s has no capture "%s"', target, name),
            HINT = 'Call outbox.capture() first. outbox.captures lists the names.';
    ELSIF capture.state NOT IN ('enabled', 'enabled always') THEN
        RAISE object_not_in_prerequisite_state USING
            MESSAGE = format('capture "%s" of table %s is not enabled', name, target),
            DETAIL = format('Its state is "%s", so changes would have no events.', capture.state),
            HINT = 'Call outbox.capture() again. outbox.captures shows its arguments.';
    END IF;
    RETURN capture;
END $$;
COMMENT ON FUNCTION outbox.source_backfill_capture IS 'the capture of a backfill; fails unless it works';

CREATE OR REPLACE FUNCTION outbox.source_backfill_start(
    target regclass, name text, event_type text, condition text, batch_size integer, rate integer)
RETURNS outbox.backfill_job LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    capture outbox.source_capture := outbox.source_backfill_capture(target, name);
    job outbox.backfill_job;
    missing text;
BEGIN
    event_type := coalesce(event_type, capture.aggregate_type || '.snapshot');
    IF condition IS NOT NULL THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit''s backfill does not support condition',
            HINT = 'Backfill the whole table, or call outbox.enqueue() for the rows that you need.';
    ELSIF batch_size IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'batch_size must not be null';
    ELSIF batch_size NOT BETWEEN 1 AND 1000000 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'batch_size must be between 1 and 1000000';
    ELSIF rate < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1',
            HINT = 'Give the number of events per second, or null for no limit.';
    ELSIF octet_length(event_type) NOT BETWEEN 1 AND 255 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_type must have 1 to 255 bytes';
    ELSIF EXISTS (SELECT FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid
                  WHERE i.inhparent = target AND NOT c.relispartition) THEN
        RAISE WARNING 'the backfill leaves out the rows of tables that inherit from %', target
            USING HINT = 'Capture and backfill each of them.';
    END IF;

    SELECT string_agg(quote_ident(listed), ', ') INTO missing FROM unnest(capture.columns) listed
    WHERE NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = target AND a.attname = listed);
    IF missing IS NOT NULL THEN
        RAISE undefined_column USING
            MESSAGE = format('capture "%s" lists columns that table %s no longer has: %s', name, target, missing),
            HINT = 'Call outbox.capture() again, with the arguments in outbox.captures and the present names of the '
                   'columns. Then repeat the backfill.';
    END IF;

    INSERT INTO outbox.source_own_job VALUES (target, name, event_type) ON CONFLICT DO NOTHING;
    UPDATE outbox.source_own_job j SET state = 'running'
    WHERE (j.target, j.name, j.event_type) = (target, name, event_type)
    RETURNING j.* INTO STRICT job;
    IF job.basis IS NOT NULL THEN
        RAISE NOTICE 'backfill of % continues after % rows', target, job.events;
    END IF;
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.source_backfill_start IS 'checks the arguments of a backfill, and adds or finds its row';

-- A capture that was replaced or has a gap may have left changes without events, and a stored key fits only one index.
CREATE OR REPLACE FUNCTION outbox.source_backfill_position(INOUT job outbox.backfill_job, capture outbox.source_capture)
LANGUAGE plpgsql AS $$
DECLARE
    basis text;
    hidden text;
BEGIN
    job.id_columns := ARRAY(SELECT a.attnum FROM pg_attribute a
                            WHERE a.attrelid = job.target AND a.attname = ANY (capture.aggregate_id));
    basis := concat(capture.triggers, ARRAY(SELECT k.identity FROM outbox.backfill_key(job.target, job.id_columns) k));
    DELETE FROM outbox.source_own_gap g WHERE g.captured = job.target AND g.name = job.name;
    IF FOUND THEN
        job.closes_gap := true;
    ELSIF job.basis = basis THEN
        RETURN;
    END IF;
    -- The identity of a key's column begins with the column's number.
    SELECT a.attname INTO hidden
    FROM outbox.backfill_key(job.target, job.id_columns) k
    JOIN pg_attribute a ON a.attrelid = job.target AND a.attnum = split_part(k.identity, ':', 1)::smallint
    WHERE capture.columns IS NOT NULL AND a.attname <> ALL (capture.aggregate_id || capture.columns);
    IF FOUND THEN
        RAISE feature_not_supported USING
            MESSAGE = format('capture "%s" of table %s leaves out the key column "%s"', job.name, job.target, hidden),
            DETAIL = 'A change of that column makes no event, so the backfill could miss the row.',
            HINT = 'Add it to the capture''s columns, or make the aggregate id unique and NOT NULL.';
    END IF;
    IF job.basis IS NOT NULL THEN
        RAISE NOTICE 'backfill of % starts over', job.target
            USING DETAIL = 'The capture has missed a change, or it or the table''s key was replaced.';
    END IF;
    -- This pass also closes a gap that an unfinished backfill of another event type has taken over.
    UPDATE outbox.source_own_job j SET closes_gap = false
    WHERE j.target = job.target AND j.name = job.name AND j.closes_gap;
    job.closes_gap := job.closes_gap OR FOUND;
    job.basis := basis;
    job.last_key := NULL;
    job.events := 0;
    job.started_at := clock_timestamp();
    SELECT * INTO job.end_value, job.rows_estimated FROM outbox.backfill_measure(job);
END $$;
COMMENT ON FUNCTION outbox.source_backfill_position IS 'moves a backfill to the first row, unless it can continue';

-- The row of the job is locked, so two calls at once take turns. Any other wait ends long before deadlock_timeout, so
-- that the batch gives way to the application. A batch of one row holds no other aggregate, so it can wait longer.
-- With wrong statistics, the planner might sort the rest of the table. A parallel plan would mix the rows.
CREATE OR REPLACE FUNCTION outbox.source_backfill_batch(
    INOUT job outbox.backfill_job, source text, size integer, OUT events bigint)
LANGUAGE plpgsql SET lock_timeout = 0 SET enable_sort = off SET enable_incremental_sort = off SET jit = off
SET max_parallel_workers_per_gather = 0 AS $$
DECLARE
    most CONSTANT integer := 5000;
    deadlock_ms numeric := 1000 * extract(epoch FROM current_setting('deadlock_timeout')::interval);
    stored outbox.backfill_job;
    capture outbox.source_capture;
    backlog bigint;
    before bigint;
BEGIN
    SELECT * INTO stored FROM outbox.source_own_job j
    WHERE (j.target, j.name, j.event_type) = (job.target, job.name, job.event_type) FOR UPDATE;
    IF NOT FOUND THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the table was dropped, or has another owner';
    END IF;
    job := stored;
    events := 0;
    IF job.state = 'done' THEN
        RETURN;
    END IF;
    PERFORM set_config('lc_monetary', outbox.money_locale(), true);
    PERFORM set_config('lock_timeout', ceil(least(CASE size WHEN 1 THEN 100 ELSE 2 END, deadlock_ms / 10))::text, true);
    BEGIN
        BEGIN
            EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE', outbox.backfill_source(job.target));
        EXCEPTION WHEN undefined_table THEN
            -- The next check explains a rename that has committed during the wait.
            IF (source <> outbox.backfill_source(job.target)) IS NOT TRUE THEN
                RAISE;
            END IF;
        END;
        -- After a table swap, the old table's rows are out of date.
        IF source <> outbox.backfill_source(job.target) THEN
            RAISE object_not_in_prerequisite_state USING MESSAGE = format('the table was renamed to %s', job.target),
                HINT = 'Call outbox.backfill() for the table that the application writes.';
        END IF;
        capture := outbox.source_backfill_capture(job.target, job.name);
        job := outbox.source_backfill_position(job, capture);
        SELECT * INTO job.first_number, backlog FROM outbox.source_backfill_backlog(job.first_number, most + 1);
        IF backlog > most THEN
            job.state := 'waiting for backlog';
        ELSE
            before := job.events;
            job := outbox.source_backfill_rows(job, capture.definition, size);
            events := job.events - before;
        END IF;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        job := stored;
        job.state := 'waiting for locks';
    END;
    SET LOCAL lock_timeout = 0;
    IF job.state = 'done' THEN
        SELECT NULL, NULL, NULL, NULL, false
        INTO job.basis, job.end_value, job.last_key, job.first_number, job.closes_gap;
    END IF;
    PERFORM outbox.source_backfill_save(job);
END $$;
COMMENT ON FUNCTION outbox.source_backfill_batch IS 'runs one batch of a backfill, unless it has to wait';
DO $$
BEGIN
    EXECUTE 'ALTER FUNCTION outbox.source_backfill_batch ' || outbox.fixed_settings();
END $$;

-- A procedure that commits can't have a SET clause. So names are qualified until SET LOCAL has fixed the search_path.
CREATE OR REPLACE PROCEDURE outbox.backfill(
    target regclass, name text DEFAULT 'main', event_type text DEFAULT NULL, condition text DEFAULT NULL,
    batch_size integer DEFAULT 1000, rate integer DEFAULT NULL)
LANGUAGE plpgsql AS $$
DECLARE
    source pg_catalog.text;
    job outbox.backfill_job;
    batch pg_catalog.record;
    size integer := 1000;
    began pg_catalog.timestamptz;
    due pg_catalog.timestamptz;
    advanced_at pg_catalog.timestamptz := pg_catalog.clock_timestamp();
    reported_at pg_catalog.timestamptz := pg_catalog.clock_timestamp();
BEGIN
    -- This COMMIT always fails, and its message tells why. If the message is translated, the next COMMIT reports it.
    BEGIN
        COMMIT;
    EXCEPTION WHEN invalid_transaction_termination THEN
        IF SQLERRM OPERATOR(pg_catalog.=) 'invalid transaction termination' THEN
            RAISE active_sql_transaction USING MESSAGE = 'outbox.backfill() cannot run inside a transaction block',
                DETAIL = 'It commits each batch.', HINT = 'Send the CALL by itself, with autocommit on.';
        END IF;
    END;
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    SET LOCAL search_path = pg_catalog, pg_temp;
    SET LOCAL quote_all_identifiers = off;
    source := outbox.backfill_source(target);
    job := outbox.source_backfill_start(target, name, event_type, condition, batch_size, rate);
    WHILE job.state <> 'done' LOOP
        began := clock_timestamp();
        IF began > reported_at + interval '5 s' THEN
            PERFORM outbox.source_backfill_report(job);
            reported_at := began;
        ELSIF began < due THEN
            PERFORM pg_sleep(extract(epoch FROM due - began));
        ELSE
            size := greatest(1, least(size, batch_size, rate / 20, 1000));
            batch := outbox.source_backfill_batch(job, source, size);
            job := batch.job;
            IF job.state = 'running' THEN
                size := size * 2;
                advanced_at := clock_timestamp();
                due := began + interval '1 s' * batch.events / rate;
            ELSIF job.state = 'waiting for locks' AND size > 1 THEN
                size := size / 2;
            ELSE
                due := clock_timestamp() + least(interval '5 ms' + (began - advanced_at) / 2, interval '500 ms');
            END IF;
        END IF;
        COMMIT AND CHAIN;
        SET LOCAL search_path = pg_catalog, pg_temp;
    END LOOP;
    PERFORM outbox.source_backfill_report(job);
    COMMIT;
END $$;
COMMENT ON PROCEDURE outbox.backfill IS
'enqueues an event for each existing row of a captured table, and commits each batch. The table''s owner runs it with
`CALL`, outside a transaction block. See docs/managed.md.

- `name` is the capture that gives the events their aggregate and payload.
- `event_type` defaults to `<aggregate_type>.snapshot`. The events have the priority -10.
- `condition` needs the extension.
- `batch_size` is the largest number of rows in a batch. A batch also ends after 1,000 rows or 100 ms.
- `rate` is the largest number of events per second';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{backfill, source_backfill_backlog, source_backfill_capture,
                                       source_backfill_start, source_backfill_position,
                                       source_backfill_batch}'::name[]);
