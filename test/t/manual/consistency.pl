# The examples follow the manual's own advice on event types, passwords and internal tables.
# Links about the inbox lead to it, and the manual names each option of the TypeScript library.
# The libraries' guides have one shape, and the names of managed.md.

use strict;
use warnings;

use File::Basename qw(dirname);
use File::Find qw(find);
use OutboxDocs qw(:DEFAULT library_set_up);
use OutboxNode;
use Test::More;

my $root = checkout();
my @files = grep { m{^(README|docs/)} } pages();

sub add_file
{
	$File::Find::prune = 1 if m{/(node_modules|bin|obj)$};
	push @files, s{^\Q$root\E/}{}r if -f && -T && !/lock/;
	return;
}

find({ no_chdir => 1, wanted => \&add_file }, "$root/examples", glob("$root/clients/*/examples"), "$root/docs/man");

# Passes if the function finds nothing in any file. It gets the text in $_, and the name as its argument.
sub nowhere
{
	my ($name, $finder) = @_;
	my @found;

	foreach my $file (@files)
	{
		local $_ = page_text($file);
		push @found, map { "$file: $_" } $finder->($file);
	}
	return is(join("\n", @found), '', $name);
}

my $default_of_capture = qr/\.(created|updated|deleted|truncated|snapshot)$/;
my $in_a_call = qr/enqueue\w*\('\w+', [^,]+, '(\w+\.\w+)'/;
my $by_name = qr/(?:event_?type|_event)\s*(?:=>|[=:])\s*['"](\w+\.\w+)['"]/i;
my $of_an_order = qr/['"`{](order\.(?:\w+ed|paid))['"`}]/;

nowhere('only the default event types of captures repeat the aggregate type',
	sub { grep { defined && !/$default_of_capture/ } /$in_a_call|$by_name|$of_an_order/g });

# The fixed login of a throwaway server on loopback is no secret.
nowhere('no URL has a password', sub { m{(\w+://[\w%]+:[^\s/@]+@(?!127\.0\.0\.1|localhost)[\w.]+)}g });

my $contents = page_text('docs/reference.md');
my %described = map { $_ => 1 } $contents =~ /<a id="outbox(\w+)">/g, $contents =~ /`outbox\.(\w+)`/g;

# The steps of an update belong to one release, and so does the script that watches the .NET example.
my %of_one_release = map { $_ => 1 } 'docs/upgrading.md', 'examples/dotnet/demo';

nowhere(
	'no example reads a table that the reference calls internal',
	sub {
		my ($file) = @_;

		return if $of_one_release{$file};
		return grep { !$described{$_} } /\b(?:FROM|JOIN|(?<![A-Z] )TABLE)\s+outbox\.(\w+)\b(?!\()/g;
	});

# Returns the text that a page's link leads to: a section with its subsections, or else the whole page.
sub text_behind
{
	my ($page, $link) = @_;
	my ($path, $anchor) = split(/#/, $link);
	my $target = $path eq '' ? $page : dirname($page) . "/$path";
	my ($heading) = grep { anchor($_->[1]) eq ($anchor // '') } headings($target);

	return page_text($target) if !$heading;

	my ($level, $title) = @$heading;
	return (page_text($target) =~ /^(#{$level} \Q$title\E\n.*?)(?=^#{1,$level} |\z)/ms)[0];
}

sub links_without_inbox
{
	my ($page) = @_;

	return if $page !~ /\.md$/;
	return grep { text_behind($page, $_) !~ /inbox/i } /\[[^\]`]*\binbox[^\]]*\]\(([^)]+)\)/g;
}

nowhere('a link that names the inbox leads to a text about it', \&links_without_inbox);

my ($of_stop) = page_text('clients/typescript/src/worker/worker.ts') =~ /^export interface StopOptions (.*?)^\}/ms;
my @options = (page_text('clients/typescript/src/options.ts') . $of_stop) =~ /^\t(\w+)\??:/mg;
my $of_library = join('', map { page_text($_) } qw(docs/typescript.md docs/libraries.md clients/typescript/README.md));

ok((grep { $_ eq 'timeoutMs' } @options), "the options of the TypeScript library are found");
is(join(' ', grep { $of_library !~ /`$_\b|\b$_:/ } @options), '', 'a page names each of them');

sub sections_of { my ($page) = @_; return [ map { $_->[1] } grep { $_->[0] == 2 } headings($page) ] }

my ($first_guide, @guides) = map { m{/clients/(\w+)/tasks$} ? "docs/$1.md" : () } glob("$root/clients/*/tasks");

is_deeply(sections_of($_), sections_of($first_guide), "$_ has the sections of $first_guide") foreach @guides;
is(join(' ', grep { page_text($_) =~ /'OUTBOX'|subject => 'outbox\./ } 'docs/libraries.md', $first_guide, @guides),
	'', 'no guide has the default stream or subjects');
is_deeply([ grep { index(page_text('docs/managed.md'), $_) < 0 } split(/\n/, library_set_up()->{settings}) ],
	[], 'their set-up has the settings of managed.md');

done_testing();
