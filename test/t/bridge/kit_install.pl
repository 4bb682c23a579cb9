# The kit is installed and updated by a database's owner who is no superuser.
use strict;
use warnings;

use IPC::Run;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $source = new_source('source', kit => 0);
my $kit = slurp_file(kit_file());

sub owner { return source_sql($source, 'owner', $_[0]) }
sub error_of { return ($source->psql('shop', $_[1], extra_params => [ '-U', $_[0] ]))[2] }

owner("ALTER DEFAULT PRIVILEGES GRANT ALL ON $_ TO sidecar") foreach qw(TABLES SEQUENCES FUNCTIONS SCHEMAS);
is(owner("BEGIN; SET search_path = ''; $kit SHOW search_path; ROLLBACK; SELECT to_regnamespace('outbox') IS NULL"),
	qq{""\nt}, "it is part of a tool's transaction, and leaves its settings alone");
owner('CREATE SCHEMA outbox; CREATE TABLE outbox.inbox ()');
like(error_of('owner', $kit), qr/in use for something else/, "it refuses somebody else's schema");
owner('DROP TABLE outbox.inbox; GRANT ALL ON SCHEMA outbox TO PUBLIC');
like(error_of('app', $kit), qr/belongs to role "owner"/, "and an empty one of another role's");
unlike($kit, qr/[?]|\$\{/, 'it has nothing that Knex or Flyway would take for a placeholder');
is(join("\n", $kit =~ /^.*(?:(?<![:\w]):[\w\$]|\\:).*/mg), '', 'nor a colon that SQLAlchemy would take for its own');
run_kit($source);
is( owner(
		q{SELECT count(*) FROM (SELECT nspowner, nspacl FROM pg_namespace WHERE nspname = 'outbox'
			UNION ALL SELECT relowner, relacl FROM pg_class WHERE relnamespace = 'outbox'::regnamespace
			UNION ALL SELECT proowner, coalesce(proacl, acldefault('f', proowner))
			FROM pg_proc WHERE pronamespace = 'outbox'::regnamespace
				AND (prosecdef OR proname NOT IN (SELECT object FROM outbox.privileges WHERE kind = 'public')))
			o (owner, acl), aclexplode(acl) WHERE grantee <> owner}),
	0,
	"neither default privileges nor the schema's earlier ones give anybody access");

my $work = q{SELECT outbox.enqueue('order', 1, 'created', '{}'), outbox.inbox_accept('c', gen_random_uuid())};
owner(q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_bridge('sidecar')});
source_sql($source, 'app', $work);

# An open transaction of the application is simulated by a prepared one, which keeps its locks.
source_sql($source, 'app', "BEGIN; $work; PREPARE TRANSACTION 'open'");
owner(q{SET search_path = pg_catalog, pg_temp;
	DROP FUNCTION outbox.refuse_emptying CASCADE;
	DROP FUNCTION outbox.enqueue_many; DELETE FROM outbox.privileges WHERE object = 'enqueue_many';
	UPDATE outbox.source_version SET kit = '0.9.0'});
run_kit($source);
source_sql($source, 'app', q{COMMIT PREPARED 'open'; SELECT outbox.enqueue_many('{a}', '{1}', '{e}', '{1}')});
is(owner('SELECT (SELECT count(*) FROM outbox.source_event), (SELECT count(*) FROM outbox.inbox)'),
	'3|2', 'an update runs beside open transactions, keeps data, and grants its new functions');

owner(q{SELECT outbox.inbox_accept('long', gen_random_uuid()), outbox.inbox_configure('long', '1 year');
	UPDATE outbox.inbox SET accepted_at = now() - interval '31 days'});
source_sql($source, 'app', $work);
is(source_sql($source, 'sidecar', 'SELECT outbox.inbox_prune()'), 2, "pruning goes by each consumer's retention");

$source->safe_psql('shop', 'CREATE ROLE watcher LOGIN');
owner(q{SELECT outbox.grant_monitor('watcher')});
my @reads = (q{outbox.source_read('{}')}, 'payload FROM outbox.source_event', 'headers FROM outbox.source_event');
foreach my $role (qw(app watcher))
{
	is_deeply([ map { $_->[0] } sqlstates($source, 'shop', map { "SET LOCAL ROLE $role; SELECT $_" } @reads) ],
		[ ('42501') x @reads ], "$role reads events neither as a sidecar does nor from their table");
}

owner(q{SELECT outbox.revoke_producer('app')});
like(error_of('app', $work), qr/permission denied for function enqueue/, 'a producer can be revoked');
is(error_of('app', q{SELECT outbox.inbox_accept('c', gen_random_uuid())}), '', 'and stays a consumer');

like(error_of('owner', q{SELECT outbox.revoke_producer('owner')}), qr/owns the kit/, 'the owner keeps what the functions need');

