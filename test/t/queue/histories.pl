# Drawn races between the handlers, the writers and the operators of a queue. OutboxQueueOracle judges their journal.
# After each round all transactions end. Each message must then be handled, or be shown as parked.
#
# QUEUE_SEED is the first history's seed, and QUEUE_HISTORIES their number. A failure prints its round.
# The clock decides when a lease lapses and when the stream delivers, so two runs of a seed differ.
use strict;
use warnings;

use List::Util qw(all any shuffle);
use OutboxActors qw(draw);
use OutboxPsql;
use OutboxQueue;
use OutboxQueueOracle;
use OutboxTest;
use Test::More;

my $FIRST = $ENV{QUEUE_SEED} // 1;
my $HISTORIES = $ENV{QUEUE_HISTORIES} // 5;
my @ISOLATIONS = ('READ COMMITTED', 'REPEATABLE READ', 'SERIALIZABLE');
my @SITUATIONS = (
	qw(handled snoozed parked discarded erased rewound), 'error 40001', 'error OBQ01', 'a message comes again',
	'handler waits for operator', 'operator waits for handler', 'operator waits for writer', 'writer waits for writer',
	'a session is killed', 'the server crashes',
	'a run is taken', 'a part of a run is taken', 'take() gets a later message', 'take_many() is refused',
	'a later message comes again, alone', 'a run is parked or discarded', 'a run is erased', 'a run is rewound');

# ------------------------------------------------------------------ the setup
# Only this part knows how the product is installed. The rest uses its public calls and views.

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats,
	extra => "max_worker_processes = 16\ndeadlock_timeout = 100ms\nlog_statement = none");

sub new_session
{
	return OutboxPsql::session($node, user => 'app', database => 'postgres', options => '-c statement_timeout=60s');
}

sub crash { $node->stop('immediate'); $node->start; return }

prepare_queue($node);
sql(<<'SQL');
ALTER ROLE app LOGIN;
CREATE TABLE journal (n serial PRIMARY KEY, kind text, detail text, names text);
GRANT ALL ON journal, journal_n_seq TO app;

CREATE FUNCTION publish(type text, name text) RETURNS void LANGUAGE sql SECURITY DEFINER AS $$
	SELECT outbox.enqueue(type, split_part(name, '/', 1), split_part(name, '/', 2), '{}', event_id => id_of(name));
	INSERT INTO journal (kind, names) VALUES ('published', name);
$$;
CREATE FUNCTION put(queue text, name text) RETURNS text LANGUAGE sql AS $$
	INSERT INTO journal (kind, names) SELECT 'put', name
	FROM outbox.put_message(queue, queue, split_part(name, '/', 1), split_part(name, '/', 2), '{}', id_of(name)) id
	WHERE id IS NOT NULL RETURNING names
$$;
CREATE FUNCTION receive(queue text, batch_size integer, lease interval) RETURNS text LANGUAGE sql AS $$
	WITH entry AS (
		INSERT INTO journal (kind, detail, names) SELECT 'received', attempt, aggregate_id || '/' || event_type
		FROM outbox.receive(queue, batch_size, lease) RETURNING *)
	SELECT string_agg(names || '#' || detail, ' ') FROM entry
$$;
CREATE FUNCTION handle(queue text, name text) RETURNS void LANGUAGE sql AS $$
	SELECT outbox.take(queue, id_of(name));
	INSERT INTO journal (kind, names) VALUES ('handled', name);
$$;
CREATE FUNCTION receive_many(queue text, batch_size integer, lease interval) RETURNS text LANGUAGE sql AS $$
	WITH batch AS (
		SELECT attempt, aggregate_id || '/' || event_type AS name FROM outbox.receive_many(queue, batch_size, lease)
	), entry AS (
		INSERT INTO journal (kind, detail, names)
		SELECT 'batched', max(attempt), string_agg(name, ' ') FROM batch HAVING count(*) > 0)
	SELECT string_agg(name || '#' || attempt, ' ') FROM batch
