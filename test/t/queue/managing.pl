# subscribe_queue(), and the calls and views of subscriptions on a queue.
use strict;
use warnings;

use OutboxQueue;
use OutboxTest;
use Test::More;

my $node = queue_server(extra => "outbox.workers = 0\noutbox.allow_reset = on\nmax_worker_processes = 16");
my $queue = q{'OUTBOX', 'billing'};

sub states
{
	my @calls = @_;

	return join(' ', map { $_->[0] } sqlstates($node, 'postgres', map { "SELECT $_" } @calls));
}

sub options { return sql('SELECT subject, handler, run_as, max_attempts, poison_policy FROM outbox.subscriptions') }

sub parked
{
	return app(q{SELECT string_agg(aggregate_id || '/' || event_type, ' ' ORDER BY id)
		FROM outbox.own_parked_messages});
}

sub parked_id { my ($name) = @_; return "(SELECT id FROM outbox.own_parked_messages WHERE event_id = id_of('$name'))" }
sub state_of { my ($name) = @_; return sql("SELECT consumer, state FROM outbox.handled_by(id_of('$name'))") }

sub park
{
	my @names = @_;

	receive();
	give_back($_, 1, q{'secret'}) foreach @names;
	return;
}

prepare_queue($node);
sql(q{CREATE ROLE other; CREATE ROLE ops; CREATE ROLE watcher;
	SELECT outbox.grant_consumer('other'), outbox.grant_operator('ops'), outbox.grant_monitor('watcher');
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS ''});

# -------------------------------------------------- creating and changing

