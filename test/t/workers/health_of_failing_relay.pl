# health() gives the error that keeps ending a relay.

use strict;
use warnings;

use OutboxHealth;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $node = new_cluster('main', nats => OutboxNats->start, extra => 'autovacuum = off');
use_node($node, $db);
create_health_waits($node, $db);

# The ledger is still empty, and the kernel answers ENOSPC to each write to /dev/full.
my $file = $node->data_dir . '/' . sql(q{SELECT pg_relation_filepath('outbox.ledger_0')});
$node->stop;
rename($file, "$file.kept") and symlink('/dev/full', $file) or die "could not replace $file: $!";
$node->start;
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '{}')});
reason('critical', 'relay_failed', 'No space left on device');
ok( wait_for_query($node, $db, q{
		SELECT bool_or(reason = 'relay_failed') AND NOT bool_or(remedy ~ 'max_worker_processes') FROM outbox.health()}),
	'it does not blame the number of workers');

rename("$file.kept", $file) or die "could not restore $file: $!";
ok(wait_published($node, $db, 1, timeout => 60), 'with space on the disk, the event is published');
healthy('a relay that works');

check_no_crash($node);
done_testing();
