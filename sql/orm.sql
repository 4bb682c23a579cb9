-- outbox.events as the table of an ORM whose role is only a producer.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

CREATE ROLE regress_orm_app;
CREATE ROLE regress_orm_other;
CREATE ROLE regress_orm_by_hand;
SELECT outbox.grant_producer('regress_orm_app'), outbox.grant_producer('regress_orm_other');
GRANT USAGE ON SCHEMA outbox TO regress_orm_by_hand;
GRANT INSERT ON outbox.events TO regress_orm_by_hand;
SET ROLE regress_orm_other;
INSERT INTO outbox.events (event_id, aggregate_type, aggregate_id, event_type, payload)
VALUES ('0b000000-0000-4000-8000-000000000001', 'orm', 'other', 'e', '"secret"');

-- RETURNING, and the look-up that follows it
SET ROLE regress_orm_app;
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('orm', 1, 'one', '1') RETURNING event_id AS id \gset
SELECT event_type, payload, publish_state FROM outbox.events WHERE event_id = :'id';
WITH added AS (
    INSERT INTO outbox.events AS e (event_id, aggregate_type, aggregate_id, event_type, payload, payload_text, payload_bytes, subject)
    VALUES (DEFAULT, 'orm', 2, 'json', '{}', '', '', ''), (NULL, 'orm', 2, 'text', 'null', 't', '', NULL), (DEFAULT, 'orm', 2, 'bytes', 'null', '', 'b', 's'),
           (DEFAULT, 'orm', 2, 'null', 'null', NULL, NULL, DEFAULT), (DEFAULT, 'orm', 2, 'empty', NULL, '', NULL, DEFAULT)
    RETURNING e AS whole)
SELECT array_agg((whole)::text ORDER BY (whole).position) AS returned FROM added \gset
SELECT array_agg(e::text ORDER BY position) = :'returned' AS as_stored FROM outbox.events e WHERE aggregate_id = '2';
SELECT event_type, payload, payload_text, payload_bytes, subject FROM outbox.events WHERE aggregate_id = '2' ORDER BY position;

-- no other event is seen: in no kind of subquery, and not by a function that is called first
SELECT count(*) AS all, count(*) FILTER (WHERE aggregate_id = 'other') AS others FROM outbox.events;
WITH e AS (SELECT * FROM outbox.events) SELECT (SELECT count(*) FROM outbox.events), count(*) FROM (TABLE e UNION ALL TABLE outbox.events) u;
CREATE FUNCTION pg_temp.tell(jsonb) RETURNS boolean LANGUAGE plpgsql COST 0.0001 AS $$ BEGIN ASSERT $1 IS DISTINCT FROM '"secret"'; RETURN true; END $$;
SELECT count(*) FROM outbox.events WHERE pg_temp.tell(payload);
SELECT pg_temp.attempt($$UPDATE outbox.events SET priority = 1 WHERE aggregate_type = 'orm'$$);
SELECT pg_temp.attempt($$SELECT * FROM outbox.history('orm', 'other')$$);
CREATE TEMP VIEW stored AS SELECT * FROM outbox.events;
SELECT pg_temp.attempt('TABLE stored');

-- a prepared statement follows the role and its rights
PREPARE seen AS SELECT count(payload) AS seen FROM outbox.events WHERE aggregate_type = 'orm';
EXECUTE seen;
SET ROLE regress_orm_other;
EXECUTE seen;
RESET ROLE;
EXECUTE seen;
SELECT outbox.grant_monitor('regress_orm_other');
SET ROLE regress_orm_other;
EXECUTE seen;
SELECT count(event_id) AS seen_by_a_monitor FROM outbox.events WHERE aggregate_type = 'orm';
RESET ROLE;
GRANT SELECT ON outbox.events TO regress_orm_other;
SET ROLE regress_orm_other;
EXECUTE seen;

-- a role with grants by hand has what it was granted
SET ROLE regress_orm_by_hand;
SELECT pg_temp.attempt($$INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('orm', 3, 'e', '1')$$);
SELECT pg_temp.attempt($$INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('orm', 3, 'e', '1') RETURNING event_id$$);
SELECT pg_temp.attempt('TABLE outbox.events');

-- ON CONFLICT DO NOTHING skips known ids, also those of others and of the same statement
SET ROLE regress_orm_app;
INSERT INTO outbox.events (event_id, aggregate_type, aggregate_id, event_type, payload, attempts)
VALUES ('0b000000-0000-4000-8000-000000000001', 'orm', 4, 'e', '1', DEFAULT), ('0b000000-0000-4000-8000-000000000002', 'orm', 4, 'new', '1', DEFAULT),
       ('0b000000-0000-4000-8000-000000000002', 'orm', 4, 'new', '1', 5)
ON CONFLICT (event_id) DO NOTHING RETURNING event_type, attempts;
INSERT INTO outbox.events (event_id, aggregate_type, aggregate_id, event_type, payload) VALUES (:'id', 'orm', 4, 'one', '1') ON CONFLICT DO NOTHING;
\echo :ROW_COUNT
INSERT INTO outbox.events SELECT * FROM outbox.events ON CONFLICT DO NOTHING RETURNING event_id;
SELECT event_type FROM outbox.events WHERE aggregate_id = '4';
SELECT pg_temp.attempt($$INSERT INTO outbox.events SELECT * FROM outbox.events WHERE aggregate_id = '4'$$);
SELECT pg_temp.attempt($$INSERT INTO outbox.events SELECT * FROM outbox.events ON CONFLICT (event_id) DO UPDATE SET priority = excluded.priority$$);
SELECT pg_temp.attempt($$INSERT INTO outbox.events SELECT * FROM outbox.events ON CONFLICT (aggregate_id) DO NOTHING$$);
RESET ROLE;

DROP OWNED BY regress_orm_app, regress_orm_other, regress_orm_by_hand;
DROP ROLE regress_orm_app, regress_orm_other, regress_orm_by_hand;
