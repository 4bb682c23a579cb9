-- -------------------------------------------------------------- backfill

-- outbox.backfill() walks a unique index in batches. src/capture/backfill.c says why its events are in order with
-- those of the application. Everything here runs as the caller, except for the access to this table and the backlog.

-- A dump leaves this table out, so a backfill starts over in a restored database.
CREATE TABLE outbox.backfill_job (
    target         regclass NOT NULL,
    id             bigint   NOT NULL,    -- a hash of the next three columns
    name           text     NOT NULL,
    event_type     text     NOT NULL,
    condition      text,                 -- only shown; what runs is the argument of the current call
    capture_id     bigint,
    id_columns     smallint[],           -- the columns of the aggregate id
    basis          text,                 -- the triggers and the key that the next three columns are valid for
    end_value      text,                 -- the last value of the key's first column when the backfill began
    last_key       text,                 -- the key of the last row that was read, as the text of a text[]
    skipped_keys   text[]   NOT NULL DEFAULT '{}',
    state          text,
    rows_estimated bigint,
    rows_read      bigint   NOT NULL DEFAULT 0,
    events         bigint   NOT NULL DEFAULT 0,
    started_at     timestamptz,
    updated_at     timestamptz,
    resumed_at     timestamptz,          -- this time and the next number give the speed
    resumed_rows   bigint,
    pid            integer,              -- the session and the statement of the last batch
    called_at      timestamptz,
    PRIMARY KEY (target, id)
);
COMMENT ON TABLE outbox.backfill_job IS 'how far each backfill has come; read it through outbox.backfills';

-- ---- what needs more rights than a producer has

CREATE FUNCTION outbox.backfill_require_owner(caller oid, target regclass)
RETURNS void LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    owner oid := (SELECT c.relowner FROM pg_class c WHERE c.oid = target);
BEGIN
    IF owner IS NULL THEN
        RAISE undefined_table USING MESSAGE = 'the table of the backfill does not exist';
    ELSIF pg_has_role(caller, owner, 'USAGE') IS NOT TRUE THEN
        RAISE insufficient_privilege USING MESSAGE = format('must be owner of table %s', target);
    END IF;
END $$;
COMMENT ON FUNCTION outbox.backfill_require_owner IS 'part of outbox.backfill(): fails unless the role owns the table';
CALL outbox.fix_settings('outbox.backfill_require_owner');

