# outbox.verify() looks for each event where it was published: in partitions, in former streams,
# in every envelope, and in a cluster. It leaves out what is not published.

use strict;
use warnings;

use File::Path qw(remove_tree);
use OutboxLife qw(alter_system);
use OutboxSql;
use OutboxStreams qw(ask make_stream stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(publish verified counts_are delete_messages store_again);
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "$QUICK_RETRIES\noutbox.connect_timeout = 20s\noutbox.allow_reset = on");
use_node($node);

# ------------------------------------------------------------------ envelopes

# The event with this id is in the stream, and then only messages of others that have its id.
sub same_ids
{
	my ($envelope) = @_;
	my $id = sql('SELECT gen_random_uuid()');

	publish($node, 'same', 1, more => "event_id => '$id'");

	my $position = sql('SELECT max(position) FROM outbox.events');
	my $own = ($nats->dump('OUTBOX'))[-1];
	my @theirs = map { $_->[0] eq 'ce-source' ? [ 'ce-source', '/outbox/other' ] : $_ } @{ $own->{all_headers} };
	my $instead = sub {
		my ($counts, $name, %differences) = @_;

		delete_messages($nats, 'OUTBOX', $nats->info('OUTBOX')->{last_seq});
		store_again($nats, 'OUTBOX', { %$own, all_headers => \@theirs, %differences });
		counts_are($node, "from_position => $position, repair => true", "OUTBOX checked=1 $counts", "$envelope: the same id $name is no proof");
	};

	counts_are($node, "from_position => $position", 'OUTBOX checked=1', "$envelope: an event with a given id is found");
	store_again($nats, 'OUTBOX', $own);
	counts_are($node, "from_position => $position", 'OUTBOX checked=1 duplicated=1', "$envelope: and so is its duplicate");
	delete_messages($nats, 'OUTBOX', $own->{seq});
	$instead->('unverifiable=1', 'on another subject', subject => 'outbox.stranger');
	sql(q{UPDATE outbox.log SET created_at = created_at - interval '1 h'; UPDATE outbox.ledger SET settled_at = settled_at - interval '1 h'});
	$instead->('unverifiable=1', 'at another time');
	$instead->('unverifiable=1', 'from the replay of another database', all_headers => [ map { $_->[0] eq 'Nats-Msg-Id' ? [ $_->[0], "$id:$id" ] : $_ } @theirs ]);
	$instead->('missing=1 repaired=1', 'with another size', all_headers => [ [ 'Nats-Msg-Id', $id ] ], payload => 'longer');
	counts_are($node, "from_position => $position", 'OUTBOX checked=1', "$envelope: its repaired copy is found");
	return;
}

wait_until(60, sub { stored($nats, 'OUTBOX') == 0 }) or die 'the stream was not created';
make_stream($nats, 'OUTBOX', %{ ask($nats, 'STREAM.INFO.OUTBOX')->{config} }, verb => 'UPDATE', duplicate_window => 100_000_000);

my $total = 0;
foreach my $envelope (qw(binary structured bare))
{
	alter_system($node, "outbox.envelope = '$envelope'");
	$node->restart;
	publish($node, $envelope, 10);
	$total += 10;

	my $last = ($nats->dump('OUTBOX'))[-1];

	is($last->{headers}{'ce-id'} ? 'binary' : $last->{headers}{'Content-Type'} ? 'structured' : 'bare', $envelope, "$envelope: the events have that envelope");
	delete_messages($nats, 'OUTBOX', $last->{seq} - 4);
	counts_are($node, 'repair => true', "OUTBOX checked=$total missing=1 repaired=1", "$envelope: a deleted message is repaired");
	counts_are($node, '', "OUTBOX checked=$total", "$envelope: and found");
	same_ids($envelope);
	$total++;
}

my $given = q{event_id => '01932c07-20a0-7000-8000-000000000001'};
publish($node, 'reset', 1, more => $given);
sql('SELECT outbox.reset()');
is(sql('SELECT count(*) FROM outbox.verify_runs'), 0, 'a reset forgets the runs');
publish($node, 'reset', 1, more => $given);
counts_are($node, '', 'OUTBOX checked=1', 'an id that is used again after a reset is no duplicate');
delete_messages($nats, 'OUTBOX', $nats->info('OUTBOX')->{last_seq});
counts_are($node, '', 'OUTBOX checked=1 missing=1', 'and its earlier message is no copy');
sql('SELECT outbox.reset()');

# --------------------------------------------------------------------- routes

publish($node, 'order', 12);
sql(q{SELECT outbox.route('order', 'ORDERS', partitions => 2), outbox.route('invoice', 'BILLING')});
ok(wait_until(60, sub { stored($nats, 'BILLING') == 0 }), 'the relay follows the routes');
publish($node, $_, 20) foreach qw(order invoice);

