# A seed draws a stream's limits, a history and a loss. A twin stream on a second server has the same limits, gets the
# same messages, and loses nothing. A repair must bring the stream closer to its twin, and never further from it.
#
# OUTBOX_REPAIR_SEEDS=1000-1499 runs other seeds. They run side by side, in rounds that share a server and an envelope.

use strict;
use warnings;

use Digest::MD5 qw(md5);
use File::Path qw(remove_tree);
use IO::Socket::INET;
use JSON::PP;
use List::Util qw(min sum0);
use OutboxSql;
use OutboxStreams qw(ask make_stream stream_config stored $QUICK_RETRIES);
use OutboxTest;
use OutboxVerify qw(server_programs delete_messages);
use PostgreSQL::Test::Utils;
use Test::More;

my $SEEDS_IN_A_ROUND = 16;
my ($first_seed, $last_seed) = ($ENV{OUTBOX_REPAIR_SEEDS} // '0-31') =~ /^(\d+)-(\d+)$/ or die 'OUTBOX_REPAIR_SEEDS must be like 100-199';
my ($nats, $twins, $node);
my $repaired = 0;

# ------------------------------------------------------------- what a seed draws

sub draw { my ($case, $below) = @_; return unpack('N', md5("$case->{seed} " . $case->{draws}++)) % $below }
sub one_of { my ($case, @choices) = @_; return $choices[ draw($case, scalar @choices) ] }

# Each event is its aggregate and the size of its payload.
sub draw_events
{
	my ($case) = @_;
	my $aggregates = one_of($case, 1, 1, 3, 40);
	my $largest = one_of($case, 10, 600);

	return [ map { [ draw($case, $aggregates), 1 + draw($case, $largest) ] } 1 .. draw($case, 40) ];
}

sub draw_limits
{
	my ($case) = @_;
	my @events = map { @$_ } @{ $case->{history} };
	my %count = (max_msgs => 1 + draw($case, 100));
	my %bytes = (max_bytes => 3000 + draw($case, 60_000));

	# A stream that discards new messages gets room for all, or the relay would wait for ever.
	return one_of($case, {%count}, {%count}, {%bytes}, {%bytes}, { %count, %bytes }, { max_age => 86_400 * 10**9 },
		{ max_msgs_per_subject => 1 + draw($case, 5) }, { max_msg_size => 1200, %count },
		{ discard => 'new', max_msgs => @events + 5, max_bytes => 2000 + sum0(map { 600 + $_->[1] } @events) });
}

sub draw_case
{
	my ($seed) = @_;
	my $case = { seed => $seed, draws => 0, stream => "S$seed" };

	$case->{loss} = one_of($case, qw(restored restored created_again absent purged purged_in_part messages_deleted none));
	$case->{storage} = $case->{loss} eq 'restored' ? 'file' : one_of($case, qw(file file memory));
	$case->{history} = [ map { draw_events($case) } 0 .. 3 ];
	# The first two parts come before restarts of the server, and the last one comes after the loss.
	@{ $case->{history} }[ 0, 1 ] = ([], []) if $case->{storage} eq 'memory';
	$case->{history}[3] = [] if $case->{loss} eq 'absent';
	$case->{strangers} = $case->{loss} eq 'absent' ? 0 : one_of($case, 0, 0, 5);
	$case->{limits} = draw_limits($case);
	return $case;
}

# ---------------------------------------------------------------------- the twin

sub connect_to
{
	my ($server, @subjects) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $server->port) or die "could not connect: $!";

	print {$socket} qq(CONNECT {"verbose":false,"headers":true}\r\n), map { "SUB $subjects[$_] $_\r\n" } 0 .. $#subjects;
	received($socket);
	return $socket;
}

