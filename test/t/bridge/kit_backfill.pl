# The kit's backfill gives way to the application, waits for the sidecar, and continues where it stopped.
use strict;
use warnings;

use IPC::Run;
use OutboxSidecar;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $source = new_source('source');
my $conninfo = source_conninfo($source, 'app');
my $said;

sub sql { return $source->safe_psql('shop', $_[0]) }
sub app { return source_sql($source, 'app', $_[0]) }
sub error_of { return ($source->psql('shop', $_[0], extra_params => [qw(-U app)]))[2] }

sub start_backfill
{
	$said = '';
	return IPC::Run::start([ 'psql', '-Xq', '-c', "CALL outbox.backfill('$_[0]')", $conninfo ], '2>', \$said);
}

sub reaches
{
	return wait_for_query($source, 'shop', "SELECT $_[1] FROM outbox.backfills WHERE captured = '$_[0]'::regclass");
}

sql(q{GRANT CREATE ON SCHEMA public TO app; CREATE EXTENSION dblink;
	ALTER ROLE app SET default_transaction_isolation = serializable});
app(q{CREATE TABLE small (id int PRIMARY KEY, v int); INSERT INTO small SELECT generate_series(1, 10), 0;
	CREATE TABLE big (a text, f float8, l int[], id uuid DEFAULT gen_random_uuid(), PRIMARY KEY (a, f, l));
	INSERT INTO big SELECT 'it''s ' || g % 3, g % 11 / 7.0, ARRAY[g] FROM generate_series(1, 7000) g;
	SELECT outbox.capture('small'), outbox.capture('big', 'big', '{id}')});

like(error_of(q{BEGIN; CALL outbox.backfill('small')}), qr/transaction block/, 'it needs its own transactions');
like(error_of("CALL outbox.backfill('small', $_->[0])"), $_->[1], "refused: $_->[0]")
  foreach [ 'rate => 0', qr/rate must/ ], [ 'batch_size => 0', qr/batch_size must/ ], [ q{'x'}, qr/no capture/ ],
  [ q{condition => 'true'}, qr/does not support/ ];

app(q{CREATE TABLE hidden (id int PRIMARY KEY, code text UNIQUE NOT NULL);
	SELECT outbox.capture('hidden', 'hidden', '{code}', columns => '{code}');
	ALTER TABLE hidden ALTER code DROP NOT NULL});
like(error_of(q{CALL outbox.backfill('hidden')}), qr/leaves out the key column "id"/,
	'it refuses a key that could move a row past it without an event');
like(error_of(q{ALTER TABLE hidden ALTER code SET NOT NULL; CALL outbox.backfill('hidden')}), qr/is done/,
	'but takes an aggregate id that is a key itself');

is( sql(qq{BEGIN ISOLATION LEVEL REPEATABLE READ;
		SELECT dblink_exec('$conninfo', 'CALL outbox.backfill(''small'', rate => 10)');
		UPDATE small SET v = 1 WHERE id = 1 RETURNING v; COMMIT}),
	"CALL\n1", 'a transaction that is older than a backfill can write its rows');
is(sql(q{SELECT updated_at - called_at >= '0.9 s' FROM outbox.backfill_job WHERE target = 'small'::regclass}),
	't', 'the rate is kept');

app(q{BEGIN; UPDATE small SET v = 2 WHERE id = 6; PREPARE TRANSACTION 'open'});
my $call = start_backfill('small');
ok(reaches('small', q{state = 'waiting for locks' AND events = 5}), 'it waits before a row that is being changed');
is(sql('UPDATE small SET v = 3 WHERE id IN (5, 7) RETURNING v'), "3\n3", 'and holds no other row meanwhile');
app(q{COMMIT PREPARED 'open'});
ok($call->finish, 'it ends after the commit') or diag($said);
is( sql(q{SELECT DISTINCT ON (aggregate_id::int) convert_from(payload, 'UTF8') FROM outbox.source_event
		ORDER BY aggregate_id::int, n DESC}),
	sql('SELECT row_to_json(small) FROM small ORDER BY id'), "each row's last event is up to date");

app(q{CREATE TABLE wide (id int PRIMARY KEY, v text); INSERT INTO wide VALUES (1, ''), (2, repeat('x', 1100000));
	SELECT outbox.capture('wide')});
like(error_of(q{CALL outbox.backfill('wide')}), qr/key \(2\) of table public.wide: event is too large.*1100015 bytes/s,
	'it names a row that is too large');
like(error_of(q{UPDATE wide SET v = ''; CALL outbox.backfill('wide')}), qr/is done: 2 events/, 'until it is shorter');

# Small rows share an INSERT. Here a large row, and one that jsonb cannot hold, lie between them.
app(q{CREATE TABLE mixed (id int PRIMARY KEY, v json);
	INSERT INTO mixed SELECT g, CASE g WHEN 120 THEN to_json(repeat('x', 200000)) WHEN 230 THEN '"\u0000"' ELSE '1' END
	FROM generate_series(1, 250) g;
	SELECT outbox.capture('mixed', 'mixed')});

