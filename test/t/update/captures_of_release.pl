# Release 1.1.0 kept the definitions of captures and guards in tables. They come into the triggers by an update or a
# restore. Where a dump without data has lost them, nothing is silent, and capture() mends it.

use strict;
use warnings;

use OutboxRelease;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = release_install('1.1.0');
my $node = new_cluster('main', install_path => $install->{path}, create_extension => 0, extra => "outbox.workers = 0\nclient_min_messages = error");
use_node($node);
my $dir = PostgreSQL::Test::Utils::tempdir();

sub dump_to { my ($db, $file, @options) = @_; return system_or_bail('pg_dump', '-d', $node->connstr($db), '-f', "$dir/$file", @options) }

sub load
{
	my ($db, @files) = @_;

	sql_in('postgres', "CREATE DATABASE $db");
	return sql_in($db, join('', map { "\\i $dir/$_\n" } @files));
}

# The payloads of a new row's events, and what the guard says; or the error.
sub outcome
{
	my ($db) = @_;
	my (undef, $out, $err) = $node->psql($db, q{BEGIN; INSERT INTO t VALUES (1, 's'), (2, 's'); SELECT payload FROM outbox.events; INSERT INTO g VALUES (1); COMMIT});

	return join(' ', $out, $err =~ /ERROR:.*(without enqueuing|has no)/);
}

sub survives_a_dump
{
	my ($db) = @_;

	dump_to($db, "$db.sql", '--schema-only');
	load("${db}_again", "$db.sql");
	return is(outcome("${db}_again"), outcome($db), "$db: a dump without data now has the definitions");
}

my $works = '{"id": 2} without enqueuing';
my $remedies = q{SELECT DISTINCT remedy FROM outbox.lint() WHERE remedy ~ 'rule_carry'};

sql_in('postgres', 'CREATE DATABASE updated');
sql_in('updated', <<'SQL');
CREATE EXTENSION outbox;
CREATE FUNCTION is_even(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN $1 % 2 = 0; END';
CREATE TABLE t (id int PRIMARY KEY, secret text) PARTITION BY LIST (id);
CREATE TABLE t_all PARTITION OF t DEFAULT;
CREATE TABLE g (id int PRIMARY KEY);
SELECT outbox.capture('t', insert_event => 'even', condition => 'is_even(NEW.id)', except_columns => '{secret}', replicated => true), outbox.guard('g');
CREATE TABLE m (id int PRIMARY KEY, body text);
SELECT outbox.adopt('m', aggregate_type => '''m''', aggregate_id => 'id', event_type => '''e''', payload => 'body', mark => 'delete');
SQL
sql_in('postgres', 'CREATE DATABASE busy TEMPLATE updated');
dump_to('updated', 'full');
dump_to('updated', 'schema', '--schema-only');
my $listed = 'SELECT * FROM outbox.captures; SELECT * FROM outbox.guards';
# The changelog has the new default of on_drift.
my $original = sql_in('updated', $listed) =~ s/\|split\|error\|\Kwarning/error/r;

install_current($install);
$node->restart;
sql_in('updated', 'ALTER EXTENSION outbox UPDATE');
is(sql_in('updated', $listed), $original, 'the update keeps the captures and guards');
is(outcome('updated'), $works, '... and they work');
survives_a_dump('updated');
is(sql_in('updated', <<'SQL'), "D\npublic.m\npublic.m_new", 'a rename leaves a trigger disabled, and lint() reports a copy of the release\'s adoption');
BEGIN;
ALTER TABLE t DISABLE TRIGGER outbox_capture_000001_truncate;
ALTER TABLE t RENAME secret TO hidden;
SELECT tgenabled FROM pg_trigger WHERE tgrelid = 't'::regclass AND tgnargs = 2;
CREATE TABLE m_new (LIKE m);
CREATE TRIGGER outbox_adopted AFTER INSERT ON m_new FOR EACH ROW EXECUTE FUNCTION outbox_adopted_m();
SELECT object FROM outbox.lint() WHERE remedy ~ 'unadopt';
ROLLBACK;
SQL

my $writer = $node->background_psql('busy');
$writer->query_safe('BEGIN; LOCK TABLE t_all IN ROW EXCLUSIVE MODE');
sql_in('busy', 'ALTER EXTENSION outbox UPDATE');
$writer->quit;
like(sql_in('busy', $remedies), qr/^[^\n]*'public\.t'[^\n]*$/, 'the update does not wait for a table that is being written, and lint() reports it');
is(outcome('busy'), $works, '... whose capture works');
sql_in('busy', sql_in('busy', $remedies) =~ s/As a superuser: //gr);
is(sql_in('busy', $remedies) . outcome('busy'), $works, '... also after the remedy');
survives_a_dump('busy');

load('restored', 'full');
is(sql_in('restored', $listed), $original, 'a full dump of the release has the captures and guards');
is(outcome('restored'), $works, '... and they work');
survives_a_dump('restored');

load('bare', 'schema');
sql_in('bare', q{CREATE TABLE later (id int PRIMARY KEY); SELECT outbox.capture('later')});
is(outcome('bare'), ' has no', 'after a dump of the release without data, writes fail, whatever else is captured');
is(sql_in('bare', q{SELECT string_agg(reason, ' ' ORDER BY reason) FROM outbox.health() WHERE reason ~ 'broken'}), 'capture_broken guard_broken', '... health() says so');
sql_in('bare', q{SELECT outbox.capture('t', insert_event => 'even', condition => 'NEW.id = 2', columns => '{id}'), outbox.guard('g')});
is(outcome('bare') . sql_in('bare', q{SELECT problem FROM outbox.lint() WHERE severity = 'error'}), $works, '... and capture() and guard() mend it');

check_no_crash($node);
done_testing();
