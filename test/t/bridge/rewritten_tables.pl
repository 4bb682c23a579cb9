# The kit's tables are rewritten while transactions that have enqueued stay open. The sidecar goes on publishing,
# loses no event and raises no alarm. The source trims at once, so an event that a read has skipped is gone.

use strict;
use warnings;

use IPC::Run;
use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my ($bindir) = run_command([ 'pg_config', '--bindir' ]);
my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
my $source = new_source('source');
my $writer = $source->background_psql('shop');
my @repack = ("$bindir/pg_repack", '-h', $source->host, '-p', $source->port, '-d', 'shop');
my $number = 0;
my %committed;

sub owner { return source_sql($source, 'owner', $_[0]) }

# Returns a statement that enqueues the next event of an aggregate.
sub event_of
{
	my ($aggregate) = @_;

	push @{ $committed{$aggregate} }, ++$number;
	return "SELECT outbox.enqueue('order', '$aggregate', 'changed', '$number');";
}

# Commits an event, and waits until the sidecar has published it.
sub passes
{
	my ($aggregate) = @_;

	source_sql($source, 'app', event_of($aggregate));
	return wait_for_query($node, 'postgres',
		"SELECT count(published_at) = 1 FROM outbox.events WHERE payload = '$number'");
}

# Leaves an ordinary and a prepared transaction open. A later event takes the cursor past their numbers.
sub open_transactions
{
	my ($first, $second) = map { event_of('open') } 1, 2;

	$writer->query_safe("BEGIN; $first SAVEPOINT s; $second RELEASE s");
	source_sql($source, 'app', 'BEGIN; ' . event_of('prepared') . q{PREPARE TRANSACTION 'p'});
	passes('other') or die 'the sidecar is behind';
	return;
}

sub nothing_is_lost
{
	my ($name) = @_;
	my %published;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	passes($_) foreach qw(open prepared other);
	push @{ $published{ attribute($_, 'subject') } }, $_->{payload} foreach $nats->dump('OUTBOX');
	is_deeply(\%published, \%committed, "$name: the stream has each event once, in order");
	return is($node->safe_psql('postgres', 'SELECT rewound_at FROM outbox.bridge_status'), '', "$name: no alarm");
}

sub end_transactions
{
	my ($name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	ok(passes('other'), "$name: the open transactions hold up no other aggregate");
	$writer->query_safe(event_of('open') . 'COMMIT');
	source_sql($source, 'app', q{COMMIT PREPARED 'p'});
	return nothing_is_lost($name);
}

bridge_to($node, 'postgres', $source, '0');

SKIP:
{
	skip 'pg_repack is not installed', 1 unless -x $repack[0];
	$source->safe_psql('shop', 'CREATE EXTENSION pg_repack');
	passes('other') or die 'the sidecar is behind';

	# After it has copied a table, pg_repack waits for the transactions that were open before, and for no later ones.
	my $blocker = $source->background_psql('shop');
	my $output = '';

	$blocker->query_safe('BEGIN; SELECT 1');
	my $repack = IPC::Run::start([ @repack, '-t', 'outbox.source_receipt' ], '<', \'', '>', \$output, '2>&1');
	wait_for_query($source, 'shop',
		q{SELECT to_regclass('repack.table_' || 'outbox.source_receipt'::regclass::oid) IS NOT NULL})
	  or die 'pg_repack has made no copy';
	open_transactions();
	$blocker->query_safe('COMMIT');
	$blocker->quit;
	ok($repack->finish, 'pg_repack rewrites the receipts') or diag($output);
	end_transactions('pg_repack of the receipts');

	$repack = IPC::Run::start(\@repack, '<', \'', '>', \$output, '2>&1');
	while ($repack->pumpable)
	{
		source_sql($source, 'app', join('', map { event_of($_) } qw(open prepared other)));
		$repack->pump_nb;
	}
	ok($repack->finish, 'pg_repack rewrites the whole database beside a writer') or diag($output);
	like($output, qr/repacking table "outbox.source_event"/, 'that includes the events');
	nothing_is_lost('pg_repack of the database');
}

# An open writer keeps out any rewrite of the events and of the aggregates' locks, but not of these tables.
my @tables = map { "outbox.source_$_" } qw(receipt state failure erasure version);
my %rewrites = (
	'an UPDATE that changes nothing' =>
	  'BEGIN; LOCK outbox.source_version; UPDATE outbox.source_receipt SET id = id; COMMIT',
	'ALTER TABLE' => 'ALTER TABLE outbox.source_receipt ALTER reserved TYPE bigint USING reserved + 0',
	'CLUSTER' => 'CLUSTER outbox.source_receipt USING source_receipt_pkey',
	'VACUUM' => join('', map { "VACUUM FREEZE $_; VACUUM FULL $_;" } @tables));

foreach my $name (sort keys %rewrites)
{
	open_transactions();
	owner($rewrites{$name});
	end_transactions($name);
}

ok(wait_source($source, ''), 'the source trims all events');
ok(wait_for_query($source, 'shop', 'SELECT verdict FROM outbox.health()', expected => 'ok'), 'and is healthy');

$writer->quit;
check_no_crash($_) foreach $source, $node;
done_testing();
