# Users read today's manual beside this version and the last release. Each page and section that they name must exist.
# A released message cannot change, so it may also name a page that the index lists as moved.

use strict;
use warnings;

use File::Find qw(find);
use List::Util qw(uniq);
use OutboxDocs;
use OutboxNode;
use OutboxRelease qw(newest_release);
use PostgreSQL::Test::Utils;
use Test::More;

my $releases = $ENV{OUTBOX_RELEASES} or plan skip_all => 'needs the releases from the git history';
my %trees = (newest_release() => "$releases/" . newest_release(), 'the checkout' => checkout());

# Returns the text of all files that have messages, catalog comments, alerts or manual pages.
sub sources_of
{
	my ($tree) = @_;
	my $text = '';
	my $wanted = sub {
		# The released scripts are checked with the last release, and the newest one is made from sql/.
		return if $tree eq checkout() && m{/update-scripts/};
		$text .= slurp_file($_) if /\.(c|h|sh|sql|in|yml|json|1)$/ && -f;
	};

	find({ no_chdir => 1, wanted => $wanted },
		grep { -d } map { "$tree/$_" } qw(src sql monitoring docs/man));
	return $text;
}

# Returns the places that a text names, each as PAGE or PAGE#ANCHOR.
sub places_in
{
	my ($text) = @_;
	my @places = $text =~ m{\b(docs/[\w/-]+\.md(?:#[\w-]+)?)}g;

	push @places, "$1#" . anchor($2) while $text =~ m{\b(docs/[\w/-]+\.md), \\?"(\w[^"\\]*)\\?"}g;

	# These get their page at run time.
	foreach my $section (qr/SEE\("([^"]+)"\)/, qr/section => '([^']+)'/)
	{
		push @places, map { 'docs/failures.md#' . anchor($_) } $text =~ /$section/g;
	}
	return uniq(@places);
}

my %exists;
foreach my $page (pages())
{
	$exists{$_} = 1 foreach $page, map { "$page#" . anchor($_->[1]) } headings($page);
}

my ($moves) = page_text('docs/README.md') =~ /^## Pages that have moved$(.*)/ms or die 'the index lists no moves';
my %has_moved = map { ("docs/$_" => 1) } $moves =~ /`([\w-]+\.md)`/g;

# The changelog says that these findings are gone.
my %is_cured = map { ("docs/failures.md#$_" => 1) } qw(sequence-altered captured-column-or-table-replaced);

foreach my $name (sort keys %trees)
{
	my @places = places_in(sources_of($trees{$name}));

	@places = grep { !$has_moved{s/#.*//r} && !$is_cured{$_} } @places if $name eq newest_release();

	ok((grep { $_ eq 'docs/failures.md#not-armed' } @places), "$name: the reasons of health() are found");
	is(join("\n", grep { !$exists{$_} } @places), '', "$name: all " . @places . ' pages and sections exist');
}

# Users search the steps of an update for the words of their error.
my ($steps) = page_text('docs/upgrading.md') =~ /^### From \d(.*?)^### /ms;
my @quoted = $steps =~ /"([^"]+)"/g or die 'the steps quote no message';
my $messages = join('', sources_of(checkout()),
	map { slurp_file($_) } glob(checkout() . '/clients/{python/src/pg_outbox,typescript/src}/*/*.{py,ts}'));

is_deeply([ grep { index($messages, $_) < 0 } @quoted ], [], 'the steps of the update quote messages of this version');

# The released comment of outbox.arm() names upgrading.md.
ok((grep { $_ eq 'backups.md' } links('docs/upgrading.md')), 'upgrading.md leads on to the page on copies');

done_testing();
