# A restore can bring a bridge or a subscription before the rows that show the database to be a copy.
# Their workers must not start. They would take the original's work, and write rows that the dump is about to bring.

use strict;
use warnings;

use OutboxBridge qw(end_lease wait_finished);
use OutboxRounds;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $source = new_source('source');
my $node = new_sidecar('sidecar', nats => $nats);
my $folder = PostgreSQL::Test::Utils::tempdir('dumps');
my $dump = "$folder/dump";

sub restores
{
	my ($db, @entries) = @_;

	unlink("$folder/list");
	append_to_file("$folder/list", join("\n", @entries, ''));
	return run_log([ 'pg_restore', '--exit-on-error', '-L', "$folder/list", '-d', $node->connstr($db), $dump ]);
}

point_bridge($node, source_conninfo($source));
write_round($source);
ok(wait_finished($source), 'the original publishes');
$node->safe_psql('postgres', q{
	CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql AS '';
	SELECT outbox.subscribe('OUTBOX', 'reader', 'public.handle')});
ok(wait_for_query($node, 'postgres', 'SELECT count(*) > 0 FROM outbox.inbox'), 'and consumes');
system_or_bail('pg_dump', '-Fc', '-f', $dump, '-d', $node->connstr('postgres'));
$node->safe_psql('postgres', 'SELECT outbox.disarm()');
end_lease($source);

my @entries = split(/\n/, (run_command([ 'pg_restore', '-l', $dump ]))[0]);

foreach my $table (qw(bridge_source subscription))
{
	my $db = "${table}_first";
	my $early = qr/ EXTENSION | SCHEMA | FUNCTION public |TABLE DATA outbox $table /;

	$node->safe_psql('postgres', "CREATE DATABASE $db");
	ok(restores($db, grep { $_ =~ $early } @entries), "the restore begins with $table");
	like($node->safe_psql($db, 'SELECT outbox.not_armed_because()'), qr/restore/, "$table: the copy is not armed");
	ok(restores($db, grep { $_ !~ $early } @entries), "$table: the restore ends");
}

$node->safe_psql('postgres', 'CREATE DATABASE by_script');
system_or_bail('pg_restore', '--data-only', '-t', 'bridge_source', '-f', "$folder/script", $dump);
$node->safe_psql('by_script', "CREATE EXTENSION outbox;\n" . slurp_file("$folder/script"));
like($node->safe_psql('by_script', 'SELECT outbox.not_armed_because()'), qr/restore/, 'the same holds for psql');

check_no_crash($node);
done_testing();
