# When so many aggregates fail that the healthy ones stop too, health() says so, and its remedy lets them go on.

use strict;
use warnings;

use OutboxHealth;
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "jit = off\noutbox.workers = 0\noutbox.retry_max_delay = 3s");

prepare_publishing($node, $nats);
create_health_waits($node, 'postgres');
$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
sql(q{
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql
	AS $$ BEGIN ASSERT m.subject = 's.good'; END $$;
	SELECT outbox.subscribe('S', 'd', 'public.handle', max_attempts => 1);
	SELECT outbox.alter_subscription('S', 'd', poison_policy => 'block')});

publish((map { "s.$_" } 1 .. 100), 's.good');
shows('applied = 1', 'a healthy aggregate passes a hundred that fail');
unlike(reasons(), qr/subscription_blocked/, 'so the subscription is not blocked');

publish((map { "s.$_" } 101 .. 1500), 's.good');
reason('critical', 'subscription_blocked', 'S/d');
is(sql('SELECT applied FROM outbox.subscriptions'), 1, 'behind 1,500 it waits');
like(remedy('subscription_blocked', run => 1), qr/unless .* temporary/, 'the remedy says when it does not help');
shows('applied = 2 AND pending = 0', 'after the remedy it goes on');
unlike(reasons(), qr/subscription_blocked/, 'and the reason ends');

check_no_crash($node);
done_testing();
