# A migration leaves each capture fit for its table, or fails. The remedy of each refusal lets it pass.
# migrations.pl judges a consumer's copy, and kit_fit.pl has the kit's cases.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start);
use_node($node);
create_health_waits($node, 'postgres');
sql(q{CREATE ROLE owner; GRANT CREATE ON DATABASE postgres TO owner; SELECT outbox.grant_producer('owner');
	CREATE ROLE application});

my $MISFIT = qr/ERROR: +capture "main" no longer fits table/;
my $CAPTURE = q{SELECT outbox.capture('t', 't')};
my $PROJECT = 'CREATE OR REPLACE FUNCTION project(text, old t, new t) RETURNS jsonb RETURN to_jsonb(new."a b")';
my $row = 0;

# Runs the statements in one transaction, and returns its errors and warnings.
sub migrate
{
	my $statements = join('; ', @_);

	return error_of("SET ROLE owner; SET search_path = app; SET client_min_messages = warning; BEGIN; $statements; COMMIT");
}

sub fresh
{
	my @statements = @_;

	sql('SET client_min_messages = error; DROP SCHEMA IF EXISTS app, aside, next CASCADE');
	my $error = migrate('CREATE SCHEMA app; CREATE SCHEMA aside',
		'CREATE TABLE t (id int PRIMARY KEY, "a b" int, c int)', @statements);

	die $error if $error;
	return;
}

sub events_of_a_row
{
	my ($table) = @_;

	$row++;
	sql("INSERT INTO app.@{[ $table // 't' ]} (id, c) VALUES ($row, 0)");
	return sql("SELECT count(*) FROM outbox.events WHERE payload->>'id' = '$row'");
}

sub uncapture_in { my ($error) = @_; return ($error =~ /^HINT: .*(SELECT outbox.uncapture.*?\));/m)[0] // 'no hint' }

# ---------------------------------------------------------------------- tables

my $NEW = 'CREATE TABLE t (id int PRIMARY KEY, c int)';

foreach my $swap (
	'CREATE TABLE u (LIKE t INCLUDING ALL); ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO t',
	"ALTER TABLE t RENAME TO old; SET CONSTRAINTS ALL IMMEDIATE; $NEW",
	"ALTER INDEX t RENAME TO old; $NEW",
	"DO \$\$ BEGIN ALTER TABLE t RENAME TO old; $NEW; END \$\$",
	'ALTER TABLE t RENAME TO old; CREATE TABLE t AS TABLE old; ALTER TABLE t ADD PRIMARY KEY (id)',
	"ALTER TABLE t SET SCHEMA aside; $NEW",
	"ALTER TABLE t RENAME TO old; ALTER TABLE old SET SCHEMA aside; $NEW",
	"DROP SCHEMA aside; CREATE SCHEMA next $NEW; ALTER SCHEMA app RENAME TO aside; ALTER SCHEMA next RENAME TO app")
{
	fresh($CAPTURE);
	my $error = migrate($swap);

	like($error, qr/$MISFIT .*another table is now called app.t/, "refused: $swap");
	is(migrate($swap, $CAPTURE, uncapture_in($error)), '', '... until the remedy');
	is(events_of_a_row(), 1, '... and a row of the new table has its event');
}

fresh($CAPTURE, q{SELECT outbox.capture('t', 'second', name => 'second')});
like(migrate("ALTER TABLE t RENAME TO old; $NEW", $CAPTURE, q{SELECT outbox.uncapture('old', 'main')}),
	qr/capture "second" no longer fits/, 'each capture of a swapped table must move');

fresh($CAPTURE);
like(migrate("ALTER TABLE t RENAME TO old; $NEW; PREPARE TRANSACTION 'swap'"), $MISFIT, 'a swap cannot be prepared');
is(migrate("SAVEPOINT s; ALTER TABLE t RENAME TO old; $NEW; ROLLBACK TO s"), '', 'one that is rolled back passes');
is(migrate('ALTER TABLE t RENAME TO u; CREATE VIEW t AS TABLE u'), '', 'a view may take the former name');
is(events_of_a_row(), 1, '... and its rows have their events');
like(migrate("DROP VIEW t; $NEW"), $MISFIT, 'a table may not, in a later transaction either');
is(migrate("DROP VIEW t; $NEW", q{SELECT outbox.capture('u', 't')}), '', '... unless capture() says that it is unrelated');

