# A restored database goes on with a stream that is at max_consumers. It must put its new name into the consumer,
# and a cluster of nats-server 2.9 counts that update as one more consumer.

use strict;
use warnings;

use OutboxRivals;
use OutboxSql;
use OutboxStreams qw(ask);
use OutboxSubscribe qw(prepare_publishing publish);
use OutboxTest;
use Test::More;

my @cluster = OutboxNats->start_cluster(3);
my $nats = $cluster[0];
my $node = new_cluster('main', nats => $nats,
	extra => "outbox.workers = 0\noutbox.retry_max_delay = 300ms\nmax_worker_processes = 16");
my $dump = $node->basedir . '/app.dump';
my @streams = qw(limits workqueue interest);

sub has_handled
{
	my ($stream, $sequences) = @_;
	my $query = "SELECT array_agg(sequence ORDER BY sequence) FROM effects WHERE stream = '$stream'";

	return wait_for_query($node, 'restored', $query, expected => $sequences, timeout => 30)
	  || diag(sql_in('restored', 'SELECT s FROM outbox.subscriptions s')) && 0;
}

prepare_publishing($node, $nats);
create_rival($node, 'app');
foreach my $stream (@streams)
{
	my $answer = ask($nats, "STREAM.CREATE.$stream",
		{ name => $stream, subjects => [$stream], retention => $stream, num_replicas => 3, max_consumers => 1 });

	die $answer->{error}{description} if $answer->{error};
	sql_in('app', "SELECT outbox.subscribe('$stream', 'd', 'public.handle', ack_wait => '2 s')");
}
wait_for_query($node, 'app', q{SELECT bool_and(state = 'active') FROM outbox.subscriptions}) or die 'not active';
foreach my $stream (@streams)
{
	publish($stream);
	wait_until(30, sub { consumer_state($nats, $stream)->{ack_floor}{stream_seq} }) or die 'no acknowledgement';
}

$node->command_ok([ 'pg_dump', '-Fc', '-f', $dump, $node->connstr('app') ], 'a dump is made');
sql('DROP DATABASE app WITH (FORCE); CREATE DATABASE restored');
foreach my $stream (@streams)
{
	wait_until(30, sub { ask($nats, "CONSUMER.INFO.$stream.d")->{num_waiting} == 0 }) or die 'a request stays';
	publish($stream);
}
$node->command_ok([ 'pg_restore', '-d', $node->connstr('restored'), $dump ], 'and restored');
sql_in('restored', 'SELECT outbox.arm()');

foreach my $stream (qw(limits workqueue))
{
	ok(has_handled($stream, '{1,2}'), "$stream: the restored database handles the message that has waited");
	publish($stream);
	ok(has_handled($stream, '{1,2,3}'), "$stream: and the next one");
}
is(sql_in('restored', 'SELECT sum(missed + doubts + duplicates) FROM outbox.subscriptions'), 0,
	'nothing is missed or repeated');

# Without its consumer, an interest stream would drop the message. Newer servers allow the update.
ok(wait_for_query($node, 'restored', q{SELECT position = 2 OR last_error ~ 'maximum consumers'
	FROM outbox.subscriptions WHERE stream = 'interest'}), 'interest: it goes on, or names the limit');
ok($nats->info('interest')->{messages} == 1 || has_handled('interest', '{1,2}'), 'interest: the message is not lost');

check_no_crash($node);
done_testing();
