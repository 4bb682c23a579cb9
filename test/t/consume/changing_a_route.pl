# Changing a route is refused while an ordered subscription is behind on a stream that aggregates leave, unless their
# type is paused. The manual's steps keep their order.
use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "max_worker_processes = 12\noutbox.retry_max_delay = 200ms");
my $db = 'postgres';
use_node($node, $db);

sub await { my ($query) = @_; return wait_for_query($node, $db, $query) || die "timed out: $query" }
sub await_idle { return await(q{SELECT bool_and((lag = '0') IS TRUE) FROM outbox.subscriptions}) }

# Returns the subscriptions that an operator's call warns of, and undoes the call.
sub warned_of
{
	my ($call) = @_;
	my ($code, undef, $messages) = $node->psql($db, "SET ROLE operator; BEGIN; SELECT outbox.$call; ROLLBACK");

	die $messages if $code != 0;
	return $messages =~ /WARNING: .*out of order\n(DETAIL: .*)/ ? join(' ', $1 =~ m{\w+/\w+}g) : '';
}

# Returns the subscriptions for which an operator's call is refused.
sub refused_for
{
	my ($call) = @_;
	my $messages = error_of("SET ROLE operator; BEGIN; SELECT outbox.$call; ROLLBACK");

	return $messages =~ /ERROR: .*out of order\n(DETAIL: .*)/ ? join(' ', $1 =~ m{\w+/\w+}g) : $messages;
}

# The aggregate of each of the four partitions gets an event.
sub place
{
	my ($version) = @_;

	return sql("SELECT outbox.enqueue('order', min(i)::text, 'changed', '$version') FROM generate_series(1, 50) i GROUP BY outbox.partition_of(i::text, 4)");
}

sql(<<'SQL');
CREATE ROLE operator;
SELECT outbox.grant_operator('operator');
CREATE TABLE effects (n serial, id text, version integer);
CREATE TABLE failing (stream text, code text);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	code text := (SELECT f.code FROM public.failing f WHERE f.stream = m.stream);
BEGIN
	IF code IS NOT NULL THEN
		RAISE USING ERRCODE = code;
	END IF;
	INSERT INTO public.effects (id, version) VALUES (m.aggregate_id, m.payload::integer);
END $$;
SELECT outbox.route('order', 'ORDERS', partitions => 4);
SQL

my $fewer = q{route('order', 'ORDERS', partitions => 2)};

is(warned_of($fewer), '', 'no warning without a subscription');
place(1);
sql(q{SELECT outbox.subscribe('ORDERS', 'd', 'public.handle', max_attempts => 1)});
await('SELECT count(*) = 4 FROM effects');
await_idle();
is(warned_of($fewer), '', 'nor while it has nothing to do');
is(refused_for($_), join(' ', map { "ORDERS_$_/d" } 0 .. 3), "it would not get the events of a new stream: $_ is refused")
  foreach q{route('order', 'ORDERS', partitions => 5)}, q{route('order', 'OTHER')}, q{unroute('order')};

sql(q{INSERT INTO failing VALUES ('ORDERS_3', 'lock_not_available')});
place(2);
await('SELECT count(*) = 7 FROM effects');
await(q{SELECT bool_and(held = (stream = 'ORDERS_3')::integer) FROM outbox.subscriptions});
is(refused_for($fewer), 'ORDERS_3/d', 'a partition is behind, so fewer partitions are refused');
is(warned_of($_), '', "no aggregate leaves it: $_ does not")
  foreach q{route('order', 'ORDERS', partitions => 4, stream_config => '{"max_msgs": 9}')}, q{route('invoice', 'BILLING')};

sql(q{UPDATE failing SET code = 'raise_exception'});
await('SELECT count(*) = 1 FROM outbox.parked_messages');
await_idle();
is(refused_for($fewer), 'ORDERS_3/d', 'a parked message counts, too');

my ($pause, $resume) = error_of("SELECT outbox.$fewer") =~ /(SELECT outbox\.\w+\('order'\));/g;

ok(defined($resume), 'the hint pauses and resumes the type');
sql($pause);
is(warned_of($fewer), 'ORDERS_3/d', 'while the type is paused, the call only warns');
sql(q{DELETE FROM failing; SELECT outbox.retry_parked('ORDERS', 'd')});
await('SELECT count(*) = 8 FROM effects');
await_idle();
is(warned_of($fewer), '', 'the type is paused and the subscription has caught up: no warning');
sql("SELECT outbox.$fewer");
place(3);
sql($resume);
await('SELECT count(*) = 12 FROM effects');
is(sql(q{SELECT DISTINCT string_agg(version::text, ' ' ORDER BY n) FROM effects GROUP BY id}), '1 2 3', 'and each aggregate is in order');

sql(q{SELECT outbox.subscribe('ORDERS', 'narrow', 'public.handle', 'orders.{partition}.order.>', from_now => true)});
is(refused_for(q{route('order', 'ORDERS', 'orders.{partition}.v2.{aggregate_type}', 2)}), 'ORDERS_0/narrow ORDERS_1/narrow', 'new subjects would cut a filter off');

sql(q{SELECT outbox.unsubscribe('ORDERS', 'd'), outbox.unsubscribe('ORDERS', 'narrow');
	SELECT outbox.subscribe('OUTBOX', 'e', 'public.handle', 'outbox.mail.>', ordered => false), outbox.subscribe('OUTBOX', 'f', 'public.handle');
	SELECT outbox.pause_subscription('OUTBOX', 'e'), outbox.pause_subscription('OUTBOX', 'f')});
is(warned_of(q{route('invoice', 'BILLING')}), 'OUTBOX/f', 'a type without events only warns of the default stream\'s ordered subscription that does not know its backlog');

check_no_crash($node);
done_testing();
