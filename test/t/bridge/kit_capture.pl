# A capture of the kit makes the same events as one of the extension, and the kit refuses what it cannot do.
use strict;
use warnings;

use OutboxDocs;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', initdb => [ '--encoding=UTF8', '--locale=C' ]);
add_source($node);
$node->safe_psql($_, q{SELECT outbox.grant_producer('app'); GRANT CREATE ON SCHEMA public TO app;
	CREATE EXTENSION citext; CREATE EXTENSION ltree}) foreach qw(postgres shop);

# Returns what the statements print, the SQLSTATEs of their errors and warnings, and their events.
sub outcome
{
	my ($db, $sql) = @_;
	my $has_kit = $node->safe_psql($db, q{SELECT to_regclass('outbox.source_event')});
	my ($log, $order) = $has_kit ? qw(source_event n) : qw(log position);
	my (undef, $out, $err) = $node->psql($db, qq{
		SELECT coalesce(max($order), 0) AS before FROM outbox.$log \\gset
		SET SESSION AUTHORIZATION app; SET client_min_messages = warning;
		$sql;
		RESET SESSION AUTHORIZATION;
		SELECT aggregate_type, aggregate_id, event_type, convert_from(payload, 'UTF8'), headers, priority, content_type
		FROM outbox.$log WHERE $order > :before ORDER BY $order},
		on_error_stop => 0, extra_params => [ '-v', 'VERBOSITY=verbose' ]);

	note($err) if $err;
	return join("\n", $out, $err =~ /((?:ERROR|WARNING):  \w+)/g);
}

sub same
{
	my ($name, $sql, $expected) = @_;
	my $kit = outcome('shop', $sql);

	is($kit, outcome('postgres', $sql), "$name: as in the extension");
	like($kit, $expected // qr/\A(?!.*(ERROR|WARNING)).*\|/s, "$name: the outcome");
	return;
}

my $list = q{SELECT captured, name, aggregate_type, aggregate_id, insert_event, update_event, delete_event,
	truncate_event, columns, on_truncate, state FROM outbox.captures ORDER BY captured::text, name};
my $writes = q{INSERT INTO orders VALUES (1, 'a:%', 1.50); UPDATE orders SET total = total;
	UPDATE orders SET total = 1.5; UPDATE orders SET id = 2; UPDATE orders SET tenant = NULL;
	UPDATE orders SET tenant = ''; DELETE FROM orders};

same('signatures', q{SELECT proname, pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc
	WHERE proname IN ('capture', 'uncapture', 'backfill') ORDER BY 1});
same('defaults', qq{CREATE TABLE orders (id int PRIMARY KEY, tenant text, total numeric);
	SELECT outbox.capture('orders'); $list; $writes});
same('a refused TRUNCATE', 'TRUNCATE orders', qr/55000/);
same('a shared id', qq{SELECT outbox.capture('orders', 'tenant', '{tenant}'); $writes});
same('positions', qq{SELECT outbox.capture('orders', 'o', '{tenant,id}', 'i', 'u', 'd', NULL, NULL, '{tenant,id}');
	$list; $writes});
same('more columns', q{SELECT outbox.capture('orders', on_truncate => 'event')}, qr/ERROR:  42710/);
same('more columns, anew', qq{SELECT outbox.uncapture('orders'), outbox.capture('orders', on_truncate => 'event'); $list});
same('two captures', qq{SELECT outbox.capture('orders', 'o', name => 'it''s', columns => '{total}'); $list; $writes;
	TRUNCATE orders});
same('uncapture', q{CREATE TABLE ended (id int PRIMARY KEY); SELECT outbox.capture('ended');
	SELECT outbox.uncapture('ended'), outbox.uncapture('ended'); INSERT INTO ended VALUES (1);
	SELECT count(*) FROM pg_proc WHERE proname ~ '^outbox.*ended'}, qr/t\|f\n0\z/);
same('types and settings', q{
	CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN feeling AS mood;
	CREATE TABLE "a '%s$$" (t timestamptz, "N%s" numeric, target bytea, new char(3), c citext, l ltree, e feeling,
		i interval, b bool, r daterange, f float8, j json, m money, a int[],
		PRIMARY KEY (t, "N%s", target, new, c, l, e, i, b, r));
	SET TimeZone = 'Asia/Tokyo'; SET DateStyle = German; SET bytea_output = escape; SET extra_float_digits = -9;
	SET IntervalStyle = iso_8601; SET quote_all_identifiers = on;
	SELECT outbox.capture('"a ''%s$$"', 'odd');
	INSERT INTO "a '%s$$" SELECT '2020-01-02Z', g, 'x', 'a', 'A', 'a.b', 'ok', '1 day', true, '[2020-01-02,)', pi(),
		'{"b": 1,  "a": 1e2}', 3, '{1}' FROM generate_series(1, 2) g;
	UPDATE "a '%s$$" SET c = 'a'; UPDATE "a '%s$$" SET j = '"\u0000"';
	CALL outbox.backfill('"a ''%s$$"', 'main', 'again', NULL, 1); DELETE FROM "a '%s$$"});
same('a trigger that updates the new row', q{
	CREATE TABLE numbered (id int PRIMARY KEY, number int);
	CREATE FUNCTION number() RETURNS trigger LANGUAGE plpgsql
		AS 'BEGIN UPDATE numbered SET number = 7 WHERE id = NEW.id; RETURN NULL; END';
	CREATE TRIGGER add_number AFTER INSERT ON numbered FOR EACH ROW EXECUTE FUNCTION number();
	SELECT outbox.capture('numbered'); INSERT INTO numbered VALUES (1)}, qr/7\}\|\{"outbox-correction": "true".*\z/);
same('the same with a value that is stored out of line', q{
	ALTER TABLE numbered ADD note text; ALTER TABLE numbered ALTER note SET STORAGE EXTERNAL;
	INSERT INTO numbered VALUES (2, NULL, repeat('x', 3000))}, qr/7,"note":"x+"\}\|\{"outbox-correction": "true".*\z/);
same('keys that shift', q{CREATE TABLE shifted (id int PRIMARY KEY DEFERRABLE, v text);
	INSERT INTO shifted VALUES (1, 'a'), (2, 'b'); SELECT outbox.capture('shifted'); CALL outbox.backfill('shifted')});
like(outcome('shop', 'UPDATE shifted SET id = id + 1'), qr/2\|shifted.deleted.*\n.*2\|shifted.created.*"a".*correction/,
	'a row that has taken the key of a deleted one is sent again');
same('an old row that is too large', q{CREATE TABLE large (id int PRIMARY KEY, v text);
	INSERT INTO large VALUES (1, repeat('x', 1100000)); SELECT outbox.capture('large'); DELETE FROM large},
	qr/outbox-key-only/);
same('a cast that refuses a value', q{
	CREATE TYPE shape AS ENUM ('line', 'curve');
	CREATE FUNCTION shape_json(shape) RETURNS json LANGUAGE sql RETURN to_json(1 / ($1 = 'line')::int);
	CREATE CAST (shape AS json) WITH FUNCTION shape_json; CREATE TABLE shapes (id int PRIMARY KEY, s shape);
	SELECT outbox.capture('shapes'), outbox.capture('shapes', 's', name => 'listed', columns => '{s}');
	INSERT INTO shapes VALUES (1, 'line'), (2, 'curve'); CALL outbox.backfill('shapes'); DELETE FROM shapes});
same('partitions', q{
	CREATE TABLE parts (id int, region int, v int, PRIMARY KEY (id, region)) PARTITION BY LIST (region);
	SELECT outbox.capture('parts', 'part', '{id}');
	CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1); CREATE TABLE part2 PARTITION OF parts DEFAULT;
	INSERT INTO parts VALUES (1, 1), (2, 2); UPDATE parts SET v = 1; CALL outbox.backfill('parts');
	DELETE FROM part2});
