-- ---------------------------------- writers that an earlier kit has begun

-- Kits before 2.1.0 draw numbers with nextval(), which must not run beside outbox.source_next_number(). So their update
-- waits for all writers once. A call that waits behind it is planned again, and then draws in the new way.
-- This part comes last, so that writers wait only for the commit.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_attrdef d WHERE d.adrelid = 'outbox.source_event'::regclass
                                          AND pg_get_expr(d.adbin, d.adrelid) ~ 'source_next_number') THEN
        RETURN;
    END IF;
    FOR attempt IN 1 .. 10 LOOP
        -- A user of the table that waits for this transaction could lose a deadlock.
        -- If it begins to wait later, this attempt ends before its deadlock_timeout.
        IF NOT EXISTS (SELECT FROM pg_locks held JOIN pg_locks wanted USING (pid)
                       WHERE held.relation = 'outbox.source_event'::regclass AND NOT wanted.granted
                         AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            BEGIN
                SET LOCAL lock_timeout = '500ms';
                ALTER TABLE outbox.source_event ALTER n SET DEFAULT outbox.source_next_number();
                DROP SEQUENCE IF EXISTS outbox.use_returning_instead_of_lastval;
                RETURN;
            EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
                NULL;
            END;
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RAISE lock_not_available USING MESSAGE = 'could not update the kit, because its events are in use',
        DETAIL = 'This update must wait once for each transaction that has enqueued or read an event, and for pg_dump.',
        HINT = 'Let long and prepared transactions end, and run outbox-source.sql again.';
END $$;
