# The Python library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/python/tests/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxPython;
use Test::More;

needs_python();
needs_contract_servers();

my ($oldest) = python_bins();

check_contract(
	clients => [qw(psycopg psycopg_async asyncpg sqlalchemy sqlalchemy_async django)],
	command => [ "$oldest/python", python_library() . '/tests/contract/program.py' ]);
done_testing();
