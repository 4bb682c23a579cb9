# Logical replication moves the kit's rows, but not its sequence. No event may get a number that was used before.

use strict;
use warnings;

use OutboxBridge;
use OutboxSource;
use OutboxTest;
use PostgreSQL::Test::Utils;
use Test::More;

my $nats = OutboxNats->start;
my $node = new_cluster('sidecar', nats => $nats);
my $old = new_source('old', extra => "wal_level = logical\nmax_wal_senders = 5");
my $new = new_source('new', kit => 0, extra => 'wal_retrieve_retry_interval = 50ms');
my $enqueue = q{SELECT outbox.enqueue('order', '1', 'refused', '{}')};

sub owner { return source_sql($new, 'owner', $_[0]) }
sub error_of { return ($new->psql('shop', $_[0], extra_params => [ '-U', 'app' ]))[2] }

bridge_to($node, 'postgres', $old);
put($old, 1, $_) foreach qw(a b);
wait_finished($old) or die 'not published';
$node->safe_psql('postgres', 'DROP EXTENSION outbox CASCADE; CREATE EXTENSION outbox');
wait_for_query($old, 'shop', q{SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'sidecar'}) or die 'it stays';
put($old, 1, $_) foreach qw(c d);

owner((run_command([ 'pg_dump', '--schema-only', source_conninfo($old, 'owner') ]))[0]);
$old->safe_psql('shop', 'CREATE PUBLICATION move FOR ALL TABLES');
$new->safe_psql('shop', sprintf('CREATE SUBSCRIPTION move CONNECTION $$%s$$ PUBLICATION move', $old->connstr('shop')));
wait_for_query($new, 'shop', q{SELECT bool_and(srsubstate IN ('s', 'r')) FROM pg_subscription_rel}) or die 'not copied';
$new->safe_psql('shop', 'DROP SUBSCRIPTION move');

my $advice = qr/(SELECT setval\('outbox.source_number', \d+\))/;
my ($remedy) = error_of($enqueue) =~ $advice;
ok($remedy, 'enqueue() refuses, and gives the setval()') or die 'no remedy';
like(error_of("BEGIN ISOLATION LEVEL SERIALIZABLE; $enqueue"), $advice, 'also in a serializable transaction');
bridge_to($node, 'postgres', $new);
ok(wait_logged($node, 'postgres', 'c d'), 'a sidecar reads the unfinished events meanwhile, and no others');
owner(q{SELECT setval('outbox.source_number', 3)});
like(error_of($enqueue), $advice, 'a sequence that was copied too early is refused too');
owner($remedy);
put($new, 1, 'e');
ok(wait_logged($node, 'postgres', 'c d e') && wait_finished($new), 'after the setval(), events follow in order');

owner(q{DELETE FROM outbox.source_event; SELECT setval('outbox.source_number', 1)});
like(error_of($enqueue), $advice, 'the numbers of removed events count as used');
run_kit($new);
put($new, 1, 'f');
ok(wait_logged($node, 'postgres', 'c d e f'), 'an update of the kit does not stop a source that used such a sequence');

# An earlier kit has given a low number, and no sidecar has read since the move.
$node->stop;
owner(
	q{SELECT setval('outbox.source_number', 1);
	SET outbox_source.numbers_checked = on;
	SELECT outbox.enqueue('order', '2', 'low', '{}');
	UPDATE outbox.source_receipt SET seen = '4000000000:4000000000:'});
run_kit($new);
$node->start;
ok(wait_logged($node, 'postgres', 'c d e f low'), 'nor does it lose the events with such numbers');

my @writers = map { $new->background_psql('shop') } 0, 1;
$writers[$_]->query_safe("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT outbox.enqueue('order', '$_', 'g', '{}')")
  foreach 0, 1;
$_->query_safe('COMMIT') foreach @writers;
$_->quit foreach @writers;
ok(wait_logged($node, 'postgres', 'c d e f low g g'), 'the check makes no conflict between serializable writers');

check_no_crash($_) foreach $node, $new;
done_testing();