CREATE FUNCTION outbox.backfill_lock(target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.backfill_lock IS
'part of outbox.backfill(): locks and returns the row of a backfill, after adding it if there is none';

CREATE FUNCTION outbox.backfill_lock_for(caller oid, target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    id  bigint := hashtextextended(ARRAY[name, event_type, condition]::text COLLATE "C", 0);
    job outbox.backfill_job;
BEGIN
    PERFORM outbox.backfill_require_owner(caller, target);
    LOOP
        SELECT * INTO job FROM outbox.backfill_job j WHERE j.target = target AND j.id = id FOR UPDATE;
        EXIT WHEN FOUND;
        DELETE FROM outbox.backfill_job j WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = j.target);
        INSERT INTO outbox.backfill_job VALUES (target, id, name, event_type, condition) ON CONFLICT DO NOTHING;
    END LOOP;
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.backfill_lock_for IS 'what outbox.backfill_lock() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.backfill_save(job outbox.backfill_job)
RETURNS void LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.backfill_save IS 'part of outbox.backfill(): stores the progress of a backfill';

CREATE FUNCTION outbox.backfill_save_for(caller oid, job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM outbox.backfill_require_owner(caller, job.target);
    UPDATE outbox.backfill_job j
    SET capture_id = job.capture_id, id_columns = job.id_columns, basis = job.basis,
        end_value = job.end_value, last_key = job.last_key, skipped_keys = job.skipped_keys,
        state = job.state, rows_estimated = job.rows_estimated, rows_read = job.rows_read, events = job.events,
        started_at = job.started_at, updated_at = clock_timestamp(), resumed_at = job.resumed_at,
        resumed_rows = job.resumed_rows, pid = pg_backend_pid(), called_at = statement_timestamp()
    WHERE j.target = job.target AND j.id = job.id;
END $$;
COMMENT ON FUNCTION outbox.backfill_save_for IS 'what outbox.backfill_save() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.backfill_backlog()
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    relays record;
BEGIN
    SELECT sum(s.backlog) AS backlog, bool_or(s.state = 'library not preloaded') AS not_preloaded INTO relays
    FROM outbox.status() s WHERE s.database = current_database();
    IF relays.not_preloaded THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'outbox is not in "shared_preload_libraries"',
            HINT = 'Add it and restart the server. See docs/failures.md, "Library not preloaded".';
    END IF;
    PERFORM outbox.require_armed();
    RETURN relays.backlog - coalesce(outbox.scheduled_events(NULL, NULL), 0);
END $$;
COMMENT ON FUNCTION outbox.backfill_backlog IS
'part of outbox.backfill(): the number of due events, or null if it is unknown; fails if the database is not armed';

-- Most roles can't see in pg_stat_activity whether another role's session is still in the same statement.
CREATE FUNCTION outbox.backfill_is_running(target regclass, id bigint)
RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM outbox.backfill_job j, pg_stat_get_activity(j.pid) a
                   WHERE j.target = $1 AND j.id = $2 AND a.pid = j.pid
                     AND (a.state = 'active' AND a.query_start = j.called_at OR a.state = 'disabled'))
$$;
COMMENT ON FUNCTION outbox.backfill_is_running IS
'part of outbox.backfills: whether the call that made the last batch still runs';

-- ---- batches

CREATE FUNCTION outbox.backfill_row(relid oid, address tid, capture_id bigint, event_type text, only_wait boolean)
RETURNS integer LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_backfill_row';
COMMENT ON FUNCTION outbox.backfill_row IS
'part of outbox.backfill(): enqueues the events of a row and returns their number, or -1 if the row is being changed';

-- A capture that was replaced or disabled may have left changes without events, and a stored key fits only one index.
-- This runs for each batch, so it doesn't read outbox.captures, which looks at the triggers of all tables.
CREATE FUNCTION outbox.backfill_basis(job outbox.backfill_job)
RETURNS text LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF row_security_active(job.target) THEN
        RAISE insufficient_privilege USING MESSAGE = format('row-level security may hide rows of table %s', job.target),
            DETAIL = 'The backfill would leave them out.',
            HINT = 'Call it as a superuser, or as a role with BYPASSRLS that has the privileges of the table''s owner.';
    END IF;
    RETURN concat(
        ARRAY(SELECT t.oid FROM pg_trigger t
              WHERE t.tgrelid = job.target AND t.tgfoid = 'outbox.capture_row'::regproc AND t.tgenabled IN ('O', 'A')
                AND t.tgargs = convert_to(job.capture_id::text, 'UTF8') || decode('00', 'hex') ORDER BY 1),
        ARRAY(SELECT k.identity FROM outbox.backfill_key(job.target, job.id_columns) k ORDER BY k.place));
END $$;
COMMENT ON FUNCTION outbox.backfill_basis IS
'part of outbox.backfill(): names the triggers and the key, which must stay the same until it is done';
CALL outbox.fix_settings('outbox.backfill_basis');

CREATE FUNCTION outbox.backfill_capture(target regclass, name text, condition text)
RETURNS outbox.captures LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    capture outbox.captures;
BEGIN
    PERFORM outbox.backfill_require_owner(to_regrole(quote_ident(current_user)), target);
    SELECT * INTO capture FROM outbox.captures c WHERE c.captured = target AND c.name = name;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('table %s has no capture "%s"', target, name),
            HINT = 'Call outbox.capture() first. outbox.captures lists the names.';
    ELSIF capture.state NOT IN ('enabled', 'enabled always') THEN
        RAISE object_not_in_prerequisite_state
            USING MESSAGE = format('capture "%s" of table %s is not enabled', name, target),
                  DETAIL = format('Its state is "%s", so changes would have no events.', capture.state),
                  HINT = 'Follow the remedy that outbox.lint() gives for this table.';
    ELSIF capture.condition IS NOT NULL AND condition IS NULL THEN
        RAISE invalid_parameter_value
            USING MESSAGE = format('capture "%s" has a condition, and the backfill has none', name),
                  DETAIL = 'A capture''s condition selects changes, and does not apply to a backfill.',
                  HINT = 'Give a condition for the rows that may be published, or condition => ''true'' for all rows.';
    ELSIF EXISTS (SELECT FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid
                  WHERE i.inhparent = target AND NOT c.relispartition) THEN
        RAISE WARNING 'the backfill leaves out the rows of tables that inherit from %', target
            USING HINT = 'Capture and backfill each of them.';
    END IF;
    RETURN capture;
END $$;
COMMENT ON FUNCTION outbox.backfill_capture IS 'part of outbox.backfill(): finds the capture, and checks it';
CALL outbox.fix_settings('outbox.backfill_capture');

CREATE FUNCTION outbox.backfill_check(target regclass, name text, event_type text, batch_size integer, rate integer)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF target IS NULL OR name IS NULL OR batch_size IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'target, name and batch_size must not be null';
    ELSIF batch_size NOT BETWEEN 1 AND 1000000 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'batch_size must be between 1 and 1000000';
    ELSIF rate < 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'rate must be at least 1',
            HINT = 'Give the number of events per second, or null for no limit.';
    ELSIF octet_length(event_type) NOT BETWEEN 1 AND 255 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'event_type must have 1 to 255 bytes';
    END IF;
    PERFORM outbox.citus_refuse(target);
    PERFORM outbox.backfill_backlog();
END $$;
COMMENT ON FUNCTION outbox.backfill_check IS 'part of outbox.backfill(): refuses arguments that make no sense';

CREATE FUNCTION outbox.backfill_start(target regclass, name text, event_type text, condition text)
RETURNS outbox.backfill_job LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    capture outbox.captures := outbox.backfill_capture(target, name, condition);
    job     outbox.backfill_job;
BEGIN
    job := outbox.backfill_lock(target, name, coalesce(event_type, capture.aggregate_type || '.snapshot'), condition);
    job.capture_id := capture.id;
    job.id_columns := ARRAY(SELECT a.attnum FROM pg_attribute a
                            WHERE a.attrelid = target AND a.attname = ANY (capture.aggregate_id));
    IF job.basis = outbox.backfill_basis(job) AND job.state <> 'done' THEN
        RAISE NOTICE 'backfill of % continues after % rows', target, job.rows_read
            USING DETAIL = format('It began at %s.', date_trunc('second', job.started_at));
    ELSE
        job.basis := outbox.backfill_basis(job);
        job.last_key := NULL;
        job.skipped_keys := '{}';
        job.rows_estimated := NULL;
        job.rows_read := 0;
        job.events := 0;
        job.started_at := clock_timestamp();
    END IF;
    job.state := 'running';
    job.resumed_at := clock_timestamp();
    job.resumed_rows := job.rows_read;
    PERFORM outbox.backfill_save(job);
    RETURN job;
END $$;
COMMENT ON FUNCTION outbox.backfill_start IS
'part of outbox.backfill(): begins a backfill, or takes up an unfinished one';
CALL outbox.fix_settings('outbox.backfill_start');

-- The limits leave most of outbox.max_pending and outbox.max_open_aggregates to the application, also if several
-- backfills run at once, and if only the application's role has the setting.
CREATE FUNCTION outbox.backfill_room(job outbox.backfill_job, batch_size integer, rate integer)
RETURNS integer LANGUAGE sql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coalesce(outbox.backfill_backlog(), job.events)
                     > least(greatest(5000, 5 * batch_size), l.max_pending / 4) THEN 0
                ELSE greatest(1, least(batch_size, rate / 20, l.max_pending / 10,
                                       current_setting('outbox.max_open_aggregates')::integer / 10)) END
    -- Scheduled events use up a part of outbox.max_pending.
    FROM (SELECT min(nullif(s.value::numeric, 0)) - coalesce(outbox.scheduled_events(NULL, NULL), 0) AS max_pending
          FROM (SELECT current_setting('outbox.max_pending')
                UNION ALL
                SELECT substring(c FROM '^outbox[.]max_pending=([0-9]+)$')
                FROM pg_db_role_setting r, unnest(r.setconfig) c
                WHERE r.setdatabase IN (0, (SELECT d.oid FROM pg_database d WHERE d.datname = current_database()))
               ) s (value)) l
$$;
COMMENT ON FUNCTION outbox.backfill_room IS
'part of outbox.backfill(): how many events the next batch may have; 0 while the backlog is large';

-- The statement's snapshot keeps VACUUM from reusing the addresses of the rows. The application may be waiting for one
-- of our aggregates, so a batch ends after 100 ms at the latest. It also ends when 1000 rows are skipped.
CREATE FUNCTION outbox.backfill_enqueue(
    INOUT job outbox.backfill_job, query text, path text, new_rows integer, room integer)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    r        record;
    sent     integer;
    read     integer := 0;
    skipped  text[] := '{}';
    deadline timestamptz;
    is_full  boolean := false;
BEGIN
    FOR r IN SELECT * FROM outbox.backfill_read(query, path) LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '100 ms');
        IF NOT r.was_skipped THEN
            EXIT WHEN is_full OR cardinality(skipped) >= 1000;
            read := read + 1;
            job.last_key := r.key;
        END IF;
        CONTINUE WHEN NOT r.wanted;
        sent := CASE WHEN is_full THEN -1
                     ELSE outbox.backfill_row(r.relid, r.address, job.capture_id, job.event_type, false) END;
        IF sent < 0 THEN
            skipped := skipped || r.key;
        ELSE
            job.events := job.events + sent;
            room := room - greatest(sent, 1);
        END IF;
        is_full := room <= 0 OR clock_timestamp() > deadline;
    END LOOP;
    job.state := CASE WHEN read < new_rows AND NOT is_full AND skipped = '{}' THEN 'done'
                      WHEN read = 0 AND cardinality(skipped) = cardinality(job.skipped_keys) THEN 'waiting for locks'
                      ELSE 'running' END;
    job.rows_read := job.rows_read + read;
    job.skipped_keys := skipped;
