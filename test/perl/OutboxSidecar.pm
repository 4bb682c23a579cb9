# OutboxSidecar.pm
#
# The command outbox-sidecar as a child of the test.
#
#   my $sidecar = OutboxSidecar->start('--source', $url, '--nats', $nats->url, '--data', $directory);
#   ... sidecar_sql($directory, 'TABLE outbox.bridge_status') ...
#   is($sidecar->finish('TERM'), 0, 'it stops');

package OutboxSidecar;

use strict;
use warnings;

use Exporter 'import';
use IPC::Run;
use OutboxTest;
use POSIX qw(WNOHANG);
use PostgreSQL::Test::Utils;

our @EXPORT = qw(sidecar_sql sidecar_check nameless_user);

my $started = 0;

# What runs a command as a user without an entry in /etc/passwd, or undef where namespaces are not allowed.
sub nameless_user
{
	my @command = ('unshare', '--map-user=54321');

	return run_log([ @command, 'true' ]) ? \@command : undef;
}

# The first argument may be the result of nameless_user().
sub start
{
	my ($class, @arguments) = @_;
	my @user = ref($arguments[0]) ? @{ shift @arguments } : ();
	my $log = "$PostgreSQL::Test::Utils::log_path/sidecar_${$}_" . ++$started . '.log';

	append_to_file($log, '');
	my $pid = fork() // die "could not fork: $!";
	if ($pid == 0)
	{
		OutboxNats::_die_with_parent();

		# A shell can't trap a signal that was ignored at its start, as SIGHUP is when the tests run under nohup.
		local $SIG{HUP} = 'DEFAULT';
		open(STDIN, '<', '/dev/null') or POSIX::_exit(127);
		open(STDERR, '>>', $log) or POSIX::_exit(127);
		exec(@user, 'outbox-sidecar', @arguments) or POSIX::_exit(127);
	}
	return bless { pid => $pid, log => $log }, $class;
}

sub pid { return $_[0]->{pid} }
sub log_text { return slurp_file($_[0]->{log}) }

# Sends the signal, if one is given, and returns the exit status as a shell gives it.
sub finish
{
	my ($self, $signal) = @_;
	my $status;

	kill($signal, $self->{pid}) if $signal;
	wait_until(60, sub { waitpid($self->{pid}, WNOHANG) > 0 && defined($status = $?) })
	  or die 'outbox-sidecar does not end: ' . $self->log_text;
	return $status & 127 ? 128 + ($status & 127) : $status >> 8;
}

# The result, or an empty text if the sidecar does not answer.
sub sidecar_sql
{
	my ($directory, $sql) = @_;

	return (run_command([ 'psql', '-XAtq', '-h', $directory, '-p', 5432, '-U', 'postgres', '-d', 'postgres', '-c', $sql ]))[0];
}

# The exit status and the output of --check.
sub sidecar_check
{
	my ($directory) = @_;
	my $out = '';

	IPC::Run::run([ 'outbox-sidecar', '--data', $directory, '--check' ], '<', \'', '>', \$out, '2>&1');
	return ($? >> 8) . " $out";
}

1;
