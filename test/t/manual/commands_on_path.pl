# After "make install", a shell with the system's default PATH finds the commands.
# "make uninstall" takes back what was installed, and nothing else.

use strict;
use warnings;

use File::Find;
use File::Path qw(make_path);
use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my @commands = qw(outbox-replay outbox-sidecar outbox-top);
my ($bindir) = run_command([ 'pg_config', '--bindir' ]);
my ($mandir) = run_command([ 'pg_config', '--mandir' ]);

# Runs make in the checkout and returns its output. It builds nothing, because other tests use the same checkout.
sub make
{
	my (@arguments) = @_;
	my $out = '';

	IPC::Run::run([ 'make', '-s', '-C', checkout(), (map { ('-o', $_) } 'all', 'outbox.so', @commands), 'with_llvm=no', @arguments ],
		'<', \'', '>', \$out, '2>&1') or die "make @arguments: $out";
	return $out;
}

sub files_in
{
	my ($root) = @_;
	my @files;

	find({ no_chdir => 1, wanted => sub { push @files, substr($_, length($root)) if -l || !-d } }, $root);
	return [ sort @files ];
}

like(make('--dry-run', 'install-cli', 'bindir=/usr/lib/postgresql/15/bin'),
	qr{ln -sfn '/usr/lib/postgresql/15/bin/$_' '/usr/local/bin/$_'},
	"an install into the system's PostgreSQL links $_ into the default PATH") foreach @commands;

my $root = PostgreSQL::Test::Utils::tempdir();
my @linked = ("DESTDIR=$root", 'LINK_PREFIX=/links');

make('install', @linked) for 1 .. 2;
foreach my $command (@commands)
{
	is(readlink("$root/links/bin/$command"), "$bindir/$command", "$command is linked, also by a second install");
	is(readlink("$root/links/share/man/man1/$command.1"), "$mandir/man1/$command.1", 'and so is its manual page');
	my ($out) = run_command([ 'env', '-i', "PATH=$root/links/bin:/usr/bin:/bin", $command, '--version' ]);

	like($out, qr/^$command \d/, 'a shell finds it there');
}
make('uninstall', @linked);
is_deeply(files_in($root), [], 'make uninstall leaves no file and no link');

append_to_file("$root/links/bin/outbox-top", 'a script of the operator');
like(make('install', @linked), qr{/links/bin/outbox-top was not linked}, 'make install reports a file that is in the way');
unlink("$root/links/bin/outbox-replay");
symlink('/another/server/outbox-replay', "$root/links/bin/outbox-replay") or die "symlink: $!";
make('uninstall', @linked);
is_deeply(files_in($root), [ map { "/links/bin/$_" } qw(outbox-replay outbox-top) ], "make uninstall keeps that file and another server's link");
is(slurp_file("$root/links/bin/outbox-top"), 'a script of the operator', 'the file is unchanged');

make_path("$root/locked", { mode => oct('555') });
like(make('install', "DESTDIR=$root", 'LINK_PREFIX=/locked'), qr{was not linked}, 'an install without the right to link succeeds and says so');

my $package = PostgreSQL::Test::Utils::tempdir();
make('install', "DESTDIR=$package");
is_deeply([ grep { -l "$package$_" } @{ files_in($package) } ], [], 'the staging folder of a package gets no links');
foreach my $folder (qw(/usr/bin /usr/local/bin /opt/postgresql/bin))
{
	unlike(make('--dry-run', 'install-cli', "bindir=$folder", 'mandir=/man'), qr{/usr/local/share}, "an install into $folder makes no links");
}

done_testing();
