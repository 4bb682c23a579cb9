# The system's clock is set an hour back or ahead while a worker of every kind is
# due. They all start, and no timeout is longer or shorter for it.

use strict;
use warnings;

use OutboxClock;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';

my $nats = OutboxNats->start;
$nats->tool('create', 'IN', 'in.>');
$nats->tool('create', 'R', 'r.>');
my $node = do {
	local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
	new_cluster('main', nats => $nats, extra => "max_worker_processes = 16\nautovacuum = off\njit = off");
};
use_node($node, $db);

sub comes_true { my ($query) = @_; return wait_for_query($node, $db, $query, timeout => 20) }

sql(q{
	CREATE TABLE handled (subject text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.handled VALUES (m.subject)';
	SELECT outbox.subscribe('IN', 'first', 'public.handle', subject => 'in.first')});

my $round = 0;
foreach my $step ([ -3600, 'an hour back' ], [ 3600, 'two hours ahead' ], [ 0, 'back again' ])
{
	my ($shift, $name) = @$step;

	# Each kind has been started or has ended just before the step, so that the launcher has a time for it.
	$round++;
	comes_true(q{SELECT bool_and(state = 'active') FROM outbox.subscriptions}) or die 'the consumers are not active';
	sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type IN ('outbox relay', 'outbox consumer')});
	wait_relay($node, $db) or die 'no relay has started';
	set_clock($shift);
	sql(qq{
		SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type IN ('outbox relay', 'outbox consumer');
		SELECT outbox.enqueue_text('order', '$round', 'placed', 'x');
		SELECT outbox.subscribe('IN', 'd$round', 'public.handle', subject => 'in.$round')});
	$nats->tool('publish', $_, 'x') foreach 'in.first', "in.$round";
	ok(wait_published($node, $db, $round, timeout => 20), "$name: a relay starts");
	ok(comes_true("SELECT count(*) = $round FROM handled WHERE subject = 'in.first'"), "$name: a consumer starts again");
	ok(comes_true("SELECT count(*) = 1 FROM handled WHERE subject = 'in.$round'"), "$name: a new subscription is served");
	sql(q{SELECT FROM outbox.replay(target_stream => 'R', target_prefix => 'r')});
	ok(comes_true(q{SELECT bool_and(state = 'done') FROM outbox.replays}), "$name: a replay runs");
	ok(comes_true("SELECT count(*) > $round FROM outbox.clock_spans"), "$name: a cleaner has recorded the step");
}

# ------------------------------------------------------------------ timeouts

sql(q{SELECT outbox.pause(); SELECT outbox.enqueue_text('order', 'paused', 'placed', 'x')});

sub start_flush
{
	my ($timeout) = @_;
	my $session = $node->background_psql($db);

	$session->query_until(qr/begins/, "\\echo begins\nCREATE TABLE flushed AS SELECT outbox.flush('$timeout');\n");
	comes_true(q{SELECT to_regclass('flushed') IS NOT NULL OR EXISTS (SELECT FROM pg_stat_activity WHERE query ~ '^CREATE TABLE flushed' AND wait_event_type = 'Extension')})
	  or die 'flush() does not wait';
	return $session;
}

my $session = start_flush('1 s');
set_clock(-3600);
ok(comes_true('SELECT NOT flush FROM flushed'), 'flush() times out although the clock is set back');
$session->{run}->kill_kill;
sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query ~ '^CREATE TABLE flushed'; DROP TABLE IF EXISTS flushed});

$session = start_flush('30 min');
set_clock(3600);
sql('SELECT outbox.resume()');
ok(comes_true('SELECT flush FROM flushed'), 'flush() goes on waiting although the clock is set ahead');
$session->{run}->kill_kill;

check_no_crash($node);
done_testing();
