# An event that is discarded or becomes a dead letter after a sending of unknown outcome says that it may have
# been delivered. Other events don't.

use strict;
use warnings;

use OutboxErrors;
use OutboxLife;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.ack_timeout = 300ms
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 100ms
outbox.max_attempts = 2
CONF
my $db = 'postgres';
ok(wait_relay($node, $db), 'a relay');

sub discard
{
	my ($aggregate) = @_;

	$node->safe_psql($db, "SELECT outbox.discard('a test', event_id) FROM outbox.events WHERE aggregate_id = '$aggregate'");
	return;
}

# Waits for the aggregate's events in a view, and checks both the column and the text.
sub says
{
	my ($view, $aggregate, $expected, $name) = @_;
	my $rows = "FROM outbox.$view v WHERE aggregate_id = '$aggregate'";
	my $count = () = $expected =~ /[tf]/g;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	wait_for_query($node, $db, "SELECT count(*) = $count $rows");
	is($node->safe_psql($db, "SELECT string_agg(left((last_error ~ 'may have been delivered')::text, 1), ' ' ORDER BY position) $rows"), $expected, $name);
	is($node->safe_psql($db, "SELECT string_agg(left(to_jsonb(v) ->> 'may_be_delivered', 1), ' ' ORDER BY position) $rows"), $expected, "$name: the column");
	return;
}

sub restart_relay
{
	my $pid = relay_pid($node, $db);

	$node->safe_psql($db, "SELECT pg_terminate_backend($pid)");
	wait_for_query($node, $db, "SELECT pid <> $pid AND state IN ('active', 'paused') FROM outbox.status()") or die 'no new relay';
	return;
}

# Sends an event to a subscriber that never answers, and pauses it.
sub unanswered
{
	my ($aggregate) = @_;
	my $responder = respond($nats, "core.$aggregate", undef);

	enqueue($node, $db, $aggregate, 'e1', subject => "'core.$aggregate'");
	wait_until(30, sub { arrivals($responder) > 0 }) or die 'the event is not sent';
	$node->safe_psql($db, "SELECT outbox.pause(subject => 'core.$aggregate')");
	stop_responding($responder);
	return;
}

$nats->freeze;
enqueue($node, $db, 'frozen', 'e1');
ok(wait_until(30, sub { error_counts($node, $db)->{unknown} > 0 }), 'an event times out');
discard('frozen');
says('discarded_events', 'frozen', 't', 'discarded after a timeout');
$nats->thaw;
ok(wait_until(30, sub { $nats->info('OUTBOX')->{messages} == 1 }), 'the stream has it');
like(event_row($node, $db, 'frozen', 'e1'), qr/^failed\|0\|.*may have been delivered/, 'outbox.events says so, too');

$node->safe_psql($db, q{SELECT outbox.pause(subject => 'core.unsent')});
enqueue($node, $db, 'unsent', 'e1', subject => "'core.unsent'");
discard('unsent');
says('discarded_events', 'unsent', 'f', 'discarded and never sent');

alter_system($node, q{outbox.ack_timeout = '30s'});
ok(wait_for_query($node, $db, q{SELECT connects > 1 FROM outbox.stat_relays}) && wait_relay($node, $db), 'no more timeouts');
enqueue($node, $db, 'unheard', 'e1', subject => "'core.unheard'");
ok(wait_until(30, sub { event_row($node, $db, 'unheard', 'e1') =~ /no stream listens/ }), 'no stream takes an event');
discard('unheard');
says('discarded_events', 'unheard', 'f', 'discarded and known not to be stored');

my $refusing = respond($nats, 'core.refused', refusal(400, 10054, 'too large'));
enqueue($node, $db, 'refused', 'e1', subject => "'core.refused'");
says('dead_letters', 'refused', 'f', 'refused at its only sending');

my $responder = respond($nats, 'core.late', 'no acknowledgement');
enqueue($node, $db, 'late', 'e1', subject => "'core.late'");
ok(wait_until(30, sub { arrivals($responder) > 1 }), 'an answer proves nothing');
stop_responding($responder);
$responder = respond($nats, 'core.late', refusal(400, 10054, 'too large'));
says('dead_letters', 'late', 't', 'refused after that');
ok(wait_until(30, sub { slurp_file($node->logfile) =~ /DETAIL: .*10054: .*may have been delivered/ }), 'the log says so');
$node->safe_psql($db, q{SELECT outbox.redrive(aggregate_id => 'late')});
says('dead_letters', 'late', 't', 'redriven and refused again');
discard('late');
says('discarded_events', 'late', 't', 'and then discarded');

unanswered('relay');
restart_relay();
discard('relay');
says('discarded_events', 'relay', 't', 'in flight when the relay ended');

unanswered('server');
alter_system($node, q{outbox.poison_policy = 'park'});
enqueue($node, $db, 'server', 'e2');
$node->stop('immediate');
$node->start;
$responder = respond($nats, 'core.server', refusal(400, 10054, 'too large'));
$node->safe_psql($db, q{SELECT outbox.resume(subject => 'core.server')});
says('dead_letters', 'server', 't t', 'refused and parked after a crash of the server');
enqueue($node, $db, 'server', 'e3');
says('dead_letters', 'server', 't t f', 'enqueued after the crash and parked');

alter_system($node, q{outbox.workers = '0'});
ok(wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()'), 'relays outside the server take over');

# One session claims the aggregate's event and then makes each call with its position.
sub outside
{
	my ($aggregate, @calls) = @_;

	enqueue($node, $db, $aggregate, 'e1');
	$node->safe_psql($db, join('', map { qq{SELECT $_ FROM outbox.claim(1, '30 s') c;\n} } @calls));
	return;
}

outside('rejected', q{outbox.fail(c.position, 'no', 550)}, q{outbox.fail(c.position, 'no', permanent => true)});
says('dead_letters', 'rejected', 'f', 'an outside relay reports refusals');
outside('silent', q{outbox.fail(c.position, 'timeout', counts => false)}, q{outbox.fail(c.position, 'no', permanent => true)});
says('dead_letters', 'silent', 't', 'a timeout and then a refusal');
outside('vague', (q{outbox.fail(c.position, 'timeout')}) x 2);
says('dead_letters', 'vague', 't', 'failures without a code');
outside('gone', 'c.position');
$node->safe_psql($db, q{SELECT outbox.fail(c.position, 'no', permanent => true) FROM outbox.claim(1, '30 s') c});
says('dead_letters', 'gone', 't', 'claimed by a session that ended');

check_no_crash($node);
done_testing();
