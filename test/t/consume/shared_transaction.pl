# The messages of a batch share a transaction. A handler still sees each message
# by itself, and a failure is counted for the message that caused it.

use strict;
use warnings;

use FindBin;
use lib "$FindBin::RealBin/../../perl";
use OutboxSubscribe;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_base_delay = 10ms\nmax_worker_processes = 16\n");
prepare_publishing($node, $nats);

# The body of a message tells the handler what to do.
sql(q{
	CREATE ROLE app LOGIN;
	CREATE ROLE other ROLE app;
	ALTER ROLE app SET work_mem = '5MB';
	ALTER ROLE app SET lock_timeout = '1h';
	SELECT outbox.grant_consumer('app'), outbox.grant_producer('app');
	GRANT CREATE ON SCHEMA public TO app;
	SET ROLE app;
	CREATE TABLE effects (n serial, sequence bigint, word text, attempt int, sees text, is_new boolean[], event uuid, top xid8 DEFAULT pg_current_xact_id());
	CREATE TABLE parent (id bigint PRIMARY KEY);
	CREATE TABLE child (id bigint REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
	CREATE SEQUENCE runs;
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	DECLARE
		word text := convert_from(m.data, 'UTF8');
	BEGIN
		INSERT INTO effects (sequence, word, attempt, sees, is_new, event)
		VALUES (m.stream_sequence, word, m.attempt, concat_ws(' ', current_user, current_setting('work_mem'), current_setting('lock_timeout')),
			ARRAY[outbox.inbox_accept(m.stream || '/d', m.event_id), outbox.inbox_accept('own', m.event_id)],
			outbox.enqueue('effect', m.stream, 'made', '{}'));
		CASE word
			WHEN 'gate' THEN PERFORM pg_advisory_xact_lock(1);
			WHEN 'fail' THEN RAISE 'bad';
			WHEN 'once' THEN ASSERT m.attempt > 1;
			WHEN 'fickle' THEN IF nextval('runs') = 2 THEN RAISE serialization_failure; END IF;
			WHEN 'nap' THEN PERFORM pg_sleep(0.3);
			WHEN 'set' THEN SET work_mem = '6MB'; SET LOCAL lock_timeout = '2h'; SET ROLE other;
			WHEN 'orphan' THEN INSERT INTO child VALUES (m.stream_sequence);
			WHEN 'family' THEN INSERT INTO child VALUES (m.stream_sequence); INSERT INTO parent VALUES (m.stream_sequence);
			WHEN 'block' THEN BEGIN INSERT INTO parent VALUES (m.stream_sequence); EXCEPTION WHEN unique_violation THEN NULL; END;
			ELSE NULL;
		END CASE;
	END $$});

my $holder = $node->background_psql('postgres');
my $cases = 0;

# Makes a message of a word. "word:id" gives it an id, and "word=context" a trace context.
sub message_of
{
	my ($stream, $text) = @_;
	my ($word, $sign, $value) = split /([:=])/, $text, 2;
	my %header = (':' => 'ce-id', '=' => 'traceparent');

	return [ "$stream.a", $sign ? "$header{$sign}: $value\r\n" : '', $word ];
}

# Lets the messages arrive while the handler waits at sequence 1.
sub send_batch
{
	my ($options, @words) = @_;
	my $stream = 'S' . ++$cases;

	sql(q{SELECT outbox.unsubscribe(stream, durable, forget => true) FROM outbox.subscriptions; TRUNCATE effects, parent, child; SELECT outbox.inbox_forget('own')});
	$nats->tool('create', $stream, "$stream.>");
	$holder->query_safe('SELECT pg_advisory_lock(1)');
	publish_messages([ "$stream.a", '', 'gate' ]);
	# All messages have one subject, so only skip lets the neighbours of a parked one be handled.
	sql(qq{
		BEGIN;
		SET LOCAL ROLE app;
		SELECT outbox.subscribe('$stream', 'd', 'public.handle', $options);
		SELECT outbox.alter_subscription('$stream', 'd', poison_policy => 'skip');
		COMMIT});
	wait_for_query($node, 'postgres', q{SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 1 AND NOT granted)})
	  or die 'the handler is not called';
	publish_messages(map { message_of($stream, $_) } @words);
	$holder->query_safe('SELECT pg_advisory_unlock(1)');
	return;
}

sub effects { return sql(q{SELECT string_agg(sequence || '/' || attempt, ' ' ORDER BY n) FROM effects WHERE sequence > 1}) }

