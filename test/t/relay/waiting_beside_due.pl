# However many aggregates wait, the due events of the others are published. Scheduled events are counted apart and
# have no age. The limit on waiting aggregates makes health() critical, and lateness is known from the log.

use strict;
use warnings;

use IPC::Run;
use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.relay_memory = 1MB
outbox.lease_ttl = 10min
log_statement = none
jit = off
CONF
use_node($node, $db);
create_health_waits($node, $db);

# The records of so many aggregates are several times the relay's memory.
my $many = 20_000;
my $next_month = q{not_before => now() + interval '1 month'};

sub fill
{
	my ($type, @options) = @_;
	my $options = join('', map { ", $_" } @options);

	return sql("SELECT count(outbox.enqueue('$type', i::text, 'e', '{}'$options)) FROM generate_series(1, $many) i");
}

sub is_published
{
	my ($id) = @_;

	return wait_for_query($node, $db, "SELECT publish_state = 'published' FROM outbox.events WHERE event_id = '$id'");
}

sub order { return sql(q{SELECT outbox.enqueue('order', gen_random_uuid(), 'placed', '{}')}) }

sub counts_scheduled
{
	my ($count) = @_;

	return wait_for_query($node, $db, "SELECT sum(scheduled) = $count FROM outbox.stat_relays");
}

# --- scheduled
fill('reminder', $next_month);
ok(is_published(order()), 'an order passes many scheduled aggregates');
sql(q{SELECT outbox.enqueue('reminder', '1', 'behind', '{}')});
ok(counts_scheduled($many + 1), 'they are counted, with an event that is behind one of them');
ok(wait_for_query($node, $db, 'SELECT backlog = scheduled AND oldest_pending_age IS NULL FROM outbox.stream_status'),
	'the stream has nothing that is due');
is(sql('SELECT backlog, oldest_pending_age FROM outbox.status()'), ($many + 1) . '|', 'they are pending, without an age');
like(sql('SELECT outbox.report_html()'), qr/20\S* scheduled, none due/, 'the report tells them apart');
IPC::Run::run([ 'outbox-top', '-d', $node->connstr($db) ], '<', \'', '>', \my $screen);
like($screen, qr/^Waiting (\S+)  scheduled \1  (?!.*oldest)/m, 'so does outbox-top');

alter_system($node, q{outbox.lag_warning = '1s'});
wait_for_query($node, $db, q{SELECT clock_timestamp() > max(created_at) + interval '2 s' FROM outbox.events});
is(reasons(), 'ok', 'they are not late');
sql(q{CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1); SELECT outbox.capture('items')});
is($node->psql($db, "SET statement_timeout = '@{[ slack(20) ]}s'; CALL outbox.backfill('items')"),
	0, 'a backfill does not wait for them');

$node->restart;
ok(is_published(order()), 'an order passes them after a restart');

# --- the limit
alter_system($node, "outbox.max_waiting_aggregates = $many");
reason('critical', 'too_many_waiting', 'outbox.max_waiting_aggregates');
my $held = order();
reason('warning', 'backlog_late', 'the event at position \d+ has been waiting');
alter_system($node, 'outbox.max_waiting_aggregates = DEFAULT');
ok(is_published($held), 'a higher limit lets the relay go on');
healthy('below the limit');

# --- an outside relay that keeps its lease, but reads no more
alter_system($node, 'outbox.workers = 0');
ok(wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()'), 'the relay has gone');
my $first = order();
my $session = $node->background_psql($db);
is($session->query_safe(q{SELECT event_id FROM outbox.claim(10, '0')}), $first, 'one claim finds an order behind them');
$session->query_safe("SELECT outbox.settle(ARRAY[outbox.position_of('$first')])");
healthy('all that is due is published');
order();
reason('warning', 'backlog_late', 'the event at position \d+ has been waiting');
$session->quit;
alter_system($node, 'outbox.workers = 2');

# --- paused, failing and routed, with two relays
sql(q{SELECT outbox.route('reminder', 'REMINDERS_{partition}', 'reminders.{partition}', partitions => 4)});
sql(q{SELECT outbox.pause('mail')});
fill('mail');
ok(is_published(order()), 'an order passes many paused aggregates');
$many /= 4;
fill('lost', q{subject => 'no.stream'});
ok(is_published(order()), 'and many that are retried');
is(sql(q{SELECT count(*), sum(scheduled) FROM outbox.stream_status WHERE scheduled > 0}),
	'4|20001', 'each stream has its count');
sql(q{SELECT outbox.resume('mail')});
ok(wait_for_query($node, $db, q{SELECT published = 20000 FROM outbox.stat_aggregate_types WHERE aggregate_type = 'mail'}),
	'the paused events go on');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');

check_no_crash($node);
done_testing();
