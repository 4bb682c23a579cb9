# Priorities hold over a backlog that is far larger than what the relay has in memory: with and without order, for
# a running relay, after a restart, and for outbox.claim().

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $WINDOW = 64;
my $BACKLOG = 6000;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<"CONF");
outbox.max_in_flight = $WINDOW
outbox.relay_memory = 1MB
log_statement = none
jit = off
CONF
use_node($node, $db);

# A paused relay creates no stream, and the first events would then wait for a retry.
wait_relay($node, $db) or die 'no relay';

# The event type names the class. "behind" is urgent, but follows the last newsletter of its aggregate,
# with a discarded event between them.
sub fill
{
	my ($type) = @_;

	return sql(<<"SQL");
SELECT outbox.pause();
SELECT count(outbox.enqueue('$type', i::text, 'newsletter', '{}', priority => -50)) FROM generate_series(1, $BACKLOG) i;
SELECT count(outbox.enqueue('$type', 'o' || i, 'order', '{}')) FROM generate_series(1, $BACKLOG / 2) i;
SELECT outbox.enqueue('$type', '$BACKLOG', 'cancelled', '{}', priority => -50) AS id \\gset
SELECT outbox.discard('cancelled', :'id');
SELECT outbox.enqueue('$type', '$BACKLOG', 'behind', '{}', priority => 100);
SELECT outbox.enqueue('$type', 'r', 'reset', '{}', priority => 50);
SQL
}

sub check_places
{
	my ($name, $ordered, @classes) = @_;
	my %place;

	$place{ $classes[$_] } = $_ foreach 0 .. $#classes;
	is(scalar(@classes), 1.5 * $BACKLOG + 2, "$name: all are sent");
	cmp_ok($place{reset}, '<=', 2 * $WINDOW, "$name: a high priority overtakes the default");
	cmp_ok($place{order}, '<=', $BACKLOG / 2 + 2 * $WINDOW, "$name: the default overtakes a low one");
	cmp_ok($place{behind}, $ordered ? '>' : '<=', $ordered ? $BACKLOG : 2 * $WINDOW, "$name: an aggregate's order");
	return;
}

sub through_relay
{
	my ($type, $ordered, $restart) = @_;

	fill($type);
	$node->restart if $restart;
	sql('SELECT outbox.resume()');
	wait_drained($node, $db) or die "$type: not published";
	return check_places($type, $ordered, map { $_->{headers}{'ce-type'} } $nats->dump('OUTBOX', "outbox.$type.>"));
}

sub through_claims
{
	my ($type, $ordered) = @_;

	fill($type);
	sql('SELECT outbox.resume()');
	wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()') or die 'a relay stays';
	my $claim = "WITH c AS MATERIALIZED (SELECT * FROM outbox.claim($WINDOW, '0'))
		SELECT string_agg(event_type, ' '), outbox.settle(array_agg(position)) FROM c HAVING count(*) > 0;";
	return check_places($type, $ordered, grep { /\D/ } split(/[\s|]+/, sql($claim x (2 * $BACKLOG / $WINDOW))));
}

# Here only the urgent event itself shows that the log is not in the order of priority.
sql(<<"SQL");
SELECT outbox.pause();
SELECT count(outbox.enqueue('plain', i::text, 'order', '{}')) FROM generate_series(1, $BACKLOG) i;
SELECT outbox.enqueue('plain', 'r', 'reset', '{}', priority => 100);
SQL
$node->restart;
sql('SELECT outbox.resume()');
wait_drained($node, $db) or die 'not published';
ok(scalar(grep { $_->{headers}{'ce-type'} eq 'reset' } ($nats->dump('OUTBOX', 'outbox.plain.>'))[ 0 .. 2 * $WINDOW ]),
	'after a restart, an urgent event overtakes a backlog without priorities');

# Dead letters keep their priority, although the relay knows them only by position.
foreach my $policy (qw(skip block))
{
	alter_system($node, "outbox.poison_policy = $policy");
	$nats->tool('update', 'OUTBOX', '--max-msg-size', 2000);
	sql("SELECT outbox.pause(subject => 'outbox.$policy.order');
		SELECT count(outbox.enqueue('$policy', i::text, 'order', '{}', subject => 'outbox.$policy.order'))
		FROM generate_series(1, 1000) i;
		SELECT outbox.enqueue('$policy', 'r', 'reset', to_jsonb(repeat('x', 3000)), priority => 100)");
	wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.dead_letters') or die 'no dead letter';
	$nats->tool('update', 'OUTBOX', '--max-msg-size', -1);
	$node->restart;
	wait_relay($node, $db) or die 'no relay';
	sql("SELECT outbox.redrive(aggregate_id => 'r'), outbox.resume(subject => 'outbox.$policy.order')");
	wait_drained($node, $db) or die 'not published';
	my @first = ($nats->dump('OUTBOX', "outbox.$policy.>"))[ 0 .. 2 * $WINDOW ];
	ok(scalar(grep { $_->{headers}{'ce-type'} eq 'reset' } @first), "$policy: a redriven event keeps its priority");
}

# A full stream refuses each event, so that all of them wait for a retry.
alter_system($node, q{outbox.retry_base_delay = '2s'}, q{outbox.retry_max_delay = '2s'});
$nats->tool('update', 'OUTBOX', '--max-msgs', $nats->info('OUTBOX')->{messages}, '--discard-new');
sql(q{SELECT count(outbox.enqueue('full', i::text, CASE i % 200 WHEN 0 THEN 'reset' ELSE 'order' END, '{}',
	priority => CASE i % 200 WHEN 0 THEN 100 ELSE 0 END)) FROM generate_series(1, 2000) i});
wait_for_query($node, $db, q{SELECT failed >= 4000 FROM outbox.stat_aggregate_types WHERE aggregate_type = 'full'})
  or die 'not refused';
$nats->tool('update', 'OUTBOX', '--max-msgs', -1);
wait_drained($node, $db) or die 'not published';
is(scalar(grep { $_->{headers}{'ce-type'} eq 'reset' } ($nats->dump('OUTBOX', 'outbox.full.>'))[ 0 .. 2 * $WINDOW + 10 ]),
	10, 'urgent events go first when a full stream has room again');

foreach my $order (qw(on off))
{
	alter_system($node, "outbox.preserve_aggregate_order = $order", 'outbox.workers = 1');
	wait_relay($node, $db) or die 'no relay';
	through_relay("running_$order", $order eq 'on', 0);
	through_relay("restarted_$order", $order eq 'on', 1);
	is_deeply([ check_order($nats, 'OUTBOX') ], [], 'no event has passed an earlier one') if $order eq 'on';
	alter_system($node, 'outbox.workers = 0');
	wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()') or die 'the relay stays';
	through_claims("claimed_$order", $order eq 'on');
}

check_no_crash($node);
done_testing();
