# OutboxChaosBridge.pm
#
# The chaos run of a deployment with a bridge. The writers use the kit on a source, and a sidecar
# fetches, publishes and trims their events. Both servers are killed, and the network between them fails.
#
# Each transaction also inserts a row into the source's table "commits". That tells whether it
# survived a crash that left its writer in doubt, and when it committed.

package OutboxChaosBridge;

use strict;
use warnings;

use parent 'OutboxChaos';

use OutboxChaosCheck;
use OutboxChaosEvidence;
use OutboxChaosPlan;
use OutboxProxy;
use OutboxRounds qw(new_sidecar reports);
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

my $CONFIGURATION = <<'CONF';
restart_after_crash = on
jit = off
log_statement = none
log_min_error_statement = panic
track_commit_timestamp = on
CONF

# ------------------------------------------------------------------ the servers

# An object that knows how to kill and start this server.
sub _server
{
	my ($self, $node) = @_;

	return bless { node => $node, deployment => {}, frozen => {}, killed => $self->{killed} }, 'OutboxChaosFaults';
}

# Options: seed, seconds
sub start
{
	my ($class, %opt) = @_;
	my $self = bless {
		%opt,
		shape => shape_of($opt{seed}),
		deployment => {},
		folder => PostgreSQL::Test::Utils::tempdir('chaos'),
		killed => {},
		complaints => [],
	}, $class;
	my $conf = "${CONFIGURATION}wal_writer_delay = $self->{shape}{wal_writer_delay}\n";

	$self->{brokers} = [ OutboxNats->start ];
	$self->{node} = new_sidecar("sidecar$opt{seed}", nats => $self->broker, extra => $conf);
	my $source = new_source("source$opt{seed}", extra => "${conf}listen_addresses = '127.0.0.1'");

	$self->{source} = $self->_server($source);
	$self->{sidecar} = $self->_server($self->{node});
	$self->{network} = OutboxProxy->start(target => $source->port, delay_ms => 50);
	$source->safe_psql('shop', 'CREATE TABLE commits (id uuid); GRANT INSERT ON commits TO app; GRANT SET ON PARAMETER deadlock_timeout TO app');
	$self->sql(sprintf(q{SELECT outbox.bridge('host=127.0.0.1 port=%d dbname=shop user=sidecar', keep => '1 s')}, $self->{network}->port));
	return $self;
}

# ------------------------------------------------------------------ the faults

sub kill_source { return $_[0]{source}->kill_postmaster }
sub kill_sidecar { return $_[0]{sidecar}->kill_postmaster }
sub stop_source { return $_[0]{source}->stop_fast }
sub stop_sidecar { return $_[0]{sidecar}->stop_fast }

sub _one_of
{
	my ($self, $server, $fault, $title) = @_;

	return OutboxChaosFaults::choose($fault, $self->{$server}->processes($title));
}

sub kill_writer { $_[0]->kill9($_[0]->_one_of('source', $_[1], qr/ app shop /)); return }
sub kill_reader { $_[0]->kill9($_[0]->_one_of('source', $_[1], qr/ sidecar shop /)); return }
sub kill_bridge { $_[0]->kill9($_[0]->_one_of('sidecar', $_[1], qr/outbox bridge/)); return }
sub terminate_bridge { kill('TERM', $_[0]->_one_of('sidecar', $_[1], qr/outbox bridge/)); return }

sub harm_network
{
	my ($self, $mode) = @_;

	$self->{network}->mode($mode);
	return sub { $self->{network}->mode('forward') };
}

# ------------------------------------------------------------------ the run

sub run
{
	my ($self) = @_;
	my @plan = bridge_plan_of($self->{seed}, $self->{seconds});

	$self->{begin} = OutboxChaos::now();
	$self->start_writers(psql => [ 'psql', '-XAt', '-d', source_conninfo($self->{source}{node}, 'app') ], commits => 1);
	while (@plan || OutboxChaos::now() < $self->{begin} + $self->{seconds})
	{
		$self->begin_fault(shift @plan) while @plan && $plan[0]{at} <= OutboxChaos::now() - $self->{begin};
		$self->end_faults;
		sleep(0.05);
	}
	return;
}

# All faults end, and the writers stop. The source trims only what is published, so all is done when it is empty.
sub recover
{
	my ($self) = @_;
	my @complaints = $self->end_writing;

	wait_for_query($self->{source}{node}, 'shop', 'SELECT count(*) FROM outbox.source_event', expected => '0')
	  or push @complaints, 'the source keeps events';
	$self->describe('the source is empty');
	return (@{ $self->{complaints} }, @complaints);
}

# The evidence has the parts that OutboxChaosEvidence describes, and "commits": the times of the source's commits, by the id of their first event.
sub evidence
{
	my ($self) = @_;
	my $evidence = { forks => [], policy => 'block', envelope => 'binary', routes => {} };
	my $commits = $self->{source}{node}->safe_psql('shop', 'SELECT id, extract(epoch FROM pg_xact_commit_timestamp(xmin)) FROM commits');

	OutboxChaosEvidence::load_journals($evidence, $self);
	OutboxChaosEvidence::load_events($evidence, $self);
	$evidence->{commits} = { split(/[|\n]/, $commits) };
	$evidence->{messages} = [ read_stream($self, 'OUTBOX') ];
	foreach my $transaction (@{ $evidence->{transactions} })
	{
		my $committed = $evidence->{commits}{ $transaction->{events}[0]{id} };

		$_->{committed} = $committed foreach grep { $_ } map { $evidence->{events}{ $_->{id} } } @{ $transaction->{events} };
	}
	note(sprintf('%d transactions, %d events, %d messages, through a bridge',
		scalar(@{ $evidence->{transactions} }), scalar(keys %{ $evidence->{events} }), scalar(@{ $evidence->{messages} })));
	return $evidence;
}

sub _none
{
	my ($test, @complaints) = @_;
	local $Test::Builder::Level = $Test::Builder::Level + 1;

	ok(!@complaints, $test) or diag(scalar(@complaints) . " contradictions:\n" . join("\n", splice(@complaints, 0, 15)));
	return;
}

# A whole run, as tests.
sub test
{
	my ($class, $seed, $seconds) = @_;
	my $name = "seed $seed, $seconds s, with a bridge";
	my $self = $class->start(seed => $seed, seconds => $seconds);

	$self->run;
	_none("$name: when all faults are gone, everything gets published and trimmed", $self->recover);
	my $evidence = $self->evidence;
	my @nodes = map { $self->{$_}{node} } qw(source sidecar);
	my $killed = join('|', keys %{ $self->{killed} }) || 'nobody';

	cmp_ok(scalar(keys %{ $evidence->{events} }), '>', $seconds, "$name: many events");
	_none("$name: the sidecar has what the writers committed, once, and nothing else", journal_differences($evidence));
	_none("$name: of the transactions in doubt, it has those that the source has", source_differences($evidence));
	_none("$name: positions are in the order of the source's commits", position_contradictions($evidence));
	_none("$name: each event is published", terminal_differences($evidence));
	_none("$name: the stream has all events, as they were enqueued, in order", stream_contradictions($evidence));
	_none("$name: ce-sequence rises within each aggregate", sequence_contradictions($evidence));
	reports($self->{node}, 'ok', "$name: no crash raised an alarm");
	_none("$name: nothing crashed", map { crash_lines($_, allow => qr/\(PID (?:$killed)\) was terminated by signal 9/) } @nodes);
	$_->stop foreach @nodes, $self->broker;
	return;
}

1;
