# The page for Django's admin passes its tests, which are in clients/python/tests/admin: with the oldest Django on the
# extension, and with the newest on the kit. Those in the browser run once more as a managed database is deployed: on a
# server without the library, with a sidecar, and behind PgBouncer in transaction mode.
# OUTBOX_SHOTS names a folder for the browser's screenshots.

use strict;
use warnings;

use IPC::Run;
use OutboxBridge;
use OutboxExamples qw(find_pooler start_pooler);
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
CREATE ROLE only_reader LOGIN;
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
SELECT outbox.grant_reader('auditor'), outbox.grant_consumer('auditor'), outbox.grant_reader('only_reader');
SQL

sub run_pytest
{
	my ($place, $bin, $environment, @files) = @_;
	my @pytest = ("$bin/python", qw(-m pytest -q -rs -p no:cacheprovider), split(' ', $ENV{PYTEST_ARGUMENTS} // ''));
	my $out = '';

	local %ENV = (%ENV, PGHOST => '127.0.0.1', CHROMIUM => $chromium // '', %$environment);
	push @pytest, '--basetemp', PostgreSQL::Test::Utils::tempdir('pytest') . '/tmp', @files;
	my @command = ('env', '-C', python_library() . '/tests/admin', @pytest);

	ok(IPC::Run::run(\@command, '<', \'', '>', \$out, '2>&1'), "pytest passes $place, in $bin")
	  ? note($out)
	  : diag($out);
	return;
}

foreach my $run (@runs)
{
	my ($bin, $database, $other) = @$run;

	run_pytest("on the $database", $bin, { PGPORT => $node->port, PGDATABASE => $database, OTHER_DATABASE => $other });
}

SKIP:
{
	skip 'no PgBouncer (Debian: pgbouncer)', 2 if !find_pooler();
	my $sidecar = new_cluster('sidecar', nats => OutboxNats->start);
	my $source = new_source('source', initdb => [ '--encoding=UTF8', '--locale=C' ],
		extra => "listen_addresses = '127.0.0.1'");

	$source->safe_psql('shop', q{
		GRANT CREATE ON SCHEMA public TO app;
		CREATE ROLE on_call LOGIN;
		SELECT outbox.grant_operator('on_call')});
	bridge_to($sidecar, 'postgres', $source);
	my $pooler_port = start_pooler($source, 'shop', qw(app on_call), { pool_size => 2, auth_type => 'trust' });
	my %environment = (
		PGPORT => $source->port, POOLER_PORT => $pooler_port, PGDATABASE => 'shop', OTHER_DATABASE => 'shop',
		HAS_SIDECAR => 1);

	run_pytest('with a sidecar, behind PgBouncer', $newest, \%environment, 'test_browser.py');
	check_no_crash($sidecar);
}
SKIP: { skip 'no chromium', 1 if !$chromium }
check_no_crash($node);
done_testing();