$$;
CREATE FUNCTION handle_many(queue text, names text) RETURNS void LANGUAGE sql AS $$
	SELECT outbox.take_many(queue, array_agg(id_of(name))) FROM string_to_table(names, ' ') name;
	INSERT INTO journal (kind, detail, names) VALUES ('handled', 'many', names);
$$;
CREATE FUNCTION snooze(queue text, name text, attempt integer, wait interval) RETURNS text LANGUAGE sql AS $$
	INSERT INTO journal (kind, detail, names) SELECT 'snoozed', attempt, name
	WHERE outbox.snooze_message(queue, id_of(name), attempt, wait) RETURNING names
$$;
CREATE FUNCTION park(queue text, name text) RETURNS text LANGUAGE sql AS $$
	INSERT INTO journal (kind, names) SELECT 'parked', name WHERE outbox.park_message(queue, id_of(name))
	RETURNING names
$$;
-- A removal returns only a number, so handled_by() has to say which messages it has hit.
CREATE FUNCTION removed(verb text, target text, count bigint) RETURNS text LANGUAGE sql SECURITY DEFINER AS $$
	WITH open AS MATERIALIZED (
		SELECT names AS name FROM journal WHERE kind IN ('put', 'published')
		EXCEPT
		SELECT string_to_table(names, ' ') FROM journal
		WHERE kind IN ('handled', 'erased', 'discarded') AND n > ALL (SELECT n FROM journal WHERE kind = 'rewound'))
	INSERT INTO journal (kind, detail, names)
	SELECT verb, concat(count, ':', target),
	       (SELECT string_agg(name, ' ') FROM open, outbox.handled_by(id_of(name)) h WHERE h.state = 'discarded')
	WHERE count > 0 RETURNING names
$$;
SQL

# ----------------------------------------------------------------- the actors

# The present history's queue is also the type of its aggregates, and so has a subject of its own.
my ($queue, $subscription, $oracle, $judged, @aggregates, @put, @faults);
my ($actors, @cast, %mood, %seen);
my $number = 0;

sub one_of { my @values = @_; return $values[ rand @values ] }
sub new_name { return one_of(@aggregates) . '/' . ++$number }

sub begin
{
	my ($actor, $isolation) = @_;

	return sub { return 'BEGIN ISOLATION LEVEL ' . ($actor->{isolation} = $isolation) . '; SELECT' };
}

