# After a restart, nats-server 2.9 takes back the sequences of the last messages that
# no consumer of an interest stream wanted. That is no loss, but a new stream still is.
# Events then wait for its first consumer.

use strict;
use warnings;

use OutboxLoss;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;

plan skip_all => 'it needs nats-server 2.9' if $nats->minor_version != 9;

make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], retention => 'interest');
my $node = new_cluster('main', nats => $nats,
	extra => $QUICK_RETRIES . q{outbox.stream_config = '{"retention": "interest"}'});

watch_database($node, 'postgres');
create_roles();
events(20);
ok(wait_for_query($node, 'postgres', 'SELECT sequence = 20 AND witness_sequence > 0 FROM outbox.stream_mark', timeout => 5), 'nobody wants the events');

events(20);
$nats->restart;
note('after 40 events and a restart, the stream ends at ' . $nats->info('OUTBOX')->{last_seq});
events(1) foreach 1 .. 2;
is(losses(), '', 'a restart takes the sequence back, and raises no alarm');

$node->stop;
$nats->tool('delete', 'OUTBOX');
make_stream($nats, 'OUTBOX', subjects => ['outbox.>'], retention => 'interest');
$node->start;
alarmed('OUTBOX', 'ended at sequence 0', 'a stream that is created again raises it');

sub add_consumer
{
	return $nats->api('CONSUMER.DURABLE.CREATE.OUTBOX.c',
		'{"stream_name": "OUTBOX", "config": {"durable_name": "c", "ack_policy": "explicit"}}');
}

sub add_database
{
	my ($db) = @_;

	sql("CREATE DATABASE $db");
	$node->safe_psql($db, 'CREATE EXTENSION outbox');
	return ok(wait_for_query($node, $db, 'SELECT created_ns > 0 FROM outbox.stream_first_look'), "$db knows the stream");
}

# A second database has published nothing yet, and its relay does not run at the time of the loss.
add_consumer();
add_database('idle');
$node->stop;
$nats->tool('delete', 'OUTBOX');
$node->start;
foreach my $db (qw(postgres idle))
{
	ok(wait_for_query($node, $db, q{SELECT count(*) > 0 FROM outbox.health() WHERE detail ~ 'lost its consumers'},
		timeout => 15), "$db: the relay waits for a consumer");
	$node->safe_psql($db, q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
}
sql(q{SELECT outbox.forget_loss('OUTBOX')});
ok(wait_published($node, 'postgres'), 'an operator can do without one');
add_consumer();
ok(wait_published($node, 'idle'), 'a consumer ends the wait');
is(stored($nats, 'OUTBOX'), 1, 'and has the event that waited');

# A relay that keeps its connection publishes before it sees that the stream is another one.
add_database('unaware');
$nats->tool('delete', 'OUTBOX');
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
wait_until(30, sub { stored($nats, 'OUTBOX') >= 0 }) or die 'the stream is not created again';
watch_database($node, 'unaware');
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
alarmed('OUTBOX', 'created again', 'a first event that the new stream drops raises the alarm');

check_no_crash($node);
done_testing();
