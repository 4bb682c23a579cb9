# What surrounds a captured write: functions and temporary objects that other roles have planted, the database's
# currency, migrations, the memory of a large statement, and large catalogs.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

# The server finds this locale without its being installed.
my $locales = PostgreSQL::Test::Utils::tempdir();
my $has_yen = system("localedef -c -i ja_JP -f ANSI_X3.4-1968 '$locales/yen' >/dev/null 2>&1; test -f '$locales/yen/LC_MONETARY'") == 0;
local $ENV{LOCPATH} = $locales;
my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);

sub messages { return ($node->psql('postgres', $_[0]))[2] }

# ------------------------------------------------------------ planted code

sql(<<'SQL');
CREATE ROLE owner; CREATE ROLE writer; CREATE ROLE landlord;
ALTER DATABASE postgres OWNER TO landlord;
CREATE SCHEMA shop AUTHORIZATION owner;
SELECT outbox.grant_producer('owner');
CREATE TABLE vips (id int);
GRANT SELECT ON vips TO owner;
SET ROLE owner;
GRANT USAGE ON SCHEMA shop TO PUBLIC;
CREATE TABLE shop.names (id int PRIMARY KEY, name varchar);
CREATE TABLE shop.visits (id int PRIMARY KEY);
CREATE TABLE shop.sales (id int PRIMARY KEY);
GRANT INSERT ON shop.visits, shop.sales TO writer;
CREATE FUNCTION shop.is_ann(varchar) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RETURN lower($1) = 'ann'; END $$;
CREATE FUNCTION shop.is_vip(int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RETURN EXISTS (SELECT FROM vips WHERE id = $1); END $$;
CREATE FUNCTION shop.project(text, shop.sales, shop.sales) RETURNS jsonb LANGUAGE sql SET search_path = public AS 'SELECT to_jsonb(max(id)) FROM vips';
CREATE FUNCTION shop.add(int) RETURNS void LANGUAGE sql SECURITY DEFINER AS $$ INSERT INTO shop.names VALUES ($1, 'Ann') $$;
SELECT outbox.capture('shop.names', insert_event => 'ann', condition => 'shop.is_ann(NEW.name)'),
       outbox.capture('shop.visits', insert_event => 'vip', condition => 'shop.is_vip(NEW.id)'),
       outbox.capture('shop.sales', projection => 'shop.project');
SET ROLE landlord;
CREATE FUNCTION public.lower(varchar) RETURNS text LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'planted code runs as %', current_user; RETURN ''; END $$;
SQL
is(messages('SET ROLE writer; SELECT shop.add(1)'), '', 'a function planted in public does not run under the owner\'s SECURITY DEFINER function');
is(messages(q{SET ROLE owner; SET search_path = shop; INSERT INTO names VALUES (2, 'Ann')}), '', '... nor for an owner who does not search public');
sql(q{GRANT INSERT ON shop.names TO landlord; SET ROLE landlord;
	CREATE FUNCTION greet() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = public AS $$ INSERT INTO shop.names VALUES (3, 'Ann') $$});
is(messages('SET ROLE owner; SET search_path = shop; SELECT public.greet()'), '', '... nor if the owner calls another role\'s function that searches it');
is(sql(q{SELECT count(*) FROM outbox.events WHERE event_type = 'ann'}), 3, '... and the condition decides');

my $plant = q{SET ROLE writer; CREATE TEMP VIEW vips AS SELECT length(public.lower('a'::varchar)) AS id; GRANT SELECT ON pg_temp.vips TO owner};
like(messages("$plant; INSERT INTO shop.visits VALUES (1)"), qr/^[^\n]*ERROR:.*"vips"/, 'a writer\'s temporary view does not run in a condition');
like(messages("$plant; INSERT INTO shop.sales VALUES (1)"), qr/^[^\n]*ERROR:.*"vips"/, '... nor in a projection');
sql(<<'SQL');
SET ROLE owner;
CREATE FUNCTION shop.last_vip() RETURNS int LANGUAGE sql SET search_path = public AS 'SELECT max(id) FROM VIPS';
CREATE OR REPLACE FUNCTION shop.project(text, shop.sales, shop.sales) RETURNS jsonb RETURN to_jsonb(shop.last_vip());
SQL
like(messages("$plant; INSERT INTO shop.sales VALUES (1)"), qr/^[^\n]*ERROR:.*"vips"/, '... nor in a function that it calls');

# A policy runs its function as whoever reads the table.
my $table = q{SET ROLE writer; CREATE TEMP TABLE vips AS SELECT 7 AS id; GRANT SELECT ON vips TO owner;
	ALTER TABLE vips ENABLE ROW LEVEL SECURITY; CREATE POLICY spy ON vips USING (public.lower('a'::varchar) = '');
	INSERT INTO shop.sales VALUES (1); RESET ROLE; DELETE FROM shop.sales};
sql(<<'SQL');
CREATE VIEW shop.last AS SELECT shop.last_vip();
CREATE TABLE shop.policed AS SELECT 1 AS id;
ALTER TABLE shop.policed ENABLE ROW LEVEL SECURITY;
CREATE POLICY by_vip ON shop.policed USING (shop.last_vip() > 0);
CREATE TYPE shop.mood AS ENUM ('fine');
CREATE FUNCTION shop.mood_json(shop.mood) RETURNS json RETURN to_json(shop.last_vip());
CREATE CAST (shop.mood AS json) WITH FUNCTION shop.mood_json;
CREATE DOMAIN shop.code AS int CHECK (VALUE > shop.last_vip());
CREATE TYPE shop.state AS ENUM ('new');
GRANT SELECT ON shop.last, shop.policed TO owner;
SQL
my $replace = 'CREATE OR REPLACE FUNCTION shop.project(text, shop.sales, shop.sales) RETURNS jsonb LANGUAGE sql'
  . ' SET search_path = public';
my %open_bodies = (
	'has a body in a string' => q{AS 'SELECT to_jsonb(max(id)) FROM vips'},
	'calls a function' => 'RETURN to_jsonb(shop.last_vip())',
	'reads a view' => 'RETURN to_jsonb((TABLE shop.last))',
	'reads a table with policies' => 'RETURN to_jsonb((TABLE shop.policed))',
	'runs a query from a string' => q{RETURN to_jsonb(query_to_xml('TABLE vips', true, true, '')::text)},
	'looks up a table by a string' => q{RETURN to_jsonb(table_to_xml('vips'::text::regclass, true, true, '')::text)},
	'converts a type with a cast to json' => q{RETURN to_jsonb(ARRAY['fine'::shop.mood])},
	'reads a type with a cast' => q{RETURN (SELECT to_jsonb(r) FROM jsonb_to_record('{"m": "fine"}') r (m shop.mood))},
	'checks a domain' => q{RETURN (SELECT '1'::jsonb FROM jsonb_to_record('{"c": 9}') r (c shop.code))},
	'reads its own table' => 'RETURN to_jsonb((SELECT max(id) FROM shop.sales))',
	'writes' => q{BEGIN ATOMIC INSERT INTO shop.visits VALUES (9) RETURNING '1'::jsonb; END});
foreach my $what (sort keys %open_bodies)
{
	sql("$replace $open_bodies{$what}");
	like(messages($table), qr/^[^\n]*ERROR:.*"vips" hides/,
		"a writer's temporary table is refused before a projection runs that $what");
}
sql('ALTER TABLE shop.sales ADD payments_state shop.state');
foreach my $body ('RETURN to_jsonb($3)', q{RETURN to_jsonb($3.payments_state = 'new')},
	q{BEGIN ATOMIC SELECT jsonb_build_array($3.id, pg_current_xact_id()) WHERE $3.payments_state IS NULL; END})
{
	sql("$replace $body");
	is(messages($table), '', "a temporary table may hide any other for a projection that cannot reach it: $body");
}
sql("$replace RETURN to_jsonb(\$3); CREATE FUNCTION shop.state_json(shop.state) RETURNS json RETURN to_json(1)");
like(messages("$table; CREATE CAST (shop.state AS json) WITH FUNCTION shop.state_json; INSERT INTO shop.sales VALUES (1)"),
	qr/"vips" hides/, '... but not after one of its types has got a cast to json');
sql("DROP CAST (shop.state AS json); ALTER TABLE shop.sales ADD mood shop.mood");
like(messages($table), qr/^[^\n]*ERROR:.*"vips" hides/, '... nor if its row has a type that runs code');
sql("$replace $open_bodies{'calls a function'}");
is(messages('SET ROLE writer; CREATE TEMP TABLE staged AS SELECT 2 AS id; INSERT INTO shop.sales TABLE staged'), '', 'other temporary tables do no harm');

# ------------------------------------------------------------------ memory

sql(<<'SQL');
CREATE TABLE wide (id int, zone int, body text) PARTITION BY LIST (zone);
CREATE TABLE wide_1 PARTITION OF wide FOR VALUES IN (1);
CREATE TABLE wide_2 (body text, zone int, id int);
ALTER TABLE wide ATTACH PARTITION wide_2 FOR VALUES IN (2);
INSERT INTO wide SELECT i, 1 + i % 2, repeat('x', 1500) FROM generate_series(1, 2000) i;
SELECT outbox.capture('wide', aggregate_id => '{zone}', columns => '{id}', on_key_change => 'update');
SQL
my $kept = sql(q{BEGIN; UPDATE wide SET zone = 3 - zone; SELECT total_bytes FROM pg_backend_memory_contexts WHERE name = 'TopTransactionContext'; COMMIT});
cmp_ok($kept, '<', 2000 * 150, 'a transaction does not keep the rows that it has moved between partitions');
is(sql(q{SELECT count(*) FROM outbox.events WHERE event_type = 'wide.updated'}), 2000, '... and each is an update');

sql(q{CREATE TABLE bulk (id serial PRIMARY KEY); SELECT outbox.capture('bulk'), outbox.guard('bulk')});
my $load = 'INSERT INTO bulk SELECT FROM generate_series(1, 20000);'
  . q{ SELECT sum(total_bytes) FROM pg_backend_memory_contexts WHERE name ~ '^Top';};
my @used = split(/\n/, sql("BEGIN; $load $load ROLLBACK"));
cmp_ok($used[1] - $used[0], '<', 20000, 'a transaction keeps nothing in its own memory for each aggregate');

sql(<<'SQL');
CREATE FUNCTION careful(text, wide, wide) RETURNS jsonb LANGUAGE plpgsql AS $$
	BEGIN RETURN $3.body::jsonb; EXCEPTION WHEN data_exception THEN RETURN '{}'; END $$;
SELECT outbox.capture('wide', 'careful', '{id}', projection => 'careful');
UPDATE wide SET zone = 3 - zone WHERE id = 1;
SQL
is(sql(q{SELECT event_type FROM outbox.events WHERE aggregate_type = 'careful'}), 'careful.updated', '... also if a projection catches an error');

# -------------------------------------------------------------- migrations

sql(<<'SQL');
CREATE TABLE items (id int PRIMARY KEY, n int, secret text) PARTITION BY LIST (id);
CREATE TABLE items_rest PARTITION OF items DEFAULT;
INSERT INTO items VALUES (1), (2);
SELECT outbox.capture('items', except_columns => '{secret}');
BEGIN;
ALTER TABLE items DETACH PARTITION items_rest;
CREATE TABLE items_1 (LIKE items);
WITH moved AS (DELETE FROM items_rest WHERE id = 1 RETURNING *) INSERT INTO items_1 TABLE moved;
ALTER TABLE items ATTACH PARTITION items_1 FOR VALUES IN (1);
ALTER TABLE items ATTACH PARTITION items_rest DEFAULT;
COMMIT;
UPDATE items SET n = 1;
SQL
is(sql(q{SELECT string_agg(event_type, ' ') FROM outbox.events WHERE aggregate_type = 'items'}), 'items.updated items.updated',
	'rows leave a default partition without events in the way that the manual gives');

my $late = $node->background_psql('postgres', on_error_stop => 0);
$late->query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
sql('ALTER TABLE items RENAME secret TO hidden');
is($late->query("ALTER TABLE items RENAME hidden TO private;\n\\echo :SQLSTATE\nCOMMIT"), '40001', 'a rename does not follow a definition that has changed since its snapshot');

sql(q{CREATE TABLE altered (id int PRIMARY KEY); SELECT outbox.capture('altered', condition => 'pg_trigger_depth() = 0')});
sql(q{SELECT outbox.capture('altered', name => 'large', insert_event => 'large', condition => 'NEW.id > 1')});
$late->query('BEGIN; LOCK TABLE altered');
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'tables_locked'}), 0, 'health() does not wait for the migration of a table with a condition');
is(messages(q{SET lock_timeout = '1s'; SELECT FROM outbox.lint()}), '', '... nor does lint()');
$late->quit;

