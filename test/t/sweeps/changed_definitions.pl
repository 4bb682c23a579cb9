# A function that changes a definition makes the application wait, and neither of them fails. It locks no table that its
# caller may not lock. The functions come from the catalog: all that users may call and that take a lock against writers.
# CROWD_SEED chooses other orders of the application's statements.

use strict;
use warnings;

use List::Util qw(shuffle uniq);
use OutboxCalls;
use OutboxCrowd;
use OutboxDocs;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

srand($ENV{CROWD_SEED} // 1);

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "outbox.allow_reset = on\nmax_connections = 60\nmax_worker_processes = 16\njit = off\nlog_statement = none");

sub sql { return $node->safe_psql('postgres', "SET client_min_messages = error; $_[0]") }

sub partitioned
{
	my ($name, $like) = @_;

	return "CREATE TABLE $name (LIKE $like INCLUDING ALL) PARTITION BY HASH (id);"
	  . join('', map { "CREATE TABLE ${name}_$_ PARTITION OF $name FOR VALUES WITH (MODULUS 2, REMAINDER $_);" } 0, 1);
}

create_subjects($node);
sql(partitioned('parted', 'orders') . partitioned('ruleless', 'orders') . partitioned('parted_messages', 'messages') . q{
	INSERT INTO orders SELECT generate_series(1, 100);
	INSERT INTO parted SELECT generate_series(1, 100);
	INSERT INTO ruleless SELECT generate_series(1, 100);
	SELECT outbox.capture('parted', 'order'), outbox.guard('parted', 'order'), outbox.adopt('parted_messages', 'debezium');
	INSERT INTO unadopted SELECT gen_random_uuid(), 'order', i, 'placed', '{}' FROM generate_series(1, 30) i});

# A call for a table is also made for these.
my %ALSO = (orders => [qw(parted ruleless)], messages => ['parted_messages']);

