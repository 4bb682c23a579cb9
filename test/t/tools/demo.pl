# scripts/demo runs for an ordinary user, and leaves the PostgreSQL of PG_CONFIG as it is, even if it may write there.

use strict;
use warnings;

use File::Find qw(find);
use IPC::Run;
use OutboxCopies;
use OutboxNode;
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
my @environment = ("PG_CONFIG=$bindir/pg_config", "TMPDIR=$scratch", "DESTDIR=$system", 'PGSERVICE=production');
ok(IPC::Run::run([ 'env', @environment, "$root/scripts/demo", '--transactions', 50 ], '<', \'', '>', \$out, '2>&1'),
	'the demo passes') or diag($out);
like($out, qr/^OK: exactly the committed events arrived/m, 'with its verdict');
my @managed = ('env', @environment, "$root/scripts/demo", '--managed', '--transactions', 50);
ok(IPC::Run::run(\@managed, '<', \'', '>', \$out, '2>&1'), 'so does that of a managed database') or diag($out);
like($out, qr/product\.created +\{"sku":"green-tea"/, 'which shows the events of a captured table');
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
