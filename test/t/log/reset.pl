# outbox.reset() empties a database's outbox and leaves it working. A test suite's own clean-up
# of all tables is refused.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, extra => 'outbox.stream_create = off');
my $db = 'postgres';
use_node($node, $db);
my $id = '0c000000-0000-4000-8000-000000000001';

sub payloads { my ($type) = @_; return join(' ', map { $_->{payload} } $nats->dump('OUTBOX', "outbox.$type.>")) }

sub check_works
{
	my ($name) = @_;

	is(sql(q{SELECT outbox.flush('120 s')}), 't', "$name: flush() returns");
	is(sql(q{SELECT count(*) FROM outbox.events WHERE publish_state <> 'published'}), 0, "$name: all is published");
	ok(wait_for_query($node, $db, 'SELECT string_agg(verdict, chr(32)) FROM outbox.health()', expected => 'ok'), "$name: health() is ok")
	  or diag(sql('SELECT * FROM outbox.health()'));
	return;
}

sql(<<"SQL");
CREATE ROLE app;
CREATE ROLE watcher;
CREATE TABLE orders (id serial PRIMARY KEY);
SELECT outbox.grant_producer('app'), outbox.grant_monitor('watcher'), outbox.capture('orders', 'order');
SELECT outbox.enqueue('same', 1, 'e', '1', event_id => '$id');
SQL
check_works('at first');

like(error_of('SELECT outbox.reset()'), qr/not allowed in this database.*HINT:.*outbox\.allow_reset/s, 'reset() is refused by default, also to a superuser');
like(error_of('SET ROLE app; SET outbox.allow_reset = on'), qr/permission denied to set parameter/, 'a producer cannot allow it');
sql("ALTER DATABASE $db SET outbox.allow_reset = on");
like(error_of('SET ROLE watcher; SELECT outbox.reset()'), qr/permission denied for function reset/, 'a monitor cannot call it');
sql('BEGIN; SELECT outbox.reset(); ROLLBACK');
is(sql('SELECT publish_state FROM outbox.events'), 'published', 'a reset that is rolled back removes nothing');

# Events in every state, in two ranges.
sql(<<'SQL');
SELECT outbox.pause(aggregate_type => 'held');
SELECT outbox.enqueue('held', 1, 'e', '1'), outbox.enqueue('later', 1, 'e', '1', not_before => now() + interval '1 day');
SELECT outbox.enqueue_text('dead', 1, 'e', repeat('x', 3000));
SELECT outbox.inbox_accept('consumer', md5('1')::uuid);
SQL
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.dead_letters'), 'there is a dead letter');
sql(q{SELECT count(*) FROM outbox.purge('0')});
sql("SELECT outbox.enqueue('same', 1, 'e', '1', event_id => '$id', on_conflict => 'return')");
sql('SET ROLE app; SELECT outbox.reset()');
is(sql('SELECT (SELECT count(*) FROM outbox.events), (SELECT count(*) FROM outbox.dead_letters), (SELECT count(*) FROM outbox.pauses)'), '0|0|0', 'reset() empties');
is(sql(q{SELECT outbox.inbox_accept('consumer', md5('1')::uuid)}), 't', '... the inbox, too');
check_works('empty');

sql("INSERT INTO orders DEFAULT VALUES; SELECT outbox.enqueue('same', 1, 'e', '2', event_id => '$id'), outbox.enqueue('dead', 1, 'e', '2'), outbox.enqueue('held', 1, 'e', '2')");
check_works('after a reset');
is(payloads('held') . '|' . payloads('dead') . '|' . payloads('later'), '2|2|', 'removed events are not sent, and hold up no new ones');
is(payloads('order'), '{"id":1}', 'the capture has stayed');

