# An event that waits for next year holds the watermark. The relay still forgets what it has published since.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

# Huge pages would count as memory that a process uses.
delete $ENV{GLIBC_TUNABLES};

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "jit = off\noutbox.relay_memory = '1MB'");

use_node($node);

sub enqueue
{
	my ($id, $more) = @_;

	return "outbox.enqueue('order', ${id}::text, 'placed', '{}'" . ($more // '') . ')';
}

sub relay_kb
{
	my $pid = own_status($node, 'postgres')->{pid};

	return slurp_file("/proc/$pid/status") =~ /^RssAnon:\s+(\d+) kB/m ? $1 : die 'no RssAnon';
}

# Publishes 4,000 events over four million positions, as if most transactions had rolled back.
sub publish_sparsely
{
	my $goal = own_status($node, 'postgres')->{published} + 4000;

	sql(qq{SELECT count(setval('outbox.position', nextval('outbox.position') + 1024)), count(@{[ enqueue('(i % 50)') ]})
		FROM generate_series(1, 4000) i});
	wait_for_query($node, 'postgres', "SELECT published >= $goal FROM outbox.status()") or die 'not published';
	# The mark is saved in the same step in which the relay forgets.
	wait_for_query($node, 'postgres', "SELECT sequence >= $goal FROM outbox.stream_mark") or die 'no mark';
	return;
}

wait_state($node, 'postgres', 'active') or die 'no relay';
sql('SELECT ' . enqueue(100, q{, not_before => now() + interval '1 year'}));
sql('SELECT ' . enqueue(100));
sql(q{SELECT outbox.pause(aggregate_type => 'held')});
publish_sparsely();
sql(q{SELECT outbox.enqueue('held', '1', 'placed', '{}') FROM generate_series(1, 3)});
publish_sparsely();
my $before = relay_kb();

publish_sparsely() foreach 1 .. 5;
cmp_ok(relay_kb() - $before, '<', 3000, 'twenty million more positions take less than two bits each');
is($nats->info('OUTBOX')->{messages}, 28_000, 'the waiting event and its successor are not sent');

sql(q{SELECT outbox.resume(aggregate_type => 'held')});
ok(wait_until(30, sub { $nats->info('OUTBOX')->{messages} == 28_003 }), 'paused events in between are not forgotten');

check_no_crash($node);
done_testing();