new_queue(q{subject => 'outbox.order.>', max_attempts => 5});
is(options(), 'outbox.order.>||app|5|park', 'a new queue belongs to its caller');
put('a/1');
app("SELECT outbox.pause_subscription($queue)");
is( app("BEGIN; SELECT outbox.subscribe_queue($queue, 'app', 'outbox.order.>', true, 1, 5, 1000000),
		outbox.subscribe_queue($queue); SELECT pg_current_xact_id_if_assigned() IS NULL"),
	"|\nt", 'a repeated call writes nothing');
is(receive(), '', 'it ends no pause, and a paused queue returns nothing');
app("SELECT outbox.resume_subscription($queue)");
like(error_of("SELECT outbox.subscribe_queue($queue, subject => '', max_attempts => 2)"),
	qr/NOTICE: .* applies from its present position/, 'a new subject gets a notice');
is(options(), '||app|2|park', 'the options that are given change');
is(drain(), 'a/1', 'the stored messages stay');

is(states("outbox.subscribe_queue('OTHER', 'billing')", "outbox.subscribe_queue($queue, partitions => 2)"),
	'42710 55000', 'a queue keeps its stream and its partitions');
is( states(
		"outbox.subscribe($queue, 'handle')", "outbox.subscribe_partitions($queue, 'handle', 2)",
		"outbox.alter_subscription($queue, ordered => false)", "outbox.subscribe('OTHER', 'billing', 'handle')",
		"outbox.subscribe('S', 'd', 'handle'), outbox.alter_subscription('S', 'd', inbox => 'OUTBOX/billing')",
		"outbox.subscribe('S', 'd', 'handle'), outbox.subscribe_queue('S', 'd')",
		"outbox.subscribe('S', 'd', 'handle'), outbox.alter_subscription('S', 'd', inbox => 'S/e'),
		 outbox.subscribe_queue('S', 'e')"),
	'42809 42809 42809 42809 42809 42710 42710',
	'it shares its name and its inbox with no subscription') if !with_kit();
is(states(q{outbox.bridge('host=/nonexistent')}), '55000', 'its database cannot be a sidecar') if !with_kit();
is( states(
		map { "outbox.subscribe_queue($_)" } q{NULL, 'q'}, q{'S', 'a.b'}, q{'S', 'q', subject => 'a..b'},
		q{'S', 'q', max_attempts => 0}, q{'S', 'q', max_waiting => 0}, q{'S', 'q', partitions => 0},
		q{'S', 'q', 'nobody'}),
	'22004 22023 22023 22023 22023 22023 42704',
	'wrong arguments are refused');
is(states(q{outbox.subscribe_queue('S', 'tax20%')}, q{outbox.subscribe_queue('S%', 'q')}), '22023 22023',
	'so are new names with a percent sign, which nats-server 2.9 cannot serve');
is(states(q{outbox.subscribe('S', 'tax20%', 'handle')}, q{outbox.route('tax', 'TAX20%')}), '22023 22023',
	'also for a subscription and a route') if !with_kit();
is( sql(q{BEGIN; SELECT FROM outbox.subscribe_queue('S', 'tax20');
	UPDATE outbox.subscription SET durable = 'tax20%' WHERE durable = 'tax20';
	UPDATE outbox.queue SET name = 'tax20%' WHERE name = 'tax20';
	SELECT FROM outbox.subscribe_queue('S', 'tax20%', max_attempts => 3);
	SELECT max_attempts FROM outbox.subscriptions WHERE stream = 'S';
	SELECT FROM outbox.unsubscribe('S', 'tax20%');
	SELECT count(*) FROM outbox.subscriptions WHERE stream = 'S'; ROLLBACK}) =~ s/\s+/ /gr =~ s/^ //r,
	'3 0', 'a queue that already has such a name can be changed and removed');
is( sql(q{BEGIN; SELECT FROM outbox.route('tax', 'TAX20'); UPDATE outbox.routing SET stream = 'TAX20%';
	SELECT outbox.route('tax', 'TAX20%', 'tax.{event_type}'), outbox.unroute('tax'); ROLLBACK}) =~ s/^\s+//r,
	'{TAX20%}|t', 'and so can a route') if !with_kit();
is( states(
		map { "set_config('role', 'other', true); SELECT outbox.$_" } "subscribe_queue($queue)",
		"subscribe_queue($queue, 'other')", q{subscribe_queue('S', 'q', 'app')}, "unsubscribe($queue)",
		"retry_parked($queue)", "discard_parked($queue)", "rewind_subscription($queue)"),
	join(' ', ('42501') x 7),
	'another role can neither change it, nor give a queue away');
sql("SELECT outbox.subscribe_queue($queue, role => 'other')");
like(error_of(q{SET ROLE app; SELECT outbox.receive('billing')}), qr/belongs to another role/, 'a superuser can');

sql(q{SELECT outbox.subscribe_queue('SALES', 'sales', partitions => 2)});
is(states(q{outbox.unsubscribe('SALES_1', 'sales')}), '55000', 'a queue keeps all its partitions');
sql(q{SELECT outbox.unsubscribe('SALES', 'sales')});

my ($first, $second) = (app_session(), app_session());
$first->query_safe(q{BEGIN; SELECT outbox.subscribe_queue('S', 'q')});
$second->query_until(qr/sent/, "\\echo sent\nSELECT outbox.subscribe_queue('S', 'q');\n");
is_waiting('subscribe_queue');
$first->query_safe('COMMIT');
is($second->query_safe(q{SELECT outbox.unsubscribe('S', 'q'), 'done'}) =~ /done/, 1, 'two replicas create it at once');

# ---------------------------------------------------------- parked messages

new_queue('max_attempts => 1');
put(qw(a/1 a/2 a/3 b/1 b/2));
is(state_of('a/2'), 'OUTBOX/billing|waiting', 'a stored message is not called handled');
park(qw(a/1 b/1));
put('c/1');
is(state_of('a/2'), 'OUTBOX/billing|parked', 'behind a parked one it is parked');
is(sql(q{SELECT waiting, lag > '0' FROM outbox.subscriptions}), '1|t', 'only the others wait');
drain();
is(sql('SELECT waiting, lag FROM outbox.subscriptions'), '0|', 'parked messages have no lag');
is(state_of('c/1'), 'OUTBOX/billing|accepted', 'a handled message is accepted');
is(sql(q{SET ROLE watcher; SELECT count(*), bool_or(last_error ~ 'secret') FROM outbox.parked_messages}), '5|f',
	'a monitor sees them without the error');
is(sql('SET ROLE other; SELECT count(*) FROM outbox.own_parked_messages'), 0, 'another consumer sees none');
is(states("outbox.unsubscribe($queue)"), '55000', 'unsubscribe() loses no stored message');
like(error_of("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT outbox.discard_parked($queue)"), qr/isolation level/,
	'a discard needs a fresh snapshot');

is(app("SELECT outbox.retry_parked($queue, @{[ parked_id('b/2') ]})"), 2, 'a message is retried with its aggregate');
is(receive(), 'b/1#2', 'the failed one comes first');
give_back('b/1', 2, q{'secret'});
is(parked(), 'a/1 a/2 a/3 b/1 b/2', 'it is parked again when it fails again');
like(error_of("SELECT outbox.discard_parked($queue, (SELECT id FROM outbox.own_parked_messages WHERE false))"), qr/must not be null/,
	'an id that was not found does not mean all');
is(app("SELECT outbox.discard_parked($queue, @{[ parked_id('a/1') ]})"), 1, 'one message is discarded');
is(parked() . receive(), 'a/2 a/3 b/1 b/2', 'the rest of its aggregate stays parked');
is(state_of('a/1') . put('a/1'), 'OUTBOX/billing|discarded', 'it is neither called handled, nor stored again');
is(sql("SET ROLE ops; SELECT outbox.retry_parked($queue)"), 4, 'an operator retries all');
like(drain(), qr{^c/1 (?=.*a/2.*a/3)(?=.*b/1.*b/2)(\S+ ?){4}$}, 'they are handled in order');

put(qw(d/1 d/2 e/1));
park('d/1');
is(app("SELECT outbox.discard_parked($queue)"), 2, 'a discard of all takes only parked messages');
is(state_of('e/1'), 'OUTBOX/billing|waiting', 'and leaves the others');

# Statistics of many short aggregates must not make a removal search a long one.
new_queue('max_attempts => 1');
app(q{SELECT outbox.put_message('billing', 'order', 'long', i::text, '{}', id_of('long/' || i))
	FROM generate_series(1, 300) i});
park('long/1');
flood($node, 30_000);
sql('ANALYZE outbox.queued_message');
my $one = sql('SELECT id FROM outbox.queued_message WHERE event_id = ' . id_of('long/150'));
my $reads = q{SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relname ^@ 'queued_message';};
my ($before, $discarded, $after) =
  split(/\n/, sql("BEGIN; $reads SELECT outbox.discard_parked($queue, $one); $reads COMMIT"));
ok($discarded == 1 && $after - $before < 20, 'a discard looks each message up, however long its aggregate is')
  or diag('rows read: ' . ($after - $before));

# The messages fail against the order of their ids and event ids. An open retry of one stops both calls halfway.
foreach my $call (qw(discard_parked rewind_subscription))
{
	my ($retry, $removal, $middle) = map { app_session() } 1 .. 3;

	new_queue('max_attempts => 1');
	put(qw(a/1 b/1 c/1));
	park(qw(c/1 b/1 a/1));
	$removal->query_safe('SET enable_seqscan = off; SET enable_bitmapscan = off');
	$middle->query_safe("BEGIN; SELECT outbox.retry_parked($queue, @{[ parked_id('b/1') ]})");
	$retry->query_until(qr/sent/, "\\echo sent\nSELECT outbox.retry_parked($queue), 'done';\n");
	is_waiting('retry_parked');
	$removal->query_until(qr/sent/, "\\echo sent\nSELECT outbox.$call($queue), 'done';\n");
	is_waiting($call);
	$middle->query_safe('ROLLBACK');
	like(join(' ', map { ($_->query('SELECT 0'))[0] } $retry, $removal), qr/done.*done/s,
		"a retry of all does not deadlock with $call()");
	$_->quit foreach $retry, $removal, $middle;
}

# --------------------------------------------------------- failing messages

sub park_message { my ($name) = @_; return "SELECT outbox.park_message('billing', id_of('$name'));" }

new_queue();
put(qw(a/1 a/2 b/1 c/1));
is(app(park_message('a/1')), 'f', 'a message that has not failed is not parked');
receive();
is(app(park_message('a/1')), 'f', 'nor is one during its first lease');
give_back('a/1', 1, q{'secret'}, q{'1 hour'});
give_back('b/1', 1, q{'secret'}, q{'0'});
receive();
is( app(q{SELECT aggregate_id, payload, attempts, last_error, next_attempt_at > now() + '59 min'
		FROM outbox.own_failing_messages ORDER BY id}),
	"a|{}|1|secret|t\nb|{}|2|secret|",
	'failing messages are listed with their next attempt, unless one is running');
is(sql(q{SET ROLE watcher; SELECT count(*), bool_or(last_error ~ 'secret') FROM outbox.failing_messages}), '2|f',
	'a monitor sees them without the error');
is(sql('SET ROLE other; SELECT count(*) FROM outbox.own_failing_messages'), 0, 'another consumer sees none');
sql(q{CREATE ROLE auditor; SELECT outbox.grant_reader('auditor')});
is(sql('SET ROLE auditor; SELECT DISTINCT payload, last_error FROM outbox.failing_messages'), '{}|secret',
	'a reader sees all');
sql(q{SELECT outbox.revoke_reader('auditor')});
is( states(
		map { "set_config('role', '$_->[0]', true); $_->[1]" } [ 'watcher', 'SELECT data FROM outbox.failing_messages' ],
		(map { [ $_, 'SELECT id FROM outbox.failing_messages' ] } qw(other auditor)),
		(map { [ $_, park_message('a/1') ] } qw(other watcher))),
	join(' ', ('42501') x 5),
	'other roles neither read nor park them');
is(states(map { "outbox.park_message($_)" } q{'none', id_of('')}, q{NULL, id_of('')}, q{'billing', NULL}),
	'42704 22004 22004', 'wrong arguments are refused');

$first->query_safe('BEGIN;' . take('b/1'));
is(app("SET lock_timeout = '10s';" . park_message('b/1')), 'f', 'parking does not wait for a handler');
$second->query_until(qr/sent/, "\\echo sent\nBEGIN; SELECT outbox.rewind_subscription($queue);\n");
is_waiting('rewind_subscription');
is(app("SET lock_timeout = '10s';" . park_message('a/1')), 'f', 'nor for a rewind that does');
$_->query_safe('ROLLBACK') foreach $first, $second;
is(sql('SET ROLE ops;' . park_message('a/1') . park_message('a/1')), "t\nf", 'an operator parks a message, once');
is(app(park_message('b/1')), 't', 'a repeated attempt is parked until it is taken');
like(error_of(take('b/1')), qr/cannot be taken/, 'its handler then gets no further');
my $due_at_once = q{SELECT outbox.give_back('billing', id_of('c/1'), 1, 'malformed', '0');};
is(app("BEGIN; $due_at_once" . park_message('c/1') . 'COMMIT'), "t\nt", 'a handler parks its own message');
is(parked() . app('SELECT id FROM outbox.own_failing_messages') . drain(), 'a/1 a/2 b/1 c/1',
	'they are parked with their aggregates, and no longer failing');
is(app(q{SELECT last_error FROM outbox.own_parked_messages WHERE aggregate_id = 'c'}), 'malformed', 'the error stays');
app("SELECT outbox.retry_parked($queue)");
like(drain(), qr{^(?=.*a/1.*a/2)(?=.*b/1)(?=.*c/1)(\S+ ?){4}$}, 'a retry handles each of them in order');

sub discard_message { my ($name) = @_; return "SELECT outbox.discard_message('billing', id_of('$name'));" }

new_queue();
put(qw(a/1 a/2 a/3 b/1 b/2 c/1 c/2 d/1 e/1));
receive();
give_back($_, 1, q{'secret'}, q{'1 hour'}) foreach qw(a/1 c/1);
give_back('d/1', 1, q{'secret'}, q{'0'});
snooze('b/1', 1, '1 hour');
app(park_message('c/1'));
is(app(join('', map { discard_message($_) } qw(a/2 c/1 c/2 e/1))), "f\nf\nf\nf",
	'discard_message() leaves a message that waits, is parked or has its first attempt');
is(states(map { "set_config('role', '$_', true); " . discard_message('a/1') } qw(other watcher)), '42501 42501',
	'other roles may not call it');
is(states(map { "outbox.discard_message($_)" } q{'none', id_of('')}, q{NULL, id_of('')}, q{'billing', NULL}),
	'42704 22004 22004', 'it refuses wrong arguments');
like(error_of('BEGIN ISOLATION LEVEL REPEATABLE READ;' . discard_message('a/1')), qr/isolation level/,
	'it needs a fresh snapshot');
app(take('e/1'));
receive();
$first->query_safe('BEGIN;' . take('d/1'));
is(app("SET lock_timeout = '10s';" . discard_message('d/1')), 'f', 'it does not wait for a handler');
$second->query_until(qr/sent/, "\\echo sent\nBEGIN; SELECT outbox.rewind_subscription($queue);\n");
is_waiting('rewind_subscription');
is(app("SET lock_timeout = '10s';" . discard_message('a/1')), 'f', 'nor for a rewind that does');
$_->query_safe('ROLLBACK') foreach $first, $second;
app(take('d/1'));
is(sql('SET ROLE ops;' . discard_message('a/1') . discard_message('a/1')), "t\nf",
	'an operator discards a failing message, once');
is(app(discard_message('b/1')), 't', "the queue's role discards a snoozed one");
is(state_of('a/1') . put('a/1'), 'OUTBOX/billing|discarded', 'it is neither called handled, nor stored again');
put('a/4');
is(parked(), 'c/1 c/2', 'nothing is parked by that');
like(drain(), qr{^(?=.*a/2.*a/3.*a/4)(?=.*b/2)(\S+ ?){6}$}, 'and their aggregates go on in order');

# --------------------------------------------------------- snoozed messages

my $snoozed = q{SELECT aggregate_id, attempts, error_code IS NULL AND last_error IS NULL,
	next_attempt_at > now() + '59 min' FROM outbox.failing_messages ORDER BY id};

new_queue('max_attempts => 2');
put(qw(a/1 a/2 b/1));
receive();
give_back('b/1', 1, q{'secret'}, q{'0'});
receive();
is(join(' ', map { snooze('b/1', 2, '0') . receive() } 1 .. 3), 'tb/1#2 tb/1#2 tb/1#2', 'a snooze counts no attempt');
is(snooze('a/1', 2, '1 hour') . snooze('a/2', 1, '1 hour'), 'ff', 'only a running attempt can be snoozed');
is(snooze('a/1', 1, '1 hour') . snooze('b/1', 2, '1 hour') . snooze('a/1', 1, '0'), 'ttf', 'and only once');
is(receive(), '', 'its aggregate waits');
is(sql("SET ROLE $_; $snoozed"), "a|0|t|t\nb|1|t|t", "$_ sees snoozed messages without an error, even after a failure")
  foreach qw(watcher NONE);
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason IN ('subscription_failing', 'messages_parked')}), 0,
	'health() reports no failure');
