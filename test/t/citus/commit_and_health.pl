# On a Citus coordinator, events, the inbox and handlers are atomic with distributed writes.

use strict;
use warnings;

use IPC::Run;
use OutboxCitus;
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing publish);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_citus();

my $nats = OutboxNats->start;
my ($node, $worker) = new_citus(1, nats => $nats, extra => 'log_statement = all');
use_node($node);

sub reasons { return sql(q{SELECT verdict || ' ' || reason FROM outbox.health() WHERE reason ~ 'citus'}) }
sub prepares { return scalar(() = slurp_file($worker->logfile) =~ /statement: PREPARE TRANSACTION/g) }

sql(q{
	CREATE ROLE app LOGIN;
	SELECT outbox.grant_producer('app'), outbox.grant_consumer('app');
	CREATE TABLE orders (id int);
	SELECT create_distributed_table('orders', 'id');
	CREATE TABLE notes (id serial PRIMARY KEY);
	SELECT outbox.capture('notes');
	CREATE TABLE late (id int);
	CREATE FUNCTION late() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN PERFORM outbox.enqueue('order', '1', 'late', '{}'); RETURN NULL; END $$;
	CREATE CONSTRAINT TRIGGER late AFTER INSERT ON late INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION late();
	GRANT ALL ON orders, notes, notes_id_seq, late TO app});

my $write = 'INSERT INTO orders VALUES (1)';
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}')};
my %ways = (
	'enqueue first' => "BEGIN; $enqueue; $write; COMMIT",
	'enqueue last' => "BEGIN; $write; $enqueue; COMMIT",
	'savepoint' => "BEGIN; SAVEPOINT s; $enqueue; ROLLBACK TO s; $write; $enqueue; COMMIT",
	'single statement' => "WITH w AS ($write RETURNING id) $enqueue FROM w",
	'capture' => "BEGIN; $write; INSERT INTO notes DEFAULT VALUES; COMMIT",
	'deferred trigger' => "BEGIN; $write; INSERT INTO late VALUES (1); COMMIT",
	'inbox' => "BEGIN; SELECT outbox.inbox_accept('c', gen_random_uuid()); $write; COMMIT");

sub prepares_of
{
	my ($query) = @_;
	my $before = prepares();

	sql("SET ROLE app; $query");
	return prepares() - $before;
}

is(prepares_of($ways{$_}), 0, "one phase before use_citus(): $_") foreach sort keys %ways;
is(reasons(), 'critical citus_not_atomic', 'health() tells');
sql('SELECT outbox.use_citus()');
is(reasons(), '', 'health() is content');
is(prepares_of($ways{$_}), 1, "two phases: $_") foreach sort keys %ways;
is(prepares_of("BEGIN; $write; COMMIT"), 0, 'one phase without an event');

like(error_of("$enqueue FROM orders"), qr/sent to another node/, 'enqueue() as part of a distributed read is refused');
is($worker->safe_psql('postgres', 'SELECT count(*) FROM outbox.events'), 0, 'and leaves no event');
is(error_of("WITH o AS MATERIALIZED (SELECT id FROM orders) $enqueue FROM o"), '', 'the hint works');
like(error_of("SELECT outbox.adopt('orders')"), qr/managed by Citus/, 'adopt() is refused');
like(error_of("SELECT outbox.$_('orders', 'order', '{id}')"), qr/managed by Citus/, "$_() is refused") foreach qw(capture guard);

sql(q{SELECT citus_add_local_table_to_metadata('notes')});
is(error_of('INSERT INTO notes VALUES (777)'), '', 'a captured table that becomes a Citus local table can be written');
is(sql(q{SELECT count(*) FROM outbox.events WHERE aggregate_id = '777'}), 1, 'and makes its event');

sql(q{
	CREATE TABLE order_events (id int);
	SELECT create_distributed_table('order_events', 'id');
	CREATE FUNCTION forward() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN PERFORM outbox.enqueue('forwarded', NEW.id::text, 'placed', '{}'); RETURN NULL; END $$;
	SET citus.enable_unsafe_triggers = on;
	CREATE TRIGGER forward BEFORE INSERT ON order_events FOR EACH ROW EXECUTE FUNCTION forward()});
$_->safe_psql('postgres', 'INSERT INTO order_events VALUES (1)') foreach $node, $worker;
is($worker->safe_psql('postgres', 'SELECT count(*) FROM outbox.events'), 2, 'a trigger of a shard enqueues on its worker');

sql(q{CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$ BEGIN INSERT INTO public.orders VALUES (5); END $$});
$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
prepare_publishing($node, $nats);
my $before = prepares();
sql(q{SELECT outbox.subscribe('S', 'd', 'public.handle')});
publish('s.a');
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM orders WHERE id = 5'), 'a handler writes to a distributed table');
is(prepares() - $before, 1, 'in two phases');

# A deferred trigger holds the worker in the first phase while the coordinator crashes.
sql(q{
	CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN WHILE NOT EXISTS (SELECT FROM public.go) LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NULL; END $$});
my $shard = sql(q{SELECT 'orders_' || get_shard_id_for_distribution_column('orders', 9)});
$worker->safe_psql('postgres', qq{
	SET citus.enable_manual_changes_to_shards = on;
	CREATE TABLE go ();
	CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON $shard INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()});
my $session = IPC::Run::start(
	[ 'psql', '-X', '-d', $node->connstr('postgres'), '-c', q{INSERT INTO orders VALUES (9); SELECT outbox.enqueue('order', '9', 'placed', '{}')} ],
	'<', \'', '>', \my $out, '2>', \my $err);
ok(wait_for_query($worker, 'postgres', q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'}), 'the worker is held');
$node->stop('immediate');
$session->finish;
$worker->safe_psql('postgres', 'INSERT INTO go DEFAULT VALUES');
ok(wait_for_query($worker, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE state = 'active' AND query ~ '^(PREPARE|COMMIT)'}), 'and goes on');
$node->start;
sql('SELECT recover_prepared_transactions()');
is(sql(q{SELECT count(*) FROM orders WHERE id = 9}) . sql(q{SELECT count(*) FROM outbox.events WHERE aggregate_id = '9'}), '00', 'neither row nor event is left');

my $added = add_worker($node, 'added', nats => $nats, create_extension => 0);
is(prepares_of($ways{'enqueue last'}), 1, 'two phases after a node was added');
sql(q{SELECT undistribute_table('outbox_citus.two_phase')});
is(reasons(), 'critical citus_not_atomic', 'health() tells when Citus forgets the table');
sql('SELECT outbox.use_citus()');
is(prepares_of($ways{'enqueue last'}), 1, 'a second call repairs that');
unlike(error_of('DROP EXTENSION outbox CASCADE'), qr/ERROR/, 'DROP EXTENSION works');

check_no_crash($_) foreach $node, $worker, $added;
done_testing();
