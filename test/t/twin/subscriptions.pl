# Drawn subscriptions with failing handlers run under the last release and under this tree. Both give the same
# warnings, hand over and park the same messages in each aggregate's order, and show the same states and verdicts.
#
# TWIN_SEED, TWIN_SCALE and TWIN_RELEASE choose another run. A failure prints its history.

use strict;
use warnings;

use List::Util qw(any);
use OutboxHandlers;
use OutboxSql;
use OutboxSubscribe qw(prepare_publishing);
use OutboxTest;
use OutboxTwin;
use Test::More;

# No subscription is late, however slow the machine is.
my @sides = my ($release, $checkout) = start_sides(extra => "${OutboxHandlers::SETTINGS}outbox.lag_warning = '1d'");
$_->{node}->safe_psql('postgres', $OutboxHandlers::SCHEMA) foreach @sides;

# Calls a function for each side, with that side and its cases.
sub on_both
{
	my ($function) = @_;

	foreach my $side (@sides)
	{
		prepare_publishing(@$side{qw(node nats)});
		$function->($side, @{ $side->{cases} });
	}
	return;
}

# ----------------------------------------------------------------------- views

sub note_answer
{
	my ($side, $case, $said) = @_;

	push @{ $case->{answers} }, lines($side, without_context($said));
	return;
}

# The messages that the handler has got, by aggregate. Timing decides when it gets an unordered message or a
# skipped one that is retried, and which attempt meets the repair.
sub handled
{
	my ($side, $case) = @_;
	my @fates = expected($case);
	my %topics;

	foreach my $line (split(/\n/, sql(qq{
		SELECT sequence, attempt, to_jsonb(message) - 'attempt' FROM effects WHERE stream = '$case->{stream}'
		ORDER BY @{[ $case->{ordered} ? 'n' : 'sequence' ]}})))
	{
		my ($sequence, $attempt, $message) = split(/\|/, $line, 3);
		my $fate = $fates[ $sequence - 1 ];
		my $topic = "handled of aggregate $case->{messages}[ $sequence - 1 ]{aggregate}";

		$topic = "retried message $sequence" if $case->{policy} eq 'skip' && $fate =~ /parked/;
		push @{ $topics{$topic} }, lines($side, $fate =~ /handled/ ? "attempt $attempt: $message" : $message);
	}
	return %topics;
}

