# A function does not wait for a worker that waits for the caller's own transaction.

use strict;
use warnings;

use OutboxTest;
use Test::More;

my $db = 'postgres';
my $nats = OutboxNats->start;
$nats->tool('create', 'OUTBOX', 'outbox.>', '--max-msg-size', 2000);
my $node = new_cluster('main', nats => $nats, extra => "outbox.allow_reset = on\noutbox.stream_create = off\noutbox.poison_policy = skip");

# Returns the output and the messages of a transaction that is rolled back. The timeout ends only a call that hangs.
sub attempt
{
	my ($sql) = @_;

	wait_relay($node, $db, timeout => 30) or die 'no relay has started';
	my (undef, $out, $err) = $node->psql($db, "\\set VERBOSITY verbose\nSET statement_timeout = '@{[ slack(10) ]}s'; BEGIN; $sql; ROLLBACK");
	return "$out\n$err";
}

$node->safe_psql($db, q{SELECT outbox.enqueue('good', '1', 'e', '{}'), outbox.enqueue_text('bad', '1', 'e', repeat('x', 3000))});
wait_published($node, $db) or die 'the events stay pending';

foreach my $holds ('SELECT outbox.reset()', 'LOCK outbox.ledger')
{
	like(attempt("$holds; SELECT $_"), qr/ERROR:  55P03: .*this transaction/s, "$holds; $_ fails")
	  foreach q{outbox.purge('0 s')}, 'outbox.verify()';
}
like(attempt("$_; SELECT outbox.flush('1 day')"), qr/^f$ .* WARNING: .*this[ ]transaction/msx, "$_; flush() is false")
  foreach 'SELECT outbox.reset()', 'SELECT outbox.redrive()';
like(attempt(q{LOCK outbox.inbox; SELECT outbox.flush('1 day')}), qr/^t$/m, 'a lock that no relay needs does not matter to flush()');

my $enqueue = q{SELECT outbox.enqueue('good', '2', 'e', '{}')};
my $repeat = q{SELECT outbox.enqueue('good', '1', 'e', '{}', event_id => event_id, on_conflict => 'return')
	FROM outbox.history('good', '1')};
like(attempt("SAVEPOINT s; $enqueue; RELEASE s; SELECT outbox.flush('1 day')"), qr/^f$ .* WARNING: .*has[ ]enqueued/msx,
	"flush() does not wait for its transaction's own events, and says so");
like(attempt("$repeat; SAVEPOINT s; $enqueue; ROLLBACK TO s; SELECT outbox.flush('1 day')"), qr/^t\n\z/m,
	'a repeated or rolled-back event does not matter to it');

$node->safe_psql($db, 'CREATE DATABASE fresh');
foreach my $call (q{purge('0 s')}, 'verify()', q{flush('1 day')})
{
	my (undef, undef, $err) = $node->psql('fresh',
		"SET statement_timeout = '@{[ slack(10) ]}s'; BEGIN; CREATE EXTENSION outbox; SELECT outbox.$call; ROLLBACK");

	like($err, qr/after the commit/, "$call does not wait for a worker that cannot see the extension yet");
}

my $holder = $node->background_psql($db);
$holder->query_safe("SET statement_timeout = '@{[ slack(30) ]}s'; BEGIN; LOCK outbox.ledger IN SHARE MODE");
$node->safe_psql($db, q{SELECT outbox.enqueue('good', '1', 'e', '{}')});
is(scalar($holder->query(q{SELECT outbox.flush('1 day')})), 'f', 'one that the relay needs makes it false');
$holder->query('COMMIT');
$holder->query('BEGIN; LOCK outbox.clock_spans, outbox.verify_finding IN SHARE MODE');
like(attempt("SELECT $_"), qr/ERROR:  55P03: .*another transaction/, "$_ does not blame the caller's lock_timeout for another's lock")
  foreach q{outbox.purge('0 s')}, 'outbox.verify()';
like($node->safe_psql($db, 'SELECT detail FROM outbox.health()'), qr/clock_spans.*verify_finding|verify_finding.*clock_spans/s, 'health() names both locks');
$holder->quit;

$node->safe_psql($db, 'SELECT outbox.disarm()');
my (undef, undef, $err) = $node->psql($db, q{BEGIN; SELECT outbox.arm(); SELECT outbox.purge('0 s')});
like($err, qr/ERROR: .*not armed/s, 'purge() says that its worker does not see an uncommitted arm()');

check_no_crash($node);
done_testing();
