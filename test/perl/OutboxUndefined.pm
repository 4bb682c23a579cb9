# OutboxUndefined.pm
#
# Makes "perl -c -MOutboxUndefined FILE" fail if the file calls a function that it neither defines nor imports.
# Perl itself notices that only when the call is reached.

package OutboxUndefined;

use strict;
use warnings;

use PostgreSQL::Test::Utils qw(slurp_file);

# The compiler has made an entry in the symbol table for each call, but none for the functions in a string of SQL.
CHECK
{
	my %is_called = map { $_ => 1 } slurp_file($0) =~ /(\w+)\(/g;
	my @undefined = grep { exists $main::{$_} && !defined &{"main::$_"} } sort keys %is_called;

	die "$0 calls undefined functions: @undefined\n" if @undefined;
}

1;
