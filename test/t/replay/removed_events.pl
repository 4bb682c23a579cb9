# A replay of the database is complete or says which events retention has removed:
# before it began, while it runs, and while it is stopped.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxHistory;
use OutboxLife;
use OutboxReplay;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\njit = off");
$node->safe_psql($db, q{CREATE ROLE reader LOGIN; SELECT outbox.grant_reader('reader')});
$nats->tool('create', uc, "$_.>") foreach qw(a b c d e);
my @as_reader = ('--from-database', $node->connstr($db) . ' user=reader');

sub purge_range
{
	return ok(wait_until(60, sub { purge_all($node, $db) =~ /^removed/ }), 'a range is removed');
}

# Starts a replay that is too slow to end, and waits until it has sent something.
sub start_slowly
{
	my ($prefix, $arguments) = @_;
	my $id = start_replay($node, $db, "$arguments target_stream => '\U$prefix\E', target_prefix => '$prefix', rate => 10");

	ok(wait_until(60, sub { replay_field($node, $db, $id, 'done') > 0 }), 'a replay is under way');
	return $id;
}

sub cancel
{
	my ($id) = @_;

	$node->safe_psql($db, "SELECT outbox.replay_cancel('$id')");
	return ok(wait_for_query($node, $db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'outbox replay'", expected => 0), 'and is cancelled');
}

sub outcome
{
	my ($id) = @_;

	wait_until(120, sub { replay_field($node, $db, $id, 'state') =~ /done|stopped/ });
	return replay_field($node, $db, $id, 'state, last_error');
}

sub resume
{
	my ($id) = @_;

	$node->safe_psql($db, "UPDATE outbox.replay_job SET rate = NULL WHERE batch_id = '$id'; SELECT outbox.replay_resume('$id')");
	return outcome($id);
}

# --------------------------------------------------------------- while it runs

publish_events($node, $db, 'first', 1000);
my $id = start_replay($node, $db, "target_stream => 'A', target_prefix => 'a', rate => 200");
ok(wait_until(60, sub { $nats->info('A')->{messages} > 0 }), 'a replay is under way');
$node->safe_psql($db, 'SELECT outbox.pause()');
purge_range();
$node->safe_psql($db, 'SELECT outbox.resume()');
like(outcome($id), qr/^stopped\|.*removed events between positions \d+ and 1000/, 'it stops, and says what is missing');
like(resume($id), qr/^stopped\|.*removed events/, 'a resume does not make it done');

# ------------------------------------------------------------- before it began

my $since = $node->safe_psql($db, 'SELECT clock_timestamp()');
$node->safe_psql($db, q{SELECT outbox.pause('later'); SELECT outbox.enqueue('later', 'a', 'waits', '1')});
publish_events($node, $db, 'second', 300);
my $to_b = "target_stream => 'B', target_prefix => 'b'";
like(dry_run($node, $db, "from_position => 900, $to_b"), qr/ERROR: .*between positions 900 and 1000/, 'a replay of removed positions is refused');
like(dry_run($node, $db, "from_time => '2000-01-01', $to_b"), qr/ERROR: .*between positions 1 and 1000/, 'and one of their time');
like(dry_run($node, $db, 'from_position => 900'), qr/WARNING: .*between positions 900 and 1000.*^300$/ms, 'a dry run warns');
like(dry_run($node, $db, ''), qr/NOTICE: .*between positions 1 and 1000.*^300$/ms, 'without a start, what the log has is meant');
is(dry_run($node, $db, "from_time => '$since'"), 300, 'a later time is complete');
like(replay_command(@as_reader, '--behind', 900), qr/^2: .*between positions 901 and 1000/, 'the command does not go on among removed events');
like(replay_command(@as_reader, '--from', '2000-01-01'), qr/^2: .*between positions 1 and 1000/, 'or take their time');
like(replay_command(@as_reader), qr/^0: .*^all +300 /ms, 'it takes what the log has');
$node->safe_psql($db, 'REVOKE EXECUTE ON FUNCTION outbox.removed_between FROM reader');
like(replay_command(@as_reader, '--behind', 900), qr/^2: .*outbox.grant_reader/, 'a role that cannot tell is refused');
$node->safe_psql($db, q{SELECT outbox.grant_reader('reader')});

# ---------------------------------------------------------- while it is stopped

my $of_log = start_slowly('b', '');
cancel($of_log);
my $of_query = start_slowly('c', q{query => 'SELECT * FROM outbox.events WHERE event_type = ''second''',});
cancel($of_query);
purge_range();
like(resume($of_log), qr/^stopped\|.*removed events between positions \d+ and 1301/, 'a resumed replay misses what was removed meanwhile');
like(resume($of_query), qr/^stopped\|.*only \d+ of the 300 events/, 'one of a query, too');

# ------------------------------------------------ rows of a query without a position

foreach my $position (qw(NULL 0))
{
	my $query = "SELECT p::bigint AS position, gen_random_uuid() AS event_id, 'a' AS aggregate_type, '1' AS aggregate_id, 'e' AS event_type,"
	  . " '' AS payload, now() AS created_at FROM (VALUES ($position), (1)) v(p)";

	like(outcome(start_replay($node, $db, "query => \$\$$query\$\$, target_stream => 'C', target_prefix => 'c'")),
		qr/^stopped\|.*position.* is (?:null|0)/, "a row at position $position is not passed over");
}

# ------------------------------------------------- an event that was carried over

$node->safe_psql($db, q{SELECT outbox.resume('later')});
ok(wait_published($node, $db), 'an event that was carried over is published');
is(dry_run($node, $db, 'from_position => 1001, to_position => 1001'), 1, 'it is not missed');
publish_events($node, $db, 'third', 2500);
is(outcome(start_replay($node, $db, "target_stream => 'D', target_prefix => 'd'")), 'done|', 'earlier removals do not stop a replay');
is($nats->info('D')->{messages}, 2501, 'which has all that the log has');

# ------------------------------------------------------- while the command runs

my ($out, $err) = ('', '');
my $command = IPC::Run::start([ 'outbox-replay', @as_reader, '--to-nats', $nats->url, qw(--stream E --subject-prefix e --rate 300) ],
	'<', \'', '>', \$out, '2>', \$err);
ok(wait_until(60, sub { $nats->info('E')->{messages} > 0 }), 'the command is under way');
$command->signal('STOP');
purge_range();
$command->signal('CONT');
$command->finish;
like(($? >> 8) . ": $err", qr/^2: .*between positions \d+ and \d+/, 'it fails, and says what is missing');

# ------------------------------------------------- retention waits for a replay

sub purge_says
{
	my ($expected) = @_;
	my $purge = q{SELECT action, reason FROM outbox.purge(older_than => '1 day')};

	return wait_until(20, sub { $node->safe_psql($db, $purge) =~ $expected });
}

my %releases = (
	'it has ended' => sub { cancel($id); is(resume($id), 'done|', 'it finds all events') },
	'it is older than the retention' =>
	  sub { $node->safe_psql($db, q{UPDATE outbox.replay_job SET requested_at = now() - interval '25 h'}) });
foreach my $case (sort keys %releases)
{
	publish_events($node, $db, 'old', 3000);
	$node->safe_psql($db, q{UPDATE outbox.ledger SET settled_at = now() - interval '2 days'});
	$id = start_slowly('d', '');
	ok(purge_says(qr/^kept\|replay $id /), 'an expired range stays for it');
	$releases{$case}->();
	ok(purge_says(qr/^removed/), "until $case");
}

check_no_crash($node);
done_testing();
