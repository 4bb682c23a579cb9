# Messages on their way from the stream into a queue.
use strict;
use warnings;

use OutboxDocs;
use OutboxHealth;
use OutboxQueue;
use OutboxRivals;
use OutboxStreams qw(ask);
use OutboxSubscribe qw(prepare_publishing publish_messages);
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, extra => 'max_worker_processes = 16');
my $queue = q{'OUTBOX', 'billing'};

sub shows
{
	my ($condition, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, 'postgres', "SELECT bool_and($condition) FROM outbox.subscriptions"), $name)
	  || diag(sql('TABLE outbox.subscriptions'));
}

sub handles
{
	my ($count, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_until(30, sub { (() = drain() =~ /\S+/g) == $count }), $name) || diag(effects());
}

sub printed
{
	my ($pattern) = @_;

	return (grep { $_ =~ $pattern } map { $_->{text} } blocks('docs/recovery.md'))[0];
}

# Another service publishes the events with these numbers.
sub send_events
{
	my ($subject, @numbers) = @_;
	my $lines = "ce-id: %d\r\nce-type: %1\$d\r\nce-aggregatetype: order\r\nce-subject: n\r\n";

	return publish_messages(map { [ $subject, sprintf($lines, $_), '{}' ] } @numbers);
}

# The queue "d" has had the effects of these events, in this order.
sub has_effects
{
	my ($name, @numbers) = @_;
	my $expected = join(' ', map { "n/$_" } @numbers);

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	wait_until(30, sub { app(q{CALL drain('d')}); length(effects()) >= length($expected) });
	return is(effects(), $expected, $name);
}

