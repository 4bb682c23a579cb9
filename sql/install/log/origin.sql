-- ---------------------------------------------------------------- origin
-- A database that may have forgotten events skips their positions: see src/log/position.c.

-- A base backup that starts without recovery settings keeps its timeline, but PostgreSQL leaves its label behind.
-- pg_upgrade erases both signs, so its new cluster counts as another origin too.
CREATE FUNCTION outbox.current_origin() RETURNS bigint LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(concat_ws(' ', s.system_identifier, timeline, backup, copy), 0) & (2 ^ 48 - 1)::bigint
    FROM pg_control_system() s, substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) timeline,
         encode(pg_read_binary_file('backup_label.old', 0, 1024, true), 'hex') backup,
         (SELECT (SELECT d.oid FROM pg_database d
                  WHERE d.datname = current_database() AND outbox.not_armed_because() IS NOT NULL)) c (copy)
$$;
COMMENT ON FUNCTION outbox.current_origin() IS
'a number that changes when the server is promoted, upgraded or restored, and when the database becomes a copy';

-- A sequence is not rolled back, just as the jump is not, and it looks the same under every snapshot. It is not dumped.
-- Its values are far below its maximum, because monitoring tools warn of sequences that are nearly used up.
CREATE SEQUENCE outbox.origin AS bigint MINVALUE 0 START 1;
COMMENT ON SEQUENCE outbox.origin IS
'outbox.current_origin() at the last jump of outbox.position; if they differ, the next event lets it jump again';
SELECT pg_catalog.setval('outbox.origin', outbox.current_origin());

-- A jump leads to the microseconds since 2026, which stay below 2^53 for centuries. That rule must never change.
CREATE FUNCTION outbox.jump_target(used bigint) RETURNS bigint
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    clock numeric := 1e6 * extract(epoch FROM clock_timestamp() - timestamptz '2026-01-01 UTC');
    target bigint;
BEGIN
    IF (SELECT o.last_value FROM outbox.origin o) = outbox.current_origin() THEN
        RETURN NULL;
    END IF;
    IF clock NOT BETWEEN 1 AND 4e15 THEN
        clock := NULL;
    END IF;
    IF clock > used - 1e6 THEN
        -- outbox.position_gaps() finds no shorter jump.
        target := greatest(clock, used + 100000);
    ELSE
        -- The milliseconds put a second restore of the same backup above the first.
        target := used + 1e9 + coalesce(clock / 1000, 0);
        RAISE WARNING USING MESSAGE = 'outbox cannot use the system''s clock to skip the positions of forgotten events',
            DETAIL = 'The clock is wrong, or the sequence is ahead of it. At least a billion positions are skipped.',
            HINT = 'Check the clock. See docs/ha.md, "Positions".';
    END IF;
    RAISE LOG USING MESSAGE = format('sequence outbox.position jumps from %s to %s', used, target),
        DETAIL = 'The database was promoted, restored, upgraded or copied, so those between may have been published.';
    RETURN target;
END $$;
COMMENT ON FUNCTION outbox.jump_target(bigint) IS
'the position to which the sequence must jump before the next event, or null if no jump is due';

-- Each step passes 100,000 positions, so the cost does not follow the number of events.
CREATE FUNCTION outbox.position_gaps(above bigint, highest bigint, OUT after bigint, OUT up_to bigint)
RETURNS SETOF record LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off SET jit = off AS $$
DECLARE
    shortest CONSTANT bigint := 100000;
BEGIN
    after := greatest(above, 0);
    WHILE after <= highest - shortest LOOP
        up_to := least(highest, (SELECT min(l.position) - 1 FROM outbox.log l WHERE l.position > after));
        IF up_to - after >= shortest THEN
            RETURN NEXT;
        END IF;
        EXIT WHEN up_to > highest - shortest;
        after := (SELECT max(l.position) FROM outbox.log l WHERE l.position <= up_to + shortest);
    END LOOP;
END $$;
COMMENT ON FUNCTION outbox.position_gaps(bigint, bigint) IS
'the stretches of at least 100,000 positions without an event, which estimates of the backlog leave out';
