# The application test of docs/testing.md passes as printed, and fails if the event is wrong or is not published.

use strict;
use warnings;

use IPC::Run;
use OutboxDocs;
use OutboxNode;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

needs_npm();

my ($test, $testcontainers) = map { $_->{text} } grep { $_->{language} eq 'js' } blocks('docs/testing.md');
my $application = npm_folder('examples/node');
my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats, create_extension => 0);

local $ENV{DATABASE_URL} = sprintf('postgresql://postgres@%s:%d/postgres', $node->host =~ s{/}{%2F}gr, $node->port);

# Returns "passed", or what Node.js has printed.
sub run_node
{
	my ($option, $source) = @_;
	my $file = "$application/orders.test.mjs";

	unlink($file);
	append_to_file($file, $source);
	my $passed = IPC::Run::run([ 'node', $option, $file ], '<', \'', '>', \my $output, '2>&1');
	return $passed ? 'passed' : $output;
}

is(run_node('--test', $test), 'passed', 'the test passes in a new database');
is(run_node('--test', $test), 'passed', 'and a second time');
is($nats->info('OUTBOX')->{messages}, 2, 'each run has published an event');
like(run_node('--test', $test =~ s/'placed'/'cancelled'/r), qr/ERR_ASSERTION/, 'it fails on another event');

$nats->stop;
like(run_node('--test', $test =~ s/flush\(\)/flush(\$\$10 ms\$\$)/r), qr/'pending'/, 'it fails without NATS');

is(run_node('--check', $testcontainers), 'passed', 'the recipe for Testcontainers is valid JavaScript');

check_no_crash($node);
done_testing();
