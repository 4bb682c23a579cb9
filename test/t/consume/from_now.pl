# A subscription with from_now gets each message that was stored after the call, and no earlier one. That holds
# beside deleted messages, and whatever the clocks of PostgreSQL and of the NATS servers show.
use strict;
use warnings;

use OutboxClock;
use OutboxProxy;
use OutboxStreams qw(ask make_stream);
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $node = do {
	local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
	new_cluster('main', extra => 'outbox.workers = 0');
};

sub erase { my ($nats, @all) = @_; $nats->api('STREAM.MSG.DELETE.S', qq({"seq": $_})) foreach @all; return }

# The stream gets ten messages before the call, and so many before the subscription's first connection.
sub subscribe_between
{
	my ($later) = @_;

	publish(('s.earlier') x 10);
	# "Now" errs to the early side by the time that NATS takes to answer.
	sql('SELECT pg_sleep(1)');
	sql(q{BEGIN; SELECT outbox.subscribe('S', 'd', 'public.handle', from_now => true);
		SELECT outbox.pause_subscription('S', 'd'); COMMIT});
	return publish(('s.later') x $later);
}

sub gets
{
	my ($name, @sequences) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	sql(q{SELECT outbox.resume_subscription('S', 'd')});
	wait_for_query($node, 'postgres', "SELECT position = $sequences[-1] FROM outbox.subscriptions", timeout => 180);
	return is(sql(q{SELECT string_agg(sequence::text, ' ' ORDER BY n) FROM effects}), "@sequences", $name);
}

sub test_single_server
{
	my ($nats, $version) = @_;

	use_server($nats);
	foreach my $case ([ 'file', 12 ], [ 'file', 90 ], [ 'memory', 5, 11, 60 ], [ 'memory', 2 .. 9, 50 .. 99 ])
	{
		my ($storage, @erased) = @$case;
		my %is_erased = map { $_ => 1 } @erased;

		make_stream($nats, 'S', subjects => ['s.>'], storage => $storage);
		subscribe_between(90);
		erase($nats, @erased);
		gets("$version, $storage: all later messages, beside erased ones up to $erased[-1]",
			grep { !$is_erased{$_} } 11 .. 100);
		end_case();
	}
	foreach my $shift (3600, -3600)
	{
		set_clock($shift);
		$node->restart;
		make_stream($nats, 'S', subjects => ['s.>']);
		subscribe_between(3);
		gets("$version: the clock of PostgreSQL is off by $shift s", 11 .. 13);
		end_case();
	}
	return set_clock(0);
}

# nats-server does not ask libc for the time, so a proxy changes its answers. All clocks seem a year ahead, except that
# of one server. The messages have the true time, as if that server had led the stream when they were stored.
sub skew
{
	my ($answer, $true_server) = @_;

	$answer =~ s/("created":")(\d{4})/$1 . ($2 + 1)/ge;
	$answer =~ s/("(?:last_active|ts)":")(\d{4})/$1 . ($2 + 1)/ge if $answer !~ /"leader":"$true_server"/;
	return $answer;
}

sub test_cluster
{
	my ($version, @servers) = @_;
	my $nats = $servers[0];

	make_stream($nats, 'S', subjects => ['s.>'], num_replicas => 3);

	my $leader = ask($nats, 'STREAM.INFO.S')->{cluster}{leader};
	my ($former) = grep { $_ ne $leader } map { $_->{name} } @servers;
	my $proxy = OutboxProxy->start(target => $nats->port, edit => sub { skew($_[0], $former) });

	use_server($nats);
	sql("ALTER SYSTEM SET outbox.nats_url = '" . $proxy->url . "'");
	$node->restart;
	subscribe_between(3);
	gets("$version: the clocks of the present leaders are ahead", 11 .. 13);
	end_case();

	use_server($nats);
	make_stream($nats, 'S', subjects => ['s.>'], num_replicas => 3);
	subscribe_between(1);
	$servers[2]->kill9;
	gets("$version: a server of the cluster has crashed", 11);
	# This cluster may be too busy with elections to delete the stream.
	return sql(q{SELECT outbox.unsubscribe('S', 'd', forget => true); TRUNCATE effects});
}

prepare_handler($node);
foreach my $program (undef, $ENV{NEWER_NATS_SERVER} || ())
{
	my $nats = OutboxNats->start(program => $program);
	my $version = '2.' . $nats->minor_version;

	test_single_server($nats, $version);
	$nats->stop;

	my @servers = OutboxNats->start_cluster(3, program => $program);

	test_cluster($version, @servers);
	$_->kill9 foreach @servers[ 0, 1 ];
}

check_no_crash($node);
done_testing();
