# Retention keeps the events of a stream that no relay can check, so that they can be repaired if the stream is lost.
# Where no check will ever come, it goes on.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxLoss;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\nautovacuum = off\njit = off");
watch_database($node, $db);
create_roles();
create_health_waits($node, $db);

sub logged { return sql('SELECT count(*) FROM outbox.events') }

# Publishes events into a range that is closed, but kept by a reader until this returns.
sub closed_range
{
	my ($type) = @_;

	alter_system($node, 'outbox.retention = -1');
	wait_for_query($node, $db, q{SELECT current_setting('outbox.retention') = '-1' AND NOT EXISTS (
		SELECT FROM pg_stat_activity WHERE backend_type = 'outbox cleaner')}) or die 'retention goes on';
	events(10, $type);
	sql(q{BEGIN; SELECT count(*) FROM outbox.events; SELECT FROM outbox.purge('0'); COMMIT});
	return;
}

# Each reload starts a cleaner.
sub is_empty_after_reload
{
	my $is_empty = logged() == 0;

	alter_system($node, 'outbox.retention = 0');
	return $is_empty;
}

sub await_outage
{
	wait_for_query($node, $db, q{SELECT bool_and(state = 'not connected') FROM outbox.stream_status})
	  or die 'the relay is connected';
	return;
}

# --- NATS is down, and returns without its store.
sql(q{SELECT outbox.route('invoice', 'BILLING')});
closed_range($_) foreach qw(order invoice);
marked($nats, $_) foreach qw(OUTBOX BILLING);
$nats->stop;
await_outage();
within(2, \&is_empty_after_reload);
is(logged(), 20, 'due events stay while NATS is down') or die 'there is nothing left to test';
reason('warning', 'retention_held_up', 'cannot check stream OUTBOX');
like(remedy('retention_held_up'), qr/outbox\.purge\(\).*gives up/, 'the remedy names purge() and its price');
ok(wait_until(60, sub { sql('SELECT kept_because FROM outbox.ranges()') =~ /stream OUTBOX.*\n.*stream BILLING/ }),
	'each range names its stream');

$node->restart;
within(2, \&is_empty_after_reload);
is(logged(), 20, 'they stay after a restart of PostgreSQL');

$nats->{jetstream} = 0;
$nats->write_config;
$nats->restart;
wait_state($node, $db, 'stream unavailable', timeout => 60) or die 'the relay does not connect';
within(2, \&is_empty_after_reload);
is(logged(), 20, 'and while NATS answers without JetStream');

$nats->{jetstream} = 1;
$nats->write_config;
wipe($nats);
ok(wait_until(60, sub { is_empty_after_reload(); losses() eq 'BILLING:1 OUTBOX:1' }), 'both losses are noticed');
run_remedy();
is($nats->info($_)->{messages}, 10, "all events of $_ are repaired") foreach qw(OUTBOX BILLING);
ok(wait_until(60, \&is_empty_after_reload), 'and are then removed');

# --- A stream is gone for good.
closed_range('invoice');
marked($nats, 'BILLING');
sql(q{SELECT outbox.unroute('invoice')});
wait_for_query($node, $db, q{SELECT bool_and(stream = 'OUTBOX') FROM outbox.stream_status});
$nats->tool('delete', 'BILLING');
wait_until(60, sub { $node->reload; losses() =~ /BILLING/ });
sql(q{UPDATE outbox.ring SET closed_at = closed_at - interval '1 day'});
wait_until(60, sub {
	is_empty_after_reload();
	sql(q{SELECT detail FROM outbox.health() WHERE reason = 'retention_held_up'}) =~ /stream BILLING (?:may|does not)/;
});
like(remedy('retention_held_up', run => 1), qr/outbox\.purge\(\).*gives up/, 'a lost stream: the same');
ok(wait_until(60, \&is_empty_after_reload), 'and the remedy releases its events');

# --- The operator needs the space.
closed_range('order');
marked($nats, 'OUTBOX');
$nats->stop;
await_outage();
my (undef, $out, $err) = $node->psql($db, q{SET ROLE ops; SELECT action, events FROM outbox.purge('0')});
is($out, 'removed|10', 'purge() does not wait for NATS');
like($err, qr/WARNING: .*cannot check/, 'but warns');

# --- No check will come, or none is hindered.
$nats->restart;
closed_range('order');
sql('SELECT outbox.pause()');
$node->restart;
ok(wait_until(60, \&is_empty_after_reload), 'a pause does not hold retention up');
sql('SELECT outbox.resume()');

closed_range('order');
$nats->stop;
$nats->write_config(config => 'no_auth_user: u',
	authorization => 'users: [ { user: u, password: p, permissions: { publish: { allow: "outbox.order.>" } } } ]');
$nats->restart;
$node->restart;
ok(wait_until(60, \&is_empty_after_reload), 'nor does a user who may only publish');

closed_range('order');
$nats->stop;
await_outage();
alter_system($node, 'outbox.workers = 0');
ok(wait_until(60, \&is_empty_after_reload), 'nor does an outage, if the server runs no relays');

check_no_crash($node);
done_testing();
