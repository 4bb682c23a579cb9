# A relay that is just starting, in a database that nobody has used since the server
# started, gives way to a command that wants the database for itself.

use strict;
use warnings;

use OutboxTest;
use Test::More;

needs_test_points();
my $node = new_cluster('main', nats => OutboxNats->start, extra => "jit = off\nautovacuum = off");
create_test_points($node, 'postgres');
$node->safe_psql('postgres', 'CREATE DATABASE app');
$node->safe_psql('app', 'CREATE EXTENSION outbox');

foreach my $command ('CREATE DATABASE copy TEMPLATE app', 'ALTER DATABASE app RENAME TO app2; ALTER DATABASE app2 RENAME TO app', 'DROP DATABASE app')
{
	my $errors = '';

	# A template gets no relay, so the test can stop the first one after the start.
	$node->safe_psql('postgres', 'ALTER DATABASE app IS_TEMPLATE true; SET client_min_messages = warning; DROP DATABASE IF EXISTS copy');
	$node->restart;
	wait_relay($node, 'postgres') or die 'no relay has started';
	arm($node, 'postgres', 'settings-read');
	$node->safe_psql('postgres', 'ALTER DATABASE app IS_TEMPLATE false');
	wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM pg_stat_activity WHERE datname = 'app' AND backend_type = 'outbox relay'})
	  or die 'no relay is starting';
	my $psql = IPC::Run::start([ 'psql', '-Xq', '-d', $node->connstr('postgres'), map { ('-c', $_) } split(/; /, $command) ], '<', \'', '2>', \$errors);
	wait_for_query($node, 'postgres', q{SELECT count(*) > 0 FROM pg_locks WHERE classid = 'pg_database'::regclass AND mode <> 'RowExclusiveLock'})
	  or die 'the command is not under way';
	release($node, 'postgres', 'settings-read');
	$psql->finish;
	is($errors, '', $command);
}

check_no_crash($node);
done_testing();
