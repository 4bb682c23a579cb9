# The query of docs/read-models.md for "caught up" becomes true under steady traffic, and never before the handler
# has had all earlier messages.

use strict;
use warnings;

use OutboxDocs;
use OutboxProxy;
use OutboxSubscribe;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', extra => "jit = off\nmax_worker_processes = 12\noutbox.workers = 0");
my ($documented) = grep { /caught_up/ } map { $_->{text} } blocks('docs/read-models.md');
my $rebuild = q{BEGIN; SELECT outbox.rewind_subscription('OUTBOX', 'totals'); TRUNCATE effects; COMMIT};

sub query_from_now
{
	my $now = sql('SELECT now()');

	return $documented =~ s/'\d{4}-[^']+'/'$now'/r;
}

# The full margin is for stalls. It would let these small backlogs be handled whatever the query says of them.
sub query_without_stalls { return query_from_now() =~ s/interval '\d+ s'/interval '2 s'/r }

# Polls the query while these subjects get new messages, and then looks for all that the streams had before.
sub catches_up
{
	my ($name, @traffic) = @_;
	my @last = map { $nats->info("OUTBOX_$_")->{last_seq} } 0, 1;
	my $query = query_without_stalls();

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	ok(wait_until(60, sub { publish(@traffic) if @traffic; sql($query) eq 't' }), "$name: the query becomes true");
	return is(sql("SELECT count(*) FROM effects WHERE sequence <= CASE subject WHEN 's.0' THEN $last[0]
		ELSE $last[1] END"), $last[0] + $last[1], "$name: and all earlier messages are handled by then");
}

prepare_handler($node);
use_server($nats);
isnt(sql(query_from_now()), 't', 'a subscription that does not exist has not caught up');

# Each transaction is slow, as with a distant standby, so that the workers are never idle under traffic.
sql(q{
	CREATE FUNCTION handle_slowly(m outbox.message) RETURNS void LANGUAGE sql AS $$
		SELECT pg_sleep(0.2) WHERE NOT EXISTS (SELECT FROM effects WHERE xmin = pg_current_xact_id()::xid);
		SELECT handle(m);
	$$});
$nats->tool('create', "OUTBOX_$_", "s.$_") foreach 0, 1;
publish(('s.1') x 400);
sql(q{SELECT outbox.subscribe_partitions('OUTBOX', 'totals', 'public.handle_slowly', 2, batch_size => 20)});
catches_up('a new subscription with one empty partition');

sql($rebuild);
catches_up('a rewind under traffic', 's.0', 's.1');

publish(('s.0') x 400);
catches_up('a burst like that of a backfill, under traffic', 's.0', 's.1');

my $query = query_without_stalls();
sql(q{SELECT outbox.pause_subscription('OUTBOX_1', 'totals')});
ok(wait_for_query($node, 'postgres', $query =~ s/WHERE/WHERE stream = 'OUTBOX_0' AND/r), 'one partition catches up');
is(sql($query), 'f', 'which is not enough while the other one is paused');

# A queue's worker is soon done, so only the stored messages can keep the query false.
$nats->tool('create', 'Q', 'q.*');
publish('q.a', 'q.b');
sql(q{SELECT outbox.subscribe_queue('Q', 'queue', max_attempts => 1)});
wait_for_query($node, 'postgres', q{SELECT position = 2 FROM outbox.subscriptions WHERE stream = 'Q'});
my $of_queue = query_without_stalls() =~ s/OUTBOX/Q/r =~ s/totals/queue/r;
wait_for_query($node, 'postgres', $of_queue =~ s/now\(\) - lag/now() - interval '1 s'/r);
is(sql($of_queue), 'f', 'a queue has not caught up while it stores earlier messages');
my ($handled, $failed) = split(/\n/, sql(q{SELECT event_id FROM outbox.receive('queue', 2, '1 hour')}));
sql("SELECT outbox.take('queue', '$handled')");
is(sql($of_queue), 'f', 'nor while a handler has one of them');
sql("SELECT outbox.give_back('queue', '$failed', 1, 'no')");
ok(wait_for_query($node, 'postgres', $of_queue), 'but once they are handled or parked');

# A worker that has stalled goes on showing its last lag for a while.
sub stays_false
{
	my ($name) = @_;
	my $was_true = 0;

	publish('t');
	my $stalled = query_from_now() =~ s/OUTBOX/T/r;
	my $is_noticed = q{SELECT lag IS DISTINCT FROM '0' FROM outbox.subscriptions WHERE stream = 'T'};

	wait_until(60, sub { $was_true ||= sql($stalled) eq 't'; sql($is_noticed) eq 't' }) or die 'the lag stays zero';
	return ok(!$was_true, "the query stays false $name");
}

my $proxy = OutboxProxy->start(target => $nats->port);
my $is_idle = q{SELECT lag = '0' AND parked = 1 FROM outbox.subscriptions WHERE stream = 'T'};
$nats->tool('create', 'T', 't');
publish('t');
sql("ALTER SYSTEM SET outbox.nats_url = '" . $proxy->url . "'");
$node->restart;
sql(q{ALTER TABLE effects ADD CONSTRAINT refuses_one CHECK ((subject, sequence) <> ('t', 1));
	BEGIN;
	SELECT outbox.subscribe('T', 'totals', 'public.handle', max_attempts => 1);
	SELECT outbox.alter_subscription('T', 'totals', poison_policy => 'skip');
	COMMIT});
wait_for_query($node, 'postgres', $is_idle) or die 'the message is not parked';
$proxy->mode('stall');
stays_false('while the connection hangs');
$proxy->mode('forward');
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM effects WHERE subject = 't'}) or die 'it does not go on';
wait_for_query($node, 'postgres', $is_idle) or die 'the worker is not idle';

my $locker = $node->background_psql('postgres');
$locker->query_safe('BEGIN; LOCK effects IN SHARE MODE');
sql(q{SELECT outbox.retry_parked('T', 'totals')});
wait_for_query($node, 'postgres', q{SELECT count(*) > 0 FROM pg_locks WHERE NOT granted}) or die 'no retry waits';
stays_false('while the retry of a parked message waits for a lock');
$locker->quit;

check_no_crash($node);
done_testing();