fresh($CAPTURE, 'CREATE TABLE u (LIKE t INCLUDING ALL)', q{SELECT outbox.capture('u', 't')});
is(migrate('ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO t'), '', 'a copy that is captured can be swapped in');
sql(q{SELECT outbox.uncapture('app.t')});
reason('critical', 'capture_broken', '^app.old: .* app.t');

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump.sql';
{
	delete local $ENV{PGAPPNAME};
	sql('CREATE DATABASE restored');
	sql('CREATE TABLE app.line (id int REFERENCES app.old)');
	$node->command_ok([ 'pg_dump', '-f', $dump, 'postgres' ], 'such a database is dumped');
	$node->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $dump, 'restored' ], '... and restored');
}
like(sql_in('restored', 'SELECT problem FROM outbox.lint()'), qr/now called app.t/, '... and lint() shows it there');

my $CHILD = 'CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t)';

foreach my $inherit ($CHILD, 'CREATE TABLE child (LIKE t INCLUDING ALL); ALTER TABLE child INHERIT t')
{
	fresh($CAPTURE);
	like(migrate($inherit), qr/$MISFIT .*child table app.child/, "refused: $inherit");
	is(migrate($inherit, q{SELECT outbox.capture('child')}), '', '... until the child is captured');
	is(events_of_a_row('child'), 1, '... and its row has its event');
}
fresh($CHILD);
like(migrate($CAPTURE), $MISFIT, 'a parent cannot be captured alone');
is(migrate($CAPTURE, q{SELECT outbox.capture('child', condition => 'false')}), '', '... but a child can be silenced');
is(events_of_a_row('child') . events_of_a_row(), '01', '... and then only the parent has events');

# --------------------------------------------------------------------- columns

my $SWAP = 'ALTER TABLE t RENAME "a b" TO aside; ALTER TABLE t RENAME c TO "a b"';

foreach my $argument (
	q{aggregate_id => '{a b}'}, q{columns => '{a b}'}, q{changed => '{a b}'}, q{subject_column => 'a b'},
	q{version_column => 'a b'}, q{header_columns => '{"h": "a b"}'}, q{condition => 'NEW."a b" > 0'},
	q{projection => 'project'})
{
	my $capture = "SELECT outbox.capture('t', update_event => 'changed', $argument)";

	fresh($PROJECT, $capture);
	like(migrate($SWAP), qr/$MISFIT .* now called "a b"/, "$argument: a swap of columns is refused");
	is(migrate('ALTER TABLE t RENAME "a b" TO aside'), '', '... a rename passes');
	like(migrate('ALTER TABLE t ADD "a b" int'), $MISFIT, '... a new column with the former name does not');
	is(migrate('ALTER TABLE t RENAME c TO "a b"', $PROJECT, $capture), '', '... until the capture reads that one');
}
foreach my $argument (q{columns => '{id}'}, q{columns => '{a b, c}'}, q{except_columns => '{a b}'})
{
	fresh("SELECT outbox.capture('t', $argument)");
	is(migrate($SWAP), '', "$argument: this swap changes nothing for the capture, and passes");
}

# ------------------------------------------------------------------------ keys

my $WIDEN = 'ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (c, id)';

fresh($CAPTURE);
like(migrate($WIDEN), qr/$MISFIT .*no longer identifies a row/, 'a wider primary key is refused');
is(migrate('ALTER TABLE t ALTER id TYPE bigint; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id)'),
	'', 'a key of another type passes, and so does the same key');
is(migrate("$WIDEN, ADD UNIQUE (id)", 'ROLLBACK; BEGIN'), '', '... and a wider one, if the id stays unique');
is(migrate('ALTER TABLE t DROP CONSTRAINT t_pkey'), '', 'the key can be dropped');
like(migrate('ALTER TABLE t ADD PRIMARY KEY (c, id)'), $MISFIT, '... but not widened in a second step');
is(migrate('ALTER TABLE t ADD PRIMARY KEY (c, id)', $CAPTURE), '', '... until capture()');
events_of_a_row();
is(sql("SELECT aggregate_id FROM outbox.events WHERE payload->>'id' = '$row'"), "0:$row", '... which uses the new key');

