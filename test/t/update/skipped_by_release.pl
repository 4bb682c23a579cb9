# Events that version 1.0.0 has skipped and shown as published are sent after an
# update, and after a restore of its dump. Events that it did publish are not.

use strict;
use warnings;

use OutboxRelease;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = release_install('1.0.0');
my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, install_path => $install->{path});
use_node($node, $db);
my $dump = PostgreSQL::Test::Utils::tempdir . '/dump';

sub enqueue
{
	my ($type, $id, $count) = @_;

	return sql("SELECT outbox.enqueue('$type', '$id', 'placed', '{}') FROM generate_series(1, $count)");
}

sub flush { return sql(q{SELECT outbox.flush('60 s')}) }

sub wait_watermark
{
	return wait_for_query($node, $db, 'SELECT max(position) >= (SELECT last_value FROM outbox.position) FROM outbox.watermark');
}

# Positions 1 to 10 are purged. Position 11 is carried over while it is pending, and published afterwards.
sql(q{SELECT outbox.pause('late')});
# A relay of the release knows of a pause only from its next round on.
flush();
enqueue('order', 'purged', 10);
enqueue('late', 'carried', 1);
ok(wait_published($node, $db, 10), 'the release publishes');
ok(wait_for_query($node, $db, q{SELECT bool_or(carried_over = 1) FROM outbox.purge(older_than => '0')}), 'and carries an event over');
sql(q{SELECT outbox.resume('late')});
enqueue('order', 'kept', 4);
flush();
ok(wait_watermark(), 'its watermark is at the end');

# Positions 1 to 3 come again after their events have gone, and 12 and 13 while theirs are still in another range.
sql(q{BEGIN; SET LOCAL session_replication_role = replica; ALTER TABLE outbox.ring DISABLE TRIGGER ALL;
	UPDATE outbox.ring SET closed_at = now(); INSERT INTO outbox.ring VALUES (2, 3, now());
	ALTER TABLE outbox.ring ENABLE ALWAYS TRIGGER outbox_loaded, ENABLE ALWAYS TRIGGER outbox_replicated; COMMIT});
$node->restart;
ok(wait_relay($node, $db), 'another range takes new events');
sql('ALTER SEQUENCE outbox.position RESTART');
enqueue('order', 'skipped', 3);
sql(q{SELECT setval('outbox.position', 11)});
enqueue('order', $_, 1) foreach qw(kept other);
flush();
is(sql(q{SELECT count(*) FROM outbox.events WHERE publish_state = 'published'}), 10, 'the release shows all events as published');
is($nats->info('OUTBOX')->{messages}, 15, 'although five are not in the stream');
$node->command_ok([ 'pg_dump', '-f', $dump, $db ], 'the database is dumped');

update_node($node, $install, $db);
is(flush(), 't', 'after the update flush() returns true');
is($nats->info('OUTBOX')->{messages}, 20, 'the skipped events are in the stream');
is(sql('SELECT array_agg(position ORDER BY position) FROM outbox.delivery'), '{1,2,3,12,13}', 'no others were taken for skipped');
enqueue('order', 'new', 1);
ok(wait_published($node, $db, 11), 'a new event is published');
cmp_ok(sql(q{SELECT position FROM outbox.history('order', 'new')}), '>', 15, 'at an unused position');
ok(wait_for_query($node, $db, 'SELECT verdict FROM outbox.health()', expected => 'ok'), 'health is ok');
ok(wait_for_query($node, $db, 'SELECT backlog FROM outbox.status()', expected => 0), 'nothing is left to send');

sql(q{CREATE DATABASE restored; ALTER DATABASE restored SET outbox.stream = 'RESTORED';
	ALTER DATABASE restored SET outbox.subject_template = 'restored.{aggregate_type}'});
$db = 'restored';
use_node($node, $db);
sql("\\i $dump");
is(sql(q{SELECT count(*) FROM outbox.history('order', 'skipped') WHERE publish_state = 'pending'}), 3, 'in a restore they are pending');
like(sql(q{SELECT detail FROM outbox.health() WHERE reason = 'events_unacknowledged'}), qr/^5 events/, 'health() names them');
sql('SELECT outbox.arm()');
is(flush(), 't', 'the armed restore flushes');
is_deeply([ sort { $a <=> $b } grep { $_ < 12 } map { 0 + $_->{headers}{'ce-sequence'} } $nats->dump('RESTORED') ], [ 1, 2, 3 ],
	'it sends the skipped events, and not the one that was carried over');

check_no_crash($node);
done_testing();
