# OutboxChaosScenes.pm
#
# Among many faults, outbox.health() always has something to say. So now and then all
# faults end, and health() must come to ok. Then one thing happens alone, while the
# writers go on: a long outage, a loss and its repair, or a failover.
#
# A scene notes what it did, and when, in {calms}, {outages} and {repairs}.
# OutboxChaosHealth judges that afterwards.

package OutboxChaosScenes;

use strict;
use warnings;

use parent 'OutboxChaosRemedies';

use File::Copy qw(copy);
use File::Path qw(remove_tree);
use List::Util qw(any);
use OutboxChaosEvidence;
use OutboxChaosHealth;
use OutboxChaosWatcher;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Time::HiRes qw(clock_gettime sleep CLOCK_MONOTONIC);

my $OUTAGE_SECONDS = 20;
my @unreachable = qw(not_connected circuit_open stream_trouble);

# The fault of each outage, and the reasons that name its cause.
my %outages = (
	kill_all_brokers => ['not_connected'],
	freeze_all_brokers => \@unreachable,
	kill_two_brokers => \@unreachable,
	network_swallow => \@unreachable,
	network_stall => \@unreachable,
	# Without routes, a full stream shows as the last error of the retried events.
	stream_full => [qw(stream_trouble circuit_open events_retried)],
	freeze_all_relays => ['relay_frozen'],
	no_relays => ['relays_off'],
	pause_all => ['paused'],
	pause_subscription => ['subscription_paused'],
	break_handler => [qw(subscription_failing messages_parked)],
	block_handler => [qw(subscription_stopped subscription_failing)],
);

sub now { return clock_gettime(CLOCK_MONOTONIC) }
sub samples { my ($self) = @_; return [ read_samples("$self->{folder}/health") ] }

# Returns false if the run can't go on.
sub play
{
	my ($self, $scene) = @_;
	my $method = $scene->{name};

	return 1 if eval {
		$self->calm_down;
		$self->describe("scene: $method");
		$self->$method($scene);
		1;
	};
	die "interrupted\n" if $@ =~ /^interrupted/;
	push @{ $self->{complaints} }, "scene $method: $@";
	$self->{has_failed} = 1;
	return 0;
}

sub rest { return }

# All faults end, and an operator does what is left to operators, until health() is ok.
sub calm_down
{
	my ($self) = @_;

	wait_until(60, sub { $self->end_faults(1) }) or die "the faults don't end\n";
	my $calm = { from => now(), clock_was_set => $self->{clock_was_set} };
	my $has_calmed;

	# After an election, nats-server 2.10 may not store a message until its id has left the duplicate window of two minutes.
	wait_until($self->{deployment}{replicas} > 1 ? 210 : 90, sub {
		my $samples = $self->samples;

		return 1 if ($has_calmed = has_calmed($samples, $calm)) || now() > $calm->{from} + 45 && is_there_to_stay($samples);
		$self->apply_remedies($samples->[-1]);
		sleep(0.4);
		return 0;
	});
	push @{ $self->{calms} }, { %$calm, until => now() };
	die "health() does not come to ok\n" if !$has_calmed;
	$self->describe('health() is ok');
	return;
}

# Whether the last 60 answers all had a reason that no waiting ends.
sub is_there_to_stay
{
	my ($samples) = @_;

	return @$samples >= 60 && !any { "@{ $_->{reasons} // [] }" !~ /messages_missed|messages_in_doubt|stream_lost_events|events_deduplicated/ } @{$samples}[ -60 .. -1 ];
}

# ------------------------------------------------------------------- outages

sub outage
{
	my ($self, $scene) = @_;
	my $impossible = @{ $self->{brokers} } > 1 ? 'stream_full' : 'kill_two_brokers';
	my $name = OutboxChaosFaults::choose($scene, grep { $_ ne $impossible } sort keys %outages);

	$self->{ends}{scene} = { name => $name, end => $self->$name({ numbers => [ 0, 0, 0 ] }), at => 0 };
	return $self->endure($name);
}

# Lets the fault of the scene last, and ends it. A pause is ended by its remedy.
sub endure
{
	my ($self, $name) = @_;
	my $reasons = $outages{$name} // \@unreachable;
	my $from = now();

	$self->describe($name);
	sleep(0.2) while now() < $from + $OUTAGE_SECONDS;
	push @{ $self->{outages} }, { name => $name, from => $from, until => now(), reasons => $reasons };
	$self->cure($reasons->[0]) if $name =~ /^pause_/;
	wait_until(60, sub { $self->end_faults(1) }) or die "$name does not end\n";
	return;
}

sub kill_two_brokers { my ($self) = @_; return $self->harm_brokers('kill9', @{ $self->{brokers} }[ 0, 1 ]) }
sub block_handler { my ($self) = @_; return $self->hold('BEGIN; LOCK effects IN SHARE MODE;') }
sub no_relays { my ($self) = @_; return $self->set_for_a_while('outbox.workers', 0) }

