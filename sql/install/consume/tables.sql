-- ------------------------------------------- consumers inside the database

CREATE TYPE outbox.message AS (
    event_id          uuid,
    event_type        text,
    aggregate_type    text,
    aggregate_id      text,
    aggregate_version bigint,
    payload           jsonb,
    data              bytea,
    headers           jsonb,
    subject           text,
    stream            text,
    stream_sequence   bigint,
    published_at      timestamptz,
    attempt           integer
);
COMMENT ON TYPE outbox.message IS 'the argument of a subscription''s handler. The values of a repeated header are joined by ", ". A bare event has no attributes.
Characters that the database''s encoding lacks are percent-encoded in text fields and make payload null. Invalid UTF-8 becomes question marks.

The first of these rules that applies gives a message its `event_id`:

- A CloudEvents `id` is used if it is a UUID. Any other becomes `md5(source || '' '' || id)::uuid`.
- A `Nats-Msg-Id` is used without a replay''s prefix if it is a UUID. Any other becomes `md5(subject || '' '' ||
  id)::uuid`.
- A message without an id, such as a bare event that NATS has scheduled, gets a hash of stream, sequence and time';
CALL outbox.copy_comments('outbox.events', 'outbox.message');
COMMENT ON COLUMN outbox.message.event_id IS
'the id by which the inbox recognizes the message';
COMMENT ON COLUMN outbox.message.payload IS 'the body as jsonb; null if it is not JSON';
COMMENT ON COLUMN outbox.message.data IS 'the body, byte for byte';
COMMENT ON COLUMN outbox.message.headers IS 'all headers, an object of strings';
COMMENT ON COLUMN outbox.message.subject IS 'the message''s subject';
COMMENT ON COLUMN outbox.message.stream IS 'the JetStream stream';
COMMENT ON COLUMN outbox.message.stream_sequence IS 'the message''s sequence number in its stream';
COMMENT ON COLUMN outbox.message.published_at IS 'when the stream stored the message';
COMMENT ON COLUMN outbox.message.attempt IS 'the number of this attempt, from 1';

-- A copy of this database has the rows, too, and takes no messages until outbox.arm().
CREATE TABLE outbox.subscription (
    id           integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    revision     integer NOT NULL DEFAULT 1,     -- raised when anything of it changes
    stream       text COLLATE "C" NOT NULL,
    durable      text COLLATE "C" NOT NULL,
    subject      text NOT NULL,                  -- '': all
    handler      text,                           -- null: it fills the queue that is named like durable
    run_as       name NOT NULL,
    from_time    timestamptz,                    -- what was in the stream then is not wanted; null: all is
    ordered      boolean NOT NULL,
    max_attempts integer NOT NULL,
    ack_wait     interval NOT NULL,
    batch_size   integer NOT NULL,
    paused       boolean NOT NULL DEFAULT false,
    route        text COLLATE "C",               -- the stream's name without its partition, if all partitions were subscribed together
    poison_policy text NOT NULL DEFAULT 'skip' CHECK (poison_policy IN ('skip', 'park', 'block')),
    inbox        text COLLATE "C" CHECK (pg_catalog.octet_length(inbox) BETWEEN 1 AND 255),    -- null: stream/durable
    skip_markers boolean NOT NULL DEFAULT false,
    UNIQUE (stream, durable)
);
COMMENT ON TABLE outbox.subscription IS 'what outbox.subscribe() was told; read it through outbox.subscriptions';
-- A consumer sizes its memory by these. NOT VALID keeps a row that was edited by hand from failing the update.
ALTER TABLE outbox.subscription ADD CONSTRAINT subscription_limits
    CHECK (max_attempts >= 1 AND batch_size BETWEEN 1 AND 1000 AND ack_wait BETWEEN '1 s' AND '1 hour') NOT VALID;