fresh($CAPTURE);
is(migrate($WIDEN, q{SELECT outbox.capture('t', 't', '{id}')}), '', 'capture() can keep the present ids');
is(migrate('ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (c, id, "a b")'),
	'', 'an aggregate of several rows gets any key');

# ------------------------------------------------------------ a second capture()

foreach my $case (
	[ q{columns => '{id}'}, q{on_drift => 'error'}, 'omits columns' ],
	[ q{except_columns => '{c}'}, q{changed => '{id}'}, 'omits except_columns' ],
	[ q{except_columns => '{c}'}, q{except_columns => '{a b}'}, 'would also publish c' ],
	[ q{projection => 'project'}, q{old_values => true}, 'omits projection' ],
	[ q{insert_event => 'new', condition => 'NEW.c > 0'}, q{insert_event => 'new'}, 'omits condition' ],
	[ q{on_drift => 'error'}, q{update_event => 'shipped'}, 'omits insert_event, delete_event' ])
{
	my ($first, $second) = map { "SELECT outbox.capture('t', $_)" } @$case[ 0, 1 ];

	fresh($PROJECT, $first);
	my $error = migrate($second);

	like($error, qr/exists with other arguments\nDETAIL: +This call $case->[2]\./, "refused: a call that $case->[2]");
	is(migrate($first, uncapture_in($error), $second), '', '... but the same call passes, and so does the remedy');
}
fresh(q{SELECT outbox.capture('t', except_columns => '{c}')}, 'ALTER TABLE t DROP c');
is(migrate(q{SELECT outbox.capture('t')}), '', 'a call need not exclude a column that is gone');
fresh(q{SELECT outbox.capture('t', columns => '{id}')});
is(migrate(q{SELECT outbox.capture('t', columns => '{id, c}')}), '', 'a call can publish a column that it names');

# ---------------------------------------------------------- row-level security

my $HIDDEN = q{
	CREATE TABLE prices AS SELECT 7 AS price;
	ALTER TABLE prices ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
	CREATE POLICY only_application ON prices TO application USING (true);
	CREATE FUNCTION price() RETURNS int LANGUAGE plpgsql STABLE AS 'BEGIN RETURN (TABLE app.prices); END';
	CREATE FUNCTION priced(text, t, t) RETURNS jsonb LANGUAGE sql STABLE
	AS $$SELECT jsonb_build_object('id', $3.id) FROM app.prices$$};

foreach my $argument (q{projection => 'priced'}, q{condition => 'app.price() = 7'})
{
	fresh($HIDDEN, "SELECT outbox.capture('t', insert_event => 'priced', $argument)");
	my ($policy) = error_of('INSERT INTO app.t VALUES (0)') =~ /hides all rows.*HINT: +Run (.*?);/s;

	ok($policy, "$argument: a write fails if the owner can see no row of a table");
	is(migrate('SELECT count(*) FROM prices', $policy // 'no hint'), '', "... the owner's own queries do not");
	is(events_of_a_row(), 1, '... and after the remedy it has its event');
	migrate('DROP POLICY outbox_capture ON prices; CREATE POLICY everybody ON prices USING (true)');
	is(events_of_a_row(), 1, '... as with a policy for PUBLIC');
}

fresh($HIDDEN, 'CREATE VIEW shown AS TABLE prices; GRANT SELECT ON prices TO application',
	q{CREATE FUNCTION viewed(text, t, t) RETURNS jsonb LANGUAGE sql STABLE AS $$SELECT jsonb_build_object('id', $3.id) FROM app.shown$$},
	q{SELECT outbox.capture('t', projection => 'viewed')});
sql('ALTER VIEW app.shown OWNER TO application; GRANT SELECT ON app.shown TO owner');
is(events_of_a_row(), 1, q{a view has the policies of its own owner});

fresh($CAPTURE);
{
	local $ENV{PGAPPNAME} = 'deploy';
	$node->command_ok([ qw(pg_dump -Fc -n app -f), $dump, 'postgres' ], 'a dump');
	$node->command_ok([ qw(pg_restore --clean -1 -d postgres), $dump ], '... replaces a captured table, under any application_name');
}
is(migrate('ALTER TABLE t DISABLE TRIGGER ALL; ALTER TABLE t ENABLE TRIGGER ALL'), '', 'triggers can be disabled');
healthy('all captures fit');

check_no_crash($node);
done_testing();
