# OutboxContractWaking.pm
#
# The parts of the libraries' suite that test what wakes a worker. Each gets running workers.
# A function begin_...() returns the function that ends its part, so that others can run meanwhile.

package OutboxContractWaking;

use strict;
use warnings;

use Exporter 'import';
use OutboxContractCases;
use OutboxContractChecks;
use OutboxTest;
use PostgreSQL::Test::Utils qw(slurp_file);
use Test::More;

our @EXPORT = qw(begin_waking begin_idling check_polling check_without_listening check_refused_listener);

# The workers have two queues, and poll once an hour. Their first look may find the first message.
sub begin_waking
{
	my ($workers, $node) = @_;

	foreach my $number (1 .. 3)
	{
		$_->put("woken $number/1", [ work() ]) foreach @$workers;
		each_is_done($workers, "new message $number wakes the worker", "woken $number/1");
		$_->put_into_second_queue("second queue $number/1", [ work() ]) foreach @$workers;
		each_is_done($workers, '... also in its second queue', "second queue $number/1");
	}
	$_->put('backs off/1', [ step(fail => 'no') ], [ work() ]) foreach @$workers;
	each_is_done($workers, 'the worker looks when its own retry is due', 'backs off/1');
	$_->put('waits/1', [ step(retry_after => 700) ], [ work() ]) foreach @$workers;
	each_is_done($workers, '... also after RetryAfter', 'waits/1');

	my $listeners = q{FROM pg_stat_activity WHERE usename = 'sleeper' AND query LIKE '%outbox.listen(%'};

	ok(within(slack(30), sub { $node->safe_psql('postgres', "SELECT count(*) $listeners") == @$workers }),
		'each process listens on one connection for both queues');
	$node->safe_psql('postgres', "SELECT pg_terminate_backend(pid, 10000) $listeners");
	$_->put('unheard/1', [ work() ]) foreach @$workers;
	$_->put_into_second_queue('unheard there/1', [ work() ]) foreach @$workers;
	return sub {
		each_is_done($workers, 'a listener that connects again finds what it has missed',
			'unheard/1', 'unheard there/1');
		$_->put('heard/1', [ work() ]) foreach @$workers;
		each_is_done($workers, '... and is woken again', 'heard/1');
		stop_workers($workers);
	};
}

# The worker has the default options, and traces its driver. The server logs the statements of its role.
sub begin_idling
{
	my ($workers, $node) = @_;
	my $polls = sub { scalar(() = slurp_file($node->logfile) =~ /\boutbox\.receive\(/g) };
	my $before = $polls->();

	eventually($workers, 'an idle worker polls', sub { $polls->() > $before + 1 });
	$_->put('traced driver/1', [ work() ]) foreach @$workers;
	each_is_done($workers, '... and handles a message', 'traced driver/1');
	eventually($workers, "... whose statements have the driver's spans", sub { scalar $_->lines('driver_span') });
	return sub {
		# A slow machine only makes the polls fewer. Every 100 ms, there would be twenty.
		eventually($workers, '... but seldom', sub {
			my $since = $polls->();

			return never_within(2, sub { $polls->() > $since + 3 });
		});
		eventually($workers, '... and its polls have no spans of the driver', sub {
			my ($since, $spans) = ($polls->(), scalar $_->lines('driver_span'));

			return within(slack(30), sub { $polls->() > $since + 1 }) && $_->lines('driver_span') == $spans;
		});
		stop_workers($workers);
	};
}

# The workers have the default options.
sub check_polling
{
	my ($workers) = @_;

	$_->put('unannounced/1', [ step(retry_after => 3_600_000) ], [ work() ]) foreach @$workers;
	eventually($workers, 'a message waits', sub { $_->are(q{due_at > now() + '50 min'}, 'unannounced/1') });
	$_->sql('UPDATE outbox.queued_message SET due_at = clock_timestamp() WHERE ' . $_->among('unannounced/1'))
	  foreach @$workers;
	each_is_done($workers, '... and a poll finds it without a notification', 'unannounced/1');
	return;
}

# The workers poll once an hour, and don't listen. The first message is there before they start.
sub check_without_listening
{
	my ($workers) = @_;
	my $count = 0;

	# The look that follows the end of a handler may find the next message.
	eventually($workers, 'a worker that does not listen sleeps through a new message', sub {
		my ($worker, $name) = ($_, 'late ' . ++$count . '/1');

		return 0 if !$worker->have_left('early/1');
		$worker->put($name, [ work() ]);
		return never_within(1, sub { $worker->have_left($name) });
	});
	return;
}

# The connection for listening leads to a proxy that resets it.
sub check_refused_listener
{
	my ($workers, $proxy) = @_;

	eventually($workers, 'a listener tries to connect', sub { $proxy->accepted > 0 });
	$_->put('polled/1', [ work() ]) foreach @$workers;
	each_is_done($workers, '... and without it, the worker polls', 'polled/1');
	each_is($workers, '... and logs no error', sub { scalar grep { $_->{log} eq 'error' } $_->lines('log') }, 0);
	return;
}

1;
