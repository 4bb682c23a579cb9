# OutboxRivals.pm
#
# The others who may want the durable consumer "d" of a subscription: a client outside, and a second database.

package OutboxRivals;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IO::Socket::INET;
use OutboxStreams qw(ask);
use OutboxTest;

our @EXPORT = qw(create_outside consumer_state request_outside fetch_outside create_rival waits_for_consumer);

sub create_outside
{
	my ($nats, $stream, %config) = @_;
	my $answer = ask($nats, "CONSUMER.DURABLE.CREATE.$stream.d",
		{ stream_name => $stream, config => { durable_name => 'd', ack_policy => 'explicit', %config } });

	croak $answer->{error}{description} if $answer->{error};
	return;
}

# All that changes if somebody replaces, edits or reads the consumer.
sub consumer_state
{
	my ($nats, $stream) = @_;
	my $info = ask($nats, "CONSUMER.INFO.$stream.d");

	return { %$info{qw(created config delivered ack_floor)} };
}

# Sends a request for messages, which waits for as long as the returned socket is open.
sub request_outside
{
	my ($nats, $stream, $request) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or croak "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;

	print {$socket} qq(CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\nSUB $inbox 1\r\n),
	  "PUB \$JS.API.CONSUMER.MSG.NEXT.$stream.d $inbox ", length($request), "\r\n$request\r\n";
	return $socket;
}

# Returns the sequences of up to so many waiting messages, and acknowledges them with ack => 1.
sub fetch_outside
{
	my ($nats, $stream, $count, %opt) = @_;
	my $socket = request_outside($nats, $stream, qq({"batch": $count, "no_wait": true}));
	my @sequences;

	while (@sequences < $count && defined(my $line = readline($socket)))
	{
		my ($reply, $size) = $line =~ /^H?MSG \S+ 1 +(\$JS\S+)?.* (\d+)\r$/ or next;

		read($socket, my $bytes, $size);
		last if !$reply;
		push @sequences, (split(/\./, $reply))[-4];
		print {$socket} "PUB $reply 0\r\n\r\n" if $opt{ack};
	}
	print {$socket} "PING\r\n";
	1 while (readline($socket) // 'PONG') !~ /^PONG/;
	return @sequences;
}

# Creates a database with the extension, and with a handler that fills the table "effects".
sub create_rival
{
	my ($node, $db) = @_;

	$node->safe_psql('postgres', "CREATE DATABASE $db");
	return $node->safe_psql($db, q{
		CREATE EXTENSION outbox;
		CREATE TABLE effects (stream text, sequence bigint);
		CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql
		AS 'INSERT INTO public.effects VALUES (m.stream, m.stream_sequence)'});
}

# Waits until both health() and last_error give this cause for the subscription's wait.
sub waits_for_consumer
{
	my ($node, $db, $stream, $cause) = @_;

	return wait_for_query($node, $db, qq{
		SELECT count(*) = 1 FROM outbox.subscriptions s, outbox.health() h
		WHERE s.stream = '$stream' AND s.last_error ~ '$cause'
		  AND h.reason = 'consumer_in_use' AND h.detail ~ ' $stream/d .*$cause'}, timeout => 30);
}

1;
