# One sidecar works at a time, and another one goes on where it has stopped.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
add_source($node);
create_health_waits($node, 'postgres');
$node->safe_psql('postgres', 'CREATE DATABASE second');
$node->safe_psql('second', 'CREATE EXTENSION outbox');

sub highest { return $node->safe_psql($_[0], 'SELECT max(position) FROM outbox.log') }

# Only the source sees that the first sidecar falls silent.
sub hand_over
{
	my ($from, $to) = @_;

	$node->safe_psql($from, q{SELECT outbox.bridge('host=/nonexistent', keep) FROM outbox.bridge_status});
	wait_bridge($node, $from, q{last_error ~ 'nonexistent'}) or die 'it still reads';
	end_lease($node);
	return wait_bridge($node, $to, q{state = 'active'}) || die 'no takeover';
}

put($node, 1, $_) foreach qw(a b);
bridge_to($node, 'postgres', $node);
ok(wait_published($node, 'postgres', 2), 'the first sidecar publishes');
bridge_to($node, 'second', $node, '0');
ok(wait_bridge($node, 'second', q{state = 'waiting'}), 'the second one waits');
$node->safe_psql('postgres', 'SELECT outbox.pause()');
put($node, 1, 'c');
ok(wait_logged($node, 'postgres', 'a b c'), 'the first one has a backlog');
is(logged($node, 'second'), '', 'the second one has read nothing');
ok(wait_source($node, 'a b c'), 'and trimmed nothing');

hand_over('postgres', 'second');
put($node, 1, 'd');
ok(wait_published($node, 'second', 4), 'the second sidecar takes over, with the backlog of the first');
cmp_ok($node->safe_psql('second', 'SELECT min(position) FROM outbox.log'), '>', highest('postgres'), 'above all positions of the first');
is($node->safe_psql('second', 'SELECT num_nonnulls(rewound_at, trimmed_at) FROM outbox.bridge_status'), 0, 'without an alarm');
ok(wait_source($node, ''), 'it trims');

bridge_to($node, 'postgres', $node);
reason('critical', 'source_unreachable', 'another sidecar .* second');
$node->safe_psql('postgres', 'SELECT outbox.resume()');
hand_over('second', 'postgres');
reason('critical', 'source_trimmed', 'had removed');
put($node, 1, 'e');
ok(wait_logged($node, 'postgres', 'a b c e'), 'the first sidecar comes back');
ok(wait_published($node, 'postgres', 4), 'and publishes');
is(join(' ', map { attribute($_, 'type') } $nats->dump('OUTBOX')), 'a b c d e', 'the stream has each event once');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'with a rising ce-sequence');
$node->safe_psql('postgres', 'SELECT outbox.forget_bridge_alarm()');
healthy('after the takeovers');

$node->restart;
put($node, 1, 'f');
ok(wait_logged($node, 'postgres', 'a b c e f'), 'a restarted sidecar goes on');

# A dump has the cursor, and the copy is another sidecar.
my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
$node->safe_psql('postgres', 'DROP DATABASE second');
$node->safe_psql('postgres', 'CREATE DATABASE copy');
$node->command_ok([ 'pg_dump', '-f', $dump, 'postgres' ], 'dump');
put($node, 1, 'g');
ok(wait_logged($node, 'postgres', 'a b c e f g'), 'the original goes on');
$node->safe_psql('copy', "\\i $dump");
$node->safe_psql('copy', 'SELECT outbox.arm()');
ok(wait_bridge($node, 'copy', q{state = 'waiting'}), 'a copy that is armed waits');
hand_over('postgres', 'copy');
ok(wait_logged($node, 'copy', 'a b c e f g'), 'and then reads what the dump lacks');
cmp_ok(highest('copy'), '>', highest('postgres'), 'above the positions of the original');

check_no_crash($node);
done_testing();
