# The launcher survives whatever pg_database holds, health() says when it does not
# run, and it follows a reload that came while it was starting.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife qw(freeze_starting reload_and_thaw);
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
my $launcher = q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox launcher'};

create_health_waits($node, $db);
healthy('at the start');

# So many grants that the database's row has a value out of line, which only a process with a database can read.
my $first = $node->safe_psql($db, $launcher);
my $relay = wait_relay($node, $db);
$node->safe_psql($db, q{
	DO $$
	BEGIN
		FOR i IN 1..900 LOOP
			EXECUTE format('CREATE ROLE r%s; GRANT CONNECT ON DATABASE postgres TO r%1$s', i);
		END LOOP;
	END $$});
my $toast = $node->safe_psql($db, q{SELECT reltoastrelid::regclass FROM pg_class WHERE oid = 'pg_database'::regclass});
cmp_ok($node->safe_psql($db, "SELECT count(*) FROM $toast"), '>', 0, 'the privileges of the database are stored out of line');
$node->safe_psql($db, "SELECT pg_terminate_backend($relay)");
ok(wait_new_relay($node, $db, $relay, timeout => 5), 'a relay is still replaced');
is($node->safe_psql($db, $launcher), $first, '... by the same launcher');
$node->safe_psql($db, q{SELECT format('REVOKE CONNECT ON DATABASE postgres FROM %s', string_agg('r' || i, ', ')) FROM generate_series(1, 900) i \gexec});
healthy('many grants');

# The next launcher is stopped before PostgreSQL makes it ignore SIGHUP.
my $session = $node->background_psql($db);
my ($starting) = freeze_starting($node, $session, 'outbox launcher');
is($session->query_safe(q{SELECT string_agg(concat_ws(' ', verdict, reason), ', ') FROM outbox.health()}),
	'critical launcher_missing', 'health() says that no launcher runs, although the relay does');
reload_and_thaw($session, 'outbox.workers = 2', $starting);
$session->quit;
ok(wait_for_query($node, $db, q{SELECT count(*) = 2 FROM outbox.status() WHERE state = 'active'}, timeout => 5),
	'the new launcher follows the reload');

check_no_crash($node);
done_testing();
