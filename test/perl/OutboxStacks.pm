# OutboxStacks.pm
#
# Shows what the PostgreSQL processes of a test are doing, for a test that waits in vain or hangs.

package OutboxStacks;

use strict;
use warnings;

use Exporter 'import';
use List::Util qw(head);

our @EXPORT_OK = qw(server_processes stacks);

# Each stack takes gdb up to a second, and some tests have dozens of workers.
my $MOST_STACKS = 12;

# Returns an empty text for a process that has ended.
sub _read
{
	my ($pid, $name) = @_;

	open my $file, '<', "/proc/$pid/$name" or return '';
	my $text = readline($file) // '';
	close $file;
	return $text =~ tr/\0/ /r =~ s/\s+\z//r;
}

# Returns the process ids of the servers whose data directories are below the folder.
sub server_processes
{
	my ($folder) = @_;

	return grep { index(readlink("/proc/$_/cwd") // '', "$folder/") == 0 && _read($_, 'comm') eq 'postgres' }
	  map { m{(\d+)$} } glob('/proc/[0-9]*');
}

sub _stack
{
	my ($pid) = @_;
	my @lines = qx(timeout 60 gdb -nx -batch -iex 'set debuginfod enabled off' -p $pid -ex 'backtrace 16' 2>&1);
	my @frames = grep { /^#\d/ } @lines;

	return map { "    $_" } @frames ? @frames : ("no stack:\n", head(2, @lines));
}

# Returns lines: the title of each process of those servers, and the stack of each worker of the extension.
sub stacks
{
	my ($folder) = @_;
	my ($workers, @lines) = (0);

	foreach my $pid (server_processes($folder))
	{
		my $title = _read($pid, 'cmdline');

		push @lines, "process $pid: $title\n";
		push @lines, _stack($pid) if $title =~ /: outbox / && ++$workers <= $MOST_STACKS;
	}
	return @lines;
}

1;
