# No result, and no byte of an event, depends on the settings of the session that installs, calls or writes.

use strict;
use warnings;

use OutboxHistory;
use OutboxReplay;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my %settings = (
	DateStyle => [ 'ISO, MDY', 'SQL, DMY' ],
	TimeZone => [ 'UTC', 'Asia/Kolkata' ],
	IntervalStyle => [qw(postgres sql_standard)],
	extra_float_digits => [ 1, -12 ],
	bytea_output => [qw(hex escape)],
	xmlbinary => [qw(base64 hex)],
	standard_conforming_strings => [qw(on off)],
	array_nulls => [qw(on off)],
	transform_null_equals => [qw(off on)],
	quote_all_identifiers => [qw(off on)],
	search_path => [qw(public outbox)]);
my ($locale) = grep { /^(?:de_DE|fr_FR|en_IN)/ } split(/\n/, (run_command([qw(locale -a)]))[0]);
$settings{$_} = [ 'C', $locale // 'POSIX' ] foreach qw(lc_monetary lc_numeric lc_time);
my @sides = qw(usual opposite);

sub setting_statements
{
	my ($side, $start) = @_;

	return join('', map { "$start $_ = '$settings{$_}[ $side eq 'opposite' ]';\n" } sort keys %settings);
}

my $nats = OutboxNats->start(max_payload => 4096);
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => "jit = off\nmax_worker_processes = 16\nlog_statement = none");
use_node($node);
my $as_usual = setting_statements('usual', 'SET');
my $as_opposite = setting_statements('opposite', 'SET');

# ---------------------------------------------------------------- installation

# Each database has the settings of its side, so its workers have them, too.
foreach my $db (@sides)
{
	$nats->tool('create', $db, "$db.>");
	sql_in('postgres', "CREATE DATABASE $db;" . setting_statements($db, "ALTER DATABASE $db SET") . qq{
		ALTER DATABASE $db SET outbox.stream = '$db'; ALTER DATABASE $db SET outbox.subject_template = '$db.{aggregate_id}.{event_path}'});
	sql_in($db, 'CREATE EXTENSION outbox');
}
my $definitions = $as_usual . q{
	SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace ORDER BY oid;
	SELECT pg_get_viewdef(oid) FROM pg_class WHERE relnamespace = 'outbox'::regnamespace AND relkind = 'v' ORDER BY oid;
	SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'outbox'::regnamespace ORDER BY oid};
my ($usual, $opposite) = map { [ split(/\n/, sql_in($_, $definitions)) ] } @sides;
is_deeply($opposite, $usual, 'the installed objects are the same');

