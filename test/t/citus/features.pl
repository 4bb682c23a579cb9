# What the other features do on Citus: they commit in two phases, are refused, or are reported.

use strict;
use warnings;

use OutboxCitus;
use OutboxSql qw(use_node sql);
use OutboxSubscribe qw(prepare_publishing publish);
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_citus();

my $nats = OutboxNats->start;
my ($node, $worker) = new_citus(1, nats => $nats, create_extension => 0, extra => "log_statement = all\njit = off");
use_node($node);

sub prepares { return scalar(() = slurp_file($worker->logfile) =~ /statement: PREPARE TRANSACTION/g) }
sub events_of { my ($type) = @_; return sql("SELECT count(*) FROM outbox.events WHERE aggregate_type = '$type'") }

sub error_of
{
	my ($query) = @_;
	my ($status, undef, $error) = $node->psql('postgres', $query);

	return $status == 0 ? '' : $error;
}

sub prepares_of
{
	my ($query) = @_;
	my $before = prepares();

	sql($query);
	return prepares() - $before;
}

sql(q{
	CREATE EXTENSION outbox;
	CREATE TABLE orders (id int);
	SELECT create_distributed_table('orders', 'id');
	SELECT outbox.use_citus()});
my $write = 'INSERT INTO public.orders VALUES (1)';
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'placed', '{}')};

# ----------------------------------------------------------------- a worker

$worker->safe_psql('postgres', "BEGIN; $write; $enqueue; COMMIT");
is($worker->safe_psql('postgres', 'SELECT count(*) FROM outbox.events') . events_of('order'), '10', 'a client of a worker enqueues in the log of that worker');
ok(wait_published($worker, 'postgres'), 'whose relay has started after a propagated CREATE EXTENSION');

# --------------------------------------------------------------- two phases

my $columns = q{(id int PRIMARY KEY, aggregatetype text DEFAULT 'old', aggregateid text DEFAULT '1', type text DEFAULT 'made', payload jsonb DEFAULT '{}')};
sql("CREATE TABLE legacy $columns; INSERT INTO legacy VALUES (1)");
is(prepares_of("BEGIN; $write; SELECT outbox.adopt('legacy', 'debezium', backlog => 'true'); COMMIT"), 1, 'two phases: the backlog of an adoption');
is(prepares_of("BEGIN; $write; INSERT INTO legacy VALUES (2); COMMIT"), 1, 'two phases: a row of an adopted table');

sql(qq{
	CREATE TABLE notes (id int PRIMARY KEY);
	INSERT INTO notes VALUES (1), (2);
	SELECT outbox.capture('notes');
	CREATE FUNCTION noted() RETURNS boolean LANGUAGE plpgsql AS \$\$ BEGIN $write; RETURN true; END \$\$});
cmp_ok(prepares_of(q{CALL outbox.backfill('notes', condition => 'public.noted()', batch_size => 1)}), '>=', 2, 'two phases: each batch of a backfill');
is(events_of('notes'), 2, '... which makes its events');

sql(q{
	CREATE TABLE mended ();
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN INSERT INTO public.orders VALUES (5); ASSERT EXISTS (SELECT FROM public.mended); END $$});
$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
prepare_publishing($node, $nats);
sql(q{SELECT outbox.subscribe('S', 'd', 'public.handle', max_attempts => 1)});
publish('s.a');
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.parked_messages'), 'a handler fails after a distributed write');
my $before = prepares();
sql(q{INSERT INTO mended DEFAULT VALUES; SELECT outbox.retry_parked('S', 'd')});
ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM orders WHERE id = 5'), 'its retry has the only effect');
is(prepares() - $before, 1, '... in two phases');

like(error_of("BEGIN; $enqueue; PREPARE TRANSACTION 'mine'"), qr/cannot use 2PC/, 'an application cannot prepare a transaction that enqueues');
is(events_of('order') . sql(q{SELECT count(*) FROM pg_prepared_xacts WHERE gid = 'mine'}), '00', '... and nothing is left of it');
sql($enqueue);
ok(wait_published($node, 'postgres'), '... that would hold up its aggregate');

# ------------------------------------------------------- the tables of Citus

my %conversions = (
	distributed => q{create_distributed_table('%s', 'id')},
	reference => q{create_reference_table('%s')},
	local => q{citus_add_local_table_to_metadata('%s')});
my %rules = (capture => q{capture('%1$s')}, guard => q{guard('%1$s')}, adopt => q{adopt('%1$s', 'debezium', aggregate_type => '''%1$s''')});

my (@tables, @endings);

foreach my $kind (sort keys %conversions)
{
	sql("CREATE TABLE ${kind}_first $columns; SELECT " . sprintf($conversions{$kind}, "${kind}_first"));
	foreach my $rule (sort keys %rules)
	{
		my $table = "${kind}_$rule";
		my $convert = 'SELECT ' . sprintf($conversions{$kind}, $table);

		like(error_of('SELECT outbox.' . sprintf($rules{$rule}, "${kind}_first")), qr/managed by Citus/, "$rule() refuses a $kind table");
		sql("CREATE TABLE $table $columns; SELECT outbox." . sprintf($rules{$rule}, $table));
		like(error_of($convert), qr/has triggers/, "Citus by default refuses to make a $kind table after $rule()") if $kind ne 'local';
		sql($kind eq 'local' ? $convert : "SET citus.enable_unsafe_triggers = on; $convert");
		push @tables, $table;
		push @endings, ($kind eq 'local' ? '' : 'SET citus.enable_unsafe_triggers = on; ') . "SELECT outbox.un$rule('$table')";
	}
}

my $reported = q{SELECT DISTINCT substring(detail FROM '[a-z]+_(?:adopt|capture|guard)') FROM outbox.health() WHERE reason ~ '_broken' ORDER BY 1};
is(sql($reported), join("\n", grep { !/^local/ } @tables), 'health() reports the tables that were distributed all the same, and only these');

sql(q{INSERT INTO local_adopt VALUES (1); INSERT INTO local_capture VALUES (1); UPDATE local_capture SET type = 'x'; DELETE FROM local_capture});
is(events_of('local_adopt') . events_of('local_capture'), '13', 'adoption and capture go on in a Citus local table');
like(error_of('INSERT INTO local_guard VALUES (1)'), qr/without enqueuing/, 'so does a guard');
is(error_of(q{BEGIN; INSERT INTO local_guard VALUES (1); SELECT outbox.enqueue('local_guard', '1', 'made', '{}'); COMMIT}), '', '... which an event satisfies');

is(error_of($_), '', "it can be ended: $_") foreach @endings;
my $events = q{SELECT sum(result::int) FROM run_command_on_all_nodes('SELECT count(*) FROM outbox.events')};
$before = sql($events);
is(error_of(join(';', map { "INSERT INTO $_ VALUES (2)" } @tables)), '', 'then all tables can be written');
is(sql($events), $before, '... without events');
is(sql($reported), '', '... and health() is content');

check_no_crash($_) foreach $node, $worker;
done_testing();