is(app(q{SELECT last_error ~ 'secret|handler' IS TRUE, waiting, lag > '0' FROM outbox.subscriptions}), 'f|3|t',
	'but they wait, and age');
is(app(park_message('a/1') . park_message('b/1')), "t\nt", 'snoozed messages can be parked');
is(app(q{SELECT string_agg(concat_ws(' ', aggregate_id, attempts, error_code, last_error ~ 'snoozed'), ', ' ORDER BY id)
		FROM outbox.own_parked_messages}),
	'a 0 38000 t, a 0 55000 f, b 1 38000 t', 'and are then shown as the cause of the parked ones');
app("SELECT outbox.retry_parked($queue)");
is(sql('SELECT count(*) FROM outbox.failing_messages'), 0, 'a retry does not make them failing');
like(drain(), qr{^(?=.*a/1.*a/2)(?=.*b/1)(\S+ ?){3}$}, 'and handles each of them in order');

put('c/1');
receive();
snooze('c/1', 1, '0');
receive();
give_back('c/1', 1, q{'secret'}, q{'1 hour'});
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'subscription_failing'}), 1,
	'a failure after a snooze is reported');
is( states(
		map { "outbox.snooze_message($_)" } q{'none', id_of(''), 1, '0'}, q{'billing', NULL, 1, '0'},
		q{'billing', id_of(''), 1, NULL}, q{'billing', id_of(''), 1, '-1 s'}, q{'billing', id_of(''), 1, '2 years'}),
	'42704 22004 22004 22023 22023', 'a negative or endless snooze is refused');
