# Six writers, one to three relays, one broker or three, and for a minute
# everything that can go wrong: relays, launcher, clients, PostgreSQL and brokers
# are killed, stopped and frozen, the network fails, the stream is full, events
# are poison, passwords and settings change, operators pause, redrive and
# discard, routes change, the clock is set, dumps are taken. Longer runs also
# have long outages, wiped streams, lost majorities, failovers and restores.
# Then the writers' journals are compared with outbox.events, the streams, the
# handlers' effects, the archive, the dumps, and with what health() said.
#
# What is done, and when, comes from a seed. For other runs than those below:
# CHAOS_SEED, CHAOS_SECONDS and CHAOS_SCENES (see scripts/chaos).

use strict;
use warnings;

use OutboxChaos;
use OutboxChaosBridge;
use OutboxChaosCheck;
use OutboxChaosEvidence;
use OutboxChaosHealth;
use OutboxChaosPlan;
use PostgreSQL::Test::Utils;
use Test::More;

# Seeds that once failed stay here, with the time they need: [ seed, seconds ].
# Longer ones are in chaos.list.
my @runs = (
	# a parked aggregate, redriven while its first event is still refused: the others overtook it
	[ 5, 30 ],
	# a cluster, with partitions and routes that change
	[ 6, 30 ],
);

@runs = ([ $ENV{CHAOS_SEED}, $ENV{CHAOS_SECONDS} // 60 ]) if defined $ENV{CHAOS_SEED};

foreach my $run (@runs)
{
	my ($seed, $seconds) = @$run;
	my $name = "seed $seed, $seconds s";

	note("$name: CHAOS_SEED=$seed CHAOS_SECONDS=$seconds");
	if (has_bridge($seed) && !$ENV{CHAOS_SCENES})
	{
		OutboxChaosBridge->test($seed, $seconds);
		next;
	}
	my $chaos = OutboxChaos->start(seed => $seed, seconds => $seconds, scenes => [ split(/,/, $ENV{CHAOS_SCENES} // '') ]);
	$chaos->run;
	few([ $chaos->recover ], "$name: when all faults are gone, everything gets published");
	my $evidence = load_evidence($chaos);
	cmp_ok(scalar(keys %{ $evidence->{events} }), '>', 5 * $seconds, "$name: many events");
	few([ journal_differences($evidence) ], "$name: outbox.events and the archive have what was committed, and nothing else");
	few([ position_contradictions($evidence) ], "$name: positions are in the order of commits");
	few([ fork_contradictions($evidence) ], "$name: a copy that took over lacks only what was committed after it was made");
	few([ terminal_differences($evidence) ], "$name: each event is published, or was discarded");
	few([ dead_letter_contradictions($evidence) ], "$name: no outage made a dead letter");
	few([ stream_contradictions($evidence) ], "$name: the streams have all that was published, as it was enqueued, in order");
	few([ sequence_contradictions($evidence) ], "$name: ce-sequence rises within each aggregate");
	few([ repair_contradictions($evidence) ], "$name: a repair sends exactly what was lost");
	few([ effect_contradictions($evidence) ], "$name: each message had one effect, in order");
	few([ progress_contradictions($evidence) ], "$name: no subscription started its stream again");
	few([ archive_contradictions($evidence) ], "$name: the archive has the events as they were enqueued");
	few([ dump_contradictions($evidence) ], "$name: each dump that succeeded is complete");
	note($_) foreach stalls_seen($evidence);
	few([ unnamed_stalls($evidence) ], "$name: health() named each stall");
	few([ unnamed_losses($evidence) ], "$name: health() named each loss");
	few([ false_alarms($evidence) ], "$name: health() was ok in each calm");
	few([ server_contradictions($evidence) ], "$name: nothing crashed, nothing grew");
	$chaos->stop;
}
done_testing();

# A test that these are none; shows some.
sub few
{
	my ($complaints, $test) = @_;

	ok(!@$complaints, $test) or diag(scalar(@$complaints) . " contradictions:\n" . join("\n", splice(@{ [@$complaints] }, 0, 15)));
	return;
}
