# After outbox.source_resend(), a dead letter keeps its place among its aggregate's events.

use strict;
use warnings;

use OutboxBridge;
use OutboxCheapRead;
use OutboxSource;
use OutboxTest;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $node = new_cluster('sidecar', nats => $nats, extra => "outbox.max_payload = 2000\noutbox.poison_policy = block");

sub on { return $node->safe_psql('postgres', $_[0]) }
sub stream { return join(' ', map { attribute($_, 'type') } $nats->dump('OUTBOX')) }

sub remove_sidecar
{
	wait_bridge($node, 'postgres', 'saved') or die 'not saved';
	on('DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
	wait_for_query($source, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'})
	  or die 'the sidecar stays';
	return end_lease($source);
}

# Returns the position of the dead letter.
sub start_sidecar
{
	bridge_to($node, 'postgres', $source);
	wait_for_query($node, 'postgres', 'SELECT count(*) = 1 FROM outbox.dead_letters') or die 'no dead letter';
	return on('SELECT position FROM outbox.dead_letters');
}

put($source, 1, $_) foreach qw(e1 e2);
source_sql($source, 'app', q{SELECT outbox.enqueue_text('order', '1', 'e3', repeat('x', 3000))});
put($source, 1, 'e4');
start_sidecar();
wait_finished($source, 2) or die 'not published';
remove_sidecar();
$nats->tool('delete', 'OUTBOX');
source_sql($source, 'owner', 'SELECT outbox.source_resend()');

my $position = start_sidecar();
is(logged($node, 'postgres'), 'e1 e2 e3 e4', 'the log has the events in their order') or die 'wrong order';
ok(wait_finished($source, 2), 'the events before the dead letter do not wait for it');
is(stream(), 'e1 e2', 'and the one behind it does');
remove_sidecar();
is(start_sidecar(), $position, 'the next sidecar has the dead letter at its new position');

# Once more, with a redrive that comes before the earlier events are out.
on('SELECT outbox.pause()');
remove_sidecar();
$nats->tool('delete', 'OUTBOX');
source_sql($source, 'owner', 'SELECT outbox.source_resend()');
start_sidecar();
on('SELECT outbox.redrive()');
on('SELECT outbox.resume()');
wait_finished($source) or die 'not published';
is(stream(), 'e1 e2 e3 e4', 'a redrive completes the stream in order');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'with a rising ce-sequence');

# The cheap read knows no failures, so it must leave a backlog alone until its dead letters are read.
my $backlog = q{SELECT count(outbox.enqueue('order', 'b' || a % 100, 'backlog', '{}')) FROM generate_series(1, 2100) a};
my $failure = 'SELECT failed_at FROM outbox.dead_letters';

source_sql($source, 'owner', 'DELETE FROM outbox.source_event');
source_sql($source, 'app', "$backlog; SELECT outbox.enqueue_text('order', '2', 'dead', repeat('x', 3000)); $backlog");
wait_finished($source, 1) or die 'not published';
my $failed_at = on($failure);
remove_sidecar();
$nats->tool('delete', 'OUTBOX');
source_sql($source, 'owner', 'SELECT outbox.source_resend()');
note_cheap_pages($source);
start_sidecar();
is(on($failure), $failed_at, 'a dead letter in the middle of a backlog keeps its failure');
reads_cheaply($source, 'behind it');

check_no_crash($node);
done_testing();
