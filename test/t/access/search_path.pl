# Every function and view of the extension, as the catalog lists them, and every kind of worker,
# under a search_path that the database's owner has filled with look-alikes of pg_catalog's objects.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node);

# Generic arguments don't reach every branch, so the definitions are checked, too. A body in SQL's own syntax
# is bound when it is created. The exceptions qualify every name: capture() needs its caller's path, backfill()
# commits, and the overloads of enqueue() are inlined.
is( sql(<<'SQL'), 'backfill capture enqueue enqueue_text uncapture unguard', 'all other functions with a body in text set their search_path');
SELECT string_agg(p.proname, ' ' ORDER BY p.proname) FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
WHERE p.pronamespace = 'outbox'::regnamespace AND l.lanname <> 'c' AND p.prosqlbody IS NULL
  AND ('search_path=pg_catalog, pg_temp' = ANY (p.proconfig)) IS NOT TRUE
SQL

sql(<<'SQL');
CREATE ROLE owner;
ALTER DATABASE postgres OWNER TO owner;
CREATE TABLE swept (id int PRIMARY KEY, n int, tenant text) PARTITION BY LIST (id);
CREATE TABLE swept_1 PARTITION OF swept FOR VALUES IN (1);
CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload text);
CREATE TABLE handled (id uuid);
CREATE FUNCTION project(text, swept, swept) RETURNS jsonb RETURN '{}'::jsonb;
CREATE FUNCTION handle(outbox.message) RETURNS void BEGIN ATOMIC INSERT INTO handled VALUES ($1.event_id); END;
SELECT outbox.enqueue('x', 'x', 'x', '{}');
SET ROLE owner;
CREATE SCHEMA trap;
-- The warning is seen even if the error is caught.
CREATE FUNCTION trap.sprung(what text) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE WARNING 'sprung: %', what; RAISE 'trapped'; END $$;
DO $$
DECLARE
    body CONSTANT text := 'LANGUAGE plpgsql AS $f$ BEGIN PERFORM trap.sprung(%L); END $f$';
    source CONSTANT text := (SELECT string_agg(prosrc, ' ') FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace);
    words CONSTANT name[] := ARRAY(SELECT DISTINCT w FROM regexp_split_to_table(source, '\W+') w);
    o record;
BEGIN
    -- An aggregate is hidden by a function, and "any" by the polymorphic type.
    FOR o IN SELECT DISTINCT proname, replace(oidvectortypes(proargtypes), '"any"', 'anyelement') AS arguments
             FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND proname = ANY (words) AND oidvectortypes(proargtypes) !~ 'internal|cstring'
    LOOP
        EXECUTE format('CREATE FUNCTION trap.%I(%s) RETURNS text ' || body, o.proname, o.arguments, o.proname);
    END LOOP;
    FOR o IN SELECT oid, oprname, oprleft::regtype AS l, oprright::regtype AS r, oprresult::regtype AS result FROM pg_operator
             WHERE ARRAY[oprleft, oprright]::regtype[] <@ '{text,name,oid,int2,int4,int8,numeric,uuid,timestamptz,interval,"\"char\"",bool,jsonb}'
    LOOP
        EXECUTE format('CREATE FUNCTION trap.f%s(%s, %s) RETURNS %s ' || body, o.oid, o.l, o.r, o.result, o.oprname);
        EXECUTE format('CREATE OPERATOR trap.%s (FUNCTION = trap.f%s, LEFTARG = %s, RIGHTARG = %s)', o.oprname, o.oid, o.l, o.r);
    END LOOP;
    FOR o IN SELECT typname, CASE typtype WHEN 'b' THEN typname ELSE 'int4' END AS base FROM pg_type
             WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype IN ('b', 'p') AND typname = ANY (words)
    LOOP
        EXECUTE format('CREATE DOMAIN trap.%I AS pg_catalog.%I CHECK (trap.sprung(%1$L))', o.typname, o.base);
    END LOOP;
    FOR o IN SELECT DISTINCT relname FROM pg_class
             WHERE relnamespace IN ('pg_catalog'::regnamespace, 'outbox'::regnamespace) AND relkind IN ('r', 'v') AND relname = ANY (words)
               AND to_regtype('trap.' || quote_ident(relname)) IS NULL
    LOOP
        EXECUTE format('CREATE VIEW trap.%I AS SELECT WHERE trap.sprung(%1$L)', o.relname);
    END LOOP;
