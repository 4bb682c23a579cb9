# OutboxListener.pm
#
# A client that sees its process id and its notifications as a driver does, and that reads only when it is told to.
# The server must let it in without a password.

package OutboxListener;

use strict;
use warnings;

use Carp;
use IO::Select;
use Socket qw(AF_INET AF_UNIX MSG_NOSIGNAL SOCK_STREAM SOL_SOCKET SO_RCVBUF inet_aton pack_sockaddr_in
  pack_sockaddr_un);

# Takes "user", and either "port" on the loopback address or the "socket" file. Its small buffer is soon full.
sub new
{
	my ($class, %opt) = @_;
	my $address = $opt{socket} ? pack_sockaddr_un($opt{socket}) : pack_sockaddr_in($opt{port}, inet_aton('127.0.0.1'));

	socket(my $socket, $opt{socket} ? AF_UNIX : AF_INET, SOCK_STREAM, 0) or croak "socket: $!";
	setsockopt($socket, SOL_SOCKET, SO_RCVBUF, 2048) or croak "setsockopt: $!";
	connect($socket, $address) or croak "connect: $!";
	my $self = bless { socket => $socket, input => '', notifications => [] }, $class;

	$self->_send('', pack('N (Z*)*', 3 << 16, user => $opt{user}, database => 'postgres', ''));
	my $error = $self->_read_answer;

	croak "could not log in: $error" if $error ne '';
	return $self;
}

sub _send
{
	my ($self, $kind, $body) = @_;

	send($self->{socket}, $kind . pack('N', 4 + length($body)) . $body, MSG_NOSIGNAL) or croak "send: $!";
	return;
}

sub _next_message
{
	my ($self) = @_;

	while (length($self->{input}) < 5 || length($self->{input}) <= unpack('x N', $self->{input}))
	{
		IO::Select->new($self->{socket})->can_read(180) or croak 'the server does not answer';
		sysread($self->{socket}, $self->{input}, 65536, length($self->{input})) or croak 'the server has hung up';
	}
	return unpack('a x4 a*', substr($self->{input}, 0, 1 + unpack('x N', $self->{input}), ''));
}

sub _read_answer
{
	my ($self) = @_;
	my $answer = '';

	while (my ($kind, $body) = $self->_next_message)
	{
		last if $kind eq 'Z';
		$self->{pid} = unpack('N', $body) if $kind eq 'K';
		$answer = unpack('x2 l>', $body) < 0 ? 'null' : unpack('x2 N/a', $body) if $kind eq 'D';
		$answer = { $body =~ /([^\0])([^\0]*)\0/g }->{C} if $kind eq 'E';
		next if $kind ne 'A';
		my ($sender, $channel) = unpack('N Z*', $body);

		push @{ $self->{notifications} }, $channel;
	}
	return $answer;
}

# It is unsigned, as pgx reads it.
sub pid { my ($self) = @_; return $self->{pid} }

# Returns the first column of the last row, "null", or the SQLSTATE of an error.
sub query
{
	my ($self, $query) = @_;

	$self->_send('Q', "$query\0");
	return $self->_read_answer;
}

sub listen_to { my ($self, $queue) = @_; return $self->query("SELECT outbox.listen('$queue', $self->{pid})") }

# Returns the channels of the notifications that were committed since the last call, with spaces between them.
sub heard
{
	my ($self) = @_;

	$self->query('SELECT 1');
	return join(' ', splice(@{ $self->{notifications} }));
}

1;
