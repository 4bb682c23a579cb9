# Sessions that claim events share the aggregates: no event is given to two, an
# aggregate's next event not before the one before it is settled, and nobody
# waits for what others hold or for a transaction that is open.

setup
{
	CREATE EXTENSION IF NOT EXISTS outbox;
	CREATE TABLE got (session integer, aggregate_id text, event_type text);
}
setup
{
	SELECT count(outbox.enqueue('a', (i % 16)::text, 'e' || i / 16, 'null')) AS enqueued FROM generate_series(0, 47) i;
}
teardown
{
	DROP TABLE got;
	DROP EXTENSION outbox;
}

session s1
setup				{ SET client_min_messages = error; }
step claim1			{ INSERT INTO got SELECT 1, aggregate_id, event_type FROM outbox.claim(); }
step settle1		{ SELECT outbox.settle(ARRAY(SELECT position FROM outbox.events)) >= 0 AS settled; }
step begin1			{ BEGIN; }
step rollback1		{ ROLLBACK; }
step release1		{ SELECT outbox.release(); }

session s2
setup				{ SET client_min_messages = error; }
step claim2			{ INSERT INTO got SELECT 2, aggregate_id, event_type FROM outbox.claim(); }
step settle2		{ SELECT outbox.settle(ARRAY(SELECT position FROM outbox.events)) >= 0 AS settled; }
step release2		{ SELECT outbox.release(); }

session s3
step given			{ SELECT event_type, count(*), count(DISTINCT aggregate_id) FROM got GROUP BY event_type ORDER BY 1; }
step split			{ SELECT count(*) AS split FROM (SELECT aggregate_id FROM got GROUP BY 1 HAVING count(DISTINCT session) > 1) x; }
step state			{ SELECT publish_state, count(*) FROM outbox.events GROUP BY 1 ORDER BY 1; }

# the first has all; nothing is left for the second, which doesn't wait
permutation claim1 claim2 given state settle1 state release1 claim2 given split release2

# a transaction that is open, with claims and settles in it, holds up nobody, and no event is lost with it
permutation begin1 claim1 settle1 claim2 rollback1 release2 claim1 given settle1 state release1

# a session that leaves leaves its aggregates to the other one
permutation claim1 claim2 release1 claim2 settle2 given state release2