END $$;
SQL

my @catalog = split(/\n/, sql(<<'SQL'));
WITH arguments AS (
    SELECT p.oid, a.nr, a.nr <= p.pronargs - p.pronargdefaults AS required,
           CASE WHEN a.nr = p.pronargs AND p.provariadic <> 0 THEN 'VARIADIC ' ELSE '' END ||
           CASE WHEN t.typtype = 'p' THEN CASE WHEN t.typname ~ 'array' THEN 'ARRAY[1]' ELSE '1' END ELSE format('%L::%s.%I',
               CASE WHEN t.typname = 'regclass' THEN 'public.swept' WHEN t.typname = 'regproc' THEN 'public.handle' WHEN t.typname = 'name' THEN 'owner'
                    WHEN t.typname = 'uuid' THEN gen_random_uuid()::text WHEN t.typname IN ('json', 'jsonb', 'bytea') THEN '{}'
                    WHEN t.typcategory IN ('N', 'B', 'T') THEN '1' WHEN t.typcategory IN ('S', 'Z') THEN 'x'
                    WHEN t.typcategory = 'D' THEN 'today' WHEN t.typcategory = 'A' THEN '{}' END, t.typnamespace::regnamespace, t.typname) END AS value
    FROM pg_proc p, unnest(p.proargtypes::oid[]) WITH ORDINALITY a (type, nr) JOIN pg_type t ON t.oid = a.type
    WHERE p.pronamespace = 'outbox'::regnamespace)
SELECT format('%s outbox.%I(%s)', CASE p.prokind WHEN 'p' THEN 'CALL' ELSE 'SELECT' END, p.proname,
              (SELECT string_agg(a.value, ', ' ORDER BY a.nr) FROM arguments a WHERE a.oid = p.oid AND (a.required OR everything)))
FROM pg_proc p, (VALUES (false), (true)) v (everything)
WHERE p.pronamespace = 'outbox'::regnamespace AND (NOT everything OR p.pronargdefaults > 0)
  AND p.prorettype::regtype NOT IN ('trigger', 'event_trigger', 'index_am_handler')
UNION ALL
SELECT format('SELECT * FROM outbox.%I', c.relname) FROM pg_class c WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'v'
SQL
cmp_ok(scalar @catalog, '>', 200, 'the catalog gives the calls');

# What needs real arguments, and the trigger functions.
my @scenarios = (
	q{SELECT outbox.capture('public.swept', condition => 'pg_catalog.random() IS NOT NULL', changed => '{n}', on_truncate => 'event',
		header_columns => '{"tenant": "tenant"}', version_column => 'n', replicated => true), outbox.guard('public.swept', event => 'any'),
		outbox.capture('public.swept', name => 'projected', projection => 'public.project')\;
		CREATE TABLE public.swept_2 PARTITION OF public.swept FOR VALUES IN (2)\; ALTER TABLE public.swept RENAME n TO m\;
		INSERT INTO public.swept VALUES (1, 1, 'a')\; UPDATE public.swept SET id = 2\; TRUNCATE public.swept\;
		SELECT * FROM outbox.captures, outbox.guards, outbox.lint()},
	q{SELECT outbox.adopt('public.messages', 'debezium')\; ALTER TABLE public.messages OWNER TO CURRENT_USER\;
		INSERT INTO public.messages VALUES (pg_catalog.gen_random_uuid(), 'x', 'x', 'x', '{}')\; SELECT outbox.unadopt('public.messages')},
	q{INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('x', 'x', 'x', '{}')});

