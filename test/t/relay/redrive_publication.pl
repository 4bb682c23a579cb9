# redrive() works under a publication of all tables.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, extra => "wal_level = logical\n");

$node->safe_psql('postgres', q{CREATE PUBLICATION everything FOR ALL TABLES; SELECT outbox.enqueue_text('order', '1', 'large', repeat('x', 8192))});
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters'), 'an event that NATS refuses is a dead letter');
is_deeply([ $node->psql('postgres', 'SELECT outbox.redrive()') ], [ 0, 1, '' ], 'it can be redriven');

check_no_crash($node);
done_testing();
