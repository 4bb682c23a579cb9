# OutboxReplayOracle.pm
#
# Runs the replays that OutboxReplayCases.pm draws, and judges each by its target.

package OutboxReplayOracle;

use strict;
use warnings;

use Exporter 'import';
use JSON::PP;
use List::Util qw(any);
use OutboxReplay;
use OutboxReplayCases;
use OutboxTest;
use Test::More;

our @EXPORT = qw(check_replays);

# A note stands for missing events and for nothing else, and only a target that others use may have one.
sub judge_note
{
	my ($case, @problems) = @_;

	return (@problems, "a note in place of an error: $case->{note}") if !$case->{may_have_note};
	return (@problems, 'a note, but nothing is missing') if !any { /is missing$/ } @problems;
	return grep { !/is missing$/ } @problems;
}

sub try_replay
{
	my ($nats, $seed, $history, $stream) = @_;
	my $case = draw_replay($history, $stream);
	my @requested = @{ $case->{requested} };
	my ($is_done, $said, $id) = run_replay($case);
	my $info = $nats->info($stream);
	my @problems;

	if (!$is_done)
	{
		push @problems, 'the error names no cause' unless any { $said =~ /$_/s } @{ $case->{causes} };
		push @problems, 'nothing was removed'
		  if $said =~ /no longer has/ && !$case->{fault} && $info->{messages} == $info->{last_seq};
	}
	elsif ($case->{removed} && !($info && $info->{messages}))
	{
		note('the replay had sent everything before its messages were removed');
	}
	else
	{
		@problems = $info ? replay_problems($nats, $stream, $id, \@requested, prefix => "$stream.")
		  : map { "$_->{msg_id} is missing" } @requested;
		@problems = judge_note($case, @problems) if $case->{note};
		push @problems, 'no word of the rest' if $case->{warning} && $said !~ /$case->{warning}/;
	}
	my $name = "seed $seed, $stream: $case->{by} from $case->{source} is " . ($is_done ? 'done' : 'not done');
	my $good = ok(!@problems, $name) || diag(join("\n", $case->{call}, $said, splice(@problems, 0, 3),
		encode_json($info // {}),
		encode_json({ %$case{qw(target limit damage fault interrupt_at)},
			%{ $case->{db} }{qw(name envelope stream_config)} })));
	end_replay($case);
	return $good;
}

# Starts PostgreSQL and NATS, and checks so many "histories" of a "seed". "clickhouse" is optional.
sub check_replays
{
	my (%opt) = @_;
	my $seed = $ENV{REPLAY_SEED} // $opt{seed};
	my $nats = OutboxNats->start(program => $ENV{REPLAY_NATS}, monitor => 1);
	my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => $OutboxReplayCases::SETTINGS);

	begin_replays(node => $node, nats => $nats, clickhouse => $opt{clickhouse});
	seed_replays($seed);
	foreach my $number (1 .. $ENV{REPLAY_HISTORIES} // $opt{histories})
	{
		my $history = draw_history($number);
		my $replays = $history->{is_volatile} ? 6 : 22;
		my $failures = grep { !try_replay($nats, $seed, $history, "r${number}_$_") } 1 .. $replays;

		diag("The history, with the engine $history->{engine}:\n$history->{text}") if $failures;
		end_history($history);
	}
	return check_no_crash($node);
}

1;
