# OutboxStreams.pm
#
# What the tests of streams share: JetStream's API with its answers, and a relay
# that is moved from stream to stream.

package OutboxStreams;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IO::Select;
use IO::Socket::INET;
use JSON::PP;
use OutboxLife;
use OutboxTest;

our @EXPORT = qw(ask make_stream stream_config stored use_stream give_up_stream wait_stream findings $QUICK_RETRIES);

our $QUICK_RETRIES = "outbox.retry_base_delay = 50ms\noutbox.retry_max_delay = 300ms\njit = off\n";

# Returns the answer to "STREAM.INFO.X" and the like. Without an answer, it has an error.
sub ask
{
	my ($nats, $what, $request) = @_;
	my $json = defined $request ? encode_json($request) : '';
	my $login = encode_json({ verbose => \0, defined $nats->{user} ? (user => $nats->{user}, pass => $nats->{password}) : () });
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port, Timeout => 10) or croak "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;
	my $answer = '';

	printf $socket "CONNECT %s\r\nSUB $inbox 1\r\nPUB \$JS.API.%s $inbox %d\r\n%s\r\n", $login, $what, length($json), $json;
	while (IO::Select->new($socket)->can_read(slack(5)) && sysread($socket, $answer, 65536, length($answer)))
	{
		return decode_json($1) if $answer =~ /^MSG $inbox 1 \d+\r\n(.*)\r\n/m;
	}
	return { error => { description => 'no answer' } };
}

# With verb => 'UPDATE' it changes the stream.
sub make_stream
{
	my ($nats, $name, %config) = @_;
	my $verb = delete $config{verb} // 'CREATE';

	# The relay turns this on where the server has it, and no update may turn it off.
	$config{allow_msg_ttl} = \1 if $verb eq 'UPDATE' && stream_config($nats, $name)->{allow_msg_ttl};
	my $answer = ask($nats, "STREAM.$verb.$name", { name => $name, %config });

	croak "$verb $name: $answer->{error}{description}" if $answer->{error};
	return;
}

sub stream_config
{
	my ($nats, $name) = @_;

	return ask($nats, "STREAM.INFO.$name")->{config};
}

sub stored
{
	my ($nats, $name) = @_;

	return ask($nats, "STREAM.INFO.$name")->{state}{messages} // -1;
}

# The events' subjects begin with the stream's name in lower case.
sub use_stream
{
	my ($node, $name, @settings) = @_;

	alter_system($node, "outbox.stream = '$name'", "outbox.subject_template = '\L$name\E.{aggregate_type}.{aggregate_id}'", @settings);
	return;
}

# A former stream that had events is lost if the relay has moved to a server or an account without it.
sub give_up_stream
{
	my ($node, $name) = @_;

	wait_for_query($node, 'postgres', "SELECT outbox.forget_loss('$name')") or croak "stream $name is not missed";
	return;
}

sub wait_stream
{
	my ($node, $name, $state) = @_;

	return wait_for_query($node, 'postgres', "SELECT stream = '$name' AND state = '$state' FROM outbox.status() WHERE database = current_database()");
}

# Waits until lint() has exactly these findings for a stream, as "severity: problem".
sub findings
{
	my ($node, $name, @expected) = @_;

	return wait_for_query($node, 'postgres', "SELECT severity || ': ' || problem FROM outbox.lint() WHERE object = 'stream $name'", expected => join("\n", @expected));
}

1;
