# The Java library keeps the contract of docs/libraries.md, with plain JDBC and Hikari.
# Its program for this suite is in clients/java/tests/src/test/java/pgoutbox/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxJava;
use Test::More;

needs_java();
needs_contract_servers();

check_contract(
	clients => ['jdbc'],
	joining_clients => ['jdbc'],
	batch_lease_seconds => 30,
	needs_version => '2.0.0',
	command => [ java_command('tests', 'pgoutbox.contract.Main') ]);
done_testing();
