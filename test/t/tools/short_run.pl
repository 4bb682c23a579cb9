# scripts/test: its three parts have each test once, and the short run has every subsystem. What waits for a release
# is listed in test/README.md, with the tests that hold it in a usual run.

use strict;
use warnings;

use File::Basename qw(basename);
use List::Util qw(uniq);
use OutboxNode;
use OutboxRelease qw(is_since);
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();

delete $ENV{OUTBOX_TEST_WITHOUT};
local $ENV{OUTBOX_TEST_CHANGED} = '';

sub tests_of
{
	my ($out, $error) = run_command([ "$root/scripts/test", '--list', @_ ]);

	die $error if $error;
	return split(/\n/, $out);
}

# Returns the output of a function of scripts/lib/subsystems.sh, as a list.
sub ask_script
{
	my @call = @_;
	my $script = '. "$0/scripts/lib.sh"; . "$0/scripts/lib/subsystems.sh"; "$@"';
	my ($out, $error) = run_command([ 'bash', '-euc', $script, $root, @call ]);

	die $error if $error;
	return split(/\n/, $out);
}

my @short = tests_of();
my @usual = (@short, tests_of('--rest'));
my @before_release = tests_of('--release');
my @all = sort { $a cmp $b } tests_of('--all');
my %is_usual = map { ($_ => 1, s/:.*//r => 1) } @usual;
my @in_full = map { /^(.*):full$/ } @before_release;
my %has_full_run = map { $_ => 1 } @in_full;
my %path_of = map { join('/', m{(\w+)(?:/t)?/(\w+\.pl)$}) => $_ } glob("$root/{test/t/*,clients/*/t}/*.pl");

is_deeply([ sort grep { !$has_full_run{$_} } @usual, @before_release ], \@all,
	'the three parts have each test once, and --all takes the full run of a file');
is_deeply([ grep { !$is_usual{$_} } @in_full ], [], 'a file with a full run also has a usual one');
is_deeply([ sort grep { slurp_file($path_of{$_}) =~ /\busual_or_full\(/ } keys %path_of ],
	[ sort @in_full ], 'each file that leaves cases to its full run has one');
is_deeply([ uniq map { /^(.*\.pl)/ } @all ], [ sort keys %path_of ], '--all has every TAP file');

my @releases = slurp_file("$root/sql/update/RELEASED") =~ /^([\d.]+) /mg;
my @kits = grep { is_since($_, '1.2.0') } @releases;
my %releases_of = (from_release => \@releases, beside_writers => \@releases,
	map { $_ => \@kits } qw(kit_and_sidecar kit_beside_writers backup_role_of_kit));

foreach my $name (sort keys %releases_of)
{
	my @runs = map { "update/$name.pl:$_" } @{ $releases_of{$name} };

	is_deeply([ grep { m{^update/$name\.pl} } @all ], [ sort @runs ], "$name runs for each release");
	ok($is_usual{ $runs[0] }, '... and usually for the newest');
}
ok($is_usual{$_}, "a usual run has $_") foreach "update/from_release.pl:$releases[-1]", "update/kit_and_sidecar.pl:$kits[-1]";

{
	local $ENV{OUTBOX_TEST_CHANGED} = 'go';
	my @rest = tests_of('--rest');

	is_deeply([ grep { m{^go/} } @rest ], [ grep { m{^go/} } @all ], 'a client that has changed gets all its tests');
	is_deeply([ grep { m{^java/} } @rest ], ['java/contract.pl'], 'and another one only the common suite');
}

{
	delete local $ENV{TWIN_RELEASE};
	is_deeply([ ask_script(qw(started_releases update/from_release.pl:1.4.0 update/skipped_by_release.pl
			twin/captures.pl:full)) ],
		[ sort '1.0.0', '1.4.0', $releases[0] ], 'a run compiles the newest release, and those that its files start');
}

my ($table) = slurp_file("$root/test/README.md") =~ /^## Before a release\n(.*?)^## /ms or die 'no such section';
my @described;

foreach my $row ($table =~ /^\| `.*/mg)
{
	my ($moved, $holders) = map { [/`([\w\/.:]+)`/g] } (split(/\|/, $row))[ 1, -1 ];

	push @described, @$moved;
	ok(@$holders && !grep({ !$is_usual{$_} } @$holders), "a usual run has what holds @$moved");
}
is_deeply([ sort @described ], [ sort grep { !/:\d/ } @before_release ],
	'test/README.md lists what waits for a release');

foreach my $subsystem (map { basename($_) } grep { -d } glob("$root/sql/install/*"))
{
	ok(scalar(grep { m{^$subsystem/} } @short), "the short run tests $subsystem");
}
is_deeply([ slurp_file("$root/.ci/run") =~ m{^[^#\n]*scripts/test *(.*)$}mg ],
	[ '--packages --rest', '--packages assert', '', '--rest', '--release', 'assert' ],
	'CI has each part, and the tests with assertions');
like((run_command([ "$root/scripts/test", '--list', '--all', 'relay' ]))[1], qr/take no suite/,
	'--all with a subsystem is refused');
like((run_command([ "$root/scripts/test", '--list', 'update/kit_and_sidecar.pl:1.1.0' ]))[1], qr/no such release/,
	'so is a release that a file does not run for');
like((run_command([ "$root/scripts/test", '--list', 'relay/wire.pl:full' ]))[1], qr/has no run/,
	'and a full run of a file that has none');

done_testing();