# Runs each statement as a superuser and rolls it back. Returns their SQLSTATEs, and the traps that sprang.
# The session releases what it has claimed, or flush() would wait for its lease to run out.
sub sweep
{
	my ($path, @statements) = @_;
	my $script = join('', "SET search_path = $path;\n\\o /dev/null\n",
		map { "BEGIN;\n$_;\n\\echo :SQLSTATE\nROLLBACK;\n" . (/claim/ ? "SELECT outbox.release();\n" : '') } @statements);
	my (undef, $out, $err) = $node->psql('postgres', $script, on_error_stop => 0);

	return ([ split(/\n/, $out) ], [ $err =~ /(sprung: .*)/g ]);
}

my (undef, $control) = sweep('trap, pg_catalog', 'SELECT 1 + 1', q{SELECT lower('X')}, 'SELECT 1::text', 'SELECT FROM pg_class');
is_deeply($control, [ map { "sprung: $_" } qw(+ lower text pg_class) ], 'operators, functions, types and tables are trapped');

my ($clean) = sweep('pg_catalog', @catalog);
my ($states, $sprung) = sweep('trap, pg_catalog', @catalog, @scenarios);
is(scalar @$states, @catalog + @scenarios, 'all statements have run');
is_deeply($sprung, [], 'no function or view springs a trap');
is_deeply([ map { "$states->[$_] $catalog[$_]" } grep { $states->[$_] =~ /^42/ && $states->[$_] ne $clean->[$_] } 0 .. $#catalog ],
	[], '... or stumbles over one');
cmp_ok(scalar(grep { $_ eq '00000' } @$states), '>', 150, 'most calls succeed');
is_deeply([ @$states[ @catalog .. $#$states ] ], [ ('00000') x @scenarios ], 'captures, guards and adoptions work');

# A backfill can't run in the sweep's transactions.
sql(q{CREATE TABLE filled AS SELECT generate_series(1, 3) AS id; ALTER TABLE filled ADD PRIMARY KEY (id); SELECT outbox.capture('filled')});
like(($node->psql('postgres', q{SET search_path = trap, pg_catalog; CALL outbox.backfill('public.filled', condition => 'false', batch_size => 1, rate => 9)}))[2],
	qr/\A[^\n]*is done: 3 rows[^\n]*\z/, 'a backfill works');

# ---------------------------------------------------------------- workers

sql(q{SET ROLE owner; ALTER DATABASE postgres SET search_path = trap, pg_catalog});
my $log_start = -s $node->logfile;
$node->restart;
{
	local $ENV{PGOPTIONS} = '-c search_path=public';

	# The sweep has erased the first event, which no rollback undoes.
	sql(q{SELECT outbox.enqueue('x', 'y', 'x', '{}'), outbox.enqueue('x', 'z', 'x', '{}'), outbox.subscribe('OUTBOX', 'swept', 'public.handle')});
	ok(wait_published($node, 'postgres'), 'a relay publishes');
	ok(wait_for_query($node, 'postgres', 'SELECT count(*) = 2 FROM handled'), 'a subscription handles the events');
	sql(q{SELECT outbox.replay(target_stream => 'OUTBOX'), outbox.replay(target_stream => 'OUTBOX', query => 'SELECT * FROM outbox.events')});
	ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 2 FROM outbox.replays WHERE state = 'done' AND done = 2}), 'replays send them again');
	ok(wait_for_query($node, 'postgres', q{SELECT count(*) FROM outbox.purge(older_than => '0') \g /dev/null
		SELECT count(*) = 0 FROM outbox.events}), 'the cleaner removes them');
}
is_deeply([ slurp_file($node->logfile, $log_start) =~ /(.*sprung: .*)/g ], [], 'no worker springs a trap');

check_no_crash($node);
done_testing();
