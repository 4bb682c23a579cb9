-- --------------------------------------------------- the numbers of events
-- nextval() would change what the writer's lastval() returns, and setval() does not. So writers advance the sequence
-- with setval(), under a lock. Nothing else may draw from it.

CREATE OR REPLACE FUNCTION outbox.source_before_first() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT s.last_value - 1 FROM outbox.source_number s);
END $$;
COMMENT ON FUNCTION outbox.source_before_first IS 'the number before the first one of an unused sequence';

DROP FUNCTION IF EXISTS outbox.source_next_number();

-- The rollback of the block releases the lock, which a session's lock could not promise after a cancel.
-- The block writes no row, so it uses no transaction id.
CREATE OR REPLACE FUNCTION outbox.source_next_number(numbers bigint DEFAULT 1, OUT n bigint) LANGUAGE plpgsql AS $$
BEGIN
    n := CASE WHEN pg_advisory_xact_lock(hashtextextended('outbox.source_number', 0)) IS NOT NULL THEN
             setval('outbox.source_number',
                    coalesce(pg_sequence_last_value('outbox.source_number'), outbox.source_before_first()) + numbers)
         END;
    RAISE SQLSTATE 'OBXUL' USING MESSAGE = '';
EXCEPTION WHEN SQLSTATE 'OBXUL' THEN
    NULL;
END $$;
COMMENT ON FUNCTION outbox.source_next_number IS 'part of outbox.enqueue(): draws so many numbers, and returns the last';
