# A row on a Citus worker and its event, or a handler's effect and its entry in the inbox, survive a crash together or
# not at all, whichever node crashes in whichever phase of the commit.

use strict;
use warnings;

use IPC::Run;
use OutboxCitus;
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing publish);
use OutboxTest;
use Test::More;

needs_citus();

my $nats = OutboxNats->start;
my ($node, $worker) = new_citus(1, nats => $nats, extra => "synchronous_commit = local\nsynchronous_standby_names = 'absent'");
use_node($node);

sub on_worker { my ($query) = @_; return $worker->safe_psql('postgres', $query) }

sub wait_held
{
	my ($server, $event) = @_;

	return wait_for_query($server, 'postgres', "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = '$event'");
}

# Waits until the worker has no transaction in doubt, and no session that could still prepare one.
sub recover
{
	return wait_for_query($worker, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE state = 'active' AND query ~ '^(PREPARE|COMMIT)'})
	  && wait_for_query($node, 'postgres', q{
		SELECT recover_prepared_transactions() >= 0 AND bool_and(result = '0')
		  FROM run_command_on_workers('SELECT count(*) FROM pg_prepared_xacts')});
}

# A row in "held" keeps the worker in the first phase. A transaction with synchronous_commit on waits for the absent
# standby, which keeps the coordinator between its own commit and the second phase.
sql(q{
	CREATE TABLE orders (id int);
	SELECT create_distributed_table('orders', 'id', shard_count => 1), outbox.use_citus();
	CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN WHILE EXISTS (SELECT FROM public.held) LOOP PERFORM pg_sleep(0.02); END LOOP; RETURN NULL; END $$;
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN INSERT INTO public.orders VALUES (substr(m.subject, 3)::int); END $$});
my $shard = sql(q{SELECT 'orders_' || get_shard_id_for_distribution_column('orders', 1)});
on_worker(qq{
	SET citus.enable_manual_changes_to_shards = on;
	CREATE TABLE held ();
	CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON $shard INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold()});

my $id = 0;
foreach my $phase (qw(first second))
{
	foreach my $victim ($node, $worker)
	{
		my $name = $victim->name . " crashes in the $phase phase";
		my $work = 'INSERT INTO orders VALUES (' . ++$id . "); SELECT outbox.enqueue('order', '$id', 'placed', '{}')";

		on_worker('INSERT INTO held DEFAULT VALUES') if $phase eq 'first';
		my $session = IPC::Run::start([ 'psql', '-X', '-d', $node->connstr('postgres'), '-c', "SET synchronous_commit = on; $work" ], '<', \'', '>&', \my $out);
		ok($phase eq 'first' ? wait_held($worker, 'PgSleep') : wait_held($node, 'SyncRep'), "$name: the commit is held");
		is(on_worker('SELECT count(*) FROM pg_prepared_xacts'), 1, '... after the worker has prepared') if $phase eq 'second';
		$victim->stop('immediate');
		sql(q{SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'}) if $victim == $worker;
		$session->finish;
		$victim->start;
		on_worker('DELETE FROM held');
		ok(recover(), '... Citus recovers');
		is(sql("SELECT count(*) FROM orders WHERE id = $id") . sql("SELECT count(*) FROM outbox.events WHERE aggregate_id = '$id'"),
			$phase eq 'first' ? '00' : '11', '... and row and event share their fate');
	}
}

$nats->api('STREAM.CREATE.S', '{"name": "S", "subjects": ["s.>"]}');
prepare_publishing($node, $nats);
sql(q{SELECT outbox.subscribe('S', 'd', 'public.handle', ack_wait => '1 s')});

on_worker('INSERT INTO held DEFAULT VALUES');
publish('s.11');
ok(wait_held($worker, 'PgSleep'), 'a handler is held in the first phase');
$node->stop('immediate');
on_worker('DELETE FROM held');
$node->append_conf('postgresql.conf', "synchronous_commit = on\nsynchronous_standby_names = ''");
$node->start;
ok(wait_for_query($node, 'postgres', 'SELECT count(*) > 0 FROM orders WHERE id = 11'), '... and runs again after a crash');
ok(recover(), '... from which Citus recovers');

on_worker('INSERT INTO held DEFAULT VALUES');
publish('s.12');
ok(wait_held($worker, 'PgSleep'), 'the next handler is held, too');
$node->append_conf('postgresql.conf', "synchronous_standby_names = 'absent'");
$node->reload;
wait_for_query($node, 'postgres', 'SHOW synchronous_standby_names', expected => 'absent') or die 'no reload';
# The checkpointer tells the others of the standby.
sql('CHECKPOINT');
on_worker('DELETE FROM held');
wait_for_query($worker, 'postgres', 'SELECT count(*) = 1 FROM pg_prepared_xacts') or die 'nothing is prepared';
my $pid = on_worker(q{SELECT split_part(gid, '_', 3) FROM pg_prepared_xacts});
ok(wait_for_query($node, 'postgres', "SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = $pid"), '... and then before the second phase');
$node->stop('immediate');
is(on_worker('SELECT count(*) FROM pg_prepared_xacts'), 1, '... where the coordinator crashes');
$node->append_conf('postgresql.conf', "synchronous_standby_names = ''");
$node->start;
publish('s.13');
ok(wait_for_query($node, 'postgres', 'SELECT count(*) > 0 FROM orders WHERE id = 13'), 'the subscription goes on');
ok(recover(), 'Citus recovers');
is(sql(q{SELECT array_agg(id ORDER BY id) FROM orders WHERE id > 10}), '{11,12,13}', 'each message has one effect');

ok(wait_published($node, 'postgres'), 'the events are published');
is_deeply([ sort map { $_->{headers}{'ce-subject'} } $nats->dump('OUTBOX') ], [ 3, 4 ], '... and only those that have their rows');

check_no_crash($_) foreach $node, $worker;
done_testing();
