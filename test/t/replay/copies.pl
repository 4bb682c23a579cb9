# A copy under another name replays what its original had enqueued before the copy was made, and nothing from after it
# was armed. A restored dump refuses the events between these two moments.

use strict;
use warnings;

use OutboxArchive;
use OutboxClickhouse;
use OutboxHistory;
use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no clickhouse-server' unless defined OutboxClickhouse::find();

my $clickhouse = OutboxClickhouse->start;
my ($directory, $old, $url) = (archive_directory(), archive_directory(), $clickhouse->url);
my $dump = PostgreSQL::Test::Utils::tempdir() . '/shop.sql';
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0,
	extra => "outbox.retention = -1\njit = off\noutbox.archive_directory = '$directory'\noutbox.archive_url = '$url'");
use_node($node);

sub archive
{
	my ($db, $count) = @_;

	publish_events($node, $db, 'made', $count) if $count;
	wait_until(60, sub { purge_all($node, $db) !~ /^kept/m }) or die 'not purged';
	return;
}

# Asks files, files as 1.1.0 wrote them, and ClickHouse.
sub check
{
	my ($db, $filter, $expected, $name) = @_;

	unlink(glob("$old/*"));
	append_to_file("$old/" . s{.*/}{}r, slurp_file($_) =~ s/^ "(?:id_keys|lineage)": .*\n//mgr)
	  foreach glob("$directory/*");
	like(dry_run($node, $db, "$_$filter"), $expected, "$name: " . s/ .*//r)
	  foreach "archive => '$directory'", "archive => '$old'", "clickhouse => '$url'";
	return;
}

sql(q{CREATE DATABASE shop TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'});
sql_in('shop', 'CREATE EXTENSION outbox');
archive('shop', 2);
sql('CREATE DATABASE staging TEMPLATE shop');
publish_events($node, 'shop', 'made', 3);
system_or_bail('pg_dump', '-f', $dump, $node->connstr('shop'));
archive('shop');
sql('CREATE DATABASE early');
sql_in('early', "\\i $dump");
archive('shop', 4);
sql('CREATE DATABASE restored');
sql_in('restored', "\\i $dump");
sql_in($_, 'SELECT outbox.arm()') foreach qw(restored early staging);
sql_in('shop', q{SELECT outbox.enqueue_text('order', '1', 'named', 'M' || chr(252) || 'ller')});
archive('shop', 10);

check('restored', '', qr/^9$/m, 'a restored dump has the events from after the dump');
check('restored', ', to_time => now()', qr/\A9\z/, 'also up to a time, although its log has some of them');
archive('restored', 1);
check('restored', '', qr/\A10\z/, 'and then its own');
check('early', '', qr/ERROR: .*"shop".*may not belong/, 'events from between restoring and arming are refused');
check('early', ', to_position => 2', qr/\A2\z/, 'and earlier ones are not');
check('staging', '', qr/\A2\z/, 'a copy by TEMPLATE has nothing from after it was made');
check('shop', '', qr/\A20\z/, 'the original has none of a copy');

my @restored = ('--from-clickhouse', $url, qw(--database restored --from 2020-01-01));
like(replay_command(@restored, '--routes-from', $node->connstr('restored')), qr/^2: .*"shop".*may not belong/,
	'the command, which does not know these moments, refuses');
like(replay_command(@restored), qr/warning: .*begins at position 3/, 'without a database, it says where a name begins');

sql('CREATE DATABASE snapshot TEMPLATE restored');
archive('restored', 5);
sql($_) foreach 'DROP DATABASE restored', 'ALTER DATABASE snapshot RENAME TO restored';
sql_in('restored', 'SELECT outbox.arm()');
archive('restored', 1);
check('restored', '', qr/\A16\z/, 'a copy that takes the place of its template has all of its events');

sql('ALTER DATABASE shop RENAME TO store');
archive('store', 1);
like(replay_command('--from-clickhouse', $url, qw(--database store --routes-from), $node->connstr('store')),
	qr/^0: .*^all +21 /ms, 'the command follows a rename');

# The text was archived as bytes, which earlier releases did with every envelope.
like(replay_command('--from-archive', $directory, qw(--database shop --envelope structured)),
	qr/^0: .*warning: position 10 .*data_base64/, 'the command warns of a text that it cannot convert');
sql('ALTER DATABASE store SET outbox.envelope = structured');
like(dry_run($node, 'store', "archive => '$directory'"), qr/WARNING: .*data_base64/, 'and so does replay()');

# A new database takes the name that the rename has freed.
sql('CREATE DATABASE shop');
sql_in('shop', 'CREATE EXTENSION outbox');
like(dry_run($node, 'shop', "archive => '$directory'"), qr/ERROR: .*have had this name.*outbox\.arm/,
	'a new database refuses the files of an earlier one of its name');
is(dry_run($node, 'shop', $_), 20, 'an archive that has only the name still opens: ' . s/ .*//r)
  foreach "archive => '$old'", "clickhouse => '$url'";
is( sql_in('shop', qq{BEGIN; INSERT INTO outbox.bridge_source (conninfo, keep) VALUES ('', '1 day');
		SELECT events FROM outbox.replay(archive => '$directory') WHERE of_type IS NULL; ROLLBACK}),
	20, 'a sidecar reads the files of its predecessors');
sql_in('shop', $_) foreach 'SELECT outbox.disarm()', 'SELECT outbox.arm()';
check('shop', '', qr/\A20\z/, 'disarming and arming a new database lets it continue the archive');

check_no_crash($node);
done_testing();
