# Routes: each aggregate type goes to its stream or partition, in order, and a
# stream that takes nothing holds up no other.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start(monitor => 1);
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.relay_memory = 4MB
outbox.max_in_flight = 64
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 200ms
outbox.stream_config = '{"max_age": 3600000000000, "max_msgs": 1000000}'
log_statement = none
CONF
my $db = 'postgres';
use_node($node, $db);
ok(wait_relay($node, $db), 'a relay');
$node->safe_psql($db, q{CREATE ROLE ops; SELECT outbox.grant_operator('ops')});

sub as_operator { my ($query) = @_; return sql("SET ROLE ops; $query") }
sub subjects { my ($stream) = @_; return join(' ', map { $_->{subject} } $nats->dump($stream)) }
sub flushed { return wait_for_query($node, $db, q{SELECT outbox.flush('1 s')}) }

sub fnv_1a
{
	my ($text) = @_;
	my $hash = 2166136261;

	$hash = (($hash ^ $_) * 16777619) & 0xFFFFFFFF foreach unpack('C*', $text);
	return $hash;
}

# ------------------------------------------------------------------ one stream

is(as_operator(q{SELECT outbox.route('invoice', 'BILLING', stream_config => '{"max_msgs": 500}')}), '{BILLING}', 'an operator makes a route');
as_operator(q{SELECT outbox.route('payment', 'BILLING', subject_template => 'billing.{event_path}.{aggregate_id}')});
sql(q{BEGIN; SELECT outbox.route('user', 'USERS'); ROLLBACK});
sql(qq{SELECT outbox.enqueue('$_->[0]', '7', '$_->[1]', '{}')}) foreach [ 'invoice', 'issued' ], [ 'user', 'joined' ];
ok(flushed(), 'events are published');
sql(q{SELECT outbox.enqueue('payment', '7', 'card.charged', '{}')});
flushed();
is(subjects('BILLING'), 'billing.invoice.issued billing.card.charged.7', 'two types share a stream, each with its template');
is(subjects('OUTBOX'), 'outbox.user.7.joined', 'a type whose route was rolled back goes to outbox.stream');
is_deeply([ @{ $nats->stream_config('BILLING') }{qw(max_msgs max_age subjects)} ], [ 500, 3600000000000, ['billing.>'] ],
	'the stream is created like the default one, with the route\'s fields on top');
is(sql(q{SELECT published FROM outbox.stat_streams WHERE stream = 'BILLING'}), 2, 'the counters name the stream');

# ------------------------------------------------------------------ partitions

is(fnv_1a('foobar'), 0xbf9cf968, 'the test knows FNV-1a');
is(as_operator(q{SELECT outbox.route('order', 'ORDERS', partitions => 4)}), '{ORDERS_0,ORDERS_1,ORDERS_2,ORDERS_3}', 'a route with partitions');
sql(q{SELECT count(outbox.enqueue('order', 'o' || i % 40, 'placed', '{}')) FROM generate_series(1, 400) i});
ok(flushed(), 'its events are published');
my $total = 0;
foreach my $partition (0 .. 3)
{
	my @messages = $nats->dump("ORDERS_$partition");

	$total += @messages;
	is_deeply([ grep { $_->{subject} ne "orders.$partition.order.placed" || fnv_1a($_->{headers}{'ce-subject'}) % 4 != $partition } @messages ], [],
		"partition $partition has the aggregates with its hash");
	is_deeply([ check_order($nats, undef, \@messages) ], [], 'in order');
}
is($total, 400, 'each event once');
is(as_operator(q{SELECT outbox.partition_of('foobar', 7)}), 0xbf9cf968 % 7, 'SQL has the same hash');

is( as_operator(q{
		SELECT count(*) FROM outbox.events WHERE outbox.stream_of(position) =
			CASE aggregate_type WHEN 'order' THEN 'ORDERS_' || outbox.partition_of(aggregate_id, 4) WHEN 'user' THEN 'OUTBOX' ELSE 'BILLING' END}),
	403, 'it is known which stream took each event');

# --------------------------------------------------------------------- replays

sub replay
{
	my ($arguments) = @_;
	my $id = as_operator("SELECT batch_id FROM outbox.replay($arguments)");

	wait_for_query($node, $db, "SELECT state NOT IN ('queued', 'running') FROM outbox.replays WHERE batch_id = '$id'");
	return sql("SELECT state, done, last_error FROM outbox.replays WHERE batch_id = '$id'");
}

my $in_partition = $nats->info('ORDERS_2')->{messages};
is(as_operator(q{SELECT events FROM outbox.replay(subject => 'orders.2.>') LIMIT 1}), $in_partition, 'a filter knows the subjects of routes');
is(replay(q{target_stream => 'COPY', target_prefix => 'copy'}), 'done|403|', 'a replay of all routes into one stream');
like(subjects('COPY'), qr/^copy\.billing\.invoice\.issued copy\.outbox\.user\.7\.joined .* copy\.orders\.2\.order\.placed/, 'keeps their subjects');
is(replay(q{aggregate_type => 'order', dry_run => false}), 'done|400|', 'a replay without a target');
is($nats->info('ORDERS_2')->{messages}, 2 * $in_partition, 'goes where the routes lead');
like(replay(q{aggregate_type => 'invoice', target_stream => 'OUTBOX'}), qr/^stopped\|0\|./, 'a stream that lacks the subjects stops a replay');
is($nats->info('BILLING')->{messages}, 2, 'and no other stream takes the event');

