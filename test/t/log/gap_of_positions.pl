# A jump of the sequence is a gap in the numbers: it is neither a backlog nor a loss.

use strict;
use warnings;

use OutboxArchive;
use OutboxHistory;
use OutboxSql;
use OutboxTest;
use Test::More;

needs_test_points();

my $db = 'postgres';
my $directory = archive_directory();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "outbox.retention = -1\noutbox.archive_directory = '$directory'\noutbox.max_pending = 1000\njit = off");
use_node($node, $db);
my $backlog = 'SELECT sum(backlog) FROM outbox.status()';

sub enqueue { my ($type, $count) = @_; return sql("SELECT outbox.enqueue('$type', '1', 'placed', '{}') FROM generate_series(1, $count)") }
sub jump { return sql('BEGIN; SELECT outbox.disarm(), outbox.arm(); COMMIT') }

sub set_workers
{
	my ($count) = @_;

	sql("ALTER SYSTEM SET outbox.workers = $count");
	$node->reload;
	wait_for_query($node, $db, 'SELECT count(pid) FROM outbox.status()', expected => $count) or die;
	return;
}

sub publish_and_purge
{
	wait_published($node, $db) or die;
	wait_until(60, sub { purge_all($node, $db); sql('SELECT count(*) FROM outbox.log') == 0 }) or die;
	return;
}

enqueue('early', 10);
publish_and_purge();

# ------------------------------------------------------------------- backlog

wait_for_query($node, $db, 'SELECT max(position) FROM outbox.watermark', expected => 10) or die;
set_workers(0);
enqueue('before', 150);
jump();
enqueue('after', 150);
is(sql('SELECT count(*) FROM (SELECT position - lag(position) OVER (ORDER BY position) AS step FROM outbox.events) e WHERE step > 1000'),
	1, 'there is a jump among the pending events');
cmp_ok(abs(sql($backlog) - 300), '<', 10, 'it counts neither in the backlog nor against outbox.max_pending');
is(sql('SELECT string_agg(aggregate_type, $$ $$ ORDER BY aggregate_type) FROM outbox.report_backlog(30) WHERE pending BETWEEN 120 AND 180'),
	'after before', 'a sample finds the events on both sides');

$node->restart;
create_test_points($node, $db);
arm($node, $db, 'drained');
set_workers(1);
wait_at_point($node, $db, 'drained') or die;
cmp_ok(abs(sql($backlog) - 300), '<', 32, 'the gap is known after a restart, before the relay has read the log');
my ($refusal) = sqlstates($node, $db, q{SELECT outbox.enqueue('order', '1', 'placed', '{}') FROM generate_series(1, 800)});
is($refusal->[0], '53400', 'outbox.max_pending still counts the events');

# ------------------------------------------------------ verify, replay, archive

release($node, $db, 'drained');
is(sql(q{SELECT outbox.flush('60 s')}), 't', 'all are published');
is(sql('SELECT sum(checked), sum(missing) FROM outbox.verify()'), '300|0', 'verify() misses nothing');
is(dry_run($node, $db, 'from_position => 11'), 300, 'a replay of the log misses nothing');
publish_and_purge();
jump();
enqueue('late', 10);
publish_and_purge();
is(problems($node, $db), '', 'the archive is complete');
is(dry_run($node, $db, "archive => '$directory', from_position => 1"), 320, 'a replay reads it across jumps within and between its files');
like(replay_command('--from-archive', $directory, '--from-position', 1), qr/^0: .*^all +320 /ms, 'and so does the command');

unlink(glob("$directory/outbox-postgres-00000000000000000011-*")) == 2 or die 'the second range has no file';
like(replay_command('--from-archive', $directory), qr/^[1-9]: .*no file of range 2/s, 'a missing file beside a jump is noticed');

# ------------------------------------------------- a jump below the watermark

wait_for_query($node, $db, 'SELECT max(position) = outbox.last_position() FROM outbox.watermark') or die;
set_workers(0);
my $skipped = sql('SELECT last_value - outbox.last_position() FROM outbox.position');
$node->restart;
enqueue('last', 5);
is(sql($backlog), 5 + $skipped, 'after a restart, an old jump is no backlog, although no relay has read the log');
is(sql(q{SELECT count(*) FROM outbox.health() h WHERE h::text ~ 'max_pending_reached'}), 0, 'and raises no alarm');

check_no_crash($node);
done_testing();
