# A verify that can't finish raises a clear error, and is never on record as complete.

use strict;
use warnings;

use IPC::Run;
use OutboxLife qw(alter_system);
use OutboxSql;
use OutboxStreams qw(ask make_stream $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish counts_are delete_messages);
use Test::More;

needs_test_points();

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 60s\noutbox.retention = -1");
use_node($node, $db);
my $last_run = 'SELECT missing, repaired, finished_at IS NOT NULL FROM outbox.verify_runs ORDER BY started_at DESC LIMIT 1';
my $running = q{FROM outbox.replays WHERE state = 'running'};

sub fails
{
	my ($arguments, $expected, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return like(join(' ', @{ (sqlstates($node, $db, "SELECT outbox.verify($arguments)"))[0] }), $expected, $name);
}

# Starts a repair, and runs some code while it is under way. Returns the repair's output.
sub beside_repair
{
	my ($meanwhile) = @_;
	my $output = '';
	my $psql = IPC::Run::start([ 'psql', '-XAtq', '-v', 'VERBOSITY=verbose', '-d', $node->connstr($db) . ' application_name=caller',
		'-c', 'SELECT * FROM outbox.verify(repair => true)' ], '<', \'', '>&', \$output);

	wait_for_query($node, $db, "SELECT count(*) = 1 $running") or die 'the verify has not begun';
	$meanwhile->();
	$psql->finish;
	wait_for_query($node, $db, "SELECT count(*) = 0 $running") or die 'the job has not ended';
	return $output;
}

# The code runs after the log was read, and before the stream is.
sub after_log
{
	my ($meanwhile) = @_;

	arm($node, $db, 'verify-read-log');
	return beside_repair(sub {
		wait_at_point($node, $db, 'verify-read-log') or die 'the log was not read';
		$meanwhile->();
		release($node, $db, 'verify-read-log');
	});
}

create_test_points($node, $db);
publish($node, 'order', 20, aggregates => 1);
delete_messages($nats, 'OUTBOX', 3, 15);

# ------------------------------------------------------------ arguments, rights

fails('from_position => 2, to_position => 1', qr/^22023 the range to verify ends before it begins/, 'a range of positions is checked');
fails(q{from_time => 'today', to_time => 'yesterday'}, qr/^22023 the range to verify ends before it begins/, 'and one of times');
fails('from_position => -1', qr/^22023 a position must not be negative/, 'a position is checked');
fails(q{stream => 'a.b'}, qr/^22023 "a.b" is not the name of a stream/, 'a name is checked');
fails(q{stream => 'outbox'}, qr/^42704 this database does not publish to stream "outbox".*OUTBOX/s, 'an unknown stream is no clean result');
like(($node->psql($db, 'BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT outbox.verify()'))[2], qr/needs isolation level READ COMMITTED/, 'an old snapshot is refused');
like(($node->psql($db, 'BEGIN READ ONLY; SELECT outbox.verify(repair => true)'))[2], qr/in a read-only transaction/, 'so is a repair in a read-only transaction');

sql(q{CREATE ROLE operator; CREATE ROLE monitor; SELECT outbox.grant_operator('operator'), outbox.grant_monitor('monitor')});
is(sql('SET ROLE operator; SELECT missing FROM outbox.verify()'), 2, 'an operator may verify');
is(sql('SET ROLE monitor; SELECT array_agg(position ORDER BY position) FROM outbox.verify_findings JOIN outbox.verify_runs USING (batch_id)'), '{3,15}', 'a monitor sees the findings');
like(($node->psql($db, 'SET ROLE monitor; SELECT outbox.verify()'))[2], qr/permission denied/, 'and may not verify');

# ---------------------------------------------------------------- ended midway

my %ends = (
	'its worker is terminated' => [ q{pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE locktype = 'advisory' AND objsubid = 107}, qr/57000: the worker of outbox.verify\(\) ended before it was done/ ],
	'its job is cancelled' => [ "outbox.replay_cancel(batch_id) $running", qr/57014: outbox.verify\(\) was cancelled/ ],
	'its caller is terminated' => [ q{pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'caller'}, qr/57P01/ ],
	'its statement is cancelled' => [ q{pg_cancel_backend(pid) FROM pg_stat_activity WHERE application_name = 'caller'}, qr/57014: canceling statement/ ]);

$nats->freeze;
foreach my $how (sort keys %ends)
{
	my $output = beside_repair(sub { sql("SELECT $ends{$how}[0]") });

	like($output, $ends{$how}[1], "$how: the caller gets an error");
	is(sql($last_run), '||f', "$how: the run has no counts and no end");
}
$nats->thaw;
is($nats->info('OUTBOX')->{last_seq}, 20, 'none of them went on to repair');
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'replay_stopped'}), 0, 'health() asks nobody to resume them');
is(sql(q{SELECT bool_or(outbox.replay_resume(batch_id)) FROM outbox.replays WHERE state <> 'done'}), 'f', 'which would do nothing');

