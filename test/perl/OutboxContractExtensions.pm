# OutboxContractExtensions.pm
#
# The parts of the libraries' suite in which an application adds to a library: hooks, handlers for an aggregate type,
# a second worker, probes, and a test of its own. Each gets running workers.

package OutboxContractExtensions;

use strict;
use warnings;

use Exporter 'import';
use OutboxContractCases;
use OutboxContractChecks;
use Test::More;

our @EXPORT = qw(check_hooks check_hooks_of_batches check_rival check_probes check_listing check_refused_listing);

my @written = (step(write => 'a'), step(write => 'b'), step(enqueue => 'issued'));

sub _check_aggregate_types
{
	my ($workers) = @_;

	foreach my $worker (@$workers)
	{
		my $payload = $worker->payload(\@written);

		$worker->sql($worker->put_statement('parcel/1', $payload, aggregate_type => 'parcel')
			  . $worker->put_statement('order/1', $payload));
	}
	eventually($workers, 'two aggregate types share an event type', sub { $_->have_left('parcel/1', 'order/1') });
	each_is($workers, '... and the more exact registration wins',
		sub { join('; ', $_->effects_of('parcel'), $_->effects_of('order')) =~ tr/()[]//dr },
		'1:pab, 1 events; 1:ab, 1 events');
	return;
}

# The workers have the options "hooks" and "parcels".
sub check_hooks
{
	my ($workers) = @_;
	my @failing = ([ @written, step(fail => 'no') ], \@written);
	my %case_of = (
		'a failed handler' => [ undef, @failing ],
		'a hook that skips its handler' => [ 'skips', \@written ],
		"a hook that swallows its handler's error" => [ 'swallows', @failing ],
		'a hook that fails after its handler' => [ 'fails', \@written ]);
	my @cases = sort keys %case_of;

	$_->put('hooked/1', \@written) foreach @$workers;
	eventually($workers, 'a message passes the hooks', sub { $_->have_left('hooked/1') });
	each_is($workers, '... in their order, and in its transaction',
		sub { $_->effects_of('hooked') }, '1:([ab]), 1 events');
	foreach my $number (0 .. $#cases)
	{
		my ($hook, @attempts) = @{ $case_of{ $cases[$number] } };
		my ($case, %headers) = ("careless $number", $hook ? (hook => $hook) : ());

		$_->sql($_->put_statement("$case/1", $_->payload(@attempts), headers => \%headers)) foreach @$workers;
		eventually($workers, "$cases[$number] consumes no event", sub { $_->have_left("$case/1") });
		each_is($workers, '... and leaves no row',
			sub { $_->effects_of($case) . ' in attempt ' . $_->attempts_of("$case/1") },
			'1:([ab]), 1 events in attempt 2');
	}
	_check_aggregate_types($workers);
	return;
}

# The workers also take batches.
sub check_hooks_of_batches
{
	my ($workers) = @_;

	$_->put_all(map { [ "hooked/$_", \@written ] } 1, 2) foreach @$workers;
	eventually($workers, 'a batch passes the hooks', sub { $_->have_left('hooked/1', 'hooked/2') });
	each_is($workers, '... once', sub { $_->effects_of('hooked') }, '1:([ab]) 2:ab, 2 events');
	_check_aggregate_types($workers);
	return;
}

# The workers have the option "rival".
sub check_rival
{
	my ($workers) = @_;
	my @messages = map { "contested $_/1" } 1 .. 8;

	eventually($workers, 'a second worker with other handlers is refused, and told what to do',
		sub { scalar grep { $_->{refused} =~ /its own queue/ } $_->lines('refused') });
	$_->put_all(map { [ $_, [ work() ] ] } @messages) foreach @$workers;
	each_is_done($workers, '... and the first gets all messages', @messages);
	return;
}

# What the probes have answered, in order.
sub _states
{
	my ($worker) = @_;

	return join(' ', map { !$_->{alive} ? 'dead' : $_->{ready} ? 'ready' : 'alive' } $worker->lines('alive'));
}

# The workers have the option "probes", and connect through the proxy.
sub check_probes
{
	my ($workers, $proxy) = @_;

	eventually($workers, 'a worker is ready once it has received', sub { _states($_) =~ /ready$/ });
	eventually($workers, '... and says that it has started', sub { scalar $_->lines('info') });
	$proxy->mode('cut');
	eventually($workers, 'without its database, it is alive but not ready', sub { _states($_) =~ /ready alive$/ });
	$proxy->mode('forward');
	eventually($workers, '... and then ready again', sub { _states($_) =~ /ready alive ready$/ });
	my %said = map { $_ => scalar $_->lines('info') } @$workers;

	stop_workers($workers);
	each_is($workers, 'after its stop, it is not alive',
		sub { _states($_) =~ s/^(?:dead )?(?:alive )?//r =~ s/alive dead$/dead/r }, 'ready alive ready dead');
	each_is($workers, '... and says that it has stopped', sub { $_->lines('info') > $said{$_} }, 1);
	return;
}

sub _check_no_event_stays
{
	my ($workers) = @_;

	each_is($workers, '... and no event stays',
		sub { $_->sql("SELECT count(*) FROM outbox.events WHERE aggregate_id = '@{[ $_->queue ]}'") }, 0);
	return;
}

# The programs have the option "listEvents", and the role of a reader. Their databases have other events.
sub check_listing
{
	my ($workers) = @_;

	eventually($workers, 'a test lists what it has enqueued', sub { !$_->is_running && $_->status == 0 });
	foreach my $worker (@$workers)
	{
		my @expected = map { { type => "step$_", aggregateId => $worker->queue, payload => { n => $_ } } } 1, 2;

		is_deeply([ map { $_->{enqueued} } $worker->lines('enqueued') ], [ \@expected ],
			$worker->label . ': ... in order, with the payloads, and nothing else');
	}
	_check_no_event_stays($workers);
	return;
}

# The same programs have the role of a mere producer.
sub check_refused_listing
{
	my ($workers) = @_;

	eventually($workers, 'a mere producer cannot list its events', sub { !$_->is_running && $_->status == 0 });
	each_is($workers, '... and is told of grant_reader()',
		sub { scalar grep { $_->{refused} =~ /\bgrant_reader\b/ } $_->lines('refused') }, 1);
	_check_no_event_stays($workers);
	return;
}

1;
