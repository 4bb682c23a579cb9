# OutboxWriters.pm
#
# The sessions that play the history of an OutboxApplication. Its table is captured in the database "postgres", and has
# no capture in the database "twin". A step is a database, the name of a session, and a query.

package OutboxWriters;

use strict;
use warnings;

use Exporter 'import';
use OutboxApplication qw(one_of chance);
use OutboxPsql;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;
use Time::HiRes qw(sleep);

our @EXPORT = qw(plays_well remark session start error_at_end error_in must in_both race compare_errors write_both
  create_application fresh_id statement isolation_level one_statement transaction);

my ($file, $node, $app, $count, $check_error, @databases, %sessions, @history);

# The rows for COPY. Before INIT, the test's folder is not known.
INIT
{
	$file = PostgreSQL::Test::Utils::tempdir() . '/rows';
	append_to_file($file, join('', map { join("\t", $_, $_ % 3, $_ % 2, $_ + 1) . "\n" } 0 .. 7));
}

# One test, which fails and prints the history if $play dies.
#   node, app    the server and the application
#   count        a hash that counts the writes as "taken" and "refused"
#   preamble     the SQL that has prepared the server
#   check_error  takes the twin's place: a function that dies unless the application has caused a write's error
sub plays_well
{
	my ($title, $play, %opt) = @_;

	($node, $app, $count, $check_error) = @opt{qw(node app count check_error)};
	@databases = ($check_error ? () : 'twin', 'postgres');
	@history = ("$opt{preamble}SET search_path = app; -- in each session");
	my $problem = eval { $play->(); 1 } ? '' : $@;

	ok($problem eq '', $title) or diag(join("\n", @history, "-- $title: $problem"));
	die $problem if $problem =~ /^interrupted|does not answer/;
	%sessions = ();
	return if !$problem;
	$node->safe_psql($_, "ROLLBACK PREPARED '$_'")
	  foreach split(/\n/, $node->safe_psql('postgres', 'SELECT gid FROM pg_prepared_xacts'));
	return;
}

# Adds a line to the history.
sub remark { my ($line) = @_; return push @history, $line }

# ------------------------------------------------------------------ sessions

sub session
{
	my ($db, $name) = @_;

	return $sessions{$db}{$name} //= OutboxPsql::session($node, user => 'postgres', database => $db,
		application_name => $name, search_path => 'app', client_min_messages => 'error',
		statement_timeout => slack(30) . 's');
}

sub start
{
	my ($db, $name, $query) = @_;

	push @history, "/* $name */ " . ($query =~ s/\n\z//r) . ';' if $db ne 'twin' && $name !~ /judge|holder/;
	session($db, $name)->start($query);
	return session($db, $name);
}

# Waits for a session's query, and returns its error or ''.
sub error_at_end
{
	my ($session) = @_;
	my (undef, $error) = $session->finish;

	return $error && "${error}SQLSTATE:  " . ($session->reports)[-1]{C} . "\n";
}

sub error_in { my @step = @_; return error_at_end(start(@step)) }

sub must
{
	my @step = @_;
	my ($out, $error) = start(@step)->finish;

	die "a step failed: $error" if $error;
	return $out;
}

sub in_both { my @step = @_; return map { must($_, @step) } @databases }

# Session "a" commits when the statement of "b" has ended or waits. Returns the errors of both.
sub race
{
	my ($db, $of_a, $of_b) = @_;
	my $error = error_in($db, 'a', "BEGIN; $of_a");
	my $waiter = start($db, 'b', $of_b);

	sleep(0.002) until $waiter->has_answer || must($db, 'judge', 'SELECT count(*) FROM pg_locks WHERE NOT granted');
	$error .= error_in($db, 'a', 'COMMIT');
	return $error . error_at_end($waiter);
}

# Takes a write's error in each database, and returns whether it has succeeded.
sub compare_errors
{
	my @errors = @_;
	my ($error, $of_twin) = reverse @errors;

	$check_error->($error) if $error && $check_error;
	die "a write fails that the twin takes: $error" if $error && !$of_twin && !$check_error;
	die "a write fails only on the twin: $of_twin" if $of_twin && !$error;
	$count->{ $error ? 'refused' : 'taken' }++;
	return !$error;
}

sub write_both { my @step = @_; return compare_errors(map { error_in($_, @step) } @databases) }

# -------------------------------------------------------------------- scenes

# Creates the table with its first rows and its triggers, and gives the writers "a" and "b" their roles.
sub create_application
{
	# An old snapshot prevents pruning, so that statements meet the rows of both tables in the same order.
	in_both('holder', 'BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT');
	in_both('owner', $_) foreach 'SET ROLE owner', $app->schema;
	in_both('owner', "INSERT INTO t ($OutboxApplication::COLUMNS) VALUES " . join(', ', map { $app->row($_) } 1 .. 4))
	  if !$app->{no_index};
	in_both('owner', $_) foreach $app->triggers;
	in_both($_, 'SET ROLE ' . one_of(qw(writer writer owner NONE))) foreach qw(a b);
	in_both('a', q{SET TimeZone = 'Asia/Tokyo'}) if chance(0.7);
	return;
}

sub fresh_id { return 100 * ++$app->{fresh_ids} + 100 }

sub statement { return $app->statement($file) }

sub isolation_level { return one_of('READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE') }

sub one_statement { return write_both(one_of(qw(a b)), statement()) }

sub transaction
{
	my $name = one_of(qw(a b));

	in_both($name, 'BEGIN ISOLATION LEVEL ' . isolation_level());
	foreach (0 .. rand(4))
	{
		in_both($name, 'SAVEPOINT s');
		in_both($name, write_both($name, statement()) && chance(0.8) ? 'RELEASE s' : 'ROLLBACK TO s');
	}
	return write_both($name, one_of(('COMMIT') x 5, 'ROLLBACK')) if chance(0.8);
	return if !compare_errors(map { error_in($_, $name, "PREPARE TRANSACTION '$_'") } @databases);
	return map { must($_, $name, "COMMIT PREPARED '$_'") } @databases;
}

1;
