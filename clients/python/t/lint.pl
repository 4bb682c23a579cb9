# The Python library passes ruff, and its source passes mypy. clients/python/pyproject.toml has their settings.

use strict;
use warnings;

use IPC::Run;
use OutboxPython;
use Test::More;

needs_python();

my ($bin) = python_bins();

foreach my $command ('ruff check --no-cache', 'ruff format --no-cache --diff', 'mypy --strict --cache-dir=/dev/null')
{
	my ($program, @arguments) = split(' ', $command);
	my $out = '';

	ok(IPC::Run::run([ 'env', '-C', python_library(), "$bin/$program", @arguments ], '<', \'', '>', \$out, '2>&1'),
		"$command finds nothing") or diag($out);
}
done_testing();
