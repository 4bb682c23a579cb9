# A sidecar that stops cleanly gives the lease back, whatever its bridge is doing at that moment.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $source = new_source('source');
my $settings = "outbox.max_payload = 2000\noutbox.max_attempts = 1";
my ($active, $spare) = map { new_cluster($_, nats => $nats, extra => $settings) } qw(first second);
my $latest = 'FROM outbox.source_receipt ORDER BY id DESC LIMIT 1';

sub has_state { return wait_bridge($_[0], $db, "state = '$_[1]'") }
sub pid_of { return $_[0]->safe_psql($db, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'outbox $_[1]'") }

# Calls the function when the server has told its processes to end.
sub stop_and
{
	my ($node, $meanwhile) = @_;
	my $watcher = $node->background_psql($db, on_error_stop => 0);
	my $backend = $watcher->query_safe('SELECT pg_backend_pid()');
	my ($postmaster) = slurp_file($node->data_dir . '/postmaster.pid') =~ /^(\d+)/;

	kill('INT', $postmaster);
	wait_until(60, sub { !kill(0, $backend) });
	$meanwhile->();
	wait_until(60, sub { !-e $node->data_dir . '/postmaster.pid' });
	$node->_update_pid(0);
	$watcher->quit;
	return;
}

sub lease_is_free
{
	my ($name) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
	is(source_sql($source, 'owner', "SELECT claim $latest"), 0, $name);
	return end_lease($source);
}

sub start_both
{
	$active->start;
	has_state($active, 'active');
	$spare->start;
	has_state($spare, 'waiting');
	return;
}

bridge_to($active, $db, $source);
put($source, 1, 'a');
wait_finished($source);
bridge_to($spare, $db, $source);
has_state($spare, 'waiting');

# A successor restarts its workers for the streams' marks and for a dead letter. Here it can start no new ones.
source_sql($source, 'app', q{SELECT outbox.enqueue_text('large', '1', 'large', repeat('x', 3000))});
wait_for_query($source, 'shop', 'SELECT count(*) = 1 FROM outbox.source_failure');
my $launcher = pid_of($spare, 'launcher');
kill('STOP', $launcher);
$active->stop;
has_state($spare, 'active');
within(5, sub { logged($spare, $db) eq 'large' });
stop_and($spare, sub { kill('CONT', $launcher) });
lease_is_free('a sidecar that has just taken over gives the lease back');

# The source holds up the call that brings the lease.
start_both();
my $worker = pid_of($spare, 'bridge');
kill('STOP', $worker);
$active->stop;
source_sql($source, 'owner', q{BEGIN; LOCK outbox.source_version; PREPARE TRANSACTION 'slow'});
kill('CONT', $worker);
wait_for_query($source, 'shop', 'SELECT count(*) > 0 FROM pg_locks WHERE NOT granted');
stop_and($spare, sub { source_sql($source, 'owner', q{COMMIT PREPARED 'slow'}) });
lease_is_free('so does a spare that stops while it asks for the lease');

$active->start;
has_state($active, 'active');
$source->safe_psql($db, q{
	ALTER ROLE sidecar NOLOGIN;
	SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'sidecar'});
has_state($active, 'unreachable');
$worker = pid_of($active, 'bridge');
kill('STOP', $worker);
$source->safe_psql($db, 'ALTER ROLE sidecar LOGIN');
stop_and($active, sub { kill('CONT', $worker) });
lease_is_free('and a holder whose last call has failed');

start_both();
my $holder = source_sql($source, 'owner', "SELECT sidecar, claim $latest");
$spare->stop;
is(source_sql($source, 'owner', "SELECT sidecar, claim $latest"), $holder, "a spare's stop leaves the lease alone");
put($source, 1, 'b');
wait_finished($source, 1);
is(join(' ', map { attribute($_, 'type') } $nats->dump('OUTBOX')), 'a b', 'each event is published once');
is($active->safe_psql($db, 'SELECT rewound_at FROM outbox.bridge_status'), '', 'and nothing looks like a rewind');

check_no_crash($_) foreach $active, $spare;
done_testing();