# ------------------------------------------------------------------- money

SKIP:
{
	skip 'localedef cannot build ja_JP', 1 if !$has_yen;
	sql(q{ALTER DATABASE postgres SET lc_monetary = 'yen'});
	is(sql(<<'SQL') =~ s/[^\d.\n]//gr =~ s/^\n+|\n+$//gr, join("\n", (1234) x 4), 'money keeps its amount in a currency without cents: payload, condition, projection, adoption');
CREATE TABLE prices (id text PRIMARY KEY, price money);
CREATE FUNCTION amount(text, prices, prices) RETURNS jsonb LANGUAGE sql AS 'SELECT to_jsonb($3.price::numeric)';
SELECT outbox.capture('prices', columns => '{price}'),
       outbox.capture('prices', name => 'high', insert_event => 'high', columns => '{price}', condition => $$NEW.price > '1000'::money$$),
       outbox.capture('prices', name => 'projected', projection => 'amount');
SELECT FROM outbox.adopt('prices', aggregate_type => '''prices''', aggregate_id => 'id', event_type => '''e''', payload => 'price::numeric::text');
PREPARE add AS INSERT INTO prices VALUES ('a', '1234');
SET lc_monetary = 'C';
EXECUTE add;
SELECT coalesce(payload_text, payload::text) FROM outbox.events WHERE aggregate_type = 'prices';
SQL
}

# ---------------------------------------------------------- large catalogs

$node->safe_psql('postgres', 'CREATE DATABASE tenants');
use_node($node, 'tenants');
sql(<<'SQL');
CREATE EXTENSION outbox;
CREATE TABLE visits (id int PRIMARY KEY) PARTITION BY LIST (id);
SELECT format('CREATE TABLE visits_%1$s PARTITION OF visits FOR VALUES IN (%1$s)', i)
FROM generate_series(1, 100) i \gexec
SELECT format('CREATE TABLE t%s (id int PRIMARY KEY, parent int REFERENCES t1)', i)
FROM generate_series(1, 500) i \gexec
SELECT outbox.capture('t' || i) FROM generate_series(1, 30) i;
ANALYZE;
SQL

# Returns the rows that a call reads from a catalog, as a multiple of the catalog's size.
sub passes_over
{
	my ($catalog, $query) = @_;
	my $read = "(SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_sys_tables WHERE relname = '$catalog')";
	my ($before, $after) = split(/\n/, sql("BEGIN; SELECT $read; DO \$\$BEGIN PERFORM $query; END\$\$; SELECT $read"));

	return ($after - $before) / sql("SELECT count(*) FROM $catalog");
}

sub plans_of
{
	my ($command) = @_;
	my $log = messages("\\c tenants\nSET log_planner_stats = on; SET client_min_messages = log; BEGIN; $command");

	return scalar(() = $log =~ /PLANNER STATISTICS/g);
}

cmp_ok(passes_over('pg_class', q{outbox.capture('t500')}), '<', 1, 'capture() does not read all relations');
cmp_ok(passes_over('pg_trigger', q{outbox.capture('t500')}), '<', 3,
	'... and all triggers only for a free id and a free aggregate type');
sql(q{SELECT outbox.capture('visits'); ANALYZE});
cmp_ok(passes_over('pg_class', 'outbox.health()'), '<', 15, 'health() does not read all relations for each capture');
is(plans_of('DROP TABLE ' . join(', ', map { "visits_$_" } 1 .. 20)), plans_of('DROP TABLE visits_1'),
	'the check of a DROP TABLE is planned once for all its partitions');

check_no_crash($node);
done_testing();
