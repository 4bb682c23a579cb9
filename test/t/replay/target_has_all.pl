# A replay either ends with an error that names its cause, or its target has exactly the requested events, as the
# relay sent them. A seed draws histories of two databases that share their archives, and then requests, targets and
# damage. REPLAY_SEED, REPLAY_HISTORIES and REPLAY_NATS (the path of a nats-server) choose another run.
# OutboxReplayCases.pm has the drawing.

use strict;
use warnings;

use JSON::PP;
use List::Util qw(any);
use OutboxClickhouse;
use OutboxReplay;
use OutboxReplayCases;
use OutboxTest;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $seed = $ENV{REPLAY_SEED} // 1;
my $nats = OutboxNats->start(program => $ENV{REPLAY_NATS}, monitor => 1);
my $clickhouse = OutboxClickhouse->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => $OutboxReplayCases::SETTINGS);
begin_replays(node => $node, nats => $nats, clickhouse => $clickhouse);
seed_replays($seed);

sub try_replay
{
	my ($history, $stream) = @_;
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

foreach my $number (1 .. $ENV{REPLAY_HISTORIES} // 4)
{
	my $history = draw_history($number);
	my $failures = grep { !try_replay($history, "r${number}_$_") } 1 .. ($history->{is_volatile} ? 6 : 22);

	diag("The history, with the engine $history->{engine}:\n$history->{text}") if $failures;
	end_history($history);
}
check_no_crash($node);
done_testing();
