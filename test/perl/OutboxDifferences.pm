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
use List::Util qw(any);
use PostgreSQL::Test::Utils qw(slurp_file);

# ---------------------------------------------------------------------- queues

sub _is_empty_poll
{
	my ($item, $poll) = @_;

	return $item->{action}{$poll} && $item->{text} eq 'no message';
}

# The message must come at the release's first poll, and at the checkout's second one.
sub _returns_later
{
	my ($old, $new) = @_;

	return (grep { _is_empty_poll($_, 'is_second_poll') } @$old), grep { _is_empty_poll($_, 'is_first_poll') } @$new;
}

# The remedy must park the same event that the finding names. That of a late queue quotes it.
sub _names_failing_event
{
	my ($old, $new) = @_;
	my $start = qr/(?:"remedy":"|Resolve subscription_failing first\. )/;
	my $end = qr/See docs\/failures\.md, \\"Handler fails/;

	foreach my $finding (@$new)
	{
		$finding->{text} =~ s/last error at sequence \d+\K, event (<id of \w+>)(?=.*park_message\('\w+', '\1'\))//;
		$finding->{text} =~ s/$start\KList them with .*? outbox\.failing_messages .*?(?=$end)/<remedy>/;
	}
	$_->{text} =~ s/$start\KRepair the handler, which .*?(?=$end)/<remedy>/ foreach @$old;
	return;
}

sub _names_late_event
{
	my (undef, $new) = @_;

	$_->{text} =~ s/behind; <messages>\K; the oldest in the database is event <(?:id of \w+|uuid)>// foreach @$new;
	return;
}

sub _advises_replay
{
	my ($old, $new) = @_;
	my $is_notice = sub { any { $_->{text} =~ /^NOTICE 00000 M: the new subject of queue/ } @_ };

	return if !$is_notice->(@$old) || !$is_notice->(@$new);
	$_->{text} =~ s/^NOTICE 00000 (?:D: Stored messages stay|H: To get )\K.*// foreach @$old, @$new;
	return;
}

# --------------------------------------------------------------- subscriptions

# Queues get this hint, too.
sub _warns_of_rewind
{
	my ($old, $new) = @_;

	$_->{text} =~ s/To handle them again, subscribe and call outbox\.rewind_subscription\(\)\.$/<hint>/ foreach @$old;
	$_->{text} =~ s/Subscribe again to go on from there\. That can repeat .* repeats all effects\.$/<hint>/
	  foreach @$new;
	return;
}

sub _retries_first
{
	my ($old, $new) = @_;

	$_->{text} =~ s/Pass forget => true to remove them, or retry them with (.*;)$/<hint> $1/ foreach @$old;
	$_->{text} =~ s/Retry them with (.*?(\(.*?\));) To give them up .* outbox\.discard_parked\2;$/<hint> $1/
	  foreach @$new;
	return;
}

sub _warns_of_forgetting
{
	my (undef, $new) = @_;

	$_->{text} =~ s/forget => true(?: in one transaction)?\.\K That also empties the inbox, .* effects\.$//
	  foreach @$new;
	return;
}

sub _names_event_of_subscription
{
	my (undef, $new) = @_;

	$_->{text} =~ s/another attempt: <failures> [^"]*\K \(event <(?:id \d+|uuid)>\)// foreach @$new;
	return;
}

# -------------------------------------------------------------------- captures

sub _repeats_warnings
{
	my (undef, $new) = @_;
	my @problems = ('has the same aggregate type', 'uses columns that the event does not carry',
		'is VOLATILE and names its own aggregates');

	return grep { my $text = $_->{text}; any { index($text, $_) >= 0 } @problems } @$new;
}

sub _asks_for_condition
{
	my (undef, $new) = @_;

	$_->{text} =~ s/ A DROP with CASCADE also removes the condition .*? or every change is published\.//g foreach @$new;
	return;
}

# -------------------------------------------------------------------- the list

my $HARMLESS = 'hints and remedies name the harmless way first';
my $NAMED = '`health()` names the event that fails, hangs or is late.';
my $LAPSED = q{After a lapsed lease, a message is due a second later, so that a slow handler's `retry_after` holds.};

our @LIST = (
	{ changelog => '`lint()` reports shared aggregate types, and conditions or projections that can miss an event',
		part => 'captures', topic => qr/^lint$/, apply => \&_repeats_warnings },
	{ changelog => 'the remedy asks for the lost condition',
		part => 'captures', topic => qr/^(?:lint|health)$/, apply => \&_asks_for_condition },
	{ changelog => $LAPSED, part => 'queues', topic => qr/^answers$/, apply => \&_returns_later },
	{ changelog => $NAMED, part => 'queues', topic => qr/^health$/, apply => \&_names_failing_event },
	{ changelog => $NAMED, part => 'queues', topic => qr/^health$/, apply => \&_names_late_event },
	{ changelog => $HARMLESS, part => 'queues', topic => qr/^answers$/, apply => \&_advises_replay },
	{ changelog => $HARMLESS, part => 'queues', topic => qr/^answers$/, apply => \&_warns_of_rewind },
	{ changelog => $HARMLESS, part => 'queues', topic => qr/^answers$/, apply => \&_warns_of_forgetting },
	{ changelog => $HARMLESS, part => 'subscriptions', topic => qr/^forgetting$/, apply => \&_warns_of_rewind },
	{ changelog => $HARMLESS, part => 'subscriptions', topic => qr/^answers$/, apply => \&_retries_first },
	{ changelog => $HARMLESS, part => 'subscriptions', topic => qr/^answers$/, apply => \&_warns_of_forgetting },
	{ changelog => $NAMED, part => 'subscriptions', topic => qr/^health$/, apply => \&_names_event_of_subscription });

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
