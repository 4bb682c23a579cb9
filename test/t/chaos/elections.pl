# On real clusters, a replay outlasts the restart of the stream's leader, and a
# subscription does not believe a replica that is behind and has no leader.

use strict;
use warnings;

use JSON::PP;
use List::Util qw(tail);
use OutboxLife;
use OutboxReplay;
use OutboxStreams;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $db = 'postgres';
my @cases = map { { name => lc($_), program => $ENV{$_} } } grep { $ENV{$_} } qw(NATS_SERVER_2_10 NEWER_NATS_SERVER);

plan skip_all => 'it needs NATS_SERVER_2_10 or NEWER_NATS_SERVER' unless @cases;

sub urls { my @servers = @_; return join(',', map { $_->url } @servers) }

# The clusters take each step together, because most of the time goes to waiting for elections.
sub step
{
	my ($action) = @_;

	$action->($_, $_->{node}, @{ $_->{servers} }) foreach @cases;
	return;
}

# What a server knows of its cluster and its streams, and the end of its log.
sub state_of
{
	my ($server) = @_;
	my $state = eval { JSON::PP->new->canonical->encode($server->monitor('jsz?streams=true')) } // $@;

	return map { "$server->{name}: $_" } split(/\n/, $state), tail(30, split(/\n/, $server->log_content));
}

# The restart could hide a fault, so it leaves a notice, which the runner shows even if the file passes.
sub restart_lagging_replica
{
	my ($case) = @_;

	diag("notice: $case->{name}: the replicas do not catch up, so $case->{restarted}{name} is restarted");
	diag("notice: $_") foreach map { state_of($_) } @{ $case->{servers} };
	$case->{restarted}->restart;
	return;
}

foreach my $case (@cases)
{
	$case->{servers} = [ OutboxNats->start_cluster(3, program => $case->{program}, monitor => 1) ];
	my $urls = urls(@{ $case->{servers} }[ 1, 2 ]);

	$case->{node} = new_cluster($case->{name}, extra => "${QUICK_RETRIES}outbox.nats_url = '$urls'\noutbox.stream_config = '{\"num_replicas\": 3}'");
	burst($case->{node}, $db, 'old', 100);
}

step(sub {
	my ($case, $node, @servers) = @_;

	wait_published($node, $db, 100) or die 'the events were not published';
	$node->safe_psql($db, q{CREATE TABLE effects (subject text);
		CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m.subject)'});
	OutboxNats->await_leader(@servers);
	chomp(my $leader = $servers[0]->tool('leader', 'OUTBOX'));
	$case->{replay} = start_replay($node, $db, q{target_stream => 'OUTBOX', rate => 50});
	wait_for_query($node, $db, 'SELECT done > 0 FROM outbox.replays') or die 'the replay does not begin';
	($case->{restarted}) = grep { $_->{name} eq $leader } @servers;
	$case->{restarted}->restart;
});

step(sub {
	my ($case, $node) = @_;

	ok(wait_for_query($node, $db, q{SELECT state IN ('done', 'stopped') FROM outbox.replays}), "$case->{name}: the leader restarts during a replay");
	is($node->safe_psql($db, q{SELECT concat_ws(' ', state, done, CASE state WHEN 'stopped' THEN last_error END) FROM outbox.replays}), 'done 100', '... which goes on to its end');
	$node->safe_psql($db, q{SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle', from_now => true)});
});

step(sub {
	my ($case, $node, $first) = @_;
	my ($port, $nowhere) = map { PostgreSQL::Test::Cluster::get_free_port() } 1 .. 2;
	my $caught_up = sub { ($first->try_tool('leader', 'OUTBOX', 2))[0] == 0 };

	wait_for_query($node, $db, q{SELECT state = 'active' AND position IS NOT NULL FROM outbox.subscriptions}) or die 'the subscription does not begin';
	# After a restart, a replica of nats-server 2.10 can stay behind. The next steps need all three.
	restart_lagging_replica($case) if never_within(30, $caught_up);
	wait_until(60, $caught_up) or die 'the replicas do not catch up';
	like(join("\n", state_of($first)), qr/"name":"OUTBOX".*\[(?:INF|WRN)\]/s,
		"$case->{name}: a notice would have the stream's state and the log");
	# One replica comes back cut off from the others, and misses what follows.
	$first->write_config(config => "cluster { name: test, listen: 127.0.0.1:$port, routes: [ nats-route://127.0.0.1:$nowhere ] }");
	$first->restart;
	burst($node, $db, 'new', 50);
});

step(sub {
	my ($case, $node, $first) = @_;

	ok(wait_for_query($node, $db, q{SELECT count(*) = 50 FROM effects WHERE subject ~ '^outbox.new'}), "$case->{name}: events are handled without one replica");
	$case->{handled} = $node->safe_psql($db, 'SELECT count(*) FROM effects');
	alter_system($node, "outbox.nats_url = '" . $first->url . "'");
});

step(sub {
	my ($case, $node, @servers) = @_;

	# At first that replica is silent. Then 2.10 answers with its old state, and newer servers say that they are unavailable.
	ok(wait_for_query($node, $db, q{SELECT state = 'not connected' AND last_error ~ 'leader|10008' FROM outbox.subscriptions}),
		"$case->{name}: the subscription waits while it reaches only that replica");
	alter_system($node, "outbox.nats_url = '" . urls(@servers) . "'");
	wait_until(60, sub { ($servers[1]->try_tool('publish', 'outbox.last', '1', '-H', 'Nats-Msg-Id=last'))[0] == 0 }) or die 'the stream takes nothing';
});

step(sub {
	my ($case, $node, @servers) = @_;

	ok(wait_for_query($node, $db, q{SELECT count(*) = 1 FROM effects WHERE subject = 'outbox.last'}), "$case->{name}: it goes on with the others");
	is($node->safe_psql($db, 'SELECT count(*) FROM effects'), $case->{handled} + 1, '... where it was');
	is($node->safe_psql($db, 'SELECT coalesce(doubts, 0), coalesce(missed, 0), (SELECT count(*) FROM outbox.stream_losses) FROM outbox.subscriptions'),
		'0|0|0', '... and nothing is reported as lost');
	check_no_crash($node);
	$node->stop;
	$_->kill9 foreach @servers;
});

done_testing();