sub parked
{
	return sql("SELECT string_agg(concat_ws('/', stream_sequence, attempts, error_code), ' ' ORDER BY id) FROM outbox.parked_messages WHERE stream = 'S$cases'");
}

# PostgreSQL caches 64 subtransactions of a transaction.
my $most_subtransactions = 'SELECT max(n) FROM (SELECT count(DISTINCT xmin::text) FROM (%s) r GROUP BY top) t (n)';
send_batch('max_attempts => 1', ('block') x 200);
shows('position = 201 AND applied = 201 AND duplicates = 0', 'a handler that has subtransactions of its own gets every message');
cmp_ok(sql(sprintf($most_subtransactions, 'SELECT p.xmin, e.top FROM parent p JOIN effects e ON e.sequence = p.id')), '<', 64, '... and they fit the cache');
cmp_ok(sql('SELECT count(DISTINCT top) FROM effects'), '<', 100, '... while messages share transactions');

send_batch('max_attempts => 2', qw(set ok set once ok:a ok:a fail:b ok:b set ok:c nap ok:c ok));
shows('position = 14 AND applied = 10 AND duplicates = 3 AND failures = 3 AND parked = 1', 'failures, duplicates and a slow message are counted once');
is(effects(), '2/1 3/1 4/1 5/2 6/1 10/1 11/1 12/1 14/1', '... each event has one effect, in order, and no neighbour loses an attempt');
is(parked(), '8/2/P0001', '... and the right message is parked');
is(sql('SELECT DISTINCT sees FROM effects'), 'app 5MB 1h', 'a role or setting does not reach the next message');
is(sql('SELECT DISTINCT is_new FROM effects'), '{f,t}', 'the handler finds its message in the inbox, and its own entries are undone with it');
is(sql("SELECT count(*), count(f.event) FROM outbox.events e LEFT JOIN effects f ON f.event = e.event_id WHERE e.aggregate_id = 'S$cases'"),
	'10|10', 'so are the events that it has enqueued');
is(sql("SELECT count(*) FROM outbox.inbox WHERE consumer = 'S$cases/d'"), 11, 'the inbox has each event that was handled or parked');

# The second copy of an event is handled if the first one has failed and does not hold it back.
send_batch('max_attempts => 100, ordered => false', qw(ok fail:a ok:a ok));
shows('position = 5 AND applied = 4 AND duplicates = 1 AND failures = 1', 'without order, later messages pass a failure');
is(effects(), '2/1 4/1 5/1', '... and each event has one effect');

send_batch('max_attempts => 1', qw(fickle fail ok));
shows('position = 4 AND applied = 3 AND parked = 1', 'a message may fail when it is handled again');
is(sql("SELECT age(p.xmin) <= age(e.top::xid) FROM effects e, outbox.parked_message p JOIN outbox.subscription s ON s.id = p.subscription WHERE e.word = 'fickle'"),
	't', '... and its successor is not parked before it is done');

send_batch('max_attempts => 1', qw(family orphan family));
shows('position = 4', 'a deferred constraint fails');
is(parked() . ', ' . effects(), '3/1/23503, 2/1 4/1', '... which is counted for its message, and the constraint stays deferred for the others');

# A handler continues a trace by passing the message's context on. Another publisher may send an invalid one.
sql(q{
	CREATE OR REPLACE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
	BEGIN
		PERFORM pg_advisory_xact_lock(1);
		IF m.data = 'continue' THEN
			PERFORM set_config('outbox.traceparent', m.headers ->> 'traceparent', true);
		END IF;
		INSERT INTO effects (sequence, event) VALUES (m.stream_sequence, outbox.enqueue('effect', '1', 'made', '{}'));
	END $$});
my @traces = map { sprintf('00-%032x-b7ad6b7169203331-01', $_) } 1 .. 3;
send_batch('max_attempts => 1', "continue=$traces[0]", 'continue', "continue=$traces[1]", "ignore=$traces[2]",
	'continue=invalid');
shows('position = 6', 'messages with trace contexts are handled');
is(sql(q{
	SELECT string_agg(coalesce(e.headers ->> 'traceparent', 'none'), ' ' ORDER BY f.n)
	FROM effects f JOIN outbox.events e ON e.event_id = f.event WHERE f.sequence > 1}),
	"$traces[0] none $traces[1] none", '... and an event has the context that its handler has passed on, and no other');
is(parked(), '6/1/22023', '... but passing on an invalid context is an error');

$holder->quit;
check_no_crash($node);
done_testing();
