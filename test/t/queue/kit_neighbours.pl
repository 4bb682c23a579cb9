# A source's queues beside its publishing, a second run of the kit, a copy, and the move to the extension.
use strict;
use warnings;

use OutboxBridge qw(bridge_to end_lease);
use OutboxDocs;
use OutboxHealth qw(remedy_statements);
use OutboxQueue;
use OutboxSource;
use OutboxSql qw(use_node sql_in);
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'max_worker_processes = 16');

sub sidecar { my ($query) = @_; return sql_in('postgres', $query) }
sub sidecar_refuses { my @calls = @_; return join(' ', map { $_->[0] } sqlstates($node, 'postgres', @calls)) }

sub has_reason
{
	my ($verdict, $reason) = @_;
	my $query = "SELECT bool_or((verdict, reason) = ('$verdict', '$reason')) FROM outbox.health()";

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, 'shop', $query), "$verdict $reason");
}

add_source($node);
prepare_queue($node, 'shop');
sql_in('postgres', q{ALTER ROLE sidecar SET default_transaction_isolation = 'serializable'});
bridge_to($node, 'postgres', $node);
enqueue('first/1');

# ------------------------------------------------- no queue holds up publishing

my $bridge = q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox bridge'};
my $bridge_pid = sidecar($bridge);
source_sql($node, 'owner', q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', 'app', max_waiting => 3),
	outbox.subscribe_queue('ABSENT', 'lost')});
has_reason('critical', 'subscription_stopped');
enqueue(map { "a/$_" } 1 .. 9);
has_reason('warning', 'queue_full');
is(sidecar($bridge), $bridge_pid, 'new queues do not restart the bridge');
is(sidecar('SELECT verdict FROM outbox.health()'), 'ok', "a queue's trouble leaves the sidecar ready");

my $locker = $node->background_psql('shop');
$locker->query_safe(q{BEGIN; SELECT outbox.pause_subscription('ABSENT', 'lost');
	LOCK outbox.subscription, outbox.queue, outbox.queue_room, outbox.queued_message, outbox.source_filler});
enqueue('a/10');
is($nats->info('OUTBOX')->{last_seq}, 11, 'events are published while queues are full, locked and without a stream');
like(sql(q{SELECT detail FROM outbox.health() WHERE reason = 'tables_locked'}), qr/queues/, 'health() names the lock');
$locker->query_safe('COMMIT');
$locker->quit;
sql(q{SELECT outbox.unsubscribe('ABSENT', 'lost'), outbox.subscribe_queue('OUTBOX', 'billing', max_waiting => 100)});
ok(wait_until(60, sub { drain() eq join(' ', 'first/1', map { "a/$_" } 1 .. 10) }), 'the queue then gets them all');

sql('ALTER TABLE outbox.queued_message ADD CONSTRAINT refuses CHECK (false)');
enqueue('a/11');
ok( wait_for_query($node, 'shop', q{SELECT EXISTS (SELECT FROM outbox.health()
		WHERE detail ~ 'constraint "refuses"' AND remedy ^@ 'Correct what the error names')}),
	'health() sends the operator to the source if the source refuses a message');
sql('ALTER TABLE outbox.queued_message DROP CONSTRAINT refuses');
ok(wait_until(60, sub { drain() =~ m{a/10 a/11$} }), 'the message is stored once that is corrected');

# ------------------------------------------------------- calls on the sidecar

is( sidecar_refuses(
		map { "SELECT outbox.$_" } q{subscribe_queue('OUTBOX', 'billing')}, q{subscribe_queue('OUTBOX', 'own')},
		map { "$_('OUTBOX', 'billing')" } qw(unsubscribe pause_subscription rewind_subscription)),
	join(' ', ('55000') x 5),
	"the sidecar neither creates queues nor changes its source's");
is(sidecar(q{SELECT remaining IS NULL FROM outbox.erase('order', 'none') WHERE place = 'queues'}), 't',
	"its erase() does not vouch for the source's queues");

sidecar(q{CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'former', 'public.handle')});
sql(q{SELECT outbox.subscribe_queue('OUTBOX', 'former', from_now => true)});
wait_until(60, sub { sidecar(q{SELECT progress->'queues' FROM outbox.bridge_source}) eq
	sql('SELECT version FROM outbox.source_queues') });
sidecar(q{SELECT outbox.unsubscribe('OUTBOX', 'former')});
ok(wait_for_query($node, 'shop', q{SELECT state <> 'not running' FROM outbox.subscriptions WHERE durable = 'former'}),
	"a queue takes the place of the sidecar's own subscription once that has ended");
sql(q{SELECT outbox.unsubscribe('OUTBOX', 'former', forget => true)});
wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.subscriptions');

