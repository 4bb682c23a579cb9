# OutboxChaosDisasters.pm
#
# Scenes in which a server that lacks the recent past takes over: a standby that lags,
# a restored dump, or the replica of a stream that was stopped first.
#
# When a copy of the database takes over, the history forks. Each of {forks} has:
#
#   node, archive   the primary that crashed, and its archive directory
#   copied          all that had committed before this time is in the copy
#   crashed         when the primary was gone
#   inherited       the ids of the events in the copy's log

package OutboxChaosDisasters;

use strict;
use warnings;

use parent 'OutboxChaosScenes';

use IPC::Run;
use OutboxChaosWriter;
use OutboxTest;
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);

# A standby's sequence may be 32 ahead of its primary's, so fewer events might not bring a position back into use.
my $FORGOTTEN = 100;

sub now { return clock_gettime(CLOCK_MONOTONIC) }

# ------------------------------------------------------------------ the database

sub promote_after_crash
{
	my ($self) = @_;

	$self->start_standby if !$self->{standby};
	my $new = delete $self->{standby};
	my $ban = $self->ban_prepared_transactions;
	my $copied = now();
	my $lsn = $self->sql('SELECT pg_current_wal_insert_lsn()');

	wait_for_query($new, 'postgres', "SELECT pg_last_wal_replay_lsn() >= '$lsn'") or die "the standby does not follow\n";
	$new->append_conf('postgresql.conf', "primary_conninfo = ''");
	$new->reload;
	wait_for_query($new, 'postgres', 'SELECT NOT EXISTS (SELECT FROM pg_stat_wal_receiver)') or die "the standby goes on following\n";
	$self->crash_ahead_of($new, $copied);
	$self->promote($new);
	close($ban);
	return $self->settle;
}

# Into another cluster, while the original goes on publishing.
sub restore_dump
{
	my ($self, $scene) = @_;
	my $name = "seed$self->{seed}_restored" . @{ $self->{nodes} };
	my ($file, $error) = ("$self->{folder}/$name.dump", '');
	my $new = $self->new_server($name, create_extension => 0);
	my $ban = $self->ban_prepared_transactions;
	my $copied = now();

	# A dump fails if retention removes a range just as it starts.
	wait_until(60, sub { IPC::Run::run([ qw(pg_dump -Fc -Z0 --no-sync -f), $file, '-d', $self->{node}->connstr('postgres') ], '2>', \$error) })
	  or die "pg_dump fails: $error\n";
	IPC::Run::run([ qw(pg_restore --exit-on-error -d), $new->connstr('postgres'), $file ], '2>', \$error) or die "pg_restore fails: $error\n";
	$self->crash_ahead_of($new, $copied);
	if (my $standby = delete $self->{standby})
	{
		$standby->stop('immediate');
		push @{ $self->{nodes} }, $standby;
	}
	$self->take_over($new, $scene->{numbers}[1] < 0.5);
	close($ban);
	return $self->settle;
}

# The writers may reach the copy before the operator does.
sub take_over
{
	my ($self, $copy, $writers_first) = @_;
	my $inherited = keys %{ $self->{forks}[-1]{inherited} };

	$self->{node} = $copy;
	$self->cure('not_armed') if !$writers_first;
	$self->serve_from($copy);
	return if !$writers_first;
	wait_for_query($copy, 'postgres', "SELECT count(*) > $inherited + $FORGOTTEN FROM outbox.log") or die "the copy takes no events\n";
	$self->describe('the copy has new events');
	return $self->cure('not_armed');
}

# A writer could not tell what became of a prepared transaction across a fork. They prepare none until the result is closed.
sub ban_prepared_transactions
{
	my ($self) = @_;
	my $ban;

	wait_until(60, sub { $ban = lock_preparing("$self->{folder}/preparing", 'alone') }) or die "the prepared transactions don't end\n";
	return $ban;
}

# The primary publishes events that the copy lacks, and crashes. The copy gets an archive directory of its own, as docs/retention.md asks.
sub crash_ahead_of
{
	my ($self, $copy, $copied) = @_;
	my $old = $self->{node};
	my $fork = { node => $old, archive => $self->{archive}, copied => $copied };
	my $last = $self->sql('SELECT outbox.last_position()');

	wait_for_query($old, 'postgres', "SELECT count(*) >= $FORGOTTEN FROM outbox.events WHERE position > $last AND publish_state = 'published'")
	  or die "the primary publishes nothing\n";
	$old->stop('immediate');
	$fork->{crashed} = now();
	$fork->{inherited} = { map { $_ => 1 } split(/\n/, $copy->safe_psql('postgres', 'SELECT event_id FROM outbox.log')) };
	push @{ $self->{forks} }, $fork;
	$self->describe('the primary has crashed');
	$self->new_archive;
	return if !$self->{deployment}{retention};
	$copy->append_conf('postgresql.conf', "outbox.archive_directory = '$self->{archive}'");
	$copy->reload;
	wait_for_query($copy, 'postgres', 'SHOW outbox.archive_directory', expected => $self->{archive}) or die "the copy keeps the old archive\n";
	return;
}

sub settle
{
	my ($self) = @_;

	$self->start_standby if $self->{deployment}{standby};
	return $self->calm_down;
}

# -------------------------------------------------------------------- the streams

# By stream: where its subscription stands, and how many messages that has read.
sub progress
{
	my ($self) = @_;
	my @rows = split(/\n/, $self->as_operator('SELECT stream, coalesce(position, 0), coalesce(applied + duplicates, 0) FROM outbox.subscriptions;'));

	$self->describe("stream|position|read: @rows");
	return { map { my ($stream, $position, $read) = split(/\|/); ($stream => { position => $position, read => $read }) } @rows };
}

# One of three replicas stops, and misses some messages. Then the majority stops, and the first comes back alone.
sub stop_majority
{
	my ($self, $scene) = @_;

	die "the streams have no replicas\n" if $self->{deployment}{replicas} < 3;
	my $first = OutboxChaosFaults::choose($scene, @{ $self->{brokers} });
	my $before = $self->progress;

	$self->{ends}{scene} = { name => 'stop_majority', end => $self->harm_brokers('stop', $first), at => 0 };
	my $effects = $self->sql('SELECT coalesce(max(n), 0) FROM effects');

	wait_for_query($self->{node}, 'postgres', "SELECT max(n) > $effects + 200 FROM effects") or die "nothing is handled with two of three brokers\n";
	$_->stop foreach grep { $_ != $first } @{ $self->{brokers} };
	$first->restart;
	$self->endure('stop_majority');
	$self->calm_down;
	push @{ $self->{majorities} }, { before => $before, after => $self->progress };
	return;
}

1;
