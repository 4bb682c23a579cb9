# OutboxSubscribe.pm
#
# What the tests of a subscription's completeness share: the stream "S", the durable
# consumer "d", and a handler that the table "gate" holds back.

package OutboxSubscribe;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IO::Socket::INET;
use OutboxSql;
use OutboxTest;
use Test::More;

our @EXPORT = qw(prepare_handler prepare_publishing use_server begin_case end_case subscribe publish
  publish_messages pause handled shows sql);

my ($node, $nats);

# The handler fails for sequences above open_up_to and for the one that is refused, without using up attempts.
# Those messages stay in memory.
sub prepare_handler
{
	($node) = @_;
	use_node($node);
	sql(q{
		ALTER SYSTEM SET outbox.retry_max_delay = '300ms';
		CREATE TABLE effects (n serial, sequence bigint, subject text);
		CREATE TABLE gate (open_up_to bigint, refused bigint);
		INSERT INTO gate VALUES (NULL, NULL);
		CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN
			IF (SELECT m.stream_sequence > open_up_to OR m.stream_sequence = refused FROM public.gate) THEN
				RAISE disk_full;
			END IF;
			INSERT INTO public.effects (sequence, subject) VALUES (m.stream_sequence, m.subject);
		END $$});
	return;
}

# For tests that bring their own handler.
sub prepare_publishing
{
	($node, $nats) = @_;
	use_node($node);
	return;
}

sub use_server
{
	($nats) = @_;
	sql("ALTER SYSTEM SET outbox.nats_url = '" . $nats->url . "'");
	$node->restart;
	return;
}

sub pause { sql(q{SELECT outbox.pause_subscription('S', 'd')}); return shows('pid IS NULL', 'paused') }

sub shows
{
	my ($condition, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok(wait_for_query($node, 'postgres', "SELECT $condition FROM outbox.subscriptions", timeout => 20), $name)
	  || diag(sql('SELECT s FROM outbox.subscriptions s'));
}

sub subscribe
{
	my ($subject) = @_;

	sql("SELECT outbox.subscribe('S', 'd', 'public.handle', batch_size => 10, max_attempts => 100, subject => nullif('" . ($subject // '') . "', ''))");
	return;
}

# Creates the stream with these members of its configuration, and subscribes.
sub begin_case
{
	my ($members, $subject) = @_;

	$nats->api('STREAM.CREATE.S', qq({"name": "S", "subjects": ["s.>"], $members}));
	subscribe($subject);
	shows(q{state = 'active' AND position IS NOT NULL}, "subscribed to a stream with $members");
	return;
}

sub end_case
{
	my $pid = sql(q{SELECT coalesce(max(pid), 0) FROM outbox.subscriptions WHERE stream = 'S' AND durable = 'd'});

	sql(q{SELECT outbox.unsubscribe('S', 'd', forget => true); TRUNCATE effects; UPDATE gate SET open_up_to = NULL, refused = NULL});
	# A worker that is slow to leave could take the consumer of the next case.
	wait_until(30, sub { sql("SELECT count(*) FROM pg_stat_activity WHERE pid = $pid") == 0 })
	  or croak 'the worker stays';
	$nats->tool('delete', 'S');
	return;
}

# Publishes a message to each subject, and returns when the stream has answered the last one.
sub publish
{
	my @subjects = @_;
	my $last = pop(@subjects);
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or croak "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;
	my $answer = '';

	print {$socket} "CONNECT {\"verbose\":false}\r\nSUB $inbox 1\r\n", map({ "PUB $_ 1\r\n1\r\n" } @subjects), "PUB $last $inbox 1\r\n1\r\n";
	while ($answer !~ /"seq"/)
	{
		sysread($socket, $answer, 65536, length($answer)) or croak "no answer: $answer";
	}
	return;
}

# Publishes each [subject, header lines, body] byte for byte, and waits for its acknowledgement.
sub publish_messages
{
	my @messages = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $nats->port) or croak "could not connect: $!";
	my $inbox = OutboxNats->new_inbox;

	print {$socket} "CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB $inbox 1\r\n";
	foreach my $message (@messages)
	{
		my ($subject, $lines, $body) = @$message;
		my $headers = $lines eq '' ? '' : "NATS/1.0\r\n$lines\r\n";
		my $answer = '';

		printf {$socket} "HPUB %s $inbox %d %d\r\n%s\r\n", $subject, length($headers), length($headers . $body), $headers . $body;
		while ($answer !~ /"seq"/)
		{
			sysread($socket, $answer, 65536, length($answer)) or croak "no answer: $answer";
		}
	}
	return;
}

sub handled
{
	my ($count) = @_;

	return wait_for_query($node, 'postgres', 'SELECT count(*), count(DISTINCT sequence) FROM effects', expected => "$count|$count", timeout => 20)
	  || diag(sql('SELECT s FROM outbox.subscriptions s')) && 0;
}

1;
