# OutboxChaos.pm
#
# A chaos run: writers (OutboxChaosWriter) against faults of all kinds
# (OutboxChaosPlan says which and when, OutboxChaosFaults what they are), with
# scenes in between (OutboxChaosScenes, OutboxChaosDisasters), while a watcher notes
# what health() says and an operator follows it (OutboxChaosRemedies).
# In the end all is read (OutboxChaosEvidence) and compared (OutboxChaosCheck,
# OutboxChaosHealth).
#
#   my $chaos = OutboxChaos->start(seed => 7, seconds => 60);
#   $chaos->run;                            # the faults, under load
#   my @complaints = $chaos->recover;       # all faults are taken back
#   ... OutboxChaosEvidence ...
#   $chaos->stop;
#
# This file has the loop that begins and ends faults. It never waits for one:
# an end that isn't possible yet is tried again until it is.

use strict;
use warnings;

package OutboxChaos;

use OutboxChaosDisasters;
use OutboxChaosPlan;
use OutboxChaosWatcher;
use OutboxChaosWriter;
use OutboxTest;
use POSIX qw(WNOHANG);
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(clock_gettime sleep CLOCK_MONOTONIC);

our @ISA = qw(OutboxChaosDisasters);

use constant WRITERS => 6;
# No run makes more events than about this, so that comparing them doesn't take longer than making them.
use constant EVENTS => 27_000;

# Huge pages would count as memory that a relay uses.
delete $ENV{GLIBC_TUNABLES};

# Faults may fail, and an interruption in the middle of one looks like that: so it is remembered.
my $interrupted;
$SIG{$_} = sub { $interrupted = 1; die "interrupted\n" } foreach qw(INT TERM);

sub now { return clock_gettime(CLOCK_MONOTONIC) }

# The options are those of start_writer().
sub start_writers
{
	my ($self, %opt) = @_;
	my $log = $self->{folder};

	foreach my $number (1 .. WRITERS)
	{
		my $journal = "$log/journal.$number";
		my $pause = WRITERS * 3 * $self->{seconds} / EVENTS;

		push @{ $self->{journals} }, $journal;
		$self->{writers}{$number} = start_writer(
			number => $number, seed => $self->{seed}, stop => "$log/stop", preparing => "$log/preparing", shape => $self->{shape},
			psql => $self->psql_command('application_name=writer'), journal => $journal, log => "$log/writer.$number.log",
			pause => $pause > 0.02 ? $pause : 0.02, %opt);
	}
	return;
}

sub describe
{
	my ($self, $text) = @_;

	note(sprintf('%6.1f s  %s', now() - $self->{begin}, $text));
	return;
}

# A fault begins, unless the last one of its lane could not be ended yet.
sub begin_fault
{
	my ($self, $fault) = @_;
	my $method = $fault->{name};
	my $duration = $fault->{until} - $fault->{at};

	return if $self->{ends}{ $fault->{lane} };
	my $end = eval { $self->$method($fault) };
	if ($@)
	{
		chomp(my $why = $@);
		return if $why =~ /^the deployment has no/;
		return $self->describe("$method: not possible: " . substr($why, 0, 100));
	}
	$self->describe($method . ($end ? sprintf(', %.1f s', $duration) : ''));
	$self->{ends}{ $fault->{lane} } = { name => $method, end => $end, at => now() + $duration } if $end;
	return;
}

# Ends what is over, or everything.
sub end_faults
{
	my ($self, $all) = @_;

	die "interrupted\n" if $interrupted;
	foreach my $lane (sort keys %{ $self->{ends} })
	{
		my $fault = $self->{ends}{$lane};

		next if $fault->{at} > now() && !$all;
		if (eval { $fault->{end}->(); 1 })
		{
			delete $self->{ends}{$lane};
			$self->describe("end of $fault->{name}");
		}
		else
		{
			chomp($fault->{why} = $@);
			$fault->{at} = now() + 0.5;
		}
	}
	return !%{ $self->{ends} };
}

