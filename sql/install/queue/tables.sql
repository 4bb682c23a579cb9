-- ------------------------------------------------------- the tables of queues
-- A queue is a subscription without a handler, or one for each partition, whose "durable" is the queue's name.
-- Except for extension.sql, the files of this folder use nothing but SQL, so that the kit can borrow them.

CREATE TABLE outbox.queue (
    id           integer PRIMARY KEY,  -- that of its first subscription
    name         text COLLATE "C" NOT NULL UNIQUE,
    role         name NOT NULL,        -- its subscriptions repeat this and max_attempts
    max_attempts integer NOT NULL,
    max_waiting  bigint NOT NULL,
    received_at  timestamptz           -- when a handler last got a message; up to 5 seconds too early
) WITH (fillfactor = 10);
COMMENT ON TABLE outbox.queue IS 'what outbox.subscribe_queue() was told; read it through outbox.subscriptions';

-- Whoever stores messages locks this row first. Handlers never read it, because each batch changes it.
CREATE TABLE outbox.queue_room (
    queue      integer PRIMARY KEY,
    room       bigint NOT NULL DEFAULT 0,  -- this many messages fit without another count
    counted_at timestamptz,                -- when a count last found little room; null if the next need not wait
    count_took interval,
    full_since timestamptz
) WITH (fillfactor = 10, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_scale_factor = 0);
COMMENT ON TABLE outbox.queue_room IS 'how many more messages a queue may store';

-- While a queue reads its history, it has one more subscription. That is its only one with a value in "inbox".
CREATE TABLE outbox.queue_rebuild (
    queue     integer PRIMARY KEY,
    held_at   timestamptz,  -- null: the queue is live
    prefix    text,         -- of the subjects of its history; null: it has never had one
    stored_at timestamptz,  -- when it had stored that history
    failure   text,         -- why it stays held without it
    partial   boolean       -- whether its history may lack the oldest events
);
COMMENT ON TABLE outbox.queue_rebuild IS 'the queues that outbox.hold_queue() holds, or has held';

-- order.sql explains the states of a row.
-- The fill factor keeps a row's next version on its page, where an update does not write the body to the WAL again.
-- Plans are often made while the table is empty, so no two indexes suit the same condition.
CREATE TABLE outbox.queued_message (
    id           bigint NOT NULL,                 -- from parked_message_id_seq, so that parked ids are unique
    order_key    bigint NOT NULL,
    taken_at     timestamptz NOT NULL,
    stored_at    timestamptz NOT NULL,
    due_at       timestamptz,                     -- when receive() looks at it; null if it is parked or has to wait
    failed_at    timestamptz,
    event_id     uuid NOT NULL,
    queue        integer NOT NULL,
    subscription integer NOT NULL,
    attempts     integer NOT NULL DEFAULT 0,
    behind       boolean NOT NULL DEFAULT false,  -- an earlier message of its aggregate may still be there
    leased       boolean NOT NULL DEFAULT false,  -- a handler has received it, and has not given it back
    parked       boolean NOT NULL DEFAULT false,  -- only on the first message of an aggregate
    last_error   text,
    message      outbox.message NOT NULL,
    PRIMARY KEY (order_key, id),
    CONSTRAINT queued_message_event UNIQUE (queue, event_id) INCLUDE (subscription)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 10000,
        autovacuum_vacuum_insert_scale_factor = 0.02, autovacuum_vacuum_insert_threshold = 10000,
        vacuum_truncate = off);
