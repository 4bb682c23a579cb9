# Callers in REPEATABLE READ and SERIALIZABLE wait like others, and then go on
# without a serialization failure, although what they waited for is newer than
# their snapshot.

setup
{
  DO $$ BEGIN SET LOCAL client_min_messages = warning; CREATE EXTENSION IF NOT EXISTS outbox; END $$;
}
setup
{
  CREATE TABLE since AS SELECT coalesce(max(position), 0) AS position FROM outbox.log;
  CREATE TABLE ids AS SELECT gen_random_uuid() AS id;
}
teardown
{
  DROP TABLE since, ids;
}

session s1
step s1b	{ BEGIN; }
step s1bs	{ BEGIN ISOLATION LEVEL SERIALIZABLE; }
step s1a	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1id	{ SELECT count(outbox.enqueue('iso', 'a', 'e', '0', event_id => id)) FROM ids; }
step s1c	{ COMMIT; }

session s2
step s2rr	{ BEGIN ISOLATION LEVEL REPEATABLE READ; }
step s2ser	{ BEGIN ISOLATION LEVEL SERIALIZABLE; }
step s2snap	{ SELECT count(*) FROM since; }
step s2a	{ SELECT count(outbox.enqueue('iso', 'a', 's2', '0')); }
step s2id	{ SELECT outbox.enqueue('iso', 'b', 'e', '0', event_id => id, on_conflict => 'return') = id AS same_id FROM ids; }
step s2see	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }
step s2c	{ COMMIT; }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

permutation s2rr s2snap s1b s1a s2a s1c s2see s2c show
permutation s2ser s2snap s1bs s1a s2a s1c s2c show
permutation s1bs s1a s2ser s2a s1c s2c show

# an event_id that was committed after the snapshot counts
permutation s2rr s2snap s1id s2id s2see s2c show
permutation s2rr s2snap s1b s1id s2id s1c s2c show
permutation s2ser s2snap s1bs s1id s2id s1c s2c show
