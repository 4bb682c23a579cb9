# Conditions of captures that release 1.0.0 made run as the table's owner, too:
# after an update, and after a restore of its dump.

use strict;
use warnings;

use OutboxRelease;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = release_install('1.0.0');
my $node = new_cluster('main', install_path => $install->{path}, create_extension => 0, extra => 'outbox.workers = 0');
my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump.sql';

$node->safe_psql('postgres', 'CREATE ROLE owner; CREATE DATABASE updated; CREATE DATABASE restored');
$node->safe_psql('updated', <<'SQL');
CREATE EXTENSION outbox;
GRANT CREATE ON SCHEMA public TO owner;
SELECT outbox.grant_producer('owner');
SET ROLE owner;
CREATE FUNCTION is_odd(int) RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE 'ran as %', current_user; RETURN $1 % 2 = 1; END $$;
CREATE TABLE t (id int) PARTITION BY LIST (id);
CREATE TABLE t_all PARTITION OF t DEFAULT;
SELECT outbox.capture('t', aggregate_id => '{id}', insert_event => 'odd', condition => 'is_odd(NEW.id)');
SQL
$node->safe_psql('postgres', 'CREATE DATABASE busy TEMPLATE updated');
$node->command_ok([ 'pg_dump', '-f', $dump, 'updated' ], 'a dump of the release');

# Who ran the condition for two new rows, and which of them made an event.
sub write_rows
{
	my ($database) = @_;
	my (undef, $out, $err) = $node->psql($database, 'BEGIN; INSERT INTO t VALUES (1), (2); SELECT aggregate_id FROM outbox.events; ROLLBACK', on_error_die => 1);

	return join(' ', $err =~ /ran as (\w+)/g, $out);
}

install_current($install);
$node->restart;
$node->safe_psql('updated', 'ALTER EXTENSION outbox UPDATE');
is(write_rows('updated'), 'owner owner 1', 'after the update it runs as the owner');

my $remedy = q{SELECT remedy FROM outbox.lint() WHERE problem LIKE 'condition%' AND severity = 'error'};
is($node->safe_psql('updated', $remedy), '', '... and lint() has no complaint');

my $writer = $node->background_psql('busy');
$writer->query_safe('BEGIN; LOCK TABLE t_all IN ROW EXCLUSIVE MODE');
$node->safe_psql('busy', 'SET client_min_messages = error; ALTER EXTENSION outbox UPDATE');
$writer->quit;
like($node->safe_psql('busy', 'SELECT h::text FROM outbox.health() h'), qr/condition.*rights of the writer/, 'if the table is in use during the update, health() reports the condition');
$node->safe_psql('busy', $node->safe_psql('busy', $remedy) =~ s/^As a superuser: //r);
is(write_rows('busy'), 'owner owner 1', '... and the remedy works');

$node->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $dump, 'restored' ], 'the dump is restored');
is(write_rows('restored'), 'owner owner 1', '... and its condition runs as the owner');

check_no_crash($node);
done_testing();