# The calls below don't reach every branch, so the bodies that each session parses are searched as well.
sub has_ambiguous_literal
{
	my ($source) = @_;

	return scalar grep { /^'.*\\/s } $source =~ /(--[^\n]*|\bE'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|(\$\w*\$).*?\2)/sg;
}
is_deeply([ map { $_->[0] } grep { has_ambiguous_literal(pack('H*', $_->[1] // '')) } map { [ split(/\|/) ] } split(/\n/, sql_in('usual',
	q{SELECT proname, encode(convert_to(prosrc, 'UTF8'), 'hex') FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace})) ],
	[], 'no function has a backslash in a plain string');

# ----------------------------------------------------- every way to make an event

my $tables = <<'SQL';
CREATE TYPE public.pair AS (at timestamptz, f float8);
CREATE TABLE public.rows (id timestamptz PRIMARY KEY, d date, i interval, f float8, b bytea, r tstzrange, a float8[], p public.pair, c regclass, t text);
CREATE TABLE public.legacy (LIKE public.rows INCLUDING ALL);
CREATE FUNCTION public.fill(target regclass, day integer) RETURNS void LANGUAGE plpgsql AS $f$ BEGIN
    EXECUTE format($$INSERT INTO %s SELECT t, '2026-02-01', '1 day 2 hours', pi(), decode('00ff', 'hex'), tstzrange(t, NULL), ARRAY[pi(), NULL],
                     ROW(t, pi())::public.pair, 'public.rows', NULL FROM make_timestamptz(2026, 2, %s, 20, 0, 0, 'UTC') t$$, target, day);
END $f$;
CREATE FUNCTION public.project(op text, old public.rows, new public.rows) RETURNS jsonb LANGUAGE plpgsql AS $$ BEGIN
    RETURN jsonb_build_array(new::text, 'a\b', '{NULL}'::text[], new.t = NULL);
END $$;
CREATE FUNCTION public.handle(outbox.message) RETURNS void LANGUAGE sql AS '';
SQL
my $row_text = q{concat(r, 1234.5::money, to_char(id, 'TMMonth'), xmlelement(name x, b), 'a\b', '{NULL}'::text[], t = NULL, '01/02/2026'::date, '2026-02-01'::timestamptz)};
my $events = <<"SQL";
SELECT outbox.enqueue('a', '1', 'call.json', '{"f": 3.141592653589793}', occurred_at => '2026-02-01 20:00+00', headers => '{"k": "v"}');
SELECT outbox.enqueue('a', 2.50, 'call.numeric', '1'), outbox.enqueue_text('a', '1', 'call.text', 'x'), outbox.enqueue_bytes('a', '1', 'call.bytes', decode('00ff', 'hex'));
SELECT outbox.enqueue_many('{a}', '{1}', '{call.many}', '{1}');
INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload_bytes) VALUES ('a', '1', 'view', decode('00ff', 'hex'));
SELECT outbox.capture('public.rows', header_columns => '{"at": "id", "f": "f", "i": "i"}', old_values => true,
                      condition => \$\$'01/02/2026'::date = '2026-01-02' AND '2026-02-01'::timestamptz = '2026-02-01 00:00+00'\$\$);
SELECT outbox.capture('public.rows', name => 'projected', insert_event => 'projected', projection => 'public.project');
SELECT public.fill('public.rows', 1); UPDATE public.rows SET f = f / 3; DELETE FROM public.rows;
SELECT public.fill('public.legacy', 1);
SELECT outbox.adopt('public.legacy', aggregate_type => \$\$'a'\$\$, aggregate_id => 'f', event_type => \$\$'adopted'\$\$, payload => \$\$$row_text\$\$, backlog => 'true');
SELECT public.fill('public.legacy', 2);
SQL
my $query = "SELECT 1 AS position, gen_random_uuid() AS event_id, 'a' AS aggregate_type, id AS aggregate_id, 'query' AS event_type, $row_text AS payload,"
  . " now() AS created_at FROM public.legacy r WHERE id < '2026-02-02'";
my $last_minutes = q{from_time => now() - interval '50 min', to_time => now()};

