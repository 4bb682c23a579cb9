# scripts/demo runs for an ordinary user, and leaves the PostgreSQL of PG_CONFIG as it is, even if it may write there.
# Its counts add up, its checks notice wrong effects, and the tutorial works on the servers that it keeps.

use strict;
use warnings;

use File::Find qw(find);
use IPC::Run;
use OutboxCopies;
use OutboxDocs;
use OutboxNode;
use OutboxTest;
use OutboxTutorial;
use PostgreSQL::Test::Utils;
use Test::More;

private_install() or plan skip_all => 'this build of PostgreSQL cannot be copied';
my $root = checkout();
my $system = PostgreSQL::Test::Utils::tempdir();
my $scratch = PostgreSQL::Test::Utils::tempdir_short();

sub files_of_system
{
	my %files;

	find({ no_chdir => 1, wanted => sub { $files{$_} = join(' ', (lstat)[ 1, 2, 7, 9, 10 ]) } }, $system);
	return \%files;
}

# This stands for the machine's own server, on which another version of outbox is installed.
my $copy = '. "$0/scripts/lib.sh"; use_postgres "$(pg_config --bindir)"; copy_postgres "$1"; echo "$1$PG_BIN"';
my ($bindir) = run_command([ 'bash', '-euc', $copy, $root, $system ]);
my ($libdir) = run_command([ "$bindir/pg_config", '--pkglibdir' ]);
ok(!-e "$libdir/outbox.so", 'a copy of PostgreSQL has no file of an installed outbox');
append_to_file("$libdir/outbox.so", 'the library in production');
my $before = files_of_system();

my $out = '';
# PostgreSQL's makefiles add PROFILE to the compiler's flags. To optimize would take most of this file's time.
my @environment =
  ("PG_CONFIG=$bindir/pg_config", "TMPDIR=$scratch", "DESTDIR=$system", 'PGSERVICE=production', 'PROFILE=-O0');
my @kept = ('env', @environment, "$root/scripts/demo", '--keep', '--transactions', 50);
ok(IPC::Run::run(\@kept, '<', \'', '>', \$out, '2>&1'), 'the demo passes') or diag($out);
like($out, qr/^OK: exactly the committed events arrived/m, 'with its verdict');

my ($stop_servers, $folder) = $out =~ /^  (kill .*); sleep 2; rm -r (\S+)$/m or die 'the demo keeps no servers';

END
{
	local $?;
	system($stop_servers) if $stop_servers;
}

