# An event that the server can never store becomes a dead letter, however the
# server says so, and the other events are published.

use strict;
use warnings;

use OutboxLife;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $accounts = q{accounts { A { jetstream: { max_file: 300000, max_mem: 0 }, users: [ { user: u, password: p, permissions: { publish: { deny: "_INBOX.>" } } } ] } }};
my $nats = OutboxNats->start(config => "max_control_line: 1024\n$accounts");
@$nats{qw(user password)} = qw(u p);
my $node = new_cluster('main', nats => $nats, extra => $QUICK_RETRIES);

sub states
{
	my ($type, $expected) = @_;

	return wait_for_query($node, $db, "SELECT count(*) FILTER (WHERE publish_state = 'published'), count(*) FILTER (WHERE publish_state = 'failed')
		FROM outbox.events WHERE aggregate_type = '$type'", expected => $expected);
}

sub error { return $node->safe_psql($db, "SELECT last_error FROM outbox.events WHERE aggregate_type = '$_[0]' AND publish_state = 'failed' ORDER BY position LIMIT 1") }

# --- max_control_line: the server closes the connection
ok(wait_stream($node, 'OUTBOX', 'active'), 'a relay');
$node->safe_psql($db, q{SELECT count(outbox.enqueue('line', CASE i WHEN 50 THEN repeat('/', 400) ELSE i::text END, 'e', '{}')) FROM generate_series(0, 100) i});
ok(states('line', '100|1'), 'a subject over max_control_line: one dead letter, 100 published');
like(error('line'), qr/a subject of 1214 bytes .* over the server's max_control_line of 1024/, '... with the limit');

# The line has the subject, a reply subject of 42 bytes, three spaces, and two sizes of three digits.
$node->safe_psql($db, q{SELECT count(outbox.enqueue('edge', i::text, 'e', '{}', subject => rpad('outbox.', i, 'x'))) FROM generate_series(971, 976) i});
ok(states('edge', '3|3'), 'exactly the subjects that are too long are refused');
is(stored($nats, 'OUTBOX'), 103, '... and the stream has the others once');

delete $nats->{user};
$nats->write_config(config => $accounts);
$nats->restart;
$nats->{user} = 'u';
$node->safe_psql($db, q{SELECT outbox.redrive()});
ok(states('line', '101|0'), 'with a higher limit the dead letter is published');

# --- JetStream says "full" although the event would not fit into empty storage
sub large
{
	my ($type, $size) = @_;

	$node->safe_psql($db, "SELECT outbox.enqueue_text('$type', '1', 'e', repeat('x', $size)); SELECT outbox.enqueue_text('$type', '1', 'e', 'next')");
	states($type, '0|1') or return 0;
	$node->safe_psql($db, "SELECT outbox.discard('too large', aggregate_type => '$type')");
	return states($type, '1|1');
}

ok(large('account', 400_000), 'an event over the limit of the account is a dead letter, and after its discard the next one is published');
like(error('account'), qr/can never be stored: the account's limit is 300000 \(JetStream error 10002: /, '... with the limit');

use_stream($node, 'SMALL', q{outbox.stream_config = '{"max_bytes": 50000, "discard": "new"}'});
ok(wait_stream($node, 'SMALL', 'active'), 'a small stream');
ok(large('stream', 60_000), 'an event over max_bytes of the stream is a dead letter, and after its discard the next one is published');
like(error('stream'), qr/can never be stored: the stream's max_bytes is 50000 \(JetStream error 10077: /, '... with the limit');

$node->safe_psql($db, q{SELECT count(outbox.enqueue_text('full', '1', 'e', repeat('x', 30000))) FROM generate_series(1, 2)});
ok(wait_for_query($node, $db, q{SELECT count(*) = 1 FROM outbox.events WHERE aggregate_type = 'full' AND last_error ~ '^JetStream error 10077'}), 'a full stream refuses an event that would fit');
ask($nats, 'STREAM.PURGE.SMALL');
ok(states('full', '2|0'), '... which waits for room');

check_no_crash($node);
done_testing();