sub messages
{
	my ($db) = @_;
	my $varies = qr/^(?:Nats-|ce-(?:id|source|time)$|x-(?:original|replay-batch))/;

	return [ sort map { join("\n", $_->{subject} =~ s/^$db//r, $_->{payload}, sort map { "@$_" } grep { $_->[0] !~ $varies } @{ $_->{all_headers} }) } $nats->dump($db) ];
}

foreach my $db (@sides)
{
	sql_in($db, $as_usual . $tables);
	my (undef, undef, $err) = $node->psql($db, $events, on_error_stop => 0);
	is($err, '', "$db: events are made");
	ok(wait_published($node, $db), "$db: and published");
	is(dry_run($node, $db, $last_minutes), 12, "$db: a dry run finds those of the last minutes");
	foreach my $arguments ($last_minutes, "$last_minutes, query => 'SELECT * FROM outbox.events'", "query => \$q\$$query\$q\$")
	{
		ok(wait_replay($node, $db, start_replay($node, $db, "$arguments, target_stream => '$db'"), 'done'), "$db: a replay is done");
	}
	is($nats->info($db)->{messages}, 3 * 12 + 1, "$db: the replays have sent everything");
}
is_deeply(messages('opposite'), messages('usual'), 'the messages are the same, byte for byte');

# A dump of 1.0.0 restores the function of an adoption with fewer settings.
my $finding = q{SELECT remedy FROM outbox.lint() WHERE problem = 'was adopted by version 1.0.0'};
sql_in('opposite', 'ALTER FUNCTION public.outbox_adopted_legacy() RESET bytea_output');
like(my $remedy = sql_in('opposite', $finding), qr/^ALTER FUNCTION/, 'lint() reports an adoption that depends on the writer');
is(sql_in('opposite', "$remedy $finding"), '', 'and its remedy mends it');

# ------------------------------------------------------- every function and view

# There is something to report: findings of lint(), a dead letter, and events that are never due.
sql_in('usual', q{
	CREATE ROLE app LOGIN;
	BEGIN; SELECT outbox.subscribe('x', 'x', 'public.handle'); SELECT outbox.pause_subscription('x', 'x'); COMMIT;
	CREATE FUNCTION public.tell() RETURNS void LANGUAGE sql AS $$SELECT pg_notify('a', 'b')$$;
	CREATE TABLE public.swept (id int PRIMARY KEY);
	SELECT outbox.enqueue_text('big', '1', 'e', repeat('x', 5000));
	SELECT outbox.enqueue('never', t::text, 'e', '1', not_before => t) FROM unnest('{infinity, -infinity, 294276-01-01}'::timestamptz[]) t;
	SELECT outbox.pause('x', reason => 'for a finding of health()')});
ok(wait_for_query($node, 'usual', 'SELECT count(*) = 1 FROM outbox.dead_letters'), 'an event is dead');
like(($node->psql('usual', 'SELECT outbox.report_html()'))[1], qr{never.*</html>}s, 'the report shows an event that is never due');

# Unless a parameter's name gives a value, its type does. Three functions are left out, since a rollback doesn't undo them.
my @calls = split(/\n/, sql_in('usual', <<'SQL'));
WITH arguments AS (
    SELECT p.oid, a.nr, a.nr <= p.pronargs - p.pronargdefaults AS required, p.proargnames[a.nr] AS name,
           CASE WHEN a.nr = p.pronargs AND p.provariadic <> 0 THEN 'VARIADIC ' ELSE '' END || quote_ident(nullif(p.proargnames[a.nr], '')) || ' => ' AS label,
           CASE WHEN t.typtype = 'p' THEN '1' ELSE format('%L::%s', coalesce(
               CASE WHEN t.typcategory <> 'A' THEN '{"subject": "usual.x", "target_prefix": "r.s", "ack_wait": "1 min", "on_conflict": "return",
                   "content_type": "text/plain", "dataschema": "urn:x", "retention": "1 day 2 hours"}'::json ->> p.proargnames[a.nr] END,
               '{"regclass": "public.swept", "regproc": "public.handle", "name": "app", "uuid": "00000000-0000-4000-8000-000000000001"}'::json ->> t.typname,
               CASE WHEN t.typcategory IN ('N', 'B') THEN '1' WHEN t.typcategory = 'T' THEN '0' WHEN t.typcategory IN ('S', 'Z') THEN 'x'
                    WHEN t.typcategory = 'D' THEN '2026-01-02 20:00+00' WHEN t.typcategory IN ('A', 'U') THEN '{}' END), t.oid::regtype) END AS value
    FROM pg_proc p, unnest(p.proargtypes::oid[]) WITH ORDINALITY a (type, nr) JOIN pg_type t ON t.oid = a.type
    WHERE p.pronamespace = 'outbox'::regnamespace)
SELECT DISTINCT format('SELECT outbox.%I(%s)', p.proname,
    (SELECT string_agg(concat(a.label, a.value), ', ' ORDER BY a.nr) FROM arguments a
     WHERE a.oid = p.oid AND (a.required OR a.name IN ('timeout', 'wait', 'dry_run') OR a.name = ANY (v.optional) OR v.optional IS NULL)))
FROM pg_proc p JOIN outbox.privileges g ON g.object = p.proname,
     (VALUES ('{}'::text[]), ('{subject, target_prefix}'), (NULL)) v (optional)
WHERE p.pronamespace = 'outbox'::regnamespace AND p.prokind = 'f' AND p.prorettype <> 'trigger'::regtype
  AND p.proname NOT IN ('reset', 'reset_stats', 'claim')
UNION
SELECT format('SELECT v FROM outbox.%I v', c.relname) FROM pg_class c JOIN outbox.privileges g ON g.object = c.relname
WHERE c.relnamespace = 'outbox'::regnamespace AND c.relkind = 'v'
ORDER BY 1
SQL
cmp_ok(scalar @calls, '>', 150, 'the catalog gives the calls');

# The values of a result are written as text under the usual settings, so only text that the extension made can differ.
my $try = <<"SQL";
CREATE FUNCTION pg_temp.show(anyelement) RETURNS text LANGUAGE sql @{[ $as_usual =~ s/;\n/ /gr ]} AS 'SELECT \$1::text';
CREATE FUNCTION pg_temp.try(call text) RETURNS text LANGUAGE plpgsql AS \$\$
DECLARE
    state text; message text; detail text; hint text;
BEGIN
    EXECUTE format('WITH r (v) AS MATERIALIZED (%s) SELECT string_agg(pg_temp.show(v), '' '' ORDER BY pg_temp.show(v)) FROM r', call) INTO message;
    RAISE SQLSTATE 'OK000' USING MESSAGE = coalesce(message, 'null');
EXCEPTION WHEN OTHERS THEN
    GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, message = MESSAGE_TEXT, detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
    RETURN translate(concat_ws(' ', state, message, detail, hint), chr(10), ' ');
END \$\$;
SQL

# New ids and the clock differ from call to call. Times in another style than ISO and UTC stay, and so show a difference.
sub without_time
{
	my ($result) = @_;

	$result =~ s/\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b/id/g;
	$result =~ s/\d\d:\d\d:\d\d\.\d+/time/g;
	return $result =~ /<html/ ? $result =~ s/[\d.]+(?:&nbsp;(?:&micro;)?\w+)?/0/gr : $result;
}

sub results
{
	my ($session, @statements) = @_;

	return map { without_time($_) } split(/\n/, sql_in('usual', join('', $try, $session, map { "SELECT pg_temp.try(\$call\$$_\$call\$);\n" } @statements)));
}

# Workers change figures between two calls, so calls that differ are repeated. A real difference never goes away.
my @differing = @calls;
my (@first, @details);
my $agree = wait_until(60, sub {
	my @one = results($as_usual, @differing);
	my @other = results($as_opposite, @differing);
	my @places = grep { $one[$_] ne $other[$_] } 0 .. $#differing;

	@first = @one unless @first;
	@details = map { "$differing[$_]\n" . excerpts($one[$_], $other[$_]) } @places;
	@differing = @differing[@places];
	return !@differing;
});
ok($agree, 'every function and view gives the same result') or diag(join("\n", @details));
is(scalar @first, scalar @calls, 'all calls have run');
is_deeply([ @calls[ grep { $first[$_] =~ /^22008/ } 0 .. $#calls ] ], [], 'none fails on an infinite or distant time');
cmp_ok(scalar(grep { /^OK000/ } @first), '>', @calls / 2, 'most of them succeed');

sub excerpts
{
	my (@results) = @_;
	my $same = ($results[0] ^ $results[1]) =~ /[^\0]/ ? $-[0] : 0;

	return join("\n", map { '  ' . substr($_, $same > 60 ? $same - 60 : 0, 160) } @results);
}

check_no_crash($node);
done_testing();
