# When the broker as a whole takes nothing, by what it answers or by silence,
# one message at a time is tried, with pauses; the state says so; and all goes
# on at once when it answers in another way. One subject in trouble is not that.

use strict;
use warnings;

use OutboxErrors;
use OutboxLife;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use List::Util qw(max);
use Time::HiRes qw(time);

# Only silence on the stream's own subjects counts, so the server diverts some of them.
my $nats = OutboxNats->start(config => 'mappings { "outbox.away.*": "core.$1" }');
$nats->tool('create', 'OUTBOX', 'outbox.>');
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.stream_create = off
outbox.lease_ttl = 1min
outbox.retry_base_delay = 200ms
outbox.retry_max_delay = 800ms
max_connections = 40
shared_buffers = 64MB
jit = off
log_statement = none
CONF
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');

# Forty aggregates to one subject.
sub many
{
	my ($name, $subject) = @_;

	$node->safe_psql($db, "SELECT count(outbox.enqueue_text('$name', i::text, 'e', 'x', subject => '$subject')) FROM generate_series(1, 40) i");
	return;
}

sub all_published
{
	my ($name, $seconds) = @_;
	my $published = "FROM outbox.events WHERE aggregate_type = '$name' AND publish_state = 'published'";

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	ok(wait_for_query($node, $db, "SELECT count(*) = 40 $published", timeout => $seconds), "$name: soon");
	return ok(wait_for_query($node, $db, "SELECT count(*) = 40 AND max(attempts) = 1 $published", timeout => 20),
		"$name: all published, no attempt was counted");
}

# A stream takes the subject in place of a responder. The relay stands still meanwhile, or both would answer it.
sub hand_over
{
	my ($responder, $subject) = @_;
	my $relay = relay_pid($node, $db);

	kill('STOP', $relay) or die "could not stop the relay: $!";
	my $done = eval { $nats->tool('update', 'OUTBOX', "outbox.>,$subject"); stop_responding($responder); 1 };
	kill('CONT', $relay);
	die $@ unless $done;
	return;
}

# Waits for the end of the first burst. Returns a function that tells how many sendings have failed since $counts.
sub await_probes
{
	my ($counts, $class) = @_;

	wait_for_query($node, $db, q{SELECT state = 'broker unavailable' AND in_flight = 0 FROM outbox.status()}) or die 'the burst does not end';
	return sub { error_counts($node, $db)->{$class} - $counts->{$class} };
}

# After silence the pauses end at the ack timeout. A responder that doesn't answer may read two probes at once, however
# far apart they were sent, so here the relay's count of failures tells how they follow each other.
sub one_at_a_time_unanswered
{
	my ($name, $responder, $counts) = @_;
	my $failed = await_probes($counts, 'unknown');
	my $start = time();
	my $burst = $failed->();
	my $unanswered = 0;
	my $has_failed = sub {
		my ($probes) = @_;
		my $sent = arrivals($responder);
		my $over = $failed->();

		$unanswered = max($unanswered, $sent - $over);
		return $sent >= $burst + $probes && $over >= $burst + $probes;
	};

	cmp_ok($burst, '<=', 50, "$name: each was sent once at most, before that was known");
	ok(wait_until(20, sub { $has_failed->(5) }), "$name: it is tried again and again");
	ok(wait_until(3, sub { $has_failed->(6) }), "$name: up to the longest");
	cmp_ok($unanswered, '<=', 1, "$name: one at a time");
	# Five timeouts are 1.5 s.
	cmp_ok(time() - $start, '>', 2.4, "$name: with pauses");
	return;
}

# Of those that arrived later than the first burst: never two without a pause between them.
sub one_at_a_time
{
	my ($name, $responder, $counts) = @_;
	my $burst = await_probes($counts, 'broker')->();
	my @gaps;
	my @times;

	# and a few probes
	cmp_ok($burst, '<=', 50, "$name: each was sent once at most, before that was known");
	ok(wait_until(20, sub { arrivals($responder) >= $burst + 6 }), "$name: it is tried again and again");
	@times = map { $_->[0] / 1e6 } (arrivals($responder))[ $burst .. $burst + 5 ];
	@gaps = map { $times[$_] - $times[ $_ - 1 ] } 1 .. 5;
	# a busy machine makes one pause longer and the next one shorter, never their sum
	is(scalar(grep { $_ < 0.05 } @gaps), 0, "$name: one at a time") or diag("@gaps");
	# three quarters of 200, 400 and three times 800 ms are 2.25 s, five times the first delay is 1 s
	cmp_ok($times[5] - $times[0], '>', 1.8, "$name: with longer and longer pauses") or diag("@gaps");
	cmp_ok($gaps[4], '<', slack(3), "$name: up to the longest");
	return;
}

