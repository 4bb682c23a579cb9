# A stream that goes out of use is still checked while the log has its events. If it
# vanishes, before or after that, they stay until a verify or outbox.forget_loss().

use strict;
use warnings;

use OutboxLife;
use OutboxLoss;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start(monitor => 1);
my $node = new_cluster('main', nats => $nats, extra => "outbox.stream_create = off\noutbox.retry_max_delay = 200ms\nlog_statement = none");

sub operate { my ($query) = @_; return sql("SET ROLE ops; $query") }
sub becomes { my ($query, $expected) = @_; return wait_for_query($node, $db, $query, expected => $expected, timeout => 15) }
sub healthy { return becomes(q{SELECT string_agg(verdict, ' ') FROM outbox.health()}, 'ok') }
sub connections { my ($count) = @_; return wait_until(15, sub { $nats->relay_connections == $count }) }

sub empty_log
{
	wait_until(15, sub { operate(q{SELECT count(*) FROM outbox.purge(older_than => '0') WHERE action = 'kept'}) == 0 }) or die 'the events stay';
	return sql('SELECT count(*) FROM outbox.events');
}

sub is_kept
{
	my ($count, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	operate(q{SELECT * FROM outbox.purge(older_than => '0')});
	return is(sql('SELECT count(*) FROM outbox.events'), $count, $name);
}

# Routes invoices to a new stream, and publishes 20 there.
sub fill
{
	my ($stream) = @_;

	$nats->tool('create', $stream, lc($stream) . '.>');
	operate("SELECT outbox.route('invoice', '$stream')");
	events(20, 'invoice');
	return;
}

watch_database($node, $db);
create_roles();
$nats->tool('create', 'OUTBOX', 'outbox.>');

# ---------------------------------------------- deleted, and then routed elsewhere

fill('A');
$nats->tool('delete', 'A');
$node->reload;
ok(becomes(q{SELECT reason FROM outbox.health()}, 'stream_trouble'), 'the relay misses a routed stream');
$nats->tool('create', 'B', 'b.>');
operate(q{SELECT outbox.route('invoice', 'B')});
alarmed('A', 'does not exist', 'its loss is on record when the route has changed');
is_kept(20, 'purge keeps its events');
is(run_remedy(), 'A|20|20|0|0|0|0|20', 'the remedy sends them again');
is($nats->info('B')->{messages}, 20, 'by the new route');
ok(healthy() && connections(2), 'which ends the alarm, and the checks of that stream');
is(empty_log(), 0, 'and releases the events');

# -------------------------------------- nobody has noticed when the route is removed

fill('C');
sql('CHECKPOINT');
$node->stop('immediate');
$nats->tool('delete', 'C');
$node->append_conf('postgresql.conf', 'outbox.workers = 0');
$node->start;
operate(q{SELECT outbox.unroute('invoice')});
alter_system($node, 'outbox.workers = 1');
alarmed('C', 'does not exist', 'a stream was deleted and unrouted while no relay ran, after a crash');
is_kept(20, 'purge keeps its events');
is(operate(q{SELECT outbox.forget_loss('C'), outbox.forget_loss('C')}), 't|f', 'an operator forgets the loss');
ok(healthy() && connections(1), 'which ends the alarm');
is(empty_log(), 0, 'and releases the events');

# ------------------------------------------------- it is lost only after its use

fill('D');
operate(q{SELECT outbox.unroute('invoice')});
ok(becomes(q{SELECT string_agg(stream || ' ' || state, ' ') FROM outbox.stream_status}, 'OUTBOX active') && connections(2) && healthy(),
	'a former stream that has its events is checked, and is no problem');
marked($nats, 'D');
back_up($nats);
$nats->tool('delete', 'D');
alter_system($node, 'outbox.stream_create = on');
alarmed('D', 'does not exist', 'it is deleted later');
is($nats->info('D'), undef, 'and the relay does not create it');
restore($nats);
ok(healthy(), 'the alarm ends if it comes back as it was');
$nats->tool('delete', 'D');
$nats->tool('create', 'D', 'd.>');
$node->reload;
alarmed('D', 'ended at sequence 0', 'it is replaced by an empty one');
is(run_remedy(), 'D|20|20|0|0|0|0|20', 'the remedy repairs that too');
is(empty_log(), 0, 'and releases the events');

fill('E');
operate(q{SELECT outbox.unroute('invoice')});
marked($nats, 'E');
is(empty_log(), 0, 'the events of an intact former stream are removed as usual');
ok(connections(1), 'and then it is no longer checked');

# ------------------------------------------- outbox.stream and outbox.nats_url change

events(5);
$nats->tool('delete', 'OUTBOX');
$nats->tool('create', 'NEW', 'outbox.>');
alter_system($node, q{outbox.stream = 'NEW'});
alarmed('OUTBOX', 'does not exist', 'outbox.stream was deleted, and the setting names another one');
is_kept(5, 'purge keeps its events');
is(run_remedy(), 'OUTBOX|5|5|0|0|0|0|5', 'the remedy repairs them');
is(empty_log(), 0, 'and releases them');

events(5);
my $other = OutboxNats->start;
alter_system($node, 'outbox.stream_create = off', "outbox.nats_url = '" . $other->url . "'");
ok(becomes(q{SELECT reason FROM outbox.health()}, 'stream_trouble'), 'another server lacks the stream');
alter_system($node, 'outbox.workers = 0');
ok(becomes(q{SELECT string_agg(reason, ' ' ORDER BY reason) FROM outbox.health()}, 'relays_off stream_trouble'), 'health() still says so when the relay has stopped');
is_kept(5, 'and purge keeps its events');
is(operate(q{SELECT outbox.forget_loss('NEW')}), 't', 'until an operator forgets them');
is(empty_log(), 0, 'which releases them');

check_no_crash($node);
done_testing();
