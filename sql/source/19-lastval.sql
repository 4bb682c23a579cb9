-- -------------------------------------------------------------- lastval()
-- An event draws its number after the row has drawn its key, and PostgreSQL remembers only the last sequence. So each
-- event also draws from this one. No role is granted it, so lastval() fails and names the remedy.

CREATE UNLOGGED SEQUENCE IF NOT EXISTS outbox.use_returning_instead_of_lastval MINVALUE -9223372036854775808 CYCLE;
COMMENT ON SEQUENCE outbox.use_returning_instead_of_lastval IS
'keeps lastval() from returning the number of an event';

-- The owner and superusers can read every sequence of the kit, so they get their earlier value back.
CREATE OR REPLACE FUNCTION outbox.source_next_number() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    earlier bigint;
BEGIN
    BEGIN
        earlier := lastval();
    EXCEPTION WHEN object_not_in_prerequisite_state OR insufficient_privilege THEN
        earlier := 0;
    END;
    -- nextval() decides which sequence lastval() reads, and setval() decides what it finds there.
    RETURN (ARRAY[nextval('outbox.source_number'),
                  nextval('outbox.use_returning_instead_of_lastval'),
                  setval('outbox.use_returning_instead_of_lastval', earlier)])[1];
END $$;
COMMENT ON FUNCTION outbox.source_next_number IS 'part of outbox.enqueue(): draws the number of an event';
