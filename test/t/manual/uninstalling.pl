# The steps of docs/install.md remove either edition, also from a migration. The application's tables work on.

use strict;
use warnings;

use OutboxDocs qw(:DEFAULT blocks_in);
use OutboxMigrations qw(statement_for);
use OutboxSource;
use OutboxTest;
use Test::More;

my ($steps) = page_text('docs/install.md') =~ /^## Uninstalling$(.*)/ms or die 'the page has no such section';
my ($flush, $drop_extension, $flush_kit, $drop_functions, $drop_kit, @untested) =
  map { $_->{text} } blocks_in('docs/install.md', $steps);
my ($check) = grep { /RAISE/ } map { $_->{text} } blocks('docs/schema-migrations.md');
my ($only_own) = $steps =~ /`(AND .*?)`/;

is(scalar(@untested), 0, 'this file knows all examples of the section');

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, extra => 'max_worker_processes = 16');

add_source($node, kit => 0);

# The application has a trigger of its own, whose function is named like ours.
my $tables = <<'SQL';
CREATE SCHEMA "Sales";
CREATE TABLE "Sales"."Orders" (id serial PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE "Sales".all_orders PARTITION OF "Sales"."Orders" DEFAULT;
CREATE TABLE messages (id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
                       aggregatetype text, aggregateid text, type text, payload jsonb);
CREATE FUNCTION outbox_capture_audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
CREATE TRIGGER audit AFTER INSERT ON messages EXECUTE FUNCTION outbox_capture_audit();
SQL
my $captures = <<'SQL';
SELECT outbox.capture('"Sales"."Orders"', 'order'), outbox.adopt('messages', 'debezium');
CREATE TABLE former (id integer PRIMARY KEY);
SELECT outbox.capture('former', 'former');
SELECT outbox.uncapture('former');
DROP TABLE former;
SQL
my @writes = (
	'INSERT INTO "Sales"."Orders" DEFAULT VALUES;',
	q{INSERT INTO messages VALUES (DEFAULT, 'order', '1', 'order.placed', '{}');});
my $objects = q{
	SELECT proname FROM pg_proc WHERE pronamespace <> 'pg_catalog'::regnamespace
	UNION ALL SELECT relname FROM pg_class
	UNION ALL SELECT tgname FROM pg_trigger
	UNION ALL SELECT nspname FROM pg_namespace WHERE nspname !~ 'temp'
	ORDER BY 1};
my ($db, $objects_before);

sub owner { return source_sql($node, 'owner', $_[0], $db) }

# Runs SQL in one transaction, as a migration does, and returns its error.
sub migrate
{
	my ($role, $sql) = @_;
	my ($status, undef, $error) = $node->psql($db, "BEGIN; $sql; COMMIT", extra_params => [ '-U', $role ]);

	return $status == 0 ? '' : $error;
}

sub new_application
{
	($db) = @_;
	$node->safe_psql('postgres', "CREATE DATABASE $db OWNER owner");
	owner($tables);
	$objects_before = owner($objects);
	return;
}

sub check_removed
{
	is(migrate('owner', qq{@writes TRUNCATE "Sales"."Orders"}), '', "$db: the application writes its tables");
	is(owner($objects), $objects_before, "$db: the database has the same objects as before the installation");
	return;
}

# --- the extension

new_application('extension');
$node->safe_psql($db, q{CREATE EXTENSION outbox; SELECT outbox.grant_producer('owner'), outbox.disarm('a test')});
is(migrate('owner', statement_for('Installing')), '', 'an owner may repeat the installation of a superuser');
owner("$captures @writes");
is(migrate('postgres', statement_for('Updating')), '', 'the update also passes in a new database');
like(migrate('postgres', "$check $drop_extension"), qr/has unpublished events/, 'pending events keep the extension');
$node->safe_psql($db, 'SELECT outbox.arm()');
is($node->safe_psql($db, $flush), 't', 'they are published');
$node->safe_psql($db, q{
	SELECT outbox.subscribe_queue('OUTBOX', 'billing', 'owner', from_now => true, max_attempts => 1),
	       outbox.subscribe_queue('SALES', 'sales', partitions => 2);
	SELECT outbox.put_message('billing', 'order', '1', 'placed', '{}')});
like(migrate('postgres', "$check $drop_extension"), qr/"billing" has stored messages/, "a queue's message keeps it");
$node->safe_psql($db, q{SELECT outbox.give_back('billing', event_id, attempt, 'no') FROM outbox.receive('billing')});
like(migrate('postgres', "$check $drop_extension"), qr/"billing" has stored messages/, 'also a parked one');
$node->safe_psql($db, q{SELECT outbox.discard_parked('OUTBOX', 'billing')});
is(migrate('postgres', "$check $drop_extension"), '', 'a migration removes the extension');
check_removed();

# --- the kit

new_application('kit');
run_kit($node, $db);
owner("SELECT outbox.grant_bridge('sidecar'); $captures @writes");
like(migrate('owner', "$check $drop_functions $drop_kit"), qr/has unpublished events/, 'pending events keep the kit');
$node->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', $db)));
is(owner($flush_kit), 't', 'they are published');
$node->safe_psql('postgres', 'SELECT outbox.unbridge()');
wait_for_query($node, 'postgres', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'});
owner(q{SELECT outbox.subscribe_queue('OUTBOX', 'mail'); SELECT outbox.put_message('mail', 'order', '1', 'x', '{}')});
like(migrate('owner', "$check $drop_functions $drop_kit"), qr/"mail" has stored messages/, 'a queue keeps the kit');
owner(q{SELECT outbox.erase_received('order', '1')});
is(migrate('owner', "$check $drop_functions $drop_kit"), '', 'a migration removes the kit');
check_removed();
is($nats->info('OUTBOX')->{messages}, 4, 'the stream has the events of both editions');

# --- a kit whose schema is already dropped

new_application('dropped');
run_kit($node, $db);
owner("$captures $drop_kit");
like(migrate('owner', $_), qr/schema "outbox" does not exist/, 'without the schema, a write fails') foreach @writes;
run_kit($node, $db);
is(owner("@writes SELECT count(*) FROM outbox.events"), 2, 'with a new kit, the capture and the adoption work again');

owner("GRANT CREATE ON DATABASE $db TO app; SELECT outbox.grant_producer('app')");
source_sql($node, 'app', q{
	CREATE SCHEMA billing;
	CREATE TABLE billing.invoices (id integer PRIMARY KEY);
	SELECT outbox.capture('billing.invoices', 'invoice')}, $db);
owner($drop_kit);
like(migrate('owner', $drop_functions), qr/permission denied/, "another role's capture is not passed over");
is(migrate($_, $drop_functions =~ s/(?=LOOP\n)/$only_own /r), '', "$_ drops its own functions") foreach qw(owner app);
is(migrate('app', 'INSERT INTO billing.invoices VALUES (1); DROP TABLE billing.invoices; DROP SCHEMA billing'),
	'', "nothing is left in the other role's schema");
check_removed();

check_no_crash($node);
done_testing();
