# outbox.backfill() beside other sessions: it gives way to writers, DDL and a backlog, and continues where it stopped.

use strict;
use warnings;

use IPC::Run;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.allow_reset = on\nlog_statement = none");

sub admin { return $node->safe_psql('postgres', "SET client_min_messages = error; $_[0]", timeout => slack(60)) }
sub app { return admin("SET ROLE app; $_[0]") }

sub create_table
{
	my ($table, $rows, $aggregate) = @_;

	return app(qq{CREATE TABLE $table (id int PRIMARY KEY, parent int, n int);
		INSERT INTO $table SELECT i, (i + 1) / 2, 0 FROM generate_series(1, $rows) i;
		SELECT outbox.capture('$table', aggregate_id => '{@{[ $aggregate // 'id' ]}}')});
}

sub start_backfill
{
	my ($table, $arguments) = @_;
	my $call = { messages => '' };

	$call->{handle} = IPC::Run::start(
		[ 'psql', '-Xq', '-d', $node->connstr('postgres') . ' application_name=backfill', '-c', 'SET ROLE app',
			'-c', "CALL outbox.backfill('$table', batch_size => 3@{[ $arguments // '' ]})" ],
		'<', \'', '>&', \$call->{messages}, IPC::Run::timeout(slack(60)));
	return $call;
}

sub finish
{
	my ($call) = @_;

	$call->{handle}->finish;
	return $call->{messages};
}

sub reaches
{
	my ($table, $condition) = @_;

	return wait_for_query($node, 'postgres', "SELECT $condition FROM outbox.backfills WHERE captured = '$table'::regclass");
}

sub waits_for_row { return reaches($_[0], q{state = 'waiting for locks' AND rows_skipped > 0}) }

