# A replicated stream of nats-server 2.10 remembers a message's id before it has stored the message, and
# answers a repetition with "duplicate" and sequence 0. That answer publishes nothing.

use strict;
use warnings;

use OutboxErrors;
use OutboxLife;
use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $program = $ENV{NATS_SERVER_2_10};
plan skip_all => 'NATS_SERVER_2_10 names no nats-server 2.10' unless $program;

my @servers = OutboxNats->start_cluster(3, program => $program);
my $nats = $servers[0];
my $db = 'postgres';

sub create_replicated
{
	my @arguments = @_;

	wait_until(60, sub { ($nats->try_tool('create', @arguments, '--replicas', 3))[0] == 0 }) or die "could not create stream $arguments[0]";
	return;
}

# Returns what the request returns. A cluster answers nothing while it elects a leader.
sub answer_to
{
	my ($request) = @_;
	my $answer;

	wait_until(60, sub { defined($answer = eval { $request->() }) }) or die "the cluster does not answer: $@";
	return $answer;
}

create_replicated('OUTBOX', 'outbox.>', '--max-msgs', 5, '--discard-new', '--dup-window', 3000);
create_replicated('COPY', 'copy.>', '--max-msgs', 19, '--discard-new');
my $node = new_cluster('main', extra => <<"CONF");
outbox.nats_url = '@{[ join(',', map { $_->url } @servers) ]}'
outbox.stream_create = off
outbox.ack_timeout = 10s
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 100ms
CONF
ok(wait_relay($node, $db), 'a relay');

sub published { return $node->safe_psql($db, q{SELECT count(*) FROM outbox.events WHERE publish_state = 'published'}) }

# Waits until events were sent again so many times without proof, or until more than $allowed are published.
sub wait_for_repetitions
{
	my ($repetitions, $allowed) = @_;
	my $before = error_counts($node, $db)->{unknown};

	return wait_until(60, sub { error_counts($node, $db)->{unknown} >= $before + $repetitions || published() > $allowed });
}

$node->safe_psql($db, q{SELECT outbox.enqueue_text('order', i::text, 'placed', 'x') FROM generate_series(1, 20) i});
ok(wait_published($node, $db, 5) && wait_for_repetitions(20, 5), 'a full stream: the other events are sent again');
is(published(), 5, 'only five events are published');
is(answer_to(sub { $nats->info('OUTBOX') })->{messages}, 5, 'and five are stored');
is($node->safe_psql($db, q{SELECT count(*) FROM outbox.events WHERE publish_state IN ('pending', 'processing') AND attempts = 0}),
	15, 'the others wait, and use no attempt');
like($node->safe_psql($db, q{SELECT string_agg(last_error, ' ') FROM outbox.events}), qr/10077/, 'the first cause stays visible');
isnt($node->safe_psql($db, 'SELECT verdict FROM outbox.health() LIMIT 1'), 'ok', 'health is not ok');

answer_to(sub { $nats->tool('update', 'OUTBOX', '--max-msgs', -1, '--dup-window', 3000) });
ok(wait_published($node, $db, 20), 'with room in the stream, all are published');
# A dump may come from a replica that lags behind.
my $messages;
wait_until(60, sub { @{ $messages = answer_to(sub { [ $nats->dump('OUTBOX') ] }) } >= answer_to(sub { $nats->info('OUTBOX') })->{messages} && @$messages >= 20 });
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db, copies => 1, messages => $messages) ], [], 'and stored');

my $id = start_replay($node, $db, q{target_prefix => 'copy', target_stream => 'COPY'});
my $replay = "FROM outbox.replays WHERE batch_id = '$id'";
ok(wait_replay($node, $db, $id, 'stopped'), 'a replay stops at a full stream');
$node->safe_psql($db, "SELECT outbox.replay_resume('$id')");
ok(wait_for_query($node, $db, "SELECT state = 'done' OR last_error ~ 'sequence 0' $replay"), 'it is resumed');
is($node->safe_psql($db, "SELECT state <> 'done', done $replay"), 't|19', 'and counts only what is stored');
$node->safe_psql($db, "SELECT outbox.replay_cancel('$id')");

# The timeout is short only from here on, because the stream gives its reason for a refusal only once.
my $connects = $node->safe_psql($db, 'SELECT connects FROM outbox.stat_relays');
alter_system($node, q{outbox.ack_timeout = '500ms'});
wait_for_query($node, $db, "SELECT connects > $connects FROM outbox.stat_relays") or die 'the relay does not connect again';

my ($code, $leader);
wait_until(60, sub { ($code, $leader) = $nats->try_tool('leader', 'OUTBOX'); return $code == 0 }) or die 'the stream has no leader';
chomp($leader);
my ($survivor) = grep { $_->{name} eq $leader } @servers;
$_->kill9 foreach grep { $_ != $survivor } @servers;
enqueue($node, $db, 'alone', 'e1');
ok( wait_for_query(
		$node, $db,
		q{SELECT publish_state = 'published' OR last_error IS NOT NULL FROM outbox.events WHERE aggregate_id = 'alone'}),
	'a leader without followers is asked');
is(published(), 20, 'and publishes nothing');

$survivor->kill9;
my @followers = grep { $_ != $survivor } @servers;
$_->restart foreach @followers;
OutboxNats->await_leader(@followers);
ok(wait_for_query($node, $db, q{SELECT publish_state = 'published' FROM outbox.events WHERE aggregate_id = 'alone'}),
	'the leader is lost and the followers return: the event is published');
ok(wait_until(60, sub { eval { !stream_differences($followers[0], 'OUTBOX', $node, $db, copies => 1) } }), 'and stored');

check_no_crash($node);
done_testing();
