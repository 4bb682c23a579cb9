# PgOutbox.EntityFrameworkCore keeps the contract. Its program is test/dotnet-contract.

use strict;
use warnings;

use OutboxContract;
use OutboxDotnet;
use Test::More;

needs_dotnet();
needs_contract_servers();
my $released = $ENV{OUTBOX_DOTNET_RELEASED} or die 'the library of the last release was not built';

check_contract(
	clients => ['efcore'],
	command => [ 'dotnet', assembly('Contract') ],
	released_command => [ 'dotnet', "$released/bin/Contract/release/Contract.dll" ]);
done_testing();
