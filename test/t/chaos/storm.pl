# Sixteen writers, a thousand aggregates, 20,000 events or more, a fifth of the
# transactions rolled back, while relays are terminated and killed, a client is
# killed, and the broker is killed and frozen. Half of the writers commit
# asynchronously.
#
# Each event is entered into a journal by its own transaction. What commit
# order is, the server's commit timestamps tell, not the extension's positions.
#
# For storms of other shapes: STORM_EVENTS, STORM_AGGREGATES, and STORM_CONF with
# lines for postgresql.conf, such as "outbox.test_feed_size = 4".

use strict;
use warnings;

use OutboxStorm;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

my $target = $ENV{STORM_EVENTS} // 20_000;
my $aggregates = $ENV{STORM_AGGREGATES} // 1000;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF' . ($ENV{STORM_CONF} // ''));
restart_after_crash = on
max_connections = 60
shared_buffers = 64MB
track_commit_timestamp = on
jit = off
log_statement = none
outbox.ack_timeout = 2s
outbox.retry_max_delay = 1s
CONF

prepare_storm($node, $aggregates);

sub relay
{
	my $pid;

	wait_until(20, sub { $pid = relay_pid($node, 'postgres') }) or die 'no relay';
	return $pid;
}

sub broker_killed
{
	$nats->kill9;
	$nats->restart;
	return;
}

# A fault tests little unless the relay has got over the one before it.
sub await_publishing
{
	return wait_until(60, sub {
		keep_writing();
		my $status = own_status($node, 'postgres');

		return ($status->{state} // '') eq 'active' && $status->{in_flight} > 0;
	}) || die 'the relay does not publish';
}

my @actions = (
	[ 'a relay is terminated', sub { psql_if_up($node, 'postgres', 'SELECT pg_terminate_backend(' . relay() . ')') } ],
	[ 'a relay is killed', sub { kill('KILL', relay()) } ],
	[ 'the broker is killed', \&broker_killed ],
	[ 'a client is killed', sub {
		my ($code, $pid) = psql_if_up($node, 'postgres', q{SELECT pid FROM pg_stat_activity WHERE application_name = 'writer' LIMIT 1});
		kill('KILL', $pid) if $pid; } ],
	[ 'a relay is terminated', sub { psql_if_up($node, 'postgres', 'SELECT pg_terminate_backend(' . relay() . ')') } ],
	[ 'a relay is killed', sub { kill('KILL', relay()) } ],
	[ 'the broker is frozen for longer than the ack timeout', sub {
		$nats->freeze;
		within(3, sub { keep_writing(); 0 });
		$nats->thaw; } ],
	[ 'the broker is killed', \&broker_killed ],
);
my $actions = @actions;

for (my $done = 0; @actions || $done < $target;)
{
	keep_writing();
	sleep(0.05);
	$done = written() // $done;
	if (@actions && $done > ($actions - @actions + 1) * $target / ($actions + 1))
	{
		my ($name, $action) = @{ shift @actions };

		await_publishing();
		note("$name after $done events");
		$action->();
	}
}
stop_writing();
is(scalar(@actions), 0, 'everything was done to it');

ok(wait_for_query($node, 'postgres', "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'writer'", expected => '0'),
	'the writers are gone');
my $journal = $node->safe_psql('postgres', 'SELECT count(*) FROM journal');
cmp_ok($journal, '>=', $target, "$journal events are committed");
ok(wait_drained($node, 'postgres', timeout => 60), 'everything is published');

is($node->safe_psql('postgres', q{
	SELECT count(*) FROM journal j
	FULL JOIN (SELECT event_id, aggregate_id FROM outbox.events WHERE publish_state = 'published') e
		ON e.event_id = j.event_id AND e.aggregate_id = j.aggregate
	WHERE j.n IS NULL OR e.event_id IS NULL}),
	0, 'outbox.events and the journal agree, row by row');
my @messages = $nats->dump('OUTBOX');
is_deeply([ splice(@{ [ stream_differences($nats, 'OUTBOX', $node, 'postgres', messages => \@messages) ] }, 0, 20) ],
	[], 'the stream has every committed event once, and nothing else');
is_deeply([ splice(@{ [ check_order($nats, 'OUTBOX', \@messages) ] }, 0, 20) ], [], 'in order of positions');

is_deeply([ splice(@{ [ against_commit_order(\@messages) ] }, 0, 20) ], [], 'in order of commits');
my %seen = map { $_->{headers}{'ce-subject'} => 1 } @messages;
cmp_ok(scalar(keys %seen), '>=', 0.99 * $aggregates, 'nearly all aggregates have events');

# Each writer takes aggregates in one order, unless those of a rolled-back savepoint stay locked.
is(scalar(() = slurp_file($node->logfile) =~ /deadlock detected/g), 0, 'no writer deadlocks');

check_no_crash($node, allow => qr/was terminated by signal 9/);
done_testing();
