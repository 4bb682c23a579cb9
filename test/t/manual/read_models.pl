# The tasks of docs/read-models.md, each as it stands there, with the recommended subjects.

use strict;
use warnings;

use OutboxDocs;
use OutboxSql;
use OutboxTest;
use Test::More;

my ($template) = page_text('docs/subjects.md') =~ /SET (outbox\.subject_template = '[^']+')/;
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "$template\noutbox.retry_max_delay = 200ms");
my @blocks = map { $_->{text} } blocks('docs/read-models.md');
# caught_up.pl tests the margin for stalls.
my $caught_up = splice(@blocks, 2, 1) =~ s/interval '\d+ s'/interval '2 s'/r;
my $orders = 0;
use_node($node);

sub next_block { return sql(shift @blocks) }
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
	is(sql('SELECT id::int, total FROM order_totals ORDER BY 1'), sql('TABLE orders ORDER BY 1'), $name);
	ok(becomes(q{SELECT bool_and(verdict = 'ok') FROM outbox.health()}), 'and health is ok')
	  or diag(sql('SELECT * FROM outbox.health()'));

	# The next rebuild has something to mend.
	return sql(q{UPDATE order_totals SET total = -1; INSERT INTO order_totals VALUES ('0', 0)});
}

sql(q{CREATE TABLE orders (id int PRIMARY KEY, total numeric); SELECT outbox.capture('orders', 'order');
	INSERT INTO orders VALUES (42, 99.50)});
change_orders();
next_block();
is_right('a new consumer begins with the oldest message');

my $rewind = $blocks[0];
next_block();
change_orders();
is_right('a rewind rebuilds the read model');

$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 10}');
ok(wait_until(60, sub { error_of($rewind =~ s/COMMIT/ROLLBACK/r) =~ /backfill or a replay/ }),
	'it refuses a stream that has lost its beginning');
next_block();
catch_up('OUTBOX');
next_block();
change_orders();
is_right('a backfill rebuilds it then');

# The next rebuild also has to mend what the manual warns of.
like(page_text("docs/$_.md"), qr/replay nothing from before a partial rewind.{0,300}#from-a-replay/is,
	"$_.md warns of events that the inbox has forgotten") foreach qw(read-models replay failures);
sql(q{SELECT outbox.replay(to_position => 2, target_stream => 'OUTBOX')});
ok(becomes(q{SELECT id::int NOT IN (SELECT id FROM orders) FROM order_totals WHERE id = '101'}),
	'a replay of such an event brings back a deleted row');

$nats->api('STREAM.PURGE.OUTBOX', '{"keep": 10}');
next_block();
change_orders();
next_block();
becomes(q{SELECT bool_and(state = 'done') FROM outbox.replays}) or die 'the replay is not done';
change_orders();
next_block();
catch_up('REBUILD');
next_block();
$nats->tool('delete', 'REBUILD');
change_orders();
is_right('and so does a replay');

my $id = sql('SELECT event_id FROM outbox.events WHERE position = 1');
my ($trace, $rows) = splice(@blocks, 0, 2);
is(sql($trace =~ s/'.*'/'$id'/r) . "\n", $rows =~ s/ +\| /|/gr, 'an event is found, with the rows of the page');

$nats->api('CONSUMER.DURABLE.CREATE.OUTBOX.billing',
	'{"stream_name": "OUTBOX", "config": {"durable_name": "billing", "ack_policy": "explicit"}}');
my $messages = $nats->info('OUTBOX')->{messages};
like(next_block(), qr/^billing\|$messages\|0\|$/m, 'a dead consumer has a backlog and no activity');

is(scalar(@blocks), 1, 'only the alerts are left, for t/monitor/consumer_alerts.pl');
check_no_crash($node);
done_testing();
