# Messages that subscriptions have taken from the stream: no handler begins with one after outbox.erase() has
# reported that nothing remains, and the result names the step for those that another database has parked.

use strict;
use warnings;

use OutboxDocs;
use OutboxLife qw(freeze_asleep);
use OutboxSql;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retry_max_delay = 200ms\nmax_worker_processes = 16");
use_node($node);
sql(<<'SQL');
CREATE TABLE gate (is_open boolean);
INSERT INTO gate VALUES (false);
CREATE TABLE handled (n serial, payload jsonb, attempt integer);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WHILE NOT (SELECT is_open FROM public.gate) LOOP
        PERFORM pg_sleep(0.05);
    END LOOP;
    INSERT INTO public.handled (payload, attempt) VALUES (m.payload, m.attempt);
END $$;
SQL

sub becomes { return wait_for_query($node, $_[1] // 'postgres', $_[0]) }

# That version keeps the bytes of deleted messages: see compressed_streams.pl.
my $excused = $nats->minor_version == 10 ? 'NATS files' : '';

sub remains
{
	my ($customer) = @_;

	return sql("SELECT place FROM outbox.erase('customer', '$customer')
		WHERE remaining IS DISTINCT FROM 0 AND place <> '$excused'");
}

# The customer's message is in the worker's memory: behind the running transaction, or within it.
foreach my $batch_size (1, 100)
{
	sql(qq{UPDATE gate SET is_open = false; TRUNCATE handled;
		SELECT outbox.enqueue('customer', id, 'e$batch_size', to_jsonb(id)) FROM unnest('{a, erased, b}'::text[]) id});
	wait_published($node, 'postgres') or die 'not published';
	sql("SELECT outbox.subscribe('OUTBOX', 'd$batch_size', 'public.handle', batch_size => $batch_size,
		subject => 'outbox.customer.*.e$batch_size', max_attempts => 1)");
	becomes("SELECT unacknowledged = 3 FROM outbox.stream_consumers('OUTBOX') WHERE durable = 'd$batch_size'")
	  or die 'not received';
	is(remains('erased'), '', "batches of $batch_size: nothing remains");
	sql('UPDATE gate SET is_open = true');
	becomes(q{SELECT count(*) = 2 FROM handled WHERE payload IN ('"a"', '"b"')}) or die 'not handled';
	is(sql('SELECT payload, attempt FROM handled ORDER BY 1'), qq{"a"|1\n"b"|1},
		'the handler gets only the other messages, and the erasure costs them no attempt');
	sql("SELECT outbox.unsubscribe('OUTBOX', 'd1')") if $batch_size == 1;
}

becomes(q{SELECT state = 'active' AND waiting = 0 FROM outbox.subscriptions}) or die 'not active';
my $pid = sql('SELECT pid FROM outbox.subscriptions');
sql(q{SELECT outbox.erase('customer', 'a', dry_run => true)});
is(sql('SELECT pid FROM outbox.subscriptions'), $pid, 'a dry run leaves the worker alone');
freeze_asleep($node, $pid);
my $places = remains('a');
kill('CONT', $pid);
is($places, 'subscriptions', 'a worker that does not end is reported');
is(remains('a'), '', 'until it has ended');

$nats->api('STREAM.CREATE.JOBS', '{"name": "JOBS", "subjects": ["jobs"], "retention": "workqueue"}');
sql(q{SELECT outbox.subscribe('JOBS', 'jobs', 'public.handle')});
becomes(q{SELECT position = 0 FROM outbox.subscriptions WHERE stream = 'JOBS'}) or die 'not subscribed';
$pid = sql(q{SELECT pid FROM outbox.subscriptions WHERE stream = 'JOBS'});
remains('b');
is(sql(q{SELECT pid FROM outbox.subscriptions WHERE stream = 'JOBS'}), $pid, 'a work queue is left alone');

# ---------------------------------------------------------------- another service's database

sql('CREATE DATABASE billing');
sql_in('billing', q{CREATE EXTENSION outbox;
	CREATE FUNCTION fails(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN RAISE 'not today'; END $$;
	SELECT outbox.subscribe('OUTBOX', 'billing', 'public.fails', max_attempts => 1, subject => 'outbox.*.*.moved')});
sql(q{SELECT outbox.enqueue('customer', id, 'moved', '{}') FROM unnest('{42, 43}'::text[]) id});
becomes('SELECT count(*) = 2 FROM outbox.parked_messages', 'billing') or die 'not parked';
is(remains(42), '', 'the producer has erased');
my $parked = q{SELECT remaining, detail FROM outbox.erase('customer', '42') WHERE place = 'parked messages'};
like(sql_in('billing', $parked), qr/^1\|.*outbox\.discard_parked\(\)/, "the consumer's result names the step");
my ($step) = grep { /discard_parked/ } map { $_->{text} } blocks('docs/personal-data.md');
sql_in('billing', $step // '');
is(sql_in('billing', $parked), '0|', "after the manual's step, nothing remains");
is(sql_in('billing', 'SELECT aggregate_id FROM outbox.parked_messages'), 43, "and another customer's message stays");

# This database does not publish to the stream that it reads.
sql(q{SELECT outbox.route('person', 'PEOPLE')});
sql(q{SELECT outbox.enqueue('person', '1', 'moved', '{}'); SELECT outbox.flush()});
sql_in('billing', q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true);
	ALTER DATABASE billing SET outbox.retry_base_delay = '10min';
	ALTER DATABASE billing SET outbox.retry_max_delay = '10min';
	SELECT outbox.subscribe('PEOPLE', 'billing', 'public.fails', max_attempts => 2)});
becomes('SELECT failures = 1 FROM outbox.subscriptions', 'billing') or die 'the handler does not fail';
$pid = sql_in('billing', 'SELECT pid FROM outbox.subscriptions');
sql_in('billing', q{SELECT outbox.erase('person', '2')});
isnt(sql_in('billing', 'SELECT pid FROM outbox.subscriptions'), $pid, 'a subscription to a route restarts too');
becomes(q{SELECT state = 'active' AND held + parked = 1 FROM outbox.subscriptions}, 'billing') or die 'not received';
ok(never_within(1, sub { sql_in('billing', 'SELECT failures FROM outbox.subscriptions') > 1 }),
	"another aggregate's failed message keeps its delay, and so loses no attempt");

# ---------------------------------------------------------------- handlers that erase

sql(<<'SQL');
CREATE SEQUENCE runs;
CREATE TABLE results (places text);
CREATE FUNCTION erases(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM nextval('public.runs');
    WHILE (SELECT last_value FROM public.runs) < 2 LOOP
        PERFORM pg_sleep(0.05);
    END LOOP;
    INSERT INTO public.results
    SELECT string_agg(place, ' ') FROM outbox.erase('invoice', pg_backend_pid()::text)
    WHERE remaining IS NULL AND place <> 'NATS files';
END $$;
SELECT outbox.subscribe('OUTBOX', name, 'public.erases', subject => 'outbox.*.*.left')
FROM unnest('{x, y}'::text[]) name;
SELECT outbox.enqueue('customer', '7', 'left', '{}');
SQL
becomes('SELECT count(*) = 2 FROM results') or die 'the handlers do not end';
is(sql('SELECT last_value FROM runs'), 2, 'two handlers that erase do not roll each other back');
is(sql('SELECT DISTINCT places FROM results'), 'subscriptions', 'and they report the workers that have not ended');

check_no_crash($node);
done_testing();
