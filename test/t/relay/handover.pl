# Rows of small transactions reach the relay in shared memory: it doesn't read the log for
# them, sends the same bytes, and reads the log wherever the copies won't do.

use strict;
use warnings;

use OutboxLife qw(freeze_asleep);
use OutboxTest;
use PostgreSQL::Test::Cluster;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('main', nats => $nats,
	extra => "log_min_messages = debug1\nlog_statement = none\nmax_prepared_transactions = 2\noutbox.lease_ttl = '1min'\njit = off");
my $db = 'postgres';
my $relay = wait_relay($node, $db);

sub event
{
	my ($payload, $more) = @_;

	return "SELECT outbox.enqueue_text('handover', '1', 'e', $payload" . ($more // '') . ');';
}

# How many rows the relay reads of the log for these statements. It stands still meanwhile, so that no timer gets between commit and push.
sub rows_read
{
	my ($statements) = @_;
	my $offset = -s $node->logfile;
	my $rows = 0;

	freeze_asleep($node, $relay);
	$node->safe_psql($db, $statements);
	kill('CONT', $relay);
	wait_drained($node, $db) or die 'not published';
	$rows += $_ foreach slurp_file($node->logfile, $offset) =~ /outbox relay read (\d+) rows/g;
	return $rows;
}

my $small = event("'small'");

is(rows_read($small), 1, 'the first event is read from the log');
is(rows_read($small), 0, 'the next one is not');
is(rows_read('BEGIN;' . $small x 8 . 'COMMIT'), 0, 'nor are eight of one transaction');
is(rows_read("SELECT outbox.enqueue_many('{handover}', '{1, 2, 1}', '{e}', '{1, 2, 3}')"), 0, 'or three of one call');
is(rows_read('BEGIN;' . event("'never'") . "ROLLBACK; $small"), 0, 'or one behind a rollback');
is(rows_read($small x 32), 0, 'or as many as there are places');
is(rows_read($small x 33), 33, 'one more, and they are read');
is(rows_read('BEGIN;' . $small x 9 . 'COMMIT'), 9, 'nine of one transaction are read');
is(rows_read("BEGIN; $small" . event('(SELECT string_agg(md5(i::text), \'\') FROM generate_series(1, 500) i)') . 'COMMIT'), 2,
	'a large one is, with its transaction');
is(rows_read("BEGIN; $small SAVEPOINT s;" . event("'never'") . "ROLLBACK TO s; $small COMMIT"), 2, 'and what a savepoint has left');
is(rows_read("BEGIN; $small PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'; $small"), 2, 'and a prepared one, with its successor');

# The same event both ways: compressed where the server has lz4, and with all that an event can have.
my $full = event("repeat('compress me ', 100)", q{, headers => '{"a": "b"}', subject => 'outbox.both', occurred_at => '2020-02-02Z',
	priority => 3, not_before => now(), content_type => 'text/plain', dataschema => 'urn:x', aggregate_version => 7});
is(rows_read($full) . rows_read("BEGIN; SAVEPOINT s; $full COMMIT"), '01', 'an event is handed over, and its twin read');
my @twins = grep { $_->{subject} eq 'outbox.both' } $nats->dump('OUTBOX');
delete @{ $_->{headers} }{qw(Nats-Msg-Id ce-id ce-sequence)} foreach @twins;
is_deeply($twins[0]{headers}, $twins[1]{headers}, 'they have the same headers');
ok($_->{payload} eq 'compress me ' x 100, 'and their payload') foreach @twins;
is_deeply([ stream_differences($nats, 'OUTBOX', $node, $db) ], [], 'the stream has what was committed, once');
is_deeply([ check_order($nats, 'OUTBOX') ], [], 'in order');

# The database's name is in the catalogs, which take a transaction.
foreach my $source ('/shop', '')
{
	$node->safe_psql($db, "ALTER SYSTEM SET outbox.cloudevents_source = '$source'; SELECT pg_reload_conf()");
	ok(wait_until(10, sub { rows_read($small); ($nats->dump('OUTBOX'))[-1]{headers}{'ce-source'} eq ($source || '/outbox/postgres') }),
		"the source follows the setting '$source'");
}
is(relay_pid($node, $db), $relay, 'all by one relay');

# What a subscription prepares disarms the database and calls nobody back.
my $load = "BEGIN; INSERT INTO outbox.log_0 SELECT * FROM outbox.log_0 LIMIT 0; PREPARE TRANSACTION 'load';";
foreach my $when ('', ' before a restart')
{
	$node->safe_psql($db, $load);
	$node->restart if $when;
	$relay = wait_relay($node, $db);
	is(rows_read($small) + rows_read($small), 2, "a load is prepared$when: events are read");
	my $stored = $nats->info('OUTBOX')->{messages};
	$node->safe_psql($db, "COMMIT PREPARED 'load'; $small");
	ok(wait_state($node, $db, 'not armed'), '... and committed: not armed');
	is($nats->info('OUTBOX')->{messages}, $stored, '... and the next one is not published');
	$node->safe_psql($db, 'SELECT outbox.arm()');
	wait_published($node, $db) or die 'not published';
}
$relay = wait_relay($node, $db);
$node->safe_psql($db, "$load ROLLBACK PREPARED 'load'");
ok(wait_until(10, sub { rows_read($small) == 0 }), 'one that is rolled back: they are handed over again');

check_no_crash($node);
done_testing();
