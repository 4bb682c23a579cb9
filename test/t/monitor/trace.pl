# outbox.trace() says where an event is and what it waits for, and shows each role only what it may read elsewhere.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_max_delay = 200ms\noutbox.poison_policy = block");
use_node($node);
sql(join('', map { "CREATE ROLE $_; SELECT outbox.grant_$_('$_');" } qw(monitor operator producer consumer reader)));
sql(<<'SQL');
CREATE FUNCTION works(m outbox.message) RETURNS void LANGUAGE sql AS '';
CREATE FUNCTION fails(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE '%', m.payload; END $$;
SELECT outbox.subscribe('OUTBOX', 'good', 'public.works', subject => 'outbox.order.>');
SELECT outbox.subscribe('OUTBOX', 'bad', 'public.fails', subject => 'outbox.order.>', max_attempts => 1);
SQL

sub enqueue
{
	my ($type, @options) = @_;

	return sql('SELECT outbox.enqueue(' . join(', ', qq{'$type', '1', 'placed', '"secret"'}, @options) . ')');
}

# Waits until the facts that match the pattern are these, in the order of the alphabet.
sub traces
{
	my ($role, $id, $facts, $expected, $name) = @_;
	my $query = qq{SET ROLE $role; SELECT fact || ': ' || value COLLATE "C" FROM outbox.trace('$id')
		WHERE fact ~ '$facts' ORDER BY 1};

	return ok(wait_for_query($node, 'postgres', $query, expected => join("\n", @$expected), timeout => 20), $name);
}

sub waits_for
{
	my ($id, $obstacle, $name) = @_;

	return traces('monitor', $id, 'state|waits', [ 'state: pending', "waits for: $obstacle" ], $name);
}

my $id = enqueue('order', q{headers => '{"token": "secret"}'});
my @published = ('attempts: 1', 'event: placed of order 1, at position 1', 'parked by: OUTBOX/bad', 'state: published',
	'stream: OUTBOX', 'subject now: outbox.order.1.placed');
traces($_, $id, '', [ 'accepted by: OUTBOX/good', @published ], "the $_ sees the whole way, and no payload")
  foreach qw(operator reader);
traces('monitor', $id, '', [ sort @published, 'not shown: who has accepted it, which operators and readers see' ],
	'a monitor does not see the inbox, and is told so');
is(sql("SELECT t.at = e.published_at FROM outbox.trace('$id') t, outbox.events e WHERE fact = 'state'"), 't',
	'the state has its time');
like(error_of("SET ROLE $_; SELECT outbox.trace('$id')"), qr/permission denied for function/, "a $_ may not ask")
  foreach qw(producer consumer);
like(error_of("GRANT EXECUTE ON FUNCTION outbox.trace TO producer; SET ROLE producer; SELECT outbox.trace('$id')"),
	qr/permission denied for view/, 'EXECUTE alone opens no event');
like(error_of('SELECT outbox.trace(NULL)'), qr/must not be null/, 'null is refused');

sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'queue', subject => 'outbox.parcel.>', max_attempts => 1)});
my ($failing, $behind) = map { enqueue('parcel') } 1, 2;
traces('operator', $_, ' (by|in)$', ['waiting in: OUTBOX/queue'], 'a stored message is not called accepted')
  foreach $failing, $behind;
sql(q{SELECT outbox.give_back('queue', event_id, attempt, 'secret') FROM outbox.receive('queue')});
traces($_, $behind, ' (by|in)$', ['parked by: OUTBOX/queue'], "the $_ sees that a queue has parked it")
  foreach qw(operator monitor);
sql(qq{SELECT outbox.retry_parked('OUTBOX', 'queue'); SELECT FROM outbox.receive('queue');
	SELECT outbox.take('queue', '$failing')});
traces('operator', $failing, ' (by|in)$', ['accepted by: OUTBOX/queue'], 'a handler has taken it');

sql(q{SELECT outbox.pause('order'); SELECT outbox.route('order', 'ORDERS', subject_template => 'orders.{event_type}');
	SELECT outbox.resume('order')});
traces('monitor', $id, 'stream|subject', [ 'stream: OUTBOX', 'subject now: orders.placed' ],
	'a new route changes the subject, but not the recorded stream');

my $foreign = sql('SELECT gen_random_uuid()');
sql("SELECT outbox.inbox_accept('billing', '$foreign')");
traces('operator', $foreign, '', [ 'accepted by: billing', 'state: not in the log' ], "another database's event");

# ---------------------------------------------------------------- what it waits for

my $scheduled = enqueue('reminder', q{not_before => 'infinity'});
waits_for($scheduled, 'its not_before', 'a scheduled event');
waits_for(enqueue('reminder'), "the earlier event $scheduled", "successor $_ names the first that waits") foreach 1, 2;

sql(q{SELECT outbox.pause('mail', reason => 'by type'),
	outbox.pause(subject => 'outbox.sms.>', reason => 'by subject')});
waits_for($id = enqueue('mail'), 'the end of a pause by postgres: by type', 'a paused type');
waits_for(enqueue('sms'), 'the end of a pause by postgres: by subject', 'a paused subject');
traces('reader', $id, 'waits|not shown', ['not shown: what else it waits for, which monitors see'],
	'a reader does not see pauses, and is told so');

my $dead = sql(q{SELECT outbox.enqueue_text('big', '1', 'placed', repeat('x', 9000))});
traces('monitor', $dead, 'state|dead|waits|stream',
	[ 'dead letter: blocks its aggregate', 'state: failed', 'waits for: outbox.redrive() or outbox.discard()' ],
	'a dead letter');
traces('monitor', $dead, 'error', [ 'last error: ' . sql('SELECT last_error FROM outbox.dead_letters') ], 'its error');
waits_for($id = enqueue('big'), "the dead letter $dead", 'its successor');
sql("SELECT outbox.discard('too large', event_id => '$dead')");
traces('monitor', $dead, 'discarded|dead|waits', ['discarded: by postgres: too large'], 'a discarded event');
traces('reader', $dead, 'discarded|state', ['state: failed'], 'a reader does not see the reason');
traces('monitor', $id, 'state|waits', ['state: published'], 'a published event waits for nothing');

sql(q{SELECT outbox.erase('big', '1')});
traces('monitor', $id, 'erased|error', ['erased: by outbox.erase()'], 'an erased event');

$nats->stop;
waits_for(enqueue('big'), 'the relay of stream OUTBOX: not connected', 'without NATS');
waits_for($id = enqueue('order'), 'the relay of stream ORDERS: not connected', 'a routed event');
sql('SELECT outbox.disarm()');
waits_for($id, 'the relay of stream ORDERS: not armed', 'a database that is not armed');

check_no_crash($node);
done_testing();
