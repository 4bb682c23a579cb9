# OutboxCrowd.pm
#
# An application's transactions around a command that changes a definition. Each has made its first step when the
# command begins. Once the command waits, they write and enqueue in every way, each in an order of its own.
#
#   my $errors = beside_crowd($node, 'postgres', q{SELECT outbox.capture('orders')}, \@reads, \@writes);
#
# In a step, "#" stands for a number that no other transaction has, so that they don't wait for each other.
# beside_traffic() runs a command beside sessions that never rest.

use strict;
use warnings;

package OutboxCrowd;

use Exporter 'import';
use IPC::Run;
use List::Util qw(shuffle);
use OutboxTest;
use PostgreSQL::Test::Utils ();

our @EXPORT = qw(beside_crowd beside_traffic @READS @ENQUEUES);

our @READS = (
	q{SELECT count(*) FROM outbox.events WHERE position = 1},
	q{SELECT count(*) FROM outbox.history('order', '#')});
our @ENQUEUES = (
	q{SELECT outbox.enqueue('order', '#', 'placed', '{}')},
	q{SELECT outbox.enqueue_text('order', '#', 'placed', '', event_id => gen_random_uuid(), on_conflict => 'return')},
	q{SELECT outbox.enqueue_bytes('order', '#', 'placed', '')},
	q{SELECT outbox.enqueue_many('{order}', '{#}', '{placed}', '{1}')},
	q{INSERT INTO outbox.events (aggregate_type, aggregate_id, event_type, payload) VALUES ('order', '#', 'placed', '{}')},
	q{SELECT outbox.inbox_accept('billing', gen_random_uuid())},
	q{SELECT outbox.inbox_accept_version('billing', gen_random_uuid(), 'order', '#', txid_current())});

sub _start
{
	my ($node, $db, $name, $errors, @statements) = @_;

	return IPC::Run::start(
		[ 'psql', '-XAtq', '-v', 'ON_ERROR_STOP=1', '-d', $node->connstr($db) . " application_name=$name",
			map { ('-c', $_) } 'SET client_min_messages = error', @statements ],
		'<', \'', '>', '/dev/null', '2>', $errors);
}

sub _count
{
	my ($condition) = @_;

	return "(SELECT count(*) FROM pg_stat_activity WHERE $condition)";
}

# Returns the errors of the application and of the command, which is rolled back.
# The option "first" has the first steps; by default, there is a transaction for each read and each write.
sub beside_crowd
{
	my ($node, $db, $command, $reads, $writes, %opt) = @_;
	my @firsts = $opt{first} ? @{ $opt{first} } : (@$reads, @$writes);
	my @errors = ('') x (@firsts + 1);
	my $gate = 'DO $$ BEGIN WHILE NOT (SELECT is_called FROM public.gate) LOOP PERFORM pg_sleep(0.02); END LOOP; END $$';
	my @sessions;

	$node->safe_psql($db, q{SET client_min_messages = error; CREATE SEQUENCE IF NOT EXISTS gate; SELECT setval('gate', 1, false)});
	foreach my $n (1 .. @firsts)
	{
		push @sessions, _start($node, $db, 'crowd', \$errors[$n],
			map { s/#/$n/gr } 'BEGIN', $firsts[ $n - 1 ], $gate, shuffle(@$writes), 'COMMIT');
	}
	wait_for_query($node, $db, 'SELECT ' . _count(q{application_name = 'crowd' AND query ~ '^DO'}) . ' = ' . @firsts)
	  or return 'the transactions do not begin: ' . join('', map { $_->kill_kill && '' } @sessions) . "@errors";
	push @sessions, _start($node, $db, 'command', \$errors[0], 'BEGIN', $command, 'ROLLBACK');
	wait_until(
		60,
		sub {
			$sessions[-1]->pump_nb;
			return !$sessions[-1]->pumpable
			  || $node->safe_psql($db, 'SELECT ' . _count(q{application_name = 'command' AND wait_event_type = 'Lock'}));
		}) or die "$command neither waits nor ends";
	$node->safe_psql($db, q{SELECT nextval('gate')});
	$_->finish foreach @sessions;
	return join('', map { $errors[$_] =~ s/^(?=.)/($_ ? "after $firsts[$_ - 1]" : 'the command') . ': '/er } 0 .. $#errors);
}

# Returns the errors of the application and of the command, which is rolled back. Each of 24 sessions repeats one of the
# transactions, which are lists of steps. A session sleeps after each step but the last, by default for 65 ms.
sub beside_traffic
{
	my ($node, $db, $command, $transactions, %opt) = @_;
	my $script = PostgreSQL::Test::Utils::tempdir() . '/traffic.sql';
	my $sleep = sprintf(";\n\\sleep %d ms\n", $opt{sleep_ms} // 65);
	my ($errors, $command_errors) = ('', '');

	foreach my $n (0 .. $#$transactions)
	{
		my $steps = join($sleep, @{ $transactions->[$n] }) =~ s/'#'/:client_id::text/gr =~ s/#/:client_id/gr;

		PostgreSQL::Test::Utils::append_to_file($script,
			"\\if :client_id % ${\ scalar @$transactions} = $n\nBEGIN;\n$steps;\nCOMMIT;\n\\endif\n");
	}
	my $traffic = IPC::Run::start(
		[ 'pgbench', qw(-n -c 24 -T 600 -f), $script, $node->connstr($db) . ' application_name=traffic' ],
		'<', \'', '>', '/dev/null', '2>', \$errors);
	my $log_offset = -s $node->logfile;

	wait_for_query($node, $db, 'SELECT ' . _count(q{application_name = 'traffic' AND xact_start IS NOT NULL}) . ' > 20')
	  or $errors .= 'the transactions do not begin';
	_start($node, $db, 'command', \$command_errors,
		'\set VERBOSITY verbose', q{SET statement_timeout = '100s'}, 'BEGIN', $command, 'ROLLBACK')->finish;
	$traffic->kill_kill;
	wait_for_query($node, $db, 'SELECT ' . _count(q{application_name = 'traffic'}) . ' = 0') or die 'the sessions stay';
	# pgbench says nothing of a deadlock before its summary.
	$errors .= join('', PostgreSQL::Test::Utils::slurp_file($node->logfile, $log_offset) =~ /traffic (ERROR: .*\n)/g);
	return ($command_errors =~ s/^(?=.)/the command: /r) . ($errors =~ s/^(?=.)/the application: /r);
}

1;
