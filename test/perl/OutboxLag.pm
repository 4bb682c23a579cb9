# OutboxLag.pm
#
# A NATS cluster of three servers, one of which lags for as long as a test wants. It has missed some messages, and its
# routes do not let in those of its catch-up. Like any server that catches up, it still votes and leads consumers.
#
#   my $cluster = OutboxLag->start(program => $program);
#   ... create streams, and publish what all replicas shall have ...
#   $cluster->fall_behind(sub { ... publish what the third shall lack ... });
#   $cluster->catch_up;

package OutboxLag;

use strict;
use warnings;

use List::Util qw(all);
use OutboxStreams qw(ask);
use OutboxTest;

# Takes the options of OutboxNats->start.
sub start
{
	my ($class, %opt) = @_;
	my @servers = OutboxNats->start_cluster(3, monitor => 1, probe => 1, %opt);

	return bless({ sound => [ @servers[ 0, 1 ] ], lagging => $servers[2], config => $servers[2]{config} }, $class);
}

# A server that does not lag.
sub nats { my ($self) = @_; return $self->{sound}[0] }

sub stop
{
	my ($self) = @_;

	$_->kill9 foreach @{ $self->{sound} }, $self->{lagging};
	return;
}

# Returns the last sequence in the server's own copy of each stream.
sub _ends
{
	my ($server) = @_;
	my $accounts = $server->monitor('jsz?accounts=true&streams=true')->{account_details} // [];

	return { map { $_->{name} => $_->{state}{last_seq} } map { @{ $_->{stream_detail} // [] } } @$accounts };
}

sub _is_current
{
	my ($self) = @_;
	my @ends = map { _ends($_) } $self->{lagging}, @{ $self->{sound} };

	return all { my $name = $_; all { ($_->{$name} // -1) == $ends[1]{$name} } @ends } keys %{ $ends[1] };
}

# Waits until the cluster and all its streams have leaders among the sound servers.
sub _await_leaders
{
	my ($self) = @_;
	my $is_led = sub {
		my ($stream) = @_;
		my $leader = ask($self->nats, "STREAM.INFO.$stream")->{cluster}{leader} // '';

		return grep { $_->{name} eq $leader } @{ $self->{sound} };
	};

	return wait_until(60, sub { !ask($self->nats, 'INFO')->{error} && all { $is_led->($_) } @{ $self->{streams} } });
}

# Takes the missed messages out of the streams' Raft logs, so that they can only come by a catch-up.
# A server tries to replace each log by a snapshot when it stops. nats-server 2.10 fails too often to be used here.
sub _compact_logs
{
	my ($self) = @_;
	my @groups = map { glob($_->store_dir . '/jetstream/*/_js_/S-*') } @{ $self->{sound} };
	my %before = map { $_ => join(' ', glob("$_/snapshots/*")) } @groups;
	my $is_compacted = sub {
		$_->stop foreach @{ $self->{sound} };
		$_->restart foreach @{ $self->{sound} };
		$self->_await_leaders;
		return all { join(' ', glob("$_/snapshots/*")) ne $before{$_} } @groups;
	};

	return wait_until(120, $is_compacted);
}

# The third server misses what the function does.
sub fall_behind
{
	my ($self, $function) = @_;
	my $lagging = $self->{lagging};
	my $barrier = 'permissions { import { deny: ["$JSC.R.>"] } }';

	wait_until(30, sub { $self->_is_current });
	$self->{streams} = [ keys %{ _ends($lagging) } ];
	$lagging->stop;
	$self->_await_leaders;
	$function->();
	$self->_compact_logs;
	$lagging->write_config(config => $self->{config} =~ s/cluster \{/cluster { $barrier,/r);
	$lagging->restart;
	wait_until(60, sub { $lagging->monitor('jsz')->{meta_cluster}{leader} });
	return;
}

# How many sequences of the stream the third server lacks.
sub lag
{
	my ($self, $stream) = @_;

	return _ends($self->nats)->{$stream} - (_ends($self->{lagging})->{$stream} // 0);
}

sub lagging_leads
{
	my ($self, $stream, $consumer) = @_;

	return (ask($self->nats, "CONSUMER.INFO.$stream.$consumer")->{cluster}{leader} // '') eq $self->{lagging}{name};
}

# Holds elections until the third server leads the consumer, or with $lags false until another one does.
sub move_consumer
{
	my ($self, $stream, $consumer, $lags) = @_;
	my $has_moved = sub {
		my $leader = ask($self->nats, "CONSUMER.INFO.$stream.$consumer")->{cluster}{leader} or return 0;

		return 1 if ($leader eq $self->{lagging}{name}) == !!$lags;
		ask($self->nats, "CONSUMER.LEADER.STEPDOWN.$stream.$consumer");
		return 0;
	};

	wait_until(60, $has_moved);
	return;
}

sub catch_up
{
	my ($self) = @_;

	$self->{lagging}->write_config(config => $self->{config});
	$self->{lagging}->reload;
	wait_until(60, sub { $self->_is_current });
	return;
}

1;
