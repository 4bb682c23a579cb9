# OutboxChaosHealth.pm
#
# Holds what outbox.health() said during a chaos run against what was true. The truth
# comes from the writers' journals, the times at which NATS stored the messages, the
# handlers' effects, and the harm that the run has done itself. Nothing here asks a server.
#
# A silence is a series of answers of one session, none of which names a reason that fits.
# No stall and no loss may last for 15 seconds of a silence. While the server gives no
# answer, health() owes nothing.

package OutboxChaosHealth;

use strict;
use warnings;

use Exporter 'import';
use List::Util qw(any first max min);
use OutboxChaosCheck;
use OutboxChaosWriter;

our @EXPORT = qw(unnamed_stalls unnamed_losses false_alarms has_calmed stalls_seen);

my $PATIENCE = 15;
my $LONGEST_GAP = 5;
my $NEVER = 9**9**9;

my @broker = qw(not_connected stream_trouble circuit_open);
my @relay = (@broker, qw(backlog_late not_armed paused events_retried relay_missing relay_failed relays_off
  relay_starting relay_frozen relay_waits_for_lock tables_locked));
my @poison = qw(dead_letters aggregates_blocked);
my @subscription = (@broker, qw(not_armed subscription_stopped subscription_paused subscription_failing),
	qw(messages_parked consumer_in_use subscription_blocked));

# The silences that are long enough to matter, as [ first time, last time ].
sub silences
{
	my ($samples, @reasons) = @_;
	my %fits = map { $_ => 1 } @reasons;
	my ($current, @silences);

	foreach my $sample (@$samples)
	{
		my $is_silent = $sample->{reasons} && !any { $fits{$_} } @{ $sample->{reasons} };

		$current = undef if !$is_silent || $current && $sample->{time} - $current->[1] > $LONGEST_GAP;
		next if !$is_silent;
		push @silences, $current = [ $sample->{time} ] if !$current;
		$current->[1] = $sample->{time};
	}
	return grep { $_->[1] - $_->[0] >= $PATIENCE } @silences;
}

# One complaint for each silence that has lasted through one of the troubles, each { what, from, until }.
sub unnamed
{
	my ($evidence, $troubles, @reasons) = @_;
	my @complaints;

	foreach my $silence (silences($evidence->{samples}, @reasons))
	{
		my $trouble = first { min($_->{until}, $silence->[1]) - max($_->{from}, $silence->[0]) >= $PATIENCE } @$troubles or next;
		my ($from, $until) = (max($trouble->{from}, $silence->[0]), min($trouble->{until}, $silence->[1]));
		my %said = map { $_ => 1 } map { @{ $_->{reasons} } } grep { $_->{time} >= $from && $_->{time} <= $until } @{ $evidence->{samples} };

		push @complaints, sprintf('from %.1f to %.1f s, %s, and health() said only: %s',
			$from - $evidence->{begin}, $until - $evidence->{begin}, $trouble->{what}, join(', ', sort keys %said));
	}
	return @complaints;
}

# How long each committed event was in no stream. A dead letter explains the wait of a large event, and, unless the
# policy is to skip, that of its successors.
sub waits_for_streams
{
	my ($evidence) = @_;
	my $arrival = arrivals($evidence);
	my (%poisoned, @waits);

	foreach my $event (sort { $a->{position} <=> $b->{position} } values %{ $evidence->{events} })
	{
		my $own = $evidence->{known}{ $event->{id} } or next;
		my $is_large = $own->{size} >= OutboxChaosWriter::LARGE;
		my $name = "$own->{type} $own->{aggregate}";

		$poisoned{$name} = 1 if $is_large && $evidence->{policy} ne 'skip';
		next if $event->{discarded} eq 't' || $own->{outcome} ne 'C';
		push @waits, { what => "$event->{id} was committed and in no stream", from => $own->{end}, until => $arrival->{ $event->{id} } // $NEVER,
			by_poison => $is_large || $poisoned{$name} };
	}
	return grep { $_->{until} - $_->{from} >= $PATIENCE } @waits;
}

