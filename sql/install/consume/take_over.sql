-- ------------------------------------- a NATS consumer that somebody else uses

-- A row lasts until its subscription has the consumer. It is not dumped, so that a restored copy takes nothing over.
CREATE TABLE outbox.subscription_claim (
    subscription integer PRIMARY KEY,
    takes_over   boolean NOT NULL    -- false: its worker has seen somebody else use the consumer
);
COMMENT ON TABLE outbox.subscription_claim IS 'subscriptions that wait for their NATS consumer, or are to take it over';

-- A new queue compares this with the consumer that it finds, to tell its own past from somebody else's.
CREATE TABLE outbox.left_consumer (
    stream   text COLLATE "C" NOT NULL,
    durable  text COLLATE "C" NOT NULL,
    delivery bigint NOT NULL,    -- the consumer's number of the last delivery to this database
    PRIMARY KEY (stream, durable)
);
COMMENT ON TABLE outbox.left_consumer IS 'the NATS consumers that outbox.unsubscribe() has left behind';
SELECT pg_catalog.pg_extension_config_dump('outbox.left_consumer', '');

CREATE FUNCTION outbox.take_over_consumer_for(caller oid, stream text, durable text) RETURNS void
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $$
#variable_conflict use_variable
DECLARE
    own integer[] := outbox.managed_subscriptions(caller, stream, durable);
BEGIN
    PERFORM FROM outbox.subscription s WHERE s.id = ANY (own) ORDER BY s.id FOR UPDATE;
    own := outbox.managed_subscriptions(caller, stream, durable);
    UPDATE outbox.subscription s SET revision = s.revision + 1 WHERE s.id = ANY (own);
    INSERT INTO outbox.subscription_claim SELECT unnest(own), true
    ON CONFLICT (subscription) DO UPDATE SET takes_over = true;
    PERFORM outbox.tell_consumers(true);
END $$;
COMMENT ON FUNCTION outbox.take_over_consumer_for IS
'what outbox.take_over_consumer() does, for a caller whose rights it checks';

CREATE FUNCTION outbox.take_over_consumer(stream text, durable text) RETURNS void
LANGUAGE c VOLATILE PARALLEL UNSAFE AS 'MODULE_PATHNAME', 'outbox_for_caller';
COMMENT ON FUNCTION outbox.take_over_consumer IS
'lets a subscription use the NATS consumer of its name, although that belongs to another client or database.
It applies only to the next connection of the subscription';

INSERT INTO outbox.privileges (kind, privilege, object, since) VALUES
    ('consumer', 'EXECUTE', 'take_over_consumer', '1.4.0'), ('operator', 'EXECUTE', 'take_over_consumer', '1.4.0');
