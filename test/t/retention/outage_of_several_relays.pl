# A relay that has published nothing to a stream does not let retention remove what another relay cannot check.

use strict;
use warnings;

use OutboxLife;
use OutboxSql;
use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.workers = 3\noutbox.retention = -1\nautovacuum = off");
use_node($node, $db);

sub await_relays
{
	my ($state) = @_;

	wait_for_query($node, $db, "SELECT count(*) = 3 FROM outbox.status() WHERE state = '$state' AND slots > 0")
	  or die "the relays are not $state";
	return;
}

# Each reload starts a cleaner.
sub is_empty_after_reload
{
	alter_system($node, 'outbox.retention = 0');
	return sql('SELECT count(*) FROM outbox.events') == 0;
}

await_relays('active');
sql(q{SELECT outbox.enqueue('order', '1', 'placed', '1')});
wait_published($node, $db) or die 'the event is not published';
wait_for_query($node, $db, 'SELECT count(*) = 1 FROM outbox.stream_mark WHERE sequence > 0') or die 'there is no mark';

# The reader keeps the range that purge() closes.
sql(q{BEGIN; SELECT count(*) FROM outbox.events; SELECT FROM outbox.purge('0'); COMMIT});
$nats->stop;
await_relays('not connected');
within(4, \&is_empty_after_reload);
is(sql('SELECT count(*) FROM outbox.events'), 1, 'a due event stays while NATS is down');

alter_system($node, 'outbox.workers = 1');
wait_for_query($node, $db, q{SELECT count(*) = 1 FROM pg_stat_activity WHERE backend_type = 'outbox relay'})
  or die 'the other relays stay';
$nats->restart;
ok(wait_until(60, \&is_empty_after_reload), 'relays that have left meanwhile do not keep it afterwards');

check_no_crash($node);
done_testing();
