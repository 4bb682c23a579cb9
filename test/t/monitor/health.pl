# outbox.health(): each reason that lies in relays, broker and server is
# provoked, named, and gone again; the log's words when events are late and when
# that is over; what pg_stat_activity says of a relay. health_of_events.pl has more.

use strict;
use warnings;

use File::Basename qw(dirname);
use OutboxHealth;
use OutboxLife qw(:DEFAULT freeze_asleep);
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.retry_base_delay = 20ms
outbox.retry_max_delay = 200ms
outbox.ack_timeout = 300ms
outbox.lag_warning = 700ms
CONF
create_health_waits($node, $db);

sub enqueue
{
	my ($id, %opt) = @_;
	my $extra = join('', map { ", $_ => '$opt{$_}'" } keys %opt);

	return $node->safe_psql($db, "SELECT outbox.enqueue('order', '$id', 'placed', '{}'$extra)");
}

# Waits until the relay's row of pg_stat_activity is so: it follows status(), and has no wait event while the relay runs.
sub activity { return wait_for_query($node, $db, "SELECT $_[0] FROM pg_stat_activity WHERE backend_type = 'outbox relay'") }

healthy('at the start');
ok(activity(q{query = 'outbox relay: publishes to stream "OUTBOX" at } . $nats->url . q{'}), 'pg_stat_activity says what the relay does');
ok(activity(q{wait_event_type = 'Extension' AND wait_event IN ('OutboxRelayIdle', 'Extension')}), 'and what it waits for');

# --- the list of reasons
{
	my $here = dirname(__FILE__);
	my $tests = join('', map { slurp_file($_) } glob("$here/../*/*.pl"));
	my @rows = map { [ split(/\|/) ] } split(/\n/, $node->safe_psql($db, q{SELECT reason, verdict FROM outbox.health_reasons}));

	cmp_ok(scalar(@rows), '>', 30, 'there is a list of reasons');
	is_deeply([ grep { my ($reason, $verdict) = @$_; $tests !~ /'$verdict', '$reason'|'$verdict $reason'/ } @rows ], [], 'each has a test');
	is($node->safe_psql($db, q{
		SELECT unnest(outbox.causes_of(reason)) FROM outbox.health_reasons
		EXCEPT SELECT reason FROM outbox.health_reasons}), '', 'each cause is a reason');
}

# --- the broker is gone; its events become late
$nats->freeze;
enqueue(1);
reason('critical', 'circuit_open', 'broker unavailable since');
$nats->thaw;
healthy('the broker answers');
my $log = -s $node->logfile;
$nats->stop;
enqueue(1);
reason('critical', 'not_connected', 'not connected since \d');
ok(activity(q{query ~ 'connects to NATS: .'}), 'so does pg_stat_activity');
reason('warning', 'backlog_late', 'has been waiting since \d');
ok(wait_until(60, sub { remedy('backlog_late') =~ /not_connected.*outbox\.nats_url/ }),
	'late events have the remedy of their cause');
$node->wait_for_log(qr/WARNING:  outbox events wait for longer/, $log);
# a scheduled event isn't late
enqueue(2, not_before => 'infinity');
$nats->restart;
ok($node->wait_for_log(qr/LOG:  outbox events are no longer late/, $log), 'logged when it is over');
healthy('connected, with an event that isn\'t due');
{
	my $text = slurp_file($node->logfile, $log);
	my $count = () = $text =~ /WARNING:  outbox events wait for longer than "outbox.lag_warning"/g;

	is($count, 1, 'late events are warned of once');
	like($text, qr/DETAIL:  The oldest has waited for \d+ s; 1 are pending\.\n.*HINT:  outbox\.health\(\)/, 'with their number');
}

# --- the stream
alter_system($node, "outbox.stream_create = off", "outbox.stream = 'MISSING'");
reason('critical', 'stream_trouble', 'stream unavailable since');
alter_system($node, "outbox.stream_create = on", "outbox.stream = 'OUTBOX'");
healthy('stream');

