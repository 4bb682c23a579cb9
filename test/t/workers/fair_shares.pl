# Other ways in which one database could take or hold up the workers of all: locks
# in a copy or in the system catalogs, relays that hang, and many calls at once.

use strict;
use warnings;

use OutboxLife qw(:DEFAULT freeze_asleep);
use OutboxSql;
use OutboxTest;
use Test::More;

needs_test_points();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node);
my $enqueue = q{SELECT outbox.enqueue_text('order', '1', 'placed', 'x')};

sub relays_in { return "(SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'outbox relay' AND datname = '$_[0]')" }

# --- A new launcher looks into two databases in which nobody can connect.
sql("CREATE DATABASE $_") foreach qw(locked1 locked2 copy late);
my @holders = map { $node->background_psql($_) } qw(locked1 locked2);
$_->query_safe('BEGIN; LOCK pg_class') foreach @holders;
sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type = 'outbox launcher'});
$node->safe_psql('late', 'CREATE EXTENSION outbox');
ok(wait_relay($node, 'late'), 'locked catalogs of two databases do not keep a third from getting its relay');
$_->quit foreach @holders;
sql('DROP DATABASE late');

# --- A changed setting makes a relay look into a database that is not armed.
$node->safe_psql('copy', 'CREATE EXTENSION outbox; SELECT outbox.disarm()');
wait_state($node, 'copy', 'not armed') or die 'the copy is armed';
my $holder = $node->background_psql('copy');
$holder->query_safe('BEGIN; LOCK outbox.identity');
sql(q{ALTER DATABASE copy SET outbox.stream = 'COPY'});
wait_for_query($node, 'copy', q{SELECT bool_or(reason = 'relay_waits_for_lock') FROM outbox.health()}) or die 'no relay looks';
ok(wait_for_query($node, 'postgres', 'SELECT ' . relays_in('copy') . ' = 0', timeout => 3), 'a locked database that is not armed holds no worker');
$holder->quit;
sql('DROP DATABASE copy');

# --- The relay that replaces one that hangs hangs too.
alter_system($node, q{outbox.lease_ttl = '2s'});
my @frozen = wait_relay($node, 'postgres');
freeze_asleep($node, $frozen[0]);
sql($enqueue);
wait_published($node, 'postgres', 1) or die 'no relay takes over';
push @frozen, sql(q{SELECT pid FROM outbox.status() WHERE state = 'active' AND database = 'postgres'});
freeze_asleep($node, $frozen[1]);
sql($enqueue);
wait_for_query($node, 'postgres', qq{SELECT state = 'lease expired' FROM outbox.status() WHERE pid = $frozen[1]}) or die 'the lease runs on';
ok(never_within(1, sub { sql('SELECT ' . relays_in('postgres')) > 2 }), 'only one relay replaces those that hang');
kill('CONT', @frozen);
ok(wait_published($node, 'postgres', 2), 'publishing goes on when they end');

# --- Two workers are left for us, and a long call has one of them.
$node->append_conf('postgresql.conf', "max_worker_processes = 4\nlog_min_messages = debug1\n");
alter_system($node, q{outbox.lease_ttl = '10s'});
$node->stop;
my $restarted_at = -s $node->logfile;
$node->start;
create_test_points($node, 'postgres');
wait_relay($node, 'postgres') or die 'no relay';

# A worker looks for replays after a start, and after a verify. It must not be the one that stops at the test point.
$node->wait_for_log(qr/"outbox replay" \(PID \d+\) exited/, $restarted_at);
foreach my $case ([ q{outbox.purge('1 d')}, 'worker-connected' ], [ q{outbox.verify()}, 'verify-read-log' ])
{
	my ($call, $point) = @$case;
	my $first = $node->background_psql('postgres');

	$first->query_safe("SELECT $call");
	arm($node, 'postgres', $point);
	$first->query_until(qr/begins/, "\\echo begins\nSELECT $call;\n");
	wait_at_point($node, 'postgres', $point) or die 'no worker starts';
	like(($node->psql('postgres', 'SET statement_timeout = ' . 1000 * slack(8) . "; SELECT $call", extra_params => [ '-v', 'VERBOSITY=sqlstate' ]))[2],
		qr/53000/, "a second $call does not get the last worker of the relays");
	release($node, 'postgres', $point);
	$first->quit;
}

check_no_crash($node);
done_testing();
