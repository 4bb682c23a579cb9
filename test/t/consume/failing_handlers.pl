# Wherever a message fails, it is counted once and by its cause, its policy applies, and other aggregates go on.
# What succeeds alone is never parked. A rebuilt read model ends like one that was built once. Of two that want
# the same NATS consumer, the first loses nothing, and the second gets nothing.
#
# Each round draws several subscriptions with their backlogs, rewinds and rivals, and what interrupts them.
# OutboxHandlers.pm has the drawing, and its expected() is the model.
# HANDLER_SEED is the first round's seed, and HANDLER_ROUNDS their number.

use strict;
use warnings;

use List::Util qw(any max sum0);
use OutboxHandlers;
use OutboxRivals;
use OutboxSql;
use OutboxTest;
use Test::More;

my @servers = map { OutboxNats->start(program => $_) } undef, $ENV{NEWER_NATS_SERVER} || (),
  $ENV{OUTBOX_TEST_MATRIX} && $ENV{NATS_SERVER_2_10} || ();
my $node = new_cluster('main', extra => $OutboxHandlers::SETTINGS);
use_node($node);
sql($OutboxHandlers::SCHEMA);
create_rival($node, 'shadow');

# Waits until the function finds nothing wrong with any case. A case that has failed is left out from then on.
sub all_come_to
{
	my ($cases, $name, $wrong) = @_;
	my @left = grep { !$_->{has_failed} } @$cases;

	ok(wait_until(30, sub { !(@left = grep { $_->{wrong} = $wrong->($_) } @left) }), $name);
	foreach my $case (@left)
	{
		$case->{has_failed} = 1;
		diag(join(', ', map { "$_ $case->{$_}" } grep { $_ ne 'messages' } sort keys %$case));
		diag('sequence:aggregate:how:times ',
			join(' ', map { join(':', @$_{qw(sequence aggregate how times)}) } @{ $case->{messages} }));
		diag(shown($case, 'subscriptions'));
		diag(join("\n", @{ $case->{history} }));
	}
	return;
}

sub wrong_failures
{
	my ($case) = @_;
	my @fates = expected($case);
	my $failures = sum0(map { /(handled|parked) (\d+)/ ? $2 - ($1 eq 'handled') : 0 } @fates);

	return 0 if $case->{was_missing} || any { $_ eq 'waiting' } @fates;
	return shown($case, 'failures') != $failures && "the view does not show $failures failures";
}

# The first quarter of the messages was older than 0.3 seconds before the subscription began.
sub wrong_lag
{
	my ($case) = @_;
	my @fates = expected($case);
	my ($oldest) = grep { $fates[ $_ - 1 ] eq 'waiting' } 1 .. @{ $case->{messages} } / 4 or return 0;
	my $since = "(SELECT since FROM outbox.handled_by('" . event_id($case, $oldest) . "'))";

	return shown($case, "lag BETWEEN now() - coalesce($since, now()) + '0.2 s' AND now() - to_timestamp($^T - 1)") ne 't'
	  && "the lag is not the age of $oldest";
}

