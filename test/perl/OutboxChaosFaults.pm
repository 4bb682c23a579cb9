# OutboxChaosFaults.pm
#
# A method for each fault that OutboxChaosPlan can draw: called with the fault it
# begins it, and returns what ends it, or nothing if it is over at once. A fault
# may find its victim gone: then it dies, and didn't happen. What ends a fault
# may die, and is then tried again.

use strict;
use warnings;

package OutboxChaosFaults;

use OutboxChaosServers;
use OutboxTest;
use POSIX qw(WNOHANG);
use Time::HiRes qw(clock_gettime sleep CLOCK_MONOTONIC);

our @ISA = qw(OutboxChaosServers);

use constant DATABASE => OutboxChaosServers::DATABASE;
use constant STREAM => OutboxChaosServers::STREAM;
use constant UNLIMITED => OutboxChaosServers::UNLIMITED;

# One of those that are there.
sub choose
{
	my ($fault, @list) = @_;

	die "nobody is there\n" unless @list;
	return $list[ int($fault->{numbers}[0] * @list) ];
}

sub freeze_relay { return $_[0]->freeze(choose($_[1], $_[0]->relays)) }
sub kill_relay { $_[0]->kill9(choose($_[1], $_[0]->relays)); return }
sub terminate_relay { kill('TERM', choose($_[1], $_[0]->relays)); return }
sub cancel_relay { kill('INT', choose($_[1], $_[0]->relays)); return }
sub freeze_launcher { return $_[0]->freeze(choose($_[1], $_[0]->launchers)) }
sub terminate_launcher { kill('TERM', $_[0]{terminated_launcher} = choose($_[1], $_[0]->launchers)); return }
sub freeze_client { return $_[0]->freeze(choose($_[1], $_[0]->clients)) }
sub kill_client { $_[0]->kill9(choose($_[1], $_[0]->clients)); return }
sub terminate_client { kill('TERM', choose($_[1], $_[0]->clients)); return }
sub cancel_client { kill('INT', choose($_[1], $_[0]->clients)); return }
sub freeze_consumer { return $_[0]->freeze(choose($_[1], $_[0]->consumers)) }
sub terminate_consumer { kill('TERM', choose($_[1], $_[0]->consumers)); return }
sub checkpoint { $_[0]->sql('CHECKPOINT'); return }

# A session that stays idle in its transaction, and so ends with its client.
sub hold
{
	my ($self, $statements) = @_;
	my $pid = open(my $session, '|-', 'psql', '-XAtq', '-o', '/dev/null', '-d', $self->{node}->connstr(DATABASE)) or die "no psql: $!\n";
	local $SIG{PIPE} = 'IGNORE';

	syswrite($session, "$statements\n");
	return sub { kill('KILL', $pid); close($session) };
}

# A snapshot that vacuum has to respect.
sub hold_snapshot { return $_[0]->hold('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM outbox.log;') }

sub stop_immediately
{
	my ($self) = @_;

	$self->{node}->stop('immediate', fail_ok => 1);
	return sub { $self->start_postgres };
}

sub stop_fast
{
	my ($self) = @_;

	# it waits for those that can't obey
	$self->thaw_all;
	$self->{node}->stop('fast', fail_ok => 1);
	return sub { $self->start_postgres };
}

sub kill_postmaster
{
	my ($self) = @_;

	$self->{node}->kill9;
	return sub { $self->start_postgres };
}

sub one_broker
{
	my ($self, $fault) = @_;
	my $stream = $self->{streams}[ $fault->{numbers}[2] * @{ $self->{streams} } ];
	my $leader = $fault->{numbers}[1] < 0.5 ? eval { $self->leader($stream) } : undef;

	return $leader // choose($fault, @{ $self->{brokers} });
}

sub restart_brokers
{
	my ($self) = @_;

	foreach my $broker (@{ $self->{brokers} })
	{
		$broker->restart unless defined $broker->pid;
		$broker->thaw;
	}
	return;
}

# Ends or freezes brokers, until all are as they should be again.
sub harm_brokers
{
	my ($self, $way, @brokers) = @_;

	$_->$way foreach @brokers;
	return sub { $self->restart_brokers };
}

sub kill_broker { return $_[0]->harm_brokers('kill9', $_[0]->one_broker($_[1])) }
sub stop_broker { return $_[0]->harm_brokers('stop', $_[0]->one_broker($_[1])) }
sub freeze_broker { return $_[0]->harm_brokers('freeze', $_[0]->one_broker($_[1])) }
sub kill_all_brokers { return $_[0]->harm_brokers('kill9', @{ $_[0]->{brokers} }) }
sub freeze_all_brokers { return $_[0]->harm_brokers('freeze', @{ $_[0]->{brokers} }) }

