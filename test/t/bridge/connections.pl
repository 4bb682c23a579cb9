# The way from the sidecar to its source: over TLS, through PgBouncer in transaction mode, and
# when the source stands still. A source that never answers must not hold up the sidecar's commands.

use strict;
use warnings;

use OutboxBridge qw(end_lease);
use OutboxCheapRead;
use OutboxExamples qw(find_pooler start_pooler);
use OutboxKeys qw(certificate secret_file);
use OutboxProxy;
use OutboxRounds;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $password = 'of the examples';
my $authority = certificate('DNS:authority');
my $server = certificate('IP:127.0.0.1', $authority);
my $nats = OutboxNats->start;
my $sidecar = new_sidecar('sidecar', nats => $nats);
my $source = new_source('source', allows_streaming => 1, extra => <<"CONF");
listen_addresses = '127.0.0.1'
ssl = on
ssl_cert_file = '$server->{cert}'
ssl_key_file = '$server->{key}'
CONF
my $network = OutboxProxy->start(target => $source->port);
my $login = 'dbname=shop user=sidecar passfile=' . secret_file("*:*:*:sidecar:$password\n");
my $verified = "$login host=127.0.0.1 port=" . $network->port . " sslmode=verify-full sslrootcert=$authority->{cert}";

$source->safe_psql('postgres', "ALTER ROLE sidecar PASSWORD '$password'");
unlink($source->data_dir . '/pg_hba.conf');
$source->append_conf('pg_hba.conf', "local all,replication all trust\nhostssl shop sidecar 127.0.0.1/32 scram-sha-256");
$source->restart;
note_cheap_pages($source);

# ------------------------------------------------------------------ TLS

my %untrusted = (
	'another authority' => "$verified sslrootcert=" . certificate('DNS:stranger')->{cert},
	'another name' => "$verified host=elsewhere.invalid hostaddr=127.0.0.1");
my %complaint = ('another authority' => 'certificate verify failed', 'another name' => 'does not match host name');

write_round($source);
foreach my $case (sort keys %untrusted)
{
	point_bridge($sidecar, $untrusted{$case});
	ok(wait_for_query($sidecar, 'postgres', "SELECT last_error ~ '$complaint{$case}' FROM outbox.bridge_status"), "a certificate of $case is refused");
}
reports($sidecar, 'source_unreachable', 'without a trusted certificate');
is($sidecar->safe_psql('postgres', 'SELECT count(*) FROM outbox.events'), 0, 'nothing was fetched');

point_bridge($sidecar, $verified);
reads_cheaply($source, 'over TLS', \&write_round);
all_arrive($sidecar, 'over TLS');
is_healthy($sidecar, 'over TLS');

# ------------------------------------------------------------------ two hosts

$source->backup('base');
my $standby = PostgreSQL::Test::Cluster->new('standby');
$standby->init_from_backup($source, 'base');
$standby->append_conf('postgresql.conf', "listen_addresses = '127.0.0.1'");
$standby->set_standby_mode;
$standby->start;
my $first = OutboxProxy->start(target => $standby->port);
my %first_host = (forward => 'is a standby', cut => 'hangs up', swallow => 'hangs');

foreach my $mode (sort keys %first_host)
{
	$first->mode($mode);
	point_bridge($sidecar,
		sprintf('%s application_name=%s host=127.0.0.1,127.0.0.1 port=%d,%d',
			$login, $mode, $first->port, $source->port));
	ok(wait_for_query($sidecar, 'postgres', q{SELECT state = 'active' FROM outbox.bridge_status}),
		"the bridge takes the second host if the first $first_host{$mode}");
}
$standby->stop;

# ------------------------------------------------------------------ PgBouncer

SKIP:
{
	skip 'no PgBouncer (Debian: pgbouncer)', 1 if !find_pooler();
	my $pooled = "$login host=127.0.0.1 sslmode=disable port=" . start_pooler($source, 'shop', 'sidecar');
	my $sessions = q{FROM pg_stat_activity WHERE usename = 'sidecar' AND client_addr IS NOT NULL};

	point_bridge($sidecar, $pooled);
	ok(wait_for_query($source, 'postgres', "SELECT count(*) = 0 $sessions"), 'the direct connection is closed');
	my $offset = -s $source->logfile;

	foreach my $round (1 .. 3)
	{
		reads_cheaply($source, "through PgBouncer, round $round", \&write_round);
		all_arrive($sidecar, "through PgBouncer, round $round");
		# The pool has one session. Another client gets it between two reads, and takes all of its state away.
		my ($settings) = run_command([ 'psql', '-XqAt', '-d', $pooled, '-c', q{SELECT 'set: ' || count(*) FROM pg_settings
			WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding', 'DateStyle', 'TimeZone')}, '-c', 'DISCARD ALL' ]);
		is($settings, 'set: 0', "the pool's next client inherits no setting");
	}
	is_healthy($sidecar, 'through PgBouncer');
	unlike(slurp_file($source->logfile, $offset), qr/ERROR:/, 'no call relies on a prepared statement');
}

# ------------------------------------------------------------------ a frozen source

# The manual promises that workers exit within five seconds.
sub shuts_down
{
	my ($name) = @_;
	local $ENV{PGCTLTIMEOUT} = slack(5);

	ok($sidecar->stop('fast', fail_ok => 1), "$name: the sidecar shuts down") or $sidecar->stop('immediate');
	return;
}

sub await_connection
{
	my ($action) = @_;
	my $before = $network->accepted;

	$action->();
	wait_until(60, sub { $network->accepted > $before }) or die 'the bridge does not connect';
	return;
}

await_connection(sub { point_bridge($sidecar, $verified) });
write_round($source);
all_arrive($sidecar, 'before the silence');

during_cheap_read($source, 'the silence begins', sub { $network->mode('swallow') }, \&write_round);
wait_until(60, sub { $network->swallowed }) or die 'the source answers nothing';
write_round($source);
shuts_down('while it waits for an answer');
await_connection(sub { $sidecar->start });
shuts_down('while it connects');
await_connection(sub { $sidecar->start });
reports($sidecar, 'source_unreachable', 'in the silence');
$network->mode('forward');
all_arrive($sidecar, 'after the silence');
is_healthy($sidecar, 'after the silence');
stream_follows_commits($nats, 'after the silence');
$sidecar->safe_psql('postgres', 'SELECT outbox.unbridge()');
wait_for_query($source, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar' AND client_addr IS NOT NULL})
  or die 'the bridge stays connected';
end_lease($source);

# PostgreSQL waits five seconds for a database's other sessions, and then refuses.
foreach my $moment ('waits for an answer', 'connects')
{
	$sidecar->safe_psql('postgres', 'CREATE DATABASE doomed');
	$sidecar->safe_psql('doomed', 'CREATE EXTENSION outbox');
	await_connection(sub { point_bridge($sidecar, $verified, 'doomed') });
	if ($moment eq 'waits for an answer')
	{
		wait_for_query($sidecar, 'doomed', 'SELECT last_contact_at IS NOT NULL FROM outbox.bridge_status') or die 'the bridge has no contact';
		$network->mode('swallow');
		wait_until(60, sub { $network->swallowed }) or die 'the bridge asks nothing';
	}
	is_deeply([ $sidecar->psql('postgres', 'DROP DATABASE doomed') ], [ 0, '', '' ], "DROP DATABASE works while the bridge $moment");
}

check_no_crash($_) foreach $source, $sidecar;
done_testing();