sub acknowledged
{
	my ($stream, $sequence) = @_;

	return wait_until(30, sub { (consumer_state($nats, $stream)->{ack_floor}{stream_seq} // 0) == $sequence });
}

prepare_publishing($node, $nats);
prepare_queue($node);
create_health_waits($node, 'postgres');

# ------------------------------------------------- from the stream to the effect

enqueue('old/1');
new_queue(q{subject => 'outbox.order.>', from_now => true});
shows(q{state = 'active' AND lag = '0'}, 'a queue of a role that cannot log in is filled');
sql(q{SELECT outbox.enqueue('user', '1', 'born', '{}')});
enqueue(qw(a/1 b/1 a/2));
stored(3);
shows(q{waiting = 3 AND lag > '0' AND coalesce(applied, 0) = 0 AND pending = 0}, 'stored messages still wait');
is( app(q{SELECT aggregate_type, payload, headers ->> 'ce-type', subject, stream, stream_sequence, attempt
	FROM outbox.receive('billing')}),
	'order|{}|1|outbox.order.a.1|OUTBOX|3|1',
	'a handler gets the whole message');

my $slow = app_session();
$slow->query_safe('BEGIN;' . take('a/1'));
enqueue(qw(a/3 c/1));
ok(stored(5), 'filling does not wait for a handler');
is(drain(), 'b/1 c/1', 'nor do other aggregates');
$slow->query_safe('COMMIT');
$slow->quit;
handles(4, 'the slow aggregate follows');
is(effects(), 'b/1 c/1 a/2 a/3', 'in order, and without what the filter or from_now leaves out');
shows(q{waiting = 0 AND lag = '0' AND coalesce(applied, 5) = 5}, 'the queue has caught up');

publish_messages([ 'outbox.order.a.2', 'ce-id: ' . sql(q{SELECT id_of('a/2')}) . "\r\n", '{}' ]);
shows('duplicates = 1 AND waiting = 0', 'an event that comes again is not stored');

enqueue('d/1');
stored(1);
$node->stop('immediate');
$node->start;
enqueue('d/2');
handles(6, 'a crash loses and repeats nothing');

app("BEGIN; SELECT outbox.rewind_subscription($queue); TRUNCATE effects; COMMIT");
handles(8, 'a rewind brings the whole stream again');
like(effects(), qr{a/1.*a/2.*a/3}, 'in order');

# -------------------------------------------------------------- a full queue

app("SELECT outbox.subscribe_queue($queue, max_waiting => 50); TRUNCATE effects");
sql('UPDATE outbox.queue SET received_at = NULL');
enqueue(map { 'f' . $_ % 7 . "/$_" } 1 .. 500);
reason('warning', 'queue_full', 'OUTBOX/billing is full .* max_waiting is 50');
ok(stored(50), 'a full queue stores no more');
shows('waiting = 500 AND held + pending = 450', 'the rest waits in the stream');
my $count = sql('SELECT counted_at FROM outbox.queue_room');
sql('SELECT pg_sleep(2)');
is(sql('SELECT counted_at FROM outbox.queue_room'), $count, 'without a handler, it is not counted again');
like(remedy('queue_full', run => 1), qr/max_waiting => 100/, 'the remedy raises the limit');
ok(stored(100), 'at once');
handles(500, 'handlers make room for all');
is( sql(q{SELECT count(*) FROM (SELECT split_part(name, '/', 2)::int - lag(split_part(name, '/', 2)::int)
		OVER (PARTITION BY split_part(name, '/', 1) ORDER BY n) AS step FROM effects) s WHERE step <> 7}),
	0, 'in order');
healthy('after a full queue');

app("SELECT outbox.subscribe_queue($queue, max_waiting => 1); TRUNCATE effects");
enqueue(map { "m/$_" } 0 .. 600);
shows('held = 600', 'a worker holds more than a batch');
app("SELECT outbox.subscribe_queue($queue, max_waiting => 1000)");
stored(601);
cmp_ok(sql('SELECT max(count) FROM (SELECT count(*) FROM outbox.queued_message GROUP BY xmin::text) c'), '>', 100,
	'hundreds of messages are stored in one transaction');
app(q{SELECT outbox.erase_received('order', 'm')});

app("SELECT outbox.subscribe_queue($queue, max_waiting => 2, max_attempts => 1); TRUNCATE effects");
enqueue(qw(g/1 g/2));
enqueue('h/1');
stored(2);
receive();
give_back('g/1', 1, q{'no'});
reason('critical', 'subscription_blocked', 'OUTBOX/billing is full of parked messages');
my $eraser = app_session();
$eraser->query_safe(q{BEGIN; SELECT outbox.erase_received('order', 'g')});
is(error_of(q{SET lock_timeout = '10s'; SELECT FROM outbox.queue_room FOR UPDATE}), '',
	'an open erasure does not hold up the filling');
$eraser->query_safe('ROLLBACK');
$eraser->quit;
sql(q{UPDATE outbox.queue SET received_at = NULL});
app("SELECT outbox.discard_parked($queue)");
ok(wait_until(10, sub { drain() eq 'h/1' }), 'a discard makes room without waiting for the next count');

# ------------------------------------------- bare events, and other publishers

app("SELECT outbox.subscribe_queue($queue, subject => '', max_waiting => 100); TRUNCATE effects");
my $uuid = '0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3';
my $structured = '{"specversion": "1.0", "type": "t", "source": "s", "id": "%s", "partitionkey": "%s", "name": "%1$s"}';
publish_messages(
	[ 'outbox.x.1', "Nats-Msg-Id: ${uuid}1\r\n", '{"name": "bare1"}' ],
	[ 'outbox.x.2', "Nats-Msg-Id: ${uuid}2\r\n", '{"name": "bare2"}' ],
	[ 'outbox.y.1', '', '{"name": "subject1"}' ],
	[ 'outbox.y.1', '', '{"name": "subject2"}' ],
	[ 'outbox.y.2', '', '{"name": "other1"}' ],
	[ 'outbox.z.1', "ce-id: 1\r\nce-type: t\r\nce-partitionkey: k\r\n", '{"name": "key1"}' ],
	[ 'outbox.z.2', "ce-id: 2\r\nce-type: t\r\nce-partitionkey: k\r\n", '{"name": "key2"}' ],
	[ 'outbox.s.1', '', sprintf($structured, 'body1', 'p') ],
	[ 'outbox.s.2', '', sprintf($structured, 'body2', 'p') ],
	[ 'outbox.binary', '', "\xff\0" ]);
stored(10);
is(app(q{SELECT string_agg(coalesce(payload ->> 'name', data::text), ' ') FROM outbox.receive('billing', 100)}),
	'bare1 subject1 other1 key1 body1 \xff00', 'messages without an aggregate are grouped by what they have');
app("SELECT outbox.unsubscribe($queue, forget => true)");
is(sql('SELECT count(*) FROM outbox.queued_message'), 0, 'unsubscribe() with forget removes the messages');

# ----------------------------------------- a rewind of what the stream has lost

foreach my $retention (qw(limits interest))
{
	$nats->api("STREAM.CREATE.$retention",
		qq({"name": "$retention", "subjects": ["$retention"], "retention": "$retention"}));
	app("SELECT outbox.subscribe_queue('$retention', 'billing', max_attempts => 1)");
	shows(q{state = 'active' AND position IS NOT NULL}, "a queue on a stream with $retention retention");
	publish_messages(([ $retention, '', '{}' ]) x 2);
	stored(2);
	drain();
	# The three wait behind a parked message that has no sequence.
	put('r/0');
	publish_messages(
		map { [ $retention, "ce-id: $_\r\nce-type: t\r\nce-aggregatetype: order\r\nce-subject: r\r\n", '{}' ] } 1 .. 3);
	stored(4);
	app(q{SELECT event_id FROM outbox.receive('billing') \gset
		SELECT outbox.give_back('billing', :'event_id', 1, 'parked')});
	$nats->tool('purge', $retention);

	my $error = error_of("SELECT outbox.rewind_subscription('$retention', 'billing', partial => true)");

	shows('missed = 3', 'a partial rewind reports the stored messages as missed') if $retention eq 'limits';
	like($error, qr/ERROR: .*has stored messages/, 'a rewind spares their only copy') if $retention eq 'interest';
	app("SELECT outbox.unsubscribe('$retention', 'billing', forget => true); TRUNCATE effects");
}

# --------------------------------------------- a consumer that others have had

$nats->tool('create', $_, lc($_) . '.>') foreach qw(USED DIRECT AWAY QUIET);
send_events('used.a', 1 .. 20);
create_rival(relay_node(), 'tests');
relay_node()->safe_psql('tests', q{SELECT outbox.subscribe_queue('USED', 'd')});
acknowledged('USED', 20);
app(q{SELECT outbox.subscribe_queue('USED', 'd')});
reason('critical', 'consumer_in_use', 'USED/d .* belongs to another database');
my $remedy = remedy('consumer_in_use');
like($remedy, qr/wait.*take_over_consumer.*another name[^.]* whole stream again/, 'the harmless remedy comes first');
relay_node()->safe_psql('postgres', 'DROP DATABASE tests WITH (FORCE)');
follow_remedy($remedy);
reason('warning', 'messages_in_doubt', 'queue USED/d began after sequence 20,');
send_events('used.a', 21);
has_effects('a new queue continues the consumer of another database', 21);
send_events('used.a', 1 .. 21);
has_effects('a replay into its stream brings the rest, and repeats nothing', 21, 1 .. 20);
like(remedy('messages_in_doubt', run => 1), qr/overwrite/, 'the remedy warns of what a replay can do');
healthy('after the replay');

acknowledged('USED', 42);
app(q{SELECT outbox.unsubscribe('USED', 'd'); TRUNCATE effects});
send_events('used.a', 22);
app(q{SELECT outbox.subscribe_queue('USED', 'd')});
has_effects('a queue that is created again continues', 22);
is(sql('SELECT doubts FROM outbox.subscriptions'), 0, 'without an alarm');

acknowledged('USED', 43);
app(q{SELECT outbox.unsubscribe('USED', 'd')});
wait_until(30, sub { ask($nats, 'CONSUMER.INFO.USED.d')->{num_waiting} == 0 });
send_events('used.a', 23);
fetch_outside($nats, 'USED', 1, ack => 1);
acknowledged('USED', 44);
app(q{SELECT outbox.subscribe_queue('USED', 'd')});
shows('doubts = 1', 'unless somebody else has taken messages in between');
app(q{SELECT outbox.unsubscribe('USED', 'd', forget => true); TRUNCATE effects});

send_events('direct.a', 1 .. 3);
create_outside($nats, 'DIRECT');
fetch_outside($nats, 'DIRECT', 2, ack => 1);
acknowledged('DIRECT', 2);
app(q{SELECT outbox.subscribe_queue('DIRECT', 'd')});
reason('critical', 'consumer_in_use', 'DIRECT/d .* belongs to another client');
remedy('consumer_in_use', run => 1);
has_effects('a queue continues the durable of a direct consumer', 3);
is(sql('SELECT doubts FROM outbox.subscriptions'), 0, 'in silence');
app(q{SELECT outbox.unsubscribe('DIRECT', 'd'); TRUNCATE effects});

create_outside($nats, 'AWAY');
send_events('away.a', 1 .. 20);
app(q{SELECT outbox.subscribe_queue('AWAY', 'd')});
ok(never_within(3, sub { sql('SELECT count(*) FROM outbox.queued_message') > 0 }),
	'a new queue leaves a consumer alone whose client is away');
is_deeply([ fetch_outside($nats, 'AWAY', 100, ack => 1) ], [ 1 .. 20 ], 'that client finds all its events');
app(q{SELECT outbox.unsubscribe('AWAY', 'd', forget => true)});

# ------------------------------------------------ a full queue on a quiet stream

# The worker's request for messages expires while it holds too many for another one. That usually takes 30 seconds.
create_outside($nats, 'QUIET', filter_subject => 'quiet.a', max_expires => 300_000_000);
app(q{BEGIN; SELECT outbox.subscribe_queue('QUIET', 'd', subject => 'quiet.a', max_waiting => 1);
	SELECT outbox.take_over_consumer('QUIET', 'd'); COMMIT});
shows(q{position IS NOT NULL}, 'a queue with a filter');
send_events('quiet.a', 1 .. 760);
wait_until(30, sub {
	my $info = ask($nats, 'CONSUMER.INFO.QUIET.d');
	return $info->{num_ack_pending} > 751 && $info->{num_waiting} == 0;
});
send_events('quiet.a', 761 .. 765);
$nats->tool('purge', 'QUIET');
reason('warning', 'messages_in_doubt', 'QUIET/d may have missed messages between sequences \d+ and 765');
like(remedy('messages_in_doubt'), qr/overwrite/, 'the remedy for a loss warns of what a replay can do');
app(q{SELECT outbox.unsubscribe('QUIET', 'd', forget => true)});

# ------------------------------------------------------------------ partitions

relay_node()->safe_psql('postgres',
	q{SELECT outbox.route('sale', 'SALES', 'sales.{partition}.{event_type}', partitions => 2)});
wait_for_query($node, 'postgres', 'SELECT EXISTS (TABLE outbox.routing)');
app(q{SELECT outbox.subscribe_queue('SALES', 'billing', subject => 'sales.*.>')});
sql(q{SELECT count(outbox.enqueue('sale', i::text, 'made', '{}')) FROM generate_series(1, 20) i});
stored(20);
ok( wait_for_query($node, 'postgres',
		'SELECT count(*) = 2 AND sum(waiting) = 20 AND min(waiting) > 0 FROM outbox.subscriptions'),
	'a new queue follows the route, and each partition shows its own messages');
app(q{SELECT outbox.pause_subscription('SALES_1', 'billing')});
is(receive(), '', 'a paused partition pauses the handlers');
app(q{SELECT outbox.resume_subscription('SALES', 'billing')});
handles(20, 'one queue has the messages of all partitions');

relay_node()->safe_psql('postgres',
	q{SELECT outbox.pause('sale'); SELECT outbox.route('sale', 'SALES', 'sales.{partition}.{event_type}', partitions => 3);
	SELECT outbox.resume('sale')});
reason('critical', 'subscription_stopped', 'does not read SALES_2');
like(remedy('subscription_stopped'), qr/without from_now/, 'the remedy keeps what a new partition has got');
app(q{SELECT outbox.unsubscribe('SALES', 'billing')});
sql(q{SELECT count(outbox.enqueue('sale', i::text, 'paid', '{}')) FROM generate_series(1, 20) i});
app(q{SELECT outbox.subscribe_queue('SALES', 'billing', subject => 'sales.*.>')});
handles(40, 'the queue is created again with all partitions');
is(sql('SELECT sum(doubts) FROM outbox.subscriptions'), 0, 'without an alarm');

if (!with_kit())
{
	my $audit = q{BEGIN; SELECT FROM outbox.subscribe_queue('SALES', 'audit', from_now => true);};
	my $excluded = q{SELECT count(*) FROM outbox.inbox JOIN outbox.events USING (event_id)
		WHERE consumer = 'SALES/audit' AND aggregate_type = 'sale'};
	like(sql($audit . (printed(qr/from_time\)$/m) =~ s/OUTBOX/SALES/r) . $excluded), qr/^40\z/m,
		'the step before a repair fills the inbox of all partitions');

	# Three of the 16 workers are not for queues, and "billing" has three.
	my $create = q{BEGIN; SELECT outbox.subscribe_queue('OUTBOX', 'q' || i) FROM generate_series(1, %d) i; ROLLBACK};
	is(error_of(sprintf($create, 10)), '', 'queues that all get a worker are created in silence');
	like(error_of(sprintf($create, 11)), qr/WARNING: .*workers.*at least 17/s, 'one more gets a warning');
	like(error_of(sprintf($create, 30)), qr/WARNING: .*has 33, and only 32/s, 'and so does the 33rd');

	# Logical replication copies the messages, but no sequence.
	put('s/1');
	sql(q{SELECT outbox.disarm(), setval('outbox.parked_message_id_seq', 1); TRUNCATE effects});
	sql('SELECT outbox.arm()');
	put('s/2');
	is(drain(), 's/1 s/2', 'arm() lets new messages follow the stored ones');
}

check_no_crash($node);
done_testing();
