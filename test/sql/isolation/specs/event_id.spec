# The same event_id in two sessions, for different aggregates: the second waits
# for the first. If the first commits, the second gets an error or the id back,
# as it asked; if the first rolls back, the second inserts.

setup
{
  DO $$ BEGIN SET LOCAL client_min_messages = warning; CREATE EXTENSION IF NOT EXISTS outbox; END $$;
}
setup
{
  CREATE TABLE since AS SELECT coalesce(max(position), 0) AS position FROM outbox.log;
  CREATE TABLE ids AS SELECT gen_random_uuid() AS id, gen_random_uuid() AS other;
  CREATE FUNCTION attempt(aggregate text, type text, conflict text) RETURNS text LANGUAGE plpgsql AS $$
  BEGIN
    RETURN CASE WHEN outbox.enqueue('iso', aggregate, type, '0', event_id => id, on_conflict => conflict) = id THEN 'the id' END FROM ids;
  EXCEPTION WHEN others THEN
    RETURN sqlstate;
  END $$;
}
teardown
{
  DROP TABLE since, ids;
  DROP FUNCTION attempt;
}

session s1
step s1b	{ BEGIN; }
step s1a	{ SELECT attempt('a', 'e', 'error'); }
step s1s	{ SAVEPOINT s; }
step s1u	{ ROLLBACK TO s; }
step s1c	{ COMMIT; }
step s1r	{ ROLLBACK; }

session s2
step s2b	{ BEGIN; }
step s2ret	{ SELECT attempt('b', 'e', 'return'); }
step s2err	{ SELECT attempt('b', 'e', 'error'); }
step s2many	{ SELECT outbox.enqueue_many(ARRAY['iso'], ARRAY['b'], ARRAY['e'], ARRAY['1', '2']::jsonb[], event_id => ARRAY[id, other], on_conflict => 'return') = ARRAY[id, other] AS both_ids FROM ids; }
step s2c	{ COMMIT; }

session s3
step s3ret	{ SELECT attempt('c', 'e', 'return'); }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }

permutation s1b s1a s2ret s1c show
permutation s1b s1a s2ret s1r show
permutation s1b s1a s2err s1c show
permutation s1b s1a s2err s1r show
permutation s1b s1a s2many s1c show
permutation s1b s1a s2many s1r show

# taken back to a savepoint, the id is free at once
permutation s1b s1s s1a s1u s2ret s1c show

# three of them: one row
permutation s1b s1a s2b s2ret s3ret s1r s2c show
permutation s1b s1a s2b s2ret s3ret s1c s2c show
