# Two deliveries of one event at the same time: the second waits for the first,
# and is new exactly if that didn't commit. Above READ COMMITTED 40001 takes the
# place of an answer that the snapshot can't show. Batches in different orders
# don't deadlock; single calls in different orders do, and one gets 40P01.

setup
{
	CREATE EXTENSION IF NOT EXISTS outbox;
	CREATE TABLE effects (session text, id text);
	CREATE FUNCTION process(session text, id text, consumer text DEFAULT 'c') RETURNS text LANGUAGE plpgsql AS $$
	BEGIN
		IF NOT outbox.inbox_accept(consumer, md5(id)::uuid) THEN
			RETURN 'duplicate';
		END IF;
		INSERT INTO effects VALUES (session, id);
		RETURN 'new';
	END $$;
	CREATE FUNCTION ids(VARIADIC text[]) RETURNS uuid[] LANGUAGE sql AS $$ SELECT array_agg(md5(i)::uuid ORDER BY n) FROM unnest($1) WITH ORDINALITY u(i, n) $$;
}
teardown
{
	DROP TABLE effects;
	DROP FUNCTION process, ids;
	SELECT sum(outbox.inbox_forget(consumer)) >= 0 AS forgotten FROM outbox.inbox_consumers;
	DROP EXTENSION outbox;
}

session s1
setup			{ SET deadlock_timeout = '10s'; }
step begin1		{ BEGIN; }
step rr1		{ BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 AS snapshot; }
step ser1		{ BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1 AS snapshot; }
step x1			{ SELECT process('s1', 'x'); }
step y1			{ SELECT process('s1', 'y'); }
step other1		{ SELECT process('s1', 'x', 'another'); }
step sp1		{ SAVEPOINT s; }
step back1		{ ROLLBACK TO s; }
step xyz1		{ SELECT outbox.inbox_accept_many('c', ids('x', 'y', 'z')); }
step v1			{ SELECT outbox.inbox_accept_version('c', md5('v2')::uuid, 'a', '1', 2); }
step d1			{ SELECT outbox.inbox_accept_version('c', md5('v1')::uuid, 'a', '1', 1, true); }
step commit1	{ COMMIT; }
step rollback1	{ ROLLBACK; }
step kill2		{ SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE '%/s3'; }

session s2
setup			{ SET deadlock_timeout = '10ms'; }
step begin2		{ BEGIN; }
step rr2		{ BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1 AS snapshot; }
step ser2		{ BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1 AS snapshot; }
step x2			{ SELECT process('s2', 'x'); }
step y2			{ SELECT process('s2', 'y'); }
step zyx2		{ SELECT outbox.inbox_accept_many('c', ids('z', 'y', 'x', 'w')); }
step v2			{ SELECT outbox.inbox_accept_version('c', md5('v1')::uuid, 'a', '1', 1); }
step v2same		{ SELECT outbox.inbox_accept_version('c', md5('v2')::uuid, 'a', '1', 2); }
step v2next		{ SELECT outbox.inbox_accept_version('c', md5('v3')::uuid, 'a', '1', 3); }
step d2			{ SELECT outbox.inbox_accept_version('c', md5('v2')::uuid, 'a', '1', 2, true); }
step commit2	{ COMMIT; }
step effects	{ SELECT * FROM effects ORDER BY 1, 2; }

session s3
step begin3		{ BEGIN; }
step x3			{ SELECT process('s3', 'x'); }

# (a) commit, (b) rollback, (d) savepoint
permutation begin1 x1 x2 commit1 effects
permutation begin1 x1 begin2 x2 rollback1 commit2 effects
permutation begin1 sp1 x1 begin2 x2 back1 commit1 commit2 effects
# the transaction goes on after "duplicate"
permutation begin1 begin2 x1 x2 commit1 y2 commit2 effects
# (c) the session is killed
permutation begin3 x3 begin2 x2 kill2 commit2 effects
# (e) snapshots: 40001, never new twice; a duplicate when the snapshot shows it
permutation begin1 x1 rr2 x2 commit1 commit2 effects
permutation begin1 x1 ser2 x2 commit1 commit2 effects
permutation rr2 x1 x2 commit2 effects
permutation ser2 x1 x2 commit2 effects
permutation rr1 x1 rr2 x2 rollback1 commit2 effects
permutation ser1 x1 ser2 x2 rollback1 commit2 effects
permutation x1 rr2 x2 commit2 effects
permutation x1 ser2 x2 commit2 effects
# (f) another consumer doesn't wait
permutation begin1 other1 x2 commit1 effects
# batches in different orders wait for each other and never in a circle
permutation begin1 xyz1 begin2 zyx2 commit1 commit2
permutation begin1 begin2 zyx2 xyz1 commit2 commit1
# single calls do like rows: an error for one of the two
permutation begin1 begin2 x1 y2 y1(x2) x2(*) commit1 commit2 effects
# versions: who comes second sees what the first has left
permutation begin1 v1 begin2 v2 commit1 commit2
permutation begin1 v1 begin2 v2 rollback1 commit2
permutation begin1 v1 begin2 v2same commit1 v2next commit2
permutation v1 rr2 v2next commit2
permutation begin1 v1 rr2 v2next commit1 commit2
permutation begin1 d1 d2 commit1 d2
# Also for an aggregate that the inbox knows, an older version waits for a newer one and is then stale.
permutation v2 begin2 v2next v1 commit2
