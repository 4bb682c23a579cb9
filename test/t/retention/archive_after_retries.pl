# A range is archived whose events were dead letters once, so that the index of
# outbox.delivery has dead entries between those that the cleaner reads.

use strict;
use warnings;

use OutboxArchive;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $directory = archive_directory();
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 1000);
my $node = new_cluster('main', nats => $nats, extra => <<"CONF");
outbox.stream_create = off
outbox.poison_policy = skip
outbox.retention = -1
outbox.archive_directory = '$directory'
autovacuum = off
jit = off
CONF
my $count = 200;

# The first event stays a dead letter, so that the scan meets no dead entry when it opens.
# Growing payloads overwrite the memory that earlier rows have used.
$node->safe_psql($db, q{SELECT outbox.enqueue_text('order', '0', 'stays', repeat('x', 2000))});
$node->safe_psql($db, "SELECT outbox.enqueue_text('order', i::text, 'placed', repeat('x', 1000 + 200 * i)) FROM generate_series(1, $count) i");
wait_for_query($node, $db, 'SELECT count(*) FROM outbox.dead_letters', expected => $count + 1) or die 'there are no dead letters';
$nats->tool('update', 'OUTBOX', '--max-msg-size', 100_000);
$node->reload;
$node->safe_psql($db, q{SELECT outbox.redrive(event_type => 'placed')});
wait_until(60, sub { $nats->info('OUTBOX')->{messages} == $count }) or die 'the events are not sent again';
wait_for_query($node, $db, q{SELECT count(*) FROM outbox.delivery WHERE state <> 'd'}, expected => 1) or die 'the events are not published';

like(eval { purge_all($node, $db) }, qr/^removed\|$count\|1\|/, 'the range is archived and removed');
is_deeply([ map { $_->{payload} } archived_events($directory) ], [ map { 'x' x (1000 + 200 * $_) } 1 .. $count ], 'the archive has each payload');
check_no_crash($node);
done_testing();
