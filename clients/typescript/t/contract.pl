# The TypeScript library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/typescript/test/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxNode;
use OutboxRelease qw(newest_release);
use OutboxTypescript;
use OutboxTest qw(usual_or_full);
use Test::More;

needs_npm();
needs_contract_servers();

my $library = typescript_library();
my @node = ("$ENV{NEWER_NODE_BIN}/node", '--experimental-strip-types');

check_contract(
	clients => [qw(pg postgres kysely drizzle typeorm prisma)],
	drivers => usual_or_full(1, 6),
	pooled_clients => [qw(postgres kysely drizzle typeorm prisma)],
	joining_clients => [qw(pg drizzle)],
	needs_version => '2.0.0',
	command => [ @node, "$library/test/contract/program.ts" ],
	released_commands => { newest_release() => [ @node, "$library/release/test/contract/program.ts" ] });
done_testing();
