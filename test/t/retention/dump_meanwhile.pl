# A dump, and any other reader with an old snapshot, gets all of its events or
# an error, also when a range is removed meanwhile.

use strict;
use warnings;

use IPC::Run;
use OutboxHealth;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, allows_streaming => 1, extra => <<'CONF');
outbox.stream_create = off
outbox.poison_policy = skip
autovacuum = off
CONF
my $db = 'postgres';
use_node($node, $db);
my $dir = PostgreSQL::Test::Utils::tempdir('dump');
my $incomplete = qr/outbox events were removed after this transaction's snapshot was taken/;
my $unpublished = q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'};

sub purge { return sql(q{SELECT action, carried_over, reason FROM outbox.purge(older_than => '0') LIMIT 1}) }

sub purge_after_dump
{
	return wait_for_query($node, $db, q{SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'client backend'})
	  && purge() =~ /^removed\|6/;
}

sub publish_one
{
	sql(q{SELECT outbox.enqueue_text('good', '1', 'e', 'x')});
	wait_for_query($node, $db, $unpublished, expected => 6) or die 'the event is not published';
	return;
}

# Returns a pg_dump that has its snapshot and is stuck in the application's tables, because nobody reads its output.
sub start_dump
{
	my ($server, $name) = @_;
	my %dump = (out => '', err => '');

	$dump{run} = IPC::Run::start([ 'pg_dump', '-d', $server->connstr($db) . " application_name=$name" ],
		'>', \$dump{out}, '2>', \$dump{err});
	wait_for_query($server, $db, q{SELECT count(*) = 1 FROM pg_stat_activity WHERE query LIKE 'COPY app.%' AND wait_event = 'ClientWrite'})
	  or die 'the dump does not reach the table';
	return \%dump;
}

# Returns the number of unpublished events in the restored dump.
sub restored
{
	my ($name, $text) = @_;

	sql("CREATE DATABASE $name");
	$node->safe_psql($name, $text);
	my $count = $node->safe_psql($name, $unpublished);
	sql("DROP DATABASE $name");
	return $count;
}

sql(<<'SQL');
CREATE SCHEMA app;
CREATE TABLE app.orders AS SELECT repeat('x', 100000) AS note FROM generate_series(1, 30);
CREATE ROLE backup LOGIN BYPASSRLS IN ROLE pg_read_all_data;
CREATE ROLE reader;
SELECT outbox.grant_reader('reader'), outbox.grant_monitor('reader'), outbox.pause('held');
SELECT outbox.enqueue_text('held', i::text, 'e', 'x') FROM generate_series(1, 5) i;
SELECT outbox.enqueue_text('dead', '1', 'e', repeat('x', 3000));
SQL
create_health_waits($node, $db);
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.dead_letters'), 'five events are pending and one is a dead letter');

