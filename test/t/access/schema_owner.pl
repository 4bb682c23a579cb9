# CREATE EXTENSION and ALTER EXTENSION run as a superuser, with schema outbox in their
# search_path. They refuse a schema in which another role could have planted something.

use strict;
use warnings;

use OutboxRelease;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $install = $ENV{OUTBOX_RELEASES} ? release_install(newest_release()) : undef;
my $node = new_cluster('main', create_extension => 0, extra => 'outbox.workers = 0', $install ? (install_path => $install->{path}) : ());

$node->safe_psql('postgres', 'CREATE ROLE owner; CREATE ROLE app; CREATE DATABASE fresh OWNER owner; CREATE DATABASE old OWNER owner');
if ($install)
{
	$node->safe_psql('old', 'CREATE EXTENSION outbox');
	install_current($install);
	$node->restart;
}

my $trap = q{LANGUAGE plpgsql AS 'BEGIN RAISE ''sprung''; END'};
my $planted = "CREATE FUNCTION outbox.grant_monitor(text) RETURNS void $trap";

# These operators fit comparisons of catalog columns better than PostgreSQL's own.
my $operators = join(
	'; ',
	map {
		"CREATE FUNCTION outbox.same(oid, $_) RETURNS boolean $trap; CREATE OPERATOR outbox.= (FUNCTION = outbox.same, LEFTARG = oid, RIGHTARG = $_)"
	} qw(regnamespace regclass regrole integer));

sub left_by
{
	my ($role, $statements) = @_;

	return "GRANT ALL ON SCHEMA outbox TO $role; SET ROLE $role; $statements; RESET ROLE; REVOKE ALL ON SCHEMA outbox FROM $role";
}

my @unsafe = (
	[ 'another owner', "ALTER SCHEMA outbox OWNER TO owner; SET ROLE owner; $planted; $operators; RESET ROLE", qr/Role owner owns the schema/ ],
	[ 'the role pg_database_owner as owner', 'ALTER SCHEMA outbox OWNER TO pg_database_owner', qr/Role pg_database_owner owns the schema/ ],
	[ 'CREATE for a role', 'GRANT CREATE ON SCHEMA outbox TO app', qr/Role app may create objects/ ],
	[ 'CREATE for PUBLIC', 'GRANT CREATE ON SCHEMA outbox TO PUBLIC', qr/Every role may create objects/ ],
	[ 'a function that was left', left_by('app', $planted), qr/Role app owns function outbox\.grant_monitor\(text\)/ ],
	[ 'operators that were left', left_by('app', $operators), qr/Role app owns operator outbox\.=/ ],
	[ 'a domain that was left', left_by('app', 'CREATE DOMAIN outbox.library_fit AS text'), qr/Role app owns type outbox\.library_fit\b/ ],
	[ 'a table that was left', left_by('app', 'CREATE TABLE outbox.mine ()'), qr/Role app owns table outbox\.mine/ ]);

sub check_refusals
{
	my ($database, $before, $command, @cases) = @_;
	my @results = sqlstates($node, $database, map { "$before; $_->[1]; $command" } @cases);

	foreach my $case (@cases)
	{
		my ($state, $message) = @{ shift @results };

		is($state, '42501', "$command refuses $case->[0]") or diag($message);
		like($message, qr/$case->[2].*\n.*superuser/s, '... and names it, with a hint');
	}
	return;
}

check_refusals('fresh', 'CREATE SCHEMA outbox', 'CREATE EXTENSION outbox', @unsafe,
	[ 'a function that REASSIGN OWNED gave to a superuser', left_by('app', $planted) . '; REASSIGN OWNED BY app TO CURRENT_USER',
		qr/function outbox\.grant_monitor\(text\) is there already/ ]);
$node->safe_psql('fresh', 'CREATE SCHEMA outbox; GRANT USAGE ON SCHEMA outbox TO PUBLIC; CREATE TABLE outbox.notes (); CREATE EXTENSION outbox');
is($node->safe_psql('fresh', 'SELECT count(*) FROM outbox.events'), 0, 'a schema of a superuser with a table of a superuser is accepted');

my $findings = q{SELECT severity, problem FROM outbox.lint() WHERE object = 'schema outbox'};
is($node->safe_psql('fresh', $findings), '', 'lint() finds nothing in that schema');
is($node->safe_psql('fresh', "GRANT CREATE ON SCHEMA outbox TO app; $findings"), 'error|app may create objects in it', '... until another role may create there');

SKIP:
{
	skip 'no build of the last release: that needs the history', 1 unless $install;

	check_refusals('old', 'SELECT', 'ALTER EXTENSION outbox UPDATE', @unsafe,
		[ 'a table of the extension with another owner', 'ALTER TABLE outbox.pauses OWNER TO app', qr/Role app owns table outbox\.pauses/ ],
		[ 'a trigger of another role',
			"CREATE FUNCTION public.audit() RETURNS trigger $trap; ALTER FUNCTION public.audit OWNER TO app;"
			  . ' CREATE TRIGGER audit AFTER DELETE ON outbox.privileges EXECUTE FUNCTION public.audit()',
			qr/Role app owns the function of trigger audit on table outbox\.privileges/ ]);
	$node->safe_psql('old', q{SELECT outbox.grant_producer('app'); CREATE FUNCTION outbox.helper() RETURNS int RETURN 1; ALTER EXTENSION outbox UPDATE});
	is($node->safe_psql('old', q{SELECT extversion = outbox.library_version() FROM pg_extension WHERE extname = 'outbox'}),
		't', 'the update accepts the usual grants and a function of a superuser');
}

check_no_crash($node);
done_testing();
