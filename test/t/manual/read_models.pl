# The tasks of docs/read-models.md for a subscription, each as the manual has it, with the recommended subjects.
# queue/rebuilding.pl runs those for a queue.

use strict;
use warnings;

use OutboxDocs;
use OutboxSql;
use OutboxTest;
use Test::More;

my ($template) = page_text('docs/streams.md') =~ /SET (outbox\.subject_template = '[^']+')/;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "$template\noutbox.retry_max_delay = 200ms");
my @blocks = map { $_->{text} } map { blocks("docs/$_.md") } qw(read-models reference/subscriptions monitoring);
# caught_up.pl tests the margin for stalls.
my $caught_up = block('caught_up') =~ s/interval '\d+ s'/interval '2 s'/r;
my ($filter) = page_text('docs/read-models.md') =~ /Read it with `(WHERE [^`]+)`/ or die 'no way to read it';
my $orders = 0;
use_node($node);

sub block { my ($text) = @_; return (grep { index($_, $text) >= 0 } @blocks)[0] // die "no block has $text" }
sub run_block { my ($text) = @_; return sql(block($text)) }
sub becomes { return wait_for_query($node, 'postgres', $_[0]) }

sub change_orders
{
	sql("INSERT INTO orders SELECT 100 + $orders + i, i FROM generate_series(1, 50) i;
		UPDATE orders SET total = total + 1 WHERE id % 3 = 0;
		DELETE FROM orders WHERE id = (SELECT min(id) FROM orders WHERE id > 100)");
	$orders += 50;
	return wait_published($node, 'postgres') || die 'not published';
}

sub catch_up
{
	my ($stream) = @_;
	my $now = sql('SELECT now()');

	return becomes($caught_up =~ s/'\d{4}-[^']+'/'$now'/r =~ s/OUTBOX/$stream/r) || die "$stream is not handled";
}

sub is_right
{
	my ($name) = @_;

	catch_up('OUTBOX');
	is(sql("SELECT id::int, total FROM order_totals $filter ORDER BY 1"), sql('TABLE orders ORDER BY 1'), $name);
	ok(becomes(q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'and health is ok')
	  or diag(sql('SELECT * FROM outbox.health()'));
	return;
}

# Gives the next rebuild something to mend.
sub spoil
{
	return sql(q{UPDATE order_totals SET total = -1; UPDATE order_totals SET id = '0' WHERE id = '42'});
}

sub parked { my ($n) = @_; return becomes("SELECT count(*) = $n FROM outbox.own_parked_messages") }

sql(q{CREATE TABLE orders (id int PRIMARY KEY, total numeric); SELECT outbox.capture('orders', 'order');
	INSERT INTO orders VALUES (42, 99.50)});
change_orders();
run_block($_) foreach 'CREATE TABLE order_totals', 'FUNCTION keep_total';
is_right('a new consumer begins with the oldest message');

# Three orders fail. One is corrected and one is deleted before their messages are retried.
sql(q{SELECT outbox.alter_subscription('OUTBOX', 'totals', max_attempts => 1, poison_policy => 'skip');
	ALTER TABLE order_totals ADD CONSTRAINT small CHECK (total < 1000);
	INSERT INTO orders VALUES (1, 5000), (2, 5000), (3, 5000)});
parked(3);
sql('UPDATE orders SET total = 5 WHERE id = 1; DELETE FROM orders WHERE id = 2; SELECT outbox.flush()');
catch_up('OUTBOX');
sql(q{ALTER TABLE order_totals DROP CONSTRAINT small; SELECT outbox.retry_parked('OUTBOX', 'totals')});
parked(0);
is_right('retried messages overwrite no newer row, and bring back no deleted one');

spoil();
my $rewind = block('partial => true') =~ s/, partial => true//r;
sql($rewind);
change_orders();
is_right('a rewind rebuilds the read model');

spoil();
$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 10}');
ok(wait_until(60, sub { error_of($rewind =~ s/COMMIT/ROLLBACK/r) =~ /backfill or a replay/ }),
	'it refuses a stream that has lost its beginning');
run_block('partial => true');
catch_up('OUTBOX');
run_block('outbox.backfill');
change_orders();
is_right('a backfill rebuilds it then');

# The next rebuild also has to mend what the manual warns of.
spoil();
like(page_text("docs/$_.md"), qr/replay nothing from before a partial rewind.{0,300}#from-a-replay/is,
	"$_.md warns of events that the inbox has forgotten") foreach qw(read-models replay failures);
sql(q{SELECT outbox.replay(to_position => 2, target_stream => 'OUTBOX')});
ok(becomes(qq{SELECT '101' IN (SELECT id FROM order_totals $filter EXCEPT SELECT id::text FROM orders)}),
	'a replay of such an event brings back a deleted row');

$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 10}');
run_block(q{pause_subscription('OUTBOX', 'totals')});
change_orders();
run_block('outbox.replay(');
becomes(q{SELECT bool_and(state = 'done') FROM outbox.replays}) or die 'the replay is not done';
change_orders();
run_block(q{subscribe('REBUILD'});
catch_up('REBUILD');
run_block(q{unsubscribe('REBUILD'});
$nats->tool('delete', 'REBUILD');
change_orders();
is_right('and so does a replay');

my $id = sql('SELECT event_id FROM outbox.events WHERE position = 1');
my ($trace, $rows) = map { block($_) } 'outbox.trace(', 'accepted by';
is(sql($trace =~ s/'.*'/'$id'/r) . "\n", $rows =~ s/ +\| /|/gr, 'an event is found, with the rows of the page');

$nats->api('CONSUMER.DURABLE.CREATE.OUTBOX.billing',
	'{"stream_name": "OUTBOX", "config": {"durable_name": "billing", "ack_policy": "explicit"}}');
my $messages = $nats->info('OUTBOX')->{messages};
like(run_block(q{SELECT durable, backlog}), qr/^billing\|$messages\|0\|$/m,
	'a dead consumer has a backlog and no activity');

# The stream loses two messages that the subscription has not read, and the repair sends them after newer ones.
sql(q{SELECT outbox.pause_subscription('OUTBOX', 'totals')});
becomes(q{SELECT state = 'paused' FROM outbox.subscriptions});
sql('INSERT INTO orders VALUES (4, 1), (5, 1); SELECT outbox.flush()');
my $end = $nats->info('OUTBOX')->{last_seq};
sql('UPDATE orders SET total = 2 WHERE id = 4; DELETE FROM orders WHERE id = 5; SELECT outbox.flush()');
$nats->api('STREAM.MSG.DELETE.OUTBOX', qq({"seq": $_})) foreach $end - 1, $end;
my $from = sql(q{SELECT min(position) FROM outbox.events WHERE aggregate_id = '4'});
is(sql("SELECT missing FROM outbox.verify(from_position => $from, repair => true)"), 2, 'a repair sends both');
sql(q{SELECT outbox.resume_subscription('OUTBOX', 'totals')});
catch_up('OUTBOX');
is(sql("SELECT id, total FROM order_totals $filter ORDER BY id::int LIMIT 4"), sql('TABLE orders ORDER BY 1 LIMIT 4'),
	'repaired messages overwrite no newer row, and bring back no deleted one');

# A line is another aggregate than its order, so it can arrive first.
like(page_text('docs/read-models.md'), qr/Leave out foreign keys/, 'the page advises against foreign keys');
sql(q{CREATE TABLE lines (id int PRIMARY KEY, order_id int REFERENCES orders);
	CREATE TABLE line_copies (id text, order_id text CONSTRAINT of_order REFERENCES order_totals);
	CREATE FUNCTION keep_line(m outbox.message) RETURNS void LANGUAGE sql AS $$
		INSERT INTO public.line_copies VALUES (m.aggregate_id, m.payload->>'order_id') $$;
	SELECT outbox.capture('lines', 'line');
	SELECT outbox.subscribe('OUTBOX', 'lines', 'public.keep_line', subject => 'outbox.line.>');
	SELECT outbox.alter_subscription('OUTBOX', 'lines', max_attempts => 1);
	SELECT outbox.pause(aggregate_type => 'order');
	INSERT INTO orders VALUES (6, 1); INSERT INTO lines VALUES (1, 6)});
ok(parked(1), 'with one, a line that overtakes its order is parked');
sql(q{ALTER TABLE line_copies DROP CONSTRAINT of_order; SELECT outbox.retry_parked('OUTBOX', 'lines')});
ok(becomes('SELECT count(*) = 1 FROM line_copies'), 'without it, the line is copied');

check_no_crash($node);
done_testing();
