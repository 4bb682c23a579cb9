# On Citus, health() raises no false alarm, hints and remedies work, and default privileges don't reach the table of use_citus().

use strict;
use warnings;

use OutboxCitus;
use OutboxSql;
use OutboxTest;
use Test::More;

needs_citus();

my ($node, $worker) = new_citus(1, extra => 'jit = off');
use_node($node);

my $broken = q{SELECT detail FROM outbox.health() WHERE reason ~ '_broken'};

sql(q{
	CREATE ROLE app LOGIN IN ROLE pg_read_all_data;
	CREATE TABLE orders (id int, version int);
	SELECT create_distributed_table('orders', 'id');
	INSERT INTO orders VALUES (1, 0);
	ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app, PUBLIC;
	CREATE SCHEMA outbox_citus;
	CREATE TABLE outbox_citus.two_phase (unused integer);
	CREATE FUNCTION complain() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''ran as %'', current_user; END';
	CREATE TRIGGER t BEFORE DELETE ON outbox_citus.two_phase EXECUTE FUNCTION complain()});
my $event = q{SELECT outbox.enqueue('restored', '1', 'e', '{}')};
is(error_of($event), '', 'a restored table, which has got the default privileges, is not written');
sql('SELECT outbox.use_citus()');
is(error_of($event), '', '... and use_citus() keeps none of its triggers');
like(error_of('SET ROLE app; CREATE TRIGGER t BEFORE DELETE ON outbox_citus.two_phase EXECUTE FUNCTION suppress_redundant_updates_trigger()'),
	qr/permission denied/, 'default privileges allow no trigger on the table that a superuser writes');
sql('DROP TRIGGER IF EXISTS t ON outbox_citus.two_phase');

my $enqueue = q{SELECT outbox.enqueue('order', id::text, 'changed', '{}')};
my $change = 'UPDATE orders SET version = version + 1 WHERE id = 1 RETURNING id';
foreach my $rows ('SELECT id FROM orders WHERE id = 1', $change)
{
	like(error_of("WITH o AS MATERIALIZED ($rows) $enqueue FROM o"), qr/HINT: +Call the function in a statement that names no distributed table/,
		'a query of one shard is refused, with a hint that it does not already follow');
}
is(sql('SELECT version FROM orders'), 0, 'and changes nothing');

sql(q{
	CREATE TABLE kinds (id int PRIMARY KEY);
	SELECT create_reference_table('kinds');
	CREATE TABLE notes (id int PRIMARY KEY, kind int);
	SELECT outbox.capture('notes'), outbox.guard('notes');
	ALTER TABLE notes ADD FOREIGN KEY (kind) REFERENCES kinds;
	INSERT INTO notes VALUES (1)});
is(sql($broken), '', 'the capture and the guard of a table that became a Citus local table are not called broken');
like(error_of(q{CALL outbox.backfill('notes')}), qr/managed by Citus/, 'its backfill is refused');

sql('CREATE TABLE mails (id int PRIMARY KEY, kind int)');
is(sql(q{
	BEGIN;
	SELECT outbox.adopt('mails', aggregate_type => $$'mail'$$, aggregate_id => 'id::text', event_type => $$'sent'$$, payload => $$'{}'::jsonb$$, mark => 'delete');
	SHOW citus.enable_ddl_propagation;
	COMMIT}), "0\non", 'a plain table is adopted, and Citus goes on propagating');
my $mails = q{SELECT count(*), (SELECT count(*) FROM mails) FROM outbox.events WHERE aggregate_type = 'mail'};
is(sql("INSERT INTO mails VALUES (1); $mails"), '1|0', 'its rows are forwarded');
sql('ALTER TABLE mails ADD FOREIGN KEY (kind) REFERENCES kinds');
is(sql("INSERT INTO mails VALUES (2); $mails"), '2|0', 'also when it has become a Citus local table');
is(sql(qq{SELECT outbox.unadopt('mails'); INSERT INTO mails VALUES (3); $mails}), "\n2|1", 'until the adoption ends');

sql(q{
	CREATE TABLE items (id int PRIMARY KEY);
	SELECT outbox.capture('items');
	SET citus.enable_unsafe_triggers = on;
	SELECT create_distributed_table('items', 'id')});
my ($statements) = sql(q{SELECT remedy FROM outbox.health() WHERE detail ~ 'items: Citus'}) =~ /(SET .*;)/;
is(error_of($statements // 'no remedy'), '', 'the remedy for a captured table that was distributed works');
is(sql($broken), '', 'and ends the finding');

check_no_crash($_) foreach $node, $worker;
done_testing();
