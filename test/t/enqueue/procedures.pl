# Procedures that commit and roll back, called with bound parameters, work as they
# do without the library, also in a database that lacks the extension.

use strict;
use warnings;

use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $inputs = ($ENV{OUTBOX_CHECKOUT} // '..') . '/test/sql/postgres';

# glibc then overwrites freed memory, so that a read of it can't go unnoticed.
local $ENV{MALLOC_PERTURB_} = 165;
local $ENV{GLIBC_TUNABLES} = 'glibc.malloc.tcache_count=0';
my $node = new_cluster('main', create_extension => 0);

$node->safe_psql('postgres', 'CREATE ROLE app LOGIN; CREATE DATABASE app OWNER app');
$node->safe_psql('app', slurp_file("$inputs/procedures.sql"), extra_params => [ '-U', 'app' ]);
foreach my $protocol (qw(extended prepared))
{
	$node->command_ok([ 'pgbench', '-n', '-U', 'app', '-M', $protocol, '-t', 2, '-f', "$inputs/calls.pgbench", 'app' ],
		"$protocol protocol: the calls return");
	is( $node->safe_psql('app', 'WITH gone AS (DELETE FROM kept RETURNING how) SELECT how, count(*) FROM gone GROUP BY 1 ORDER BY 1'),
		"after a rollback|8\nbefore a commit|8\nin a block|2",
		"$protocol protocol: what was committed is there, and nothing else");
}

check_no_crash($node);
done_testing();