like(outcome('shop', 'UPDATE parts SET region = 2'), qr/\Apart\|1\|part.deleted.*created\|\{"id":1,"region":2[^\n]*\z/s,
	'a row that moves is deleted and created');
same('bad arguments',
	join(';', map { "SELECT outbox.capture($_)" } 'NULL', map { "'orders', $_" }
		q{''}, q{name => NULL}, q{columns => '{x}'}, q{aggregate_id => '{}'}, q{on_truncate => 'x'}),
	qr/\A(\nERROR.*){6}\z/);

outcome('shop', q{CREATE TABLE keyless (i int, f float8 UNIQUE, a int[] UNIQUE, j jsonb UNIQUE);
	CREATE TABLE users (id int PRIMARY KEY, email text); CREATE UNIQUE INDEX ON users (lower(email));
	CREATE TABLE forced (id int PRIMARY KEY); ALTER TABLE forced ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY});
foreach my $arguments (
	q{'forced'}, q{'part1'}, q{'users', 'u', '{email}'}, (map { "'keyless', 'k', '{$_}'" } qw(i f a j)),
	(map { "'orders', $_ => true" } qw(old_values unchanged_updates replicated)),
	map { "'orders', $_ => '{}'" } qw(insert_event condition changed except_columns projection subject_column
		header_columns version_column dataschema on_key_change truncate_event on_drift))
{
	like(($node->psql('shop', "\\set VERBOSITY verbose\nSELECT outbox.capture($arguments)"))[2], qr/0A000.*HINT/s,
		"refused with a hint: $arguments");
}

my $probe = "$list; $writes; TRUNCATE orders; INSERT INTO parts VALUES (9, 9); DELETE FROM parts WHERE id = 9";
my $expected = outcome('shop', $probe);
run_kit($node);
is(outcome('shop', $probe), $expected, 'captures survive another run of the kit');

$node->safe_psql('postgres', 'CREATE DATABASE restored OWNER owner');
$node->safe_psql('restored', (run_command([ 'pg_dump', '-d', $node->connstr('shop') ]))[0]);
my $count = 'SELECT count(*) FROM outbox.source_event';
is($node->safe_psql('restored', $count), $node->safe_psql('shop', $count), 'a restore makes no events');
is(outcome('restored', $probe), $expected, 'and keeps the captures');

my ($move) = map { $_->{text} } grep { $_->{text} =~ /outbox_kit/ } blocks('docs/upgrading.md');
outcome('restored', q{SELECT outbox.capture('users', columns => '{id,email}'); ALTER TABLE users RENAME email TO mail});
like(($node->psql('restored', $move))[2], qr/ERROR: .*users lists a column that is missing/,
	'the move to the extension refuses to leave out a listed column');

$node->safe_psql('shop', $move);
is(outcome('shop', $probe), $expected, 'after the move to the extension, each change has the same events');
$node->safe_psql('shop', 'DROP SCHEMA outbox_kit CASCADE');
is(outcome('shop', "SELECT proname FROM pg_proc WHERE proname ~ '^outbox_(un)?capture'; $probe"), $expected,
	'and needs nothing of the kit');

check_no_crash($node);
done_testing();