# Runs a backfill, and removes its events. Returns the number of INSERTs, and what must be the same in each run.
sub backfill_mixed
{
	app(q{SET outbox.traceparent = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
		CALL outbox.backfill('mixed')});
	return split(/\n/, sql(q{
		SELECT count(DISTINCT concat(xid, ' ', cmin)) FROM outbox.source_event WHERE aggregate_type = 'mixed';
		SELECT to_jsonb(e) - '{n, xid, event_id, created_at, payload}'::text[], md5(payload),
			substr(event_id::text, 15, 1) AS uuid_version
		FROM outbox.source_event e WHERE aggregate_type = 'mixed' ORDER BY n;
		DELETE FROM outbox.source_event WHERE aggregate_type = 'mixed'}));
}

my ($inserts, @together) = backfill_mixed();
cmp_ok($inserts, '<', 250, 'rows share an INSERT');
sql('REVOKE EXECUTE ON FUNCTION outbox.source_backfill_send FROM app');
($inserts, my @singly) = backfill_mixed();
is($inserts, 250, 'a role with only the privileges of an earlier kit enqueues each row by itself');
is_deeply(\@together, \@singly, 'both ways give the same events in the same order');
sql(q{SELECT outbox.grant_producer('app')});

# An INSERT that outlasts the time of a batch must be its last one.
sql(q{CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.11); RETURN NULL; END';
	CREATE TRIGGER slow AFTER INSERT ON outbox.source_event EXECUTE FUNCTION slow()});
app(q{CREATE TABLE many (id int PRIMARY KEY, v text);
	INSERT INTO many SELECT g, repeat('x', CASE WHEN g > 200 THEN 60000 END) FROM generate_series(1, 206) g;
	SELECT outbox.capture('many', 'many'); CALL outbox.backfill('many')});
is( sql(q{DROP FUNCTION slow CASCADE;
		SELECT sum(events), max(events) <= 100, max(bytes) < 200000
		FROM (SELECT count(*) AS events, sum(length(payload)) AS bytes
			FROM outbox.source_event WHERE aggregate_type = 'many' GROUP BY xid) batches}),
	'206|t|t', 'a batch whose time is over ends after few rows and bytes');

# A producer can call the function of the shared INSERT, so it must keep the rules of enqueue().
app(q{BEGIN; SELECT outbox.enqueue('a', 'held', 'e', '{}'); PREPARE TRANSACTION 'open'});
like(error_of("SET lock_timeout = '10ms'; SELECT outbox.source_backfill_send('a', 'e', '{held}', '{1}')"),
	qr/lock timeout/, 'the shared INSERT waits for its aggregates');
app(q{ROLLBACK PREPARED 'open'});
like(error_of("SELECT outbox.source_backfill_send($_->[0])"), $_->[1], "it refuses $_->[0]")
  foreach [ q{'a', '', '{1}', '{1}'}, qr/event_type must not be empty/ ],
  [ q{'a', 'e', '{1, ""}', '{1, 2}'}, qr/aggregate_id must not be empty/ ],
  [ q{'a', 'e', ARRAY['1', repeat('x', 513)], '{1, 2}'}, qr/aggregate_id is too long/ ],
  [ q{'a', 'e', '{1, 2}', '{1}'}, qr/payload must not be null/ ],
  [ q{'a', 'e', '{1}', ARRAY[to_json(repeat('x', 1000000))]}, qr/event is too large/ ];

my $migration = $source->background_psql('shop');
$migration->query_safe('BEGIN; ALTER TABLE wide RENAME TO retired');
$call = start_backfill('wide');
$migration->query_safe(q{DO $$ BEGIN
	WHILE NOT EXISTS (SELECT FROM pg_locks WHERE waitstart < clock_timestamp() - interval '10 ms') LOOP
		PERFORM pg_sleep(0.005);
	END LOOP; END $$; COMMIT});
$migration->quit;
$call->finish;
like($said, qr/ERROR: .*renamed to public.retired/, 'it explains a rename that it has waited for');

$call = start_backfill('big');
ok(reaches('big', q{state = 'waiting for backlog' AND events BETWEEN 4000 AND 6000 AND percent BETWEEN 1 AND 99}),
	'without a sidecar, it stops enqueuing');
sql('SELECT pg_terminate_backend(pid) FROM outbox.backfills');
$call->finish;
ok(reaches('big', q{state = 'interrupted'}), 'an interruption is shown');
run_kit($source);

my $nats = OutboxNats->start;
my $sidecar = OutboxSidecar->start('--source', source_conninfo($source), '--nats', $nats->url,
	'--data', PostgreSQL::Test::Utils::tempdir_short() . '/sidecar');
like(error_of(q{CALL outbox.backfill('big')}), qr/continues after.*is done: 7000 events/s, 'the same call continues');
is(sql(q{SELECT count(*), count(DISTINCT aggregate_id) FROM outbox.source_event WHERE aggregate_type = 'big'}),
	'7000|7000', 'and each row has one event');
my $events = sql('SELECT count(*) FROM outbox.source_event');
ok(wait_until(120, sub { (($nats->info('OUTBOX') // {})->{messages} // 0) == $events }), 'all are published');

$nats->stop;
$call = start_backfill('big');
ok(wait_for_query($source, 'shop', 'SELECT events > 5000 AND unread = 0 FROM outbox.source_waiting(9000)'),
	'the sidecar reads on while NATS is down');
ok(reaches('big', q{state = 'waiting for backlog' AND events <= 6000}), 'but the backfill waits');
sql('SELECT pg_terminate_backend(pid) FROM outbox.backfills');
$call->finish;
$sidecar->finish('TERM');

done_testing();
