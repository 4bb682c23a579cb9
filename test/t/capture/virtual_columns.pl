# A virtual generated column works in a condition and in a projection. Where its value is needed otherwise, it is refused.

use strict;
use warnings;

use OutboxSource;
use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);
plan skip_all => 'PostgreSQL 18 added virtual columns' if sql('SHOW server_version_num') < 180000;

sql(<<'SQL');
CREATE TABLE t (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) VIRTUAL, note text);
CREATE FUNCTION is_four(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN $1 = 4; END';
CREATE FUNCTION project(text, t, t) RETURNS jsonb LANGUAGE sql STABLE AS 'SELECT to_jsonb($3)';
SELECT outbox.capture('t', insert_event => 'made', condition => 'is_four(NEW.twice)', projection => 'project');
INSERT INTO t VALUES (1), (2), (4);
SQL
is(sql(q{SELECT aggregate_id, payload->'twice' FROM outbox.events}), '2|4', 'a condition and a projection get the value');
sql(q{SELECT outbox.uncapture('t')});

foreach my $call (q{guard('t', 't', '{twice}')}, q{capture('t')},
	map { "capture('t', columns => '{id}', $_)" } q{aggregate_id => '{twice}'},
	q{changed => '{twice}'}, q{subject_column => 'twice'}, q{version_column => 'twice'},
	q{header_columns => '{"h": "twice"}'})
{
	is((sqlstates($node, 'postgres', "SELECT outbox.$call"))[0][0], '0A000', "refused: $call");
}

my $add = 'ALTER TABLE t ADD thrice int GENERATED ALWAYS AS (id * 3)';

sql(q{SELECT outbox.capture('t', except_columns => '{twice}')});
like(error_of($add), qr/no longer fits .*virtual column "thrice"/, 'a migration cannot add one to the payload');
is(error_of("BEGIN; $add; SELECT outbox.capture('t', except_columns => '{twice, thrice}'); COMMIT"),
	'', '... but it can leave it out');

add_source($node);
source_sql($node, 'owner', "CREATE TABLE t (id int PRIMARY KEY); SELECT outbox.capture('t'); $add");
like(($node->psql('shop', 'INSERT INTO t VALUES (1)'))[2], qr/virtual column "thrice"/, 'the kit fails the write');

check_no_crash($node);
done_testing();
