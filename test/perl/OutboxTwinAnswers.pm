# OutboxTwinAnswers.pm
#
# Fixed histories for the twin. Each ends in a short answer, which is the same on both sides, or OutboxDifferences.pm
# has both answers.
#
#   compare_answers('defaults', \@sides, 'a dropped table' => sub { answer_to($_[0], 'DROP TABLE t') });

package OutboxTwinAnswers;

use strict;
use warnings;

use Exporter 'import';
use IPC::Run;
use List::Util qw(pairs);
use OutboxSource;
use OutboxTest;
use OutboxTwin;
use PostgreSQL::Test::Utils qw(slurp_file);
use Test::More;

our @EXPORT = qw(compare_answers answer_to kit_answer_to command_answer_to add_kit sql_on await_on);

sub sql_on { my ($side, $query) = @_; return $side->{node}->safe_psql('postgres', $query) }

sub await_on
{
	my ($side, $query) = @_;

	return wait_for_query($side->{node}, 'postgres', $query) || die "the $side->{name} does not get there";
}

# Gives a side the database "shop" of OutboxSource.pm, with its own kit.
sub add_kit
{
	my ($side) = @_;
	my $kit = $side->{name} eq 'release' ? "$ENV{OUTBOX_RELEASES}/$side->{version}/outbox-source.sql" : kit_file();

	add_source($side->{node}, kit => 0);
	source_sql($side->{node}, 'owner', slurp_file($kit));
	return source_sql($side->{node}, 'owner',
		q{SELECT outbox.grant_producer('app'), outbox.grant_consumer('app'), outbox.grant_bridge('sidecar')});
}

# The rows of these statements, and the SQLSTATE that ends them. Their transaction is rolled back.
sub answer_to
{
	my ($side, $statements, $db) = @_;
	my (undef, $out, $error) =
	  $side->{node}->psql($db // 'postgres', "\\set VERBOSITY sqlstate\nBEGIN; $statements; ROLLBACK;");

	return join(' ', split(' ', $out), $error =~ /ERROR: +(\w{5})/ ? "error $1" : 'done');
}

sub kit_answer_to { my ($side, $statements) = @_; return answer_to($side, "SET ROLE owner; $statements", 'shop') }

# The number of events in a dry run of the side's outbox-replay, or its exit status and the first words of its error.
sub command_answer_to
{
	my ($side, @arguments) = @_;
	my $said;

	return ($said =~ /^all +(\d+)/m)[0] . ' done'
	  if IPC::Run::run([ $side->{command}, @arguments ], '&>', \$said);
	my $status = $? >> 8;
	my ($words) = $said =~ /^outbox-replay: (?:.*?ERROR: +)?((?:\S+ ){4}\S+)/m;

	return "exit $status: " . ($words // $said);
}

# A test point for each pair of a name and a function, which plays a history on one side and returns its answer.
sub compare_answers
{
	my ($part, $sides, @histories) = @_;

	foreach my $pair (pairs @histories)
	{
		my ($name, $history) = @$pair;
		my @answers = map { scalar $history->($_) } @$sides;
		my @views = map { +{ $name => [ { text => $_ } ] } } @answers;

		note("$name: " . join(' / ', @answers));
		is_alike($name, [ differences($part, @views, {}) ], "-- $part.pl has this history.");
	}
	return;
}

1;
