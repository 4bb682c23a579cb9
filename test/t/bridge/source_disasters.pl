# The source fails over to a standby that lags, and is restored from dumps into other clusters.
# Its address stays, as with a provider. The sidecar must skip none of the new server's events,
# although their numbers and transaction ids may be ones that it has seen before.

use strict;
use warnings;

use OutboxBridge qw(wait_bridge wait_finished);
use OutboxCheapRead;
use OutboxProxy;
use OutboxRounds;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $tcp = "listen_addresses = '127.0.0.1'";
my $nats = OutboxNats->start;
my $sidecar = new_sidecar('sidecar', nats => $nats);
my $source = new_source('primary', allows_streaming => 1, extra => $tcp);
my $address = OutboxProxy->start(target => $source->port);

sub next_xid { return $_[0]->safe_psql('postgres', 'SELECT pg_snapshot_xmax(pg_current_snapshot())') }

# The application reaches the new server before the sidecar does.
sub take_over
{
	my ($new, $name, $health) = @_;

	$source->stop('immediate');
	check_no_crash($source);
	$source = $new;
	write_round($source);
	$address->target($source->port);
	all_arrive($sidecar, $name);
	reports($sidecar, $health, $name);
	forget_alarm($sidecar);
	reads_cheaply($source, "$name, later", \&write_round);
	all_arrive($sidecar, "$name, later");
	is_healthy($sidecar, "$name, later");
	return;
}

# Copies the source, with events that the sidecar has not read, into a new cluster.
# If the dump is to be stale, the sidecar then reads these events from the old one.
sub restored
{
	my ($name, %opt) = @_;
	my $file = "$PostgreSQL::Test::Utils::tmp_check/$name.dump";
	my $new = new_source($name, kit => 0, extra => $tcp);

	during_cheap_read($source, "$name, cut off", sub { $address->mode('cut') }, \&write_round);
	write_round($source);
	system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $file, '-d', source_conninfo($source, 'owner'));
	system_or_bail('pg_restore', '--exit-on-error', '-d', source_conninfo($new, 'owner'), $file);
	if ($opt{stale})
	{
		$address->mode('forward');
		reads_cheaply($source, "$name, ahead of the dump", \&write_round);
		all_arrive($sidecar, "$name, ahead of the dump");
		$address->mode('cut');
	}
	$address->target($new->port);
	return $new;
}

sub restore_takes_over
{
	my ($new, $name, $health) = @_;

	write_round($new);
	$address->mode('forward');
	return take_over($new, $name, $health);
}

note_cheap_pages($source);
use_up_xids($source, 5000);
point_bridge($sidecar, 'host=127.0.0.1 port=' . $address->port . ' dbname=shop user=sidecar');
write_round($source);
all_arrive($sidecar, 'at first');
is_healthy($sidecar, 'at first');

# ------------------------------------------------------------------ failover

my $standby = PostgreSQL::Test::Cluster->new('standby');

$source->backup('base');
$standby->init_from_backup($source, 'base', has_streaming => 1);
$standby->start;
write_round($source);
$source->wait_for_catchup($standby);
$standby->append_conf('postgresql.conf', "primary_conninfo = ''");
$standby->restart;

# More than a standby's sequence can be ahead, so that the new primary gives these numbers again.
my @forgotten = map { write_round($source) } 1 .. 3;

reads_cheaply($source, 'ahead of the standby', \&write_round);
all_arrive($sidecar, 'ahead of the standby');
$standby->promote;
is($standby->safe_psql('shop', "SELECT count(*) FROM outbox.source_event WHERE event_id = '$forgotten[0]'"), 0, 'the standby lacks published events');
write_round($standby);
use_up_xids($standby, next_xid($source) + 1000);
take_over($standby, 'after a failover', 'source_rewound');

# ------------------------------------------------------------------ dumps

my $lower = restored('lower', stale => 1);
my $old_xid = next_xid($source);

restore_takes_over($lower, 'restored with lower transaction ids', 'source_rewound');
cmp_ok(next_xid($source), '<', 5000, 'the new cluster has not reached the transaction ids of the dump');
use_up_xids($source, $old_xid);
reads_cheaply($source, 'when it has passed them', \&write_round);
all_arrive($sidecar, 'when it has passed them');
is_healthy($sidecar, 'when it has passed them');

# This dump has the sidecar's last receipt, and so all events that were published.
my $higher = restored('higher');

use_up_xids($higher, next_xid($source) + 1000);
restore_takes_over($higher, 'restored with higher transaction ids', 'ok');

stream_follows_commits($nats, 'in the end');

