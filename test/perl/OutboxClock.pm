# OutboxClock.pm
#
# A time of day that a test sets for the programs that it starts, through test/tools/clockshift.c.
#
#   use OutboxClock;
#   local @ENV{qw(CLOCKSHIFT_FILE LD_PRELOAD)} = new_clock();
#   my $node = new_cluster('main');
#   set_clock(-3600);

package OutboxClock;

use strict;
use warnings;

use Cwd qw(abs_path);
use Exporter 'import';
use File::Basename qw(dirname);
use PostgreSQL::Test::Utils;

our @EXPORT = qw(new_clock set_clock pass_time);

my $preload = abs_path(dirname(__FILE__) . '/..') . '/tools/build/clockshift.so';
my @clocks;
my $passed = 0;

# Makes a clock that shows the true time. Returns the values for CLOCKSHIFT_FILE and LD_PRELOAD.
sub new_clock
{
	die "$preload is missing: make -C test/tools" unless -e $preload;
	push @clocks, PostgreSQL::Test::Utils::tempdir('clock') . '/shift';
	append_to_file($clocks[-1], pack('q2', 0, $passed * 1_000_000));
	return ($clocks[-1], $preload);
}

sub _write
{
	my ($clock, $offset, $seconds) = @_;

	open(my $handle, '+<', $clock) or die "could not open $clock: $!";
	sysseek($handle, $offset, 0);
	syswrite($handle, pack('q', $seconds * 1_000_000)) == 8 or die "could not write $clock: $!";
	close($handle);
	return;
}

# Puts the newest clock so many seconds ahead of the true time, also for the programs that already run.
sub set_clock { return _write($clocks[-1], 0, $_[0]) }

# Lets time pass at once on all clocks, also for timeouts and leases. A sleep that has begun keeps its length.
sub pass_time
{
	$passed += $_[0];
	_write($_, 8, $passed) foreach @clocks;
	return;
}

1;
