# A capture follows renames. health() warns when another column or table then takes a name that it read.
# migrations.pl follows the remedies, and judges a consumer's copy.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $node = new_cluster('main', nats => OutboxNats->start);
use_node($node);
create_health_waits($node, 'postgres');
sql(q{CREATE ROLE owner; GRANT CREATE ON SCHEMA public TO owner; SELECT outbox.grant_producer('owner')});

sub warnings_of { my ($query) = @_; return error_of("SET ROLE owner; SET client_min_messages = warning; $query") }

my $outdated = q{SELECT detail FROM outbox.health() WHERE reason = 'capture_outdated'};
my $project = 'CREATE OR REPLACE FUNCTION project(text, old t, new t) RETURNS jsonb RETURN to_jsonb(new."a b")';
my $fresh = qq{SELECT outbox.uncapture(captured, name) FROM outbox.captures;
	DROP TABLE IF EXISTS t, u CASCADE; CREATE TABLE t (id int PRIMARY KEY, "a b" int, c int); $project};

foreach my $argument (
	q{aggregate_id => '{a b}'}, q{columns => '{a b}'}, q{changed => '{a b}'}, q{subject_column => 'a b'},
	q{version_column => 'a b'}, q{header_columns => '{"h": "a b"}'}, q{condition => 'NEW."a b" > 0'},
	q{projection => 'project'}, q{aggregate_id => '{a b}', columns => '{a b, c}'})
{
	my $capture = "SELECT outbox.capture('t', update_event => 'changed', $argument)";

	is(warnings_of(qq{$fresh; $capture; ALTER TABLE t RENAME "a b" TO aside}) . sql($outdated),
		'', "$argument: a rename raises no alarm");
	like(warnings_of('ALTER TABLE t RENAME c TO "a b"'), qr/WARNING: .* now called "a b"/, '... a swap warns');
	like(sql($outdated), qr/\Apublic\.t: .*"a b"\z/, '... and so does health(), once');
	warnings_of($argument =~ /projection/ ? $project : $capture =~ s/, c}/}/r);
	is(sql($outdated), '', '... until the capture reads the new column');
}

warnings_of(qq{$fresh; SELECT outbox.capture('t', aggregate_id => '{a b}', projection => 'project');
	ALTER TABLE t RENAME "a b" TO aside; ALTER TABLE t ADD "a b" int});
like(sql($outdated =~ s/detail/remedy/r), qr/\A.*projection again.*outbox\.capture\(\).*\z/,
	'a column of both the key and the projection has one remedy with both steps');

my $swap = 'ALTER TABLE t RENAME "a b" TO aside; ALTER TABLE t RENAME c TO "a b"';
foreach my $argument (q{columns => '{id}'}, q{columns => '{a b, c}'}, q{except_columns => '{a b}'})
{
	is(warnings_of("$fresh; SELECT outbox.capture('t', $argument); $swap") . sql($outdated),
		'', "$argument: this swap changes nothing for the capture, and raises no alarm");
}

warnings_of("$fresh; CREATE TABLE u (LIKE t INCLUDING ALL); SELECT outbox.capture('u', 't');
	ALTER TABLE t RENAME TO aside; ALTER TABLE u RENAME TO t");
is(sql($outdated), '', 'a copy that is captured before its swap raises no alarm');
warnings_of('ALTER TABLE t RENAME TO u; ALTER TABLE aside RENAME TO t');
like(sql($outdated), qr/^public.u: /, '... until a migration takes the swap back');

warnings_of("$fresh; SELECT outbox.capture('t'); ALTER TABLE t RENAME TO u; CREATE TABLE t ()");
reason('warning', 'capture_outdated', '^public.u: .* public.t$');
is(sql(q{SET ROLE owner; SELECT severity FROM outbox.lint() WHERE object = 'public.u' AND problem ~ 'public.t$'}),
	'warning', 'lint() shows it to the owner');

my $dump = PostgreSQL::Test::Utils::tempdir() . '/dump.sql';
sql('CREATE DATABASE restored');
$node->command_ok([ 'pg_dump', '-f', $dump, 'postgres' ], 'a dump');
$node->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $dump, 'restored' ], '... is restored');
like(sql_in('restored', $outdated), qr/^public.u: /, '... with the warning');

warnings_of(q{SELECT outbox.capture('u', 't')});
healthy('capture() ends a false alarm');

# PostgreSQL refuses to enable a trigger while its table has deferred checks.
like(
	warnings_of(qq{$fresh; ALTER TABLE t ADD FOREIGN KEY (c) REFERENCES t INITIALLY DEFERRED;
		SELECT outbox.capture('t', replicated => true);
		BEGIN; INSERT INTO t VALUES (1, 1, 1); ALTER TABLE t RENAME TO u; COMMIT}),
	qr/WARNING: .*could not record/, 'a rename that cannot be recorded warns');
is(sql('SELECT captured, state FROM outbox.captures'), 'u|enabled always', '... and succeeds');

check_no_crash($node);
done_testing();