# --- Retention waits for a dump, whatever the dump calls itself.
foreach my $name (qw(pg_dump nightly))
{
	publish_one();
	my $dump = start_dump($node, $name);
	unlike(reasons(), qr/retention_held_up/, "$name: a dump that holds nothing up is no warning");
	like(purge(), qr/^kept\|\|a dump is under way \(process \d+/, "$name: the range stays");
	like(sql(q{SELECT detail FROM outbox.health() WHERE reason = 'retention_held_up'}), qr/dump/, "$name: health() says why");
	ok($dump->{run}->finish, "$name: the dump succeeds") or diag($dump->{err});
	is(restored($name, $dump->{out}), 6, "$name: the restore has all six");
	ok(purge_after_dump(), "$name: the range goes afterwards");
	unlike(reasons(), qr/retention_held_up/, "$name: and the warning too");
}

# --- The remedy ends a dump that hangs.
{
	publish_one();
	my $dump = start_dump($node, 'hanging');
	purge();
	remedy('retention_held_up', run => 1);
	ok(purge_after_dump(), 'the range goes after the remedy');
	$dump->{run}->finish;
}

# --- A parallel dump has its snapshot and still waits for its locks.
{
	publish_one();
	my $blocker = $node->background_psql($db);
	$blocker->query_safe('BEGIN; LOCK TABLE app.orders');
	my $dump = IPC::Run::start([ 'pg_dump', '-Fd', '-j2', '-f', "$dir/parallel", '-d', $node->connstr($db) ]);
	ok(wait_for_query($node, $db, q{SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'}), 'a parallel dump waits for a lock');
	like(purge(), qr/^kept\|\|a dump is under way/, 'the range stays');
	$blocker->quit;
	ok($dump->finish, 'the parallel dump succeeds');
	my ($text) = run_command([ 'pg_restore', '-f', '-', "$dir/parallel" ]);
	is(restored('parallel', $text), 6, 'and has all six');
	ok(purge_after_dump(), 'the range goes afterwards');
}

# --- Other snapshots don't stop retention. They fail if they read events afterwards.
{
	publish_one();
	my $holder = $node->background_psql($db);
	my $snapshot = $holder->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_export_snapshot()');
	my $begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '$snapshot'; SET ROLE reader;";
	my @dump = ('pg_dump', "--snapshot=$snapshot", '-d', $node->connstr($db) . ' user=backup');

	sql('VACUUM FULL outbox.log_' . $_) foreach 0 .. 7;
	is(sql("$begin SELECT count(*) FROM outbox.events"), 7, 'a rewritten log is still complete for an old snapshot');
	command_ok([ @dump, '-f', "$dir/whole" ], 'and a backup role can dump it');
	wait_for_query($node, $db, q{SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'pg_dump' OR usename = 'backup'})
	  or die 'the session of the dump does not end';

	like(purge(), qr/^removed\|6/, 'an unrelated snapshot does not stop retention');
	command_fails_like([ @dump, '-f', "$dir/plain" ], $incomplete, 'a dump of that snapshot fails');
	command_fails_like([ @dump, '--inserts', '-f', "$dir/inserts" ], $incomplete, 'also with --inserts');
	command_fails_like([ @dump, '-Fd', '-j2', '-f', "$dir/late" ], $incomplete, 'also in parallel');
	foreach my $source ('events', q{history('held', '1')}, 'dead_letters', 'discarded_events', 'blocked_aggregates')
	{
		my (undef, undef, $err) = $node->psql($db, "\\set VERBOSITY verbose\n$begin SELECT count(*) FROM outbox.$source");

		like($err, qr/40001: $incomplete/, "outbox.$source refuses that snapshot");
	}
	$holder->quit;
	is(sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SET ROLE reader; $unpublished"), 6, 'a new snapshot has all six');
}

# --- The primary cannot see a dump on a standby.
{
	publish_one();
	$node->backup('base');
	my $standby = PostgreSQL::Test::Cluster->new('standby');
	$standby->init_from_backup($node, 'base', has_streaming => 1);
	$standby->append_conf('postgresql.conf', "hot_standby_feedback = on\nwal_receiver_status_interval = 1s");
	$standby->start;
	# Until the primary has the feedback, it may prune rows that the dump needs, and the standby would cancel the dump.
	wait_for_query($node, $db, 'SELECT count(backend_xmin) = 1 FROM pg_stat_replication') or die 'the standby gives no feedback';
	$node->wait_for_catchup($standby);
	my $dump = start_dump($standby, 'pg_dump');
	like(purge(), qr/^removed\|6/, 'the primary removes a range during a dump of the standby');
	sql('SELECT pg_switch_wal()');
	ok(wait_for_query($standby, $db, 'SELECT count(*) FROM outbox.purges', expected => sql('SELECT count(*) FROM outbox.purges')), 'the standby follows');
	ok(!$dump->{run}->finish, 'that dump fails');
	like($dump->{err}, $incomplete, 'and says why');
	$standby->command_ok([ 'pg_dump', '-f', "$dir/standby", $db ], 'the next dump of the standby succeeds');
	check_no_crash($standby);
}

check_no_crash($node);
done_testing();
