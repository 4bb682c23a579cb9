# The source goes through pg_upgrade with events that the sidecar has not read. The sidecar's
# cursor stays valid, so it goes on without an alarm.
#
# Both servers are of this installation, unless test/install/upgrade/run names two in OLD_BINDIR and NEW_BINDIR.

use strict;
use warnings;

use File::Basename qw(dirname);
use OutboxProxy;
use OutboxRounds;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my ($own_bin) = run_command([ 'pg_config', '--bindir' ]);
my ($old_bin, $new_bin) = map { $ENV{$_} // $own_bin } qw(OLD_BINDIR NEW_BINDIR);
# Both clusters must agree on checksums, whose default differs between versions.
my @initdb = qw(--encoding=UTF8 --locale=C --data-checksums);
my $tcp = "listen_addresses = '127.0.0.1'";
my $nats = OutboxNats->start;
my $sidecar = new_sidecar('sidecar', nats => $nats);
my $old = new_source('old', initdb => \@initdb, extra => $tcp, $ENV{OLD_BINDIR} ? (install_path => dirname($old_bin)) : ());
my $new = OutboxCluster->new('new', $ENV{NEW_BINDIR} ? (install_path => dirname($new_bin)) : ());
my $address = OutboxProxy->start(target => $old->port);

point_bridge($sidecar, 'host=127.0.0.1 port=' . $address->port . ' dbname=shop user=sidecar');
write_round($old);
all_arrive($sidecar, 'before the upgrade');
$address->mode('cut');
write_round($old);
$old->stop;

$new->init(extra => \@initdb);
$new->append_conf('postgresql.conf', $tcp);
chdir($new->basedir) or die "could not change the directory: $!";
command_ok(
	[ "$new_bin/pg_upgrade", '--no-sync', '-b', $old_bin, '-B', $new_bin, '-d', $old->data_dir, '-D', $new->data_dir,
		'-p', $old->port, '-P', $new->port, '-s', $new->host ],
	'pg_upgrade');
chdir('/') or die "could not change the directory: $!";
$new->start;

write_round($new);
$address->target($new->port);
$address->mode('forward');
all_arrive($sidecar, 'after the upgrade');
write_round($new);
all_arrive($sidecar, 'later');
stream_follows_commits($nats, 'in the end');
is_healthy($sidecar, 'in the end');

check_no_crash($_) foreach $old, $new, $sidecar;
done_testing();
