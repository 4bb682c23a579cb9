# OutboxTwin.pm
#
# Runs the last release beside this tree, and compares what a user sees of the two. TWIN_RELEASE chooses another one.
#
#   my ($release, $checkout) = start_sides(extra => 'jit = off');    # or skips the file
#   my @views = map { +{ 'answer 1' => [ lines($_, $_->{node}->safe_psql('postgres', $query)) ] } } $release, $checkout;
#   is_alike('seed 1', [ differences('captures', @views, {}) ], $history);
#   end_sides();
#
# A view has a list of items for each topic. An item is a hash whose "text" is compared; its other members, and the
# facts of the history, are for the entries of OutboxDifferences.pm.

package OutboxTwin;

use strict;
use warnings;

use Exporter 'import';
use List::Util qw(any first max min uniq);
use OutboxDifferences;
use OutboxRelease;
use OutboxTest;
use Test::More;

our @EXPORT = qw(start_sides end_sides seeds mask lines rows_of columns_of verdicts message_item without_context
  differences wrong_keys spoiled_keys is_alike);

my (@sides, %times_met, %is_compared);

# ----------------------------------------------------------------------- sides

# Returns the release and the checkout, each as { name, version, node, nats, command }. The command is its
# outbox-replay, and the options are those of new_cluster(). Call it before the first check.
sub start_sides
{
	my (%opt) = @_;
	my $version = $ENV{TWIN_RELEASE} // OutboxDifferences::last_release();
	my $install = release_install($version);

	@sides = (
		{ name => 'release', version => $version, path => $install->{path},
			command => "$ENV{OUTBOX_RELEASES}/$version/outbox-replay" },
		{ name => 'checkout', version => $install->{version}, command => 'outbox-replay' });
	foreach my $side (@sides)
	{
		$side->{nats} = OutboxNats->start(name => "nats_$side->{name}", monitor => 1);
		$side->{node} = new_cluster($side->{name}, %opt, nats => $side->{nats}, install_path => $side->{path});
		is($side->{node}->safe_psql('postgres', q{SELECT default_version FROM pg_available_extensions
			WHERE name = 'outbox'}), $side->{version}, "the $side->{name} has version $side->{version}");
	}
	return @sides;
}

# An entry of the list that no history meets may have outlived its difference. Other seeds need not meet each.
sub end_sides
{
	my @entries = grep { $is_compared{ $_->{part} } } @OutboxDifferences::LIST;

	is(join("\n", map { "$_->{topic}: $_->{changelog}" } grep { !$times_met{$_} } @entries), '',
		'each listed difference is met')
	  if !any { defined $ENV{"TWIN_$_"} } qw(SEED SCALE RELEASE);
	check_no_crash($_->{node}) foreach @sides;
	return;
}

