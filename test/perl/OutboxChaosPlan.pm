# OutboxChaosPlan.pm
#
# What a chaos run does, drawn from its seed alone: the shape of the run (how
# many relays, which policy, one broker or a cluster ...), its deployment, a list
# of faults, each with a start and an end, and the scenes that interrupt them.
# Pure: it starts nothing and asks nobody.
#
# Faults are drawn in lanes, one after the other within a lane, and lanes know
# nothing of each other. So the faults of a short run are the first ones of a
# longer run with the same seed.

use strict;
use warnings;

package OutboxChaosPlan;

use Digest::SHA qw(sha256);
use Exporter 'import';

our @EXPORT = qw(random_source shape_of deployment_of plan_of scenes_of has_bridge bridge_plan_of);

# A source of numbers in [0, 1) that is the same everywhere for the same name.
sub random_source
{
	my (@name) = @_;
	my $name = join(':', @name);
	my $count = 0;
	my @ready;

	return sub {
		@ready = unpack('N8', sha256($name . ':' . $count++)) unless @ready;
		return shift(@ready) / 2**32;
	};
}

sub pick
{
	my ($random, @list) = @_;

	return $list[ int($random->() * @list) ];
}

# The settings of a run that stay as they are, but for the faults that change some for a while.
sub shape_of
{
	my ($seed) = @_;
	my $random = random_source($seed, 'shape');

	return {
		brokers => pick($random, 1, 3),
		policy => pick($random, qw(skip block park)),
		workers => pick($random, 1, 2, 3),
		lease => pick($random, 1, 2, 4),
		aggregates => pick($random, 20, 100, 400),
		# a short one lets second copies into the stream, where else only order among first copies shows
		dup_window_ms => pick($random, 200, 120_000),
		ring => pick($random, 4, 1024),
		in_flight => pick($random, 4, 64, 1024),
		relay_memory => pick($random, '1MB', '16MB'),
		# how long an asynchronous commit may be lost, unless a synchronous one comes, and how many are asynchronous
		wal_writer_delay => pick($random, '200ms', '10s'),
		poison => pick($random, 0.005, 0.03),
		async => pick($random, 0.3, 0.99),
		subscription_policy => pick($random, qw(skip block park)),
	};
}

# How NATS and the database are set up, and the scene that ends a run of a minute or more.
# The number in the source's name gives the seeds of t/chaos/seeds.pl the deployments that they are there for.
sub deployment_of
{
	my ($seed) = @_;
	my $random = random_source($seed, 'deployment', 4675);
	my $replicas = pick($random, 1, 3, 3, 3);

	return {
		server => pick($random, qw(2.9 2.10 newest)),
		replicas => shape_of($seed)->{brokers} == 1 ? 1 : $replicas,
		limits => pick($random, qw(none streams server)),
		# of the route that the run begins with; 0: there never is a route
		partitions => pick($random, 0, 1, 2, 3),
		envelope => pick($random, qw(binary structured bare)),
		retention => pick($random, 0, 20),
		standby => pick($random, 0, 1),
		clock_steps => pick($random, 0, 1),
		last_scene => pick($random, qw(rest rest wipe_stores delete_stream)),
	};
}

# One seed in six deploys a source and a sidecar, and nothing of the above.
# The number in the source's name spares the seeds of t/chaos/seeds.pl and chaos.list.
sub has_bridge
{
	my ($seed) = @_;

	return random_source($seed, 'bridge', 4)->() < 1 / 6;
}

# Lanes: mean seconds between two faults, and the faults, each with its weight
# and the shortest and longest duration (drawn so that short ones are frequent).
# Names are those of methods of OutboxChaos.
my %lanes = (
	relay => [
		3,
		[ 6, 'freeze_relay', 0.2, 9 ],
		[ 3, 'terminate_relay', 0, 0 ],
		[ 1, 'kill_relay', 0, 0 ],
		[ 1, 'freeze_launcher', 0.5, 6 ],
		[ 1, 'terminate_launcher', 0, 0 ],
		[ 1, 'cancel_relay', 0, 0 ],
	],
	client => [
		2,
		[ 3, 'terminate_client', 0, 0 ],
		[ 2, 'cancel_client', 0, 0 ],
		[ 3, 'freeze_client', 0.2, 4 ],
		[ 1, 'hold_snapshot', 1, 10 ],
		[ 1, 'checkpoint', 0, 0 ],
	],
	server => [
		12,
		[ 3, 'kill_client', 0, 0 ],
		[ 3, 'stop_immediately', 0.1, 3 ],
		[ 1, 'kill_postmaster', 0.1, 3 ],
		[ 2, 'stop_fast', 0.1, 2 ],
	],
	broker => [
		6,
		[ 4, 'kill_broker', 0.1, 5 ],
		[ 2, 'stop_broker', 0.1, 5 ],
		[ 4, 'freeze_broker', 0.2, 6 ],
		[ 1, 'freeze_all_brokers', 0.2, 6 ],
		[ 1, 'kill_all_brokers', 0.1, 3 ],
	],
	network => [
		5,
		[ 2, 'network_swallow', 0.2, 6 ],
		[ 2, 'network_stall', 0.2, 6 ],
		[ 2, 'network_cut', 0, 4 ],
		[ 2, 'network_delay', 0.5, 8 ],
	],
	stream => [ 5, [ 1, 'stream_full', 0.5, 6 ], [ 2, 'stream_small_messages', 1, 6 ], ],
	settings => [
		6,
		[ 3, 'set_workers', 1, 8 ],
		[ 1, 'set_max_in_flight', 1, 8 ],
		[ 1, 'set_ack_timeout', 1, 8 ],
		[ 1, 'set_lease', 1, 8 ],
		[ 2, 'rotate_password', 0.1, 3 ],
	],
	operator => [
		3,
		[ 1, 'pause_all', 0.2, 3 ],
		[ 1, 'pause_type', 0.5, 5 ],
		[ 1, 'pause_subject', 0.5, 5 ],
		[ 3, 'redrive_all', 0, 0 ],
		[ 2, 'redrive_one', 0, 0 ],
		[ 1, 'discard_dead', 0, 0 ],
		[ 1, 'discard_pending', 0, 0 ],
	],
	routes => [ 8, [ 3, 'change_route', 0, 0 ], [ 1, 'share_stream', 1, 8 ], ],
	consumer => [ 8, [ 2, 'terminate_consumer', 0, 0 ], [ 2, 'freeze_consumer', 0.2, 4 ], [ 1, 'pause_subscription', 0.5, 4 ], ],
	handler => [ 5, [ 1, 'poison_handler', 1, 6 ], ],
	upkeep => [ 8, [ 2, 'purge', 0, 0 ], [ 2, 'query_standby', 0, 0 ], ],
	dumps => [ 30, [ 1, 'take_dump', 0, 0 ], ],
	clock => [ 30, [ 1, 'step_clock', 1, 10 ], ],
);

