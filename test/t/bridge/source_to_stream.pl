# The bridge brings a source's events to the stream, and the source keeps them until they are finished.

use strict;
use warnings;

use OutboxBridge;
use OutboxHealth;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
add_source($node);
create_health_waits($node, 'postgres');
$node->safe_psql('postgres', q{ALTER ROLE sidecar SET DateStyle = 'German'; ALTER ROLE sidecar SET TimeZone = 'Asia/Kathmandu'});

my $id = put($node, 1, 'first', q{, headers => '{"a": "b"}', priority => 3, aggregate_version => 7, dataschema => 'urn:x'});
bridge_to($node, 'postgres', $node);
ok(wait_logged($node, 'postgres', 'first'), 'an event from before the bridge arrives');
is($node->safe_psql('postgres', 'SELECT event_id, extract(epoch FROM occurred_at), headers, priority, aggregate_version, dataschema FROM outbox.events'),
	$node->safe_psql('shop', 'SELECT event_id, extract(epoch FROM created_at), headers, priority, aggregate_version, dataschema FROM outbox.source_event'),
	'with its id, time and attributes');
source_sql($node, 'app', q{SELECT outbox.enqueue_text('order', '1', 'text', 'é'), outbox.enqueue_bytes('order', '1', 'bytes', '\x00ff')});
ok(wait_published($node, 'postgres', 3), 'later events are published');
is_deeply([ map { $_->{payload} } $nats->dump('OUTBOX') ], [ '{}', 'é', "\x00\xff" ], 'byte for byte');
healthy('a working bridge');
is($node->safe_psql('postgres', 'SELECT state, events_read, lag FROM outbox.bridge_status'), 'active|3|00:00:00', 'the status');

# Trimming
is($node->safe_psql('shop', 'SELECT count(*) FROM outbox.source_event'), 3, 'the source keeps published events');
my $scheduled = put($node, 2, 'scheduled', q{, not_before => now() + interval '1 day'});
put($node, 3, 'after');
bridge_to($node, 'postgres', $node, '0');
ok(wait_source($node, 'scheduled'), 'after keep, only the unpublished event stays');
$node->safe_psql('postgres', "SELECT outbox.discard('test', '$scheduled')");
ok(wait_source($node, ''), 'it goes once it is discarded');
ok(wait_for_query($node, 'shop', 'SELECT (SELECT count(*) FROM outbox.source_lock) = 0 AND (SELECT count(*) FROM outbox.source_receipt) <= 2'),
	'locks and receipts go too');

# Pages, as any caller of the source gets them
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox bridge'}), 'unbridge() ends the worker');
my @insists = map {
	$node->safe_psql(
		'postgres', qq{BEGIN;
		DELETE FROM outbox.bridge_event;
		INSERT INTO outbox.bridge_event SELECT 0, generate_series(1, $_), min(position) FROM outbox.log;
		SELECT report ? 'more' FROM outbox.bridge_report(false);
		ROLLBACK})
} 999, 1000;
is("@insists", 'f t', 'the source must record a page of outcomes at once, because a backfill may wait for them');
source_sql(
	$node, 'app', q{
	SELECT count(outbox.enqueue('order', (i % 7)::text, 'small', to_jsonb(i))) FROM generate_series(1, 2500) i;
	SELECT count(outbox.enqueue_bytes('order', 'big', 'big', repeat('x', 900000)::bytea)) FROM generate_series(1, 12)});
bridge_to($node, 'postgres', $node);
ok(wait_published($node, 'postgres', 2516), 'a backlog is published');
is( $node->safe_psql(
		'postgres', q{
		SELECT max(events), max(bytes) < 5200000 FROM (
			SELECT count(*) AS events, sum(length(payload)) AS bytes FROM outbox.log GROUP BY xmin::text) pages}),
	'1000|t', 'in pages that are bounded in rows and bytes');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');

# max_pending
$node->safe_psql('postgres', q{ALTER SYSTEM SET outbox.max_pending = 5; ALTER SYSTEM SET outbox.lag_warning = '1s'; SELECT outbox.pause()});
$node->restart;
source_sql($node, 'app', q{SELECT count(outbox.enqueue('order', '1', 'held', '{}')) FROM generate_series(1, 30)});
reason('warning', 'source_late', 'reading');
$node->safe_psql('postgres', 'SELECT outbox.resume()');
ok(wait_published($node, 'postgres', 2546), 'max_pending only delays');
is($node->safe_psql('postgres', 'SELECT count(*) FROM outbox.dead_letters'), 0, 'and refuses nothing');

# Not armed
$node->safe_psql('postgres', 'SELECT outbox.disarm()');
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'outbox bridge'}), 'disarm() ends the worker');
my $receipts = $node->safe_psql('shop', 'SELECT max(id) FROM outbox.source_receipt');
put($node, 1, 'unarmed');
bridge_to($node, 'postgres', $node, '0');
ok(never_within(1, sub { $node->safe_psql('shop', 'SELECT max(id) FROM outbox.source_receipt') != $receipts }), 'a sidecar that is not armed neither reads nor trims');
is($node->safe_psql('postgres', 'SELECT state FROM outbox.bridge_status'), 'not armed', 'and says so');
end_lease($node);
$node->safe_psql('postgres', 'SELECT outbox.arm()');
ok(wait_published($node, 'postgres', 2547), 'it goes on after arm()');
is($node->safe_psql('shop', 'SELECT max(reserved) FROM outbox.source_receipt') >= $node->safe_psql('postgres', 'SELECT max(position) FROM outbox.log'),
	1, 'and the source knows of the jump of its positions');

check_no_crash($node);
done_testing();
