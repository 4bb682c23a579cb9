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

my ($results) = page_text('bench/RESULTS.md') =~ /^## debezium: (.*?)^## /ms;

# Returns a product's ratio to Debezium, from the first table that has this column.
sub ratio_of
{
	my ($product, $column) = @_;
	my ($before, $rows) = $results =~ /^(\|.*\|) \Q$column\E \|.*\n((?:\|.*\n)+)/m or die "no table has $column";
	my ($row) = $rows =~ /^(\| \Q$product\E \|.*)/m or die "no row for $product";

	return (split(/\|/, $row))[ $before =~ tr/|// ] =~ /\*\*(.*)\*\*/;
}

foreach my $row (
	[ 'events per second from a backlog', 'events/s' ],
	[ 'median latency', 'median latency, ms' ],
	[ 'CPU time in the database', "the product's CPU in the database" ])
{
	my ($label, $column) = @$row;
	my ($cells) = $readme =~ /^\| $label[^|]*(.*)/m or die "the README has no row for $label";

	is_deeply([ $cells =~ /([\d.]+)/g ], [ map { ratio_of($_, $column) } 'the extension', 'the kit' ], $label);
}
done_testing();