# The events of a table as "id:operation:n", in their order.
sub events_of
{
	my ($table, $condition) = @_;

	return admin(qq{SELECT string_agg(concat_ws(':', payload -> 'id', split_part(event_type, '.', 2), payload -> 'n'), ' ' ORDER BY position)
		FROM outbox.events WHERE aggregate_type = '$table' AND @{[ $condition // 'true' ]}});
}

sub snapshots_of { return admin("SELECT count(*), count(DISTINCT payload) FROM outbox.events WHERE event_type = '$_[0].snapshot'") }

admin(q{CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; SELECT outbox.grant_producer('app')});
my $writer = $node->background_psql('postgres');
my $holder = $node->background_psql('postgres');

# ----------------------------------------------------------------- writers

create_table('held', 6);
$writer->query_safe('BEGIN; UPDATE held SET n = 1 WHERE id = 2; DELETE FROM held WHERE id = 3; SELECT FROM held WHERE id = 4 FOR UPDATE');
my $call = start_backfill('held');
ok(reaches('held', q{state = 'waiting for locks' AND rows_skipped = 2 AND events = 4}), 'rows that are being changed are skipped');
$writer->query_safe('UPDATE held SET n = 1 WHERE id = 1; COMMIT');
like(finish($call), qr/is done/, '... until the writer commits');
is(events_of('held'), '2:updated:1 3:deleted:0 1:snapshot:0 4:snapshot:0 5:snapshot:0 6:snapshot:0 1:updated:1 2:snapshot:1',
	'... and then a changed row follows as it is now, and a deleted row does not');

create_table('lines', 4, 'parent');
$writer->query_safe('BEGIN; UPDATE lines SET n = 1 WHERE id = 1');
$call = start_backfill('lines');
ok(reaches('lines', 'rows_skipped = 2 AND events = 2'), 'all rows of a locked aggregate are skipped');
$writer->query_safe('ROLLBACK');
finish($call);
is(snapshots_of('lines'), '4|4', '... and follow after a rollback');

create_table('hot', 3);
$writer->query_until(qr/sent/, <<'SQL');
\echo sent
DO $$ BEGIN
    WHILE NOT EXISTS (SELECT FROM outbox.backfills WHERE captured = 'hot'::regclass AND state = 'done') LOOP
        COMMIT;
        UPDATE hot SET n = n + 1 WHERE id = 2;
        PERFORM pg_sleep(0.05);
    END LOOP;
END $$;
SQL
wait_for_query($node, 'postgres', 'SELECT max(n) > 0 FROM hot') or die 'the writer does not write';
like(finish(start_backfill('hot')), qr/is done: 3 rows read, 3 events/, 'a row that is written without a pause gets its turn');
$writer->query_safe('SELECT 1');

# The condition stops the batch after it has read its rows. The projection stops it while it holds aggregates.
app(<<'SQL');
CREATE TABLE gate (is_open boolean);
INSERT INTO gate VALUES (false);
CREATE FUNCTION pass_gate() RETURNS boolean LANGUAGE plpgsql SET application_name = 'at gate' AS $$
BEGIN
    WHILE NOT (SELECT is_open FROM public.gate) LOOP PERFORM pg_sleep(0.01); END LOOP;
    RETURN true;
END $$;
SQL
my $at_gate = q{SELECT count(*) = 1 FROM pg_stat_activity WHERE application_name = 'at gate'};

create_table('stale', 3);
$call = start_backfill('stale', q{, condition => 'id < 3 OR pass_gate()'});
wait_for_query($node, 'postgres', $at_gate) or die 'the batch does not reach the gate';
app('UPDATE stale SET n = 1 WHERE id = 1; DELETE FROM stale WHERE id = 2; VACUUM stale; UPDATE gate SET is_open = true');
finish($call);
is(events_of('stale'), '1:updated:1 2:deleted:0 3:snapshot:0 1:snapshot:1', 'a row that changes after it was read is read again');

create_table('crossed', 3);
app(<<'SQL');
UPDATE gate SET is_open = false;
CREATE FUNCTION project(operation text, old crossed, new crossed) RETURNS jsonb LANGUAGE sql
RETURN CASE WHEN operation <> 'snapshot' OR new.id <> 1 THEN to_jsonb(new) WHEN pass_gate() THEN to_jsonb(new) END;
SELECT outbox.capture('crossed', projection => 'project');
SQL
$writer->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE crossed SET n = 1 WHERE id = 2');
$call = start_backfill('crossed');
wait_for_query($node, 'postgres', $at_gate) or die 'the batch does not reach the gate';
is($writer->query_safe('SELECT id FROM crossed WHERE id = 1 FOR UPDATE NOWAIT'), 1, 'a batch locks no row');
$writer->query_until(qr/sent/, "\\echo sent\nUPDATE crossed SET n = 1 WHERE id = 1;\n");
wait_for_query($node, 'postgres', q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query ^@ 'UPDATE crossed'})
  or die 'the writer does not wait';
app('UPDATE gate SET is_open = true');
$writer->query_safe('COMMIT');
finish($call);
is(events_of('crossed', q{aggregate_id = '1'}), '1:snapshot:0 1:updated:1', 'a writer that takes aggregates in the opposite order commits');

create_table('summed', 1);
app(<<'SQL');
UPDATE gate SET is_open = false;
CREATE FUNCTION total(operation text, old summed, new summed, OUT aggregate_id text, OUT payload jsonb) LANGUAGE sql
AS $$ SELECT 'all', jsonb_build_object('n', sum(n)) FROM public.summed
      HAVING CASE operation WHEN 'snapshot' THEN public.pass_gate() ELSE true END $$;
SELECT outbox.capture('summed', projection => 'total');
SQL
$call = start_backfill('summed', q{, condition => 'id = 1'});
wait_for_query($node, 'postgres', $at_gate) or die 'the batch does not reach the gate';
app('INSERT INTO summed (id, n) VALUES (2, 5); UPDATE gate SET is_open = true');
finish($call);
is(events_of('summed'), 'created:5 snapshot:5', 'a projection is repeated after a write to its aggregate');

# --------------------------------------------------------- stops and crashes

create_table('stopped', 6);
app(q{BEGIN; UPDATE stopped SET n = 1 WHERE id = 2; PREPARE TRANSACTION 'stopped'});
$call = start_backfill('stopped');
waits_for_row('stopped') or die 'the backfill does not wait';
# PostgreSQL reports a cancel that meets a lock timeout as that timeout, after which the backfill goes on.
wait_for_query($node, 'postgres', 'SELECT count(pg_cancel_backend(pid)) = 0 FROM outbox.backfills') or die 'the backfill does not end';
like(finish($call), qr/canceling statement/, 'a backfill can be cancelled');
ok(reaches('stopped', q{state = 'interrupted' AND pid IS NULL}), '... which the view shows');

$_->quit foreach $writer, $holder;
$node->stop('immediate');
$node->start;
($writer, $holder) = map { $node->background_psql('postgres') } 1 .. 2;
$call = start_backfill('stopped');
ok(waits_for_row('stopped'), 'after a crash, it still waits for the prepared transaction');
admin(q{COMMIT PREPARED 'stopped'});
like(finish($call), qr/continues after 6 rows.*is done/s, 'the same call continues');
is(snapshots_of('stopped'), '6|6', '... with the skipped row, and repeats no other');
is(events_of('stopped', q{aggregate_id = '2'}), '2:updated:1 2:snapshot:1', '... in order');

# ----------------------------------------------------------------- backlog

create_table('limited', 300);
wait_drained($node, 'postgres') or die 'events are pending';
admin(q{SELECT outbox.pause(); CREATE ROLE capped LOGIN; SELECT outbox.grant_producer('capped'); ALTER ROLE capped SET outbox.max_pending = 100});
my @calls = start_backfill('limited');
ok(reaches('limited', q{state = 'waiting for backlog' AND percent < 100 AND time_left IS NOT NULL}), 'it waits while the relay is paused');
push @calls, start_backfill('limited');
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 2 FROM pg_stat_activity a WHERE application_name = 'backfill' AND wait_event = 'PgSleep'
		AND NOT EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.locktype <> 'virtualxid')}),
	'... without a lock');
