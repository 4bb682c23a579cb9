# OutboxChaosCheck.pm
#
# The end of a chaos run: the writers' journals, outbox.events, the streams, the
# handlers' effects, the archive and the dumps must tell the same story. Each
# function takes what OutboxChaosEvidence has read, asks no server, and returns
# what contradicts a promise, in words.

use strict;
use warnings;

package OutboxChaosCheck;

use Digest::MD5 qw(md5_hex);
use Exporter 'import';
use List::Util qw(any max);
use OutboxChaosWriter;

our @EXPORT = qw(journal_differences source_differences position_contradictions terminal_differences stream_contradictions
  dead_letter_contradictions server_contradictions repair_contradictions effect_contradictions archive_contradictions
  dump_contradictions fork_contradictions sequence_contradictions progress_contradictions arrivals in_inbox unhandled);

use constant MEMORY_LIMIT_KB => 100 * 1024;
# A subscription holds at most three times its batch_size.
use constant UNDER_WAY => 300;

# ------------------------------------------------- journals and outbox.events

sub forgotten_events { my ($evidence) = @_; return { map { %{ $_->{forgotten} } } @{ $evidence->{forks} } } }

# An event that a fork has forgotten was committed all the same, and the streams may have it.
sub committed_events { my ($evidence) = @_; return { %{ forgotten_events($evidence) }, %{ $evidence->{events} } } }

sub transaction_differences
{
	my ($events, $transaction) = @_;
	my @kept = grep { $_->{kept} } @{ $transaction->{events} };
	my @there = grep { $events->{ $_->{id} } } @kept;
	my $expected = { C => scalar(@kept), R => 0 }->{ $transaction->{outcome} };
	my @undone = grep { !$_->{kept} && $events->{ $_->{id} } } @{ $transaction->{events} };
	my $name = "transaction of $kept[0]{id}";
	my @differences;

	push @differences, "$name, outcome $transaction->{outcome}: " . @there . ' of ' . @kept . ' events exist'
	  if defined $expected ? @there != $expected : @there != 0 && @there != @kept;
	push @differences, map { "$name: $_->{id} exists, which went back to a savepoint" } @undone;
	return @differences;
}

# Atomic: every committed event exists, once, and no other.
sub journal_differences
{
	my ($evidence) = @_;
	my $events = committed_events($evidence);
	my $known = $evidence->{known};
	my @differences;

	foreach my $transaction (@{ $evidence->{transactions} })
	{
		push @differences, transaction_differences($events, $transaction);
		foreach my $own (@{ $transaction->{events} })
		{
			my $event = $events->{ $own->{id} };

			push @differences, "$own->{id} is of aggregate $event->{type} $event->{aggregate}, not $own->{type} $own->{aggregate}"
			  if $event && ($event->{type} ne $own->{type} || $event->{aggregate} ne $own->{aggregate});
		}
	}
	push @differences, map { "$_ exists, but nobody wrote it" } grep { !$known->{$_} } sort keys %$events;
	push @differences, map { "$_ exists more than once" } grep { $events->{$_}{times} != 1 } sort keys %$events;
	return @differences;
}

# With a bridge, the source's own table says which transactions have committed, also where their writers can't know.
sub source_differences
{
	my ($evidence) = @_;

	return map { transaction_differences($evidence->{events}, { %$_, outcome => $evidence->{commits}{ $_->{events}[0]{id} } ? 'C' : 'R' }) }
	  @{ $evidence->{transactions} };
}

# Position order within an aggregate is commit order: by the writers' clocks, as
# far as they can tell, and by the server's commit timestamps, where they are known.
# No position is given twice, not even that of a forgotten event.
sub position_contradictions
{
	my ($evidence) = @_;
	my $events = committed_events($evidence);
	my (%of_aggregate, %owner, @contradictions);

	foreach my $transaction (@{ $evidence->{transactions} })
	{
		my $place = 0;

		foreach my $event (grep { $_ } map { $events->{ $_->{id} } } @{ $transaction->{events} })
		{
			push @contradictions, "position $event->{position} was given to $owner{ $event->{position} } and $event->{id}" if $owner{ $event->{position} };
			$owner{ $event->{position} } = $event->{id};
			@{$event}{qw(transaction place)} = ($transaction, $place++);
			push @{ $of_aggregate{"$event->{type} $event->{aggregate}"} }, $event;
		}
	}
	foreach my $name (sort keys %of_aggregate)
	{
		my ($begun, $before) = (0);

		foreach my $event (sort { $a->{position} <=> $b->{position} } @{ $of_aggregate{$name} })
		{
			my $transaction = $event->{transaction};
			my $at = "$name, position $event->{position}";

			push @contradictions, "$at: its commit was over before that of an earlier position had begun"
			  if $transaction->{outcome} eq 'C' && $transaction->{end} < $begun;
			push @contradictions, "$at: not in the order of its transaction"
			  if $before && $before->{transaction} == $transaction && $before->{place} > $event->{place};
			push @contradictions, "$at: committed at $event->{committed}, the earlier position $before->{position} at $before->{committed}"
			  if $before && $before->{committed} && $event->{committed} && $before->{committed} > $event->{committed};
			$begun = $transaction->{begin} if $transaction->{begin} > $begun;
			$before = $event;
		}
	}
	return @contradictions;
}

