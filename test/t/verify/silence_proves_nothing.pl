# An unanswered probe does not show that no other stream takes a subject, and
# verify() does not believe a replica that is not the leader.

use strict;
use warnings;

use OutboxErrors qw(respond stop_responding);
use OutboxLife;
use OutboxReplay;
use OutboxSql;
use OutboxStreams;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;

make_stream($nats, 'OUTBOX', subjects => ['outbox.order.>']);
make_stream($nats, 'LEGACY', subjects => ['billing.invoice.>']);
my $node = new_cluster('main', nats => $nats, extra => $QUICK_RETRIES);
use_node($node, $db);

burst($node, $db, 'order', 5);
ok(wait_published($node, $db, 5), 'a stream that does not take the probe has events');
my $id = start_replay($node, $db, q{target_stream => 'COPY'});
ok(wait_replay($node, $db, $id, 'stopped'), 'a replay to a new stream with the same subjects stops');
is(stored($nats, 'OUTBOX'), 5, '... and the live stream stores none of it');

sql(q{SELECT outbox.route('invoice', 'BILLING')});
burst($node, $db, 'invoice', 5);
ok(wait_for_query($node, $db, q{SELECT bool_or(last_error ~ 'error 10060') FROM outbox.events WHERE aggregate_type = 'invoice'}, timeout => 10),
	'another stream takes some subjects of a route, and refuses its events');
is(stored($nats, 'LEGACY'), 0, '... and stores none');
$nats->tool('delete', 'LEGACY');
ok(wait_published($node, $db, 10), 'without that stream, they are published');

my %clusters = (
	'has no leader' => '"replicas":[{"name":"b"},{"name":"c"}]',
	'has lost touch with the others' => '"leader":"a","replicas":[{"name":"b","active":6000000000},{"name":"c","active":6000000000}]',
	'follows another' => '"leader":"b","replicas":[{"name":"b"},{"name":"c"}]');
alter_system($node, q{outbox.jetstream_api_prefix = 'replica'}, q{outbox.connect_timeout = '500ms'});
$node->restart;
foreach my $name (sort keys %clusters)
{
	my $replica = respond($nats, 'replica.>', qq({"config":{"num_replicas":3},"state":{"messages":0},"cluster":{"name":"c",$clusters{$name}}}));
	my ($code, $out, $err) = $node->psql($db, 'SELECT * FROM outbox.verify()');

	like($err, qr/could not verify stream/, "verify() finds nothing missing in an empty replica that $name") or diag($out);
	stop_responding($replica);
}

check_no_crash($node);
done_testing();
