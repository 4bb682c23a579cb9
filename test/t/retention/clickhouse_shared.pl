# Databases of the same name that archive into one ClickHouse table lose no event:
# the table keeps them apart, or the range stays. A replay doesn't mix them.

use strict;
use warnings;

use OutboxArchive;
use OutboxClickhouse;
use OutboxClickhouseMock;
use OutboxHistory;
use OutboxLife;
use OutboxTest;
use Test::More;

needs_test_points();
plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $db = 'postgres';
my $nats = OutboxNats->start;
my $clickhouse = OutboxClickhouse->start;
my @nodes = map { new_cluster($_, nats => $nats, extra => "outbox.retention = -1\njit = off") } qw(one two);
my ($one, $two) = @nodes;

sub archive_into
{
	my ($table, @on) = @_;

	alter_system($_, "outbox.archive_url = '" . $clickhouse->url(table => $table) . "/'") foreach @on;
	return;
}

sub create_table
{
	my ($name, $engine) = @_;

	return $clickhouse->query($clickhouse->definition =~ s/outbox_events/$name/r =~ s/ENGINE = .*/ENGINE = $engine/sr);
}

sub merged
{
	my ($table) = @_;

	$clickhouse->query("OPTIMIZE TABLE $table FINAL");
	return $clickhouse->query("SELECT event_type, count() FROM $table GROUP BY event_type ORDER BY event_type") =~ s/\s/ /gr;
}

sub publish_on_both
{
	publish_events($_, $db, $_->name, 10) foreach @nodes;
	return;
}

# ------------------------------------------------------- the documented table

archive_into('outbox_events', @nodes);
publish_on_both();
is(purge_all($_, $db), 'removed|10|0|', 'a server archives its events') foreach @nodes;
is(merged('outbox_events'), 'one 10 two 10', 'the table keeps those of both');

my $url = $clickhouse->url;
like(dry_run($one, $db, "clickhouse => '$url'"), qr/ERROR: .*fork.*position 1 /, 'a replay of both is refused');
like(replay_command('--from-clickhouse', $url, '--database', $db), qr/^2: .*fork.*position 1 /, 'by the command, too');
is(dry_run($one, $db, "clickhouse => '$url', event_type => '$_'"), 10, "a filter gets the events of server $_") foreach qw(one two);

# ---------------------------------------------------------- the table of 1.0.0

my $old_engine = 'ReplacingMergeTree(archived_at) PARTITION BY toYYYYMM(day) ORDER BY (database, position)';
create_table('old', $old_engine);
archive_into('old', @nodes);
publish_on_both();
is(purge_all($one, $db), 'removed|10|0|', 'a table of 1.0.0 takes the events of one server');
like(purge_all($two, $db), qr/^kept\|10\|.*other events.*position 11\b/, 'those that would replace them stay');
like($two->safe_psql($db, 'SELECT h::text FROM outbox.health() h'), qr/archive_failing.*other events/, 'and health() says why');
is(merged('old'), 'one 10', 'nothing was replaced');

create_table('plain', 'MergeTree PARTITION BY toYYYYMM(day) ORDER BY (database, position)');
$clickhouse->query(q{INSERT INTO plain SELECT * FROM old});
archive_into('plain', $two);
is(purge_all($two, $db), 'removed|10|0|', 'a table that replaces nothing takes them');

create_table('race', $old_engine);
archive_into('race', @nodes);
publish_on_both();
create_test_points($two, $db);
arm($two, $db, 'archive-sending');
my $session = $two->background_psql($db);
$session->query_until(qr/sent/, "\\echo sent\nSELECT action FROM outbox.purge(older_than => '0');\n\\echo over\n");
ok(wait_at_point($two, $db, 'archive-sending'), 'one server is sending');
is(purge_all($one, $db), 'removed|10|0|', 'while the other one archives the same positions');
release($two, $db, 'archive-sending');
like($session->query_until(qr/over/, ''), qr/^kept/, 'the slower one keeps its events');
$session->quit;
is($clickhouse->query(q{SELECT count() FROM race WHERE event_type = 'two'}), 0, 'and adds nothing that could replace the others');

