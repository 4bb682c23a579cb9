# Whoever follows a hint or a step of the manual has each effect once. Events are published between all steps.
use strict;
use warnings;

use List::Util qw(uniq);
use OutboxDocs;
use OutboxQueue;
use OutboxSource;
use OutboxSql qw(use_node);
use OutboxSubscribe qw(prepare_publishing publish_messages);
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, allows_streaming => 1, extra => 'max_worker_processes = 16');
my $relay = relay_node();
my $placed = 0;

sub on_relay { my ($query) = @_; return $relay->safe_psql('postgres', $query) }

sub example
{
	my ($page, $pattern) = @_;

	return (grep { /$pattern/ } map { $_->{text} } blocks("docs/$page.md"))[0];
}

sub flush { return sql(q{SELECT outbox.flush('60 s')}) eq 't' || die 'not published' }

# Enqueues events of ten new aggregates, and returns the names of their effects.
sub place
{
	my ($aggregate_type, $event_type) = @_;
	my @ids = map { ++$placed } 1 .. 10;

	sql("SELECT outbox.enqueue('$aggregate_type', id, '$event_type', '{}') FROM string_to_table('@ids', ' ') id");
	return map { "$_/$event_type" } @ids;
}

sub publish { my @arguments = @_; my @names = place(@arguments); flush(); return @names }

# Waits until the queue has handled the stream up to its end, and compares all effects.
sub has_effects
{
	my ($expected, $name) = @_;
	my $since = sql('SELECT now()');

	wait_until(30, sub {
		return (() = drain() =~ /\S+/g) >= @$expected
		  && sql("SELECT bool_and(now() - lag > '$since' AND waiting = 0) FROM outbox.subscriptions") eq 't';
	});
	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return is(join(' ', sort split(' ', effects())), join(' ', sort @$expected), $name);
}

sub end_queue
{
	my ($stream) = @_;

	return sql("SELECT outbox.unsubscribe('$stream', 'billing', forget => true); TRUNCATE effects");
}

sub change_filter
{
	my ($filter) = @_;

	return error_of("SELECT outbox.subscribe_queue('OUTBOX', 'billing', subject => '$filter')");
}

prepare_publishing($node, $nats);
prepare_queue($node);

# ------------------------------------------------------------------ a new filter

my @handled = publish('order', 'placed');
my @earlier = publish('order', 'paid');
push @handled, publish('order', 'placed');
my @later = publish('order', 'paid');

new_queue(q{subject => 'outbox.ordre.*.placed'});
has_effects([], 'a misspelt filter lets nothing through');
like(change_filter('outbox.order.*.placed'), qr/last message that the queue has received, or its start/,
	'the notice says from where a new filter applies');
has_effects(\@handled, 'a queue that has received nothing gets all its events');

my $notice = change_filter('outbox.order.>');
has_effects([ @handled, @later ], 'otherwise it gets those after its last message');
like($notice, qr/HINT: .*replay.*"A consumer needs old events again"/, 'for the others, the hint advises a replay');
on_relay(example('replay', qr/target_stream => 'OUTBOX'/) =~ s/from_time => '[^']+', //r);
wait_for_query($relay, 'postgres', q{SELECT state = 'done' FROM outbox.replays});
has_effects([ @handled, @later, @earlier ], 'which brings them, and repeats no effect');

# ---------------------------------------------------------- a new subject template

like(page_text('docs/streams.md'), qr/Pause and let consumers catch up.*before you change it/,
	'a new template needs a pause');
my ($template) = page_text('docs/streams.md') =~ /SET outbox\.subject_template = ('[^']+')/;

sql('TRUNCATE effects');
change_filter('outbox.order.*.placed');
@handled = publish('order', 'placed');
on_relay(q{SELECT outbox.pause('order')});
push @handled, place('order', 'placed');
has_effects([ @handled[ 0 .. 9 ] ], 'the queue catches up');
change_filter('outbox.order.placed');
push @handled, place('order', 'placed');
on_relay("ALTER SYSTEM SET outbox.subject_template = $template; SELECT pg_reload_conf()");
wait_for_query($relay, 'postgres', "SELECT current_setting('outbox.subject_template') = $template");
on_relay(q{SELECT outbox.resume('order')});
push @handled, publish('order', 'placed');
has_effects(\@handled, 'and skips no event');
end_queue('OUTBOX');

# ------------------------------------------------------------------ more partitions

my $create = q{SELECT outbox.subscribe_queue('SALES', 'billing', 'app', partitions => %d, from_now => %s)};

on_relay(q{SELECT outbox.route('sale', 'SALES', partitions => 2)});
sql(sprintf($create, 2, 'true'));
@handled = publish('sale', 'made');
has_effects(\@handled, 'a queue with from_now reads two partitions');
on_relay(q{SELECT outbox.pause('sale'); SELECT outbox.route('sale', 'SALES', partitions => 3);
	SELECT outbox.resume('sale')});
push @handled, publish('sale', 'made');

my $hint = error_of(sprintf($create, 3, 'true'));