# All ways to the brokers, or one of them.
sub harm_network
{
	my ($self, $mode, $fault) = @_;
	my @proxies = $fault->{numbers}[1] < 0.6 ? @{ $self->{proxies} } : choose($fault, @{ $self->{proxies} });

	$self->set_mode($_, $mode) foreach @proxies;
	return sub { $self->set_mode($_, 'forward') foreach @proxies };
}

sub set_mode
{
	my ($self, $proxy, $mode) = @_;

	$proxy->mode($mode);
	$self->{modes}{ $proxy->port } = $mode;
	return;
}

sub network_swallow { return $_[0]->harm_network('swallow', $_[1]) }
sub network_stall { return $_[0]->harm_network('stall', $_[1]) }
sub network_cut { return $_[0]->harm_network('cut', $_[1]) }
sub network_delay { return $_[0]->harm_network('delay', $_[1]) }

# The stream takes so many more, or none. Meanwhile nothing comes in: a limit
# below what there is would make the stream drop its oldest messages. Not in a
# cluster (nats-server 2.9): a replica that learns of a changed limit late drops
# messages that the others have acknowledged.
sub stream_full
{
	my ($self, $fault) = @_;
	die "only with one broker\n" if @{ $self->{brokers} } > 1;
	my $broker = $self->broker;
	my ($before, $messages) = (-1);

	$_->mode('stall') foreach @{ $self->{proxies} };
	eval {
		while (($messages = $broker->info(STREAM)->{messages}) != $before)
		{
			$before = $messages;
			sleep(0.05);
		}
		$self->limit_stream('--max-msgs', $messages + int(100 * $fault->{numbers}[0]));
	};
	my $problem = $@;
	$_->mode($self->{modes}{ $_->port } // 'forward') foreach @{ $self->{proxies} };
	die $problem if $problem;
	return sub { $self->limit_stream('--max-msgs', UNLIMITED) };
}

# Large events become dead letters: refused by the stream, or, in a cluster (see
# above), by servers that close the connection of who sends them.
sub stream_small_messages
{
	my ($self) = @_;

	return $self->limit_brokers if @{ $self->{brokers} } > 1;
	$self->limit_stream('--max-msg-size', 2000);
	return sub { $self->limit_stream('--max-msg-size', UNLIMITED) };
}

sub limit_brokers
{
	my ($self) = @_;

	foreach my $broker (@{ $self->{brokers} })
	{
		$broker->write_config(max_payload => 2000);
		$broker->reload if defined $broker->pid;
	}
	return sub {
		# clients learn a server's limit when they connect
		foreach my $broker (@{ $self->{brokers} })
		{
			$broker->write_config(max_payload => undef);
			$broker->restart if defined $broker->pid;
		}
	};
}

sub set_workers { return $_[0]->set_for_a_while('outbox.workers', int(5 * $_[1]{numbers}[0])) }
sub set_max_in_flight { return $_[0]->set_for_a_while('outbox.max_in_flight', 1 + int(100 * $_[1]{numbers}[0])) }
sub set_ack_timeout { return $_[0]->set_for_a_while('outbox.ack_timeout', 100 + int(3000 * $_[1]{numbers}[0])) }
sub set_lease { return $_[0]->set_for_a_while('outbox.lease_ttl', 1000 + int(4000 * $_[1]{numbers}[0])) }

# The brokers change it at once, the server learns it when the fault ends.
sub rotate_password
{
	my ($self) = @_;

	$self->{password}++;
	foreach my $broker (@{ $self->{brokers} })
	{
		$broker->write_config(password => "secret$self->{password}");
		$broker->reload if defined $broker->pid;
	}
	return sub { $self->alter_system("SET outbox.nats_url = '" . $self->url . "'") };
}

sub pause_something
{
	my ($self, $arguments) = @_;

	# a call that fails may have committed
	eval { $self->sql("SELECT outbox.pause($arguments)") };
	return sub { $self->sql("SELECT outbox.resume($arguments)") };
}

sub pause_all { return $_[0]->pause_something('') }
sub pause_type { return $_[0]->pause_something(q{aggregate_type => 'odd'}) }
sub pause_subject { return $_[0]->pause_something(q{subject => 'outbox.even.4.*'}) }
sub redrive_all { $_[0]->sql('SELECT outbox.redrive()'); return }

# Calls a function for one event of those that a query yields.
sub call_for_one
{
	my ($self, $fault, $call, $query) = @_;
	my $chosen = "SELECT * FROM ($query LIMIT 50) q OFFSET (SELECT floor(count(*) * $fault->{numbers}[0]) FROM ($query LIMIT 50) q) LIMIT 1";

	die "there is none\n" if $self->sql("SELECT outbox.$call event_id => c.event_id) FROM ($chosen) c") eq '';
	return;
}

my $dead = 'SELECT event_id FROM outbox.dead_letters ORDER BY position';
my $pending = q{SELECT event_id FROM outbox.events WHERE publish_state = 'pending'
	AND position > (SELECT max(position) FROM outbox.watermark) ORDER BY position};

sub redrive_one { $_[0]->call_for_one($_[1], 'redrive(', $dead); return }
sub discard_dead { $_[0]->call_for_one($_[1], q{discard('chaos',}, $dead); return }
sub discard_pending { $_[0]->call_for_one($_[1], q{discard('chaos',}, $pending); return }

# For a fault that only some deployments have.
sub needs
{
	my ($self, $what) = @_;

	die "the deployment has no $what\n" unless $self->{deployment}{$what};
	return;
}

sub change_route
{
	my ($self, $fault) = @_;

	$self->needs('partitions');
	$self->route('odd', choose($fault, 0, 1, 2, 2, 3, 3));
	return;
}

# The other type leaves the default stream for a while.
sub share_stream
{
	my ($self) = @_;

	$self->needs('partitions');
	eval { $self->route('even', 1) };
	return sub { $self->route('even', 0) };
}

sub pause_subscription
{
	my ($self) = @_;

	eval { $self->sql(q{SELECT outbox.pause_subscription('OUTBOX', 'chaos')}) };
	return sub { $self->sql(q{SELECT outbox.resume_subscription('OUTBOX', 'chaos')}) };
}

# The handler fails for one event in 16, and an operator then retries what was parked.
sub poison_handler
{
	my ($self, $fault) = @_;
	my $digit = sprintf('%x', 16 * $fault->{numbers}[0]);

	eval { $self->sql("INSERT INTO handler_fails VALUES ('$digit')") };
	return sub { $self->sql('DELETE FROM handler_fails'); $self->retry_parked };
}

sub retry_parked
{
	my ($self) = @_;

	return $self->sql('SELECT outbox.retry_parked(stream, durable) FROM outbox.subscriptions');
}

sub purge
{
	my ($self) = @_;

	$self->needs('retention');
	$self->sql(q{SELECT FROM outbox.purge(older_than => '0')});
	return;
}

# What a standby answers must not stay in its memory until it is promoted.
sub query_standby
{
	my ($self) = @_;

	$self->needs('standby');
	my $answer = $self->{standby}->safe_psql(DATABASE, q{
		SET statement_timeout = '5s';
		SELECT outbox.flush('10 ms'), (SELECT string_agg(reason, ' ') FROM outbox.health()),
			(SELECT count(publish_state) >= 0 FROM outbox.events), (SELECT count(*) >= 0 FROM outbox.stream_status)});
	push @{ $self->{complaints} }, "the standby answers $answer" if $answer ne 'f|standby|t|t';
	return;
}

sub step_clock
{
	my ($self, $fault) = @_;

	$self->needs('clock_steps');
	$self->needs_launcher;
	$self->set_clock(choose($fault, map { ($_, -$_) } 3600, 10 * 365 * 86_400));
	$self->{clock_was_set} = 1;
	return sub { $self->needs_launcher; $self->set_clock(0) };
}

# PostgreSQL restarts the launcher by the system's clock, so a step back in that second delays it by as much. See docs/failures.md.
sub needs_launcher
{
	my ($self) = @_;

	die "the launcher is being restarted\n" if !grep { $_ != ($self->{terminated_launcher} // 0) } $self->launchers;
	return;
}

# A pg_dump beside all other faults. It may fail; one that doesn't is restored in the end.
sub take_dump
{
	my ($self) = @_;
	my $dump = { file => "$self->{folder}/dump." . ++$self->{dumps_begun}, begin => clock_gettime(CLOCK_MONOTONIC) };
	my $pid = fork() // die "could not fork: $!";

	if ($pid == 0)
	{
		open(STDERR, '>', "$dump->{file}.log");
		exec('pg_dump', '-Fc', '-Z0', '--no-sync', '-f', $dump->{file}, '-d', $self->{node}->connstr(DATABASE)) or POSIX::_exit(127);
	}
	return sub {
		die "pg_dump is still running\n" if waitpid($pid, WNOHANG) == 0;
		push @{ $self->{dumps} }, { %$dump, end => clock_gettime(CLOCK_MONOTONIC) } if $? == 0;
	};
}

1;