# The counters depend on restarts and retries. Which message has failed last depends on timing, and so do the ids
# of parked messages.
sub view_of
{
	my ($side, $case) = @_;
	my $is_over = $case->{is_repaired} || !any { $_ eq 'waiting' } expected($case);
	my $state = columns_of('postgres', 'outbox.subscriptions', qw(since pid rate applied duplicates failures parked),
		$is_over ? () : qw(position pending held lag last_error));
	my $parked = columns_of('postgres', 'outbox.parked_messages', 'id');
	my $its = "stream = '$case->{stream}'";

	use_node($side->{node});
	local $side->{names} = { map { event_id($case, $_) => "<id $_>" } 1 .. $case->{published} };
	my @health = rows_of($side, 'postgres', "SELECT * FROM outbox.health() WHERE detail ~ '\\m$case->{stream}\\M'");

	foreach my $finding (@health)
	{
		# Only a message that waits in the table has its event named. The moment of a crash decides which ones do.
		$finding->{text} =~ s/at sequence (\d+)\K \(event <id \1>\)//;
		$finding->{text} =~ s/another attempt: \K\d+; last error: SQLSTATE \w+ (.*?) at sequence \d+/<failures> $1/;
		$finding->{text} =~ s/discard_parked\('\w+', 'd', \K\d+/<id>/;
	}
	return { handled($side, $case), answers => $case->{answers}, health => \@health,
		state => [ rows_of($side, 'postgres', "SELECT $state FROM outbox.subscriptions WHERE $its") ],
		parked => [ rows_of($side, 'postgres', "SELECT $parked FROM outbox.parked_messages WHERE $its") ] };
}

# ------------------------------------------------------------------- comparing

# Whether the checkout has done all that it can. The model only tells when to compare.
sub has_settled
{
	my ($case) = @_;

	use_node($checkout->{node});
	return !wrong_fates($case) if !$case->{is_repaired};
	return sql("SELECT count(*) FROM effects WHERE stream = '$case->{stream}'") >= $case->{published};
}

sub differences_of
{
	my ($number) = @_;
	my @views = map { view_of($_, $_->{cases}[$number]) } @sides;

	return differences('subscriptions', @views, $checkout->{cases}[$number]);
}

# Workers need time, so a difference counts only if it stays. A case that has failed is left out from then on.
sub compare_cases
{
	my ($name) = @_;
	my $cases = $checkout->{cases};
	my @numbers = my @left = grep { !$cases->[$_]{has_failed} } 0 .. $#$cases;

	within(slack(30), sub { !(@left = grep { !has_settled($cases->[$_]) || differences_of($_) } @left) });
	foreach my $number (@numbers)
	{
		my $case = $cases->[$number];
		my $is_left = any { $_ == $number } @left;
		my @differences = $is_left ? differences_of($number) : ();

		push @differences, 'the checkout has not settled' if $is_left && !has_settled($case);
		$case->{has_failed} = !is_alike("$case->{stream} $name", \@differences, history_of($case));
	}
	return;
}

sub history_of
{
	my @cases = @_;

	return join("\n", $OutboxHandlers::SETTINGS =~ s/^/-- /mgr . "${OutboxHandlers::SCHEMA}RESET ROLE;",
		map { @{ $_->{history} } } @cases);
}

# The findings of health() that name no subscription, and those of lint().
sub compare_verdicts
{
	my ($name) = @_;
	my @views = map { +{ verdicts($_, 'postgres') } } @sides;

	@{ $_->{health} } = grep { $_->{text} !~ /\bs\d+_\d\b/ } @{ $_->{health} } foreach @views;
	return is_alike($name, [ differences('subscriptions', @views, {}) ], history_of(@{ $checkout->{cases} }));
}

# ------------------------------------------------------------------- histories

sub begin_cases
{
	my ($side, @cases) = @_;

	prepare_round(@$side{qw(node nats)}, @cases);
	foreach my $case (@cases)
	{
		note_answer($side, $case, subscribe({ %$case, missing => 0 }, q{'other.>'})) if $case->{wrong_filter};
		note_answer($side, $case, subscribe($case, 'NULL'));
	}
	return;
}

sub subscribe_anew
{
	my ($side, $case) = @_;
	my $call = "SET ROLE app; SELECT outbox.unsubscribe('$case->{stream}', 'd');";
	my $said = error_of($call);

	remember("$call RESET ROLE;", $case);
	note_answer($side, $case, $said);
	note_answer($side, $case, subscribe($case, 'NULL')) if $said !~ /ERROR/;
	return;
}

# What unsubscribe() answers depends on how far the subscription has come, so it must have settled.
sub interrupt
{
	my ($name) = @_;

	compare_cases('before unsubscribe()') if $name eq 'unsubscribe';
	return on_both(sub {
		my ($side, @cases) = @_;
		my %interrupt = interruptions(@$side{qw(node nats)}, sub { subscribe_anew($side, $_) foreach @cases });

		remember("-- the interruption \"$name\" of OutboxHandlers.pm", @cases);
		$interrupt{$name}->();
	});
}

sub compare_forgetting
{
	my ($name) = @_;
	my $case = $checkout->{cases}[0];
	my $call = "SELECT outbox.unsubscribe('$case->{stream}', 'd', forget => true);";
	my @views;

	remember($call, $case);
	on_both(sub { my ($side) = @_; push @views, { forgetting => [ lines($side, without_context(error_of($call))) ] } });
	return is_alike($name, [ differences('subscriptions', @views, {}) ], history_of($case));
}

sub play
{
	my ($seed) = @_;
	my $round = draw_round($seed);

	$_->{cases} = draw_round($seed)->{cases} foreach @sides;
	on_both(\&begin_cases);
	interrupt($_) foreach @{ $round->{early} };
	on_both(sub { my (undef, @cases) = @_; restore_handler($_) foreach grep { $_->{missing} } @cases });
	compare_cases('with its backlog');
	on_both(sub { my (undef, @cases) = @_; publish_up_to($_, 1) foreach @cases });
	interrupt($_) foreach @{ $round->{late} };
	compare_cases("after (@{ $round->{late} })");
	on_both(sub { my (undef, @cases) = @_; repair(@cases); $_->{is_repaired} = 1 foreach @cases });
	compare_cases('after the repair');
	compare_verdicts("seed $seed, the verdicts");
	compare_forgetting("seed $seed, the answer to forgetting");
	return on_both(sub { my ($side, @cases) = @_; end_round($side->{nats}, @cases) });
}

play($_) foreach seeds(2);
end_sides();
done_testing();