wait_until(30, sub { drain(); error_of(q{SELECT outbox.unsubscribe('SALES', 'billing')}) eq '' });
push @handled, publish('sale', 'made');
sql(sprintf($create, 3, $hint =~ /without from_now/ ? 'false' : 'true'));
has_effects(\@handled, 'created again as the hint says, it has the events of a new partition');
end_queue('SALES');

# --------------------------------------------------- the order of other publishers

my $uuid = '0190f5fe-7d4e-7cc1-a5cf-6f0e5f1d2c3';
my $refused = '{"specversion": "1.0", "type": "t", "id": "%d", "partitionkey": "p", "data": "\u0000"}';
my $of_order = "ce-id: %d\r\nce-type: t\r\nce-aggregatetype: order\r\nce-subject: 1\r\nce-partitionkey: %1\$d\r\n";

$nats->tool('create', 'THEIRS', 'theirs.>');
app(q{SELECT outbox.subscribe_queue('THEIRS', 'billing')});
publish_messages(
	(map { [ "theirs.uuid$_", "Nats-Msg-Id: $uuid$_\r\n", '{}' ] } 1, 2),
	[ 'theirs.uuid_and_key', "Nats-Msg-Id: ${uuid}3\r\nce-partitionkey: u\r\n", '{}' ],
	(map { [ "theirs.aggregate$_", sprintf($of_order, $_), '{}' ] } 1, 2),
	(map { [ "theirs.spelling$_", "ce-id: $_\r\nCe-Partitionkey: k\r\n", '{}' ] } 3, 4, 5),
	[ 'theirs.spelling5', "ce-id: 6\r\nCe-Partitionkey: k\r\n", '{}' ],
	(map { [ "theirs.refused$_", '', sprintf($refused, $_) ] } 7, 8));
stored(11);
is(app(q{SELECT string_agg(substr(subject, 8), ' ') FROM outbox.receive('billing', 100)}),
	'uuid1 uuid_and_key aggregate1 spelling3 spelling4 spelling5 refused7 refused8',
	'these messages are the first of their groups');
like(page_text('docs/consuming.md'), qr/only a UUID in `Nats-Msg-Id` as its id, counts as bare/, 'the guide says so');
like(page_text('docs/reference/queues.md'), $_, 'and the reference names the difference from a subscription')
  foreach qr/whatever its `partitionkey`/, qr/`ce-partitionkey`.*spelling/, qr/`jsonb` refuses the body/;
end_queue('THEIRS');

# ------------------------------------------------------ a handler that enqueues

my $orders = 0;

sub send_orders
{
	my $lines = "ce-id: %d\r\nce-type: placed\r\nce-aggregatetype: order\r\nce-subject: %1\$d\r\n";

	return publish_messages(map { [ 'orders', sprintf($lines, ++$orders), '{"total": 1}' ] } 1 .. 10);
}

# The next service's inbox gives one effect to each id.
sub has_invoices
{
	my ($name) = @_;

	wait_until(60, sub { sql('CALL write_invoices(); SELECT count(*) FROM invoices') >= $orders });
	flush();
	my @ids = map { $_->{headers}{'ce-id'} } grep { $_->{subject} =~ /invoice/ } $nats->dump('OUTBOX');

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is(sql('SELECT count(*) FROM invoices') . ' ' . uniq(@ids), "$orders $orders", "$name: one event for each order");
	return is(on_relay('SELECT count(*) FROM outbox.dead_letters'), 0, "$name: and no dead letter");
}

# The source forgets its published events at once, so that only the sidecar knows their ids.
sub read_source
{
	return on_relay("SELECT outbox.bridge('@{[ source_conninfo($node, 'sidecar', 'postgres') ]}', keep => '0')");
}

$nats->tool('create', 'ORDERS', 'orders');
read_source() if with_kit();
sql(example('consuming', qr/FUNCTION write_invoice/) =~ s/^SELECT .*//msr . <<'SQL');
CREATE PROCEDURE write_invoices() LANGUAGE plpgsql AS $$
DECLARE
	m outbox.message;
BEGIN
	FOR m IN SELECT * FROM outbox.receive('billing', 100, '1 hour') LOOP
		COMMIT;
		PERFORM outbox.take('billing', m.event_id), write_invoice(m);
	END LOOP;
END $$;
SELECT outbox.subscribe_queue('ORDERS', 'billing');
SQL
send_orders();
has_invoices('at first');

wait_for_query($node, 'postgres', 'SELECT NOT EXISTS (TABLE outbox.source_event)') if with_kit();
sql(q{BEGIN; SELECT outbox.rewind_subscription('ORDERS', 'billing'); TRUNCATE invoices; COMMIT});
send_orders();
has_invoices('after a rewind');

$node->backup('base');
my $standby = OutboxCluster->new('standby');
$standby->init_from_backup($node, 'base', has_streaming => 1);
send_orders();
has_invoices('while the standby is away');
$node->stop('immediate');
$standby->start;
$standby->promote;
use_node($node = $standby);
if (with_kit()) { read_source() } else { $relay = $standby }
send_orders();
has_invoices('after a failover');
like(on_relay(q{SELECT remedy FROM outbox.health() WHERE reason = 'events_deduplicated'}),
	qr/^If a handler has enqueued the same events again.*nothing is missing/, 'health does not advise new ids')
  if !with_kit();

check_no_crash($node);
done_testing();
