# An event is published, and may be removed, only if its own acknowledgement is on
# record. One that the watermark has passed without it is pending, shows in
# health(), and is sent.

use strict;
use warnings;

use OutboxHealth;
use OutboxReplay;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'outbox.workers = 2');
use_node($node, $db);
my $archive = PostgreSQL::Test::Utils::tempdir;
my $expected = 0;

create_health_waits($node, $db);

sub states
{
	my ($from) = @_;

	return sql(qq{SELECT string_agg(publish_state || ' ' || n, ', ' ORDER BY publish_state)
		FROM (SELECT publish_state, count(*) AS n FROM $from GROUP BY 1) s});
}

sub enqueue
{
	my ($count) = @_;

	sql("SELECT outbox.enqueue('order', (n % 5)::text, 'placed', '{}') FROM generate_series(1, $count) n");
	$expected += $count;
	return;
}

sub pass_all { return sql('INSERT INTO outbox.watermark SELECT max(position) FROM outbox.log') }

sub set_workers
{
	my ($workers) = @_;

	sql("ALTER SYSTEM SET outbox.workers = $workers; SELECT pg_reload_conf()");
	wait_for_query($node, $db, 'SELECT count(pid) FROM outbox.status()', expected => $workers) or die 'the relays do not follow';
	return;
}

sub check_stream
{
	my ($name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is(sql(q{SELECT outbox.flush('60 s')}), 't', "$name: flush() returns true");
	is_deeply([ $nats->info('OUTBOX')->{messages}, check_order($nats, 'OUTBOX') ], [$expected], "$name: all events are in the stream, in order");
	is(states(q{outbox.events WHERE published_at IS NULL}), '', "$name: each has its acknowledgement");
	return;
}

sub remove_published
{
	return wait_for_query($node, $db, q{SELECT count(*) >= 0 FROM outbox.purge(older_than => '0');
		SELECT count(*) FROM outbox.events WHERE published_at IS NOT NULL}, expected => "t\n0");
}

# --- no relay runs: every reader says pending, and retention keeps the events
set_workers(2);
enqueue(10);
check_stream('at first');
set_workers(0);
enqueue(20);
pass_all();
is(states('outbox.events'), 'pending 20, published 10', 'outbox.events shows passed events as pending');
is(states('outbox.own_events'), 'pending 20, published 10', 'so does outbox.own_events');
is(states(q{outbox.history('order', '1')}), 'pending 4, published 2', 'and outbox.history()');
is(sql('SELECT sum(pending) FROM outbox.report_backlog()'), 20, 'the report counts them');
reason('warning', 'events_unacknowledged', '^20 events');
is(sql('SELECT events FROM outbox.replay() WHERE of_type IS NULL'), 10, 'a dry run of a replay leaves them out');
$nats->api('STREAM.CREATE.AGAIN', '{"name": "AGAIN", "subjects": ["again.>"]}');
ok(wait_replay($node, $db, start_replay($node, $db, q{target_stream => 'AGAIN', target_prefix => 'again'}), 'done'), 'a replay runs');
is($nats->info('AGAIN')->{messages}, 10, 'and leaves them out');

sql("ALTER SYSTEM SET outbox.archive_directory = '$archive'; SELECT pg_reload_conf()");
ok(remove_published(), 'a purge removes what is published');
is(states('outbox.events'), 'pending 20', 'and carries the passed events over');
is(sql('SELECT sum(events) FROM outbox.archive_files'), 10, 'the archive has none of them');
sql('ALTER SYSTEM RESET outbox.archive_directory');
is(sql(q{SELECT outbox.discard('not needed', (SELECT event_id FROM outbox.events ORDER BY position DESC LIMIT 1))}), 1, 'one can be discarded');
$expected--;

# --- relays find them, and send them before later events of their aggregates
$nats->stop;
enqueue(10);
set_workers(2);
ok(wait_for_query($node, $db, 'SELECT count(*) FROM outbox.discarded_events', expected => 1), 'relays take up their work');
ok(wait_for_query($node, $db, 'SELECT retried FROM outbox.trouble()', expected => 19), 'and find the passed events');
reason('warning', 'events_unacknowledged', '^19 events');
is(sql(q{SELECT outbox.flush('0.2 s')}), 'f', 'flush() waits for them');
like(slurp_file($node->logfile), qr/WARNING: .*without an acknowledgement/, 'the server log mentions them');
$nats->restart;
is(sql(q{SELECT outbox.flush('60 s')}), 't', 'flush() returns when the broker is back');
is_deeply([ $nats->info('OUTBOX')->{messages}, check_order($nats, 'OUTBOX') ], [$expected], 'they are in the stream, in order');
healthy('they are published');
ok(wait_for_query($node, $db, q{SELECT count(*) >= 0 FROM outbox.purge(older_than => '0'); SELECT count(*) FROM outbox.log}, expected => "t\n0"),
	'now they can be removed');

# --- far apart, between published events and rolled-back numbers
set_workers(0);
foreach (1 .. 3)
{
	enqueue(700);
	sql(q{BEGIN; SELECT outbox.enqueue('order', '1', 'placed', '{}'); ROLLBACK; SELECT setval('outbox.position', nextval('outbox.position') + 1000000)});
}
pass_all();
set_workers(2);
check_stream('far apart');

# --- acknowledgements are lost under running relays
ok(wait_for_query($node, $db, 'SELECT max(position) >= (SELECT max(position) FROM outbox.log) FROM outbox.watermark'), 'the watermark is at the end');
enqueue(10);
check_stream('more events');
ok(wait_for_query($node, $db, 'SELECT max(position) >= (SELECT max(position) FROM outbox.log) FROM outbox.watermark'), 'the watermark is at the end');
sql('DELETE FROM outbox.ledger WHERE bucket = (SELECT max(bucket) FROM outbox.ledger)');
ok(wait_published($node, $db), 'events whose acknowledgements were deleted are sent again');
check_stream('deleted acknowledgements');

# --- the range is not where outbox.ring says
set_workers(0);
enqueue(10);
pass_all();
sql('UPDATE outbox.ring SET child = (child + 4) % 8');
$node->restart;
set_workers(2);
check_stream('a range that outbox.ring does not know');

# --- a relay outside of the server finds them too, also after a rollback
set_workers(0);
enqueue(5);
pass_all();
my $claim = q{SELECT count(*) FROM outbox.claim(wait => '5 s')};
is(sql("BEGIN; $claim; ROLLBACK; $claim"), "5\n5", 'outbox.claim() returns passed events');

# --- a restore keeps the difference
my $dump = PostgreSQL::Test::Utils::tempdir . '/dump';
enqueue(5);
pass_all();
wait_for_query($node, $db, 'SELECT count(pid) FROM outbox.status()', expected => 0) or die 'the session that has claimed events stays';
my $before = states('outbox.events');
$node->command_ok([ 'pg_dump', '-f', $dump, $db ], 'the database is dumped');
sql('SELECT outbox.disarm(); CREATE DATABASE restored');
$db = 'restored';
use_node($node, $db);
sql("\\i $dump");
is(states('outbox.events'), $before, 'the restored events have the same states');
like($before, qr/^pending 10, published \d+$/, 'and the passed ones are pending');
sql('ALTER SYSTEM SET outbox.workers = 1; SELECT pg_reload_conf(), outbox.arm()');
check_stream('restored');

check_no_crash($node);
done_testing();
