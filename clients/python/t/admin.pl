# The page for Django's admin passes its tests, which are in clients/python/tests/admin: with the oldest Django on the
# extension, and with the newest on the kit.
# OUTBOX_SHOTS names a folder for the browser's screenshots.

use strict;
use warnings;

use IPC::Run;
use OutboxPython;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils ();
use Test::More;

needs_python();

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ], extra => <<'CONF');
listen_addresses = '127.0.0.1'
max_connections = 50
autovacuum = off
max_worker_processes = 0
CONF
my ($chromium) = grep { -x } map { ("$_/chromium-headless-shell", "$_/chromium") } split(/:/, $ENV{PATH});
my ($oldest, $newest) = python_bins();

$node->safe_psql('postgres', <<'SQL');
CREATE ROLE owner LOGIN;
CREATE ROLE app LOGIN CREATEDB;
CREATE ROLE on_call LOGIN;
CREATE ROLE watcher LOGIN;
CREATE ROLE auditor LOGIN;
CREATE ROLE stranger LOGIN;
CREATE DATABASE extension;
CREATE DATABASE kit OWNER owner;
SQL
$node->safe_psql('extension', 'CREATE EXTENSION IF NOT EXISTS outbox');
run_kit($node, 'kit');
my @runs = ([ $oldest, 'extension', 'kit' ], [ $newest, 'kit', 'extension' ]);
$node->safe_psql($_->[1], <<'SQL') foreach @runs;
GRANT CREATE ON SCHEMA public TO app;
SELECT outbox.grant_consumer('app'), outbox.grant_operator('on_call');
SELECT outbox.grant_monitor('watcher'), outbox.grant_consumer('watcher');
SELECT outbox.grant_reader('auditor'), outbox.grant_consumer('auditor');
SQL

foreach my $run (@runs)
{
	my ($bin, $database, $other) = @$run;
	my @pytest = ("$bin/python", qw(-m pytest -q -rs -p no:cacheprovider), split(' ', $ENV{PYTEST_ARGUMENTS} // ''));
	my $out = '';

	local @ENV{qw(PGHOST PGPORT PGDATABASE OTHER_DATABASE)} = ('127.0.0.1', $node->port, $database, $other);
	local $ENV{CHROMIUM} = $chromium // '';
	push @pytest, '--basetemp', PostgreSQL::Test::Utils::tempdir('pytest') . '/tmp';
	my @command = ('env', '-C', python_library() . '/tests/admin', @pytest);

	ok(IPC::Run::run(\@command, '<', \'', '>', \$out, '2>&1'), "pytest passes on the $database, in $bin")
	  ? note($out)
	  : diag($out);
}
SKIP: { skip 'no chromium', 1 if !$chromium }
check_no_crash($node);
done_testing();