# The seeds of this run. TWIN_SEED is the first, and TWIN_SCALE multiplies their number.
sub seeds
{
	my ($count) = @_;
	my $first = $ENV{TWIN_SEED} // 1;

	return $first .. $first + max(1, int($count * ($ENV{TWIN_SCALE} // 1))) - 1;
}

# ----------------------------------------------------------------------- items

# Replaces what differs between any two servers: ids, times, ports and folders. Each pattern keeps the format in
# sight. The side's "names" has the texts, such as ids of known events, that get a name of their own.
sub mask
{
	my ($side, $text) = @_;
	my $names = $side->{names} // {};

	$text =~ s/([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})/$names->{$1} \/\/ '<uuid>'/ge;
	$text =~ s/\Q$_\E/$names->{$_}/g foreach grep { m{^/} } keys %$names;
	$text =~ s/(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z)/$names->{$1} \/\/ '<time>'/ge;
	$text =~ s/\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?[-+]\d\d(?::\d\d)?/<timestamp>/g;
	$text =~ s/127\.0\.0\.1:\d+/<address>/g;
	return $text;
}

# An item for each line of these texts.
sub lines
{
	my ($side, @texts) = @_;

	return map { +{ text => mask($side, $_) } } map { split(/\n/) } @texts;
}

# What psql has said, without the places in its script and in the extension's own functions.
sub without_context
{
	my ($said) = @_;

	return $said =~ s/^psql:\S+ //mgr =~ s/^CONTEXT: .*(?:\n(?![A-Z]+: ).*)*//mgr;
}

# An item for each row of a query, as JSON, in the order of these texts.
sub rows_of
{
	my ($side, $db, $query) = @_;
	my $rows = $side->{node}->safe_psql($db, "SET client_encoding = 'UTF8'; SELECT to_json(r) FROM ($query) r");
	my @items = sort { $a->{text} cmp $b->{text} } lines($side, $rows);

	return @items;
}

# The columns that a view has in the release, without those that are given. A later version may add others.
sub columns_of
{
	my ($db, $view, @left_out) = @_;

	return $sides[0]{columns}{"$view @left_out"} //= $sides[0]{node}->safe_psql($db, <<"SQL");
SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
WHERE attrelid = '$view'::regclass AND attnum > 0 AND attname <> ALL (string_to_array('@left_out', ' '))
SQL
}

# The topics "health" and "lint" of a database, once its relay has started. What lint() says of a stream is left out,
# because it depends on when a worker has last looked at that stream.
sub verdicts
{
	my ($side, $db) = @_;
	my @health;

	wait_until(30, sub {
		@health = rows_of($side, $db, 'SELECT * FROM outbox.health()');
		return !any { $_->{text} =~ /"reason":"relay_(starting|missing)"/ } @health;
	});
	return (health => \@health,
		lint => [ rows_of($side, $db, q{SELECT * FROM outbox.lint() WHERE object !~ '^stream '}) ]);
}

# The item for a message of OutboxNats::dump(). The caller may give a name for its position, which every added or
# omitted event changes.
sub message_item
{
	my ($side, $message, $position) = @_;
	my @headers = sort map { "$_->[0]: $_->[1]" } @{ $message->{all_headers} };

	if (defined $position)
	{
		s/^ce-sequence: \K0*$position$/'#' x length($&)/e foreach @headers;
	}
	return { text => mask($side, join(' | ', $message->{subject}, @headers, $message->{payload})) };
}

# ------------------------------------------------------------------- comparing

sub _joined { my @lists = @_; return join("\0\0", map { join("\0", map { $_->{text} } @$_) } @lists) }

# Finds a way to make two lists equal by leaving out items that are listed. Returns those items, if there is a way.
sub _left_out
{
	my ($old, $new) = @_;
	my @ways = ([ 0, 0, [] ]);
	my %is_tried;

	while (my $way = pop @ways)
	{
		my ($i, $j, $left_out) = @$way;
		my ($one, $other) = ($old->[$i], $new->[$j]);

		next if $is_tried{"$i $j"}++;
		return $left_out if !$one && !$other;
		push @ways, [ $i + 1, $j, [ @$left_out, $one ] ] if $one && $one->{listed};
		push @ways, [ $i, $j + 1, [ @$left_out, $other ] ] if $other && $other->{listed};
		push @ways, [ $i + 1, $j + 1, $left_out ] if $one && $other && $one->{text} eq $other->{text};
	}
	return;
}

sub _printable { my ($text) = @_; return $text =~ s/([^ -~])/sprintf('\\x%02x', ord($1))/ger }

# Shows both lists from shortly before the first item in which they differ.
sub _describe
{
	my ($topic, %items) = @_;
	my ($old, $new) = @items{qw(release checkout)};
	my $at = first { !$old->[$_] || !$new->[$_] || $old->[$_]{text} ne $new->[$_]{text} } 0 .. max($#$old, $#$new);
	my $from = max(0, $at - 2);
	my $words = "$topic, from item " . ($from + 1) . ':';

	foreach my $name (qw(release checkout))
	{
		my @shown = @{ $items{$name} }[ $from .. min($at + 9, $#{ $items{$name} }) ];

		$words .= "\n  the $name has " . @{ $items{$name} };
		$words .= "\n    " . ($_->{listed} ? '(listed) ' : '') . _printable($_->{text}) foreach @shown;
	}
	return $words;
}

# Returns whether the entries of the list account for all differences between a topic's items, which it changes.
sub _is_listed
{
	my ($entries, $old, $new, $facts) = @_;

	foreach my $entry (@$entries)
	{
		my $before = _joined($old, $new);

		$_->{listed} //= $entry foreach $entry->{apply}->($old, $new, $facts);
		$times_met{$entry}++ if _joined($old, $new) ne $before;
	}
	my $left_out = _left_out($old, $new) or return 0;

	$times_met{$_}++ foreach map { $_->{listed} } @$left_out;
	return 1;
}

# Returns in words each difference between two views that the list does not have.
sub differences
{
	my ($part, $of_release, $of_checkout, $facts) = @_;
	my @differences;

	$is_compared{$part} = 1;
	foreach my $topic (uniq sort(keys %$of_release, keys %$of_checkout))
	{
		my ($old, $new) = map { [ map { +{%$_} } @{ $_->{$topic} // [] } ] } $of_release, $of_checkout;
		my @entries = grep { $_->{part} eq $part && $topic =~ $_->{topic} } @OutboxDifferences::LIST;

		next if _joined($old) eq _joined($new) || _is_listed(\@entries, $old, $new, $facts);
		push @differences, _describe($topic, release => $old, checkout => $new);
	}
	return @differences;
}

sub _differ_at { my ($key, $one, $other) = @_; return ($one->{$key} // '') ne ($other->{$key} // '') }

# A consumer is { copy, right }: the hash that it has built from messages, and the one that its table calls for.
sub wrong_keys
{
	my ($consumer) = @_;
	my ($copy, $right) = @$consumer{qw(copy right)};

	return grep { _differ_at($_, $copy, $right) } uniq sort(keys %$copy, keys %$right);
}

# The keys at which the release's consumer is right and the checkout's is wrong. The list has no say in this.
# If both copies have faults, only rows that are the same in both tables can be compared.
sub spoiled_keys
{
	my ($old, $new) = @_;
	my %was_wrong = map { $_ => 1 } wrong_keys($old);

	return wrong_keys($new) if !%was_wrong;
	return grep { !$was_wrong{$_} && !_differ_at($_, $old->{right}, $new->{right}) } wrong_keys($new);
}

# A test point. If there are differences, it prints the first ones and the history, which is a script for psql.
# The others go into the file's own log.
sub is_alike
{
	my ($name, $differences, $history) = @_;
	my @shown = @$differences[ 0 .. min(2, $#$differences) ];

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return 1 if ok(!@shown, "$name: the checkout does what $sides[0]{version} does");
	note($_) foreach @$differences[ @shown .. $#$differences ];
	diag(join("\n", (map { s/^/-- /mgr } @shown), $history));
	return 0;
}

1;
