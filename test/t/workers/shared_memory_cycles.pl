# Whatever takes shared memory gives it back, with and without relays: after many
# cycles there is room for as much as before. And outbox.max_pending counts no
# event that is published.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';

# Each kind has several times as many cycles as there are places for it: 32 for subscriptions, 8 for
# outside relays, 4 for replays. The outside relays claim the events of all commits, five at a time.
my %cycles = ('commits' => 1000, 'rollbacks' => 1000, 'prepared transactions' => 1000, 'outside relays' => 200, 'subscriptions' => 100, 'replays' => 100);

# A database takes a thousand times as long as the other things, so there are few places for them instead.
my $places = 3;
my $database_cycles = $ENV{OUTBOX_TEST_DATABASE_CYCLES} // 2 * $places;

my $nats = OutboxNats->start;
$nats->tool('create', 'IN', 'in.>');
my $node = new_cluster('main', nats => $nats, extra => <<"CONF");
max_connections = 10
max_prepared_transactions = 2
autovacuum = off
jit = off
log_statement = none
outbox.max_databases = $places
outbox.max_open_aggregates = 1000
CONF
use_node($node, $db);

sub enqueue { my ($id) = @_; return "SELECT FROM outbox.enqueue_text('order', '$id', 'placed', 'x');" }

sql(q{
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	CREATE FUNCTION free_aggregates() RETURNS integer LANGUAGE plpgsql AS $$
	DECLARE
		n integer := 0;
	BEGIN
		LOOP
			PERFORM outbox.enqueue_text('room', n::text, 'e', 'x');
			n := n + 1;
		END LOOP;
	EXCEPTION WHEN out_of_memory THEN
		RETURN n;
	END $$;
	CREATE DATABASE original});
$node->safe_psql('original', 'CREATE EXTENSION outbox');
sql('ALTER DATABASE original IS_TEMPLATE true');

my %cycle = (
	'commits' => sub { enqueue("c$_[0]") },
	'rollbacks' => sub { 'BEGIN; ' . enqueue("r$_[0]") . ' SAVEPOINT s; ' . enqueue("s$_[0]") . ' ROLLBACK TO s; ROLLBACK;' },
	'prepared transactions' => sub { 'BEGIN; ' . enqueue("p$_[0]") . " PREPARE TRANSACTION 'p'; " . ($_[0] % 2 ? 'COMMIT' : 'ROLLBACK') . " PREPARED 'p';" },
	'outside relays' => sub { q{SELECT outbox.settle(array_agg(position)) FROM outbox.claim(5, '0') HAVING count(*) > 0; SELECT outbox.release();} },
	'subscriptions' => sub { "SELECT outbox.subscribe('IN', 'd', 'public.handle'); SELECT outbox.unsubscribe('IN', 'd', forget => true);" },
	'replays' => sub { q{SELECT outbox.replay_cancel(batch_id) FROM outbox.replay(target_stream => 'IN', target_prefix => 'in', to_position => 1);} },);

# The last place is free if a new database can take it. The launcher may need a moment to see that it is.
sub place_is_free
{
	sql('CREATE DATABASE newcomer TEMPLATE original');
	my $free = wait_until(20, sub { ($node->psql('newcomer', enqueue(1)))[0] == 0 });
	sql('DROP DATABASE newcomer');
	return $free;
}

my $aggregates = sql('SELECT free_aggregates()');
cmp_ok($aggregates, '>=', 1000, 'at first there is room for all aggregates');
foreach my $workers (1, 0)
{
	my $name = $workers ? 'with relays' : 'without relays';

	alter_system($node, "outbox.workers = $workers");
	wait_for_query($node, $db, "SELECT count(pid) = $workers FROM outbox.status() WHERE database = current_database()") or die "not $name";
	foreach my $kind (sort keys %cycle)
	{
		is(error_of(join("\n", map { $cycle{$kind}->($_) } 1 .. $cycles{$kind})), '', "$name: $cycles{$kind} cycles of $kind");
	}

	# Each database ends with the keys and the entry of a prepared transaction that no relay has collected.
	is( error_of(join("\n", map {
			"CREATE DATABASE copy TEMPLATE original;\n\\connect copy\nBEGIN; " . enqueue($_) . " PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p';\n\\connect $db\nDROP DATABASE copy;"
		} 1 .. $database_cycles)),
		'', "$name: $database_cycles databases are created, used and dropped");

	sql('CREATE DATABASE stays');
	$node->safe_psql('stays', 'CREATE EXTENSION outbox; ' . enqueue(1) . ' DROP EXTENSION outbox');
	ok(place_is_free(), "$name: DROP EXTENSION frees the database's place");
	$node->safe_psql('stays', 'BEGIN; CREATE EXTENSION outbox; ' . enqueue(1) . ' ROLLBACK');
	ok(place_is_free(), "$name: so does the rollback of CREATE EXTENSION");
	sql('DROP DATABASE stays');

	is(sql('SELECT free_aggregates()'), $aggregates, "$name: there is room for as many aggregates as before");
	is(error_of(join('', map { 'BEGIN; ' . enqueue("q$_") . " PREPARE TRANSACTION 'q$_';" } 1, 2) . q{COMMIT PREPARED 'q1'; COMMIT PREPARED 'q2'}),
		'', "$name: ... and for as many prepared transactions");
	sql(q{SELECT outbox.subscribe('IN', 'last', 'public.handle')});
	ok(wait_for_query($node, $db, q{SELECT array_agg(state) = '{active}' FROM outbox.subscription_states()}), "$name: only the new subscription has a place");
	sql(q{SELECT outbox.unsubscribe('IN', 'last')});
}

# ---------------------------------------------------------------- max_pending

SKIP:
{
	skip 'the library has no test points', 3 unless eval { create_test_points($node, $db); 1 };
	alter_system($node, 'outbox.workers = 1');
	wait_drained($node, $db) or die 'the relay does not catch up';
	my $limited = 'SET outbox.max_pending = 100; ';
	my $open = $node->background_psql($db);

	$open->query_safe('BEGIN; ' . enqueue('open'));
	sql(q{SELECT count(outbox.enqueue_text('order', i::text, 'placed', 'x')) FROM generate_series(1, 500) i});
	wait_drained($node, $db) or die 'the events are not published';
	arm($node, $db, 'drained');
	sql('SELECT pg_terminate_backend(' . relay_pid($node, $db) . ', 60000)');
	ok(wait_at_point($node, $db, 'drained'), 'a new relay has begun to read before an open transaction');
	is(error_of($limited . enqueue('passes')), '', 'the published events after that transaction are not pending');
	sql(q{SELECT count(outbox.enqueue_text('order', i::text, 'placed', 'x')) FROM generate_series(1, 100) i});
	like(error_of($limited . enqueue('fails')), qr/too many outbox events are pending/, 'new ones are');
	release($node, $db, 'drained');
	$open->quit;
}

check_no_crash($node);
done_testing();
