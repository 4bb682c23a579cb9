# After outbox.use_citus(), events stay whole and in order through a shard move, a deadlock, a worker's crash and a restore.

use strict;
use warnings;

use IPC::Run;
use OutboxCitus;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_citus();

my $nats = OutboxNats->start;
my ($node, @workers) = new_citus(2, nats => $nats);
use_node($node);
my $dir = PostgreSQL::Test::Utils::tempdir();

sub session
{
	my $session = { in => '', out => '' };

	$session->{handle} = IPC::Run::start([ 'psql', '-XAt', '-d', $node->connstr('postgres') ], '<', \$session->{in}, '>&', \$session->{out});
	return $session;
}

# Sends statements, and waits for their end unless wait => 0.
sub send_to
{
	my ($session, $statements, %opt) = @_;

	$session->{out} = '';
	$session->{in} .= "$statements;\n\\echo finished\n";
	$session->{handle}->pump_nb while length($session->{in});
	return ($opt{wait} // 1) ? answer($session) : '';
}

sub answer
{
	my ($session) = @_;

	$session->{handle}->pump until $session->{out} =~ /finished/;
	return $session->{out};
}

sub bump { my ($id) = @_; return "UPDATE accounts SET version = version + 1 WHERE id = $id" }
sub event { my ($id) = @_; return "SELECT outbox.enqueue('account', ${id}::text, 'changed', '{}')" }
sub surplus { return sql('SELECT sum(version) FROM accounts') - sql('SELECT count(*) FROM outbox.events') }

my ($one, $two) = (session(), session());

send_to($one, 'BEGIN; ' . event(1) . '; ROLLBACK');
sql(q{
	CREATE TABLE accounts (id int PRIMARY KEY, version int);
	SELECT create_distributed_table('accounts', 'id');
	INSERT INTO accounts SELECT generate_series(1, 20), 0;
	SELECT outbox.use_citus()});
my $key = key_on($node, 'accounts', $workers[0]);

send_to($one, 'BEGIN; ' . bump($key) . '; ' . event($key) . '; COMMIT');
my ($pid) = send_to($one, 'SELECT pg_backend_pid()') =~ /^(\d+)/;
like(slurp_file($workers[0]->logfile), qr/PREPARE TRANSACTION 'citus_0_${pid}_/, 'a session that was open before commits in two phases');

send_to($one, 'BEGIN; ' . bump($key));
send_to($two, 'BEGIN; ' . event($key));
send_to($one, event($key) . '; COMMIT', wait => 0);
send_to($two, bump($key) . '; COMMIT', wait => 0);
like(answer($one) . answer($two), qr/distributed deadlock/, 'Citus finds a deadlock through an aggregate');
is(surplus(), 0, 'and the survivor has its event');

send_to($one, 'BEGIN; ' . bump($key) . '; ' . event($key));
$workers[0]->stop('immediate');
like(send_to($one, 'COMMIT'), qr/ERROR/, 'the commit fails when the worker has crashed');
$workers[0]->start;
is(surplus(), 0, 'and leaves no event');
$_->{handle}->kill_kill foreach $one, $two;

append_to_file("$dir/load.sql", "\\set id random(1, 20)\nBEGIN;\n" . bump(':id') . ";\n" . event('(:id)') . ";\nCOMMIT;\n");
my $load = IPC::Run::start([ 'pgbench', '-n', '-c', 2, '-R', 100, '-T', 600, '-f', "$dir/load.sql", $node->connstr('postgres') ], '<', \'', '>&', \my $report);
ok(wait_for_query($node, 'postgres', 'SELECT count(*) > 20 FROM outbox.events'), 'writers run');
sql("SELECT citus_drain_node('127.0.0.1', " . $workers[0]->port . q{, shard_transfer_mode => 'block_writes')});
my $so_far = sql('SELECT count(*) FROM outbox.events');
ok(wait_for_query($node, 'postgres', "SELECT count(*) > $so_far + 20 FROM outbox.events"), 'and go on after a worker was drained');
$load->kill_kill;
ok(wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE application_name = 'pgbench'}), 'writers have gone');
is(surplus(), 0, 'each change has its event');
ok(wait_published($node, 'postgres'), 'all are published');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');

my $plain = new_cluster('plain', create_extension => 0);
$node->command_ok([ 'pg_dump', '-f', "$dir/dump.sql", '-e', 'outbox', $node->connstr('postgres') ], 'dump without Citus');
$plain->command_ok([ 'psql', '-X', '-v', 'ON_ERROR_STOP=1', '-f', "$dir/dump.sql", '-d', $plain->connstr('postgres') ], 'restore on a server without it');
is(($plain->psql('postgres', event(1)))[0], 0, 'which enqueues');

my $copy = new_citus_node('copy', create_extension => 0);
$copy->command_ok([ 'psql', '-X', '-v', 'ON_ERROR_STOP=1', '-f', "$dir/dump.sql", '-d', $copy->connstr('postgres') ], 'restore on Citus');
$copy->safe_psql('postgres', q{SELECT create_distributed_table('accounts', 'id')});
my $warns = q{SELECT count(*) FROM outbox.health() WHERE reason = 'citus_not_atomic'};
is($copy->safe_psql('postgres', $warns), 1, 'health() asks for use_citus() again');
$copy->safe_psql('postgres', 'SELECT outbox.use_citus()');
is($copy->safe_psql('postgres', $warns), 0, 'which works');
$copy->safe_psql('postgres', q{SELECT undistribute_table('accounts'); DROP EXTENSION citus CASCADE});
is(($copy->psql('postgres', event(1)))[0], 0, 'enqueue() works after DROP EXTENSION citus');

check_no_crash($_) foreach $node, @workers, $copy;
done_testing();
