# Beside sessions that never rest, a call that needs several locks ends: with success, or with a hint if the sessions
# take those locks in both orders. No session fails, and the caller's transaction keeps its settings.

use strict;
use warnings;

use OutboxCrowd;
use OutboxPsql;
use OutboxTest;
use Test::More;

my $node = new_cluster('main', extra => "outbox.allow_reset = on\nmax_connections = 40\nlog_statement = none");
my ($enqueue, $accept) = @ENQUEUES[ 0, -2 ];

sub beside { my @arguments = @_; return beside_traffic($node, 'postgres', @arguments) }

sub write_to { my ($suffix) = @_; return "DELETE FROM messages$suffix WHERE false" }

# An error of the command with this SQLSTATE, and none of the application.
sub refusal
{
	my ($sqlstate) = @_;

	return qr/\Athe command: ERROR:  $sqlstate: .*^DETAIL: .*^HINT:  Repeat(?!.*^the application)/ms;
}

# Two sessions take turns. Each holds a partition until the command waits for it, and then wants the other one's.
sub beside_deadlocks
{
	my ($command) = @_;
	my %login = (user => $node->safe_psql('postgres', 'SELECT user'), database => 'postgres');
	my ($caller, @writers) = map { OutboxPsql::session($node, %login) } 1 .. 3;
	my $errors = '';
	my $run = sub { $writers[ $_[0] ]->start($_[1]); $errors .= ($writers[ $_[0] ]->finish)[1] };

	$run->(0, 'BEGIN; ' . write_to('_1'));
	$caller->start($command);
	for (my $turn = 0; !$caller->has_answer; $turn = 1 - $turn)
	{
		my ($held, $other) = $turn == 0 ? qw(_1 _0) : qw(_0 _1);
		my $waits = "SELECT bool_or(NOT granted) FROM pg_locks WHERE relation = 'messages$held'::regclass";

		wait_until(60, sub { $caller->has_answer || $node->safe_psql('postgres', $waits) eq 't' }) or die 'no wait';
		$run->($turn, write_to($other));
		$run->(1 - $turn, 'BEGIN; ' . write_to($other));
		$run->($turn, 'SELECT pg_sleep(0.2); COMMIT');
	}
	return ($caller->finish)[1] . $errors =~ s/^(?=.)/the application: /r;
}

$node->safe_psql('postgres', q{
	CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb)
	PARTITION BY HASH (id)});
$node->safe_psql('postgres', "CREATE TABLE messages_$_ PARTITION OF messages FOR VALUES WITH (MODULUS 8, REMAINDER $_)")
  foreach 0 .. 7;

my $capture = q{SELECT outbox.capture('messages')};
my @one_each = map { [ write_to($_), 'SELECT' ] } '', map { "_$_" } 0 .. 7;

foreach my $call ($capture, q{SELECT outbox.guard('messages')}, q{SELECT outbox.adopt('messages', 'debezium')})
{
	is(beside($call, \@one_each), '', "$call succeeds while partitions are also written directly");
}
is(beside($capture, [ map { [ write_to("_$_"), write_to('_7') ] } 0 .. 6 ]), '', '... or in another order than ours');
is(beside($capture, [ map { [ write_to("_$_"), 'SELECT pg_sleep(random())' ] } 0 .. 3 ], sleep_ms => 1000),
	'', '... or by transactions that last longer than deadlock_timeout');
like(beside_deadlocks($capture), qr/\AERROR:  could not obtain all locks.*^HINT:  Repeat(?!.*^the application)/ms,
	'it gives up if they are written in both orders');
like(beside_deadlocks("SET lock_timeout = '1s'; $capture"), qr/lock timeout/, '... sooner with a lock_timeout');
is(beside("CREATE TABLE earlier (); $capture", [ [ write_to(''), 'SELECT pg_sleep(random())' ] ], sleep_ms => 1000),
	'', 'a migration with earlier locks gets its turn among long transactions');
$node->safe_psql('postgres', $capture);
is(beside(q{SELECT outbox.uncapture('messages')}, \@one_each), '', 'uncapture() succeeds, too');

my @inbox_orders = ([ $accept, $enqueue ], [ $enqueue, $accept ]);

is(beside('SELECT outbox.reset()', [ $inbox_orders[0] ]), '', 'reset() succeeds if the inbox is always used first');
is(beside('SELECT outbox.reset()', [ map { [ $_, 'SELECT pg_sleep(random())' ] } $accept, $enqueue ], sleep_ms => 1000),
	'', '... or if long transactions use either the inbox or the log');
like(beside('DROP EXTENSION outbox CASCADE', \@inbox_orders), refusal('40P01'), 'a drop gives up if it is used first and last');

# The sessions hold the aggregates of the backlog, and never use its table.
$node->safe_psql('postgres', q{
	CREATE TABLE backlog (LIKE messages INCLUDING ALL);
	INSERT INTO backlog SELECT gen_random_uuid(), 'order', i % 24, 'placed', '{}' FROM generate_series(1, 48) i});
is( beside(q{SELECT outbox.adopt('backlog', 'debezium', backlog => 'true')}, [ [ $enqueue, 'SELECT' ] ],
		sleep_ms => 300),
	'', 'adopt() waits for busy aggregates');

my $settings = q{SELECT array_agg(name || setting ORDER BY name) FROM pg_settings WHERE name !~ '^plpgsql'};
my @calls = ($capture, q{SELECT outbox.adopt('messages', 'debezium')}, 'SELECT outbox.reset()',
	'DROP EXTENSION outbox CASCADE');

foreach my $call (@calls)
{
	my @lines = split(/\n/, $node->safe_psql('postgres', "SET client_min_messages = error; SET log_lock_waits = on;
		BEGIN; SET LOCAL lock_timeout = '1min'; $settings; $call; $settings; ROLLBACK"));

	is($lines[-1], $lines[0], "$call leaves the settings as they were");
}

check_no_crash($node);
done_testing();