my $output = after_log(sub {
	fails('repair => true', qr/^55006 another repair is running/, 'a second repair is refused');
	publish($node, 'order', 5, aggregates => 1);
});
is($output, "OUTBOX|20|2|0|0|0|0|2\n", 'events that are published meanwhile do not disturb a run');
is(sql($last_run), '2|2|t', 'it is on record as complete');

# ------------------------------------------------------- a repair that fails

my $config = ask($nats, 'STREAM.INFO.OUTBOX')->{config};

delete_messages($nats, 'OUTBOX', 5, 6, 7);
make_stream($nats, 'OUTBOX', %$config, verb => 'UPDATE', no_ack => \1);
fails('repair => true', qr/^38000 the repair has stopped: .*no_ack.*It has repaired 0 of 3 events/s, 'a stream that acknowledges nothing stops a repair');
is(sql($last_run), '3|0|f', 'the run has its counts, and no end');
make_stream($nats, 'OUTBOX', %$config, verb => 'UPDATE', discard => 'new', max_msgs => 23);
counts_are($node, 'repair => true', 'OUTBOX checked=25 missing=3 repaired=1', 'a stream that discards new messages gets what fits');
is(sql('SELECT array_agg(position) FROM outbox.verify_findings WHERE repaired'), '{7}', 'only the stored event counts as repaired');
make_stream($nats, 'OUTBOX', %$config, verb => 'UPDATE');
counts_are($node, '', 'OUTBOX checked=25 missing=2', 'the others are still missing');

like(after_log(sub { sql(q{SELECT outbox.purge(older_than => '0')}) }), qr/P0002: the missing event at position 5 has left the log/,
	'a repair says so if retention was faster');
like(($node->psql($db, 'SELECT outbox.verify(from_position => 1)'))[2], qr/WARNING: +retention has removed events between positions 1 and 25/, 'as does a later verify of that range');

# --------------------------------------------------------- NATS does not let it

publish($node, 'order', 5);
foreach my $denied (qw(STREAM.INFO CONSUMER.CREATE CONSUMER.MSG.NEXT))
{
	$nats->write_config(authorization => qq(users: [ { user: outbox, password: secret, permissions: { publish: { deny: "\$JS.API.$denied.>" } } } ]));
	$nats->restart;
	alter_system($node, "outbox.nats_url = 'nats://outbox:secret\@127.0.0.1:" . $nats->port . "'");
	wait_for_query($node, $db, q{SELECT current_setting('outbox.nats_url') ~ '@'}) or die 'the setting is not in force';
	fails('repair => true', qr/^42501 could not verify stream "OUTBOX": .*Permissions Violation.*\Q$denied\E.*docs\/recovery\.md/si, "without $denied, the error names it");
}
$nats->stop;
fails('', qr/^38000 could not verify stream "OUTBOX": could not connect/, 'without a server, there is an error');
is(sql($last_run), '||f', 'and no count');

check_no_crash($node);
done_testing();