# A fork forgets only whole transactions that committed after its copy was made. One that forgets no published event proves nothing.
sub fork_contradictions
{
	my ($evidence) = @_;
	my @contradictions;

	foreach my $fork (@{ $evidence->{forks} })
	{
		my $forgotten = $fork->{forgotten};

		push @contradictions, 'a fork has forgotten no event that a stream has' if !any { $forgotten->{ $_->{id} } } @{ $evidence->{messages} };
		foreach my $transaction (@{ $evidence->{transactions} })
		{
			my ($gone) = grep { $forgotten->{ $_->{id} } } @{ $transaction->{events} } or next;

			push @contradictions, "$gone->{id} is forgotten, but was committed before the copy was made" if $transaction->{end} < $fork->{copied};
			push @contradictions, "$gone->{id} is forgotten, but not its whole transaction" if any { $evidence->{events}{ $_->{id} } } @{ $transaction->{events} };
		}
	}
	return @contradictions;
}

# --------------------------------------------------- outbox.events by itself

# Everything is published or discarded, and no trace of work is left.
sub terminal_differences
{
	my ($evidence) = @_;
	my $left = $evidence->{left};
	my @differences = map { "$_->{id}, position $_->{position}: $_->{state}" }
	  grep { $_->{discarded} eq 't' ? $_->{state} ne 'failed' : $_->{state} ne 'published' } values %{ $evidence->{events} };

	push @differences, "requests|pauses|dead letters|blocked aggregates|prepared transactions|in flight: $left" if $left ne '0|0|0|0|0|0';
	return @differences;
}

