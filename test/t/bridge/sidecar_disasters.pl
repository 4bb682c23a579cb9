# The sidecar is disposable. It is restored from a backup and from a dump, and replaced by a new,
# empty one. Each time its predecessor had published more than it knows, and more events wait.

use strict;
use warnings;

use OutboxBridge qw(end_lease wait_finished);
use OutboxCheapRead;
use OutboxRounds;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $sidecar = new_sidecar('first', nats => $nats);

sub all_finish
{
	return ok(wait_finished($source), "$_[0]: all events are published");
}

sub goes_on_and_dies
{
	write_round($source) foreach 1 .. 3;
	all_finish($sidecar->name . ', before it is lost');
	during_cheap_read($source, $sidecar->name . ' is lost', sub { $sidecar->stop('immediate') }, \&write_round);
	check_no_crash($sidecar);
	wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'}) or die 'its session stays';
	end_lease($source);
	write_round($source);
	return;
}

sub takes_over
{
	($sidecar, my $name) = @_;

	all_finish($name);
	reads_cheaply($source, "$name, later", \&write_round);
	all_finish("$name, later");
	stream_follows_commits($nats, $name);
	is_healthy($sidecar, $name);
	return;
}

note_cheap_pages($source);
point_bridge($sidecar, source_conninfo($source));
write_round($source);
all_finish('at first');

# ------------------------------------------------------------------ a backup

my $from_backup = PostgreSQL::Test::Cluster->new('from_backup');

$sidecar->backup('base');
$from_backup->init_from_backup($sidecar, 'base');
goes_on_and_dies();
$from_backup->start;
ok(wait_state($from_backup, 'postgres', 'not armed', timeout => 60), 'a restored backup is not armed');
$from_backup->safe_psql('postgres', 'SELECT outbox.arm()');
takes_over($from_backup, 'restored from a backup');

# ------------------------------------------------------------------ a dump

my $file = "$PostgreSQL::Test::Utils::tmp_check/sidecar.dump";
my $from_dump = new_sidecar('from_dump', nats => $nats, create_extension => 0);

system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $file, '-d', $sidecar->connstr('postgres'));
system_or_bail('pg_restore', '--exit-on-error', '-d', $from_dump->connstr('postgres'), $file);
my $restored = $from_dump->safe_psql('postgres', 'SELECT count(*) FROM outbox.events');

goes_on_and_dies();
ok(wait_state($from_dump, 'postgres', 'not armed', timeout => 60), 'a restored dump is not armed');
is($from_dump->safe_psql('postgres', 'SELECT count(*) FROM outbox.events'), $restored, 'it has fetched nothing');
$from_dump->safe_psql('postgres', 'SELECT outbox.arm()');
takes_over($from_dump, 'restored from a dump');

# ------------------------------------------------------------------ a new one

my $empty = new_sidecar('empty', nats => $nats);

goes_on_and_dies();
point_bridge($empty, source_conninfo($source));
takes_over($empty, 'new and empty');

# ------------------------------------- a new one, after a restore of the source

# The backup is taken while no sidecar runs, so the restored source shows a clean stop.
my $files = $source->data_dir;

$_->stop foreach $sidecar, $source;
system_or_bail('cp', '-a', $files, "$files.backup");
$_->start foreach $source, $sidecar;
source_sql($source, 'app', q{SELECT outbox.enqueue('order', a % 100, 'lost', '{}') FROM generate_series(1, 3000) a});
all_finish('after the backup');
$sidecar->safe_psql('postgres', 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
$source->stop;
rename($files, "$files.old") and rename("$files.backup", $files) or die "rename: $!";
$source->start;
write_round($source);
point_bridge($sidecar, source_conninfo($source));
all_finish('after the restore');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'after the restore: ce-sequence rises');

check_no_crash($_) foreach $source, $sidecar;
done_testing();
