# health() reports a late event wherever it is, although an outside relay keeps its lease. An event's age counts from
# when it is due, also for a relay that has just started.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife qw(:DEFAULT freeze_asleep);
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.workers = 0
outbox.lease_ttl = 10min
outbox.lag_warning = 1s
outbox.allow_reset = on
outbox.stream_config = '{"max_msg_size": 2000}'
log_statement = none
jit = off
CONF
use_node($node, $db);
create_health_waits($node, $db);
my $session = $node->background_psql($db);

sub enqueue_many
{
	my ($type, $count, $delay) = @_;
	my $time = defined $delay ? "now() + interval '$delay'" : 'NULL';

	return sql("SELECT count(outbox.enqueue('$type', i::text, 'e', '{}', not_before => $time)) FROM generate_series(1, $count) i");
}

sub claim { return $session->query_safe(q{SELECT count(*) FROM outbox.claim(100, '0')}) }

# The session settles all that is due.
sub catch_up
{
	my $settle = q{SELECT outbox.settle(array(SELECT position FROM outbox.claim(100, '0') UNION SELECT position FROM outbox.events WHERE aggregate_type = 'order'))};

	return ok(wait_until(60, sub { $session->query_safe($settle); reasons() eq 'ok' }), 'all is well again');
}

sub is_late { return reason('warning', 'backlog_late', 'has been waiting') }

# --- an event behind a scheduled one is due only since that one is, or has been discarded
alter_system($node, q{outbox.lag_warning = '1h'});
foreach my $delay ('-1 s', '1 month')
{
	enqueue_many('order', 1, $delay);
	enqueue_many('order', 1);
	sql(q{UPDATE outbox.log SET created_at = now() - interval '1 day'});
	my $head = sql('SELECT max(position) - 1 FROM outbox.log');
	claim();
	sql("SELECT outbox.discard('cancelled', event_id) FROM outbox.events WHERE position = $head AND not_before > now()");
	$session->query_safe("SELECT outbox.settle('{$head}')");
	wait_until(60, sub { claim(); sql("SELECT max(position) = $head FROM outbox.watermark") eq 't' }) or die 'no watermark';
	wait_until(60, sub { claim(); sql('SELECT oldest_pending_age FROM outbox.status()') ne '' }) or die 'no age';
	is(reasons(), 'ok', "the successor of an event for $delay from now is not late");
	catch_up();
}
alter_system($node, 'outbox.lag_warning = DEFAULT');

claim();
my $cancelled = sql(q{SELECT outbox.enqueue('order', '1', 'e', '{}', not_before => 'infinity')});
claim();
sql("SELECT outbox.discard('cancelled', '$cancelled')");
claim() for 1 .. 2;
enqueue_many('order', 1);
note 'unread, after a discarded event of its aggregate';
is_late();
my $locker = $node->background_psql($db);
$locker->query_safe('BEGIN; LOCK TABLE outbox.log');
like(reasons(), qr/^critical tables_locked(, warning worker_waits_for_lock)?$/,
	'a log that cannot be searched is not ok');
$locker->query_safe('COMMIT');
$locker->quit;
catch_up();

enqueue_many('reminder', 30, '1 month');
enqueue_many('reminder', 30);
enqueue_many('order', 1);
note 'unread, after many events that wait for their predecessors';
is_late();
catch_up();

enqueue_many('reminder', 2500, '1 month');
enqueue_many('order', 1);
ok(wait_until(60, sub { claim() == 1 }), 'an order is claimed behind thousands of scheduled events');
note 'claimed and never settled';
is_late();
catch_up();

enqueue_many('order', 1, '1 s');
claim();
note 'read before it was due, and never claimed';
is_late();
catch_up();

my $other = $node->background_psql($db);
$other->query_safe(q{BEGIN; SELECT outbox.enqueue('order', 'slow', 'e', '{}')});
claim();
$other->query_safe('COMMIT');
note 'committed after the relay had read past it';
is_late();
catch_up();

my $shares = sub { $other->query_safe(q{SELECT count(*) FROM outbox.claim(1, '0')}); claim(); reasons() eq 'ok' };
ok(wait_until(60, sub { $shares->() && sql('SELECT count(*) FROM outbox.status() WHERE slots = 32') == 2 }), 'two relays');
enqueue_many('order', 20);
$session->query_safe(q{SELECT outbox.settle(array(SELECT position FROM outbox.claim(100, '0')))}) for 1 .. 2;
$other->query_safe('SELECT outbox.release()');
$other->quit;
note 'left behind by another relay';
reason('warning', 'backlog_late', 'old events');
catch_up();

# --- a claim that cannot read all within its statement_timeout
enqueue_many('later', 100_000, '1 month');
enqueue_many('order', 1);
$session->query_safe('SELECT outbox.release()');
$session->quit;

# Each claim gets a third of the time that a whole read has just taken.
sub short_claims_arrive
{
	my $script = <<'SQL';
SELECT count(*), ceil(333 * extract(epoch FROM clock_timestamp() - now())) AS third FROM outbox.claim(10, '0') \gset
SELECT outbox.release();
SET statement_timeout = :third;
SQL
	my $claims = "SELECT aggregate_type FROM outbox.claim(10, '0');\n" x 40;
	my (undef, $claimed) = $node->psql($db, $script . $claims, on_error_stop => 0);

	return $claimed =~ /^order$/m;
}
ok(wait_until(120, \&short_claims_arrive), 'short claims get to an order behind many scheduled events');

# --- a worker that has read an event, and hangs before it is due
alter_system($node, 'outbox.workers = 1', q{outbox.poison_policy = 'block'});
enqueue_many('last', 1);
wait_for_query($node, $db, q{SELECT published_at IS NOT NULL FROM outbox.events WHERE aggregate_type = 'last'})
  or die 'the worker does not read to the end';
healthy('with a worker');
my $pid = relay_pid($node, $db);
my $scheduled = sql('SELECT sum(scheduled) FROM outbox.stat_relays');
enqueue_many('order', 1, slack(2) . ' s');
ok(wait_for_query($node, $db, "SELECT sum(scheduled) > $scheduled FROM outbox.stat_relays"), 'the worker has read it');
freeze_asleep($node, $pid);
is_late();
kill 'CONT', $pid;

# --- ages after a restart
sql('SELECT outbox.reset()');
sql(q{SELECT outbox.pause('held')});
my $due = sql(q{SELECT now() + interval '3 s'});
sql(qq{SELECT outbox.enqueue('held', '1', 'e', '{}', not_before => '$due'), outbox.enqueue('held', '1', 'behind', '{}'),
	outbox.enqueue('large', '1', 'e', to_jsonb(repeat('x', 3000)), not_before => '$due')});
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.dead_letters'), 'a scheduled event has become a dead letter');
$node->restart;
ok(wait_for_query($node, $db, q{SELECT backlog = 3 AND oldest_pending_age > '1.5 s' AND state = 'active' FROM outbox.status()}),
	'a new relay has read them');
is(sql("SELECT oldest_pending_age < clock_timestamp() - '$due' + interval '1 s' FROM outbox.status()"),
	't', 'their age counts from not_before');

check_no_crash($node);
done_testing();
