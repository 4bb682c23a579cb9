# A virtual generated column works in a condition. Where its value is needed otherwise, it is refused or reported.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);
plan skip_all => 'PostgreSQL 18 added virtual columns' if sql('SHOW server_version_num') < 180000;

sql(<<'SQL');
CREATE TABLE t (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) VIRTUAL, note text);
CREATE FUNCTION is_four(int) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RETURN $1 = 4; END';
SELECT outbox.capture('t', insert_event => 'made', condition => 'is_four(NEW.twice)', subject_column => 'note');
INSERT INTO t VALUES (1), (2), (4);
SQL
is(sql('SELECT aggregate_id FROM outbox.events'), 2, 'a condition gets the value');

foreach my $call (q{guard('t', 't', '{twice}')}, map { "capture('t', $_)" } q{aggregate_id => '{twice}'},
	q{changed => '{twice}'}, q{subject_column => 'twice'}, q{version_column => 'twice'},
	q{header_columns => '{"h": "twice"}'})
{
	is((sqlstates($node, 'postgres', "SELECT outbox.$call"))[0][0], '0A000', "refused: $call");
}

sql('ALTER TABLE t DROP note, ADD note text GENERATED ALWAYS AS (id::text) VIRTUAL');
like(sql(q{SELECT detail FROM outbox.health() WHERE reason = 'capture_broken'}), qr/virtual column "note"/,
	'health() reports a capture that names one');

check_no_crash($node);
done_testing();
