# At READ COMMITTED, a reader that retention overtakes gets all its rows or SQLSTATE 40001.
# A plain query gets all its rows.

use strict;
use warnings;

use IPC::Run;
use OutboxTest;
use Test::More;

needs_test_points();
my $db = 'postgres';
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, extra => "max_connections = 40\noutbox.stream_create = off\noutbox.poison_policy = block\nautovacuum = off");
my $held = q{SELECT count(*) FROM outbox.events WHERE aggregate_type = 'held'};

create_test_points($node, $db);
$node->safe_psql($db, <<"SQL");
CREATE FUNCTION held() RETURNS bigint LANGUAGE plpgsql STABLE AS \$\$ BEGIN RETURN ($held); END \$\$;
CREATE FUNCTION held_now() RETURNS bigint LANGUAGE plpgsql AS \$\$ BEGIN RETURN ($held); END \$\$;
SELECT outbox.pause('held'), outbox.enqueue('good', '1', 'e', '{}');
SELECT outbox.enqueue('held', '1', 'e', '{}') FROM generate_series(1, 5);
SELECT outbox.enqueue_text('bad', i::text, 'e', repeat('x', 3000)) FROM generate_series(1, 5) i;
SQL
wait_for_query($node, $db, q{SELECT count(*) = 6 FROM outbox.events WHERE publish_state IN ('published', 'failed')}) or die 'events stay pending';

my @plain = (
	$held,
	'SELECT held_now()',
	q{SELECT count(*) FROM outbox.history('held', '1')},
	'SELECT count(*) FROM outbox.dead_letters',
	'SELECT count(*) FROM outbox.pending_positions()',
	'SELECT count(*) FROM outbox.report_dead_letters()',
	'SELECT count(*) FROM outbox.report_blocked()',
	q{SELECT pending FROM outbox.report_backlog() WHERE aggregate_type = 'held'},
	q{SELECT 5 WHERE outbox.report_html() ~ 'bad'},
	"DO \$\$ BEGIN ASSERT ($held) = 5; END \$\$; SELECT 5");
my @others = (
	"COPY ($held) TO STDOUT",
	'EXECUTE prepared',
	'SELECT held()',
	"BEGIN; DECLARE c CURSOR FOR $held; FETCH c; COMMIT",
	"CREATE TEMP TABLE t AS $held; TABLE t; DROP TABLE t",
	'COPY (SELECT count(*) FROM outbox.blocked_aggregates) TO STDOUT');

# Each session runs its query twice, because the first time waits for the log's catalog entries before it takes a snapshot.
my %readers;
foreach my $query (@plain, @others)
{
	my $reader = $readers{$query} = { in => "\\set VERBOSITY sqlstate\nPREPARE prepared AS $held;\n$query;\n\\echo ready\n", out => '' };

	$reader->{run} = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr($db) ], '<', \$reader->{in}, '>&', \$reader->{out});
	$reader->{run}->pump until $reader->{out} =~ /ready/;
}

arm($node, $db, 'retire-emptied');
my $purge = IPC::Run::start([ 'psql', '-XAtq', '-d', $node->connstr($db), '-c', q{SELECT FROM outbox.purge('0')} ], '>', \my $ignored);
wait_at_point($node, $db, 'retire-emptied') or die 'no range is being removed';
while (my ($query, $reader) = each %readers)
{
	@$reader{qw(in out)} = ("\\echo sent\n$query;\n\\echo :LAST_ERROR_SQLSTATE\n\\q\n", '');
	$reader->{run}->pump until $reader->{out} =~ /sent/;
}
ok(wait_for_query($node, $db, q{SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND wait_event = 'relation'},
	expected => scalar(keys %readers)), 'all readers wait for the range');
release($node, $db, 'retire-emptied');
$_->finish foreach $purge, map { $_->{run} } values %readers;

like($readers{$_}{out}, qr/\b5\n00000$/, "$_: all five") foreach @plain;
like($readers{$_}{out}, qr/^5$|ERROR:  40001/m, "$_: all five, or an error") foreach @others;

# An old snapshot cannot be renewed.
my $holder = $node->background_psql($db);
my $snapshot = $holder->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_export_snapshot()');
$node->safe_psql($db, q{SELECT outbox.enqueue('good', '1', 'e', '{}')});
wait_published($node, $db, 1) or die 'the event stays pending';
like($node->safe_psql($db, q{SELECT action FROM outbox.purge('0')}), qr/^removed/, 'another range is removed');
foreach my $call ('pending_positions()', 'report_blocked()', 'report_backlog()', 'report_html()', q{replay(dry_run => true)},
	'ranges()', q{purge('0', dry_run => true)})
{
	my (undef, undef, $err) = $node->psql($db,
		"\\set VERBOSITY sqlstate\nBEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '$snapshot'; SELECT outbox.$call");

	like($err, qr/40001/, "$call refuses a snapshot from before that");
}
$holder->quit;

check_no_crash($node);
done_testing();
