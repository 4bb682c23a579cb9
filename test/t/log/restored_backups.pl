# A server that starts from a backup acts on nothing until outbox.arm(). A promoted standby needs no command.
# The backups are those of pg_basebackup and pgbackrest, and pg_rewind makes a standby of an old primary.

use strict;
use warnings;

use File::Path qw(remove_tree);
use OutboxCluster;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $top = PostgreSQL::Test::Utils::tempdir_short();
my $nats = OutboxNats->start;
my $original = new_cluster('original', nats => $nats, allows_streaming => 1, extra => 'wal_keep_size = 256MB');
my $record = 'outbox.restored';

sub sql { return $_[0]->safe_psql($db, $_[1]) }
sub enqueue { return sql($_[0], q{SELECT outbox.enqueue('order', '1', 'placed', '{}')}) }
sub times_stored { my ($id) = @_; return scalar(grep { $_->{msg_id} eq $id } $nats->dump('OUTBOX')) }
sub await_primary { return wait_for_query($_[0], $db, 'SELECT NOT pg_is_in_recovery()') }

sub publishes
{
	my ($node, $name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	await_primary($node);
	is(sql($node, 'SELECT outbox.not_armed_because()'), '', "$name is armed") or return;
	my $id = enqueue($node);

	return ok(wait_until(60, sub { $nats->info('OUTBOX') && times_stored($id) == 1 }), '... and publishes');
}

# Returns the id of an event that waits there.
sub stays_quiet
{
	my ($node, $name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	await_primary($node);
	my $id = enqueue($node);

	like(sql($node, 'SELECT outbox.not_armed_because()'), qr/backup/, "$name is not armed") or return $id;
	wait_for_query($node, $db, q{SELECT count(*) > 0 FROM outbox.health() WHERE reason = 'not_armed'});
	is(times_stored($id), 0, '... and publishes nothing');
	return $id;
}

sub copy_of
{
	my ($node, $name, @options) = @_;
	my $copy = OutboxCluster->new($name);

	$node->backup($name);
	$copy->init_from_backup($node, $name, @options);
	$copy->append_conf('postgresql.conf', 'archive_mode = off');
	return $copy;
}

sub standby_of
{
	my ($node, $name) = @_;
	my $standby = copy_of($node, $name, has_streaming => 1);

	$standby->start;
	return $standby;
}

sub fail_over
{
	my ($old, $new, $mode) = @_;

	$old->wait_for_catchup($new);
	$old->stop($mode // 'fast');
	return $new->promote;
}

# Returns the restored server, which is not started.
sub backrest_restore
{
	my ($name, @options) = @_;
	my $node = OutboxCluster->new($name);

	system_or_bail('pgbackrest', "--config=$top/conf", '--stanza=main', '--pg1-path=' . $node->data_dir,
		@options, 'restore');
	$node->append_conf('postgresql.conf', 'port = ' . $node->port);
	return $node;
}

sub archive_wal
{
	my ($node) = @_;
	my $segment = sql($node, 'SELECT pg_walfile_name(pg_switch_wal())');

	return wait_for_query($node, $db, "SELECT last_archived_wal >= '$segment' FROM pg_stat_archiver");
}

sub retire
{
	foreach my $node (@_)
	{
		check_no_crash($node);
		$node->stop;
		remove_tree($node->data_dir, $node->backup_dir);
	}
	return;
}

publishes($original, 'the original');
sql($original, q{
	CREATE TABLE effects (event_id uuid);
	CREATE FUNCTION handle(m outbox.message) RETURNS void
	LANGUAGE sql AS $$ INSERT INTO public.effects VALUES (m.event_id) $$;
	SELECT outbox.subscribe('OUTBOX', 'effects', 'public.handle')});
wait_for_query($original, $db, 'SELECT count(*) = 1 FROM effects');

# ------------------------------------------------- a drill beside the original

my $drill = copy_of($original, 'drill');

# This first start ends before any worker has run.
$drill->append_conf('postgresql.conf', 'max_worker_processes = 0');
$drill->start;
$drill->stop('immediate');
$drill->append_conf('postgresql.conf', 'max_worker_processes = 8');
$drill->start;
stays_quiet($drill, 'a base backup that has crashed in its first start');
publishes($original, 'its original');
ok(wait_for_query($original, $db, 'SELECT count(*) = 2 FROM effects'), 'the original handles the message');
is(sql($drill, 'SELECT count(*) FROM effects'), 1, 'the copy does not');
like(($drill->psql($db, 'SELECT outbox.purge()'))[2], qr/not armed.*DETAIL: .*backup.*HINT: .*outbox\.arm\(\)/s,
	'it archives and removes nothing, and names the remedy');
$drill->restart;
stays_quiet($drill, 'after a restart, it');

my $of_drill = standby_of($drill, 'of_drill');

fail_over($drill, $of_drill);
stays_quiet($of_drill, 'its promoted standby');
$of_drill->stop;

my $upgraded = new_cluster('upgraded', nats => $nats, create_extension => 0);
my $bin = $upgraded->config_data('--bindir');

# Both clusters have one version of PostgreSQL, so the old one pretends to have an earlier one.
$of_drill->start;
sql($of_drill, 'UPDATE outbox.identity SET major = major - 1');
$_->stop foreach $of_drill, $upgraded;
system_or_bail('env', '-C', $upgraded->basedir, "$bin/pg_upgrade", '--no-sync', '-b', $bin, '-B', $bin,
	'-d', $of_drill->data_dir, '-D', $upgraded->data_dir, '-p', $of_drill->port, '-P', $upgraded->port,
	'-s', $upgraded->host);
$upgraded->start;
stays_quiet($upgraded, 'after pg_upgrade, it');
retire($drill, $of_drill, $upgraded);

# ----------------------------------------------------- a record that is of no use

my $unwritable = copy_of($original, 'unwritable');

mkdir($unwritable->data_dir . "/$record") or die "mkdir: $!";
$unwritable->start;
stays_quiet($unwritable, 'a backup that cannot record its start runs, and');
ok($unwritable->log_contains(qr/WARNING: .*\Q$record\E/), 'its log names the file');
$unwritable->restart;
stays_quiet($unwritable, 'after a restart, it');
retire($unwritable);

# ------------------------------------------------------------------ pgBackRest

append_to_file("$top/conf", <<"END");
[global]
repo1-path=$top/repo
repo1-retention-full=9
lock-path=$top/lock
spool-path=$top/spool
log-level-file=off
compress-type=lz4
start-fast=y
END
my $settings = "archive_mode = on\narchive_command = 'pgbackrest --config=$top/conf --stanza=main "
  . "--pg1-path=\"\$PWD\" archive-push %p'";
my @backrest = ('pgbackrest', "--config=$top/conf", '--stanza=main', '--pg1-path=' . $original->data_dir,
	'--pg1-socket-path=' . $original->host, '--pg1-port=' . $original->port, '--pg1-user=postgres');

my (undef, $complaint) = run_command([ @backrest, '--log-level-stderr=warn', 'stanza-create' ]);

if ($complaint =~ /VersionNotSupportedError/)
{
	Test::More->builder->skip('this pgBackRest is older than PostgreSQL, and the case of pg_rewind needs its restores');
	done_testing();
	exit;
}
$original->append_conf('postgresql.conf', $settings);
$original->restart;
system_or_bail(@backrest, 'backup');

# A recovery replays this call, which must not count for the copy.
sql($original, 'SELECT outbox.disarm()');
sql($original, 'SELECT outbox.arm()');
sql($original, q{SELECT pg_create_restore_point('moment')});
archive_wal($original);

my $moment = backrest_restore('moment', qw(--type=name --target=moment --target-action=promote --archive-mode=off));

$moment->start;
stays_quiet($moment, "pgBackRest's recovery to a point in time");
retire($moment, $original);

my $restored = backrest_restore('restored');

$restored->start;
my $waiting = stays_quiet($restored, "pgBackRest's default restore");
my $early = standby_of($restored, 'early');
my ($remedy) = sql($restored, q{SELECT remedy FROM outbox.health() WHERE reason = 'not_armed'}) =~ /(SELECT .*;)/;

is(sql($restored, $remedy // 'SELECT outbox.arm()'), 't', 'the remedy arms it');
ok(wait_until(60, sub { times_stored($waiting) == 1 }), 'the event that has waited is published');
$restored->restart;
publishes($restored, 'after a restart, it');
sql($restored, 'CREATE DATABASE fresh');
is($restored->safe_psql('fresh', 'CREATE EXTENSION outbox; SELECT outbox.not_armed_because()'), '',
	'a new installation on that server is armed');
sql($restored, 'DROP DATABASE fresh');
archive_wal($restored);

# Both follow the WAL of the restored server, and so replay its outbox.arm().
my $second = backrest_restore('second', '--archive-mode=off');
my $standby = backrest_restore('standby', qw(--type=standby --archive-mode=off));

$second->start;
stays_quiet($second, 'a second restore of that backup');
$standby->start;
wait_for_query($standby, $db, "SELECT count(*) = 1 FROM outbox.events WHERE event_id = '$waiting'");
$standby->promote;
publishes($standby, "pgBackRest's standby, once promoted,");
retire($second, $standby);

# ------------------------------------------------------------------- pg_rewind

fail_over($restored, $early, 'immediate');
publishes($early, 'a promoted standby from before the restored server was armed');
sql($early, 'CHECKPOINT');

# The old primary has crashed, so pg_rewind starts it in single-user mode. It also leaves a backup_label.
system_or_bail('pg_rewind', '--no-sync', '-D', $restored->data_dir, '--source-server', $early->connstr($db));
ok(-e $restored->data_dir . '/backup_label', 'pg_rewind has rewound the old primary');
$restored->append_conf('postgresql.conf', 'port = ' . $restored->port);
$restored->enable_streaming($early);
$restored->start;
fail_over($early, $restored);
publishes($restored, 'the rewound server, once promoted,');

retire($early, $restored);
done_testing();