sub freeze_all_relays
{
	my ($self) = @_;

	$self->freeze($_) foreach $self->relays;
	return sub { $self->thaw_all };
}

sub break_handler
{
	my ($self) = @_;

	$self->sql('INSERT INTO handler_fails DEFAULT VALUES');
	return sub { $self->sql('DELETE FROM handler_fails') };
}

# -------------------------------------------------------------------- losses

sub wipe_stores
{
	my ($self) = @_;
	my @brokers = @{ $self->{brokers} };

	return $self->lose($self->{streams}, sub {
		$_->kill9 foreach @brokers;
		remove_tree(map { $_->store_dir } @brokers);
		$_->restart foreach @brokers;
		OutboxNats->await_cluster(@brokers) if @brokers > 1;
	});
}

sub delete_stream
{
	my ($self) = @_;

	return $self->lose(['OUTBOX'], sub {
		wait_until(60, sub { ($self->broker->try_tool('delete', 'OUTBOX'))[0] == 0 || eval { !defined $self->broker->info('OUTBOX') } })
		  or die "the stream can't be deleted\n";
	});
}

# The streams lose everything, and are created again. They are read first, behind a cut network, so that the run knows all that they had.
sub lose
{
	my ($self, $streams, $harm) = @_;

	$self->{ends}{scene} = { name => 'network_cut', end => $self->network_cut({ numbers => [ 0, 0 ] }), at => 0 };
	my @lost = map { read_stream($self, $_) } @$streams;
	my $repair = { lost => { map { $_->{id} => 1 } @lost }, wiped => now() };

	$_->{wiped} = $repair->{wiped} foreach @lost;
	push @{ $self->{lost} }, @lost;
	$self->{wiped}{$_} = $self->{unnoticed}{$_} = 1 foreach @$streams;
	$harm->();
	$self->create_stream($_) foreach @$streams;
	$self->end_faults(1);
	$repair->{from} = now();
	$self->describe(@lost . ' messages are lost');
	# The oracle judges whether the alarm had to come.
	within(slack(30), sub { sleep(0.4); any { $_->{time} > $repair->{from} && any { $_ eq 'stream_lost_events' } @{ $_->{reasons} // [] } } @{ $self->samples } });
	$repair->{until} = now();
	push @{ $self->{repairs} }, $repair;
	$self->repair($repair);
	$self->calm_down;
	return;
}

# Returns the stream's name, and this column of the result, for each stream.
sub verify
{
	my ($self, $column, $arguments) = @_;
	my @counts = split(/[|\n]/, $self->as_operator("SELECT stream, $column FROM outbox.verify($arguments);"), -1);

	$self->describe("verify($arguments), $column: @counts");
	return @counts;
}

# Notes which published events the log has both before and after the repair, and what the streams have then.
# The streams with an alarm get its remedy. A second repair is for the others, and must find nothing left of the first.
sub repair
{
	my ($self, $repair) = @_;
	my $published = sub { split(/\n/, $self->{node}->safe_psql('postgres', q{SELECT event_id FROM outbox.events WHERE publish_state = 'published'})) };
	my %before = map { $_ => 1 } $published->();
	my @alarmed = $self->repair_alarmed_streams;
	my %repaired = $self->verify('repaired', 'repair => true');

	$repair->{left} = { map { $_ => $repaired{$_} } @alarmed };
	$repair->{published} = [ grep { $before{$_} } $published->() ];
	$repair->{messages} = [ map { read_stream($self, $_) } @{ $self->{streams} } ];
	return;
}

# ------------------------------------------------------------------ failover

sub promote
{
	my ($self, $standby) = @_;

	copy($self->{node}->data_dir . '/postgresql.auto.conf', $standby->data_dir) or die "could not copy the settings: $!\n";
	$standby->reload;
	$standby->promote;
	$self->serve_from($standby);
	return;
}

# With pending events, and without losing a commit: a primary that shuts down sends all its WAL first.
sub promote_standby
{
	my ($self) = @_;
	my ($old, $new) = @{$self}{qw(node standby)};
	my $lsn = $self->sql('SELECT pg_current_wal_flush_lsn()');

	wait_for_query($new, 'postgres', "SELECT pg_last_wal_replay_lsn() >= '$lsn' AND EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')")
	  or die "the standby does not follow\n";
	$self->query_standby;
	$self->{ends}{scene} = { name => 'network_cut', end => $self->network_cut({ numbers => [ 0, 0 ] }), at => 0 };
	wait_for_query($old, 'postgres', 'SELECT sum(backlog) > 20 FROM outbox.status()') or die "no events are pending\n";
	$old->stop('fast');
	($lsn) = (run_command([ 'pg_controldata', $old->data_dir ]))[0] =~ /^Latest checkpoint location: +(\S+)/m;
	wait_for_query($new, 'postgres', "SELECT pg_last_wal_replay_lsn() > '$lsn'") or die "the standby lacks the end of the WAL\n";
	$self->promote($new);
	$self->end_faults(1);
	$self->start_standby;
	$self->calm_down;
	return;
}

1;
