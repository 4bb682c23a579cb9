# A relay that has room reads each commit at once, also while other transactions are enqueueing.
# Only one that has no room, or cannot send, lets commits gather. The test point is in that wait.

use strict;
use warnings;

use OutboxTest;
use Test::More;

needs_test_points();

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "log_statement = none\noutbox.lease_ttl = '10min'\noutbox.max_in_flight = 8192\n"
		. "outbox.relay_memory = '256MB'");
my $db = 'postgres';

# The commits follow each other within far less than a millisecond.
sub commit_events
{
	my ($count) = @_;

	$node->safe_psql($db, qq{
		DO \$\$
		BEGIN
			FOR i IN 1 .. $count LOOP
				PERFORM outbox.enqueue('order', i::text, 'placed', '{}');
				COMMIT;
			END LOOP;
		END \$\$});
	return;
}

sub is_waiting { return $node->safe_psql($db, "SELECT test_waiting('no-room')") }

sub pending { return $node->safe_psql($db, "SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'") }

create_test_points($node, $db);
commit_events(1);
wait_drained($node, $db) or die "the first event is not published\n";
arm($node, $db, 'no-room');

my $other = $node->background_psql($db);

$other->query_safe("BEGIN; SELECT outbox.enqueue('order', 'other', 'placed', '{}')");
commit_events(2000);
wait_until(30, sub { is_waiting() || !pending() });
is(is_waiting(), 0, 'a relay with room does not wait for an open transaction');
is(pending(), 0, 'and has published the other transactions\' events');
$other->query_safe('COMMIT');
$other->quit;

release($node, $db, 'no-room');

# Commits fewer events than the four windows of 8,192 that the relay reads ahead.
sub lets_commits_gather
{
	my $has_waited = 0;

	arm($node, $db, 'no-room');
	foreach (1 .. 60)
	{
		commit_events(500);
		last if $has_waited = is_waiting();
	}
	release($node, $db, 'no-room');
	return $has_waited;
}

sub set_window
{
	my ($events) = @_;

	$node->safe_psql($db, "ALTER SYSTEM SET outbox.max_in_flight = $events; SELECT pg_reload_conf()");
	return;
}

# With routes, a relay that cannot send never runs out of room. So these two must not depend on that.
$node->safe_psql($db, 'SELECT outbox.pause()');
ok(lets_commits_gather(), 'a paused relay lets commits gather, even if it has room');
$node->safe_psql($db, 'SELECT outbox.resume()');
ok(wait_drained($node, $db), 'it publishes them when it is resumed');

$nats->stop;
ok(lets_commits_gather(), 'a relay without a broker lets commits gather, even if it has room');
$nats->restart;
ok(wait_drained($node, $db), 'it publishes them when the broker is back');

set_window(1);
ok(lets_commits_gather(), 'a relay without room lets commits gather');
set_window(8192);
ok(wait_drained($node, $db), 'it catches up');
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db) ], [], 'the stream has each event once');

# The same with a route, where the relay has two destinations.
$node->safe_psql($db, "SELECT outbox.route('order', 'ORDERS')");
commit_events(1);
wait_drained($node, $db) or die "the first routed event is not published\n";

$node->safe_psql($db, 'SELECT outbox.pause()');
ok(lets_commits_gather(), 'a paused relay with a route lets commits gather');
$node->safe_psql($db, 'SELECT outbox.resume()');
ok(wait_drained($node, $db), 'it publishes them along the route when it is resumed');

$nats->stop;
ok(lets_commits_gather(), 'a relay with a route and without a broker lets commits gather');
$nats->restart;
ok(wait_drained($node, $db), 'it publishes them along the route when the broker is back');

my @messages = map { $nats->dump($_) } qw(OUTBOX ORDERS);

is_deeply([ stream_differences($nats, 'ORDERS', $node, $db, messages => \@messages) ],
	[], 'the two streams have each event once');

done_testing();