is(states(map { "set_config('role', '$_', true); SELECT outbox.snooze_message('billing', id_of(''), 1, '0')" }
		qw(other watcher)),
	'42501 42501', 'so is that of another role');

# ----------------------------------------------------------- erase_received

new_queue();
sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'mail', 'other'), outbox.put_message('mail', 'order', 'a', '1', '{}')});
put(qw(a/1 a/2 b/1));
receive();
give_back('a/1', 1, q{'secret'}, q{'1 hour'});
is(app(q{SELECT outbox.erase_received('order', 'a')}), 2, 'a consumer erases an aggregate in its own queues');
is(sql(q{SELECT count(*) FROM outbox.queued_message WHERE last_error = 'secret'}), 0, 'with its error');
is(sql(q{SET ROLE ops; SELECT outbox.erase_received('order', 'a')}), 1, 'an operator in all');
is(put('a/2'), '', 'the inbox stays');
put(qw(b/2 a/3));
$first->query_safe('BEGIN;' . take('b/1'));
$second->query_until(qr/sent/, "\\echo sent\nSELECT outbox.erase_received('order', 'b');\n");
is_waiting('erase_received');
put('c/1');
is(drain(), 'a/3 c/1', 'an erasure that waits for a handler holds up nothing else');
$first->query_safe('ROLLBACK');
is($second->query_safe('SELECT 0'), "2\n0", 'it then also removes the message that was not handled');
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'mail')});

