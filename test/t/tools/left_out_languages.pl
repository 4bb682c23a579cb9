# OUTBOX_TEST_WITHOUT leaves out the tests of a language and no others, needs nothing for them, and says so.

use strict;
use warnings;

use IPC::Run;
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();

# Returns the exit code and the output.
sub run_without
{
	my ($languages, @command) = @_;
	local @ENV{qw(OUTBOX_TEST_WITHOUT OUTBOX_TEST_STRICT)} = ($languages, 1);

	IPC::Run::run(\@command, '<', \'', '>', \my $out, '2>&1');
	return ($? >> 8, $out);
}

sub tests_without
{
	my ($languages) = @_;
	my ($code, $out) = run_without($languages, "$root/scripts/test", '--list', '--all');

	die $out if $code;
	return split(/\n/, $out);
}

my @all = tests_without('');
my %stays = map { $_ => 1 } tests_without('typescript');
my @without_both = tests_without('dotnet,typescript');

like("@all", qr{ $_/}, "a run has the tests of $_") foreach qw(dotnet python typescript);
is_deeply([ tests_without('dotnet') ], [ grep { !m{^(?:libraries/)?dotnet\b} } @all ], 'it can leave out dotnet alone');
is_deeply([ grep { /typescript/ } keys %stays ], [], '... or typescript');
ok(!$stays{'manual/mikro_orm.pl'}, '... with the other files that need npm');
ok($stays{$_}, "... but not $_") foreach qw(lint dotnet/queues.pl manual/pages.pl);
is_deeply(\@without_both, [ grep { $stays{$_} && !/dotnet/ } @all ], '... or both');
my @python =
  grep { /python/ || /^(.*\.pl)/ && slurp_file("$root/test/t/$1") =~ /^needs_pytho[n]/m } tests_without('python');
is_deeply(\@python, [], '... or python, with the other files that need its environments');

# These words make scripts/test install npm, fetch Node.js, and build the C#. The brackets keep them out of this file.
my @needing = grep { slurp_file("$root/test/t/$_") =~ /^needs_np[m]|NEWER_NODE_BI[N]|OutboxDotne[t]/m }
  map { /^(.*\.pl)/ } @without_both;
is_deeply(\@needing, [], 'no file that stays needs npm or .NET');

my ($code, $out) = run_without('dotnet,cobol', "$root/scripts/test", '--list');
is($code, 1, 'an unknown language is refused');
like($out, qr/"cobol".* dotnet python typescript$/, '... with the known ones');

($code, $out) = run_without('dotnet', "$root/scripts/test", 'dotnet');
is($code, 1, 'so is a run of which no file stays');
like($out, qr/leaves out all/, '... with that reason');

# This mock changes no file.
my $programs = PostgreSQL::Test::Utils::tempdir();
append_to_file("$programs/clang-format", "#!/bin/sh\necho 'clang-format version 14.0.0'\n");
chmod(oct('755'), "$programs/clang-format") or die "chmod: $!";
local $ENV{PATH} = "$programs:$ENV{PATH}";
($code, $out) = run_without('dotnet,typescript', "$root/scripts/test", 'format');
is($code, 0, 'a strict run passes without them') or diag($out);
like($out, qr/^(left out by OUTBOX_TEST_WITHOUT: dotnet typescript) .*^summary\n.*^\1/ms,
	'... and names them at its start and in its summary');

done_testing();
