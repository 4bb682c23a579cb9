# The files that users copy work with the real EF Core, Npgsql and NATS.Net, in both editions.
# Most cases are in test/dotnet/.

use strict;
use warnings;

use IPC::Run;
use OutboxDotnet;
use OutboxSource;
use OutboxTest;
use Test::More;

needs_dotnet();
my $nats = OutboxNats->start(user => 'app', password => 'secret');
my $node = new_cluster('main', nats => $nats, initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "listen_addresses = '127.0.0.1'\nmax_worker_processes = 16\nlog_statement = none");

$node->safe_psql('postgres', join('', map { "CREATE ROLE $_ LOGIN;" } qw(owner producer consumer app sidecar)));
$node->safe_psql('postgres', "CREATE DATABASE $_ OWNER owner") foreach qw(extension kit);
$node->safe_psql('extension', 'CREATE EXTENSION outbox');
run_kit($node, 'kit');
$node->safe_psql($_, <<'SQL') foreach qw(extension kit);
SELECT outbox.grant_producer(role) FROM unnest('{owner, producer, app}'::name[]) role;
SELECT outbox.grant_consumer(role) FROM unnest('{consumer, app}'::name[]) role;
ALTER DEFAULT PRIVILEGES FOR ROLE owner IN SCHEMA public GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO PUBLIC;
SQL
source_sql($node, 'owner', q{SELECT outbox.grant_bridge('sidecar')}, 'kit');
$node->safe_psql('postgres', sprintf(q{SELECT outbox.bridge('%s')}, source_conninfo($node, 'sidecar', 'kit')));
wait_for_query($node, 'postgres', 'SELECT last_contact_at IS NOT NULL FROM outbox.bridge_status');

local @ENV{qw(TEST_PORT TEST_KIT NATS_URL TZ)} = ($node->port, kit_file(), $nats->url, 'Asia/Tokyo');
check_xunit('Recipes', 'recipes', 'FullyQualifiedName!~Recipes.Queues.');

# Returns the process. Its output grows in $$out.
sub start_worker
{
	my ($role, $url, $out) = @_;
	my @command = ('setpriv', '--pdeathsig', 'KILL', 'dotnet', assembly('DirectBilling'));

	local $ENV{ConnectionStrings__Billing} = "Host=127.0.0.1;Port=$ENV{TEST_PORT};Database=extension;Username=$role";
	local $ENV{ConnectionStrings__Nats} = $url;
	return IPC::Run::start(\@command, '<', '/dev/null', '>', $out, '2>&1', IPC::Run::timeout(slack(120)));
}

foreach my $case (
	[ 'a role that is no consumer', 'producer', $nats->url, qr/42501/ ],
	[ 'a wrong password for NATS', 'consumer', $nats->url =~ s/secret/wrong/r, qr/Authorization Violation/ ])
{
	my ($name, $role, $url, $reason) = @$case;
	my $out = '';

	start_worker($role, $url, \$out)->finish;
	is($? >> 8, 1, "the worker ends with status 1 for $name");
	like($out, $reason, '... and says why');
}

$nats->stop;
my $out = '';
my $worker = start_worker('consumer', $nats->url, \$out);
ok(wait_until(60, sub { $worker->pump_nb; return $out =~ /will retry/ }), 'a NATS that is away is no wrong setting');
$nats->restart;
ok(wait_until(60, sub { $worker->pump_nb; return $out =~ /reading outbox/ }), '... and the worker waits for it');
$worker->signal('KILL');
$worker->finish;

# This test holds the recipe for Identity that the guide of 1.7.0 has printed.
SKIP:
{
	local $ENV{OUTBOX_DOTNET} = $ENV{OUTBOX_DOTNET_GUIDE} or skip 'the programs of 1.7.0 were not built', 1;

	# Each run creates the tables anew.
	$node->safe_psql('extension', <<'SQL');
SET client_min_messages = warning;
DROP SCHEMA public CASCADE;
CREATE SCHEMA public AUTHORIZATION owner;
GRANT USAGE ON SCHEMA public TO PUBLIC;
ALTER DEFAULT PRIVILEGES FOR ROLE owner IN SCHEMA public GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO PUBLIC;
SQL
	check_xunit('Recipes', '1.7.0', 'FullyQualifiedName~SavingOnExtension.OnlyAChangeThatIdentityAccepts');
}

check_no_crash($node);
done_testing();
