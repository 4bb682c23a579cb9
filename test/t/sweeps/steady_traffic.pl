# Beside sessions that never rest, a call that needs several locks ends: with success, or with a hint if the sessions
# take those locks in both orders. No session fails, and the caller's transaction keeps its settings.

use strict;
use warnings;

use OutboxCrowd;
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

$node->safe_psql('postgres', q{
	CREATE TABLE messages (id uuid PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb)
	PARTITION BY HASH (id)});
$node->safe_psql('postgres', "CREATE TABLE messages_$_ PARTITION OF messages FOR VALUES WITH (MODULUS 8, REMAINDER $_)")
  foreach 0 .. 7;

my $capture = q{SELECT outbox.capture('messages')};
my @one_each = map { [ write_to($_), 'SELECT' ] } '', map { "_$_" } 0 .. 7;
my @both_orders = ([ write_to('_0'), write_to('_1') ], [ write_to('_1'), write_to('_0') ]);

foreach my $call ($capture, q{SELECT outbox.guard('messages')}, q{SELECT outbox.adopt('messages', 'debezium')})
{
	is(beside($call, \@one_each), '', "$call succeeds while partitions are also written directly");
}
is(beside($capture, [ map { [ write_to("_$_"), write_to('_7') ] } 0 .. 6 ]), '', '... or in another order than ours');
like(beside($capture, \@both_orders), refusal('55P03'), 'it gives up if they are written in both orders');
like(beside("SET lock_timeout = '1s'; $capture", \@both_orders), qr/lock timeout/, '... sooner with a lock_timeout');
is(beside("CREATE TABLE earlier (); $capture", [ [ write_to(''), 'SELECT pg_sleep(random())' ] ], sleep_ms => 1000),
	'', 'a migration with earlier locks gets its turn among long transactions');
$node->safe_psql('postgres', $capture);
is(beside(q{SELECT outbox.uncapture('messages')}, \@one_each), '', 'uncapture() succeeds, too');

my @inbox_orders = ([ $accept, $enqueue ], [ $enqueue, $accept ]);

is(beside('SELECT outbox.reset()', [ $inbox_orders[0] ]), '', 'reset() succeeds if the inbox is always used first');
like(beside(q{SET lock_timeout = '1s'; SELECT outbox.reset()}, \@inbox_orders), refusal('55P03'),
	'... and gives up if it is used first and last');
like(beside('DROP EXTENSION outbox CASCADE', \@inbox_orders), refusal('40P01'), 'a drop gives up then, too');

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
