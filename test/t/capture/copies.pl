# Captures, guards and adoptions work wherever PostgreSQL's own means put their triggers: in a dump without data, and
# on another table. Writing a trigger's arguments by hand gives no role more than outbox.capture() does.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', extra => "outbox.workers = 0\nclient_min_messages = error");
my $db = 'postgres';
use_node($node, $db);

# The SQLSTATE of the first statement that fails, or an empty string.
sub attempt { return (($node->psql($db, $_[0], extra_params => [qw(-v VERBOSITY=sqlstate)]))[2] =~ /ERROR:\s+(\w+)/)[0] // '' }

# The events that the statements make, or their error.
sub events
{
	my ($statements) = @_;
	my (undef, $out, $err) = $node->psql($db, <<"SQL");
BEGIN;
SELECT coalesce(max(position), 0) AS last FROM outbox.events \\gset
$statements;
RESET ROLE;
SELECT string_agg(concat_ws(' ', event_type, aggregate_id, payload), ', ' ORDER BY position) FROM outbox.events WHERE position > :last;
COMMIT;
SQL
	return $err =~ /ERROR:\s+(.*)/ ? $1 : $out;
}

# What a tool for online schema changes does. Returns the error, if any.
sub copy_triggers
{
	my ($from, $to, %option) = @_;
	my ($role, $pretty, $which) = ($option{role} // 'owner', $option{pretty} // 'false', $option{which} // 'true');

	return ($node->psql($db, <<"SQL"))[2];
SELECT 'SET ROLE $role; ' || regexp_replace(pg_get_triggerdef(oid, $pretty), ' ON \\S+ ', ' ON $to ')
FROM pg_trigger WHERE tgrelid = '$from'::regclass AND NOT tgisinternal AND $which ORDER BY tgname \\gexec
SQL
}

sub findings { return sql("SELECT string_agg(severity, ' ') FROM outbox.lint() WHERE object LIKE 'public.$_[0]' AND severity <> 'info'") }

sql(<<'SQL');
CREATE ROLE owner; CREATE ROLE other; CREATE ROLE watcher;
GRANT CREATE ON SCHEMA public TO owner, other, watcher;
GRANT CREATE ON DATABASE postgres TO watcher;
SELECT outbox.grant_producer('owner'), outbox.grant_producer('other'), outbox.grant_monitor('watcher');
SET ROLE owner;
CREATE FUNCTION is_even(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN $1 % 2 = 0; END';
CREATE TABLE orders (id int PRIMARY KEY, n int, secret text);
CREATE TABLE invoices (id int PRIMARY KEY);
CREATE TABLE picked (id int PRIMARY KEY);
CREATE TABLE messages (id int PRIMARY KEY, body text, sent boolean);
SELECT outbox.capture('orders', 'order', except_columns => '{secret}', replicated => true), outbox.guard('invoices', 'invoice');
SELECT outbox.capture('picked', insert_event => 'picked', condition => 'NEW.id = 1 OR is_even(NEW.id)', columns => '{}');
SELECT outbox.adopt('messages', aggregate_type => '''m''', aggregate_id => 'id', event_type => '''sent''', payload => 'body::jsonb',
	backlog => 'false', mark => 'sent = true');
ALTER TABLE orders RENAME secret TO hidden;
SQL

# ------------------------------------------------------ a dump without data

my $dump = PostgreSQL::Test::Utils::tempdir() . '/structure.sql';
$node->command_ok([ qw(pg_dump --schema-only --no-privileges -f), $dump, $db ], 'a dump without data and privileges');
sql('CREATE DATABASE loaded');
$node->command_ok([ qw(psql -Xq -v ON_ERROR_STOP=1 -f), $dump, 'loaded' ], '... is loaded');
my $listed = 'SELECT * FROM outbox.captures ORDER BY id; SELECT * FROM outbox.guards';
my $original = sql($listed);
$db = 'loaded';
use_node($node, $db);
is(sql($listed), $original, '... and has the same captures and guards');
is(sql('SELECT outbox.not_armed_because() IS NULL'), 't', '... and is armed');
is(events(q{INSERT INTO orders VALUES (1, 1, 's')}), 'order.created 1 {"n": 1, "id": 1}', 'a capture works');
like(events('INSERT INTO invoices VALUES (1)'), qr/without enqueuing an event/, 'a guard works');
sql(q{CREATE TABLE later (id int PRIMARY KEY); SELECT outbox.capture('later')});
is(events('INSERT INTO orders VALUES (2); INSERT INTO later VALUES (2)'), 'order.created 2 {"n": null, "id": 2}, later.created 2 {"id": 2}',
	'a capture of another table takes nothing from it');
attempt(q{SELECT outbox.capture('orders', name => 'second', insert_event => 'second', columns => '{}')});
is(events('INSERT INTO orders VALUES (3)'), 'order.created 3 {"n": null, "id": 3}, second 3 {}', 'a second capture fires after the first');
attempt(q{SELECT outbox.capture('orders', insert_event => 'again', update_event => 'u', delete_event => 'd', columns => '{}')});
is(events('INSERT INTO orders VALUES (4)'), 'second 4 {}, again 4 {}', 'capture() replaces what the dump had');

sql('GRANT CREATE ON SCHEMA public TO other; SET ROLE other; CREATE TABLE theirs (id int PRIMARY KEY, body text, sent boolean)');
copy_triggers('messages', 'theirs', role => 'other');
like(attempt(q{SET ROLE other; INSERT INTO theirs VALUES (1, '1')}), qr/^42501/, 'the function of an adoption serves no table of another role');
$db = 'postgres';
use_node($node, $db);

# ------------------------------------------------------------ other tables

sql('SET ROLE owner;' . join('', map { "CREATE TABLE ${_}_new (LIKE $_ INCLUDING ALL);" } qw(orders invoices picked messages)));
is(join('', map { copy_triggers($_, "${_}_new", pretty => 'true') } qw(orders invoices picked messages)), '', 'the owner copies the triggers');
is(events(q{INSERT INTO orders_new VALUES (1, 1, 's')}), 'order.created 1 {"n": 1, "id": 1}', 'the copy of a capture works');
like(events('SET session_replication_role = replica; DELETE FROM orders_new'), qr/^order.deleted 1/, '... also for replicated rows');
like(events('TRUNCATE orders_new'), qr/cannot truncate table "orders_new"/, '... and for TRUNCATE');
is(events('INSERT INTO picked_new VALUES (1), (2), (3)'), 'picked 1 {}, picked 2 {}', 'a condition survives pretty printing');
like(events('INSERT INTO invoices_new VALUES (1)'), qr/changed table "invoices_new" without/, 'the copy of a guard works');
is(events(q{INSERT INTO messages_new VALUES (1, '1')}), 'sent 1 1', 'the copy of an adoption forwards');
is(sql('SELECT sent FROM messages_new'), 't', '... and marks the row in its own table');
is(attempt(q{SET ROLE owner; SELECT outbox.unadopt('messages')}), '', 'the original is unadopted');
is(events(q{INSERT INTO messages_new VALUES (2, '2')}), 'sent 2 2', '... and the copy goes on');

my $adopt = q{aggregate_type => '''m''', aggregate_id => 'id', event_type => '''sent''', payload => 'body::jsonb', mark => 'delete'};
is(attempt("SET ROLE owner; SELECT outbox.adopt('messages', $adopt)"), '', '... also if the original is adopted again');
sql(<<"SQL");
SET ROLE owner;
CREATE TABLE letters (LIKE messages INCLUDING ALL);
SELECT outbox.adopt('letters', $adopt);
ALTER TABLE letters RENAME TO letters_1;
CREATE TABLE letters (LIKE messages) PARTITION BY LIST (body);
ALTER TABLE letters ATTACH PARTITION letters_1 FOR VALUES IN ('1');
CREATE TABLE letters_2 PARTITION OF letters FOR VALUES IN ('2');
CREATE TABLE letters_3 PARTITION OF letters FOR VALUES IN ('3');
SQL
copy_triggers('letters_1', 'letters_2');
is(sql(q{INSERT INTO letters VALUES (7, '3'), (7, '2'), (7, '1'); SELECT body FROM letters}), '3',
	'an adopted partition and its copy delete their own rows, and none of a partition that is not adopted');

sql('SET ROLE owner; ALTER TABLE orders_new RENAME hidden TO private');
is(events(q{INSERT INTO orders VALUES (2, 2, 's'); INSERT INTO orders_new VALUES (3, 3, 's')}),
	'order.created 2 {"n": 2, "id": 2}, order.created 3 {"n": 3, "id": 3}', 'a copy follows its own renames');
is(sql(q{SELECT string_agg(captured || ' ' || state, ', ' ORDER BY captured::text) FROM outbox.captures WHERE aggregate_type = 'order'}),
	'orders enabled always, orders_new enabled always', 'outbox.captures lists both');
sql('ALTER TABLE orders_new DISABLE TRIGGER ALL; ALTER TABLE orders_new ENABLE TRIGGER ALL');
is(findings('orders_new'), 'error', 'lint() reports that replicated rows are no longer captured after pg_restore --disable-triggers');
is(error_of('DROP TABLE orders_new'), '', 'one of two tables with the same triggers can be dropped');

sql(<<'SQL');
SET ROLE owner;
CREATE TABLE zoned (id int, n int, hidden text) PARTITION BY LIST (n);
CREATE TABLE zoned_1 PARTITION OF zoned FOR VALUES IN (1);
CREATE TABLE zoned_2 PARTITION OF zoned FOR VALUES IN (2);
CREATE TABLE zoned_new (LIKE zoned) PARTITION BY LIST (n);
CREATE TABLE zoned_new_1 PARTITION OF zoned_new FOR VALUES IN (1);
INSERT INTO zoned VALUES (1, 1);
CREATE TABLE half (LIKE orders INCLUDING ALL);
SQL
copy_triggers('orders', 'zoned');
is(events('UPDATE zoned SET n = 2'), 'order.updated 1 {"n": 2, "id": 1}', 'on a partitioned copy of a plain table, a row that moves is an update');
like(events('TRUNCATE zoned_1'), qr/cannot truncate/, '... and its partitions refuse TRUNCATE');
copy_triggers('zoned', 'zoned_new');
is(findings('zoned_new_1'), 'error', 'lint() reports a partition whose own trigger was not copied');

copy_triggers('orders', 'half', which => q{tgname !~ 'truncate'});
like(attempt('INSERT INTO half VALUES (1)'), qr/^55000/, 'a table with only some of the triggers refuses writes');
like(sql('SELECT reason, detail FROM outbox.health()'), qr/^capture_broken\|public\.half/m, '... and health() names it');
attempt(q{SET ROLE owner; SELECT outbox.capture('half', columns => '{}')});
is(events('INSERT INTO half VALUES (1)'), 'half.created 1 {}', '... until it is captured again');

copy_triggers('orders', 'half');
is(findings('half'), 'warning', 'lint() reports a copy beside a capture of the same name');

# ---------------------- inheritance, as TimescaleDB uses it for its chunks

# It creates them without event triggers.
sql('ALTER EVENT TRIGGER outbox_follow_tables DISABLE');
sql(q{SET ROLE owner; CREATE TABLE metrics (id int PRIMARY KEY); SELECT outbox.capture('metrics', insert_event => 'measured', condition => 'is_even(NEW.id)')});
sql(q{SET ROLE owner; CREATE TABLE chunk () INHERITS (metrics); CREATE TABLE child () INHERITS (metrics);
	SELECT outbox.guard('metrics', on_missing => 'warning')});
sql('ALTER EVENT TRIGGER outbox_follow_tables ENABLE ALWAYS');
copy_triggers('metrics', 'chunk', which => 'tgtype & 1 = 1');
is(events('INSERT INTO chunk VALUES (1), (2)'), 'measured 2 {"id": 2}', 'a child with copies of the row triggers belongs to its parent\'s capture');
is(sql(q{SELECT string_agg(substring(problem FROM 'public\.(\w+)'), ' ') FROM outbox.lint() WHERE object ~ 'metrics|chunk'}), 'child child',
	'... and lint() reports only the child without them');

# ------------------------------------------------------- arguments by hand

my $definition = q{'{"name": "main", "aggregate_type": "forged", "key_columns": ["id"], "insert_event": "forged"}'};
sub carrier { return "CREATE TRIGGER carrier BEFORE TRUNCATE ON $_[0] EXECUTE FUNCTION outbox.capture_truncate('900', $_[1])" }
sub row_trigger { return "CREATE TRIGGER each_row AFTER INSERT ON $_[0] FOR EACH ROW EXECUTE FUNCTION outbox.capture_row($_[1])" }

sql('SET ROLE watcher; CREATE TABLE own (id int PRIMARY KEY); SET ROLE owner; GRANT TRIGGER ON invoices TO other');
like(attempt('SET ROLE watcher; ' . carrier('own', $definition)), qr/^42501/, 'a role that is no producer defines no capture');
like(attempt('SET ROLE watcher; CREATE SCHEMA mine CREATE TABLE own (id int) ' . carrier('own', $definition)), qr/^42501/, '... nor within CREATE SCHEMA');
sql('SET ROLE watcher; ' . row_trigger('own', "'900', $definition"));
like(attempt('SET ROLE watcher; INSERT INTO own VALUES (1)'), qr/^55000/, '... nor by the arguments of a row trigger');
like(attempt('SET ROLE other; ' . carrier('invoices', $definition)), qr/^42501/, 'a producer defines no capture of another role\'s table');

my %broken = (
	empty => '', list => '[]', nothing => '{}', key => '{"name": "main", "aggregate_type": "a", "key_columns": "id", "insert_event": "e"}',
	nested => '{"name": "main", "aggregate_type": "a", "key_columns": ["id"], "insert_event": "e", "except_columns": [["id"]]}');
attempt('SET ROLE other; ' . join(';', map { ("CREATE TABLE odd_$_ (id int PRIMARY KEY)", carrier("odd_$_", "'$broken{$_}'"), row_trigger("odd_$_", q{'900'})) } keys %broken));
is(join(' ', map { $_->[0] =~ s/^22.*/refused/r } sqlstates($node, $db, map { "INSERT INTO odd_$_ VALUES (1)" } keys %broken)), join(' ', ('refused') x keys %broken),
	'a definition that is not valid fails the writes');
is(findings('odd_%'), join(' ', ('error') x keys %broken), '... and lint() reports each');

# -------------------------------------------------- lint's advice to guard

my %captures = (
	whole => q{aggregate_id => '{code}'}, conditional => q{update_event => 'u', condition => 'NEW.n > 5'}, inserts => q{insert_event => 'i'},
	some_columns => q{columns => '{id}'}, some_changes => q{changed => '{code}'});
sql("CREATE TABLE $_ (id int PRIMARY KEY, code text NOT NULL, n int); GRANT UPDATE ON $_ TO other; SELECT outbox.capture('$_', 'customer', $captures{$_})")
  foreach sort keys %captures;
my $advice = sql(q{SELECT remedy FROM outbox.lint() WHERE problem LIKE 'captured, but not guarded%'});
is(join(' ', $advice =~ /public\.(\w+)/g), 'whole', 'lint() advises a guard only where every change makes an event');
sql('SELECT ' . ($advice =~ /(outbox\.guard\('public\.whole.*\))/)[0]);
like(events(q{INSERT INTO whole VALUES (1, 'a', 1); UPDATE whole SET n = 2}), qr/^customer.created a .* customer.updated a/, '... and that guard passes them');

check_no_crash($node);
done_testing();