# Another role of the migrations brings back what was dropped.
$source->safe_psql('shop', 'CREATE ROLE migrator LOGIN IN ROLE owner');
owner('DROP FUNCTION outbox.health, outbox.source_check_names');
is(source_sql($source, 'migrator', "BEGIN; $kit SELECT current_user; COMMIT"), 'migrator', 'a member of the owner can update');
is(error_of('owner', q{SELECT outbox.enqueue('a', '1', 'e', '{}', priority => 1)}), '', 'and the new functions belong to the owner');
is(owner(q{SELECT has_function_privilege('app', 'outbox.health()', 'EXECUTE')}), 'f', 'a missing function is granted to nobody');

# The clean-up of a test suite
my @tables = split(/\n/, owner(q{SELECT 'outbox.' || tablename FROM pg_tables WHERE schemaname = 'outbox'}));
my $truncate = 'TRUNCATE ' . join(', ', @tables);
my @cleaners = ($truncate, "SET LOCAL session_replication_role = replica; $truncate",
	map { "DELETE FROM outbox.$_" } qw(privileges source_version source_settings source_state));
is_deeply([ map { $_->[0] } sqlstates($source, 'shop', @cleaners) ], [ ('55000') x 6 ], 'its own rows are not emptied');
is(error_of('owner', 'TRUNCATE outbox.source_event, outbox.inbox, outbox.inbox_version'), '', 'its data can be');

# Test databases are often made from a dump of the schema.
$source->safe_psql('postgres', "CREATE DATABASE $_ OWNER owner") foreach qw(copy race);
source_sql($source, 'owner', (run_command([ 'pg_dump', '--schema-only', '-n', 'outbox', '-d', source_conninfo($source, 'owner') ]))[0], 'copy');
like(($source->psql('copy', q{SELECT outbox.grant_producer('app')}))[2], qr/Run outbox-source.sql again/, 'without its rows, a grant fails');
like(($source->psql('copy', q{SELECT outbox.enqueue_text('a', '1', 'e', repeat('x', 1000001))}))[2],
	qr/limit is 1000000.*outbox-source.sql again/s, 'a large event is told the limit, and the missing step');
is(($source->psql('copy', $truncate))[2], '', 'and a clean-up finds nothing to harm');
run_kit($source, 'copy');
is(source_sql($source, 'owner', 'SELECT protocol, max_payload FROM outbox.source_version, outbox.source_settings', 'copy'),
	'2|1000000', 'and the kit brings them back');

# Alembic hands a script to SQLAlchemy and psycopg2, and each looks for its own placeholders.
SKIP:
{
	skip('no Alembic', 2) if grep { !-e "/usr/lib/python3/dist-packages/$_" } qw(alembic psycopg2);
	my @alembic = ('/usr/bin/python3', "$ENV{OUTBOX_CHECKOUT}/test/apps/drivers/with_alembic.py");
	my $functions = q{SELECT md5(string_agg(d, '' ORDER BY d))
		FROM pg_proc, pg_get_functiondef(oid) d WHERE pronamespace = to_regnamespace('outbox')};

	$source->safe_psql('postgres', 'CREATE DATABASE migrated OWNER owner');
	command_ok([ @alembic, source_conninfo($source, 'owner', 'migrated'), kit_file() ], 'Alembic installs it');
	is(source_sql($source, 'owner', $functions, 'migrated'), owner($functions), 'with the same functions as psql');
}

# Two instances migrate at once, and the second has looked for the kit before it waits.
source_sql($source, 'owner', "BEGIN; $kit PREPARE TRANSACTION 'first'", 'race');
my $error = '';
my $second = IPC::Run::start(
	[ 'psql', '-Xq1', '-c', q{SELECT to_regclass('outbox.source_version')}, '-f', kit_file(), source_conninfo($source, 'owner', 'race') ],
	'>', '/dev/null', '2>', \$error);
wait_for_query($source, 'race', q{SELECT count(*) = 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted});
source_sql($source, 'owner', q{COMMIT PREPARED 'first'}, 'race');
$second->finish;
is($error, '', 'of two first runs, the second waits and succeeds');

# A migration tool's reset keeps the schema of a later kit, and runs the first migration again.
owner(q{UPDATE outbox.source_version SET kit = '10.0.0'});
my $settings = q{SELECT current_user, current_setting('search_path'), current_setting('lock_timeout'),
	current_setting('client_min_messages');};
my ($status, $output, $warning) = $source->psql('shop',
	"BEGIN; $settings $kit $settings SELECT pg_current_xact_id_if_assigned() IS NULL; COMMIT",
	extra_params => [qw(-U migrator)]);

is($status, 0, 'an older kit does not fail');
like($warning, qr/WARNING: .*10\.0\.0/, 'it warns of the newer one');
like($output, qr/\A(migrator.*)\n\1\nt\z/, "it writes nothing, and leaves the transaction's settings alone");

done_testing();
