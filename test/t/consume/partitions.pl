# One call subscribes to all partitions of a route, and one call pauses, resumes or ends that.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
jit = off
max_worker_processes = 10
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 200ms
CONF
my $db = 'postgres';
use_node($node, $db);

sub as_service { my ($query) = @_; return sql("SET ROLE service; $query") }
sub subscribed { return sql(q{SELECT string_agg(concat(stream, '/', route), ' ' ORDER BY stream) FROM outbox.subscriptions}) }
sub has_handled { my ($count) = @_; return wait_for_query($node, $db, 'SELECT count(*) FROM effects', expected => $count) }
sub health { return sql(q{SELECT detail, remedy FROM outbox.health() WHERE detail ~ 'where its route leads'}) }

sub place_orders
{
	my ($count, $type) = @_;

	sql("SELECT count(outbox.enqueue('order', (i % 20)::text, '$type', '{}')) FROM generate_series(1, $count) i");
	wait_published($node, $db) or die 'the events are not published';
	return;
}

sub refused
{
	my ($query, $state, $pattern) = @_;
	my ($error) = sqlstates($node, $db, $query);

	return like("@$error", qr/^$state .*$pattern/s, "refused: $query");
}

sql(<<'SQL');
CREATE ROLE service LOGIN; CREATE ROLE stranger LOGIN;
SELECT outbox.grant_consumer('service'), outbox.grant_consumer('stranger');
CREATE TABLE effects (n serial, event_id uuid, stream text);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
	IF m.event_type = 'bad' THEN
		RAISE 'a bad order';
	END IF;
	INSERT INTO public.effects (event_id, stream) VALUES (m.event_id, m.stream);
END $$;
SELECT outbox.route('order', 'ORDERS', partitions => 2);
SQL

place_orders(60, 'placed');
as_service(q{SELECT outbox.subscribe('ORDERS', 'd', 'public.handle', subject => 'orders.*.order.>', max_attempts => 1)});
is(subscribed(), 'ORDERS_0/ORDERS ORDERS_1/ORDERS', 'one call subscribes to each partition');
ok(has_handled(60), 'all events are handled');
is(sql(q{
	SELECT count(*) FROM (SELECT e.position < lag(e.position) OVER (PARTITION BY e.aggregate_id ORDER BY f.n) AS late
		FROM effects f JOIN outbox.events e USING (event_id)) o WHERE late}), 0, 'each aggregate in order');

is(as_service(q{SELECT outbox.pause_subscription('ORDERS', 'd'), outbox.pause_subscription('ORDERS', 'd')}), 't|f', 'one call pauses');
is(sql(q{SELECT count(*) FROM outbox.subscriptions WHERE state = 'paused'}), 2, 'both partitions');
place_orders(20, 'paid');
is(as_service(q{SELECT outbox.resume_subscription('ORDERS', 'd')}), 't', 'one call resumes');
ok(has_handled(80), 'both partitions');

place_orders(20, 'bad');
ok(wait_for_query($node, $db, 'SELECT count(*), count(DISTINCT stream) FROM outbox.parked_messages', expected => '20|2'), 'both partitions park messages');
refused(q{SELECT outbox.unsubscribe('ORDERS', 'd')}, '55000', 'has parked messages');
is(as_service(q{SELECT outbox.discard_parked('ORDERS', 'd')}), 20, 'one call discards them');
foreach my $call (q{pause_subscription('ORDERS', 'd')}, q{unsubscribe('ORDERS', 'd')}, q{subscribe('ORDERS', 'd', 'public.handle')})
{
	like(($node->psql($db, "SET ROLE stranger; SELECT outbox.$call"))[2], qr/belongs to another role/, "another role may not call $call");
}

# ---------------------------------------------------------------- more partitions

is(health(), '', 'health() misses no partition');
sql(q{SELECT outbox.pause('order'); SELECT outbox.route('order', 'ORDERS', partitions => 3);
	SELECT outbox.resume('order')});
like(health(), qr/^subscription ORDERS\/d does not read ORDERS_2,/, 'until the route gets another one');
like(health(), qr/\|Wait until .* caught up.*repeat the call.*options that you have changed/,
	'the remedy neither overtakes older events nor brings back an earlier filter');
place_orders(20, 'shipped');
my $batch = sql(q{SELECT batch_id FROM outbox.replay(event_type => 'placed', dry_run => false)});
ok(wait_for_query($node, $db, "SELECT state FROM outbox.replays WHERE batch_id = '$batch'", expected => 'done'), 'old events are sent again, many to other partitions');
place_orders(20, 'delivered');
as_service(q{SELECT outbox.subscribe('ORDERS', 'd', 'public.handle', 'orders.*.order.>', from_now => true)});
is(health(), '', 'subscribing again adds the partition');
ok(wait_for_query($node, $db, q{SELECT count(*) FROM effects JOIN outbox.events USING (event_id) WHERE event_type = 'delivered'}, expected => 20), 'and the last events are handled');
is(sql('SELECT count(*), count(DISTINCT event_id) FROM effects'), '120|120', 'no event is skipped, and none is handled again in its new partition');

# ------------------------------------------------------------ limits, and the end

refused(q{SELECT outbox.subscribe_partitions('X', 'd', 'public.handle', 0)}, '22023', 'between 1 and 64');
refused(q{SELECT outbox.subscribe_partitions('X', 'd', 'public.handle', 5)}, '53400',
	'Raise max_worker_processes to at least 11, on standbys first');
refused(q{SELECT outbox.subscribe_partitions('X', 'd', 'public.handle', 30)}, '54000', 'the limit is 32');
refused(q{SELECT outbox.subscribe_partitions('ORDERS', 'd', 'public.handle', 1)}, '55000', 'in another way');
my $keeps_options = qr/without from_now\. In the same transaction, restore .*alter_subscription/;
like(error_of(q{SELECT outbox.subscribe_partitions('ORDERS', 'd', 'public.handle', 1)}), $keeps_options,
	'the hint for a change to one stream keeps the poison policy and the inbox');
like(sql(q{BEGIN; SELECT outbox.pause('order'); SELECT outbox.route('order', 'ORDERS');
		SELECT remedy FROM outbox.health(); ROLLBACK}),
	$keeps_options, 'and so does the remedy');

as_service(q{SELECT outbox.unsubscribe('ORDERS_2', 'd', forget => true)});
is(subscribed(), 'ORDERS_0/ORDERS ORDERS_1/ORDERS', 'a single partition can be unsubscribed');
is(sql(q{SELECT count(*) FROM outbox.inbox WHERE consumer = 'ORDERS/d'}), 140, 'and the others keep the inbox');
as_service(q{SELECT outbox.unsubscribe('ORDERS', 'd', forget => true)});
is(subscribed() . sql('SELECT count(*) FROM outbox.inbox'), '0', 'one call ends the rest');
refused(q{SELECT outbox.unsubscribe('ORDERS', 'd')}, '42704', 'no subscription');

sql(q{SELECT outbox.unroute('order'); TRUNCATE effects});
as_service(q{SELECT outbox.subscribe_partitions('ORDERS', 'other', 'public.handle', 3, subject => 'orders.{partition}.order.delivered')});
ok(has_handled(20), 'a database without the route gives the number of partitions');
as_service(q{SELECT outbox.subscribe('ORDERS', 'other', 'public.handle', subject => 'orders.{partition}.order.delivered')});
is(subscribed(), 'ORDERS_0/ORDERS ORDERS_1/ORDERS ORDERS_2/ORDERS', 'which a later subscribe() keeps');

check_no_crash($node);
done_testing();
