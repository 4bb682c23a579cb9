# Each statement in the .NET library's Sql.cs works, for roles that have only what its guide grants. This needs no .NET.
# The order of the statements, the types of their parameters and the types of their results are those of the C#.
use strict;
use warnings;

use Carp;
use JSON::PP qw(decode_json);
use OutboxDocs qw(blocks);
use OutboxNpgsql;
use OutboxQueue qw(queue_server with_kit);
use OutboxSource qw(source_sql);
use OutboxSql;
use OutboxSqlCs;
use OutboxTest;
use Test::More;

my $QUEUE = [ text => 'billing' ];
my @MARK = ([ int4 => 2147483646 ], [ int4 => 7 ]);
my $TRACE = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
my $PAYLOAD = '{"$type": "a", "note": "\u0000"}';
my $PAYLOAD_BYTES = '\x' . unpack('H*', $PAYLOAD);
my @MESSAGE_TYPES = qw(uuid text text text int8 text text bytea int4);

my $nats = OutboxNats->start;
my $node = queue_server(nats => $nats);
my ($grants) = grep { /grant_consumer/ } map { $_->{text} } blocks('docs/dotnet.md');

# Each of the guide's grants must suffice for its statements, so each gets a role of its own.
$grants = $grants =~ s/grant_producer\('app'\)/grant_producer('registrations')/r =~ s/'app'/'billing'/gr;
# This server has the default stream and subjects.
$grants = $grants =~ s/'SHOP'/'OUTBOX'/r =~ s/'shop\./'outbox./r;

use_node($node);
sql(<<'SQL');
CREATE ROLE registrations LOGIN;
CREATE ROLE billing LOGIN;
CREATE ROLE tester LOGIN;
CREATE TABLE effects (name text);
GRANT INSERT ON effects TO billing;
SQL
sql('GRANT billing TO owner') if with_kit();
source_sql($node, with_kit() ? 'owner' : 'postgres',
	"$grants SELECT outbox.grant_producer('tester'), outbox.grant_reader('tester')", 'postgres');

sub session { my ($role) = @_; return OutboxNpgsql->new($node, $role) }

my $producer = session('registrations');
my $control = session('billing');
my $handler = session('billing');

# Returns the answer to a command. An error ends the file.
sub run
{
	my ($session, @command) = @_;
	my $answer = $session->command(@command);

	croak "$answer->{error}in: $command[0]" if $answer->{error};
	return $answer;
}

sub value_of { my @command = @_; return run(@command)->{rows}[0][0] }

