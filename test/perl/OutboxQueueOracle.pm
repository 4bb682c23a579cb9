# OutboxQueueOracle.pm
#
# Judges the journal of a queue. It knows only the manual's promises, and needs no server.
#
# Each transaction writes its entry after its call, so the journal has only what has committed, in the order of the
# calls. A message is named "AGGREGATE/NUMBER". An entry is a kind, a detail and the names of messages:
#
#   put, published     a message has come by put_message(), or has gone to the stream
#   received           the detail is the attempt
#   batched            receive_many() has returned these; the detail is their highest attempt
#   handled            a handler has taken the messages; the detail is "many" if they were given to take_many()
#   snoozed            snooze_message() has returned true; the detail is the attempt
#   parked             park_message() has parked the message
#   erased, discarded  the detail is the call's result, and the aggregate or message that it has named, if any
#   rewound            all is forgotten, and what was published comes again

package OutboxQueueOracle;

use strict;
use warnings;

use List::Util qw(any first uniq);

# It counts the situations that it meets in the hash $reached.
sub new
{
	my ($class, $max_attempts, $reached) = @_;
	my $self = bless { max_attempts => $max_attempts, published => [], reached => $reached }, $class;

	$self->_rewound;
	return $self;
}

sub _aggregate { my ($name) = @_; return $name =~ s{/.*}{}r }

# The messages that are neither handled nor removed.
sub remaining { my ($self) = @_; return grep { !$self->{ended}{$_} } @{ $self->{arrived} } }

# Whether a message of the same aggregate has used up its attempts, or was parked by a call.
sub may_be_parked { my ($self, $name) = @_; return $self->{exhausted}{ _aggregate($name) } }

# The aggregate's messages that handlers have got and that are still there. Their order is known from then on.
sub _out { my ($self, $aggregate) = @_; return grep { !$self->{ended}{$_} } @{ $self->{out}{$aggregate} } }

sub _note_runs
{
	my ($self, $situation, @aggregates) = @_;

	$self->{reached}{$situation}++ if any { $self->_out($_) > 1 } @aggregates;
	return;
}

sub _rewound
{
	my ($self) = @_;

	$self->_note_runs('a run is rewound', keys %{ $self->{out} });
	$self->{arrived} = [ @{ $self->{published} } ];
	$self->{source} = { map { $_ => 'stream' } @{ $self->{published} } };
	$self->{$_} = {} foreach qw(ended out later exhausted);
	return;
}

sub _put
{
	my ($self, undef, $name) = @_;

	return "$name is stored twice" if $self->{source}{$name};
	push @{ $self->{arrived} }, $name;
	$self->{source}{$name} = 'call';
	return;
}

sub _published
{
	my ($self, undef, $name) = @_;

	push @{ $self->{$_} }, $name foreach qw(arrived published);
	$self->{source}{$name} = 'stream';
	return;
}

# The stream and put_message() each have their order, but there is none between them.
# The message may follow those of its aggregate that are named after it here.
sub _out_of_turn
{
	my ($self, $verb, $name, @ahead) = @_;
	my $aggregate = _aggregate($name);
	my %is_ahead = map { $_ => 1 } @ahead;
	my ($source, $out) = ($self->{source}{$name}, first { !$is_ahead{$_} } $self->_out($aggregate));

	return "$name is $verb, but has not arrived" if !$source;
	return "$name is $verb after it was $self->{ended}{$name}" if $self->{ended}{$name};
	return "$name is $verb twice" if $is_ahead{$name};
	return "$name is $verb while $out is out" if $out && $out ne $name;
	my $next =
	  first { _aggregate($_) eq $aggregate && $self->{source}{$_} eq $source && !$is_ahead{$_} } $self->remaining;

	return $next eq $name ? () : "$name is $verb before $next";
}

sub _received
{
	my ($self, $attempt, @names) = @_;
	my (@faults, %runs);

	push @faults, "a repeated attempt shares the batch (@names)" if $attempt > 1 && @names > 1;
	foreach my $name (@names)
	{
		my $aggregate = _aggregate($name);
		my $run = $runs{$aggregate} //= [];

		push @faults, $self->_out_of_turn('received', $name, @$run);
		$self->{reached}{'a later message comes again, alone'}++ if $attempt > 1 && $self->{later}{$name};
		$self->{later}{$name} = 1 if @$run;
		push @$run, $name;
		$self->{out}{$aggregate} = [ uniq($self->_out($aggregate), $name) ];
		$self->{exhausted}{$aggregate} = 1 if $attempt >= $self->{max_attempts};
	}
	return @faults;
}

# The names of one call have no order.
sub _handled
{
	my ($self, $call, @names) = @_;
	my %is_named = map { $_ => 1 } @names;
	my @aggregates = uniq(map { _aggregate($_) } @names);
	my @in_order = grep { $is_named{$_} } map { $self->_out($_) } @aggregates;
	my @faults;

	foreach my $name (uniq(@in_order, @names))
	{
		push @faults, $self->_out_of_turn('handled', $name);
		push @faults, "$name is handled, but was not received" if !any { $_ eq $name } @in_order;
		$self->{ended}{$name} = 'handled';
	}
	$self->{reached}{'a run is taken'}++ if @names > @aggregates;
	$self->{reached}{'a part of a run is taken'}++ if $call && any { $self->_out($_) } @aggregates;
	$self->{reached}{'take() gets a later message'}++ if !$call && $self->{later}{ $names[0] };
	return @faults;
}

# The message stays where it is, so it must be one that a handler has got and has not ended.
sub _snoozed
{
	my ($self, undef, $name) = @_;

	return (any { $_ eq $name } $self->_out(_aggregate($name))) ? () : "$name is snoozed, but is not out";
}

sub _parked
{
	my ($self, undef, $name) = @_;

	$self->{exhausted}{ _aggregate($name) } = 1;
	$self->_note_runs('a run is parked or discarded', _aggregate($name));
	return $self->_out_of_turn('parked', $name);
}

# An entry can repeat the names of a removal that has committed while the entry was written.
sub _removed
{
	my ($self, $verb, $detail, @names) = @_;
	my ($count, $target) = split(/:/, $detail);
	my @new = grep { ($self->{ended}{$_} // 'handled') eq 'handled' } @names;
	my @faults = @new == $count ? () : "a call says that it has $verb $count, but these are gone: (@new)";

	$self->_note_runs($verb eq 'erased' ? 'a run is erased' : 'a run is parked or discarded',
		map { _aggregate($_) } @new);
	foreach my $name (@new)
	{
		push @faults, "$name is $verb after it was handled" if $self->{ended}{$name};
		push @faults, "$name is $verb in place of $target"
		  if $target && !grep { $_ eq $target } $name, _aggregate($name);
		push @faults, "$name is discarded, but cannot be parked"
		  if $verb eq 'discarded' && !$self->may_be_parked($name);
		$self->{ended}{$name} = $verb;
	}
	return @faults;
}

my %RULES = (
	put => \&_put,
	published => \&_published,
	received => \&_received,
	batched => \&_received,
	handled => \&_handled,
	snoozed => \&_snoozed,
	parked => \&_parked,
	erased => sub { my ($self, @entry) = @_; return $self->_removed('erased', @entry) },
	discarded => sub { my ($self, @entry) = @_; return $self->_removed('discarded', @entry) },
	rewound => \&_rewound);

# Takes the journal's next entry, and returns the promises that it breaks.
sub judge { my ($self, $kind, @entry) = @_; return $RULES{$kind}->($self, @entry) }

1;
