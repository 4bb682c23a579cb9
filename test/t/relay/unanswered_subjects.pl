# Events whose subject the stream does not take hold up no others, whoever listens to that subject instead.

use strict;
use warnings;

use OutboxErrors;
use OutboxHealth;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(config => 'mappings { "mute.mapped.*": "outbox.mapped.$1" }');
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.ack_timeout = 1s
outbox.retry_max_delay = 2s
log_statement = none
jit = off
CONF
use_node($node, $db);
create_health_waits($node, $db);
ok(wait_relay($node, $db), 'a relay');

sub fill
{
	my ($type, $prefix) = @_;

	return sql("SELECT count(outbox.enqueue('$type', i::text, 'e', '{}', subject => '$prefix.' || i))
		FROM generate_series(1, 2000) i");
}

sub passes
{
	my ($type, $prefix) = @_;

	fill($type, $prefix);
	return wait_for_query($node, $db,
		"SELECT published = 2000 FROM outbox.stat_aggregate_types WHERE aggregate_type = '$type'");
}

my @responders = (respond($nats, 'mute.*', undef), respond($nats, 'service.*', 'hello'));

sql(q{SELECT outbox.enqueue('lone', '1', 'e', '{}', subject => 'mute.1')});
ok(wait_until(60, sub { error_counts($node, $db)->{unknown} >= 4 }), 'one event times out again and again');
is(sql('SELECT state FROM outbox.status()'), 'active', 'the broker is not blamed');
like(sql('SELECT last_error FROM outbox.events'), qr/stream takes the subject/, 'the event shows the cause');
reason('warning', 'events_retried', 'subject');

foreach my $listener (qw(mute service nobody))
{
	fill($listener, $listener);
	ok(passes("after_$listener", 'outbox.order'), "orders pass thousands of events for $listener");
}
ok(passes('mapped', 'mute.mapped'), 'so do events whose subject NATS maps to the stream');
cmp_ok(scalar(arrivals($responders[0])), '<', 2000, 'they did not wait until each unanswered event had timed out');
isnt(reasons(), 'ok', 'health() does not forget those that wait');

stop_responding($_) foreach @responders;
$nats->tool('update', 'OUTBOX', 'outbox.>,mute.*,service.*,nobody.*');
ok(wait_drained($node, $db), 'all are published once the stream takes the subjects');
is($nats->info('OUTBOX')->{messages}, sql('SELECT count(*) FROM outbox.events'), 'each is stored once');
healthy('then');

check_no_crash($node);
done_testing();
