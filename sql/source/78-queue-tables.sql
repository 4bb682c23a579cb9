-- ------------------------------------------------------- the tables of queues
-- Most are the extension's. They are created only once, because a CREATE INDEX would lock out the handlers.

DO $$
BEGIN
    IF to_regclass('outbox.queued_message') IS NOT NULL THEN
        RETURN;
    END IF;

-- @from consume/tables.sql message subscription subscription_position subscription_loss subscription_failure
-- @from consume/tables.sql parked_message
-- @from consume/take_over.sql subscription_claim
-- @from consume/handled_by.sql discarded_message
-- @from queue/tables.sql queue queue_room queued_message

    -- The bridge reads only this table, so nothing that locks a queue holds up publishing.
    CREATE TABLE outbox.source_queues (
        one     boolean PRIMARY KEY DEFAULT true CHECK (one),
        version bigint  NOT NULL,  -- a hash of the list, which is odd; 0 without any queue
        list    jsonb   NOT NULL
    );

    CREATE TABLE outbox.source_filler (
        subscription integer PRIMARY KEY,
        token        uuid NOT NULL,  -- new with each load and each position
        reported_at  timestamptz,
        state        text,
        since        timestamptz,
        server       text,
        pending      bigint,
        held         bigint,
        duplicates   bigint,
        last_error   text,
        lag          interval,
        lag_limit    interval        -- by the sidecar's outbox.lag_warning
    ) WITH (fillfactor = 10, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
END $$;

-- queue/tables.sql has the reason. These wait for no handler, but they would for a REINDEX.
DO $$
BEGIN
    IF (SELECT c.reloptions IS NULL FROM pg_class c WHERE c.oid = 'outbox.queued_message_event'::regclass) THEN
        ALTER INDEX outbox.queued_message_event SET (fillfactor = 45);
        ALTER INDEX outbox.queued_message_age SET (fillfactor = 45);
    END IF;
END $$;
COMMENT ON TABLE outbox.source_queues IS 'one row: the subscriptions that a sidecar is to fill queues from';
COMMENT ON TABLE outbox.source_filler IS 'what the sidecar''s worker of each subscription has last reported';

-- @from consume/take_over.sql left_consumer
-- @from queue/tables.sql queue_rebuild
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'outbox.queue_rebuild'::regclass AND attname = 'partial') THEN
        ALTER TABLE outbox.queue_rebuild ADD partial boolean;
    END IF;
END $$;

-- @from access/rights.sql only_owner_writes

-- Their rows decide who may read which stream.
DO $$
DECLARE
    target regclass;
BEGIN
    FOR target IN
        SELECT c.oid FROM pg_class c
        WHERE c.relnamespace = 'outbox'::regnamespace AND c.relname IN ('subscription', 'queue', 'source_queues')
          AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgname = 'only_owner_writes')
    LOOP
        EXECUTE format('CREATE TRIGGER only_owner_writes BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
                        EXECUTE FUNCTION outbox.only_owner_writes()', target);
    END LOOP;
END $$;
