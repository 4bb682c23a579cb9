# An interest stream drops what is acknowledged. So nothing is acknowledged before the synchronous standby has it,
# whatever ends a worker's wait for that standby.
use strict;
use warnings;

use OutboxQueue;
use OutboxSql qw(use_node);
use OutboxStreams qw(ask make_stream);
use OutboxSubscribe qw(prepare_publishing publish_messages);
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $primary = queue_server(nats => $nats, allows_streaming => 1,
	extra => "client_min_messages = error\noutbox.retry_max_delay = 300ms\nshared_buffers = 32MB");
my $standby = OutboxCluster->new('standby');
my @streams = with_kit() ? qw(QUEUED) : qw(QUEUED HANDLED);
my $sent = 0;

# The sidecar's bridge waits for the standby too, but holds no lock on a queue.
my $WORKERS = q{FROM pg_stat_activity a WHERE wait_event = 'SyncRep' AND (backend_type = 'outbox consumer'
	OR pid IN (SELECT pid FROM pg_locks WHERE relation = to_regclass('outbox.source_filler')))};

sub send_event
{
	$sent++;
	return publish_messages(
		map { [ "$_.order", "ce-id: $sent\r\nce-type: $sent\r\nce-aggregatetype: order\r\nce-subject: a\r\n", '{}' ] }
		  @streams);
}

sub all_keep
{
	my ($count) = @_;

	return !grep { ask($nats, "STREAM.INFO.$_")->{state}{messages} != $count } @streams;
}

sub workers_wait { return sql("SELECT count(*) $WORKERS") == @streams }

sub keeps_the_message
{
	my ($name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(never_within(2, sub { !all_keep(1) }), "NATS keeps a message that the standby lacks: $name");
}

sub send_without_standby
{
	$standby->stop;
	send_event();
	return wait_until(60, sub { workers_wait() || !all_keep(1) });
}

sub bring_standby_back
{
	$standby->start;
	return ok(wait_until(60, sub { all_keep(0) }), 'it is acknowledged once the standby has it');
}

prepare_publishing($primary, $nats);
prepare_queue($primary);
make_stream($nats, $_, subjects => ["$_.>"], retention => 'interest') foreach @streams;
app(q{SELECT outbox.subscribe_queue('QUEUED', 'billing')});
sql(<<'SQL') if !with_kit();
CREATE TABLE handled (n serial, name text);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql
	AS $$ INSERT INTO public.handled (name) VALUES (m.event_type) $$;
SELECT outbox.subscribe('HANDLED', 'handler', 'public.handle');
SQL
wait_for_query($primary, 'postgres', q{SELECT bool_and(state = 'active') FROM outbox.subscriptions});
$primary->backup('backup');
$standby->init_from_backup($primary, 'backup', has_streaming => 1);
$standby->start;
sql(q{ALTER SYSTEM SET synchronous_standby_names = 'standby'});
$primary->reload;
wait_for_query($primary, 'postgres', q{SELECT sync_state = 'sync' FROM pg_stat_replication});
# Commits wait only when the checkpointer has read the setting.
sql('CHECKPOINT');

send_without_standby();
keeps_the_message('while the commit waits');
is(sql('SELECT count(*) FROM outbox.queued_message'), 1, 'handlers need not wait for it') if !with_kit();
sql("SELECT pg_cancel_backend(pid) $WORKERS");
keeps_the_message('after a cancel');
sql("SELECT pg_cancel_backend(pid) $WORKERS");
keeps_the_message('after another cancel');
# The kit says so only when its sidecar has been silent for a while.
is(sql('SELECT reason FROM outbox.health() LIMIT 1'), 'standby_absent', 'health() says why') if !with_kit();
bring_standby_back();

send_without_standby();
sql("SELECT pg_terminate_backend(pid) $WORKERS");
keeps_the_message('after the end of its session');
bring_standby_back();

send_without_standby();
foreach my $mode (qw(fast immediate))
{
	$primary->stop($mode);
	keeps_the_message("after a stop in mode $mode");
	$primary->start;
	wait_until(60, sub { sql(q{SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'}) || !all_keep(1) });
	keeps_the_message('and after the next start');
}

# The standby takes the primary's port, where the sidecar finds it.
$primary->stop('immediate');
$standby->{_port} = $primary->port;
$standby->append_conf('postgresql.conf', 'port = ' . $primary->port);
$standby->append_conf('postgresql.auto.conf', q{primary_conninfo = ''});
$standby->start;
$standby->promote;
use_node($standby);
prepare_publishing($standby, $nats);
send_event();
ok(wait_until(60, sub { all_keep(0) }), 'the promoted standby goes on');
is(drain(), 'a/1 a/2 a/3 a/4', 'its queue has each message once');
is(sql(q{SELECT string_agg(name, ' ' ORDER BY n) FROM handled}), '1 2 3 4', 'and so has its handler') if !with_kit();
is(sql('SELECT sum(missed), sum(doubts) FROM outbox.subscriptions'), '0|0', 'none is missed or in doubt');

# Returns the process id of the WAL writer, which now stands still. Only a sleeping one holds no lock.
sub stop_wal_writer
{
	my $writer = sql(q{SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'});

	kill('STOP', $writer);
	return $writer if sql("SELECT lower(wait_event) = 'walwritermain' FROM pg_stat_activity WHERE pid = $writer") eq 't';
	kill('CONT', $writer);
	return;
}

# The worker wakes the handlers between its commit and its flush. Here it ends there, and the next one acknowledges.
# Nothing else may flush the message: neither that worker's first commit, which a trigger holds up, nor the WAL writer,
# a checkpoint or a lack of buffers.
if (!with_kit())
{
	my $writer;

	@streams = ('QUEUED');
	sql(<<'SQL');
SELECT outbox.unsubscribe('HANDLED', 'handler');
CREATE OR REPLACE FUNCTION outbox.wake_queue(queue text) RETURNS void
	LANGUAGE sql AS 'SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)';
CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NEW; END';
CREATE TRIGGER stall BEFORE UPDATE ON outbox.subscription_position FOR EACH ROW WHEN (OLD.stream_sequence = 5)
	EXECUTE FUNCTION stall();
CHECKPOINT;
SQL
	wait_until(60, sub { $writer = stop_wal_writer() }) or die 'the WAL writer does not sleep';
	send_event();
	ok(wait_until(60, sub { all_keep(0) }), 'a message is acknowledged although its worker has ended before its flush');
	kill('KILL', $writer);
	$standby->stop('immediate', fail_ok => 1);
	$standby->start;
	is(drain(), 'a/1 a/2 a/3 a/4 a/5', 'and it outlasts a crash');
}

done_testing();