# ------------------------------------------------------- rewind, and reset

new_queue();
sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'mail', 'app'), outbox.put_message('mail', 'order', 'm', '1', '{}')});
put(qw(a/1 b/1 c/1));
receive();
$first->query_safe('BEGIN;' . take('b/1'));
like(error_of("SET lock_timeout = '10s'; SELECT outbox.unsubscribe($queue)"),
	qr/has stored messages.*HINT: .*can repeat effects/s,
	'unsubscribe() refuses without stopping the handlers, and names the price of forgetting');
$second->query_until(qr/sent/, "\\echo sent\nBEGIN; SELECT outbox.rewind_subscription($queue);\n");
is_waiting('rewind_subscription');
app(q{CALL drain('mail')});
is(effects(), 'm/1', 'a rewind stops no other queue');
$first->query_safe(take('a/1') . 'COMMIT');
is($second->query_safe(q{COMMIT; SELECT 'done'}) =~ /done/, 1, 'it waits for a batch that is taken in any order');
like(error_of(take('c/1')), qr/cannot be taken/, 'a message from before the rewind has no effect after it');
isnt(put('a/1'), '', 'the events are new again');
$_->quit foreach $first, $second;

sql('INSERT INTO outbox.allow_reset VALUES (current_database())') if with_kit();
sql('SELECT outbox.reset()');
is(receive(), '', 'reset() empties a queue');
isnt(put('a/1'), '', 'and keeps it');
like(error_of('TRUNCATE outbox.queue'), qr/must not be emptied/, 'a clean-up of all tables is refused');

new_queue('max_waiting => 2');
put(qw(a/1 a/2));
is(states(q{outbox.put_message('billing', 'order', 'b', '1', '{}')}), '53400', 'a full queue refuses put_message()');
drain();
isnt(put('b/1'), '', 'until it has room');

check_no_crash($node);
done_testing();
