# Nothing is removed because the system's clock was set, and retention goes on
# afterwards.

use strict;
use warnings;

use OutboxClock;
use OutboxHealth;
use OutboxLife;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $decade = 10 * 365 * 86_400;
my $db = 'postgres';

my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
my $node = new_cluster('main', nats => $nats, extra => <<'CONF');
outbox.stream_create = off
outbox.poison_policy = skip
outbox.dead_letter_retention = '30d'
autovacuum = off
CONF
use_node($node, $db);
my $batches = 0;

# Adds a published event, a dead letter, a discarded event, an inbox row and a version, and closes their range.
sub fill
{
	$batches++;
	sql(qq{
		SELECT outbox.enqueue_text('good', '$batches', 'e', 'x');
		SELECT outbox.enqueue_text('bad', kind || '$batches', 'e', repeat('x', 3000)) FROM unnest('{dead, discarded}'::text[]) kind;
		SELECT outbox.inbox_accept_version('consumer', gen_random_uuid(), 'good', '$batches', 1)});
	wait_published($node, $db) or die 'the events are not published';
	sql("SELECT outbox.discard('useless', aggregate_id => 'discarded$batches')");
	return;
}

sub contents
{
	return sql('SELECT (SELECT count(*) FROM outbox.events), (SELECT count(*) FROM outbox.inbox), (SELECT count(*) FROM outbox.inbox_version)');
}

# Everything that removes by age gets its turn, with limits of a day and more.
sub nothing_goes
{
	my ($name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is(sql(q{SELECT count(*) FROM outbox.purge(dry_run => true) WHERE action <> 'kept'}), 0, "$name: the preview keeps everything");
	sql(q{SELECT FROM outbox.purge(); SELECT FROM outbox.purge(older_than => '1 day'); SELECT FROM outbox.purge(before => now() - interval '1 day');
		SELECT outbox.inbox_sweep(0, 100)});
	return is(contents(), join('|', 3 * $batches, $batches, $batches), "$name: nothing is removed");
}

create_health_waits($node, $db);
fill();

set_clock($decade);
reason('warning', 'clock_jumped', 'forward');
nothing_goes('ten years ahead');
fill();
set_clock(0);
nothing_goes('back from the future');
unlike(reasons(), qr/clock_jumped/, 'the warning ends with the jump');

set_clock(-$decade);
fill();
nothing_goes('ten years behind');
set_clock(0);
nothing_goes('back from the past');

# The cleaner cannot record this jump before the server stops.
my $holder = $node->background_psql($db);
$holder->query_safe('BEGIN; SELECT FROM outbox.clock_spans FOR UPDATE');
set_clock(-3 * $decade);
fill();
$node->stop('immediate');
$holder->{run}->kill_kill;
set_clock(0);
$node->start;
nothing_goes('set back just before a crash');

$node->stop;
set_clock(2 * $decade);
$node->start;
nothing_goes('set forward while the server was down');
fill();
$node->stop;
set_clock(-2 * $decade);
$node->start;
fill();
nothing_goes('set back while the server was down');

# After a reboot no clock tells how long the server was down.
sql(q{UPDATE outbox.clock_spans SET boot = 'an earlier boot' WHERE boot IS NOT NULL});
$node->stop;
set_clock(3 * $decade);
$node->start;
nothing_goes('set forward during a reboot');

# Published events may go now. The dead letters are younger than their own retention, whatever their stamps say.
sql(q{SELECT FROM outbox.purge(older_than => '0')});
is(sql('SELECT count(*), (SELECT count(*) FROM outbox.dead_letters) FROM outbox.events'), "$batches|$batches", 'a purge of everything leaves the dead letters');

# The cleaner plans its next run while the clock is ahead. It must come although the clock is then set back for good.
fill();
alter_system($node, 'outbox.retention = 1', 'outbox.dead_letter_retention = 1');
sql(q{SET client_min_messages = error; SELECT outbox.inbox_configure('consumer', retention => '1 s')});
ok(wait_for_query($node, $db, 'SELECT count(*) = 0 FROM outbox.inbox'), 'the inbox is swept while the clock is ahead, rows of all times');
fill();
set_clock(0);
ok(wait_for_query($node, $db, 'SELECT NOT EXISTS (SELECT FROM outbox.events) AND NOT EXISTS (SELECT FROM outbox.inbox)'),
	'retention goes on by itself, and removes what was stamped in the future');
is(contents(), "0|0|$batches", 'versions stay');

check_no_crash($node);
done_testing();
