# What a rebuild refuses, and what follows a history that is empty or incomplete.
use strict;
use warnings;

use OutboxHealth;
use OutboxQueue;
use OutboxRebuild;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start(monitor => 1);
my $node = queue_server(nats => $nats,
	extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms");
my $DONE = 'replay_is_done => true';
my $queue = q{'OUTBOX', 'totals'};

sub is_refused
{
	my ($query, $code, $pattern, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return like(error_of("\\set VERBOSITY verbose\nSET ROLE on_call;\n$query"), qr/ERROR:  $code: .*$pattern/s, $name);
}

prepare_rebuilds($node);
change_orders(2);
sql(q{CREATE ROLE other; SELECT outbox.grant_consumer('other')});
is_refused("SELECT outbox.hold_queue($queue)", 42704, 'no queue', 'an operator creates no queue without a role');
app("SELECT outbox.subscribe_queue($queue, subject => 'outbox.order.>')");
start_loop('handler');
has_each_change(0, 'the queue works');

is_refused("SELECT outbox.hold_queue($queue, role => 'on_call')", 42501, 'another role', 'an operator takes no queue');
is_refused("SET ROLE other; $_", 42501, 'another role', 'nor may another consumer hold or rebuild it')
  foreach "SELECT outbox.hold_queue($queue)", rebuild_from('EARLY');
replay('EARLY');
is_refused(rebuild_from('EARLY'), 55000, 'is not held', 'a queue must be held');

on_call(step('hold_queue'));
change_orders(1);
is_refused(rebuild_from('EARLY'), 55000, 'ends before the hold', 'the replay must follow the hold');
is_refused("SET ROLE app; SELECT outbox.rewind_subscription($queue, true)", 55000, 'is held', 'no rewind in a hold');
is_refused(rebuild_from('OUTBOX'), 22023, 'its own stream', 'the live stream is no history');
is_refused("SELECT outbox.rebuild_queue($queue, 'A', '*')", 22023, 'wildcards', 'a prefix has no wildcard');
is_refused("SELECT outbox.rebuild_queue($queue, 'A', NULL)", 22004, 'null', 'and is not null');
is_refused(rebuild_from('A') =~ s/BEGIN\K/ ISOLATION LEVEL REPEATABLE READ/r, 25000, 'isolation', 'no old snapshot');

on_call(q{SELECT outbox.replay(target_stream => 'SLOW', target_prefix => 'slow', rate => 1)});
is_refused(rebuild_from('SLOW'), 55000, 'not done yet', 'a replay that runs is refused');
on_call(q{SELECT outbox.replay_cancel(batch_id) FROM outbox.replays WHERE target_stream = 'SLOW'});
becomes(q{SELECT state = 'cancelled' FROM outbox.replays WHERE target_stream = 'SLOW'});
is_refused(rebuild_from('SLOW'), 55000, 'is cancelled', 'and so is one that was cancelled');
replay('NOTHING', q{aggregate_type => 'order', aggregate_id => 'none'});
is_refused(rebuild_from('NOTHING'), 55000, 'sent no event', 'or has sent nothing');
is_refused(rebuild_from('NOTHING') =~ s/'nothing'/'other'/r, 55000, q{prefix 'nothing'}, 'or has another prefix');

is_refused("SELECT outbox.hold_queue($queue, $_)", 22023, 'other options', "a hold does not change the queue: $_")
  foreach q{subject => 'outbox.mail.>'}, 'max_attempts => 1';
replay('ONE', q{aggregate_type => 'order', aggregate_id => '7'});
is_refused(rebuild_from('ONE', 'partial => true'), 55000, 'may leave out', 'a replay of one aggregate is refused');
replay('TYPE', q{aggregate_type => 'order'});
is_refused(rebuild_from('TYPE'), 55000, 'may leave out', q{and one of a type, because another may use the queue's subjects});
on_call(step('outbox.replay(') =~ s/order\.\K>/7.>/r =~ s/REBUILD/NARROW/r =~ s/'rebuild'/'narrow'/r);
becomes(q{SELECT state = 'done' FROM outbox.replays WHERE target_stream = 'NARROW'});
is_refused(rebuild_from('NARROW'), 55000, 'may leave out', 'and so is one of fewer subjects than the queue has');
replay('TWICE') foreach 1, 2;
is_refused(rebuild_from('TWICE'), 55000, 'follow newer ones', 'and a replay behind another one');

replay('SHORT', 'to_position => 30');
is_refused(rebuild_from('SHORT', 'partial => true'), 55000, 'has an end', 'and one that was given an end');

remedy('queue_rebuilding', run => 1) =~ /resume_subscription/ or die 'the remedy does not give up';
has_each_change(0, 'to give up a hold loses and repeats nothing');

# --- an event from before the hold that is not recorded as published, although the stream may have it
on_call(q{SELECT outbox.pause('order')});
becomes('SELECT count(*) = 1 FROM outbox.pauses');
sql('UPDATE orders SET total = total + 1 WHERE id = 1');
wait_for_query(relay_node(), 'postgres', 'SELECT count(*) = 1 FROM outbox.events WHERE published_at IS NULL');
on_call(step('hold_queue'));
replay('UNSURE');
is_refused(rebuild_from('UNSURE'), 55000, 'not published yet', 'a replay that has passed it is refused');
on_call(q{SELECT outbox.resume('order')});
change_orders(1);
remedy('queue_rebuilding', run => 1);

is(sql(q{SELECT string_agg(filter, ' ') FROM outbox.subscription s,
	unnest('{>, *.order.>, outbox.*.>, outbox.order.*, outbox.order.*.>, outbox.*, outbox.mail.>}'::text[]) filter
	WHERE outbox.replay_covers(s, filter, NULL)}), '> *.order.> outbox.*.>', 'the filters that are no narrower than the queue');

# --- a history without a message for the queue, as another database may have replayed it
on_call(step('hold_queue'));
$nats->api('STREAM.CREATE.EMPTY', '{"name": "EMPTY", "subjects": ["empty.>"]}');
is_refused(rebuild_from('EMPTY'), 55000, 'has not replayed', q{another database's replay needs the caller's word});
on_call(rebuild_from('EMPTY', $DONE));
reason('critical', 'rebuild_failed', 'stream EMPTY has no message for empty.outbox.order.>');

# --- one that has lost its beginning, or a message in its middle
my %damage = (TRIMMED => [ 'PURGE', '{"seq": 3}' ], HOLED => [ 'MSG.DELETE', '{"seq": 30}' ]);

foreach my $stream (sort keys %damage)
{
	replay($stream);
	$nats->api("STREAM.$damage{$stream}[0].$stream", $damage{$stream}[1]);
	change_orders(1);
	on_call(rebuild_from($stream));
	reason('critical', 'rebuild_failed', "stream $stream has lost messages");
	becomes('SELECT held > 0 FROM outbox.subscriptions');
	is(sql('SELECT count(*) FROM seen JOIN orders USING (id, total)'), 0, 'the queue has not gone live');
}
like(remedy('rebuild_failed'), qr/Replay its events into a new stream. Then call rebuild_queue/, 'the remedy');
replay('WHOLE');
on_call(rebuild_from('WHOLE'));
has_each_change(0, 'a new replay mends it');
healthy('after the second try');

# --- the replays of another database, which are known only by their messages
my $other = new_cluster('other', nats => $nats, extra => "outbox.stream = 'THEIRS'\noutbox.subject_template = 'theirs.{aggregate_type}'");

sub replay_elsewhere
{
	my ($stream, $arguments) = @_;

	$other->safe_psql('postgres', "SELECT outbox.replay(target_stream => '$stream', target_prefix => lower('$stream'), $arguments)");
	wait_for_query($other, 'postgres', q{SELECT bool_and(state = 'done') FROM outbox.replays}) or die 'not replayed';
	return $other->safe_psql('postgres', "SELECT note FROM outbox.replays WHERE target_stream = '$stream'");
}

sub rebuild_theirs
{
	my ($stream, $partial) = @_;

	return on_call("SELECT outbox.rebuild_queue('THEIRS', 'theirs', '$stream', lower('$stream'), $partial, true)");
}

sub publish_elsewhere { return $other->safe_psql('postgres', q{SELECT outbox.enqueue('order', '1', 'e', '{}'); SELECT outbox.flush('60 s')}) }

my $THEIRS = q{SELECT count(*) FROM outbox.queued_message m JOIN outbox.queue q ON q.id = m.queue WHERE q.name = 'theirs'};

publish_elsewhere();
is(replay_elsewhere('BEFORE', q{subject => 'theirs.>'}), '', 'a whole replay has no note');
publish_elsewhere();
sleep 2;    # The time of NATS is known to about a second.
on_call(q{SELECT outbox.hold_queue('THEIRS', 'theirs', role => 'app', subject => 'theirs.order')});
rebuild_theirs('BEFORE', 'false');
reason('critical', 'rebuild_failed', 'its replay began before the hold');
replay_elsewhere('TYPED', q{aggregate_type => 'order'});
rebuild_theirs('TYPED', 'false');
reason('critical', 'rebuild_failed', 'a filter that may leave out');
is(sql($THEIRS), 0, 'nothing of an unfit replay is stored');
replay_elsewhere('AFTER', q{subject => 'theirs.>'});
rebuild_theirs('AFTER', 'false');
becomes('SELECT bool_and(held_at IS NULL) FROM outbox.queue_rebuild');
is(sql($THEIRS), 2, 'a replay after the hold is taken');

on_call(q{SELECT outbox.hold_queue('THEIRS', 'theirs')});
wait_for_query($other, 'postgres', q{SELECT bool_or(action = 'removed') FROM outbox.purge('0')}) or die 'not purged';
publish_elsewhere();
like(replay_elsewhere('LATE', q{subject => 'theirs.>'}), qr/lacks the oldest events/, 'the note of a replay after retention');
rebuild_theirs('LATE', 'false');
reason('critical', 'rebuild_failed', 'needs partial => true');
rebuild_theirs('LATE', 'true');
becomes('SELECT bool_and(held_at IS NULL) FROM outbox.queue_rebuild');
is(sql($THEIRS), 1, 'which is taken with partial');
app("SELECT outbox.take('theirs', '" . app(q{SELECT event_id FROM outbox.receive('theirs')}) . "')");
app(q{SELECT outbox.unsubscribe('THEIRS', 'theirs')});
$other->stop;

# --- a stream that does not exist
on_call(step('hold_queue'));
on_call(rebuild_from('ABSENT', $DONE));
reason('critical', 'subscription_stopped', 'ABSENT/totals');
is_refused(q{SET ROLE app; SELECT outbox.unsubscribe('ABSENT', 'totals')}, 55000, 'live stream', 'its row stays');
remedy('queue_rebuilding', run => 1);
reason('critical', 'rebuild_failed', 'cancelled');
remedy('rebuild_failed', run => 1);
has_each_change('total', 'the queue can go live without its history');
healthy('after that');

# --- a publisher that has removed its oldest events
on_call(step('hold_queue'));
if (with_kit())
{
	my $trim = q{SELECT outbox.source_trim(r, '0', NULL) FROM outbox.source_receipt r ORDER BY r.id DESC LIMIT 1};

	replay('KEPT');
	is_refused("RESET ROLE; BEGIN; $trim; " . rebuild_from('KEPT') =~ s/BEGIN;//r,
		55000, 'may lack the oldest', 'no rebuild on a source that has trimmed');
}
relay_node()->safe_psql('postgres', q{SELECT outbox.purge('0')});
change_orders(1);
replay('RECENT');
is_refused(rebuild_from('RECENT'), 55000, 'may lack the oldest', 'no rebuild from what retention has left');

remedy('queue_rebuilding', run => 1);
sql(q{SELECT outbox.enqueue('order', 'late', 'reminded', '{}', not_before => now() + interval '1 h')});
wait_for_query(relay_node(), 'postgres', q{SELECT count(*) = 1 FROM outbox.events WHERE aggregate_id = 'late'});
on_call(step('hold_queue'));
replay('SCHEDULED');
is(error_of(rebuild_from('SCHEDULED', 'partial => true')), '', 'an event that is not due does not prevent a rebuild');

on_call(step('hold_queue') . rebuild_from('ABSENT', $DONE));
stop_loop('handler');
app("SELECT outbox.unsubscribe($queue)");
is(sql(join(' UNION ALL ', map { "SELECT 1 FROM outbox.$_" } qw(subscription subscription_position queue_rebuild))),
	'', 'unsubscribe() leaves nothing of a rebuild');

check_no_crash($node);
done_testing();
