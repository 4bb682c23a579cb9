# We ask NATS for nothing whose answer exceeds max_payload, because a leaf node then closes its link for all clients.
# The limit is small here, so that short lists exceed it.

use strict;
use warnings;

use IO::Socket::INET;
use OutboxLeaf;
use OutboxReplay;
use OutboxSql;
use OutboxTest;
use Test::More;

plan skip_all => 'NEWER_NATS_SERVER is not set' unless $ENV{NEWER_NATS_SERVER};

my $nats = OutboxLeaf->start(program => $ENV{NEWER_NATS_SERVER}, max_payload => 8192);
my $node = new_cluster('main', nats => $nats);
my $closures = 0;

use_node($node);

sub link_holds
{
	my ($name) = @_;
	my @lines = $nats->oversized;

	is_deeply([ @lines[ $closures .. $#lines ] ], [], "the link holds: $name");
	$closures = @lines;
	return;
}

sub fill
{
	my ($stream, @subjects) = @_;
	my $end = $nats->info($stream)->{last_seq} + @subjects;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or die "could not connect: $!";

	print {$socket} qq(CONNECT {"verbose":false}\r\n), map { "PUB $_ 2\r\n{}\r\n" } @subjects;
	return wait_until(60, sub { $nats->info($stream)->{last_seq} == $end }) || die 'not stored';
}

sub replay_into
{
	my ($name) = @_;
	my $id = start_replay($node, 'postgres', "target_stream => '$name', target_prefix => '$name'");

	return wait_replay($node, 'postgres', $id, 'done', timeout => 15);
}

sub handles
{
	my ($stream, $filter, $count) = @_;

	sql("TRUNCATE handled; SELECT outbox.subscribe('$stream', 'reader', 'public.handle', subject => '$filter')");
	return wait_for_query($node, 'postgres', 'SELECT count(*) FROM handled', expected => $count, timeout => 15);
}

sql(q{CREATE TABLE handled (subject text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void
	LANGUAGE sql AS 'INSERT INTO public.handled VALUES (m.subject)';
	SELECT outbox.enqueue('order', i, 'placed', '{}') FROM generate_series(1, 10) i;
	SELECT outbox.enqueue_text('order', 'large', 'placed', repeat('x', 7000))});
wait_published($node, 'postgres') or die 'not published';
wait_for_query($node, 'postgres', 'SELECT named_sequence > 0 FROM outbox.stream_mark') or die 'no mark';
$node->restart;
sql(q{SELECT outbox.enqueue('order', 11, 'placed', '{}')});
ok(wait_published($node, 'postgres'), 'a relay connects after a message that is too large in base64');
link_holds('the mark');

$nats->tool('create', 'holes', 'holes.>');
fill('holes', 'holes.kept');
handles('holes', 'holes.kept', 1) or die 'not handled';
$node->stop;
fill('holes', ('holes.gone') x 3000, 'holes.kept');
$nats->tool('purge', 'holes', 'holes.gone');
$node->start;
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM handled', timeout => 15),
	'a subscription with a filter goes on across many holes');
link_holds('the holes under a subscription');
ok(replay_into('holes'), 'a replay into a stream with many holes is done');
link_holds('the holes of a target');

$nats->tool('create', 'moved', 'former.>');
fill('moved', map { "former.subject_with_a_long_name.$_" } 1 .. 300);
$nats->tool('update', 'moved', 'present.>');
ok(handles('moved', 'former.>', 300), 'a filter may match many subjects that the stream no longer takes');
link_holds('the subjects');

$nats->tool('create', 'crowd', 'crowd.>', '--interest');
foreach my $name (map { 'c' x 240 . $_ } 1 .. 40)
{
	$nats->api("CONSUMER.DURABLE.CREATE.crowd.$name",
		qq({"stream_name": "crowd", "config": {"durable_name": "$name", "ack_policy": "explicit"}}));
}
ok(replay_into('crowd'), 'a replay into a stream with many consumers is done');
like(error_of(q{SELECT * FROM outbox.stream_consumers('crowd')}), qr/40 consumers .*max_payload/,
	'their names are not asked for');
link_holds('the consumers');

sql('SELECT outbox.verify()');
is(sql(q{SELECT * FROM outbox.erase('order', 'large') WHERE place = 'stream OUTBOX'}),
	'stream OUTBOX|1|0|', 'a large message is erased');
link_holds('verify and erase');

check_no_crash($node);
done_testing();