# Only under skip may a message be overtaken, and only if it was parked.
sub wrong_end
{
	my ($case) = @_;
	my @fates = expected($case);
	my @handled = split(/\n/, sql("SELECT sequence FROM effects WHERE stream = '$case->{stream}' ORDER BY n"));
	my @blamed = grep { $_->{how} ne 'exit' && !is_counted($_->{how}) } @{ $case->{messages} }[
	  split(/\n/, sql("SELECT sequence - 1 FROM effects WHERE stream = '$case->{stream}' AND attempt > 1")) ];
	my %last;

	return "an attempt was counted against $blamed[0]{sequence}" if @blamed;
	return "handled are @handled" if "@{[ sort { $a <=> $b } @handled ]}" ne "@{[ 1 .. @fates ]}";
	foreach my $sequence (grep { $case->{policy} ne 'skip' || $fates[ $_ - 1 ] !~ /parked/ } @handled)
	{
		my $aggregate = $case->{messages}[ $sequence - 1 ]{aggregate};

		return "$sequence was overtaken" if $case->{ordered} && $sequence < ($last{$aggregate} // 0);
		$last{$aggregate} = $sequence;
	}
	return shown($case, 'waiting, lag, missed, last_error') ne '0|00:00:00|0|' && 'the view is not clean';
}

sub subscribe_anew
{
	my ($case) = @_;
	my $refusal = error_of("SET ROLE app; SELECT outbox.unsubscribe('$case->{stream}', 'd')");

	return unlike(subscribe($case, 'NULL'), qr/ERROR/, "$case->{stream} subscribes again") if $refusal !~ /ERROR/;
	return ok((any { /parked/ } observed($case)), "$case->{stream}: only parked messages prevent unsubscribe()");
}

sub with_rival { my ($kind, @cases) = @_; return grep { $_->{rival} =~ /^$kind/ } @cases }

# A rival's filter lets the aggregate of the first message through.
sub filter_of_rival
{
	my ($case) = @_;

	return $case->{rival} =~ /filter/ ? "$case->{stream}.$case->{messages}[0]{aggregate}" : '';
}

# An outside client is there first. Unless its filter protects it, it is at work on a message.
sub begin_outside
{
	my ($nats, $case) = @_;
	my $filter = filter_of_rival($case);

	remember("-- an outside client has the consumer, with the filter '$filter'", $case);
	create_outside($nats, $case->{stream}, filter_subject => $filter, ack_wait => 3_600_000_000_000);
	$case->{fetched} = [ $filter ? () : fetch_outside($nats, $case->{stream}, 1) ];
	$case->{consumer} = consumer_state($nats, $case->{stream});
	return;
}

# It acknowledges nothing, so that the subscription can still get every message.
sub end_outside
{
	my ($nats, $case) = @_;
	my $stream = $case->{stream};
	my $take_over = "SELECT outbox.take_over_consumer('$stream', 'd');";
	my @wanted = grep { !filter_of_rival($case) || $_->{aggregate} == $case->{messages}[0]{aggregate} }
	  @{ $case->{messages} }[ 0 .. $case->{published} - 1 ];

	ok(waits_for_consumer($node, 'postgres', $stream, 'another client'), "$stream waits for the outside client");
	is_deeply(consumer_state($nats, $stream)->{$_}, $case->{consumer}{$_}, "$stream: '$_' of its consumer stays")
	  foreach qw(created config);
	wait_until(30, sub { push(@{ $case->{fetched} }, fetch_outside($nats, $stream, 1000)) >= @wanted });
	is_deeply($case->{fetched}, [ map { $_->{sequence} } @wanted ],
		"$stream: and which gets exactly its messages");
	is(shown($case, 'applied + failures'), 0, "$stream: the handler has got none");
	remember($take_over, $case);
	return sql($take_over);
}

# A second database comes when the subscriptions run. Its ack_wait outlasts each of their interruptions.
sub begin_shadows
{
	my @cases = @_;

	foreach my $case (@cases)
	{
		my $call = sprintf(q{SELECT outbox.subscribe('%s', 'd', 'handle', nullif('%s', ''), ack_wait => '1 h');},
			$case->{stream}, filter_of_rival($case));

		remember("-- in a second database: $call", $case);
		sql_in('shadow', $call);
	}
	return check_shadows(@cases);
}

sub check_shadows
{
	my @cases = @_;

	ok(waits_for_consumer($node, 'shadow', $_->{stream}, 'belongs to another database'),
		"$_->{stream}: a second database waits")
	  foreach @cases;
	return is(sql_in('shadow', 'SELECT count(*) FROM effects'), 0, 'the second database has handled nothing');
}

sub rewind_cases
{
	my ($moment, @cases) = @_;

	foreach my $case (grep { $_->{"rewind_$moment"} } @cases)
	{
		wait_until(30, sub { shown($case, 'position') ne '' }) or die 'the subscription does not connect';
		like(rewind($case, $case->{"rewind_$moment"}), $case->{retention} eq 'limits' ? qr/^$/ : qr/acknowledged/,
			"$case->{stream}: only a work queue refuses a rewind");
	}
	return;
}

sub begin_cases
{
	my ($nats, @cases) = @_;
	my @filtered = grep { $_->{wrong_filter} } @cases;

	prepare_round($node, $nats, @cases);
	begin_outside($nats, $_) foreach with_rival('outside', @cases);
	subscribe({ %$_, missing => 0 }, q{'other.>'}) foreach @filtered;
	all_come_to(\@filtered, 'a filter outside the stream is reported',
		sub { shown($_[0], 'state, last_error') !~ /^not connected.*filter/ });
	foreach my $case (@cases)
	{
		my $said = subscribe($case, 'NULL');

		is_deeply([ map { !!($said =~ $_) } qr/ERROR/, qr/WARNING.*$case->{policy}/ ],
			[ !1, !$case->{ordered} && $case->{policy} ne 'skip' ],
			"$case->{stream}: a warning names a policy without order") or diag($said);
	}
	end_outside($nats, $_) foreach with_rival('outside', @cases);
	return;
}

sub play
{
	my ($seed) = @_;
	my $nats = $servers[ $seed % @servers ];
	my $round = draw_round($seed);
	my @cases = @{ $round->{cases} };
	my @early = @{ $round->{early} };
	my @late = @{ $round->{late} };
	my %interrupt = interruptions($node, $nats, sub { subscribe_anew($_) foreach @cases });
	my @missing = grep { $_->{missing} } @cases;

	note("HANDLER_SEED=$seed: interrupted early by (@early), and later by (@late)");
	begin_cases($nats, @cases);
	foreach my $step (sub { }, @interrupt{@early})
	{
		$step->();
		all_come_to(\@missing, "seed $seed: a missing handler is tried again",
			sub { (shown($_[0], 'failures') || 0) < 9 });
	}
	restore_handler($_) foreach @missing;
	all_come_to(\@cases, "seed $seed: each message meets its fate after (@early)", \&wrong_fates);
	all_come_to(\@cases, "seed $seed: the figures are right", sub { wrong_lag(@_) || !@early && wrong_failures(@_) });
	begin_shadows(with_rival('database', @cases));
	publish_up_to($_, 1) foreach @cases;
	rewind_cases('failing', @cases);
	$_->() foreach @interrupt{@late};
	all_come_to(\@cases, "seed $seed: so do later messages, after (@late)", \&wrong_fates);
	repair(@cases);
	rewind_cases('repaired', @cases);
	all_come_to(\@cases, "seed $seed: after the repair, each is handled once and in order", \&wrong_end);
	check_shadows(with_rival('database', @cases));
	sql_in('shadow', q{SELECT outbox.unsubscribe(stream, 'd') FROM outbox.subscriptions});
	return end_round($nats, @cases);
}

play(($ENV{HANDLER_SEED} // 2) + $_) foreach 0 .. ($ENV{HANDLER_ROUNDS} // max(2, scalar @servers)) - 1;
check_no_crash($node);
done_testing();
