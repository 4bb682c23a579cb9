# Two transactions that take two aggregates in opposite order deadlock; one of
# them gets 40P01, and its context says which aggregate it waited for. A
# single call takes all its keys in one order, so two calls don't.

setup
{
  DO $$ BEGIN SET LOCAL client_min_messages = warning; CREATE EXTENSION IF NOT EXISTS outbox; END $$;
}
setup
{
  CREATE TABLE since AS SELECT coalesce(max(position), 0) AS position FROM outbox.log;
  CREATE FUNCTION caught(id text, type text) RETURNS text LANGUAGE plpgsql AS $$
  DECLARE
    state text;
    context text;
  BEGIN
    PERFORM outbox.enqueue('iso', id, type, '0');
    RETURN 'enqueued';
  EXCEPTION WHEN others THEN
    GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, context = PG_EXCEPTION_CONTEXT;
    RETURN state || ' ' || split_part(context, E'\n', 1);
  END $$;
}
teardown
{
  DROP TABLE since;
  DROP FUNCTION caught;
}

session s1
setup		{ SET deadlock_timeout = '100s'; }
step s1b	{ BEGIN; }
step s1x	{ SELECT count(outbox.enqueue('iso', 'x', 's1', '0')); }
step s1y	{ SELECT count(outbox.enqueue('iso', 'y', 's1', '0')); }
step s1many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], array_agg(i::text ORDER BY i), ARRAY['s1'], ARRAY['0'::jsonb]), 1) FROM generate_series(1, 1000) i; }
step s1mid	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], ARRAY['a', 'm', 'z'], ARRAY['s1'], ARRAY['0'::jsonb]), 1); }
step s1c	{ COMMIT; }

session s2
setup		{ SET deadlock_timeout = '10ms'; }
step s2b	{ BEGIN; }
step s2y	{ SELECT count(outbox.enqueue('iso', 'y', 's2', '0')); }
step s2x	{ SELECT caught('x', 's2'); }
step s2raw	{ SELECT outbox.enqueue('iso', 'x', 's2', '0'); }
step s2many	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], array_agg(i::text ORDER BY i DESC), ARRAY['s2'], ARRAY['0'::jsonb]), 1) FROM generate_series(1, 1000) i; }
step s2mid	{ SELECT array_length(outbox.enqueue_many(ARRAY['iso'], ARRAY['z', 'm', 'a'], ARRAY['s2'], ARRAY['0'::jsonb]), 1); }
step s2r	{ ROLLBACK; }
step s2c	{ COMMIT; }

session s3
step s3b	{ BEGIN; }
step s3m	{ SELECT count(outbox.enqueue('iso', 'm', 's3', '0')); }
step s3c	{ COMMIT; }

session show
step show	{ SELECT aggregate_id, event_type FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) ORDER BY e.position; }
step count	{ SELECT event_type, count(*), max(position) - min(position) AS span FROM outbox.events e WHERE e.position > (SELECT s.position FROM since s) GROUP BY 1 ORDER BY 1; }

permutation s1b s1x s2b s2y s1y s2x(*) s2r s1c show

# the error ends the transaction, and so the other's wait
permutation s1b s1x s2b s2y s1y(s2raw) s2raw(*) s2c s1c show

# one call each, over the same aggregates in opposite order
permutation s1b s1many s2b s2many s1c s2c count

# the same while both wait for a third: in call order, each would hold what the other needs
permutation s3b s3m s1b s1mid s2b s2mid s3c s1c s2c count
