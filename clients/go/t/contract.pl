# The Go library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/go/tests/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxGo;
use OutboxTest qw(usual_or_full);
use Test::More;

needs_go();
needs_contract_servers();

check_contract(
	clients => [qw(pgx stdlib pq)],
	drivers => usual_or_full(1, 3),
	listen_by_option => ['pq'],
	pooled_clients => [qw(stdlib pq)],
	batch_lease_seconds => 30,
	needs_version => '2.0.0',
	command => [ go_build(go_library() . '/tests', './contract') ]);
done_testing();