# One session, which has enqueued before it resets, and enqueues again in the same transaction.
sql(<<"SQL");
BEGIN;
SELECT outbox.enqueue('gone', 1, 'e', '1');
SELECT outbox.reset();
SELECT outbox.enqueue('same', 1, 'e', '3', event_id => '$id'), outbox.enqueue('gone', 1, 'e', '2');
COMMIT;
SQL
check_works('within a transaction');
is(payloads('gone'), '2', 'only what follows the reset is sent');
is(payloads('same'), '1 2 3', 'an event_id that is used again is not dropped as a duplicate');
is(join(' ', map { $_->{headers}{'ce-id'} } $nats->dump('OUTBOX', 'outbox.same.>')), "$id $id $id", '... and is the ce-id each time');

# Without a broker nothing can be published, whatever was acknowledged before, and even if the sequence starts again.
$nats->stop;
sql('ALTER SEQUENCE outbox.position RESTART; SELECT outbox.reset()');
$node->restart;
sql(q{SELECT count(outbox.enqueue('waits', 1, 'e', to_jsonb(i))) FROM generate_series(1, 3) i});
is(sql(q{SELECT count(*), outbox.flush('100 ms') FROM outbox.events WHERE published_at IS NULL AND position IN (SELECT outbox.pending_positions())}),
	'3|f', 'new events do not count as published');
$nats->restart;
check_works('after a restart');
is(payloads('waits'), '1 2 3', '... and are sent');
is(sql(q{SELECT sum(events) FROM outbox.purge('0') WHERE action = 'removed'}), 3, 'retention removes them');

# A TRUNCATE locks all its tables before it is refused, and could deadlock with a transaction of the relay.
alter_system($node, 'outbox.workers = 0');
wait_for_query($node, $db, 'SELECT count(pid) = 0 FROM outbox.status()') or die 'the relay stays';
my $tables = sql(q{SELECT string_agg(format('%I.%I', schemaname, tablename), ',' ORDER BY tablename) FROM pg_tables WHERE schemaname IN ('public', 'outbox')});
my $refused = qr/must not be emptied.*HINT:.*outbox\.reset\(\)/s;
like(error_of("TRUNCATE $tables RESTART IDENTITY CASCADE"), $refused, 'TRUNCATE of all tables is refused');
like(error_of("SET session_replication_role = replica; TRUNCATE $tables"), $refused, '... also where triggers are off');
like(error_of('BEGIN;' . join('', map { "DELETE FROM $_;" } split(/,/, $tables))), $refused, 'DELETE from all tables is refused');
alter_system($node, 'outbox.workers = 1');
wait_relay($node, $db) or die 'the relay does not come back';

# A clean-up that goes on after errors.
my $sequences = sql(q{SELECT string_agg(format('ALTER SEQUENCE %I.%I RESTART;', schemaname, sequencename), '') FROM pg_sequences});
$node->psql($db, join('', map { "TRUNCATE $_ CASCADE;" } split(/,/, $tables)) . $sequences, on_error_stop => 0);
sql(<<'SQL');
CREATE ROLE late;
CREATE TABLE items (id integer PRIMARY KEY);
SELECT outbox.grant_producer('late'), outbox.capture('items', 'item');
INSERT INTO items VALUES (1);
INSERT INTO orders VALUES (2);
SET ROLE late;
SELECT outbox.enqueue('late', 1, 'e', '1');
SQL
check_works('table by table');
is(payloads('late') . ' ' . payloads('item') . ' ' . payloads('order'), '1 {"id":1} {"id":1} {"id":2}', 'table by table: grants and captures work');

sql(qq{
	CREATE FUNCTION refuse(m outbox.message) RETURNS void LANGUAGE sql AS 'SELECT 1 / (m.stream_sequence - m.stream_sequence)';
	SELECT outbox.subscribe('OUTBOX', 'first', 'refuse', subject => 'outbox.late.>', max_attempts => 1)});
ok(wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.parked_messages'), 'a message is parked');
sql(qq{$sequences SELECT outbox.subscribe('OUTBOX', 'second', 'refuse', subject => 'outbox.late.>', max_attempts => 1)});
ok(wait_for_query($node, $db, 'SELECT count(*) = 2 FROM outbox.parked_messages'), 'after a restart of all sequences, subscribing and parking work');

check_no_crash($node);
done_testing();
