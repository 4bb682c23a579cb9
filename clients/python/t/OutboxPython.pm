# OutboxPython.pm
#
# The library of clients/python, and the two environments that it is tested in: the oldest Python that it supports,
# and the newest. tasks/build.sh says what each has.
#
#   needs_python();
#   my ($oldest, $newest) = python_bins();

package OutboxPython;

use strict;
use warnings;

use Exporter 'import';
use OutboxNode qw(checkout);
use Test::More;

our @EXPORT = qw(needs_python python_bins python_library);

# The folders with the programs of the environments.
sub python_bins { return @ENV{qw(OLDEST_PYTHON_BIN NEWEST_PYTHON_BIN)} }

sub python_library { return checkout() . '/clients/python' }

# Skips the file on a machine without the environments. Otherwise their programs import the library from the checkout.
sub needs_python
{
	plan skip_all => 'no environments for Python: they need micromamba' if grep { !$_ } python_bins();
	## no critic (RequireLocalizedPunctuationVars)
	@ENV{qw(PYTHONPATH PYTHONDONTWRITEBYTECODE PYTHONNOUSERSITE)} = (python_library() . '/src', 1, 1);
	return;
}

1;
