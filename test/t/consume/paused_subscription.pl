# A paused subscription has no worker to clear its error, but must not give a reason that has passed.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);

$node->safe_psql($db, q{
	CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'd', 'public.handle');
	SELECT outbox.pause_subscription('OUTBOX', 'd');
	SELECT outbox.disarm()});
ok(wait_for_query($node, $db, q{SELECT last_error ^@ 'not armed' FROM outbox.subscriptions}), 'the error says that the database is not armed');
$node->safe_psql($db, 'SELECT outbox.arm()');
ok(wait_for_query($node, $db, 'SELECT last_error IS NULL FROM outbox.subscriptions'), '... until it is');

done_testing();