END $$;
COMMENT ON FUNCTION outbox.backfill_enqueue IS 'part of outbox.backfill(): enqueues the rows of a batch, or skips them';

-- An aggregate that is written all the time is never free at the right moment. So a backfill that gets no further
-- queues for that of one skipped row. It holds no other aggregate then, and the batch that follows reads the row again.
CREATE FUNCTION outbox.backfill_queue(job outbox.backfill_job)
RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    job.skipped_keys := ARRAY(SELECT k FROM unnest(job.skipped_keys) k ORDER BY random() LIMIT 1);
    PERFORM outbox.backfill_row(r.relid, r.address, job.capture_id, job.event_type, true)
    FROM outbox.backfill_read(outbox.backfill_query(job, NULL, 0), 'pg_catalog, pg_temp') r;
EXCEPTION WHEN lock_not_available THEN
    RETURN;
END $$;
COMMENT ON FUNCTION outbox.backfill_queue IS
'part of outbox.backfill(): waits a moment for the aggregate of a skipped row';

-- The row of the job is locked, so two calls at once take turns and share the work. Any other wait ends long before
-- deadlock_timeout, so that it is the batch that fails, and not a transaction that waits for the batch.
CREATE FUNCTION outbox.backfill_batch(
    INOUT job outbox.backfill_job, source text, condition text, path text, batch_size integer, rate integer,
    OUT events bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
DECLARE
    stored      outbox.backfill_job := outbox.backfill_lock(job.target, job.name, job.event_type, condition);
    deadlock_ms numeric := 1000 * extract(epoch FROM current_setting('deadlock_timeout')::interval);
    room        integer;
    new_rows    integer;
BEGIN
    job := stored;
    events := 0;
    IF job.state = 'done' THEN
        RETURN;
    END IF;
    PERFORM set_config('lock_timeout', ceil(least(100, deadlock_ms / 10))::text, true);
    BEGIN
        BEGIN
            EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE',
                           coalesce(outbox.backfill_source(job.target), source));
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
        IF job.basis IS DISTINCT FROM outbox.backfill_basis(job) THEN
            RAISE object_not_in_prerequisite_state USING
                MESSAGE = format('the backfill of %s cannot continue', job.target),
                DETAIL = 'The capture or the table''s key has changed, or the outbox was reset.',
                HINT = 'Check outbox.captures, and call outbox.backfill() again.';
        END IF;
        IF job.rows_estimated IS NULL THEN
            SELECT * INTO job.end_value, job.rows_estimated FROM outbox.backfill_measure(job);
        END IF;
        room := outbox.backfill_room(job, batch_size, rate);
        IF room = 0 THEN
            job.state := 'waiting for backlog';
        ELSE
            IF job.state = 'waiting for locks' THEN
                PERFORM outbox.backfill_queue(job);
            END IF;
            new_rows := CASE WHEN condition IS NULL THEN room ELSE batch_size END;
            job := outbox.backfill_enqueue(job, outbox.backfill_query(job, condition, new_rows), path, new_rows, room);
        END IF;
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        job := stored;
        job.state := 'waiting for locks';
    END;
    events := job.events - stored.events;
    PERFORM outbox.backfill_save(job);
