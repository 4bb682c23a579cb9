# OutboxChaosServers.pm
#
# The servers of a chaos run: PostgreSQL, one broker or a cluster of them, and a
# proxy in front of each, deployed as the seed says; how to ask them something,
# and how to find, freeze and kill their processes.
# OutboxChaos inherits from this, by way of its scenes and faults.

use strict;
use warnings;

package OutboxChaosServers;

use Cwd qw(abs_path);
use File::Basename qw(dirname);
use OutboxChaosPlan;
use OutboxProxy;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

use constant DATABASE => 'postgres';
use constant STREAM => 'OUTBOX';
use constant UNLIMITED => 100_000_000;

my %subjects = (OUTBOX => 'outbox.>', SPARE => 'spare.>', map { ("PARTS_$_" => "parts.$_.>") } 0 .. 2);
my $clockshift = dirname($ENV{NATSTOOL} // abs_path(dirname(__FILE__) . '/..') . '/tools/build/natstool') . '/clockshift.so';

# ------------------------------------------------------------ the servers

# Options: seed, seconds, scenes (names, in place of those of the seed)
sub start
{
	my ($class, %opt) = @_;
	my $self = bless {
		scenes => [],
		%opt,
		shape => shape_of($opt{seed}),
		deployment => deployment_of($opt{seed}),
		folder => PostgreSQL::Test::Utils::tempdir('chaos'),
		routes => { even => { 0 => 1 } },
		password => 0,
		frozen => {},
		killed => {},
		memory => {},
		complaints => [],
	}, $class;

	foreach my $part (qw(shape deployment))
	{
		note("$part: " . join(', ', map { "$_ $self->{$part}{$_}" } sort keys %{ $self->{$part} }));
	}
	$self->{streams} = [ $self->{deployment}{partitions} ? sort keys %subjects : STREAM ];
	$self->new_archive;
	append_to_file("$self->{folder}/clock", pack('q', 0));
	$self->start_brokers;
	$self->serve_from($self->new_server("seed$opt{seed}"));
	$self->prepare_database;
	$self->start_standby if $self->{deployment}{standby};
	return $self;
}

sub new_archive
{
	my ($self) = @_;

	$self->{archive} = "$self->{folder}/archive." . @{ $self->{forks} // [] };
	mkdir($self->{archive}, 0700) or die "could not make the archive: $!";
	return;
}

# With a role that only monitors, and one for the operator.
sub new_server
{
	my ($self, $name, %opt) = @_;
	my $node = $self->on_own_clock(sub { new_cluster($name, allows_streaming => 1, extra => $self->configuration, %opt) });

	$node->safe_psql(DATABASE, 'CREATE ROLE watcher LOGIN IN ROLE pg_monitor; CREATE ROLE operator LOGIN');
	return $node;
}

sub configuration
{
	my ($self) = @_;
	my ($shape, $deployment) = @{$self}{qw(shape deployment)};
	# on a busy machine, attempts that were given up would keep a proxy from serving new ones
	my $connect_timeout = slack(1) > 1 ? 3 : 1;
	my $retention = "outbox.retention = $deployment->{retention}s\noutbox.archive_directory = '$self->{archive}'\n";

	return ($deployment->{retention} ? $retention : '') . <<"CONF";
restart_after_crash = on
max_connections = 60
max_worker_processes = 30
wal_log_hints = off
wal_keep_size = 256MB
max_wal_size = 1GB
wal_retrieve_retry_interval = 500ms
hot_standby_feedback = on
log_replication_commands = off
shared_buffers = 64MB
jit = off
log_statement = none
log_min_error_statement = panic
log_line_prefix = '%m [%p] %a '
track_commit_timestamp = on
wal_writer_delay = $shape->{wal_writer_delay}
outbox.nats_url = '@{[$self->url]}'
outbox.stream_create = off
outbox.connect_timeout = ${connect_timeout}s
outbox.ack_timeout = 1s
outbox.retry_base_delay = 50ms
outbox.retry_max_delay = 1s
outbox.poison_policy = $shape->{policy}
outbox.workers = $shape->{workers}
outbox.lease_ttl = $shape->{lease}s
outbox.max_in_flight = $shape->{in_flight}
outbox.relay_memory = $shape->{relay_memory}
outbox.test_feed_size = $shape->{ring}
outbox.envelope = $deployment->{envelope}
outbox.lag_warning = 5s
CONF
}

# A subscription to each stream, whose handler notes all that it gets.
sub prepare_database
{
	my ($self) = @_;
	my $partitions = $self->{deployment}{partitions};
	my $policy = $self->{shape}{subscription_policy};
	# Under skip a parked message would lose its place, so none is parked.
	my $options = "ack_wait => '2 s', max_attempts => " . ($policy eq 'skip' ? 10000 : 3);

	$self->{node}->safe_psql(DATABASE, <<'SQL');
SELECT outbox.grant_operator('operator');
CREATE TABLE effects (n bigserial PRIMARY KEY, event_id uuid, stream text, stored timestamptz, body text);
GRANT SELECT ON effects TO watcher;
CREATE TABLE handler_fails (ids text DEFAULT '');
CREATE FUNCTION handle(m outbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF EXISTS (SELECT FROM public.handler_fails WHERE md5(m.event_id::text) ^@ ids) THEN
		RAISE 'the handler fails';
	END IF;
	INSERT INTO public.effects (event_id, stream, stored, body) VALUES (m.event_id, m.stream, m.published_at, md5(m.data));
END $$;
SQL
	$self->{node}->safe_psql(DATABASE, "SELECT outbox.subscribe('$_', 'chaos', 'public.handle', $options)") foreach grep { !/^PARTS/ } @{ $self->{streams} };
	$self->{node}->safe_psql(DATABASE, "SELECT outbox.subscribe_partitions('PARTS', 'chaos', 'public.handle', 3, $options)") if $partitions;
	$self->{node}->safe_psql(DATABASE, "SELECT outbox.alter_subscription(stream, durable, poison_policy => '$policy') FROM outbox.subscriptions");
	$self->route('odd', $partitions) if $partitions;
	return;
}

# To so many partitions of PARTS; 1: to SPARE; 0: no route. It is noted first, because a call that fails may have committed.
sub route
{
	my ($self, $type, $partitions) = @_;

	$self->{routes}{$type}{$partitions} = 1;
	my $call =
		  $partitions > 1 ? "SELECT outbox.route('$type', 'PARTS', partitions => $partitions)"
		: $partitions ? "SELECT outbox.route('$type', 'SPARE')"
		: "SELECT outbox.unroute(aggregate_type) FROM outbox.routes WHERE aggregate_type = '$type'";

	# No subscription is waited for, so the pause ends before it commits. A pause of another fault stays.
	$self->sql(qq{DO \$\$
		DECLARE
			is_ours boolean := outbox.pause('$type');
		BEGIN
			PERFORM FROM ($call) changed;
			PERFORM outbox.resume('$type') WHERE is_ours;
		END \$\$});
	return;
}

# Runs code that starts PostgreSQL, so that set_clock() reaches that server.
sub on_own_clock
{
	my ($self, $code) = @_;

	return $code->() if !$self->{deployment}{clock_steps};
	die "$clockshift is missing: make -C test/tools" unless -e $clockshift;
	local $ENV{CLOCKSHIFT_FILE} = "$self->{folder}/clock";
	local $ENV{LD_PRELOAD} = $clockshift;
	return $code->();
}

sub set_clock
{
	my ($self, $seconds) = @_;

	open(my $handle, '+<', "$self->{folder}/clock") or die "could not open the clock: $!";
	syswrite($handle, pack('q', $seconds * 1_000_000)) == 8 or die "could not set the clock: $!";
	close($handle);
	# PostgreSQL's own timeouts go by that clock: a deadlock of this moment would last for as long as the step
	kill('INT', $self->processes(qr/ postgres postgres \[local\] .*waiting/));
	return;
}

# Writers and the watcher find the primary in a service file.
sub serve_from
{
	my ($self, $node) = @_;

	$self->{node} = $node;
	push @{ $self->{nodes} }, $node;
	append_to_file("$self->{folder}/service.new", sprintf("[chaos]\nhost=%s\nport=%d\ndbname=%s\n", $node->host, $node->port, DATABASE));
	rename("$self->{folder}/service.new", "$self->{folder}/service") or die "could not rename: $!";
	return;
}

# The command for a session on the primary, whichever that is when it starts.
sub psql_command
{
	my ($self, $options) = @_;

	return [ 'env', "PGSERVICEFILE=$self->{folder}/service", 'psql', '-XAt', '-d', "service=chaos $options" ];
}

sub start_standby
{
	my ($self) = @_;
	my $name = "seed$self->{seed}_" . @{ $self->{nodes} };
	my $standby = PostgreSQL::Test::Cluster->new($name);

	$self->{node}->backup($name);
	$standby->init_from_backup($self->{node}, $name, has_streaming => 1);
	$self->on_own_clock(sub { $standby->start });
	$self->{standby} = $standby;
	return;
}

sub start_brokers
{
	my ($self) = @_;
	my $count = $self->{shape}{brokers};
	my @routes = map { PostgreSQL::Test::Cluster::get_free_port() } 1 .. $count;
	# an address of this test's own: nobody else gets a port while its broker is dead
	my $host = sprintf('127.%d.%d.%d', 1 + ($$ >> 16) % 250, ($$ >> 8) & 255, 1 + $$ % 254);
	my $routes = join(', ', map { "nats-route://$host:$_" } @routes);
	my $program = { '2.10' => $ENV{NATS_SERVER_2_10}, newest => $ENV{NEWER_NATS_SERVER} }->{ $self->{deployment}{server} } || undef;

	# the relay shall know the proxies only: no_advertise
	@{ $self->{brokers} } = map {
		my $store = "$self->{folder}/store$_";
		my $limits = "max_control_line: 1024\njetstream { store_dir: \"$store\", limits { max_request_batch: 50, max_ack_pending: 100 } }\n";
		my $cluster = "cluster { name: chaos, listen: $host:$routes[$_], routes: [ $routes ], no_advertise: true }";

		OutboxNats->start(
			name => "n$_",
			host => $host,
			user => 'chaos',
			password => "secret0",
			program => $program,
			store_dir => $store,
			config => ($self->{deployment}{limits} eq 'server' ? $limits : '') . ($count == 1 ? '' : $cluster))
	} 0 .. $count - 1;
	my $version = ($self->{brokers}[0]->log_content =~ /Version:\s+(\S+)/g)[-1];

	note("nats-server $version");
	# After a restart, replicas of 2.9 store old entries of their log again unless the duplicate window
	# still knows them. Then they differ, and lose messages that they have acknowledged.
	$self->{shape}{dup_window_ms} = 3_600_000 if $version =~ /^2\.9\./ && $self->{deployment}{replicas} > 1;
	OutboxNats->await_cluster(@{ $self->{brokers} }) if $count > 1;
	@{ $self->{proxies} } = map { OutboxProxy->start(target => $_->port, target_host => $host, delay_ms => 150) } @{ $self->{brokers} };
	$self->create_stream($_) foreach @{ $self->{streams} };
	return;
}

sub create_stream
{
	my ($self, $stream) = @_;
	my @options = ('--replicas', $self->{deployment}{replicas}, '--dup-window', $self->{shape}{dup_window_ms},
		'--max-msg-size', UNLIMITED, '--max-msgs', UNLIMITED, '--discard-new');

	push @options, '--max-bytes', UNLIMITED if $self->{deployment}{limits} eq 'streams';
	wait_until(60, sub { ($self->{brokers}[0]->try_tool('create', $stream, $subjects{$stream}, @options))[0] == 0 }) or die "could not create stream $stream";
	return;
}

# The proxies, with the password that the brokers want now.
sub url
{
	my ($self) = @_;

	return join(',', map { "nats://chaos:secret$self->{password}\@127.0.0.1:" . $_->port } @{ $self->{proxies} });
}

# A broker that can be asked.
sub broker
{
	my ($self) = @_;
	my ($any) = grep { defined $_->pid && $_->_state ne 'T' } @{ $self->{brokers} };

	return $any // die "no broker runs\n";
}

# The broker that leads a stream, or the only one; with $others, only if so many more have all of it.
sub leader
{
	my ($self, $stream, $others) = @_;
	my ($code, $name);

	return $self->broker if @{ $self->{brokers} } == 1;
	($code, $name) = $self->broker->try_tool('leader', $stream, $others // 0);
	die "the stream has no leader\n" if $code != 0;
	chomp($name);
	return (grep { $_->{name} eq $name } @{ $self->{brokers} })[0];
}

# A limit of the stream.
sub limit_stream
{
	my ($self, $option, $value) = @_;
	my ($code, undef, $err) = $self->broker->try_tool('update', STREAM, 'outbox.>', $option, $value);

	die "could not limit the stream: $err\n" if $code != 0;
	return;
}

# ---------------------------------------------------------------- PostgreSQL

# Processes of the server, by their titles; killed ones of a moment ago may be among them.
sub processes
{
	my ($self, $title) = @_;
	my ($postmaster) = (eval { slurp_file($self->{node}->data_dir . '/postmaster.pid') } // '') =~ /^(\d+)/ or return;
	my @found;

	foreach my $folder (glob('/proc/[0-9]*'))
	{
		my ($parent) = (eval { slurp_file("$folder/stat") } // '') =~ /\) \w (\d+) / or next;

		next unless $parent == $postmaster;
		push @found, $folder =~ /(\d+)$/ if (eval { slurp_file("$folder/cmdline") } // '') =~ $title;
	}
	return sort { $a <=> $b } @found;
}

sub relays { return $_[0]->processes(qr/outbox relay/) }
sub launchers { return $_[0]->processes(qr/outbox launcher/) }
sub consumers { return $_[0]->processes(qr/outbox consumer/) }
sub clients { return $_[0]->processes(qr/ postgres postgres \[local\]/) }

# One statement, or several; the last result.
sub sql
{
	my ($self, $statement) = @_;
	my ($code, $out, $err) = $self->{node}->psql(DATABASE, "SET statement_timeout = '5s';\n$statement", timeout => 30, timed_out => \my $late);

	die 'no answer to: ' . $statement . ($err ? ": $err" : '') . "\n" if !defined $code || $code != 0;
	return $out;
}

sub alter_system
{
	my ($self, @changes) = @_;

	$self->sql(join("\n", map { "ALTER SYSTEM $_;" } @changes) . "\nSELECT pg_reload_conf();");
	return;
}

# For as long as the fault lasts.
sub set_for_a_while
{
	my ($self, $name, $value) = @_;

	# a call that fails may have taken effect
	eval { $self->alter_system("SET $name = '$value'") };
	return sub { $self->alter_system("RESET $name") };
}

sub kill9
{
	my ($self, $pid) = @_;

	$self->{killed}{$pid} = 1;
	kill('KILL', $pid) or die "it has gone\n";
	return;
}

sub freeze
{
	my ($self, $pid) = @_;

	kill('STOP', $pid) or die "it has gone\n";
	$self->{frozen}{$pid} = 1;
	return sub { delete $self->{frozen}{$pid}; kill('CONT', $pid) };
}

sub thaw_all
{
	my ($self) = @_;

	kill('CONT', $_) foreach keys %{ $self->{frozen} };
	$self->{frozen} = {};
	return;
}

sub start_postgres
{
	my ($self) = @_;

	my $pid = $self->{node}{_pid};

	# a frozen child of a killed postmaster keeps the next one from starting
	$self->thaw_all;
	# the node takes a killed postmaster's file for a running one
	return if defined $pid && (eval { slurp_file("/proc/$pid/stat") } // '') =~ /\) [^Z] /;
	$self->{node}{_pid} = undef;
	$self->on_own_clock(sub { $self->{node}->start(fail_ok => 1) }) or die "PostgreSQL does not start\n";
	return;
}

1;