# --- locks: on what a relay writes, and on what health() reads
my $session = $node->background_psql($db);
$session->query_safe(q{BEGIN; LOCK TABLE outbox.ledger_0 IN ACCESS EXCLUSIVE MODE});
enqueue(4);
reason('critical', 'relay_waits_for_lock', 'has been waiting since .* for a lock on outbox.ledger_0 held by process \d+');
$session->query_safe('LOCK TABLE outbox.delivery IN ACCESS EXCLUSIVE MODE');
reason('critical', 'tables_locked', 'some checks could not run');
$session->query_safe('LOCK TABLE outbox.health_reasons IN ACCESS EXCLUSIVE MODE');
like(($node->psql($db, 'SELECT reason FROM outbox.health()'))[1], qr/tables_locked/, 'also with the lock of an update');
$session->query_safe('COMMIT');
$session->quit;
healthy('unlocked');

# --- a relay is slow to start, because a function that it calls then sleeps
my $original = $node->safe_psql($db, q{SELECT pg_get_functiondef('outbox.load_mark'::regproc)});
$node->safe_psql($db, $original =~ s/^BEGIN$/BEGIN PERFORM pg_sleep(3600);/mr);
$node->safe_psql($db, 'SELECT pg_terminate_backend(' . relay_pid($node, $db) . ', 60000)');
reason('warning', 'relay_starting', 'starting since');
$node->safe_psql($db, "$original; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'outbox relay'");
healthy('started');

# --- a check raises an error
my (undef, $findings) = $node->psql($db, q{
	BEGIN; SELECT outbox.pause(); ALTER FUNCTION outbox.clock_history RENAME TO gone;
	SELECT concat_ws(' ', verdict, reason, detail) FROM outbox.health(); ROLLBACK});
ok(index($findings, 'critical check_failed') >= 0, 'an error is a finding');
like($findings, qr/clock_history.*^warning paused/ms, 'with its message, and it hides no other');

# --- versions
$node->safe_psql($db, q{UPDATE pg_extension SET extversion = '0.0' WHERE extname = 'outbox'});
reason('critical', 'wrong_version', 'the extension has version 0.0, but the loaded library has version \d');
$node->safe_psql($db, q{UPDATE pg_extension SET extversion = outbox.library_version() WHERE extname = 'outbox'});
healthy('version');

# --- a copy, or an original that is replaced
$node->safe_psql($db, 'SELECT outbox.disarm()');
reason('warning', 'not_armed', 'not armed since');
# The next relay is to stand still. A lease as short as this also ends a relay that only waits a second for a core.
alter_system($node, "outbox.lease_ttl = '2s'");
$node->safe_psql($db, 'SELECT outbox.arm()');
healthy('armed');

# --- a relay that stands still, or too few, or none
my $pid = wait_relay($node, $db);
freeze_asleep($node, $pid);
reason('critical', 'relay_frozen', 'lease expired');
kill('CONT', $pid);
alter_system($node, "outbox.lease_ttl = '10s'");
healthy('a frozen relay is replaced');
alter_system($node, 'outbox.workers = 8');
reason('warning', 'relays_missing', '\d of 8 relays are running');
alter_system($node, 'outbox.workers = 0');
reason('warning', 'relays_off', 'this database has had no relay since');
alter_system($node, 'outbox.workers = 1');
healthy('a relay again');

# --- a standby, which is promoted; a server without a process to spare; one without the library
$node->stop;
$node->set_standby_mode;
$node->start;
is(reasons(), 'warning standby', 'a standby says so');
$node->promote;
healthy('once promoted');
$node->append_conf('postgresql.conf', "max_worker_processes = 2\n");
$node->restart;
reason('critical', 'relay_missing', 'this database has .*no relay.*pending events: 0');
enqueue(5);
reason('warning', 'waits_for_worker', '^a relay has waited for a background worker for .*; max_worker_processes is 2');
$node->append_conf('postgresql.conf', "shared_preload_libraries = ''\n");
$node->restart;
is(reasons(), 'critical library_not_preloaded', 'the library is not preloaded');

is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');
check_no_crash($node);
done_testing();
