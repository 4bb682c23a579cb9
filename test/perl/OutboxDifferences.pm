# OutboxDifferences.pm
#
# The ways in which this tree is meant to differ from the last release. The twin fails for any other.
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

# -------------------------------------------------------------------- defaults

# The entry for a history of defaults.pl. It accepts only this pair of answers.
sub _answers
{
	my ($history, $before, $now, $changelog) = @_;
	my $apply = sub {
		my ($old, $new) = @_;

		return $old->[0]{text} eq $before && $new->[0]{text} eq $now ? (@$old, @$new) : ();
	};

	return { changelog => $changelog, part => 'defaults', topic => qr/^\Q$history\E$/, apply => $apply };
}

# -------------------------------------------------------------------- captures

# Some histories ask for a warning, so only those captures count that now have the default.
sub _fails_on_drift
{
	my ($old, $new) = @_;
	my %is_new = map { $_->{text} => 1 } @$new;

	foreach my $capture (@$old)
	{
		my $stricter = $capture->{text} =~ s/"on_drift":\K"warning"/"error"/r;

		$capture->{text} = $stricter if $is_new{$stricter};
	}
	return;
}

sub _lacks_notice_of_lastval
{
	my ($old) = @_;

	return grep { $_->{text} =~ /^NOTICE \| 00000 \| lastval\(\) cannot be used/ } @$old;
}

# ---------------------------------------------------- subscriptions and queues

sub _names_aggregates
{
	my (undef, $new) = @_;

	foreach my $finding (@$new)
	{
		$finding->{text} =~ s/has parked messages: \d+\K(?:; [^;"]+ waits for event <[^>]+>)+//;
		$finding->{text} =~ s/ \(event <[^>]+>\K of aggregate [^)]+//;
		$finding->{text} =~ s/A message that was parked under the policy skip/Under the policy skip, a retried message/;
	}
	return;
}

# The release also warns when subscribe() is repeated. Both warn when alter_subscription() names the policy.
sub _warns_once_of_park
{
	my ($old) = @_;
	my @starts = grep { $old->[$_]{text} =~ /^WARNING: +poison_policy "park" of \S+ holds back no message/ } 0 .. $#$old;

	shift @starts;
	return map { @$old[ $_ .. $_ + 2 ] } @starts;
}

# --------------------------------------------------------------------- replays

sub _refuses_late_end
{
	my ($old, $new, $case) = @_;

	return $case->{ends_after_archive} ? (@$old, @$new) : ();
}

# -------------------------------------------------------------------- the list

my $DRIFT = '`on_drift` defaults to `error`';
my $LASTVAL = '`lastval()` fails after an event';
my $PARK = q{A subscription's `poison_policy` defaults to `park`};
my $NAMES = '`health()` names the aggregates that are parked';

our @LIST = (
	_answers('one id for three events', '3 done', 'error 23505', 'cannot give one `event_id` to different events'),
	_answers('lastval', 't done', 'error 55000', $LASTVAL),
	_answers('a dropped table', 'done', 'error 2BP01', 'A captured or adopted table cannot be dropped'),
	_answers('a dropped key', 'done', 'error 42703', $DRIFT),
	_answers('two tables of one name', 'done', 'error 42710', 'refuses a default aggregate type'),
	_answers('the policy of relays', 'skip done', 'block done', 'A dead letter blocks its aggregate'),
	_answers('the policy of a subscription', 'skip done', 'park done', $PARK),
	_answers('a percent sign', 'done', 'error 22023', 'cannot have `%` in their name'),
	_answers('a forgotten filter', 'done', 'error 55000', 'A second `subscribe()` without `subject` is refused'),
	{ changelog => $DRIFT, part => 'captures', topic => qr/^captures$/, apply => \&_fails_on_drift },
	{ changelog => $LASTVAL, part => 'captures', topic => qr/: answer to /, apply => \&_lacks_notice_of_lastval },
	{ changelog => $NAMES, part => 'subscriptions', topic => qr/^health$/, apply => \&_names_aggregates },
	{ changelog => $NAMES, part => 'queues', topic => qr/^health$/, apply => \&_names_aggregates },
	{ changelog => $PARK, part => 'subscriptions', topic => qr/^answers$/, apply => \&_warns_once_of_park },
	{ changelog => q{`outbox-replay` refuses an end after the archive's last event}, part => 'replays',
		topic => qr/^(outcome|answer|messages)$/, apply => \&_refuses_late_end });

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
