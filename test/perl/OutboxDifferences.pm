# OutboxDifferences.pm
#
# The ways in which this tree is meant to differ from the last release. The twin fails for any other, and for an entry
# that no history meets.
# A release empties the list. No entry can accept a consumer's copy that was right in the release and is wrong now.
#
#   changelog   words that CHANGELOG.md has for the change, above the last release
#   part        the file of t/twin/ that meets it
#   topic       a pattern for the topics in which it shows
#   apply       gets a topic's items in the release and in the checkout, and the facts of the history. It takes this one
#               difference out of their texts, and returns the items that the other side may lack. Keep it so narrow
#               that it leaves any other difference in sight.

package OutboxDifferences;

use strict;
use warnings;

use File::Basename qw(dirname);
use PostgreSQL::Test::Utils qw(slurp_file);

# ------------------------------------------------------------- fixed histories

# The entry for a fixed history. It accepts only this pair of answers.
sub _answers
{
	my ($part, $history, $before, $now, $changelog) = @_;
	my $apply = sub {
		my ($old, $new) = @_;

		return $old->[0]{text} eq $before && $new->[0]{text} eq $now ? (@$old, @$new) : ();
	};

	return { changelog => $changelog, part => $part, topic => qr/^\Q$history\E$/, apply => $apply };
}

sub _default { my @entry = @_; return _answers('defaults', @entry) }

# -------------------------------------------------------------------- captures

# The entry for a warning that only the release gives.
sub _warned
{
	my ($pattern, $changelog) = @_;
	my $apply = sub {
		my ($old, $new) = @_;

		return (grep { $_->{text} =~ $pattern } @$new) ? () : grep { $_->{text} =~ $pattern } @$old;
	};

	return { changelog => $changelog, part => 'captures', topic => qr/answer to owner/, apply => $apply };
}

sub _needs_no_renaming
{
	my ($old) = @_;

	$_->{text} =~ s/rename your triggers so that they fire after the captures, .*?; Also // foreach @$old;
	return;
}

# --------------------------------------------------------------------- replays

sub _tells_its_scope
{
	my (undef, $new) = @_;

	$_->{text} =~ s/ \| x-replay-age: \d+( \| x-replay-batch-id: \S+) \| x-replay-scope: \{.*?\}(?= \|)/$1/ foreach @$new;
	return;
}

sub _notes_removed_events
{
	my (undef, $new) = @_;

	$_->{text} =~ s/"note":\K"it lacks the oldest events, which this database has removed"/null/ foreach @$new;
	return;
}

# -------------------------------------------------------------------- the list

my $LASTVAL = 'An event leaves `lastval()` alone';

my $REPLACED = 'A second `capture()` is refused';
my $FIRST = 'A capture with a simple condition fires before your AFTER triggers';

our @LIST = (
	_warned(qr/^WARNING .* now publishes more columns/, $REPLACED),
	_warned(qr/^WARNING .* has AFTER triggers.* rename your triggers/, $FIRST),
	{ changelog => $FIRST, part => 'captures', topic => qr/^lint$/, apply => \&_needs_no_renaming },
	{ changelog => 'the headers `x-replay-age` and `x-replay-scope`', part => 'replays', topic => qr/^messages$/, apply => \&_tells_its_scope },
	{ changelog => 'its `note` tells of removed events', part => 'replays', topic => qr/^state$/, apply => \&_notes_removed_events },
	_default('a capture that is replaced', 'second again done', 'error 42710', $REPLACED),
	_default('lastval', 'error 55000', 't done', $LASTVAL),
	_default('the kit: lastval', 'error 42501', 't done', $LASTVAL));

# --------------------------------------------------------------- the changelog

sub _read { my ($path) = @_; return slurp_file(dirname(__FILE__) . "/../../$path") }

sub last_release { return (split(' ', _read('sql/update/RELEASED')))[0] }

# What the changelog has above the last release, in one line and without the targets of links.
sub unreleased_changes
{
	my $release = last_release();
	my ($changes) = _read('CHANGELOG.md') =~ /\A(.*?)^## \Q$release\E,/ms or die "the changelog lacks $release";

	return $changes =~ s/\[([^]]*)\]\([^)]*\)/$1/gr =~ s/\s+/ /gr;
}

1;
