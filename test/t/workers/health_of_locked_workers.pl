# A replay, a subscription and retention exit when they cannot get a lock. health()
# says so, and the work goes on afterwards as if nothing had happened.

use strict;
use warnings;

use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats);
use_node($node, $db);
my $holder = $node->background_psql($db);

sub none_left { return wait_for_query($node, $db, "SELECT count(*) = 0 FROM pg_stat_activity WHERE backend_type = 'outbox $_[0]'", timeout => 3) }

create_health_waits($node, $db);
healthy('at the start');

# --- a replay, which holds a transaction only now and then
sql("SELECT count(outbox.enqueue_text('slow', i::text, 'placed', 'x')) FROM generate_series(1, 6) i");
wait_published($node, $db, 6) or die 'not published';
$nats->freeze;
sql(q{SELECT outbox.replay(aggregate_type => 'slow', target_stream => 'OUTBOX', dry_run => false)});
wait_for_query($node, $db, q{SELECT state = 'running' FROM outbox.replay_job}) or die 'no replay runs';
$holder->query_safe('BEGIN; LOCK outbox.replay_job IN EXCLUSIVE MODE');
$nats->thaw;
ok(none_left('replay'), 'a replay that cannot record its progress exits');
reason('warning', 'worker_waits_for_lock', '^a replay .* outbox.replay_job');
$holder->query_safe('COMMIT');
ok(wait_for_query($node, $db, 'SELECT state FROM outbox.replay_job', expected => 'done', timeout => 5), '... and goes on by itself afterwards');

# --- a subscription: waiting for our tables costs a message no attempt, and its handler may wait for the application's
$nats->tool('create', 'IN', 'in.>');
sql(q{
	CREATE TABLE effects (subject text);
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO public.effects VALUES (m.subject)';
	SELECT outbox.subscribe('IN', 'app', 'public.handle', max_attempts => 1)});
$nats->tool('publish', 'in.0', '{}');
wait_for_query($node, $db, 'SELECT count(*) = 1 FROM effects') or die 'nothing is handled';
my $handled = 1;
foreach my $table (qw(inbox subscription_position))
{
	$holder->query_safe("BEGIN; LOCK outbox.$table IN EXCLUSIVE MODE");
	$nats->tool('publish', "in.$table", '{}');
	ok(none_left('consumer'), "a subscription that cannot write $table exits");
	reason('warning', 'worker_waits_for_lock', "^a subscription .* outbox.$table");
	$holder->query_safe('COMMIT');
	ok(wait_for_query($node, $db, 'SELECT count(*) FROM effects', expected => ++$handled, timeout => 5), '... and handles the message afterwards');
}
$holder->query_safe('BEGIN; LOCK effects');
$nats->tool('publish', 'in.effects', '{}');
ok(wait_for_query($node, $db, q{SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'effects'::regclass AND waitstart < now() - interval '1.5 s')}, timeout => 5),
	'a handler waits for as long as its role allows');
my $mark = log_mark($node);
sql(q{SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE backend_type = 'outbox consumer'});
is(scalar(log_lines($node, $mark, qr/FATAL:  terminating .* due to administrator command/)), 1, 'PostgreSQL logs that it ends a worker in mid-work');
$holder->query_safe('COMMIT');
ok(wait_for_query($node, $db, 'SELECT count(*) FROM effects', expected => 4), 'the next one handles the message');

# --- retention
$holder->query_safe('BEGIN; LOCK outbox.ring');
alter_system($node, q{outbox.retention = '5 d'});
ok(wait_until(5, sub { $holder->query_safe(q{SELECT bool_or(reason = 'worker_waits_for_lock' AND detail ~ '^retention') FROM outbox.health()}) eq 't' }),
	'health() says that retention waits');
ok(none_left('cleaner'), '... without a worker');
$holder->query_safe('COMMIT');

sql(q{ALTER DATABASE postgres SET outbox.archive_directory = '} . PostgreSQL::Test::Utils::tempdir('archive') . q{'});
$holder->query_safe('BEGIN; LOCK outbox.archives IN EXCLUSIVE MODE');
is((sqlstates($node, $db, q{SELECT outbox.purge('0 s')}))[0][0], '55P03', 'purge() fails for a lock, and does not blame the archive');
$holder->query_safe('COMMIT');
$holder->quit;
healthy('all kinds');

check_no_crash($node);
done_testing();
