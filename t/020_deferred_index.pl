# An index of the access method outbox_deferred finds what a scan of its table
# finds: whatever the order of the rows, with sessions that overtake each other,
# after maintenance, after a crash, and on a standby.

use strict;
use warnings;

use IPC::Run;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

needs_test_points();

my $node = new_cluster('main', extra => <<'CONF');
outbox.workers = 0
jit = off
autovacuum = off
log_statement = none
shared_buffers = 64MB
max_connections = 20
max_prepared_transactions = 1
wal_level = replica
max_wal_senders = 4
wal_keep_size = 1GB
CONF
my $db = 'postgres';

sub sql { return $node->safe_psql($db, $_[0]) }

create_test_points($node, $db);
sql(q{
	-- Rows that only one of the two finds, or finds more often. NULL if the index isn't used.
	CREATE FUNCTION differences(tab text, condition text) RETURNS bigint LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
	DECLARE
		by_index text := format('SELECT ctid FROM %s WHERE %s', tab, condition);
		by_table text := format('SELECT ctid FROM (SELECT ctid, agg_key, position FROM %s OFFSET 0) t WHERE %s', tab, condition);
		plan text;
		result bigint;
	BEGIN
		EXECUTE 'EXPLAIN (FORMAT json) ' || by_index INTO plan;
		EXECUTE format('WITH a AS (%s), b AS (%s) SELECT count(*) FROM ((TABLE a EXCEPT ALL TABLE b) UNION ALL (TABLE b EXCEPT ALL TABLE a)) d',
					   by_index, by_table) INTO result;
		RETURN CASE WHEN plan LIKE '%\_aggregate"%' THEN result END;
	END $$;
	-- In an index: stops the insert of a row with key 77 while somebody holds advisory lock 1.
	CREATE FUNCTION gate(key bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
		AS 'SELECT CASE WHEN key = 77 THEN pg_catalog.pg_advisory_xact_lock_shared(1) IS NULL END'});

sub finds_all
{
	my ($name, $table, $where) = @_;

	$table //= 't';
	return is(($where // $node)->safe_psql($db, "SELECT differences('$table', format('agg_key = ANY (%L)', ARRAY(SELECT DISTINCT agg_key FROM $table)))"), 0, $name);
}

my %indexes = (position => '(position)', gate => '(gate(agg_key))', aggregate => 'USING outbox_deferred (agg_key, position outbox.position_ops)');

# A table t with these indexes, which get their entries in this order.
sub new_table
{
	return sql(join(';', 'SET client_min_messages = warning', 'DROP TABLE IF EXISTS t',
		'CREATE TABLE t (position bigint, agg_key bigint, other integer) WITH (fillfactor = 90)', map { "CREATE INDEX t_$_ ON t $indexes{$_}" } @_));
}

# Half of them have key 1. Of the others, entries don't tell those apart that differ in bit 50 only.
sub rows
{
	my ($from, $to, $step) = (@_, 1);

	return "INSERT INTO t SELECT p, CASE WHEN p % 2 = 0 THEN 1 ELSE hashint8extended(p % 101, 0) # (p % 3 << 50) END FROM generate_series(${from}::bigint, $to, $step) p";
}

sub in_background
{
	return IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr($db), '-c', $_[0] ], '<', \'', '>', \my $out, '2>', \my $err);
}

# ------------------------------------------------------------------------------ one session

new_table(qw(position aggregate));
finds_all('no rows');
foreach (
	[ 'a tail only', rows(1, 511) ],
	[ 'no tail', rows(512, 512) ],
	[ 'several pages, and spans', rows(513, 70_000) ],
	[ 'rolled back, and the same positions with other keys', 'BEGIN;' . rows(70_001, 72_000) . '; ROLLBACK; INSERT INTO t SELECT generate_series(70001, 72000), 2' ],
	[ 'falling positions', rows(75_000, 72_001, -1) ],
	[ 'in no order', rows(130_000, 132_000) . ' ORDER BY hashint8(p)' ],
	[ 'far from each other', rows(200_000, '1e12::bigint', '9999999999') ],
	[ 'updated', 'UPDATE t SET other = 1 WHERE position % 50 = 0; UPDATE t SET agg_key = 3 WHERE position % 51 = 0' ],
	[ 'deleted, and their places used again', 'DELETE FROM t WHERE position < 3000; VACUUM ANALYZE t;' . rows(1000, 2000) . ';' . rows('2e12', '2000000000700') ])
{
	sql($_->[1]);
	finds_all($_->[0]);
}

my $rare = sql('SELECT hashint8extended(5, 0)');
is(sql("SELECT differences('t', \$\$$_\$\$)"), 0, $_) foreach
  'agg_key = 1::bigint', 'agg_key = 4::bigint', 'agg_key = (SELECT NULL::bigint)', 'agg_key = ANY ((SELECT NULL::bigint[])::bigint[])',
  "agg_key = ANY ('{}')", "agg_key = ANY ('{3, NULL, 2, 3}')", "agg_key = ANY ('{1, 2}') AND agg_key = ANY ('{2, 3}')",
  "agg_key = $rare AND position BETWEEN '3035' AND '66059'", "agg_key = $rare AND position >= ANY ('{9000, 20000}')",
  "agg_key = $rare AND position <= (SELECT NULL::bigint)", "agg_key = $rare AND position > '3236'", "agg_key = $rare AND position > '3237'",
  "agg_key = 1::bigint AND position > '9223372036854775807'";
is(sql(q{SET enable_seqscan = off; SELECT bool_and(a = ARRAY(SELECT unnest(a) ORDER BY 1))
		 FROM (SELECT ARRAY(SELECT position FROM t WHERE agg_key = k) AS a FROM (SELECT DISTINCT agg_key FROM t) d (k) OFFSET 0) s}),
	't', 'the rows of a key come in the order of their positions');

foreach ('REINDEX TABLE t', 'VACUUM FULL t', 'REINDEX TABLE CONCURRENTLY t', 'BEGIN; TRUNCATE t; ROLLBACK', 'TRUNCATE t;' . rows(1, 2000),
	'INSERT INTO t VALUES (0, 5), (-1, 5), (-9223372036854775808, 6), (9223372036854775807, 6)')
{
	sql($_);
	finds_all(substr($_, 0, 40));
}

foreach (
	[ 'INSERT INTO t VALUES (1, NULL)', qr/takes no null values/ ],
	[ 'CREATE INDEX ON t USING outbox_deferred (agg_key)', qr/must have two plain columns/ ],
	[ "CREATE INDEX ON t $indexes{aggregate} WHERE other = 1", qr/must have two plain columns/ ],
	[ 'CREATE INDEX ON t USING outbox_deferred (agg_key, (position / 2))', qr/must have two plain columns/ ],
	[ 'ALTER INDEX t_aggregate SET (fillfactor = 50)', qr/has no parameters/ ],
	[ q{DROP INDEX t_position; CREATE INDEX ON t (position DESC); CREATE INDEX ON t (position) WHERE other = 1; SELECT differences('t', 'agg_key = 1::bigint')},
		qr/needs a btree/ ])
{
	like(($node->psql($db, $_->[0]))[2], $_->[1], 'refused: ' . substr($_->[0], 0, 90));
}

# ------------------------------------------------------------ sessions that overtake each other

my $session = $node->background_psql($db);
foreach my $order ([qw(gate position aggregate)], [qw(position gate aggregate)], [qw(position aggregate gate)], [qw(aggregate gate position)])
{
	new_table(@$order);
	$session->query_safe('SELECT pg_advisory_lock(1)');
	my $slow = in_background('INSERT INTO t VALUES (1, 77)');
	wait_for_query($node, $db, 'SELECT count(*) = 1 FROM pg_locks WHERE NOT granted') or die;
	sql(rows(2, 2000));
	$session->query_safe('SELECT pg_advisory_unlock(1)');
	$slow->finish or die;
	finds_all("the tail is covered while an insert stands at the gate of @$order");
}
$session->quit;

# A new table, and a session that has read its tail and stops there.
sub stop_covering
{
	new_table(qw(position aggregate));
	sql(rows(2, 500));
	arm($node, $db, 'tail-read');
	my $covering = in_background(rows(501, 600));
	wait_at_point($node, $db, 'tail-read') or die;
	return $covering;
}

my $covering = stop_covering();
sql(rows(1, 1) . ';' . rows(601, 5000));
finds_all('a session stops while it covers the tail: others go on');
release($node, $db, 'tail-read');
$covering->finish or die;
finds_all('... and it has not missed their rows');
sql(rows(5001, 5001));
finds_all('... nor has the next one');

sql(q{CREATE UNLOGGED TABLE u (LIKE t); CREATE INDEX ON u (position); CREATE INDEX u_aggregate ON u } . $indexes{aggregate});
$covering = stop_covering();
sql('BEGIN;' . rows(1, 1) . q{; PREPARE TRANSACTION 'p'});
$node->stop('immediate');
$covering->finish;
$node->start;
finds_all('a crash while the tail is covered');
sql(rows(501, 2000) . q{; COMMIT PREPARED 'p'; INSERT INTO u TABLE t});
finds_all('... and more rows after it');
finds_all('... in an unlogged table too', 'u');

# -------------------------------------------------------------------------- the log, under load

$node->backup('backup');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($node, 'backup', has_streaming => 1);
$standby->start;

my $script = $node->basedir . '/load.sql';
append_to_file($script, <<'SQL');
\set n random(1, 150)
BEGIN;
SELECT outbox.enqueue('a', :client_id::text, 'e', '{}');
SELECT outbox.enqueue_many('{a}', array_agg(:client_id || '.' || i), '{e}', '{1}') FROM generate_series(1, :n) i;
\if :n % 5 = 0
ROLLBACK;
\else
COMMIT;
\endif
SQL
my $load = IPC::Run::start([ 'pgbench', '-n', '-c', 8, '-t', 300, '-f', $script, $node->connstr($db) ], '<', \'', '>&', \my $said);
wait_for_query($node, $db, 'SELECT last_value > 5000 FROM outbox.position') or die;
sql('REINDEX TABLE CONCURRENTLY outbox.log_0');
finds_all('while eight sessions enqueue, and after REINDEX CONCURRENTLY beside them', 'outbox.log_0');
ok($load->finish, '... which have no errors') or diag($said);
$node->wait_for_catchup($standby);
finds_all('on a standby', 'outbox.log_0', $standby);
$standby->stop;
$node->stop('immediate');
$node->start;
finds_all('after recovery', 'outbox.log_0');

# What the index is for.
sql(q{SELECT outbox.enqueue('a', 'rare', 'e', '{}'); SELECT count(outbox.enqueue('a', 'other', 'e', '{}')) FROM generate_series(1, 2000)});
my ($events, $fetched) = split(/\n/, sql(q{
	BEGIN;
	SELECT count(*) FROM outbox.history('a', 'rare');
	SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_all_tables WHERE relname = 'log_0'}));
is($events, 1, 'history() finds one event among more than 100,000');
cmp_ok($fetched, '<', 600, '... and reads no more than a tail for it');

check_no_crash($node);
done_testing();
