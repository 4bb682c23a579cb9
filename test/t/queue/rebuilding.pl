# A queue gets its history from a replay and then goes live, by the steps of docs/read-models.md.
use strict;
use warnings;

use OutboxDocs;
use OutboxHealth;
use OutboxQueue;
use OutboxRebuild;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms");
my $queue = q{'OUTBOX', 'totals'};
my $start = "SELECT outbox.subscribe_queue($queue, subject => 'outbox.order.>', partitions => 1, max_attempts => 25)";

sub is_right
{
	my ($name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return is(sql('SELECT id::int, total FROM order_totals WHERE NOT deleted ORDER BY 1'),
		sql('TABLE orders ORDER BY 1'), $name);
}

prepare_rebuilds($node);
change_orders(10);
$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 30}');

# --- a new queue, whose stream lacks its oldest events
start_loop('writer');
on_call(step('hold_queue'));
reason('warning', 'queue_rebuilding', 'queue OUTBOX/totals is held since');
becomes('SELECT held > 0 FROM outbox.subscriptions');
is(sql('SELECT count(*) FROM outbox.queued_message'), 0, 'a held queue stores nothing');
replay('REBUILD');
on_call(rebuild_from('REBUILD'));
reason('warning', 'queue_rebuilding', 'has not handled all of its history');
is(sql('SELECT stream FROM outbox.subscriptions'), 'OUTBOX', 'the subscription of the history goes by itself');
start_loop('handler');
no_longer_rebuilds();
stop_loop('writer');
has_each_change(0, 'a new queue has each event once and in order');
is_right('and its read model equals the table');
is(sql(q{SELECT DISTINCT stream, substring(subject FROM '^\w+\.\w+') FROM seen}), 'OUTBOX|outbox.order',
	'the handler sees the live stream and subjects');
healthy('after the rebuild');
like(error_of("SELECT outbox.rewind_subscription($queue)"), qr/was built from a replay/, 'a whole rewind is refused');

# --- the same queue again. It is small, so the history waits for the handler, and its worker is killed meanwhile.
start_loop('writer');
on_call(step('hold_queue'));
replay('SECOND');
stop_loop('handler');
app("SELECT outbox.subscribe_queue($queue, max_waiting => 50)");
on_call(rebuild_from('SECOND'));
stored(50) or die 'the history does not arrive';
reason('warning', 'queue_rebuilding', 'reads its history from stream SECOND');

my $rows = q{SELECT xmin, * FROM outbox.subscription ORDER BY id};
my $before = sql($rows);

app($start);
like(error_of("SELECT outbox.resume_subscription($queue)"), qr/stays held/, 'a resume does not cut the history short');
is(sql($rows), $before, 'and neither does it change anything, nor does the start of an application');

my $worker = q{SELECT pid FROM outbox.subscriptions WHERE stream = 'SECOND'};

relay_node()->safe_psql('postgres', "SELECT pg_terminate_backend(($worker), 10000)");
if (with_kit())
{
	relay_node()->stop('immediate');
	relay_node()->start;
}
app("SELECT outbox.subscribe_queue($queue, max_waiting => 100000)");
start_loop('handler');
no_longer_rebuilds();
stop_loop('writer');
has_each_change(0, 'a rebuild outlasts its worker');
is_right('and its read model equals the table');

# --- a queue that is far behind, in a stream that reaches further back than the replay
on_call("SELECT outbox.pause_subscription($queue)");
change_orders(2);
# A sidecar dates an event when it reads it.
sql(q{UPDATE orders SET total = 1000; SELECT outbox.flush('60 s')});

my $kept_from = sql('SELECT clock_timestamp()');

change_orders(2);
becomes("SELECT clock_timestamp() > '$kept_from'::timestamptz + interval '12 s'");
on_call(step('hold_queue'));
is(on_call("SELECT outbox.resume_subscription($queue)"), 't', 'a resume ends a pause');
reason('warning', 'queue_rebuilding', 'is held since');
replay('THIRD', "from_time => '$kept_from'");
like(error_of(rebuild_from('THIRD')), qr/may lack the oldest events/, 'a replay with a start needs your word');
on_call(rebuild_from('THIRD', 'partial => true'));
has_each_change(1001, 'events from before the history do not follow it');

# --- from the table
my $caught_up = step('caught_up') =~ s/interval '\d+ s'/interval '1 s'/r;

sub catch_up { my $now = sql('SELECT now()'); return becomes($caught_up =~ s/'\d{4}-[^']+'/'$now'/r) }

$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 5}');
app(step('partial => true'));
catch_up();
sql(step('outbox.backfill'));
change_orders(0);
becomes('SELECT count(*) = 20 FROM order_totals');
is_right('a partial rewind and a backfill rebuild it too');

stop_loop('handler');
is(scalar(() = blocks('docs/read-models.md')), 8, 'the page has no block that this file leaves out');
check_no_crash($node);
done_testing();
