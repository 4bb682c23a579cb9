# The library has assertions exactly if the server has them. That includes the scheduler, which is compiled
# without the server's headers.

use strict;
use warnings;

use PostgreSQL::Test::Utils;
use Test::More;

my ($folder) = run_command([ 'pg_config', '--pkglibdir' ]);
my $library = slurp_file("$folder/outbox.so");
my $expected = check_pg_config('#define USE_ASSERT_CHECKING 1') ? 'on' : 'off';

# These are the functions that a failed assertion calls.
is($library =~ /ExceptionalCondition/ ? 'on' : 'off', $expected, "Assert() is $expected");
is($library =~ /__assert_fail/ ? 'on' : 'off', $expected, "SchedAssert() is $expected");

done_testing();
