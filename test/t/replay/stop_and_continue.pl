# A replay that is refused, cancelled, killed, cut off, or loses its database: it
# stops with the position reached, goes on from there, and keeps the order.

use strict;
use warnings;

use OutboxErrors qw(respond stop_responding);
use OutboxLife;
use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "log_statement = none\noutbox.retention = -1\noutbox.ack_timeout = 2s\noutbox.retry_max_delay = 200ms");
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');
$node->safe_psql($db, q{
	SELECT outbox.enqueue_text('order', (i % 50)::text, 'placed', CASE WHEN i = 1500 THEN repeat('x', 3000) ELSE i::text END)
	FROM generate_series(1, 3000) i});
ok(wait_drained($node, $db), 'all is published');
my @original = $nats->dump('OUTBOX');

sub field
{
	my ($id, $expression) = @_;

	return $node->safe_psql($db, "SELECT $expression FROM outbox.replays WHERE batch_id = '$id'");
}

# ---------------------------------------------------------------- refused

$nats->tool('create', 'SMALL', 'small.>', '--max-msg-size', 2000);
my $id = start_replay($node, $db, "target_prefix => 'small', target_stream => 'SMALL'");
ok(wait_replay($node, $db, $id, 'stopped'), 'an event that the stream refuses stops the replay');
is(field($id, 'position_reached'), 1499, 'just before it');
like(field($id, 'last_error'), qr/^position 1500: JetStream error 10054: /, 'with the reason');
is(field($id, 'total'), 3000, 'the total is known');
my $ahead = $node->safe_psql($db, "SELECT ahead FROM outbox.replay_job WHERE batch_id = '$id'");
is($nats->info('SMALL')->{messages}, 1499 + $ahead, 'and so is what is stored behind it');
my ($code, $out, $err) = $node->psql($db, "SELECT outbox.replay_resume('$id')");
like($err, qr/continues after position 1499.*\n.*$ahead later events are already stored, and are sent again/, 'a resume says what it repeats');
ok(wait_until(60, sub { field($id, 'runs || state') eq '2stopped' }), 'and meets the same refusal');
is(field($id, 'repeated'), $ahead, 'what was repeated is counted');
$nats->tool('update', 'SMALL', '--max-msg-size', 9000);
$node->safe_psql($db, "SELECT outbox.replay_resume('$id')");
ok(wait_replay($node, $db, $id, 'done'), 'once the stream takes it, it goes on to the end');
is($nats->info('SMALL')->{messages}, 3000, 'with each event once');
is_deeply([ check_order($nats, 'SMALL') ], [], 'and in order');
is($node->safe_psql($db, "SELECT outbox.replay_resume('$id')"), 'f', 'what is done can\'t be resumed');
is($node->safe_psql($db, "SELECT outbox.replay_cancel('$id')"), 'f', 'or cancelled');

$id = start_replay($node, $db, "target_prefix => 'nowhere', target_stream => 'SMALL'");
ok(wait_replay($node, $db, $id, 'stopped'), 'a stream that doesn\'t listen to the subjects');
is(field($id, 'done'), 0, 'gets nothing');

# ---------------------------------------------------------------- cancelled, resumed

$nats->tool('create', 'SLOW', 'slow.>');
$id = start_replay($node, $db, "target_prefix => 'slow', target_stream => 'SLOW', rate => 200");
ok(wait_until(60, sub { field($id, 'done') > 100 }), 'a slow one is on its way');
ok(wait_for_query($node, $db, "SELECT rate BETWEEN 1 AND 300 AND eta BETWEEN '1 s' AND '1 min' AND state = 'running' AND updated_at > now() - interval '5 s' FROM outbox.replay_progress WHERE batch_id = '$id'", timeout => 5),
	'and tells how long it will take');
