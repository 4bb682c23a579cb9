# Different aggregates never wait for each other, however alike, however long
# a transaction stays open, prepared ones included. A wait would end in an
# error after 5 seconds.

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
step s1ab	{ SELECT count(outbox.enqueue('ab', 'c', 's1', '0')); }
step s1h	{ SELECT count(outbox.enqueue('iso', 'order-116870', 's1', '0')); }
step s1many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], array_agg('m' || i), ARRAY['s1'], ARRAY['0'::jsonb]), 1) FROM generate_series(1, 2000) i; }
step s1id	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0', event_id => gen_random_uuid())); }
step s1c	{ COMMIT; }
step s1r	{ ROLLBACK; }
step s1p	{ PREPARE TRANSACTION 'outbox different'; }
step s1cp	{ COMMIT PREPARED 'outbox different'; }

session s2
setup		{ SET lock_timeout = '5s'; }
step s2b	{ BEGIN; }
step s2o	{ SELECT count(outbox.enqueue('iso', id, 's2', '0')) FROM unnest(ARRAY['b', 'A', 'a ', ' a', 'aa', 'á']) id; }
step s2type	{ SELECT count(outbox.enqueue('iso2', 'a', 's2', '0')); }
step s2bc	{ SELECT count(outbox.enqueue(t, i, 's2', '0')) FROM (VALUES ('a', 'bc'), ('abc', 'c'), ('c', 'ab'), ('a', 'b')) v (t, i); }
step s2same32	{ SELECT hashtext('order-116870') = hashtext('order-126592') AS same; }
step s2h	{ SELECT count(outbox.enqueue('iso', 'order-126592', 's2', '0')); }
step s2many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], array_agg('n' || i), ARRAY['s2'], ARRAY['0'::jsonb]), 1) FROM generate_series(1, 2000) i; }
step s2id	{ SELECT count(outbox.enqueue('iso', 'b', 's2', '0', event_id => gen_random_uuid())); }
step s2c	{ COMMIT; }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }
step count	{ SELECT event_type, count(*) FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) GROUP BY 1 ORDER BY 1; }

# the later position commits first
permutation s1b s1a s2o show s1c show
permutation s1b s1a s2type s1r show
permutation s1b s1ab s2bc s1c show

# equal 32-bit hashes are no shared lock, in either order
permutation s2same32 s1b s1h s2h s1c show
permutation s2b s2h s1h s2c show

# many at once, and event_ids of the caller's
permutation s1b s1many s2many s1c count
permutation s1b s1id s2id s1c show

# a prepared transaction
permutation s1b s1a s1p s2o s2type s1cp show
