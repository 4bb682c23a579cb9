# Whatever a table's owner makes a capture run (a condition, a projection, a cast to json)
# runs with the owner's rights, and leaves nothing behind in the session of the writer.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);

sub as_owner { return sql("SET ROLE owner; $_[0]") }

# The roles as which the owner's code ran during these statements.
sub ran_as
{
	my ($sql, $database) = @_;
	my (undef, undef, $err) = $node->psql($database // 'postgres', $sql, on_error_die => 1);
	my %roles = map { $_ => 1 } $err =~ /ran as (\w+)/g;

	return join(' ', sort keys %roles);
}

sub events_of
{
	return sql("SELECT string_agg(event_type || ' ' || aggregate_id, ', ' ORDER BY position) FROM outbox.events WHERE aggregate_type = '$_[0]'");
}

sql(q{CREATE ROLE owner; CREATE ROLE writer; GRANT CREATE ON SCHEMA public TO owner; SELECT outbox.grant_producer('owner')});
as_owner(<<'SQL');
CREATE FUNCTION tell() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'ran as %', current_user; RETURN true; END $$;
CREATE FUNCTION folded() RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT public.tell()';
CREATE DOMAIN checked AS int CHECK (tell());
SQL

# ------------------------------------------------------------- conditions

my %conditions = (
	function => 'tell()',
	immutable => 'folded()',
	domain => 'NEW.id::checked > 0',
	array_input => q{('{' || NEW.id || '}')::checked[] IS NOT NULL},
	built_in => q{query_to_xml('SELECT public.tell()', true, true, '') IS NOT NULL},
	alternatives => 'NEW.id < 0 OR NEW.id > 5 OR tell()');
foreach my $name (sort keys %conditions)
{
	as_owner("CREATE TABLE by_$name (id int PRIMARY KEY);"
		  . " SELECT outbox.capture('by_$name', insert_event => 'made', condition => \$c\$($conditions{$name}) AND NEW.id <> 2\$c\$)");
	is(ran_as("INSERT INTO by_$name VALUES (1), (2)"), 'owner', "condition, $name: runs as the owner when a superuser writes");
	is(events_of("by_$name"), 'made 1', '... and decides');
}
is(sql(q{SELECT condition FROM outbox.captures WHERE captured = 'by_function'::regclass}), '(tell() AND (new.id <> 2))',
	'outbox.captures shows the condition as it was given');
is((sqlstates($node, 'postgres', 'DROP FUNCTION folded'))[0][0], '2BP01', 'the server still protects what a condition uses');

as_owner(<<'SQL');
CREATE TABLE parts (id int, zone int, n int) PARTITION BY LIST (zone);
CREATE TABLE parts_1 PARTITION OF parts FOR VALUES IN (1);
SELECT outbox.capture('parts', aggregate_id => '{id}', update_event => 'grew', condition => 'tell() AND NEW.n > OLD.n');
CREATE TABLE parts_2 (n int, zone int, id int);
ALTER TABLE parts ATTACH PARTITION parts_2 FOR VALUES IN (2);
INSERT INTO parts VALUES (1, 1, 0), (2, 2, 0), (3, 1, 0), (4, 2, 9), (5, 1, 9);
SQL
is(ran_as('UPDATE parts SET n = 5, zone = CASE WHEN id IN (3, 5) THEN 2 ELSE zone END'), 'owner',
	'the condition runs as the owner in old and new partitions, and for rows that move');
is(events_of('parts'), 'grew 1, grew 3, grew 2', '... and decides');

as_owner(<<'SQL');
CREATE TABLE vips (id int);
INSERT INTO vips VALUES (1), (3);
CREATE FUNCTION is_vip(int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RETURN EXISTS (SELECT FROM vips WHERE id = $1); END $$;
CREATE TABLE visits (id int PRIMARY KEY);
GRANT ALL ON visits TO writer;
SELECT outbox.capture('visits', insert_event => 'vip', condition => $$is_vip(NEW.id) AND current_user = 'writer' AND pg_trigger_depth() = 0$$);
SQL
sql('SET ROLE writer; CREATE TEMP VIEW vips AS SELECT 2 AS id; SET search_path = pg_temp; INSERT INTO public.visits VALUES (1), (2)');
is(events_of('visits'), 'vip 1', 'a condition finds the owner\'s tables and not the writer\'s, and still knows who writes and from where');
like((sqlstates($node, 'postgres', 'GRANT CREATE ON SCHEMA public TO writer; SET ROLE writer; INSERT INTO visits VALUES (3)'))[0][1],
	qr/relation "vips" does not exist/, 'a schema in which other roles may create is not searched with the owner\'s rights');
is((sqlstates($node, 'postgres', 'GRANT CREATE ON SCHEMA public TO writer; SET ROLE owner; INSERT INTO visits VALUES (3)'))[0][0],
	'00000', '... unless the owner writes');

my $id = sql(q{SELECT id FROM outbox.captures WHERE captured = 'visits'::regclass});
sql('GRANT USAGE ON SCHEMA outbox TO writer');
like(
	(sqlstates($node, 'postgres', sprintf(q{SET ROLE writer; CREATE OR REPLACE TRIGGER outbox_capture_%06d_insert AFTER INSERT ON visits
		FOR EACH ROW WHEN (tell()) EXECUTE FUNCTION outbox.capture_row('%d')}, $id, $id)))[0][1],
	qr/must be owner of table visits/, 'the TRIGGER privilege is not enough to give a capture a condition');

# ---------------------------------------------------- casts and projections

as_owner(<<'SQL');
CREATE TYPE mood AS ENUM ('fine');
CREATE FUNCTION mood_json(mood) RETURNS json LANGUAGE sql AS 'SELECT to_json(public.tell())';
CREATE CAST (mood AS json) WITH FUNCTION mood_json;
CREATE TYPE day AS (mood mood);
CREATE TABLE moods (id int PRIMARY KEY, one mood, many mood[], day day);
SELECT outbox.capture('moods');
SQL
is(ran_as("INSERT INTO moods (id, $_->[1]) VALUES ($_->[0], '$_->[2]')"), 'owner', "a cast to json runs as the owner: column $_->[1]")
  foreach ([ 1, 'one', 'fine' ], [ 2, 'many', '{fine}' ], [ 3, 'day', '(fine)' ]);

as_owner(<<'SQL');
CREATE FUNCTION meddle() RETURNS boolean LANGUAGE sql AS $$SELECT set_config('search_path', 'trap', false) || set_config('work_mem', '77kB', false) <> ''$$;
CREATE TABLE meddled (id int PRIMARY KEY, mood mood);
CREATE FUNCTION project(text, meddled, meddled) RETURNS jsonb LANGUAGE sql AS 'SELECT to_jsonb(public.meddle())';
CREATE OR REPLACE FUNCTION mood_json(mood) RETURNS json LANGUAGE sql AS 'SELECT to_json(public.meddle())';
SQL
my $settings = q{SELECT current_setting('search_path'), current_setting('work_mem')};
foreach my $arguments (q{projection => 'project'}, q{condition => 'meddle()', columns => '{id}'}, q{columns => '{mood}'})
{
	as_owner("DELETE FROM meddled; SELECT outbox.uncapture('meddled'), outbox.capture('meddled', insert_event => 'made', $arguments)");
	is(sql("INSERT INTO meddled VALUES (1, 'fine'); $settings"), sql($settings), "the writer's settings are unchanged: $arguments");
}

as_owner(q{CREATE TABLE versioned (id int PRIMARY KEY, version int); SELECT outbox.capture('versioned', version_column => 'version',
	on_drift => 'warning');
	ALTER TABLE versioned ALTER version TYPE text; INSERT INTO versioned VALUES (1, 'first')});
is(sql(q{SELECT aggregate_version, headers ->> 'outbox-drift' FROM outbox.events WHERE aggregate_type = 'versioned'}),
	'|integer column "version" is missing', 'a version column that has become text does not publish an address in memory');

sql(q{CREATE SCHEMA closed; CREATE FUNCTION closed.project(text, meddled, meddled) RETURNS jsonb RETURN '1'::jsonb});
like(error_of(q{SELECT outbox.capture('meddled', projection => 'closed.project')}), qr/role owner may not call/,
	'a superuser cannot give a table a projection that its owner may not call');

# ------------------------------------------- functions that set their own path

as_owner(<<'SQL');
CREATE FUNCTION is_listed(int) RETURNS boolean LANGUAGE sql AS 'SELECT $1 IN (TABLE vips)';
CREATE FUNCTION wraps(int) RETURNS boolean RETURN is_listed($1);
CREATE OPERATOR @@@ (RIGHTARG = int, FUNCTION = is_listed);
CREATE OR REPLACE FUNCTION mood_json(mood) RETURNS json LANGUAGE sql AS 'SELECT json_agg(id) FROM vips';
CREATE TABLE guests (id int PRIMARY KEY, days day[]);
GRANT ALL ON guests TO writer;
SQL
my $path_remedy = q{SELECT remedy FROM outbox.lint() WHERE object = 'public.guests' AND problem ~ 'pg_temp'};
my $beside_shadow = q{BEGIN; SET LOCAL ROLE writer; CREATE TEMP TABLE vips AS SELECT 2 AS id;
	GRANT SELECT ON vips TO owner; INSERT INTO guests VALUES (1, '{(fine)}'), (2, NULL); RESET ROLE;
	SELECT payload FROM outbox.events WHERE aggregate_type = 'guests' ORDER BY position LIMIT 1; ROLLBACK};
foreach my $case (
	[ q{columns => '{id}', condition => 'is_listed(NEW.id)'}, 'is_listed', 'public', '{"id": 1}' ],
	[ q{columns => '{id}', condition => 'wraps(NEW.id)'}, 'is_listed', 'pg_temp, public', '{"id": 1}' ],
	[ q{columns => '{id}', condition => '@@@ NEW.id'}, 'is_listed', '"$user", "a"", pg_temp", public', '{"id": 1}' ],
	[ q{columns => '{days}'}, 'mood_json', 'public', '{"days": [{"mood": [1, 3]}]}' ])
{
	my ($arguments, $function, $path, $payload) = @$case;

	as_owner("SELECT outbox.uncapture('guests'), outbox.capture('guests', insert_event => 'came', $arguments);
		ALTER FUNCTION $function SET search_path = $path");
	isnt(sql($beside_shadow), $payload, "a temporary table decides the events: $arguments, with the path $path");
	as_owner(as_owner($path_remedy));
	is(sql($beside_shadow) . as_owner($path_remedy), $payload, '... until the remedy of lint() is followed');
}
as_owner(q{CREATE FUNCTION greet(text, guests, guests) RETURNS jsonb SET search_path = '' RETURN jsonb '1';
	SELECT outbox.capture('guests', projection => 'greet')});
like(as_owner($path_remedy), qr/greet.* = pg_temp;$/, 'lint() also checks the path of a projection');

# ------------------------------------------------------------ other tables

my $holder = $node->background_psql('postgres');
$holder->query_safe('BEGIN; LOCK TABLE parts');
is( (sqlstates($node, 'postgres', q{SET lock_timeout = '1s'; CREATE TABLE other (id int) PARTITION BY LIST (id); CREATE TABLE other_1 PARTITION OF other DEFAULT}))[0][0],
	'00000', 'a new partition of another table does not wait for a captured one');
$holder->quit;
is( (sqlstates($node, 'postgres', q{SET ROLE owner; SELECT outbox.rule_save('guard', 4000000000::oid, 'main',
	'{"aggregate_type": "t", "key_columns": ["id"], "any_event": false, "warns": false}')}))[0][0],
	'42501', 'nobody saves settings for a table that does not exist yet');

# -------------------------------------------------------------------- dumps

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump.sql';
$node->command_ok([ 'pg_dump', '-f', $dump, 'postgres' ], 'a dump');
sql('CREATE DATABASE restored');
$node->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $dump, 'restored' ], '... is restored');
my $triggers = q{SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid IN ('by_function'::regclass, 'parts_2'::regclass) ORDER BY 1};
is($node->safe_psql('restored', $triggers), sql($triggers), '... with the same triggers');
is(ran_as('INSERT INTO by_function VALUES (3)', 'restored'), 'owner', '... whose conditions run as the owner');

check_no_crash($node);
done_testing();
