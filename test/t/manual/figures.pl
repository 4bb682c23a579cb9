# The README and the manual describe the present release, and the changelog begins with what matters most.
# The README's figures are those of bench/RESULTS.md, and it names the exceptions to what it promises.

use strict;
use warnings;

use List::Util qw(max min);
use OutboxDocs;
use OutboxNode;
use Test::More;

my $root = checkout();
my $readme = page_text('README.md');

like(page_text('docs/install.md'), qr/^#.*replaces.*\n.*shared_preload_libraries = /m,
	'the install warns before it replaces the libraries');
like($readme, qr/`--schema-only`[^.]* at once/, 'a restore without data needs no arm()');
like($readme, qr/dead letter.*\s+.*later events.*wait/, 'later events wait for a dead letter');
like($readme, qr/other relays.* in Node/, 'the other relays are in Node');

my %changes = page_text('CHANGELOG.md') =~ /^## ([\d.]+),[^\n]*(.*?)(?=^## |\z)/msg;

foreach my $release (qw(1.4.0 1.5.0 1.6.0 1.7.0 1.8.0))
{
	my ($first_section) = $changes{$release} =~ /^### (.*)/m;

	is($first_section, 'Lost or wrong events', "the changelog of $release begins with what matters most");
}

# The catalog's comments count too, because psql shows those that the reference leaves out.
my (undef, @older) = page_text('CHANGELOG.md') =~ /^## ([\d.]+),/mg;
my $older = join('|', map { quotemeta } @older);
my @files = map { s{^\Q$root\E/}{}r } glob("$root/docs/{,reference/}*.md $root/docs/man/* $root/sql/install/{,*/}*.sql");
my @naming;

foreach my $file ('README.md', 'SECURITY.md', grep { !m{^docs/(upgrading|limits)\.md} } @files)
{
	my $text = page_text($file);

	$text = join("\n", $text =~ /^COMMENT ON [^']*((?:'[^']*'\s*)+)/mg) if $file =~ /\.sql$/;
	push @naming, map { "$file: $_" } $text =~ /(?<![\d.])($older)(?!\.?\d)/g;
}
is(join("\n", @naming), '', 'only the steps of updates, limits.md and the changelog name older releases');
is_deeply([ page_text('docs/limits.md') =~ /\b((?:this|last|next|old|older|earlier) releases?|this version)\b/gi ],
	[], 'limits.md names releases by their versions');

my $after_notes = page_text('docs/upgrading.md') =~ s/.*?^#+ From \d//msr;

unlike($after_notes, qr/^## /m, 'upgrading.md has the notes on releases after all other sections');

# Returns each relay's medians in a section. One that falls behind has no latency.
sub medians_of
{
	my ($section) = @_;
	my ($text) = page_text('bench/RESULTS.md') =~ /^## $section: (.*?)^## /ms;
	my %medians;

	foreach my $line (split /\n/, $text)
	{
		my ($relay) = $line =~ /^\| ([a-z][a-z, -]*) \|/ or next;

		$medians{$relay} = [ $line =~ /\| ([\d.]+) \(/g ];
	}
	return %medians;
}

foreach my $row (
	[ 'events per second from a backlog', 'peers', 0, \&max, 1000 ],
	[ 'CPU time per event of that backlog', 'peers', 1, \&min, 1 ],
	[ 'median latency at 500', 'peers', 2, \&min, 0.01 ],
	[ 'median latency when writers try 5,000', 'peers-load', 1, \&min, 0.01 ],
	[ 'transactions per second that they reach', 'peers-load', 0, \&max, 100 ],
	[ 'CPU time per event at that load', 'peers-load', 3, \&min, 1 ])
{
	my ($label, $section, $column, $best, $rounded_to) = @$row;
	my %medians = medians_of($section);
	my @others = map { $medians{$_}[$column] // () } grep { !/^outbox/ } keys %medians;
	my ($ours, $theirs) = map { tr/,//dr } $readme =~ /^\| $label[^|]*\| ([\d.,]+)[^|]*\| ([\d.,]+)/m;

	cmp_ok(abs($ours - $medians{outbox}[$column]), '<=', $rounded_to / 2, "$label: outbox");
	cmp_ok(abs($theirs - $best->(@others)), '<=', $rounded_to / 2, "$label: the best other relay");
}

my %bridge = medians_of('bridge');
my ($of_kit) = $readme =~ /^With the \[kit\]\S+(.*?)\n\n/ms or die 'the README has no figures of the kit';
my @pairs = map { tr/,//dr } $of_kit =~ /([\d.,]+)[^\d]* instead of (\d[\d.,]*\d)/g;

foreach my $row ([ "the writer's CPU time", 0, 1 ], [ 'the drain', 1, 1000 ], [ 'the latency', 2, 0.01 ])
{
	my ($label, $column, $rounded_to) = @$row;

	foreach my $edition ('the kit and the bridge', 'the extension, without a bridge')
	{
		cmp_ok(abs(shift(@pairs) - $bridge{$edition}[$column]), '<=', $rounded_to / 2, "$label: $edition");
	}
}

my ($queues) = page_text('bench/RESULTS.md') =~ /^## queues: (.*?)^## /ms;
foreach my $row (
	[ 'this commit', qr/An event takes ([\d.]+) ms/, 1 ],
	[ 'single messages', qr/A queue handles ([\d,]+) events/, 100 ],
	[ 'batches of 500', qr/ ([\d,]+) in batches/, 100 ])
{
	my ($label, $in_readme, $rounded_to) = @$row;
	my ($measured) = $queues =~ /^\| $label \| ([\d.]+)/m;
	my ($stated) = map { tr/,//dr } $readme =~ $in_readme;

	cmp_ok(abs($stated - $measured), '<=', $rounded_to / 2, "the way to a handler: $label");
}
done_testing();
