# OutboxLife.pm
#
# What the tests of outages, shutdowns and live settings share: load in
# the background, the promises that hold however bad things are, and reading
# the server log from a point on.

use strict;
use warnings;

package OutboxLife;

use Carp;
use Exporter 'import';
use IPC::Run;
use OutboxProxy;
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use POSIX qw(SIGHUP SIGUSR2);
use Test::More;
use Time::HiRes qw(sleep time);

our @EXPORT = qw(start_load stop_load burst untouched_attempts check_stream relay_keeps_nothing_open relay_obeys
  check_outage log_mark log_lines alter_system runs children postmaster);
our @EXPORT_OK = qw(freeze_asleep freeze_starting reload_and_thaw wait_crash_recovery);

my $loads = 0;

# Events by pgbench, from four sessions, in transactions of one event, until
# stop_load().
#   rate         events per second, default 200
#   aggregates   default 100
#   type         aggregate type, default "load"
sub start_load
{
	my ($node, $db, %opt) = @_;
	my $type = $opt{type} // 'load';
	my $script = PostgreSQL::Test::Utils::tempdir('load') . '/load.sql';
	my $name = 'load' . ++$loads;
	my $out = '';

	append_to_file($script, '\set a random(1, ' . ($opt{aggregates} // 100) . ")\n"
		  . "SELECT outbox.enqueue_text('$type', (:a)::text, 'e', 'x');\n");
	return {
		node => $node,
		name => $name,
		out => \$out,
		run => IPC::Run::start(
			[ 'pgbench', '-n', '-c', 4, '-j', 1, '-R', $opt{rate} // 200, '-T', 600, '-f', $script, $node->connstr($db) . " application_name=$name" ],
			'<', \'', '>', \$out, '2>&1')
	};
}

sub stop_load
{
	my ($load) = @_;

	croak "the load ended by itself: ${ $load->{out} }" unless $load->{run}->pumpable && eval { $load->{run}->pump_nb; 1 };
	$load->{run}->kill_kill(grace => 1);

	# A session outlives pgbench, and may still commit its last event. A server that is down has none.
	wait_until(30, sub {
		my ($code, $sessions) = psql_if_up($load->{node}, 'postgres', "SELECT count(*) FROM pg_stat_activity WHERE application_name = '$load->{name}'");

		return $code != 0 || $sessions == 0;
	}) or croak 'the sessions of the load stay';
	return;
}

# $count events in one transaction, on 50 aggregates or so many.
sub burst
{
	my ($node, $db, $name, $count, $aggregates) = @_;

	$aggregates //= 50;
	$node->safe_psql($db, "SELECT count(outbox.enqueue_text('$name', (i % $aggregates)::text, 'e', i::text)) FROM generate_series(1, $count) i");
	return;
}

# No outage may count against an event.
sub untouched_attempts
{
	my ($node, $db, $name) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return is(
		$node->safe_psql($db,
			q{SELECT count(*) FROM outbox.events WHERE publish_state = 'failed' OR attempts > 1}),
		'0',
		"$name: no attempt is counted");
}

# Everything committed is in the stream, once, in order. Options: see stream_differences().
sub check_stream
{
	my ($nats, $node, $db, $name, %opt) = @_;
	my @messages = $opt{messages} ? @{ $opt{messages} } : $nats->dump('OUTBOX');

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is_deeply([ splice(@{ [ stream_differences($nats, 'OUTBOX', $node, $db, messages => \@messages, %opt) ] }, 0, 10) ],
		[], "$name: the stream has all of it, once");
	return is_deeply([ splice(@{ [ check_order($nats, 'OUTBOX', \@messages) ] }, 0, 10) ], [], "$name: in order");
}

# While it waits for the network the relay has no transaction, snapshot or lock
# on a table. One that is met in a short transaction works, or waits for a core.
# What it waits for and what it holds aren't read at one instant, so only what it
# holds both before and after the look at its wait counts.
sub relay_keeps_nothing_open
{
	my ($node, $db, $pid, $name) = @_;
	my $old = slack(0.5);
	my ($waiting, $long) = split(
		/\|/,
		$node->safe_psql(
			$db, qq{
			CREATE TEMP TABLE seen (waiting boolean, long boolean);
			CREATE FUNCTION pg_temp.held() RETURNS text LANGUAGE sql AS \$\$
				SELECT pg_stat_clear_snapshot();
				SELECT concat(a.backend_xmin, a.backend_xid, a.xact_start,
					(SELECT min(l.virtualtransaction) FROM pg_locks l WHERE l.pid = a.pid AND l.locktype <> 'advisory'))
				FROM pg_stat_activity a WHERE a.pid = $pid\$\$;
			DO \$\$
			DECLARE
				held text;
				waits boolean;
			BEGIN
				FOR i IN 1..20 LOOP
					held := pg_temp.held();
					waits := (SELECT wait_event_type IN ('Activity', 'Client', 'Extension', 'Timeout') FROM pg_stat_activity WHERE pid = $pid);
					waits := held = pg_temp.held() AND held <> '' AND waits;
					INSERT INTO seen
					SELECT coalesce(waits, false), coalesce(clock_timestamp() - a.xact_start > interval '$old s', false)
					FROM pg_stat_activity a WHERE a.pid = $pid AND a.backend_type IN ('outbox relay', 'outbox consumer');
					IF NOT FOUND THEN
						RAISE EXCEPTION 'the process is gone';
					END IF;
					PERFORM pg_sleep(0.02);
				END LOOP;
			END \$\$;
			SELECT count(*) FILTER (WHERE waiting), count(*) FILTER (WHERE long) FROM seen}));

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	return ok($waiting <= 2 && $long == 0, "$name: the relay holds no transaction, snapshot or lock")
	  || diag("$waiting of 20 looks found one while it waited, $long an old one");
}

# pg_terminate_backend(relay) is obeyed at once: it has left the server's
# shared memory, and no command waits for it. Its process may take until a
# connection attempt under way has ended. Another one comes.
sub relay_obeys
{
	my ($node, $db, $pid, $name) = @_;

	$node->safe_psql($db, "SELECT pg_terminate_backend($pid)");
	local $Test::Builder::Level = $Test::Builder::Level + 1;
	ok(wait_for_query($node, $db, "SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = $pid", timeout => 1.5),
		"$name: the relay ends when it is told to");
	return ok(
		wait_until(10, sub { my $new = relay_pid($node, $db); defined $new && $new != $pid }),
		"$name: ... and another one comes");
}

# What holds in every bad state. state and reason: what outbox.status() shall say;
# since: not before this time (of epoch); obeys => 0 leaves the relay alive.
sub check_outage
{
	my ($node, $db, $name, %opt) = @_;
	my $status = {};

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	ok(
		wait_until(
			$opt{timeout} // 10,
			sub {
				$status = own_status($node, $db);
				return ($status->{state} // '') eq $opt{state} && ($status->{last_error} // '') =~ $opt{reason};
			}),
		"$name: the state is \"$opt{state}\", with the reason")
	  or diag(($status->{state} // '') . ': ' . ($status->{last_error} // ''));
	if (defined $opt{since})
	{
		my $since = $node->safe_psql($db, "SELECT extract(epoch FROM '$status->{since}'::timestamptz)");

		ok($since >= $opt{since} - 0.1 && $since <= time(), "$name: and since when") or diag("$since, not from $opt{since} on");
	}
	relay_keeps_nothing_open($node, $db, $status->{pid}, $name);
	relay_obeys($node, $db, $status->{pid}, $name) if $opt{obeys} // 1;
	return $status;
}

# Where the server log ends now, for log_lines().
sub log_mark
{
	my ($node) = @_;

	return -s $node->logfile;
}

# The lines after $mark that match.
sub log_lines
{
	my ($node, $mark, $pattern) = @_;

	return grep { $_ =~ $pattern } split(/\n/, slurp_file($node->logfile, $mark));
}

# Whether a process runs; one that nobody has waited for doesn't.
sub runs
{
	my ($pid) = @_;

	return (eval { slurp_file("/proc/$pid/stat") } // ') Z') !~ /\) Z/;
}

# Stops a process of the server by SIGSTOP while it sleeps: anywhere else it may hold a
# lock without which nobody gets on. $sleep is the type of its wait event then.
# Such a lock also holds up the question, which therefore gives up long before a relay's lease is in danger.
sub freeze_asleep
{
	my ($node, $pid, $sleep) = @_;
	my $sleeps = sub {
		my ($seconds) = @_;
		my $type = '';

		$node->psql('postgres', "SELECT wait_event_type FROM pg_stat_activity WHERE pid = $pid",
			stdout => \$type, timeout => $seconds, timed_out => \my $timed_out);
		return ($type // '') eq ($sleep // 'Extension');
	};

	wait_until(20, sub {
		# After a miss, it must finish its work first, or the next miss would add to the same stall.
		return 0 if !$sleeps->(slack(5));
		kill('STOP', $pid) or croak "could not stop process $pid: $!";
		wait_until(5, sub { slurp_file("/proc/$pid/stat") =~ /\) T / }) or croak "process $pid does not stop";
		return 1 if $sleeps->(0.3);
		kill('CONT', $pid);
		return 0;
	}) or croak "process $pid does not sleep";
	return 1;
}

# Whether a signal is in one of the sets of /proc/PID/status.
sub _has_signal
{
	my ($pid, $set, $signal) = @_;
	my ($mask) = (eval { slurp_file("/proc/$pid/status") } // '') =~ /^$set:\s*\w*(\w{8})$/m;

	return hex($mask // 0) & (1 << ($signal - 1));
}

# Stops a new worker before PostgreSQL has set its signals, which shows in its ignoring SIGUSR2. A later one is told to end.
sub _freeze_if_starting
{
	my ($pid) = @_;

	kill('STOP', $pid) or return 0;
	wait_until(5, sub { (eval { slurp_file("/proc/$pid/stat") } // ') Z ') =~ /\) [TZ] / }) or croak "process $pid does not stop";
	return 1 if _has_signal($pid, 'SigCgt', SIGUSR2) && runs($pid);
	kill($_, $pid) foreach qw(TERM CONT);
	return 0;
}

# Replaces the workers of these types, and stops the new ones just after their fork. Returns their process ids.
# They sleep there for post_auth_delay. So would a new session, and therefore it takes one that is open.
sub freeze_starting
{
	my ($node, $session, @types) = @_;
	my $mark = log_mark($node);
	my %frozen;

	$session->query_safe($_) foreach 'ALTER SYSTEM SET post_auth_delay = 2', 'SELECT pg_reload_conf()';
	wait_until(30, sub { log_lines($node, $mark, qr/"post_auth_delay" changed/) }) or croak 'no reload';
	$session->query_safe("SELECT count(pg_terminate_backend(pid, 60000)) FROM pg_stat_activity WHERE backend_type = '$_'") foreach @types;
	wait_until(60, sub {
		foreach my $pid (children(postmaster($node)))
		{
			my $title = eval { slurp_file("/proc/$pid/cmdline") } // '';

			$frozen{$_} = $pid foreach grep { !$frozen{$_} && $title =~ /\Q$_\E/ && _freeze_if_starting($pid) } @types;
		}
		return keys %frozen == @types;
	}) or croak 'the workers do not start';
	return @frozen{@types};
}

# Changes a setting, "name = value", and lets those workers go on when the signal of the reload has reached them.
sub reload_and_thaw
{
	my ($session, $setting, @pids) = @_;

	$session->query_safe($_) foreach 'ALTER SYSTEM RESET post_auth_delay', "ALTER SYSTEM SET $setting", 'SELECT pg_reload_conf()';
	my $reached = wait_until(30, sub { !grep { !_has_signal($_, 'ShdPnd', SIGHUP) } @pids });
	kill('CONT', @pids);
	return $reached || croak 'no reload';
}

# Waits until the server is back after SIGKILL to one of its processes. It answers as
# if nothing had happened until the postmaster has collected that process.
sub wait_crash_recovery
{
	my ($node, $killed) = @_;

	return wait_until(30, sub { !kill(0, $killed) }) && wait_for_query($node, 'postgres', 'SELECT true');
}

# The process id of a node's postmaster.
sub postmaster
{
	my ($node) = @_;

	return slurp_file($node->data_dir . '/postmaster.pid') =~ /^(\d+)/ ? $1 : die 'no postmaster';
}

# All processes of a server but its postmaster.
sub children
{
	my ($postmaster) = @_;

	return grep { (eval { slurp_file("/proc/$_/stat") } // '') =~ /\) \w $postmaster / } map { m{/proc/(\d+)} } glob('/proc/[0-9]*');
}

# ALTER SYSTEM for each "name = value", and a reload.
sub alter_system
{
	my ($node, @settings) = @_;

	$node->safe_psql('postgres', join('', map { "ALTER SYSTEM SET $_;\n" } @settings) . 'SELECT pg_reload_conf()');
	return;
}

1;
