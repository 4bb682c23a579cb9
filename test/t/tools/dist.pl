# "make dist" writes the archives, the kit and their checksums from the last commit, and names the toolchains that are
# missing or fail. Building one library keeps the others. make_dist.pl runs it with the real toolchains.

use strict;
use warnings;

use File::Basename qw(basename);
use IO::Uncompress::Unzip qw(unzip);
use IPC::Run;
use List::Util qw(first);
use OutboxDist;
use OutboxDocs;
use OutboxSource;
use PostgreSQL::Test::Utils;
use Test::More;

my $work = PostgreSQL::Test::Utils::tempdir('dist');
my $clone = "$work/outbox";
my $control = page_text('outbox.control');
my ($version) = $control =~ /^default_version = '(.*)'/m;
my @archives = map { "outbox-$version.$_" } qw(tar.gz zip);
my @always = sort(@archives, 'outbox-source.sql');

# This PATH has no toolchain and no pg_config.
mkdir("$work/bin") or die "mkdir: $!";
foreach my $name (qw(awk bash cat cp dirname env git grep gzip make mkdir mktemp mv rm sed sh sha256sum tar))
{
	my $program = first { -x } map { "$_/$name" } split(/:/, $ENV{PATH});

	symlink($program // die("no $name in PATH"), "$work/bin/$name") or die "symlink: $!";
}

# Returns whether it has succeeded, its output, and its messages.
sub run_bare
{
	my @command = ('env', '-i', "PATH=$work/bin", "TMPDIR=$work", "GIT_CEILING_DIRECTORIES=$work", @_);
	my $succeeded = IPC::Run::run(\@command, '<', \'', '>', \my $out, '2>', \my $messages);

	return ($succeeded, $out, $messages);
}

sub make_dist { return run_bare(qw(make --silent -C), $_[0], 'dist') }

sub dist_of { return run_bare("$clone/scripts/dist", @_) }

# Returns the files that SHA256SUMS is right for.
sub with_checksum
{
	my ($checked) = run_command([ 'env', '-C', "$clone/dist", qw(LC_ALL=C sha256sum --check SHA256SUMS) ]);

	return [ sort map { s/: OK$//r } split(/\n/, $checked) ];
}

sub written { return [ sort grep { $_ ne 'SHA256SUMS' } map { basename($_) } glob("$clone/dist/*") ] }

sub mock
{
	my ($name, $script) = @_;

	unlink("$work/bin/$name");
	append_to_file("$work/bin/$name", "#!/bin/sh\n$script\n");
	chmod(oct('755'), "$work/bin/$name") or die "chmod: $!";
	return;
}

# ---------------------------------------------------------- without toolchains

new_repository($clone, map { "clients/$_/tasks" } qw(dotnet python typescript));
mkdir("$clone/dist") or die "mkdir: $!";
append_to_file("$clone/dist/outbox-0.0.1.zip", 'of an earlier version');

# These changes are not committed.
system_or_bail(qw(sed -i), "s/'$version'/'99.0.0'/", "$clone/outbox.control");
append_to_file("$clone/sql/source/99-draft.sql", "SELECT 'draft';\n");

my ($succeeded, $out, $messages) = make_dist($clone);

ok($succeeded, 'it needs no toolchain and no PostgreSQL') or diag($messages);
like($messages, qr/\A.*dotnet.*\.NET.*\n.*python.*pip.*\n.*typescript.*npm.*\n\z/, 'it names what each library needs');
is_deeply(written(), \@always, "dist/ has only the archives and the kit, with the commit's version");
ok(slurp_file("$clone/dist/outbox-source.sql") eq slurp_file(kit_file()), 'the kit is the one that is installed');
is_deeply([ glob("$clone/outbox-*") ], [], 'nothing is written outside of dist/');

unzip("$clone/dist/outbox-$version.zip" => \my $zipped, Name => "outbox-$version/outbox.control");
system_or_bail(qw(tar -xf), "$clone/dist/outbox-$version.tar.gz", '-C', $work);
is($zipped, $control, "the zip file has the commit's files");
is(slurp_file("$work/outbox-$version/outbox.control"), $control, '... and so has the tar file');

is_deeply(with_checksum(), \@always, 'each file has its checksum');
is($out, slurp_file("$clone/dist/SHA256SUMS"), '... which is also printed');
is((run_command([ 'git', '-C', $clone, qw(status --short) ]))[0], " M outbox.control\n?? sql/source/99-draft.sql",
	'git ignores all that was written');

# ------------------------------------------------- with toolchains that are bad

mock(dotnet => 'echo "8.0.100 [/usr/lib/dotnet/sdk]"');
mock(npm => 'for folder; do :; done; echo half >"$folder/half.tgz"; echo "no network" >&2; exit 1');
($succeeded, my $again, $messages) = make_dist($clone);

like($messages, qr/dotnet.* needs the \.NET/, 'an old SDK counts as missing');
ok(!$succeeded, 'a toolchain that fails is an error');
like($messages, qr/^no network\n.*typescript[^\n]*failed/ms, '... with its own words');
is_deeply(written(), \@always, '... which leaves the other files, and no half package');
is($again, $out, 'a second run writes the same bytes');

($succeeded, undef, $messages) = make_dist("$work/outbox-$version");
ok(!$succeeded, 'an unpacked archive is refused');
like($messages, qr/git clone/, '... with the remedy');

# --------------------------------------------------------- one library at a time

# These mocks write a file into the folder that follows an option.
my %option_of = (dotnet => '--output', npm => '--pack-destination', python3 => '--wheel-dir');

foreach my $name (keys %option_of)
{
	mock($name => qq{[ "\$1" != --list-sdks ] || echo 10.0.100
		while [ \$# -gt 0 ]; do [ "\$1" != $option_of{$name} ] || echo \$\$ >"\$2/by-$name"; shift; done});
}

sub libraries { return join(' ', grep { /^by-/ } @{ written() }) }

dist_of('python');
is(libraries(), 'by-python3', 'a name chooses one library');
my $wheel = slurp_file("$clone/dist/by-python3");

dist_of('typescript');
(undef, undef, $messages) = dist_of('dotnet');
is(libraries(), 'by-dotnet by-npm by-python3', 'the next names keep the earlier libraries');
is(slurp_file("$clone/dist/by-python3"), $wheel, '... as they were');
like($messages, qr/python is kept.*\n.*typescript is kept/, '... and say so');
is_deeply(with_checksum(), written(), '... and each file has its checksum');

mock(npm => 'exit 1');
dist_of('typescript');
is(libraries(), 'by-dotnet by-python3', 'a build that fails leaves no earlier package of its own');

append_to_file("$clone/dist/by-dotnet", 'damage');
dist_of('python');
is(libraries(), 'by-python3', 'a package that has changed is removed, and gets no new checksum');
isnt(slurp_file("$clone/dist/by-python3"), $wheel, 'a library that is named is built again');

# This Python has pip, which must then fetch the build's backend.
mock(python3 => q{case "$*" in *hatchling* | *--no-build-isolation*) exit 1 ;; esac
	while [ $# -gt 0 ]; do [ "$1" != --wheel-dir ] || echo isolated >"$2/by-pip"; shift; done});
dist_of('python');
is(libraries(), 'by-pip', 'the wheel needs no installed hatchling');

commit_all($clone);
dist_of('dotnet');
is_deeply(written(), [qw(by-dotnet outbox-99.0.0.tar.gz outbox-99.0.0.zip outbox-source.sql)],
	'a new version keeps no file of the old one');

($succeeded, undef, $messages) = dist_of('cobol');
ok(!$succeeded, 'an unknown name is refused');
like($messages, qr/dotnet python typescript/, '... with the known ones');
is(libraries(), 'by-dotnet', '... and removes nothing');

done_testing();
