-- The documented queries read few pages of a large log, also before it has statistics.
\getenv srcdir PG_ABS_SRCDIR
\set ECHO none
\i :srcdir/test/sql/regress/begin.psql
\set ECHO all

-- The second run counts, since the first also reads catalogs.
CREATE FUNCTION pg_temp.cost(query text, most integer DEFAULT 60, OUT rows integer, OUT few_pages boolean) LANGUAGE plpgsql AS $$
DECLARE
    plan jsonb;
BEGIN
    EXECUTE query;
    EXECUTE 'EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) ' || query INTO plan;
    rows := (plan #>> '{0, Plan, Actual Rows}')::numeric;
    few_pages := (plan #>> '{0, Plan, Shared Hit Blocks}')::integer + (plan #>> '{0, Plan, Shared Read Blocks}')::integer <= most;
END $$;

BEGIN;
CREATE ROLE regress_lookup;
SELECT outbox.grant_producer('regress_lookup');
SELECT cardinality(outbox.enqueue_many('{lookup}', array_agg((i % 500)::text), ARRAY[repeat('e', 250)], '{"{}"}', dataschema => ARRAY[repeat('s', 1000)]))
FROM generate_series(1, 12000) i;
SET ROLE regress_lookup;
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('lookup', 'one', 'e', '{}') RETURNING event_id AS made \gset
INSERT INTO outbox.events (event_id, aggregate_type, aggregate_id, event_type, payload) VALUES (gen_random_uuid(), 'lookup', 'one', 'e', '{}')
RETURNING event_id AS given \gset
CREATE TEMP VIEW lookups AS SELECT shape, format('SELECT * FROM outbox.events e ' || shape, id) AS query
FROM (VALUES (:'made'), (:'given')) ids (id),
     unnest(ARRAY['WHERE event_id = %L', 'WHERE event_id = %L LIMIT 1', 'WHERE event_id IN (%1$L, %1$L) ORDER BY position LIMIT 21',
                  'JOIN unnest(ARRAY[%L::uuid]) i ON i = e.event_id']) shape;
SELECT shape, c.* FROM lookups, pg_temp.cost(query) c WHERE shape ~ '^WHERE' GROUP BY 1, 2, 3 ORDER BY shape COLLATE "C";
RESET ROLE;
SELECT shape, c.* FROM lookups, pg_temp.cost(query) c GROUP BY 1, 2, 3 ORDER BY shape COLLATE "C";

-- These two count the pages that planning reads within their functions. The log has 2,000.
SELECT * FROM pg_temp.cost($$SELECT * FROM outbox.history('lookup', 'one') ORDER BY position$$, 400);

-- what is pending: above the watermark, or waiting for a retry below it
INSERT INTO outbox.watermark SELECT max(position) - 1 FROM outbox.log;
DELETE FROM outbox.delivery;
INSERT INTO outbox.delivery (position, agg_hash, state, attempts, last_code, last_error) SELECT max(position) - 10000, 0, 'r', 1, 0, 'refused' FROM outbox.log;
SELECT outbox.grant_monitor('regress_lookup');
SET ROLE regress_lookup;
SELECT * FROM pg_temp.cost('SELECT event_id, last_error FROM outbox.events WHERE position IN (SELECT outbox.pending_positions()) ORDER BY position', 400);
SELECT last_error FROM outbox.events WHERE position IN (SELECT outbox.pending_positions(1));
ROLLBACK;
