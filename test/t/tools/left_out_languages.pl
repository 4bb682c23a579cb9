# OUTBOX_TEST_WITHOUT leaves out the tests of a language and no others, needs nothing for them, and says so.

use strict;
use warnings;

use IPC::Run;
use List::Util qw(uniq);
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

sub text_of
{
	my ($folder, $file) = $_[0] =~ m{^(\w+)/(.*\.pl)} or return '';

	return slurp_file(grep { -e } "$root/clients/$folder/t/$file", "$root/test/t/$folder/$file");
}

my @all = tests_without('');

# Returns the runs that are left out.
sub lost_without
{
	my %stays = map { $_ => 1 } tests_without(@_);

	return [ grep { !$stays{$_} } @all ];
}

# These words make a file run the SDK, or need an environment or npm. The brackets keep them out of this file.
my @with_sdk = grep { text_of($_) =~ /^use OutboxDotne[t];|\bqx\(dotne[t] /m } @all;
my @with_python = grep { text_of($_) =~ /^use OutboxPytho[n];/m } @all;
my @with_typescript = grep { text_of($_) =~ /^use OutboxTypescrip[t];/m } @all;
my @with_npm = grep { text_of($_) =~ /^needs_np[m]|\bnpm_folde[r]\(|NEWER_NODE_BI[N]/m } @all;

like("@all", qr{ $_/}, "a run has the tests of $_") foreach qw(dotnet python typescript);
is_deeply(lost_without('dotnet'), \@with_sdk, 'without dotnet, it loses only the files that need the SDK');
ok(!grep({ $_ eq 'dotnet/page.pl' } @with_sdk), '... and so keeps those that read the C#');
is_deeply(lost_without('python'), \@with_python, 'without python, it loses the files that need its environments');
is_deeply(lost_without('typescript'), \@with_typescript, 'without typescript, the files that need its build');
is_deeply(lost_without('npm'), \@with_npm, 'without npm, each file that needs it');
is_deeply(lost_without('dotnet,npm'), [ sort(uniq(@with_sdk, @with_npm)) ], 'it can leave out several');

my ($code, $out) = run_without('dotnet,cobol', "$root/scripts/test", '--list');
is($code, 1, 'an unknown language is refused');
like($out, qr/"cobol".* dotnet .*python .*typescript .*npm$/, '... with the known ones');

($code, $out) = run_without('python', "$root/scripts/test", 'python');
is($code, 1, 'so is a run of which no file stays');
like($out, qr/leaves out all/, '... with that reason');

# This mock changes no file.
my $programs = PostgreSQL::Test::Utils::tempdir();
append_to_file("$programs/clang-format", "#!/bin/sh\necho 'clang-format version 14.0.0'\n");
chmod(oct('755'), "$programs/clang-format") or die "chmod: $!";
local $ENV{PATH} = "$programs:$ENV{PATH}";
($code, $out) = run_without('dotnet,typescript', "$root/scripts/test", 'format');
is($code, 0, 'a strict run passes without them') or diag($out);
like($out, qr/^(left out: dotnet typescript) .*^summary\n.*^\1/ms,
	'... and names them at its start and in its summary');

done_testing();
