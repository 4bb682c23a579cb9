# .ci/run leaves .NET out only where its packages cannot be had, and says so in its last line. Any other client that
# lacks something fails it. The clients' checks are the real ones, and scripts/test and the toolchains are mocks.

use strict;
use warnings;

use File::Spec;
use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $copy = File::Spec->rel2abs(PostgreSQL::Test::Utils::tempdir());

sub mock
{
	my ($path, $script) = @_;

	unlink("$copy/$path");
	append_to_file("$copy/$path", "#!/bin/sh\n$script\n");
	chmod(oct('755'), "$copy/$path") or die "chmod: $!";
	return;
}

# $error is what "dotnet restore" fails with.
sub mock_sdk
{
	my ($version, $error) = @_;

	mock('bin/dotnet', qq{[ "\$1" != --list-sdks ] || exec echo $version\n} . ($error ? "echo '$error'; exit 1" : ''));
	return;
}

# Returns the exit code and the output.
sub ci
{
	my @command = ('env', "PATH=$copy/bin:$ENV{PATH}", "$copy/.ci/run", @_);

	IPC::Run::run(\@command, '<', \'', '>', \my $out, '2>&1');
	return ($? >> 8, $out);
}

system_or_bail('env', '-C', checkout(), qw(cp -R --parents .ci scripts test/skips.list),
	(map { "clients/$_/tasks" } qw(dotnet python typescript)), $copy);
mkdir("$copy/bin") or die "mkdir: $!";
mock('bin/micromamba', '');
mock('scripts/test', '[ "$1" = --packages ] || echo "without ($OUTBOX_TEST_WITHOUT)"; [ "$1" != "${FAILING:--}" ]');
local $ENV{OUTBOX_TEST_WITHOUT} = 'python';

mock_sdk('10.0.100');
is_deeply([ ci() ], [ 0, "without ()\n" x 3 ], 'with all toolchains, nothing is left out, whatever the caller has set');

mock_sdk('10.0.100', 'error NU1102: Unable to find package Npgsql with version (>= 99.0.0)');
is_deeply([ ci() ], [ 0, "without ()\n" x 3 ], "a wrong version of a package is left to .NET's build");

foreach my $case (
	[ 'an SDK that reaches no source', qr/NuGet/, '10.0.100', 'error NU1301: Unable to load the service index' ],
	[ 'no SDK', qr/\.NET 10 SDK/, '' ])
{
	my ($name, $reason, @sdk) = @$case;

	mock_sdk(@sdk);
	my ($code, $out) = ci();

	is($code, 0, "with $name, CI passes");
	like($out, qr/^(?:without \(dotnet\)\n){3}.*left out .*dotnet.*$reason.*\n\z/m,
		'... and ends with what it left out');
}
is_deeply([ ci('short') ], [ 0, "without ()\n" ], 'the short run needs no client');

{
	local $ENV{FAILING} = '--rest';
	my ($code, $out) = ci();

	is($code, 1, 'a part that fails still fails CI');
	like($out, qr/left out .*dotnet.*\n\z/, '... which also says what it left out');
}

mock('clients/python/tasks/check', 'echo micromamba');
my ($code, $out) = ci();

is($code, 1, 'another client that lacks something fails CI');
like($out, qr/\A.*micromamba.*python.*\n\z/, '... before any test, and with the reason');

done_testing();