# The worker of the queue has the only connection that the role may have.
sidecar(q{ALTER ROLE sidecar CONNECTION LIMIT 1});
wait_for_query($node, 'postgres', q{SELECT count(*) = 2 FROM pg_stat_activity WHERE usename = 'sidecar'});
sidecar(q{SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox bridge'});
sql(q{SELECT outbox.enqueue('order', 'z', '1', '{}')});
ok(wait_for_query($node, 'shop', q{SELECT bool_and(publish_state = 'published') FROM outbox.events}),
	'the worker of a queue gives its connection up for the bridge');
sidecar(q{ALTER ROLE sidecar CONNECTION LIMIT -1});
wait_until(60, sub { drain() =~ m{z/1} });

my $columns = q{SELECT relname, attname, atttypid::regtype FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
	WHERE attnum > 0 AND relname IN ('subscriptions', 'parked_messages', 'own_parked_messages') ORDER BY 1, attnum};
my $calls = q{SELECT proname, pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc
	WHERE proname = ANY ('{subscribe_queue, receive, take, give_back, put_message, erase_received, unsubscribe,
		pause_subscription, resume_subscription, rewind_subscription, forget_missed, take_over_consumer, retry_parked,
		discard_parked, handled_by, snooze_message, discard_message}') ORDER BY 1};
is(sql("$columns; $calls"), sidecar("$columns; $calls"), 'both editions have the same calls and views');

sql_in('postgres', q{CREATE DATABASE latin OWNER owner TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'});
run_kit($node, 'latin');
is((sqlstates($node, 'latin', q{SELECT outbox.subscribe_queue('OUTBOX', 'q')}))[0][0], '0A000', 'a queue needs UTF8');

# --------------------------------------------------- a second run, and a copy

enqueue(qw(b/1 b/2 c/1));
stored(3);
is(receive(), 'b/1 c/1', 'messages are stored and leased');
give_back('b/1', 1, q{'failed'}, q{'0'});

my $handler = app_session();
$handler->query_safe('BEGIN;' . take('c/1'));
run_kit($node);
$handler->query_safe('COMMIT');
$handler->quit;
is(sql('SELECT count(*) FROM outbox.queued_message'), 2, 'the kit runs again beside a handler, and keeps the messages');
is(sql(q{SELECT fact FROM outbox.trace(id_of('b/2')) WHERE value = 'OUTBOX/billing'}), 'waiting in',
	'trace() does not call a stored message accepted');

sidecar('SELECT outbox.unbridge()');
is(sidecar('SELECT count(*) FROM outbox.subscriptions'), 0, 'unbridge() ends the filling');
sidecar(q{SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE datname = 'shop'});
sidecar('CREATE DATABASE copy TEMPLATE shop OWNER owner');
use_node($node, 'copy');
like(error_of('SELECT outbox.source_detach()'), qr/WARNING: .*own NATS/s, 'a copy is told what its queues need');
is(receive() . sql('SELECT state FROM outbox.subscriptions; SELECT list FROM outbox.source_queues'), "paused\n[]",
	'a detached copy gives its handlers nothing, and its sidecar no queue to fill');
my $resume = sql(q{SELECT remedy FROM outbox.health() WHERE reason = 'subscription_paused'});
like($resume, qr/copy.*own NATS server or account.*resume_subscription/, 'health() warns before it advises to resume');
is(sql(remedy_statements($resume)) . sql('SELECT paused FROM outbox.subscription'), 'tf', 'and its statement runs');
use_node($node, 'shop');

# ------------------------------------------------- the move to the extension

my ($move) = grep { /outbox_kit/ } map { $_->{text} } blocks('docs/upgrading.md');

sql(q{CREATE ROLE auditor; SELECT outbox.grant_reader('auditor')});
end_lease($node);
like(sql($move =~ s/^.*source_move_events.*\n//mr =~ s/COMMIT;/SELECT durable FROM outbox.subscriptions; ROLLBACK;/r),
	qr/^billing$/m, 'without the step for the events, the move still takes the queues along');
my $migration = q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', 'app')};
source_sql($node, 'owner', $migration);
sql(q{SELECT outbox.hold_queue('OUTBOX', 'billing')});
my ($grant) = error_of("TRUNCATE effects; $move") =~ /WARNING: [^\n]*manage all queues.*?(GRANT [^;]*)/s;
sql($grant // '');
is(error_of("SET ROLE owner; $migration"), '', "after the hint of the move, the owner's migration runs again");
has_reason('warning', 'queue_rebuilding');
is(sql(q{SELECT outbox.resume_subscription('OUTBOX', 'billing')}), 't', 'a hold outlasts the move');
enqueue(qw(b/3 d/1));
ok(wait_until(60, sub { drain() =~ m{^(?=.*d/1)(?=.*b/1.*b/2.*b/3)(\S+ ?){4}$} }),
	'the extension goes on with the stored messages, and at the same position')
  or diag(effects());
is(sql('SELECT duplicates, missed, doubts FROM outbox.subscriptions'), '0|0|0', 'nothing is repeated or missed');
check_library_calls('after the move', 'auditor');

sql(q{DROP SCHEMA outbox_kit CASCADE; SELECT outbox.hold_queue('OUTBOX', 'billing');
	SELECT outbox.replay(target_stream => 'LATER', target_prefix => 'later')});
wait_for_query($node, 'shop', q{SELECT state = 'done' FROM outbox.replays});
like(error_of(q{SELECT outbox.rebuild_queue('OUTBOX', 'billing', 'LATER', 'later')}), qr/may lack the oldest/,
	'a rebuild knows that the log lacks the events of the kit');

check_no_crash($node);
done_testing();