my $xid = admin('SELECT pg_current_xact_id()::xid');
ok(wait_for_query($node, 'postgres', qq{SELECT bool_and(age(backend_xmin) < age(xid '$xid')) FROM pg_stat_activity WHERE application_name = 'backfill'}),
	'... or an old snapshot');
is($node->psql('postgres', q{SELECT outbox.enqueue('live', '1', 'e', '{}')}, extra_params => [ '-U', 'capped' ]), 0,
	'... and below outbox.max_pending');
admin('SELECT outbox.resume()');
like(finish($_), qr/is done/, 'two calls at once end') foreach @calls;
is(snapshots_of('limited'), '300|300', '... and have shared the rows');
admin('ALTER ROLE capped RESET outbox.max_pending');

# Only a lower bound on the time is safe on a busy machine.
create_table('paced', 11);
finish(start_backfill('paced', ', rate => 20'));
is(admin(q{SELECT max(created_at) - min(created_at) > '250 ms' OR min(created_at) - (SELECT started_at FROM outbox.backfills WHERE captured = 'paced'::regclass) > '250 ms'
		FROM outbox.events WHERE aggregate_type = 'paced'}), 't', 'the rate is kept');

# --------------------------------------------------------------------- DDL

# The aggregate is held without a lock on the table.
my $number = 0;
my $until_awaited = q{DO 'BEGIN WHILE NOT EXISTS (SELECT FROM pg_locks WHERE relation > 0 AND NOT granted) LOOP }
  . q{PERFORM pg_sleep(0.005); END LOOP; END'};
foreach my $case (
	[ 'ALTER TABLE %s RENAME id TO number', qr/is done/ ],
	[ 'ALTER TABLE %s ALTER id TYPE text', qr/ERROR: .*cannot continue/ ],
	[ 'ALTER TABLE %s RENAME TO swapped', qr/ERROR: .*renamed/ ],
	[ "ALTER TABLE %s RENAME TO awaited; $until_awaited", qr/ERROR: .*renamed/ ],
	[ q{SELECT outbox.capture('%s', columns => '{id}')}, qr/ERROR: .*cannot continue/ ],
	[ q{SELECT outbox.uncapture('%s')}, qr/ERROR: .*cannot continue/ ],
	[ q{SELECT outbox.uncapture('%1$s'); DROP TABLE %1$s}, qr/ERROR: .*does not exist/ ])
{
	my ($statement, $outcome) = @$case;
	my $table = 'altered_' . ++$number;

	create_table($table, 3);
	$holder->query_safe("BEGIN; SELECT outbox.enqueue('$table', '2', 'e', '{}')");
	$call = start_backfill($table);
	waits_for_row($table) or die 'the backfill does not wait';
	$holder->query_safe(sprintf($statement, $table) . '; COMMIT');
	like(finish($call), $outcome, "during a backfill: $statement");
}
like(finish(start_backfill('altered_2')), qr/\A[^\n]*is done: 3 rows read, 3 events/, 'after a change of the key, it starts over');

create_table('locked', 3);
$holder->query_safe('BEGIN; LOCK locked');
$call = start_backfill('locked');
ok(reaches('locked', q{state = 'waiting for locks'}), 'it gives way to a lock on the table');
is(admin(q{SELECT percent FROM outbox.backfills WHERE captured = 'locked'::regclass}), 0, '... and shows no progress');
app('SELECT outbox.reset()');
$holder->query_safe('COMMIT');
like(finish($call), qr/ERROR: .*cannot continue/, 'outbox.reset() ends it');

$_->quit foreach $writer, $holder;
check_no_crash($node);
done_testing();
