# A prepared transaction holds its aggregates, and its event_ids, until COMMIT
# PREPARED or ROLLBACK PREPARED, which may come from any session. Needs
# max_prepared_transactions of 2 or more. isolationtester can't see that a
# session waits for a prepared transaction, so here the wait ends in an error;
# sql/two_phase.sql has a waiter that gets through.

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
step s1a	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1id	{ SELECT count(outbox.enqueue('iso', 'a', 'e', '0', event_id => id)) FROM ids; }
step s1s	{ SAVEPOINT s; }
step s1u	{ ROLLBACK TO s; }
step s1p	{ PREPARE TRANSACTION 'outbox prepared'; }
step s1a2	{ SET lock_timeout = '100ms'; SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1o	{ SELECT count(outbox.enqueue('iso', 'other', 's1', '0')); }

session s2
setup		{ SET lock_timeout = '100ms'; }
step s2b	{ BEGIN; }
step s2a	{ SELECT count(outbox.enqueue('iso', 'a', 's2', '0')); }
step s2id	{ SELECT outbox.enqueue('iso', 'b', 'e', '0', event_id => id, on_conflict => 'return') = id AS same_id FROM ids; }
step s2p	{ PREPARE TRANSACTION 'outbox prepared 2'; }

session s3
setup		{ SET lock_timeout = '5s'; }
step s3a	{ SELECT count(outbox.enqueue('iso', 'a', 's3', '0')); }
step s3o	{ SELECT count(outbox.enqueue('iso', 'other', 's3', '0')); }

session end
step cp		{ COMMIT PREPARED 'outbox prepared'; }
step rp		{ ROLLBACK PREPARED 'outbox prepared'; }
step cp2	{ COMMIT PREPARED 'outbox prepared 2'; }
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

permutation s1b s1a s1p s2a s1o cp s2a s3a show
permutation s1b s1a s1p s2a s1o rp s2a s3a show

# ended before anybody came
permutation s1b s1a s1p cp s2a s3a show
permutation s1b s1a s1p rp s2a s3a show

# the successor is prepared in its turn
permutation s1b s1a s1p cp s2b s2a s2p s1a2 s3o cp2 s3a show

# an aggregate whose only event was rolled back to a savepoint
permutation s1b s1s s1a s1u s1p s2a cp s2a show

# an event_id
permutation s1b s1id s1p s2id cp s2id show
permutation s1b s1id s1p s2id rp s2id show