my $mark = log_mark($node);
foreach my $code (10008, 10039)
{
	my $counts = error_counts($node, $db);
	my $responder = respond($nats, "core.$code", refusal(503, $code, 'not now'));
	my $status;

	many("refusal $code", "core.$code");
	ok(wait_state($node, $db, 'broker unavailable'), "refusal $code: the state");
	$status = own_status($node, $db);
	like($status->{last_error}, qr/^JetStream error $code: not now, publishing to "core\.$code" in stream "OUTBOX"$/, "refusal $code: the reason");
	one_at_a_time("refusal $code", $responder, $counts);
	is(own_status($node, $db)->{since}, $status->{since}, "refusal $code: since when");
	is(counts_since($node, $db, $counts), 'broker', "refusal $code: counted");
	hand_over($responder, "core.$code");
	all_published("refusal $code", 4);
	ok(wait_state($node, $db, 'active'), "refusal $code: active again");
}
is(scalar(log_lines($node, $mark, qr/LOG:  outbox relay gets no acknowledgements/)), 2, 'each is one line in the log');
is(scalar(log_lines($node, $mark, qr/LOG:  outbox relay publishes to stream/)), 2, 'and so is its end');

# silence; with so short a timeout a slow refusal would have been silence, too
alter_system($node, 'outbox.ack_timeout = 300');
my $counts = error_counts($node, $db);
my $responder = respond($nats, 'core.mute', undef);
many('silence', 'outbox.away.mute');
ok(wait_state($node, $db, 'broker unavailable'), 'silence: the state');
one_at_a_time_unanswered('silence', $responder, $counts);
$nats->tool('update', 'OUTBOX', 'outbox.>,core.mute');
stop_responding($responder);
all_published('silence', 4);
ok(wait_state($node, $db, 'active'), 'silence: active again');

# a refusal, and then silence: probes go on
$responder = respond($nats, 'core.both', refusal(503, 10008, 'not now'));
many('both', 'outbox.away.both');
ok(wait_state($node, $db, 'broker unavailable'), 'both: the state');
my $mute = respond($nats, 'core.both', undef);
stop_responding($responder);
ok(wait_until(15, sub { arrivals($mute) >= 3 }), 'both: probes that nobody answers are followed by others');
$nats->tool('update', 'OUTBOX', 'outbox.>,core.both');
stop_responding($mute);
all_published('both', 4);

# The answers to these good ones have made the relay active. It may be so no longer only after three more timeouts of silence.
sub made_active
{
	my ($name) = @_;

	return $node->safe_psql($db, qq{SELECT state = 'active' OR since > interval '900 ms' + (SELECT min(published_at) FROM outbox.events WHERE aggregate_type = 'good $name')
		FROM outbox.status()});
}

# one mute subject beside others that are answered
$responder = respond($nats, 'core.one', undef);
enqueue($node, $db, 'mute one', 'e', subject => "'outbox.away.one'");
foreach my $round (1 .. 8)
{
	ok(wait_until(10, sub { arrivals($responder) >= 3 * $round }), "one mute subject: sent again ($round)");
	good_ones($node, $db, "mute $round");
	good_ones_pass($node, $db, "mute $round", 2);
	is(made_active("mute $round"), 't', "one mute subject: that is not the broker ($round)");
}
# when nothing else is sent, one can't tell: the first other one waits for a probe, at most
ok(wait_state($node, $db, 'broker unavailable', timeout => 30), 'one mute subject alone: who knows');
good_ones($node, $db, 'mute alone');
good_ones_pass($node, $db, 'mute alone', 4);
is(made_active('mute alone'), 't', 'one mute subject: it was not the broker');
stop_responding($responder);

check_no_crash($node);
done_testing();
