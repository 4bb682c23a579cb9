# The order within an aggregate on a server with or without the preloaded
# library: without it the lock manager serves. test/sql/regress/run runs this on
# both.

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
setup		{ SET client_min_messages = error; }
step s1b	{ BEGIN; }
step s1a	{ SELECT count(outbox.enqueue('iso', 'a', 's1', '0')); }
step s1many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], ARRAY['a', 'b', 'c', 'd'], ARRAY['s1'], ARRAY['0'::jsonb]), 1); }
step s1c	{ COMMIT; }
step s1r	{ ROLLBACK; }

session s2
setup		{ SET client_min_messages = error; }
step s2a	{ SELECT count(outbox.enqueue('iso', 'a', 's2', '0')); }
step s2z	{ SELECT count(outbox.enqueue('iso', 'z', 's2', '0')); }
step s2many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], ARRAY['d', 'c', 'b', 'a'], ARRAY['s2'], ARRAY['0'::jsonb]), 1); }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

permutation s1b s1a s2a s1c show
permutation s1b s1a s2a s1r show
permutation s1b s1a s2z s1c show
permutation s1b s1many s2many s1c show
