# A spare removes its parked messages of erased events when it next reads the source, and no others.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'max_worker_processes = 24');
my $PARKED = q{SELECT string_agg((message).event_type, ' ' ORDER BY (message).event_type) FROM outbox.parked_message};

sub has_parked { return wait_for_query($node, $_[0], $PARKED, expected => $_[1]) }

sub erase
{
	return $node->safe_psql('postgres',
		"SELECT erased FROM outbox.erase('order', '$_[0]') WHERE place = 'parked messages'");
}

add_source($node);
foreach my $db (qw(spare stranger))
{
	$node->safe_psql('postgres', "CREATE DATABASE $db");
	$node->safe_psql($db, 'CREATE EXTENSION outbox');
}
$node->safe_psql('stranger', q{SELECT outbox.enqueue('order', 'ann', 'foreign', '{}'); SELECT outbox.flush()});
put($node, 'ann', 'ann');
put($node, 'cy', 'kept');

# An erasure goes to the source in parts of 2,000 ids, and this id is in the second.
put($node, 'bob', 'bob', q{, event_id => 'ffffffff-ffff-5fff-8fff-ffffffffffff'});
bridge_to($node, 'postgres', $node, '0');
wait_source($node, '') or die 'not trimmed';
bridge_to($node, 'spare', $node);
foreach my $db (qw(postgres spare))
{
	$node->safe_psql(
		$db, qq{
		CREATE FUNCTION fail(m outbox.message) RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE ''bad''; END';
		SELECT outbox.subscribe('OUTBOX', '$db', 'fail', max_attempts => 1)});
	has_parked($db, 'ann bob foreign kept') or die 'not parked';
}

is(erase('ann'), 1, 'the active sidecar counts its own parked message');
ok(has_parked('spare', 'bob foreign kept'), 'the spare removes its own, but not that of another database');

$node->safe_psql('spare', 'SELECT outbox.unbridge()');
$node->safe_psql('postgres', 'SELECT outbox.pause()');
source_sql($node, 'app', q{SELECT count(outbox.enqueue('order', 'bob', 'many', '{}')) FROM generate_series(1, 2000)});
is(erase('bob'), 1, 'a large erasure, while the spare does not read');
$node->safe_psql('postgres', 'SELECT outbox.resume()');
put($node, 'bob', 'later');
has_parked('spare', 'bob foreign kept later') or die 'not parked';
bridge_to($node, 'spare', $node);
ok(has_parked('spare', 'foreign kept later'), 'the spare catches up, and keeps a later event');

check_no_crash($node);
done_testing();
