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
use List::Util qw(all any first);
use PostgreSQL::Test::Utils qw(slurp_file);

our @LIST = (
	{ changelog => 'Remedies say what they give up',
		part => 'subscriptions', topic => qr/^health$/, apply => \&_price_of_a_retry },
	{ changelog => 'projection that has queried a table keeps its aggregate locked',
		part => 'captures', topic => qr/two writers$/, apply => \&_wait_for_a_kept_lock },
	{ changelog => '`lint()` says when `STABLE` is safe',
		part => 'captures', topic => qr/^lint$/, apply => \&_advice_on_stable },
	{ changelog => '`lint()` no longer offers a call that drops your conditions',
		part => 'captures', topic => qr/^lint$/, apply => \&_advice_on_filtered_copies },
	{ changelog => 'names more filtered copies that can go stale',
		part => 'captures', topic => qr/^lint$/, apply => \&_findings_of_filtered_copies },
	{ changelog => '`capture()` warns of them',
		part => 'captures', topic => qr/answer to owner$/, apply => \&_warnings_of_filtered_copies },
	{ changelog => 'whose `search_path` does not end with `pg_temp`',
		part => 'captures', topic => qr/^lint$/, apply => \&_findings_of_search_paths },
	{ changelog => 'give a notice about `lastval()`',
		part => 'captures', topic => qr/answer to owner$/, apply => \&_notices_of_lastval });

# -------------------------------------------------------------------- captures

# Whether a capture has a volatile projection that can query a table and make no event. Each alarm is one.
sub _can_keep_lock
{
	my ($facts) = @_;
	my $app = $facts->{app};

	return $app->{volatility} eq 'VOLATILE' && $app->{decision} =~ /\bapp\./ if $app->isa('OutboxTwinOrders');
	return $facts->{history} =~ /projection => 'app\.\w+_alarm'/;
}

# The first difference is that the checkout waits for an aggregate, and the rest follows from that.
# Writers of a single aggregate must wait in turn, and never fail.
sub _wait_for_a_kept_lock
{
	my ($old, $new, $facts) = @_;
	my $at = first { !$old->[$_] || $old->[$_]{text} ne $new->[$_]{text} } 0 .. $#$new;

	return if !defined $at || !_can_keep_lock($facts);
	return if $new->[$at]{text} !~ /\| (?:waits for|deadlock detected \|) aggregate /;
	return if any { $_->{has_one_aggregate} && $_->{text} =~ /\| ERROR \|/ } @$new;
	return (@$old[ $at .. $#$old ], @$new[ $at .. $#$new ]);
}

sub _advice_on_stable
{
	my ($old, $new) = @_;

	$_->{text} =~ s/no side effects\K, and other rows never decide whether it makes an event// foreach @$new;
	return;
}

# The finding keeps its table, its captures and its severity. Its new remedy must not change any capture.
sub _advice_on_filtered_copies
{
	my ($old, $new) = @_;

	$_->{text} =~ s/no whole copy: .*?","reason":\K.*(?=,"severity":)/<advice>/
	  foreach @$old, grep { $_->{text} !~ /capture\(/ } @$new;
	return;
}

sub _has_deferrable_key { my ($facts) = @_; return $facts->{history} =~ /PRIMARY KEY \([^)]*\) (?:INITIALLY )?DEFERR/ }

# The captures that a finding or a warning calls no whole copy.
sub _named_captures
{
	my ($item) = @_;
	my ($names) = ($item->{text} =~ tr/\\//dr) =~ /no whole copy: ("[\w ]+"(?:, "[\w ]+")*)/ or return;

	return $names =~ /"(\w[\w ]*)"/g;
}

# Whether these captures together have all three operations. The capture "main" has them unless it is split.
sub _have_all_operations
{
	my ($facts, @names) = @_;
	my $arguments = join(' ', map { $facts->{history} =~ /name => '$_'((?:, \w+ => '[^']*')*)/g } @names);

	return 1 if !$facts->{app}{is_split} && any { $_ eq 'main' } @names;
	return all { $arguments =~ /${_}_event/ } qw(insert update delete);
}

sub _blames_whole_copy
{
	my ($facts, @names) = @_;

	return $facts->{app}->copy_is_promised && any { $_ eq 'main' } @names;
}

# The release had this finding only for tables with AFTER triggers.
sub _findings_of_filtered_copies
{
	my ($old, $new, $facts) = @_;
	my $is_deferrable = _has_deferrable_key($facts);

	$_->{text} =~ s/a deferrable key, and // foreach $is_deferrable ? @$new : ();
	return grep {
		my @names = _named_captures($_);

		$_->{text} =~ /"problem":"has captures that .*<advice>,"severity":"info"/
		  && !_blames_whole_copy($facts, @names) && ($is_deferrable || _have_all_operations($facts, @names));
	} @$new;
}

# A copy of several captures is not whole until the last of their calls.
sub _warnings_of_filtered_copies
{
	my ($old, $new, $facts) = @_;

	return if !_has_deferrable_key($facts) && $facts->{history} !~ /CREATE +TRIGGER (?:"0"|[a-n]\w*) AFTER/;
	return grep {
		my @names = _named_captures($_);

		$_->{query} =~ /outbox\.capture\(/ && $_->{text} =~ /^WARNING / && _have_all_operations($facts, @names)
		  && ($_->{query} =~ /name => 'main'/ || !_blames_whole_copy($facts, @names));
	} @$new;
}

sub _findings_of_search_paths
{
	my ($old, $new, $facts) = @_;

	return grep {
		my ($name) = $_->{text} =~ /calls \w+\.(\w+)\([^)]*\), whose search_path does not end with pg_temp/;

		defined $name && $facts->{history} =~ /FUNCTION \S*\b$name\([^\$]* SET search_path = app AS/;
	} @$new;
}

sub _notices_of_lastval
{
	my ($old, $new, $facts) = @_;

	return if $facts->{history} !~ /AS IDENTITY PRIMARY KEY|PRIMARY KEY \(code\b/;
	return grep { $_->{query} =~ /outbox\.capture\(/ && $_->{text} =~ /^NOTICE \| 00000 \| lastval\(\) cannot/ } @$new;
}

# --------------------------------------------------------------- subscriptions

sub _price_of_a_retry
{
	my ($old, $new) = @_;

	$_->{text} =~ s/ Under the policy skip, a retried message is handled after later ones of its aggregate\.//
	  foreach @$new;
	return;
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
