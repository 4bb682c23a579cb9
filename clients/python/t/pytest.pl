# The Python library's own tests, in clients/python/tests, pass in both environments.

use strict;
use warnings;

use IPC::Run;
use OutboxPython;
use OutboxTest;
use PostgreSQL::Test::Utils ();
use Test::More;

needs_python();

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ], extra => <<'CONF');
listen_addresses = '127.0.0.1'
max_connections = 100
max_prepared_transactions = 0
outbox.workers = 0
CONF
my $user = $node->safe_psql('postgres', 'SELECT current_user');
my $number = 0;

$node->safe_psql('postgres', 'CREATE DATABASE other');
foreach my $bin (python_bins())
{
	my $database = 'python_' . ++$number;
	my $out = '';

	$node->safe_psql('postgres', "CREATE DATABASE $database");
	$node->safe_psql($database, 'CREATE EXTENSION IF NOT EXISTS outbox');
	local @ENV{qw(PGHOST PGPORT PGUSER PGDATABASE)} = ('127.0.0.1', $node->port, $user, $database);
	my @pytest = ("$bin/python", qw(-m pytest -q -rs -p no:cacheprovider), split(' ', $ENV{PYTEST_ARGUMENTS} // ''));

	push @pytest, '--basetemp', PostgreSQL::Test::Utils::tempdir('pytest') . '/tmp';
	ok(IPC::Run::run([ 'env', '-C', python_library(), @pytest ], '<', \'', '>', \$out, '2>&1'), "pytest passes in $bin")
	  ? note($out)
	  : diag($out);
}
check_no_crash($node);
done_testing();
