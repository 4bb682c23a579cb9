# A batch without an answer leaves each of its events in doubt, and not only the first.

use strict;
use warnings;

use OutboxErrors;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $program = $ENV{NEWER_NATS_SERVER};
plan skip_all => 'NEWER_NATS_SERVER names no nats-server of 2.12 or newer' unless $program;

my $nats = OutboxNats->start(program => $program);
my $node = new_cluster('main', nats => $nats, extra => "outbox.ack_timeout = 2s\noutbox.retry_max_delay = 200ms");
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');

# Acknowledgements widen the window until a batch fits in.
$node->safe_psql($db, q{SELECT outbox.enqueue_text('first', i::text, 'e', 'x') FROM generate_series(1, 200) i});
ok(wait_published($node, $db, 200), 'single events are published');
my $before = error_counts($node, $db)->{unknown};

$nats->freeze;
$node->safe_psql($db, q{SELECT outbox.enqueue_text('order', 'run', 'e' || i, 'x') FROM generate_series(1, 80) i});
ok(wait_until(30, sub { error_counts($node, $db)->{unknown} > $before }), 'a batch times out');
$node->safe_psql($db, q{SELECT outbox.discard('a test', event_id) FROM outbox.events WHERE event_type = 'e80'});
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.discarded_events'), 'its last event is discarded');
$nats->thaw;
ok(wait_published($node, $db, 279), 'the others are published');
is($nats->info('OUTBOX')->{messages}, 280, 'the stream has stored the whole batch');
is($node->safe_psql($db, 'SELECT may_be_delivered FROM outbox.discarded_events'), 't', 'the discarded event says that it may have been delivered');
is($node->safe_psql($db, q{SELECT count(*) FROM outbox.stat_errors WHERE class = 'duplicate'}), 0, 'the repetitions are not reported as duplicates');

check_no_crash($node);
done_testing();
