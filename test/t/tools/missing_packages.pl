# What the scripts do for an ordinary user when packages are missing. The PATH has a mock of sudo, or no sudo.

use strict;
use warnings;

use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();
my $install = "$root/scripts/install-packages";

# Needs the packages, each with a command of its name. $sudo is the exit code of sudo, or undef without one.
# Returns the exit code, the output, and the calls of sudo.
sub install_missing
{
	my ($sudo, @packages) = @_;
	my $bin = PostgreSQL::Test::Utils::tempdir();
	my $out = '';

	symlink("/usr/bin/$_", "$bin/$_") or die "symlink: $!" foreach qw(apt-get basename tail);
	append_to_file("$bin/calls", '');
	if (defined $sudo)
	{
		append_to_file("$bin/sudo", qq{#!/bin/sh\necho "\$*" >>'$bin/calls'\nexit $sudo\n});
		chmod(oct('755'), "$bin/sudo");
	}
	my $script = '. "$0/scripts/lib.sh"; PATH=$1 WORK=$1; shift; '
	  . 'for name; do need $name $name; done; OPTIONAL=(${WISHED:-}); install_missing';

	IPC::Run::run([ 'bash', '-euc', $script, $root, $bin, @packages ], '<', \'', '>', \$out, '2>&1');
	return ($? >> 8, $out, slurp_file("$bin/calls"));
}

is_deeply([ install_missing(0, 'tail') ], [ 0, '', '' ], 'sudo is not used when nothing is missing');

my ($code, $out, $calls) = install_missing(0, qw(one tail two));
is($code, 0, 'with sudo, the run goes on');
is($calls, "$install one two\n", 'and only the install of the missing packages runs as root');

foreach my $case ([ undef, 'without sudo' ], [ 1, 'if sudo refuses' ])
{
	($code, $out) = install_missing($case->[0], qw(one tail two));
	is($code, 1, "$case->[1], the run ends");
	like($out, qr/as root.*\n\n  \Q$install\E one two\n\z/, 'and prints the one command to run');
}

local $ENV{WISHED} = 'extra';
like((install_missing(undef, 'one'))[1], qr/ one extra$/, 'that command also has the optional packages');
foreach my $strict (0, 1)
{
	local $ENV{OUTBOX_TEST_STRICT} = $strict;
	is((install_missing(undef))[0], $strict, 'an optional package alone ' . ($strict ? 'ends CI' : 'ends no other run'));
}

done_testing();