# The same for a deployment with a bridge, with the methods of OutboxChaosBridge.
my %bridge_lanes = (
	source => [ 6, [ 3, 'kill_source', 0.1, 2 ], [ 1, 'kill_writer', 0, 0 ], [ 1, 'kill_reader', 0, 0 ], [ 1, 'stop_source', 0.1, 2 ], ],
	sidecar => [ 6, [ 3, 'kill_sidecar', 0.1, 2 ], [ 1, 'kill_bridge', 0, 0 ], [ 1, 'terminate_bridge', 0, 0 ], [ 1, 'stop_sidecar', 0.1, 2 ], ],
	network => [ 4, [ 3, 'network_cut', 0, 1 ], [ 1, 'network_swallow', 0.2, 3 ], [ 1, 'network_stall', 0.2, 3 ], [ 1, 'network_delay', 0.5, 4 ], ],
);

sub choose
{
	my ($random, @faults) = @_;
	my $sum = 0;

	$sum += $_->[0] foreach @faults;
	$sum *= $random->();
	foreach my $fault (@faults)
	{
		$sum -= $fault->[0];
		return $fault if $sum < 0;
	}
	return $faults[-1];
}

sub plan_lane
{
	my ($seed, $seconds, $lane, $gap, @faults) = @_;
	my $random = random_source($seed, $lane);
	my $at = 0.5;
	my @plan;

	while (1)
	{
		my (undef, $name, $shortest, $longest) = @{ choose($random, @faults) };
		my @numbers = map { $random->() } 1 .. 3;
		my $duration = $shortest + ($longest - $shortest) * $random->()**2;

		$at += $gap * -log(1 - $random->());
		return @plan if $at >= $seconds;
		push @plan, { lane => $lane, name => $name, at => $at, until => $at + $duration, numbers => \@numbers };
		$at += $duration;
	}
}

# The faults of all lanes that start within so many seconds, by their start.
sub plan_of
{
	my ($seed, $seconds) = @_;
	my @plan = map { plan_lane($seed, $seconds, $_, @{ $lanes{$_} }) } sort keys %lanes;

	return sort { $a->{at} <=> $b->{at} } @plan;
}

sub bridge_plan_of
{
	my ($seed, $seconds) = @_;
	my @plan = map { plan_lane($seed, $seconds, $_, @{ $bridge_lanes{$_} }) } sort keys %bridge_lanes;

	return sort { $a->{at} <=> $b->{at} } @plan;
}

# About once a minute, from the 30th second on; or the chosen ones, as soon as possible.
# Names are those of methods of OutboxChaosScenes and OutboxChaosDisasters.
sub scenes_of
{
	my ($seed, $seconds, @chosen) = @_;
	my $deployment = deployment_of($seed);
	my $random = random_source($seed, 'scenes');
	my @names = (('outage') x 5, qw(wipe_stores delete_stream), ('promote_standby') x (3 * $deployment->{standby}));
	# Disasters take the place of some scenes. The number in the source's name spares those that chaos.list needs.
	my $fate = random_source($seed, 'disasters', 192);
	my @disasters = (qw(promote_after_crash restore_dump), ('stop_majority') x ($deployment->{replicas} == 3 ? 2 : 0));
	my @scenes;

	return map { { name => $_, at => 5, numbers => [ map { $random->() } 1 .. 3 ] } } @chosen if @chosen;
	for (my $at = 30 + 10 * $random->(); $at < $seconds; $at += 45 + 25 * $random->())
	{
		push @scenes, { name => pick($random, @names), at => $at, numbers => [ map { $random->() } 1 .. 3 ] };
		$scenes[-1]{name} = pick($fate, @disasters) if $fate->() < 0.4;
	}
	return @scenes;
}

1;
