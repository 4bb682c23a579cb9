# A capture of the kit lends no rights, and after a migration each write has its event or fails.
use strict;
use warnings;

use OutboxSource;
use OutboxTest;
use Test::More;

my $source = new_source('source');
$source->safe_psql('shop', q{CREATE ROLE writer LOGIN; CREATE ROLE other LOGIN; CREATE ROLE watcher LOGIN;
	GRANT CREATE ON SCHEMA public TO app, other; CREATE EXTENSION dblink;
	SELECT outbox.grant_producer('other'), outbox.grant_monitor('watcher')});

sub app { return source_sql($source, 'app', $_[0]) }
sub messages { return ($source->psql('shop', $_[1], extra_params => [ '-U', $_[0] ]))[2] }

sub problem
{
	return source_sql($source, 'watcher', q{SELECT detail FROM outbox.health() WHERE reason = 'capture_incomplete'});
}

# Removes and returns the events.
sub events
{
	return $source->safe_psql('shop', q{WITH e AS (DELETE FROM outbox.source_event RETURNING *)
		SELECT string_agg(substr(event_type, 3) || convert_from(payload, 'UTF8'), ' ' ORDER BY n) FROM e});
}

my $capture = q{SELECT outbox.capture('t', columns => '{id,v}')};
my $fresh = qq{SET client_min_messages = warning; DROP TABLE IF EXISTS t, u CASCADE;
	CREATE TABLE t (id int PRIMARY KEY, v int); GRANT INSERT ON t TO writer; $capture};

app("ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO writer; $fresh; CALL outbox.backfill('t')");
source_sql($source, 'writer', 'INSERT INTO t VALUES (1, 1)');
is(events(), 'created{"id":1,"v":1}', 'a writer needs only INSERT');
my $attach = q{CREATE TEMP TABLE t (id int, v int);
	CREATE TRIGGER x AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION outbox_capture_1_t(); INSERT INTO t VALUES (6, 6)};
like(messages('writer', $attach), qr/permission denied for function/, 'and cannot use the function for its own table');
app('GRANT EXECUTE ON FUNCTION outbox_capture_1_t TO PUBLIC');
like(messages('writer', $attach), qr/another owner/, 'not even after a grant');
is(events() . problem(), '', 'which leaves neither an event nor an alarm');
foreach my $role (qw(owner other))
{
	like(messages($role, "$_('t')"), qr/must be owner/, "$role may not $_")
	  foreach 'SELECT outbox.capture', 'SELECT outbox.uncapture', 'CALL outbox.backfill';
}
my $seen = 'SELECT (SELECT count(*) FROM outbox.captures), (SELECT count(*) FROM outbox.backfills)';
is_deeply([ map { source_sql($source, $_, $seen) } qw(app watcher other) ],
	[qw(1|1 1|1 0|0)], "only the table's owner and monitors see a capture");
like(messages('other', "INSERT INTO outbox.source_own_$_"), qr/check option/, "another producer cannot add a $_")
  foreach q{gap VALUES ('t', 'main')}, q{job VALUES ('t', 'main', 'x')};

