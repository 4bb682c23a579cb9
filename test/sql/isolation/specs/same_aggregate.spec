# Transactions that enqueue for the same aggregate go one after the other:
# the second waits until the first ends, and position order is commit order.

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
step s1b	{ BEGIN; }
step s1a	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1c	{ COMMIT; }
step s1r	{ ROLLBACK; }

session s2
step s2b	{ BEGIN; }
step s2a	{ SELECT count(outbox.enqueue('iso', 'a', 's2', '0')); }
step s2many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], ARRAY['x', 'a'], ARRAY['s2'], ARRAY['0'::jsonb]), 1); }
step s2ins	{ INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('iso', 'a', 's2', '0'); }
step s2t	{ SET lock_timeout = '100ms'; }
step s2nt	{ RESET lock_timeout; }
step s2c	{ COMMIT; }
step s2r	{ ROLLBACK; }

session s3
step s3a	{ SELECT count(outbox.enqueue('iso', 'a', 's3', '0')); }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

# the first commits, or rolls back
permutation s1b s1a s2b s2a s1c s2c show
permutation s1b s1a s2b s2a s1r s2c show
permutation s1b s1a s2b s2a s1c s2r show

# without a transaction block, and by the other ways in
permutation s1b s1a s2a s1c show
permutation s1b s1a s2many s1c show
permutation s1b s1a s2ins s1c show

# a queue: the third gets through after the second
permutation s1b s1a s2b s2a s3a s1c s2c show
permutation s1b s1a s2b s2a s3a s1r s2r show

# a transaction meets itself
permutation s1b s1a s1a s2a s1a s1c show

# whoever gives up while waiting is out of the way, and may come again
permutation s1b s1a s2t s2a(*) s2nt s3a s1c s2a show
