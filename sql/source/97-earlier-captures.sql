-- ---------------------- captures and adoptions that an earlier kit has made

-- This locks none of the application's tables.
DO $$
DECLARE
    broken text;
    c record;
    adopted regclass;
BEGIN
    IF NOT EXISTS (SELECT FROM outbox.source_version v WHERE v.kit ~ '^1[.]') THEN
        RETURN;
    END IF;

    SELECT string_agg(format('"%s" of table %s', s.name, s.captured), ', ') INTO broken
    FROM outbox.source_capture s
    WHERE s.state IN ('owner changed', 'row security forced', 'key column missing')
       OR s.state LIKE 'enabled%'
          AND NOT s.columns <@ ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = s.captured);
    IF broken IS NOT NULL THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = 'the update would make writes to captured tables fail',
            DETAIL = format('These captures miss changes, which this version refuses: %s.', broken),
            HINT = 'Call outbox.capture() again, as outbox.health() says, or outbox.uncapture(). '
                   'Then run this file again.';
    END IF;

    FOR c IN SELECT s.name, s.captured FROM outbox.source_capture s ORDER BY s.captured, s.id LOOP
        RAISE WARNING 'capture "%" of table % now fails a write that it would miss', c.name, c.captured USING
            HINT = 'A migration that changes the key, a listed column or the owner must call outbox.capture() again.';
    END LOOP;

    FOR c IN
        SELECT a."table" FROM outbox.adoptions a JOIN pg_proc p ON p.oid = a.function
        WHERE p.prosrc ~ 'outbox[.]adoption_(enqueue|valid_metadata)' AND p.prosrc !~ 'WHEN NULL::timestamptz <@'
        ORDER BY 1
    LOOP
        RAISE WARNING 'an INSERT into adopted table % now fails if its metadata is invalid', c."table" USING
            DETAIL = 'Its event was sent without that header, subject, content type or time.',
            HINT = 'If its events have had the header outbox-drift, see docs/migrating.md, "New rows".';
    END LOOP;

    -- outbox.adopt() now refuses this, but the table's INSERTs must go on.
    FOR adopted IN
        SELECT a."table" FROM outbox.adoptions a
        JOIN pg_proc p ON p.oid = a.function
        JOIN pg_constraint k ON k.conrelid = a."table" AND k.contype = 'p'
        JOIN pg_attribute f ON f.attrelid = k.conrelid AND f.attnum = k.conkey[1]
        WHERE a.preset = 'ef-core' AND f.atttypid = 'uuid'::regtype
          AND strpos(p.prosrc, format('aggregate_id => (%I)::text', f.attname)) = 0
        ORDER BY 1
    LOOP
        RAISE WARNING 'adopted table % has a uuid key, so the events of one save can be out of order', adopted USING
            HINT = 'Give the table a numeric key, as docs/migrating.md shows under "EF Core".';
    END LOOP;

    FOR c IN
        SELECT t.oid::regclass AS target, t.relowner::regrole AS owner FROM pg_class t
        WHERE t.oid IN (SELECT s.captured FROM outbox.source_capture s UNION SELECT a."table" FROM outbox.adoptions a)
    LOOP
        BEGIN
            PERFORM outbox.protect_table(c.target);
        EXCEPTION WHEN insufficient_privilege THEN
            RAISE WARNING 'table % can still be dropped while it is captured or adopted', c.target USING
                DETAIL = format('The cause is: %s.', SQLERRM),
                HINT = format('As role %s, run SELECT outbox.protect_table(%L);', c.owner, c.target);
        END;
    END LOOP;
END $$;
