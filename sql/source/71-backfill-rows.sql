-- ------------------------------------------- the rows of a backfill's batch

-- A batch locks its aggregates, and only then reads their rows. A writer whose event came first has committed by
-- then, and any other writer's event follows ours. So no row of the table is locked.

-- @from capture/backfill_read.sql backfill_key backfill_measure

-- A row comparison can't mix directions or operators of several schemas, so the rows after (1, 2) are read as
-- "a = 1 AND b > 2", then "a > 1". The kit's owner can change stored keys, so they appear only as literals.
CREATE OR REPLACE FUNCTION outbox.source_backfill_query(job outbox.backfill_job, definition jsonb, size integer)
RETURNS text LANGUAGE sql STABLE AS $$
    WITH key AS MATERIALIZED (
        SELECT k.*, format('%L::%s', job.last_key[k.place], k.type) AS last
        FROM outbox.backfill_key(job.target, job.id_columns) k
    ), common AS MATERIALIZED (
        SELECT string_agg(format('concat(%s) COLLATE "C"', k.value), ', ' ORDER BY k.place) AS key,
               string_agg(concat_ws(' ', k.value, k.forward), ', ' ORDER BY k.place) AS sorting,
               min(format('%s %s %L::%s', k.value, k.up_to, job.end_value, k.type)) FILTER (WHERE k.place = 1) AS bound,
               (SELECT quote_ident(c.relname) FROM pg_class c WHERE c.oid = job.target) AS item
        FROM key k
    ), ranges (place, filter) AS (
        SELECT 0, 'true' WHERE job.last_key IS NULL
        UNION ALL
        SELECT r.place, string_agg(
            concat_ws(' ', k.value, CASE k.place WHEN r.place THEN k.after ELSE k.equal END, k.last), ' AND ')
        FROM key r JOIN key k ON k.place <= r.place
        WHERE job.last_key IS NOT NULL
        GROUP BY r.place
    )
    SELECT format('(%s) r (key, id, payload) LIMIT %s', string_agg(
        format('(SELECT ARRAY[%s], %s, %s FROM %s WHERE %s AND %s ORDER BY %s LIMIT %s)', c.key,
               outbox.source_id_sql(definition, c.item), outbox.source_payload_sql(definition, job.target, c.item),
               outbox.backfill_source(job.target), r.filter, c.bound, c.sorting, size),
        ' UNION ALL ' ORDER BY r.place DESC), size)
    FROM ranges r, common c
$$;
COMMENT ON FUNCTION outbox.source_backfill_query IS 'what follows FROM in the query for the next rows of a backfill';

CREATE OR REPLACE FUNCTION outbox.source_backfill_lock(aggregate_type text, ids text[], OUT added bigint[])
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    WITH locked AS (
        INSERT INTO outbox.source_lock
        SELECT DISTINCT hashtextextended(id COLLATE "C", hashtextextended(aggregate_type COLLATE "C", 0))
        FROM unnest(ids) id
        ON CONFLICT (agg_hash) DO UPDATE SET agg_hash = 0 WHERE false
        RETURNING agg_hash)
    SELECT array_agg(l.agg_hash) INTO added FROM locked l;
END $$;
COMMENT ON FUNCTION outbox.source_backfill_lock IS 'locks aggregates, and returns the rows that it has added for that';

-- A writer above READ COMMITTED would get a serialization failure from a row that is newer than its snapshot.
CREATE OR REPLACE FUNCTION outbox.source_backfill_clean(added bigint[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM outbox.source_lock l WHERE l.agg_hash = ANY (added);
END $$;
COMMENT ON FUNCTION outbox.source_backfill_clean IS
'deletes the rows that outbox.source_backfill_lock() has added. The locks last until the commit';

CREATE OR REPLACE FUNCTION outbox.source_backfill_rows(INOUT job outbox.backfill_job, definition jsonb, size integer)
LANGUAGE plpgsql AS $$
DECLARE
    query text := outbox.source_backfill_query(job, definition, size);
    aggregate_type text := definition->>'aggregate_type';
    locked jsonb;
    added bigint[];
    deadline timestamptz;
    sent integer := 0;
    r record;
    sending text[];
    detail text;
BEGIN
    EXECUTE format('SELECT jsonb_object_agg(id, true) FROM (SELECT id FROM %s) r', query) INTO locked;
    added := outbox.source_backfill_lock(aggregate_type, ARRAY(SELECT jsonb_object_keys(locked)));
    -- From here on, the batch waits for no transaction, but it may queue for a new page of the table of events.
    SET LOCAL lock_timeout = '100ms';
    deadline := clock_timestamp() + interval '100 ms';

    job.state := 'done';
    FOR r IN EXECUTE 'SELECT * FROM ' || query LOOP
        -- A row that was not there before the lock begins the next batch.
        IF locked->r.id IS NULL OR sent > 0 AND clock_timestamp() > deadline THEN
            job.state := 'running';
            EXIT;
        END IF;
        sending := r.key;
        PERFORM outbox.source_capture_send(aggregate_type, r.id, job.event_type, r.payload, priority => -10);
        sending := NULL;
        job.last_key := r.key;
        sent := sent + 1;
    END LOOP;
    IF sent = size THEN
        job.state := 'running';
    END IF;
    job.events := job.events + sent;
    PERFORM outbox.source_backfill_clean(added);
EXCEPTION WHEN program_limit_exceeded THEN
    IF sending IS NULL THEN
        RAISE;
    END IF;
    GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL;
    RAISE program_limit_exceeded USING DETAIL = detail,
        MESSAGE = format('cannot backfill the row with key (%s) of table %s: %s',
                         array_to_string(sending, ', '), job.target, SQLERRM),
        HINT = 'Shorten the row, and repeat the call. To allow larger payloads, see docs/managed.md, "Limits".';
END $$;
COMMENT ON FUNCTION outbox.source_backfill_rows IS 'enqueues the events of the next rows of a backfill';

INSERT INTO outbox.privileges
SELECT 'producer', 'EXECUTE', unnest('{backfill_key, backfill_measure, source_backfill_query, source_backfill_lock,
                                       source_backfill_clean, source_backfill_rows}'::name[]);