-- The truth of what is done; the durable consumer's own acknowledgements follow it.
CREATE TABLE outbox.subscription_position (
    subscription      integer PRIMARY KEY,
    stream_created_ns bigint NOT NULL,
    stream_sequence   bigint NOT NULL,
    reached           bigint NOT NULL DEFAULT 0,         -- every message up to it is done, open, or recorded as missed
    delivery          bigint NOT NULL DEFAULT 0,         -- the durable consumer's number of the last delivery
    open              bigint[] NOT NULL DEFAULT '{}',    -- received and not done
    mark_sequence     bigint NOT NULL DEFAULT 0,         -- a message of the stream ...
    mark_stored_ns    bigint NOT NULL DEFAULT 0,         -- ... and its time, which shows if the stream has gone back
    stream_history    text,    -- whole, trimmed, replaced or unacknowledged; null: not known yet
    rewound           text,    -- whole or partial, until a worker has begun at the stream's start
    rewound_from      bigint   -- all messages up to it were handled or reported as missed before a rewind
) WITH (fillfactor = 10, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
COMMENT ON TABLE outbox.subscription_position IS 'up to which message of the stream everything is done';

CREATE TABLE outbox.subscription_loss (
    subscription   integer PRIMARY KEY,
    missed         bigint NOT NULL,     -- messages that are certainly missed
    doubts         bigint NOT NULL,     -- times that messages may have been missed
    first_sequence bigint NOT NULL,     -- 0: a new queue has begun where another had left its NATS consumer
    last_sequence  bigint NOT NULL,
    first_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    last_at        timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp()
);
COMMENT ON TABLE outbox.subscription_loss IS 'what streams removed before subscriptions had handled it, until outbox.forget_missed()';
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_loss', '');

CREATE TABLE outbox.subscription_failure (
    subscription    integer NOT NULL,
    stream_sequence bigint NOT NULL,
    attempts        integer NOT NULL,
    last_error      text NOT NULL,
    failed_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    error_code      text,                        -- NULL: recorded by a version before 1.2.0
    PRIMARY KEY (subscription, stream_sequence)
) WITH (fillfactor = 50, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
COMMENT ON TABLE outbox.subscription_failure IS 'messages whose handling has failed and is tried again';

CREATE TABLE outbox.parked_message (
    id              bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    subscription    integer NOT NULL,
    retry           boolean NOT NULL DEFAULT false,
    message         outbox.message NOT NULL,
    error_code      text NOT NULL,
    last_error      text NOT NULL,
    attempts        integer NOT NULL,
    parked_at       timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    order_key       bigint,                          -- a hash of its aggregate; -1: any aggregate; null: unordered
    waits           boolean NOT NULL DEFAULT false,  -- it is not parked, but waits here for its next attempt
    holds           boolean NOT NULL DEFAULT false,  -- later messages of its aggregate must not pass it
    due_at          timestamptz,                     -- its next attempt; null: none, or another message comes first
    unfinished      integer NOT NULL DEFAULT 0,      -- attempts in a row during which the worker ended
    taken_at        timestamptz NOT NULL DEFAULT pg_catalog.now(),  -- when the stream stored it, by our clock
    left_by         text COLLATE "C"                 -- stream/durable after unsubscribe(); subscription is 0 then
);
CREATE INDEX parked_message_holds ON outbox.parked_message (subscription, order_key, id) WHERE holds;
CREATE INDEX parked_message_due ON outbox.parked_message (subscription, due_at, id) WHERE due_at IS NOT NULL;
CREATE INDEX parked_message_waits ON outbox.parked_message (subscription, taken_at) WHERE waits;
CREATE INDEX parked_message_subscription ON outbox.parked_message (subscription) WHERE retry;
COMMENT ON TABLE outbox.parked_message IS
'messages that were taken from the stream and are not handled yet; outbox.parked_messages shows those that are parked';

COMMENT ON SEQUENCE outbox.subscription_id_seq IS 'numbers of subscriptions';
COMMENT ON SEQUENCE outbox.parked_message_id_seq IS 'numbers of parked messages';

SELECT pg_catalog.pg_extension_config_dump('outbox.subscription', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_id_seq', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_position', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.subscription_failure', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.parked_message', '');
SELECT pg_catalog.pg_extension_config_dump('outbox.parked_message_id_seq', '');

CREATE FUNCTION outbox.tell_consumers(changed boolean) RETURNS void LANGUAGE c VOLATILE STRICT AS 'MODULE_PATHNAME', 'outbox_tell_consumers';
COMMENT ON FUNCTION outbox.tell_consumers(boolean) IS
'when the transaction commits, the launcher looks at outbox.subscription (changed), or consumers look at outbox.parked_message';

-- A restore, a subscription and plain SQL don't call tell_consumers().
CREATE FUNCTION outbox.subscription_changed() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'outbox_subscription_changed';
COMMENT ON FUNCTION outbox.subscription_changed() IS
'trigger of outbox.subscription: when the transaction commits, the launcher looks at the table, whoever has changed it';
CREATE TRIGGER outbox_changed AFTER INSERT OR UPDATE OR DELETE ON outbox.subscription FOR EACH ROW EXECUTE FUNCTION outbox.subscription_changed();
ALTER TABLE outbox.subscription ENABLE ALWAYS TRIGGER outbox_changed;

-- A restore may bring these rows before outbox.identity and the log. No worker must start for them, so they mark the
-- database as a copy too. The extension itself never uses COPY here.
CREATE TRIGGER outbox_loaded AFTER INSERT ON outbox.subscription FOR EACH ROW
WHEN (pg_catalog.current_query() OPERATOR(pg_catalog.~) '^COPY "?outbox"?[.]"?subscription')
EXECUTE FUNCTION outbox.log_loaded();
ALTER TABLE outbox.subscription ENABLE ALWAYS TRIGGER outbox_loaded;

INSERT INTO outbox.privileges (kind, privilege, object, since)
SELECT 'public', 'SELECT', unnest('{subscription_id_seq, parked_message_id_seq}'::name[]), '1.2.0';
