# OutboxContractHandlers.pm
#
# The parts of the libraries' suite in which handlers cause the trouble. Each gets running workers.

package OutboxContractHandlers;

use strict;
use warnings;
use utf8;

use Exporter 'import';
use List::Util qw(pairkeys);
use OutboxContractCases;
use OutboxContractChecks;
use Test::More;

our @EXPORT =
  qw(check_seal check_errors check_steering check_signals check_outside check_hanging check_timeout check_leniency);
our @EXPORT_OK = qw(cases_of handle_cases measurements);

my $has_failed = 'failed_at IS NOT NULL AND NOT leased';

sub cases_of
{
	my ($worker) = @_;
	my %cannot_pass = cannot_pass($worker->client);

	return grep { !$cannot_pass{$_} } pairkeys(careless_cases());
}

# The late branches write once while the pool is idle, and once while other messages have all places.
sub _let_late_branches_write
{
	my ($workers) = @_;
	my @busy = map { "busy $_/1" } 1 .. 4;

	$_->open_gate('idle') foreach @$workers;
	eventually($workers, 'a late branch ends', sub { $_->has_noted('fails before a late branch/1', 'ended') });
	$_->put_all(map { [ $_, [ step(note => 'began'), step(wait => 'free'), work() ] ] } @busy) foreach @$workers;
	eventually($workers, 'no place is lost', sub { my $worker = $_; !grep { !$worker->has_noted($_, 'began') } @busy });
	$_->open_gate('busy') foreach @$workers;
	eventually($workers, 'a kept handle is used', sub { $_->has_noted('keeps its handle/1', 'ended') });
	$_->open_gate('free') foreach @$workers;
	each_is_done($workers, 'the messages beside it are handled', @busy);
	each_is($workers, '... at their first attempt', sub { $_->attempts_of(@busy) }, '1');
	return;
}

# Handles two messages of each case whose name matches.
sub handle_cases
{
	my ($workers, $pattern) = @_;
	my %steps_of = careless_cases();
	my %cases_of = map { $_ => [ grep { $_ =~ $pattern } cases_of($_) ] } @$workers;

	foreach my $worker (@$workers)
	{
		$worker->put_all(
			map { ([ "$_/1", $steps_of{$_}, [ work() ] ], [ "$_/2", [ work() ] ]) } @{ $cases_of{$worker} });
	}
	eventually($workers, 'careless handlers empty the queue', sub { $_->have_left(map { "$_/2" } @{ $cases_of{$_} }) });
	return;
}

# A driver can take a statement for prepared although the library has refused it. Npgsql prepares one at its fifth use.
# There are enough sound messages to reach each session of the pool.
sub _check_refused_statement
{
	my ($workers) = @_;
	my $statement = step(sql => q{SELECT 'is refused at first'});
	my $tries = step(try => ($statement) x 4);
	my @sound = map { "after a refusal $_/1" } 1 .. 40;

	$_->put_all([ 'refusal/1', [ step(sql => 'ROLLBACK'), $tries, $statement ], [ work() ] ]) foreach @$workers;
	eventually($workers, 'a handler repeats a refused statement', sub { $_->have_left('refusal/1') });
	$_->put_all(map { [ $_, [ $statement, work() ] ] } @sound) foreach @$workers;
	each_is_done($workers, '... and later handlers can send it', @sound);
	each_is($workers, '... in their first attempt', sub { $_->attempts_of(@sound) }, '1');
	return;
}

sub check_seal
{
	my ($workers) = @_;
	my $late = qr/late branch|keeps its handle/;
	my @preparing = grep { $_->label =~ /_prepared$/ } @$workers;

	_check_refused_statement(\@preparing) if @preparing;

	# These come last, because another case could close the connections that they keep.
	handle_cases($workers, qr/^(?!.*$late)/);
	handle_cases($workers, $late);
	_let_late_branches_write($workers);
	foreach my $worker (@$workers)
	{
		my @cases = cases_of($worker);

		is($worker->effects_of($_), '1:ab 2:ab, 2 events', $worker->label . ": \"$_\" has each effect once, in order")
		  foreach @cases;
		is($worker->attempts_of((map { "$_/2" } @cases), map { "$_/1" } grep { /^sound / } @cases), '1',
			$worker->label . ': sound handlers need one attempt');
	}
	each_is($workers, 'no other row is written', sub { $_->sql('SELECT count(*) FROM strays') }, 0);
	return;
}

