# OutboxPromises.pm
#
# The oracle of t/bridge/disposable_sidecars.pl: the manual's consumer, and a subscriber that hears whatever is sent.
# It knows an event by the marker in its payload. The test notes these things in the event:
#
#   stream     where its route leads
#   banned     why it must not be sent, for now or for good
#   optional   it may be missing: it was rolled back, discarded or erased
#   overtaken  it was a dead letter while later events went on, so the consumer must drop it
#   gone       the streams that must not have it

package OutboxPromises;

use strict;
use warnings;

use IO::Socket::INET;
use OutboxTest;

# "complain" gets each broken promise and an example.
sub new
{
	my ($class, %opt) = @_;
	my $self = bless { %opt, events => [], streams => { OUTBOX => 1 } }, $class;

	$self->{tap} = IO::Socket::INET->new('127.0.0.1:' . $opt{nats}->port) or die "could not connect: $!";
	$self->{tap}->print(qq(CONNECT {"verbose":false,"headers":true,"user":"test","pass":"test"}\r\n),
		map { "SUB $_.> $_\r\n" } @{ $opt{subjects} });
	return $self;
}

sub events { return @{ $_[0]->{events} } }
sub watch { my ($self, @streams) = @_; return @{ $self->{streams} }{@streams} = (1) x @streams }

# The events of an aggregate must be added in the order of their commits.
sub add
{
	my ($self, %event) = @_;

	$event{n} = $self->events;
	$event{marker} = "marker-$event{n}-";
	push @{ $self->{events} }, \%event;
	return \%event;
}

sub _broken
{
	my ($self, $promise, $event, $more) = @_;

	return if $event->{broken}{$promise}++;
	return $self->{complain}->($promise, "$event->{marker} of @$event{qw(source type id)} " . ($more // ''));
}

# Takes in all that NATS has received up to now, even if a stream has dropped it as a duplicate.
sub hear
{
	my ($self) = @_;
	my $sequence = 0;

	$self->{tap}->print("PING\r\n");
	while ((my $line = readline($self->{tap}) // die 'NATS has hung up') ne "PONG\r\n")
	{
		$self->{tap}->print("PONG\r\n") if $line eq "PING\r\n";
		$sequence = 0 if $line =~ /^HMSG /;
		$sequence = $1 if $line =~ /sequence\W+(\d+)/;
		my ($n) = $line =~ /marker-(\d+)-/ or next;
		my $event = $self->{events}[$n];

		$self->_broken('a former sidecar still publishes', $event) if $sequence < ($event->{sequence} // 0);
		@$event{qw(sent sequence)} = (1, $sequence);
		$self->_broken("an event is sent that is $event->{banned}", $event) if $event->{banned};
	}
	return;
}

# As outbox.inbox_accept_version() with ce-id and ce-sequence. A bare message has only its id.
sub _apply
{
	my ($self, $event, $message, $stream) = @_;

	return if $self->{inbox}{ $message->{msg_id} }++;
	my ($sequence, $source) = map { attribute($message, $_) } qw(sequence source);
	my $last = $self->{aggregates}{"@$event{qw(source type id)}"} //= { n => -1, sequence => -1 };

	$self->_broken('an event is applied twice', $event) if $event->{applied}++;
	return if $event->{overtaken} && ($sequence // -1) <= $last->{sequence};
	$self->_broken('an event is out of order', $event, "after $last->{n}") if $event->{n} < $last->{n};
	$self->_broken('an event is dropped as stale', $event) if defined $sequence && $sequence <= $last->{sequence};
	$self->_broken('an event is in a wrong stream', $event, $stream) if $stream !~ /^$event->{stream}(?:_\d)?$/;
	$self->_broken('an event has a wrong ce-source', $event, $source)
	  if defined $source && $source ne $event->{ce_source};
	%$last = (n => $event->{n}, sequence => $sequence // $last->{sequence});
	return;
}

# Reads the streams from their beginnings.
sub consume
{
	my ($self) = @_;
	my %stored;

	$self->hear;
	foreach my $stream (grep { $self->{nats}->info($_) } sort keys %{ $self->{streams} })
	{
		foreach my $message ($self->{nats}->dump($stream))
		{
			my $event = $self->{events}[ ($message->{payload} =~ /marker-(\d+)-/)[0] // die 'a message has no marker' ];

			$self->_broken('an erased event is in a stream', $event, "$stream, $event->{gone}{$stream}")
			  if $event->{gone}{$stream};
			next if $message->{headers}{'x-replay-batch-id'};
			$stored{ $event->{n} } = 1;
			$self->_apply($event, $message, $stream);
		}
	}
	$self->_broken('a message was deleted', $_)
	  foreach grep { $_->{applied} && !$_->{optional} && !$stored{ $_->{n} } } $self->events;
	return;
}

# Whether the consumer has applied these events. That costs little while some have not even been sent.
sub has_applied
{
	my ($self, @events) = @_;

	$self->hear;
	return 0 if grep { !$_->{sent} } @events;
	$self->consume;
	return !grep { !$_->{applied} } @events;
}

# A dump has text in plain, and bytea in hex.
sub must_lack
{
	my ($self, $place, $dump, @events) = @_;

	$self->_broken("an erased event is in $place", $_)
	  foreach grep { index($dump, $_->{marker}) >= 0 || index($dump, unpack('H*', $_->{marker})) >= 0 } @events;
	return;
}

1;
