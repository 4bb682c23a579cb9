-- -------------------------------------------------------- what is pending

-- It is STABLE, so that it sees the receipts and the events in one snapshot.
CREATE OR REPLACE FUNCTION outbox.pending_positions(max_rows integer DEFAULT 1000) RETURNS SETOF bigint
LANGUAGE plpgsql STABLE ROWS 10 SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
DECLARE
    c outbox.source_receipt;
    passed bigint;
    newest pg_snapshot;
    unfinished int8multirange;
    dead int8multirange;
BEGIN
    SELECT * INTO c FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1;
    passed := least(c.after, c.mended, coalesce(c.top, 0));
    newest := coalesce(c.upto, c.seen);
    SELECT range_agg(r.open) INTO unfinished FROM outbox.source_receipt r;
    SELECT coalesce(range_agg(int8range(f.n, f.n + 1)), '{}') INTO dead
    FROM outbox.source_failure f
    WHERE outbox.source_json(f.delivery)->>'failed_at' IS NOT NULL;
    RETURN QUERY
        (SELECT e.n FROM outbox.source_event e
         WHERE e.n > passed AND NOT outbox.source_was_read(c, e.n, e.xid)
         ORDER BY e.n LIMIT max_rows)
        UNION
        -- These have committed late. outbox.source_unseen() would miss them after a restore, where this cluster's
        -- snapshot says nothing of their xids. IS TRUE keeps the plan on the index of the xids.
        (SELECT e.n FROM outbox.source_event e
         WHERE (e.xid >= pg_snapshot_xmax(newest) OR e.xid = ANY (ARRAY(SELECT pg_snapshot_xip(newest))))
           AND (e.n <= passed) IS TRUE AND NOT outbox.source_was_read(c, e.n, e.xid)
         OFFSET 0)
        UNION
        -- The ranges of a multirange are sorted.
        (SELECT generate_series(lower(u), upper(u) - 1) FROM unnest(unfinished - dead) u LIMIT max_rows)
        ORDER BY 1 LIMIT max_rows;
END $$;
COMMENT ON FUNCTION outbox.pending_positions IS 'returns the positions of the oldest pending events';

CREATE OR REPLACE FUNCTION outbox.flush(timeout interval DEFAULT '30 s') RETURNS boolean
LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + timeout;
    highest bigint;
    began timestamptz;
BEGIN
    IF timeout < '0' THEN
        RAISE invalid_parameter_value USING MESSAGE = 'timeout must not be negative',
            HINT = 'To look without waiting, pass ''0''.';
    ELSIF pg_is_in_recovery() THEN
        RAISE WARNING read_only_sql_transaction USING
            MESSAGE = 'outbox.flush() has nothing to wait for on a standby, which publishes nothing',
            HINT = 'Call it on the primary.';
        RETURN false;
    ELSIF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE feature_not_supported USING MESSAGE = 'the kit''s outbox.flush() needs isolation level READ COMMITTED',
            DETAIL = 'This transaction cannot see what the sidecar records while it waits.',
            HINT = 'Call it after BEGIN ISOLATION LEVEL READ COMMITTED.';
    ELSIF EXISTS (SELECT FROM outbox.source_event e WHERE e.xid = pg_current_xact_id_if_assigned()) THEN
        RAISE WARNING active_sql_transaction USING
            MESSAGE = 'outbox.flush() cannot succeed before this transaction ends',
            DETAIL = 'The transaction has enqueued events.', HINT = 'Call outbox.flush() after the commit.';
        RETURN false;
    END IF;
    highest := outbox.source_highest_number();
    LOOP
        -- outbox.source_flush_waits() sees this lock, and outcomes are then recorded at once.
        PERFORM pg_try_advisory_xact_lock_shared(hashtextextended('outbox.flush', 0));
        began := clock_timestamp();
        IF NOT EXISTS (SELECT FROM outbox.pending_positions(1) p WHERE p <= highest) THEN
            RETURN true;
        END IF;
        EXIT WHEN began >= deadline;
        -- Even with a large backlog, looking takes at most a tenth of the time.
        PERFORM pg_sleep_until(least(deadline, began + greatest('20 ms', 10 * (clock_timestamp() - began))));
    END LOOP;
    IF NOT EXISTS (SELECT FROM outbox.source_receipt) THEN
        RAISE WARNING object_not_in_prerequisite_state USING
            MESSAGE = 'outbox.flush() cannot succeed while no sidecar runs',
            DETAIL = 'No sidecar has read this database yet.',
            HINT = 'Start a sidecar. A test without one can read outbox.history() instead.';
    END IF;
    RETURN false;
END $$;
COMMENT ON FUNCTION outbox.flush IS
'waits until the sidecar has reported every event that was committed before the call as published, as a dead letter or
as discarded. Returns false if the timeout ends first';

INSERT INTO outbox.privileges VALUES
    ('reader', 'EXECUTE', 'pending_positions'),
    ('monitor', 'EXECUTE', 'pending_positions'),
    ('operator', 'EXECUTE', 'flush');