$node->safe_psql($db, "SELECT outbox.replay_cancel('$id')");
ok(wait_for_query($node, $db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'outbox replay'", expected => 0), 'cancelled, it ends');
is(field($id, 'state'), 'cancelled', 'and stays so');
my $reached = field($id, 'done');
is($nats->info('SLOW')->{messages}, $reached, 'what it has sent is what it says');

# ---------------------------------------------------------------- cut off, killed, restarted

$node->safe_psql($db, "UPDATE outbox.replay_job SET rate = 40 WHERE batch_id = '$id'; SELECT outbox.replay_resume('$id')");
ok(wait_until(60, sub { field($id, 'done') > $reached }), 'resumed');
$nats->kill9;
$nats->restart;
my $cut = field($id, 'done');
ok(wait_until(60, sub { field($id, 'done') > $cut }), 'the broker\'s end is not the replay\'s');

my $runs = field($id, 'runs');
$node->safe_psql($db, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox replay'");
ok(wait_for_query($node, $db, "SELECT runs > $runs AND done > run_done FROM outbox.replay_job WHERE batch_id = '$id'"), 'a terminated one goes on by itself');
# The next run will be quick.
$node->safe_psql($db, "UPDATE outbox.replay_job SET rate = NULL WHERE batch_id = '$id'; CHECKPOINT");
$node->stop('immediate');
$node->start;
ok(wait_replay($node, $db, $id, 'done'), 'and so does one whose server crashed');
cmp_ok(field($id, 'runs'), '>=', 4, 'in several runs');
is(field($id, 'done'), 3000, 'all are done');
is_deeply([ replay_problems($nats, 'SLOW', $id, \@original, prefix => 'slow.') ], [], 'each is stored once, in order, although parts were sent twice');

# ---------------------------------------------------------------- paused

$node->safe_psql($db, 'SELECT outbox.pause()');
$id = start_replay($node, $db, "target_prefix => 'slow', target_stream => 'SLOW', to_position => 10");
ok(wait_until(60, sub { field($id, 'state') eq 'running' }), 'while publishing is paused');
is(field($id, 'done'), 0, 'a replay waits');
$node->safe_psql($db, 'SELECT outbox.resume()');
ok(wait_replay($node, $db, $id, 'done'), 'and goes on afterwards');

# ---------------------------------------------------------------- others use the target

sub outcome
{
	my ($job) = @_;

	$node->safe_psql($db, "SELECT outbox.replay_resume('$job')");
	wait_until(60, sub { field($job, 'state') =~ /done|stopped/ }) or die 'the replay does not end';
	return field($job, 'state, last_error');
}

$nats->tool('create', 'LAST', 'last.>', '--max-msgs-per-subject', 1);
$id = start_replay($node, $db, "target_prefix => 'last', target_stream => 'LAST', to_position => 10, rate => 20");
wait_until(60, sub { $nats->tool('publish', 'last.other', 'x') foreach 1, 2; field($id, 'state') =~ /done|stopped/ });
is(field($id, 'state'), 'done', 'messages of others that a limit removes stop no replay');

my $shared = "target_prefix => 'shared', target_stream => 'SHARED'";
$nats->tool('create', 'SHARED', 'shared.>', '--max-msg-size', 2000);
$id = start_replay($node, $db, "$shared, from_position => 1496, to_position => 1500, rate => 20");
wait_replay($node, $db, $id, 'stopped') or die 'not stopped';
$nats->tool('delete', 'SHARED');
is(outcome(start_replay($node, $db, "$shared, to_position => 20")), 'done|', 'another job fills a deleted target');
like(outcome($id), qr/^stopped\|.*no longer has/, 'which does not make the first one done');

# ---------------------------------------------------------------- copies, and the end of databases

$node->safe_psql($db, q{CREATE DATABASE other});
$node->safe_psql('other', 'CREATE EXTENSION outbox');
ok(wait_relay($node, 'other'), 'another database');
$node->safe_psql('other', q{SELECT outbox.enqueue_text('a', i::text, 'e', '') FROM generate_series(1, 500) i});
ok(wait_drained($node, 'other'), 'with events');
start_replay($node, 'other', "target_stream => 'OUTBOX', rate => 10");
ok(wait_for_query($node, 'other', "SELECT done > 5 FROM outbox.replays"), 'and a replay');
$node->safe_psql($db, 'CREATE DATABASE copy TEMPLATE other');
ok(wait_state($node, 'copy', 'not armed'), 'a copy of it');
ok(wait_for_query($node, 'other', "SELECT state = 'running' AND runs = 2 FROM outbox.replays"), 'the original\'s replay gave way and goes on');
is($node->safe_psql('copy', "SELECT state, runs FROM outbox.replays"), 'running|1', 'the copy\'s stands still');
ok(wait_for_query($node, $db, "SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox replay' AND datname = 'copy'", timeout => 5), 'nobody does it');
$node->safe_psql('other', 'DROP EXTENSION outbox; CREATE EXTENSION outbox');
ok(wait_for_query($node, $db, "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'outbox replay'", expected => 0), 'its extension\'s end is its end');
$node->safe_psql($db, 'DROP DATABASE copy');
$node->safe_psql($db, 'DROP DATABASE other');
pass('databases can be dropped');

# ---------------------------------------------------------------- JetStream's API is unavailable

$nats->api('STREAM.CREATE.MUTE', '{"name": "MUTE", "subjects": ["mute.>"], "no_ack": true}');
$id = start_replay($node, $db, "target_prefix => 'mute', target_stream => 'MUTE'");
ok(wait_replay($node, $db, $id, 'stopped') && field($id, 'last_error') =~ /no_ack/, 'a stream that acknowledges nothing stops a replay');

my $busy = respond($nats, 'busy.>', '{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}');
alter_system($node, "outbox.jetstream_api_prefix = 'busy'");
$node->restart;
$id = start_replay($node, $db, "target_prefix => 'slow', target_stream => 'SLOW', to_position => 10");
ok(wait_until(60, sub { field($id, 'state') =~ /done|stopped/ }), 'when a look at the stream fails');
is(field($id, 'state, done'), 'done|10', 'the acknowledgements decide');
$id = start_replay($node, $db, "target_prefix => 'late', target_stream => 'LATE', to_position => 10");
ok(wait_until(60, sub { field($id, 'last_error') =~ /^position 1:/ }), 'a stream that could not be looked for is not there yet');
$nats->tool('create', 'LATE', 'late.>');
ok(wait_until(60, sub { field($id, 'state') =~ /done|stopped/ }), 'then it is');
is(field($id, 'state, done'), 'done|10', 'and the replay has waited for it');
stop_responding($busy);

check_no_crash($node, allow => qr/never/);
done_testing();
