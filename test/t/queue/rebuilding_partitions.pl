# The rebuild of a queue with partitions, whose history comes in one stream.
use strict;
use warnings;

use OutboxHealth;
use OutboxQueue;
use OutboxRebuild;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats, extra => "max_worker_processes = 16\noutbox.retry_max_delay = 200ms");
my $queue = q{'ORDERS', 'totals'};

sub on_relay { my ($query) = @_; return relay_node()->safe_psql('postgres', $query) }

sub rebuild_orders { my ($stream) = @_; return rebuild_from($stream) =~ s/OUTBOX/ORDERS/r }

sub replay_all
{
	my ($stream) = @_;

	on_call("SELECT outbox.replay(target_stream => '$stream', target_prefix => '\L$stream\E')");
	return becomes("SELECT state = 'done' FROM outbox.replays WHERE target_stream = '$stream'");
}

wait_until(60, sub { on_relay('SELECT outbox.lease_state()') eq 'held' }) if with_kit();
on_relay(q{SELECT outbox.route('order', 'ORDERS', 'orders.{partition}.{event_type}', partitions => 2)});
prepare_rebuilds($node);
becomes('SELECT count(*) = 1 FROM outbox.routing');
sql(q{SELECT outbox.enqueue('invoice', '1', 'sent', '{"id": 99}')});
change_orders(3);

on_call("SELECT outbox.hold_queue($queue, role => 'app')");
replay_all('ALL');
like(error_of(rebuild_orders('ALL')), qr/events of all routes/, 'without any filter, other routes would get in');
on_call(q{SELECT outbox.replay(subject => 'outbox.>', target_stream => 'OTHER', target_prefix => 'other')});
becomes(q{SELECT state = 'done' FROM outbox.replays WHERE target_stream = 'OTHER'});
like(error_of(rebuild_orders('OTHER')), qr/may leave out/, 'the subjects of another stream are no filter for it');

start_loop($_) foreach qw(writer handler);
app("SELECT outbox.subscribe_queue($queue, subject => 'orders.{partition}.>')");
on_call(rebuild_orders('ALL'));
no_longer_rebuilds();
stop_loop('writer');
has_each_change(0, 'each event of both partitions comes once and in order, and none of another route');
healthy('after the rebuild');

# Bare events name no aggregate, so only their stream keeps them in order.
stop_loop('handler');
on_relay(q{ALTER SYSTEM SET outbox.envelope = 'bare'; SELECT pg_reload_conf()});
wait_until(30, sub { on_relay('SHOW outbox.envelope') eq 'bare' });
on_call("SELECT outbox.hold_queue($queue)");
replay_all('BARE');
change_orders(1);
on_call(rebuild_orders('BARE'));
stored(sql('SELECT sum(total) FROM orders')) or die 'the history does not arrive';
ok(never_within(3, sub { sql(q{SELECT count(*) FROM outbox.subscriptions WHERE stream = 'BARE'}) == 0 }),
	'with bare events, the queue stays held while the history is stored');
start_loop('handler');
has_each_change(0, 'so they keep their order too');

stop_loop('handler');
check_no_crash($node);
done_testing();
