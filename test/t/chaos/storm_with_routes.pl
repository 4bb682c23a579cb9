# The storm's writers publish through routes and partitions to a cluster of three
# nats-servers. Leaders of streams are killed while the routes change. In the end,
# the writers' journal is compared with all streams.
#
# STORM_KILLS asks for more rounds, and STORM_CONF adds lines to postgresql.conf.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxStorm;
use OutboxTest;
use Test::More;

my $db = 'postgres';
# Before nats-server 2.9.21, a replica can skip an acknowledged message after duplicates and a change of the leader.
my @servers = OutboxNats->start_cluster(3, program => $ENV{NEWER_NATS_SERVER});
my %subjects = (OUTBOX => 'outbox.>', BILLING => 'billing.>', map { ("ORDERS_$_" => "orders.$_.>") } 0 .. 2);
my @streams = sort keys %subjects;

foreach my $stream (@streams)
{
	wait_until(60, sub { ($servers[0]->try_tool('create', $stream, $subjects{$stream}, '--replicas', 3, '--dup-window', 86_400_000))[0] == 0 })
	  or die "the cluster does not take stream $stream";
}
my $node = new_cluster('main', extra => <<"CONF" . ($ENV{STORM_CONF} // ''));
max_connections = 60
track_commit_timestamp = on
jit = off
log_statement = none
outbox.nats_url = '@{[join(',', map { $_->url } @servers)]}'
outbox.stream_create = off
outbox.ack_timeout = 1s
outbox.connect_timeout = 1s
outbox.retry_base_delay = 50ms
outbox.retry_max_delay = 500ms
CONF
use_node($node, $db);

sub first_of { my (@findings) = @_; return [ splice(@findings, 0, 20) ] }

# Waits until a running server leads the stream, and so many others have all its messages.
sub leader
{
	my ($stream, $others) = @_;
	my @running = grep { defined $_->pid } @servers;
	my $leader;

	wait_until(60, sub {
		my (undef, $name) = $running[0]->try_tool('leader', $stream, $others);
		($leader) = grep { "$_->{name}\n" eq $name } @running;
		return defined $leader;
	}) or die "stream $stream has no leader";
	return $leader;
}

# Waits until new events of each type are published, so that every route is in use before it changes again.
sub publishing_goes_on
{
	my $before = sql('SELECT coalesce(max(position), 0) FROM outbox.log');

	return wait_until(120, sub {
		keep_writing();
		return sql(qq{SELECT count(DISTINCT aggregate_type) = 3 AND count(*) > 100 FROM outbox.events WHERE position > $before AND publish_state = 'published'}) eq 't';
	});
}

# In each round, the leader of a stream is killed just before events are routed away from that stream.
my @rounds = (
	[ 'ORDERS_0', q{outbox.route('order', 'ORDERS', partitions => 3)}, q{outbox.route('user', 'BILLING')} ],
	[ 'BILLING', q{outbox.unroute('invoice'), outbox.unroute('user')}, q{outbox.route('order', 'ORDERS', partitions => 2)} ],
	[ 'OUTBOX', q{outbox.route('invoice', 'BILLING')}, q{pg_terminate_backend(pid) FROM outbox.status()} ]);

sql(q{SELECT outbox.route('invoice', 'BILLING'), outbox.route('order', 'ORDERS', partitions => 2)});
prepare_storm($node, 150, types => [qw(invoice order user)], rate => 20);
ok(publishing_goes_on(), 'all routes are in use');
foreach my $round (1 .. $ENV{STORM_KILLS} // 2)
{
	my ($stream, $without_leader, $afterwards) = @{ $rounds[ ($round - 1) % @rounds ] };

	# A server that is still behind cannot help to elect the next leader.
	leader($_, 2) foreach @streams;
	my $killed = leader($stream, 2);

	$killed->kill9;
	sql("SELECT $without_leader");
	leader($stream, 0);
	$killed->restart;
	ok(publishing_goes_on(), "round $round: publishing goes on after the leader of $stream was killed");
	sql("SELECT $afterwards");
	ok(publishing_goes_on(), "round $round: and after a change with all servers up");
}
stop_writing();
ok(wait_for_query($node, $db, q{SELECT count(*) FROM pg_stat_activity WHERE application_name = 'writer'}, expected => 0), 'the writers are gone');
ok(wait_published($node, $db, undef, timeout => 120), 'everything is published');

# ----------------------------------------------------- the journal and the streams

my %took = map { split(/\|/) } split(/\n/, sql('SELECT j.event_id, coalesce(outbox.stream_of(e.position), \'none\') FROM journal j LEFT JOIN outbox.events e USING (event_id) ORDER BY e.position'));
my (%acknowledged, @strangers, @repeated);

foreach my $stream (@streams)
{
	my (@messages, %seen);
	my $recorded = grep { $_ eq $stream } values %took;

	# A reader may be served by the server that was down, which may still lag behind.
	wait_until(60, sub { my $leader = leader($stream, 2); return eval { @messages = $leader->dump($stream); @messages >= $recorded } })
	  or die "stream $stream has fewer than its $recorded events, or cannot be read";
	push @strangers, map { "$stream: $_->{msg_id}" } grep { !$took{ $_->{msg_id} } } @messages;
	push @repeated, map { "$stream: $_->{msg_id}" } grep { $seen{ $_->{msg_id} }++ } @messages;
	# An event that got no answer before its route changed may also be in the old stream.
	$acknowledged{$stream} = [ grep { ($took{ $_->{msg_id} } // '') eq $stream } @messages ];
	note(sprintf('%s has %d messages, and is recorded for %d of them', $stream, scalar(@messages), scalar(@{ $acknowledged{$stream} })));
	is_deeply(first_of(check_order(undef, undef, $acknowledged{$stream})), [], "$stream is in order of positions");
}
my %stored = map { $_->{msg_id} => 1 } map { @$_ } values %acknowledged;
is_deeply(first_of(map { "$took{$_}: $_" } grep { !$stored{$_} } keys %took), [], 'every committed event is in the stream that is recorded for it');
is_deeply(first_of(@strangers), [], 'no stream has anything else');
is_deeply(first_of(@repeated), [], 'no stream has an event twice');
is_deeply(first_of(against_commit_order(values %acknowledged)), [], 'each stream is in order of commits');

my ($switches, $overtaken) = split(/\|/, sql(q{
	SELECT count(*), count(*) FILTER (WHERE published_at < earlier) FROM (
		SELECT published_at, lag(published_at) OVER w AS earlier, stream <> lag(stream) OVER w AS switches
		FROM outbox.events, outbox.stream_of(position) stream WINDOW w AS (PARTITION BY aggregate_id ORDER BY position)) e
	WHERE switches}));
cmp_ok($switches, '>', 0, "aggregates have changed their streams $switches times");
is($overtaken, 0, 'the new stream never got a successor first');
untouched_attempts($node, $db, 'in the end');

check_no_crash($node);
done_testing();
