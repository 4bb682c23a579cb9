# The library's own tests pass with the race detector in both editions: those of its packages, and those of ../tests.

use strict;
use warnings;

use OutboxGo;
use OutboxSource;
use OutboxTest;
use Test::More;

needs_go();

my $settings = "listen_addresses = '127.0.0.1'\nmax_connections = 100\n";
my $node = new_cluster('main', extra => "${settings}outbox.workers = 0");

sub check_with_database
{
	my ($server, $db) = @_;
	my $user = $server->safe_psql($db, 'SELECT current_user');
	local $ENV{OUTBOX_TEST_DATABASE} = "postgres://$user\@127.0.0.1:" . $server->port . "/$db?sslmode=disable";

	check_go_tests(go_library(), qw(-race ./...));
	check_go_tests(go_library() . '/tests', qw(-race .));
	return;
}

subtest('with the extension', \&check_with_database, $node, 'postgres');
subtest('with the kit', \&check_with_database, new_source('source', extra => $settings), 'shop');
check_no_crash($node);
done_testing();
