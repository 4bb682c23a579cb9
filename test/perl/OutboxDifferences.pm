# OutboxDifferences.pm
#
# The ways in which this tree is meant to differ from the last release. The twin fails for any other.
# A release empties the list.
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
use List::Util qw(all any);
use PostgreSQL::Test::Utils qw(slurp_file);

our @LIST = (
	{ changelog => 'A replay into a stream that others use can be `done` with a `note`',
		part => 'replays', topic => qr/^(?:outcome|answer|state|messages)$/, apply => \&_replay_with_a_note },
	{ changelog => 'A replay into a stream that others use can be `done` with a `note`',
		part => 'replays', topic => qr/^health$/, apply => \&_warnings_of_replays_with_notes },
	{ changelog => '`unsubscribe(forget => true)` and a new `inbox` give a notice',
		part => 'subscriptions', topic => qr/^forgetting$/, apply => \&_notice_of_forgetting },
	{ changelog => '`except_columns` also leaves out a new column that takes the name of a renamed one.',
		part => 'captures', topic => qr/messages of|^captures$/, apply => \&_renamed_secrets },
	{ changelog => 'A correction has the header `outbox-correction: true`.',
		part => 'captures', topic => qr/messages of/, apply => \&_header_of_corrections },
	{ changelog => '1.3.0 also added events to captures with a condition, with only some operations',
		part => 'captures', topic => qr/messages of/, apply => \&_additions_outside_copies },
	{ changelog => 'no longer gets a false `deleted`',
		part => 'captures', topic => qr/messages of/, apply => \&_false_deletes },
	{ changelog => 'If several captures make a copy together, each one that has the operation sends the correction.',
		part => 'captures', topic => qr/messages of/, apply => \&_corrections_of_each_part },
	{ changelog => 'Only a whole copy gets corrections.',
		part => 'captures', topic => qr/answer to/, apply => \&_repeated_warnings },
	{ changelog => 'If you keep a copy from such captures, `lint()` gives the call that replaces them.',
		part => 'captures', topic => qr/^lint$/, apply => \&_findings_of_partial_copies },
	{ changelog => '`lint()` lists such projections.',
		part => 'captures', topic => qr/^lint$/, apply => \&_findings_of_volatile_projections },
	{ changelog => 'A write is refused before its projection runs if the writer has a temporary table',
		part => 'captures', topic => qr/answer to stager$/, apply => \&_refusal_beside_a_shadow },
	{ changelog => '`capture()` warns if the condition of an update uses a column that the event does not carry.',
		part => 'captures', topic => qr/answer to owner$/, apply => \&_warnings_of_unseen_columns });

# ----------------------------------------------------------------- corrections

# In an audited scene, the checkout's events without the header are exactly the changes that happened, and those with
# it show their rows as they were. So whatever else the release has sent is an event that it has added.
sub _is_audited { my @messages = @_; return all { $_->{scene}{is_audited} } @messages }

# The captures of whole copies that make this message for this operation, or for any.
sub _senders
{
	my ($message, @operations) = @_;

	return grep {
		my $capture = $_;

		$capture->{is_copy} && any { $capture->{"${_}_event"} eq $message->{type} }
		  @operations ? @operations : qw(insert update delete);
	} @{ $message->{scene}{captures} };
}

