# The changes that migration tools write, beside a writer, in both editions and with and without "columns".
# After each, later writes reach a consumer's copy, or health() warns and its remedy makes the copy right.
# The exceptions are those that docs/schema-migrations.md lists.
# A write that cannot make its event fails until the remedy. drops.pl has the migrations that are refused.

use strict;
use warnings;

use FindBin;
use OutboxPsql;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# What the kit does not notice, and the manual's words for that.
my %EXCEPTIONS = (
	'move the table, and drop its former schema with `CASCADE`' => 'drop its former schema',
	'rename the table without calling `capture` again, and later put a replacement table in place'
	  => 'only if the new table has the name that was captured',
	"replace the table's schema with a copy" => 'or its schema');

my $CREATE = 'CREATE TABLE app.orders (id int PRIMARY KEY, total int, note text, secret text)';
my $NEW_TOTAL = 'ALTER TABLE orders ADD total_new bigint; UPDATE orders SET total_new = total';
my $SWAP_TOTAL = 'ALTER TABLE orders RENAME total TO total_old; ALTER TABLE orders RENAME total_new TO total';
my $NEW_ID = 'ALTER TABLE orders ADD id_new bigint; UPDATE orders SET id_new = id;
	ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (id_new);
	ALTER TABLE orders ALTER id DROP NOT NULL';
my $SWAP_TABLE = 'CREATE TABLE orders_new (LIKE orders INCLUDING ALL); INSERT INTO orders_new TABLE orders;
	ALTER TABLE orders RENAME TO orders_old; ALTER TABLE orders_new RENAME TO orders';

