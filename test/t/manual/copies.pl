# The steps of docs/backups.md make a copy harmless, and leave its original alone.

use strict;
use warnings;

use OutboxBridge qw(wait_finished);
use OutboxCluster;
use OutboxDocs;
use OutboxRounds qw(new_sidecar point_bridge write_round);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $original = new_sidecar('original', nats => $nats, allows_streaming => 1);

# -------------------------------------------------------------- a staging copy

my $source = new_source('source');
my $staging_nats = OutboxNats->start;
my $staging = new_sidecar('staging', nats => $staging_nats, create_extension => 0);
my $dump = "$PostgreSQL::Test::Utils::tmp_check/original.dump";
my ($section) = page_text('docs/backups.md') =~ /^## A staging copy$(.*?)^## /ms;
my @calls = $section =~ /`(outbox\.(?:unbridge|arm)\(\))`/g;
my ($forget) = $section =~ /`(outbox\.forget_loss\(.*?\))`/ or die 'the page does not end the alarm';

point_bridge($original, source_conninfo($source));
write_round($source);
wait_finished($source) or die 'not published';
system_or_bail('pg_dump', '-Fc', '--no-sync', '-f', $dump, '-d', $original->connstr($db));
system_or_bail('pg_restore', '--exit-on-error', '-d', $staging->connstr($db), $dump);

like(
	($staging->psql($db, 'BEGIN; SELECT outbox.arm(); ROLLBACK'))[2],
	qr/NOTICE:.*sidecar.*HINT:.*outbox\.unbridge\(\)/s,
	'arm() warns in the copy of a sidecar');
is(($staging->psql($db, join(';', map { "SELECT $_" } @calls)))[2], '', "the page's calls get no notice");
is($staging->safe_psql($db, 'SELECT outbox.not_armed_because() IS NULL, count(*) FROM outbox.bridge_status'),
	't|0', '... and leave an armed copy that reads no source');

my $has_loss = q{SELECT count(*) > 0 FROM outbox.health() WHERE reason = 'stream_lost_events'};

ok(wait_for_query($staging, $db, $has_loss), 'the copy takes its empty stream for a lost one');
$staging->safe_psql($db, "SELECT $forget FROM (VALUES ('OUTBOX')) v(stream)");
is($staging->safe_psql($db, $has_loss), 'f', "... until the page's call ends that");

write_round($source);
ok(wait_finished($source), 'the original goes on');
is_deeply([ map { scalar(() = $_->dump('OUTBOX')) } $nats, $staging_nats ], [ 60, 0 ], '... and has all events');
$staging->stop;

# -------------------------------------------------------------- physical copies

my $standby = OutboxCluster->new('standby');
my ($steps) = grep { /^pg_ctl -D copy/m } map { $_->{text} } blocks('docs/backups.md');

$original->enable_archiving;
$original->restart;
$original->append_conf('postgresql.conf', "synchronous_standby_names = 'standby'");
$original->backup('base');
$standby->init_from_backup($original, 'base', has_streaming => 1);
$standby->start;
$original->reload;
$standby->backup('base');

# The steps are pasted on the original's machine. So only && stops them, and psql's default is the original.
sub start_copy
{
	my ($name, $server, $commands) = @_;
	my $copy = OutboxCluster->new($name);
	my $port = $copy->port;

	$copy->init_from_backup($server, 'base');
	$copy->append_conf('postgresql.conf', 'port = ' . $original->port);
	local @ENV{qw(PGHOST PGPORT COPY)} = ($original->host, $original->port, $copy->data_dir);

	$commands =~ s/(-D|>>) copy/$1 "\$COPY"/g;
	$commands =~ s/-d app/-d $db/g;
	$commands =~ s/-p 5433/-p $port/g;
	system('timeout', slack(60), 'sh', '-c', 'exec >>"$0" 2>&1; ' . $commands, $copy->logfile);
	$copy->_update_pid(1);
	return $copy;
}

sub disarm_copy_of
{
	my ($server, $commands) = @_;
	my $name = 'copy_of_' . $server->name;
	my $copy = start_copy($name, $server, $commands);

	is( $original->safe_psql($db, q{SELECT outbox.not_armed_because(), current_setting('synchronous_standby_names')}),
		'|standby', "$name: the original stays armed, and keeps its synchronous standby");
	is($copy->safe_psql($db, 'SHOW archive_mode'), 'off', "$name: the copy does not archive its WAL");
	like(
		$copy->safe_psql($db, q{SELECT current_setting('shared_preload_libraries'), outbox.not_armed_because()}),
		qr/^outbox\|.*test copy/,
		"$name: the copy is disarmed, and has the library");
	unlike(slurp_file($copy->logfile), qr/started streaming WAL/, "$name: it has never been a standby of the original");
	check_no_crash($copy);
	$copy->stop;
	return;
}

my $without_promotion = $steps =~ s/^pg_ctl .* promote .*\n//mr;

disarm_copy_of($original, $without_promotion);
disarm_copy_of($standby, $steps);
is_deeply([ grep { /history/ } slurp_dir($original->archive_dir) ], [], "the original's archive has no timeline of a copy");

my $recovering = start_copy('recovering', $standby, $without_promotion);

is($recovering->safe_psql($db, 'SHOW shared_preload_libraries'), '', 'a copy that could not be disarmed stays without the library');
$recovering->stop;

check_no_crash($_) foreach $original, $standby, $staging, $source;
done_testing();