sub _payload { my ($message) = @_; return $message->{text} =~ s/.* \| //sr }

sub _row_of
{
	my ($message) = @_;

	return ($message->{text} =~ /"tag": ?(\d+)/)[0] // ($message->{text} =~ /"id": ?(\d+)/)[0];
}

sub _is_surplus
{
	my ($message, $old, $new) = @_;
	my ($in_release, $in_checkout) = map { scalar grep { $_->{text} eq $message->{text} } @$_ } $old, $new;

	return $in_release > $in_checkout;
}

# The release's added event at this index, and the "created" that it has added if that one is a "deleted".
sub _addition_at
{
	my ($index, $old, $new) = @_;
	my ($first, $next) = @$old[ $index, $index + 1 ];

	return if !$first || !_is_surplus($first, $old, $new);
	return ($first, $next && _senders($first, 'delete') && _senders($next, 'insert') ? $next : ());
}

sub _header_of_corrections
{
	my ($old, $new) = @_;

	return if !_is_audited(@$old, @$new);
	$_->{is_correction} = $_->{text} =~ s/ \| outbox-correction: true(?= \| )// foreach @$new;
	# No entry accepts a correction that repeats the one before it.
	$new->[$_]{is_correction} = 0
	  foreach grep { $new->[ $_ - 1 ]{is_correction} && $new->[ $_ - 1 ]{text} eq $new->[$_]{text} } 1 .. $#$new;
	return;
}

# The release added events to captures that are no copy, and let a copy add them after such a capture's event.
# Where such a capture has spoken for a copy, the copy now sends that row itself.
sub _additions_outside_copies
{
	my ($old, $new) = @_;

	return if !_is_audited(@$old, @$new);
	my @outside = grep { !_senders($old->[$_]) } 0 .. $#$old;
	my %was_added = map { _payload($_) => 1 } grep { _is_surplus($_, $old, $new) } @$old[@outside];

	return ((map { ($old->[$_], _addition_at($_ + 1, $old, $new)) } @outside),
		grep { $_->{is_correction} && $was_added{ _payload($_) } } @$new);
}

# An added "deleted" was false if the row had had no real one, or if the checkout sends "updated" for that row instead.
sub _false_deletes
{
	my ($old, $new) = @_;
	my @updates = grep { $_->{is_correction} && _senders($_, 'update') } @$new;
	my (%is_deleted, %was_falsely_deleted, @added);

	return if !_is_audited(@$old, @$new);
	foreach my $index (grep { _senders($old->[$_], 'delete') } 0 .. $#$old)
	{
		my $row = _row_of($old->[$index]);

		$is_deleted{$row} ||= any { !$_->{is_correction} && $_->{text} eq $old->[$index]{text} } @$new;
		next if $is_deleted{$row} && !any { _row_of($_) eq $row } @updates;
		my @addition = _addition_at($index, $old, $new) or next;

		$was_falsely_deleted{$row} = 1;
		push @added, @addition;
	}
	return (@added, grep { $was_falsely_deleted{ _row_of($_) } } @updates);
}

sub _are_one_correction
{
	my ($one, $other) = @_;

	return $one->{is_correction} && $other->{is_correction} && $one->{type} ne $other->{type}
	  && _row_of($one) eq _row_of($other)
	  && any { _senders($one, $_) && _senders($other, $_) } qw(insert update delete);
}

# Of the corrections that several parts of a copy send for one operation, the release had only one.
sub _corrections_of_each_part
{
	my ($old, $new) = @_;

	return map { @$new[ $_ - 1, $_ ] } grep { _are_one_correction(@$new[ $_ - 1, $_ ]) } 1 .. $#$new;
}

# Each added event or correction repeats the warning of its row's unusable subject or header.
sub _repeated_warnings
{
	my ($old, $new) = @_;
	my $warning = qr/^WARNING \| 22023 \| captured event of "t" is enqueued without its/;

	return map { my %seen; grep { $_->{text} =~ $warning && $seen{ $_->{text} }++ } @$_ } $old, $new;
}

# ------------------------------------------------------- other changes of captures

# The release has published the secrets once a migration had given the name "password" to another column.
sub _renamed_secrets
{
	my ($old, $new, $facts) = @_;

	return if @{ $facts->{app}{secrets} } < 2;
	$_->{text} =~ s/,"password(?:_\d+)?":(?:"secret(?: copied)*"|null)//g foreach @$old;
	$_->{text} =~ s/"except_columns":\[\K(?:"password(?:_\d+)?",?)+/<secrets>/ foreach @$old, @$new;
	return;
}

sub _findings_of_partial_copies
{
	my ($old, $new, $facts) = @_;
	my @partial = grep { !$_->{is_copy} && !$_->{projection} } @{ $facts->{captures} };

	return if $facts->{history} !~ /TRIGGER \S+ AFTER/;
	return grep {
		my ($table, $names) = $_->{text} =~ /"app\.(\w+)","problem":"has AFTER triggers, .* no whole copy: (.*?)","/;

		defined $table && split(/, /, $names) <= grep { $_->{captured} eq $table } @partial;
	} @$new;
}

sub _findings_of_volatile_projections
{
	my ($old, $new, $facts) = @_;

	return grep {
		my ($name) = $_->{text} =~ /"problem":"capture [^,]* has the VOLATILE projection \w+\.(\w+)"/;

		defined $name && $facts->{history} !~ /FUNCTION \S*\b$name\(.*\nLANGUAGE sql STABLE/;
	} @$new;
}

# The release has gone on where the checkout refuses.
sub _refusal_beside_a_shadow
{
	my ($old, $new, $facts) = @_;

	return if !$facts->{app}->refuses_shadows || !@$new;
	return if $new->[-1]{text} !~ /^ERROR \| 42501 \| temporary object "staging" hides the one in schema "app"/;
	return ($new->[-1], @$old[ $#$new .. $#$old ]);
}

sub _warnings_of_unseen_columns
{
	my ($old, $new) = @_;

	return grep {
		my ($column) = $_->{text} =~ /^WARNING \| 01000 \| the condition uses columns that .* not carry: (\w+) \|/;

		defined $column && $_->{query} =~ /condition => '[^']*\.$column\b/;
	} @$new;
}

# --------------------------------------------------------------- subscriptions

sub _notice_of_forgetting
{
	my ($old, $new) = @_;
	my $notice = qr/NOTICE: +the NATS consumer keeps its position\nDETAIL: .*\nHINT: .*rewind_subscription\(\)\./;

	return join("\n", map { $_->{text} } @$new) =~ /\A.*$notice\z/ ? @$new : ();
}

# --------------------------------------------------------------------- replays

# The release has stopped where the checkout has a note. OutboxReplayOracle.pm judges the messages of such replays.
sub _replay_with_a_note
{
	my ($old, $new, $case) = @_;

	return if !$case->{note} || !$case->{may_have_note} || $case->{of_release}{outcome}[0]{text} ne 'not done';
	return (@$old, @$new);
}

sub _stopped_replays { my ($rows) = @_; return grep { $_->{text} =~ /"reason":"replay_stopped"/ } @$rows }

sub _warnings_of_replays_with_notes
{
	my ($old, $new, $facts) = @_;

	return if !$facts->{notes} || _stopped_replays($old) != _stopped_replays($new) + $facts->{notes};
	return (_stopped_replays($old), grep { $_->{text} =~ /"verdict":"ok"/ } @$new);
}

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
