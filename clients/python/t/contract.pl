# The Python library keeps the contract of docs/libraries.md on each of its clients.
# Its program for this suite is in clients/python/tests/contract.

use strict;
use warnings;

use OutboxContract;
use OutboxPython;
use OutboxRelease qw(newest_release);
use OutboxTest qw(usual_or_full);
use Test::More;

needs_python();
needs_contract_servers();

my ($oldest) = python_bins();
my @command = ("$oldest/python", python_library() . '/tests/contract/program.py');
my $release = newest_release();
my @released_command = ('env', "PYTHONPATH=$ENV{OUTBOX_RELEASES}/$release/clients/python/src", @command);

check_contract(
	clients => [qw(psycopg psycopg_async asyncpg sqlalchemy sqlalchemy_async django)],
	drivers => usual_or_full(1, 6),
	pooled_clients => [qw(psycopg_async asyncpg sqlalchemy sqlalchemy_async django)],
	joining_clients => [qw(psycopg psycopg_async asyncpg)],
	batch_lease_seconds => 60,
	needs_version => '2.0.0',
	command => \@command,
	released_commands => { $release => \@released_command });
done_testing();