# Only large events are poison: no outage makes another one a dead letter, but
# for those that are parked behind one.
sub dead_letter_contradictions
{
	my ($evidence) = @_;

	return if $evidence->{policy} eq 'park';
	return map { "$_ was a dead letter" } grep { ($evidence->{known}{$_}{size} // 0) < OutboxChaosWriter::LARGE } sort keys %{ $evidence->{dead} };
}

# ------------------------------------------------------------------ the stream

# What may come late: redriven after its successors had gone on.
sub may_be_late
{
	my ($evidence, $id) = @_;
	my $event = $evidence->{events}{$id};

	return 0 if $evidence->{policy} ne 'skip';
	# the log lacks one whose relay was killed between its record and the message
	return $evidence->{dead}{$id} || $event && $event->{delivery} ne '' && ($evidence->{known}{$id}{size} // 0) >= OutboxChaosWriter::LARGE;
}

# The streams that an event's routes have ever led to. The hash is FNV-1a, as docs/streams.md says.
sub streams_of
{
	my ($evidence, $event) = @_;
	my $hash = 2166136261;

	$hash = (($hash ^ $_) * 16777619) & 0xffffffff foreach unpack('C*', $event->{aggregate});
	return map { $_ > 1 ? 'PARTS_' . $hash % $_ : $_ ? 'SPARE' : 'OUTBOX' } keys %{ $evidence->{routes}{ $event->{type} } // { 0 => 1 } };
}

# Whether a message is the event as it was enqueued, in the envelope of the run.
sub message_contradictions
{
	my ($evidence, $message, $event) = @_;
	my $name = "$event->{type} $event->{aggregate}";
	my $says = join(' ', map { $_ // 'none' } @{$message}{qw(position type aggregate)});
	my @contradictions;

	push @contradictions, 'another body' if $message->{body} ne md5_hex(body_of($message->{id}, $evidence->{known}{ $message->{id} }{size}));
	push @contradictions, "position and aggregate are $says, but $event->{position} $name in outbox.events"
	  if $says ne ($evidence->{envelope} eq 'bare' ? 'none none none' : "$event->{position} $name");
	push @contradictions, "no route has led $name there" unless grep { $_ eq $message->{stream} } streams_of($evidence, $event);
	return @contradictions;
}

# At least once: each published event is in a stream of its route, as it was enqueued, and nothing
# else is; first copies are in order, also from one stream to another.
sub stream_contradictions
{
	my ($evidence) = @_;
	my ($events, $known) = (committed_events($evidence), $evidence->{known});
	my (%copies, %last, @contradictions);

	foreach my $message (@{ $evidence->{messages} })
	{
		my ($id, $event) = ($message->{id}, $events->{ $message->{id} });
		my $at = "$message->{stream}, sequence $message->{seq}: $id";

		if (!$event || !$known->{$id})
		{
			push @contradictions, "$at: nobody has committed it";
			next;
		}
		my $name = "$event->{type} $event->{aggregate}";

		push @contradictions, map { "$at: $_" } message_contradictions($evidence, $message, $event);
		next if $copies{$id}++ || may_be_late($evidence, $id);
		push @contradictions, "$at: $name: position $event->{position} after $last{$name}" if ($last{$name} // 0) > $event->{position};
		$last{$name} = $event->{position};
	}
	push @contradictions, map { "$_->{id}, position $_->{position}: published at $_->{published}, but in no stream" }
	  sort { $a->{position} <=> $b->{position} } grep { $_->{state} eq 'published' && !$copies{ $_->{id} } } values %{ $evidence->{events} };
	return @contradictions;
}

# What a consumer relies on, from the messages alone: ce-sequence rises within each aggregate, across all forks, and JavaScript can compare it.
sub sequence_contradictions
{
	my ($evidence) = @_;
	my (%copies, %last, @contradictions);

	foreach my $message (grep { defined $_->{position} && !$copies{ $_->{id} }++ } @{ $evidence->{messages} })
	{
		my $name = "$message->{type} $message->{aggregate}";
		my $at = "$message->{stream}, sequence $message->{seq}: $name: ce-sequence $message->{position}";

		push @contradictions, "$at is not below 2^53" if $message->{position} >= 2**53;
		next if may_be_late($evidence, $message->{id});
		push @contradictions, "$at follows $last{$name}" if $message->{position} <= ($last{$name} // 0);
		$last{$name} = $message->{position};
	}
	return @contradictions;
}

# A repair brings back what a wipe has taken, as far as the log has it, and sends nothing that a stream still has.
sub repair_contradictions
{
	my ($evidence) = @_;
	my @contradictions;

	foreach my $repair (@{ $evidence->{repairs} })
	{
		my %there = map { $_->{id} => 1 } @{ $repair->{messages} };

		push @contradictions, map { "the remedy for $_ left $repair->{left}{$_} events to a second repair" } grep { $repair->{left}{$_} } sort keys %{ $repair->{left} };
		push @contradictions, map { "$_ is in no stream after the repair" } grep { !$there{$_} } @{ $repair->{published} };
		push @contradictions, map { "$_->{id} was repaired, but never lost" }
		  grep { $_->{replayed} && $_->{time} > $repair->{from} && !$repair->{lost}{ $_->{id} } } @{ $repair->{messages} };
	}
	return @contradictions;
}

# ---------------------------------------------------------- the handlers' effects

# Partitions share an inbox.
sub in_inbox { return ($_[0]{stream} =~ s/_\d+$//r) . " $_[0]{id}" }

# The messages whose event has had no effect; one that was wiped is owed an effect only by way of its repair.
sub unhandled
{
	my ($evidence) = @_;
	my %handled = map { (in_inbox($_) => 1, $_->{id} => 1) } @{ $evidence->{effects} };

	return grep { !$handled{ $_->{wiped} ? $_->{id} : in_inbox($_) } }
	  grep { !$_->{wiped} || ($evidence->{events}{ $_->{id} } // { state => '' })->{state} eq 'published' } @{ $evidence->{messages} };
}

# Exactly one effect for each event and inbox, from the message's bytes, in the stream's order for each aggregate.
sub effect_contradictions
{
	my ($evidence) = @_;
	my %sent = map { ("$_->{stream} $_->{id} $_->{bytes}" => 1) } @{ $evidence->{messages} };
	my @contradictions = map { "$_->{stream}, sequence $_->{seq}: $_->{id} had no effect" } unhandled($evidence);
	my (%times, %last);

	foreach my $effect (@{ $evidence->{effects} })
	{
		my $own = $evidence->{known}{ $effect->{id} };
		my $at = "effect $effect->{n} of $effect->{id} from $effect->{stream}";

		push @contradictions, "$at: it is the second" if $times{ in_inbox($effect) }++;
		if (!$own || !$sent{"$effect->{stream} $effect->{id} $effect->{bytes}"})
		{
			push @contradictions, "$at: the stream has no such message";
			next;
		}
		my $name = "$effect->{stream} $own->{type} $own->{aggregate}";

		push @contradictions, "$at: after that of a later message of its aggregate" if ($last{$name} // 0) > $effect->{stored};
		$last{$name} = $effect->{stored};
	}
	return @contradictions;
}

# The inbox hides a subscription that starts its stream again, but its counters don't. After a loss of the majority, it may repeat only what was under way.
sub progress_contradictions
{
	my ($evidence) = @_;
	my @contradictions;

	foreach my $scene (@{ $evidence->{majorities} })
	{
		foreach my $stream (sort keys %{ $scene->{before} })
		{
			my ($before, $after) = map { $scene->{$_}{$stream} } qw(before after);
			my $again = ($after->{read} - $before->{read}) - ($after->{position} - $before->{position});

			push @contradictions, "the subscription to $stream stood at $before->{position}, and read $again messages again" if $again > max(UNDER_WAY, $before->{position} / 2);
		}
	}
	return @contradictions;
}

# ------------------------------------------------------------ archive and dumps

# What the archive has is as it was enqueued. That it has all that retention removed, journal_differences() sees.
sub archive_contradictions
{
	my ($evidence) = @_;
	my @contradictions = @{ $evidence->{archive_problems} };

	foreach my $line (@{ $evidence->{archived} })
	{
		my ($own, $event) = ($evidence->{known}{ $line->{id} }, $evidence->{events}{ $line->{id} });

		push @contradictions, "$line->{file}: $line->{id} has another body" if $own && $line->{body} ne md5_hex(body_of($line->{id}, $own->{size}));
		push @contradictions, "$line->{file}: $line->{id} has position $line->{position}, and $event->{position} elsewhere"
		  if $line->{position} != $event->{position};
	}
	return @contradictions;
}

# When each event was first stored.
sub arrivals
{
	my ($evidence) = @_;
	my %arrival;

	$arrival{ $_->{id} } //= $_->{time} foreach @{ $evidence->{messages} };
	return \%arrival;
}

# A restored dump, with the archive files that it lists, is the database of one moment while the dump was taken.
sub restore_contradictions
{
	my ($evidence, $dump, $arrival) = @_;
	my %has = (%{ $dump->{events} }, map { $_->{id} => $dump->{events}{ $_->{id} } // 'archived' } grep { $dump->{files}{ $_->{file} } } @{ $evidence->{archived} });
	my $forgotten = forgotten_events($evidence);
	my @contradictions = map { "$_ is there, but nobody wrote it" } grep { !$evidence->{known}{$_} } sort keys %has;

	return "it can't be restored: $dump->{error}" if $dump->{error};
	push @contradictions, "its health is $dump->{health}" if $dump->{health} !~ /\bnot_armed\b/;
	foreach my $transaction (@{ $evidence->{transactions} })
	{
		my $outcome = $transaction->{outcome};

		$outcome = 'U' if $outcome eq 'C' && $transaction->{end} > $dump->{begin};
		$outcome = 'R' if $transaction->{begin} > $dump->{end} || any { $forgotten->{ $_->{id} } } @{ $transaction->{events} };
		push @contradictions, transaction_differences(\%has, { %$transaction, outcome => $outcome });
	}
	push @contradictions, map { "$_ is published, but no stream had it then" }
	  grep { $has{$_} eq 'published' && ($arrival->{$_} // 'inf') > $dump->{end} } sort keys %has;
	push @contradictions, "it has $dump->{effects} effects, and $dump->{inbox} entries in the inbox" if $dump->{effects} != $dump->{inbox};
	return @contradictions;
}

sub dump_contradictions
{
	my ($evidence) = @_;
	my $arrival = arrivals($evidence);

	return map { my $name = $_->{name}; map { "$name: $_" } restore_contradictions($evidence, $_, $arrival) } @{ $evidence->{dumps} };
}

# ------------------------------------------------------------------ the server

# Nothing crashed but what was killed, and no relay was fat.
sub server_contradictions
{
	my ($evidence) = @_;
	my @memory = @{ $evidence->{memory} };
	my @contradictions = @{ $evidence->{crashes} };

	push @contradictions, 'no relay was ever seen' unless @memory;
	push @contradictions, "a relay had $_ kB" foreach grep { $_ > MEMORY_LIMIT_KB } @memory;
	return @contradictions;
}

1;
