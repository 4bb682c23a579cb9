# OutboxContainer.pm
#
# outbox-sidecar as a platform for containers runs it: with a volume, a network to each side, and a login of its own.
#
#   my $one = OutboxContainer->new(name => 'one', source => $source, nats => $nats, url => 'postgresql://HOST/shop');
#   $one->start;
#   $one->network(nats => 'cut');

package OutboxContainer;

use strict;
use warnings;

use File::Path qw(remove_tree);
use OutboxProxy;
use OutboxPsql;
use OutboxSidecar;
use OutboxTest;
use PostgreSQL::Test::Utils;

my $top = PostgreSQL::Test::Utils::tempdir_short();
my $owner = $$;
my @containers;

# "options" are further arguments of the command, and "user" is the result of nameless_user().
sub new
{
	my ($class, %opt) = @_;
	my $self = bless { options => [], data => "$top/$opt{name}", %opt }, $class;

	$self->{to}{$_} = OutboxProxy->start(target => $opt{$_}->port) foreach qw(source nats);
	push @containers, $self;
	$self->password('secret');
	return $self;
}

# Sets the password that NATS asks of this container, which always gives "secret".
sub password
{
	my ($self, $password) = @_;

	$self->{password} = $password;
	my @users = map { "{ user: $_->{name}, password: $_->{password} }" } @containers;
	$self->{nats}->write_config(authorization => 'users: [{ user: test, password: test }, ' . join(', ', @users) . ']');
	return $self->{nats}->reload;
}

# The side is "source" or "nats", and the mode is one of OutboxProxy.
sub network { my ($self, $side, $mode) = @_; return $self->{to}{$side}->mode($mode) }

sub start
{
	my ($self) = @_;
	my ($source, $nats) = map { '127.0.0.1:' . $self->{to}{$_}->port } qw(source nats);

	$self->{command} = OutboxSidecar->start($self->{user} // (), '--source', $self->{url} =~ s/HOST/$source/r,
		'--nats', "nats://$self->{name}:secret\@$nats", '--data', $self->{data}, @{ $self->{options} });
	wait_until(30, sub { $self->try_sql('SELECT 1') }) or die 'a sidecar does not start: ' . $self->{command}->log_text;
	return $self;
}

sub host { return $_[0]->{data} }
sub port { return 5432 }
sub check { return sidecar_check($_[0]->{data}) }
sub session { return OutboxPsql::session($_[0], user => 'postgres', database => 'postgres') }
sub try_sql { my ($self, $sql) = @_; return eval { $self->sql($sql) } // '' }

sub sql
{
	my ($self, $sql) = @_;
	my $session = $self->session;

	$session->start($sql);
	my ($out, $error) = $session->finish;
	die "$self->{name}: $sql: $error" if $error;
	return $out;
}

sub _postmaster { return (slurp_file("$_[0]->{data}/cluster/postmaster.pid") =~ /^(\d+)/)[0] }

# With $crash, no process of the server gets to finish anything. Unlike SIGKILL, SIGQUIT frees the shared memory.
sub stop
{
	my ($self, $crash) = @_;
	my $command = delete $self->{command} or return;

	kill('QUIT', $self->_postmaster) if $crash;
	$self->thaw;
	my $status = $command->finish($crash ? () : 'TERM');
	die "$self->{name} has failed: " . $command->log_text
	  if !$crash && $status != 0 || $command->log_text =~ /terminated by signal|PANIC:|TRAP:/;
	return;
}

sub _halt
{
	my ($pid) = @_;

	kill('STOP', $pid);
	wait_until(30, sub { (eval { slurp_file("/proc/$pid/stat") } // '') !~ /\) [RSD] / }) or die "$pid does not stop";
	return $pid;
}

sub freeze
{
	my ($self) = @_;
	my $postmaster = _halt($self->_postmaster);
	my @children = map { (eval { slurp_file($_) } // '') =~ /^(\d+) .*\) \w $postmaster / } glob('/proc/[0-9]*/stat');

	kill('STOP', @children);
	$self->{frozen} = [ $postmaster, map { _halt($_) } @children ];
	return;
}

sub thaw { return kill('CONT', @{ delete $_[0]->{frozen} // [] }) }

# Gives another container a snapshot of this one's volume. That container would not see this one's processes.
sub copy_to
{
	my ($self, $other) = @_;

	$self->freeze;
	system_or_bail('cp', '-a', $self->{data}, $other->{data});
	$self->thaw;
	unlink("$other->{data}/cluster/postmaster.pid", "$other->{data}/.s.PGSQL.5432.lock");
	return $other;
}

sub remove
{
	my ($self) = @_;

	$self->stop('crash');
	return remove_tree($self->{data});
}

END
{
	local $? = $?;
	foreach my $container ($$ == $owner ? @containers : ())
	{
		eval { $container->remove; 1 } or warn $@;
	}
}

1;
