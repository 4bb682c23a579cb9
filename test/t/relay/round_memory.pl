# What a relay allocates after a commit is freed with its round. The announcements
# of dead letters are such work.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 1000);
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.stream_create = off
outbox.poison_policy = skip
outbox.dead_letter_subject = 'dead'
CONF

# Makes so many more dead letters, and returns the bytes in use in the relay's TopMemoryContext.
sub bytes_after
{
	my ($count) = @_;
	my $before = $node->safe_psql($db, 'SELECT count(*) FROM outbox.dead_letters');
	my $used;

	$node->safe_psql($db, "SELECT count(outbox.enqueue_text('order', i::text, 'placed', repeat('x', 2000))) FROM generate_series(1, $count) i");
	wait_for_query($node, $db, 'SELECT count(*) FROM outbox.dead_letters', expected => $before + $count) or die 'there are no dead letters';
	my $offset = -s $node->logfile;
	$node->safe_psql($db, 'SELECT pg_log_backend_memory_contexts(' . relay_pid($node, $db) . ')');
	wait_until(60, sub { ($used) = slurp_file($node->logfile, $offset) =~ /TopMemoryContext: .* (\d+) used/ }) or die 'the relay logs no memory';
	return $used;
}

my $first = bytes_after(100);
my $growth = bytes_after(1000) - $first;
cmp_ok($growth, '<', 40_000, "1000 dead letters leave little behind: $growth bytes");
check_no_crash($node);
done_testing();
