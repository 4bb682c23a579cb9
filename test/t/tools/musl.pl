# The plain folders and the commands compile against musl's headers without a warning. Nothing is linked or run,
# because Debian has no libnats or PostgreSQL for musl.

use strict;
use warnings;

use OutboxNode;
use PostgreSQL::Test::Utils;
use Test::More;

plan skip_all => 'no musl-gcc (Debian: musl-tools)' unless grep { -x "$_/musl-gcc" } split(/:/, $ENV{PATH});

my $src = checkout() . '/src';
my ($plain) = slurp_file("$src/plain.mk") =~ /^PLAIN_FOLDERS = (.*)/m or die 'plain.mk names no folders';
my ($libpq) = run_command([qw(pg_config --includedir)]);
my ($architecture) = run_command([qw(gcc -print-multiarch)]);

# The other libraries' headers lie among glibc's, so these folders come after musl's.
my @compile = (
	qw(musl-gcc -fsyntax-only -std=gnu11 -Wall -Werror -D_GNU_SOURCE -DOUTBOX_VERSION="1"), "-I$src",
	map { ('-idirafter', $_) } $libpq, '/usr/include', "/usr/include/$architecture");

command_checks_all([ @compile, glob("$src/$_/{,*/}*.c") ], 0, [], [qr/\A\z/], $_) foreach split(' ', $plain), 'tools';
done_testing();
