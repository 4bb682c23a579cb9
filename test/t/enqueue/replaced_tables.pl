# What processes remember of the extension's tables and indexes follows commands
# that replace or drop them, at whatever moment these commit.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

needs_test_points();

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "jit = off\nautovacuum = off");
my $db = 'postgres';

# ------------------------------------------------- REINDEX CONCURRENTLY gives indexes new oids

my $session = $node->background_psql($db, on_error_stop => 0);
my $enqueue = q{SELECT count(outbox.enqueue('a', '1', 'e', '{}', event_id => gen_random_uuid())) FROM generate_series(1, 100)};
my $relay = wait_relay($node, $db);

$session->query_safe($enqueue);
$node->safe_psql($db, "REINDEX TABLE CONCURRENTLY outbox.$_") foreach qw(log_0 ledger_0 delivery);
is(scalar $session->query($enqueue), 100, 'after REINDEX CONCURRENTLY a session from before enqueues');
$node->safe_psql($db, $enqueue);
ok(wait_drained($node, $db), '... events are published');
is(relay_pid($node, $db), $relay, '... by the same relay');
is(scalar $session->query('SELECT count(published_at) FROM outbox.events'), 300, '... and the session sees it');
$session->quit;

# ------------------------------------------ DROP EXTENSION commits while a relay looks for the tables

$node->safe_psql($db, 'CREATE DATABASE other');
create_test_points($node, 'other');
$session = $node->background_psql($db);
$session->query_safe($enqueue);
arm($node, 'other', 'sequence-found');
$session->query_safe('BEGIN; DROP EXTENSION outbox');
ok(wait_at_point($node, 'other', 'sequence-found'), 'a relay starts before DROP EXTENSION commits');
$session->query_safe('COMMIT');
$session->quit;
release($node, 'other', 'sequence-found');
ok(wait_for_query($node, 'other', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox relay'}, timeout => 10),
	'... and does not stay');

check_no_crash($node);
done_testing();
