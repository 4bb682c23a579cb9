# pg_repack rewrites a whole database while events are enqueued. None fails, and none is lost.

use strict;
use warnings;

use IPC::Run;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my ($bindir) = run_command([ 'pg_config', '--bindir' ]);
plan skip_all => 'pg_repack is not installed' unless -x "$bindir/pg_repack";

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'autovacuum = off');
use_node($node, $db);

# Adds five events of an aggregate type, on all paths, and one that is rolled back.
sub produce
{
	my ($type) = @_;

	return ($node->psql($db, qq{
		SET ROLE app;
		SELECT outbox.enqueue('$type', '1', 'e', '{}', event_id => gen_random_uuid());
		SELECT outbox.enqueue_text('$type', '1', 'large', string_agg(md5(i::text), '')) FROM generate_series(1, 2000) i;
		SELECT outbox.enqueue_many('{$type}', '{1, 2}', '{e}', '{1}');
		BEGIN;
		SAVEPOINT s;
		SELECT outbox.enqueue('$type', '1', 'gone', '{}');
		ROLLBACK TO s;
		INSERT INTO captured (type) VALUES ('$type');
		COMMIT}))[2];
}

sql(q{
	CREATE EXTENSION pg_repack;
	CREATE ROLE app;
	CREATE TABLE captured (type text PRIMARY KEY);
	GRANT INSERT ON captured TO app;
	SELECT outbox.grant_producer('app'), outbox.capture('captured'), outbox.pause('held')});
produce('before');
wait_relay($node, $db) or die 'no relay has started';

# After it has copied a table, pg_repack waits for the transactions that were open before.
my $blocker = $node->background_psql($db);
my $output = '';

$blocker->query_safe('BEGIN; SELECT 1');
my $repack = IPC::Run::start([ "$bindir/pg_repack", '-h', $node->host, '-p', $node->port, '-d', $db, '-t', 'outbox.log_0' ], '<', \'', '>', \$output, '2>&1');
ok(wait_for_query($node, $db, q{SELECT to_regclass('repack.table_' || 'outbox.log_0'::regclass::oid) IS NOT NULL}), 'pg_repack has copied the log');

is(produce('during'), '', 'enqueue works meanwhile');
is(produce('held'), '', '... also for events that stay pending');
is(sql(q{SELECT count(*) FROM outbox.health() WHERE verdict = 'critical'}), 0, 'health finds nothing critical');
is(sql(q{SELECT count(*) FROM outbox.lint() WHERE severity = 'error'}), 0, 'and lint no error');

# The rows that pg_repack adds to its copy are invisible to an earlier snapshot, such as a dump's.
my $reader = $node->background_psql($db, on_error_stop => 0);

$reader->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
$blocker->query_safe('COMMIT');
ok($repack->finish, 'pg_repack ends') or diag($output);
like(scalar($reader->query("SELECT count(*) FROM outbox.events;\n\\echo :SQLSTATE")), qr/40001/, 'an earlier snapshot is refused rather than incomplete');
$_->quit foreach $reader, $blocker;
is(sql('SELECT count(*) FROM outbox.events'), 15, 'the new table has all events');

command_ok([ "$bindir/pg_repack", '-h', $node->host, '-p', $node->port, '-d', $db ], 'the whole database is repacked');
is(produce('after'), '', 'enqueue works afterwards');
sql(q{SELECT outbox.resume('held')});
ok(wait_published($node, $db, 20), 'all events are published');
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db) ], [], 'and stored');
is(sql(q{SELECT count(*) FROM outbox.events WHERE payload_text = (SELECT string_agg(md5(i::text), '') FROM generate_series(1, 2000) i)}), 4, 'large payloads are whole');

sql(q{
	CREATE FUNCTION repack_trigger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
	CREATE TRIGGER repack_trigger AFTER INSERT ON outbox.log_0 FOR EACH ROW EXECUTE FUNCTION repack_trigger()});
like(produce('refused'), qr/has triggers/, 'another trigger of that name is still refused');
is(sql(q{SELECT count(*) FROM outbox.health() WHERE reason = 'enqueue_refused'}), 1, '... and reported');

check_no_crash($node);
done_testing();
