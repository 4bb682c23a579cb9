# A stream that has lost its majority holds up no other stream of the cluster,
# is named, and gets all its events when it has a leader again.

use strict;
use warnings;

use OutboxLife;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my %servers = map { $_->{name} => $_ } OutboxNats->start_cluster(3);

# Returns the names of the servers that hold the new stream.
sub place
{
	my ($name, $replicas) = @_;
	my %config = (name => $name, subjects => [ lc($name) . '.>' ], num_replicas => $replicas, duplicate_window => 2e9);
	my @holders;

	wait_until(60, sub {
		ask($servers{n0}, "STREAM.CREATE.$name", \%config);
		my $cluster = ask($servers{n0}, "STREAM.INFO.$name")->{cluster} // {};

		@holders = $cluster->{leader} ? ($cluster->{leader}, map { $_->{name} } @{ $cluster->{replicas} // [] }) : ();
		return $replicas == grep { $servers{$_} } @holders;
	}) or die "the cluster does not take stream $name";
	return @holders;
}

my ($survivor) = place('OUTBOX', 1);
my ($victim) = grep { $_ ne $survivor } place('LEDGER', 2);
my $nats = $servers{$survivor};
my $node = new_cluster('main', nats => $nats, extra => "${QUICK_RETRIES}outbox.ack_timeout = 500ms\noutbox.max_attempts = 1\noutbox.stream_create = off");

sub becomes
{
	my ($query, $expected) = @_;

	return wait_for_query($node, $db, $query, expected => $expected);
}

my $STATES = q{SELECT string_agg(concat_ws(' ', stream, state = 'active', backlog), ', ' ORDER BY stream) FROM outbox.stream_status};

$node->safe_psql($db, q{SELECT outbox.route('entry', 'LEDGER')});
burst($node, $db, 'entry', 10);
ok(wait_published($node, $db, 10), 'the stream takes events');

$servers{$victim}->stop;
burst($node, $db, 'entry', 200);
ok(becomes($STATES, 'LEDGER f 200, OUTBOX t 0'), 'without one of its two servers, its events wait');
burst($node, $db, 'other', 200);
ok(wait_published($node, $db, 210), 'those of the other stream are published');
ok(becomes(q{SELECT detail ~ '^stream LEDGER: ' AND remedy ~ 'leader' AND remedy ~ 'LEDGER' FROM outbox.health() WHERE verdict = 'critical'}, 't'),
	'health() names only this stream, and asks for its leader');
is($node->safe_psql($db, 'SELECT count(*) FROM outbox.delivery WHERE attempts > 0'), 0, 'no attempt is used');

$servers{$victim}->restart;
ok(becomes($STATES, 'LEDGER t 0, OUTBOX t 0'), 'it recovers');
ok(wait_published($node, $db, 410), 'and all is published');

# An event may be sent again after the short duplicate window.
my (@messages, %ids);
ok(wait_until(60, sub { @messages = eval { $nats->dump('LEDGER') }; %ids = map { $_->{msg_id} => 1 } @messages; keys(%ids) == 210 }), 'it has each event');
is_deeply([ check_order($nats, undef, \@messages) ], [], 'in order');

check_no_crash($node);
done_testing();