CREATE INDEX queued_message_due ON outbox.queued_message (queue, due_at) WHERE due_at IS NOT NULL;
CREATE INDEX queued_message_age ON outbox.queued_message (subscription, taken_at) WHERE due_at IS NOT NULL;
CREATE INDEX queued_message_failed ON outbox.queued_message (subscription, parked, failed_at)
WHERE failed_at IS NOT NULL;
-- Statistics would keep samples of erased messages.
ALTER TABLE outbox.queued_message ALTER message SET STATISTICS 0, ALTER last_error SET STATISTICS 0;
COMMENT ON TABLE outbox.queued_message IS 'the messages that wait in queues for outbox.receive()';
COMMENT ON COLUMN outbox.queued_message.id IS 'the message''s number, which gives the order of its aggregate';
COMMENT ON COLUMN outbox.queued_message.order_key IS 'a hash of the queue and the aggregate';
COMMENT ON COLUMN outbox.queued_message.taken_at IS 'when the stream stored the message, by our clock';
COMMENT ON COLUMN outbox.queued_message.failed_at IS
'when the message last failed, or was parked; -infinity after a snooze';
COMMENT ON COLUMN outbox.queued_message.event_id IS 'the id of the message''s event';
COMMENT ON COLUMN outbox.queued_message.queue IS 'the id of the queue';
COMMENT ON COLUMN outbox.queued_message.subscription IS 'the id of the subscription that stored the message';
COMMENT ON COLUMN outbox.queued_message.attempts IS 'the attempts that have begun';
COMMENT ON COLUMN outbox.queued_message.last_error IS 'the text of the last failure';
COMMENT ON COLUMN outbox.queued_message.message IS 'the message as the stream has delivered it';
-- A backlog fills these indexes in ascending order, and receive() then adds a second entry beside each first one.
ALTER INDEX outbox.queued_message_event SET (fillfactor = 45);
ALTER INDEX outbox.queued_message_age SET (fillfactor = 45);

-- ------------------------------------------------- messages by their state

-- The planner takes an array for ten elements. Without fresh statistics, it would estimate a join at the square of the
-- table's size, and spend seconds on compiling the query.
-- Older readers know the guilty message by its attempts. So one that has only shared a failed batch shows none.
CREATE VIEW outbox.queued_parked AS
SELECT first.subscription, m.id, CASE WHEN m.last_error IS NULL THEN 0 ELSE m.attempts END AS attempts,
       m.message, m.last_error,
       greatest(first.failed_at, m.stored_at) AS parked_at
FROM pg_catalog.unnest(ARRAY(
         SELECT o.order_key FROM outbox.queued_message o WHERE o.parked AND o.failed_at IS NOT NULL)) parked_key,
     LATERAL (SELECT o.subscription, o.failed_at FROM outbox.queued_message o WHERE o.order_key = parked_key
              ORDER BY o.id LIMIT 1) first,
     LATERAL (SELECT o.id, o.attempts, o.message, o.last_error, o.stored_at FROM outbox.queued_message o
              WHERE o.order_key = parked_key OFFSET 0) m;
COMMENT ON VIEW outbox.queued_parked IS 'the parked messages of queues, with the later ones of their aggregates';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_parked');
COMMENT ON COLUMN outbox.queued_parked.parked_at IS 'when the message was parked';

CREATE VIEW outbox.queued_failing AS
SELECT m.subscription, (m.message).stream_sequence, m.last_error, m.failed_at, m.event_id
FROM outbox.queued_message m WHERE NOT m.parked AND m.failed_at > '-infinity';
COMMENT ON VIEW outbox.queued_failing IS 'the messages of queues that have failed, and get another attempt';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_failing');
COMMENT ON COLUMN outbox.queued_failing.stream_sequence IS 'the message''s sequence number in its stream';

-- The oldest message that is not parked is among these, because it is the first of its aggregate.
CREATE VIEW outbox.queued_ahead AS
SELECT m.subscription, m.taken_at, m.event_id FROM outbox.queued_message m
WHERE m.due_at IS NOT NULL AND NOT (m.behind AND (
    SELECT first.parked FROM outbox.queued_message first WHERE first.order_key = m.order_key
    ORDER BY first.id LIMIT 1));
COMMENT ON VIEW outbox.queued_ahead IS 'the messages of queues that are next in their aggregates, and not parked';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_ahead');
COMMENT ON COLUMN outbox.queued_ahead.event_id IS 'the id of the message''s event';

-- A query that joins this and reads no count does not count. A subquery for each subscription would be estimated so
-- high that even a small queue is counted by compiled code.
CREATE VIEW outbox.queued_counts AS
SELECT c.subscription, greatest(sum(c.count), 0)::bigint AS count
FROM (SELECT m.subscription, count(*) FROM outbox.queued_message m GROUP BY 1
      UNION ALL
      SELECT m.subscription, -count(*) FROM outbox.queued_parked m GROUP BY 1) c
GROUP BY c.subscription;
COMMENT ON VIEW outbox.queued_counts IS 'how many messages each subscription has stored that are not parked';
CALL outbox.copy_comments('outbox.queued_message', 'outbox.queued_counts');
COMMENT ON COLUMN outbox.queued_counts.count IS 'the number of these messages';