# ---------------------------------------------- an answer of 200 is no evidence

# Padded times no longer match those that were sent.
$clickhouse->query($clickhouse->definition =~ s/outbox_events/void/r =~ s/(created_at +)String/$1FixedString(40)/r);
archive_into('void', $two);
like(purge_all($two, $db), qr/^kept\|10\|.*has only 0 of the 10 events/, 'rows that were confirmed and not stored stay');
create_table('memory', 'Memory');
create_table('spread', 'Distributed(here, default, memory)');
archive_into('spread', $two);
like(purge_all($two, $db), qr/^kept\|10\|.*engine Memory/, 'and so do those that would end in memory');

# ---------------------------------------------------- a user who may only insert

my ($mock, $mock_url) = start_clickhouse_mock();
alter_system($two, "outbox.archive_url = '$mock_url/old'");
like(purge_all($two, $db), qr/^kept\|10\|.*Grant SELECT/, 'a table that may replace rows and cannot be searched gets nothing');
alter_system($two, "outbox.archive_url = '$mock_url/hasty'");
like(purge_all($two, $db), qr/^kept\|10\|.*MODIFY SETTING fsync_after_insert = 1/, 'nor does one that flushes no insert');
alter_system($two, "outbox.archive_url = '$mock_url/outbox_events'");
is(purge_all($two, $db), 'removed|10|0|', 'the documented table needs no SELECT');
kill('KILL', $mock);
waitpid($mock, 0);

# ------------------------------------------------------- rows that have vanished

create_table('lossy', $old_engine);
archive_into('lossy', $one);
for my $type (qw(first second third))
{
	publish_events($one, $db, $type, 10);
	purge_all($one, $db);
}
$url = $clickhouse->url(table => 'lossy');
is(dry_run($one, $db, "clickhouse => '$url'"), 30, 'a table of 1.0.0 replays');
create_table('rest', $old_engine);
$clickhouse->query(q{INSERT INTO rest SELECT * FROM lossy WHERE position <> 45});
$clickhouse->query('RENAME TABLE lossy TO whole, rest TO lossy');
like(dry_run($one, $db, "clickhouse => '$url'"), qr/ERROR: .*only 9 of the 10 events.*positions 41 to 50/, 'the server misses a row that it has archived');
is(dry_run($one, $db, "clickhouse => '$url', from_position => 51"), 10, 'but not outside the range that is wanted');

$clickhouse->query('DROP TABLE lossy');
create_table('lossy', $old_engine);
publish_events($one, $db, 'many', 5500);
is(purge_all($one, $db), 'removed|5500|0|', 'a range of several batches is compared');
$clickhouse->query('INSERT INTO lossy SELECT * FROM lossy WHERE position % 3 = 0');
is(dry_run($one, $db, "clickhouse => '$url'"), 5500, 'and replayed in several pages, each event once');

# Only a row that is transferred can fail a replay.
$clickhouse->query(q{INSERT INTO lossy (database, position, state, aggregate_type, created_at)
	VALUES ('postgres', 9999, 'published', 'order', '2026-01-01')});
like(dry_run($one, $db, "clickhouse => '$url'"), qr/ERROR: .*a row can't be used/, 'a malformed row fails a replay');
is(dry_run($one, $db, "clickhouse => '$url', aggregate_type => 'order', aggregate_id => '1'"), 550,
	'but not that of another aggregate');

$clickhouse->query(
	$clickhouse->definition =~ s/outbox_events/over/r =~ s/,\s+day .*/) ENGINE = Distributed(here, default, plain)/sr);
archive_into('over', $one);
publish_events($one, $db, 'distributed', 10);
is(purge_all($one, $db), 'removed|10|0|', 'a Distributed table over a durable one takes a range');

check_no_crash($_) foreach @nodes;
done_testing();
