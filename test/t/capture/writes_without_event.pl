# A volatile projection runs under its aggregate's lock. If it makes no event, the write meets no limit of
# enqueueing. It keeps the lock only if it has queried a table, with and without the preloaded library.

use strict;
use warnings;

use OutboxPsql;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start, extra => 'outbox.max_open_aggregates = 1000');
use_node($node);
my $user = sql('SELECT user');

# The projection waits while another session has the advisory lock of the line's id.
sql(<<'SQL');
CREATE TABLE lines (id int PRIMARY KEY, basket int, n int DEFAULT 0, note text);
INSERT INTO lines SELECT i, i / 2 FROM generate_series(0, 59999) i;
CREATE SEQUENCE numbers;
CREATE FUNCTION project(text, old lines, new lines) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_lock_shared(new.id), pg_advisory_unlock_shared(new.id) WHERE new.note = 'slow';
    PERFORM outbox.enqueue('basket', new.basket::text, 'own', '{}') WHERE new.note = 'enqueues';
    PERFORM nextval('public.numbers') WHERE new.note = 'a';
    IF new.note = 'reads' THEN
        PERFORM FROM public.lines WHERE id = 0;
    END IF;
    RETURN CASE WHEN new.n <> old.n THEN to_jsonb(new.n) END;
END $$;
SELECT outbox.capture('lines', 'basket', '{basket}', projection => 'project');
SQL

sub session { return OutboxPsql::session($node, user => $user, database => 'postgres', client_min_messages => 'error') }

sub error_in
{
	my ($session, $query) = @_;

	$session->start($query);
	return ($session->finish)[1];
}

sub wait_for_waiters
{
	my ($count) = @_;

	return wait_for_query($node, 'postgres', "SELECT count(*) = $count FROM pg_locks WHERE NOT granted");
}

sub is_locked
{
	my ($basket) = @_;

	return error_of("SET lock_timeout = '50ms'; SELECT outbox.enqueue('basket', '$basket', 'other', '{}')")
	  =~ /lock timeout/;
}

sub check_locks
{
	my ($server) = @_;
	my ($writer, $other, $brake) = map { session() } 1 .. 3;

	is(error_in($writer, 'UPDATE lines SET note = random()'), '', "$server: a bulk update without events succeeds");

	# Beside a temporary table, the first call also makes the extension itself query the catalog.
	error_in($writer, 'CREATE TEMP TABLE scratch ()');
	error_in($writer, q{BEGIN; UPDATE lines SET note = 'a' WHERE id = 0; UPDATE lines SET basket = 7 WHERE id = 2});
	ok(!is_locked(0) && !is_locked(1) && !is_locked(7), '... a write without an event keeps no lock');
	error_in($writer, q{UPDATE lines SET n = n + 1 WHERE id = 0; UPDATE lines SET note = 'b' WHERE id = 1});
	ok(is_locked(0), '... a write with an event keeps it, also after a later one without');
	error_in($writer, q{UPDATE lines SET note = 'enqueues' WHERE id = 4});
	ok(is_locked(2), '... and so does a projection that enqueues by itself');
	error_in($writer, 'ROLLBACK');

	error_in($brake, 'SELECT pg_advisory_lock(0)');
	$writer->start(q{BEGIN; UPDATE lines SET note = 'slow' WHERE id = 0});
	wait_for_waiters(1) or die 'the projection does not wait';
	$other->start(q{BEGIN; UPDATE lines SET n = n + 1 WHERE id = 1});
	ok(wait_for_waiters(2), '... another writer of the aggregate waits while the projection runs');
	error_in($brake, 'SELECT pg_advisory_unlock(0)');
	$writer->finish;
	ok(wait_until(30, sub { $other->has_answer }), '... and goes on when it has returned no event');
	error_in($writer, 'COMMIT');
	$other->finish;

	$writer->start(q{UPDATE lines SET note = 'c' WHERE id = 0});
	ok(wait_for_waiters(1), '... a projection waits for the aggregate\'s writer');
	error_in($other, 'COMMIT');
	is(($writer->finish)[1], '', '... and then runs');
	return;
}

