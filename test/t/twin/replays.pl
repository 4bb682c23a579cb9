# Drawn histories are published, archived and replayed under the last release and under this tree, by SQL and by each
# one's outbox-replay. Both send the same messages, give the same answers, and show the same states and verdicts.
#
# TWIN_SEED, TWIN_SCALE and TWIN_RELEASE choose another run. A failure prints its history.

use strict;
use warnings;

use List::Util qw(any first);
use OutboxClickhouse;
use OutboxReplayCases;
use OutboxTest;
use OutboxTwin;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my @sides = my ($release, $checkout) = start_sides(create_extension => 0, extra => $OutboxReplayCases::SETTINGS);

# Gives the ids and times of a history's events names that are the same on both sides.
sub name_events
{
	my ($side, $history) = @_;

	$side->{names} = { $history->{directory} => '<archive>' };
	foreach my $event (map { @{ $_->{events} } } @{ $history->{databases} })
	{
		$side->{names}{ $event->{$_} } = "<$_ $event->{position}>" foreach qw(id time);
	}
	return;
}

# What the relays have sent, by aggregate.
sub view_of_history
{
	my ($side, $history) = @_;
	my %view;

	foreach my $db (@{ $history->{databases} })
	{
		my $columns = columns_of($db->{name}, 'outbox.events', qw(transaction_id));

		push @{ $view{"messages of $db->{name}, $_->{aggregate_type}/$_->{aggregate_id}"} },
		  message_item($side, $_->{message})
		  foreach sort { $a->{message}{seq} <=> $b->{message}{seq} } @{ $db->{events} };
		$view{"events of $db->{name}"} = [ rows_of($side, $db->{name}, "SELECT $columns FROM outbox.events") ];
	}
	return \%view;
}

sub without_numbers { my ($text) = @_; return $text =~ s/\b\d+\b(?!: outbox-replay)/<number>/gr }

# Timing decides how far a replay comes before it stops, and which of two causes stops it.
sub view_of_replay
{
	my ($side, $case, $is_done, $said, $id) = @_;
	my $db = $case->{db}{name};
	my %view = (outcome => [ lines($side, $is_done ? 'done' : 'not done') ]);
	my $has_one_cause = !$case->{limit} || !$case->{damage} && !$case->{user};

	$said = without_context($said) =~ s/, in \K[\d.]+ s/<seconds>/r;
	$said = without_numbers(mask($side, $said)) if !$is_done && defined $id;
	$view{answer} = [ lines($side, $said) ] if $is_done || $has_one_cause;
	if ($case->{by} eq 'sql' && defined $id)
	{
		my $columns = columns_of($db, 'outbox.replays',
			$is_done ? () : qw(total done repeated position_reached time_reached last_error));

		$view{state} = [ rows_of($side, $db, "SELECT $columns FROM outbox.replays WHERE batch_id = '$id'") ];
	}
	$view{messages} = [ map { message_item($side, $_) } $side->{nats}->dump($case->{stream}) ]
	  if $is_done && $side->{nats}->info($case->{stream});
	return \%view;
}

# The answers of the replays have the errors that health() repeats. Timing decides how often an archive was tried.
sub view_of_verdicts
{
	my ($side, $db) = @_;
	my %view = verdicts($side, $db);

	$_->{text} =~ s/"reason":"replay_stopped","detail":"replay \S+ is \w+\K.*// foreach @{ $view{health} };
	$_->{text} =~ s/\(attempts: \K\d+/<number>/ foreach @{ $view{health} };
	@{ $view{health} } = sort { $a->{text} cmp $b->{text} } @{ $view{health} };
	return \%view;
}

# Few drawn requests have an end that the archive has not reached, so each history also gets this one.
sub late_end
{
	my ($history, $stream) = @_;
	my $db = first { any { $_->{place} eq 'archive' } @{ $_->{events} } } @{ $history->{databases} };

	return {
		db => $db // $history->{databases}[0], by => 'command', source => 'archive', address => $history->{directory},
		filter => { to_position => 2**48 }, ends_after_archive => defined $db,
		stream => $stream, prefix => $stream, text => '', undo => sub { } };
}

# Returns a record for the history, one for each of its replays, and one for the verdicts that they leave.
sub play
{
	my ($side, $seed) = @_;

	seed_replays($seed);
	my $history = draw_history($seed);

	name_events($side, $history);
	my @records = { name => "history $seed", view => view_of_history($side, $history), text => $history->{text} };
	my $replays = '';

	foreach my $stream (map { "r${seed}_$_" } 1 .. ($history->{is_volatile} ? 6 : 22), 'late')
	{
		my $case = $stream =~ /late/ ? late_end($history, $stream) : draw_replay($history, $stream);
		my $view = view_of_replay($side, $case, run_replay($case));
		my $text = "\\c $case->{db}{name}\n$case->{text}" . ($case->{damage} ? "-- $case->{damage}\n" : '')
		  . ($case->{by} eq 'sql' ? "$case->{call};\n" : "\\! $case->{call}\n");

		push @records, { name => "$stream, $case->{by} from $case->{source}", view => $view, facts => $case,
			text => $history->{text} . $text };
		$replays .= $text;
		end_replay($case);
	}
	push @records, map {
		+{ name => "the verdicts of $_", view => view_of_verdicts($side, $_), text => $history->{text} . $replays }
	} map { $_->{name} } @{ $history->{databases} };
	end_history($history);
	return @records;
}

# The generator serves one side at a time, and draws the same for the second.
foreach my $side (@sides)
{
	begin_replays(%$side{qw(node nats command)}, clickhouse => OutboxClickhouse->start, steady => 1);
	$side->{records} = [ map { play($side, $_) } seeds(usual_or_full(1, 3)) ];
}
foreach my $record (@{ $checkout->{records} })
{
	my $of_release = shift(@{ $release->{records} }) // { view => {} };

	is_alike($record->{name},
		[ differences('replays', $of_release->{view}, $record->{view}, $record->{facts}) ], $record->{text});
}
end_sides();
done_testing();
