# A function that waits while retention empties a range finds the events that were carried over from it.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_test_points();
my $db = 'postgres';
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, extra => "outbox.stream_create = off\noutbox.poison_policy = skip\nautovacuum = off");
use_node($node, $db);

sub start
{
	my ($session, $query) = @_;

	$session->query_until(qr/sent/, "\\echo sent\n$query;\n\\echo over\n");
	return;
}

create_test_points($node, $db);
sql(q{SELECT outbox.pause('held'), outbox.enqueue('good', '1', 'e', '{}')});
my $id = sql(q{SELECT outbox.enqueue('held', '1', 'e', '{}')});
my $position = sql("SELECT outbox.position_of('$id')");
sql(q{SELECT outbox.enqueue_text('bad', kind, 'e', repeat('x', 3000)) FROM unnest('{redriven, discarded}'::text[]) kind});
ok(wait_for_query($node, $db, q{SELECT count(*) = 3 FROM outbox.events WHERE publish_state IN ('published', 'failed')}), 'a range with events that must stay');

my %answers = (
	"SELECT outbox.position_of('$id')" => $position,
	q{SELECT outbox.redrive(aggregate_id => 'redriven')} => 1,
	q{SELECT outbox.discard('a test', aggregate_id => 'discarded')} => 1);
my %sessions = map { $_ => $node->background_psql($db) } keys %answers;
my ($purge, $repeatable) = map { $node->background_psql($db, on_error_stop => 0) } 1 .. 2;

# A session's first call reads the log's catalog entries, which would wait before the snapshot is taken.
$_->query_safe(q{SELECT outbox.position_of(gen_random_uuid()), outbox.redrive(aggregate_id => 'none')}) foreach values %sessions;
$repeatable->query_safe('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
arm($node, $db, 'retire-emptied');
start($purge, q{SELECT FROM outbox.purge(older_than => '0')});
ok(wait_at_point($node, $db, 'retire-emptied'), 'it is emptied, and that is not committed yet');
start($sessions{$_}, $_) foreach keys %answers;
ok(wait_for_query($node, $db, q{SELECT count(*) = 3 FROM pg_stat_activity WHERE backend_type = 'client backend' AND wait_event = 'relation'}), 'the calls wait');
release($node, $db, 'retire-emptied');
like($sessions{$_}->query_until(qr/over/, ''), qr/^$answers{$_}$/m, s/\(.*//r . ' finds its event') foreach sort keys %answers;
like(scalar($repeatable->query("SELECT outbox.position_of('$id');\n\\echo :SQLSTATE")), qr/40001/, 'a snapshot that must stay the same is refused');
$_->quit foreach $purge, $repeatable, values %sessions;

check_no_crash($node);
done_testing();