sql(<<'SQL');
CREATE TABLE orders (id int PRIMARY KEY, unshipped int);
CREATE TABLE parts (id int PRIMARY KEY, order_id int, shipped boolean);
INSERT INTO orders VALUES (1);
INSERT INTO parts VALUES (1, 1), (2, 1), (3, 1);
CREATE FUNCTION looks(text, old parts, new parts) RETURNS jsonb LANGUAGE sql
AS $$ SELECT 'true'::jsonb FROM public.parts WHERE order_id = new.order_id HAVING bool_and(shipped) $$;
CREATE FUNCTION counts_down(text, old parts, new parts) RETURNS jsonb LANGUAGE sql AS $$
    UPDATE public.orders SET unshipped = unshipped - 1 WHERE id = new.order_id
    RETURNING CASE unshipped WHEN 0 THEN 'true'::jsonb END $$;
SQL

# One writer ships the first and the last part of an order, and another one ships the second in between.
sub check_completion
{
	my ($projection) = @_;
	my ($writer, $other) = map { session() } 1, 2;
	my $ship = 'UPDATE parts SET shipped = true WHERE id =';
	my $events = q{SELECT count(*) FROM outbox.events WHERE aggregate_type = 'order'};
	my $before = sql($events);

	sql(qq{SELECT outbox.uncapture('parts'); UPDATE parts SET shipped = false; UPDATE orders SET unshipped = 3;
		SELECT outbox.capture('parts', 'order', '{order_id}', projection => '$projection')});
	my $errors = error_in($writer, "BEGIN; $ship 1");
	$other->start("BEGIN; $ship 2");
	wait_until(30, sub { $other->has_answer || sql('SELECT count(*) FROM pg_locks WHERE NOT granted') })
	  or die 'the second writer neither waits nor ends';
	$errors .= error_in($writer, "$ship 3; COMMIT");
	$errors .= ($other->finish)[1];
	$errors .= error_in($other, 'COMMIT');
	is($errors, '', "... two writers of an order take turns in the projection $projection()");
	is(sql($events) - $before, 1, '... and complete it once');
	return;
}

sub check_bulk_update
{
	my $writer = OutboxPsql::session($node, user => $user, database => 'postgres');

	error_in($writer, q{LOAD 'outbox'});
	foreach my $round (1, 2)
	{
		like(error_in($writer, q{UPDATE lines SET note = 'reads' WHERE id = 100 OR id > 50000}),
			qr/cannot keep more aggregates locked.*smaller transactions/s,
			'... a bulk update fails if its projection reads tables, and cannot keep its locks');
		ok(!is_locked(50), '... and keeps no lock');
		is(error_in($writer, q{BEGIN; UPDATE lines SET note = 'reads' WHERE id = 100 OR id > 59990}), '',
			'... a smaller one passes');
		ok(is_locked(50), '... with its locks');
		error_in($writer, 'ROLLBACK');
	}
	return;
}

check_locks('preloaded');
check_completion($_) foreach qw(looks counts_down);
check_bulk_update();

like(error_of('UPDATE lines SET n = n + 1'), qr/too many aggregates/, 'writes with events still meet the limit');
is(error_of(q{BEGIN; UPDATE lines SET n = n + 1 WHERE id < 2000; UPDATE lines SET note = 'd' WHERE id > 59000; COMMIT}),
	'', 'a transaction that has reached the limit can write without events');

my $limited = 'SET outbox.max_pending = 1; UPDATE lines SET';
wait_drained($node, 'postgres') or die 'the events are not published';
sql('SELECT outbox.pause()');
ok(wait_until(30, sub { error_of("$limited n = n + 1 WHERE id = 0") =~ /too many outbox events/ }),
	'a backlog refuses an event');
is(error_of("$limited note = 'e' WHERE id = 0"), '', '... but no write without one');

my $finding = q{SELECT remedy FROM outbox.lint() WHERE object = 'public.lines' AND problem ~ 'VOLATILE'};
my ($remedy) = sql($finding) =~ /(ALTER FUNCTION.*)/ or die "lint() does not list the projection";
is(sql("BEGIN; $remedy $finding; ROLLBACK"), '', 'lint() lists a volatile projection until its remedy is followed');

$node->append_conf('postgresql.conf', "shared_preload_libraries = ''");
$node->restart;
check_locks('not preloaded');
check_completion($_) foreach qw(looks counts_down);
check_bulk_update();

check_no_crash($node);
done_testing();