# How long each stored event had no effect for certain: until the last sample that had only earlier effects.
sub waits_for_handlers
{
	my ($evidence) = @_;
	my @samples = grep { $_->{reasons} } @{ $evidence->{samples} };
	my ($time, %handled, %seen, @waits) = (0);

	foreach my $effect (@{ $evidence->{effects} })
	{
		$time = shift(@samples)->{time} while @samples && $samples[0]{effects} < $effect->{n};
		$handled{ in_inbox($effect) } //= $time;
	}
	foreach my $message (grep { !$seen{ in_inbox($_) }++ } @{ $evidence->{messages} })
	{
		my $until = min($handled{ in_inbox($message) } // $NEVER, $message->{wiped} // $NEVER);
		# A fork forgets the effects that came after its copy was made.
		my $from = max($message->{time}, map { $_->{crashed} } grep { $_->{copied} < $until && $message->{time} < $_->{crashed} } @{ $evidence->{forks} });

		push @waits, { what => "$message->{id} was in $message->{stream} and had no effect", from => $from, until => $until };
	}
	return grep { $_->{until} - $_->{from} >= $PATIENCE } @waits;
}

# For the run's log: what the oracle has seen during each outage.
sub stalls_seen
{
	my ($evidence) = @_;
	my @waits = (waits_for_streams($evidence), waits_for_handlers($evidence));

	return map {
		my $outage = $_;
		"$outage->{name} held up " . grep({ min($_->{until}, $outage->{until}) - max($_->{from}, $outage->{from}) >= $PATIENCE } @waits) . " events for $PATIENCE s"
	} @{ $evidence->{outages} };
}

# Every stall is named. During an outage, which is the only fault at its time, it is named by its cause.
sub unnamed_stalls
{
	my ($evidence) = @_;
	my @events = waits_for_streams($evidence);
	my @effects = waits_for_handlers($evidence);
	my @complaints = (
		unnamed($evidence, [ grep { !$_->{by_poison} } @events ], @relay),
		unnamed($evidence, [ grep { $_->{by_poison} } @events ], @relay, @poison),
		unnamed($evidence, \@effects, @subscription));

	foreach my $outage (@{ $evidence->{outages} })
	{
		my @within = map { { what => "during $outage->{name}, $_->{what}", from => max($_->{from}, $outage->{from}), until => min($_->{until}, $outage->{until}) } }
		  @events, @effects;

		push @complaints, unnamed($evidence, \@within, @{ $outage->{reasons} });
	}
	return @complaints;
}

# A loss is named from the relay's next connection until the repair.
sub unnamed_losses
{
	my ($evidence) = @_;
	my @losses = map { { what => keys(%{ $_->{lost} }) . ' events were lost', from => $_->{from}, until => $_->{until} } }
	  grep { %{ $_->{lost} } } @{ $evidence->{repairs} };
	my @unnamed = grep {
		my $loss = $_;
		!any { $_->{time} >= $loss->{from} && $_->{time} <= $loss->{until} && any { $_ eq 'stream_lost_events' } @{ $_->{reasons} // [] } } @{ $evidence->{samples} }
	} @losses;

	return (unnamed($evidence, \@losses, 'stream_lost_events', @broker),
		map { sprintf('at %.1f s, %s, and health() never said so', $_->{from} - $evidence->{begin}, $_->{what}) } @unnamed);
}

# Whether health() was ok four times in a row during a calm. The warning of a clock step lasts for an hour.
sub has_calmed
{
	my ($samples, $calm) = @_;
	my $count = 0;

	foreach my $sample (grep { $_->{time} >= $calm->{from} && $_->{time} <= ($calm->{until} // $NEVER) } @$samples)
	{
		my $is_ok = $sample->{reasons} && !any { $_ ne 'ok' && !($_ eq 'clock_jumped' && $calm->{clock_was_set}) } @{ $sample->{reasons} };

		$count = $is_ok ? $count + 1 : 0;
		return 1 if $count == 4;
	}
	return 0;
}

# Each calm comes to an ok, and a stream's loss is not reported before there was one.
sub false_alarms
{
	my ($evidence) = @_;
	my $samples = $evidence->{samples};
	my $first_loss = min($NEVER, map { $_->{wiped} } @{ $evidence->{repairs} });
	my $early = first { $_->{time} < $first_loss - $LONGEST_GAP && any { $_ eq 'stream_lost_events' } @{ $_->{reasons} // [] } } @$samples;
	my @complaints = $early ? sprintf('at %.1f s, no stream had been wiped, and health() said: %s', $early->{time} - $evidence->{begin}, $early->{details}) : ();

	foreach my $calm (grep { !has_calmed($samples, $_) } @{ $evidence->{calms} })
	{
		my $last = first { $_->{reasons} && $_->{time} <= $calm->{until} && $_->{time} >= $calm->{from} } reverse @$samples;

		push @complaints, sprintf('in the calm from %.1f to %.1f s, health() did not come to ok: %s',
			$calm->{from} - $evidence->{begin}, $calm->{until} - $evidence->{begin}, $last ? "@{ $last->{reasons} }: $last->{details}" : 'no answer');
	}
	return @complaints;
}

1;
