# The handlers of PgOutbox.EntityFrameworkCore work on a queue in both editions, without NATS, as a role that has only
# what the manual grants. Most cases are in test/dotnet/Queues/.

use strict;
use warnings;

use IPC::Run;
use OutboxDotnet;
use OutboxSource;
use OutboxTest;
use Test::More;

needs_dotnet();
my $node = new_cluster('main', create_extension => 0, initdb => [ '--encoding=UTF8', '--locale=C' ],
	extra => "listen_addresses = '127.0.0.1'\noutbox.workers = 0\nlog_statement = none\nmax_connections = 50");

$node->safe_psql('postgres', join('', map { "CREATE ROLE $_ LOGIN;" } qw(owner app stranger)));
$node->safe_psql('postgres', "CREATE DATABASE $_ OWNER owner") foreach qw(extension kit old);
$node->safe_psql('extension', 'CREATE EXTENSION outbox');
run_kit($node, 'kit');
$node->safe_psql($_, <<'SQL') foreach qw(extension kit);
SELECT outbox.grant_producer('app'), outbox.grant_consumer('app');
CREATE TABLE parcels (id integer GENERATED ALWAYS AS IDENTITY, test text, text text, parent_id integer);
CREATE TABLE invoices (id bigint GENERATED ALWAYS AS IDENTITY, registration_id uuid, amount numeric, trace_id text);
GRANT SELECT, INSERT, UPDATE ON parcels, invoices TO app;
SQL
my $subscribe = q{SELECT outbox.subscribe_queue('OUTBOX', 'billing', role => 'app')};
$node->safe_psql('extension', $subscribe);

# To a handler, a release without queues is a schema without receive().
$node->safe_psql('old', 'CREATE SCHEMA outbox; GRANT USAGE ON SCHEMA outbox TO app');

local $ENV{TEST_PORT} = $node->port;
check_xunit('Recipes', 'queues', 'FullyQualifiedName~Recipes.Queues.');

# The example's worker starts before its migration.
sub check_worker
{
	my ($label) = @_;
	my $out = '';
	local $ENV{ConnectionStrings__Billing} = "Host=127.0.0.1;Port=$ENV{TEST_PORT};Database=kit;Username=app";
	my $worker = IPC::Run::start([ 'setpriv', '--pdeathsig', 'KILL', 'dotnet', assembly('Billing') ],
		'<', '/dev/null', '>', \$out, '2>&1', IPC::Run::timeout(slack(180)));

	ok(wait_until(60, sub { $worker->pump_nb; $out =~ /subscribe_queue/ }), "$label says that its queue is missing");
	$node->safe_psql('kit', $subscribe);
	$node->safe_psql('kit', <<'SQL');
SELECT outbox.put_message('billing', 'registration', '1', type,
	jsonb_build_object('registrationId', gen_random_uuid(), 'amount', 250))
FROM unnest('{registered, paid, refunded}'::text[]) type
SQL
	my $amounts = q{SELECT string_agg(amount::text, ' ' ORDER BY id) FROM invoices};
	ok(wait_until(60, sub { $worker->pump_nb; $node->safe_psql('kit', $amounts) eq '250 -250' }),
		'... and handles each type of event once it is there') or diag($out);
	$worker->signal('TERM');
	ok($worker->finish, 'SIGTERM ends it with status 0') or diag($out);
	return;
}

check_worker('the worker');

# These tests hold the handlers that the guide of 1.7.0 has printed.
SKIP:
{
	local $ENV{OUTBOX_DOTNET} = $ENV{OUTBOX_DOTNET_GUIDE} or skip 'the programs of 1.7.0 were not built', 1;
	my @tests = qw(Testing Batching MediatingOnExtension HandlingOnExtension.AnEventWithADerivedId);

	$node->safe_psql($_, 'TRUNCATE invoices') foreach qw(extension kit);
	$node->safe_psql('kit', q{SELECT outbox.unsubscribe('OUTBOX', 'billing', forget => true)});
	check_xunit('Recipes', '1.7.0', join('|', map { "FullyQualifiedName~Recipes.Queues.$_" } @tests));
	check_worker('the worker of 1.7.0');
}

check_no_crash($node);
done_testing();
