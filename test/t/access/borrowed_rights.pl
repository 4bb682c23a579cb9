# Workers and some functions run as a superuser, and the trigger of an adopted table as its
# adopter. Broad privileges on tables must not let a role put its own code into their way.

use strict;
use warnings;

use OutboxSql;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use Test::More;

my $node = new_cluster('main', extra => 'outbox.workers = 0');
use_node($node);

sub attempt { return join(' ', @{ (sqlstates($node, 'postgres', $_[0]))[0] }) }

sql(<<'SQL');
CREATE ROLE loader IN ROLE pg_read_all_data, pg_write_all_data;
CREATE ROLE app;
CREATE ROLE admin IN ROLE app;
GRANT CREATE ON SCHEMA public TO app;
SELECT outbox.grant_producer('app');
GRANT ALL ON ALL TABLES IN SCHEMA outbox TO app;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
ALTER FUNCTION audit OWNER TO app;
CREATE FUNCTION handle(outbox.message) RETURNS void LANGUAGE sql AS '';
CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload text);
SQL

foreach my $write (
	q{INSERT INTO outbox.replay_job (source, source_text, from_time, to_time, from_position, to_position) VALUES ('query', 'SELECT', now(), now(), 1, 1)},
	q{INSERT INTO outbox.subscription (stream, durable, subject, handler, run_as, ordered, max_attempts, ack_wait, batch_size)
		VALUES ('S', 'd', '', 'public.handle', session_user, true, 1, '1 s', 1)},
	q{UPDATE outbox.capture_settings SET projection = 'public.mine'},
	q{UPDATE outbox.privileges SET kind = 'producer'})
{
	my ($table) = $write =~ /(outbox\.\w+)/;

	like(attempt("SET ROLE loader; $write"), qr/^42501 permission denied to write \Q$table\E/, "pg_write_all_data can't write $table");
	like(attempt($write), qr/^00000/, '... and a superuser can');
}

# Neither a grant nor the search_path of the extension's own functions gets another role past the guard.
foreach my $table (qw(subscription replay_job capture_settings privileges))
{
	my @removals = ("SET ROLE loader; DELETE FROM outbox.$table", "SET ROLE app; TRUNCATE outbox.$table");

	is(join(' ', map { $_->[0] } sqlstates($node, 'postgres', map { "SET search_path = pg_catalog, pg_temp; $_" } @removals)), '42501 42501',
		"only the owner removes rows from outbox.$table");
}

my $trigger = 'CREATE TRIGGER audit AFTER INSERT ON outbox.delivery EXECUTE FUNCTION public.audit()';
my $findings = q{SELECT severity, object, problem FROM outbox.lint() WHERE reason LIKE '%rights%'};
like(attempt("SET ROLE app; $trigger"), qr/^42501 must be owner of table delivery/, 'the TRIGGER privilege attaches no code to a table that relays write');
is(sql($findings), '', 'lint() finds no borrowed rights so far');
is(sql("BEGIN; $trigger; $findings; ROLLBACK"), 'error|outbox.delivery|trigger "audit" calls a function of role app', 'lint() reports such a trigger that a superuser made');

my $adopt = q{SELECT outbox.adopt('messages', 'debezium')};
like(attempt("ALTER TABLE messages OWNER TO app; SET ROLE admin; $adopt"), qr/^42501 .*SET ROLE app/s, 'a member of the owner\'s role, which may have more rights, can\'t adopt');
sql($adopt);
like(attempt('ALTER TABLE messages OWNER TO app'), qr/^42501 .*ALTER FUNCTION public\.outbox_adopted_messages\(\) OWNER TO/s,
	'an adopted table is not given to a role that would gain the adopter\'s rights');
like(attempt('ALTER FUNCTION outbox_adopted_messages() OWNER TO app; ALTER TABLE messages OWNER TO app'), qr/^00000/, '... until the hint is followed');
like(sql("BEGIN; ALTER EVENT TRIGGER outbox_follow_ddl DISABLE; ALTER TABLE messages OWNER TO app; $findings; ROLLBACK"),
	qr/^error\|public\.messages\|is adopted by role/, 'lint() reports a table that was given away before');

my $subscribe = q{BEGIN; ALTER DATABASE postgres OWNER TO app; SELECT FROM outbox.subscribe('S', 'd', 'handle')};
is(sql("$subscribe; $findings; ROLLBACK"), 'warning|public.handle|handles messages as a superuser and sets no search_path',
	'lint() reports a superuser\'s handler whose search_path the database\'s owner chooses');
is(sql("$subscribe; ALTER FUNCTION handle SET search_path = pg_catalog, pg_temp; $findings; ROLLBACK"), '', '... and not one that sets its own');

check_no_crash($node);
done_testing();
