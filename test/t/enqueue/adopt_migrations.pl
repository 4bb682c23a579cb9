# The changes that migration tools write, on an adopted table, in both editions. The writer keeps its connection.
# After each, its INSERTs make events, or health() names the adoption and its remedy works.
# The exceptions are those that docs/schema-migrations.md lists.

use strict;
use warnings;

use OutboxDocs;
use OutboxPsql;
use OutboxRelease;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $COLUMNS = q{id int PRIMARY KEY, token uuid DEFAULT gen_random_uuid(), kind varchar(20) DEFAULT 'placed', body text,
	at timestamp DEFAULT '2024-05-06 07:08:09', sent timestamp, status text, payload text, placed text};
my $SWAP = 'CREATE TABLE messages_new (LIKE messages INCLUDING ALL);
	ALTER TABLE messages RENAME TO messages_old; ALTER TABLE messages_new RENAME TO messages';
my $RENAME = 'ALTER TABLE messages RENAME TO notes';
my $TO_ENUM = q{CREATE TYPE kinds AS ENUM ('placed'); ALTER TABLE messages ALTER kind DROP DEFAULT,
	ALTER kind TYPE kinds USING kind::kinds, ALTER kind SET DEFAULT 'placed'};

# The names in braces are those of the columns. With headers, an adoption takes another way to enqueue().
my $ARGUMENTS = q{aggregate_type => $$'order'$$, aggregate_id => '{id}', event_type => '{kind}', event_id => '{token}',
	occurred_at => 'at'};
# The condition has a string that looks like the code of the trigger.
my $MARKING = q{condition => $${sent} IS NULL AND {kind} = 'placed' AND 'NEW.foo AS x' ~ 'x$'$$,
	mark => $${sent} = now(), {status} = 'sent'$$};
my %SETUPS = (
	'plain' => "$ARGUMENTS, payload => '{body}'",
	'marking' => "$ARGUMENTS, payload => '{body}', $MARKING, headers => \$\$jsonb_build_object('k', {kind})\$\$",
	'whole row' => "$ARGUMENTS, payload => \$\$to_jsonb(r) ->> '{body}'\$\$");