END $$;
COMMENT ON FUNCTION outbox.backfill_batch IS 'part of outbox.backfill(): one batch';
CALL outbox.fix_settings('outbox.backfill_batch');

-- A procedure that commits can't have a SET clause. So names are qualified until SET LOCAL has fixed the search_path.
CREATE PROCEDURE outbox.backfill(
    target regclass, name text DEFAULT 'main', event_type text DEFAULT NULL, condition text DEFAULT NULL,
    batch_size integer DEFAULT 1000, rate integer DEFAULT NULL)
LANGUAGE plpgsql AS $$
DECLARE
    path        pg_catalog.text := pg_catalog.current_setting('search_path');
    source      pg_catalog.text := outbox.backfill_source(target);
    job         outbox.backfill_job;
    batch       pg_catalog.record;
    began       pg_catalog.timestamptz;
    due         pg_catalog.timestamptz;
    advanced_at pg_catalog.timestamptz := pg_catalog.clock_timestamp();
    reported_at pg_catalog.timestamptz;
BEGIN
    PERFORM outbox.backfill_check(target, name, event_type, batch_size, rate);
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
    -- The start commits with the first batch, so that a wrong condition leaves no row behind.
    job := outbox.backfill_start(target, name, event_type, condition);
    SET LOCAL search_path = pg_catalog, pg_temp;
    reported_at := clock_timestamp();
    WHILE job.state <> 'done' LOOP
        began := clock_timestamp();
        IF began > reported_at + interval '5 s' THEN
            PERFORM outbox.backfill_report(job);
            reported_at := began;
        ELSIF began < due THEN
            -- Even pg_sleep() has a snapshot, so a long pause is made of short ones.
            PERFORM pg_sleep(least(extract(epoch FROM due - began), 0.25));
        ELSE
            batch := outbox.backfill_batch(job, source, condition, path, batch_size, rate);
            job := batch.job;
            IF job.state = 'running' THEN
                advanced_at := clock_timestamp();
                due := began + interval '1 s' * batch.events / rate;
            ELSE
                due := clock_timestamp() + least(interval '5 ms' + (began - advanced_at) / 2, interval '500 ms');
            END IF;
        END IF;
        COMMIT AND CHAIN;
        SET LOCAL search_path = pg_catalog, pg_temp;
    END LOOP;
    PERFORM outbox.backfill_report(job);
    COMMIT;
