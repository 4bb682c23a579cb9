# The README and the manual describe the present release, and the changelog begins with what matters most.
# The README's figures are those of bench/RESULTS.md, and it names the exceptions to what it promises.

use strict;
use warnings;

use OutboxDocs;
use OutboxNode;
use Test::More;

my $root = checkout();
my $readme = page_text('README.md');

like(page_text('docs/install.md'), qr/^#.*replaces.*\n.*shared_preload_libraries = /m,
	'the install warns before it replaces the libraries');
like($readme, qr/`--schema-only`[^.]* at once/, 'a restore without data needs no arm()');
like($readme, qr/dead letter.*\s+.*later events.*wait/, 'later events wait for a dead letter');
like($readme, qr/relay.* in Node/, 'the other relay is in Node');

# The tests of the Python library run the guide's code.
my ($handler) = grep { $_->{language} eq 'python' } blocks('README.md');
is_deeply([ grep { index(page_text('docs/python.md'), $_) < 0 } split(/\n/, $handler->{text}) ],
	[], "the README's handler is that of the guide");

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

my %bridge = medians_of('bridge');
my @compared = ('the extension, without a bridge', 'the kit and the bridge', 'a plain table and a polling relay');

foreach my $row (
	[ 'events per second from a backlog', 1, 1000 ],
	[ 'median latency', 2, 0.01 ],
	[ "CPU time of the writer's transaction", 0, 1 ])
{
	my ($label, $column, $rounded_to) = @$row;
	my ($cells) = $readme =~ /^\| $label[^|]*(.*)/m or die "the README has no row for $label";
	my @stated = map { tr/,//dr } $cells =~ /([\d.,]+)/g;

	cmp_ok(abs(shift(@stated) - $bridge{$_}[$column]), '<=', $rounded_to / 2, "$label: $_") foreach @compared;
}
done_testing();