# ----------------------------------------------------------- an empty sidecar

# Returns whether a sidecar that knows nothing of the source raises the alarm. The last one still has the lease.
sub empty_sidecar_warns
{
	$sidecar->safe_psql('postgres', 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
	$address->target($source->port);
	$address->mode('forward');
	point_bridge($sidecar, 'host=127.0.0.1 port=' . $address->port . ' dbname=shop user=sidecar');
	wait_bridge($sidecar, 'postgres', q{state = 'active'});
	my $warns = $sidecar->safe_psql('postgres',
		q{SELECT count(*) FROM outbox.health() WHERE reason = 'source_rewound'});

	write_round($source);
	wait_finished($source);
	forget_alarm($sidecar);
	wait_bridge($sidecar, 'postgres', 'saved');
	return $warns;
}

sub goes_on_and_gives_way_to
{
	my ($new) = @_;

	write_round($source);
	wait_finished($source);
	$address->mode('cut');
	check_no_crash($source);
	$source->stop;
	$source = $new;
	return;
}

$address->mode('cut');
$source->restart;
is(empty_sidecar_warns(), 0, 'an empty sidecar raises no alarm after a restart of the source');

my $from_files = PostgreSQL::Test::Cluster->new('from_files');

$source->append_conf('postgresql.conf', 'max_wal_senders = 2');
$source->restart;
$source->backup('files');
$from_files->init_from_backup($source, 'files');
$from_files->start;
goes_on_and_gives_way_to($from_files);
run_kit($source);
is(empty_sidecar_warns(), 1, 'it does after the restore of a base backup, also if the kit has run again');

my $from_dump = new_source('from_dump', kit => 0, extra => $tcp);
my $dump = "$PostgreSQL::Test::Utils::tmp_check/last.dump";

system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', source_conninfo($source, 'owner'));
system_or_bail('pg_restore', '--exit-on-error', '-d', source_conninfo($from_dump, 'owner'), $dump);
goes_on_and_gives_way_to($from_dump);
is(empty_sidecar_warns(), 1, 'and after the restore of a dump');
is(empty_sidecar_warns(), 0, 'the next one does not repeat an alarm that was ended');

# ------------------------------------------------ a sidecar's earlier volume

my $first_sidecar = $sidecar;

sub start_from
{
	my ($node, $backup, $name) = @_;
	my $copy = PostgreSQL::Test::Cluster->new($name);

	$copy->init_from_backup($node, $backup);
	$copy->start;
	return $copy;
}

sub replace_both
{
	my ($backup) = @_;

	write_round($source);
	wait_finished($source);
	$_->stop foreach $sidecar, $source;
	$source = start_from($from_dump, $backup, "${backup}_source");
	$address->target($source->port);
	$sidecar = start_from($first_sidecar, 'volume', "${backup}_sidecar");
	write_round($source);
	wait_finished($source);
	return;
}

$source->append_conf('postgresql.conf', 'max_wal_senders = 2');
$source->restart;
write_round($source);
wait_finished($source);
$sidecar->stop;
$sidecar->backup_fs_cold('volume');
$source->backup('together');
$sidecar->start;
write_round($source);
wait_finished($source);
$source->backup('later');

replace_both('together');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'ce-sequence rises if source and sidecar are restored to one moment');
replace_both('later');
is($sidecar->safe_psql('postgres', q{SELECT count(*) FROM outbox.health() WHERE reason = 'source_rewound'}),
	1, 'a volume that is older than the backup of the source raises the alarm');

# A spare has seen a receipt, but cannot know whether the holder went on after the backup.
my $spare = new_sidecar('spare', nats => $nats);

forget_alarm($sidecar);
wait_bridge($sidecar, 'postgres', 'saved');
point_bridge($spare, source_conninfo($source, 'sidecar'));
wait_bridge($spare, 'postgres', q{state = 'waiting'});
$spare->stop;
system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', source_conninfo($source, 'owner'));
write_round($source);
wait_finished($source);
$sidecar->stop;
system_or_bail('pg_restore', '--clean', '-d', source_conninfo($source, 'owner'), $dump);
$spare->start;
source_sql($source, 'owner', q{UPDATE outbox.source_receipt SET at = at - interval '1 min'});
wait_bridge($spare, 'postgres', q{state = 'active'});
is($spare->safe_psql('postgres', q{SELECT count(*) FROM outbox.health() WHERE reason = 'source_rewound'}),
	1, 'a spare raises the alarm when it takes over a restored source');

check_no_crash($_) foreach $source, $sidecar;
done_testing();