sub give_back_steps
{
	my ($message) = @_;
	my ($name, $attempt) = split(/#/, $message);

	return "SELECT snooze('$queue', '$name', $attempt, '@{[ one_of(0, 0, 30) ]} ms')" if rand() < 0.15;
	my $arguments = draw([ 12, q{'failed', '0'} ], [ 1, q{'failed'} ], [ 4, 'NULL' ], [ 1, undef ]);

	return $arguments ? "SELECT outbox.give_back('$queue', id_of('$name'), $attempt, $arguments)" : ();
}

# One transaction for these messages. Its snapshot is older than its first take().
sub work_steps
{
	my ($actor, $at_once, @messages) = @_;
	my @names = map { s/#.*//r } @messages;
	my @takes = $at_once
	  ? "SELECT handle_many('$queue', '@{[ shuffle(@names) ]}')"
	  : map { "SELECT handle('$queue', '$_')" } @names;
	my @begin = begin($actor, one_of(@ISOLATIONS));
	my @give_back = map { give_back_steps($_) } @messages;

	return @begin, @takes, 'COMMIT', sub { return $actor->{failed} || rand() < 0.1 ? @give_back : () }
	  if rand() >= $mood{failures};
	return @{
		one_of(
			[], [ @begin, @takes, 'ROLLBACK' ],
			[ @begin, @takes, 'SELECT 1 / 0', 'COMMIT' ],
			[ @begin, 'SAVEPOINT work', @takes, 'ROLLBACK TO work', 'COMMIT' ])
	}, @give_back;
}

sub single_steps
{
	my ($actor, @messages) = @_;

	@messages = shuffle(@messages);
	return rand() < 0.7 ? work_steps($actor, 0, @messages) : map { work_steps($actor, 0, $_) } @messages;
}

# A batch is taken whole or in parts. A careless handler leaves a message out, or changes their order.
sub batch_steps
{
	my ($actor, @messages) = @_;
	my @steps;

	@messages = shuffle(@messages) if rand() < 0.15;
	splice(@messages, rand(@messages - 1), 1) if @messages > 2 && rand() < 0.3;
	while (my @part = splice(@messages, 0, one_of(1, 2, 3, 10, 10)))
	{
		push @steps, work_steps($actor, rand() < 0.8, @part);
	}
	return @steps;
}

sub handler_plan
{
	my ($actor) = @_;
	my $in_batches = rand() < $mood{batches};
	my $receive = sprintf(q{SELECT %s('%s', %d, '%d ms')},
		$in_batches ? 'receive_many' : 'receive', $queue, one_of($in_batches ? 4 : 1, 2, 10, 10), one_of(0, 0, 30));
	my @batch;
	my $keep = sub { @batch = split(' ', $actor->{out}); return };
	my $work = sub {
		return if $actor->{failed} || !@batch;
		return $in_batches ? batch_steps($actor, @batch) : single_steps($actor, @batch);
	};

	@$actor{qw(isolation failed)} = ($ISOLATIONS[0], 0);
	return $receive, $keep, $work if rand() < 0.8;
	return begin($actor, one_of(@ISOLATIONS)), $receive, $keep, rand() < 0.2 ? 'ROLLBACK' : ('COMMIT', $work);
}

# One message in ten has been put before.
sub writer_plan
{
	my ($actor) = @_;
	my @names = map { @put && rand() < 0.1 ? one_of(@put) : new_name() } 1 .. one_of(1, 1, 2, 4);
	my @puts = map { "SELECT put('$queue', '$_')" } @names;

	push @put, @names;
	$actor->{isolation} = $ISOLATIONS[0];
	return join('; ', @puts) if rand() < 0.5;
	return begin($actor, one_of(@ISOLATIONS, ($ISOLATIONS[0]) x 3)), join('; ', @puts),
	  rand() < 0.15 ? 'ROLLBACK' : 'COMMIT';
}

sub publisher_plan { return "SELECT publish('$queue', '" . new_name() . q{')} }

sub operator_steps
{
	my ($call) = @_;

	return rand() < 0.6 ? $call : ('BEGIN', $call, rand() < 0.2 ? 'ROLLBACK' : 'COMMIT');
}

sub operator_plan
{
	my $aggregate = one_of(@aggregates);
	my $parked = q{(SELECT id, aggregate_id || '/' || event_type AS name FROM outbox.own_parked_messages ORDER BY }
	  . one_of('id', 'id', 'id DESC', 'event_id') . ' LIMIT 1) p';
	my $failing = q{(SELECT aggregate_id || '/' || event_type AS name FROM outbox.own_failing_messages LIMIT 1) f};
	my $call = draw(
		[ 3, "SELECT park('$queue', name) FROM $failing" ],
		# Like an erasure, this needs no parked aggregate, and must leave none.
		[ 2, "SELECT removed('erased', name, outbox.discard_message('$queue', id_of(name))::integer) FROM $failing" ],
		[ 2, "SELECT outbox.retry_parked($subscription)" ],
		[ 2, "SELECT outbox.retry_parked($subscription, id) FROM $parked" ],
		[ 1, "SELECT removed('discarded', NULL, outbox.discard_parked($subscription))" ],
		[ 4, "SELECT removed('discarded', name, outbox.discard_parked($subscription, id)) FROM $parked" ],
		[ 3, "SELECT removed('erased', '$aggregate', outbox.erase_received('$queue', '$aggregate'))" ],
		[ $mood{pauses}, "SELECT outbox.pause_subscription($subscription)" ]);

	return operator_steps($call), $call =~ /pause/ ? "SELECT outbox.resume_subscription($subscription)" : ();
}

sub is_between_takes
{
	my ($actor) = @_;

	return $actor->{last} =~ /^SELECT handle/ && !$actor->{failed} && ($actor->{steps}[0] // '') =~ /^SELECT handle/;
}

# A rewind mostly waits for the worst moment. New messages follow it, so that there are batches for the next one.
sub rewinder_plan
{
	return if rand() > 0.02 && !any { is_between_takes($_) } @cast;
	return operator_steps(
		"SELECT outbox.rewind_subscription($subscription); INSERT INTO journal (kind) VALUES ('rewound')"),
	  join('; ', map { "SELECT put('$queue', '$_/" . ++$number . q{')} } @aggregates);
}

# ------------------------------------------------------------- the judgement

sub role_of { my ($actor) = @_; return $actor ? $actor->{role} : 'worker' }

sub on_wait
{
	my ($waiter, $blocker) = @_;
	my $wait = role_of($waiter) . ' waits for ' . role_of($blocker);

	$seen{$wait}++;
	push @faults, $wait if role_of($waiter) =~ /writer|worker/ && role_of($blocker) eq 'handler';
	return;
}

sub on_error
{
	my ($actor, $error) = @_;
	my $code = $error->{C};

	$seen{"error $code"}++;
	return if $code eq '25P02' || $code eq '40001' && ($actor->{isolation} // $ISOLATIONS[0]) ne $ISOLATIONS[0];
	$seen{'take_many() is refused'}++ if $code eq 'OBQ01' && $actor->{last} =~ /handle_many/;
	return if $actor->{role} eq 'handler' && any { $code eq $_ } qw(OBQ01 22012 3B001);
	# Across a rewind, two handlers can have the same batch, and take it in opposite orders.
	return if $code eq '40P01' && all { role_of($actors->actor_of($_)) eq 'handler' } $error->{D} =~ /Process (\d+)/g;
	push @faults, "$actor->{name} gets $code from $actor->{last}: $error->{M}\n" . ($error->{D} // '');
	return;
}

# No transaction may be open, because its entries could still appear among the judged ones.
sub judge_journal
{
	foreach my $row ($actors->ask("SELECT * FROM journal WHERE n > $judged ORDER BY n"))
	{
		($judged, my ($kind, $detail, $names)) = split(/\|/, $row, -1);
		$seen{$kind}++;
		$seen{'a message comes again'}++ if $kind eq 'received' && $detail > 1;
		push @faults, $oracle->judge($kind, $detail, split(' ', $names));
	}
	return;
}

sub shown_as_parked
{
	return $actors->ask(q{SELECT aggregate_id || '/' || event_type FROM outbox.own_parked_messages});
}

# Waits until the condition, which returns what is wrong, returns nothing.
sub eventually
{
	my ($complaint) = @_;
	my @wrong;

	within(slack(15), sub { @faults || !(@wrong = $complaint->()) });
	push @faults, @wrong;
	return;
}

sub wrong_figures
{
	my $expected = $oracle->remaining - shown_as_parked();
	my ($shown) = $actors->ask(q{SELECT waiting, coalesce(lag > '0', false) FROM outbox.subscriptions});

	return if $shown eq ($expected ? "$expected|t" : '0|f');
	return "$expected of (@{[ $oracle->remaining ]}) are not parked, but waiting and lag > 0 are $shown";
}

# Handles all that is due, and names what then is neither handled nor parked.
# The lease is short, because a later message of a batch that was not given back inherits it.
sub stranded
{
	my $receive = $mood{batches} ? 'receive_many' : 'receive';

	while (my ($batch) = $actors->ask("SELECT $receive('$queue', 100, '0')"))
	{
		$actors->ask(join('; ', map { "SELECT handle('$queue', '" . s/#.*//r . q{')} } split(' ', $batch)));
	}
	judge_journal();
	my %parked = map { $_ => 1 } shown_as_parked();
	my @stranded = grep { !delete $parked{$_} || !$oracle->may_be_parked($_) } $oracle->remaining;

	return (@stranded ? "these are stranded or lost: @stranded" : ()), map { "$_ should be gone" } sort keys %parked;
}

sub unfinished
{
	$actors->ask("SELECT outbox.retry_parked($subscription)");
	return stranded(), map { "$_ stays after a retry" } $oracle->remaining;
}

sub come_to_rest
{
	$actors->finish;
	# The transaction of a killed session may still be open.
	$actors->ask("BEGIN; LOCK journal; COMMIT; SELECT outbox.resume_subscription($subscription)");
	judge_journal();
	eventually($_) foreach \&wrong_figures, \&stranded, \&wrong_figures;
	return;
}

# ------------------------------------------------------------- the histories

@cast = (
	(map { { name => "handler$_", role => 'handler', plan => \&handler_plan, paces => [ 2, 6, 12 ] } } 1 .. 3),
	(map { { name => "writer$_", role => 'writer', plan => \&writer_plan, paces => [ 1, 2, 4 ] } } 1 .. 2),
	(map { { name => "operator$_", role => 'operator', plan => \&operator_plan, paces => [ 0, 1, 3 ] } } 1 .. 2),
	{ name => 'rewinder', role => 'operator', plan => \&rewinder_plan, paces => [ 0, 0, 20 ] },
	{ name => 'publisher', role => 'publisher', plan => \&publisher_plan, paces => [ 0, 0, 1 ] });

$actors = OutboxActors->new(actors => \@cast, connect => \&new_session, on_wait => \&on_wait, on_error => \&on_error);

# Rounds differ in their moods, because a rewind or an erasure would hide most messages that are stranded.
sub play_round
{
	my ($in_lockstep, $has_crash) = @_;

	%mood = (failures => one_of(0.1, 0.3, 0.7), pauses => one_of(0, 0, 0, 1), batches => one_of(0, 0.5, 0.9, 0.9));
	@aggregates = ('a' .. one_of('b', 'c', 'e'));
	$_->{pace} = one_of(@{ $_->{paces} }) foreach @cast;
	$actors->ask(join('; ', map { "SELECT put('$queue', '@{[ new_name() ]}')" } 1 .. 15)) if $mood{batches};
	$actors->take_trace;
	$actors->play($in_lockstep ? 50 : 300, $in_lockstep);
	if ($has_crash)
	{
		crash();
		$seen{'the server crashes'}++;
		$actors->reconnect;
	}
	elsif (rand() < 0.4)
	{
		$actors->terminate(one_of(@cast));
		$seen{'a session is killed'}++;
	}
	$actors->play(40, $in_lockstep);
	come_to_rest();
	return;
}

sub play_history
{
	my ($seed) = @_;

	srand($seed);
	my $max_attempts = one_of(1, 2, 2, 3);

	($queue, $subscription) = ("queue$seed", "'OUTBOX', 'queue$seed'");
	($oracle, $judged, @put) = (OutboxQueueOracle->new($max_attempts, \%seen), 0);
	$actors->ask("TRUNCATE journal; SELECT publish('$queue', 'a/" . ++$number . q{')});
	$actors->ask(
		"SELECT outbox.subscribe_queue($subscription, subject => 'outbox.$queue.>', max_attempts => $max_attempts)");
	come_to_rest();
	foreach my $round (1 .. 8)
	{
		srand(100 * $seed + $round);
		play_round($round < 8, $round == 8 && $seed % 5 == 1) if !@faults;
	}
	eventually(\&unfinished);
	if (!ok(!@faults, "the history of seed $seed keeps the promises"))
	{
		diag(join("\n", 'The last round, by the ends of its statements:', $actors->take_trace, 'Faults:', @faults));
		return;
	}
	$actors->ask("SELECT outbox.unsubscribe($subscription)");
	return;
}

sub unreached { return $HISTORIES < 5 ? () : grep { !$seen{$_} } @SITUATIONS }

# Chance can miss a situation, so up to ten more histories look for it.
foreach my $count (1 .. $HISTORIES + 10)
{
	last if @faults || $count > $HISTORIES && !unreached();
	play_history($FIRST + $count - 1);
}
note("$_: $seen{$_}") foreach sort keys %seen;
is(join(', ', unreached()), '', 'the histories reach each race, and what can happen to a batch') if !@faults;

check_no_crash($node);
done_testing();
