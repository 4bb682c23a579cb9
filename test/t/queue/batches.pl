# What receive_many() and take_many() promise, also beside the other calls. histories.pl draws their races.
use strict;
use warnings;

use OutboxQueue;
use OutboxTest;
use Test::More;

my $node = queue_server(extra => 'outbox.workers = 0');

sub state_of
{
	my ($script) = @_;

	return (error_of("\\set VERBOSITY sqlstate\nSET ROLE app;\n$script") =~ /ERROR: +(\w+)/)[0];
}

# Returns the names of the messages, as receive() does.
sub receive_many
{
	my ($size) = @_;

	return app(
		q{SELECT string_agg(concat(aggregate_id, '/', event_type, '#' || nullif(attempt, 1)), ' ')}
		  . "FROM outbox.receive_many('billing', @{[ $size // 100 ]}, '1 hour')");
}

sub take_many
{
	my @names = @_;

	return "SELECT outbox.take_many('billing', ARRAY[@{[ join(', ', map { id_of($_) } @names) ]}]);";
}

prepare_queue($node);

# ---------------------------------------------------------- order, and once

new_queue();
put(qw(a/1 a/2 b/1 a/3 b/2 a/4 b/3));
is(state_of(take_many('a/1')), 'OBQ01', 'a message that was not received cannot be taken');
is(receive_many(6), 'a/1 b/1 a/2 a/3 a/4 b/2', 'later messages fill a batch, in the order of their aggregates');
is(receive_many() . receive(), '', 'no other handler gets a message of these aggregates');
is(state_of(take('a/2')), 'OBQ01', 'take() does not overtake an earlier message');
is(state_of(take_many(qw(b/1 a/2 a/3))), 'OBQ01', 'nor does take_many()');
is(state_of(take_many(qw(a/1 a/3))), 'OBQ01', 'it leaves no gap');
is(state_of(take_many(qw(b/1 b/2 b/3))), 'OBQ01', 'and does not go beyond the batch');
app(take_many(qw(a/2 b/1 a/1)));
is(receive_many() . receive(), '', 'when a part is taken, the rest keeps its lease');
is(state_of(take_many(qw(a/2 a/3))), 'OBQ01', 'a message is taken once');
app(take('a/3'));
is(receive(), '', 'take() also passes the lease on');
app(take_many(qw(a/4 b/2)));
is(drain(), 'b/3', 'what was not in the batch follows it');

done_testing();