END $$;
COMMENT ON PROCEDURE outbox.backfill IS
'enqueues an event for each existing row of a captured table, and commits each batch. The table''s owner runs it with
`CALL`, outside a transaction block. See docs/capture.md.

- `name` is the capture that gives the events their aggregate, payload, subject and headers.
- `event_type` defaults to `<aggregate_type>.snapshot`. The events have the priority -10.
- `condition` is a WHERE clause for the table. It runs with the caller''s rights and `search_path`, under the fixed
  settings of captures. The whole table is read in any case. It is required if the capture has a condition.
  It is computed for each row, so write `EXISTS` instead of `IN` with a large subquery.
- `batch_size` is the largest number of rows in a batch. A batch also ends after 100 ms.
- `rate` is the largest number of events per second. The backfill also reads new rows ahead of it, so a rate below
  that of the inserts may keep it from ending.

It waits while more than 5,000 events are due, or five times `batch_size` if that is more. It also waits while they
exceed (`outbox.max_pending` minus the scheduled events) / 4. Notices report the progress.

It fails if the database is not armed, or if row-level security applies to the caller. While it waits for locks, a
cancel may have to be repeated: PostgreSQL drops a cancel or a `statement_timeout` that arrives together with a lock
timeout. A row can be missed if its unique key changes meanwhile and the capture makes no event of that change.

A call continues the unfinished backfill that has the same `target`, `name`, `event_type` and `condition`. Two such
calls at once share the work. A backfill starts over after it is done, after outbox.capture() has replaced the capture,
after a change of the key, after outbox.reset(), and in a database that was restored from a dump';

-- REVOKE ... ON ALL FUNCTIONS leaves procedures out.
REVOKE ALL ON PROCEDURE outbox.backfill FROM PUBLIC;

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'producer', 'EXECUTE',
    unnest('{backfill, backfill_backlog, backfill_basis, backfill_batch, backfill_capture,
             backfill_check, backfill_enqueue, backfill_is_running, backfill_lock, backfill_queue,
             backfill_require_owner, backfill_room, backfill_row, backfill_save, backfill_start}'::name[]), '1.2.0';
INSERT INTO outbox.privileges VALUES ('monitor', 'EXECUTE', 'backfill_is_running', NULL, '1.2.0');
