# The Python library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/python/tests/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxPython;
use OutboxRelease qw(newest_release);
use Test::More;

needs_python();
needs_contract_servers();

my ($oldest) = python_bins();
my @command = ("$oldest/python", python_library() . '/tests/contract/program.py');
my %released_commands =
  map { $_ => [ 'env', "PYTHONPATH=$ENV{OUTBOX_RELEASES}/$_/clients/python/src", @command ] } '1.7.0', newest_release();

check_contract(
	clients => [qw(psycopg psycopg_async asyncpg sqlalchemy sqlalchemy_async django)],
	batch_lease_seconds => 60,
	command => \@command,
	released_commands => \%released_commands);
done_testing();
