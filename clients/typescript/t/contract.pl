# The TypeScript library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/typescript/test/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxNode;
use OutboxTypescript;
use Test::More;

needs_npm();
needs_contract_servers();

my $library = typescript_library();
my @node = ("$ENV{NEWER_NODE_BIN}/node", '--experimental-strip-types');
my %released_commands = map { $_ => [ @node, "$library/release-$_/test/contract/program.ts" ] } typescript_releases();

check_contract(
	clients => [qw(pg postgres kysely drizzle typeorm prisma)],
	command => [ @node, "$library/test/contract/program.ts" ],
	released_commands => \%released_commands);
done_testing();