sub numbered { my @values = @_; return map { ('p' . ($_ + 1) => $values[$_]) } 0 .. $#values }

# An event is named "AGGREGATE/EVENT TYPE", such as "a/1", and its id follows from that.
sub id_of { my ($name) = @_; return '00000000-0000-0000-0000-000000' . unpack('H6', $name) }

sub effects { return sql(q{SELECT string_agg(name, ' ' ORDER BY name) FROM effects}) }

sub stored { return sql('SELECT count(*) FROM outbox.queued_message') }

# ------------------------------------------------------------- the producer

# The parameters of EventBatch.Statement().
sub events
{
	my @names = @_;

	return (
		aggregate_types => [ 'text[]', [ map { 'registration' } @names ] ],
		aggregate_ids => [ 'text[]', [ map { s{/.*}{}r } @names ] ],
		event_types => [ 'text[]', [ map { s{.*/}{}r } @names ] ],
		payloads => [ 'text[]', [ map { $PAYLOAD } @names ] ],
		headers => [ 'text[]', [ map { $_ eq 'a/1' ? '{"tenant": "acme"}' : undef } @names ] ],
		event_ids => [ 'uuid[]', [ map { id_of($_) } @names ] ]);
}

sub with_options
{
	my ($name, %option) = @_;

	return (
		statement('EnqueueWithOptions'), events($name),
		subjects => [ 'text[]', [ $option{subject} ] ],
		occurred_at => [ 'timestamptz[]', [ $option{occurred_at} ] ],
		not_before => [ 'timestamptz[]', [ $option{not_before} ] ],
		priorities => [ 'int4[]', [0] ],
		content_types => [ 'text[]', [ $option{content_type} ] ],
		dataschemas => [ 'text[]', [ $option{dataschema} ] ],
		aggregate_versions => [ 'int8[]', [ $option{aggregate_version} ] ],
		on_conflict => [ 'text[]', [ $option{on_conflict} // 'error' ] ]);
}

sub wait_until_stored
{
	my ($count) = @_;

	return wait_for_query($node, 'postgres', 'SELECT count(*) FROM outbox.queued_message', expected => $count);
}

sub enqueued
{
	return sql(q{SELECT string_agg(aggregate_id || '/' || event_type, ' ' ORDER BY position) FROM outbox.events});
}

sub outcome_of
{
	my ($transaction) = @_;

	return run($producer, statement('OutcomesOfSaves') =~ s/\{0\}/\@p0/r, p0 => [ 'text[]', [$transaction] ]);
}

sub check_saves
{
	run($producer, 'BEGIN');
	my $savepoint = run($producer, statement('Savepoint'));
	is_deeply($savepoint->{types}, ['text'], 'a savepoint returns its transaction as text');
	run($producer, statement('Enqueue') . '; ' . statement('ReleaseSavepoint'), events(qw(a/1 a/2)));

	run($producer, statement('Savepoint'));
	is($producer->command(statement('Enqueue'), events(qw(x/1 a/1)))->{sqlstate}, '23505', 'a used id fails a save');
	run($producer, statement('RollBackToSavepoint'));
	run($producer, 'COMMIT');
	is(enqueued(), 'a/1 a/2', 'a transaction commits the events of its save, and none of a failed save');
	is_deeply(outcome_of($savepoint->{rows}[0][0]), { types => ['text'], rows => [ ['committed'] ] },
		'... and says so');

	run($producer, 'BEGIN');
	my $transaction = value_of($producer, statement('Savepoint'));
	run($producer, statement('Enqueue') . '; ' . statement('ReleaseSavepoint'), events('x/1'));
	run($producer, 'ROLLBACK');
	is(enqueued(), 'a/1 a/2', 'a rollback leaves no event');
	is(outcome_of($transaction)->{rows}[0][0], 'aborted', '... and says so');

	is($producer->command(with_options('a/2'))->{sqlstate}, '23505', 'a used id also fails a save with options');
	run($producer, with_options('a/2', on_conflict => 'return'));
	is(enqueued(), 'a/1 a/2', '... unless it ignores duplicates, and then it adds no event');
	return;
}

sub check_listing
{
	my $tester = session('tester');

	is_deeply(run($tester, statement('CanReadEvents')), { types => ['bool'], rows => [ ['t'] ] }, 'a reader may list');
	is(value_of($producer, statement('CanReadEvents')), 'f', 'a mere producer may not');

	run($tester, q{SET TimeZone = 'UTC'; BEGIN});
	run($tester, with_options('t/1', not_before => '2040-01-02 03:04:05+00'));
	is_deeply(
		run($tester, statement('EnqueuedEvents')),
		{
			types => [qw(uuid text text text text bytea timestamptz)],
			rows => [ [ id_of('t/1'), 1, 'registration', 't', '{}', $PAYLOAD_BYTES, '2040-01-02 03:04:05+00' ] ]
		},
		'a test lists the event of its transaction, and no earlier one');
	run($tester, 'ROLLBACK');
	return;
}

# --------------------------------------------------------------- the worker

# As ControlConnection.QueryAsync().
sub control
{
	my ($statements, @values) = @_;

	run($control, 'BEGIN TRANSACTION ISOLATION LEVEL READ COMMITTED');
	return run($control, statement('WithLimitsAndCommit', $statements), numbered(@values));
}

# The lease is longer than the library's, so that it cannot lapse on a slow machine.
sub receive { my ($statements) = @_; return control($statements, $QUEUE, [ int4 => 10 ], [ interval => '1 hour' ]) }

# Returns the messages of an answer as "NAME#ATTEMPT".
sub names_in { my ($answer) = @_; return join(' ', map { "$_->[3]/$_->[1]#$_->[8]" } @{ $answer->{rows} }) }

sub received { my ($name) = @_; return names_in(receive(statement($name))) }

sub comes
{
	my ($statement, $expected, $name) = @_;
	my $got = '';

	local $Test::Builder::Level = $Test::Builder::Level + 1;
	wait_until(30, sub { ($got = received($statement)) ne '' });
	return is($got, $expected, $name);
}

# As MessageTransaction.TakeAsync(). Several names are a batch.
sub take
{
	my @names = @_;
	my @ids = map { id_of($_) } @names;
	my ($statement, $ids) = @ids > 1 ? ('TakeMany', [ 'uuid[]', \@ids ]) : ('Take', [ uuid => @ids ]);

	run($handler, 'BEGIN');
	return $handler->command(statement($statement), numbered($QUEUE, $ids, @MARK, [ text => $TRACE ]));
}

# Takes the messages, and writes their effects. Returns the answer to the take, and leaves the transaction open.
sub handle
{
	my @names = @_;
	my $answer = take(@names);

	croak "$answer->{error}in the take of @names" if $answer->{error};
	run($handler, 'INSERT INTO effects SELECT unnest(@names)', names => [ 'text[]', \@names ]);
	return $answer;
}

sub commit { run($handler, statement('CloseSeal')); return run($handler, 'COMMIT') }

sub roll_back { return run($handler, statement('RollBack')) }

# Returns the parameters for the ids and the attempts of messages that are given as "NAME#ATTEMPT".
sub ids_and_attempts
{
	my @messages = split(' ', shift);

	return ([ 'uuid[]', [ map { id_of(s/#.*//r) } @messages ] ], [ 'int4[]', [ map { s/.*#//r } @messages ] ]);
}

# As QueueReceiver.GiveBackAsync(). A null has no type there.
sub give_back
{
	my ($statement, $messages, %with) = @_;

	return control(statement($statement), $QUEUE, ids_and_attempts($messages), [ int4 => $with{failed} // 0 ],
		[ $with{error} ? 'text' : 'unspecified', $with{error} ],
		[ $with{wait} ? 'interval' : 'unspecified', $with{wait} ]);
}

sub status_of
{
	my ($taken) = @_;
	my ($pid, $transaction) = @{ $taken->{rows}[0] };

	return control(statement('TransactionStatus'), [ int4 => $pid ], [ text => $transaction ])->{rows};
}

sub errors_in
{
	my ($view) = @_;

	return sql("SELECT string_agg(concat(aggregate_id, '/', event_type, ': ', last_error), ', ') FROM outbox.$view");
}

sub check_attempt
{
	is_deeply(control(statement('CheckVersion'))->{rows}, [], "a consumer passes the worker's first check");
	is($producer->command(statement('CheckVersion'))->{sqlstate}, '42501', 'a mere producer does not');

	wait_until_stored(2);
	my $answer = receive(statement('Receive'));
	is_deeply($answer->{types}, \@MESSAGE_TYPES, 'a message has the types that the library casts to');
	is(names_in($answer), 'a/1#1', "only an aggregate's first message is received");
	my @message = @{ $answer->{rows}[0] };
	is_deeply([ @message[ 0 .. 5, 7 ] ],
		[ id_of('a/1'), 1, 'registration', 'a', '', 'outbox.registration.a.1', $PAYLOAD_BYTES ],
		'it is the event, with each byte of its payload');
	is(decode_json($message[6])->{tenant}, 'acme', '... and its header');
	is(received('Receive'), '', 'it is leased');

	run($handler, q{SET lock_timeout = '7min'});
	my $taken = handle('a/1');
	is("@{ $taken->{types} }[0, 1]", 'int4 text', 'a take returns its session and its transaction');
	is_deeply(status_of($taken), [ ['in progress'] ], 'the control connection finds that transaction');
	is(value_of($handler, 'SHOW lock_timeout'), '7min', 'the handler has its own lock_timeout');
	is(value_of($handler, 'SHOW outbox.traceparent'), $TRACE, '... and the trace');
	is($handler->command('COMMIT')->{sqlstate}, '42704', "the seal fails a handler's own COMMIT");
	is(effects() . '|' . stored(), '|2', '... which leaves the message, and no effect');

	$taken = handle('a/1');
	commit();
	is(effects() . '|' . stored(), 'a/1|1', "the library's commit keeps the effect, and removes the message");
	is_deeply(status_of($taken), [ ['committed'] ], '... as the control connection sees');
	is(take('a/1')->{sqlstate}, 'OBQ01', 'a second take fails with the code that the library expects');
	roll_back();
	return;
}

sub check_failure
{
	comes('Receive', 'a/2#1', "the aggregate's next message follows");
	my $taken = handle('a/2');
	roll_back();
	is_deeply(status_of($taken), [ ['aborted'] ], 'a failed attempt is rolled back');
	give_back('GiveBackAll', 'a/2#1', failed => 1, error => 'no customer');
	is(errors_in('failing_messages'), 'a/2: no customer', 'its error is recorded');
	comes('Receive', 'a/2#2', 'it returns for its second attempt');

	give_back('GiveBackAll', 'a/2#2');
	comes('Receive', 'a/2#2', 'an untried message returns, and has used no attempt');
	control(statement('SnoozeAll'), $QUEUE, ids_and_attempts('a/2#2'), [ interval => '1 ms' ]);
	comes('Receive', 'a/2#2', 'so does a snoozed one');

	$taken = handle('a/2');
	is_deeply(control(statement('Terminate'), $MARK[0], [ int4 => 8 ])->{rows}, [], 'another mark ends no session');
	control(statement('Terminate'), @MARK);
	ok(wait_until(30, sub { !@{ status_of($taken) } }), "a timeout ends the handler's session");
	$handler = session('billing');

	give_back('GiveBackAndPark', 'a/2#2', failed => 1, error => 'hopeless');
	is(errors_in('parked_messages'), 'a/2: hopeless', 'a message is parked with its error');
	is(effects(), 'a/1', 'no failed attempt has left an effect');
	return;
}

sub check_batch
{
	my $before = stored();

	run($producer, statement('Enqueue'), events(qw(b/1 b/2)));
	run($producer, with_options('b/3', subject => 'outbox.registration.own', occurred_at => '2020-01-02 03:04:05+00',
		content_type => 'application/order+json', dataschema => 'urn:order', aggregate_version => 2**40));
	wait_until_stored($before + 3);

	my $answer = receive(statement('ReceiveMany'));
	is_deeply($answer->{types}, \@MESSAGE_TYPES, 'a batch has the same types');
	is(names_in($answer), 'b/1#1 b/2#1 b/3#1', "... and an aggregate's messages in order");
	my ($version, $subject, $headers) = @{ $answer->{rows}[2] }[ 4 .. 6 ];
	is("$version $subject", 2**40 . ' outbox.registration.own', "an event's options arrive");
	like($headers, qr/"\Q$_\E/, "... also $_") foreach qw(2020-01-02T03:04:05 application/order+json urn:order);

	is(take(qw(b/2 b/3))->{sqlstate}, 'OBQ01', 'a batch without its first message cannot be taken');
	roll_back();
	handle(qw(b/1 b/2 b/3));
	roll_back();
	is(effects() . '|' . (stored() - $before), 'a/1|3', 'a failed batch leaves its messages, and no effect');
	give_back('GiveBackAll', 'b/1#1 b/2#1 b/3#1', failed => 1, error => 'no stock', wait => '1 ms');
	is(errors_in('failing_messages'), 'b/1: no stock', 'only the failed message gets the error');
	comes('ReceiveMany', 'b/1#2', '... and it returns alone');
	handle('b/1');
	commit();

	comes('ReceiveMany', 'b/2#1 b/3#1', 'the others have used no attempt');
	is("@{ handle(qw(b/2 b/3))->{types} }[0, 1]", 'int4 text', 'the take of a batch returns the same');
	commit();
	is(effects() . '|' . (stored() - $before), 'a/1 b/1 b/2 b/3|0', 'its commit keeps all effects, and no message');
	return;
}

# ---------------------------------------------------------- the connections

sub check_listener
{
	my $listener = session('billing');
	my $pid = value_of($listener, 'SELECT pg_backend_pid()');

	is_deeply(control(statement('PidAndConnectionLimit')),
		{ types => [qw(int4 bool)], rows => [ [ value_of($control, 'SELECT pg_backend_pid()'), 'f' ] ] },
		'the worker learns that it may open a listener');
	is(value_of($listener, statement('Listen'), 1 => $QUEUE, 2 => [ int8 => $pid + 1 ]), '',
		"with a pooler's pid it gets no channel");
	my $answer = run($listener, statement('Listen'), 1 => $QUEUE, 2 => [ int8 => $pid ]);
	is_deeply($answer->{types}, ['text'], 'a channel is text');

	my $notified;
	run($producer, statement('Enqueue'), events('c/1'));
	wait_until(30, sub { $notified = run($listener, 'SELECT')->{channel} });
	is($notified, $answer->{rows}[0][0], 'a new message is announced on the channel');
	return;
}

sub check_testing
{
	if (!with_kit())
	{
		sql('SELECT outbox.disarm()');
		is(received('Receive'), '', 'a database that is not armed gives a worker nothing');
	}
	is(names_in(receive(statement('Testing') . '; ' . statement('Receive'))), 'c/1#1', 'a test gets its message');
	return;
}

sub check_read_only
{
	is_deeply(run($handler, statement('EndIfReadOnly'))->{rows}, [], 'a session that can write is kept');
	run($handler, 'SET default_transaction_read_only = on');
	is($handler->command(statement('EndIfReadOnly'))->{sqlstate}, '57P01', 'a read-only one ends itself');
	return;
}

check_saves();
check_listing();
check_attempt();
check_failure();
check_batch();
check_listener();
check_testing();
check_read_only();

is_deeply([ unused_statements() ], [], 'this file has run each member of Sql.cs');
is_deeply([ files_with_sql() ], ['Sql.cs'], 'no other file of the library has SQL');
check_no_crash($node);
done_testing();
