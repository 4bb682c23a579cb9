-- Ids, payloads and unset values as drivers and ORMs send them.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

CREATE ROLE regress_arguments;
SELECT outbox.grant_producer('regress_arguments');
CREATE DOMAIN pg_temp.order_id AS bigint;
CREATE TEMP TABLE calls AS
SELECT id, name, payload, format('SELECT outbox.%s(''arguments'', %s, %L, %s)', name, id, name || ' ' || payload, payload) AS call
FROM unnest(ARRAY[$$'42'$$, '42::text', '42::varchar', $$'42'::name$$, '42::smallint', '42', '42::bigint', '42::numeric', '42::pg_temp.order_id',
                  $$'0A000000-0000-4000-8000-000000000042'::uuid$$]) id,
     (VALUES ('enqueue', $$'{"b":1, "a":2}'$$), ('enqueue', $$'{"b":1, "a":2}'::jsonb$$), ('enqueue', $$'{"b":1, "a":2}'::json$$),
             ('enqueue_text', $$'no json'$$), ('enqueue_text', $$'x'::varchar$$), ('enqueue_text', $$'{"b":1, "a":2}'::json$$),
             ('enqueue_bytes', $$'\x41'$$)) p (name, payload);
GRANT SELECT ON calls TO regress_arguments;

-- every type of id with every type of payload gives the event of the call with casts
SET ROLE regress_arguments;
SELECT call, result FROM (SELECT call, pg_temp.attempt(call) AS result FROM calls OFFSET 0) c WHERE result <> 'ok';
RESET ROLE;
SELECT event_type, aggregate_id, payload_kind, convert_from(payload, 'UTF8') AS sent, count(*)
FROM outbox.log WHERE aggregate_type = 'arguments' GROUP BY 1, 2, 3, 4 ORDER BY event_type COLLATE "C", aggregate_id COLLATE "C";

-- untyped parameters still mean text and jsonb
PREPARE untyped AS SELECT outbox.enqueue($1, $2, $3, $4);
PREPARE typed_id (text, smallint) AS SELECT outbox.enqueue($1, $2, $3, $4, headers => $5);
PREPARE untyped_text AS SELECT outbox.enqueue_text($1, $2, $3, $4);
PREPARE untyped_many AS SELECT outbox.enqueue_many($1, $2, $3, $4);
SELECT name, parameter_types FROM pg_prepared_statements ORDER BY name COLLATE "C";

-- the other arguments arrive
SELECT outbox.enqueue(payload => row_to_json(r), event_type => 'all', aggregate_id => r.id, aggregate_type => 'arguments named', headers => '{"k": "v"}',
    subject => 's', event_id => '0a000000-0000-4000-8000-000000000001', occurred_at => '2024-01-01 00:00+00', priority => 3,
    not_before => '2024-01-02 00:00+00', content_type => 'c', dataschema => 'd', aggregate_version => 4, on_conflict => 'return')
FROM (VALUES (7), (7)) r (id);
SELECT aggregate_id, payload, headers, subject, priority, not_before - occurred_at AS wait, content_type, dataschema, aggregate_version
FROM outbox.events WHERE aggregate_type = 'arguments named';
SELECT pg_temp.attempt($$SELECT outbox.enqueue('arguments', NULL::integer, 'e', '{}')$$);
-- the text of a date depends on the session, so it takes a cast
SELECT left(pg_temp.attempt($$SELECT outbox.enqueue('arguments', current_date, 'e', '{}'::json)$$), 41) AS date;

-- GRANT and REVOKE by the bare name mean all overloads
REVOKE EXECUTE ON FUNCTION outbox.enqueue, outbox.enqueue_many FROM regress_arguments;
SELECT proname, bool_or(has_function_privilege('regress_arguments', oid, 'EXECUTE')) AS any FROM pg_proc
WHERE pronamespace = 'outbox'::regnamespace AND proname ~ '^enqueue' GROUP BY 1 ORDER BY 1;
GRANT EXECUTE ON FUNCTION outbox.enqueue, outbox.enqueue_many TO regress_arguments;
SELECT missing FROM outbox.grants WHERE role = 'regress_arguments';
CREATE FUNCTION enqueue_mine(integer) RETURNS integer RETURN 1;
CREATE FUNCTION enqueue_mine(text) RETURNS integer RETURN 1;
SELECT left(pg_temp.attempt('GRANT EXECUTE ON FUNCTION enqueue_mine TO regress_arguments'), 5) AS of_others;
DROP FUNCTION enqueue_mine(integer), enqueue_mine(text);

-- what is not set is absent, however the event is made
CREATE TABLE arguments_captured (id integer PRIMARY KEY, subject text, state text);
SELECT outbox.capture('arguments_captured', 'unset', subject_column => 'subject');
CREATE TABLE arguments_adopted (id integer PRIMARY KEY, body json, headers text, subject text, content_type text);
SELECT outbox.adopt('arguments_adopted', aggregate_type => $$'unset'$$, aggregate_id => 'id', event_type => $$'adopt'$$, payload => 'body',
    headers => 'headers', subject => 'subject', content_type => 'content_type');
CREATE TEMP VIEW unset (headers) AS VALUES ('null'::jsonb), ('{}'), ('[]'), ('{"tracestate": "", "traceparent": null, "k": ""}');
SELECT count(outbox.enqueue('unset', 1, 'enqueue', '{}', headers, '', content_type => '', dataschema => '', on_conflict => '')) FROM unset;
SELECT count(outbox.enqueue_text('unset', 1, 'text', '', headers, '', content_type => '', dataschema => '')) FROM unset;
SELECT count(outbox.enqueue_bytes('unset', 1, 'bytes', '', headers, '', content_type => '', dataschema => '')) FROM unset;
SELECT cardinality(outbox.enqueue_many('{unset}', '{1}', '{many}', '{1}', array_agg(headers), '{""}', content_type => '{""}', dataschema => '{""}')) FROM unset;
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload, headers, subject, content_type, dataschema, priority)
SELECT 'unset', 1, 'view', '{}'::json, headers, '', '', '', NULL FROM unset;
INSERT INTO arguments_captured VALUES (1, '');
INSERT INTO arguments_adopted SELECT row_number() OVER (), '{}', headers, '', '' FROM (SELECT headers::text FROM unset UNION ALL SELECT '') h;
SELECT event_type, headers, subject, content_type, dataschema, count(*) FROM outbox.events WHERE aggregate_type = 'unset'
GROUP BY 1, 2, 3, 4, 5 ORDER BY event_type COLLATE "C";

-- an empty header leaves the others, and does not hide the transaction's trace context
BEGIN;
SET LOCAL outbox.traceparent = '00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01';
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload, headers)
VALUES ('unset', '2', 'e', '{}', '{"k": "v", "traceparent": "", "tracestate": ""}') RETURNING headers;
COMMIT;

SELECT outbox.unadopt('arguments_adopted');
SELECT outbox.uncapture('arguments_captured');
DROP TABLE arguments_captured, arguments_adopted;
DROP OWNED BY regress_arguments;
DROP ROLE regress_arguments;
