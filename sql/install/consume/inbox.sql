-- ---------------------------------------------------------------- inbox

-- What consumers have accepted: INSERT, and DELETE in bounded steps (outbox.inbox_sweep). The primary key is the only
-- index: who accepts first is its business, and old rows are found by going through the pages. COLLATE "C": a new
-- version of the system's collations must not break it.
CREATE TABLE outbox.inbox (
    accepted_at timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    event_id    uuid NOT NULL,
    consumer    text COLLATE "C" NOT NULL,
    PRIMARY KEY (consumer, event_id)
) WITH (autovacuum_vacuum_insert_scale_factor = 0, autovacuum_vacuum_insert_threshold = 500000,
        autovacuum_vacuum_scale_factor = 0.05, autovacuum_freeze_min_age = 0);
COMMENT ON TABLE outbox.inbox IS 'the events that each consumer has accepted; a row goes when the consumer''s retention is over';

-- A row per consumer and aggregate, updated in place: no index but the key, so that an update touches none.
CREATE TABLE outbox.inbox_version (
    version        bigint NOT NULL,
    event_id       uuid,
    consumer       text COLLATE "C" NOT NULL,
    aggregate_type text COLLATE "C" NOT NULL,
    aggregate_id   text COLLATE "C" NOT NULL,
    PRIMARY KEY (consumer, aggregate_type, aggregate_id)
) WITH (fillfactor = 70);
COMMENT ON TABLE outbox.inbox_version IS
'the last version of each aggregate that a consumer has accepted by outbox.inbox_accept_version(), and by which event';

CREATE TABLE outbox.inbox_consumer (
    consumer     text COLLATE "C" PRIMARY KEY,
    retention    interval,
    stream_age   interval,
    retry_cap    interval,
    replay_range interval
);
COMMENT ON TABLE outbox.inbox_consumer IS 'what outbox.inbox_configure() was told of consumers';

SELECT pg_catalog.pg_extension_config_dump('outbox.inbox', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.inbox_version', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.inbox_consumer', '');

CREATE FUNCTION outbox.note_inbox(now boolean) RETURNS void LANGUAGE c VOLATILE AS 'MODULE_PATHNAME', 'outbox_note_inbox';
COMMENT ON FUNCTION outbox.note_inbox(boolean) IS 'notes the clock by which the inbox was written; now: has the inbox swept at the commit';

CREATE FUNCTION outbox.check_inbox_arguments(consumer text, has_null boolean) RETURNS void
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF has_null OR consumer IS NULL THEN
        RAISE null_value_not_allowed USING MESSAGE = 'the arguments must not be null',
            DETAIL = 'A null result could be mistaken for "duplicate".';
    ELSIF octet_length(consumer) NOT BETWEEN 1 AND 255 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a consumer''s name must have 1 to 255 bytes';
    END IF;
END $$;
COMMENT ON FUNCTION outbox.check_inbox_arguments(text, boolean) IS 'errors that all functions of the inbox share';

CREATE FUNCTION outbox.inbox_accept(consumer text, event_id uuid) RETURNS boolean
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    IF (octet_length(consumer) BETWEEN 1 AND 255 AND event_id IS NOT NULL) IS NOT TRUE THEN
        PERFORM outbox.check_inbox_arguments(consumer, event_id IS NULL);
    END IF;
    INSERT INTO outbox.inbox (consumer, event_id) VALUES (consumer, event_id) ON CONFLICT DO NOTHING;
    IF FOUND THEN
        PERFORM outbox.note_inbox(false);
        RETURN true;
    END IF;
    RETURN false;
END $$;
COMMENT ON FUNCTION outbox.inbox_accept(text, uuid) IS
'records that a consumer processes an event. Returns true if the event is new, and false if it is a duplicate. Call it in the transaction that does the work.
It waits for an open transaction that has accepted the same event. In REPEATABLE READ and SERIALIZABLE it can fail with SQLSTATE 40001. See docs/consuming.md';

CREATE FUNCTION outbox.inbox_accept_many(consumer text, event_ids uuid[]) RETURNS boolean[]
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    accepted boolean[];
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, event_ids IS NULL OR array_position(event_ids, NULL) IS NOT NULL);
    WITH given AS MATERIALIZED (
        SELECT u.id, u.n, row_number() OVER (PARTITION BY u.id ORDER BY u.n) = 1 AS is_first
        FROM unnest(event_ids) WITH ORDINALITY u (id, n)
    ), added AS (
        -- In one order whatever the order given: batches that overlap wait for each other, and never in a circle.
        INSERT INTO outbox.inbox AS i (consumer, event_id)
        SELECT consumer, g.id FROM given g WHERE g.is_first ORDER BY g.id
        ON CONFLICT DO NOTHING RETURNING i.event_id AS id
    )
    SELECT array_agg(g.is_first AND a.id IS NOT NULL ORDER BY g.n) INTO accepted
    FROM given g LEFT JOIN added a ON a.id = g.id;
    PERFORM outbox.note_inbox(false);
    RETURN coalesce(accepted, '{}');