sub _check_causes
{
	my ($workers) = @_;
	my $wrapped = step(wrap => step(fail => 'the innermost cause'));

	$_->put_all([ 'cause/1', [ step(wrap => $wrapped) ] ], [ 'group/1', [ step(group => $wrapped) ] ])
	  foreach @$workers;
	eventually($workers, 'the recorded error has its innermost cause',
		sub { $_->are(q{last_error LIKE '%the innermost cause%'}, 'cause/1', 'group/1') });
	$_->discard('cause/1', 'group/1') foreach @$workers;
	return;
}

sub _check_child
{
	my ($workers) = @_;

	$_->put_all([ 'child/1', [ step('child'), work() ] ], [ 'child/2', [ work() ] ]) foreach @$workers;
	each_is_done($workers, "the end of a handler's child process does not stop the worker", 'child/1', 'child/2');
	each_is($workers, '... and costs no attempt', sub { $_->attempts_of('child/1', 'child/2') }, '1');
	return;
}

sub check_errors
{
	my ($workers) = @_;
	my $held = [ step(wait => 'errors'), work() ];
	my @throwing = ('odd text/1', 'long text/1', 'odd error/1');
	my @unusable = ('unknown type/1', 'wrong payload/1');
	my $extreme = '"deep": ' . ('[' x 1000) . (']' x 1000) . ', "huge": 1e5000, "attempts": [[]]';

	foreach my $worker (@$workers)
	{
		$worker->put_all(
			[ 'odd text/1', [ step(fail => q{odd <nul> <surrogate> é ' \\ $1 ? {0} %s end}) ], $held ],
			[ 'long text/1', [ step(fail => 'long ' . ('😀' x 3000)) ], $held ],
			[ 'odd error/1', [ step('fail_oddly') ], $held ]);
		$worker->sql($worker->put_statement('unknown type/1', $worker->payload([ work() ]), type => 'unknown')
			  . $worker->put_statement('wrong payload/1', '{"attempts": 7}')
			  . $worker->put_statement('extreme payload/1', "{$extreme}"));
	}
	eventually($workers, 'whatever a handler throws is recorded',
		sub { $_->are(q{attempts = 2 AND last_error NOT LIKE 'the handler neither%'}, @throwing) });
	eventually($workers, '... with its text',
		sub { $_->are(q{last_error LIKE U&'%odd _ _ \00E9 '' \\\\\\\\ $1 ? {0} _s end%'}, 'odd text/1') });
	$_->open_gate('errors') foreach @$workers;
	each_is_done($workers, '... and the messages are retried', @throwing);
	eventually($workers, 'an unknown type and a wrong payload fail', sub { $_->are($has_failed, @unusable) });
	eventually($workers, 'an extreme payload is handled or fails',
		sub { $_->have_left('extreme payload/1') || $_->are($has_failed, 'extreme payload/1') });
	$_->discard(@unusable, 'extreme payload/1') foreach @$workers;
	each_is($workers, 'an unknown type reaches no handler',
		sub { $_->effects_of('unknown type') }, 'nothing, 0 events');
	_check_causes($workers);
	_check_child($workers);
	return;
}

sub check_steering
{
	my ($workers) = @_;
	my ($retry, $park) = (step(retry_after => 3_600_000), step(park => 'hopeless'));
	my $waits = q{attempts = 1 AND NOT leased AND due_at - now() BETWEEN '50 min' AND '1 hour'};
	my $is_parked = q{attempts = 1 AND parked AND last_error LIKE '%hopeless%'};

	foreach my $worker (@$workers)
	{
		$worker->put_all(
			[ 'retry/1', [ work(), $retry ] ], [ 'retry/2', [ work() ] ],
			[ 'park/1', [ work(), $park ] ], [ 'park/2', [ work() ] ],
			[ 'wrapped retry/1', [ work(), step(wrap => step(wrap => $retry)) ] ],
			[ 'wrapped park/1', [ work(), step(wrap => $park) ] ],
			[ 'park in a group/1', [ work(), step(group => step(wrap => $park)) ] ],
			[ 'late retry/1', [ work(), step(wait => 'lease'), $retry ] ],
			[ 'late park/1', [ work(), step(wait => 'lease'), $park ] ]);
	}
	eventually($workers, 'RetryAfter chooses the wait, and counts', sub { $_->are($waits, 'retry/1') });
	eventually($workers, 'Park parks at once', sub { $_->are($is_parked, 'park/1') });
	eventually($workers, "both also steer as another error's cause",
		sub { $_->are($waits, 'wrapped retry/1') && $_->are($is_parked, 'wrapped park/1', 'park in a group/1') });
	eventually($workers, 'RetryAfter is logged as a warning',
		sub { join(' ', map { $_->{log} } $_->log_of('retry/1')) eq 'warning' });
	eventually($workers, 'two handlers outlast their leases',
		sub { $_->are('leased AND due_at < now()', 'late retry/1', 'late park/1') });
	# The queue gives such a handler one second, so the programs don't compete for the processors.
	foreach my $worker (@$workers)
	{
		$worker->open_gate('lease');
		eventually([$worker], '... and RetryAfter and Park still hold',
			sub { $_->are($waits, 'late retry/1') && $_->are($is_parked, 'late park/1') });
	}
	foreach my $case ('retry', 'park', 'late retry', 'late park')
	{
		each_is($workers, "\"$case\" leaves nothing", sub { $_->effects_of($case) }, 'nothing, 0 events');
	}
	return;
}

sub measurements
{
	my ($worker, $name) = @_;

	return grep {
		$_->{metric} eq $name && $_->{attributes}{'messaging.system'}
		  && $_->{attributes}{'messaging.destination.name'} eq $worker->queue
	} $worker->lines('metric');
}

sub _check_log_and_traces
{
	my ($worker, $trace) = @_;
	my ($entry) = $worker->log_of('traced/1');
	my $aggregate = $worker->aggregate_of('traced');
	my @spans = grep { $_->{trace} eq $trace } $worker->lines('span');
	my $process = 'process ' . $worker->queue;

	is_deeply(
		[ @$entry{qw(log queue eventType aggregateType aggregateId attempt error)} ],
		[ 'error', $worker->queue, 'run', 'order', $aggregate, 1, 'no customer' ],
		$worker->label . ': the log entry of a failure has its fields');
	is(join(', ', map { $_->{span} . ($_->{failed} ? ' failed' : '') } @spans), "$process failed, $process",
		$worker->label . ": each attempt has a span in the producer's trace");
	is(scalar(grep { $_->{span} ne $process } $worker->lines('span')), 0, $worker->label . ': ... and polls have none');
	foreach my $type (qw(issued by_sql))
	{
		my $query = "SELECT e::text FROM outbox.events e WHERE aggregate_id = '$aggregate' AND event_type = '$type'";

		like($worker->sql($query), qr/00-$trace-/, $worker->label . ": the handler's event $type continues the trace");
	}
	return;
}

sub _can
{
	my ($worker, $case) = @_;
	my %cannot_pass = cannot_pass($worker->client);

	return !$cannot_pass{$case};
}

# The first attempt has these steps, and the second only waits. A client can wrap the refusal, so the recorded error
# is judged, which has its causes.
sub _check_refused
{
	my ($workers, $case, @steps) = @_;

	$_->put("$case/1", \@steps, [ step(wait => $case) ]) foreach @$workers;
	eventually($workers, "$case fails its attempt", sub { $_->are(q{last_error ILIKE '%transaction%'}, "$case/1") });
	$_->open_gate($case) foreach @$workers;
	eventually($workers, '... and is retried', sub { $_->have_left("$case/1") });
	each_is($workers, '... and leaves nothing', sub { $_->effects_of($case) }, 'nothing, 0 events');
	return;
}

# These steps do what they should, although their attempt then fails.
sub _check_lasting
{
	my ($workers, $case, $effects, @steps) = @_;

	$_->put("$case/1", [ step(write => 'x'), @steps, step(fail => 'on purpose') ], []) foreach @$workers;
	eventually($workers, "$case passes",
		sub { $_->have_left("$case/1") && grep { $_->{error} eq 'on purpose' } $_->log_of("$case/1") });
	each_is($workers, '... and outlasts the rollback', sub { $_->effects_of($case) }, $effects);
	return;
}

sub _check_lazy_work
{
	my ($workers) = @_;

	$_->put('lazy/1', [ step(lazy => work()) ], [ work() ]) foreach @$workers;
	each_is_done($workers, 'work that a handler returns without running it is not lost', 'lazy/1');
	each_is($workers, '... but fails its attempt', sub { $_->attempts_of('lazy/1') }, '2');
	eventually($workers, '... for that reason', sub { grep { $_->{error} =~ /\breturned\b/ } $_->log_of('lazy/1') });
	return;
}

# What a handler, and other code of its process, may do outside the handler's transaction.
sub check_outside
{
	my ($workers) = @_;
	my ($read, $write, $event) = (step('read_outside'), step(write_outside => 'a'), step(enqueue_outside => 'issued'));
	my @with_steps = grep { _can($_, 'has the steps of the part outside') } @$workers;
	my @seeing = grep { _can($_, 'sees a write outside') } @with_steps;

	_check_refused($workers, 'an event without a transaction', $event);
	_check_refused(\@seeing, 'a write outside', step(write => 'x'), $write);
	_check_refused(\@seeing, 'a caught refusal', step(write => 'x'), step(try => $write));
	_check_refused(\@seeing, 'a write after a meant call', step(meant => $read), $write);

	_check_lasting(\@with_steps, 'a meant write', '1:a, 1 events', step(meant => $write, $event));
	_check_lasting(\@with_steps, 'a request beside a handler', '1:a, 1 events',
		$read, step(request => $read, $write, step(enqueue => 'issued')));
	_check_lazy_work(\@with_steps);
	return;
}

sub _check_derived_id
{
	my ($workers) = @_;

	$_->put('derives/1', [ (step(derive => 'billed é')) x 2 ]) foreach @$workers;
	eventually($workers, 'a handler enqueues twice with a derived id', sub { $_->have_left('derives/1') });
	each_is($workers, "... which is one event, with the manual's id and its options", sub {
		$_->sql(<<"SQL");
SELECT event_id = md5(U&'billed \\00E9 @{[ $_->id_of('derives/1') ]}')::uuid, not_before = '2100-01-01 00:00Z',
	occurred_at = '2000-01-01 00:00Z', subject, priority, aggregate_version, content_type, dataschema, headers ->> 'a'
FROM outbox.events WHERE aggregate_id = '@{[ $_->aggregate_of('derives') ]}'
SQL
	}, 't|t|t|outbox.derived|5|7|application/x+json|urn:derived|b');
	return;
}

# The log, traces and metrics.
sub check_signals
{
	my ($workers) = @_;
	my $trace = '0af7651916cd43dd8448eb211c80319c';

	foreach my $worker (@$workers)
	{
		my $aggregate = $worker->aggregate_of('traced');
		my $by_sql = step(sql => "SELECT outbox.enqueue('invoice', '$aggregate', 'by_sql', jsonb_build_object())");
		my $payload = $worker->payload([ step(fail => 'no customer') ], [ $by_sql, work() ]);

		$worker->sql($worker->put_statement('traced/1', $payload,
			headers => { traceparent => "00-$trace-b7ad6b7169203331-01" }));
	}
	each_is_done($workers, 'a traced message is handled', 'traced/1');
	eventually($workers, '... and its spans end', sub { 2 <= grep { $_->{trace} eq $trace } $_->lines('span') });
	_check_log_and_traces($_, $trace) foreach @$workers;
	eventually($workers, 'messages are counted', sub { measurements($_, 'messaging.client.consumed.messages') > 0 });
	eventually($workers, 'failed and successful attempts have durations', sub {
		my @durations = measurements($_, 'messaging.process.duration');
		my $failed = grep { $_->{attributes}{'error.type'} } @durations;

		return $failed > 0 && $failed < @durations;
	});
	_check_derived_id($workers);
	return;
}

# The server ends the transactions of more hanging handlers than the worker has places or connections.
sub check_hanging
{
	my ($workers) = @_;
	my @begin = (step(write => 'a'), step(sql => 'SET LOCAL idle_in_transaction_session_timeout = 200'));
	my @hanging = map { "hanging $_/1" } 1 .. 6;

	foreach my $worker (@$workers)
	{
		$worker->put_all([ 'heedful/1', [ @begin, step('await_cancel') ], [ work() ] ],
			map { [ $_, [ @begin, step('hang') ], [ work() ] ] } @hanging);
	}
	each_is_done($workers, 'a handler whose transaction is over frees its place', 'heedful/1', @hanging);
	eventually($workers, '... and is cancelled', sub { $_->has_noted('heedful/1', 'cancelled') });
	eventually($workers, '... and logged', sub { scalar $_->log_of($hanging[0]) });
	return;
}

# The workers have a timeout, two places, three connections, and queues that park after four attempts.
sub check_timeout
{
	my ($workers) = @_;
	my ($write, $stray) = (step(write => 'a'), step(write => 'x'));
	my @late = (step(wait => 'late'), step(try => $stray, step('reconnect'), $stray, step('commit')));

	foreach my $worker (@$workers)
	{
		$worker->put_all(
			[ 'for ever/1', [ $write, step('hang') ] ],
			[ 'in a statement/1', [ $write, step(sql => 'SELECT pg_sleep(3600)') ], [ work() ] ],
			[ 'heedful/1', [ $write, step('await_cancel') ], [ work() ] ],
			[ 'late/1', [ $write, @late, step(note => 'ended') ], [ work() ] ]);
	}
	each_is_done($workers, 'the timeout ends transactions', 'in a statement/1', 'heedful/1', 'late/1');
	eventually($workers, '... and cancels their handlers', sub { $_->has_noted('heedful/1', 'cancelled') });
	eventually($workers, '... and their statements',
		sub { $_->sql(q{SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(3600)'}) == 0 });
	$_->open_gate('late') foreach @$workers;
	eventually($workers, 'a handler goes on after its timeout', sub { $_->has_noted('late/1', 'ended') });
	each_is($workers, '... and writes nothing', sub { $_->effects_of('late') }, '1:ab, 1 events');
	eventually($workers, 'a message that always hangs is parked with its own error',
		sub { $_->are(q{parked AND attempts = 4 AND last_error NOT LIKE 'the handler neither%'}, 'for ever/1') });
	$_->put('afterwards/1', [ work() ]) foreach @$workers;
	each_is_done($workers, '... and has kept no place', 'afterwards/1');
	return;
}

# The workers have the option "lenient", and a role with unusual defaults.
sub check_leniency
{
	my ($workers) = @_;

	# The workers take turns, because SERIALIZABLE can fail the attempts of any two handlers that run at once.
	foreach my $worker (@$workers)
	{
		my $payload = $worker->payload([ work() ]);

		$worker->sql($worker->put_statement('ignored/1', $payload, type => 'unknown')
			  . $worker->put_statement('ignored/2', $payload, type => 'unknown')
			  . $worker->put_statement('ignored/3', $payload, type => 'misspelt'));
		eventually([$worker], 'an unknown type can be ignored', sub { $_->have_left(map { "ignored/$_" } 1 .. 3) });
	}
	eventually($workers, '... and the first event of each type is logged', sub {
		my $worker = $_;

		return join(' ', map { "$_->{log} $_->{eventType}" } map { $worker->log_of("ignored/$_") } 1 .. 3) eq
		  'warning unknown warning misspelt';
	});
	each_is($workers, '... and reaches no handler', sub { $_->effects_of('ignored') }, 'nothing, 0 events');

	foreach my $worker (@$workers)
	{
		my $payload = $worker->payload([ work() ]);
		my $envelope = sprintf('{"specversion": "1.0", "type": "run", "source": "shop", "id": "%s", "data": %s}',
			$worker->id_of('structured/1'), $payload);

		$worker->sql($worker->put_statement('structured/1', $envelope,
				headers => { 'Content-Type' => 'application/cloudevents+json' }));
		$worker->put('wait/1', [ step(retry_after => 3_600_000) ]);
	}
	each_is_done($workers, 'a structured event is read like a binary one', 'structured/1');
	eventually($workers, "the role's defaults don't change a wait",
		sub { $_->are(q{due_at - now() BETWEEN '50 min' AND '1 hour'}, 'wait/1') });
	foreach my $worker (@$workers)
	{
		my %cannot_pass = cannot_pass($worker->client);

		each_is([$worker], "... and the handler has them",
			sub { $_->sql("SELECT DISTINCT settings FROM effects WHERE queue = '@{[ $_->queue ]}'") },
			($cannot_pass{'has the isolation of its role'} ? 'read committed' : 'serializable') . ' 7min 8min');
	}
	return;
}

1;
