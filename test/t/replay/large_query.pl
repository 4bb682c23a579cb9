# A replay from a query whose result is larger than work_mem, and is read from
# its temporary file in several batches.

use strict;
use warnings;

use OutboxReplay;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# Huge pages would count as memory that a process uses.
delete $ENV{GLIBC_TUNABLES};

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'outbox.retention = -1');

# Replays so many events, whose payloads have the length that an expression of i gives.
sub replay_of
{
	my ($count, $length, $name, $more) = @_;

	return start_replay($node, $db, qq{query => \$\$
		SELECT i AS position, md5(i::text) AS event_id, 'order' AS aggregate_type, i::text AS aggregate_id, 'placed' AS event_type,
			repeat('x', $length) AS payload, now() AS created_at FROM generate_series(1, $count) i\$\$,
		target_prefix => '$name', target_stream => '$name' $more});
}

# Returns the peak of the worker's memory in MB, once it has run a query of so many events of 2 kB.
sub peak_for
{
	my ($count) = @_;
	my $job_lock = q{FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 105};
	my $id = replay_of($count, 2000, 'slow', ', rate => 1');

	wait_for_query($node, $db, "SELECT total FROM outbox.replays WHERE batch_id = '$id'", expected => $count) or die 'the query does not end';
	my $pid = $node->safe_psql($db, "SELECT pid $job_lock");
	my ($kilobytes) = slurp_file("/proc/$pid/status") =~ /^VmHWM:\s+(\d+)/m;
	$node->safe_psql($db, "SELECT outbox.replay_cancel('$id')");
	wait_for_query($node, $db, "SELECT count(*) $job_lock", expected => 0) or die 'the worker does not end';
	return $kilobytes / 1024;
}

my $small = peak_for(3000);
my $growth = peak_for(23_000) - $small;
cmp_ok($growth, '<', 20, "40 MB more in the result take little memory: $growth MB");

# The last row of a batch is large, so that its memory goes back to the system.
my $id = replay_of(2500, 'CASE WHEN i % 1000 = 0 THEN 300000 ELSE 2000 END', 'all', '');
ok(wait_replay($node, $db, $id, 'done'), 'the replay is done');
is($nats->info('all')->{messages}, 2500, 'the stream has each event');
check_no_crash($node);
done_testing();