my @parts = map { stored($nats, "ORDERS_$_") } 0, 1;
my $orders = "ORDERS_0 checked=$parts[0]; ORDERS_1 checked=$parts[1]";

counts_are($node, '', "BILLING checked=20; $orders; OUTBOX checked=12", 'each stream has a row, and older events count where they went');
delete_messages($nats, 'ORDERS_1', 2, 3);
delete_messages($nats, 'OUTBOX', $nats->info('OUTBOX')->{last_seq});
counts_are($node, q{stream => 'ORDERS_1', repair => true}, "ORDERS_1 checked=$parts[1] missing=2 repaired=2", 'one partition is repaired alone');
sql(q{SELECT outbox.unroute('invoice')});
$nats->tool('delete', 'BILLING');
$node->restart;
ask($nats, 'STREAM.DELETE.BILLING');
counts_are($node, 'repair => true', "BILLING checked=20 missing=20 repaired=20; $orders; OUTBOX checked=12 missing=1 repaired=1",
	'events of former routes are repaired by the current ones');
counts_are($node, '', "BILLING checked=20; $orders; OUTBOX checked=12", 'and are found there');

# ------------------------------------------------------ what no relay of ours sent

sql(q{SELECT outbox.reset(), outbox.unroute('order')});
publish($node, 'order', 3);

# Version 1.0.0 recorded no stream.
sub publish_to
{
	my ($stream, $count) = @_;

	alter_system($node, "outbox.stream = '$stream'", "outbox.subject_template = '\L$stream\E.{aggregate_type}.{event_type}'");
	$node->restart;
	publish($node, 'order', $count, aggregates => 1);
	sql('UPDATE outbox.ledger SET stream = NULL');
	return;
}

publish_to('SECOND', 4);
counts_are($node, 'repair => true', 'SECOND checked=7 unverifiable=3', 'events of an earlier release may be in a former stream');
delete_messages($nats, 'SECOND', 2);
counts_are($node, 'repair => true', 'SECOND checked=7 unverifiable=4', 'even one that has left a gap between its neighbours');
publish_to('OUTBOX', 1);
counts_are($node, 'repair => true', 'OUTBOX checked=8 unverifiable=4', 'those in the current stream are found');

sql(q{SELECT outbox.enqueue('order', 'later', 'e', '{}', not_before => now() + interval '1 day')});
like(($node->psql('postgres', 'SELECT outbox.verify()'))[2], qr/NOTICE: +events that are not published were not checked: 1/, 'a pending event is mentioned');
counts_are($node, 'repair => true', 'OUTBOX checked=8 unverifiable=4', 'and is neither missing nor sent');

alter_system($node, 'outbox.workers = 0');
$node->restart;
sql(q{SELECT outbox.enqueue('order', 'outside', 'e', '{}')});
is(sql(q{SELECT cardinality(array_agg(position)), outbox.settle(array_agg(position)) FROM outbox.claim(1, '60 s')}), '1|1', 'an outside relay has settled an event');
counts_are($node, 'repair => true', 'OUTBOX checked=9 unverifiable=5', 'it may have gone anywhere');
check_no_crash($node);
$node->stop;

# ------------------------------------------------------- a lost single replica

# A cluster may elect a leader at any time, and its streams can't be read meanwhile. The first result counts.
sub verified_in_the_end
{
	my ($arguments) = @_;
	my $result;

	wait_until(60, sub { $result = eval { verified($node, $arguments) } }) or die "no verify has succeeded: $@";
	return $result;
}

my @servers = OutboxNats->start_cluster(3);
my $urls = join(',', map { $_->url } @servers);

$node = new_cluster('clustered', extra => qq{$QUICK_RETRIES\noutbox.nats_url = '$urls'\noutbox.stream_config = '{"num_replicas": 1}'});
use_node($node);
publish($node, 'order', 30);
is(verified_in_the_end(''), 'OUTBOX checked=30', 'a stream in a cluster is read');

my ($leader) = $servers[0]->tool('leader', 'OUTBOX') =~ /(\S+)/;
my ($home) = grep { $_->{name} eq $leader } @servers;

$home->stop;
like((sqlstates($node, 'postgres', 'SELECT outbox.verify(repair => true)'))[0][1], qr/^could not verify stream "OUTBOX"/, 'while its server is down, there is an error and no count');
remove_tree($home->store_dir . '/jetstream/$G');
$home->restart;
ok(wait_until(90, sub { stored($home, 'OUTBOX') == 0 }), 'the server is back without its messages');
is(verified_in_the_end('repair => true'), 'OUTBOX checked=30 missing=30 repaired=30', 'they are repaired');
is(verified_in_the_end(''), 'OUTBOX checked=30', 'and found');

check_no_crash($node);
done_testing();
