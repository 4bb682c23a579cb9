# The core's own tests pass in both editions. They are in ../tests.

use strict;
use warnings;

use OutboxJava;
use OutboxSource;
use OutboxTest;
use Test::More;

needs_java();

# put_message() notifies listeners only if no transaction can be prepared.
my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ], extra => <<'CONF');
listen_addresses = '127.0.0.1'
max_connections = 50
max_prepared_transactions = 0
outbox.workers = 0
log_statement = none
CONF

sub check_with_database
{
	my ($database) = @_;
	local $ENV{OUTBOX_TEST_DATABASE} = jdbc_url($node, $database);

	$node->safe_psql($database, <<'SQL');
CREATE TABLE effects (n bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, queue text, name text);
CREATE TABLE deferred (n integer UNIQUE DEFERRABLE INITIALLY DEFERRED);
SQL
	check_junit('tests', '--select-package=pgoutbox.tests');
	return;
}

$node->safe_psql('postgres', 'CREATE ROLE owner LOGIN; CREATE DATABASE kit OWNER owner');
run_kit($node, 'kit');
subtest('with the extension', \&check_with_database, 'postgres');
subtest('with the kit', \&check_with_database, 'kit');
check_no_crash($node);
done_testing();