# Memory of its own that each relay has at most, in kB.
sub look_at_memory
{
	my ($self) = @_;

	foreach my $pid ($self->relays)
	{
		my ($size) = (eval { slurp_file("/proc/$pid/status") } // '') =~ /^RssAnon:\s+(\d+)/m;

		$self->{memory}{$pid} = $size if defined $size && $size > ($self->{memory}{$pid} // 0);
	}
	return;
}

# The faults of the plan, each at its time, while the writers write. Those that fall into a scene are left out.
sub run
{
	my ($self) = @_;
	my @plan = plan_of($self->{seed}, $self->{seconds});
	my @scenes = scenes_of($self->{seed}, $self->{seconds}, @{ $self->{scenes} });
	my ($looked, $next_scene) = (0, 0);

	$self->{begin} = now();
	$self->{watcher} = start_watcher(psql => $self->psql_command('user=watcher'), file => "$self->{folder}/health", log => "$self->{folder}/watcher.log");
	$self->start_writers;
	while (@plan || @scenes && @{ $self->{scenes} } || now() < $self->{begin} + $self->{seconds})
	{
		my $time = now() - $self->{begin};

		die "interrupted\n" if $interrupted;
		if (@scenes && $scenes[0]{at} <= $time && $next_scene <= $time)
		{
			$self->play(shift @scenes) or last;
			$time = now() - $self->{begin};
			$next_scene = $time + 15;
			@plan = grep { $_->{at} > $time } @plan;
		}
		$self->begin_fault(shift @plan) while @plan && $plan[0]{at} <= $time;
		$self->end_faults;
		if ($time > $looked + 3)
		{
			$self->look_at_memory;
			$looked = $time;
		}
		sleep(0.05);
	}
	$self->play({ name => $self->{seconds} < 60 ? 'rest' : $self->{deployment}{last_scene} }) unless $self->{has_failed};
	return;
}

sub writers_ended
{
	my ($self) = @_;

	die "interrupted\n" if $interrupted;
	foreach my $number (sort keys %{ $self->{writers} })
	{
		next if waitpid($self->{writers}{$number}, WNOHANG) == 0;
		push @{ $self->{complaints} }, "writer $number failed: " . slurp_file("$self->{folder}/writer.$number.log") if $? != 0;
		delete $self->{writers}{$number};
	}
	return !%{ $self->{writers} };
}

# Redrives what failed; true when there is nothing left to do.
sub has_recovered
{
	my ($self) = @_;
	my $state = eval {
		$self->sql(
			q{SELECT (SELECT count(*) FROM outbox.dead_letters),
				(SELECT sum(backlog) FROM outbox.status() WHERE database = current_database()) = 0
				AND NOT EXISTS (SELECT FROM outbox.request) AND NOT EXISTS (SELECT FROM outbox.delivery WHERE state = 'r')
				AND (SELECT max(position) FROM outbox.watermark) >= (SELECT coalesce(max(position), 0) FROM outbox.log)});
	};

	die "interrupted\n" if $interrupted;
	return 0 unless defined $state;
	$self->{state} = $state;
	eval { $self->redrive_all } if $state !~ /^0\|/;
	return $state eq '0|t';
}

# Ends all faults and then the writers. Returns what would not end.
sub end_writing
{
	my ($self) = @_;
	my @complaints;

	wait_until(60, sub { $self->end_faults(1) }) or push @complaints, map { "could not end $_->{name}: $_->{why}" } values %{ $self->{ends} };
	append_to_file("$self->{folder}/stop", '');
	wait_until(180, sub { $self->writers_ended }) or push @complaints, 'writers do not end: ' . join(', ', keys %{ $self->{writers} });
	kill('KILL', $_) foreach values %{ $self->{writers} };
	$self->describe('all writers have ended');
	return @complaints;
}

# All faults end, all dead letters are redriven, and everything gets published,
# or what doesn't is told.
sub recover
{
	my ($self) = @_;
	my @complaints = $self->end_writing;

	wait_until(120, sub { $self->has_recovered }) or push @complaints, 'not everything was published: dead letters | done: ' . ($self->{state} // '');
	$self->describe('all is published');
	push @complaints, $self->last_verify if !$self->{has_failed} && !@complaints;
	$self->look_at_memory;
	return (@{ $self->{complaints} }, @complaints);
}

# The streams lack nothing, as the comparison will show, so outbox.verify() must miss nothing.
sub last_verify
{
	my ($self) = @_;
	my %missing = eval { $self->verify('missing', '') };

	return $@ || map { "outbox.verify() misses $missing{$_} events of $_" } grep { $missing{$_} } sort keys %missing;
}

# Makes room for another run.
sub stop
{
	my ($self) = @_;

	kill('TERM', $self->{watcher});
	waitpid($self->{watcher}, 0);
	$_->stop('fast', fail_ok => 1) foreach grep { $_ } @{$self}{qw(node standby)};
	$_->stop foreach @{ $self->{brokers} };
	return;
}

1;
