# PostgreSQL drops the signal of a reload that reaches a worker just after its fork.
# Relays and subscriptions follow that reload all the same.

use strict;
use warnings;

use OutboxLife qw(freeze_starting reload_and_thaw);
use OutboxTest;
use Test::More;

my $db = 'postgres';
my ($old, $new) = map { OutboxNats->start } 1 .. 2;
my $node = new_cluster('main', nats => $old, extra => 'outbox.retry_max_delay = 200ms');
my $workers = q{FROM pg_stat_activity WHERE backend_type IN ('outbox relay', 'outbox consumer')};

$new->tool('create', 'OUTBOX', 'outbox.>');
$node->safe_psql($db, q{
	CREATE TABLE effects (m outbox.message);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m)';
	SELECT outbox.subscribe('OUTBOX', 'app', 'public.handle')});
ok(wait_for_query($node, $db, "SELECT count(*) = 2 $workers"), 'a relay and a subscription');

my $session = $node->background_psql($db);
my @starting = freeze_starting($node, $session, 'outbox relay', 'outbox consumer');
reload_and_thaw($session, "outbox.nats_url = '" . $new->url . "'", @starting);
$session->quit;

$new->tool('publish', 'outbox.other', '{}');
ok(wait_for_query($node, $db, 'SELECT count(*) > 0 FROM effects', timeout => 15), 'the subscription reads from the new server');
ok(wait_until(15, sub { (own_status($node, $db)->{server} // '') eq $new->url }), 'the relay publishes to the new server');
check_no_crash($node);
done_testing();
