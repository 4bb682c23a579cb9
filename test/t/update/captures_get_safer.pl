# The update of either edition names each capture whose writes can now fail, and fails no write that passed before.
# Tables that were captured or adopted before it cannot be dropped afterwards.

use strict;
use warnings;

use OutboxRelease;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = release_install('1.8.0');
my $node = new_cluster('main', install_path => $install->{path}, extra => 'outbox.workers = 0');

sub messages
{
	my ($db, $role, $sql) = @_;

	return ($node->psql($db, $sql, extra_params => [ '-U', $role ]))[2];
}

sub tables_with
{
	my ($messages, $words) = @_;

	return join(' ', sort $messages =~ /WARNING: .* table public\.(\w+) .*$words/g);
}

sub on_drift
{
	return $node->safe_psql('postgres',
		q{SELECT string_agg(captured::text, ' ' ORDER BY captured::text) FROM outbox.captures WHERE on_drift = 'error'});
}

sub hint_for
{
	my ($messages, $table) = @_;

	return ($messages =~ /^HINT: .*?(SELECT [^;]*'public\.$table'[^;]*);/m)[0] // 'no hint';
}

sub check_adoptions
{
	my ($db, $said) = @_;

	is(tables_with($said, 'metadata is invalid'), 'topics', "$db: the update names each adoption that has metadata");
	is(tables_with($said, 'can be out of order'), 'shuffled', '... and each that EF Core shuffles');
	like(messages($db, 'owner', q{INSERT INTO topics VALUES (gen_random_uuid(), 'a', '1', 'a b')}),
		qr/ERROR: .*invalid metadata/, '... and a row with an invalid subject now fails');
	return;
}

add_source($node, kit => 0);
source_sql($node, 'owner', release_kit('1.8.0'));
foreach my $db (qw(postgres shop))
{
	$node->safe_psql($db, "SELECT outbox.grant_producer('$_'); GRANT CREATE ON SCHEMA public TO $_")
	  foreach $db eq 'shop' ? 'app' : qw(app owner);
	source_sql($node, $_ eq 'foreign_owned' ? 'app' : 'owner',
		"CREATE TABLE $_ (id int PRIMARY KEY, v int); SELECT outbox.capture('$_')", $db)
	  foreach qw(plain busy drifted foreign_owned);
	source_sql($node, 'owner', q{
		CREATE TABLE messages (id uuid, aggregatetype text, aggregateid text, type text, payload jsonb);
		CREATE TABLE shuffled (id uuid PRIMARY KEY, type text, content text, processed_on_utc timestamptz);
		CREATE TABLE unordered (LIKE shuffled INCLUDING ALL);
		SELECT outbox.adopt('shuffled', 'ef-core', aggregate_id => 'type'), outbox.adopt('unordered', 'ef-core');
		CREATE TABLE topics (LIKE messages);
		SELECT outbox.adopt('messages', 'debezium'), outbox.adopt('topics', 'debezium', subject => 'type');
		ALTER TABLE drifted DROP id, ADD number serial PRIMARY KEY;
		INSERT INTO drifted (v) VALUES (1)}, $db);
}
$node->safe_psql('postgres', q{CREATE TABLE strict (id int PRIMARY KEY);
	SELECT outbox.capture('strict', on_drift => 'error')});
install_current($install);
$node->restart;

# --- the extension

my $writer = $node->background_psql('postgres');

$writer->query_safe('BEGIN; LOCK TABLE drifted IN ROW EXCLUSIVE MODE');
like(messages('postgres', 'postgres', 'ALTER EXTENSION outbox UPDATE'), qr/ERROR: .* writes to table public.drifted fail/,
	'the update is refused while it cannot spare a capture that lacks a column');
$writer->query_safe('ROLLBACK; BEGIN; LOCK TABLE busy IN ROW EXCLUSIVE MODE');
my $said = messages('postgres', 'postgres', 'ALTER EXTENSION outbox UPDATE');

$writer->query_safe(q{INSERT INTO busy VALUES (1); COMMIT});
$writer->quit;
is(on_drift(), 'busy foreign_owned plain strict', 'the update moves captures to on_drift => error, also one in use');
is(tables_with($said, 'now has'), 'busy foreign_owned plain', '... and names each that it has changed');
is(tables_with($said, 'keeps'), 'drifted', '... and the one that it has left, because it lacks a column');
unlike(messages('postgres', 'owner', 'INSERT INTO drifted (v) VALUES (2)'), qr/ERROR/, '... whose writes go on');
is(messages('postgres', 'postgres', hint_for($said, 'foreign_owned')), '', 'the hint runs');
is(on_drift(), 'busy plain strict', '... and takes the move back');
like(messages('postgres', 'app', 'ALTER TABLE foreign_owned DROP id; INSERT INTO foreign_owned VALUES (1)'),
	qr/\A\S* ?WARNING: .* is not what outbox.capture\(\) was told/, '... so a write without its key only warns');
like(messages('postgres', 'owner', 'ALTER TABLE busy DROP id; INSERT INTO busy VALUES (1)'),
	qr/ERROR: .* is not what outbox.capture\(\) was told/, 'a write without its key now fails');
like(messages('postgres', 'owner', "DROP TABLE $_"), qr/ERROR: .*cannot drop/, "$_ cannot be dropped")
  foreach qw(busy messages);
check_adoptions('postgres', $said);

# --- the kit

my $kit = slurp_file(kit_file());

like(messages('shop', 'owner', $kit), qr/ERROR: .*DETAIL: .*public.drifted.*HINT: .*outbox.capture\(\)/s,
	"the kit's update is refused while it would make writes fail");
source_sql($node, 'owner', q{SELECT outbox.capture('drifted')});
$said = messages('shop', 'owner', $kit);
check_adoptions('shop', $said);
is(tables_with($said, 'now fails a write'), 'busy drifted foreign_owned plain', 'after the remedy, it names each capture');
like($node->safe_psql('shop', 'SELECT detail FROM outbox.health()'), qr/public.drifted: changes were missed/,
	'health() remembers the earlier gap');
source_sql($node, 'owner', q{CALL outbox.backfill('drifted')});
unlike($node->safe_psql('shop', 'SELECT detail FROM outbox.health()'), qr/missed/, '... until a backfill');
like(messages('shop', 'owner', 'ALTER TABLE plain RENAME id TO k; INSERT INTO plain VALUES (1)'),
	qr/ERROR: .* cannot make/, 'a write without its key now fails');
is(tables_with($said, 'can still be dropped'), 'foreign_owned', "the update names another role's table");
source_sql($node, 'app', hint_for($said, 'foreign_owned'));
like(messages('shop', 'postgres', "DROP TABLE $_"), qr/ERROR: .*cannot drop/, "$_ cannot be dropped")
  foreach qw(busy messages foreign_owned);
is(messages('shop', 'owner', $kit), '', 'another run of the kit says nothing');

check_no_crash($node);
done_testing();
