# Two servers with one database name: each verifies and repairs its own events in a shared stream, a replay does not
# mix their archives, and a capture above a foreign partition is reported.

use strict;
use warnings;

use IPC::Run;
use OutboxArchive;
use OutboxHistory;
use OutboxLife;
use OutboxTest;
use OutboxVerify qw(verified delete_messages);
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $directory = archive_directory();
my $archive = "archive => '$directory'";
my ($one, $two) =
  map { new_cluster($_, nats => $nats, extra => "outbox.retention = -1\noutbox.archive_directory = '$directory'\noutbox.cloudevents_source = '/$_'\njit = off") } qw(one two);

# ------------------------------------------------------------------ one stream

publish_events($one, $db, 'one', 10);
$two->safe_psql($db, q{SELECT setval('outbox.position', 10)});
publish_events($two, $db, 'two', 10);
delete_messages($nats, 'OUTBOX', 2, 12, 13);
like(verified($one, 'repair => true'), qr/checked=10 .*repaired=1$/, 'a server repairs its own loss');
like(verified($two, ''), qr/checked=10 missing=2$/, '... and leaves that of the other');
like(verified($two, 'repair => true'), qr/checked=10 .*repaired=2$/, '... which repairs it');

# ----------------------------------------------------------------- one archive

$two->command_ok([ 'pg_dump', '-f', $two->basedir . '/dump', $one->connstr($db) ], 'a dump');
like(purge_all($_, $db), qr/^removed\|10\|/, 'a server archives its events') foreach $one, $two;
like(dry_run($one, $db, $archive), qr/ERROR: .*two servers/, 'a replay over both archives is refused');
like(replay_command('--from-archive', $directory), qr/^2: .*two servers/, '... by the command, too');
is(dry_run($two, $db, "$archive, from_position => 11"), 10, 'one side can be replayed');
unlink(glob("$directory/*11-*20.*"));

# The second server becomes the successor of the first, from a dump of the range that is archived by now.
$two->safe_psql($db, 'DROP SCHEMA outbox CASCADE');
$two->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $two->basedir . '/dump', $two->connstr($db) ], 'a restore');
$two->safe_psql($db, 'SELECT outbox.arm()');
publish_events($two, $db, 'restored', 5);
like(purge_all($two, $db), qr/^removed\|15\|/, 'a restored database archives old and new events');
like(replay_command('--from-archive', $directory), qr/^0: .*^all +15 /ms, 'the archive of a restored database is replayed whole');

$one->safe_psql($db, 'DROP EXTENSION outbox; CREATE EXTENSION outbox');
$one->safe_psql($db, $_) foreach 'SELECT outbox.disarm()', 'SELECT outbox.arm()';
publish_events($one, $db, 'anew', 3);
like(purge_all($one, $db), qr/^removed\|3\|/, 'a database that began anew archives its events');
is(dry_run($one, $db, $archive), 18, '... and continues the archive');

$one->safe_psql($db, q{SELECT setval('outbox.position', last_value + 1000000) FROM outbox.position});
publish_events($one, $db, 'earlier', 2);
$one->safe_psql($db, q{UPDATE outbox.log SET created_at = created_at - interval '1 hour'});
purge_all($one, $db);
is(dry_run($one, $db, $archive), 20, 'the archive of one server is replayed although its clock was set back');

# A copy that runs beside its original has the same keys, and only the ranges and the times show it.
$two->command_ok([ 'pg_dump', '-f', $two->basedir . '/dump', $one->connstr($db) ], 'another dump');
$two->safe_psql($db, 'DROP SCHEMA outbox CASCADE');
$two->command_ok([ 'psql', '-Xq', '-v', 'ON_ERROR_STOP=1', '-f', $two->basedir . '/dump', $two->connstr($db) ], 'a copy');
$two->safe_psql($db, 'SELECT outbox.arm()');
$two->safe_psql($db, q{SELECT setval('outbox.position', last_value + 1000000) FROM outbox.position});
publish_events($_, $db, 'beside', 2) foreach $two, $one;
$two->safe_psql($db, q{UPDATE outbox.log SET created_at = created_at - interval '1 hour'});
purge_all($_, $db) foreach $one, $two;
like(dry_run($one, $db, $archive), qr/ERROR: .*two servers/, 'a copy that has archived beside its original is refused');

# ---------------------------------------------------------------- postgres_fdw

$two->safe_psql($db, q{CREATE TABLE orders (id int PRIMARY KEY); SELECT outbox.capture('orders')});
$one->safe_psql($db, sprintf(<<'SQL', $two->host, $two->port));
CREATE EXTENSION postgres_fdw;
CREATE SERVER two FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '%s', port '%d', dbname 'postgres');
CREATE USER MAPPING FOR CURRENT_USER SERVER two;
CREATE TABLE orders (id int NOT NULL) PARTITION BY RANGE (id);
CREATE TABLE near PARTITION OF orders FOR VALUES FROM (100) TO (200);
CREATE FOREIGN TABLE far (id int NOT NULL) SERVER two OPTIONS (table_name 'orders');
BEGIN; INSERT INTO far VALUES (1); ROLLBACK;
INSERT INTO far VALUES (2);
SELECT outbox.capture('orders', aggregate_id => '{id}'), outbox.guard('orders', aggregate_id => '{id}');
SQL
is($two->safe_psql($db, q{SELECT aggregate_id FROM outbox.events WHERE aggregate_type = 'orders'}), 2, 'a capture on the shard commits with its row');

# The shard is held in its commit while the server with the foreign table crashes.
$two->safe_psql($db, <<'SQL');
CREATE SEQUENCE go;
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$
	BEGIN WHILE pg_sequence_last_value('public.go') IS NULL LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold();
SQL
my $writer = IPC::Run::start([ 'psql', '-X', '-d', $one->connstr($db), '-c', 'INSERT INTO far VALUES (3)' ], '<', \'', '>&', \my $ignored);
ok(wait_for_query($two, $db, q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'}), 'the shard is about to commit');
$one->stop('immediate');
$writer->finish;
$two->safe_psql($db, q{SELECT nextval('go')});
ok(wait_for_query($two, $db, 'SELECT count(*) = 1 FROM orders WHERE id = 3'), '... and keeps its row when the other server crashes');
is($two->safe_psql($db, q{SELECT count(*) FROM outbox.events WHERE aggregate_type = 'orders' AND aggregate_id = '3'}), 1, '... with its event');
$one->start;

my $findings = q{SELECT object, severity, substring(problem FROM 'capture|guard') FROM outbox.lint() WHERE problem ~ 'foreign' ORDER BY 3};
is($one->safe_psql($db, $findings), '', 'local partitions are not reported');
$one->safe_psql($db, 'ALTER TABLE orders ATTACH PARTITION far FOR VALUES FROM (0) TO (100)');
is($one->safe_psql($db, $findings), "public.far|warning|capture\npublic.far|warning|guard", 'a foreign partition that is attached later is reported');

check_no_crash($_) foreach $one, $two;
done_testing();
