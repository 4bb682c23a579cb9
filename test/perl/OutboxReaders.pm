# OutboxReaders.pm
#
# Those who read a stream that is lost and recovered: a subscription, an outside consumer with the inbox, a mirror and a
# sourcing stream. A case has the fields "stream" and "readers". Its readers are named after its first stream, "name".

package OutboxReaders;

use strict;
use warnings;

use Carp;
use Exporter 'import';
use IO::Socket::INET;
use OutboxSql;
use OutboxStreams qw(ask make_stream stored);
use OutboxTest;

our @EXPORT = qw(connect_to prepare_readers subscribe add_consumer consume copies add_copies effects);

my $nats;

sub connect_to
{
	my ($server, @subjects) = @_;
	my $socket = IO::Socket::INET->new(PeerAddr => '127.0.0.1:' . $server->port) or croak "could not connect: $!";

	print {$socket} qq(CONNECT {"verbose":false,"headers":true,"no_responders":true}\r\n),
	  map({ "SUB $subjects[$_] $_\r\n" } 0 .. $#subjects), "PING\r\n";
	1 while (readline($socket) // croak 'the server has hung up') ne "PONG\r\n";
	return $socket;
}

sub prepare_readers
{
	($nats) = @_;
	return sql(<<'SQL');
CREATE TABLE effects (reader text, event_id uuid);
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE sql
AS $$ INSERT INTO public.effects VALUES (split_part(m.subject, '.', 1) || '/subscription', m.event_id) $$;
SQL
}

sub subscribe
{
	my ($case, $from_now) = @_;

	return sql(<<"SQL");
BEGIN;
SELECT outbox.subscribe('$case->{stream}', 'audit', 'public.handle', from_now => '@{[ $from_now ? 't' : 'f' ]}');
SELECT outbox.alter_subscription('$case->{stream}', 'audit', inbox => '$case->{name}/audit');
COMMIT
SQL
}

sub add_consumer
{
	my ($case) = @_;
	my $config = { durable_name => 'outside', ack_policy => 'explicit' };

	return ask($nats, "CONSUMER.DURABLE.CREATE.$case->{stream}.outside",
		{ stream_name => $case->{stream}, config => $config });
}

# The event of a message, by its header lines. As the manual says, a message that waits for its time is ignored.
sub _event_id
{
	my ($headers) = @_;

	return $headers =~ /^Nats-Schedule:/m ? () : $headers =~ /^Nats-(?:Msg-Id|Scheduler): .*([-0-9a-f]{36})/m;
}

# The outside consumer takes what waits for it, and acknowledges after its commit.
sub consume
{
	my ($case) = @_;
	my $socket = connect_to($nats, '_IN');
	my $request = '{"batch": 1000, "no_wait": true}';
	my $reader = "$case->{name}/outside";
	my (@ids, @acks);

	printf {$socket} "PUB \$JS.API.CONSUMER.MSG.NEXT.%s.outside _IN %d\r\n%s\r\n",
	  $case->{stream}, length($request), $request;
	while (my $line = readline($socket))
	{
		my ($reply, $size) = $line =~ /^HMSG \S+ 0 +(\$JS\S+)?.* (\d+)\r$/ or next;

		read($socket, my $bytes, $size);
		last if !$reply;
		push @acks, "PUB $reply 0\r\n\r\n";
		push @ids, _event_id($bytes);
	}
	sql("INSERT INTO effects SELECT '$reader', id FROM unnest('{@{[ join(',', @ids) ]}}'::uuid[]) id
		WHERE outbox.inbox_accept('$reader', id)") if @ids;
	print {$socket} @acks;
	return;
}

# The kinds of the case's readers that are streams.
sub copies { my ($case) = @_; return grep { $case->{readers}{$_} } qw(mirror sources) }

# Creates those streams, in place of any earlier ones.
sub add_copies
{
	my ($case) = @_;
	my $origin = { name => $case->{stream} };

	foreach my $kind (copies($case))
	{
		ask($nats, "STREAM.DELETE.$case->{name}_$kind");
		make_stream($nats, "$case->{name}_$kind", $kind => $kind eq 'mirror' ? $origin : [$origin]);
	}
	return;
}

# How often a reader has handled each event. Whoever reads a copy of the stream has an inbox of its own.
sub effects
{
	my ($case, $kind) = @_;
	my $copy = "$case->{name}_$kind";
	my $query = "SELECT event_id, count(*) FROM effects WHERE reader = '$case->{name}/$kind' GROUP BY 1";

	consume($case) if $kind eq 'outside';
	return { split(/[|\n]/, sql($query)) } if $kind =~ /subscription|outside/;
	return {} if stored($nats, $copy) <= 0;

	my @headers = map { join('', map { "$_->[0]: $_->[1]\n" } @{ $_->{all_headers} }) } $nats->dump($copy);

	return { map { $_ => 1 } map { _event_id($_) } @headers };
}

1;