sub printed { my ($pattern) = @_; return ($out =~ /^  $pattern/m)[0] // die "the demo does not print $pattern" }

my ($programs) = $out =~ /outbox-sidecar are in this folder:\s+(\S+)/;
command_like([ "$programs/$_", '--help' ], qr/$_/, "the demo says where $_ is")
  for qw(outbox-top outbox-replay outbox-sidecar);

my ($first, $by_sessions, $in_all, $rolled_back) = map { printed(qr/$_\D+\d+ +(\d+)/) }
  'committed beforehand', 'committed by the sessions', 'committed in all', 'rolled back, whole';
is($by_sessions + $rolled_back, 8 * 50, 'the counts have each transaction of the sessions');
is($first + $by_sessions, $in_all, 'and add up');

sub demo_psql
{
	my ($script) = @_;
	my @psql = (split(' ', printed(qr{(\S+/psql .*)})), qw(-XAtq -v ON_ERROR_STOP=1));

	IPC::Run::run(\@psql, '<', \$script, '>', \my $rows) or die "psql failed: $script";
	chomp $rows;
	return $rows;
}

is(demo_psql('SELECT count(*) FROM outbox.events'), $in_all + printed(qr/Its counts include\D+(\d+)/),
	'the demo accounts for all other events');

my $orders = demo_psql('SELECT count(*) FROM shop.orders');
my $failing_row = qr/^ +\d+ +\| placed +\| +\d+ \| .*"a_bug"/m;
like($out, qr/^  $orders orders, $orders invoices; $in_all events, $in_all in the journal$/m, 'it counts the effects');
like($out, $failing_row, 'and shows the failing event');
is(demo_psql("\\connect invoicing\nSELECT count(*) FROM outbox.subscriptions"), 0, 'no queue of the demo goes on');

# Runs commands of the demo's second service on the kept servers, and returns the checks that fail.
sub wrong_checks
{
	my ($commands) = @_;
	my $script = <<~'SH' . $commands;
		for file in lib demo_lib demo_parts/invoicing; do . "$0/scripts/$file.sh"; done
		export PGHOST=127.0.0.1 PGPORT=$1 PGUSER=postgres PGDATABASE=postgres
		make_work_folder checks
		SH
	my @command = ('env', "TMPDIR=$scratch", 'bash', '-euc', $script, $root, printed(qr{\S+/psql .* -p (\d+)}));
	my $checks = '';

	IPC::Run::run(\@command, '<', \'', '>', \$checks, '2>&1') or die "$commands failed: $checks";
	return join("\n", $checks =~ /^  \[WRONG\] (.*)/mg);
}

# Takes a change of the second service's tables, and what the only check that then fails is about.
sub is_noticed
{
	my ($name, $change, $check) = @_;
	my ($table) = $change =~ /\b(invoices|journal|killed|failed)\b/;

	demo_psql("\\connect invoicing\nALTER TABLE $table RENAME TO sound; CREATE TABLE $table AS TABLE sound; $change");
	like(wrong_checks('check_effects'), qr/\A.*$check.*\z/, "the demo notices $name");
	demo_psql("\\connect invoicing\nDROP TABLE $table; ALTER TABLE sound RENAME TO $table");
	return;
}

is_noticed('a missing invoice', 'DELETE FROM invoices WHERE order_id = 1', 'has its invoice');
is_noticed('an invoice without an order', 'INSERT INTO invoices VALUES (0, 13.90)', 'no other invoice');
is_noticed('an event that has two effects', 'INSERT INTO journal SELECT * FROM journal LIMIT 1', 'event once');
is_noticed('a wrong order', 'UPDATE journal SET n = -n', 'order of their commits');
is_noticed('a kill that has missed the transaction', 'UPDATE killed SET xid = pg_current_xact_id()', 'killed');
is_noticed('a failure for another reason', "UPDATE failed SET last_error = 'timeout'", 'failing event');

# This handler commits its invoice before it takes the message, so the kill leaves that invoice behind.
my $handler = slurp_file("$root/scripts/demo_parts/handler.sql");
$handler =~ s/^( +BEGIN .*?)^( +INSERT INTO invoices .*?\\;\n)/BEGIN \\; $2 COMMIT \\;\n$1/ms
  or die 'the handler has no INSERT to move';
append_to_file("$folder/broken.sql", $handler);
demo_psql('DROP DATABASE invoicing WITH (FORCE); DROP ROLE invoicing');
like(wrong_checks("create_invoicing_database; HANDLER=$folder/broken.sql QUEUE=broken show_invoicing"),
	qr/\Athere is no other invoice/, 'the demo notices a broken handler');

follow_tutorial(
	page_text('docs/tutorial.md'),
	wait_until => \&wait_until,
	psql => \&demo_psql,
	stop_nats => sub { system_or_bail(printed(qr{(\S+/stop-nats)})) },
	start_nats => sub { system_or_bail(printed(qr{(\S+/start-nats)})) });

is(system($stop_servers), 0, 'the printed command stops the servers');
undef $stop_servers;
ok(wait_until(60, sub { !-e "$folder/pg/postmaster.pid" }), 'PostgreSQL ends');
ok(wait_until(60, sub { slurp_file("$folder/nats/server.log") =~ /Server Exiting.*Server Exiting/s }),
	'and so does the restarted NATS');
system_or_bail('rm', '-r', $folder);

my @managed = ('env', @environment, "$root/scripts/demo", '--managed', '--transactions', 50);
ok(IPC::Run::run(\@managed, '<', \'', '>', \$out, '2>&1'), 'so does that of a managed database') or diag($out);
like($out, qr/product\.created +\{"sku":"green-tea"/, 'which shows the events of a captured table');
like($out, qr/$failing_row.*^  (\d+) orders, \1 invoices;/ms, 'and the second service');
is_deeply(files_of_system(), $before, 'no file of the chosen PostgreSQL has changed');
is_deeply([ glob("$scratch/*") ], [], 'and nothing is left behind');

# This pg_config gives the same answers wherever it is copied to.
rename("$bindir/pg_config", "$bindir/pg_config.real") or die "rename: $!";
append_to_file("$bindir/pg_config", qq{#!/bin/sh\nexec '$bindir/pg_config.real' "\$\@"\n});
chmod(oct('755'), "$bindir/pg_config");
$before = files_of_system();
command_fails_like([ 'env', @environment, "$root/scripts/demo" ], qr/cannot be copied/,
	'a server that cannot be copied is refused');
is_deeply(files_of_system(), $before, 'and stays as it is');

done_testing();
