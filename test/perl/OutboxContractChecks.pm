# OutboxContractChecks.pm
#
# Checks on several workers of OutboxContractWorker at once. Each is one test for each worker.

package OutboxContractChecks;

use strict;
use warnings;

use Exporter 'import';
use List::Util qw(uniq);
use OutboxTest;
use Test::More;

our @EXPORT = qw(eventually each_is each_is_done stop_workers);

# Waits until the condition, which gets the worker as $_, has been true for each worker.
sub eventually
{
	my ($workers, $name, $condition, $seconds) = @_;
	my %has_held;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	within(slack($seconds // 30), sub {
		# Nothing changes any more for a program that has ended.
		my @running = grep { $_->is_running } @$workers;

		$has_held{$_} ||= $condition->() foreach @$workers;
		return !grep { !$has_held{$_} } @running;
	});
	ok($has_held{$_}, $_->label . ": $name") or diag($_->describe) foreach @$workers;
	return;
}

sub each_is
{
	my ($workers, $name, $question, $expected) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	is(scalar $question->(), $expected, $_->label . ": $name") foreach @$workers;
	return;
}

# Waits until the messages have left their queues, and compares their effects with those of work().
sub each_is_done
{
	my ($workers, $name, @messages) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	eventually($workers, $name, sub { $_->have_left(@messages) });
	foreach my $case (uniq map { s{/\d+$}{}r } @messages)
	{
		my @numbers = map { m{^\Q$case\E/(\d+)$} } @messages;
		my $expected = join(' ', map { "$_:ab" } @numbers) . ', ' . @numbers . ' events';

		each_is($workers, "... and \"$case\" has each effect once", sub { $_->effects_of($case) }, $expected);
	}
	return;
}

sub stop_workers
{
	my ($workers) = @_;

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	$_->signal('TERM') foreach @$workers;
	eventually($workers, 'SIGTERM ends the program with 0', sub { !$_->is_running && $_->status == 0 });
	$_->signal('KILL') foreach @$workers;
	return;
}

1;
