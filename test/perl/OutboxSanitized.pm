# OutboxSanitized.pm
#
# A cluster whose library is built with AddressSanitizer and UBSan. The server is the ordinary one,
# so an overrun that stays within one of its memory blocks goes unseen.

use strict;
use warnings;

package OutboxSanitized;

use Carp;
use Exporter 'import';
use File::Basename qw(dirname);
use File::Copy qw(copy);
use OutboxCopies;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

our @EXPORT = qw(sanitized_cluster restart_sanitized);

# Without -fno-wrapv, PostgreSQL's flags would keep UBSan from reporting an overflow.
# The parameter turns each check of an address into a call, which takes less time to compile.
my $FLAGS = '-O0 -g1 -pipe -fsanitize=address,undefined -fno-wrapv --param=asan-instrumentation-with-call-threshold=0';

my $preload;

# Builds the library from the checkout. OUTBOX_SANITIZED_BUILD names a folder that keeps the objects for the next run.
sub _build
{
	my $checkout = dirname(__FILE__) . '/../..';
	my $folder = $ENV{OUTBOX_SANITIZED_BUILD} // PostgreSQL::Test::Utils::tempdir('sanitized');

	system_or_bail('find', "$folder/src", '-name', '*.[ch]', '-delete') if -e "$folder/first.so";
	system_or_bail('sh', '-c', 'tar -C "$0" -c --exclude="*.[oad]" --exclude="*.bc" Makefile outbox.control src | tar -C "$1" -x', $checkout, $folder);
	system_or_bail(qw(make -s -j2 -C), $folder, 'CC=gcc', 'with_llvm=no', "COPT=$FLAGS", 'outbox.so');

	# The runtime would start within the first malloc() of another library's constructor, and the server hangs then.
	# This empty library starts it before all others.
	system_or_bail(qw(gcc -shared -fPIC -fsanitize=address -x c /dev/null), '-Wl,-z,initfirst', '-o', "$folder/first.so");
	$preload = (run_command([ 'gcc', '-print-file-name=libasan.so' ]))[0] . " $folder/first.so";
	return "$folder/outbox.so";
}

# Restarts the server, with more options for AddressSanitizer.
sub restart_sanitized
{
	my ($node, @options) = @_;

	$node->stop;
	local $ENV{LD_PRELOAD} = $preload;
	# The server frees nothing at its exit, and measures its stack by the addresses of variables.
	local $ENV{ASAN_OPTIONS} = join(':', qw(detect_leaks=0 detect_stack_use_after_return=0 allocator_may_return_null=1 quarantine_size_mb=16), @options);
	local $ENV{UBSAN_OPTIONS} = 'print_stacktrace=1';
	return $node->start;
}

# As new_cluster(). It skips the whole file where PostgreSQL can't be given another library.
sub sanitized_cluster
{
	my ($name, %opt) = @_;
	my $install = private_install() or plan skip_all => 'this PostgreSQL looks for its files in one place only';
	my $library = _build();
	my $node = new_cluster($name, %opt, install_path => $install->{path});

	unlink($install->{library});
	copy($library, $install->{library}) or croak "could not copy $library: $!";
	restart_sanitized($node);
	return $node;
}

1;