# A migration has a name, its SQL, and these facts:
#   table, id, total, note   the names that the application uses afterwards, if they change; undef: dropped
#   old_table                a replaced table that remains, and is emptied later
#   captures_again           the migration repeats the capture() call
#   refused                  a pattern for the setups in which it fails at its commit, unless it captures again
#   warns                    a pattern for the setups in which health() warns
#   fails                    a pattern for the setups in which writes also fail
my @MIGRATIONS = (
	[ 'rename a column', 'ALTER TABLE orders RENAME total TO amount', total => 'amount', fails => 'kit with columns' ],
	[ 'rename the key', 'ALTER TABLE orders RENAME id TO number', id => 'number', fails => 'kit' ],
	[ 'rename a column and back', 'ALTER TABLE orders RENAME total TO amount;
		ALTER TABLE orders RENAME amount TO total' ],
	[ 'rename the table', 'ALTER TABLE orders RENAME TO sales', table => 'sales' ],
	[ 'rename the table, and leave a view', 'ALTER TABLE orders RENAME TO sales; CREATE VIEW orders AS TABLE sales' ],
	[ 'retype a column', 'ALTER TABLE orders ALTER total TYPE numeric(10, 2)' ],
	[ 'retype the key', 'ALTER TABLE orders ALTER id TYPE bigint' ],
	[ 'add a column with a default', q{ALTER TABLE orders ADD status text NOT NULL DEFAULT 'new'} ],
	[ 'add a column with a volatile default', 'ALTER TABLE orders ADD token uuid DEFAULT gen_random_uuid()' ],
	[ 'drop a column', 'ALTER TABLE orders DROP note', note => undef, fails => 'kit with columns' ],
	[ 'drop a column that is not listed', 'ALTER TABLE orders DROP secret' ],
	[ 'swap a column', "$NEW_TOTAL; $SWAP_TOTAL", refused => 'extension with columns' ],
	[ 'swap a column, and capture again', "$NEW_TOTAL; $SWAP_TOTAL", captures_again => 1 ],
	[ 'swap a column, and drop the old one', "$NEW_TOTAL; $SWAP_TOTAL; ALTER TABLE orders DROP total_old",
		refused => 'extension with columns' ],
	[ 'rename a column, and add it again', 'ALTER TABLE orders RENAME total TO total_old;
		ALTER TABLE orders ADD total bigint; UPDATE orders SET total = total_old', refused => 'extension with columns' ],
	[ 'drop a column, and rename another into its place', "$NEW_TOTAL; ALTER TABLE orders DROP total;
		ALTER TABLE orders RENAME total_new TO total; ALTER TABLE orders ADD total_new numeric" ],
	[ 'swap the key', "$NEW_ID; ALTER TABLE orders RENAME id TO id_old; ALTER TABLE orders RENAME id_new TO id",
		refused => 'extension' ],
	[ 'replace the key', "$NEW_ID; ALTER TABLE orders DROP id", id => 'id_new', refused => 'extension', fails => 'kit' ],
	[ 'drop the key, and rename another into its place',
		"$NEW_ID; ALTER TABLE orders DROP id; ALTER TABLE orders RENAME id_new TO id" ],
	[ 'put a replacement table in place', $SWAP_TABLE, old_table => 'orders_old', refused => 'extension', warns => 'kit' ],
	[ 'put a replacement table in place, and only capture it', $SWAP_TABLE, old_table => 'orders_old',
		captures_again => 1, warns => 'extension|kit' ],
	[ 'put a replacement table in place by the manual', "$SWAP_TABLE; SELECT outbox.uncapture('orders_old')",
		old_table => 'orders_old', captures_again => 1 ],
	[ 'put a replacement table in place, and drop the old one',
		"$SWAP_TABLE; SELECT outbox.uncapture('orders_old'); DROP TABLE orders_old", captures_again => 1 ],
	[ 'put a replacement table in place with `SET SCHEMA`',
		"ALTER TABLE orders SET SCHEMA other; $CREATE; INSERT INTO orders TABLE other.orders",
		old_table => 'other.orders', refused => 'extension', warns => 'kit' ],
	[ 'drop the table, and create it again',
		"CREATE TABLE saved AS TABLE orders; SELECT outbox.uncapture('orders'); DROP TABLE orders; $CREATE;
		INSERT INTO orders TABLE saved", captures_again => 1 ],
	[ 'rename the table without calling `capture` again, and later put a replacement table in place',
		'ALTER TABLE orders RENAME TO sales; ' . $SWAP_TABLE =~ s/orders/sales/gr,
		table => 'sales', old_table => 'sales_old', refused => 'extension' ],
	[ "replace the table's schema with a copy", "DROP SCHEMA other; ALTER SCHEMA app RENAME TO other; CREATE SCHEMA app;
		$CREATE; INSERT INTO orders TABLE other.orders", old_table => 'other.orders', refused => 'extension' ],
	[ 'move the table to another schema', 'ALTER TABLE orders SET SCHEMA other' ],
	[ 'move the table, and drop its former schema with `CASCADE`',
		'ALTER TABLE orders SET SCHEMA other; DROP SCHEMA app CASCADE' ],
	[ 'force row security', 'ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
		CREATE POLICY writers ON orders TO writer USING (true)', fails => 'kit' ]);

my %EDITIONS = (
	extension => {
		node => new_cluster('main', extra => 'outbox.workers = 0'),
		database => 'postgres',
		events => 'SELECT position, aggregate_id, event_type, payload FROM outbox.events' },
	kit => {
		node => new_source('source'),
		database => 'shop',
		events => q{SELECT n AS position, aggregate_id, event_type, convert_from(payload, 'UTF8')::jsonb AS payload
			FROM outbox.source_event} });

my ($edition, $judge, $owner, $writer, $lists_columns, %app, $copy_begins);

sub session
{
	my ($role) = @_;

	return OutboxPsql::session($edition->{node}, user => $role, database => $edition->{database},
		search_path => 'app, other');
}

sub finish
{
	my ($session) = @_;
	my ($output, $error) = $session->finish;

	die $error if $error;
	return $output;
}

sub run
{
	my ($session, $query) = @_;

	$session->start($query);
	return finish($session);
}

sub listed_columns { return join(',', grep { defined } @app{qw(id total note)}) }

sub capture_call
{
	my $columns = $lists_columns ? ", columns => '{" . listed_columns() . "}'" : '';

	return "SELECT outbox.capture('$app{table}', 'order'$columns)";
}

sub empty_copy { return $copy_begins = run($judge, "SELECT coalesce(max(position), 0) FROM ($edition->{events}) e") }

# ALTER TABLE makes no events, so the row that is not written afterwards need only be there, until a backfill.
sub differences
{
	my (%opt) = @_;
	my $columns = $lists_columns ? listed_columns() : '*';
	my $is_judged = $opt{after_backfill} ? 'true' : q{key <> '1'};

	return run($judge, <<"SQL");
WITH newest AS (SELECT DISTINCT ON (aggregate_id) * FROM ($edition->{events}) e
                WHERE position > $copy_begins ORDER BY aggregate_id, position DESC),
     copy AS (SELECT aggregate_id AS key, payload FROM newest WHERE event_type <> 'order.deleted'),
     stored AS (SELECT $app{id}::text AS key, to_jsonb(r) AS payload FROM (SELECT $columns FROM $app{table}) r)
SELECT * FROM copy FULL JOIN stored USING (key)
WHERE num_nulls(copy.payload, stored.payload) > 0 OR $is_judged AND copy.payload <> stored.payload
SQL
}

sub remedy { return run($judge, q{SELECT remedy FROM outbox.health() WHERE reason ~ '^capture'}) }

# The statements delete this row, insert another, and update all the rest except the first.
sub writes
{
	my ($id) = @_;

	return "UPDATE $app{table} SET $app{total} = $app{total} + 1 WHERE $app{id} NOT IN (1, $id);
		DELETE FROM $app{table} WHERE $app{id} = $id;
		INSERT INTO $app{table} ($app{id}, $app{total}) VALUES ($id + 100, 1)";
}

sub set_up
{
	%app = (table => 'orders', id => 'id', total => 'total', note => 'note');
	run($owner, "DROP SCHEMA IF EXISTS app, other CASCADE; CREATE SCHEMA app; CREATE SCHEMA other; $CREATE");
	run($owner, capture_call());
	empty_copy();
	run($writer, q{INSERT INTO orders SELECT i, i, 'note', 'secret' FROM generate_series(1, 6) i; } . writes(2));
	return;
}

sub wait_for_waiter
{
	return wait_until(30, sub { run($judge, 'SELECT count(*) FROM pg_locks WHERE NOT granted') })
	  || die "nobody waits for the table\n";
}

# The migration waits for an open write, and the next write waits for the migration. The writer keeps its session.
# Returns that write's error.
sub migrate
{
	my ($sql, %facts) = @_;

	run($writer, 'BEGIN; ' . writes(3));
	%app = (%app, %facts);
	$owner->start(join('; ', 'BEGIN', 'LOCK orders', $sql, $app{captures_again} ? capture_call() : ()));
	wait_for_waiter();
	run($writer, 'COMMIT');
	finish($owner);
	# A table's new name is unknown until the commit.
	run($owner, 'COMMIT') if $facts{table};
	$writer->start(writes(4));
	if (!$facts{table})
	{
		wait_for_waiter();
		run($owner, 'COMMIT');
	}
	return ($writer->finish)[1];
}

# Takes only the steps that the remedy names.
sub follow
{
	my ($remedy) = @_;

	if ($remedy =~ /outbox\.capture\(\).* arguments (?:in|that) outbox\.captures/
		&& !eval { run($owner, capture_call()); 1 })
	{
		my ($advice) = $@ =~ /HINT:  Use (NO FORCE ROW LEVEL SECURITY)/ or die $@;

		run($owner, "ALTER TABLE $app{table} $advice; " . capture_call());
	}
	if ($app{old_table} && $remedy =~ /(SELECT outbox\.uncapture.*?;)|outbox\.uncapture\(\) for the old/)
	{
		run($owner, $1 // "SELECT outbox.uncapture('$app{old_table}')");
	}
	empty_copy() if $remedy =~ /empty the consumer's copy/;
	run($owner, "CALL outbox.backfill('$app{table}')") if $remedy =~ /outbox\.backfill\(\)/;
	return;
}

sub outcome_of
{
	my ($sql, %facts) = @_;

	set_up();
	my $error = migrate($sql, %facts);
	my $remedy = remedy();

	return $error if $error && $error !~ /cannot make its event|not what outbox.capture/;
	follow($remedy);
	run($writer, writes(5));
	run($owner, "DELETE FROM $app{old_table}") if $app{old_table};
	return differences() eq '' ? 'right' : 'wrong without a warning' if $remedy eq '';
	return differences(after_backfill => scalar($remedy =~ /backfill/)) . remedy()
	  || ($error ? 'refused until' : 'right after') . ' the remedy';
}

sub check
{
	my ($edition_name, $name, $sql, %facts) = @_;
	my $setup = "the $edition_name " . ($lists_columns ? 'with columns' : 'without columns');
	my $expected = $facts{warns} && $setup =~ $facts{warns} ? 'right after the remedy' : 'right';

	if ($facts{refused} && $setup =~ $facts{refused})
	{
		set_up();
		like(eval { run($owner, "BEGIN; $sql; COMMIT") } // $@, qr/no longer fits/, "$setup: $name: refused");
		$sql .= "; SELECT outbox.uncapture('$facts{old_table}')" if $facts{old_table};
		return is(outcome_of($sql, %facts, captures_again => 1), 'right', '... and right with the steps of the hint');
	}
	$expected = 'refused until the remedy' if $facts{fails} && $setup =~ $facts{fails};
	return is(outcome_of($sql, %facts), $expected, "$setup: $name: $expected")
	  if !$EXCEPTIONS{$name} || $edition_name ne 'kit';
	is(outcome_of($sql, %facts), 'wrong without a warning', "$setup: $name: still an exception");
	$sql .= "; SELECT outbox.uncapture('$facts{old_table}')" if $facts{old_table};
	return is(outcome_of($sql, %facts, captures_again => 1), 'right', '... but right with the steps of the manual');
}

foreach my $edition_name (sort keys %EDITIONS)
{
	$edition = $EDITIONS{$edition_name};
	$judge = session('postgres');
	run($judge, "CREATE ROLE migrator LOGIN; CREATE ROLE writer LOGIN; SELECT outbox.grant_producer('migrator');
		GRANT CREATE ON DATABASE $edition->{database} TO migrator");
	($owner, $writer) = map { session($_) } qw(migrator writer);
	run($owner, 'ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO writer;
		ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO writer');
	foreach my $with_columns (0, 1)
	{
		$lists_columns = $with_columns;
		check($edition_name, @$_) foreach @MIGRATIONS;
	}
	check_no_crash($edition->{node});
}

my $page = slurp_file("$FindBin::Bin/../../../docs/schema-migrations.md");
my ($list) = $page =~ /^### With the kit\n(.*?)^#/ms;
like($list, qr/\Q$EXCEPTIONS{$_}\E/, "the manual says what the kit cannot see: $_") foreach sort keys %EXCEPTIONS;

done_testing();
