-- Aggregate ids, aggregate types and event types: any text but the empty one.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

CREATE TEMP TABLE hostile (n int GENERATED ALWAYS AS IDENTITY, id text);
INSERT INTO hostile (id) VALUES ('a b'), (E'a\tb'), (E'a\r\nPUB ev.x 2'), ('*'), ('>'), ('a.*'), ('.a'), ('a.'), ('a..b'), ('a.b'), ('a_b'),
    ('a%2Eb'), ('café'), (repeat('x', 300)), ('$JS.API'), ('_INBOX.1'), (' '), ('😀'), (''''';--'), ('\x00'), (E'\x01\x7f'), ('NULL');
SELECT count(outbox.enqueue('ids', id, 'e', to_jsonb(n))) FROM hostile;
SELECT count(outbox.enqueue(id, 'ids', id, to_jsonb(n))) FROM hostile WHERE octet_length(id) <= 255;

-- every id is found again under exactly its own text, and no two share a lock key
SELECT count(*), bool_and(e.payload = to_jsonb(n)) AS right_one
FROM hostile h JOIN outbox.events e ON e.aggregate_type = 'ids' AND e.aggregate_id = h.id;
SELECT count(*), bool_and(e.payload = to_jsonb(n) AND e.event_type = id) AS right_one
FROM hostile h JOIN outbox.events e ON e.aggregate_id = 'ids' AND e.aggregate_type = h.id;
SELECT count(DISTINCT outbox.aggregate_hash(aggregate_type, aggregate_id)) = count(DISTINCT (aggregate_type, aggregate_id)) AS no_shared_key
FROM outbox.log WHERE 'ids' IN (aggregate_type, aggregate_id);

-- bounds, in bytes
SELECT pg_temp.attempt(format($$SELECT outbox.enqueue(%L, 'bound', 'e', '{}')$$, v)) FROM unnest(ARRAY[repeat('t', 255), repeat('é', 127), repeat('t', 256), repeat('é', 128), '', NULL]) v;
SELECT pg_temp.attempt(format($$SELECT outbox.enqueue('ids', %L, 'e', '{}')$$, v)) FROM unnest(ARRAY[repeat('i', 512), repeat('é', 256), repeat('i', 513), repeat('é', 257), '', NULL]) v;
SELECT pg_temp.attempt(format($$SELECT outbox.enqueue('ids', 'bound', %L, '{}')$$, v)) FROM unnest(ARRAY[repeat('e', 255), repeat('e', 256), '', NULL]) v;
SELECT pg_temp.attempt(format($$SELECT outbox.enqueue('ids', 'bound', 'e', '{}', dataschema => %L)$$, v)) FROM unnest(ARRAY['urn:é', repeat('s', 1024), repeat('s', 1025), '', NULL]) v;
SELECT pg_temp.attempt(format($$SELECT outbox.enqueue('ids', 'bound', 'e', '{}', content_type => %L)$$, v))
FROM unnest(ARRAY['text/plain; charset=utf-8', repeat('c', 255), repeat('c', 256), '', ' x', E'a\r\nX: y', NULL]) v;

-- the other ways in give the same verdict
SELECT pg_temp.attempt($$INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('ids', '', 'e', '{}')$$);
SELECT pg_temp.attempt($$SELECT outbox.enqueue_many('{ids}', '{ok,""}', '{e}', ARRAY['{}'::jsonb])$$);
SELECT pg_temp.attempt($$SELECT outbox.enqueue_many('{ids}', '{ok,NULL}', '{e}', ARRAY['{}'::jsonb])$$);
SELECT count(*) FROM outbox.events WHERE aggregate_type = 'ids' AND aggregate_id = 'ok';

-- other functions take the ids that enqueue() takes, with the rights of their callers
BEGIN;
CREATE ROLE regress_ids;
SELECT outbox.grant_reader('regress_ids'), outbox.grant_consumer('regress_ids'), outbox.grant_producer('regress_ids'),
    outbox.grant_monitor('regress_ids');
SET LOCAL ROLE regress_ids;
CREATE FUNCTION pg_temp.answers(id text, OUT events bigint, OUT partition int, OUT answer text) LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE format($q$SELECT outbox.enqueue('typed', %1$s, 'e', '{}'), outbox.inbox_set_version('c', 'typed', %1$s, 5)$q$, id);
    EXECUTE format($q$SELECT count(*), outbox.partition_of(%1$s, 64), outbox.inbox_accept_version('c', gen_random_uuid(), 'typed', %1$s, 4)
                      FROM outbox.history('typed', %1$s)$q$, id) INTO events, partition, answer;
END $$;
SELECT id, a.* FROM unnest(ARRAY['$$42$$', '$$42$$::varchar', '42', '42::smallint', '42::bigint', '42::numeric',
    'md5($$a$$)::uuid::text', 'md5($$a$$)::uuid']) id, pg_temp.answers(id) a;
SELECT count(*) FROM outbox.history(aggregate_id => 42, aggregate_type => 'typed');
SELECT pg_temp.attempt($$SELECT outbox.erase('typed', 42)$$);
-- a null and an untyped parameter still mean text
SELECT count(*), outbox.partition_of(NULL, 4) FROM outbox.history('typed', NULL);
PREPARE untyped AS SELECT outbox.partition_of($1, $2), outbox.inbox_set_version($3, $4, $5, $6),
    outbox.inbox_accept_version($7, $8, $9, $10, $11), outbox.erase($12, $13) FROM outbox.history($14, $15);
SELECT parameter_types FROM pg_prepared_statements WHERE name = 'untyped';
ROLLBACK;
SELECT outbox.enqueue('typed', 42, 'e', '{}') IS NOT NULL AS ok;
SELECT erased FROM outbox.erase('typed', 42, dry_run => true) WHERE place = 'log';
