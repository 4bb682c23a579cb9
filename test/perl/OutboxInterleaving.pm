# OutboxInterleaving.pm
#
# Runs the transactions of two writers in a drawn order, with the same result however fast the machine is.
#
#   my @turns = draw_turns(a => [ 'BEGIN', $write, 'COMMIT' ], b => [ 'BEGIN', $other_write, 'COMMIT' ]);
#   my @trace = interleave({ a => $session, b => $other_session }, $observer, @turns);
#
# A statement starts only when each earlier one has ended, or the server says that it waits for the other writer.
# A writer that waits takes its turns later. The victim of a deadlock is the writer that closes the cycle.

package OutboxInterleaving;

use strict;
use warnings;

use Exporter 'import';
use List::Util qw(first);
use Time::HiRes qw(sleep);

our @EXPORT = qw(draw_turns interleave);

# Merges the writers' statements into one list of { writer, query }. The writers mostly alternate.
sub draw_turns
{
	my (%statements) = @_;
	my %left = map { $_ => [ @{ $statements{$_} } ] } keys %statements;
	my @writers = sort keys %left;
	my @turns;

	while (@writers = grep { @{ $left{$_} } } @writers)
	{
		@writers = reverse @writers if rand() < 0.85;
		push @turns, { writer => $writers[0], query => shift @{ $left{ $writers[0] } } };
	}
	return @turns;
}

# Returns the output of a query. In a transaction that has failed, it does nothing.
sub _ask
{
	my ($session, $query) = @_;

	$session->start($query);
	my ($out, $error) = $session->finish;
	die "$query fails: $error" if $error && ($session->reports)[-1]{C} ne '25P02';
	return $out;
}

# Names what a blocked writer waits for. It has or wants an advisory lock of class 101 while it waits for an aggregate.
sub _awaited
{
	my ($self, $writer) = @_;

	return _ask($self->{observer}, <<"SQL");
SELECT CASE WHEN bool_or(locktype = 'relation' AND NOT granted) THEN 'a table'
            WHEN bool_or(locktype = 'tuple') OR bool_or(objsubid = 101) IS NOT TRUE THEN 'a row'
            ELSE 'aggregate lock ' || string_agg(objid::text, ', ' ORDER BY objid) FILTER (WHERE objsubid = 101) END
FROM pg_locks WHERE pid = $self->{pids}{$writer}
SQL
}

sub _finish
{
	my ($self, $turn) = @_;
	my $session = $self->{sessions}{ $turn->{writer} };
	my ($out) = $session->finish;

	push @{ $self->{trace} }, { %$turn, out => $out, reports => [ $session->reports ] };
	return;
}

# Lets a statement run until it ends or the other writer blocks it, and returns whether it is blocked.
# That writer must be idle, so that the answer stays true.
sub _settle
{
	my ($self, $turn) = @_;
	my $writer = $turn->{writer};
	my $writers = join(',', values %{ $self->{pids} });

	until ($self->{sessions}{$writer}->has_finished)
	{
		sleep(0.001);
		next if _ask($self->{observer}, "SELECT pg_blocking_pids($self->{pids}{$writer}) && '{$writers}'") eq 'f';
		push @{ $self->{trace} }, { %$turn, waits_for => $self->_awaited($writer) };
		return 1;
	}
	$self->_finish($turn);
	return 0;
}

# Returns what has happened, in order: each turn with its "out" and "reports", and before that with "waits_for" each
# time it was found blocked. The sessions are those of OutboxPsql. The writers need a statement_timeout, which ends a
# hang, and the right to set deadlock_timeout.
sub interleave
{
	my ($sessions, $observer, @turns) = @_;
	my %pids = map { $_ => _ask($sessions->{$_}, 'SELECT pg_backend_pid()') } keys %$sessions;
	my $self = bless { sessions => $sessions, observer => $observer, pids => \%pids, trace => [] }, __PACKAGE__;
	my $blocked;

	while (my $turn = first { !$blocked || $_->{writer} ne $blocked->{writer} } @turns)
	{
		my $session = $sessions->{ $turn->{writer} };

		@turns = grep { $_ != $turn } @turns;
		# Only the second writer to wait looks for a deadlock, so its statement always ends.
		_ask($session, 'SET deadlock_timeout = ' . ($blocked ? q{'1ms'} : q{'1d'}));
		$session->start($turn->{query});
		$self->_finish($turn) if $blocked;
		my $running = $blocked // $turn;

		$blocked = $self->_settle($running) ? $running : undef;
	}
	die "writer $blocked->{writer} waits for a transaction that never ends" if $blocked;
	_ask($_, 'RESET deadlock_timeout') foreach values %$sessions;
	return @{ $self->{trace} };
}

1;