# A migration has a name, its SQL, and these facts:
#   table, or a column   the name that the application uses afterwards
#   before               a migration that the writer has already written through
#   broken, outdated     a pattern for the setups in which health() has this reason
#   silent               a pattern for the setups in which it is one of the manual's exceptions
#   only                 a pattern for the setups to which it applies
#   edition              the only edition that does not refuse it, as capture/drops.pl shows
#   next_id              the id of the next row
#   adopts_again         further arguments, with which the table is adopted again after "before"
my @MIGRATIONS = (
	[ 'varchar to text', 'ALTER TABLE messages ALTER kind TYPE text' ],
	[ 'int to bigint', 'ALTER TABLE messages ALTER id TYPE bigint', next_id => 5_000_000_000 ],
	[ 'text to jsonb', 'ALTER TABLE messages ALTER body TYPE jsonb USING body::jsonb' ],
	[ 'text to jsonb, under a condition on its text', 'ALTER TABLE messages ALTER body TYPE jsonb USING body::jsonb',
		only => 'plain', adopts_again => q{, condition => $$body::text LIKE '%"n": %'$$}, outdated => '.' ],
	[ 'jsonb to json', 'ALTER TABLE messages ALTER body TYPE json', only => 'plain|marking',
		before => 'ALTER TABLE messages ALTER body TYPE jsonb USING body::jsonb', adopts_again => '' ],
	[ 'timestamp to timestamptz',
		q{SET LOCAL TimeZone = UTC; ALTER TABLE messages ALTER sent TYPE timestamptz, ALTER at TYPE timestamptz,
		ALTER at SET DEFAULT '2024-05-06 07:08:09+00'} ],
	[ 'varchar to an enum', $TO_ENUM, outdated => 'marking' ],
	[ 'rename an enum', 'ALTER TYPE kinds RENAME TO sorts', before => $TO_ENUM, adopts_again => '' ],
	[ 'rename an enum that an expression names', 'ALTER TYPE kinds RENAME TO sorts', before => $TO_ENUM,
		only => 'plain', adopts_again => q{, condition => $$kind = 'placed'::"app".Kinds$$}, outdated => '.' ],
	[ 'rename a domain', 'ALTER DOMAIN label RENAME TO tag', only => 'marking', adopts_again => '',
		before => 'CREATE DOMAIN label AS text; ALTER TABLE messages ALTER kind TYPE label' ],
	[ 'an enum to a domain', 'CREATE DOMAIN label AS text; ALTER TABLE messages ALTER kind TYPE label',
		before => $TO_ENUM, only => 'marking', adopts_again => '', outdated => '.' ],
	[ 'an enum to text', q{ALTER TABLE messages ALTER kind TYPE text, ALTER kind SET DEFAULT 'placed'; DROP TYPE kinds},
		before => $TO_ENUM, only => 'marking', adopts_again => '', outdated => '.' ],
	[ 'another collation', 'ALTER TABLE messages ALTER body TYPE text COLLATE "POSIX"' ],
	[ 'text to bytea', q{ALTER TABLE messages ALTER body TYPE bytea USING convert_to(body, 'UTF8')},
		outdated => '.', only => 'plain|marking' ],
	[ 'bytea to text', q{ALTER TABLE messages ALTER body TYPE text USING convert_from(body, 'UTF8')},
		before => q{ALTER TABLE messages ALTER body TYPE bytea USING convert_to(body, 'UTF8')}, adopts_again => '',
		outdated => '.', only => 'plain|marking' ],
	[ 'a number takes the name of the uuid',
		'ALTER TABLE messages RENAME token TO message_id; ALTER TABLE messages ADD token bigint DEFAULT 1',
		token => 'message_id', outdated => '.' ],
	[ 'add a column', 'ALTER TABLE messages ADD note text DEFAULT random()' ],
	[ 'drop a column that has the name of an argument', 'ALTER TABLE messages DROP payload' ],
	[ 'drop a column whose name is only in a string', 'ALTER TABLE messages DROP placed' ],
	[ 'swap a column', 'ALTER TABLE messages RENAME body TO body_old; ALTER TABLE messages ADD body jsonb' ],
	[ 'rename a column', 'ALTER TABLE messages RENAME kind TO type', kind => 'type', broken => '.' ],
	[ 'rename the key', 'ALTER TABLE messages RENAME id TO number', id => 'number', broken => '.' ],
	[ 'drop the column of the condition', 'ALTER TABLE messages DROP sent, ADD done timestamp', sent => 'done',
		broken => 'marking' ],
	[ 'rename a column that is only marked', 'ALTER TABLE messages RENAME status TO state', status => 'state',
		broken => 'marking' ],
	[ 'rename the table', $RENAME, table => 'notes' ],
	[ 'rename the table, and later retype its columns',
		'ALTER TABLE notes ALTER id TYPE bigint, ALTER kind TYPE text', before => $RENAME, table => 'notes' ],
	[ 'rename the table, and leave a view', "$RENAME; CREATE VIEW messages AS TABLE notes" ],
	[ 'move the table to another schema', 'ALTER TABLE messages SET SCHEMA other' ],
	[ 'put a replacement table in place', $SWAP, outdated => '.' ],
	[ 'put a replacement table in place, and drop the old one', "$SWAP; DROP TABLE messages_old CASCADE",
		edition => 'the kit', outdated => '.' ],
	[ 'drop the table, and create it again', "DROP TABLE messages CASCADE; CREATE TABLE messages ($COLUMNS)",
		edition => 'the kit', outdated => '.' ],
	[ "replace the table's schema with a copy", "DROP SCHEMA other; ALTER SCHEMA app RENAME TO other; CREATE SCHEMA app;
		CREATE TABLE messages ($COLUMNS)", outdated => '.' ],
	[ 'make it the partition of a new table', 'ALTER TABLE messages RENAME TO messages_old;
		CREATE TABLE messages (LIKE messages_old INCLUDING ALL) PARTITION BY RANGE (id);
		ALTER TABLE messages ATTACH PARTITION messages_old DEFAULT', outdated => '.' ],
	[ 'widen a partitioned table', 'ALTER TABLE messages ALTER kind TYPE text', adopts_again => '',
		before => "SELECT outbox.unadopt('messages'); DROP TABLE messages;
		CREATE TABLE messages ($COLUMNS) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF messages DEFAULT" ],
	[ 'move the table, and drop its former schema with `CASCADE`',
		'ALTER TABLE messages SET SCHEMA other; DROP SCHEMA app CASCADE', silent => '.' ],
	[ 'rename the table without adopting it again, and later put a replacement table in place',
		$SWAP =~ s/messages/notes/gr,
		before => $RENAME, table => 'notes', silent => '.' ],
	[ 'let the application write a new table of another name',
		"CREATE TABLE notes ($COLUMNS)", table => 'notes', silent => '.' ],
	[ 'put a view of a new table in its place', "$RENAME; CREATE TABLE newer ($COLUMNS);
		CREATE VIEW messages AS TABLE newer", silent => '.' ]);

my $install = $ENV{OUTBOX_RELEASES} && release_install('1.5.0');
my $node = new_cluster('main', extra => "outbox.workers = 0\ntimezone = 'Asia/Kolkata'",
	$install ? (install_path => $install->{path}) : ());
my ($database, $judge, $owner, $writer, $setup, %app, $id);

sub attempt
{
	my ($session, $query) = @_;

	$session->start($query);
	return $session->finish;
}

sub run
{
	my ($session, $query) = @_;
	my ($output, $error) = attempt($session, $query);

	die "$query: $error" if $error;
	return $output;
}

sub log_in
{
	($database) = @_;
	($judge, $owner, $writer) =
	  map { OutboxPsql::session($node, user => $_, database => $database, search_path => 'app, other') }
	  qw(postgres migrator writer);
	return;
}

sub adopt_call
{
	my ($backlog, $more) = @_;
	my $arguments = $SETUPS{$setup} =~ s/\{(\w+)\}/$app{$1} \/\/ $1/ger . ($more // '');

	return "SELECT outbox.adopt('$app{table}', $arguments, backlog => '$backlog', sort => '$app{id}')";
}

sub create_table
{
	%app = (table => 'messages', id => 'id');
	return run($owner, "DROP SCHEMA IF EXISTS app, other CASCADE; CREATE SCHEMA app; CREATE SCHEMA other;
		CREATE TABLE messages ($COLUMNS)");
}

# Inserts so many rows that PostgreSQL keeps a generic plan. Returns the error.
sub write_rows
{
	my $rows = join(', ', map { '(' . ++$id . qq{, '{"n": $id}')} } 1 .. 7);

	return (attempt($writer, "INSERT INTO $app{table} ($app{id}, body) VALUES $rows"))[1];
}

# Whether the rows after this id have exactly their events, and are marked if the adoption does that.
sub is_forwarded
{
	my ($after) = @_;
	my $body = q{coalesce(payload::text, payload_text, convert_from(payload_bytes, 'UTF8'))};
	my $events = run($judge, qq{
		SELECT aggregate_id, event_type, $body, occurred_at = '2024-05-06 07:08:09+00' FROM outbox.events
		WHERE position > $app{position} AND aggregate_id::bigint > $after ORDER BY aggregate_id::bigint});
	my $unmarked = "SELECT count(*) FROM $app{table} WHERE $app{id} > $after AND " . ($app{sent} // 'sent') . ' IS NULL';

	return $events eq join("\n", map { qq{$_|placed|{"n": $_}|t} } $after + 1 .. $id)
	  && ($setup ne 'marking' || run($judge, $unmarked) == 0);
}

sub finding
{
	return split(/\|/, run($judge, q{SELECT verdict || ' ' || reason, detail, remedy FROM outbox.health()
		WHERE reason ~ '^adoption|check_failed'}));
}

# Takes only the steps that the remedy names.
sub follow
{
	my ($remedy, $missed_after) = @_;
	my $backlog = $remedy =~ /missed rows as backlog/ ? "$app{id} > $missed_after"
	  : $remedy =~ /backlog => 'false'/ ? 'false' : die "no backlog in: $remedy";

	$remedy =~ /As role migrator, / or die "no role in: $remedy";
	return run($owner, join(' ', 'BEGIN;', $remedy =~ /((?:SELECT|DROP) .*?;)/g, adopt_call($backlog), '; COMMIT'));
}

sub migrate
{
	my ($sql, %facts) = @_;

	run($owner, "BEGIN; $sql; COMMIT");
	%app = (%app, %facts);
	return;
}

sub outcome_of
{
	my ($sql, %facts) = @_;

	$app{position} = run($judge, 'SELECT coalesce(max(position), 0) FROM outbox.events');
	$id = 0;
	migrate($facts{before}, table => $facts{table} // 'messages') if $facts{before};
	run($owner, 'SELECT outbox.unadopt("table") FROM outbox.adoptions; ' . adopt_call('false', $facts{adopts_again}))
	  if defined $facts{adopts_again};
	write_rows() eq '' && is_forwarded(0) or return 'wrong before the migration';

	migrate($sql, %facts);
	my $migrated_at = $id = $facts{next_id} // $id;
	my $error = write_rows();
	my ($reason, $detail, $remedy) = finding();

	return is_forwarded($migrated_at) ? 'right' : "wrong without a warning$error" if !$reason;
	$detail =~ /\Q$app{table}/ or return "another table in: $detail";
	follow($remedy, $migrated_at);
	# A failed INSERT has left no row, and one after a change of type has made an event already.
	$migrated_at = $id if $remedy !~ /missed rows/;
	$error = write_rows();
	return is_forwarded($migrated_at) && !finding() ? "$reason, and right after its remedy" : "still wrong$error";
}

sub expected
{
	my (%facts) = @_;
	my %reasons = (broken => 'critical adoption_broken', outdated => 'warning adoption_outdated');
	my ($fact) = grep { $facts{$_} && $setup =~ $facts{$_} } qw(broken outdated silent) or return 'right';

	return $fact eq 'silent' ? 'wrong without a warning' : "$reasons{$fact}, and right after its remedy";
}

sub check
{
	my ($where, $name, $sql, %facts) = @_;

	return is(outcome_of($sql, %facts), expected(%facts), "$where, $setup: $name: " . expected(%facts));
}

sub prepare_roles
{
	my ($db) = @_;

	$node->safe_psql($db, "SELECT outbox.grant_producer('migrator'); GRANT CREATE ON DATABASE $db TO migrator;
		SET ROLE migrator; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO writer;
		ALTER DEFAULT PRIVILEGES GRANT INSERT ON TABLES TO writer");
	return;
}

$node->safe_psql('postgres', 'CREATE ROLE migrator LOGIN; CREATE ROLE writer LOGIN');
add_source($node, kit => 0);
source_sql($node, 'owner', slurp_file($install ? "$ENV{OUTBOX_RELEASES}/1.5.0/outbox-source.sql" : kit_file()));
prepare_roles($_) foreach qw(postgres shop);

# --- adoptions that the release has made

SKIP:
{
	skip 'no build of the releases: that needs the history', 8 if !$install;
	my @cases = grep { $_->[0] =~ /^(add a column|rename a column|put a replacement table in place)$/ } @MIGRATIONS;

	$setup = 'marking';
	foreach my $db (qw(postgres shop))
	{
		log_in($db);
		create_table();
		run($owner, adopt_call('false'));
	}
	install_current($install);
	$node->restart;
	$node->safe_psql('postgres', 'ALTER EXTENSION outbox UPDATE');
	run_kit($node);
	my $lint = q{SELECT object FROM outbox.lint() WHERE problem ~ 'adopted before'};

	is($node->safe_psql('postgres', $lint), 'app.messages', 'lint() names an adoption of 1.5.0');
	is($node->safe_psql('postgres', "BEGIN; SET LOCAL ROLE migrator; SET LOCAL search_path = app;
		SELECT outbox.unadopt('messages'); " . adopt_call('false') . "; $lint"), "\n0", '... until it is repeated');
	foreach my $db (qw(postgres shop))
	{
		foreach my $case (keys @cases)
		{
			$node->safe_psql('template1', "CREATE DATABASE ${db}_$case TEMPLATE $db");
			log_in("${db}_$case");
			%app = (table => 'messages', id => 'id');
			check("$db, adopted by 1.5.0", @{ $cases[$case] });
		}
	}
}

# --- each migration

my $page = page_text('docs/schema-migrations.md');
my ($section) = $page =~ /^## Changing an adopted table\n.*?^After these migrations(.*?)(?:^## |\z)/ms;
my ($steps) = grep { /unadopt/ } map { $_->{text} } blocks('docs/schema-migrations.md');

foreach my $edition ([ 'the extension', 'postgres' ], [ 'the kit', 'shop' ])
{
	my ($where, $db) = @$edition;

	log_in($db);
	foreach my $name (sort keys %SETUPS)
	{
		$setup = $name;
		foreach my $migration (@MIGRATIONS)
		{
			my (undef, undef, %facts) = @$migration;

			next if $facts{only} && $setup !~ $facts{only} || ($facts{edition} // $where) ne $where;
			create_table();
			run($owner, adopt_call('false'));
			check($where, @$migration);
		}
	}

	# PL/pgSQL has keywords and variables of these names.
	foreach my $column ('say "it"', q{it's 100%}, 'loop', 'found')
	{
		my $quoted = '"' . $column =~ s/"/""/gr . '"';

		($setup, $id) = ('plain', 0);
		create_table();
		$app{position} = run($judge, 'SELECT max(position) FROM outbox.events');
		run($owner, "ALTER TABLE messages RENAME kind TO $quoted; "
			  . adopt_call('false') =~ s/'kind'/\$name\$$quoted\$name\$/r);
		ok(write_rows() eq '' && is_forwarded(0) && !finding(), "$where: an adoption reads the column $quoted");
		run($owner, "ALTER TABLE messages DROP $quoted");
		like((finding())[1], qr/\Q$column/, '... and health() misses it');
	}

	foreach my $row ('to_jsonb(r.*)', 'to_jsonb(R)', 'to_jsonb("r")', 'r.to_jsonb', 'r.row_to_json')
	{
		$id = 0;
		create_table();
		$app{position} = run($judge, 'SELECT max(position) FROM outbox.events');
		run($owner, adopt_call('false', ", condition => \$\$$row ->> 'body' <> ''\$\$")
			  =~ s/payload => 'body'/payload => \$\$$row ->> 'body'\$\$/r);
		ok(write_rows() eq '' && is_forwarded(0), "$where: $row has the whole row");
	}

	create_table();
	run($owner, join('; ', adopt_call('false'), $SWAP, adopt_call('false')));
	run($owner, q{SELECT outbox.unadopt('messages_old')});
	run($owner, q{SELECT outbox.unadopt('messages')});
	is(join('', finding()), '', "$where: after unadopt(), nothing warns of an earlier table of that name");

	run($owner, q{CREATE TABLE outboxevent (id uuid, aggregatetype text, aggregateid text, type text, payload jsonb);
		SELECT outbox.adopt('outboxevent', 'debezium')});
	my $insert = q{INSERT INTO outboxevent VALUES (gen_random_uuid(), 'steps', '1', 'e', '{}')};

	run($_->[0], $_->[1]) foreach [ $writer, $insert ], [ $owner, $steps // 'SELECT' ], [ $writer, $insert ];
	is(run($judge, q{SELECT count(*) FROM outbox.history('steps', '1')}) . join('', finding()),
		2, "$where: with the steps of the manual, each row has one event");
}

ok($steps, 'the manual has steps');
my @silent = map { $_->[0] } grep { my (undef, undef, %facts) = @$_; $facts{silent} } @MIGRATIONS;

is_deeply([ ($section // '') =~ /^- (.*)$/mg ], \@silent, 'and lists the same exceptions');

check_no_crash($node);
done_testing();
