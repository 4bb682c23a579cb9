# A server that is promoted, or restored from a base backup, gives no position that its forgotten events had.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}')};
my $last = 'SELECT max(position) FROM outbox.events';
my $first_new = 'SELECT min(position) FROM outbox.events WHERE position > 100';

sub next_position { return $_[0]->safe_psql($_[1] // $db, "$enqueue AS id \\gset\nSELECT outbox.position_of(:'id')") }

sub restore
{
	my ($name, $settings, $as_standby) = @_;
	my $restored = PostgreSQL::Test::Cluster->new($name);

	$restored->init_from_backup($node, 'base');
	$restored->append_conf('postgresql.conf', $settings);
	$restored->set_standby_mode if $as_standby;
	$restored->start;
	return $restored;
}

sub enqueue_at_once
{
	my ($on) = @_;

	$on->pgbench('-n -c 6 -t 20', 0, [qr{processed: 120/120}], [qr/^/], $on->name . ': many sessions enqueue at once',
		{ '570_' . $on->name => q{SELECT outbox.enqueue('order', 'client' || :client_id, 'placed', '{}')} });
	return;
}

$node->safe_psql($db, q{CREATE ROLE app LOGIN; SELECT outbox.grant_producer('app')});
is(next_position($node), 1, 'a new installation begins at 1');
$node->restart;
is(next_position($node), 33, 'a restart skips only the reserved positions');
$node->stop('immediate');
$node->start;
cmp_ok(next_position($node), '<', 100, 'a crash forgets nothing, and causes no jump');
$node->safe_psql($db, q{BEGIN; SELECT outbox.enqueue('order', 'prepared', 'placed', '{}'); PREPARE TRANSACTION 'old'});
$node->backup('base');
$node->safe_psql($db, "$enqueue FROM generate_series(1, 200)");
wait_published($node, $db) or die;
my $highest = $node->safe_psql($db, $last);
$node->stop;

# ---------------------------------------------------------------- a promotion

my $promoted = restore('promoted', 'outbox.workers = 0', 1);
my $session = $promoted->background_psql($db);
$session->query_safe('SELECT count(*) FROM outbox.events; SET ROLE app');
$promoted->promote;
wait_for_query($promoted, $db, 'SELECT NOT pg_is_in_recovery()') or die;
$session->query_safe("BEGIN ISOLATION LEVEL REPEATABLE READ; $enqueue");
enqueue_at_once($promoted);
$session->query_safe("ROLLBACK; BEGIN; $enqueue; PREPARE TRANSACTION 'new'");
$session->quit;
$promoted->safe_psql($db, q{COMMIT PREPARED 'new'; COMMIT PREPARED 'old'});
is($promoted->safe_psql($db, "SELECT count(*), max(position) - min(position) < 1000, max(position) < 2^53 FROM outbox.events WHERE position > $highest"),
	'121|t|t', 'without a relay, and although the first transaction rolls back, all new events lie after one jump');

$highest = next_position($promoted);
$promoted->append_conf('postgresql.conf', 'outbox.workers = 1');
$promoted->restart;
my $skipped = next_position($promoted) - $highest - 1;
ok($skipped >= 0 && $skipped < 32, 'a restart after the promotion causes no further jump');
is($promoted->safe_psql($db, q{SELECT outbox.flush('60 s')}), 't', 'the events on both sides of the jump are published');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'ce-sequence rises within each aggregate');
is($promoted->safe_psql($db, 'SELECT sum(missing) FROM outbox.verify()'), 0, 'verify() misses nothing');
$promoted->safe_psql($db, 'CREATE DATABASE fresh');
$promoted->safe_psql('fresh', 'CREATE EXTENSION outbox; SELECT outbox.pause()');
is(next_position($promoted, 'fresh'), 1, 'a new installation on a promoted server begins at 1');
$highest = $promoted->safe_psql($db, $last);
$promoted->stop;

# ------------------------------------------------------ the same backup again

my $again = restore('again', "shared_preload_libraries = ''", 1);
$again->promote;
wait_for_query($again, $db, 'SELECT NOT pg_is_in_recovery()') or die;
enqueue_at_once($again);
cmp_ok($again->safe_psql($db, $first_new), '>', $highest, 'a second recovery, with the same timeline and without the library, lies above the first');
is($again->safe_psql($db, 'SELECT count(*), max(position) - min(position) < 1000 FROM outbox.events WHERE position > 100'), '120|t', 'it jumps once');
$highest = $again->safe_psql($db, $last);
$again->stop;

my $plain = restore('plain', '');
cmp_ok(next_position($plain), '>', $highest, 'a base backup that keeps its timeline jumps, too');

$highest = $plain->safe_psql($db, $last);
$plain->safe_psql($db, 'SELECT outbox.arm()');
cmp_ok(next_position($plain), '>', $highest + 1, 'and again when it is armed');

check_no_crash($_) foreach $node, $promoted, $again, $plain;
done_testing();
