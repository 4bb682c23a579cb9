# Retention removes what is due although no new event comes, and nothing else.
# The databases run side by side, because a range stays open for ten seconds.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, create_extension => 0, extra => <<'CONF');
outbox.stream_create = off
outbox.poison_policy = skip
outbox.retention = 1
max_worker_processes = 20
CONF
my $good = q{SELECT outbox.enqueue_text('good', '1', 'e', 'x');};
my $dead = q{SELECT outbox.enqueue_text('dead', '1', 'e', repeat('x', 3000));};
my $held = q{SELECT outbox.pause('held'); SELECT outbox.enqueue_text('held', '1', 'e', 'x');};

sub create
{
	my ($db, $sql) = @_;

	$node->safe_psql('postgres', "CREATE DATABASE $db");
	$node->safe_psql($db, "SET client_min_messages = error; CREATE EXTENSION outbox; $sql");
	return;
}

sub is_left
{
	my ($db, $types, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, $db, q{SELECT string_agg(aggregate_type, ' ' ORDER BY position) FROM outbox.events}, expected => $types, timeout => 40), $name);
}

create('resumed', "$good $held");
create('discarded', "$good $dead");
create('expired', "ALTER DATABASE expired SET outbox.dead_letter_retention = '15s'; $good $dead");
create('restarted', "$good $dead $held SELECT outbox.inbox_configure('c', retention => '3 s'), outbox.inbox_accept('c', gen_random_uuid())");
create('late', '');
$node->restart;
my $writer = $node->background_psql('late');
$writer->query_safe("BEGIN; $good");

is_left('restarted', 'dead held', 'after a restart the published event goes, and nothing else');
ok(wait_for_query($node, 'restarted', 'SELECT count(*) = 0 FROM outbox.inbox'), 'the inbox is swept too');

is_left('resumed', 'held', 'a pending event is carried over');
$node->safe_psql('resumed', q{SELECT outbox.resume('held')});
is_left('discarded', 'dead', 'a dead letter is carried over');
$node->safe_psql('discarded', q{SELECT outbox.discard('useless', aggregate_id => '1')});
$writer->query_safe('COMMIT');
$writer->quit;

is_left('late', '', 'an event goes whose transaction was open while the cleaner looked');
is_left('resumed', '', 'a carried-over event goes once it is published');
is_left('discarded', '', 'a carried-over dead letter goes once it is discarded');
is_left('expired', '', 'a dead letter goes after outbox.dead_letter_retention');
is($node->safe_psql('restarted', 'SELECT count(*), (SELECT count(*) FROM outbox.purges) FROM outbox.events'), '2|1',
	'what must stay is not carried from range to range');

check_no_crash($node);
done_testing();
