# During a pause, neither relays nor replays create a missing stream, so that its backup can be restored.

use strict;
use warnings;

use OutboxLoss;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'log_statement = none');

sub operate { my ($query) = @_; return sql("SET ROLE ops; $query") }

sub states
{
	my ($expected) = @_;

	return wait_for_query($node, $db, q{SELECT string_agg(stream || ' ' || state, ', ' ORDER BY stream) FROM outbox.stream_status}, expected => $expected, timeout => 15);
}

watch_database($node, $db);
create_roles();
operate(q{SELECT outbox.route('invoice', 'BILLING')});
events(5, $_) foreach qw(order invoice);
marked($nats, $_) foreach qw(OUTBOX BILLING);

# ------------------------------------------------------------ the whole database

operate('SELECT outbox.pause()');
ok(states('BILLING paused, OUTBOX paused'), 'paused');
wipe($nats);
ok(states('BILLING stream unavailable, OUTBOX stream unavailable'), 'NATS has come back empty, and the relay creates no stream');
like(sql(q{SELECT remedy FROM outbox.health() WHERE detail ~ '^stream BILLING'}), qr/pause/, 'health() says why');
is(operate(q{SELECT DISTINCT action FROM outbox.purge(older_than => '0')}), 'kept', 'purge keeps the events');

my $replay = operate(q{SELECT batch_id FROM outbox.replay(aggregate_type => 'order', target_stream => 'OUTBOX')});
ok(wait_for_query($node, $db, q{SELECT total = 5 FROM outbox.replays}), 'a replay has begun, and waits');
ok(never_within(1, sub { $nats->info('OUTBOX') }), 'it creates no stream either');

# ------------------------------------------------------------------ one route

operate(q{SELECT outbox.pause('invoice'), outbox.resume()});
ok(states('BILLING stream unavailable, OUTBOX active'), 'the stream of a paused route stays away, and the other one is created');
ok(wait_for_query($node, $db, "SELECT state = 'done' FROM outbox.replays WHERE batch_id = '$replay'"), 'the replay ends')
  or diag(sql('TABLE outbox.replays'));

operate(q{SELECT outbox.pause(subject => 'billing.>'), outbox.resume('invoice'), outbox.pause('user'), outbox.route('user', 'USERS')});
ok(states('BILLING stream unavailable, OUTBOX active, USERS active'), 'so does one whose subjects are paused, but not the new stream of a paused type');

operate(q{SELECT outbox.resume(subject => 'billing.>')});
ok(states('BILLING active, OUTBOX active, USERS active'), 'it is created when its pause ends');
alarmed('BILLING', made_anew($nats), 'and its loss is on record');

# ------------------------------------------- a stream that only the replay creates

operate('SELECT outbox.pause()');
$replay = operate(q{SELECT batch_id
	FROM outbox.replay(aggregate_type => 'order', target_stream => 'AGAIN', target_prefix => 'again')});
wait_for_query($node, $db, "SELECT total = 5 FROM outbox.replays WHERE batch_id = '$replay'") or die 'no replay';
ok(never_within(1, sub { $nats->info('AGAIN') }), 'a new target waits for the end of the pause');
operate('SELECT outbox.resume()');
wait_for_query($node, $db, q{SELECT bool_and(state IN ('done', 'stopped')) FROM outbox.replays}) or die 'no end';
is(sql("SELECT state, done FROM outbox.replays WHERE batch_id = '$replay'"), 'done|5', 'and then gets its events');

check_no_crash($node);
done_testing();
