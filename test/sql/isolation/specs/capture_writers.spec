# Captures and transactions at once: no change falls into the gap between a table
# without and with a capture, whatever snapshot the writer has, and the events of
# an aggregate that several rows make come in the order of commits.

setup
{
	CREATE EXTENSION IF NOT EXISTS outbox;
	CREATE TABLE line (id int PRIMARY KEY, order_id int);
	CREATE TABLE other (id int);
}
teardown
{
	DO 'BEGIN PERFORM outbox.uncapture(captured, name) FROM outbox.captures; END';
	DROP TABLE line, other;
	DROP EXTENSION outbox;
}

session s1
step begin1			{ BEGIN; }
step old1			{ BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM other; }
step insert1		{ INSERT INTO line VALUES (1, 7); }
step commit1		{ COMMIT; }

session s2
step capture2		{ SELECT outbox.capture('line', 'order', ARRAY['order_id']); }
step insert2		{ INSERT INTO line VALUES (2, 7); }
step elsewhere2		{ INSERT INTO line VALUES (3, 8); }
step rename2		{ ALTER TABLE line RENAME order_id TO purchase; }
step uncapture2		{ SELECT outbox.uncapture('line'); }

session s3
step events			{ SELECT aggregate_id, event_type, payload FROM outbox.events ORDER BY position; }

# a writer was first: the capture waits for it, and begins with the next change
permutation begin1 insert1 capture2 commit1 insert2 events

# a writer whose snapshot is older than the capture, its end, and the name of the key
permutation old1 capture2 insert1 commit1 events
permutation capture2 old1 rename2 insert1 commit1 events
permutation capture2 old1 uncapture2 insert1 commit1 events

# rows of one aggregate wait for each other, those of another don't
permutation capture2 begin1 insert1 elsewhere2 insert2 commit1 events