# Returns the subject, the size of the headers, and the bytes of each message that the server has had for us.
sub received
{
	my ($socket) = @_;
	my @messages;

	print {$socket} "PING\r\n";
	while ((my $line = readline($socket) // die 'the server has hung up') ne "PONG\r\n")
	{
		my @message = $line =~ /^HMSG (\S+) .* (\d+) (\d+)\r$/ or next;

		read($socket, my $bytes, $message[2] + 2);
		push @messages, [ @message[ 0, 1 ], substr($bytes, 0, -2) ];
	}
	return @messages;
}

sub store
{
	my ($server, @messages) = @_;
	my $socket = connect_to($server, '_ACK');

	foreach my $message (@messages)
	{
		my $line = '';

		printf {$socket} "HPUB %s _ACK %d %d\r\n%s\r\n", @$message[ 0, 1 ], length($message->[2]), $message->[2];
		$line = readline($socket) // die 'the server has hung up' while $line !~ /^\{/;
		die "a message was not stored: $line" if $line =~ /"error"/;
	}
	return;
}

# Publishes a part of each history. The twins get what went over the wire, byte for byte and in that order.
sub play
{
	my ($part, @cases) = @_;
	my @active = grep { @{ $_->{history}[$part] } } @cases;
	my @calls;

	foreach my $case (@active)
	{
		wait_until(60, sub { stored($nats, $case->{stream}) >= 0 }) or die "there is no stream $case->{stream}";
		push @calls, map { "SELECT outbox.enqueue_text('$case->{stream}', '$_->[0]', 'e', repeat('1', $_->[1]));" } @{ $case->{history}[$part] };
	}

	my $listener = connect_to($nats, map { "$_->{stream}.event.*" } @active);

	sql("BEGIN; @calls COMMIT");
	wait_published($node, 'postgres') or die 'the events were not published';
	store($twins, received($listener));
	return;
}

sub add_strangers
{
	my ($case) = @_;

	foreach my $number (1 .. $case->{strangers})
	{
		my $headers = "NATS/1.0\r\nNats-Msg-Id: stranger $number\r\n\r\n";

		store($_, [ "$case->{stream}.event.stranger", length($headers), "${headers}text" ]) foreach $nats, $twins;
	}
	return;
}

# ---------------------------------------------------------------------- the loss

sub while_stopped
{
	my ($action, @cases) = @_;

	$nats->stop;
	$action->($nats->store_dir . "/jetstream/\$G/streams/$_", $nats->store_dir . "/$_.backup")
	  foreach map { $_->{stream} } grep { $_->{loss} eq 'restored' } @cases;
	$nats->restart;
	wait_until(60, sub { !grep { stored($nats, $_->{stream}) < 0 } @cases }) or die 'the streams are not back';
	return;
}

sub lose
{
	my ($case) = @_;
	my $stream = $case->{stream};
	my $config = stream_config($nats, $stream);
	my %ways = (
		absent => sub { ask($nats, "STREAM.DELETE.$stream") },
		created_again => sub { ask($nats, "STREAM.DELETE.$stream"); make_stream($nats, $stream, %$config) },
		purged => sub { ask($nats, "STREAM.PURGE.$stream") },
		purged_in_part => sub { ask($nats, "STREAM.PURGE.$stream", { keep => 1 + draw($case, 20) }) },
		messages_deleted => sub { delete_messages($nats, $stream, grep { draw($case, 5) == 0 } map { $_->{seq} } $nats->dump($stream)) });

	$ways{ $case->{loss} }->() if $ways{ $case->{loss} };
	return;
}

# ---------------------------------------------------------------- the properties

sub contents
{
	my ($server, $stream) = @_;

	return {} if stored($server, $stream) <= 0;
	return { map { ($_->{headers}{'x-original-event-id'} // $_->{msg_id}) => $_ } $server->dump($stream) };
}

sub last_sequence { my ($stream) = @_; return ask($nats, "STREAM.INFO.$stream")->{state}{last_seq} // 0 }

sub check
{
	my ($case) = @_;
	my $stream = $case->{stream};
	my $repair = "SET client_min_messages = error; SELECT * FROM outbox.verify(stream => '$stream', repair => true);";
	my ($twin, $before, $began_at) = (contents($twins, $stream), contents($nats, $stream), last_sequence($stream));
	my ($counts, @listed) = split(/\n/, sql(<<"SQL"));
$repair
SELECT event_id FROM outbox.verify_findings WHERE finding = 'unverifiable' OR finding = 'missing' AND NOT repaired
SQL
	my %listed = map { $_ => 1 } @listed;
	my ($after, $ended_at) = (contents($nats, $stream), last_sequence($stream));
	my $needed = grep { $after->{$_}{seq} > $began_at && $twin->{$_} && !$before->{$_} } keys %$after;

	sql($repair);
	$repaired += $needed;

	my %wrong = (
		'sent, although the twin has dropped it' => $ended_at - $began_at - $needed,
		'displaced, although the twin has it' => scalar(grep { $twin->{$_} && !$after->{$_} } keys %$before),
		'neither there nor listed' => scalar(grep { !$after->{$_} && !$listed{$_} } keys %$twin),
		'sent by a second repair' => last_sequence($stream) - $ended_at);

	is(join('; ', map { "$_: $wrong{$_}" } grep { $wrong{$_} } sort keys %wrong), '',
		"seed $case->{seed}: $case->{loss}, " . JSON::PP->new->canonical->encode($case->{limits}) . ", $counts");
	return;
}

sub run_round
{
	my ($round, @cases) = @_;
	my @programs = server_programs();
	my $envelope = (qw(binary structured bare))[ $round % 3 ];

	$nats = OutboxNats->start(program => $programs[ $round % @programs ]);
	$twins = OutboxNats->start(program => $programs[ $round % @programs ]);
	$node = new_cluster("round$round", nats => $nats,
		extra => "${QUICK_RETRIES}outbox.envelope = $envelope\noutbox.connect_timeout = 20s\noutbox.ack_timeout = 60s\nlog_statement = none");
	use_node($node);
	sql(join('', map { route_call($_) } @cases));
	foreach my $stream (map { $_->{stream} } @cases)
	{
		wait_until(60, sub { stored($nats, $stream) == 0 }) or die "stream $stream was not created";
		make_stream($twins, $stream, %{ stream_config($nats, $stream) });
	}
	play(0, @cases);
	while_stopped(sub { system_or_bail('cp', '-a', @_) }, @cases);
	play(1, @cases);
	while_stopped(sub { remove_tree($_[0]); rename($_[1], $_[0]) or die "could not restore $_[0]: $!" }, @cases);
	play(2, @cases);
	lose($_) foreach @cases;
	add_strangers($_) foreach @cases;
	play(3, @cases);
	check($_) foreach @cases;
	check_no_crash($node);
	$_->stop foreach $node, $nats, $twins;
	return;
}

# The messages of an atomic batch could not be handed to the twin one by one.
sub route_call
{
	my ($case) = @_;
	my $config = encode_json({ %{ $case->{limits} }, storage => $case->{storage}, allow_atomic => \0 });

	return "SELECT outbox.route('$case->{stream}', '$case->{stream}', '$case->{stream}.event.{aggregate_id}', stream_config => '$config');";
}

for (my $seed = $first_seed; $seed <= $last_seed; $seed += $SEEDS_IN_A_ROUND)
{
	run_round(int($seed / $SEEDS_IN_A_ROUND), map { draw_case($_) } $seed .. min($last_seed, $seed + $SEEDS_IN_A_ROUND - 1));
}
cmp_ok($repaired, '>', 0, 'the repairs have brought events back');
done_testing();