# --------------------------------------------------------------- bad arguments

my @bad = (
	[ q{'x', NULL}, '22004', qr/must not be null/ ],
	[ q{'', 'X'}, '22023', qr/1 to 255 bytes/ ],
	[ q{'x', 'A.B'}, '22023', qr/without spaces, dots/ ],
	[ q{'x', 'X', partitions => 0}, '22023', qr/1 to 64 partitions/ ],
	[ q{'x', 'X', 'x.{event_type}.{partition}', 2}, '22023', qr/before any other placeholder/ ],
	[ q{'x', 'X', 'x.{type}'}, '22023', qr/unknown placeholder/ ],
	[ q{'x', 'X', stream_config => '{"no_ack": true}'}, '22023', qr/no_ack/ ],
	[ q{'x', 'X', partitions => 60}, '54000', qr/limit is 64/ ],
	[ q{'x', 'X', 'billing.x.{event_type}'}, '42P17', qr/collide with those of stream "BILLING"/ ],
	[ q{'x', 'X', 'outbox.x'}, '42P17', qr/collide with those of stream "OUTBOX"/ ],
	[ q{'x', 'ORDERS'}, '42P17', qr/collide with those of stream "ORDERS_\d"/ ],
	[ q{'x', 'BILLING', 'money.{event_type}'}, '42P17', qr/same tokens/ ],
	[ q{'x', 'BILLING', stream_config => '{"max_msgs": 5}'}, '42P17', qr/another stream_config/ ]);
my @errors = sqlstates($node, $db, map { "SELECT outbox.route($_->[0])" } @bad);
foreach my $case (@bad)
{
	my ($state, $text) = @{ shift @errors };

	ok($state eq $case->[1] && $text =~ $case->[2] && $text =~ /.\n.+\n./, "route($case->[0]) is refused, with detail and hint") or diag("$state $text");
}

# ------------------------------------------------- a stream that takes nothing

# The records of their aggregates alone would take more than the stream's share of the relay's memory.
my $WAITING = 6000;
$nats->tool('create', 'AUDIT', 'audit.>', '--max-msgs', 1, '--discard-new');
as_operator(q{SELECT outbox.route('audit', 'AUDIT')});
my $open = $node->background_psql($db);
$open->query_safe(q{BEGIN; SELECT outbox.enqueue('audit', 'late', 'first', '{}')});
sql(qq{SELECT count(outbox.enqueue(CASE WHEN i % 100 = 0 THEN 'user' ELSE 'audit' END, (i % 5000)::text, 'seen', '{}')) FROM generate_series(1, $WAITING) i});
ok(wait_until(60, sub { $nats->info('OUTBOX')->{messages} == 1 + $WAITING / 100 }), 'the events between those of a full stream are published');
$open->query_safe(q{SELECT outbox.enqueue('audit', 'late', 'second', '{}'); COMMIT});
$open->quit;
sql(q{SELECT outbox.enqueue('invoice', '8', 'issued', '{}')});
ok(wait_until(60, sub { $nats->info('BILLING')->{messages} == 3 }), 'and so are later ones');
is(sql(q{SELECT outbox.flush('200 ms')}), 'f', 'flush() waits for the others');
ok(wait_for_query($node, $db, qq{SELECT backlog >= $WAITING * 0.99 AND last_error ~ 'stream "AUDIT"' FROM outbox.status()}, timeout => 15), 'status() counts them, and names the stream');
wait_for_query($node, $db, q{SELECT count(*) > 0 FROM outbox.delivery WHERE state = 'r'}) or die 'no refusal is recorded';
is(sql('SELECT max(attempts) FROM outbox.delivery'), 0, 'they use no attempt');

$node->restart;
sql(q{SELECT outbox.enqueue('invoice', '9', 'issued', '{}')});
ok(wait_until(60, sub { $nats->info('BILLING')->{messages} == 4 }), 'a new relay gets past them, too');
$nats->tool('update', 'AUDIT', '--max-msgs', -1);
ok(flushed(), 'the stream has room, and all is published');
my @audit = $nats->dump('AUDIT');
is(scalar(@audit), $WAITING * 0.99 + 2, 'each event once');
is_deeply([ check_order($nats, undef, \@audit) ], [], 'in order');
unlike(slurp_file($node->logfile), qr/without an acknowledgement/, 'the watermark has passed none of them');

# ------------------------------------------------------------------ unroute

is(as_operator(q{SELECT outbox.unroute('invoice'), outbox.unroute('invoice')}), 't|f', 'a route is removed once');
sql(q{SELECT outbox.enqueue('invoice', '7', 'paid', '{}')});
flushed();
like(subjects('OUTBOX'), qr/outbox\.invoice\.7\.paid$/, 'and its next event goes to outbox.stream');
is(sql(q{SELECT string_agg(outbox.stream_of(position), ' ' ORDER BY position) FROM outbox.history('invoice', '7')}), 'BILLING OUTBOX', 'each event keeps its stream');
is(as_operator(q{SELECT string_agg(aggregate_type, ' ' ORDER BY aggregate_type) FROM outbox.routes}), 'audit order payment', 'the view has the rest');

check_no_crash($node);
done_testing();
