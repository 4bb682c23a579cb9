# ROLLBACK TO SAVEPOINT releases the aggregates that were first locked after
# the savepoint, as it does rows. RELEASE passes them to the parent.

setup
{
  DO $$ BEGIN SET LOCAL client_min_messages = warning; CREATE EXTENSION IF NOT EXISTS outbox; END $$;
}
setup
{
  CREATE TABLE since AS SELECT coalesce(max(position), 0) AS position FROM outbox.log;
}
teardown
{
  DROP TABLE since;
}

session s1
setup		{ SET deadlock_timeout = '100s'; }
step s1b	{ BEGIN; }
step s1s	{ SAVEPOINT s; }
step s1a	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1u	{ ROLLBACK TO s; }
step s1l	{ RELEASE s; }
step s1t	{ SAVEPOINT t; }
step s1tl	{ RELEASE t; }
step s1tu	{ ROLLBACK TO t; }
step s1o	{ SELECT count(outbox.enqueue('iso', 'other', 's1', '0')); }
step s1ua	{ ROLLBACK TO s; SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1c	{ COMMIT; }
step s1r	{ ROLLBACK; }

session s2
setup		{ SET deadlock_timeout = '10ms'; }
step s2b	{ BEGIN; }
step s2c	{ COMMIT; }
step s2s	{ SAVEPOINT s; }
step s2u	{ ROLLBACK TO s; }
step s2o	{ SELECT count(outbox.enqueue('iso', 'other', 's2', '0')); }
step s2a	{ SELECT count(outbox.enqueue('iso', 'a', 's2', '0')); }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

permutation s1b s1s s1a s1u s2a s1c show
permutation s1b s1s s1a s1l s2a s1c show
permutation s1b s1s s1a s1u s1a s2a s1c show
permutation s1b s1a s1s s1u s2a s1r show

# The rollback ends a wait, also for what an inner savepoint has passed on.
permutation s1b s1s s1a s2a s1u s1a s1c show
permutation s1b s1s s1t s1a s2a s1tl s1u s1c show
permutation s1b s1s s1t s1a s1tl s2a s1u s1c show

# What was locked before the savepoint stays locked.
permutation s1b s1a s1s s1a s2a s1u s1c show
permutation s1b s1s s1a s1l s1t s1a s1o s1tu s2o s2a s1c show

# A retry does not overtake the waiter.
permutation s1b s1s s1a s2b s2a s1ua(s2a) s2c s1c show

# The loser of a deadlock succeeds at its second try.
permutation s1b s1a s2b s2s s2o s1o(s2a) s2a(*) s2u s2o s1c s2a s2c show
