# A partition keeps its parent's triggers until DETACH PARTITION CONCURRENTLY has ended, and they work until then.

setup
{
	CREATE EXTENSION IF NOT EXISTS outbox;
	CREATE TABLE item (id int, zone int, n int, PRIMARY KEY (id, zone)) PARTITION BY LIST (zone);
	CREATE TABLE item_0 PARTITION OF item FOR VALUES IN (0);
	CREATE TABLE item_1 PARTITION OF item FOR VALUES IN (1) PARTITION BY LIST (zone);
	CREATE TABLE item_1_rest PARTITION OF item_1 DEFAULT;
	INSERT INTO item VALUES (1, 0, 0), (2, 1, 0);
	SELECT FROM outbox.capture('item', 'item', ARRAY['id']), outbox.guard('item', 'item', ARRAY['id']);
}
teardown
{
	DO 'BEGIN PERFORM outbox.uncapture(captured, name) FROM outbox.captures; END';
	DROP TABLE item;
	DROP TABLE IF EXISTS item_0, item_1;
	DROP EXTENSION outbox;
}

session s1
step hold		{ BEGIN; SELECT FROM item FOR UPDATE; }
step commit		{ COMMIT; }

session s2
step update		{ UPDATE item SET n = n + 1; }
step direct		{ INSERT INTO item_0 VALUES (3, 0, 0); }
step events		{ SELECT aggregate_id, event_type, payload FROM outbox.events ORDER BY position; }

session s3
step detach0	{ ALTER TABLE item DETACH PARTITION item_0 CONCURRENTLY; }
step detach1	{ ALTER TABLE item DETACH PARTITION item_1 CONCURRENTLY; }
step done		{ }

permutation hold update detach0(update) commit done events
permutation hold update detach1(update) commit done events
permutation hold detach0 direct commit done events
