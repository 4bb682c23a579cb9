# A relay that has room reads each commit at once, also while other transactions are enqueueing.
# Only one without room lets commits gather. The test point is in that wait.

use strict;
use warnings;

use OutboxTest;
use Test::More;

needs_test_points();

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "log_statement = none\noutbox.lease_ttl = '10min'");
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

# A paused relay reads four windows ahead.
$node->safe_psql($db, 'SELECT outbox.pause()');
ok(wait_until(60, sub { commit_events(2000); is_waiting() }), 'a relay without room lets commits gather');
release($node, $db, 'no-room');
$node->safe_psql($db, 'SELECT outbox.resume()');
ok(wait_drained($node, $db), 'it publishes them when it is resumed');
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db) ], [], 'the stream has each event once');

done_testing();
