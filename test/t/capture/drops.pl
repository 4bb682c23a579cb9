# A migration cannot drop a captured or adopted table until it has ended the capture or the adoption, in both editions.
# Commands that tear a database down still pass, and a dump restores with --clean.

use strict;
use warnings;

use OutboxDocs;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $COLUMNS = '(id int PRIMARY KEY, total int)';
my %CALLS = (
	uncapture => q{SELECT outbox.capture('app."T"', 'order')},
	unadopt => q{SELECT outbox.adopt('app."T"', aggregate_type => '''order''', aggregate_id => 'id',
		event_type => '''placed''', payload => 'total::text', backlog => 'false')});
my $DROP = 'DROP TABLE app."T"';
my $CREATE = qq{CREATE TABLE app."T" $COLUMNS};
my $PARTITIONED = qq{$CREATE PARTITION BY LIST (id); CREATE TABLE app.first PARTITION OF app."T" FOR VALUES IN (0);
	CREATE TABLE app.rest PARTITION OF app."T" DEFAULT};
my $RENAME = qq{ALTER TABLE app."T" RENAME TO former; $CREATE};
my $RENAME_TRIGGERS = q{SELECT format('ALTER TRIGGER %I ON app."T" RENAME TO %I', tgname, 'x' || tgname)
	FROM pg_trigger WHERE tgrelid = 'app."T"'::regclass \gexec
	SELECT};
my $DROP_TRIGGERS = q{SELECT format('DROP TRIGGER %I ON app."T"', tgname) FROM pg_trigger
	WHERE tgrelid = 'app."T"'::regclass \gexec
	SELECT};
my $DUMP_SETTINGS = 'SET check_function_bodies = off; SET row_security = off';
my $REFUSED = qr/ERROR: +2BP01:/;

my $node = new_cluster('main', extra => "outbox.workers = 0\nclient_min_messages = error");
my ($db, $row);

# A restore's tools have their own names, and a migration has another.
delete $ENV{PGAPPNAME};

