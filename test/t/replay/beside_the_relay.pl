# A replay meets events that the relay is still publishing.
use strict;
use warnings;

use OutboxReplay;
use OutboxSql;
use OutboxTest;
use Test::More;

needs_test_points();

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);

sub payloads
{
	my ($stream) = @_;

	return join(' ', grep { !/^\d+$/ } map { $_->{payload} } $nats->dump($stream));
}

sub publish { my ($query) = @_; return sql("$query;\nSELECT outbox.flush('60 s')") =~ /t$/ || die 'not published' }

use_node($node);

# The stream has an event, but the relay cannot record that yet.
publish(q{SELECT outbox.enqueue_text('order', 'a', 'placed', 'recorded')});
create_test_points($node, $db);
arm($node, $db, 'settle');
sql(q{SELECT outbox.enqueue_text('order', 'a', 'placed', 'unrecorded')});
wait_at_point($node, $db, 'settle') or die 'the event was not sent';

my $id = start_replay($node, $db, q{target_stream => 'FIRST', target_prefix => 'first'});

wait_for_query($node, $db, "SELECT runs = 1 FROM outbox.replays WHERE batch_id = '$id'") or die 'it does not start';
ok(never_within(1, sub { sql("SELECT state FROM outbox.replays WHERE batch_id = '$id'") eq 'done' }),
	'a replay waits for the events in flight');
release($node, $db, 'settle');
ok(wait_replay($node, $db, $id, 'done'), 'and ends when they are recorded');
is(payloads('FIRST'), 'recorded unrecorded', 'it has all that the stream had at its request');

# An aggregate is resumed while the replay is between its two events.
sql(q{SELECT outbox.pause('invoice')});
sql(q{SELECT outbox.enqueue_text('invoice', 'i', 'sent', 'earlier');
	SELECT count(outbox.enqueue_text('order', i::text, 'placed', i::text)) FROM generate_series(1, 6000) i;
	SELECT outbox.enqueue_text('invoice', 'i', 'sent', 'later');
	SELECT outbox.enqueue_text('order', 'a', 'placed', 'last')});
wait_until(60, sub { $nats->info('OUTBOX')->{messages} == 6003 }) or die 'the orders were not sent';
$id = start_replay($node, $db, q{target_stream => 'SECOND', target_prefix => 'second', rate => 1000});
wait_for_query($node, $db, "SELECT done > 2 FROM outbox.replays WHERE batch_id = '$id'") or die 'it does not start';
publish(q{SELECT outbox.resume('invoice')});
ok(wait_replay($node, $db, $id, 'done'), 'the replay ends');
is(payloads('SECOND'), 'recorded unrecorded last', 'it sends no event whose predecessor it has passed');

# The same happens while the replay is interrupted.
sql(q{SELECT outbox.pause('receipt'), outbox.pause('other')});
sql(q{SELECT outbox.enqueue_text('receipt', 'r', 'sent', 'passed');
	SELECT count(outbox.enqueue_text('note', i::text, 'placed', i::text)) FROM generate_series(1, 6000) i;
	SELECT outbox.enqueue_text('receipt', 'r', 'sent', 'successor');
	SELECT outbox.enqueue_text('other', 'o', 'sent', 'unrelated');
	SELECT outbox.enqueue_text('note', 'a', 'placed', 'end')});
wait_until(60, sub { $nats->info('OUTBOX')->{messages} == 12006 }) or die 'the notes were not sent';
my $from = sql(q{SELECT min(position) FROM outbox.events WHERE aggregate_type = 'receipt'});
$id = start_replay($node, $db, "from_position => $from, target_stream => 'THIRD', target_prefix => 'third', rate => 1500");
wait_for_query($node, $db, "SELECT done > 2 FROM outbox.replays WHERE batch_id = '$id'") or die 'it does not start';
sql("SELECT outbox.replay_cancel('$id')");
$node->restart;
publish(q{SELECT outbox.resume('receipt'), outbox.resume('other')});
sql("SELECT outbox.replay_resume('$id')");
ok(wait_replay($node, $db, $id, 'done'), 'a restarted replay ends');
is(payloads('THIRD'), 'unrelated end', 'and leaves out only events whose predecessors an earlier run has passed');

check_no_crash($node);
done_testing();
