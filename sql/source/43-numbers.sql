-- --------------------------------------------------------------- numbers
-- Logical replication copies the rows, but not the sequence. A number that is too low would break TURN.

-- A pool that resets its sessions repeats the check, so the plan is kept. It must also suit the tables when they grow.
CREATE OR REPLACE FUNCTION outbox.source_highest_number() RETURNS bigint
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_sort = off AS $$
BEGIN
    RETURN greatest((SELECT e.n FROM outbox.source_event e ORDER BY e.n DESC LIMIT 1),
                    (SELECT r.top FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1));
END $$;
COMMENT ON FUNCTION outbox.source_highest_number IS 'the highest number of an event that is kept or was read';

-- A session calls this before it draws its first number, so a refusal leaves the sequence as it is.
CREATE OR REPLACE FUNCTION outbox.source_check_numbers() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    highest bigint;
    drawn bigint;
BEGIN
    -- Serializable writers that read the newest event would make each other fail. They check only an unused sequence.
    IF current_setting('transaction_isolation') <> 'serializable'
        OR NOT (SELECT s.is_called FROM outbox.source_number s) THEN
        -- The rollback of this block releases the lock on the receipts. A rewrite of them would otherwise wait for
        -- the writer's transaction, and the sidecar would wait behind it.
        BEGIN
            highest := outbox.source_highest_number();
            RAISE raise_exception USING MESSAGE = 'the number has been read';
        EXCEPTION WHEN raise_exception THEN
            NULL;
        END;
    END IF;
    -- The sequence is read last, because other sessions go on drawing.
    drawn := (SELECT CASE WHEN s.is_called THEN s.last_value ELSE s.last_value - 1 END FROM outbox.source_number s);
    IF drawn < highest THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'sequence outbox.source_number is behind the events',
            DETAIL = format('It is at %s, but number %s was used. Logical replication does not copy sequences.',
                            drawn, highest),
            HINT = format('As the owner of the kit, run SELECT setval(''outbox.source_number'', %s);', highest);
    END IF;
    PERFORM set_config('outbox_source.numbers_checked', 'on', false);
END $$;
COMMENT ON FUNCTION outbox.source_check_numbers IS
'part of outbox.enqueue(): fails if the sequence would give a number that was used before';

-- Earlier kits went on with such a sequence, and an update must not stop their writers.
DO $$
DECLARE
    highest bigint := outbox.source_highest_number();
    drawn bigint := (SELECT s.last_value FROM outbox.source_number s WHERE s.is_called);
BEGIN
    IF drawn < highest THEN
        -- RESTORE: if no sidecar has read since the move, the cursor would take the new events for read ones.
        UPDATE outbox.source_receipt r SET top = 0, mended = 0
        WHERE r.id = (SELECT max(l.id) FROM outbox.source_receipt l) AND r.top > drawn AND r.xmin <> r.xid::xid;
        -- The margin is for the numbers that writers draw meanwhile.
        PERFORM setval('outbox.source_number', highest + 1000000);
    END IF;
END $$;
