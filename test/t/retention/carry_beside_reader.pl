# The cleaner does not copy the events that must stay while a reader keeps it from removing their range.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $node = new_cluster('main', nats => OutboxNats->start, extra => 'autovacuum = off');
my $purge = q{SELECT action, carried_over FROM outbox.purge('0') WHERE child = 0};
use_node($node, $db);

sql(q{SELECT outbox.enqueue('reminder', i::text, 'due', '{}', not_before => 'infinity') FROM generate_series(1, 100) i;
	SELECT outbox.enqueue('order', '1', 'placed', '{}')});
wait_for_query($node, $db, q{SELECT bool_or(publish_state = 'published') FROM outbox.events}) or die 'not published';

my $reader = $node->background_psql($db);
$reader->query_safe('BEGIN; SELECT count(*) FROM outbox.events');
is(sql($purge), 'kept|', 'a reader keeps the range');
is(sql(q{SELECT pg_relation_size('outbox.log_1')}), 0, 'and the try has written nothing into the next one');
$reader->query_safe('COMMIT');
$reader->quit;
is(sql($purge), 'removed|100', 'without the reader, the events are carried over');

check_no_crash($node);
done_testing();