# Each session has its plans from before the migration.
my $warm = 'BEGIN; INSERT INTO t VALUES (0, 0); DELETE FROM t; ROLLBACK';
foreach my $case (
	[ qq{RENAME TO u; CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1);
		SELECT outbox.capture('t', 't')},
		'u', '{"id":1,"v":2}', 'table public.t has taken its former name' ],
	[ 'ALTER id TYPE bigint, ALTER v TYPE text', 't', '{"id":1,"v":"2"}' ],
	[ 'ADD secret int', 't', '{"id":1,"v":2}' ])
{
	my ($change, $table, $row, $problem) = @$case;
	my $said = messages('app',
		"$fresh; $warm; ALTER TABLE t $change; INSERT INTO $table VALUES (1, 2); DELETE FROM $table");

	is($said . events(), "created$row deleted$row", "events go on after $change");
	is(problem() =~ s/^capture "main" of table public.$table: //r, $problem // '', 'and health() names what is wrong');
}
like(messages('app', q{ALTER TABLE t DROP v; CALL outbox.backfill('t')}), qr/ERROR: .* no longer has: v$/m,
	'a backfill refuses a listed column that is missing');
unlike(messages('app', "$fresh; CALL outbox.backfill('t')"), qr/WARNING|ERROR/, 'and no other');

app($fresh);
my $conninfo = source_conninfo($source, 'app');
$source->safe_psql('shop', qq{BEGIN ISOLATION LEVEL REPEATABLE READ;
	SELECT dblink_exec('$conninfo', 'ALTER TABLE t ALTER v TYPE text'); INSERT INTO t VALUES (1, 2); COMMIT});
is(events(), 'created{"id":1,"v":"2"}', 'a transaction that is older than the migration writes too');

app(qq{$fresh; CREATE TYPE shape AS ENUM ('curve');
	CREATE FUNCTION refuse(shape) RETURNS json LANGUAGE sql RETURN \$1::text::json;
	CREATE CAST (shape AS json) WITH FUNCTION refuse; SELECT outbox.uncapture('t'), outbox.capture('t')});
$source->safe_psql('shop', qq{BEGIN ISOLATION LEVEL REPEATABLE READ;
	SELECT dblink_exec('$conninfo', 'ALTER TABLE t DROP v, ADD s shape'); INSERT INTO t VALUES (1, 'curve'); COMMIT});
is(events(), 'created{"id":1,"s":"curve"}', 'also a new column whose cast refuses the value');

# Each case has the words of the hint, and the statement that follows them.
my $again = 'outbox.capture() again';
my $unforce = 'ALTER TABLE public.t NO FORCE ROW LEVEL SECURITY;';
foreach my $case (
	[ 'RENAME id TO k', 'key column missing', $again, $capture =~ s/id/k/r ],
	[ 'DROP id, ADD k serial PRIMARY KEY', 'key column missing', $again, $capture =~ s/id/k/r ],
	[ 'RENAME v TO w', 'a listed column was renamed or dropped', $again, $capture =~ s/v/w/r ],
	[ 'DROP v', 'a listed column was renamed or dropped', $again, $capture =~ s/,v//r ],
	[ 'OWNER TO other', 'owner changed', $again, "SET ROLE other; $capture" ],
	[ 'ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY', 'row security forced', $unforce, $unforce ])
{
	my ($change, $state, $hint, $remedy) = @$case;
	my $insert = 'INSERT INTO t VALUES (1), (2)';

	app($fresh);
	like(messages('postgres', "$warm; ALTER TABLE t $change; $insert"), qr/ERROR: .*HINT: .*\Q$hint/s,
		"$change: a write fails");
	is($source->safe_psql('shop', 'SELECT count(*) FROM t') . events(), 0, 'and leaves neither a row nor an event');
	like(problem(), qr/public.t: $state/, 'health() names the cause');
	$source->safe_psql('shop', "$remedy; $insert");
	like(problem() . events(), qr/^created\S+ created\S+$/, 'after the remedy, each row has its event');
	$source->safe_psql('shop', q{SELECT outbox.uncapture('t'); DROP TABLE t; DROP FUNCTION IF EXISTS outbox_capture_1_t});
}

app("$fresh; SELECT outbox.uncapture('t')");
like(messages('postgres', qq{\\set VERBOSITY verbose\nBEGIN ISOLATION LEVEL REPEATABLE READ;
		SELECT dblink_exec('$conninfo', \$x\$DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY);
			DO 'BEGIN PERFORM outbox.capture(''t''); END'\$x\$); INSERT INTO t VALUES (1)}),
	qr/ERROR: +40001/, 'a transaction that is older than the table is told to retry');

app("$fresh; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id) INITIALLY DEFERRED; $capture");
is( messages('app', q{INSERT INTO t VALUES (4); BEGIN; UPDATE t SET id = 3; UPDATE t SET id = 5; COMMIT;
		BEGIN ISOLATION LEVEL REPEATABLE READ; DELETE FROM t; COMMIT}) . problem(),
	'', 'a deferrable key fails no write by itself');
like(messages('postgres', qq{BEGIN ISOLATION LEVEL REPEATABLE READ;
		SELECT dblink_exec('$conninfo', 'INSERT INTO t VALUES (5, 1)'); INSERT INTO t VALUES (5); DELETE FROM t}),
	qr/ERROR: .*HINT: .*READ COMMITTED/s, "a write fails if its snapshot can hide a row with the deleted key");
is(messages('app', 'BEGIN; INSERT INTO t VALUES (6); DELETE FROM t WHERE id = 6; COMMIT') . problem(),
	'', 'and passes at the level that the hint names');
events();

app('ALTER TABLE t DISABLE TRIGGER USER');
like(problem(), qr/disabled/, 'health() reports disabled triggers');
like(messages('app', q{CALL outbox.backfill('t')}), qr/is not enabled/, 'and a backfill refuses them');

is( source_sql($source, 'app', qq{$fresh; BEGIN; INSERT INTO t SELECT generate_series(1, 300); DELETE FROM t;
		SELECT count(*) < 100 FROM pg_locks WHERE pid = pg_backend_pid(); COMMIT}),
	"\nt", 'rows take no room in the lock table');
is($source->safe_psql('shop', 'SELECT count(*), count(DISTINCT xmin::text) FROM outbox.source_event'),
	'600|1', 'and no transaction ids');

# The statistics of an empty table make a scan for each row look cheap.
app("$fresh; VACUUM ANALYZE t");
is( app(q{BEGIN; INSERT INTO t SELECT generate_series(1, 300); UPDATE t SET id = -id; ALTER TABLE t RENAME TO u;
		DELETE FROM u; SELECT seq_tup_read + pg_stat_get_xact_tuples_returned('t_pkey'::regclass) < 3000
		FROM pg_stat_xact_user_tables WHERE relname = 'u'}),
	't', 'no row causes a scan of the table');

app("$fresh; CREATE DOMAIN number AS int; ALTER TABLE t ALTER id TYPE number; $capture");
like(messages('app', 'ALTER TABLE t ALTER id TYPE bigint; INSERT INTO t VALUES (5e9); DELETE FROM t'),
	qr/ERROR: .*HINT: .*outbox.capture\(\) again/s, 'a delete fails if the key has outgrown its former domain');
is(messages('app', "$capture; DELETE FROM t"), '', 'until the hint is followed');

app("$fresh; ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, v)");
like(problem(), qr/no longer unique/, 'health() reports a primary key that has become wider');
is(app($capture) . problem(), '', 'until the capture has that key');

my $by_index = q{SELECT outbox.capture('t', aggregate_id => '{id}')};
my $nullable = "$fresh; SELECT outbox.uncapture('t'); ALTER TABLE t DROP CONSTRAINT t_pkey, ALTER id DROP NOT NULL";
like(messages('app', "$nullable, ADD UNIQUE (id); $by_index"), qr/ERROR: .* can be null.*HINT: .*NOT NULL/s,
	'capture() refuses a unique index that allows NULL');
is(messages('app', "ALTER TABLE t ALTER id SET NOT NULL; $by_index") . problem(), '', 'until the hint is followed');
is(messages('app', "$nullable, ADD UNIQUE NULLS NOT DISTINCT (id); $by_index") . problem(),
	'', 'an index that allows only one NULL will do');
like(messages('app', "$nullable, ADD UNIQUE (id), ADD PRIMARY KEY (v); $by_index"),
	qr/ERROR: .* can be null/, 'capture() also refuses it beside a primary key');

app("$fresh; CREATE TABLE u (PRIMARY KEY (id)) INHERITS (t)");
like(problem(), qr/inherits from it/, 'health() reports a child, whose rows fire no trigger of the parent');
is(app(q{SELECT outbox.capture('u', 't')}) . problem(), '', 'until that is captured too');

my $swap = 'CREATE TABLE copy (LIKE t INCLUDING ALL); ALTER TABLE t RENAME TO u; ALTER TABLE copy RENAME TO t';
app("SELECT outbox.uncapture('u'); $fresh; $swap");
like(problem(), qr/public.t has no capture/, 'health() reports a table that was swapped in');
like(app(q{SELECT outbox.capture('t', 't')}) . problem(), qr/^capture "main" of table public.u: [^;]*$/,
	'then only the old table');
is(app(q{SELECT outbox.uncapture('u')}) . problem(), 't', 'until that is uncaptured');
app("$fresh; $swap; DROP TABLE u CASCADE");
like(problem(), qr/public.t has no capture/, 'also when the former table is gone');
is(app(q{SELECT outbox.uncapture('t')}) . problem(), 'f', 'unless uncapture() says that this is meant');
is(app("$fresh; DROP TABLE t CASCADE") . problem(), '', 'a table that is only dropped raises no alarm');

my $long = 'x' x 60;
app("CREATE TABLE $long (id int PRIMARY KEY); SELECT outbox.capture('$long'); DROP TABLE $long CASCADE");
$source->safe_psql('shop', "CREATE TABLE $long (id int PRIMARY KEY)");
like(problem(), qr/$long has no capture/, 'a replacement is reported even with a long name and another owner');
my ($leftover) = problem() =~ /role app has left the function (\S+\(\))/;
is(app('DROP FUNCTION IF EXISTS ' . ($leftover // 'unnamed')) . problem(), '', 'until the named function is dropped');
$source->safe_psql('shop', "DROP TABLE $long");

SKIP:
{
	skip('needs PostgreSQL 18', 5) if app('SHOW server_version_num') < 180000;

	app("$fresh; CREATE TABLE u (room int4range, during daterange, PRIMARY KEY (room, during WITHOUT OVERLAPS))");
	like(messages('app', q{SELECT outbox.capture('u')}), qr/no B-tree index/, 'a temporal key is refused');
	is( messages('app', q{CREATE UNIQUE INDEX ON u (room, during); SELECT outbox.capture('u');
			INSERT INTO u VALUES ('[1,1]', '(,)'); SET client_min_messages = warning; CALL outbox.backfill('u');
			DELETE FROM u; SELECT outbox.uncapture('u')}),
		'', 'until it has an ordinary index');

	app(q{SELECT outbox.capture('t'); ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * v) VIRTUAL});
	like(problem(), qr/virtual column/, 'health() reports a new virtual column');
	like(messages('app', q{SELECT outbox.capture('t')}), qr/virtual column "twice"/, 'which capture() refuses');
	is(app($capture) . problem(), '', 'unless it is left out');
}

done_testing();