sub variants
{
	my ($call) = @_;
	my ($table) = $call =~ /'public\.(\w+)'/;

	$call =~ s/preset => 'debezium'/$&, backlog => 'true'/;
	return ($call, map { $call =~ s/'public\.\w+'/'public.$_'/r } @{ $ALSO{ $table // '' } // [] });
}

# The application's reads and writes of the table that a call names, and of its partitions.
sub steps_for
{
	my ($call) = @_;
	my ($table) = $call =~ /'public\.(\w+)'/;
	my @tables = ($table //= 'orders', split(/\n/, sql("SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = '$table'::regclass")));
	my @writes = $table =~ /messages|unadopted/
	  ? ("INSERT INTO $table VALUES (gen_random_uuid(), 'order', '#', 'placed', '{}')", map { "DELETE FROM $_ WHERE false" } @tables)
	  : map { "UPDATE $_ SET note = random() WHERE id = #" } @tables;

	return ([ @READS, (map { "SELECT count(*) FROM $_" } @tables), "SELECT FROM $table WHERE id::text = '#' FOR UPDATE" ],
		[ @writes, @ENQUEUES ]);
}

sub locks_out_writers
{
	my ($call) = @_;
	my (undef, $out) = $node->psql('postgres', qq{SET statement_timeout = '20s'; BEGIN; $call;
		SELECT 'locks: ' || count(*) FROM pg_locks
		WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode ~ '^(Share|ShareRowExclusive|Exclusive|AccessExclusive)Lock'});

	return $out =~ /^locks: [1-9]/m;
}

my %is_documented = map { $_ => 1 } page_text('docs/reference.md') =~ /<a id="outbox(\w+)">/g;
my @public = grep { !$_->{reads} && ($_->{is_exposed} || $is_documented{ $_->{name} }) } all_calls($node);
my @changes = grep { locks_out_writers($_) } uniq(map { variants($_->{usual}) } @public);

foreach my $name (qw(capture uncapture guard unguard adopt unadopt route reset grant_producer disarm))
{
	ok((grep { /outbox\.$name\(/ } @changes), "$name() is among them");
}

# The last is a migration, which holds one table while it waits for the next.
foreach my $call (@changes, q{SELECT outbox.capture('public.parted', 'order'), outbox.guard('public.parted', 'order')})
{
	my ($reads, $writes) = steps_for($call);
	my @few = map { [ first => [ (shuffle(@$reads, @$writes))[ 0 .. 2 ] ] ] } 1 .. ($call =~ /'public\./ ? 2 : 0);

	is(join('', map { beside_crowd($node, 'postgres', $call, $reads, $writes, @$_) } [], @few), '', $call);
}

# The call holds the table and waits for a partition. The cycle closes later, between two transactions of the application.
is( beside_crowd(
		$node, 'postgres', q{SELECT outbox.uncapture('parted')}, [],
		[q{DO $$ BEGIN IF # = 1 THEN PERFORM pg_sleep(0.2), pg_advisory_xact_lock(1); ELSE PERFORM FROM parted; END IF; END $$}],
		first => [ 'SELECT count(*) FROM parted_0', 'SELECT pg_advisory_xact_lock(1)' ]),
	'', 'a call gives way before those who wait for it look for a deadlock');

# A migration can't give its earlier locks back. So it fails, if one of the two must.
my $migration = q{SELECT outbox.capture('ruleless', 'order'), outbox.capture('orders', 'order')};
like(beside_crowd($node, 'postgres', $migration, ['SELECT count(*) FROM orders'], ['UPDATE ruleless SET note = 1 WHERE id = #'],
		first => ['SELECT count(*) FROM orders']),
	qr/\Athe command: ERROR:  deadlock detected(?!.*^after )/ms, 'a migration of two tables loses a deadlock');

# The cycle closes when the command has waited for a while, and PostgreSQL's own check of that wait is over.
my $later = q{DO $$ BEGIN PERFORM pg_sleep(1.2); EXECUTE $step$%s$step$; END $$};
foreach my $case (
	[ q{UPDATE ruleless SET note = 1 WHERE id = 1; SELECT outbox.capture('orders')}, 'DELETE FROM orders WHERE false',
		'UPDATE ruleless SET note = 2 WHERE id = 1' ],
	[ q{SELECT outbox.capture('ruleless'), outbox.uncapture('orders')}, 'SELECT FROM orders',
		'DELETE FROM ruleless WHERE false' ],
	[ 'DROP EXTENSION outbox CASCADE', 'SELECT FROM messages', $ENQUEUES[0] ],
	[ 'DROP EXTENSION outbox CASCADE', 'SELECT FROM orders', 'UPDATE orders SET note = 2 WHERE id = 1' ])
{
	my ($command, $first, $then) = @$case;

	like(beside_crowd($node, 'postgres', $command, [], [ sprintf($later, $then) ], first => [$first]),
		qr/\Athe command: ERROR:  deadlock detected(?!.*^after )/ms, "it loses a deadlock that begins late: $command");
}
is( beside_crowd(
		$node, 'postgres', q{SELECT outbox.adopt('unadopted', 'debezium', backlog => 'true')}, [],
		[ sprintf($later, 'DELETE FROM unadopted WHERE false') ], first => [ $ENQUEUES[0] ]),
	'', 'adopt() lets a writer go first that holds an aggregate of the backlog, and wants the table late');

$node->safe_psql('postgres', q{
	CREATE TABLE marked (LIKE messages INCLUDING ALL);
	INSERT INTO marked VALUES (gen_random_uuid(), 'order', '99', 'placed', '{}');
	CREATE FUNCTION count_mark() RETURNS trigger LANGUAGE plpgsql
	AS 'BEGIN UPDATE public.ruleless SET note = 3 WHERE id = 1; RETURN NULL; END';
	CREATE TRIGGER count_mark AFTER DELETE ON marked FOR EACH ROW EXECUTE FUNCTION count_mark()});
is( beside_crowd(
		$node, 'postgres', q{SELECT outbox.adopt('marked', 'debezium', backlog => 'true', mark => 'delete')}, [],
		[ sprintf($later, 'DELETE FROM marked WHERE false') ], first => ['UPDATE ruleless SET note = 1 WHERE id = 1']),
	'', '... or a row that the marking of the backlog needs');

# ---------------------------------------------------------------- long transactions

# A call keeps its locks and its place in the queue while there is no deadlock, or it might never get its turn.
my ($holder, $caller) = map { $node->background_psql('postgres') } 1 .. 2;
foreach my $case (
	[ q{SELECT outbox.capture('ruleless')}, 'DELETE FROM ruleless_1 WHERE false' ],
	[ q{SELECT outbox.capture('ruleless'), outbox.capture('orders')}, 'DELETE FROM orders WHERE false' ],
	[ q{SELECT outbox.reset()}, q{SELECT outbox.inbox_accept('billing', gen_random_uuid())} ],
	[ q{SELECT outbox.adopt('unadopted', 'debezium', backlog => 'true')}, q{SELECT outbox.enqueue('order', '30', 'placed', '{}')} ])
{
	my ($command, $held) = @$case;
	my $pid = $caller->query_safe('SET client_min_messages = error; SET log_lock_waits = on; SELECT pg_backend_pid()');
	my $log_offset = -s $node->logfile;

	$holder->query_safe("BEGIN; $held");
	$caller->query_until(qr/sent/, "BEGIN;\n\\echo sent\n$command;\n");
	ok(wait_for_query($node, 'postgres', "SELECT bool_or(waitstart < now() - interval '1.2 s')
			AND bool_or(granted AND locktype = 'relation' AND mode ~ '^(ShareRow|Access|)ExclusiveLock') FROM pg_locks WHERE pid = $pid"),
		"it waits for a long transaction in one go: $command");
	$holder->query_safe('ROLLBACK');
	$caller->query_safe('ROLLBACK');
	cmp_ok(scalar(() = slurp_file($node->logfile, $log_offset) =~ /process $pid still waiting/g), '<=', 1, '... and does not flood the log');
}
$holder->query_safe(q{BEGIN; SELECT outbox.enqueue('order', '30', 'placed', '{}')});
is((sqlstates($node, 'postgres', q{SET LOCAL lock_timeout = '300ms'; SET LOCAL statement_timeout = '20s';
	SELECT outbox.adopt('unadopted', 'debezium', backlog => 'true')}))[0][0], '55P03', 'adopt() waits for an aggregate until its lock_timeout');

# The relays have left, so an event that committed now would be dropped without being published.
$holder->query_safe('ROLLBACK');
foreach my $read (qw(orders outbox.events outbox.inbox))
{
	my $enqueue = q{SET lock_timeout = '1500ms'; SELECT outbox.enqueue('order', '31', 'placed', '{}')};

	$holder->query_safe("BEGIN; SELECT count(*) FROM $read");
	$caller->query_until(qr/sent/, "BEGIN;\n\\echo sent\nDROP EXTENSION outbox CASCADE;\n");
	ok(wait_for_query($node, 'postgres', "SELECT bool_or(NOT granted) FROM pg_locks WHERE relation = '$read'::regclass"),
		"a drop waits for a reader of $read");
	like(($node->psql('postgres', $enqueue))[2], qr/lock timeout/, '... and lets no event in meanwhile');
	$_->query_safe('ROLLBACK') foreach $holder, $caller;
}
$_->quit foreach $holder, $caller;

# ---------------------------------------------------------------- tables of others

# A writer of the table is open, so whoever asks for a lock against writers runs into the timeout.
sql(q{CREATE ROLE intruder; SELECT outbox.grant_producer('intruder'), outbox.grant_consumer('intruder');
	GRANT CREATE ON SCHEMA public TO intruder;
	SET ROLE intruder; CREATE VIEW mine AS TABLE ruleless; RESET ROLE;
	BEGIN; LOCK ruleless IN ROW EXCLUSIVE MODE; PREPARE TRANSACTION 'writer'});
my $settings = sql(q{SELECT quote_literal(definition) FROM outbox.rules WHERE kind = 'guard' LIMIT 1});
my @tries = map { (s/'public\.\w+'/'public.ruleless'/r, s/'public\.\w+'/'public.mine'/r) }
  map { s/\(SELECT definition FROM [^)]*\)/$settings/r }
  grep { /^SELECT.*'public\.\w+'\)::regclass/ } uniq(map { ($_->{usual}, @{ $_->{others} }) } all_calls($node));
my @results = sqlstates($node, 'postgres', map { "SET LOCAL ROLE intruder; SET LOCAL lock_timeout = '300ms'; $_" } @tries);

cmp_ok(scalar(@tries), '>', 100, 'a producer calls each function for the table of another role, and for its own view of it');
is_deeply([ map { $tries[$_] } grep { $results[$_][0] eq '55P03' } 0 .. $#tries ], [], 'none asks for a lock on that table');
is((sqlstates($node, 'postgres', "SET LOCAL ROLE intruder; SELECT outbox.rule_save('guard', 'mine', 'main', $settings)"))[0][0],
	'42809', 'a rule for a view is refused');
is((sqlstates($node, 'postgres', q{SET LOCAL lock_timeout = '300ms'; SELECT outbox.capture('ruleless')}))[0][0],
	'55P03', 'the owner waits until its lock_timeout');

check_no_crash($node);
done_testing();