END $$;
COMMENT ON FUNCTION outbox.inbox_accept_many(text, uuid[]) IS
'works like outbox.inbox_accept() for several events, and returns the answers in the order of the ids. If an id occurs twice, only the first can be new.
Concurrent calls do not deadlock, whatever the order of their ids';

CREATE FUNCTION outbox.inbox_accept_version(
    consumer text, event_id uuid, aggregate_type text, aggregate_id text, version bigint, dense boolean DEFAULT false)
RETURNS text LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    last record;
    missing boolean;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, num_nulls(event_id, aggregate_type, aggregate_id, version, dense) > 0);
    -- An argument brings its column's collation along, which would conflict with that of the table.
    -- The aggregate's row is the lock: who comes second sees what the first has left.
    LOOP
        SELECT v.version, v.event_id INTO last FROM outbox.inbox_version v
        WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
          AND v.aggregate_id = aggregate_id COLLATE "C" FOR UPDATE;
        EXIT WHEN FOUND;
        IF dense AND version > 1 THEN
            missing := true;
            EXIT;
        END IF;
        INSERT INTO outbox.inbox_version (consumer, aggregate_type, aggregate_id, version, event_id)
        VALUES (consumer, aggregate_type, aggregate_id, version, event_id) ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN CASE WHEN outbox.inbox_accept(consumer, event_id) THEN 'new' ELSE 'duplicate' END;
        END IF;
    END LOOP;
    missing := coalesce(missing, dense AND version > last.version + 1);
    IF missing OR event_id = last.event_id OR version < last.version OR dense AND version = last.version THEN
        RETURN CASE WHEN event_id = last.event_id OR EXISTS (
                        SELECT FROM outbox.inbox i
                        WHERE i.consumer = consumer COLLATE "C" AND i.event_id = event_id) THEN 'duplicate'
                    WHEN missing THEN 'gap' ELSE 'stale' END;
    END IF;
    IF NOT outbox.inbox_accept(consumer, event_id) THEN
        RETURN 'duplicate';
    END IF;
    UPDATE outbox.inbox_version v SET version = version, event_id = event_id
    WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
      AND v.aggregate_id = aggregate_id COLLATE "C";
    RETURN 'new';
END $$;
COMMENT ON FUNCTION outbox.inbox_accept_version(text, uuid, text, text, bigint, boolean) IS
'works like outbox.inbox_accept(), and also compares the aggregate''s version with the last one that was accepted.
Returns new, duplicate, or stale for an older version.

- `dense` requires versions that start at 0 or 1 and have no gaps. If an earlier version is missing, the call returns
  gap and records nothing. See outbox.inbox_set_version()';

CREATE FUNCTION outbox.inbox_set_version(consumer text, aggregate_type text, aggregate_id text, version bigint) RETURNS void
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, num_nulls(aggregate_type, aggregate_id) > 0);
    PERFORM outbox.note_inbox(false);
    IF version IS NULL THEN
        DELETE FROM outbox.inbox_version v
        WHERE v.consumer = consumer COLLATE "C" AND v.aggregate_type = aggregate_type COLLATE "C"
          AND v.aggregate_id = aggregate_id COLLATE "C";
    ELSE
        INSERT INTO outbox.inbox_version AS v (consumer, aggregate_type, aggregate_id, version)
        VALUES (consumer, aggregate_type, aggregate_id, version)
        ON CONFLICT ON CONSTRAINT inbox_version_pkey DO UPDATE SET version = EXCLUDED.version, event_id = NULL;
    END IF;
END $$;
COMMENT ON FUNCTION outbox.inbox_set_version(text, text, text, bigint) IS
'sets the version of an aggregate that a consumer has, for example to skip a gap or after loading a copy. A null version removes the record';

CREATE FUNCTION outbox.inbox_forget(consumer text) RETURNS bigint
LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    forgotten bigint;
BEGIN
    PERFORM outbox.check_inbox_arguments(consumer, false);
    DELETE FROM outbox.inbox_version v WHERE v.consumer = consumer COLLATE "C";
    DELETE FROM outbox.inbox_consumer c WHERE c.consumer = consumer COLLATE "C";
    DELETE FROM outbox.inbox i WHERE i.consumer = consumer COLLATE "C";
    GET DIAGNOSTICS forgotten = ROW_COUNT;
    RETURN forgotten;
END $$;
COMMENT ON FUNCTION outbox.inbox_forget(text) IS
'removes a consumer''s events, versions and configuration from the inbox, so that every event is new to it again. Returns the number of events removed';

INSERT INTO outbox.privileges SELECT 'consumer', 'EXECUTE',
    unnest('{inbox_accept, inbox_accept_many, inbox_accept_version, inbox_set_version}'::name[]);
INSERT INTO outbox.privileges VALUES ('operator', 'EXECUTE', 'inbox_forget');