# Runs SQL in one transaction, and returns its error.
sub migrate
{
	my ($sql, $role) = @_;

	local $ENV{PGAPPNAME} = 'migration';
	return ($node->psql($db, "\\set VERBOSITY verbose\nBEGIN; $sql; COMMIT",
		extra_params => [ '-U', $role // 'app' ]))[2];
}

sub fresh
{
	my @statements = ('DROP SCHEMA IF EXISTS app CASCADE; CREATE SCHEMA app', @_);

	return source_sql($node, 'app', join('; ', @statements), $db);
}

sub events_of_a_row
{
	$row++;
	$node->safe_psql($db, qq{INSERT INTO app."T" VALUES ($row, 1)});
	return $node->safe_psql($db, "SELECT count(*) FROM outbox.events WHERE aggregate_id = '$row'");
}

# The extension's hint has the statement. With the kit, PostgreSQL names a function, whose name tells the call.
sub remedy_in
{
	my ($error) = @_;

	return $1 if $error =~ /^HINT: .*?(SELECT .*?);/m;
	return "SELECT outbox.$1('$2')" if $error =~ /function \S*outbox_(\w+)_before_drop\((.*?)\) depends/;
	return 'no remedy';
}

sub check_refusals
{
	my ($ending, $call) = @_;
	my $where = "$db, $ending";

	foreach my $case (
		[ 'drop and create', $CREATE, 'SELECT', "$DROP; $CREATE" ],
		[ 'swap and drop', $CREATE, $RENAME, 'DROP TABLE app.former' ],
		[ 'drop with renamed triggers', $CREATE, $RENAME_TRIGGERS, "$DROP; $CREATE" ],
		$db eq 'postgres' ? [ 'DROP TRIGGER', $CREATE, 'SELECT', $DROP_TRIGGERS ] : (),
		[ 'drop a partitioned table', $PARTITIONED, 'SELECT', "$DROP; $CREATE" ])
	{
		my ($name, $create, $before, $drop) = @$case;

		fresh($create, $call);
		my $error = migrate("$before; $drop");

		like($error, $REFUSED, "$where: $name is refused");
		is(events_of_a_row(), 1, '... and a row still has its event');
		is(migrate(join('; ', $before, remedy_in($error), $drop, $call)), '', '... the remedy lets it pass');
		is(events_of_a_row(), 1, '... and a row of the new table has its event');
	}
	is(migrate("SELECT outbox.$ending('app.\"T\"'); $DROP; DROP SCHEMA app"), '', "$where: nothing stays behind");
	return;
}

sub check_ordinary_work
{
	my ($ending, $call) = @_;
	my $where = "$db, $ending";

	fresh($PARTITIONED, $call);
	is(migrate('DROP TABLE app.first'), '', "$where: a partition can be dropped");
	is(migrate('ALTER TABLE app."T" ADD note text DEFAULT random(); ALTER TABLE app."T" RENAME note TO remark;
		ALTER TABLE app."T" ALTER total TYPE bigint; ALTER TABLE app."T" DROP remark CASCADE'),
		'', '... and a column added, renamed, retyped and dropped');
	is(migrate("CREATE TEMP TABLE t $COLUMNS; DROP TABLE t; CREATE TABLE app.plain (); DROP TABLE app.plain"),
		'', '... and other tables dropped');
	is(events_of_a_row(), 1, '... after which a row has its event');
	is(migrate('ALTER TABLE app."T" DETACH PARTITION app.rest; DROP TABLE app.rest'), '', '... a detached one too');
	is(migrate('DROP SCHEMA app CASCADE'), '', "$where: DROP SCHEMA passes");
	fresh($CREATE, $call);
	is(migrate('DROP OWNED BY app; ROLLBACK', 'postgres'), '', "$where: DROP OWNED passes");
	return;
}

# The extension lets such a restore end the capture. The kit cannot, but publishes none of its rows.
sub check_older_dump
{
	my ($ending, $call, $dump) = @_;
	my @restore = (qw(pg_restore --clean --if-exists -d), $node->connstr($db), $dump);
	my $state = q{SELECT string_agg(total::text, ' '), (SELECT count(*) FROM outbox.events) FROM app."T"};

	fresh($CREATE, 'INSERT INTO app."T" VALUES (0, 1)');
	system_or_bail('pg_dump', '-Fc', '--table', 'app."T"', '-f', $dump, '-d', $node->connstr($db));
	migrate(qq{ALTER TABLE app."T" ADD later int UNIQUE; $call; UPDATE app."T" SET total = 2});
	my ($events) = $node->safe_psql($db, $state) =~ /(\d+)$/;
	my $said = (run_command([ @restore, '--verbose' ]))[1];

	if ($db eq 'shop')
	{
		is($node->safe_psql($db, $state), "2|$events", "$db, $ending: an older dump adds no rows and no events");
		is(migrate(remedy_in($said)) . (run_command(\@restore))[1], '', '... and passes after the remedy');
	}
	else
	{
		like($said, qr/WARNING: +the restore ends .*T/, "$db, $ending: an older dump says what it ends");
	}
	is($node->safe_psql($db, $state), "1|$events", '... and brings its rows back, without events');
	return;
}

# Each of these restores comes to load its old rows while the table has its triggers.
sub check_old_rows
{
	my ($ending, $call) = @_;
	my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
	my @pg_restore = ('pg_restore', '-d', $node->connstr($db), $dump);
	my @psql = ('psql', '-X', '-d', $node->connstr($db), '-f', $dump);
	my $state = q{SELECT count(*), (SELECT count(*) FROM outbox.events) FROM app."T"};

	foreach my $case (
		[ 'one table with --clean', ['-Fc'], [ @pg_restore, qw(--clean --table T) ] ],
		[ 'the same with --inserts', [qw(-Fc --inserts)], [ @pg_restore, qw(--clean --table T) ] ],
		[ 'only data', ['--data-only'], \@psql ],
		[ 'the same with --inserts', [qw(--data-only --inserts)], \@psql ])
	{
		my ($name, $options, $restore) = @$case;

		# A pooler can also hide the client's name.
		local $ENV{PGAPPNAME} = 'other';
		delete $ENV{PGAPPNAME} if $name =~ /inserts/;
		fresh($CREATE, 'INSERT INTO app."T" VALUES (0, 1)', $call);
		system_or_bail('pg_dump', @$options, '--table', 'app."T"', '-f', $dump, '-d', $node->connstr($db));
		migrate('DELETE FROM app."T"');
		my ($events) = $node->safe_psql($db, $state) =~ /(\d+)$/;

		like((run_command($restore))[1], qr/ERROR: +a restore cannot publish.*HINT:.* outbox\.$ending\(\)/s,
			"$db, $ending: a restore of $name is refused its old rows");
		is($node->safe_psql($db, $state), "0|$events", '... which make no events');
		is(migrate(qq{SELECT outbox.$ending('app."T"')}) . (run_command($restore))[1], '', '... the remedy passes');
		is($node->safe_psql($db, $state), "1|$events", '... and brings the rows without events');
	}

	fresh($CREATE, 'INSERT INTO app."T" VALUES (0, 1)', $call);
	system_or_bail('pg_dump', qw(-Fc --data-only --table), 'app."T"', '-f', $dump, '-d', $node->connstr($db));
	system_or_bail('pg_restore', '-f', "$dump.sql", $dump);
	my $error = (run_command([ @psql[ 0 .. 3 ], '-c', 'DELETE FROM app."T"', '-c', 'INSERT INTO app."T" VALUES (-1, 1)',
		'-f', "$dump.sql" ]))[1];
	my ($option) = $error =~ /^HINT:.* pg_restore (--[\w-]+)/m;
	my ($events) = $node->safe_psql($db, $state) =~ /(\d+)$/;

	like($error, qr/a restore cannot publish/, "$db, $ending: the rows are also refused after the session's own events");
	run_command([ @pg_restore, $option // '--no-hint' ]);
	is($node->safe_psql($db, $state), '2|' . ($events + 1), '... and the hint says how to get their events');

	system_or_bail('pg_dump', qw(--data-only --enable-row-security --table), 'app."T"', '-f', $dump, $node->connstr($db));
	fresh($CREATE, $call);
	run_command(\@psql);
	is($node->safe_psql($db, $state), '2|' . ($events + 3), '... and the manual, how a script gets them');
	return;
}

# The extension's restore replaces a table that was adopted after the dump, also if it has no key.
sub check_keyless_table
{
	my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';
	my @restore = (qw(pg_restore --clean --if-exists -d), $node->connstr($db), $dump);

	fresh('CREATE TABLE app."T" (id int, total int); CREATE TABLE app.other (id int PRIMARY KEY)');
	system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr($db));
	migrate($CALLS{unadopt});
	like((run_command([ @restore, qw(--table T) ]))[1], qr/is adopted/, 'a table without a key is not replaced alone');
	unlike((run_command(\@restore))[1], qr/error/i, '... but by a whole dump');
	return;
}

sub check_restores
{
	my ($ending, $call) = @_;
	my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump';

	foreach my $options ([], ['--if-exists'])
	{
		fresh($CREATE, $call);
		system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr($db));
		my (undef, $errors) = run_command([ 'pg_restore', '--clean', @$options, '-d', $node->connstr($db), $dump ]);

		is($errors, '', "$db, $ending: a dump restores with --clean @$options");
		is(events_of_a_row(), 1, '... a row has its event');
		like(migrate($DROP), $REFUSED, '... and the table is protected again');
	}
	check_older_dump($ending, $call, $dump);
	check_old_rows($ending, $call);
	return if $ending ne 'uncapture';

	fresh($CREATE, $call);
	like(migrate("$DUMP_SETTINGS; $DROP"), $REFUSED, "$db: a migration is refused after a baseline that is a dump");
	foreach my $key ('UNIQUE', '')
	{
		fresh(qq{CREATE TABLE app."T" (id int NOT NULL $key, total int)}, $CALLS{unadopt});
		like(migrate("$DUMP_SETTINGS; $DROP"), $REFUSED, "... also for a table with the key '$key'");
		is(migrate(qq{$DUMP_SETTINGS; INSERT INTO app."T" VALUES (0, 1)}), '', '... but its rows pass');
	}
	fresh($CREATE, $CALLS{unadopt});
	like(migrate(qq{$DUMP_SETTINGS; ALTER TABLE app."T" DROP CONSTRAINT "T_pkey"; $DROP}),
		$REFUSED, '... and after it has dropped the key');

	# The extension's triggers then have other names than those which the dump drops.
	fresh($CREATE, $call);
	system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr($db));
	is(migrate($call), '', "$db: the table is captured again after a dump");
	unlike((run_command([ 'pg_restore', '--clean', '--if-exists', '-d', $node->connstr($db), $dump ]))[1],
		qr/error/i, '... which still restores with --clean');
	is(events_of_a_row(), 1, '... and a row has its event');

	# The restore of one table would bring it back without its triggers.
	my @restore = (qw(pg_restore --clean --table T -d), $node->connstr($db), $dump);
	system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr($db));
	my $error = (run_command(\@restore))[1];
	like($error, qr/uncapture/, "$db: the restore of one table is refused");
	is($node->safe_psql($db, 'SELECT count(*) FROM app."T"'), 1, '... its primary key keeps the rows from doubling');
	is(events_of_a_row(), 1, '... and a row still has its event');
	is(migrate(remedy_in($error)) . (run_command(\@restore))[1], '', '... after the remedy, it passes');
	return;
}

sub check_new_owner
{
	fresh($CREATE, $CALLS{uncapture});
	$node->safe_psql($db, q{CREATE ROLE heir LOGIN; SELECT outbox.grant_producer('heir');
		GRANT USAGE, CREATE ON SCHEMA app TO heir; ALTER TABLE app."T" OWNER TO heir});
	my ($remedy) = migrate(q{SET client_min_messages = warning; SELECT outbox.uncapture('app."T"')}, 'heir')
	  =~ /HINT: +As role app, run (.*);/;

	is(migrate($remedy // 'no hint'), '', "the kit's uncapture() tells a new owner what the former one must drop");
	is(migrate($DROP, 'heir'), '', '... and the table can then be dropped');
	return;
}

sub check_cascades
{
	my $positive = 'CREATE FUNCTION app.positive(int) RETURNS boolean RETURN $1 > 0';
	my $large = q{SELECT outbox.capture('app."T"', 'order', name => 'large', insert_event => 'large',
		condition => 'app.positive(NEW.total)')};

	foreach my $drop ('ALTER TABLE app."T" DROP total CASCADE', 'DROP FUNCTION app.positive CASCADE')
	{
		fresh($CREATE, $positive, $CALLS{uncapture}, $large);
		my $error = migrate($drop);

		like($error, $REFUSED, "$drop is refused under a condition");
		is(migrate(remedy_in($error) . "; $drop"), '', '... until the remedy');
		is($node->safe_psql($db, 'SELECT name FROM outbox.captures'), 'main', '... which ends only that capture');
	}
	foreach my $call (sort values %CALLS)
	{
		fresh($CREATE, $call);
		like(migrate("$DROP CASCADE"), $REFUSED, 'DROP TABLE is refused with CASCADE');
		like(migrate("DO \$\$ BEGIN $DROP; END \$\$"), $REFUSED, '... in a DO block');
		like(migrate("SET session_replication_role = replica; $DROP", 'postgres'), $REFUSED, '... and as a replica');
		is(migrate("SET outbox.allow_reset = on; $DROP", 'postgres'), '', '... but not in a test database');
		fresh($CREATE);
		like(migrate("$call; $DROP"), $REFUSED, '... and in the transaction of the call');
	}
	return;
}

sub check_old_snapshot
{
	my $session = $node->background_psql($db, on_error_stop => 0);

	fresh($CREATE);
	$session->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT');
	migrate($CALLS{uncapture});
	$session->query("$DROP; COMMIT");
	$session->quit;
	is(events_of_a_row(), 1, 'a transaction that is older than the capture cannot drop the table');
	return;
}

sub check_kit
{
	my ($teardown) = grep { /uncapture/ } map { $_->{text} } blocks('docs/testing.md');

	foreach my $call (sort values %CALLS)
	{
		fresh($CREATE, $call, "$DROP CASCADE", $CREATE);
		like($node->safe_psql($db, 'SELECT detail FROM outbox.health()'), qr/app."T"/,
			'the kit cannot refuse CASCADE, but health() names the new table');
	}
	fresh($CREATE, values %CALLS, q{SELECT outbox.capture('app."T"', 'order', name => 'second')},
		q{SELECT outbox.uncapture('app."T"'), outbox.unadopt('app."T"')});
	like(migrate($DROP), $REFUSED, 'a second capture keeps the table protected');
	is(migrate("$CALLS{unadopt}; " . ($teardown // 'SELECT') . "; $DROP"), '', "the manual's teardown ends all");
	return;
}

add_source($node);
foreach my $edition (qw(postgres shop))
{
	$db = $edition;
	foreach my $ending (sort keys %CALLS)
	{
		$node->safe_psql($db, "SELECT outbox.grant_producer('app'); GRANT CREATE ON DATABASE $db TO app");
		$_->($ending, $CALLS{$ending}) foreach \&check_refusals, \&check_ordinary_work, \&check_restores;
	}
}
check_kit();
check_new_owner();

$db = 'postgres';
check_keyless_table();
check_cascades();
check_old_snapshot();
fresh($CREATE, values %CALLS);
is(migrate("DROP EXTENSION outbox CASCADE; $DROP", 'postgres'), '', 'DROP EXTENSION passes');

check_no_crash($node);
done_testing();
