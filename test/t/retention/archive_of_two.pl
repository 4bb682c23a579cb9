# Two servers that archive the same range into one place never destroy what the other one relies on.

use strict;
use warnings;

use OutboxArchive;
use OutboxClickhouse;
use OutboxHistory;
use OutboxLife;
use OutboxTest;
use Test::More;

needs_test_points();

my $db = 'postgres';
my $directory = archive_directory();
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => "outbox.retention = -1\noutbox.archive_directory = '$directory'\njit = off");

# ------------------------------------ a cold copy of a range that is archived and not removed

publish_events($node, $db, 'first', 2);
$node->safe_psql($db, q{SELECT outbox.pause('later', s), outbox.enqueue('later', s, 'waits', '1', subject => s) FROM unnest('{outbox.inside}'::text[]) s});
publish_events($node, $db, 'second', 2);
$node->safe_psql($db, q{SELECT outbox.pause('later', s), outbox.enqueue('later', s, 'waits', '1', subject => s) FROM unnest('{outbox.after}'::text[]) s});
$node->stop;
$node->backup_fs_cold('unarchived');
$node->start;
my $reader = $node->background_psql($db);
$reader->query_safe('BEGIN; SELECT count(*) FROM outbox.events');
like(purge_all($node, $db), qr/another session is using it/, 'a range is archived and not removed');
$reader->quit;
$node->stop;
$node->backup_fs_cold('cold');
$node->start;
like(purge_all($node, $db), qr/^removed\|4\|2\|/, 'the original removes it');

my $copy = PostgreSQL::Test::Cluster->new('copy');
$copy->init_from_backup($node, 'cold');
$copy->start;
$copy->safe_psql($db, q{SELECT outbox.resume('later', 'outbox.inside')});
ok(wait_published($copy, $db, 5), 'the copy publishes an event in the middle of the range');
like(purge_all($copy, $db), qr/^kept\|.*exists with other content.*another directory/, 'its range needs the same name, and stays');
is(problems($node, $db), '', 'the file of the original is not replaced');
$copy->safe_psql($db, q{SELECT outbox.resume('later', 'outbox.after')});
ok(wait_published($copy, $db, 6), 'the copy publishes an event at the end of the range');
like(purge_all($copy, $db), qr/^removed\|6\|0\|/, 'the range goes under another name');
unlike(problems($node, $db), qr/0+1-0+5\./, 'the file of the original is not deleted');
like(replay_command('--from-archive', $directory), qr/^0: .*^all +6 /ms, 'and a replay has each event once');

# ---------------------------------------------- a copy from before the range was archived

my $earlier = PostgreSQL::Test::Cluster->new('earlier');
$earlier->init_from_backup($node, 'unarchived');
$earlier->start;
$reader = $earlier->background_psql($db);
$reader->query_safe('BEGIN; SELECT count(*) FROM outbox.events');
like(purge_all($earlier, $db), qr/another session is using it/, 'a file with the same checksum counts');
$reader->quit;
$earlier->safe_psql($db, q{SELECT outbox.resume('later', 'outbox.inside')});
ok(wait_published($earlier, $db, 5), 'the range changes afterwards');
like(purge_all($earlier, $db), qr/^kept\|.*did not write it/, 'the file has not become its own');
unlike(problems($node, $db), qr/0+1-0+5\./, 'and is still that of the original');
$earlier->stop;

# ------------------------------------------- equal positions at the same moment in a table of 1.0.0

sub begin_purge
{
	my ($on, $point) = @_;
	my $session = $on->background_psql($db);

	create_test_points($on, $db);
	arm($on, $db, $point);
	$session->query_until(qr/sent/, "\\echo sent\nSELECT action FROM outbox.purge(older_than => '0');\n\\echo over\n");
	ok(wait_at_point($on, $db, $point), $on->name . " stands at $point");
	return $session;
}

sub end_purge
{
	my ($on, $point, $session) = @_;

	release($on, $db, $point);
	my $action = $session->query_until(qr/over/, '');
	$session->quit;
	return $action;
}

SKIP:
{
	skip 'no clickhouse-server', 1 unless defined OutboxClickhouse::find();
	my $clickhouse = OutboxClickhouse->start;

	$clickhouse->query($clickhouse->definition =~ s/outbox_events/old/r =~ s/, event_id, created_at\)/)/r);
	$node->safe_psql($db, q{SELECT outbox.resume(aggregate_type, subject) FROM outbox.pauses});
	ok(wait_published($node, $db), 'nothing is pending');
	alter_system($_, "outbox.archive_directory = ''") foreach $node, $copy;
	purge_all($node, $db);
	foreach my $on ($node, $copy)
	{
		alter_system($on, "outbox.archive_url = '" . $clickhouse->url(table => 'old') . "'");
		$on->safe_psql($db, q{SELECT setval('outbox.position', 1000)});
		publish_events($on, $db, $on->name, 3);
	}
	my $slower = begin_purge($copy, 'archive-checked');
	my $faster = begin_purge($node, 'archive-stored');
	like(end_purge($copy, 'archive-checked', $slower), qr/^(?:kept|removed)/, 'the slower server has passed its check, and inserts');
	like(end_purge($node, 'archive-stored', $faster), qr/^kept/, 'the faster one keeps the events that may now be replaced');
}

check_no_crash($_) foreach $node, $copy;
done_testing();
