# scripts/test: the short run and the rest have each test once, and the short run has every subsystem.

use strict;
use warnings;

use File::Basename qw(basename);
use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

my $root = checkout();

sub tests_of
{
	my ($out, $error) = run_command([ "$root/scripts/test", '--list', @_ ]);

	die $error if $error;
	return split(/\n/, $out);
}

my @short = tests_of();
my @all = sort { $a cmp $b } tests_of('--all');

is_deeply([ sort @short, tests_of('--rest') ], \@all, 'the short run and the rest have each test once');
is_deeply([ grep { /\.pl$/ } @all ], [ sort map { m{/t/(\w+/\w+\.pl)$} } glob("$root/test/t/*/*.pl") ],
	'--all has every TAP file');
foreach my $subsystem (map { basename($_) } grep { -d } glob("$root/sql/install/*"))
{
	ok(scalar(grep { m{^$subsystem/} } @short), "the short run tests $subsystem");
}
is_deeply([ slurp_file("$root/.ci/run") =~ m{^[^#\n]*scripts/test *(.*)$}mg ], [ '', '--rest', 'assert' ],
	'CI runs both parts, and then the tests with assertions');
like((run_command([ "$root/scripts/test", '--list', '--all', 'relay' ]))[1], qr/take no suite/,
	'--all with a subsystem is refused');

done_testing();
